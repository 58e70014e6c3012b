//! The cache: linearizable lines with versions.

use crate::call::{Answer, Expect, Given, Guard, Op};
use crate::clock::{Moment, millis};
use crate::core::Freshness;
use crate::error::Error;
use crate::fill::{self, Filled, Meanwhile};
use crate::handle::Handle;
use crate::lines::{List, Position, Watch};
use crate::lock::LockGuard;
use crate::namespaces::Namespaces;
use crate::pending::Pending;
use crate::several::Several;
use bytes::Bytes;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use wire::limits::{LINE_TTL_MS_MAX, NAME_BYTES_MAX, READ_LINES_MAX};
use wire::lines::{put_key, read_values};
use wire::message::{
    CacheAppend, CacheDelete, CacheGet, CacheIncrement, CachePut, CacheRead, CacheShow, CacheState,
    CacheTouch,
};
use wire::text::Readable;
use wire::{Call, Code, name};

/// The cache. Made by [`Client::cache`](crate::Client::cache).
#[derive(Clone)]
pub struct Cache {
    handle: Arc<Handle>,
}

/// A line of the cache.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Line {
    /// Its version: higher than that of any earlier write to its key.
    pub version: u64,
    /// Its value.
    pub value: Bytes,
}

impl Cache {
    pub(crate) fn new(handle: Arc<Handle>) -> Cache {
        Cache { handle }
    }

    /// Reads a line: the latest write that was acknowledged before this call, or a later one.
    /// `None` when there is no such line.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Pending<Option<Line>> {
        let op = Op::new(CacheGet { key: key.as_ref() });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match found(outcome)? {
            Some(Answer { given: Given::Value { version, value }, .. }) => {
                Ok(Some(Line { version, value }))
            }
            Some(_) => unreachable!("a get is answered with a value"),
            None => Ok(None),
        })
    }

    /// Reads up to 64 lines of one `{tag}` as they were at one moment, which is as fresh as asked for. Gives one for each key, in
    /// their order; `None` where there is no such line.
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
    /// Fails with the code `BatchApart` when the keys have no tag in common, and with `TooLarge` when the values take over a
    /// megabyte together. Needs feature level 11.
    pub fn read(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        freshness: Freshness,
    ) -> Pending<Vec<Option<Line>>> {
        let keys: Vec<_> = keys.into_iter().collect();
        let key = keys.first().map_or(&[][..], AsRef::as_ref);
        let are_valid = keys.iter().all(|key| name::is_valid(key.as_ref()));
        if !are_valid || !(1..=READ_LINES_MAX).contains(&keys.len()) {
            let what = format!(
                "a read has 1 to {READ_LINES_MAX} keys, of 1 to {NAME_BYTES_MAX} bytes each"
            );
            return Pending::failed(invalid("read", key, what));
        }
        let mut more = Vec::new();
        keys[1..].iter().for_each(|key| put_key(&mut more, key.as_ref()));
        let (asked, shard) = (Moment::now(), name::shard(key, self.handle.shards()));
        let at_least = self.handle.marks().at_least(asked, shard, freshness);
        let op = Op::new(CacheRead { at_least, key, more: &more });
        self.handle.call(op, Duration::ZERO, None, move |handle, outcome| {
            let Given::Rows { cursor: mark, rows } = outcome?.given else {
                unreachable!("a read is answered with lines")
            };
            if at_least == 0 {
                handle.marks().on_marked(asked, shard, mark);
            }
            let line = |(version, value)| {
                (version > 0).then(|| Line { version, value: rows.slice_ref(value) })
            };
            Ok(read_values(&rows).expect("the core has read them").into_iter().map(line).collect())
        })
    }

    /// Shows who has a line, and what a write of it waits for. Nobody has to give it up for that. Needs feature level 11.
    pub fn show(&self, key: impl AsRef<[u8]>) -> Pending<CacheState> {
        let op = Op::new(CacheShow { key: key.as_ref() });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.given {
            Given::Line(state) => Ok(*state),
            _ => unreachable!("a look is answered with how things stand"),
        })
    }

    /// The policies of namespaces.
    pub fn namespaces(&self) -> Namespaces {
        Namespaces::new(Arc::clone(&self.handle))
    }

    /// Reads a line that is dear to make. If it is not there, one caller of all is to make it, and the others wait for that, up to `wait`:
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// # let make = || "a long text";
    /// let (hour, wait) = (Duration::from_secs(3600), Duration::from_secs(30));
    /// let report = match client.cache().get_or_fill("report/today", wait).wait()? {
    ///     client::Filled::Line(line) | client::Filled::Stale(line) => Some(line),
    ///     client::Filled::Absent => None,
    ///     client::Filled::Missing(filler) => Some(filler.put(make(), hour).wait()?),
    /// };
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// Who is to make it and fails, or drops the filler, leaves it to the next one. Fails with the code `LockTimeout` when nobody made
    /// it in time, and with `LockHeld` when `wait` is zero.
    pub fn get_or_fill(&self, key: impl AsRef<[u8]>, wait: Duration) -> Several<Filled> {
        let (handle, key) = (Arc::clone(&self.handle), key.as_ref().to_vec());
        fill::get_or_fill(self.clone(), handle, key, wait, Meanwhile::Waits)
    }

    /// As [`Cache::get_or_fill`]. But while another one makes the line, it gives at once what an earlier filler
    /// [kept](crate::Filler::keep_stale), if there is that.
    pub fn get_stale_or_fill(&self, key: impl AsRef<[u8]>, wait: Duration) -> Several<Filled> {
        let (handle, key) = (Arc::clone(&self.handle), key.as_ref().to_vec());
        fill::get_or_fill(self.clone(), handle, key, wait, Meanwhile::TakesStale)
    }

    /// Gives a line another time to live from now on, up to 30 days; none: until it is replaced or evicted. Gives its new
    /// version, and `None` when there is no such line.
    pub fn touch(
        &self,
        key: impl AsRef<[u8]>,
        ttl: impl Into<Option<Duration>>,
    ) -> Pending<Option<u64>> {
        let key = key.as_ref();
        let ttl_ms = match lives(ttl.into()) {
            Ok(ttl_ms) => ttl_ms,
            Err(what) => return Pending::failed(invalid("touch", key, what)),
        };
        let op = Op::new(CacheTouch { call: Call::NONE, ttl_ms, key });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match found(outcome)? {
            Some(Answer { given: Given::Token(version), .. }) => Ok(Some(version)),
            Some(_) => unreachable!("a touch is answered with a token"),
            None => Ok(None),
        })
    }

    /// Adds to the whole number that a line has, as decimal digits, and gives the sum. A line that is not there counts as 0, and
    /// is made: it lives as long as `ttl` says. One that is there keeps its time to live. So this counts what happens within an
    /// hour:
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
    /// Fails with the code `NotANumber` when the line is no such number, or the sum would not fit 64 bits.
    pub fn increment(
        &self,
        key: impl AsRef<[u8]>,
        by: i64,
        ttl: impl Into<Option<Duration>>,
    ) -> Pending<i64> {
        let key = key.as_ref();
        let ttl_ms = match lives(ttl.into()) {
            Ok(ttl_ms) => ttl_ms,
            Err(what) => return Pending::failed(invalid("increment", key, what)),
        };
        let (call, by) = (Call::NONE, by.cast_unsigned());
        let op = Op::new(CacheIncrement { call, by, ttl_ms, key });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.given {
            Given::Token(sum) => Ok(sum.cast_signed()),
            _ => unreachable!("an increment is answered with a token"),
        })
    }

    /// Appends to a line's value, and gives its new version. A line that is not there is made; one that is there keeps its time to live.
    ///
    /// Fails with the code `TooLarge` when the value would be over a megabyte. Needs feature level 11.
    pub fn append(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Pending<u64> {
        let (call, key, value) = (Call::NONE, key.as_ref(), value.as_ref());
        let op = Op::new(CacheAppend { call, key, value });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.given {
            Given::Token(version) => Ok(version),
            _ => unreachable!("an append is answered with a token"),
        })
    }

    /// The lines that there are.
    pub fn list(&self) -> List {
        List::new(Arc::clone(&self.handle))
    }

    /// Watches the lines whose keys begin so: whatever changes once this is there is told, in order. Read what you need after
    /// that, and nothing is missed.
    pub fn watch(&self, prefix: impl AsRef<[u8]>) -> Several<Watch> {
        Watch::begin(&self.handle, prefix.as_ref())
    }

    /// Goes on where a watch of the same prefix was at [`Watch::position`]: no change is left out, and none is told twice. The
    /// code is `ChangesForgotten` if the nodes no longer remember that far back.
    pub fn watch_from(&self, prefix: impl AsRef<[u8]>, position: &Position) -> Several<Watch> {
        Watch::resume(&self.handle, prefix.as_ref(), position)
    }

    /// Writes a line, and gives its version. It is sent when it is waited for or awaited.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Put {
        Put {
            handle: Arc::clone(&self.handle),
            key: key.as_ref().to_vec(),
            value: value.into(),
            ttl: None,
            expect: Expect::Anything,
            guard: None,
            sent: None,
        }
    }

    /// Deletes a line, and gives the version that it had; `None` when there was none. It is sent
    /// when it is waited for or awaited.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Delete {
        let key = key.as_ref().to_vec();
        let handle = Arc::clone(&self.handle);
        Delete { handle, key, expect: Expect::Anything, guard: None, sent: None }
    }
}

/// How long a line is to live, in milliseconds; or why it can't.
pub(crate) fn lives(ttl: Option<Duration>) -> Result<u32, String> {
    let ttl_ms = ttl.map_or(0, millis);
    match ttl.is_some_and(|ttl| ttl.is_zero()) || ttl_ms > LINE_TTL_MS_MAX {
        true => Err(format!("a line lives 1 to {LINE_TTL_MS_MAX} ms, not {ttl_ms}")),
        false => Ok(ttl_ms),
    }
}

pub(crate) fn invalid(does: &str, key: &[u8], what: String) -> Error {
    Error::Invalid { subject: format!("{does} \"{}\"", key.readable()), what }
}

/// An answer, or nothing where there is no such line.
pub(crate) fn found(outcome: Result<Answer, Error>) -> Result<Option<Answer>, Error> {
    match outcome {
        Ok(answer) => Ok(Some(answer)),
        Err(Error::Refused { code: Code::KeyUnknown, .. }) => Ok(None),
        Err(error) => Err(error),
    }
}

/// A write to the cache, to be sent by [`Put::send`], [`Put::wait`] or by awaiting it.
#[must_use = "it is sent when it is waited for, awaited or sent"]
pub struct Put {
    handle: Arc<Handle>,
    key: Vec<u8>,
    value: Vec<u8>,
    ttl: Option<Duration>,
    expect: Expect,
    guard: Option<Guard>,
    sent: Option<Pending<u64>>,
}

impl Put {
    /// The line is to live this long, up to 30 days; without it, as its namespace says, or until it is replaced or evicted.
    pub fn ttl(mut self, ttl: Duration) -> Put {
        self.ttl = Some(ttl);
        self
    }

    /// Only if there is no such line; otherwise the code is `VersionMismatch`.
    pub fn if_absent(mut self) -> Put {
        self.expect = Expect::Absent;
        self
    }

    /// Only if the line has this version; otherwise the code is `VersionMismatch`.
    pub fn if_version(mut self, version: u64) -> Put {
        self.expect = Expect::Version(version);
        self
    }

    /// Only while a lock is held exclusively by this guard: the cluster looks at that when it writes. Otherwise the code is
    /// `GuardStale`, or `Taken`. The names of the lock and the line have one `{tag}`.
    pub fn under(self, guard: &LockGuard) -> Put {
        self.under_fence(guard.name(), guard.fence())
    }

    /// The same for whoever works for the holder, and knows the lock's name and its fence.
    pub fn under_fence(mut self, lock: impl AsRef<[u8]>, fence: u64) -> Put {
        self.guard = Some(Guard { lock: lock.as_ref().to_vec(), fence });
        self
    }

    /// Sends it.
    pub fn send(mut self) -> Pending<u64> {
        self.start()
    }

    /// Sends it and waits for its version.
    ///
    /// # Errors
    /// What the write failed with.
    pub fn wait(self) -> Result<u64, Error> {
        self.send().wait()
    }

    /// What it asks.
    pub(crate) fn op(&self) -> Result<Op, Error> {
        let ttl_ms = lives(self.ttl).map_err(|what| invalid("put", &self.key, what))?;
        let ((expect, version), call) = (self.expect.wire(), Call::NONE);
        let (key, value) = (&self.key[..], &self.value[..]);
        let op = Op::new(CachePut { call, version, ttl_ms, expect, key, value });
        Ok(op.guarded(self.guard.as_ref()))
    }

    fn start(&mut self) -> Pending<u64> {
        let op = match self.op() {
            Ok(op) => op,
            Err(error) => return Pending::failed(error),
        };
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.given {
            Given::Token(version) => Ok(version),
            _ => unreachable!("a put is answered with a token"),
        })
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

/// A deletion from the cache, to be sent by [`Delete::send`], [`Delete::wait`] or by awaiting it.
#[must_use = "it is sent when it is waited for, awaited or sent"]
pub struct Delete {
    handle: Arc<Handle>,
    key: Vec<u8>,
    expect: Expect,
    guard: Option<Guard>,
    sent: Option<Pending<Option<u64>>>,
}

impl Delete {
    /// Only if the line has this version; otherwise the code is `VersionMismatch`.
    pub fn if_version(mut self, version: u64) -> Delete {
        self.expect = Expect::Version(version);
        self
    }

    /// As [`Put::under`].
    pub fn under(self, guard: &LockGuard) -> Delete {
        self.under_fence(guard.name(), guard.fence())
    }

    /// The same for whoever works for the holder, and knows the lock's name and its fence.
    pub fn under_fence(mut self, lock: impl AsRef<[u8]>, fence: u64) -> Delete {
        self.guard = Some(Guard { lock: lock.as_ref().to_vec(), fence });
        self
    }

    /// Sends it.
    pub fn send(mut self) -> Pending<Option<u64>> {
        self.start()
    }

    /// Sends it and waits for the version that was deleted.
    ///
    /// # Errors
    /// What the deletion failed with.
    pub fn wait(self) -> Result<Option<u64>, Error> {
        self.send().wait()
    }

    /// What it asks.
    pub(crate) fn op(&self) -> Op {
        let ((expect, version), call) = (self.expect.wire(), Call::NONE);
        let op = Op::new(CacheDelete { call, version, expect, key: &self.key });
        op.guarded(self.guard.as_ref())
    }

    fn start(&mut self) -> Pending<Option<u64>> {
        self.handle.call(self.op(), Duration::ZERO, None, |_, outcome| match found(outcome)? {
            Some(Answer { given: Given::Token(version), .. }) => Ok(Some(version)),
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
