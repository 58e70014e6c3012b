//! `tercet-bench crowds`: very many who want, hold or leave something at one moment.

use super::bench::{cluster_config, data_dir};
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::crowds::{CrowdError, Figure, copies, deadlocks, line, many, silence};
use clap::{Args, ValueEnum};

/// Shards of the cluster that holds ten million locks, unless others are asked for.
const SHARDS_OF_MANY: u32 = 12;

#[derive(Args, Debug)]
pub(super) struct CrowdsArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// What to measure.
    #[arg(
        long,
        value_enum,
        value_delimiter = ',',
        default_value = "line,deadlocks,copies,silence,many"
    )]
    part: Vec<Part>,
    /// How many wait, in `line` and in `deadlocks`.
    #[arg(long, default_value_t = 10_000, value_name = "N")]
    waiters: u64,
    /// How many transactions are refused in `deadlocks`, of each kind.
    #[arg(long, default_value_t = 2_000, value_name = "N")]
    circles: u32,
    /// How many have a copy in `copies`.
    #[arg(long, default_value_t = 1_000, value_name = "N")]
    agents: usize,
    /// How many sessions fall silent in `silence`.
    #[arg(long, default_value_t = 90_000, value_name = "N")]
    sessions: usize,
    /// How many locks are held in `many`. Ten million take about 3 GB of memory a node.
    #[arg(long, default_value_t = 10_000_000, value_name = "N")]
    locks: u64,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Part {
    Line,
    Deadlocks,
    Copies,
    Silence,
    Many,
}

/// Prints each figure with its limit. Gives how many miss theirs.
pub(super) fn crowds(arguments: &CrowdsArguments) -> Result<u64, Failure> {
    let dir = data_dir(&arguments.cluster)?;
    let mut missed = 0;
    for part in &arguments.part {
        let mut cluster = arguments.cluster.clone();
        if *part == Part::Many {
            // A shard keeps a million locks.
            cluster.shards = cluster.shards.or(Some(SHARDS_OF_MANY));
        }
        let (config, _) = cluster_config(&cluster, &dir.join("nodes"));
        let mut cluster = Cluster::start(config)?;
        let figures: Result<Vec<Figure>, CrowdError> = match part {
            Part::Line => line::line(&mut cluster, arguments.waiters),
            Part::Deadlocks => {
                deadlocks::deadlocks(&mut cluster, arguments.circles, arguments.waiters)
            }
            Part::Copies => copies::copies(&mut cluster, arguments.agents),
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
