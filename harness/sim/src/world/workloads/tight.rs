//! The workload of a run with little memory and disk space, in which shards must lend their budgets
//! and stop growing.
//!
//! Each [`Worker`] fills one name until it is refused, and empties it again, so demand keeps moving
//! between shards. The [`BudgetChecker`] follows the loans, and after every step no node may have
//! outgrown its memory or its disk.
//!
//! Once the cluster has converged, the workers have it to themselves for these tests:
//!
//! 1. Something else fills the disks of all nodes but one. No data may be added then, and all data
//!    must be readable and removable.
//! 2. With room on all nodes, one queue and one namespace must each reach most of the cluster's
//!    budget before their first refusal, although another name has just borrowed it.
//! 3. A hog fills several names until each is refused. As a tenant, it gets three quarters. A
//!    bystander must then still get its part of the rest.
//! 4. Names in several shards fill their namespaces' totals, and do not exceed them.
//!
//! From the second test on, each refusal must be [true](crate::checkers::refusals).

use super::node_limits::{NodeLimits, SPREADS_WITHIN};
use super::{Signal, Workload};
use crate::Report;
use crate::checkers::budgets::BudgetChecker;
use crate::checkers::refusals::{Cluster, Refusal};
use crate::clients::sends::frames;
use crate::clients::tight::{Aim, Ask, Service, Worker};
use crate::layout::EngineId;
use crate::model::Model;
use crate::workload::names::{BYSTANDER, BYSTANDER_PINNED, HOG, TIGHT, TIGHT_PINNED};
use crate::world::World;
use crate::world::hosts::Host;
use engine::budget::CACHE;
use engine::budget::accounts::{Account, Limits};
use engine::budget::node::Shortage;
use engine::ids::{ConnId, GroupId};
use engine::level::Level;
use engine::shard::Shard;
use engine::time::{Duration, Time};
use std::cell::RefCell;
use std::ops::Range;
use std::rc::Rc;
use wire::cluster::{Change, Measure, Total};
use wire::message::{ClusterConfigure, SplitPause};
use wire::random::Random;

/// The connection index of the workers.
const WORKERS: u32 = 20;
/// The connection indexes of the hog's workers, and of the bystander's.
const HOG_CONNECTION: u32 = 21;
const BYSTANDER_CONNECTION: u32 = 22;
/// The connection index with which a worker makes an administrator's request.
const ADMINISTRATOR: u32 = 23;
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

/// The positions of the hog's workers, which join those of [`SERVICES`] for the third test.
const HOGS: Range<usize> = 6..11;
/// The positions of the bystander's workers.
const BYSTANDERS: Range<usize> = 11..13;
/// The bytes by which the last items, and writes to several shards at once, may pass a share.
const OVERSHOOT_BYTES: u64 = 24 << 10;

/// The stages of the workload, in order. Each ends when the workers have reached their aims.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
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
    Hogging,
    Bystanding,
    /// The workers remove their data, and wait until every shard has its allowances.
    Limiting,
    FillingTotals,
    Emptying,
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
    /// The totals that the operator wants the namespaces to have.
    totals: Limits,
    node_limits: NodeLimits,
    checker: Rc<RefCell<BudgetChecker>>,
    rng: Random,
    wake_at: Time,
}

impl Tight {
    pub(super) fn new(world: &mut World) -> Tight {
        let is_fully_replicated =
            !world.conditions.members_change && !world.growth.changes_settings;
        let mut checker = BudgetChecker::new(budget(world), is_fully_replicated);
        checker.totals = totals(budget(world), 0);
        let checker = Rc::new(RefCell::new(checker));
        world.invariants.checkers.push(checker.clone());

        let mut rng = Random::new(world.options.seed ^ 0x776f_726b_6572_7300);
        let workers = (0..)
            .zip(SERVICES)
            .map(|(id, service)| Worker::new(id, service, namespace_of(service), rng.u64(..)));
        let mut tight = Tight {
            workers: workers.collect(),
            stage: Stage::Cycling,
            resume_at: Time::ZERO,
            operate_at: Time::ZERO,
            kept_bytes: 0,
            totals: Limits::new(),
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

    /// During the faults, sometimes raises a node's resident memory, pauses or resumes splits, and
    /// sets or removes the totals. Afterwards, it resumes the splits.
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

        if world.is_faulty() && self.rng.u32(..6) == 0 {
            let is_limited = !self.totals.is_empty();
            self.totals = if is_limited { Limits::new() } else { totals(budget(world), 0) };
        }
        self.configure_totals(world);
    }

    /// Asks for the wanted totals, unless the cluster has them.
    fn configure_totals(&self, world: &mut World) {
        if world.newest_nodes().is_some_and(|meta| *meta.capacity().totals == self.totals) {
            return;
        }

        let changes = Vec::from_iter(totals(budget(world), 0).into_keys().map(|account| {
            let limit = self.totals.get(&account).copied().unwrap_or(0);
            Change::Total(Total {
                namespace: account.namespace.into(),
                measure: account.measure,
                limit,
            })
        }));
        world.ask_meta_leader(ClusterConfigure { changes: &Change::encode_all(&changes) });
    }

    /// True if the shards limit exactly the namespaces that should have a total.
    fn has_totals(&self, world: &World) -> bool {
        world.invariants.models.iter().all(|model| {
            let balances = model.shadow().balances();
            let limited = balances.iter().filter(|(_, it)| it.allowance.is_some());
            limited.clone().all(|(_, it)| it.limit().is_some())
                && limited.map(|(account, _)| account).eq(self.totals.keys())
        })
    }

    fn cluster<'a>(&'a self, world: &'a World) -> Cluster<'a> {
        let budgets = [budget(world), world.paging.memory.rows_bytes, budget(world)];
        Cluster { shards: &world.invariants.models, budgets, totals: &self.totals }
    }

    /// Adds the workers of the hog and of the bystander.
    fn add_rivals(&mut self) {
        use Service::{Pinned, Queue};
        let hogs = [Queue, Queue, Queue, Pinned, Pinned].map(|it| (it, namespace_of(it)));
        let bystanders = [(Queue, BYSTANDER), (Pinned, BYSTANDER_PINNED)];

        for (service, namespace) in hogs.into_iter().chain(bystanders) {
            let id = self.workers.len() as u8;
            let mut worker = Worker::new(id, service, namespace, self.rng.u64(..));
            worker.heeds_share = true;
            self.workers.push(worker);
        }
        assert_eq!(self.workers.len(), BYSTANDERS.end, "the positions are as listed");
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
        let all = 0..self.workers.len();
        let (stage, workers, aim) = match self.stage {
            Stage::Cycling | Stage::Yielding | Stage::Finished => return Ok(()),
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
            Stage::Returning(0) => {
                self.resume_at = world.now + SPREADS_WITHIN;
                (Stage::Borrowing(0), 0..2, Aim::Fill)
            }
            // The lenders have not reported yet that they are empty again.
            Stage::Returning(2) => (Stage::Borrowing(2), 2..4, Aim::Fill),
            Stage::Returning(_) => {
                self.add_rivals();
                (Stage::Hogging, HOGS, Aim::Fill)
            }
            Stage::Hogging => {
                self.check_hog(world)?;
                (Stage::Bystanding, BYSTANDERS, Aim::Fill)
            }
            Stage::Bystanding => {
                self.check_bystander(world)?;
                self.totals = totals(budget(world), self.kept_bytes);
                (Stage::Limiting, all, Aim::Empty)
            }
            Stage::Limiting if !self.has_totals(world) => return Ok(()),
            Stage::Limiting => (Stage::FillingTotals, 0..5, Aim::Fill),
            Stage::FillingTotals => {
                self.check_totals(world)?;
                (Stage::Emptying, all, Aim::Empty)
            }
            Stage::Emptying => (Stage::Finished, all, Aim::Rest),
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
            let room = self.room_for(world, worker.service);
            let bytes = worker.bytes();
            hold!(
                bytes >= room / 20 * 11,
                "{:?} data was refused at {bytes} of {room} bytes",
                worker.service
            );
        }
        Ok(())
    }

    /// The part of a service's budget that the other features leave, in bytes.
    fn room_for(&self, world: &World, service: Service) -> u64 {
        budget(world).saturating_sub(if service == Service::Pinned { self.kept_bytes } else { 0 })
    }

    fn bytes_of(&self, workers: Range<usize>, service: Service) -> u64 {
        self.workers[workers].iter().filter(|it| it.service == service).map(Worker::bytes).sum()
    }

    /// Checks that a tenant has taken at most three quarters, over all its names and shards.
    fn check_hog(&self, world: &World) -> Result<(), String> {
        if !is_tenant(world) {
            return Ok(());
        }

        // The budget for bodies is that of each node, and an eighth of the cache cannot be pinned.
        let is_one_budget = self.checker.borrow().is_fully_replicated;
        let queue_share = if is_one_budget { budget(world) / 4 * 3 } else { u64::MAX / 2 };
        for (service, share) in
            [(Service::Queue, queue_share), (Service::Pinned, budget(world) / 32 * 21)]
        {
            let bytes = self.bytes_of(HOGS, service);
            hold!(
                bytes <= share + OVERSHOOT_BYTES,
                "a tenant has {bytes} bytes of {service:?} data, and its share is {share}"
            );
        }
        self.checker.borrow_mut().cells.add("tight", "a tenant at its share");
        Ok(())
    }

    /// Checks that a tenant beside one at its share gets most of three quarters of the rest.
    fn check_bystander(&self, world: &World) -> Result<(), String> {
        for service in [Service::Queue, Service::Pinned].into_iter().filter(|_| is_tenant(world)) {
            let least = (self.room_for(world, service) / 8).saturating_sub(OVERSHOOT_BYTES);
            let bytes = self.bytes_of(BYSTANDERS, service);
            hold!(
                bytes >= least,
                "a bystander's {service:?} data was refused at {bytes} bytes, below {least}"
            );
        }
        Ok(())
    }

    /// Checks that no namespace that cannot evict has passed its total.
    fn check_totals(&self, world: &World) -> Result<(), String> {
        let evicting = Account::new(TIGHT.as_bytes(), Measure::CacheBytes);
        for (account, total) in self.totals.iter().filter(|(it, _)| **it != evicting) {
            let used = self.cluster(world).use_of(account);
            hold!(used <= *total, "{account:?} has {used} bytes, and a total of {total}");
        }
        self.checker.borrow_mut().cells.add("tight", "a namespace at its total");
        Ok(())
    }
}

/// The principal of a connection that does not use its feature's.
pub(in crate::world) fn own_principal(connection: u32) -> Option<&'static str> {
    match connection {
        HOG_CONNECTION => Some(HOG),
        BYSTANDER_CONNECTION => Some(BYSTANDER),
        _ => None,
    }
}

fn connection_of(worker: usize) -> u32 {
    if HOGS.contains(&worker) {
        HOG_CONNECTION
    } else if BYSTANDERS.contains(&worker) {
        BYSTANDER_CONNECTION
    } else {
        WORKERS
    }
}

/// True if the hog and the bystander connect as tenants.
fn is_tenant(world: &World) -> bool {
    world.sender_of(HOG_CONNECTION).is_some_and(|it| it.is_tenant)
}

fn namespace_of(service: Service) -> &'static str {
    if service == Service::Pinned { TIGHT_PINNED } else { TIGHT }
}

/// The totals of the workers' namespaces, if other features keep `kept_bytes` of the cache. They
/// are left out where little of the cache remains.
fn totals(budget: u64, kept_bytes: u64) -> Limits {
    let mut totals =
        Limits::from([(Account::new(TIGHT.as_bytes(), Measure::QueueBytes), budget / 2)]);
    if kept_bytes < budget / 4 {
        totals.insert(Account::new(TIGHT.as_bytes(), Measure::CacheBytes), budget / 8);
        totals.insert(Account::new(TIGHT_PINNED.as_bytes(), Measure::CacheBytes), budget / 3);
    }
    totals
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
        WORKERS..ADMINISTRATOR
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
        for (position, worker) in self.workers.iter_mut().enumerate() {
            let Some(Ask { shard, frame, is_privileged }) =
                worker.step(world.now, world.invariants.splits.layout)
            else {
                continue;
            };
            let connection = if is_privileged { ADMINISTRATOR } else { connection_of(position) };
            world.send_to_leader(connection, shard, frame);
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

        let is_checked = self.stage >= Stage::Borrowing(0);
        let is_pair = matches!(self.stage, Stage::Borrowing(_) | Stage::Bystanding);
        let writers = if is_pair { 2 } else { HOGS.len() as u64 };
        for position in 0..self.workers.len() {
            let worker = &mut self.workers[position];
            if let Some(code) = worker.refusal.take().filter(|_| is_checked) {
                let is_tenant = position >= HOGS.start && is_tenant(world);
                let refusal = Refusal { code, namespace: worker.namespace, is_tenant, writers };
                self.cluster(world).check(refusal)?;
            }
        }
        Ok(())
    }

    fn on_signal(&mut self, world: &mut World, signal: Signal) {
        match signal {
            Signal::FaultsEnded => {
                world.host = Some(Host::roomy(world.layout));
                world.swollen = None;
                self.stage = Stage::Yielding;
                self.totals.clear();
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

    fn unfinished(&self, world: &World) -> Option<String> {
        let busy = self.workers.iter().find(|worker| !worker.rests());
        match (self.stage, busy) {
            (Stage::Yielding, None) if !self.has_totals(world) => {
                Some("removing the totals".into())
            }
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
