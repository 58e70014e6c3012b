//! The pace of large operations on collections.
//!
//! One request may take [`EFFORT_MAX`]. Many such requests in a row would keep the thread from its
//! heartbeats, and cause an election. So effort beyond [`EFFORT_FREE`] counts as time for which the
//! shard is busy. While too much of that lies ahead, a request may take only the free effort, and
//! one that needs more is refused as busy.
//!
//! For writes, that time is on the clock of the log, so all replicas decide alike.

use crate::limits::{EFFORT_FREE, EFFORT_MAX};
use crate::time::{Duration, Elapsed};

/// The time that a unit of effort counts as, in nanoseconds.
const UNIT_NS: u64 = 12;
/// The busy time that may lie ahead when a large operation begins.
const AHEAD_MAX: Duration = Duration::from_millis(10);

/// The time until which earlier operations count as running.
#[derive(Clone, Copy)]
pub(in crate::machine::cache) struct Pace {
    pub busy_until: Elapsed,
}

impl Pace {
    pub const IDLE: Pace = Pace { busy_until: Elapsed::ZERO };

    /// The effort that a request may take at time `now`.
    #[inline]
    pub fn allowance(self, now: Elapsed) -> usize {
        if self.busy_until <= now + AHEAD_MAX { EFFORT_MAX } else { EFFORT_FREE }
    }

    /// Returns the pace after a request has taken `effort`.
    #[inline]
    #[must_use]
    pub fn after(self, now: Elapsed, effort: usize) -> Pace {
        if effort <= EFFORT_FREE {
            return self;
        }
        let busy = Duration::from_nanos((effort - EFFORT_FREE) as u64 * UNIT_NS);
        Pace { busy_until: self.busy_until.max(now) + busy }
    }
}
