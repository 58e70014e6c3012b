//! Frees memory on a node whose resident memory is [critical](Room::is_critical).
//!
//! Removed keys leave gaps between the others. Those stay resident, and only keys of the same size
//! can reuse them. So the node first compacts its caches, which loses nothing. If that is not
//! enough, it evicts an eighth of the cache and compacts again. It repeats that only while it frees
//! memory, because otherwise the cache is not the cause.

use super::node::Room;
use crate::time::{Duration, Time};

/// The time before a compaction, in which a burst passes or an eviction is applied.
const COMPACT_AFTER: Duration = Duration::from_secs(1);
/// The time after a compaction, in which the allocator returns the memory.
const SHRINK_AFTER: Duration = Duration::from_secs(2);
/// The interval between compactions while eviction frees nothing.
const RETRY_EVERY: Duration = Duration::from_secs(30);
/// The time after which a cache that was shrunk may grow again.
const SHRUNK_FOR: Duration = Duration::from_secs(600);
/// One step evicts `1 / SHRINK_PART` of the cache.
const SHRINK_PART: u64 = 8;
/// The cache keeps `1 / KEPT_PART` of the node's memory. That is its default size, which cannot be
/// the cause.
const KEPT_PART: u64 = 8;
/// An eviction must lower resident memory by `1 / FREED_PART` of its bytes, or no other follows.
const FREED_PART: u64 = 4;

/// A node's progress in freeing memory.
#[derive(Default)]
pub struct Relief {
    step: Step,
    /// The resident memory and the size of the cache before the last eviction, in bytes.
    before_eviction: Option<(u64, u64)>,
    /// The size to which the cache is limited, and when that ends.
    shrunk: Option<(u64, Time)>,
}

/// The next step, and its time.
#[derive(Clone, Copy, Default)]
enum Step {
    #[default]
    None,
    Compact(Time),
    Shrink(Time),
}

impl Relief {
    /// The size to which resident memory limits the cache, in bytes.
    pub fn cache_max(&self) -> Option<u64> {
        self.shrunk.map(|(bytes, _)| bytes)
    }

    /// Takes a new measurement. Returns true if the caches must begin a compaction.
    pub fn on_measured(&mut self, now: Time, room: &Room) -> bool {
        let has_expired = self.shrunk.take_if(|(_, until)| now >= *until).is_some();
        if has_expired || !room.is_critical() {
            self.before_eviction = None;
        }

        let compacts = room.is_critical() && matches!(self.step, Step::Compact(at) if now >= at);
        self.step = match self.step {
            _ if !room.is_critical() => Step::None,
            _ if compacts => Step::Shrink(now + SHRINK_AFTER),
            Step::None => Step::Compact(now + COMPACT_AFTER),
            Step::Shrink(_) if room.used.compacting > 0 => Step::Shrink(now + SHRINK_AFTER),
            Step::Shrink(at) if now >= at => self.shrink(now, room),
            waiting => waiting,
        };
        compacts
    }

    /// Lowers the limit on the cache, unless that is of no use. Returns the next step.
    fn shrink(&mut self, now: Time, room: &Room) -> Step {
        let resident = room.host.resident;
        let cache = room.used.cache;
        let was_useless = self.before_eviction.is_some_and(|(resident_before, cache_before)| {
            let freed = resident_before.saturating_sub(resident);
            freed < cache_before.saturating_sub(cache) / FREED_PART
        });
        if was_useless {
            return Step::Compact(now + RETRY_EVERY);
        }

        let cache_max = (cache - cache / SHRINK_PART).max(room.host.memory / KEPT_PART);
        let has_evicted = self.before_eviction.is_none_or(|(_, before)| cache < before);
        self.before_eviction = Some((resident, cache));
        self.shrunk = Some((cache_max, now + SHRUNK_FOR));

        // A cache at its least size, or whose keys cannot be evicted, gets no new gaps.
        Step::Compact(now + if has_evicted { COMPACT_AFTER } else { RETRY_EVERY })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::budget::node::{Footprint, Measurement, Shortage};
    use alloc::vec::Vec;

    /// A node with 1,600 bytes of memory, which is critical above 1,300.
    struct Node {
        relief: Relief,
        cache: u64,
        /// The resident memory that a compaction would free.
        gaps: u64,
        /// The remaining resident memory, besides the cache.
        other: u64,
        /// False if the allocator keeps the memory of evicted keys.
        frees_evicted: bool,
    }

    impl Node {
        fn new(gaps: u64, other: u64) -> Node {
            Node { relief: Relief::default(), cache: 800, gaps, other, frees_evicted: true }
        }

        /// Measures the node at each of these seconds, and returns those with a compaction.
        fn run(&mut self, seconds: core::ops::Range<u64>) -> Vec<u64> {
            Vec::from_iter(seconds.filter(|second| self.measure(*second)))
        }

        fn measure(&mut self, second: u64) -> bool {
            let resident = self.cache + self.gaps + self.other;
            let host = Measurement { memory: 1_600, resident, ..Measurement::UNLIMITED };
            let used = Footprint { cache: self.cache, ..Footprint::default() };
            let room = Room::assess(host, used, 0, Shortage::NONE);

            let compacts = self.relief.on_measured(Time::ZERO + Duration::from_secs(second), &room);
            if compacts {
                self.gaps = 0;
            }

            let evicted = self.cache.saturating_sub(self.relief.cache_max().unwrap_or(u64::MAX));
            self.cache -= evicted;
            *(if self.frees_evicted { &mut self.gaps } else { &mut self.other }) += evicted;
            compacts
        }
    }

    #[test]
    fn nothing_is_evicted_if_a_compaction_frees_enough() {
        let mut node = Node::new(400, 300);
        assert_eq!(node.run(0..60), [1]);
        assert_eq!(node.relief.cache_max(), None);
    }

    #[test]
    fn eviction_ends_once_enough_is_free_and_the_cache_may_grow_again_later() {
        let mut node = Node::new(0, 650);
        assert_eq!(node.run(0..60), [1, 4, 7]);
        assert_eq!(node.cache, 613);

        node.run(60..607);
        assert_eq!(node.relief.cache_max(), None);
    }

    #[test]
    fn eviction_stops_when_it_frees_nothing() {
        let mut node = Node { frees_evicted: false, ..Node::new(0, 650) };
        assert_eq!(node.run(0..100), [1, 4, 36, 68]);
        assert_eq!(node.cache, 700);
    }

    #[test]
    fn the_cache_keeps_its_default_size() {
        let mut node = Node::new(0, 1_400);
        let compactions = node.run(0..100);
        assert_eq!(node.cache, 200);
        assert!(compactions.iter().filter(|second| **second > 40).count() <= 2, "{compactions:?}");
    }
}
