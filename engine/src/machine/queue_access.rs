//! The `Machine` methods that expose queue state: messages, pages of message bodies, schedules and
//! memory use. They also find and remove messages whose bodies are lost.

use super::{
    ApplyContext, Bodies, BodyAt, LossCursor, LostMessages, Machine, MessageView, PageEvent,
    PageLoss, QueueRoom,
};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::message::{QueuePeek, QueueSubscribe};
use wire::queues::{Body, Schedule};

impl Machine {
    /// Looks up a message by its id and delivery number. Returns `None` if that delivery is no
    /// longer in flight.
    #[inline(always)]
    pub fn delivery(&self, (id, delivery): (u64, u32)) -> Option<MessageView<'_>> {
        self.queues.view_delivery(id, delivery, &self.registry)
    }

    /// Lists one page of a queue's messages as of time `at`. Also returns the message id at which
    /// the next page starts, or 0 if this page is the last.
    pub fn peek(&self, peek: &QueuePeek<'_>, at: Elapsed) -> (Vec<MessageView<'_>>, u64) {
        self.queues.peek(&self.registry, peek, at)
    }

    /// Returns whether a request that sets a subscription would let it select more messages than it
    /// does. Returns `None` if the request names another version than the present one.
    pub fn widens_filter(&self, request: &QueueSubscribe<'_>) -> Option<bool> {
        self.queues.widens_filter(request)
    }

    /// Returns the structure that tracks which message bodies are in use.
    pub fn bodies(&self) -> &Bodies {
        self.queues.bodies()
    }

    /// The numbers of the sealed body pages that messages still refer to.
    pub fn pages(&self) -> impl Iterator<Item = u64> {
        self.bodies().pages_from(0)
    }

    /// Returns the pending events about pages of message bodies. The page store drains this list.
    #[inline]
    pub fn page_updates(&mut self) -> &mut Vec<PageEvent> {
        self.queues.page_events()
    }

    /// Returns the memory used by the queues' rows, in bytes, and the queues' current size limits.
    #[inline]
    pub fn queue_room(&self) -> (u64, QueueRoom) {
        self.queues.room()
    }

    /// The total size of all message bodies, in bytes.
    #[inline]
    pub fn bodies_bytes(&self) -> u64 {
        self.queues.bodies_bytes()
    }

    /// The number of partitions whose delivery is halted by a circuit breaker or a full dead-letter
    /// queue.
    #[inline]
    pub fn queues_halted(&self) -> u64 {
        self.queues.halted()
    }

    /// All schedules with their numbers, in the order in which they next fire.
    #[inline]
    pub fn next_ticks(&self) -> impl Iterator<Item = (u64, Schedule<'_>)> {
        self.queues.next_ticks()
    }

    /// The leader's next step for each subscription that has copied a topic's retained messages:
    /// the payload of a [`BACKFILL`](crate::entry::kind::BACKFILL) entry, or the number of a page
    /// that must be loaded first. `body` returns a body from a sealed page, if that page is in
    /// memory. The steps begin with the turn that follows `last`.
    pub fn backfill_steps<'a>(
        &'a self,
        last: super::BackfillTurn,
        body: impl Fn(BodyAt) -> Option<Body<'a>>,
    ) -> impl Iterator<Item = (super::BackfillTurn, Result<Vec<u8>, u64>)> {
        self.queues.backfill_steps(&self.registry, last, body)
    }

    /// Takes the copies that backfills have made since the last call. The first call starts the
    /// recording.
    #[cfg(any(test, feature = "simulator"))]
    pub fn take_backfill_copies(&mut self) -> Vec<super::BackfillCopy> {
        self.queues.recorded_copies.replace(Vec::new()).unwrap_or_default()
    }

    /// Sets the log index of the entry that is applied next, so that its effects can record the
    /// index.
    #[inline]
    pub fn set_index(&mut self, index: u64) {
        self.queues.set_index(index);
    }

    /// Scans a bounded number of messages from cursor `at`, and advances the cursor. Returns the
    /// messages found whose bodies are in the lost page `page`, or `None` if this call found none.
    pub fn find_lost(&self, page: u64, at: &mut LossCursor) -> Option<PageLoss> {
        self.queues.find_lost(page, at)
    }

    /// Summarizes, for each queue, the messages whose bodies are missing from sealed pages. `has`
    /// reports whether a body is available.
    pub fn messages_without_body(&self, has: impl Fn(BodyAt) -> bool) -> Vec<LostMessages> {
        self.queues.messages_without_body(has)
    }

    /// The last body position up to which this state and `other`, a state of the same shard, are
    /// known to have identical message bodies.
    pub fn last_shared_body(&self, other: &Machine) -> Option<BodyAt> {
        self.queues.last_shared_body(&other.queues)
    }

    /// Removes and returns the messages whose bodies are lost. This bypasses the log, so the shard
    /// must have no other replicas.
    pub fn remove_bodiless(&mut self, has: impl Fn(BodyAt) -> bool) -> Vec<LostMessages> {
        assert!(!self.registry.has_waiters(), "there is no waiter to wake");
        let wakes = &mut Vec::new();
        let context = &mut ApplyContext::unlimited(self.clock(), wakes);
        let lost = self.messages_without_body(&has);
        let removed = self.queues.remove_bodiless(&mut self.registry, has, context);
        self.queues.count_lost(removed);
        lost
    }
}
