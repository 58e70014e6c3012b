//! The in-memory log. Entries are stored back to back in pooled chunks, in their wire and disk
//! format.
//!
//! ```text
//!  base            first                        last
//!   |  (index,term)  |                            |
//!   v                v                            v
//!  [ gone           ][ chunk 7      ][ chunk 8      ][ chunk 9 ..... free ]
//! ```
//!
//! `locations` maps each index to a chunk and an offset, so finding an entry takes one lookup. A
//! range of entries within one chunk is a single slice, which is copied unchanged into messages and
//! WAL records. Applied entries are dropped from the front and their chunks are reused, so the
//! steady state allocates nothing.
//!
//! # Invariants
//!
//! - Indexes are consecutive, and terms never decrease. The *base* is the entry just before the
//!   first one in memory.
//! - An entry never straddles two chunks. One larger than a chunk gets a chunk of its own.
//! - Only the last entry can be *open*: it may still grow, and has no checksum. It is sealed before
//!   it is sent or stored.
//! - The configurations are those of the entries in memory, and the one in effect at the base.

use super::configuration::{Configuration, Configurations};
use crate::entry::{self, ENTRY_HEADER_BYTES, Entry, EntryHeader, kind};
use crate::ids::{Index, Term};
use crate::limits::RUN_BODY_BYTES_MAX;
use crate::time::Elapsed;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// The size of a chunk, in bytes.
pub const CHUNK_BYTES: usize = 1 << 20;
/// The maximum number of empty chunks kept for reuse.
const CHUNKS_SPARE_MAX: usize = 1;
/// A chunk is worth shrinking once this fraction of the chunk size is wasted.
const WASTE_DIVISOR: usize = 16;

/// The in-memory part of a group's log.
#[cfg_attr(test, derive(Clone))]
pub struct Log {
    chunk_bytes: usize,
    chunks: VecDeque<Chunk>,
    /// The number of the chunk at the front. Numbers rise by one and wrap around.
    chunk_first: u32,
    locations: VecDeque<Location>,
    base: Mark,
    last: Mark,
    /// The cumulative size of all entries before the first one in memory, in bytes. `bytes_to_last`
    /// is the cumulative size up to the last entry, so their difference is the size of the entries
    /// in memory.
    bytes_to_base: u64,
    bytes_to_last: u64,
    /// The offset of the open entry in the last chunk.
    open_at: Option<usize>,
    /// The index of the last request that was too large for a run.
    last_large_request: Index,
    spare: Vec<Vec<u8>>,
    configurations: Configurations,
}

#[cfg_attr(test, derive(Clone))]
struct Chunk {
    bytes: Vec<u8>,
    limit: usize,
    /// True if the buffer has held other entries, so that its unused end may be resident.
    is_reused: bool,
}

impl Chunk {
    /// The memory that holds no entry, in bytes, if the first `dropped` bytes are not needed.
    fn wasted_bytes(&self, dropped: usize) -> usize {
        let unused = if self.is_reused { self.limit - self.bytes.len() } else { 0 };
        dropped + unused
    }

    /// Moves the entries after the first `dropped` bytes to a new buffer with the same free room.
    fn move_entries(&mut self, dropped: usize) {
        let limit = self.limit - dropped;
        let mut bytes = Vec::with_capacity(limit);
        bytes.extend_from_slice(&self.bytes[dropped..]);
        *self = Chunk { bytes, limit, is_reused: false };
    }
}

#[derive(Clone, Copy)]
struct Location {
    /// The cumulative size of all earlier entries, including dropped ones, in bytes.
    begin: u64,
    chunk: u32,
    offset: u32,
}

/// An entry's metadata, which is kept even if the entry is dropped from memory.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Mark {
    index: Index,
    term: Term,
    time: Elapsed,
}

impl Default for Mark {
    fn default() -> Mark {
        Mark { index: Index::ZERO, term: Term::ZERO, time: Elapsed::ZERO }
    }
}

impl Default for Log {
    fn default() -> Log {
        Log::new(CHUNK_BYTES)
    }
}

impl Log {
    /// Creates an empty log that stores its entries in chunks of `chunk_bytes` bytes.
    pub(super) fn new(chunk_bytes: usize) -> Log {
        Log {
            chunk_bytes,
            chunks: VecDeque::new(),
            chunk_first: 0,
            locations: VecDeque::new(),
            base: Mark::default(),
            last: Mark::default(),
            bytes_to_base: 0,
            bytes_to_last: 0,
            open_at: None,
            last_large_request: Index::ZERO,
            spare: Vec::new(),
            configurations: Configurations::new(),
        }
    }

    /// The index of the first entry in memory. If no entry is in memory, this is the log's last
    /// index plus one.
    pub fn first_index(&self) -> Index {
        self.base.index.next()
    }

    /// The index of the last entry.
    pub fn last_index(&self) -> Index {
        self.last.index
    }

    /// The term of the last entry.
    pub fn last_term(&self) -> Term {
        self.last.term
    }

    /// The group clock's time in the last entry. After a snapshot is restored, that entry is not in
    /// the log, so the caller supplies its time through
    /// [`Raft::raise_time`](super::Raft::raise_time).
    pub fn last_time(&self) -> Elapsed {
        self.last.time
    }

    /// The newest configuration, committed or not.
    pub fn configuration(&self) -> &Configuration {
        &self.configurations.newest().configuration
    }

    /// The index of the entry that set [`Log::configuration`], or of a snapshot that includes that
    /// entry.
    pub fn configuration_index(&self) -> Index {
        self.configurations.newest().index
    }

    /// Returns the configuration in effect at `index`. The entry at `index` must be in memory, or
    /// directly precede the first entry in memory.
    pub fn configuration_at(&self, index: Index) -> &Configuration {
        &self.configurations.at(index).configuration
    }

    /// The configuration that preceded [`Log::configuration`].
    pub(super) fn configuration_before(&self) -> &Configuration {
        self.configurations.before_newest()
    }

    /// Sets the configuration in effect before the log's first entry. Does nothing if that
    /// configuration is already known.
    pub(super) fn init_configuration(&mut self, configuration: Configuration) {
        self.configurations.init_base(self.base.index, configuration);
    }

    /// The entry at `index`, if it is in memory.
    #[inline(always)]
    pub fn entry(&self, index: Index) -> Option<Entry<'_>> {
        let place = self.place(index)?;
        let bytes = &self.chunk(place.chunk).bytes[place.offset as usize..];
        Some(entry::read_unchecked(bytes).expect("the log holds whole entries"))
    }

    /// Returns the term of the entry at `index`. It is known only for the entries in memory and the
    /// entry just before them.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if index == self.last.index {
            return Some(self.last.term);
        }
        self.entry(index).map(|e| e.header.term)
    }

    /// The bytes of the entries from `first` to `last`. They must lie in one of the log's buffers,
    /// or chunks (see [`Log::run_end`]). Every range in an [`Output`](super::Output) meets that
    /// condition.
    pub fn bytes(&self, first: Index, last: Index) -> &[u8] {
        let place_of = |index| match self.place(index) {
            Some(place) => place,
            None => panic!("entries {first} to {last} are not in memory"),
        };
        let a = place_of(first);
        let b = place_of(last);
        assert!(first <= last, "a range has an entry");
        assert!(last < self.last.index || self.open_at.is_none(), "the entries are sealed");
        assert_eq!(a.chunk, b.chunk, "a range lies in one chunk");

        let length = usize::try_from(self.end(last) - a.begin).expect("a range fits a chunk");
        let start = a.offset as usize;
        &self.chunk(a.chunk).bytes[start..start + length]
    }

    /// Returns the last index of the longest range of entries from `first` that can be read as one
    /// slice, because it lies in one buffer (chunk). The range is also limited by `last` and
    /// `bytes_max`, but always has at least one entry.
    pub fn run_end(&self, first: Index, last: Index, bytes_max: usize) -> Index {
        let start = self.place(first).expect("a range begins in memory");
        assert!(first <= last && last <= self.last.index, "a range ends in memory");

        let fits = |index: Index| {
            self.place(index).is_some_and(|p| p.chunk == start.chunk)
                && self.end(index) - start.begin <= bytes_max as u64
        };
        if fits(last) {
            return last;
        }

        // Binary search: the range that ends at `low` fits, and the range that ends at `high` does
        // not.
        let mut low = first.0;
        let mut high = last.0;
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            if fits(Index(middle)) { low = middle } else { high = middle }
        }
        Index(low)
    }

    /// The size of the in-memory entries after `after`, in bytes.
    pub fn bytes_after(&self, after: Index) -> u64 {
        if after < self.base.index {
            return self.bytes_to_last - self.bytes_to_base;
        }
        self.bytes_to_last - self.end(after.min(self.last.index))
    }

    /// The size of the in-memory entries after `after` and up to `upto`, in bytes.
    pub fn bytes_between(&self, after: Index, upto: Index) -> u64 {
        self.bytes_after(after).saturating_sub(self.bytes_after(upto))
    }

    /// Returns the highest index up to which entries can be dropped while at least `bytes` bytes
    /// stay in memory. If the log is smaller than `bytes`, returns the index before its first
    /// entry.
    pub(super) fn kept_from(&self, bytes: usize) -> Index {
        let keep = self.bytes_to_last.saturating_sub(bytes as u64);
        let count = self.locations.partition_point(|p| p.begin <= keep);
        // The first `count` entries in memory begin at or before byte `keep`. Keep the last of
        // them, because it may extend past `keep`.
        Index(self.base.index.0 + (count as u64).saturating_sub(1))
    }

    /// True if a large request was appended after `index`.
    pub(super) fn has_large_after(&self, index: Index) -> bool {
        self.last_large_request > index
    }

    /// Exposes `append` to `cargo bench`.
    #[cfg(feature = "simulator")]
    pub fn append_one(&mut self, header: &EntryHeader, payload: &[u8]) {
        self.append(header, payload);
    }

    /// Exposes `drop_to` to `cargo bench`.
    #[cfg(feature = "simulator")]
    pub fn drop_upto(&mut self, upto: Index) {
        self.drop_to(upto);
    }

    /// The last index up to `index` whose term is at most `term`. Returns `None` if the result
    /// would lie before `self.base`, the oldest entry whose term is still known.
    pub(super) fn last_with_term_at_most(&self, index: Index, term: Term) -> Option<Index> {
        let index = index.min(self.last.index);
        if index < self.base.index || self.base.term > term {
            return None;
        }

        // Terms never decrease. The term at `low` is at most `term`; `high` has a higher term or is
        // past `index`.
        let mut low = self.base.index.0;
        let mut high = index.0 + 1;
        while high - low > 1 {
            let middle = low + (high - low) / 2;
            let at = self.term_at(Index(middle)).expect("the range is in memory");
            if at <= term { low = middle } else { high = middle }
        }
        Some(Index(low))
    }

    #[inline(always)]
    pub(super) fn append(&mut self, header: &EntryHeader, payload: &[u8]) {
        self.append_open(header, payload, 0);
        self.seal();
    }

    /// Appends an open entry, which has room to grow by at least `spare` bytes.
    #[inline(always)]
    pub(super) fn append_open(&mut self, header: &EntryHeader, payload: &[u8], spare: usize) {
        self.seal();
        assert_eq!(header.index, self.last.index.next(), "the log has no gap");
        assert!(header.term >= self.last.term, "terms never fall");

        let length = ENTRY_HEADER_BYTES + payload.len();
        self.make_room(length + spare);

        let number = self.chunk_last();
        let chunk = self.chunks.back_mut().expect("room was made");
        let offset = chunk.bytes.len();
        entry::write_unsealed(header, payload, &mut chunk.bytes);
        assert_eq!(chunk.bytes.len(), offset + length, "an entry is its header and payload");

        self.index_entry(number, offset, header, payload, length);
        self.open_at = Some(offset);
    }

    /// True if the last entry is open.
    #[inline]
    pub(super) fn is_open(&self) -> bool {
        self.open_at.is_some()
    }

    /// The bytes by which the open entry can grow without exceeding `bytes_max`; 0 if no entry is
    /// open.
    #[inline]
    pub(super) fn open_room(&self, bytes_max: usize) -> usize {
        let Some(at) = self.open_at else { return 0 };
        let Some(chunk) = self.chunks.back() else { return 0 };
        chunk.limit.min(at + bytes_max).saturating_sub(chunk.bytes.len())
    }

    /// Lets `write` append to the open entry's payload.
    #[inline(always)]
    pub(super) fn grow(&mut self, write: impl FnOnce(&mut Vec<u8>)) -> usize {
        let (at, chunk) = self.open_at.zip(self.chunks.back_mut()).expect("an entry is open");
        let before = chunk.bytes.len();
        write(&mut chunk.bytes);
        assert!(chunk.bytes.len() <= chunk.limit, "the caller has checked for room");

        entry::set_length(&mut chunk.bytes[at..]);
        let added = chunk.bytes.len() - before;
        self.bytes_to_last += added as u64;
        added
    }

    /// Seals the open entry, if there is one.
    #[inline]
    pub(super) fn seal(&mut self) {
        if let Some(at) = self.open_at.take() {
            entry::seal(&mut self.chunks.back_mut().expect("an entry is open").bytes[at..]);
        }
    }

    /// Appends encoded entries. They must already be verified, and must directly follow the log's
    /// last entry.
    pub(super) fn extend(&mut self, mut entries: &[u8]) {
        assert!(self.open_at.is_none(), "only a leader has an open entry");

        // Each round copies as many entries as fit into the last chunk, as one slice.
        while !entries.is_empty() {
            let first = entry::read_unchecked(entries).expect("the entries were verified");
            self.make_room(first.bytes.len());
            let taken = self.index_fitting_entries(first, entries);

            let chunk = self.chunks.back_mut().expect("room was made");
            chunk.bytes.extend_from_slice(&entries[..taken]);
            entries = &entries[taken..];
        }
    }

    /// Indexes as many of `entries` as fit into the last chunk, at the offsets to which the caller
    /// then copies them. Returns their length in bytes. `first` is the first of `entries`, already
    /// decoded, and must fit.
    #[inline(always)]
    fn index_fitting_entries<'a>(&mut self, first: Entry<'a>, entries: &'a [u8]) -> usize {
        let chunk_number = self.chunk_last();
        let chunk = self.chunks.back().expect("room was made");
        let start = chunk.bytes.len();
        let room = chunk.limit - start;

        let mut next = first;
        let mut taken = 0;
        loop {
            assert_eq!(next.header.index, self.last.index.next(), "the log has no gap");
            assert!(next.header.term >= self.last.term, "terms never fall");
            let length = next.bytes.len();
            self.index_entry(chunk_number, start + taken, &next.header, next.payload, length);
            taken += length;

            // Continue only if there is another entry, and it fits too.
            if taken == entries.len() {
                return taken;
            }
            next = entry::read_unchecked(&entries[taken..]).expect("the entries were verified");
            if taken + next.bytes.len() > room {
                return taken;
            }
        }
    }

    /// Removes the entries at and after `from`.
    pub(super) fn truncate(&mut self, from: Index) {
        assert!(from > self.base.index, "only entries in memory are truncated");
        let Some(place) = self.place(from) else { return };

        self.last = self.mark(from.prev());
        self.bytes_to_last = place.begin;
        self.open_at = None;
        self.configurations.truncate(from);
        self.locations.truncate(self.slot(from));

        while self.chunk_last() != place.chunk {
            let chunk = self.chunks.pop_back().expect("the entry's chunk is there");
            self.recycle(chunk);
        }
        let chunk = self.chunks.back_mut().expect("the entry's chunk is there");
        chunk.bytes.truncate(place.offset as usize);
    }

    /// Drops the entries up to `upto` from memory.
    pub(super) fn drop_to(&mut self, upto: Index) {
        assert!(upto <= self.last.index, "only what is there can be dropped");
        if upto <= self.base.index {
            return;
        }

        // The entry at `upto` becomes the base. Change `base` last, because entries are found by
        // their distance from it.
        let new_base = self.mark(upto);
        self.bytes_to_base = self.end(upto);
        self.locations.drain(..=self.slot(upto));
        self.base = new_base;
        self.configurations.drop_to(upto);

        self.recycle_dropped_chunks();
    }

    /// Recycles the chunks at the front whose entries have all been dropped.
    fn recycle_dropped_chunks(&mut self) {
        if let Some(first_needed) = self.locations.front().map(|place| place.chunk) {
            while self.chunk_first != first_needed {
                self.recycle_first_chunk();
            }
        } else {
            // No entry is left. Keep only the last chunk, and reuse it in place unless it is large.
            let is_usual = self.chunks.back().is_some_and(|it| it.limit == self.chunk_bytes);
            while self.chunks.len() > usize::from(is_usual) {
                self.recycle_first_chunk();
            }
            if let Some(last) = self.chunks.back_mut() {
                last.is_reused |= !last.bytes.is_empty();
                last.bytes.clear();
            }
        }
    }

    /// Removes the chunk at the front, and keeps its memory for reuse if that is worthwhile.
    fn recycle_first_chunk(&mut self) {
        let chunk = self.chunks.pop_front().expect("a chunk is there");
        self.chunk_first = self.chunk_first.wrapping_add(1);
        self.recycle(chunk);
    }

    /// Frees memory that dropped entries have left behind, and returns its size in bytes. No more
    /// than that is copied.
    pub(super) fn shrink(&mut self) -> usize {
        if self.is_open() {
            return 0;
        }

        self.recycle_dropped_chunks();
        let mut freed = self.spare.drain(..).map(|it| it.capacity()).sum();

        // Only the first chunk can begin with dropped entries.
        let mut dropped = self.locations.front().map_or(0, |first| first.offset);
        for chunk in &mut self.chunks {
            let wasted = chunk.wasted_bytes(dropped as usize);
            let needed = chunk.bytes.len() - dropped as usize;
            if wasted >= needed.max(self.chunk_bytes / WASTE_DIVISOR) {
                chunk.move_entries(dropped as usize);
                freed += wasted;

                let first_chunk = self.chunk_first;
                let moved = self.locations.iter_mut().take_while(|it| it.chunk == first_chunk);
                moved.for_each(|it| it.offset -= dropped);
            }
            dropped = 0;
        }
        freed
    }

    /// Discards all entries. The new base is (`index`, `term`), with `configuration` in effect.
    pub(super) fn reset(&mut self, index: Index, term: Term, configuration: Configuration) {
        let time = self.last.time;
        self.locations.clear();
        while let Some(chunk) = self.chunks.pop_back() {
            self.recycle(chunk);
        }

        self.base = Mark { index, term, time };
        self.last = self.base;
        self.bytes_to_base = self.bytes_to_last;
        self.configurations.reset(index, configuration);
    }

    /// Makes `time` a lower bound for the times of later entries.
    pub(super) fn raise_time(&mut self, time: Elapsed) {
        self.base.time = self.base.time.max(time);
        self.last.time = self.last.time.max(time);
    }

    /// Registers the log's new last entry, which takes `length` bytes at `offset` of the chunk with
    /// the number `chunk`. The caller stores the bytes.
    #[inline]
    fn index_entry(
        &mut self,
        chunk: u32,
        offset: usize,
        header: &EntryHeader,
        payload: &[u8],
        length: usize,
    ) {
        if header.kind == kind::MEMBERS {
            let configuration = Configuration::decode(payload).expect("the entry was verified");
            self.configurations.push(header.index, configuration);
        }

        // While the log has recent large requests, more of it stays in memory for followers.
        let is_large_request = payload.len() > RUN_BODY_BYTES_MAX
            && header.kind != kind::RUN
            && !entry::is_internal(header.kind);
        if is_large_request {
            self.last_large_request = header.index;
        }

        let offset = u32::try_from(offset).expect("a chunk is far below 4 GiB");
        self.locations.push_back(Location { begin: self.bytes_to_last, chunk, offset });
        self.bytes_to_last += length as u64;

        let time = header.time.max(self.last.time);
        self.last = Mark { index: header.index, term: header.term, time };
    }

    #[inline]
    fn make_room(&mut self, length: usize) {
        if self.chunks.back().is_none_or(|c| c.limit - c.bytes.len() < length) {
            self.add_chunk(length);
        }
    }

    #[cold]
    fn add_chunk(&mut self, length: usize) {
        let limit = self.chunk_bytes.max(length);
        let spare = if limit == self.chunk_bytes { self.spare.pop() } else { None };
        let is_reused = spare.is_some();
        let bytes = spare.unwrap_or_else(|| Vec::with_capacity(limit));
        self.chunks.push_back(Chunk { bytes, limit, is_reused });
    }

    fn recycle(&mut self, mut chunk: Chunk) {
        if chunk.limit == self.chunk_bytes && self.spare.len() < CHUNKS_SPARE_MAX {
            chunk.bytes.clear();
            self.spare.push(chunk.bytes);
        }
    }

    fn mark(&self, index: Index) -> Mark {
        if index == self.base.index {
            return self.base;
        }
        if index == self.last.index {
            return self.last;
        }
        let header = self.entry(index).expect("the entry is in memory").header;
        Mark { index, term: header.term, time: header.time.max(self.base.time) }
    }

    fn slot(&self, index: Index) -> usize {
        usize::try_from(index.0 - self.base.index.0 - 1).expect("a log fits in memory")
    }

    #[inline]
    fn place(&self, index: Index) -> Option<Location> {
        if index <= self.base.index || index > self.last.index {
            return None;
        }
        self.locations.get(self.slot(index)).copied()
    }

    /// The cumulative size of all entries up to and including `index`, in bytes.
    fn end(&self, index: Index) -> u64 {
        if index == self.base.index {
            return self.bytes_to_base;
        }
        self.place(index.next()).map_or(self.bytes_to_last, |p| p.begin)
    }

    #[inline]
    fn chunk(&self, number: u32) -> &Chunk {
        &self.chunks[number.wrapping_sub(self.chunk_first) as usize]
    }

    fn chunk_last(&self) -> u32 {
        let count = u32::try_from(self.chunks.len()).expect("a log fits in memory");
        self.chunk_first.wrapping_add(count).wrapping_sub(1)
    }
}
