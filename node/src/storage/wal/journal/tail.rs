//! An engine's batches that are durable in the journal, and not yet written to their segment.
//!
//! They wait here instead of in the page cache, because a write to the page cache blocks while the
//! file system is frozen for a snapshot. The data thread would then serve no reads either.

use super::Limits;
use engine::wal::Write;
use memmap2::MmapMut;
use std::io;

/// The size of the buffer: all that the journal accepts between two syncs, and the batch that it
/// then declines.
const CAPACITY_BYTES: usize = Limits::NODE.unsynced_bytes_max + Limits::NODE.batch_bytes_max;

/// Consecutive batches of one segment, in a page-aligned buffer.
pub(in crate::storage::wal) struct Tail {
    buffer: MmapMut,
    slot: u32,
    /// The offset of the first batch in the segment.
    offset: u64,
    /// The size of the batches, in bytes.
    length: usize,
}

/// Whole pages, and their place on disk.
pub(in crate::storage::wal) struct Pages<'a> {
    pub slot: u32,
    pub offset: u64,
    pub bytes: &'a [u8],
}

impl Tail {
    pub fn new() -> io::Result<Tail> {
        Ok(Tail { buffer: MmapMut::map_anon(CAPACITY_BYTES)?, slot: 0, offset: 0, length: 0 })
    }

    /// Adds a batch. Returns false if it does not fit, or does not directly follow the others.
    pub fn append(&mut self, write: &Write, bytes: &[u8]) -> bool {
        if self.length == 0 {
            self.slot = write.slot;
            self.offset = write.offset;
        }

        let follows = write.slot == self.slot && write.offset == self.offset + self.length as u64;
        let end = self.length + bytes.len();
        if !follows || end > CAPACITY_BYTES {
            return false;
        }

        self.buffer[self.length..end].copy_from_slice(bytes);
        self.length = end;
        true
    }

    /// Removes the batches, if there are any. Their bytes stay in place until the next `append`.
    pub fn take(&mut self) -> Option<Pages<'_>> {
        let length = std::mem::take(&mut self.length);
        let pages = Pages { slot: self.slot, offset: self.offset, bytes: &self.buffer[..length] };
        (length > 0).then_some(pages)
    }
}
