//! The flags that describe local nodes, and the [`ClusterConfig`] that they stand for. Every
//! command that starts nodes derives its configuration from here.

use super::Failure;
use crate::cluster::launch::usable_cpus;
use crate::cluster::place::{Pin, Placement, Threads, place};
use crate::cluster::{ClusterConfig, Keep, file_system};
use clap::{Args, ValueEnum, value_parser};
use std::fs;
use std::path::{Path, PathBuf};
use volumes::{Limits, VolumeSpec};

/// The settings of a local cluster whose size and placement the user chooses.
#[derive(Args, Clone, Debug)]
pub(super) struct ClusterArguments {
    /// The number of nodes.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..=16))]
    pub nodes: u32,
    /// The number of shards [default: the server's]
    #[arg(long, value_name = "N")]
    pub shards: Option<u32>,
    /// The CPUs for the nodes and the generator. auto pins them only if each thread gets its own
    /// CPU, because pinning otherwise costs up to a fifth of the throughput. The choice is printed.
    #[arg(long, default_value = "auto", value_name = "auto|none|CPUS")]
    pub pin: Pin,
    #[command(flatten)]
    pub node: NodeArguments,
    /// The number of the load generator's threads. Only `suite` has more than one.
    #[arg(skip = 1u32)]
    pub generator_threads: u32,
}

/// The settings of each local node.
#[derive(Args, Clone, Debug)]
pub(super) struct NodeArguments {
    /// The number of data threads per node [default: 1; suite divides the CPUs among the nodes
    /// and the load generator]
    #[arg(long, value_parser = value_parser!(u32).range(1..=256))]
    pub cores: Option<u32>,
    /// How the nodes write their WAL.
    #[arg(long, value_enum, default_value_t = WalChoice::Auto)]
    pub wal: WalChoice,
    /// How the nodes make reads linearizable.
    #[arg(long, value_enum, default_value_t = ReadsChoice::Lease)]
    pub reads: ReadsChoice,
    /// The server binary [default: the tercetd next to this program]
    #[arg(long, value_name = "PATH")]
    pub tercetd: Option<PathBuf>,
    /// The directory for the nodes' data and logs. Results are meaningful only on a real disk
    /// [default: a new directory under target/tercet-bench]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Always keep the nodes' data and logs.
    #[arg(long)]
    pub keep: bool,
    #[arg(long, value_name = "cloud|SETTINGS", help = VolumeSpec::HELP)]
    pub volume: Option<VolumeSpec>,
    /// The cgroup under which to limit the nodes. With cgroup v2, it must have no process, and the
    /// controllers io and memory [default: the nearest to this process]
    #[arg(long, value_name = "DIR")]
    pub cgroup: Option<PathBuf>,
    /// A further flag for every node, such as --node-flag=--log=debug; may be repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    pub node_flag: Vec<String>,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum WalChoice {
    Auto,
    Mapped,
    Direct,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum ReadsChoice {
    Lease,
    ReadIndex,
}

impl NodeArguments {
    /// Returns the configuration of `nodes` unpinned nodes, with their data under `data_dir`.
    pub fn config(&self, nodes: u32, data_dir: &Path) -> ClusterConfig {
        let mut flags = Vec::new();
        match self.wal {
            WalChoice::Auto => {}
            WalChoice::Mapped => flags.extend(["--wal", "mapped"]),
            WalChoice::Direct => flags.extend(["--wal", "direct"]),
        }
        if self.reads == ReadsChoice::ReadIndex {
            flags.extend(["--reads", "read-index"]);
        }
        flags.extend(self.node_flag.iter().map(String::as_str));

        ClusterConfig {
            cores: self.cores.unwrap_or(1),
            tercetd: self.tercetd.clone(),
            keep: if self.keep { Keep::Data } else { Keep::Nothing },
            flags: flags.into_iter().map(String::from).collect(),
            limits: self.limits(),
            ..ClusterConfig::new(nodes, data_dir.to_owned())
        }
    }

    pub fn limits(&self) -> Limits {
        Limits { volume: self.volume, memory_bytes: None, cgroup: self.cgroup.clone() }
    }
}

/// Returns the cluster configuration and the CPU assignment that the arguments describe.
pub(super) fn cluster_config(
    arguments: &ClusterArguments,
    data_dir: &Path,
) -> (ClusterConfig, Placement) {
    let config = arguments.node.config(arguments.nodes, data_dir);
    let threads = Threads { cores: config.cores, generator: arguments.generator_threads };
    let placement = place(&arguments.pin, config.nodes, threads, &usable_cpus());

    let cpus = placement.nodes.clone();
    (ClusterConfig { shards: arguments.shards, cpus, ..config }, placement)
}

/// Creates the directory for the nodes' data, and warns if it is not on a real disk.
pub(super) fn data_dir(arguments: &ClusterArguments) -> Result<PathBuf, Failure> {
    let dir = create_data_dir(arguments.node.data_dir.clone())?;
    if file_system(&dir) == "tmpfs" {
        eprintln!(
            "warning: {} is in memory (tmpfs): nothing is durable there, and the figures mean \
             nothing. Name a directory on a real disk with --data-dir",
            dir.display()
        );
    }
    Ok(dir)
}

/// Creates the given directory, or by default a new one under the build directory.
pub(super) fn create_data_dir(named: Option<PathBuf>) -> Result<PathBuf, Failure> {
    let dir = named.unwrap_or_else(|| {
        let target = std::env::var_os("CARGO_TARGET_DIR").map_or("target".into(), PathBuf::from);
        let base = if target.is_dir() { target.join("tercet-bench") } else { "bench-data".into() };
        base.join(std::process::id().to_string())
    });
    fs::create_dir_all(&dir).map_err(|why| Failure::File { path: dir.clone(), why })?;
    Ok(dir)
}
