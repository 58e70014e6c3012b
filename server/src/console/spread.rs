//! How numbers were spread between two moments, by histograms whose steps are powers of two.

use crate::telemetry::status::Gathered;
use node::data_plane::counters::{Histogram, STEPS};
use std::collections::BTreeMap;
use wire::message::{CacheFollow, CacheWatch, LockWatch};
use wire::request::Family;

/// Questions that are kept until there is news. How long they take says nothing of the node.
const KEPT: [wire::Kind; 3] = [LockWatch::KIND, CacheWatch::KIND, CacheFollow::KIND];

/// Step `i` counts numbers below `2^i` and not below `2^(i-1)`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Spread {
    pub steps: [u64; STEPS],
    sum: u64,
}

/// This node's histograms.
#[derive(Clone, Default)]
pub struct Spreads {
    /// In microseconds, by kind. Only what is asked of sessions, locks, queues and the cache.
    pub requests: BTreeMap<&'static str, Spread>,
    pub sync_us: Spread,
    pub write_bytes: Spread,
    pub batch_frames: Spread,
}

impl Spread {
    pub fn count(&self) -> u64 {
        self.steps.iter().sum()
    }

    pub fn mean(&self) -> Option<f64> {
        (self.count() > 0).then(|| self.sum as f64 / self.count() as f64)
    }

    /// The number that so many of a hundred do not pass, if those of its step lie evenly.
    pub fn percentile(&self, percent: f64) -> Option<f64> {
        let mut left = self.count() as f64 * percent / 100.0;
        for (step, &count) in self.steps.iter().enumerate() {
            if count > 0 && left <= count as f64 {
                let (least, most) = Spread::bounds(step);
                return Some(least + (most - least) * left / count as f64);
            }
            left -= count as f64;
        }
        None
    }

    /// The least and the greatest number of a step.
    pub fn bounds(step: usize) -> (f64, f64) {
        (((1_u64 << step) / 2) as f64, ((1_u64 << step) - 1) as f64)
    }

    fn of(histogram: &Histogram) -> Spread {
        Spread { steps: histogram.steps.each_ref().map(|it| it.get()), sum: histogram.sum.get() }
    }

    fn add(&mut self, other: &Spread) {
        self.steps.iter_mut().zip(other.steps).for_each(|(own, other)| *own += other);
        self.sum += other.sum;
    }

    /// An engine that did not answer makes a count fall. Then nothing is counted.
    fn since(&self, before: &Spread) -> Spread {
        let steps = std::array::from_fn(|at| self.steps[at].saturating_sub(before.steps[at]));
        Spread { steps, sum: self.sum.saturating_sub(before.sum) }
    }
}

impl Spreads {
    /// Since the node's start.
    pub fn of(gathered: &Gathered) -> Spreads {
        let mut all = Spreads::default();
        for (kind, latency) in gathered.engines.iter().flat_map(|engine| &engine.latencies) {
            let Some(facts) = wire::Request::facts_of(*kind) else { continue };
            if !matches!(facts.family, Family::Connection | Family::Admin) && !KEPT.contains(kind) {
                let kind = all.requests.entry(facts.message.name);
                kind.or_default().add(&Spread { steps: latency.steps, sum: latency.sum });
            }
        }
        for counters in &gathered.counters {
            all.sync_us.add(&Spread::of(&counters.sync_us));
            all.write_bytes.add(&Spread::of(&counters.write_bytes));
            all.batch_frames.add(&Spread::of(&counters.batch_frames));
        }
        all
    }

    pub fn since(&self, before: &Spreads) -> Spreads {
        let before_of = |kind| before.requests.get(kind).copied().unwrap_or_default();
        let requests = self.requests.iter().map(|(kind, it)| (*kind, it.since(&before_of(kind))));
        Spreads {
            requests: requests.collect(),
            sync_us: self.sync_us.since(&before.sync_us),
            write_bytes: self.write_bytes.since(&before.write_bytes),
            batch_frames: self.batch_frames.since(&before.batch_frames),
        }
    }

    /// Requests of all kinds.
    pub fn all_requests(&self) -> Spread {
        let mut all = Spread::default();
        self.requests.values().for_each(|it| all.add(it));
        all
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_percentile_is_of_what_came_since_and_lies_in_its_step() {
        let histogram = Histogram::default();
        (0..1000).for_each(|_| histogram.record(1_000_000));
        let before = Spread::of(&histogram);
        assert_eq!(before.since(&before).percentile(50.0), None);
        (0..98).for_each(|_| histogram.record(100));
        (0..2).for_each(|_| histogram.record(5000));
        let since = Spread::of(&histogram).since(&before);
        assert!((64.0..128.0).contains(&since.percentile(50.0).unwrap()));
        assert!((4096.0..8192.0).contains(&since.percentile(99.0).unwrap()));
        assert_eq!(since.mean(), Some(198.0));
    }
}
