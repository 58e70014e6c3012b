//! `tercet-bench library`: measures the overhead of the Rust client library. The library and the
//! load generator, which speaks the binary protocol directly, load one cluster in alternating
//! rounds. The report has the ratios of their results.

use super::{Sampler, rounds};
use crate::cli::cluster::{cluster_config, data_dir};
use crate::cli::units;
use crate::cli::{ClusterArguments, Failure};
use crate::cluster::Cluster;
use crate::cluster::usage::Usage;
use crate::load::clients::library::{threads_added, write_keys};
use crate::load::{Access, LoadConfig, Via};
use crate::report::ratios;
use crate::scenario::{PAYLOAD_BYTES, Scenario};
use clap::{Args, ValueEnum};
use paired::{Comparison, Goal};
use std::time::Duration;

/// The goal for the number of threads that a client adds to its process.
const THREADS_MAX: usize = 2;
/// The number of keys in each call of `get_many`.
const MANY_KEYS: usize = 256;

#[derive(Args, Debug)]
pub(in crate::cli) struct LibraryArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The measurements to run, each a row of the result table [default: all]
    #[arg(long, value_enum, value_delimiter = ',', value_name = "ROW[,ROW...]")]
    rows: Vec<Row>,
    /// The number of times that each row is measured.
    #[arg(long, default_value_t = 5, value_parser = clap::value_parser!(u32).range(1..))]
    rounds: u32,
    /// The duration of each measurement, in seconds. A warm-up of a third of that duration precedes
    /// it.
    #[arg(long, default_value_t = 1.0, value_name = "T", value_parser = units::seconds)]
    seconds: f64,
    /// The number of keys.
    #[arg(long, default_value_t = 100_000, value_name = "N", value_parser = units::count::<usize>)]
    keys: usize,
    /// The number of I/O threads of the library's client.
    #[arg(long, default_value_t = 1, value_name = "N")]
    io_threads: u32,
}

#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
enum Row {
    /// The p50 of blocking gets, one at a time.
    GetOne,
    /// The p50 of blocking puts, one at a time.
    PutOne,
    /// Gets per second, with 1,024 futures in flight on one thread; the load generator uses 64
    /// connections at depth 16.
    GetAsync,
    /// Like get-async, for puts.
    PutAsync,
    /// Like get-async, but the 1,024 keys in flight belong to 4 calls of get_many.
    GetMany,
    /// Gets per second from 64 blocking threads that share a client; the load generator uses 64
    /// connections at depth 1.
    GetThreads,
    /// Like get-threads, for puts.
    PutThreads,
    /// The number of threads that a client adds to its process; try it with --cores 16.
    Threads,
}

/// A workload that is measured both with the load generator and through the library.
struct Case {
    row: Row,
    label: &'static str,
    scenario: Scenario,
    /// Two pairs: the load generator's connections and pipeline depth, then the library's threads
    /// and futures per thread.
    shapes: [(usize, usize); 2],
    goal: Goal,
}

const SIDES: [Via; 2] = [Via::Wire, Via::Library];

#[rustfmt::skip]
const CASES: [Case; 7] = {
    use {Goal::*, Row::*, Scenario::{CacheGet as Get, CachePut as Put}};
    let (one, open, threads) = ([(1, 1); 2], [(64, 16), (1, 1_024)], [(64, 1); 2]);
    let many = [(64, 16), (1, 1_024 / MANY_KEYS)];
    [
        Case { row: GetOne, label: "get, one at a time, p50 us", scenario: Get, shapes: one, goal: LatencyAtMost(1.5) },
        Case { row: PutOne, label: "put, one at a time, p50 us", scenario: Put, shapes: one, goal: LatencyAtMost(1.1) },
        Case { row: GetAsync, label: "gets/s, 1,024 open", scenario: Get, shapes: open, goal: RateAtLeast(0.7) },
        Case { row: PutAsync, label: "puts/s, 1,024 open", scenario: Put, shapes: open, goal: RateAtLeast(0.9) },
        Case { row: GetMany, label: "get_many, keys/s, 1,024 open", scenario: Get, shapes: many, goal: RateAtLeast(0.9) },
        Case { row: GetThreads, label: "gets/s, 64 threads", scenario: Get, shapes: threads, goal: RateAtLeast(0.9) },
        Case { row: PutThreads, label: "puts/s, 64 threads", scenario: Put, shapes: threads, goal: RateAtLeast(0.9) },
    ]
};

pub(in crate::cli) fn library(arguments: &LibraryArguments) -> Result<u64, Failure> {
    let sampler = Sampler::new();
    let is_wanted = |row: Row| arguments.rows.is_empty() || arguments.rows.contains(&row);
    let rows: Vec<_> = CASES.iter().filter(|it| is_wanted(it.row)).collect();
    let failed = |why| Failure::Load { scenario: Scenario::CachePut, why };
    load_config(arguments, Scenario::CachePut, (1, 1)).check().map_err(failed)?;
    let (config, _) = cluster_config(&arguments.cluster, &data_dir(&arguments.cluster)?);
    let cluster = Cluster::start(config)?;
    let addresses = cluster.addresses();
    let access =
        Access { has_keys: true, io_threads: arguments.io_threads, ..Access::new(&addresses) };
    let threads = is_wanted(Row::Threads).then(|| threads_added(&access));
    let threads = threads.transpose().map_err(failed)?;
    write_keys(&access, arguments.keys, PAYLOAD_BYTES).map_err(failed)?;
    let own_cpu = || Usage::of(std::process::id()).cpu_seconds;
    let new = |row: &&Case| Comparison::new(row.label, "generator").with("library", Some(row.goal));
    let mut table: Vec<_> = rows.iter().map(new).collect();
    for _ in rounds(arguments.rounds) {
        for (row, comparison) in rows.iter().zip(&mut table) {
            comparison.round(|side| {
                let config = load_config(arguments, row.scenario, row.shapes[side]);
                let keys_per_get = if row.row == Row::GetMany { MANY_KEYS } else { 1 };
                let access = Access { via: SIDES[side], keys_per_get, ..access };
                sampler.load(&config, &access, Some(row.goal), &own_cpu)
            })?;
        }
    }
    println!("{}", ratios::render(&table, &["client CPU us/op"]));
    if let Some(threads) = threads {
        let nodes = arguments.cluster.nodes;
        let cores = arguments.cluster.node.cores.unwrap_or(1);
        let verdict = if threads <= THREADS_MAX { "met" } else { "missed" };
        println!("threads, {nodes} x {cores} engines: {threads} ({verdict}: <= {THREADS_MAX})");
    }
    Ok(sampler.violations())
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
