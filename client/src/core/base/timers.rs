//! The timers of calls, rescheduled lazily.
//!
//! Each index of the call table has at most one valid entry here. Setting a timer later than that
//! entry costs nothing. When the entry fires, the timer of the call that now has the index is
//! checked, and a new entry is made if it is later. In the steady state calls are answered long
//! before their deadlines, so each index is entered once per deadline period instead of once per
//! call.
//!
//! # Invariants
//! - An index fires no later than the timer of the call that has it.

use super::time::Moment;
use alloc::collections::BinaryHeap;
use alloc::vec::Vec;
use core::cmp::Reverse;

#[derive(Default)]
pub(in crate::core) struct Timers {
    heap: BinaryHeap<Reverse<(Moment, u32)>>,
    /// The time of each index's valid heap entry. A heap entry with any other time is stale.
    fire_times: Vec<Moment>,
}

impl Timers {
    /// Ensures that `index` fires no later than `at`.
    #[inline]
    pub fn set(&mut self, index: u32, at: Moment) {
        if self.fire_times.get(index as usize).is_none_or(|fire_time| at < *fire_time) {
            self.push(index, at);
        }
    }

    fn push(&mut self, index: u32, at: Moment) {
        let place = index as usize;
        if self.fire_times.len() <= place {
            self.fire_times.resize(place + 1, Moment::MAX);
        }
        self.fire_times[place] = at;
        self.heap.push(Reverse((at, index)));
    }

    /// Returns the next index that has fired. The caller must check whether its call is due.
    pub fn pop(&mut self, now: Moment) -> Option<u32> {
        while let Some(Reverse((at, index))) = self.heap.peek().copied() {
            if at > now {
                return None;
            }
            self.heap.pop();
            let fire_time = &mut self.fire_times[index as usize];
            if *fire_time == at {
                *fire_time = Moment::MAX;
                return Some(index);
            }
        }
        None
    }

    /// Returns the time of the earliest heap entry, which may be stale.
    pub fn next(&self) -> Moment {
        self.heap.peek().map_or(Moment::MAX, |Reverse((at, _))| *at)
    }

    /// Returns the number of heap entries, including stale ones.
    #[cfg(test)]
    pub fn len(&self) -> usize {
        self.heap.len()
    }
}
