//! The cost of an entry: the number of bytes that it counts against its budget.
//!
//! From `Level::EVICTION_CONTROL` on, the cost is the memory that the entry takes:
//!
//! | part | bytes |
//! |---|---|
//! | its block | 64, 128, 192 or 256: the smallest that fits 42 bytes of metadata, the key and the initial value; 64 if none does |
//! | a key and a value that do not fit the block | their length, rounded up as the allocator does |
//! | its places in the table and in the order of eviction | 48 |
//! | the timer of a TTL | 48 |
//! | a collection | its [cost](keyspace::Collection::cost) |
//!
//! A block is the fixed-size piece of memory in which an entry is stored. An overwrite keeps the
//! block, so its size cannot be derived from the current value, and is replicated as the entry's
//! `Charge`.
//!
//! An entry that was last written below `Level::EVICTION_CONTROL` costs its key, its value and
//! [`ENTRY_OVERHEAD_BYTES`]. Raising the level therefore changes no cost, and evicts nothing.
//!
//! These numbers decide which writes a no-eviction namespace refuses, so changing one requires a
//! new feature level.

use super::{BLOCK_ALIGN, INLINE_CAPACITIES, size_for};
use crate::machine::cache::ENTRY_OVERHEAD_BYTES;

/// The bytes charged to each entry for the structures that index it:
///
/// - 21 for its hash table slot, when the table is at its lowest load.
/// - 17 for its position in the eviction order, at the usual occupancy.
/// - 8 for the S3-FIFO table of recently evicted keys (ghosts).
/// - 2 for its share of the chunk header.
const INDEX_BYTES: u64 = 48;
/// The bytes charged for a TTL timer. This is twice a timer's 24 bytes, because timers are in a
/// B-tree, whose nodes stay half full when deadlines are inserted in increasing order.
pub(in crate::machine::cache) const TIMER_BYTES: u64 = 48;

/// The bit of a [`Charge`] that marks an entry with a collection.
const HAS_COLLECTION: u8 = 0x80;

/// The block size that an entry is charged for, in multiples of 64 bytes; 0 = the entry is charged
/// the flat overhead. One more bit says whether it has a collection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine::cache) struct Charge(u8);

impl Charge {
    /// The charge of an entry that was last written while the feature level was below
    /// `Level::EVICTION_CONTROL`.
    pub(in crate::machine::cache) const FLAT: Charge = Charge(0);

    /// Returns an entry's charge after a write whose key and value total `bytes`. An entry that is
    /// already charged for a block size keeps that charge. A new entry, or one from an older
    /// feature level, has [`Charge::FLAT`], and is from now on charged for the block size that
    /// `size_for` chooses.
    #[inline]
    pub(in crate::machine::cache) fn after_write(self, bytes: usize) -> Charge {
        if self == Charge::FLAT { Charge(size_for(bytes) as u8 + 1) } else { self }
    }

    /// Returns the index of the charged block size in [`INLINE_CAPACITIES`], or `None` for a flat
    /// charge or one with a collection.
    #[inline]
    pub(in crate::machine::cache) fn size(self) -> Option<usize> {
        Some(usize::from(self.0).wrapping_sub(1)).filter(|it| *it < INLINE_CAPACITIES.len())
    }

    #[inline]
    pub(in crate::machine::cache) fn has_collection(self) -> bool {
        self.0 & HAS_COLLECTION != 0
    }

    #[inline]
    pub(in crate::machine::cache) fn with_collection(self) -> Charge {
        Charge(self.0 | HAS_COLLECTION)
    }

    #[inline]
    pub(in crate::machine::cache) fn without_collection(self) -> Charge {
        Charge(self.0 & !HAS_COLLECTION)
    }

    /// Returns the bytes that count against the cache budget for an entry whose key and value total
    /// `bytes`. The charge must be without a collection.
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
        let charge = Charge(number);
        (charge == Charge::FLAT || charge.without_collection().size().is_some()).then_some(charge)
    }
}

/// The cost, at the newest feature level, of a new entry without a TTL whose key and value have
/// `bytes` in total.
pub fn new_entry_cost(bytes: usize) -> u64 {
    Charge::FLAT.after_write(bytes).cost(bytes, false)
}

/// Rounds `bytes` up to the allocator's size class. There are four classes for each power of two,
/// at most 64 KiB apart.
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
