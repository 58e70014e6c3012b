//! Budgets: when the leader has to evict, when writes wait for that, and when a write is refused.
//!
//! From [`Level::EVICTION`] on only the leader evicts, and a pool may exceed its budget until the eviction is applied:
//!
//! | the pool holds | the leader |
//! |---|---|
//! | over 31/32 of its budget | evicts entries, down to 15/16 |
//! | over 17/16 | also delays the shard's cache writes |
//!
//! After a budget was lowered, writes do not wait for the whole excess to be evicted. They wait only while they outrun eviction.
//!
//! A namespace that never evicts refuses a write that would grow it past its budget. That decision is the same on all replicas.

use super::entry::cost::Charge;
use super::namespaces::COMMON_PART;
use super::{COMMON, Cache, Pool};
use crate::level::Level;
use crate::machine::sessions::Ledger;
use crate::mutant::{self, Mutant};
use alloc::collections::BTreeMap;

/// Room is made once less than this part of the budget is left: one in so many.
pub(super) const CROWDED: u64 = 32;
/// Until this part is left. Writes wait once the budget is exceeded by as much.
pub(super) const ROOMY: u64 = 16;

/// What the earlier writes of a batch add.
#[derive(Default)]
pub(in crate::machine) struct Growth {
    lines: usize,
    /// Bytes by pool.
    bytes: BTreeMap<usize, u64>,
}

impl Cache {
    /// Whether the leader has entries to name: little room is left in some pool, or a namespace adopts.
    #[inline]
    pub(in crate::machine) fn is_crowded(&self) -> bool {
        match &self.pools[..] {
            [only] => only.surplus(only.bytes_max, 0) > 0,
            _ => self.is_adopting() || self.surpluses().any(|bytes| bytes > 0),
        }
    }

    /// Whether writes have outrun eviction in some pool.
    pub(in crate::machine) fn is_overfull(&self) -> bool {
        self.limits().any(|(pool, limit)| {
            pool.evicts && pool.bytes > limit.max(pool.tolerated) + limit / ROOMY
        })
    }

    /// The bytes that are to be evicted from each pool now.
    pub(super) fn surpluses(&self) -> impl Iterator<Item = u64> {
        self.limits().enumerate().map(|(number, (pool, limit))| {
            // What is too much there may be about to leave for another pool.
            let floor = if number == COMMON && self.is_adopting() { pool.tolerated } else { 0 };
            if pool.evicts { pool.surplus(limit, floor) } else { 0 }
        })
    }

    /// Each pool with the bytes that it may hold. The common one makes up for namespaces that exceed their budgets and never evict.
    fn limits(&self) -> impl Iterator<Item = (&Pool, u64)> {
        let (common, others) = self.pools.split_first().expect("there is the common pool");
        let unevicted = others.iter().filter(|pool| !pool.evicts);
        let excess: u64 = unevicted.map(|pool| pool.bytes.saturating_sub(pool.bytes_max)).sum();
        let least = common.bytes_max.min(self.bytes_max / COMMON_PART);
        let limit = common.bytes_max.saturating_sub(excess).max(least);
        [(common, limit)].into_iter().chain(others.iter().map(|pool| (pool, pool.bytes_max)))
    }

    /// Whether a write must be refused that leaves a key, which was `found` so, with a value of this length.
    #[inline]
    pub(super) fn is_full(
        &self,
        ledger: &Ledger,
        found: Option<u32>,
        key: &[u8],
        value_bytes: usize,
    ) -> bool {
        let may_be = self.pools.len() > 1 || self.lines.len() >= self.lines_max;
        // The writes of a batch were vetted together.
        may_be && !self.is_batch && self.is_full_beside(ledger, found, (key, value_bytes), None)
    }

    /// The same beside the earlier writes of a batch, to which it is added. A write that grows nothing is never refused.
    #[inline(never)]
    pub(super) fn is_full_beside(
        &self,
        ledger: &Ledger,
        found: Option<u32>,
        (key, value_bytes): (&[u8], usize),
        earlier: Option<&mut Growth>,
    ) -> bool {
        if ledger.level() < Level::EVICTION {
            return false;
        }
        let (pool, length) = (self.pool_of(key, u64::MAX), key.len() + value_bytes);
        let cost = |charge: Charge| charge.after_write(length).cost(length, false);
        let grown = match found.map(|slot| &self.lines[slot]) {
            None => cost(Charge::FLAT),
            Some(line) if length <= line.length() => 0,
            Some(line) => cost(line.charge).saturating_sub(line.charge.cost(line.length(), false)),
        };
        let (mut lines, mut bytes) = (usize::from(found.is_none()), grown);
        if let Some(earlier) = earlier {
            earlier.lines += lines;
            let of_pool = earlier.bytes.entry(pool).or_default();
            *of_pool += grown;
            (lines, bytes) = (earlier.lines, *of_pool);
        }
        let pool = &self.pools[pool];
        (found.is_none() && self.lines.len() + lines > self.lines_max)
            || (grown > 0 && pool.refuses(bytes))
    }
}

impl Pool {
    /// The bytes that are to be evicted under a limit. So many stay in any case.
    #[inline]
    fn surplus(&self, limit: u64, floor: u64) -> u64 {
        match self.bytes > floor.max(limit - limit / CROWDED) {
            true => self.bytes - floor.max(limit - limit / ROOMY),
            false => 0,
        }
    }

    /// A pool that never evicts does not grow past its budget.
    fn refuses(&self, more: u64) -> bool {
        !self.evicts
            && self.bytes + more > self.bytes_max
            && !mutant::on(Mutant::FullNamespaceGrows)
    }
}
