//! Schedules, which push a message to a queue at recurring times, called *ticks*.
//!
//! The state machine has no calendar, and does not interpret a schedule's expression. The leader
//! computes the ticks, and proposes each as a [`ScheduleTick`] log entry. The entry takes effect
//! only if it names the schedule's next tick. So each tick fires once, even if successive leaders'
//! clocks disagree.

use super::capacity::SCHEDULE_BYTES;
use super::{LabelKey, Pushed, Queues};
use crate::limits::SCHEDULES_MAX;
use crate::machine::ApplyContext;
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::collections::table;
use crate::machine::collections::table::Table;
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::secret::Secret;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Code;
use wire::bytes::{Put, Reader};
use wire::message::QueueSchedule;
use wire::queues::{Draft, Row, Schedule, SubQueue};

/// The time of a schedule's next tick until the leader has computed the first one.
const TICK_NOT_COMPUTED: u64 = 0;

/// A due tick of a schedule: the payload of a [`SCHEDULE_FIRE`](crate::entry::kind::SCHEDULE_FIRE)
/// entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScheduleTick {
    /// The schedule's number.
    pub schedule: u64,
    /// The time of the tick, in Unix milliseconds; 0 if the schedule's first tick has not been
    /// computed yet.
    pub tick_ms: u64,
    /// The time of the following tick.
    pub next_ms: u64,
    /// True if this tick pushes a message, false if it is skipped.
    pub pushes: bool,
}

impl ScheduleTick {
    /// Encodes the entry's payload.
    pub fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64(self.schedule);
        out.put_u64(self.tick_ms);
        out.put_u64(self.next_ms);
        out.put_u8(self.pushes.into());
        out
    }

    /// Decodes the entry's payload.
    pub fn decode(bytes: &[u8]) -> Option<ScheduleTick> {
        let mut from = Reader::new(bytes);
        Some(ScheduleTick {
            schedule: from.u64().ok()?,
            tick_ms: from.u64().ok()?,
            next_ms: from.u64().ok()?,
            pushes: from.u8().ok()? > 0,
        })
    }
}

/// A shard's schedules.
pub(super) struct Schedules {
    pub(super) table: Table<Scheduled>,
    /// Maps (time of the next tick, schedule number) to a slot in `table`.
    by_tick: BTreeMap<(u64, u64), u32>,
    /// Maps (queue, schedule number) to a slot in `table`.
    by_queue: BTreeMap<(QueueId, u64), u32>,
}

/// A schedule's row.
pub(super) struct Scheduled {
    /// The table key: the queue's slot and the schedule's name, encoded as a [`LabelKey`].
    key: SmallBytes,
    pub(super) queue: QueueId,
    pub(super) number: u64,
    /// An encoded [`Schedule`].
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

    /// Returns the slot of a queue's schedule with the name `label`.
    #[inline]
    pub(super) fn find(&self, queue: QueueId, label: &[u8]) -> Option<u32> {
        // This table has only one kind of row, so the key's kind byte is always 0.
        self.table.find(LabelKey::new(queue, LabelKey::NO_KIND, label).get())
    }

    /// A queue's schedules, starting at schedule number `from`.
    pub(super) fn of(&self, queue: QueueId, from: u64) -> impl Iterator<Item = &Scheduled> {
        self.by_queue.range((queue, from)..=(queue, u64::MAX)).map(|(_, slot)| &self.table[*slot])
    }
}

impl Queues {
    /// All schedules with their numbers, ordered by next tick.
    pub(in crate::machine) fn next_ticks(&self) -> impl Iterator<Item = (u64, Schedule<'_>)> {
        self.schedules
            .by_tick
            .iter()
            .map(|((_, number), slot)| (*number, self.schedules.table[*slot].get()))
    }

    /// Creates, replaces or removes a schedule. A replacement with the same expression and time
    /// zone keeps its next tick.
    pub(super) fn schedule(
        &mut self,
        registry: &mut SessionRegistry,
        request: &QueueSchedule<'_>,
    ) -> Result<(), Code> {
        let &QueueSchedule { priority, missed, name, label, when, zone, payload, .. } = request;
        let found = self.queues.find(name);
        let old_slot = found.and_then(|queue| self.schedules.find(queue, label));

        // An empty `when` asks to remove the schedule, and its queue if that is then unused.
        if when.is_empty() {
            let slot = old_slot.ok_or(Code::ScheduleUnknown)?;
            let removed = self.take_schedule(slot);
            self.prune_queue(removed.queue);
            return Ok(());
        }

        // A new schedule needs room, whereas a replacement takes the place of the old one.
        if old_slot.is_none() {
            self.validate_new_schedule(name, found)?;
        }

        // Create the queue if it is missing.
        let queue = self.find_or_create_queue(name, SubQueue::Live);
        let old = old_slot.map(|slot| self.take_schedule(slot));

        let mut schedule = Schedule {
            next_ms: TICK_NOT_COMPUTED,
            pushed: 0,
            skipped: 0,
            priority,
            missed,
            label,
            when,
            zone,
            payload,
        };

        // If the timing is unchanged, keep the next tick and the counters.
        if let Some(old) = old.as_ref().map(Scheduled::get)
            && old.when == when
            && old.zone == zone
        {
            schedule.next_ms = old.next_ms;
            schedule.pushed = old.pushed;
            schedule.skipped = old.skipped;
        }

        self.insert_schedule(queue, registry.issue_number(), &schedule);
        Ok(())
    }

    /// Checks that the queue called `name` may get one more schedule. `queue` is its slot, if it
    /// exists.
    fn validate_new_schedule(&self, name: &[u8], queue: Option<QueueId>) -> Result<(), Code> {
        if queue.is_some_and(|it| self.queues[it].subscription().is_some()) {
            return Err(Code::SubscriptionUnfit);
        }
        if self.schedules.table.len() >= SCHEDULES_MAX {
            return Err(Code::StateFull);
        }
        if !self.quota(name).creates && !self.is_partition(queue) {
            return Err(Code::TopicUnknown);
        }

        let new_queues = usize::from(queue.is_none());
        self.validate_room_for_queues(new_queues)?;
        self.validate_memory(queue)
    }

    /// Applies a tick that a leader has proposed: moves the schedule on to its next tick, and
    /// pushes its message. The tick is skipped if the queue has no room.
    pub(in crate::machine) fn fire_schedule(
        &mut self,
        registry: &mut SessionRegistry,
        tick: ScheduleTick,
        context: &mut ApplyContext<'_>,
    ) {
        // Ignore the entry unless it names the schedule's next tick.
        let Some(&slot) = self.schedules.by_tick.get(&(tick.tick_ms, tick.schedule)) else {
            return;
        };

        // An entry moves the next tick back only after the wall clock was set back.
        let is_rewind =
            tick.next_ms < tick.tick_ms && !tick.pushes && registry.rules().rewound_ticks;
        if tick.next_ms <= tick.tick_ms && !is_rewind {
            return;
        }

        // The schedule is indexed by its next tick, so take it out, and insert it again below.
        let row = self.take_schedule(slot);
        let mut schedule = Schedule { next_ms: tick.next_ms, ..row.get() };

        // If a split has moved the queue to another shard, only that shard pushes.
        let should_push = tick.pushes && !registry.is_foreign_row(&self.queues[row.queue].name);
        let was_pushed = should_push && self.push_scheduled(registry, row.queue, &schedule);

        // A schedule's first entry only sets the time of its first tick, and skips nothing.
        let is_first_entry = tick.tick_ms == TICK_NOT_COMPUTED;
        if was_pushed {
            schedule.pushed += 1;
        } else if !is_first_entry && !is_rewind {
            schedule.skipped += 1;
        }

        self.insert_schedule(row.queue, row.number, &schedule);

        // Serve the waiting consumers. A tick has pushed at most one message for them.
        self.advance_after_send(registry, row.queue, 1, context);
    }

    /// Appends a schedule's message to its queue. Returns false if the queue refuses it.
    fn push_scheduled(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        schedule: &Schedule<'_>,
    ) -> bool {
        let draft = Draft { priority: schedule.priority, ..Draft::of(schedule.payload) };

        // The message is not part of a batch, so no other message counts before it.
        let before = Pushed::default();
        let mut pushed = before;
        pushed.add(&draft);
        let name = &self.queues[queue].name;
        let drafts = || [draft].into_iter();
        let capacity = self.validate_capacity(name, Some(queue), before, &mut pushed, drafts);
        if let Err(refusal) = capacity {
            self.note_refusal(registry, refusal);
            return false;
        }

        self.enqueue(registry, queue, &draft);
        true
    }

    pub(super) fn insert_schedule(&mut self, queue: QueueId, number: u64, schedule: &Schedule<'_>) {
        let key = LabelKey::new(queue, LabelKey::NO_KIND, schedule.label).get().into();
        let bytes = schedule.to_bytes();
        let slot = self.schedules.table.insert(Scheduled { key, queue, number, bytes });

        self.schedules.by_tick.insert((schedule.next_ms, number), slot);
        self.schedules.by_queue.insert((queue, number), slot);
        self.charge(queue, SCHEDULE_BYTES);
    }

    /// Removes a queue's schedules, within the step budget.
    pub(super) fn drop_schedules(&mut self, queue: QueueId, context: &mut ApplyContext<'_>) {
        let all = (queue, 0)..=(queue, u64::MAX);
        while context.steps > 0
            && let Some((_, &slot)) = self.schedules.by_queue.range(all.clone()).next()
        {
            context.step();
            self.take_schedule(slot);
        }
    }

    fn take_schedule(&mut self, slot: u32) -> Scheduled {
        self.save_schedule(slot);
        let row = self.schedules.table.remove(slot);

        let by_tick = self.schedules.by_tick.remove(&(row.get().next_ms, row.number));
        assert_eq!(by_tick, Some(slot));
        let by_queue = self.schedules.by_queue.remove(&(row.queue, row.number));
        assert_eq!(by_queue, Some(slot));

        self.charge(row.queue, -SCHEDULE_BYTES);
        row
    }
}
