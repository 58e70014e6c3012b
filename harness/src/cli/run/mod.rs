//! `tercet-bench run`: runs the chosen scenarios, one after the other.
//!
//! A *sweep* repeats them for each payload size, and on a new cluster for each number of cores.

mod arguments;

pub(super) use arguments::RunArguments;

use super::bench::{Bench, Runner, write};
use super::cluster::create_data_dir;
use super::existing::Existing;
use super::{ClusterArguments, Failure};
use crate::load::LoadConfig;
use crate::report::scaling::{self, Axis};
use crate::report::{Report, picture, table};
use crate::scenario::Scenario;
use std::time::Duration;

/// The duration of each measurement of the hardware's limits (the floor): network echoes or disk
/// appends.
const FLOOR_LENGTH: Duration = Duration::from_millis(1500);
/// The time over which the idle nodes' resource usage is measured.
const IDLE_LENGTH: Duration = Duration::from_millis(1000);

/// Runs the command, and returns the number of violated guarantees.
pub(super) fn run(arguments: &RunArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let loads = arguments.loads()?;
    if !arguments.servers.is_empty() {
        return run_on_existing(arguments, flags, &loads);
    }

    let report = match &arguments.clusters.0[..] {
        [cluster] => measure_locally(arguments, cluster, flags, &loads)?,
        clusters => sweep_cores(arguments, clusters, &flags, &loads)?,
    };
    publish(arguments, &report)
}

fn run_on_existing(
    arguments: &RunArguments,
    flags: Vec<String>,
    loads: &[LoadConfig],
) -> Result<u64, Failure> {
    loads.iter().try_for_each(|it| Existing::admit(it.scenario))?;
    let existing = Existing::find(&arguments.servers)?;

    let measured = measure(arguments, Bench::attach(&existing, flags), loads);
    let published = measured.and_then(|report| publish(arguments, &report));
    let cleaned = existing.clean_up();

    match (published, cleaned) {
        (Ok(violations), Ok(())) => Ok(violations),
        (Ok(violations), Err(failure)) if violations > 0 => {
            eprintln!("tercet-bench: {failure}");
            Ok(violations)
        }
        (Ok(_), Err(failure)) | (Err(failure), Ok(())) => Err(failure),
        (Err(first), Err(failure)) => {
            eprintln!("tercet-bench: {first}");
            Err(failure)
        }
    }
}

/// Measures the loads on each of `clusters`. The report has all their results, and describes the
/// last cluster.
fn sweep_cores(
    arguments: &RunArguments,
    clusters: &[ClusterArguments],
    flags: &[String],
    loads: &[LoadConfig],
) -> Result<Report, Failure> {
    let parent = create_data_dir(clusters[0].node.data_dir.clone())?;

    let mut whole: Option<Report> = None;
    for (number, cluster) in (1..).zip(clusters) {
        let mut cluster = cluster.clone();
        cluster.node.data_dir = Some(parent.join(format!("cluster-{number}")));
        let mut report = measure_locally(arguments, &cluster, flags.to_vec(), loads)?;

        let cores = report.cluster.cores;
        report.scenarios.iter_mut().for_each(|it| it.cores = Some(cores));
        report.notes.push(format!("with --cores {cores}: {}", report.cluster.placement));
        if let Some(earlier) = whole {
            report.scenarios.splice(..0, earlier.scenarios);
            report.notes.splice(..0, earlier.notes);
            report.violations_total += earlier.violations_total;
        }
        whole = Some(report);
    }

    // This fails, as it should, if the nodes' data was kept.
    let _ = std::fs::remove_dir(parent);
    Ok(whole.expect("a sweep has clusters"))
}

/// Starts a cluster, and measures the loads on it.
fn measure_locally(
    arguments: &RunArguments,
    cluster: &ClusterArguments,
    flags: Vec<String>,
    loads: &[LoadConfig],
) -> Result<Report, Failure> {
    let runner = match &arguments.docker {
        _ if loads.iter().all(|it| it.scenario == Scenario::Floor) => Runner::Nothing,
        Some(image) => Runner::Docker(image),
        None if arguments.tls => Runner::Secure,
        None => Runner::Local,
    };
    measure(arguments, Bench::start(cluster, flags, runner, FLOOR_LENGTH)?, loads)
}

fn measure(
    arguments: &RunArguments,
    mut bench: Bench,
    loads: &[LoadConfig],
) -> Result<Report, Failure> {
    let is_payload_swept = arguments.payload.len() > 1;
    bench.keeps_histograms = true;
    bench.idle(IDLE_LENGTH);

    let by_payload = loads.chunk_by(|one, next| one.payload_bytes == next.payload_bytes);
    for (number, loads) in by_payload.enumerate() {
        if is_payload_swept && number > 0 {
            bench.delete_keys()?;
        }
        for load in loads {
            bench.load_via(arguments.via, load.clone())?;
        }
    }

    bench.scenarios.iter_mut().for_each(|it| it.is_payload_swept = is_payload_swept);
    bench.print_roles();
    bench.record_usage();
    bench.finish()
}

/// Prints the table and writes the files. Returns the number of violated guarantees.
fn publish(arguments: &RunArguments, report: &Report) -> Result<u64, Failure> {
    println!("{}", table::render(report));
    if let Some(path) = &arguments.json {
        write(path, &report.json())?;
    }

    if let Some(path) = &arguments.picture {
        let svg = if arguments.payload.len() > 1 {
            scaling::draw(&report.scenarios, Axis::Payload)
        } else if arguments.clusters.0.len() > 1 {
            scaling::draw(&report.scenarios, Axis::Cores)
        } else {
            picture::percentiles(&Vec::from_iter(&report.scenarios))
        };
        write(path, &svg.map_err(Failure::Picture)?)?;
    }
    Ok(report.violations_total)
}
