//! The latency of puts against offered load.
//!
//! Each round first measures the saturation rate, which is the throughput of a closed loop without
//! pipelining. It then sends puts one by one in an open loop, at fixed fractions of that rate.
//! Latency counts from the time at which a request was due, so a stall is charged to every request
//! that it delayed.

use super::{ScenarioReport, time};
use paired::Spread;
use serde::Serialize;
use std::fmt;

/// The offered request rates, as fractions of the saturation rate.
pub const SHARES: [f64; 5] = [0.1, 0.25, 0.5, 0.75, 0.9];
/// The index in `SHARES` of the load at half of the saturation rate.
const HALF: usize = 2;

const _: () = assert!(SHARES[HALF] == 0.5);

/// The measurements of one round.
pub struct SweepRound {
    /// The median put latency with one request in flight, in microseconds.
    pub lone_p50_us: f64,
    /// The saturation rate: the puts per second that a closed loop achieves.
    pub saturation_per_s: f64,
    /// The results of the open-loop loads, one for each rate in [`SHARES`].
    pub points: Vec<ScenarioReport>,
}

/// The combined results of all rounds of a sweep over request rates.
#[derive(Clone, Debug, Serialize)]
pub struct Sweep {
    /// The median put latency with one request in flight, in microseconds.
    pub lone_p50_us: Spread,
    /// The saturation rate: the puts per second that a closed loop achieves.
    pub saturation_per_s: Spread,
    /// The p99 latency at half the saturation rate, divided by the same round's median put latency
    /// with one request in flight. Like `met`, it is only in the JSON.
    pub half_p99_of_lone_p50: Spread,
    /// True if `half_p99_of_lone_p50` is at most 5. No report shows this field; it is kept for
    /// compatibility with the released JSON format.
    pub met: bool,
    /// The results of the open-loop loads, in order of increasing rate.
    pub points: Vec<ScenarioReport>,
}

impl Sweep {
    /// Combines the measurements of all rounds. `rounds` must not be empty.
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
        let load = |at: usize| {
            format!("{} at {:.0} %", time(self.points[at].latency_us.p99), 100.0 * SHARES[at])
        };
        write!(
            f,
            "Puts in an open loop: p99 {} of the unpipelined rate, {}",
            load(0),
            load(SHARES.len() - 1)
        )
    }
}
