//! The workload of a run with little memory and disk space, in which shards must lend their budgets
//! and stop growing.
//!
//! Each [`Worker`] fills one name until it is refused, and empties it again, so demand keeps moving
//! between shards. The [`BudgetChecker`] follows the loans, and after every step no node may have
//! outgrown its memory or its disk.
//!
//! Once the cluster has converged, the workers have it to themselves for two tests:
//!
//! 1. Something else fills the disks of all nodes but one. No data may be added then, and all data
//!    must be readable and removable.
//! 2. With room on all nodes, one queue and one namespace must each reach most of the cluster's
//!    budget before their first refusal, although another name has just borrowed it.

use super::node_limits::{NodeLimits, SPREADS_WITHIN};
use super::{Signal, Workload};
use crate::Report;
use crate::checkers::budgets::BudgetChecker;
use crate::clients::sends::frames;
use crate::clients::tight::{Aim, Ask, Service, Worker};
use crate::layout::EngineId;
use crate::model::Model;
use crate::world::World;
use crate::world::hosts::Host;
use engine::budget::CACHE;
use engine::budget::node::Shortage;
use engine::ids::{ConnId, GroupId};
use engine::level::Level;
use engine::shard::Shard;
use engine::time::{Duration, Time};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use wire::message::SplitPause;
use wire::random::Random;

/// The connection index of the workers.
const WORKERS: u32 = 20;
/// The connection index with which a worker makes an administrator's request.
const ADMINISTRATOR: u32 = 21;
const STEP_EVERY: Duration = Duration::from_millis(5);

/// A worker's items are large enough that this many bytes of the budget per item let it reach any
/// limit.
const BYTES_PER_ITEM: u64 = 3_200;
/// The number of items that each worker stores before a disk is filled.
const ITEMS_BEFORE_FULL_DISK: usize = 8;
const SERVICES: [Service; 6] = [
    Service::Queue,
    Service::Pinned,
    Service::Queue,
    Service::Pinned,
    Service::Evictable,
    Service::Locks,
];

/// The stages of the workload, in order. Each ends when the workers have reached their aims.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Stage {
    /// The workers fill and empty their names until the faults end.
    Cycling,
    /// The workers remove their data, so that the other features' clients can finish.
    Yielding,
    Stocking,
    EmptyingOnFullDisk,
    AddingOnFullDisk,
    /// The queue and the namespace of the pair of workers that begins at this position take all
    /// that they can.
    Borrowing(usize),
    Returning(usize),
    Finished,
}

pub(super) struct Tight {
    workers: Vec<Worker>,
    stage: Stage,
    /// The time until which the workers pause.
    resume_at: Time,
    /// The time of the operator's next request to pause or resume splits.
    operate_at: Time,
    /// The part of the cache's budget that the other features keep to the end of the run, in bytes.
    kept_bytes: u64,
    node_limits: NodeLimits,
    checker: Rc<RefCell<BudgetChecker>>,
    rng: Random,
    wake_at: Time,
}

impl Tight {
    pub(super) fn new(world: &mut World) -> Tight {
        let is_fully_replicated =
            !world.conditions.members_change && !world.growth.changes_settings;
        let checker = BudgetChecker::new(budget(world), is_fully_replicated);
        let checker = Rc::new(RefCell::new(checker));
        world.invariants.checkers.push(checker.clone());

        let mut rng = Random::new(world.options.seed ^ 0x776f_726b_6572_7300);
        let workers =
            (0..).zip(SERVICES).map(|(id, service)| Worker::new(id, service, rng.u64(..)));
        let mut tight = Tight {
            workers: workers.collect(),
            stage: Stage::Cycling,
            resume_at: Time::ZERO,
            operate_at: Time::ZERO,
            kept_bytes: 0,
            node_limits: NodeLimits::default(),
            checker,
            rng,
            wake_at: Time::ZERO,
        };
        tight.aim(0..SERVICES.len(), Aim::Cycle { fills: true }, items_max(world));
        tight
    }

    fn aim(&mut self, workers: Range<usize>, aim: Aim, items_max: usize) {
        for worker in &mut self.workers[workers] {
            worker.aim = aim;
            worker.items_max = items_max;
        }
    }

    /// During the faults, sometimes raises a node's resident memory, and pauses or resumes splits.
    /// Afterwards, it resumes them.
    fn operate(&mut self, world: &mut World) {
        if world.now < self.operate_at {
            return;
        }

        self.operate_at = world.now + Duration::from_millis(self.rng.u64(100..900));
        let swells = world.is_faulty() && self.rng.u32(..8) == 0;
        world.swollen = swells.then(|| self.rng.u32(world.all()));

        if world.is_faulty() && self.rng.u32(..8) == 0 {
            world.ask_meta_leader(SplitPause { pauses: self.rng.u32(..2) });
        } else if !world.is_faulty()
            && world.newest_nodes().is_some_and(|meta| meta.is_split_paused())
        {
            world.ask_meta_leader(SplitPause { pauses: 0 });
        }
    }

    /// Records how the cluster copes with its lack of room, for the coverage table.
    fn count_pressure(&self, world: &World) {
        if !world.is_faulty() {
            return;
        }

        let mut replicas = world.engines().flat_map(|(_, engine)| engine.shards());
        let shortages = world.invariants.models.iter().map(|model| model.shadow().shortage());
        let shortage = shortages.fold(Shortage::NONE, |all, one| all | one);
        let cases = [
            ("an unloaded state", replicas.any(Shard::is_unloaded)),
            ("a paused split", world.newest_nodes().is_some_and(|meta| meta.is_split_paused())),
            ("a shortage of disk", shortage.has(Shortage::DISK)),
            ("a shortage of memory", shortage.has(Shortage::DATA) && !shortage.has(Shortage::DISK)),
            ("locks that stop growing", shortage.has(Shortage::LOCKS)),
        ];
        for (case, _) in cases.into_iter().filter(|(_, occurs)| *occurs) {
            self.checker.borrow_mut().cells.add("tight", case);
        }
    }

    /// Checks the stage that the workers have completed, and begins the next.
    fn advance(&mut self, world: &mut World) -> Result<(), String> {
        let all = 0..SERVICES.len();
        let shards = (0..world.invariants.splits.layout.count()).map(GroupId::of_shard);
        let mut groups = shards.chain([GroupId::META]);
        let (stage, workers, aim) = match self.stage {
            Stage::Cycling | Stage::Yielding | Stage::Finished => return Ok(()),
            // A full disk moves leaders, also the meta shard's. One that returns while room is
            // borrowed does not know which loans were asked for, so a write may be refused early.
            Stage::Returning(0) if !groups.all(|group| world.is_balanced(group)) => return Ok(()),
            Stage::Stocking => {
                world.filled = Vec::from_iter(world.voting_nodes().map(|node| node.0 - 1));
                world.filled.swap_remove(self.rng.usize(..world.filled.len()));
                self.resume_at = world.now + SPREADS_WITHIN;
                (Stage::EmptyingOnFullDisk, all, Aim::Empty)
            }
            Stage::EmptyingOnFullDisk => (Stage::AddingOnFullDisk, all, Aim::Fill),
            Stage::AddingOnFullDisk => {
                self.check_nothing_added(world)?;
                world.filled.clear();
                (Stage::Returning(0), all, Aim::Empty)
            }
            Stage::Borrowing(first) => {
                self.check_borrowed(world, first)?;
                (Stage::Returning(first + 2), all, Aim::Empty)
            }
            Stage::Returning(next @ (0 | 2)) => {
                self.resume_at = world.now + SPREADS_WITHIN;
                (Stage::Borrowing(next), next..next + 2, Aim::Fill)
            }
            Stage::Returning(_) => (Stage::Finished, all, Aim::Rest),
        };

        self.stage = stage;
        let items_max = if stage == Stage::AddingOnFullDisk { 1 } else { items_max(world) };
        self.aim(workers, aim, items_max);
        Ok(())
    }

    /// Checks the workers whose shard has a voter on a node with a full disk.
    fn check_nothing_added(&self, world: &World) -> Result<(), String> {
        for worker in self.workers.iter().filter(|worker| worker.service != Service::Locks) {
            let group = GroupId::of_shard(worker.shard(world.invariants.splits.layout));
            let is_affected = world.replicas(group).any(|(node, _)| world.filled.contains(&node));
            hold!(
                !is_affected || worker.bytes() == 0,
                "{:?} data was added although a disk is full",
                worker.service
            );
        }
        Ok(())
    }

    fn check_borrowed(&self, world: &World, first: usize) -> Result<(), String> {
        for worker in &self.workers[first..first + 2] {
            let kept_bytes = if worker.service == Service::Pinned { self.kept_bytes } else { 0 };
            let room = budget(world).saturating_sub(kept_bytes);
            let bytes = worker.bytes();
            hold!(
                bytes >= room / 20 * 11,
                "{:?} data was refused at {bytes} of {room} bytes",
                worker.service
            );
        }
        Ok(())
    }
}

/// The cluster's budget for the cache, which equals that for message bodies, in bytes.
fn budget(world: &World) -> u64 {
    world.paging.memory.disk_bytes
}

/// The part of the cache that a shard does not lend: what it holds, and the room for that to grow
/// if it cannot be evicted.
fn kept_cache_bytes(model: &Model) -> u64 {
    model.cache_claims().max(model.shadow().demands([0; 3])[CACHE].need)
}

fn items_max(world: &World) -> usize {
    (budget(world) / BYTES_PER_ITEM) as usize
}

impl Workload for Tight {
    fn connections(&self) -> Range<u32> {
        WORKERS..WORKERS + 1
    }

    fn privileged_connections(&self) -> Range<u32> {
        ADMINISTRATOR..ADMINISTRATOR + 1
    }

    fn wake_at(&self) -> Time {
        self.wake_at
    }

    fn step(&mut self, world: &mut World) -> Result<(), String> {
        self.wake_at = world.now + STEP_EVERY;
        self.node_limits.check(world)?;
        self.count_pressure(world);

        // A namespace's policy and the budgets need the newest feature level.
        let has_level = world.newest_nodes().is_some_and(|meta| meta.level() == Level::NEWEST);
        if !has_level || world.now < self.resume_at {
            return Ok(());
        }

        self.operate(world);
        for worker in &mut self.workers {
            let Some(Ask { shard, frame, is_privileged }) =
                worker.step(world.now, world.invariants.splits.layout)
            else {
                continue;
            };
            world.send_to_leader(if is_privileged { ADMINISTRATOR } else { WORKERS }, shard, frame);
        }

        if self.workers.iter().all(Worker::rests) { self.advance(world) } else { Ok(()) }
    }

    fn on_reply(
        &mut self,
        world: &mut World,
        _: EngineId,
        _: ConnId,
        bytes: &[u8],
    ) -> Result<(), String> {
        for (header, body) in frames(bytes) {
            self.workers
                .iter_mut()
                .try_for_each(|worker| worker.on_reply(world.now, &header, body))?;
        }
        Ok(())
    }

    fn on_signal(&mut self, world: &mut World, signal: Signal) {
        match signal {
            Signal::FaultsEnded => {
                world.host = Some(Host::roomy(world.layout));
                world.swollen = None;
                self.stage = Stage::Yielding;
                self.aim(0..SERVICES.len(), Aim::Empty, 0);
            }
            Signal::Converged => {
                // These tests make thousands of calls, one at a time.
                world.conditions.speed_up();
                self.kept_bytes = world.invariants.models.iter().map(kept_cache_bytes).sum();
                self.stage = Stage::Stocking;
                self.aim(0..SERVICES.len(), Aim::Fill, ITEMS_BEFORE_FULL_DISK);
            }
            _ => {}
        }
    }

    fn unfinished(&self, _: &World) -> Option<String> {
        let busy = self.workers.iter().find(|worker| !worker.rests());
        match (self.stage, busy) {
            (Stage::Yielding | Stage::Finished, None) => None,
            (stage, busy) => {
                Some(format!("{stage:?}, waiting for {:?}", busy.map(Worker::describe)))
            }
        }
    }

    fn finish(&mut self, _: &mut World, report: &mut Report) -> Result<(), String> {
        report.operations += self.workers.iter().map(|worker| worker.calls).sum::<u64>();
        report.cells.join(&self.checker.borrow().cells);
        report.known_faults.extend(&self.checker.borrow().known_faults);
        report.known_faults.extend(&self.node_limits.known_faults);
        Ok(())
    }
}
