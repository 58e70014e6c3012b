//! Decides whether a thread polls for work before it blocks.
//!
//! A poll that finds work saves a wake-up, and one that does not wastes
//! [`WATCH_MAX`](super::ring::WATCH_MAX) of CPU time. So a thread polls only while enough of its
//! recent polls have found work. Otherwise it polls now and then, to notice when the load rises.
//!
//! Without a CPU quota, a thread also polls while its work comes in quick succession. Many polls
//! fail for a lone client that waits for each write, but the others shorten its round trips.

use super::ring::Park;
use engine::time::{Duration, Time};

/// The success rate at which every poll finds work.
const ALWAYS: u32 = 1 << 10;
/// In an average, the newest sample has a weight of 1 in this number.
const MEMORY: u32 = 32;
/// The average interval between waits below which a thread counts as busy.
const BUSY_INTERVAL: Duration = Duration::from_micros(250);
/// The longest interval that is averaged, so that one idle period is soon forgotten.
const INTERVAL_MAX: Duration = Duration::from_millis(2);

/// The limit on the process's CPU time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum CpuLimit {
    /// A thread may use its whole CPU.
    None,
    /// A quota applies, so polling takes time from requests, and may get the process throttled.
    Quota,
}

/// One thread's policy of polling.
#[derive(Debug)]
pub struct Polling {
    limit: CpuLimit,
    /// The part of the recent polls that found work, in units of `1 / ALWAYS`.
    success_rate: u32,
    waits_since_poll: u32,
    last_wait_at: Time,
    /// The average of the recent intervals between waits.
    interval: Duration,
}

impl Polling {
    /// Creates the policy of a thread that has not waited yet.
    pub fn new(limit: CpuLimit) -> Polling {
        Polling {
            limit,
            success_rate: 0,
            waits_since_poll: 0,
            last_wait_at: Time::ZERO,
            interval: INTERVAL_MAX,
        }
    }

    /// Chooses how to wait after an iteration that had work, and began at `now`.
    pub fn next_park(&mut self, now: Time) -> Park {
        let interval = now.since(self.last_wait_at).min(INTERVAL_MAX);
        self.interval = self.interval - self.interval / MEMORY + interval / MEMORY;
        self.last_wait_at = now;
        self.waits_since_poll += 1;

        // About a quarter of the polls succeed under a light load.
        let success_percent = self.success_rate * 100 / ALWAYS;
        let (does_pay, trial_one_in) = match self.limit {
            CpuLimit::None => (success_percent >= 40 || self.interval < BUSY_INTERVAL, 16),
            CpuLimit::Quota => (success_percent >= 95, 64),
        };
        if !does_pay && self.waits_since_poll < trial_one_in {
            return Park::Block;
        }

        self.waits_since_poll = 0;
        Park::Watch
    }

    /// Records the outcome of a poll.
    pub fn on_polled(&mut self, has_found_work: bool) {
        self.success_rate -= self.success_rate / MEMORY;
        if has_found_work {
            self.success_rate += ALWAYS / MEMORY;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the percentage of 100,000 waits that poll, if they begin every `micros`, and
    /// `successes` of 10 polls find work.
    fn percent_polled(polling: &mut Polling, micros: u64, successes: u32) -> u32 {
        let mut polls = 0;
        for _ in 0..100_000 {
            let now = polling.last_wait_at + Duration::from_micros(micros);
            if polling.next_park(now) == Park::Watch {
                polling.on_polled(polls % 10 < successes);
                polls += 1;
            }
        }
        polls / 1_000
    }

    #[test]
    fn a_thread_polls_while_that_finds_work_or_it_is_busy() {
        let mut polling = Polling::new(CpuLimit::None);
        for (micros, successes, percent) in [(400, 2, 6), (400, 6, 99), (400, 2, 6), (150, 2, 99)] {
            assert_eq!(percent_polled(&mut polling, micros, successes), percent, "{micros} us");
        }
    }

    #[test]
    fn under_a_quota_a_thread_polls_only_if_nearly_every_poll_succeeds() {
        let mut polling = Polling::new(CpuLimit::Quota);
        assert_eq!(percent_polled(&mut polling, 50, 8), 1);
        assert!(percent_polled(&mut polling, 50, 10) > 90);
    }
}
