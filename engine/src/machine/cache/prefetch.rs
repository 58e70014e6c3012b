//! Prefetches the entries that a loop iteration is about to read or write into the CPU's cache.
//! Changes no state.
//!
//! A lookup is four dependent memory loads: the hash bucket, the slot number in it, the entry's
//! block, and the entry's place in the eviction order. With 100,000 entries, each load misses the
//! CPU's cache. Without prefetching, these stalls take half of a loaded node's time.
//!
//! So this module does the first load for a whole group of keys, then the second, and so on. The
//! CPU overlaps independent loads, and waits about as long for a few dozen as for one.

use super::Cache;
use crate::machine::collections::table::{PREFETCH_MAX, Probe};
use alloc::vec::Vec;
use core::hint::black_box;

/// The hashes of the prefetched keys, in order, kept so that no key is hashed twice.
#[derive(Default)]
pub struct Prefetched(Vec<Probe>);

impl Prefetched {
    #[inline]
    pub(in crate::machine) fn probes(&self) -> impl Iterator<Item = Probe> {
        self.0.iter().copied()
    }

    /// The hash of the `nth` key, if that key was prefetched.
    #[inline]
    pub(crate) fn probe(&self, nth: usize) -> Option<Probe> {
        self.0.get(nth).copied()
    }
}

impl Cache {
    /// Prefetches the entries of the first [`PREFETCH_MAX`] keys into the CPU cache, and stores the
    /// keys' hashes in `prefetched`.
    pub(in crate::machine) fn prefetch<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        prefetched: &mut Prefetched,
    ) {
        prefetched.0.clear();
        prefetched.0.extend(keys.take(PREFETCH_MAX).map(|key| self.entries.probe(key)));
        // With one or two keys, prefetching would stall as long as the lookups themselves.
        if prefetched.0.len() > 2 {
            self.fetch(&prefetched.0);
        }
    }

    /// Prefetches the entries of a request's keys into the CPU cache, and returns each key's hash
    /// as a `Probe`.
    pub(super) fn prefetch_all<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Vec<Probe> {
        let probes: Vec<_> = keys.map(|key| self.entries.probe(key)).collect();
        for chunk in probes.chunks(PREFETCH_MAX) {
            if chunk.len() > 2 {
                self.fetch(chunk);
            }
        }
        probes
    }

    /// Warms the CPU cache for the lookups in `probes`, running each lookup step for all of them
    /// before the next step. The memory loads of one step are independent, so the CPU overlaps
    /// them. Each step combines what it has loaded into a meaningless number for `black_box`, so
    /// that the compiler keeps the loads.
    fn fetch(&self, probes: &[Probe]) {
        // Load the hash buckets.
        black_box(probes.iter().map(|probe| self.entries.touch_bucket(probe)).sum::<usize>());

        // Load the slot numbers in the buckets.
        let mut slots = [None; PREFETCH_MAX];
        for (slot, probe) in slots.iter_mut().zip(probes) {
            *slot = self.entries.guess(probe);
        }
        let slots = slots[..probes.len()].iter().flatten().map(|slot| **slot);
        black_box(slots.clone().fold(0, |all, slot| all ^ slot));

        // Load the entries' blocks.
        let mut entries = [None; PREFETCH_MAX];
        for (entry, slot) in entries.iter_mut().zip(slots) {
            *entry = self.entries.get(slot);
        }
        let entries = entries[..probes.len()].iter().flatten();
        black_box(entries.clone().fold(0, |all, entry| all ^ entry.touch_block()));

        // Load what the blocks refer to: a separately allocated value, and the place in the
        // eviction order.
        black_box(entries.fold(0, |all, entry| {
            let spilled = entry.touch_spilled();
            let order = &self.pools[usize::from(entry.pool)].by_version;
            all ^ spilled ^ order.touch(entry.rank)
        }));
    }
}
