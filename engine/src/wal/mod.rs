//! The write-ahead log (WAL) that all Raft groups of an engine share, over byte slices. Its type is
//! [`Wal`].
//!
//! This module does no I/O. Its caller, a node or the simulator, owns the segment files. The WAL
//! says which bytes go where ([`Wal::seal`], [`Wal::in_flight`]), and the caller reports
//! completions ([`Wal::on_synced`], [`Wal::on_segment_ready`]).
//!
//! # How it works
//!
//! Records are appended to a pending *batch*. Sealing a batch assigns it whole pages of its own,
//! after the last batch of the current *segment* or at the start of the next one. Each segment
//! occupies a reusable file, called a *slot*. One batch is in flight at a time, and records
//! appended meanwhile form the next. A batch's number is its *position*: a record is durable once
//! the caller has synced up to its batch.
//!
//! A segment's first batch opens with a *checkpoint* of every group's state before that batch. An
//! older segment is then needed only for its log entries, and [`Wal::reclaim`] reports those
//! entries. Their group either makes a snapshot, which is durable before its record is appended, or
//! has them *carried*: rewritten at the end of the WAL. Once nothing in the oldest segment is live,
//! the next batch includes a record that frees it. When that batch is synced, the segment is reused
//! without being zeroed. A new WAL starts with sparse files, and requests zero-filled ones only
//! after it has taken some writes (`segments.rs`).
//!
//! # Invariants
//!
//! - Only a truncate record shortens a log. A lower index or a higher term never implies
//!   truncation.
//! - A group's replica may be recreated, as a new *incarnation*. All earlier records of that group
//!   are then void.
//! - New entries follow the last index of their group's log. Carried entries are already in it, and
//!   do not change.
//! - A synced page is not written again before its segment is freed.
//! - The high-water mark (see below) never exceeds what was synced. A batch that opens a segment is
//!   reported as synced only after both copies of the mark include it.
//! - A segment is freed only after the batch with its `Free` record is synced. By then, the
//!   snapshot records and carried entries that replace the segment's entries are synced too. The
//!   last segment is never freed.
//! - A batch's number is higher than that of any earlier batch, including torn batches and those of
//!   earlier runs.
//!
//! # Recovery
//!
//! Recovery treats what it reads as durable, so **the caller must sync the segments first**. After
//! a process is killed, the files' contents may not be on the disk yet.
//!
//! Batches follow each other without a gap, and each is written only after the previous one is
//! synced. Each batch carries its segment's *seed*, a random number that changes whenever the file
//! is reused. So recovery reads on while the next batch is intact, has the right seed, and has a
//! higher number than the previous one. The log ends where that fails. Whatever is there is *torn*,
//! and the next run overwrites it.
//!
//! Each batch also records the lowest number that was not known to be synced when it was written.
//! Recovery looks for later batches in the rest of that segment, in the next segment, and in
//! segments whose first batch is unreadable. If a later batch says that a missing batch was synced,
//! the hole is *damage*. The engine then does not open, because it could vote or answer as if it
//! had never had the data:
//!
//! 1. Node 1 acknowledges an entry with batch 7, then writes batch 8, which says that everything
//!    below 8 is synced.
//! 2. A bit of batch 7 flips. Node 1 restarts, and the log seems to end at batch 6.
//! 3. Batch 8, after the hole, proves that 7 was synced. Node 1 stays down, and so cannot help to
//!    elect a leader that lacks the acknowledged entry.
//!
//! Only one batch is in flight, so the batches form one unbroken chain. If recovery stops at batch
//! N, no intact batch with a higher number should exist anywhere. An unreachable batch is therefore
//! damage too, even if every batch that it reports as synced was found:
//!
//! 1. Node 1 writes batch 41, which opens its third segment. The disk misdirects it to the start of
//!    a free slot.
//! 2. Node 1 writes batch 42 after the place where 41 should be, and acknowledges an entry.
//! 3. Node 1 restarts. It finds 41 in the other slot, which satisfies the high-water mark, and
//!    nothing after it.
//! 4. Batch 42 is intact but unreachable, which is damage.
//!
//! The last batch has no successor to prove that it was synced, so damage to it would look like a
//! torn write. An idle engine therefore writes one empty batch after it
//! (`Wal::request_empty_batch`), and so does an engine that stops in order.
//!
//! The records are then replayed in write order, noting only where each group's entries are. The
//! entries that are still live at the end are returned, each group's in log order.
//!
//! # Torn batches stay torn
//!
//! A torn batch leaves pages behind. The next run overwrites them, often with the same entries at
//! the same offsets. If power fails again, pages of both writes may add up to the older batch:
//!
//! 1. Node 1 writes batch 11, which opens segment 5 in slot 4. Power fails, and its second page is
//!    missing.
//! 2. Node 1 starts. The WAL ends at batch 10 in segment 4. Batch 20 is small, fits after it, and
//!    is synced.
//! 3. Node 1 writes batch 21, which opens segment 5 in slot 4 again. Power fails, and its first
//!    page is missing.
//! 4. The first page is batch 11's, and the others are the same in both. Batch 11 is now intact,
//!    and segment 5 seems older than batch 20.
//!
//! Batch 11 must not become intact even if there is no batch 20, because the start in step 2 may
//! have deleted a snapshot that batch 11 refers to. So recovery lists the first page of each torn
//! batch ([`Wal::torn`]). The caller zeroes these pages and syncs them before it writes anything
//! else. Then no torn batch is ever found intact:
//!
//! 1. A batch is intact only with its header. Only that batch's own write produces the header,
//!    because numbers are unique.
//! 2. Node 1 starts and finds batch 11 torn. Its write is over, so no more of its pages will be
//!    written.
//! 3. If its header is not on the disk, then by 1 and 2 it never will be.
//! 4. If its header is there, node 1 zeroes it, and 3 applies.
//! 5. If power fails during 4, nothing was written that could complete batch 11. Node 1 starts
//!    again at 2.
//!
//! # The high-water mark
//!
//! Nothing in the segments proves that the newest one exists: without it, the WAL just looks
//! shorter, or empty. So a high-water mark is stored in two files beside the segments. It says
//! "batch P was synced". A batch that opens a segment comes with a new high-water mark
//! ([`Write::high_water_mark`]). The caller writes the first copy, then the second, and only then
//! reports the batch as synced.
//!
//! 1. Node 1 writes batch 41, which opens its third segment, and syncs it.
//! 2. It writes "41" to the first copy and syncs it, then does the same with the second.
//! 3. Batch 41 counts as synced, and the votes and acknowledgements that wait for it are sent.
//!    Batch 42 follows in that segment.
//! 4. The third segment is lost, zeroed, or reverted to an earlier use. Node 1 restarts, and the
//!    WAL ends below 41.
//! 5. The high-water mark says 41. The WAL is damaged, and node 1 neither votes nor answers.
//!
//! Power may fail at any step:
//!
//! - In 1: the high-water mark is lower, and the third segment is torn or intact. Nothing in it was
//!   acknowledged. Intact batches are kept.
//! - In 2: one copy may be torn. The other is intact, and says 41 or the previous number. Both are
//!   true.
//! - After 2: batch 41 is on the disk.
//!
//! Each start rewrites the high-water mark with the last batch found, before anything else is
//! written. That replaces a lost copy. It also means that an erased WAL is not mistaken for a new
//! one: once a batch was synced, finding no batch is damage. A directory from an older build has no
//! high-water mark and gets one. Downgrading stays possible, because that build only extends the
//! WAL past the high-water mark.
//!
//! The mark costs two small syncs, so not every batch has one. The engine also raises it every few
//! seconds ([`Wal::raise_high_water_mark`]). After a crash, only the loss of the batches since then
//! goes undetected.
//!
//! # Group commit
//!
//! On a disk that allows few writes per second, a batch may become durable in the node's
//! [`journal`] instead of its segment ([`Durability`]). The journal is replayed into the segments
//! before recovery, so all of the above holds unchanged.
//!
//! # An orderly stop
//!
//! An orderly stop *closes* the WAL ([`Wal::close`]). It writes the pending batch and an empty one.
//! It then stores a high-water mark that names the last batch with records, and says that the WAL
//! is closed. The mark also covers what an empty batch cannot: the loss of both batches, and a WAL
//! that has no room for one.
//!
//! So a closed WAL is recovered whole, or not at all. Any other WAL may have lost its last batch
//! unnoticed ([`Wal::was_closed`]).
//!
//! # Not implemented
//!
//! - Two batches in flight. A batch waits for the previous sync. The format allows more
//!   (`durable_below` need not be the batch's own number), but recovery would have to skip an
//!   intact batch after a torn one.
//! - Zeroing a slot before reuse. Stale pages remain, and recovery has to inspect each one. Their
//!   seed identifies them.
//! - Repair from peers. A running WAL replaces a damaged segment from memory (`scrub.rs`). One that
//!   is found damaged at startup is replaced as a whole.
//!
//! # Sources
//!
//! Pillai and others, All File Systems Are Not Created Equal, 2014; Alagappan and others,
//! Protocol-Aware Recovery for Consensus-Based Storage, 2018 (torn or damaged); TigerBeetle's
//! WAL; Rosenblum and Ousterhout, The Design and Implementation of a Log-Structured File System,
//! 1992 (checkpoints, carrying live data).

mod append;
mod groups;
mod inspect;
pub mod record;
mod recover;
mod replay;
mod room;
mod salvage;
mod scrub;
mod segments;
mod size;
mod spans;
pub mod batch;
pub mod high_water_mark;
pub mod journal;

#[cfg(test)]
mod tests;

use crate::entry::Entry;
use crate::ids::{GroupId, Incarnation, Index, NodeId, Position, Term};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use batch::{BATCH_HEADER_BYTES, PAGE_BYTES};
pub use groups::GroupRow;
use groups::Groups;
use high_water_mark::HighWaterMark;
pub use inspect::{Found, inspect};
use journal::JournalId;
use rkyv::util::AlignedVec;
use room::Room;
pub use room::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SEGMENTS_MIN, SEGMENTS_RESERVED};
pub use salvage::Beside;
pub use scrub::{SegmentVerifier, SyncedSegment};
pub use segments::start_bytes;
use segments::{Segments, count};
pub use size::Sizing;
use wire::random::Random;

/// The WAL's startup settings.
#[derive(Clone, Debug)]
pub struct WalConfig {
    /// The size of a segment, in bytes: whole pages, at least [`SEGMENT_BYTES_MIN`].
    pub segment_bytes: u64,
    /// The maximum number of segments, at least [`SEGMENTS_MIN`].
    pub segments_max: u32,
    /// The groups known at startup, without duplicates. A [`Record::Replica`] can add another.
    pub groups: Vec<GroupId>,
}

/// A record to append to the WAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Record<'a> {
    /// Log entries to append after the group's last entry.
    Entries {
        /// The group.
        group: GroupId,
        /// The first entry's index.
        first: Index,
        /// The last entry's index.
        last: Index,
        /// The last entry's term.
        last_term: Term,
        /// The group's known commit index, which may exceed `last`.
        commit: Index,
        /// The entries, one after the other, as [`crate::entry::write`] writes them.
        bytes: &'a [u8],
    },
    /// Removes the group's entries at and after an index. None of them may be committed.
    Truncate {
        /// The group.
        group: GroupId,
        /// The first index to remove.
        from: Index,
    },
    /// The group's current term, and the candidate that this node voted for in that term.
    Vote {
        /// The group.
        group: GroupId,
        /// The term.
        term: Term,
        /// The candidate that this node voted for, if any.
        vote: Option<NodeId>,
    },
    /// A durable snapshot replaces the group's log up to its index. Later entries are kept, so any
    /// that conflict with an installed snapshot must be truncated first.
    Snapshot {
        /// The group.
        group: GroupId,
        /// The last index included in the snapshot.
        index: Index,
        /// The term of the snapshot's last entry.
        term: Term,
    },
    /// Creates or removes the group's replica, which invalidates all earlier records of the group.
    Replica {
        /// The group.
        group: GroupId,
        /// The new incarnation, which differs from all earlier ones. `None` removes the replica.
        replica: Option<Incarnation>,
    },
    /// A copy of existing entries, written so that their old segment can be freed.
    Carry {
        /// The group.
        group: GroupId,
        /// The first entry's index.
        first: Index,
        /// The last entry's index.
        last: Index,
        /// The last entry's term.
        last_term: Term,
        /// The entries, one after the other, as they were appended.
        bytes: &'a [u8],
    },
}

/// An item of recovered state. Groups are reported in ascending order, and each group's items in
/// this order: replica, vote, snapshot, commit index, then the consecutive entries after the
/// snapshot. Items that do not exist are omitted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replay<'a> {
    /// This engine has a replica of the group.
    Replica {
        /// The group.
        group: GroupId,
        /// The replica's incarnation.
        replica: Incarnation,
    },
    /// The group's current term, and the candidate that this node voted for in that term.
    Vote {
        /// The group.
        group: GroupId,
        /// The term.
        term: Term,
        /// The candidate that this node voted for, if any.
        vote: Option<NodeId>,
    },
    /// The group's durable snapshot.
    Snapshot {
        /// The group.
        group: GroupId,
        /// The last index included in the snapshot.
        index: Index,
        /// The term of the snapshot's last entry.
        term: Term,
    },
    /// A lower bound on the group's commit index.
    Commit {
        /// The group.
        group: GroupId,
        /// The commit index, which is at most the log's last index.
        commit: Index,
    },
    /// An entry of the group's log, its checksum verified.
    Entry(Entry<'a>),
}

impl Replay<'_> {
    /// The group that the item belongs to.
    pub fn group(&self) -> GroupId {
        match *self {
            Replay::Entry(entry) => entry.header.group,
            Replay::Replica { group, .. }
            | Replay::Vote { group, .. }
            | Replay::Snapshot { group, .. }
            | Replay::Commit { group, .. } => group,
        }
    }
}

/// One write of the WAL, a whole number of 4 KiB pages on a page boundary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Write {
    /// The slot that identifies the segment's file.
    pub slot: u32,
    /// The offset in the segment, in bytes.
    pub offset: u64,
    /// The length, in bytes.
    pub length: usize,
    /// The position that is durable once the write is synced.
    pub position: Position,
    /// A new high-water mark, if one must be stored. It covers all records so far, and is kept in
    /// two files. After syncing the batch, the caller writes and syncs the first file, then the
    /// second.
    pub high_water_mark: Option<HighWaterMark>,
    /// The way in which the caller makes the write durable.
    pub durability: Durability,
}

/// A way to make a write durable.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Durability {
    /// The caller writes and syncs the batch in its segment, and also all earlier batches that are
    /// durable only in the [`journal`]. Those may belong to the previous segment.
    Segment,
    /// The caller offers the batch to the journal, and need not write it to its segment yet. If the
    /// journal declines, this is the same as `Segment`.
    Journal,
}

/// A step of an orderly stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Closing {
    /// The caller performs this write, and then asks for the next step.
    Write(Write),
    /// The caller writes and syncs the batches that are durable only in the journal, and then asks
    /// for the next step.
    Sync,
    /// The caller stores this high-water mark in both files, which ends the stop.
    Done(HighWaterMark),
}

/// The first page of a batch that was torn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Torn {
    /// The slot that identifies the segment's file.
    pub slot: u32,
    /// The offset in the segment, in bytes.
    pub offset: u64,
}

/// The reason why a WAL cannot be recovered.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum WalError {
    /// The WAL has damage that a torn last batch does not explain.
    #[error("E101 the WAL is damaged in segment {slot} at byte {offset}: {what}")]
    Damaged {
        /// The segment's slot.
        slot: u32,
        /// The offset in the segment, in bytes.
        offset: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// The WAL ends before its high-water mark.
    #[error(
        "E109 the WAL ends at batch {found}, but batch {synced} was synced: its newest segment is missing, damaged or an older copy"
    )]
    Lost {
        /// The number of the last batch that recovery found.
        found: Position,
        /// The number of the batch that the high-water mark records as synced.
        synced: Position,
    },
    /// No copy of the high-water mark is intact.
    #[error(
        "E133 both copies of the WAL's high-water mark are damaged, so the last synced position is unknown"
    )]
    HighWaterMarkDamaged,
    /// The high-water mark names a journal that could not be replayed.
    #[error(
        "E139 the WAL's last batches cannot be restored from the file JOURNAL: that file or the newest segment is missing, damaged or an older copy"
    )]
    JournalLost,
    /// The WAL was written in a newer format than this build supports.
    #[error(
        "E103 the WAL has format version {got}, but this version reads only formats up to {known}. Start the newer version"
    )]
    NewerFormat {
        /// The format version found on disk.
        got: u32,
        /// The newest format version that this build can read.
        known: u32,
    },
}

impl WalError {
    /// True unless the WAL may be intact.
    pub fn is_damage(&self) -> bool {
        !matches!(self, WalError::NewerFormat { .. })
    }
}

/// The state of a WAL.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct WalStatus {
    /// The number of the last durable batch.
    pub synced: u64,
    /// The number of the batch that contains the last appended record.
    pub appended: u64,
    /// The number of segments in use.
    pub segments_live: u32,
    /// The number of segments that are ready to be used.
    pub segments_free: u32,
    /// The size of a segment, in bytes.
    pub segment_bytes: u64,
}

/// Entries that keep the oldest segment from being freed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pin {
    /// The group.
    pub group: GroupId,
    /// The log index of the first entry that pins the segment.
    pub first: Index,
    /// The log index of the last entry that pins the segment.
    pub last: Index,
}

/// The placeholder segment number for entries in the pending batch, which has no segment yet.
const PENDING: u64 = u64::MAX;

/// One write-ahead log. See the [module](self).
pub struct Wal {
    segments_max: u32,
    /// The number of full segments at which reclaiming starts.
    reclaim_above: u32,
    room: Room,
    /// The WAL's random id, stored in every batch.
    id: u64,
    /// The generator of segment seeds.
    rng: Random,
    /// Each group's state, including the effects of the pending batch. The `u64` is the number of
    /// the segment that stores a range of entries.
    groups: Groups<u64>,
    /// For each group that has entries in the pending batch, its index in `groups`.
    rows_with_pending_entries: Vec<usize>,
    /// Each group's state before the pending batch, which is what a checkpoint records.
    rows_before_batch: Vec<GroupRow>,
    /// The commit index that [`Wal::store_commits`] has last stored, or recovery has found, for
    /// each group.
    stored_commits: BTreeMap<GroupId, Index>,
    segments: Segments,
    /// The number of the oldest segment that is still needed after the pending batch.
    first_live: u64,
    /// The value of `first_live` before the pending batch.
    first_live_before_batch: u64,
    /// The number of the newest segment that was found damaged, or zero.
    newest_retired: u64,
    /// True if the oldest segment may no longer be needed, and so may be ready to free.
    may_free_segments: bool,
    /// True if the pending batch helps to reclaim space: it frees a segment, or replaces older
    /// entries. Once the WAL is almost full (`Segments::is_in_last_reserve`), the batch is written
    /// only if this is true.
    batch_reclaims_space: bool,
    /// The pending batch: room for a header, then records.
    pending: AlignedVec<PAGE_BYTES>,
    /// The number of records in the pending batch.
    pending_records: u32,
    /// True if the pending batch must be written even if it is empty.
    is_empty_batch_requested: bool,
    /// True if the last sealed batch has no records, so that `Wal::request_empty_batch` need not
    /// request another empty batch.
    ends_with_empty_batch: bool,
    /// The pending batch's number.
    pending_position: Position,
    /// The number of the last batch that was sealed or, if none has been sealed yet, recovered.
    sealed: Position,
    synced: Position,
    /// The number of the last batch that recovery must find. Any later batch is empty, and opens no
    /// segment.
    last_required_batch: Position,
    /// The position in the last high-water mark that was handed to the caller.
    high_water: Position,
    /// True if the pending batch comes with a high-water mark, even if it opens no segment.
    is_high_water_raise_requested: bool,
    /// The node's journal, once the WAL uses it.
    journal: Option<JournalId>,
    /// The first batch that may be durable only in the journal. So may all later ones.
    first_journaled: Option<Place>,
    /// True if the previous run closed the WAL.
    was_closed: bool,
    /// True if the segments were deleted while they were open.
    has_lost_files: bool,
    /// The sealed batch's bytes.
    sealed_bytes: AlignedVec<PAGE_BYTES>,
    in_flight: Option<Flight>,
    /// The torn batches that recovery found.
    torn: Vec<Torn>,
}

/// A batch that is being written.
#[derive(Clone, Copy, Debug)]
struct Flight {
    position: Position,
    /// Segments with numbers below this one become free once this batch is synced.
    first_live: u64,
    durability: Durability,
}

/// The start of a batch on disk.
#[derive(Clone, Copy, Debug)]
struct Place {
    slot: u32,
    offset: u64,
}

impl Wal {
    /// Recovers the WAL from its segments, given as (file number, contents), and passes the live
    /// state to `visit`.
    ///
    /// If the segments are absent or all zeros, the result is a new WAL. That is an error, however,
    /// if the high-water mark says that a batch was synced.
    ///
    /// `seed` initializes the WAL's random number generator, and must differ at each start. Before
    /// the first write, the caller must zero the pages in [`Wal::torn`] and store
    /// [`Wal::high_water_mark`].
    ///
    /// # Errors
    /// [`WalError`]. The caller must then discard everything passed to `visit`.
    ///
    /// # Panics
    /// When the configuration is out of its limits.
    pub fn recover(
        config: WalConfig,
        seed: u64,
        segments: &[(u32, &[u8])],
        high_water_mark: Option<HighWaterMark>,
        visit: &mut dyn FnMut(Replay<'_>),
    ) -> Result<Wal, WalError> {
        recover::recover(config, seed, segments, high_water_mark, visit)
    }

    /// Passes what is left of a damaged WAL to `visit` (`salvage.rs`). Returns a WAL that knows the
    /// groups but has no segment, and must not be written.
    pub fn salvage(
        mut config: WalConfig,
        segments: &[(u32, &[u8])],
        beside: &Beside,
        visit: &mut dyn FnMut(Replay<'_>),
    ) -> Wal {
        salvage::salvage(segments, beside, &mut |replay| {
            if let Replay::Replica { group, .. } = replay
                && !config.groups.contains(&group)
            {
                config.groups.push(group);
            }
            visit(replay);
        });

        Wal::recover(config, 0, &[], None, &mut |_| {}).expect("an empty WAL has no damage")
    }

    /// Returns the high-water mark. The caller must store it in both high-water mark files before
    /// the first write.
    pub fn high_water_mark(&self) -> HighWaterMark {
        HighWaterMark {
            wal: self.id,
            position: self.last_required_batch.min(self.synced),
            is_closed: false,
            journal: None,
        }
    }

    /// Lets later batches become durable in a journal. The next batch first stores a high-water
    /// mark that names it.
    pub fn use_journal(&mut self, journal: JournalId) {
        self.journal = Some(journal);
        self.is_high_water_raise_requested = true;
    }

    /// True if the previous run closed the WAL. Otherwise recovery may have taken a damaged last
    /// batch for a torn one.
    pub fn was_closed(&self) -> bool {
        self.was_closed
    }

    /// Returns the next step of an orderly stop. No record may be appended after the first call.
    ///
    /// # Panics
    /// If a batch is in flight.
    pub fn close(&mut self) -> Closing {
        assert!(self.in_flight.is_none(), "each write is synced before the next step");

        self.request_empty_batch();
        if let Some(write) = self.seal() {
            return Closing::Write(write);
        }

        // The last mark names no journal, so the segments must be complete without it.
        if self.first_journaled.take().is_some() {
            return Closing::Sync;
        }

        let is_closed = self.pending_records == 0;
        Closing::Done(HighWaterMark { is_closed, ..self.high_water_mark() })
    }

    /// Returns the pages of torn writes. The caller must zero and sync them before writing to the
    /// WAL.
    pub fn torn(&self) -> &[Torn] {
        &self.torn
    }

    /// Copies a record into the pending batch. Returns the position that must be synced for the
    /// record to be durable. A snapshot record is ignored unless it is newer than the group's
    /// current snapshot.
    ///
    /// # Panics
    /// If the record contradicts earlier ones, or does not fit. Check [`Wal::has_room`] before
    /// appending new entries, and [`Wal::carry_room`] before a `Record::Carry`. Other records need
    /// no check: each batch reserves space for up to several thousand of them.
    pub fn append(&mut self, record: Record<'_>) -> Position {
        append::append(self, record)
    }

    /// True if the WAL already knows the group, or has room for one more. The number of groups is
    /// limited because each takes a row in every segment's checkpoint.
    pub fn can_add_group(&self, group: GroupId) -> bool {
        self.groups.find(group).is_some()
            || Room::fits(self.segments.bytes(), self.groups.ids.len() + 1)
    }

    /// Returns true if the WAL currently has room for `bytes` bytes of client entries.
    pub fn has_room(&self, bytes: usize) -> bool {
        let batch = self.pending.len() + record::RECORD_HEADER_BYTES + bytes;
        batch <= self.room.entries
            && !self.has_lost_files
            && self.segments.live_with(batch) <= self.segments_max - SEGMENTS_RESERVED
    }

    /// Reports that the segments were deleted. The WAL then has no room for client entries, and
    /// requests no segments.
    pub fn on_files_lost(&mut self) {
        self.has_lost_files = true;
    }

    /// True after [`Wal::on_files_lost`].
    pub fn has_lost_files(&self) -> bool {
        self.has_lost_files
    }

    /// True if the pending batch has records, and does not help to free a segment.
    pub fn only_grows(&self) -> bool {
        self.pending_records > 0 && !(self.batch_reclaims_space || self.may_free_segments)
    }

    /// The unwritten bytes of the segments that client entries may use. `None` if the pending batch
    /// needs a reserved segment.
    pub fn room_left(&self) -> Option<u64> {
        let usable = self.segments_max - SEGMENTS_RESERVED;
        if self.segments.live_with(self.pending.len()) > usable {
            return None;
        }

        let unopened = usable - count(self.segments.live.len());
        Some(u64::from(unopened) * self.segments.bytes() + self.segments.rest())
    }

    /// The number of the oldest segment that is still needed.
    pub fn oldest_needed(&self) -> u64 {
        self.first_live
    }

    /// True if `bytes` of a leader's internal entries, such as session renewals and ticks, may be
    /// appended now.
    ///
    /// Client entries may not use the last `SEGMENTS_RESERVED` segments. Internal entries may use
    /// half of those; the other half is needed to reclaim space. Each batch also reserves space for
    /// internal entries, so they still fit after client entries or `Record::Carry` copies have
    /// reached their limit.
    pub fn has_internal_room(&self, bytes: usize) -> bool {
        let batch = self.pending.len() + record::RECORD_HEADER_BYTES + bytes;
        batch <= self.room.own
            && self.segments.live_with(batch) <= self.segments_max - SEGMENTS_RESERVED / 2
    }

    /// The maximum bytes of entries that a leader may send in one message, given this WAL's size.
    /// It is half of the batch capacity that [`Wal::has_room`] enforces, so that the entries fit in
    /// a follower's batch together with those of other groups.
    pub fn append_bytes_max(&self) -> usize {
        (self.room.entries - BATCH_HEADER_BYTES - record::RECORD_HEADER_BYTES) / 2
    }

    /// The maximum size of one group's uncommitted entries, in bytes. The groups share 25 % of the
    /// unreserved segments equally.
    ///
    /// The limit exists because a snapshot cannot replace uncommitted entries, so they must be
    /// copied forward whenever their segment is freed. If they filled the WAL, there would be no
    /// space for the entry that commits them.
    pub fn tail_bytes_max(&self) -> usize {
        let segments = u64::from(self.segments_max - SEGMENTS_RESERVED);
        let groups = self.groups.ids.len().max(1) as u64;
        usize::try_from(segments * self.segments.bytes() / (4 * groups)).unwrap_or(usize::MAX)
    }

    /// The maximum bytes of entries that a `Record::Carry` may contain now.
    pub fn carry_room(&self) -> usize {
        self.room.carry.saturating_sub(self.pending.len() + record::RECORD_HEADER_BYTES)
    }

    /// Requests an empty batch, which proves to recovery that the previous batch was synced.
    /// Recovery can then tell damage to that batch from a torn write.
    ///
    /// Does nothing if the last batch is already empty, records are pending, no batch has been
    /// written, or only reserved space is left.
    pub fn request_empty_batch(&mut self) {
        let last = self.pending_records == 0
            && self.sealed > Position::ZERO
            && !self.ends_with_empty_batch;
        self.is_empty_batch_requested |= last && self.has_room(0);
    }

    /// Has the next batch, which may be empty, store a new high-water mark. Does nothing if the
    /// mark covers all records, or only reserved space is left.
    pub fn raise_high_water_mark(&mut self) {
        if self.last_required_batch > self.high_water && self.has_room(0) {
            self.is_high_water_raise_requested = true;
            self.is_empty_batch_requested = true;
        }
    }

    /// Seals the pending batch and assigns its location. Returns `None` if there is nothing to
    /// write, a batch is in flight, or no segment can accept the batch yet.
    pub fn seal(&mut self) -> Option<Write> {
        append::seal(self)
    }

    /// The bytes of the batch in flight. The buffer is page-aligned, and does not move until
    /// [`Wal::on_synced`].
    pub fn in_flight(&self) -> &[u8] {
        if self.in_flight.is_some() { &self.sealed_bytes } else { &[] }
    }

    /// Reports that the batch in flight is durable.
    ///
    /// # Panics
    /// If no batch is in flight, or its number is not `position`.
    pub fn on_synced(&mut self, position: Position) {
        let flight = self.in_flight.take().expect("only a batch in flight is synced");
        assert!(flight.position == position, "the batch in flight is the one that is synced");
        assert!(position > self.synced, "positions only grow");

        self.synced = position;
        if flight.durability == Durability::Segment {
            self.first_journaled = None;
        }
        self.segments.release(flight.first_live);
        assert!(self.synced <= self.sealed, "only what was sealed is synced");
    }

    /// Returns the position up to which (inclusive) every record is durable.
    pub fn synced(&self) -> Position {
        self.synced
    }

    /// Returns the position of the batch that contains the last appended record.
    pub fn appended(&self) -> Position {
        if self.pending_records > 0 { self.pending_position } else { self.sealed }
    }

    /// Reports that a requested slot now has a file of the segment size. The file's contents do not
    /// matter.
    pub fn on_segment_ready(&mut self, slot: u32) {
        self.segments.on_ready(slot);
    }

    /// Reports that a slot's segment file, as read during recovery, is sparse. Call it before the
    /// first [`Wal::seal`], in slot order.
    pub fn on_segment_sparse(&mut self, slot: u32) {
        self.segments.on_sparse(slot);
    }

    /// Calls `each` with every slot (segment file number) for which the caller should now create a
    /// zero-filled segment file. The caller reports completion with `on_segment_ready`.
    ///
    /// A slot is requested only if it has no file yet, or if it is free and its file is sparse or
    /// has the wrong size. Other free slots are reused as they are.
    pub fn take_wanted_segments(&mut self, each: &mut dyn FnMut(u32)) {
        if !self.has_lost_files {
            self.segments.take_wanted(each);
        }
    }

    /// Records a group's commit index. The next checkpoint, record of entries or
    /// [`Wal::store_commits`] persists it.
    pub fn on_commit(&mut self, group: GroupId, commit: Index) {
        let at = self.groups.find(group).expect("the WAL keeps the group");
        let row = &mut self.groups.rows[at];
        row.commit = row.commit.max(commit);
    }

    /// Appends each commit index that has changed since the last call, if there is room. A record
    /// of entries stores only the commit index of earlier entries, so without this a restart would
    /// forget that a group's last entry is committed.
    pub fn store_commits(&mut self) {
        append::store_commits(self);
    }

    /// If the WAL is full enough or has a retired segment, calls `each` with the ranges of entries
    /// that keep the oldest segment from being freed. A group may have several such ranges. The
    /// caller should snapshot each reported group, or use `Record::Carry` to rewrite the entries
    /// that a snapshot cannot replace.
    pub fn reclaim(&self, each: &mut dyn FnMut(Pin)) {
        let Some(current) = self.segments.live.back() else {
            return;
        };

        let full = current.number - self.first_live;
        let is_retired = full > 0 && self.first_live <= self.newest_retired;
        if full < u64::from(self.reclaim_above) && !is_retired {
            return;
        }

        for (group, spans) in self.groups.ids.iter().zip(&self.groups.spans) {
            for span in spans.iter().filter(|s| s.place == self.first_live) {
                each(Pin { group: *group, first: span.first, last: span.last });
            }
        }
    }

    /// Returns true until the WAL's first batch has been synced.
    pub fn is_fresh(&self) -> bool {
        self.synced == Position::ZERO
    }

    /// A group's state in the WAL.
    #[cfg(test)]
    pub fn row(&self, group: GroupId) -> Option<&GroupRow> {
        self.groups.find(group).map(|at| &self.groups.rows[at])
    }

    /// The WAL's state, for status reports.
    pub fn status(&self) -> WalStatus {
        WalStatus {
            synced: self.synced.0,
            appended: self.appended().0,
            segments_live: count(self.segments.live.len()),
            segments_free: count(self.segments.free()),
            segment_bytes: self.segments.bytes(),
        }
    }
}
