//! The latency of puts against offered load.
//!
//! Each round first measures the saturation rate, which is the throughput of a closed loop without
//! pipelining. It then sends puts one by one in an open loop, at fixed fractions of that rate.
//! Larger batches let the nodes serve more than that, so further rates climb past the throughput of
//! a pipelined closed loop. The *knee* is the highest rate that the nodes still serve.
//!
//! Latency counts from the time at which a request was due, so a stall is charged to every request
//! that it delayed.

use super::service::SERVED_MIN;
use super::{ScenarioReport, grouped, time};
use paired::Spread;
use serde::Serialize;
use std::fmt;

/// The first offered rates, as fractions of the saturation rate.
pub const SHARES: [f64; 5] = [0.1, 0.25, 0.5, 0.75, 0.9];
/// The further rates, as fractions of the distance from the last of those to the pipelined rate.
const CLIMB: [f64; 3] = [1.0 / 3.0, 2.0 / 3.0, 1.0];
/// The last rate, as a multiple of the pipelined rate.
const OVERLOAD: f64 = 1.4;
/// The index in `SHARES` of the load at half of the saturation rate.
const HALF: usize = 2;

const _: () = assert!(SHARES[HALF] == 0.5);

/// The measurements of one round.
pub struct SweepRound {
    /// The median put latency with one request in flight, in microseconds.
    pub lone_p50_us: f64,
    /// The saturation rate: the puts per second that a closed loop achieves.
    pub saturation_per_s: f64,
    /// The results of the open-loop loads, one for each of the [`rates`].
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
    /// The highest offered rate that was served, like all before it. `None` if the first was not.
    pub knee_per_s: Option<f64>,
    /// The results of the open-loop loads, in order of increasing rate.
    pub points: Vec<ScenarioReport>,
}

/// Returns the rates to offer, in increasing order, given the throughput of a closed loop without
/// and with pipelining.
pub fn rates(saturation_per_s: f64, pipelined_per_s: f64) -> Vec<f64> {
    let low = SHARES.map(|share| share * saturation_per_s);
    let from = low[low.len() - 1];
    let top = pipelined_per_s.max(saturation_per_s);
    let high = CLIMB.map(|share| from + share * (top - from));

    low.into_iter().chain(high).chain([OVERLOAD * top]).map(|rate| rate.max(1.0)).collect()
}

/// Returns the number of points up to the knee.
fn served(points: &[ScenarioReport]) -> usize {
    let is_served = |it: &&ScenarioReport| it.ops_per_s >= SERVED_MIN * it.rate.unwrap_or_default();
    points.iter().take_while(is_served).count()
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
        let points: Vec<_> = (0..rounds[0].points.len()).map(point).collect();
        Sweep {
            lone_p50_us: Spread::of(rounds.iter().map(|it| it.lone_p50_us)),
            saturation_per_s: Spread::of(rounds.iter().map(|it| it.saturation_per_s)),
            half_p99_of_lone_p50: ratio,
            met: ratio.median > 0.0 && ratio.median <= 5.0,
            knee_per_s: points[..served(&points)].last().and_then(|it| it.rate),
            points,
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
        )?;

        let offered = |it: &ScenarioReport| grouped(it.rate.unwrap_or_default());
        let (below, above) = self.points.split_at(served(&self.points));
        if let Some(it) = below.last() {
            write!(
                f,
                ". The nodes kept up until {}/s, with p99 {}",
                offered(it),
                time(it.latency_us.p99)
            )?;
        }
        match above.first() {
            Some(it) => write!(f, ". Of {}/s they served {}/s", offered(it), grouped(it.ops_per_s)),
            None => write!(f, ", so the knee is higher"),
        }
    }
}
