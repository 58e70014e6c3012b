//! Prefetches the entries that a loop iteration is about to read or write into the CPU's cache. Changes no state.
//!
//! A lookup is four dependent loads: the bucket, the slot in it, the entry's block, and its place in the eviction order. With 100,000
//! entries each load misses the CPU's cache, and without prefetching these stalls take half of a loaded node's time. So a group of keys
//! takes each step together: a core waits about as long for a few dozen loads as for one.

use super::Cache;
use crate::machine::collections::table::{Probe, WARM_MAX};
use alloc::vec::Vec;
use core::hint::black_box;

/// Where keys that were looked at are found, in their order: so that none is hashed twice.
#[derive(Default)]
pub struct Warm(Vec<Probe>);

impl Warm {
    /// Where the key number `nth` is found, if it was looked at.
    #[inline]
    pub(crate) fn probe(&self, nth: usize) -> Option<Probe> {
        self.0.get(nth).copied()
    }
}

impl Cache {
    /// Looks at the first [`WARM_MAX`] of some lines. Says in `warm` where their keys are found.
    pub(in crate::machine) fn warm<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
        warm: &mut Warm,
    ) {
        warm.0.clear();
        warm.0.extend(keys.take(WARM_MAX).map(|key| self.lines.probe(key)));
        // A few are not worth it: what is asked for next waits as long.
        if warm.0.len() > 2 {
            self.fetch(&warm.0);
        }
    }

    /// Prefetches the entries of a request's keys, and returns the probe of each.
    pub(super) fn warm_all<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Vec<Probe> {
        let probes: Vec<_> = keys.map(|key| self.lines.probe(key)).collect();
        probes.chunks(WARM_MAX).filter(|it| it.len() > 2).for_each(|it| self.fetch(it));
        probes
    }

    /// Each loop is short and waits for nothing that it loads: so all of its loads are under way together.
    fn fetch(&self, probes: &[Probe]) {
        black_box(probes.iter().map(|probe| self.lines.touch_bucket(probe)).sum::<usize>());
        let (mut slots, mut lines) = ([None; WARM_MAX], [None; WARM_MAX]);
        for (slot, probe) in slots.iter_mut().zip(probes) {
            *slot = self.lines.guess(probe);
        }
        let slots = slots[..probes.len()].iter().flatten().map(|slot| **slot);
        black_box(slots.clone().fold(0, |all, slot| all ^ slot));
        for (line, slot) in lines.iter_mut().zip(slots) {
            *line = self.lines.get(slot);
        }
        let lines = lines[..probes.len()].iter().flatten();
        black_box(lines.clone().fold(0, |all, line| all ^ line.touch_block()));
        black_box(lines.fold(0, |all, line| {
            all ^ line.touch_apart()
                ^ self.pools[usize::from(line.pool)].by_version.touch(line.rank)
        }));
    }
}
