//! Budgets: when the leader has to evict, when writes wait for that, and when a write is refused. Each pool of cache
//! entries has its own memory budget. A namespace either has a pool to itself, or shares the common pool.
//!
//! From [`Level::EVICTION_CONTROL`] on only the leader evicts, and a pool may exceed its budget until the eviction is applied:
//!
//! | the pool holds | the leader |
//! |---|---|
//! | over 31/32 of its budget | evicts entries, down to 15/16 |
//! | over 17/16 | also delays the shard's cache writes |
//!
//! After a budget was lowered, writes do not wait for the whole excess to be evicted. They wait only if they add bytes
//! faster than eviction frees them.
//!
//! A namespace that never evicts refuses a write that would grow it past its budget. That decision is the same on all replicas.

use super::entry::cost::Charge;
use super::namespaces::COMMON_PART;
use super::{COMMON, Cache, Pool};
use crate::level::Level;
use crate::machine::sessions::SessionRegistry;
use alloc::collections::BTreeMap;

/// Eviction starts when less than 1/32 of the budget is free.
pub(super) const EVICT_START_DIVISOR: u64 = 32;
/// Eviction stops when 1/16 of the budget is free. Writes wait once the budget is exceeded by the same fraction.
pub(super) const EVICT_STOP_DIVISOR: u64 = 16;

/// The number of cache entries and bytes that the preceding writes of a batch add.
#[derive(Default)]
pub(in crate::machine) struct Growth {
    entries: usize,
    /// Maps a pool's index to the number of bytes added to that pool.
    bytes: BTreeMap<usize, u64>,
}

impl Cache {
    /// True if the leader must choose entries to evict, or to move into their namespace's own pool (adoption).
    #[inline]
    pub(in crate::machine) fn needs_eviction(&self) -> bool {
        match &self.pools[..] {
            [only] => only.surplus(only.bytes_max, 0) > 0,
            _ => self.is_adopting() || self.surpluses().any(|bytes| bytes > 0),
        }
    }

    /// True if some pool is so far over its budget that writes must wait for eviction.
    pub(in crate::machine) fn is_overfull(&self) -> bool {
        self.limits().any(|(pool, limit)| {
            pool.evicts && pool.bytes > limit.max(pool.tolerated) + limit / EVICT_STOP_DIVISOR
        })
    }

    /// The number of bytes to evict from each pool now, in pool order.
    pub(super) fn surpluses(&self) -> impl Iterator<Item = u64> {
        self.limits().enumerate().map(|(number, (pool, limit))| {
            // When a namespace gets its own pool, the common pool's budget shrinks at once, but the namespace's entries
            // move out gradually. That excess needs no eviction. So meanwhile, evict from the common pool only down to
            // `tolerated`, its lowest size since the budget changed.
            let floor = if number == COMMON && self.is_adopting() { pool.tolerated } else { 0 };
            if pool.evicts { pool.surplus(limit, floor) } else { 0 }
        })
    }

    /// Each pool with its size limit in bytes. A namespace that forbids eviction cannot be shrunk if it is over its
    /// budget. Its excess is subtracted from the common pool's limit instead, down to a minimum.
    fn limits(&self) -> impl Iterator<Item = (&Pool, u64)> {
        let (common, others) = self.pools.split_first().expect("there is the common pool");
        let unevicted = others.iter().filter(|pool| !pool.evicts);
        let excess: u64 = unevicted.map(|pool| pool.bytes.saturating_sub(pool.bytes_max)).sum();
        let least = common.bytes_max.min(self.bytes_max / COMMON_PART);
        let limit = common.bytes_max.saturating_sub(excess).max(least);
        [(common, limit)].into_iter().chain(others.iter().map(|pool| (pool, pool.bytes_max)))
    }

    /// True if writing a value of this length must be refused for lack of room. `found` is the key's current slot, if
    /// any.
    #[inline]
    pub(super) fn is_full(
        &self,
        registry: &SessionRegistry,
        found: Option<u32>,
        key: &[u8],
        value_bytes: usize,
    ) -> bool {
        let may_be = self.pools.len() > 1 || self.entries.len() >= self.entries_max;
        // Skip the check inside a batch, whose writes were already validated together.
        may_be && !self.is_batch && self.is_full_after(registry, found, key, value_bytes, None)
    }

    /// Like `is_full`, but also counts `earlier`: the entries and bytes that a batch's previous writes add. Adds this
    /// write's growth to `earlier`. Always returns false for an overwrite that does not enlarge its entry.
    #[inline(never)]
    pub(super) fn is_full_after(
        &self,
        registry: &SessionRegistry,
        found: Option<u32>,
        key: &[u8],
        value_bytes: usize,
        earlier: Option<&mut Growth>,
    ) -> bool {
        if registry.level() < Level::EVICTION_CONTROL {
            return false;
        }
        let (pool, length) = (self.pool_of(key, u64::MAX), key.len() + value_bytes);
        let cost = |charge: Charge| charge.after_write(length).cost(length, false);
        let grown = match found.map(|slot| &self.entries[slot]) {
            None => cost(Charge::FLAT),
            Some(entry) if length <= entry.length() => 0,
            Some(entry) => {
                cost(entry.charge).saturating_sub(entry.charge.cost(entry.length(), false))
            }
        };
        let (mut entries, mut bytes) = (usize::from(found.is_none()), grown);
        if let Some(earlier) = earlier {
            earlier.entries += entries;
            let of_pool = earlier.bytes.entry(pool).or_default();
            *of_pool += grown;
            (entries, bytes) = (earlier.entries, *of_pool);
        }
        let pool = &self.pools[pool];
        (found.is_none() && self.entries.len() + entries > self.entries_max)
            || (grown > 0 && pool.refuses(bytes))
    }
}

impl Pool {
    /// The number of bytes to evict, given a size limit of `limit` bytes. Eviction never shrinks the pool below `floor`
    /// bytes.
    #[inline]
    fn surplus(&self, limit: u64, floor: u64) -> u64 {
        match self.bytes > floor.max(limit - limit / EVICT_START_DIVISOR) {
            true => self.bytes - floor.max(limit - limit / EVICT_STOP_DIVISOR),
            false => 0,
        }
    }

    /// True if the pool never evicts, and `more` additional bytes would exceed its budget.
    fn refuses(&self, more: u64) -> bool {
        !self.evicts && self.bytes + more > self.bytes_max
    }
}
