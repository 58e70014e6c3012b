//! Adoption: when a namespace gets its own budget, its existing cache entries move from the common
//! pool into the namespace's pool. A pool is a set of cache entries that share a memory budget and
//! an eviction order.
//!
//! # How it works
//!
//! - Each namespace has a version threshold, `pooled_above`. Its cache entries with higher versions
//!   are in its own pool, and its other entries are in the common pool.
//! - Applying one log entry must not scan the whole cache. So the leader scans the common pool from
//!   the newest cache entry to the oldest, a bounded number per event loop iteration.
//! - The leader proposes a [`kind::ADOPT`](crate::entry::kind::ADOPT) entry with the cache entries
//!   that it found, and the version that the scan has reached.
//! - Each replica moves those cache entries to the front of the namespace's pool, and lowers
//!   `pooled_above` to that version. Adoption is complete when `pooled_above` is 0.
//!
//! Concurrent writes cannot make the scan miss a cache entry. A write gives the entry a version
//! above `pooled_above`, and so puts it directly into the namespace's pool.
//!
//! If a namespace forbids eviction, its entries are protected from eviction at once, even while
//! they are still in the common pool.

use super::namespaces::Namespace;
use super::replacement::{put_victim, read_victims};
use super::{COMMON, Cache, CacheEntry};
use crate::limits::{CACHE_SCANNED_MAX, EVICTED_KEYS_BYTES_MAX};
use crate::machine::collections::table::Row as _;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::cache::put_key;
use wire::name;

/// The maximum number of entries that one step of the leader's scan inspects.
const SCANNED_MAX: usize = 4 * CACHE_SCANNED_MAX;

/// The payload of an `ADOPT` log entry, without the leader's applied index that precedes it.
pub struct Adoption<'a> {
    /// A version threshold: once this adoption is applied, all of the namespace's entries with
    /// higher versions are in the namespace's pool.
    pub above: u64,
    /// The name of the adopting namespace.
    pub namespace: &'a [u8],
    /// The entries to move, newest first, in the format of [`read_victims`].
    pub entries: &'a [u8],
}

impl<'a> Adoption<'a> {
    /// Decodes a payload. Returns `None` if it is truncated.
    pub fn decode(payload: &'a [u8]) -> Option<Adoption<'a>> {
        let mut from = Reader::new(payload);
        let above = from.u64().ok()?;
        let length = from.u16().ok()?;
        let namespace = from.take(length.into()).ok()?;
        Some(Adoption { above, namespace, entries: from.rest() })
    }

    fn encode(&self, payload: &mut Vec<u8>) {
        payload.put_u64(self.above);
        put_key(payload, self.namespace);
        payload.put(self.entries);
    }
}

/// The position at which the leader's walk over the common pool continues. Not replicated.
#[derive(Clone, Copy)]
pub(super) struct AdoptionCursor {
    pool: usize,
    /// The expected value of the namespace's `pooled_above` once all proposed `ADOPT` entries are
    /// applied. If `pooled_above` differs from it, the cursor is stale, and the scan of the common
    /// pool restarts.
    expected_pooled_above: u64,
    /// The slot of the next entry to scan in the common pool. If that entry has changed, the scan
    /// restarts.
    slot: u32,
    /// The version that the entry in `slot` had when the scan stopped.
    entry_version: u64,
}

/// The result of one step of the leader's scan.
struct Scanned {
    /// The namespace's entries that were found, in the format of [`Adoption::entries`].
    found: Vec<u8>,
    /// The slot of the next entry to scan, or `None` at the end of the common pool.
    next: Option<u32>,
    /// The version of that entry, or 0 at the end. All entries with higher versions are scanned.
    reached_version: u64,
}

impl Cache {
    /// True if some namespace still has entries to move from the common pool into its own pool.
    pub(in crate::machine) fn is_adopting(&self) -> bool {
        self.pools.iter().any(|pool| pool.adopts)
    }

    /// Scans the next part of the common pool for entries that belong in a namespace's own pool.
    /// Appends an [`Adoption`] to `payload` if it found some or reached the end. Returns false if
    /// no namespace is adopting entries.
    ///
    /// The scan goes from newer versions to older ones. The namespace's `pooled_above` is the
    /// version above which all of its entries have been moved. Applying the `Adoption` lowers it to
    /// the version that the scan has reached.
    pub(in crate::machine) fn choose_adopted(&mut self, payload: &mut Vec<u8>) -> bool {
        let Some((_, namespace)) = self.namespaces.iter().find(|(_, it)| it.adopts) else {
            return false;
        };
        let pool = namespace.pool;
        assert!(pool != COMMON, "only a namespace with a budget adopts");

        let Scanned { found, next, reached_version } = self.scan_common_pool(namespace);

        let is_finished = next.is_none();
        let proposes = !found.is_empty() || is_finished;
        if proposes {
            Adoption { above: reached_version, namespace: &namespace.name, entries: &found }
                .encode(payload);
        }

        // Save the position for the next call. If the proposal is lost, continuing from there would
        // skip the entries just found. So the cursor also stores the value that `pooled_above` has
        // once the proposal is applied, and `scan_common_pool` restarts if it finds another value.
        let expected_pooled_above = if proposes { reached_version } else { namespace.pooled_above };
        self.adoption = next.map(|slot| AdoptionCursor {
            pool,
            expected_pooled_above,
            slot,
            entry_version: reached_version,
        });
        true
    }

    /// Scans a bounded part of the common pool, towards its oldest entry, and lists the entries of
    /// `namespace`.
    fn scan_common_pool(&self, namespace: &Namespace) -> Scanned {
        let order = &self.pools[COMMON].by_version;

        // Continue at the cursor if it is still valid, and otherwise start at the newest entry.
        let mut next = match self.adoption {
            Some(cursor) if self.is_cursor_valid(cursor, namespace) => Some(cursor.slot),
            _ => order.last(),
        };

        // The list has the same encoding and the same size limit as a list of eviction victims.
        let mut found = Vec::new();
        for _ in 0..SCANNED_MAX {
            let Some(slot) = next else { break };
            if found.len() >= EVICTED_KEYS_BYTES_MAX {
                break;
            }

            let entry = &self.entries[slot];
            if *name::namespace(entry.key()) == *namespace.name {
                assert!(entry.version <= namespace.pooled_above, "a newer one is in its pool");
                put_victim(&mut found, entry);
            }
            next = order.before(entry.rank);
        }

        let reached_version = next.map_or(0, |slot| self.entries[slot].version);
        Scanned { found, next, reached_version }
    }

    /// True if `cursor` belongs to the present scan for `namespace`, and its entry is unchanged.
    fn is_cursor_valid(&self, cursor: AdoptionCursor, namespace: &Namespace) -> bool {
        let is_same_scan =
            cursor.pool == namespace.pool && cursor.expected_pooled_above == namespace.pooled_above;
        is_same_scan
            && self.entries.get(cursor.slot).is_some_and(|it| is_unmoved(it, cursor.entry_version))
    }

    /// Moves the entries that the leader named into their namespace's pool, unless they were
    /// written or removed since.
    pub(in crate::machine) fn adopt(&mut self, adoption: &Adoption<'_>) {
        let found = self.namespaces.find(adoption.namespace);
        let Some(namespace) = found.filter(|slot| self.namespaces[*slot].adopts) else { return };
        let pool = self.namespaces[namespace].pool;

        // The list has the newest entry first, so the pool stays in version order.
        for (version, key) in read_victims(adoption.entries) {
            if let Some(slot) = self.entries.find(key)
                && is_unmoved(&self.entries[slot], version)
            {
                self.move_to_front(slot, pool);
            }
        }

        // Lower the threshold. At 0, the adoption is complete.
        self.save_namespace(namespace);
        let namespace = self.namespaces.row_mut(namespace);
        namespace.pooled_above = namespace.pooled_above.min(adoption.above);
        namespace.adopts = namespace.pooled_above > 0;
        self.pools[pool].adopts = namespace.adopts;
    }

    /// Moves an entry from the common pool to the oldest position in `pool`.
    fn move_to_front(&mut self, slot: u32, pool: usize) {
        // Skip `save_entry_for_snapshot`: only `pool` and `rank` change here, and snapshots store
        // neither.
        let entry = &mut self.entries.rows_mut()[slot];
        assert!(usize::from(entry.pool) == COMMON && pool != COMMON, "it leaves the common pool");
        self.pools[COMMON].leave(slot, entry);

        let to = &mut self.pools[pool];
        let cost = to.charge(entry);
        to.tolerated += cost;
        entry.pool = u8::try_from(pool).expect("namespaces are few");
        entry.rank = to.by_version.push_first(slot);
    }
}

/// True if an entry is still in the common pool, and still has this version.
fn is_unmoved(entry: &CacheEntry, version: u64) -> bool {
    entry.version == version && usize::from(entry.pool) == COMMON
}
