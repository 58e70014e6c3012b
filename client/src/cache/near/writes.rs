//! Writes through a near cache: either to the cluster, or to an entry that this near cache owns.

use super::stats::{Counted, Tally};
use super::{Near, NearCache};
use crate::cache::{Cache, Entry};
use crate::core::mesi::State;
use crate::core::{Access, LostWrites, OwnedEntries, WriteBackOutcome, WriteOutcome};
use crate::runtime::call::{Answer, Expect, Given, Op};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::handle::WriteBuffer;
use crate::runtime::pending::Pending;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::future::Future;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;
use wire::limits::{OWNED_LEASE_MS, VALUE_BYTES_MAX};
use wire::lines::read_keys;
use wire::message::{CacheNews, CacheOwn, CachePut, CacheUpdate};
use wire::text::Readable;
use wire::{Call, Code, name};

/// How much longer than other calls a claim or a write-back is tried: to give one up early would lose a line.
const PATIENCE: Duration = Duration::from_millis(OWNED_LEASE_MS as u64);

const LOST: &str = "this near cache owned the key and did not write it back in time, so the cluster may have removed it. \
    This call did nothing. Read the key, and write it again if it is gone";

/// What the threads of a near cache share of the lines that they write.
pub(super) struct Writes {
    desk: Mutex<Desk>,
    /// A turn ended, or a write-back was answered.
    changed: Condvar,
    /// The last update found the cluster below the level that keeps TTLs: the next one does not wait for that level.
    is_cluster_older: AtomicBool,
}

struct Desk {
    owned: OwnedEntries<Bytes>,
    /// The threads that write each line, by ticket. The first has its turn: another one that asked the cluster meanwhile would take the
    /// line from its own agent.
    turns: BTreeMap<Box<[u8]>, VecDeque<u64>>,
    ticket: u64,
    /// Threads that wait for one to end.
    waiting: usize,
    is_closing: bool,
}

/// One thread's turn to write a line.
struct Turn<'a> {
    writes: &'a Writes,
    key: &'a [u8],
    ticket: u64,
}

/// The desk at a moment at which a line was either usable or not owned. A later moment might find its lease over.
struct Admitted<'a> {
    desk: MutexGuard<'a, Desk>,
    now: Moment,
}

impl Admitted<'_> {
    /// Reads the line, if it is owned.
    fn line(self, key: &[u8], tally: &Tally) -> Option<Entry> {
        let (version, value) = self.desk.owned.get(self.now, key)?;
        let is_clean = self.desk.owned.state(key) == State::Exclusive;
        tally.count(if is_clean { Counted::Exclusive } else { Counted::Modified });
        Some(Entry { version, value: value.clone() })
    }
}

impl NearCache {
    /// Writes a key. The next read from any thread or client sees the value. Needs feature
    /// level 11.
    ///
    /// The write is durable on return, unless the namespace is
    /// [write-back](crate::namespaces::NearCacheMode::WriteBack). In that case the first write makes this
    /// near cache the key's owner, and later writes stay in memory for up to 0.4 s. If this process
    /// crashes, pauses or is disconnected for 2 s, the cluster removes the keys that it owns, so
    /// that no client reads a stale value. This near cache's next call for such a key fails with
    /// the code `NotOwner` and does nothing.
    ///
    /// # Errors
    /// The code `NotOwner`, those of [`Cache::put`], and [`Error::Machine`] in a child process
    /// created by `fork`.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Result<(), Error> {
        let _turn = self.take_turn(key.as_ref())?;
        drop(self.admit(key.as_ref(), Access::Put)?);
        self.write(key.as_ref(), &Bytes::from(value.into()), Expect::Anything, Access::Put)
    }

    /// Atomically replaces a key's value with the result of `next`, and returns the new value.
    /// `next` may be called more than once, and must not use this near cache. From feature level 14
    /// on, an existing key keeps its TTL. Otherwise it behaves like [`NearCache::put`].
    ///
    /// ```no_run
    /// # fn main() -> Result<(), client::Error> {
    /// # let near = client::Client::connect(["127.0.0.1:7400"])?.near_cache(1 << 20)?;
    /// near.update("visits/home", |before| {
    ///     let visits = before.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
    ///     (visits + 1).to_le_bytes().to_vec()
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`NearCache::put`], and the code `VersionMismatch` if concurrent writes won every
    /// attempt until the deadline.
    pub fn update(
        &self,
        key: impl AsRef<[u8]>,
        mut next: impl FnMut(Option<&[u8]>) -> Vec<u8>,
    ) -> Result<Bytes, Error> {
        let key = key.as_ref();
        let (_turn, until) =
            (self.take_turn(key)?, Moment::now() + self.near.shared.config.deadline);
        loop {
            let here = self.admit(key, Access::Update)?.line(key, &self.near.shelf.tally);
            let before = match here.or_else(|| self.get_cached(key)) {
                Some(line) => Some(line),
                // A copy would only have to be dropped again.
                None => {
                    self.near.shelf.tally.count(Counted::Miss);
                    Cache::new(Arc::clone(&self.handle)).get(key).wait()?
                }
            };
            let value = Bytes::from(next(before.as_ref().map(|line| &line.value[..])));
            let expect = before.map_or(Expect::Absent, |line| Expect::Version(line.version));
            match self.write(key, &value, expect, Access::Update) {
                Err(Error::Refused { code: Code::VersionMismatch | Code::KeyUnknown, .. })
                    if Moment::now() < until => {}
                done => return done.map(|()| value),
            }
        }
    }

    /// Writes back and releases all keys that this near cache owns, and blocks until that is done.
    /// Dropping the last clone and [`Client::close`](crate::Client::close) also do this, but report
    /// no losses.
    ///
    /// # Errors
    /// The keys that may have been lost since the last flush.
    pub fn flush(&self) -> Result<(), LostWrites> {
        self.near.flush()
    }

    /// Reads a line of which there is no copy.
    pub(super) fn get_uncopied(&self, key: &[u8]) -> Result<Option<Entry>, Error> {
        let writes = self.writes()?;
        // The claim that is on its way is waited for, and no later one.
        let writer = writes.desk().writer(key);
        let is_claimed =
            |desk: &Desk| desk.owned.state(key) == State::Claimed && desk.writer(key) == writer;
        drop(writes.wait_while(Duration::MAX, is_claimed));
        let here = self.admit(key, Access::Get)?.line(key, &self.near.shelf.tally);
        here.map_or_else(|| self.fetch(key).wait(), |line| Ok(Some(line)))
    }

    /// Waits until it is known whether a line that was owned here is lost, and fails if it is.
    fn admit(&self, key: &[u8], access: Access) -> Result<Admitted<'_>, Error> {
        let (writes, waited) = (self.writes()?, self.near.shared.config.deadline);
        let subject =
            || format!("{} \"{}\"", crate::runtime::text::kebab_case(access), key.readable());
        let (mut desk, mut now) = (writes.desk(), Moment::now());
        let until = now + waited;
        while desk.owned.must_wait(now, key, access) {
            if now >= until {
                let last = "the key's write-back is not answered".into();
                return Err(Error::Deadline { subject: subject(), waited, last });
            }
            desk.owned.want(key);
            drop(desk);
            self.near.keeper.unpark();
            let waits = |desk: &Desk| desk.owned.must_wait(Moment::now(), key, access);
            desk = writes.wait_while(until.since(now), waits);
            now = Moment::now();
        }
        if desk.owned.take_loss(key, access) {
            let (code, node, text) = (Code::NotOwner, "the near cache".into(), LOST.into());
            return Err(Error::Refused { code, subject: subject(), node, text, detail: None });
        }
        Ok(Admitted { desk, now })
    }

    /// Waits until those are done who came to write a line before.
    fn take_turn<'a>(&'a self, key: &'a [u8]) -> Result<Turn<'a>, Error> {
        let (writes, waited) = (self.writes()?, self.near.shared.config.deadline);
        let ticket = writes.desk().line_up(key);
        let (turn, waits) =
            (Turn { writes, key, ticket }, |desk: &Desk| desk.writer(key) != Some(ticket));
        if waits(&writes.wait_while(waited, waits)) {
            let subject = format!("put \"{}\"", key.readable());
            return Err(Error::Deadline {
                subject,
                waited,
                last: "other threads are writing the key".into(),
            });
        }
        Ok(turn)
    }

    fn writes(&self) -> Result<&Writes, Error> {
        match self.near.shelf.is_forked() {
            true => Err(Error::Machine {
                what: String::from(
                    "a near cache cannot be used after fork. Create a new client in the child",
                ),
            }),
            false => Ok(&self.near.writes),
        }
    }

    /// Writes a line in its turn. One that is owned is as it is expected: it was owned since the turn began, or nobody had claimed it.
    fn write(
        &self,
        key: &[u8],
        value: &Bytes,
        expect: Expect,
        access: Access,
    ) -> Result<(), Error> {
        let near = &self.near;
        let send = |claims| near.send_write((key, value), expect, access, claims);
        let wrote = near.writes.desk().write(key, value, access);
        near.shelf.tally.count(match wrote {
            WriteOutcome::Here => Counted::InMemory,
            WriteOutcome::Through => Counted::Through,
            WriteOutcome::Claims => Counted::Claim,
        });
        match wrote {
            WriteOutcome::Here => Ok(()),
            WriteOutcome::Through => {
                near.keeper.unpark();
                send(false).map(drop)
            }
            WriteOutcome::Claims => {
                let answer = send(true);
                near.on_answer(
                    key,
                    match answer {
                        Ok(token) => WriteBackOutcome::Done(token),
                        Err(Error::OutcomeUnknown { .. }) => WriteBackOutcome::Unanswered,
                        Err(_) => WriteBackOutcome::Refused,
                    },
                );
                answer.map(drop)
            }
        }
    }
}

impl Near {
    /// Writes a line in the cluster, and gives the answer's token.
    fn send_write(
        &self,
        (key, value): (&[u8], &[u8]),
        expect: Expect,
        access: Access,
        claims: bool,
    ) -> Result<u64, Error> {
        let (call, (expect, version)) = (Call::NONE, expect.wire());
        let agent = self.shelf.with(|copies| copies.id());
        let ask = |op| self.shared.call_for_buffer(op, PATIENCE, token).wait();
        if access == Access::Update {
            let (claims, is_older) = (claims.into(), &self.writes.is_cluster_older);
            let op = Op::new(CacheUpdate { call, agent, version, expect, claims, key, value });
            let answer =
                ask(if is_older.load(Ordering::Relaxed) { op.at_present_level() } else { op });
            let code = answer.as_ref().err().and_then(Error::code);
            let is_unknown = matches!(code, Some(Code::LevelTooLow | Code::UnknownKind));
            is_older.store(is_unknown, Ordering::Relaxed);
            if !is_unknown {
                return answer;
            }
        }
        ask(match claims {
            true => Op::new(CacheOwn { call, agent, version, expect, key, value }),
            false => Op::new(CachePut { call, version, ttl_ms: 0, expect, key, value }),
        })
    }

    pub(super) fn flush(&self) -> Result<(), LostWrites> {
        // What is owned is the parent's.
        if self.shelf.is_forked() {
            return Ok(());
        }
        self.writes.desk().owned.want_all();
        self.keeper.unpark();
        self.await_flush(Duration::MAX);
        self.writes.desk().owned.take_lost().map_or(Ok(()), Err)
    }

    /// A claim or a write-back came to its end.
    fn on_answer(&self, key: &[u8], answer: WriteBackOutcome) {
        self.writes.change(|desk| desk.owned.on_answer(Moment::now(), key, answer));
        if let WriteBackOutcome::Done(1..) = answer {
            self.shelf.with(|copies| copies.listen(Moment::now(), name::shard(key, self.shards)));
            self.keeper.unpark();
        }
    }
}

impl WriteBuffer for Near {
    fn begin_close(&self) {
        if !self.shelf.is_forked() {
            let mut desk = self.writes.desk();
            desk.is_closing = true;
            desk.owned.want_all();
            self.keeper.unpark();
        }
    }

    fn await_flush(&self, limit: Duration) {
        if !self.shelf.is_forked() {
            drop(self.writes.wait_while(limit, |desk| !desk.owned.is_flushed()));
        }
    }
}

impl Writes {
    pub fn new(bytes_max: usize) -> Writes {
        let desk = Desk {
            owned: OwnedEntries::new(bytes_max),
            turns: BTreeMap::new(),
            ticket: 0,
            waiting: 0,
            is_closing: false,
        };
        Writes { desk: Mutex::new(desk), changed: Condvar::new(), is_cluster_older: false.into() }
    }

    /// Whatever a shard names of the lines that are owned here is to be given up.
    pub fn on_news(&self, news: &CacheNews<'_>) {
        for key in read_keys(news.keys).unwrap_or_default() {
            self.desk().owned.on_recalled(Moment::now(), key);
        }
    }

    fn desk(&self) -> MutexGuard<'_, Desk> {
        self.desk.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes something that others may wait for.
    fn change(&self, change: impl FnOnce(&mut Desk)) {
        let mut desk = self.desk();
        change(&mut desk);
        // To wake nobody would cost a system call too.
        if desk.waiting > 0 {
            self.changed.notify_all();
        }
    }

    fn wait_while(&self, limit: Duration, holds: impl Fn(&Desk) -> bool) -> MutexGuard<'_, Desk> {
        let mut desk = self.desk();
        if holds(&desk) {
            desk.waiting += 1;
            let waited = self.changed.wait_timeout_while(desk, limit, |desk| holds(desk));
            (desk, _) = waited.unwrap_or_else(PoisonError::into_inner);
            desk.waiting -= 1;
        }
        desk
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.writes.change(|desk| {
            let line = desk.turns.get_mut(self.key).expect("it stands there");
            line.retain(|ticket| *ticket != self.ticket);
            if line.is_empty() {
                desk.turns.remove(self.key);
            }
        });
    }
}

impl Desk {
    /// One more thread wants to write a line. Gives its ticket.
    fn line_up(&mut self, key: &[u8]) -> u64 {
        self.ticket += 1;
        self.turns.entry(key.into()).or_default().push_back(self.ticket);
        self.ticket
    }

    /// Writes a line here, if it can be written back.
    fn write(&mut self, key: &[u8], value: &Bytes, access: Access) -> WriteOutcome {
        match self.is_closing || value.len() > VALUE_BYTES_MAX {
            true => WriteOutcome::Through,
            false if access == Access::Update => self.owned.update(Moment::now(), key, value),
            false => self.owned.write(Moment::now(), key, value),
        }
    }

    /// Whose turn it is.
    fn writer(&self, key: &[u8]) -> Option<u64> {
        self.turns.get(key)?.front().copied()
    }
}

/// The write-backs that are on their way, with the keys of their lines.
#[derive(Default)]
pub(super) struct Backing(Vec<(Arc<[u8]>, Pending<u64>)>);

impl Backing {
    /// Sends what is due, and takes what was answered. Says when there is more to send.
    pub fn go_on(&mut self, near: &Near, context: &mut Context<'_>) -> Moment {
        let sends = near.writes.desk().owned.take_sends(Moment::now());
        for send in sends {
            near.shelf.tally.count(Counted::WriteBack);
            let op = Op::new(send.request());
            self.0.push((send.key, near.shared.call_for_buffer(op, PATIENCE, token)));
        }
        self.0.retain_mut(|(key, pending)| match Pin::new(pending).poll(context) {
            Poll::Ready(answer) => {
                near.on_answer(
                    key,
                    match answer {
                        Ok(token) => WriteBackOutcome::Done(token),
                        Err(Error::Refused { .. } | Error::Closed { .. }) => {
                            WriteBackOutcome::Refused
                        }
                        Err(_) => WriteBackOutcome::Unanswered,
                    },
                );
                false
            }
            Poll::Pending => true,
        });
        // What failed at once is not tried again at once.
        near.writes.desk().owned.wake_at().max(Moment::now() + Duration::from_millis(1))
    }
}

fn token(outcome: Result<Answer, Error>) -> Result<u64, Error> {
    match outcome?.given {
        Given::Token(token) => Ok(token),
        _ => unreachable!("a write is answered with a token"),
    }
}
