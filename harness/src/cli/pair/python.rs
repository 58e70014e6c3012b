//! `tercet-bench python` compares the Python package with redis-py on Valkey. One `worker.py`
//! process takes all samples.

use super::Sampler;
use super::systems::{Port, Systems, SystemsArguments, nodes};
use crate::cli::Failure;
use crate::cli::units;
use crate::report::ratios;
use clap::{Args, value_parser};
use paired::{Comparison, Goal};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

/// The operations that `worker.py` measures, each with the lowest acceptable ratio of Tercet's
/// throughput to redis-py's.
const ROWS: [(&str, f64); 4] =
    [("get", 1.0), ("put", 1.0), ("lock pair", 1.0), ("near-cache hit", 50.0)];

#[derive(Args, Debug)]
pub(in crate::cli) struct PythonArguments {
    #[command(flatten)]
    systems: SystemsArguments,
    /// A Python interpreter with tercet, redis and hiredis installed. `make pair WHAT=python`
    /// prepares one.
    #[arg(long, default_value = "python3", value_name = "PATH")]
    python: PathBuf,
    /// The size of the Tercet cluster, 1 or 3.
    #[arg(long, default_value_t = 1, value_parser = nodes)]
    nodes: u32,
    /// The number of times that each row of the result table is measured.
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..))]
    rounds: u32,
    /// The length of each measurement.
    #[arg(long, default_value_t = 0.75, value_name = "T", value_parser = units::seconds)]
    seconds: f64,
    /// Print only the rows, as JSON.
    #[arg(long)]
    json: bool,
}

struct Worker {
    child: Child,
    sampler: Sampler,
}

pub(in crate::cli) fn python(arguments: &PythonArguments) -> Result<u64, Failure> {
    let &PythonArguments { nodes, rounds, seconds, .. } = arguments;
    let sampler = Sampler::new();
    let mut systems = Systems::start(&arguments.systems, &[nodes], Port::Native)?;
    let mut worker = Worker::start(&arguments.python, &systems, sampler)?;
    let (mut table, mut rows) = (Vec::new(), Vec::new());
    for (name, goal) in ROWS {
        eprintln!("measuring: {name}");
        let mut rate = |side: usize, seconds: f64| worker.ask::<f64>(json!([name, side, seconds]));
        (0..2).try_for_each(|side| rate(side, seconds / 4.0).map(drop))?;
        let mut comparison = Comparison::new(&format!("{name}s/s"), "redis-py")
            .with(&format!("Tercet x {nodes}"), Some(Goal::RateAtLeast(goal)));
        for _ in 0..rounds {
            comparison.round(|side| {
                systems.wait_until_quiet();
                rate(side, seconds).map(|rate| vec![rate])
            })?;
        }
        systems.check_running()?;
        rows.push(json!({
            "name": name,
            "tercet_per_second": comparison.medians(1)[0],
            "valkey_per_second": comparison.medians(0)[0],
            "ratio": comparison.ratio(1, 0).median,
            "goal": goal,
        }));
        table.push(comparison);
    }
    if arguments.json {
        println!("{}", json!({ "rows": rows }));
    } else {
        let summary: String = worker.ask(json!("summary"))?;
        println!("{}\n{rounds} rounds of {seconds} s. {summary}", systems.description);
        println!("{}", ratios::render(&table, &[]));
    }
    Ok(0)
}

impl Worker {
    fn start(python: &Path, systems: &Systems, sampler: Sampler) -> Result<Worker, Failure> {
        let mut command = Command::new(python);
        command.args(["-c", include_str!("worker.py"), &systems.valkey_address.port().to_string()]);
        command.args(systems.clusters[0].addresses().iter().map(ToString::to_string));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        Ok(Worker {
            child: child.map_err(|why| Failure::File { path: python.into(), why })?,
            sampler,
        })
    }

    fn ask<T: DeserializeOwned>(&mut self, request: Value) -> Result<T, Failure> {
        let input = self.child.stdin.as_mut().expect("it is piped");
        let mut output = BufReader::new(self.child.stdout.as_mut().expect("it is piped"));
        let mut line = String::new();
        let read = writeln!(input, "{request}").and_then(|()| output.read_line(&mut line));
        // Check for Ctrl-C first. It also ends the worker, which would otherwise be reported as a
        // failure.
        self.sampler.check_interrupt()?;
        let reply = read.ok().and_then(|_| serde_json::from_str(&line).ok());
        reply.ok_or(Failure::Compared("the Python worker failed; see its error above".into()))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        // Nothing can be done about a failure here.
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}
