//! One budget for the node's background writes: zeros, snapshots and pages.
//!
//! A cloud volume has a low limit on bandwidth. Once background writes have used it up, the WALs'
//! writes wait behind them. The limit is not known, so the budget follows its effect: the rate is
//! halved when the WALs have become slow, and grows ever faster while they have not. A fast disk
//! therefore soon has no limit that matters.
//!
//! The rate never falls below a multiple of the WALs' own. Each byte in a WAL leads to at most
//! about one byte of each kind of background write, so these always keep up with the log. A WAL
//! that is slowed until a snapshot is done would slow that snapshot in turn, so the rate is then
//! kept high.

use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

/// The period over which the WAL writes are judged.
const PERIOD: Duration = Duration::from_millis(100);
/// The rate at the start, in bytes per second: half of a default cloud volume's bandwidth.
const FIRST_RATE: f64 = (64 << 20) as f64;
/// The lowest rate, in bytes per second.
const RATE_MIN: f64 = (16 << 20) as f64;
/// The lowest rate while the WALs wait for a snapshot: a default cloud volume's whole bandwidth.
const URGENT_RATE: f64 = 2.0 * FIRST_RATE;
/// The lowest rate, as a multiple of the rate of the WALs.
const RATE_PER_WAL_RATE_MIN: f64 = 4.0;
/// The growth of the rate in a period, for each period since the WALs were last slow.
const GROWTH_STEP: f64 = 0.005;
/// The WALs are slow if their writes take twice as long as usual, and this much in addition.
const SLOW_MARGIN: Duration = Duration::from_millis(1);

/// Totals over the WAL writes of all engines.
#[derive(Clone, Copy, Default, Debug)]
pub struct WalWrites {
    /// The number of writes.
    pub count: u64,
    /// Their size, in bytes.
    pub bytes: u64,
    /// The time until they were durable.
    pub duration: Duration,
}

impl WalWrites {
    /// Returns the writes that these totals have in addition to `earlier`.
    pub fn since(self, earlier: WalWrites) -> WalWrites {
        WalWrites {
            count: self.count.saturating_sub(earlier.count),
            bytes: self.bytes.saturating_sub(earlier.bytes),
            duration: self.duration.saturating_sub(earlier.duration),
        }
    }

    /// Returns the average time of a write, or `None` if there was none.
    pub fn average_time(self) -> Option<Duration> {
        (self.count > 0).then(|| self.duration.div_f64(self.count as f64))
    }
}

/// The budget, which all of a node's background writers share.
pub struct WriteBudget {
    count_wal_writes: Box<dyn Fn() -> WalWrites + Send + Sync>,
    created_at: Instant,
    limiter: Mutex<Limiter>,
}

impl WriteBudget {
    /// Creates a budget. `count_wal_writes` returns the totals since the node's start.
    pub fn new(count_wal_writes: impl Fn() -> WalWrites + Send + Sync + 'static) -> WriteBudget {
        WriteBudget {
            count_wal_writes: Box::new(count_wal_writes),
            created_at: Instant::now(),
            limiter: Mutex::new(Limiter::new()),
        }
    }

    /// Blocks until the caller may write `bytes`. Callers are served in order.
    pub fn wait_for(&self, bytes: usize) {
        let mut limiter = self.limiter.lock().unwrap_or_else(PoisonError::into_inner);
        let now = self.created_at.elapsed();
        if limiter.is_period_over(now) {
            limiter.end_period(now, (self.count_wal_writes)());
        }
        let wait = limiter.reserve(now, bytes);
        drop(limiter);

        std::thread::sleep(wait);
    }

    /// Raises the rate for a moment, because clients' writes wait for a background write.
    pub fn hurry(&self) {
        let mut limiter = self.limiter.lock().unwrap_or_else(PoisonError::into_inner);
        limiter.hurry(self.created_at.elapsed());
    }

    /// Returns the sum of all callers' waits.
    pub fn total_wait(&self) -> Duration {
        self.limiter.lock().unwrap_or_else(PoisonError::into_inner).total_wait
    }
}

/// Decides when each background write may begin. Times count from the budget's creation.
struct Limiter {
    /// The bytes per second that the disk seems to have to spare.
    spare_rate: f64,
    /// The bytes per second that are allowed in any case, to keep up with the WALs.
    needed_rate: f64,
    /// The time until which at least [`URGENT_RATE`] is allowed.
    urgent_until: Duration,
    /// The time at which the writes so far are paid for.
    free_at: Duration,
    /// The start of the current period, and the WAL writes before it.
    period_start: Duration,
    wal_before: WalWrites,
    /// True if a write had to wait in this period.
    has_limited: bool,
    /// The average time of a WAL write that no background write disturbs.
    usual_time: Option<Duration>,
    /// The number of periods in which the rate has grown since it was last halved.
    growths: u32,
    /// The sum of the waits of all writes.
    total_wait: Duration,
}

impl Limiter {
    fn new() -> Limiter {
        Limiter {
            spare_rate: FIRST_RATE,
            needed_rate: 0.0,
            urgent_until: Duration::ZERO,
            free_at: Duration::ZERO,
            period_start: Duration::ZERO,
            wal_before: WalWrites::default(),
            has_limited: false,
            usual_time: None,
            growths: 0,
            total_wait: Duration::ZERO,
        }
    }

    /// The allowed bytes per second.
    fn rate(&self) -> f64 {
        self.spare_rate.max(self.needed_rate)
    }

    fn hurry(&mut self, now: Duration) {
        self.urgent_until = now + PERIOD;
    }

    fn is_period_over(&self, now: Duration) -> bool {
        now >= self.period_start + PERIOD
    }

    /// Adapts the rate to the period that ends `now`. `wal` is the total of all WAL writes so far.
    fn end_period(&mut self, now: Duration, wal: WalWrites) {
        let writes = wal.since(self.wal_before);
        let length = now - self.period_start;

        // A period ends only at a background write, so a long one had few of them.
        let was_undisturbed = now > self.free_at + 4 * PERIOD;
        let time = writes.average_time();
        if let Some(time) = time
            && (was_undisturbed || self.usual_time.is_none_or(|usual| time < usual))
        {
            self.usual_time = Some(time);
        }

        let is_slow =
            time.zip(self.usual_time).is_some_and(|(it, usual)| it > 2 * usual + SLOW_MARGIN);
        if is_slow {
            self.growths = 0;
            self.spare_rate = (self.spare_rate / 2.0).max(RATE_MIN);
        } else if self.has_limited {
            self.growths += 1;
            self.spare_rate *= 1.0 + GROWTH_STEP * f64::from(self.growths);
        }

        let wal_rate = writes.bytes as f64 / length.as_secs_f64();
        self.needed_rate = RATE_PER_WAL_RATE_MIN * wal_rate;

        self.period_start = now;
        self.wal_before = wal;
        self.has_limited = false;
    }

    /// Charges a write of `bytes`, and returns the time for which it must wait.
    fn reserve(&mut self, now: Duration, bytes: usize) -> Duration {
        let rate = if now < self.urgent_until { self.rate().max(URGENT_RATE) } else { self.rate() };
        let start = self.free_at.max(now);
        self.free_at = start + Duration::from_secs_f64(bytes as f64 / rate);

        let wait = start - now;
        self.has_limited |= !wait.is_zero();
        self.total_wait += wait;
        wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: f64 = (1 << 20) as f64;
    const PIECE_BYTES: usize = 256 << 10;
    const FAST_WRITE: Duration = Duration::from_micros(300);

    /// A disk with a limit on bandwidth, and a WAL that makes 100 writes in each period.
    struct Disk {
        mib_per_s: f64,
        wal_mib_per_s: f64,
    }

    /// The averages over a run.
    struct Outcome {
        background_mib_per_s: f64,
        wal_time: Duration,
    }

    /// Runs a background writer that always has work, for 30 s. The bytes of a period that exceed
    /// the bandwidth delay each of the period's WAL writes.
    fn run(disk: &Disk) -> Outcome {
        const PERIODS: u32 = 300;
        let mut limiter = Limiter::new();
        let mut wal = WalWrites::default();
        let mut now = Duration::ZERO;
        let mut total_bytes = 0.0;

        for period in 1..=PERIODS {
            let bytes_max = disk.mib_per_s * MIB * PERIOD.as_secs_f64();
            let mut bytes = 0.0;
            while now < period * PERIOD && bytes < 2.0 * bytes_max {
                now += limiter.reserve(now, PIECE_BYTES);
                bytes += PIECE_BYTES as f64;
            }
            now = now.max(period * PERIOD);
            total_bytes += bytes;

            let wal_bytes = disk.wal_mib_per_s * MIB * PERIOD.as_secs_f64();
            let excess = ((bytes + wal_bytes) / bytes_max - 1.0).max(0.0);
            wal.count += 100;
            wal.bytes += wal_bytes as u64;
            wal.duration += 100 * (FAST_WRITE + PERIOD.mul_f64(excess));
            limiter.end_period(now, wal);
        }

        let background_mib_per_s = total_bytes / MIB / now.as_secs_f64();
        Outcome { background_mib_per_s, wal_time: wal.average_time().unwrap() }
    }

    #[test]
    fn background_writes_use_most_of_a_slow_disk_but_hardly_delay_the_wal() {
        let outcome = run(&Disk { mib_per_s: 125.0, wal_mib_per_s: 5.0 });
        assert!(
            (70.0..120.0).contains(&outcome.background_mib_per_s),
            "{}",
            outcome.background_mib_per_s
        );
        assert!(outcome.wal_time < 3 * FAST_WRITE, "{:?}", outcome.wal_time);
    }

    #[test]
    fn the_rate_grows_to_that_of_a_fast_disk() {
        let outcome = run(&Disk { mib_per_s: 2_000.0, wal_mib_per_s: 5.0 });
        assert!(outcome.background_mib_per_s > 1_000.0, "{}", outcome.background_mib_per_s);
    }

    #[test]
    fn background_writes_keep_up_with_a_wal_that_stays_slow() {
        let mut limiter = Limiter::new();
        let mut wal = WalWrites::default();
        for period in 1..=20 {
            limiter.reserve((period - 1) * PERIOD, PIECE_BYTES);
            wal.count += 1;
            wal.bytes += 2 << 20;
            wal.duration += if period == 1 { FAST_WRITE } else { PERIOD };
            limiter.end_period(period * PERIOD, wal);
        }
        assert_eq!((limiter.rate() / MIB).round(), 80.0);

        limiter.end_period(21 * PERIOD, wal);
        assert_eq!(limiter.rate(), RATE_MIN, "the allowance ends with the WAL's load");
    }

    #[test]
    fn a_snapshot_that_the_wal_waits_for_is_not_held_to_the_lowest_rate() {
        let seconds = [false, true].map(|is_urgent| {
            let mut limiter = Limiter { spare_rate: RATE_MIN, ..Limiter::new() };
            let mut now = Duration::ZERO;
            for _ in 0..(256 << 20) / PIECE_BYTES {
                if is_urgent {
                    limiter.hurry(now);
                }
                now += limiter.reserve(now, PIECE_BYTES);
            }
            now.as_secs_f64().round()
        });
        assert_eq!(seconds, [16.0, 2.0]);
    }

    #[test]
    fn the_waits_of_all_writers_add_up() {
        let mut limiter = Limiter::new();
        let waits = [0; 3].map(|_| limiter.reserve(Duration::ZERO, FIRST_RATE as usize));
        assert_eq!(waits.map(|it| it.as_secs()), [0, 1, 2]);
        assert_eq!(limiter.total_wait, Duration::from_secs(3));
    }

    #[test]
    fn a_wal_that_became_slower_by_itself_does_not_lower_the_rate() {
        let mut limiter = Limiter::new();
        let fast = WalWrites { count: 1, bytes: 0, duration: FAST_WRITE };
        limiter.end_period(PERIOD, fast);

        let slow = WalWrites { count: 2, duration: PERIOD, ..fast };
        limiter.end_period(100 * PERIOD, slow);
        assert_eq!(limiter.rate(), FIRST_RATE);
    }
}
