//! Decides when a cluster under load has settled.
//!
//! A new cluster is slower than one that has run for a while, because it allocates and zeroes WAL
//! segments until it can reuse them. So the suite writes until the WAL has stopped growing and the
//! rate is steady.

use paired::Spread;
use serde::Serialize;
use std::fmt;
use std::time::Duration;

/// The number of consecutive samples that must agree.
const SAMPLES: usize = 3;
/// The WAL's growth over those samples that counts as none, as a fraction of its size.
const GROWTH_MAX: f64 = 0.01;
/// The range of their rates that counts as steady, as a fraction of the median.
const RANGE_MAX: f64 = 0.2;

/// The measurements of one short period of writes.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Sample {
    /// The time from the start of the first period to the end of this one, in seconds.
    pub at_s: f64,
    /// The rate of writes in this period.
    pub ops_per_s: f64,
    /// The size of all nodes' WALs at its end, in bytes.
    pub wal_bytes: u64,
}

/// The progress of settling.
#[derive(Clone, Debug, Default, Serialize)]
pub struct Settling {
    /// True if the WAL has stopped growing, and the rate is steady.
    pub settled: bool,
    /// All samples, in order.
    pub samples: Vec<Sample>,
}

impl Settling {
    /// Adds the next sample.
    pub fn add(&mut self, sample: Sample) {
        self.samples.push(sample);
        self.settled = self.obstacle().is_none();
    }

    /// Returns true if the cluster has settled, or has had the time `limit` to do so.
    pub fn is_over(&self, limit: Duration) -> bool {
        self.settled || self.seconds() >= limit.as_secs_f64()
    }

    fn seconds(&self) -> f64 {
        self.samples.last().map_or(0.0, |sample| sample.at_s)
    }

    /// Returns the reason that the cluster has not settled.
    fn obstacle(&self) -> Option<&'static str> {
        let Some(last) = self.samples.last_chunk::<SAMPLES>() else {
            return Some("there were too few samples");
        };

        let bytes = Spread::of(last.iter().map(|sample| sample.wal_bytes as f64));
        if bytes.high - last[0].wal_bytes as f64 > GROWTH_MAX * bytes.median {
            return Some("the WAL was still growing");
        }

        let rate = Spread::of(last.iter().map(|sample| sample.ops_per_s));
        let is_steady = rate.high - rate.low < RANGE_MAX * rate.median;
        (!is_steady).then_some("the rate was not steady")
    }
}

impl fmt::Display for Settling {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seconds = self.seconds();
        match self.obstacle() {
            None => write!(f, "The cluster settled after {seconds:.0} s of writes."),
            Some(why) => write!(
                f,
                "The cluster had NOT settled after {seconds:.0} s of writes: {why}. The first \
                 figures may be too low."
            ),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the state after a sample each second, given as its rate and its WAL size.
    fn after(samples: &[(u32, u64)]) -> Settling {
        let mut settling = Settling::default();
        for (second, &(rate, wal_bytes)) in (1..).zip(samples) {
            settling.add(Sample { at_s: f64::from(second), ops_per_s: rate.into(), wal_bytes });
        }
        settling
    }

    #[test]
    fn only_the_last_three_samples_must_agree() {
        let samples = [(40, 100), (95, 900), (100, 900), (105, 901)];
        assert!(!after(&samples[..3]).settled);
        assert!(!after(&samples[1..3]).settled);
        assert_eq!(after(&samples).to_string(), "The cluster settled after 4 s of writes.");
    }

    #[test]
    fn the_report_says_why_the_cluster_has_not_settled() {
        let growing = after(&[(100, 800), (100, 800), (100, 864)]);
        assert!(growing.to_string().contains("NOT settled after 3 s of writes: the WAL was still"));

        for rates in [[100, 70, 100], [0, 0, 0]] {
            let unsteady = after(&rates.map(|rate| (rate, 800)));
            assert!(unsteady.to_string().contains("the rate was not steady"));
        }
    }

    #[test]
    fn the_wait_ends_at_its_limit() {
        let growing = after(&[(100, 100), (100, 200), (100, 300)]);
        assert!(!growing.is_over(Duration::from_secs(4)));
        assert!(growing.is_over(Duration::from_secs(3)));
    }
}
