//! Reports that were saved as JSON, by this build or by an earlier one.
//!
//! [`diff`] compares them, and [`merge`] combines those of concurrent generators. A key that an
//! earlier release did not write has a default.

pub mod diff;
pub mod merge;
mod noise;
mod setup;
#[cfg(test)]
mod tests;

use super::histograms::Histograms;
use super::label::Label;
use super::machine::{Disk, Origin};
use super::server::Server;
use super::{Latency, Round, grouped};
use crate::load::Via;
use crate::scenario::{PAYLOAD_BYTES, Scenario};
use serde::Deserialize;
use std::collections::BTreeMap;
use std::path::Path;
use wire::text::Readable;

/// The parts of a saved [`Report`](super::Report) that can be compared or merged.
#[derive(Clone, Debug, Deserialize)]
pub struct Saved {
    /// The file's name, made safe to print.
    #[serde(skip)]
    path: String,
    #[serde(flatten)]
    origin: Origin,
    #[serde(default)]
    disk: Disk,
    cluster: Cluster,
    scenarios: Vec<Load>,
    /// The number of violations that the checks found.
    pub violations_total: u64,
}

/// See [`ClusterReport`](super::ClusterReport).
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Cluster {
    id: Option<String>,
    prefixes: Vec<String>,
    nodes: u32,
    cores: u32,
    shards: u32,
    flags: Vec<String>,
    placement: String,
    volume: Option<String>,
    servers: Vec<Server>,
}

/// See [`ScenarioReport`](super::ScenarioReport).
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
struct Load {
    name: String,
    via: Via,
    names: Option<usize>,
    connections: usize,
    depth: usize,
    rate: Option<f64>,
    payload_bytes: usize,
    keys: usize,
    read_ratio: Option<f64>,
    key_distribution: Option<String>,
    on_topics: bool,
    cores: Option<u32>,
    started_at_ms: Option<u64>,
    seconds: f64,
    warmup_s: f64,
    ops_per_s: f64,
    latency_us: Latency,
    rounds: Vec<Round>,
    intervals: Vec<Round>,
    histograms: Option<Histograms>,
    errors_total: u64,
    errors: BTreeMap<String, u64>,
    misses: u64,
    violations_total: u64,
    violations: Vec<String>,
    silence_ms_max: f64,
    retries: u64,
    reconnects: u64,
    redelivered: u64,
    drained: u64,
    unserved: u64,
    circles: u64,
    victims: u64,
}

impl Saved {
    /// Reads a report from a file, or from `report.json` in a directory.
    ///
    /// # Errors
    /// A message that names the file and the cause.
    pub fn read(path: &Path) -> Result<Saved, String> {
        let path = if path.is_dir() { path.join("report.json") } else { path.to_owned() };
        let name = path.to_string_lossy().readable();

        let text = std::fs::read(&path).map_err(|why| format!("{name}: {why}"))?;
        Saved::parse(name, &text)
    }

    fn parse(path: String, text: &[u8]) -> Result<Saved, String> {
        let saved: Saved = serde_json::from_slice(text).map_err(|why| {
            let why = why.to_string().readable();
            format!("{path} is not the JSON report of `tercet-bench run` or `suite`: {why}")
        })?;
        Ok(Saved { path, ..saved })
    }
}

impl Load {
    fn scenario(&self) -> Option<Scenario> {
        self.name.parse().ok()
    }

    /// Returns the label and the interface.
    fn workload(&self) -> String {
        let label = Label {
            name: &self.name,
            names: self.names,
            payload_bytes: Some(self.payload_bytes).filter(|bytes| *bytes != PAYLOAD_BYTES),
            read_ratio: self.read_ratio,
            key_distribution: self.key_distribution.as_deref(),
            cores: self.cores,
        };
        format!("{label} via {}", self.via)
    }

    /// Returns the workload and its shape. Loads with the same title are comparable.
    fn title(&self) -> String {
        let rate = self.rate.map_or(String::new(), |rate| format!(" @{}/s", grouped(rate)));
        format!("{} {}x{}{rate}", self.workload(), self.connections, self.depth)
    }
}
