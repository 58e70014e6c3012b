//! The lifecycle of sessions: opening them in shards, admitting calls to their windows, heartbeats
//! and expiry.

use super::calls::{Call, FreedEarly, Stage, WindowSlot};
use super::links::{Purpose, SentHeartbeat};
use super::routes::NoRoute;
use super::session::{CallClass, Opening, Renewal, Session};
use crate::core::base::time::{Moment, millis};
use crate::core::types::outcome::{
    Event, Failure, Obstacle, SessionEnd, SessionLease, UnknownReason,
};
use crate::core::types::request::ShardRequest;
use crate::core::{CallId, Caller, Core, LinkId, Phase, SessionKey, Submission};
use crate::limits::HEARTBEATS_PER_TTL;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::time::Duration;
use wire::Header;
use wire::message::{Heartbeat, SessionOpen};

/// The timeout for closing an ended session. After that, the session is left to expire.
const CLOSE_MAX: Duration = Duration::from_secs(10);
/// A heartbeat that could not be sent or was not confirmed is retried after the lease duration
/// divided by this number.
const HEARTBEAT_RETRY_DIVISOR: u32 = 20;
/// The minimum delay before a heartbeat that had no route is tried again.
const HEARTBEAT_RETRY_MIN: Duration = Duration::from_millis(10);
/// How long a session outlasts its lease, after [`Core::outlast_outages`]. A shard remembers an
/// ended session for twice as long, so that a late request cannot open it again.
const OUTAGE_GRACE: Duration = Duration::from_millis(wire::limits::SESSION_ENDED_MS as u64 / 2);

/// The action to take for an unfinished call when its session ends.
enum Recovery {
    /// The call may have been applied, so it fails with an unknown outcome.
    FailAsUnknown,
    /// The call is dispatched again in the new session. A call that is bound to the old session
    /// fails instead.
    Restart,
    /// The call is a gateway's waiting call. It is resent in the new session even if it may have
    /// been applied; see `WaitSessions::is_resent_after_session_loss`.
    RepeatWait,
    /// The call is unaffected.
    Unaffected,
}

impl<A: ShardRequest> Core<A> {
    /// Queues a call because its session already has the maximum number of calls in flight.
    pub(in crate::core) fn wait_for_slot(&mut self, now: Moment, id: CallId) {
        let call = self.calls.get_mut(id.0).expect("the caller found it");
        call.last_obstacle = Some(Obstacle::WindowFull);
        let Call { session: key, shard, .. } = *call;
        let class = CallClass::of(&call.request);
        let in_shard = self.sessions[key.0 as usize].in_shard_or_insert(shard, now);
        in_shard.queue_for(class).push_back(id);
        self.set_stage(id, Stage::AwaitingSlot);

        self.free_blocking_pops(key, shard);
        self.fill_window(now, key, shard);
    }

    /// Makes room in a session's window of sequence numbers, which cannot advance past its oldest
    /// open call. While the oldest call is a waiting pop, this frees that pop's number.
    ///
    /// Later calls report the number as answered, so the shard ends the pop's wait, unless it has
    /// just given the pop a message. A pop whose wait was ended is sent again as a new call.
    ///
    /// This would not work for an acquire, which would lose its position in the lock's queue.
    /// Acquires use a separate window instead.
    fn free_blocking_pops(&mut self, session: SessionKey, shard: u32) {
        let Some(in_shard) = self.sessions[session.0 as usize].in_shard_mut(shard) else { return };
        while let Some((sequence, index)) = in_shard.window.oldest() {
            let key = self.calls.key_at(index).expect("an open sequence is of an open call");
            let call = self.calls.get_mut(key).expect("it was just found");
            let waits = call.is_pop() && call.request.wait_ms() > 0;
            if !waits || !matches!(call.stage, Stage::InFlight(..)) {
                return;
            }

            call.freed_early = FreedEarly::BlockedWindow;
            in_shard.window.free(sequence);
        }
    }

    /// Frees a finished call's window slot, and admits queued calls.
    #[inline]
    pub(in crate::core) fn free_slot(
        &mut self,
        now: Moment,
        key: SessionKey,
        shard: u32,
        slot: WindowSlot,
    ) {
        let session = &mut self.sessions[key.0 as usize];
        if session.incarnation != slot.incarnation {
            return;
        }

        let in_shard = session.in_shard_mut(shard).expect("a numbered call has a window");
        let is_slot_awaited = in_shard.free(slot.sequence);
        if is_slot_awaited {
            self.fill_window(now, key, shard);
        }
    }

    /// Assigns free slots in the session's window to queued calls. Calls that release something go
    /// first.
    pub(in crate::core) fn fill_window(&mut self, now: Moment, session: SessionKey, shard: u32) {
        for class in [CallClass::GiveBack, CallClass::Call, CallClass::LongWait] {
            self.fill_window_with(now, session, shard, class);
        }
    }

    fn fill_window_with(&mut self, now: Moment, key: SessionKey, shard: u32, class: CallClass) {
        loop {
            let session = &mut self.sessions[key.0 as usize];
            let incarnation = session.incarnation;
            let Some(in_shard) = session.in_shard_mut(shard) else { return };
            let Some(id) = in_shard.queue_for(class).front().copied() else { return };
            let Some(call) = self.calls.get_mut(id.0).filter(|c| c.slot.is_none()) else {
                // The call has ended, or already has a slot.
                in_shard.queue_for(class).pop_front();
                continue;
            };

            let Some(sequence) = in_shard.reserve(id, class) else { return };
            in_shard.queue_for(class).pop_front();
            call.assign_slot(incarnation, sequence, class);
            self.dispatch(now, id);
        }
    }

    /// Sends `SessionOpen` ahead of a call, unless the shard knows the session or the request is
    /// already in flight on this connection.
    pub(in crate::core) fn send_session_open(
        &mut self,
        now: Moment,
        link: LinkId,
        key: SessionKey,
        shard: u32,
    ) {
        let session = &mut self.sessions[key.0 as usize];
        let Session { id, incarnation, .. } = *session;
        let in_shard = session.in_shard_or_insert(shard, now);

        // The lease counts from the first `SessionOpen`, so a repeated one keeps that time.
        let first_sent_at = match in_shard.opening {
            Opening::Confirmed | Opening::Resumed { .. } => return,
            Opening::Sent { on, .. } if on == link => return,
            Opening::Due { since } => since.unwrap_or(now),
            Opening::Sent { since, .. } => since,
        };
        in_shard.opening = Opening::Sent { since: first_sent_at, on: link };
        self.schedule_open_retry(now, key, shard);

        let header = Header { shard, ..Header::new(SessionOpen::KIND, 0) };
        let ttl_ms = millis(self.ttl_of(key));
        let purpose = Purpose::SessionOpen { session: key, incarnation, shard };
        self.send_own_request(now, link, header, purpose, |out| {
            SessionOpen { session: id, ttl_ms }.encode(out);
        });

        // Check the session when its lease ends, in case the shard has not replied by then.
        self.schedule_session_check(first_sent_at + self.lease_of(key));
    }

    /// Schedules a heartbeat that resends a lost `SessionOpen`, if sessions outlast outages.
    ///
    /// Normally the call's retry resends the request. But with `outlast_outages`, the call may time
    /// out during an outage that the session survives, and then no retry follows.
    fn schedule_open_retry(&mut self, now: Moment, key: SessionKey, shard: u32) {
        let outlasts_outages = !self.outage_grace.is_zero();
        if outlasts_outages {
            let in_shard = self.sessions[key.0 as usize].in_shard_or_insert(shard, now);
            in_shard.heartbeat_at = now + self.lease;
        }
    }

    /// Schedules a check for due heartbeats and expired sessions no later than `at`.
    pub(in crate::core) fn schedule_session_check(&mut self, at: Moment) {
        self.sessions_due_at = self.sessions_due_at.min(at);
        self.schedule_tick(at);
    }

    /// Returns the session under `key`, or `None` if a new session has replaced the one numbered
    /// `incarnation`. Callers use this to ignore late replies for a session that has ended.
    fn current_session(&mut self, key: SessionKey, incarnation: u32) -> Option<&mut Session> {
        Some(&mut self.sessions[key.0 as usize])
            .filter(|session| session.incarnation == incarnation)
    }

    /// Handles a successful reply to `SessionOpen`.
    pub(in crate::core) fn on_opened(
        &mut self,
        now: Moment,
        link: LinkId,
        key: SessionKey,
        incarnation: u32,
        shard: u32,
    ) {
        let lease = self.lease_of(key);
        let Some(session) = self.current_session(key, incarnation) else { return };
        let in_shard = session.in_shard_or_insert(shard, now);

        if let Opening::Sent { since, on } = in_shard.opening
            && on == link
        {
            in_shard.confirm(since, lease);
            let at = in_shard.heartbeat_at;
            self.schedule_session_check(at);
            self.report_lease(key, shard);
        }
    }

    /// Emits `Event::Renewed` for a session's lease in `shard`, and in each ancestor from which
    /// `shard` was split.
    ///
    /// A lock granted by a parent shard may have moved to its child, so the lease reported for the
    /// parent never outlasts the child's. A renewal in the child can therefore extend the lease
    /// reported for the parent.
    fn report_lease(&mut self, key: SessionKey, shard: u32) {
        let session = &self.sessions[key.0 as usize];
        let lease = self.lease_of(key);

        let mut next = Some(shard);
        while let Some(shard) = next {
            let Some(in_shard) = session.in_shard(shard) else { break };
            if in_shard.opening == Opening::Confirmed {
                let until = session.capped_by_children(in_shard, in_shard.lease_end, lease);
                let standing = SessionLease { session: session.id, shard, until };
                self.out.events.push_back(Event::Renewed { session: key, standing });
            }
            next = in_shard.parent;
        }
    }

    /// Handles a refused or lost `SessionOpen`. It is sent again ahead of the next call.
    pub(in crate::core) fn on_session_open_failed(
        &mut self,
        link: LinkId,
        key: SessionKey,
        incarnation: u32,
        shard: u32,
    ) {
        let Some(session) = self.current_session(key, incarnation) else { return };
        if let Some(in_shard) = session.in_shard_mut(shard)
            && let Opening::Sent { since, on } = in_shard.opening
            && on == link
        {
            in_shard.opening = Opening::Due { since: Some(since) };
        }
    }

    /// Ends the sessions whose leases have expired, and sends the heartbeats that are due.
    pub(in crate::core) fn tick_sessions(&mut self, now: Moment) {
        if self.phase != Phase::Running {
            return;
        }
        if now < self.sessions_due_at {
            return self.schedule_tick(self.sessions_due_at);
        }

        self.close_idle_wait_sessions(now);
        self.end_expired_sessions(now);
        self.send_heartbeats(now);

        self.sessions_due_at = Moment::MAX;
        let wake_at = |key: SessionKey| {
            self.sessions[key.0 as usize].wake_at(self.lease_of(key), self.outage_grace)
        };
        let next = self.session_keys().map(wake_at).min();
        self.schedule_session_check(next.unwrap_or(Moment::MAX));
    }

    fn end_expired_sessions(&mut self, now: Moment) {
        for key in self.session_keys() {
            let lease = self.lease_of(key);
            let session = &self.sessions[key.0 as usize];
            if let Some(shard) = session.expired_shard(now, lease, self.outage_grace) {
                self.end_session(now, key, SessionEnd::Silent { shard, tenure: lease });
            }
        }
    }

    /// Lets the sessions outlast their leases, until the first request for a lock. Call it before
    /// any request.
    ///
    /// A shard that was paused or down extends its sessions and deliveries. So such a session keeps
    /// its messages, and its open calls are still applied exactly once. It ends when a shard
    /// refuses it, or 10 minutes after its lease.
    pub fn outlast_outages(&mut self) {
        assert!(self.calls_accepted == 0, "no session has a lock");
        self.outage_grace = OUTAGE_GRACE;
    }

    /// Makes the sessions end with their leases from now on, because the guard of a lock must not
    /// become valid again.
    #[cold]
    pub(in crate::core) fn end_outage_grace(&mut self, now: Moment) {
        self.outage_grace = Duration::ZERO;
        self.end_expired_sessions(now);
        self.schedule_session_check(now);
    }

    fn own_sessions(&self) -> &[Session] {
        &self.sessions[..self.settings.sessions as usize]
    }

    /// Returns the keys of the core's own sessions, without the proxied ones.
    pub(in crate::core) fn session_keys(&self) -> impl Iterator<Item = SessionKey> + use<A> {
        (0..self.settings.sessions).map(SessionKey)
    }

    /// Sends the heartbeats that are due. Each session sends one to every engine that leads a shard
    /// that the session uses.
    pub fn send_heartbeats(&mut self, now: Moment) {
        for key in self.session_keys() {
            self.send_heartbeats_of(now, key);
        }
    }

    /// Sends one session's due heartbeats, one per connection, and schedules the next ones. A shard
    /// that does not know the session yet gets `SessionOpen` instead.
    fn send_heartbeats_of(&mut self, now: Moment, key: SessionKey) {
        let lease = self.lease_of(key);
        let by_shard = self.sessions[key.0 as usize].by_shard();
        let due_shards: Vec<_> = by_shard
            .filter(|(_, in_shard)| in_shard.heartbeat_at <= now)
            .map(|(shard, in_shard)| (shard, in_shard.opening.is_known_to_shard()))
            .collect();

        // Group the due shards by the connection to their leader.
        let mut by_link = BTreeMap::<LinkId, Vec<u32>>::new();
        for (shard, shard_knows_session) in due_shards {
            let retry_at = now + lease / HEARTBEAT_RETRY_DIVISOR;
            let next_heartbeat_at = match self.leader_link(now, shard) {
                // Try again later. If the shard knows the session, `on_connected` makes the
                // heartbeat due as soon as the connection is up.
                Ok(link) if !self.links[link.0].is_up => retry_at,
                Ok(link) if shard_knows_session => {
                    by_link.entry(self.heartbeat_link(now, link)).or_default().push(shard);
                    now + lease / HEARTBEATS_PER_TTL
                }
                // `SessionOpen` is normally resent with a call, but after a split or an outage
                // there may be no further call to this shard.
                Ok(link) => {
                    self.send_session_open(now, link, key, shard);
                    retry_at
                }
                Err(NoRoute { backoff_until, .. }) => {
                    self.request_topology(now);
                    backoff_until.unwrap_or(retry_at).max(now + HEARTBEAT_RETRY_MIN)
                }
            };

            let in_shard = self.sessions[key.0 as usize].in_shard_mut(shard);
            in_shard.expect("it is due").heartbeat_at = next_heartbeat_at;
            self.schedule_session_check(next_heartbeat_at);
        }

        for (link, shards) in by_link {
            self.send_heartbeat(now, link, key, shards);
        }
    }

    /// Sends a session's heartbeat. The reply is expected to confirm that the session is alive in
    /// each of `shards`.
    pub(in crate::core) fn send_heartbeat(
        &mut self,
        now: Moment,
        link: LinkId,
        key: SessionKey,
        shards: Vec<u32>,
    ) {
        let Session { id: session, incarnation, .. } = self.sessions[key.0 as usize];
        let header = Header::new(Heartbeat::KIND, 0);
        let what =
            Purpose::Heartbeat(Box::new(SentHeartbeat { session: key, incarnation, shards }));
        self.send_own_request(now, link, header, what, |out| Heartbeat { session }.encode(out));
    }

    /// Handles the reply to a heartbeat that was sent at `sent`. Renews the leases in the `alive`
    /// shards, and schedules a retry for `expected` shards that are missing from the reply.
    pub(in crate::core) fn on_alive(
        &mut self,
        now: Moment,
        sent: Moment,
        key: SessionKey,
        incarnation: u32,
        expected: &[u32],
        alive: &[[u8; 4]],
    ) {
        if self.current_session(key, incarnation).is_none() {
            return;
        }

        let expired_shard = self.renew_leases(now, sent, key, alive);
        self.reschedule_after_heartbeat(now, key, expected, alive);

        // A session that has expired in one shard ends in all.
        if let Some(shard) = expired_shard {
            self.end_session(now, key, SessionEnd::Silent { shard, tenure: self.lease_of(key) });
        }
    }

    /// Renews and reports a session's leases in the `alive` shards, which have confirmed the
    /// heartbeat that was sent at `sent`. Returns a shard, if any, in which the lease had already
    /// expired and so was not renewed.
    fn renew_leases(
        &mut self,
        now: Moment,
        sent: Moment,
        key: SessionKey,
        alive: &[[u8; 4]],
    ) -> Option<u32> {
        let lease = self.lease_of(key);
        let session = &mut self.sessions[key.0 as usize];

        let mut expired_shard = None;
        let mut renewed = Vec::with_capacity(alive.len());
        for shard in alive.iter().copied().map(u32::from_le_bytes) {
            let Some(in_shard) = session.in_shard_mut(shard) else { continue };
            if !in_shard.opening.is_known_to_shard() {
                continue;
            }

            match in_shard.renew(now, sent, lease, self.outage_grace) {
                Renewal::Renewed => {
                    let next_heartbeat_at = sent + lease / HEARTBEATS_PER_TTL;
                    in_shard.heartbeat_at = in_shard.heartbeat_at.max(next_heartbeat_at);
                    renewed.push(shard);
                }
                Renewal::TooLate => expired_shard = Some(shard),
            }
        }

        // Report after all renewals, because the lease reported for a shard is capped by the leases
        // in the shards that were split from it.
        for shard in renewed {
            self.report_lease(key, shard);
        }
        expired_shard
    }

    /// Schedules a session's next check after the reply to a heartbeat. An `expected` shard that is
    /// not among the `alive` ones may have a new leader, so its heartbeat is repeated soon and the
    /// topology is fetched.
    fn reschedule_after_heartbeat(
        &mut self,
        now: Moment,
        key: SessionKey,
        expected: &[u32],
        alive: &[[u8; 4]],
    ) {
        let lease = self.lease_of(key);
        let session = &mut self.sessions[key.0 as usize];

        let mut is_any_missing = false;
        for shard in expected.iter().filter(|s| !alive.contains(&s.to_le_bytes())) {
            is_any_missing = true;
            if let Some(in_shard) = session.in_shard_mut(*shard) {
                in_shard.heartbeat_at =
                    in_shard.heartbeat_at.min(now + lease / HEARTBEAT_RETRY_DIVISOR);
            }
        }

        let wake_at = session.wake_at(lease, self.outage_grace);
        if is_any_missing {
            self.request_topology(now);
        }
        self.schedule_session_check(wake_at);
    }

    /// Returns whether each shard of each session has confirmed a heartbeat sent at or after
    /// `since`.
    pub fn is_confirmed_since(&self, since: Moment) -> bool {
        let until = since + self.lease;
        let mut by_shard = self.own_sessions().iter().flat_map(|session| session.by_shard());
        by_shard.all(|(_, in_shard)| in_shard.lease_end >= until)
    }

    /// Makes all heartbeats due no later than `at`.
    pub fn schedule_heartbeats(&mut self, at: Moment) {
        for session in &mut self.sessions[..self.settings.sessions as usize] {
            for (_, in_shard) in session.by_shard_mut() {
                if in_shard.opening.is_known_to_shard() {
                    in_shard.heartbeat_at = in_shard.heartbeat_at.min(at);
                }
            }
        }
        self.schedule_session_check(at);
    }

    /// Closes a session, which releases everything that it holds, and starts a new one.
    pub fn renew_session(&mut self, now: Moment, key: SessionKey) {
        self.end_session(now, key, SessionEnd::Closed);
    }

    /// Ends a session in all shards and starts a new one. A session that is lost in one shard is
    /// ended in all.
    pub(in crate::core) fn end_session(&mut self, now: Moment, key: SessionKey, why: SessionEnd) {
        let Session { id: ended_id, incarnation, .. } = self.sessions[key.0 as usize];
        let shards = self.sessions[key.0 as usize].open_shards();
        self.event(Event::Ended { session: key, id: ended_id, why: why.clone() });
        let replacement = Session::new(self.rng.session_id(), incarnation.wrapping_add(1));
        self.sessions[key.0 as usize] = replacement;

        // Fail or restart the open calls. If a gateway's failed acquire may have obtained a lock,
        // remember the request that looks that grant up.
        let mut grant_lookups = Vec::new();
        for call_id in self.calls_that(|call| call.session == key) {
            match self.recovery(call_id) {
                Recovery::FailAsUnknown => {
                    grant_lookups.extend(self.calls[call_id.0].request.grant_lookup());
                    let reason = UnknownReason::SessionEnded(why.clone());
                    self.fail(now, call_id, Failure::Unknown(reason));
                }
                Recovery::Restart => {
                    let call = self.calls.get_mut(call_id.0).expect("the call is open");
                    call.slot = None;
                    self.dispatch(now, call_id);
                }
                Recovery::RepeatWait => self.repeat_wait(now, call_id),
                Recovery::Unaffected => {}
            }
        }

        // Close the old session in its shards. If it ended because a shard stopped answering, keep
        // trying for longer: a paused shard extends the session, so its locks would stay held after
        // the pause.
        let close_limit =
            if matches!(why, SessionEnd::Silent { .. }) { OUTAGE_GRACE } else { CLOSE_MAX };
        for shard in shards {
            let close = A::close_session(ended_id);
            self.register(now, shard, background(close, key, close_limit));
        }

        // A gateway's grants outlive its session, so those of the failed acquires must be released.
        for lookup in grant_lookups {
            self.release_lost_grant(now, key, lookup);
        }
    }

    /// Submits `lookup`, which finds the grant that a failed acquire may have obtained. The call
    /// has no caller, so the core releases any grant in its reply.
    fn release_lost_grant(&mut self, now: Moment, key: SessionKey, lookup: A) {
        let id = self.submit(now, background(lookup, key, Duration::MAX));

        // `retry` drops an acquire that has no caller, unless an earlier attempt may have been
        // applied. The failed acquire counts as such an attempt.
        if let Some(call) = self.calls.get_mut(id.0) {
            call.ambiguous = true;
        }
    }

    /// Decides how to handle a call whose session has just ended.
    fn recovery(&self, id: CallId) -> Recovery {
        let Some(call) = self.calls.get(id.0) else { return Recovery::Unaffected };
        let incarnation = self.sessions[call.session.0 as usize].incarnation;
        let begun = call.slot.is_some_and(|slot| slot.incarnation != incarnation);
        if begun && self.waits.is_resent_after_session_loss(call) {
            return Recovery::RepeatWait;
        }
        if begun && call.may_be_applied() {
            return Recovery::FailAsUnknown;
        }

        // Restart a call that was waiting for a window slot, or that has a sequence number but was
        // not applied.
        let waits = call.stage == Stage::AwaitingSlot && call.slot.is_none();
        if call.request.facts().is_call && (begun || waits) {
            Recovery::Restart
        } else {
            Recovery::Unaffected
        }
    }
}

/// Returns the submission for a request that no caller waits for.
pub(in crate::core) fn background<A>(
    ask: A,
    session: SessionKey,
    limit: Duration,
) -> Submission<A> {
    Submission { ask, session, shard: None, limit, bound: None, caller: Caller::Nobody }
}
