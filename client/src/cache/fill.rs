//! Stampede protection: one caller, the *filler*, computes a missing value while the others wait for it.
//!
//! # How it works
//!
//! Each key has a fill lock. A caller that misses requests it exclusively, and the caller that gets it computes the
//! value. Only one more caller may queue for exclusive access, as a standby.
//!
//! All other callers wait for the lock in shared mode. They are admitted together once the value is written, and read
//! it. If the filler writes no value, the standby computes it, and the others wait again.
//!
//! The value is written under the lock, so a filler that took too long and lost the lock writes nothing.
//!
//! A filler may also write a *note* under the same lock. A note is a separate cache entry that has the same `{tag}` as
//! the key. Callers read it only if the key is missing. An empty note records that no value exists (a negative result).
//! Any other note is a stale copy: the version as a u64, followed by the value.
//!
//! The names of the lock and the note start with `fill/`. A principal without permission for `fill/` uses names under
//! its own prefix instead; see `permitted`.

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
use wire::limits::{NAME_BYTES_MAX, WAIT_MS_MAX};
use wire::{Code, name};

/// The maximum duration of one wait for the fill lock.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(WAIT_MS_MAX as u64);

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

/// The exclusive right to fill a missing key. Dropping it passes the right to the next waiting
/// caller.
#[must_use = "other callers wait for this key: put its value, or drop the filler"]
pub struct Filler {
    cache: Cache,
    key: Vec<u8>,
    note: Vec<u8>,
    stale_ttl: Option<Duration>,
    /// True if an earlier filler stored a stale copy of the value.
    has_stale: bool,
    guard: LockGuard,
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
            let Filler { cache, note, guard, .. } = self;
            cache.put(note, []).ttl(ttl).under(&guard).await.map(drop)
        })
    }

    /// Writes the value, and releases the callers that wait for it. With a `ttl` of `None`, the
    /// namespace's default applies.
    ///
    /// Fails with the code `GuardStale` if this client's session has ended in the meantime. Another
    /// caller then fills the key.
    pub fn put(
        self,
        value: impl Into<Vec<u8>>,
        ttl: impl Into<Option<Duration>>,
    ) -> Operation<Entry> {
        let (value, ttl) = (value.into(), ttl.into());
        Operation::new(async move {
            let Filler { cache, key, note, stale_ttl, has_stale, guard } = self;
            checked_ttl_ms(stale_ttl).map_err(|what| invalid("fill", &key, what))?;
            if has_stale && stale_ttl.is_none() {
                cache.delete(&note).under(&guard).await?;
            }
            let mut put = cache.put(key, value.clone()).under(&guard);
            if let Some(ttl) = ttl {
                put = put.ttl(ttl);
            }
            let version = put.await?;
            if let Some(ttl) = stale_ttl {
                let stale = [&u64_bytes(version)[..], &value].concat();
                // Ignore a failure to store the stale copy, because the value itself is written. Without the copy,
                // later callers just wait for the next filler, as they do if the copy is evicted.
                let _unkept = cache.put(note, stale).ttl(ttl).under(&guard).await;
            }
            // Release the fill lock to wake the waiters. The value is already written, even if the release fails.
            drop(guard);
            Ok(Entry { version, value: Bytes::from(value) })
        })
    }
}

/// Reads a key. If it is missing, obtains the exclusive right to fill it, waiting at most `wait`.
pub(crate) fn get_or_fill(
    cache: Cache,
    handle: Arc<Handle>,
    key: Vec<u8>,
    wait: Duration,
    while_filling: WhileFilling,
) -> Operation<Filled> {
    Operation::new(async move {
        let until = Moment::now() + wait;
        let left = || until.since(Moment::now()).min(LOCK_WAIT_MAX);
        let Some((name, note)) = lock_of(&key).zip(note_of(&key)) else {
            let what = "a key to fill must have at most 505 bytes, and no } without a { before it";
            return Err(invalid("fill", &key, what.into()));
        };
        if let Some(entry) = cache.get(&key).await? {
            return Ok(Filled::Line(entry));
        }
        let grants = Grants::of(&handle, &key).await?;
        let [name, note] = permitted(&grants, &key, [name, note])?;
        let lock = Lock::new(handle, name, None);
        let mut found = read_note(&cache, &note).await?;
        loop {
            let stale = match found {
                Some(known @ (Filled::Line(_) | Filled::Absent)) => return Ok(known),
                stale => stale.filter(|_| while_filling == WhileFilling::TakesStale),
            };
            let wait = if stale.is_some() { Duration::ZERO } else { left() };
            let error = match lock.clone().max_waiters_ahead(0).wait(wait).acquire().await {
                // Read the key again, because another caller may have filled it just before the lock was granted.
                Ok(guard) => {
                    return Ok(match read_key_or_note(&cache, &key, &note).await? {
                        Some(known @ (Filled::Line(_) | Filled::Absent)) => known,
                        stale => {
                            let (stale_ttl, has_stale) = (None, stale.is_some());
                            Filled::Missing(Filler {
                                cache,
                                key,
                                note,
                                stale_ttl,
                                has_stale,
                                guard,
                            })
                        }
                    });
                }
                Err(error) => error,
            };
            match (error.code(), stale) {
                (Some(Code::LockHeld | Code::WaitersFull), Some(stale)) => return Ok(stale),
                (Some(Code::WaitersFull), None) => {
                    drop(lock.clone().shared().wait(left()).acquire().await?);
                }
                _ => return Err(error),
            }
            found = read_key_or_note(&cache, &key, &note).await?;
        }
    })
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

/// Chooses the names of a key's fill lock and of its note (the cache entry for a stale copy or a negative result),
/// according to the caller's permissions.
///
/// `shared` has the two default names, which start with `fill/`. They are returned if the caller may use them.
/// Otherwise they are moved under the shortest prefix of `key` on which the caller has all `FILL` permissions.
fn permitted(grants: &Grants, key: &[u8], shared: [Vec<u8>; 2]) -> Result<[Vec<u8>; 2], Error> {
    if grants.allow(&[Verb::LockUse], &shared[0])
        && grants.allow(&[Verb::CacheRead, Verb::CacheWrite], &shared[1])
    {
        return Ok(shared);
    }
    let mut prefix = grants.prefixes(FILL).into_iter().find(|it| key.starts_with(it));
    // A caller that may not fill can still use a filler's note (a stale value or a negative result). If it cannot read
    // the default note, look for the note under a prefix that it may read.
    if prefix.is_none() && !grants.allow(&[Verb::CacheRead], &shared[1]) {
        prefix = grants.prefixes(&[Verb::CacheRead]).into_iter().find(|it| key.starts_with(it));
    }
    let Some(prefix) = prefix else { return Ok(shared) };
    let names = shared.map(|it| [prefix, RESERVED, it.as_slice()].concat());
    if names.iter().all(|it| name::is_valid(it) && name::tag(it) == name::tag(key)) {
        return Ok(names);
    }
    let most = NAME_BYTES_MAX.saturating_sub(names[1].len() - key.len());
    let what = format!(
        "a key to fill under the principal's prefix must have at most {most} bytes, and that prefix must not end inside a hash tag"
    );
    Err(invalid("fill", key, what))
}

/// Reads a key. If it is missing, reads the filler's note instead, which has a stale value or a negative result.
async fn read_key_or_note(cache: &Cache, key: &[u8], note: &[u8]) -> Result<Option<Filled>, Error> {
    if let Some(entry) = cache.get(key).await? {
        return Ok(Some(Filled::Line(entry)));
    }
    read_note(cache, note).await
}

async fn read_note(cache: &Cache, note: &[u8]) -> Result<Option<Filled>, Error> {
    Ok(cache.get(note).await?.map(|note| match Reader::new(&note.value).u64() {
        Ok(version) => {
            Filled::Stale(Entry { version, value: note.value.slice(size_of::<u64>()..) })
        }
        Err(_) => Filled::Absent,
    }))
}

/// Returns the name of a key's fill lock, which is in the key's shard.
fn lock_of(key: &[u8]) -> Option<Vec<u8>> {
    let has_tag = name::tag(key).len() < key.len();
    let lock = match has_tag {
        true => [b"fill/", key].concat(),
        false => [b"fill/{", key, b"}"].concat(),
    };
    (name::tag(&lock) == name::tag(key) && lock.len() <= NAME_BYTES_MAX).then_some(lock)
}

/// Returns the name of a key's note: a separate cache entry that stores a negative result or a stale copy of the key's
/// value.
///
/// The fill lock's name cannot always serve, because the keys `a` and `{a}` both have the lock `fill/{a}`, and would
/// read each other's stale copy. So the note of a key with a tag has a second slash: `fill//{a}`.
fn note_of(key: &[u8]) -> Option<Vec<u8>> {
    let has_tag = name::tag(key).len() < key.len();
    let note = if has_tag { [b"fill//", key].concat() } else { lock_of(key)? };
    name::is_valid(&note).then_some(note)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fill_lock_is_in_its_keys_shard() {
        for key in ["a", "a/{b}/c", "{b}"] {
            let lock = lock_of(key.as_bytes()).expect("it has one");
            assert_eq!(name::tag(&lock), name::tag(key.as_bytes()), "{key}");
        }
        assert_eq!(lock_of(b"a}b"), None);
        assert_ne!(note_of(b"a"), note_of(b"{a}"));
    }
}
