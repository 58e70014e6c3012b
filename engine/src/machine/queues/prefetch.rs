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

        self.warm_buckets(ids);
        let mut group_slots = [None; PREFETCH_MAX];
        self.warm_messages(ids, &mut group_slots);
        self.warm_groups(&group_slots[..ids.len()]);
    }

    /// Loads the hash bucket of each id.
    #[inline(always)]
    fn warm_buckets(&self, ids: &[u64]) {
        let probes = ids.iter().map(|id| self.message_rows.probe(id));
        black_box(probes.map(|probe| self.message_rows.touch_bucket(&probe)).sum::<usize>());
    }

    /// Loads the messages' slot numbers from their buckets, and then their rows. Fills
    /// `group_slots` with the slot numbers of their groups.
    #[inline(always)]
    fn warm_messages(&self, ids: &[u64], group_slots: &mut [Option<u32>; PREFETCH_MAX]) {
        // `guess` returns only a reference to each slot number. The fold loads them all together.
        let mut slot_refs = [None; PREFETCH_MAX];
        for (slot_ref, id) in slot_refs.iter_mut().zip(ids) {
            *slot_ref = self.message_rows.guess(&self.message_rows.probe(id));
        }
        let message_slots = slot_refs[..ids.len()].iter().flatten().map(|slot_ref| **slot_ref);
        black_box(message_slots.clone().fold(0, |all, slot| all ^ slot));

        for (group_slot, message_slot) in group_slots.iter_mut().zip(message_slots) {
            *group_slot = self.message_rows.get(message_slot).map(|it| it.handle.group);
        }
    }

    /// Loads the groups' rows, and then their first pending ids.
    #[inline(always)]
    fn warm_groups(&self, slots: &[Option<u32>]) {
        let rows = slots.iter().flatten().filter_map(|slot| self.groups.get(*slot));
        black_box(rows.clone().fold(0, |all, it| all ^ it.in_flight ^ it.group_state.turn));
        black_box(rows.fold(0, |all, it| all ^ it.pending.first().unwrap_or(0)));
    }
}

/// Prefetches encoded rows into the CPU cache. Each row's offset depends on the previous row, so
/// decoding without a prefetch would incur the cache misses one at a time.
#[inline]
pub(super) fn prefetch_rows(rows: &[u8]) {
    black_box(rows.iter().step_by(PREFETCH_STRIDE_BYTES).fold(0, |all, byte| all ^ byte));
}
