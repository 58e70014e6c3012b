//! A replica's part in membership changes, its resignation when the node stops, and its removal.
//!
//! [`moves`](super::moves) chooses the membership changes, and [`balance`](super::balance) chooses the next leader.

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

/// A learner that is silent for so long keeps no other from being added.
const LEARNER_SILENT: Duration = Duration::from_secs(3);
/// The most leadership transfers of a replica whose node stops. If all nodes stop, leadership does not circle for long.
pub const RESIGNATIONS_MAX: u8 = 2;

impl Replica {
    /// The group is to be elsewhere, or led by another.
    pub fn aim(&mut self, wanted: &Replicas) {
        self.balance.prefer(wanted.preferred);
        self.moves.aim(wanted);
    }

    /// Whether this replica leads one that is still being caught up, and answers.
    pub fn teaches(&self, now: Time) -> bool {
        let mut followers = self.raft.progress().iter();
        followers.any(|f| {
            // An observer counts only until it has its first copy.
            f.suffrage == Suffrage::Learner
                && f.silence(now) < LEARNER_SILENT
                && (f.matched == Index::ZERO || !self.moves.observers().contains(&f.node))
        })
    }

    /// The leader's next step from who keeps the group to who should; or a replica without a leader asks
    /// whether it still belongs to it.
    pub(in crate::shard) fn keep_members(&mut self, step: &mut Step<'_>) {
        if !self.raft.is_leader() {
            if self.moves.is_astray(step.now, &self.raft) {
                let stray =
                    Stray { term: self.raft.term().0, incarnation: self.raft.incarnation().0 };
                let header = Header { shard: self.group.0, ..Header::new(Stray::KIND, 0) };
                for peer in &step.shared.peers.linked {
                    let out = step.effects.peers.to(peer.0);
                    wire::frame(out, &header, |b| stray.encode(b));
                }
            }
            return;
        }
        let next =
            self.moves.next(step.now, &self.raft, &step.shared.peers.linked, step.shared.may_add);
        let Some(change) = next else { return };
        // What is refused is tried again.
        let Ok(index) = self.on_change(step, change) else { return };
        let group = self.group;
        if let MemberChange::AddLearner { node, incarnation } = change {
            step.shared.may_add = false;
            // Before the first entry.
            let join = Join { term: self.raft.term().0, incarnation: incarnation.0 };
            let header = Header { shard: group.0, ..Header::new(Join::KIND, 0) };
            wire::frame(step.effects.peers.to(node.0), &header, |b| join.encode(b));
        }
        step.effects.notes.push(Note::ChangeAnswered { group, change, answer: Ok(index) });
    }

    /// A node keeps no replica of the group.
    pub fn on_absent(&mut self, node: NodeId, sent_at: Time) {
        self.raft.on_absent(node, sent_at);
    }

    /// Changes who belongs to the group.
    ///
    /// # Errors
    /// [`ChangeError`].
    pub fn on_change(
        &mut self,
        step: &mut Step<'_>,
        change: MemberChange,
    ) -> Result<Index, ChangeError> {
        let room = step.shared.proposed + MEMBERS_BYTES_MAX + ENTRY_ROOM_BYTES;
        if !step.shared.journal.has_own_room(room) {
            return Err(ChangeError::Busy);
        }
        let index = self.raft.change(change)?;
        assert!(index > self.applied, "what is proposed is still to be applied");
        step.take_room(MEMBERS_BYTES_MAX);
        Ok(index)
    }

    /// The node is about to stop: from now on this replica hands over whenever it leads.
    pub fn resign(&mut self) {
        self.resignations.get_or_insert(0);
    }

    /// Whether it leads, and is to hand over for that.
    pub(in crate::shard) fn is_to_resign(&self) -> bool {
        self.resignations.is_some_and(|tried| tried < RESIGNATIONS_MAX) && self.raft.is_leader()
    }

    /// Whether a stop is to wait: somebody is still to take over, or may need this replica's vote for it.
    pub(in crate::shard) fn awaits_heir(&self) -> bool {
        let has_others = self.raft.configuration().voters().any(|it| it.node != self.node);
        let is_between = self.resignations > Some(0) && self.raft.leader().is_none();
        (self.is_to_resign() && has_others) || self.raft.is_handing_over() || is_between
    }

    /// Records the replica's removal, and ends its backup. The leader state must have been deposed before. Returns the
    /// snapshot and the pages whose files are left to delete.
    pub(in crate::shard) fn end(mut self, step: &mut Step<'_>) -> (Option<Index>, Vec<u64>) {
        assert!(self.is_off_disk(), "what is on its way to the disk is waited for");
        self.end_backup(step);
        step.shared.journal.append(Record::Replica { group: self.group, replica: None });
        (Some(self.snapshots.durable()).filter(|index| *index > Index::ZERO), self.pages.filed())
    }
}
