//! Targets and published figures, from `targets.toml`.

use super::{ScenarioReport, StepReport};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::LazyLock;

static KNOWN: LazyLock<Targets> = LazyLock::new(|| {
    toml::from_str(include_str!("../../targets.toml")).expect("a test reads the same text")
});

/// What figures stand beside.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Targets {
    /// Our goals.
    pub target: Vec<Target>,
    /// What others reach.
    pub published: Vec<Published>,
}

/// A goal for a scenario at a shape.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Target {
    /// The scenario.
    pub scenario: String,
    /// Connections.
    pub connections: usize,
    /// Depth.
    pub depth: usize,
    /// What goes from one step to another, by its name: the figures are its own; none = all steps.
    pub span: Option<String>,
    /// Operations a second, at least.
    pub ops_per_s: Option<f64>,
    /// The median, at most, in microseconds.
    pub p50_us: Option<f64>,
    /// p99, at most, in microseconds.
    pub p99_us: Option<f64>,
    /// The median, at most, as a multiple of the floor's.
    pub p50_of_floor: Option<f64>,
    /// Reads that near caches answer, in all reads, at least.
    pub hit_rate: Option<f64>,
    /// Operations a second, at least, as a multiple of those without near caches.
    pub ops_of_off: Option<f64>,
    /// p99, at most, as a multiple of that without the noisy tenant.
    pub p99_of_alone: Option<f64>,
    /// Where it comes from.
    pub source: String,
}

/// What another system reaches.
#[derive(Clone, Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub struct Published {
    /// The system.
    pub system: String,
    /// Our scenario that it compares with.
    pub like: String,
    /// Connections, if it is known.
    pub connections: Option<usize>,
    /// Depth, if it is known.
    pub depth: Option<usize>,
    /// Operations a second.
    pub ops_per_s: Option<f64>,
    /// The median, in microseconds.
    pub p50_us: Option<f64>,
    /// p99, in microseconds.
    pub p99_us: Option<f64>,
    /// Where it comes from.
    pub source: String,
}

/// A figure beside its target.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Verdict {
    /// Whether all of it is met.
    pub met: bool,
    /// The target, in words.
    pub wanted: String,
    /// Operations a second, as a part of the target's.
    pub ops_ratio: Option<f64>,
    /// p99, as a part of the most that is allowed.
    pub p99_ratio: Option<f64>,
    /// The median, or the median over the floor, as a part of the most that is allowed.
    pub p50_ratio: Option<f64>,
    /// Hits in all reads, as a part of the target's.
    pub hit_ratio: Option<f64>,
    /// What near caches make faster, as a part of the target's.
    pub off_ratio: Option<f64>,
}

impl Verdict {
    /// The ratio that says most. Of what near caches are to do it is the worse one.
    pub fn ratio(&self) -> f64 {
        let near = self.hit_ratio.into_iter().chain(self.off_ratio).reduce(f64::min);
        self.ops_ratio.or(self.p50_ratio).or(self.p99_ratio).or(near).unwrap_or_default()
    }
}

impl Targets {
    /// The ones of this project.
    pub fn known() -> &'static Targets {
        &KNOWN
    }

    /// How a scenario stands, if there is a target for it at its shape. An open loop has none.
    pub fn verdict(&self, report: &ScenarioReport) -> Option<Verdict> {
        let fits = |target: &&Target| {
            target.scenario == report.label()
                && (target.connections, target.depth) == (report.connections, report.depth)
        };
        let target = self.target.iter().find(fits).filter(|_| report.rate.is_none())?;
        let whole = StepReport { ops_per_s: report.ops_per_s, latency_us: report.latency_us };
        let own = match &target.span {
            Some(span) => report.spans.get(span.as_str()).copied().unwrap_or_default(),
            None => whole,
        };
        let ops_ratio = target.ops_per_s.map(|wanted| own.ops_per_s / wanted);
        let at_most = |us: f64, wanted: f64| if us > 0.0 { us / wanted } else { f64::INFINITY };
        let p99_ratio = target.p99_us.map(|wanted| at_most(own.latency_us.p99, wanted));
        let beside = report.p99_of_alone.unwrap_or(f64::INFINITY);
        let p99_ratio = p99_ratio.or(target.p99_of_alone.map(|wanted| beside / wanted));
        let over = report.floor.map_or(f64::INFINITY, |it| at_most(own.latency_us.p50, it.p50_us));
        let p50_ratio = target.p50_of_floor.map(|wanted| over / wanted);
        let p50_ratio =
            p50_ratio.or(target.p50_us.map(|wanted| at_most(own.latency_us.p50, wanted)));
        let is_of = |is: Option<f64>, wanted| is.unwrap_or_default() / wanted;
        let hit_ratio = target.hit_rate.map(|wanted| is_of(report.hit_rate, wanted));
        let off_ratio = target.ops_of_off.map(|wanted| is_of(report.ops_of_off, wanted));
        let met = ops_ratio.is_none_or(|ratio| ratio >= 1.0)
            && p99_ratio.is_none_or(|ratio| ratio <= 1.0)
            && p50_ratio.is_none_or(|ratio| ratio <= 1.0)
            && hit_ratio.is_none_or(|ratio| ratio >= 1.0)
            && off_ratio.is_none_or(|ratio| ratio >= 1.0);
        let wanted = target.to_string();
        Some(Verdict { met, wanted, ops_ratio, p99_ratio, p50_ratio, hit_ratio, off_ratio })
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let rate = self.ops_per_s.map(|ops| format!("{}/s", super::short(ops)));
        let median = self.p50_us.map(|us| format!("p50 < {}", bound(us)));
        let tail = self.p99_us.map(|us| format!("p99 < {}", bound(us)));
        let over = self.p50_of_floor.map(|over| format!("p50 <= {over} x"));
        let hits = self.hit_rate.map(|rate| format!("hits > {:.0} %", 100.0 * rate));
        let off = self.ops_of_off.map(|over| format!("{over} x without near caches"));
        let alone = self.p99_of_alone.map(|over| format!("p99 <= {over} x alone"));
        let all = [rate, median, tail, over, hits, off, alone].into_iter().flatten();
        let all: Vec<String> = all.collect();
        let span = self.span.as_ref().map_or(String::new(), |span| format!("{span}: "));
        write!(f, "{span}{}", all.join(", "))
    }
}

/// The most that is allowed: `400 us`, `3 ms`.
fn bound(us: f64) -> String {
    if us < 1e3 { format!("{us:.0} us") } else { format!("{:.0} ms", us / 1e3) }
}
