//! Message delivery: chooses the next message and its consumer. The code that ends a delivery is in
//! `ack.rs`.

mod ack;
pub(in crate::machine) mod receipts;
mod pauses;
mod restore;

pub(super) use self::ack::DeliveryId;

use self::receipts::Receipts;
use super::messages::{ID_BITS, MessageState, QueueMessage};
use super::{Depth, Queue, Queues, WaitlistKind};
use crate::limits::{ANSWER_PAGES_MAX, SESSION_IN_FLIGHT_MAX};
use crate::machine::collections::slab::NIL;
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::{
    QueueId, ReceiveOptions, Resource, SessionRegistry, Wait, WaitRequest, Waiter,
};
use crate::machine::{ApplyContext, Outcome};
use crate::time::{Elapsed, millis};
use wire::Code;
use wire::limits::VALUE_BYTES_MAX;
use wire::queues::{Event, Fill, Halt, Receipt, Stage, Tally};

/// The maximum size of a message's metadata (its `Label`) in a reply.
const LABEL_ROW_BYTES_MAX: usize = 320;

/// The result of a delivery, as the circuit breaker counts it.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum DeliveryResult {
    Acked,
    Failed,
}

/// The bytes and body pages that a reply has used so far. Both are limited.
#[derive(Default)]
pub(super) struct ReplyBudget {
    bytes: usize,
    pages: [u64; ANSWER_PAGES_MAX],
    page_count: usize,
}

impl ReplyBudget {
    /// Adds a message to the reply, and returns whether it fits. The first message always fits.
    pub(super) fn try_add(&mut self, message: &QueueMessage) -> bool {
        let is_first = self.bytes == 0;
        self.bytes += message.handle.bytes() as usize + LABEL_ROW_BYTES_MAX;

        let page = message.handle.body.page();
        if !self.pages[..self.page_count].contains(&page) {
            let Some(free) = self.pages.get_mut(self.page_count) else { return false };
            *free = page;
            self.page_count += 1;
        }

        is_first || self.bytes <= VALUE_BYTES_MAX
    }
}

impl Queue {
    /// True if a waiting call must be served before a new one with these options. Waiting overflow
    /// consumers are ahead of other overflow consumers only.
    #[inline(always)]
    fn has_waiter_ahead_of(&self, options: ReceiveOptions) -> bool {
        let has_ordinary_waiter = !self.waitlist.is_empty();
        has_ordinary_waiter || (options.is_overflow && !self.overflow.is_empty())
    }
}

impl Queues {
    /// Applies a pop or a receive: delivers messages now, makes the call wait, or refuses it.
    #[inline(always)]
    pub(super) fn receive(
        &mut self,
        registry: &mut SessionRegistry,
        call: SessionCall,
        name: &[u8],
        wait_ms: u32,
        request: WaitRequest,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        let SessionCall { session, sequence } = call;
        let options = request.options();
        let refused = |code| Verdict::Now(Outcome::refused(code));

        // Timers may be late, and an expired message must not be delivered.
        if registry.has_overdue_timer(context.now) {
            let has_caught_up = self.expire_overdue_at_head(registry, name, options, context);
            if !has_caught_up {
                return Verdict::NotYet;
            }
        }

        let found = self.find_cached(name, options.side).ok();

        // A new call must not overtake those that are waiting. The exception is that an ordinary
        // call may overtake overflow consumers, which are served only while enough messages are
        // ready.
        let can_deliver_now =
            |row: &Queue| !row.has_waiter_ahead_of(options) && self.can_deliver_to(row, options);
        if let Some(queue) = found
            && can_deliver_now(&self.queues[queue])
        {
            let outcome = self.deliver(registry, queue, session, request, context);

            // The delivery may have left too few messages for the overflow consumers that it
            // overtook, so update the job that serves them.
            if self.queues[queue].has_waiters() {
                self.update_serving_job(registry, queue);
            }
            return Verdict::Now(outcome);
        }

        if wait_ms == 0 {
            return refused(Code::QueueEmpty);
        }

        // The call must wait. The waitlist is in the queue's row, so a missing queue is created,
        // if the shard has room for 1 more queue.
        if found.is_none()
            && let Err(code) = self.validate_room_for_queues(1)
        {
            return refused(code);
        }

        let queue = found.unwrap_or_else(|| self.find_or_create_queue(name, options.side));
        if self.waitlist(queue, request).len() >= self.waiters_max {
            return refused(Code::WaitersFull);
        }

        let deadline = registry.clock() + millis(wait_ms);
        let wait = Wait {
            session,
            sequence,
            deadline,
            request,
            name: name.into(),
            note: SmallBytes::EMPTY,
            since: registry.since(),
            proxy: None,
        };
        let waitlist = self.waitlist(queue, request);
        Verdict::Later(registry.start_wait(waitlist, Resource::Queue(queue), wait))
    }

    /// Serves the waiters of a queue and of its sub-queues. Removes the row of a plain queue that
    /// is now unused.
    #[inline]
    pub(in crate::machine) fn serve_and_prune(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        context: &mut ApplyContext<'_>,
    ) {
        let row = &self.queues[queue];
        if let Some([live, dead, _]) = row.sub_queues {
            self.serve(registry, live, context);
            self.serve(registry, dead, context);
            return self.refresh_partition(registry, live);
        }

        if row.has_waiters() || row.waitlist.unserved() > 0 {
            self.serve(registry, queue, context);
        }
        self.prune_queue(queue);
    }

    /// Delivers a queue's messages to its waiters in order, until no more can be served or the
    /// entry's step budget is used up. A deferred job serves the rest.
    fn serve(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        context: &mut ApplyContext<'_>,
    ) {
        while context.steps > 0
            && let Some(kind) = self.servable_waitlist(registry, queue)
        {
            // Timers may be late, and an expired message must not be delivered.
            let has_expired = self.expire_next_if_overdue(registry, queue, context);
            if has_expired {
                continue;
            }

            // Refuse the waiters whose deadlines have passed, and take the first that remains. If
            // none remains, the queue's other waitlist may be next.
            let waiter = registry.next_waiter(self.waitlist_of_kind(queue, kind), context);
            let Some(waiter) = waiter else { continue };

            let Wait { session, request, .. } = registry.waiter(waiter).wait;
            let outcome = self.deliver(registry, queue, session, request, context);
            registry.end_wait(self.waitlist_of_kind(queue, kind), waiter, outcome, context);
        }

        self.update_serving_job(registry, queue);
    }

    /// Returns the waitlist of the queue's first waiter, if a message can be delivered to that
    /// waiter.
    #[inline]
    fn servable_waitlist(
        &self,
        registry: &SessionRegistry,
        queue: QueueId,
    ) -> Option<WaitlistKind> {
        let waiter = self.first_servable_waiter(registry, &self.queues[queue])?;
        Some(WaitlistKind::of(waiter.wait.request))
    }

    /// Returns the queue's first waiter if a message can be delivered to that waiter.
    #[inline]
    pub(super) fn first_servable_waiter<'l>(
        &self,
        registry: &'l SessionRegistry,
        row: &Queue,
    ) -> Option<&'l Waiter> {
        let next = registry.first_in(&row.waitlist).or_else(|| registry.first_in(&row.overflow));
        next.filter(|waiter| self.can_deliver_to(row, waiter.wait.request.options()))
    }

    /// True if a queue can deliver a message now to a consumer with these options.
    #[inline]
    fn can_deliver_to(&self, row: &Queue, options: ReceiveOptions) -> bool {
        let has_message = !(row.ungrouped.is_empty() && row.turns.is_empty());
        has_message
            && self.halt_reason(row) == Halt::No
            && (!options.is_overflow || row.counts.ready >= row.policy().overflow_min.into())
    }

    /// Schedules a deferred job to serve the queue if a message is available for its first waiter.
    /// Otherwise cancels that job.
    #[inline]
    pub(super) fn update_serving_job(&mut self, registry: &mut SessionRegistry, queue: QueueId) {
        let row = &self.queues[queue];
        let unserved = self.first_servable_waiter(registry, row).map_or(0, |waiter| waiter.ticket);
        if row.waitlist.unserved() != unserved {
            let waitlist = &mut self.queues.rows_mut()[queue].waitlist;
            registry.update_unserved(waitlist, Resource::Queue(queue), unserved);
        }
    }

    /// The message that is to be delivered next.
    #[inline(always)]
    pub(super) fn next(&self, queue: QueueId) -> Option<QueueMessage> {
        Some(self.message(queue, self.next_id(queue)?))
    }

    #[inline(always)]
    fn next_id(&self, queue: QueueId) -> Option<u64> {
        let row = &self.queues[queue];
        match (row.turns.first_key_value(), ages(row)) {
            (None, false) => Some(row.ungrouped.first()? % (1 << ID_BITS)),
            (Some((_, group)), false) if row.ungrouped.is_empty() => {
                self.groups[*group].pending.first()
            }
            _ => self.next_in_turn(queue).map(|it| it.handle.id),
        }
    }

    fn next_in_turn(&self, queue: QueueId) -> Option<QueueMessage> {
        let row = &self.queues[queue];
        let first = self.head_from(queue, 0);
        if !ages(row) {
            return first;
        }

        // A message gains one priority for each `ageing_ms` that it waits, so compare the heads of
        // all priorities.
        let behind =
            |head: &QueueMessage| self.head_from(queue, head.handle.priority().checked_add(1)?);
        let step = millis(row.policy().ageing_ms);
        let heads = core::iter::successors(first, behind).take(1 << u8::BITS);
        heads.min_by_key(|head| head.handle.pushed + step * head.handle.priority().into())
    }

    /// Returns the next deliverable message in round-robin order. Searches `priority` first, then
    /// the less urgent priorities.
    fn head_from(&self, queue: QueueId, priority: u8) -> Option<QueueMessage> {
        let row = &self.queues[queue];
        let ungrouped = row.ungrouped.from(u64::from(priority) << ID_BITS).next();
        let group = row.turns.range((priority, 0)..).next();

        let goes_first = |order: &u64| {
            let priority = (order >> ID_BITS) as u8;
            let turn = row.ungrouped_turns.get(&priority).copied().unwrap_or(0);
            group.is_none_or(|(at, _)| (priority, turn) < *at)
        };
        match ungrouped.filter(goes_first) {
            Some(order) => Some(self.message(queue, order % (1 << ID_BITS))),
            None => {
                let (_, &group) = group?;
                self.group_head(group)
            }
        }
    }

    /// Counts the deliverable messages at each priority, up to `most` per priority. The priorities
    /// are in no particular order.
    ///
    /// The counts are estimates, because each group that can deliver is assumed to supply as many
    /// messages as its in-flight limit. The set of priorities is exact: one is listed only if it
    /// has a deliverable message.
    pub(super) fn deliverable(
        &self,
        queue: QueueId,
        most: u64,
        now: Elapsed,
    ) -> impl Iterator<Item = Tally<'static>> {
        let row = &self.queues[queue];

        // A halted queue can deliver nothing.
        let depths = if self.halt_reason(row) == Halt::No { &row.depths[..] } else { &[] };

        depths.iter().filter_map(move |&Depth { priority, ready }| {
            let head = self.head_from(queue, priority)?.handle;
            let oldest_ms = head.age_us(now) / 1_000;

            let messages = estimate_deliverable(row, priority, ready.min(most));
            let tally = Tally { number: priority.into(), messages, oldest_ms, ..Tally::NONE };
            (messages > 0).then_some(tally)
        })
    }

    fn is_expired(&self, registry: &SessionRegistry, message: &QueueMessage) -> bool {
        message
            .message_row
            .is_some_and(|slot| self.message_rows[slot].expires() <= registry.expiry_clock())
    }

    /// Expires the next message if its time to live has ended but its timer has not fired yet.
    /// Returns true if the message expired.
    fn expire_next_if_overdue(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        context: &mut ApplyContext<'_>,
    ) -> bool {
        if !registry.has_overdue_timer(context.now) {
            return false;
        }
        let next = self.next(queue);
        let Some(message) = next.filter(|it| self.is_expired(registry, it)) else { return false };

        context.step();
        self.expire(registry, message);
        true
    }

    /// Expires all overdue messages at the head of a queue. Returns false if the step budget ran
    /// out.
    #[cold]
    fn expire_overdue_at_head(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        options: ReceiveOptions,
        context: &mut ApplyContext<'_>,
    ) -> bool {
        while let Some(queue) = self.find(name, options.side) {
            let has_expired = self.expire_next_if_overdue(registry, queue, context);
            if !has_expired {
                break;
            }

            self.serve_and_prune(registry, queue, context);
            if context.steps == 0 {
                return false;
            }
        }
        true
    }

    /// Delivers the next message for a pop request, or several for a receive request. The queue
    /// must have a deliverable message.
    #[inline]
    fn deliver(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        session: u32,
        request: WaitRequest,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        let first = self.next(queue).expect("the caller saw a message");
        if !self.has_room_for(registry, &first) {
            return Outcome::refused(Code::QueueMemory);
        }

        let deadline = context.now + millis(request.options().visibility_ms);
        if let WaitRequest::Receive(options) = request {
            return self.deliver_several(registry, first, session, deadline, options, context);
        }

        let state = MessageState::InFlight { session, deadline, is_sole: true };
        let Receipt { id, number } = self.start_delivery(registry, first, state);
        Outcome::Delivered { id, delivery: number }
    }

    /// Delivers `first`, and as many of the following messages as the request, the session's limit
    /// and the size of a reply allow. The reply is empty if the request is a prefetch, and `first`
    /// is suspected of having crashed a consumer.
    fn deliver_several(
        &mut self,
        registry: &mut SessionRegistry,
        first: QueueMessage,
        session: u32,
        deadline: Elapsed,
        options: ReceiveOptions,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        // The credit is the number of further messages that the session may have in flight.
        let credit = SESSION_IN_FLIGHT_MAX.saturating_sub(registry.held_by(session));
        if credit == 0 {
            return Outcome::refused(Code::CreditExceeded);
        }

        // A suspect `first` lowers the maximum to 1, or to 0 for a prefetch.
        let messages_max = self.reply_messages_max(&first, options, credit);
        if messages_max == 0 {
            return Outcome::Deliveries(Receipts::from(&[][..]));
        }

        // The size of the reply is not known yet, so no message is marked as delivered alone.
        let state = MessageState::InFlight { session, deadline, is_sole: false };
        let receipts = self.fill_reply(registry, first, state, messages_max, options.fill, context);

        // If `first` is the only message and was not prefetched, mark it as delivered alone. If
        // the consumer then crashes or hangs, no other message can be the cause.
        if receipts.iter().len() == 1 && !options.is_prefetch {
            let slot = self.message_rows.find(&first.handle.id).expect("it is in flight");
            self.message_rows.rows_mut()[slot].state =
                MessageState::InFlight { session, deadline, is_sole: true };
        }
        Outcome::Deliveries(receipts)
    }

    /// Starts the deliveries of `first` and of the messages that follow it, until the reply has
    /// reached its size limit or `messages_max`. Each message gets the in-flight `state`.
    #[inline(always)]
    fn fill_reply(
        &mut self,
        registry: &mut SessionRegistry,
        first: QueueMessage,
        state: MessageState,
        messages_max: usize,
        fill: Fill,
        context: &mut ApplyContext<'_>,
    ) -> Receipts {
        let receipts = self.collect_receipts(|queues, receipts| {
            let mut budget = ReplyBudget::default();
            let mut next = Some(first);
            while let Some(message) = next {
                let fits = budget.try_add(&message);
                if !fits {
                    break;
                }

                context.step();
                receipts.push(queues.start_delivery(registry, message, state));
                if receipts.len() >= messages_max {
                    break;
                }
                next = queues.next_to_join_reply(registry, &first, fill);
            }
        });
        assert!(receipts.iter().len() > 0, "the first one fits");
        receipts
    }

    /// The next message for the reply that `first` began. Returns `None` if there is no next
    /// message, or if it cannot join the reply: no message is skipped.
    #[inline(always)]
    fn next_to_join_reply(
        &self,
        registry: &SessionRegistry,
        first: &QueueMessage,
        fill: Fill,
    ) -> Option<QueueMessage> {
        let next_id = self.next_in_reply(first, fill)?;
        let message = self.message(first.queue, next_id);
        self.can_join_reply(registry, &message).then_some(message)
    }

    /// Returns the maximum number of messages in a reply that starts with `first`. `credit` is the
    /// number of further messages that the session may have in flight.
    #[inline(always)]
    fn reply_messages_max(
        &self,
        first: &QueueMessage,
        options: ReceiveOptions,
        credit: usize,
    ) -> usize {
        if !self.is_suspect(first) {
            return credit.min(options.most.into());
        }

        // A suspect message is never prefetched (`is_prefetch`), and is otherwise delivered alone.
        if options.is_prefetch { 0 } else { options.most.min(1).into() }
    }

    /// True if a message may be added to a reply that already contains another message.
    #[inline(always)]
    fn can_join_reply(&self, registry: &SessionRegistry, message: &QueueMessage) -> bool {
        !self.is_suspect(message)
            && !self.is_expired(registry, message)
            && self.has_room_for(registry, message)
    }

    /// Chooses the next message to add to a reply whose first message is `first`, and returns its
    /// id.
    #[inline(always)]
    fn next_in_reply(&self, first: &QueueMessage, fill: Fill) -> Option<u64> {
        let next = match (fill, first.handle.group) {
            (Fill::Spread, _) => return self.next_id(first.queue),
            (Fill::Group, NIL) => self.next(first.queue).filter(|it| it.handle.group == NIL),
            (Fill::Group, group) => {
                self.group_head(group).filter(|_| !self.groups[group].group_state.is_unique)
            }
        };
        next.map(|it| it.handle.id)
    }

    /// True if there is memory to deliver a message. A delivery needs a `MessageRow`. The row is
    /// kept if the delivery fails, so a redelivery needs no more memory.
    #[inline]
    fn has_room_for(&self, registry: &SessionRegistry, message: &QueueMessage) -> bool {
        self.affords_delivery(registry, message.queue)
            || message.message_row.is_some()
            || !registry.rules().backlog_budgets
    }

    /// True if the delivery that the receipt identifies is still in flight.
    pub(super) fn is_in_flight(&self, Receipt { id, number }: Receipt) -> bool {
        let message_row = self.message_rows.find(&id).map(|slot| &self.message_rows[slot]);
        message_row.is_some_and(|it| it.delivery == number && it.state.stage() == Stage::InFlight)
    }

    /// True if an earlier delivery of the message timed out or lost its consumer. The message may
    /// have caused that failure, so it is not batched with other messages.
    fn is_suspect(&self, message: &QueueMessage) -> bool {
        self.extras(message).is_some_and(|it| it.is_suspect)
    }

    #[inline(always)]
    fn start_delivery(
        &mut self,
        registry: &mut SessionRegistry,
        mut message: QueueMessage,
        state: MessageState,
    ) -> Receipt {
        self.unlink(registry, &message);
        if self.queues[message.queue].groups > 0 {
            self.take_turn(registry, &message);
        }

        let message_row = self.message_row(&mut message);
        assert!(message_row.state == MessageState::Ready, "only what is ready is delivered");
        let delivery = message_row.delivery.saturating_add(1);
        message_row.state = state;
        message_row.delivery = delivery;
        self.link(registry, &message);

        self.record_event(registry, &message, Event::Delivered);
        self.note_dwell(registry, &message, delivery);
        Receipt { id: message.handle.id, number: delivery }
    }
}

/// True if the queue's messages gain priority while they wait.
#[inline]
fn ages(row: &Queue) -> bool {
    row.policy().ageing_ms > 0
}

/// Estimates how many of `ready` ready messages of one priority a queue can deliver now. The result
/// may be below `ready`, because a message group can hold back its ready messages.
#[inline]
fn estimate_deliverable(row: &Queue, priority: u8, ready: u64) -> u64 {
    if row.groups == 0 {
        return ready;
    }

    // The sort key of an ungrouped message has the priority above the id.
    let keys = row.ungrouped.from(u64::from(priority) << ID_BITS).take(ready as usize);
    let ungrouped = keys.take_while(|key| key >> ID_BITS == u64::from(priority)).count() as u64;

    // `turns` lists the groups that can deliver. Assume that each supplies its in-flight limit.
    let turns = row.turns.range((priority, 0)..=(priority, u64::MAX));
    let groups = turns.take(ready as usize).count() as u64;
    let grouped = groups * u64::from(row.policy().group_flights);

    ready.min(ungrouped + grouped)
}
