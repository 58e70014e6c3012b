//! Budgets for work that is spread over many loop iterations: writing a snapshot, loading one, and freeing a large state.

use crate::limits::{SLICE_BYTES_MAX, SLICE_ROWS_MAX};
use alloc::collections::BTreeMap;

/// Bytes that are freed at the cost of one that is copied: their pages go back to the system.
const FREED_A_BYTE: usize = 16;

/// How much one slice may do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Slice {
    /// Rows.
    pub rows: usize,
    /// Bytes.
    pub bytes: usize,
}

impl Slice {
    /// One slice of a turn: about 0.1 ms in the mean, and no more than a few rows over its budget.
    pub const SHORT: Slice = Slice { rows: SLICE_ROWS_MAX, bytes: SLICE_BYTES_MAX };
    /// All at once.
    pub const WHOLE: Slice = Slice { rows: usize::MAX, bytes: usize::MAX };

    /// Spends what it costs to free so many bytes of one row.
    pub(in crate::machine) fn spend_freed(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes / FREED_A_BYTE);
    }

    /// Spends some of it. False: nothing is left.
    pub(in crate::machine) fn spend(&mut self, rows: usize, bytes: usize) -> bool {
        self.rows = self.rows.saturating_sub(rows);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.rows > 0 && self.bytes > 0
    }
}

/// How far something that is done in slices has come.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SliceProgress {
    /// There is more to do.
    More,
    /// That was all.
    Done,
}

/// A row with so many bytes may be freed.
pub(in crate::machine) fn shed_bytes(bytes: u64, slice: &mut Slice) -> bool {
    slice.spend_freed(usize::try_from(bytes).unwrap_or(usize::MAX));
    true
}

/// Frees some of a tree. True: it is empty.
pub(in crate::machine) fn shed_map<K: Ord, V>(map: &mut BTreeMap<K, V>, slice: &mut Slice) -> bool {
    while map.pop_first().is_some() {
        if !slice.spend(1, 0) {
            break;
        }
    }
    map.is_empty()
}
