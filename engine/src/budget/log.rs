//! The memory in which an engine's leaders keep log entries for lagging followers.
//!
//! A majority commits without its slowest follower. Under overload it can outrun that follower, and
//! then outrun each snapshot too. A restarted node lags in all of its shards at once, so the rules
//! apply to the whole engine:
//!
//! - A log may take the memory that the others leave. Once none is left, the logs above an equal
//!   share are trimmed.
//! - An engine with a large state keeps *long* logs, because its snapshots take long to send.
//! - As long logs fill up, large writes slow down.

use crate::limits::{LOG_PINNED_BYTES_MAX, LOG_PINNED_BYTES_MIN, UNCOMMITTED_BYTES_MAX};
use crate::time::{Duration, Time};

/// The size from which a write is slowed down for a lagging follower, in bytes.
const LARGE_BYTES: usize = 4 << 10;
/// Large writes are slowed so that the remaining memory would last for this many seconds.
const HEADROOM_SECONDS: u64 = 30;
/// The lowest rate of large writes, in bytes per second.
const RATE_MIN: u64 = 1 << 20;
/// The time by which large writes may be ahead of their rate.
const BURST: Duration = Duration::from_secs(1);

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

    /// The bytes per second to which large writes are limited, if running followers lack `lag`
    /// bytes in total.
    pub fn rate(&self, lag: u64) -> Option<u64> {
        (self.is_long && lag > self.bytes / 8)
            .then(|| (self.bytes.saturating_sub(lag) / HEADROOM_SECONDS).max(RATE_MIN))
    }
}

/// Holds an engine's large writes to a rate.
#[derive(Default)]
pub struct Throttle {
    /// The limit in bytes per second, if there is one.
    pub rate: Option<u64>,
    /// The time up to which the rate has been used.
    used_until: Time,
}

impl Throttle {
    /// Counts a write of `bytes`, or returns false if it must be refused.
    pub fn admits(&mut self, now: Time, bytes: usize) -> bool {
        let Some(rate) = self.rate.filter(|_| bytes >= LARGE_BYTES) else { return true };
        if self.used_until > now + BURST {
            return false;
        }
        self.used_until =
            self.used_until.max(now) + Duration::from_micros(bytes as u64 * 1_000_000 / rate);
        true
    }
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
    fn a_flood_of_large_writes_leaves_a_follower_a_minute_in_any_number_of_shards() {
        for shards in [1, 6, 16] {
            let (mut throttle, mut lag) = (Throttle::default(), 0);
            for now in (0..60_000).map(|ms| Time::ZERO + Duration::from_millis(ms)) {
                let budget =
                    LogBudget::new(256 * MIB, 900 * MIB, (0..shards).map(|_| lag / shards));
                assert!(lag / shards <= budget.limit(lag / shards));
                throttle.rate = budget.rate(lag);
                assert!(throttle.admits(now, LARGE_BYTES - 1));
                lag += 500_000 * u64::from(throttle.admits(now, 500_000));
            }
            assert!(lag > 200 * MIB, "large writes go on");
        }
    }
}
