//! Acquiring and holding locks: the [`Lock`] builder and the [`LockGuard`] with its fencing token.
//!
//! The submodules add transactions, semaphores, sets of locks, lease accounting, resume tokens and
//! the fallback for clusters below feature level 6.

mod lease;
mod legacy;
pub(crate) mod multi;
mod semaphore;
mod token;
mod transaction;
mod waiting;

pub use semaphore::Semaphore;
pub use transaction::Transaction;

pub(crate) use transaction::Owner;

use super::inspect::nesting;
use super::revocations;
use super::watch::{Contention, Held, LockEvent};
use crate::core::{CallId, Mode, SessionId, minus_drift};
use crate::runtime::call::{Answer, Grant, Guard, Op, OwnedReply};
use crate::runtime::clock::{Moment, millis};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use crate::runtime::text::out_of_range;
use bytes::Bytes;
use lease::Grants;
use std::sync::atomic::Ordering;
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use token::Token;
use wire::limits::{HOLD_MS_MAX, LEASE_MS_MAX, LOCK_VALUE_BYTES_MAX, NOTE_BYTES_MAX, WAIT_MS_MAX};
use wire::message::{
    LockAcquireFor, LockConvert, LockHandOver, LockReleaseWith, LockResume, LockValue,
};
use wire::text::Readable;
use wire::{Call, Code};

/// A builder for acquiring a lock. Created by [`Client::lock`](crate::Client::lock).
///
/// By default the lock is exclusive, has no lease, and is waited for up to the client's deadline.
///
/// Guards exclude each other even within one client, across its threads, tasks and clones. A thread
/// that requests a lock that it already holds exclusively waits for itself, unless both requests
/// belong to one [`Transaction`].
#[derive(Clone)]
#[must_use = "it does nothing before it is acquired"]
pub struct Lock {
    handle: Arc<Handle>,
    name: Vec<u8>,
    /// The owning transaction, or `None` if each guard is its own owner.
    owner: Option<Owner>,
    /// The guards of the [`Transaction`] that this lock request belongs to.
    grants: Option<Arc<Grants>>,
    mode: Mode,
    wait: Duration,
    /// The maximum number of waiters that may be ahead of this request.
    ahead_max: u32,
    lease: Option<Duration>,
    hold_min: Duration,
    /// A semaphore's total number of permits. `weight` is the number requested.
    permits: u32,
    weight: u32,
    note: String,
    /// The text that replaces this process's identity before the note.
    holder: Option<String>,
    /// The owner numbers of the holders inside which this request runs, outermost first.
    outer: Vec<u64>,
}

impl Lock {
    pub(crate) fn new(handle: Arc<Handle>, name: Vec<u8>, owner: Option<Owner>) -> Lock {
        let wait = handle.shared().config.deadline;
        Lock {
            handle,
            name,
            owner,
            grants: None,
            mode: Mode::Exclusive,
            wait,
            ahead_max: u32::MAX,
            lease: None,
            hold_min: Duration::ZERO,
            permits: 0,
            weight: 0,
            note: String::new(),
            holder: None,
            outer: Vec::new(),
        }
    }

    pub(crate) fn handle(&self) -> &Arc<Handle> {
        &self.handle
    }

    pub(crate) fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the reason, if any, why this lock cannot be part of `acquire_all` or `acquire_any`.
    pub(crate) fn unfit_for_set(&self) -> Option<&'static str> {
        if !self.hold_min.is_zero() {
            return Some(
                "a lock with a minimum hold time would stay closed if the others were unavailable. Acquire it separately",
            );
        }
        self.owner.is_some().then_some(
            "a lock belongs to a transaction, but this call begins its own. Use Client::lock",
        )
    }

    /// Requests `weight` permits of a [semaphore](crate::Semaphore) that has `permits` in total.
    pub fn permits(self, weight: u32, permits: u32) -> Lock {
        Lock { mode: Mode::Counted, weight, permits, ..self }
    }

    /// Sets the number of semaphore permits to request.
    pub(crate) fn with_weight(self, weight: u32) -> Lock {
        Lock { weight, ..self }
    }

    /// Makes `transaction` the lock's owner.
    pub(crate) fn within(self, transaction: &Transaction) -> Lock {
        Lock { owner: Some(transaction.owner()), grants: Some(transaction.grants()), ..self }
    }

    /// Requests shared mode, which admits other shared holders.
    pub fn shared(mut self) -> Lock {
        self.mode = Mode::Shared;
        self
    }

    /// Requests exclusive mode, which admits no other holder. This is the default.
    pub fn exclusive(mut self) -> Lock {
        self.mode = Mode::Exclusive;
        self
    }

    /// Sets how long to wait for the lock, at most 10 min. Waiters are served in arrival order.
    pub fn wait(mut self, wait: Duration) -> Lock {
        self.wait = wait;
        self
    }

    /// Fails with [`wire::Code::LockHeld`] instead of waiting if the lock is not available.
    pub fn try_once(mut self) -> Lock {
        self.wait = Duration::ZERO;
        self
    }

    /// Fails immediately with [`wire::Code::WaitersFull`] if more than `others` requests are
    /// already waiting. With 0, only the first waiter is queued and later ones are refused.
    pub fn max_waiters_ahead(mut self, others: u32) -> Lock {
        self.ahead_max = others;
        self
    }

    /// Sets a lease: the grant ends after this time, at most 12 hours, even if the session
    /// continues.
    ///
    /// The lease starts at the grant, however long the wait took. Within a [`Transaction`],
    /// acquiring the lock again with a longer lease extends it for all guards of the grant.
    pub fn lease(mut self, lease: Duration) -> Lock {
        self.lease = Some(lease);
        self
    }

    /// Sets a minimum hold time of up to 30 days. The lock is not granted again for this long after
    /// the grant, even if it is released earlier or its holder crashes. Use it for a job that must
    /// run at most once per period. It requires exclusive mode.
    ///
    /// More than 12 hours needs feature level 14. [`Locks::reopen`](super::Locks::reopen) ends the
    /// period early.
    pub fn hold_at_least(mut self, hold_min: Duration) -> Lock {
        self.hold_min = hold_min;
        self
    }

    /// Sets a note that is shown, after the host name and process id, to anyone who inspects the
    /// lock. The three together are truncated to 128 bytes.
    pub fn note(mut self, note: impl AsRef<str>) -> Lock {
        self.note = String::from(note.as_ref());
        self
    }

    /// Shows `holder` in place of this host's name and process id, for a gateway that acts for
    /// another program.
    #[doc(hidden)]
    pub fn on_behalf_of(self, holder: String) -> Lock {
        Lock { holder: Some(holder), ..self }
    }

    /// Declares that other clients cannot release their locks before this request ends, as with a
    /// nested `lock run`. `outer` has their owner numbers, outermost first.
    /// [`Lock::acquire_within`] then gives up if that breaks a deadlock.
    #[doc(hidden)]
    pub fn inside(self, outer: Vec<u64>) -> Lock {
        Lock { outer, ..self }
    }

    /// Acquires the lock.
    ///
    /// Fails with [`Error::Refused`] and the code `LockHeld` or `LockTimeout` if another holder has
    /// it. If the pending call is dropped, any grant that it obtains is released immediately.
    ///
    /// If this client holds a lock that the holder is waiting for, directly or through others, the
    /// timeout of a wait of 0.5 s or more names that cycle.
    pub fn acquire(self) -> Pending<LockGuard> {
        let may_be_in_cycle = self.wait >= waiting::EXPLAINED_WAIT_MIN
            && self.handle.guards.load(Ordering::Relaxed) > 0
            && !self.handle.is_proxied();
        if !may_be_in_cycle {
            return self.acquire_unexplained();
        }

        let handle = Arc::clone(&self.handle);
        let name = self.name.clone();
        let wait = self.wait;
        let acquire = self.acquire_unexplained();
        let explained = waiting::explain_timeout(handle, name, wait, Moment::now(), acquire);
        Pending::of_steps(Operation::new(explained))
    }

    /// Like [`Lock::acquire`], but never searches for the cause of a timeout.
    pub(crate) fn acquire_unexplained(self) -> Pending<LockGuard> {
        let owner = self.owner.unwrap_or_else(|| standalone_owner(&self.handle));
        let Some(lease) = self.lease.filter(|_| !self.wait.is_zero()) else {
            return self.send(owner);
        };

        let asked = Lock { owner: Some(owner), ..self.clone() };
        let granted = self.send(owner);
        let guard = async move { Ok(lease::recount(granted.await?, asked, lease).await) };
        Pending::of_steps(Operation::new(guard))
    }

    /// Waits for the lock for up to `wait`, which has no upper limit and replaces [`Lock::wait`].
    ///
    /// The wait survives outages: if the session ends, the request joins the end of the wait queue
    /// in a new session. The request also moves to the end of the queue every 10 min, the longest
    /// wait of a single request. If the queue is full, the request waits for a place in it, unless
    /// [`Lock::max_waiters_ahead`] is set.
    ///
    /// In a [`Transaction`], the call fails when the session ends, because the transaction's other
    /// locks are lost.
    pub fn acquire_within(self, wait: Duration) -> Operation<LockGuard> {
        if self.outer.is_empty() {
            return Operation::new(waiting::acquire_within(self, wait));
        }

        let handle = Arc::clone(&self.handle);
        let name = self.name.clone();
        let acquire = Operation::new(waiting::acquire_within(self, wait));
        Operation::new(waiting::break_deadlocks(handle, name, acquire))
    }

    /// Sends the acquire request. `effective_owner` is `self.owner` for a lock in a transaction,
    /// and otherwise a new owner for this guard alone.
    fn send(self, effective_owner: Owner) -> Pending<LockGuard> {
        if let Some(what) = self.duration_error() {
            let subject = format!("acquire lock \"{}\"", self.name.readable());
            return Pending::failed(Error::Invalid { subject, what });
        }

        let op = self.acquire_op(effective_owner);
        if self.has_legacy_fallback() {
            let Lock { handle, name, mode, wait, lease, .. } = self;
            return legacy::Plain { name, mode, wait, lease }.acquire(&handle, op);
        }

        let is_standalone = self.owner.is_none();
        let Lock { handle, name, grants, mode, wait, lease, .. } = self;
        handle.call(op, wait, None, move |handle, outcome| {
            Ok(LockGuard::new(handle, outcome?, name, lease, mode, is_standalone)
                .in_transaction(grants))
        })
    }

    /// Encodes the request that acquires this lock for `owner`.
    fn acquire_op(&self, owner: Owner) -> Op {
        // The note also names the owners of the enclosing locks, for deadlock detection.
        let mut note = self.holder_note();
        nesting::declare(&mut note, &self.outer);

        Op::new(LockAcquireFor {
            call: Call::NONE,
            transaction: owner.transaction,
            begun_ms: owner.begun_ms,
            wait_ms: millis(self.wait),
            lease_ms: self.lease.map_or(0, millis),
            hold_min_ms: millis(self.hold_min),
            ahead_max: self.ahead_max,
            permits: self.permits,
            weight: self.weight,
            mode: self.mode,
            name: &self.name,
            note: note.as_bytes(),
        })
    }

    /// Returns whether this acquire may fall back to `LockAcquire` on an older cluster. That
    /// request cannot express a transaction or the newer options. A gateway's callers never use it.
    fn has_legacy_fallback(&self) -> bool {
        let limits_waiters_ahead = self.ahead_max != u32::MAX;
        let uses_newer_option =
            self.mode == Mode::Counted || millis(self.hold_min) > 0 || limits_waiters_ahead;
        self.owner.is_none() && !uses_newer_option && !self.handle.is_proxied()
    }

    /// Returns the reason, if any, why the wait, the lease or the minimum hold time is invalid.
    fn duration_error(&self) -> Option<String> {
        if millis(self.wait) > WAIT_MS_MAX {
            return Some(out_of_range("the wait", 0, WAIT_MS_MAX, self.wait));
        }
        if let Some(what) = lease_error(self.lease) {
            return Some(what);
        }

        let hold_min_ms = millis(self.hold_min);
        if hold_min_ms > HOLD_MS_MAX || (hold_min_ms > 0 && self.mode != Mode::Exclusive) {
            let got = crate::runtime::text::format_duration(self.hold_min);
            return Some(format!(
                "a minimum hold time needs an exclusive lock and at most 30d; got {got}"
            ));
        }
        None
    }

    /// Returns the note that is sent with the request: the holder's identity and the caller's text.
    fn holder_note(&self) -> String {
        let holder = self.holder.as_ref().unwrap_or(&self.handle.shared().whoami);
        full_note(holder, &self.note)
    }

    /// Takes over a lock from an earlier session, ahead of all waiters, for example after a
    /// restart. `token` comes from [`LockGuard::resume_token`]. The new guard has a new fencing
    /// token, and calls that use the old one fail with the code `Taken`. Of this builder's options,
    /// only the lease, the note and the transaction apply.
    ///
    /// Fails with [`Error::Refused`] and the code `NotHolder`, `StaleFence` or `Taken` if the
    /// earlier session no longer holds the lock. In that case, or if this call misses its deadline,
    /// acquire the lock normally. If the cluster applies the takeover after the deadline, the
    /// client releases the lock to the next waiter.
    pub fn resume(self, token: impl AsRef<str>) -> Pending<LockGuard> {
        let note = self.holder_note();
        let Lock { handle, name, owner, grants, lease, .. } = self;

        let subject = || format!("resume lock \"{}\"", name.readable());
        let Some(Token { session: from, fence, mode }) = Token::read(token.as_ref()) else {
            let what = String::from(
                "the resume token is malformed. Pass the whole text from resume_token",
            );
            return Pending::failed(Error::Invalid { subject: subject(), what });
        };
        if let Some(what) = lease_error(lease) {
            return Pending::failed(Error::Invalid { subject: subject(), what });
        }

        let is_standalone = owner.is_none();
        let Owner { transaction, begun_ms } = owner.unwrap_or_else(|| standalone_owner(&handle));
        let op = Op::new(LockResume {
            call: Call::NONE,
            from,
            fence,
            transaction,
            begun_ms,
            lease_ms: lease.map_or(0, millis),
            name: &name,
            note: note.as_bytes(),
        });

        handle.call(op, Duration::ZERO, None, move |handle, outcome| {
            Ok(LockGuard::new(handle, outcome?, name, lease, mode, is_standalone)
                .in_transaction(grants))
        })
    }
}

/// Creates the lock owner for a guard that belongs to no transaction. The owner gets a transaction
/// id of its own.
fn standalone_owner(handle: &Handle) -> Owner {
    let transaction = handle.shared().with(|inner, _| inner.core.new_transaction());
    Owner { transaction, begun_ms: 0 }
}

fn lease_error(lease: Option<Duration>) -> Option<String> {
    let wrong = lease.filter(|lease| lease.is_zero() || millis(*lease) > LEASE_MS_MAX)?;
    Some(out_of_range("the lease", 1, LEASE_MS_MAX, wrong))
}

/// Joins the requester's identity and its note, truncated to the limit for notes.
pub(crate) fn full_note(whoami: &str, what_for: &str) -> String {
    let mut note = format!("{whoami} {what_for}");
    note.truncate(note.floor_char_boundary(NOTE_BYTES_MAX));
    note.truncate(note.trim_end().len());
    note
}

/// A held lock. Dropping the guard releases it.
///
/// The lock can be lost while the guard exists: the session ends, no heartbeat is confirmed within
/// the session's TTL, or the lease expires. The guard detects expiry by its own clock, never later
/// than the cluster does. It learns of a [revocation](super::Locks::revoke) immediately if
/// [`LockGuard::until_lost`] has been called, and otherwise within one session TTL.
///
/// A process can pause for any time after checking [`LockGuard::is_valid`]. For safety, pass the
/// [fencing token](LockGuard::fence) to the protected resource, and make the resource reject tokens
/// below the highest that it has seen.
#[must_use = "dropping it releases the lock"]
pub struct LockGuard {
    handle: Arc<Handle>,
    held: Arc<Held>,
    mode: Mode,
    /// True if no other guard can share this grant.
    is_standalone: bool,
    /// The request that releases the lock, or `None` once the guard is released or detached.
    release_op: Option<Op>,
    /// The guards of the owning [`Transaction`], including this one.
    grants: Option<Arc<Grants>>,
    /// The call id of this guard's upgrade or downgrade in flight. If the guard is dropped, its
    /// release is sent after that call. The id is tracked only in a transaction, where other guards
    /// can share the grant.
    converting: Option<Arc<OnceLock<CallId>>>,
    /// Below feature level 6: the guard's place in the client's own wait queue. It is dropped after
    /// the release is sent.
    local_queue_place: Option<Arc<legacy::Place>>,
}

impl LockGuard {
    /// Creates the guard for a grant.
    fn new(
        handle: Arc<Handle>,
        answer: Answer,
        name: Vec<u8>,
        lease: Option<Duration>,
        mode: Mode,
        is_standalone: bool,
    ) -> LockGuard {
        let OwnedReply::Token(fence) = answer.reply else {
            unreachable!("a grant is answered with a token")
        };
        let Grant { session_lease, granted_at, undo, .. } =
            *answer.grant.expect("a grant has a session lease");
        let (release_op, _) = undo.expect("what was granted can be given back");

        // Count the lease from the earliest possible time of the grant, so that it ends here no
        // later than in the cluster.
        let until = lease.map_or(Moment::MAX, |lease| granted_at + minus_drift(lease));
        let held = Held::new(name, fence, session_lease, until);
        revocations::register(&handle, &held);
        handle.guards.fetch_add(1, Ordering::Relaxed);

        LockGuard {
            handle,
            held,
            mode,
            is_standalone,
            release_op: Some(release_op),
            grants: None,
            converting: None,
            local_queue_place: None,
        }
    }

    /// Registers the guard with its transaction, if it has one.
    fn in_transaction(mut self, grants: Option<Arc<Grants>>) -> LockGuard {
        if let Some(grants) = &grants {
            grants.add(&self.held);
        }
        self.grants = grants;
        self
    }

    /// Returns the fencing token, which is higher than that of any earlier grant of this lock.
    pub fn fence(&self) -> u64 {
        self.held.fence
    }

    /// Returns the condition for a write that is applied only while this guard holds the lock.
    pub(crate) fn guard(&self) -> Guard {
        Guard { lock: self.held.name.clone(), fence: self.held.fence }
    }

    /// Returns the lock's name.
    pub fn name(&self) -> &[u8] {
        &self.held.name
    }

    /// Returns the id of the session that holds the lock.
    pub fn session(&self) -> SessionId {
        self.held.session_lease.session_state.id
    }

    /// Returns a token with which another process can [take over](Lock::resume) the lock. It is
    /// valid while this session lasts, which after a crash is up to the session's TTL. For a
    /// planned restart, call [`LockGuard::detach`] and [`Client::detach`](crate::Client::detach)
    /// before exiting.
    ///
    /// Keep the token secret, because it lets anyone act as this session. It changes after an
    /// upgrade or a downgrade.
    pub fn resume_token(&self) -> String {
        Token { session: self.session(), fence: self.fence(), mode: self.mode }.to_string()
    }

    /// Returns whether the lock is certain to be still held, based on the last confirmed heartbeat.
    pub fn is_valid(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns how much longer the lock is certain to be held if no further heartbeat is confirmed.
    pub fn remaining(&self) -> Duration {
        let now = Moment::now();
        match self.held.lost(now) {
            Some(_) => Duration::ZERO,
            None => self.held.until().min(self.held.session_lease.until()).since(now),
        }
    }

    /// Returns the reason why the lock was lost, or `None` while it is held.
    pub fn lost(&self) -> Option<Error> {
        self.held.lost(Moment::now())
    }

    /// Waits until the lock is lost, and returns the reason: the session ended or was not confirmed
    /// in time, the lease expired, or the lock was revoked. A revocation is reported immediately.
    /// If the guard was released or upgraded, the result is [`Error::Refused`] with the code
    /// `NotHolder`, within 1 min.
    ///
    /// Dropping the pending call is free, and a later call continues the same watch, so it is safe
    /// in a `select!` loop. After the first call, [`LockGuard::lost`] also reports a revocation
    /// immediately. A cluster below feature level 7 sends no notification of a revocation.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// let guard = client.lock("jobs/nightly").acquire().wait()?;
    /// let lost = guard.until_lost();
    /// std::thread::spawn(move || {
    ///     if let Ok(why) = lost.wait() {
    ///         eprintln!("stop: {why}");
    ///     }
    /// });
    /// # Ok(())
    /// # }
    /// ```
    pub fn until_lost(&self) -> Pending<Error> {
        self.held.watch(&self.handle, LockEvent::Loss, |outcome| match outcome {
            Err(why @ (Error::SessionLost { .. } | Error::Refused { .. })) => Ok(why),
            Err(error) => Err(error),
            Ok(_) => unreachable!("a loss is an error"),
        })
    }

    /// Waits until another request is waiting for this lock, and completes immediately if one
    /// already is. The holder can then yield by releasing the lock and acquiring it again behind
    /// the waiters.
    ///
    /// Fails as soon as the lock is lost, with the error that [`LockGuard::until_lost`] returns.
    /// Needs feature level 7.
    ///
    /// ```no_run
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// let guard = client.lock("scan").acquire().wait()?;
    /// let others = guard.until_contended().wait()?;
    /// println!("{} wait, the next for {:?}", others.waiters, others.since);
    /// guard.release().wait()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn until_contended(&self) -> Pending<Contention> {
        self.held.watch(&self.handle, LockEvent::Waiters, |outcome| match outcome?.reply {
            OwnedReply::Notice(notice) => Ok(Contention::of(&notice)),
            _ => unreachable!("a lock watch is answered with a notice"),
        })
    }

    /// Converts a shared lock to an exclusive one once all other holders have released it. Other
    /// waiters queue behind the upgrade. The returned guard has a new fencing token.
    ///
    /// On failure the lock is released, so data read under this guard may change before you hold
    /// the lock again. The error is [`Error::Refused`] with the code `LockTimeout`, or `Deadlock`
    /// if another holder is already waiting to upgrade.
    pub fn upgrade(self, wait: Duration) -> Pending<LockGuard> {
        self.convert(Mode::Exclusive, wait)
    }

    /// Converts an exclusive lock to a shared one without releasing it.
    pub fn downgrade(self) -> Pending<LockGuard> {
        self.convert(Mode::Shared, Duration::ZERO)
    }

    /// Upgrades or downgrades the lock to `mode`.
    fn convert(mut self, mode: Mode, wait: Duration) -> Pending<LockGuard> {
        if millis(wait) > WAIT_MS_MAX {
            let subject = format!("convert lock \"{}\"", self.held.name.readable());
            let what = out_of_range("the wait", 0, WAIT_MS_MAX, wait);
            return Pending::failed(Error::Invalid { subject, what });
        }

        // Below feature level 6, the cluster grants a lock to the whole session, so the client has
        // a wait queue of its own. Make the client's later acquires of this lock wait there.
        if let Some(place) = &self.local_queue_place {
            place.make_exclusive();
        }

        if self.is_standalone {
            return self.send_conversion(mode, wait);
        }

        // In a transaction, `drop` must send the release after this call, and so needs its id. The
        // guard moves into the call before the id is known, so it gets the id through a shared
        // cell.
        let call_id = Arc::new(OnceLock::new());
        self.converting = Some(Arc::clone(&call_id));
        let pending = self.send_conversion(mode, wait);
        if let Some(call) = pending.call() {
            call_id.get_or_init(|| call);
        }
        pending
    }

    /// Sends the request to convert the lock to `mode`, and moves the guard into that call. If the
    /// call fails, the guard is dropped, which releases the lock.
    fn send_conversion(self, mode: Mode, wait: Duration) -> Pending<LockGuard> {
        let fence = self.held.fence;
        let name = &self.held.name[..];
        let op =
            Op::new(LockConvert { call: Call::NONE, fence, wait_ms: millis(wait), mode, name });
        let handle = Arc::clone(&self.handle);
        let bound_session = Some(self.session());

        handle.call(op, wait, bound_session, move |_, outcome| {
            outcome.map(|answer| self.into_converted(mode, answer))
        })
    }

    /// Updates the guard from the answer to its successful conversion to `mode`.
    fn into_converted(mut self, mode: Mode, answer: Answer) -> LockGuard {
        // The call has ended, so a release no longer has to wait for it.
        self.converting = None;
        self.mode = mode;

        let OwnedReply::Token(fence) = answer.reply else {
            unreachable!("a conversion is answered with a token")
        };

        // With the same fencing token, the guard's grant, release request and watchers stay valid.
        if fence == self.held.fence {
            return self;
        }

        // A new token is a new grant, and `undo` is the request that releases it.
        if let Some((release_op, _)) = answer.grant.and_then(|grant| grant.undo) {
            self.replace_grant(fence, release_op);
        }
        self
    }

    /// Makes the guard hold the grant that a conversion created, which `release_op` releases.
    fn replace_grant(&mut self, fence: u64, release_op: Op) {
        let Held { name, session_lease, .. } = &*self.held;
        let held = Held::new(name.clone(), fence, Arc::clone(session_lease), self.held.until());
        revocations::register(&self.handle, &held);
        if let Some(grants) = &self.grants {
            grants.remove(&self.held);
            grants.add(&held);
        }

        std::mem::replace(&mut self.held, held).on_guard_dropped();
        self.release_op = Some(release_op);
    }

    /// Releases the lock. Success means that it was held until now. If the lock was lost earlier,
    /// the error is [`Error::SessionLost`], or [`Error::Refused`] with the code `NotHolder`,
    /// `StaleFence` or `Taken`. A `Taken` error includes the reason why the lock was revoked.
    ///
    /// After [`Error::OutcomeUnknown`], or if the pending call is dropped, the client keeps
    /// retrying for as long as its session lasts.
    pub fn release(mut self) -> Pending<()> {
        let op = self.release_op.take().expect("a guard is released once");
        let bound_session = Some(self.held.session_lease.session_state.id);
        self.handle.call(op, Duration::ZERO, bound_session, |_, outcome| outcome.map(|_| ()))
    }

    /// Passes the lock to a chosen waiter, ahead of all others. `to` is the
    /// [`owner`](super::Party::owner) of a waiter listed by
    /// [`Locks::show`](super::Locks::show).
    ///
    /// If that waiter has left, the guard is returned and the lock is still held. After any error
    /// the lock is released to the next waiter. The lock must be held exclusively, and not by a
    /// [`Transaction`], which may hold it several times.
    pub fn hand_over(self, to: u64) -> Pending<Option<LockGuard>> {
        let name = &self.held.name[..];
        if !self.is_standalone {
            let subject = format!("hand lock \"{}\" over", name.readable());
            let what = String::from(
                "a transaction's lock cannot be handed over. Acquire it outside a transaction",
            );
            return Pending::failed(Error::Invalid { subject, what });
        }

        let op = Op::new(LockHandOver { call: Call::NONE, fence: self.held.fence, to, name });
        let handle = Arc::clone(&self.handle);
        let bound_session = Some(self.session());

        // If the call fails, the guard is dropped, which releases the lock.
        handle.call(op, Duration::ZERO, bound_session, move |_, outcome| match outcome {
            Ok(_) => {
                // The waiter has the lock now, so there is nothing to release.
                self.detach();
                Ok(None)
            }
            Err(error) if error.code() == Some(Code::NotWaiting) => Ok(Some(self)),
            Err(error) => Err(error),
        })
    }

    /// Reads the value that an exclusive holder last stored with the lock, which is empty if there
    /// is none. The value does not change while this guard holds the lock.
    pub fn value(&self) -> Pending<Bytes> {
        let op = Op::new(LockValue { name: &self.held.name });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.reply {
            OwnedReply::Value { value, .. } => Ok(value),
            _ => unreachable!("a read of a value is answered with one"),
        })
    }

    /// Releases an exclusive lock and stores a value of up to 256 bytes for later holders. An empty
    /// value removes the stored one.
    ///
    /// If the lock was lost, nothing is stored and the error is as for [`LockGuard::release`]. A
    /// shared holder gets the code `HeldShared`, and its lock is released without storing the
    /// value.
    pub fn release_with(mut self, value: impl AsRef<[u8]>) -> Pending<()> {
        let value = value.as_ref();
        if value.len() > LOCK_VALUE_BYTES_MAX {
            let subject = format!("release lock \"{}\" with a value", self.held.name.readable());
            let what = format!(
                "the value must have at most {LOCK_VALUE_BYTES_MAX} bytes; got {}",
                value.len()
            );
            return Pending::failed(Error::Invalid { subject, what });
        }

        let fence = self.held.fence;
        let op = Op::new(LockReleaseWith { call: Call::NONE, fence, name: &self.held.name, value });
        if self.mode != Mode::Exclusive {
            return self.refuse_value_and_release(&op);
        }

        // Disable the plain release on drop, which could overtake this call and lose the value. The
        // lock is still released, because the client retries this call even if nobody waits for its
        // result.
        let release_op = self.release_op.take();

        let handle = Arc::clone(&self.handle);
        let bound_session = Some(self.session());
        handle.call(op, Duration::ZERO, bound_session, move |_, outcome| match outcome {
            Ok(_) => {
                self.detach();
                Ok(())
            }
            Err(error) => {
                // After a definite refusal the lock may still be held, so dropping the guard must
                // release it. After an unknown outcome, the client keeps retrying this call.
                if !error.is_outcome_unknown() {
                    self.release_when_dropped(release_op);
                }
                Err(error)
            }
        })
    }

    /// Sends a plain release in place of `op`, the `LockReleaseWith` of a guard that is not
    /// exclusive, and then reports `op` as refused. The client refuses it itself, because a node
    /// would wrongly accept the value if another guard of the transaction holds the lock
    /// exclusively.
    fn refuse_value_and_release(mut self, op: &Op) -> Pending<()> {
        let code = if self.mode == Mode::Shared { Code::HeldShared } else { Code::HeldCounted };
        let subject = op.to_string();
        let node = String::from("this client");
        let text = String::from(code.advice());
        let refused = Error::Refused { code, subject, node, text, detail: None };

        let release_op = self.release_op.take().expect("a guard is released once");
        let bound_session = Some(self.session());
        self.handle
            .call(release_op, Duration::ZERO, bound_session, |_, outcome| outcome.and(Err(refused)))
    }

    /// Re-enables the release of the lock on drop. Called after `release_with` was definitely
    /// refused.
    fn release_when_dropped(&mut self, release_op: Option<Op>) {
        self.release_op = self.release_op.take().or(release_op);
    }

    /// Discards the guard without releasing the lock. The lock stays held until its lease expires,
    /// its session ends, or it is released with
    /// [`Client::release_lock`](crate::Client::release_lock).
    pub fn detach(mut self) {
        self.release_op = None;
    }
}

impl Drop for LockGuard {
    fn drop(&mut self) {
        self.handle.guards.fetch_sub(1, Ordering::Relaxed);
        self.held.on_guard_dropped();
        if let Some(grants) = &self.grants {
            grants.remove(&self.held);
        }

        let session = &self.held.session_lease.session_state;

        // Send no release if the guard was released or detached, or the lock ended with its
        // session.
        let Some(release_op) = self.release_op.take() else { return };
        if session.ended.get().is_some() {
            return;
        }

        // If this guard has an upgrade or downgrade in flight, send the release after it. Otherwise
        // this could happen:
        // 1. Guards A and B share a grant. A's upgrade request is lost with its connection, and A
        //    is dropped.
        // 2. A's release arrives, and only B holds the grant.
        // 3. The upgrade is resent, and converts B's grant.
        // 4. Nobody awaits the upgrade, so the client releases the converted grant, and B loses the
        //    lock.
        match self.converting.as_ref().and_then(|call| call.get()) {
            Some(call) => self.handle.send_release_after(*call, release_op, session.id),
            None => self.handle.send_release(release_op, session.id),
        }
    }
}

impl std::fmt::Debug for LockGuard {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = self.held.name.readable();
        f.debug_struct("LockGuard").field("name", &name).field("fence", &self.held.fence).finish()
    }
}
