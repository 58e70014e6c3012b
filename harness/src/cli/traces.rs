//! `tercet-bench traces`: what share of reads the cache serves, beside other ways to choose who goes.

use super::Failure;
use crate::report::picture;
use crate::traces::machine::{tercet, tercet_lru};
use crate::traces::{Drawn, distinct, policies, read};
use clap::Args;
use std::path::PathBuf;

/// What there is room for, as a part of the keys that a trace has: one in so many.
const ROOMS: [usize; 4] = [100, 30, 10, 3];
/// Requests of a trace that is drawn.
const REQUESTS: usize = 1_000_000;

/// Hits of a trace with room for so many lines.
type Policy = fn(&[u32], usize) -> usize;

/// Who is measured, the engine first.
const POLICIES: [(&str, Policy); 6] = [
    ("tercet", tercet),
    ("lru", policies::lru),
    ("our lru", tercet_lru),
    ("s3-fifo", policies::s3_fifo),
    ("fifo", policies::fifo),
    ("optimum", policies::belady),
];

#[derive(Args, Debug)]
pub(super) struct TracesArguments {
    /// Traces of your own instead of those that are drawn: text files with a key on each line.
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Draw hit rates by room here, as SVG.
    #[arg(long, value_name = "FILE")]
    picture: Option<PathBuf>,
}

/// Prints hit rates in percent. Gives how many traces the engine serves worse than LRU by more than a tenth.
pub(super) fn traces(arguments: &TracesArguments) -> Result<u64, Failure> {
    let mut traces = Vec::new();
    for path in &arguments.files {
        let keys = read(path).map_err(|why| Failure::File { path: path.clone(), why })?;
        traces.push((path.display().to_string(), keys));
    }
    if traces.is_empty() {
        traces = Drawn::ALL.map(|it| (it.name().to_owned(), it.keys(REQUESTS))).to_vec();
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
