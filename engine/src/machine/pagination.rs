//! Cursors for lists that are read page by page.
//!
//! A list visits rows in slot order. A row keeps its slot for life, so a row that exists throughout is listed exactly once. Slots
//! differ between replicas. A cursor therefore names the leader tenure that issued it, and the list restarts in any other.

use crate::mutant::{self, Mutant};
use alloc::vec::Vec;

/// What a page has at most: slots that it looks at, rows, and bytes but for the last row.
pub(super) struct PageLimits {
    pub(super) slots: u32,
    pub(super) rows: u32,
    pub(super) bytes: usize,
}

/// Some of what a list has.
pub(super) struct ListPage {
    /// Where the next one begins; 0 = this was the last.
    pub(super) cursor: u64,
    /// 1 = the cursor was given in another tenure, and the list begins anew.
    pub(super) anew: u8,
    pub(super) rows: Vec<u8>,
}

impl ListPage {
    /// The page that begins at a cursor, of a list over so many slots. `write` appends the row of a slot, if the list has one.
    pub(super) fn read(
        (cursor, tenure): (u64, u64),
        slots: u32,
        limits: &PageLimits,
        mut write: impl FnMut(u32, &mut Vec<u8>),
    ) -> ListPage {
        assert!(limits.rows > 0, "a request is vetted");
        let begins = slot_of(cursor, tenure);
        let (mut slot, anew) = (begins.unwrap_or(0), u8::from(begins.is_none()));
        let end = slots.min(slot.saturating_add(limits.slots));
        let (mut rows, mut left) = (Vec::new(), limits.rows);
        while slot < end && left > 0 && rows.len() < limits.bytes {
            let before = rows.len();
            write(slot, &mut rows);
            left -= u32::from(rows.len() > before);
            slot += 1;
        }
        assert!(slot > 0 || slots == 0, "a page comes further");
        let cursor = if slot < slots { (tenure << 32) | u64::from(slot) } else { 0 };
        ListPage { cursor, anew, rows }
    }
}

/// The slot with which a page begins. None: its cursor was given in another tenure.
fn slot_of(cursor: u64, tenure: u64) -> Option<u32> {
    let slot = u32::try_from(cursor & 0xffff_ffff).expect("32 bits are a u32");
    let same = cursor >> 32 == tenure & 0xffff_ffff || takes_any_cursor();
    (cursor == 0 || same).then_some(slot)
}

/// A cursor leads nowhere in another tenure: rows lie elsewhere.
fn takes_any_cursor() -> bool {
    mutant::on(Mutant::AnyCursorIsTaken)
}
