//! Sends a follower the leader's snapshot file, so that the leader needs no copy of a large state
//! in memory.
//!
//! Each piece that Raft sends is read from the disk first, which to Raft is a delay in the network.
//! If the file has been replaced or cannot be read, the offer is withdrawn, and Raft asks for
//! another snapshot.

use super::snapshots::{Point, SentFrom};
use super::state::State;
use super::{Replica, codec};
use crate::effects::PieceRead;
use crate::raft::Body;
use crate::shard::step::Step;
use alloc::vec::Vec;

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
    /// Chooses the source of a snapshot for followers. A file is either offered now, or requested
    /// from the engine. A snapshot in memory is left to the caller.
    pub(super) fn offer_file(&mut self, step: &mut Step<'_>) -> SentFrom {
        // The meta shard's state is always sent from memory.
        let State::Data(machine) = &self.state else { return SentFrom::Memory };
        self.stream.is_awaited = false;

        if can_afford_copy(step, machine.footprint().state()) {
            SentFrom::Memory
        } else if let Some((point, bytes)) = self.sendable_file() {
            self.offer_existing_file(step, point, bytes);
            SentFrom::File
        } else if self.applied > self.snapshots.durable() {
            self.request_new_file(step);
            SentFrom::File
        } else {
            // A new file would be no newer than the durable snapshot.
            SentFrom::Memory
        }
    }

    /// Returns the point and size of the last file written, if it is the durable snapshot and the
    /// log has all later entries.
    fn sendable_file(&self) -> Option<(Point, u64)> {
        let durable = self.snapshots.durable();
        let has_later_entries = durable.next() >= self.raft.log().first_index();
        self.stream.file.filter(|(point, _)| point.index == durable && has_later_entries)
    }

    /// Offers a file in place of any earlier offer, and frees the snapshots that are being sent or
    /// received.
    fn offer_existing_file(&mut self, step: &Step<'_>, point: Point, bytes: u64) {
        let Point { index, term } = point;
        self.raft.withdraw_offer();
        self.snapshots.retain_only(None, None);
        self.raft.on_snapshot_ready(step.now, index, term, bytes);
    }

    /// Asks the engine for a new snapshot file, and notes that followers wait for it.
    fn request_new_file(&mut self, step: &mut Step<'_>) {
        self.stream.is_awaited = true;
        step.shared.is_snapshot_awaited = true;
    }

    /// Ends the followers' wait for a file, now that a new one is durable. Offers that file if this
    /// replica still leads.
    pub(super) fn end_wait_for_file(&mut self, step: &mut Step<'_>) {
        if self.is_snapshot_awaited() {
            self.offer_file(step);
        }

        // Stop waiting in any case, even if `offer_file` asked for another file because the log
        // lacks entries after this one. Raft asks again if a follower still needs a snapshot.
        self.stream.is_awaited = false;
    }

    /// Reports that the file of the durable snapshot is damaged. It is no longer sent, and the next
    /// snapshot replaces it.
    pub fn on_snapshot_damaged(&mut self) {
        self.snapshots.is_damaged = true;
        let durable = self.snapshots.durable();
        self.stream.file.take_if(|(point, _)| point.index == durable);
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
        let Some(to) = to else { return self.on_backup_piece_read(step, &piece, bytes) };
        if self.raft.offered() != Some(piece.index) || self.snapshots.is_in_memory() {
            return;
        }

        self.stream.sent_bytes += piece.length as u64;
        match bytes.filter(|_| self.stream.sent_bytes <= SENDS_MAX * piece.total) {
            Some(bytes) => {
                let mut frame = Vec::new();
                codec::encode(group, &Body::Snapshot(piece), self.raft.log(), bytes, &mut frame);
                self.send_for_catching_up(step, to, frame);
            }
            None => {
                self.stream.file.take_if(|(point, _)| point.index == piece.index);
                self.raft.withdraw_offer();
            }
        }
    }
}

/// True if a state of `shard_bytes` may be copied in memory: the shard is small, and the free
/// memory is over twice the state of the whole node.
fn can_afford_copy(step: &Step<'_>, shard_bytes: u64) -> bool {
    let room = &step.shared.rooms.own;
    let node_bytes = room.used.state();
    !room.is_large(shard_bytes) && room.host.memory_free > 2 * node_bytes
}
