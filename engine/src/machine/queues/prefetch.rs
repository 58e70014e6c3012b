//! Prefetches the rows that acknowledgements are about to change into the CPU's cache, like
//! `cache/prefetch.rs`. Changes no state.
//!
//! An acknowledgement needs five dependent memory loads to get from the message's id to the next
//! message of its group, and each can miss the cache. Doing each load for many messages at once
//! lets those misses overlap.

use super::Queues;
use crate::machine::collections::table::PREFETCH_MAX;
use core::hint::black_box;

/// The size of a CPU cache line.
const PREFETCH_STRIDE_BYTES: usize = 64;

impl Queues {
    /// Prefetches the rows of up to [`PREFETCH_MAX`] in-flight messages into the CPU cache. The
    /// loads within each loop are independent, so their cache misses overlap. The loaded values
    /// are combined and passed to `black_box` only so that the compiler keeps the loads.
    pub(in crate::machine) fn warm(&self, ids: &[u64]) {
        assert!(ids.len() <= PREFETCH_MAX, "the prefetch batch is bounded");

        // Step 1: the hash buckets of the ids.
        let probes = ids.iter().map(|id| self.message_rows.probe(id));
        black_box(
            probes.clone().map(|probe| self.message_rows.touch_bucket(&probe)).sum::<usize>(),
        );

        // Step 2: the messages' slot numbers in those buckets. `guess` returns only a reference to
        // each number, and the fold then loads them all together.
        let mut slot_refs = [None; PREFETCH_MAX];
        for (slot_ref, probe) in slot_refs.iter_mut().zip(probes) {
            *slot_ref = self.message_rows.guess(&probe);
        }
        let message_slots = slot_refs[..ids.len()].iter().flatten().map(|slot_ref| **slot_ref);
        black_box(message_slots.clone().fold(0, |all, slot| all ^ slot));

        // Step 3: the message rows, which have the slot numbers of their groups.
        let mut group_slots = [None; PREFETCH_MAX];
        for (group_slot, message_slot) in group_slots.iter_mut().zip(message_slots) {
            *group_slot = self.message_rows.get(message_slot).map(|it| it.handle.group);
        }

        // Steps 4 and 5: the groups' rows, and then their first pending ids.
        let group_rows =
            group_slots[..ids.len()].iter().flatten().filter_map(|slot| self.groups.get(*slot));
        black_box(group_rows.clone().fold(0, |all, it| all ^ it.in_flight ^ it.group_state.turn));
        black_box(group_rows.fold(0, |all, it| all ^ it.pending.first().unwrap_or(0)));
    }
}

/// Prefetches encoded rows into the CPU cache. Each row's offset depends on the previous row, so
/// decoding without a prefetch would incur the cache misses one at a time.
#[inline]
pub(super) fn warm_rows(rows: &[u8]) {
    black_box(rows.iter().step_by(PREFETCH_STRIDE_BYTES).fold(0, |all, byte| all ^ byte));
}
