//! A copy-on-write iteration over a table as it was at one moment, while the table keeps changing.
//! It lets a snapshot be written in small steps between log entries.
//!
//! A walk *owes* the snapshot every row that existed when the walk began, until it has yielded that
//! row. Before an owed row changes, the row is encoded and the bytes are saved. Rows that are
//! inserted later are not owed. So a write copies only the row that it changes, and each row is
//! copied at most once.
//!
//! # Invariants
//!
//! - Rows come one at a time, by slot. The cost of a step depends neither on the number of rows nor
//!   on their keys.
//! - A slot that the walk has not reached yet is marked in `Walk::excluded` once its row was saved
//!   or newly inserted.
//! - Only rows that were not yet emitted are saved, so the saved bytes never exceed the size of the
//!   snapshot itself.

use super::slab::Slots;
use super::slice::Slice;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The number of words in one 4 KiB page of the bitmap.
const PAGE_WORDS: usize = 512;
const PAGE_SLOTS: usize = 64 * PAGE_WORDS;
/// The maximum number of slots that one step of the walk skips.
const SKIPPED_MAX: usize = 64;
type Page = [u64; PAGE_WORDS];

/// An incremental scan of a table as it was when the scan began: its position, and copies of rows
/// that changed before being visited.
pub(in crate::machine) struct Walk {
    /// The number of slots when the walk began.
    slots: usize,
    /// The next slot to visit.
    at: usize,
    /// A bitmap of the slots whose current row the walk must not yield, because the row was
    /// inserted after the walk began, or its original is in `saved`. The bitmap's pages are
    /// allocated lazily, so that a walk over millions of rows starts at once.
    excluded: Vec<Option<Box<Page>>>,
    /// The encoded rows that were saved before they changed, by slot.
    saved: BTreeMap<u32, Box<[u8]>>,
    /// The slot of the last yielded row, if that row is only partly written to the snapshot.
    pub(in crate::machine) open: Option<u32>,
}

/// A table row that a snapshot walk yields.
pub(in crate::machine) struct Owed {
    pub(in crate::machine) slot: u32,
    /// The row's saved bytes, or `None` if it is unchanged since the walk began.
    pub(in crate::machine) saved: Option<Box<[u8]>>,
}

/// The result of one step of a walk.
pub(in crate::machine) enum WalkStep {
    Row(Owed),
    /// This many slots were skipped, because none had a row to yield.
    Skipped(usize),
    End,
}

impl Walk {
    /// Begins a walk over a table that has used `slots` slots.
    pub(in crate::machine) fn new(slots: usize) -> Walk {
        let excluded = (0..slots.div_ceil(PAGE_SLOTS)).map(|_| None).collect();
        Walk { slots, at: 0, excluded, saved: BTreeMap::new(), open: None }
    }

    /// True if the walk still needs the current content of the row at `slot`, or of part of it.
    #[cold]
    pub(in crate::machine) fn is_needed_by_snapshot(&self, slot: u32) -> bool {
        let at = slot as usize;
        let ahead = at >= self.at && at < self.slots;
        (ahead && !self.is_excluded(at)) || self.open == Some(slot)
    }

    fn is_excluded(&self, at: usize) -> bool {
        self.excluded[at / PAGE_SLOTS]
            .as_ref()
            .is_some_and(|page| page[at % PAGE_SLOTS / 64] & (1 << (at % 64)) != 0)
    }

    /// Excludes the current content of `slot` from the walk.
    pub(in crate::machine) fn exclude(&mut self, slot: u32) {
        let at = slot as usize;
        if at < self.slots {
            let page = &mut self.excluded[at / PAGE_SLOTS];
            let page = page.get_or_insert_with(|| Box::new([0; PAGE_WORDS]));
            page[at % PAGE_SLOTS / 64] |= 1 << (at % 64);
        }
    }

    /// Saves the encoded form of a row that the walk still needs.
    pub(in crate::machine) fn save(&mut self, slot: u32, bytes: Vec<u8>) {
        assert!(self.is_needed_by_snapshot(slot), "a row is saved once");
        self.exclude(slot);
        self.saved.insert(slot, bytes.into_boxed_slice());
    }

    /// Advances to the next row, skipping at most [`SKIPPED_MAX`] slots.
    pub(in crate::machine) fn next(&mut self, rows: &impl Slots) -> WalkStep {
        let from = self.at;
        while self.at < self.slots && self.at - from < SKIPPED_MAX {
            let at = self.at;
            let slot = u32::try_from(at).expect("slots are numbered by 32 bits");
            self.at += 1;

            // An excluded slot has a row to yield only if its original was saved.
            let excluded = self.is_excluded(at);
            let saved = if excluded { self.saved.remove(&slot) } else { None };
            let is_owed = saved.is_some() || (!excluded && rows.get(slot).is_some());
            if is_owed {
                return WalkStep::Row(Owed { slot, saved });
            }
        }

        match self.at - from {
            0 => WalkStep::End,
            skipped => WalkStep::Skipped(skipped),
        }
    }

    /// Frees as many saved rows as the work budget `slice` allows. Returns true once none is left.
    pub(in crate::machine) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        while let Some((_, bytes)) = self.saved.pop_first() {
            slice.spend_freed(bytes.len());
            let has_budget = slice.spend(1, 0);
            if !has_budget {
                return false;
            }
        }
        true
    }
}
