//! A replica's status report.

use super::Replica;
use crate::health::Fitness;
use crate::status::{DeadlockCounts, GroupStatus, NearCacheStatus, PeerStatus};
use crate::time::Time;
use alloc::vec::Vec;

/// Counters that only a leader increments. They add up over all terms that a replica has led.
#[derive(Clone, Copy, Default)]
pub struct Counters {
    pub deadlocks: DeadlockCounts,
    pub near_caches: NearCacheStatus,
}

impl Replica {
    /// Adds to this replica's `status` what depends on the health of the nodes.
    pub(crate) fn add_health(&self, status: &mut GroupStatus, fitness: &Fitness) {
        status.leader_reason = self.balance.reason(self.node, &self.raft, fitness);
        for peer in &mut status.peers {
            peer.is_sick = fitness.of(peer.node).ailment.is_some();
        }
    }

    /// The replica's status report.
    pub(in crate::shard) fn status(&self, now: Time, counters: Counters) -> GroupStatus {
        assert!(self.raft.commit() <= self.raft.last_index(), "committed entries are in the log");
        let peers = self.raft.progress().iter().map(|follower| PeerStatus {
            node: follower.node,
            match_index: follower.matched,
            next_index: follower.next,
            state: follower.state_name(),
            silent: follower.heard_at.map(|at| now.since(at)),
            is_sick: false,
        });
        let (_, split_phase) = self.state.split_stage();

        GroupStatus {
            group: self.group,
            role: self.raft.role().as_str(),
            term: self.raft.term(),
            leader: self.raft.leader(),
            preferred: self.preferred(),
            leader_reason: None,
            confirmed: self.raft.confirmed_ago(now, None),
            quorum_timeout: self.raft.quorum_timeout(),
            has_caught_up: self.has_caught_up,
            awaits_new_leader: self.awaits_transfer(),
            is_forming: self.is_forming(),
            split_phase: split_phase.name(),
            split_backlog_bytes: self.feed_backlog(),
            split_waits_for: Vec::new(),
            commit: self.raft.commit(),
            applied: self.applied,
            first_index: self.raft.first_index(),
            last_index: self.raft.last_index(),
            durable: self.raft.durable(),
            members: self.raft.configuration().members().to_vec(),
            changing: self.raft.change_in_flight().is_some(),
            wanted: self.moves.wanted().to_vec(),
            observers: self.moves.observers().to_vec(),
            checked: self.checks.compared(),
            diverged: self.checks.diverged(self.raft.configuration().members()),
            conflict: self.raft.conflict(),
            peers: peers.collect(),
            deadlocks: counters.deadlocks,
            near_cache: counters.near_caches,
            pages: self.pages.status(self.state.bodies()),
            machine: self.state.status(),
        }
    }
}
