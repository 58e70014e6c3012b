//! Carries the shards' budget reports to the meta leader's
//! [`Ledger`](crate::budget::ledger::Ledger), and its grants and statements back. Also computes the
//! bounds within which the ledger plans.

use crate::budget::accounts::{Details, Statement};
use crate::budget::ledger::{Bound, Plan, Terms};
use crate::budget::node::{evicts_at, state_max};
use crate::budget::{CACHE, PerResource, QUEUE_DISK, QUEUE_MEMORY, Report};
use crate::effects::Effects;
use crate::engine::Engine;
use crate::health::Ailment;
use crate::ids::{GroupId, NodeId};
use crate::machine::meta::{Meta, of_majority};
use crate::shard::Step;
use crate::time::{Duration, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::bytes::Reader;
use wire::peer::{BudgetGrant, BudgetReport, BudgetStatement, NodeRoom};

/// The delay between a report and the next plan, for each shard. It bounds the CPU time that plans
/// take.
const PLAN_DELAY_PER_SHARD: Duration = Duration::from_micros(100);
/// Loans may raise a node's cache to `1 / CACHE_PART` of its memory.
const CACHE_PART: u64 = 4;

impl Engine {
    /// Sends the report of each shard that this engine leads.
    pub(super) fn report_budgets(&mut self, now: Time, effects: &mut Effects) {
        for at in 0..self.shards.len() {
            if self.shards[at].raft().is_leader() {
                let step = &mut Step { now, shared: &mut self.shared, effects };
                self.shards.touch(at).report_budget(step);
            }
        }
        self.send_envelopes(now, effects);
    }

    pub(super) fn on_budget_report(
        &mut self,
        now: Time,
        message: &BudgetReport<'_>,
        effects: &mut Effects,
    ) {
        let from = &mut Reader::new(message.report);
        let shard = GroupId(message.group).shard().filter(|it| *it < self.meta.target_shards());
        let Some((shard, report)) = shard.zip(Report::read(from)) else { return };
        let Some(at) = self.led_position_of(GroupId::META) else { return };

        self.ledger.enter(self.shards[at].raft().term().0);
        let open = self.ledger.on_report(now, shard, report, Details::read(from));
        let grants = Vec::from_iter(open.map(|grant| (shard, grant)));
        self.send_plan(now, Plan { grants, statements: Vec::new() }, effects);

        self.plan_budgets_at =
            self.plan_budgets_at.min(now + PLAN_DELAY_PER_SHARD * self.meta.layout().count());
    }

    /// Hands a statement to its shard, if this engine leads that.
    pub(super) fn on_statement(
        &mut self,
        now: Time,
        group: GroupId,
        message: &BudgetStatement<'_>,
        effects: &mut Effects,
    ) {
        let Some(statement) = Statement::decode(message.statement) else { return };
        let Some(at) = self.led_position_of(group) else { return };

        let step = &mut Step { now, shared: &mut self.shared, effects };
        self.shards.touch(at).on_statement(step, statement, self.meta.policy());
    }

    /// Moves room between the shards, if this engine leads the meta shard.
    #[cold]
    pub(in crate::engine) fn plan_budgets(&mut self, now: Time, effects: &mut Effects) {
        self.plan_budgets_at = Time::MAX;
        let Some(at) = self.led_position_of(GroupId::META) else { return };
        if !self.meta.has_settings() {
            return;
        }

        let terms = Terms {
            epoch: self.meta.epoch(),
            layout: self.meta.layout(),
            settings: self.meta.settings().version,
            bounds: self.bounds(&self.meta),
            totals: &self.meta.capacity().totals,
        };
        self.ledger.enter(self.shards[at].raft().term().0);
        let plan = self.ledger.plan(now, &terms);
        self.send_plan(now, plan, effects);
    }

    fn send_plan(&mut self, now: Time, plan: Plan, effects: &mut Effects) {
        let envelopes = &mut self.shared.envelopes;
        for (shard, grant) in plan.grants {
            let message = BudgetGrant { grant: &grant.encode() };
            envelopes.put(GroupId::of_shard(shard), BudgetGrant::KIND, |b| message.encode(b));
        }
        for (shard, statement) in plan.statements {
            let message = BudgetStatement { statement: &statement.encode() };
            envelopes.put(GroupId::of_shard(shard), BudgetStatement::KIND, |b| message.encode(b));
        }
        self.send_envelopes(now, effects);
    }

    /// A node's last report. A node that this engine has never heard from is assumed to be like
    /// this one. A node that is left behind takes nothing from the cache, like one that is down.
    pub(super) fn room_of(&self, node: NodeId) -> NodeRoom {
        let is_left_behind = self.shared.fitness.of(node).ailment == Some(Ailment::Full);
        match self.shared.rooms.reports.get(&node) {
            Some(room) if is_left_behind => NodeRoom { taken_bytes: 0, ..*room },
            Some(room) => *room,
            None => NodeRoom { taken_bytes: 0, ..self.own_room() },
        }
    }

    /// The bounds on each resource under the placement and settings of `meta`. A bound limits how
    /// much of the resource a set of shards may use together. The resources are, in this order, the
    /// cache, the queues' memory and the queues' disk space.
    pub(super) fn bounds(&self, meta: &Meta) -> PerResource<Vec<Bound>> {
        // Only the cache has a bound for the whole cluster.
        let all_shards = Vec::from_iter(0..meta.layout().count() as usize);
        let cluster_cache = Bound { bytes: cache_share(meta, &all_shards), shards: all_shards };
        let mut bounds = [alloc::vec![cluster_cache], Vec::new(), Vec::new()];

        // Each node adds a bound on every resource, for the shards that it hosts.
        for (node, shards) in shards_by_node(meta) {
            let room = self.room_of(node);
            let memory_bytes = self.memory_of(meta, node);
            let cache_bytes = node_cache_max(meta, &room, memory_bytes, cache_share(meta, &shards));
            let mut add = |resource: usize, bytes| {
                bounds[resource].push(Bound { bytes, shards: shards.clone() });
            };

            // Automatic sizes follow the majority. A node that has too little memory for them is
            // left behind once it is full. A budget for queues that is below the default was
            // chosen.
            let is_outvoted = self.is_smaller_than_majority(meta, node, &shards);
            if !is_outvoted {
                add(CACHE, cache_bytes);
            }
            if !is_outvoted || room.queue_memory_bytes < memory_bytes / 6 {
                add(QUEUE_MEMORY, room.queue_memory_bytes);
            }
            add(QUEUE_DISK, room.queue_disk_bytes);
        }

        bounds
    }

    /// A node's memory, in bytes. It reports less than it has announced if its container has shrunk
    /// since.
    fn memory_of(&self, meta: &Meta, node: NodeId) -> u64 {
        let reported = self.shared.rooms.reports.get(&node).map(|it| it.memory_bytes);
        let known = announced_memory(meta, node).into_iter().chain(reported);
        known.min().unwrap_or(self.room_of(node).memory_bytes)
    }

    /// True if sizes are automatic, and a majority of the voters of each of a node's `shards` has
    /// clearly more memory than the node.
    fn is_smaller_than_majority(&self, meta: &Meta, node: NodeId, shards: &[usize]) -> bool {
        let Some(placement) = meta.placement().filter(|_| meta.capacity().is_automatic) else {
            return false;
        };

        let own = self.memory_of(meta, node);
        shards.iter().all(|shard| {
            let voters = placement[shard + 1].nodes.iter().map(|it| self.memory_of(meta, *it));
            of_majority(voters.collect()).is_some_and(|majority| own < majority - majority / 8)
        })
    }
}

/// The memory that the settings give to a node's cache and queues, in bytes. With automatic sizes,
/// the two share the larger amount.
pub(super) fn configured_bytes(meta: &Meta, cache_bytes: u64, queue_bytes: u64) -> u64 {
    if meta.capacity().is_automatic {
        cache_bytes.max(queue_bytes)
    } else {
        cache_bytes.saturating_add(queue_bytes)
    }
}

/// The size to which loans may raise a node's cache, in bytes. `room` is the node's last report,
/// `memory_bytes` its memory size, and `share_bytes` the [`cache_share`] of its shards.
fn node_cache_max(meta: &Meta, room: &NodeRoom, memory_bytes: u64, share_bytes: u64) -> u64 {
    // The cache may have its share or a fixed part of the memory, whichever is larger. An automatic
    // share can be too large for a node whose container has shrunk.
    let is_automatic = meta.capacity().is_automatic;
    let share_bytes = if is_automatic { share_bytes.min(memory_bytes / 2) } else { share_bytes };
    let allowed_bytes = share_bytes.max(memory_bytes / CACHE_PART);

    // The cache evicts entries once the node's whole replicated state reaches this size.
    let state_bytes =
        state_max(memory_bytes, configured_bytes(meta, share_bytes, room.queue_memory_bytes));
    let eviction_bytes = evicts_at(state_bytes);

    // The node reports how much of that size the cache cannot have now. The rest is available, and
    // counts as at least 1/16 of the size.
    let available_bytes = eviction_bytes.saturating_sub(room.taken_bytes).max(eviction_bytes / 16);

    // Locks and sessions stop growing at 7/8 of the state's limit. An automatic cache gives way to
    // them before that, down to 1/8 of the memory.
    let beside_tables = available_bytes.saturating_sub(state_bytes / 8).max(memory_bytes / 8);
    allowed_bytes.min(available_bytes).min(if is_automatic { beside_tables } else { u64::MAX })
}

/// The existing shards that the placement puts on each node.
pub(super) fn shards_by_node(meta: &Meta) -> BTreeMap<NodeId, Vec<usize>> {
    let mut shards = BTreeMap::<_, Vec<_>>::new();
    let placed = meta.placement().map_or(&[][..], |it| &it[1..=meta.layout().count() as usize]);
    for (shard, replicas) in placed.iter().enumerate() {
        for node in replicas.nodes.iter().chain(&replicas.observers) {
            shards.entry(*node).or_default().push(shard);
        }
    }
    shards
}

/// The memory size in a node's profile, in bytes, or `None` if it is unknown.
pub(super) fn announced_memory(meta: &Meta, node: NodeId) -> Option<u64> {
    meta.profile(node).map(|it| it.memory_bytes).filter(|it| *it > 0)
}

/// The cache memory of these shards if none lends or borrows, in bytes.
pub(super) fn cache_share(meta: &Meta, shards: &[usize]) -> u64 {
    let modulus = |shard: &usize| u64::from(meta.layout().range(*shard as u32).modulus);
    shards.iter().map(|shard| meta.settings().cache_total_bytes / modulus(shard)).sum()
}
