//! Sends to a topic that has subscriptions: the capacity checks, and the copies.
//!
//! One log entry appends a message to every subscription that selects it. Each copy has an id of
//! its own, and all share one body. [`FAN_OUT_MAX`] bounds that work.

use super::MESSAGES_PER_STEP;
use crate::budget::node::Shortage;
use crate::limits::QUEUE_SHARE_OF_FREE;
use crate::machine::collections::slab::NIL;
use crate::machine::queues::bodies::BodyAt;
use crate::machine::queues::capacity::Refusal;
use crate::machine::queues::messages::MessageHandle;
use crate::machine::queues::{Pushed, Queue, Queues};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::machine::{ApplyContext, Outcome};
use alloc::vec::Vec;
use wire::limits::FAN_OUT_MAX;
use wire::queues::subscription::{self, Headers};
use wire::queues::{Body, Draft, Event, Policy, SubQueue, Unique, WhenFull};
use wire::{Code, Detail};

/// The body that all copies of a message share.
struct SharedBody<'a> {
    body: Body<'a>,
    /// The body's location, or `None` until the first copy has stored it.
    stored_at: Option<BodyAt>,
}

impl Queue {
    /// True if this partition of a topic or of a subscription delivers a new message with these
    /// headers.
    #[inline]
    fn selects(&self, headers: &Headers<'_>) -> bool {
        self.subscription().map_or_else(|| self.has_default(), |it| headers.satisfy(&it.filter))
    }

    /// True if this partition knows its topic's subscriptions, and no change of its
    /// topic is in progress.
    #[inline]
    fn has_stable_subscriptions(&self) -> bool {
        let has_fetched_subscriptions = self.subscriptions_version() > 0;
        has_fetched_subscriptions && !self.awaits_topic_change
    }

    /// True for the partition of a topic without a default subscription that retains its messages
    /// as they are sent.
    fn retains_sends(&self) -> bool {
        !self.has_default() && self.policy().retain_ms > 0
    }
}

impl Queues {
    /// Checks that every subscription has room for those of `drafts` that it selects, and that the
    /// topic stays within its share of the shard's disk and memory.
    ///
    /// A send in a batch of writes comes here twice: when the batch is validated, and again when it
    /// is applied. During validation, `earlier_writes` sums the messages of the writes before the
    /// send. They are charged to every subscription, whatever its filter.
    ///
    /// `total` is the sum of `earlier_writes` and `drafts`. This function fills in its `copies`.
    #[inline(never)]
    pub(in crate::machine::queues) fn validate_fan_out(
        &self,
        topic: QueueId,
        earlier_writes: Pushed,
        total: &mut Pushed,
        drafts: &mut dyn Iterator<Item = Draft<'_>>,
    ) -> Result<(), Refusal> {
        let row = &self.queues[topic];
        total.copies = total.count * row.subscriptions().len();

        // The batch is now being applied, so it has passed these checks already.
        if self.is_in_write_batch {
            return Ok(());
        }

        if total.copies > FAN_OUT_MAX {
            return Err(Code::SendTooWide.into());
        }
        if !row.has_stable_subscriptions() {
            return Err(Code::Busy.into());
        }

        // Filters are costly, so first assume that every subscription gets every message.
        if !self.fits_without_filters(topic, total) {
            let loads = self.filtered_loads(topic, earlier_writes, drafts);
            self.validate_loads(topic, |subscription| loads[subscription])?;
        }

        self.validate_share_of_shard(topic, total.bytes)
    }

    /// The most copies of one message that count towards the limits of a queue's namespace.
    pub(in crate::machine::queues) fn counted_copies(&self, queue: QueueId) -> u64 {
        let row = &self.queues[queue];
        let named = row.subscriptions().iter().filter(|it| !self.subscriber(**it).is_temporary);
        u64::from(row.has_default() || row.retains_sends()) + named.count() as u64
    }

    /// True if there is room even if every subscription gets all of `total`. No filter then needs
    /// to be evaluated.
    #[inline]
    fn fits_without_filters(&self, topic: QueueId, total: &Pushed) -> bool {
        self.validate_loads(topic, |_subscription| *total).is_ok()
    }

    /// Returns the number and size of the messages for each of [`Queues::with_subscriptions`], in
    /// that order: `earlier_writes`, plus those of `drafts` that it would store.
    fn filtered_loads(
        &self,
        topic: QueueId,
        earlier_writes: Pushed,
        drafts: &mut dyn Iterator<Item = Draft<'_>>,
    ) -> Vec<Pushed> {
        let mut loads = alloc::vec![earlier_writes; 1 + self.queues[topic].subscriptions().len()];
        for draft in drafts {
            let headers = Headers::new(draft.headers);
            for (load, queue) in loads.iter_mut().zip(self.with_subscriptions(topic)) {
                // A topic without a default subscription selects nothing, but may still store the
                // message to retain it.
                let row = &self.queues[queue];
                if row.selects(&headers) || row.retains_sends() {
                    load.add(&draft);
                }
            }
        }
        loads
    }

    /// Checks the namespace's quota and each subscription's capacity. A subscription's *load* is
    /// the number and size of the messages that it would get. `load` returns that of the nth of
    /// [`Queues::with_subscriptions`].
    #[inline]
    fn validate_loads(
        &self,
        topic: QueueId,
        load: impl Fn(usize) -> Pushed + Copy,
    ) -> Result<(), Refusal> {
        self.validate_total_load(topic, load)?;
        self.validate_each_load(topic, load)
    }

    /// Checks that the sum of the loads fits in the namespace's quota, if it has one. `load(nth)`
    /// is the number and size of the messages for the nth of [`Queues::with_subscriptions`].
    #[inline]
    fn validate_total_load(
        &self,
        topic: QueueId,
        load: impl Fn(usize) -> Pushed,
    ) -> Result<(), Refusal> {
        let Some(at) = self.queues[topic].quota else { return Ok(()) };

        // Each copy counts towards the quota, except those of temporary subscriptions.
        let mut new_messages = 0;
        let mut new_bytes = 0;
        for (nth, queue) in self.with_subscriptions(topic).enumerate() {
            if !self.is_temporary(queue) {
                let Pushed { count, bytes, .. } = load(nth);
                new_messages += count as u64;
                new_bytes += bytes;
            }
        }

        // A send that adds nothing to the count passes, even if the quota is already exceeded.
        if new_messages > 0 && self.quotas[at].lacks_room_for(new_messages, new_bytes) {
            return Err(self.when_full(topic, Code::NamespaceFull).into());
        }
        Ok(())
    }

    /// Checks that each subscription has room for its load. `load(nth)` is the number and size of
    /// the messages for the nth of [`Queues::with_subscriptions`]. A refusal names the first
    /// subscription that is full.
    #[inline]
    fn validate_each_load(
        &self,
        topic: QueueId,
        load: impl Fn(usize) -> Pushed,
    ) -> Result<(), Refusal> {
        for (nth, queue) in self.with_subscriptions(topic).enumerate() {
            let row = &self.queues[queue];
            let Pushed { count, bytes, .. } = load(nth);

            // A subscription that drops its oldest messages makes room after the send.
            if count == 0 || row.drops_oldest() {
                continue;
            }

            let used_bytes = self.sum_sub_queues(Some(queue), |it| it.counts.bytes);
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
    pub(in crate::machine::queues) fn capacity(&self, queue: QueueId) -> (u64, u64) {
        let row = &self.queues[queue];
        let &Policy { messages_max, bytes_max, .. } = row.policy();
        match row.quota.filter(|_| self.is_temporary(queue)).map(|at| &self.quotas[at].quota) {
            Some(quota) => (messages_max.min(quota.messages_max), bytes_max.min(quota.bytes_max)),
            None => (messages_max, bytes_max),
        }
    }

    /// Checks that the topic, with all its subscriptions, is within one queue's share of the
    /// shard's disk and memory, and that no shortage of either is logged. `new_bytes` is the size
    /// of the messages to add.
    fn validate_share_of_shard(&self, topic: QueueId, new_bytes: u64) -> Result<(), Refusal> {
        self.validate_disk_share(topic, new_bytes)?;

        if self.shortage.has(Shortage::DATA) {
            let is_disk = self.shortage.has(Shortage::DISK);
            let code = if is_disk { Code::QueueDisk } else { Code::QueueMemory };
            return Err(self.when_full(topic, code).into());
        }

        self.validate_memory_share(topic)
    }

    /// Checks that no subscription exceeds one queue's share of the disk. Subscriptions share their
    /// bodies, so their usages do not add up. A refusal names the one that uses the most.
    #[inline]
    fn validate_disk_share(&self, topic: QueueId, new_bytes: u64) -> Result<(), Refusal> {
        let disk: fn(&Queue) -> u64 = |it| it.counts.bytes;
        let used_by_shard = self.bodies_bytes();
        let free = self.room.bodies_bytes.saturating_sub(used_by_shard + new_bytes);
        let exceeds_share = |used: u64| used / QUEUE_SHARE_OF_FREE >= free;

        // If the whole shard is within the share, so is each subscription, and none needs a visit.
        if exceeds_share(used_by_shard)
            && self.usages(topic, disk).any(|(used, _)| exceeds_share(used))
        {
            return Err(self.refusal_by_largest(topic, disk, Code::QueueDisk));
        }
        Ok(())
    }

    /// Checks that the subscriptions together are within one queue's share of the memory. Each has
    /// its own rows, so their usages add up. A refusal names the one that uses the most.
    #[inline]
    fn validate_memory_share(&self, topic: QueueId) -> Result<(), Refusal> {
        let memory: fn(&Queue) -> u64 = |it| it.memory;
        let used_by_shard = self.memory;
        let free = self.room.rows_bytes.saturating_sub(used_by_shard);
        let exceeds_share = |used: u64| used / QUEUE_SHARE_OF_FREE >= free;

        // If the whole shard is within the share, so is the topic, and its sum is not needed.
        if exceeds_share(used_by_shard)
            && exceeds_share(self.usages(topic, memory).map(|(used, _)| used).sum())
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
        if self.give_way(registry, queue) {
            self.update_serving_job(registry, queue);
            self.refresh_partition(registry, queue);
            return Code::Busy;
        }

        match self.queues[queue].subscription() {
            Some(_) => self.subscriber_mut(queue).refused += 1,
            None => self.subscribers_mut(queue).refused += 1,
        }
        refusal.code
    }

    /// If a unique message conflicts with an undelivered one in every subscription that selects it,
    /// returns the first of those. Otherwise the message is queued, and each subscription resolves
    /// its own conflict.
    pub(in crate::machine::queues) fn conflict_in_all_subscriptions(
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
        let mut shared = SharedBody { body: draft.body(id), stored_at: None };

        // A message is normally retained when the default subscription acknowledges it. A topic
        // without one retains it now.
        if self.queues[topic].retains_sends() {
            self.retain_sent(registry, topic, id, draft, &mut shared);
        }

        if !self.queues[topic].has_default() {
            // The topic counts its pushes, although it gets no copy.
            self.queues.rows_mut()[topic].totals.pushed += 1;
        }

        // The first queue is `topic` itself, which serves as the default subscription. It selects
        // every message if the topic has a default subscription, and otherwise none.
        for nth in 0..=self.queues[topic].subscriptions().len() {
            let queue = self.nth_subscription(topic, nth);
            let row = &self.queues[queue];
            let drops_oldest = row.drops_oldest();
            if !row.selects(&headers) {
                continue;
            }

            // Each subscription resolves its own conflict with a unique message: it keeps the old
            // message and gets no copy, or the copy replaces the old message.
            let conflict = self.conflicting_message(queue, draft);
            if conflict.is_some() && draft.unique != Unique::Replace {
                continue;
            }

            if drops_oldest && self.is_too_large_to_keep(registry, queue, &shared.body) {
                self.subscriber_mut(queue).dropped += 1;
                continue;
            }

            let copy_id = if queue == topic { id } else { registry.issue_number() };
            let body_at = self.store_shared_body(&mut shared);
            self.enqueue_stored(registry, queue, copy_id, body_at, draft);
            if let Some(replaced) = conflict {
                self.remove(registry, &self.message(queue, replaced));
            }
        }
    }

    /// The nth of [`Queues::with_subscriptions`], for a loop that cannot keep `self` borrowed.
    #[inline(always)]
    fn nth_subscription(&self, topic: QueueId, nth: usize) -> QueueId {
        if nth == 0 { topic } else { self.queues[topic].subscriptions()[nth - 1] }
    }

    /// Adds a new message to a topic's retained messages, which are in its `Kept` sub-queue.
    #[inline]
    fn retain_sent(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
        id: u64,
        draft: &Draft<'_>,
        shared: &mut SharedBody<'_>,
    ) {
        let retained = self.queues[topic].sub_queue(SubQueue::Kept).expect("it is a partition");
        let packed = MessageHandle::pack(shared.body.bytes(), draft.priority);
        let body = self.store_shared_body(shared);
        let handle = MessageHandle { id, body, pushed: registry.clock(), group: NIL, packed };

        let message = self.insert(retained, handle);
        self.link(registry, &message);
        self.record_event(registry, &message, Event::Pushed);
    }

    /// Returns the location of the body for one more copy of a message. The first copy stores the
    /// body, and each later one adds a reference to it.
    #[inline(always)]
    fn store_shared_body(&mut self, shared: &mut SharedBody<'_>) -> BodyAt {
        match shared.stored_at {
            None => {
                let at = self.bodies.put(&shared.body, self.room.page_bytes);
                shared.stored_at = Some(at);
                at
            }
            Some(at) => {
                self.bodies.hold(at, shared.body.bytes() as u32);
                at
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
        self.serve_and_prune(registry, queue, context);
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
            if self.queues[queue].has_waiters() {
                self.serve_and_prune(registry, queue, context);
            }

            if self.has_excess(registry, queue) {
                // A later write of a batch may acknowledge a message that would be dropped, so a
                // batch leaves it to the timer.
                let most = if self.is_in_write_batch { 0 } else { count + MESSAGES_PER_STEP };
                self.drop_excess(registry, queue, most);
                self.plan_work(registry, queue);
                self.serve_and_prune(registry, queue, context);
            }
        }
    }
}
