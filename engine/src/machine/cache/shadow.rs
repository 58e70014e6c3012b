//! A shadow cache, which estimates the hit rate of the eviction policy that a pool does not use
//! (LRU or S3-FIFO). It simulates that policy on a sample of the keys, without values.
//!
//! The shadow's budget is the pool's, scaled down by the sampling rate. It starts empty when the
//! pool first runs out of room, and counts hits once it is full. If a read hits in the real pool
//! but misses in the shadow, the shadow inserts the entry, because a client would write the entry
//! after a real miss. None of this is replicated.
//!
//! For the policy `auto`, the shadow also keeps its *lead*: the running sum of its hits minus the
//! pool's, which never falls below 0. A long period in which the shadow was worse therefore does
//! not delay a change once it is better (a CUSUM test).
//!
//! # Sources
//!
//! Waldspurger, Saemundsson, Ahmad, Park: Cache modeling and optimization using miniature
//! simulations, 2017.

use super::recency::READS_MAX;
use super::replacement::YOUNG;
use crate::machine::collections::table::Probe;
use crate::status::ShadowStatus;
use alloc::collections::BTreeMap;
use wire::message::Eviction;

/// The approximate upper bound on the initial number of sampled entries. The sampling rate is
/// derived from it.
const SAMPLE_ENTRIES: usize = 2048;
/// The hard limit on sampled entries. The sample can outgrow its initial size if cache entries
/// become smaller.
const SAMPLE_ENTRIES_MAX: usize = 4 * SAMPLE_ENTRIES;

/// The value of one of the shadow's hits in its lead. A hit of the pool takes away 1 more, so the
/// lead grows only while the shadow has over 0.5 % more hits.
const LEAD_PER_HIT: u64 = 200;
/// A change of policy discards what the pool knows of its entries' uses. That is taken to cost one
/// hit for this many entries.
const CHANGE_COST_PART: u64 = 10;
/// The least cost of a change, in sampled hits, so that a small pool does not follow chance.
const CHANGE_COST_MIN: u64 = 25;

/// The indices of the three S3-FIFO queues.
const NEW: usize = 0;
const MAIN: usize = 1;
const GHOST: usize = 2;

/// A simulation of a pool under another eviction policy.
pub(super) struct Shadow {
    policy: Eviction,
    /// The sampling interval: one key in this many is simulated. A power of two.
    one_in: u64,
    keys: BTreeMap<u64, ShadowEntry>,
    queues: [Queue; 3],
    bytes_max: u64,
    position: u64,
    was_full: bool,
    counts: ShadowStatus,
    /// The hits that the shadow has lately gained over the pool, in units of `1 / LEAD_PER_HIT` of
    /// a sampled hit.
    lead: u64,
}

/// One of the S3-FIFO queues.
#[derive(Default)]
struct Queue {
    /// The keys by position, which is their insertion order.
    keys: BTreeMap<u64, u64>,
    /// The total cost of the keys.
    bytes: u64,
}

/// The metadata that the shadow cache keeps for a sampled key.
#[derive(Clone, Copy)]
struct ShadowEntry {
    queue: usize,
    position: u64,
    cost: u64,
    reads: u8,
}

impl Shadow {
    /// Creates a shadow cache for a pool that holds `entries` entries and `bytes_max` bytes when
    /// full.
    pub fn new(policy: Eviction, entries: usize, bytes_max: u64) -> Shadow {
        let one_in = entries.div_ceil(SAMPLE_ENTRIES).next_power_of_two() as u64;
        Shadow {
            policy,
            one_in,
            keys: BTreeMap::new(),
            queues: Default::default(),
            bytes_max: bytes_max / one_in,
            position: 0,
            was_full: false,
            counts: ShadowStatus::default(),
            lead: 0,
        }
    }

    /// Records a read. `found` is the entry's cost if the read was a hit in the real pool, and
    /// `None` if it was a miss.
    #[inline(never)]
    pub fn on_read(&mut self, key: &Probe, found: Option<u64>) {
        let Some(key) = self.sampled(key) else { return };
        let here = self.keys.get(&key).filter(|entry| entry.queue != GHOST).map(|entry| entry.cost);

        if self.was_full {
            self.counts.reads += self.one_in;
            if found.is_some() {
                self.counts.hits += self.one_in;
            }
            if here.is_some() {
                self.counts.other_hits += self.one_in;
            }

            let gained = if here.is_some() { LEAD_PER_HIT } else { 0 };
            let lost = if found.is_some() { LEAD_PER_HIT + 1 } else { 0 };
            self.lead = (self.lead + gained).saturating_sub(lost);
        }

        if let Some(cost) = found.or(here) {
            self.access(key, cost);
        }
    }

    /// Records a write.
    #[inline(never)]
    pub fn on_written(&mut self, key: &Probe, cost: u64) {
        if let Some(key) = self.sampled(key) {
            self.access(key, cost);
        }
    }

    /// Records a removal that would happen under any eviction policy, such as a deletion or expiry.
    pub fn on_ended(&mut self, key: &Probe) {
        self.take(key.number());
    }

    /// True if the shadow's policy has gained more hits than a change to it would cost.
    pub fn is_better(&self) -> bool {
        let cost_in_hits = (self.entries() as u64 / CHANGE_COST_PART).max(CHANGE_COST_MIN);
        self.lead > cost_in_hits * LEAD_PER_HIT
    }

    /// Adds this shadow's counts to `all`.
    pub fn add_to(&self, all: &mut ShadowStatus) {
        all.reads += self.counts.reads;
        all.hits += self.counts.hits;
        all.other_hits += self.counts.other_hits;
    }

    fn sampled(&self, key: &Probe) -> Option<u64> {
        (key.number() & (self.one_in - 1) == 0).then(|| key.number())
    }

    /// Simulates a read or a write of a sampled key, and the evictions that it causes.
    fn access(&mut self, key: u64, cost: u64) {
        let before = self.take(key);
        let no_reads = 0;
        match (self.policy, before) {
            // LRU uses only the main queue, and puts the key last.
            (Eviction::Lru, _) => self.push(key, MAIN, cost, no_reads),
            // A ghost is a recently evicted key. When it returns, it skips the queue of new keys.
            (Eviction::S3Fifo, Some(ShadowEntry { queue: GHOST, .. })) => {
                self.push(key, MAIN, cost, no_reads)
            }
            (Eviction::S3Fifo, None) => self.push(key, NEW, cost, no_reads),
            // A cached key keeps its position, and only its read count rises.
            (Eviction::S3Fifo, Some(entry)) => {
                let reads = READS_MAX.min(entry.reads + 1);
                self.put(key, ShadowEntry { cost, reads, ..entry })
            }
        }

        while self.is_overfull() {
            self.was_full = true;
            self.evict_next();
        }

        // Keep no more ghosts than entries.
        while self.queues[GHOST].keys.len() > self.entries() {
            self.pop(GHOST);
        }
        assert!(self.keys.len() <= 2 * SAMPLE_ENTRIES_MAX, "the sample is bounded");
    }

    fn is_overfull(&self) -> bool {
        let bytes = self.queues[NEW].bytes + self.queues[MAIN].bytes;
        bytes > self.bytes_max || self.entries() > SAMPLE_ENTRIES_MAX
    }

    /// Takes the oldest key of a queue. Evicts it if its read count is 0, and otherwise puts it
    /// last in the main queue.
    fn evict_next(&mut self) {
        let is_new =
            self.queues[NEW].bytes > self.bytes_max / YOUNG || self.queues[MAIN].keys.is_empty();
        let (key, ShadowEntry { queue, cost, reads, .. }) =
            self.pop(if is_new { NEW } else { MAIN });

        match (queue, reads) {
            (NEW, 0) => self.push(key, GHOST, cost, 0),
            (NEW, _) => self.push(key, MAIN, cost, 0),
            (_, 0) => {}
            _ => self.push(key, MAIN, cost, reads - 1),
        }
    }

    fn entries(&self) -> usize {
        self.keys.len() - self.queues[GHOST].keys.len()
    }

    fn push(&mut self, key: u64, queue: usize, cost: u64, reads: u8) {
        self.position += 1;
        self.put(key, ShadowEntry { queue, position: self.position, cost, reads });
    }

    fn pop(&mut self, queue: usize) -> (u64, ShadowEntry) {
        let (_, &key) =
            self.queues[queue].keys.first_key_value().expect("an overfull queue is not empty");
        (key, self.take(key).expect("a queued key is tracked"))
    }

    fn put(&mut self, key: u64, entry: ShadowEntry) {
        let queue = &mut self.queues[entry.queue];
        queue.keys.insert(entry.position, key);
        queue.bytes += entry.cost;

        let before = self.keys.insert(key, entry);
        assert!(before.is_none(), "a key is in only one queue");
    }

    fn take(&mut self, key: u64) -> Option<ShadowEntry> {
        let entry = self.keys.remove(&key)?;
        let queue = &mut self.queues[entry.queue];
        let queued = queue.keys.remove(&entry.position);
        assert_eq!(queued, Some(key), "a tracked key is in its queue");
        queue.bytes -= entry.cost;
        Some(entry)
    }
}
