//! `tercet-bench suite`: what `make bench` runs.
//!
//! One cluster serves all scenarios, one after the other, as a cluster in use would: so the last of
//! them meets a journal that was reused many times, and its size, a node's memory and its start
//! after all that can be told.

use super::bench::{Bench, Runner, write};
use super::{Failure, SuiteArguments};
use crate::load::{LoadConfig, Owners};
use crate::report::{ScenarioReport, markdown, picture, table};
use crate::scenario::{CONTENDED_NAMES, PAYLOAD_BYTES, Scenario};
use std::time::Duration;

const KEYS: usize = 100_000;
const KEYS_QUICK: usize = 20_000;

/// Connections and depth, what is measured there, and on how many locks where everybody wants the same.
const SHAPES: [(usize, usize, &[Scenario], usize); 5] = [
    (64, 1, &FULL, CONTENDED_NAMES),
    (64, 1, &[Scenario::LocksContended], 1),
    (64, 16, &FULL, CONTENDED_NAMES),
    (64, 16, &[Scenario::LocksContended], 1),
    (1, 1, &ALONE, CONTENDED_NAMES),
];

/// What clients load, how many of them and with how many threads each, and writes a second in an open loop.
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
const WARMUP_BY_CLIENTS: Duration = Duration::from_millis(500);
const MEASURE_BY_CLIENTS: Duration = Duration::from_millis(2_000);

/// A scenario, its connections and depth, and the bytes of a payload.
pub(super) type Cell = (Scenario, (usize, usize), usize);

/// What is measured of queues. [`SHAPES`] has the first one too. What leaves the nodes most to clear away is last.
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

const ALONE: [Scenario; 4] =
    [Scenario::Locks, Scenario::Queue, Scenario::CachePut, Scenario::CacheGet];

const FULL: [Scenario; 11] = [
    Scenario::Locks,
    Scenario::LocksContended,
    Scenario::LocksShared,
    Scenario::Semaphore,
    Scenario::Multilock,
    Scenario::Deadlock,
    Scenario::Queue,
    Scenario::CachePut,
    Scenario::CacheGet,
    Scenario::CacheMixed,
    Scenario::Mixed,
];

/// How long everything takes.
struct Pace {
    warmup_first: Duration,
    warmup: Duration,
    measure: Duration,
    floor: Duration,
    idle: Duration,
    keys: usize,
    by_clients: &'static [ByClients],
    queues: &'static [Cell],
}

const FULL_PACE: Pace = Pace {
    warmup_first: Duration::from_millis(3_000),
    warmup: Duration::from_millis(1_500),
    measure: Duration::from_millis(5_500),
    floor: Duration::from_millis(700),
    idle: Duration::from_millis(3_000),
    keys: KEYS,
    by_clients: &BY_CLIENTS,
    queues: QUEUES.split_at(1).1,
};

const QUICK_PACE: Pace = Pace {
    warmup_first: Duration::from_millis(1_000),
    warmup: Duration::from_millis(250),
    measure: Duration::from_millis(750),
    floor: Duration::from_millis(150),
    idle: Duration::from_millis(1_000),
    keys: KEYS_QUICK,
    // They would take too long.
    by_clients: &[],
    queues: &[],
};

/// Runs it. Gives the number of broken promises.
pub(super) fn suite(arguments: &SuiteArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let pace = if arguments.quick { QUICK_PACE } else { FULL_PACE };
    let mut bench = Bench::start(&arguments.cluster, flags, Runner::Local, pace.floor)?;
    bench.idle(pace.idle);
    let mut warmup = pace.warmup_first;
    for (connections, depth, scenarios, names) in SHAPES {
        for scenario in scenarios.iter().copied() {
            let shape = (connections, depth);
            bench.load(LoadConfig { warmup, names, ..load_config(&pace, scenario, shape) })?;
            warmup = pace.warmup;
        }
    }
    // Before the clients come, as it was when there were no such loads: so reports can be compared.
    bench.weigh();
    for (scenario, shape, rate) in pace.by_clients.iter().copied() {
        let (warmup, measure) = (WARMUP_BY_CLIENTS, MEASURE_BY_CLIENTS);
        bench.load(LoadConfig { warmup, measure, rate, ..load_config(&pace, scenario, shape) })?;
    }
    for (scenario, shape, payload_bytes) in pace.queues.iter().copied() {
        bench.load(LoadConfig { payload_bytes, ..load_config(&pace, scenario, shape) })?;
    }
    bench.restart()?;
    if arguments.quick {
        bench.notes.push("measured with --quick: short, so the figures are coarse".into());
    }
    bench.notes.push(format!(
        "closed loop, {PAYLOAD_BYTES}-byte payloads, {} keys; one cluster for all scenarios, one after \
         the other; warm-up {:.1} s, the first {:.1} s",
        pace.keys,
        pace.warmup.as_secs_f64(),
        pace.warmup_first.as_secs_f64()
    ));
    if !pace.by_clients.is_empty() {
        bench.notes.push(format!(
            "near-cache, invalidation and watch: clients with their own threads, after the nodes were weighed; warm-up {:.1} s",
            WARMUP_BY_CLIENTS.as_secs_f64()
        ));
    }
    let report = bench.finish()?;
    let svg = arguments.out.join("latency.svg");
    write(&arguments.out.join("report.json"), &report.json())?;
    write(&arguments.out.join("report.md"), &markdown::render(&report, Some("latency.svg")))?;
    let drawn: Vec<ScenarioReport> = report
        .scenarios
        .iter()
        .filter(|it| (it.connections, it.depth) == (64, 1) && it.floor.is_some())
        .cloned()
        .collect();
    picture::draw(&svg, &drawn).map_err(Failure::Picture)?;
    println!("{}", table::render(&report));
    println!("{}", summary(&report.cluster));
    println!("written: {}/report.json report.md latency.svg", arguments.out.display());
    Ok(report.violations_total)
}

fn load_config(
    pace: &Pace,
    scenario: Scenario,
    (connections, depth): (usize, usize),
) -> LoadConfig {
    LoadConfig {
        scenario,
        connections,
        depth,
        measure: pace.measure,
        warmup: pace.warmup,
        payload_bytes: PAYLOAD_BYTES,
        keys: pace.keys,
        names: CONTENDED_NAMES,
        owners: Owners::Sessions,
        rate: None,
        cpus: Vec::new(),
        seed: 0,
        patience: Default::default(),
    }
}

/// What the nodes took, in one line.
fn summary(cluster: &crate::report::ClusterReport) -> String {
    let mib = |bytes: &[u64]| bytes.iter().sum::<u64>() as f64 / f64::from(1 << 20);
    let most = |ms: &[f64]| ms.iter().copied().fold(0.0, f64::max);
    let wal = cluster.wal_bytes.iter().copied().max().unwrap_or(0) as f64 / f64::from(1 << 20);
    format!(
        "nodes: ready in {:.0} ms, after everything again in {:.0} ms; anonymous memory {:.0} MiB \
         idle, {:.0} MiB after, all together; idle CPU {:.1} % of one, all together; largest \
         journal {wal:.0} MiB",
        most(&cluster.startup_ms),
        cluster.restart_after_ms.unwrap_or_default(),
        mib(&cluster.idle_rss_anon_bytes),
        mib(&cluster.rss_anon_bytes),
        cluster.idle_cpu_percent.iter().sum::<f64>(),
    )
}
