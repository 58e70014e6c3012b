//! The lifecycle of a call: submission, dispatch, retries, cancellation and completion.
//!
//! `dispatch` takes a call through three steps, and the call may have to wait at each:
//!
//! 1. It gets a sequence number from its session's *window*, which limits the open calls to one
//!    shard.
//! 2. It gets a connection to the shard's leader.
//! 3. It is sent once that connection has *credit*, which is the node's allowance of unanswered
//!    requests.
//!
//! A retry puts the call in `Stage::Backoff` and later dispatches it again. Each call has one
//! timer, for its deadline or its next attempt.

use super::links::{Sent, request_id};
use super::proxied::ProxiedSessions;
use super::routes::NoRoute;
use super::session::{CallClass, Opening, ShardSession};
use crate::core::base::slab::Key;
use crate::core::base::time::Moment;
use crate::core::types::outcome::{
    AfterDeadline, Failure, Finished, Obstacle, Outcome, SessionLoss, UnknownReason,
};
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Caller, Core, LinkId, Phase, SessionId, SessionKey, Submission};
use crate::limits::{
    BACKOFF_MAX, BACKOFF_MIN, CALL_BYTES_MAX, CALLS_MAX, GIVE_BACKS_MAX, POLL_URGENT_FOR,
    QUOTA_PATIENCE_MIN, WAIT_AMONG_OTHERS_MS_MAX,
};
use alloc::vec::Vec;
use core::time::Duration;
use wire::Kind;
use wire::auth::{AT_LOCK_QUOTA, AT_WAITER_QUOTA};
use wire::message::{
    CacheAnnounce, CacheFollow, CacheWriteBack, DetailedError as Refusal, LockAcquireFor, QueuePop,
    SessionClose,
};
use wire::request::{Facts, Family};

/// The dispatch state of a call.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum Stage {
    /// The call is waiting for a free slot in its session's window of outstanding calls to the
    /// shard.
    AwaitingSlot,
    /// Waiting to be retried at this time. A call without a route is also retried when a topology
    /// arrives.
    Backoff(Moment),
    /// The call is waiting for flow-control credit on this connection.
    Queued(LinkId),
    /// The call was sent on this connection, and awaits its reply.
    InFlight(LinkId),
}

/// A call's sequence number, and the incarnation of the session that assigned it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) struct WindowSlot {
    pub incarnation: u32,
    pub sequence: u64,
}

/// The reason, if any, why a waiting call gave up its sequence number before it was answered. Once
/// it has done so, the call must not be resent with that number.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::core) enum FreedEarly {
    No,
    /// The call is a pop whose wait kept the session's window of sequence numbers from advancing;
    /// see `free_blocking_pops`. If it must be resent, it gets a new sequence number.
    BlockedWindow,
    /// The call was cancelled.
    Cancelled,
}

/// The session state that is needed to send one attempt of a call.
struct InSession {
    /// The session id and sequence number that the request carries.
    identity: wire::Call,
    /// True if the shard may not know the session yet.
    needs_session_open: bool,
}

impl InSession {
    /// The value for a request that changes no state, and so uses no session.
    const NONE: InSession = InSession { identity: wire::Call::NONE, needs_session_open: false };

    #[inline]
    fn of(in_shard: &mut ShardSession, session: SessionId, sequence: u64) -> InSession {
        let identity = in_shard.identity(session, sequence);
        InSession { identity, needs_session_open: !in_shard.opening.is_known_to_shard() }
    }
}

/// An open call: one that was accepted and is still tracked.
pub(in crate::core) struct Call<A> {
    pub request: A,
    pub session: SessionKey,
    pub shard: u32,
    /// For a request that contains no name, such as a cancellation, the hash of the name that it
    /// concerns. If the shard splits, this hash decides whether the call moves to the child.
    pub name_hash: Option<u64>,
    pub caller: Caller,
    /// The call's position in the core's submission order.
    pub submission_number: u64,
    pub begun: Moment,
    pub deadline: Moment,
    pub stage: Stage,
    /// The latest attempt's unanswered frame, or `None` if it was answered or nothing was sent yet.
    pub sent: Option<Sent>,
    /// The time at which the call's timer fires.
    pub timer: Moment,
    pub slot: Option<WindowSlot>,
    /// The session id to which the call is bound, if any. See `Submission::bound`.
    pub bound: Option<SessionId>,
    pub freed_early: FreedEarly,
    /// True if the last attempt found no route. The call is then retried as soon as a topology
    /// arrives.
    pub is_parked: bool,
    /// True if an earlier attempt may have been applied, and its result will never be known.
    pub ambiguous: bool,
    pub attempts: u32,
    /// The number of backoffs so far, which determines the length of the next one.
    pub backoff_count: u32,
    /// The wait time that remains after `cap_wait` shortened the current request, in milliseconds.
    /// When that request times out, the call is sent again to wait for this long.
    pub wait_left_ms: u32,
    pub first_sent: Option<Moment>,
    /// The most recent reason why the call could not complete. Sending the call clears it.
    pub last_obstacle: Option<Obstacle>,
}

impl<A: ShardRequest> Call<A> {
    /// Resets a pop that has given up its sequence number, so that it is sent as a new call and
    /// waits only for its remaining time. If the earlier attempt took a message, the queue
    /// redelivers it after its visibility timeout.
    pub fn restart_as_new_call(&mut self, now: Moment) {
        self.freed_early = FreedEarly::No;
        self.slot = None;
        self.ambiguous = false;

        if self.is_pop() {
            let passed = crate::core::millis(now.since(self.begun));
            self.request.set_wait_ms(self.request.wait_ms().saturating_sub(passed));
            self.begun = now;
        }
    }

    /// Counts a pause before the next attempt as part of the call's wait. Otherwise a call that was
    /// refused for long would still be waiting at its deadline, and its outcome would be unknown. A
    /// wait never becomes 0, which has other results.
    pub fn shorten_wait(&mut self, pause: Duration) {
        let wait_ms = self.request.wait_ms();
        if wait_ms > 0 {
            let left = Duration::from_millis(wait_ms.into()).saturating_sub(pause);
            self.request.set_wait_ms(crate::core::millis(left).max(1));
        }
    }

    /// True if a lock acquire has spent its whole wait at its principal's quota of locks or
    /// waiters, and was not applied.
    pub fn gives_up_at_quota(&self, refusal: &Refusal<'_>, waited: Duration) -> bool {
        let is_at_quota =
            [AT_LOCK_QUOTA, AT_WAITER_QUOTA].map(str::as_bytes).contains(&refusal.text);
        let is_over =
            self.request.wait_ms() <= 1 && self.wait_left_ms == 0 && waited >= QUOTA_PATIENCE_MIN;
        is_at_quota
            && is_over
            && !self.ambiguous
            && self.request.facts().kind() == LockAcquireFor::KIND
    }

    /// Returns whether the call is bound to a session other than `current`, and got no sequence
    /// number before that session was lost.
    #[inline]
    fn has_missed_bound_session(&self, current: SessionId) -> bool {
        self.slot.is_none() && self.bound.is_some_and(|bound| bound != current)
    }

    /// Returns whether the next attempt may go to any replica. Only the first attempt may: retries
    /// go to the leader.
    #[inline]
    fn may_go_to_any_replica(&self) -> bool {
        let is_first = self.attempts == 0 && self.last_obstacle.is_none();
        is_first && self.request.is_for_any_replica()
    }

    /// Returns whether the call's caller has abandoned it, and it asks for a lock or a message that
    /// no earlier attempt can have obtained.
    fn is_abandoned_without_grant(&self) -> bool {
        self.caller == Caller::Nobody && self.request.facts().grants && !self.ambiguous
    }

    /// Returns the sequence number of the call's slot in the session's window. The call takes a
    /// slot once, and keeps it across attempts. Returns `None` if it must wait for a slot.
    #[inline]
    fn keep_or_take_slot(
        &mut self,
        now: Moment,
        id: CallId,
        incarnation: u32,
        in_shard: &mut ShardSession,
        proxied: &ProxiedSessions,
    ) -> Option<u64> {
        if let Some(slot) = self.slot {
            return Some(slot.sequence);
        }

        // Gateways that share a session each take numbers from a *run* of their own. Skip ahead to
        // this gateway's current run.
        if let Some(run) = proxied.run(now, self.session) {
            in_shard.catch_up(run);
        }

        let class = CallClass::of(&self.request);
        let sequence = in_shard.try_reserve(id, class)?;
        self.assign_slot(incarnation, sequence, class);
        Some(sequence)
    }

    /// Assigns a sequence number to the call.
    #[inline]
    pub fn assign_slot(&mut self, incarnation: u32, sequence: u64, class: CallClass) {
        self.slot = Some(WindowSlot { incarnation, sequence });
        if class == CallClass::LongWait && !wire::Call::is_in_wait_window(sequence) {
            self.cap_wait();
        }
    }

    /// Limits a call's wait to `WAIT_AMONG_OTHERS_MS_MAX`, and saves the remainder in
    /// `wait_left_ms` for a later request.
    ///
    /// Long waits normally take their sequence numbers from a separate window. This call found that
    /// window full and took an ordinary number. A window cannot advance past its oldest open call,
    /// so an uncapped wait would block the session's ordinary calls.
    #[cold]
    fn cap_wait(&mut self) {
        let all_ms = self.request.wait_ms() + self.wait_left_ms;
        self.wait_left_ms = all_ms.saturating_sub(WAIT_AMONG_OTHERS_MS_MAX);
        if self.wait_left_ms > 0 {
            self.request.set_wait_ms(WAIT_AMONG_OTHERS_MS_MAX);
        }
    }

    /// Returns whether the wait was capped by `cap_wait`, and should continue when it times out.
    pub fn has_wait_left(&self) -> bool {
        self.wait_left_ms > 0 && !self.has_given_up_sequence()
    }

    /// True if the call has a slot in a session's window, and so is sent with that session's id.
    pub(in crate::core) fn is_in_session(&self) -> bool {
        self.slot.is_some()
    }

    /// True if the call gave up its sequence number before it was answered; see [`FreedEarly`].
    pub(in crate::core) fn has_given_up_sequence(&self) -> bool {
        self.freed_early != FreedEarly::No
    }

    /// Returns whether the call may already have been applied.
    pub fn may_be_applied(&self) -> bool {
        self.slot.is_some() && (self.ambiguous || matches!(self.stage, Stage::InFlight(..)))
    }

    /// Returns whether the latest attempt is in flight on `link`.
    pub fn is_in_flight_on(&self, link: LinkId) -> bool {
        self.stage == Stage::InFlight(link)
    }

    /// Returns the connection on which the call is queued or was sent.
    pub fn link(&self) -> Option<LinkId> {
        match self.stage {
            Stage::Queued(link) | Stage::InFlight(link) => Some(link),
            Stage::AwaitingSlot | Stage::Backoff(_) => None,
        }
    }

    /// Returns the reason why the call has not completed.
    pub fn obstacle(&self) -> Obstacle {
        match &self.last_obstacle {
            Some(last) => last.clone(),
            None if self.attempts == 0 => Obstacle::Unsent,
            None => Obstacle::Nothing,
        }
    }

    /// Returns whether the call is a near cache's `CacheFollow` or `CacheAnnounce` that began less
    /// than `POLL_URGENT_FOR` ago. A new leader may be delaying writes until it hears from the near
    /// cache, so these calls are retried without increasing their backoff.
    pub fn is_urgent(&self, now: Moment) -> bool {
        matches!(self.request.kind(), CacheFollow::KIND | CacheAnnounce::KIND)
            && now < self.begun + POLL_URGENT_FOR
    }

    pub fn is_pop(&self) -> bool {
        self.request.kind() == QueuePop::KIND
    }
}

/// Returns whether a request kind is exempt from the limits on open calls.
///
/// A near cache's write-backs, polls and announcements are exempt, because other calls may be
/// waiting for them. For example, the open calls may all be puts that the shard delays until a poll
/// acknowledges their invalidations.
///
/// The exempt calls are still bounded: a near cache has at most one open call per shard and one per
/// owned entry.
fn is_exempt_from_limits(kind: Kind) -> bool {
    matches!(kind, CacheWriteBack::KIND | CacheFollow::KIND | CacheAnnounce::KIND)
}

impl<A: ShardRequest> Core<A> {
    /// Submits a call. If a caller waits for it, it is reported as finished exactly once, whatever
    /// happens. The topology must be known: see [`crate::core::Event::Ready`].
    #[inline]
    pub fn submit(&mut self, now: Moment, mut submission: Submission<A>) -> CallId {
        if let Some(failure) = self.reason_to_refuse(&submission) {
            let none = CallId(Key::NONE);
            self.report(none, submission.ask, submission.caller, Outcome::Failed(failure));
            return none;
        }

        assert!(self.map.is_some(), "calls are made once the topology is known");

        self.end_outage_grace_if_locking(now, &submission);
        let shard = self.shard_of_submission(&submission);
        if self.needs_wait_session(&submission) {
            submission.session = self.wait_session(now, shard);
        }
        self.register(now, shard, submission)
    }

    /// Ends the *outage grace* at the first lock request. The grace is the time by which sessions
    /// may outlast their leases to survive an outage, but a lock must end with its session's lease.
    #[inline(always)]
    fn end_outage_grace_if_locking(&mut self, now: Moment, submission: &Submission<A>) {
        if !self.outage_grace.is_zero() && asks_for_lock(submission.ask.facts()) {
            self.end_outage_grace(now);
        }
    }

    /// Returns the shard to which a call goes: the caller's choice, corrected for any split since
    /// then, or else the shard of the call's name.
    #[inline(always)]
    fn shard_of_submission(&self, submission: &Submission<A>) -> u32 {
        let shard = match submission.shard {
            Some(chosen) => self.present_shard(chosen, submission.ask.name()),
            None => self.layout.shard(submission.ask.name()),
        };
        assert!(shard < self.layout.count(), "the shard exists");
        shard
    }

    /// True if this client is a gateway and the call may wait. Such a call is made in a *wait
    /// session*, which has a short TTL, so that the wait ends soon if the gateway dies.
    #[inline(always)]
    fn needs_wait_session(&self, submission: &Submission<A>) -> bool {
        let is_gateway = self.waits.are_used();
        is_gateway && submission.ask.facts().is_call && submission.ask.wait_ms() > 0
    }

    /// Returns a failure if the core cannot accept this call, because it is closing or has too many
    /// open calls.
    #[inline]
    fn reason_to_refuse(&self, submission: &Submission<A>) -> Option<Failure> {
        match self.phase {
            Phase::Running => {
                let excess = self.excess(submission)?;
                if is_exempt_from_limits(submission.ask.kind()) { None } else { Some(excess) }
            }
            Phase::Leaving | Phase::Gone => Some(Failure::Closed),
        }
    }

    /// Returns a failure if accepting this call would exceed the limit on the number or total size
    /// of open calls.
    #[inline]
    fn excess(&self, submission: &Submission<A>) -> Option<Failure> {
        // Two kinds of call are exempt from the limits: a call that no caller waits for, and a
        // release that is bound to the session that holds the lock or message. There is at most one
        // such release per grant. Unbound releases get a higher `calls_max` below, so that they are
        // still accepted when ordinary calls are refused.
        if submission.caller == Caller::Nobody
            || (submission.ask.is_owed() && submission.bound.is_some())
        {
            return None;
        }

        let gives_back = submission.ask.facts().gives_back;
        let calls_max = if gives_back { CALLS_MAX + GIVE_BACKS_MAX } else { CALLS_MAX };
        if self.calls.len() >= calls_max {
            return Some(Failure::TooManyCalls { calls_max });
        }

        let heavy = !gives_back && self.call_bytes + submission.ask.bytes() > CALL_BYTES_MAX;
        heavy.then_some(Failure::TooManyBytes)
    }

    /// Registers a call for `shard` and dispatches it, without checking the limits on open calls.
    #[inline]
    pub(in crate::core) fn register(
        &mut self,
        now: Moment,
        shard: u32,
        submission: Submission<A>,
    ) -> CallId {
        let Submission { ask: request, session, limit, bound, caller, shard: _ } = submission;
        assert!((session.0 as usize) < self.sessions.len(), "the session is the core's");
        assert!(
            self.phase == Phase::Running || request.kind() == SessionClose::KIND,
            "a shutdown only closes sessions"
        );

        self.call_bytes += request.bytes();
        self.calls_accepted += 1;
        let submission_number = self.calls_accepted;
        let key = self.calls.insert_with(|| Call {
            request,
            session,
            shard,
            name_hash: None,
            caller,
            submission_number,
            begun: now,
            deadline: now + limit,
            stage: Stage::AwaitingSlot,
            sent: None,
            timer: Moment::MAX,
            slot: None,
            bound,
            freed_early: FreedEarly::No,
            is_parked: false,
            ambiguous: false,
            attempts: 0,
            backoff_count: 0,
            wait_left_ms: 0,
            first_sent: None,
            last_obstacle: None,
        });

        let id = CallId(key);
        self.dispatch(now, id);
        id
    }

    /// Advances a call through as many steps as possible: (1) taking a slot in the session's
    /// window, (2) choosing a connection, and (3) sending.
    ///
    /// The steps share one body so that the call is looked up only once on the fast path.
    pub(in crate::core) fn dispatch(&mut self, now: Moment, id: CallId) {
        let Some(call) = self.calls.get_mut(id.0) else { return };
        let shard = call.shard;

        // `enqueue` parks the call again if there is still no route.
        call.is_parked = false;

        // Step 1: a call that changes state needs its session's id and a sequence number.
        let in_session = if call.request.facts().is_call {
            let session = &mut self.sessions[call.session.0 as usize];
            let session_id = session.id;
            let incarnation = session.incarnation;
            if call.has_missed_bound_session(session_id) {
                return self.fail(now, id, Failure::SessionLost(SessionLoss::Before));
            }

            let in_shard = session.in_shard_or_insert(shard, now);

            // A resumed session has no lease until a heartbeat is confirmed, so a new call makes
            // sure that the core wakes up for that heartbeat.
            let is_new_call = call.slot.is_none();
            if is_new_call && matches!(in_shard.opening, Opening::Resumed { .. }) {
                self.sessions_due_at = self.sessions_due_at.min(in_shard.heartbeat_at);
                self.due_at = self.due_at.min(in_shard.heartbeat_at);
            }

            let sequence = call.keep_or_take_slot(now, id, incarnation, in_shard, &self.proxied);
            let Some(sequence) = sequence else { return self.wait_for_slot(now, id) };
            InSession::of(in_shard, session_id, sequence)
        } else {
            InSession::NONE
        };

        // Steps 2 and 3, on the fast path: the session is open, and the leader's connection is up
        // and has credit, so send the call at once.
        let InSession { identity, needs_session_open } = in_session;
        let may_use_any_replica = call.may_go_to_any_replica();
        if !needs_session_open
            && !may_use_any_replica
            && let Some(Some(link_id)) = self.routes.get(shard as usize).copied()
            && let Some(link) = self.links.get_mut(link_id.0)
            && link.can_send_at_once(&call.request)
        {
            // A sent call needs its timer only for the deadline.
            call.timer = call.deadline;
            self.timers.set(id.0.index() as u32, call.deadline);

            self.requests_sent += 1;
            let request_id = request_id(self.requests_sent, id);
            let epoch = self.map.as_ref().map_or(0, |map| map.epoch);
            call.send_attempt(now, link_id, link, request_id, epoch, identity);
            if !link.is_dirty {
                self.on_sent(now, link_id);
            }
            return;
        }

        // Steps 2 and 3, on the slow path: find a connection, and queue the call for its credit.
        let replica = if may_use_any_replica { self.replica_link(now, shard) } else { None };
        self.enqueue(now, id, shard, replica);
    }

    /// Queues a call on the connection `replica`, or else on the connection to the leader of
    /// `shard`. Parks the call if there is no route.
    #[inline]
    fn enqueue(&mut self, now: Moment, id: CallId, shard: u32, replica: Option<LinkId>) {
        let route = match replica {
            Some(link) => Ok(link),
            None => self.leader_link(now, shard),
        };

        match route {
            Ok(link) => {
                let connection = self.links.get_mut(link.0).expect("it was just found");
                connection.queue_for(&self.calls[id.0].request).push_back(id);
                self.set_stage(id, Stage::Queued(link));
                self.send_queued(now, link);
            }
            Err(NoRoute { why, backoff_until }) => {
                let retry_at = match backoff_until {
                    // The leader's address is in backoff, so wait until it may be dialled again.
                    Some(until) => until,
                    // No leader is known, so wait for the call's own retry pause.
                    None => now + self.next_backoff(id),
                };
                self.park(now, id, retry_at, why);
                self.request_topology(now);
            }
        }
    }

    /// Tries a call again after `pause`, unless it was abandoned or cancelled and need not be
    /// resent. `why` is the reason why the last attempt did not complete it.
    pub(in crate::core) fn retry(
        &mut self,
        now: Moment,
        id: CallId,
        pause: Duration,
        why: Obstacle,
    ) {
        let Some(call) = self.calls.get_mut(id.0) else { return };
        if call.is_abandoned_without_grant() {
            // Nobody wants the grant, and there is nothing to release, so drop the call.
            return self.fail(now, id, Failure::Closed);
        }

        // A call that freed its sequence number early, while it waited, must not be resent with it.
        match call.freed_early {
            FreedEarly::No => {}
            // Without a resend, the client cannot learn whether the last attempt was applied.
            FreedEarly::Cancelled => {
                return self.fail(now, id, Failure::Unknown(UnknownReason::Told(why)));
            }
            // Only a `QueuePop` gives up its number to let the window advance. An abandoned one can
            // be dropped, because any message that it received will be redelivered.
            FreedEarly::BlockedWindow if call.caller == Caller::Nobody => {
                return self.fail(now, id, Failure::Closed);
            }
            FreedEarly::BlockedWindow => call.restart_as_new_call(now),
        }

        // Keep the reason, to report it if the call cannot complete.
        call.last_obstacle = Some(why);

        if pause.is_zero() {
            self.dispatch(now, id);
        } else {
            // Each pause lengthens the next one, except for an urgent call.
            if !call.is_urgent(now) {
                call.backoff_count += 1;
            }
            self.set_stage(id, Stage::Backoff(now + pause));
        }
    }

    /// Parks a call that has no route. It is retried at time `at`, or earlier if a topology
    /// arrives.
    fn park(&mut self, now: Moment, id: CallId, at: Moment, why: Obstacle) {
        if let Some(call) = self.calls.get_mut(id.0) {
            call.is_parked = true;
        }
        self.retry(now, id, at.since(now).max(BACKOFF_MIN), why);
    }

    /// Retries all calls that were parked because they had no route.
    pub(in crate::core) fn unpark(&mut self, now: Moment) {
        let waits = |c: &Call<A>| c.is_parked && matches!(c.stage, Stage::Backoff(_));
        for id in self.calls_that(waits) {
            self.dispatch(now, id);
        }
    }

    /// Returns the open calls that satisfy `holds`, in submission order.
    pub(in crate::core) fn calls_that(&self, holds: impl Fn(&Call<A>) -> bool) -> Vec<CallId> {
        let found = self.calls.iter().filter(|(_, call)| holds(call));
        let mut found: Vec<(u64, CallId)> =
            found.map(|(key, call)| (call.submission_number, CallId(key))).collect();
        found.sort_unstable();
        found.into_iter().map(|(_, id)| id).collect()
    }

    /// Returns the delay before a call's next attempt: capped exponential backoff with jitter.
    pub(in crate::core) fn next_backoff(&mut self, id: CallId) -> Duration {
        let tries = self.calls.get(id.0).map_or(0, |c| c.backoff_count).min(8);
        let full = (BACKOFF_MIN * (1 << tries)).min(BACKOFF_MAX);
        self.rng.jitter(full)
    }

    /// Sets a call's dispatch state and its timer.
    #[inline]
    pub(in crate::core) fn set_stage(&mut self, id: CallId, stage: Stage) {
        let call = self.calls.get_mut(id.0).expect("a call is placed while it is open");
        call.stage = stage;
        call.timer = match stage {
            Stage::Backoff(at) => at.min(call.deadline),
            _ => call.deadline,
        };
        self.timers.set(id.0.index() as u32, call.timer);
    }

    /// Ends a call that got no answer, and reports `failure` to its caller.
    pub(in crate::core) fn fail(&mut self, now: Moment, id: CallId, failure: Failure) {
        let Some(call) = self.remove(id) else { return };
        self.report(id, call.request, call.caller, Outcome::Failed(failure));
        if let Some(slot) = call.slot.filter(|_| call.freed_early == FreedEarly::No) {
            self.free_slot(now, call.session, call.shard, slot);
        }
    }

    /// Removes a call from the table of open calls, and returns it.
    #[inline]
    pub(in crate::core) fn remove(&mut self, id: CallId) -> Option<Call<A>> {
        let call = self.calls.remove(id.0)?;
        self.retire_attempt(id, call.stage, call.sent);
        self.on_call_removed(call.request.bytes());
        Some(call)
    }

    /// Subtracts a removed call's size from the total. If the client is shutting down and this was
    /// its last call, completes the shutdown.
    #[inline]
    pub(in crate::core) fn on_call_removed(&mut self, bytes: usize) {
        self.call_bytes -= bytes;
        if self.phase == Phase::Leaving && self.calls.is_empty() {
            self.event(crate::core::Event::Left);
        }
    }

    /// Reports a call's outcome, if a caller waits for it.
    fn report(&mut self, call: CallId, ask: A, caller: Caller, outcome: Outcome<'static>) {
        if caller == Caller::Waits {
            self.out.finished.push_back(Finished { call, ask, outcome });
        }
    }

    /// Records that the caller no longer waits for a call. The call still continues in two cases:
    /// it releases something on the server, such as a lock, or it may already have been applied.
    pub fn abandon(&mut self, now: Moment, id: CallId) {
        let Some(call) = self.calls.get_mut(id.0) else { return };
        call.caller = Caller::Nobody;

        if call.request.is_owed() {
            return self.orphan(id);
        }
        if !call.may_be_applied() {
            return self.fail(now, id, Failure::Closed);
        }
        if call.request.facts().grants {
            self.orphan(id);
            self.cancel_long_wait(now, id);
        }
    }

    /// Cancels a call that waits in a shard. The call stays open until its reply arrives, because
    /// the shard may already have served it. The method depends on the window from which the call
    /// has its sequence number:
    ///
    /// - In the window for ordinary calls, the number is freed. Later calls then report it as
    ///   answered (`answered_below`), which makes the shard end the wait.
    /// - In the separate window for long waits, the call is cancelled by an explicit request.
    pub fn cancel(&mut self, now: Moment, id: CallId) {
        let Some(call) = self.calls.get_mut(id.0) else { return };
        let Some(WindowSlot { sequence, .. }) = call.slot else { return };
        if wire::Call::is_in_wait_window(sequence) {
            return self.cancel_long_wait(now, id);
        }

        if call.has_given_up_sequence() || !matches!(call.stage, Stage::InFlight(..)) {
            return;
        }
        call.freed_early = FreedEarly::Cancelled;
        let session = &mut self.sessions[call.session.0 as usize];
        let in_shard = session.in_shard_mut(call.shard).expect("a numbered call has a window");
        in_shard.window.free(sequence);
    }

    /// Cancels a call if its sequence number is in the session's separate window for long waits.
    /// See `end_wait`.
    fn cancel_long_wait(&mut self, now: Moment, id: CallId) {
        let slot = self.calls.get(id.0).and_then(|call| call.slot);
        if slot.is_some_and(|slot| wire::Call::is_in_wait_window(slot.sequence)) {
            self.end_wait(now, id);
        }
    }

    /// Returns whether a call is still open, with or without a waiting caller.
    pub fn is_open(&self, id: CallId) -> bool {
        self.calls.get(id.0).is_some()
    }

    /// Returns the session id and the sequence number of an open call, once it has them.
    pub fn identity_of(&self, id: CallId) -> Option<(SessionId, u64)> {
        let call = self.calls.get(id.0)?;
        let session = &self.sessions[call.session.0 as usize];
        let slot = call.slot?;
        (slot.incarnation == session.incarnation).then_some((session.id, slot.sequence))
    }

    /// Retries a call now if it is pausing, because the reason for its refusal has passed.
    pub fn hasten(&mut self, now: Moment, id: CallId) {
        if self.calls.get(id.0).is_some_and(|call| matches!(call.stage, Stage::Backoff(_))) {
            self.dispatch(now, id);
        }
    }

    /// Returns whether a call was sent once, and awaits its reply on a connection that is still
    /// open.
    pub fn is_in_first_attempt(&self, id: CallId) -> bool {
        let call = self.calls.get(id.0);
        call.is_some_and(|call| call.attempts == 1 && matches!(call.stage, Stage::InFlight(_)))
    }

    /// Ends a call's wait with an explicit cancel request, which needs feature level 6. The call
    /// stays open until it is answered.
    pub fn end_wait(&mut self, now: Moment, id: CallId) {
        let Some(call) = self.calls.get_mut(id.0) else { return };
        let Some(WindowSlot { sequence, incarnation }) = call.slot else { return };
        let has_session_ended = incarnation != self.sessions[call.session.0 as usize].incarnation;
        if call.request.wait_ms() == 0 || has_session_ended {
            return;
        }

        // The call must not wait again if it is resent. But a gateway's call keeps a wait of 1 ms:
        // an attempt from a lost session may still be waiting in the shard, and only a request with
        // a nonzero wait replaces and ends that attempt.
        let is_gateway_wait = self.waits.contains(call.session);
        call.request.set_wait_ms(if is_gateway_wait { 1 } else { 0 });

        let Call { session, shard, .. } = *call;
        let hash = wire::name::hash(call.request.name());
        let submission = Submission {
            ask: A::cancel_call(sequence),
            session,
            shard: Some(shard),
            limit: Duration::MAX,
            bound: Some(self.session_id(session)),
            caller: Caller::Nobody,
        };
        let cancel = self.submit(now, submission);

        // The cancel request contains no name, so it needs the hash to follow a split.
        if let Some(cancel) = self.calls.get_mut(cancel.0) {
            cancel.name_hash = Some(hash);
        }
    }

    /// Resends a call under a new request id, while the earlier attempt may still be answered. The
    /// shard must tolerate the duplicate.
    pub fn resend(&mut self, now: Moment, id: CallId) {
        let Some(call) = self.calls.get_mut(id.0) else { return };
        if call.freed_early == FreedEarly::No && matches!(call.stage, Stage::InFlight(..)) {
            call.ambiguous = true;
            let stage = call.stage;
            let sent = call.sent.take();
            self.retire_attempt(id, stage, sent);
            self.dispatch(now, id);
        }
    }

    /// Keeps a call open, without a caller or a deadline, until it is answered. This is for a call
    /// that releases a lock or a message, and for one that may obtain a lock or a message that the
    /// core must then release.
    fn orphan(&mut self, id: CallId) {
        let call = self.calls.get_mut(id.0).expect("the caller found it");
        call.caller = Caller::Nobody;
        call.deadline = Moment::MAX;
        let stage = call.stage;
        self.set_stage(id, stage);
    }

    /// Handles the timer for slot `index` of the call table. If the call in that slot is not due
    /// yet, sets the timer again.
    pub(in crate::core) fn on_timer_fired(&mut self, now: Moment, index: u32) {
        let Some(key) = self.calls.key_at(index) else { return };
        let call = self.calls.get_mut(key).expect("it was just found");
        if call.timer > now {
            return self.timers.set(index, call.timer);
        }

        call.timer = Moment::MAX;
        self.on_timer(now, CallId(key));
    }

    fn on_timer(&mut self, now: Moment, id: CallId) {
        let call = &self.calls[id.0];
        if now < call.deadline {
            return self.dispatch(now, id);
        }

        if let Some((by, node_error)) = self.denial_of(now, call) {
            return self.deny(now, id, by, node_error);
        }

        let waited = now.since(call.begun);
        let last = call.obstacle();
        if !call.request.is_owed() && !call.may_be_applied() {
            return self.fail(now, id, Failure::Deadline { waited, last });
        }
        self.leave_in_doubt(now, id, last);
    }

    /// Reports to the caller that the outcome is unknown. A call that releases or may obtain a lock
    /// or a message continues without its caller.
    pub(in crate::core) fn leave_in_doubt(&mut self, now: Moment, id: CallId, last: Obstacle) {
        let call = &self.calls[id.0];
        let waited = now.since(call.begun);
        let is_release = call.request.is_owed();
        let after = if is_release { AfterDeadline::GoesOn } else { AfterDeadline::Nothing };
        let unknown = Failure::Unknown(UnknownReason::NoAnswer { waited, last, after });

        if is_release || call.request.facts().grants {
            let ask = call.request.clone();
            let caller = call.caller;
            self.report(id, ask, caller, Outcome::Failed(unknown));
            self.orphan(id);
            self.cancel_long_wait(now, id);
        } else {
            self.fail(now, id, unknown);
        }
    }
}

fn asks_for_lock(facts: &Facts) -> bool {
    facts.grants && facts.family == Family::Lock
}
