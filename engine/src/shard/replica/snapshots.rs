//! A shard's snapshots: making them, sending them to followers, and installing the leader's.
//!
//! A snapshot replaces a prefix of the log in three steps, each of which waits for the one before:
//!
//! 1. Its file is on disk (`Input::SnapshotSaved`), and so are the [pages](super::pages) of message
//!    bodies that it refers to.
//! 2. Its WAL record is durable.
//! 3. The log prefix and the older snapshot file are freed.
//!
//! After a crash at any point, recovery finds either the old snapshot with its log, or the new one
//! with its log.
//!
//! Long work is divided into bounded *slices*. One runs in each event loop iteration, after the
//! iteration's replies ([`Replica::work`]):
//!
//! - A snapshot captures the applied state as of the snapshot's start. It is passed to the disk
//!   piece by piece while it is made. A small snapshot for followers stays in memory until none of
//!   them needs it, and a large one is [read from its file](super::stream).
//! - A snapshot received from the leader is decoded into a second state machine. Each piece goes to
//!   the disk, and leaves memory, once it is decoded. The new state machine then replaces the old
//!   one, which is also freed in slices. A large old state is [freed beforehand](super::unload).
//!
//! One snapshot is made at a time. Followers that need another one meanwhile are served next,
//! before a [backup](super::backup) or the new shard of a split. A request to compact the log
//! (`make_snapshot`) is not queued, and must be repeated later. At most one snapshot is being
//! written to disk.

use super::Replica;
use super::state::{Restoring, State, Unreadable};
use crate::effects::{Note, SnapshotPart};
use crate::ids::{Index, Position, Term};
use crate::limits::SNAPSHOT_PIECE_BYTES_MAX;
use crate::machine::{self, Checksum, Restored, Slice, SliceProgress};
use crate::raft::{Body, Configuration, Install};
use crate::shard::step::Step;
use crate::wal::Record;
use alloc::borrow::Cow;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The size of every piece of a snapshot except the last, in bytes.
const PIECE: usize = SNAPSHOT_PIECE_BYTES_MAX;
/// The number of discarded snapshot pieces that one slice of background work frees.
const PIECES_FREED: usize = 2;

/// The index and term of the last entry that a snapshot includes.
pub type Point = (Index, Term);

/// The snapshots of one group.
pub struct Snapshots {
    /// The newest snapshot whose WAL record is durable.
    durable: Point,
    /// True if the file of that snapshot is damaged.
    pub(super) is_damaged: bool,
    /// The snapshot that is being made.
    making: Option<Making>,
    /// True if a snapshot for followers must be started after the snapshot in progress is finished.
    is_wanted_by_followers: bool,
    /// The snapshot that is being written to disk.
    saving: Option<Saving>,
    /// A snapshot that is on disk but whose WAL record is not durable yet, with that record's
    /// position.
    recording: Option<(Point, Position)>,
    /// The snapshot that is offered to followers.
    outgoing: Option<OutgoingSnapshot>,
    /// The snapshot that is being received from the leader.
    incoming: Option<IncomingSnapshot>,
    /// The snapshot from the leader that is being decoded, which is the first step of installing
    /// it.
    decoding: Option<Decoding>,
    /// Snapshot pieces and state machines that are no longer needed. They are freed incrementally.
    discarded: Vec<Vec<u8>>,
    replaced: Vec<State>,
}

/// The source of a snapshot for followers.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SentFrom {
    File,
    Memory,
}

/// The purpose of the snapshot that is being made.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Goal {
    Disk,
    Followers,
    Backup,
    /// The snapshot seeds the child shard of a split.
    Seed,
}

/// The properties of a new snapshot that depend on its goal.
struct Plan {
    point: Point,
    /// True if another replica will start from the snapshot.
    initializes_replica: bool,
}

struct Making {
    goal: Goal,
    /// The last log entry that the snapshot includes, or `None` until the snapshot has begun.
    point: Option<Point>,
    /// The complete pieces. Empty in a snapshot for the disk, whose pieces are written out at once.
    pieces: Vec<Vec<u8>>,
    /// The piece that is being filled.
    piece: Vec<u8>,
    /// The total size of the snapshot pieces completed so far, in bytes.
    cut_bytes: u64,
    /// For a backup: the pages that the snapshot refers to.
    pages: Vec<u64>,
}

struct Saving {
    point: Point,
    /// For a snapshot received from the leader: the members and state to install once the snapshot
    /// is on disk.
    installs: Option<(Configuration, State)>,
    /// True once the snapshot file is on disk, and only the queue pages that it refers to remain to
    /// be saved.
    is_written: bool,
}

/// A snapshot in memory, to be read piece by piece.
pub(in crate::shard) struct OutgoingSnapshot {
    point: Point,
    /// The snapshot's bytes. All pieces except the last have the same size.
    pieces: Vec<Vec<u8>>,
    total: u64,
}

struct IncomingSnapshot {
    point: Point,
    /// The size of the whole snapshot, in bytes. Raft restarts the transfer if a piece has another.
    total: u64,
    received: u64,
    /// The Raft configuration, decoded from the start of the first piece.
    configuration: Option<Configuration>,
    /// The checksum of the bytes that follow the Raft configuration.
    sum: Checksum,
    pieces: Vec<Vec<u8>>,
}

impl IncomingSnapshot {
    /// Creates the snapshot that `install` belongs to, as yet without pieces.
    fn new(install: &Install) -> IncomingSnapshot {
        IncomingSnapshot {
            point: (install.index, install.term),
            total: install.total,
            received: 0,
            configuration: None,
            sum: Checksum::default(),
            pieces: Vec::new(),
        }
    }

    /// Stores the next piece, and adds it to the checksum.
    fn append(&mut self, install: &Install, piece: &[u8]) {
        let point = (install.index, install.term);
        assert_eq!(self.point, point, "consensus accepts the pieces of one snapshot in order");
        assert_eq!(self.received, install.offset, "pieces follow each other");

        // The first piece starts with the Raft configuration, which the checksum does not cover.
        if install.offset == 0
            && let Some((configuration, state_bytes)) = Configuration::split(piece)
        {
            self.configuration = Some(configuration);
            self.sum.add(state_bytes);
        } else {
            self.sum.add(piece);
        }

        self.pieces.push(piece.to_vec());
        self.received += piece.len() as u64;
        assert!(self.received <= install.total, "pieces end where the whole does");
    }
}

/// A complete snapshot from the leader, while it is decoded into a second state machine.
struct Decoding {
    point: Point,
    configuration: Configuration,
    restoring: Restoring,
    /// The pieces that have not been fed to the restore yet.
    unread: VecDeque<Vec<u8>>,
    /// The piece that was fed last. It is held back, so that the file is completed only if the
    /// state is usable.
    last_fed: Vec<u8>,
    /// The size of the earlier pieces, which have been passed to the disk, in bytes.
    saved_bytes: u64,
}

impl Snapshots {
    /// Creates a shard's snapshot state. `durable` is the snapshot that the WAL records.
    pub fn new(durable: Point) -> Snapshots {
        Snapshots {
            durable,
            is_damaged: false,
            making: None,
            is_wanted_by_followers: false,
            saving: None,
            recording: None,
            outgoing: None,
            incoming: None,
            decoding: None,
            discarded: Vec::new(),
            replaced: Vec::new(),
        }
    }

    /// Returns the last index that the durable snapshot covers. WAL entries up to this index are no
    /// longer needed.
    pub fn durable(&self) -> Index {
        let (index, _) = self.durable;
        index
    }

    /// True if a snapshot that will be stored on disk is being built, decoded, written to its
    /// file, or recorded in the WAL.
    pub fn is_busy(&self) -> bool {
        let making = self.making.as_ref().is_some_and(|making| making.goal == Goal::Disk);
        making || self.decoding.is_some() || self.saving.is_some() || self.recording.is_some()
    }

    /// True if a snapshot is being made to initialize the child shard of a split.
    pub fn is_seeding(&self) -> bool {
        self.making.as_ref().is_some_and(|making| making.goal == Goal::Seed)
    }

    /// The state from the leader's snapshot, once it is decoded and until it replaces the current
    /// one.
    pub(super) fn arriving(&self) -> Option<&State> {
        self.saving.as_ref()?.installs.as_ref().map(|(_, state)| state)
    }

    /// True until a replaced state machine has been freed.
    pub fn is_freeing_state(&self) -> bool {
        !self.replaced.is_empty()
    }

    /// True if a snapshot's WAL record is not durable yet.
    pub fn awaits_sync(&self) -> bool {
        self.recording.is_some()
    }

    /// True if a snapshot is being made, decoded or freed, all of which happen in slices.
    pub fn has_work(&self) -> bool {
        let making = self.making.is_some();
        let decoding = self.decoding.is_some();
        let discarded = !self.replaced.is_empty() || !self.discarded.is_empty();
        making || self.is_wanted_by_followers || decoding || discarded
    }

    /// Frees the in-memory snapshots that Raft no longer uses. `offered` is the snapshot that Raft
    /// is offering to followers, and `receiving` is the one that it is receiving from the leader.
    /// Those two are kept.
    pub fn retain_only(&mut self, offered: Option<Index>, receiving: Option<Point>) {
        if offered.is_none()
            && let Some(outgoing) = self.outgoing.take()
        {
            self.discard(outgoing);
        }
        if let Some(incoming) = self.incoming.take_if(|it| Some(it.point) != receiving) {
            self.discarded.extend(incoming.pieces);
        }
    }

    /// True if a snapshot for a follower, or from the leader, is in memory.
    #[inline]
    pub fn is_in_transit(&self) -> bool {
        self.outgoing.is_some() || self.incoming.is_some()
    }

    /// True if the snapshot that is offered to followers is in memory, and not in a file.
    pub fn is_in_memory(&self) -> bool {
        self.outgoing.is_some()
    }

    /// Returns the memory used by outgoing and incoming snapshots, in bytes.
    pub fn kept_bytes(&self) -> u64 {
        let outgoing = self.outgoing.as_ref().map_or(0, |it| it.total);
        let incoming = self.incoming.as_ref().map_or(0, |it| it.received);
        outgoing + incoming
    }

    /// Queues a snapshot that is no longer needed, so that its memory is freed incrementally.
    pub(in crate::shard) fn discard(&mut self, outgoing: OutgoingSnapshot) {
        self.discarded.extend(outgoing.pieces);
    }

    fn make(&mut self, goal: Goal) {
        assert!(self.making.is_none(), "one snapshot is made at a time");
        self.making = Some(Making {
            goal,
            point: None,
            pieces: Vec::new(),
            piece: Vec::new(),
            cut_bytes: 0,
            pages: Vec::new(),
        });
    }

    /// Frees a bounded portion of the discarded snapshot pieces and state machines.
    fn free(&mut self, slice: Slice) {
        if !self.discarded.is_empty() {
            self.discarded.truncate(self.discarded.len().saturating_sub(PIECES_FREED));
        } else if let Some(state) = self.replaced.last_mut() {
            let progress = state.free_slice(slice);
            if progress == SliceProgress::Done {
                self.replaced.pop();
            }
        }
    }
}

impl Making {
    /// Removes the complete pieces from the buffer `piece`, and returns each with its offset in the
    /// snapshot. If `progress` is `Done`, also returns the final piece, which may be shorter.
    fn cut(&mut self, progress: SliceProgress) -> Vec<(u64, Vec<u8>)> {
        // Leave the last byte in the buffer, so that the final piece is never empty.
        let rest = (self.piece.len().saturating_sub(1) / PIECE) * PIECE;

        // Copy the pieces, because a large row can make the buffer take twice the memory that a
        // piece needs.
        let mut cut = Vec::from_iter(self.piece[..rest].chunks(PIECE).map(|it| (0, it.to_vec())));
        self.piece.drain(..rest);
        if progress == SliceProgress::Done {
            cut.push((0, core::mem::take(&mut self.piece)));
        }

        for (offset, piece) in &mut cut {
            *offset = self.cut_bytes;
            self.cut_bytes += piece.len() as u64;
        }
        cut
    }
}

impl OutgoingSnapshot {
    /// The last entry that the snapshot includes.
    pub(in crate::shard) fn point(&self) -> Point {
        self.point
    }

    /// The index of the last entry that the snapshot includes.
    pub(in crate::shard) fn index(&self) -> Index {
        let (index, _) = self.point;
        index
    }

    /// The snapshot's size, in bytes.
    pub(in crate::shard) fn total(&self) -> u64 {
        self.total
    }

    /// Returns the bytes from `offset` to the end of the piece that contains it, or `None` if
    /// `offset` is past the end of the snapshot or that piece was freed.
    pub(in crate::shard) fn piece_at(&self, offset: u64) -> Option<&[u8]> {
        let offset = usize::try_from(offset).ok()?;
        self.pieces.get(offset / PIECE)?.get(offset % PIECE..).filter(|bytes| !bytes.is_empty())
    }

    /// Frees the pieces before the one that contains `offset`.
    pub(in crate::shard) fn free_before(&mut self, offset: u64) {
        let before = self.pieces.iter_mut().take((offset / PIECE as u64) as usize);
        for piece in before.rev().take_while(|piece| !piece.is_empty()) {
            *piece = Vec::new();
        }
    }

    /// Returns the snapshot's bytes in `range`.
    fn read(&self, range: core::ops::Range<usize>) -> Cow<'_, [u8]> {
        assert!(range.end as u64 <= self.total, "a piece lies in its snapshot");
        let at = range.start / PIECE;
        let from = range.start % PIECE;
        let end = from + range.len();
        if let Some(bytes) = self.pieces[at].get(from..end) {
            return Cow::Borrowed(bytes);
        }

        // The range spans several pieces, so it must be copied.
        let pieces = self.pieces[at..].iter().flatten();
        Cow::Owned(pieces.skip(from).take(range.len()).copied().collect())
    }
}

impl Replica {
    /// Starts a snapshot of the applied state, so that the WAL can free older entries. False if the
    /// last snapshot has that state and is intact, or if one is in progress.
    pub fn make_snapshot(&mut self) -> bool {
        let is_needed = self.applied > self.snapshots.durable() || self.snapshots.is_damaged;
        let is_busy = self.snapshots.is_busy() || self.snapshots.making.is_some();
        if !is_needed || self.is_unloaded || is_busy {
            return false;
        }

        self.snapshots.make(Goal::Disk);
        true
    }

    /// True if `work` has background work to do.
    pub fn has_work(&self) -> bool {
        self.snapshots.has_work()
            || self.can_reload()
            || self.is_compacting
            || self.is_seed_due()
            || self.is_backup_due()
            || self.checks.is_running()
    }

    /// Does one slice of the replica's background work. The first of these jobs that is due runs:
    ///
    /// 1. Continue the hash of the state, or the snapshot that is being made.
    /// 2. Start a snapshot for followers, for a backup, or for the child of a split.
    /// 3. Decode the leader's snapshot, or reload this replica's own after an unload.
    /// 4. Compact the cache.
    /// 5. Free discarded snapshot pieces and state machines.
    pub fn work(&mut self, step: &mut Step<'_>, slice: Slice) {
        // No snapshot can begin while a hash or another snapshot is being made, so those two
        // come first.
        if self.checks.is_running() {
            self.continue_check(step, slice);
        } else if self.snapshots.making.is_some() {
            self.continue_making(step, slice);
        } else if self.snapshots.is_wanted_by_followers {
            self.snapshots.is_wanted_by_followers = false;
            if self.raft.is_leader() {
                self.snapshots.make(Goal::Followers);
            }
        } else if self.is_backup_due() {
            self.snapshots.make(Goal::Backup);
        } else if self.is_seed_due() {
            self.snapshots.make(Goal::Seed);
        } else if self.snapshots.decoding.is_some() {
            self.continue_decoding(step, slice);
        } else if self.can_reload() {
            self.continue_reload(step, slice);
        } else if self.is_compacting
            && let State::Data(machine) = &mut self.state
        {
            let may_use_more_memory = !step.shared.rooms.own.is_exhausted();
            let has_more_to_compact = machine.compact(slice.bytes, may_use_more_memory);
            self.is_compacting = has_more_to_compact;
        } else {
            self.snapshots.free(slice);
        }
    }

    /// Makes the next slice of the snapshot in progress. Complete pieces go to the disk or stay in
    /// memory, depending on the snapshot's goal.
    fn continue_making(&mut self, step: &mut Step<'_>, slice: Slice) {
        let Some(mut making) = self.snapshots.making.take() else { return };
        let (point, progress) = match making.point {
            Some(point) => (point, self.state.snapshot_slice(slice, &mut making.piece)),
            // This is the first slice.
            None => match self.begin_making(&mut making) {
                Some(begun) => begun,
                // The snapshot cannot begin, and is dropped.
                None => return,
            },
        };

        for (offset, bytes) in making.cut(progress) {
            match making.goal {
                Goal::Followers | Goal::Backup | Goal::Seed => making.pieces.push(bytes),
                Goal::Disk => {
                    // `cut_bytes` already counts all the pieces of this loop.
                    let piece_end = offset + bytes.len() as u64;
                    let is_last = progress == SliceProgress::Done && piece_end == making.cut_bytes;
                    self.save(step, point, offset, bytes, is_last);
                }
            }
        }

        match progress {
            SliceProgress::More => self.snapshots.making = Some(making),
            SliceProgress::Done => self.finish_making(step, making, point),
        }
    }

    /// Passes a complete snapshot on to whatever it was made for.
    fn finish_making(&mut self, step: &mut Step<'_>, making: Making, point: Point) {
        let Making { goal, pieces, cut_bytes: total, pages, .. } = making;
        let snapshot = OutgoingSnapshot { point, pieces, total };

        match goal {
            Goal::Disk => self.made(step, point, total),
            Goal::Backup => self.backup_made(step, snapshot, pages),
            Goal::Seed => self.seed_made(snapshot),
            Goal::Followers => {
                let (index, term) = point;
                self.raft.on_snapshot_ready(step.now, index, term, total);
                if self.raft.offered() != Some(index) {
                    // No follower needs the snapshot any more.
                    return self.snapshots.discard(snapshot);
                }
                if let Some(older) = self.snapshots.outgoing.replace(snapshot) {
                    self.snapshots.discard(older);
                }
            }
        }
    }

    /// Starts the snapshot from the applied state. Returns its index and term, and whether its
    /// first bytes already complete it. Returns `None` if the log no longer has the applied entry's
    /// term, or if the snapshot was for a split's child that no longer needs it.
    fn begin_making(&mut self, making: &mut Making) -> Option<(Point, SliceProgress)> {
        let applied_point = (self.applied, self.raft.log().term_at(self.applied)?);
        let Plan { point, initializes_replica } = self.prepare_for_goal(making, applied_point)?;
        making.point = Some(point);

        // A snapshot consists of the Raft configuration followed by the state. One that initializes
        // another replica also includes the recent cache changes, so that watches can continue.
        self.raft.log().configuration_at(self.applied).encode(&mut making.piece);
        let progress = match &mut self.state {
            State::Data(machine) if initializes_replica => {
                machine.seed_begin(&mut making.piece);
                SliceProgress::More
            }
            state => state.snapshot_begin(&mut making.piece),
        };
        Some((point, progress))
    }

    /// Prepares what the goal of a new snapshot needs. Returns `None` if the snapshot was for a
    /// split's child that no longer needs it.
    fn prepare_for_goal(&mut self, making: &mut Making, applied_point: Point) -> Option<Plan> {
        let plan = match making.goal {
            Goal::Followers => {
                self.keep_later_entries_for_followers();
                Plan { point: applied_point, initializes_replica: true }
            }
            Goal::Disk => {
                // If followers wait for a snapshot file, this one serves them too.
                let serves_followers = self.is_snapshot_awaited();
                if serves_followers {
                    self.keep_later_entries_for_followers();
                }
                self.request_page_files(making);
                Plan { point: applied_point, initializes_replica: serves_followers }
            }
            Goal::Backup => {
                self.request_page_files(making);
                Plan { point: applied_point, initializes_replica: false }
            }
            Goal::Seed => {
                // If the split has already frozen the shard, the point is its `SPLIT` entry.
                let seed_point = self.begin_seed(applied_point)?;
                Plan { point: seed_point, initializes_replica: true }
            }
        };
        Some(plan)
    }

    /// Has Raft keep the entries after the snapshot that begins now, because followers need those
    /// too.
    fn keep_later_entries_for_followers(&mut self) {
        self.raft.on_snapshot_begun(self.applied);
    }

    /// Has all sealed pages written to their files, because the snapshot refers to them. A backup
    /// includes those files, so they are also listed, and kept unchanged until it ends.
    fn request_page_files(&mut self, making: &mut Making) {
        let Some(bodies) = self.state.bodies() else { return };
        self.pages.save_below(bodies.open_page());
        if making.goal == Goal::Backup {
            making.pages = bodies.pages_from(0).collect();
            self.pages.backup_below = bodies.open_page();
        }
    }

    /// Notes that all pieces of a snapshot have been passed to the disk.
    fn made(&mut self, step: &mut Step<'_>, point: Point, bytes: u64) {
        let (index, _) = point;
        step.effects.notes.push(Note::SnapshotMade { group: self.group, index, bytes });
        assert!(self.snapshots.saving.is_none(), "one snapshot is saved at a time");
        assert!(bytes > 0, "a snapshot has bytes");
        self.stream.on_made(point, bytes);
        self.snapshots.saving = Some(Saving { point, installs: None, is_written: false });
    }

    fn save(&self, step: &mut Step<'_>, point: Point, offset: u64, bytes: Vec<u8>, last: bool) {
        let group = self.group;
        let (index, term) = point;
        assert!(!bytes.is_empty(), "a part has bytes");
        step.shared.rooms.written_bytes += bytes.len() as u64;
        step.effects.saves.push(SnapshotPart { group, index, term, offset, bytes, last });
    }

    /// True while a snapshot is being built or written to disk.
    pub fn is_snapshotting(&self) -> bool {
        self.snapshots.is_busy() && !self.awaits_pages()
    }

    /// True if the leader's snapshot is on disk and its pages are being fetched. The fetch may take
    /// minutes.
    fn awaits_pages(&self) -> bool {
        let saving = self.snapshots.saving.as_ref();
        saving.is_some_and(|it| it.is_written && it.installs.is_some()) && !self.pages.is_whole()
    }

    /// True if no snapshot or page of this replica has disk work in progress.
    pub fn is_disk_idle(&self) -> bool {
        !self.snapshots.is_busy() && !self.pages.is_busy() && self.reload.is_none()
    }

    /// Lets the WAL free its oldest segment, which still has this replica's entries `first..=last`.
    /// If `first` is applied, this starts a snapshot. Otherwise it copies the entries to the end of
    /// the WAL. Returns true if a snapshot was started.
    pub fn unpin(&mut self, step: &mut Step<'_>, first: Index, last: Index) -> bool {
        if first <= self.applied {
            // If a snapshot from the leader is still waiting for its pages, abandon it, because it
            // blocks `make_snapshot`. Fetching the pages can take minutes, and meanwhile the WAL,
            // which all shards share, could fill up.
            self.give_up_install(step);
            return self.make_snapshot();
        }

        let log = self.raft.log();
        let group = self.group;
        assert!(first >= log.first_index(), "what is not applied is in memory");
        assert!(last <= log.last_index(), "the WAL holds no more than the log");

        // Copy the entries in records that fit into the current WAL batch.
        let mut from = first;
        while from <= last {
            let room = step.shared.wal.carry_room();
            let to = log.run_end(from, last, room);
            let bytes = log.bytes(from, to);
            let last_term = log.term_at(to).expect("a run lies in memory");
            if bytes.len() > room {
                // The batch is full. The rest is left to a later iteration of the event loop.
                break;
            }
            step.shared.wal.append(Record::Carry {
                group,
                first: from,
                last: to,
                last_term,
                bytes,
            });
            from = to.next();
        }
        false
    }

    /// Handles the completed write of a snapshot file.
    pub fn on_saved(&mut self, step: &mut Step<'_>, index: Index) {
        let Some(saving) = &mut self.snapshots.saving else { return };
        let (saving_index, _) = saving.point;
        assert_eq!(saving_index, index, "one snapshot of a group is saved at a time");
        saving.is_written = true;
        self.record_if_saved(step);
    }

    /// Records a saved snapshot in the WAL once the snapshot's pages are also on disk. A snapshot
    /// received from the leader is abandoned if no replica supplies its pages. Waiting for them
    /// forever could deadlock the shard:
    ///
    /// 1. Node 1 sends a snapshot to node 2, and fails. Node 2 accepts no entries until it has the
    ///    snapshot's pages.
    /// 2. Node 3 has the entries that fill those pages, but does not know that they are committed.
    ///    So it has not applied them, and cannot supply the pages.
    /// 3. Node 3 can commit nothing without node 2, so each waits for the other.
    pub(in crate::shard) fn record_if_saved(&mut self, step: &mut Step<'_>) {
        if self.awaits_pages() {
            if self.pages.is_starved(step.now) {
                self.give_up_install(step);
            }
        } else if let Some(saving) =
            self.snapshots.saving.take_if(|it| it.is_written && self.pages.is_saved())
        {
            self.record(step, saving);
        }
    }

    /// Abandons the installation of the leader's snapshot if the pages of message bodies that it
    /// refers to are still being fetched. The leader will send the snapshot again. The pages
    /// fetched so far are kept.
    pub fn give_up_install(&mut self, step: &mut Step<'_>) {
        if !self.awaits_pages() {
            return;
        }

        let saving = self.snapshots.saving.take().expect("it awaits its pages");
        assert!(saving.is_written, "the disk has nothing of it to report");
        assert!(saving.installs.is_some(), "a replica's own snapshot is never given up");

        let (index, _) = saving.point;
        step.effects.drops.push((self.group, index));
        self.snapshots.replaced.extend(saving.installs.map(|(_, state)| state));
        self.raft.on_snapshot_refused();
        self.pages.reconcile(self.state.machine().bodies(), step.now);
    }

    /// Appends the WAL record of a snapshot that is on disk. A snapshot from the leader also
    /// replaces the state.
    fn record(&mut self, step: &mut Step<'_>, saving: Saving) {
        let (index, term) = saving.point;
        match saving.installs {
            Some((configuration, state)) => {
                // Let Raft emit the snapshot's WAL record, so that the record precedes all entries
                // that Raft appends later.
                let out = &mut step.shared.out;
                self.raft.on_snapshot_installed(step.now, index, term, configuration, out);
                self.switch_to_installed(step, state, index);

                // This appends the record that Raft emitted above.
                self.process_output(step);
            }
            None => {
                // Record the saved snapshot's own index and term. `self.applied` may have advanced
                // while it was written.
                step.shared.wal.append(Record::Snapshot { group: self.group, index, term });
            }
        }

        self.snapshots.recording = Some((saving.point, step.shared.wal.appended()));
    }

    /// Continues from `state`, which includes the entries up to `index`, and has the stored pages
    /// checked against it.
    fn switch_to_installed(&mut self, step: &Step<'_>, state: State, index: Index) {
        // Later entries must not have an earlier time than the new state.
        self.raft.raise_time(state.clock());

        self.replace(state);
        if let Some(bodies) = self.state.bodies() {
            self.pages.reconcile(bodies, step.now);
        }
        self.applied = index;
    }

    /// Handles a WAL sync up to `position`. If that covers a pending snapshot's record, the
    /// snapshot becomes the durable one.
    #[inline]
    pub(in crate::shard) fn on_recorded(&mut self, step: &mut Step<'_>, position: Position) {
        if let Some((point, _)) =
            self.snapshots.recording.take_if(|(_, recorded)| *recorded <= position)
        {
            self.on_record_durable(step, point);
        }
    }

    /// Makes the snapshot at `point` the durable one, now that its WAL record is synced, and
    /// releases the previous snapshot.
    #[cold]
    #[inline(never)]
    fn on_record_durable(&mut self, step: &mut Step<'_>, point: Point) {
        let (index, term) = point;
        let (previous_index, _) = core::mem::replace(&mut self.snapshots.durable, point);
        assert!(previous_index <= index, "a newer snapshot replaces an older one");
        self.snapshots.is_damaged = false;

        self.delete_older_file(step, previous_index);
        self.raft.snapshot_made(index, term);
        self.end_wait_for_file(step);

        // A complete snapshot from the leader may have waited for this one.
        self.install_if_complete();
    }

    /// Deletes the file of the snapshot that was durable before the current one, if there is one.
    /// If their indexes are equal, a damaged snapshot was written again under the same name, so
    /// that file is the new one and stays.
    fn delete_older_file(&self, step: &mut Step<'_>, previous_index: Index) {
        if previous_index > Index::ZERO && previous_index < self.snapshots.durable() {
            step.effects.drops.push((self.group, previous_index));
        }
    }

    /// Replaces the state with that of an installed snapshot.
    pub(super) fn replace(&mut self, state: State) {
        self.is_unloaded = false;
        let replaced = core::mem::replace(&mut self.state, state);
        self.due = self.state.next_deadline();
        self.checks.abandon();

        // Discard any unfinished snapshot of the old state. If it was for followers, it is no
        // longer needed, because this replica does not lead. If it was for a backup, a new one will
        // be started.
        if let Some(making) = self.snapshots.making.take() {
            self.snapshots.discarded.extend(making.pieces);
        }
        self.snapshots.replaced.push(replaced);
    }

    /// Offers a snapshot to a follower, now or once it is made. Uses the first of these that fits:
    ///
    /// 1. The snapshot in memory, if the log still has all entries after it.
    /// 2. The snapshot that is being made for followers.
    /// 3. A snapshot file, existing or new, if [`Replica::offer_file`] chooses one.
    /// 4. A new snapshot in memory.
    pub(in crate::shard) fn offer_snapshot(&mut self, step: &mut Step<'_>) {
        if let Some(outgoing) = &self.snapshots.outgoing
            && outgoing.index().next() >= self.raft.log().first_index()
        {
            let (index, term) = outgoing.point;
            return self.raft.on_snapshot_ready(step.now, index, term, outgoing.total);
        }

        // A snapshot that is already being made for followers will serve this one too, so no
        // second one needs to follow it.
        let goal_in_progress = self.snapshots.making.as_ref().map(|making| making.goal);
        if goal_in_progress == Some(Goal::Followers) {
            self.snapshots.is_wanted_by_followers = false;
            return;
        }

        let source = self.offer_file(step);
        if source == SentFrom::File {
            return;
        }

        // Make a snapshot in memory, after any other one that is in progress.
        match goal_in_progress {
            Some(_) => self.snapshots.is_wanted_by_followers = true,
            None => self.snapshots.make(Goal::Followers),
        }
    }

    /// Stores the next piece of the leader's snapshot. After the last piece, tries to begin the
    /// installation.
    pub(in crate::shard) fn on_piece(&mut self, install: &Install, piece: &[u8]) {
        // A first piece starts a new snapshot, which replaces any incomplete one.
        if install.offset == 0 {
            let incomplete = self.snapshots.incoming.replace(IncomingSnapshot::new(install));
            if let Some(incomplete) = incomplete {
                self.snapshots.discarded.extend(incomplete.pieces);
            }
        }

        // A piece is useless if the earlier ones have been discarded.
        let Some(incoming) = &mut self.snapshots.incoming else { return };
        incoming.append(install, piece);
        self.install_if_complete();
    }

    /// Begins to install the leader's snapshot once it is complete, and no other snapshot is being
    /// saved.
    fn install_if_complete(&mut self) {
        let is_whole = self.snapshots.incoming.as_ref().is_some_and(|it| it.received >= it.total);
        if self.snapshots.is_busy() || !is_whole {
            return;
        }

        let Some(incoming) = self.snapshots.incoming.take() else { return };
        let is_intact = incoming.sum.is_valid();
        let configuration = match incoming.configuration {
            Some(decoded) if is_intact && decoded != Configuration::UNKNOWN => decoded,
            // The snapshot was damaged in transit.
            _ => {
                self.snapshots.discarded.extend(incoming.pieces);
                return self.raft.on_snapshot_refused();
            }
        };

        self.snapshots.decoding = Some(Decoding {
            point: incoming.point,
            configuration,
            restoring: self.state.restore_begin(&self.machine),
            unread: incoming.pieces.into(),
            last_fed: Vec::new(),
            saved_bytes: 0,
        });
    }

    /// Decodes the next slice of the leader's snapshot, and feeds the decoder another piece once it
    /// has used up its input.
    fn continue_decoding(&mut self, step: &mut Step<'_>, slice: Slice) {
        let Some(mut decoding) = self.snapshots.decoding.take() else { return };
        let lacks_memory = self.is_forming() && step.shared.rooms.own.is_exhausted();
        if lacks_memory && decoding.unread.len() > 1 {
            // Give up the copy of a shard that splits: `finish_decoding` refuses an incomplete
            // state. The parent starts another copy once there is memory for it.
            return self.finish_decoding(step, decoding);
        }

        let restored = decoding.restoring.slice(slice);
        // Feed a complete state too: the checksum that follows it may lie in a further piece.
        if matches!(restored, Ok(Restored::NeedsInput | Restored::Whole))
            && let Some(piece) = decoding.unread.pop_front()
        {
            self.feed_piece(step, &mut decoding, piece);
            self.snapshots.decoding = Some(decoding);
        } else if restored == Ok(Restored::More) {
            self.snapshots.decoding = Some(decoding);
        } else {
            self.finish_decoding(step, decoding);
        }
    }

    /// Feeds a piece of the leader's snapshot to the decoder, and passes the previous piece to the
    /// disk. So the last piece is held back until the state proves usable.
    fn feed_piece(&self, step: &mut Step<'_>, decoding: &mut Decoding, piece: Vec<u8>) {
        // Skip the Raft configuration at the start of the first piece, which is already decoded.
        let is_first = decoding.last_fed.is_empty();
        let state_bytes = match Configuration::split(&piece) {
            Some((_, rest)) if is_first => rest,
            _ => &piece,
        };
        decoding.restoring.feed(state_bytes);

        let previous = core::mem::replace(&mut decoding.last_fed, piece);
        let offset = decoding.saved_bytes;
        decoding.saved_bytes += previous.len() as u64;
        if !is_first {
            self.save(step, decoding.point, offset, previous, false);
        }
    }

    /// Completes the file of the leader's snapshot. The restored state replaces the current one
    /// once that is on disk. Refuses the snapshot if its state is incomplete, or needs a newer
    /// feature level.
    fn finish_decoding(&mut self, step: &mut Step<'_>, decoding: Decoding) {
        let Decoding { point, configuration, restoring, unread, last_fed, saved_bytes } = decoding;
        let group = self.group;
        let (index, _) = point;
        let total_bytes = saved_bytes + last_fed.len() as u64;

        let state = match restoring.finish() {
            Ok(state) if state.level() <= self.raft.level_max() => state,
            failed_or_too_new => {
                // Delete the partial file, and free the pieces and any decoded state in slices.
                if saved_bytes > 0 {
                    step.effects.drops.push((group, index));
                }
                self.snapshots.discarded.extend(unread);
                if let Ok(too_new_state) = failed_or_too_new {
                    self.snapshots.replaced.push(too_new_state);
                }
                return self.raft.on_snapshot_refused();
            }
        };

        assert!(self.snapshots.saving.is_none(), "one snapshot is saved at a time");

        // The installation is reported already, although `record` replaces the state only later.
        step.effects.notes.push(Note::SnapshotInstalled { group, index, bytes: total_bytes });

        // Start to fetch and save the pages that the new state refers to.
        if let Some(bodies) = state.bodies() {
            self.pages.reconcile(bodies, step.now);
            self.pages.save_below(bodies.open_page());
        }

        // The state is usable, so complete the file with the piece that was held back.
        let is_last = true;
        self.save(step, point, saved_bytes, last_fed, is_last);
        let installs = Some((configuration, state));
        self.snapshots.saving = Some(Saving { point, installs, is_written: false });
    }

    /// Encodes a peer message as a frame. Log entries and snapshot pieces are copied directly from
    /// the log or the snapshot.
    pub(in crate::shard) fn encode(&self, body: &Body, out: &mut Vec<u8>) {
        let piece = match (body, &self.snapshots.outgoing) {
            (Body::Snapshot(piece), Some(outgoing)) => outgoing.read(piece.range()),
            _ => Cow::default(),
        };
        super::codec::encode(self.group, body, self.raft.log(), &piece, out);
    }
}

/// Passes a snapshot's bytes to a callback, piece by piece. Returns false if there is no snapshot.
pub(crate) type Source<'a> = dyn FnMut(&mut dyn FnMut(&[u8])) -> bool + 'a;

/// Reads a snapshot from `source`, and returns its Raft configuration and its state, which is of
/// the same kind as `state`. Returns `None` if the source has no snapshot. The bytes are streamed,
/// so the whole snapshot is never in memory together with the restored state.
///
/// # Errors
/// [`Unreadable`] if the snapshot cannot be decoded.
pub(crate) fn read(
    state: &State,
    config: &machine::MachineConfig,
    source: &mut Source<'_>,
) -> Result<Option<(Configuration, State)>, Unreadable> {
    let restoring = state.restore_begin(config);
    let mut reader = Reader { restoring, sum: Checksum::default(), members: None };

    // The callback cannot stop the source, so it skips the pieces that follow an error.
    let mut outcome = Ok(());
    let found = source(&mut |piece| {
        if outcome.is_ok() {
            outcome = reader.decode(piece);
        }
    });
    if !found {
        return Ok(None);
    }

    outcome?;
    reader.finish().map(Some)
}

/// A snapshot that [`read`] is decoding piece by piece.
struct Reader {
    restoring: Restoring,
    /// The checksum of the state's bytes so far. It does not cover the Raft configuration.
    sum: Checksum,
    /// The Raft configuration, once the first piece is decoded.
    members: Option<Configuration>,
}

impl Reader {
    /// Decodes the next piece.
    fn decode(&mut self, piece: &[u8]) -> Result<(), Unreadable> {
        let state_bytes = if self.members.is_some() {
            piece
        } else {
            // The Raft configuration is small, so it lies entirely within the first piece.
            let (configuration, rest) = Configuration::split(piece).ok_or(Unreadable)?;
            self.members = Some(configuration);
            rest
        };

        self.sum.add(state_bytes);
        self.restoring.feed(state_bytes);
        self.restoring.slice(Slice::WHOLE)?;
        Ok(())
    }

    /// Checks the snapshot after its last piece, and returns its Raft configuration and its state.
    fn finish(self) -> Result<(Configuration, State), Unreadable> {
        let members = self.members.ok_or(Unreadable)?;
        if members == Configuration::UNKNOWN || !self.sum.is_valid() {
            return Err(Unreadable);
        }
        Ok((members, self.restoring.finish()?))
    }
}
