//! The holds' rows in a snapshot. Each hold is followed by its lists, in order.
//!
//! ```text
//! hold:  0 u8 | id u64 | session 16 | deadline u64 | latest deadline u64 | state u8 | entries u64 | bytes u64 | name
//! list:  1 u8 | operations, steps or results
//! state: 0 = open, 1 = committed; from level 24 on, 2 = a flush, 3 = has steps, 4 = has results
//! ```

use super::{Added, Content, Head, Hold, Holds};
use crate::machine::codec::{Corrupt, Part, RowReader, begin_row, end_row, put_bytes};
use crate::machine::collections::slice::{Slice, SliceProgress, charge_freed_row};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::bytes::Put;

const HOLD: u8 = 0;
const LIST: u8 = 1;
/// The states of a hold, besides that of an open one with writes.
const COMMITTED: u8 = 1;
const FLUSH: u8 = 2;
const HAS_STEPS: u8 = 3;
const HAS_RESULTS: u8 = 4;

/// A snapshot row.
pub(super) enum Row {
    Hold(Head),
    List(Arc<[u8]>),
}

impl Row {
    /// Appends the row to a snapshot.
    fn put(&self, out: &mut Vec<u8>) {
        let row_start = begin_row(out);
        match self {
            Row::Hold(head) => {
                let Head { id, session, name, deadline, deadline_max, growth, .. } = head;
                out.put_u8(HOLD);
                out.put_u64(*id);
                out.put(&session.0);
                out.put_u64(deadline.0);
                out.put_u64(deadline_max.0);
                out.put_u8(match head.content {
                    Content::Writes if head.is_flush => FLUSH,
                    Content::Writes => head.is_committed.into(),
                    Content::Steps => HAS_STEPS,
                    Content::Results => HAS_RESULTS,
                });
                out.put_u64(growth.entries);
                out.put_u64(growth.bytes);
                put_bytes(out, name);
            }
            Row::List(list) => {
                out.put_u8(LIST);
                put_bytes(out, list);
            }
        }
        end_row(out, row_start);
    }
}

impl Holds {
    pub(in crate::machine) fn rows(&self) -> usize {
        self.all.iter().map(|it| 1 + it.lists.len()).sum()
    }

    fn each_row(&self) -> impl Iterator<Item = Row> {
        self.all.iter().flat_map(|hold| {
            let lists = hold.lists.iter().cloned().map(Row::List);
            [Row::Hold(hold.head.clone())].into_iter().chain(lists)
        })
    }

    #[cfg(any(test, feature = "simulator"))]
    pub(in crate::machine) fn put_all(&self, out: &mut Vec<u8>) {
        for row in self.each_row() {
            row.put(out);
        }
    }

    pub(in crate::machine) fn begin_walk(&mut self) {
        self.walk = self.each_row().collect();
    }

    pub(in crate::machine) fn walk(
        &mut self,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        while let Some(row) = self.walk.pop_front() {
            let start = out.len();
            row.put(out);
            let has_budget = slice.spend(1, out.len() - start);
            if !has_budget {
                return SliceProgress::More;
            }
        }
        SliceProgress::Done
    }

    /// Loads one snapshot row: a hold, or a list of staged writes of the hold that was loaded last.
    pub(in crate::machine) fn read(&mut self, from: &mut RowReader<'_>) -> Result<Part, Corrupt> {
        match from.u8()? {
            HOLD => {
                let id = from.u64()?;
                let session = from.session()?;
                let deadline = from.time()?;
                let deadline_max = from.time()?;
                let state = from.u8()?;
                let head = Head {
                    id,
                    session,
                    deadline,
                    deadline_max,
                    is_committed: matches!(state, COMMITTED | FLUSH),
                    is_flush: state == FLUSH,
                    content: match state {
                        HAS_STEPS => Content::Steps,
                        HAS_RESULTS => Content::Results,
                        _ => Content::Writes,
                    },
                    growth: Added { entries: from.u64()?, bytes: from.u64()? },
                    name: from.bytes()?.into(),
                };
                self.all.push(Hold { head, lists: VecDeque::new(), bytes: 0 });
            }
            LIST => {
                let hold = self.all.last_mut().ok_or(Corrupt::Malformed)?;
                let list = from.bytes()?;
                hold.bytes += list.len();
                hold.lists.push_back(list.into());
            }
            _ => return Err(Corrupt::Malformed),
        }

        // Each list is a row of its own, so no row is read in several parts.
        Ok(Part::Last)
    }

    /// Frees as many lists as the work budget `slice` allows. Returns true once none is left.
    pub(in crate::machine) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        self.walk.clear();

        while let Some(hold) = self.all.last_mut() {
            if let Some(list) = hold.lists.pop_back() {
                charge_freed_row(list.len() as u64, slice);
            } else {
                self.all.pop();
            }

            let has_budget = slice.spend(1, 0);
            if !has_budget {
                return false;
            }
        }
        true
    }
}
