//! The results of a chaos run, as data and as a table.

use super::fenced::FencedReport;
use super::fill::Filled;
use super::http::HttpReport;
use super::near::NearReport;
use super::profiles::ProfileReport;
use super::redis::RedisReport;
use super::run::{LOADS, RunConfig};
use super::schedule::Fault;
use super::sick::SickReport;
use super::topic::TopicReport;
use super::vanish::Vanished;
use crate::report::machine::Origin;
use crate::report::{ScenarioReport, grouped};
use comfy_table::Table;
use comfy_table::presets::UTF8_FULL_CONDENSED;
use serde::Serialize;
use std::collections::BTreeMap;
use std::time::Duration;

/// The threshold below which a write pause counts as short, in milliseconds.
const SHORT_MS: f64 = 1_000.0;

/// The complete report of a `tercet-bench chaos` run.
#[derive(Clone, Debug, Serialize)]
pub struct ChaosReport {
    /// The host, date, commit and command line.
    #[serde(flatten)]
    pub origin: Origin,
    /// The results of the fault schedule, if it was run.
    pub run: Option<RunReport>,
    /// The results of the test that kills leaders, if that test was run.
    pub kills: Option<KillsReport>,
    /// The results of the comparison of sick and dead nodes, if it was run.
    pub sick: Option<SickReport>,
}

/// The results of one run that injects scheduled faults into a cluster under load.
#[derive(Clone, Debug, Serialize)]
pub struct RunReport {
    /// The number of nodes.
    pub nodes: u32,
    /// The number of shards at the end.
    pub shards: u32,
    /// The seed of the fault schedule.
    pub seed: u64,
    /// The duration of the loads, in seconds.
    pub seconds: f64,
    /// A description of the nodes' network and disks.
    pub nodes_in: String,
    /// The fault schedule, with one line per fault.
    pub schedule: Vec<String>,
    /// The counts for each kind of fault.
    pub faults: BTreeMap<&'static str, FaultReport>,
    /// The requested kinds of fault that this host cannot inject.
    pub not_run: Vec<NotRun>,
    /// The timeline of the run.
    pub deeds: Vec<TimelineEvent>,
    /// The number of times that a node exited because its disk was full.
    pub ended_full: u64,
    /// The time from the end of the last fault until all nodes were ready and every shard had a
    /// leader, in milliseconds.
    pub healed_ms: f64,
    /// Maps a fault's name to its recovery times: from the end of all active faults to the first
    /// successful write. A recovery from overlapping faults is listed under the one with the
    /// longest time limit.
    pub first_writes: BTreeMap<&'static str, FirstWrites>,
    /// The results of the `fill-connections` faults.
    pub filled: Vec<Filled>,
    /// The results of the `vanish-clients` faults.
    pub vanished: Vec<Vanished>,
    /// For each benchmark scenario, the number of operations that had succeeded by the time all
    /// faults were healed.
    pub ops_when_healed: [u64; LOADS.len()],
    /// The results of each benchmark scenario that ran during the faults.
    pub loads: Vec<ScenarioReport>,
    /// The results of the workload that holds locks and makes fenced writes.
    pub fenced: FencedReport,
    /// The results of the near-cache workload.
    pub near: NearReport,
    /// The results of the topic's producers and consumers.
    pub topic: TopicReport,
    /// The results of the HTTP workers.
    pub http: HttpReport,
    /// The results of the Redis clients.
    pub redis: RedisReport,
    /// The profiles of the nodes, if they were requested.
    pub profiles: Option<ProfileReport>,
    /// The total number of violations that the run's checks detected. Any violation fails the run.
    pub violations_total: u64,
    /// Other reasons to fail the run.
    pub failures: Vec<String>,
}

/// The counts for one kind of fault.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub struct FaultReport {
    /// The number of times that the fault was injected.
    pub begun: u64,
    /// The number of times that the fault had no target, for example because the node was already
    /// dead.
    pub missed: u64,
    /// The longest time for which a client of the library could not write while the fault lasted,
    /// in milliseconds. Other faults may have overlapped it.
    pub stall_ms_max: f64,
}

/// The recovery times for one kind of fault: from its end to the first successful write.
#[derive(Clone, Debug, Default, Serialize)]
pub struct FirstWrites {
    /// The longest acceptable recovery time, in milliseconds. A longer one fails the run.
    pub bound_ms: f64,
    /// For each recovery, the time until a new client had written to the slowest shard, in
    /// milliseconds.
    pub slowest_ms: Vec<f64>,
    /// The median of `slowest_ms`.
    pub median_ms: f64,
    /// The maximum of `slowest_ms`.
    pub max_ms: f64,
    /// For each recovery, the time from the end of the faults until the load generator's clients
    /// first completed an operation, in milliseconds. Only after `cut-all` does the harness wait
    /// for that operation. After other faults the measurement may end sooner, and then adds no
    /// entry here.
    pub standing_ms: Vec<f64>,
    /// The number of recoveries that were unfinished, but still within their time limit, when the
    /// next fault began. They count neither as passed nor as failed.
    pub cut_short: u64,
}

impl FirstWrites {
    /// Records a complete recovery.
    pub fn came(&mut self, slowest: Duration, standing: Option<Duration>) {
        let millis = |length: Duration| length.as_secs_f64() * 1e3;
        self.slowest_ms.push(millis(slowest));
        self.standing_ms.extend(standing.map(millis));
        let mut sorted = self.slowest_ms.clone();
        sorted.sort_unstable_by(f64::total_cmp);
        (self.median_ms, self.max_ms) = (median(&sorted), sorted[sorted.len() - 1]);
    }
}

/// A requested kind of fault that this host cannot inject.
#[derive(Clone, Debug, Serialize)]
pub struct NotRun {
    /// The name of the fault.
    pub fault: &'static str,
    /// The reason that the fault cannot be injected.
    pub why: String,
}

/// An event in the timeline of a run.
#[derive(Clone, Debug, Serialize)]
pub struct TimelineEvent {
    /// The time since the start of the schedule, in seconds.
    pub at_s: f64,
    /// A description of the event.
    pub what: String,
}

/// The results of repeatedly killing the leader of a single-shard cluster.
#[derive(Clone, Debug, Default, Serialize)]
pub struct KillsReport {
    /// The number of nodes.
    pub nodes: u32,
    /// For each trial, the longest time without a successful write, in milliseconds.
    pub silences_ms: Vec<f64>,
    /// Like `silences_ms`, but measured with near caches in use. A new leader must wait for the
    /// near caches' leases before it writes.
    pub silences_near_ms: Vec<f64>,
    /// The results of the near-cache workload.
    pub near: Option<NearReport>,
    /// The profiles of the nodes, if they were requested.
    pub profiles: Option<ProfileReport>,
    /// The number of violations detected while leaders were being killed.
    pub violations_total: u64,
    /// Descriptions of the first violations that were detected.
    pub violations: Vec<String>,
}

impl NotRun {
    /// Records why `fault` cannot be injected.
    pub fn new(fault: Fault, why: &str) -> NotRun {
        NotRun { fault: fault.name(), why: why.into() }
    }
}

impl RunReport {
    /// Creates an empty report.
    pub fn new(config: &RunConfig, schedule: &str, nodes_in: &str) -> RunReport {
        RunReport {
            nodes: config.cluster.nodes,
            shards: super::splits::SHARDS,
            seed: config.seed,
            seconds: config.length.as_secs_f64(),
            nodes_in: nodes_in.into(),
            schedule: schedule.lines().map(|line| line.trim().to_string()).collect(),
            faults: BTreeMap::new(),
            not_run: Vec::new(),
            deeds: Vec::new(),
            ended_full: 0,
            healed_ms: 0.0,
            first_writes: BTreeMap::new(),
            filled: Vec::new(),
            vanished: Vec::new(),
            ops_when_healed: [0; LOADS.len()],
            loads: Vec::new(),
            fenced: FencedReport::default(),
            near: NearReport::default(),
            topic: TopicReport::default(),
            http: HttpReport::default(),
            redis: RedisReport::default(),
            profiles: None,
            violations_total: 0,
            failures: Vec::new(),
        }
    }

    /// Adds the results of the lock holders.
    pub fn take_fenced(&mut self, fenced: FencedReport) {
        self.violations_total += fenced.violations_total;
        self.failures.extend(fenced.missing());
        self.fenced = fenced;
    }

    /// Adds the results of the near-cache workload to this report.
    pub fn take_near(&mut self, near: NearReport) {
        self.violations_total += near.violations_total();
        self.failures.extend(near.missing());
        self.near = near;
    }

    /// Adds the results of the topic's producers and consumers.
    pub fn take_topic(&mut self, topic: TopicReport) {
        self.violations_total += topic.violations_total;
        self.failures.extend(topic.failures.iter().map(|it| format!("topic: {it}")));
        self.topic = topic;
    }

    /// Adds the results of the HTTP workers.
    pub fn take_http(&mut self, http: HttpReport) {
        self.violations_total += http.violations_total;
        self.failures.extend(http.failures.iter().map(|it| format!("http: {it}")));
        self.http = http;
    }

    /// Adds the results of the Redis clients.
    pub fn take_redis(&mut self, redis: RedisReport) {
        self.violations_total += redis.violations_total;
        self.failures.extend(redis.failures.iter().map(|it| format!("redis: {it}")));
        self.redis = redis;
    }

    /// Adds the results of profiling the nodes.
    pub fn take_profiles(&mut self, profiles: Option<ProfileReport>) {
        self.failures.extend(profiles.as_ref().and_then(ProfileReport::failure));
        self.profiles = profiles;
    }

    /// Checks that each workload completed more operations after all faults were healed.
    pub fn served_after_healing(&mut self, ops: impl Iterator<Item = u64>) {
        for (at, ops) in ops.enumerate() {
            if ops <= self.ops_when_healed[at] {
                self.failures
                    .push(format!("load {at}: nothing was served after everything was healed"));
            }
        }
    }

    /// Formats the report as tables, with a row for each kind of fault and for each load.
    pub fn table(&self) -> String {
        let head = [
            "fault",
            "times",
            "nothing to hit",
            "longest stall",
            "first write: median",
            "max",
            "bound",
            "not judged",
        ];
        let mut faults = table(&head);
        for (name, row) in &self.faults {
            let mut cells = vec![name.to_string(), row.begun.to_string(), row.missed.to_string()];
            let seconds = |ms: f64| format!("{:.2} s", ms / 1e3);
            cells.push(seconds(row.stall_ms_max));
            if let Some(first) = self.first_writes.get(name) {
                let came = !first.slowest_ms.is_empty();
                let of = |ms: f64| if came { seconds(ms) } else { "-".into() };
                cells.extend([of(first.median_ms), of(first.max_ms), seconds(first.bound_ms)]);
                cells.push(first.cut_short.to_string());
            }
            faults.add_row(cells);
        }
        for row in &self.not_run {
            faults.add_row([row.fault.to_string(), "NOT RUN".into(), "-".into()]);
        }
        let mut text = format!(
            "{faults}\n{}\n{} nodes, {} shards at the end, seed {}: all ready and led {:.1} s after the last fault; nodes ended {} times \
             because their disk was full",
            self.loads_table(),
            self.nodes,
            self.shards,
            self.seed,
            self.healed_ms / 1e3,
            self.ended_full
        );
        for lines in [self.fenced.lines(), self.near.lines(), self.topic.lines(), self.http.lines()]
        {
            text += &format!("\n{lines}");
        }
        text += &format!("\n{}", self.redis.lines());
        text.extend(self.profiles.iter().map(|it| format!("\n{}", it.line())));
        for load in self.loads.iter().filter(|load| load.circles > 0) {
            text += &format!(
                "\n{}: {} cycles were closed, {} victims refused",
                load.name, load.circles, load.victims
            );
        }
        for filled in &self.filled {
            text += &format!("\n{}", filled.line());
        }
        for vanished in &self.vanished {
            text += &format!("\n{}", vanished.line());
        }
        let violations = self.loads.iter().flat_map(|load| &load.violations);
        for violation in violations {
            text += &format!("\nVIOLATION {violation}");
        }
        for failure in &self.failures {
            text += &format!("\nFAILED {failure}");
        }
        text
    }

    fn loads_table(&self) -> String {
        let head = [
            "load",
            "operations",
            "retries",
            "reconnects",
            "errors",
            "longest silence",
            "violations",
        ];
        let mut loads = table(&head);
        for load in &self.loads {
            loads.add_row([
                load.name.clone(),
                grouped(load.operations as f64),
                grouped(load.retries as f64),
                grouped(load.reconnects as f64),
                grouped(load.errors_total as f64),
                format!("{:.2} s", load.silence_ms_max / 1e3),
                load.violations_total.to_string(),
            ]);
        }
        loads.to_string()
    }
}

impl KillsReport {
    /// Formats the report as a summary for the terminal.
    pub fn lines(&self) -> String {
        let mut text =
            format!("leader of {} nodes killed {}", self.nodes, silences(&self.silences_ms));
        if let Some(near) = &self.near {
            let silences = silences(&self.silences_near_ms);
            text += &format!("\nbeside near caches killed {silences}\n{}", near.lines());
        }
        text.extend(self.profiles.iter().map(|it| format!("\n{}", it.line())));
        text + &format!("\n{} violations", self.violations_total)
    }
}

/// Summarizes the write pauses: the median, the worst, and the number of short ones.
fn silences(silences_ms: &[f64]) -> String {
    let mut sorted = silences_ms.to_vec();
    sorted.sort_unstable_by(f64::total_cmp);
    let (count, last) = (sorted.len(), sorted.last().copied().unwrap_or_default());
    let short = sorted.iter().filter(|ms| **ms < SHORT_MS).count();
    format!(
        "{count} times: longest stretch without a write {:.0} ms in the median, {last:.0} ms at worst, under 1 s in \
         {short} of {count}",
        median(&sorted)
    )
}

/// The median of sorted figures.
pub(super) fn median(sorted: &[f64]) -> f64 {
    let half = sorted.len() / 2;
    match sorted.len() {
        0 => 0.0,
        n if n % 2 == 1 => sorted[half],
        _ => f64::midpoint(sorted[half - 1], sorted[half]),
    }
}

impl ChaosReport {
    /// Creates an empty report.
    pub fn new(flags: Vec<String>) -> ChaosReport {
        ChaosReport { origin: Origin::here(flags), run: None, kills: None, sick: None }
    }

    /// Returns the report as JSON.
    pub fn json(&self) -> String {
        let mut text = serde_json::to_string_pretty(self).expect("all of it can be JSON");
        text.push('\n');
        text
    }
}

pub(super) fn table(head: &[&str]) -> Table {
    let mut table = Table::new();
    table.load_style(UTF8_FULL_CONDENSED).set_header(head);
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_writes_report_their_median_and_maximum() {
        let mut first = FirstWrites::default();
        for ms in [900, 200, 400] {
            first.came(Duration::from_millis(ms), None);
        }
        assert_eq!((first.median_ms, first.max_ms), (400.0, 900.0));
        assert!(first.standing_ms.is_empty());
    }

    #[test]
    fn kills_report_the_median_the_maximum_and_the_short_pauses() {
        let silences_ms = vec![1_200.0, 300.0, 500.0, 400.0];
        let line = KillsReport { nodes: 3, silences_ms, ..KillsReport::default() }.lines();
        assert!(
            line.contains("450 ms in the median, 1200 ms at worst, under 1 s in 3 of 4"),
            "{line}"
        );
    }
}
