//! Runs with little memory and disk space, in which shards must lend their budgets and stop growing.
//!
//! Each [worker] fills one name until it is refused, and empties it again, so demand keeps moving between shards.
//! Meanwhile nodes crash or are cut off, budget messages are delayed for seconds, and the shards split. The
//! [checks] run after every step. Once the faults have ended:
//!
//! 1. Something else fills one node's disk. No data may be added then, and all data must be readable and removable.
//! 2. With room on all nodes, one queue and one namespace must each reach most of the cluster's budget before their
//!    first refusal, although another name has just borrowed it.

mod checks;
mod worker;

use super::World;
use super::stepped::{Cluster, Host, NODES};
use crate::layout::EngineId;
use crate::{Failure, Options, Report};
use checks::Checks;
use engine::engine::{EngineConfig, QueueBudget};
use engine::ids::GroupId;
use engine::level::{Kinds, Level};
use engine::time::{Duration, Time};
use wire::cluster::Profile;
use wire::message::{ClusterSplit, SplitPause};
use wire::random::Random;
use worker::{Aim, Service, Worker};

/// The budget of the cache, and that for message bodies, in bytes.
const BUDGET: u64 = 384 << 10;
const SEGMENT_BYTES: u64 = 64 << 10;
const ROOMY: Host = Host { memory: 4 << 20, disk: 16 << 20 };

struct Run {
    cluster: Cluster,
    workers: Vec<Worker>,
    checks: Checks,
    rng: Random,
    /// The number of shards to split to.
    target: u32,
    calm: Duration,
}

/// Simulates one seed.
pub(super) fn run(options: Options) -> Result<Report, Failure> {
    let mut rng = Random::new(options.seed ^ 0x7469_6768_7400_0000);
    let host = [ROOMY, Host { memory: 320 << 10, ..ROOMY }, Host { disk: 1 << 20, ..ROOMY }]
        [rng.usize(..3)];
    let (shards, target) = [(3, 3), (4, 4), (1, 4), (2, 4), (3, 6)][rng.usize(..5)];
    let segments = (host.disk / 3 / SEGMENT_BYTES).min(12) as u32;
    let config = EngineConfig {
        engines: rng.u32(1..=shards.min(segments / 4).min(2)),
        shards,
        nodes: Vec::new(),
        profile: Profile::plain(1),
        election_timeout_min: Duration::from_millis(150),
        election_timeout_max: Duration::from_millis(300),
        level_max: Level::NEWEST,
        kinds: Kinds::REAL,
        segment_bytes: SEGMENT_BYTES,
        segments_max: segments.min(6),
        segments_ceiling: Some(segments),
        cache_bytes_max: BUDGET / u64::from(shards),
        queue_budget: QueueBudget {
            rows_bytes: 256 << 10,
            pages_bytes: 64 << 10,
            disk_bytes: BUDGET,
        },
        ..World::new(Options::small(options.seed)).config(EngineId { node: 0, engine: 0 })
    };
    let services = [
        Service::Queue,
        Service::Pinned,
        Service::Queue,
        Service::Pinned,
        Service::Evictable,
        Service::Locks,
    ];
    let workers = (0..).zip(services).map(|(id, it)| Worker::new(id, it, rng.u64(..))).collect();
    let cluster = Cluster::new(&config, host, rng.u64(..));
    let mut run =
        Run { cluster, workers, checks: Checks::default(), rng, target, calm: options.calm };
    run.suffer_faults(options.faulty)?;
    run.fill_one_disk()?;
    run.borrow_most()?;
    run.until("the replicas converge", |run| run.cluster.has_converged())?;
    Ok(Report {
        trace: run.cluster.trace,
        operations: run.workers.iter().map(|it| it.calls).sum(),
        crashes: run.cluster.crashes,
        elapsed: run.cluster.now.since(Time::ZERO),
        cells: run.checks.cells,
        ..Report::default()
    })
}

impl Run {
    fn step(&mut self) -> Result<(), Failure> {
        let done = self.cluster.step().and_then(|()| {
            self.workers.iter_mut().try_for_each(|it| it.step(&mut self.cluster))?;
            self.checks.after_step(&self.cluster)
        });
        done.map_err(|why| {
            Failure::Safety(format!("at {:?}: {why}", self.cluster.now.since(Time::ZERO)))
        })
    }

    fn until(
        &mut self,
        what: &str,
        mut holds: impl FnMut(&mut Run) -> bool,
    ) -> Result<(), Failure> {
        let deadline = self.cluster.now + self.calm;
        while !holds(self) {
            if self.cluster.now >= deadline {
                return Err(Failure::Liveness(format!(
                    "timed out until {what}: {}",
                    self.cluster.describe()
                )));
            }
            self.step()?;
        }
        Ok(())
    }

    fn pass(&mut self, millis: u64) -> Result<(), Failure> {
        let end = self.cluster.now + Duration::from_millis(millis);
        self.until("time has passed", |run| run.cluster.now >= end)
    }

    fn suffer_faults(&mut self, period: Duration) -> Result<(), Failure> {
        self.until("all shards have a grant", |run| {
            run.cluster.latest().all(|it| it.is_some_and(|it| it.has_grant()))
        })?;
        self.workers.iter_mut().for_each(|it| it.aim = Aim::Cycle { fills: true });
        let end = self.cluster.now + period;
        self.cluster.is_lossy = true;
        while self.cluster.now < end {
            let (pause, length) =
                (self.rng.u64(100..900), Duration::from_millis(self.rng.u64(..2_000)));
            self.pass(pause)?;
            let meta_leader = self.cluster.leader(GroupId::META).filter(|_| self.rng.bool());
            let node = meta_leader.unwrap_or(self.rng.usize(..NODES));
            match self.rng.u32(..8) {
                0 | 1 => self.cluster.crash(node, length),
                2 => self.cluster.crash(node, Duration::ZERO),
                3 | 4 => self.cluster.cut_off(node, length),
                5 => self.cluster.send(
                    GroupId::META,
                    0,
                    &SplitPause { pauses: self.rng.u32(..2) }.into(),
                ),
                _ => (0..3).try_for_each(|_| {
                    self.cluster.send(
                        GroupId::META,
                        0,
                        &ClusterSplit { shards: self.target }.into(),
                    );
                    self.pass(50)
                })?,
            }
        }
        self.cluster.is_lossy = false;
        self.pass(2_000)?;
        self.aim_all(Aim::Rest)
    }

    /// Gives all workers an aim, and waits until they have reached it.
    fn aim_all(&mut self, aim: Aim) -> Result<(), Failure> {
        self.workers.iter_mut().for_each(|it| it.aim = aim);
        self.until("the workers rest", |run| run.workers.iter().all(Worker::rests))
    }

    fn fill_one_disk(&mut self) -> Result<(), Failure> {
        self.cluster.host = ROOMY;
        self.until("the split has ended", |run| {
            run.cluster.send(GroupId::META, 0, &SplitPause { pauses: 0 }.into());
            !run.cluster.is_splitting()
        })?;
        self.cluster.filled = Some(self.rng.usize(..NODES));
        self.pass(1_200)?;
        self.aim_all(Aim::Empty)?;
        self.aim_all(Aim::Fill)?;
        if let Some(it) =
            self.workers.iter().find(|it| it.service != Service::Locks && it.bytes() > 0)
        {
            return Err(Failure::Safety(format!(
                "{:?} data was added although a disk is full",
                it.service
            )));
        }
        self.cluster.filled = None;
        self.pass(1_200)
    }

    fn borrow_most(&mut self) -> Result<(), Failure> {
        for pair in [0..2, 2..4] {
            self.workers[pair.clone()].iter_mut().for_each(|it| it.aim = Aim::Fill);
            self.until("the names are full", |run| run.workers.iter().all(Worker::rests))?;
            if let Some(it) = self.workers[pair].iter().find(|it| it.bytes() < BUDGET / 20 * 11) {
                let (service, bytes) = (it.service, it.bytes());
                return Err(Failure::Liveness(format!(
                    "{service:?} data was refused at {bytes} bytes: {}",
                    self.cluster.describe()
                )));
            }
            self.aim_all(Aim::Empty)?;
            self.pass(1_200)?;
        }
        Ok(())
    }
}
