//! Entries that have a [collection](keyspace::Collection) in place of a string. Only steps can read
//! or change one. For TTLs, eviction, watches and splits it is an entry like any other.
//!
//! | module | job |
//! |---|---|
//! | `codec` | writes and loads a collection in slices |
//! | `overdraft` | lets consumers go on in a full database |
//! | `pace` | bounds the time that large operations take from other work |

pub(super) mod codec;
pub(super) mod overdraft;
pub(super) mod pace;

use super::entry::cost::Charge;
use super::entry::typed::value_for;
use super::{Cache, KEEP_NO_OLD_BYTES, Lookup};
use crate::machine::collections::slice::Slice;
use crate::machine::sessions::SessionRegistry;
use crate::time::Elapsed;
use keyspace::Collection;

/// The ratio by which freeing a collection is cheaper than copying it.
const FREED_PER_COPIED_BYTE: usize = 8;

impl Cache {
    /// The collection of the entry in `slot`, if it has one.
    #[inline]
    pub(super) fn collection_at(&self, slot: u32) -> Option<&Collection> {
        self.entries.rows().collection(slot)
    }

    /// True if `found` is the slot of an entry that has a collection.
    #[inline]
    pub(super) fn has_collection(&self, found: Option<u32>) -> bool {
        found.is_some_and(|slot| self.entries[slot].has_collection())
    }

    /// Overwrites or creates an entry with a collection.
    #[inline(never)]
    pub(super) fn write_collection(
        &mut self,
        registry: &mut SessionRegistry,
        lookup: Lookup<'_>,
        header: &[u8],
        collection: &Collection,
        deadline: Elapsed,
    ) {
        let value = &value_for(header, collection);
        self.write_entry(registry, lookup, KEEP_NO_OLD_BYTES, value, deadline, Some(collection));
    }

    /// The bytes by which an entry's cost changes if it gets a collection, not counting a timer.
    pub(super) fn growth_with(&self, lookup: Lookup<'_>, header: &[u8], new: &Collection) -> i64 {
        let length = lookup.key.len() + header.len() + size_of::<u64>();
        self.growth_to(lookup.found, length, new.cost())
    }

    /// The bytes by which an entry's cost changes, not counting a timer, if its key and value get
    /// this `length`, and its collection this cost.
    pub(super) fn growth_to(&self, found: Option<u32>, length: usize, collection_cost: u64) -> i64 {
        let entry = found.map(|slot| &self.entries[slot]);
        let charge = entry.map_or(Charge::FLAT, |it| it.charge.without_collection());

        let before = entry.map_or(0, |it| charge.cost(it.length(), false) + it.collection_cost());
        let after = charge.after_write(length).cost(length, false) + collection_cost;
        after.cast_signed() - before.cast_signed()
    }

    /// True if removed collections are not freed yet.
    #[inline]
    pub(in crate::machine) fn has_garbage(&self) -> bool {
        self.entries.rows().has_garbage()
    }

    /// Frees as much of them as the work budget `slice` allows.
    pub(in crate::machine) fn free_garbage(&mut self, slice: Slice) {
        self.entries.rows_mut().free_garbage(slice.bytes.saturating_mul(FREED_PER_COPIED_BYTE));
    }
}
