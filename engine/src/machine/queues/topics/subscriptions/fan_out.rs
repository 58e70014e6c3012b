//! Sends to a topic that has subscriptions: the capacity checks, the copies, and dropping the
//! oldest messages.
//!
//! One log entry appends a message to every subscription that selects it. Each copy has an id of
//! its own, and all share one body. [`FAN_OUT_MAX`] bounds that work.

use super::MESSAGES_PER_STEP;
use crate::budget::node::Shortage;
use crate::limits::{MESSAGES_SCANNED_MAX, QUEUE_SHARE_OF_FREE};
use crate::machine::collections::slab::NIL;
use crate::machine::queues::bodies::BodyAt;
use crate::machine::queues::capacity::{QuotaRow, Refusal};
use crate::machine::queues::messages::{MessageHandle, MessageState};
use crate::machine::queues::{Pushed, Queue, Queues};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::machine::{ApplyContext, Outcome};
use wire::limits::FAN_OUT_MAX;
use wire::queues::subscription::{self, Headers};
use wire::queues::{Draft, Event, Policy, SubQueue, Unique, WhenFull};
use wire::{Code, Detail};

/// A subscription that crowds its shard drops one of this many waiting messages at once.
const CROWDING_DROPS_ONE_IN: usize = 8;

impl Queue {
    /// The number of messages that are not in flight.
    fn waiting(&self) -> u64 {
        self.counts.ready + self.counts.delayed
    }

    #[inline]
    fn drops_oldest(&self) -> bool {
        self.subscription().is_some_and(|it| it.drops_oldest)
    }

    /// True if this partition of a topic or of a subscription delivers a new message with these
    /// headers.
    #[inline]
    fn selects(&self, headers: &Headers<'_>) -> bool {
        self.subscription().map_or_else(|| self.has_default(), |it| headers.satisfy(&it.filter))
    }

    /// True for the partition of a topic without a default subscription that retains its messages
    /// as they are sent.
    fn retains_sends(&self) -> bool {
        !self.has_default() && self.policy().retain_ms > 0
    }
}

impl Queues {
    /// Checks that every subscription has room for those of `drafts` that it selects. `before`
    /// totals the messages of a batch's earlier writes, which count for all subscriptions. `pushed`
    /// includes `drafts` too.
    #[inline(never)]
    pub(in crate::machine::queues) fn validate_fan_out(
        &self,
        topic: QueueId,
        before: Pushed,
        pushed: &mut Pushed,
        drafts: &mut dyn Iterator<Item = Draft<'_>>,
    ) -> Result<(), Refusal> {
        let row = &self.queues[topic];
        pushed.copies = pushed.count * row.subscriptions().len();
        // A batch of writes was validated as a whole before its first write.
        if self.is_batch {
            return Ok(());
        }

        if pushed.copies > FAN_OUT_MAX {
            return Err(Code::SendTooWide.into());
        }

        // The producer must retry during a change of the topic, and until this partition has
        // fetched its subscriptions for the first time.
        let has_fetched = row.subscriptions_version() > 0;
        if row.is_held || !has_fetched {
            return Err(Code::Busy.into());
        }

        // First assume that every subscription gets all messages. Only if that does not fit,
        // evaluate the filters to find what each one really gets.
        if self.validate_loads(topic, |_| *pushed).is_err() {
            // The topic's own partition has the first load.
            let mut loads = alloc::vec![before; 1 + row.subscriptions().len()];
            for draft in drafts {
                let headers = Headers::new(draft.headers);
                for (load, queue) in loads.iter_mut().zip(self.with_subscriptions(topic)) {
                    if self.queues[queue].selects(&headers) || self.queues[queue].retains_sends() {
                        load.add(&draft);
                    }
                }
            }
            self.validate_loads(topic, |nth| loads[nth])?;
        }

        self.validate_share(topic, pushed.bytes)
    }

    /// Checks the namespace's quota and each subscription's policy. `load` returns the messages for
    /// the nth of [`Queues::with_subscriptions`].
    #[inline]
    fn validate_loads(
        &self,
        topic: QueueId,
        load: impl Fn(usize) -> Pushed,
    ) -> Result<(), Refusal> {
        if let Some(at) = self.queues[topic].quota {
            let QuotaRow { quota, messages, bytes, .. } = &self.quotas[at];

            // Each copy counts towards the quota, except those of temporary subscriptions.
            let all = || self.with_subscriptions(topic).enumerate();
            let counted = || all().filter(|&(_, queue)| !self.is_temporary(queue));
            let loads = || counted().map(|(nth, _)| load(nth));
            let count: u64 = loads().map(|it| it.count as u64).sum();
            let size: u64 = loads().map(|it| it.bytes).sum();

            if count > 0
                && (messages + count > quota.messages_max || bytes + size > quota.bytes_max)
            {
                return Err(self.when_full(topic, Code::NamespaceFull).into());
            }
        }

        for (nth, queue) in self.with_subscriptions(topic).enumerate() {
            let row = &self.queues[queue];
            let Pushed { count, bytes, .. } = load(nth);

            // A subscription that drops its oldest messages makes room after the send.
            if count == 0 || row.drops_oldest() {
                continue;
            }

            let used_bytes = self.sum_sub_queues(Some(queue), |side| side.counts.bytes);
            let (messages_max, bytes_max) = self.capacity(queue);
            if row.counts.messages() + count as u64 > messages_max || used_bytes + bytes > bytes_max
            {
                let code = self.when_full(queue, Code::QueueFull);
                return Err(Refusal { code, full: Some(queue) });
            }
        }
        Ok(())
    }

    /// The most messages and bytes that a subscription's partition may have.
    ///
    /// Any consumer may create a temporary subscription, so it must not use up the producers'
    /// quota. It does not count towards its namespace's quota, and is limited to that amount by
    /// itself.
    #[inline]
    fn capacity(&self, queue: QueueId) -> (u64, u64) {
        let row = &self.queues[queue];
        let &Policy { messages_max, bytes_max, .. } = row.policy();
        match row.quota.filter(|_| self.is_temporary(queue)).map(|at| &self.quotas[at].quota) {
            Some(quota) => (messages_max.min(quota.messages_max), bytes_max.min(quota.bytes_max)),
            None => (messages_max, bytes_max),
        }
    }

    /// Checks that the topic, with all its subscriptions, is within one queue's share of the
    /// shard's disk and memory. A refusal names the subscription that uses the most.
    fn validate_share(&self, topic: QueueId, bytes: u64) -> Result<(), Refusal> {
        let disk: fn(&Queue) -> u64 = |it| it.counts.bytes;
        let memory: fn(&Queue) -> u64 = |it| it.memory;

        // Subscriptions share their bodies, so the disk usage of each is compared on its own. The
        // shard's total is compared first, because that needs no visit to each subscription.
        let stored = self.bodies_bytes();
        let disk_free = self.room.bodies_bytes.saturating_sub(stored + bytes);
        let exceeds_disk_share = |used: u64| used / QUEUE_SHARE_OF_FREE >= disk_free;
        if exceeds_disk_share(stored)
            && self.usages(topic, disk).any(|(used, _)| exceeds_disk_share(used))
        {
            return Err(self.refusal_by_largest(topic, disk, Code::QueueDisk));
        }

        if self.shortage.has(Shortage::DATA) {
            let is_disk = self.shortage.has(Shortage::DISK);
            let code = if is_disk { Code::QueueDisk } else { Code::QueueMemory };
            return Err(self.when_full(topic, code).into());
        }

        // Each subscription has its own rows, so their memory adds up.
        let memory_free = self.room.rows_bytes.saturating_sub(self.memory);
        let exceeds_memory_share = |used: u64| used / QUEUE_SHARE_OF_FREE >= memory_free;
        if exceeds_memory_share(self.memory)
            && exceeds_memory_share(self.usages(topic, memory).map(|(used, _)| used).sum())
        {
            return Err(self.refusal_by_largest(topic, memory, Code::QueueMemory));
        }
        Ok(())
    }

    /// Iterates over a topic's subscriptions, including the default one. Yields the `size` of each,
    /// summed over its sub-queues, and its slot.
    fn usages(
        &self,
        topic: QueueId,
        size: fn(&Queue) -> u64,
    ) -> impl Iterator<Item = (u64, QueueId)> {
        let all = self.with_subscriptions(topic);
        all.map(move |queue| (self.sum_sub_queues(Some(queue), size), queue))
    }

    /// Returns a refusal that names the topic's subscription with the largest `size`.
    fn refusal_by_largest(&self, topic: QueueId, size: fn(&Queue) -> u64, code: Code) -> Refusal {
        let largest = self.usages(topic, size).max_by_key(|&(used, _)| used);
        let (_, largest) = largest.expect("the topic is one of them");
        Refusal { code: self.when_full(largest, code), full: Some(largest) }
    }

    fn when_full(&self, queue: QueueId, code: Code) -> Code {
        if self.queues[queue].policy().when_full == WhenFull::Wait { Code::Busy } else { code }
    }

    /// Returns the outcome of a refused send, which names the subscription that is full.
    #[cold]
    pub(in crate::machine::queues) fn refuse(
        &mut self,
        registry: &mut SessionRegistry,
        refusal: Refusal,
    ) -> Result<Outcome, Code> {
        let code = self.note_refusal(registry, refusal);
        let full = refusal.full.filter(|_| code != Code::Busy).ok_or(code)?;

        let row = &self.queues[full];
        let name = row.subscription().map_or(subscription::DEFAULT, |_| row.address().subscription);
        Ok(registry.refused_for(code, Detail::Subscription(name.to_vec().into())))
    }

    /// Counts a refused send against the subscription that is full, and returns the error code. If
    /// that subscription drops its oldest messages, it makes room instead, and the code is `Busy`.
    #[cold]
    pub(in crate::machine::queues) fn note_refusal(
        &mut self,
        registry: &mut SessionRegistry,
        refusal: Refusal,
    ) -> Code {
        let Some(queue) = refusal.full else { return refusal.code };

        let row = &self.queues[queue];
        if row.drops_oldest() && row.waiting() > 0 {
            let most = (row.waiting() as usize).div_ceil(CROWDING_DROPS_ONE_IN);
            self.drop_oldest(registry, queue, most.min(MESSAGES_SCANNED_MAX), |_, _| true);
            self.update_unserved(registry, queue);
            return Code::Busy;
        }

        match row.subscription() {
            Some(_) => self.subscriber_mut(queue).refused += 1,
            None => self.subscribers_mut(queue).refused += 1,
        }
        refusal.code
    }

    /// If a unique message conflicts with an undelivered one in every subscription that selects it,
    /// returns the first of those. Otherwise the message is queued, and each subscription resolves
    /// its own conflict.
    pub(in crate::machine::queues) fn conflict_in_all(
        &self,
        topic: QueueId,
        draft: &Draft<'_>,
    ) -> Option<u64> {
        let headers = Headers::new(draft.headers);
        let selecting =
            self.with_subscriptions(topic).filter(|it| self.queues[*it].selects(&headers));
        let mut conflicts = selecting.map(|queue| self.conflicting_message(queue, draft));

        let first = conflicts.next()??;
        (draft.unique != Unique::Replace && conflicts.all(|it| it.is_some())).then_some(first)
    }

    /// Appends a message to each subscription that selects it. `id` is its id in the default
    /// subscription.
    #[inline(never)]
    pub(in crate::machine::queues) fn fan_out(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
        id: u64,
        draft: &Draft<'_>,
    ) {
        let headers = Headers::new(draft.headers);
        let body = draft.body(id);

        // The first copy stores the body, and each later one adds a reference to it.
        let mut stored: Option<BodyAt> = None;
        let mut store = |queues: &mut Queues| match stored {
            Some(at) => {
                queues.bodies.hold(at, body.bytes() as u32);
                at
            }
            None => *stored.insert(queues.bodies.put(&body, queues.room.page_bytes)),
        };

        // A message is normally retained when the default subscription acknowledges it. A topic
        // without one retains it now.
        if self.queues[topic].retains_sends() {
            let retained = self.queues[topic].side(SubQueue::Kept).expect("it is a partition");
            let packed = MessageHandle::pack(body.bytes(), draft.priority);
            let body_at = store(self);
            let pushed = registry.clock();
            let handle = MessageHandle { id, body: body_at, pushed, group: NIL, packed };
            let message = self.insert(retained, handle);
            self.link(registry, &message);
            self.record_event(registry, &message, Event::Pushed, 0);
        }

        if !self.queues[topic].has_default() {
            // The topic counts its pushes, although it gets no copy.
            self.queues.rows_mut()[topic].totals.pushed += 1;
        }

        // The topic's own partition comes first, and then its named subscriptions.
        for nth in 0..=self.queues[topic].subscriptions().len() {
            let queue = if nth == 0 { topic } else { self.queues[topic].subscriptions()[nth - 1] };
            if !self.queues[queue].selects(&headers) {
                continue;
            }

            // Each subscription resolves its own conflict with a unique message: it keeps the old
            // message and gets no copy, or the copy replaces the old message.
            let conflict = self.conflicting_message(queue, draft);
            if conflict.is_some() && draft.unique != Unique::Replace {
                continue;
            }

            let copy_id = if queue == topic { id } else { registry.issue() };
            let body_at = store(self);
            self.enqueue_stored(registry, queue, copy_id, body_at, draft);
            if let Some(replaced) = conflict {
                self.remove(registry, &self.message(queue, replaced));
            }
        }
    }

    /// Serves the waiters of a queue, and of a topic's subscriptions, after `count` messages were
    /// sent.
    #[inline(always)]
    pub(in crate::machine::queues) fn advance_after_send(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        count: usize,
        context: &mut ApplyContext<'_>,
    ) {
        if self.queues[queue].subscribers.is_some() {
            self.advance_subscriptions(registry, queue, count, context);
        }
        self.advance(registry, queue, context);
    }

    #[inline(never)]
    fn advance_subscriptions(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
        count: usize,
        context: &mut ApplyContext<'_>,
    ) {
        for at in 0..self.queues[topic].subscriptions().len() {
            let queue = self.queues[topic].subscriptions()[at];
            if self.queues[queue].is_awaited() {
                self.advance(registry, queue, context);
            }

            if self.has_excess(queue) {
                // A later write of a batch may acknowledge a message that would be dropped, so a
                // batch leaves it to the timer.
                let most = if self.is_batch { 0 } else { count + MESSAGES_PER_STEP };
                self.drop_oldest(registry, queue, most, Queues::has_excess);
                self.plan_work(registry, queue);
                self.advance(registry, queue, context);
            }
        }
    }

    /// True if a subscription drops its oldest messages, and has more waiting than its capacity.
    #[inline]
    pub(super) fn has_excess(&self, queue: QueueId) -> bool {
        let row = &self.queues[queue];
        if !row.drops_oldest() {
            return false;
        }

        let (messages_max, bytes_max) = self.capacity(queue);
        row.waiting() > messages_max || (row.counts.bytes > bytes_max && row.waiting() > 0)
    }

    /// Drops up to `most` of a subscription's oldest messages, while `must_drop` returns true.
    /// Messages in flight are spared, but only the first `MESSAGES_SCANNED_MAX`, to bound the work.
    pub(super) fn drop_oldest(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        most: usize,
        must_drop: fn(&Queues, QueueId) -> bool,
    ) {
        let mut from = 0;
        let mut dropped = 0;
        let mut spared = 0;
        while dropped < most && must_drop(self, queue) {
            let Some(handle) = self.queues[queue].backlog.from(from).next() else { break };
            let message = self.message_of(queue, handle);
            from = handle.id + 1;

            let is_in_flight = matches!(self.state(&message), MessageState::InFlight { .. });
            if is_in_flight && spared < MESSAGES_SCANNED_MAX {
                spared += 1;
                continue;
            }

            self.unlink(registry, &message);
            self.discard(&message);
            self.record_event(registry, &message, Event::Expired, 0);
            dropped += 1;
        }

        self.subscriber_mut(queue).dropped += dropped as u64;
    }
}
