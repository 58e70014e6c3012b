//! Drops the cache entries that a split has moved to another shard. Unlike a deletion, a drop is
//! not reported to watchers, and takes no change number from the shard's counter.

use super::Cache;
use super::entry::Blocks;
use crate::machine::collections::table::Row;
use crate::machine::sessions::SessionRegistry;

impl Cache {
    /// An exclusive upper bound on the slot indexes in the table of cache entries.
    pub(in crate::machine) fn slots(&self) -> u32 {
        self.entries.slots()
    }

    /// An exclusive upper bound on the slot indexes in the table of ownership leases.
    pub(in crate::machine) fn owner_slots(&self) -> u32 {
        self.owners.slots()
    }

    /// The key of the entry in a slot.
    pub(in crate::machine) fn key_at(&self, slot: u32) -> Option<&[u8]> {
        self.entries.get(slot).map(Row::key)
    }

    /// The cache key of the ownership lease in a slot.
    pub(in crate::machine) fn owned_key_at(&self, slot: u32) -> Option<&[u8]> {
        self.owners.get(slot).map(Row::key)
    }

    /// Removes a near cache's ownership lease on a key, if there is one.
    pub(in crate::machine) fn drop_owner(&mut self, registry: &mut SessionRegistry, key: &[u8]) {
        if let Some(slot) = self.owners.find(key) {
            self.remove_owner(registry, slot);
        }
    }

    /// Starts to free the memory that the dropped entries have left between the others.
    pub(in crate::machine) fn begin_compaction(&mut self) {
        self.entries.rows_mut().begin_compaction();
    }

    pub(in crate::machine) fn is_compacting(&self) -> bool {
        self.entries.rows().is_compacting()
    }

    pub(in crate::machine) fn compact(&mut self, bytes: u64, may_grow: bool) -> bool {
        self.entries.rows_mut().compact(bytes, may_grow)
    }

    /// Drops an entry.
    pub(in crate::machine) fn drop_entry(&mut self, registry: &mut SessionRegistry, key: &[u8]) {
        let probe = self.entries.probe(key);
        let Some(slot) = self.entries.find_at(&probe, key) else { return };

        self.save_entry_for_snapshot(slot);
        self.cede_if_foreign(registry, slot);

        let entry = &self.entries[slot];
        self.pools[usize::from(entry.pool)].unlink(registry, slot, entry);
        self.count_key(slot, -1);
        self.entries.remove_by(probe, slot, Blocks::remove);
        self.entries.trim(&probe);
    }
}
