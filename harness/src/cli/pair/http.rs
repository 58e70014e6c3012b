//! `tercet-bench http`: loads the HTTP API with `wrk`, and reports its speed relative to a baseline
//! on the same cluster.
//!
//! By default, the baseline is the load generator on the binary protocol, and the two run in
//! alternating rounds.
//!
//! With `--soak`, `wrk` sends lock requests or writes with idempotency keys for a long time. The
//! baseline is then short samples of plain HTTP puts, taken at intervals.
//!
//! A failed request fails the run.

use super::{NODES_CPU, Sampler, cpu_seconds, rounds};
use crate::cli::cluster::{cluster_config, data_dir};
use crate::cli::units;
use crate::cli::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::load::clients::library::write_keys;
use crate::load::wrk::{self, Measured, Workload, Wrk};
use crate::load::{Access, LoadConfig};
use crate::report::{grouped, ratios};
use crate::scenario::{PAYLOAD_BYTES, Scenario};
use clap::{Args, ValueEnum, value_parser};
use paired::{Comparison, Goal, Sample};
use std::time::{Duration, Instant};

const CONNECTIONS: usize = 64;
/// The minimum rate of a workload in a soak test, as a fraction of the baseline rate of puts.
const SOAK_GOAL: Goal = Goal::RateAtLeast(0.8);
/// The length of one workload run in a soak test, as a multiple of the length of a baseline sample
/// of puts. Runs and baseline samples alternate.
const SOAK_TURN: u64 = 5;
const REPORT_EVERY: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub(in crate::cli) struct HttpArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The number of times that each row of the result table is measured.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The length of each measurement. In a soak test, a workload runs for 5 times this length
    /// between two baseline samples of puts.
    #[arg(long, default_value_t = 2, value_name = "T", value_parser = units::within(units::whole_seconds, 1..=3_600))]
    seconds: u64,
    /// The number of keys.
    #[arg(long, default_value_t = 100_000, value_name = "N", value_parser = units::count::<usize>)]
    keys: usize,
    /// Run a soak test that alternates between these workloads, and report each minute [default:
    /// both]
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..=1, value_name = "W[,W]")]
    #[arg(default_missing_value = "locks,keyed", conflicts_with = "rounds")]
    soak: Vec<Soaked>,
    /// The length of the soak test, in seconds.
    #[arg(long, default_value_t = 600, value_name = "T", requires = "soak", value_parser = units::whole_seconds)]
    soak_seconds: u64,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Soaked {
    /// Acquire and release locks without a session. An acquire and a release each count as one
    /// request.
    Locks,
    /// Write cache entries, each with a new Idempotency-Key.
    Keyed,
}

/// A workload that is measured both with the load generator and over HTTP.
struct Case {
    label: &'static str,
    scenario: Scenario,
    workload: Workload,
    connections: usize,
    goal: Goal,
}

#[rustfmt::skip]
const CASES: [Case; 3] = {
    use {Goal::*, Scenario::{CacheGet, CachePut}, Workload::{Get, Put}};
    [
        Case { label: "puts/s, 64 x 1", scenario: CachePut, workload: Put, connections: CONNECTIONS, goal: RateAtLeast(0.75) },
        Case { label: "gets/s, 64 x 1", scenario: CacheGet, workload: Get, connections: CONNECTIONS, goal: RateAtLeast(0.55) },
        Case { label: "put, one at a time, p50 us", scenario: CachePut, workload: Put, connections: 1, goal: LatencyAtMost(1.3) },
    ]
};

/// A cluster with preloaded keys, and the `wrk` runner that sends it requests.
struct Rig<'a> {
    arguments: &'a HttpArguments,
    cluster: Cluster,
    wrk: Wrk,
    sampler: Sampler,
}

pub(in crate::cli) fn http(arguments: &HttpArguments) -> Result<u64, Failure> {
    let sampler = Sampler::new();
    let failed = |why| Failure::Load { scenario: Scenario::CachePut, why };
    load_config(arguments, &CASES[0]).check().map_err(failed)?;
    let (config, _) = cluster_config(&arguments.cluster, &data_dir(&arguments.cluster)?);
    let cluster = Cluster::start(config)?;
    let addresses = cluster.addresses();
    // Preload separate keys for the generator and for `wrk`, because the generator checks the
    // values that it reads.
    let wire = Access { has_keys: true, ..Access::new(&addresses) };
    for access in [wire, Access { prefix: wrk::PREFIX, ..wire }] {
        write_keys(&access, arguments.keys, PAYLOAD_BYTES).map_err(failed)?;
    }
    let ports = cluster.nodes().iter().map(|node| node.http).collect();
    let wrk = Wrk::new(cluster.data_dir(), ports, arguments.keys)?;
    let rig = Rig { arguments, cluster, wrk, sampler };
    // Warm up, so that the gateways connect and open their sessions before the measurement.
    rig.run(Workload::Put, CONNECTIONS, 1)?;
    if arguments.soak.is_empty() { rig.pair(&wire) } else { rig.soak().map(|()| 0) }
}

fn load_config(arguments: &HttpArguments, row: &Case) -> LoadConfig {
    let (measure, keys) = (Duration::from_secs(arguments.seconds), arguments.keys);
    LoadConfig {
        measure,
        warmup: measure / 4,
        keys,
        ..LoadConfig::new(row.scenario, (row.connections, 1))
    }
}

impl Rig<'_> {
    fn pair(&self, wire: &Access<'_>) -> Result<u64, Failure> {
        let new = |row: Case| Comparison::new(row.label, "generator").with("HTTP", Some(row.goal));
        let (mut table, cpu) = (CASES.map(new), || cpu_seconds(&self.cluster));
        for _ in rounds(self.arguments.rounds) {
            for (row, comparison) in CASES.iter().zip(&mut table) {
                let config = load_config(self.arguments, row);
                comparison.round(|side| match side {
                    0 => self.sampler.load(&config, wire, Some(row.goal), &cpu),
                    _ => self.measure_http(row),
                })?;
            }
        }
        println!("{}", ratios::render(&table, &[NODES_CPU]));
        Ok(self.sampler.violations())
    }

    fn measure_http(&self, row: &Case) -> Result<Sample, Failure> {
        let begun = cpu_seconds(&self.cluster);
        let measured = self.run(row.workload, row.connections, self.arguments.seconds)?;
        let cpu_us = (cpu_seconds(&self.cluster) - begun) * 1e6 / measured.requests as f64;
        let figure = match row.goal {
            Goal::LatencyAtMost(_) => measured.p50_us,
            Goal::RateAtLeast(_) => measured.rate(),
        };
        Ok(vec![figure, cpu_us])
    }

    fn soak(&self) -> Result<(), Failure> {
        let HttpArguments { soak, seconds, soak_seconds, .. } = self.arguments;
        let rate = |workload, seconds| self.run(workload, CONNECTIONS, seconds).map(|it| it.rate());
        let new = |soaked: &Soaked| {
            Comparison::new("requests/s", "put").with(soaked.workload().name(), Some(SOAK_GOAL))
        };
        let mut table: Vec<_> = soak.iter().map(new).collect();
        let (begun, mut report_at) = (Instant::now(), REPORT_EVERY);
        let mut puts_before = rate(Workload::Put, *seconds)?;
        loop {
            for (soaked, comparison) in soak.iter().zip(&mut table) {
                let soaked = rate(soaked.workload(), SOAK_TURN * seconds)?;
                let puts_after = rate(Workload::Put, *seconds)?;
                comparison.record(vec![vec![f64::midpoint(puts_before, puts_after)], vec![soaked]]);
                puts_before = puts_after;
            }
            let elapsed = begun.elapsed();
            let is_over = elapsed.as_secs() >= *soak_seconds;
            if is_over || elapsed >= report_at {
                report_at += REPORT_EVERY;
                self.report(elapsed, &table);
                table = soak.iter().map(new).collect();
            }
            if is_over {
                return Ok(());
            }
        }
    }

    /// Prints the nodes' anonymous resident memory, and the results of the rounds since the last
    /// report.
    fn report(&self, elapsed: Duration, table: &[Comparison]) {
        let usages = self.cluster.usages();
        let memory: Vec<_> =
            usages.iter().map(|it| grouped(it.rss_anon_bytes as f64 / 1e6)).collect();
        println!("After {} s, the nodes use {} MB.", elapsed.as_secs(), memory.join(" + "));
        println!("{}", ratios::render(table, &[]));
    }

    fn run(
        &self,
        workload: Workload,
        connections: usize,
        seconds: u64,
    ) -> Result<Measured, Failure> {
        let measured = self.wrk.run(workload, connections, seconds);
        // Check for Ctrl-C before using the result, because the signal also makes `wrk` end early.
        self.sampler.check_interrupt()?;
        Ok(measured?)
    }
}

impl Soaked {
    fn workload(self) -> Workload {
        match self {
            Soaked::Locks => Workload::Locks,
            Soaked::Keyed => Workload::Keyed,
        }
    }
}
