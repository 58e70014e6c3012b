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
//! its key, its value and [`LINE_OVERHEAD_BYTES`]: raising the level changes no cost, and so evicts nothing.
//!
//! A namespace that never evicts refuses writes by these numbers. To change one needs a new level.

use super::{FETCHED, ROOMS, size_for};
use crate::machine::cache::LINE_OVERHEAD_BYTES;
use crate::mutant::{self, Mutant};

/// A bucket's entry at its lowest load (21), a place in a run at the usual occupancy (17), a ghost (8), and a share of the chunk.
const INDEX_BYTES: u64 = 48;
/// A timer of 24 bytes, in a tree whose nodes are half full when deadlines rise.
const TIMER_BYTES: u64 = 48;

/// The size of the block that an entry is charged for, in cache lines of the processor; 0 = it has the flat overhead.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine::cache) struct Charge(u8);

impl Charge {
    /// The charge of an entry that was written below the level.
    pub(in crate::machine::cache) const FLAT: Charge = Charge(0);

    /// The charge after a write of so many bytes of key and value. A new entry begins as [`Charge::FLAT`].
    #[inline]
    pub(in crate::machine::cache) fn after_write(self, bytes: usize) -> Charge {
        if self == Charge::FLAT { Charge(size_for(bytes) as u8 + 1) } else { self }
    }

    /// The index of its block's size in [`ROOMS`].
    #[inline]
    pub(in crate::machine::cache) fn size(self) -> Option<usize> {
        usize::from(self.0).checked_sub(1)
    }

    /// The cost of an entry with so many bytes of key and value.
    #[inline]
    pub(in crate::machine::cache) fn cost(self, bytes: usize, has_ttl: bool) -> u64 {
        if self == Charge::FLAT {
            return bytes as u64 + LINE_OVERHEAD_BYTES;
        }
        let block = usize::from(self.0) * FETCHED;
        let apart = if bytes + FETCHED > block + ROOMS[0] { allocated(bytes) } else { 0 };
        (block + apart) as u64 + INDEX_BYTES + timer_bytes(has_ttl)
    }

    /// Its byte in a snapshot.
    pub(in crate::machine::cache) fn number(self) -> u8 {
        self.0
    }

    /// Reads that byte.
    pub(in crate::machine::cache) fn from_number(number: u8) -> Option<Charge> {
        (usize::from(number) <= ROOMS.len()).then_some(Charge(number))
    }
}

/// The cost of a new entry without a TTL at the newest level, by the bytes of its key and its value.
pub fn new_line_cost(bytes: usize) -> u64 {
    Charge::FLAT.after_write(bytes).cost(bytes, false)
}

/// The size of the allocator's class for so many bytes: there are four classes for each power of two, at most 64 KiB apart.
#[inline]
pub(in crate::machine::cache) fn allocated(bytes: usize) -> usize {
    let step = 1 << (bytes | 64).ilog2().min(18) >> 2;
    (bytes + step - 1) & !(step - 1)
}

#[inline]
fn timer_bytes(has_ttl: bool) -> u64 {
    if has_ttl && !mutant::on(Mutant::TimerUncounted) { TIMER_BYTES } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn costs_are_those_that_replicas_of_other_builds_compute() {
        let bytes = [1, 22, 23, 86, 87, 214, 215, 1_025, 500_000, (1 << 20) + 1];
        let costs = [112, 112, 176, 176, 240, 304, 336, 1_392, 524_400, 1_114_224];
        assert_eq!(bytes.map(new_line_cost), costs);
        let large = Charge::FLAT.after_write(200);
        assert_eq!(large.after_write(1).cost(1, true), 352, "it keeps its block");
        assert_eq!(Charge::FLAT.cost(48, true), 144);
    }
}
