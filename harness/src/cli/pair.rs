//! `pair`: two builds of the server, each with a cluster of its own, loaded in turns.
//!
//! A machine's speed changes from minute to minute. So the two are measured seconds apart, and what counts is the ratio
//! within a round. Who goes first changes with each round.
//!
//! A cluster keeps for life what it has by chance, such as where its memory lies: two of one build differed by a quarter. So
//! both are started anew several times. What is printed is the median of the lives, and the lowest and highest of them.

use super::bench::{cluster_config, data_dir};
use super::{Failure, PairArguments};
use crate::cluster::Cluster;
use crate::cluster::weigh::Weight;
use crate::load::{self, Go, LoadConfig, Owners, Progress};
use crate::report::spread::Spread;
use crate::scenario::Scenario;
use client::limits::LEVEL_RISES_WITHIN;
use std::path::Path;
use std::time::{Duration, Instant};

/// The feature level from which the library acquires every lock on behalf of a transaction.
const TRANSACTIONS_LEVEL: u64 = 6;

/// What one load of one of the two came to.
struct Figure {
    ops_per_s: f64,
    /// CPU time of all nodes, in microseconds an operation.
    cpu_us: f64,
}

/// A scenario, its connections, and the requests under way on each.
type Cell = (Scenario, (usize, usize));

/// Prints for each scenario the medians of both, and of their ratios. Gives the broken promises.
pub(super) fn pair(arguments: &PairArguments) -> Result<u64, Failure> {
    let shapes = arguments.shape.iter();
    let cells: Vec<Cell> = shapes
        .flat_map(|shape| arguments.scenario.iter().map(|scenario| (*scenario, *shape)))
        .collect();
    let mut lives: Vec<Vec<[Figure; 2]>> = cells.iter().map(|_| Vec::new()).collect();
    let (dir, mut violations) = (data_dir(&arguments.cluster)?, 0);
    for life in 0..arguments.lives {
        let clusters = [start(arguments, &dir, 0)?, start(arguments, &dir, 1)?];
        // Both get the same requests, so the older build decides.
        let is_recent = clusters.iter().all(knows_transactions);
        let owners = if is_recent { Owners::Alone } else { Owners::Sessions };
        for (cell, lives) in cells.iter().zip(&mut lives) {
            let mut rounds = Vec::new();
            let mut config = LoadConfig { owners, ..load_config(arguments, *cell) };
            for round in 0..arguments.rounds {
                let mut both = [None, None];
                for at in [round % 2, 1 - round % 2].map(|at| at as usize) {
                    if arguments.watched {
                        config.owners = [Owners::Alone, Owners::Watched][at];
                    }
                    let (figure, broken) = measure(&clusters[at], &config)?;
                    violations += broken;
                    both[at] = Some(figure);
                }
                rounds.push(both.map(|figure| figure.expect("both were measured")));
            }
            lives.push([0, 1].map(|at| Figure::median(&rounds, at)));
        }
        eprintln!("life {} of {}", life + 1, arguments.lives);
    }
    println!(
        "{:<16} {:>7} {:>11} {:>11} {:>7} {:>15} {:>11}",
        "scenario", "shape", "before/s", "after/s", "ratio", "of the lives", "CPU ratio"
    );
    cells.iter().zip(&lives).for_each(|(cell, lives)| say(*cell, lives));
    Ok(violations)
}

/// Starts the cluster of one of the two builds, on an empty directory.
fn start(arguments: &PairArguments, dir: &Path, at: usize) -> Result<Cluster, Failure> {
    let (tercetd, name) = [(&arguments.before, "before"), (&arguments.after, "after")][at];
    let (mut config, _) = cluster_config(&arguments.cluster, &dir.join(name));
    config.tercetd = Some(tercetd.clone());
    if at == 1 {
        config.flags.extend_from_slice(&arguments.after_flag);
    }
    Ok(Cluster::start(config)?)
}

fn load_config(arguments: &PairArguments, (scenario, shape): Cell) -> LoadConfig {
    LoadConfig {
        measure: Duration::from_secs_f64(arguments.seconds),
        warmup: Duration::from_secs_f64(arguments.seconds / 2.0),
        keys: arguments.keys,
        seed: 1,
        ..LoadConfig::new(scenario, shape)
    }
}

/// Returns whether a cluster knows the library's usual acquire, or comes to know it within the time that the library waits.
fn knows_transactions(cluster: &Cluster) -> bool {
    let until = Instant::now() + LEVEL_RISES_WITHIN;
    let level = || cluster.status(1).and_then(|status| status["level"].as_u64());
    while level().is_none_or(|level| level < TRANSACTIONS_LEVEL) {
        if Instant::now() > until {
            return false;
        }
        std::thread::sleep(Duration::from_millis(50));
    }
    true
}

fn measure(cluster: &Cluster, config: &LoadConfig) -> Result<(Figure, u64), Failure> {
    let (mut begun, mut spent, mut measuring) = (cluster.weights(), 0.0, false);
    let mut listener = |progress: Progress| {
        let now_measuring = progress.phase == "measuring";
        if now_measuring != measuring {
            let weights = cluster.weights();
            let cost = weights.iter().zip(&begun).map(|(end, begin)| end.since(begin));
            spent = cost.map(|cost: Weight| cost.cpu_seconds).sum();
            begun = weights;
        }
        measuring = now_measuring;
        Go::On
    };
    let scenario = config.scenario;
    let loaded = load::run(config, &cluster.addresses(), &mut listener);
    let loaded = loaded.map_err(|why| Failure::Load { scenario, why })?;
    let operations = loaded.record.all().len() as f64;
    let figure =
        Figure { ops_per_s: loaded.record.ops_per_s(), cpu_us: spent * 1e6 / operations.max(1.0) };
    Ok((figure, loaded.violations.total))
}

impl Figure {
    /// What the rounds came to of one of the two.
    fn median(rounds: &[[Figure; 2]], at: usize) -> Figure {
        Figure {
            ops_per_s: median(rounds.iter().map(|round| round[at].ops_per_s)),
            cpu_us: median(rounds.iter().map(|round| round[at].cpu_us)),
        }
    }
}

fn say((scenario, (connections, depth)): Cell, lives: &[[Figure; 2]]) {
    let [before, after] = [0, 1].map(|at| Figure::median(lives, at).ops_per_s);
    let ratio = Spread::of(lives.iter().map(|[before, after]| after.ops_per_s / before.ops_per_s));
    let cpu = median(lives.iter().map(|[before, after]| after.cpu_us / before.cpu_us));
    println!(
        "{:<16} {:>7} {before:>11.0} {after:>11.0} {:>7.3} {:>15} {cpu:>11.3}",
        scenario.to_string(),
        format!("{connections}x{depth}"),
        ratio.median,
        format!("{:.3} to {:.3}", ratio.low, ratio.high),
    );
}

fn median(of: impl Iterator<Item = f64>) -> f64 {
    Spread::of(of).median
}
