//! Recovery: finds the live segments, checks them for damage, and determines where writing
//! continues.

use super::append;
use super::batch::{self, Batch, BatchError, PAGE_BYTES};
use super::high_water_mark::HighWaterMark;
use super::record::RecordKind;
use super::replay::Replayed;
use super::room::{Room, SEGMENTS_MIN};
use super::segments::{Live, Segments, count};
use super::{Replay, Torn, Wal, WalConfig, WalError};
use crate::ids::Position;
use alloc::vec::Vec;
use rkyv::util::AlignedVec;
use wire::random::Random;

/// At each start, the WAL skips a random count of batch numbers, up to about this many. Batch
/// numbers must never be reused, but a torn batch may have left no readable header, so recovery
/// cannot know its number. The random gap makes a reuse very unlikely.
pub(super) const GAP_MAX: u64 = 1 << 32;

/// The number of a new WAL's first segment.
const FIRST_SEGMENT: u64 = 1;

/// A segment whose first batch is intact.
#[derive(Clone, Copy)]
pub(super) struct Head<'a> {
    pub slot: u32,
    pub bytes: &'a [u8],
    pub batch: Batch<'a>,
}

impl Head<'_> {
    pub fn number(&self) -> u64 {
        self.batch.header.segment
    }

    pub fn damaged(&self, offset: usize, what: &'static str) -> WalError {
        WalError::Damaged { slot: self.slot, offset: offset as u64, what }
    }
}

/// The findings of recovery in the segment files.
struct Recovered<'a> {
    /// The segments that are in use, oldest first.
    live: Vec<Head<'a>>,
    replayed: Replayed,
    torn: Vec<Torn>,
    /// True if the last run stopped in order.
    was_closed: bool,
}

/// Rebuilds a WAL from its segment files, and passes each group's state and entries to `visit`.
pub(super) fn recover(
    config: WalConfig,
    seed: u64,
    segments: &[(u32, &[u8])],
    high_water_mark: Option<HighWaterMark>,
    visit: &mut dyn FnMut(Replay<'_>),
) -> Result<Wal, WalError> {
    assert!(config.segments_max >= SEGMENTS_MIN, "a WAL needs a few segments");

    // Replaying the journal removes its id from the mark.
    if high_water_mark.is_some_and(|mark| mark.journal.is_some()) {
        return Err(WalError::JournalLost);
    }

    let live = find_live(segments)?;
    let mut replayed = Replayed::new(&config.groups);
    for (at, head) in live.iter().enumerate() {
        replayed.replay(at, head)?;
    }

    // Finish the checks for lost batches before `visit` sees anything.
    let torn = find_torn(segments, &live, &replayed)?;
    check_high_water_mark(high_water_mark, &live, replayed.last)?;

    replayed.visit(&live, visit)?;

    let was_closed = high_water_mark.is_some_and(|it| proves_orderly_stop(it, &replayed));
    let recovered = Recovered { live, replayed, torn, was_closed };
    Ok(resume_writing(&config, seed, segments, recovered))
}

/// True if `mark` shows that the last run stopped in order, which flags the mark as closed. The
/// flag is stale if a batch with a record of any group follows the mark: an older build ignores the
/// mark, and keeps writing.
fn proves_orderly_stop(mark: HighWaterMark, replayed: &Replayed) -> bool {
    mark.is_closed && replayed.last_nonempty_batch <= mark.position
}

/// Builds the WAL that continues after the last recovered batch.
fn resume_writing(
    config: &WalConfig,
    seed: u64,
    files: &[(u32, &[u8])],
    recovered: Recovered<'_>,
) -> Wal {
    let Recovered { live, replayed, torn, was_closed } = recovered;
    let mut rng = Random::new(seed);

    // A WAL without a live segment is new, and draws its id.
    let id = match live.last() {
        Some(head) => head.batch.header.wal,
        None => rng.draw(),
    };

    let segments = classify_segment_files(config, files, &live, &replayed);
    let groups = replayed.groups_by_segment(&live);
    let room = Room::new(config.segment_bytes, groups.ids.len());
    let first_live = live.first().map_or(FIRST_SEGMENT, Head::number);
    let commits = groups.rows.iter().map(|row| row.commit);
    let stored_commits = groups.ids.iter().copied().zip(commits).collect();
    let pending_position = draw_next_batch_number(&replayed, &mut rng);
    let ends_with_empty_batch = replayed.last_nonempty_batch < replayed.last;

    let mut wal = Wal {
        segments_max: segments.max,
        reclaim_above: super::size::reclaim_above(config.segments_max),
        room,
        id,
        rng,
        groups,
        rows_with_pending_entries: Vec::new(),
        rows_before_batch: Vec::new(),
        stored_commits,
        segments,
        first_live,
        first_live_before_batch: first_live,
        newest_retired: 0,
        may_free_segments: true,
        batch_reclaims_space: false,
        pending: AlignedVec::new(),
        pending_records: 0,
        is_empty_batch_requested: false,
        ends_with_empty_batch,
        pending_position,
        sealed: replayed.last,
        synced: replayed.last,
        last_required_batch: replayed.last,
        high_water: replayed.last,
        is_high_water_raise_requested: false,
        journal: None,
        first_journaled: None,
        was_closed,
        has_lost_files: false,
        sealed_bytes: AlignedVec::new(),
        in_flight: None,
        torn,
    };
    append::begin_batch(&mut wal);
    wal
}

/// Chooses the number of this run's first batch: a random step above the number of every batch that
/// replay has seen, intact or torn. [`GAP_MAX`] explains why.
fn draw_next_batch_number(replayed: &Replayed, rng: &mut Random) -> Position {
    let highest_seen = replayed.last.max(replayed.torn);
    // A step of 2 or more skips at least one batch number, which a torn batch may have used.
    let gap = 2 + rng.draw() % GAP_MAX;
    Position(highest_seen.0 + gap)
}

/// Returns the segments that are in use, oldest first, each with its first batch (its `Head`).
/// `segments` has the slot number and the contents of each file.
fn find_live<'a>(segments: &[(u32, &'a [u8])]) -> Result<Vec<Head<'a>>, WalError> {
    let mut heads = Vec::new();
    for (slot, bytes) in segments.iter().copied() {
        match batch::read(bytes, 0) {
            Ok(batch) => heads.push(Head { slot, bytes, batch }),
            Err(BatchError::Newer { got }) => return Err(newer_format(got)),
            // The file is unused, torn or damaged. Later checks find out if it is needed.
            Err(_) => {}
        }
    }

    heads.sort_by_key(Head::number);
    let Some(newest) = heads.last().copied() else {
        return Ok(heads);
    };
    if let Some(head) = heads.iter().find(|h| h.batch.header.wal != newest.batch.header.wal) {
        return Err(head.damaged(0, "the segment belongs to another WAL"));
    }

    // Leave out the segments that have been freed.
    let first_live = recorded_first_live(&newest)?;
    let free = heads.partition_point(|h| h.number() < first_live);
    heads.drain(..free);
    if heads.is_empty() {
        return Err(newest.damaged(0, "the newest segment is recorded as free"));
    }

    // The remaining segments must be numbered consecutively from `first_live`.
    for (head, number) in heads.iter().zip(first_live..) {
        if head.number() > number {
            return Err(head.damaged(0, "the previous segment is missing"));
        }
        if head.number() < number {
            return Err(head.damaged(0, "the segment exists twice"));
        }
    }
    Ok(heads)
}

/// The number of the oldest live segment, according to the last checkpoint or free record in
/// `newest`. Every segment is written with a checkpoint at its start, so it has such a record.
fn recorded_first_live(newest: &Head<'_>) -> Result<u64, WalError> {
    let mut first_live = 0;
    for batch in chain(newest) {
        for (header, _) in batch?.records() {
            if matches!(header.kind, RecordKind::Checkpoint | RecordKind::Free) {
                first_live = header.first;
            }
        }
    }
    Ok(first_live)
}

/// Iterates over a segment's consecutive valid batches, from its start.
pub(super) fn chain<'a>(
    head: &Head<'a>,
) -> impl Iterator<Item = Result<Batch<'a>, WalError>> + use<'a> {
    let bytes = head.bytes;
    let mut next = Some(head.batch);
    core::iter::from_fn(move || {
        let batch = next.take()?;
        match next_batch(bytes, &batch) {
            Ok(following) => next = following,
            Err(error) => return Some(Err(error)),
        }
        Some(Ok(batch))
    })
}

/// Returns the batch directly after `batch`, or `None` if the WAL does not continue there.
fn next_batch<'a>(bytes: &'a [u8], batch: &Batch<'a>) -> Result<Option<Batch<'a>>, WalError> {
    let offset = batch.end();
    if offset >= bytes.len() {
        return Ok(None);
    }

    // Files are reused, so the next page may still have a batch from an earlier use of this file.
    let is_of_this_segment = |header: &batch::BatchHeader| {
        header.seed == batch.header.seed
            && header.wal == batch.header.wal
            && header.segment == batch.header.segment
    };

    match batch::read(bytes, offset) {
        Ok(next) => {
            let is_later = next.header.number > batch.header.number;
            Ok((is_of_this_segment(&next.header) && is_later).then_some(next))
        }
        // A batch in a newer format is an error, unless it is such a leftover.
        Err(BatchError::Newer { got }) => match batch::unverified_header(bytes, offset) {
            Some(header) if is_of_this_segment(&header) => Err(newer_format(got)),
            _ => Ok(None),
        },
        Err(_) => Ok(None),
    }
}

fn newer_format(got: u32) -> WalError {
    WalError::NewerFormat { got, known: batch::VERSION }
}

/// Returns the first page of each torn batch, for the caller to zero. If a torn batch's header
/// stayed on disk, a later write of the same data could supply its missing pages, and the discarded
/// batch would become valid.
///
/// Fails if it finds an intact batch that is newer than the last replayed one, because replay
/// should have reached that batch. Replay can miss it only if the first batch of its segment is
/// unreadable, or the disk wrote a batch to the wrong place.
fn find_torn(
    segments: &[(u32, &[u8])],
    live: &[Head<'_>],
    replayed: &Replayed,
) -> Result<Vec<Torn>, WalError> {
    assert!(replayed.ends.len() == live.len(), "each segment in use ends somewhere");

    let mut torn = Vec::new();
    for (slot, bytes) in segments.iter().copied() {
        // Scan the pages that replay has not read: the rest of a live segment, or a whole file.
        let replayed_to = live.iter().position(|h| h.slot == slot).map(|at| replayed.ends[at]);
        for page in (replayed_to.unwrap_or(0)..bytes.len()).step_by(PAGE_BYTES) {
            // Only the header's magic number is verified here, so a torn batch is found too.
            let Some(header) = batch::unverified_header(bytes, page) else { continue };

            // Files are reused, so skip what an earlier use or another WAL has left behind.
            if !is_past_end(&header, live.last(), replayed.last) {
                continue;
            }

            if batch::is_intact(bytes, page) {
                let place =
                    UnreadPage { slot, offset: page, is_in_live_segment: replayed_to.is_some() };
                check_not_missed(&header, place, replayed)?;
            } else {
                torn.push(Torn { slot, offset: page as u64 });
            }
        }
    }
    Ok(torn)
}

/// A page of a segment file that replay has not read.
#[derive(Clone, Copy)]
struct UnreadPage {
    slot: u32,
    offset: usize,
    /// False if replay skipped the whole file.
    is_in_live_segment: bool,
}

/// Fails if replay should have reached the intact batch that starts at `page` with `header`. The
/// error locates the damage.
fn check_not_missed(
    header: &batch::BatchHeader,
    page: UnreadPage,
    replayed: &Replayed,
) -> Result<(), WalError> {
    if !replayed.misses(header) {
        // The batch's number is invalid, or not above the last replayed one, so it proves no loss.
        Ok(())
    } else if !page.is_in_live_segment && replayed.lacks_synced_batch(header) {
        // Replay skipped this file, and the header records the sync of another unreplayed batch.
        Err(unreadable_first_batch(page.slot))
    } else {
        Err(unreachable_batch(page.slot, page.offset))
    }
}

/// Whether `header` belongs to this WAL, and to a batch after its replayed end. Only such a batch
/// can be torn. The WAL ends with batch `last` in the segment `newest`, if it has a live segment.
fn is_past_end(header: &batch::BatchHeader, newest: Option<&Head<'_>>, last: Position) -> bool {
    let is_of_this_wal = newest.is_none_or(|head| header.wal == head.batch.header.wal);

    // Compare the segment number as well as the batch number, because older builds did not zero
    // torn batches. Such a build may have left a torn batch in the next segment, and then written
    // higher-numbered batches to the current segment.
    let is_later = header.number > last || header.segment > newest.map_or(0, Head::number);
    is_of_this_wal && is_later
}

/// The error for a file that replay skipped, although it contains synced batches.
fn unreadable_first_batch(slot: u32) -> WalError {
    let what = "the segment's first batch is unreadable, but later batches were synced";
    WalError::Damaged { slot, offset: 0, what }
}

/// The error for an intact batch at `offset` that replay should have reached.
fn unreachable_batch(slot: u32, offset: usize) -> WalError {
    let what = "this batch is newer than the WAL's last batch, but is not adjacent to it";
    WalError::Damaged { slot, offset: offset as u64, what }
}

/// Checks that recovery has found the batch that the high-water mark records as synced. `found` is
/// the number of the last replayed batch.
fn check_high_water_mark(
    high_water_mark: Option<HighWaterMark>,
    live: &[Head<'_>],
    found: Position,
) -> Result<(), WalError> {
    // Skip the check only if the high-water mark is missing or zero. Blank segments are no reason
    // to skip it: with a nonzero high-water mark, they mean that synced data was lost.
    let Some(high_water_mark) = high_water_mark.filter(|it| it.position > Position::ZERO) else {
        return Ok(());
    };

    if let Some(newest) = live.last().filter(|h| h.batch.header.wal != high_water_mark.wal) {
        return Err(newest.damaged(0, "the segment belongs to another WAL"));
    }
    if found < high_water_mark.position {
        return Err(WalError::Lost { found, synced: high_water_mark.position });
    }
    Ok(())
}

/// Sorts the segment files into those in use and the free ones, and finds where writing continues.
fn classify_segment_files(
    config: &WalConfig,
    files: &[(u32, &[u8])],
    live: &[Head<'_>],
    replayed: &Replayed,
) -> Segments {
    let mut segments = Segments::new(config.segment_bytes, config.segments_max);
    let whole_pages = |bytes: &[u8]| (bytes.len() / PAGE_BYTES * PAGE_BYTES) as u64;
    for (head, end) in live.iter().zip(&replayed.ends) {
        segments.live.push_back(Live {
            number: head.number(),
            slot: head.slot,
            bytes: whole_pages(head.bytes),
            seed: head.batch.header.seed,
            end: *end as u64,
            is_sparse: false,
            is_damaged: false,
        });
    }
    segments.end = replayed.ends.last().map_or(0, |end| *end as u64);
    assert!(
        segments.live.back().is_none_or(|last| segments.end <= last.bytes),
        "the end is in range"
    );

    // A free file is ready for use only if it has the configured size.
    let is_live = |slot: u32| live.iter().any(|head| head.slot == slot);
    for (slot, bytes) in files.iter().filter(|(slot, _)| !is_live(*slot)) {
        if bytes.len() as u64 == config.segment_bytes {
            segments.ready.push_back(*slot);
        } else {
            segments.to_recreate.push(*slot);
        }
    }

    // The WAL can be full already, for example if the limit on segments was higher before the
    // restart. Freeing a segment needs room for a batch, so allow one more segment than are live.
    if segments.is_in_last_reserve() {
        segments.max = count(segments.live.len()) + 1;
    }
    segments
}
