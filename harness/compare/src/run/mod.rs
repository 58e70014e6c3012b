//! The run: start every system, warm each up, and measure them in interleaved rounds.
//!
//! All systems keep running while one is measured. Restarting them would discard the JVM's compiled
//! code, and pausing them would cause elections.
//!
//! To limit interference, each sample first waits for the idle systems to finish their background
//! work. The report shows how much CPU they still used during the samples.
//!
//! If a system other than Tercet fails, it is stopped and reported, and the run continues without
//! it.

mod subject;

use crate::limits::{CLIENTS_MAX, JVM_WARM_UP_FACTOR, WARM_UP_MAX};
use crate::limits::{QUIET_CPU_MAX, QUIET_INTERVAL, QUIET_WAIT_MAX};
use crate::options::Options;
use crate::plan::{self, Case, System};
use crate::process::{NotInstalled, cpu_time};
use crate::report::{Measurement, Observations, PythonRow, Report, Sample, Setup};
use anyhow::{Context, Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::process::Stdio;
use std::time::{Duration, Instant};
use subject::Subject;
use tokio::process::Command;

/// Runs the comparison.
pub async fn run(options: &Options) -> Result<Report> {
    let dir = &options.data_dir;
    std::fs::create_dir_all(dir).with_context(|| format!("cannot create {}", dir.display()))?;
    let setup = Setup::here(options);
    let mut run = Run { options, subjects: BTreeMap::new(), seen: Observations::default() };
    run.start(System::Tercet).await?;
    for peer in BTreeSet::from_iter(&options.peers) {
        run.start(*peer).await?;
    }
    let has_valkey = run.subjects.contains_key(&System::Valkey);
    if has_valkey {
        for system in [System::TercetSingle, System::TercetResp, System::TercetRespSingle] {
            run.start(system).await?;
        }
    }
    let began = Instant::now();
    eprintln!("warming up");
    run.warm_up().await?;
    for round in 0..options.rounds {
        eprintln!("round {} of {}, after {:.0?}", round + 1, options.rounds, began.elapsed());
        run.measure(round).await?;
    }
    // Stop all systems, so that they do not disturb the Python benchmark, which starts its own
    // servers.
    run.subjects.clear();
    if let Some(command) = options.python.as_ref().filter(|_| has_valkey) {
        eprintln!("running `{command}`");
        match python_rows(command).await {
            Ok(rows) => run.seen.python = rows,
            Err(error) => run.on_error(format!("`{command}` failed: {error:#}")),
        }
    }
    Ok(Report::new(setup, run.seen))
}

async fn python_rows(command: &str) -> Result<Vec<PythonRow>> {
    let mut shell = Command::new("sh");
    shell.args(["-c", command]).stdout(Stdio::piped()).kill_on_drop(true);
    let output = shell.spawn()?.wait_with_output().await?;
    ensure!(output.status.success(), "it ended with {}", output.status);
    PythonRow::parse(&output.stdout)
}

struct Run<'a> {
    options: &'a Options,
    subjects: BTreeMap<System, Subject>,
    seen: Observations,
}

impl Run<'_> {
    async fn start(&mut self, system: System) -> Result<()> {
        let began = Instant::now();
        match Subject::start(system, self.options).await {
            Ok(subject) => {
                let product = subject.product();
                let (name, version, nodes) = (product.name, &product.version, system.nodes());
                eprintln!("started {name} {version} x {nodes} in {:.1?}", began.elapsed());
                self.seen.products.insert(system, product);
                self.subjects.insert(system, subject);
            }
            Err(error) if error.is::<NotInstalled>() => {
                let line = format!("{} is not installed. {error}", system.name());
                eprintln!("{line}");
                self.seen.not_installed.push(line);
            }
            Err(error) => self.on_failure(system, error.context("startup"))?,
        }
        Ok(())
    }

    /// Takes one warm-up sample of each operation on each system. The measurements are discarded,
    /// but errors are reported.
    async fn warm_up(&mut self) -> Result<()> {
        for case in self.cases(0).into_iter().filter(|case| case.clients == CLIENTS_MAX) {
            let factor = if case.system == System::Zookeeper { JVM_WARM_UP_FACTOR } else { 1 };
            let length = self.sample_length().min(WARM_UP_MAX) * factor;
            self.sample(case, length).await?;
        }
        Ok(())
    }

    async fn measure(&mut self, round: u32) -> Result<()> {
        for case in self.cases(round) {
            if let Some(measurement) = self.sample(case, self.sample_length()).await? {
                self.seen.samples.push(Sample { case, round, measurement });
            }
        }
        Ok(())
    }

    /// Measures one benchmark case for the duration `length`. Returns `None` if the system under
    /// test has failed.
    async fn sample(&mut self, case: Case, length: Duration) -> Result<Option<Measurement>> {
        let others = self.subjects.iter().filter(|(system, _)| **system != case.system);
        let idle: Vec<u32> = others.flat_map(|(_, subject)| subject.pids()).copied().collect();
        let Some(subject) = self.subjects.get_mut(&case.system) else { return Ok(None) };
        wait_until_quiet(&idle).await;
        let what = format!("{} with {} clients", case.operation.name(), case.clients);
        match subject.sample(case, length, &idle).await {
            Ok(measurement) => {
                if let Some(first) = &measurement.first_error {
                    let (name, errors) = (case.system.name(), measurement.errors);
                    self.on_error(format!("{name}: {what}: {errors} errors, such as: {first}"));
                }
                Ok(Some(measurement))
            }
            Err(error) => self.on_failure(case.system, error.context(what)).map(|()| None),
        }
    }

    /// Handles the failure of a system under test. The run continues without that system, unless it
    /// is Tercet.
    fn on_failure(&mut self, system: System, error: anyhow::Error) -> Result<()> {
        let error = error.context(format!("{} failed", system.name()));
        if !system.is_peer() {
            return Err(error);
        }
        self.subjects.remove(&system);
        self.on_error(format!("{error:#}"));
        Ok(())
    }

    fn on_error(&mut self, error: String) {
        eprintln!("{error}");
        self.seen.errors.push(error);
    }

    fn cases(&self, round: u32) -> Vec<Case> {
        plan::round(&Vec::from_iter(self.subjects.keys().copied()), round)
    }

    fn sample_length(&self) -> Duration {
        Duration::from_secs_f64(self.options.seconds)
    }
}

/// Waits until the processes use almost no CPU, but no longer than [`QUIET_WAIT_MAX`].
async fn wait_until_quiet(pids: &[u32]) {
    let began = Instant::now();
    while began.elapsed() < QUIET_WAIT_MAX {
        let before = cpu_time(pids);
        tokio::time::sleep(QUIET_INTERVAL).await;
        if cpu_time(pids).saturating_sub(before) < QUIET_CPU_MAX {
            return;
        }
    }
}
