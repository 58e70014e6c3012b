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
use crate::load::{self, Go, LoadConfig, Owners, Patience, Progress};
use crate::scenario::{CONTENDED_NAMES, Scenario};
use std::path::Path;
use std::time::Duration;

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
        for (cell, lives) in cells.iter().zip(&mut lives) {
            let mut rounds = Vec::new();
            let mut config = load_config(arguments, *cell);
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

fn load_config(arguments: &PairArguments, (scenario, (connections, depth)): Cell) -> LoadConfig {
    LoadConfig {
        scenario,
        connections,
        depth,
        measure: Duration::from_secs_f64(arguments.seconds),
        warmup: Duration::from_secs_f64(arguments.seconds / 2.0),
        payload_bytes: 128,
        keys: arguments.keys,
        names: CONTENDED_NAMES,
        owners: Owners::Sessions,
        rate: None,
        cpus: Vec::new(),
        seed: 1,
        patience: Patience::default(),
    }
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
    let ratios = || lives.iter().map(|[before, after]| after.ops_per_s / before.ops_per_s);
    let cpu = median(lives.iter().map(|[before, after]| after.cpu_us / before.cpu_us));
    let (lowest, highest) = (ratios().fold(f64::MAX, f64::min), ratios().fold(0.0, f64::max));
    println!(
        "{:<16} {:>7} {before:>11.0} {after:>11.0} {:>7.3} {:>15} {cpu:>11.3}",
        scenario.to_string(),
        format!("{connections}x{depth}"),
        median(ratios()),
        format!("{lowest:.3} to {highest:.3}"),
    );
}

fn median(of: impl Iterator<Item = f64>) -> f64 {
    let mut all: Vec<f64> = of.collect();
    all.sort_by(f64::total_cmp);
    let (low, high) = (all[(all.len() - 1) / 2], all[all.len() / 2]);
    f64::midpoint(low, high)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_median_of_an_even_number_lies_between_the_two_in_the_middle() {
        assert_eq!(median([4.0, 1.0, 2.0, 100.0].into_iter()), 3.0);
        assert_eq!(median([4.0, 1.0, 100.0].into_iter()), 4.0);
    }
}
