//! The archive of older cache changes, for watchers that have fallen behind. It has a separate size
//! limit for each range of keys, so that frequently changed (busy) keys do not push out the changes
//! of rarely changed (quiet) keys.
//!
//! # How it works
//!
//! - Keys are ordered by their first [`SORTED_BYTES`] bytes. A key outside all ranges begins a
//!   range of its own.
//! - Each range keeps its newest changes, and the number of the last change that it discarded.
//! - Above `RANGES_MAX` ranges, the two neighbours with the longest common prefix are merged into
//!   one range that covers that prefix: `user/1` and `user/2` become `user/`. This groups related
//!   keys without knowing their separator.
//! - Two busy neighbouring ranges are also merged if their prefixes differ only in the last byte.
//!   That leaves room for quiet ranges, and keeps the search short.
//!
//! # Invariants
//!
//! - Ranges are sorted and disjoint. Every key that was added lies in one.
//! - A range has all its changes after the last one that it discarded, in order.

use super::{LoggedChange, each};
use alloc::vec::Vec;
use core::ops::Range;

/// The number of leading key bytes that the archive compares. Keys that agree in these bytes are
/// always in the same key range.
const SORTED_BYTES: usize = 32;
const RANGES_MAX: usize = 64;
/// The size limit of one range's changes, in bytes. A range that would exceed it discards its older
/// half.
const RANGE_BYTES_MAX: usize = 8 << 10;
/// The size limit of all archived changes together, in bytes.
pub(super) const BYTES_MAX: usize = RANGES_MAX * RANGE_BYTES_MAX;

/// The first bytes of a key, padded and read as big-endian integers. These sort in the same order
/// as the bytes, but compare faster.
type SortKey = (u128, u128);

#[derive(Default)]
pub(super) struct Archive {
    ranges: Vec<KeyRange>,
}

struct KeyRange {
    low: SortKey,
    /// The inclusive upper bound.
    high: SortKey,
    /// The number of the newest change that this range has discarded; 0 = none.
    forgotten: u64,
    /// Encoded changes, in the same format as in a `Piece`.
    changes: Vec<u8>,
}

impl Archive {
    /// Adds an encoded change, which must be newer than all earlier ones.
    #[inline]
    pub(super) fn add(&mut self, key: &[u8], change: &[u8]) {
        // Find the range that contains the key, or begin one.
        let key = sort_key(key, 0);
        let at = self.ranges.partition_point(|range| range.high < key);
        let Some(range) = self.ranges.get_mut(at).filter(|range| range.low <= key) else {
            self.begin_range(at, key, change);
            return;
        };

        if range.changes.len() + change.len() <= RANGE_BYTES_MAX {
            range.changes.extend_from_slice(change);
            return;
        }

        // The range is full, so it discards its older half.
        assert!(change.len() <= RANGE_BYTES_MAX / 2, "a key has its limit");
        range.forget_down_to(RANGE_BYTES_MAX / 2);
        range.changes.extend_from_slice(change);

        // The range has discarded changes, so it is busy. Try the next neighbour first, because
        // merging with the previous one shifts the indices.
        self.join_if_siblings(at + 1);
        self.join_if_siblings(at);
    }

    /// Returns the changes to keys with `prefix`, in order, starting at change `number`. Returns
    /// `None` if some may have been discarded.
    pub(super) fn since(&self, number: u64, prefix: &[u8]) -> Option<Vec<LoggedChange<'_>>> {
        let ranges = &self.ranges[self.touching(sort_key(prefix, 0), sort_key(prefix, u8::MAX))];
        if ranges.iter().any(|range| range.forgotten >= number) {
            return None;
        }

        let all = ranges.iter().flat_map(|range| each(&range.changes)).map(|(change, _)| change);
        let wanted = all.filter(|change| change.number >= number && change.key.starts_with(prefix));
        let mut wanted: Vec<_> = wanted.collect();
        wanted.sort_by_key(|change| change.number);
        Some(wanted)
    }

    /// The indices of the ranges that overlap `low..=high`.
    fn touching(&self, low: SortKey, high: SortKey) -> Range<usize> {
        let first = self.ranges.partition_point(|range| range.high < low);
        first..self.ranges.partition_point(|range| range.low <= high)
    }

    #[cold]
    fn begin_range(&mut self, at: usize, key: SortKey, change: &[u8]) {
        let range = KeyRange { low: key, high: key, forgotten: 0, changes: change.to_vec() };
        assert!(self.touching(key, key) == (at..at), "ranges are sorted and disjoint");
        self.ranges.insert(at, range);

        // Merge the two neighbours with the longest common prefix.
        if self.ranges.len() > RANGES_MAX {
            let pairs = self.ranges.windows(2);
            let shared =
                pairs.map(|pair| (common_prefix_length(pair[0].low, pair[1].high), pair[0].low));
            let (length, key) = shared.max().expect("there are several");
            self.join_prefix(&bytes_of(key)[..length]);
        }
        assert!(self.ranges.len() <= RANGES_MAX, "ranges are bounded");
    }

    /// Merges the range at index `at` with the previous range if the two are busy siblings.
    #[cold]
    fn join_if_siblings(&mut self, at: usize) {
        let Some(previous) = at.checked_sub(1) else { return };
        let Some([left, right]) = self.ranges.get(previous..=at) else { return };

        if !are_busy_siblings(left, right) {
            return;
        }

        // Choose how wide the merged range is. If the common prefix ends inside an identifier
        // (`log/17`, `log/18`), cover the whole prefix, because `log/19` is likely to follow. If it
        // ends at a separator (`log/1`, `log/2`), cover only the two ranges, to leave out unrelated
        // keys such as `log/level`.
        let shared_length = common_prefix_length(left.low, right.high);
        let prefix = &bytes_of(left.low)[..shared_length];
        let ends_in_identifier = prefix.last().is_some_and(u8::is_ascii_alphanumeric);
        if ends_in_identifier {
            self.join_prefix(prefix);
        } else {
            self.join(left.low, right.high);
        }
    }

    fn join_prefix(&mut self, prefix: &[u8]) {
        self.join(sort_key(prefix, 0), sort_key(prefix, u8::MAX));
    }

    /// Merges all ranges that overlap `low..=high` into one.
    fn join(&mut self, low: SortKey, high: SortKey) {
        let places = self.touching(low, high);
        let parts = &self.ranges[places.clone()];
        assert!(parts.len() > 1, "there is something to join");
        let low = low.min(parts[0].low);
        let high = high.max(parts[parts.len() - 1].high);

        // The merged range is complete only after the newest change that any part has discarded.
        let forgotten = parts.iter().map(|part| part.forgotten).max().unwrap_or(0);
        let all = parts.iter().flat_map(|part| each(&part.changes));
        let mut kept: Vec<_> = all.filter(|(change, _)| change.number > forgotten).collect();
        kept.sort_by_key(|(change, _)| change.number);

        let mut joined = KeyRange { low, high, forgotten, changes: Vec::new() };
        for (_, bytes) in &kept {
            joined.changes.extend_from_slice(bytes);
        }
        joined.forget_down_to(RANGE_BYTES_MAX);
        joined.changes.shrink_to_fit();
        self.ranges.splice(places, [joined]);
    }
}

impl KeyRange {
    /// True if the range has already discarded changes.
    fn is_busy(&self) -> bool {
        self.forgotten > 0
    }

    /// The length of the prefix that all keys in the range share, in bytes.
    fn prefix_length(&self) -> usize {
        common_prefix_length(self.low, self.high)
    }

    /// Forgets the oldest changes until at most `bytes_max` bytes remain.
    #[cold]
    fn forget_down_to(&mut self, bytes_max: usize) {
        let mut cut = 0;
        for (change, bytes) in each(&self.changes) {
            if self.changes.len() - cut <= bytes_max {
                break;
            }
            assert!(change.number > self.forgotten, "changes lie in their order");
            self.forgotten = change.number;
            cut += bytes.len();
        }

        self.changes.drain(..cut);
        assert!(self.changes.len() <= bytes_max, "a range is bounded");
    }
}

#[inline]
fn sort_key(key: &[u8], padding: u8) -> SortKey {
    let mut halves = [[padding; 16]; 2];
    let length = key.len().min(SORTED_BYTES);
    halves.as_flattened_mut()[..length].copy_from_slice(&key[..length]);
    (u128::from_be_bytes(halves[0]), u128::from_be_bytes(halves[1]))
}

fn bytes_of(key: SortKey) -> [u8; SORTED_BYTES] {
    let (front, back) = key;
    let halves = [front.to_be_bytes(), back.to_be_bytes()];
    core::array::from_fn(|at| halves.as_flattened()[at])
}

/// The length of the common prefix of two keys, in bytes.
fn common_prefix_length(one: SortKey, other: SortKey) -> usize {
    let (one_front, one_back) = one;
    let (other_front, other_back) = other;
    let bits = match one_front ^ other_front {
        0 => u128::BITS + (one_back ^ other_back).leading_zeros(),
        differs => differs.leading_zeros(),
    };
    bits as usize / 8
}

/// True if two adjacent ranges are both busy, and are siblings. A range is busy if it has already
/// discarded changes. Two ranges are siblings if each one's key prefix is at most one byte longer
/// than the prefix that they share.
fn are_busy_siblings(left: &KeyRange, right: &KeyRange) -> bool {
    let prefix_length_max = common_prefix_length(left.low, right.high) + 1;
    [left, right].iter().all(|range| range.is_busy() && range.prefix_length() <= prefix_length_max)
}

#[cfg(test)]
impl Archive {
    /// The total size of the archived changes.
    pub(super) fn bytes(&self) -> usize {
        self.ranges.iter().map(|range| range.changes.len()).sum()
    }
}
