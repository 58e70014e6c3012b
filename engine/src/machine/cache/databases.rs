//! The Redis databases as a whole: the epoch of their layout, and their usage.
//!
//! # Invariants
//!
//! - While the databases are converted, only requests of that epoch can use their keys.
//! - No list of operations, and no read with TTLs, uses the names of a layout that the databases no
//!   longer have. Otherwise a gateway that has missed a conversion would find a lock free.

use super::{Cache, Pool};
use crate::machine::View;
use crate::machine::sessions::SessionRegistry;
use crate::time::Elapsed;
use alloc::vec::Vec;
use core::cmp::Ordering;
use wire::cache::redis::{self, DATABASES, Epoch, KeyLayout, Usage};
use wire::message::{Eviction, Value};
use wire::{Code, name};

impl Cache {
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
        mut keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), Code> {
        // A request of the present epoch may run during a conversion, so only a hold stops it.
        if let Some(epoch) = epoch {
            self.check_epoch(epoch)?;
            let is_held = !self.holds.is_empty() && keys.any(|key| self.holds.cover(key));
            return if is_held { Err(Code::Busy) } else { Ok(()) };
        }

        // Fast path: no conversion has ever begun, and no key is held.
        if self.epoch == Epoch::FIRST && self.holds.is_empty() {
            return Ok(());
        }

        // A request without an epoch is stopped by a conversion as well as by a hold.
        for key in keys {
            if self.is_blocked(key) {
                return Err(Code::Busy);
            }

            // Without an epoch, only the key's name shows that the sender has missed a conversion:
            // the databases now have the single layout, but the name is in the spread layout.
            let is_outdated = redis::database_of(key).is_some_and(|database| {
                self.epoch.layout() == KeyLayout::Single
                    && KeyLayout::of_key(database, key) == KeyLayout::Spread
            });
            if is_outdated {
                return Err(Code::LayoutChanged);
            }
        }
        Ok(())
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

        let mut rows = Vec::new();
        for database in (0..DATABASES).filter(|it| databases >> it & 1 == 1) {
            let namespace = name::namespace(redis::prefix(database));
            self.usage(namespace, registry.expiry_time(at)).write(&mut rows);
        }

        let mut body = Vec::new();
        Value { version: self.epoch.0, value: &rows }.encode(&mut body);
        View::Answer { kind: Value::KIND, body }
    }

    /// The usage of the Redis database whose namespace is `name`. `now` is on the expiry clock.
    fn usage(&self, name: &[u8], now: Elapsed) -> Usage {
        let mut usage = Usage::default();

        // A database counts as used if its namespace exists.
        let found = self.namespaces.find(name).map(|slot| &self.namespaces[slot]);
        usage.used = found.is_some().into();

        // A pool that never evicts can grow into what the other pools have not claimed so far.
        let further_claims = 0;
        let capacity_without_eviction = |pool: &Pool| self.pinned_capacity(pool, further_claims);

        // A database without a pool of its own reports the capacity of the pool that its first
        // write would create. That pool never evicts, and has no budget.
        let with_own_pool = found.filter(|namespace| namespace.has_own_pool());
        let Some(namespace) = with_own_pool else {
            let no_budget = 0;
            let future_pool = Pool { evicts: false, ..Pool::new(no_budget) };
            usage.capacity = capacity_without_eviction(&future_pool);
            return usage;
        };

        let (pool, limit) = self.limits().nth(namespace.pool).expect("the pool exists");
        usage.keys = pool.by_version.len() as u64;
        usage.expiring = pool.expiring;

        // The sum of the remaining TTLs is the sum of the deadlines, minus `now` for each.
        let passed_ns = u128::from(pool.expiring) * u128::from(now.0);
        usage.ttl_seconds = (pool.deadlines.saturating_sub(passed_ns) / 1_000_000_000) as u64;

        usage.bytes = pool.bytes;
        usage.budget = namespace.policy.bytes_max;
        usage.capacity = if pool.evicts { limit } else { capacity_without_eviction(pool) };
        usage.evicts_s3fifo = (pool.evicts && namespace.policy.eviction == Eviction::S3Fifo).into();
        usage.evicts_lru = (pool.evicts && namespace.policy.eviction == Eviction::Lru).into();

        usage.hits = namespace.reads.hits.get();
        usage.misses = namespace.reads.misses.get();
        usage.expired = pool.expired;
        usage.evicted = pool.evicted;
        usage
    }
}
