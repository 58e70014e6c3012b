//! What the other policy would serve: a small cache of its own, without values, over a sample of the keys.
//!
//! It has the part of the budget that its sample is of all keys. It begins empty when room first runs out, and counts once it is full.
//! A line that it misses and the pool has is taken in: its reader would have written it. None of this is state.
//!
//! # Sources
//!
//! Waldspurger, Saemundsson, Ahmad, Park: Cache modeling and optimization using miniature simulations, 2017.

use super::recency::READS_MAX;
use super::replacement::YOUNG;
use crate::machine::collections::table::Probe;
use crate::status::ShadowStatus;
use alloc::collections::BTreeMap;
use wire::message::Eviction;

/// About so many lines are in the sample at first, at most.
const SAMPLE_LINES: usize = 2048;
/// However much smaller lines become, no more are.
const SAMPLE_LINES_MAX: usize = 4 * SAMPLE_LINES;

/// Which queue a key stands in.
const NEW: usize = 0;
const MAIN: usize = 1;
const GHOST: usize = 2;

/// A pool as it would be under another policy.
pub(super) struct Shadow {
    policy: Eviction,
    /// One key of so many is in the sample: a power of two.
    one_in: u64,
    keys: BTreeMap<u64, Shade>,
    /// The keys of each queue by their turns, and what their lines take.
    queues: [(BTreeMap<u64, u64>, u64); 3],
    bytes_max: u64,
    turn: u64,
    was_full: bool,
    counts: ShadowStatus,
}

/// What is left of a line there.
#[derive(Clone, Copy)]
struct Shade {
    queue: usize,
    turn: u64,
    cost: u64,
    reads: u8,
}

impl Shadow {
    /// Of a pool that is full with so many lines and bytes.
    pub fn new(policy: Eviction, lines: usize, bytes_max: u64) -> Shadow {
        let one_in = lines.div_ceil(SAMPLE_LINES).next_power_of_two() as u64;
        let (keys, queues, counts) = Default::default();
        Shadow {
            policy,
            one_in,
            keys,
            queues,
            bytes_max: bytes_max / one_in,
            turn: 0,
            was_full: false,
            counts,
        }
    }

    /// A line was asked for. `found`: what it takes, if the pool has it.
    #[inline(never)]
    pub fn on_read(&mut self, key: &Probe, found: Option<u64>) {
        let Some(key) = self.sampled(key) else { return };
        let here = self.keys.get(&key).filter(|shade| shade.queue != GHOST).map(|shade| shade.cost);
        if self.was_full {
            self.counts.reads += self.one_in;
            self.counts.hits += self.one_in * u64::from(found.is_some());
            self.counts.other_hits += self.one_in * u64::from(here.is_some());
        }
        if let Some(cost) = found.or(here) {
            self.want(key, cost);
        }
    }

    /// A line was written.
    #[inline(never)]
    pub fn on_written(&mut self, key: &Probe, cost: u64) {
        if let Some(key) = self.sampled(key) {
            self.want(key, cost);
        }
    }

    /// A line ended, whatever the policy.
    pub fn on_ended(&mut self, key: &Probe) {
        self.take(key.number());
    }

    /// Adds what it counted.
    pub fn add_to(&self, all: &mut ShadowStatus) {
        all.reads += self.counts.reads;
        all.hits += self.counts.hits;
        all.other_hits += self.counts.other_hits;
    }

    fn sampled(&self, key: &Probe) -> Option<u64> {
        (key.number() & (self.one_in - 1) == 0).then(|| key.number())
    }

    fn want(&mut self, key: u64, cost: u64) {
        match (self.policy, self.take(key)) {
            (Eviction::Lru, _) | (_, Some(Shade { queue: GHOST, .. })) => {
                self.push(key, MAIN, cost, 0)
            }
            (_, None) => self.push(key, NEW, cost, 0),
            (_, Some(it)) => {
                self.put(key, Shade { cost, reads: READS_MAX.min(it.reads + 1), ..it })
            }
        }
        while self.queues[NEW].1 + self.queues[MAIN].1 > self.bytes_max
            || self.lines() > SAMPLE_LINES_MAX
        {
            self.was_full = true;
            let is_new =
                self.queues[NEW].1 > self.bytes_max / YOUNG || self.queues[MAIN].0.is_empty();
            let (key, Shade { queue, cost, reads, .. }) = self.pop(if is_new { NEW } else { MAIN });
            match (queue, reads) {
                (NEW, 0) => self.push(key, GHOST, cost, 0),
                (NEW, _) => self.push(key, MAIN, cost, 0),
                (_, 0) => {}
                _ => self.push(key, MAIN, cost, reads - 1),
            }
        }
        while self.queues[GHOST].0.len() > self.lines() {
            self.pop(GHOST);
        }
        assert!(self.keys.len() <= 2 * SAMPLE_LINES_MAX, "it is small");
    }

    fn lines(&self) -> usize {
        self.keys.len() - self.queues[GHOST].0.len()
    }

    fn push(&mut self, key: u64, queue: usize, cost: u64, reads: u8) {
        self.turn += 1;
        self.put(key, Shade { queue, turn: self.turn, cost, reads });
    }

    fn pop(&mut self, queue: usize) -> (u64, Shade) {
        let (_, &key) = self.queues[queue].0.first_key_value().expect("it has too much");
        (key, self.take(key).expect("what has a turn is there"))
    }

    fn put(&mut self, key: u64, shade: Shade) {
        let (turns, bytes) = &mut self.queues[shade.queue];
        turns.insert(shade.turn, key);
        *bytes += shade.cost;
        assert!(self.keys.insert(key, shade).is_none(), "a key stands in one queue");
    }

    fn take(&mut self, key: u64) -> Option<Shade> {
        let shade = self.keys.remove(&key)?;
        let (turns, bytes) = &mut self.queues[shade.queue];
        assert_eq!(turns.remove(&shade.turn), Some(key), "it has its turn");
        *bytes -= shade.cost;
        Some(shade)
    }
}
