//! Followers that fall behind: how one notices it, and when a leader stops waiting for one.
//!
//! While a shard has a healthy majority, a sick follower costs it no more than a dead one:
//!
//! - A follower whose disk is stalled, or whose node is full, is *left behind*. It gets only
//!   heartbeats, so it drops nothing that would be sent again.
//! - A full node's shortage refuses no write.
//! - Large writes slow down for a follower that catches up, but not for one that is the cause of
//!   its own lag.
//!
//! A full node frees nothing by itself, because it misses the deletions too. So it reports the size
//! of each replica, and the leader lets the replica catch up once its own state is smaller.

use super::Replica;
use super::state::State;
use crate::effects::PeerOutbox;
use crate::health::{Ailment, Fitness};
use crate::ids::{Index, NodeId};
use crate::raft::LeftBehind;
use crate::time::{Duration, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Header;
use wire::peer::ReplicaSize;

/// The time after which a follower that still lacks a committed entry counts as behind.
const BEHIND_AFTER: Duration = Duration::from_secs(2);
/// The time for which no write slows down for a node that was sick or far. A slow disk looks well
/// while it is sent nothing.
const DISTRUSTED_FOR: Duration = Duration::from_secs(60);

/// A follower's own lag, and a leader's knowledge of its followers' lag.
#[derive(Default)]
pub(in crate::shard) struct Lag {
    /// A commit index of the leader that this follower lacked, and the time by which it must have
    /// that.
    target: Option<(Index, Time)>,
    /// True if the previous target was reached too late.
    was_late: bool,
    /// The sizes that the replicas of full nodes have reported, in bytes.
    sizes: BTreeMap<NodeId, u64>,
    /// The followers for which no write slows down, each with the time at which that ends.
    distrusted: BTreeMap<NodeId, Time>,
}

impl Replica {
    /// Notes the commit index in a leader's append.
    #[inline]
    pub(super) fn note_leaders_commit(&mut self, now: Time, index: Index) {
        let own = self.raft.commit();
        self.lag.was_late = match self.lag.target {
            Some((target, _)) if own < target => return,
            Some((_, due_at)) => now >= due_at,
            None => false,
        };
        self.lag.target = (index > own).then(|| (index, now + BEHIND_AFTER));
    }

    /// True if this replica votes, and lacks an entry that was committed seconds ago.
    pub fn is_behind(&self, now: Time) -> bool {
        let Some((target, due_at)) = self.lag.target else { return false };
        let is_voter = self.raft.configuration().is_voter(self.node, self.raft.incarnation());
        is_voter && self.raft.commit() < target && (self.lag.was_late || now >= due_at)
    }

    /// True if this replica should know a leader, and does not.
    pub fn lacks_leader(&self) -> bool {
        self.raft.leader().is_none() && !self.is_forming()
    }

    /// The memory of the state plus the message bodies, in bytes.
    fn size(&self) -> u64 {
        let State::Data(machine) = &self.state else { return 0 };
        self.footprint().state() + machine.bodies_bytes()
    }

    /// Sends the leader this replica's size.
    pub fn report_size(&self, out: &mut PeerOutbox) {
        if let Some(leader) = self.raft.leader().filter(|leader| *leader != self.node) {
            let header = Header { shard: self.group.0, ..Header::new(ReplicaSize::KIND, 0) };
            let size = ReplicaSize { bytes: self.size() };
            wire::frame(out.to(leader.0), &header, |b| size.encode(b));
        }
    }

    /// Records the size of a follower whose node is full.
    pub fn on_replica_size(&mut self, node: NodeId, size: ReplicaSize) {
        self.lag.sizes.insert(node, size.bytes);
        self.balance.review_soon();
    }

    /// Leaves behind the sick followers that the shard can do without, and resumes the others.
    pub(in crate::shard) fn review_followers(&mut self, now: Time, fitness: &Fitness) {
        self.lag.sizes.retain(|node, _| fitness.of(*node).ailment == Some(Ailment::Full));
        self.lag.distrusted.retain(|_, until| now < *until);

        for node in Vec::from_iter(self.raft.progress().iter().map(|follower| follower.node)) {
            let handicaps = fitness.of(node);
            let is_own_cause = handicaps.ailment.is_some_and(|it| it != Ailment::Behind);
            if is_own_cause || handicaps.is_far {
                self.lag.distrusted.insert(node, now + DISTRUSTED_FOR);
            }

            let left_behind = match handicaps.ailment {
                Some(Ailment::StalledDisk) => Some(LeftBehind::Stalled),
                Some(Ailment::Full) if !self.would_shrink(node) => Some(LeftBehind::Full),
                _ => None,
            };

            // A non-voting node is no help to a majority, and its shortage refuses no write.
            let votes = self.raft.configuration().voters().any(|voter| voter.node == node);
            let may_vote = votes || self.hosts().any(|host| host == node);
            let is_dispensable = !may_vote || self.has_healthy_majority(fitness);
            self.raft.set_left_behind(node, left_behind.filter(|_| is_dispensable));
        }
    }

    /// True if catching up would take no room from a full follower. The meta shard's state is too
    /// small to matter.
    fn would_shrink(&self, node: NodeId) -> bool {
        let is_larger = |bytes: &u64| bytes - bytes / 16 > self.size();
        self.group.shard().is_none() || self.lag.sizes.get(&node).is_some_and(is_larger)
    }

    fn has_healthy_majority(&self, fitness: &Fitness) -> bool {
        let is_absent =
            |node| self.raft.progress().iter().any(|it| it.node == node && it.is_absent());
        let members = self.raft.configuration();
        let healthy =
            members.voters().filter(|it| fitness.of(it.node).is_healthy() && !is_absent(it.node));
        healthy.count() >= members.majority()
    }

    /// The nodes that must have room for the shard's state: its hosts, and the voters that have yet
    /// to leave, except for followers that are left behind. A node may occur twice.
    pub fn storing_nodes(&self, fitness: &Fitness) -> impl Iterator<Item = NodeId> {
        let is_left_behind = |node: NodeId| {
            node != self.node
                && fitness.of(node).ailment == Some(Ailment::Full)
                && self.has_healthy_majority(fitness)
        };
        let voters = self.raft.configuration().voters().map(|voter| voter.node);
        self.hosts().chain(voters).filter(move |node| !is_left_behind(*node))
    }

    /// The bytes of log that this leader keeps for the followers for which large writes slow down.
    /// Non-voting nodes do not count.
    pub fn lag_bytes(&self) -> u64 {
        self.raft.lag_bytes(|node| {
            self.hosts().any(|host| host == node) && !self.lag.distrusted.contains_key(&node)
        })
    }
}
