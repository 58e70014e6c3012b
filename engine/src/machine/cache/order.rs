//! The order in which a pool's cache entries were last written, which eviction scans from oldest to
//! newest. It is stored as a queue of slots (indices into the entry table).
//!
//! An overwrite moves an entry to the end of the queue. In a linked list, that would take CPU cache
//! misses on the entry's two neighbours. Here, the old place is only marked as vacant, by clearing
//! one bit in a dense bitmap.
//!
//! The queue is a list of *runs*, which are arrays of 16 places. A run is freed when its last entry
//! leaves, so a scan never crosses an empty run: an entry's successor is in the same run or in the
//! next one.
//!
//! # Cost
//!
//! The queue takes about 17 bytes per entry under random writes, and 78 if each entry is alone in
//! its run. Runs are therefore merged once they average fewer than three entries and take a
//! thirteenth of the pool's budget.

use crate::machine::collections::slab::{Linked, Links, List, Slab};
use crate::machine::collections::slice::Slice;
use alloc::vec::Vec;

/// The capacity of a run, which is a block of entries that are adjacent in the order. A `u16`
/// bitmap tracks its occupied places.
const RUN: u32 = u16::BITS;

/// An entry's position in `EntryOrder`: its run (a fixed-size block of slots), and its index in
/// that run.
#[derive(Clone, Copy, Default)]
pub(super) struct Rank(u32);

/// The maximum number of cache entries in a shard. A [`Rank`] identifies a place in the eviction
/// order with 32 bits. Places are allocated `RUN` at a time, and in the worst case each such group
/// contains only one entry.
pub(super) const ENTRIES_MAX: usize = (u32::MAX / RUN) as usize;

/// The slots of a pool's entries, oldest first.
pub(super) struct EntryOrder {
    runs: Slab<EntryRun>,
    list: List,
    /// A bitmap of occupied places for each run. Every run in the list has at least one bit set.
    live: Vec<u16>,
    len: usize,
    /// The index in `runs` at which `merge_next` continues: it tries to merge this run with its
    /// successor. If this run has been freed, merging restarts at the first run.
    merged: u32,
}

struct EntryRun {
    slots: [u32; RUN as usize],
    links: Links,
}

impl Linked for EntryRun {
    fn links(&self) -> &Links {
        &self.links
    }
    fn links_mut(&mut self) -> &mut Links {
        &mut self.links
    }
}

impl EntryOrder {
    pub(super) const EMPTY: EntryOrder =
        EntryOrder { runs: Slab::new(), list: List::EMPTY, live: Vec::new(), len: 0, merged: 0 };

    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn first(&self) -> Option<u32> {
        self.first_from(self.list.first()?, 0)
    }

    pub(super) fn last(&self) -> Option<u32> {
        let run = self.list.last()?;
        Some(self.runs[run].slots[self.end_of(run) as usize - 1])
    }

    /// The slot of the next newer entry.
    pub(super) fn after(&self, Rank(rank): Rank) -> Option<u32> {
        let run = rank / RUN;
        let place = rank % RUN;
        self.first_from(run, place + 1).or_else(|| self.first_from(self.runs[run].links.next()?, 0))
    }

    /// The slot of the next older entry.
    pub(super) fn before(&self, Rank(rank): Rank) -> Option<u32> {
        let mut run = rank / RUN;
        let place = rank % RUN;

        let mut live = self.live[run as usize] & ((1 << place) - 1);
        if live == 0 {
            run = self.runs[run].links.prev()?;
            live = self.live[run as usize];
        }
        Some(self.runs[run].slots[live.ilog2() as usize])
    }

    /// The slot of a run's first entry at or after `place`.
    fn first_from(&self, run: u32, place: u32) -> Option<u32> {
        let live = u32::from(self.live[run as usize]);
        assert!(live != 0, "an empty run is freed");

        // If no occupied place is left, the index is past the end of the run.
        let remaining = live >> place << place;
        self.runs[run].slots.get(remaining.trailing_zeros() as usize).copied()
    }

    /// Returns the index just past the last occupied place of `run`.
    #[inline]
    fn end_of(&self, run: u32) -> u32 {
        RUN - self.live[run as usize].leading_zeros()
    }

    /// Adds an entry as the newest.
    #[inline]
    pub(super) fn push(&mut self, slot: u32) -> Rank {
        let run = self.list.last().filter(|run| self.end_of(*run) < RUN);
        let run = run.unwrap_or_else(|| self.begin_run(List::push));
        self.put(run, self.end_of(run), slot)
    }

    /// Adds an entry as the oldest.
    pub(super) fn push_first(&mut self, slot: u32) -> Rank {
        let run = self.list.first().filter(|run| self.live[*run as usize] & 1 == 0);
        let run = run.unwrap_or_else(|| self.begin_run(List::push_first));
        self.put(run, self.live[run as usize].trailing_zeros() - 1, slot)
    }

    #[inline]
    fn put(&mut self, run: u32, place: u32, slot: u32) -> Rank {
        self.runs[run].slots[place as usize] = slot;
        self.live[run as usize] |= 1 << place;
        self.len += 1;
        Rank(run * RUN + place)
    }

    fn begin_run(&mut self, link: impl FnOnce(&mut List, &mut Slab<EntryRun>, u32)) -> u32 {
        let run = self.runs.insert(EntryRun { slots: [0; RUN as usize], links: Links::NONE });
        assert!(run <= u32::MAX / RUN, "there are fewer than 2^28 runs");
        if run as usize == self.live.len() {
            self.live.push(0);
        }
        assert!(self.live[run as usize] == 0, "a new run is empty");

        link(&mut self.list, &mut self.runs, run);
        run
    }

    /// Removes an entry from its run, and frees the run if no entries remain in it.
    #[inline]
    pub(super) fn remove(&mut self, Rank(rank): Rank) {
        let run = rank / RUN;
        let bit = 1 << (rank % RUN);
        let live = &mut self.live[run as usize];
        assert!(*live & bit != 0, "the place is occupied");

        *live &= !bit;
        self.len -= 1;
        if *live == 0 {
            self.list.unlink(&mut self.runs, run);
            self.runs.remove(run);
        }
    }

    /// True if the runs are so sparse that merging them is worthwhile. `budget` is the pool's
    /// memory budget.
    #[inline]
    pub(super) fn is_sparse(&self, budget: u64) -> bool {
        self.list.len() as u64 > budget >> 10 && 3 * self.list.len() > self.len
    }

    /// Does one step of compacting the order: merges the run at the cursor `merged` with its
    /// successor, if their entries fit in one run. Calls `moved` with each entry's slot and new
    /// rank. The entries stay in the same order.
    #[cold]
    pub(super) fn merge_next(&mut self, moved: impl FnMut(u32, Rank)) {
        let Some(first) = self.list.first() else { return };
        let is_cursor_freed = self.live[self.merged as usize] == 0;
        let run = if is_cursor_freed { first } else { self.merged };

        // If there is nothing to merge, only advance the cursor. It wraps around at the last run.
        let Some(next) = self.runs[run].links.next() else {
            self.merged = first;
            return;
        };
        let entries = self.live[run as usize].count_ones() + self.live[next as usize].count_ones();
        if entries > RUN {
            self.merged = next;
            return;
        }

        self.merge_runs(run, next, moved);

        // The cursor stays at the merged run, because the following run may fit into it too.
        self.merged = run;
    }

    /// Packs the entries of `run` and of its successor `next` into the front of `run`, and frees
    /// `next`. Calls `moved` with each entry's slot and new rank.
    #[inline]
    fn merge_runs(&mut self, run: u32, next: u32, mut moved: impl FnMut(u32, Rank)) {
        let mut packed = 0;
        for from in [run, next] {
            let live = self.live[from as usize];
            let slots = self.runs[from].slots;
            for at in (0..RUN as usize).filter(|at| live & (1 << at) != 0) {
                self.runs[run].slots[packed as usize] = slots[at];
                moved(slots[at], Rank(run * RUN + packed));
                packed += 1;
            }
        }
        assert!((2..=RUN).contains(&packed), "neither run was empty, and both fit in one");

        // The first `packed` places of `run` are now occupied, and `next` is empty.
        self.live[run as usize] = u16::MAX >> (RUN - packed);
        self.live[next as usize] = 0;
        self.list.unlink(&mut self.runs, next);
        self.runs.remove(next);
    }

    /// Prefetches the bitmap that [`EntryOrder::remove`] changes. The result only keeps the load
    /// from being optimized away.
    #[inline]
    pub(super) fn touch(&self, Rank(rank): Rank) -> u8 {
        self.live[(rank / RUN) as usize] as u8
    }

    /// Frees as many runs as the work budget `slice` allows. Returns true once none is left.
    pub(super) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        self.runs.free_slice(slice, |_, _| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::random::Random;

    #[test]
    fn the_order_matches_a_plain_list() {
        let (mut order, mut rng) = (EntryOrder::EMPTY, Random::new(1));
        let (mut plain, mut ranks) = (Vec::new(), [Rank::default(); 50]);
        for step in 0..20_000 {
            // Rewrite low slots more often, so that high slots end up alone in their runs.
            let slot = rng.u32(..50).min(rng.u32(..50));
            if let Some(at) = plain.iter().position(|other| *other == slot) {
                order.remove(ranks[plain.remove(at) as usize]);
            }
            if step / 1_000 % 3 < 2 && rng.u32(..4) == 0 {
                ranks[slot as usize] = order.push_first(slot);
                plain.insert(0, slot);
            } else if step / 1_000 % 3 < 2 {
                ranks[slot as usize] = order.push(slot);
                plain.push(slot);
            }
            if step % 7 == 0 {
                order.merge_next(|slot, rank| ranks[slot as usize] = rank);
            }
            let all =
                core::iter::successors(order.first(), |slot| order.after(ranks[*slot as usize]));
            assert_eq!(all.collect::<Vec<_>>(), plain);
            let back =
                core::iter::successors(order.last(), |slot| order.before(ranks[*slot as usize]));
            assert!(back.eq(plain.iter().rev().copied()));
            assert_eq!((order.len(), order.last()), (plain.len(), plain.last().copied()));
            assert!(order.list.len() <= plain.len(), "stale places take bounded room");
        }
    }

    #[test]
    fn entries_that_are_written_once_among_hot_ones_do_not_keep_a_run_each() {
        let (mut order, mut ranks) = (EntryOrder::EMPTY, alloc::vec![None; 5_015]);
        for slot in (15..5_015).flat_map(|cold| (0..15).chain([cold])) {
            ranks[slot as usize].take().into_iter().for_each(|rank| order.remove(rank));
            ranks[slot as usize] = Some(order.push(slot));
            if order.is_sparse(0) {
                order.merge_next(|slot, rank| ranks[slot as usize] = Some(rank));
            }
        }
        assert!(order.runs.slots() < 2_000, "{} runs", order.runs.slots());
    }
}
