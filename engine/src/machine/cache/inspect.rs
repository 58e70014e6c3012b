//! The cache's invariant checks, and its snapshot rows in sorted order. The simulator and tests use
//! both.

use super::codec::{put_namespace, put_owner};
use super::entry::cost::TIMER_BYTES;
use super::typed::codec::Writing;
use super::{Cache, EntryTable, Pool};
use crate::level::Level;
use crate::machine::codec::{put_sorted, row};
use crate::machine::collections::table::Row;
use crate::machine::sessions::Census;
use crate::status::MachineStatus;
use crate::time::Elapsed;
use alloc::vec::Vec;

impl Pool {
    /// The slots of the pool's entries, in eviction order.
    pub(super) fn slots(&self, entries: &EntryTable) -> impl Iterator<Item = u32> {
        core::iter::successors(self.by_version.first(), |slot| {
            self.by_version.after(entries[*slot].rank)
        })
    }

    /// Checks the pool's running totals of bytes and TTLs against its entries.
    fn verify_totals(&self, entries: &EntryTable) {
        let bytes: u64 = self.slots(entries).map(|slot| entries[slot].cost()).sum();
        assert_eq!(self.bytes, bytes, "bytes are counted");

        let mut expiring = 0;
        let mut deadline_sum = 0;
        let deadlines = self.slots(entries).map(|slot| entries[slot].deadline);
        for deadline in deadlines.filter(|it| *it != Elapsed::MAX) {
            expiring += 1;
            deadline_sum += u128::from(deadline.0);
        }
        assert_eq!(self.expiring, expiring, "TTLs are counted");
        assert_eq!(self.deadlines, deadline_sum, "TTLs are summed");
    }

    /// Checks that the pool lists its entries in the order of their versions.
    fn verify_order(&self, entries: &EntryTable) {
        assert!(self.slots(entries).is_sorted_by_key(|slot| entries[slot].version));
    }
}

impl Cache {
    /// Checks the invariants of every entry and pool. Adds the cache's timers to `census`: one for
    /// each entry with a TTL, and one for each owned key.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub(in crate::machine) fn verify(&self, level: Level, census: &mut Census) {
        let mut database_keys = super::KeyCounts::default();
        for (slot, entry) in self.entries.iter() {
            database_keys.count(entry.key(), (!self.is_flushed(slot)).into());
            census.timers += usize::from(entry.deadline != Elapsed::MAX);
            assert_eq!(self.entries.find(entry.key()), Some(slot));
            assert_eq!(entry.collection_cost(), self.collection_at(slot).map_or(0, |it| it.cost()));
            assert_eq!(usize::from(entry.pool), self.pool_of(entry.key(), entry.version));
        }
        census.timers += self.owners.len();
        assert_eq!(self.database_keys, database_keys, "the databases' keys are counted");

        assert!(self.unlinked.is_empty(), "every loaded entry is linked");
        assert_eq!(
            self.entries.len(),
            self.pools.iter().map(|pool| pool.by_version.len()).sum::<usize>()
        );

        for pool in &self.pools {
            pool.verify_totals(&self.entries);
            self.verify_budget(pool, level);
            pool.verify_order(&self.entries);
            pool.verify_replacement(&self.entries);
        }
    }

    /// Checks that a pool is within its budget wherever that is guaranteed, and that no eviction is
    /// left over from the last log entry.
    fn verify_budget(&self, pool: &Pool, level: Level) {
        // A namespace's policy can lower the budget of its own pool, or of the common one, below
        // what that pool already holds.
        let has_namespace_pool = self.pools.len() > 1;
        // With `eviction_control`, a write does not evict. The leader does so later.
        let evicts_later = level.rules().eviction_control;
        if !has_namespace_pool && !evicts_later {
            assert!(pool.bytes <= pool.bytes_max, "the budget is kept");
        }

        assert_eq!(pool.owed_bytes, 0, "an entry makes the room that it needs");
    }

    /// See [`Machine::holdings`](crate::machine::Machine::holdings).
    pub(in crate::machine) fn count_holdings(
        &self,
        is_counted: fn(&[u8]) -> bool,
        holdings: &mut MachineStatus,
    ) {
        for (_, entry) in self.entries.iter().filter(|(_, entry)| is_counted(entry.key())) {
            holdings.cache_entries += 1;
            holdings.cache_bytes += entry.cost();
        }
    }

    /// See [`Machine::pinned_timer_bytes`](crate::machine::Machine::pinned_timer_bytes).
    pub(in crate::machine) fn pinned_timer_bytes(&self) -> u64 {
        self.pools.iter().filter(|it| !it.evicts).map(|it| it.expiring * TIMER_BYTES).sum()
    }

    /// See [`Machine::unclaimed_budgets`](crate::machine::Machine::unclaimed_budgets).
    pub(in crate::machine) fn unclaimed_budgets(&self) -> usize {
        self.pools.iter().filter(|it| it.reserved.is_some() && it.claim(0) == 0).count()
    }

    /// Lowers the limit on entries, because no test could reach the real one.
    #[cfg(test)]
    pub(in crate::machine) fn limit_entries(&mut self, entries_max: usize) {
        self.entries_max = entries_max;
    }

    /// Appends the snapshot rows of all namespaces, in bytewise order.
    pub(in crate::machine) fn put_sorted_namespaces(&self, out: &mut Vec<u8>) {
        put_sorted(out, self.namespaces.iter().map(|(_, it)| row(|out| put_namespace(out, it))));
    }

    /// Appends the snapshot rows of all ownership leases, in bytewise order.
    pub(in crate::machine) fn put_sorted_owners(&self, out: &mut Vec<u8>) {
        put_sorted(out, self.owners.iter().map(|(_, it)| row(|out| put_owner(out, it))));
    }

    /// Appends the snapshot rows of all entries, in bytewise order.
    pub(in crate::machine) fn put_sorted(&self, out: &mut Vec<u8>) {
        let rows_of = |slot: u32| {
            let mut rows = row(|out| self.put_entry(out, slot));
            if let Some(collection) = self.collection_at(slot) {
                let mut writing = Writing::new(self.entries[slot].version, collection.clone());
                while writing.put_next(&mut rows) {}
            }
            rows
        };
        put_sorted(out, self.entries.iter().map(|(slot, _)| rows_of(slot)));
    }
}
