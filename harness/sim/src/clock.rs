//! A node's clock, which has its own origin and rate.
//!
//! An engine sees only this clock, while the checkers use the simulation's true time. Like
//! BOOTTIME, it keeps running while the host is suspended and never goes back. After a reboot it
//! counts from a new origin, which may be earlier.

use engine::time::Time;
use wire::random::Random;

/// The highest initial reading of a clock, in nanoseconds: an hour.
const ORIGIN_MAX: u64 = 3_600_000_000_000;
const MILLION: i128 = 1_000_000;

/// The clock of one node.
#[derive(Clone, Copy)]
pub struct Clock {
    /// The true time at which the clock started.
    from: Time,
    /// The clock's reading at `from`.
    at: Time,
    /// The rate error in parts per million. Positive is fast, and negative is slow.
    faster_millionths: i32,
}

impl Clock {
    /// Generates a cluster's clocks, with random rate errors of up to `off_max` parts per million.
    /// Also returns the node with the slowest clock.
    ///
    /// In half of the clusters, one clock is as slow as allowed and all others are as fast as
    /// allowed. This exposes any safety margin that is too small.
    pub fn draw(rng: &mut Random, nodes: u32, off_max: i32) -> (Vec<Clock>, u32) {
        let (mut slowest, extreme) = (rng.u32(..nodes), rng.bool());
        let clocks = (0..nodes).map(|node| Clock {
            from: Time(0),
            at: Time(rng.u64(..ORIGIN_MAX)),
            faster_millionths: match extreme {
                true if node == slowest => -off_max,
                true => off_max,
                false => rng.u32(..=2 * off_max.unsigned_abs()) as i32 - off_max,
            },
        });
        let clocks: Vec<Clock> = clocks.collect();
        if let Some((_, node)) = clocks.iter().zip(0..).min_by_key(|(c, _)| c.faster_millionths) {
            slowest = node;
        }
        (clocks, slowest)
    }

    /// Gives the clock a new origin after a reboot. Its rate stays the same.
    pub fn restart(&mut self, now: Time, rng: &mut Random) {
        (self.from, self.at) = (now, Time(rng.u64(..ORIGIN_MAX)));
    }

    /// The clock's reading at the true time `now`.
    pub fn read(&self, now: Time) -> Time {
        Time(self.at.0 + scale(now.0 - self.from.0, MILLION + self.rate(), MILLION))
    }

    /// The earliest true time at which the clock reads `shown`.
    pub fn true_time_of(&self, shown: Time) -> Time {
        if shown == Time::MAX {
            return Time::MAX;
        }
        let passes = shown.0.saturating_sub(self.at.0);
        Time(self.from.0.saturating_add(scale(passes, MILLION, MILLION + self.rate())))
    }

    fn rate(&self) -> i128 {
        i128::from(self.faster_millionths)
    }
}

/// `nanos * by / of`, rounded up.
fn scale(nanos: u64, by: i128, of: i128) -> u64 {
    let scaled = (i128::from(nanos) * by + of - 1) / of;
    u64::try_from(scaled).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn true_time_of_is_the_inverse_of_read() {
        let mut rng = Random::new(1);
        for _ in 0..1_000 {
            let (clocks, slowest) = Clock::draw(&mut rng, 3, 50_000);
            let mut clock = clocks[slowest as usize];
            clock.restart(Time(rng.u64(..1_000_000_000)), &mut rng);
            let shown = Time(clock.at.0 + rng.u64(..10_000_000_000));
            let true_time_of = clock.true_time_of(shown);
            assert!(clock.read(true_time_of) >= shown);
            assert!(true_time_of == clock.from || clock.read(Time(true_time_of.0 - 1)) <= shown);
        }
    }

    #[test]
    fn a_fast_clock_gains_and_a_slow_one_loses() {
        let at = |faster_millionths| Clock { from: Time(0), at: Time(7), faster_millionths };
        assert_eq!(at(50_000).read(Time(1_000)), Time(1_057));
        assert_eq!(at(-50_000).read(Time(1_000)), Time(957));
    }
}
