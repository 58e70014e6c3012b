//! Stampede protection: one caller, the *filler*, computes a missing value while the others wait
//! for it.
//!
//! # How it works
//!
//! Each key has a fill lock. A caller that misses requests it exclusively, and the caller that gets
//! it computes the value. Only one more caller may queue for exclusive access, as a standby.
//!
//! All other callers wait for the lock in shared mode. They are admitted together once the value is
//! written, and read it. If the filler writes no value, the standby computes it. If the standby
//! writes none either, all the others compute it at once, and one of them gets the lock to store
//! it. They do so sooner if the filler's value could not be stored: the filler then leaves a
//! short-lived *marker*, which makes the standby stand aside.
//!
//! The value is written under the lock, so a filler that has lost the lock writes nothing. Any
//! other write to the key ends the filler's grant ([`wire::cache::fill`]).
//!
//! A filler may also write a *note* under the same lock. A note is a separate cache entry that has
//! the same `{tag}` as the key. Callers read it only if the key is missing. An empty note records
//! that no value exists (a negative result). Any other note is a stale copy: the version as a u64,
//! followed by the value.
//!
//! The names of the lock, the note and the marker start with `fill/`. A principal without
//! permission for `fill/` uses names under its own prefix instead; see `permitted`.

use super::{Cache, Entry, checked_ttl_ms, invalid};
use crate::locks::{Lock, LockGuard};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::grants::{Grants, RESERVED};
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use wire::auth::Verb;
use wire::bytes::{Reader, u64_bytes};
use wire::cache::fill::{NOTE, lock_of};
use wire::limits::{NAME_BYTES_MAX, WAIT_MS_MAX};
use wire::{Code, name};

/// The maximum duration of one wait for the fill lock.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(WAIT_MS_MAX as u64);

/// The time for which callers that compute a value at once try to get its lock. Those that were
/// admitted with them still have to release it.
const LAST_WAIT: Duration = Duration::from_millis(100);
/// The lifetime of the marker that says that a value could not be stored.
const MARKER_TTL: Duration = Duration::from_secs(2);

/// The permission verbs that a caller needs in order to fill a key.
const FILL: &[Verb] = &[Verb::LockUse, Verb::CacheRead, Verb::CacheWrite];

/// The result of [`Cache::get_or_fill`]: an entry, or the obligation to compute its value.
pub enum Filled {
    /// The key exists, and this is its entry.
    Line(Entry),
    /// The key is missing and another caller is filling it. This is the previous entry, which only
    /// [`Cache::get_stale_or_fill`] returns.
    Stale(Entry),
    /// The key is missing, and a negative result is cached; see [`Filler::put_absent`].
    Absent,
    /// The key is missing. This caller must compute and store its value, while other callers wait.
    Missing(Filler),
}

/// The duty to compute a missing key's value. Dropping it passes the duty to the next waiting
/// caller.
///
/// The fill is *cancelled* if anybody writes or deletes the key meanwhile. Of several fills that
/// run at once because earlier ones failed, all but one are cancelled too. A cancelled fill
/// succeeds without storing anything.
#[must_use = "other callers wait for this key: put its value, or drop the filler"]
pub struct Filler {
    fill: Box<Fill>,
    stale_ttl: Option<Duration>,
    /// True if an earlier filler stored a stale copy of the value.
    has_earlier_stale_copy: bool,
    /// The fill lock, unless another caller computes the value under it at the same time.
    guard: Option<LockGuard>,
}

/// A key that is being filled, and the names that its callers share.
struct Fill {
    cache: Cache,
    key: Vec<u8>,
    lock: Lock,
    note: Vec<u8>,
    marker: Vec<u8>,
}

/// A caller's behaviour while another caller fills the key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum WhileFilling {
    Waits,
    TakesStale,
}

impl Filler {
    /// Also stores a stale copy of the value for [`Cache::get_stale_or_fill`]. The copy lasts for
    /// `ttl` from the put unless it is evicted, so choose a longer TTL than the key's. It survives
    /// deletion of the key. A later filler that does not keep a copy removes it.
    pub fn keep_stale(mut self, ttl: Duration) -> Filler {
        self.stale_ttl = Some(ttl);
        self
    }

    /// Caches a negative result: for `ttl`, callers that find the key missing get
    /// [`Filled::Absent`]. Fails like [`Filler::put`].
    pub fn put_absent(self, ttl: Duration) -> Operation<()> {
        Operation::new(async move {
            let Some(guard) = &self.guard else { return Ok(()) };
            let written = self.fill.cache.put(&self.fill.note, []).ttl(ttl).under(guard).await;
            self.fill.settle(guard, written).await.map(drop)
        })
    }

    /// Writes the value, and releases the callers that wait for it. With a `ttl` of `None`, the
    /// namespace's default applies. If the fill was cancelled, the returned entry has version 0.
    ///
    /// Fails with the code `GuardStale` if this client's session has ended in the meantime. Another
    /// caller then fills the key.
    pub fn put(
        self,
        value: impl Into<Vec<u8>>,
        ttl: impl Into<Option<Duration>>,
    ) -> Operation<Entry> {
        let value = value.into();
        let ttl = ttl.into();
        Operation::new(async move {
            checked_ttl_ms(self.stale_ttl).map_err(|what| invalid("fill", &self.fill.key, what))?;

            let mut version = None;
            if let Some(guard) = &self.guard {
                let written = self.store(guard, &value, ttl).await;
                version = self.fill.settle(guard, written).await?;
            }
            Ok(Entry { version: version.unwrap_or(0), value: Bytes::from(value) })
        })
    }

    /// Writes the value and its stale copy under the fill lock, and returns the value's version.
    async fn store(
        &self,
        guard: &LockGuard,
        value: &[u8],
        ttl: Option<Duration>,
    ) -> Result<u64, Error> {
        let Fill { cache, key, note: stale_copy_key, .. } = &*self.fill;

        // Remove an earlier filler's stale copy if this filler does not replace it.
        if self.has_earlier_stale_copy && self.stale_ttl.is_none() {
            cache.delete(stale_copy_key).under(guard).await?;
        }

        let mut put = cache.put(key, value).under(guard);
        if let Some(ttl) = ttl {
            put = put.ttl(ttl);
        }
        let version = put.await?;

        if let Some(ttl) = self.stale_ttl {
            // The copy is a separate cache entry, so it must carry the value's version itself.
            let stale_copy = [&u64_bytes(version)[..], value].concat();
            // Ignore a failure to store the stale copy, because the value itself is written.
            // Without the copy, later callers just wait for the next filler, as they do if the copy
            // is evicted.
            let _ignored = cache.put(stale_copy_key, stale_copy).ttl(ttl).under(guard).await;
        }
        Ok(version)
    }
}

/// Reads a key. If it is missing, obtains the duty to fill it, waiting at most `wait` for another
/// filler.
pub(crate) fn get_or_fill(
    cache: Cache,
    handle: Arc<Handle>,
    key: Vec<u8>,
    wait: Duration,
    while_filling: WhileFilling,
) -> Operation<Filled> {
    Operation::new(async move {
        let deadline = Moment::now() + wait;
        let Some((lock_name, note)) = lock_of(&key).zip(note_of(&key)) else {
            let what = "a key to fill must have at most 505 bytes, and no } without a { before it";
            return Err(invalid("fill", &key, what.into()));
        };
        if let Some(entry) = cache.get(&key).await? {
            return Ok(Filled::Line(entry));
        }

        // The key is missing, but an earlier filler may have left a note about it: a negative
        // result, or a stale copy.
        let fill = Fill::new(cache, handle, key, FillNames { lock: lock_name, note }).await?;
        let stale = match read_note(&fill.cache, &fill.note).await? {
            Some(Filled::Absent) => return Ok(Filled::Absent),
            Some(stale) if while_filling == WhileFilling::TakesStale => Some(stale),
            Some(_) | None => None,
        };

        // Try once to become the filler.
        let lock_error = match fill.lock_exclusively(Duration::ZERO).await {
            Ok(guard) => return fill.begin(Some(guard)).await,
            Err(error) if is_taken(&error) || is_at_quota(&error) => error,
            Err(error) => return Err(error),
        };

        // The lock is unavailable. Use the stale copy, or else wait if the caller allows it.
        match stale {
            Some(stale) => Ok(stale),
            None if wait.is_zero() => fill.read_or_fail_with(lock_error).await,
            None => fill.await_filler(deadline).await,
        }
    })
}

/// The names of a key's fill lock and of its note.
struct FillNames {
    lock: Vec<u8>,
    note: Vec<u8>,
}

impl Fill {
    /// Prepares the fill of `key`. `default_names` are the names of its lock and its note, which
    /// are moved under a prefix if this client's permissions require that.
    async fn new(
        cache: Cache,
        handle: Arc<Handle>,
        key: Vec<u8>,
        default_names: FillNames,
    ) -> Result<Fill, Error> {
        let grants = Grants::of(&handle, &key).await?;
        let unprefixed_bytes = default_names.lock.len();
        let FillNames { lock: lock_name, note } = permitted(&grants, &key, default_names)?;

        // The marker gets the same prefix as the lock, if there is one.
        let prefix_bytes = lock_name.len() - unprefixed_bytes;
        let marker = marker_of(&lock_name, prefix_bytes);
        Ok(Fill { cache, key, lock: Lock::new(handle, lock_name, None), note, marker })
    }

    /// Waits for the running filler, and then returns its result or the duty to fill the key.
    ///
    /// One waiting caller is the *standby*, which takes over the lock from the filler. The others
    /// wait for both of them, and compute the value themselves if it is still missing then.
    async fn await_filler(self, until: Moment) -> Result<Filled, Error> {
        // Try to queue as the standby. `WaitersFull` means that another caller has that place.
        match self.lock_exclusively(lock_wait_until(until)).await {
            Ok(guard) => self.take_over(guard).await,
            Err(error) if error.code() == Some(Code::WaitersFull) => {
                self.wait_behind_standby(until).await
            }
            Err(error) => self.on_wait_failed(error).await,
        }
    }

    /// Continues as the standby that has got the lock. It becomes the filler, unless the last
    /// filler's value could not be stored.
    async fn take_over(self, guard: LockGuard) -> Result<Filled, Error> {
        if self.has_failure_marker().await {
            // This caller's value would probably fail too. Release the lock, so that the others
            // need not wait for that attempt.
            drop(guard);
            self.read_or_compute().await
        } else {
            self.begin(Some(guard)).await
        }
    }

    /// Waits until the filler and the standby have finished, and then reads or computes the value.
    async fn wait_behind_standby(self, until: Moment) -> Result<Filled, Error> {
        match self.wait_shared(lock_wait_until(until)).await {
            Ok(()) => self.read_or_compute().await,
            Err(error) => self.on_wait_failed(error).await,
        }
    }

    /// Handles the error of a wait for the fill lock. If the lock is merely still taken, the value
    /// may have been written meanwhile, and is then returned instead of the error.
    async fn on_wait_failed(&self, error: Error) -> Result<Filled, Error> {
        if is_taken(&error) { self.read_or_fail_with(error).await } else { Err(error) }
    }

    /// Waits for the fill lock in shared mode. The grant only shows that the filler has finished,
    /// so it is released at once.
    async fn wait_shared(&self, wait: Duration) -> Result<(), Error> {
        self.lock.clone().shared().wait(wait).acquire_unexplained().await.map(drop)
    }

    /// Returns what the finished filler has stored. If it stored nothing, every caller that waited
    /// for it computes the value, and the one that gets the lock stores it.
    async fn read_or_compute(self) -> Result<Filled, Error> {
        if let Some(known @ (Filled::Line(_) | Filled::Absent)) = self.read().await? {
            return Ok(known);
        }

        let guard = match self.lock_exclusively(LAST_WAIT).await {
            Ok(guard) => Some(guard),
            Err(error) if is_taken(&error) => None,
            Err(error) => return Err(error),
        };
        self.begin(guard).await
    }

    async fn lock_exclusively(&self, wait: Duration) -> Result<LockGuard, Error> {
        self.lock.clone().note(NOTE).max_waiters_ahead(0).wait(wait).acquire_unexplained().await
    }

    /// Makes this caller a filler, unless another one has filled the key meanwhile.
    async fn begin(self, guard: Option<LockGuard>) -> Result<Filled, Error> {
        Ok(match self.read().await? {
            Some(known @ (Filled::Line(_) | Filled::Absent)) => known,
            stale => {
                let has_earlier_stale_copy = stale.is_some();
                Filled::Missing(Filler {
                    fill: Box::new(self),
                    stale_ttl: None,
                    has_earlier_stale_copy,
                    guard,
                })
            }
        })
    }

    /// Reads the key. If it is missing, reads the filler's note instead, which has a stale value or
    /// a negative result.
    async fn read(&self) -> Result<Option<Filled>, Error> {
        if let Some(entry) = self.cache.get(&self.key).await? {
            return Ok(Some(Filled::Line(entry)));
        }
        read_note(&self.cache, &self.note).await
    }

    /// Returns the key's value if it has appeared, and otherwise the error of the wait for it.
    async fn read_or_fail_with(&self, error: Error) -> Result<Filled, Error> {
        match self.read().await {
            Ok(Some(known @ (Filled::Line(_) | Filled::Absent))) => Ok(known),
            _ => Err(error),
        }
    }

    /// True if the last filler's value could not be stored.
    async fn has_failure_marker(&self) -> bool {
        matches!(self.cache.get(&self.marker).await, Ok(Some(_)))
    }

    /// Interprets the result of a filler's write. Returns `None` if the fill was cancelled. If the
    /// write was refused for another reason, leaves the marker.
    async fn settle(
        &self,
        guard: &LockGuard,
        written: Result<u64, Error>,
    ) -> Result<Option<u64>, Error> {
        let has_session = !matches!(guard.lost(), Some(Error::SessionLost { .. }));
        match written {
            Err(Error::Refused { code: Code::GuardStale, .. }) if has_session => Ok(None),
            Err(error @ (Error::Refused { .. } | Error::Invalid { .. })) => {
                // Without the marker, the waiters compute at once after one more attempt.
                let _unmarked = self.cache.put(&self.marker, []).ttl(MARKER_TTL).under(guard).await;
                Err(error)
            }
            written => written.map(Some),
        }
    }
}

/// Returns the wait time for an acquire that should end at `until`. It is at least 1 ms, because a
/// wait of zero would not end in a timeout.
fn lock_wait_until(until: Moment) -> Duration {
    until.since(Moment::now()).clamp(Duration::from_millis(1), LOCK_WAIT_MAX)
}

/// True if an acquire failed because others have the lock, or wait for it.
fn is_taken(error: &Error) -> bool {
    matches!(error.code(), Some(Code::LockHeld | Code::LockTimeout | Code::WaitersFull))
}

fn is_at_quota(error: &Error) -> bool {
    matches!(error, Error::Refused { code: Code::Busy, .. })
}

/// Implements [`Cache::own_key`].
pub(crate) fn own_key(handle: Arc<Handle>, key: Vec<u8>) -> Operation<Vec<u8>> {
    Operation::new(async move {
        let grants = Grants::of(&handle, &key).await?;
        if grants.allow(&[Verb::CacheRead, Verb::CacheWrite], &key) {
            return Ok(key);
        }
        match grants.private_name(FILL, &key, "Choose the key yourself, in Python with key=") {
            Err(_) if grants.allow(&[Verb::CacheRead], &key) => Ok(key),
            private => private,
        }
    })
}

/// Chooses the names of a key's fill lock and of its note (the cache entry for a stale copy or a
/// negative result), according to the caller's permissions.
///
/// The `defaults` start with `fill/`. They are returned if the caller may use them, or if no prefix
/// would help; the shard then refuses what is not permitted. Otherwise they are moved under a
/// prefix of `key` on which the caller has permissions.
fn permitted(grants: &Grants, key: &[u8], defaults: FillNames) -> Result<FillNames, Error> {
    let may_use_defaults = grants.allow(&[Verb::LockUse], &defaults.lock)
        && grants.allow(&[Verb::CacheRead, Verb::CacheWrite], &defaults.note);
    if may_use_defaults {
        return Ok(defaults);
    }

    match permitted_prefix(grants, key, &defaults.note) {
        Some(prefix) => move_under_prefix(&defaults, prefix, key),
        None => Ok(defaults),
    }
}

/// Returns the names for `key` under `prefix`. Fails if the prefix makes a name too long, or
/// changes its hash tag.
fn move_under_prefix(defaults: &FillNames, prefix: &[u8], key: &[u8]) -> Result<FillNames, Error> {
    let lock = [prefix, RESERVED, &defaults.lock].concat();
    let note = [prefix, RESERVED, &defaults.note].concat();
    let is_usable = |it: &[u8]| name::is_valid(it) && name::tag(it) == name::tag(key);
    if is_usable(&lock) && is_usable(&note) {
        return Ok(FillNames { lock, note });
    }

    // Report the longest key for which the note's name would fit.
    let bytes_added_to_key = note.len() - key.len();
    let most = NAME_BYTES_MAX.saturating_sub(bytes_added_to_key);
    let what = format!(
        "a key to fill under the principal's prefix must have at most {most} bytes, and that prefix must not end inside a hash tag"
    );
    Err(invalid("fill", key, what))
}

/// Returns the prefix of `key` under which the caller has its fill lock and note, or `None` if no
/// prefix would serve it better than the default names.
fn permitted_prefix<'a>(grants: &'a Grants, key: &[u8], default_note: &[u8]) -> Option<&'a [u8]> {
    let prefix_with = |verbs| grants.prefixes(verbs).into_iter().find(|it| key.starts_with(it));
    if let Some(prefix) = prefix_with(FILL) {
        return Some(prefix);
    }

    // The caller may not fill, but it can still use another filler's note (a stale value or a
    // negative result). It needs a prefix for that only if it may not read the default note.
    if grants.allow(&[Verb::CacheRead], default_note) {
        return None;
    }
    prefix_with(&[Verb::CacheRead])
}

async fn read_note(cache: &Cache, note: &[u8]) -> Result<Option<Filled>, Error> {
    Ok(cache.get(note).await?.map(|note| match Reader::new(&note.value).u64() {
        Ok(version) => {
            Filled::Stale(Entry { version, value: note.value.slice(size_of::<u64>()..) })
        }
        Err(_) => Filled::Absent,
    }))
}

/// Returns the key of a fill's marker: the name of its lock, with `fill/!` for the `fill/` that
/// follows the first `prefix_bytes`. No note has such a name.
fn marker_of(lock: &[u8], prefix_bytes: usize) -> Vec<u8> {
    let (start, rest) = lock.split_at(prefix_bytes + "fill/".len());
    [start, b"!", rest].concat()
}

/// Returns the name of a key's note: a separate cache entry that stores a negative result or a
/// stale copy of the key's value.
///
/// The fill lock's name cannot always serve, because the keys `a` and `{a}` both have the lock
/// `fill/{a}`, and would read each other's stale copy. So the note of a key with a tag has a second
/// slash: `fill//{a}`.
fn note_of(key: &[u8]) -> Option<Vec<u8>> {
    let has_tag = name::tag(key).len() < key.len();
    let note = if has_tag { [b"fill//", key].concat() } else { lock_of(key)? };
    name::is_valid(&note).then_some(note)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_that_share_a_lock_have_their_own_notes() {
        assert_eq!(lock_of(b"a"), lock_of(b"{a}"));
        assert_ne!(note_of(b"a"), note_of(b"{a}"));
    }
}
