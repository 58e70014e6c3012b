//! Messages, and the structures that depend on a message's state: counts, delivery order, timers
//! and ownership.
//!
//! To change a message, *unlink* it from those structures, change it, and then *link* it again or
//! remove it.

use super::bodies::BodyAt;
use super::capacity::{HANDLE_BYTES, MESSAGE_ROW_BYTES};
use super::{Depth, Queue, Queues};
use crate::machine::collections::slab::NIL;
use crate::machine::collections::sorted::Ranked;
use crate::machine::collections::table::Row;
use crate::machine::sessions::{Owned, QueueId, SessionRegistry, Timer};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::queues::Stage;

/// The width of a message id in bits, which leaves room for a priority in the same `u64`.
pub(super) const ID_BITS: u32 = 56;

/// A message's entry in its queue's backlog. Most messages have only this handle, and no
/// `MessageRow`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct MessageHandle {
    pub(super) id: u64,
    pub(super) body: BodyAt,
    /// The time at which the message entered this queue; [`Elapsed::ZERO`] if unknown.
    pub(super) pushed: Elapsed,
    /// The slot of the message's group, or [`NIL`].
    pub(super) group: u32,
    /// The body's size in the upper three bytes, and the priority in the lowest.
    pub(super) packed: u32,
}

const _: () = assert!(size_of::<MessageHandle>() + size_of::<u64>() < HANDLE_BYTES as usize);

impl MessageHandle {
    pub(super) fn pack(bytes: usize, priority: u8) -> u32 {
        assert!(bytes < 1 << 24, "the body's size was validated");
        (bytes as u32) << 8 | u32::from(priority)
    }

    pub(super) fn bytes(&self) -> u32 {
        self.packed >> 8
    }

    pub(super) fn priority(&self) -> u8 {
        self.packed as u8
    }

    /// The sort key of an ungrouped message: lower priority numbers come first, then lower ids.
    pub(super) fn order(&self) -> u64 {
        u64::from(self.priority()) << ID_BITS | self.id
    }
}

impl Ranked for MessageHandle {
    fn rank(&self) -> u64 {
        self.id
    }
}

/// Additional state for a message that has been delivered or delayed, or has [`MessageExtras`].
pub(super) struct MessageRow {
    pub(super) handle: MessageHandle,
    pub(super) queue: QueueId,
    /// The number of deliveries so far.
    pub(super) delivery: u32,
    pub(super) state: MessageState,
    pub(super) extras: Option<Box<MessageExtras>>,
}

/// The rarely used fields of a message.
#[derive(Default)]
pub(super) struct MessageExtras {
    /// The end of the message's time to live.
    pub(super) expires: Option<Elapsed>,
    pub(super) failures: u32,
    /// True if a delivery timed out or its consumer was lost, which suggests that this may be a
    /// poison message.
    pub(super) is_suspect: bool,
    /// The most recent failures, as encoded `Failure` rows.
    pub(super) history: Vec<u8>,
    pub(super) tag: Box<[u8]>,
    /// For a dead letter, the name of the message group to which it belonged.
    pub(super) group: Box<[u8]>,
    /// True if the message is a dead letter that prevents its message group from moving to another
    /// partition.
    pub(super) keeps_group: bool,
    /// The payload, if it is not stored in a page.
    pub(super) inline: Box<[u8]>,
}

/// A message's delivery state.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum MessageState {
    Ready,
    /// Delivered and not yet acknowledged. `is_sole` is true if the message was neither prefetched
    /// nor delivered with other messages.
    InFlight {
        session: u32,
        deadline: Elapsed,
        is_sole: bool,
    },
    /// The message is not deliverable before `deadline`. If `blocks_group` is set, the later
    /// messages of its group wait too.
    Delayed {
        deadline: Elapsed,
        blocks_group: bool,
    },
}

impl MessageState {
    pub(super) fn stage(self) -> Stage {
        match self {
            MessageState::Ready => Stage::Ready,
            MessageState::InFlight { .. } => Stage::InFlight,
            MessageState::Delayed { .. } => Stage::Delayed,
        }
    }
}

impl Row for MessageRow {
    type Key = u64;
    fn key(&self) -> &u64 {
        &self.handle.id
    }
}

impl MessageRow {
    pub(super) fn expires(&self) -> Elapsed {
        self.extras.as_ref().and_then(|extras| extras.expires).unwrap_or(Elapsed::MAX)
    }

    /// Returns the deadline of the message's timer. An in-flight message's deadline is on the
    /// shard's clock. Any other deadline is on the expiry clock, which also counts outages.
    #[inline]
    pub(super) fn due(&self) -> Elapsed {
        match self.state {
            MessageState::InFlight { deadline, .. } => deadline,
            MessageState::Delayed { deadline, .. } => deadline.min(self.expires()),
            MessageState::Ready => self.expires(),
        }
    }
}

/// A reference to a message: its queue's slot, its handle, and the slot of its [`MessageRow`] if it
/// has one.
#[derive(Clone, Copy)]
pub(super) struct QueueMessage {
    pub(super) queue: QueueId,
    pub(super) handle: MessageHandle,
    pub(super) message_row: Option<u32>,
}

impl Queue {
    /// Adds 1 or -1 to the count of ready messages at a priority.
    #[inline]
    fn adjust_depth(&mut self, priority: u8, by: i64) {
        match self.depths.iter().position(|depth| depth.priority == priority) {
            None => self.depths.push(Depth { priority, ready: 1 }),
            Some(at) if by < 0 && self.depths[at].ready == 1 => {
                self.depths.swap_remove(at);
            }
            Some(at) => add(&mut self.depths[at].ready, by),
        }
    }
}

impl Queues {
    /// Looks up a message that must exist.
    #[inline(always)]
    pub(super) fn message(&self, queue: QueueId, id: u64) -> QueueMessage {
        let handle = self.queues[queue].backlog.get(id).expect("a message is in its backlog");
        self.message_of(queue, handle)
    }

    #[inline]
    pub(super) fn message_of(&self, queue: QueueId, handle: MessageHandle) -> QueueMessage {
        QueueMessage { queue, handle, message_row: self.message_rows.find(&handle.id) }
    }

    #[inline]
    pub(super) fn message_at(&self, message_row: u32) -> QueueMessage {
        let MessageRow { queue, handle, .. } = self.message_rows[message_row];
        QueueMessage { queue, handle, message_row: Some(message_row) }
    }

    #[inline]
    pub(super) fn state(&self, message: &QueueMessage) -> MessageState {
        message.message_row.map_or(MessageState::Ready, |slot| self.message_rows[slot].state)
    }

    #[inline]
    pub(super) fn extras(&self, message: &QueueMessage) -> Option<&MessageExtras> {
        self.message_rows[message.message_row?].extras.as_deref()
    }

    /// Returns a message's `MessageRow`, and creates the row if necessary. The message must be
    /// unlinked, that is, outside its queue's counts and delivery order.
    #[inline]
    pub(super) fn message_row(&mut self, message: &mut QueueMessage) -> &mut MessageRow {
        let QueueMessage { queue, handle, .. } = *message;
        let slot = *message.message_row.get_or_insert_with(|| {
            self.charge(queue, MESSAGE_ROW_BYTES);
            self.message_rows.insert(MessageRow {
                handle,
                queue,
                delivery: 0,
                state: MessageState::Ready,
                extras: None,
            })
        });

        &mut self.message_rows.rows_mut()[slot]
    }

    /// Adds a message to its queue's backlog. The caller must then call `link`, which adds it to
    /// the counts and the delivery order.
    #[inline(always)]
    pub(super) fn insert(&mut self, queue: QueueId, handle: MessageHandle) -> QueueMessage {
        assert!(handle.id >> ID_BITS == 0, "2^56 numbers are never used up");
        self.queues.rows_mut()[queue].backlog.insert(handle);
        self.count(queue, &handle, 1);
        QueueMessage { queue, handle, message_row: None }
    }

    /// Removes an unlinked message from its queue, without releasing the message's body.
    #[inline(always)]
    pub(super) fn take(&mut self, message: &QueueMessage) -> Option<Box<MessageExtras>> {
        let QueueMessage { queue, handle, message_row } = *message;
        self.queues.rows_mut()[queue].backlog.remove(handle.id);
        self.count(queue, &handle, -1);

        // Refresh the group's round-robin entry, because its next message may now be deliverable.
        if handle.group != NIL {
            self.refresh_group(handle.group);
        }

        let message_row = self.message_rows.remove(message_row?);
        self.charge(queue, -MESSAGE_ROW_BYTES);

        let extras = message_row.extras?;
        self.count_dead(queue, &extras, -1);
        Some(extras)
    }

    /// Deletes a message and releases its body. The message must already be unlinked from its
    /// queue's counts and delivery order.
    #[inline(always)]
    pub(super) fn discard(&mut self, message: &QueueMessage) {
        self.take(message);
        self.bodies.release(message.handle.body, message.handle.bytes());
    }

    /// Appends a message taken from another sub-queue of the same partition, and makes it ready for
    /// delivery. Returns its new id.
    pub(super) fn append(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        was: MessageHandle,
        extras: Option<Box<MessageExtras>>,
    ) -> u64 {
        assert!(self.queues[queue].sub_queues.is_some(), "messages move within a partition");

        let handle = MessageHandle { id: registry.issue_number(), pushed: registry.clock(), ..was };
        let mut message = self.insert(queue, handle);
        if let Some(extras) = extras {
            self.count_dead(queue, &extras, 1);
            self.message_row(&mut message).extras = Some(extras);
        }

        self.link(registry, &message);
        handle.id
    }

    /// Changes a message's priority. The message must be unlinked, that is, outside its queue's
    /// counts and delivery order.
    pub(super) fn prioritize(&mut self, message: &mut QueueMessage, priority: u8) {
        message.handle.packed = MessageHandle::pack(message.handle.bytes() as usize, priority);
        self.store_handle(message);
    }

    /// Puts an unlinked message that has no group into one.
    pub(super) fn set_group(&mut self, message: &mut QueueMessage, group: u32) {
        assert!(message.handle.group == NIL, "a message joins one group");
        message.handle.group = group;
        self.groups.rows_mut()[group].messages += 1;
        self.store_handle(message);
    }

    fn store_handle(&mut self, message: &QueueMessage) {
        let backlog = &mut self.queues.rows_mut()[message.queue].backlog;
        backlog.remove(message.handle.id);
        backlog.insert(message.handle);
        if let Some(slot) = message.message_row {
            self.message_rows.rows_mut()[slot].handle = message.handle;
        }
    }

    /// Updates sizes, memory and quota usage for a message. `by` is 1 if the message is added, and
    /// -1 if it is removed.
    #[inline(always)]
    fn count(&mut self, queue: QueueId, handle: &MessageHandle, by: i64) {
        let row = &mut self.queues.rows_mut()[queue];
        let bytes = by * i64::from(handle.bytes());
        add(&mut row.counts.bytes, bytes);
        add(&mut self.counts[row.side as usize].bytes, bytes);
        add(&mut row.memory, by * HANDLE_BYTES);
        add(&mut self.memory, by * HANDLE_BYTES);

        if let Some(quota) = row.quota
            && !self.is_temporary(queue)
        {
            add(&mut self.quotas[quota].messages, by);
            add(&mut self.quotas[quota].bytes, bytes);
            if by < 0 && self.splits_to.is_some() {
                self.cede_if_foreign(queue, quota, handle.bytes().into());
            }
        }

        if handle.group != NIL {
            add(&mut self.groups.rows_mut()[handle.group].messages, by);
        }
    }

    /// Adds `bytes`, which may be negative, to the memory that is charged to a queue.
    #[inline]
    pub(super) fn charge(&mut self, queue: QueueId, bytes: i64) {
        add(&mut self.queues.rows_mut()[queue].memory, bytes);
        add(&mut self.memory, bytes);
    }

    /// Registers a message according to its state: with its timer, its session, and its queue's
    /// counts and delivery order.
    #[inline(always)]
    pub(super) fn link(&mut self, registry: &mut SessionRegistry, message: &QueueMessage) {
        let id = message.handle.id;
        let mut state = MessageState::Ready;
        if let Some(slot) = message.message_row {
            let message_row = &self.message_rows[slot];
            state = message_row.state;
            if let MessageState::InFlight { session, deadline, .. } = state {
                registry.arm(deadline, id, Timer::Message);
                registry.own(session, id, Owned::Message);
            } else {
                registry.arm(message_row.due(), id, Timer::MessageExpiry);
            }
        }

        self.adjust_counts_and_order(message, state, 1);
        if message.handle.group != NIL {
            self.refresh_group(message.handle.group);
        }
    }

    /// Undoes [`Queues::link`] before a message changes. Also saves the message's current state for
    /// any snapshot in progress.
    #[inline(always)]
    pub(super) fn unlink(&mut self, registry: &mut SessionRegistry, message: &QueueMessage) {
        self.save_message(registry, message);

        let id = message.handle.id;
        let mut state = MessageState::Ready;
        if let Some(slot) = message.message_row {
            let message_row = &self.message_rows[slot];
            state = message_row.state;
            if let MessageState::InFlight { session, deadline, .. } = state {
                registry.disarm_message(deadline, id);
                registry.disown(session, id, Owned::Message);
            } else {
                registry.disarm_expiry(message_row.due(), id);
            }
        }

        self.adjust_counts_and_order(message, state, -1);
    }

    /// Adds a message to its queue's counts and delivery order if `by` is 1, or removes it if `by`
    /// is -1.
    #[inline(always)]
    fn adjust_counts_and_order(&mut self, message: &QueueMessage, state: MessageState, by: i64) {
        let row = &mut self.queues.rows_mut()[message.queue];
        let handle = &message.handle;

        // The message counts in the shard's total for its kind of sub-queue, and in its own queue.
        for counts in [&mut self.counts[row.side as usize], &mut row.counts] {
            match state {
                MessageState::Ready => add(&mut counts.ready, by),
                MessageState::InFlight { .. } => add(&mut counts.in_flight, by),
                MessageState::Delayed { .. } => add(&mut counts.delayed, by),
            }
        }

        // Ready messages are also counted by priority. A delay after a delivery counts as a retry.
        let was_delivered = |slot: u32| self.message_rows[slot].delivery > 0;
        match state {
            MessageState::Ready => row.adjust_depth(handle.priority(), by),
            MessageState::Delayed { .. } if message.message_row.is_some_and(was_delivered) => {
                add(&mut row.retries, by);
            }
            MessageState::Delayed { .. } | MessageState::InFlight { .. } => {}
        }

        // Find the delivery order that lists the message, if any does, and its sort key there.
        let (order, key) = match (handle.group, state) {
            // The queue lists an ungrouped message only while it is ready.
            (NIL, MessageState::Ready) => (&mut row.ungrouped, handle.order()),
            (NIL, _) => return,

            // A group lists its ready messages, and the delayed ones that block it.
            (group, MessageState::Ready | MessageState::Delayed { blocks_group: true, .. }) => {
                (&mut self.groups.rows_mut()[group].pending, handle.id)
            }
            (_, MessageState::Delayed { blocks_group: false, .. }) => return,

            // A group only counts its messages in flight.
            (group, MessageState::InFlight { .. }) => {
                add(&mut self.groups.rows_mut()[group].in_flight, by);
                return;
            }
        };
        if by > 0 { order.insert(key) } else { order.remove(key) }
    }
}

#[inline(always)]
fn add(count: &mut u64, by: i64) {
    *count = count.wrapping_add_signed(by);
}
