//! The queues' rows in a snapshot. Version 10 adds the fields in brackets, and all rows other than queues and messages.
//!
//! ```text
//! common:    room | sealed pages u64 {| lost messages u64} | the open page {| count u32 | count x change} | quota...
//! quota:     namespace | `Quota` | the principal that set it u32, from version 17 on
//! change:    topic | attempt u64 | deletes u8 | first place u32 | end u32 | phase u8 | missing votes or code u32 | due u64
//! phase:     0 = unsent, 1 = voting, 2 = refused, 3 = ended
//! queue:     name [| side u8 | count u32 | count x ( priority u8 | turn u64 ) {| held u8 | voided u64} | partition, if it is one]
//! partition: number u64 | version u64 | place u32 | `Policy` | breaker: until u64, open u8, ended u64, failed u64
//!              | strays: id u64, until u64 | longest dedup ms u32 {| incarnation u64 | managed u8 | due u64}
//! group:     number u64 | queue u32 | name | turn u64 | weight u8 | served u8 | flights u32 | unique u8 | last u64 | doomed u64
//!              | rests until u64
//! message:   id u64 | queue u32 | priority u8 [| body u64 | its size u32 | pushed u64 | group; most end here]
//!              | delivery u32 | state u8 | session 16 if in flight | deadline u64 unless ready [| alone or blocks u8 unless ready]
//!              | inline payload [| expires u64 | failures u32 | suspect u8 | history | tag | group that it was in], if it has any of it
//! state:     0 = ready, 1 = in flight, 2 = delayed
//! memo:      number u64 | queue u32 | kind and label | id u64 | until u64
//! schedule:  number u64 | queue u32 | `Schedule`
//! ```
//!
//! A row refers to its queue by that queue's position in the snapshot. Sealed pages are referenced, and not included.
//! From version 11 on, most messages are stored in runs (`runs.rs`). Version 12 adds the fields in braces, and a second bit to two bytes:
//! "detached" to a group's `unique`, and "keeps its group" to a message's `suspect`.

pub(super) mod normal;
pub(super) mod runs;

use super::bodies::BodyAt;
use super::capacity::{QueueRoom, QuotaRow};
use super::groups::{MessageGroup, Pace};
use super::labels::Memo;
use super::messages::{MessageHandle, MessageState, QueueMessage, Rare};
use super::schedules::Scheduled;
use super::topics::coordinator::{Change, Phase};
use super::topics::{Breaker, Partition, PolicyId};
use super::{Counts, LabelKey, Queue, Queues};
use crate::level::Level;
use crate::machine::codec::{
    Corrupt, LENGTH_BYTES, Part, RowReader, VERSION_CLAIMS, VERSION_OUTAGES, VERSION_TOPICS,
    begin_row, end_row, kept, put_bytes, put_count, put_owed, walk,
};
use crate::machine::collections::slab::NIL;
use crate::machine::collections::slice::{Slice, SliceProgress, shed_bytes, shed_map};
use crate::machine::collections::table;
use crate::machine::collections::table::Table;
use crate::machine::sessions::{Ledger, Resource, Wait};
use crate::machine::tenancy::Setter;
use crate::mutant::{self, Mutant};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Code;
use wire::auth::PrincipalId;
use wire::bytes::{Put, put_u32_at, u32_at};
use wire::queues::{Body, Row, Side};

/// Where a row names its queue.
const QUEUE_AT: usize = 8;
/// Messages that are written at the cost of one row: they lie side by side.
const MESSAGES_A_ROW: usize = 12;

/// The queues' tables in a snapshot, in their order.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::machine) enum QueueTable {
    Common,
    Queues,
    Groups,
    Messages,
    Memos,
    Schedules,
}

/// The snapshot that is being made, or read.
#[derive(Default)]
pub(super) struct QueuesWalk {
    /// At which it was begun.
    level: Level,
    common: Option<Vec<u8>>,
    places: Places,
    /// Messages are owed up to this id, from this queue's slot and id on, unless they are kept.
    upto: u64,
    at: (u32, u64),
    kept: BTreeMap<(u32, u64), Vec<u8>>,
    /// Queues that were read, by their place.
    read: Vec<u32>,
}

/// Where each queue stands among the queues of a snapshot that is being made, by its slot.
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

    /// Has a row name its queue by its place, which is the same wherever its slot lies.
    pub(super) fn rename(&self, row: &mut [u8]) {
        if !mutant::on(Mutant::QueueBySlot) {
            put_u32_at(row, QUEUE_AT, self.by_slot[u32_at(row, QUEUE_AT) as usize]);
        }
    }

    /// Goes on with the walk over rows that name a queue.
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
            self.rename(&mut out[at..]);
        })
    }
}

/// A row is about to change.
#[inline]
fn keep<R: table::Row>(table: &mut Table<R>, slot: u32, put: impl FnOnce(&mut Vec<u8>, &R)) {
    if table.owes(slot) {
        let bytes = kept(|out| put(out, &table[slot]));
        table.keep(slot, bytes);
    }
}

// ---- Making one ----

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

    pub(in crate::machine) fn begin_walk(&mut self, ledger: &Ledger, table: QueueTable) {
        match table {
            QueueTable::Common => {
                assert!(self.walk.kept.is_empty(), "one walk at a time");
                self.walk = QueuesWalk {
                    level: ledger.level(),
                    common: self.common(ledger),
                    ..QueuesWalk::default()
                };
            }
            QueueTable::Queues => self.queues.begin_walk(),
            QueueTable::Groups => self.groups.begin_walk(),
            QueueTable::Messages => self.walk.upto = ledger.issued(),
            QueueTable::Memos => self.memos.begin_walk(),
            QueueTable::Schedules => self.schedules.table.begin_walk(),
        }
    }

    pub(in crate::machine) fn walk(
        &mut self,
        ledger: &Ledger,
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
            QueueTable::Messages => self.walk_messages(ledger, slice, out),
            QueueTable::Memos => places.walk(&mut self.memos, put_memo, slice, out),
            QueueTable::Schedules => {
                places.walk(&mut self.schedules.table, put_schedule, slice, out)
            }
        }
    }

    /// Writes messages queue by queue and id by id: as they still are up to the next one that was kept, then that one.
    fn walk_messages(
        &mut self,
        ledger: &Ledger,
        slice: &mut Slice,
        out: &mut Vec<u8>,
    ) -> SliceProgress {
        while (self.walk.at.0 as usize) < self.walk.places.by_slot.len() {
            let ((queue, from), upto) = (self.walk.at, self.walk.upto);
            let kept = self.walk.kept.keys().next().filter(|at| at.0 == queue).map(|at| at.1);
            let still = self.queues.get(queue).into_iter().flat_map(|row| row.backlog.from(from));
            let still = still.take_while(|it| it.id < kept.unwrap_or(upto + 1));
            let (mut still, mut written) =
                (still.map(|it| self.message_of(queue, it)).peekable(), 0_usize);
            while let Some(first) = still.next() {
                let at = begin_row(out);
                let (count, last) = if first.dossier.is_none() && self.walk.level >= Level::BACKLOGS
                {
                    self.put_run(
                        out,
                        first,
                        core::iter::from_fn(|| still.next_if(|it| it.dossier.is_none())),
                    )
                } else {
                    self.put_message(out, &first, ledger, self.walk.level);
                    (1, first.handle.id)
                };
                end_row(out, at);
                self.walk.places.rename(&mut out[at..]);
                let rows =
                    (written + count).div_ceil(MESSAGES_A_ROW) - written.div_ceil(MESSAGES_A_ROW);
                written += count;
                if !slice.spend(rows, out.len() - at + LENGTH_BYTES) {
                    drop(still);
                    self.walk.at.1 = last + 1;
                    return SliceProgress::More;
                }
            }
            drop(still);
            let before = out.len();
            self.walk.at = kept.map_or((queue + 1, 0), |id| (queue, id + 1));
            if let Some(mut row) = kept.and_then(|id| self.walk.kept.remove(&(queue, id))) {
                self.walk.places.rename(&mut row);
                put_bytes(out, &row);
            }
            if !slice.spend(1, out.len() - before) {
                return SliceProgress::More;
            }
        }
        self.walk.upto = 0;
        SliceProgress::Done
    }

    /// A message is about to change.
    #[inline]
    pub(super) fn keep_message(&mut self, ledger: &Ledger, message: &QueueMessage) {
        let at = (message.queue, message.handle.id);
        if at.1 <= self.walk.upto && at >= self.walk.at {
            self.keep_owed(ledger, at);
        }
    }

    #[cold]
    fn keep_owed(&mut self, ledger: &Ledger, at: (u32, u64)) {
        if !self.walk.kept.contains_key(&at) {
            let message = &self.message(at.0, at.1);
            let bytes = kept(|out| self.put_message(out, message, ledger, self.walk.level));
            self.walk.kept.insert(at, bytes);
        }
    }

    #[inline]
    pub(super) fn keep_queue(&mut self, slot: u32) {
        keep(&mut self.queues, slot, |out, row| put_queue(out, row, self.walk.level));
    }

    pub(super) fn keep_group(&mut self, slot: u32) {
        keep(&mut self.groups, slot, put_group);
    }

    pub(super) fn keep_memo(&mut self, slot: u32) {
        keep(&mut self.memos, slot, put_memo);
    }

    pub(super) fn keep_schedule(&mut self, slot: u32) {
        keep(&mut self.schedules.table, slot, put_schedule);
    }

    pub(super) fn common(&self, ledger: &Ledger) -> Option<Vec<u8>> {
        let mut out = Vec::new();
        put_bytes(&mut out, &self.room.encode());
        out.put_u64(self.bodies.count);
        if ledger.level() >= Level::SALVAGE {
            out.put_u64(self.bodies.lost);
        }
        put_bytes(&mut out, &self.bodies.open.bytes);
        if ledger.level() >= Level::INCARNATIONS {
            put_count(&mut out, self.changes.len());
            self.changes.iter().for_each(|(topic, change)| put_change(&mut out, topic, change));
        }
        for row in &self.quotas {
            put_bytes(&mut out, &row.name);
            row.quota.write(&mut out);
            if ledger.level() >= Level::QUOTA_OWNERS {
                out.put_u32(row.setter.0.0);
            }
        }
        (ledger.level() >= Level::TOPICS).then_some(out)
    }

    pub(super) fn put_message(
        &self,
        out: &mut Vec<u8>,
        message: &QueueMessage,
        ledger: &Ledger,
        level: Level,
    ) {
        let (handle, is_new) = (message.handle, level >= Level::TOPICS);
        assert!(is_new || handle.body == BodyAt::INLINE, "pages come with their level");
        out.put_u64(handle.id);
        out.put_u32(message.queue);
        out.put_u8(handle.priority());
        if is_new {
            out.put_u64(handle.body.0);
            out.put_u32(handle.bytes());
            out.put_u64(handle.pushed.0);
            put_bytes(out, if handle.group == NIL { &[] } else { self.group_name(message) });
        }
        let Some(dossier) = message.dossier.map(|slot| &self.dossiers[slot]) else { return };
        out.put_u32(dossier.delivery);
        out.put_u8(dossier.state.stage().number());
        if let MessageState::InFlight { session, .. } = dossier.state {
            out.put(&ledger.session_id(session).0);
        }
        if let MessageState::InFlight { deadline, is_alone: flag, .. }
        | MessageState::Delayed { deadline, blocks: flag } = dossier.state
        {
            out.put_u64(deadline.0);
            out.extend(is_new.then_some(u8::from(flag)));
        }
        let Some(rare) = &dossier.rare else { return };
        put_bytes(out, &rare.inline);
        if is_new {
            out.put_u64(dossier.expires().0);
            out.put_u32(rare.failures);
            out.put_u8(two_flags(rare.is_suspect, rare.keeps_group));
            [&rare.history[..], &rare.tag, &rare.group]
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
    put_count(out, queue.loose_turns.len());
    for (priority, turn) in &queue.loose_turns {
        out.put_u8(*priority);
        out.put_u64(*turn);
    }
    if level >= Level::INCARNATIONS {
        out.put_u8(queue.is_held.into());
        out.put_u64(queue.voided);
    }
    let Some(it) = &queue.partition else { return };
    out.put_u64(it.number);
    out.put_u64(it.version);
    out.put_u32(it.place);
    it.policy.write(out);
    out.put_u64(it.breaker.until.0);
    out.put_u8(it.breaker.is_open.into());
    [it.breaker.ended, it.breaker.failed, it.strays.0, it.strays.1.0]
        .into_iter()
        .for_each(|it| out.put_u64(it));
    out.put_u32(it.dedup_ms_max);
    if level >= Level::INCARNATIONS {
        out.put_u64(it.incarnation);
        out.put_u8(it.is_managed.into());
        out.put_u64(it.due.0);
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
    let Pace { number, turn, weight, served, flights, last, doomed, rests_until, .. } = group.pace;
    out.put_u64(number);
    out.put_u32(group.queue);
    put_bytes(out, group.name());
    out.put_u64(turn);
    out.put(&[weight, served]);
    out.put_u32(flights);
    out.put_u8(two_flags(group.pace.is_unique, group.pace.is_detached));
    [last, doomed, rests_until.0].into_iter().for_each(|it| out.put_u64(it));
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

// ---- Reading one ----

impl Queues {
    pub(in crate::machine) fn read(
        &mut self,
        ledger: &mut Ledger,
        table: QueueTable,
        from: &mut RowReader<'_>,
    ) -> Result<Part, Corrupt> {
        match table {
            QueueTable::Common => self.read_common(from)?,
            QueueTable::Queues => self.read_queue(ledger, from)?,
            QueueTable::Groups => self.read_group(ledger, from)?,
            QueueTable::Messages => {
                let (id, queue) = self.read_head(from)?;
                let part = match id {
                    0 => self.read_run(ledger, queue, from)?,
                    _ => self.read_message(ledger, (id, queue), from)?,
                };
                if let Some(live) =
                    self.queues[queue].side(Side::Live).filter(|live| *live != queue)
                {
                    self.review_partition(ledger, live);
                }
                return Ok(part);
            }
            QueueTable::Memos => {
                let (number, queue) = self.read_head(from)?;
                let (kind, label) = from.bytes()?.split_first().ok_or(Corrupt::Malformed)?;
                let (key, id) = (LabelKey::new(queue, *kind, label).get().into(), from.u64()?);
                self.insert_memo(
                    ledger,
                    Memo { key, queue, number, id, until: remembered(from.time()?) },
                );
            }
            QueueTable::Schedules => {
                let (number, queue) = self.read_head(from)?;
                self.insert_schedule(queue, number, &from.row()?);
            }
        }
        Ok(Part::Last)
    }

    /// A row's number, and its queue's slot.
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

    fn read_queue(&mut self, ledger: &mut Ledger, from: &mut RowReader<'_>) -> Result<(), Corrupt> {
        let name = from.bytes()?;
        let (side, turns) =
            if from.version < VERSION_TOPICS { (0, 0) } else { (from.u8()?, from.u32()?) };
        let queue = self.queue(name, Side::from_number(side).ok_or(Corrupt::Malformed)?);
        self.walk.read.push(queue);
        for _ in 0..turns {
            self.queues.row_mut(queue).loose_turns.insert(from.u8()?, from.u64()?);
        }
        if from.version >= VERSION_OUTAGES {
            let row = self.queues.row_mut(queue);
            (row.is_held, row.voided) = (from.row()?, from.u64()?);
        }
        if from.left() > 0 {
            self.make_partition(queue, read_partition(from)?);
            self.review_partition(ledger, queue);
        }
        Ok(())
    }

    fn read_group(&mut self, ledger: &mut Ledger, from: &mut RowReader<'_>) -> Result<(), Corrupt> {
        let ((number, queue), name) = (self.read_head(from)?, from.bytes()?);
        let (turn, weight, served, flights) = (from.u64()?, from.u8()?, from.u8()?, from.u32()?);
        let ((is_unique, is_detached), last, doomed, rests_until) =
            (read_two_flags(from)?, from.u64()?, from.u64()?, from.time()?);
        self.make_group(
            ledger,
            queue,
            name,
            Pace {
                number,
                turn,
                weight,
                served,
                flights,
                is_unique,
                is_detached,
                last,
                doomed,
                rests_until,
            },
        );
        Ok(())
    }

    /// The slot of the group that is named, or [`NIL`].
    pub(super) fn group_named(&self, queue: u32, name: &[u8]) -> Result<u32, Corrupt> {
        match name {
            [] => Ok(NIL),
            name => self.find_group(queue, name).ok_or(Corrupt::Malformed),
        }
    }

    fn read_message(
        &mut self,
        ledger: &mut Ledger,
        (id, queue): (u64, u32),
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
        let stood =
            if from.left() > 0 { Some((from.u32()?, read_state(ledger, from)?)) } else { None };
        let rare = (from.left() > 0).then(|| read_rare(from)).transpose()?;
        let inline = || Some(MessageHandle::inline(id, priority, &rare.as_ref()?.inline));
        let mut message = self.insert(queue, handle.or_else(inline).ok_or(Corrupt::Malformed)?);
        if let Some((delivery, state)) = stood {
            rare.iter().for_each(|rare| self.count_dead(queue, rare, 1));
            let dossier = self.dossier(&mut message);
            (dossier.delivery, dossier.state, dossier.rare) = (delivery, state, rare);
        }
        self.link(ledger, &message);
        if let MessageState::InFlight { session, .. } = self.state(&message) {
            ledger.note_if_ended(session);
        }
        Ok(Part::Last)
    }

    /// Puts a wait for a message, which was read, in line.
    pub(in crate::machine) fn read_wait(
        &mut self,
        ledger: &mut Ledger,
        ticket: u64,
        wait: Wait,
    ) -> Result<(), Corrupt> {
        let queue = self.find(&wait.name, wait.ask.want().side).ok_or(Corrupt::Malformed)?;
        ledger.read_wait(self.waitlist(queue, wait.ask), Resource::Queue(queue), ticket, wait);
        self.note_next(ledger, queue);
        Ok(())
    }

    /// Frees some of a table. True: little is left.
    pub(in crate::machine) fn shed(&mut self, table: QueueTable, slice: &mut Slice) -> bool {
        match table {
            QueueTable::Common => {
                shed_map(&mut self.walk.kept, slice) && shed_map(&mut self.agenda, slice)
            }
            QueueTable::Queues => self.queues.shed(slice, |row, slice| {
                row.backlog.shed(slice)
                    && row.loose.shed(slice)
                    && shed_map(&mut row.turns, slice)
                    && row.partition.as_mut().is_none_or(|it| shed_map(&mut it.dead.groups, slice))
            }),
            QueueTable::Groups => self.groups.shed(slice, |row, slice| row.line.shed(slice)),
            QueueTable::Messages => {
                self.dossiers.shed(slice, |row, slice| shed_bytes(row.handle.bytes().into(), slice))
            }
            QueueTable::Memos => self.memos.shed(slice, |_, _| true),
            QueueTable::Schedules => self.schedules.table.shed(slice, |_, _| true),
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
    (it.strays, it.dedup_ms_max) = ((from.u64()?, from.time()?), from.u32()?);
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

fn read_state(ledger: &Ledger, from: &mut RowReader<'_>) -> Result<MessageState, Corrupt> {
    let flag = |from: &mut RowReader<'_>| {
        if from.version < VERSION_TOPICS { Ok(true) } else { from.row() }
    };
    Ok(match from.u8()? {
        0 => MessageState::Ready,
        1 => MessageState::InFlight {
            session: ledger.read_owner(from.session()?)?,
            deadline: from.time()?,
            is_alone: flag(from)?,
        },
        2 => delayed(MessageState::Delayed { deadline: from.time()?, blocks: flag(from)? }),
        _ => return Err(Corrupt::Malformed),
    })
}

fn read_rare(from: &mut RowReader<'_>) -> Result<Box<Rare>, Corrupt> {
    let mut rare = Rare::of_inline(from.bytes()?.into());
    if from.version >= VERSION_TOPICS {
        rare.expires = Some(from.time()?).filter(|at| *at != Elapsed::MAX);
        (rare.failures, (rare.is_suspect, rare.keeps_group)) = (from.u32()?, read_two_flags(from)?);
        (rare.history, rare.tag, rare.group) =
            (from.bytes()?.into(), from.bytes()?.into(), from.bytes()?.into());
    }
    Ok(rare)
}

/// A delayed message is restored as one.
fn delayed(state: MessageState) -> MessageState {
    if mutant::on(Mutant::DelayNotRestored) { MessageState::Ready } else { state }
}

/// What was remembered is remembered as long after a restore.
fn remembered(until: Elapsed) -> Elapsed {
    if mutant::on(Mutant::DedupNotRestored) { Elapsed::ZERO } else { until }
}
