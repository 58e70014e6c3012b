//! The results of a run, beside their floors and targets: as data, as a table and as a web page.
//!
//! ```text
//! report.json        everything, for programs
//! report.html        the same with pictures, in one self-contained page
//! offered-load.svg   the page's picture of latency against offered load
//! ```

pub mod html;
pub mod machine;
pub mod picture;
pub mod ratios;
mod rounds;
pub mod service;
pub mod sweep;
pub mod table;
pub mod targets;
#[cfg(test)]
mod tests;

pub use rounds::Round;

use crate::cluster::usage::Usage;
use crate::floor::Floor;
use crate::load::clients::near::{Hits, hit_rate_max};
use crate::load::{LoadConfig, LoadReport, Via};
use crate::scenario::{CONTENDED_NAMES, PAYLOAD_BYTES, Scenario, Span, Step};
use hdrhistogram::Histogram;
use machine::{Disk, Origin};
use serde::Serialize;
use std::collections::BTreeMap;

/// The quantiles at which a latency distribution is reported.
const DISTRIBUTION: &[f64] = &[
    0.0, 0.1, 0.25, 0.5, 0.75, 0.9, 0.95, 0.975, 0.99, 0.995, 0.999, 0.9995, 0.9999, 0.99999, 1.0,
];

/// The complete report of a run.
#[derive(Clone, Debug, Serialize)]
pub struct Report {
    /// The host, date, commit and command line.
    #[serde(flatten)]
    pub origin: Origin,
    /// The nodes' disk.
    pub disk: Disk,
    /// The cluster's settings and resource usage.
    pub cluster: ClusterReport,
    /// The results of each load.
    pub scenarios: Vec<ScenarioReport>,
    /// Latency against offered load. Only the suite measures it.
    pub sweep: Option<sweep::Sweep>,
    /// The verdicts on the service-level targets. Only the suite judges them.
    pub service_levels: Vec<service::Check>,
    /// The total number of violated guarantees. Any violation fails the run.
    pub violations_total: u64,
    /// Notes and warnings for the reader.
    pub notes: Vec<String>,
}

/// The cluster's settings and resource usage. Lists of measurements have one value per node, except `election_ms`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ClusterReport {
    /// How many nodes.
    pub nodes: u32,
    /// The number of data-plane threads per node.
    pub cores: u32,
    /// Shards.
    pub shards: u32,
    /// Further flags of the nodes.
    pub flags: Vec<String>,
    /// A description of the CPU pinning.
    pub placement: String,
    /// The WAL writer. With "auto", each node chooses one and logs its choice.
    pub wal: String,
    /// From start to readiness, in milliseconds.
    pub startup_ms: Vec<f64>,
    /// From the last node's start to a leader for every shard, in milliseconds.
    pub leaders_ms: f64,
    /// Anonymous memory after the load, in bytes.
    pub rss_anon_bytes: Vec<u64>,
    /// The most anonymous memory that all nodes together had after a row of the suite's table, in bytes.
    pub rss_anon_bytes_max: Option<u64>,
    /// For each leader that was killed, the time until a write succeeded again, in milliseconds.
    pub election_ms: Vec<f64>,
    /// CPU time, in seconds.
    pub cpu_seconds: Vec<f64>,
    /// Voluntary context switches.
    pub switches_voluntary: Vec<u64>,
    /// Involuntary context switches.
    pub switches_involuntary: Vec<u64>,
    /// Bytes that went to the disk.
    pub write_bytes: Vec<u64>,
    /// The size of the WAL on disk after the load, in bytes.
    pub wal_bytes: Vec<u64>,
    /// The longest snapshot slice on any core, in milliseconds of CPU time; 0 if there was no snapshot.
    pub snapshot_stall_ms_max: Vec<f64>,
    /// Before the load: anonymous memory of the idle nodes, in bytes.
    pub idle_rss_anon_bytes: Vec<u64>,
    /// Before the load: CPU time of the idle nodes, in percent of one CPU.
    pub idle_cpu_percent: Vec<f64>,
    /// The time from start to readiness of a node that was killed after the loads, in milliseconds.
    pub restart_after_ms: Option<f64>,
    /// Nodes that did not stop gracefully and had to be killed.
    pub killed_at_stop: Vec<u32>,
}

/// Latencies, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize)]
pub struct Latency {
    /// The median.
    pub p50: f64,
    /// 95 % are faster.
    pub p95: f64,
    /// 99 % are faster.
    pub p99: f64,
    /// 99.9 % are faster.
    pub p999: f64,
    /// The slowest.
    pub max: f64,
    /// The mean.
    pub mean: f64,
}

/// The results of one step or span of a scenario.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct StepReport {
    /// Successes a second.
    pub ops_per_s: f64,
    /// Their latencies.
    pub latency_us: Latency,
}

/// The results of one scenario, with one number of connections and one depth.
#[derive(Clone, Debug, Serialize)]
pub struct ScenarioReport {
    /// The scenario.
    pub name: String,
    /// The interface that was loaded.
    pub via: Via,
    /// The rounds of which the figures are the medians; empty for a load that is not measured in rounds.
    pub rounds: Vec<Round>,
    /// The number of contended locks, in a scenario that has any.
    pub names: Option<usize>,
    /// Connections.
    pub connections: usize,
    /// The number of requests in flight per connection.
    pub depth: usize,
    /// "closed", or "open".
    pub r#loop: &'static str,
    /// The offered rate of an open loop, in requests a second.
    pub rate: Option<f64>,
    /// The duration of the measurement, in seconds.
    pub seconds: f64,
    /// The duration of the warm-up, in seconds.
    pub warmup_s: f64,
    /// Bytes of a payload.
    pub payload_bytes: usize,
    /// The number of cache keys.
    pub keys: usize,
    /// Successes a second.
    pub ops_per_s: f64,
    /// Successes.
    pub operations: u64,
    /// The number of failures that no retry fixed.
    pub errors_total: u64,
    /// The number of such failures, by error name.
    pub errors: BTreeMap<String, u64>,
    /// The number of violated guarantees.
    pub violations_total: u64,
    /// The first violations.
    pub violations: Vec<String>,
    /// Latencies of all steps.
    pub latency_us: Latency,
    /// The results of each step.
    pub steps: BTreeMap<&'static str, StepReport>,
    /// The results of each [`Span`], such as the time from a release to the next grant.
    pub spans: BTreeMap<&'static str, StepReport>,
    /// True if tables list each step separately.
    #[serde(skip)]
    pub told_by_step: bool,
    /// The latency distribution, as pairs of quantile and microseconds.
    pub distribution: Vec<(f64, f64)>,
    /// The best rate and latency that the hardware allows.
    pub floor: Option<Floor>,
    /// The rate as a fraction of the floor's.
    pub ops_of_floor: Option<f64>,
    /// The p50 as a multiple of the floor's. The floor's is for one request at a time, so compare it only at 1 x 1.
    pub p50_of_floor: Option<f64>,
    /// The fraction of reads that near caches answered.
    pub hit_rate: Option<f64>,
    /// The highest possible hit rate, given that each write invalidates its key in every near cache.
    pub hit_rate_max: Option<f64>,
    /// Rate, as a multiple of that without near caches in the same run.
    pub ops_of_off: Option<f64>,
    /// p99 of the dwell, as a multiple of that without the noisy tenant in the same run.
    pub p99_of_alone: Option<f64>,
    /// A released JSON key. It is always null, which means that the scenario has no goal.
    pub target: (),
    /// CPU seconds of all nodes per 1,000 operations.
    pub node_cpu_s_per_1000: f64,
    /// Context switches of all nodes per operation.
    pub node_switches_per_op: f64,
    /// Bytes that all nodes wrote to the disk per operation.
    pub node_write_bytes_per_op: f64,
    /// The longest time without one success, in milliseconds.
    pub silence_ms_max: f64,
    /// Requests that were sent more than once and then succeeded.
    pub retries: u64,
    /// The number of reconnects.
    pub reconnects: u64,
    /// Messages that were delivered more than once.
    pub redelivered: u64,
    /// Messages left at the end, drained.
    pub drained: u64,
    /// Arrivals of an open loop that found no free slot before the end.
    pub unserved: u64,
    /// The number of deadlock cycles that were created on purpose.
    pub circles: u64,
    /// The number of deadlock victims: one per cycle.
    pub victims: u64,
}

impl Latency {
    /// Reads a histogram of nanoseconds.
    pub fn of(histogram: &Histogram<u64>) -> Latency {
        let at = |quantile| histogram.value_at_quantile(quantile) as f64 / 1e3;
        Latency {
            p50: at(0.5),
            p95: at(0.95),
            p99: at(0.99),
            p999: at(0.999),
            max: histogram.max() as f64 / 1e3,
            mean: histogram.mean() / 1e3,
        }
    }
}

/// Returns a histogram's distribution, as pairs of quantile and microseconds.
pub fn distribution(histogram: &Histogram<u64>) -> Vec<(f64, f64)> {
    let at = |share: &f64| (*share, histogram.value_at_quantile(*share) as f64 / 1e3);
    if histogram.is_empty() { Vec::new() } else { DISTRIBUTION.iter().map(at).collect() }
}

impl StepReport {
    fn of(histogram: &Histogram<u64>, seconds: f64) -> StepReport {
        let ops_per_s = histogram.len() as f64 / seconds.max(1e-9);
        StepReport { ops_per_s, latency_us: Latency::of(histogram) }
    }
}

impl ScenarioReport {
    /// Returns the scenario's name, with the number of contended locks or the queue's payload size if that is not the
    /// default.
    pub fn label(&self) -> String {
        match self.names.filter(|names| *names != CONTENDED_NAMES) {
            Some(names) => format!("{} on {names}", self.name),
            None if self.name == Scenario::Queue.name() && self.payload_bytes != PAYLOAD_BYTES => {
                format!("{} on {} B", self.name, self.payload_bytes)
            }
            None => self.name.clone(),
        }
    }

    /// Returns the table rows of the steps and spans, each with a name, figures and a comparison. A span's p50 is
    /// compared with the floor's, which is one commit and its round trip. Reads show the hit rate of near caches.
    pub fn parts(&self) -> Vec<(&'static str, &StepReport, String)> {
        if !self.told_by_step {
            return Vec::new();
        }
        let of_floor = |it: &StepReport| {
            let Some(floor) = self.floor else { return String::new() };
            let text = |us: f64| format!("{:.2} x {}", it.latency_us.p50 / us.max(1e-9), time(us));
            let rested = floor.rested_p50_us.map(|us| format!("; after pauses {}", text(us)));
            text(floor.p50_us) + &rested.unwrap_or_default()
        };
        let hits = |name: &str| {
            let both = self.hit_rate.zip(self.hit_rate_max).filter(|_| name == Step::Get.name());
            let text =
                |(rate, most)| format!("hits {} of at most {}", percent(rate), percent(most));
            both.map_or_else(String::new, text)
        };
        // A single step's figures are the scenario's own.
        let steps = self.steps.iter().filter(|_| self.steps.len() > 1);
        let steps = steps.map(|(name, it)| (*name, it, hits(name)));
        steps.chain(self.spans.iter().map(|(name, it)| (*name, it, of_floor(it)))).collect()
    }

    /// Computes the ratio to the baseline `off`: the same load without near caches, or without the noisy tenant.
    pub fn compare(&mut self, off: &ScenarioReport) {
        let dwell = |it: &Self| Some(it.spans.get(Span::Dwell.name())?.latency_us.p99);
        match dwell(off) {
            Some(alone) => self.p99_of_alone = dwell(self).map(|beside| beside / alone),
            None => self.ops_of_off = Some(self.ops_per_s / off.ops_per_s.max(1e-9)),
        }
    }

    /// Builds the report from a load's results, the nodes' resource usage, and the floor.
    pub fn of(
        config: &LoadConfig,
        load: &LoadReport,
        cost: &[Usage],
        floor: Option<Floor>,
    ) -> ScenarioReport {
        let record = &load.record;
        let all = record.all();
        let (ops_per_s, operations) = (record.ops_per_s(), all.len());
        let seconds = record.measured_ns as f64 / 1e9;
        let of = |histogram: &Histogram<u64>| StepReport::of(histogram, seconds);
        let steps = Step::ALL.into_iter().filter(|step| !record.step(*step).is_empty());
        let spans = Span::ALL.into_iter().filter(|span| !record.of_span(*span).is_empty());
        let per_op = |total: f64| if operations == 0 { 0.0 } else { total / operations as f64 };
        let sum = |part: fn(&Usage) -> f64| cost.iter().map(part).sum::<f64>();
        let latency_us = Latency::of(&all);
        ScenarioReport {
            name: config.scenario.name().into(),
            via: load.via,
            rounds: Vec::new(),
            names: config.scenario.has_few_names().then_some(config.names),
            connections: config.connections,
            depth: config.depth,
            r#loop: if config.rate.is_some() { "open" } else { "closed" },
            rate: config.rate,
            seconds,
            warmup_s: config.warmup.as_secs_f64(),
            payload_bytes: config.payload_bytes,
            keys: config.keys,
            ops_per_s,
            operations,
            errors_total: record.errors_total(),
            errors: record.errors.clone(),
            violations_total: load.violations.total,
            violations: load.violations.first.iter().map(ToString::to_string).collect(),
            latency_us,
            steps: steps.map(|step| (step.name(), of(record.step(step)))).collect(),
            spans: spans.map(|span| (span.name(), of(record.of_span(span)))).collect(),
            told_by_step: config.scenario.is_reported_by_step(),
            distribution: distribution(&all),
            floor,
            ops_of_floor: floor.filter(|it| it.ops_per_s > 0.0).map(|it| ops_per_s / it.ops_per_s),
            p50_of_floor: floor.map(|floor| latency_us.p50 / floor.p50_us.max(1e-9)),
            hit_rate: load.hits.map(Hits::rate),
            hit_rate_max: load.hits.map(|_| hit_rate_max(config.connections)),
            ops_of_off: None,
            p99_of_alone: None,
            target: (),
            node_cpu_s_per_1000: per_op(sum(|w| w.cpu_seconds)) * 1000.0,
            node_switches_per_op: per_op(sum(|w| {
                (w.switches_voluntary + w.switches_involuntary) as f64
            })),
            node_write_bytes_per_op: per_op(sum(|w| w.write_bytes as f64)),
            silence_ms_max: record.silence_ns_max as f64 / 1e6,
            retries: record.retries,
            reconnects: load.reconnects,
            redelivered: load.redelivered,
            drained: load.drained,
            unserved: record.unserved,
            circles: load.cycles,
            victims: load.victims,
        }
    }
}

impl Report {
    /// The report as JSON, for programs.
    pub fn json(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).expect("all of it can be JSON");
        text.push('\n');
        text
    }
}

/// Formats a number with thousands separators: `1,234,567`.
pub fn grouped(number: f64) -> String {
    let digits = format!("{:.0}", number.max(0.0));
    let mut out = String::new();
    for (at, digit) in digits.chars().enumerate() {
        if at > 0 && (digits.len() - at) % 3 == 0 {
            out.push(',');
        }
        out.push(digit);
    }
    out
}

/// A number in three figures or so: `940`, `70 k`, `1.20 M`.
pub fn short(number: f64) -> String {
    match number {
        n if n < 1_000.0 => format!("{n:.0}"),
        n if n < 1_000_000.0 => format!("{:.0} k", n / 1e3),
        n => format!("{:.2} M", n / 1e6),
    }
}

/// A share: `54.3 %`.
pub fn percent(share: f64) -> String {
    format!("{:.1} %", 100.0 * share)
}

/// A latency in the unit that suits it: `140 ns`, `87 us`, `1.24 ms`, `2.10 s`.
pub fn time(us: f64) -> String {
    match us {
        us if us > 0.0 && us < 1.0 => format!("{:.0} ns", us * 1e3),
        us if us < 1_000.0 => format!("{us:.0} us"),
        us if us < 1_000_000.0 => format!("{:.2} ms", us / 1e3),
        us => format!("{:.2} s", us / 1e6),
    }
}
