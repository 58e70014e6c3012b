//! The leader state and operations that locks, queues and the cache have in common.
//!
//! Each of these services gets a [`Context`], through which it reads the replica, proposes entries,
//! and makes requests wait.

pub mod calls;
pub mod deferred;
pub mod outage;
pub mod proposals;
pub mod reads;
mod renewals;
pub mod stage;
mod transfer;
pub mod waiters;

use crate::ids::{GroupId, Index, Term};
use crate::shard::clients::responder::Hint;
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::time::Time;
use calls::Calls;
use deferred::Deferred;
use outage::Outage;
use reads::HeldReads;
use renewals::Renewals;
use stage::{Awaited, Proposal, Stage};
use wire::Code;
use wire::peer::Probe;

/// The leader state that locks, queues and the cache share: waiting requests, session renewals, and
/// the progress of internal proposals.
pub struct Base {
    /// The term in which this replica is the leader.
    pub term: Term,
    pub calls: Calls,
    pub stage: Stage,
    pub reads: HeldReads,
    pub deferred: Deferred,
    pub outage: Outage,
    renewals: Renewals,
    /// The log index of the last proposed tick. No further tick is proposed until this index is
    /// applied.
    pub ticked: Index,
    /// The time at which to propose again after a tick or renewal entry was refused.
    retry_at: Time,
    /// The log index of the last entry that was proposed to raise the feature level.
    raised: Index,
    /// The log index of the last entry that this leader proposed to set the shard's hash range or
    /// settings.
    pub configured: Index,
}

/// The leader's replica, together with the leader state that all services share.
pub struct Context<'a> {
    pub replica: &'a mut Replica,
    pub base: &'a mut Base,
}

impl Base {
    /// Creates the leader state for a replica that has just been elected.
    pub fn new(replica: &Replica, now: Time) -> Base {
        assert!(replica.raft.is_leader(), "only a leader has this state");
        Base {
            term: replica.raft.term(),
            calls: Calls::new(replica.machine_config.secret),
            stage: Stage::default(),
            reads: HeldReads::default(),
            deferred: Deferred::default(),
            outage: Outage::Counted,
            renewals: Renewals::new(replica.machine_config.secret),
            ticked: Index::ZERO,
            retry_at: now,
            raised: Index::ZERO,
            configured: Index::ZERO,
        }
    }

    #[inline]
    pub fn with<'a>(&'a mut self, replica: &'a mut Replica) -> Context<'a> {
        Context { replica, base: self }
    }

    /// The next time at which timer-driven work is due.
    #[inline]
    pub fn wake_at(&self, replica: &Replica) -> Time {
        if self.deferred.is_ready() {
            return Time::ZERO;
        }

        let mut at = self.stage.wake_at().min(self.outage.wake_at()).min(replica.checks.due_at());
        if let Some((read, _)) = self.reads.first() {
            at = at.min(read.deadline);
        }
        if let Some(tick_at) = self.next_tick_at(replica) {
            at = at.min(tick_at);
        }

        // Due renewals are proposed at once: `retry_at` is in the future only after a refusal.
        if self.renewals.is_due() { at.min(self.retry_at) } else { at }
    }

    /// The time at which to propose the next tick. `None` while a tick is in flight, or if the
    /// state machine has no pending deadline.
    #[inline]
    fn next_tick_at(&self, replica: &Replica) -> Option<Time> {
        let is_tick_in_flight = self.ticked > replica.applied;
        if is_tick_in_flight {
            return None;
        }
        let deadline = replica.next_deadline?;

        // A tick is needed at the deadline, or earlier to record the clock in the log.
        let raft = &replica.raft;
        let replicate_at =
            raft.clock_moment(raft.log().last_time() + proposals::CLOCK_REPLICATED_EVERY);
        let needed_at = raft.clock_moment(deadline).min(replicate_at);

        // After a refused proposal, the next one waits for `retry_at`.
        Some(needed_at.max(self.retry_at))
    }

    /// Answers all waiting requests when the replica loses leadership.
    pub fn depose(mut self, replica: &Replica, step: &mut Step<'_>, hint: Hint) {
        // A staged request was never proposed, so its client can safely be redirected to the next
        // leader.
        let next_leader =
            replica.raft.leader().filter(|leader| *leader != replica.node).or(replica.transferee);
        let redirect = Hint { node: next_leader, engine: step.shared.engine, retry_ms: 0 };
        let mut responder = step.responder();
        while let Some(staged) = self.stage.take_any() {
            match next_leader {
                Some(_) => responder.error(staged.proposal().caller, Code::NotLeader, redirect),
                None => responder.error(staged.proposal().caller, Code::Unavailable, hint),
            }
        }

        // A proposed call may still be committed, so it is not redirected. Reads and deferred
        // replies get the same error.
        for caller in self.calls.into_callers() {
            responder.error(caller, Code::Unavailable, hint);
        }
        while let Some(read) = self.reads.take() {
            responder.error(read.caller, Code::Unavailable, hint);
        }
        self.deferred.drain(|caller| responder.error(caller, Code::Unavailable, hint));
    }
}

impl Context<'_> {
    /// Delays proposing a write until the event `awaited` occurs. Refuses the write as busy if
    /// there is no room in `Stage`, the buffer of delayed writes.
    pub fn hold_back(&mut self, step: &mut Step<'_>, awaited: Awaited, proposal: &Proposal<'_>) {
        assert!(
            awaited != Awaited::Transfer || self.replica.raft.is_transferring(),
            "there is a transfer to wait for"
        );
        if self.base.stage.put(awaited, proposal).is_err() {
            step.responder().error(proposal.caller, Code::Busy, Hint::retry(5));
        }
    }

    /// Sends a probe to another shard's leader. A probe is neither logged nor retransmitted. False
    /// if it was not sent.
    pub fn probe(&mut self, step: &mut Step<'_>, to: GroupId, bytes: &[u8]) -> bool {
        let probe = Probe { from: self.replica.group.0, bytes };
        self.allows_cross_shard() && step.shared.envelopes.put(to, Probe::KIND, |b| probe.encode(b))
    }

    /// True if this replica may send and accept cross-shard messages. It must belong to a data
    /// shard at `Level::OUTBOX` or above. As a new leader, it must also have finished adding any
    /// downtime of the shard to the expiry clock.
    pub fn allows_cross_shard(&self) -> bool {
        self.replica.group != GroupId::META
            && !self.base.outage.is_pending()
            && self.replica.rules().outbox
    }
}
