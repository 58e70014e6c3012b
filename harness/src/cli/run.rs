//! `tercet-bench run`: runs the chosen scenarios, one after the other.

use super::bench::{Bench, Runner, write};
use super::existing::Existing;
use super::suite::QUEUES;
use super::{ClusterArguments, Failure};
use crate::load::{LoadConfig, Via};
use crate::report::{Report, table};
use crate::scenario::{CONTENDED_NAMES, Scenario};
use clap::Args;
use std::path::PathBuf;
use std::time::Duration;

/// The duration of each measurement of the hardware's limits (the floor): network echoes or disk
/// appends.
const FLOOR_LENGTH: Duration = Duration::from_millis(1500);
/// The time over which the idle nodes' resource usage is measured.
const IDLE_LENGTH: Duration = Duration::from_millis(1000);

#[derive(Args, Debug)]
pub(super) struct RunArguments {
    #[command(flatten)]
    pub cluster: ClusterArguments,
    /// The scenarios to run, separated by commas. They share one cluster.
    #[arg(
        long,
        value_delimiter = ',',
        required_unless_present = "queues",
        value_name = "S[,S...]"
    )]
    pub scenario: Vec<Scenario>,
    /// Run all queue scenarios, each with its default connection count and pipeline depth.
    #[arg(long, conflicts_with_all = ["scenario", "connections", "depth", "payload", "rate"])]
    queues: bool,
    /// The interface to send the load through. The library and HTTP support the scenarios locks,
    /// queue, cache-put, cache-get, cache-mixed and mixed.
    #[arg(long, value_enum, default_value_t = Via::Wire)]
    via: Via,
    /// Load this existing cluster instead of starting nodes. All names begin with a random prefix,
    /// under which the keys and queues are deleted at the end, also after Ctrl-C. The load slows
    /// other clients, and a full cache evicts their keys. A secure cluster takes a connection
    /// string, or @FILE to keep its token out of the process list.
    #[arg(long, value_delimiter = ',', value_name = "HOST:PORT[,...]")]
    #[arg(conflicts_with_all = [
        "docker", "nodes", "cores", "shards", "pin", "wal", "reads", "tercetd", "data_dir", "keep", "node_flag", "tls",
        "volume", "cgroup",
    ])]
    servers: Vec<String>,
    /// Have the local nodes require TLS and tokens.
    #[arg(long, conflicts_with = "docker")]
    tls: bool,
    /// Connections [default: 64; 16 for near caches, watch and queue-fair; 2 for
    /// queue-push-delivery]
    #[arg(long, value_name = "C")]
    connections: Option<usize>,
    /// The number of requests in flight per connection.
    #[arg(long, default_value_t = 1, value_name = "D")]
    depth: usize,
    /// The measurement time of each scenario, in seconds.
    #[arg(long, default_value_t = 10.0, value_name = "T")]
    seconds: f64,
    /// The warm-up time of each scenario. The scheduler needs about two seconds to place the
    /// processes.
    #[arg(long, default_value_t = 3.0, value_name = "SECONDS")]
    warmup: f64,
    /// The size of a message payload or cache value; at least 16.
    #[arg(long, default_value_t = 128, value_name = "BYTES")]
    payload: usize,
    /// The number of keys in the cache scenarios.
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    keys: usize,
    /// The number of locks in locks-contended, locks-shared and semaphore.
    #[arg(long, default_value_t = CONTENDED_NAMES, value_name = "N")]
    names: usize,
    /// Use an open loop with this many requests a second. Latency counts from each request's
    /// scheduled start.
    #[arg(long, value_name = "R")]
    rate: Option<f64>,
    /// Write the results to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
    /// Run each node in a container of this image, on a dedicated Docker network. The load
    /// generator runs on this machine.
    #[arg(long, value_name = "IMAGE", num_args = 0..=1, conflicts_with_all = ["tercetd", "volume"])]
    #[arg(default_missing_value = "tercet:latest")]
    docker: Option<String>,
}

/// Runs the command, and returns the number of violated guarantees.
pub(super) fn run(arguments: &RunArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let loads = loads(arguments)?;
    if arguments.servers.is_empty() {
        let runner = match &arguments.docker {
            _ if loads.iter().all(|it| it.scenario == Scenario::Floor) => Runner::Nothing,
            Some(image) => Runner::Docker(image),
            None if arguments.tls => Runner::Secure,
            None => Runner::Local,
        };
        let bench = Bench::start(&arguments.cluster, flags, runner, FLOOR_LENGTH)?;
        return measure(arguments, bench, loads).map(|report| report.violations_total);
    }
    loads.iter().try_for_each(|it| Existing::admit(it.scenario, arguments.via))?;
    let existing = Existing::find(&arguments.servers)?;
    let measured = measure(arguments, Bench::attach(&existing, flags), loads);
    let cleaned = existing.clean_up();
    match (measured, cleaned) {
        (Ok(report), Ok(())) => Ok(report.violations_total),
        (Ok(report), Err(failure)) if report.violations_total > 0 => {
            eprintln!("tercet-bench: {failure}");
            Ok(report.violations_total)
        }
        (Ok(_), Err(failure)) | (Err(failure), Ok(())) => Err(failure),
        (Err(first), Err(failure)) => {
            eprintln!("tercet-bench: {first}");
            Err(failure)
        }
    }
}

/// Builds a load configuration for each requested scenario. Fails if any configuration is invalid.
fn loads(arguments: &RunArguments) -> Result<Vec<LoadConfig>, Failure> {
    let cell = |it: &Scenario| {
        let connections = arguments.connections.unwrap_or(it.connections_usual());
        (*it, (connections, arguments.depth), arguments.payload)
    };
    let cells = if arguments.queues {
        QUEUES.to_vec()
    } else {
        arguments.scenario.iter().map(cell).collect()
    };
    let load = |(scenario, shape, payload_bytes)| {
        let config = LoadConfig {
            measure: Duration::from_secs_f64(arguments.seconds.clamp(0.01, 1e6)),
            warmup: Duration::from_secs_f64(arguments.warmup.clamp(0.0, 1e6)),
            payload_bytes,
            keys: arguments.keys,
            names: arguments.names,
            rate: arguments.rate,
            ..LoadConfig::new(scenario, shape)
        };
        let checked = config.check_via(arguments.via.of(scenario));
        checked.map(|()| config).map_err(|why| Failure::Load { scenario, why })
    };
    cells.into_iter().map(load).collect()
}

/// Runs the benchmark scenarios, prints a table of their results and writes the JSON report.
fn measure(
    arguments: &RunArguments,
    mut bench: Bench,
    loads: Vec<LoadConfig>,
) -> Result<Report, Failure> {
    bench.idle(IDLE_LENGTH);
    for config in loads {
        bench.load_via(arguments.via, config)?;
    }
    bench.print_roles();
    bench.record_usage();
    let report = bench.finish()?;
    println!("{}", table::render(&report));
    if let Some(path) = &arguments.json {
        write(path, &report.json())?;
    }
    Ok(report)
}
