//! Builds the bug detectors in a copy of the source tree, and runs one detector against one planted
//! bug.

use crate::Result;
use crate::catalog::Detector;
use crate::inject::SWITCH;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A program that is run to detect planted bugs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Program {
    Simulator,
    EngineTests,
    ClientTests,
}

impl Program {
    /// Builds the program, and returns its path.
    pub fn build(self, copy: &Path, target: &Path, profile: &str) -> Result<PathBuf> {
        let arguments: &[&str] = match self {
            Program::Simulator => &["build", "-p", "simulator"],
            Program::EngineTests => &["test", "--no-run", "-p", "engine", "--lib"],
            Program::ClientTests => &["test", "--no-run", "-p", "client", "--lib"],
        };
        let output = Command::new("cargo")
            .args(arguments)
            .args(["--profile", profile, "--message-format=json-render-diagnostics"])
            .current_dir(copy)
            .env("CARGO_TARGET_DIR", target)
            .env("RUSTFLAGS", "--cap-lints=allow")
            .stderr(Stdio::inherit())
            .output()?;
        let messages = String::from_utf8(output.stdout)?;
        let path = messages.lines().find_map(|line| {
            let message: serde_json::Value = serde_json::from_str(line).ok()?;
            message["executable"].as_str().map(PathBuf::from)
        });
        path.ok_or_else(|| format!("the copy in {} does not compile", copy.display()).into())
    }
}

impl Detector {
    /// The program that runs this detector, and its arguments.
    pub fn invocation(self) -> (Program, &'static [&'static str]) {
        match self {
            Detector::Sim => (Program::Simulator, &["--clients"]),
            Detector::NearCaches => (Program::Simulator, &["--near-caches"]),
            Detector::Upgrades => (Program::Simulator, &["--clients", "--upgrades"]),
            Detector::Topics => (Program::Simulator, &["--topics"]),
            Detector::Gateways => (Program::Simulator, &["--gateways"]),
            Detector::Auth => (Program::Simulator, &["--auth"]),
            Detector::Splits => (Program::Simulator, &["--splits"]),
            Detector::Tight => (Program::Simulator, &["--tight"]),
            Detector::Tenants => (Program::Simulator, &["--tight", "--auth"]),
            Detector::Redis => (Program::Simulator, &["--redis"]),
            Detector::Subscriptions => (Program::Simulator, &["--subscriptions"]),
            Detector::SickNode => (Program::Simulator, &["--sick-node"]),
            Detector::Members => (Program::EngineTests, &["raft::tests::simulation::"]),
            Detector::Bootstrap => (Program::EngineTests, &["cluster::tests::"]),
            Detector::Raft => (Program::EngineTests, &["--ignored", "raft::tests::model::"]),
            Detector::Cache => (Program::EngineTests, &["--ignored", "near::tests::model::"]),
            Detector::Engine => (
                Program::EngineTests,
                &[
                    "budget::ledger::tests::",
                    "budget::log::tests::",
                    "controller::tests::",
                    "engine::tests::access::pressure::",
                    "engine::tests::access::quotas::",
                    "engine::tests::access::shares::",
                    "engine::tests::copies::",
                    "engine::tests::lingering::",
                    "engine::tests::reserve::",
                    "engine::tests::restarts::",
                    "engine::tests::rounds::",
                    "engine::tests::script::",
                    "engine::tests::settings::",
                    "engine::tests::splits::",
                    "engine::tests::time::",
                    "tests::cache::ops::",
                    "topics::subscriptions::",
                    "wal::tests::growth::",
                    "wal::tests::journal::",
                    "wal::tests::scrub::",
                ],
            ),
            Detector::Client => (
                Program::ClientTests,
                &["core::tests::splits::", "core::tests::proxied::", "core::tests::liveness::"],
            ),
        }
    }
}

/// A run of one detector, such as the simulator, that tries to catch one planted bug.
pub struct Search<'a> {
    pub program: &'a Path,
    pub detector: Detector,
    /// The bug's position in the catalog.
    pub bug: usize,
    pub scope: &'a str,
    pub first_seed: u64,
    pub seeds: u64,
    /// If true, the simulator runs only the detector's features.
    pub alone: bool,
}

impl Search<'_> {
    /// Runs the detector (the test or simulation that should catch the bug) with the bug enabled,
    /// and returns its failure. Returns an error if the detector passes, or if the failing seed
    /// also fails without the bug.
    pub fn run(&self) -> Result<Failure> {
        let Some(failure) = self.attempt(Some(self.bug), self.first_seed, self.seeds)? else {
            return Err("the detector passed".into());
        };
        let Some(seed) = failure.seed else {
            // An exhaustive search takes too long to repeat for each bug. `make model` runs it
            // without bugs.
            let is_exhaustive = matches!(self.detector, Detector::Raft | Detector::Cache);
            if !is_exhaustive && self.attempt(None, self.first_seed, 1)?.is_some() {
                return Err("the detector also fails without the bug".into());
            }
            return Ok(failure);
        };
        match self.attempt(None, seed, 1)? {
            None => Ok(failure),
            Some(_) => Err(format!("seed {seed} also fails without the bug").into()),
        }
    }

    fn attempt(&self, bug: Option<usize>, from: u64, count: u64) -> Result<Option<Failure>> {
        let (program, arguments) = self.detector.invocation();
        let mut command = Command::new(self.program);
        command.args(arguments).env(SWITCH, bug.map(|bug| bug.to_string()).unwrap_or_default());
        match program {
            Program::Simulator => command
                .args(["--fail-fast", "--jobs=1"])
                .args(self.alone.then_some("--only"))
                .args([format!("--from={from}"), format!("--count={count}")]),
            Program::EngineTests | Program::ClientTests => command
                .env("SCOPE", self.scope)
                .env("RAFT_SEEDS", (from + count).to_string())
                .envs(bug.is_none().then(|| ("RAFT_SEED", from.to_string()))),
        };
        let output = command.output()?;
        if output.status.success() {
            return Ok(None);
        }
        let text = [output.stdout, output.stderr].concat();
        let failure = Failure::parse(&String::from_utf8_lossy(&text));
        Ok(Some(
            failure.ok_or(format!("the detector ended without a finding ({})", output.status))?,
        ))
    }
}

#[derive(PartialEq, Debug)]
pub struct Failure {
    pub seed: Option<u64>,
    pub message: String,
}

impl Failure {
    /// Extracts a checker's finding or a panic's message from a detector's output.
    pub fn parse(output: &str) -> Option<Failure> {
        let finding = output.lines().find_map(|line| line.trim().strip_prefix("FAILED, "));
        let panic = || output.lines().skip_while(|line| !line.contains("panicked at")).nth(1);
        let message = finding.or_else(panic).filter(|text| !text.contains("scope is too large"))?;
        let seed = output
            .lines()
            .rev()
            .find_map(|line| line.strip_prefix("seed ")?.split([' ', ':']).next()?.parse().ok());
        Some(Failure { seed, message: message.into() })
    }
}
