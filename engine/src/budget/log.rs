//! The memory in which log entries are kept for lagging followers, and for the child of a split.
//!
//! A majority commits without its slowest follower. Under overload it can outrun that follower, and
//! then outrun each snapshot too. A restarted node lags in all of its shards at once, so the rules
//! apply to the whole engine:
//!
//! - A log may take the memory that the others leave. Once none is left, the logs above an equal
//!   share are trimmed.
//! - An engine with a large state keeps *long* logs, because its snapshots take long to send.
//! - As long logs fill up, the [controller](crate::controller) slows large writes towards the speed
//!   at which the followers take them.
//!
//! A node takes part in one split at a time, whose log has a [budget](SplitLog) of its own.

use crate::limits::{FEED_READY_BYTES_MAX, LOG_FORKED_BYTES_MAX, LOG_KEPT_BYTES_MAX};
use crate::limits::{LOG_PINNED_BYTES_MAX, LOG_PINNED_BYTES_MIN, UNCOMMITTED_BYTES_MAX};
use crate::time::{Duration, Time};

/// However slow the followers are, large writes may fill the remaining memory in this many seconds.
const HEADROOM_SECONDS: u64 = 30;
/// Large writes leave `1 / GAIN_PART` of the followers' speed unused, so that the lag shrinks.
const GAIN_PART: u64 = 4;
/// The shortest period over which the followers' speed is measured.
const MEASURE_FOR: Duration = Duration::from_millis(250);

/// A split's logs may take `1 / SPLIT_PART` of a node's memory.
const SPLIT_PART: u64 = 16;
/// The longest tail of log that a split's child keeps, in bytes.
const CHILD_TAIL_BYTES_MAX: u64 = 4 * FEED_READY_BYTES_MAX as u64;
/// The bytes per second that a splitting shard accepts at a pressure of 1. Each further level
/// halves them.
const SPLIT_RATE_MAX: u64 = 32_000_000;
/// The pressure at which a parent's log is full. Writes then pass at about 16 kB/s.
const PRESSURE_MAX: u8 = 12;

/// An engine's memory for logs, and its use.
pub struct LogBudget {
    bytes: u64,
    is_long: bool,
    /// The total size of the logs that exceed [`LOG_PINNED_BYTES_MIN`], and their number.
    held: u64,
    holders: u64,
}

impl LogBudget {
    /// The budget of an engine that has `bytes` for logs, `state` bytes of state, and logs of the
    /// given sizes.
    pub fn new(bytes: u64, state: u64, logs: impl Iterator<Item = u64>) -> LogBudget {
        let is_long = bytes.min(state) > LOG_PINNED_BYTES_MAX as u64;
        let logs = logs.filter(|held| *held > LOG_PINNED_BYTES_MIN as u64);
        let (held, holders) = logs.fold((0, 0), |(sum, count), held| (sum + held, count + 1));
        LogBudget {
            bytes: if is_long { bytes.min(4 * state) } else { bytes },
            is_long,
            held,
            holders,
        }
    }

    /// The bytes of large entries that each of `replicas` keeps in case it is elected, or `None`
    /// unless logs are long.
    pub fn tail(&self, replicas: usize) -> Option<usize> {
        self.is_long.then(|| (self.bytes as usize / 8 / replicas).min(UNCOMMITTED_BYTES_MAX))
    }

    /// The size to which a log of `held` bytes may grow.
    pub fn limit(&self, held: u64) -> u64 {
        let left = self.bytes.saturating_add(held).saturating_sub(self.held);
        let limit = left.clamp(self.bytes / self.holders.max(1), self.bytes);
        if self.is_long { limit } else { limit.min(LOG_PINNED_BYTES_MAX as u64) }
    }

    /// The memory that is left if running followers lack `lag` bytes in total, or `None` if that is
    /// no reason to slow writes.
    fn headroom(&self, lag: u64) -> Option<u64> {
        (self.is_long && lag > self.bytes / 8).then(|| self.bytes.saturating_sub(lag))
    }
}

/// The progress of an engine's lagging followers, from which the rate of large writes follows.
#[derive(Default)]
pub struct CatchUp {
    /// The current period of measurement, while writes are slowed.
    period: Option<Period>,
    /// The bytes of log per second that the followers took in the last period.
    speed: u64,
}

struct Period {
    began_at: Time,
    /// The lag at that time, plus the bytes written since.
    owed_bytes: u64,
}

/// The state of an engine's lagging followers, in bytes of log.
#[derive(Clone, Copy)]
pub struct Backlog {
    /// The bytes that running followers lack in total.
    pub lag_bytes: u64,
    /// The bytes of the slowed writes that were admitted since the last backlog.
    pub written_bytes: u64,
}

impl CatchUp {
    /// Returns the bytes per second to which large writes must be limited, if any.
    pub fn review(&mut self, now: Time, budget: &LogBudget, backlog: Backlog) -> Option<u64> {
        let Some(headroom) = budget.headroom(backlog.lag_bytes) else {
            *self = CatchUp::default();
            return None;
        };

        self.measure(now, backlog);
        let behind_followers = self.speed - self.speed / GAIN_PART;
        Some(behind_followers.max(headroom / HEADROOM_SECONDS))
    }

    fn measure(&mut self, now: Time, backlog: Backlog) {
        let next = Period { began_at: now, owed_bytes: backlog.lag_bytes };
        let Some(period) = &mut self.period else {
            self.period = Some(next);
            return;
        };

        period.owed_bytes += backlog.written_bytes;
        let elapsed = now.since(period.began_at);
        if elapsed >= MEASURE_FOR {
            let taken_bytes = period.owed_bytes.saturating_sub(backlog.lag_bytes);
            self.speed = taken_bytes * 1_000 / elapsed.as_millis() as u64;
            *period = next;
        }
    }
}

/// A node's memory for the logs of a split, beyond the [`LOG_KEPT_BYTES_MAX`] of every replica.
#[derive(Clone, Copy)]
pub struct SplitLog {
    /// The sum for the parent and the child, which a split's checks count.
    pub bytes: u64,
}

impl SplitLog {
    /// The budget of a node with `memory` bytes.
    pub fn of(memory: u64) -> SplitLog {
        SplitLog { bytes: (memory / SPLIT_PART).min(LOG_FORKED_BYTES_MAX as u64) }
    }

    /// The size of the tail that the child keeps until it serves. Its replicas on other nodes may
    /// lag a little, and its first leader can then send them entries instead of a snapshot.
    pub fn child_tail_bytes(self) -> u64 {
        (self.bytes / 2).min(CHILD_TAIL_BYTES_MAX)
    }

    /// The most log that the parent keeps for the child. A child that lags further starts over.
    pub fn parent_bytes_max(self) -> u64 {
        self.bytes - self.child_tail_bytes() + LOG_KEPT_BYTES_MAX as u64
    }

    /// The pressure of a parent that keeps `pinned_bytes` for its child. Each level takes twice as
    /// long to fill as the one before.
    pub fn pressure(self, pinned_bytes: u64) -> u8 {
        let level = pinned_bytes * u64::from(PRESSURE_MAX) / self.parent_bytes_max();
        level.min(PRESSURE_MAX.into()) as u8
    }
}

/// The bytes per second to which a splitting shard's writes must be limited at `pressure`, if any.
pub fn split_rate(pressure: u8) -> Option<u64> {
    let halvings = pressure.min(PRESSURE_MAX).checked_sub(1)?;
    Some(SPLIT_RATE_MAX >> halvings)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    fn limits<const N: usize>(state: u64, logs: [u64; N]) -> [u64; N] {
        let budget = LogBudget::new(240 * MIB, state * MIB, logs.iter().map(|it| it * MIB));
        logs.map(|held| budget.limit(held * MIB) / MIB)
    }

    #[test]
    fn no_log_is_trimmed_while_memory_is_left() {
        assert_eq!(limits(900, [150, 20, 20, 20]), [180, 60, 60, 60]);
        assert_eq!(limits(900, [150, 50, 21, 20]), [149, 60, 60, 60]);
        assert_eq!(limits(10, [50, 1]), [64, 64], "a small state is sent instead");
    }

    #[test]
    fn a_flood_of_writes_leaves_a_splits_child_time_within_its_part_of_the_memory() {
        for (memory, seconds) in [(256 * MIB, 40), (1_024 * MIB, 240), (65_536 * MIB, 1_000)] {
            let log = SplitLog::of(memory);
            let mut pinned_bytes = 0;
            for _ in 0..seconds * 1_000 {
                let rate = split_rate(log.pressure(pinned_bytes)).unwrap_or(500 * MIB);
                pinned_bytes += rate / 1_000;
            }

            assert!(pinned_bytes > log.parent_bytes_max() / 2, "writes go on");
            assert!(pinned_bytes + log.child_tail_bytes() <= memory / 16 + MIB, "{memory}");
            assert!(pinned_bytes <= log.parent_bytes_max(), "{memory}");
        }
    }

    /// Writes as much as is allowed, up to 500 MiB/s, for `seconds`. The followers begin with
    /// `lag_bytes`, and take `speed` bytes per second. Returns the bytes written and the final lag.
    fn flood(shards: u64, lag_bytes: u64, speed: u64, seconds: u64) -> (u64, u64) {
        let mut catch_up = CatchUp::default();
        let mut backlog = Backlog { lag_bytes, written_bytes: 0 };
        let mut total_bytes = 0;

        for now in (0..seconds * 1_000).map(|ms| Time::ZERO + Duration::from_millis(ms)) {
            let held = backlog.lag_bytes / shards;
            let budget = LogBudget::new(256 * MIB, 900 * MIB, (0..shards).map(|_| held));
            assert!(held <= budget.limit(held), "no log is trimmed");

            let rate = catch_up.review(now, &budget, backlog).unwrap_or(u64::MAX);
            let written_bytes = rate.min(500 * MIB) / 1_000;
            let lag_bytes = (backlog.lag_bytes + written_bytes).saturating_sub(speed / 1_000);
            backlog = Backlog { lag_bytes, written_bytes };
            total_bytes += written_bytes;
        }
        (total_bytes, backlog.lag_bytes)
    }

    #[test]
    fn a_flood_of_large_writes_leaves_a_follower_a_minute_in_any_number_of_shards() {
        for shards in [1, 6, 16] {
            let (written_bytes, _) = flood(shards, 0, 0, 60);
            assert!(written_bytes > 200 * MIB, "large writes go on");
        }
    }

    #[test]
    fn large_writes_get_most_of_a_followers_speed_while_its_lag_shrinks() {
        let (written_bytes, lag_bytes) = flood(6, 200 * MIB, 40 * MIB, 4);
        assert!(written_bytes > 4 * 27 * MIB, "{} MiB/s", written_bytes / 4 / MIB);
        assert!(lag_bytes < 160 * MIB, "{} MiB", lag_bytes / MIB);
    }
}
