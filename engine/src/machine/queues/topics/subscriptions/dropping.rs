//! Subscriptions that drop their oldest messages, so that they stop no producer.
//!
//! Such a subscription drops messages while it exceeds its own capacity. It also *gives way* when
//! its topic has reached its share of the shard, or when the leader tells it to for any other limit
//! (`shard/leader/admission/dropping.rs`).
//!
//! Its *history* goes first: the retained messages, and then the dead letters that have expired.
//! Waiting messages follow. Messages in flight and failed dead letters are never dropped.
//!
//! ```text
//! entry:  the number of messages u32 | partition's name
//! ```

use crate::budget::scale;
use crate::limits::{MESSAGES_SCANNED_MAX, SHARE_SLOTS_MAX};
use crate::machine::ApplyContext;
use crate::machine::queues::messages::{MessageState, QueueMessage};
use crate::machine::queues::{Queue, Queues};
use crate::machine::sessions::{QueueId, SessionRegistry};
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::name;
use wire::queues::{Body, Event, SubQueue};

/// A subscription that gives way to its own topic drops one of this many messages at once.
const GIVES_ONE_IN: u64 = 8;

/// The unit in which a limit counts messages.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Unit {
    /// Bytes of memory for rows.
    Memory,
    /// Bytes of bodies.
    Bodies,
    /// Messages.
    Messages,
}

/// The messages under one limit that subscriptions can drop.
#[derive(Clone, Copy, Debug)]
pub struct Droppable<'a> {
    /// The unit of `amount`.
    pub unit: Unit,
    /// An estimate of the room that they take.
    pub amount: u64,
    /// The name of the subscription's partition that has the most of it.
    pub largest: &'a [u8],
}

impl Unit {
    fn size_of(self, row: &Queue) -> u64 {
        match self {
            Unit::Memory => row.memory,
            Unit::Bodies => row.counts.bytes,
            Unit::Messages => row.counts.messages(),
        }
    }
}

/// Decides whether another message of one sub-queue of a subscription must be dropped.
type MustDrop = fn(&Queues, QueueId, SubQueue) -> bool;

impl Queue {
    /// The number of messages that are not in flight.
    fn waiting(&self) -> u64 {
        self.counts.ready + self.counts.delayed
    }

    #[inline]
    pub(in crate::machine::queues) fn drops_oldest(&self) -> bool {
        self.subscription().is_some_and(|it| it.drops_oldest)
    }
}

/// The sub-queues from which messages are dropped, in that order.
fn sides(registry: &SessionRegistry) -> &'static [SubQueue] {
    let all = &[SubQueue::Kept, SubQueue::Dead, SubQueue::Live];
    if registry.rules().full_dropping { all } else { &[SubQueue::Live] }
}

impl Queues {
    /// True if a subscription drops its oldest messages, and exceeds its capacity.
    #[inline]
    pub(super) fn has_excess(&self, registry: &SessionRegistry, queue: QueueId) -> bool {
        self.queues[queue].drops_oldest()
            && sides(registry).iter().any(|side| self.has_excess_in(queue, *side))
    }

    /// True if a subscription could not keep a new message even by dropping all others. It then
    /// drops only the new one.
    #[inline(never)]
    pub(super) fn is_too_large_to_keep(
        &self,
        registry: &SessionRegistry,
        queue: QueueId,
        body: &Body<'_>,
    ) -> bool {
        let (_, bytes_max) = self.capacity(queue);
        body.bytes() as u64 > bytes_max && registry.rules().full_dropping
    }

    /// True if a message of this sub-queue must go. The history makes room for all messages, but a
    /// waiting message only for other live ones.
    fn has_excess_in(&self, queue: QueueId, side: SubQueue) -> bool {
        let (messages_max, bytes_max) = self.capacity(queue);
        let droppable = self.droppable_in(queue, side);
        let is_over = match side {
            SubQueue::Live => {
                droppable > messages_max || self.queues[queue].counts.bytes > bytes_max
            }
            _ => self.sum_sub_queues(Some(queue), |it| it.counts.bytes) > bytes_max,
        };
        is_over && droppable > 0
    }

    fn has_droppable_in(&self, queue: QueueId, side: SubQueue) -> bool {
        self.droppable_in(queue, side) > 0
    }

    /// An upper bound on the messages that may be dropped from one sub-queue of a subscription.
    fn droppable_in(&self, queue: QueueId, side: SubQueue) -> u64 {
        let waiting = self.queues[self.side_of(queue, side)].waiting();
        if side == SubQueue::Dead {
            waiting.min(self.partition(queue).dead.expired)
        } else {
            waiting
        }
    }

    /// An estimate of the part of `size` that giving way can free, for any sub-queue of any queue.
    pub(in crate::machine::queues) fn droppable_size(&self, row: &Queue, size: u64) -> u64 {
        let live = row.sub_queue(SubQueue::Live).filter(|it| self.queues[*it].drops_oldest());
        let droppable = live.map_or(0, |queue| self.droppable_in(queue, row.side));
        scale(size, droppable, row.counts.messages())
    }

    /// Lists a subscription's partition in `droppers` if it may give way at its namespace's limits,
    /// and removes it otherwise. A temporary one uses none of them.
    pub(super) fn update_droppers(&mut self, queue: QueueId) {
        let subscriber = self.subscriber(queue);
        let name = &self.queues[queue].name;
        let key = (name::namespace(name).into(), self.partition(queue).number);
        let has_changed = if subscriber.gives_way_in_namespace() {
            self.droppers.insert(key, queue).is_none()
        } else {
            self.droppers.remove(&key).is_some()
        };
        self.quota_changes += u64::from(has_changed);
    }

    /// Iterates over the partitions that may give way at a namespace's limits.
    pub(in crate::machine::queues) fn droppers_of(
        &self,
        namespace: &[u8],
    ) -> impl Iterator<Item = QueueId> {
        let all = self.droppers.range((namespace.into(), 0)..=(namespace.into(), u64::MAX));
        all.map(|(_, queue)| *queue)
    }

    /// The messages that count towards a namespace's limits and can be dropped, if there are any.
    /// To bound the work, only those of [`SHARE_SLOTS_MAX`] partitions are found.
    pub(in crate::machine) fn droppable_in_namespace(
        &self,
        namespace: &[u8],
        unit: Unit,
    ) -> Option<Droppable<'_>> {
        let droppable = |row: &Queue| self.droppable_size(row, unit.size_of(row));
        let queues = self.droppers_of(namespace).take(SHARE_SLOTS_MAX as usize);
        let amounts =
            Vec::from_iter(queues.map(|it| (self.sum_sub_queues(Some(it), droppable), it)));

        let amount = amounts.iter().map(|(amount, _)| amount).sum();
        let (_, largest) = amounts.into_iter().max().filter(|_| amount > 0)?;
        Some(Droppable { unit, amount, largest: &self.queues[largest].name })
    }

    /// Encodes the [`GIVE_WAY`](crate::entry::kind::GIVE_WAY) entry that frees about `amount`.
    pub(in crate::machine) fn give_way_entry(&self, from: Droppable<'_>, amount: u64) -> Vec<u8> {
        let queue = self.queues.find(from.largest);
        let messages = self.sum_sub_queues(queue, |it| it.counts.messages());
        let size = self.sum_sub_queues(queue, |it| from.unit.size_of(it));
        let count = amount.div_ceil((size / messages.max(1)).max(1));

        let mut out = Vec::new();
        out.put_u32(count.clamp(1, MESSAGES_SCANNED_MAX as u64) as u32);
        out.put(from.largest);
        out
    }

    /// Drops up to `most` messages by which a subscription exceeds its capacity. Returns true if it
    /// has dropped any.
    pub(super) fn drop_excess(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        most: usize,
    ) -> bool {
        self.drop_oldest(registry, queue, most, Queues::has_excess_in)
    }

    /// Drops a part of a queue's messages, if it is a subscription that drops its oldest. Returns
    /// true if it has dropped any.
    pub(super) fn give_way(&mut self, registry: &mut SessionRegistry, queue: QueueId) -> bool {
        if !self.queues[queue].drops_oldest() {
            return false;
        }

        let droppable: u64 = sides(registry).iter().map(|it| self.droppable_in(queue, *it)).sum();
        let most = (droppable.div_ceil(GIVES_ONE_IN) as usize).min(MESSAGES_SCANNED_MAX);
        self.drop_oldest(registry, queue, most, Queues::has_droppable_in)
    }

    /// Applies a [`GIVE_WAY`](crate::entry::kind::GIVE_WAY) entry.
    pub(in crate::machine) fn apply_give_way(
        &mut self,
        registry: &mut SessionRegistry,
        payload: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        let mut from = Reader::new(payload);
        let Ok(count) = from.u32() else { return };
        let Some(queue) = self.queues.find(from.rest()) else { return };

        let most = (count as usize).min(MESSAGES_SCANNED_MAX);
        let has_dropped = self.drop_oldest(registry, queue, most, Queues::has_droppable_in);
        if has_dropped {
            self.drops_on_request += 1;
            self.serve_and_prune(registry, queue, context);
        }
    }

    /// Drops up to `most` messages in all, from each sub-queue while `must_drop` returns true.
    fn drop_oldest(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        most: usize,
        must_drop: MustDrop,
    ) -> bool {
        if !self.queues[queue].drops_oldest() {
            return false;
        }

        let mut dropped = 0;
        for &side in sides(registry) {
            let mut search = Search { queue: self.side_of(queue, side), next_id: 0, spared: 0 };
            while dropped < most && must_drop(self, queue, side) {
                let Some(message) = self.next_to_drop(registry, &mut search) else { break };

                // The trace shows the message as expired.
                self.unlink(registry, &message);
                self.discard(&message);
                self.record_event(registry, &message, Event::Expired);
                self.subscriber_mut(queue).dropped += u64::from(side == SubQueue::Live);
                dropped += 1;
            }
        }
        dropped > 0
    }

    /// Finds the oldest message that may be dropped. To bound the work, the search takes the newest
    /// one instead once it has passed [`MESSAGES_SCANNED_MAX`] others.
    fn next_to_drop(
        &self,
        registry: &SessionRegistry,
        search: &mut Search,
    ) -> Option<QueueMessage> {
        let backlog = &self.queues[search.queue].backlog;
        for handle in backlog.from(search.next_id) {
            let message = self.message_of(search.queue, handle);
            let is_last_try = search.spared == MESSAGES_SCANNED_MAX;

            // Older feature levels drop a message in flight at that point.
            if self.may_drop(&message) || (is_last_try && !registry.rules().full_dropping) {
                search.next_id = handle.id + 1;
                return Some(message);
            }
            if is_last_try {
                break;
            }
            search.spared += 1;
            search.next_id = handle.id + 1;
        }

        let newest = self.message_of(search.queue, backlog.last()?);
        self.may_drop(&newest).then_some(newest)
    }

    fn may_drop(&self, message: &QueueMessage) -> bool {
        let is_in_flight = matches!(self.state(message), MessageState::InFlight { .. });
        let is_dead = self.queues[message.queue].side == SubQueue::Dead;
        let has_failed = is_dead && !self.extras(message).is_some_and(|it| it.has_expired());
        !is_in_flight && !has_failed
    }
}

/// The progress of the search for messages to drop in one sub-queue.
struct Search {
    queue: QueueId,
    next_id: u64,
    /// The number of messages before `next_id`, which must stay.
    spared: usize,
}
