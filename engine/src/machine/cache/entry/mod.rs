//! The memory layout of a [`CacheEntry`]: one aligned block with its metadata, key and value.
//!
//! - A block is one to four CPU cache lines. A new entry gets the smallest block that it fits in.
//! - The key and value get a separate allocation if they are too large for any block, or if a later
//!   write makes them too large for the entry's block.
//! - A *chunk* is one allocation of up to `CHUNK` blocks of the same size. An empty chunk is freed.
//!
//! An entry's *slot* is its index in `Blocks`, and identifies a chunk and a block within it. Timers
//! and the eviction order refer to an entry by slot, so the slot never changes, although compaction
//! may change the entry's address. The slots of a freed chunk can be reused for any block size.
//!
//! An entry that shrinks keeps its block, and is charged for it ([`cost`]). [`compaction`] reclaims
//! the chunks and allocator pages that a few surviving entries pin.

mod compaction;
pub(in crate::machine) mod cost;
pub(super) mod typed;

use self::compaction::{Class, Idle};
use self::cost::Charge;
use self::typed::Collections;
use super::order::Rank;
use crate::limits::SLICE_BYTES_MAX;
use crate::machine::collections::slab::Slots;
use crate::machine::collections::slice::{Slice, charge_freed_row};
use crate::machine::collections::table::{Row, Table};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cell::Cell;
use core::ops::{Index, IndexMut};
use keyspace::Garbage;

/// The size of a CPU cache line, in bytes. Block sizes are multiples of it.
pub(super) const BLOCK_ALIGN: usize = 64;
/// The size of a block's metadata, in bytes.
const HEAD: usize = 42;
/// The bytes available for the key and value in each size of block.
pub(super) const INLINE_CAPACITIES: [usize; 4] =
    [BLOCK_ALIGN - HEAD, 2 * BLOCK_ALIGN - HEAD, 3 * BLOCK_ALIGN - HEAD, 4 * BLOCK_ALIGN - HEAD];
/// The number of blocks in a chunk: one for each bit of the chunk's `u64` bitmap.
const CHUNK: usize = u64::BITS as usize;
/// The `taken` bitmap of a chunk that has no free block.
const ALL_TAKEN: u64 = u64::MAX;

const _: () = assert!(size_of::<CacheEntry<[u8; INLINE_CAPACITIES[0]]>>() == BLOCK_ALIGN);

/// Cache entries, indexed by key and by slot.
pub(super) type EntryTable = Table<CacheEntry, Blocks>;

/// A key, its value and their metadata.
#[repr(C, align(64))]
pub(super) struct CacheEntry<Room: ?Sized = [u8]> {
    pub(super) version: u64,
    /// The expiry time; [`Elapsed::MAX`] = no TTL.
    pub(super) deadline: Elapsed,
    /// The key and value, if they do not fit inline.
    spilled: Option<Box<[u8]>>,
    /// The position in the pool's eviction order.
    pub(super) rank: Rank,
    key_length: u16,
    /// The index of the entry's pool, derived from the key and version.
    pub(super) pool: u8,
    /// The entry's read count (low two bits), and a stamp that shows how
    /// [recently](crate::machine::cache::recency) it was used. Under LRU, it is the
    /// [generation](crate::machine::cache::ages) of its last use. Not replicated.
    pub(super) reads: Cell<u8>,
    pub(super) charge: Charge,
    /// The number of inline bytes in use.
    used: u8,
    inline: Room,
}

/// The result of a write that reallocated an entry's value.
pub(super) struct Resized {
    /// The length of the previous separate allocation, if there was one.
    freed: Option<usize>,
}

impl CacheEntry {
    /// The key, followed by the value.
    #[inline]
    fn bytes(&self) -> &[u8] {
        self.spilled.as_deref().unwrap_or_else(|| &self.inline[..usize::from(self.used)])
    }

    #[inline]
    pub(super) fn value(&self) -> &[u8] {
        &self.bytes()[usize::from(self.key_length)..]
    }

    /// The combined length of the key and value.
    #[inline]
    pub(super) fn length(&self) -> usize {
        self.spilled.as_ref().map_or(self.used.into(), |spilled| spilled.len())
    }

    #[inline]
    pub(super) fn cost(&self) -> u64 {
        match self.charge.size() {
            Some(_) => self.charge.cost(self.length(), self.deadline != Elapsed::MAX),
            None => self.unusual_cost(),
        }
    }

    pub(super) fn cost_without_timer(&self) -> u64 {
        self.charge.without_collection().cost(self.length(), false) + self.collection_cost()
    }

    /// The index of the block size in [`INLINE_CAPACITIES`].
    #[inline]
    fn block_size_index(&self) -> usize {
        self.inline.len() / BLOCK_ALIGN
    }

    /// Keeps the first `kept` bytes of the current value, and appends `value` to them. Returns
    /// `None` if that was done in place. Returns `Some` if memory was reallocated, which the caller
    /// must report to [`Blocks::on_resized`].
    #[inline]
    pub(super) fn set_value(&mut self, kept: usize, value: &[u8]) -> Option<Resized> {
        let from = usize::from(self.key_length) + kept;
        let to = from + value.len();

        match &mut self.spilled {
            None if to <= self.inline.len() => self.put_inline(from, value),
            Some(spilled) if to == spilled.len() => spilled[from..].copy_from_slice(value),
            spilled => {
                let freed = spilled.as_ref().map(|spilled| spilled.len());
                self.resize(kept, value);
                return Some(Resized { freed });
            }
        }
        None
    }

    #[inline]
    fn put_inline(&mut self, from: usize, bytes: &[u8]) {
        self.inline[from..][..bytes.len()].copy_from_slice(bytes);
        self.used = u8::try_from(from + bytes.len()).expect("the inline capacity fits a u8");
    }

    /// The slow path of [`CacheEntry::set_value`], for a value that does not fit the current
    /// allocation.
    fn resize(&mut self, kept: usize, value: &[u8]) {
        assert!(kept == 0 || kept == self.value().len(), "all of the value is kept, or nothing");
        let from = usize::from(self.key_length) + kept;

        match self.spilled.take() {
            None => self.spilled = Some([&self.inline[..from], value].concat().into()),
            Some(spilled) if kept == 0 => self.fill(&spilled[..from], value),
            // Resize the existing allocation. The allocator can usually grow it in place, so a
            // small append does not copy a large value.
            Some(spilled) => {
                let mut bytes = spilled.into_vec();
                bytes.reserve_exact(value.len());
                bytes.extend_from_slice(value);
                self.spilled = Some(bytes.into());
            }
        }
    }

    fn fill(&mut self, key: &[u8], value: &[u8]) {
        assert!(self.spilled.is_none(), "the old allocation was freed");
        self.key_length = u16::try_from(key.len()).expect("a name is at most 512 bytes");
        if key.len() + value.len() <= self.inline.len() {
            self.put_inline(0, key);
            self.put_inline(key.len(), value);
        } else {
            self.spilled = Some([key, value].concat().into());
        }
    }

    /// Prefetches the entry's block. The return value exists only to keep the loads from being
    /// optimized away.
    #[inline]
    pub(super) fn touch_block(&self) -> u8 {
        INLINE_CAPACITIES
            .iter()
            .map_while(|inline| self.inline.get(inline - 1))
            .fold(0, |all, byte| all ^ byte)
    }

    /// Prefetches both ends of the separately allocated key and value. The return value exists only
    /// to keep the loads from being optimized away.
    #[inline]
    pub(super) fn touch_spilled(&self) -> u8 {
        if let Some([first, .., last]) = self.spilled.as_deref() { first ^ last } else { 0 }
    }
}

impl Row for CacheEntry {
    type Key = [u8];
    #[inline]
    fn key(&self) -> &[u8] {
        &self.bytes()[..usize::from(self.key_length)]
    }
}

/// The storage for cache entries, indexed by slot.
pub(super) struct Blocks {
    chunks: Vec<EntryChunk>,
    /// For each block size, the indices of the `chunks` that have a free block. New entries go to
    /// the lowest index, so that the chunks with high indices tend to become empty and can be
    /// freed.
    open: [BTreeSet<usize>; INLINE_CAPACITIES.len()],
    /// For each block size, the indices of the packed chunks, which have only the blocks that were
    /// in use at compaction.
    packed: [BTreeSet<usize>; INLINE_CAPACITIES.len()],
    /// The indices of freed chunks, for reuse.
    unused: Vec<usize>,
    len: usize,
    idle: Idle,
    /// The nodes of collections that are still to be freed.
    garbage: Garbage,
}

#[derive(Default)]
struct EntryChunk {
    /// A bit for each block that contains an entry.
    taken: u64,
    /// The chunk's memory; `None` while the chunk has no entries.
    blocks: Option<Box<dyn ChunkBlocks + Send>>,
    /// The collections of its entries; `None` unless one has had any.
    collections: Option<Box<Collections>>,
}

/// Access to a chunk's blocks, independent of the block size.
trait ChunkBlocks {
    fn at(&self, at: usize) -> &CacheEntry;
    fn at_mut(&mut self, at: usize) -> &mut CacheEntry;
    /// Moves the entries whose bits are set in `taken` to new memory.
    fn moved(&mut self, taken: u64, packs: bool) -> Box<dyn ChunkBlocks + Send>;
    /// The total size of the blocks, in bytes.
    #[cfg(test)]
    fn bytes(&self) -> usize;
}

impl<const ROOM: usize> ChunkBlocks for [CacheEntry<[u8; ROOM]>; CHUNK] {
    fn at(&self, at: usize) -> &CacheEntry {
        &self[at % CHUNK]
    }
    fn at_mut(&mut self, at: usize) -> &mut CacheEntry {
        &mut self[at % CHUNK]
    }
    fn moved(&mut self, taken: u64, packs: bool) -> Box<dyn ChunkBlocks + Send> {
        blocks_of(taken, packs, |at| core::mem::replace(&mut self[at], free_block()))
    }
    #[cfg(test)]
    fn bytes(&self) -> usize {
        size_of_val(self)
    }
}

/// A compacted chunk: only the blocks that were in use, in their original order.
struct PackedBlocks<const ROOM: usize> {
    /// A bitmap of the chunk positions that have a block in `blocks`.
    present: u64,
    blocks: Box<[CacheEntry<[u8; ROOM]>]>,
}

impl<const ROOM: usize> PackedBlocks<ROOM> {
    fn place(&self, at: usize) -> usize {
        (self.present & ((1 << (at % CHUNK)) - 1)).count_ones() as usize
    }
}

impl<const ROOM: usize> ChunkBlocks for PackedBlocks<ROOM> {
    fn at(&self, at: usize) -> &CacheEntry {
        &self.blocks[self.place(at)]
    }
    fn at_mut(&mut self, at: usize) -> &mut CacheEntry {
        &mut self.blocks[self.place(at)]
    }
    fn moved(&mut self, taken: u64, packs: bool) -> Box<dyn ChunkBlocks + Send> {
        assert!(taken & !self.present == 0, "a packed chunk takes no new entry");
        blocks_of(taken, packs, |at| {
            core::mem::replace(&mut self.blocks[self.place(at)], free_block())
        })
    }
    #[cfg(test)]
    fn bytes(&self) -> usize {
        size_of_val(&*self.blocks)
    }
}

/// Allocates a chunk's blocks, with an entry for each set bit of `taken`. If `packs` is true, no
/// memory is allocated for the free blocks.
fn blocks_of<const ROOM: usize>(
    taken: u64,
    packs: bool,
    mut entry: impl FnMut(usize) -> CacheEntry<[u8; ROOM]>,
) -> Box<dyn ChunkBlocks + Send> {
    let is_taken = |at: &usize| taken & (1 << at) != 0;
    if packs {
        let mut blocks = Vec::with_capacity(taken.count_ones() as usize);
        blocks.extend((0..CHUNK).filter(is_taken).map(entry));
        return Box::new(PackedBlocks { present: taken, blocks: blocks.into() });
    }

    let block = |at| if is_taken(&at) { entry(at) } else { free_block() };
    Box::new(core::array::from_fn::<_, CHUNK, _>(block))
}

fn free_blocks<const ROOM: usize>() -> Box<dyn ChunkBlocks + Send> {
    Box::new(core::array::from_fn::<_, CHUNK, _>(|_| free_block::<ROOM>()))
}

fn free_block<const ROOM: usize>() -> CacheEntry<[u8; ROOM]> {
    CacheEntry {
        version: 0,
        deadline: Elapsed::MAX,
        spilled: None,
        rank: Rank::default(),
        key_length: 0,
        pool: 0,
        reads: Cell::new(0),
        charge: Charge::FLAT,
        used: 0,
        inline: [0; ROOM],
    }
}

/// The index of the smallest block size that holds `bytes` of key and value inline, or 0 if none
/// does.
#[inline]
pub(super) fn size_for(bytes: usize) -> usize {
    INLINE_CAPACITIES.iter().position(|inline| bytes <= *inline).unwrap_or(0)
}

impl Blocks {
    /// Creates empty storage for a cache of `budget` bytes.
    pub(super) fn new(budget: u64) -> Blocks {
        Blocks {
            chunks: Vec::new(),
            open: Default::default(),
            packed: Default::default(),
            unused: Vec::new(),
            len: 0,
            idle: Idle::new(budget),
            garbage: Garbage::default(),
        }
    }

    /// Sets the cache budget, which determines when compaction starts.
    pub(super) fn set_budget(&mut self, budget: u64) {
        self.idle.set_budget(budget);
    }

    /// Adds an entry that is not yet linked into a pool, and returns its slot.
    pub(super) fn insert(
        &mut self,
        key: &[u8],
        value: &[u8],
        version: u64,
        deadline: Elapsed,
        charge: Charge,
    ) -> u32 {
        // The block has the size that the entry is charged for, or else the smallest that fits.
        let length = key.len() + value.len();
        let size_index = charge.without_collection().size().unwrap_or_else(|| size_for(length));
        self.on_allocated(Class::of_block(size_index));
        if length > INLINE_CAPACITIES[size_index] {
            self.on_allocated(Class::of_spilled(length));
        }

        // A chunk is open while it has a free block. Use the lowest such chunk, or open one.
        let chunk_index = match self.open[size_index].first() {
            Some(&lowest) => lowest,
            None => self.open_chunk(size_index),
        };

        // Take the first free block in the chunk's bitmap. A chunk that this fills is not open.
        let taken = &mut self.chunks[chunk_index].taken;
        assert!(*taken != ALL_TAKEN, "an open chunk has a free block");
        let block_index = taken.trailing_ones() as usize;
        *taken |= 1 << block_index;
        if *taken == ALL_TAKEN {
            self.open[size_index].remove(&chunk_index);
        }
        self.len += 1;

        let slot =
            u32::try_from(chunk_index * CHUNK + block_index).expect("limits keep rows under 2^32");
        let entry = &mut self[slot];
        entry.version = version;
        entry.deadline = deadline;
        entry.reads = Cell::new(0);
        entry.charge = charge;
        entry.fill(key, value);
        slot
    }

    /// Accounts for the memory that [`CacheEntry::set_value`] freed and allocated.
    pub(super) fn on_resized(&mut self, slot: u32, Resized { freed }: Resized) {
        if let Some(length) = freed {
            self.idle.on_freed(Class::of_spilled(length));
        }
        if let Some(length) = self[slot].spilled.as_ref().map(|spilled| spilled.len()) {
            self.on_allocated(Class::of_spilled(length));
        }
    }

    /// Reallocates a packed chunk with all its blocks, so that the free ones can be used.
    fn unpack_chunk(&mut self, chunk_index: usize, size_index: usize) {
        let packs = false;
        self.move_chunk(chunk_index, size_index, packs);
    }

    /// Reallocates a chunk: with only the blocks in use if `packs` is true, and otherwise with all
    /// its blocks.
    fn move_chunk(&mut self, number: usize, size: usize, packs: bool) {
        let EntryChunk { taken, blocks, .. } = &mut self.chunks[number];
        let blocks = blocks.as_mut().expect("a chunk in use has blocks");
        assert!(!packs || *taken != ALL_TAKEN, "a full chunk is not packed");
        *blocks = blocks.moved(*taken, packs);

        self.open[size].remove(&number);
        self.packed[size].remove(&number);
        if *taken != ALL_TAKEN {
            let sets = if packs { &mut self.packed } else { &mut self.open };
            sets[size].insert(number);
        }
    }

    /// Provides a chunk with a free block of the size at `size_index` in [`INLINE_CAPACITIES`], and
    /// returns the chunk's index. It is called when no chunk has such a block.
    fn open_chunk(&mut self, size_index: usize) -> usize {
        // Compaction packs a chunk by reallocating it without its free blocks. Unpacking one makes
        // those blocks available again. Prefer that to adding a chunk, so that slot numbers stay
        // bounded.
        if let Some(&chunk_index) = self.packed[size_index].first() {
            self.unpack_chunk(chunk_index, size_index);
            return chunk_index;
        }

        // Reuse the index of a freed chunk, or else add one.
        let chunk_index = match self.unused.pop() {
            Some(chunk_index) => chunk_index,
            None => {
                self.chunks.push(EntryChunk::default());
                self.chunks.len() - 1
            }
        };
        assert!(self.chunks[chunk_index].blocks.is_none(), "an unused chunk has no blocks");

        // Each block size is a type of its own, and so has its own allocating function.
        let allocators: [fn() -> _; INLINE_CAPACITIES.len()] = [
            free_blocks::<{ INLINE_CAPACITIES[0] }>,
            free_blocks::<{ INLINE_CAPACITIES[1] }>,
            free_blocks::<{ INLINE_CAPACITIES[2] }>,
            free_blocks::<{ INLINE_CAPACITIES[3] }>,
        ];
        self.chunks[chunk_index].blocks = Some(allocators[size_index]());
        self.open[size_index].insert(chunk_index);
        chunk_index
    }

    /// Frees an entry's block, and its chunk if that becomes empty.
    pub(super) fn remove(&mut self, slot: u32) {
        let entry = &mut self[slot];
        let size_index = entry.block_size_index();
        let has_collection = entry.has_collection();
        if let Some(spilled) = entry.spilled.take() {
            self.idle.on_freed(Class::of_spilled(spilled.len()));
        }
        if has_collection {
            self.remove_collection(slot);
        }
        self.idle.on_freed(Class::of_block(size_index));

        // Free the block. A chunk that was full is now open: it has room for a new entry.
        let chunk_index = slot as usize / CHUNK;
        let chunk = &mut self.chunks[chunk_index];
        if chunk.taken == ALL_TAKEN {
            self.open[size_index].insert(chunk_index);
        }
        chunk.taken &= !(1 << (slot as usize % CHUNK));

        // Free an empty chunk. It was open, unless compaction had packed it.
        if chunk.taken == 0 {
            *chunk = EntryChunk::default();
            let was_open = self.open[size_index].remove(&chunk_index);
            if !was_open {
                let was_packed = self.packed[size_index].remove(&chunk_index);
                assert!(was_packed, "a chunk with a free slot is open or packed");
            }
            self.unused.push(chunk_index);
        }
        self.len -= 1;
    }

    /// Frees as many entries as the work budget `slice` allows, highest slots first. The storage is
    /// unusable afterwards. Returns true once no entry is left.
    pub(super) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        while let Some(chunk) = self.chunks.last() {
            if self.has_garbage() {
                self.free_garbage(slice.bytes);
                slice.spend(0, slice.bytes.min(SLICE_BYTES_MAX));
            } else if chunk.taken == 0 {
                self.chunks.pop();
            } else {
                let slot = (self.slots() - 1) as u32 - chunk.taken.leading_zeros();
                charge_freed_row(self[slot].cost(), slice);
                self.remove(slot);
            }

            let has_budget = slice.spend(1, 0);
            if !has_budget {
                return false;
            }
        }

        assert_eq!(self.len, 0, "every entry was in a chunk");
        true
    }
}

impl EntryChunk {
    #[inline]
    fn has(&self, slot: u32) -> bool {
        self.taken & (1 << (slot as usize % CHUNK)) != 0
    }
}

impl Slots for Blocks {
    fn len(&self) -> usize {
        self.len
    }

    fn slots(&self) -> usize {
        self.chunks.len() * CHUNK
    }

    #[inline]
    fn get(&self, slot: u32) -> Option<&CacheEntry> {
        let chunk = self.chunks.get(slot as usize / CHUNK).filter(|chunk| chunk.has(slot))?;
        Some(chunk.blocks.as_ref()?.at(slot as usize))
    }
}

impl Index<u32> for Blocks {
    type Output = CacheEntry;
    #[inline]
    fn index(&self, slot: u32) -> &CacheEntry {
        self.get(slot).expect("the slot has an entry")
    }
}

impl IndexMut<u32> for Blocks {
    #[inline]
    fn index_mut(&mut self, slot: u32) -> &mut CacheEntry {
        let chunk = &mut self.chunks[slot as usize / CHUNK];
        assert!(chunk.has(slot), "the slot has an entry");
        chunk.blocks.as_mut().expect("a chunk in use has blocks").at_mut(slot as usize)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn a_value_of_any_length_becomes_one_of_any_other_and_is_appended_to() {
        let mut blocks = Blocks::new(1 << 20);
        for (first, next) in (0..230).flat_map(|first| (0..230).map(move |next| (first, next))) {
            let slot = blocks.insert(b"key", &vec![1; first], 1, Elapsed::MAX, Charge::FLAT);
            let entry = &mut blocks[slot];
            assert_eq!(
                (entry.value(), entry.spilled.is_some()),
                (&vec![1; first][..], first > 211)
            );
            entry.set_value(0, &vec![2; next]);
            entry.set_value(next, &[2]);
            assert_eq!((entry.key(), entry.value()), (&b"key"[..], &vec![2; next + 1][..]));
            assert_eq!(entry.cost(), crate::machine::ENTRY_OVERHEAD_BYTES + 4 + next as u64);
        }
    }

    #[test]
    fn freed_memory_and_slots_are_reused_for_other_sizes() {
        let mut blocks = Blocks::new(1 << 20);
        for length in [200, 1, 70, 5_000, 140] {
            let slots: Vec<u32> = (0..1_000)
                .map(|n| blocks.insert(b"k", &vec![7; length], n, Elapsed::MAX, Charge::FLAT))
                .collect();
            assert_eq!((blocks.len(), blocks.slots()), (1_000, 1_024));
            for (slot, version) in slots.into_iter().zip(0..) {
                assert_eq!(blocks[slot].version, version);
                blocks.remove(slot);
                assert!(blocks.get(slot).is_none());
            }
            assert!(blocks.chunks.iter().all(|chunk| chunk.blocks.is_none()));
        }
    }
}
