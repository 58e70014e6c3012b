//! Compaction: makes the memory of removed entries usable for entries of other sizes.
//!
//! Each cache entry is stored in a *block*, and blocks of one size are allocated together as a
//! *chunk*. A key and value that do not fit the block have their own allocation. A *size class* is
//! a block size, or one of the allocator's sizes.
//!
//! The memory of a removed entry can be reused only by the same size class, as long as any other
//! entry remains in its chunk or allocator page. If value sizes drift and a few entries of each
//! size survive, each class would keep its peak memory for ever.
//!
//! # How it works
//!
//! - For each class, [`Idle`] counts the bytes that were freed and not reused.
//! - An allocation that finds no idle memory in its class grows the heap. If an eighth of the
//!   budget is idle in other classes, a sweep over all entries begins.
//! - The sweep reallocates the surviving entries of those classes, so that they are contiguous and
//!   their old pages become free. A chunk with free blocks is *packed*: it keeps only the blocks in
//!   use. Every entry keeps its slot, which is its index in `Blocks`.
//! - The sweep advances by eight bytes for each byte of heap growth. So it ends before the heap has
//!   grown by another eighth of the budget.
//!
//! A split removes every second entry, so it ends with a sweep in the background. A split that
//! waits for memory starts such sweeps too.
//!
//! None of this is replicated. A steady mix of sizes causes no sweep.

use super::cost::allocated;
use super::{BLOCK_ALIGN, Blocks, CHUNK, INLINE_CAPACITIES};
use alloc::boxed::Box;

/// A compaction sweep begins when the memory that was freed and not reused exceeds `1 / IDLE_PART`
/// of the budget.
const IDLE_PART: u64 = 8;
/// The number of size classes: one for each block size, then four for each power of two up to the
/// largest value size.
const CLASSES: usize = INLINE_CAPACITIES.len() + 4 * 21;
/// The minimum number of free blocks at which compaction reallocates a chunk without its free
/// blocks.
const PACKED_FROM: u32 = 4;

/// Counts of the bytes that were freed and not yet reused, by size class.
pub(super) struct Idle {
    by_class: [u64; CLASSES],
    bytes: u64,
    bytes_max: u64,
    sweep: Option<Sweep>,
}

#[derive(Clone, Copy)]
struct Sweep {
    /// A bitmap of the size classes that this sweep reallocates.
    classes: u128,
    /// The next entry slot to visit.
    slot: usize,
    /// The bytes that the sweep may still copy or inspect. The last step may make this negative.
    credit: i64,
    /// False while no more chunks may be packed. A packed chunk has a new size, so it cannot reuse
    /// the memory of other chunks.
    packs: bool,
}

/// An allocation size class, and the size in bytes of one allocation of that class.
#[derive(Clone, Copy)]
pub(super) struct Class {
    number: usize,
    bytes: u64,
}

impl Class {
    /// Returns the size class of an entry block. `size` is an index into [`INLINE_CAPACITIES`].
    #[inline]
    pub(super) fn of_block(size: usize) -> Class {
        Class { number: size, bytes: ((size + 1) * BLOCK_ALIGN) as u64 }
    }

    /// Returns the size class of a key and value that are allocated outside their entry block.
    pub(super) fn of_spilled(length: usize) -> Class {
        let bytes = allocated(length);
        let power = bytes.ilog2() as usize;
        let quarter = bytes >> (power - 2) & 3;
        Class { number: INLINE_CAPACITIES.len() + 4 * power + quarter, bytes: bytes as u64 }
    }
}

impl Idle {
    pub(super) fn new(budget: u64) -> Idle {
        Idle { by_class: [0; CLASSES], bytes: 0, bytes_max: budget / IDLE_PART, sweep: None }
    }

    pub(super) fn set_budget(&mut self, budget: u64) {
        self.bytes_max = budget / IDLE_PART;
    }

    #[inline]
    pub(super) fn on_freed(&mut self, class: Class) {
        self.by_class[class.number] += class.bytes;
        self.bytes += class.bytes;
    }

    /// Starts a compaction sweep, and resets the idle byte counts of the size classes that it
    /// covers. Together, those classes have at least half of all idle bytes.
    fn begin_sweep(&mut self) -> Sweep {
        let least = self.bytes / (2 * CLASSES as u64);
        let mut classes = 0;
        for (number, idle) in self.by_class.iter_mut().enumerate() {
            if *idle > least {
                classes |= 1 << number;
                self.bytes -= core::mem::take(idle);
            }
        }

        assert!(classes != 0, "some class has its share of what is idle");
        Sweep { classes, slot: 0, credit: 0, packs: true }
    }
}

impl Sweep {
    fn moves(&self, class: Class) -> bool {
        self.classes & (1 << class.number) != 0
    }
}

impl Blocks {
    /// Records an allocation. If the allocation grows the heap, does compaction work in proportion
    /// to the growth.
    #[inline]
    pub(super) fn on_allocated(&mut self, class: Class) {
        let idle = &mut self.idle;
        let reused = idle.by_class[class.number].min(class.bytes);
        idle.by_class[class.number] -= reused;
        idle.bytes -= reused;

        if reused < class.bytes && (idle.bytes > idle.bytes_max || idle.sweep.is_some()) {
            self.sweep(class.bytes - reused);
        }
    }

    /// Starts a sweep of all size classes, which [`Blocks::compact`] advances.
    pub(in crate::machine::cache) fn begin_compaction(&mut self) {
        let sweep = Some(Sweep { classes: u128::MAX, slot: 0, credit: 0, packs: true });
        self.idle = Idle { by_class: [0; CLASSES], bytes: 0, sweep, ..self.idle };
    }

    /// Advances the sweep in progress by about `bytes`. Returns true if it is unfinished. Unless
    /// `may_grow`, it frees less, but needs no more memory meanwhile.
    pub(in crate::machine::cache) fn compact(&mut self, bytes: u64, may_grow: bool) -> bool {
        if let Some(sweep) = &mut self.idle.sweep {
            sweep.packs = may_grow;
            self.sweep(bytes.min(u32::MAX.into()).div_ceil(IDLE_PART));
        }
        self.idle.sweep.is_some()
    }

    pub(in crate::machine::cache) fn is_compacting(&self) -> bool {
        self.idle.sweep.is_some_and(|it| it.classes == u128::MAX)
    }

    #[cold]
    fn sweep(&mut self, grown: u64) {
        let mut sweep = self.idle.sweep.take().unwrap_or_else(|| self.idle.begin_sweep());
        sweep.credit += (grown * IDLE_PART).cast_signed();

        while sweep.slot < self.chunks.len() * CHUNK {
            if sweep.credit <= 0 {
                self.idle.sweep = Some(sweep);
                return;
            }
            let work = self.sweep_step(&mut sweep);
            sweep.credit -= work.cast_signed();
        }
    }

    /// Advances the compaction sweep past one entry, and returns the work done, in bytes. Up to two
    /// allocations move to new memory, each only if its size class is in `sweep.classes`. One is
    /// the entry's `spilled` key and value. The other is the `EntryChunk` that contains the entry,
    /// which moves only once, in the step that enters the chunk.
    fn sweep_step(&mut self, sweep: &mut Sweep) -> u64 {
        let chunk_index = sweep.slot / CHUNK;
        let is_entering_chunk = sweep.slot.is_multiple_of(CHUNK);

        let Some(slot) = self.next_entry_in_chunk(sweep.slot) else {
            // Skip to the next chunk, for a nominal cost.
            sweep.slot = (chunk_index + 1) * CHUNK;
            return 1;
        };
        sweep.slot = slot as usize + 1;

        // Inspecting an entry costs one CPU cache line.
        let mut work = BLOCK_ALIGN as u64;

        // A chunk is an array of equally sized blocks, one for each entry. So any of its entries
        // gives the chunk's size class.
        let size_index = self[slot].block_size_index();
        if is_entering_chunk && sweep.moves(Class::of_block(size_index)) {
            work += self.sweep_chunk(sweep, chunk_index, size_index);
        }

        // Copy a separately allocated key and value to new memory, which frees the old.
        if let Some(spilled) = &mut self[slot].spilled
            && sweep.moves(Class::of_spilled(spilled.len()))
        {
            *spilled = Box::from(&spilled[..]);
            work += spilled.len() as u64;
        }
        work
    }

    /// The first slot from `start` to the end of its chunk that has an entry.
    fn next_entry_in_chunk(&self, start: usize) -> Option<u32> {
        let taken_from_start = self.chunks[start / CHUNK].taken >> (start % CHUNK);
        if taken_from_start == 0 {
            return None;
        }

        let slot = start + taken_from_start.trailing_zeros() as usize;
        Some(u32::try_from(slot).expect("slots have 32 bits"))
    }

    /// Moves chunk `number` to new memory, and packs it if it has enough free blocks. `size` is its
    /// blocks' index into [`INLINE_CAPACITIES`]. Returns the work done, in bytes.
    fn sweep_chunk(&mut self, sweep: &Sweep, number: usize, size: usize) -> u64 {
        let taken = self.chunks[number].taken;
        let free_blocks = taken.count_zeros();

        // A chunk that is packed already may stay so, even if no further ones may be packed.
        let may_pack = sweep.packs || self.packed[size].contains(&number);
        let packs = may_pack && free_blocks >= PACKED_FROM;
        self.move_chunk(number, size, packs);

        // A block has `size + 1` cache lines. `sweep_step` counts one of them for each entry.
        u64::from(taken.count_ones()) * (size * BLOCK_ALIGN) as u64
    }
}

const _: () = assert!(CLASSES <= u128::BITS as usize);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::machine::cache::entry::cost::{Charge, new_entry_cost};
    use crate::time::Elapsed;
    use alloc::vec;
    use alloc::vec::Vec;

    const BUDGET: u64 = 1 << 20;

    /// Fills three quarters of the budget with values of `length` bytes. Each value repeats the low
    /// byte of its slot index.
    fn fill(blocks: &mut Blocks, length: usize) -> Vec<u32> {
        let insert = |_| {
            let slot = blocks.insert(b"k", &vec![0; length], 1, Elapsed::MAX, Charge::FLAT);
            blocks[slot].set_value(0, &vec![slot as u8; length]);
            slot
        };
        (0..BUDGET * 3 / 4 / new_entry_cost(1 + length)).map(insert).collect()
    }

    fn block_bytes(blocks: &Blocks) -> u64 {
        let chunks = blocks.chunks.iter().filter_map(|chunk| chunk.blocks.as_deref());
        chunks.map(|blocks| blocks.bytes() as u64).sum()
    }

    fn addresses(blocks: &Blocks, slots: &[u32]) -> Vec<*const u8> {
        slots.iter().map(|slot| blocks[*slot].value().as_ptr()).collect()
    }

    #[test]
    fn survivors_of_earlier_sizes_keep_their_slots_and_not_their_chunks() {
        let (mut blocks, mut survivors) = (Blocks::new(BUDGET), Vec::new());
        for length in [200, 140, 70, 10, 200, 70] {
            let slots = fill(&mut blocks, length);
            assert!(block_bytes(&blocks) <= BUDGET, "{} at {length}", block_bytes(&blocks));
            for (nth, slot) in slots.into_iter().enumerate() {
                if nth % 61 == 0 { survivors.push((slot, length)) } else { blocks.remove(slot) }
            }
        }
        for (slot, length) in survivors {
            assert_eq!(blocks[slot].value(), vec![slot as u8; length]);
            blocks.remove(slot);
        }
        assert_eq!(block_bytes(&blocks), 0);
    }

    #[test]
    fn compaction_frees_the_blocks_of_a_dropped_half_without_any_growth() {
        let mut blocks = Blocks::new(BUDGET);
        let (slots, whole) = (fill(&mut blocks, 140), block_bytes(&blocks));
        slots.iter().step_by(2).for_each(|slot| blocks.remove(*slot));
        let percents = [false, true, false].map(|may_grow| {
            blocks.begin_compaction();
            while blocks.compact(4_096, may_grow) {}
            block_bytes(&blocks) * 100 / whole
        });
        assert!(matches!(percents, [100, ..55, ..55]), "{percents:?}");
        assert!(
            slots.iter().skip(1).step_by(2).all(|slot| blocks[*slot].value() == [*slot as u8; 140])
        );
    }

    #[test]
    fn values_are_moved_when_another_size_needs_memory_and_not_when_their_own_does() {
        let mut blocks = Blocks::new(BUDGET);
        let mut slots = fill(&mut blocks, 1_000);
        let survivors = slots.split_off(slots.len() - 8);
        let before = addresses(&blocks, &survivors);
        for length in [1_000, 3_000] {
            assert_eq!(addresses(&blocks, &survivors), before);
            slots.into_iter().for_each(|slot| blocks.remove(slot));
            slots = fill(&mut blocks, length);
            slots.truncate(slots.len() - 8);
        }
        let after = addresses(&blocks, &survivors);
        assert!(before.iter().zip(after).all(|(before, after)| *before != after));
        assert!(survivors.iter().all(|slot| blocks[*slot].value() == [*slot as u8; 1_000]));
    }
}
