//! `tercet-bench library`: the Rust library against the load generator, as paired ratios on one cluster.
//!
//! A machine's speed changes from minute to minute. Each round therefore measures both sides of a row back to back, and the
//! side that goes first alternates. The result is the median of the rounds' ratios.

use super::bench::{cluster_config, data_dir, interrupts};
use super::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::cluster::weigh::Weight;
use crate::load::clients::library::{threads_added, write_keys};
use crate::load::{self, Access, Go, LoadConfig, Progress, Via};
use crate::report::spread::Spread;
use crate::report::{Latency, grouped};
use crate::scenario::{PAYLOAD_BYTES, Scenario};
use clap::{Args, ValueEnum};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// The goal for the number of threads that a client adds to its process.
const THREADS_MAX: usize = 2;

#[derive(Args, Debug)]
pub(super) struct LibraryArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The rows to measure [default: all]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "ROW[,ROW...]")]
    rows: Vec<Row>,
    /// The number of times that each row is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The length of each measurement. A warm-up of a third of that comes first.
    #[arg(long, default_value_t = 1.0, value_name = "T")]
    seconds: f64,
    /// The number of keys.
    #[arg(long, default_value_t = 100_000, value_name = "N")]
    keys: usize,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Row {
    /// The p50 of blocking gets, one at a time.
    GetOne,
    /// The p50 of blocking puts, one at a time.
    PutOne,
    /// Gets a second, with 1,024 futures in flight on one thread; the generator runs 64 x 16.
    GetAsync,
    /// The same for puts.
    PutAsync,
    /// Gets a second from 64 blocking threads that share a client; the generator runs 64 x 1.
    GetThreads,
    /// The same for puts.
    PutThreads,
    /// The number of threads that a client adds to its process; try it with --cores 16.
    Threads,
}

/// A row that is measured on both sides.
struct Comparison {
    row: Row,
    label: &'static str,
    scenario: Scenario,
    /// Connections and depth of the generator, then threads and futures per thread of the library.
    shapes: [(usize, usize); 2],
    goal: Goal,
}

/// A bound on the ratio to the generator.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    LatencyAtMost(f64),
    RateAtLeast(f64),
}

/// One measurement of one side.
#[derive(Clone, Copy, Default)]
pub(super) struct Sample {
    /// The p50 in microseconds, or operations a second, as the row's goal demands.
    pub figure: f64,
    /// The CPU time per operation, in microseconds.
    pub cpu_us: f64,
    pub violations: u64,
}

const SIDES: [Via; 2] = [Via::Wire, Via::Library];

#[rustfmt::skip]
const COMPARISONS: [Comparison; 6] = {
    use {Goal::*, Row::*, Scenario::{CacheGet as Get, CachePut as Put}};
    let (one, open, threads) = ([(1, 1); 2], [(64, 16), (1, 1_024)], [(64, 1); 2]);
    [
        Comparison { row: GetOne, label: "get, one at a time, p50", scenario: Get, shapes: one, goal: LatencyAtMost(1.5) },
        Comparison { row: PutOne, label: "put, one at a time, p50", scenario: Put, shapes: one, goal: LatencyAtMost(1.1) },
        Comparison { row: GetAsync, label: "gets/s, 1,024 open", scenario: Get, shapes: open, goal: RateAtLeast(0.7) },
        Comparison { row: PutAsync, label: "puts/s, 1,024 open", scenario: Put, shapes: open, goal: RateAtLeast(0.9) },
        Comparison { row: GetThreads, label: "gets/s, 64 threads", scenario: Get, shapes: threads, goal: RateAtLeast(0.9) },
        Comparison { row: PutThreads, label: "puts/s, 64 threads", scenario: Put, shapes: threads, goal: RateAtLeast(0.9) },
    ]
};

/// Prints the table, and returns the number of violated guarantees. A missed goal is only reported.
pub(super) fn library(arguments: &LibraryArguments) -> Result<u64, Failure> {
    let interrupted = interrupts();
    let is_wanted = |row: Row| arguments.rows.is_empty() || arguments.rows.contains(&row);
    let rows: Vec<_> = COMPARISONS.iter().filter(|it| is_wanted(it.row)).collect();
    let failed = |why| Failure::Load { scenario: Scenario::CachePut, why };
    load_config(arguments, Scenario::CachePut, (1, 1)).check().map_err(failed)?;
    let (config, _) = cluster_config(&arguments.cluster, &data_dir(&arguments.cluster)?);
    let cluster = Cluster::start(config)?;
    let addresses = cluster.addresses();
    let access = Access { has_keys: true, ..Access::new(&addresses) };
    let threads = is_wanted(Row::Threads).then(|| threads_added(&access));
    let threads = threads.transpose().map_err(failed)?;
    write_keys(&access, arguments.keys, PAYLOAD_BYTES).map_err(failed)?;
    let own_cpu = || Weight::of(std::process::id()).cpu_seconds;
    let mut samples = vec![Vec::new(); rows.len()];
    for round in 0..arguments.rounds as usize {
        for (row, samples) in rows.iter().zip(&mut samples) {
            let mut pair = [Sample::default(); 2];
            for side in [round % 2, 1 - round % 2] {
                let config = load_config(arguments, row.scenario, row.shapes[side]);
                let access = Access { via: SIDES[side], ..access };
                pair[side] = measure(&config, &access, row.goal, &own_cpu, &interrupted)?;
            }
            samples.push(pair);
        }
        eprintln!("round {} of {}", round + 1, arguments.rounds);
    }
    print_line(["", "generator", "library", "ratio", "range", "CPU us/call", "goal"]);
    rows.iter().zip(&samples).for_each(|(row, samples)| print_row(row.label, row.goal, samples));
    if let Some(threads) = threads {
        let ClusterArguments { nodes, cores, .. } = arguments.cluster;
        let label = format!("threads, {nodes} x {cores} engines");
        let goal = format!("<= {THREADS_MAX} {}", verdict(threads <= THREADS_MAX));
        print_line([&label, "", &threads.to_string(), "", "", "", &goal]);
    }
    Ok(samples.iter().flatten().flatten().map(|sample| sample.violations).sum())
}

fn load_config(
    arguments: &LibraryArguments,
    scenario: Scenario,
    shape: (usize, usize),
) -> LoadConfig {
    let measure = Duration::from_secs_f64(arguments.seconds.clamp(0.01, 1e6));
    let keys = arguments.keys;
    LoadConfig { measure, warmup: measure / 3, keys, ..LoadConfig::new(scenario, shape) }
}

/// Runs one load. `cpu` returns the CPU seconds so far of the processes whose cost is reported.
pub(super) fn measure(
    config: &LoadConfig,
    access: &Access<'_>,
    goal: Goal,
    cpu: &(dyn Fn() -> f64 + Sync),
    interrupted: &AtomicBool,
) -> Result<Sample, Failure> {
    let (mut cpu_seconds, mut was_measuring) = (Vec::new(), false);
    let mut listener = |progress: Progress| {
        if (progress.phase == "measuring") != was_measuring {
            was_measuring = !was_measuring;
            cpu_seconds.push(cpu());
        }
        if interrupted.load(Ordering::Relaxed) { Go::Stop } else { Go::On }
    };
    let scenario = config.scenario;
    let loaded = load::run_with(config, access, &mut listener);
    let loaded = loaded.map_err(|why| Failure::Load { scenario, why })?;
    if loaded.record.errors_total() > 0 {
        eprintln!("warning: {scenario} via {}: errors {:?}", access.via, loaded.record.errors);
    }
    loaded.violations.first.iter().for_each(|violation| eprintln!("VIOLATION {violation}"));
    let all = loaded.record.all();
    let figure = match goal {
        Goal::LatencyAtMost(_) => Latency::of(&all).p50,
        Goal::RateAtLeast(_) => loaded.record.ops_per_s(),
    };
    let spent = if let [begun, ended] = cpu_seconds[..] { ended - begun } else { 0.0 };
    let cpu_us = spent * 1e6 / all.len().max(1) as f64;
    Ok(Sample { figure, cpu_us, violations: loaded.violations.total })
}

pub(super) fn print_row(label: &str, goal: Goal, samples: &[[Sample; 2]]) {
    let medians = |part: fn(&Sample) -> f64| {
        [0, 1].map(|side| Spread::of(samples.iter().map(|pair| part(&pair[side]))).median)
    };
    let ratio = Spread::of(samples.iter().map(|[wire, library]| library.figure / wire.figure));
    let figures = medians(|sample| sample.figure);
    let ([wire, library], goal) = match goal {
        Goal::LatencyAtMost(most) => (
            figures.map(|us| format!("{us:.1} us")),
            format!("<= {most} {}", verdict(ratio.median <= most)),
        ),
        Goal::RateAtLeast(least) => {
            (figures.map(grouped), format!(">= {least} {}", verdict(ratio.median >= least)))
        }
    };
    let [wire_cpu, library_cpu] = medians(|sample| sample.cpu_us);
    let cpu = format!("{wire_cpu:.2}, {library_cpu:.2}");
    let range = format!("{:.2} to {:.2}", ratio.low, ratio.high);
    print_line([label, &wire, &library, &format!("{:.2}", ratio.median), &range, &cpu, &goal]);
}

pub(super) fn print_line([label, wire, library, ratio, range, cpu, goal]: [&str; 7]) {
    println!("{label:<24} {wire:>10} {library:>10} {ratio:>6} {range:>13} {cpu:>14}  {goal}");
}

pub(super) fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { "missed" }
}
