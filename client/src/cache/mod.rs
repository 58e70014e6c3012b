//! The cache: linearizable keys with versions and TTLs.
//!
//! [`Cache`] reads, writes, lists and watches keys. [`NearCache`] keeps coherent entries in this
//! process, and [`namespaces`] sets policies. This example loads keys and then follows their
//! changes:
//!
//! ```no_run
//! # fn main() -> Result<(), client::Error> {
//! # let client = client::Client::connect(["127.0.0.1:7400"])?;
//! let changes = client.cache().watch("config/").wait()?;
//! // The watch started first, so each key is listed here or reported as a change.
//! for entry in client.cache().list().prefix("config/").each() {
//!     println!("{}", entry?.key.escape_ascii());
//! }
//! for change in changes {
//!     let change = change?;
//!     println!("{} became {:?}", change.key.escape_ascii(), change.became);
//! }
//! # Ok(())
//! # }
//! ```

mod bulk;
mod collection;
mod fill;
mod list;
pub mod namespaces;
mod near;
mod position;
mod state;
mod watch;

pub use collection::Collection;
pub use fill::{Filled, Filler};
pub use list::{List, Listed, Page};
pub use near::{NearCache, NearStats};
pub use position::Position;
pub use state::MesiState;
pub use watch::{Change, Watch};
pub use wire::cache::ChangeKind;

#[doc(hidden)]
pub use near::EntryTable;

use crate::core::Freshness;
use crate::core::Watermarks;
use crate::locks::LockGuard;
use crate::runtime::background::NonBlockingDrop;
use crate::runtime::call::{Answer, Buffer, Expect, Guard, Op, Outcome, OwnedReply};
use crate::runtime::clock::{Moment, millis};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use crate::runtime::text::out_of_range;
use bytes::Bytes;
use fill::WhileFilling;
use namespaces::Namespaces;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use wire::cache::{put_key, read_values};
use wire::limits::{CACHE_TTL_MS_MAX, NAME_BYTES_MAX, READ_KEYS_MAX};
use wire::message::{
    CacheAppend, CacheDelete, CacheGet, CacheIncrement, CachePut, CacheRead, CacheShow, CacheState,
    CacheTouch,
};
use wire::text::Readable;
use wire::{Call, Code, name};

/// A handle to the cluster's cache. Created by [`Client::cache`](crate::Client::cache).
#[derive(Clone)]
pub struct Cache {
    handle: Arc<Handle>,
}

/// A cache entry: a key's value and version.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Entry {
    /// The version, which is higher than that of any earlier write to the key.
    pub version: u64,
    /// The value.
    pub value: Bytes,
}

impl Cache {
    pub(crate) fn new(handle: Arc<Handle>) -> Cache {
        Cache { handle }
    }

    /// Reads a key, or returns `None` if it does not exist. The read is linearizable: it sees every
    /// write that was acknowledged before this call.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Pending<Option<Entry>> {
        let op = Op::new(CacheGet { key: key.as_ref() });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| entry_of(outcome))
    }

    /// Reads up to 64 keys with the same `{tag}` as one consistent snapshot with the given
    /// freshness. Returns one result per key, in order, with `None` for a missing key.
    ///
    /// ```no_run
    /// # use client::Freshness;
    /// # fn main() -> Result<(), client::Error> {
    /// # let cache = client::Client::connect(["127.0.0.1:7400"])?.cache();
    /// let both = cache.read(["cart/{7}", "total/{7}"], Freshness::Linearizable).wait()?;
    /// let lately = cache.read(["rates"], Freshness::AtMost(std::time::Duration::from_secs(1))).wait()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Fails with the code `BatchApart` if the keys do not share a tag, and with `TooLarge` if the
    /// values exceed 1 MiB in total. Needs feature level 11.
    pub fn read(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        freshness: Freshness,
    ) -> Pending<Vec<Option<Entry>>> {
        let keys: Vec<_> = keys.into_iter().collect();
        let first_key = keys.first().map_or(&[][..], AsRef::as_ref);
        let are_valid = keys.iter().all(|key| name::is_valid(key.as_ref()));
        if !are_valid || !(1..=READ_KEYS_MAX).contains(&keys.len()) {
            let what = format!(
                "a read needs 1 to {READ_KEYS_MAX} keys of 1 to {NAME_BYTES_MAX} bytes each"
            );
            return Pending::failed(invalid("read", first_key, what));
        }

        // The request has one field for the first key, and one for all the others.
        let mut other_keys = Vec::new();
        for key in &keys[1..] {
            put_key(&mut other_keys, key.as_ref());
        }

        // Decide who may serve this read: only the leader, or any replica that has reached the
        // watermark `at_least`.
        let layout = self.handle.layout();
        let sent_at = Moment::now();
        let shard = Watermarks::key(layout, first_key);
        let at_least = self.handle.watermarks().at_least(sent_at, shard, freshness);
        let goes_to_leader = at_least == Watermarks::LEADER_ONLY;
        let op = Op::new(CacheRead { at_least, key: first_key, more: &other_keys });

        self.handle.call(op, Duration::ZERO, None, move |handle, outcome| {
            let OwnedReply::Rows { cursor: watermark, rows } = outcome?.reply else {
                unreachable!("a read is answered with rows")
            };

            // Remember the leader's watermark for later reads, unless a split has happened
            // meanwhile. The watermark may then be that of another shard.
            if goes_to_leader && handle.layout() == layout {
                handle.watermarks().on_watermark(sent_at, shard, watermark);
            }

            // `client::core` accepts a reply only if its rows decode, so this cannot fail.
            let values = read_values(&rows).expect("the core has read them");
            // Version 0 means that the key is missing.
            let entry = |(version, value)| {
                (version > 0).then(|| Entry { version, value: rows.slice_ref(value) })
            };
            Ok(values.into_iter().map(entry).collect())
        })
    }

    /// Reports which near caches hold a key and what a write to it is waiting for. It does not
    /// invalidate or recall the key. Needs feature level 11.
    pub fn show(&self, key: impl AsRef<[u8]>) -> Pending<CacheState> {
        let op = Op::new(CacheShow { key: key.as_ref() });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.reply {
            OwnedReply::KeyState(state) => Ok(*state),
            _ => unreachable!("CacheShow is answered with a CacheState"),
        })
    }

    /// Returns a handle for managing namespace policies.
    pub fn namespaces(&self) -> Namespaces {
        Namespaces::new(Arc::clone(&self.handle))
    }

    /// Reads a key whose value is expensive to compute, and prevents a cache stampede. If the key
    /// is missing, one caller in the cluster is chosen to fill it, and the others wait for up to
    /// `wait`:
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// # let make = || "a long text";
    /// let (hour, wait) = (Duration::from_secs(3600), Duration::from_secs(30));
    /// let report = match client.cache().get_or_fill("report/today", wait).wait()? {
    ///     client::Filled::Line(entry) | client::Filled::Stale(entry) => Some(entry),
    ///     client::Filled::Absent => None,
    ///     client::Filled::Missing(filler) => Some(filler.put(make(), hour).wait()?),
    /// };
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// If that caller fails or drops its filler, the next one takes over. After a second failure,
    /// or a value that cannot be stored, all waiting callers get a filler at once. A waiting caller
    /// fails with the code `LockTimeout` if the key is not filled in time, or with `LockHeld` if
    /// `wait` is zero.
    pub fn get_or_fill(&self, key: impl AsRef<[u8]>, wait: Duration) -> Operation<Filled> {
        let handle = Arc::clone(&self.handle);
        let key = key.as_ref().to_vec();
        fill::get_or_fill(self.clone(), handle, key, wait, WhileFilling::Waits)
    }

    /// Like [`Cache::get_or_fill`], but while another caller fills the key, it immediately returns
    /// the stale value that an earlier filler [kept](crate::Filler::keep_stale), if there is one.
    pub fn get_stale_or_fill(&self, key: impl AsRef<[u8]>, wait: Duration) -> Operation<Filled> {
        let handle = Arc::clone(&self.handle);
        let key = key.as_ref().to_vec();
        fill::get_or_fill(self.clone(), handle, key, wait, WhileFilling::TakesStale)
    }

    /// Adapts a generated key, such as that of a memoized function, to this client's permissions.
    /// The first case that applies gives the result:
    ///
    /// 1. If the client may read and write `key`, the result is `key`.
    /// 2. If there is exactly one prefix on which the client has `lock:use`, `cache:read` and
    ///    `cache:write`, the result is `PREFIX.tercet/KEY`.
    /// 3. If the client may read `key`, the result is `key`.
    /// 4. Otherwise the call fails with the code `NotAllowed`.
    pub fn own_key(&self, key: impl AsRef<[u8]>) -> Operation<Vec<u8>> {
        fill::own_key(Arc::clone(&self.handle), key.as_ref().to_vec())
    }

    /// Replaces a key's TTL, counted from now and at most 30 days. With `None`, the key stays until
    /// it is replaced or evicted. Returns the new version, or `None` if the key does not exist.
    pub fn touch(
        &self,
        key: impl AsRef<[u8]>,
        ttl: impl Into<Option<Duration>>,
    ) -> Pending<Option<u64>> {
        let key = key.as_ref();
        let ttl_ms = match checked_ttl_ms(ttl.into()) {
            Ok(ttl_ms) => ttl_ms,
            Err(what) => return Pending::failed(invalid("touch", key, what)),
        };

        let op = Op::new(CacheTouch { call: Call::NONE, ttl_ms, key });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match found(outcome)? {
            Some(Answer { reply: OwnedReply::Token(version), .. }) => Ok(Some(version)),
            Some(_) => unreachable!("a touch is answered with a token"),
            None => Ok(None),
        })
    }

    /// Adds `by` to a counter stored as a decimal integer, and returns the sum. A missing key
    /// counts as 0 and is created with `ttl`. An existing key keeps its TTL, so this example counts
    /// within a fixed window of 1 hour:
    ///
    /// ```no_run
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// let hour = std::time::Duration::from_secs(3600);
    /// let logins = client.cache().increment("logins/ada", 1, hour).wait()?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Fails with the code `NotANumber` if the value is not a decimal integer or the sum overflows
    /// a signed 64-bit integer.
    pub fn increment(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        ttl: impl Into<Option<Duration>>,
    ) -> Pending<i64> {
        let key = key.as_ref();
        let ttl_ms = match checked_ttl_ms(ttl.into()) {
            Ok(ttl_ms) => ttl_ms,
            Err(what) => return Pending::failed(invalid("increment", key, what)),
        };

        let op = Op::new(CacheIncrement { call: Call::NONE, by: by.cast_unsigned(), ttl_ms, key });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.reply {
            OwnedReply::Token(sum) => Ok(sum.cast_signed()),
            _ => unreachable!("an increment is answered with a token"),
        })
    }

    /// Appends to a key's value, and returns the new version. A missing key is created, and an
    /// existing key keeps its TTL.
    ///
    /// Fails with the code `TooLarge` if the value would exceed 1 MiB. Needs feature level 11.
    pub fn append(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Pending<u64> {
        let op =
            Op::new(CacheAppend { call: Call::NONE, key: key.as_ref(), value: value.as_ref() });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.reply {
            OwnedReply::Token(version) => Ok(version),
            _ => unreachable!("an append is answered with a token"),
        })
    }

    /// Begins a listing of keys.
    pub fn list(&self) -> List {
        List::new(Arc::clone(&self.handle))
    }

    /// Starts watching the keys that begin with `prefix`. Every change after the watch is returned
    /// is reported, in order within each shard. To miss nothing, start the watch before you read
    /// the keys.
    pub fn watch(&self, prefix: impl AsRef<[u8]>) -> Operation<Watch> {
        Watch::begin(&self.handle, prefix.as_ref())
    }

    /// Resumes a watch of the same prefix at a [`Watch::position`], without skipping or repeating a
    /// change. Fails with the code `ChangesForgotten` if the position is older than the retained
    /// history.
    pub fn watch_from(&self, prefix: impl AsRef<[u8]>, position: &Position) -> Operation<Watch> {
        Watch::resume(&self.handle, prefix.as_ref(), position)
    }

    /// Prepares a write of a key. The write returns the new version. It is not sent until you wait
    /// for it, await it or call `send`.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Put {
        Put {
            handle: NonBlockingDrop::new(Arc::clone(&self.handle)),
            key: Buffer::copy_of(key.as_ref()),
            value: value.into(),
            ttl: None,
            expect: Expect::Anything,
            guard: None,
            sent: None,
        }
    }

    /// Prepares a deletion of a key. The deletion returns the deleted version, or `None` if the key
    /// did not exist. It is not sent until you wait for it, await it or call `send`.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Delete {
        let key = Buffer::copy_of(key.as_ref());
        let handle = NonBlockingDrop::new(Arc::clone(&self.handle));
        Delete { handle, key, expect: Expect::Anything, guard: None, sent: None }
    }
}

/// Converts a TTL to milliseconds, or describes why it is out of range.
pub(crate) fn checked_ttl_ms(ttl: Option<Duration>) -> Result<u32, String> {
    let ttl_ms = ttl.map_or(0, millis);
    match ttl.is_some_and(|ttl| ttl.is_zero()) || ttl_ms > CACHE_TTL_MS_MAX {
        true => Err(out_of_range("the TTL", 1, CACHE_TTL_MS_MAX, ttl.unwrap_or_default())),
        false => Ok(ttl_ms),
    }
}

pub(crate) fn invalid(does: &str, key: &[u8], what: String) -> Error {
    Error::Invalid { subject: format!("{does} \"{}\"", key.readable()), what }
}

/// Maps the error for a missing key to `None`.
#[inline]
pub(crate) fn found(outcome: Result<Answer, Error>) -> Result<Option<Answer>, Error> {
    match outcome {
        Ok(answer) => Ok(Some(answer)),
        Err(Error::Refused { code: Code::KeyUnknown, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Decodes the outcome of a get.
#[inline]
fn entry_of(outcome: Outcome) -> Result<Option<Entry>, Error> {
    Ok(found(outcome)?.map(|answer| match answer.reply {
        OwnedReply::Value { version, value } => Entry { version, value },
        _ => unreachable!("a get is answered with a value"),
    }))
}

/// Decodes the outcome of a put.
#[inline]
fn version_of(outcome: Outcome) -> Result<u64, Error> {
    match outcome?.reply {
        OwnedReply::Token(version) => Ok(version),
        _ => unreachable!("a put is answered with a token"),
    }
}

/// A prepared cache write. Send it with [`Put::send`] or [`Put::wait`], or by awaiting it.
#[must_use = "it is sent when it is waited for, awaited or sent"]
pub struct Put {
    handle: NonBlockingDrop<Arc<Handle>>,
    key: Buffer,
    value: Vec<u8>,
    ttl: Option<Duration>,
    expect: Expect,
    guard: Option<Guard>,
    sent: Option<Pending<u64>>,
}

impl Put {
    /// Sets the key's TTL, at most 30 days. Without one, the namespace's default TTL applies, or
    /// else the key stays until it is replaced or evicted.
    pub fn ttl(mut self, ttl: Duration) -> Put {
        self.ttl = Some(ttl);
        self
    }

    /// Writes only if the key does not exist. Otherwise the write fails with the code
    /// `VersionMismatch`.
    pub fn if_absent(mut self) -> Put {
        self.expect = Expect::Absent;
        self
    }

    /// Writes only if the key has this version (compare-and-set). Fails with the code
    /// `VersionMismatch` if the key has another version, and with `KeyUnknown` if the key is
    /// missing.
    pub fn if_version(mut self, version: u64) -> Put {
        self.expect = Expect::Version(version);
        self
    }

    /// Writes only if `guard` still holds its lock exclusively when the cluster applies the write.
    /// Otherwise the write fails with the code `GuardStale` or `Taken`. The lock and the key must
    /// have the same `{tag}`.
    pub fn under(self, guard: &LockGuard) -> Put {
        self.under_fence(guard.name(), guard.fence())
    }

    /// Like `under`, but takes the lock's name and fencing token, for a caller that acts on the
    /// holder's behalf.
    pub fn under_fence(mut self, lock: impl AsRef<[u8]>, fence: u64) -> Put {
        self.guard = Some(Guard { lock: lock.as_ref().to_vec(), fence });
        self
    }

    /// Sends the write without waiting for the result.
    pub fn send(mut self) -> Pending<u64> {
        self.start()
    }

    /// Sends the write, blocks until it completes, and returns the new version.
    ///
    /// # Errors
    /// The write's error.
    pub fn wait(self) -> Result<u64, Error> {
        self.send().wait()
    }

    /// Encodes the request.
    pub(crate) fn op(&self) -> Result<Op, Error> {
        let ttl_ms = checked_ttl_ms(self.ttl).map_err(|what| invalid("put", &self.key, what))?;
        let (expect, version) = self.expect.wire();
        let key = &self.key[..];
        let value = &self.value[..];
        let op = Op::new(CachePut { call: Call::NONE, version, ttl_ms, expect, key, value });
        Ok(op.guarded(self.guard.as_ref()))
    }

    fn start(&mut self) -> Pending<u64> {
        let op = match self.op() {
            Ok(op) => op,
            Err(error) => return Pending::failed(error),
        };
        self.handle.call(op, Duration::ZERO, None, |_, outcome| version_of(outcome))
    }
}

impl Future for Put {
    type Output = Result<u64, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut sent = self.sent.take().unwrap_or_else(|| self.start());
        let poll = Pin::new(&mut sent).poll(context);
        if poll.is_pending() {
            self.sent = Some(sent);
        }
        poll
    }
}

/// A prepared cache deletion. Send it with [`Delete::send`] or [`Delete::wait`], or by awaiting it.
#[must_use = "it is sent when it is waited for, awaited or sent"]
pub struct Delete {
    handle: NonBlockingDrop<Arc<Handle>>,
    key: Buffer,
    expect: Expect,
    guard: Option<Guard>,
    sent: Option<Pending<Option<u64>>>,
}

impl Delete {
    /// Deletes only if the key has this version. Fails with the code `VersionMismatch` if the key
    /// has another version. A missing key gives the result `None`.
    pub fn if_version(mut self, version: u64) -> Delete {
        self.expect = Expect::Version(version);
        self
    }

    /// Deletes only if `guard` still holds its lock exclusively. See [`Put::under`].
    pub fn under(self, guard: &LockGuard) -> Delete {
        self.under_fence(guard.name(), guard.fence())
    }

    /// Like `under`, but takes the lock's name and fencing token, for a caller that acts on the
    /// holder's behalf.
    pub fn under_fence(mut self, lock: impl AsRef<[u8]>, fence: u64) -> Delete {
        self.guard = Some(Guard { lock: lock.as_ref().to_vec(), fence });
        self
    }

    /// Sends the deletion without waiting for the result.
    pub fn send(mut self) -> Pending<Option<u64>> {
        self.start()
    }

    /// Sends the deletion, blocks until it completes, and returns the deleted version.
    ///
    /// # Errors
    /// The deletion's error.
    pub fn wait(self) -> Result<Option<u64>, Error> {
        self.send().wait()
    }

    /// Encodes the request.
    pub(crate) fn op(&self) -> Op {
        let (expect, version) = self.expect.wire();
        let op = Op::new(CacheDelete { call: Call::NONE, version, expect, key: &self.key });
        op.guarded(self.guard.as_ref())
    }

    fn start(&mut self) -> Pending<Option<u64>> {
        self.handle.call(self.op(), Duration::ZERO, None, |_, outcome| match found(outcome)? {
            Some(Answer { reply: OwnedReply::Token(version), .. }) => Ok(Some(version)),
            Some(_) => unreachable!("a deletion is answered with a token"),
            None => Ok(None),
        })
    }
}

impl Future for Delete {
    type Output = Result<Option<u64>, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut sent = self.sent.take().unwrap_or_else(|| self.start());
        let poll = Pin::new(&mut sent).poll(context);
        if poll.is_pending() {
            self.sent = Some(sent);
        }
        poll
    }
}
