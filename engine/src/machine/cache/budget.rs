//! Budgets: when the leader has to evict, when writes wait for that, and when a write is refused. A
//! namespace either has a pool of entries to itself, or shares the common pool. The pools divide
//! the shard's limit:
//!
//! | pool | may hold |
//! |---|---|
//! | with a budget | its reservation, and after a split its earlier budget if there is room |
//! | without a budget, never evicting | 7/8 of what other pools have not claimed, so that a second such pool has room |
//! | without a budget, evicting | whatever the others do not use at the moment, and at least 1/8 of the limit together |
//!
//! From [`Level::EVICTION_CONTROL`] on only the leader evicts, and a pool may exceed its budget
//! until the eviction is applied:
//!
//! | the pool holds | the leader |
//! |---|---|
//! | over 31/32 of what it may hold | evicts entries, down to 15/16, or 27/28 under LRU |
//! | over 17/16 | also delays the shard's cache writes |
//!
//! After a budget was lowered, writes do not wait for the whole excess to be evicted. They wait
//! only if they add bytes faster than eviction frees them.
//!
//! A namespace that never evicts refuses a write that would grow it past its budget. That decision
//! is the same on all replicas.

use super::entry::cost::Charge;
use super::namespaces::COMMON_PART;
use super::{Cache, CacheEntry, Pool};
use crate::budget::node::Shortage;
use crate::budget::{Demand, cache_covering, keeping_keys};
use crate::level::Level;
use crate::machine::sessions::SessionRegistry;
use alloc::collections::BTreeMap;

/// Eviction starts when less than 1/32 of the budget is free.
pub(super) const EVICT_START_DIVISOR: u64 = 32;
/// Eviction stops when 1/16 of the budget is free. Writes wait once the budget is exceeded by the
/// same fraction.
pub(super) const EVICT_STOP_DIVISOR: u64 = 16;
/// Under LRU, eviction stops sooner, because its hit rate depends more on the number of keys that
/// stay.
const LRU_STOP_DIVISOR: u64 = 28;

/// The number of entries and bytes that some writes add to the cache.
#[derive(Clone, Copy, Default)]
pub(super) struct Added {
    pub(super) entries: u64,
    pub(super) bytes: u64,
}

impl Added {
    pub(super) fn plus(self, other: Added) -> Added {
        Added { entries: self.entries + other.entries, bytes: self.bytes + other.bytes }
    }
}

/// The number of cache entries and bytes that the preceding writes of a batch add.
#[derive(Default)]
pub(in crate::machine) struct Growth {
    entries: usize,
    /// Maps a pool's index to the number of bytes added to that pool.
    bytes: BTreeMap<usize, u64>,
    /// The entries and bytes that are staged already, and count for every pool.
    staged: Added,
    /// Maps a pool's index to the bytes that the batch deletes from it, and no write has used yet.
    freed: BTreeMap<usize, u64>,
}

impl Growth {
    /// Starts a total whose writes must fit beside those that holds have `staged`.
    pub(super) fn beside_staged(staged: Added) -> Growth {
        Growth { staged, ..Growth::default() }
    }

    /// The entries and bytes that the counted writes add, without those that were staged before.
    pub(super) fn added_by_writes(&self) -> Added {
        Added { entries: self.entries as u64, bytes: self.bytes.values().sum() }
    }

    /// Lets the writes use the room of an entry that the batch deletes.
    pub(super) fn count_deletion(&mut self, entry: &CacheEntry) {
        *self.freed.entry(entry.pool.into()).or_default() += entry.cost();
    }

    /// Takes up to `bytes` of the room that deletions free in `pool`. Returns the rest of `bytes`.
    #[inline]
    fn take_freed(&mut self, pool: usize, bytes: u64) -> u64 {
        let Some(freed) = self.freed.get_mut(&pool) else { return bytes };
        let taken = bytes.min(*freed);
        *freed -= taken;
        bytes - taken
    }

    /// Counts a write to `pool`. Returns the new totals that the limits apply to: the entries added
    /// to all pools and the bytes added to this one, including those that are staged.
    #[inline]
    fn count_write(&mut self, pool: usize, write: Added) -> Added {
        self.entries += write.entries as usize;
        let pool_bytes = self.bytes.entry(pool).or_default();
        *pool_bytes += write.bytes;

        Added { entries: self.entries as u64, bytes: *pool_bytes }.plus(self.staged)
    }
}

/// The room that a write needs, together with any earlier writes of its batch.
struct RoomNeeded {
    /// The entries that the writes add to all pools, and the bytes that they add to this write's.
    total: Added,
    /// The bytes that the earlier writes claim for other pools, which leaves less for this one.
    claimed_by_others: u64,
}

impl RoomNeeded {
    /// The room for a write that is not part of a batch.
    #[inline]
    fn for_single(write: Added) -> RoomNeeded {
        RoomNeeded { total: write, claimed_by_others: 0 }
    }
}

/// The bytes that a cache's pools contain, summed by the kind of pool.
#[derive(Default)]
struct PoolUsage {
    /// The bytes of the pools that never evict.
    never_evicted: u64,
    /// The bytes of the evicting pools with a budget, up to each pool's reservation.
    within_reservations: u64,
    /// The remaining bytes of those pools.
    above_reservations: u64,
    /// The bytes of the evicting pools without a budget.
    unbudgeted: u64,
    /// The number of evicting pools without a budget.
    unbudgeted_pools: u64,
}

impl PoolUsage {
    #[inline]
    fn of(pools: &[Pool]) -> PoolUsage {
        let mut used = PoolUsage::default();
        for pool in pools {
            match (pool.evicts, pool.reserved) {
                (false, _) => used.never_evicted += pool.bytes,
                (true, Some(reserved)) => {
                    used.within_reservations += pool.bytes.min(reserved);
                    used.above_reservations += pool.bytes.saturating_sub(reserved);
                }
                (true, None) => {
                    used.unbudgeted += pool.bytes;
                    used.unbudgeted_pools += 1;
                }
            }
        }
        used
    }
}

/// The part of the shard's limit that the evicting pools divide among themselves.
struct EvictingSpace {
    used: PoolUsage,
    /// The shard's limit, less the bytes of the pools that never evict.
    total: u64,
    /// The contested bytes are the shard's limit, less the bytes that their pools are sure to keep:
    /// those that are never evicted, and those within a reservation.
    contested: u64,
}

impl EvictingSpace {
    /// However much the pools use, `1 / COMMON_PART` of `shard_limit` always counts as left.
    #[inline]
    fn of(pools: &[Pool], shard_limit: u64) -> EvictingSpace {
        let used = PoolUsage::of(pools);
        let left_min = shard_limit / COMMON_PART;
        let left_after = |used_bytes| shard_limit.saturating_sub(used_bytes).max(left_min);

        let total = left_after(used.never_evicted);
        let contested = left_after(used.never_evicted + used.within_reservations);
        EvictingSpace { used, total, contested }
    }

    /// A pool with a budget gets its reservation, and the contested bytes that no other pool uses.
    /// It never gets more than its own maximum, or than all evicting pools have together.
    #[inline]
    fn budgeted_limit(&self, pool: &Pool, reserved: u64) -> u64 {
        let used_by_all = self.used.unbudgeted + self.used.above_reservations;
        let own_excess = pool.bytes.saturating_sub(reserved);
        let spare = self.contested.saturating_sub(used_by_all - own_excess);
        (reserved + spare).min(pool.bytes_max).min(self.total)
    }

    /// A pool without a budget gets the contested bytes that the other such pools do not use, and
    /// at least an equal share. It takes precedence over the pools with a budget, so what they use
    /// above their reservations is not subtracted.
    #[inline]
    fn unbudgeted_limit(&self, pool: &Pool) -> u64 {
        let used_by_others = self.used.unbudgeted - pool.bytes;
        let equal_share = self.contested / self.used.unbudgeted_pools;
        self.contested.saturating_sub(used_by_others).max(equal_share)
    }
}

impl Cache {
    /// True if the leader must choose entries to evict, or to move into their namespace's own pool
    /// (adoption).
    #[inline]
    pub(in crate::machine) fn needs_eviction(&self) -> bool {
        match &self.pools[..] {
            [only] => only.surplus(self.limit) > 0,
            _ => self.is_adopting() || self.limits().any(|(pool, limit)| pool.surplus(limit) > 0),
        }
    }

    /// True if some pool is so far over its budget that writes must wait for eviction.
    pub(in crate::machine) fn is_overfull(&self) -> bool {
        self.limits().any(|(pool, limit)| {
            pool.evicts && pool.bytes > limit.max(pool.tolerated) + limit / EVICT_STOP_DIVISOR
        })
    }

    /// Returns each pool with its present eviction limit, in bytes. That limit depends on what the
    /// other pools use, and is `u64::MAX` for a pool that never evicts.
    pub(super) fn limits(&self) -> impl Iterator<Item = (&Pool, u64)> {
        let space = EvictingSpace::of(&self.pools, self.limit);
        self.pools.iter().map(move |pool| {
            let limit = match (pool.evicts, pool.reserved) {
                (false, _) => u64::MAX,
                (true, Some(reserved)) => space.budgeted_limit(pool, reserved),
                (true, None) => space.unbudgeted_limit(pool),
            };
            (pool, limit)
        })
    }

    /// Sets the limit on all pools together. Nothing is evicted here.
    pub(in crate::machine) fn set_limit(&mut self, limit: u64) {
        self.limit = limit;
        let factor = if self.is_doubled { 2 } else { 1 };
        self.entries.rows_mut().set_budget(limit / factor);

        for pool in &mut self.pools {
            pool.tolerated = pool.bytes;
        }
    }

    /// The lowest limit at which the present entries cause no eviction.
    pub(in crate::machine) fn limit_without_eviction(&self) -> u64 {
        keeping_keys(self.bytes())
    }

    /// The limits that would suit the cache, if `more` bytes were added to the pools that never
    /// evict. Staged bytes count for each pool, as they do when a write is checked.
    pub(in crate::machine) fn demand(&self, more: u64) -> Demand {
        let staged = self.holds.growth().bytes;
        let sum = |claim: &dyn Fn(&Pool, u64) -> u64| {
            let claimed: u64 = self.pools.iter().map(|pool| claim(pool, staged)).sum();
            let added = self.pools.iter().map(|it| claim(it, staged + more) - claim(it, staged));

            // The bytes go to one pool, or are divided among several.
            let largest = added.clone().max().unwrap_or(0);
            cache_covering(claimed + added.sum::<u64>().min(largest.max(more)))
        };

        // A Redis database has no pool before its first write.
        let first = if self.pools.iter().all(|pool| pool.evicts) { staged + more } else { 0 };
        let floor = first + sum(&Pool::claim);
        let need = 2 * first + sum(&|pool, more| pool.claim(more + (pool.bytes + more) / 2));
        Demand { limit: self.limit, floor, need, want: need.max(2 * self.bytes()) }
    }

    /// True if a pool never evicts, and has no room for `more` bytes once the other pools have
    /// claimed `beside` further bytes.
    fn refuses(&self, pool: &Pool, more: u64, beside: u64, level: Level) -> bool {
        let after = pool.bytes + more;
        if pool.evicts || !level.rules().lending {
            return !pool.evicts && after > pool.bytes_max;
        }

        let pinned = || self.pools.iter().filter(|it| !it.evicts).map(|it| it.bytes).sum::<u64>();
        after > self.pinned_capacity(pool, beside)
            || (pool.reserved.is_some() && pinned() + more > self.limit)
    }

    /// The size up to which a pool that never evicts may grow, once the other pools have claimed
    /// `beside` further bytes.
    pub(super) fn pinned_capacity(&self, pool: &Pool, beside: u64) -> u64 {
        let others = self.pools.iter().map(|it| it.claim(0)).sum::<u64>() - pool.claim(0);
        let unclaimed = (self.limit - self.limit / COMMON_PART).saturating_sub(others + beside);
        match pool.reserved {
            Some(reserved) => unclaimed.clamp(reserved, pool.bytes_max),
            None => unclaimed - unclaimed / COMMON_PART,
        }
    }

    /// The bytes that the earlier writes of a batch claim for other pools than `pool`.
    fn claimed_beside(&self, pool: usize, earlier: &Growth) -> u64 {
        let others = earlier.bytes.iter().filter(|(other, _)| **other != pool);
        others.map(|(&at, &bytes)| self.pools[at].claim(bytes) - self.pools[at].claim(0)).sum()
    }

    /// True if writing a value of this length must be refused for lack of room. `found` is the
    /// key's current slot, if any.
    #[inline]
    pub(super) fn is_full(
        &self,
        registry: &SessionRegistry,
        found: Option<u32>,
        key: &[u8],
        value_bytes: usize,
    ) -> bool {
        let may_be = self.pools.len() > 1
            || self.entries.len() >= self.entries_max
            || registry.shortage.has(Shortage::DATA);
        // Skip the check inside a batch, whose writes were already validated together.
        may_be && !self.is_batch && self.is_full_after(registry, found, key, value_bytes, None)
    }

    /// True if a write must be refused for lack of room. An overwrite that does not enlarge its
    /// entry never is. `found` is the key's current slot, if any.
    ///
    /// Writes that must fit together, such as those of a batch, pass the same `running_total`. Each
    /// call adds its write's growth to that total, and checks the sum.
    #[inline(never)]
    pub(super) fn is_full_after(
        &self,
        registry: &SessionRegistry,
        found: Option<u32>,
        key: &[u8],
        value_bytes: usize,
        running_total: Option<&mut Growth>,
    ) -> bool {
        // Without eviction control, a write makes room by evicting entries itself.
        if !registry.rules().eviction_control {
            return false;
        }

        let bytes = self.bytes_grown(found, key.len() + value_bytes);
        self.lacks_room_to_grow(registry, found, key, bytes, running_total)
    }

    /// Like `is_full_after`, for a write that adds `bytes` to its entry's cost.
    #[inline(always)]
    pub(super) fn lacks_room_to_grow(
        &self,
        registry: &SessionRegistry,
        found: Option<u32>,
        key: &[u8],
        bytes: u64,
        running_total: Option<&mut Growth>,
    ) -> bool {
        let pool = self.pool_of_write(key);
        let is_new_key = found.is_none();
        let mut this_write = Added { entries: is_new_key.into(), bytes };

        let needed = match running_total {
            Some(total) => {
                this_write.bytes = total.take_freed(pool, this_write.bytes);
                self.add_to_batch(registry, total, pool, this_write)
            }
            None => RoomNeeded::for_single(this_write),
        };

        // A write is refused only for a kind of room that it needs itself.
        let adds_bytes = this_write.bytes > 0;
        (is_new_key && self.lacks_entries(&needed))
            || (adds_bytes && self.lacks_bytes(registry, pool, &needed))
    }

    /// Records a write to `pool` in `earlier`, and returns the room that the batch needs so far.
    #[inline]
    fn add_to_batch(
        &self,
        registry: &SessionRegistry,
        earlier: &mut Growth,
        pool: usize,
        write: Added,
    ) -> RoomNeeded {
        let claimed_by_others =
            if registry.rules().joint_growth { self.claimed_beside(pool, earlier) } else { 0 };
        let total = earlier.count_write(pool, write);
        RoomNeeded { total, claimed_by_others }
    }

    /// True if the needed entries do not fit in the table of entries.
    #[inline]
    fn lacks_entries(&self, needed: &RoomNeeded) -> bool {
        self.entries.len() + needed.total.entries as usize > self.entries_max
    }

    /// True if the shard's nodes are short of room for data, the writer may claim no more of the
    /// cache, or `pool` refuses the needed bytes.
    #[inline]
    fn lacks_bytes(&self, registry: &SessionRegistry, pool: usize, needed: &RoomNeeded) -> bool {
        let &RoomNeeded { total, claimed_by_others } = needed;
        let pool = &self.pools[pool];
        registry.shortage.has(Shortage::DATA)
            || (registry.shortage.has(Shortage::SHARE)
                && !pool.evicts
                && pool.claim(total.bytes) > pool.claim(0))
            || self.refuses(pool, total.bytes, claimed_by_others, registry.level())
    }

    /// The bytes that a write adds to its entry's cost, not counting a timer. `length` is the new
    /// length of the key and value together.
    #[inline]
    fn bytes_grown(&self, found: Option<u32>, length: usize) -> u64 {
        let cost = |charge: Charge| charge.after_write(length).cost(length, false);
        match found.map(|slot| &self.entries[slot]) {
            None => cost(Charge::FLAT),
            Some(entry) if length <= entry.length() => 0,
            Some(entry) if entry.has_collection() => {
                self.growth_to(found, length, 0).max(0).cast_unsigned()
            }
            Some(entry) => {
                cost(entry.charge).saturating_sub(entry.charge.cost(entry.length(), false))
            }
        }
    }
}

impl Pool {
    /// The number of bytes to evict, given a size limit of `limit` bytes.
    #[inline]
    pub(super) fn surplus(&self, limit: u64) -> u64 {
        if self.bytes <= limit - limit / EVICT_START_DIVISOR {
            return 0;
        }

        let divisor = if self.replacement.is_lru { LRU_STOP_DIVISOR } else { EVICT_STOP_DIVISOR };
        self.bytes - (limit - limit / divisor)
    }

    /// The bytes that the pool has reserved or cannot evict, after it has grown by up to `more`.
    pub(super) fn claim(&self, more: u64) -> u64 {
        match (self.evicts, self.reserved) {
            // A split has left the namespace's keys in other shards, which may need this part of
            // its budget.
            (_, Some(reserved)) if self.bytes + more == 0 && reserved < self.bytes_max => 0,
            (true, reserved) => reserved.unwrap_or(0),
            (false, Some(reserved)) => {
                (self.bytes + more).clamp(reserved, self.bytes_max).max(self.bytes)
            }
            (false, None) => self.bytes + more,
        }
    }
}
