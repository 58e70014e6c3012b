//! The shard's parts of the namespaces' totals of cache memory.
//!
//! An allowance gives its namespace a pool of its own, and acts as that pool's budget. A budget
//! that is set for each shard still caps the pool.

use super::{COMMON_PART, Namespace};
use crate::budget::accounts::{Account, Balance, Spent, UNLIMITED, ceded};
use crate::budget::cache_covering;
use crate::limits::SHARE_SLOTS_MAX;
use crate::machine::Outcome;
use crate::machine::cache::{COMMON, Cache, ENTRY_OVERHEAD_BYTES};
use crate::machine::collections::table::Row as _;
use crate::machine::sessions::SessionRegistry;
use alloc::vec::Vec;
use wire::auth::{Need, Rights, Scope, Verb, Verbs};
use wire::cache::redis;
use wire::cluster::Measure;
use wire::{Code, name};

/// The permissions with which a tenant can make a namespace claim more of the cache.
const VERBS_THAT_CLAIM: Verbs = Verbs::of(&[Verb::CacheWrite, Verb::CacheManage]);

impl Cache {
    /// The balance of each namespace that has a pool of its own.
    pub(in crate::machine) fn balances(&self) -> impl Iterator<Item = (&[u8], Balance)> {
        let pooled = self.namespaces.iter().filter(|(_, it)| it.has_own_pool());
        pooled.map(|(_, namespace)| (&*namespace.name, self.balance_of(namespace)))
    }

    /// The balance of a namespace, if it has a pool of its own.
    pub(in crate::machine) fn balance(&self, name: &[u8]) -> Option<Balance> {
        let namespace = &self.namespaces[self.namespaces.find(name)?];
        namespace.has_own_pool().then(|| self.balance_of(namespace))
    }

    fn balance_of(&self, namespace: &Namespace) -> Balance {
        let pool = &self.pools[namespace.pool];
        let cap = if self.is_absent(&namespace.name) { 0 } else { pool.cap };
        let allowance = namespace.allowance;
        Balance {
            allowance,
            used: pool.bytes,
            incoming: Default::default(),
            droppable: 0,
            cap,
            evicts: pool.evicts,
        }
    }

    /// Sets or removes a namespace's allowance. It rises only as far as the shard's limit covers
    /// it, beside the other claims and the staged writes.
    pub(in crate::machine) fn set_allowance(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        allowance: Option<u64>,
    ) {
        let has_row_or_room =
            self.namespaces.find(name).is_some() || redis::is_database(name) || self.has_free_row();
        if self.balance(name).is_none() && allowance.is_some() && has_row_or_room {
            self.add_pool(registry, name);
        }
        let Some(slot) = self.namespaces.find(name) else { return };

        let pool = self.namespaces[slot].pool;
        let claimed: u64 = self.pools.iter().map(|it| it.claim(0)).sum();
        let staged = self.demand(0).floor - cache_covering(claimed);
        let unclaimed = (self.limit - self.limit / COMMON_PART).saturating_sub(claimed + staged);
        let present = self.namespaces[slot].allowance.filter(|it| *it != UNLIMITED).unwrap_or(0);
        let covered = present.max(self.pools[pool].claim(0) + unclaimed);
        let is_covered = |it: u64| it == UNLIMITED || it.min(self.pools[pool].cap) <= covered;
        let allowance = allowance.map(|it| if is_covered(it) { it } else { covered });

        if allowance != self.namespaces[slot].allowance {
            self.save_namespace(slot);
            self.namespaces.row_mut(slot).allowance = allowance;
            self.size_pools();
            self.pools[pool].tolerated = self.pools[pool].bytes;
        }
    }

    /// The pools that need eviction at a limit which is not `spent`, so that a loan may raise it.
    /// No loan lifts a budget that is set for each shard.
    pub(in crate::machine) fn pools_that_may_borrow(&self, spent: &Spent) -> Vec<usize> {
        let is_spent = |pool: usize| {
            let mut namespaces = self.namespaces.iter().map(|(_, it)| it);
            let owner = namespaces.find(|it| it.has_own_pool() && it.pool == pool);
            match owner.filter(|it| it.allowance.is_some_and(|bytes| bytes != UNLIMITED)) {
                Some(it) => spent.totals.contains(&Account::new(&it.name, Measure::CacheBytes)),
                None => spent.cache,
            }
        };

        let mut pools = Vec::new();
        for (at, (pool, limit)) in self.limits().enumerate() {
            if pool.surplus(limit) > 0 && pool.surplus(pool.cap) == 0 && !is_spent(at) {
                pools.push(at);
            }
        }
        pools
    }

    /// The sum of the shard's limit and its reservations, which each loan for keys raises.
    pub(in crate::machine) fn room_for_keys(&self) -> u64 {
        self.pools.iter().filter_map(|it| it.reserved).fold(self.limit, u64::saturating_add)
    }

    /// Lowers a namespace's allowance by an entry that is about to be removed, if a split has moved
    /// its key. The other half of the split has that room.
    #[cold]
    pub(in crate::machine::cache) fn cede_if_foreign(
        &mut self,
        registry: &SessionRegistry,
        slot: u32,
    ) {
        let entry = &self.entries[slot];
        if usize::from(entry.pool) == COMMON || !registry.is_foreign_row(entry.key()) {
            return;
        }
        let Some(row) = self.namespaces.find(name::namespace(entry.key())) else { return };

        let allowance = ceded(self.namespaces[row].allowance, entry.cost());
        if allowance != self.namespaces[row].allowance {
            self.save_namespace(row);
            self.namespaces.row_mut(row).allowance = allowance;
            self.size_pools();
        }
    }

    /// Refuses an entry that does not fit its empty pool. If only an allowance is too small, the
    /// entry may fit later.
    #[cold]
    pub(in crate::machine::cache) fn refuse_size(&self, key: &[u8], value_bytes: usize) -> Outcome {
        let pool = &self.pools[self.pool_of_write(key)];
        let bytes = (key.len() + value_bytes) as u64 + ENTRY_OVERHEAD_BYTES;
        let balance = self.balance(name::namespace(key));
        let may_fit = balance.is_some_and(|it| it.limit().is_some()) && bytes <= pool.cap;
        Outcome::refused(if may_fit { Code::StateFull } else { Code::OverBudget })
    }

    /// True if a write of this key may claim more of the shard's limit, because the key cannot be
    /// evicted and its room is not reserved.
    pub(in crate::machine) fn may_claim(&self, key: &[u8]) -> bool {
        match self.pool_of_write(key) {
            COMMON => redis::is_database(name::namespace(key)),
            pool => {
                let pool = &self.pools[pool];
                !pool.evicts && pool.reserved.is_none_or(|reserved| reserved < pool.bytes_max)
            }
        }
    }

    /// The bytes of a namespace's keys. Those in the common pool are estimated from a sample.
    pub(in crate::machine) fn estimate_bytes(&self, name: &[u8]) -> u64 {
        let stride = self.entries.slots().div_ceil(SHARE_SLOTS_MAX).max(1);
        let slots = (0..self.entries.slots()).step_by(stride as usize);
        let sample = slots.filter_map(|slot| self.entries.get(slot));
        let own =
            sample.filter(|it| usize::from(it.pool) == COMMON && name::namespace(it.key()) == name);
        let common = own.map(|it| it.cost()).sum::<u64>() * u64::from(stride);

        common.min(self.pools[COMMON].bytes) + self.own_pool(name).map_or(0, |it| it.bytes)
    }

    /// The bytes that are reserved or cannot be evicted, in the namespaces in which a tenant with
    /// `rights` may use any key.
    pub(in crate::machine) fn claimed_by(&self, rights: &Rights) -> u64 {
        let mut prefix = Vec::new();
        let mut sum = 0;
        for (_, namespace) in self.namespaces.iter().filter(|(_, it)| it.has_own_pool()) {
            prefix.clear();
            prefix.extend_from_slice(&namespace.name);
            prefix.push(b'/');

            if rights.meets(Need { verbs: VERBS_THAT_CLAIM, scope: Scope::Listing(&prefix) }) {
                sum += self.pools[namespace.pool].claim(0);
            }
        }
        sum
    }
}
