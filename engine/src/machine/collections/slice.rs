//! Budgets for work that is spread over many loop iterations: writing a snapshot, loading one, and freeing a large state.

use crate::limits::{SLICE_BYTES_MAX, SLICE_ROWS_MAX};
use alloc::collections::BTreeMap;

/// Freeing this many bytes costs about as much as copying one, because their pages are returned to the operating
/// system.
const FREED_PER_COPIED_BYTE: usize = 16;

/// The work budget of one slice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slice {
    /// The number of rows left.
    pub rows: usize,
    /// The number of bytes left.
    pub bytes: usize,
}

impl Slice {
    /// The budget for one loop iteration: about 0.1 ms on average. A slice overruns it by a few rows at most.
    pub const SHORT: Slice = Slice { rows: SLICE_ROWS_MAX, bytes: SLICE_BYTES_MAX };
    /// An unlimited budget.
    pub const WHOLE: Slice = Slice { rows: usize::MAX, bytes: usize::MAX };

    /// Charges the cost of freeing `bytes` of one row.
    pub(in crate::machine) fn spend_freed(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes / FREED_PER_COPIED_BYTE);
    }

    /// Charges rows and bytes. Returns false once the budget is used up.
    pub(in crate::machine) fn spend(&mut self, rows: usize, bytes: usize) -> bool {
        self.rows = self.rows.saturating_sub(rows);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.rows > 0 && self.bytes > 0
    }
}

/// The state of a job after one slice.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceProgress {
    /// There is more to do.
    More,
    /// The job is complete.
    Done,
}

/// Charges the slice for freeing a row of `bytes`. Always returns true, so that it can end a `free_slice` callback.
pub(in crate::machine) fn charge_freed_row(bytes: u64, slice: &mut Slice) -> bool {
    slice.spend_freed(usize::try_from(bytes).unwrap_or(usize::MAX));
    true
}

/// Frees a slice of a map. Returns true once the map is empty.
pub(in crate::machine) fn free_map_slice<K: Ord, V>(
    map: &mut BTreeMap<K, V>,
    slice: &mut Slice,
) -> bool {
    while map.pop_first().is_some() {
        if !slice.spend(1, 0) {
            break;
        }
    }
    map.is_empty()
}
