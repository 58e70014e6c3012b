//! Read-only views of queues and messages.

use super::NO_POLICY;
use super::bodies::BodyAt;
use super::change::{MessageFilter, NO_NEXT_PAGE};
use super::delivery::ReplyBudget;
use super::groups::MessageGroup;
use super::labels::MemoKind;
use super::messages::{MessageState, QueueMessage};
use super::trace::NO_CONSUMER;
use super::{Queue, Queues};
use crate::limits::QUEUE_ROWS_SHOWN_MAX;
use crate::machine::ReadAt;
use crate::machine::pagination::{ListPage, PageLimits};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::status::MachineStatus;
use crate::time::{Elapsed, millis};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;
use wire::limits::{RECEIVE_MESSAGES_MAX, VALUE_BYTES_MAX};
use wire::message::{QueueList, QueuePeek, QueueShow};
use wire::queues::{Body, Draft, Label, QueueReport, QueueState, Row, SubQueue, Tally};

pub(super) const LIST_LIMITS: PageLimits = PageLimits { slots: 1024, rows: 256, bytes: 64 << 10 };
const TALLY_LIMITS: PageLimits = PageLimits { slots: 2048, ..LIST_LIMITS };

/// A message as it is sent to a client.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageView<'a> {
    /// The message's metadata and delivery state.
    pub label: Label<'a>,
    /// The body, or its location if it must be loaded from a sealed page.
    pub body: Result<Body<'a>, BodyAt>,
}

impl Queues {
    /// Returns a view of a message, if the given delivery of that message is still in flight.
    #[inline(always)]
    pub(in crate::machine) fn view_delivery(
        &self,
        id: u64,
        delivery: u32,
        registry: &SessionRegistry,
    ) -> Option<MessageView<'_>> {
        let slot = self.message_rows.find(&id)?;
        let message_row = &self.message_rows[slot];
        let is_this = matches!(message_row.state, MessageState::InFlight { .. })
            && message_row.delivery == delivery;

        if is_this {
            Some(self.view(registry, &self.message_at(slot), registry.clock()))
        } else {
            None
        }
    }

    /// The name of a queue.
    pub(in crate::machine) fn name_of(&self, queue: QueueId) -> &[u8] {
        &self.queues[queue].name
    }

    /// The name of the queue that has a message in flight.
    pub(in crate::machine) fn name_of_message(&self, id: u64) -> &[u8] {
        let slot = self.message_rows.find(&id).expect("a message in flight has a row");
        self.name_of(self.message_rows[slot].queue)
    }

    /// The slot of the session that has this delivery in flight.
    pub(in crate::machine) fn session_of_delivery(&self, id: u64, delivery: u32) -> Option<u32> {
        let message_row = &self.message_rows[self.message_rows.find(&id)?];
        match message_row.state {
            MessageState::InFlight { session, .. } if message_row.delivery == delivery => {
                Some(session)
            }
            _ => None,
        }
    }

    /// Returns a message's metadata, with its body if that is in the state machine.
    #[inline(always)]
    fn view(
        &self,
        registry: &SessionRegistry,
        message: &QueueMessage,
        now: Elapsed,
    ) -> MessageView<'_> {
        let handle = message.handle;
        let state = self.state(message);
        let extras = self.extras(message);

        // A delay's deadline is on the expiry clock, and `now` is on the shard's clock.
        let due = match state {
            MessageState::InFlight { deadline, .. } => deadline,
            MessageState::Delayed { deadline, .. } => registry.expiry_to_shard_time(deadline),
            MessageState::Ready => now,
        };
        let label = Label {
            id: handle.id,
            delivery: message.message_row.map_or(0, |slot| self.message_rows[slot].delivery),
            failures: extras.map_or(0, |it| it.failures),
            priority: handle.priority(),
            stage: state.stage(),
            age_us: handle.age_us(now),
            due_ms: u32::try_from(due.0.saturating_sub(now.0) / 1_000_000).unwrap_or(u32::MAX),
            tag: extras.map_or(&[], |it| &it.tag),
            history: extras.map_or(&[], |it| &it.history),
        };

        // The state machine has only inline bodies and those in the open page. For a body in a
        // sealed page, return its location, from which the caller loads it.
        let body = match handle.body {
            BodyAt::INLINE => {
                let payload: &[u8] = extras.map_or(&[], |it| &it.inline);
                Ok(Draft::of(payload).body(handle.id))
            }
            location if location.page() == self.bodies.open_page() => {
                self.bodies.open.body(location.slot()).ok_or(location)
            }
            location => Err(location),
        };

        MessageView { label, body }
    }

    /// Returns a page of a queue's messages, and the id at which to continue, or `NO_NEXT_PAGE`.
    pub(in crate::machine) fn peek(
        &self,
        registry: &SessionRegistry,
        peek: &QueuePeek<'_>,
        now: Elapsed,
    ) -> (Vec<MessageView<'_>>, u64) {
        let &QueuePeek { from, within_ms, most, side, states, group, tag, reader, name } = peek;
        let Some(queue) = self.find(name, side) else { return (Vec::new(), NO_NEXT_PAGE) };
        let row = &self.queues[queue];

        // A reader continues after its offset, which is stored with the live sub-queue.
        let last_read = row
            .sub_queue(SubQueue::Live)
            .and_then(|live| self.find_memo(registry.clock(), live, MemoKind::Position, reader));
        let first_unread = from.max(last_read.map_or(0, |id| id.saturating_add(1)));

        // A `within_ms` of 0 means that messages of any age are wanted.
        let first_id = if within_ms > 0 {
            let highest_id = registry.issued();
            row.skip_older(first_unread..highest_id + 1, within_ms, now)
        } else {
            first_unread
        };

        let filter = MessageFilter { first_id, last_id: u64::MAX, most, states, group, tag };
        let (chosen, id_after_chosen) = self.select_page(queue, &filter);

        let mut budget = ReplyBudget::default();
        let mut views = Vec::new();
        for message in &chosen {
            let fits = budget.try_add(message);
            if !fits {
                break;
            }
            views.push(self.view(registry, message, now));
        }
        assert!(chosen.is_empty() || !views.is_empty(), "each page makes progress");

        // If the reply is full, the next page starts at the first message that did not fit.
        let next_id = chosen.get(views.len()).map_or(id_after_chosen, |it| it.handle.id);
        (views, next_id)
    }

    /// Encodes one page of the states of the plain queues and topic partitions whose names have a
    /// prefix. Returns the cursor for the next page, and the rows.
    pub(in crate::machine) fn list(
        &self,
        registry: &SessionRegistry,
        list: &QueueList<'_>,
        at: ReadAt,
    ) -> (u64, Vec<u8>) {
        let is_listed = |queue, row: &Queue| {
            // A partition is listed once, by its live sub-queue. Subscriptions have their own list.
            let is_match = row.side == SubQueue::Live
                && row.subscription().is_none()
                && row.name.starts_with(list.prefix);

            // After a split, the row of a queue that has moved to another shard stays for a while.
            let has_moved = || registry.is_foreign_row(&row.name);

            // A plain queue is listed only while it is in use.
            let is_partition = row.sub_queues.is_some();
            let is_in_use = || row.has_waiters() || self.has_rows(queue);
            is_match && !has_moved() && (is_partition || is_in_use())
        };

        let slots = self.queues.slots();
        let page = ListPage::read(list.cursor, at.tenure, slots, &LIST_LIMITS, |slot, out| {
            let queue = QueueId(slot);
            if let Some(row) = self.queues.get(queue).filter(|row| is_listed(queue, row)) {
                self.summarize(registry, row, at.clock).write(out);
            }
        });
        (page.cursor, page.rows)
    }

    /// Encodes one page of a report about a queue. Returns the cursor for the next page, and the
    /// rows.
    pub(in crate::machine) fn show(
        &self,
        registry: &SessionRegistry,
        show: &QueueShow<'_>,
        at: ReadAt,
    ) -> (u64, Vec<u8>) {
        let name = show.name;
        let now = at.clock;

        // A deleted subscription counts as missing, even while its messages are being removed.
        let has_ended =
            |queue: &QueueId| self.queues[*queue].subscription().is_some_and(|it| it.has_ended());
        let found = self.queues.find(name).filter(|queue| !has_ended(queue));

        match (show.shown, found) {
            (QueueReport::Quota, _) => only_page(|out| self.quota(name).write(out)),
            (QueueReport::Standing, Some(queue)) => {
                only_page(|out| self.summarize(registry, &self.queues[queue], now).write(out))
            }
            (QueueReport::Standing, None) => {
                // An unused queue has no row, so a missing queue is shown as empty.
                let empty = Queue::empty(self.queues.probe(name));
                let state = QueueState { name, ..self.summarize(registry, &empty, now) };
                only_page(|out| state.write(out))
            }
            // The other reports have no rows for a missing queue.
            (_, None) => (NO_NEXT_PAGE, Vec::new()),
            // This report has no pages. A cursor above 0 instead asks for only the deliverable
            // messages, up to that many per priority.
            (QueueReport::Priorities, Some(queue)) if show.cursor > 0 => only_page(|out| {
                let most = show.cursor.min(RECEIVE_MESSAGES_MAX.into());
                for tally in self.deliverable(queue, most, now) {
                    tally.write(out);
                }
            }),
            (QueueReport::Priorities, Some(queue)) => {
                only_page(|out| self.put_ready_by_priority(queue, out))
            }
            (QueueReport::Consumers, Some(queue)) => {
                tallied(self.consumers(registry, queue, show.cursor, at))
            }
            (QueueReport::Groups, Some(queue)) => {
                tallied(self.message_groups(queue, show.cursor, at))
            }
            (QueueReport::Schedules, Some(queue)) => self.page_of_schedules(queue, show.cursor),
            (QueueReport::Transitions, Some(queue)) => {
                let mut rows = Vec::new();
                let next_cursor = self.put_transitions(queue, show.cursor, now, &mut rows);
                (next_cursor, rows)
            }
        }
    }

    /// Encodes the number of a queue's ready messages for each priority, sorted by priority.
    fn put_ready_by_priority(&self, queue: QueueId, out: &mut Vec<u8>) {
        let depths = self.queues[queue].depths.iter().map(|it| (it.priority, it.ready));
        for (priority, messages) in BTreeMap::from_iter(depths) {
            Tally { number: priority.into(), messages, ..Tally::NONE }.write(out);
        }
    }

    /// Encodes one page of a queue's schedules. Returns the cursor for the next page, and the rows.
    fn page_of_schedules(&self, queue: QueueId, cursor: u64) -> (u64, Vec<u8>) {
        let mut schedules = self.schedules.of(queue, cursor);
        let mut rows = Vec::new();
        for schedule in schedules.by_ref().take(QUEUE_ROWS_SHOWN_MAX) {
            rows.extend(&schedule.bytes);
        }

        let next_cursor = schedules.next().map_or(NO_NEXT_PAGE, |it| it.number);
        (next_cursor, rows)
    }

    /// One page of a report that counts a queue's messages in flight for each consumer. A page
    /// counts only the messages in one range of the shard's `message_rows`, so a consumer can
    /// appear on several pages.
    fn consumers(
        &self,
        registry: &SessionRegistry,
        queue: QueueId,
        cursor: u64,
        at: ReadAt,
    ) -> ListPage {
        // The scan covers the rows of all queues, so skip it if this queue has nothing in flight.
        let has_deliveries = self.queues[queue].counts.in_flight > 0;
        let slots = if has_deliveries { self.message_rows.slots() } else { 0 };

        let mut tallies = BTreeMap::new();
        let mut page = ListPage::read(cursor, at.tenure, slots, &TALLY_LIMITS, |slot, _| {
            let message_row = self.message_rows.get(slot).filter(|it| it.queue == queue);
            let Some(message_row) = message_row else { return };
            let consumer = self.consumer(registry, &self.message_at(slot));
            if consumer == NO_CONSUMER {
                return;
            }

            let tally =
                tallies.entry(consumer).or_insert(Tally { number: consumer, ..Tally::NONE });
            tally.messages += 1;
            tally.oldest_ms = tally.oldest_ms.max(message_row.handle.age_us(at.clock) / 1_000);
        });

        for tally in tallies.values() {
            tally.write(&mut page.rows);
        }
        page
    }

    /// Lists one page of a queue's non-empty message groups.
    fn message_groups(&self, queue: QueueId, cursor: u64, at: ReadAt) -> ListPage {
        let slots = if self.queues[queue].groups > 0 { self.groups.slots() } else { 0 };
        ListPage::read(cursor, at.tenure, slots, &TALLY_LIMITS, |slot, out| {
            let is_listed = |group: &&MessageGroup| group.queue == queue && group.messages > 0;
            let Some(group) = self.groups.get(slot).filter(is_listed) else { return };

            let first = group.pending.first().map(|id| self.message(queue, id).handle);
            let oldest_ms = first.map_or(0, |first| first.age_us(at.clock) / 1_000);
            let MessageGroup { messages, dwell_us, .. } = *group;
            Tally { number: 0, messages, oldest_ms, dwell_us, name: group.name() }.write(out);
        })
    }

    /// Summarizes the state of a plain queue or a partition. `row` is its live sub-queue.
    pub(super) fn summarize<'q>(
        &self,
        registry: &SessionRegistry,
        row: &'q Queue,
        now: Elapsed,
    ) -> QueueState<'q> {
        assert!(row.side == SubQueue::Live, "the live sub-queue represents the partition");

        let messages_in =
            |side| row.sub_queue(side).map_or(0, |slot| self.queues[slot].counts.messages());
        QueueState {
            version: row.partition.as_ref().map_or(NO_POLICY, |it| it.version),
            partition: row.partition.as_ref().map_or(0, |it| it.index),
            policy: self.policy_in_effect(row),
            halt: self.halt_reason(row),
            has_strays: self.has_unmigrated_keys(row, now),
            mark: registry.issued(),
            ready: row.counts.ready,
            in_flight: row.counts.in_flight,
            delayed: row.counts.delayed,
            dead: messages_in(SubQueue::Dead),
            kept: messages_in(SubQueue::Kept),
            bytes: row.counts.bytes,
            groups: row.groups,
            waiters: (row.waitlist.len() + row.overflow.len()) as u64,
            oldest_ms: row.backlog.first().map_or(0, |first| first.age_us(now) / 1_000),
            totals: row.totals,
            name: &row.name,
        }
    }

    /// The number of partitions that are halted by their circuit breaker or dead-letter limit.
    #[inline]
    pub(in crate::machine) fn halted(&self) -> u64 {
        self.halted_partitions
    }

    /// Adds the queue counters to the state machine's status.
    pub(in crate::machine) fn status(&self, others: MachineStatus) -> MachineStatus {
        let [live, dead, retained] = &self.counts;
        MachineStatus {
            queues: (self.queues.len() - 2 * self.partitions) as u64,
            queues_halted: self.halted_partitions,
            queue_memory: self.memory,
            messages_ready: live.ready,
            messages_in_flight: live.in_flight,
            messages_delayed: live.delayed,
            messages_dead: dead.messages(),
            messages_retained: retained.messages(),
            message_bytes: self.bodies_bytes(),
            message_totals: self.totals,
            ..others
        }
    }
}

impl Queue {
    /// Returns the start of `ids`, advanced past the messages that are older than `age_ms`. Ids
    /// increase with push time, so a binary search over ids finds the boundary.
    fn skip_older(&self, mut ids: Range<u64>, age_ms: u32, now: Elapsed) -> u64 {
        while !ids.is_empty() {
            // Not every id is a message of this queue, so test the first message from `middle` on.
            let middle = ids.start.midpoint(ids.end);
            match self.backlog.from(middle).next() {
                Some(old) if old.pushed + millis(age_ms) < now => ids.start = old.id + 1,
                _ => ids.end = middle,
            }
        }
        ids.start
    }
}

/// Returns the cursor and the encoded `Tally` rows of a page. A leading `Tally::NONE` signals that
/// the list has restarted.
fn tallied(page: ListPage) -> (u64, Vec<u8>) {
    assert!(page.rows.len() < VALUE_BYTES_MAX, "a page fits an answer");
    let restart_row = if page.restarted == 1 { Tally::NONE.to_bytes() } else { Vec::new() };
    (page.cursor, [restart_row, page.rows].concat())
}

/// The next cursor and the rows of a report that has a single page, which `put_rows` encodes.
fn only_page(put_rows: impl FnOnce(&mut Vec<u8>)) -> (u64, Vec<u8>) {
    let mut rows = Vec::new();
    put_rows(&mut rows);
    (NO_NEXT_PAGE, rows)
}
