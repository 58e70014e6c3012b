//! Changes of membership: one replica at a time.
//!
//! A change appends a configuration that differs from the previous one by one replica, so any
//! majority of the old one overlaps any majority of the new one. That leaves one quorum to count
//! and one safety argument. (Joint consensus can change many replicas at once, but needs two
//! majorities for every decision.) A replica joins as a learner and is promoted only after it has
//! caught up, so it never reduces fault tolerance. Replacing a node takes three entries: add,
//! promote, remove.
//!
//! Only consecutive configurations are sure to have overlapping majorities, so [`Raft::change`]
//! enforces two rules:
//!
//! - One change at a time: the next one waits until the one before is committed.
//! - A leader changes nothing before it has committed an entry of its own term. Otherwise:
//!
//! 1. Nodes 1 to 4 vote. Node 1 leads term 1 and adds node 5; only node 1 and node 5 have the
//!    entry.
//! 2. Node 2 leads term 2, elected by 2, 3 and 4. Unaware of node 5, it removes node 4 and commits
//!    that on nodes 2 and 3, a majority of its three voters.
//! 3. Node 1 leads term 3, elected by 1, 4 and 5, a majority of its five voters. It overwrites the
//!    committed entry.
//!
//! With the second rule, node 2 first commits an entry of term 2 on three of the four nodes. Node 1
//! lacks that entry, and cannot be elected.
//!
//! A change that would leave no majority of reachable voters is refused, because it could be
//! neither committed nor undone.
//!
//! A leader may remove itself. Until the removal is committed, it leads without counting towards
//! the quorum. It then steps down and asks the most up-to-date voter to campaign immediately.
//!
//! # Sources
//!
//! Ongaro, Consensus: Bridging Theory and Practice, 2014, chapter 4; the same, "bug in
//! single-server membership changes", raft-dev, 2015.

use super::configuration::{Configuration, Member, Suffrage};
use super::output::{Body, Hold, Output};
use super::progress::{Progress, ProgressState};
use super::role::{Leader, Role};
use super::{Raft, Refused};
use crate::entry::kind;
use crate::ids::{Incarnation, Index, NodeId, Term};
use crate::limits::{MEMBERS_MAX, VOTERS_MAX};
use crate::time::Time;
use alloc::vec::Vec;
use wire::peer;

/// A membership change that affects one replica.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MemberChange {
    /// Adds a learner, which receives the log but is not part of any quorum.
    AddLearner {
        /// The replica's node.
        node: NodeId,
        /// The replica's incarnation.
        incarnation: Incarnation,
    },
    /// Promotes a learner to voter. The learner must have caught up.
    Promote {
        /// The replica's node.
        node: NodeId,
        /// The replica's incarnation.
        incarnation: Incarnation,
    },
    /// Removes a replica from the group.
    Remove {
        /// The replica's node.
        node: NodeId,
        /// The replica's incarnation.
        incarnation: Incarnation,
    },
}

/// The reason why a membership change was refused.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum ChangeError {
    /// This replica is not the leader.
    #[error("this replica is not the shard's leader")]
    NotLeader,
    /// The limit on uncommitted bytes is reached, or a leadership transfer is in progress.
    #[error("the shard cannot accept more entries right now; try again")]
    Busy,
    /// The leader has not yet committed an entry in its current term.
    #[error("the leader has not yet committed an entry in its term; try again")]
    Unopened,
    /// An earlier change is not committed.
    #[error("the membership change at index {index} is not committed yet; try again")]
    InFlight {
        /// The log index of the uncommitted change.
        index: Index,
    },
    /// The node to add is already a member, possibly under another incarnation, or the node to
    /// promote is already a voter.
    #[error("node {node} already has that role, or is a member under another incarnation")]
    Known {
        /// The node that was to be added or promoted.
        node: NodeId,
    },
    /// There is no such member.
    #[error("node {node} is not a member of the shard under this incarnation")]
    Unknown {
        /// The node that the change named.
        node: NodeId,
    },
    /// The learner is too far behind, or has not replied recently.
    #[error(
        "node {node} has not caught up: its log ends at index {matched}, the leader's at {last}; try again"
    )]
    Behind {
        /// The learner's node.
        node: NodeId,
        /// The learner's match index.
        matched: Index,
        /// The leader's last index.
        last: Index,
    },
    /// The group already has the maximum number of members or voters.
    #[error("a shard has at most {VOTERS_MAX} voters and {MEMBERS_MAX} members")]
    TooMany,
    /// The new configuration could not commit entries, because too few of its voters have replied
    /// recently.
    #[error(
        "too few voters would be reachable after the change; restart or remove the unreachable ones first"
    )]
    Silent,
    /// The change would remove the last voter.
    #[error("node {node} is the shard's last voter")]
    LastVoter {
        /// The node that is the last voter.
        node: NodeId,
    },
}

impl Raft {
    /// Appends a membership change and returns its index. The change takes effect immediately and
    /// is sent by the next [`Raft::flush`]. It is final once [`Raft::commit`] reaches the index.
    ///
    /// # Errors
    /// Returns a [`ChangeError`] and leaves the membership unchanged.
    pub fn change(&mut self, change: MemberChange) -> Result<Index, ChangeError> {
        let Role::Leader(leader) = &self.role else { return Err(ChangeError::NotLeader) };
        self.check_internal_room().map_err(|_| ChangeError::Busy)?;

        // Change one member at a time, so that the majorities of all configurations in use overlap.
        // Until it commits in its own term, a leader cannot rule out an earlier leader's change.
        if !self.has_committed_in_term(leader) {
            return Err(ChangeError::Unopened);
        }
        if let Some(index) = self.change_in_flight() {
            return Err(ChangeError::InFlight { index });
        }

        let next = self.configuration_after(change)?;

        // A change without a majority of reachable voters could be neither committed nor undone.
        let reachable_voters = self.reachable_voters(&next);
        if reachable_voters < next.majority() {
            return Err(ChangeError::Silent);
        }
        assert!(next.voters().count() > 0, "a configuration has a voter");
        assert!(next.members().len() <= MEMBERS_MAX, "a group is small");

        let was_sole_voter = self.is_sole_voter();
        let index = self.append_members(&next);
        assert_eq!(
            self.log.configuration_index(),
            index,
            "a configuration takes effect when appended"
        );
        self.rebuild_followers();

        if let Role::Leader(leader) = &mut self.role
            && was_sole_voter
        {
            // Restart the quorum timeout. As the only voter, the leader needed no replies, so the
            // time before this change must not count as time without a quorum.
            leader.quorum_needed_since = self.now;
        }
        Ok(index)
    }

    /// True if this leader should call `propose_stickiness`: its configuration is committed, but
    /// the stickiness period in it differs from the leader's minimum election timeout. That period
    /// is the time for which a follower refuses votes after a leader's message.
    pub fn needs_stickiness_update(&self) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        let agreed = self.configuration().stickiness() == self.election_timeout_min;
        !agreed && self.is_configuration_committed(leader)
    }

    /// Appends a configuration with the same members, and with this leader's minimum election
    /// timeout as the stickiness period (the time for which a follower refuses votes after a
    /// leader's message).
    ///
    /// A follower's replies count towards a read lease of the new length only once the follower has
    /// that entry.
    ///
    /// # Errors
    /// [`Refused`] if the entry cannot be proposed now. The caller should retry.
    pub fn propose_stickiness(&mut self) -> Result<Index, Refused> {
        self.check_internal_room()?;

        let next = self.configuration().clone().with_stickiness(self.election_timeout_min);
        let index = self.append_members(&next);

        if let Role::Leader(leader) = &mut self.role {
            leader.stickiness_index = index;
            leader.confirmed_for_lease = None;
        }
        Ok(index)
    }

    /// Returns the configuration after `change`, or the reason why the change is invalid.
    fn configuration_after(&self, change: MemberChange) -> Result<Configuration, ChangeError> {
        let (MemberChange::AddLearner { node, incarnation }
        | MemberChange::Promote { node, incarnation }
        | MemberChange::Remove { node, incarnation }) = change;
        let current = self.configuration();
        let listed = current.member(node).filter(|m| m.incarnation == incarnation);

        match (change, listed) {
            (MemberChange::AddLearner { .. }, _) => {
                // A node has at most one replica, so any incarnation on it is an obstacle.
                if current.member(node).is_some() {
                    return Err(ChangeError::Known { node });
                }
                if current.members().len() >= MEMBERS_MAX {
                    return Err(ChangeError::TooMany);
                }
                Ok(current.with(Member { node, incarnation, suffrage: Suffrage::Learner }))
            }
            (_, None) => Err(ChangeError::Unknown { node }),
            (MemberChange::Promote { .. }, Some(member)) => {
                if member.suffrage == Suffrage::Voter {
                    return Err(ChangeError::Known { node });
                }
                if current.voters().count() >= VOTERS_MAX {
                    return Err(ChangeError::TooMany);
                }
                self.check_caught_up(node)?;
                Ok(current.with(Member { suffrage: Suffrage::Voter, ..*member }))
            }
            (MemberChange::Remove { .. }, Some(_)) => {
                let next = current.without(node);
                let voters_left = next.voters().count();
                if voters_left == 0 { Err(ChangeError::LastVoter { node }) } else { Ok(next) }
            }
        }
    }

    /// The number of voters in `configuration` that have replied recently, including this replica.
    pub(super) fn reachable_voters(&self, configuration: &Configuration) -> usize {
        let is_reachable =
            |f: &Progress| f.is_heard(self.now, self.election_timeout_max) && !f.is_absent();
        let is_heard = |member: &&Member| {
            let follower = self.progress().iter().find(|f| f.is_of(member));
            member.node == self.node || follower.is_some_and(is_reachable)
        };

        configuration.voters().filter(is_heard).count()
    }

    /// A learner has caught up if it is in the `Replicate` state, lacks at most `learner_lag`
    /// entries, and has replied within two heartbeat intervals.
    fn check_caught_up(&self, node: NodeId) -> Result<(), ChangeError> {
        let follower = self.progress().iter().find(|f| f.node == node);
        let follower = follower.expect("every other member is followed");

        let last = self.log.last_index();
        let has_caught_up = follower.matched.0 + self.limits.learner_lag >= last.0
            && follower.state == ProgressState::Replicate
            && follower.is_heard(self.now, self.heartbeat * 2);
        if !has_caught_up {
            return Err(ChangeError::Behind { node, matched: follower.matched, last });
        }
        Ok(())
    }

    pub(super) fn append_members(&mut self, configuration: &Configuration) -> Index {
        let mut payload = Vec::new();
        configuration.encode(&mut payload);
        self.append_internal(kind::MEMBERS, &payload)
    }

    /// Rebuilds the list of followers from the current configuration, keeping the progress of
    /// existing members.
    fn rebuild_followers(&mut self) {
        let Role::Leader(leader) = &mut self.role else { return };
        let next = self.log.last_index();
        let stamp = leader.last_stamp;
        let before = core::mem::take(&mut leader.followers);

        let progress_of = |member: &Member| match before.iter().find(|f| f.is_of(member)) {
            Some(known) => Progress { suffrage: member.suffrage, ..*known },
            None => Progress::joining(member, next, stamp),
        };
        let others = self.log.configuration().members().iter().filter(|m| m.node != self.node);
        leader.followers = others.map(progress_of).collect();
    }

    /// Handles a "no such replica" reply from `node`. `sent_at` is the timestamp that the reply
    /// echoes.
    pub fn on_absent(&mut self, node: NodeId, sent_at: Time) {
        if let Role::Leader(leader) = &mut self.role
            && let Some(follower) = leader.followers.iter_mut().find(|f| f.node == node)
        {
            follower.on_absent(sent_at);
        }
    }

    /// Handles a query from a replica that has no leader and asks whether it is still a member. If
    /// the committed configuration excludes the replica, the leader sends it `Leave`.
    ///
    /// An excluded replica with a higher term would ignore `Leave`. In that case this leader adopts
    /// the higher term and steps down instead. The next leader's term is then high enough for the
    /// replica to accept its `Leave`.
    pub fn on_membership_query(
        &mut self,
        now: Time,
        from: NodeId,
        m: &peer::Stray,
        out: &mut Output,
    ) {
        self.advance(now);

        let incarnation = Incarnation(m.incarnation);
        let term = Term(m.term);
        if term > self.term && self.is_outside(from, incarnation) {
            self.adopt_term(term, out);
        } else {
            self.send_leave_if_excluded(from, incarnation, out);
        }
    }

    /// Sends `Leave` to a replica if the committed configuration excludes it.
    pub(super) fn send_leave_if_excluded(
        &self,
        node: NodeId,
        incarnation: Incarnation,
        out: &mut Output,
    ) {
        if self.is_outside(node, incarnation) {
            let leave = peer::Leave { term: self.term.0, incarnation: incarnation.0 };
            out.send(node, Hold::Now, Body::Leave(leave));
        }
    }

    /// True if this replica is the leader and knows that the replica (`node`, `incarnation`) is not
    /// a member: the current configuration is committed and excludes that replica.
    fn is_outside(&self, node: NodeId, incarnation: Incarnation) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        self.is_configuration_committed(leader)
            && !self.configuration().has_replica(node, incarnation)
    }

    /// Whether this leader knows that its configuration is committed.
    fn is_configuration_committed(&self, leader: &Leader) -> bool {
        self.has_committed_in_term(leader) && self.change_in_flight().is_none()
    }

    /// Steps down if the committed configuration has removed this leader or lists it as a learner.
    pub(super) fn leave_if_removed(&mut self, out: &mut Output) {
        if !self.is_voter() && self.change_in_flight().is_none() {
            self.hand_over(out);
        }
    }
}
