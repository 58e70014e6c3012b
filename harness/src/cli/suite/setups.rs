//! The other clusters that `suite --full` measures: ten nodes, distant zones, and the two WAL
//! writers beside each other. Each differs from the suite's own cluster only in that respect.

use super::SuiteArguments;
use super::pace::{LONE, Length, PIPELINED, Pace, Shape};
use super::settle::settle;
use crate::chaos::ChaosError;
use crate::chaos::namespaces::{Impairment, Network};
use crate::cli::bench::{Bench, Runner};
use crate::cli::cluster::{WalChoice, create_data_dir};
use crate::cli::{ClusterArguments, Failure};
use crate::report::setups::SetupReport;
use crate::report::{ScenarioReport, service};
use crate::scenario::{PAYLOAD_BYTES, Scenario};
use node::storage::wal::trial::check_direct;
use std::path::Path;

const MANY_NODES: u32 = 10;
const ZONES: u32 = 3;
const ROUND_TRIPS_MS: [u32; 2] = [30, 80];

const LOADS: [(Scenario, Shape); 6] = [
    (Scenario::Locks, service::SHAPE),
    (Scenario::Topic, service::SHAPE),
    (Scenario::CachePut, LONE),
    (Scenario::CachePut, service::SHAPE),
    (Scenario::CachePut, PIPELINED),
    (Scenario::CacheGet, service::SHAPE),
];

/// The loads between distant zones. They have few connections, because the generator opens one
/// after the other, and each takes several round trips.
const DISTANT_LOADS: [(Scenario, Shape); 4] = [
    (Scenario::Locks, LONE),
    (Scenario::CachePut, LONE),
    (Scenario::CachePut, (6, 64)),
    (Scenario::CacheGet, LONE),
];
const DISTANT_LENGTH: Length = Length { warmup_ms: 300, measure_ms: 2_000 };
const DISTANT_KEYS: usize = 1_000;

/// A running cluster, and its results so far.
struct Setup {
    bench: Bench,
    report: SetupReport,
}

/// Measures each setup, and adds its results to `reports` as soon as it has them.
pub(super) fn measure(
    arguments: &SuiteArguments,
    pace: &Pace,
    reports: &mut Vec<SetupReport>,
) -> Result<(), Failure> {
    let dir = create_data_dir(arguments.cluster.node.data_dir.clone())?;
    let cluster = |subdir: &str, nodes| {
        let mut cluster = arguments.sized_for(nodes);
        cluster.node.data_dir = Some(dir.join(subdir));
        cluster
    };

    let name = format!("{MANY_NODES} nodes");
    let many = Setup::settled(&name, &cluster("many-nodes", MANY_NODES), pace)?;
    reports.extend(measure_in_turns(vec![many], &LOADS, pace)?);

    for round_trip_ms in ROUND_TRIPS_MS {
        let zones = cluster(&format!("zones-{round_trip_ms}"), ZONES);
        reports.extend(measure_zones(zones, round_trip_ms, pace)?);
    }

    let mut writers = Vec::new();
    for (wal, word) in [(WalChoice::Direct, "direct"), (WalChoice::Mapped, "mapped")] {
        let name = format!("{word} WAL");
        let mut cluster = cluster(word, arguments.cluster.nodes);
        cluster.node.wal = wal;
        match lack_of_writer(&cluster, &dir) {
            Some(why) => reports.push(not_run(name, why)),
            None => writers.push(Setup::settled(&name, &cluster, pace)?),
        }
    }
    reports.extend(measure_in_turns(writers, &LOADS, pace)?);

    // This fails, as it should, if the nodes' data was kept.
    let _ = std::fs::remove_dir(dir);
    Ok(())
}

impl Setup {
    fn start(
        name: &str,
        cluster: &ClusterArguments,
        runner: Runner,
        pace: &Pace,
    ) -> Result<Setup, Failure> {
        eprintln!("{name}");
        let mut bench = Bench::start(cluster, Vec::new(), runner, pace.floor)?;
        bench.write_keys(pace.keys, PAYLOAD_BYTES)?;
        Ok(Setup { bench, report: SetupReport { name: name.into(), ..SetupReport::default() } })
    }

    fn settled(name: &str, cluster: &ClusterArguments, pace: &Pace) -> Result<Setup, Failure> {
        let mut setup = Setup::start(name, cluster, Runner::Local, pace)?;
        setup.report.settling = Some(settle(&mut setup.bench, pace)?);
        Ok(setup)
    }

    fn finish(mut self) -> Result<SetupReport, Failure> {
        self.bench.record_usage();
        let report = self.bench.finish()?;
        Ok(SetupReport {
            cluster: Some(report.cluster),
            scenarios: report.scenarios,
            ..self.report
        })
    }
}

/// Measures the loads in rounds, in which the setups take turns, and then stops the setups.
fn measure_in_turns(
    mut setups: Vec<Setup>,
    loads: &[(Scenario, Shape)],
    pace: &Pace,
) -> Result<Vec<SetupReport>, Failure> {
    let mut measured = vec![vec![Vec::new(); loads.len()]; setups.len()];
    for round in 0..pace.rounds {
        for (row, &(scenario, shape)) in loads.iter().enumerate() {
            let load = pace.load(scenario, shape, pace.row);
            for side in paired::order(round, setups.len()) {
                measured[side][row].push(setups[side].bench.measure_latency(&load)?);
            }
        }
    }

    for (setup, rows) in setups.iter_mut().zip(&measured) {
        setup.bench.scenarios.extend(rows.iter().map(|rounds| ScenarioReport::of_rounds(rounds)));
    }
    setups.into_iter().map(Setup::finish).collect()
}

/// Measures nodes with a round-trip time between each two of them.
fn measure_zones(
    mut cluster: ClusterArguments,
    round_trip_ms: u32,
    pace: &Pace,
) -> Result<Vec<SetupReport>, Failure> {
    let name = format!("zones {round_trip_ms} ms apart");
    let pace = Pace { row: DISTANT_LENGTH, keys: DISTANT_KEYS, ..*pace };

    // These are the timeouts that the manual advises: 10 to 20 round trips.
    let flags = &mut cluster.node.node_flag;
    if !flags.iter().any(|flag| flag.starts_with("--election-timeout")) {
        flags.push(format!("--election-timeout-min-ms={}", 10 * round_trip_ms));
        flags.push(format!("--election-timeout-max-ms={}", 20 * round_trip_ms));
    }

    let measure = || {
        let network = match distant_network(round_trip_ms) {
            Ok(network) => network,
            Err(why) => {
                let needs = "delaying packets needs root, ip, nft, vde_switch and wirefilter";
                return Ok(vec![not_run(name, format!("{needs}. {why}"))]);
            }
        };
        let setup = Setup::start(&name, &cluster, Runner::At(&network.homes()), &pace)?;
        measure_in_turns(vec![setup], &DISTANT_LOADS, &pace)
    };

    // The thread that creates the network stays in it for good.
    let joined = std::thread::scope(|scope| scope.spawn(measure).join());
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn distant_network(round_trip_ms: u32) -> Result<Network, ChaosError> {
    let mut network = Network::make_isolated(ZONES)?;
    let delay_ms = f64::from(round_trip_ms) / 2.0;
    network.impair(Impairment { delay_ms, jitter_ms: 0.0, loss_percent: 0.0 })?;
    Ok(network)
}

/// Returns the reason that a cluster cannot use its WAL writer under `dir`.
fn lack_of_writer(cluster: &ClusterArguments, dir: &Path) -> Option<String> {
    // A volume has ext4, which supports both writers.
    if cluster.node.wal != WalChoice::Direct || cluster.node.volume.is_some() {
        return None;
    }
    let why = check_direct(dir).err()?;
    Some(format!("the file system of {} has no direct I/O: {why}", dir.display()))
}

fn not_run(name: String, why: String) -> SetupReport {
    eprintln!("{name}: NOT RUN: {why}");
    SetupReport { name, not_run: Some(why), ..SetupReport::default() }
}
