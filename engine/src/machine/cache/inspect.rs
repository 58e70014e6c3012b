//! The cache's invariant checks, and its snapshot rows in sorted order. The simulator and tests use
//! both.

use super::codec::{put_entry, put_namespace, put_owner};
use super::entry::cost::TIMER_BYTES;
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
}

impl Cache {
    /// Checks the invariants of every entry and pool. Adds the cache's timers to `census`: one for
    /// each entry with a TTL, and one for each owned key.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub(in crate::machine) fn verify(&self, level: Level, census: &mut Census) {
        for (slot, entry) in self.entries.iter() {
            census.timers += usize::from(entry.deadline != Elapsed::MAX);
            assert_eq!(self.entries.find(entry.key()), Some(slot));
            assert_eq!(usize::from(entry.pool), self.pool_of(entry.key(), entry.version));
        }
        census.timers += self.owners.len();

        assert!(self.unlinked.is_empty(), "every loaded entry is linked");
        assert_eq!(
            self.entries.len(),
            self.pools.iter().map(|pool| pool.by_version.len()).sum::<usize>()
        );

        for pool in &self.pools {
            let entries = || pool.slots(&self.entries).map(|slot| &self.entries[slot]);
            assert_eq!(
                pool.bytes,
                entries().map(|entry| entry.cost()).sum::<u64>(),
                "bytes are counted"
            );

            let deadlines = || entries().map(|it| it.deadline).filter(|it| *it != Elapsed::MAX);
            assert_eq!(pool.expiring, deadlines().count() as u64, "TTLs are counted");
            assert_eq!(
                pool.deadlines,
                deadlines().map(|it| u128::from(it.0)).sum::<u128>(),
                "TTLs are summed"
            );

            // A pool can exceed its budget for two reasons:
            // - A namespace has been given a pool. Its policy can lower the budget of that pool, or
            //   of the common one, below what the pool already holds.
            // - With `eviction_control`, a write does not evict. The leader does so later.
            let has_namespace_pool = self.pools.len() > 1;
            let may_exceed = has_namespace_pool || level.rules().eviction_control;
            assert!(pool.bytes <= pool.bytes_max || may_exceed, "the budget is kept");

            // A log entry that has to evict does so before the next one is applied.
            assert_eq!(pool.owed_bytes, 0, "an entry makes the room that it needs");

            assert!(entries().is_sorted_by_key(|entry| entry.version));
            pool.verify_replacement(&self.entries);
        }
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
        put_sorted(out, self.entries.iter().map(|(_, entry)| row(|out| put_entry(out, entry))));
    }
}
