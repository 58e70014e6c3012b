//! Compact sets of issued numbers. Numbers that come and go together are adjacent, so 64 of them share one word as a bitmap.

use crate::machine::collections::slice::{Slice, shed_map};
use alloc::collections::BTreeMap;
use alloc::collections::btree_map::Entry;

const WORD_BITS: u64 = u64::BITS as u64;

/// Numbers, each under a key, in the order of keys and then of numbers.
pub(super) struct Numbers<K> {
    /// By key and the number of the lowest bit. None is 0.
    words: BTreeMap<(K, u64), u64>,
    len: usize,
}

impl<K> Default for Numbers<K> {
    fn default() -> Numbers<K> {
        Numbers { words: BTreeMap::new(), len: 0 }
    }
}

/// The word of a number, and its bit there.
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

    /// False: it was there.
    #[inline]
    pub(super) fn insert(&mut self, key: K, number: u64) -> bool {
        let (at, bit) = place(key, number);
        // Mostly it is the newest.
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

    /// False: it was not there.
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
        assert!(*word != 0, "a word goes with its last number");
        Some((key, lowest + u64::from(word.trailing_zeros())))
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (K, u64)> {
        self.words.iter().flat_map(|(&(key, lowest), &word)| {
            let bits = (0..WORD_BITS).filter(move |bit| word >> bit & 1 != 0);
            bits.map(move |bit| (key, lowest + bit))
        })
    }

    /// Frees some of it, which is of no use afterwards. True: nothing is left.
    pub(super) fn shed(&mut self, slice: &mut Slice) -> bool {
        shed_map(&mut self.words, slice)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn it_has_what_a_tree_has_whatever_comes_and_goes() {
        let (mut numbers, mut tree) = (Numbers::default(), BTreeSet::new());
        let mut chance = wire::random::Random::new(1);
        for round in 0..20_000 {
            let (key, number) = (chance.below(3), chance.below(200));
            assert_eq!(numbers.contains(key, number), tree.contains(&(key, number)));
            // Full and empty by turns.
            if (chance.below(100) > 0) == (round / 5_000 % 2 == 0) {
                assert_eq!(numbers.insert(key, number), tree.insert((key, number)));
            } else {
                assert_eq!(numbers.remove(key, number), tree.remove(&(key, number)));
            }
            assert_eq!((numbers.first(), numbers.len()), (tree.first().copied(), tree.len()));
            assert!(round % 100 > 0 || numbers.iter().eq(tree.iter().copied()));
        }
    }
}
