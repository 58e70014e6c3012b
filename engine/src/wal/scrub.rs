//! Verifies the segments of a running WAL, and gives up those that are damaged.
//!
//! A synced page is never written again, so a damaged segment is *retired* instead:
//!
//! 1. If it is the newest segment, the next batch opens another.
//! 2. [`Wal::reclaim`] reports the entries in it and in all older segments. Their groups have them
//!    in memory, and replace them with a snapshot or carry them forward.
//! 3. The segment is freed, and gets a new file before its next use.

use super::Wal;
use super::batch::{self, PAGE_BYTES};
use super::segments::Live;
use alloc::vec::Vec;

/// The synced part of a segment in use.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SyncedSegment {
    /// The slot that identifies the segment's file.
    pub slot: u32,
    /// The segment's number.
    pub number: u64,
    /// The end of the last synced batch, in bytes.
    pub end: u64,
    /// The size of the file, in bytes.
    pub bytes: u64,
    seed: u64,
}

/// Verifies a segment piece by piece, so that it need not be in memory.
pub struct SegmentVerifier {
    segment: SyncedSegment,
    /// The offset of the next page, in bytes.
    offset: u64,
    /// The batch that the next page continues.
    batch: Option<batch::Checksum>,
    is_damaged: bool,
}

impl SegmentVerifier {
    /// Starts at the segment's first page.
    pub fn new(segment: SyncedSegment) -> SegmentVerifier {
        SegmentVerifier { segment, offset: 0, batch: None, is_damaged: false }
    }

    /// Takes the next bytes of the segment. Only whole pages count.
    pub fn feed(&mut self, pages: &[u8]) {
        for page in pages.as_chunks::<PAGE_BYTES>().0 {
            if !self.is_damaged {
                let is_accepted = self.accepts(page);
                self.is_damaged = !is_accepted;
            }
            self.offset += PAGE_BYTES as u64;
        }
    }

    /// True if the bytes so far were the segment's synced part, and are intact.
    pub fn is_intact(&self) -> bool {
        !self.is_damaged && self.batch.is_none() && self.offset == self.segment.end
    }

    fn accepts(&mut self, page: &[u8]) -> bool {
        let mut checksum = match self.batch.take() {
            Some(checksum) => checksum,
            None if self.starts_batch(page) => batch::Checksum::expected_by(page),
            None => return false,
        };

        let verdict = checksum.add(page);
        if verdict.is_none() {
            self.batch = Some(checksum);
        }
        verdict != Some(false)
    }

    /// True if a page claims to begin a batch at this place, in this use of the file.
    fn starts_batch(&self, page: &[u8]) -> bool {
        batch::unverified_header(page, 0).is_some_and(|header| {
            header.seed == self.segment.seed
                && u64::from(header.page) * PAGE_BYTES as u64 == self.offset
        })
    }
}

impl Wal {
    /// The synced parts of the segments that are in use and not retired, oldest first.
    pub fn synced_segments(&self) -> Vec<SyncedSegment> {
        let newest = self.segments.live.back().map_or(0, |it| it.number);
        let newest_end = self.segments.end - self.in_flight().len() as u64;
        let end_of = |live: &Live| match self.first_journaled {
            Some(first) if first.slot == live.slot => first.offset,
            _ if live.number == newest => newest_end,
            _ => live.end,
        };

        let in_use = self.segments.live.iter().filter(|it| self.is_in_use(it.number));
        let synced = in_use.map(|live| SyncedSegment {
            slot: live.slot,
            number: live.number,
            end: end_of(live),
            bytes: live.bytes,
            seed: live.seed,
        });
        synced.collect()
    }

    /// True if the segment with this number has been neither freed nor retired.
    pub fn is_in_use(&self, number: u64) -> bool {
        let mut live = self.segments.live.iter();
        number >= self.first_live && live.any(|it| it.number == number && !it.is_damaged)
    }

    /// Retires the segment with this number.
    pub fn retire(&mut self, number: u64) {
        for segment in self.segments.live.iter_mut().filter(|it| it.number == number) {
            segment.is_damaged = true;
        }
        self.newest_retired = self.newest_retired.max(number);
    }

    /// Makes the next batch open a segment, which also writes both copies of the high-water mark.
    pub fn retire_newest(&mut self) {
        if let Some(newest) = self.segments.live.back() {
            self.retire(newest.number);
        }
    }

    /// True until all retired segments are free.
    pub fn is_retiring(&self) -> bool {
        self.segments.live.front().is_some_and(|oldest| oldest.number <= self.newest_retired)
    }

    /// Requests a batch even if there are no records, so that an idle WAL leaves and frees its
    /// retired segments.
    pub fn continue_retiring(&mut self) {
        if self.is_retiring() && self.has_internal_room(0) {
            self.is_empty_batch_requested = true;
            self.may_free_segments = true;
        }
    }
}
