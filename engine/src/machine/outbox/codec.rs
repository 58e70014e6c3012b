//! The outbox's rows in a snapshot, from version 5 on.
//!
//! ```text
//! sent:     0 | group u32 | last number u64
//! message:  1 | group u32 | number u64 | bytes
//! accepted: 2 | group u32 | last number u64
//! ```
//!
//! The outbox is small and its messages are immutable, so a snapshot simply takes a shallow copy of
//! all rows when it begins.

use super::{Outbox, Sent};
use crate::ids::GroupId;
use crate::machine::codec::{Corrupt, Part, RowReader, begin_row, end_row, put_bytes};
use crate::machine::collections::slice::{Slice, SliceProgress, charge_freed_row};
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::bytes::Put;

const SENT: u8 = 0;
const MESSAGE: u8 = 1;
const ACCEPTED: u8 = 2;

/// A snapshot row of the outbox.
pub(super) enum OutboxRow {
    Sent(GroupId, u64),
    Message(GroupId, u64, Arc<[u8]>),
    Accepted(GroupId, u64),
}

/// The outbox rows that have not been written to the snapshot yet.
pub(super) type Rows = VecDeque<OutboxRow>;

impl OutboxRow {
    pub(super) fn put(&self, out: &mut Vec<u8>) {
        let (tag, group, number) = match self {
            OutboxRow::Sent(group, last) => (SENT, group, last),
            OutboxRow::Message(group, number, _) => (MESSAGE, group, number),
            OutboxRow::Accepted(group, last) => (ACCEPTED, group, last),
        };

        out.push(tag);
        out.put_u32(group.0);
        out.put_u64(*number);
        if let OutboxRow::Message(_, _, bytes) = self {
            put_bytes(out, bytes);
        }
    }
}

impl Outbox {
    /// The number of snapshot rows.
    pub(in crate::machine) fn rows(&self) -> usize {
        self.sent.len() + self.accepted.len() + self.count
    }

    pub(super) fn each_row(&self) -> impl Iterator<Item = OutboxRow> {
        let sent = self.sent.iter().map(|(to, sent)| OutboxRow::Sent(*to, sent.last));
        let accepted = self.accepted.iter().map(|(from, last)| OutboxRow::Accepted(*from, *last));
        let message = self.sent.iter().flat_map(|(to, sent)| {
            let waiting = sent.waiting.iter();
            waiting.map(|(number, message)| OutboxRow::Message(*to, *number, Arc::clone(message)))
        });
        sent.chain(message).chain(accepted)
    }

    pub(in crate::machine) fn begin_walk(&mut self) {
        assert!(self.walk.is_none(), "one walk at a time");
        self.walk = Some(self.each_row().collect());
    }

    pub(in crate::machine) fn walk(
        &mut self,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        while let Some(rows) = &mut self.walk
            && let Some(next) = rows.pop_front()
        {
            let at = begin_row(out);
            next.put(out);
            end_row(out, at);

            let may_continue = slice.spend(1, out.len() - at);
            if !may_continue {
                return SliceProgress::More;
            }
        }

        self.walk = None;
        SliceProgress::Done
    }

    /// Loads one snapshot row. A row that repeats an earlier one makes the snapshot corrupt.
    pub(in crate::machine) fn read(&mut self, from: &mut RowReader<'_>) -> Result<Part, Corrupt> {
        let tag = from.u8()?;
        let group = GroupId(from.u32()?);
        let number = from.u64()?;

        let is_duplicate = match tag {
            SENT => {
                let sent: &mut Sent = self.sent.entry(group).or_default();
                let before = core::mem::replace(&mut sent.last, number);

                // Messages are numbered from 1, so 0 means that no row has set the number yet.
                before != 0
            }
            MESSAGE => {
                let message = from.bytes()?;
                self.count += 1;
                self.bytes += message.len();
                let waiting: &mut BTreeMap<_, _> = &mut self.sent.entry(group).or_default().waiting;
                waiting.insert(number, message.into()).is_some()
            }
            ACCEPTED => self.accepted.insert(group, number).is_some(),
            _ => return Err(Corrupt::Malformed),
        };

        if is_duplicate { Err(Corrupt::Malformed) } else { Ok(Part::Last) }
    }

    /// Checks, after all rows are loaded, that the sequence numbers have no gap.
    pub(in crate::machine) fn check_read(&mut self) -> Result<SliceProgress, Corrupt> {
        let whole = self.sent.values().all(|sent| {
            let Some((&first, _)) = sent.waiting.first_key_value() else { return true };
            let Some((&last, _)) = sent.waiting.last_key_value() else { return true };
            last == sent.last && first > 0 && last - first + 1 == sent.waiting.len() as u64
        });
        if whole { Ok(SliceProgress::Done) } else { Err(Corrupt::Malformed) }
    }

    /// Frees as many messages as the work budget `slice` allows. Returns true once none is left.
    pub(in crate::machine) fn free_slice(&mut self, slice: &mut Slice) -> bool {
        self.walk = None;
        while let Some(mut sent) = self.sent.first_entry() {
            match sent.get_mut().waiting.pop_first() {
                Some((_, message)) => _ = charge_freed_row(message.len() as u64, slice),
                None => _ = sent.remove(),
            }

            let may_continue = slice.spend(1, 0);
            if !may_continue {
                return false;
            }
        }
        true
    }
}
