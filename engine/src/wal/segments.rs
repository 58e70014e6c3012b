//! Assigns the WAL's segments to *slots*, which are reusable files. A slot is in use, ready, or
//! being prepared.
//!
//! A new WAL starts with two *sparse* segments. A sparse file has the full length, but the disk
//! allocates its blocks only when they are written. It accepts any batch, so no write waits for the
//! WAL to grow, but its syncs are slower than those of a zero-filled file.
//!
//! 1. The caller zero-fills only the start of the first segment ([`start_bytes`]). No other segment
//!    is requested.
//! 2. Once half of the zero-filled start is used, the WAL requests zero-filled segments as usual.
//! 3. As soon as one is ready, the WAL continues there, and leaves the rest of the sparse segment
//!    unused.
//! 4. If the first sparse segment fills up before a zero-filled one is ready, the WAL continues in
//!    the other sparse one.
//! 5. A free sparse segment is zero-filled when a segment is needed, unless it is the only free
//!    one.
//!
//! Sparseness affects only speed and disk usage. It is not stored, and recovery does not depend on
//! it.

use super::batch::{PAGE_BYTES, pages};
use super::room::{SEGMENT_BYTES_MIN, SEGMENTS_RESERVED};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The number of segments that are kept ready or in preparation, so that one is ready before the
/// current one is full.
const READY_AHEAD: usize = 2;
/// The upper limit of [`start_bytes`].
const START_BYTES_MAX: u64 = 8 << 20;

/// Returns how many bytes to zero-fill at the start of a new WAL's first segment. The result is a
/// whole number of pages.
pub fn start_bytes(segment_bytes: u64) -> u64 {
    assert!(segment_bytes >= SEGMENT_BYTES_MIN, "the start has at least one page");
    START_BYTES_MAX.min(segment_bytes / 4) / PAGE_BYTES as u64 * PAGE_BYTES as u64
}

/// A segment in use.
#[derive(Clone, Copy, Debug)]
pub(super) struct Live {
    /// The segment's number. Live segments are numbered consecutively.
    pub number: u64,
    pub slot: u32,
    /// The segment's size, in bytes.
    pub bytes: u64,
    /// The random seed that distinguishes this segment's batches from stale ones in the same file.
    pub seed: u64,
    /// The end of the segment's last batch, in bytes, once a later segment is open.
    pub end: u64,
    /// True if the segment's file is sparse.
    pub is_sparse: bool,
    /// True if the segment's file was found damaged.
    pub is_damaged: bool,
}

/// All segment slots of the WAL. Each slot is in exactly one of the five lists.
#[derive(Debug)]
pub(super) struct Segments {
    /// The size of new segments, in bytes.
    bytes: u64,
    pub max: u32,
    /// The segments in use, oldest first. Batches are written to the last one.
    pub live: VecDeque<Live>,
    /// Free slots that may be written immediately, in order of use.
    pub ready: VecDeque<u32>,
    /// Free slots with sparse files. They can be written immediately, but are used only when
    /// `ready` is empty.
    pub sparse: VecDeque<u32>,
    /// Slots that the caller has been asked to prepare.
    preparing: Vec<u32>,
    /// Free slots whose files are damaged or have the wrong size, and must be recreated.
    pub to_recreate: Vec<u32>,
    /// The offset of the next batch in the last live segment, in bytes.
    pub end: u64,
}

impl Segments {
    pub fn new(bytes: u64, max: u32) -> Segments {
        Segments {
            bytes,
            max,
            live: VecDeque::new(),
            ready: VecDeque::new(),
            sparse: VecDeque::new(),
            preparing: Vec::new(),
            to_recreate: Vec::new(),
            end: 0,
        }
    }

    /// The size of new segments, in bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Whether a batch of `batch_bytes` fits in the last live segment.
    pub fn fits(&self, batch_bytes: usize) -> bool {
        (pages(batch_bytes) * PAGE_BYTES) as u64 <= self.rest()
    }

    /// The unwritten bytes of the last live segment.
    pub fn rest(&self) -> u64 {
        self.live.back().map_or(0, |last| last.bytes - self.end)
    }

    /// The number of live segments after a batch of `batch_bytes` is written.
    pub fn live_with(&self, batch_bytes: usize) -> u32 {
        count(self.live.len()) + u32::from(!self.fits(batch_bytes))
    }

    /// True if all allowed segments are live, and at least an eighth of the newest one is used. The
    /// remaining space is kept for batches that help to free a segment.
    pub fn is_in_last_reserve(&self) -> bool {
        self.live.len() >= self.max as usize && self.end >= self.bytes / 8
    }

    /// The number of segments that take their whole size on the disk, or soon will.
    pub fn allocated(&self) -> u32 {
        count(self.live.len() + self.ready.len() + self.preparing.len())
    }

    /// Returns the number of free segments that are immediately writable.
    pub fn free(&self) -> usize {
        self.ready.len() + self.sparse.len()
    }

    /// True if the WAL should leave its current segment early, because that segment is sparse and a
    /// zero-filled one is ready, or because it is damaged. False if the switch would use one of the
    /// reserved segments.
    pub fn should_leave(&self) -> bool {
        let has_better = |last: &Live| {
            (last.is_sparse && !self.ready.is_empty()) || (last.is_damaged && self.free() > 0)
        };
        self.live.back().is_some_and(has_better)
            && count(self.live.len()) < self.max - SEGMENTS_RESERVED
    }

    /// Opens the next segment, and prefers a zero-filled file to a sparse one. Returns false if no
    /// segment is free. `seed` is a random number that distinguishes the new segment's batches from
    /// stale ones in the same file.
    pub fn open(&mut self, seed: u64) -> bool {
        let is_sparse = self.ready.is_empty();
        let Some(slot) = self.ready.pop_front().or_else(|| self.sparse.pop_front()) else {
            return false;
        };
        assert!(self.live.iter().all(|live| live.slot != slot), "a slot has one use at a time");

        let number = self.live.back().map_or(1, |last| last.number + 1);

        // Record where the previous segment ends. It stays live until a batch frees it, even if it
        // is sparse and was left before it was full.
        if let Some(previous) = self.live.back_mut() {
            previous.end = self.end;
        }

        let bytes = self.bytes;
        self.live.push_back(Live {
            number,
            slot,
            bytes,
            seed,
            end: 0,
            is_sparse,
            is_damaged: false,
        });
        self.end = 0;
        true
    }

    /// Frees the segments below `first_live`. Their files need no zeroing before reuse: each use of
    /// a file has a new random `seed` in its batch headers, so recovery can recognize the batches
    /// of earlier uses.
    pub fn release(&mut self, first_live: u64) {
        while let Some(segment) = self.live.front().copied().filter(|s| s.number < first_live) {
            assert!(self.live.len() > 1, "the last segment stays in use");
            self.live.pop_front();

            if segment.bytes != self.bytes || segment.is_damaged {
                self.to_recreate.push(segment.slot);
            } else if segment.is_sparse {
                self.sparse.push_back(segment.slot);
            } else {
                self.ready.push_back(segment.slot);
            }
        }
    }

    pub fn on_sparse(&mut self, slot: u32) {
        assert!(self.preparing.is_empty(), "sparse slots are reported before any is requested");
        assert!(self.sparse.back() < Some(&slot), "sparse slots are reported in ascending order");

        if let Some(live) = self.live.iter_mut().find(|live| live.slot == slot) {
            live.is_sparse = true;
        } else if let Some(at) = self.ready.iter().position(|ready| *ready == slot) {
            self.sparse.extend(self.ready.remove(at));
        }
    }

    pub fn on_ready(&mut self, slot: u32) {
        let at = self.preparing.iter().position(|s| *s == slot);
        self.preparing.swap_remove(at.expect("only a segment that was asked for becomes ready"));
        assert!(!self.ready.contains(&slot), "a slot becomes ready once");
        self.ready.push_back(slot);
    }

    pub fn take_wanted(&mut self, each: &mut dyn FnMut(u32)) {
        while self.ready.len() + self.preparing.len() < READY_AHEAD && !self.is_starting() {
            let existing = self.to_recreate.pop().or_else(|| self.take_sparse());
            let Some(slot) = existing.or_else(|| self.new_slot()) else {
                return;
            };
            assert!(!self.preparing.contains(&slot), "a slot is requested once at a time");
            assert!(self.live.iter().all(|live| live.slot != slot), "a live slot is never zeroed");

            self.preparing.push(slot);
            each(slot);
        }
    }

    /// True while a new WAL has written so little that it requests no zero-filled segments yet.
    /// Always false if no sparse segment is free: the next batch may need a new segment, so one
    /// must be requested now.
    fn is_starting(&self) -> bool {
        let is_short = |last: &Live| {
            last.number == 1 && last.is_sparse && self.end < start_bytes(self.bytes) / 2
        };
        !self.sparse.is_empty() && self.live.back().is_none_or(is_short)
    }

    /// Takes a sparse segment for zero-filling. The WAL cannot use the segment meanwhile, so one is
    /// taken only if another free segment remains. A segment beyond a lowered maximum stays sparse,
    /// because the disk may be full.
    fn take_sparse(&mut self) -> Option<u32> {
        if self.free() > 1 && self.allocated() < self.max { self.sparse.pop_back() } else { None }
    }

    /// Returns the lowest unused slot number, or `None` if the WAL already has its maximum number
    /// of slots.
    fn new_slot(&self) -> Option<u32> {
        let total = self.live.len() + self.free() + self.preparing.len() + self.to_recreate.len();
        if count(total) >= self.max {
            return None;
        }

        let exists = |slot: &u32| {
            self.live.iter().any(|s| s.slot == *slot)
                || self.ready.contains(slot)
                || self.sparse.contains(slot)
                || self.preparing.contains(slot)
                || self.to_recreate.contains(slot)
        };
        Some((0..self.max).find(|slot| !exists(slot)).expect("fewer slots exist than may"))
    }
}

pub(super) fn count(segments: usize) -> u32 {
    u32::try_from(segments).expect("there are few segments")
}
