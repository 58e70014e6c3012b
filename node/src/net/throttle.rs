//! A rate limit for log lines that an unauthenticated connection can trigger.

use crate::host::clock;
use engine::time::{Duration, Time};
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

const WINDOW: Duration = Duration::from_secs(60);
const LINES_MAX: u64 = 10;

/// A rate limiter for log lines. It admits ten lines a minute across all threads, although a race
/// between threads can admit a few more.
#[derive(Default)]
pub struct Throttle {
    window_ends: AtomicU64,
    /// The number of lines in the current one-minute window, including suppressed ones.
    lines: AtomicU64,
}

impl Throttle {
    /// Creates a throttle. It is `const`, so it can initialize a `static`.
    pub const fn new() -> Throttle {
        Throttle { window_ends: AtomicU64::new(0), lines: AtomicU64::new(0) }
    }

    /// Returns `None` if the line must be suppressed. Otherwise returns the number of lines that
    /// were suppressed since the last logged one.
    pub fn admit(&self) -> Option<u64> {
        self.admit_at(clock::now())
    }

    fn admit_at(&self, now: Time) -> Option<u64> {
        if now.0 >= self.window_ends.load(Relaxed) {
            self.window_ends.store((now + WINDOW).0, Relaxed);
            return Some(self.lines.swap(1, Relaxed).saturating_sub(LINES_MAX));
        }

        let earlier_lines = self.lines.fetch_add(1, Relaxed);
        (earlier_lines < LINES_MAX).then_some(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flood_logs_ten_lines_and_the_next_window_counts_the_rest() {
        let throttle = Throttle::new();
        assert_eq!((0..1000).filter_map(|_| throttle.admit_at(Time::ZERO)).count(), 10);
        assert_eq!(throttle.admit_at(Time::ZERO + WINDOW), Some(990));
    }
}
