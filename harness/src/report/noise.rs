//! Finds the figures that vary too much among the rounds to be used.

use super::{Report, ScenarioReport, grouped, time};
use paired::Spread;
use serde::Serialize;

/// The widest range of the rounds in which a rate or a p50 is usable, as a fraction of its median.
const RANGE_MAX: f64 = 0.25;
/// The same for a p95 or a p99, which a single stall can move.
const TAIL_RANGE_MAX: f64 = 1.0;
/// The sign before a noisy figure in a table.
const MARK: &str = "~";

/// A figure of a load.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Figure {
    /// The rate.
    OpsPerS,
    /// The median latency.
    P50,
    /// The 95th percentile.
    P95,
    /// The 99th percentile.
    P99,
}

impl Figure {
    const ALL: [Figure; 4] = [Figure::OpsPerS, Figure::P50, Figure::P95, Figure::P99];

    /// Formats the figure, with a mark if it is noisy.
    pub(super) fn text(self, load: &ScenarioReport) -> String {
        let mark = if load.noisy.contains(&self) { MARK } else { "" };
        let format = if self == Figure::OpsPerS { grouped } else { time };
        format!("{mark}{}", format(self.of(load)))
    }

    pub(super) fn of(self, load: &ScenarioReport) -> f64 {
        match self {
            Figure::OpsPerS => load.ops_per_s,
            Figure::P50 => load.latency_us.p50,
            Figure::P95 => load.latency_us.p95,
            Figure::P99 => load.latency_us.p99,
        }
    }

    fn range_max(self) -> f64 {
        match self {
            Figure::OpsPerS | Figure::P50 => RANGE_MAX,
            Figure::P95 | Figure::P99 => TAIL_RANGE_MAX,
        }
    }
}

/// Returns the noisy figures of a load. `rounds` must not be empty.
pub(super) fn noisy(rounds: &[ScenarioReport]) -> Vec<Figure> {
    let is_noisy = |figure: &Figure| {
        let Spread { median, low, high } = Spread::of(rounds.iter().map(|it| figure.of(it)));
        high - low > figure.range_max() * median
    };
    Figure::ALL.into_iter().filter(is_noisy).collect()
}

/// Returns the table cells of a load's rate, p50, p95 and p99.
pub(super) fn cells(load: &ScenarioReport) -> [String; 4] {
    Figure::ALL.map(|figure| figure.text(load))
}

/// Returns a sentence about the noise in the report's main table, if it has one.
pub(super) fn describe(report: &Report) -> Option<String> {
    let rows = Vec::from_iter(report.scenarios.iter().filter(|it| !it.rounds.is_empty()));
    if rows.first()?.rounds.len() == 1 {
        return Some("Noise: unknown, because there was only one round.".into());
    }

    let noisy: usize = rows.iter().map(|it| it.noisy.len()).sum();
    Some(format!(
        "Noise: {noisy} of {} figures in the main table are too noisy to use, and marked {MARK}. \
         Their rounds span over {:.0} % of the median, or over {:.0} % for a p95 or p99.",
        rows.len() * Figure::ALL.len(),
        100.0 * RANGE_MAX,
        100.0 * TAIL_RANGE_MAX
    ))
}
