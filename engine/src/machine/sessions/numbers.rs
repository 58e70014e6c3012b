//! Compact sets of numbers from the shard's counter. Numbers that are inserted and removed together
//! are usually consecutive, so 64 of them share one word as a bitmap.

use crate::machine::collections::slice::{Slice, free_map_slice};
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;

const WORD_BITS: u64 = u64::BITS as u64;

/// An ordered set of (key, number) pairs.
pub(super) struct Numbers<K> {
    /// Maps (key, first of 64 consecutive numbers) to a bitmap of those numbers. No stored bitmap
    /// is 0.
    words: BTreeMap<(K, u64), u64>,
    len: usize,
}

impl<K> Default for Numbers<K> {
    fn default() -> Numbers<K> {
        Numbers { words: BTreeMap::new(), len: 0 }
    }
}

/// Returns the map key of the bitmap that covers `number`, and the mask of that number's bit.
#[inline]
fn place<K>(key: K, number: u64) -> ((K, u64), u64) {
    ((key, number - number % WORD_BITS), 1 << (number % WORD_BITS))
}

impl<K: Ord + Copy> Numbers<K> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn contains(&self, key: K, number: u64) -> bool {
        let (at, bit) = place(key, number);
        self.words.get(&at).is_some_and(|word| word & bit != 0)
    }

    /// Inserts the pair (`key`, `number`). Returns false if it was already present.
    #[inline]
    pub(super) fn insert(&mut self, key: K, number: u64) -> bool {
        let (at, bit) = place(key, number);

        // Try the last bitmap before searching, because new numbers usually belong there.
        let word = match self.words.last_entry() {
            Some(last) if *last.key() == at => last.into_mut(),
            _ => self.words.entry(at).or_default(),
        };

        let is_new = *word & bit == 0;
        *word |= bit;
        self.len += usize::from(is_new);
        assert!(self.len >= self.words.len(), "each word has a number");

        is_new
    }

    /// Removes the pair (`key`, `number`). Returns false if it was absent.
    #[inline]
    pub(super) fn remove(&mut self, key: K, number: u64) -> bool {
        let (at, bit) = place(key, number);
        let Entry::Occupied(mut word) = self.words.entry(at) else { return false };
        let was_there = word.get() & bit != 0;

        *word.get_mut() &= !bit;
        if *word.get() == 0 {
            word.remove();
        }

        self.len -= usize::from(was_there);
        was_there
    }

    #[inline]
    pub(super) fn first(&self) -> Option<(K, u64)> {
        let (&(key, lowest), word) = self.words.first_key_value()?;
        assert!(*word != 0, "empty bitmaps are removed");
        Some((key, lowest + u64::from(word.trailing_zeros())))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (K, u64)> {
        self.words.iter().flat_map(|(&(key, lowest), &word)| {
            let bits = (0..WORD_BITS).filter(move |bit| word >> bit & 1 != 0);
            bits.map(move |bit| (key, lowest + bit))
        })
    }

    /// Frees as many bitmaps as the work budget `slice` allows. The set is unusable afterwards.
    /// Returns true when no bitmap is left.
    pub(super) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        free_map_slice(&mut self.words, slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn the_set_matches_a_btree_under_random_inserts_and_removals() {
        let (mut numbers, mut tree) = (Numbers::default(), BTreeSet::new());
        let mut random = wire::random::Random::new(1);
        for round in 0..20_000 {
            let (key, number) = (random.below(3), random.below(200));
            assert_eq!(numbers.contains(key, number), tree.contains(&(key, number)));
            // Alternate between phases that fill the set and phases that empty it.
            if (random.below(100) > 0) == (round / 5_000 % 2 == 0) {
                assert_eq!(numbers.insert(key, number), tree.insert((key, number)));
            } else {
                assert_eq!(numbers.remove(key, number), tree.remove(&(key, number)));
            }
            assert_eq!((numbers.first(), numbers.len()), (tree.first().copied(), tree.len()));
            assert!(round % 100 > 0 || numbers.iter().eq(tree.iter().copied()));
        }
    }
}
