//! The lifecycle of sessions and their calls, and its effects on the services. The rows themselves are in the ledger.
//!
//! # Invariants
//!
//! - A session ends only when it is closed, or at `last renewal + 5/4 TTL` on the replicated clock. Only opening it and
//!   [`RENEW`](crate::entry::kind::RENEW) renew it. A call does not, because each call would then move a timer. The leader sees
//!   every frame and renews at most once per quarter TTL. So a session never ends before a full TTL without a heartbeat, and ends
//!   at most half a TTL late.
//! - An ended id is refused for [`SESSION_ENDED_MS`](wire::limits::SESSION_ENDED_MS), and keeps its row for that long. No id is
//!   forgotten early: at [`SESSIONS_REMEMBERED_MAX`](crate::limits::SESSIONS_REMEMBERED_MAX) rows, no new session opens.
//! - A session owns grants, waiters and messages in flight, ordered by their fence, ticket or id. When it ends, its ordinary waits
//!   end at once; the call window bounds their number. The rest is given back in that order, over as many entries as needed
//!   (`deferred.rs`). That includes the waits of separately numbered calls, which may be many, and are no longer served.
//! - A waiting call is cancelled when its client declares it answered, or by a cancel request that names it.

use crate::ids::SessionId;
use crate::level::Level;
use crate::machine::context::Verdict;
use crate::machine::sessions::{
    Owned, Recalled, Remembered, Resource, cancels_waits, gives_grants_back,
};
use crate::machine::{Applied, Machine, Outcome, Turn};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use wire::auth::PrincipalId;
use wire::limits::WINDOW_REPLIES_MAX;
use wire::past::Ended;
use wire::{Call, Code};

impl Machine {
    /// Opens a session. If it exists, this only renews it, and it keeps its principal.
    pub(in crate::machine) fn open(
        &mut self,
        id: SessionId,
        ttl_ms: u32,
        principal: PrincipalId,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        if !self.ledger.remembers(id) {
            return self.ledger.open(id, ttl_ms, principal);
        }
        match self.renew(id, turn) {
            true => Outcome::Done { token: 0 },
            false => Outcome::refused(Code::SessionUnknown),
        }
    }

    /// Ends a session. One that is not there has ended already.
    pub(in crate::machine) fn close(&mut self, id: SessionId, turn: &mut Turn<'_>) -> Outcome {
        if let Some(slot) = self.ledger.find_session(id) {
            self.end_session(slot, turn);
        }
        Outcome::Done { token: 0 }
    }

    /// Takes a sign of life; says whether the session lives.
    pub(in crate::machine) fn renew(&mut self, id: SessionId, turn: &mut Turn<'_>) -> bool {
        let Some(slot) = self.live_session(id, turn) else {
            return false;
        };
        self.ledger.renew(slot);
        true
    }

    /// The slot of a session that lives. One whose end is due but has not fired ends here.
    #[inline(always)]
    pub(super) fn live_session(&mut self, id: SessionId, turn: &mut Turn<'_>) -> Option<u32> {
        let slot = self.ledger.find_caller(id)?;
        if self.ledger.session_deadline(slot) <= turn.now {
            self.expire_session(slot, turn);
            return None;
        }
        Some(slot)
    }

    /// Does a call exactly once: `op` runs unless the call is remembered.
    pub(in crate::machine) fn call(
        &mut self,
        call: Call,
        turn: &mut Turn<'_>,
        op: impl FnOnce(&mut Machine, u32, &mut Turn<'_>) -> Verdict,
    ) -> Applied {
        let Some(slot) = self.live_session(SessionId(call.session), turn) else {
            return Applied::Done(Outcome::refused(Code::SessionUnknown));
        };
        self.ledger.keep_session(slot);
        if Call::is_apart(call.sequence) {
            self.forget_answered_apart(slot, call.answered_below, turn);
        } else if self.ledger.on_answered(slot, call.answered_below) {
            self.forget_answered(slot, turn);
        }
        match self.ledger.recall(slot, call.sequence) {
            Recalled::New if Call::is_apart(call.sequence) && !self.ledger.has_room_apart(slot) => {
                return Applied::Done(Outcome::refused(Code::Busy));
            }
            Recalled::New => {}
            Recalled::Stale => return Applied::Done(Outcome::refused(Code::SequenceStale)),
            Recalled::Done(outcome) => return Applied::Done(outcome),
            Recalled::Waits => return Applied::Waiting,
        }
        let what = match op(self, slot, turn) {
            Verdict::Now(outcome) => Remembered::Outcome(outcome),
            Verdict::Later(waiter) => Remembered::Waiting(waiter),
            Verdict::NotYet => return Applied::Done(Outcome::refused(Code::Busy)),
        };
        let applied = match &what {
            Remembered::Outcome(outcome) => Applied::Done(outcome.clone()),
            Remembered::Waiting(_) => Applied::Waiting,
        };
        self.ledger.remember(slot, call.sequence, what);
        applied
    }

    /// Ends the wait of a session's call, if it waits.
    pub(in crate::machine) fn cancel(
        &mut self,
        session: u32,
        sequence: u64,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        if let Some(waiter) = self.ledger.waiter_of(session, sequence).filter(|_| cancels_waits()) {
            let wait = &self.ledger.waiter(waiter).wait;
            assert!(wait.session == session || wait.proxy.is_some(), "it is the session's own");
            let left = self.end_call(waiter, Outcome::refused(Code::SequenceStale), turn);
            self.advance(&[left], turn);
        }
        Outcome::Done { token: 0 }
    }

    /// Forgets the calls that were answered. One that still waits is cancelled.
    fn forget_answered(&mut self, slot: u32, turn: &mut Turn<'_>) {
        if let Some(first) = self.ledger.take_answered(slot) {
            self.cancel_answered(slot, first, turn);
        }
    }

    /// Goes on with that from the first call that still waits.
    #[cold]
    fn cancel_answered(&mut self, slot: u32, first: u32, turn: &mut Turn<'_>) {
        let (mut next, mut left) = (Some(first), Vec::new());
        while let Some(waiter) = next {
            left.push(self.end_call(waiter, Outcome::refused(Code::SequenceStale), turn));
            next = self.ledger.take_answered(slot);
        }
        self.advance(&left, turn);
    }

    /// Ends a session whose time ran out.
    pub(in crate::machine) fn expire_session(&mut self, slot: u32, turn: &mut Turn<'_>) {
        if self.ledger.expire(slot) {
            self.end_session(slot, turn);
        }
    }

    /// The same of calls that are numbered apart. Of many that wait so many are cancelled, and others with the next call.
    fn forget_answered_apart(&mut self, slot: u32, below: u64, turn: &mut Turn<'_>) {
        let mut left = Vec::new();
        while left.len() < WINDOW_REPLIES_MAX as usize
            && let Some(waiter) = self.ledger.take_answered_apart(slot, below)
        {
            left.push(self.end_call(waiter, Outcome::refused(Code::SequenceStale), turn));
        }
        self.advance(&left, turn);
    }

    /// Ends a session: its waiters leave, and what it has is given back over the entries that it takes. Those whose calls are
    /// numbered apart leave with that.
    pub(super) fn end_session(&mut self, slot: u32, turn: &mut Turn<'_>) {
        self.ledger.keep_session(slot);
        if self.ledger.level() < Level::BOUNDED {
            return self.end_session_at_once(slot, turn);
        }
        let mut left = Vec::new();
        for waiter in self.ledger.waits_of(slot) {
            left.push(self.end_call(waiter, Outcome::refused(Code::SessionUnknown), turn));
        }
        self.ledger.end_session(slot);
        self.advance(&left, turn);
        self.give_back(slot, turn);
    }

    /// Gives back what an ended session has, as far as half of the steps go; with the others who is next is served.
    /// So of several messages that come back together the first by priority is served first.
    pub(in crate::machine) fn give_back(&mut self, slot: u32, turn: &mut Turn<'_>) {
        let (others, mut left) = (turn.steps / 2, Vec::new());
        while turn.steps > others {
            let Some((number, thing)) = self.ledger.first_owned(slot) else { break };
            turn.step();
            match thing {
                Owned::Waiter(waiter) if self.ledger.waiter(waiter).wait.session != slot => {
                    left.push(self.end_call(waiter, Outcome::refused(Code::SessionUnknown), turn));
                }
                Owned::Waiter(waiter) => {
                    left.push(self.end_wait(waiter, Outcome::refused(Code::SessionUnknown), turn));
                }
                Owned::Grant(_) if !gives_grants_back() => self.ledger.disown(slot, number, thing),
                Owned::Grant(grant) => left.push(Resource::Lock(self.locks.drop_grant(
                    &mut self.ledger,
                    grant,
                    Ended::Orphaned,
                ))),
                Owned::Message => {
                    left.push(Resource::Queue(self.queues.orphan(&mut self.ledger, number)))
                }
            }
        }
        self.ledger.note_ended(slot);
        self.advance(&left, turn);
    }

    /// Ends every session, the oldest first. Who waits leaves before anything becomes free, so that nobody is served
    /// on his way out: no message is delivered once more.
    pub(in crate::machine) fn end_sessions(&mut self, turn: &mut Turn<'_>) {
        self.go_on_unfinished(turn);
        let sessions = self.ledger.all_living();
        let mut left = Vec::new();
        for (_, waiter) in self.ledger.all_waiters() {
            left.push(self.end_wait(waiter, Outcome::refused(Code::SessionUnknown), turn));
        }
        self.advance(&left, turn);
        self.queues.return_deliveries(&mut self.ledger, turn);
        for (_, session) in sessions {
            self.end_session(session, turn);
        }
        self.ledger.remove_unused_leases();
    }

    /// Ends a waiting call. Its wait ends too, unless that is to keep its place for a later call.
    fn end_call(&mut self, waiter: u32, outcome: Outcome, turn: &mut Turn<'_>) -> Resource {
        if !self.ledger.keeps_place(waiter) {
            return self.end_wait(waiter, outcome, turn);
        }
        self.ledger.detach_call(waiter, outcome, turn);
        self.ledger.waiter(waiter).resource
    }

    /// Ends a wait with its outcome: somebody is told. What it waited for is named, and others may be next there.
    pub(in crate::machine) fn end_wait(
        &mut self,
        waiter: u32,
        outcome: Outcome,
        turn: &mut Turn<'_>,
    ) -> Resource {
        let resource = self.ledger.waiter(waiter).resource;
        let waitlist = match resource {
            Resource::Lock(lock) => self.locks.waitlist(lock),
            Resource::Queue(queue) => {
                self.queues.waitlist(queue, self.ledger.waiter(waiter).wait.ask)
            }
        };
        self.ledger.end_wait(waitlist, waiter, outcome, turn);
        resource
    }

    /// A wait's time ran out: whoever stood behind it may be next.
    pub(in crate::machine) fn wait_ended(&mut self, waiter: u32, turn: &mut Turn<'_>) {
        let outcome = self.timeout(waiter, turn);
        let left = self.end_call(waiter, outcome, turn);
        self.advance(&[left], turn);
    }

    /// What the call is told whose time to wait ran out.
    fn timeout(&self, waiter: u32, turn: &Turn<'_>) -> Outcome {
        let code = self.ledger.timeout(waiter, turn.now);
        match self.ledger.waiter(waiter).resource {
            Resource::Lock(lock) => self.locks.refusal(&self.ledger, lock, code),
            Resource::Queue(_) => Outcome::refused(code),
        }
    }

    /// Serves who is next in all that was left, each once, in the order given. An advance may forget
    /// what it advances, but nothing else: so what is left stays there until its turn.
    pub(super) fn advance(&mut self, left: &[Resource], turn: &mut Turn<'_>) {
        if left.is_empty() {
            return;
        }
        let mut seen = BTreeSet::new();
        for resource in left.iter().filter(|resource| seen.insert(**resource)) {
            self.advance_one(*resource, turn);
        }
    }

    /// Serves who is next for a resource.
    pub(in crate::machine) fn advance_one(&mut self, resource: Resource, turn: &mut Turn<'_>) {
        match resource {
            Resource::Lock(lock) => self.locks.advance(&mut self.ledger, lock, turn),
            Resource::Queue(queue) => self.queues.advance(&mut self.ledger, queue, turn),
        }
    }
}
