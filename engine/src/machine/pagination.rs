//! Cursors for lists that are read page by page.
//!
//! A list visits rows in the order of their slots (their indices in the table), and a cursor
//! contains the next slot. A row never changes its slot, so a row that exists throughout the
//! listing appears exactly once. Slots differ between replicas. A cursor therefore also identifies
//! the period of leadership (the *tenure*) in which it was issued, and the listing restarts after a
//! leader change.

use alloc::vec::Vec;
use core::ops::Range;

/// The cursor that a list's last page returns.
pub(super) const NO_NEXT_PAGE: u64 = 0;

/// The limits of one page: slots inspected, rows returned, and bytes. The last row may exceed the
/// byte limit.
pub(super) struct PageLimits {
    pub(super) slots: u32,
    pub(super) rows: u32,
    pub(super) bytes: usize,
}

/// One page of a list.
pub(super) struct ListPage {
    /// The cursor of the next page, or [`NO_NEXT_PAGE`].
    pub(super) cursor: u64,
    /// 1 if the list restarted from the beginning, because leadership changed after the cursor was
    /// issued; otherwise 0.
    pub(super) restarted: u8,
    pub(super) rows: Vec<u8>,
}

impl ListPage {
    /// Reads the page at `cursor` from a table with `slots` slots. `write` appends a slot's row if
    /// the row belongs in the list. `tenure` identifies the current period of leadership.
    pub(super) fn read(
        cursor: u64,
        tenure: u64,
        slots: u32,
        limits: &PageLimits,
        mut write: impl FnMut(u32, &mut Vec<u8>),
    ) -> ListPage {
        assert!(limits.rows > 0, "the request was validated");

        // A cursor from another tenure names no valid slot, so the list restarts.
        let start = slot_of(cursor, tenure);
        let restarted = u8::from(start.is_none());
        let mut slot = start.unwrap_or(0);
        let end = slots.min(slot.saturating_add(limits.slots));

        let mut rows = Vec::new();
        let mut rows_left = limits.rows;
        while slot < end && rows_left > 0 && rows.len() < limits.bytes {
            let length_before = rows.len();
            write(slot, &mut rows);
            if rows.len() > length_before {
                rows_left -= 1;
            }
            slot += 1;
        }

        assert!(slot > 0 || slots == 0, "a page makes progress");
        let cursor = if slot < slots { cursor_at(slot, tenure) } else { NO_NEXT_PAGE };
        ListPage { cursor, restarted, rows }
    }
}

/// The slots that a page has visited, from its cursor and the `next` one. The table has `slots`
/// slots.
pub(super) fn slots_between(cursor: u64, next: u64, slots: u32) -> Range<u32> {
    let end = if next == NO_NEXT_PAGE { slots } else { next as u32 };
    cursor as u32..end
}

/// Encodes a cursor, with the tenure in its high half and the slot in its low half.
fn cursor_at(slot: u32, tenure: u64) -> u64 {
    (tenure << 32) | u64::from(slot)
}

/// Decodes a cursor into the slot at which its page starts. Returns `None` if leadership changed
/// after the cursor was issued, because the earlier leader may have stored the rows in different
/// slots.
fn slot_of(cursor: u64, tenure: u64) -> Option<u32> {
    let slot = u32::try_from(cursor & 0xffff_ffff).expect("32 bits are a u32");
    let same = cursor >> 32 == tenure & 0xffff_ffff;
    (cursor == 0 || same).then_some(slot)
}
