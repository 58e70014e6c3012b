//! A heap of call timers, keyed by each call's index in the call table and rescheduled lazily.
//!
//! Each index has at most one valid heap entry, which stays in the heap when its call finishes.
//! Setting a timer later than that entry does nothing. When the entry fires, the core checks the
//! call that now has the index. If that call is not due yet, the core adds a new entry for it.
//!
//! Calls are normally answered long before their deadlines. So an index costs one heap insertion
//! per deadline period, instead of one per call.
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
    /// For each timer index, the time at which it fires. A heap entry for that index with any other
    /// time is stale.
    fire_times: Vec<Moment>,
}

impl Timers {
    /// Ensures that the timer `index` fires no later than `at`.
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

    /// Returns the index of the next timer that has fired. The caller must check whether the call
    /// with that index is really due.
    pub fn pop(&mut self, now: Moment) -> Option<u32> {
        while let Some(Reverse((at, index))) = self.heap.peek().copied() {
            if at > now {
                return None;
            }
            self.heap.pop();

            // Skip the entry if it is stale.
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
