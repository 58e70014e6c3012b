//! Compatibility with feature levels below [`Level::EVICTION`], at which a write that exceeds a budget evicts within its own entry.
//!
//! The oldest entries go first, however often they are read, and one large value may evict many small ones. A pool therefore never
//! exceeds its budget, unless the budget was just lowered, and no write adds to such an excess.

use super::Cache;
use crate::level::Level;
use crate::machine::sessions::Ledger;
use crate::mutant::{self, Mutant};
use wire::lines::Became;

impl Cache {
    /// Evicts the oldest entries until a pool is within its budget, or has freed the bytes that it owes.
    /// In a batch this waits until the last write.
    #[cold]
    pub(super) fn make_room(&mut self, ledger: &mut Ledger, pool: usize, added: u64) {
        assert!(writes_evict(ledger), "at newer levels only the leader evicts");
        self.pools[pool].owed_bytes += added;
        if self.is_batch {
            return;
        }
        let mut owed = core::mem::take(&mut self.pools[pool].owed_bytes);
        while self.pools[pool].bytes > self.pools[pool].bytes_max && owed > 0 {
            let oldest = self.next_to_evict(pool).expect("what is over the budget is a line");
            owed = owed.saturating_sub(self.lines[oldest].cost());
            self.evict(ledger, oldest);
        }
    }

    /// The entry that was written longest ago.
    #[cold]
    fn next_to_evict(&self, pool: usize) -> Option<u32> {
        let order = &self.pools[pool].by_version;
        let oldest = order.first()?;
        let spares = mutant::on(Mutant::EvictionSparesOldest) && order.len() > 2;
        if spares { order.after(self.lines[oldest].rank) } else { Some(oldest) }
    }

    /// Evicts one entry from a pool that exceeds its budget.
    #[cold]
    fn evict(&mut self, ledger: &mut Ledger, slot: u32) {
        let (cost, pool) = (self.lines[slot].cost(), usize::from(self.lines[slot].pool));
        assert!(self.pools[pool].bytes > self.pools[pool].bytes_max, "there is room without that");
        self.remove_line(ledger, slot, Became::Evicted);
        self.evictions += 1;
        if evicted_still_counts() && self.lines.len() > 1 {
            self.pools[pool].bytes += cost;
        }
    }
}

/// Whether writes make room for themselves. From [`Level::EVICTION`] on only the leader evicts.
#[inline]
pub(super) fn writes_evict(ledger: &Ledger) -> bool {
    ledger.level() < Level::EVICTION || mutant::on(Mutant::WriteEvictsOldest)
}

/// An evicted entry no longer counts against its budget.
fn evicted_still_counts() -> bool {
    mutant::on(Mutant::EvictedStillCounts)
}
