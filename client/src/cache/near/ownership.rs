//! Write-back state of a near cache: the keys that it owns, and a queue of local writers for each
//! key.
//!
//! A near cache *claims* a key to become its owner, and can then buffer writes to it in memory. A
//! *write-back* sends the buffered value to the cluster. This module sends write-backs, and lets
//! calls wait for their replies.
//!
//! One timer serves all write-backs and the deadlines of all waiting calls.

use super::stats::Counter;
use super::{Near, WRITE_GRACE, token_of};
use crate::cache::{Entry, MesiState};
use crate::core::mesi::State;
use crate::core::{Access, LostWrites, OwnedEntries, WriteBackOutcome, WriteOutcome};
use crate::runtime::background::spawn;
use crate::runtime::call::Op;
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::io::closing::WriteBuffer;
use crate::runtime::io::park::block_until;
use crate::runtime::io::timer::sleep;
use crate::runtime::text::kebab_case;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::sync::{Arc, MutexGuard, PoisonError};
use std::task::{Poll, Waker};
use std::time::Duration;
use wire::Code;
use wire::cache::{key_digest, read_keys};
use wire::limits::VALUE_BYTES_MAX;
use wire::message::CacheReport;
use wire::text::Readable;

/// The timer's minimum delay, which keeps a write-back that fails immediately from being retried in
/// a tight loop.
const TIMER_MIN: Duration = Duration::from_millis(1);

const LOST: &str = "this near cache owned the key and did not write it back in time, so the cluster may have removed it. \
    This call did nothing. Read the key, and write it again if it is gone";

/// The state that a near cache's write mutex protects. Lock order: the entry table's mutex first,
/// then this one.
pub(super) struct Ownership {
    owned: OwnedEntries<Bytes>,
    /// Maps each key to the calls in this process that want to write it, as wakers in order of
    /// arrival (`ticket`). Only the first call may proceed. Otherwise one call could claim
    /// ownership of the key while another's write is in flight, and that write would make the
    /// cluster take the ownership away again.
    writers: BTreeMap<Arc<[u8]>, BTreeMap<u64, Option<Waker>>>,
    ticket: u64,
    /// The wakers of the calls that wait for the reply to a claim, a write-back or a lease release.
    waiters: Vec<Waker>,
    /// The earliest deadline among the waiting calls. It may belong to a call that has already
    /// finished, because this field is reset only when the deadline passes.
    earliest_deadline: Moment,
    /// The time of the earliest timer that is set.
    earliest_timer: Moment,
    /// The number of lease releases in flight.
    releases: usize,
    /// True once the near cache is closing, after which writes are no longer buffered.
    is_closing: bool,
    /// True once the client has stopped, after which timers no longer run.
    is_stopped: bool,
}

/// A place in a key's queue of writers. Dropping it lets the next writer proceed.
pub(super) struct WritePermit {
    near: Arc<Near>,
    pub key: Arc<[u8]>,
    ticket: u64,
}

/// The properties of a call that determine how it treats an owned key.
#[derive(Clone, Copy)]
pub(super) struct Intent {
    pub access: Access,
    /// True if the write cannot be buffered. If this near cache owns the key, it must release the
    /// key first.
    pub is_unbufferable: bool,
}

impl Near {
    /// Waits until all earlier writers of a key are done.
    pub(super) async fn acquire_permit(self: &Arc<Near>, key: &[u8]) -> Result<WritePermit, Error> {
        self.check_process()?;

        // Create the permit before the wait. If the wait fails or is cancelled, dropping the permit
        // removes this writer from the key's queue.
        let key = Arc::<[u8]>::from(key);
        let (ticket, is_first) = self.ownership().enqueue(&key);
        let permit = WritePermit { near: Arc::clone(self), key, ticket };
        if is_first {
            return Ok(permit);
        }

        // Wait for the head of the queue. Each writer wakes the next when it drops its permit.
        let key = &permit.key;
        let deadline = Moment::now() + self.shared.config.deadline;
        let turn = self.wait(deadline, |state, waker| {
            if state.first_writer(key) == Some(ticket) {
                return Some(());
            }
            state.writers.get_mut(key).expect("it is queued").insert(ticket, Some(waker.clone()));
            None
        });
        match turn.await {
            Some(()) => Ok(permit),
            None => Err(self.closed_or_deadline_error(
                Access::Put,
                key,
                "other threads are writing the key",
            )),
        }
    }

    /// Reads a key if this near cache owns it.
    pub(super) async fn read_owned(self: &Arc<Near>, key: &[u8]) -> Result<Option<Entry>, Error> {
        self.check_process()?;

        // The read waits only for the ownership claim that is in flight now, not for the claims of
        // later writers.
        let mut claimant = None;
        let is_answered = |state: &Ownership| {
            if state.owned.state(key) != State::Claimed {
                return true;
            }
            let writer = state.first_writer(key);
            let claimant = *claimant.get_or_insert(writer);
            claimant != writer
        };
        self.wait_for_replies(is_answered).await;

        self.await_access(key, Intent { access: Access::Get, is_unbufferable: false }).await
    }

    /// Waits until a call may access `key`. If this near cache is giving up its ownership of the
    /// key, or the ownership lease has expired, the call waits for the reply to the key's
    /// write-back. A write that cannot be buffered in memory also waits until the ownership is
    /// given up.
    ///
    /// Returns the entry if this near cache still owns the key and the call is not a put, and
    /// otherwise `None`. Fails with the code `NotOwner` if buffered writes to the key may have been
    /// lost.
    pub(super) async fn await_access(
        self: &Arc<Near>,
        key: &[u8],
        intent: Intent,
    ) -> Result<Option<Entry>, Error> {
        if let Poll::Ready(admitted) = self.poll_access(&mut self.ownership(), key, intent) {
            return admitted;
        }

        self.send_due_write_backs();
        let admitted = self.wait(Moment::now() + self.shared.config.deadline, |state, waker| {
            match self.poll_access(state, key, intent) {
                Poll::Ready(admitted) => Some(admitted),
                Poll::Pending => state.add_waiter(waker),
            }
        });
        let last = "the key's write-back is not answered";
        admitted
            .await
            .unwrap_or_else(|| Err(self.closed_or_deadline_error(intent.access, key, last)))
    }

    /// Checks whether a call may access `key` now; see [`Near::await_access`]. Returns `Pending` if
    /// it must wait for the key's write-back, and an error if buffered writes to the key may have
    /// been lost. An admitted call gets the entry only if this near cache owns the key and the call
    /// is not a put.
    fn poll_access(
        &self,
        state: &mut Ownership,
        key: &[u8],
        intent: Intent,
    ) -> Poll<Result<Option<Entry>, Error>> {
        let Intent { access, is_unbufferable } = intent;
        let now = Moment::now();

        // A write that goes through to the cluster must also wait while the key is still owned.
        let must_wait = state.owned.must_wait(now, key, access)
            || (is_unbufferable && state.owned.is_held(key));
        if must_wait {
            // Mark the key for release, which shortens the wait.
            state.owned.want(key);
            return Poll::Pending;
        }

        let must_report_loss = state.owned.take_loss(key, access);
        if must_report_loss {
            return Poll::Ready(Err(Error::Refused {
                code: Code::NotOwner,
                subject: subject(access, key),
                node: "the near cache".into(),
                text: LOST.into(),
                detail: None,
            }));
        }

        // The call is admitted. A put does not need the current value.
        let entry = if access == Access::Put { None } else { self.owned_entry(now, state, key) };
        Poll::Ready(Ok(entry))
    }

    /// Returns the entry of `key` if this near cache owns it, and counts that as a hit.
    fn owned_entry(&self, now: Moment, state: &Ownership, key: &[u8]) -> Option<Entry> {
        let (version, value) = state.owned.get(now, key)?;
        let is_clean = state.owned.state(key) == State::Exclusive;
        self.table.counters.count(if is_clean {
            Counter::ExclusiveHit
        } else {
            Counter::ModifiedHit
        });
        Some(Entry { version, value: value.clone() })
    }

    /// Buffers a write in memory if possible. Otherwise the result says how to send the write to
    /// the cluster.
    pub(super) fn buffer(
        self: &Arc<Near>,
        key: &[u8],
        value: &Bytes,
        intent: Intent,
    ) -> WriteOutcome {
        let mut state = self.ownership();
        let now = Moment::now();
        let outcome = if state.is_closing || value.len() > VALUE_BYTES_MAX {
            WriteOutcome::Through
        } else if intent.is_unbufferable {
            // The write has a TTL. This marks the key for release, and always returns `Through`.
            state.owned.write_with_ttl(now, key, value)
        } else if intent.access == Access::Update {
            state.owned.update(now, key, value)
        } else {
            state.owned.write(now, key, value)
        };

        // The cluster delays a write to an owned key until a write-back releases the key. So if a
        // write-back is due, send it without waiting for the timer.
        let is_write_back_due =
            outcome == WriteOutcome::Through && state.owned.wake_at_for(key) <= now;
        drop(state);

        if is_write_back_due {
            self.send_due_write_backs();
        }
        outcome
    }

    /// Writes back and releases all owned keys. Fails with `LostWrites` if any buffered writes were
    /// lost since the last flush.
    pub(super) async fn flush(self: &Arc<Near>) -> Result<(), LostWrites> {
        // Do nothing in a forked child, because the owned keys belong to the parent process.
        if self.table.is_forked() {
            return Ok(());
        }

        self.ownership().owned.want_all();
        self.send_due_write_backs();
        self.wait_for_replies(|state| state.owned.is_flushed()).await;
        self.ownership().owned.take_lost().map_or(Ok(()), Err)
    }

    /// Handles the outcome of an ownership claim or a write-back.
    pub(super) fn on_answer(self: &Arc<Near>, key: &[u8], answer: WriteBackOutcome) {
        let mut state = self.ownership();
        let now = Moment::now();
        state.owned.on_answer(now, key, answer);
        let write_back_at = state.owned.wake_at_for(key);
        let is_stopped = state.is_stopped;
        drop(state);
        self.wake_waiters();

        // A reply has the version at which this near cache owns the key, or 0 if it does not.
        let is_owned = matches!(answer, WriteBackOutcome::Done(version) if version > 0);
        if is_owned {
            // Keep polling the key's shard, because recalls of owned keys arrive with its
            // invalidations.
            let shard = self.with_entries(|entries, layout| {
                let shard = layout.shard(key);
                entries.listen(now, shard);
                shard
            });
            self.poll_for_invalidations(shard);
        }

        // An unanswered write-back is retried by the timer, so that it cannot fail in a tight loop.
        // A stopped client has no timers.
        let may_send_at_once = answer != WriteBackOutcome::Unanswered || is_stopped;
        if write_back_at <= now && may_send_at_once {
            self.send_due_write_backs();
        } else {
            self.set_timer(write_back_at);
        }
    }

    /// Handles the encoded keys of an invalidation reply. If this near cache owns any of them,
    /// starts to release them.
    pub(super) fn on_recalled(self: &Arc<Near>, keys: &[u8]) {
        let mut state = self.ownership();
        let now = Moment::now();
        let mut is_due = false;
        for key in read_keys(keys).unwrap_or_default() {
            state.owned.on_recalled(now, key);
            is_due |= state.owned.wake_at_for(key) <= now;
        }
        drop(state);

        if is_due {
            self.send_due_write_backs();
        }
    }

    /// Returns a key's state if this near cache owns it, or is still writing it back.
    pub(super) fn owned_state(&self, key: &[u8]) -> Option<MesiState> {
        let owned = &self.ownership().owned;
        if owned.state(key).is_modified() {
            return Some(MesiState::Modified);
        }
        owned.get(Moment::now(), key).map(|_| MesiState::Exclusive)
    }

    /// Reports the modified keys to a shard, if the encoded keys of its invalidation reply ask for
    /// that.
    pub(super) fn report_if_asked(&self, shard: u32, keys: &[u8]) {
        if !read_keys(keys).unwrap_or_default().contains(&&self.id[..]) {
            return;
        }

        let modified: Vec<u8> = self.ownership().owned.modified().flat_map(key_digest).collect();
        let report = Op::new(CacheReport { agent: self.id, modified: &modified });
        let sent = self.shared.ask_shard(report, shard, Duration::ZERO, |_| Ok(()));
        // Ignore a failure, because the shard then answers that the state is unknown.
        spawn(async move { drop(sent.await) });
    }

    /// Changes the number of lease releases in flight.
    pub(super) fn change_releases(&self, change: impl FnOnce(usize) -> usize) {
        let mut state = self.ownership();
        state.releases = change(state.releases);
    }

    /// Wakes the calls that wait for a reply.
    pub(super) fn wake_waiters(&self) {
        let waiters = std::mem::take(&mut self.ownership().waiters);
        for waker in waiters {
            waker.wake();
        }
    }

    /// Sends the write-backs that are due, and sets the timer for the next ones.
    fn send_due_write_backs(self: &Arc<Near>) {
        let mut state = self.ownership();
        let sends = state.owned.take_sends(Moment::now());
        let next = state.owned.wake_at().min(state.earliest_deadline);
        drop(state);

        for send in sends {
            self.table.counters.count(Counter::WriteBack);
            let sent = self.shared.call_for_buffer(Op::new(send.request()), WRITE_GRACE, token_of);
            let near = Arc::clone(self);
            let key = send.key;
            spawn(async move {
                let answer = write_back_outcome(sent.await);
                near.on_answer(&key, answer);
            });
        }

        self.set_timer(next);
    }

    /// Ensures that [`Near::on_timer`] runs by `at`.
    fn set_timer(self: &Arc<Near>, at: Moment) {
        // `Moment::MAX` means that nothing is due.
        if at == Moment::MAX {
            return;
        }

        let mut state = self.ownership();
        let at = at.max(Moment::now() + TIMER_MIN);
        if state.is_stopped || state.earliest_timer <= at {
            return;
        }
        state.earliest_timer = at;
        drop(state);

        // The weak reference keeps a pending timer from prolonging the near cache's life.
        let timer = sleep(&self.shared, at);
        let near = Arc::downgrade(self);
        spawn(async move {
            drop(timer.await);
            if let Some(near) = near.upgrade() {
                near.on_timer(at);
            }
        });
    }

    /// Handles the timer that was set to fire at `set_for`: sends the due write-backs, and wakes
    /// the waiting calls if a deadline has passed.
    fn on_timer(self: &Arc<Near>, set_for: Moment) {
        let mut state = self.ownership();
        let now = Moment::now();

        // Timers are never cancelled, so `state.earliest_timer` may belong to another one.
        if state.earliest_timer == set_for {
            state.earliest_timer = Moment::MAX;
        }

        // A timer fires early only when the client stops, so stop buffering writes and release all
        // owned keys.
        if now < set_for {
            state.is_stopped = true;
            state.is_closing = true;
            state.owned.want_all();
        }

        // Only the earliest deadline is known, so wake all waiting calls. Each one that keeps
        // waiting records its deadline again.
        let mut wakers = Vec::new();
        if state.is_stopped || state.earliest_deadline <= now {
            state.earliest_deadline = Moment::MAX;
            wakers = std::mem::take(&mut state.waiters);
            let queued = state.writers.values_mut().flat_map(BTreeMap::values_mut);
            wakers.extend(queued.filter_map(Option::take));
        }
        drop(state);

        self.send_due_write_backs();
        for waker in wakers {
            waker.wake();
        }
    }

    /// Polls `attempt` until it returns `Some`. Whenever `attempt` returns `None`, it must store
    /// the waker. Gives up with `None` at `until`, or once the client has stopped.
    async fn wait<T>(
        self: &Arc<Near>,
        until: Moment,
        mut attempt: impl FnMut(&mut Ownership, &Waker) -> Option<T>,
    ) -> Option<T> {
        poll_fn(|context| {
            let mut state = self.ownership();
            let result = attempt(&mut state, context.waker());
            if result.is_some() || state.is_stopped || Moment::now() >= until {
                return Poll::Ready(result);
            }

            state.earliest_deadline = state.earliest_deadline.min(until);
            drop(state);
            self.set_timer(until);
            Poll::Pending
        })
        .await
    }

    /// Waits until `is_done` returns true, checking it after each reply. The wait needs no
    /// deadline, because each request in flight has its own.
    async fn wait_for_replies(&self, mut is_done: impl FnMut(&Ownership) -> bool) {
        poll_fn(|context| {
            let mut state = self.ownership();
            if is_done(&state) {
                return Poll::Ready(());
            }
            state.add_waiter::<()>(context.waker());
            Poll::Pending
        })
        .await;
    }

    /// Builds the error for a call after [`Near::wait`] has returned `None`: the client was closed
    /// or the deadline passed.
    fn closed_or_deadline_error(&self, access: Access, key: &[u8], last: &str) -> Error {
        let subject = subject(access, key);
        let waited = self.shared.config.deadline;
        match self.ownership().is_stopped {
            true => Error::Closed { subject },
            false => Error::Deadline { subject, waited, last: last.into() },
        }
    }

    fn check_process(&self) -> Result<(), Error> {
        let what = "a near cache cannot be used after fork. Create a new client in the child";
        if self.table.is_forked() { Err(Error::Machine { what: what.into() }) } else { Ok(()) }
    }

    fn ownership(&self) -> MutexGuard<'_, Ownership> {
        self.ownership.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl WriteBuffer for Near {
    fn begin_close(self: Arc<Near>) {
        if self.table.is_forked() {
            return;
        }

        let mut state = self.ownership();
        state.is_closing = true;
        state.owned.want_all();
        drop(state);

        self.send_due_write_backs();
        self.release_leases();
    }

    fn is_flushed(&self) -> bool {
        self.table.is_forked() || self.ownership().is_closed()
    }

    fn await_flush(&self, limit: Duration) {
        if self.table.is_forked() {
            return;
        }

        block_until(Moment::now() + limit, |context| {
            let mut state = self.ownership();
            if state.is_closed() {
                return Poll::Ready(());
            }
            state.add_waiter::<()>(context.waker());
            Poll::Pending
        });
    }
}

impl Ownership {
    pub fn new(bytes_max: usize) -> Ownership {
        Ownership {
            owned: OwnedEntries::new(bytes_max),
            writers: BTreeMap::new(),
            ticket: 0,
            waiters: Vec::new(),
            earliest_deadline: Moment::MAX,
            earliest_timer: Moment::MAX,
            releases: 0,
            is_closing: false,
            is_stopped: false,
        }
    }

    /// Adds a writer to a key's queue. Returns its ticket, and whether it is the first.
    fn enqueue(&mut self, key: &Arc<[u8]>) -> (u64, bool) {
        self.ticket += 1;
        let queue = self.writers.entry(Arc::clone(key)).or_default();
        queue.insert(self.ticket, None);
        (self.ticket, queue.len() == 1)
    }

    /// Returns the ticket of the first writer in a key's queue of writers.
    fn first_writer(&self, key: &[u8]) -> Option<u64> {
        self.writers.get(key)?.keys().next().copied()
    }

    /// Registers a waker to be woken at the next reply. Always returns `None`, so that a closure
    /// passed to `Near::wait` can return this result.
    fn add_waiter<T>(&mut self, waker: &Waker) -> Option<T> {
        if !self.waiters.last().is_some_and(|last| last.will_wake(waker)) {
            self.waiters.push(waker.clone());
        }
        None
    }

    /// Returns whether all write-backs and lease releases have finished.
    fn is_closed(&self) -> bool {
        self.releases == 0 && self.owned.is_flushed()
    }
}

impl Drop for WritePermit {
    fn drop(&mut self) {
        let mut state = self.near.ownership();
        let queue = state.writers.get_mut(&self.key).expect("it is queued");
        queue.remove(&self.ticket);
        let next = queue.values_mut().next().map(Option::take);
        if next.is_none() {
            state.writers.remove(&self.key);
        }
        drop(state);

        if let Some(waker) = next.flatten() {
            waker.wake();
        }
    }
}

/// Interprets the reply to a write-back.
fn write_back_outcome(reply: Result<u64, Error>) -> WriteBackOutcome {
    match reply {
        Ok(token) => WriteBackOutcome::Done(token),
        // Treat the write-back as unanswered, so that it is retried. If the client gets a new
        // credential before its ownership of the key expires, the retry saves the buffered writes.
        Err(Error::Refused { code: Code::CredentialExpired | Code::CredentialRevoked, .. }) => {
            WriteBackOutcome::Unanswered
        }
        Err(Error::Refused { .. } | Error::Closed { .. }) => WriteBackOutcome::Refused,
        Err(_) => WriteBackOutcome::Unanswered,
    }
}

fn subject(access: Access, key: &[u8]) -> String {
    format!("{} \"{}\"", kebab_case(access), key.readable())
}
