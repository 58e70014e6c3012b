//! The end of a delivery: the message is acknowledged, returns to its queue, or is dead-lettered.

use crate::limits::FAILURES_KEPT_MAX;
use crate::machine::collections::slab::NIL;
use crate::machine::queues::Queues;
use crate::machine::queues::bodies::BodyAt;
use crate::machine::queues::messages::{MessageExtras, MessageHandle, MessageState, QueueMessage};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::machine::{ApplyContext, Outcome};
use crate::time::{Elapsed, millis};
use wire::Code;
use wire::auth::PrincipalId;
use wire::limits::RECEIVE_MESSAGES_MAX;
use wire::message::{QueueAck, QueueNack, QueueSettle};
use wire::queues::{Event, Failure, OnFailure, Receipt, Row, Settlement, SubQueue};

impl Queues {
    pub(in crate::machine::queues) fn ack(
        &mut self,
        registry: &mut SessionRegistry,
        by: u32,
        ack: &QueueAck<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        if !registry.rules().topics {
            return self.ack_inline(registry, ack, context);
        }

        let message =
            self.delivered(registry, Some(by), ack.name, ack.id, ack.delivery, context)?;
        self.finish(registry, message);
        self.advance(registry, message.queue, context);
        Ok(())
    }

    pub(in crate::machine::queues) fn nack(
        &mut self,
        registry: &mut SessionRegistry,
        by: u32,
        nack: &QueueNack<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        if !registry.rules().topics {
            return self.nack_inline(registry, nack, context);
        }

        let message =
            self.delivered(registry, Some(by), nack.name, nack.id, nack.delivery, context)?;
        self.fail(registry, message, Event::Nacked, nack.delay_ms);
        self.advance(registry, message.queue, context);
        Ok(())
    }

    /// Ends or extends several deliveries of a session. Waiters are served only afterwards, so
    /// messages that return together keep their order.
    pub(in crate::machine::queues) fn ack_or_nack(
        &mut self,
        registry: &mut SessionRegistry,
        session: u32,
        request: &QueueSettle<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Outcome, Code> {
        let count = request.receipts.len() / Receipt::BYTES;
        if count == 0 || !request.receipts.len().is_multiple_of(Receipt::BYTES) {
            return Err(Code::BadMessage);
        }
        if count > RECEIVE_MESSAGES_MAX as usize {
            return Err(Code::TooLarge);
        }

        let receipts = self.gather(|queues, receipts| {
            for Receipt { id, number } in Receipt::each(request.receipts).flatten() {
                let message = queues.delivered(registry, None, request.name, id, number, context);
                let done = message.and_then(|message| {
                    queues.ack_or_nack_one(registry, session, message, request)
                });

                // In the reply, `number` is the error code, or 0 for success.
                let number = done.err().map_or(0, |code| code.number().into());
                receipts.push(Receipt { id, number });
            }
        });

        let found = self.find_cached(request.name, SubQueue::Live);
        if let Ok(queue) = found {
            self.advance(registry, queue, context);
        }
        Ok(Outcome::Receipts(receipts))
    }

    fn ack_or_nack_one(
        &mut self,
        registry: &mut SessionRegistry,
        by: u32,
        mut message: QueueMessage,
        request: &QueueSettle<'_>,
    ) -> Result<(), Code> {
        let MessageState::InFlight { session, is_sole, .. } = self.state(&message) else {
            unreachable!("it is in flight")
        };
        if by != session {
            return Err(Code::NotConsumer);
        }

        let row = &self.queues[message.queue];
        match request.how {
            Settlement::Ack => self.finish(registry, message),
            Settlement::Nack => self.fail(registry, message, Event::Nacked, request.time_ms),
            Settlement::Backoff => {
                let failures = self.extras(&message).map_or(0, |it| it.failures).saturating_add(1);
                self.fail(registry, message, Event::Nacked, row.policy().backoff_after(failures));
            }
            Settlement::GiveBack => self.fail(registry, message, Event::GivenBack, 0),
            Settlement::Reject if row.side != SubQueue::Live => return Err(Code::BadMessage),
            Settlement::Reject if row.partition.is_none() => return Err(Code::TopicUnknown),
            Settlement::Reject => self.fail(registry, message, Event::Rejected, 0),
            Settlement::Extend => {
                let deadline = registry.clock() + millis(request.time_ms);
                self.unlink(registry, &message);
                self.message_row(&mut message).state =
                    MessageState::InFlight { session, deadline, is_sole };
                self.link(registry, &message);
                self.record_event(registry, &message, Event::Extended, 0);
            }
        }
        Ok(())
    }

    /// Finds the message that is in flight with this `id` and `delivery` number.
    ///
    /// The visibility timeout or the consumer's session may have expired before its timer has
    /// fired. In that case this function fails the delivery, as the timer would have, and returns
    /// `StaleDelivery`.
    ///
    /// If `by`, the caller's session, is given, a delivery to another principal is refused with
    /// `NotConsumer`.
    #[inline(always)]
    pub(in crate::machine::queues) fn delivered(
        &mut self,
        registry: &mut SessionRegistry,
        by: Option<u32>,
        name: &[u8],
        id: u64,
        delivery: u32,
        context: &mut ApplyContext<'_>,
    ) -> Result<QueueMessage, Code> {
        let Some(slot) = self.message_rows.find(&id) else {
            let waits = self.queues.find(name).and_then(|queue| self.queues[queue].backlog.get(id));
            return Err(waits.map_or(Code::MessageUnknown, |_| Code::StaleDelivery));
        };

        let message_row = &self.message_rows[slot];
        let message = self.message_at(slot);
        if *self.queues[message.queue].name != *name {
            return Err(Code::MessageUnknown);
        }

        let MessageState::InFlight { session, deadline, .. } = message_row.state else {
            // Report a retained message (acknowledged, and kept in `SubQueue::Kept`) as
            // `MessageUnknown`. The lookup above returns that code if the message has no
            // `MessageRow`, and having one must not change the answer.
            let is_retained = self.queues[message.queue].side == SubQueue::Kept
                && registry.rules().topic_incarnations;
            return Err(if is_retained { Code::MessageUnknown } else { Code::StaleDelivery });
        };

        if deadline <= context.now {
            self.fail(registry, message, Event::TimedOut, 0);
        } else if registry.is_session_over(session, context.now) {
            assert!(registry.rules().bounded_work, "older levels have already ended the session");
            self.orphan(registry, id);
        } else if delivery != message_row.delivery {
            return Err(Code::StaleDelivery);
        } else if by.is_some_and(|by| by != session && is_foreign(registry, by, session)) {
            return Err(Code::NotConsumer);
        } else {
            return Ok(message);
        }

        // The delivery has just been failed, so a waiter may now get the message.
        self.advance(registry, message.queue, context);
        Err(Code::StaleDelivery)
    }

    /// Fails a delivery whose consumer's session has ended. Returns the queue's slot. The caller
    /// must then serve that queue's waiters.
    pub(in crate::machine) fn orphan(
        &mut self,
        registry: &mut SessionRegistry,
        id: u64,
    ) -> QueueId {
        let message = self.message_at(self.message_rows.find(&id).expect("it is in flight"));
        self.fail(registry, message, Event::Orphaned, 0);
        message.queue
    }

    /// Handles the end of a message's visibility timeout, delay or time to live. Returns its
    /// queue's slot.
    pub(in crate::machine::queues) fn message_due(
        &mut self,
        registry: &mut SessionRegistry,
        id: u64,
    ) -> QueueId {
        let slot = self.message_rows.find(&id).expect("a message that has a timer has a row");
        let message_row = &self.message_rows[slot];
        let mut message = self.message_at(slot);

        let is_in_flight = matches!(message_row.state, MessageState::InFlight { .. });
        let now = if is_in_flight { registry.clock() } else { registry.expiry_clock() };
        assert!(message_row.due() <= now, "nothing happens to a message early");

        if is_in_flight {
            self.fail(registry, message, Event::TimedOut, 0);
        } else if message_row.expires() <= now {
            self.expire(registry, message);
        } else {
            self.unlink(registry, &message);
            self.record_event(registry, &message, Event::Due, 0);
            self.requeue(registry, &mut message, 0);
        }
        message.queue
    }

    /// Completes an acknowledged message: deletes it, or retains it if the policy says so.
    #[inline(always)]
    pub(in crate::machine::queues) fn finish(
        &mut self,
        registry: &mut SessionRegistry,
        message: QueueMessage,
    ) {
        self.unlink(registry, &message);

        let row = &self.queues[message.queue];
        let retained_queue = row.side(SubQueue::Kept).filter(|_| row.policy().retain_ms > 0);
        if row.policy().breaker_percent > 0 {
            self.count_for_breaker(registry, message.queue, 0);
        }

        let mut retained = 0;
        if let Some(side) = retained_queue {
            if !self.backfills.is_empty() {
                self.copy_before_retention(registry, &message);
            }

            // A retained message keeps no group, and of its extras only an inline payload.
            let extras = self.take(&message).filter(|_| message.handle.body == BodyAt::INLINE);
            let extras = extras.map(|it| MessageExtras::of_inline(it.inline));
            let handle = MessageHandle { group: NIL, ..message.handle };
            retained = self.append(registry, side, handle, extras);
        } else {
            self.discard(&message);
        }

        self.record_event(registry, &message, Event::Acked, retained);
    }

    /// Ends a delivery without an acknowledgement. The message returns to its queue or is
    /// dead-lettered.
    pub(in crate::machine::queues) fn fail(
        &mut self,
        registry: &mut SessionRegistry,
        mut message: QueueMessage,
        event: Event,
        delay_ms: u32,
    ) {
        let MessageState::InFlight { is_sole, .. } = self.state(&message) else {
            unreachable!("only a delivery fails")
        };
        self.unlink(registry, &message);
        self.record_event(registry, &message, event, 0);

        let queue = message.queue;
        let group = message.handle.group;
        let fails = registry.rules().topics
            && self.queues[queue].side == SubQueue::Live
            && event != Event::GivenBack;

        // A failure does not count against the message while the circuit breaker is open.
        let mut is_excused = false;
        if fails && event != Event::Rejected {
            is_excused = self.count_for_breaker(registry, queue, 1);
        }

        if fails && !is_excused {
            let is_lost = matches!(event, Event::TimedOut | Event::Orphaned);
            let extras = self.record_failure(registry, &mut message, event);
            extras.failures = extras.failures.saturating_add(1);
            extras.is_suspect |= is_lost;
            let failures = extras.failures;

            // Dead-letter the message once its failures reach `deliveries_max`. After a timeout or
            // a lost consumer (`is_lost`), do so only if the message was delivered alone
            // (`is_sole`), because another message that was delivered with it may have hung or
            // crashed the consumer.
            let policy = self.queues[queue].policy();
            let is_at_limit = (1..=failures).contains(&policy.deliveries_max);
            let is_spent = is_at_limit && (!is_lost || is_sole);
            if is_spent || event == Event::Rejected {
                if policy.on_failure == OnFailure::Bury && group != NIL {
                    self.dead_letter_group(registry, group);
                }
                return self.dead_letter(registry, &message);
            }
        }

        self.requeue(registry, &mut message, delay_ms);
    }

    /// Returns an unlinked message to its old position in the queue, at once or after a delay.
    pub(in crate::machine::queues) fn requeue(
        &mut self,
        registry: &mut SessionRegistry,
        message: &mut QueueMessage,
        delay_ms: u32,
    ) {
        let state = match delay_ms > 0 {
            true => self.delayed(message.queue, registry.expiry_clock() + millis(delay_ms)),
            false => MessageState::Ready,
        };
        self.message_row(message).state = state;
        self.resume_dead_lettering(registry, message.handle.group, message.handle.id);
        self.link(registry, message);
    }

    /// Returns the state for a message that is delayed until `deadline`. Meanwhile it holds back
    /// the later messages of its message group, unless the queue's policy has `OnFailure::Skip`.
    pub(in crate::machine::queues) fn delayed(
        &self,
        queue: QueueId,
        deadline: Elapsed,
    ) -> MessageState {
        let blocks = self.queues[queue].policy().on_failure != OnFailure::Skip;
        MessageState::Delayed { deadline, blocks }
    }

    /// Dead-letters or deletes a message whose time to live has ended.
    pub(in crate::machine::queues) fn expire(
        &mut self,
        registry: &mut SessionRegistry,
        mut message: QueueMessage,
    ) {
        self.unlink(registry, &message);
        self.record_event(registry, &message, Event::Expired, 0);
        self.total(message.queue, |it| it.expired += 1);

        // The subscription's filter may reject this message, so it must not become one of its dead
        // letters.
        if registry.rules().unfiltered_expiry && self.is_unfiltered_copy(&message) {
            return self.discard(&message);
        }

        // A queue without a policy has no dead-letter queue, so discard the message. Otherwise,
        // delivery halts at `dead_max` dead letters. A partition managed by the topic's coordinator
        // leaves expired messages out of that count, so cap them here: keep at most `dead_max`, and
        // discard the rest.
        let partition = self.queues[message.queue].partition.as_ref();
        if partition.is_none_or(|it| it.is_managed && it.dead.expired >= it.policy.dead_max) {
            return self.discard(&message);
        }

        self.record_failure(registry, &mut message, Event::Expired);
        self.dead_letter(registry, &message);
    }

    /// Appends an event to the failure history of an unlinked message.
    pub(in crate::machine::queues) fn record_failure(
        &mut self,
        registry: &SessionRegistry,
        message: &mut QueueMessage,
        event: Event,
    ) -> &mut MessageExtras {
        let consumer = self.consumer(registry, message);
        let after_ms = message.handle.age_us(registry.clock()) / 1_000;

        let extras = self.message_row(message).extras.get_or_insert_default();
        let before = extras.history.len();
        Failure { event, after_ms, consumer }.write(&mut extras.history);

        // All failures have the same encoded size. A full history drops its oldest.
        let row_bytes = extras.history.len() - before;
        if before == FAILURES_KEPT_MAX * row_bytes {
            extras.history.drain(..row_bytes);
        }
        assert!(extras.history.len() <= FAILURES_KEPT_MAX * row_bytes, "a history is short");
        extras
    }

    /// Moves an unlinked message to its partition's dead letters.
    pub(in crate::machine::queues) fn dead_letter(
        &mut self,
        registry: &mut SessionRegistry,
        message: &QueueMessage,
    ) {
        let dead =
            self.queues[message.queue].side(SubQueue::Dead).expect("a partition has dead letters");
        assert!(dead != message.queue, "a dead letter does not fail");

        let group = self.group_name(message).into();
        let is_grouped = message.handle.group != NIL
            && !self.groups[message.handle.group].group_state.is_detached;

        // Record that this dead letter keeps its message group in this partition even if the topic
        // grows, so that a redrive can return the message to its group.
        let keeps_group = is_grouped && self.partition(message.queue).is_managed;

        let mut extras = self.take(message).expect("a dead letter has a history");
        extras.group = group;
        extras.expires = None;
        extras.is_suspect = false;
        extras.keeps_group = keeps_group;

        let handle = MessageHandle { group: NIL, ..message.handle };
        let id = self.append(registry, dead, handle, Some(extras));
        self.record_event(registry, message, Event::Buried, id);
    }
}

/// True if the sessions `by` and `consumer` belong to different principals, neither of them
/// anonymous. Always false below `Level::PROVISIONAL_GRANTS`.
///
/// The leader also compares the principals before it proposes an acknowledgement, but that is not
/// enough. A client can guess the receipt of a delivery whose entry is not applied yet, and whose
/// consumer the leader therefore does not know.
#[inline(never)]
fn is_foreign(registry: &SessionRegistry, by: u32, consumer: u32) -> bool {
    let by = registry.principal(by);
    let consumer = registry.principal(consumer);
    by != consumer
        && ![by, consumer].contains(&PrincipalId::ANONYMOUS)
        && registry.rules().provisional_grants
}
