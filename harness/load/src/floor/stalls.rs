//! Detects stalls of the whole host under load.
//!
//! When a container or virtual machine exhausts its CPU quota, all its threads are suspended until
//! the next quota period. Virtual disk I/O may count against the same quota. Such a stall adds to
//! the latency of every request in flight.
//!
//! To detect stalls, one thread per CPU reads the clock in a loop. A stall is a long interval in
//! which no thread read it. Other programs that occupy the CPUs can also cause one.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// The shortest gap that counts as a stall. This threshold exceeds a scheduler time slice.
const STALL_MIN: Duration = Duration::from_millis(8);

/// The stalls that were observed on a host.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Stalls {
    /// The duration of the observation.
    pub length: Duration,
    /// The duration of each stall.
    pub each: Vec<Duration>,
}

/// Keeps `processors` CPUs busy while `work` runs. Returns the result of `work`, and the stalls in
/// which none of those CPUs made progress. `clock` must start at zero.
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
