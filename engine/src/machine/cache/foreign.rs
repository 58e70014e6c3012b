//! Dropping the cache entries that a split has given to another shard. Watchers are not notified, and no number is issued.

use super::Cache;
use super::entry::Blocks;
use crate::machine::collections::table::Row;
use crate::machine::sessions::Ledger;

impl Cache {
    /// The number of slots: that of each entry is below it.
    pub(in crate::machine) fn slots(&self) -> u32 {
        self.lines.slots()
    }

    /// The same of owners.
    pub(in crate::machine) fn owner_slots(&self) -> u32 {
        self.owners.slots()
    }

    /// The key of the entry in a slot.
    pub(in crate::machine) fn key_at(&self, slot: u32) -> Option<&[u8]> {
        self.lines.get(slot).map(Row::key)
    }

    /// The key of the owner in a slot.
    pub(in crate::machine) fn owned_key_at(&self, slot: u32) -> Option<&[u8]> {
        self.owners.get(slot).map(Row::key)
    }

    /// Drops the ownership of an entry.
    pub(in crate::machine) fn drop_owner(&mut self, ledger: &mut Ledger, key: &[u8]) {
        if let Some(slot) = self.owners.find(key) {
            self.remove_owner(ledger, slot);
        }
    }

    /// Drops an entry.
    pub(in crate::machine) fn drop_line(&mut self, ledger: &mut Ledger, key: &[u8]) {
        let probe = self.lines.probe(key);
        let Some(slot) = self.lines.find_at(&probe, key) else { return };
        self.keep_line(slot);
        let line = &self.lines[slot];
        self.pools[usize::from(line.pool)].unlink(ledger, slot, line);
        self.lines.remove_by(probe, slot, Blocks::remove);
        self.lines.trim(&probe);
    }
}
