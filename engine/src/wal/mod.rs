//! The write-ahead log (WAL) that all Raft groups of an engine share, over byte slices. Its type is [`Journal`].
//!
//! This module does no I/O. Its caller, a node or the simulator, owns the segment files. The WAL says which bytes go where
//! ([`Journal::seal`], [`Journal::in_flight`]), and the caller reports completions ([`Journal::on_synced`],
//! [`Journal::on_segment_ready`]).
//!
//! # How it works
//!
//! Records are appended to a pending batch, called a *unit*. Sealing a unit assigns it whole pages of its own, after the last unit of
//! the current *segment* or at the start of the next one. One unit is in flight at a time, and records appended meanwhile form the next.
//! A unit's number is a position: a record is durable once the caller has synced up to its unit.
//!
//! A segment's first unit opens with a *checkpoint* of every group's state before that unit. So only entries keep an old segment alive,
//! and [`Journal::reclaim`] names them. Their group either makes a snapshot, which is durable before its record is appended, or has them
//! *carried*: rewritten at the end of the WAL. Once nothing in the oldest segment is live, the next unit includes a record that frees
//! it. When that unit is synced, the segment is reused without being zeroed. A new WAL starts with sparse segments, and requests
//! zero-filled ones only once it is in use (`segments.rs`).
//!
//! # Invariants
//!
//! - Only a truncate record shortens a log. A lower index or a higher term never implies truncation.
//! - A group's replica may start a new incarnation. All earlier records of that group are then void.
//! - New entries follow the last index of their group's log. Carried entries are already in it, and do not change.
//! - A synced page is not written again before its segment is freed.
//! - The high-water mark never exceeds what was synced. A unit that opens a segment is reported as synced only after both copies of the
//!   mark include it.
//! - A segment is freed only when a later unit that says so is synced, and with it every snapshot record and carried entry that made
//!   the segment free. The last segment is never freed.
//! - A unit's number is higher than that of any earlier unit, including torn units and those of earlier runs.
//!
//! # Recovery
//!
//! Recovery treats what it reads as durable, so **the caller must sync the segments first**. After a process is killed, the files'
//! contents may not be on the disk yet.
//!
//! Units follow each other without a gap, and each is written only after the previous one is synced. So the log ends at the first place
//! without a unit that has the segment's seed and a higher number. Whatever is there is *torn*, and the next run overwrites it.
//!
//! Each unit also records the lowest number that was not known to be synced when it was written. Recovery looks for later units in the
//! rest of that segment, in the next segment, and in segments whose first unit is unreadable. If one claims that more was durable than
//! was found, the hole is *damage*. The engine then does not open, because it could vote or answer as if it had never had the data:
//!
//! 1. Node 1 acknowledges an entry with unit 7, then writes unit 8, which says that everything below 8 is synced.
//! 2. A bit of unit 7 flips. Node 1 restarts, and the log seems to end at unit 6.
//! 3. Unit 8, after the hole, proves that 7 was synced. Node 1 stays down, and so cannot vote away an entry that it promised to keep.
//!
//! Only one unit is in flight, so an intact unit with a higher number than the last one found was written after that one was synced.
//! Recovery should have reached it, wherever it is. That is damage too, even if the unit claims no more than was found:
//!
//! 1. Node 1 writes unit 41, which opens its third segment. The disk misdirects it to the start of a free slot.
//! 2. Node 1 writes unit 42 after the place where 41 should be, and acknowledges an entry.
//! 3. Node 1 restarts. It finds 41 in the other slot, which satisfies the high-water mark, and nothing after it.
//! 4. Unit 42 is intact but unreachable, which is damage.
//!
//! No later unit confirms the last one. An idle engine therefore writes one unit without records, called a *mark*.
//!
//! The records are then replayed in write order, noting only where each group's entries are. The entries that are still live at the end
//! are returned, each group's in log order.
//!
//! # Torn units stay torn
//!
//! A torn unit leaves pages behind. The next run overwrites them, often with the same entries at the same offsets. If power fails
//! again, pages of both writes may add up to the older unit:
//!
//! 1. Node 1 writes unit 11, which opens segment 5 in slot 4. Power fails, and its second page is missing.
//! 2. Node 1 starts. The WAL ends at unit 10 in segment 4. Unit 20 is small, fits after it, and is synced.
//! 3. Node 1 writes unit 21, which opens segment 5 in slot 4 again. Power fails, and its first page is missing.
//! 4. The first page is unit 11's, and the others are the same in both. Unit 11 is now intact, and segment 5 seems older than unit 20.
//!
//! Unit 11 must not return even without unit 20: the start in between may have removed a snapshot that it names. So recovery lists the
//! first page of each torn unit ([`Journal::torn`]). The caller zeroes these pages and syncs them before it writes anything else. Then
//! no torn unit is ever found intact:
//!
//! 1. A unit is intact only with its header. Only that unit's own write produces the header, because numbers are unique.
//! 2. Node 1 starts and finds unit 11 torn. Its write is over, so no more of its pages will be written.
//! 3. If its header is not on the disk, then by 1 and 2 it never will be.
//! 4. If its header is there, node 1 zeroes it, and 3 applies.
//! 5. If power fails during 4, nothing was written that could complete unit 11. Node 1 starts again at 2.
//!
//! # The high-water mark
//!
//! Nothing in the segments proves that the newest one exists: without it, the WAL just looks shorter, or empty. So a high-water mark,
//! the *witness*, is stored in two files beside the segments. It says "unit P was synced". A unit that opens a segment comes with a new
//! one ([`Write::witness`]). The caller writes the first copy, then the second, and only then reports the unit as synced.
//!
//! 1. Node 1 writes unit 41, which opens its third segment, and syncs it.
//! 2. It writes "41" to the first copy and syncs it, then does the same with the second.
//! 3. Unit 41 counts as synced, and the votes and acknowledgements that wait for it are sent. Unit 42 follows in that segment.
//! 4. The third segment is lost, zeroed, or reverted to an earlier use. Node 1 restarts, and the WAL ends below 41.
//! 5. The witness says 41. The WAL is damaged, and node 1 neither votes nor answers.
//!
//! Power may fail at any step:
//!
//! - In 1: the witness is lower, and the third segment is torn or intact. Nothing in it was acknowledged. Intact units are kept.
//! - In 2: one copy may be torn. The other is intact, and says 41 or the previous number. Both are true.
//! - After 2: unit 41 is on the disk.
//!
//! Each start rewrites the witness with the last unit found, before anything else is written. That replaces a lost copy. It also means
//! that a WAL counts as new only once: after its first unit, finding no unit is damage. A directory from an older build has no witness
//! and gets one. Downgrading stays possible, because that build only extends the WAL past the witness.
//!
//! The witness costs two small syncs per segment, and none per unit. It does not detect the newest segment reverting to a state *after*
//! it was opened, or after the last start. That would need a second location that is synced with every unit.
//!
//! # Not implemented
//!
//! - Two units in flight. A unit waits for the previous sync. The format allows more (`durable_below` need not be the unit's own
//!   number), but recovery would have to skip an intact unit after a torn one.
//! - Zeroing a slot before reuse. Stale pages remain, and recovery has to inspect each one. Their seed identifies them.
//! - Repair from peers. A damaged WAL is replaced as a whole.
//!
//! # Sources
//!
//! Pillai and others, All File Systems Are Not Created Equal, 2014; Alagappan and others,
//! Protocol-Aware Recovery for Consensus-Based Storage, 2018 (torn or damaged); TigerBeetle's
//! journal; Rosenblum and Ousterhout, The Design and Implementation of a Log-Structured File System,
//! 1992 (checkpoints, carrying live data).

mod append;
mod groups;
#[cfg(any(test, feature = "simulator"))]
mod inspect;
pub mod record;
mod recover;
mod replay;
mod room;
mod segments;
mod spans;
pub mod unit;
pub mod witness;

#[cfg(test)]
mod tests;

use crate::entry::Entry;
use crate::ids::{GroupId, Incarnation, Index, NodeId, Position, Term};
use alloc::vec::Vec;
pub use groups::GroupRow;
use groups::Groups;
#[cfg(any(test, feature = "simulator"))]
pub use inspect::{Found, inspect};
use rkyv::util::AlignedVec;
use room::Room;
pub use room::{SEGMENT_BYTES_MAX, SEGMENT_BYTES_MIN, SEGMENTS_MIN, SEGMENTS_RESERVED};
pub use segments::start_bytes;
use segments::{Segments, count};
use unit::{PAGE_BYTES, UNIT_HEADER_BYTES};
use wire::random::Random;
use witness::Witness;

/// What a journal is told at its start and never again.
#[derive(Clone, Debug)]
pub struct JournalConfig {
    /// The size of a segment, in bytes: whole pages, at least [`SEGMENT_BYTES_MIN`].
    pub segment_bytes: u64,
    /// How many segments there may be, at least [`SEGMENTS_MIN`].
    pub segments_max: u32,
    /// The groups that may have a replica here from the start, each once. A [`Record::Replica`] adds another.
    pub groups: Vec<GroupId>,
}

/// What can be appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Record<'a> {
    /// Entries that follow the group's last one.
    Entries {
        /// The group.
        group: GroupId,
        /// The first entry's index.
        first: Index,
        /// The last entry's index.
        last: Index,
        /// The last entry's term.
        last_term: Term,
        /// An index up to which the group's log is known to be committed; it may be past the last one.
        commit: Index,
        /// The entries, one after the other, as [`crate::entry::write`] writes them.
        bytes: &'a [u8],
    },
    /// The group's entries from an index on are cut. None of them is committed.
    Truncate {
        /// The group.
        group: GroupId,
        /// The first index that is cut.
        from: Index,
    },
    /// The group's term, and who got this node's vote in it.
    Vote {
        /// The group.
        group: GroupId,
        /// The term.
        term: Term,
        /// The candidate, if any.
        vote: Option<NodeId>,
    },
    /// The group's snapshot is on the disk, and replaces the log up to its index. Entries behind it
    /// stay; those that do not agree with an installed snapshot are truncated first.
    Snapshot {
        /// The group.
        group: GroupId,
        /// The index that it stands for.
        index: Index,
        /// The term of the entry at that index.
        term: Term,
    },
    /// The group's replica begins anew: nothing of it that came before counts.
    Replica {
        /// The group.
        group: GroupId,
        /// Its life, another one than any before; `None`: there is none from here on.
        replica: Option<Incarnation>,
    },
    /// Entries of the group's log, said again, so that the segment that they are in can be freed.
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

/// What recovery hands out. Groups ascend, and a group's parts come in this order: replica, vote, snapshot,
/// commit, then the entries behind the snapshot with no gap. A part that does not exist is left out.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Replay<'a> {
    /// A replica of the group is kept here.
    Replica {
        /// The group.
        group: GroupId,
        /// Its life.
        replica: Incarnation,
    },
    /// The group's term, and who got this node's vote in it.
    Vote {
        /// The group.
        group: GroupId,
        /// The term.
        term: Term,
        /// The candidate, if any.
        vote: Option<NodeId>,
    },
    /// The group's durable snapshot.
    Snapshot {
        /// The group.
        group: GroupId,
        /// The index that it stands for.
        index: Index,
        /// The term of the entry at that index.
        term: Term,
    },
    /// An index up to which the group's entries are known to be committed; more of them may be.
    Commit {
        /// The group.
        group: GroupId,
        /// The index; not past the log's last one.
        commit: Index,
    },
    /// An entry of the group's log, its checksum verified.
    Entry(Entry<'a>),
}

/// One write of the journal, a whole number of 4 KiB pages on a page boundary.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Write {
    /// The segment's slot: which file.
    pub slot: u32,
    /// Where in the segment, in bytes.
    pub offset: u64,
    /// How much, in bytes.
    pub length: usize,
    /// What is durable once the write is synced.
    pub position: Position,
    /// What is to be written to both copies of the witness once the write is synced: to the second when the
    /// first is synced, too.
    pub witness: Option<Witness>,
}

/// The first page of a unit that was torn.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Torn {
    /// The segment's slot: which file.
    pub slot: u32,
    /// Where in the segment, in bytes.
    pub offset: u64,
}

/// Why a journal can't be read.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum JournalError {
    /// The journal is damaged outside its last sync unit.
    #[error("E101 the WAL is damaged in segment {slot} at byte {offset}: {what}")]
    Damaged {
        /// The segment's slot.
        slot: u32,
        /// Where in the segment, in bytes.
        offset: u64,
        /// What is wrong.
        what: &'static str,
    },
    /// The journal ends before what is known to have been synced.
    #[error(
        "E109 the WAL ends at batch {found}, but batch {synced} was synced: its newest segment is missing, empty or an older copy"
    )]
    Lost {
        /// The last unit that was found.
        found: Position,
        /// A unit that was synced.
        synced: Position,
    },
    /// Nothing says how far the journal goes.
    #[error(
        "E133 both copies of the WAL's high-water mark are damaged, so the last synced position is unknown"
    )]
    Unwitnessed,
    /// Written by a newer version.
    #[error(
        "E103 the WAL has format version {got}, but this version reads only formats up to {known}. Start the newer version"
    )]
    NewerFormat {
        /// The version on the disk.
        got: u32,
        /// The newest version known here.
        known: u32,
    },
}

/// The state of a journal.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct JournalStatus {
    /// The last unit that is durable.
    pub synced: u64,
    /// The unit that new records go to.
    pub appended: u64,
    /// Segments in use.
    pub segments_live: u32,
    /// Segments ready to be used.
    pub segments_free: u32,
    /// The size of a segment, in bytes.
    pub segment_bytes: u64,
}

/// Entries that keep the oldest segment from being freed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pin {
    /// The group.
    pub group: GroupId,
    /// The first index.
    pub first: Index,
    /// The last index.
    pub last: Index,
}

/// The place of entries whose unit has none yet.
const PENDING: u64 = u64::MAX;

/// One write-ahead log. See the [module](self).
pub struct Journal {
    segments_max: u32,
    room: Room,
    /// Random, the same in every unit of this journal.
    id: u64,
    /// What segments' seeds are drawn from.
    chance: Random,
    /// Each group as it is with the pending unit; the place of an entry is its segment's number.
    groups: Groups<u64>,
    /// Where groups with entries in the pending unit stand in `groups`.
    touched: Vec<usize>,
    /// Each group as it was before the pending unit: what a checkpoint says.
    base: Vec<GroupRow>,
    segments: Segments,
    /// The oldest segment that is needed, pending unit included.
    first_live: u64,
    /// The same before the pending unit.
    base_first_live: u64,
    /// Whether the oldest segment may have become free.
    freeing: bool,
    /// True if the pending unit frees a segment, or replaces older entries.
    reclaims: bool,
    /// The pending unit: room for a header, then records.
    pending: AlignedVec<PAGE_BYTES>,
    /// How many records the pending unit holds.
    records: u32,
    /// Whether the pending unit is wanted even without records.
    mark: bool,
    /// Whether the last sealed unit holds no records.
    marked: bool,
    /// The pending unit's number.
    next: Position,
    /// The last sealed unit's number, or the last recovered one's.
    sealed: Position,
    synced: Position,
    /// The sealed unit's bytes.
    flight: AlignedVec<PAGE_BYTES>,
    in_flight: Option<Flight>,
    /// What recovery found torn.
    torn: Vec<Torn>,
}

/// A unit that is being written.
#[derive(Clone, Copy, Debug)]
struct Flight {
    position: Position,
    /// Segments below are free once it is synced.
    first_live: u64,
}

impl Journal {
    /// Reads every segment (slot and bytes), hands what is alive to `visit`, and continues behind it.
    /// All zeros, or nothing at all, is a fresh journal, if no witness says that there was one. `seed` is
    /// another one at each start. Whoever calls this erases [`Journal::torn`] and keeps [`Journal::witness`] before the
    /// first write.
    ///
    /// # Errors
    /// [`JournalError::Damaged`], [`JournalError::Lost`] and [`JournalError::NewerFormat`]. What was visited is void
    /// then.
    ///
    /// # Panics
    /// When the configuration is out of its limits.
    pub fn recover(
        config: JournalConfig,
        seed: u64,
        segments: &[(u32, &[u8])],
        witness: Option<Witness>,
        visit: &mut dyn FnMut(Replay<'_>),
    ) -> Result<Journal, JournalError> {
        recover::recover(config, seed, (segments, witness), visit)
    }

    /// What is to be kept beside the segments, in both copies, before the journal is written to.
    pub fn witness(&self) -> Witness {
        Witness { journal: self.id, position: self.synced }
    }

    /// The pages to fill with zeros, and to sync, before the journal is written to.
    pub fn torn(&self) -> &[Torn] {
        &self.torn
    }

    /// Appends a record to the pending unit: one copy. Gives the position that must be synced for
    /// the record to be durable. A snapshot that is not newer than the group's is passed over.
    ///
    /// # Panics
    /// When the record contradicts what was appended before, or when there is no room: ask
    /// [`Journal::has_room`] before entries and [`Journal::carry_room`] before carried ones. Any
    /// other record always has room, some thousands of them in a unit.
    pub fn append(&mut self, record: Record<'_>) -> Position {
        append::append(self, record)
    }

    /// Whether a replica of the group may be created. Each group takes space in every segment's checkpoint.
    pub fn can_keep(&self, group: GroupId) -> bool {
        self.groups.find(group).is_some()
            || Room::fits(self.segments.bytes(), self.groups.ids.len() + 1)
    }

    /// Whether so many bytes of entries may be appended now.
    pub fn has_room(&self, bytes: usize) -> bool {
        let unit = self.pending.len() + record::RECORD_HEADER_BYTES + bytes;
        unit <= self.room.entries
            && self.segments.live_with(unit) <= self.segments_max - SEGMENTS_RESERVED
    }

    /// Whether so many bytes of a leader's own entries (renewals, ticks) may be appended now. A full journal
    /// still takes them, as far as half of what is kept back: what frees a segment needs the rest. So does a unit that
    /// clients' entries or carried ones fill.
    pub fn has_own_room(&self, bytes: usize) -> bool {
        let unit = self.pending.len() + record::RECORD_HEADER_BYTES + bytes;
        unit <= self.room.own
            && self.segments.live_with(unit) <= self.segments_max - SEGMENTS_RESERVED / 2
    }

    /// How many bytes of entries a leader may send at once to a journal like this: half of what
    /// [`Journal::has_room`] ever grants, so that other groups' entries do not shut them out.
    pub fn append_bytes_max(&self) -> usize {
        (self.room.entries - UNIT_HEADER_BYTES - record::RECORD_HEADER_BYTES) / 2
    }

    /// How many bytes of each group's entries may be uncommitted. A snapshot can't stand for those: they
    /// are carried, again and again, and if they filled the journal there would be no room left for the
    /// entry that commits them. All groups' together are a quarter of what entries may fill.
    pub fn tail_bytes_max(&self) -> usize {
        let segments = u64::from(self.segments_max - SEGMENTS_RESERVED);
        let groups = self.groups.ids.len().max(1) as u64;
        usize::try_from(segments * self.segments.bytes() / (4 * groups)).unwrap_or(usize::MAX)
    }

    /// How many bytes of entries may be carried now, in one record.
    pub fn carry_room(&self) -> usize {
        self.room.carry.saturating_sub(self.pending.len() + record::RECORD_HEADER_BYTES)
    }

    /// Asks for a unit without records, so that the last one is vouched for. Nothing happens when
    /// there is one already, when records wait anyway, when there is nothing to vouch for, or when
    /// what room there is is kept for what frees segments.
    pub fn mark(&mut self) {
        let last = self.records == 0 && self.sealed > Position::ZERO && !self.marked;
        self.mark |= last && self.has_room(0);
    }

    /// Lays the pending unit out and gives it its place, if there is something to write, nothing is
    /// in flight, and a segment is ready in case one is needed.
    pub fn seal(&mut self) -> Option<Write> {
        append::seal(self)
    }

    /// The bytes of the unit in flight. They stay where they are, on a page boundary of memory,
    /// until [`Journal::on_synced`].
    pub fn in_flight(&self) -> &[u8] {
        if self.in_flight.is_some() { &self.flight } else { &[] }
    }

    /// The unit in flight is durable.
    ///
    /// # Panics
    /// When another one is, or none.
    pub fn on_synced(&mut self, position: Position) {
        let flight = self.in_flight.take().expect("only a unit in flight is synced");
        assert!(flight.position == position, "the unit in flight is the one that is synced");
        assert!(position > self.synced, "positions only grow");
        self.synced = position;
        self.segments.release(flight.first_live);
        assert!(self.synced <= self.sealed, "only what was sealed is synced");
    }

    /// Every record at this position or below is durable.
    pub fn synced(&self) -> Position {
        self.synced
    }

    /// The unit that the last appended record is in.
    pub fn appended(&self) -> Position {
        if self.records > 0 { self.next } else { self.sealed }
    }

    /// A slot that was wanted is there: a file of a segment's size. What it holds does not matter.
    pub fn on_segment_ready(&mut self, slot: u32) {
        self.segments.on_ready(slot);
    }

    /// Reports that a slot which recovery read is a sparse file. Call it before the first [`Journal::seal`], in slot order.
    pub fn on_segment_sparse(&mut self, slot: u32) {
        self.segments.on_sparse(slot);
    }

    /// Hands out the slots to prepare: new ones, free sparse ones, or files of another size. Any other slot is reused without being
    /// prepared.
    pub fn take_wanted_segments(&mut self, each: &mut dyn FnMut(u32)) {
        self.segments.take_wanted(each);
    }

    /// A group's entries are committed up to `commit`; the next checkpoint says so, if no entries do before.
    pub fn on_commit(&mut self, group: GroupId, commit: Index) {
        let at = self.groups.find(group).expect("the journal keeps the group");
        let row = &mut self.groups.rows[at];
        row.commit = row.commit.max(commit);
    }

    /// When much of the journal is in use: what keeps the oldest segment from being freed. Make a
    /// snapshot of each group that is named, or carry what a snapshot can't stand for. A group may be
    /// named more than once, with other indexes.
    pub fn reclaim(&self, each: &mut dyn FnMut(Pin)) {
        let Some(current) = self.segments.live.back() else {
            return;
        };
        if current.number - self.first_live < u64::from(self.reclaim_above()) {
            return;
        }
        for (group, spans) in self.groups.ids.iter().zip(&self.groups.spans) {
            for span in spans.iter().filter(|s| s.place == self.first_live) {
                each(Pin { group: *group, first: span.first, last: span.last });
            }
        }
    }

    /// How many segments may be in use before any is reclaimed: three quarters of those that
    /// entries may fill.
    fn reclaim_above(&self) -> u32 {
        ((self.segments_max - SEGMENTS_RESERVED) * 3 / 4).max(1)
    }

    /// Whether nothing was ever durable in it.
    pub fn is_fresh(&self) -> bool {
        self.synced == Position::ZERO
    }

    /// What the journal knows of a group.
    #[cfg(test)]
    pub fn row(&self, group: GroupId) -> Option<&GroupRow> {
        self.groups.find(group).map(|at| &self.groups.rows[at])
    }

    /// The journal's state, for people.
    pub fn status(&self) -> JournalStatus {
        JournalStatus {
            synced: self.synced.0,
            appended: self.appended().0,
            segments_live: count(self.segments.live.len()),
            segments_free: count(self.segments.free()),
            segment_bytes: self.segments.bytes(),
        }
    }
}
