//! A backup that reads the shard's snapshot file, so that it needs no copy of the state in memory.
//!
//! The shard writes an ordinary snapshot, which becomes its durable one. The client's pieces are
//! read from that file one at a time, and the last is sent only if the checksum of all matches.
//!
//! The shard goes on making snapshots meanwhile. A file that one of them replaces is kept for the
//! backup, but only in spare disk space. Otherwise the backup ends, and the client begins the shard
//! again.

use super::{Backup, BackupState, IDLE_MAX, Snapshot};
use crate::budget::node::Shortage;
use crate::effects::{PieceRead, SnapshotRead};
use crate::ids::Index;
use crate::limits::SNAPSHOT_PIECE_BYTES_MAX;
use crate::raft::SnapshotPiece;
use crate::shard::replica::Replica;
use crate::shard::replica::snapshots::Point;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::vec::Vec;
use wire::message::BackupPiece;

/// The interval at which a backup repeats its request for a snapshot.
const ASK_EVERY: Duration = Duration::from_millis(50);

/// A backup's wait for its snapshot file.
pub(super) struct Saving {
    /// The lowest log index that the snapshot may have.
    from: Index,
    pub review_at: Time,
    /// The time at which the backup gives up, unless the shard is writing a snapshot by then.
    deadline: Time,
    /// The snapshot and the pages that it refers to, from its last piece until it is durable.
    written: Option<(SnapshotFile, Vec<u64>)>,
}

impl Saving {
    pub fn new(now: Time, from: Index) -> Saving {
        Saving { from, review_at: now, deadline: now + IDLE_MAX, written: None }
    }
}

/// The snapshot file of a backup.
pub(super) struct SnapshotFile {
    pub point: Point,
    pub total: u64,
    /// True if the shard has a newer snapshot, so that the file is only the backup's.
    pub is_replaced: bool,
    /// The checksum of the bytes that were written.
    written_sum: u32,
    /// The number of bytes that have been read without a gap, and their checksum.
    read_bytes: u64,
    read_sum: u32,
    is_reading: bool,
}

impl SnapshotFile {
    /// Adds a piece that was read. Returns false if it completes a file that differs from the one
    /// that was written.
    fn verify(&mut self, offset: u64, bytes: &[u8]) -> bool {
        if offset == self.read_bytes {
            self.read_sum = wire::crc::append(self.read_sum, bytes);
            self.read_bytes += bytes.len() as u64;
        }
        self.read_bytes < self.total || self.read_sum == self.written_sum
    }
}

impl Backup {
    fn file(&self) -> Option<&SnapshotFile> {
        match &self.state {
            BackupState::AwaitingFiles { snapshot: Snapshot::File(file), .. }
            | BackupState::Ready { snapshot: Snapshot::File(file), .. } => Some(file),
            _ => None,
        }
    }

    fn file_mut(&mut self) -> Option<&mut SnapshotFile> {
        match &mut self.state {
            BackupState::AwaitingFiles { snapshot: Snapshot::File(file), .. }
            | BackupState::Ready { snapshot: Snapshot::File(file), .. } => Some(file),
            _ => None,
        }
    }

    /// The offset in the snapshot that the client waits for, if it is past the page files.
    fn pending_snapshot_offset(&self) -> Option<u64> {
        let (_, offset) = self.files.pending_read?;
        offset.checked_sub(self.files.total_bytes())
    }
}

impl Replica {
    /// True if a backup waits for this replica to write a snapshot.
    pub fn is_backup_file_due(&self) -> bool {
        let state = self.backup.as_ref().map(|backup| &backup.state);
        matches!(state, Some(BackupState::Saving { saving: Saving { written: None, .. }, .. }))
    }

    /// The size of a replaced snapshot file that a backup still reads, in bytes.
    pub fn kept_backup_bytes(&self) -> u64 {
        let file = self.backup.as_ref().and_then(Backup::file);
        file.filter(|file| file.is_replaced).map_or(0, |file| file.total)
    }

    /// Asks the engine for a snapshot, and refuses the backup if none begins for too long.
    pub(super) fn request_backup_file(&mut self, step: &mut Step<'_>) {
        let Some(Backup { state: BackupState::Saving { caller, saving }, .. }) = &mut self.backup
        else {
            return;
        };

        saving.review_at = step.now + ASK_EVERY;
        if self.snapshots.is_busy() {
            saving.deadline = step.now + IDLE_MAX;
        } else if step.now < saving.deadline {
            step.shared.is_snapshot_awaited = true;
        } else {
            let why = "the leader's disk is busy with the snapshots that free its WAL. Retry, or write less";
            step.responder().busy(*caller, why);
            self.drop_backup(step);
        }
    }

    /// Notes a snapshot of `total` bytes with the checksum `sum`, which was begun for a backup and
    /// has been passed to the disk.
    pub(in crate::shard) fn on_backup_file_written(
        &mut self,
        point: Point,
        total: u64,
        sum: u32,
        pages: Vec<u64>,
    ) {
        // A snapshot that was begun for an earlier backup may be too old for this one.
        if let Some(Backup { state: BackupState::Saving { saving, .. }, .. }) = &mut self.backup
            && point.index >= saving.from
        {
            let file = SnapshotFile {
                point,
                total,
                is_replaced: false,
                written_sum: sum,
                read_bytes: 0,
                read_sum: 0,
                is_reading: false,
            };
            saving.written = Some((file, pages));
        }
    }

    /// Continues a backup that has waited for the snapshot at `point` to be durable.
    pub(in crate::shard) fn on_backup_file_durable(&mut self, step: &mut Step<'_>, point: Point) {
        if let Some(Backup { state: BackupState::Saving { caller, saving }, .. }) = &mut self.backup
            && let Some((file, pages)) = saving.written.take_if(|(file, _)| file.point == point)
        {
            let caller = *caller;
            self.on_backup_snapshot(step, caller, Snapshot::File(file), pages);
        }
    }

    /// Hands the replaced snapshot at `index` over to the backup that reads it, which then deletes
    /// the file. Returns false if no backup reads it.
    pub(in crate::shard) fn hand_file_to_backup(
        &mut self,
        step: &mut Step<'_>,
        index: Index,
    ) -> bool {
        let file = self.backup.as_mut().and_then(Backup::file_mut);
        let Some(file) = file.filter(|file| file.point.index == index) else { return false };

        file.is_replaced = true;
        if file.total >= step.shared.rooms.own.disk_spare() {
            self.end_backup(step);
        }
        true
    }

    /// Ends a backup whose replaced file takes space that writes need.
    pub(super) fn give_up_kept_file_if_short(&mut self, step: &mut Step<'_>) {
        if self.kept_backup_bytes() > 0 && step.shared.rooms.own.shortage.has(Shortage::DISK) {
            self.end_backup(step);
        }
    }

    /// Starts to read the piece of the snapshot that the client waits for, unless a read is in
    /// progress.
    pub(super) fn read_backup_piece(&mut self, step: &mut Step<'_>) {
        let Some(backup) = &mut self.backup else { return };
        let Some(offset) = backup.pending_snapshot_offset() else { return };
        let Some(file) = backup.file_mut().filter(|file| !file.is_reading) else { return };

        file.is_reading = true;
        let Point { index, term } = file.point;
        let length = (file.total - offset).min(SNAPSHOT_PIECE_BYTES_MAX as u64) as usize;
        let piece = SnapshotPiece {
            term,
            index,
            index_term: term,
            sent_at: 0,
            offset,
            length,
            total: file.total,
        };
        let read = PieceRead { group: self.group, to: None, piece };
        step.effects.reads.push(SnapshotRead::Piece(read));
    }

    /// Sends the client a piece that was read from the file. `bytes` is `None` if the read failed.
    pub(in crate::shard) fn on_backup_piece_read(
        &mut self,
        step: &mut Step<'_>,
        piece: &SnapshotPiece,
        bytes: Option<&[u8]>,
    ) {
        let Some(backup) = &mut self.backup else { return };
        let is_awaited = backup.pending_snapshot_offset() == Some(piece.offset);
        let file = backup.file_mut().filter(|it| it.is_reading && it.point.index == piece.index);
        let Some(file) = file else { return };

        file.is_reading = false;
        if !is_awaited {
            return self.read_backup_piece(step);
        }

        let Some(bytes) = bytes.filter(|bytes| file.verify(piece.offset, bytes)) else {
            // The client's next attempt writes a new file, which also replaces a damaged one.
            return self.end_backup(step);
        };
        let is_last = piece.offset + bytes.len() as u64 == file.total;

        let (caller, offset) = backup.files.pending_read.take().expect("the piece is awaited");
        step.responder()
            .reply(caller, BackupPiece::KIND, |b| BackupPiece { offset, bytes }.encode(b));
        if is_last {
            self.drop_backup(step);
        }
    }
}
