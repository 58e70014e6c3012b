//! Loads that go through the client library: near caches and watches live in clients, which have threads of their own.
//!
//! | scenario | what it does |
//! |---|---|
//! | [`near`] | agents read and write lines, with near caches and without |
//! | [`invalidation`] | a line is written of which every agent has a copy |
//! | [`watch`] | watchers are told what a writer writes |
//! | [`callers`] | workers run the generator's basic scenarios through the [`library`] or over [`http`] |
//!
//! Here a "connection" of [`LoadConfig`] is an agent or a watcher. The threads are not pinned: there are many more of them than CPUs.

pub mod callers;
pub mod http;
pub mod invalidation;
pub mod library;
pub mod near;
pub mod watch;

use super::{Go, Listener, LoadConfig, LoadError, LoadReport, Progress};
use crate::cluster::Servers;
use crate::scenario::Scenario;
use client::Client;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

/// Clients that load at a time, at most: each has a few threads.
pub const CLIENTS_MAX: usize = 256;
/// Threads that use near caches, at most.
pub const THREADS_MAX: usize = 1_024;
/// Agents that have a copy of one line, at most: as many as a shard knows.
pub const AGENTS_MAX: usize = engine::limits::COPIES_AGENTS_MAX;

/// Calls that a client has under way while lines are prepared.
const TOGETHER: usize = 64;
/// How long one call may take: a machine may be busy with other things.
const DEADLINE: Duration = Duration::from_secs(20);
/// Between two words about progress.
const PROGRESS_EVERY: Duration = Duration::from_millis(50);

/// Runs a load whose scenario has no slots.
pub(super) fn run(
    config: &LoadConfig,
    servers: &Servers,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    match config.scenario {
        Scenario::NearCache | Scenario::NearCacheOff => {
            near::run(config, near::Mix::DEFAULT, servers, progress)
        }
        Scenario::Invalidation => invalidation::run(config, servers, progress),
        Scenario::Watch => watch::run(config, servers, progress),
        _ => unreachable!("it has slots"),
    }
}

/// Checks what concerns these scenarios alone.
pub(super) fn check(config: &LoadConfig) -> Result<(), String> {
    let (scenario, connections, depth) = (config.scenario, config.connections, config.depth);
    let most = match scenario {
        Scenario::Invalidation => AGENTS_MAX,
        _ => CLIENTS_MAX,
    };
    if connections > most {
        return Err(format!("{scenario} takes at most {most} --connections: each is a client"));
    }
    let shares = matches!(scenario, Scenario::NearCache | Scenario::NearCacheOff);
    if depth > 1 && !shares {
        return Err(format!("{scenario} takes no --depth"));
    }
    if connections * depth > THREADS_MAX && shares {
        return Err(format!("--connections times --depth is at most {THREADS_MAX} threads here"));
    }
    if config.rate.is_some() && scenario != Scenario::Watch {
        return Err(format!("{scenario} takes no --rate"));
    }
    Ok(())
}

/// Clients of the cluster.
fn connect(config: &LoadConfig, servers: &Servers, count: usize) -> Result<Vec<Client>, LoadError> {
    let ttl = Duration::from_millis(u64::from(config.patience.session_ttl_ms));
    let client = servers.config().name("bench").session_ttl(ttl).deadline(DEADLINE);
    Ok((0..count).map(|_| client.clone().connect()).collect::<Result<_, _>>()?)
}

/// Where a load is. All its threads look at it before each operation.
#[derive(Default)]
struct Course(AtomicU8);

/// Values of a [`Course`]; 0 is the warm-up.
const MEASURING: u8 = 1;
const OVER: u8 = 2;

impl Course {
    fn is_measuring(&self) -> bool {
        self.0.load(Ordering::Relaxed) == MEASURING
    }

    fn is_over(&self) -> bool {
        self.0.load(Ordering::Relaxed) == OVER
    }

    /// Ends the load at once.
    fn end(&self) {
        self.0.store(OVER, Ordering::Relaxed);
    }

    /// Warms up, measures, and ends the load. Gives how long was measured.
    fn run(&self, config: &LoadConfig, progress: Listener<'_>) -> Result<Duration, LoadError> {
        let outcome = self.wait("warm-up", config.warmup, progress).and_then(|_| {
            // It may have ended by itself.
            let _ = self.0.compare_exchange(0, MEASURING, Ordering::Relaxed, Ordering::Relaxed);
            self.wait("measuring", config.measure, progress)
        });
        self.end();
        progress(Progress { phase: "winding down", done: 1.0, ops: 0 });
        outcome
    }

    fn wait(
        &self,
        phase: &'static str,
        length: Duration,
        progress: Listener<'_>,
    ) -> Result<Duration, LoadError> {
        let begun = Instant::now();
        while begun.elapsed() < length && !self.is_over() {
            let measured = if phase == "measuring" { begun.elapsed() } else { Duration::ZERO };
            let done = measured.as_secs_f64() / length.as_secs_f64();
            if progress(Progress { phase, done, ops: 0 }) == Go::Stop {
                return Err(LoadError::Interrupted);
            }
            std::thread::sleep(PROGRESS_EVERY.min(length.saturating_sub(begun.elapsed())));
        }
        Ok(begun.elapsed())
    }
}

/// Nanoseconds since the load began.
fn since(begun: Instant) -> u64 {
    u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// What an error is counted as.
fn name_of(error: &client::Error) -> String {
    error.code().map_or_else(|| error.to_string(), |code| code.slug().to_string())
}
