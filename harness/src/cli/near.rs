//! `tercet-bench near`: the same load with and without near caches, as paired ratios.
//!
//! The two sides of a round run one after the other on one cluster, and their order alternates.
//! Each row shows the medians of both sides, and the median and range of the rounds' ratios.

use super::bench::{cluster_config, data_dir};
use super::{ClusterArguments, Failure};
use crate::chaos::kills;
use crate::cluster::{Cluster, ClusterConfig};
use crate::load::clients::near::{self, Mix};
use crate::load::{Go, LoadConfig, Owners, Patience};
use crate::scenario::{CONTENDED_NAMES, Scenario};
use clap::Args;
use std::time::Duration;

/// The lowest acceptable throughput ratio, by the highest number of writes in 1,000 operations.
const GOALS: [(u32, f64); 3] = [(1, 20.0), (10, 2.5), (1_000, 1.0)];
/// The highest acceptable ratio of the pauses after a leader is killed.
const FAILOVER_GOAL: f64 = 1.5;

#[derive(Args, Debug)]
pub(super) struct NearArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The number of clients. Each has its own near cache.
    #[arg(long, default_value_t = 16, value_parser = clap::value_parser!(u8).range(1..))]
    clients: u8,
    /// The number of threads that share each client.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(1..))]
    threads: u8,
    /// The workloads, as writes in 1,000 operations.
    #[arg(long, value_delimiter = ',', default_value = "500,50,10,1", value_name = "N[,N...]")]
    #[arg(value_parser = clap::value_parser!(u32).range(0..=1_000))]
    writes: Vec<u32>,
    /// The number of keys. Reads and writes choose them by the same Zipf distribution.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..))]
    keys: u32,
    /// The number of pairs of measurements for each workload; 0 = measure only failover.
    #[arg(long, default_value_t = 3)]
    rounds: u32,
    /// The duration of one measurement in milliseconds. A warm-up of half that time precedes it.
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u64).range(1..))]
    millis: u64,
    /// The number of pairs of leader kills; 0 = measure only throughput.
    #[arg(long, default_value_t = 7)]
    kills: u32,
}

/// One round's figures: without near caches, and with them.
type Pair = [f64; 2];

/// Prints a row for each workload and one for failover. Returns the number of failed checks.
pub(super) fn near(arguments: &NearArguments) -> Result<u64, Failure> {
    let dir = data_dir(&arguments.cluster)?;
    let config = |name: &str| cluster_config(&arguments.cluster, &dir.join(name)).0;
    println!(
        "{:<26} {:>9} {:>9} {:>7} {:>16}  goal",
        "near caches", "without", "with", "ratio", "range"
    );
    let mut violations = 0;
    if arguments.rounds > 0 {
        violations += throughput(arguments, &Cluster::start(config("throughput"))?)?;
    }
    if arguments.kills > 0 {
        // With one shard, no other shard's writes hide the pause.
        let mut cluster = Cluster::start(ClusterConfig { shards: Some(1), ..config("failover") })?;
        let (mut pairs, clients) = (Vec::new(), usize::from(arguments.clients));
        for round in 0..arguments.kills {
            let mut pair = Pair::default();
            for side in order(round) {
                let load = kills::beside_near_caches(&mut cluster, side * clients)?;
                pair[side] = load.record.silence_ns_max as f64 / 1e6;
                violations += load.violations.total;
            }
            pairs.push(pair);
        }
        let ratio = print_row("failover pause, ms", &pairs);
        println!("at most {FAILOVER_GOAL}: {}", verdict(ratio <= FAILOVER_GOAL));
    }
    Ok(violations)
}

fn throughput(arguments: &NearArguments, cluster: &Cluster) -> Result<u64, Failure> {
    let mut violations = 0;
    for &writes in &arguments.writes {
        let (mix, mut pairs, mut hits) = (Mix { writes_in_thousand: writes }, vec![], vec![]);
        for round in 0..arguments.rounds {
            let mut pair = Pair::default();
            for side in order(round) {
                let scenario = [Scenario::NearCacheOff, Scenario::NearCache][side];
                let config = load_config(arguments, scenario, round);
                let load = near::run(&config, mix, &cluster.servers(), &mut |_| Go::On);
                let load = load.map_err(|why| Failure::Load { scenario, why })?;
                pair[side] = load.record.ops_per_s();
                hits.extend(load.hits.map(near::Hits::rate));
                violations += load.violations.total;
            }
            pairs.push(pair);
        }
        let percent = f64::from(writes) / 10.0;
        let ratio = print_row(&format!("{}/{percent}, operations/s", 100.0 - percent), &pairs);
        let (_, goal) = GOALS.iter().find(|(most, _)| writes <= *most).expect("it is in range");
        println!(
            "at least {goal}: {}; {:.1} % hits of {:.1} % possible",
            verdict(ratio >= *goal),
            100.0 * median(hits),
            100.0 * mix.hit_rate_max(arguments.clients.into())
        );
    }
    Ok(violations)
}

fn load_config(arguments: &NearArguments, scenario: Scenario, round: u32) -> LoadConfig {
    LoadConfig {
        scenario,
        connections: arguments.clients.into(),
        depth: arguments.threads.into(),
        measure: Duration::from_millis(arguments.millis),
        warmup: Duration::from_millis(arguments.millis / 2),
        payload_bytes: 128,
        keys: arguments.keys as usize,
        names: CONTENDED_NAMES,
        owners: Owners::Sessions,
        rate: None,
        cpus: Vec::new(),
        seed: u64::from(round) + 1,
        patience: Patience::default(),
    }
}

/// Returns the indexes of a [`Pair`] in the order in which a round measures them.
fn order(round: u32) -> [usize; 2] {
    if round.is_multiple_of(2) { [0, 1] } else { [1, 0] }
}

/// Prints a row up to its goal, and returns the median ratio.
fn print_row(name: &str, pairs: &[Pair]) -> f64 {
    let [without, with] = [0, 1].map(|side| median(pairs.iter().map(|it| it[side]).collect()));
    let ratios: Vec<f64> = pairs.iter().map(|[without, with]| with / without).collect();
    let lowest = ratios.iter().copied().fold(f64::MAX, f64::min);
    let range = format!("{lowest:.2} to {:.2}", ratios.iter().copied().fold(0.0, f64::max));
    let ratio = median(ratios);
    print!("{name:<26} {without:>9.0} {with:>9.0} {ratio:>7.2} {range:>16}  ");
    ratio
}

fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "missed" }
}

fn median(mut all: Vec<f64>) -> f64 {
    all.sort_by(f64::total_cmp);
    f64::midpoint(all[(all.len() - 1) / 2], all[all.len() / 2])
}
