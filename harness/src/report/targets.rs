//! The targets and goals in `targets.toml`, and the verdicts on the goals.

use super::{ScenarioReport, service};
use crate::load::Via;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::LazyLock;

static KNOWN: LazyLock<Targets> = LazyLock::new(|| {
    toml::from_str(include_str!("../../targets.toml")).expect("a test reads the same text")
});

/// The contents of `targets.toml`.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Targets {
    pub(super) service_level: service::Limits,
    /// The goal for the p99 of puts at half of saturation, as a multiple of the p50 of a lone put.
    pub half_p99_of_lone_p50: f64,
    /// The goals of scenarios.
    pub goals: Vec<Goal>,
}

/// A goal for a scenario at a shape. Each bound is a ratio of two measurements of the same run.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Goal {
    /// The scenario.
    pub scenario: String,
    /// The interface.
    #[serde(default)]
    pub via: Via,
    /// Connections and depth.
    pub shape: (usize, usize),
    /// The span whose p50 is judged instead of that of all steps.
    pub span: Option<String>,
    /// The lowest rate, as a share of the floor's.
    pub ops_of_floor: Option<f64>,
    /// The highest p50, as a multiple of the floor's.
    pub p50_of_floor: Option<f64>,
    /// The lowest share of reads that near caches answer.
    pub hit_rate: Option<f64>,
    /// The lowest rate, as a multiple of the rate without near caches.
    pub ops_of_off: Option<f64>,
    /// The highest p99, as a multiple of the p99 without the noisy tenant.
    pub p99_of_alone: Option<f64>,
}

/// The verdict on a goal. Each ratio is a measurement divided by its bound.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Verdict {
    /// True if every bound is met.
    pub met: bool,
    /// The goal, in words.
    pub wanted: String,
    /// The ratio for [`Goal::ops_of_floor`].
    pub ops_ratio: Option<f64>,
    /// The ratio for [`Goal::p99_of_alone`].
    pub p99_ratio: Option<f64>,
    /// The ratio for [`Goal::p50_of_floor`].
    pub p50_ratio: Option<f64>,
    /// The ratio for [`Goal::hit_rate`].
    pub hit_ratio: Option<f64>,
    /// The ratio for [`Goal::ops_of_off`].
    pub off_ratio: Option<f64>,
}

impl Targets {
    /// Returns the targets of this project.
    pub fn known() -> &'static Targets {
        &KNOWN
    }

    /// Judges a closed loop, if it has a goal and the floor that the goal refers to.
    pub fn verdict(&self, report: &ScenarioReport) -> Option<Verdict> {
        let fits = |goal: &&Goal| {
            (&goal.scenario, goal.via) == (&report.label(), report.via)
                && goal.shape == (report.connections, report.depth)
        };
        let goal = self.goals.iter().find(fits).filter(|_| report.rate.is_none())?;
        if goal.ops_of_floor.or(goal.p50_of_floor).is_some() && report.floor.is_none() {
            return None;
        }
        let p50_of_floor = match &goal.span {
            Some(span) => report
                .spans
                .get(span.as_str())
                .zip(report.floor)
                .map(|(it, floor)| it.latency_us.p50 / floor.p50_us),
            None => report.p50_of_floor.filter(|_| report.operations > 0),
        };
        // A missing measurement misses its bound.
        let at_least = |is: Option<f64>, bound: Option<f64>| Some(is.unwrap_or(0.0) / bound?);
        let at_most =
            |is: Option<f64>, bound: Option<f64>| Some(is.unwrap_or(f64::INFINITY) / bound?);
        let ops_ratio = at_least(report.ops_of_floor, goal.ops_of_floor);
        let hit_ratio = at_least(report.hit_rate, goal.hit_rate);
        let off_ratio = at_least(report.ops_of_off, goal.ops_of_off);
        let p50_ratio = at_most(p50_of_floor, goal.p50_of_floor);
        let p99_ratio = at_most(report.p99_of_alone, goal.p99_of_alone);
        let met = [ops_ratio, hit_ratio, off_ratio].iter().flatten().all(|ratio| *ratio >= 1.0)
            && [p50_ratio, p99_ratio].iter().flatten().all(|ratio| *ratio <= 1.0);
        let wanted = goal.to_string();
        Some(Verdict { met, wanted, ops_ratio, p99_ratio, p50_ratio, hit_ratio, off_ratio })
    }
}

impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let bounds = [
            self.ops_of_floor.map(|share| format!("rate >= {share} x")),
            self.p50_of_floor.map(|times| format!("p50 <= {times} x")),
            self.hit_rate.map(|rate| format!("hits >= {:.0} %", 100.0 * rate)),
            self.ops_of_off.map(|times| format!("rate >= {times} x")),
            self.p99_of_alone.map(|times| format!("p99 <= {times} x")),
        ];
        let span = self.span.as_ref().map_or(String::new(), |span| format!("{span} "));
        write!(f, "{span}{}", bounds.into_iter().flatten().collect::<Vec<_>>().join(", "))
    }
}
