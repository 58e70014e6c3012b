//! The benchmark commands behind `make pair WHAT=...`. They compare alternatives in [`paired`]
//! rounds: each round measures every alternative, so that changes in the host's speed affect all of
//! them alike.
//!
//! Each command prints a table, and returns the number of violated correctness guarantees. A missed
//! performance goal appears in the table, but is not counted.

pub(super) mod builds;
pub(super) mod http;
pub(super) mod library;
pub(super) mod near;
mod program;
pub(super) mod python;
pub(super) mod redis;
mod systems;
pub(super) mod tls;

use super::Failure;
use super::signals::interrupts;
use crate::cluster::Cluster;
use crate::load::{self, Access, Go, LoadConfig, Progress};
use crate::report::Latency;
use paired::{Goal, Sample};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

const NODES_CPU: &str = "nodes' CPU us/op";

/// The state shared by all measurements of one benchmark command.
struct Sampler {
    interrupted: Arc<AtomicBool>,
    violations: AtomicU64,
}

impl Sampler {
    fn new() -> Sampler {
        Sampler { interrupted: interrupts(), violations: AtomicU64::new(0) }
    }

    /// Runs one load, and returns a sample of two values:
    ///
    /// 1. Operations per second, or the p50 in microseconds if `goal` is a latency.
    /// 2. The CPU time per operation, in microseconds.
    ///
    /// `cpu` must return the CPU seconds that the measured processes have used so far.
    fn load(
        &self,
        config: &LoadConfig,
        access: &Access<'_>,
        goal: Option<Goal>,
        cpu: &(dyn Fn() -> f64 + Sync),
    ) -> Result<Sample, Failure> {
        let (mut cpu_seconds, mut was_measuring) = (Vec::new(), false);
        let mut listener = |progress: Progress| {
            if (progress.phase == "measuring") != was_measuring {
                was_measuring = !was_measuring;
                cpu_seconds.push(cpu());
            }
            if self.interrupted.load(Ordering::Relaxed) { Go::Stop } else { Go::On }
        };
        let scenario = config.scenario;
        let loaded = load::run_with(config, access, &mut listener);
        let loaded = loaded.map_err(|why| Failure::Load { scenario, why })?;
        if loaded.record.errors_total() > 0 {
            eprintln!("warning: {scenario} via {}: errors {:?}", access.via, loaded.record.errors);
        }
        loaded.violations.first.iter().for_each(|violation| eprintln!("VIOLATION {violation}"));
        self.violations.fetch_add(loaded.violations.total, Ordering::Relaxed);
        let all = loaded.record.all();
        let figure = match goal {
            Some(Goal::LatencyAtMost(_)) => Latency::of(&all).p50,
            _ => loaded.record.ops_per_s(),
        };
        let spent = if let [begun, ended] = cpu_seconds[..] { ended - begun } else { 0.0 };
        Ok(vec![figure, spent * 1e6 / all.len().max(1) as f64])
    }

    fn violations(&self) -> u64 {
        self.violations.load(Ordering::Relaxed)
    }

    fn check_interrupt(&self) -> Result<(), Failure> {
        if self.interrupted.load(Ordering::Relaxed) { Err(Failure::Interrupted) } else { Ok(()) }
    }
}

/// Iterates over the round numbers from 1, and prints a progress line as each round starts.
fn rounds(count: u32) -> impl Iterator<Item = u32> {
    (1..=count).inspect(move |round| eprintln!("round {round} of {count}"))
}

fn cpu_seconds(cluster: &Cluster) -> f64 {
    cluster.usages().iter().map(|node| node.cpu_seconds).sum()
}
