//! Carries the shards' budget reports to the meta leader's
//! [`Ledger`](crate::budget::ledger::Ledger), and its grants back.

use crate::budget::ledger::Bound;
use crate::budget::node::{evicts_at, state_max};
use crate::budget::{Grant, PerResource, Report};
use crate::effects::Effects;
use crate::engine::Engine;
use crate::health::Ailment;
use crate::ids::{GroupId, NodeId};
use crate::machine::meta::Meta;
use crate::time::{Duration, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::peer::{BudgetGrant, BudgetReport, NodeRoom};

/// The delay between a report and the next plan, for each shard. It bounds the CPU time that plans
/// take.
const PLAN_DELAY_PER_SHARD: Duration = Duration::from_micros(100);
/// Loans may raise a node's cache to `1 / CACHE_PART` of its memory.
const CACHE_PART: u64 = 4;

impl Engine {
    /// Sends the report of each shard that this engine leads.
    pub(super) fn report_budgets(&mut self, now: Time, effects: &mut Effects) {
        for shard in self.shards.iter() {
            shard.report_budget(now, &mut self.shared.envelopes);
        }
        self.send_envelopes(now, effects);
    }

    pub(super) fn on_budget_report(
        &mut self,
        now: Time,
        message: &BudgetReport<'_>,
        effects: &mut Effects,
    ) {
        let shard = GroupId(message.group).shard().filter(|it| *it < self.meta.target_shards());
        let Some((shard, report)) = shard.zip(Report::decode(message.report)) else { return };
        let Some(at) = self.position_of(GroupId::META) else { return };
        if !self.leads_group(GroupId::META) {
            return;
        }

        self.ledger.enter(self.shards[at].raft().term().0);
        let open = self.ledger.on_report(shard, report);
        self.send_grants(now, open.map(|grant| (shard, grant)), effects);

        self.plan_budgets_at =
            self.plan_budgets_at.min(now + PLAN_DELAY_PER_SHARD * self.meta.layout().count());
    }

    /// Moves budget between the shards, if this engine leads the meta shard.
    #[cold]
    pub(in crate::engine) fn plan_budgets(&mut self, now: Time, effects: &mut Effects) {
        self.plan_budgets_at = Time::MAX;
        if self.leads_group(GroupId::META) && self.meta.has_settings() {
            let layout = self.meta.layout();
            let bounds = self.bounds(&self.meta);
            let grants = self.ledger.plan(layout, self.meta.settings().version, &bounds);
            self.send_grants(now, grants, effects);
        }
    }

    fn send_grants(
        &mut self,
        now: Time,
        grants: impl IntoIterator<Item = (u32, Grant)>,
        effects: &mut Effects,
    ) {
        for (shard, grant) in grants {
            let message = BudgetGrant { grant: &grant.encode() };
            let group = GroupId::of_shard(shard);
            self.shared.envelopes.put(group, BudgetGrant::KIND, |b| message.encode(b));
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

            // A node reports less than it has announced if its container has shrunk since.
            let reported = self.shared.rooms.reports.get(&node).map(|it| it.memory_bytes);
            let known = announced_memory(meta, node).into_iter().chain(reported);
            let memory_bytes = known.min().unwrap_or(room.memory_bytes);
            let cache_bytes = node_cache_max(&room, memory_bytes, cache_share(meta, &shards));

            let limits = [cache_bytes, room.queue_memory_bytes, room.queue_disk_bytes];
            for (resource_bounds, bytes) in bounds.iter_mut().zip(limits) {
                resource_bounds.push(Bound { bytes, shards: shards.clone() });
            }
        }

        bounds
    }
}

/// The size to which loans may raise a node's cache, in bytes. `room` is the node's last report,
/// `memory_bytes` its memory size, and `share_bytes` the [`cache_share`] of its shards.
fn node_cache_max(room: &NodeRoom, memory_bytes: u64, share_bytes: u64) -> u64 {
    // The cache may have its share or a fixed part of the memory, whichever is larger.
    let allowed_bytes = share_bytes.max(memory_bytes / CACHE_PART);

    // The cache evicts entries once the node's whole replicated state reaches this size.
    let budgets_bytes = share_bytes.saturating_add(room.queue_memory_bytes);
    let eviction_bytes = evicts_at(state_max(memory_bytes, budgets_bytes));

    // The node reports how much of that size the cache cannot have now. The rest is available, and
    // counts as at least 1/16 of the size.
    let available_bytes = eviction_bytes.saturating_sub(room.taken_bytes).max(eviction_bytes / 16);

    allowed_bytes.min(available_bytes)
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
