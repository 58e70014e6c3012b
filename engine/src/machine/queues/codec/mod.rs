//! The queues' rows in a snapshot. Version 10 adds the fields in brackets, and all rows other than
//! queues and messages.
//!
//! ```text
//! common:    room | sealed pages u64 {| lost messages u64} | the open page {| count u32 | count x change} | quota...
//! quota:     namespace | `Quota` | the principal that set it u32, from version 17 on
//! change:    topic | attempt u64 | deletes u8 | first place u32 | end u32 | phase u8 | missing votes or code u32 | due u64
//! phase:     0 = unsent, 1 = voting, 2 = refused, 3 = ended
//! queue:     name [| side u8 | count u32 | count x ( priority u8 | turn u64 ) {| held u8 | voided u64} <| subscribers> | partition, if it is one]
//! partition: number u64 | version u64 | place u32 | `Policy` | breaker: until u64, open u8, ended u64, failed u64
//!              | unmigrated keys: id u64, until u64 | longest dedup ms u32 {| incarnation u64 | managed u8 | due u64} <| subscriber>
//! group:     number u64 | queue u32 | name | turn u64 | weight u8 | served u8 | in flight max u32 | unique u8 | last u64
//!              | dead-letter through u64 | paused until u64
//! message:   id u64 | queue u32 | priority u8 [| body u64 | its size u32 | pushed u64 | group; most end here]
//!              | delivery u32 | state u8 | session 16 if in flight | deadline u64 unless ready [| sole or blocks u8 unless ready]
//!              | inline payload [| expires u64 | failures u32 | suspect u8 | history | tag | group that it was in], if it has any of it
//! state:     0 = ready, 1 = in flight, 2 = delayed
//! memo:      number u64 | queue u32 | kind and label | id u64 | until u64
//! schedule:  number u64 | queue u32 | `Schedule`
//! ```
//!
//! A row refers to its queue by that queue's position in the snapshot. Sealed (full) pages of
//! message bodies are stored outside the snapshot, which only refers to them. From version 11 on,
//! most messages are stored several to a row (`runs.rs`). Version 12 adds the fields in braces, and
//! two flags: `is_detached` is the second bit of a group's `unique` byte, and `keeps_group` that of
//! a message's `suspect` byte. Version 20 adds the fields in angle brackets
//! (`topics/subscriptions/codec.rs`), and lets several messages refer to one body.

pub(super) mod normal;
pub(super) mod runs;

use super::bodies::BodyAt;
use super::capacity::{QueueRoom, QuotaRow};
use super::groups::{GroupState, MessageGroup};
use super::labels::Memo;
use super::messages::{MessageExtras, MessageHandle, MessageState, QueueMessage};
use super::schedules::Scheduled;
use super::topics::coordinator::{Change, Phase};
use super::topics::subscriptions::codec::{put_subscriber, put_subscribers};
use super::topics::{Breaker, Partition, PolicyId, UnmigratedKeys};
use super::{Counts, LabelKey, Queue, Queues};
use crate::level::Level;
use crate::machine::codec::{
    Corrupt, LENGTH_BYTES, Part, RowReader, VERSION_CLAIMS, VERSION_OUTAGES, VERSION_SUBSCRIPTIONS,
    VERSION_TOPICS, begin_row, end_row, put_bytes, put_count, put_owed, saved_row, walk,
};
use crate::machine::collections::slab::NIL;
use crate::machine::collections::slice::{Slice, SliceProgress, charge_freed_row, free_map_slice};
use crate::machine::collections::table;
use crate::machine::collections::table::Table;
use crate::machine::sessions::{QueueId, Resource, SessionRegistry, Wait};
use crate::machine::tenancy::Setter;
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Code;
use wire::auth::PrincipalId;
use wire::bytes::{Put, put_u32_at, u32_at};
use wire::queues::{Body, Row, SubQueue};

/// The offset of the queue reference in an encoded row.
const QUEUE_AT: usize = 8;
/// The number of messages that count as one row against a snapshot step's work budget (`Slice`).
/// Messages are adjacent in memory, so they are cheaper to write than other rows.
const MESSAGES_PER_ROW: usize = 12;

/// The snapshot tables that store queue state, in the order in which they are written.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::machine) enum QueueTable {
    Common,
    Queues,
    Groups,
    Messages,
    Memos,
    Schedules,
}

/// The progress of writing the queues to a snapshot, or of reading them from one.
#[derive(Default)]
pub(super) struct QueuesWalk {
    /// The feature level at the start of the snapshot.
    level: Level,
    common: Option<Vec<u8>>,
    places: Places,
    /// The highest message id in the snapshot.
    id_max: u64,
    /// The position from which messages remain to be written.
    next_message: MessageKey,
    /// The original encoding of each message that changed before it was written. It is empty for a
    /// message that was added meanwhile under a reserved id.
    saved: BTreeMap<MessageKey, Vec<u8>>,
    /// The slots of the queues read so far, by their position in the snapshot.
    read: Vec<QueueId>,
}

impl QueuesWalk {
    /// True until the messages of all queues in the snapshot are written. A queue in a slot beyond
    /// those in `places` was created after the snapshot began.
    fn has_queues_left(&self) -> bool {
        (self.next_message.queue.0 as usize) < self.places.by_slot.len()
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
struct MessageKey {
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

/// Maps each queue's slot to the queue's position in the snapshot being written.
#[derive(Default)]
pub(super) struct Places {
    by_slot: Vec<u32>,
    count: u32,
}

impl Places {
    pub(super) fn put(&mut self, queue: QueueId) {
        let at = queue.0 as usize;
        if at >= self.by_slot.len() {
            self.by_slot.resize(at + 1, u32::MAX);
        }
        self.by_slot[at] = self.count;
        self.count += 1;
    }

    /// Replaces the queue's slot in an encoded row by the queue's position, because slots are local
    /// to a replica.
    pub(super) fn slot_to_position(&self, row: &mut [u8]) {
        put_u32_at(row, QUEUE_AT, self.by_slot[u32_at(row, QUEUE_AT) as usize]);
    }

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
    if table.owes(slot) {
        let bytes = saved_row(|out| put(out, &table[slot]));
        table.save(slot, bytes);
    }
}

// ---- Writing a snapshot ----

impl Queues {
    pub(in crate::machine) fn rows(&self, table: QueueTable) -> usize {
        match table {
            QueueTable::Common => 1,
            QueueTable::Queues => self.queues.len(),
            QueueTable::Groups => self.groups.len(),
            QueueTable::Messages => self.counts.iter().map(Counts::messages).sum::<u64>() as usize,
            QueueTable::Memos => self.memos.len(),
            QueueTable::Schedules => self.schedules.table.len(),
        }
    }

    pub(in crate::machine) fn begin_walk(&mut self, registry: &SessionRegistry, table: QueueTable) {
        match table {
            QueueTable::Common => {
                assert!(self.walk.saved.is_empty(), "one walk at a time");
                self.walk = QueuesWalk {
                    level: registry.level(),
                    common: self.common(registry),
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
        let places = &self.walk.places;
        match table {
            QueueTable::Common => self.walk_common(slice, out),
            QueueTable::Queues => self.walk_queues(slice, out),
            QueueTable::Groups => places.walk(&mut self.groups, put_group, slice, out),
            QueueTable::Messages => self.walk_messages(registry, slice, out),
            QueueTable::Memos => places.walk(&mut self.memos, put_memo, slice, out),
            QueueTable::Schedules => {
                places.walk(&mut self.schedules.table, put_schedule, slice, out)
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
        let QueuesWalk { level, places, .. } = &mut self.walk;
        walk(self.queues.by_slot(), slice, out, |queues, owed, out| {
            // `owed` is the next row that the snapshot lacks. It is encoded now only if it was not
            // saved before a change.
            put_owed(out, owed, |out| put_queue(out, &queues[owed.slot], *level));
            places.put(QueueId(owed.slot));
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
            self.walk.places.slot_to_position(&mut row);
            put_bytes(out, &row);
        }
    }

    /// Writes one queue's messages from `start` up to, but excluding, the id `end`.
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
        let Some(row) = self.queues.get(queue) else {
            // The slot is empty, so no message remains to be written.
            return None;
        };
        let handles = row.backlog.from(start.id).take_while(|it| it.id < end);
        let mut unchanged = handles.map(|it| self.message_of(queue, it)).peekable();

        let mut written = 0_usize;
        while let Some(first) = unchanged.next() {
            // Consecutive messages without a `MessageRow` share a snapshot row, called a run.
            let content_at = begin_row(out);
            let starts_run = first.message_row.is_none() && self.walk.level.rules().backlog_budgets;
            let (count, last_id) = if starts_run {
                let others =
                    core::iter::from_fn(|| unchanged.next_if(|it| it.message_row.is_none()));
                self.put_run(out, first, others)
            } else {
                self.put_message(out, &first, registry, self.walk.level);
                (1, first.handle.id)
            };
            end_row(out, content_at);
            self.walk.places.slot_to_position(&mut out[content_at..]);

            let row_bytes = LENGTH_BYTES + (out.len() - content_at);
            let rows = rows_to_charge(written, count);
            written += count;
            let has_budget = slice.spend(rows, row_bytes);
            if !has_budget {
                return Some(last_id + 1);
            }
        }
        None
    }

    /// Preserves a message's current state for the snapshot in progress. Must be called before the
    /// message changes.
    #[inline]
    pub(super) fn save_message(&mut self, registry: &SessionRegistry, message: &QueueMessage) {
        let at = MessageKey { queue: message.queue, id: message.handle.id };
        if at.id <= self.walk.id_max && at >= self.walk.next_message {
            self.save_for_snapshot(registry, at);
        }
    }

    /// Keeps a new message out of the snapshot in progress, although its id was reserved before
    /// that began.
    pub(super) fn omit_from_snapshot(&mut self, (queue, id): (QueueId, u64)) {
        let at = MessageKey { queue, id };
        if at.id <= self.walk.id_max && at >= self.walk.next_message {
            self.walk.saved.insert(at, Vec::new());
        }
    }

    #[cold]
    fn save_for_snapshot(&mut self, registry: &SessionRegistry, at: MessageKey) {
        if !self.walk.saved.contains_key(&at) {
            let message = &self.message(at.queue, at.id);
            let bytes = saved_row(|out| self.put_message(out, message, registry, self.walk.level));
            self.walk.saved.insert(at, bytes);
        }
    }

    #[inline]
    pub(super) fn save_queue(&mut self, queue: QueueId) {
        save_row(self.queues.by_slot(), queue.0, |out, row| put_queue(out, row, self.walk.level));
    }

    pub(super) fn save_group(&mut self, slot: u32) {
        save_row(&mut self.groups, slot, put_group);
    }

    pub(super) fn save_memo(&mut self, slot: u32) {
        save_row(&mut self.memos, slot, put_memo);
    }

    pub(super) fn save_schedule(&mut self, slot: u32) {
        save_row(&mut self.schedules.table, slot, put_schedule);
    }

    /// Encodes the *common* row: the state that belongs to no single queue. Returns `None` below
    /// `Level::TOPICS`, whose snapshots have no such row.
    pub(super) fn common(&self, registry: &SessionRegistry) -> Option<Vec<u8>> {
        if !registry.rules().topics {
            return None;
        }

        let mut out = Vec::new();
        put_bytes(&mut out, &self.room.encode());
        out.put_u64(self.bodies.count);
        if registry.rules().page_salvage {
            out.put_u64(self.bodies.lost);
        }
        put_bytes(&mut out, &self.bodies.open.bytes);

        if registry.rules().topic_incarnations {
            put_count(&mut out, self.changes.len());
            for (topic, change) in &self.changes {
                put_change(&mut out, topic, change);
            }
        }

        // The quotas have no count, and fill the rest of the row.
        for row in &self.quotas {
            put_bytes(&mut out, &row.name);
            row.quota.write(&mut out);
            if registry.rules().quota_owners {
                let Setter(principal) = row.setter;
                out.put_u32(principal.0);
            }
        }

        Some(out)
    }

    /// Writes a message in the format of a feature level. The row ends early if the message has no
    /// `MessageRow` or no extras. It names its queue by slot, which the caller must replace by the
    /// queue's position.
    pub(super) fn put_message(
        &self,
        out: &mut Vec<u8>,
        message: &QueueMessage,
        registry: &SessionRegistry,
        level: Level,
    ) {
        let handle = message.handle;
        let has_topics = level.rules().topics;
        assert!(has_topics || handle.body == BodyAt::INLINE, "older levels have no pages");

        out.put_u64(handle.id);
        out.put_u32(message.queue.0);
        out.put_u8(handle.priority());
        if has_topics {
            out.put_u64(handle.body.0);
            out.put_u32(handle.bytes());
            out.put_u64(handle.pushed.0);
            put_bytes(out, if handle.group == NIL { &[] } else { self.group_name(message) });
        }

        let Some(message_row) = message.message_row.map(|slot| &self.message_rows[slot]) else {
            return;
        };
        out.put_u32(message_row.delivery);
        out.put_u8(message_row.state.stage().number());
        if let MessageState::InFlight { session, .. } = message_row.state {
            out.put(&registry.session_id(session).0);
        }

        // Both states have a deadline and one flag.
        if let MessageState::InFlight { deadline, is_sole: flag, .. }
        | MessageState::Delayed { deadline, blocks: flag } = message_row.state
        {
            out.put_u64(deadline.0);
            if has_topics {
                out.put_u8(flag.into());
            }
        }

        let Some(extras) = &message_row.extras else { return };
        put_bytes(out, &extras.inline);
        if has_topics {
            out.put_u64(message_row.expires().0);
            out.put_u32(extras.failures);
            out.put_u8(two_flags(extras.is_suspect, extras.keeps_group));
            put_bytes(out, &extras.history);
            put_bytes(out, &extras.tag);
            put_bytes(out, &extras.group);
        }
    }
}

/// Returns the number of rows to charge to the work budget for `count` messages that follow
/// `written` earlier ones. The first of every `MESSAGES_PER_ROW` messages costs one row, and the
/// others cost nothing.
#[inline]
fn rows_to_charge(written: usize, count: usize) -> usize {
    (written + count).div_ceil(MESSAGES_PER_ROW) - written.div_ceil(MESSAGES_PER_ROW)
}

/// Writes a queue's row in the format of a feature level. Only the row of a partition's live
/// sub-queue continues with the partition's fields.
pub(super) fn put_queue(out: &mut Vec<u8>, queue: &Queue, level: Level) {
    put_bytes(out, &queue.name);
    if !level.rules().topics {
        return;
    }

    out.put_u8(queue.side.number());
    put_count(out, queue.ungrouped_turns.len());
    for (priority, turn) in &queue.ungrouped_turns {
        out.put_u8(*priority);
        out.put_u64(*turn);
    }

    if level.rules().topic_incarnations {
        out.put_u8(queue.awaits_topic_change.into());
        out.put_u64(queue.voided);
    }
    if level.rules().subscriptions {
        put_subscribers(out, queue.subscribers.as_deref());
    }

    let Some(partition) = &queue.partition else { return };
    out.put_u64(partition.number);
    out.put_u64(partition.version);
    out.put_u32(partition.place);
    partition.policy.write(out);

    out.put_u64(partition.breaker.until.0);
    out.put_u8(partition.breaker.is_open.into());
    out.put_u64(partition.breaker.ended);
    out.put_u64(partition.breaker.failed);

    out.put_u64(partition.unmigrated_keys.upto);
    out.put_u64(partition.unmigrated_keys.until.0);
    out.put_u32(partition.dedup_ms_max);

    if level.rules().topic_incarnations {
        out.put_u64(partition.incarnation);
        out.put_u8(partition.is_managed.into());
        out.put_u64(partition.due.0);
    }
    if let Some(subscriber) = &partition.subscription {
        put_subscriber(out, subscriber);
    }
}

fn put_change(out: &mut Vec<u8>, topic: &[u8], change: &Change) {
    put_bytes(out, topic);
    out.put_u64(change.attempt);
    out.put_u8(change.deletes.into());
    out.put_u32(change.places.start);
    out.put_u32(change.places.end);

    let (phase, number) = match change.phase {
        Phase::Unsent => (0, 0),
        Phase::Voting { missing } => (1, missing),
        Phase::Refused(code) => (2, code.number().into()),
        Phase::Ended => (3, 0),
    };
    out.put_u8(phase);
    out.put_u32(number);
    out.put_u64(change.due.0);
}

fn two_flags(first: bool, second: bool) -> u8 {
    u8::from(first) | u8::from(second) << 1
}

pub(super) fn put_group(out: &mut Vec<u8>, group: &MessageGroup) {
    let state = &group.group_state;
    out.put_u64(state.number);
    out.put_u32(group.queue.0);
    put_bytes(out, group.name());

    out.put_u64(state.turn);
    out.put(&[state.weight, state.served]);
    out.put_u32(state.in_flight_max);
    out.put_u8(two_flags(state.is_unique, state.is_detached));
    out.put_u64(state.last);
    out.put_u64(state.dead_letter_through);
    out.put_u64(state.paused_until.0);
}

pub(super) fn put_memo(out: &mut Vec<u8>, memo: &Memo) {
    out.put_u64(memo.number);
    out.put_u32(memo.queue.0);
    put_bytes(out, &memo.key[LabelKey::LABEL_AT - 1..]);
    out.put_u64(memo.id);
    out.put_u64(memo.until.0);
}

pub(super) fn put_schedule(out: &mut Vec<u8>, schedule: &Scheduled) {
    out.put_u64(schedule.number);
    out.put_u32(schedule.queue.0);
    out.put(&schedule.bytes);
}

// ---- Reading a snapshot ----

impl Queues {
    /// Loads one snapshot row of a table.
    pub(in crate::machine) fn read(
        &mut self,
        registry: &mut SessionRegistry,
        table: QueueTable,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        match table {
            QueueTable::Common => self.read_common(from)?,
            QueueTable::Queues => self.read_queue(registry, from)?,
            QueueTable::Groups => self.read_group(registry, from)?,
            // This arm returns its own `Part`, which counts the messages of a run.
            QueueTable::Messages => return self.read_run_or_message(registry, from),
            QueueTable::Memos => self.read_memo(registry, from)?,
            QueueTable::Schedules => self.read_schedule(from)?,
        }
        Ok(Part::Last)
    }

    /// Loads a row of the message table, which is either a run of messages or a single message.
    fn read_run_or_message(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        // A run has 0 in place of a message id.
        let (id, queue) = self.read_head(from)?;
        let part = match id {
            0 => self.read_run(registry, queue, from)?,
            _ => self.read_message(registry, id, queue, from)?,
        };

        // A partition's state is kept with its live sub-queue, but depends on the messages of its
        // other sub-queues: dead letters can halt it, and retained messages set its timer.
        if let Some(live) = self.queues[queue].side(SubQueue::Live)
            && live != queue
        {
            self.refresh_partition(registry, live);
        }
        Ok(part)
    }

    /// Reads the start of a row. Returns the row's number and its queue's slot.
    fn read_head(&self, from: &mut RowReader<'_>) -> Result<(u64, QueueId), Corrupt> {
        let number = from.u64()?;
        let position = from.u32()? as usize;
        let queue = self.walk.read.get(position).ok_or(Corrupt::Malformed)?;
        Ok((number, *queue))
    }

    /// Loads a row of the table of memos.
    fn read_memo(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let (number, queue) = self.read_head(from)?;
        let (kind, label) = from.bytes()?.split_first().ok_or(Corrupt::Malformed)?;
        let key = LabelKey::new(queue, *kind, label).get().into();
        let id = from.u64()?;
        self.insert_memo(registry, Memo { key, queue, number, id, until: from.time()? });
        Ok(())
    }

    /// Loads a row of the table of schedules.
    fn read_schedule(&mut self, from: &mut RowReader<'_>) -> Result<(), Corrupt> {
        let (number, queue) = self.read_head(from)?;
        self.insert_schedule(queue, number, &from.row()?);
        Ok(())
    }

    /// Loads the row that [`Queues::common`] wrote.
    fn read_common(&mut self, from: &mut RowReader<'_>) -> Result<(), Corrupt> {
        self.room = QueueRoom::decode(from.bytes()?).ok_or(Corrupt::Malformed)?;

        self.bodies.count = from.u64()?;
        if from.version >= VERSION_OUTAGES {
            self.bodies.lost = from.u64()?;
        }
        for body in Body::each(from.bytes()?) {
            self.bodies.open.push(&body.map_err(|_| Corrupt::Malformed)?);
        }

        let change_count = if from.version >= VERSION_OUTAGES { from.u32()? } else { 0 };
        for _ in 0..change_count {
            self.changes.insert(from.bytes()?.into(), read_change(from)?);
        }

        // The quotas fill the rest of the row. Their usage is counted as the messages are loaded.
        while from.left() > 0 {
            self.quotas.push(QuotaRow {
                name: from.bytes()?.into(),
                quota: from.row()?,
                setter: match from.version >= VERSION_CLAIMS {
                    true => Setter(PrincipalId(from.u32()?)),
                    false => Setter::OTHERS,
                },
                messages: 0,
                bytes: 0,
            });
        }
        Ok(())
    }

    /// Loads the row that [`put_queue`] wrote.
    fn read_queue(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let name = from.bytes()?;
        let mut side = SubQueue::Live.number();
        let mut turn_count = 0;
        if from.version >= VERSION_TOPICS {
            side = from.u8()?;
            turn_count = from.u32()?;
        }

        // Later rows refer to the queue by its position in `walk.read`.
        let queue =
            self.find_or_create_queue(name, SubQueue::from_number(side).ok_or(Corrupt::Malformed)?);
        self.walk.read.push(queue);

        for _ in 0..turn_count {
            self.queues.row_mut(queue).ungrouped_turns.insert(from.u8()?, from.u64()?);
        }
        if from.version >= VERSION_OUTAGES {
            let row = self.queues.row_mut(queue);
            row.awaits_topic_change = from.row()?;
            row.voided = from.u64()?;
        }
        if from.version >= VERSION_SUBSCRIPTIONS {
            self.read_subscribers(queue, from)?;
        }

        // Only a partition's row has more fields, and a subscription's has more still.
        if from.left() > 0 {
            self.make_partition(queue, read_partition(from)?);
            if from.left() > 0 {
                self.read_subscriber(queue, from)?;
            }
            self.refresh_partition(registry, queue);
        }
        Ok(())
    }

    fn read_group(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let (number, queue) = self.read_head(from)?;
        let name = from.bytes()?;

        let turn = from.u64()?;
        let weight = from.u8()?;
        let served = from.u8()?;
        let in_flight_max = from.u32()?;
        let (is_unique, is_detached) = read_two_flags(from)?;
        let group_state = GroupState {
            number,
            turn,
            weight,
            served,
            in_flight_max,
            is_unique,
            is_detached,
            last: from.u64()?,
            dead_letter_through: from.u64()?,
            paused_until: from.time()?,
        };

        self.make_group(registry, queue, name, group_state);
        Ok(())
    }

    /// The slot of the message group with this name, or [`NIL`] if the name is empty.
    pub(super) fn group_named(&self, queue: QueueId, name: &[u8]) -> Result<u32, Corrupt> {
        match name {
            [] => Ok(NIL),
            name => self.find_group(queue, name).ok_or(Corrupt::Malformed),
        }
    }

    /// Loads the rest of a row that [`Queues::put_message`] wrote, after its id and queue.
    fn read_message(
        &mut self,
        registry: &mut SessionRegistry,
        id: u64,
        queue: QueueId,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let priority = from.u8()?;
        let stored_handle = if from.version >= VERSION_TOPICS {
            Some(self.load_handle(queue, id, priority, from)?)
        } else {
            None
        };

        // A message without a `MessageRow` ends here, and one without extras after its state.
        let delivery_state =
            if from.left() > 0 { Some((from.u32()?, read_state(registry, from)?)) } else { None };
        let extras = if from.left() > 0 { Some(read_extras(from)?) } else { None };

        let handle = match (stored_handle, &extras) {
            (Some(handle), _) => handle,
            // Before `VERSION_TOPICS`, no handle is stored, so derive it from the inline payload.
            (None, Some(extras)) => MessageHandle::inline(id, priority, &extras.inline),
            (None, None) => return Err(Corrupt::Malformed),
        };

        let mut message = self.insert(queue, handle);
        if let Some((delivery, state)) = delivery_state {
            self.restore_message_row(&mut message, delivery, state, extras);
        }
        self.link(registry, &message);

        // An ended session that still owns a message needs the deferred job that releases it.
        if let MessageState::InFlight { session, .. } = self.state(&message) {
            registry.note_if_ended(session);
        }
        Ok(Part::Last)
    }

    /// Reads the fields of a message's handle that follow its priority, and adds a reference to the
    /// message's body if that is in a page.
    #[inline]
    fn load_handle(
        &mut self,
        queue: QueueId,
        id: u64,
        priority: u8,
        from: &mut RowReader<'_>,
    ) -> Result<MessageHandle, Corrupt> {
        let body = BodyAt(from.u64()?);
        let bytes = from.u32()?;
        let pushed = from.time()?;
        let group = self.group_named(queue, from.bytes()?)?;

        if body != BodyAt::INLINE {
            self.bodies.hold(body, bytes);
        }

        let packed = MessageHandle::pack(bytes as usize, priority);
        Ok(MessageHandle { id, body, pushed, group, packed })
    }

    /// Gives an unlinked message the `MessageRow` that a snapshot stored for it.
    #[inline]
    fn restore_message_row(
        &mut self,
        message: &mut QueueMessage,
        delivery: u32,
        state: MessageState,
        extras: Option<Box<MessageExtras>>,
    ) {
        // If the message is a dead letter, add 1 to its partition's counts of dead letters.
        if let Some(extras) = &extras {
            self.count_dead(message.queue, extras, 1);
        }

        let message_row = self.message_row(message);
        message_row.delivery = delivery;
        message_row.state = state;
        message_row.extras = extras;
    }

    /// Adds a wait that was read from a snapshot to its queue's waitlist.
    pub(in crate::machine) fn read_wait(
        &mut self,
        registry: &mut SessionRegistry,
        ticket: u64,
        wait: Wait,
    ) -> Result<(), Corrupt> {
        let queue = self.find(&wait.name, wait.ask.options().side).ok_or(Corrupt::Malformed)?;
        registry.read_wait(self.waitlist(queue, wait.ask), Resource::Queue(queue), ticket, wait);
        self.update_unserved(registry, queue);
        Ok(())
    }

    /// Frees as many rows of a table as the work budget `slice` allows. Returns true once the table
    /// is cheap to drop.
    pub(in crate::machine) fn free_slice(&mut self, table: QueueTable, slice: &mut Slice) -> bool {
        match table {
            QueueTable::Common => {
                free_map_slice(&mut self.walk.saved, slice)
                    && free_map_slice(&mut self.due_partitions, slice)
            }
            QueueTable::Queues => {
                self.queues.by_slot().free_slice(slice, |row, slice| row.free_slice(slice))
            }
            QueueTable::Groups => {
                self.groups.free_slice(slice, |row, slice| row.pending.free_slice(slice))
            }
            QueueTable::Messages => self
                .message_rows
                .free_slice(slice, |row, slice| charge_freed_row(row.handle.bytes().into(), slice)),
            QueueTable::Memos => self.memos.free_slice(slice, |_, _| true),
            QueueTable::Schedules => self.schedules.table.free_slice(slice, |_, _| true),
        }
    }
}

impl Queue {
    /// Frees as much of the queue's collections as `slice` allows. Returns true once the queue is
    /// cheap to drop.
    fn free_slice(&mut self, slice: &mut Slice) -> bool {
        let is_freed = self.backlog.free_slice(slice)
            && self.ungrouped.free_slice(slice)
            && free_map_slice(&mut self.turns, slice);
        match &mut self.partition {
            Some(partition) if is_freed => free_map_slice(&mut partition.dead.groups, slice),
            _ => is_freed,
        }
    }
}

/// Reads the partition's fields in a queue's row.
fn read_partition(from: &mut RowReader<'_>) -> Result<Partition, Corrupt> {
    let number = from.u64()?;

    // The incarnation is stored further on, and only from `VERSION_OUTAGES` on.
    let id = PolicyId { incarnation: 0, version: from.u64()?, place: from.u32()? };
    let mut partition = Partition::new(number, id, from.row()?);

    partition.breaker = Breaker {
        until: from.time()?,
        is_open: from.row()?,
        ended: from.u64()?,
        failed: from.u64()?,
    };
    partition.unmigrated_keys = UnmigratedKeys { upto: from.u64()?, until: from.time()? };
    partition.dedup_ms_max = from.u32()?;

    if from.version >= VERSION_OUTAGES {
        partition.incarnation = from.u64()?;
        partition.is_managed = from.row()?;
        partition.due = from.time()?;
    }
    Ok(partition)
}

fn read_change(from: &mut RowReader<'_>) -> Result<Change, Corrupt> {
    let attempt = from.u64()?;
    let deletes = from.row()?;
    let places = from.u32()?..from.u32()?;

    let phase = match (from.u8()?, from.u32()?) {
        (0, _) => Phase::Unsent,
        (1, missing) => Phase::Voting { missing },
        (2, code) => {
            let code = u16::try_from(code).ok().and_then(Code::from_number);
            Phase::Refused(code.ok_or(Corrupt::Malformed)?)
        }
        (3, _) => Phase::Ended,
        _ => return Err(Corrupt::Malformed),
    };

    Ok(Change { attempt, deletes, places, phase, due: from.time()? })
}

fn read_two_flags(from: &mut RowReader<'_>) -> Result<(bool, bool), Corrupt> {
    from.u8().map(|bits| (bits & 1 > 0, bits & 2 > 0))
}

fn read_state(
    registry: &SessionRegistry,
    from: &mut RowReader<'_>,
) -> Result<MessageState, Corrupt> {
    let flag = |from: &mut RowReader<'_>| {
        if from.version < VERSION_TOPICS { Ok(true) } else { from.row() }
    };

    Ok(match from.u8()? {
        0 => MessageState::Ready,
        1 => MessageState::InFlight {
            session: registry.read_owner(from.session()?)?,
            deadline: from.time()?,
            is_sole: flag(from)?,
        },
        2 => MessageState::Delayed { deadline: from.time()?, blocks: flag(from)? },
        _ => return Err(Corrupt::Malformed),
    })
}

fn read_extras(from: &mut RowReader<'_>) -> Result<Box<MessageExtras>, Corrupt> {
    let mut extras = MessageExtras::of_inline(from.bytes()?.into());
    if from.version >= VERSION_TOPICS {
        extras.expires = Some(from.time()?).filter(|at| *at != Elapsed::MAX);
        extras.failures = from.u32()?;
        (extras.is_suspect, extras.keeps_group) = read_two_flags(from)?;
        extras.history = from.bytes()?.into();
        extras.tag = from.bytes()?.into();
        extras.group = from.bytes()?.into();
    }
    Ok(extras)
}
