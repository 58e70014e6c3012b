//! HTTP load from `wrk`, which costs far less CPU than a thread per connection. `wrk.lua` builds
//! the requests.

use crate::scenario::PAYLOAD_BYTES;
use serde::Deserialize;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};

/// The prefix of all keys that the `wrk` workloads use.
pub const PREFIX: &str = "http/";

/// The kind of requests that a `wrk` run sends.
#[derive(Clone, Copy, Debug)]
pub enum Workload {
    /// Writes of random keys.
    Put,
    /// Reads of random keys, which must exist.
    Get,
    /// Writes of random keys, each with a new `Idempotency-Key`.
    Keyed,
    /// Requests that acquire new locks without a session, and then release them.
    Locks,
}

/// The reason why a `wrk` run failed.
#[derive(Debug, thiserror::Error)]
pub enum WrkError {
    /// `wrk` could not be started, or its script could not be written.
    #[error("cannot run wrk: {0}. Check that the package wrk is installed")]
    Start(#[from] io::Error),
    /// `wrk` printed no result.
    #[error("wrk failed: {0}")]
    Output(String),
    /// Some requests failed, or none was answered.
    #[error(
        "HTTP workload {}: {} of {} responses had an error status, and {} requests got no response",
        .0.name(), .1.refused, .1.requests, .1.unanswered
    )]
    Requests(Workload, Measured),
}

/// The result of one `wrk` run.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct Measured {
    /// The number of responses.
    pub requests: u64,
    /// The median latency, in microseconds.
    pub p50_us: f64,
    duration_us: f64,
    refused: u64,
    unanswered: u64,
}

/// Runs the HTTP load generator `wrk` against one cluster.
pub struct Wrk {
    script: PathBuf,
    ports: Vec<SocketAddr>,
    keys: usize,
    /// The number of runs so far. Each run includes its number in its lock names and idempotency
    /// keys, so that runs do not collide.
    runs: AtomicU64,
}

impl Workload {
    /// Returns the workload's name, as used by `wrk.lua` and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Workload::Put => "put",
            Workload::Get => "get",
            Workload::Keyed => "keyed",
            Workload::Locks => "locks",
        }
    }
}

impl Measured {
    /// Returns the responses per second.
    pub fn rate(&self) -> f64 {
        self.requests as f64 * 1e6 / self.duration_us
    }
}

impl Wrk {
    /// Writes the script into `dir`, where it stays until the runner is dropped. `ports` are the
    /// nodes' HTTP addresses.
    ///
    /// # Errors
    /// If the script cannot be written.
    pub fn new(dir: &Path, ports: Vec<SocketAddr>, keys: usize) -> Result<Wrk, WrkError> {
        let script = dir.join("wrk.lua");
        std::fs::write(&script, include_str!("wrk.lua"))?;
        Ok(Wrk { script, ports, keys, runs: AtomicU64::new(0) })
    }

    /// Runs a workload with one thread per node. The connection count is rounded down so that each
    /// node gets the same number.
    ///
    /// # Errors
    /// If `wrk` cannot run, or if any request fails.
    pub fn run(
        &self,
        workload: Workload,
        connections: usize,
        seconds: u64,
    ) -> Result<Measured, WrkError> {
        let (threads, run) =
            (self.ports.len().min(connections), self.runs.fetch_add(1, Ordering::Relaxed));
        let output = Command::new("wrk")
            .args([format!("-t{threads}"), format!("-c{connections}"), format!("-d{seconds}s")])
            .args(["--timeout", "10s", "--script"])
            .arg(&self.script)
            .args([&format!("http://{}", self.ports[0]), "--", workload.name(), PREFIX])
            .args([self.keys.to_string(), PAYLOAD_BYTES.to_string(), run.to_string()])
            .env("TERCET_NODES", self.ports.iter().map(|it| format!("{it} ")).collect::<String>())
            .output()?;
        let text = String::from_utf8_lossy(&output.stdout);
        let measured: Measured = serde_json::from_str(text.lines().last().unwrap_or_default())
            .map_err(|_| {
                WrkError::Output(format!("{text}{}", String::from_utf8_lossy(&output.stderr)))
            })?;
        if measured.refused + measured.unanswered > 0 || measured.requests == 0 {
            return Err(WrkError::Requests(workload, measured));
        }
        Ok(measured)
    }
}

impl Drop for Wrk {
    fn drop(&mut self) {
        // Ignore errors: at worst, a leftover script prevents the removal of its directory.
        let _left = std::fs::remove_file(&self.script);
    }
}
