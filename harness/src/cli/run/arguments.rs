//! The flags of `tercet-bench run`, and the loads that they describe.

use crate::cli::suite::QUEUES;
use crate::cli::{ClusterArguments, Failure, units};
use crate::load::{LoadConfig, Via};
use crate::scenario::{CONTENDED_NAMES, Distribution, Scenario};
use clap::{ArgMatches, Args, Command, FromArgMatches};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use wire::text::is_printable;

/// The shortest measurement.
const MEASURE_MIN: Duration = Duration::from_millis(10);
/// The longest `--prefix`.
const PREFIX_BYTES_MAX: usize = 100;

#[derive(Args, Debug)]
pub(in crate::cli) struct RunArguments {
    #[command(flatten)]
    pub clusters: Clusters,
    /// The scenarios to run, separated by commas. They share one cluster. --help lists them
    /// [default with --read-ratio: cache-mixed]
    #[arg(long, value_delimiter = ',', value_name = "S[,S...]")]
    #[arg(required_unless_present_any = ["queues", "read_ratio"])]
    pub scenario: Vec<Scenario>,
    /// Run all queue scenarios, each with its default connection count and pipeline depth.
    #[arg(long, conflicts_with_all = ["scenario", "connections", "depth", "payload", "rate"])]
    queues: bool,
    /// The interface to send the load through. --help says which each scenario supports.
    #[arg(long, value_enum, default_value_t = Via::Wire)]
    pub(super) via: Via,
    /// Load this existing cluster instead of starting nodes. All names begin with a random prefix,
    /// under which the keys and queues are deleted at the end, also after Ctrl-C. The load slows
    /// other clients, and a full cache evicts their keys. A secure cluster takes a connection
    /// string, or @FILE to keep its token out of the process list.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT[,...]")]
    #[arg(conflicts_with_all = [
        "docker", "nodes", "cores", "shards", "pin", "wal", "reads", "tercetd", "data_dir", "keep", "node_flag", "tls",
        "volume", "cgroup",
    ])]
    pub(super) servers: Vec<String>,
    /// The text with which the random prefix begins, such as billing/. It is for a caller whose
    /// permissions cover only some names.
    #[arg(long, requires = "servers", value_name = "TEXT", value_parser = prefix)]
    pub(super) prefix: Option<String>,
    /// Have the local nodes require TLS and tokens.
    #[arg(long, conflicts_with = "docker")]
    pub(super) tls: bool,
    /// The number of connections [default: the scenario's]
    #[arg(long, value_name = "C", value_parser = units::count::<usize>)]
    connections: Option<usize>,
    /// The number of requests in flight per connection.
    #[arg(long, default_value_t = 1, value_name = "D", value_parser = units::count::<usize>)]
    depth: usize,
    /// The measurement time of each scenario, such as 500ms or 2m. A number alone is seconds.
    #[arg(long, visible_alias = "duration", default_value = "10s", value_name = "TIME")]
    #[arg(value_parser = units::duration)]
    seconds: Duration,
    /// The warm-up time of each scenario. The scheduler needs about two seconds to place the
    /// processes.
    #[arg(long, default_value = "3s", value_name = "TIME", value_parser = units::duration)]
    warmup: Duration,
    /// Begin the warm-up at this time, so that generators on several machines measure together:
    /// 2030-01-31T14:05:00Z, or Unix seconds. The keys are written before.
    #[arg(long, requires = "servers", value_name = "TIME", value_parser = units::time)]
    pub(super) start_at: Option<SystemTime>,
    /// The size of a message payload or cache value, from 16 bytes to 1MiB. A list runs every
    /// scenario with each size.
    #[arg(long, default_value = "128", value_delimiter = ',', value_name = "SIZE[,SIZE...]")]
    #[arg(value_parser = units::bytes::<usize>)]
    pub(super) payload: Vec<usize>,
    /// The number of keys in the cache scenarios.
    #[arg(long, default_value = "100k", value_name = "N", value_parser = units::count::<usize>)]
    keys: usize,
    /// The share of operations that only read, such as 90% or 0.9 [default: the scenario's]
    #[arg(long, value_name = "RATIO", value_parser = units::within(units::fraction, 0.0..=1.0))]
    read_ratio: Option<f64>,
    /// The distribution of keys. The exponent of zipfian is 0.99 unless you give one [default: the
    /// scenario's]
    #[arg(long, value_name = "uniform|zipfian[:EXPONENT]")]
    distribution: Option<Distribution>,
    /// The number of locks in locks-contended, locks-shared and semaphore.
    #[arg(long, default_value_t = CONTENDED_NAMES, value_name = "N")]
    #[arg(value_parser = units::count::<usize>)]
    names: usize,
    /// Use an open loop with this many requests a second, such as 50k. Latency counts from each
    /// request's scheduled start.
    #[arg(long, value_name = "R", value_parser = units::rate)]
    rate: Option<f64>,
    /// Draw a picture into this SVG file: throughput and p99 against the list of payloads or cores,
    /// or else latency by percentile.
    #[arg(long, value_name = "FILE")]
    pub(super) picture: Option<PathBuf>,
    /// Write the results to this file as JSON.
    #[arg(long, value_name = "FILE")]
    pub(super) json: Option<PathBuf>,
    /// Run each node in a container of this image, on a dedicated Docker network. The load
    /// generator runs on this machine.
    #[arg(long, value_name = "IMAGE", num_args = 0..=1, conflicts_with_all = ["tercetd", "volume"])]
    #[arg(default_missing_value = "tercet:latest")]
    pub(super) docker: Option<String>,
}

/// The local clusters of a run: one for each value of `--cores`, which here takes a list.
#[derive(Debug)]
pub(in crate::cli) struct Clusters(pub Vec<ClusterArguments>);

impl RunArguments {
    /// Returns the loads in the order in which they run: every scenario for each payload size.
    pub(super) fn loads(&self) -> Result<Vec<LoadConfig>, Failure> {
        let mut loads = Vec::new();
        if self.queues {
            loads.extend(QUEUES.map(|(scenario, shape, bytes)| self.load(scenario, shape, bytes)));
        } else {
            let scenarios =
                if self.scenario.is_empty() { &[Scenario::CacheMixed] } else { &self.scenario[..] };
            for &bytes in &self.payload {
                for &scenario in scenarios {
                    let connections = self.connections.unwrap_or(scenario.facts().connections);
                    loads.push(self.load(scenario, (connections, self.depth), bytes));
                }
            }
        }

        for load in &loads {
            let checked = load.check_via(self.via);
            checked.map_err(|why| Failure::Load { scenario: load.scenario, why })?;
        }
        self.check(&loads).map_err(Failure::Flags)?;
        Ok(loads)
    }

    fn load(&self, scenario: Scenario, shape: (usize, usize), payload_bytes: usize) -> LoadConfig {
        LoadConfig {
            measure: self.seconds.max(MEASURE_MIN),
            warmup: self.warmup,
            start_at: self.start_at,
            payload_bytes,
            keys: self.keys,
            read_ratio: self.read_ratio,
            distribution: self.distribution,
            names: self.names,
            rate: self.rate,
            ..LoadConfig::new(scenario, shape)
        }
    }

    /// Refuses a flag that would have no effect on `loads`, or that cannot apply to all of them.
    fn check(&self, loads: &[LoadConfig]) -> Result<(), String> {
        if self.read_ratio.is_some() {
            check_applies("--read-ratio", loads, |it| it.facts().read_ratio.is_some())?;
        }
        if self.distribution.is_some() {
            check_applies("--distribution", loads, Scenario::uses_keys)?;
        }
        if self.payload.len() > 1 {
            check_applies("a list for --payload", loads, Scenario::has_payload)?;
        }

        let Some(start_at) = self.start_at else { return Ok(()) };
        if loads.len() > 1 || loads[0].scenario.facts().baseline.is_some() {
            return Err("--start-at takes one payload and one scenario, without a baseline".into());
        }
        match start_at.elapsed() {
            Ok(ago) => Err(format!("--start-at was {:.0} s ago by this clock", ago.as_secs_f64())),
            Err(_) => Ok(()),
        }
    }
}

/// Parses `--prefix`. Braces would be a hash tag, which puts all names into one shard.
fn prefix(text: &str) -> Result<String, String> {
    let is_allowed = |c: char| is_printable(c) && !matches!(c, '{' | '}');
    if text.len() > PREFIX_BYTES_MAX || !text.chars().all(is_allowed) {
        return Err(format!("a prefix is at most {PREFIX_BYTES_MAX} bytes of text without braces"));
    }
    Ok(text.into())
}

/// Checks that `flag` applies to at least one of `loads`.
fn check_applies(
    flag: &str,
    loads: &[LoadConfig],
    applies: fn(Scenario) -> bool,
) -> Result<(), String> {
    if loads.iter().any(|load| applies(load.scenario)) {
        return Ok(());
    }

    let scenarios = Scenario::ALL.into_iter().filter(|it| applies(*it));
    let labels: Vec<_> = scenarios.map(Scenario::label).collect();
    Err(format!("{flag} applies only to the scenarios {}", labels.join(", ")))
}

impl Args for Clusters {
    fn augment_args(command: Command) -> Command {
        ClusterArguments::augment_args(command).mut_arg("cores", |cores| {
            let help = "The number of data threads per node. A list starts a cluster for each \
                        [default: 1]";
            cores.value_delimiter(',').value_name("N[,N...]").help(help)
        })
    }

    fn augment_args_for_update(command: Command) -> Command {
        Clusters::augment_args(command)
    }
}

impl FromArgMatches for Clusters {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Clusters, clap::Error> {
        let first = ClusterArguments::from_arg_matches(matches)?;

        let mut clusters = vec![first.clone()];
        for &cores in matches.get_many::<u32>("cores").into_iter().flatten().skip(1) {
            let mut cluster = first.clone();
            cluster.node.cores = Some(cores);
            clusters.push(cluster);
        }
        Ok(Clusters(clusters))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Clusters::from_arg_matches(matches)?;
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(flags: &str) -> RunArguments {
        let command = RunArguments::augment_args(Command::new("run").no_binary_name(true));
        RunArguments::from_arg_matches(&command.try_get_matches_from(flags.split(' ')).unwrap())
            .unwrap()
    }

    #[test]
    fn lists_give_a_cluster_for_each_core_count_and_a_load_for_each_payload() {
        let arguments = parse("--read-ratio 90% --payload 128,1KiB --cores 2,4 --seconds 500ms");

        let cores: Vec<_> = arguments.clusters.0.iter().filter_map(|it| it.node.cores).collect();
        let loads = arguments.loads().unwrap();

        assert_eq!(cores, [2, 4]);
        assert_eq!(Vec::from_iter(loads.iter().map(|it| it.payload_bytes)), [128, 1_024]);
        assert_eq!((loads[1].scenario, loads[1].read_ratio()), (Scenario::CacheMixed, Some(0.9)));
        assert_eq!(loads[1].measure, Duration::from_millis(500));
    }

    #[test]
    fn a_flag_that_cannot_apply_is_refused() {
        for (flags, why) in [
            ("--scenario cache-put --read-ratio 0.5", "applies only to the scenarios cache-mixed"),
            ("--scenario locks --distribution zipfian", "--distribution applies only"),
            ("--scenario locks --payload 16,32", "--payload applies only"),
            ("--scenario semaphore --via http", "cannot run this scenario; it runs locks, topic"),
            ("--scenario locks --servers a --start-at 1000", "ago by this clock"),
            ("--scenario locks,topic --servers a --start-at 9000000000", "one scenario"),
        ] {
            let refused = parse(flags).loads().unwrap_err().to_string();
            assert!(refused.contains(why), "{flags}: {refused}");
        }
    }
}
