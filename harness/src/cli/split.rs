//! `tercet-bench split`: measures how long writes pause during a shard split.

use super::cluster::{cluster_config, data_dir};
use super::restarts::print_figures;
use super::units;
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::crowds::CrowdError;
use crate::crowds::split::{self, SHARDS, State};
use clap::Args;

/// An upper bound on a cache entry's size excluding its value, in bytes.
const ENTRY_OVERHEAD_BYTES: u64 = 256;

#[derive(Args, Debug)]
pub(super) struct SplitArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// Size of the cache values in the shard that is split, in MiB. Each node needs about three
    /// times as much memory.
    #[arg(long, default_value_t = 256, value_name = "MIB", value_parser = units::within(units::mebibytes::<u64>, 1..=1 << 16))]
    state: u64,
    /// Size of each value.
    #[arg(long, default_value_t = 1_024, value_name = "BYTES", value_parser = units::within(units::bytes::<u32>, 16..=1 << 16))]
    payload: u32,
}

/// Runs the benchmark, and prints each measurement with its limit. Returns the number of
/// measurements that missed their limit.
pub(super) fn split(arguments: &SplitArguments) -> Result<u64, Failure> {
    if arguments.cluster.nodes < 3 || arguments.cluster.shards.is_some_and(|it| it != SHARDS) {
        let why =
            format!("split needs at least 3 --nodes for its failovers, and {SHARDS} --shards");
        return Err(CrowdError::Broken(why).into());
    }
    let state = State { bytes: arguments.state << 20, value_bytes: arguments.payload };
    let overhead = state.bytes / u64::from(state.value_bytes) * ENTRY_OVERHEAD_BYTES;
    let cache_mib = (((state.bytes + overhead) * 5 / 4) >> 20).max(64);
    let (mut config, _) = cluster_config(&arguments.cluster, &data_dir(&arguments.cluster)?);
    config.shards = Some(SHARDS);
    config.flags.extend(["--cache-size".into(), format!("{cache_mib}MiB")]);
    Ok(print_figures(&split::split(&mut Cluster::start(config)?, state)?))
}
