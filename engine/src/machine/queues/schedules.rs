//! Schedules: a message at each tick.
//!
//! The machine has no calendar, and does not read what a schedule says. Whoever leads works the ticks out, and says each in a
//! [`Strike`]. That is taken only if it names the tick that is next here: so each tick is taken once, whatever clocks say.

use super::capacity::SCHEDULE_BYTES;
use super::{LabelKey, Pushed, Queues};
use crate::limits::SCHEDULES_MAX;
use crate::machine::Turn;
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::collections::table;
use crate::machine::collections::table::Table;
use crate::machine::sessions::Ledger;
use crate::mutant::{self, Mutant};
use crate::secret::Secret;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Code;
use wire::bytes::{Put, Reader};
use wire::message::QueueSchedule;
use wire::queues::{Draft, Row, Schedule};

/// A schedule's tick has come: the payload of a [`STRIKE`](crate::entry::kind::STRIKE) entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Strike {
    /// The schedule's number.
    pub schedule: u64,
    /// The tick, in milliseconds since 1970; 0 = none was worked out so far.
    pub tick_ms: u64,
    /// The one after it.
    pub next_ms: u64,
    /// Whether a message is pushed for it.
    pub pushes: bool,
}

impl Strike {
    /// Its bytes.
    pub fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        [self.schedule, self.tick_ms, self.next_ms].into_iter().for_each(|it| out.put_u64(it));
        out.put_u8(self.pushes.into());
        out
    }

    /// Reads them.
    pub fn decode(bytes: &[u8]) -> Option<Strike> {
        let mut from = Reader::new(bytes);
        let (schedule, tick_ms, next_ms) = (from.u64().ok()?, from.u64().ok()?, from.u64().ok()?);
        Some(Strike { schedule, tick_ms, next_ms, pushes: from.u8().ok()? > 0 })
    }
}

/// A shard's schedules.
pub(super) struct Schedules {
    pub(super) table: Table<Scheduled>,
    /// Slots, by next tick and number.
    by_tick: BTreeMap<(u64, u64), u32>,
    /// The same, by queue and number.
    by_queue: BTreeMap<(u32, u64), u32>,
}

/// A schedule's row.
pub(super) struct Scheduled {
    /// A [`LabelKey`].
    key: SmallBytes,
    pub(super) queue: u32,
    pub(super) number: u64,
    /// A [`Schedule`].
    pub(super) bytes: Vec<u8>,
}

impl table::Row for Scheduled {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl Scheduled {
    fn get(&self) -> Schedule<'_> {
        Schedule::only(&self.bytes).expect("it was written here")
    }
}

impl Schedules {
    pub(super) fn new(secret: Secret) -> Schedules {
        Schedules { table: Table::new(secret), by_tick: BTreeMap::new(), by_queue: BTreeMap::new() }
    }

    /// Those of a queue, from a number on.
    pub(super) fn of(&self, queue: u32, from: u64) -> impl Iterator<Item = &Scheduled> {
        self.by_queue.range((queue, from)..=(queue, u64::MAX)).map(|(_, slot)| &self.table[*slot])
    }
}

impl Queues {
    /// All schedules with their numbers, the one first that ticks next.
    pub(in crate::machine) fn next_ticks(&self) -> impl Iterator<Item = (u64, Schedule<'_>)> {
        self.schedules
            .by_tick
            .iter()
            .map(|((_, number), slot)| (*number, self.schedules.table[*slot].get()))
    }

    /// Makes, replaces or ends a schedule. One that ticks as before keeps its next tick.
    pub(super) fn schedule(
        &mut self,
        ledger: &mut Ledger,
        it: &QueueSchedule<'_>,
    ) -> Result<(), Code> {
        let &QueueSchedule { priority, missed, name, label, when, zone, payload, .. } = it;
        let found = self.queues.find(name);
        let before =
            found.and_then(|queue| self.schedules.table.find(LabelKey::new(queue, 0, label).get()));
        match before {
            None if when.is_empty() => return Err(Code::ScheduleUnknown),
            None if self.schedules.table.len() >= SCHEDULES_MAX => return Err(Code::StateFull),
            None if !self.quota(name).creates && self.version(found) == 0 => {
                return Err(Code::TopicUnknown);
            }
            None => self.vet_queues(usize::from(found.is_none())).and(self.vet_memory(found))?,
            Some(_) => {}
        }
        let (queue, before) = (
            self.queue(name, wire::queues::Side::Live),
            before.map(|slot| self.take_schedule(slot)),
        );
        if when.is_empty() {
            self.prune_queue(queue);
            return Ok(());
        }
        let same =
            before.as_ref().map(Scheduled::get).filter(|it| (it.when, it.zone) == (when, zone));
        let (next_ms, pushed, skipped) =
            same.map_or((0, 0, 0), |it| (it.next_ms, it.pushed, it.skipped));
        let schedule =
            Schedule { next_ms, pushed, skipped, priority, missed, label, when, zone, payload };
        self.insert_schedule(queue, ledger.issue(), &schedule);
        Ok(())
    }

    /// A leader says that a tick has come.
    pub(in crate::machine) fn strike(
        &mut self,
        ledger: &mut Ledger,
        strike: Strike,
        turn: &mut Turn<'_>,
    ) {
        let found = self.schedules.by_tick.get(&(strike.tick_ms, strike.schedule)).copied();
        let Some(slot) = found.filter(|_| strike.next_ms > strike.tick_ms) else { return };
        let row = self.take_schedule(slot);
        let mut schedule = Schedule { next_ms: next_tick(strike), ..row.get() };
        let (draft, mut pushed) = (
            Draft { priority: schedule.priority, ..Draft::of(schedule.payload) },
            Pushed::default(),
        );
        pushed.add(&draft);
        let pushes = strike.pushes && !ledger.is_foreign_row(&self.queues[row.queue].name);
        if pushes && self.vet_room(&[], Some(row.queue), &pushed).is_ok() {
            self.enqueue(ledger, row.queue, &draft);
            schedule.pushed += 1;
        } else {
            schedule.skipped += u64::from(strike.tick_ms > 0);
        }
        self.insert_schedule(row.queue, row.number, &schedule);
        self.advance(ledger, row.queue, turn);
    }

    pub(super) fn insert_schedule(&mut self, queue: u32, number: u64, schedule: &Schedule<'_>) {
        let (key, bytes) =
            (LabelKey::new(queue, 0, schedule.label).get().into(), schedule.to_bytes());
        let slot = self.schedules.table.insert(Scheduled { key, queue, number, bytes });
        self.schedules.by_tick.insert((schedule.next_ms, number), slot);
        self.schedules.by_queue.insert((queue, number), slot);
        self.charge(queue, SCHEDULE_BYTES);
    }

    /// Ends a queue's schedules, as far as the steps go.
    pub(super) fn drop_schedules(&mut self, queue: u32, turn: &mut Turn<'_>) {
        let all = (queue, 0)..=(queue, u64::MAX);
        while turn.steps > 0
            && let Some((_, &slot)) = self.schedules.by_queue.range(all.clone()).next()
        {
            turn.step();
            self.take_schedule(slot);
        }
    }

    fn take_schedule(&mut self, slot: u32) -> Scheduled {
        self.keep_schedule(slot);
        let row = self.schedules.table.remove(slot);
        assert_eq!(self.schedules.by_tick.remove(&(row.get().next_ms, row.number)), Some(slot));
        assert_eq!(self.schedules.by_queue.remove(&(row.queue, row.number)), Some(slot));
        self.charge(row.queue, -SCHEDULE_BYTES);
        row
    }
}

/// A tick that was taken is not the next one any more, also if it came late.
fn next_tick(strike: Strike) -> u64 {
    let stays = mutant::on(Mutant::TickDoubled) && strike.pushes;
    if stays { strike.tick_ms } else { strike.next_ms }
}
