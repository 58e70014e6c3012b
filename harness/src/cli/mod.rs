//! The commands of `tercet-bench`.

mod backlog;
mod bench;
mod chaos;
mod existing;
mod nodes;
mod crowds;
mod pair;
mod run;
mod restarts;
mod split;
mod suite;
mod traces;

use crate::chaos::ChaosError;
use crate::chaos::agent::{READ, read_lines};
use crate::chaos::holder::{HOLD, hold};
use crate::cluster::ask::AskError;
use crate::cluster::launch::{LAUNCH, become_program};
use crate::cluster::place::Pin;
use crate::cluster::{ClusterError, Keep};
use crate::crowds::CrowdError;
use crate::load::wrk::WrkError;
use crate::load::{LoadError, Via};
use crate::scenario::{CONTENDED_NAMES, Scenario};
use clap::{Args, Parser, Subcommand, ValueEnum};
use pair::{builds, http, library, near, python, redis, tls};
use std::io;
use std::path::PathBuf;
use std::process::ExitCode;

/// A promise was broken.
const EXIT_VIOLATED: u8 = 3;
/// Faults that were asked for can't be done here.
const EXIT_NOT_RUN: u8 = 4;
/// A service-level target was missed.
const EXIT_MISSED: u8 = 5;
/// The run was stopped from outside.
const EXIT_INTERRUPTED: u8 = 130;

const HELP_AFTER: &str = "\
SCENARIOS:
  locks            acquire and release exclusive locks on distinct names, each counted
  locks-contended  acquire, waiting, and release few names that everybody wants (--names)
  locks-shared     the same, nine of ten acquires shared
  multilock        take three names by one transaction, in one order, all or nothing
  deadlock         pairs of transactions take two names in opposite order, on purpose
  queue            push, pop and acknowledge, each counted
  queue-push       push alone; the queues are drained afterwards
  queue-batch      send, receive and settle 64 messages at a time; `dwell` counts the messages
  queue-priority   the same with 8 at a time, of eight priorities
  queue-groups     the same with 8 at a time, and a group for each request under way
  queue-push-delivery  send a message every 4 ms to a consumer that waits
  queue-fair       tenants send every 10 ms, one of them a hundred times as much. queue-fair-alone
                   is the same without that one, and runs first
  cache-put        write lines
  cache-get        read lines, linearizably, after all of them were written
  cache-mixed      read seven times in ten, else write
  near-cache       read 95 times in a hundred, else write, by clients with near caches: 16, unless
                   --connections says other; --depth threads share each. near-cache-off is the same
                   without near caches, and runs first
  invalidation     write one line of which --connections near caches have a copy
  watch            write lines that --connections clients watch, at a --rate or one after the other
  mixed            a lock, a queue, a write and a read in turn
  http             mixed, over HTTP
  floor            what physics allows: loopback echo and durable append, no cluster

CHECKS:
  While it loads: exclusive locks never overlap and fences rise; of transactions that wait for
  each other the youngest is refused, and nobody else; every acknowledged push is popped, and
  none after its acknowledgement; a get gives the latest acknowledged put of its key or a newer
  one; no near cache gives less than what somebody has seen; a watcher is told every change once,
  in order. A broken promise fails the run, whatever its speed.

EXAMPLES:
  The benchmark, as `make bench` does it:
      tercet-bench suite --out target/bench-reports

  One scenario for ten seconds, the figures into a file:
      tercet-bench run --scenario locks --connections 64 --depth 16 --seconds 10 --json locks.json

  The same through the Rust library, from 64 threads, on a cluster that runs already:
      tercet-bench run --scenario locks --via library --servers 10.0.0.1,10.0.0.2,10.0.0.3

  The same on a secure cluster, and what TLS and quotas cost:
      tercet-bench run --scenario locks --servers @admin.tercet
      tercet-bench tls

  How long a lock takes from a release to the next holder, when all want the same one:
      tercet-bench run --scenario locks-contended --names 1

  An open loop at a fixed rate, latency counted from the intended send time:
      tercet-bench run --scenario cache-put --connections 64 --depth 16 --rate 50000

  What near caches are good for, and a line that a thousand of them share:
      tercet-bench run --scenario near-cache
      tercet-bench run --scenario invalidation --connections 1000

  All scenarios of queues:
      tercet-bench run --queues
      tercet-bench queue-backlog

  The same with nodes in containers, after `make docker`:
      tercet-bench run --docker --scenario locks

  Two builds of the server against each other, measured in turns:
      tercet-bench pair --before old/tercetd --after target/release/tercetd

  Ten thousand who wait for one lock:
      tercet-bench crowds --part line

  Hit rates of the cache under a trace of your own, a key on each line:
      tercet-bench traces keys.txt --picture rates.svg

  Three nodes to play with:
      tercet-bench nodes

EXIT CODES:
    0  measured, and every check held
    1  the cluster or the load could not run; the reason and the end of the node's log are shown
    2  a flag is not known or malformed
    3  a check failed: a promise of Tercet was broken
    5  suite: a service-level target was missed
  130  interrupted";

/// Loads Tercet, measures it, and checks what came back.
#[derive(Parser, Debug)]
#[command(name = "tercet-bench", version, after_long_help = HELP_AFTER, max_term_width = 100)]
struct Arguments {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand, Debug)]
enum Command {
    /// Load local nodes, or an existing cluster, with scenarios one after the other.
    Run(RunArguments),
    /// Measure locks, queues and the cache, judge the service-level targets, and write a report.
    Suite(SuiteArguments),
    /// Compare two builds of the server: a cluster of each, loaded in turns.
    Pair(builds::PairArguments),
    /// Compare the Rust library with the load generator, in alternating rounds on one cluster.
    Library(library::LibraryArguments),
    /// Compare HTTP, loaded by wrk, with the load generator; or soak locks and keyed writes.
    Http(http::HttpArguments),
    /// Compare TLS with plain TCP, and a tenant's latency with and without a noisy neighbour, in alternating rounds.
    Tls(tls::TlsArguments),
    /// Compare throughput and failover with and without near caches, measured in turns.
    Near(near::NearArguments),
    /// Compare the Redis port with a Valkey that syncs every write; needs valkey-server and valkey-benchmark.
    #[command(args_override_self = true)]
    Redis(redis::RedisArguments),
    /// Compare the Python package with redis-py on a Valkey that syncs every write; needs valkey-server.
    #[command(args_override_self = true)]
    Python(python::PythonArguments),
    /// Have very many wait for a lock, hold locks, or fall silent at one moment.
    Crowds(crowds::CrowdsArguments),
    /// Fill queues with far more than the nodes have memory for, restart a node, and drain them.
    QueueBacklog(backlog::BacklogArguments),
    /// Restart the nodes one after the other under a thousand writes a second, and measure the longest gap.
    Restarts(ClusterArguments),
    /// Split a large shard under writes, and compare its pause with that of a failover.
    Split(split::SplitArguments),
    /// Measure locks with and without a thousand streams of events and a scrape each second.
    Watchers(ClusterArguments),
    /// Measure which share of reads the cache serves when room runs out, without a cluster.
    Traces(traces::TracesArguments),
    /// Start local nodes and keep them until Ctrl-C.
    #[command(visible_alias = "up")]
    Nodes(NodesArguments),
    /// Kill, stop and cut off local nodes under load, fill their disks, and check what they promise.
    Chaos(chaos::ChaosArguments),
}

/// The cluster, for all commands.
#[derive(Args, Clone, Debug)]
struct ClusterArguments {
    /// Nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=9))]
    nodes: u32,
    /// Data-plane threads of each node.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..=256))]
    cores: u32,
    /// Shards of the cluster [default: the server's]
    #[arg(long, value_name = "N")]
    shards: Option<u32>,
    /// Which CPUs nodes and generator are pinned to. With auto they are pinned when there is a
    /// CPU for each thread; with fewer, pinning costs up to a fifth. What was chosen is said.
    #[arg(long, default_value = "auto", value_name = "auto|none|CPUS")]
    pin: Pin,
    /// How the nodes write their journals.
    #[arg(long, value_enum, default_value_t = WalChoice::Auto)]
    wal: WalChoice,
    /// How the nodes make reads linearizable.
    #[arg(long, value_enum, default_value_t = ReadsChoice::Lease)]
    reads: ReadsChoice,
    #[command(flatten)]
    place: PlaceArguments,
    /// A further flag for every node, such as --node-flag=--log=debug; may be repeated.
    #[arg(long, value_name = "FLAG", allow_hyphen_values = true)]
    node_flag: Vec<String>,
}

/// Which server, and where.
#[derive(Args, Clone, Debug)]
struct PlaceArguments {
    /// The server [default: the tercetd beside this program]
    #[arg(long, value_name = "PATH")]
    tercetd: Option<PathBuf>,
    /// Where the nodes keep their data and logs; a real disk, or the figures mean nothing
    /// [default: a new directory under target/tercet-bench]
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Leave the nodes' data and logs where they are, whatever happened.
    #[arg(long)]
    keep: bool,
}

impl PlaceArguments {
    fn keep(&self) -> Keep {
        if self.keep { Keep::Data } else { Keep::Nothing }
    }
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum WalChoice {
    Auto,
    Mapped,
    Direct,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum ReadsChoice {
    Lease,
    ReadIndex,
}

#[derive(Args, Debug)]
struct RunArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// What to measure; several, separated by commas, share one cluster.
    #[arg(
        long,
        value_delimiter = ',',
        required_unless_present = "queues",
        value_name = "S[,S...]"
    )]
    scenario: Vec<Scenario>,
    /// Measure all scenarios of queues, each at its usual shape.
    #[arg(long, conflicts_with_all = ["scenario", "connections", "depth", "payload", "rate"])]
    queues: bool,
    /// The interface to load. The library and HTTP run locks, queue, cache-put, cache-get, cache-mixed and mixed.
    #[arg(long, value_enum, default_value_t = Via::Wire)]
    via: Via,
    /// Load this existing cluster instead of starting nodes. All names begin with a random prefix, under which the keys and
    /// queues are deleted at the end, also after Ctrl-C. The load slows other clients, and a full cache evicts their keys.
    /// A secure cluster takes a connection string, or @FILE to keep its token out of the process list.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT[,...]")]
    #[arg(conflicts_with_all = [
        "docker", "nodes", "cores", "shards", "pin", "wal", "reads", "tercetd", "data_dir", "keep", "node_flag", "tls",
    ])]
    servers: Vec<String>,
    /// Have the local nodes require TLS and tokens.
    #[arg(long, conflicts_with = "docker")]
    tls: bool,
    /// Connections [default: 64; 16 for near caches, watch and queue-fair; 2 for queue-push-delivery]
    #[arg(long, value_name = "C")]
    connections: Option<usize>,
    /// Requests under way on each connection.
    #[arg(long, default_value_t = 1, value_name = "D")]
    depth: usize,
    /// How long each scenario is measured.
    #[arg(long, default_value_t = 10.0, value_name = "T")]
    seconds: f64,
    /// How long each scenario runs before that. The scheduler needs about two seconds to place
    /// the processes.
    #[arg(long, default_value_t = 3.0, value_name = "SECONDS")]
    warmup: f64,
    /// Bytes of a message's payload or a line's value; at least 16.
    #[arg(long, default_value_t = 128, value_name = "BYTES")]
    payload: usize,
    /// Keys of the cache scenarios.
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    keys: usize,
    /// Locks that everybody wants, in locks-contended and locks-shared.
    #[arg(long, default_value_t = CONTENDED_NAMES, value_name = "N")]
    names: usize,
    /// Open loop: begin this many requests a second, whatever comes back, and count latency from
    /// when each was to begin.
    #[arg(long, value_name = "R")]
    rate: Option<f64>,
    /// Write the figures here.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Run each node in a container of this image, in a network of their own. The load comes from this machine.
    #[arg(long, value_name = "IMAGE", num_args = 0..=1, conflicts_with = "tercetd")]
    #[arg(default_missing_value = "tercet:latest")]
    docker: Option<String>,
}

#[derive(Args, Debug)]
struct SuiteArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// Take under 40 seconds instead of about 2 minutes: 1 short round instead of 3.
    #[arg(long)]
    quick: bool,
    /// Also measure every other scenario once, which takes about 5 more minutes.
    #[arg(long, conflicts_with = "quick")]
    full: bool,
    /// The directory for report.html, report.json and offered-load.svg.
    #[arg(long, default_value = "target/bench-reports", value_name = "DIR")]
    out: PathBuf,
}

#[derive(Args, Debug)]
struct NodesArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The nodes' ports for clients begin here, those for HTTP 80 above, and those for Redis 21 below.
    #[arg(long, default_value_t = 7400, value_name = "PORT")]
    port: u16,
}

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
enum Failure {
    /// The cluster.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// The load.
    #[error("{scenario}: {why}")]
    Load {
        /// The scenario.
        scenario: Scenario,
        /// Why.
        why: LoadError,
    },
    /// The floor.
    #[error("measuring the floor: {0}")]
    Floor(io::Error),
    /// A file.
    #[error("{path}: {why}")]
    File {
        /// The file.
        path: PathBuf,
        /// What the system says.
        why: io::Error,
    },
    /// The picture.
    #[error("{0}")]
    Picture(String),
    /// The faults.
    #[error(transparent)]
    Chaos(#[from] ChaosError),
    /// A crowd.
    #[error(transparent)]
    Crowd(#[from] CrowdError),
    /// What did not come back.
    #[error("after the faults: {0}")]
    Unhealed(String),
    /// What this machine does not allow.
    #[error("NOT RUN on this machine (see above; --faults leaves faults out): {0}")]
    NotRun(String),
    /// A load by `wrk`.
    #[error(transparent)]
    Wrk(#[from] WrkError),
    /// A server or a client failed in a comparison with Valkey.
    #[error("{0}")]
    Compared(String),
    /// The existing cluster was not found.
    #[error("--servers: {0}")]
    Servers(String),
    /// The existing cluster still has data of the run.
    #[error(
        "cleaning up failed: {why}. Delete the keys and queues whose names begin with {prefix}"
    )]
    CleanUp {
        /// The prefix of the run's names.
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
    /// Ctrl-C.
    #[error("interrupted")]
    Interrupted,
}

/// Removes the token from an argument that is a connection string, because reports record the command line.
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
        eprintln!("tercet-bench: starting a node failed: {}", become_program(rest));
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
            read_lines(rest).map_or_else(|why| why.to_string(), |()| "no thread is left".into());
        eprintln!("tercet-bench: reading lines ended: {ended}");
        return ExitCode::FAILURE;
    }
    let arguments = Arguments::parse();
    let words = words.into_iter().map(without_token).collect();
    let done = match &arguments.command {
        Command::Run(run) => run::run(run, words),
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
        Command::Watchers(arguments) => restarts::watchers(arguments),
        Command::Traces(arguments) => traces::traces(arguments),
        Command::Nodes(nodes) => nodes::nodes(nodes),
        Command::Chaos(chaos) => chaos::chaos(chaos, words),
    };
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
                Failure::Missed(_) => ExitCode::from(EXIT_MISSED),
                Failure::NotRun(_) => ExitCode::from(EXIT_NOT_RUN),
                _ => ExitCode::FAILURE,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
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
        assert_eq!(run.cluster.pin, Pin::Cpus(vec![0, 1]));
        assert_eq!(run.cluster.node_flag, ["--log=debug"]);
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
