//! The distribution of values in a time window, from histograms with power-of-two buckets.

use crate::telemetry::status::Gathered;
use node::data_plane::counters::{BUCKETS, Histogram};
use std::collections::BTreeMap;
use wire::message::{CacheAwait, CacheFollow, CacheWatch, ChannelWatch, LockWatch};
use wire::request::Family;

/// The long-poll requests. They are left out of the latency histograms, because their duration says
/// nothing about the node's speed.
const LONG_POLLS: [wire::Kind; 5] =
    [LockWatch::KIND, CacheWatch::KIND, CacheFollow::KIND, CacheAwait::KIND, ChannelWatch::KIND];

/// A histogram in which bucket `i` counts values in `2^(i-1)..2^i`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Distribution {
    pub buckets: [u64; BUCKETS],
    sum: u64,
}

/// This node's histograms.
#[derive(Clone, Default)]
pub struct Distributions {
    /// Latencies in microseconds, by request kind. Only requests on sessions, locks, queues and the
    /// cache count.
    pub requests: BTreeMap<&'static str, Distribution>,
    pub sync_us: Distribution,
    pub write_bytes: Distribution,
    pub batch_frames: Distribution,
}

impl Distribution {
    pub fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    pub fn mean(&self) -> Option<f64> {
        (self.count() > 0).then(|| self.sum as f64 / self.count() as f64)
    }

    /// Estimates a percentile by linear interpolation within its bucket.
    pub fn percentile(&self, percent: f64) -> Option<f64> {
        let mut left = self.count() as f64 * percent / 100.0;
        for (bucket, &count) in self.buckets.iter().enumerate() {
            if count > 0 && left <= count as f64 {
                let (least, most) = Distribution::bounds(bucket);
                return Some(least + (most - least) * left / count as f64);
            }
            left -= count as f64;
        }
        None
    }

    /// The inclusive bounds of a bucket.
    pub fn bounds(bucket: usize) -> (f64, f64) {
        (((1_u64 << bucket) / 2) as f64, ((1_u64 << bucket) - 1) as f64)
    }

    fn of(histogram: &Histogram) -> Distribution {
        Distribution {
            buckets: histogram.buckets.each_ref().map(|it| it.get()),
            sum: histogram.sum.get(),
        }
    }

    fn add(&mut self, other: &Distribution) {
        for (own, other) in self.buckets.iter_mut().zip(other.buckets) {
            *own += other;
        }
        self.sum += other.sum;
    }

    /// Subtracts an earlier histogram. The subtraction saturates, because the counts are sums over
    /// engines, and so decrease when an engine does not report its status.
    fn since(&self, before: &Distribution) -> Distribution {
        let buckets = std::array::from_fn(|at| self.buckets[at].saturating_sub(before.buckets[at]));
        Distribution { buckets, sum: self.sum.saturating_sub(before.sum) }
    }
}

impl Distributions {
    /// Builds the histograms of all values recorded since the node started.
    pub fn of(gathered: &Gathered) -> Distributions {
        let mut all = Distributions::default();
        for (kind, latency) in gathered.engines.iter().flat_map(|engine| &engine.latencies) {
            let Some(facts) = wire::Request::facts_of(*kind) else { continue };
            if !matches!(facts.family, Family::Connection | Family::Admin)
                && !LONG_POLLS.contains(kind)
            {
                let kind = all.requests.entry(facts.message.name);
                kind.or_default().add(&Distribution { buckets: latency.buckets, sum: latency.sum });
            }
        }

        for counters in &gathered.counters {
            all.sync_us.add(&Distribution::of(&counters.sync_us));
            all.write_bytes.add(&Distribution::of(&counters.write_bytes));
            all.batch_frames.add(&Distribution::of(&counters.batch_frames));
        }
        all
    }

    pub fn since(&self, before: &Distributions) -> Distributions {
        let before_of = |kind| before.requests.get(kind).copied().unwrap_or_default();
        let requests = self.requests.iter().map(|(kind, it)| (*kind, it.since(&before_of(kind))));
        Distributions {
            requests: requests.collect(),
            sync_us: self.sync_us.since(&before.sync_us),
            write_bytes: self.write_bytes.since(&before.write_bytes),
            batch_frames: self.batch_frames.since(&before.batch_frames),
        }
    }

    /// The combined latency histogram of all request kinds.
    pub fn all_requests(&self) -> Distribution {
        let mut all = Distribution::default();
        for distribution in self.requests.values() {
            all.add(distribution);
        }
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_covers_only_its_window_and_lies_in_its_bucket() {
        let histogram = Histogram::default();
        (0..1000).for_each(|_| histogram.record(1_000_000));
        let before = Distribution::of(&histogram);
        assert_eq!(before.since(&before).percentile(50.0), None);
        (0..98).for_each(|_| histogram.record(100));
        (0..2).for_each(|_| histogram.record(5000));
        let since = Distribution::of(&histogram).since(&before);
        assert!((64.0..128.0).contains(&since.percentile(50.0).unwrap()));
        assert!((4096.0..8192.0).contains(&since.percentile(99.0).unwrap()));
        assert_eq!(since.mean(), Some(198.0));
    }
}
