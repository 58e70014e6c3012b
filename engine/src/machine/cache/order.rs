//! The order in which lines were written: a queue of their slots, in which stale places are skipped.
//!
//! In a linked list a write would wait for the memory of two neighbours. Here it clears a bit, and all bits lie close together.
//! The queue is cut into runs of 16 places, and a run goes with its last line. So no step skips more than a run, and nothing is ever
//! compacted.
//!
//! # Cost
//!
//! About 17 bytes a line where lines are written at random, and 78 where each is alone in its run.

use crate::machine::slab::{Linked, Links, List, Slab};
use crate::machine::snapshot::Slice;
use alloc::vec::Vec;

/// Places of a run: a bit for each.
const RUN: u32 = u16::BITS;

/// Where a line stands: its run, and its place there.
#[derive(Clone, Copy, Default)]
pub(super) struct Rank(u32);

/// Slots of lines, the oldest first.
pub(super) struct LineOrder {
    runs: Slab<LineRun>,
    list: List,
    /// By run: a bit for each place that is not stale. Each run of the list has one.
    live: Vec<u16>,
    len: usize,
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
        LineOrder { runs: Slab::new(), list: List::EMPTY, live: Vec::new(), len: 0 };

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
        let run = run.unwrap_or_else(|| self.begin_run());
        let place = self.end_of(run);
        self.runs[run].slots[place as usize] = slot;
        self.live[run as usize] |= 1 << place;
        self.len += 1;
        Rank(run * RUN + place)
    }

    fn begin_run(&mut self) -> u32 {
        let run = self.runs.insert(LineRun { slots: [0; RUN as usize], links: Links::NONE });
        assert!(run <= u32::MAX / RUN, "there are fewer than 2^28 runs");
        if run as usize == self.live.len() {
            self.live.push(0);
        }
        assert!(self.live[run as usize] == 0, "nobody stands in it yet");
        self.list.push(&mut self.runs, run);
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
            if step / 1_000 % 3 < 2 {
                ranks[slot as usize] = order.push(slot);
                plain.push(slot);
            }
            let all =
                core::iter::successors(order.first(), |slot| order.after(ranks[*slot as usize]));
            assert_eq!(all.collect::<Vec<_>>(), plain);
            assert_eq!((order.len(), order.last()), (plain.len(), plain.last().copied()));
            assert!(order.list.len() <= plain.len(), "stale places take bounded room");
        }
    }
}
