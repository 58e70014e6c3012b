//! The tenants' [shares](crate::share) of the cache, queue memory and queue disk space, over all
//! shards.
//!
//! No tenant can exceed its share of a resource that is at most three quarters full, so usually
//! nothing is counted. Beyond that, a tenant that writes becomes *active*: every shard counts its
//! names, and the meta shard's leader sends each the sum of the others. Until a shard has counted,
//! all its data counts as the tenant's.
//!
//! Shards report whenever they have grown by 1/16 of their free room, which bounds how far the
//! writes to several shards can pass a share. Without a recent statement, a shard applies the rule
//! for queues to its own limits.

use super::limits::Limit;
use super::requests::incoming_under;
use super::unapplied::Unapplied;
use crate::budget::accounts::{Incoming, SPARE_PART, Statement, TenantUse};
use crate::budget::{CACHE, PerResource, QUEUE_DISK, QUEUE_MEMORY, RESOURCES};
use crate::limits::{DELIVERED_PART, SHARE_SLOTS_MAX};
use crate::machine::{Droppable, Machine, QueueCount};
use crate::shard::replica::Replica;
use crate::shard::step::Step;
use crate::share::Fill;
use crate::time::{Duration, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::auth::{Policy, PrincipalId, Rights};

/// The time for which a statement describes the other shards.
const STATEMENT_HOLDS_FOR: Duration = Duration::from_secs(3);
/// The time for which a tenant stays active after its last write near its share.
const ACTIVE_FOR: Duration = Duration::from_secs(10);
/// The pause after a count, for each of its full steps. So a more expensive count is repeated less
/// often.
const PAUSE_PER_STEP: Duration = Duration::from_millis(2);
/// The most slots that are counted for one report.
const SLOTS_PER_REPORT: u32 = 4 * SHARE_SLOTS_MAX;
/// A shard reports once it has grown by `1 / GROWTH_PART` of its free room.
const GROWTH_PART: u64 = 16;

/// The tenants that have written to this shard, or that the last statement lists.
#[derive(Default)]
pub(super) struct Tenants {
    tenants: BTreeMap<PrincipalId, Tenant>,
    /// The other shards' use of each resource, and the time until which that holds.
    elsewhere: Option<(PerResource<Fill>, Time)>,
    /// The version of the access policy at the last statement.
    policy_version: u64,
}

#[derive(Default)]
struct Tenant {
    rights: Rights,
    /// The last complete count, with the use of all queues at that time.
    counted: Option<(QueueCount, PerResource<u64>)>,
    /// The count in progress, and the earliest time of its next step.
    counting: QueueCount,
    count_at: Time,
    unapplied: PerResource<Unapplied>,
    /// The tenant's use in the other shards, if the last statement lists it.
    elsewhere: Option<TenantUse>,
    active_until: Time,
    /// The queue memory in this shard up to which the tenant gets new messages. It is set when a
    /// delivery first finds the share used.
    delivery_limit: Option<u64>,
}

impl Tenant {
    /// Takes one step of the count if that is due. Returns the number of slots that it has read.
    fn count(&mut self, machine: &Machine, now: Time) -> u32 {
        if now < self.count_at {
            return 0;
        }

        let before = self.counting.slots;
        self.counting = machine.count_queues(self.counting, Some(&self.rights));
        let slots = self.counting.slots;
        if self.counting.is_complete {
            self.counted = Some((core::mem::take(&mut self.counting), queue_use(machine)));
            self.count_at = now + PAUSE_PER_STEP * (slots / SHARE_SLOTS_MAX);
        }
        slots.saturating_sub(before)
    }

    /// The tenant's use in this shard. The queues' growth since the last count is assumed to be the
    /// tenant's.
    fn use_here(&self, machine: &Machine, resource: usize) -> u64 {
        if resource == CACHE {
            return machine.cache_pinned_by(&self.rights);
        }

        let used = queue_use(machine)[resource];
        self.counted.map_or(used, |(count, before)| {
            count.used[resource] + used.saturating_sub(before[resource])
        })
    }

    /// The amount that the tenant may add to `fill`, once it has `freed` some of its own.
    fn room(&self, machine: &Machine, resource: usize, fill: ClusterFill, freed: u64) -> u64 {
        let listed = self.elsewhere.map(|it| it.bytes[resource]);
        let elsewhere = listed.unwrap_or(u64::MAX).min(fill.used_elsewhere);
        let own = elsewhere + self.use_here(machine, resource);

        let used = fill.whole.used.saturating_sub(freed);
        Fill { used, ..fill.whole }.room(own.saturating_sub(freed))
    }

    /// True if the tenant may not add `amount` to `fill`. Its names are counted only if the answer
    /// depends on them.
    fn lacks(
        &mut self,
        machine: &Machine,
        now: Time,
        resource: usize,
        fill: ClusterFill,
        amount: u64,
    ) -> bool {
        if amount <= fill.whole.room(fill.whole.used) {
            return false;
        }

        self.active_until = now + ACTIVE_FOR;
        if amount <= self.room(machine, resource, fill, 0) {
            return false;
        }

        // The estimate may include the growth of other tenants.
        self.count(machine, now);
        amount > self.room(machine, resource, fill, 0)
    }

    /// The limit on the deliveries of a tenant that has just reached its share. They may add
    /// `1 / DELIVERED_PART` of its use here, or of its average use of the `shards` if that is more.
    /// In all shards, that is at most twice this part.
    fn new_delivery_limit(&self, machine: &Machine, fill: ClusterFill, shards: u64) -> u64 {
        let here = self.use_here(machine, QUEUE_MEMORY);
        let own = here + self.elsewhere.map_or(0, |it| it.bytes[QUEUE_MEMORY]);
        let allowance = here.max(own / shards) / DELIVERED_PART;

        // Each new leader sets the limit again. That must not add up beyond the largest share.
        let largest_share = Fill { used: 0, ..fill.whole }.room(0);
        let own_max = largest_share.saturating_add(largest_share / DELIVERED_PART * 2);
        here + allowance.min(own_max.saturating_sub(own))
    }

    fn is_counted_by_all(&self, now: Time) -> bool {
        now < self.active_until || self.elsewhere.is_some()
    }
}

/// A resource's capacity and use, as one shard sees them.
#[derive(Clone, Copy)]
pub(super) struct ClusterFill {
    pub whole: Fill,
    /// The part of the use that is in other shards.
    pub used_elsewhere: u64,
}

impl Tenants {
    /// Keeps the rights of a tenant that writes.
    pub fn introduce(&mut self, principal: PrincipalId, rights: &Rights) {
        let tenant = self.tenants.entry(principal).or_default();
        if tenant.rights != *rights {
            tenant.rights = rights.clone();
            tenant.counted = None;
        }
    }

    pub fn on_statement(&mut self, now: Time, statement: &Statement, policy: &Policy) {
        self.elsewhere = Some((statement.elsewhere, now + STATEMENT_HOLDS_FOR));

        let has_new_policy =
            core::mem::replace(&mut self.policy_version, policy.version) != policy.version;
        for &principal in statement.tenants.keys() {
            if has_new_policy || !self.tenants.contains_key(&principal) {
                self.introduce(principal, &policy.rights(principal));
            }
        }

        self.tenants.retain(|principal, _| {
            statement.tenants.contains_key(principal) || policy.name_of(*principal).is_some()
        });
        for (principal, tenant) in &mut self.tenants {
            tenant.elsewhere = statement.tenants.get(principal).copied();
        }
    }

    /// True if the shard is alone, or a recent statement describes the others.
    pub fn knows_cluster(&self, step: &Step<'_>) -> bool {
        step.shared.layout.count() == 1 || self.elsewhere.is_some_and(|(_, until)| step.now < until)
    }

    /// A resource's capacity and use in the cluster, or else in this shard. Returns `None` for the
    /// cache if the other shards' use is unknown, because a refusal for it is final.
    pub fn fill(&self, machine: &Machine, step: &Step<'_>, resource: usize) -> Option<ClusterFill> {
        let here = machine.demands([0; 3])[resource];
        let has_others = step.shared.layout.count() > 1;
        let known = self.elsewhere.filter(|(_, until)| has_others && step.now < *until);

        // A shard can recall what it has lent of its even share.
        let even = step.shared.queue_share;
        let elsewhere = match (known, resource) {
            (Some((fills, _)), _) => fills[resource],
            (None, QUEUE_MEMORY) => Fill { used: 0, capacity: here.limit.max(even.rows_bytes) },
            (None, QUEUE_DISK) => Fill { used: 0, capacity: here.limit.max(even.disk_bytes) },
            (None, _) if has_others => return None,
            (None, _) => Fill { used: 0, capacity: here.limit },
        };

        let whole = Fill { used: elsewhere.used + here.floor, ..elsewhere };
        #[cfg(test)]
        let whole = match step.shared.conns.access.small_table {
            Some((table, capacity))
                if resource != CACHE
                    && table == crate::machine::SharedTable::of_queue_resource(resource) =>
            {
                Fill { capacity, ..whole }
            }
            _ => whole,
        };
        Some(ClusterFill { whole, used_elsewhere: elsewhere.used })
    }

    /// The bytes that any tenant may still add to any resource.
    pub fn room_for_any(&self, replica: &Replica, step: &Step<'_>) -> u64 {
        let fills = RESOURCES.map(|it| self.fill(replica.state.machine(), step, it));
        let rooms = fills.into_iter().flatten().map(|it| it.whole.room(it.whole.used));
        rooms.min().expect("the queues have a fill")
    }

    /// True if a tenant's share has no room for `amount` more.
    pub fn lacks(
        &mut self,
        replica: &Replica,
        step: &Step<'_>,
        principal: PrincipalId,
        resource: usize,
        amount: u64,
    ) -> bool {
        let machine = replica.state.machine();
        let Some(fill) = self.fill(machine, step, resource) else { return false };
        let Some(tenant) = self.tenants.get_mut(&principal) else { return false };

        let lacks_room = tenant.lacks(machine, step.now, resource, fill, amount);
        if resource == QUEUE_MEMORY && !lacks_room {
            tenant.delivery_limit = None;
        }
        lacks_room
    }

    /// True unless a tenant has used its share of the queues' memory, and its deliveries have since
    /// added their [allowance](Tenant::new_delivery_limit). So its consumers can drain its queues,
    /// but cannot fill the memory with messages in flight or dead letters.
    pub fn may_deliver(
        &mut self,
        replica: &Replica,
        step: &Step<'_>,
        principal: PrincipalId,
    ) -> bool {
        let machine = replica.state.machine();
        let unapplied = self.unapplied(replica, principal, QUEUE_MEMORY);
        let is_at_share = self.lacks(replica, step, principal, QUEUE_MEMORY, unapplied + 1);
        if !is_at_share {
            return true;
        }

        let fill = self.fill(machine, step, QUEUE_MEMORY).expect("the queues have a fill");
        let tenant = self.tenants.get_mut(&principal).expect("only a known tenant lacks room");
        let shards = step.shared.layout.count().into();
        let limit = tenant
            .delivery_limit
            .unwrap_or_else(|| tenant.new_delivery_limit(machine, fill, shards));
        tenant.delivery_limit = Some(limit);

        tenant.use_here(machine, QUEUE_MEMORY) + unapplied <= limit
    }

    pub fn unapplied(&mut self, replica: &Replica, principal: PrincipalId, resource: usize) -> u64 {
        self.tenants.get_mut(&principal).map_or(0, |it| it.unapplied[resource].get(replica))
    }

    pub fn charge(
        &mut self,
        replica: &Replica,
        principal: PrincipalId,
        resource: usize,
        amount: u64,
    ) {
        if let Some(tenant) = self.tenants.get_mut(&principal) {
            tenant.unapplied[resource].add(replica, amount);
        }
    }

    /// True if the shard has `grown` so much since its last report that other shards could misjudge
    /// a share.
    pub fn must_report(&self, grown: u64, free: u64) -> bool {
        !self.tenants.is_empty() && grown > free / GROWTH_PART
    }

    /// Continues the counts that the next report needs, the oldest first.
    pub fn count_some(&mut self, replica: &Replica, now: Time) {
        let mut due =
            Vec::from_iter(self.tenants.values_mut().filter(|it| it.is_counted_by_all(now)));
        due.sort_by_key(|it| (it.counted.is_some(), it.count_at));

        let mut slots = 0;
        for tenant in due {
            if slots < SLOTS_PER_REPORT {
                slots += tenant.count(replica.state.machine(), now);
            }
        }
    }

    /// The active tenants' use of this shard. `wanted` has the limits that lack room here.
    pub fn report(
        &self,
        machine: &Machine,
        now: Time,
        wanted: &[(Limit, Incoming)],
    ) -> BTreeMap<PrincipalId, TenantUse> {
        let listed = self.tenants.iter().filter(|(_, it)| it.is_counted_by_all(now));
        let uses = listed.map(|(&principal, tenant)| {
            let own = TenantUse {
                bytes: RESOURCES.map(|it| tenant.use_here(machine, it)),
                lacking: RESOURCES.map(|it| lacking_of(wanted, principal, it)),
                is_counted: tenant.counted.is_some(),
                is_active: now < tenant.active_until,
            };
            (principal, own)
        });
        uses.collect()
    }

    /// Returns the messages that keep their tenant from a write, here or in another shard, and the
    /// amount to drop. Each count yields one at most.
    pub fn take_excess<'a>(
        &mut self,
        machine: &'a Machine,
        step: &Step<'_>,
        wanted: &[(Limit, Incoming)],
    ) -> Option<(Droppable<'a>, u64)> {
        for resource in [QUEUE_MEMORY, QUEUE_DISK] {
            let fill = self.fill(machine, step, resource)?;
            for (&principal, tenant) in &mut self.tenants {
                let Some((count, _)) = tenant.counted else { continue };
                let elsewhere = tenant.elsewhere.map_or(0, |it| it.lacking[resource]);
                let amount = lacking_of(wanted, principal, resource).max(elsewhere);

                let room_after = |freed| tenant.room(machine, resource, fill, freed);
                let helps =
                    |it: &Droppable<'_>| room_after(0) < amount && amount <= room_after(it.amount);
                let droppable = machine.droppable(&count, resource, Some(&tenant.rights));
                if let Some(droppable) = droppable.filter(helps) {
                    let spare = fill.whole.capacity / SPARE_PART;
                    let excess = droppable.amount + amount - room_after(droppable.amount);
                    tenant.counted.iter_mut().for_each(|(it, _)| it.droppable = [0; 3]);
                    return Some((droppable, excess + spare));
                }
            }
        }
        None
    }

    /// A tenant's use of a resource in all shards, if it is counted.
    pub fn use_of(
        &self,
        machine: &Machine,
        principal: PrincipalId,
        resource: usize,
    ) -> Option<u64> {
        let tenant = self.tenants.get(&principal)?;
        Some(
            tenant.elsewhere.map_or(0, |it| it.bytes[resource])
                + tenant.use_here(machine, resource),
        )
    }
}

/// The use of the queues' resources in a shard.
fn queue_use(machine: &Machine) -> PerResource<u64> {
    let (rows_bytes, _) = machine.queue_room();
    [0, rows_bytes, machine.bodies_bytes()]
}

fn lacking_of(wanted: &[(Limit, Incoming)], principal: PrincipalId, resource: usize) -> u64 {
    incoming_under(wanted, Limit::Share(principal, resource)).sum
}
