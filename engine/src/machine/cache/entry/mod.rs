//! The memory layout of a cache entry ([`Line`]): one aligned block with its metadata, key and value.
//!
//! - A block is one to four CPU cache lines. A new entry gets the smallest block that it fits in.
//! - The key and value get a separate allocation if they fit no block, or have outgrown theirs. An entry never moves, because timers
//!   and lists refer to its slot.
//! - Blocks of one size share a chunk. An empty chunk is freed, and its slots can then serve any size.
//!
//! An entry that shrinks keeps its block, and is charged for it ([`cost`]). [`compaction`] reclaims the chunks and allocator pages that
//! a few surviving entries pin.

mod compaction;
pub(in crate::machine) mod cost;

use self::compaction::{Class, Idle};
use self::cost::Charge;
use super::order::Rank;
use crate::machine::collections::slab::Slots;
use crate::machine::collections::slice::{Slice, shed_bytes};
use crate::machine::collections::table::{Row, Table};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cell::Cell;
use core::ops::{Index, IndexMut};

/// What a processor fetches at a time, in bytes.
pub(super) const FETCHED: usize = 64;
/// What a block has before its room, in bytes.
const HEAD: usize = 42;
/// The room for key and value in each size of block.
pub(super) const ROOMS: [usize; 4] =
    [FETCHED - HEAD, 2 * FETCHED - HEAD, 3 * FETCHED - HEAD, 4 * FETCHED - HEAD];
/// Blocks in a chunk: a bit for each.
const CHUNK: usize = u64::BITS as usize;

const _: () = assert!(size_of::<Line<[u8; ROOMS[0]]>>() == FETCHED);

/// Lines by key, and by slot.
pub(super) type LineTable = Table<Line, Blocks>;

/// A cache line.
#[repr(C, align(64))]
pub(super) struct Line<Room: ?Sized = [u8]> {
    pub(super) version: u64,
    /// When it ends; [`Elapsed::MAX`] = when it is replaced.
    pub(super) deadline: Elapsed,
    /// Key and value, if they are not in the room.
    apart: Option<Box<[u8]>>,
    /// Where it stands in its pool's order.
    pub(super) rank: Rank,
    key_length: u16,
    /// It follows from key and version.
    pub(super) pool: u8,
    /// How often and how [recently](crate::machine::cache::recency) it was read: no state.
    pub(super) reads: Cell<u8>,
    pub(super) charge: Charge,
    /// How much of the room is used.
    used: u8,
    room: Room,
}

/// A value has changed its allocation.
pub(super) struct Resized {
    /// The length of what lay apart before.
    freed: Option<usize>,
}

impl Line {
    /// Key and value.
    #[inline]
    fn bytes(&self) -> &[u8] {
        self.apart.as_deref().unwrap_or_else(|| &self.room[..usize::from(self.used)])
    }

    #[inline]
    pub(super) fn value(&self) -> &[u8] {
        &self.bytes()[usize::from(self.key_length)..]
    }

    /// The bytes of its key and its value.
    #[inline]
    pub(super) fn length(&self) -> usize {
        self.apart.as_ref().map_or(self.used.into(), |apart| apart.len())
    }

    #[inline]
    pub(super) fn cost(&self) -> u64 {
        self.charge.cost(self.length(), self.deadline != Elapsed::MAX)
    }

    /// The index of its block's size in [`ROOMS`].
    #[inline]
    fn size(&self) -> usize {
        self.room.len() / FETCHED
    }

    /// Replaces the value but for its first `kept` bytes; in place if there is room. Otherwise [`Blocks::on_resized`] is to be told.
    #[inline]
    pub(super) fn set_value(&mut self, kept: usize, value: &[u8]) -> Option<Resized> {
        let from = usize::from(self.key_length) + kept;
        let to = from + value.len();
        match &mut self.apart {
            None if to <= self.room.len() => self.put_in_room(from, value),
            Some(apart) if to == apart.len() => apart[from..].copy_from_slice(value),
            apart => {
                let freed = apart.as_ref().map(|apart| apart.len());
                self.resize(kept, value);
                return Some(Resized { freed });
            }
        }
        None
    }

    #[inline]
    fn put_in_room(&mut self, from: usize, bytes: &[u8]) {
        self.room[from..][..bytes.len()].copy_from_slice(bytes);
        self.used = u8::try_from(from + bytes.len()).expect("no room is larger");
    }

    /// The same as [`Line::set_value`], for a value that does not fit where the last one lay.
    fn resize(&mut self, kept: usize, value: &[u8]) {
        assert!(kept == 0 || kept == self.value().len(), "all of the value is kept, or nothing");
        let from = usize::from(self.key_length) + kept;
        match self.apart.take() {
            None => self.apart = Some([&self.room[..from], value].concat().into()),
            Some(apart) if kept == 0 => self.fill(&apart[..from], value),
            // The allocator mostly has room behind it: a byte that is appended costs no megabyte.
            Some(apart) => {
                let mut bytes = apart.into_vec();
                bytes.reserve_exact(value.len());
                bytes.extend_from_slice(value);
                self.apart = Some(bytes.into());
            }
        }
    }

    fn fill(&mut self, key: &[u8], value: &[u8]) {
        assert!(self.apart.is_none(), "nothing is left of what was there");
        self.key_length = u16::try_from(key.len()).expect("a name is at most 512 bytes");
        if key.len() + value.len() <= self.room.len() {
            self.put_in_room(0, key);
            self.put_in_room(key.len(), value);
        } else {
            self.apart = Some([key, value].concat().into());
        }
    }

    /// Has the processor fetch the block, and waits for nothing of it. What it gives means nothing.
    #[inline]
    pub(super) fn touch_block(&self) -> u8 {
        ROOMS.iter().map_while(|room| self.room.get(room - 1)).fold(0, |all, byte| all ^ byte)
    }

    /// The same for the ends of what lies apart.
    #[inline]
    pub(super) fn touch_apart(&self) -> u8 {
        if let Some([first, .., last]) = self.apart.as_deref() { first ^ last } else { 0 }
    }
}

impl Row for Line {
    type Key = [u8];
    #[inline]
    fn key(&self) -> &[u8] {
        &self.bytes()[..usize::from(self.key_length)]
    }
}

/// Lines by slot.
pub(super) struct Blocks {
    chunks: Vec<LineChunk>,
    /// By size: the chunks that have a free block. The first is filled first, so that the last ones become empty.
    open: [BTreeSet<usize>; ROOMS.len()],
    /// By size: the chunks that have only the blocks that were in use when they were compacted.
    packed: [BTreeSet<usize>; ROOMS.len()],
    /// The chunks that were given back.
    unused: Vec<usize>,
    len: usize,
    idle: Idle,
}

#[derive(Default)]
struct LineChunk {
    /// A bit for each block that has a line.
    taken: u64,
    /// None while no bit is set.
    blocks: Option<Box<dyn OfOneSize + Send>>,
}

/// The blocks of a chunk, whatever their size is.
trait OfOneSize {
    fn at(&self, at: usize) -> &Line;
    fn at_mut(&mut self, at: usize) -> &mut Line;
    /// Moves the lines, of which `taken` has a bit each, to new memory.
    fn moved(&mut self, taken: u64, packs: bool) -> Box<dyn OfOneSize + Send>;
    /// The memory that the blocks take.
    #[cfg(test)]
    fn bytes(&self) -> usize;
}

impl<const ROOM: usize> OfOneSize for [Line<[u8; ROOM]>; CHUNK] {
    fn at(&self, at: usize) -> &Line {
        &self[at % CHUNK]
    }
    fn at_mut(&mut self, at: usize) -> &mut Line {
        &mut self[at % CHUNK]
    }
    fn moved(&mut self, taken: u64, packs: bool) -> Box<dyn OfOneSize + Send> {
        blocks_of(taken, packs, |at| core::mem::replace(&mut self[at], free_block()))
    }
    #[cfg(test)]
    fn bytes(&self) -> usize {
        size_of_val(self)
    }
}

/// Some of a chunk's blocks, in their order.
struct PackedBlocks<const ROOM: usize> {
    /// A bit for each block that is here.
    present: u64,
    blocks: Box<[Line<[u8; ROOM]>]>,
}

impl<const ROOM: usize> PackedBlocks<ROOM> {
    fn place(&self, at: usize) -> usize {
        (self.present & ((1 << (at % CHUNK)) - 1)).count_ones() as usize
    }
}

impl<const ROOM: usize> OfOneSize for PackedBlocks<ROOM> {
    fn at(&self, at: usize) -> &Line {
        &self.blocks[self.place(at)]
    }
    fn at_mut(&mut self, at: usize) -> &mut Line {
        &mut self.blocks[self.place(at)]
    }
    fn moved(&mut self, taken: u64, packs: bool) -> Box<dyn OfOneSize + Send> {
        assert!(taken & !self.present == 0, "a packed chunk takes no new line");
        blocks_of(taken, packs, |at| {
            core::mem::replace(&mut self.blocks[self.place(at)], free_block())
        })
    }
    #[cfg(test)]
    fn bytes(&self) -> usize {
        size_of_val(&*self.blocks)
    }
}

/// New blocks with a line for each bit of `taken`.
fn blocks_of<const ROOM: usize>(
    taken: u64,
    packs: bool,
    mut line: impl FnMut(usize) -> Line<[u8; ROOM]>,
) -> Box<dyn OfOneSize + Send> {
    let is_taken = |at: &usize| taken & (1 << at) != 0;
    if packs {
        let mut blocks = Vec::with_capacity(taken.count_ones() as usize);
        blocks.extend((0..CHUNK).filter(is_taken).map(line));
        return Box::new(PackedBlocks { present: taken, blocks: blocks.into() });
    }
    let block = |at| if is_taken(&at) { line(at) } else { free_block() };
    Box::new(core::array::from_fn::<_, CHUNK, _>(block))
}

fn free_blocks<const ROOM: usize>() -> Box<dyn OfOneSize + Send> {
    Box::new(core::array::from_fn::<_, CHUNK, _>(|_| free_block::<ROOM>()))
}

fn free_block<const ROOM: usize>() -> Line<[u8; ROOM]> {
    Line {
        version: 0,
        deadline: Elapsed::MAX,
        apart: None,
        rank: Rank::default(),
        key_length: 0,
        pool: 0,
        reads: Cell::new(0),
        charge: Charge::FLAT,
        used: 0,
        room: [0; ROOM],
    }
}

/// The size of block for a key and a value of so many bytes.
#[inline]
pub(super) fn size_for(bytes: usize) -> usize {
    ROOMS.iter().position(|room| bytes <= *room).unwrap_or(0)
}

impl Blocks {
    /// No lines, which may take so many bytes.
    pub(super) fn new(budget: u64) -> Blocks {
        let (chunks, open, packed, unused) = Default::default();
        Blocks { chunks, open, packed, unused, len: 0, idle: Idle::new(budget) }
    }

    /// The lines may take so many bytes from now on.
    pub(super) fn set_budget(&mut self, budget: u64) {
        self.idle.set_budget(budget);
    }

    /// Adds a line that stands in no pool yet. Gives its slot.
    pub(super) fn insert(
        &mut self,
        key: &[u8],
        value: &[u8],
        version: u64,
        deadline: Elapsed,
        charge: Charge,
    ) -> u32 {
        let length = key.len() + value.len();
        let size = charge.size().unwrap_or_else(|| size_for(length));
        self.on_allocated(Class::of_block(size));
        if length > ROOMS[size] {
            self.on_allocated(Class::of_apart(length));
        }
        let number = self.open[size].first().copied().unwrap_or_else(|| self.open_chunk(size));
        let taken = &mut self.chunks[number].taken;
        assert!(*taken != u64::MAX, "an open chunk has a free block");
        let at = taken.trailing_ones() as usize;
        *taken |= 1 << at;
        if *taken == u64::MAX {
            self.open[size].remove(&number);
        }
        self.len += 1;
        let slot = u32::try_from(number * CHUNK + at).expect("limits keep rows under 2^32");
        let line = &mut self[slot];
        (line.version, line.deadline, line.reads) = (version, deadline, Cell::new(0));
        line.charge = charge;
        line.fill(key, value);
        slot
    }

    /// Counts what [`Line::set_value`] freed and allocated.
    pub(super) fn on_resized(&mut self, slot: u32, Resized { freed }: Resized) {
        if let Some(length) = freed {
            self.idle.on_freed(Class::of_apart(length));
        }
        if let Some(length) = self[slot].apart.as_ref().map(|apart| apart.len()) {
            self.on_allocated(Class::of_apart(length));
        }
    }

    /// Allocates a chunk again: with all its blocks, or packed.
    fn move_chunk(&mut self, number: usize, size: usize, packs: bool) {
        let LineChunk { taken, blocks } = &mut self.chunks[number];
        let blocks = blocks.as_mut().expect("it has a line");
        assert!(!packs || *taken != u64::MAX, "a full chunk is not packed");
        *blocks = blocks.moved(*taken, packs);
        self.open[size].remove(&number);
        self.packed[size].remove(&number);
        if *taken != u64::MAX {
            let sets = if packs { &mut self.packed } else { &mut self.open };
            sets[size].insert(number);
        }
    }

    fn open_chunk(&mut self, size: usize) -> usize {
        // Its free slots are used before new ones, so that slots stay bounded.
        if let Some(&number) = self.packed[size].first() {
            self.move_chunk(number, size, false);
            return number;
        }
        let number = self.unused.pop().unwrap_or_else(|| {
            self.chunks.push(LineChunk::default());
            self.chunks.len() - 1
        });
        assert!(self.chunks[number].blocks.is_none(), "it is unused");
        let sizes: [fn() -> _; ROOMS.len()] = [
            free_blocks::<{ ROOMS[0] }>,
            free_blocks::<{ ROOMS[1] }>,
            free_blocks::<{ ROOMS[2] }>,
            free_blocks::<{ ROOMS[3] }>,
        ];
        self.chunks[number].blocks = Some(sizes[size]());
        self.open[size].insert(number);
        number
    }

    pub(super) fn remove(&mut self, slot: u32) {
        let (line, number) = (&mut self[slot], slot as usize / CHUNK);
        let size = line.size();
        if let Some(apart) = line.apart.take() {
            self.idle.on_freed(Class::of_apart(apart.len()));
        }
        self.idle.on_freed(Class::of_block(size));
        let chunk = &mut self.chunks[number];
        if chunk.taken == u64::MAX {
            self.open[size].insert(number);
        }
        chunk.taken &= !(1 << (slot as usize % CHUNK));
        if chunk.taken == 0 {
            chunk.blocks = None;
            let was_listed = self.open[size].remove(&number) || self.packed[size].remove(&number);
            assert!(was_listed, "a chunk with a free slot is open or packed");
            self.unused.push(number);
        }
        self.len -= 1;
    }

    /// Frees the last lines. The others are of no use afterwards. True: none is left.
    pub(super) fn shed(&mut self, slice: &mut Slice) -> bool {
        while let Some(chunk) = self.chunks.last() {
            if chunk.taken == 0 {
                self.chunks.pop();
            } else {
                let slot = (self.slots() - 1) as u32 - chunk.taken.leading_zeros();
                shed_bytes(self[slot].cost(), slice);
                self.remove(slot);
            }
            if !slice.spend(1, 0) {
                return false;
            }
        }
        assert_eq!(self.len, 0, "each line lay in a chunk");
        true
    }
}

impl LineChunk {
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
    fn get(&self, slot: u32) -> Option<&Line> {
        let chunk = self.chunks.get(slot as usize / CHUNK).filter(|chunk| chunk.has(slot))?;
        Some(chunk.blocks.as_ref()?.at(slot as usize))
    }
}

impl Index<u32> for Blocks {
    type Output = Line;
    #[inline]
    fn index(&self, slot: u32) -> &Line {
        self.get(slot).expect("the slot has a line")
    }
}

impl IndexMut<u32> for Blocks {
    #[inline]
    fn index_mut(&mut self, slot: u32) -> &mut Line {
        let chunk = &mut self.chunks[slot as usize / CHUNK];
        assert!(chunk.has(slot), "the slot has a line");
        chunk.blocks.as_mut().expect("a line has a block").at_mut(slot as usize)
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
            let line = &mut blocks[slot];
            assert_eq!((line.value(), line.apart.is_some()), (&vec![1; first][..], first > 211));
            line.set_value(0, &vec![2; next]);
            line.set_value(next, &[2]);
            assert_eq!((line.key(), line.value()), (&b"key"[..], &vec![2; next + 1][..]));
            assert_eq!(line.cost(), crate::machine::LINE_OVERHEAD_BYTES + 4 + next as u64);
        }
    }

    #[test]
    fn memory_and_slots_of_lines_that_went_serve_those_of_another_size() {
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
