//! Message groups. A group's messages are delivered in order, and groups are served by weighted
//! round-robin.
//!
//! A group's *turn* is a number from the state machine's counter. The lowest turn is served first,
//! so a new turn puts the group last. A group keeps its turn until it has had as many deliveries as
//! its weight, even while it cannot deliver. Otherwise a group that allows one message in flight
//! would lose its turn after every delivery, whatever its weight.
//!
//! # Invariants
//!
//! - A group is listed in its queue's `turns` exactly when its first message is deliverable. That
//!   depends only on the group's own state, so a policy change need not visit any group.
//! - A group that has no message and is not paused has no row.

use super::capacity::GROUP_BYTES;
use super::messages::{MessageState, QueueMessage};
use super::{LabelKey, Queues};
use crate::machine::collections::slab::NIL;
use crate::machine::collections::small_bytes::SmallBytes;
use crate::machine::collections::sorted::Sorted;
use crate::machine::collections::table::Row;
use crate::machine::sessions::{QueueId, QueueTimer, SessionRegistry, Timer};
use crate::time::{Duration, Elapsed};
use wire::queues::{Draft, Event, Unique};

/// The `paused_until` of a group that is not paused.
const NOT_PAUSED: Elapsed = Elapsed::MAX;

/// The row of a message group that has messages or is paused.
pub(super) struct MessageGroup {
    /// The table key: the queue's slot and the group's name, encoded as a [`LabelKey`].
    key: SmallBytes,
    pub(super) queue: QueueId,
    pub(super) group_state: GroupState,
    /// The ids of the group's ready messages, and of the delayed messages that block the group.
    pub(super) pending: Sorted<u64>,
    pub(super) messages: u64,
    pub(super) in_flight: u64,
    /// The group's key in `Queue::turns`, the round-robin order. `None` if the group is not listed
    /// there.
    pub(super) turn_key: Option<(u8, u64)>,
    /// A moving average of the time that the group's messages wait for their first delivery, in
    /// microseconds. Not replicated state.
    pub(super) dwell_us: u64,
}

/// The part of a group's state that cannot be derived from its messages, and so is stored in
/// snapshots.
#[derive(Clone, Copy)]
pub(super) struct GroupState {
    pub(super) number: u64,
    pub(super) turn: u64,
    pub(super) weight: u8,
    /// The number of deliveries in the group's current turn.
    pub(super) served_in_turn: u8,
    pub(super) in_flight_max: u32,
    pub(super) is_unique: bool,
    /// True if the group has moved to another partition, and this row contains only dead letters
    /// that were redriven here. Those messages are still delivered in order, but the group's new
    /// messages go to the other partition.
    pub(super) is_detached: bool,
    /// The id of the last message that was pushed to the group.
    pub(super) last_pushed_id: u64,
    /// The group's messages up to this id must be dead-lettered. Set when the policy
    /// (`OnFailure::Bury`) dead-letters a whole group because one of its messages was
    /// dead-lettered.
    pub(super) dead_letter_through: u64,
    /// The time until which the group's deliveries are paused, or [`NOT_PAUSED`] if they are not.
    /// A timer ends the pause.
    pub(super) paused_until: Elapsed,
}

impl GroupState {
    #[inline]
    fn is_paused(&self) -> bool {
        self.paused_until != NOT_PAUSED
    }
}

impl Row for MessageGroup {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.key
    }
}

impl MessageGroup {
    pub(super) fn name(&self) -> &[u8] {
        &self.key[LabelKey::LABEL_AT..]
    }

    /// True if the group is below its limit of messages in flight.
    fn has_room(&self) -> bool {
        self.in_flight < u64::from(self.group_state.in_flight_max)
    }
}

impl Queues {
    pub(super) fn find_group(&self, queue: QueueId, name: &[u8]) -> Option<u32> {
        if name.is_empty() {
            None
        } else {
            self.groups.find(LabelKey::new(queue, LabelKey::NO_KIND, name).get())
        }
    }

    /// Finds or creates a message group. If the group is new, the caller must add a message to it.
    pub(super) fn find_or_create_group(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        name: &[u8],
    ) -> u32 {
        self.find_group(queue, name).unwrap_or_else(|| {
            // The group's number is also its first turn. It is the highest number so far, which
            // puts the group last in the round-robin order.
            let number = registry.issue_number();
            let in_flight_max = self.queues[queue].policy().group_flights;
            let group_state = GroupState {
                number,
                turn: number,
                weight: 1,
                served_in_turn: 0,
                in_flight_max,
                is_unique: false,
                is_detached: false,
                last_pushed_id: 0,
                dead_letter_through: 0,
                paused_until: NOT_PAUSED,
            };
            self.make_group(registry, queue, name, group_state)
        })
    }

    /// Inserts the row of a group that has no message yet, and arms its timer if it is paused.
    /// Returns its slot.
    pub(super) fn make_group(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        name: &[u8],
        group_state: GroupState,
    ) -> u32 {
        let slot = self.groups.insert(MessageGroup {
            key: LabelKey::new(queue, LabelKey::NO_KIND, name).get().into(),
            queue,
            group_state,
            pending: Sorted::default(),
            messages: 0,
            in_flight: 0,
            turn_key: None,
            dwell_us: 0,
        });

        if group_state.is_paused() {
            let timer = Timer::Queue(QueueTimer::Group, slot);
            registry.arm(group_state.paused_until, group_state.number, timer);
        }

        self.queues.rows_mut()[queue].groups += 1;
        self.charge(queue, GROUP_BYTES);
        slot
    }

    pub(super) fn group_state(&mut self, group: u32) -> &mut GroupState {
        self.save_group(group);
        &mut self.groups.row_mut(group).group_state
    }

    /// Updates a group's state for a newly pushed message.
    pub(super) fn join_group(&mut self, group: u32, id: u64, draft: &Draft<'_>) {
        let in_flight_max = self.queues[self.groups[group].queue].policy().group_flights;
        let group_state = self.group_state(group);
        assert!(group_state.last_pushed_id < id, "ids rise");

        group_state.last_pushed_id = id;
        group_state.weight = draft.weight;
        group_state.is_unique = draft.unique != Unique::No;
        group_state.in_flight_max = if group_state.is_unique { 1 } else { in_flight_max };
        group_state.is_detached = false;
    }

    /// A group's first message, if it is ready and the group is not paused.
    pub(super) fn group_head(&self, group: u32) -> Option<QueueMessage> {
        let row = &self.groups[group];
        let id = row.pending.first().filter(|_| !row.group_state.is_paused())?;
        Some(self.message(row.queue, id)).filter(|head| self.state(head) == MessageState::Ready)
    }

    /// Returns a group's key in its queue's `turns`: its first message's priority and its
    /// round-robin position. Returns `None` if the group cannot deliver a message.
    pub(super) fn turn_of(&self, group: u32) -> Option<(u8, u64)> {
        let row = Some(&self.groups[group]).filter(|row| row.has_room())?;
        Some((self.group_head(group)?.handle.priority(), row.group_state.turn))
    }

    /// Updates a changed group's position in its queue's round-robin order, and removes the group
    /// if it is unused.
    pub(super) fn refresh_group(&mut self, group: u32) {
        // The queue's `turns` lists the group under a key only while the group can deliver.
        let new_key = self.turn_of(group);
        let row = &mut self.groups.rows_mut()[group];
        let queue = row.queue;
        let old_key = core::mem::replace(&mut row.turn_key, new_key);

        if new_key != old_key {
            let turns = &mut self.queues.rows_mut()[queue].turns;
            if let Some(key) = old_key {
                let removed = turns.remove(&key);
                assert!(removed == Some(group), "the group was listed");
            }
            if let Some(key) = new_key {
                turns.insert(key, group);
            }
        }

        // A paused group keeps its row even without messages, so that the pause applies to its next
        // one.
        if row.messages == 0 && !row.group_state.is_paused() {
            self.remove_unused_group(group, queue);
        }
    }

    /// Removes a group without messages from `queue`, and refunds the memory charged for it.
    #[inline]
    fn remove_unused_group(&mut self, group: u32, queue: QueueId) {
        self.save_group(group);
        self.groups.remove(group);
        self.charge(queue, -GROUP_BYTES);

        self.save_queue(queue);
        let queue_row = self.queues.row_mut(queue);
        queue_row.groups -= 1;

        // Ungrouped messages take turns only while there are groups to compete with.
        if queue_row.groups == 0 {
            queue_row.ungrouped_turns.clear();
        }
    }

    /// Counts a delivery towards its group's round-robin turn. After as many deliveries as its
    /// weight, a group moves to the back of the order. The ungrouped messages of each priority act
    /// as one group of weight 1.
    ///
    /// Groups are ordered by their turn numbers, so a newly issued number moves one to the back.
    pub(super) fn take_turn(&mut self, registry: &mut SessionRegistry, message: &QueueMessage) {
        let queue = message.queue;
        let group = message.handle.group;
        assert!(self.queues[queue].groups > 0, "without groups there are no turns");

        let is_ungrouped = group == NIL;
        if is_ungrouped {
            self.save_queue(queue);
            let turns = &mut self.queues.row_mut(queue).ungrouped_turns;
            turns.insert(message.handle.priority(), registry.issue_number());
            return;
        }

        let group_state = self.group_state(group);
        group_state.served_in_turn = group_state.served_in_turn.saturating_add(1);
        if group_state.served_in_turn >= group_state.weight {
            group_state.served_in_turn = 0;
            group_state.turn = registry.issue_number();
        }

        // The policy may limit each group's rate, with a pause after every delivery.
        let gap_us = self.queues[queue].policy().group_gap_us;
        if gap_us > 0 {
            let until = registry.clock() + Duration::from_micros(gap_us.into());
            self.pause_group(registry, group, until);
        }
    }

    /// Starts to dead-letter all current messages of a group. The group's timer moves one message
    /// per step.
    pub(super) fn dead_letter_group(&mut self, registry: &mut SessionRegistry, group: u32) {
        self.group_state(group).dead_letter_through = registry.issued();
        self.pause_group(registry, group, registry.clock());
    }

    /// Called when message `id` returns to its group. The whole group may have been dead-lettered
    /// while this message was in flight or delayed. If so, makes the group's timer due now, and its
    /// handler dead-letters this message too.
    pub(super) fn resume_dead_lettering(
        &mut self,
        registry: &mut SessionRegistry,
        group: u32,
        id: u64,
    ) {
        if group != NIL && id <= self.groups[group].group_state.dead_letter_through {
            self.pause_group(registry, group, registry.clock());
        }
    }

    pub(super) fn pause_group(
        &mut self,
        registry: &mut SessionRegistry,
        group: u32,
        until: Elapsed,
    ) {
        let group_state = self.group_state(group);
        let before = core::mem::replace(&mut group_state.paused_until, until);
        registry.disarm(before, group_state.number);
        registry.arm(until, group_state.number, Timer::Queue(QueueTimer::Group, group));
    }

    /// Handles a group's timer: dead-letters one more message, or ends the pause. Returns the
    /// queue's slot.
    pub(super) fn group_due(&mut self, registry: &mut SessionRegistry, group: u32) -> QueueId {
        let MessageGroup { queue, group_state, ref pending, .. } = self.groups[group];
        assert!(group_state.paused_until <= registry.clock(), "a group never wakes early");

        if let Some(id) = pending.first().filter(|id| *id <= group_state.dead_letter_through) {
            let mut message = self.message(queue, id);
            // The timer stays due, so that the next step continues with the next message.
            self.pause_group(registry, group, registry.clock());

            self.unlink(registry, &message);
            self.record_event(registry, &message, Event::Followed);
            self.record_failure(registry, &mut message, Event::Followed);
            self.dead_letter(registry, &message);
        } else {
            self.pause_group(registry, group, Elapsed::MAX);
            self.refresh_group(group);
        }
        queue
    }
}
