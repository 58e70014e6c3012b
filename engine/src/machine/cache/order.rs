//! The order in which lines were written: a queue of their slots, in which stale places are skipped.
//!
//! In a linked list a write would wait for the memory of two neighbours. Here it clears a bit, and all bits lie close together.
//! The queue is cut into runs of 16 places, and a run goes with its last line. So no step skips more than a run.
//!
//! # Cost
//!
//! About 17 bytes a line where lines are written at random, and 78 where each is alone in its run. So runs are merged once they have
//! fewer than three lines on average and take a thirteenth of the budget.

use crate::machine::collections::slab::{Linked, Links, List, Slab};
use crate::machine::collections::slice::Slice;
use alloc::vec::Vec;

/// Places of a run: a bit for each.
const RUN: u32 = u16::BITS;

/// Where a line stands: its run, and its place there.
#[derive(Clone, Copy, Default)]
pub(super) struct Rank(u32);

/// The most lines that a shard keeps: each may be alone in its run, and a [`Rank`] has 32 bits.
pub(super) const LINES_MAX: usize = (u32::MAX / RUN) as usize;

/// Slots of lines, the oldest first.
pub(super) struct LineOrder {
    runs: Slab<LineRun>,
    list: List,
    /// By run: a bit for each place that is not stale. Each run of the list has one.
    live: Vec<u16>,
    len: usize,
    /// The run that is next merged with its successor, unless it is gone.
    merged: u32,
}

struct LineRun {
    slots: [u32; RUN as usize],
    links: Links,
}

impl Linked for LineRun {
    fn links(&self) -> &Links {
        &self.links
    }
    fn links_mut(&mut self) -> &mut Links {
        &mut self.links
    }
}

impl LineOrder {
    pub(super) const EMPTY: LineOrder =
        LineOrder { runs: Slab::new(), list: List::EMPTY, live: Vec::new(), len: 0, merged: 0 };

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

    /// Who stands behind a line.
    pub(super) fn after(&self, Rank(rank): Rank) -> Option<u32> {
        let (run, place) = (rank / RUN, rank % RUN);
        self.first_from(run, place + 1).or_else(|| self.first_from(self.runs[run].links.next()?, 0))
    }

    /// Who stands before a line.
    pub(super) fn before(&self, Rank(rank): Rank) -> Option<u32> {
        let (mut run, place) = (rank / RUN, rank % RUN);
        let mut live = self.live[run as usize] & ((1 << place) - 1);
        if live == 0 {
            run = self.runs[run].links.prev()?;
            live = self.live[run as usize];
        }
        Some(self.runs[run].slots[live.ilog2() as usize])
    }

    /// The first line of a run from a place on.
    fn first_from(&self, run: u32, place: u32) -> Option<u32> {
        let live = u32::from(self.live[run as usize]);
        assert!(live != 0, "a run goes with its last line");
        self.runs[run].slots.get((live >> place << place).trailing_zeros() as usize).copied()
    }

    /// The place behind the last line of a run.
    #[inline]
    fn end_of(&self, run: u32) -> u32 {
        RUN - self.live[run as usize].leading_zeros()
    }

    /// A line becomes the last.
    #[inline]
    pub(super) fn push(&mut self, slot: u32) -> Rank {
        let run = self.list.last().filter(|run| self.end_of(*run) < RUN);
        let run = run.unwrap_or_else(|| self.begin_run(List::push));
        self.put(run, self.end_of(run), slot)
    }

    /// A line becomes the first.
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

    fn begin_run(&mut self, link: impl FnOnce(&mut List, &mut Slab<LineRun>, u32)) -> u32 {
        let run = self.runs.insert(LineRun { slots: [0; RUN as usize], links: Links::NONE });
        assert!(run <= u32::MAX / RUN, "there are fewer than 2^28 runs");
        if run as usize == self.live.len() {
            self.live.push(0);
        }
        assert!(self.live[run as usize] == 0, "nobody stands in it yet");
        link(&mut self.list, &mut self.runs, run);
        run
    }

    /// A line leaves its place.
    #[inline]
    pub(super) fn remove(&mut self, Rank(rank): Rank) {
        let (run, bit) = (rank / RUN, 1 << (rank % RUN));
        let live = &mut self.live[run as usize];
        assert!(*live & bit != 0, "it stood there");
        *live &= !bit;
        self.len -= 1;
        if *live == 0 {
            self.list.unlink(&mut self.runs, run);
            self.runs.remove(run);
        }
    }

    /// Whether its runs are so empty that they should be merged, in a pool with this budget.
    #[inline]
    pub(super) fn is_sparse(&self, budget: u64) -> bool {
        self.list.len() as u64 > budget >> 10 && 3 * self.list.len() > self.len
    }

    /// Merges the next two runs if their lines fit in one, and tells `moved` the new rank of each. The order stays as it is.
    #[cold]
    pub(super) fn merge_next(&mut self, mut moved: impl FnMut(u32, Rank)) {
        let Some(first) = self.list.first() else { return };
        let run = if self.live[self.merged as usize] == 0 { first } else { self.merged };
        let next = self.runs[run].links.next();
        let count = |run: u32| self.live[run as usize].count_ones();
        let Some(next) = next.filter(|next| count(run) + count(*next) <= RUN) else {
            self.merged = next.unwrap_or(first);
            return;
        };
        let mut place = 0;
        for from in [run, next] {
            let (live, slots) = (self.live[from as usize], self.runs[from].slots);
            for at in (0..RUN as usize).filter(|at| live & (1 << at) != 0) {
                self.runs[run].slots[place as usize] = slots[at];
                moved(slots[at], Rank(run * RUN + place));
                place += 1;
            }
        }
        assert!((2..=RUN).contains(&place), "each had a line, and all fit in one run");
        (self.live[run as usize], self.live[next as usize]) = (u16::MAX >> (RUN - place), 0);
        self.list.unlink(&mut self.runs, next);
        self.runs.remove(next);
        self.merged = run;
    }

    /// Has the processor fetch what [`LineOrder::remove`] changes. What it gives means nothing.
    #[inline]
    pub(super) fn touch(&self, Rank(rank): Rank) -> u8 {
        self.live[(rank / RUN) as usize] as u8
    }

    /// Frees some of it. True: nothing is left.
    pub(super) fn shed(&mut self, slice: &mut Slice) -> bool {
        self.runs.shed(slice, |_, _| true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wire::random::Random;

    #[test]
    fn lines_stand_as_in_a_plain_list_whatever_comes_and_goes() {
        let (mut order, mut chance) = (LineOrder::EMPTY, Random::new(1));
        let (mut plain, mut ranks) = (Vec::new(), [Rank::default(); 50]);
        for step in 0..20_000 {
            // The first ones more often, so that others are left alone in their runs.
            let slot = chance.u32(..50).min(chance.u32(..50));
            if let Some(at) = plain.iter().position(|other| *other == slot) {
                order.remove(ranks[plain.remove(at) as usize]);
            }
            if step / 1_000 % 3 < 2 && chance.u32(..4) == 0 {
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
    fn lines_that_are_written_once_among_hot_ones_do_not_keep_a_run_each() {
        let (mut order, mut ranks) = (LineOrder::EMPTY, alloc::vec![None; 5_015]);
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
