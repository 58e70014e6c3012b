//! The latency of puts against offered load, in an open loop.
//!
//! Each round offers shares of the saturation rate that the same round measured in a closed loop. Latency counts from the time
//! at which a request was due, so a stall is charged to every request that it delayed.

use super::{ScenarioReport, time};
use paired::Spread;
use serde::Serialize;
use std::fmt;

/// The offered loads, as shares of the saturation rate.
pub const SHARES: [f64; 5] = [0.1, 0.25, 0.5, 0.75, 0.9];
/// The index of half of saturation.
const HALF: usize = 2;

const _: () = assert!(SHARES[HALF] == 0.5);

/// The measurements of one round.
pub struct SweepRound {
    /// The p50 of one put at a time, in microseconds.
    pub lone_p50_us: f64,
    /// The rate of puts in a closed loop.
    pub saturation_per_s: f64,
    /// One open loop for each of [`SHARES`].
    pub points: Vec<ScenarioReport>,
}

/// The result of all rounds.
#[derive(Clone, Debug, Serialize)]
pub struct Sweep {
    /// The p50 of one put at a time, in microseconds.
    pub lone_p50_us: Spread,
    /// The rate of puts in a closed loop.
    pub saturation_per_s: Spread,
    /// The p99 at half of saturation, as a multiple of the same round's p50 of one put at a time.
    pub half_p99_of_lone_p50: Spread,
    /// True if that multiple is at most 5. It is a released JSON key, which no report shows.
    pub met: bool,
    /// The open loops, by rising rate.
    pub points: Vec<ScenarioReport>,
}

impl Sweep {
    /// Combines at least one round.
    pub fn of(rounds: &[SweepRound]) -> Sweep {
        let ratio = |it: &SweepRound| it.points[HALF].latency_us.p99 / it.lone_p50_us.max(1e-9);
        let ratio = Spread::of(rounds.iter().map(ratio));
        let point = |at: usize| {
            let measured: Vec<_> = rounds.iter().map(|it| it.points[at].clone()).collect();
            ScenarioReport::of_rounds(&measured)
        };
        Sweep {
            lone_p50_us: Spread::of(rounds.iter().map(|it| it.lone_p50_us)),
            saturation_per_s: Spread::of(rounds.iter().map(|it| it.saturation_per_s)),
            half_p99_of_lone_p50: ratio,
            met: ratio.median > 0.0 && ratio.median <= 5.0,
            points: (0..SHARES.len()).map(point).collect(),
        }
    }
}

impl fmt::Display for Sweep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Spread { median, low, high } = self.half_p99_of_lone_p50;
        let range =
            if low < high { format!(" (range {low:.1} to {high:.1})") } else { String::new() };
        write!(
            f,
            "Puts at half of saturation, open loop: p99 {}, {median:.1} x the p50 of a lone put{range}",
            time(self.points[HALF].latency_us.p99),
        )
    }
}
