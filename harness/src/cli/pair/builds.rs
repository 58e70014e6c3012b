//! `tercet-bench pair`, which compares the speed of two builds of the server. Each build has its
//! own cluster.
//!
//! Even two clusters of the same build can differ in speed by 25 %, and the difference lasts until
//! they restart. So both clusters are started several times (`--lives`). The measurements of each
//! start are reduced to their median, which counts as one round in the printed comparison.

use super::{NODES_CPU, Sampler, cpu_seconds};
use crate::cli::cluster::{cluster_config, data_dir};
use crate::cli::units;
use crate::cli::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::load::{Access, LoadConfig, Owners};
use crate::report::ratios;
use crate::scenario::Scenario;
use clap::Args;
use client::limits::LEVEL_RISES_WITHIN;
use paired::Comparison;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The feature level from which the library acquires every lock on behalf of a transaction.
const TRANSACTIONS_LEVEL: u64 = 6;

#[derive(Args, Debug)]
pub(in crate::cli) struct PairArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The baseline server binary.
    #[arg(long, value_name = "PATH")]
    before: PathBuf,
    /// The server binary to compare with the baseline.
    #[arg(long, value_name = "PATH")]
    after: PathBuf,
    /// A flag for the nodes of the second server only, such as --after-flag=--io=epoll; may be
    /// repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    after_flag: Vec<String>,
    /// The scenarios to run. Those on topics need servers of version 0.4.0 or later.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "locks,plain-queue,cache-put,cache-get",
        value_name = "S[,S...]"
    )]
    scenario: Vec<Scenario>,
    /// The numbers of connections, and of requests in flight per connection.
    #[arg(long, value_delimiter = ',', default_value = "64x16,64x1,1x1", value_parser = shape, value_name = "CxD[,CxD...]")]
    shape: Vec<(usize, usize)>,
    /// Measure the cost of deadlock detection: only the second server gets acquires that detection
    /// must track. Give the same binary for --before and --after.
    #[arg(long)]
    watched: bool,
    /// The number of times that both clusters are started. Speed varies between starts, even for
    /// one build.
    #[arg(long, default_value_t = 6, value_parser = clap::value_parser!(u32).range(1..))]
    lives: u32,
    /// The number of keys in the cache scenarios.
    #[arg(long, default_value_t = 20_000, value_name = "N", value_parser = units::count::<usize>)]
    keys: usize,
    /// The number of measurement rounds after each start of the clusters.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The length of each measurement, in seconds. Each is preceded by a warm-up that is half as
    /// long.
    #[arg(long, default_value_t = 1.0, value_name = "T", value_parser = units::seconds)]
    seconds: f64,
}

/// A scenario, with its connection count and pipeline depth.
type Cell = (Scenario, (usize, usize));

pub(in crate::cli) fn pair(arguments: &PairArguments) -> Result<u64, Failure> {
    let shapes = arguments.shape.iter();
    let cells: Vec<Cell> = shapes
        .flat_map(|shape| arguments.scenario.iter().map(|scenario| (*scenario, *shape)))
        .collect();
    let mut table: Vec<_> = cells.iter().map(comparison).collect();
    let (sampler, dir) = (Sampler::new(), data_dir(&arguments.cluster)?);
    for repetition in 0..arguments.lives {
        // The cluster that starts first gets other disk blocks and more time to settle, so the
        // builds take turns.
        let first = repetition as usize % 2;
        let mut clusters = [start(arguments, &dir, first)?, start(arguments, &dir, 1 - first)?];
        clusters.rotate_left(first);

        // Both clusters must get the same requests, so use lock transactions only if both builds
        // support them.
        let is_recent = clusters.iter().all(knows_transactions);
        let owners = if is_recent { Owners::SingleLock } else { Owners::Sessions };
        for (cell, lives) in cells.iter().zip(&mut table) {
            let mut rounds = comparison(cell);
            let mut config = LoadConfig { owners, ..load_config(arguments, *cell) };
            for _ in 0..arguments.rounds {
                rounds.round(|side| {
                    if arguments.watched {
                        config.owners = [Owners::SingleLock, Owners::Watched][side];
                    }
                    let (addresses, cpu) =
                        (clusters[side].addresses(), || cpu_seconds(&clusters[side]));
                    sampler.load(&config, &Access::new(&addresses), None, &cpu)
                })?;
            }
            lives.record(vec![rounds.medians(0), rounds.medians(1)]);
        }
        eprintln!("life {} of {}", repetition + 1, arguments.lives);
    }
    println!("{}", ratios::render(&table, &[NODES_CPU]));
    Ok(sampler.violations())
}

fn comparison((scenario, (connections, depth)): &Cell) -> Comparison {
    Comparison::new(&format!("{scenario} {connections}x{depth}, ops/s"), "before")
        .with("after", None)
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

/// Waits for a new cluster to reach the feature level that supports lock transactions. Returns
/// false if that takes longer than `LEVEL_RISES_WITHIN`, the time that the client library would
/// wait.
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

/// Parses a connection count and a pipeline depth, such as `64x16`.
fn shape(word: &str) -> Result<(usize, usize), String> {
    let both = word.split_once('x').and_then(|(c, d)| Some((c.parse().ok()?, d.parse().ok()?)));
    both.ok_or_else(|| String::from("a shape is connections x depth, such as 64x16"))
}
