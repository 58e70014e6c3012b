//! Compatibility with feature levels below
//! [`Level::EVICTION_CONTROL`](crate::level::Level::EVICTION_CONTROL). At those levels, a write
//! that takes a pool over its budget evicts cache entries as part of being applied.
//!
//! The oldest entries are evicted first, however often they are read, and one large value may evict
//! many small ones. A pool therefore exceeds its budget only after the budget has been lowered.
//! Even then, a write evicts as many bytes as it adds, so the excess does not grow.

use super::Cache;
use crate::machine::sessions::SessionRegistry;
use wire::cache::ChangeKind;

impl Cache {
    /// The budget of a new Redis database below [`Level::LENDING`](crate::level::Level::LENDING).
    /// The first database gets 1/2 of the shard's cache, and the second 1/8. Each further one gets
    /// half as much as the previous one, but at least 1/128.
    pub(super) fn database_budget(&self) -> u64 {
        let budgeted = self.namespaces.iter().filter(|(_, it)| it.policy.bytes_max > 0);
        let databases = budgeted.filter(|(_, it)| wire::cache::redis::is_database(&it.name));
        let halvings = match databases.count() {
            0 => 1,
            earlier => (earlier + 2).min(7),
        };

        let unassigned = self.assignable().saturating_sub(self.assigned());
        unassigned.min(self.bytes_max >> halvings)
    }

    /// Evicts a pool's oldest entries until the pool is within its budget or `added` bytes have
    /// been freed. In a batch, eviction is deferred until the last write.
    #[cold]
    pub(super) fn make_room(&mut self, registry: &mut SessionRegistry, pool: usize, added: u64) {
        assert!(writes_evict(registry), "at newer levels only the leader evicts");
        self.pools[pool].owed_bytes += added;
        if self.is_batch {
            return;
        }

        let mut owed = core::mem::take(&mut self.pools[pool].owed_bytes);
        while self.pools[pool].bytes > self.pools[pool].bytes_max && owed > 0 {
            let order = &self.pools[pool].by_version;
            let oldest = order.first().expect("a pool over its budget has an entry");
            owed = owed.saturating_sub(self.entries[oldest].cost());
            self.evict(registry, oldest);
        }
    }

    /// Evicts one entry from a pool that exceeds its budget.
    #[cold]
    fn evict(&mut self, registry: &mut SessionRegistry, slot: u32) {
        let pool = usize::from(self.entries[slot].pool);
        assert!(
            self.pools[pool].bytes > self.pools[pool].bytes_max,
            "only a pool over its budget evicts"
        );
        self.remove_entry(registry, slot, ChangeKind::Evicted);
        self.evictions += 1;
    }
}

/// True if a write that exceeds the budget evicts entries itself. From
/// [`Level::EVICTION_CONTROL`](crate::level::Level::EVICTION_CONTROL) on, only the leader evicts.
#[inline]
pub(super) fn writes_evict(registry: &SessionRegistry) -> bool {
    !registry.rules().eviction_control
}
