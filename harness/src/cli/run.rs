//! `tercet-bench run`: scenarios at one shape.

use super::bench::{Bench, Runner, write};
use super::suite::QUEUES;
use super::{Failure, RunArguments};
use crate::load::{LoadConfig, Owners};
use crate::report::table;
use crate::scenario::Scenario;
use std::time::Duration;

/// How long each part of a floor is measured.
const FLOOR_LENGTH: Duration = Duration::from_millis(1500);
/// How long the idle nodes are watched.
const IDLE_LENGTH: Duration = Duration::from_millis(1000);

/// Runs it. Gives the number of broken promises.
pub(super) fn run(arguments: &RunArguments, flags: Vec<String>) -> Result<u64, Failure> {
    let cell = |it: &Scenario| {
        let connections = arguments.connections.unwrap_or(it.connections_usual());
        (*it, (connections, arguments.depth), arguments.payload)
    };
    let cells = if arguments.queues {
        QUEUES.to_vec()
    } else {
        arguments.scenario.iter().map(cell).collect()
    };
    let runner = match &arguments.docker {
        _ if cells.iter().all(|it| it.0 == Scenario::Floor) => Runner::Nothing,
        Some(image) => Runner::Docker(image),
        None => Runner::Local,
    };
    let mut bench = Bench::start(&arguments.cluster, flags, runner, FLOOR_LENGTH)?;
    bench.idle(IDLE_LENGTH);
    for (scenario, (connections, depth), payload_bytes) in cells {
        bench.load(LoadConfig {
            scenario,
            connections,
            depth,
            measure: Duration::from_secs_f64(arguments.seconds.clamp(0.01, 1e6)),
            warmup: Duration::from_secs_f64(arguments.warmup.clamp(0.0, 1e6)),
            payload_bytes,
            keys: arguments.keys,
            names: arguments.names,
            owners: Owners::Sessions,
            rate: arguments.rate,
            cpus: Vec::new(),
            seed: 0,
            patience: Default::default(),
        })?;
    }
    bench.weigh();
    let report = bench.finish()?;
    println!("{}", table::render(&report));
    if let Some(path) = &arguments.json {
        write(path, &report.json())?;
    }
    Ok(report.violations_total)
}
