//! Adoption: a namespace's budget takes in the entries that were written before it was set.
//!
//! # How it works
//!
//! - The entries of a namespace with versions above its `pooled_above` are in its pool, and the others in the common pool.
//! - No log entry may search the whole cache. So the leader walks the common pool from the newest entry to the oldest, a slice a
//!   turn, and names what it finds in a [`kind::ADOPT`](crate::entry::kind::ADOPT) entry, with the version that it has reached.
//! - Each replica moves those entries to the front of the namespace's pool, and lowers `pooled_above`. At 0 all are there.
//!
//! An entry never gets a lower version. So whatever the leader had applied, it has seen every entry in the range that it names.
//!
//! A namespace that never evicts does not wait for this: its entries are protected in whichever pool they are.

use super::replacement::{put_victim, read_victims};
use super::{COMMON, Cache};
use crate::limits::{LINES_EVICTED_BYTES_MAX, LINES_LOOKED_MAX};
use crate::machine::collections::table::Row as _;
use crate::mutant::{self, Mutant};
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::lines::put_key;
use wire::name;

/// The payload of an entry that adopts, behind its first field.
pub struct Adoption<'a> {
    /// The namespace's entries above this version are in its pool afterwards.
    pub above: u64,
    /// The namespace.
    pub namespace: &'a [u8],
    /// Those entries, the newest first: see [`read_victims`].
    pub lines: &'a [u8],
}

impl<'a> Adoption<'a> {
    /// Reads a payload.
    pub fn decode(payload: &'a [u8]) -> Option<Adoption<'a>> {
        let mut from = Reader::new(payload);
        let (above, length) = (from.u64().ok()?, from.u16().ok()?);
        Some(Adoption { above, namespace: from.take(length.into()).ok()?, lines: from.rest() })
    }
}

/// The place at which the leader's walk goes on: no state.
#[derive(Clone, Copy)]
pub(super) struct AdoptionCursor {
    pool: usize,
    /// The namespace's `pooled_above` once all that was named is applied. If it has another one, the walk begins again.
    above: u64,
    /// The next entry. If it has changed, the walk begins again too.
    slot: u32,
    version: u64,
}

impl Cache {
    /// Whether some namespace still has entries to take in.
    pub(super) fn is_adopting(&self) -> bool {
        self.pools.iter().any(|pool| pool.adopts)
    }

    /// Walks a slice of the common pool, and appends an [`Adoption`] if there is something to say. False: no namespace adopts.
    pub(in crate::machine) fn choose_adopted(&mut self, payload: &mut Vec<u8>) -> bool {
        let Some((_, namespace)) = self.namespaces.iter().find(|(_, it)| it.adopts) else {
            return false;
        };
        let (pool, order) = (namespace.pool, &self.pools[COMMON].by_version);
        assert!(pool != COMMON, "only a namespace with a budget adopts");
        let cursor = self.adoption.filter(|it| {
            let line = self.lines.get(it.slot).filter(|line| usize::from(line.pool) == COMMON);
            (it.pool, it.above) == (pool, namespace.pooled_above)
                && line.is_some_and(|line| line.version == it.version)
        });
        let (mut next, mut named) = (cursor.map_or(order.last(), |it| Some(it.slot)), Vec::new());
        for _ in 0..4 * LINES_LOOKED_MAX {
            let Some(slot) = next.filter(|_| named.len() < LINES_EVICTED_BYTES_MAX) else { break };
            let line = &self.lines[slot];
            if *name::namespace(line.key()) == *namespace.name {
                assert!(line.version <= namespace.pooled_above, "a newer one is in its pool");
                put_victim(&mut named, line);
            }
            next = order.before(line.rank);
        }
        let version = next.map_or(0, |slot| self.lines[slot].version);
        let says = !named.is_empty() || next.is_none();
        let above = if says { version } else { namespace.pooled_above };
        if says {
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
        for (version, key) in read_victims(adoption.lines) {
            let found = self.lines.find(key).filter(|slot| {
                let line = &self.lines[*slot];
                line.version == version && usize::from(line.pool) == COMMON
            });
            if let Some(slot) = found {
                self.move_to_front(slot, pool);
            }
        }
        self.keep_namespace(namespace);
        let namespace = self.namespaces.row_mut(namespace);
        namespace.pooled_above = namespace.pooled_above.min(adoption.above);
        namespace.adopts = namespace.pooled_above > 0;
        self.pools[pool].adopts = namespace.adopts;
    }

    /// Makes an entry of the common pool the oldest of another one.
    fn move_to_front(&mut self, slot: u32, pool: usize) {
        // Its pool and its rank are in no snapshot.
        let line = &mut self.lines.rows_mut()[slot];
        assert!(usize::from(line.pool) == COMMON && pool != COMMON, "it leaves the common pool");
        self.pools[COMMON].leave(slot, line);
        let to = &mut self.pools[pool];
        to.bytes += line.cost();
        to.tolerated += line.cost();
        line.pool = u8::try_from(pool).expect("namespaces are few");
        line.rank = to.by_version.push_first(slot);
    }
}

/// A policy covers the entries that were written before it.
pub(super) fn covers_older_lines() -> bool {
    !mutant::on(Mutant::OlderKeysUncovered)
}
