//! A failure detector that gives a degree of suspicion instead of a verdict.
//!
//! This is the phi accrual failure detector (Hayashibara, Défago, Yared and Katayama, 2004). Phi is
//! the negative decimal logarithm of the probability that a live peer stays silent for as long as
//! this peer has. At 1, one suspicion in ten is wrong, and at 8, one in 10^8.
//!
//! The mean and variance of the intervals between the peer's heartbeats are moving averages, in
//! which a new interval has a weight of 1 / [`MEMORY`]. The normal distribution's tail is
//! approximated by a logistic one, as in Akka's detector, with an error of at most 0.00014.

use crate::time::{Duration, Time};

/// The smoothing factor of the moving averages: each new interval has a weight of `1 / MEMORY`.
const MEMORY: f64 = 64.0;
/// The minimum standard deviation assumed for the intervals between a peer's pulses (heartbeats),
/// in nanoseconds. Without it, a peer whose pulses had been very regular would be suspected as soon
/// as load delayed one slightly.
const DEVIATION_MIN: f64 = 50e6;
/// To limit the effect of outliers, a measured pulse interval is capped at this many standard
/// deviations above the mean.
const OUTLIER_DEVIATIONS: f64 = 4.0;
/// The mean interval between pulses that is assumed until one has been measured.
const INTERVAL_FIRST: Duration = Duration::from_millis(100);
/// The upper limit of phi, the failure detector's measure of how strongly it suspects that a peer
/// is down.
const PHI_MAX: f64 = 99.0;

/// The failure detector of one peer.
pub(super) struct Suspicion {
    heard_at: Option<Time>,
    /// The mean interval between pulses, in nanoseconds.
    mean: f64,
    variance: f64,
}

impl Default for Suspicion {
    fn default() -> Suspicion {
        let mean = INTERVAL_FIRST.as_nanos() as f64;
        Suspicion { heard_at: None, mean, variance: DEVIATION_MIN * DEVIATION_MIN }
    }
}

impl Suspicion {
    /// Marks the peer as heard at `now`, without adding the preceding gap to the interval
    /// statistics.
    pub fn begin(&mut self, now: Time) {
        self.heard_at = Some(now);
    }

    /// Records the arrival of a pulse, the peer's periodic liveness message.
    pub fn heard(&mut self, now: Time) {
        let Some(before) = self.heard_at.replace(now) else { return };

        // Cap outliers, so that an outage does not distort the estimate of the usual interval.
        let most = OUTLIER_DEVIATIONS * self.deviation();
        let off = (now.since(before).as_nanos() as f64 - self.mean).min(most);
        self.mean += off / MEMORY;
        self.variance += (off * off - self.variance) / MEMORY;
    }

    /// The phi-accrual suspicion that the peer has failed. It is near 0 just after a pulse, and
    /// grows while the peer is silent.
    pub fn phi(&self, now: Time) -> f64 {
        let Some(heard_at) = self.heard_at else { return 0.0 };
        let y = (now.since(heard_at).as_nanos() as f64 - self.mean) / self.deviation();
        let x = y * (1.5976 + 0.070_566 * y * y);
        // -log10(1 / (1 + e^x)), computed so that e^x cannot overflow.
        let phi = (x.max(0.0) + libm::log1p(libm::exp(-x.abs()))) / core::f64::consts::LN_10;
        phi.min(PHI_MAX)
    }
}

impl Suspicion {
    fn deviation(&self) -> f64 {
        libm::sqrt(self.variance).max(DEVIATION_MIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn heard_every(millis: u64) -> (Suspicion, Time) {
        let (mut suspicion, mut now) = (Suspicion::default(), Time(1));
        suspicion.begin(now);
        for _ in 0..500 {
            now = now + Duration::from_millis(millis);
            suspicion.heard(now);
        }
        (suspicion, now)
    }

    #[test]
    fn suspicion_rises_with_silence_and_ends_with_the_next_pulse() {
        let (mut suspicion, now) = heard_every(100);
        let after = |ms| suspicion.phi(now + Duration::from_millis(ms));
        assert!(after(0) < 0.1 && after(100) < 0.5 && after(200) < 2.0);
        assert!((300..400).any(|ms| (7.9..8.1).contains(&after(ms))), "{}", after(350));
        assert!(after(5_000) == PHI_MAX);
        let later = now + Duration::from_secs(5);
        suspicion.heard(later);
        assert!(suspicion.phi(later) < 0.5);
    }

    #[test]
    fn a_peer_with_longer_intervals_is_suspected_later() {
        let (often, rarely) = (heard_every(100), heard_every(400));
        let phi =
            |(suspicion, now): &(Suspicion, Time)| suspicion.phi(*now + Duration::from_millis(450));
        assert!(phi(&often) > 8.0 && phi(&rarely) < 2.0);
    }

    #[test]
    fn phi_is_the_tail_of_a_normal_distribution() {
        // A silence of 150 ms is one standard deviation above the mean. The probability of a longer
        // interval is 0.1587, so phi is -log10(0.1587) = 0.799.
        let (suspicion, now) = heard_every(100);
        let phi = suspicion.phi(now + Duration::from_millis(150));
        assert!((phi - 0.799).abs() < 0.01, "{phi}");
    }
}
