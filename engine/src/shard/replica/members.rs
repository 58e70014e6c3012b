//! A replica's part in membership changes. Also covers handing over its leadership when the node
//! stops, and removing the replica from the node.
//!
//! [`moves`](super::moves) chooses the membership changes, and [`balance`](super::balance) chooses
//! the next leader.

use super::Replica;
use crate::effects::Note;
use crate::ids::{Index, NodeId};
use crate::placement::Replicas;
use crate::raft::configuration::MEMBERS_BYTES_MAX;
use crate::raft::{ChangeError, MemberChange, Suffrage};
use crate::shard::step::{ENTRY_ROOM_BYTES, Step};
use crate::time::{Duration, Time};
use crate::wal::Record;
use alloc::vec::Vec;
use wire::Header;
use wire::peer::{Join, Stray};

/// A learner that has not answered for this long no longer counts as catching up. An engine lets
/// only one learner catch up at a time, so without this timeout a failed learner would prevent it
/// from adding any other learner.
const LEARNER_SILENT: Duration = Duration::from_secs(3);
/// The maximum number of leadership transfers that a replica attempts while its node is stopping.
/// Without a limit, replicas would keep passing leadership to each other when all nodes stop
/// together.
pub const RESIGNATIONS_MAX: u8 = 2;

impl Replica {
    /// Sets the nodes that should have replicas of the shard, and its preferred leader.
    pub fn set_placement(&mut self, wanted: &Replicas) {
        self.balance.prefer(wanted.preferred);
        self.moves.set_placement(wanted);
    }

    /// True if this replica is the leader, and a learner is responding but still catching up.
    pub fn is_catching_up_learner(&self, now: Time) -> bool {
        let mut followers = self.raft.progress().iter();
        followers.any(|f| {
            // An observer stays a learner forever, so it counts as catching up only until it first
            // matches the leader's log.
            f.suffrage == Suffrage::Learner
                && f.left_behind.is_none()
                && f.silence(now) < LEARNER_SILENT
                && (f.matched == Index::ZERO || !self.moves.observers().contains(&f.node))
        })
    }

    /// On a leader, proposes the next membership change needed to reach the target placement. On a
    /// replica that has had no leader for a long time, asks the peers whether this replica is still
    /// a member.
    pub(in crate::shard) fn reconcile_members(&mut self, step: &mut Step<'_>) {
        if !self.raft.is_leader() {
            return self.ask_if_orphaned(step);
        }

        let next = self.moves.next(
            step.now,
            &self.raft,
            &step.shared.peers.linked,
            step.shared.may_add_learner,
        );
        let Some(change) = next else { return };

        // Propose the change. If it is refused, it is tried again later.
        let Ok(index) = self.on_change(step, change) else { return };

        let group = self.group;
        if let MemberChange::AddLearner { node, incarnation } = change {
            // Only one learner catches up at a time, so keep the other shards from adding one.
            step.shared.may_add_learner = false;

            // Send `Join` now, so that the new learner's node creates its replica before the first
            // entry arrives.
            let join = Join { term: self.raft.term().0, incarnation: incarnation.0 };
            let header = Header { shard: group.0, ..Header::new(Join::KIND, 0) };
            wire::frame(step.effects.peers.to(node.0), &header, |b| join.encode(b));
        }

        step.effects.notes.push(Note::ChangeAnswered { group, change, answer: Ok(index) });
    }

    /// Asks all linked peers whether this replica is still a member, if it has long had no leader.
    #[inline]
    fn ask_if_orphaned(&mut self, step: &mut Step<'_>) {
        let is_due = self.moves.is_orphan_check_due(step.now, &self.raft);
        if !is_due {
            return;
        }

        let orphan = Stray { term: self.raft.term().0, incarnation: self.raft.incarnation().0 };
        let header = Header { shard: self.group.0, ..Header::new(Stray::KIND, 0) };
        for peer in &step.shared.peers.linked {
            let out = step.effects.peers.to(peer.0);
            wire::frame(out, &header, |b| orphan.encode(b));
        }
    }

    /// Handles a node's report that it has no replica of this shard.
    pub fn on_absent(&mut self, node: NodeId, sent_at: Time) {
        self.raft.on_absent(node, sent_at);
    }

    /// Proposes a membership change, and returns its log index.
    ///
    /// # Errors
    /// [`ChangeError`] if Raft refuses the change.
    pub fn on_change(
        &mut self,
        step: &mut Step<'_>,
        change: MemberChange,
    ) -> Result<Index, ChangeError> {
        let room = step.shared.proposed_bytes + MEMBERS_BYTES_MAX + ENTRY_ROOM_BYTES;
        if !step.shared.wal.has_internal_room(room) {
            return Err(ChangeError::Busy);
        }

        let index = self.raft.change(change)?;
        assert!(index > self.applied, "what is proposed is still to be applied");
        step.take_room(MEMBERS_BYTES_MAX);
        Ok(index)
    }

    /// Makes this replica transfer leadership whenever it leads, because the node is about to stop.
    pub fn resign(&mut self) {
        self.resignations.get_or_insert(0);
    }

    /// Like [`Replica::resign`], but also after earlier attempts have failed.
    pub fn resign_again(&mut self) {
        self.resignations = Some(0);
    }

    /// True if this replica leads, and should transfer leadership because the node is stopping.
    pub(in crate::shard) fn should_resign(&self) -> bool {
        self.resignations.is_some_and(|tried| tried < RESIGNATIONS_MAX) && self.raft.is_leader()
    }

    /// True if the node should delay stopping: another replica has yet to take over the leadership,
    /// or may need this replica's vote to do so.
    pub(in crate::shard) fn awaits_transfer(&self) -> bool {
        let has_others = self.raft.configuration().voters().any(|it| it.node != self.node);
        let is_between = self.resignations > Some(0) && self.raft.leader().is_none();
        (self.should_resign() && has_others) || self.raft.is_transferring() || is_between
    }

    /// Records the replica's removal in the WAL, and ends any backup in progress. If the replica
    /// was leading, it must already have stepped down. Returns the files that the caller must
    /// delete: the snapshot by its index, and the pages of message bodies by their numbers.
    pub(in crate::shard) fn end(mut self, step: &mut Step<'_>) -> (Option<Index>, Vec<u64>) {
        assert!(self.is_disk_idle(), "what is on its way to the disk is waited for");
        self.end_backup(step);
        step.shared.wal.append(Record::Replica { group: self.group, replica: None });
        (Some(self.snapshots.durable()).filter(|index| *index > Index::ZERO), self.pages.filed())
    }
}
