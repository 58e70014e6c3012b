//! Measures the rate of a peer's clock relative to this node's, so that lease reads can be disabled
//! if the rates differ too much.
//!
//! A peer's `Pulse` (heartbeat) echoes our latest timestamp and carries a reading of the peer's
//! clock. That reading was taken at some moment of the round trip, so it gives the offset between
//! the clocks to within half the round trip.
//!
//! The most accurate sample of each [`WINDOW`] is kept. The change in offset between two
//! consecutive windows gives the rate. The rate has a strict error bound, so network delay is never
//! reported as drift.
//!
//! The *hold time* is the time between the peer's receiving our timestamp and echoing it. It is
//! subtracted from the round trip, but the peer measures it with the clock that may be drifting. So
//! an eighth of the hold time is added to the error bound, which covers a drift of up to an eighth.

use crate::time::{Duration, Time};

/// The length of a sampling window. Only the most accurate sample of each window is kept.
const WINDOW: Duration = Duration::from_secs(2);
/// A sample's error bound includes the hold time divided by this number. The hold time is the delay
/// before the peer echoes our timestamp. The peer measures it with its own clock, which may drift.
const HELD_ERROR_DIVISOR: u64 = 8;

/// Estimates the rate of one peer's clock relative to this node's.
#[derive(Default)]
pub(super) struct Drift {
    /// The start of the current window.
    began: Option<Time>,
    /// The most accurate sample of the current window. `base` is the most accurate sample of the
    /// previous window.
    best: Option<Sample>,
    base: Option<Sample>,
    rate: Option<Rate>,
}

/// A sample of the peer's clock offset, with the local time at which it was taken.
#[derive(Clone, Copy)]
struct Sample {
    at: Time,
    /// The amount by which the peer's clock was ahead, in nanoseconds. It is accurate to within
    /// `error`.
    lead: i128,
    error: u64,
}

/// The difference between the peer's clock rate and this node's, with its error bound, in parts per
/// million of this node's rate.
#[derive(Clone, Copy)]
struct Rate {
    ppm: i64,
    error: u64,
}

impl Drift {
    /// Adds a sample: the peer's clock read `theirs` at some moment in the last `round_trip`
    /// nanoseconds. `round_trip` excludes `held`, the nanoseconds between the peer's receiving our
    /// timestamp and echoing it.
    pub fn sample(&mut self, now: Time, theirs: u64, round_trip: u64, held: u64) {
        // Assume that the peer read its clock in the middle of the round trip. The error bound has
        // 1 ns more, because the divisions round down.
        let error = (round_trip / 2).saturating_add(held / HELD_ERROR_DIVISOR).saturating_add(1);
        let lead = i128::from(theirs) - i128::from(now.0 - round_trip / 2);
        let sample = Sample { at: now, lead, error };
        if self.best.is_none_or(|best| error < best.error) {
            self.best = Some(sample);
        }

        let began = *self.began.get_or_insert(now);
        if now.since(began) < WINDOW {
            return;
        }

        // The window is over. Its best sample gives the rate, and is the base of the next window.
        if let Some(base) = self.base
            && let Some(best) = self.best
        {
            self.rate = Rate::between(base, best).or(self.rate);
        }
        self.base = self.best.take();
        self.began = Some(now);
    }

    /// Returns the peer's clock drift if its magnitude exceeds `most` by more than the measurement
    /// error. The drift and `most` are in parts per million. The drift is positive if the peer's
    /// clock is faster.
    pub fn exceeds(&self, most: u64) -> Option<i64> {
        let rate = self.rate?;
        (rate.ppm.unsigned_abs() > most.saturating_add(rate.error)).then_some(rate.ppm)
    }

    /// Returns an estimate of how much faster the peer's clock runs than this node's, in parts per
    /// million.
    pub fn ppm(&self) -> Option<i64> {
        self.rate.map(|rate| rate.ppm)
    }
}

impl Rate {
    fn between(base: Sample, best: Sample) -> Option<Rate> {
        let span =
            u64::try_from(best.at.since(base.at).as_nanos()).ok().filter(|span| *span > 0)?;
        let ppm = (best.lead - base.lead) * 1_000_000 / i128::from(span);
        let error =
            u128::from(base.error.saturating_add(best.error)) * 1_000_000 / u128::from(span);
        let ppm = i64::try_from(ppm).unwrap_or(if ppm < 0 { i64::MIN } else { i64::MAX });
        Some(Rate { ppm, error: u64::try_from(error).unwrap_or(u64::MAX) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Samples a clock that runs `ppm` fast for ten seconds. `delays` gives each pulse's outbound
    /// and return delay, in milliseconds.
    fn watched(ppm: i128, delays: impl Fn(u64) -> (u64, u64)) -> Drift {
        let mut drift = Drift::default();
        for pulse in 0..100 {
            let (there, back) = delays(pulse);
            let asked = 5_000_000_000 + pulse * 100_000_000;
            let (read, now) = (asked + there * 1_000_000, asked + (there + back) * 1_000_000);
            let theirs = i128::from(read) + i128::from(read) * ppm / 1_000_000 + 77_000_000_000;
            drift.sample(Time(now), u64::try_from(theirs).unwrap(), now - asked, 0);
        }
        drift
    }

    #[test]
    fn a_clock_that_drifts_past_the_bound_is_seen_and_one_within_is_not() {
        for (ppm, seen) in
            [(0, false), (40_000, false), (-40_000, false), (70_000, true), (-90_000, true)]
        {
            let drift = watched(ppm, |pulse| (1 + pulse % 3, 1 + pulse % 7));
            assert_eq!(drift.exceeds(50_000).is_some(), seen, "{ppm}");
            assert!((i128::from(drift.ppm().unwrap()) - ppm).abs() < 2_500, "{ppm}");
        }
    }

    #[test]
    fn drift_is_detected_in_both_directions_although_it_distorts_hold_times() {
        // Each case gives the peer's clock rate as a percentage of ours, and whether that must be
        // reported as drift. The network round trip takes 0.1 ms, and the peer waits up to 100 ms
        // before it echoes a timestamp.
        for (percent, seen) in [(80, true), (120, true), (100, false), (107, false), (94, false)] {
            let mut drift = Drift::default();
            for pulse in 1..=60_u64 {
                // `sent`, `held`, `read` and `now` are true times. The values that the peer reports
                // are scaled by `percent`.
                let (sent, held) = (pulse * 100_000_000, (pulse * 37 % 100) * 1_000_000);
                let (read, now) = (sent + 50_000 + held, sent + 100_000 + held);
                let theirs = 9_000_000_000 + read * percent / 100;
                let round_trip = (now - sent).saturating_sub(held * percent / 100);
                drift.sample(Time(now), theirs, round_trip, held * percent / 100);
            }
            assert_eq!(drift.exceeds(100_000).is_some(), seen, "{percent}: {:?}", drift.ppm());
        }
    }

    #[test]
    fn a_changing_network_delay_is_not_taken_for_drift() {
        for delays in
            [|pulse| (1, 1 + 5 * pulse), |pulse| (1 + 5 * pulse, 1), |pulse| (500 - 5 * pulse, 1)]
        {
            assert_eq!(watched(0, delays).exceeds(0), None);
        }
    }

    #[test]
    fn a_clock_that_jumps_is_seen() {
        let mut drift = watched(0, |_| (1, 1));
        for pulse in 0..50 {
            let now = 16_000_000_000 + pulse * 100_000_000;
            drift.sample(Time(now), now + 78_000_000_000, 2_000_000, 0);
            if drift.exceeds(50_000).is_some() {
                return;
            }
        }
        panic!("a second more within a few was not seen");
    }
}
