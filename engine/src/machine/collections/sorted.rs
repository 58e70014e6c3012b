//! An ordered collection of many small items, with almost no memory overhead.
//!
//! Items are stored in short sorted arrays, called runs, which a B-tree indexes. A B-tree of single
//! items would stay half empty when filled in order, and one long array would be copied whenever it
//! grows.

use super::slice::{Slice, free_map_slice};
use alloc::collections::{BTreeMap, VecDeque};

/// The maximum number of items in one run. Removing an item from the middle moves up to half of
/// them.
const RUN_MAX: usize = 64;

/// An item with a sort key.
pub(in crate::machine) trait Ranked: Copy {
    fn rank(&self) -> u64;
}

impl Ranked for u64 {
    fn rank(&self) -> u64 {
        *self
    }
}

/// Items in order of rank. Ranks are unique.
pub(in crate::machine) struct Sorted<T> {
    /// All sorted runs except the last, each keyed by the highest rank that belongs in it. No run
    /// is empty.
    runs: BTreeMap<u64, VecDeque<T>>,
    last: VecDeque<T>,
}

impl<T> Default for Sorted<T> {
    fn default() -> Sorted<T> {
        Sorted { runs: BTreeMap::new(), last: VecDeque::new() }
    }
}

impl<T: Ranked> Sorted<T> {
    pub(in crate::machine) fn is_empty(&self) -> bool {
        self.last.is_empty() && self.runs.is_empty()
    }

    #[inline]
    pub(in crate::machine) fn first(&self) -> Option<T> {
        self.runs.first_key_value().map_or(&self.last, |(_, run)| run).front().copied()
    }

    pub(in crate::machine) fn last(&self) -> Option<T> {
        self.last.back().or_else(|| self.runs.last_key_value()?.1.back()).copied()
    }

    #[inline]
    pub(in crate::machine) fn get(&self, rank: u64) -> Option<T> {
        let run = match self.runs.first_key_value() {
            None => &self.last,
            Some((highest, first)) if rank <= *highest => first,
            Some(_) => self.runs.range(rank..).next().map_or(&self.last, |(_, run)| run),
        };
        run.get(place(run, rank)).copied().filter(|it| it.rank() == rank)
    }

    /// The items whose rank is at least `rank`.
    pub(in crate::machine) fn from(&self, rank: u64) -> impl Iterator<Item = T> {
        let runs = self.runs.range(rank..).map(|(_, run)| run).chain([&self.last]);
        runs.flat_map(move |run| run.range(place(run, rank)..).copied())
    }

    #[inline]
    pub(in crate::machine) fn insert(&mut self, item: T) {
        let is_last = self.last.back().map_or(self.runs.is_empty(), |it| it.rank() < item.rank());
        if is_last && self.last.len() < RUN_MAX {
            self.last.push_back(item);
        } else {
            self.insert_within(item);
        }
    }

    fn insert_within(&mut self, item: T) {
        let rank = item.rank();
        let run = self.runs.range_mut(rank..).next().map_or(&mut self.last, |(_, run)| run);
        let at = place(run, rank);
        assert!(run.get(at).is_none_or(|it| it.rank() > rank), "a rank is there once");
        if run.len() < RUN_MAX {
            run.insert(at, item);
            return;
        }

        // Split the full run. An item that goes at its end leaves it whole, so that runs which are
        // filled in order stay full.
        let lower: VecDeque<T> = match at {
            RUN_MAX => core::mem::replace(run, VecDeque::with_capacity(RUN_MAX)),
            _ => run.drain(..RUN_MAX / 2).collect(),
        };
        let before = self.runs.insert(lower[lower.len() - 1].rank(), lower);
        assert!(before.is_none(), "no two runs end at one rank");
        self.insert_within(item);
    }

    /// Removes the item with this rank, which must exist.
    #[inline]
    pub(in crate::machine) fn remove(&mut self, rank: u64) {
        if self.last.front().is_some_and(|it| it.rank() == rank) {
            self.last.pop_front();
        } else {
            self.remove_within(rank);
        }
    }

    fn remove_within(&mut self, rank: u64) {
        // The last run is not in the map, and so has no key.
        let found = match self.runs.first_entry().filter(|first| rank <= *first.key()) {
            Some(first) => Some((*first.key(), first.into_mut())),
            None => self.runs.range_mut(rank..).next().map(|(key, run)| (*key, run)),
        };
        let (key, run) = found.map_or((None, &mut self.last), |(key, run)| (Some(key), run));

        let gone = match place(run, rank) {
            0 => run.pop_front(),
            at => run.remove(at),
        };
        assert!(gone.is_some_and(|it| it.rank() == rank), "what is removed is there");

        match key {
            Some(key) if run.is_empty() => drop(self.runs.remove(&key)),
            Some(_) if run.len() * 3 < run.capacity() => run.shrink_to_fit(),
            _ => {}
        }
    }

    /// Frees as many sorted runs as the work budget `slice` allows. Returns true once only the last
    /// run is left.
    pub(in crate::machine) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        free_map_slice(&mut self.runs, slice)
    }
}

/// The index of `rank` in a run, or the index at which it would be inserted.
#[inline]
fn place<T: Ranked>(run: &VecDeque<T>, rank: u64) -> usize {
    let Some(last) = run.back().filter(|_| run[0].rank() < rank) else { return 0 };
    // Ranks are usually consecutive, so first guess the index by counting back from the run's last
    // rank. A binary search would miss the CPU cache at each step.
    let gap = usize::try_from(last.rank().saturating_sub(rank)).unwrap_or(usize::MAX);
    match (run.len() - 1).checked_sub(gap) {
        Some(guess) if run[guess].rank() == rank => guess,
        _ => run.partition_point(|it| it.rank() < rank),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::collections::BTreeSet;

    #[test]
    fn it_matches_a_btree_set() {
        let (mut sorted, mut tree) = (Sorted::default(), BTreeSet::new());
        let mut rng = wire::random::Random::new(1);
        let ranks = (0..2_000).map(|n| 2 * n).chain((0..20_000).map(|_| rng.u64(..5_000)));
        for rank in ranks {
            assert_eq!(sorted.get(rank), tree.get(&rank).copied());
            if tree.remove(&rank) {
                sorted.remove(rank);
            } else {
                tree.insert(rank);
                sorted.insert(rank);
            }
            assert_eq!(sorted.first(), tree.first().copied());
        }
        assert!(sorted.from(77).eq(tree.range(77..).copied()));
        tree.iter().for_each(|rank| sorted.remove(*rank));
        assert!(sorted.is_empty());
    }
}
