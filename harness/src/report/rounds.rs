//! Combines the rounds of one benchmark scenario into one result.

use super::{Latency, ScenarioReport, noise};
use crate::floor::Floor;
use paired::Spread;
use serde::{Deserialize, Serialize};

/// The throughput and latencies of one round, or of one interval of a measurement.
#[derive(Clone, Copy, Debug, Deserialize, Serialize)]
pub struct Round {
    /// The number of successful operations per second.
    pub ops_per_s: f64,
    /// The latencies of the successful operations.
    pub latency_us: Latency,
}

impl ScenarioReport {
    /// Combines the rounds of one load into one report. `rounds` must not be empty.
    ///
    /// - Rates, percentiles and floors are the medians over the rounds.
    /// - A ratio to a floor is computed in each round, and the median is taken.
    /// - The maximum latency and the longest pause are those of the worst round.
    /// - Counts are summed, so that no error is hidden.
    /// - All other fields come from the round with the median rate.
    pub fn of_rounds(rounds: &[ScenarioReport]) -> ScenarioReport {
        let optional = |part: fn(&ScenarioReport) -> Option<f64>| {
            rounds.iter().find_map(part).map(|_| Spread::of(rounds.iter().filter_map(part)).median)
        };
        let spread = |part: fn(&ScenarioReport) -> f64| Spread::of(rounds.iter().map(part));
        let sum = |part: fn(&ScenarioReport) -> u64| rounds.iter().map(part).sum();
        let mut by_rate: Vec<&ScenarioReport> = rounds.iter().collect();
        by_rate.sort_by(|one, other| one.ops_per_s.total_cmp(&other.ops_per_s));
        let middle = by_rate[rounds.len() / 2];
        let round = |it: &Self| Round { ops_per_s: it.ops_per_s, latency_us: it.latency_us };
        let mut all = ScenarioReport {
            rounds: rounds.iter().map(round).collect(),
            noisy: noise::noisy(rounds),
            rate: optional(|it| it.rate),
            seconds: rounds.iter().map(|it| it.seconds).sum(),
            ops_per_s: spread(|it| it.ops_per_s).median,
            latency_us: Latency {
                p50: spread(|it| it.latency_us.p50).median,
                p95: spread(|it| it.latency_us.p95).median,
                p99: spread(|it| it.latency_us.p99).median,
                p999: spread(|it| it.latency_us.p999).median,
                max: spread(|it| it.latency_us.max).high,
                mean: spread(|it| it.latency_us.mean).median,
            },
            floor: middle.floor.map(|floor| Floor {
                ops_per_s: optional(|it| Some(it.floor?.ops_per_s)).unwrap_or_default(),
                p50_us: optional(|it| Some(it.floor?.p50_us)).unwrap_or_default(),
                p99_us: optional(|it| it.floor?.p99_us),
                ..floor
            }),
            ops_of_floor: optional(|it| it.ops_of_floor),
            p50_of_floor: optional(|it| it.p50_of_floor),
            silence_ms_max: spread(|it| it.silence_ms_max).high,
            operations: sum(|it| it.operations),
            errors_total: sum(|it| it.errors_total),
            errors: Default::default(),
            violations_total: sum(|it| it.violations_total),
            violations: rounds.iter().flat_map(|it| it.violations.clone()).collect(),
            refusal: rounds.iter().find_map(|it| it.refusal.clone()),
            misses: sum(|it| it.misses),
            retries: sum(|it| it.retries),
            reconnects: sum(|it| it.reconnects),
            redelivered: sum(|it| it.redelivered),
            drained: sum(|it| it.drained),
            unserved: sum(|it| it.unserved),
            ..middle.clone()
        };
        for (what, count) in rounds.iter().flat_map(|it| &it.errors) {
            *all.errors.entry(what.clone()).or_default() += count;
        }
        all
    }
}
