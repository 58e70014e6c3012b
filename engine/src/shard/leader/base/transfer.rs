//! Leadership transfers: on request, when the node stops, and to [`balance`](crate::shard::balance)
//! the leaders.

use super::Context;
use crate::ids::NodeId;
use crate::shard::replica::balance::can_take_over;
use crate::shard::replica::members::RESIGNATIONS_MAX;
use crate::shard::step::Step;
use wire::Code;

impl Context<'_> {
    /// Starts a leadership transfer if the node is stopping, or if balancing calls for one. Also
    /// decides which followers are left behind.
    #[inline]
    pub fn balance_leadership(&mut self, step: &mut Step<'_>) {
        let is_review_due = self.replica.balance.begin_review(step.now, &step.shared.fitness);
        if is_review_due {
            self.replica.review_followers(step.now, &step.shared.fitness);
        }

        let replica = &mut *self.replica;
        if replica.should_resign() {
            self.try_to_resign(step);
        } else if is_review_due
            && let Some(to) =
                replica.balance.due_transferee(step.now, replica.node, &replica.raft, step.shared)
        {
            self.transfer_leadership(step, to);
        }
    }

    #[cold]
    fn try_to_resign(&mut self, step: &mut Step<'_>) {
        let tried = self.replica.resignations.expect("the node stops");
        assert!(tried < RESIGNATIONS_MAX, "it tries a few times");

        // After a first attempt, `transferee` is the node that failed to take over.
        let failed = self.replica.transferee.filter(|_| tried > 0);
        let shared = &*step.shared;
        if !self.replica.raft.is_transferring()
            && let Some(to) =
                self.replica.balance.best_transferee(step.now, &self.replica.raft, failed, shared)
        {
            self.replica.resignations = Some(tried + 1);
            self.transfer_leadership(step, to);
        }
    }

    /// Starts a leadership transfer that an operator asked for. The caller must then process Raft's
    /// pending output.
    ///
    /// # Errors
    /// The reason why `to` cannot take over now.
    pub fn on_leader_move(&mut self, step: &mut Step<'_>, to: NodeId) -> Result<(), Code> {
        if to == self.replica.node {
            return Ok(());
        }
        if !self.replica.raft.configuration().voters().any(|voter| voter.node == to) {
            return Err(Code::NodeUnknown);
        }

        let is_unfit = step.shared.fitness.of(to).is_last_resort();
        if is_unfit || !can_take_over(step.now, &self.replica.raft, to, step.shared) {
            return Err(Code::NodeBehind);
        }
        if !step.shared.peers.has_room(step.now, to) || self.replica.raft.is_transferring() {
            return Err(Code::Busy);
        }

        let is_admitted = self.replica.balance.admit_requested_transfer(step.now);
        if !is_admitted {
            return Err(Code::Busy);
        }

        self.transfer_leadership(step, to);
        Ok(())
    }

    /// Replicates the shard's clock, and then starts transferring leadership to node `to`.
    pub fn transfer_leadership(&mut self, step: &mut Step<'_>, to: NodeId) {
        assert!(to != self.replica.node, "nobody hands over to itself");
        assert!(!self.replica.raft.is_transferring(), "one transfer runs at a time");
        self.replicate_clock(step);
        self.replica.transferee = Some(to);
        self.replica.raft.transfer(step.now, to, &mut step.shared.out);
    }
}
