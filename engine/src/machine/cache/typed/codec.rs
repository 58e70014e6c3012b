//! The rows of a collection in a snapshot. They follow the row of its entry, and the snapshot's
//! head does not count them.
//!
//! ```text
//! the end of the entry's row:  the collection's head | its number of elements u64
//! each further row:            the entry's version u64 | the first rank u64 | elements
//! ```
//!
//! The elements of a row depend only on the collection's content, so the rows are the same on all
//! replicas. A snapshot keeps a copy of each collection that changes before it is written. That
//! takes constant time, and memory only for the nodes that change.

use crate::machine::cache::Cache;
use crate::machine::codec::{Corrupt, Part, RowReader, begin_row, end_row};
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use keyspace::Collection;
use wire::bytes::{Put, Reader, u64_at};

/// The number of elements, and their size in bytes, after which a row ends.
const ROW_COUNT_MAX: usize = 32;
const ROW_BYTES_MAX: usize = 16 << 10;

/// The collections that a snapshot is writing or loading. Not replicated.
#[derive(Default)]
pub(in crate::machine::cache) struct InTransit {
    /// The collections of the entries that have changed before they were written, by slot.
    saved: BTreeMap<u32, Collection>,
    writing: Option<Writing>,
    /// The slot of the entry whose elements are being loaded, and their total number.
    loading: Option<(u32, u64)>,
}

/// A collection whose rows are being written.
pub(in crate::machine::cache) struct Writing {
    version: u64,
    collection: Collection,
    next_rank: usize,
}

impl Writing {
    pub fn new(version: u64, collection: Collection) -> Writing {
        Writing { version, collection, next_rank: 0 }
    }

    /// Appends the next row. Returns false if none was left.
    pub fn put_next(&mut self, out: &mut Vec<u8>) -> bool {
        let ranks = self.next_rank..self.collection.len().min(self.next_rank + ROW_COUNT_MAX);
        if ranks.is_empty() {
            return false;
        }

        let at = begin_row(out);
        out.put_u64(self.version);
        out.put_u64(self.next_rank as u64);
        self.next_rank += self.collection.write_elements(ranks, ROW_BYTES_MAX, out);
        end_row(out, at);
        true
    }
}

/// Appends the end of the row of a collection's entry.
pub(in crate::machine::cache) fn put_head(out: &mut Vec<u8>, collection: &Collection) {
    collection.write_head(out);
    out.put_u64(collection.len() as u64);
}

impl Cache {
    /// Keeps the collection of an entry that is about to change, if it has one.
    pub(in crate::machine::cache) fn save_collection(&mut self, slot: u32) {
        if let Some(collection) = self.collection_at(slot).cloned() {
            self.in_transit.saved.insert(slot, collection);
        }
    }

    /// Begins the rows of the collection that the entry in `slot` had when the snapshot began, if
    /// any. `saved_row` is the entry's row if it has changed since.
    #[inline]
    pub(in crate::machine::cache) fn begin_elements(
        &mut self,
        slot: u32,
        saved_row: Option<&[u8]>,
    ) {
        self.in_transit.writing = match saved_row {
            Some(row) => {
                self.in_transit.saved.remove(&slot).map(|it| Writing::new(u64_at(row, 0), it))
            }
            None => {
                let collection = self.collection_at(slot).cloned();
                collection.map(|it| Writing::new(self.entries[slot].version, it))
            }
        };
    }

    /// Appends the next row of the collection that is being written. Returns false if there is
    /// none.
    #[inline]
    pub(in crate::machine::cache) fn put_elements(&mut self, out: &mut Vec<u8>) -> bool {
        let Some(writing) = &mut self.in_transit.writing else { return false };
        let has_written = writing.put_next(out);
        if let Some(finished) = self.in_transit.writing.take_if(|_| !has_written) {
            self.entries.rows_mut().discard(finished.collection);
        }
        has_written
    }

    /// Gives up the collections of a snapshot that will not be finished.
    pub(in crate::machine::cache) fn discard_in_transit(&mut self) {
        let InTransit { saved, writing, .. } = core::mem::take(&mut self.in_transit);
        for collection in saved.into_values().chain(writing.map(|it| it.collection)) {
            self.entries.rows_mut().discard(collection);
        }
    }

    /// Loads the end of the row of the entry in `slot`, which has a collection.
    pub(in crate::machine::cache) fn read_head(
        &mut self,
        slot: u32,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let mut fields = Reader::new(from.take_rest());
        let collection = Collection::read_head(&mut fields).map_err(|_| Corrupt::Malformed)?;
        let count = fields.u64()?;

        *self.entries.rows_mut().collection_mut(slot) = Some(Box::new(collection));
        self.in_transit.loading = Some((slot, count));
        self.check_loaded(slot, count)
    }

    /// Loads a row of elements. Returns `None` if no collection is being loaded.
    #[inline]
    pub(in crate::machine::cache) fn read_elements(
        &mut self,
        from: &mut RowReader<'_>,
    ) -> Result<Option<Part>, Corrupt> {
        let Some((slot, count)) = self.in_transit.loading else { return Ok(None) };
        let is_of_entry = from.u64()? == self.entries[slot].version;
        let collection = self.entries.rows_mut().collection_mut(slot);
        let collection = collection.as_mut().expect("its head was loaded");
        if !is_of_entry || from.u64()? != collection.len() as u64 {
            return Err(Corrupt::Malformed);
        }

        collection.load_elements(from.take_rest()).map_err(|_| Corrupt::Malformed)?;
        self.check_loaded(slot, count).map(Some)
    }

    /// Ends the loading of a collection once it has `count` elements.
    fn check_loaded(&mut self, slot: u32, count: u64) -> Result<Part, Corrupt> {
        let collection = self.collection_at(slot).expect("its head was loaded");
        if (collection.len() as u64) < count {
            return Ok(Part::Continued);
        }

        let is_whole = collection.cost() == self.entries[slot].collection_cost();
        self.in_transit.loading = None;
        if is_whole { Ok(Part::Last) } else { Err(Corrupt::Malformed) }
    }
}
