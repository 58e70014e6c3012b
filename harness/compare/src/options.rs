//! The command-line options of the comparison benchmark.

use crate::limits::{CLIENTS_MAX, SAMPLE_SECONDS_MAX};
use crate::plan::System;
use clap::{Parser, value_parser};
use std::path::PathBuf;
use volumes::{Limits, VolumeSpec};

/// Benchmarks Tercet against other systems over this machine's loopback interface.
#[derive(Parser, Debug)]
#[command(name = "tercet-compare")]
pub struct Options {
    /// The other systems to measure, separated by commas. Their servers are looked up in PATH.
    #[arg(long, value_delimiter = ',', default_value = "etcd,zookeeper,valkey,nats,rabbitmq")]
    pub peers: Vec<System>,
    /// The number of rounds. Each round takes one sample of every operation on every system.
    #[arg(long, default_value_t = 3, value_parser = value_parser!(u32).range(1..))]
    pub rounds: u32,
    /// The length of a sample, in seconds.
    #[arg(long, default_value_t = 1.5, value_parser = seconds)]
    pub seconds: f64,
    /// The number of instances of the client library that the 64 clients share.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..=CLIENTS_MAX as i64))]
    pub connections: u16,
    /// The number of threads that run the clients.
    #[arg(long, default_value_t = 1, value_parser = value_parser!(u16).range(1..=CLIENTS_MAX as i64))]
    pub threads: u16,
    /// The path of the `tercetd` binary.
    #[arg(long, default_value = "target/release/tercetd")]
    pub tercetd: PathBuf,
    /// A shell command that prints the JSON of `make pair WHAT=python`. It runs last, if Valkey was
    /// measured.
    #[arg(long, value_name = "COMMAND")]
    pub python: Option<String>,
    /// The directory in which the servers' temporary data is created. It should be on a disk.
    #[arg(long, default_value = "target")]
    pub data_dir: PathBuf,
    #[arg(long, value_name = "cloud|SETTINGS", help = VolumeSpec::HELP)]
    pub volume: Option<VolumeSpec>,
    /// The cgroup under which to limit the nodes. With cgroup v2, it must have no process, and the
    /// controller io [default: the nearest to this process]
    #[arg(long, value_name = "DIR")]
    pub cgroup: Option<PathBuf>,
    /// The directory for the reports.
    #[arg(long, default_value = "target/bench-reports")]
    pub out: PathBuf,
}

impl Options {
    /// Returns the limits of each node of each system.
    pub fn limits(&self) -> Limits {
        Limits { volume: self.volume, memory_bytes: None, cgroup: self.cgroup.clone() }
    }
}

fn seconds(text: &str) -> Result<f64, String> {
    let allowed = 0.1..=SAMPLE_SECONDS_MAX as f64;
    let seconds = text.parse().ok().filter(|seconds| allowed.contains(seconds));
    seconds.ok_or_else(|| format!("expected a number from 0.1 to {SAMPLE_SECONDS_MAX}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flag: &str) -> Result<Options, clap::Error> {
        Options::try_parse_from(["tercet-compare", flag])
    }

    #[test]
    fn peers_are_chosen_by_name() {
        assert_eq!(parse("--peers=nats,redis").unwrap().peers, [System::Nats, System::Valkey]);
    }

    #[test]
    fn values_out_of_range_are_refused() {
        for flag in ["--peers=tercet", "--rounds=0", "--seconds=nan", "--connections=65"] {
            assert!(parse(flag).is_err(), "{flag}");
        }
    }
}
