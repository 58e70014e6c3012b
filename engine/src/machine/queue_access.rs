//! Queue accessors for the page store, the scheduler and the memory budget.

use super::{
    Bodies, BodyAt, LossCursor, LostMessages, Machine, MessageView, PageLoss, PageNews, QueueRoom,
    Turn,
};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::message::QueuePeek;
use wire::queues::Schedule;

impl Machine {
    /// A message by its id and the number of a delivery. None if that delivery is no longer in flight.
    #[inline(always)]
    pub fn delivery(&self, (id, delivery): (u64, u32)) -> Option<MessageView<'_>> {
        self.queues.view_delivery(id, delivery, &self.ledger)
    }

    /// A page of a queue's messages at some moment, and the id from which to go on, or 0.
    pub fn peek(&self, peek: &QueuePeek<'_>, at: Elapsed) -> (Vec<MessageView<'_>>, u64) {
        self.queues.peek(&self.ledger, peek, at)
    }

    /// Which bodies are in use.
    pub fn bodies(&self) -> &Bodies {
        self.queues.bodies()
    }

    /// The sealed pages that are in use.
    pub fn pages(&self) -> impl Iterator<Item = u64> {
        self.bodies().pages_from(0)
    }

    /// What became of pages: to be taken by whoever keeps them.
    #[inline]
    pub fn page_news(&mut self) -> &mut Vec<PageNews> {
        self.queues.page_news()
    }

    /// What the rows of queues take, in bytes, and what they may.
    #[inline]
    pub fn queue_room(&self) -> (u64, QueueRoom) {
        self.queues.room()
    }

    /// What the bodies of all messages take, in bytes.
    #[inline]
    pub fn bodies_bytes(&self) -> u64 {
        self.queues.bodies_bytes()
    }

    /// How many partitions deliver nothing for their breaker or their dead letters.
    #[inline]
    pub fn queues_halted(&self) -> u64 {
        self.queues.halted()
    }

    /// All schedules with their numbers, the one first that ticks next.
    #[inline]
    pub fn next_ticks(&self) -> impl Iterator<Item = (u64, Schedule<'_>)> {
        self.queues.next_ticks()
    }

    /// The entry of this index is applied next: for people to see with what it does.
    #[inline]
    pub fn set_index(&mut self, index: u64) {
        self.queues.set_index(index);
    }

    /// Continues the scan for the messages of a lost page, by one slice.
    pub fn find_lost(&self, page: u64, at: &mut LossCursor) -> Option<PageLoss> {
        self.queues.find_lost(page, at)
    }

    /// The messages of sealed pages for whose bodies `has` is false, by queue.
    pub fn bodiless(&self, has: impl Fn(BodyAt) -> bool) -> Vec<LostMessages> {
        self.queues.bodiless(has)
    }

    /// The position up to which this state and another one of the same shard certainly have the same bodies.
    pub fn last_shared_body(&self, other: &Machine) -> Option<BodyAt> {
        self.queues.last_shared_body(&other.queues)
    }

    /// Removes and names the messages whose bodies nobody has. Not for a machine that has replicas.
    pub fn remove_bodiless(&mut self, has: impl Fn(BodyAt) -> bool) -> Vec<LostMessages> {
        assert!(!self.ledger.has_waiters(), "nobody is to be told");
        let turn =
            &mut Turn { now: self.clock(), steps: u32::MAX, taken: 0, wakes: &mut Vec::new() };
        let lost = self.bodiless(&has);
        let removed = self.queues.remove_bodiless(&mut self.ledger, has, turn);
        self.queues.count_lost(removed);
        lost
    }
}
