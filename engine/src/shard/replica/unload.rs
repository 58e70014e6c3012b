//! Frees a follower's large, outdated state before the leader's snapshot arrives, so that the two
//! are never in memory together.
//!
//! 1. The follower ignores the snapshot's pieces, which the leader repeats, and saves a snapshot of
//!    its own.
//! 2. It *unloads*: it replaces its state with an empty one, and keeps its log and its applied
//!    index.
//! 3. Once the old state is freed, it receives and installs the leader's snapshot as usual.
//!
//! If a new leader continues the follower's log instead, the follower reloads the snapshot of step
//! 1 from its disk.
//!
//! A split's child is unloaded in the same way if its copy is outdated, and the node lacks the
//! memory for a second one.
//!
//! # Invariants
//!
//! - While the state is unloaded, the durable snapshot is at the applied index, and no entry is
//!   appended or applied.
//! - An unloaded replica still votes, but cannot win an election: its log lacks the committed entry
//!   at which the leader's snapshot ends, or it is a child that is not a member yet.

use super::Replica;
use super::state::{Restoring, State};
use crate::effects::SnapshotRead;
use crate::ids::{Index, Term};
use crate::machine::{Machine, Phase, Restored, Slice};
use crate::raft::{Configuration, Message};
use crate::shard::step::Step;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::peer::Snapshot;

/// The progress of reading the replica's own snapshot.
pub(super) struct Reload {
    restoring: Restoring,
    /// The pieces that were read and not decoded yet. An empty piece is the last.
    pieces: VecDeque<Vec<u8>>,
    has_begun: bool,
}

impl Replica {
    /// True while the replica has no state to apply entries to, or to read from.
    #[inline]
    pub fn is_unloaded(&self) -> bool {
        self.is_unloaded
    }

    /// True if a message must be treated as lost, because the state is being unloaded or reloaded.
    #[cold]
    pub(super) fn drops_for_unload(&mut self, step: &mut Step<'_>, message: &Message<'_>) -> bool {
        match message {
            Message::Snapshot(_) if self.is_unloaded => self.defers_pieces(),
            Message::Snapshot(piece) => self.advance_unload(step, piece),
            Message::Append(append)
                if append.term >= self.raft.term().0 && !append.entries.is_empty() =>
            {
                // Entries that continue this log could not be applied without the state.
                let previous = Index(append.prev_index);
                let continues = previous <= self.raft.commit()
                    || self.raft.log().term_at(previous) == Some(Term(append.prev_term));
                if continues {
                    self.begin_reload(step);
                }
                continues
            }
            _ => false,
        }
    }

    /// Takes the next step towards unloading the state, to make room for the snapshot that `piece`
    /// belongs to. Returns true if it did, and the piece must then be ignored. Returns false if the
    /// state stays in memory, because it is not outdated, is in use, or is small, or because Raft
    /// has found a conflict or is already receiving a snapshot.
    fn advance_unload(&mut self, step: &Step<'_>, piece: &Snapshot<'_>) -> bool {
        let State::Data(machine) = &self.state else { return false };

        if !self.is_outdated_by(piece) || self.is_in_split_or_backup(machine) {
            return false;
        }

        // In a conflict, a leader lacks entries that this replica has committed, so keep the state.
        let has_conflict = self.raft.conflict().is_some();
        if has_conflict || self.raft.receiving().is_some() {
            return false;
        }

        // A small state may stay in memory beside the one from the snapshot.
        if !step.shared.rooms.own.is_large(machine.footprint().state()) {
            return false;
        }

        self.save_or_unload();
        true
    }

    /// True if `piece` belongs to a snapshot of the current leader that ends beyond this replica's
    /// commit index, with an entry that this log lacks.
    fn is_outdated_by(&self, piece: &Snapshot<'_>) -> bool {
        let is_from_current_leader = piece.term == self.raft.term().0;
        let snapshot_index = Index(piece.index);
        is_from_current_leader
            && snapshot_index > self.raft.commit()
            && self.raft.log().term_at(snapshot_index) != Some(Term(piece.index_term))
    }

    /// True if a split or a backup uses the state.
    fn is_in_split_or_backup(&self, machine: &Machine) -> bool {
        let is_splitting =
            self.feeder.is_some() || self.is_forming() || machine.phase() != Phase::Serving;
        is_splitting || self.has_backup()
    }

    /// Takes the next step towards unloading a split's child whose copy the parent can no longer
    /// continue.
    pub fn unload_outdated_copy(&mut self) {
        let has_copy = self.is_forming() && self.applied > Index::ZERO && !self.is_unloaded;
        if has_copy
            && self.applied == self.raft.last_index()
            && self.raft.receiving().is_none()
            && self.state.machine().phase() != Phase::Frozen
        {
            self.save_or_unload();
        }
    }

    /// Unloads the state if it can be reloaded from the durable snapshot, and no other snapshot is
    /// on its way to the disk. Otherwise tries to start a snapshot, so that a later call can.
    fn save_or_unload(&mut self) {
        let is_saved = self.snapshots.durable() == self.applied && !self.has_damaged_snapshot();
        if is_saved && !self.snapshots.is_busy() {
            self.unloaded = self.state.machine().footprint();
            self.replace(State::Data(Box::new(Machine::new(self.machine_config))));
            self.is_unloaded = true;
        } else {
            self.make_snapshot();
        }
    }

    /// True if the pieces of a snapshot must be ignored, because the old state is still being
    /// freed, or is being reloaded.
    pub(super) fn defers_pieces(&self) -> bool {
        self.is_unloaded && (self.reload.is_some() || self.snapshots.is_freeing_state())
    }

    pub(super) fn begin_reload(&mut self, step: &mut Step<'_>) {
        if self.reload.is_none() && self.raft.receiving().is_none() && !self.snapshots.is_busy() {
            assert_eq!(self.snapshots.durable(), self.applied, "the disk has the unloaded state");
            let restoring = self.state.restore_begin(&self.machine_config);
            self.reload =
                Some(Box::new(Reload { restoring, pieces: VecDeque::new(), has_begun: false }));
            step.effects.reads.push(SnapshotRead::Whole(self.group, self.applied));
        }
    }

    /// Takes the next piece of the replica's own snapshot.
    pub fn on_snapshot_read(&mut self, piece: &[u8]) {
        let reload = self.reload.as_mut().expect("a replica is not removed while it reads");
        let is_first = !reload.has_begun;
        reload.has_begun = true;

        // Skip the Raft configuration, which lies within the first piece.
        let split = Configuration::split(piece).filter(|_| is_first);
        reload.pieces.push_back(split.map_or(piece, |(_, state)| state).to_vec());
    }

    pub(super) fn can_reload(&self) -> bool {
        self.reload.as_ref().is_some_and(|it| !it.pieces.is_empty())
    }

    pub(super) fn continue_reload(&mut self, step: &mut Step<'_>, slice: Slice) {
        const VERIFIED: &str = "this replica wrote the snapshot, and its checksum is verified";
        let Some(mut reload) = self.reload.take() else { return };

        // Feed the next piece only once the previous one is decoded.
        let restored = reload.restoring.slice(slice).expect(VERIFIED);
        if restored != Restored::More {
            let piece = reload.pieces.pop_front().expect("there is work");
            if piece.is_empty() {
                self.replace(reload.restoring.finish().expect(VERIFIED));
                return self.pages.reconcile(self.state.machine().bodies(), step.now);
            }
            reload.restoring.feed(&piece);
        }

        self.reload = Some(reload);
    }
}
