//! Loads that go through the client library, instead of sending raw frames. Near caches and watches
//! can be measured only this way, because the library implements them.
//!
//! | scenario | what it does |
//! |---|---|
//! | [`near`] | clients read and write keys, with and without near caches |
//! | [`invalidation`] | a client writes a key that every near cache holds |
//! | [`watch`] | watchers receive the changes of one writer |
//! | [`callers`] | workers run the generator's basic scenarios through the [`library`] or over [`http`] |
//!
//! Here a "connection" of [`LoadConfig`] is a near cache or a watcher. The threads are not pinned,
//! because they far outnumber the CPUs.

pub mod callers;
pub mod http;
pub mod invalidation;
pub mod library;
pub mod near;
pub(super) mod topics;
pub mod watch;

use super::{Go, Listener, LoadConfig, LoadError, LoadReport, Progress};
use crate::cluster::Servers;
use crate::scenario::Scenario;
use client::Client;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

/// The maximum number of clients. Each has a few threads.
pub const CLIENTS_MAX: usize = 256;
/// The maximum total number of threads that use near caches.
pub const THREADS_MAX: usize = 1_024;
/// The maximum number of near caches that can cache the same key. It equals a shard's limit on near
/// caches with a lease.
pub const NEAR_CACHES_MAX: usize = engine::limits::NEAR_CACHES_MAX;

/// The number of calls in flight per client while keys are preloaded.
const PIPELINE_DEPTH: usize = 64;
/// The deadline of a call. It is long because the host may be busy.
const DEADLINE: Duration = Duration::from_secs(20);
/// The interval between progress reports.
const PROGRESS_EVERY: Duration = Duration::from_millis(50);

/// Runs a benchmark scenario that uses the client library instead of the raw load generator.
pub(super) fn run(
    config: &LoadConfig,
    servers: &Servers,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    match config.scenario {
        Scenario::NearCache | Scenario::NearCacheOff => {
            near::run(config, near::Mix::of(config), servers, progress)
        }
        Scenario::Invalidation => invalidation::run(config, servers, progress),
        Scenario::Watch => watch::run(config, servers, progress),
        _ => unreachable!("it has slots"),
    }
}

/// Validates the settings that apply only to scenarios which use the client library.
pub(super) fn check(config: &LoadConfig) -> Result<(), String> {
    let (scenario, connections, depth) = (config.scenario, config.connections, config.depth);
    let most = match scenario {
        Scenario::Invalidation => NEAR_CACHES_MAX,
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

/// Connects `count` clients.
fn connect(config: &LoadConfig, servers: &Servers, count: usize) -> Result<Vec<Client>, LoadError> {
    let ttl = Duration::from_millis(u64::from(config.timeouts.session_ttl_ms));
    let client = servers.config().name("bench").session_ttl(ttl).deadline(DEADLINE);
    Ok((0..count).map(|_| client.clone().connect()).collect::<Result<_, _>>()?)
}

/// The phase of a benchmark run: warm-up, measuring or over. Every client thread checks it before
/// each operation.
#[derive(Default)]
struct SharedPhase(AtomicU8);

/// The value of a `SharedPhase` during the measurement. It is 0 during the warm-up, and `OVER` at
/// the end.
const MEASURING: u8 = 1;
const OVER: u8 = 2;

impl SharedPhase {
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

    /// Warms up, measures, and ends the load. Returns the duration of the measurement.
    fn run(&self, config: &LoadConfig, progress: Listener<'_>) -> Result<Duration, LoadError> {
        let outcome = self.wait("warm-up", config.warmup_left(), progress).and_then(|_| {
            // Switch to measuring only from the warm-up, so that a load which another thread has
            // ended stays ended.
            let _ = self.0.compare_exchange(0, MEASURING, Ordering::Relaxed, Ordering::Relaxed);
            self.wait("measuring", config.measure, progress)
        });
        self.end();
        progress(Progress { phase: "winding down", done: 1.0, ops: 0 });
        outcome
    }

    /// Waits for the start time of a prepared load.
    fn await_start(&self, config: &LoadConfig, progress: Listener<'_>) -> Result<(), LoadError> {
        self.wait("waiting for the start", config.start_delay()?, progress).map(drop)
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
            match progress(Progress { phase, done, ops: 0 }) {
                Go::Stop => return Err(LoadError::Interrupted),
                Go::Finish if self.is_measuring() => break,
                Go::On | Go::Finish => {}
            }
            std::thread::sleep(PROGRESS_EVERY.min(length.saturating_sub(begun.elapsed())));
        }
        Ok(begun.elapsed())
    }
}

/// Returns the time elapsed since `begun`, in nanoseconds.
fn since(begun: Instant) -> u64 {
    u64::try_from(begun.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Returns the name under which an error is counted.
fn name_of(error: &client::Error) -> String {
    error.code().map_or_else(|| error.to_string(), |code| code.slug().to_string())
}
