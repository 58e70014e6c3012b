//! The storage of the entries that have a collection.
//!
//! Such an entry's value is its key's header, followed by the collection's cost as a u64. The
//! collection itself is beside the entry's chunk, so that strings pay nothing for it.

use super::{Blocks, CHUNK, CacheEntry};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::vec::Vec;
use keyspace::Collection;
use wire::bytes::{Put, u64_at};

/// The size of the nodes that are freed as soon as a collection is replaced or removed, in bytes.
/// That covers all that a change of a few elements leaves behind.
const FREED_AT_ONCE_BYTES: usize = 64 << 10;

/// The collections of a chunk's entries.
pub(super) type Collections = [Option<Box<Collection>>; CHUNK];

/// The value of an entry with this header and collection.
pub(in crate::machine::cache) fn value_for(header: &[u8], collection: &Collection) -> Vec<u8> {
    let mut value = Vec::with_capacity(header.len() + size_of::<u64>());
    value.put(header);
    value.put_u64(collection.cost());
    value
}

impl CacheEntry {
    #[inline]
    pub(in crate::machine::cache) fn has_collection(&self) -> bool {
        self.charge.has_collection()
    }

    /// The cost of the entry's collection, or 0 if it has none.
    #[inline]
    pub(in crate::machine::cache) fn collection_cost(&self) -> u64 {
        let value = self.value();
        if self.has_collection() { u64_at(value, value.len() - size_of::<u64>()) } else { 0 }
    }

    /// The cost of an entry that has a collection, or a flat charge.
    #[cold]
    pub(super) fn unusual_cost(&self) -> u64 {
        let has_ttl = self.deadline != Elapsed::MAX;
        self.charge.without_collection().cost(self.length(), has_ttl) + self.collection_cost()
    }
}

impl Blocks {
    /// The collection of the entry in `slot`, if it has one.
    #[inline]
    pub(in crate::machine::cache) fn collection(&self, slot: u32) -> Option<&Collection> {
        let all = self.chunks[slot as usize / CHUNK].collections.as_ref()?;
        all[slot as usize % CHUNK].as_deref()
    }

    /// The place of the collection of the entry in `slot`.
    pub(in crate::machine::cache) fn collection_mut(
        &mut self,
        slot: u32,
    ) -> &mut Option<Box<Collection>> {
        let all = &mut self.chunks[slot as usize / CHUNK].collections;
        &mut all.get_or_insert_with(|| Box::new([const { None }; CHUNK]))[slot as usize % CHUNK]
    }

    /// Gives the entry in `slot` a collection, in place of any that it has.
    pub(in crate::machine::cache) fn set_collection(&mut self, slot: u32, new: &Collection) {
        match self.collection_mut(slot) {
            Some(stored) => {
                let old = core::mem::replace(&mut **stored, new.clone());
                self.discard(old);
            }
            none => *none = Some(Box::new(new.clone())),
        }

        // A log that is replayed gets no background work, and must free as much as it allocates.
        if !self.garbage.is_empty() {
            self.garbage.free(new.cost().min(16 * FREED_AT_ONCE_BYTES as u64) as usize);
        }
    }

    #[cold]
    pub(in crate::machine::cache) fn remove_collection(&mut self, slot: u32) {
        // An entry of a snapshot that failed to load may lack it.
        if let Some(old) = self.collection_mut(slot).take() {
            old.discard(&mut self.garbage);
        }
    }

    /// Gives up an earlier state of a collection.
    pub(in crate::machine::cache) fn discard(&mut self, old: Collection) {
        old.discard(&mut self.garbage);
        self.garbage.free(FREED_AT_ONCE_BYTES);
    }

    /// True if removed collections are not freed yet.
    #[inline]
    pub(in crate::machine::cache) fn has_garbage(&self) -> bool {
        !self.garbage.is_empty()
    }

    /// Frees about `bytes` of the removed collections.
    pub(in crate::machine::cache) fn free_garbage(&mut self, bytes: usize) {
        self.garbage.free(bytes);
    }
}
