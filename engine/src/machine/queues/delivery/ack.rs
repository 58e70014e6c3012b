//! The end of a delivery: the message is acknowledged, returns to its queue, or is dead-lettered.

use crate::level::Level;
use crate::limits::FAILURES_KEPT_MAX;
use crate::machine::collections::slab::NIL;
use crate::machine::queues::Queues;
use crate::machine::queues::bodies::BodyAt;
use crate::machine::queues::messages::{MessageHandle, MessageState, QueueMessage, Rare};
use crate::machine::sessions::Ledger;
use crate::machine::{Outcome, Turn};
use crate::mutant::{self, Mutant};
use crate::time::{Elapsed, millis};
use wire::Code;
use wire::auth::PrincipalId;
use wire::limits::RECEIVE_MESSAGES_MAX;
use wire::message::{QueueAck, QueueNack, QueueSettle};
use wire::queues::{Event, Failure, OnFailure, Receipt, Row, Settlement, Side};

impl Queues {
    pub(in crate::machine::queues) fn ack(
        &mut self,
        ledger: &mut Ledger,
        by: u32,
        ack: &QueueAck<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Code> {
        if ledger.level() < Level::TOPICS {
            return self.ack_inline(ledger, ack, turn);
        }
        let message = self.delivered(ledger, Some(by), ack.name, ack.id, ack.delivery, turn)?;
        self.finish(ledger, message);
        self.advance(ledger, message.queue, turn);
        Ok(())
    }

    pub(in crate::machine::queues) fn nack(
        &mut self,
        ledger: &mut Ledger,
        by: u32,
        nack: &QueueNack<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Code> {
        if ledger.level() < Level::TOPICS {
            return self.nack_inline(ledger, nack, turn);
        }
        let message = self.delivered(ledger, Some(by), nack.name, nack.id, nack.delivery, turn)?;
        self.fail(ledger, message, Event::Nacked, nack.delay_ms);
        self.advance(ledger, message.queue, turn);
        Ok(())
    }

    /// Ends or extends several deliveries of a session. Only then is anybody served: what comes back together keeps its order.
    pub(in crate::machine::queues) fn settle(
        &mut self,
        ledger: &mut Ledger,
        session: u32,
        settle: &QueueSettle<'_>,
        turn: &mut Turn<'_>,
    ) -> Result<Outcome, Code> {
        let count = settle.receipts.len() / Receipt::BYTES;
        if count == 0 || !settle.receipts.len().is_multiple_of(Receipt::BYTES) {
            return Err(Code::BadMessage);
        }
        if count > RECEIVE_MESSAGES_MAX as usize {
            return Err(Code::TooLarge);
        }
        let receipts = self.gather(|queues, receipts| {
            for Receipt { id, number } in Receipt::each(settle.receipts).flatten() {
                let message = queues.delivered(ledger, None, settle.name, id, number, turn);
                let done = message.and_then(|it| queues.settle_one(ledger, session, it, settle));
                let number = done.err().map_or(0, |code| code.number().into());
                receipts.push(Receipt { id, number });
            }
        });
        if let Ok(queue) = self.find_called(settle.name, Side::Live) {
            self.advance(ledger, queue, turn);
        }
        Ok(Outcome::Receipts(receipts))
    }

    fn settle_one(
        &mut self,
        ledger: &mut Ledger,
        by: u32,
        mut message: QueueMessage,
        settle: &QueueSettle<'_>,
    ) -> Result<(), Code> {
        let MessageState::InFlight { session, deadline, is_alone } = self.state(&message) else {
            unreachable!("it is in flight")
        };
        if !may_settle(by, session) {
            return Err(Code::NotConsumer);
        }
        let row = &self.queues[message.queue];
        match settle.how {
            Settlement::Ack => self.finish(ledger, message),
            Settlement::Nack => self.fail(ledger, message, Event::Nacked, settle.time_ms),
            Settlement::Backoff => {
                let failures = self.rare(&message).map_or(0, |it| it.failures).saturating_add(1);
                self.fail(ledger, message, Event::Nacked, row.policy().backoff_after(failures));
            }
            Settlement::GiveBack => self.fail(ledger, message, Event::GivenBack, 0),
            Settlement::Reject if row.side != Side::Live => return Err(Code::BadMessage),
            Settlement::Reject if row.partition.is_none() => return Err(Code::TopicUnknown),
            Settlement::Reject => self.fail(ledger, message, Event::Rejected, 0),
            Settlement::Extend => {
                let deadline = extended(deadline, ledger.clock() + millis(settle.time_ms));
                self.unlink(ledger, &message);
                self.dossier(&mut message).state =
                    MessageState::InFlight { session, deadline, is_alone };
                self.link(ledger, &message);
                self.note(ledger, &message, Event::Extended, 0);
            }
        }
        Ok(())
    }

    /// The message whose delivery in flight is `delivery`. One whose visibility, or whose session, ran out without its timer having
    /// fired fails here, and is refused. If the calling session `by` is given, another principal's delivery is refused too.
    #[inline(always)]
    pub(in crate::machine::queues) fn delivered(
        &mut self,
        ledger: &mut Ledger,
        by: Option<u32>,
        name: &[u8],
        id: u64,
        delivery: u32,
        turn: &mut Turn<'_>,
    ) -> Result<QueueMessage, Code> {
        let Some(slot) = self.dossiers.find(&id) else {
            let waits = self.queues.find(name).and_then(|queue| self.queues[queue].backlog.get(id));
            return Err(waits.map_or(Code::MessageUnknown, |_| Code::StaleDelivery));
        };
        let (dossier, message) = (&self.dossiers[slot], self.message_at(slot));
        if !is_named(&self.queues[message.queue].name, name) {
            return Err(Code::MessageUnknown);
        }
        let MessageState::InFlight { session, deadline, .. } = dossier.state else {
            // A retained message gets one answer, whether it has a dossier or not.
            let is_retained = self.queues[message.queue].side == Side::Kept
                && ledger.level() >= Level::INCARNATIONS;
            return Err(if is_retained { Code::MessageUnknown } else { Code::StaleDelivery });
        };
        if deadline <= turn.now {
            self.fail(ledger, message, Event::TimedOut, 0);
        } else if ledger.is_session_over(session, turn.now) {
            assert!(ledger.level() >= Level::BOUNDED, "below, that session ended at once");
            self.orphan(ledger, id);
        } else if !proves(delivery, dossier.delivery) {
            return Err(Code::StaleDelivery);
        } else if by.is_some_and(|by| by != session && is_foreign(ledger, by, session)) {
            return Err(Code::NotConsumer);
        } else {
            return Ok(message);
        }
        self.advance(ledger, message.queue, turn);
        Err(Code::StaleDelivery)
    }

    /// A message's consumer is gone. Names its queue, which the caller advances.
    pub(in crate::machine) fn orphan(&mut self, ledger: &mut Ledger, id: u64) -> u32 {
        let message = self.message_at(self.dossiers.find(&id).expect("it is in flight"));
        self.fail(ledger, message, Event::Orphaned, 0);
        message.queue
    }

    /// A visibility, a delay or a time to live ran out. Names the queue.
    pub(in crate::machine::queues) fn message_due(&mut self, ledger: &mut Ledger, id: u64) -> u32 {
        let slot = self.dossiers.find(&id).expect("a message that has a timer has a row");
        let (dossier, mut message) = (&self.dossiers[slot], self.message_at(slot));
        let is_in_flight = matches!(dossier.state, MessageState::InFlight { .. });
        let now = if is_in_flight { ledger.clock() } else { ledger.expiry_clock() };
        assert!(dossier.due() <= now, "nothing happens to a message early");
        if is_in_flight {
            self.fail(ledger, message, Event::TimedOut, 0);
        } else if dossier.expires() <= now {
            self.expire(ledger, message);
        } else {
            self.unlink(ledger, &message);
            self.note(ledger, &message, Event::Due, 0);
            self.come_back(ledger, &mut message, 0);
        }
        message.queue
    }

    /// A message was handled: it is gone, or kept.
    #[inline(always)]
    pub(in crate::machine::queues) fn finish(
        &mut self,
        ledger: &mut Ledger,
        mut message: QueueMessage,
    ) {
        self.unlink(ledger, &message);
        if !ack_ends_message() {
            return self.come_back(ledger, &mut message, 0);
        }
        let (row, mut kept) = (&self.queues[message.queue], 0);
        let keeps = row.side(Side::Kept).filter(|_| row.policy().retain_ms > 0);
        if row.policy().breaker_percent > 0 {
            self.count_for_breaker(ledger, message.queue, 0);
        }
        if let Some(side) = keeps {
            let rare = self.take(&message).filter(|_| message.handle.body == BodyAt::INLINE);
            let handle = MessageHandle { group: NIL, ..message.handle };
            kept = self.append(ledger, side, handle, rare.map(|it| Rare::of_inline(it.inline)));
        } else {
            self.discard(&message);
        }
        self.note(ledger, &message, Event::Acked, kept);
    }

    /// A delivery ends, and its message was not handled.
    pub(in crate::machine::queues) fn fail(
        &mut self,
        ledger: &mut Ledger,
        mut message: QueueMessage,
        event: Event,
        delay_ms: u32,
    ) {
        let MessageState::InFlight { is_alone, .. } = self.state(&message) else {
            unreachable!("only a delivery fails")
        };
        self.unlink(ledger, &message);
        self.note(ledger, &message, event, 0);
        let (queue, group) = (message.queue, message.handle.group);
        let fails = ledger.level() >= Level::TOPICS
            && self.queues[queue].side == Side::Live
            && is_failure(event);
        let is_excused =
            fails && event != Event::Rejected && self.count_for_breaker(ledger, queue, 1);
        if is_dropped(event, is_excused) {
            return self.discard(&message);
        }
        if fails && !is_excused {
            let is_lost = matches!(event, Event::TimedOut | Event::Orphaned);
            let rare = self.record(ledger, &mut message, event);
            rare.failures = rare.failures.saturating_add(1);
            rare.is_suspect |= is_lost;
            let (failures, policy) = (rare.failures, self.queues[queue].policy());
            let is_spent = (1..=failures).contains(&policy.deliveries_max)
                && (!is_lost || is_guilty(is_alone));
            if is_spent || event == Event::Rejected {
                if policy.on_failure == OnFailure::Bury && group != NIL {
                    self.doom(ledger, group);
                }
                return self.bury(ledger, &message);
            }
        }
        self.come_back(ledger, &mut message, delay_ms);
    }

    /// A message that is not linked takes its old place, at once or after a delay.
    pub(in crate::machine::queues) fn come_back(
        &mut self,
        ledger: &mut Ledger,
        message: &mut QueueMessage,
        delay_ms: u32,
    ) {
        let state = match is_delayed(delay_ms) {
            true => self.delayed(message.queue, delayed_until(delay_ms, ledger.expiry_clock())),
            false => MessageState::Ready,
        };
        if !keeps_priority() {
            self.prioritize(message, u8::MAX);
        }
        let dossier = self.dossier(message);
        (dossier.state, dossier.delivery) = (state, returns_after(dossier.delivery));
        self.doom_again(ledger, message.handle.group, message.handle.id);
        self.link(ledger, message);
    }

    /// A delayed message holds its group back, unless the policy lets that pass.
    pub(in crate::machine::queues) fn delayed(
        &self,
        queue: u32,
        deadline: Elapsed,
    ) -> MessageState {
        let blocks = self.queues[queue].policy().on_failure != OnFailure::Skip;
        MessageState::Delayed { deadline, blocks: blocks && !mutant::on(Mutant::RetryIsPassed) }
    }

    /// A message's time to live is over.
    pub(in crate::machine::queues) fn expire(
        &mut self,
        ledger: &mut Ledger,
        mut message: QueueMessage,
    ) {
        self.unlink(ledger, &message);
        self.note(ledger, &message, Event::Expired, 0);
        self.total(message.queue, |it| it.expired += 1);
        // Expired messages halt nothing, so only this limit bounds them.
        let partition = self.queues[message.queue].partition.as_ref();
        if partition.is_none_or(|it| it.is_managed && it.dead.expired >= it.policy.dead_max) {
            return self.discard(&message);
        }
        self.record(ledger, &mut message, Event::Expired);
        self.bury(ledger, &message);
    }

    /// Writes into the history of a message that is not linked.
    pub(in crate::machine::queues) fn record(
        &mut self,
        ledger: &Ledger,
        message: &mut QueueMessage,
        event: Event,
    ) -> &mut Rare {
        let (consumer, after_ms) =
            (self.consumer(ledger, message), message.handle.age_us(ledger.clock()) / 1_000);
        let rare = self.dossier(message).rare.get_or_insert_default();
        let before = rare.history.len();
        Failure { event, after_ms, consumer }.write(&mut rare.history);
        let row = rare.history.len() - before;
        if before == FAILURES_KEPT_MAX * row {
            rare.history.drain(..row);
        }
        assert!(rare.history.len() <= FAILURES_KEPT_MAX * row, "a history is short");
        rare
    }

    /// A message that is not linked becomes a dead letter.
    pub(in crate::machine::queues) fn bury(&mut self, ledger: &mut Ledger, message: &QueueMessage) {
        let dead =
            self.queues[message.queue].side(Side::Dead).expect("a partition has dead letters");
        assert!(dead != message.queue, "a dead letter does not fail");
        let group = self.group_name(message).into();
        let is_grouped =
            message.handle.group != NIL && !self.groups[message.handle.group].pace.is_detached;
        let keeps_group = is_grouped && self.partition(message.queue).is_managed;
        let mut rare = self.take(message).expect("its history says why");
        (rare.group, rare.expires, rare.is_suspect) = (group, None, false);
        rare.failures = counted(rare.failures);
        rare.keeps_group = keeps_group && groups_wait_for_redrive();
        let id =
            self.append(ledger, dead, MessageHandle { group: NIL, ..message.handle }, Some(rare));
        self.note(ledger, message, Event::Buried, id);
    }
}

/// Whether two sessions belong to different principals. The leader cannot check this for a receipt that a client has guessed,
/// because the entry that issues it may not be applied yet.
#[inline(never)]
fn is_foreign(ledger: &Ledger, by: u32, consumer: u32) -> bool {
    let (by, consumer) = (ledger.principal(by), ledger.principal(consumer));
    by != consumer
        && ![by, consumer].contains(&PrincipalId::ANONYMOUS)
        && ledger.level() >= Level::CLAIMS
}

// ---- The rules, each of which a bug may be planted in ----

/// A delivery is settled only under the name of its own queue.
#[inline(always)]
fn is_named(queue: &[u8], named: &[u8]) -> bool {
    queue == named || mutant::on(Mutant::AckUnderAnyName)
}

/// A group does not move to a new partition while it has dead letters.
fn groups_wait_for_redrive() -> bool {
    !mutant::on(Mutant::GroupLeavesDeadLetters)
}

/// An acknowledged message is gone.
fn ack_ends_message() -> bool {
    !mutant::on(Mutant::RedeliverAcked)
}

/// A message that was not handled stays.
fn is_dropped(event: Event, is_excused: bool) -> bool {
    (event == Event::Nacked && mutant::on(Mutant::NackLosesMessage))
        || (is_excused && mutant::on(Mutant::BreakerDrops))
}

/// Each end of a delivery counts, but for giving it back.
fn is_failure(event: Event) -> bool {
    match event {
        Event::GivenBack => mutant::on(Mutant::GiveBackCounted),
        Event::Orphaned => !mutant::on(Mutant::CrashUncounted),
        _ => true,
    }
}

/// A message that was lost beside others may have done nothing.
fn is_guilty(is_alone: bool) -> bool {
    is_alone || mutant::on(Mutant::NeighbourBuried)
}

/// A dead letter says how often it failed.
fn counted(failures: u32) -> u32 {
    if mutant::on(Mutant::DeadUncounted) { 0 } else { failures }
}

/// Only its consumer settles a delivery.
fn may_settle(by: u32, consumer: u32) -> bool {
    by == consumer || mutant::on(Mutant::AnybodySettles)
}

/// A delivery that is extended ends when it was asked to.
fn extended(before: Elapsed, asked: Elapsed) -> Elapsed {
    if mutant::on(Mutant::ExtendIgnored) { before } else { asked }
}

/// A message that is given back with a delay is not ready before it.
fn is_delayed(delay_ms: u32) -> bool {
    delay_ms > 0 && !mutant::on(Mutant::NackDelayIgnored)
}

/// When a message that is given back now is ready again.
fn delayed_until(delay_ms: u32, now: Elapsed) -> Elapsed {
    assert!(delay_ms > 0, "without a delay it is ready at once");
    match () {
        () if mutant::on(Mutant::DelayForEver) => Elapsed::MAX,
        () if mutant::on(Mutant::DelayShort) => now + millis(delay_ms / 2),
        () => now + millis(delay_ms),
    }
}

/// A message that comes back has the priority that it had.
fn keeps_priority() -> bool {
    !mutant::on(Mutant::LastPriority)
}

/// A message that comes back goes on counting its deliveries.
fn returns_after(delivery: u32) -> u32 {
    if mutant::on(Mutant::DeliveriesForgotten) { 0 } else { delivery }
}

/// Only the delivery that is in flight is acknowledged or given back.
fn proves(delivery: u32, in_flight: u32) -> bool {
    delivery == in_flight || mutant::on(Mutant::StaleAckTaken)
}
