//! Leadership transfers: on request, when the node stops, and to [`balance`](crate::shard::balance) the leaders.

use super::Context;
use crate::ids::NodeId;
use crate::shard::replica::members::RESIGNATIONS_MAX;
use crate::shard::step::Step;
use wire::Code;

impl Context<'_> {
    /// Starts a leadership transfer if the node is stopping, or if balancing calls for one.
    pub fn keep_balance(&mut self, step: &mut Step<'_>) {
        if self.replica.is_to_resign() {
            self.try_to_resign(step);
        } else if let Some(to) = self.replica.balance.successor(
            step.now,
            self.replica.node,
            &self.replica.raft,
            &step.shared.peers,
        ) {
            self.hand_over(step, to);
        }
    }

    #[cold]
    fn try_to_resign(&mut self, step: &mut Step<'_>) {
        let tried = self.replica.resignations.expect("the node stops");
        assert!(tried < RESIGNATIONS_MAX, "it tries a few times");
        let (failed, peers) = (self.replica.heir.filter(|_| tried > 0), &step.shared.peers);
        if !self.replica.raft.is_handing_over()
            && let Some(to) = self.replica.balance.heir(step.now, &self.replica.raft, failed, peers)
        {
            self.replica.resignations = Some(tried + 1);
            self.hand_over(step, to);
        }
    }

    /// Starts a leadership transfer that an operator asked for. The caller carries out Raft's output.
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
        if !self.replica.balance.is_able(
            step.now,
            &self.replica.raft,
            to,
            &step.shared.peers.suspected,
        ) {
            return Err(Code::NodeBehind);
        }
        if !step.shared.peers.has_room(step.now, to) {
            return Err(Code::Busy);
        }
        if self.replica.raft.is_handing_over() || !self.replica.balance.may_be_asked(step.now) {
            return Err(Code::Busy);
        }
        self.hand_over(step, to);
        Ok(())
    }

    /// Starts a leadership transfer to `to`, after replicating the clock.
    pub fn hand_over(&mut self, step: &mut Step<'_>, to: NodeId) {
        assert!(to != self.replica.node, "nobody hands over to itself");
        assert!(!self.replica.raft.is_handing_over(), "one transfer runs at a time");
        self.tell_time(step);
        self.replica.heir = Some(to);
        self.replica.raft.transfer(step.now, to, &mut step.shared.out);
    }
}
