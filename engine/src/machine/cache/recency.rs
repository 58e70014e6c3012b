//! Read tracking for S3-FIFO: how often each entry was read, and whether its last read is recent.
//!
//! Eviction uses the clock algorithm: a *hand* cycles over the entries, lowers their read counts,
//! and evicts those at 0. Counts alone do not protect hot keys. If every entry was read, the hand
//! clears all counts and comes round again within a millisecond, so it may evict a hot key before
//! that key's next read.
//!
//! So each read also stamps its entry with the pool's generation. A generation ends once an eighth
//! of the pool's entries have been read or added in it, however long that takes. The entries of the
//! last two generations are *recent*: they are at most the most recently used quarter of the pool.
//!
//! Stamps have six bits and wrap around, so a few entries wrongly appear recent and survive one
//! more pass of the hand. None of this is replicated.

use super::CacheEntry;
use core::cell::Cell;

/// The value at which an entry's read count saturates. It is also the count's mask in
/// [`CacheEntry::reads`]; the other bits record when the entry was last used.
pub(super) const READS_MAX: u8 = 3;
/// The lowest generation stamp, and the increment between stamps. Stamp 0 is never recent.
const STAMP_STEP: u8 = READS_MAX + 1;
/// `Recency` starts a new generation each time `1 / GENERATION_PART` of the pool's entries have
/// been read or added.
const GENERATION_PART: usize = 8;

/// Tracks which of a pool's entries were used recently. Time is divided into generations, and each
/// read stamps its entry with the current one. An entry is recent if it has the stamp of the
/// current or the previous generation.
pub(super) struct Recency {
    stamp: Cell<u8>,
    stamp_before: Cell<u8>,
    /// The number of entries read or added in the current generation.
    used: Cell<usize>,
}

impl Recency {
    pub(super) fn new() -> Recency {
        let first = Cell::new(STAMP_STEP);
        Recency { stamp: first.clone(), stamp_before: first, used: Cell::new(0) }
    }

    /// Records that an entry was read or overwritten. `entries` is the size of its pool.
    #[inline]
    pub(super) fn on_read(&self, entry: &CacheEntry, entries: usize) {
        let before = entry.reads.get();
        let stamp = self.stamp.get();
        let reads = ((before & READS_MAX) + 1).min(READS_MAX);
        entry.reads.set(stamp | reads);

        // An entry counts as used only once in each generation.
        if before & !READS_MAX != stamp {
            self.on_used(entries);
        }
    }

    /// Counts one more entry as used in this generation. `entries` is the size of the pool.
    #[inline]
    pub(super) fn on_used(&self, entries: usize) {
        self.used.update(|used| used + 1);
        if self.used.get() > entries / GENERATION_PART {
            let stamp = self.stamp.get();
            self.stamp_before.set(stamp);
            self.stamp.set(stamp.checked_add(STAMP_STEP).unwrap_or(STAMP_STEP));
            self.used.set(0);
        }
    }

    /// Lowers an entry's read count by `by` when the eviction scan visits the entry. Returns the
    /// previous count, and whether the entry was used in the current or previous generation.
    pub(super) fn lower_reads(&self, entry: &CacheEntry, by: u8) -> (u8, bool) {
        let reads = entry.reads.get() & READS_MAX;
        let stamp = entry.reads.get() & !READS_MAX;
        let is_recent = stamp == self.stamp.get() || stamp == self.stamp_before.get();

        // Clear an old stamp, which would appear recent again once the stamps wrap around.
        let kept_stamp = if is_recent { stamp } else { 0 };
        entry.reads.set(kept_stamp | reads.saturating_sub(by));
        (reads, is_recent)
    }
}
