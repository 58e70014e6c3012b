//! The results of a run, as JSON, as a terminal table and as a web page. Results are shown beside
//! their service-level targets and their floors. A floor is the best rate and latency that the
//! hardware allows.
//!
//! ```text
//! report.json        everything, for programs
//! report.html        the same with pictures, in one self-contained page
//! offered-load.svg   the page's picture of latency against offered load
//! ```

pub mod caveats;
pub mod histograms;
pub mod html;
mod label;
pub mod machine;
pub mod noise;
pub mod picture;
pub mod ratios;
mod rounds;
pub mod saved;
pub mod scaling;
pub mod server;
pub mod service;
pub mod settling;
pub mod setups;
pub mod sweep;
pub mod table;
pub mod targets;
#[cfg(test)]
mod tests;

pub use rounds::Round;

use crate::cluster::usage::Usage;
use crate::floor::Floor;
use crate::load::clients::near::{Hits, Mix};
use crate::load::record::Record;
use crate::load::{LoadConfig, LoadReport, Via};
use crate::scenario::{PAYLOAD_BYTES, Span, Step};
use hdrhistogram::{Counter, Histogram};
use histograms::Histograms;
use label::Label;
use machine::{Disk, Origin};
use serde::{Deserialize, Serialize};
use server::Server;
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
    /// The description of the disk that stores the nodes' data.
    pub disk: Disk,
    /// The cluster's settings and resource usage.
    pub cluster: ClusterReport,
    /// The results of each benchmark scenario.
    pub scenarios: Vec<ScenarioReport>,
    /// Latency as a function of offered load. It is measured only in a run of the full benchmark
    /// suite.
    pub sweep: Option<sweep::Sweep>,
    /// The verdicts on the service-level targets. They are evaluated only in a run of the full
    /// benchmark suite.
    pub service_levels: Vec<service::Check>,
    /// The suite's wait for a steady state, before it measured.
    pub settling: Option<settling::Settling>,
    /// The other clusters that `suite --full` measures.
    pub setups: Vec<setups::SetupReport>,
    /// The total number of correctness violations that the checks found. Any violation fails the
    /// run.
    pub violations_total: u64,
    /// Notes and warnings for the reader.
    pub notes: Vec<String>,
}

/// The cluster's settings and resource usage. Lists of measurements have one value per node, except
/// `election_ms`.
#[derive(Clone, Debug, Default, Serialize)]
pub struct ClusterReport {
    /// The cluster's id.
    pub id: Option<String>,
    /// The build and the settings of each node that reported its status.
    pub servers: Vec<Server>,
    /// The prefix of the names that the load used. A merged report has one for each generator.
    pub prefixes: Vec<String>,
    /// The number of nodes.
    pub nodes: u32,
    /// The number of data-plane threads per node.
    pub cores: u32,
    /// The number of the load generator's threads, if the nodes are local.
    pub generator_threads: Option<u32>,
    /// The number of shards.
    pub shards: u32,
    /// The extra command-line flags that were passed to every node.
    pub flags: Vec<String>,
    /// A description of the CPU pinning.
    pub placement: String,
    /// The WAL writer. With "auto", each node chooses one and logs its choice.
    pub wal: String,
    /// A description of each node's volume, if the nodes do not share the host's disk.
    pub volume: Option<String>,
    /// Each node's time from start to readiness, in milliseconds.
    pub startup_ms: Vec<f64>,
    /// The time from the last node's start until every shard had a leader, in milliseconds.
    pub leaders_ms: f64,
    /// Each node's resident anonymous memory after the load, in bytes.
    pub rss_anon_bytes: Vec<u64>,
    /// The peak total anonymous memory of all nodes, in bytes. It is sampled after each load of the
    /// suite's main table.
    pub rss_anon_bytes_max: Option<u64>,
    /// For each leader that was killed, the time until a write succeeded again, in milliseconds.
    pub election_ms: Vec<f64>,
    /// CPU time, in seconds.
    pub cpu_seconds: Vec<f64>,
    /// Voluntary context switches.
    pub switches_voluntary: Vec<u64>,
    /// Involuntary context switches.
    pub switches_involuntary: Vec<u64>,
    /// The number of bytes that each node wrote to disk.
    pub write_bytes: Vec<u64>,
    /// The size of the WAL on disk after the load, in bytes.
    pub wal_bytes: Vec<u64>,
    /// For each node, the longest CPU time that one incremental step of snapshot work took on a
    /// data thread, in milliseconds. It is 0 if there was no snapshot.
    pub snapshot_stall_ms_max: Vec<f64>,
    /// Before the load: anonymous memory of the idle nodes, in bytes.
    pub idle_rss_anon_bytes: Vec<u64>,
    /// Before the load: CPU time of the idle nodes, in percent of one CPU.
    pub idle_cpu_percent: Vec<f64>,
    /// The time that a node took to restart and become ready, in milliseconds. The node is killed
    /// after all scenarios have run.
    pub restart_after_ms: Option<f64>,
    /// Nodes that did not stop gracefully and had to be killed.
    pub killed_at_stop: Vec<u32>,
}

/// Latencies, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Deserialize, Serialize)]
#[serde(default)]
pub struct Latency {
    /// The median.
    pub p50: f64,
    /// The 95th percentile.
    pub p95: f64,
    /// The 99th percentile.
    pub p99: f64,
    /// The 99.9th percentile.
    pub p999: f64,
    /// The highest latency.
    pub max: f64,
    /// The mean.
    pub mean: f64,
}

/// The results of one step or span of a scenario. A step is one kind of request, such as a put. A
/// span is the time from one request to the reply to another, such as from a release to the next
/// grant.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct StepReport {
    /// The number of successful operations per second.
    pub ops_per_s: f64,
    /// The latencies of the successful operations.
    pub latency_us: Latency,
}

/// The results of one scenario at one connection count and pipeline depth.
#[derive(Clone, Debug, Serialize)]
pub struct ScenarioReport {
    /// The scenario's name.
    pub name: String,
    /// The interface through which the load was sent.
    pub via: Via,
    /// The results of the individual rounds. This report's own rates and percentiles are the
    /// medians over these rounds. Empty for a load that is not measured in rounds.
    pub rounds: Vec<Round>,
    /// The figures that vary too much among the rounds to be used.
    pub noisy: Vec<noise::Figure>,
    /// The results of equal parts of the measurement. Empty for a load that is measured in rounds.
    pub intervals: Vec<Round>,
    /// The number of contended locks, in a scenario that has any.
    pub names: Option<usize>,
    /// The number of connections.
    pub connections: usize,
    /// The number of requests in flight per connection.
    pub depth: usize,
    /// The kind of load loop: "closed" (each reply triggers the next request) or "open" (a fixed
    /// request rate).
    pub r#loop: &'static str,
    /// The target rate of an open-loop load, in requests per second.
    pub rate: Option<f64>,
    /// The start of the measurement, in milliseconds since the Unix epoch.
    pub started_at_ms: Option<u64>,
    /// The duration of the measurement, in seconds.
    pub seconds: f64,
    /// The duration of the warm-up, in seconds.
    pub warmup_s: f64,
    /// The size of a message payload or cache value, in bytes.
    pub payload_bytes: usize,
    /// True if the run has several payload sizes, so that every label shows its size.
    #[serde(skip)]
    pub is_payload_swept: bool,
    /// The number of data threads per node, if the run has several such numbers.
    pub cores: Option<u32>,
    /// The number of cache keys.
    pub keys: usize,
    /// The fraction of operations that only read, in a scenario that mixes reads and writes.
    pub read_ratio: Option<f64>,
    /// The distribution of the keys, in a scenario that draws keys.
    pub key_distribution: Option<String>,
    /// True if the messages went through topics.
    pub on_topics: bool,
    /// The number of successful operations per second.
    pub ops_per_s: f64,
    /// The number of successful operations during the measurement.
    pub operations: u64,
    /// The number of failures that no retry fixed.
    pub errors_total: u64,
    /// The number of failures that no retry fixed, by error name.
    pub errors: BTreeMap<String, u64>,
    /// The server's text for the first request that it refused, for good or for a while.
    pub refusal: Option<String>,
    /// The number of reads that missed because their key was evicted, in the warm-up too.
    pub misses: u64,
    /// The number of correctness violations that the checks found.
    pub violations_total: u64,
    /// Descriptions of the first correctness violations that were found.
    pub violations: Vec<String>,
    /// The latencies of all the scenario's kinds of request together.
    pub latency_us: Latency,
    /// The results of each step (kind of request) of the scenario, by step name.
    pub steps: BTreeMap<&'static str, StepReport>,
    /// The results of each [`Span`], such as the time from a release to the next grant.
    pub spans: BTreeMap<&'static str, StepReport>,
    /// True if the report's tables list each of the scenario's steps separately.
    #[serde(skip)]
    pub told_by_step: bool,
    /// The latency distribution, as pairs of quantile and microseconds.
    pub distribution: Vec<(f64, f64)>,
    /// The complete latency histograms. Only `run` keeps them, because they are large.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub histograms: Option<Histograms>,
    /// The best rate and latency that the hardware allows.
    pub floor: Option<Floor>,
    /// The measured throughput divided by the highest that the hardware allows (`floor`).
    pub ops_of_floor: Option<f64>,
    /// The measured p50 latency, divided by the lowest p50 that the hardware allows (from `floor`).
    /// That lowest p50 is measured with one request in flight, so the ratio is meaningful only for
    /// one connection at depth 1.
    pub p50_of_floor: Option<f64>,
    /// The fraction of reads that near caches answered.
    pub hit_rate: Option<f64>,
    /// The highest possible hit rate, given that each write invalidates its key in every near
    /// cache.
    pub hit_rate_max: Option<f64>,
    /// The speedup from near caches: this load's throughput, divided by that of the same load
    /// without near caches. Both are measured in the same run.
    pub ops_of_off: Option<f64>,
    /// The slowdown that a noisy tenant causes: this load's p99 time from send to delivery, divided
    /// by the p99 of the same load without that tenant. Both are measured in the same run.
    pub p99_of_alone: Option<f64>,
    /// A key that is kept for compatibility with the released JSON format. It is always null, which
    /// means that the scenario has no goal.
    pub target: (),
    /// CPU seconds of all nodes per 1,000 operations.
    pub node_cpu_s_per_1000: f64,
    /// Context switches of all nodes per operation.
    pub node_switches_per_op: f64,
    /// Bytes that all nodes wrote to the disk per operation.
    pub node_write_bytes_per_op: f64,
    /// The longest interval in which no operation succeeded, in milliseconds.
    pub silence_ms_max: f64,
    /// The number of requests that succeeded after a retry.
    pub retries: u64,
    /// The number of reconnects.
    pub reconnects: u64,
    /// The number of message redeliveries.
    pub redelivered: u64,
    /// The number of messages that were left in the queues and drained at the end.
    pub drained: u64,
    /// The number of requests that were due in an open-loop load but were never sent, because the
    /// pipelines were still full when the load ended.
    pub unserved: u64,
    /// The number of deadlock cycles that were created on purpose.
    pub circles: u64,
    /// The number of deadlock victims: one per cycle.
    pub victims: u64,
}

impl Latency {
    /// Summarizes a histogram of latencies in nanoseconds.
    pub fn of<C: Counter>(histogram: &Histogram<C>) -> Latency {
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

    /// Raises the highest latency to that of a request which ended after the measurement.
    fn with_straggler(self, latency_ns: u64) -> Latency {
        Latency { max: self.max.max(latency_ns as f64 / 1e3), ..self }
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

    /// Returns the results of those named histograms that are not empty.
    fn by_name<'a>(
        histograms: impl IntoIterator<Item = (&'static str, &'a Histogram<u64>)>,
        seconds: f64,
    ) -> BTreeMap<&'static str, StepReport> {
        let used = histograms.into_iter().filter(|(_, histogram)| !histogram.is_empty());
        used.map(|(name, histogram)| (name, StepReport::of(histogram, seconds))).collect()
    }
}

impl ScenarioReport {
    /// Returns the scenario's label, followed by the settings that differ from its defaults.
    pub fn label(&self) -> String {
        self.label_parts().to_string()
    }

    fn label_parts(&self) -> Label<'_> {
        let shows_payload = self.is_payload_swept || self.payload_bytes != PAYLOAD_BYTES;
        Label {
            name: &self.name,
            names: self.names,
            payload_bytes: shows_payload.then_some(self.payload_bytes),
            read_ratio: self.read_ratio,
            key_distribution: self.key_distribution.as_deref(),
            cores: self.cores,
        }
    }

    /// Returns a table row for each step and span of the scenario (see `StepReport`): its name, its
    /// rate and latencies, and a remark. Returns no rows unless `told_by_step` is set.
    ///
    /// A span's remark gives its p50 as a multiple of the p50 in `self.floor`, the least time that
    /// the hardware needs for one commit and a round trip. The `get` step's remark is the near
    /// caches' hit rate, if the load uses near caches.
    pub fn parts(&self) -> Vec<(&'static str, &StepReport, String)> {
        if !self.told_by_step {
            return Vec::new();
        }
        let of_floor = |name: &str, it: &StepReport| {
            // The floor of a mix is that of its most frequent request, and this span has two.
            let floor = self.floor.filter(|_| name != Span::ReadModifyWrite.name());
            let Some(floor) = floor else { return String::new() };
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
        // Omit the step rows if there is only one step, because its figures equal the scenario's.
        let steps = self.steps.iter().filter(|_| self.steps.len() > 1);
        let steps = steps.map(|(name, it)| (*name, it, hits(name)));
        steps.chain(self.spans.iter().map(|(name, it)| (*name, it, of_floor(name, it)))).collect()
    }

    /// Records how this load compares with `off`, a baseline run of the same load with one feature
    /// turned off.
    ///
    /// If `off` has queue send-to-delivery times (`Span::Dwell`), it ran without the noisy tenant,
    /// and this sets `p99_of_alone`. Otherwise it ran without near caches, and this sets
    /// `ops_of_off`.
    pub fn compare(&mut self, off: &ScenarioReport) {
        let dwell = |it: &Self| Some(it.spans.get(Span::Dwell.name())?.latency_us.p99);
        match dwell(off) {
            Some(alone) => self.p99_of_alone = dwell(self).map(|beside| beside / alone),
            None => self.ops_of_off = Some(self.ops_per_s / off.ops_per_s.max(1e-9)),
        }
    }

    /// Builds the report from a load's results, the nodes' resource usage, and `floor`, the best
    /// performance that the hardware allows.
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
        let steps = Step::ALL.map(|it| (it.name(), record.step(it)));
        let spans = Span::ALL.map(|it| (it.name(), record.of_span(it)));
        let per_op = |part: fn(&Usage) -> f64| usage_per_op(cost, operations, part);
        let latency_us = Latency::of(&all).with_straggler(record.straggler_ns_max);
        ScenarioReport {
            name: config.scenario.name().into(),
            via: load.via,
            rounds: Vec::new(),
            noisy: Vec::new(),
            intervals: intervals(record),
            names: config.scenario.has_few_names().then_some(config.names),
            connections: config.connections,
            depth: config.depth,
            r#loop: if config.rate.is_some() { "open" } else { "closed" },
            rate: config.rate,
            started_at_ms: None,
            seconds,
            warmup_s: config.warmup.as_secs_f64(),
            payload_bytes: config.payload_bytes,
            is_payload_swept: false,
            cores: None,
            keys: config.keys,
            read_ratio: config.read_ratio(),
            key_distribution: config.distribution().map(|it| it.to_string()),
            on_topics: config.scenario.uses_topics(),
            ops_per_s,
            operations,
            errors_total: record.errors_total(),
            errors: record.errors.clone(),
            refusal: record.refusal.clone(),
            misses: load.misses,
            violations_total: load.violations.total,
            violations: load.violations.first.iter().map(ToString::to_string).collect(),
            latency_us,
            steps: StepReport::by_name(steps, seconds),
            spans: StepReport::by_name(spans, seconds),
            told_by_step: config.scenario.is_reported_by_step(),
            distribution: distribution(&all),
            histograms: None,
            floor,
            ops_of_floor: floor.filter(|it| it.ops_per_s > 0.0).map(|it| ops_per_s / it.ops_per_s),
            p50_of_floor: floor.map(|floor| latency_us.p50 / floor.p50_us.max(1e-9)),
            hit_rate: load.hits.map(Hits::rate),
            hit_rate_max: load.hits.map(|_| Mix::of(config).hit_rate_max(config.connections)),
            ops_of_off: None,
            p99_of_alone: None,
            target: (),
            node_cpu_s_per_1000: per_op(|it| it.cpu_seconds) * 1000.0,
            node_switches_per_op: per_op(|it| it.switches() as f64),
            node_write_bytes_per_op: per_op(|it| it.write_bytes as f64),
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

/// Returns the results of each interval of a measurement.
fn intervals(record: &Record) -> Vec<Round> {
    let interval = |histogram: &Histogram<u32>| Round {
        ops_per_s: histogram.len() as f64 * 1e9 / record.interval_ns.max(1) as f64,
        latency_us: Latency::of(histogram),
    };
    record.intervals.iter().map(interval).collect()
}

/// Returns one part of all nodes' usage, divided by the number of operations.
fn usage_per_op(nodes: &[Usage], operations: u64, part: fn(&Usage) -> f64) -> f64 {
    let total: f64 = nodes.iter().map(part).sum();
    if operations == 0 { 0.0 } else { total / operations as f64 }
}

impl Report {
    /// Returns the results of all loads, including those of the sweep and of the other setups.
    pub fn loads(&self) -> impl Iterator<Item = &ScenarioReport> {
        let points = self.sweep.iter().flat_map(|sweep| &sweep.points);
        let others = self.setups.iter().flat_map(|setup| &setup.scenarios);
        self.scenarios.iter().chain(points).chain(others)
    }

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

/// Formats a number with about three significant digits: `940`, `70 k`, `1.20 M`.
pub fn short(number: f64) -> String {
    match number {
        n if n < 1_000.0 => format!("{n:.0}"),
        n if n < 1_000_000.0 => format!("{:.0} k", n / 1e3),
        n => format!("{:.2} M", n / 1e6),
    }
}

/// Formats a fraction as a percentage: `54.3 %`.
pub fn percent(share: f64) -> String {
    format!("{:.1} %", 100.0 * share)
}

/// Formats a latency, given in microseconds, in a suitable unit: `140 ns`, `87 us`, `1.24 ms`,
/// `2.10 s`.
pub fn time(us: f64) -> String {
    match us {
        us if us > 0.0 && us < 1.0 => format!("{:.0} ns", us * 1e3),
        us if us < 1_000.0 => format!("{us:.0} us"),
        us if us < 1_000_000.0 => format!("{:.2} ms", us / 1e3),
        us => format!("{:.2} s", us / 1e6),
    }
}
