//! `tercet-bench http`: the HTTP API under `wrk`, as paired ratios on one cluster.
//!
//! By default each round measures the load generator and HTTP back to back, and the side that goes first alternates. A soak
//! instead sustains locks or keyed writes, and compares them with short samples of plain HTTP puts in between.

use super::bench::{cluster_config, data_dir, interrupts};
use super::library::{Goal, Sample, measure, print_line, print_row, verdict};
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::load::clients::library::write_keys;
use crate::load::wrk::{self, Measured, Workload, Wrk};
use crate::load::{Access, LoadConfig};
use crate::report::grouped;
use crate::report::spread::Spread;
use crate::scenario::{PAYLOAD_BYTES, Scenario};
use clap::{Args, ValueEnum, value_parser};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

const CONNECTIONS: usize = 64;
/// The goal for a soaked workload's rate, as a share of the rate of puts.
const SOAK_RATIO_MIN: f64 = 0.8;
/// The length of a soaked workload's turn, as a multiple of a sample of puts.
const SOAK_TURN: u64 = 5;
const REPORT_EVERY: Duration = Duration::from_secs(60);

#[derive(Args, Debug)]
pub(super) struct HttpArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The number of times that each row is measured.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The length of each measurement. In a soak, a workload runs 5 times as long between 2 samples of puts.
    #[arg(long, default_value_t = 2, value_name = "T", value_parser = value_parser!(u64).range(1..=3_600))]
    seconds: u64,
    /// The number of keys.
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    keys: usize,
    /// Soak these workloads in turns, and report each minute [default: both]
    #[arg(long, value_enum, value_delimiter = ',', num_args = 0..=1, value_name = "W[,W]")]
    #[arg(default_missing_value = "locks,keyed", conflicts_with = "rounds")]
    soak: Vec<Soaked>,
    /// The length of the soak.
    #[arg(long, default_value_t = 600, value_name = "T", requires = "soak")]
    soak_seconds: u64,
}

#[derive(ValueEnum, Clone, Copy, Debug)]
enum Soaked {
    /// Acquire and release locks without a session. Each of the two counts as a request.
    Locks,
    /// Write cache entries, each with a new Idempotency-Key.
    Keyed,
}

/// A row that is measured on both sides.
struct Comparison {
    label: &'static str,
    scenario: Scenario,
    workload: Workload,
    connections: usize,
    goal: Goal,
}

#[rustfmt::skip]
const COMPARISONS: [Comparison; 3] = {
    use {Goal::*, Scenario::{CacheGet, CachePut}, Workload::{Get, Put}};
    [
        Comparison { label: "puts/s, 64 x 1", scenario: CachePut, workload: Put, connections: CONNECTIONS, goal: RateAtLeast(0.75) },
        Comparison { label: "gets/s, 64 x 1", scenario: CacheGet, workload: Get, connections: CONNECTIONS, goal: RateAtLeast(0.55) },
        Comparison { label: "put, one at a time, p50", scenario: CachePut, workload: Put, connections: 1, goal: LatencyAtMost(1.3) },
    ]
};

/// A cluster whose keys are written, and the means to load it.
struct Rig<'a> {
    arguments: &'a HttpArguments,
    cluster: Cluster,
    wrk: Wrk,
    interrupted: Arc<AtomicBool>,
}

/// Prints the results, and returns the number of violated guarantees. A failed request is an error; a missed goal is only reported.
pub(super) fn http(arguments: &HttpArguments) -> Result<u64, Failure> {
    let interrupted = interrupts();
    let failed = |why| Failure::Load { scenario: Scenario::CachePut, why };
    load_config(arguments, &COMPARISONS[0]).check().map_err(failed)?;
    let (config, _) = cluster_config(&arguments.cluster, &data_dir(&arguments.cluster)?);
    let cluster = Cluster::start(config)?;
    let addresses = cluster.addresses();
    // The generator checks the values that it reads, so each side has its own keys.
    let wire = Access { has_keys: true, ..Access::new(&addresses) };
    for access in [wire, Access { prefix: wrk::PREFIX, ..wire }] {
        write_keys(&access, arguments.keys, PAYLOAD_BYTES).map_err(failed)?;
    }
    let ports = cluster.nodes().iter().map(|node| node.http).collect();
    let wrk = Wrk::new(cluster.data_dir(), ports, arguments.keys)?;
    let rig = Rig { arguments, cluster, wrk, interrupted };
    // The first requests make the gateways connect and open their sessions.
    rig.run(Workload::Put, CONNECTIONS, 1)?;
    if arguments.soak.is_empty() { rig.pair(&wire) } else { rig.soak().map(|()| 0) }
}

fn load_config(arguments: &HttpArguments, row: &Comparison) -> LoadConfig {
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
        let mut samples = COMPARISONS.map(|_| Vec::new());
        for round in 0..self.arguments.rounds as usize {
            for (row, samples) in COMPARISONS.iter().zip(&mut samples) {
                let (config, cpu) = (load_config(self.arguments, row), || self.cpu_seconds());
                let mut pair = [Sample::default(); 2];
                for side in [round % 2, 1 - round % 2] {
                    pair[side] = match side {
                        0 => measure(&config, wire, row.goal, &cpu, &self.interrupted)?,
                        _ => self.measure_http(row)?,
                    };
                }
                samples.push(pair);
            }
            eprintln!("round {} of {}", round + 1, self.arguments.rounds);
        }
        print_line(["", "generator", "HTTP", "ratio", "range", "nodes' CPU us", "goal"]);
        for (row, samples) in COMPARISONS.iter().zip(&samples) {
            print_row(row.label, row.goal, samples);
        }
        Ok(samples.iter().flatten().flatten().map(|sample| sample.violations).sum())
    }

    fn measure_http(&self, row: &Comparison) -> Result<Sample, Failure> {
        let begun = self.cpu_seconds();
        let measured = self.run(row.workload, row.connections, self.arguments.seconds)?;
        let cpu_us = (self.cpu_seconds() - begun) * 1e6 / measured.requests as f64;
        let figure = match row.goal {
            Goal::LatencyAtMost(_) => measured.p50_us,
            Goal::RateAtLeast(_) => measured.rate(),
        };
        Ok(Sample { figure, cpu_us, violations: 0 })
    }

    fn soak(&self) -> Result<(), Failure> {
        let HttpArguments { soak, seconds, soak_seconds, .. } = self.arguments;
        let rate = |workload, seconds| self.run(workload, CONNECTIONS, seconds).map(|it| it.rate());
        // For each workload and turn since the last report: its rate, and that of the puts around it.
        let mut turns = vec![Vec::new(); soak.len()];
        let (begun, mut report_at) = (Instant::now(), REPORT_EVERY);
        let mut puts_before = rate(Workload::Put, *seconds)?;
        print_soak_line([
            "seconds",
            "workload",
            "requests/s",
            "puts/s",
            "ratio",
            "goal",
            "MB per node",
        ]);
        loop {
            for (soaked, turns) in soak.iter().zip(&mut turns) {
                let soaked = rate(soaked.workload(), SOAK_TURN * seconds)?;
                let puts_after = rate(Workload::Put, *seconds)?;
                turns.push((soaked, f64::midpoint(puts_before, puts_after)));
                puts_before = puts_after;
            }
            let elapsed = begun.elapsed();
            let is_over = elapsed.as_secs() >= *soak_seconds;
            if is_over || elapsed >= report_at {
                report_at += REPORT_EVERY;
                for (soaked, turns) in soak.iter().zip(&mut turns) {
                    self.report(elapsed, soaked.workload(), &std::mem::take(turns));
                }
            }
            if is_over {
                return Ok(());
            }
        }
    }

    /// Prints the medians of a workload's turns, and the nodes' anonymous resident memory.
    fn report(&self, elapsed: Duration, workload: Workload, turns: &[(f64, f64)]) {
        let median = |part: fn(&(f64, f64)) -> f64| Spread::of(turns.iter().map(part)).median;
        let ratio = median(|(soaked, puts)| soaked / puts);
        let weights = self.cluster.weights();
        let memory: Vec<_> =
            weights.iter().map(|it| grouped(it.rss_anon_bytes as f64 / 1e6)).collect();
        print_soak_line([
            &elapsed.as_secs().to_string(),
            workload.name(),
            &grouped(median(|(soaked, _)| *soaked)),
            &grouped(median(|(_, puts)| *puts)),
            &format!("{ratio:.2}"),
            &format!(">= {SOAK_RATIO_MIN} {}", verdict(ratio >= SOAK_RATIO_MIN)),
            &memory.join(" "),
        ]);
    }

    fn run(
        &self,
        workload: Workload,
        connections: usize,
        seconds: u64,
    ) -> Result<Measured, Failure> {
        let measured = self.wrk.run(workload, connections, seconds);
        // Ctrl-C reaches wrk too, which then ends early.
        if self.interrupted.load(Ordering::Relaxed) {
            Err(Failure::Interrupted)
        } else {
            Ok(measured?)
        }
    }

    fn cpu_seconds(&self) -> f64 {
        self.cluster.weights().iter().map(|node| node.cpu_seconds).sum()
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

fn print_soak_line([seconds, workload, rate, puts, ratio, goal, memory]: [&str; 7]) {
    println!("{seconds:>7}  {workload:<8} {rate:>10} {puts:>10} {ratio:>6}  {goal:<14} {memory}");
}
