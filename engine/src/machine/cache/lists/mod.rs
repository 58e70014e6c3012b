//! Requests with several operations, on which the Redis port is built.
//!
//! # Invariants
//!
//! - Every key is checked against the shard's hash range, because the keys of one request need not
//!   share a hash tag, and so may belong to different shards. [`SessionRegistry::owns`] does not
//!   suffice: it accepts every name in a shard that was never split.
//! - No request writes to a Redis database that has no pool of its own. Its keys would be in the
//!   common pool, which could evict a key that a Redis client uses as a lock.

pub(super) mod released;
pub(super) mod removals;
mod steps;

use super::budget::Growth;
use super::{COMMON, Cache, ChangeKind, Lookup};
use crate::machine::sessions::SessionRegistry;
use crate::time::Elapsed;
use keyspace::Collection;
use wire::cache::redis;
use wire::layout::Range;
use wire::name;

/// The state in which an atomic group leaves a key.
#[derive(Clone, Copy)]
pub(super) struct Pending<'a> {
    pub lookup: Lookup<'a>,
    pub change: Change<'a>,
}

#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    None,
    /// The key stays absent, but was deleted, which cancels a running fill.
    DeletedAbsent,
    Removed,
    /// The value is the first `kept` bytes of the stored one, followed by `tail`.
    Written {
        kept: usize,
        tail: &'a [u8],
        deadline: Elapsed,
    },
    /// The key gets this collection.
    Collection {
        header: &'a [u8],
        collection: &'a Collection,
        deadline: Elapsed,
    },
}

/// The error for writes that do not fit into their budget.
#[derive(Clone, Copy, Debug)]
pub(super) struct Full;

impl<'a> Change<'a> {
    /// Classifies the end of a key that has no entry.
    #[inline(always)]
    fn of_absent(is_changed: bool, is_deleted: bool) -> Change<'a> {
        match (is_changed, is_deleted) {
            (true, _) => Change::Removed,
            (false, true) => Change::DeletedAbsent,
            (false, false) => Change::None,
        }
    }
}

impl Cache {
    /// Stores the changes of an atomic group, if the cache has room for all of them. The writes may
    /// use the room of the keys that the group deletes, so that a key can be renamed in a full
    /// database.
    #[inline(always)]
    pub(super) fn store_group<'a>(
        &mut self,
        registry: &mut SessionRegistry,
        group: impl ExactSizeIterator<Item = Pending<'a>> + Clone,
    ) -> Result<(), Full> {
        if group.len() == 1 {
            // A single write needs no running total of the group's growth.
            self.find_room(registry, group.clone(), None)?;
        } else {
            let mut growth = Growth::default();
            let removed = group.clone().filter(|it| matches!(it.change, Change::Removed));
            for slot in
                removed.filter(|_| registry.rules().net_growth).flat_map(|it| it.lookup.found)
            {
                growth.count_deletion(&self.entries[slot]);
            }
            self.find_room(registry, group.clone(), Some(&mut growth))?;
        }

        group.for_each(|pending| self.store(registry, pending));
        Ok(())
    }

    /// Checks that the cache budgets have room for all writes of one atomic group. A Redis database
    /// that has no pool yet is given one.
    ///
    /// Each write adds its growth to `growth_so_far`, so that later writes are checked together
    /// with it. A single write needs no such total, and may pass `None`.
    #[inline]
    pub(super) fn find_room<'a>(
        &mut self,
        registry: &mut SessionRegistry,
        group: impl Iterator<Item = Pending<'a>>,
        mut growth_so_far: Option<&mut Growth>,
    ) -> Result<(), Full> {
        for Pending { lookup, change } in group {
            let Lookup { key, found, .. } = lookup;
            let value_bytes = match change {
                Change::Written { kept, tail, .. } => kept + tail.len(),
                Change::Collection { header, collection, .. } => {
                    let growth = growth_so_far.as_deref_mut();
                    self.find_room_for_collection(registry, lookup, header, collection, growth)?;
                    continue;
                }
                _ => continue,
            };
            self.ensure_pool(registry, key)?;

            // The entry alone may be too large, even for an empty pool. Or the room may be used up,
            // by what is stored and by the earlier writes.
            let growth = growth_so_far.as_deref_mut();
            if !self.fits_empty_pool(key, value_bytes)
                || self.is_full_after(registry, found, key, value_bytes, growth)
            {
                return Err(Full);
            }
        }
        Ok(())
    }

    #[inline(never)]
    fn find_room_for_collection(
        &mut self,
        registry: &mut SessionRegistry,
        lookup: Lookup<'_>,
        header: &[u8],
        collection: &Collection,
        growth_so_far: Option<&mut Growth>,
    ) -> Result<(), Full> {
        let Lookup { key, found, .. } = lookup;
        self.ensure_pool(registry, key)?;

        // In a pool that evicts, a collection that outgrew it would push out all keys, and itself.
        let bytes = self.growth_with(lookup, header, collection).max(0).cast_unsigned();
        let is_too_large = bytes > 0 && !self.fits_empty_pool(key, collection.cost() as usize);
        let is_full =
            is_too_large || self.lacks_room_to_grow(registry, found, key, bytes, growth_so_far);
        if is_full { Err(Full) } else { Ok(()) }
    }

    /// Gives the Redis database of `key` its own pool before its first write, because the common
    /// pool evicts. Any other key needs nothing.
    #[inline(always)]
    fn ensure_pool(&mut self, registry: &mut SessionRegistry, key: &[u8]) -> Result<(), Full> {
        let needs_pool =
            self.pool_of_write(key) == COMMON && redis::is_database(name::namespace(key));
        if !needs_pool {
            return Ok(());
        }

        let is_reserved = self.reserve_database(registry, name::namespace(key));
        if is_reserved { Ok(()) } else { Err(Full) }
    }

    /// Writes or removes a key's entry.
    #[inline]
    pub(super) fn store(&mut self, registry: &mut SessionRegistry, pending: Pending<'_>) {
        let Pending { lookup, change } = pending;
        match change {
            Change::None => {}
            Change::DeletedAbsent => registry.fills.note_write(lookup.key),
            Change::Removed => {
                // The key has no stored entry if the same group had created it.
                registry.fills.note_write(lookup.key);
                if let Some(slot) = lookup.found {
                    self.remove_entry(registry, slot, ChangeKind::Deleted);
                }
            }
            Change::Written { kept, tail, deadline } => {
                assert!(kept == 0 || lookup.found.is_some(), "only a stored value can be kept");
                self.write(registry, lookup, kept, tail, deadline);
            }
            Change::Collection { header, collection, deadline } => {
                self.write_collection(registry, lookup, header, collection, deadline);
            }
        }
    }
}

/// True if every key is in the shard's hash range. A key can be outside it if the sender has an
/// outdated shard layout, or if the shard split while the request was in flight.
fn has_every_key<'a>(range: Range, mut keys: impl Iterator<Item = &'a [u8]>) -> bool {
    range.modulus == 1 || keys.all(|key| range.contains(key))
}
