//! The parameters of a run.

use engine::time::Duration;

/// Of 17 seeds with splits, this many have gateways.
const GATEWAYS_IN_17: u64 = 3;

/// The parameters of a run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The seed, which determines the whole run.
    pub seed: u64,
    /// The duration of the fault phase, in virtual time.
    pub faulty: Duration,
    /// The time that the cluster then has to converge.
    pub calm: Duration,
    /// The cluster and its load.
    pub shape: Shape,
    /// True if an operator doubles the shards during the run.
    pub splits: bool,
    /// The maximum clock rate error, in parts per million; `None` = drawn from the seed, within the safe bound.
    pub clocks_off_millionths: Option<i32>,
}

/// The cluster that a run simulates, and its load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// Drawn from the seed: membership changes in 1 seed of 3, and 6 clients pause between their calls.
    Drawn,
    /// A fixed cluster of 3 nodes with about 100 calls per second, which `--speed` measures.
    Steady,
    /// Drawn from the seed, with gateways and their callers in place of the clients.
    Gateways,
    /// Drawn from the seed, with an administrator and tenants that have permissions and quotas in place of the clients.
    Auth,
}

impl Options {
    /// The options of `make test`: 8 s of faults, then at most 30 s to converge.
    pub fn small(seed: u64) -> Options {
        let (faulty, calm) = (Duration::from_secs(8), Duration::from_secs(30));
        let (shape, splits) = (Shape::Drawn, false);
        Options { seed, faulty, calm, shape, splits, clocks_off_millionths: None }
    }

    /// The same times, with splits. Some seeds have gateways in place of the clients.
    pub fn splits(seed: u64) -> Options {
        let shape = if seed % 17 < GATEWAYS_IN_17 { Shape::Gateways } else { Shape::Drawn };
        Options { shape, splits: true, ..Options::small(seed) }
    }

    /// The same times, with gateways.
    pub fn gateways(seed: u64) -> Options {
        Options { shape: Shape::Gateways, ..Options::small(seed) }
    }

    /// 6 s of faults, with principals.
    pub fn auth(seed: u64) -> Options {
        Options { faulty: Duration::from_secs(6), shape: Shape::Auth, ..Options::small(seed) }
    }

    /// The options of `make sim-speed`: 60 s of faults.
    pub fn steady(seed: u64) -> Options {
        let faulty = Duration::from_secs(60);
        Options { faulty, shape: Shape::Steady, ..Options::small(seed) }
    }
}
