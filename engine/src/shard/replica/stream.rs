//! Sends a follower the leader's snapshot file, so that the leader needs no copy of a large state
//! in memory.
//!
//! Each piece that Raft sends is read from the disk first, which to Raft is a delay in the network.
//! If the file has been replaced or cannot be read, the offer is withdrawn, and Raft asks for
//! another snapshot.

use super::Replica;
use super::snapshots::Point;
use super::state::State;
use crate::effects::PieceRead;
use crate::raft::Body;
use crate::shard::step::Step;

/// A file that was sent this many times over is not used again: followers may be rejecting its
/// checksum.
const SENDS_MAX: u64 = 8;

#[derive(Default)]
pub(super) struct Stream {
    /// True while a follower waits for the next snapshot file.
    pub is_awaited: bool,
    /// The last snapshot that this replica wrote, and its size in bytes.
    file: Option<(Point, u64)>,
    sent_bytes: u64,
}

impl Stream {
    pub fn on_made(&mut self, point: Point, bytes: u64) {
        self.file = Some((point, bytes));
        self.sent_bytes = 0;
    }
}

impl Replica {
    /// Chooses the source of a snapshot for followers. Returns true for a file, which this either
    /// offers now or requests from the engine. Returns false for a snapshot in memory, which is
    /// left to the caller.
    pub(super) fn offer_file(&mut self, step: &mut Step<'_>) -> bool {
        // The meta shard's state is always sent from memory.
        let State::Data(machine) = &self.state else { return false };
        self.stream.is_awaited = false;

        // So is a small shard's, if the free memory is over twice the state of the whole node.
        let room = &step.shared.rooms.own;
        let shard_bytes = machine.footprint().state();
        let node_bytes = room.used.state();
        let is_small = !room.is_large(shard_bytes);
        let has_spare_memory = room.host.memory_free > 2 * node_bytes;
        if is_small && has_spare_memory {
            return false;
        }

        // Offer the last file if it is the durable snapshot, and the log has all later entries.
        let durable = self.snapshots.durable();
        let log_continues_file = durable.next() >= self.raft.log().first_index();
        if let Some(((index, term), bytes)) = self.stream.file
            && index == durable
            && log_continues_file
        {
            // The file replaces any earlier offer, so free all the snapshots in memory.
            self.raft.withdraw_offer();
            self.snapshots.retain_only(None, None);
            self.raft.on_snapshot_ready(step.now, index, term, bytes);
            return true;
        }

        // Use memory if a new file would be no newer than the durable snapshot.
        if self.applied <= durable {
            return false;
        }

        // Ask the engine for a new file.
        self.stream.is_awaited = true;
        step.shared.is_snapshot_awaited = true;
        true
    }

    /// Reports that the file of the durable snapshot is damaged. It is no longer sent, and the next
    /// snapshot replaces it.
    pub fn on_snapshot_damaged(&mut self) {
        self.snapshots.is_damaged = true;
        let durable = self.snapshots.durable();
        self.stream.file.take_if(|((index, _), _)| *index == durable);
        if !self.snapshots.is_in_memory() {
            self.raft.withdraw_offer();
        }
    }

    /// True from [`Replica::on_snapshot_damaged`] until another snapshot is durable.
    pub fn has_damaged_snapshot(&self) -> bool {
        self.snapshots.is_damaged
    }

    /// True if a follower waits for this replica to write a snapshot.
    pub fn is_snapshot_awaited(&self) -> bool {
        self.stream.is_awaited && self.raft.is_leader()
    }

    /// Sends a piece that was read from the snapshot file.
    pub fn on_piece_read(&mut self, step: &mut Step<'_>, read: &PieceRead, bytes: Option<&[u8]>) {
        let PieceRead { group, to, piece } = *read;
        if self.raft.offered() != Some(piece.index) || self.snapshots.is_in_memory() {
            return;
        }

        self.stream.sent_bytes += piece.length as u64;
        match bytes.filter(|_| self.stream.sent_bytes <= SENDS_MAX * piece.total) {
            Some(bytes) => {
                let out = step.effects.peers.to(to.0);
                super::codec::encode(group, &Body::Snapshot(piece), self.raft.log(), bytes, out);
            }
            None => {
                self.stream.file.take_if(|((index, _), _)| *index == piece.index);
                self.raft.withdraw_offer();
            }
        }
    }
}
