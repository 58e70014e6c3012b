//! `tercet-bench suite`, which `make bench` runs. One cluster serves all of these steps:
//!
//! 1. Each round measures every row of the results table, with its floor (the hardware's limit).
//!    The round then measures put latency in an open loop, at increasing request rates.
//! 2. With `--full`, each scenario that is not in the table runs once.
//! 3. Leaders are killed, to measure elections.
//!
//! The table shows the medians of the rounds. Rounds spread each row's measurements over time, so a
//! slow minute on the host affects all rows alike.

use super::bench::{Bench, Runner, write};
use super::{ClusterArguments, Failure};
use crate::load::{LoadConfig, Via};
use crate::report::sweep::{SHARES, Sweep, SweepRound};
use crate::report::{Report, ScenarioReport, html, picture, service, table};
use crate::scenario::{CONTENDED_NAMES, PAYLOAD_BYTES, Scenario};
use clap::Args;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The number of connections, and of requests in flight per connection.
type Shape = (usize, usize);

const LONE: Shape = (1, 1);
const PIPELINED: Shape = (64, 16);

/// The variants in which each service is measured: an interface, with a connection count and
/// pipeline depth.
const VARIANTS: [(Via, Shape); 5] = [
    (Via::Wire, LONE),
    (Via::Wire, service::SHAPE),
    (Via::Wire, PIPELINED),
    (Via::Library, service::SHAPE),
    (Via::Http, service::SHAPE),
];

/// The loads that `--full` runs with the load generator. Each entry has the connections and depth,
/// the scenarios to run with them, and the number of contended locks.
const SHAPES: [(Shape, &[Scenario], usize); 4] = [
    ((64, 1), &FURTHER, CONTENDED_NAMES),
    ((64, 1), &[Scenario::LocksContended], 1),
    (PIPELINED, &FURTHER, CONTENDED_NAMES),
    (PIPELINED, &[Scenario::LocksContended], 1),
];

/// A load for the client library: the scenario, the numbers of clients and of threads per client,
/// and the write rate if the load is open-loop.
type ByClients = (Scenario, (usize, usize), Option<f64>);

const BY_CLIENTS: [ByClients; 8] = [
    (Scenario::Http, (64, 1), None),
    (Scenario::NearCache, (16, 1), None),
    (Scenario::NearCache, (1, 16), None),
    (Scenario::Invalidation, (1, 1), None),
    (Scenario::Invalidation, (64, 1), None),
    (Scenario::Invalidation, (1_000, 1), None),
    (Scenario::Watch, (16, 1), None),
    (Scenario::Watch, (16, 1), Some(2_000.0)),
];

/// One benchmark case: a scenario, its connection count and pipeline depth, and the payload size in
/// bytes.
pub(super) type Cell = (Scenario, (usize, usize), usize);

/// The queue loads, in the order in which they run. The first also appears in the main results
/// table. The last one leaves the largest backlog, whose deletion would disturb any load after it.
pub(super) const QUEUES: [Cell; 8] = [
    (Scenario::Queue, (64, 16), PAYLOAD_BYTES),
    (Scenario::QueuePushDelivery, (2, 1), PAYLOAD_BYTES),
    (Scenario::QueueFair, (16, 1), PAYLOAD_BYTES),
    (Scenario::Queue, (64, 16), 1_024),
    (Scenario::QueuePriority, (64, 16), PAYLOAD_BYTES),
    (Scenario::QueueGroups, (64, 16), PAYLOAD_BYTES),
    (Scenario::QueueBatch, (64, 16), PAYLOAD_BYTES),
    (Scenario::QueuePush, (64, 16), PAYLOAD_BYTES),
];

/// The scenarios that `--full` adds. They run with 64 connections, at pipeline depths 1 and 16.
const FURTHER: [Scenario; 7] = [
    Scenario::LocksContended,
    Scenario::LocksShared,
    Scenario::Semaphore,
    Scenario::Multilock,
    Scenario::Deadlock,
    Scenario::CacheMixed,
    Scenario::Mixed,
];

/// The durations of one load's warm-up and measurement, in milliseconds.
#[derive(Clone, Copy)]
struct Length(u64, u64);

/// The durations and sizes that determine how long the suite runs.
struct Pace {
    /// The number of rounds, which is also the number of times that a leader is killed.
    rounds: usize,
    row: Length,
    sweep: Length,
    /// The duration of each baseline measurement of the hardware: a network echo or a disk append.
    floor: Duration,
    idle: Duration,
    keys: usize,
}

const DEFAULT_PACE: Pace = Pace {
    rounds: 3,
    row: Length(250, 900),
    sweep: Length(150, 600),
    floor: Duration::from_millis(150),
    idle: Duration::from_millis(1_000),
    keys: 100_000,
};

const QUICK_PACE: Pace = Pace {
    rounds: 1,
    row: Length(200, 500),
    sweep: Length(100, 400),
    floor: Duration::from_millis(100),
    idle: Duration::from_millis(500),
    keys: 20_000,
};

/// The durations of the extra loads and hardware baseline measurements that `--full` runs.
const FURTHER_LENGTH: Length = Length(1_500, 5_500);
const BY_CLIENTS_LENGTH: Length = Length(500, 2_000);
const FURTHER_FLOOR: Duration = Duration::from_millis(700);

#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub(super) struct SuiteArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// Run 1 short round instead of 3 rounds, which takes under 40 seconds instead of about 2
    /// minutes.
    #[arg(long)]
    quick: bool,
    /// Also measure every other scenario once, which takes about 5 more minutes.
    #[arg(long, conflicts_with = "quick")]
    full: bool,
    /// The directory for report.html, report.json and offered-load.svg.
    #[arg(long, default_value = "target/bench-reports", value_name = "DIR")]
    out: PathBuf,
}

/// Runs the suite, and returns the number of violated guarantees.
pub(super) fn suite(arguments: &SuiteArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let pace = if arguments.quick { QUICK_PACE } else { DEFAULT_PACE };
    let mut bench = Bench::start(&arguments.cluster, flags, Runner::Local, pace.floor)?;
    bench.idle(pace.idle);
    bench.write_keys(pace.keys, PAYLOAD_BYTES)?;
    let sweep = measure_rounds(&mut bench, &pace)?;
    bench.report.rss_anon_bytes_max = Some(bench.memory_bytes_max);
    bench.record_usage();
    if arguments.full {
        measure_further(&mut bench, &pace)?;
    }
    eprintln!("killing leaders");
    (0..pace.rounds).try_for_each(|_| bench.kill_leader())?;
    let Length(warmup_ms, measure_ms) = pace.row;
    bench.notes.push(format!(
        "{PAYLOAD_BYTES}-byte payloads and {} keys, on one cluster. Rounds: {}, in which each row was warmed up for \
         {warmup_ms} ms and measured for {measure_ms} ms.",
        pace.keys, pace.rounds
    ));
    let mut report = bench.finish()?;
    report.violations_total += sweep.points.iter().map(|it| it.violations_total).sum::<u64>();
    report.sweep = Some(sweep);
    report.service_levels = service::judge(&report);
    println!("{}", table::render(&report));
    write_files(&report, &arguments.out)?;
    let missed = report.service_levels.iter().filter(|it| !it.met);
    let missed: Vec<String> = missed.map(|it| format!("{} ({})", it.target, it.measured)).collect();
    if report.violations_total == 0 && !missed.is_empty() {
        return Err(Failure::Missed(missed.join("; ")));
    }
    Ok(report.violations_total)
}

/// Returns the rows of the table, in the order in which they are measured and shown.
fn rows() -> Vec<(Scenario, Via, Shape)> {
    let mut rows = Vec::new();
    for scenario in service::SERVICES {
        rows.extend(VARIANTS.map(|(via, shape)| (scenario, via, shape)));
        if scenario == Scenario::Topic {
            rows.push((Scenario::TopicSend, Via::Wire, service::SHAPE));
            rows.push((Scenario::Queue, Via::Wire, PIPELINED));
        }
    }
    rows
}

/// Measures all rounds, and adds the results table's rows to the report. Returns the put latencies
/// that were measured in an open loop at increasing request rates.
fn measure_rounds(bench: &mut Bench, pace: &Pace) -> Result<Sweep, Failure> {
    let rows = rows();
    let mut measured = vec![Vec::new(); rows.len()];
    let mut sweeps = Vec::new();
    for round in 1..=pace.rounds {
        eprintln!("round {round} of {}", pace.rounds);
        bench.reset_floors(pace.floor);
        for ((scenario, via, shape), measured) in rows.iter().copied().zip(&mut measured) {
            measured.push(bench.measure(via, load_config(pace, scenario, shape, pace.row))?);
        }
        let lone = rows.iter().position(|row| *row == (Scenario::CachePut, Via::Wire, LONE));
        let lone_p50_us =
            measured[lone.expect("the table has lone puts")][round - 1].latency_us.p50;
        let config = || load_config(pace, Scenario::CachePut, PIPELINED, pace.sweep);
        let saturation_per_s =
            bench.measure_latency(&LoadConfig { depth: 1, ..config() })?.ops_per_s;
        let mut points = Vec::new();
        for share in SHARES {
            let rate = Some((share * saturation_per_s).max(1.0));
            points.push(bench.measure_latency(&LoadConfig { rate, ..config() })?);
        }
        sweeps.push(SweepRound { lone_p50_us, saturation_per_s, points });
    }
    bench.scenarios.extend(measured.iter().map(|rounds| ScenarioReport::of_rounds(rounds)));
    Ok(Sweep::of(&sweeps))
}

/// Measures the scenarios that are not in the report's main table.
fn measure_further(bench: &mut Bench, pace: &Pace) -> Result<(), Failure> {
    bench.reset_floors(FURTHER_FLOOR);
    for (shape, scenarios, names) in SHAPES {
        for scenario in scenarios.iter().copied() {
            bench
                .load(LoadConfig { names, ..load_config(pace, scenario, shape, FURTHER_LENGTH) })?;
        }
    }
    // Record the nodes' resource usage now, so that it covers only the generator's loads with
    // 128-byte payloads.
    bench.record_usage();
    for (scenario, shape, rate) in BY_CLIENTS {
        bench.load(LoadConfig { rate, ..load_config(pace, scenario, shape, BY_CLIENTS_LENGTH) })?;
    }
    for (scenario, shape, payload_bytes) in QUEUES[1..].iter().copied() {
        let config = load_config(pace, scenario, shape, FURTHER_LENGTH);
        bench.load(LoadConfig { payload_bytes, ..config })?;
    }
    Ok(())
}

fn load_config(pace: &Pace, scenario: Scenario, shape: Shape, length: Length) -> LoadConfig {
    let (warmup, measure) = (Duration::from_millis(length.0), Duration::from_millis(length.1));
    LoadConfig { warmup, measure, keys: pace.keys, ..LoadConfig::new(scenario, shape) }
}

fn write_files(report: &Report, out: &Path) -> Result<(), Failure> {
    let page = out.join("report.html");
    write(&out.join("report.json"), &report.json())?;
    write(&page, &html::render(report).map_err(Failure::Picture)?)?;
    if let Some(sweep) = &report.sweep {
        let svg = picture::offered_load(sweep).map_err(Failure::Picture)?;
        write(&out.join("offered-load.svg"), &svg)?;
    }
    println!(
        "\nOpen the report in a browser: {}",
        std::path::absolute(&page).unwrap_or(page).display()
    );
    Ok(())
}
