//! Writes the queues' tables to a snapshot in slices, while later entries keep changing them.
//!
//! The snapshot shows the state at its start. So a row that has not been written yet is saved
//! before its first change, and the saved encoding is written in its place.

use super::write::{put_group, put_memo, put_queue, put_schedule};
use super::{QueuePositions, QueueTable};
use crate::level::Level;
use crate::machine::codec::{
    LENGTH_BYTES, begin_row, end_row, put_bytes, put_owed, saved_row, walk,
};
use crate::machine::collections::slice::{Slice, SliceProgress};
use crate::machine::collections::table;
use crate::machine::collections::table::Table;
use crate::machine::queues::messages::QueueMessage;
use crate::machine::queues::{Queue, Queues};
use crate::machine::sessions::{QueueId, SessionRegistry};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

/// The number of messages that count as one row against a snapshot step's work budget (`Slice`).
/// Messages are adjacent in memory, so they are cheaper to write than other rows.
const MESSAGES_PER_ROW: usize = 12;

/// The progress of writing the queues to a snapshot, or of reading them from one.
#[derive(Default)]
pub(in crate::machine::queues) struct QueuesWalk {
    /// The feature level at the start of the snapshot.
    level: Level,
    common: Option<Vec<u8>>,
    positions: QueuePositions,
    /// The highest message id in the snapshot.
    id_max: u64,
    /// The position from which messages remain to be written.
    next_message: MessageKey,
    /// The original encoding of each message that changed before it was written. It is empty for a
    /// message that was added meanwhile under a reserved id.
    pub(super) saved: BTreeMap<MessageKey, Vec<u8>>,
    /// The slots of the queues read so far, by their position in the snapshot.
    pub(super) slots_by_position: Vec<QueueId>,
}

impl QueuesWalk {
    /// True until the messages of all queues in the snapshot are written. A queue in a slot beyond
    /// those in `positions` was created after the snapshot began.
    fn has_queues_left(&self) -> bool {
        (self.next_message.queue.0 as usize) < self.positions.by_slot.len()
    }

    /// True if a snapshot is in progress, covers this message's id, and has not reached it.
    #[inline]
    fn has_yet_to_write(&self, key: MessageKey) -> bool {
        key.id <= self.id_max && key >= self.next_message
    }

    /// The next saved message to write, if it belongs to `queue`. It is the first key of `saved`,
    /// which contains only unwritten messages.
    fn next_saved_of(&self, queue: QueueId) -> Option<MessageKey> {
        self.saved.keys().next().copied().filter(|it| it.queue == queue)
    }
}

/// A message's position in the order in which a snapshot writes messages: by its queue's slot, then
/// by id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct MessageKey {
    queue: QueueId,
    id: u64,
}

impl MessageKey {
    fn next_in_queue(self) -> MessageKey {
        MessageKey { id: self.id + 1, ..self }
    }

    fn first_of_next_queue(self) -> MessageKey {
        MessageKey { queue: QueueId(self.queue.0 + 1), id: 0 }
    }
}

impl Default for MessageKey {
    /// The position before all messages.
    fn default() -> MessageKey {
        MessageKey { queue: QueueId(0), id: 0 }
    }
}

impl Queues {
    pub(in crate::machine) fn begin_walk(&mut self, registry: &SessionRegistry, table: QueueTable) {
        match table {
            QueueTable::Common => {
                assert!(self.walk.saved.is_empty(), "one walk at a time");
                self.walk = QueuesWalk {
                    level: registry.level(),
                    common: self.encode_common(registry),
                    ..QueuesWalk::default()
                };
            }
            QueueTable::Queues => self.queues.by_slot().begin_walk(),
            QueueTable::Groups => self.groups.begin_walk(),
            QueueTable::Messages => self.walk.id_max = registry.issued(),
            QueueTable::Memos => self.memos.begin_walk(),
            QueueTable::Schedules => self.schedules.table.begin_walk(),
        }
    }

    /// Writes as many rows of a table to the snapshot in progress as the work budget `slice`
    /// allows.
    pub(in crate::machine) fn walk(
        &mut self,
        registry: &SessionRegistry,
        table: QueueTable,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        let positions = &self.walk.positions;
        match table {
            QueueTable::Common => self.walk_common(slice, out),
            QueueTable::Queues => self.walk_queues(slice, out),
            QueueTable::Groups => positions.walk(&mut self.groups, put_group, slice, out),
            QueueTable::Messages => self.walk_messages(registry, slice, out),
            QueueTable::Memos => positions.walk(&mut self.memos, put_memo, slice, out),
            QueueTable::Schedules => {
                positions.walk(&mut self.schedules.table, put_schedule, slice, out)
            }
        }
    }

    /// Writes the only row of the common table, which `begin_walk` has encoded, unless an earlier
    /// slice has written it.
    fn walk_common(&mut self, slice: &mut Slice, out: &mut Vec<u8>) -> SliceProgress {
        let Some(row) = self.walk.common.take() else { return SliceProgress::Done };
        put_bytes(out, &row);

        let has_budget = slice.spend(1, row.len());
        if has_budget { SliceProgress::Done } else { SliceProgress::More }
    }

    /// Writes the next queues' rows, and gives each queue its position in the snapshot, by which
    /// the rows of the later tables refer to it.
    fn walk_queues(&mut self, slice: &mut Slice, out: &mut Vec<u8>) -> SliceProgress {
        let QueuesWalk { level, positions, .. } = &mut self.walk;
        walk(self.queues.by_slot(), slice, out, |queues, owed, out| {
            // `owed` is the next row that the snapshot lacks. It is encoded now only if it was not
            // saved before a change.
            put_owed(out, owed, |out| put_queue(out, &queues[owed.slot], *level));
            positions.assign_next(QueueId(owed.slot));
        })
    }

    /// Writes messages in order of queue and id, as they were when the snapshot began. Unchanged
    /// messages come from their queue, and the others from the rows that `save_message` saved.
    fn walk_messages(
        &mut self,
        registry: &SessionRegistry,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        while self.walk.has_queues_left() {
            let start = self.walk.next_message;
            let next_saved = self.walk.next_saved_of(start.queue);

            // First write the unchanged messages before the queue's next saved one or, if it has
            // none, up to the snapshot's highest id.
            let end = next_saved.map_or(self.walk.id_max + 1, |key| key.id);
            let stopped_at = self.put_unchanged(registry, start, end, slice, out);
            if let Some(id) = stopped_at {
                self.walk.next_message = MessageKey { id, ..start };
                return SliceProgress::More;
            }

            // Then write the saved message, or go on to the next queue.
            let length_before = out.len();
            self.walk.next_message = match next_saved {
                Some(key) => {
                    self.put_and_remove_saved(key, out);
                    key.next_in_queue()
                }
                None => start.first_of_next_queue(),
            };

            let has_budget = slice.spend(1, out.len() - length_before);
            if !has_budget {
                return SliceProgress::More;
            }
        }

        // No id is this low, so `save_message` saves nothing from now on.
        self.walk.id_max = 0;
        SliceProgress::Done
    }

    /// Moves a message's saved row to the snapshot. An empty row is dropped, because it marks a
    /// message that was added after the snapshot began.
    fn put_and_remove_saved(&mut self, key: MessageKey, out: &mut Vec<u8>) {
        if let Some(mut row) = self.walk.saved.remove(&key)
            && !row.is_empty()
        {
            self.walk.positions.slot_to_position(&mut row);
            put_bytes(out, &row);
        }
    }

    /// Writes one queue's messages from `start` up to, but excluding, the id `end`. None of them
    /// has changed since the snapshot began, so they are read from the queue itself.
    ///
    /// Returns the id at which to continue if `slice` is used up, or `None` if all are written.
    fn put_unchanged(
        &self,
        registry: &SessionRegistry,
        start: MessageKey,
        end: u64,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> Option<u64> {
        let queue = start.queue;
        let Some(Queue { backlog, .. }) = self.queues.get(queue) else {
            // The slot is empty, so no message remains to be written.
            return None;
        };
        let handles = backlog.from(start.id).take_while(|it| it.id < end);
        let mut unchanged = handles.map(|it| self.message_of(queue, it)).peekable();

        let has_runs = self.walk.level.rules().backlog_budgets;
        let mut messages_written = 0_usize;
        while let Some(first) = unchanged.next() {
            // Consecutive messages that consist only of a handle share a snapshot row, called a
            // run.
            let content_at = begin_row(out);
            let (count, last_id) = if has_runs && first.message_row.is_none() {
                let others =
                    core::iter::from_fn(|| unchanged.next_if(|it| it.message_row.is_none()));
                self.put_run(out, first, others)
            } else {
                self.put_message(out, &first, registry, self.walk.level);
                (1, first.handle.id)
            };
            end_row(out, content_at);

            // A slot is local to this replica, so the row must name its queue by position.
            self.walk.positions.slot_to_position(&mut out[content_at..]);

            // The work is charged by the number of messages, whether or not they formed a run.
            let bytes_written = LENGTH_BYTES + (out.len() - content_at);
            let work = rows_to_charge(messages_written, count);
            messages_written += count;
            let has_budget = slice.spend(work, bytes_written);
            if !has_budget {
                return Some(last_id + 1);
            }
        }
        None
    }

    /// Preserves a message's current state for the snapshot in progress. Must be called before the
    /// message changes.
    #[inline]
    pub(in crate::machine::queues) fn save_message(
        &mut self,
        registry: &SessionRegistry,
        message: &QueueMessage,
    ) {
        let key = MessageKey { queue: message.queue, id: message.handle.id };
        if self.walk.has_yet_to_write(key) {
            self.save_for_snapshot(registry, key);
        }
    }

    /// Keeps a new message out of the snapshot in progress, although its id was reserved before
    /// that began.
    pub(in crate::machine::queues) fn omit_from_snapshot(&mut self, queue: QueueId, id: u64) {
        let key = MessageKey { queue, id };
        if self.walk.has_yet_to_write(key) {
            self.walk.saved.insert(key, Vec::new());
        }
    }

    #[cold]
    fn save_for_snapshot(&mut self, registry: &SessionRegistry, key: MessageKey) {
        if !self.walk.saved.contains_key(&key) {
            let message = &self.message(key.queue, key.id);
            let bytes = saved_row(|out| self.put_message(out, message, registry, self.walk.level));
            self.walk.saved.insert(key, bytes);
        }
    }

    #[inline]
    pub(in crate::machine::queues) fn save_queue(&mut self, queue: QueueId) {
        save_row(self.queues.by_slot(), queue.0, |out, row| put_queue(out, row, self.walk.level));
    }

    pub(in crate::machine::queues) fn save_group(&mut self, slot: u32) {
        save_row(&mut self.groups, slot, put_group);
    }

    pub(in crate::machine::queues) fn save_memo(&mut self, slot: u32) {
        save_row(&mut self.memos, slot, put_memo);
    }

    pub(in crate::machine::queues) fn save_schedule(&mut self, slot: u32) {
        save_row(&mut self.schedules.table, slot, put_schedule);
    }
}

impl QueuePositions {
    /// Writes the next slice of a table to the snapshot. In each row, the queue's slot is replaced
    /// by the queue's position in the snapshot.
    fn walk<R: table::Row>(
        &self,
        table: &mut Table<R>,
        put: fn(&mut Vec<u8>, &R),
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        walk(table, slice, out, |table, owed, out| {
            let at = out.len() + LENGTH_BYTES;
            put_owed(out, owed, |out| put(out, &table[owed.slot]));
            self.slot_to_position(&mut out[at..]);
        })
    }
}

/// Preserves a row's current state for the snapshot in progress. Must be called before the row
/// changes.
#[inline]
fn save_row<R: table::Row>(table: &mut Table<R>, slot: u32, put: impl FnOnce(&mut Vec<u8>, &R)) {
    if table.is_needed_by_snapshot(slot) {
        let bytes = saved_row(|out| put(out, &table[slot]));
        table.save(slot, bytes);
    }
}

/// Returns the number of rows to charge to the work budget for `count` messages that follow
/// `written` earlier ones. The first of every `MESSAGES_PER_ROW` messages costs one row, and the
/// others cost nothing.
#[inline]
fn rows_to_charge(written: usize, count: usize) -> usize {
    (written + count).div_ceil(MESSAGES_PER_ROW) - written.div_ceil(MESSAGES_PER_ROW)
}
