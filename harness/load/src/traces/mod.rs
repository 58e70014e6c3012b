//! Traces: what share of reads a cache of some size serves, by who has to go when room runs out.
//!
//! A trace is a row of keys. Whoever asks for a line that is not there writes it. The engine's own state machine is measured, with
//! the leader's choice in an entry each few requests, beside what others do ([`policies`]).
//!
//! A trace of one's own is a text file with a key on each line.

pub mod machine;
pub mod policies;

use crate::zipf::Zipf;
use std::collections::{BTreeSet, HashMap};
use std::io;
use std::path::Path;
use wire::random::Random;

/// What keys are asked for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Drawn {
    /// A hundred thousand keys, by Zipf's law with exponent 0.8.
    Flat,
    /// The same with exponent 0.99.
    Steep,
    /// Some are asked for again and again, and now and then many others once each.
    Scan,
    /// One after the other, and from the start again.
    Loop,
    /// What is asked for most changes all the time.
    Churn,
    /// What is asked for changes altogether now and then.
    Phases,
}

impl Drawn {
    /// All of them.
    pub const ALL: [Drawn; 6] =
        [Drawn::Flat, Drawn::Steep, Drawn::Scan, Drawn::Loop, Drawn::Churn, Drawn::Phases];

    /// Its name in reports.
    pub fn name(self) -> &'static str {
        match self {
            Drawn::Flat => "zipf 0.8",
            Drawn::Steep => "zipf 0.99",
            Drawn::Scan => "scans",
            Drawn::Loop => "loop",
            Drawn::Churn => "churn",
            Drawn::Phases => "phases",
        }
    }

    /// So many keys.
    pub fn keys(self, count: usize) -> Vec<u32> {
        let chance = &mut Random::new(0x7261_6365);
        let (flat, steep) = (Zipf::new(100_000, 0.8), Zipf::new(100_000, 0.99));
        let hot = Zipf::new(30_000, 0.9);
        let part = |at: usize, parts: usize| u32::try_from(at * parts / count).unwrap_or(0);
        let key = |at: usize| {
            let number = u32::try_from(at).expect("a trace has fewer keys");
            match self {
                Drawn::Flat => flat.draw(chance),
                Drawn::Steep => steep.draw(chance),
                // Each third time a scan of a twentieth of the trace.
                Drawn::Scan if part(at, 20) % 3 == 2 => 1_000_000 + number,
                Drawn::Scan | Drawn::Phases => {
                    let phase = if self == Drawn::Phases { part(at, 5) } else { 0 };
                    phase * 1_000_000 + hot.draw(chance)
                }
                Drawn::Loop => number % 15_000,
                Drawn::Churn => hot.draw(chance) + number / 20,
            }
        };
        (0..count).map(key).collect()
    }
}

/// Reads a trace: each line is a key.
///
/// # Errors
/// What the system says.
pub fn read(path: &Path) -> io::Result<Vec<u32>> {
    let text = std::fs::read_to_string(path)?;
    let mut numbers = HashMap::new();
    let number = |key| {
        let next = u32::try_from(numbers.len()).expect("a trace has fewer keys");
        *numbers.entry(key).or_insert(next)
    };
    Ok(text.lines().map(number).collect())
}

/// How many keys are asked for.
pub fn distinct(trace: &[u32]) -> usize {
    trace.iter().collect::<BTreeSet<_>>().len()
}

#[cfg(test)]
mod tests {
    use super::machine::{serve, tercet};
    use super::*;
    use wire::message::Eviction;

    #[test]
    fn lines_that_are_read_outlive_those_that_were_asked_for_once() {
        for (drawn, more) in [(Drawn::Steep, 1.05), (Drawn::Scan, 1.05), (Drawn::Churn, 0.95)] {
            let trace = drawn.keys(120_000);
            let (ours, others) = (tercet(&trace, 1_000), policies::lru(&trace, 1_000));
            let is = ours as f64 / others as f64;
            assert!(is > more, "{}: {is} times the hits of LRU", drawn.name());
        }
    }

    #[test]
    fn a_shadow_says_what_the_other_policy_would_gain_or_lose() {
        let trace = Drawn::Flat.keys(150_000);
        let [fifo, lru] = [Eviction::S3Fifo, Eviction::Lru].map(|it| serve(&trace, 3_000, it));
        let gain = (fifo.0 as f64 - lru.0 as f64) / trace.len() as f64;
        assert!(gain > 0.05, "the policies differ by {gain}");
        for (shadow, is) in [(fifo.1, -gain), (lru.1, gain)] {
            let said = (shadow.other_hits as f64 - shadow.hits as f64) / shadow.reads as f64;
            assert!((said - is).abs() < 0.025, "it says {said}, and it is {is}");
        }
    }

    #[test]
    fn nobody_hits_more_often_than_who_knows_the_future() {
        for drawn in Drawn::ALL {
            let trace = drawn.keys(30_000);
            let most = policies::belady(&trace, 300);
            let hits = [tercet, policies::lru, policies::s3_fifo, policies::fifo];
            assert!(hits.iter().all(|hits| hits(&trace, 300) <= most), "{}", drawn.name());
        }
    }
}
