//! The shard's part of the cluster's [budgets](crate::budget), and its use of them.
//!
//! ```text
//! in a snapshot, from version 18 on:  term u64 | version u64 | cache limit u64 | cache share u64 | shortage u8
//! ```
//!
//! The queues store their own limits.

use super::{Machine, Phase};
use crate::budget::node::{Footprint, Shortage};
use crate::budget::{CACHE, Demand, Grant, PerResource, RESOURCES, Report, scale};
use crate::machine::codec::{Corrupt, RowReader};
use alloc::vec::Vec;
use wire::bytes::Put;

/// The state that [grants](Grant) change.
pub(in crate::machine) struct Allotment {
    term: u64,
    version: u64,
    cache_limit: u64,
    /// The shard's share of the cache when `cache_limit` was set. The ratio of the two also applies
    /// after the share changes.
    cache_share: u64,
}

impl Allotment {
    /// The allotment of a shard that has neither lent nor borrowed.
    pub(in crate::machine) const EVEN: Allotment =
        Allotment { term: 0, version: 0, cache_limit: 1, cache_share: 1 };

    /// Forgets the terms of the cluster that was backed up. A loan stays, because the keys that it
    /// covers do.
    pub(super) fn on_restored(&mut self) {
        self.term = 0;
        self.version = 0;
    }
}

impl Machine {
    /// The shard's cache budget after lending and borrowing, in bytes. Both halves of a split have
    /// their parent's.
    pub fn cache_limit(&self) -> u64 {
        let Allotment { cache_limit, cache_share, .. } = self.allotment;
        let factor = if self.has_foreign_rows() { 2 } else { 1 };
        scale(self.cache_bytes_max(), cache_limit.saturating_mul(factor), cache_share)
    }

    /// True once the meta shard's leader sets the limits of the queues. Until then, the shard's own
    /// leader does.
    pub fn has_grant(&self) -> bool {
        self.allotment.term > 0
    }

    /// The shard's current limit for each resource, in bytes.
    pub(in crate::machine) fn resource_limits(&self) -> PerResource<u64> {
        self.demands([0; 3]).map(|it| it.limit)
    }

    /// The shard's demand for each resource, if `more` bytes that cannot be evicted were added.
    pub fn demands(&self, more: PerResource<u64>) -> PerResource<Demand> {
        let [cache, rows, bodies] = more;
        let (used, room) = self.queue_room();
        [
            self.cache.demand(cache),
            Demand::of_unevictable(room.rows_bytes, used + rows),
            Demand::of_unevictable(room.bodies_bytes, self.bodies_bytes() + bodies),
        ]
    }

    /// The number of times that the shard's limits have changed.
    pub fn budget_version(&self) -> u64 {
        self.allotment.version
    }

    /// The report for the meta shard's leader, or `None` while the shard accepts no grant.
    pub fn budget_report(&self, more: PerResource<u64>) -> Option<Report> {
        let is_open = self.rules().lending && self.phase() == Phase::Serving;
        if !is_open {
            return None;
        }

        Some(Report {
            modulus: self.range()?.modulus.into(),
            term: self.allotment.term,
            version: self.allotment.version,
            settings: self.settings_version(),
            demands: self.demands(more),
        })
    }

    /// True if a grant would take effect now.
    pub fn accepts(&self, grant: &Grant) -> bool {
        let Allotment { term, version, .. } = self.allotment;
        grant.after == version && grant.term >= term && self.phase() == Phase::Serving
    }

    /// Applies a [`BUDGET`](crate::entry::kind::BUDGET) entry. Data may have been added since the
    /// report on which the grant is based, so a decrease stops at what the shard cannot evict now.
    pub(in crate::machine) fn apply_budget_grant(&mut self, payload: &[u8]) {
        let Some(grant) = Grant::decode(payload).filter(|it| self.accepts(it)) else { return };
        let floors = self.demands([0; 3]).map(|it| it.floor.min(it.limit));
        self.allotment.term = grant.term;
        self.set_limits(RESOURCES.map(|it| grant.limits[it].max(floors[it])));
        if self.rules().totals {
            self.set_allowances(&grant.allowances);
        }
    }

    /// Ends a split, during which both halves had the parent's limits. Each keeps half of them, or
    /// as much as its data needs.
    pub(super) fn end_split(&mut self) {
        let mut demands = self.demands([0; 3]);
        self.enter(Phase::Serving);
        self.begin_compaction();

        if self.rules().lending {
            demands[CACHE].need =
                self.cache.demand(0).need.max(self.cache.limit_without_eviction());
            self.set_limits(demands.map(|it| it.need.clamp(it.limit / 2, it.limit)));
        }
    }

    /// Raises a restored shard's limit on the cache to what its keys take. In a cluster with more
    /// shards, they may be far more than its part of the old limit. The meta shard's leader then
    /// lowers the limits until their sum fits.
    pub(super) fn cover_restored_keys(&mut self) {
        let needed = self.cache.limit_without_eviction();
        if self.rules().lending && needed > self.cache_limit() {
            self.allotment.cache_share = self.cache_bytes_max();
            self.allotment.cache_limit = needed;
            self.enforce_settings();
        }
    }

    fn set_limits(&mut self, [cache, rows, bodies]: PerResource<u64>) {
        self.allotment.cache_share = self.cache_bytes_max();
        self.allotment.cache_limit = cache;
        self.queues.set_budgets(rows, bodies);
        self.void_open_grant();
        self.enforce_settings();
    }

    /// Makes the shard ignore a grant that was based on its earlier limits.
    pub(in crate::machine) fn void_open_grant(&mut self) {
        if self.rules().lending {
            self.allotment.version += 1;
        }
    }

    /// Applies a [`QUEUE_ROOM`](crate::entry::kind::QUEUE_ROOM) entry. After the first grant, it
    /// sets only the page size.
    pub(in crate::machine) fn apply_queue_room(&mut self, payload: &[u8]) {
        let (_, before) = self.queue_room();
        self.queues.set_room(payload);
        if self.has_grant() {
            self.queues.set_budgets(before.rows_bytes, before.bodies_bytes);
        }
    }

    /// The kinds of state that the shard refuses to add to, because one of its nodes lacks memory
    /// or disk space.
    pub fn shortage(&self) -> Shortage {
        self.registry.shortage
    }

    pub(in crate::machine) fn set_shortage(&mut self, shortage: Shortage) {
        self.registry.shortage = shortage;
        self.queues.shortage = shortage;
    }

    /// Applies an [`AT_SHARE`](crate::entry::kind::AT_SHARE) entry.
    pub(in crate::machine) fn set_at_share(&mut self, payload: &[u8]) {
        let of_nodes = self.shortage().without(Shortage::SHARE);
        self.set_shortage(if payload == [1] { of_nodes | Shortage::SHARE } else { of_nodes });
    }

    /// For each resource and for [`SHARE_OF_CACHE`](crate::budget::SHARE_OF_CACHE): the limit below
    /// which a queue or namespace would be full, and its name.
    pub fn holders(&self) -> [Option<(u64, &[u8])>; 4] {
        let [rows, bodies] = self.queues.largest();
        [self.cache.largest_pinned(), rows, bodies, self.cache.fullest_budget()]
    }

    /// The estimated memory of the state. It may differ between replicas.
    pub fn footprint(&self) -> Footprint {
        let cache = self.cache.bytes() + self.cache.holds.bytes() as u64;
        let queues = self.queues.footprint();
        let locks = self.locks.footprint();
        Footprint { cache, queues, locks, ..Footprint::default() } + self.registry.footprint()
    }

    pub(in crate::machine) fn put_allotment(&self, out: &mut Vec<u8>) {
        let Allotment { term, version, cache_limit, cache_share } = self.allotment;
        for number in [term, version, cache_limit, cache_share] {
            out.put_u64(number);
        }
        out.put_u8(self.shortage().0);
    }

    pub(in crate::machine) fn read_allotment(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        self.allotment = Allotment {
            term: from.u64()?,
            version: from.u64()?,
            cache_limit: from.u64()?,
            cache_share: from.u64()?,
        };

        self.set_shortage(Shortage(from.u8()?));
        self.enforce_settings();
        Ok(())
    }
}
