//! The flags that describe a local cluster, which most commands share.

use crate::cluster::Keep;
use crate::cluster::place::Pin;
use clap::{Args, ValueEnum};
use std::path::PathBuf;

/// The settings of the local cluster, shared by the commands.
#[derive(Args, Clone, Debug)]
pub(super) struct ClusterArguments {
    /// The number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    pub nodes: u32,
    /// The number of data threads per node.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    pub cores: u32,
    /// The number of shards [default: the server's]
    #[arg(long, value_name = "N")]
    pub shards: Option<u32>,
    /// The CPUs for the nodes and the generator. auto pins them only if each thread gets its own
    /// CPU, because pinning otherwise costs up to a fifth of the throughput. The choice is printed.
    #[arg(long, default_value = "auto", value_name = "auto|none|CPUS")]
    pub pin: Pin,
    /// How the nodes write their WAL.
    #[arg(long, value_enum, default_value_t = WalChoice::Auto)]
    pub wal: WalChoice,
    /// How the nodes make reads linearizable.
    #[arg(long, value_enum, default_value_t = ReadsChoice::Lease)]
    pub reads: ReadsChoice,
    #[command(flatten)]
    pub place: PlaceArguments,
    /// A further flag for every node, such as --node-flag=--log=debug; may be repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    pub node_flag: Vec<String>,
}

/// The server binary and the data directory.
#[derive(Args, Clone, Debug)]
pub(super) struct PlaceArguments {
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
}

impl PlaceArguments {
    pub fn keep(&self) -> Keep {
        if self.keep { Keep::Data } else { Keep::Nothing }
    }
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
