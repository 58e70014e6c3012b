//! The leader's state that belongs to no service, and the operations that all services use.
//!
//! A service gets a [`Context`]. Through it, it reads the replica, proposes entries, and makes requests wait.

pub mod calls;
pub mod deferred;
pub mod outage;
pub mod proposals;
pub mod reads;
mod renewals;
pub mod stage;
mod transfer;

use crate::ids::{GroupId, Index, Term};
use crate::level::Level;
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

/// Leader state that belongs to no service.
pub struct Base {
    /// The term that this replica leads.
    pub term: Term,
    pub calls: Calls,
    pub stage: Stage,
    pub reads: HeldReads,
    pub deferred: Deferred,
    pub outage: Outage,
    renewals: Renewals,
    /// The last tick that was proposed. The next one waits until it is applied.
    pub ticked: Index,
    /// After a refused tick or renewal: the time of the next attempt.
    retry_at: Time,
    /// The last entry that was proposed to raise the feature level.
    raised: Index,
    /// The last entry with a range or settings that this leader proposed.
    pub configured: Index,
}

/// A leading replica, with its service-independent leader state.
pub struct Context<'a> {
    pub replica: &'a mut Replica,
    pub base: &'a mut Base,
}

impl Base {
    /// The state of a replica that has just been elected.
    pub fn new(replica: &Replica, now: Time) -> Base {
        assert!(replica.raft.is_leader(), "only a leader has this state");
        Base {
            term: replica.raft.term(),
            calls: Calls::new(replica.machine.secret),
            stage: Stage::default(),
            reads: HeldReads::default(),
            deferred: Deferred::default(),
            outage: Outage::Counted,
            renewals: Renewals::new(replica.machine.secret),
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

    /// The next time at which there is work without any input.
    #[inline]
    pub fn wake_at(&self, replica: &Replica) -> Time {
        if self.deferred.is_ready() {
            return Time::ZERO;
        }
        let mut at = self.stage.wake_at().min(self.outage.wake_at()).min(replica.checks.due_at());
        if let Some((read, _)) = self.reads.first() {
            at = at.min(read.deadline);
        }
        if self.ticked <= replica.applied
            && let Some(due) = replica.due
        {
            let raft = &replica.raft;
            let replicate_at =
                raft.clock_moment(raft.log().last_time() + proposals::CLOCK_REPLICATED_EVERY);
            at = at.min(raft.clock_moment(due).min(replicate_at).max(self.retry_at));
        }
        if self.renewals.is_due() { at.min(self.retry_at) } else { at }
    }

    /// Answers every request that waits here, because the replica no longer leads.
    pub fn depose(mut self, replica: &Replica, step: &mut Step<'_>, hint: Hint) {
        // A staged request was never proposed, so it can go straight to the next leader.
        let node =
            replica.raft.leader().filter(|leader| *leader != replica.node).or(replica.transferee);
        let redirect = Hint { node, engine: step.shared.engine, retry_ms: 0 };
        let mut responder = step.responder();
        while let Some(staged) = self.stage.take_any() {
            match node {
                Some(_) => responder.error(staged.proposal().caller, Code::NotLeader, redirect),
                None => responder.error(staged.proposal().caller, Code::Unavailable, hint),
            }
        }
        self.calls
            .into_callers()
            .for_each(|caller| responder.error(caller, Code::Unavailable, hint));
        while let Some(read) = self.reads.take() {
            responder.error(read.caller, Code::Unavailable, hint);
        }
        self.deferred.drain(|caller| responder.error(caller, Code::Unavailable, hint));
    }
}

impl Context<'_> {
    /// Makes a write wait in the stage, or refuses it as busy if the stage is full.
    pub fn hold_back(&mut self, step: &mut Step<'_>, awaited: Awaited, proposal: &Proposal<'_>) {
        assert!(
            awaited != Awaited::Transfer || self.replica.raft.is_transferring(),
            "there is a transfer to wait for"
        );
        if self.base.stage.put(awaited, proposal).is_err() {
            step.responder().error(proposal.caller, Code::Busy, Hint::retry(5));
        }
    }

    /// Sends a probe to another shard's leader. A probe is neither logged nor retransmitted. False if it was not sent.
    pub fn probe(&mut self, step: &mut Step<'_>, to: GroupId, bytes: &[u8]) -> bool {
        let probe = Probe { from: self.replica.group.0, bytes };
        self.allows_cross_shard() && step.shared.envelopes.put(to, Probe::KIND, |b| probe.encode(b))
    }

    /// Whether this replica sends and accepts cross-shard messages. Like a client's write, they wait until an outage is counted.
    pub fn allows_cross_shard(&self) -> bool {
        self.replica.group != GroupId::META
            && !self.base.outage.is_pending()
            && self.replica.is_at(Level::OUTBOX)
    }
}
