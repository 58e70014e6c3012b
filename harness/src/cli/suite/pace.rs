//! The durations and sizes that determine how long the suite runs.

use crate::load::LoadConfig;
use crate::scenario::Scenario;
use std::time::Duration;

/// The number of connections, and of requests in flight per connection.
pub(super) type Shape = (usize, usize);

pub(super) const LONE: Shape = (1, 1);
pub(super) const PIPELINED: Shape = (64, 16);

/// The durations of one load.
#[derive(Clone, Copy)]
pub(super) struct Length {
    pub warmup_ms: u64,
    pub measure_ms: u64,
}

#[derive(Clone, Copy)]
pub(super) struct Pace {
    /// The number of rounds, which is also the number of times that a leader is killed.
    pub rounds: usize,
    pub row: Length,
    pub sweep: Length,
    /// The longest time for which a cluster may settle.
    pub settling_max: Duration,
    /// The duration of each baseline measurement of the hardware: a network echo or a disk append.
    pub floor: Duration,
    pub idle: Duration,
    pub keys: usize,
}

impl Pace {
    pub const DEFAULT: Pace = Pace {
        rounds: 3,
        row: Length { warmup_ms: 200, measure_ms: 800 },
        sweep: Length { warmup_ms: 100, measure_ms: 500 },
        settling_max: Duration::from_secs(20),
        floor: Duration::from_millis(150),
        idle: Duration::from_millis(1_000),
        keys: 100_000,
    };

    pub const QUICK: Pace = Pace {
        rounds: 1,
        row: Length { warmup_ms: 200, measure_ms: 500 },
        sweep: Length { warmup_ms: 100, measure_ms: 400 },
        settling_max: Duration::from_secs(6),
        floor: Duration::from_millis(100),
        idle: Duration::from_millis(500),
        keys: 20_000,
    };

    /// Returns a closed loop over the suite's keys.
    pub fn load(&self, scenario: Scenario, shape: Shape, length: Length) -> LoadConfig {
        LoadConfig {
            warmup: Duration::from_millis(length.warmup_ms),
            measure: Duration::from_millis(length.measure_ms),
            keys: self.keys,
            ..LoadConfig::new(scenario, shape)
        }
    }
}
