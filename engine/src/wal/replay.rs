//! Replays the records of the live segments in write order, to rebuild each group's state and the
//! locations of its entries.

use super::batch::{self, BATCH_HEADER_BYTES, Batch, BatchHeader, COUNTED_MAX, PAGE_BYTES};
use super::groups::{GroupRow, Groups};
use super::record::{self, ROW_BYTES, RecordHeader, RecordKind};
use super::recover::{GAP_MAX, Head, chain};
use super::spans::Spans;
use super::{Replay, WalError};
use crate::entry;
use crate::ids::{GroupId, Index, Position, Term};
use alloc::vec::Vec;
use core::ops::{Range, RangeInclusive};
use wire::layout::SHARDS_MAX;

/// The location of a range of log entries in the WAL.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Extent {
    /// The entries were in a segment that has been freed, so they cannot be read. This is valid
    /// only if a later record truncates them, replaces them with a snapshot, or rewrites them.
    Freed,
    /// The entries are in the record body at this location.
    At {
        /// The index of the segment among the live ones, oldest first.
        segment: usize,
        /// The body's offset in the segment, in bytes.
        offset: usize,
        /// The body's size, in bytes.
        length: usize,
    },
}

/// The state rebuilt from the batches replayed so far.
pub(super) struct Replayed {
    groups: Groups<Extent>,
    /// The number of the last intact batch.
    pub last: Position,
    /// The end offset of each segment's last batch, in bytes, oldest segment first.
    pub ends: Vec<usize>,
    /// The highest batch number found in the header of any torn batch after `last`.
    pub torn: Position,
    /// The number of the last batch that has a record of some group, unlike the empty batch that
    /// `Wal::request_empty_batch` requests.
    pub last_nonempty_batch: Position,
}

impl Replayed {
    pub fn new(groups: &[GroupId]) -> Replayed {
        Replayed {
            groups: Groups::new(groups),
            last: Position::ZERO,
            ends: Vec::new(),
            torn: Position::ZERO,
            last_nonempty_batch: Position::ZERO,
        }
    }

    /// Replays the batches of one segment. `segment` is its index among the live ones.
    pub fn replay(&mut self, segment: usize, head: &Head<'_>) -> Result<(), WalError> {
        assert!(self.ends.len() == segment, "segments are replayed in their order");

        let mut end = 0;
        for batch in chain(head) {
            let batch = batch?;

            // A batch's header says which earlier batches were synced, and replay must have seen
            // those. The oldest live batch is exempt, because its predecessors were freed.
            let is_oldest_batch = segment == 0 && batch.offset == 0;
            let follows_gap = !is_oldest_batch && self.lacks_synced_batch(&batch.header);
            if follows_gap {
                return Err(head.damaged(batch.offset, "a synced batch before this one is missing"));
            }
            if batch.header.number <= self.last {
                return Err(
                    head.damaged(batch.offset, "the segment is older than the one before it")
                );
            }

            self.replay_batch(segment, head, &batch)?;
            self.last = batch.header.number;
            end = batch.end();
            assert!(end <= head.bytes.len(), "a batch lies in its segment");
        }

        self.ends.push(end);
        self.scan_after_last_batch(head, end)
    }

    /// Scans the pages after a segment's last valid batch, and records the highest batch number
    /// found there in `torn`. Fails if the header of an intact batch in those pages proves that
    /// replay has missed a synced batch.
    fn scan_after_last_batch(&mut self, head: &Head<'_>, end: usize) -> Result<(), WalError> {
        for page in (end..head.bytes.len()).step_by(PAGE_BYTES) {
            let Some(claim) = batch::unverified_header(head.bytes, page) else { continue };
            if claim.seed != head.batch.header.seed || claim.wal != head.batch.header.wal {
                continue;
            }

            if self.lacks_synced_batch(&claim) && batch::is_intact(head.bytes, page) {
                return Err(head.damaged(end, "a synced batch is unreadable"));
            }

            // A torn header may contain garbage, so accept only a plausible batch number.
            if claim.number.0 < self.last.0.saturating_add(2 * GAP_MAX) {
                self.torn = self.torn.max(claim.number);
            }
        }
        Ok(())
    }

    /// True if the header `claim` says that a batch newer than the last replayed one was synced.
    /// That missing batch was then lost to damage, and not torn by a crash.
    pub fn lacks_synced_batch(&self, claim: &BatchHeader) -> bool {
        claim.durable_below.0 > self.last.0 + 1
    }

    /// Returns true if replay missed the intact batch whose header is `claim`. Only one batch is in
    /// flight at a time, so a batch numbered above `last` was written after `last`, and is neither
    /// stale nor torn.
    pub fn misses(&self, claim: &BatchHeader) -> bool {
        self.last < claim.number && claim.number.0 <= COUNTED_MAX
    }

    /// Applies a batch's records, and checks that they match the batch's header.
    fn replay_batch(
        &mut self,
        segment: usize,
        head: &Head<'_>,
        batch: &Batch<'_>,
    ) -> Result<(), WalError> {
        let is_oldest_segment = segment == 0;
        let opens_segment = batch.offset == 0;

        let mut record_at = batch.offset + BATCH_HEADER_BYTES;
        let mut records_read = 0;
        for (header, body) in batch.records() {
            // A segment's first record is a checkpoint, and no other record is.
            let expects_checkpoint = opens_segment && records_read == 0;
            let is_checkpoint = header.kind == RecordKind::Checkpoint;
            if is_checkpoint != expects_checkpoint {
                return Err(head.damaged(batch.offset, "a checkpoint is out of its place"));
            }

            let body_at = record_at + record::RECORD_HEADER_BYTES;
            let applied = match header.kind {
                RecordKind::Checkpoint => self.apply_checkpoint(is_oldest_segment, body),
                // `find_live` has already left out the segments that this record frees.
                RecordKind::Free => Ok(()),
                // Every other kind of record belongs to one group, so this batch is now the last
                // one with a group's record.
                _ => {
                    self.last_nonempty_batch = batch.header.number;
                    let place = Extent::At { segment, offset: body_at, length: body.len() };
                    self.apply_to_group(&header, place)
                }
            };
            applied.map_err(|what| head.damaged(record_at, what))?;

            record_at = body_at + body.len();
            records_read += 1;
        }

        // The loop also ends at a malformed record, so check that it has read the whole batch.
        let has_read_all = record_at == batch.offset + batch.header.length as usize
            && records_read == batch.header.records;
        let lacks_checkpoint = opens_segment && records_read == 0;
        if !has_read_all || lacks_checkpoint {
            return Err(head.damaged(batch.offset, "a batch holds no well-formed records"));
        }
        Ok(())
    }

    /// Applies a record to the group that it names. `place` is the location of the record's body.
    fn apply_to_group(&mut self, header: &RecordHeader, place: Extent) -> Result<(), &'static str> {
        let at = match header.kind {
            RecordKind::Replica => self.find_or_add_group(header.group),
            _ => self.groups.find(header.group),
        };
        self.groups.apply(at.ok_or("a record is of an unknown group")?, header, place)
    }

    /// Returns the position of `group` in `self.groups`. Adds the group if it is unknown, because a
    /// split may have created it. Returns `None` for an unknown group whose id is above
    /// `SHARDS_MAX`.
    fn find_or_add_group(&mut self, group: GroupId) -> Option<usize> {
        if group.0 <= SHARDS_MAX { Some(self.groups.admit(group)) } else { self.groups.find(group) }
    }

    /// Replays a checkpoint record. The oldest checkpoint initializes the state, and later ones
    /// must match the replayed state.
    fn apply_checkpoint(&mut self, is_oldest: bool, body: &[u8]) -> Result<(), &'static str> {
        if !body.len().is_multiple_of(ROW_BYTES) {
            return Err("a checkpoint is no table of rows");
        }

        let mut previous_group = None;
        for (group, row) in record::rows(body) {
            let at = self.find_or_add_group(group).ok_or("a checkpoint is of an unknown group")?;
            if previous_group.is_some_and(|previous| previous >= group) {
                return Err("a checkpoint names its groups out of order");
            }
            previous_group = Some(group);

            let log_ends_too_early = row.last < row.snapshot_index || row.last < row.commit;
            let is_index_implausible = row.last.0 > COUNTED_MAX;
            if log_ends_too_early || is_index_implausible {
                return Err("a checkpoint contradicts itself");
            }

            if is_oldest {
                self.initialize_group(at, row);
            } else {
                self.reconcile_group(at, row)?;
            }
        }
        Ok(())
    }

    /// Starts the group at position `at` from its `row` in the oldest checkpoint.
    fn initialize_group(&mut self, at: usize, row: GroupRow) {
        self.groups.rows[at] = row;
        // The entries that the oldest checkpoint counts were in earlier, freed segments.
        if row.first() <= row.last {
            self.groups.spans[at].push(row.first(), row.last, Extent::Freed);
        }
    }

    /// Checks that the group at position `at` matches its `row` in a later checkpoint, and keeps
    /// the higher of the two commit indexes.
    fn reconcile_group(&mut self, at: usize, row: GroupRow) -> Result<(), &'static str> {
        let replayed = &mut self.groups.rows[at];
        // Only the commit index may differ, because it can rise without a record.
        if (GroupRow { commit: row.commit, ..*replayed }) != row {
            return Err("a checkpoint contradicts what was replayed");
        }
        replayed.commit = replayed.commit.max(row.commit);
        Ok(())
    }

    /// Passes each group's state and live entries to `visit`.
    pub fn visit(
        &self,
        live: &[Head<'_>],
        visit: &mut dyn FnMut(Replay<'_>),
    ) -> Result<(), WalError> {
        for (at, (group, row)) in self.groups.ids.iter().zip(&self.groups.rows).enumerate() {
            let group = *group;
            if let Some(replica) = row.replica {
                visit(Replay::Replica { group, replica });
            }
            if row.term > Term::ZERO {
                visit(Replay::Vote { group, term: row.term, vote: row.vote });
            }
            if row.snapshot_index > Index::ZERO {
                visit(Replay::Snapshot {
                    group,
                    index: row.snapshot_index,
                    term: row.snapshot_term,
                });
            }
            if row.commit > Index::ZERO {
                visit(Replay::Commit { group, commit: row.commit });
            }

            for span in self.groups.spans[at].iter() {
                // Entries that are still live must not be in a freed segment (`Extent::Freed`).
                // That segment is gone, so report the damage at the start of the oldest live one.
                let Extent::At { segment, offset, length } = span.place else {
                    return Err(live[0].damaged(0, "entries from before this segment are nowhere"));
                };
                let head = &live[segment];
                visit_entries(head, offset..offset + length, group, span.first..=span.last, visit)?;
            }
        }
        Ok(())
    }

    pub fn groups_by_segment(&self, live: &[Head<'_>]) -> Groups<u64> {
        let by_segment = |spans: &Spans<Extent>| {
            let mut out = Spans::new();
            for span in spans.iter() {
                let Extent::At { segment, .. } = span.place else {
                    unreachable!("`visit` has rejected entries in freed segments")
                };
                out.push(span.first, span.last, live[segment].number());
            }
            out
        };

        Groups {
            ids: self.groups.ids.clone(),
            rows: self.groups.rows.clone(),
            spans: self.groups.spans.iter().map(by_segment).collect(),
        }
    }
}

/// Passes the `live` entries of one record to `visit`. `body` is the byte range of that record's
/// body in the segment `head`.
fn visit_entries(
    head: &Head<'_>,
    body: Range<usize>,
    group: GroupId,
    live: RangeInclusive<Index>,
    visit: &mut dyn FnMut(Replay<'_>),
) -> Result<(), WalError> {
    let (first, last) = live.into_inner();
    let mut offset = body.start;
    let mut previous: Option<Index> = None;
    loop {
        let entry = entry::read(&head.bytes[offset..body.end])
            .map_err(|_| head.damaged(offset, "an entry of a whole batch is unreadable"))?;
        let index = entry.header.index;

        // The record must begin no later than `first`, and continue without a gap.
        let in_order = match previous {
            None => index <= first,
            Some(previous) => index == previous.next(),
        };
        if entry.header.group != group || !in_order {
            return Err(head.damaged(offset, "an entry is out of its place"));
        }

        // The record may begin with entries that are no longer live.
        if index >= first {
            visit(Replay::Entry(entry));
        }
        if index >= last {
            return Ok(());
        }

        previous = Some(index);
        offset += entry.bytes.len();
    }
}
