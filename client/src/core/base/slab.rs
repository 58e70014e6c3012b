//! A dense table whose rows are addressed by index and generation, without hashing.
//!
//! # Invariants
//! - A key identifies one row, and nothing after that row is removed: each reuse of an index has a
//!   new generation.
//! - No row has generation 0.

use alloc::vec::Vec;

/// The key of a row: a slot's index, and a generation that distinguishes reuses of the slot.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Key {
    index: u32,
    generation: u32,
}

impl Key {
    /// A key that never matches a row.
    pub(in crate::core) const NONE: Key = Key { index: u32::MAX, generation: 0 };

    /// Returns a key with this index and generation 0.
    #[cfg(test)]
    pub(crate) fn first(index: u32) -> Key {
        Key { index, generation: 0 }
    }

    /// Returns the slot's index, which is unique among the rows that exist at the same time.
    #[inline]
    pub fn index(self) -> usize {
        self.index as usize
    }
}

struct Row<T> {
    generation: u32,
    value: Option<T>,
}

pub(in crate::core) struct Slab<T> {
    rows: Vec<Row<T>>,
    /// The indexes of free slots. The most recently freed slot is reused first.
    free: Vec<u32>,
}

impl<T> Default for Slab<T> {
    fn default() -> Slab<T> {
        Slab { rows: Vec::new(), free: Vec::new() }
    }
}

impl<T> Slab<T> {
    #[inline]
    pub fn len(&self) -> usize {
        self.rows.len() - self.free.len()
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn insert(&mut self, value: T) -> Key {
        self.insert_with(|| value)
    }

    /// Like `insert`, but lets a large value be constructed in place.
    #[inline]
    pub fn insert_with(&mut self, value: impl FnOnce() -> T) -> Key {
        let index = match self.free.pop() {
            Some(index) => index,
            None => {
                self.rows.push(Row { generation: 0, value: None });
                u32::try_from(self.rows.len() - 1).expect("limits keep a table under 4 G rows")
            }
        };

        let row = &mut self.rows[index as usize];
        assert!(row.value.is_none(), "a free slot has no value");
        row.generation = row.generation.wrapping_add(1).max(1);
        let key = Key { index, generation: row.generation };
        row.value = Some(value());
        key
    }

    #[inline]
    pub fn remove(&mut self, key: Key) -> Option<T> {
        self.remove_with(key, |value| value)
    }

    /// Removes a row and returns the part that `wanted` extracts from it, so that a large row need
    /// not be copied whole.
    #[inline]
    pub fn remove_with<U>(&mut self, key: Key, wanted: impl FnOnce(T) -> U) -> Option<U> {
        let row = self.rows.get_mut(key.index as usize)?;
        if row.generation != key.generation || row.value.is_none() {
            return None;
        }

        self.free.push(key.index);
        row.value.take().map(wanted)
    }

    #[inline]
    pub fn get(&self, key: Key) -> Option<&T> {
        let row = self.rows.get(key.index as usize)?;
        row.value.as_ref().filter(|_| row.generation == key.generation)
    }

    #[inline]
    pub fn get_mut(&mut self, key: Key) -> Option<&mut T> {
        let row = self.rows.get_mut(key.index as usize)?;
        row.value.as_mut().filter(|_| row.generation == key.generation)
    }

    #[inline]
    pub fn contains(&self, key: Key) -> bool {
        self.get(key).is_some()
    }

    /// Returns the key and the value at `index`, if that slot is occupied.
    #[inline]
    pub fn at_mut(&mut self, index: u32) -> Option<(Key, &mut T)> {
        let row = self.rows.get_mut(index as usize)?;
        Some((Key { index, generation: row.generation }, row.value.as_mut()?))
    }

    /// Returns the key at `index`, if that slot is occupied.
    pub fn key_at(&self, index: u32) -> Option<Key> {
        let row = self.rows.get(index as usize)?;
        row.value.as_ref().map(|_| Key { index, generation: row.generation })
    }

    /// Iterates over all rows in index order.
    pub fn iter(&self) -> impl Iterator<Item = (Key, &T)> {
        (0u32..).zip(&self.rows).filter_map(|(index, row)| {
            let value = row.value.as_ref()?;
            Some((Key { index, generation: row.generation }, value))
        })
    }
}

impl<T> core::ops::Index<Key> for Slab<T> {
    type Output = T;

    #[inline]
    fn index(&self, key: Key) -> &T {
        self.get(key).expect("the key refers to an existing row")
    }
}
