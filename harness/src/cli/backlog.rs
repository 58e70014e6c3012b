//! `tercet-bench queue-backlog`: benchmarks a queue with far more messages than fit in the nodes'
//! memory.

use super::cluster::{cluster_config, data_dir};
use super::files::write;
use super::signals::interrupts;
use super::units;
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::crowds::backlog::{Size, backlog};
use crate::crowds::{CrowdError, Figure};
use crate::report::machine::{Disk, Origin};
use clap::Args;
use serde::Serialize;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

#[derive(Args, Debug)]
pub(super) struct BacklogArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The number of messages, each of 1 KiB. Every node stores all of them on disk.
    #[arg(long, default_value_t = 10_000_000, value_name = "N", value_parser = units::within(units::count::<u64>, 1..=1 << 30))]
    messages: u64,
    /// The nodes' --queue-memory, in MiB.
    #[arg(long, default_value_t = 1_024, value_name = "MIB", value_parser = units::mebibytes::<u32>)]
    memory: u32,
    /// How long to keep producing and consuming once the backlog is full, in seconds.
    #[arg(long, default_value_t = 20, value_name = "T", value_parser = units::within(units::whole_seconds, 1..=500))]
    seconds: u64,
    /// Write the results to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Serialize)]
struct BacklogReport {
    #[serde(flatten)]
    origin: Origin,
    disk: Disk,
    figures: Vec<Figure>,
    /// The number of measurements in `figures` that are outside their limits.
    missed: u64,
    /// The error that ended the run early, if any.
    failure: Option<String>,
}

/// Runs the benchmark, and prints each measurement with its limit. Returns the number of
/// measurements that missed their limit.
pub(super) fn queue_backlog(
    arguments: &BacklogArguments,
    flags: Vec<String>,
) -> Result<u64, Failure> {
    if arguments.cluster.nodes != 3 {
        return Err(CrowdError::Broken("queue-backlog takes three --nodes".into()).into());
    }
    let (dir, interrupted) = (data_dir(&arguments.cluster)?, interrupts());
    let (mut config, _) = cluster_config(&arguments.cluster, &dir);
    config.flags.extend(["--queue-memory".into(), format!("{}MiB", arguments.memory)]);
    let steady = Duration::from_secs(arguments.seconds);
    let size = Size { messages: arguments.messages, memory_mib: arguments.memory, steady };
    let (disk, mut figures) = (Disk::under(&dir), Vec::new());
    let ran = backlog(&mut Cluster::start(config)?, size, &interrupted, &mut |figure| {
        println!("{}", figure.line());
        figures.push(figure);
    });
    if interrupted.load(Ordering::Relaxed) {
        return Err(Failure::Interrupted);
    }
    let missed = figures.iter().filter(|figure| !figure.holds()).count() as u64;
    if let Some(path) = &arguments.json {
        let failure = ran.as_ref().err().map(ToString::to_string);
        let report = BacklogReport { origin: Origin::here(flags), disk, figures, missed, failure };
        let text = serde_json::to_string_pretty(&report).expect("all of it can be JSON");
        write(path, &(text + "\n"))?;
    }
    ran?;
    Ok(missed)
}
