//! The cost of an entry: what it counts against its budget.
//!
//! From [`Level::EVICTION`](crate::level::Level) on, the cost is the memory that the entry takes:
//!
//! | part | bytes |
//! |---|---|
//! | its block | 64, 128, 192 or 256: the smallest that holds 42 bytes, the key and the first value; 64 if none does |
//! | a key and a value that do not fit the block | their length, rounded up as the allocator does |
//! | its places in the table and in the order of eviction | 48 |
//! | the timer of a TTL | 48 |
//!
//! An entry keeps its block when it is overwritten, so the block's size is state. An entry that was last written below that level costs
//! its key, its value and [`ENTRY_OVERHEAD_BYTES`]: raising the level changes no cost, and so evicts nothing.
//!
//! A namespace that never evicts refuses writes by these numbers. To change one needs a new level.

use super::{BLOCK_ALIGN, INLINE_CAPACITIES, size_for};
use crate::machine::cache::ENTRY_OVERHEAD_BYTES;

/// Index overhead per entry: a hash bucket slot at the lowest load (21), a place in the eviction order at the usual
/// occupancy (17), an S3-FIFO ghost (8), and a share of the chunk header.
const INDEX_BYTES: u64 = 48;
/// A timer of 24 bytes, in a tree whose nodes are half full when deadlines rise.
const TIMER_BYTES: u64 = 48;

/// The block size that an entry is charged for, in multiples of 64 bytes; 0 = the entry is charged the flat overhead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine::cache) struct Charge(u8);

impl Charge {
    /// The charge of an entry that was last written below `Level::EVICTION`.
    pub(in crate::machine::cache) const FLAT: Charge = Charge(0);

    /// The charge after writing a key and value of `bytes` in total. A new entry begins as [`Charge::FLAT`].
    #[inline]
    pub(in crate::machine::cache) fn after_write(self, bytes: usize) -> Charge {
        if self == Charge::FLAT { Charge(size_for(bytes) as u8 + 1) } else { self }
    }

    /// The index of the block size in [`INLINE_CAPACITIES`].
    #[inline]
    pub(in crate::machine::cache) fn size(self) -> Option<usize> {
        usize::from(self.0).checked_sub(1)
    }

    /// The cost of an entry whose key and value have `bytes` in total.
    #[inline]
    pub(in crate::machine::cache) fn cost(self, bytes: usize, has_ttl: bool) -> u64 {
        if self == Charge::FLAT {
            return bytes as u64 + ENTRY_OVERHEAD_BYTES;
        }
        let block = usize::from(self.0) * BLOCK_ALIGN;
        let spilled =
            if bytes + BLOCK_ALIGN > block + INLINE_CAPACITIES[0] { allocated(bytes) } else { 0 };
        let timer = if has_ttl { TIMER_BYTES } else { 0 };
        (block + spilled) as u64 + INDEX_BYTES + timer
    }

    /// The charge's encoding in a snapshot.
    pub(in crate::machine::cache) fn number(self) -> u8 {
        self.0
    }

    /// Decodes a charge from a snapshot.
    pub(in crate::machine::cache) fn from_number(number: u8) -> Option<Charge> {
        (usize::from(number) <= INLINE_CAPACITIES.len()).then_some(Charge(number))
    }
}

/// The cost of a new entry without a TTL at the newest level, by the bytes of its key and its value.
pub fn new_entry_cost(bytes: usize) -> u64 {
    Charge::FLAT.after_write(bytes).cost(bytes, false)
}

/// Rounds `bytes` up to the allocator's size class. There are four classes for each power of two, at most 64 KiB apart.
#[inline]
pub(in crate::machine::cache) fn allocated(bytes: usize) -> usize {
    let step = 1 << (bytes | 64).ilog2().min(18) >> 2;
    (bytes + step - 1) & !(step - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_are_those_that_replicas_of_other_builds_compute() {
        let bytes = [1, 22, 23, 86, 87, 214, 215, 1_025, 500_000, (1 << 20) + 1];
        let costs = [112, 112, 176, 176, 240, 304, 336, 1_392, 524_400, 1_114_224];
        assert_eq!(bytes.map(new_entry_cost), costs);
        let large = Charge::FLAT.after_write(200);
        assert_eq!(large.after_write(1).cost(1, true), 352, "it keeps its block");
        assert_eq!(Charge::FLAT.cost(48, true), 144);
    }
}
