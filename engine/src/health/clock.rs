//! The wall clock of the majority, which one node's wrong clock cannot move.

use crate::time::Time;
use alloc::vec::Vec;

/// The difference from the majority's clock up to which a node's own clock counts as right, in
/// milliseconds. The readings of peers are late by the time that they took to arrive.
pub const SKEW_MS_MAX: u64 = 2_000;

/// A reading of a wall clock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct WallClock {
    /// The time of the reading.
    pub at: Time,
    /// The milliseconds since 1970.
    pub unix_ms: u64,
}

impl WallClock {
    /// The milliseconds since 1970 at `now`, if the clock has not been set since the reading.
    pub fn read(self, now: Time) -> u64 {
        self.unix_ms.saturating_add(now.0.saturating_sub(self.at.0) / 1_000_000)
    }
}

/// Returns the median of the node's `own` clock and those of its `peers`, or `own` if that is close
/// to the median. An even number of clocks is completed by the `previous` result, so that of two
/// clocks the one that was stepped loses.
pub fn majority_clock(
    now: Time,
    own: WallClock,
    peers: impl Iterator<Item = WallClock>,
    previous: Option<WallClock>,
) -> WallClock {
    let mut readings = Vec::from_iter(peers.chain([own]).map(|clock| clock.read(now)));
    if readings.len().is_multiple_of(2) {
        readings.extend(previous.map(|clock| clock.read(now)));
    }
    readings.sort_unstable();

    let median = readings[(readings.len() - 1) / 2];
    let is_own_right = median.abs_diff(own.read(now)) <= SKEW_MS_MAX;
    if is_own_right { own } else { WallClock { at: now, unix_ms: median } }
}
