//! The service-level targets, which any modern machine must meet. Missing a target fails the
//! benchmark suite.
//!
//! A p99 is set by rare stalls, and a host may have those without Tercet. So each p99 is measured
//! beside its floor. If the floor misses the target, the run says nothing about Tercet, and the
//! verdict is inconclusive.

use super::noise::Figure;
use super::targets::Targets;
use super::{Report, ScenarioReport, grouped, time};
use crate::load::Via;
use crate::scenario::Scenario;
use serde::{Deserialize, Serialize};

/// The scenarios on which the targets for locks, queues and the cache are judged.
pub const SERVICES: [Scenario; 4] =
    [Scenario::Locks, Scenario::Topic, Scenario::CachePut, Scenario::CacheGet];
/// The scenario on which the targets for a mix of reads and writes are judged.
pub const MIX: Scenario = Scenario::CacheMixed;
/// The scenario on which the target for pushes is judged.
pub const PUSHES: Scenario = Scenario::TopicSend;
/// The scenario on which the target for concurrent requests is judged.
pub const CONCURRENT: Scenario = Scenario::Mixed;
/// The number of connections and the pipeline depth at which the services are checked against their
/// targets.
pub const SHAPE: (usize, usize) = (64, 1);

/// The fraction of an open loop's rate that must be served. Requests that are never sent have no
/// latency, so the p99 alone would not notice them.
pub(super) const SERVED_MIN: f64 = 0.95;

/// The performance targets, as read from `targets.toml`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Limits {
    via: Vec<Via>,
    ops_per_s: f64,
    p95_us: f64,
    lock_p95_us: f64,
    pushes_per_s: f64,
    /// The rate of the open loop in which the p99 is judged.
    pub open_loop_per_s: f64,
    p99_us: f64,
    lock_p99_us: f64,
    /// The number of requests in flight at which none may fail.
    pub concurrent_requests: usize,
    memory_mb: f64,
    start_ms: f64,
    election_ms: f64,
}

/// The result of checking a target, from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The target is met.
    Met,
    /// The host misses the target even without Tercet.
    Inconclusive,
    /// The target is missed, which fails the run.
    Missed,
}

/// The verdict on one target.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Check {
    /// The target, in words.
    pub target: String,
    /// The worst measurement, in words.
    pub measured: String,
    /// True if the target is met.
    pub met: bool,
    /// The verdict, which also tells an inconclusive target from a missed one.
    pub verdict: Verdict,
}

/// Checks a suite's report against each target. A target without a measurement counts as missed,
/// unless it does not apply to the cluster's size: the election target needs at least 3 nodes, and
/// the memory target at most 3.
pub fn judge(report: &Report) -> Vec<Check> {
    let limits = &Targets::known().service_level;
    let cluster = &report.cluster;
    let rows = |scenarios: &[Scenario], is_judged: &dyn Fn(&ScenarioReport) -> bool| {
        let is_named = |it: &ScenarioReport| scenarios.iter().any(|one| one.name() == it.name);
        Vec::from_iter(report.scenarios.iter().filter(|it| is_named(it) && is_judged(it)))
    };
    let closed = |scenarios: &[Scenario]| {
        rows(scenarios, &|it| (it.connections, it.depth) == SHAPE && limits.via.contains(&it.via))
    };
    let open =
        |scenarios: &[Scenario]| rows(scenarios, &|it| it.rate == Some(limits.open_loop_per_s));
    let crowded =
        rows(&[CONCURRENT], &|it| it.connections * it.depth >= limits.concurrent_requests);
    let mix = || Vec::from_iter(closed(&[MIX]).into_iter().filter(|it| !it.rounds.is_empty()));

    let mut checks = vec![
        rate("each service", &closed(&SERVICES), limits.ops_per_s),
        p95("each service", &closed(&SERVICES), limits.p95_us),
        p95("locks", &closed(&[Scenario::Locks]), limits.lock_p95_us),
        p99("each service", &open(&SERVICES), limits.open_loop_per_s, limits.p99_us),
        p99("locks", &open(&[Scenario::Locks]), limits.open_loop_per_s, limits.lock_p99_us),
        rate("70 % reads", &mix(), limits.ops_per_s),
        p95("70 % reads", &mix(), limits.p95_us),
        rate("pushes", &closed(&[PUSHES]), limits.pushes_per_s),
        concurrent(crowded.first().copied(), limits.concurrent_requests),
        errors(report),
    ];
    if cluster.nodes <= 3 {
        let mb = cluster.rss_anon_bytes_max.map(|bytes| bytes as f64 / 1e6);
        let limit_mb = limits.memory_mb * f64::from(cluster.cores.max(1));
        checks.push(below("anonymous memory of all nodes", mb, limit_mb, "MB"));
    }

    let worst = |ms: &[f64]| ms.iter().copied().reduce(f64::max);
    checks.push(below("start", worst(&cluster.startup_ms), limits.start_ms, "ms"));
    if cluster.nodes >= 3 {
        checks.push(below("election", worst(&cluster.election_ms), limits.election_ms, "ms"));
    }
    checks
}

impl Verdict {
    /// Returns the verdict's word in a table.
    pub fn word(self) -> &'static str {
        match self {
            Verdict::Met => "met",
            Verdict::Inconclusive => "inconclusive",
            Verdict::Missed => "MISSED",
        }
    }

    fn of(is_met: bool) -> Verdict {
        if is_met { Verdict::Met } else { Verdict::Missed }
    }
}

impl Check {
    /// Creates the check for `target`. `outcome` has the measurement as text and the verdict, or is
    /// `None` if nothing was measured.
    fn new(target: String, outcome: Option<(String, Verdict)>) -> Check {
        let (measured, verdict) =
            outcome.unwrap_or_else(|| ("not measured".into(), Verdict::Missed));
        Check { target, measured, met: verdict == Verdict::Met, verdict }
    }
}

fn rate(subject: &str, rows: &[&ScenarioReport], least: f64) -> Check {
    let worst = rows.iter().min_by(|one, other| one.ops_per_s.total_cmp(&other.ops_per_s));
    let outcome = worst.map(|it| {
        let measured = format!("{}/s, {} via {}", Figure::OpsPerS.text(it), it.name, it.via);
        (measured, Verdict::of(it.ops_per_s >= least))
    });
    Check::new(format!("{subject}: at least {} operations/s", grouped(least)), outcome)
}

fn p95(subject: &str, rows: &[&ScenarioReport], limit_us: f64) -> Check {
    let us =
        |it: &ScenarioReport| if it.ops_per_s > 0.0 { it.latency_us.p95 } else { f64::INFINITY };
    let worst = rows.iter().max_by(|one, other| us(one).total_cmp(&us(other)));
    let outcome = worst.map(|it| {
        let latency = if us(it).is_finite() { Figure::P95.text(it) } else { "no reply".into() };
        (format!("{latency}, {} via {}", it.name, it.via), Verdict::of(us(it) < limit_us))
    });
    Check::new(format!("{subject}: p95 under {} ms", limit_us / 1e3), outcome)
}

/// Checks the p99 of open loops at `rate`. The row with the worst verdict decides, so an
/// inconclusive row hides no miss.
fn p99(subject: &str, rows: &[&ScenarioReport], rate: f64, limit_us: f64) -> Check {
    let floor_us = |it: &ScenarioReport| it.floor.and_then(|floor| floor.p99_us);
    let is_served = |it: &ScenarioReport| it.ops_per_s >= SERVED_MIN * rate;
    let verdict = |it: &ScenarioReport| match floor_us(it) {
        Some(floor_us) if floor_us < limit_us => {
            Verdict::of(is_served(it) && it.latency_us.p99 < limit_us)
        }
        _ => Verdict::Inconclusive,
    };

    let worst =
        rows.iter().max_by_key(|it| (verdict(it), !is_served(it), it.latency_us.p99 as u64));
    let outcome = worst.map(|it| {
        let mut measured = format!("{}, {}", Figure::P99.text(it), it.name);
        if !is_served(it) {
            measured += &format!(", which served only {}/s", grouped(it.ops_per_s));
        }
        measured += &format!("; floor {}", floor_us(it).map_or("not measured".into(), time));
        (measured, verdict(it))
    });
    let target =
        format!("{subject}: p99 under {} ms at {} requests/s", limit_us / 1e3, grouped(rate));
    Check::new(target, outcome)
}

fn concurrent(row: Option<&ScenarioReport>, requests: usize) -> Check {
    let outcome = row.map(|it| {
        let failed = it.errors_total;
        let measured = format!("{failed} failed, {} succeeded", grouped(it.operations as f64));
        (measured, Verdict::of(failed == 0 && it.operations > 0))
    });
    Check::new(format!("{} concurrent requests: none fails", grouped(requests as f64)), outcome)
}

/// Checks that no request failed. A failed request has no latency, so the other targets would not
/// notice it.
fn errors(report: &Report) -> Check {
    let failed = report.scenarios.iter().filter(|it| !it.rounds.is_empty() && it.errors_total > 0);
    let failed: Vec<_> =
        failed.map(|it| format!("{} via {}: {:?}", it.name, it.via, it.errors)).collect();
    let measured = if failed.is_empty() { "none failed".into() } else { failed.join(", ") };
    Check::new("no request fails".into(), Some((measured, Verdict::of(failed.is_empty()))))
}

fn below(subject: &str, measured: Option<f64>, limit: f64, unit: &str) -> Check {
    let outcome = measured.map(|it| (format!("{} {unit}", grouped(it)), Verdict::of(it < limit)));
    Check::new(format!("{subject}: under {} {unit}", grouped(limit)), outcome)
}
