//! The Redis databases as a whole: the epoch of their layout, and their usage.
//!
//! # Invariants
//!
//! - While the databases are converted, only requests of that epoch can use their keys.
//! - No list of operations, and no read with TTLs, uses the names of a layout that the databases no
//!   longer have. Otherwise a gateway that has missed a conversion would find a lock free.

use super::{Cache, Pool};
use crate::machine::View;
use crate::machine::collections::table::Row as _;
use crate::machine::sessions::SessionRegistry;
use crate::time::Elapsed;
use alloc::vec::Vec;
use core::cmp::Ordering;
use wire::cache::redis::{self, DATABASES, Epoch, KeyLayout, Usage};
use wire::message::{Eviction, Value};
use wire::{Code, name};

/// The number of each database's keys by their apparent layout, in whichever pool they are. Flushed
/// entries do not count.
#[derive(Default, PartialEq, Debug)]
pub(super) struct KeyCounts([[u64; KeyLayout::ALL.len()]; DATABASES as usize]);

impl KeyCounts {
    /// The number of keys that a database has in `layout`. Any name is a key in the spread layout.
    pub(super) fn of(&self, database: u8, layout: KeyLayout) -> u64 {
        let counts = &self.0[usize::from(database)];
        match layout {
            KeyLayout::Single => counts[layout as usize],
            KeyLayout::Spread => counts.iter().sum(),
        }
    }

    /// Counts a cache entry that is created (1) or removed (-1).
    #[inline(always)]
    pub(super) fn count(&mut self, key: &[u8], change: i64) {
        if key.starts_with(b"redis")
            && let Some(database) = redis::database_of(key)
        {
            let layout = KeyLayout::of_key(database, key);
            let count = &mut self.0[usize::from(database)][layout as usize];
            *count = count.strict_add_signed(change);
        }
    }

    pub(super) fn on_flush(&mut self, database: u8) {
        self.0[usize::from(database)][KeyLayout::Single as usize] = 0;
    }
}

impl Cache {
    /// Counts the entry in `slot` as loaded (1) or removed (-1), unless it is flushed.
    #[inline(always)]
    pub(super) fn count_key(&mut self, slot: u32, change: i64) {
        if !self.is_flushed(slot) {
            self.database_keys.count(self.entries[slot].key(), change);
        }
    }

    /// True if any key may be [blocked](Cache::is_blocked).
    #[inline]
    pub(in crate::machine) fn may_block(&self) -> bool {
        !self.holds.is_empty() || !self.epoch.is_serving()
    }

    /// True if a hold or a conversion keeps ordinary requests away from a key.
    #[inline]
    pub(super) fn is_blocked(&self, key: &[u8]) -> bool {
        self.may_block() && self.blocks(key)
    }

    #[cold]
    fn blocks(&self, key: &[u8]) -> bool {
        self.holds.cover(key) || (!self.epoch.is_serving() && redis::database_of(key).is_some())
    }

    /// Compares a request's epoch with the shard's, which follows the meta shard's with a short
    /// delay.
    #[inline]
    pub(super) fn check_epoch(&self, epoch: Epoch) -> Result<(), Code> {
        match epoch.cmp(&self.epoch) {
            Ordering::Less => Err(Code::LayoutChanged),
            Ordering::Equal => Ok(()),
            Ordering::Greater => Err(Code::Busy),
        }
    }

    /// Checks that a request may use its keys now. Two things can stop it: a gateway's hold on a
    /// key, and a conversion of the Redis databases to another key layout. `epoch` is the stage of
    /// conversion that the sender knows, or `None` if its kind of request has no such field.
    #[inline]
    pub(super) fn admit_keys<'k>(
        &self,
        epoch: Option<Epoch>,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), Code> {
        match epoch {
            Some(epoch) => self.admit_keys_with_epoch(epoch, keys),
            None => self.admit_keys_without_epoch(keys),
        }
    }

    /// A request of the present epoch may run during a conversion, so only a hold stops it.
    #[inline]
    fn admit_keys_with_epoch<'k>(
        &self,
        epoch: Epoch,
        mut keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), Code> {
        self.check_epoch(epoch)?;
        let is_held = !self.holds.is_empty() && keys.any(|key| self.holds.cover(key));
        if is_held { Err(Code::Busy) } else { Ok(()) }
    }

    /// A request without an epoch is stopped by a conversion as well as by a hold. Only the names
    /// of its keys can show that its sender has missed a conversion.
    #[inline]
    fn admit_keys_without_epoch<'k>(
        &self,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), Code> {
        // Fast path: no conversion has ever begun, and no key is held.
        if self.epoch == Epoch::FIRST && self.holds.is_empty() {
            return Ok(());
        }

        for key in keys {
            if self.is_blocked(key) {
                return Err(Code::Busy);
            }
            if self.has_outdated_layout(key) {
                return Err(Code::LayoutChanged);
            }
        }
        Ok(())
    }

    /// True if a key's name is in the spread layout, although the databases have the single layout.
    #[inline]
    fn has_outdated_layout(&self, key: &[u8]) -> bool {
        let Some(database) = redis::database_of(key) else { return false };
        self.epoch.layout() == KeyLayout::Single
            && KeyLayout::of_key(database, key) == KeyLayout::Spread
    }

    /// Reports the usage of a bit set of databases. During a conversion it waits for the last hold,
    /// so that a reply with the conversion's epoch means that no other writer is left.
    pub(in crate::machine) fn report_usage(
        &self,
        registry: &SessionRegistry,
        databases: u32,
        at: Elapsed,
    ) -> View<'static> {
        if self.holds.is_applying() || (!self.epoch.is_serving() && !self.holds.is_empty()) {
            return View::Refused(Code::Busy);
        }

        // During a conversion, keys have the names of both layouts.
        let layout = if self.epoch.is_serving() { self.epoch.layout() } else { KeyLayout::Spread };

        let mut rows = Vec::new();
        for database in (0..DATABASES).filter(|it| databases >> it & 1 == 1) {
            let namespace = name::namespace(redis::prefix(database));
            let mut usage = self.usage(namespace, registry.expiry_time(at));
            usage.keys = self.database_keys.of(database, layout);
            // The pool still counts the flushed entries that are not removed yet.
            usage.expiring = usage.expiring.min(usage.keys);
            usage.write(&mut rows);
        }

        let mut body = Vec::new();
        Value { version: self.epoch.0, value: &rows }.encode(&mut body);
        View::Answer { kind: Value::KIND, body }
    }

    /// The usage of the pool of the Redis database whose namespace is `name`. `now` is on the
    /// expiry clock.
    fn usage(&self, name: &[u8], now: Elapsed) -> Usage {
        let mut usage = Usage::default();

        // A database counts as used if its namespace exists.
        let found = self.namespaces.find(name).map(|slot| &self.namespaces[slot]);
        usage.used = found.is_some().into();

        let with_own_pool = found.filter(|namespace| namespace.has_own_pool());
        let Some(namespace) = with_own_pool else {
            usage.capacity = self.capacity_of_new_database();
            return usage;
        };

        let pool = &self.pools[namespace.pool];
        usage.expiring = pool.expiring;

        // The sum of the remaining TTLs is the sum of the deadlines, minus `now` for each.
        let passed_ns = u128::from(pool.expiring) * u128::from(now.0);
        usage.ttl_seconds = (pool.deadlines.saturating_sub(passed_ns) / 1_000_000_000) as u64;

        usage.bytes = pool.bytes;
        usage.budget = namespace.policy.bytes_max;
        usage.capacity = self.capacity_of_pool(namespace.pool);
        usage.evicts_s3fifo = (pool.evicts && namespace.policy.eviction == Eviction::S3Fifo).into();
        usage.evicts_lru = (pool.evicts && namespace.policy.eviction == Eviction::Lru).into();

        usage.hits = namespace.reads.hits.get();
        usage.misses = namespace.reads.misses.get();
        usage.expired = pool.expired;
        usage.evicted = pool.evicted;
        usage
    }

    /// The size at which the pool at `index` evicts, or refuses writes if it never evicts.
    fn capacity_of_pool(&self, index: usize) -> u64 {
        let (pool, eviction_limit) = self.limits().nth(index).expect("the pool exists");
        let further_claims = 0;
        if pool.evicts { eviction_limit } else { self.pinned_capacity(pool, further_claims) }
    }

    /// The capacity of the pool that a database's first write would create. That pool never evicts,
    /// and has no budget.
    fn capacity_of_new_database(&self) -> u64 {
        let no_budget = 0;
        let further_claims = 0;
        self.pinned_capacity(&Pool { evicts: false, ..Pool::new(no_budget) }, further_claims)
    }
}
