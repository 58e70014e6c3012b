//! Replica moves: the leader changes its shard's members towards the placement, one replica at a
//! time.
//!
//! The [`placement`](crate::placement) assigns nodes to each shard, and every node knows it from
//! the meta shard's state. A leader whose members differ from the placement proposes the next
//! change itself, by the rules below. So there is no separate coordinator that could fail, and each
//! decision is made by the replica that knows the followers' progress.
//!
//! # How it works
//!
//! 1. A replica that is lost is removed. It is lost if its node repeatedly reports that it has no
//!    such replica, or if it lacks entries that it acknowledged.
//! 2. A learner that the placement lists as a voter is promoted once it has caught up. One that it
//!    lists as an observer (a non-voting replica) stays a learner. Any other learner is removed.
//! 3. A node that is in the placement and has no replica is asked to [join](wire::peer::Join), and
//!    is added as a learner.
//! 4. Once all of the placement's voters have been promoted, any other voter is removed, the leader
//!    itself last. If a removed voter should be an observer, it joins again as a learner. A group
//!    that already has [`VOTERS_MAX`] voters has no room for a promotion, so it removes one
//!    unwanted voter first.
//!
//! So a shard never has fewer voters than it should, except for those that are lost.
//!
//! - **Rate**: at most one step every [`STEP_EVERY`], and one learner at a time among all shards
//!   that an engine leads, because catching up is the expensive part.
//! - **Incarnations**: an incarnation is an id that distinguishes successive replicas of a shard on
//!   one node. It is derived from the shard and from the term and index of the entry that adds the
//!   replica, so it is never reused. A node that has lost its disk returns as a new replica, so its
//!   earlier votes and acknowledgements do not count for it.
//! - **Removed replicas**: a removed replica no longer hears from a leader. After [`ORPHAN_AFTER`]
//!   it asks all nodes whether it is still a member ([`wire::peer::Stray`]). If a leader knows that
//!   the replica was removed, it replies with [`wire::peer::Leave`].
//!
//! # Invariants
//!
//! - A replica is deleted only on the order of a leader whose term is at least the replica's own,
//!   that has committed an entry of its term, and that has no membership change in flight. Such a
//!   leader's member list is committed, so the removal cannot be undone.

use crate::ids::{Incarnation, NodeId};
use crate::limits::VOTERS_MAX;
use crate::placement::Replicas;
use crate::raft::{Member, MemberChange, Progress, Raft, Suffrage};
use crate::time::{Duration, Time};
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use wire::bytes::put_u64_at;

/// The minimum interval between attempts to change the group's membership.
const STEP_EVERY: Duration = Duration::from_millis(100);
/// A replica that has had no leader for this long asks whether it is still a member of its group.
const ORPHAN_AFTER: Duration = Duration::from_secs(3);

/// The members that the placement assigns to a shard, and the timers that pace the shard's
/// membership changes.
#[derive(Debug)]
pub struct Moves {
    wanted: Vec<NodeId>,
    /// The nodes whose replica never votes.
    observers: Vec<NodeId>,
    /// The earliest time at which the next membership change may be attempted.
    not_before: Time,
    /// The time at which this replica lost contact with its leader, or last asked whether it is
    /// still a member.
    leaderless_since: Option<Time>,
}

impl Moves {
    /// Creates the state for moving the group's replicas to the `wanted` placement.
    pub fn new(wanted: &Replicas) -> Moves {
        let Replicas { nodes: wanted, observers, .. } = wanted.clone();
        Moves { wanted, observers, not_before: Time::ZERO, leaderless_since: None }
    }

    /// Sets the nodes that should host this group's voters and observers.
    pub fn set_placement(&mut self, wanted: &Replicas) {
        assert!(!wanted.nodes.is_empty(), "a placement has a voter");
        self.wanted.clone_from(&wanted.nodes);
        self.observers.clone_from(&wanted.observers);
        self.not_before = Time::ZERO;
    }

    /// The nodes that should have a voting replica.
    pub fn wanted(&self) -> &[NodeId] {
        &self.wanted
    }

    /// Returns the nodes that should host a non-voting replica.
    pub fn observers(&self) -> &[NodeId] {
        &self.observers
    }

    /// Returns the membership change that the leader should try now, if any. `linked` lists the
    /// reachable nodes, and `may_add_learner` is true if a learner may be added now.
    pub fn next(
        &mut self,
        now: Time,
        raft: &Raft,
        linked: &BTreeSet<NodeId>,
        may_add_learner: bool,
    ) -> Option<MemberChange> {
        assert!(!self.wanted.is_empty(), "a placement has a voter");
        if now < self.not_before || raft.change_in_flight().is_some() || self.is_done(raft) {
            return None;
        }
        self.not_before = now + STEP_EVERY;

        // A follower is absent if its node has lost the replica, or a part of its log.
        if let Some(lost) = raft.progress().iter().find(|follower| follower.is_absent()) {
            raft.configuration().member(lost.node).map(remove)
        } else if let Some(learner) = self.unwanted_learner(raft) {
            Some(remove(learner))
        } else if let Some(learner) = self.temporary_learners(raft).next() {
            // No learner is unwanted, so this one is wanted as a voter.
            Some(self.promote_or_make_room(learner, raft, linked))
        } else if let Some(voter) = self.replaced_voter(raft, linked) {
            Some(remove(voter))
        } else if may_add_learner {
            self.add_missing_node(raft, linked)
        } else {
            None
        }
    }

    /// The learners that must be either promoted or removed: all except the observers.
    fn temporary_learners<'a>(&self, raft: &'a Raft) -> impl Iterator<Item = &'a Member> {
        let members = raft.configuration().members().iter();
        members.filter(|member| member.suffrage == Suffrage::Learner && !self.stays_learner(member))
    }

    /// The first learner that the placement wants neither as a voter nor as an observer.
    fn unwanted_learner<'a>(&self, raft: &'a Raft) -> Option<&'a Member> {
        self.temporary_learners(raft).find(|learner| !self.wants(learner))
    }

    /// Returns the promotion of `learner`. A group with [`VOTERS_MAX`] voters has no room for that,
    /// and removes an unwanted voter first.
    fn promote_or_make_room(
        &self,
        learner: &Member,
        raft: &Raft,
        linked: &BTreeSet<NodeId>,
    ) -> MemberChange {
        match self.next_voter_to_remove(raft, linked) {
            Some(voter) if raft.configuration().voters().count() >= VOTERS_MAX => remove(voter),
            _ => MemberChange::Promote { node: learner.node, incarnation: learner.incarnation },
        }
    }

    /// An unwanted voter that may be removed, because every wanted voter is a member.
    fn replaced_voter<'a>(&self, raft: &'a Raft, linked: &BTreeSet<NodeId>) -> Option<&'a Member> {
        let voter = self.next_voter_to_remove(raft, linked)?;
        let members = raft.configuration();
        let has_all_wanted = self.wanted.iter().all(|node| members.member(*node).is_some());
        has_all_wanted.then_some(voter)
    }

    /// Returns the change that adds the first reachable node that lacks its replica, as a learner.
    /// Future voters come before observers.
    fn add_missing_node(&self, raft: &Raft, linked: &BTreeSet<NodeId>) -> Option<MemberChange> {
        let placed = self.wanted.iter().chain(&self.observers).copied();
        let mut missing = placed.filter(|node| raft.configuration().member(*node).is_none());
        let node = missing.find(|node| linked.contains(node))?;
        Some(MemberChange::AddLearner { node, incarnation: incarnation(raft, node) })
    }

    /// Chooses among the voters that the placement does not want: unreachable nodes first, and the
    /// leader last.
    fn next_voter_to_remove<'a>(
        &self,
        raft: &'a Raft,
        linked: &BTreeSet<NodeId>,
    ) -> Option<&'a Member> {
        let unwanted = raft.configuration().voters().filter(|voter| !self.wants(voter));
        unwanted.min_by_key(|voter| {
            let is_leader = raft.leader() == Some(voter.node);
            let is_reachable = linked.contains(&voter.node);
            (is_leader, is_reachable)
        })
    }

    /// Returns the time of the next membership task, or `Time::MAX` if there is none. For a leader,
    /// the task is to attempt a membership change. For a replica without a leader, it is to ask
    /// whether it is still a member.
    pub fn wake_at(&self, raft: &Raft) -> Time {
        if raft.is_leader() {
            let waits = self.is_done(raft) || raft.change_in_flight().is_some();
            return if waits { Time::MAX } else { self.not_before };
        }
        self.leaderless_since.map_or(Time::MAX, |since| since + ORPHAN_AFTER)
    }

    /// True if this replica has been without a leader for so long that it should ask whether it is
    /// still a member.
    pub fn is_orphan_check_due(&mut self, now: Time, raft: &Raft) -> bool {
        if raft.leader().is_some() {
            self.leaderless_since = None;
            return false;
        }

        let since = *self.leaderless_since.get_or_insert(now);
        let asks = now >= since + ORPHAN_AFTER;
        if asks {
            self.leaderless_since = Some(now);
        }
        asks
    }

    fn wants(&self, member: &Member) -> bool {
        self.wanted.contains(&member.node)
    }

    /// True if the member is an observer, which is never promoted to voter.
    fn stays_learner(&self, member: &Member) -> bool {
        self.observers.contains(&member.node)
    }

    /// True if the group's members match its placement, and no member has lost its replica.
    #[inline]
    pub fn is_done(&self, raft: &Raft) -> bool {
        raft.configuration().members().len() == self.wanted.len() + self.observers.len()
            && self.has_wanted_roles(raft)
            && !raft.progress().iter().any(|follower| follower.is_absent())
    }

    /// Like [`Moves::is_done`], but can return true even if observers (non-voting replicas) are
    /// missing or lost.
    pub fn has_voters(&self, raft: &Raft) -> bool {
        let is_lost = |it: &Progress| it.suffrage == Suffrage::Voter && it.is_absent();
        raft.configuration().voters().count() == self.wanted.len()
            && self.has_wanted_roles(raft)
            && !raft.progress().iter().any(is_lost)
    }

    /// Whether each member has the role that the placement gives its node.
    #[inline]
    fn has_wanted_roles(&self, raft: &Raft) -> bool {
        raft.configuration().members().iter().all(|member| match member.suffrage {
            Suffrage::Voter => self.wants(member),
            Suffrage::Learner => self.stays_learner(member),
        })
    }
}

fn remove(member: &Member) -> MemberChange {
    MemberChange::Remove { node: member.node, incarnation: member.incarnation }
}

/// Derives the incarnation of the replica that the next log entry will add. It is unique, because
/// no other entry has the same index and term.
fn incarnation(raft: &Raft, node: NodeId) -> Incarnation {
    assert!(raft.configuration().member(node).is_none(), "a node has one replica of a group");

    let parts = [u64::from(raft.group().0), raft.term().0, raft.last_index().0, u64::from(node.0)];
    let mut bytes = [0; 32];
    for (at, part) in parts.iter().enumerate() {
        put_u64_at(&mut bytes, 8 * at, *part);
    }

    let mut incarnation = [0; 16];
    for half in 0..2 {
        put_u64_at(&mut incarnation, 8 * half, xxhash_rust::xxh64::xxh64(&bytes, half as u64));
    }
    Incarnation(incarnation)
}
