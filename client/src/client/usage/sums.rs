//! Combines the reports of the shards.
//!
//! The uses add up. So do the limits that the shards lend to each other, because a shard that lacks
//! room borrows it. Any other limit is a cap, and the fullest shard represents it. A tenant's
//! share follows from the sums, by the rule with which the shards admit its writes.

use super::{Entry, Limit, Origin, Resource, Scope, Usage};
use crate::limits::{USAGE_NAMESPACES_MAX, USAGE_TENANTS_MAX, USAGE_TOPICS_MAX};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use wire::name;
use wire::queues::UsageRow;
use wire::usage::{UNLIMITED, scope, share_room};

/// The sums of the shards that have been read so far.
#[derive(Default)]
pub(super) struct Sums {
    entries: BTreeMap<(Scope, Vec<u8>, Resource), Entry>,
    /// The sum of the shards' spare room: the limit of a namespace that never evicts, has no
    /// budget, and has no row in the shard. The `total` of such a namespace leaves it out until
    /// [`Sums::finish`], so that the shards without its keys count too.
    spare: u64,
    /// The namespaces' totals, by their numbers.
    totals: BTreeMap<u64, Entry>,
    /// The tenants' uses, by their ids.
    tenants: BTreeMap<(u64, Resource), Entry>,
    /// The room of which each tenant has a share.
    shared: BTreeMap<Resource, SharedRoom>,
    /// True if the only tenant is the caller.
    is_callers_view: bool,
}

/// The use of a resource by all principals, and its capacity.
#[derive(Clone, Copy, Default)]
struct SharedRoom {
    used: u64,
    capacity: u64,
}

/// The size of a tenant, namespace or topic, and its highest ratio of a limit that refuses writes.
#[derive(Clone, Copy, Default)]
struct Rank {
    bytes: u64,
    ratio: f64,
}

impl Sums {
    /// Adds the whole report of a shard.
    pub(super) fn add_shard(&mut self, shard: u32, rows: &[UsageRow<'_>]) {
        let spare = rows.iter().find(|row| row.scope == scope::ABSENT).map_or(0, |row| row.limit);
        self.spare = self.spare.saturating_add(spare);

        for row in rows {
            let Some(resource) = Resource::from_number(row.resource) else { continue };
            match row.scope {
                scope::TOTAL => self.add_total(row, resource),
                scope::TENANT => self.add_tenant(row, resource),
                scope::CALLER => {
                    self.is_callers_view = true;
                    self.add_tenant(row, resource);
                }
                scope::SHARED => self.add_shared(row, resource),
                scope::AUTOMATIC => {
                    self.entry(Scope::Cluster, &[], resource).origin = Origin::Automatic
                }
                _ => {}
            }

            let Some(scope) = scope_of(row) else { continue };
            let entry = self.entry(scope, row.name, resource);
            entry.used = entry.used.saturating_add(row.used);
            entry.evicts |= row.evicts;

            if row.is_lent {
                let left_out = if scope == Scope::Namespace { spare } else { 0 };
                let max = row.limit.saturating_sub(left_out);
                let full_at = row.full_at.saturating_sub(left_out);
                entry.add_to_total(Limit { used: row.counted, max, full_at, shard: None });
            } else if row.limit < UNLIMITED {
                let &UsageRow { counted: used, limit: max, full_at, .. } = row;
                entry.keep_fuller_cap(Limit { used, max, full_at, shard: Some(shard) });
            }
        }
    }

    /// Adds a shard's use of a namespace's total.
    fn add_total(&mut self, row: &UsageRow<'_>, resource: Resource) {
        let scope = if row.name.is_empty() { Scope::Hidden } else { Scope::Namespace };
        let entry =
            self.totals.entry(row.used).or_insert_with(|| Entry::new(scope, row.name, resource));
        entry.used = entry.used.saturating_add(row.counted);
        entry.total =
            Some(Limit { used: entry.used, max: row.limit, full_at: row.limit, shard: None });
    }

    fn add_tenant(&mut self, row: &UsageRow<'_>, resource: Resource) {
        let new = || Entry::new(Scope::Tenant, row.name, resource);
        let entry = self.tenants.entry((row.used, resource)).or_insert_with(new);
        entry.used = entry.used.saturating_add(row.counted);
    }

    fn add_shared(&mut self, row: &UsageRow<'_>, resource: Resource) {
        let room = self.shared.entry(resource).or_default();
        room.used = room.used.saturating_add(row.used);
        room.capacity = room.capacity.saturating_add(row.limit);
    }

    /// Gives the tenants their entries. The fullest one represents those without a name.
    fn assign_shares(&mut self) {
        for tenant in std::mem::take(&mut self.tenants).into_values() {
            let Some(&SharedRoom { used, capacity }) = self.shared.get(&tenant.resource) else {
                continue;
            };

            // A tenant's copies of messages count only up to the whole use. A tenant whose share
            // has shrunk below its use keeps its data, so its limit is never below its use.
            let own = tenant.used.min(used);
            let max = own + share_room(used, capacity, own);
            let share = Limit { used: own, max, full_at: max, shard: None };

            let entry = self.entry(Scope::Tenant, &tenant.name, tenant.resource);
            if share.ratio() >= entry.refusal_ratio() {
                entry.used = own;
                entry.total = (capacity < UNLIMITED).then_some(share);
            }
        }
    }

    fn entry(&mut self, scope: Scope, name: &[u8], resource: Resource) -> &mut Entry {
        let key = (scope, name.to_vec(), resource);
        self.entries.entry(key).or_insert_with(|| Entry::new(scope, name, resource))
    }

    /// Gives the entries their namespaces' totals. The fullest one represents the hidden
    /// namespaces.
    fn assign_totals(&mut self) {
        for limited in std::mem::take(&mut self.totals).into_values() {
            let entry = self.entry(limited.scope, &limited.name, limited.resource);
            let is_fuller = limited.refusal_ratio() > entry.total.map_or(0.0, |it| it.ratio());
            if entry.origin != Origin::Total || is_fuller {
                entry.total = limited.total;
                entry.origin = Origin::Total;
                entry.used = entry.used.max(limited.used);
            }
        }
    }

    /// Completes the totals, and selects and sorts the entries.
    pub(super) fn finish(mut self) -> Usage {
        self.assign_totals();
        self.assign_shares();

        let mut entries = Vec::from_iter(self.entries.into_values());
        for entry in &mut entries {
            if entry.scope == Scope::Namespace
                && entry.origin == Origin::Shared
                && entry.total.is_some()
            {
                let spare = self.spare;
                entry.add_to_total(Limit { used: 0, max: spare, full_at: spare, shard: None });
            }
            entry.total = entry.total.filter(|total| total.max < UNLIMITED);
        }

        if self.is_callers_view {
            limit_namespaces_to_share(&mut entries);
        }

        let tenants = select_tenants(&entries);
        entries.retain(|it| it.scope != Scope::Tenant || tenants.contains(&it.name));

        let topics = select_topics(&entries);
        entries.retain(|it| it.scope != Scope::Topic || topics.contains(&it.name));

        let omitted = omitted_namespaces(&entries);
        entries.retain(|it| it.scope != Scope::Namespace || !omitted.contains(&it.name));

        // The sort is stable, so a namespace stays ahead of its topics.
        entries.sort_by(|a, b| a.namespace().cmp(&b.namespace()));
        Usage { entries, namespaces_omitted: omitted.len() }
    }
}

impl Entry {
    fn new(scope: Scope, name: &[u8], resource: Resource) -> Entry {
        Entry {
            scope,
            name: name.to_vec(),
            resource,
            used: 0,
            evicts: false,
            total: None,
            origin: Origin::Shared,
            cap: None,
        }
    }

    fn add_to_total(&mut self, part: Limit) {
        let total = self.total.get_or_insert(Limit { used: 0, max: 0, full_at: 0, shard: None });
        total.used = total.used.saturating_add(part.used);
        total.max = total.max.saturating_add(part.max);
        total.full_at = total.full_at.saturating_add(part.full_at);
    }

    fn keep_fuller_cap(&mut self, cap: Limit) {
        if self.cap.is_none_or(|before| cap.ratio() > before.ratio()) {
            self.cap = Some(cap);
        }
    }

    /// The namespace that the entry describes, or to which its topic belongs.
    fn namespace(&self) -> Option<&[u8]> {
        match self.scope {
            Scope::Cluster | Scope::Tenant | Scope::Hidden => None,
            Scope::Namespace => Some(&self.name),
            Scope::Topic => Some(name::namespace(&self.name)),
        }
    }
}

/// Lowers the room of each namespace that never evicts and has no reservation to what is left of
/// the caller's share.
fn limit_namespaces_to_share(entries: &mut [Entry]) {
    let is_unevictable = |it: &Entry| it.resource == Resource::UnevictableMemory;
    let caller = entries.iter().find(|it| it.scope == Scope::Tenant && is_unevictable(it));
    let Some(share) = caller.and_then(|it| it.total) else { return };

    for entry in entries.iter_mut().filter(|it| is_unevictable(it)) {
        if let Some(total) = &mut entry.total
            && (entry.scope, entry.origin) == (Scope::Namespace, Origin::Shared)
        {
            total.max = total.max.min(total.used + share.max - share.used);
            total.full_at = total.full_at.min(total.max);
        }
    }
}

fn scope_of(row: &UsageRow<'_>) -> Option<Scope> {
    match row.scope {
        scope::SHARD => Some(Scope::Cluster),
        scope::NAMESPACE => Some(Scope::Namespace),
        scope::TOPIC => Some(Scope::Topic),
        scope::HIDDEN => Some(Scope::Hidden),
        _ => None,
    }
}

/// Returns the names in `scope` with their ranks, the largest first.
fn by_size(entries: &[Entry], scope: Scope) -> Vec<(&[u8], Rank)> {
    let mut ranks = BTreeMap::<&[u8], Rank>::new();
    for entry in entries.iter().filter(|it| it.scope == scope) {
        let rank = ranks.entry(&entry.name).or_default();
        rank.ratio = rank.ratio.max(entry.refusal_ratio());
        if entry.resource.is_bytes() {
            rank.bytes = rank.bytes.saturating_add(entry.used);
        }
    }

    let mut ranks = Vec::from_iter(ranks);
    ranks.sort_by_key(|(_, rank)| Reverse(rank.bytes));
    ranks
}

/// Returns the names of the tenants that are closest to their shares.
fn select_tenants(entries: &[Entry]) -> BTreeSet<Vec<u8>> {
    let mut tenants = by_size(entries, Scope::Tenant);
    tenants.sort_by(|(_, a), (_, b)| b.ratio.total_cmp(&a.ratio));
    tenants.iter().take(USAGE_TENANTS_MAX).map(|(name, _)| name.to_vec()).collect()
}

/// Returns the names of the largest topics, and of the fullest of the others.
fn select_topics(entries: &[Entry]) -> BTreeSet<Vec<u8>> {
    let mut topics = by_size(entries, Scope::Topic);
    if let Some(others) = topics.get_mut(USAGE_TOPICS_MAX / 2..) {
        others.sort_by(|(_, a), (_, b)| b.ratio.total_cmp(&a.ratio));
    }
    topics.iter().take(USAGE_TOPICS_MAX).map(|(name, _)| name.to_vec()).collect()
}

/// Returns the namespaces that are not among the largest, and have neither a limit nor a topic in
/// `entries`.
fn omitted_namespaces(entries: &[Entry]) -> BTreeSet<Vec<u8>> {
    let needs_namespace = |it: &&Entry| it.scope == Scope::Topic || it.fullest().is_some();
    let needed = BTreeSet::from_iter(entries.iter().filter(needs_namespace).map(Entry::namespace));

    let smaller = by_size(entries, Scope::Namespace).into_iter().skip(USAGE_NAMESPACES_MAX);
    let names = smaller.map(|(name, _)| name);
    names.filter(|name| !needed.contains(&Some(*name))).map(<[u8]>::to_vec).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sum(shards: &[&[UsageRow<'_>]]) -> Usage {
        let mut sums = Sums::default();
        for (shard, rows) in (0..).zip(shards) {
            sums.add_shard(shard, rows);
        }
        sums.finish()
    }

    #[test]
    fn a_lent_limit_is_compared_as_a_sum_and_a_cap_in_the_fullest_shard() {
        let disk = |used| UsageRow::new(scope::SHARD, b"", Resource::QueueDisk, used).lent(100);
        let locks =
            |used| UsageRow::new(scope::SHARD, b"", Resource::Locks, used).capped(used, 100);

        let usage = sum(&[&[disk(10), locks(10)], &[disk(90), locks(90)]]);

        let [disk, locks] = &usage.entries[..] else { panic!("{usage:?}") };
        assert_eq!(disk.total, Some(Limit { used: 100, max: 200, full_at: 200, shard: None }));
        assert_eq!(locks.cap, Some(Limit { used: 90, max: 100, full_at: 100, shard: Some(1) }));
        assert!(!disk.is_nearly_full() && locks.is_nearly_full());
    }

    #[test]
    fn several_queues_that_pass_the_limit_of_one_stay_below_100_percent() {
        let row = UsageRow::new(scope::SHARD, b"", Resource::QueueDisk, 889).lent(900);

        let usage = sum(&[&[UsageRow { full_at: 800, ..row }]]);

        assert_eq!(usage.entries[0].total.unwrap().percent(), 98);
        assert!(usage.entries[0].is_full());
    }

    #[test]
    fn a_tenant_gets_three_quarters_of_what_the_others_leave_in_all_shards() {
        let shared = |used| UsageRow::new(scope::SHARED, b"", Resource::QueueDisk, used).lent(500);
        let tenant = |id, name, counted| UsageRow {
            counted,
            ..UsageRow::new(scope::TENANT, name, Resource::QueueDisk, id)
        };

        let usage = sum(&[
            &[shared(400), tenant(2, b"shop", 350), tenant(3, b"", 50)],
            &[shared(300), tenant(2, b"shop", 150), tenant(3, b"", 50), tenant(4, b"", 60)],
        ]);

        let [hidden, shop] = &usage.entries[..] else { panic!("{usage:?}") };
        assert_eq!(shop.total, Some(Limit { used: 500, max: 600, full_at: 600, shard: None }));
        assert_eq!(hidden.total, Some(Limit { used: 100, max: 300, full_at: 300, shard: None }));
        assert!(shop.is_nearly_full() && !hidden.is_nearly_full());
    }

    #[test]
    fn a_namespace_without_a_budget_can_borrow_from_the_shards_without_its_keys() {
        let row = |scope, name, used| UsageRow::new(scope, name, Resource::UnevictableMemory, used);
        let with_keys =
            [row(scope::ABSENT, b"", 0).lent(10), row(scope::NAMESPACE, b"redis0", 90).lent(95)];

        let usage = sum(&[&with_keys, &[row(scope::ABSENT, b"", 0).lent(50)]]);

        let total = Limit { used: 90, max: 145, full_at: 145, shard: None };
        assert_eq!(usage.entries[0].total, Some(total));
    }

    #[test]
    fn a_tenant_sees_no_room_in_its_namespace_that_its_share_lacks() {
        let row = |scope, name, used| UsageRow::new(scope, name, Resource::UnevictableMemory, used);
        let limits = [scope::TENANT, scope::CALLER].map(|scope| {
            let usage = sum(&[&[
                row(scope::SHARED, b"", 6_300).lent(6_400),
                row(scope, b"dave", 5),
                row(scope::NAMESPACE, b"redis3", 0).lent(87),
            ]]);
            Vec::from_iter(usage.entries.iter().map(|it| (it.scope, it.total.unwrap().max)))
        });

        assert_eq!(limits[0], [(Scope::Tenant, 5), (Scope::Namespace, 87)]);
        assert_eq!(limits[1], [(Scope::Tenant, 5), (Scope::Namespace, 0)]);
    }

    #[test]
    fn a_small_topic_that_is_nearly_full_is_kept_with_its_namespace() {
        let topics = Vec::from_iter((0..300).map(|number| format!("{number}/t")));
        let mut rows = Vec::new();
        for (used, topic) in (1..).zip(&topics) {
            let row = |scope, name| UsageRow::new(scope, name, Resource::QueueDisk, used);
            let limit = if topic == "0/t" { 1 } else { 1_000 };
            rows.push(row(scope::NAMESPACE, name::namespace(topic.as_bytes())));
            rows.push(row(scope::TOPIC, topic.as_bytes()).capped(used, limit));
        }

        let usage = sum(&[&rows]);

        assert_eq!(usage.entries.len(), USAGE_TOPICS_MAX + USAGE_NAMESPACES_MAX + 1);
        assert_eq!(usage.namespaces_omitted, 300 - USAGE_NAMESPACES_MAX - 1);
        assert_eq!([&usage.entries[0].name[..], &usage.entries[1].name], [&b"0"[..], b"0/t"]);
        assert!(usage.entries[1].is_full());
    }
}
