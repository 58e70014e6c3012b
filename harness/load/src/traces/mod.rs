//! Measures the cache's hit rate on a trace, by capacity and eviction policy.
//!
//! A trace is a sequence of keys to read. Each miss is followed by a write of the key. The trace
//! runs on the engine's real state machine, which is told to evict every few requests. Its hit rate
//! is compared with those of reference [`policies`].
//!
//! A custom trace is a text file with one key per line.

pub mod machine;
pub mod policies;

use crate::zipf::Zipf;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::Path;
use wire::random::Random;

/// A synthetic trace.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Synthetic {
    /// 100,000 keys, drawn from a Zipf distribution with exponent 0.8.
    Flat,
    /// Like `Flat`, but with a Zipf exponent of 0.99.
    Steep,
    /// A hot set, interrupted by scans of keys that are read once.
    Scan,
    /// A repeated sequential scan.
    Loop,
    /// A hot set that drifts continuously.
    Churn,
    /// A hot set that is replaced periodically.
    Phases,
}

impl Synthetic {
    /// All synthetic traces.
    pub const ALL: [Synthetic; 6] = [
        Synthetic::Flat,
        Synthetic::Steep,
        Synthetic::Scan,
        Synthetic::Loop,
        Synthetic::Churn,
        Synthetic::Phases,
    ];

    /// Returns the trace's name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Synthetic::Flat => "zipf 0.8",
            Synthetic::Steep => "zipf 0.99",
            Synthetic::Scan => "scans",
            Synthetic::Loop => "loop",
            Synthetic::Churn => "churn",
            Synthetic::Phases => "phases",
        }
    }

    /// Generates a trace of `count` reads.
    pub fn keys(self, count: usize) -> Vec<u32> {
        let random = &mut Random::new(0x7261_6365);
        let (flat, steep) = (Zipf::new(100_000, 0.8), Zipf::new(100_000, 0.99));
        let hot = Zipf::new(30_000, 0.9);
        let part = |at: usize, parts: usize| u32::try_from(at * parts / count).unwrap_or(0);
        let key = |at: usize| {
            let number = u32::try_from(at).expect("a trace has fewer keys");
            match self {
                Synthetic::Flat => flat.draw(random),
                Synthetic::Steep => steep.draw(random),
                // The trace has twenty parts, and every third part is a scan.
                Synthetic::Scan if part(at, 20) % 3 == 2 => 1_000_000 + number,
                Synthetic::Scan | Synthetic::Phases => {
                    let phase = if self == Synthetic::Phases { part(at, 5) } else { 0 };
                    phase * 1_000_000 + hot.draw(random)
                }
                Synthetic::Loop => number % 15_000,
                Synthetic::Churn => hot.draw(random) + number / 20,
            }
        };
        (0..count).map(key).collect()
    }
}

/// Reads a trace with one key per line.
///
/// # Errors
/// If the file cannot be read.
pub fn read(path: &Path) -> io::Result<Vec<u32>> {
    let text = std::fs::read_to_string(path)?;
    let mut numbers = HashMap::new();
    let number = |key| {
        let next = u32::try_from(numbers.len()).expect("a trace has fewer keys");
        *numbers.entry(key).or_insert(next)
    };
    Ok(text.lines().map(number).collect())
}

/// Returns the number of distinct keys.
pub fn distinct(trace: &[u32]) -> usize {
    trace.iter().collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::machine::{serve, tercet};
    use super::*;
    use wire::cache::namespaces::EvictionPolicy;

    #[test]
    fn popular_keys_outlive_keys_that_are_read_once() {
        for (synthetic, more) in
            [(Synthetic::Steep, 1.05), (Synthetic::Scan, 1.05), (Synthetic::Churn, 0.95)]
        {
            let trace = synthetic.keys(120_000);
            let (ours, others) = (tercet(&trace, 1_000), policies::lru(&trace, 1_000));
            let is = ours as f64 / others as f64;
            assert!(is > more, "{}: {is} times the hits of LRU", synthetic.name());
        }
    }

    #[test]
    fn the_policy_lru_is_within_one_point_of_exact_lru() {
        for synthetic in Synthetic::ALL {
            let trace = synthetic.keys(100_000);
            let exact = policies::lru(&trace, 1_000 * 15 / 16);
            let ours = serve(&trace, 1_000, EvictionPolicy::Lru).0;
            assert!(
                ours.abs_diff(exact) < trace.len() / 100,
                "{}: {ours}, {exact}",
                synthetic.name()
            );
        }
    }

    #[test]
    fn a_shadow_says_what_the_other_policy_would_gain_or_lose() {
        let trace = Synthetic::Flat.keys(150_000);
        let [fifo, lru] =
            [EvictionPolicy::S3Fifo, EvictionPolicy::Lru].map(|it| serve(&trace, 3_000, it));
        let gain = (fifo.0 as f64 - lru.0 as f64) / trace.len() as f64;
        assert!(gain > 0.05, "the policies differ by {gain}");
        for (shadow, is) in [(fifo.1.shadow, -gain), (lru.1.shadow, gain)] {
            let estimate = (shadow.other_hits as f64 - shadow.hits as f64) / shadow.reads as f64;
            assert!((estimate - is).abs() < 0.025, "it says {estimate}, and it is {is}");
        }
    }

    #[test]
    fn auto_follows_the_better_policy_when_the_workload_changes() {
        // LRU is better while the popular keys drift, and S3-FIFO once they have settled.
        let drifting = (0..60_000).map(|at| 1_000_000 + at / 4 + at * 7_919 % 800);
        let trace = Vec::from_iter(drifting.chain(Synthetic::Flat.keys(60_000)));

        let policies = [EvictionPolicy::S3Fifo, EvictionPolicy::Lru, EvictionPolicy::Auto];
        let [fifo, lru, auto] = policies.map(|it| serve(&trace, 1_000, it).0);
        assert!(auto > fifo.max(lru), "{auto} hits, against {fifo} and {lru}");

        let auto_lru = |trace| serve(trace, 1_000, EvictionPolicy::Auto).1.auto_lru;
        assert_eq!((auto_lru(&trace[..60_000]), auto_lru(&trace)), (1, 0));
    }

    #[test]
    fn no_policy_beats_the_optimal_one() {
        for synthetic in Synthetic::ALL {
            let trace = synthetic.keys(30_000);
            let most = policies::belady(&trace, 300);
            let hits = [tercet, policies::lru, policies::s3_fifo, policies::fifo];
            assert!(hits.iter().all(|hits| hits(&trace, 300) <= most), "{}", synthetic.name());
        }
    }
}
