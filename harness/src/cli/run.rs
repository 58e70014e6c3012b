//! `tercet-bench run`: runs the chosen scenarios, one after the other.

use super::bench::{Bench, Runner, write};
use super::existing::Existing;
use super::suite::QUEUES;
use super::{Failure, RunArguments};
use crate::load::LoadConfig;
use crate::report::{Report, table};
use crate::scenario::Scenario;
use std::time::Duration;

/// The duration of each measurement of the hardware's limits (the floor): network echoes or disk
/// appends.
const FLOOR_LENGTH: Duration = Duration::from_millis(1500);
/// The time over which the idle nodes' resource usage is measured.
const IDLE_LENGTH: Duration = Duration::from_millis(1000);

/// Runs the command, and returns the number of violated guarantees.
pub(super) fn run(arguments: &RunArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let loads = loads(arguments)?;
    if arguments.servers.is_empty() {
        let runner = match &arguments.docker {
            _ if loads.iter().all(|it| it.scenario == Scenario::Floor) => Runner::Nothing,
            Some(image) => Runner::Docker(image),
            None if arguments.tls => Runner::Secure,
            None => Runner::Local,
        };
        let bench = Bench::start(&arguments.cluster, flags, runner, FLOOR_LENGTH)?;
        return measure(arguments, bench, loads).map(|report| report.violations_total);
    }
    loads.iter().try_for_each(|it| Existing::admit(it.scenario, arguments.via))?;
    let existing = Existing::find(&arguments.servers)?;
    let measured = measure(arguments, Bench::attach(&existing, flags), loads);
    let cleaned = existing.clean_up();
    match (measured, cleaned) {
        (Ok(report), Ok(())) => Ok(report.violations_total),
        (Ok(report), Err(failure)) if report.violations_total > 0 => {
            eprintln!("tercet-bench: {failure}");
            Ok(report.violations_total)
        }
        (Ok(_), Err(failure)) | (Err(failure), Ok(())) => Err(failure),
        (Err(first), Err(failure)) => {
            eprintln!("tercet-bench: {first}");
            Err(failure)
        }
    }
}

/// Builds a load configuration for each requested scenario. Fails if any configuration is invalid.
fn loads(arguments: &RunArguments) -> Result<Vec<LoadConfig>, Failure> {
    let cell = |it: &Scenario| {
        let connections = arguments.connections.unwrap_or(it.connections_usual());
        (*it, (connections, arguments.depth), arguments.payload)
    };
    let cells = if arguments.queues {
        QUEUES.to_vec()
    } else {
        arguments.scenario.iter().map(cell).collect()
    };
    let load = |(scenario, shape, payload_bytes)| {
        let config = LoadConfig {
            measure: Duration::from_secs_f64(arguments.seconds.clamp(0.01, 1e6)),
            warmup: Duration::from_secs_f64(arguments.warmup.clamp(0.0, 1e6)),
            payload_bytes,
            keys: arguments.keys,
            names: arguments.names,
            rate: arguments.rate,
            ..LoadConfig::new(scenario, shape)
        };
        let checked = config.check_via(arguments.via.of(scenario));
        checked.map(|()| config).map_err(|why| Failure::Load { scenario, why })
    };
    cells.into_iter().map(load).collect()
}

/// Runs the benchmark scenarios, prints a table of their results and writes the JSON report.
fn measure(
    arguments: &RunArguments,
    mut bench: Bench,
    loads: Vec<LoadConfig>,
) -> Result<Report, Failure> {
    bench.idle(IDLE_LENGTH);
    for config in loads {
        bench.load_via(arguments.via, config)?;
    }
    bench.print_roles();
    bench.record_usage();
    let report = bench.finish()?;
    println!("{}", table::render(&report));
    if let Some(path) = &arguments.json {
        write(path, &report.json())?;
    }
    Ok(report)
}
