//! A shard's report of its use of each resource, and of the limits on it.
//!
//! The report has pages, because it visits every queue. The first page also has the rows that need
//! no such visit: those of the shard, of the cache's namespaces, and of the queues' quotas.
//!
//! # Invariants
//!
//! - A limit is reported with the figure that admission compares with it. At a namespace's limits,
//!   that leaves out the messages that subscriptions would drop.
//! - A page has rows of the shard's scope exactly if the report starts, or starts again, with it.

use super::meta::Capacity;
use super::tenancy::SharedTable;
use super::{Machine, ReadAt};
use crate::budget::{CACHE, PerResource, RESOURCES, scale};
use crate::limits::{QUEUE_SHARE_OF_FREE, USAGE_TENANTS_MAX};
use crate::share::{Fill, ShownTenant};
use alloc::vec::Vec;
use core::cmp::Reverse;
use wire::cluster::Measure;
use wire::message::QueueRows;
use wire::queues::{Row, UsageRow};
use wire::usage::{Resource, UNLIMITED, scope};

/// The tables whose capacity is a cap in each shard.
const CAPPED_TABLES: [(SharedTable, Resource); 14] = [
    (SharedTable::Locks, Resource::Locks),
    (SharedTable::Grants, Resource::Grants),
    (SharedTable::Queues, Resource::Queues),
    (SharedTable::Partitions, Resource::Partitions),
    (SharedTable::TopicChanges, Resource::TopicChanges),
    (SharedTable::Schedules, Resource::Schedules),
    (SharedTable::Sessions, Resource::Sessions),
    (SharedTable::RecentSessions, Resource::RecentSessions),
    (SharedTable::Leases, Resource::Leases),
    (SharedTable::WaitingCalls, Resource::WaitingCalls),
    (SharedTable::Records, Resource::IdempotencyKeys),
    (SharedTable::QueueNamespaces, Resource::QueueQuotas),
    (SharedTable::CacheNamespaces, Resource::CachePolicies),
    (SharedTable::CacheBudgets, Resource::CacheBudgets),
];

/// The tables whose capacity the shards lend to each other.
const LENT_TABLES: [(SharedTable, Resource); 2] = [
    (SharedTable::QueueMemory, Resource::QueueMemory),
    (SharedTable::QueueDisk, Resource::QueueDisk),
];

/// The resources of which a tenant has a share over all shards.
const SHARED_RESOURCES: PerResource<Resource> =
    [Resource::UnevictableMemory, Resource::QueueMemory, Resource::QueueDisk];

const _: () = assert!(CAPPED_TABLES.len() + LENT_TABLES.len() == SharedTable::COUNT);

impl Machine {
    /// Encodes one page of the report. Returns the cursor of the next page, and the rows.
    pub(super) fn report_usage(&self, cursor: u64, at: ReadAt) -> (u64, Vec<u8>) {
        let mut page = self.queues.report_usage(&self.registry, cursor, at);
        let is_first_page = cursor == 0 || page.restarted == 1;
        if is_first_page {
            self.write_table_usage(&mut page.rows);
            self.cache.write_usage(&mut page.rows);
            self.queues.write_counted_usage(&mut page.rows);
        }
        (page.cursor, page.rows)
    }

    /// Adds the rows that depend on the meta shard's state to the page at `cursor`: the operator's
    /// choices, and the use of `tenants`.
    pub fn complete_usage(
        &self,
        cursor: u64,
        body: &[u8],
        capacity: &Capacity,
        tenants: &[ShownTenant<'_>],
    ) -> Vec<u8> {
        let page = QueueRows::decode(body).expect("the state machine has just encoded it");
        let mut rows = page.rows.to_vec();

        let is_first_page = UsageRow::each(page.rows).flatten().any(|it| it.scope == scope::SHARD);
        if is_first_page {
            self.write_totals(capacity, &mut rows);
        }

        if !tenants.is_empty() {
            let cursor = if is_first_page { 0 } else { cursor };
            self.write_shares(cursor, page.cursor, tenants, &mut rows);
        }

        let mut out = Vec::new();
        QueueRows { rows: &rows, ..page }.encode(&mut out);
        out
    }

    fn write_totals(&self, capacity: &Capacity, out: &mut Vec<u8>) {
        if capacity.is_automatic {
            UsageRow::new(scope::AUTOMATIC, &[], Resource::CacheMemory, 0).write(out);
        }

        for (number, (account, total)) in (0..).zip(capacity.totals.iter()) {
            let Some(balance) = self.balance(&account.namespace, account.measure) else { continue };
            let resource = match account.measure {
                Measure::CacheBytes if balance.evicts => Resource::CacheMemory,
                Measure::CacheBytes => Resource::UnevictableMemory,
                Measure::QueueMessages => Resource::Messages,
                _ => Resource::QueueDisk,
            };

            let droppable = self.droppable_in(account).map_or(0, |it| it.amount);
            let kept = balance.used.saturating_sub(droppable);

            let row = UsageRow::new(scope::TOTAL, &account.namespace, resource, number);
            UsageRow { evicts: balance.evicts, ..row.capped(kept, *total) }.write(out);
        }
    }

    /// Appends the largest tenants' use of the queues from `cursor` to `next`. The first page also
    /// has their use of the cache, and the room that they share.
    fn write_shares(&self, cursor: u64, next: u64, tenants: &[ShownTenant<'_>], out: &mut Vec<u8>) {
        let is_first_page = cursor == 0;
        let queues = self.queues.index_page(&self.registry, cursor, next);
        let mut uses = Vec::from_iter(tenants.iter().map(|tenant| {
            let cache = if is_first_page { self.cache_pinned_by(tenant.rights) } else { 0 };
            let (memory, disk) = queues.use_of(tenant.rights);
            (tenant, [cache, memory, disk])
        }));

        let demands = self.demands([0; 3]);
        for at in RESOURCES {
            // Admission counts a claim on the cache as the size of the cache that covers it.
            let shown = |bytes| if at == CACHE { scale(bytes, 7, 8) } else { bytes };
            let resource = SHARED_RESOURCES[at];

            if is_first_page {
                let row = UsageRow::new(scope::SHARED, &[], resource, shown(demands[at].floor));
                row.lent(shown(demands[at].limit)).write(out);
            }

            uses.sort_by_key(|(_, bytes)| Reverse(bytes[at]));
            for (tenant, bytes) in uses.iter().take(USAGE_TENANTS_MAX) {
                // A caller learns its own share even while it uses none of it.
                let scope = if tenant.sees_only_itself { scope::CALLER } else { scope::TENANT };
                if bytes[at] > 0 || (is_first_page && tenant.sees_only_itself) {
                    let id = tenant.principal.0.into();
                    let row = UsageRow::new(scope, tenant.name.as_bytes(), resource, id);
                    UsageRow { counted: shown(bytes[at]), ..row }.write(out);
                }
            }
        }
    }

    fn write_table_usage(&self, out: &mut Vec<u8>) {
        for (table, resource) in CAPPED_TABLES {
            let Fill { used, capacity } = self.fill_of(table);
            UsageRow::new(scope::SHARD, &[], resource, used).capped(used, capacity).write(out);
        }

        for (table, resource) in LENT_TABLES {
            let Fill { used, capacity } = self.fill_of(table);
            let full_at = match capacity {
                UNLIMITED => UNLIMITED,
                _ => scale(capacity, QUEUE_SHARE_OF_FREE, QUEUE_SHARE_OF_FREE + 1),
            };
            let row = UsageRow::new(scope::SHARD, &[], resource, used).lent(capacity);
            UsageRow { full_at, ..row }.write(out);
        }
    }
}
