//! The parameters of a simulator run.

use crate::{Feature, Features};
use engine::time::Duration;

/// The parameters of a simulator run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The seed, which determines the whole run.
    pub seed: u64,
    /// The features that run side by side.
    pub features: Features,
    /// The size of the cluster, and the kind of its load.
    pub shape: Shape,
    /// The maximum clock rate error, in parts per million; `None` = drawn from the seed, within the
    /// safe bound.
    pub clocks_off_millionths: Option<i32>,
}

/// The size of the cluster that a run simulates, and the kind of its load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// The numbers of engines and shards are drawn from the seed. They are usually small.
    Drawn,
    /// The largest size that a seed can draw: 16 engines on each node, and 96 shards.
    Largest,
    /// A fixed cluster of 3 nodes with about 100 calls per second. `--speed` uses it to measure the
    /// simulator's speed.
    Steady,
}

impl Options {
    /// The options of a seed that draws its own features, in addition to those that are `forced`.
    pub fn drawn(seed: u64, forced: Features) -> Options {
        Options::only(seed, Features::draw(seed, forced))
    }

    /// The options of a run with exactly these features, and with the clients that they need.
    pub fn only(seed: u64, features: Features) -> Options {
        let features = features.or_clients(Feature::Clients);
        Options { seed, features, shape: Shape::Drawn, clocks_off_millionths: None }
    }

    /// The options of `make sim-speed`.
    pub fn steady(seed: u64) -> Options {
        Options { shape: Shape::Steady, ..Options::only(seed, Features::NONE) }
    }

    pub(crate) fn has(&self, feature: Feature) -> bool {
        self.features.has(feature)
    }

    /// The duration of the fault phase, in virtual time.
    pub(crate) fn faulty(&self) -> Duration {
        Duration::from_secs(match self.shape {
            Shape::Steady => 60,
            // Demand needs the time to move between shards several times.
            _ if self.has(Feature::Tight) => 12,
            _ => 8,
        })
    }
}
