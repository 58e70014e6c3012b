//! `tercet-bench traces`: the cache's hit rate, compared with other eviction policies.

use super::Failure;
use crate::report::picture;
use crate::traces::machine::{tercet, tercet_auto, tercet_lru};
use crate::traces::{Synthetic, distinct, policies, read};
use clap::Args;
use std::path::PathBuf;

/// The cache capacities to measure. Each capacity is the trace's number of distinct keys divided by
/// one of these values.
const ROOMS: [usize; 4] = [100, 30, 10, 3];
/// The number of requests in a synthetic trace.
const REQUESTS: usize = 1_000_000;

/// An eviction policy, as a function that returns the number of cache hits for an access trace and
/// a cache capacity.
type Policy = fn(&[u32], usize) -> usize;

/// The measured policies. The engine's default is first.
const POLICIES: [(&str, Policy); 7] = [
    ("tercet", tercet),
    ("lru", policies::lru),
    ("our lru", tercet_lru),
    ("auto", tercet_auto),
    ("s3-fifo", policies::s3_fifo),
    ("fifo", policies::fifo),
    ("optimum", policies::belady),
];

#[derive(Args, Debug)]
pub(super) struct TracesArguments {
    /// Traces to use instead of the synthetic ones: text files with one key per line.
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Write a chart of hit rate against capacity to this file, as SVG.
    #[arg(long, value_name = "FILE")]
    picture: Option<PathBuf>,
}

/// Prints each eviction policy's hit rate in percent, for each trace and capacity. Returns the
/// number of cases in which the engine's policy is clearly worse than LRU:
/// `engine < 0.9 * lru - 1`, with both hit rates in percent.
pub(super) fn traces(arguments: &TracesArguments) -> Result<u64, Failure> {
    let mut traces = Vec::new();
    for path in &arguments.files {
        let keys = read(path).map_err(|why| Failure::File { path: path.clone(), why })?;
        traces.push((path.display().to_string(), keys));
    }
    if traces.is_empty() {
        traces = Synthetic::ALL.map(|it| (it.name().to_owned(), it.keys(REQUESTS))).to_vec();
    }
    let names = POLICIES.map(|(name, _)| format!("{name:>8}")).concat();
    println!("{:<12} {:>8} {:>8} {names}", "trace", "requests", "room");
    let (mut worse, mut panels) = (0, Vec::new());
    for (name, keys) in &traces {
        let (keys_distinct, mut rates) = (distinct(keys), [const { Vec::new() }; POLICIES.len()]);
        for part in ROOMS {
            let room = (keys_distinct / part).max(1);
            let percent = |hits: usize| 100.0 * hits as f64 / keys.len().max(1) as f64;
            let hits = POLICIES.map(|(_, policy)| percent(policy(keys, room)));
            let shown = hits.map(|it| format!("{it:>8.1}")).concat();
            println!("{name:<12} {:>8} {room:>8} {shown}", keys.len());
            worse += u64::from(hits[0] < 0.9 * hits[1] - 1.0);
            for (rates, hits) in rates.iter_mut().zip(hits) {
                rates.push((room as f64, hits));
            }
        }
        panels
            .push((name.as_str(), POLICIES.map(|(name, _)| name).into_iter().zip(rates).collect()));
    }
    if let Some(path) = &arguments.picture {
        picture::draw_rates(path, &panels).map_err(Failure::Picture)?;
    }
    Ok(worse)
}
