//! `tercet-bench suite`, which `make bench` runs. One cluster serves all but the last of these
//! steps:
//!
//! 1. Pipelined puts run until the cluster has settled.
//! 2. Each round measures every row of the results table, with its floor (the hardware's limit).
//!    The round then measures put latency in an open loop, at increasing request rates.
//! 3. Many requests are in flight at once.
//! 4. With `--full`, each scenario that is not in the table runs once.
//! 5. Leaders are killed, to measure elections.
//! 6. With `--full`, other setups are measured, each on a new cluster.
//!
//! The table shows the medians of the rounds. Rounds spread each row's measurements over time, so a
//! slow minute on the host affects all rows alike.

mod further;
mod pace;
mod settle;
mod setups;

pub(super) use further::QUEUES;

use super::bench::{Bench, Runner};
use super::files::write;
use super::{ClusterArguments, Failure};
use crate::cluster::place::{cpu_budget, share};
use crate::load::{LoadConfig, Via};
use crate::report::service::{self, Verdict};
use crate::report::sweep::{self, Sweep, SweepRound};
use crate::report::targets::Targets;
use crate::report::{Report, ScenarioReport, html, picture, table};
use crate::scenario::{PAYLOAD_BYTES, Scenario};
use clap::{Args, value_parser};
use pace::{LONE, Length, PIPELINED, Pace, Shape};
use std::path::{Path, PathBuf};

/// The interfaces through which a scenario is judged.
const INTERFACES: [Via; 3] = [Via::Wire, Via::Library, Via::Http];
/// The pipeline depth of the concurrent requests. Their connections then fit in the usual limit of
/// 1,024 open files.
const CONCURRENT_DEPTH: usize = 4;
const CONCURRENT_LENGTH: Length = Length { warmup_ms: 0, measure_ms: 2_000 };

#[derive(Args, Debug)]
#[command(args_override_self = true)]
pub(super) struct SuiteArguments {
    #[command(flatten)]
    cluster: ClusterArguments,
    /// The number of threads that generate the load [default: the CPUs that the nodes leave, up to
    /// --cores]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=16))]
    generator_threads: Option<u32>,
    /// Run 1 short round instead of 3 rounds, which takes about 1 minute instead of 3.
    #[arg(long)]
    quick: bool,
    /// Also measure every other scenario once, 10 nodes, zones that are 30 and 80 ms apart, and
    /// both WAL writers. That takes about 8 more minutes. The zones need root, vde_switch and
    /// wirefilter.
    #[arg(long)]
    full: bool,
    /// The directory for report.html, report.json and offered-load.svg.
    #[arg(long, default_value = "target/bench-reports", value_name = "DIR")]
    out: PathBuf,
}

/// A row of the results table.
#[derive(Clone, Copy, PartialEq)]
enum Row {
    Closed(Scenario, Via, Shape),
    /// An open loop at the rate of the targets for the p99.
    Open(Scenario),
}

impl SuiteArguments {
    /// Returns the arguments of a cluster of `nodes` nodes that uses this host's CPUs.
    fn sized_for(&self, nodes: u32) -> ClusterArguments {
        let threads = share(cpu_budget(), nodes, self.cluster.node.cores);

        let mut cluster = self.cluster.clone();
        cluster.nodes = nodes;
        cluster.node.cores = Some(threads.cores);
        cluster.generator_threads = self.generator_threads.unwrap_or(threads.generator);
        cluster
    }
}

/// Runs the suite, and returns the number of violated guarantees.
pub(super) fn suite(arguments: &SuiteArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let pace = if arguments.quick { Pace::QUICK } else { Pace::DEFAULT };
    let mut report = measure(arguments, flags, &pace)?;

    // If another setup fails, the results so far are still reported.
    let others = match arguments.full {
        true => setups::measure(arguments, &pace, &mut report.setups),
        false => Ok(()),
    };

    report.violations_total = report.loads().map(|it| it.violations_total).sum();
    report.service_levels = service::judge(&report);
    println!("{}", table::render(&report));
    write_files(&report, &arguments.out)?;
    if report.violations_total > 0 {
        return Ok(report.violations_total);
    }
    others?;

    let missed = report.service_levels.iter().filter(|it| it.verdict == Verdict::Missed);
    let missed: Vec<String> = missed.map(|it| format!("{} ({})", it.target, it.measured)).collect();
    if missed.is_empty() { Ok(0) } else { Err(Failure::Missed(missed.join("; "))) }
}

/// Measures the suite's own cluster.
fn measure(arguments: &SuiteArguments, flags: Vec<String>, pace: &Pace) -> Result<Report, Failure> {
    let cluster = arguments.sized_for(arguments.cluster.nodes);
    let mut bench = Bench::start(&cluster, flags, Runner::Local, pace.floor)?;
    let cores = bench.report.cores;
    let threads = cluster.generator_threads;
    eprintln!(
        "usable CPUs: {}, data threads per node: {cores}, generator threads: {threads}",
        cpu_budget()
    );

    bench.idle(pace.idle);
    bench.write_keys(pace.keys, PAYLOAD_BYTES)?;
    let settling = settle::settle(&mut bench, pace)?;

    let sweep = measure_rounds(&mut bench, pace)?;
    bench.report.rss_anon_bytes_max = Some(bench.memory_bytes_max);
    bench.record_usage();
    measure_concurrent(&mut bench, pace)?;
    if arguments.full {
        further::measure(&mut bench, pace)?;
    }

    eprintln!("killing leaders");
    (0..pace.rounds).try_for_each(|_| bench.kill_leader())?;

    let Length { warmup_ms, measure_ms } = pace.row;
    bench.notes.push(format!(
        "{PAYLOAD_BYTES}-byte payloads and {} keys, on one cluster. Rounds: {}, in which each row was warmed up for \
         {warmup_ms} ms and measured for {measure_ms} ms.",
        pace.keys, pace.rounds
    ));
    Ok(Report { sweep: Some(sweep), settling: Some(settling), ..bench.finish()? })
}

/// Returns the rows of the table, in the order in which they are measured and shown.
fn rows() -> Vec<Row> {
    let judged = |scenario| INTERFACES.map(|via| Row::Closed(scenario, via, service::SHAPE));

    let mut rows = Vec::new();
    for scenario in service::SERVICES {
        let [wire, library, http] = judged(scenario);
        let lone = Row::Closed(scenario, Via::Wire, LONE);
        let pipelined = Row::Closed(scenario, Via::Wire, PIPELINED);
        rows.extend([lone, wire, pipelined, Row::Open(scenario), library, http]);

        if scenario == Scenario::Topic {
            rows.push(Row::Closed(service::PUSHES, Via::Wire, service::SHAPE));
            rows.push(Row::Closed(Scenario::Queue, Via::Wire, PIPELINED));
        }
    }
    rows.extend(judged(service::MIX));
    rows
}

/// Measures all rounds, and adds the results table's rows to the report. Returns the put latencies
/// that were measured in an open loop at increasing request rates.
fn measure_rounds(bench: &mut Bench, pace: &Pace) -> Result<Sweep, Failure> {
    let rows = rows();
    let mut measured = vec![Vec::new(); rows.len()];
    let mut sweeps = Vec::new();
    for round in 0..pace.rounds {
        eprintln!("round {} of {}", round + 1, pace.rounds);
        bench.reset_floors(pace.floor);
        for (row, measured) in rows.iter().zip(&mut measured) {
            measured.push(measure_row(bench, pace, *row)?);
        }

        let puts = |shape| -> &ScenarioReport {
            let row = Row::Closed(Scenario::CachePut, Via::Wire, shape);
            &measured[rows.iter().position(|it| *it == row).expect("the table has that row")][round]
        };
        let saturation_per_s = puts(service::SHAPE).ops_per_s;
        let mut points = Vec::new();
        for rate in sweep::rates(saturation_per_s, puts(PIPELINED).ops_per_s) {
            let load = pace.load(Scenario::CachePut, PIPELINED, pace.sweep);
            points.push(bench.measure_latency(&LoadConfig { rate: Some(rate), ..load })?);
        }
        sweeps.push(SweepRound {
            lone_p50_us: puts(LONE).latency_us.p50,
            saturation_per_s,
            points,
        });
    }

    bench.scenarios.extend(measured.iter().map(|rounds| ScenarioReport::of_rounds(rounds)));
    Ok(Sweep::of(&sweeps))
}

fn measure_row(bench: &mut Bench, pace: &Pace, row: Row) -> Result<ScenarioReport, Failure> {
    match row {
        Row::Closed(scenario, via, shape) => {
            bench.measure(via, pace.load(scenario, shape, pace.row))
        }
        Row::Open(scenario) => {
            let rate = Targets::known().service_level.open_loop_per_s;
            bench.measure_at(rate, pace.load(scenario, PIPELINED, pace.row))
        }
    }
}

/// Keeps as many requests in flight as the target for concurrent requests names.
fn measure_concurrent(bench: &mut Bench, pace: &Pace) -> Result<(), Failure> {
    let requests = Targets::known().service_level.concurrent_requests;
    let shape = (requests.div_ceil(CONCURRENT_DEPTH), CONCURRENT_DEPTH);

    let report =
        bench.measure_latency(&pace.load(service::CONCURRENT, shape, CONCURRENT_LENGTH))?;
    bench.scenarios.push(report);
    Ok(())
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
