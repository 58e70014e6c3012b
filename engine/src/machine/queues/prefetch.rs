//! Prefetches the rows that acknowledgements are about to change into the CPU's cache, like `cache/prefetch.rs`. Changes no state.
//!
//! Five dependent loads lead from a delivery's id to the next message of its group.

use super::Queues;
use crate::machine::collections::table::WARM_MAX;
use core::hint::black_box;

/// What the CPU fetches at a time, in bytes.
const CPU_LINE_BYTES: usize = 64;

impl Queues {
    /// Looks at up to [`WARM_MAX`] messages in flight. Each loop waits for nothing that it loads.
    pub(in crate::machine) fn warm(&self, ids: &[u64]) {
        assert!(ids.len() <= WARM_MAX, "a few go together");
        let probes = ids.iter().map(|id| self.dossiers.probe(id));
        black_box(probes.clone().map(|probe| self.dossiers.touch_bucket(&probe)).sum::<usize>());
        let (mut slots, mut groups) = ([None; WARM_MAX], [None; WARM_MAX]);
        for (slot, probe) in slots.iter_mut().zip(probes) {
            *slot = self.dossiers.guess(&probe);
        }
        let slots = slots[..ids.len()].iter().flatten().map(|slot| **slot);
        black_box(slots.clone().fold(0, |all, slot| all ^ slot));
        for (group, slot) in groups.iter_mut().zip(slots) {
            *group = self.dossiers.get(slot).map(|it| it.handle.group);
        }
        let groups = groups[..ids.len()].iter().flatten().filter_map(|slot| self.groups.get(*slot));
        black_box(groups.clone().fold(0, |all, it| all ^ it.in_flight ^ it.pace.turn));
        black_box(groups.fold(0, |all, it| all ^ it.line.first().unwrap_or(0)));
    }
}

/// Fetches rows that are about to be read. Each says where the next begins, so reading them waits for one at a time.
#[inline]
pub(super) fn warm_rows(rows: &[u8]) {
    black_box(rows.iter().step_by(CPU_LINE_BYTES).fold(0, |all, byte| all ^ byte));
}
