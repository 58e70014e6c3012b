//! What can be seen of queues. Nothing here changes anything.

use super::bodies::BodyAt;
use super::change::Choice;
use super::deliver::AnswerLoad;
use super::memos::MemoKind;
use super::messages::{MessageState, QueueMessage};
use super::{Queue, Queues};
use crate::limits::{MESSAGES_TALLIED_MAX, QUEUE_ROWS_SHOWN_MAX};
use crate::machine::ledger::Ledger;
use crate::machine::page::{ListPage, PageLimits};
use crate::machine::slab::NIL;
use crate::machine::{NOTHING, ReadAsk, ReadAt, View};
use crate::status::MachineStatus;
use crate::time::{Elapsed, millis};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Request;
use wire::message::{QueueList, QueuePeek, QueueRequest, QueueRows, QueueShow};
use wire::queues::{Body, Draft, Label, Row, Shown, Side, Standing, Tally};

const LIST_LIMITS: PageLimits = PageLimits { slots: 1024, rows: 256, bytes: 64 << 10 };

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
        now: Elapsed,
    ) -> Option<MessageView<'_>> {
        let slot = self.dossiers.find(&id)?;
        let dossier = &self.dossiers[slot];
        let is_this =
            matches!(dossier.state, MessageState::InFlight { .. }) && dossier.delivery == delivery;
        if is_this { Some(self.view(&self.message_at(slot), now)) } else { None }
    }

    #[inline(always)]
    fn view(&self, message: &QueueMessage, now: Elapsed) -> MessageView<'_> {
        let (handle, state, rare) = (message.handle, self.state(message), self.rare(message));
        let due = match state {
            MessageState::InFlight { deadline, .. } | MessageState::Delayed { deadline, .. } => {
                deadline
            }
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
        let views: Vec<_> =
            chosen.iter().take_while(|it| load.takes(it)).map(|it| self.view(it, now)).collect();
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
            Ok(Request::Queue(QueueRequest::QueueShow(it))) => self.show(ledger, &it, at.clock),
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
                {
                    self.standing(ledger, row, at.clock).write(out);
                }
            },
        );
        (page.cursor, page.rows)
    }

    fn show(&self, ledger: &Ledger, show: &QueueShow<'_>, now: Elapsed) -> (u64, Vec<u8>) {
        let (name, mut cursor, mut out) = (show.name, 0, Vec::new());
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
            (Shown::Priorities, Some(queue)) => {
                for (priority, messages) in BTreeMap::from_iter(self.queues[queue].depths.clone()) {
                    Tally {
                        number: priority.into(),
                        messages,
                        oldest_ms: 0,
                        dwell_us: 0,
                        name: &[],
                    }
                    .write(&mut out);
                }
            }
            (Shown::Consumers | Shown::Groups, Some(queue)) => {
                self.tallies(ledger, queue, show.shown, now)
                    .values()
                    .for_each(|it| it.write(&mut out));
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

    /// The consumers or the groups of a queue's oldest messages.
    fn tallies(
        &self,
        ledger: &Ledger,
        queue: u32,
        shown: Shown,
        now: Elapsed,
    ) -> BTreeMap<u64, Tally<'_>> {
        let mut tallies = BTreeMap::new();
        for handle in self.queues[queue].backlog.from(0).take(MESSAGES_TALLIED_MAX) {
            let first = Tally {
                number: 0,
                messages: 0,
                oldest_ms: handle.age_us(now) / 1_000,
                dwell_us: 0,
                name: &[],
            };
            if shown == Shown::Consumers {
                if let number @ 1.. = self.consumer(ledger, &self.message_of(queue, handle)) {
                    tallies.entry(number).or_insert(Tally { number, ..first }).messages += 1;
                }
            } else if handle.group != NIL && tallies.len() < QUEUE_ROWS_SHOWN_MAX {
                let group = &self.groups[handle.group];
                let tally = Tally {
                    messages: group.messages,
                    dwell_us: group.dwell_us,
                    name: group.name(),
                    ..first
                };
                tallies.entry(group.pace.number).or_insert(tally);
            }
        }
        tallies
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
