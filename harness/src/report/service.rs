//! The service-level targets, which any modern machine must meet. Missing a target fails the
//! benchmark suite.

use super::targets::Targets;
use super::{Report, ScenarioReport, grouped, time};
use crate::load::Via;
use crate::scenario::Scenario;
use serde::{Deserialize, Serialize};

/// The scenarios on which the targets for locks, queues and the cache are judged.
pub const SERVICES: [Scenario; 4] =
    [Scenario::Locks, Scenario::Topic, Scenario::CachePut, Scenario::CacheGet];
/// The number of connections and the pipeline depth at which the services are checked against their
/// targets.
pub const SHAPE: (usize, usize) = (64, 1);

/// The performance targets, as read from `targets.toml`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Limits {
    via: Vec<Via>,
    ops_per_s: f64,
    p95_us: f64,
    lock_p95_us: f64,
    pushes_per_s: f64,
    memory_mb: f64,
    start_ms: f64,
    election_ms: f64,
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
}

/// Checks a suite's report against each target. A target without a measurement counts as missed,
/// unless it does not apply to the cluster's size: the election target needs at least 3 nodes, and
/// the memory target at most 3.
pub fn judge(report: &Report) -> Vec<Check> {
    let (limits, cluster) = (&Targets::known().service_level, &report.cluster);
    let rows = |scenarios: &[Scenario]| -> Vec<&ScenarioReport> {
        let is_judged = |it: &&ScenarioReport| {
            scenarios.iter().any(|scenario| scenario.name() == it.name)
                && (it.connections, it.depth) == SHAPE
                && limits.via.contains(&it.via)
        };
        report.scenarios.iter().filter(is_judged).collect()
    };
    let mut checks = vec![
        rate("each service", &rows(&SERVICES), limits.ops_per_s),
        p95("each service", &rows(&SERVICES), limits.p95_us),
        p95("locks", &rows(&[Scenario::Locks]), limits.lock_p95_us),
        rate("pushes", &rows(&[Scenario::TopicSend]), limits.pushes_per_s),
        errors(report),
    ];
    if cluster.nodes <= 3 {
        let mb = cluster.rss_anon_bytes_max.map(|bytes| bytes as f64 / 1e6);
        checks.push(below("anonymous memory of all nodes", mb, limits.memory_mb, "MB"));
    }
    let worst = |ms: &[f64]| ms.iter().copied().reduce(f64::max);
    checks.push(below("start", worst(&cluster.startup_ms), limits.start_ms, "ms"));
    if cluster.nodes >= 3 {
        checks.push(below("election", worst(&cluster.election_ms), limits.election_ms, "ms"));
    }
    checks
}

impl Check {
    /// Creates the check for `target`. `outcome` has the measurement as text and whether the target
    /// was met, or is `None` if nothing was measured.
    fn new(target: String, outcome: Option<(String, bool)>) -> Check {
        let (measured, met) = outcome.unwrap_or_else(|| ("not measured".into(), false));
        Check { target, measured, met }
    }
}

fn rate(subject: &str, rows: &[&ScenarioReport], least: f64) -> Check {
    let worst = rows.iter().min_by(|one, other| one.ops_per_s.total_cmp(&other.ops_per_s));
    let outcome = worst.map(|it| {
        (format!("{}/s, {} via {}", grouped(it.ops_per_s), it.name, it.via), it.ops_per_s >= least)
    });
    Check::new(format!("{subject}: at least {} operations/s", grouped(least)), outcome)
}

fn p95(subject: &str, rows: &[&ScenarioReport], limit_us: f64) -> Check {
    let us =
        |it: &ScenarioReport| if it.ops_per_s > 0.0 { it.latency_us.p95 } else { f64::INFINITY };
    let worst = rows.iter().max_by(|one, other| us(one).total_cmp(&us(other)));
    let outcome = worst
        .map(|it| (format!("{}, {} via {}", time(us(it)), it.name, it.via), us(it) < limit_us));
    Check::new(format!("{subject}: p95 under {} ms", limit_us / 1e3), outcome)
}

/// Checks that no request failed. A failed request has no latency, so the other targets would not
/// notice it.
fn errors(report: &Report) -> Check {
    let failed = report.scenarios.iter().filter(|it| !it.rounds.is_empty() && it.errors_total > 0);
    let failed: Vec<_> =
        failed.map(|it| format!("{} via {}: {:?}", it.name, it.via, it.errors)).collect();
    let measured = if failed.is_empty() { "none failed".into() } else { failed.join(", ") };
    Check { target: "no request fails".into(), measured, met: failed.is_empty() }
}

fn below(subject: &str, measured: Option<f64>, limit: f64, unit: &str) -> Check {
    let outcome = measured.map(|it| (format!("{} {unit}", grouped(it)), it < limit));
    Check::new(format!("{subject}: under {} {unit}", grouped(limit)), outcome)
}
