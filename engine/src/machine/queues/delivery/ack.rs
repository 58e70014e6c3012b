//! The end of a delivery: the message is acknowledged, returns to its queue, or is dead-lettered.

use super::DeliveryResult;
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

/// The `delay_ms` with which a message returns to its queue at once.
const NO_DELAY: u32 = 0;

/// A delivery as a client names it in an acknowledgement.
#[derive(Clone, Copy)]
pub(in crate::machine::queues) struct DeliveryId<'a> {
    queue_name: &'a [u8],
    message_id: u64,
    /// The count of the message's deliveries, up to and including this one.
    number: u32,
}

impl<'a> DeliveryId<'a> {
    #[inline(always)]
    pub(in crate::machine::queues) fn of_ack(ack: &QueueAck<'a>) -> DeliveryId<'a> {
        DeliveryId { queue_name: ack.name, message_id: ack.id, number: ack.delivery }
    }

    #[inline(always)]
    pub(in crate::machine::queues) fn of_nack(nack: &QueueNack<'a>) -> DeliveryId<'a> {
        DeliveryId { queue_name: nack.name, message_id: nack.id, number: nack.delivery }
    }
}

impl Queues {
    /// Acknowledges one delivery for the session `caller`.
    pub(in crate::machine::queues) fn ack(
        &mut self,
        registry: &mut SessionRegistry,
        caller: u32,
        ack: &QueueAck<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        if !registry.rules().topics {
            return self.ack_inline(registry, ack, context);
        }

        let delivery = DeliveryId::of_ack(ack);
        let message =
            self.find_delivery_or_fail_overdue(registry, Some(caller), delivery, context)?;
        self.complete_acked(registry, message);
        self.serve_and_prune(registry, message.queue, context);
        Ok(())
    }

    /// Fails one delivery for the session `caller`, with the delay that the request asks for.
    pub(in crate::machine::queues) fn nack(
        &mut self,
        registry: &mut SessionRegistry,
        caller: u32,
        nack: &QueueNack<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        if !registry.rules().topics {
            return self.nack_inline(registry, nack, context);
        }

        let delivery = DeliveryId::of_nack(nack);
        let message =
            self.find_delivery_or_fail_overdue(registry, Some(caller), delivery, context)?;
        self.fail(registry, message, Event::Nacked, nack.delay_ms);
        self.serve_and_prune(registry, message.queue, context);
        Ok(())
    }

    /// Ends or extends several deliveries of a session. Waiters are served only afterwards, so
    /// messages that return together keep their order. Each delivery succeeds or fails on its own,
    /// and has a receipt in the reply.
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

        let results = self.collect_receipts(|queues, results| {
            for receipt in Receipt::each(request.receipts).flatten() {
                let result =
                    queues.ack_or_nack_receipt(registry, session, receipt, request, context);

                // In the reply, `number` is the error code, or 0 for success.
                let error_code = result.err().map_or(0, |code| code.number().into());
                results.push(Receipt { id: receipt.id, number: error_code });
            }
        });

        // Serve the queue's waiters, now that all the deliveries are handled.
        let found = self.find_cached(request.name, SubQueue::Live);
        if let Ok(queue) = found {
            self.serve_and_prune(registry, queue, context);
        }
        Ok(Outcome::Receipts(results))
    }

    /// Finds the delivery that `receipt` names, and ends or extends it for the caller's `session`.
    #[inline(always)]
    fn ack_or_nack_receipt(
        &mut self,
        registry: &mut SessionRegistry,
        session: u32,
        receipt: Receipt,
        request: &QueueSettle<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        // The lookup need not check the caller, because `ack_or_nack_one` does that.
        let caller = None;
        let delivery =
            DeliveryId { queue_name: request.name, message_id: receipt.id, number: receipt.number };
        let message = self.find_delivery_or_fail_overdue(registry, caller, delivery, context)?;
        self.ack_or_nack_one(registry, session, message, request)
    }

    /// Ends or extends one delivery, as `request.how` says. The session `caller` must be the one
    /// that received the message.
    fn ack_or_nack_one(
        &mut self,
        registry: &mut SessionRegistry,
        caller: u32,
        mut message: QueueMessage,
        request: &QueueSettle<'_>,
    ) -> Result<(), Code> {
        let MessageState::InFlight { session, is_sole, .. } = self.state(&message) else {
            unreachable!("it is in flight")
        };
        if caller != session {
            return Err(Code::NotConsumer);
        }

        let row = &self.queues[message.queue];
        match request.how {
            Settlement::Ack => self.complete_acked(registry, message),
            Settlement::Nack => self.fail(registry, message, Event::Nacked, request.time_ms),
            Settlement::Backoff => {
                // The delay depends on the number of failures, including this one.
                let failures = self.extras(&message).map_or(0, |it| it.failures).saturating_add(1);
                self.fail(registry, message, Event::Nacked, row.policy().backoff_after(failures));
            }
            Settlement::GiveBack => self.fail(registry, message, Event::GivenBack, NO_DELAY),
            // A rejection dead-letters the message, so the message must be live, and its queue must
            // be a partition.
            Settlement::Reject if row.side != SubQueue::Live => return Err(Code::BadMessage),
            Settlement::Reject if row.partition.is_none() => return Err(Code::TopicUnknown),
            Settlement::Reject => self.fail(registry, message, Event::Rejected, NO_DELAY),
            Settlement::Extend => {
                let deadline = registry.clock() + millis(request.time_ms);
                self.unlink(registry, &message);
                self.message_row(&mut message).state =
                    MessageState::InFlight { session, deadline, is_sole };
                self.link(registry, &message);
                self.record_event(registry, &message, Event::Extended);
            }
        }
        Ok(())
    }

    /// Finds the message of a delivery that is still in flight.
    ///
    /// The visibility timeout or the consumer's session may have expired before its timer has
    /// fired. In that case this function fails the delivery, as the timer would have, and returns
    /// `StaleDelivery`.
    ///
    /// If the session `caller` is given, a delivery to another principal is refused with
    /// `NotConsumer`.
    #[inline(always)]
    pub(in crate::machine::queues) fn find_delivery_or_fail_overdue(
        &mut self,
        registry: &mut SessionRegistry,
        caller: Option<u32>,
        delivery: DeliveryId<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<QueueMessage, Code> {
        let DeliveryId { queue_name: name, message_id: id, .. } = delivery;
        let Some(slot) = self.message_rows.find(&id) else {
            return Err(self.refusal_without_row(name, id));
        };

        let message_row = &self.message_rows[slot];
        let message = self.message_at(slot);
        if *self.queues[message.queue].name != *name {
            return Err(Code::MessageUnknown);
        }

        let MessageState::InFlight { session, deadline, .. } = message_row.state else {
            return Err(self.refusal_not_in_flight(registry, message.queue));
        };

        let is_other_principal =
            |caller| caller != session && have_different_principals(registry, caller, session);
        if deadline <= context.now {
            self.time_out_and_serve_waiters(registry, message, context);
            Err(Code::StaleDelivery)
        } else if registry.is_session_over(session, context.now) {
            self.orphan_and_serve_waiters(registry, id, context);
            Err(Code::StaleDelivery)
        } else if delivery.number != message_row.delivery {
            // The caller names another delivery of this message than the current one.
            Err(Code::StaleDelivery)
        } else if caller.is_some_and(is_other_principal) {
            Err(Code::NotConsumer)
        } else {
            Ok(message)
        }
    }

    /// The error for a receipt whose message has no `MessageRow`, and so is not in flight. The
    /// receipt is stale if the message is in the queue's backlog. Otherwise the message is unknown.
    #[inline]
    fn refusal_without_row(&self, name: &[u8], id: u64) -> Code {
        let queued = self.queues.find(name).and_then(|it| self.queues[it].backlog.get(id));
        if queued.is_some() { Code::StaleDelivery } else { Code::MessageUnknown }
    }

    /// The error for a receipt whose message has a row in `queue`, but is not in flight. The
    /// receipt is stale, unless the message was acknowledged and is only retained: such a message
    /// counts as unknown from the feature level `TOPIC_INCARNATIONS` on.
    #[inline]
    fn refusal_not_in_flight(&self, registry: &SessionRegistry, queue: QueueId) -> Code {
        let is_retained = self.queues[queue].side == SubQueue::Kept;
        if is_retained && registry.rules().topic_incarnations {
            Code::MessageUnknown
        } else {
            Code::StaleDelivery
        }
    }

    /// Fails a delivery whose visibility timeout has passed before its timer has fired. One of the
    /// queue's waiters may then get the message.
    #[inline]
    fn time_out_and_serve_waiters(
        &mut self,
        registry: &mut SessionRegistry,
        message: QueueMessage,
        context: &mut ApplyContext<'_>,
    ) {
        self.fail(registry, message, Event::TimedOut, NO_DELAY);
        self.serve_and_prune(registry, message.queue, context);
    }

    /// Fails a delivery that is still in flight although its consumer's session is over. One of the
    /// queue's waiters may then get the message.
    #[inline]
    fn orphan_and_serve_waiters(
        &mut self,
        registry: &mut SessionRegistry,
        id: u64,
        context: &mut ApplyContext<'_>,
    ) {
        assert!(registry.rules().bounded_work, "older levels have already ended the session");
        let queue = self.orphan(registry, id);
        self.serve_and_prune(registry, queue, context);
    }

    /// Fails a delivery whose consumer's session has ended. Returns the queue's slot. The caller
    /// must then serve that queue's waiters.
    pub(in crate::machine) fn orphan(
        &mut self,
        registry: &mut SessionRegistry,
        id: u64,
    ) -> QueueId {
        let message = self.message_at(self.message_rows.find(&id).expect("it is in flight"));
        self.fail(registry, message, Event::Orphaned, NO_DELAY);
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

        // A visibility timeout is on the shard's clock. Delays and TTLs are on the expiry clock.
        let is_in_flight = matches!(message_row.state, MessageState::InFlight { .. });
        let now = if is_in_flight { registry.clock() } else { registry.expiry_clock() };
        assert!(message_row.due() <= now, "nothing happens to a message early");

        if is_in_flight {
            self.fail(registry, message, Event::TimedOut, NO_DELAY);
        } else if message_row.expires() <= now {
            self.expire(registry, message);
        } else {
            // The delay has ended, so the message becomes ready.
            self.unlink(registry, &message);
            self.record_event(registry, &message, Event::Due);
            self.requeue(registry, &mut message, NO_DELAY);
        }
        message.queue
    }

    /// Completes an acknowledged message: deletes it, or retains it if the policy says so.
    #[inline(always)]
    pub(in crate::machine::queues) fn complete_acked(
        &mut self,
        registry: &mut SessionRegistry,
        message: QueueMessage,
    ) {
        self.unlink(registry, &message);

        let row = &self.queues[message.queue];
        let retains = row.policy().retain_ms > 0;
        let retained_queue = if retains { row.sub_queue(SubQueue::Kept) } else { None };
        if row.policy().breaker_percent > 0 {
            self.count_for_breaker(registry, message.queue, DeliveryResult::Acked);
        }

        if let Some(retained_queue) = retained_queue {
            let retained_id = self.move_to_retained(registry, &message, retained_queue);
            self.record_move(registry, &message, Event::Acked, retained_id);
        } else {
            self.discard(&message);
            self.record_event(registry, &message, Event::Acked);
        }
    }

    /// Moves an unlinked message to its partition's retained messages. Returns its new id there.
    #[inline(always)]
    fn move_to_retained(
        &mut self,
        registry: &mut SessionRegistry,
        message: &QueueMessage,
        retained_queue: QueueId,
    ) -> u64 {
        // A backfill copies a topic's messages to a new subscription. It would miss this one, which
        // is about to get a new id.
        if !self.backfills.is_empty() {
            self.copy_before_retention(registry, message);
        }

        // A retained message keeps no group, and of its extras only an inline payload.
        let old_extras = self.take(message);
        let extras = match old_extras {
            Some(extras) if message.handle.body == BodyAt::INLINE => {
                Some(MessageExtras::of_inline(extras.inline))
            }
            _ => None,
        };
        let handle = MessageHandle { group: NIL, ..message.handle };
        self.append(registry, retained_queue, handle, extras)
    }

    /// Ends a delivery without an acknowledgement, for the reason `event`. The message is
    /// dead-lettered if it was rejected or has failed too often. Otherwise it returns to its queue
    /// after `delay_ms`.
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
        self.record_event(registry, &message, event);

        // In three cases the message just returns to its queue, with no failure recorded:
        // - The feature level is below `TOPICS`, which introduced the counting of failures.
        // - The message is not live, but for example a dead letter already.
        // - The consumer has given the message back unprocessed.
        let queue = message.queue;
        let counts_as_failure = registry.rules().topics
            && self.queues[queue].side == SubQueue::Live
            && event != Event::GivenBack;
        if !counts_as_failure {
            return self.requeue(registry, &mut message, delay_ms);
        }

        // A failure does not count against the message while the circuit breaker is open. A
        // rejection asks to dead-letter the message at once, so it bypasses the breaker.
        let is_rejected = event == Event::Rejected;
        if !is_rejected {
            let is_breaker_open = self.count_for_breaker(registry, queue, DeliveryResult::Failed);
            if is_breaker_open {
                return self.requeue(registry, &mut message, delay_ms);
            }
        }

        let has_failed_too_often = self.count_failure(registry, &mut message, event, is_sole);
        if is_rejected || has_failed_too_often {
            self.dead_letter_failed(registry, &message);
        } else {
            self.requeue(registry, &mut message, delay_ms);
        }
    }

    /// Dead-letters an unlinked message whose delivery has failed. With `OnFailure::Bury`, the rest
    /// of the message's group follows it.
    fn dead_letter_failed(&mut self, registry: &mut SessionRegistry, message: &QueueMessage) {
        let group = message.handle.group;
        if group != NIL && self.queues[message.queue].policy().on_failure == OnFailure::Bury {
            self.dead_letter_group(registry, group);
        }
        self.dead_letter(registry, message);
    }

    /// Counts a failed delivery against an unlinked message. Returns true if the message has now
    /// failed too often, and must be dead-lettered. `is_sole` is true if it was delivered alone.
    fn count_failure(
        &mut self,
        registry: &SessionRegistry,
        message: &mut QueueMessage,
        event: Event,
        is_sole: bool,
    ) -> bool {
        // A consumer that never answered may have hung or crashed because of this message.
        let is_unanswered = matches!(event, Event::TimedOut | Event::Orphaned);
        let extras = self.record_failure(registry, message, event);
        extras.failures = extras.failures.saturating_add(1);
        extras.is_suspect |= is_unanswered;
        let failures = extras.failures;

        // A `deliveries_max` of 0 means no limit.
        let deliveries_max = self.queues[message.queue].policy().deliveries_max;
        let is_at_limit = deliveries_max > 0 && failures >= deliveries_max;

        // If the consumer had other messages too, one of those may have hung or crashed it. This
        // message then gets another delivery, in which it is alone because it is now suspect.
        let may_be_innocent = is_unanswered && !is_sole;
        is_at_limit && !may_be_innocent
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
        let blocks_group = self.queues[queue].policy().on_failure != OnFailure::Skip;
        MessageState::Delayed { deadline, blocks_group }
    }

    /// Dead-letters or deletes a message whose time to live has ended.
    pub(in crate::machine::queues) fn expire(
        &mut self,
        registry: &mut SessionRegistry,
        mut message: QueueMessage,
    ) {
        self.unlink(registry, &message);
        self.record_event(registry, &message, Event::Expired);
        self.update_totals(message.queue, |it| it.expired += 1);

        // A backfill's copy that the subscription's filter has not seen yet may not belong in the
        // subscription at all, so it must not become a dead letter there.
        if registry.rules().unfiltered_expiry && self.is_unfiltered_copy(&message) {
            return self.discard(&message);
        }

        // A plain queue has no dead letters.
        let Some(partition) = &self.queues[message.queue].partition else {
            return self.discard(&message);
        };

        // Dead letters are normally bounded because delivery halts at `dead_max` of them. A managed
        // partition leaves expired messages out of that count, so their number is capped here.
        if partition.is_managed && partition.dead.expired >= partition.policy.dead_max {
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

    /// Moves an unlinked message to its partition's dead letters, where it gets a new id.
    pub(in crate::machine::queues) fn dead_letter(
        &mut self,
        registry: &mut SessionRegistry,
        message: &QueueMessage,
    ) {
        let dead = self.queues[message.queue]
            .sub_queue(SubQueue::Dead)
            .expect("a partition has dead letters");
        assert!(dead != message.queue, "a dead letter does not fail");

        // The message leaves its group, but remembers it for a redrive. Read the group first,
        // because taking the message out of its queue may remove the group's row.
        let group_name = self.group_name(message).into();
        let pins_group = self.pins_group_when_dead(message);

        // The message has extras, because they hold the history of its failures.
        let mut extras = self.take(message).expect("a dead letter has a history");
        extras.group = group_name;
        extras.keeps_group = pins_group;

        // A dead letter does not expire, and need not be delivered alone as a suspect message is.
        extras.expires = None;
        extras.is_suspect = false;

        let handle = MessageHandle { group: NIL, ..message.handle };
        let id = self.append(registry, dead, handle, Some(extras));
        self.record_move(registry, message, Event::Buried, id);
    }

    /// True if the message, as a dead letter, keeps its group in this partition when the topic
    /// grows, so that a redrive can return the message to the group. Only a managed partition pins
    /// groups, and it cannot pin a detached group, which has moved already.
    fn pins_group_when_dead(&self, message: &QueueMessage) -> bool {
        let group = message.handle.group;
        let has_group_here = group != NIL && !self.groups[group].group_state.is_detached;
        has_group_here && self.partition(message.queue).is_managed
    }
}

/// True if the sessions `caller` and `consumer` belong to different principals, neither of them
/// anonymous. Always false below `Level::PROVISIONAL_GRANTS`.
///
/// The leader also compares the principals before it proposes an acknowledgement, but that is not
/// enough. A client can guess the receipt of a delivery whose entry is not applied yet, and whose
/// consumer the leader therefore does not know.
#[inline(never)]
fn have_different_principals(registry: &SessionRegistry, caller: u32, consumer: u32) -> bool {
    let caller = registry.principal(caller);
    let consumer = registry.principal(consumer);
    caller != consumer
        && ![caller, consumer].contains(&PrincipalId::ANONYMOUS)
        && registry.rules().provisional_grants
}
