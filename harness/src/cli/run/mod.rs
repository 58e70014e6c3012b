//! `tercet-bench run`: runs the chosen scenarios, one after the other.
//!
//! A *sweep* repeats them for each payload size, and on a new cluster for each number of cores.

mod arguments;

pub(super) use arguments::RunArguments;

use super::bench::{Bench, Runner};
use super::cluster::create_data_dir;
use super::existing::Existing;
use super::files::{check_writable, write};
use super::{ClusterArguments, Failure};
use crate::load::LoadConfig;
use crate::report::scaling::{self, Axis};
use crate::report::{Report, grouped, picture, table};
use crate::scenario::Scenario;
use std::io::{self, Write};
use std::time::{Duration, SystemTime};

/// The duration of each measurement of the hardware's limits (the floor): network echoes or disk
/// appends.
const FLOOR_LENGTH: Duration = Duration::from_millis(1500);
/// The time over which the idle nodes' resource usage is measured.
const IDLE_LENGTH: Duration = Duration::from_millis(1000);

/// The results of the loads that have finished.
struct Measured {
    report: Report,
    /// The reason why the other loads have not.
    failure: Option<Failure>,
}

/// Runs the command, and returns the number of violated guarantees.
pub(super) fn run(arguments: &RunArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let loads = arguments.loads()?;
    for path in [&arguments.json, &arguments.picture].into_iter().flatten() {
        check_writable(path)?;
    }
    if let Some(path) = &arguments.picture
        && path.extension().is_some_and(|it| !it.eq_ignore_ascii_case("svg"))
    {
        eprintln!("warning: {} will be an SVG file, whatever its name says", path.display());
    }

    if !arguments.servers.is_empty() {
        return run_on_existing(arguments, flags, &loads);
    }

    eprintln!("before each row, its floor is measured for a few seconds: its I/O without Tercet");
    let measured = match &arguments.clusters.0[..] {
        [cluster] => measure_locally(arguments, cluster, flags, &loads)?,
        clusters => sweep_cores(arguments, clusters, &flags, &loads)?,
    };
    publish(arguments, measured)
}

fn run_on_existing(
    arguments: &RunArguments,
    flags: Vec<String>,
    loads: &[LoadConfig],
) -> Result<u64, Failure> {
    loads.iter().try_for_each(|it| Existing::admit(it.scenario))?;
    let within = arguments.prefix.as_deref().unwrap_or_default();
    let existing = Existing::find(&arguments.servers, within)?;
    if let Some(Ok(wait)) = arguments.start_at.map(|it| it.duration_since(SystemTime::now())) {
        eprintln!("the warm-up begins in {} s", grouped(wait.as_secs_f64()));
    }

    let measured = measure(arguments, Bench::attach(&existing, flags), loads);
    let published = measured.and_then(|measured| publish(arguments, measured));
    let cleaned = existing.clean_up(loads);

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
) -> Result<Measured, Failure> {
    let parent = create_data_dir(clusters[0].node.data_dir.clone())?;

    let mut whole: Option<Report> = None;
    let mut failure = None;
    for (number, cluster) in (1..).zip(clusters) {
        let mut cluster = cluster.clone();
        cluster.node.data_dir = Some(parent.join(format!("cluster-{number}")));
        match measure_locally(arguments, &cluster, flags.to_vec(), loads) {
            Ok(measured) => {
                whole = Some(append_cluster(whole, measured.report));
                failure = measured.failure;
            }
            Err(why) => failure = Some(why),
        }
        if failure.is_some() {
            break;
        }
    }

    // This fails, as it should, if the nodes' data was kept.
    let _ = std::fs::remove_dir(parent);
    match whole {
        Some(report) => Ok(Measured { report, failure }),
        None => Err(failure.expect("a sweep has clusters")),
    }
}

/// Labels one cluster's results with its cores, and puts them after those of the `earlier` ones.
fn append_cluster(earlier: Option<Report>, mut report: Report) -> Report {
    let cores = report.cluster.cores;
    report.scenarios.iter_mut().for_each(|it| it.cores = Some(cores));
    report.notes.push(format!("with --cores {cores}: {}", report.cluster.placement));

    if let Some(earlier) = earlier {
        report.scenarios.splice(..0, earlier.scenarios);
        report.notes.splice(..0, earlier.notes);
        report.violations_total += earlier.violations_total;
    }
    report
}

/// Starts a cluster, and measures the loads on it.
fn measure_locally(
    arguments: &RunArguments,
    cluster: &ClusterArguments,
    flags: Vec<String>,
    loads: &[LoadConfig],
) -> Result<Measured, Failure> {
    let runner = match &arguments.docker {
        _ if loads.iter().all(|it| it.scenario == Scenario::Floor) => Runner::Nothing,
        Some(image) => Runner::Docker(image),
        None if arguments.tls => Runner::Secure,
        None => Runner::Local,
    };
    measure(arguments, Bench::start(cluster, flags, runner, FLOOR_LENGTH)?, loads)
}

/// Measures the loads until one fails. That is an error only if none has finished before it.
fn measure(
    arguments: &RunArguments,
    mut bench: Bench,
    loads: &[LoadConfig],
) -> Result<Measured, Failure> {
    bench.keeps_histograms = true;
    bench.idle(IDLE_LENGTH);

    let failure = match run_loads(arguments, &mut bench, loads) {
        Err(failure) if bench.scenarios.is_empty() => return Err(failure),
        ran => ran.err(),
    };
    bench.notes.extend(failure.iter().map(|why| format!("the run ended early: {why}")));

    let is_payload_swept = arguments.payload.len() > 1;
    bench.scenarios.iter_mut().for_each(|it| it.is_payload_swept = is_payload_swept);
    bench.print_roles();
    bench.record_usage();
    match bench.finish() {
        Ok(report) => Ok(Measured { report, failure }),
        Err(later) => Err(failure.unwrap_or(later)),
    }
}

fn run_loads(
    arguments: &RunArguments,
    bench: &mut Bench,
    loads: &[LoadConfig],
) -> Result<(), Failure> {
    let has_keys = loads.iter().any(|load| load.scenario.uses_keys());
    let by_payload = loads.chunk_by(|one, next| one.payload_bytes == next.payload_bytes);
    for (number, loads) in by_payload.enumerate() {
        if has_keys && number > 0 {
            bench.delete_keys()?;
        }
        for load in loads {
            bench.load_via(arguments.via, load.clone())?;
        }
    }
    Ok(())
}

/// Prints the table and writes the files. Returns the number of violated guarantees, which is more
/// important than a failure.
fn publish(arguments: &RunArguments, measured: Measured) -> Result<u64, Failure> {
    let Measured { report, failure } = measured;

    // The files are written even if nobody reads the table any more.
    let _ = writeln!(io::stdout(), "{}", table::render(&report));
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

    match failure {
        Some(failure) if report.violations_total == 0 => Err(failure),
        Some(failure) => {
            eprintln!("tercet-bench: {failure}");
            Ok(report.violations_total)
        }
        None => Ok(report.violations_total),
    }
}
