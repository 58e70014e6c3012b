//! The commands of `tercet-bench`.

mod backlog;
mod bench;
mod chaos;
mod cluster;
mod existing;
mod files;
mod help;
mod nodes;
mod crowds;
mod pair;
mod run;
mod restarts;
mod saved;
mod signals;
mod size;
mod soak;
mod split;
mod suite;
mod traces;
mod units;

use crate::chaos::ChaosError;
use crate::chaos::holder::{HOLD, hold};
use crate::chaos::near::reader::{READ, read_keys};
use crate::cluster::ClusterError;
use crate::cluster::ask::AskError;
use crate::cluster::launch::{LAUNCH, exec_program};
use crate::crowds::CrowdError;
use crate::load::LoadError;
use crate::load::wrk::WrkError;
use crate::scenario::Scenario;
use clap::{Parser, Subcommand};
use cluster::ClusterArguments;
use pair::{builds, http, library, near, python, redis, tls};
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

/// The exit code for flags that are unknown or malformed, as clap uses it.
const EXIT_USAGE: u8 = 2;
/// The exit code for a violated guarantee.
const EXIT_VIOLATED: u8 = 3;
/// The exit code if some requested faults cannot be injected on this host.
const EXIT_NOT_RUN: u8 = 4;
/// The exit code for a missed service-level target, or a regression beyond the threshold.
const EXIT_MISSED: u8 = 5;
/// The exit code if a change beyond the threshold cannot be told from noise.
const EXIT_UNDECIDED: u8 = 7;
/// The exit code after Ctrl-C, SIGTERM or SIGHUP.
const EXIT_INTERRUPTED: u8 = 130;

/// Benchmarks Tercet, and checks its guarantees under load.
#[derive(Parser, Debug)]
#[command(name = "tercet-bench", version, max_term_width = help::WIDTH.into())]
#[command(after_long_help = help::after_commands())]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Run load scenarios one after the other, against local nodes or an existing cluster.
    #[command(after_long_help = help::scenarios())]
    Run(run::RunArguments),
    /// Compare two saved runs, and tell a change from noise.
    Diff(saved::DiffArguments),
    /// Merge the reports of generators that loaded one cluster at the same time.
    Merge(saved::MergeArguments),
    /// Measure locks, queues and the cache, check the results against the service-level targets,
    /// and write a report.
    Suite(suite::SuiteArguments),
    /// Compare two builds of the server, each with its own cluster, in alternating rounds.
    Pair(builds::PairArguments),
    /// Compare the Rust library with the load generator, in alternating rounds on one cluster.
    Library(library::LibraryArguments),
    /// Compare HTTP under wrk with the built-in load generator, or soak-test locks and writes with
    /// idempotency keys.
    Http(http::HttpArguments),
    /// Compare TLS with plain TCP, and a tenant's latency with and without a noisy neighbour, in
    /// alternating rounds.
    Tls(tls::TlsArguments),
    /// Compare throughput and failover with and without near caches, in alternating rounds.
    Near(near::NearArguments),
    /// Compare the Redis port with a Valkey that syncs every write; needs valkey-server and
    /// valkey-benchmark.
    #[command(args_override_self = true)]
    Redis(redis::RedisArguments),
    /// Compare the Python package with redis-py on a Valkey that syncs every write; needs
    /// valkey-server.
    #[command(args_override_self = true)]
    Python(python::PythonArguments),
    /// Measure the cluster with a very large number of lock waiters, held locks, expiring sessions
    /// or near caches.
    Crowds(crowds::CrowdsArguments),
    /// Fill queues with far more data than fits in the nodes' memory, restart a node, and drain the
    /// queues.
    QueueBacklog(backlog::BacklogArguments),
    /// Restart the nodes one after the other under a thousand writes a second, and measure the
    /// longest gap.
    Restarts(ClusterArguments),
    /// Split a large shard during writes, and compare the resulting pause with the pause of a
    /// failover.
    Split(split::SplitArguments),
    /// Compare speed and restart time at 3 million keys, 1 million messages and 100,000 locks with
    /// those at 100,000 keys.
    Size(ClusterArguments),
    /// Overload three nodes with little memory and disk space for many minutes, with kills and a
    /// split; needs root.
    Soak(soak::SoakArguments),
    /// Measure locks with and without a thousand event streams and a metrics scrape each second.
    Watchers(ClusterArguments),
    /// Measure the cache's hit rate under eviction, without a cluster.
    Traces(traces::TracesArguments),
    /// Start local nodes and keep them until Ctrl-C.
    #[command(visible_alias = "up")]
    Nodes(nodes::NodesArguments),
    /// Kill, pause and partition local nodes under load, fill their disks, and check the
    /// guarantees.
    Chaos(chaos::ChaosArguments),
}

/// The reason that a command failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A load scenario failed to run.
    #[error("{scenario}: {why}")]
    Load {
        /// The scenario whose load failed.
        scenario: Scenario,
        /// The cause.
        why: LoadError,
    },
    /// Measuring the floor (the host's baseline performance without Tercet) failed.
    #[error("measuring the floor: {0}")]
    Floor(io::Error),
    /// A file operation failed.
    #[error("{path}: {why}")]
    File {
        /// The file.
        path: PathBuf,
        /// The I/O error.
        why: io::Error,
    },
    /// Drawing a chart failed.
    #[error("{0}")]
    Picture(String),
    /// A chaos run failed.
    #[error(transparent)]
    Chaos(#[from] ChaosError),
    /// A benchmark of [`crate::crowds`] failed.
    #[error(transparent)]
    Crowd(#[from] CrowdError),
    /// The cluster did not recover from the faults.
    #[error("after the faults: {0}")]
    Unhealed(String),
    /// The soak test could not finish.
    #[error("the soak test: {0}")]
    Soak(String),
    /// The faults that this host cannot inject.
    #[error("NOT RUN on this machine (see above; --faults leaves faults out): {0}")]
    NotRun(String),
    /// An HTTP load from `wrk` failed.
    #[error(transparent)]
    Wrk(#[from] WrkError),
    /// A server or a client failed in a comparison with Valkey.
    #[error("{0}")]
    Compared(String),
    /// The cluster given by `--servers` was not found.
    #[error("--servers: {0}")]
    Servers(String),
    /// The run's keys and queues could not be deleted from the existing cluster.
    #[error(
        "cleaning up failed: {why}. Delete the keys and queues whose names begin with {prefix}"
    )]
    CleanUp {
        /// The name prefix of the keys and queues that the run created.
        prefix: String,
        /// The cause.
        why: Box<client::Error>,
    },
    /// The noisy tenant's connection failed.
    #[error("the noisy tenant: {0}")]
    Flood(AskError),
    /// A write failed before or after a leader was killed.
    #[error("measuring an election: {0}")]
    Election(client::Error),
    /// The service-level targets that were missed.
    #[error("MISSED service-level targets: {0}")]
    Missed(String),
    /// The flags of `run` do not fit together.
    #[error("{0}")]
    Flags(String),
    /// Saved reports could not be read, compared or merged.
    #[error("{0}")]
    Saved(String),
    /// The figures of a diff that got worse by more than the threshold.
    #[error("REGRESSION: {0}")]
    Regressed(String),
    /// The figures of a diff that are beyond the threshold, but whose noise is unknown.
    #[error("cannot tell these changes from noise. Give several runs for each side: {0}")]
    Undecided(String),
    /// The command was interrupted by Ctrl-C, SIGTERM or SIGHUP.
    #[error("interrupted")]
    Interrupted,
}

/// Removes the token from an argument that is a connection string, because reports record the
/// command line.
fn without_token(word: String) -> String {
    let parts =
        word.split_once("://").and_then(|(scheme, rest)| Some((scheme, rest.split_once('@')?.1)));
    parts.map(|(scheme, rest)| format!("{scheme}://{rest}")).unwrap_or(word)
}

/// Runs `tercet-bench`.
pub fn main() -> ExitCode {
    let words: Vec<String> = std::env::args().skip(1).collect();
    if let Some((first, rest)) = words.split_first()
        && first == LAUNCH
    {
        eprintln!("tercet-bench: starting a node failed: {}", exec_program(rest));
        return ExitCode::FAILURE;
    }
    if let Some((first, rest)) = words.split_first()
        && first == HOLD
    {
        let ended = hold(rest).map_or_else(|why| why.to_string(), |()| "no thread is left".into());
        eprintln!("tercet-bench: holding locks ended: {ended}");
        return ExitCode::FAILURE;
    }
    if let Some((first, rest)) = words.split_first()
        && first == READ
    {
        let ended =
            read_keys(rest).map_or_else(|why| why.to_string(), |()| "no thread is left".into());
        eprintln!("tercet-bench: reading keys ended: {ended}");
        return ExitCode::FAILURE;
    }
    let arguments = Arguments::parse();
    let words = words.into_iter().map(without_token).collect();
    let done = match &arguments.command {
        Command::Run(run) => run::run(run, words),
        Command::Diff(arguments) => saved::diff(arguments),
        Command::Merge(arguments) => saved::merge(arguments, words),
        Command::Suite(suite) => suite::suite(suite, words),
        Command::Pair(arguments) => builds::pair(arguments),
        Command::Library(arguments) => library::library(arguments),
        Command::Http(arguments) => http::http(arguments),
        Command::Tls(arguments) => tls::tls(arguments),
        Command::Near(arguments) => near::near(arguments),
        Command::Redis(arguments) => redis::redis(arguments),
        Command::Python(arguments) => python::python(arguments),
        Command::Crowds(arguments) => crowds::crowds(arguments),
        Command::QueueBacklog(arguments) => backlog::queue_backlog(arguments, words),
        Command::Restarts(arguments) => restarts::restarts(arguments),
        Command::Split(arguments) => split::split(arguments),
        Command::Size(arguments) => size::size(arguments),
        Command::Soak(arguments) => soak::soak(arguments),
        Command::Watchers(arguments) => restarts::watchers(arguments),
        Command::Traces(arguments) => traces::traces(arguments),
        Command::Nodes(nodes) => nodes::nodes(nodes),
        Command::Chaos(chaos) => chaos::chaos(chaos, words),
    };
    conclude(done)
}

/// Prints why a command failed, if it did, and returns its exit code.
fn conclude(done: Result<u64, Failure>) -> ExitCode {
    match done {
        Ok(0) => ExitCode::SUCCESS,
        Ok(violations) => {
            eprintln!("tercet-bench: {violations} broken promises: the run FAILED");
            ExitCode::from(EXIT_VIOLATED)
        }
        Err(failure) => {
            eprintln!("tercet-bench: {failure}");
            match failure {
                Failure::Interrupted
                | Failure::Chaos(ChaosError::Interrupted)
                | Failure::Load { why: LoadError::Interrupted, .. } => {
                    ExitCode::from(EXIT_INTERRUPTED)
                }
                Failure::Flags(_) => ExitCode::from(EXIT_USAGE),
                Failure::Missed(_) | Failure::Regressed(_) => ExitCode::from(EXIT_MISSED),
                Failure::Undecided(_) => ExitCode::from(EXIT_UNDECIDED),
                Failure::NotRun(_) => ExitCode::from(EXIT_NOT_RUN),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::place::Pin;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_consistent() {
        Arguments::command().debug_assert();
    }

    #[test]
    fn the_promised_flags_are_taken() {
        let line = "tercet-bench run --nodes 3 --cores 1 --scenario locks,cache-put --connections 64 \
            --depth 16 --seconds 5 --payload 128 --json out.json --rate 1000 --warmup 3 --shards 12 \
            --pin 0,1 --wal direct --keys 100 --names 1 --reads read-index --keep --tercetd ./tercetd \
            --node-flag=--log=debug";
        let arguments = Arguments::try_parse_from(line.split_whitespace()).unwrap();
        let Command::Run(run) = arguments.command else { panic!("it is a run") };
        assert_eq!(run.scenario, [Scenario::Locks, Scenario::CachePut]);
        assert_eq!(run.clusters.0[0].pin, Pin::Cpus(vec![0, 1]));
        assert_eq!(run.clusters.0[0].node.node_flag, ["--log=debug"]);
    }

    #[test]
    fn a_report_records_no_token() {
        let word = "--servers=tercets://tercet_abc@a:1,b:2?ca=00".into();
        assert_eq!(without_token(word), "--servers=tercets://a:1,b:2?ca=00");
        assert_eq!(without_token("@admin.tercet".into()), "@admin.tercet");
    }

    #[test]
    fn an_unknown_scenario_is_refused() {
        let line = ["tercet-bench", "run", "--scenario", "loks"];
        assert!(Arguments::try_parse_from(line).is_err());
    }
}
