//! What a replica remembers of the reads of each entry: how many there were, and whether the last one is recent.
//!
//! Counts alone do not separate hot keys from warm ones. Where every entry was read, the hand clears all counts and comes round
//! again within a millisecond, before a hot key's next read. So each read also stamps its entry with the pool's generation.
//! A generation ends when an eighth of the pool's entries were read or added in it, whatever time that took. The entries of the
//! last two generations are *recent*: they are the most recently used quarter at most.
//!
//! Stamps have six bits and repeat, so a few entries seem recent and are spared for one more lap. None of this is state.

use super::Line;
use core::cell::Cell;

/// More reads of an entry count as so many. It is also the mask of the count in [`Line::reads`]; the other bits are the stamp.
pub(super) const READS_MAX: u8 = 3;
/// The lowest stamp, and the step to the next. The stamp 0 is never recent.
const STAMP_STEP: u8 = READS_MAX + 1;
/// A generation has one in so many of the pool's entries.
const GENERATION_PART: usize = 8;

/// The last two generations of a pool.
pub(super) struct Recency {
    stamp: Cell<u8>,
    stamp_before: Cell<u8>,
    /// The entries that were read or added in this generation.
    used: Cell<usize>,
}

impl Recency {
    pub(super) fn new() -> Recency {
        let first = Cell::new(STAMP_STEP);
        Recency { stamp: first.clone(), stamp_before: first, used: Cell::new(0) }
    }

    /// An entry was read or overwritten, in a pool of so many.
    #[inline]
    pub(super) fn on_read(&self, line: &Line, lines: usize) {
        let (before, stamp) = (line.reads.get(), self.stamp.get());
        line.reads.set(stamp | ((before & READS_MAX) + 1).min(READS_MAX));
        if before & !READS_MAX != stamp {
            self.on_used(lines);
        }
    }

    /// One more entry was used in this generation, in a pool of so many.
    #[inline]
    pub(super) fn on_used(&self, lines: usize) {
        self.used.update(|used| used + 1);
        if self.used.get() > lines / GENERATION_PART {
            let stamp = self.stamp.get();
            self.stamp_before.set(stamp);
            self.stamp.set(stamp.checked_add(STAMP_STEP).unwrap_or(STAMP_STEP));
            self.used.set(0);
        }
    }

    /// The hand passes an entry, and lowers its count by `by`. Returns the count that it had, and whether it is recent.
    pub(super) fn pass(&self, line: &Line, by: u8) -> (u8, bool) {
        let (reads, stamp) = (line.reads.get() & READS_MAX, line.reads.get() & !READS_MAX);
        let is_recent = stamp == self.stamp.get() || stamp == self.stamp_before.get();
        line.reads.set(if is_recent { stamp } else { 0 } | reads.saturating_sub(by));
        (reads, is_recent)
    }
}
