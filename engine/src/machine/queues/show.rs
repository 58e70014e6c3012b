//! What can be seen of queues. Nothing here changes anything.

use super::bodies::BodyAt;
use super::change::Choice;
use super::delivery::AnswerLoad;
use super::labels::MemoKind;
use super::messages::{MessageState, QueueMessage};
use super::{Queue, Queues};
use crate::limits::QUEUE_ROWS_SHOWN_MAX;
use crate::machine::pagination::{ListPage, PageLimits};
use crate::machine::sessions::Ledger;
use crate::machine::{NOTHING, ReadAsk, ReadAt, View};
use crate::status::MachineStatus;
use crate::time::{Elapsed, millis};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Request;
use wire::limits::{RECEIVE_MESSAGES_MAX, VALUE_BYTES_MAX};
use wire::message::{QueueList, QueuePeek, QueueRequest, QueueRows, QueueShow};
use wire::queues::{Body, Draft, Label, Row, Shown, Side, Standing, Tally};

const LIST_LIMITS: PageLimits = PageLimits { slots: 1024, rows: 256, bytes: 64 << 10 };
const TALLY_LIMITS: PageLimits = PageLimits { slots: 2048, ..LIST_LIMITS };

/// A message, to be told to somebody.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct MessageView<'a> {
    /// How things stand with it.
    pub label: Label<'a>,
    /// Its body, or where that lies in a sealed page.
    pub body: Result<Body<'a>, BodyAt>,
}

impl Queues {
    /// A message, as long as this delivery of it is in flight.
    #[inline(always)]
    pub(in crate::machine) fn view_delivery(
        &self,
        id: u64,
        delivery: u32,
        ledger: &Ledger,
    ) -> Option<MessageView<'_>> {
        let slot = self.dossiers.find(&id)?;
        let dossier = &self.dossiers[slot];
        let is_this =
            matches!(dossier.state, MessageState::InFlight { .. }) && dossier.delivery == delivery;
        if is_this { Some(self.view(ledger, &self.message_at(slot), ledger.clock())) } else { None }
    }

    /// The slot of the session that has this delivery in flight.
    pub(in crate::machine) fn session_of_delivery(&self, id: u64, delivery: u32) -> Option<u32> {
        let dossier = &self.dossiers[self.dossiers.find(&id)?];
        match dossier.state {
            MessageState::InFlight { session, .. } if dossier.delivery == delivery => Some(session),
            _ => None,
        }
    }

    #[inline(always)]
    fn view(&self, ledger: &Ledger, message: &QueueMessage, now: Elapsed) -> MessageView<'_> {
        let (handle, state, rare) = (message.handle, self.state(message), self.rare(message));
        let due = match state {
            MessageState::InFlight { deadline, .. } => deadline,
            MessageState::Delayed { deadline, .. } => ledger.group_time(deadline),
            MessageState::Ready => now,
        };
        let label = Label {
            id: handle.id,
            delivery: message.dossier.map_or(0, |slot| self.dossiers[slot].delivery),
            failures: rare.map_or(0, |it| it.failures),
            priority: handle.priority(),
            stage: state.stage(),
            age_us: handle.age_us(now),
            due_ms: u32::try_from(due.0.saturating_sub(now.0) / 1_000_000).unwrap_or(u32::MAX),
            tag: rare.map_or(&[], |it| &it.tag),
            history: rare.map_or(&[], |it| &it.history),
        };
        let body = match handle.body {
            BodyAt::INLINE => Ok(Draft::of(rare.map_or(&[], |it| &it.inline)).body(handle.id)),
            at if at.page() == self.bodies.open_page() => {
                self.bodies.open.body(at.place()).ok_or(at)
            }
            at => Err(at),
        };
        MessageView { label, body }
    }

    /// A page of a queue's messages, and the id from which to go on, or 0.
    pub(in crate::machine) fn peek(
        &self,
        ledger: &Ledger,
        peek: &QueuePeek<'_>,
        now: Elapsed,
    ) -> (Vec<MessageView<'_>>, u64) {
        let &QueuePeek { from, within_ms, most, side, states, group, tag, reader, name } = peek;
        let Some(queue) = self.find(name, side) else { return (Vec::new(), 0) };
        let row = &self.queues[queue];
        let read = row
            .side(Side::Live)
            .and_then(|live| self.recall(ledger.clock(), live, MemoKind::Position, reader));
        let mut from = from.max(read.map_or(0, |id| id.saturating_add(1)));
        // Ids rise with the time.
        let mut young = if within_ms > 0 { ledger.issued() + 1 } else { 0 };
        while from < young {
            let middle = from.midpoint(young);
            match row.backlog.from(middle).next().filter(|it| it.pushed + millis(within_ms) < now) {
                Some(old) => from = old.id + 1,
                None => young = middle,
            }
        }
        let (chosen, next) =
            self.choose(queue, &Choice { ids: (from, u64::MAX), most, states, group, tag });
        let mut load = AnswerLoad::default();
        let views: Vec<_> = chosen
            .iter()
            .take_while(|it| load.takes(it))
            .map(|it| self.view(ledger, it, now))
            .collect();
        assert!(chosen.is_empty() || !views.is_empty(), "a page comes further");
        let next = chosen.get(views.len()).map_or(next, |it| it.handle.id);
        (views, next)
    }

    /// What a read shows that needs no body.
    pub(in crate::machine) fn look(
        &self,
        ledger: &Ledger,
        ask: ReadAsk<'_>,
        at: ReadAt,
    ) -> View<'static> {
        let (cursor, rows) = match Request::read(ask.kind, ask.body) {
            Ok(Request::Queue(QueueRequest::QueueShow(it))) => self.show(ledger, &it, at),
            Ok(Request::Queue(QueueRequest::QueueList(it))) => self.list(ledger, &it, at),
            _ => return NOTHING,
        };
        let mut body = Vec::new();
        QueueRows { cursor, rows: &rows }.encode(&mut body);
        View::Answer { kind: QueueRows::KIND, body }
    }

    fn list(&self, ledger: &Ledger, list: &QueueList<'_>, at: ReadAt) -> (u64, Vec<u8>) {
        let page = ListPage::read(
            (list.cursor, at.tenure),
            self.queues.slots(),
            &LIST_LIMITS,
            |slot, out| {
                if let Some(row) = self
                    .queues
                    .get(slot)
                    .filter(|it| it.side == Side::Live && it.name.starts_with(list.prefix))
                    .filter(|it| !ledger.is_foreign_row(&it.name))
                    .filter(|it| it.sides.is_some() || it.is_awaited() || self.has_rows(slot))
                {
                    self.standing(ledger, row, at.clock).write(out);
                }
            },
        );
        (page.cursor, page.rows)
    }

    fn show(&self, ledger: &Ledger, show: &QueueShow<'_>, at: ReadAt) -> (u64, Vec<u8>) {
        let (name, now, mut cursor, mut out) = (show.name, at.clock, 0, Vec::new());
        match (show.shown, self.queues.find(name)) {
            (Shown::Quota, _) => self.quota(name).write(&mut out),
            (Shown::Standing, Some(queue)) => {
                self.standing(ledger, &self.queues[queue], now).write(&mut out)
            }
            (Shown::Standing, None) => {
                Standing {
                    name,
                    ..self.standing(ledger, &Queue::empty(self.queues.probe(name)), now)
                }
                .write(&mut out);
            }
            (_, None) => {}
            (Shown::Priorities, Some(queue)) if show.cursor > 0 => {
                let most = show.cursor.min(RECEIVE_MESSAGES_MAX.into());
                self.deliverable(queue, most, now).for_each(|it| it.write(&mut out));
            }
            (Shown::Priorities, Some(queue)) => {
                for (priority, messages) in BTreeMap::from_iter(self.queues[queue].depths.clone()) {
                    Tally { number: priority.into(), messages, ..Tally::NONE }.write(&mut out);
                }
            }
            (Shown::Consumers, Some(queue)) => {
                return tallied(self.consumers(ledger, queue, show.cursor, at));
            }
            (Shown::Groups, Some(queue)) => {
                return tallied(self.message_groups(queue, show.cursor, at));
            }
            (Shown::Schedules, Some(queue)) => {
                let mut all = self.schedules.of(queue, show.cursor);
                all.by_ref().take(QUEUE_ROWS_SHOWN_MAX).for_each(|it| out.extend(&it.bytes));
                cursor = all.next().map_or(0, |it| it.number);
            }
            (Shown::Transitions, Some(queue)) => {
                cursor = self.put_transitions(queue, show.cursor, now, &mut out)
            }
        }
        (cursor, out)
    }

    /// A page of a queue's consumers: those of the messages in some of the shard's rows.
    fn consumers(&self, ledger: &Ledger, queue: u32, cursor: u64, at: ReadAt) -> ListPage {
        let slots = if self.queues[queue].counts.in_flight > 0 { self.dossiers.slots() } else { 0 };
        let mut tallies = BTreeMap::new();
        let mut page = ListPage::read((cursor, at.tenure), slots, &TALLY_LIMITS, |slot, _| {
            if let Some(dossier) = self.dossiers.get(slot).filter(|it| it.queue == queue)
                && let number @ 1.. = self.consumer(ledger, &self.message_at(slot))
            {
                let tally = tallies.entry(number).or_insert(Tally { number, ..Tally::NONE });
                tally.messages += 1;
                tally.oldest_ms = tally.oldest_ms.max(dossier.handle.age_us(at.clock) / 1_000);
            }
        });
        tallies.values().for_each(|it| it.write(&mut page.rows));
        page
    }

    /// A page of a queue's groups that have messages.
    fn message_groups(&self, queue: u32, cursor: u64, at: ReadAt) -> ListPage {
        let slots = if self.queues[queue].groups > 0 { self.groups.slots() } else { 0 };
        ListPage::read((cursor, at.tenure), slots, &TALLY_LIMITS, |slot, out| {
            if let Some(it) =
                self.groups.get(slot).filter(|it| it.queue == queue && it.messages > 0)
            {
                let first = it.line.first().map(|id| self.message(queue, id).handle);
                let oldest_ms = first.map_or(0, |first| first.age_us(at.clock) / 1_000);
                let (messages, dwell_us, name) = (it.messages, it.dwell_us, it.name());
                Tally { number: 0, messages, oldest_ms, dwell_us, name }.write(out);
            }
        })
    }

    fn standing<'q>(&self, ledger: &Ledger, row: &'q Queue, now: Elapsed) -> Standing<'q> {
        assert!(row.side == Side::Live, "it speaks for its sides");
        let of_side = |side| row.side(side).map_or(0, |slot| self.queues[slot].counts.messages());
        Standing {
            version: row.partition.as_ref().map_or(0, |it| it.version),
            partition: row.partition.as_ref().map_or(0, |it| it.place),
            policy: *row.policy(),
            halt: self.halt(row),
            has_strays: row.has_strays(now),
            mark: ledger.issued(),
            ready: row.counts.ready,
            in_flight: row.counts.in_flight,
            delayed: row.counts.delayed,
            dead: of_side(Side::Dead),
            kept: of_side(Side::Kept),
            bytes: row.counts.bytes,
            groups: row.groups,
            waiters: (row.waitlist.len() + row.overflow.len()) as u64,
            oldest_ms: row.backlog.first().map_or(0, |first| first.age_us(now) / 1_000),
            totals: row.totals,
            name: &row.name,
        }
    }

    /// How many partitions deliver nothing for their breaker or their dead letters.
    #[inline]
    pub(in crate::machine) fn halted(&self) -> u64 {
        self.halted
    }

    /// What queues have of a machine's status.
    pub(in crate::machine) fn status(&self, others: MachineStatus) -> MachineStatus {
        let [live, dead, kept] = &self.counts;
        MachineStatus {
            queues: (self.queues.len() - 2 * self.partitions) as u64,
            queues_halted: self.halted,
            queue_memory: self.memory,
            messages_ready: live.ready,
            messages_in_flight: live.in_flight,
            messages_delayed: live.delayed,
            messages_dead: dead.messages(),
            messages_kept: kept.messages(),
            message_bytes: live.bytes + dead.bytes + kept.bytes,
            message_totals: self.totals,
            ..others
        }
    }
}

/// The cursor and the rows of a page of tallies.
fn tallied(page: ListPage) -> (u64, Vec<u8>) {
    assert!(page.rows.len() < VALUE_BYTES_MAX, "a page fits an answer");
    let anew = if page.anew == 1 { Tally::NONE.to_bytes() } else { Vec::new() };
    (page.cursor, [anew, page.rows].concat())
}
