//! A shard's snapshot for a backup. The leader starts it, and keeps it while the client reads it: a
//! small one in memory, and a large one as the shard's [snapshot file](mod@file).
//!
//! # How it works
//!
//! 1. The client asks the leader, which waits as it does for a linearizable read (a read barrier).
//!    The applied state then includes everything that was committed when the request arrived.
//! 2. A snapshot of the applied state is made incrementally, as soon as no other snapshot is being
//!    made.
//! 3. The client reads the backup piece by piece. It is dropped after the last piece, or after
//!    [`IDLE_MAX`] without a request.
//!
//! Queue message bodies are stored in page files, outside the snapshot. The backup begins with the
//! page files that the snapshot refers to. They are read from disk one at a time.
//!
//! From step 2 on, leadership does not matter, because a snapshot's content never changes. A backup
//! has an id, so that a client can resume it after its connection breaks.
//!
//! # Cost
//!
//! The snapshot takes memory or disk space, so [`Engine`](crate::engine::Engine) allows one backup
//! at a time.

mod file;

use super::Replica;
use super::pages::FileWork;
use super::reads::ReadBarrier;
use super::snapshots::{OutgoingSnapshot, Point, SentFrom};
use crate::effects::Note;
use crate::ids::{Index, Term};
use crate::limits::{BACKUP_IDLE_MS_MAX, SNAPSHOT_PIECE_BYTES_MAX};
use crate::shard::clients::caller::Caller;
use crate::shard::clients::responder::Hint;
use crate::shard::step::Step;
use crate::time::{Duration, Time};
use alloc::string::String;
use alloc::vec::Vec;
use file::{Saving, SnapshotFile};
use wire::Code;
use wire::message::{BackupPiece, BackupReady};

const MIB: u64 = 1 << 20;
/// The time after which a backup that is not being read is dropped.
const IDLE_MAX: Duration = Duration::from_millis(BACKUP_IDLE_MS_MAX);
/// The retry delay, in milliseconds, sent to a client that requests a backup while another is in
/// progress.
const BUSY_RETRY_MS: u32 = 500;
/// The retry delay, in milliseconds, for a pending read of a file that a newer read replaces.
const REPLACED_READ_RETRY_MS: u32 = 5;

/// A snapshot for a backup.
pub(in crate::shard) struct Backup {
    id: [u8; 16],
    source: SentFrom,
    state: BackupState,
    files: BackupFiles,
}

/// The page files that precede the snapshot in a backup.
#[derive(Default)]
struct BackupFiles {
    /// The queue pages whose files are on disk so far, as
    /// `(page number, end offset of the file within the backup)`.
    ends: Vec<(u64, u64)>,
    /// The number and file contents of the queue page that the client is reading.
    open: Option<(u64, Vec<u8>)>,
    /// The caller that waits for a read from the disk, and the offset that it asked for. Only a
    /// backup that is `Ready` has one.
    pending_read: Option<(Caller, u64)>,
}

impl BackupFiles {
    fn total_bytes(&self) -> u64 {
        self.ends.last().map_or(0, |(_, end)| *end)
    }

    /// A backup begins with page files, back to back. Returns the page whose file contains byte
    /// `offset` of the backup, and the number of bytes from the offset to the end of that file.
    fn at(&self, offset: u64) -> Option<(u64, usize)> {
        let (page, end) = self.ends.get(self.ends.partition_point(|(_, end)| *end <= offset))?;
        Some((*page, (end - offset) as usize))
    }
}

/// A backup's complete snapshot.
enum Snapshot {
    Memory(OutgoingSnapshot),
    File(SnapshotFile),
}

impl Snapshot {
    fn point(&self) -> Point {
        match self {
            Snapshot::Memory(snapshot) => snapshot.point(),
            Snapshot::File(file) => file.point,
        }
    }

    fn total(&self) -> u64 {
        match self {
            Snapshot::Memory(snapshot) => snapshot.total(),
            Snapshot::File(file) => file.total,
        }
    }
}

enum BackupState {
    /// The backup waits for its read barrier.
    Asked { caller: Caller, barrier: ReadBarrier },
    /// The backup's snapshot is being made in memory, or will start once another has finished. It
    /// must cover at least log index `from`.
    Making { caller: Caller, from: Index },
    /// Like `Making`, for a snapshot file.
    Saving { caller: Caller, saving: Saving },
    /// The snapshot is complete, and the backup waits until these pages have been written to files.
    AwaitingFiles { caller: Caller, snapshot: Snapshot, pages: Vec<u64> },
    /// The backup can be read.
    Ready { snapshot: Snapshot, last_used_at: Time },
}

impl Backup {
    /// Handles a repeated request to begin this backup.
    fn resume(&mut self, step: &mut Step<'_>, caller: Caller, cache_bytes_max: u64) {
        match &mut self.state {
            BackupState::Asked { caller: waiting, .. }
            | BackupState::Making { caller: waiting, .. }
            | BackupState::Saving { caller: waiting, .. }
            | BackupState::AwaitingFiles { caller: waiting, .. } => {
                // A retry replaces the earlier request, which gets no reply.
                step.shared.conns.abandon(core::mem::replace(waiting, caller));
            }
            BackupState::Ready { snapshot, last_used_at } => {
                *last_used_at = step.now;
                reply_ready(step, caller, snapshot, &self.files, cache_bytes_max);
            }
        }
    }
}

impl Replica {
    /// True if a backup is in progress.
    pub fn has_backup(&self) -> bool {
        self.backup.is_some()
    }

    /// True if a backup is waiting for its snapshot to be made.
    pub(in crate::shard) fn is_backup_due(&self) -> bool {
        matches!(&self.backup, Some(Backup { state: BackupState::Making { .. }, .. }))
    }

    /// True if a backup waits for its read barrier.
    pub(in crate::shard) fn is_backup_asked(&self) -> bool {
        matches!(&self.backup, Some(Backup { state: BackupState::Asked { .. }, .. }))
    }

    /// The time at which a backup asks for its file again, or is dropped as idle.
    pub(in crate::shard) fn backup_wake_at(&self) -> Time {
        match self.backup.as_ref().map(|backup| &backup.state) {
            Some(BackupState::Ready { last_used_at, .. }) => *last_used_at + IDLE_MAX,
            Some(BackupState::Saving { saving, .. }) => saving.review_at,
            _ => Time::MAX,
        }
    }

    /// Starts a backup, or resumes the one with this id.
    pub fn on_backup_begin(&mut self, step: &mut Step<'_>, caller: Caller, id: [u8; 16]) {
        if let Some(backup) = &mut self.backup {
            if backup.id != id {
                return step.responder().error(caller, Code::Busy, Hint::retry(BUSY_RETRY_MS));
            }
            return backup.resume(step, caller, self.machine_config.cache_bytes_max);
        }

        // Only a leader can start a backup, and not while a split pauses the shard.
        let Some(barrier) = self.read_barrier(step) else {
            return self.redirect_to_leader(step, caller);
        };
        if self.state.is_paused() {
            return self.redirect_to_leader(step, caller);
        }

        let source = match self.backup_source(step) {
            Ok(source) => source,
            Err(why) => return step.responder().busy(caller, &why),
        };

        assert!(self.backup.is_none(), "a group has one backup at a time");
        self.backup = Some(Backup {
            id,
            source,
            state: BackupState::Asked { caller, barrier },
            files: BackupFiles::default(),
        });
    }

    /// Chooses where a backup's snapshot is kept, or explains why there is no room for it.
    fn backup_source(&self, step: &Step<'_>) -> Result<SentFrom, String> {
        let room = &step.shared.rooms.own;
        let bytes = self.footprint().state();
        let free = room.host.memory_free;

        // On a tight disk, the shard's next snapshot would end a backup that reads the file.
        let is_small = !room.is_large(bytes) && bytes <= free;
        let has_only_memory = room.disk_spare() <= bytes && 2 * bytes <= free;

        if !step.shared.wal.has_lost_files() {
            Ok(if is_small || has_only_memory { SentFrom::Memory } else { SentFrom::File })
        } else if bytes <= free {
            Ok(SentFrom::Memory)
        } else {
            Err(alloc::format!(
                "a backup of {} needs {} MiB of memory, because its leader's files were deleted, and {} MiB are free. Delete data that you do not need",
                self.group.shard_name(),
                bytes.div_ceil(MIB),
                free / MIB
            ))
        }
    }

    /// Answers a client's request for the piece of the backup at `offset`.
    pub fn on_backup_read(
        &mut self,
        step: &mut Step<'_>,
        caller: Caller,
        id: [u8; 16],
        offset: u64,
    ) {
        let Some(Backup { state: BackupState::Ready { snapshot, last_used_at }, files, .. }) =
            self.backup.as_mut().filter(|backup| backup.id == id)
        else {
            return step.responder().error(caller, Code::BackupGone, Hint::NONE);
        };
        *last_used_at = step.now;

        // A backup consists of the page files followed by the snapshot.
        let snapshot_offset = offset.checked_sub(files.total_bytes());
        if snapshot_offset.is_some_and(|it| it >= snapshot.total()) {
            return step.responder().error(caller, Code::BadMessage, Hint::NONE);
        }

        let (Snapshot::Memory(snapshot), Some(snapshot_offset)) = (snapshot, snapshot_offset)
        else {
            // The offset lies in a file, which may have to be read from disk, so the request
            // becomes pending. Only one can be pending, so an earlier one must retry.
            let earlier_read = files.pending_read.replace((caller, offset));
            if let Some((earlier_caller, _)) = earlier_read {
                let hint = Hint::retry(REPLACED_READ_RETRY_MS);
                step.responder().error(earlier_caller, Code::Busy, hint);
            }
            return self.advance_backup_pages(step);
        };

        let bytes = snapshot.piece_at(snapshot_offset).expect("a backup frees no piece");
        let piece_end = snapshot_offset + bytes.len() as u64;
        assert!(piece_end <= snapshot.total(), "a piece lies in its snapshot");
        let is_last = piece_end == snapshot.total();

        let piece = BackupPiece { offset, bytes };
        step.responder().reply(caller, BackupPiece::KIND, |b| piece.encode(b));
        if is_last {
            self.drop_backup(step);
        }
    }

    /// Starts a pending backup once its read barrier has passed, or drops a backup that has been
    /// idle for too long.
    pub(in crate::shard) fn advance_backup(&mut self, step: &mut Step<'_>) {
        if self.backup.is_some() {
            self.review_backup(step);
        }
    }

    #[cold]
    fn review_backup(&mut self, step: &mut Step<'_>) {
        let passed = self.barrier_test();
        let Some(Backup { state, source, .. }) = &mut self.backup else { return };
        if let BackupState::Asked { caller, barrier } = *state
            && passed(barrier)
        {
            let from = self.applied;
            *state = match source {
                SentFrom::Memory => BackupState::Making { caller, from },
                SentFrom::File => {
                    BackupState::Saving { caller, saving: Saving::new(step.now, from) }
                }
            };
        }

        match state {
            BackupState::Saving { .. } => self.request_backup_file(step),
            BackupState::Ready { last_used_at, .. } if step.now >= *last_used_at + IDLE_MAX => {
                self.drop_backup(step)
            }
            _ => self.give_up_kept_file_if_short(step),
        }
    }

    /// Attaches a finished snapshot to the backup in progress. Discards the snapshot if no backup
    /// can use it.
    pub(in crate::shard) fn backup_made(
        &mut self,
        step: &mut Step<'_>,
        snapshot: OutgoingSnapshot,
        pages: Vec<u64>,
    ) {
        let Some(backup) = &self.backup else { return self.snapshots.discard(snapshot) };
        let BackupState::Making { caller, from } = backup.state else {
            return self.snapshots.discard(snapshot);
        };
        if snapshot.index() < from {
            // Discard a snapshot that was begun for an earlier backup, because it is too old for
            // this one. The state remains `Making`, so a new snapshot will be started.
            return self.snapshots.discard(snapshot);
        }

        self.on_backup_snapshot(step, caller, Snapshot::Memory(snapshot), pages);
    }

    /// Goes on with the page files, now that the backup has its snapshot.
    fn on_backup_snapshot(
        &mut self,
        step: &mut Step<'_>,
        caller: Caller,
        snapshot: Snapshot,
        pages: Vec<u64>,
    ) {
        let (index, bytes) = (snapshot.point().index, snapshot.total());
        step.effects.notes.push(Note::BackupMade { group: self.group, index, bytes });

        let backup = self.backup.as_mut().expect("it has waited for the snapshot");
        backup.state = BackupState::AwaitingFiles { caller, snapshot, pages };
        self.advance_backup_pages(step);
    }

    /// Continues a backup that is waiting for files: either for all pages to be written, or for the
    /// file that the client has asked for to be read.
    pub(in crate::shard) fn advance_backup_pages(&mut self, step: &mut Step<'_>) {
        let Some(backup) = &self.backup else { return };
        match backup.state {
            BackupState::AwaitingFiles { .. } => self.lay_out_backup_files(step),
            BackupState::Ready { .. } => self.answer_from_backup_file(step),
            BackupState::Asked { .. } | BackupState::Making { .. } | BackupState::Saving { .. } => {
            }
        }
    }

    /// Gives each page file its place in the backup, in order, as far as the files are on disk.
    /// Replies `BackupReady` once all of them have a place.
    fn lay_out_backup_files(&mut self, step: &mut Step<'_>) {
        let Some(Backup { state, files, .. }) = &mut self.backup else { return };
        let BackupState::AwaitingFiles { caller, pages, .. } = state else { return };

        let remaining = &pages[files.ends.len()..];
        for &page in remaining {
            match self.pages.file_bytes(page) {
                Some(bytes) => files.ends.push((page, files.total_bytes() + u64::from(bytes))),
                // The page's file is not ready yet. A later call continues here.
                None if self.pages.has(page) => return,
                // This replica does not have the page at all.
                None => return self.end_backup(step),
            }
        }

        // Change the state to `Ready`. The placeholder only allows the snapshot to be moved out.
        let placeholder = BackupState::Making { caller: *caller, from: Index::ZERO };
        let awaiting = core::mem::replace(state, placeholder);
        if let BackupState::AwaitingFiles { caller, snapshot, .. } = awaiting {
            reply_ready(step, caller, &snapshot, files, self.machine_config.cache_bytes_max);
            *state = BackupState::Ready { snapshot, last_used_at: step.now };
        }
    }

    /// Answers the pending request for a piece of a file, if there is one. If that piece is not in
    /// memory, starts to read it instead, and the request stays pending.
    fn answer_from_backup_file(&mut self, step: &mut Step<'_>) {
        let Some(Backup { files, .. }) = &mut self.backup else { return };
        let Some((caller, offset)) = files.pending_read else { return };
        let Some((page, bytes_left)) = files.at(offset) else {
            return self.read_backup_piece(step);
        };
        let Some((_, file)) = files.open.as_ref().filter(|(open, _)| *open == page) else {
            return self.pages.read(step, self.group, page, FileWork::Lend);
        };

        // The piece starts `bytes_left` before the end of the file. A file that is too short for
        // that no longer matches the layout of the backup.
        let Some(from) = file.len().checked_sub(bytes_left) else { return self.end_backup(step) };
        assert!(bytes_left > 0, "a backup goes on with each piece");
        let length = bytes_left.min(SNAPSHOT_PIECE_BYTES_MAX);
        let piece = BackupPiece { offset, bytes: &file[from..][..length] };
        step.responder().reply(caller, BackupPiece::KIND, |b| piece.encode(b));
        files.pending_read = None;
    }

    /// Keeps a copy of a page file that was just read, if the backup client's pending request is
    /// for a piece of that file.
    pub(in crate::shard) fn back_up_file(&mut self, page: u64, file: &[u8]) {
        if let Some(Backup { files, .. }) = &mut self.backup
            && let Some((_, offset)) = files.pending_read
            && files.at(offset).is_some_and(|(asked, _)| asked == page)
        {
            files.open = Some((page, file.to_vec()));
        }
    }

    /// Refuses a backup that still waits for its read barrier, because this replica no longer
    /// leads.
    pub(in crate::shard) fn refuse_backup(&mut self, step: &mut Step<'_>) {
        if let Some(Backup { state: BackupState::Asked { caller, .. }, .. }) = self.backup {
            step.responder().error(caller, Code::Unavailable, Hint::retry(20));
            self.backup = None;
        }
    }

    /// Drops this shard's snapshot for backup `id`, if there is one. A backup reads one shard at a
    /// time, so this is called when it asks for another shard's snapshot.
    pub fn forget_backup(&mut self, step: &mut Step<'_>, id: [u8; 16]) {
        if self.backup.as_ref().is_some_and(|backup| backup.id == id) {
            self.end_backup(step);
        }
    }

    /// Aborts the backup, for example because the replica is removed, or a page is damaged or
    /// replaced.
    pub(in crate::shard) fn end_backup(&mut self, step: &mut Step<'_>) {
        self.refuse_backup(step);
        if let Some(Backup {
            state:
                BackupState::Making { caller, .. }
                | BackupState::Saving { caller, .. }
                | BackupState::AwaitingFiles { caller, .. },
            ..
        }) = self.backup
        {
            step.responder().error(caller, Code::Unavailable, Hint::retry(20));
        }
        self.drop_backup(step);
    }

    fn drop_backup(&mut self, step: &mut Step<'_>) {
        let Some(Backup { state, files, .. }) = self.backup.take() else { return };
        if let Some((caller, _)) = files.pending_read {
            step.responder().error(caller, Code::BackupGone, Hint::NONE);
        }

        let (BackupState::Ready { snapshot, .. } | BackupState::AwaitingFiles { snapshot, .. }) =
            state
        else {
            return;
        };
        match snapshot {
            Snapshot::Memory(snapshot) => self.snapshots.discard(snapshot),
            Snapshot::File(file) if file.is_replaced => {
                step.effects.drops.push((self.group, file.point.index));
            }
            Snapshot::File(_) => {}
        }
    }
}

/// Tells the client that the backup's snapshot is ready to be read.
fn reply_ready(
    step: &mut Step<'_>,
    caller: Caller,
    snapshot: &Snapshot,
    files: &BackupFiles,
    cache_bytes_max: u64,
) {
    let Point { index: Index(index), term: Term(term) } = snapshot.point();
    let total = files.total_bytes() + snapshot.total();
    let ready = BackupReady { index, term, total, cache_bytes_max };
    step.responder().reply(caller, BackupReady::KIND, |b| ready.encode(b));
}
