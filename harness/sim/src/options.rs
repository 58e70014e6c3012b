//! The parameters of a simulator run.

use engine::time::Duration;

/// Of every 17 seeds that run with shard splits, this many also use gateways.
const GATEWAYS_IN_17: u64 = 3;

/// The parameters of a simulator run.
#[derive(Clone, Copy, Debug)]
pub struct Options {
    /// The seed, which determines the whole run.
    pub seed: u64,
    /// The duration of the fault phase, in virtual time.
    pub faulty: Duration,
    /// The time that the cluster has to converge after the fault phase.
    pub calm: Duration,
    /// The simulated cluster's configuration and workload.
    pub shape: Shape,
    /// True if a simulated operator doubles the number of shards during the run.
    pub splits: bool,
    /// True if the topics have subscriptions. Such a run always has the topic workload.
    pub subscriptions: bool,
    /// The maximum clock rate error, in parts per million; `None` = drawn from the seed, within the safe bound.
    pub clocks_off_millionths: Option<i32>,
}

/// The cluster that a run simulates, and its load.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Shape {
    /// An ordinary run, whose cluster and load are drawn from the seed. It has 6 clients, which pause between their
    /// calls. The cluster's membership changes in 1 seed of 3.
    Drawn,
    /// A fixed cluster of 3 nodes with about 100 calls per second. `--speed` uses it to measure the simulator's speed.
    Steady,
    /// A cluster that is drawn from the seed. Gateways and their callers replace the ordinary clients.
    Gateways,
    /// A cluster that is drawn from the seed. An administrator and tenants replace the ordinary clients, to test
    /// permissions and quotas.
    Auth,
    /// A cluster with little memory and disk space, whose clients fill and empty single names.
    Tight,
    /// A cluster whose clients are the Redis port's front, its large transactions and its converter.
    Redis,
}

impl Options {
    /// The options of `make test`: 8 s of faults, then at most 30 s to converge.
    pub fn small(seed: u64) -> Options {
        let (faulty, calm) = (Duration::from_secs(8), Duration::from_secs(30));
        let (shape, splits) = (Shape::Drawn, false);
        Options {
            seed,
            faulty,
            calm,
            shape,
            splits,
            subscriptions: false,
            clocks_off_millionths: None,
        }
    }

    /// The options of `Options::small`, with shard splits. Some seeds have gateways in place of the clients.
    pub fn splits(seed: u64) -> Options {
        let shape = if seed % 17 < GATEWAYS_IN_17 { Shape::Gateways } else { Shape::Drawn };
        Options { shape, splits: true, ..Options::small(seed) }
    }

    /// The options of `Options::small`, with subscriptions. One seed in three has shard splits too.
    pub fn subscriptions(seed: u64) -> Options {
        Options { subscriptions: true, splits: seed % 3 == 2, ..Options::small(seed) }
    }

    /// The options of `Options::small`, with gateways in place of the clients.
    pub fn gateways(seed: u64) -> Options {
        Options { shape: Shape::Gateways, ..Options::small(seed) }
    }

    /// The options of a run with authenticated tenants, which has 6 s of faults.
    pub fn auth(seed: u64) -> Options {
        Options { faulty: Duration::from_secs(6), shape: Shape::Auth, ..Options::small(seed) }
    }

    /// The options of `Options::small`, with the Redis port in place of the clients.
    pub fn redis(seed: u64) -> Options {
        Options { shape: Shape::Redis, ..Options::small(seed) }
    }

    /// The options of a run with little memory and disk space, which has 12 s of faults.
    pub fn tight(seed: u64) -> Options {
        Options { faulty: Duration::from_secs(12), shape: Shape::Tight, ..Options::small(seed) }
    }

    /// The options of `make sim-speed`: 60 s of faults.
    pub fn steady(seed: u64) -> Options {
        let faulty = Duration::from_secs(60);
        Options { faulty, shape: Shape::Steady, ..Options::small(seed) }
    }
}
