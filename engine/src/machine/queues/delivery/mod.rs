//! Delivery: choosing the next message and its consumer. `ack.rs` ends a delivery.

mod ack;
pub(in crate::machine) mod receipts;
mod restore;

use super::messages::{ID_BITS, MessageState, QueueMessage};
use super::{Queue, Queues};
use crate::level::Level;
use crate::limits::{ANSWER_PAGES_MAX, SESSION_FLIGHTS_MAX};
use crate::machine::collections::slab::NIL;
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::{Ask, Ledger, Resource, Wait, Waiter, Want};
use crate::machine::{Outcome, Turn};
use crate::mutant::{self, Mutant};
use crate::time::{Elapsed, millis};
use wire::Code;
use wire::limits::VALUE_BYTES_MAX;
use wire::queues::{Event, Fill, Halt, Receipt, Stage, Tally};

/// What a message's label takes in an answer at most, in bytes.
const LABEL_ROW_BYTES_MAX: usize = 320;

/// What an answer has taken of its limits.
#[derive(Default)]
pub(super) struct AnswerLoad {
    bytes: usize,
    pages: [u64; ANSWER_PAGES_MAX],
    page_count: usize,
}

impl AnswerLoad {
    /// Takes one more message, if it fits. The first one does.
    pub(super) fn takes(&mut self, message: &QueueMessage) -> bool {
        let (is_first, page) = (self.bytes == 0, message.handle.body.page());
        self.bytes += message.handle.bytes() as usize + LABEL_ROW_BYTES_MAX;
        if !self.pages[..self.page_count].contains(&page) {
            let Some(free) = self.pages.get_mut(self.page_count) else { return false };
            (*free, self.page_count) = (page, self.page_count + 1);
        }
        is_first || self.bytes <= VALUE_BYTES_MAX
    }
}

impl Queues {
    /// Gives a call what it asks for, now or when it is its turn.
    #[inline(always)]
    pub(super) fn receive(
        &mut self,
        ledger: &mut Ledger,
        asked: SessionCall,
        (name, wait_ms): (&[u8], u32),
        ask: Ask,
        turn: &mut Turn<'_>,
    ) -> Verdict {
        let (SessionCall { session, sequence }, want) = (asked, ask.want());
        let refused = |code| Verdict::Now(Outcome::refused(code));
        if ledger.is_overdue(turn.now) && !self.expire_named(ledger, name, want, turn) {
            return Verdict::NotYet;
        }
        let found = self.find_called(name, want.side).ok();
        // What is ready beside who waits is for those.
        let serves = |row: &Queue| {
            is_first_in_line(row)
                && self.serves(row, want)
                && (!want.is_overflow || row.overflow.is_empty())
        };
        if let Some(queue) = found.filter(|queue| serves(&self.queues[*queue])) {
            let outcome = self.deliver(ledger, queue, session, ask, turn);
            if self.queues[queue].is_awaited() {
                self.note_next(ledger, queue);
            }
            return Verdict::Now(outcome);
        }
        if wait_ms == 0 {
            return refused(Code::QueueEmpty);
        }
        if found.is_none()
            && let Err(code) = self.vet_queues(1)
        {
            return refused(code);
        }
        let queue = found.unwrap_or_else(|| self.queue(name, want.side));
        if self.waitlist(queue, ask).len() >= self.waiters_max {
            return refused(Code::WaitersFull);
        }
        let deadline = ledger.clock() + millis(wait_ms);
        let (name, note, since) = (name.into(), SmallBytes::EMPTY, ledger.since());
        let wait = Wait { session, sequence, deadline, ask, name, note, since, proxy: None };
        Verdict::Later(ledger.start_wait(self.waitlist(queue, ask), Resource::Queue(queue), wait))
    }

    /// Serves the waiters of a queue, and of its other sides. Forgets a plain queue of which nothing is left.
    #[inline]
    pub(in crate::machine) fn advance(
        &mut self,
        ledger: &mut Ledger,
        queue: u32,
        turn: &mut Turn<'_>,
    ) {
        let row = &self.queues[queue];
        if let Some([live, dead, _]) = row.sides {
            self.serve(ledger, live, turn);
            self.serve(ledger, dead, turn);
            return self.review_partition(ledger, live);
        }
        if row.is_awaited() || row.waitlist.unserved() > 0 {
            self.serve(ledger, queue, turn);
        }
        self.prune_queue(queue);
    }

    fn serve(&mut self, ledger: &mut Ledger, queue: u32, turn: &mut Turn<'_>) {
        while turn.steps > 0
            && let Some(next) = self.servable(ledger, &self.queues[queue])
        {
            let first = next.wait.ask;
            if self.expire_next(ledger, queue, turn) {
                continue;
            }
            let Some(waiter) = ledger.next_waiter(self.waitlist(queue, first), turn) else {
                continue;
            };
            let Wait { session, ask, .. } = ledger.waiter(waiter).wait;
            let outcome = self.deliver(ledger, queue, session, ask, turn);
            ledger.end_wait(self.waitlist(queue, ask), waiter, outcome, turn);
        }
        self.note_next(ledger, queue);
    }

    /// Who is next, if there is something for that one.
    #[inline]
    pub(super) fn servable<'l>(&self, ledger: &'l Ledger, row: &Queue) -> Option<&'l Waiter> {
        let next = ledger.first_in(&row.waitlist).or_else(|| ledger.first_in(&row.overflow));
        next.filter(|waiter| self.serves(row, waiter.wait.ask.want()))
    }

    /// Whether a queue has something for who wants this.
    #[inline]
    fn serves(&self, row: &Queue, want: Want) -> bool {
        let has = !(row.loose.is_empty() && row.turns.is_empty());
        has && self.halt(row) == Halt::No && (!want.is_overflow || overflows(row))
    }

    /// Notes whether there is something for who is next.
    #[inline]
    pub(super) fn note_next(&mut self, ledger: &mut Ledger, queue: u32) {
        let row = &self.queues[queue];
        let unserved = self.servable(ledger, row).map_or(0, |waiter| waiter.ticket);
        if row.waitlist.unserved() != unserved {
            let waitlist = &mut self.queues.rows_mut()[queue].waitlist;
            ledger.note_next(waitlist, Resource::Queue(queue), unserved);
        }
    }

    /// The message that is to be delivered next.
    #[inline(always)]
    fn next(&self, queue: u32) -> Option<QueueMessage> {
        Some(self.message(queue, self.next_id(queue)?))
    }

    #[inline(always)]
    fn next_id(&self, queue: u32) -> Option<u64> {
        let row = &self.queues[queue];
        match (row.turns.first_key_value(), ages(row)) {
            (None, false) => Some(first_loose(row)? % (1 << ID_BITS)),
            (Some((_, group)), false) if row.loose.is_empty() => self.groups[*group].line.first(),
            _ => self.next_in_turn(queue).map(|it| it.handle.id),
        }
    }

    fn next_in_turn(&self, queue: u32) -> Option<QueueMessage> {
        let (row, first) = (&self.queues[queue], self.head_from(queue, 0));
        if !ages(row) {
            return first;
        }
        let behind =
            |head: &QueueMessage| self.head_from(queue, head.handle.priority().checked_add(1)?);
        let step = millis(row.policy().ageing_ms);
        let heads = core::iter::successors(first, behind).take(1 << u8::BITS);
        heads.min_by_key(|head| head.handle.pushed + step * head.handle.priority().into())
    }

    /// Whose turn it is at the first priority that has something, from this one on.
    fn head_from(&self, queue: u32, priority: u8) -> Option<QueueMessage> {
        let row = &self.queues[queue];
        let loose = row.loose.from(u64::from(priority) << ID_BITS).next();
        let group = row.turns.range((priority, 0)..).next();
        let goes_first = |order: &u64| {
            let priority = (order >> ID_BITS) as u8;
            let turn = row.loose_turns.get(&priority).copied().unwrap_or(0);
            group.is_none_or(|(at, _)| (priority, turn) < *at)
        };
        match loose.filter(goes_first) {
            Some(order) => Some(self.message(queue, order % (1 << ID_BITS))),
            None => self.group_head(*group?.1),
        }
    }

    /// Counts up to `most` deliverable messages of each priority, in no order. A group that can deliver counts as its in-flight
    /// limit, so the count is an estimate, but a priority is listed only if it has a deliverable message.
    pub(super) fn deliverable(
        &self,
        queue: u32,
        most: u64,
        now: Elapsed,
    ) -> impl Iterator<Item = Tally<'static>> {
        let row = &self.queues[queue];
        let depths = if self.halt(row) == Halt::No { &row.depths[..] } else { &[] };
        depths.iter().filter_map(move |&(priority, ready)| {
            let head = self.head_from(queue, priority)?.handle;
            let (number, mut messages) = (u64::from(priority), ready.min(most));
            if row.groups > 0 {
                let loose = row.loose.from(number << ID_BITS).take(messages as usize);
                let loose = loose.take_while(|order| order >> ID_BITS == number).count() as u64;
                let turns = row.turns.range((priority, 0)..=(priority, u64::MAX));
                let groups = turns.take(messages as usize).count() as u64;
                messages = messages.min(loose + groups * u64::from(row.policy().group_flights));
            }
            let oldest_ms = head.age_us(now) / 1_000;
            (messages > 0).then_some(Tally { number, messages, oldest_ms, ..Tally::NONE })
        })
    }

    fn is_expired(&self, ledger: &Ledger, message: &QueueMessage) -> bool {
        message.dossier.is_some_and(|slot| self.dossiers[slot].expires() <= ledger.expiry_clock())
    }

    /// Ends the next message, if its time to live is over and its timer has not fired.
    fn expire_next(&mut self, ledger: &mut Ledger, queue: u32, turn: &mut Turn<'_>) -> bool {
        let next = ledger.is_overdue(turn.now).then(|| self.next(queue)).flatten();
        let Some(message) = next.filter(|it| self.is_expired(ledger, it)) else { return false };
        turn.step();
        self.expire(ledger, message);
        true
    }

    /// Ends all such messages at the head of a queue. False: the steps did not suffice.
    #[cold]
    fn expire_named(
        &mut self,
        ledger: &mut Ledger,
        name: &[u8],
        want: Want,
        turn: &mut Turn<'_>,
    ) -> bool {
        while let Some(queue) = self.find(name, want.side)
            && self.expire_next(ledger, queue, turn)
        {
            self.advance(ledger, queue, turn);
            if turn.steps == 0 {
                return false;
            }
        }
        true
    }

    /// Delivers what is next, which there is.
    #[inline]
    fn deliver(
        &mut self,
        ledger: &mut Ledger,
        queue: u32,
        session: u32,
        ask: Ask,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        let first = self.next(queue).expect("the caller saw a message");
        if !self.has_room_for(ledger, &first) {
            return Outcome::refused(Code::QueueMemory);
        }
        let deadline = hidden_until(ask.want().visibility_ms, turn.now);
        if let Ask::Receive(want) = ask {
            return self.deliver_several(ledger, first, (session, deadline), want, turn);
        }
        let state = MessageState::InFlight { session, deadline, is_alone: true };
        let Receipt { id, number } = self.hand_out(ledger, first, state);
        Outcome::Delivered { id, delivery: number }
    }

    fn deliver_several(
        &mut self,
        ledger: &mut Ledger,
        first: QueueMessage,
        (session, deadline): (u32, Elapsed),
        want: Want,
        turn: &mut Turn<'_>,
    ) -> Outcome {
        let credit = SESSION_FLIGHTS_MAX.saturating_sub(ledger.held_by(session));
        if credit == 0 {
            return Outcome::refused(Code::CreditExceeded);
        }
        let most = match self.is_suspect(&first) {
            true => usize::from(!want.is_ahead && want.most > 0),
            false => credit.min(want.most.into()),
        };
        let state = |is_alone| MessageState::InFlight { session, deadline, is_alone };
        let rows = self.gather(|queues, rows| {
            let (mut load, mut message) = (AnswerLoad::default(), first);
            while rows.len() < most && load.takes(&message) {
                turn.step();
                rows.push(queues.hand_out(ledger, message, state(false)));
                let next = (rows.len() < most).then(|| queues.next_beside(&first, want.fill));
                let Some(next) = next.flatten() else { break };
                message = queues.message(first.queue, next);
                if queues.is_suspect(&message)
                    || queues.is_expired(ledger, &message)
                    || !queues.has_room_for(ledger, &message)
                {
                    break;
                }
            }
        });
        assert!(most == 0 || rows.iter().len() > 0, "the first one fits");
        if rows.iter().len() == 1 && !want.is_ahead {
            let slot = self.dossiers.find(&first.handle.id).expect("it is in flight");
            self.dossiers.rows_mut()[slot].state = state(true);
        }
        Outcome::Deliveries(rows)
    }

    /// The id of what is next for an answer that began with `first`.
    #[inline(always)]
    fn next_beside(&self, first: &QueueMessage, fill: Fill) -> Option<u64> {
        let next = match (fill, first.handle.group) {
            (Fill::Spread, _) => return self.next_id(first.queue),
            (Fill::Group, NIL) => self.next(first.queue).filter(|it| it.handle.group == NIL),
            (Fill::Group, group) => {
                self.group_head(group).filter(|_| !self.groups[group].pace.is_unique)
            }
        };
        next.map(|it| it.handle.id)
    }

    /// A message in flight has a row, and keeps it if it fails.
    #[inline]
    fn has_room_for(&self, ledger: &Ledger, message: &QueueMessage) -> bool {
        self.affords_delivery(message.queue)
            || message.dossier.is_some()
            || ledger.level() < Level::BACKLOGS
    }

    /// Whether this delivery of a message is in flight.
    pub(super) fn is_in_flight(&self, Receipt { id, number }: Receipt) -> bool {
        let dossier = self.dossiers.find(&id).map(|slot| &self.dossiers[slot]);
        dossier.is_some_and(|it| it.delivery == number && it.state.stage() == Stage::InFlight)
    }

    /// A message that was lost with a consumer is delivered alone.
    fn is_suspect(&self, message: &QueueMessage) -> bool {
        self.rare(message).is_some_and(|it| it.is_suspect) && !mutant::on(Mutant::SuspectInCompany)
    }

    #[inline(always)]
    fn hand_out(
        &mut self,
        ledger: &mut Ledger,
        mut message: QueueMessage,
        state: MessageState,
    ) -> Receipt {
        self.unlink(ledger, &message);
        if self.queues[message.queue].groups > 0 {
            self.take_turn(ledger, &message);
        }
        let dossier = self.dossier(&mut message);
        assert!(dossier.state == MessageState::Ready, "only what is ready is delivered");
        let delivery = dossier.delivery.saturating_add(1);
        (dossier.state, dossier.delivery) = (state, delivery);
        self.link(ledger, &message);
        self.note(ledger, &message, Event::Delivered, 0);
        self.note_dwell(ledger, &message, delivery);
        Receipt { id: message.handle.id, number: delivery }
    }
}

/// A new call is not served before those that wait.
#[inline(always)]
fn is_first_in_line(row: &Queue) -> bool {
    row.waitlist.is_empty() || mutant::on(Mutant::PopOvertakes)
}

/// The first of the loose is delivered first.
#[inline]
fn first_loose(row: &Queue) -> Option<u64> {
    if mutant::on(Mutant::QueueLifo) { row.loose.from(0).last() } else { row.loose.first() }
}

/// A message gains priority while it waits, if the policy says so.
#[inline]
fn ages(row: &Queue) -> bool {
    row.policy().ageing_ms > 0 && !mutant::on(Mutant::NobodyAges)
}

/// Overflow consumers are served only while enough is ready.
fn overflows(row: &Queue) -> bool {
    row.counts.ready >= row.policy().overflow_min.into() || mutant::on(Mutant::OverflowFirst)
}

/// A delivered message is hidden as long as was asked for, and no longer.
fn hidden_until(visibility_ms: u32, now: Elapsed) -> Elapsed {
    match () {
        () if mutant::on(Mutant::VisibilityForEver) => Elapsed::MAX,
        () if mutant::on(Mutant::VisibilityShort) => now + millis(visibility_ms / 2),
        () => now + millis(visibility_ms),
    }
}
