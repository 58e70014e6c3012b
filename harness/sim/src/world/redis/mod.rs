//! Runs of the Redis port's own code: its front, its transactions and its converter.
//!
//! Meanwhile nodes crash or are cut off, connections stall or break, shards split, and an operator changes the layout. A run
//! checks that:
//!
//! - A pipeline takes effect in order, and a command that is reported as not applied has no effect ([callers]).
//! - A lock has one holder, and keeps its token and its TTL across conversions ([callers]).
//! - No transaction sees a part of another, and none overwrites an increment ([bank]).
//! - Once the faults have ended, the conversion finishes, all callers are served, and the replicas converge.

mod bank;
mod callers;
mod converter;
mod port;
mod tasks;
mod wires;

use super::World;
use super::stepped::{Cluster, Host, NODES};
use crate::layout::EngineId;
use crate::{Coverage, Failure, Options, Report};
use bank::Teller;
use callers::Caller;
use converter::{Converter, configure};
use engine::engine::EngineConfig;
use engine::ids::GroupId;
use engine::level::{Kinds, Level};
use engine::machine::meta::RespLayout;
use engine::time::{Duration, Time};
use port::Port;
use std::collections::BTreeSet;
use wire::cache::redis::{Epoch, KeyLayout, Phase};
use wire::cluster::{Change, Profile};
use wire::message::ClusterSplit;
use wire::random::Random;

struct Run {
    cluster: Cluster,
    shared: Shared,
    ports: Vec<Port>,
    tellers: Vec<Teller>,
    converters: Vec<Converter>,
    calm: Duration,
}

/// The state that the clients and their checks share.
struct Shared {
    rng: Random,
    cells: Coverage,
    operations: u64,
    /// The newest epoch on any node.
    epoch: Epoch,
    counter: Counter,
    /// The number of the lock in use, and the caller that is known to hold it.
    lock: u64,
    holder: Option<usize>,
    /// True once the clients must start nothing new.
    rests: bool,
}

/// The results of the acknowledged increments of one key.
#[derive(Default)]
struct Counter(BTreeSet<i64>);

/// A server's knowledge of the epoch, which may be seconds old.
#[derive(Default)]
struct View {
    epoch: Epoch,
    look_at: Time,
}

impl Counter {
    /// The highest result so far.
    fn floor(&self) -> i64 {
        self.0.last().copied().unwrap_or(0)
    }

    /// Checks the result of an increment that began when the floor was `floor`.
    fn on_increment(&mut self, floor: i64, count: i64) -> Result<(), String> {
        hold!(
            count > floor && self.0.insert(count),
            "an increment was lost: one that began after {floor} gave {count}"
        );
        Ok(())
    }
}

impl View {
    fn follow(&mut self, cluster: &Cluster, shared: &mut Shared) -> Epoch {
        if self.look_at <= cluster.now || !self.epoch.is_serving() {
            (self.epoch, self.look_at) =
                (shared.epoch, cluster.now + Duration::from_millis(shared.rng.u64(..1_500)));
        }
        self.epoch
    }

    fn refresh(&mut self) {
        self.look_at = Time::ZERO;
    }
}

/// Simulates one seed.
pub(super) fn run(options: Options) -> Result<Report, Failure> {
    let mut rng = Random::new(options.seed ^ 0x7265_6469_7300_0000);
    let (shards, accounts) = (rng.u32(1..=3), [4, 4, 300, 300, 2_400][rng.usize(..5)]);
    let engines = rng.u32(1..=shards.min(2));
    let config = EngineConfig {
        engines,
        shards,
        nodes: Vec::new(),
        profile: Profile::plain(engines),
        election_timeout_min: Duration::from_millis(150),
        election_timeout_max: Duration::from_millis(300),
        level_max: Level::NEWEST,
        kinds: Kinds::REAL,
        segment_bytes: 128 << 10,
        segments_max: 8,
        cache_bytes_max: 16 << 20,
        ..World::new(Options::small(options.seed)).config(EngineId { node: 0, engine: 0 })
    };
    let cluster = Cluster::new(&config, Host { memory: 4 << 30, disk: 64 << 30 }, rng.u64(..));
    let (cells, operations, epoch, counter, lock, holder, rests) = Default::default();
    let mut shared = Shared { rng, cells, operations, epoch, counter, lock, holder, rests };
    let ports = [0, 3]
        .map(|first| Port::new((0..3).map(|at| Caller::new(first + at, at == 0)).collect()))
        .into();
    let tellers = (0..2).map(|_| Teller::new(accounts, &mut shared)).collect();
    let converters = (0..2).map(|_| Converter::new(&mut shared)).collect();
    let mut run = Run { cluster, shared, ports, tellers, converters, calm: options.calm };
    run.suffer_faults(options.faulty, 2 * shards)?;
    run.recover()?;
    let Run {
        cluster: Cluster { trace, crashes, now, .. },
        shared: Shared { operations, cells, .. },
        ..
    } = run;
    Ok(Report {
        trace,
        operations,
        crashes,
        elapsed: now.since(Time::ZERO),
        cells,
        ..Report::default()
    })
}

impl Run {
    fn step(&mut self) -> Result<(), String> {
        self.cluster.step()?;
        self.note_epoch();
        let Run { cluster, shared, .. } = self;
        self.ports.iter_mut().try_for_each(|it| it.step(cluster, shared))?;
        self.tellers.iter_mut().try_for_each(|it| it.step(cluster, shared))?;
        self.converters.iter_mut().for_each(|it| it.step(cluster, shared));
        Ok(())
    }

    fn layouts(&self) -> impl Iterator<Item = &RespLayout> {
        self.cluster.nodes.iter().flat_map(|it| it.running()).map(|it| it.nodes().resp_layout())
    }

    fn note_epoch(&mut self) {
        let before = self.shared.epoch;
        let epoch = self.layouts().map(|it| it.epoch).fold(before, Epoch::max);
        match (before.phase(), epoch.phase()) {
            (Phase::Moving, Phase::Serving) => {
                self.shared.cells.add("conversion", &format!("to {}", epoch.layout()))
            }
            (Phase::Moving, Phase::Moving) if epoch != before => {
                self.shared.cells.add("conversion", "turned back")
            }
            _ => {}
        }
        if self.cluster.is_splitting() && epoch.layout() == KeyLayout::Single {
            self.shared.cells.add("split", "in single");
        }
        self.shared.epoch = epoch;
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
                    "timed out until {what}: {:?}",
                    (self.layouts().next(), &self.converters[0].last)
                )));
            }
            self.step().map_err(|why| {
                Failure::Safety(format!("at {:?}: {why}", self.cluster.now.since(Time::ZERO)))
            })?;
        }
        Ok(())
    }

    fn suffer_faults(&mut self, period: Duration, shards: u32) -> Result<(), Failure> {
        let first = KeyLayout::ALL[self.shared.rng.usize(..3).min(1)];
        self.until("the first layout is chosen", |run| {
            configure(&mut run.cluster, &[Change::RespLayout(first)]);
            run.layouts().any(|it| it.wanted == first && it.is_settled())
        })?;
        let end = self.cluster.now + period;
        self.cluster.is_lossy = true;
        while self.cluster.now < end {
            // An operator who changes their mind often does so at once.
            let pause =
                self.shared.rng.u64(..if self.shared.epoch.is_serving() { 900 } else { 400 });
            let next = self.cluster.now + Duration::from_millis(pause);
            self.until("time has passed", |run| run.cluster.now >= next)?;
            let (cluster, rng) = (&mut self.cluster, &mut self.shared.rng);
            let (group, length) = (
                GroupId(rng.u32(..=cluster.layout.count())),
                Duration::from_millis(rng.u64(..1_500)),
            );
            let node = cluster.leader(group).unwrap_or(rng.usize(..NODES));
            match rng.u32(..12) {
                0 => cluster.crash(node, length),
                1 => cluster.crash(node, Duration::ZERO),
                2 => cluster.cut_off(node, length),
                3 => cluster.send(GroupId::META, 0, &ClusterSplit { shards }.into()),
                4 | 5 => {
                    configure(cluster, &[Change::RespLayout(self.shared.epoch.layout().other())])
                }
                _ => {}
            }
        }
        self.cluster.is_lossy = false;
        Ok(())
    }

    fn recover(&mut self) -> Result<(), Failure> {
        let since = self.cluster.now + Duration::from_secs(1);
        self.until("the layout is settled", |run| {
            run.cluster.now > since && run.layouts().all(RespLayout::is_settled)
        })?;
        let since = self.cluster.now;
        self.until("all callers are served", |run| {
            run.ports.iter().flat_map(|it| &it.callers).all(|it| it.answered_at > since)
                && run.tellers.iter().any(|it| it.audited_at > since)
        })?;
        self.shared.rests = true;
        self.until("the replicas converge", |run| {
            run.cluster.now.0.is_multiple_of(100_000_000) && run.cluster.has_converged()
        })
    }
}
