//! The write path: appends records to the pending batch, and places batches in segments.

use super::batch::{BATCH_HEADER_BYTES, BatchHeader, PAGE_BYTES, pages};
use super::high_water_mark::HighWaterMark;
use super::record::{self, RECORD_HEADER_BYTES, RecordHeader, RecordKind};
use super::room::Room;
use super::spans::Spans;
use super::{Durability, Flight, GroupRow, PENDING, Place, Record, Wal, Write, batch};
use crate::entry;
use crate::ids::{GroupId, Index, Position};

/// Adds a record to the pending batch and applies it to its group's row. Returns the position that
/// must be synced for the record to be durable.
pub(super) fn append(wal: &mut Wal, record: Record<'_>) -> Position {
    let (header, body) = header_and_body(record);
    let row_at = match wal.groups.find(header.group) {
        Some(row_at) => row_at,
        None => add_group(wal, &header),
    };

    // A snapshot that is no newer than the recorded one needs no record.
    let row = wal.groups.rows[row_at];
    if header.kind == RecordKind::Snapshot && Index(header.first) <= row.snapshot_index {
        return wal.appended();
    }

    // Carry records, which copy entries from the oldest segment, may fill only a part of a batch.
    let batch_bytes_max = match header.kind {
        RecordKind::Carry => wal.room.carry,
        _ => wal.room.all,
    };
    let batch_bytes = wal.pending.len() + RECORD_HEADER_BYTES + body.len();
    assert!(batch_bytes <= batch_bytes_max, "the caller has checked for room");

    // Update the group's row. Its new entries have no segment until the batch is sealed, so record
    // them as `PENDING`, and list the row for `seal` to fill in the segment.
    let applied = wal.groups.apply(row_at, &header, PENDING);
    if let Err(what) = applied {
        panic!("a record of group {} contradicts the WAL: {what}", header.group);
    }
    if matches!(header.kind, RecordKind::Entries | RecordKind::Carry) {
        assert!(starts_with_entry(body, header.group, Index(header.first)), "entries are verbatim");
        if !wal.rows_with_pending_entries.contains(&row_at) {
            wal.rows_with_pending_entries.push(row_at);
        }
    }

    note_effect_on_space(wal, header.kind);
    push_record(wal, &header, body);
    wal.pending_position
}

/// Notes whether a record of this kind may let the WAL free a segment.
#[inline]
fn note_effect_on_space(wal: &mut Wal, kind: RecordKind) {
    match kind {
        // New entries make no older ones obsolete.
        RecordKind::Entries => {}
        // These records replace older entries. So `seal` must look for segments to free, and may
        // write the batch even to an almost full WAL.
        RecordKind::Carry | RecordKind::Snapshot | RecordKind::Replica => {
            wal.may_free_segments = true;
            wal.batch_reclaims_space = true;
        }
        // After a truncation or a vote, `seal` only looks for segments to free.
        _ => wal.may_free_segments = true,
    }
}

pub(super) fn store_commits(wal: &mut Wal) {
    for at in 0..wal.groups.ids.len() {
        let group = wal.groups.ids[at];
        let row = wal.groups.rows[at];
        let commit = row.commit.min(row.last);
        let stored = wal.stored_commits.get(&group).copied().unwrap_or(Index::ZERO);
        if commit == stored || commit <= row.snapshot_index || !wal.has_room(0) {
            continue;
        }

        let header = RecordHeader::new(RecordKind::Vote, group).with_vote(row.vote);
        push_record(wal, &RecordHeader { term: row.term, last: commit.0, ..header }, &[]);
        wal.stored_commits.insert(group, commit);
    }
}

/// Adds a group that a split has created. Checkpoints have a row for it from now on. Returns the
/// position of that row.
#[cold]
fn add_group(wal: &mut Wal, record: &RecordHeader) -> usize {
    assert!(record.kind == RecordKind::Replica, "a group's first record creates its replica");
    let at = wal.groups.admit(record.group);
    wal.rows_before_batch.insert(at, GroupRow::NEW);

    // The insertion has moved each later group up by one.
    for place in wal.rows_with_pending_entries.iter_mut().filter(|place| **place >= at) {
        *place += 1;
    }
    assert!(!wal.rows_with_pending_entries.contains(&at), "a new group has no pending entries");

    wal.room = Room::new(wal.segments.bytes(), wal.groups.ids.len());
    at
}

fn starts_with_entry(entries: &[u8], group: GroupId, index: Index) -> bool {
    entry::read_unchecked(entries).is_ok_and(|e| e.header.group == group && e.header.index == index)
}

/// Splits a record into its stored header and its body. `push_record` fills in the header's length.
fn header_and_body(record: Record<'_>) -> (RecordHeader, &[u8]) {
    match record {
        Record::Entries { group, first, last, last_term, commit, bytes } => {
            let header = RecordHeader::new(RecordKind::Entries, group);
            let header = RecordHeader { first: first.0, last: last.0, term: last_term, ..header };
            (header.with_commit(commit), bytes)
        }
        Record::Carry { group, first, last, last_term, bytes } => {
            let header = RecordHeader::new(RecordKind::Carry, group);
            (RecordHeader { first: first.0, last: last.0, term: last_term, ..header }, bytes)
        }
        Record::Truncate { group, from } => {
            let header = RecordHeader::new(RecordKind::Truncate, group);
            (RecordHeader { first: from.0, ..header }, &[])
        }
        Record::Vote { group, term, vote } => {
            let header = RecordHeader::new(RecordKind::Vote, group);
            (RecordHeader { term, ..header }.with_vote(vote), &[])
        }
        Record::Snapshot { group, index, term } => {
            let header = RecordHeader::new(RecordKind::Snapshot, group);
            (RecordHeader { first: index.0, term, ..header }, &[])
        }
        Record::Replica { group, replica } => (RecordHeader::of_replica(group, replica), &[]),
    }
}

fn push_record(wal: &mut Wal, header: &RecordHeader, body: &[u8]) {
    let length = u32::try_from(body.len()).expect("a batch is far below 4 GiB");
    wal.pending.extend_from_slice(&RecordHeader { length, ..*header }.to_bytes());
    wal.pending.extend_from_slice(body);
    wal.pending_records += 1;
}

/// Completes the pending batch, places it in a segment, and returns the write to carry out. Returns
/// `None` if there is nothing to write, or the batch must wait for the previous write or for space.
pub(super) fn seal(wal: &mut Wal) -> Option<Write> {
    if wal.in_flight.is_some() || !has_batch_to_write(wal) {
        return None;
    }

    // Test this first, because the WAL's own records, which the next steps may add, do not count.
    let is_empty = wal.pending_records == 0;

    free_oldest_segments(wal);
    let has_space = make_space(wal);
    if !has_space {
        return None;
    }

    let mut write = place_batch(wal);
    wal.ends_with_empty_batch = is_empty;
    write.high_water_mark = update_high_water_mark(wal, &write);
    if wal.journal.is_some() {
        write.durability = choose_durability(wal, &write);
    }
    Some(write)
}

/// Notes whether recovery must find the batch that was just placed as `write`. Returns the
/// high-water mark to write with it, if the mark is raised. Recovery refuses a WAL that ends below
/// that mark.
#[inline]
fn update_high_water_mark(wal: &mut Wal, write: &Write) -> Option<HighWaterMark> {
    // An empty batch may be lost, unless it opens a segment.
    let opens_segment = write.offset == 0;
    if !wal.ends_with_empty_batch || opens_segment {
        wal.last_required_batch = write.position;
    }

    // Raise the mark on request, and with each new segment, so that recovery detects the loss of
    // that segment.
    let is_raise_requested = core::mem::take(&mut wal.is_high_water_raise_requested);
    if is_raise_requested || opens_segment { Some(raise_high_water_mark(wal)) } else { None }
}

/// Chooses how a WAL that has a journal makes the batch that it has just sealed durable.
fn choose_durability(wal: &mut Wal, write: &Write) -> Durability {
    // A high-water mark may name only what is synced in the segments. An empty batch means that the
    // engine is idle, and should release its part of the journal.
    let needs_segment_sync = write.high_water_mark.is_some() || wal.ends_with_empty_batch;
    if needs_segment_sync {
        return Durability::Segment;
    }

    wal.first_journaled.get_or_insert(Place { slot: write.slot, offset: write.offset });
    let flight = wal.in_flight.as_mut().expect("the batch was just placed");
    flight.durability = Durability::Journal;
    flight.durability
}

/// True if the pending batch has records, or an empty batch was requested. An empty batch proves to
/// recovery that the batch before it was synced.
#[inline]
fn has_batch_to_write(wal: &Wal) -> bool {
    wal.pending_records != 0 || wal.is_empty_batch_requested
}

/// Raises the high-water mark to the last batch that recovery must find, and returns the mark to
/// write. That batch may be the one being sealed, which is not synced yet.
#[inline]
fn raise_high_water_mark(wal: &mut Wal) -> HighWaterMark {
    // A mark that names the journal must be above all earlier marks, so that a stale copy of one of
    // those cannot hide it.
    if wal.journal.is_some() {
        wal.last_required_batch = wal.sealed;
    }
    wal.high_water = wal.last_required_batch;

    let up_to_last_sync = wal.high_water_mark();
    HighWaterMark { position: wal.last_required_batch, journal: wal.journal, ..up_to_last_sync }
}

/// Ensures that the newest segment can take the pending batch, by opening a new one if necessary.
/// Returns false if the batch must wait for space.
#[inline]
fn make_space(wal: &mut Wal) -> bool {
    // The last of the reserved space is only for batches that help to free a segment.
    if wal.segments.is_in_last_reserve() && !wal.batch_reclaims_space {
        return false;
    }

    let stays_in_segment = wal.segments.fits(wal.pending.len()) && !wal.segments.should_leave();
    if stays_in_segment {
        return true;
    }
    open_segment(wal)
}

/// Gives the pending batch the next pages of the newest segment, and makes it the batch in flight.
/// Returns its write, without a high-water mark.
#[inline]
fn place_batch(wal: &mut Wal) -> Write {
    // Pad the batch to whole pages, and fill in its header.
    let segment = *wal.segments.live.back().expect("a segment is open");
    let length = wal.pending.len();
    let padded = pages(length) * PAGE_BYTES;
    let offset = wal.segments.end;
    assert!(offset + padded as u64 <= segment.bytes, "a batch never leaves its segment");
    wal.pending.resize(padded, 0);

    let header = BatchHeader {
        length: u32::try_from(length).expect("a batch is far below 4 GiB"),
        wal: wal.id,
        seed: segment.seed,
        segment: segment.number,
        number: wal.pending_position,
        durable_below: Position(wal.synced.0 + 1),
        page: u32::try_from(offset / PAGE_BYTES as u64).expect("a segment is at most 4 GiB"),
        records: wal.pending_records,
    };
    assert!(wal.synced == wal.sealed, "one batch is in flight at a time");
    batch::seal_verified(&mut wal.pending, &header);
    wal.segments.end = offset + padded as u64;

    let position = wal.pending_position;
    assert!(position > wal.synced, "positions only grow");
    start_flight(wal, segment.number);
    Write {
        slot: segment.slot,
        offset,
        length: padded,
        position,
        high_water_mark: None,
        durability: Durability::Segment,
    }
}

/// Marks the pending batch as in flight, and starts a new, empty pending batch.
fn start_flight(wal: &mut Wal, segment: u64) {
    for at in wal.rows_with_pending_entries.drain(..) {
        wal.groups.spans[at].rename(PENDING, segment);
    }

    assert!(wal.in_flight.is_none(), "one batch is in flight at a time");
    wal.in_flight = Some(Flight {
        position: wal.pending_position,
        first_live: wal.first_live,
        durability: Durability::Segment,
    });
    core::mem::swap(&mut wal.pending, &mut wal.sealed_bytes);

    begin_batch(wal);
    wal.is_empty_batch_requested = false;
    wal.batch_reclaims_space = false;
    wal.pending_records = 0;
    wal.sealed = wal.pending_position;
    wal.pending_position = Position(wal.pending_position.0 + 1);
}

/// Starts an empty pending batch, and saves each group's current state. If this batch becomes the
/// first of a segment, it must begin with a checkpoint of the state before its own records.
pub(super) fn begin_batch(wal: &mut Wal) {
    wal.pending.clear();
    wal.pending.resize(BATCH_HEADER_BYTES, 0);

    // Cap each saved commit index at the group's last index, because the commit index may be ahead
    // of the entries appended so far.
    let rows = wal.groups.rows.iter();
    wal.rows_before_batch.clear();
    wal.rows_before_batch
        .extend(rows.map(|row| GroupRow { commit: row.commit.min(row.last), ..*row }));
    wal.first_live_before_batch = wal.first_live;
}

/// Adds a record that frees the oldest segments, if they contain no live entries.
fn free_oldest_segments(wal: &mut Wal) {
    if !wal.may_free_segments {
        return;
    }
    wal.may_free_segments = false;

    let current = wal.segments.live.back().map_or(0, |s| s.number);
    let before = wal.first_live;
    while wal.first_live < current && !is_needed(wal, wal.first_live) {
        wal.first_live += 1;
    }
    assert!(wal.first_live <= current.max(before), "the last segment is not freed");

    if wal.first_live > before {
        wal.batch_reclaims_space = true;
        let header = RecordHeader::new(RecordKind::Free, GroupId(0));
        push_record(wal, &RecordHeader { first: wal.first_live, ..header }, &[]);
    }
}

/// Whether the segment contains live entries, and so must not be freed.
fn is_needed(wal: &Wal, segment: u64) -> bool {
    let lives = |spans: &Spans<u64>| spans.iter().any(|span| span.place == segment);
    wal.groups.spans.iter().any(lives)
}

/// Opens the next segment, and inserts a checkpoint at the front of the pending batch. Returns
/// false if no segment can be opened.
fn open_segment(wal: &mut Wal) -> bool {
    // Draw the segment's seed from a copy, so that a failed attempt uses up no random number.
    let mut rng = wal.rng.clone();
    let is_open = wal.segments.open(rng.draw());
    if !is_open {
        return false;
    }
    wal.rng = rng;

    // Make the next `seal` look for segments to free. The new checkpoint repeats every group's term
    // and vote, so an older segment without live entries is no longer needed.
    wal.may_free_segments = true;
    prepend_checkpoint(wal);
    true
}

/// Inserts a checkpoint record at the front of the pending batch. It has a row with each group's
/// state before that batch.
fn prepend_checkpoint(wal: &mut Wal) {
    // Shift the pending records, to make room for the checkpoint before them.
    let checkpoint_bytes = record::checkpoint_bytes(wal.rows_before_batch.len());
    let checkpoint_end = BATCH_HEADER_BYTES + checkpoint_bytes;
    let old_length = wal.pending.len();
    wal.pending.resize(old_length + checkpoint_bytes, 0);
    wal.pending.copy_within(BATCH_HEADER_BYTES..old_length, checkpoint_end);

    // Fill that room with the record's header, and then its rows.
    let rows_bytes = checkpoint_bytes - RECORD_HEADER_BYTES;
    let header = RecordHeader {
        length: u32::try_from(rows_bytes).expect("an engine keeps few groups"),
        first: wal.first_live_before_batch,
        ..RecordHeader::new(RecordKind::Checkpoint, GroupId(0))
    };
    let checkpoint = &mut wal.pending[BATCH_HEADER_BYTES..checkpoint_end];
    let (head, rows) = checkpoint.split_at_mut(RECORD_HEADER_BYTES);
    head.copy_from_slice(&header.to_bytes());

    for (at, row_bytes) in rows.as_chunks_mut().0.iter_mut().enumerate() {
        let row = wal.rows_before_batch[at];
        *row_bytes = record::row_to_bytes(wal.groups.ids[at], &row);
    }
    wal.pending_records += 1;
}
