//! The holds' rows in a snapshot. Each hold is followed by its lists, in order.
//!
//! ```text
//! hold:  0 u8 | id u64 | session 16 | until u64 | at the latest u64 | committed u8 | entries u64 | bytes u64 | name
//! list:  1 u8 | operations
//! ```

use super::{Head, Hold, Holds};
use crate::machine::codec::{Corrupt, Part, RowReader, begin_row, end_row, put_bytes};
use crate::machine::collections::slice::{Slice, SliceProgress, charge_freed_row};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::bytes::Put;

const HOLD: u8 = 0;
const LIST: u8 = 1;

/// A snapshot row.
pub(super) enum Row {
    Hold(Head),
    List(Arc<[u8]>),
}

impl Row {
    fn put(&self, out: &mut Vec<u8>) {
        let at = begin_row(out);
        match self {
            Row::Hold(Head { id, session, name, until, until_max, is_committed, growth }) => {
                out.put_u8(HOLD);
                out.put_u64(*id);
                out.put(&session.0);
                out.put_u64(until.0);
                out.put_u64(until_max.0);
                out.put_u8((*is_committed).into());
                out.put_u64(growth.0);
                out.put_u64(growth.1);
                put_bytes(out, name);
            }
            Row::List(list) => {
                out.put_u8(LIST);
                put_bytes(out, list);
            }
        }
        end_row(out, at);
    }
}

impl Holds {
    pub(in crate::machine) fn rows(&self) -> usize {
        self.all.iter().map(|it| 1 + it.lists.len()).sum()
    }

    fn each_row(&self) -> impl Iterator<Item = Row> {
        self.all.iter().flat_map(|it| {
            [Row::Hold(it.head.clone())].into_iter().chain(it.lists.iter().cloned().map(Row::List))
        })
    }

    #[cfg(any(test, feature = "simulator"))]
    pub(in crate::machine) fn put_all(&self, out: &mut Vec<u8>) {
        self.each_row().for_each(|row| row.put(out));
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
            if !slice.spend(1, out.len() - start) {
                return SliceProgress::More;
            }
        }
        SliceProgress::Done
    }

    pub(in crate::machine) fn read(&mut self, from: &mut RowReader<'_>) -> Result<Part, Corrupt> {
        match from.u8()? {
            HOLD => {
                let (id, session, until, until_max) =
                    (from.u64()?, from.session()?, from.time()?, from.time()?);
                let (is_committed, growth, name) =
                    (from.u8()? > 0, (from.u64()?, from.u64()?), from.bytes()?.into());
                let head = Head { id, session, name, until, until_max, is_committed, growth };
                self.all.push(Hold { head, lists: VecDeque::new(), bytes: 0 });
            }
            LIST => {
                let (hold, list) = (self.all.last_mut().ok_or(Corrupt::Malformed)?, from.bytes()?);
                hold.bytes += list.len();
                hold.lists.push_back(list.into());
            }
            _ => return Err(Corrupt::Malformed),
        }
        Ok(Part::Last)
    }

    /// Frees as many lists as the work budget `slice` allows. Returns true once none is left.
    pub(in crate::machine) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        self.walk.clear();
        while let Some(hold) = self.all.last_mut() {
            match hold.lists.pop_back() {
                Some(list) => _ = charge_freed_row(list.len() as u64, slice),
                None => _ = self.all.pop(),
            }
            if !slice.spend(1, 0) {
                return false;
            }
        }
        true
    }
}
