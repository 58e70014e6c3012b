//! Adoption: a namespace's budget takes in the entries that were written before it was set.
//!
//! # How it works
//!
//! - The entries of a namespace with versions above its `pooled_above` are in its pool, and the others in the common pool.
//! - No log entry may search the whole cache. So the leader walks the common pool from the newest entry to the oldest, a slice per
//!   loop iteration, and lists what it finds in a [`kind::ADOPT`](crate::entry::kind::ADOPT) entry, with the version that it has reached.
//! - Each replica moves those entries to the front of the namespace's pool, and lowers `pooled_above`. At 0 all are there.
//!
//! An entry never gets a lower version. So whatever the leader had applied, it has seen every entry in the range that it names.
//!
//! A namespace that never evicts does not wait for this: its entries are protected in whichever pool they are.

use super::replacement::{put_victim, read_victims};
use super::{COMMON, Cache};
use crate::limits::{CACHE_SCANNED_MAX, EVICTED_KEYS_BYTES_MAX};
use crate::machine::collections::table::Row as _;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::cache::put_key;
use wire::name;

/// The payload of an `ADOPT` log entry, after its first field.
pub struct Adoption<'a> {
    /// The namespace's entries above this version are in its pool afterwards.
    pub above: u64,
    /// The namespace.
    pub namespace: &'a [u8],
    /// The entries to move, newest first, in the format of [`read_victims`].
    pub entries: &'a [u8],
}

impl<'a> Adoption<'a> {
    /// Reads a payload.
    pub fn decode(payload: &'a [u8]) -> Option<Adoption<'a>> {
        let mut from = Reader::new(payload);
        let (above, length) = (from.u64().ok()?, from.u16().ok()?);
        Some(Adoption { above, namespace: from.take(length.into()).ok()?, entries: from.rest() })
    }
}

/// The position at which the leader's walk continues. Not replicated.
#[derive(Clone, Copy)]
pub(super) struct AdoptionCursor {
    pool: usize,
    /// The expected `pooled_above` once all proposed adoptions are applied. If the namespace has another value, the
    /// walk restarts.
    above: u64,
    /// The slot of the next entry. If that entry has changed, the walk restarts.
    slot: u32,
    version: u64,
}

impl Cache {
    /// True if some namespace still has entries to adopt.
    pub(super) fn is_adopting(&self) -> bool {
        self.pools.iter().any(|pool| pool.adopts)
    }

    /// Walks a slice of the common pool, and appends an [`Adoption`] if the walk found entries or reached the end.
    /// Returns false if no namespace is adopting.
    pub(in crate::machine) fn choose_adopted(&mut self, payload: &mut Vec<u8>) -> bool {
        let Some((_, namespace)) = self.namespaces.iter().find(|(_, it)| it.adopts) else {
            return false;
        };
        let (pool, order) = (namespace.pool, &self.pools[COMMON].by_version);
        assert!(pool != COMMON, "only a namespace with a budget adopts");
        let cursor = self.adoption.filter(|it| {
            let entry = self.entries.get(it.slot).filter(|entry| usize::from(entry.pool) == COMMON);
            (it.pool, it.above) == (pool, namespace.pooled_above)
                && entry.is_some_and(|entry| entry.version == it.version)
        });
        let (mut next, mut named) = (cursor.map_or(order.last(), |it| Some(it.slot)), Vec::new());
        for _ in 0..4 * CACHE_SCANNED_MAX {
            let Some(slot) = next.filter(|_| named.len() < EVICTED_KEYS_BYTES_MAX) else { break };
            let entry = &self.entries[slot];
            if *name::namespace(entry.key()) == *namespace.name {
                assert!(entry.version <= namespace.pooled_above, "a newer one is in its pool");
                put_victim(&mut named, entry);
            }
            next = order.before(entry.rank);
        }
        let version = next.map_or(0, |slot| self.entries[slot].version);
        let has_result = !named.is_empty() || next.is_none();
        let above = if has_result { version } else { namespace.pooled_above };
        if has_result {
            payload.put_u64(above);
            put_key(payload, &namespace.name);
            payload.put(&named);
        }
        self.adoption = next.map(|slot| AdoptionCursor { pool, above, slot, version });
        true
    }

    /// Moves the entries that the leader named into their namespace's pool, unless they were written or removed since.
    pub(in crate::machine) fn adopt(&mut self, adoption: &Adoption<'_>) {
        let found = self.namespaces.find(adoption.namespace);
        let Some(namespace) = found.filter(|slot| self.namespaces[*slot].adopts) else { return };
        let pool = self.namespaces[namespace].pool;
        for (version, key) in read_victims(adoption.entries) {
            let found = self.entries.find(key).filter(|slot| {
                let entry = &self.entries[*slot];
                entry.version == version && usize::from(entry.pool) == COMMON
            });
            if let Some(slot) = found {
                self.move_to_front(slot, pool);
            }
        }
        self.save_namespace(namespace);
        let namespace = self.namespaces.row_mut(namespace);
        namespace.pooled_above = namespace.pooled_above.min(adoption.above);
        namespace.adopts = namespace.pooled_above > 0;
        self.pools[pool].adopts = namespace.adopts;
    }

    /// Moves an entry from the common pool to the oldest position in `pool`.
    fn move_to_front(&mut self, slot: u32, pool: usize) {
        // Snapshots store neither the pool nor the rank, so the row need not be saved first.
        let entry = &mut self.entries.rows_mut()[slot];
        assert!(usize::from(entry.pool) == COMMON && pool != COMMON, "it leaves the common pool");
        self.pools[COMMON].leave(slot, entry);
        let to = &mut self.pools[pool];
        to.bytes += entry.cost();
        to.tolerated += entry.cost();
        entry.pool = u8::try_from(pool).expect("namespaces are few");
        entry.rank = to.by_version.push_first(slot);
    }
}
