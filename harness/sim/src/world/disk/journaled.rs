//! Batches that are durable in the node's journal, but not yet in their segment.

use super::{Disk, PAGE};
use engine::ids::Position;
use engine::wal::high_water_mark::{self, HighWaterMark};
use engine::wal::journal::{self, Missing};

/// A page of a segment that was written, but not synced.
#[derive(Clone)]
pub(super) struct UnsyncedPage {
    pub slot: u32,
    offset: usize,
    /// The page's contents before the write.
    previous: Vec<u8>,
}

impl Disk {
    /// Completes the write in progress without a sync of its segment. Returns its position.
    pub fn finish_journaled_write(&mut self, bytes: &[u8]) -> Position {
        let write = self.writing.expect("a write was under way");
        let segment = &self.segments[&write.slot];
        for offset in (write.offset as usize..).step_by(PAGE).take(bytes.len() / PAGE) {
            let previous = segment[offset..offset + PAGE].to_vec();
            self.unsynced.push(UnsyncedPage { slot: write.slot, offset, previous });
        }
        self.store_write(bytes).position
    }

    /// Reverts the unsynced pages in `bytes`, a copy of the start of a segment. The server has not
    /// written those to the file.
    pub(super) fn hide_unsynced_pages(&self, slot: u32, bytes: &mut [u8]) {
        for page in self.unsynced.iter().rev().filter(|page| page.slot == slot) {
            if let Some(copy) = bytes.get_mut(page.offset..page.offset + PAGE) {
                copy.copy_from_slice(&page.previous);
            }
        }
    }

    /// Reverts a random subset of the unsynced pages, as a power failure does.
    pub(super) fn lose_unsynced_pages(&mut self) {
        while let Some(UnsyncedPage { slot, offset, previous }) = self.unsynced.pop() {
            if self.rng.bool() {
                let segment = self.segments.get_mut(&slot).expect("the segment was written");
                segment[offset..offset + PAGE].copy_from_slice(&previous);
            }
        }
    }

    /// Completes the segments from the node's journal, as the server does before it opens the WAL
    /// of `engine`. It runs at the crash, so that later faults damage the completed segments. The
    /// WAL's own tests damage the journal.
    pub fn replay_journal(&mut self, file: Option<&[u8]>, engine: u32) {
        let Ok(Some(mark)) = high_water_mark::read(self.copies()) else { return };
        let Some(batches) = journal::read(file.unwrap_or_default(), engine, mark) else { return };

        for (slot, segment) in &mut self.segments {
            let Some(missing) = journal::missing_from(&batches, *slot, segment) else { return };
            for Missing { offset, pages } in missing {
                segment[offset..offset + pages.len()].copy_from_slice(&pages);
            }
        }

        let replayed = HighWaterMark { journal: None, ..mark };
        self.high_water_copies.fill(Some(replayed.to_bytes().to_vec()));
    }
}
