//! The Redis databases as a whole: the epoch of their layout, and their usage.
//!
//! # Invariants
//!
//! - While the databases are converted, only requests of that epoch can use their keys.
//! - No list of operations, and no read with TTLs, uses the names of a layout that the databases no
//!   longer have. Otherwise a gateway that has missed a conversion would find a lock free.

use super::{COMMON, Cache, Pool};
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

    /// Checks that a request may use its keys now. `epoch` is `None` if its kind has none.
    #[inline]
    pub(super) fn admit_keys<'k>(
        &self,
        epoch: Option<Epoch>,
        mut keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<(), Code> {
        if let Some(epoch) = epoch {
            self.check_epoch(epoch)?;
            let is_held = !self.holds.is_empty() && keys.any(|key| self.holds.cover(key));
            return if is_held { Err(Code::Busy) } else { Ok(()) };
        }
        if self.epoch == Epoch::FIRST && self.holds.is_empty() {
            return Ok(());
        }
        keys.try_for_each(|key| match redis::database_of(key) {
            _ if self.is_blocked(key) => Err(Code::Busy),
            Some(it)
                if self.epoch.layout() == KeyLayout::Single
                    && KeyLayout::of_key(it, key) == KeyLayout::Spread =>
            {
                Err(Code::LayoutChanged)
            }
            _ => Ok(()),
        })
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
        let (mut rows, mut body) = (Vec::new(), Vec::new());
        for database in (0..DATABASES).filter(|it| databases >> it & 1 == 1) {
            self.usage(name::namespace(redis::prefix(database)), registry.expiry_time(at))
                .write(&mut rows);
        }
        Value { version: self.epoch.0, value: &rows }.encode(&mut body);
        View::Answer { kind: Value::KIND, body }
    }

    fn usage(&self, namespace: &[u8], now: Elapsed) -> Usage {
        let mut usage = Usage::default();
        let found = self.namespaces.find(namespace).map(|slot| &self.namespaces[slot]);
        usage.used = found.is_some().into();
        let Some(namespace) = found.filter(|it| it.pool != COMMON) else {
            usage.capacity = self.pinned_capacity(&Pool { evicts: false, ..Pool::new(0) }, 0);
            return usage;
        };
        let (pool, limit) = self.limits().nth(namespace.pool).expect("the pool exists");
        let ends_ns = u128::from(pool.expiring) * u128::from(now.0);
        (usage.keys, usage.expiring) = (pool.by_version.len() as u64, pool.expiring);
        usage.ttl_seconds = (pool.deadlines.saturating_sub(ends_ns) / 1_000_000_000) as u64;
        (usage.bytes, usage.budget) = (pool.bytes, namespace.policy.bytes_max);
        usage.capacity = if pool.evicts { limit } else { self.pinned_capacity(pool, 0) };
        usage.evicts_s3fifo = (pool.evicts && namespace.policy.eviction == Eviction::S3Fifo).into();
        usage.evicts_lru = (pool.evicts && namespace.policy.eviction == Eviction::Lru).into();
        (usage.hits, usage.misses) = (namespace.reads.hits.get(), namespace.reads.misses.get());
        (usage.expired, usage.evicted) = (pool.expired, pool.evicted);
        usage
    }
}
