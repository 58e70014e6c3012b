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
use super::topics::{Breaker, Partition, PolicyId};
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
use crate::machine::sessions::{Resource, SessionRegistry, Wait};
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
    /// `upto` is the highest message id in the snapshot, and `at` is the next (queue slot, id) to
    /// write. `saved` keeps the original encoding of each message that changed before it was
    /// written. It is empty for a message that was added meanwhile under a reserved id.
    upto: u64,
    at: (u32, u64),
    saved: BTreeMap<(u32, u64), Vec<u8>>,
    /// The slots of the queues read so far, by their position in the snapshot.
    read: Vec<u32>,
}

/// Maps each queue's slot to the queue's position in the snapshot being written.
#[derive(Default)]
pub(super) struct Places {
    by_slot: Vec<u32>,
    count: u32,
}

impl Places {
    pub(super) fn put(&mut self, slot: u32) {
        let at = slot as usize;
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
            QueueTable::Queues => self.queues.begin_walk(),
            QueueTable::Groups => self.groups.begin_walk(),
            QueueTable::Messages => self.walk.upto = registry.issued(),
            QueueTable::Memos => self.memos.begin_walk(),
            QueueTable::Schedules => self.schedules.table.begin_walk(),
        }
    }

    pub(in crate::machine) fn walk(
        &mut self,
        registry: &SessionRegistry,
        table: QueueTable,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        let QueuesWalk { level, common, places, .. } = &mut self.walk;
        match table {
            QueueTable::Common => {
                let Some(row) = common.take() else { return SliceProgress::Done };
                put_bytes(out, &row);
                if slice.spend(1, row.len()) { SliceProgress::Done } else { SliceProgress::More }
            }
            QueueTable::Queues => walk(&mut self.queues, slice, out, |table, owed, out| {
                put_owed(out, owed, |out| put_queue(out, &table[owed.slot], *level));
                places.put(owed.slot);
            }),
            QueueTable::Groups => places.walk(&mut self.groups, put_group, slice, out),
            QueueTable::Messages => self.walk_messages(registry, slice, out),
            QueueTable::Memos => places.walk(&mut self.memos, put_memo, slice, out),
            QueueTable::Schedules => {
                places.walk(&mut self.schedules.table, put_schedule, slice, out)
            }
        }
    }

    /// Writes messages in order of queue and id, merging the unchanged ones with those that were
    /// saved before a change.
    fn walk_messages(
        &mut self,
        registry: &SessionRegistry,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        while (self.walk.at.0 as usize) < self.walk.places.by_slot.len() {
            let ((queue, from), upto) = (self.walk.at, self.walk.upto);
            let saved = self.walk.saved.keys().next().filter(|at| at.0 == queue).map(|at| at.1);
            let unchanged =
                self.queues.get(queue).into_iter().flat_map(|row| row.backlog.from(from));
            let unchanged = unchanged.take_while(|it| it.id < saved.unwrap_or(upto + 1));
            let (mut unchanged, mut written) =
                (unchanged.map(|it| self.message_of(queue, it)).peekable(), 0_usize);
            while let Some(first) = unchanged.next() {
                let at = begin_row(out);
                let (count, last) = if first.message_row.is_none()
                    && self.walk.level >= Level::BACKLOG_BUDGETS
                {
                    self.put_run(
                        out,
                        first,
                        core::iter::from_fn(|| unchanged.next_if(|it| it.message_row.is_none())),
                    )
                } else {
                    self.put_message(out, &first, registry, self.walk.level);
                    (1, first.handle.id)
                };
                end_row(out, at);
                self.walk.places.slot_to_position(&mut out[at..]);
                let rows = (written + count).div_ceil(MESSAGES_PER_ROW)
                    - written.div_ceil(MESSAGES_PER_ROW);
                written += count;
                if !slice.spend(rows, out.len() - at + LENGTH_BYTES) {
                    drop(unchanged);
                    self.walk.at.1 = last + 1;
                    return SliceProgress::More;
                }
            }
            drop(unchanged);
            let before = out.len();
            self.walk.at = saved.map_or((queue + 1, 0), |id| (queue, id + 1));
            let row = saved.and_then(|id| self.walk.saved.remove(&(queue, id)));
            if let Some(mut row) = row.filter(|row| !row.is_empty()) {
                self.walk.places.slot_to_position(&mut row);
                put_bytes(out, &row);
            }
            if !slice.spend(1, out.len() - before) {
                return SliceProgress::More;
            }
        }
        self.walk.upto = 0;
        SliceProgress::Done
    }

    /// Preserves a message's current state for the snapshot in progress. Must be called before the
    /// message changes.
    #[inline]
    pub(super) fn save_message(&mut self, registry: &SessionRegistry, message: &QueueMessage) {
        let at = (message.queue, message.handle.id);
        if at.1 <= self.walk.upto && at >= self.walk.at {
            self.save_for_snapshot(registry, at);
        }
    }

    /// Keeps a new message out of the snapshot in progress, although its id was reserved before
    /// that began.
    pub(super) fn omit_from_snapshot(&mut self, at: (u32, u64)) {
        if at.1 <= self.walk.upto && at >= self.walk.at {
            self.walk.saved.insert(at, Vec::new());
        }
    }

    #[cold]
    fn save_for_snapshot(&mut self, registry: &SessionRegistry, at: (u32, u64)) {
        if !self.walk.saved.contains_key(&at) {
            let message = &self.message(at.0, at.1);
            let bytes = saved_row(|out| self.put_message(out, message, registry, self.walk.level));
            self.walk.saved.insert(at, bytes);
        }
    }

    #[inline]
    pub(super) fn save_queue(&mut self, slot: u32) {
        save_row(&mut self.queues, slot, |out, row| put_queue(out, row, self.walk.level));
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

    pub(super) fn common(&self, registry: &SessionRegistry) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        put_bytes(&mut out, &self.room.encode());
        out.put_u64(self.bodies.count);
        if registry.level() >= Level::PAGE_SALVAGE {
            out.put_u64(self.bodies.lost);
        }
        put_bytes(&mut out, &self.bodies.open.bytes);
        if registry.level() >= Level::TOPIC_INCARNATIONS {
            put_count(&mut out, self.changes.len());
            self.changes.iter().for_each(|(topic, change)| put_change(&mut out, topic, change));
        }
        for row in &self.quotas {
            put_bytes(&mut out, &row.name);
            row.quota.write(&mut out);
            if registry.level() >= Level::QUOTA_OWNERS {
                out.put_u32(row.setter.0.0);
            }
        }
        (registry.level() >= Level::TOPICS).then_some(out)
    }

    pub(super) fn put_message(
        &self,
        out: &mut Vec<u8>,
        message: &QueueMessage,
        registry: &SessionRegistry,
        level: Level,
    ) {
        let (handle, is_new) = (message.handle, level >= Level::TOPICS);
        assert!(is_new || handle.body == BodyAt::INLINE, "older levels have no pages");
        out.put_u64(handle.id);
        out.put_u32(message.queue);
        out.put_u8(handle.priority());
        if is_new {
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
        if let MessageState::InFlight { deadline, is_sole: flag, .. }
        | MessageState::Delayed { deadline, blocks: flag } = message_row.state
        {
            out.put_u64(deadline.0);
            out.extend(is_new.then_some(u8::from(flag)));
        }
        let Some(extras) = &message_row.extras else { return };
        put_bytes(out, &extras.inline);
        if is_new {
            out.put_u64(message_row.expires().0);
            out.put_u32(extras.failures);
            out.put_u8(two_flags(extras.is_suspect, extras.keeps_group));
            [&extras.history[..], &extras.tag, &extras.group]
                .into_iter()
                .for_each(|it| put_bytes(out, it));
        }
    }
}

pub(super) fn put_queue(out: &mut Vec<u8>, queue: &Queue, level: Level) {
    put_bytes(out, &queue.name);
    if level < Level::TOPICS {
        return;
    }
    out.put_u8(queue.side.number());
    put_count(out, queue.ungrouped_turns.len());
    for (priority, turn) in &queue.ungrouped_turns {
        out.put_u8(*priority);
        out.put_u64(*turn);
    }
    if level >= Level::TOPIC_INCARNATIONS {
        out.put_u8(queue.is_held.into());
        out.put_u64(queue.voided);
    }
    if level >= Level::SUBSCRIPTIONS {
        put_subscribers(out, queue.subscribers.as_deref());
    }
    let Some(it) = &queue.partition else { return };
    out.put_u64(it.number);
    out.put_u64(it.version);
    out.put_u32(it.place);
    it.policy.write(out);
    out.put_u64(it.breaker.until.0);
    out.put_u8(it.breaker.is_open.into());
    [it.breaker.ended, it.breaker.failed, it.unmigrated_keys.0, it.unmigrated_keys.1.0]
        .into_iter()
        .for_each(|it| out.put_u64(it));
    out.put_u32(it.dedup_ms_max);
    if level >= Level::TOPIC_INCARNATIONS {
        out.put_u64(it.incarnation);
        out.put_u8(it.is_managed.into());
        out.put_u64(it.due.0);
    }
    it.subscription.iter().for_each(|it| put_subscriber(out, it));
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
    let GroupState {
        number,
        turn,
        weight,
        served,
        in_flight_max,
        last,
        dead_letter_through,
        paused_until,
        ..
    } = group.group_state;
    out.put_u64(number);
    out.put_u32(group.queue);
    put_bytes(out, group.name());
    out.put_u64(turn);
    out.put(&[weight, served]);
    out.put_u32(in_flight_max);
    out.put_u8(two_flags(group.group_state.is_unique, group.group_state.is_detached));
    [last, dead_letter_through, paused_until.0].into_iter().for_each(|it| out.put_u64(it));
}

pub(super) fn put_memo(out: &mut Vec<u8>, memo: &Memo) {
    out.put_u64(memo.number);
    out.put_u32(memo.queue);
    put_bytes(out, &memo.key[LabelKey::LABEL_AT - 1..]);
    out.put_u64(memo.id);
    out.put_u64(memo.until.0);
}

pub(super) fn put_schedule(out: &mut Vec<u8>, schedule: &Scheduled) {
    out.put_u64(schedule.number);
    out.put_u32(schedule.queue);
    out.put(&schedule.bytes);
}

// ---- Reading a snapshot ----

impl Queues {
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
            QueueTable::Messages => {
                let (id, queue) = self.read_head(from)?;
                let part = match id {
                    0 => self.read_run(registry, queue, from)?,
                    _ => self.read_message(registry, id, queue, from)?,
                };
                if let Some(live) =
                    self.queues[queue].side(SubQueue::Live).filter(|live| *live != queue)
                {
                    self.refresh_partition(registry, live);
                }
                return Ok(part);
            }
            QueueTable::Memos => {
                let (number, queue) = self.read_head(from)?;
                let (kind, label) = from.bytes()?.split_first().ok_or(Corrupt::Malformed)?;
                let (key, id) = (LabelKey::new(queue, *kind, label).get().into(), from.u64()?);
                self.insert_memo(registry, Memo { key, queue, number, id, until: from.time()? });
            }
            QueueTable::Schedules => {
                let (number, queue) = self.read_head(from)?;
                self.insert_schedule(queue, number, &from.row()?);
            }
        }
        Ok(Part::Last)
    }

    /// Reads the start of a row. Returns the row's number and its queue's slot.
    fn read_head(&self, from: &mut RowReader<'_>) -> Result<(u64, u32), Corrupt> {
        Ok((from.u64()?, *self.walk.read.get(from.u32()? as usize).ok_or(Corrupt::Malformed)?))
    }

    fn read_common(&mut self, from: &mut RowReader<'_>) -> Result<(), Corrupt> {
        self.room = QueueRoom::decode(from.bytes()?).ok_or(Corrupt::Malformed)?;
        self.bodies.count = from.u64()?;
        if from.version >= crate::machine::codec::VERSION_OUTAGES {
            self.bodies.lost = from.u64()?;
        }
        for body in Body::each(from.bytes()?) {
            self.bodies.open.push(&body.map_err(|_| Corrupt::Malformed)?);
        }
        for _ in 0..if from.version >= VERSION_OUTAGES { from.u32()? } else { 0 } {
            self.changes.insert(from.bytes()?.into(), read_change(from)?);
        }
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

    fn read_queue(
        &mut self,
        registry: &mut SessionRegistry,
        from: &mut RowReader<'_>,
    ) -> Result<(), Corrupt> {
        let name = from.bytes()?;
        let (side, turns) =
            if from.version < VERSION_TOPICS { (0, 0) } else { (from.u8()?, from.u32()?) };
        let queue = self.queue(name, SubQueue::from_number(side).ok_or(Corrupt::Malformed)?);
        self.walk.read.push(queue);
        for _ in 0..turns {
            self.queues.row_mut(queue).ungrouped_turns.insert(from.u8()?, from.u64()?);
        }
        if from.version >= VERSION_OUTAGES {
            let row = self.queues.row_mut(queue);
            (row.is_held, row.voided) = (from.row()?, from.u64()?);
        }
        if from.version >= VERSION_SUBSCRIPTIONS {
            self.read_subscribers(queue, from)?;
        }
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
        let ((number, queue), name) = (self.read_head(from)?, from.bytes()?);
        let (turn, weight, served, in_flight_max) =
            (from.u64()?, from.u8()?, from.u8()?, from.u32()?);
        let ((is_unique, is_detached), last, dead_letter_through, paused_until) =
            (read_two_flags(from)?, from.u64()?, from.u64()?, from.time()?);
        self.make_group(
            registry,
            queue,
            name,
            GroupState {
                number,
                turn,
                weight,
                served,
                in_flight_max,
                is_unique,
                is_detached,
                last,
                dead_letter_through,
                paused_until,
            },
        );
        Ok(())
    }

    /// The slot of the message group with this name, or [`NIL`] if the name is empty.
    pub(super) fn group_named(&self, queue: u32, name: &[u8]) -> Result<u32, Corrupt> {
        match name {
            [] => Ok(NIL),
            name => self.find_group(queue, name).ok_or(Corrupt::Malformed),
        }
    }

    fn read_message(
        &mut self,
        registry: &mut SessionRegistry,
        id: u64,
        queue: u32,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        let priority = from.u8()?;
        let mut handle = None;
        if from.version >= VERSION_TOPICS {
            let (body, bytes, pushed) = (BodyAt(from.u64()?), from.u32()?, from.time()?);
            let group = self.group_named(queue, from.bytes()?)?;
            if body != BodyAt::INLINE {
                self.bodies.hold(body, bytes);
            }
            handle = Some(MessageHandle {
                id,
                body,
                pushed,
                group,
                packed: MessageHandle::pack(bytes as usize, priority),
            });
        }
        let delivery_state =
            if from.left() > 0 { Some((from.u32()?, read_state(registry, from)?)) } else { None };
        let extras = (from.left() > 0).then(|| read_extras(from)).transpose()?;
        let inline = || Some(MessageHandle::inline(id, priority, &extras.as_ref()?.inline));
        let mut message = self.insert(queue, handle.or_else(inline).ok_or(Corrupt::Malformed)?);
        if let Some((delivery, state)) = delivery_state {
            extras.iter().for_each(|extras| self.count_dead(queue, extras, 1));
            let message_row = self.message_row(&mut message);
            (message_row.delivery, message_row.state, message_row.extras) =
                (delivery, state, extras);
        }
        self.link(registry, &message);
        if let MessageState::InFlight { session, .. } = self.state(&message) {
            registry.note_if_ended(session);
        }
        Ok(Part::Last)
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
            QueueTable::Queues => self.queues.free_slice(slice, |row, slice| {
                row.backlog.free_slice(slice)
                    && row.ungrouped.free_slice(slice)
                    && free_map_slice(&mut row.turns, slice)
                    && row
                        .partition
                        .as_mut()
                        .is_none_or(|it| free_map_slice(&mut it.dead.groups, slice))
            }),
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

fn read_partition(from: &mut RowReader<'_>) -> Result<Partition, Corrupt> {
    let (number, version, place) = (from.u64()?, from.u64()?, from.u32()?);
    let mut it = Partition::new(number, PolicyId { incarnation: 0, version, place }, from.row()?);
    it.breaker = Breaker {
        until: from.time()?,
        is_open: from.row()?,
        ended: from.u64()?,
        failed: from.u64()?,
    };
    (it.unmigrated_keys, it.dedup_ms_max) = ((from.u64()?, from.time()?), from.u32()?);
    if from.version >= VERSION_OUTAGES {
        (it.incarnation, it.is_managed, it.due) = (from.u64()?, from.row()?, from.time()?);
    }
    Ok(it)
}

fn read_change(from: &mut RowReader<'_>) -> Result<Change, Corrupt> {
    let (attempt, deletes, places) = (from.u64()?, from.row()?, from.u32()?..from.u32()?);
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
        (extras.failures, (extras.is_suspect, extras.keeps_group)) =
            (from.u32()?, read_two_flags(from)?);
        (extras.history, extras.tag, extras.group) =
            (from.bytes()?.into(), from.bytes()?.into(), from.bytes()?.into());
    }
    Ok(extras)
}
