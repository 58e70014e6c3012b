//! Detects stalls of the whole host under load.
//!
//! A quota of processor time, a container's or a hypervisor's, stops everything for the rest of its period once it is spent.
//! A virtual disk may be paid from the same quota. Every request that is under way then waits as long.
//!
//! One thread for each processor reads the clock. A stall is a time in which none of them did. Other programs can cause one too.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The shortest gap that counts as a stall. It is longer than a scheduler time slice.
const STALL_MIN: Duration = Duration::from_millis(8);

/// The stalls that were observed on a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stalls {
    /// The duration of the observation.
    pub length: Duration,
    /// How long each stall took.
    pub each: Vec<Duration>,
}

/// Keeps `processors` CPUs busy while `work` runs, and returns their stalls. `clock` starts at zero.
pub fn measure_during<T: Send>(
    processors: usize,
    clock: impl Fn() -> Duration + Sync,
    work: impl FnOnce() -> T + Send,
) -> (T, Stalls) {
    let read_us = AtomicU64::new(0);
    std::thread::scope(|scope| {
        let worker = scope.spawn(work);
        let watch = || {
            let mut each = Vec::new();
            while !worker.is_finished() {
                let now_us = clock().as_micros() as u64;
                let gap_us = now_us.saturating_sub(read_us.fetch_max(now_us, Ordering::Relaxed));
                each.extend(Some(Duration::from_micros(gap_us)).filter(|gap| *gap >= STALL_MIN));
            }
            each
        };
        let each = std::thread::scope(|scope| {
            let watchers: Vec<_> = (0..processors).map(|_| scope.spawn(watch)).collect();
            watchers.into_iter().flat_map(|it| it.join().expect("it reads a clock")).collect()
        });
        let done = worker.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        (done, Stalls { length: clock(), each })
    })
}

impl fmt::Display for Stalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all: Duration = self.each.iter().sum();
        write!(
            f,
            "with processors and disk busy, and no node running, this machine stood still for {} of {} ms \
             (stalls: {}, the longest {} ms). Latencies under load may show that. Look for a quota of processor time, or other programs",
            all.as_millis(),
            self.length.as_millis(),
            self.each.len(),
            self.each.iter().max().map_or(0, Duration::as_millis),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_is_a_long_time_in_which_nobody_read_the_clock() {
        let (now_ms, reads) = (AtomicU64::new(0), AtomicU64::new(0));
        let clock = || {
            reads.fetch_add(1, Ordering::SeqCst);
            Duration::from_millis(now_ms.load(Ordering::SeqCst))
        };
        let pass = |ms| {
            now_ms.fetch_add(ms, Ordering::SeqCst);
            let read = reads.load(Ordering::SeqCst) + 2;
            while reads.load(Ordering::SeqCst) < read {
                std::thread::yield_now();
            }
        };
        let (_, stalls) = measure_during(1, clock, || [1, 20, 7, 7, 9].map(pass));
        assert_eq!(stalls.each, [20, 9].map(Duration::from_millis));
        assert!(stalls.to_string().contains("29 of 44 ms (stalls: 2, the longest 20 ms)"));
    }
}
