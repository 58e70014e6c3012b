//! Storage for the state machine's rows, and intrusive lists through them. A row is addressed by
//! its *slot*, an integer index.
//!
//! A [`Slab`] grows by adding fixed-size arrays, so growth copies nothing and a row keeps its slot
//! for life. A [`List`] links rows of one slab, with O(1) append and removal.
//!
//! Slots depend on the history of insertions, and differ between replicas. So no reply, order of
//! processing or encoded row may depend on a slot. The one exception is the order in which a
//! snapshot lists its rows.

use super::slice::Slice;
use alloc::boxed::Box;
use alloc::vec::Vec;
use core::ops::{Index, IndexMut};

/// The slot number that means "no row".
pub(in crate::machine) const NIL: u32 = u32::MAX;
/// The number of rows in one chunk.
const CHUNK_ROWS: u32 = 256;

/// The storage for a table's rows. A row never changes its slot.
pub(in crate::machine) trait Slots: IndexMut<u32> {
    fn len(&self) -> usize;
    /// An exclusive upper bound on every row's slot.
    fn slots(&self) -> usize;
    /// The row at `slot`, if there is one.
    fn get(&self, slot: u32) -> Option<&Self::Output>;
}

/// Storage for fixed-size rows, indexed by slot.
pub(in crate::machine) struct Slab<T> {
    /// Chunks are allocated at full size, so that indexing needs only one bounds check.
    chunks: Vec<Box<[Cell<T>; CHUNK_ROWS as usize]>>,
    /// The number of slots that have ever been used. Higher slots are free, but are not on the free
    /// list.
    slots: u32,
    /// The head of the free list: the most recently freed slot, or [`NIL`].
    free: u32,
    len: u32,
}

enum Cell<T> {
    Row(T),
    /// A free slot, with the next slot of the free list, or [`NIL`].
    Free(u32),
}

impl<T> Slab<T> {
    pub(in crate::machine) const fn new() -> Slab<T> {
        Slab { chunks: Vec::new(), slots: 0, free: NIL, len: 0 }
    }

    pub(in crate::machine) fn len(&self) -> usize {
        self.len as usize
    }

    /// The number of slots used so far: an exclusive upper bound on every row's slot.
    pub(in crate::machine) fn slots(&self) -> usize {
        self.slots as usize
    }

    /// Frees as many rows as the `slice` budget allows, highest slots first. Returns true once no
    /// row is left. After the first call, the slab can only be freed further.
    ///
    /// `empty` is called for each row. It frees the memory that the row owns and charges that work
    /// to the budget. It returns false if it needs another call to finish.
    pub(in crate::machine) fn free_slice(
        &mut self,
        slice: &mut Slice,
        empty: fn(&mut T, &mut Slice) -> bool,
    ) -> bool {
        while let Some(last) = self.slots.checked_sub(1) {
            let cell = self.cell_mut(last);
            if let Cell::Row(row) = cell {
                let is_emptied = empty(row, slice);
                if !is_emptied {
                    return false;
                }
            }

            // Drop the row, and its chunk if this was the chunk's first slot.
            *cell = Cell::Free(NIL);
            self.slots = last;
            self.chunks.truncate(last.div_ceil(CHUNK_ROWS) as usize);

            let has_budget = slice.spend(1, 0);
            if !has_budget {
                return false;
            }
        }
        true
    }

    #[inline]
    pub(in crate::machine) fn insert(&mut self, row: T) -> u32 {
        let slot = if self.free == NIL { self.unused() } else { self.free };
        let cell = self.cell_mut(slot);
        let Cell::Free(next) = *cell else { unreachable!("a slot on the free list is free") };

        *cell = Cell::Row(row);
        self.free = next;
        self.len += 1;
        slot
    }

    /// Allocates a slot that was never used, adding a chunk if necessary.
    fn unused(&mut self) -> u32 {
        assert_eq!(self.len, self.slots, "one that was freed is used first");
        assert!(self.slots < NIL, "limits keep rows under 2^32");

        if self.slots.is_multiple_of(CHUNK_ROWS) {
            let cells: Vec<_> = (0..CHUNK_ROWS).map(|_| Cell::Free(NIL)).collect();
            let Ok(chunk) = cells.try_into() else { unreachable!("a chunk has CHUNK_ROWS cells") };
            self.chunks.push(chunk);
        }

        self.slots += 1;
        self.slots - 1
    }

    #[inline]
    pub(in crate::machine) fn remove(&mut self, slot: u32) -> T {
        let free = self.free;
        match core::mem::replace(self.cell_mut(slot), Cell::Free(free)) {
            Cell::Row(row) => {
                self.free = slot;
                self.len -= 1;
                row
            }
            Cell::Free(_) => panic!("slot {slot} is removed once"),
        }
    }

    /// The row at `slot`, if there is one.
    pub(in crate::machine) fn get(&self, slot: u32) -> Option<&T> {
        let chunk = self.chunks.get((slot / CHUNK_ROWS) as usize)?;
        match &chunk[(slot % CHUNK_ROWS) as usize] {
            Cell::Row(row) => Some(row),
            Cell::Free(_) => None,
        }
    }

    /// Every row with its slot.
    pub(in crate::machine) fn iter(&self) -> impl Iterator<Item = (u32, &T)> {
        let cells = (0..).zip(self.chunks.iter().flat_map(|chunk| chunk.iter()));
        cells.filter_map(|(slot, cell)| match cell {
            Cell::Row(row) => Some((slot, row)),
            Cell::Free(_) => None,
        })
    }

    #[inline]
    fn cell_mut(&mut self, slot: u32) -> &mut Cell<T> {
        &mut self.chunks[(slot / CHUNK_ROWS) as usize][(slot % CHUNK_ROWS) as usize]
    }
}

impl<T> Slots for Slab<T> {
    fn len(&self) -> usize {
        Slab::len(self)
    }
    fn slots(&self) -> usize {
        Slab::slots(self)
    }
    fn get(&self, slot: u32) -> Option<&T> {
        Slab::get(self, slot)
    }
}

impl<T> Index<u32> for Slab<T> {
    type Output = T;
    #[inline]
    fn index(&self, slot: u32) -> &T {
        match &self.chunks[(slot / CHUNK_ROWS) as usize][(slot % CHUNK_ROWS) as usize] {
            Cell::Row(row) => row,
            Cell::Free(_) => panic!("slot {slot} is free"),
        }
    }
}

impl<T> IndexMut<u32> for Slab<T> {
    #[inline]
    fn index_mut(&mut self, slot: u32) -> &mut T {
        match self.cell_mut(slot) {
            Cell::Row(row) => row,
            Cell::Free(_) => panic!("slot {slot} is free"),
        }
    }
}

/// A row's previous and next rows in a linked list. A row is in at most one list.
#[derive(Clone, Copy)]
pub(in crate::machine) struct Links {
    prev: u32,
    next: u32,
}

impl Links {
    /// The links of a row that is in no list.
    pub(in crate::machine) const NONE: Links = Links { prev: NIL, next: NIL };

    /// The next row's slot.
    pub(in crate::machine) fn next(&self) -> Option<u32> {
        (self.next != NIL).then_some(self.next)
    }

    /// The previous row's slot.
    pub(in crate::machine) fn prev(&self) -> Option<u32> {
        (self.prev != NIL).then_some(self.prev)
    }
}

/// A row that a [`List`] can hold.
pub(in crate::machine) trait Linked {
    fn links(&self) -> &Links;
    fn links_mut(&mut self) -> &mut Links;
}

/// An intrusive doubly linked list of rows in one slab.
#[derive(Clone, Copy)]
pub(in crate::machine) struct List {
    head: u32,
    tail: u32,
    len: u32,
}

impl List {
    pub(in crate::machine) const EMPTY: List = List { head: NIL, tail: NIL, len: 0 };

    pub(in crate::machine) fn len(&self) -> usize {
        self.len as usize
    }

    pub(in crate::machine) fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// The first row's slot.
    pub(in crate::machine) fn first(&self) -> Option<u32> {
        (self.head != NIL).then_some(self.head)
    }

    /// The last row's slot.
    pub(in crate::machine) fn last(&self) -> Option<u32> {
        (self.tail != NIL).then_some(self.tail)
    }

    /// Every slot, first to last.
    pub(in crate::machine) fn iter<'a, T>(
        &self,
        rows: &'a impl Index<u32, Output = T>,
    ) -> impl Iterator<Item = u32> + 'a
    where
        T: Linked + 'a,
    {
        List::iter_from(self.first(), rows)
    }

    /// Iterates over a list's slots, from `first` to the end.
    pub(in crate::machine) fn iter_from<'a, T>(
        first: Option<u32>,
        rows: &'a impl Index<u32, Output = T>,
    ) -> impl Iterator<Item = u32> + 'a
    where
        T: Linked + 'a,
    {
        core::iter::successors(first, |slot| {
            let next = rows[*slot].links().next;
            (next != NIL).then_some(next)
        })
    }

    /// Appends the row at `slot` to the list. The row must not be in any list.
    #[inline]
    pub(in crate::machine) fn push<T: Linked>(
        &mut self,
        rows: &mut impl IndexMut<u32, Output = T>,
        slot: u32,
    ) {
        *rows[slot].links_mut() = Links { prev: self.tail, next: NIL };
        match self.tail {
            NIL => self.head = slot,
            tail => rows[tail].links_mut().next = slot,
        }
        self.tail = slot;
        self.len += 1;
    }

    /// Inserts the row at `slot` at the front of the list. The row must not be in any list.
    pub(in crate::machine) fn push_first<T: Linked>(
        &mut self,
        rows: &mut impl IndexMut<u32, Output = T>,
        slot: u32,
    ) {
        *rows[slot].links_mut() = Links { prev: NIL, next: self.head };
        match self.head {
            NIL => self.tail = slot,
            head => rows[head].links_mut().prev = slot,
        }
        self.head = slot;
        self.len += 1;
    }

    /// Removes the row at `slot`, which must be in this list.
    #[inline]
    pub(in crate::machine) fn unlink<T: Linked>(
        &mut self,
        rows: &mut impl IndexMut<u32, Output = T>,
        slot: u32,
    ) {
        assert!(self.len > 0, "the row is in this list");
        let Links { prev, next } = core::mem::replace(rows[slot].links_mut(), Links::NONE);

        match prev {
            NIL => self.head = next,
            prev => rows[prev].links_mut().next = next,
        }
        match next {
            NIL => self.tail = prev,
            next => rows[next].links_mut().prev = prev,
        }

        self.len -= 1;
        assert!((self.len == 0) == (self.head == NIL), "an empty list has no first row");
    }
}
