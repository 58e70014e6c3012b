//! `tercet-bench crowds`: very many waiters, locks, sessions or near caches at once.

use super::cluster::{cluster_config, data_dir};
use super::units;
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::crowds::{CrowdError, Figure, deadlocks, many, near_caches, silence, wait_queue};
use clap::{Args, ValueEnum};

/// The default number of shards for `--part many`.
const SHARDS_OF_MANY: u32 = 12;

#[derive(Args, Debug)]
pub(super) struct CrowdsArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The parts of the benchmark to run.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "line,deadlocks,copies,silence,many"
    )]
    part: Vec<Part>,
    /// The number of waiters for one lock, for `--part line` and `--part deadlocks`.
    #[arg(long, default_value_t = 10_000, value_name = "N", value_parser = units::count::<u64>)]
    waiters: u64,
    /// The number of deadlocks of each kind, for `--part deadlocks`.
    #[arg(long, default_value_t = 2_000, value_name = "N", value_parser = units::count::<u32>)]
    circles: u32,
    /// The number of near caches for `--part copies`.
    #[arg(long, default_value_t = 1_000, value_name = "N", value_parser = units::count::<usize>)]
    agents: usize,
    /// The number of sessions that expire together, for `--part silence`.
    #[arg(long, default_value_t = 90_000, value_name = "N", value_parser = units::count::<usize>)]
    sessions: usize,
    /// The number of held locks for `--part many`. Ten million take about 3 GB of memory per node.
    #[arg(long, default_value_t = 10_000_000, value_name = "N", value_parser = units::count::<u64>)]
    locks: u64,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Part {
    /// One lock with a long wait queue.
    Line,
    /// Deadlock detection, within a shard and across shards.
    Deadlocks,
    /// A write to a key that many near caches have cached.
    Copies,
    /// Many sessions that expire together.
    Silence,
    /// A very large number of locks that are held at the same time.
    Many,
}

/// Runs each requested part on a new cluster, and prints each measurement with its limit. Returns
/// the number of measurements that missed their limit.
pub(super) fn crowds(arguments: &CrowdsArguments) -> Result<u64, Failure> {
    let dir = data_dir(&arguments.cluster)?;
    let mut missed = 0;
    for part in &arguments.part {
        let mut cluster = arguments.cluster.clone();
        if *part == Part::Many {
            // Default to enough shards for ten million locks, because a shard holds at most a
            // million.
            cluster.shards = cluster.shards.or(Some(SHARDS_OF_MANY));
        }
        let (config, _) = cluster_config(&cluster, &dir.join("nodes"));
        let mut cluster = Cluster::start(config)?;
        let figures: Result<Vec<Figure>, CrowdError> = match part {
            Part::Line => wait_queue::run(&mut cluster, arguments.waiters),
            Part::Deadlocks => {
                deadlocks::deadlocks(&mut cluster, arguments.circles, arguments.waiters)
            }
            Part::Copies => near_caches::run(&mut cluster, arguments.agents),
            Part::Silence => silence::silence(&mut cluster, arguments.sessions),
            Part::Many => many::many(&mut cluster, arguments.locks),
        };
        for figure in figures? {
            println!("{}", figure.line());
            missed += u64::from(!figure.holds());
        }
    }
    Ok(missed)
}
