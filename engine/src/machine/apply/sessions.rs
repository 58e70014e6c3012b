//! The lifecycle of sessions and their calls, and its effects on the services. `SessionRegistry`
//! stores the sessions' state.
//!
//! A session has two series of sequence numbers: one for *ordinary* calls, and one for *separately
//! numbered* calls, which may wait for a long time.
//!
//! # Invariants
//!
//! - A session ends only when it is closed, or at `last renewal + 5/4 TTL` on the replicated clock.
//! - Only an open request and a [`RENEW`](crate::entry::kind::RENEW) entry renew a session.
//!   Applying a call does not, because each call would then move a timer. Instead, the leader sees
//!   every frame of the session, and proposes a renewal at most once per quarter TTL. So a session
//!   never ends before a full TTL without a heartbeat, and ends at most half a TTL late.
//! - An ended session keeps its row for [`SESSION_ENDED_MS`](wire::limits::SESSION_ENDED_MS), and
//!   its id is refused for that long. No id is forgotten early: at
//!   [`SESSIONS_REMEMBERED_MAX`](crate::limits::SESSIONS_REMEMBERED_MAX) rows, no new session
//!   opens.
//! - When a session ends, its ordinary waiting calls end at once. That work is bounded, because a
//!   session has at most `WINDOW_REPLIES_MAX` ordinary calls outstanding.
//! - An ended session's grants, in-flight messages and separately numbered waiting calls may be
//!   many. They are released over as many entries as needed (`deferred.rs`), in the order of their
//!   fence, id or ticket. Those waiting calls are not served in the meantime.
//! - A waiting call is cancelled when its client declares it answered (by sending a higher
//!   `answered_below`), or by a cancel request that names it.

use crate::ids::SessionId;
use crate::machine::context::Verdict;
use crate::machine::sessions::{CallState, CallStatus, Owned, Resource};
use crate::machine::{Applied, ApplyContext, Machine, Outcome};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::limits::WINDOW_REPLIES_MAX;
use wire::locks::history::EndReason;
use wire::{Call, Code};

impl Machine {
    /// Opens a session. An existing session is only renewed, and keeps its principal.
    pub(in crate::machine) fn open(
        &mut self,
        id: SessionId,
        ttl_ms: u32,
        principal: PrincipalId,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        if !self.registry.remembers(id) {
            return self.registry.open(id, ttl_ms, principal);
        }

        let is_live = self.renew(id, context);
        match is_live {
            true => Outcome::Done { token: 0 },
            false => Outcome::refused(Code::SessionUnknown),
        }
    }

    /// Closes a session. Closing an unknown session succeeds, because it has already ended.
    pub(in crate::machine) fn close(
        &mut self,
        id: SessionId,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        if let Some(slot) = self.registry.find_session(id) {
            self.end_session(slot, context);
        }
        Outcome::Done { token: 0 }
    }

    /// Renews a session after a heartbeat. Returns false if the session has ended.
    pub(in crate::machine) fn renew(
        &mut self,
        id: SessionId,
        context: &mut ApplyContext<'_>,
    ) -> bool {
        let Some(slot) = self.live_session(id, context) else {
            return false;
        };
        self.registry.renew(slot);
        true
    }

    /// Returns the slot of a live session. If the session is past its deadline, this function
    /// expires it, even if its timer has not fired.
    #[inline(always)]
    pub(super) fn live_session(
        &mut self,
        id: SessionId,
        context: &mut ApplyContext<'_>,
    ) -> Option<u32> {
        let slot = self.registry.find_caller(id)?;
        if self.registry.session_deadline(slot) <= context.now {
            self.expire_session(slot, context);
            return None;
        }
        Some(slot)
    }

    /// Applies a call exactly once: `op` runs only if the session has no record of this call.
    #[inline(always)]
    pub(in crate::machine) fn call(
        &mut self,
        call: Call,
        context: &mut ApplyContext<'_>,
        op: impl FnOnce(&mut Machine, u32, &mut ApplyContext<'_>) -> Verdict,
    ) -> Applied {
        let Some(slot) = self.live_session(SessionId(call.session), context) else {
            return Applied::Done(Outcome::refused(Code::SessionUnknown));
        };

        // The session is about to change, so a snapshot in progress must save it first.
        self.registry.save_session_for_snapshot(slot);

        // Each call says which earlier replies its client has received. Their records can go.
        self.forget_answered_in_series(slot, call, context);

        // Calls that may wait for long have their own sequence numbers, and their own limit.
        let is_separate = is_separately_numbered(call);

        // Only a new call that has room goes on. A repeated one is answered from its record.
        let status = self.registry.recall(slot, call.sequence);
        if !matches!(status, CallStatus::New) {
            self.repeats += 1;
        }
        match status {
            CallStatus::New if is_separate && !self.registry.has_room_for_separate_call(slot) => {
                return Applied::Done(Outcome::refused(Code::Busy));
            }
            CallStatus::New => {}
            CallStatus::Stale => return Applied::Done(Outcome::refused(Code::SequenceStale)),
            CallStatus::Done(outcome) => return Applied::Done(outcome),
            CallStatus::Waits => return Applied::Waiting,
        }

        // Run the call, and remember its result. `NotYet` is not remembered, so a retry runs again.
        let state = match op(self, slot, context) {
            Verdict::Now(outcome) => CallState::Outcome(outcome),
            Verdict::Later(waiter) => CallState::Waiting(waiter),
            Verdict::NotYet => return Applied::Done(Outcome::refused(Code::Busy)),
        };

        let applied = match &state {
            CallState::Outcome(outcome) => Applied::Done(outcome.clone()),
            CallState::Waiting(_) => Applied::Waiting,
        };
        self.registry.remember(slot, call.sequence, state);
        applied
    }

    /// Forgets the calls whose replies the client has, in the series that `call` belongs to.
    #[inline(always)]
    fn forget_answered_in_series(&mut self, slot: u32, call: Call, context: &mut ApplyContext<'_>) {
        if is_separately_numbered(call) {
            self.forget_answered_separate(slot, call.answered_below, context);
        } else {
            let has_newly_answered = self.registry.on_answered(slot, call.answered_below);
            if has_newly_answered {
                self.forget_answered(slot, context);
            }
        }
    }

    /// Cancels a session's call if it is still waiting.
    pub(in crate::machine) fn cancel(
        &mut self,
        session: u32,
        sequence: u64,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        if let Some(waiter) = self.registry.waiter_of(session, sequence) {
            let wait = &self.registry.waiter(waiter).wait;
            assert!(
                wait.session == session || wait.proxy.is_some(),
                "a session cancels only its own or a proxied wait"
            );
            let left = self.end_call(waiter, Outcome::refused(Code::SequenceStale), context);
            self.serve_waiters_of_each(&[left], context);
        }
        Outcome::Done { token: 0 }
    }

    /// Forgets the calls that the client has declared answered, and cancels those that are still
    /// waiting.
    #[inline(always)]
    fn forget_answered(&mut self, slot: u32, context: &mut ApplyContext<'_>) {
        if let Some(first) = self.registry.take_answered(slot) {
            self.cancel_answered(slot, first, context);
        }
    }

    /// Cancels the waiting calls that the client no longer awaits: those numbered below its
    /// `answered_below`. `first` is the waiter slot of the first such call. This is the slow path
    /// of `forget_answered`.
    #[cold]
    fn cancel_answered(&mut self, slot: u32, first: u32, context: &mut ApplyContext<'_>) {
        let mut next = Some(first);
        let mut left = Vec::new();
        while let Some(waiter) = next {
            left.push(self.end_call(waiter, Outcome::refused(Code::SequenceStale), context));
            next = self.registry.take_answered(slot);
        }
        self.serve_waiters_of_each(&left, context);
    }

    /// Ends a session whose TTL has expired.
    pub(in crate::machine) fn expire_session(&mut self, slot: u32, context: &mut ApplyContext<'_>) {
        self.registry.count_expired(slot);
        self.end_session(slot, context);
    }

    /// Like `forget_answered`, for the calls that may wait for a long time, which have their own
    /// series of sequence numbers. Cancels at most [`WINDOW_REPLIES_MAX`] waiting calls numbered
    /// below `below`. The session's next call in that series continues with the rest.
    fn forget_answered_separate(&mut self, slot: u32, below: u64, context: &mut ApplyContext<'_>) {
        let mut left = Vec::new();
        while left.len() < WINDOW_REPLIES_MAX as usize
            && let Some(waiter) = self.registry.take_answered_separate(slot, below)
        {
            left.push(self.end_call(waiter, Outcome::refused(Code::SequenceStale), context));
        }
        self.serve_waiters_of_each(&left, context);
    }

    /// Ends a session. Its ordinary waiting calls end now. Its grants, its in-flight messages and
    /// its long waits (the calls numbered from `Call::WAIT_WINDOW_START`) may be many, so they are
    /// released over as many log entries as needed.
    pub(super) fn end_session(&mut self, slot: u32, context: &mut ApplyContext<'_>) {
        self.registry.save_session_for_snapshot(slot);
        if !self.registry.rules().bounded_work {
            return self.end_session_at_once(slot, context);
        }

        let mut left = Vec::new();
        for waiter in self.registry.waits_of(slot) {
            left.push(self.end_call(waiter, Outcome::refused(Code::SessionUnknown), context));
        }

        self.queues.end_subscriptions_of(&mut self.registry, slot);
        self.registry.end_session(slot);

        self.serve_waiters_of_each(&left, context);
        self.release_owned(slot, context);
    }

    /// Releases an ended session's grants, messages and waits, using up to half of the step budget.
    /// The remaining steps serve the waiters of the affected locks and queues. Serving comes last,
    /// so that messages that are requeued together are redelivered in priority order.
    pub(in crate::machine) fn release_owned(&mut self, slot: u32, context: &mut ApplyContext<'_>) {
        let steps_for_waiters = context.steps / 2;
        let mut affected = Vec::new();
        while context.steps > steps_for_waiters {
            let Some((number, owned)) = self.registry.first_owned(slot) else { break };
            context.step();

            match owned {
                Owned::Waiter(waiter) => {
                    let resource = self.release_waiter(slot, waiter, context);
                    affected.push(resource);
                }
                Owned::Grant(grant) => {
                    let lock =
                        self.locks.drop_grant(&mut self.registry, grant, EndReason::Orphaned);
                    affected.push(Resource::Lock(lock));
                }
                Owned::Message => {
                    let message_id = number;
                    let queue = self.queues.orphan(&mut self.registry, message_id);
                    affected.push(Resource::Queue(queue));
                }
            }
        }

        // Whatever the session still owns is left to a deferred job.
        self.registry.update_cleanup_job(slot);
        self.serve_waiters_of_each(&affected, context);
    }

    /// Refuses a waiting call of the ended session in `slot`, and returns what it waited for.
    #[inline]
    fn release_waiter(
        &mut self,
        slot: u32,
        waiter: u32,
        context: &mut ApplyContext<'_>,
    ) -> Resource {
        let outcome = Outcome::refused(Code::SessionUnknown);
        let is_own_wait = self.registry.waiter(waiter).wait.session == slot;
        if is_own_wait {
            self.end_wait(waiter, outcome, context)
        } else {
            // The ended session is a gateway that made this call for another owner. The call ends,
            // but that owner's wait may keep its place.
            self.end_call(waiter, outcome, context)
        }
    }

    /// Ends every session, oldest first. All waits end before anything is released, so that no
    /// message is redelivered to a session that is about to end.
    pub(in crate::machine) fn end_sessions(&mut self, context: &mut ApplyContext<'_>) {
        self.continue_deferred(context);
        let sessions = self.registry.all_live();

        let mut left = Vec::new();
        for (_, waiter) in self.registry.all_waiters() {
            left.push(self.end_wait(waiter, Outcome::refused(Code::SessionUnknown), context));
        }
        self.serve_waiters_of_each(&left, context);

        self.queues.return_deliveries(&mut self.registry, context);
        for (_, session) in sessions {
            self.end_session(session, context);
        }
        self.registry.remove_unused_leases();
    }

    /// Answers a waiting call with `outcome`. The waiter is removed too, unless it keeps its
    /// position in the wait queue for a later poll.
    fn end_call(
        &mut self,
        waiter: u32,
        outcome: Outcome,
        context: &mut ApplyContext<'_>,
    ) -> Resource {
        if !self.registry.keeps_place(waiter) {
            return self.end_wait(waiter, outcome, context);
        }
        self.registry.detach_call(waiter, outcome, context);
        self.registry.waiter(waiter).resource
    }

    /// Ends a wait and wakes its caller with `outcome`. Returns the awaited resource, whose next
    /// waiters may now be served.
    pub(in crate::machine) fn end_wait(
        &mut self,
        waiter: u32,
        outcome: Outcome,
        context: &mut ApplyContext<'_>,
    ) -> Resource {
        let resource = self.registry.waiter(waiter).resource;
        let waitlist = match resource {
            Resource::Lock(lock) => self.locks.waitlist(lock),
            Resource::Queue(queue) => {
                self.queues.waitlist(queue, self.registry.waiter(waiter).wait.request)
            }
        };
        self.registry.end_wait(waitlist, waiter, outcome, context);
        resource
    }

    /// Ends a waiting call with a timeout, and serves the waiters that were blocked behind it.
    pub(in crate::machine) fn wait_ended(&mut self, waiter: u32, context: &mut ApplyContext<'_>) {
        let outcome = self.timeout(waiter, context);
        let left = self.end_call(waiter, outcome, context);
        self.serve_waiters_of_each(&[left], context);
    }

    /// The outcome of a call whose wait has timed out.
    fn timeout(&self, waiter: u32, context: &ApplyContext<'_>) -> Outcome {
        let code = self.registry.timeout(waiter, context.now);
        match self.registry.waiter(waiter).resource {
            Resource::Lock(lock) => self.locks.refusal_with_holder(&self.registry, lock, code),
            Resource::Queue(_) => Outcome::refused(code),
        }
    }

    /// Serves the next waiters of each lock or queue in `left`, in order, skipping duplicates.
    /// Serving a lock or queue may remove it from its table, but never removes another, so the
    /// slots in the rest of `left` stay valid.
    pub(super) fn serve_waiters_of_each(
        &mut self,
        left: &[Resource],
        context: &mut ApplyContext<'_>,
    ) {
        if left.is_empty() {
            return;
        }

        let mut seen = BTreeSet::new();
        for &resource in left {
            let is_new = seen.insert(resource);
            if is_new {
                self.serve_waiters_of(resource, context);
            }
        }
    }

    /// Serves the next waiters of one resource.
    pub(in crate::machine) fn serve_waiters_of(
        &mut self,
        resource: Resource,
        context: &mut ApplyContext<'_>,
    ) {
        match resource {
            Resource::Lock(lock) => self.locks.serve_waiters(&mut self.registry, lock, context),
            Resource::Queue(queue) => {
                self.queues.serve_and_prune(&mut self.registry, queue, context)
            }
        }
    }
}

/// True for a call that may wait for long. Such calls are numbered separately, in a range called
/// the wait window.
#[inline(always)]
fn is_separately_numbered(call: Call) -> bool {
    Call::is_in_wait_window(call.sequence)
}
