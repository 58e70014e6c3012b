//! Budgets for work that is spread over many loop iterations: writing a snapshot, loading one, and
//! freeing a large state.

use crate::limits::{SLICE_BYTES_MAX, SLICE_ROWS_MAX};
use alloc::collections::BTreeMap;

/// The ratio by which freeing memory is cheaper than copying it: freeing 16 bytes is charged like
/// copying one. Freeing is charged at all because returning pages to the operating system takes
/// time.
const FREED_PER_COPIED_BYTE: usize = 16;

/// The budget for one slice, that is, for the part of a long job that runs in one loop iteration.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slice {
    /// The number of rows that may still be processed.
    pub rows: usize,
    /// The number of bytes that may still be processed.
    pub bytes: usize,
}

impl Slice {
    /// The budget for one loop iteration: about 0.1 ms on average. A slice overruns it by a few
    /// rows at most.
    pub const SHORT: Slice = Slice { rows: SLICE_ROWS_MAX, bytes: SLICE_BYTES_MAX };
    /// An unlimited budget.
    pub const WHOLE: Slice = Slice { rows: usize::MAX, bytes: usize::MAX };

    /// Deducts from the budget the cost of freeing `bytes` bytes of one row.
    pub(in crate::machine) fn spend_freed(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes / FREED_PER_COPIED_BYTE);
    }

    /// Deducts `rows` and `bytes` from the slice's work budget. Returns false once the budget is
    /// used up.
    pub(in crate::machine) fn spend(&mut self, rows: usize, bytes: usize) -> bool {
        self.rows = self.rows.saturating_sub(rows);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.has_budget()
    }

    /// True until the work budget is used up.
    pub(in crate::machine) fn has_budget(&self) -> bool {
        self.rows > 0 && self.bytes > 0
    }
}

/// The progress of an incremental job after one budgeted step.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceProgress {
    /// There is more to do.
    More,
    /// The job is complete.
    Done,
}

/// Charges the slice for freeing a row of `bytes`. Always returns true, so that it can end a
/// `free_slice` callback.
pub(in crate::machine) fn charge_freed_row(bytes: u64, slice: &mut Slice) -> bool {
    slice.spend_freed(usize::try_from(bytes).unwrap_or(usize::MAX));
    true
}

/// Frees as many of a map's entries as `slice` allows. Returns true once the map is empty.
pub(in crate::machine) fn free_map_slice<K: Ord, V>(
    map: &mut BTreeMap<K, V>,
    slice: &mut Slice,
) -> bool {
    while let Some(entry) = map.pop_first() {
        drop(entry);
        let has_budget = slice.spend(1, 0);
        if !has_budget {
            break;
        }
    }
    map.is_empty()
}
