//! Entries that send, deliver or acknowledge cross-shard messages. See
//! [`outbox`](crate::machine::outbox) for the protocol.
//!
//! A message about a name is always addressed to the shard that owned the name at bootstrap. If a
//! split has moved the name to a child shard, the parent forwards the message to that child. A
//! split therefore only adds a hop at the end of the route, so a later message cannot overtake an
//! earlier one.

use crate::ids::GroupId;
use crate::limits::{OUTBOX_BATCH_MAX, TOPICS_PER_ENTRY_MAX};
use crate::machine::queues::topics::control::Control;
use crate::machine::{ApplyContext, Machine};
use crate::time::Elapsed;
use alloc::vec::Vec;
use core::ops::ControlFlow;
use wire::bytes::Reader;
use wire::layout::Range;

/// A cross-shard message that the state machine accepted, recorded for the simulator's checks.
#[cfg(any(test, feature = "simulator"))]
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AcceptedMessage {
    /// The sending shard.
    pub from: GroupId,
    /// The message's sequence number.
    pub number: u64,
    /// The last sequence number accepted from the same sender before this message.
    pub before: u64,
    /// The message's bytes.
    pub bytes: alloc::boxed::Box<[u8]>,
}

impl Machine {
    /// Applies an `OUTBOX_DELIVER` entry. Skips each message that does not have its sender's next
    /// sequence number. Stops at malformed bytes, or at a message that must be forwarded to a child
    /// shard while the outbox has no room for it.
    pub(in crate::machine) fn accept_messages(
        &mut self,
        payload: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        let mut from = Reader::new(payload);
        let Ok(sender) = from.u32().map(GroupId) else { return };
        let Ok(first_number) = from.u64() else { return };

        for nth in 0..OUTBOX_BATCH_MAX as u64 {
            let Ok(length) = from.u32() else { return };
            let Ok(bytes) = from.take(length as usize) else { return };
            let Some(number) = first_number.checked_add(nth) else { return };

            let flow = self.accept_message(sender, number, bytes, context);
            if flow.is_break() {
                return;
            }
        }
    }

    /// Accepts a message if `number` is its sender's next sequence number, and then forwards or
    /// applies it. Returns `Break`, without accepting it, if there is no room to forward it.
    fn accept_message(
        &mut self,
        sender: GroupId,
        number: u64,
        bytes: &[u8],
        context: &mut ApplyContext<'_>,
    ) -> ControlFlow<()> {
        // Control messages were introduced together with topic incarnations.
        let has_controls = self.registry.rules().topic_incarnations;
        let control = if has_controls { Control::decode(bytes) } else { None };
        let Some(control) = control else {
            // Only control messages have an effect. Any other just uses up its sequence number.
            self.accept_if_next(sender, number, bytes);
            return ControlFlow::Continue(());
        };

        // A split may have moved the receiver to a child shard. Check for room to forward the
        // message before accepting it, because an accepted message is not sent again.
        let child = self.child_owning(&control.receiver()).map(GroupId::of_shard);
        if child.is_some_and(|child| !self.outbox.can_forward(child)) {
            return ControlFlow::Break(());
        }

        let is_accepted = self.accept_if_next(sender, number, bytes);
        if is_accepted {
            match child {
                Some(child) => self.outbox.forward(child, bytes),
                None => self.answer_control(sender, control, context),
            }
        }
        ControlFlow::Continue(())
    }

    /// Marks a message as accepted and returns true, if `number` is its sender's next sequence
    /// number. The message's `bytes` are only recorded for the simulator's checks.
    #[cfg_attr(not(any(test, feature = "simulator")), expect(unused_variables))]
    fn accept_if_next(&mut self, sender: GroupId, number: u64, bytes: &[u8]) -> bool {
        #[cfg(any(test, feature = "simulator"))]
        let before = self.outbox.accepted(sender);

        let is_accepted = self.outbox.accept(sender, number);

        #[cfg(any(test, feature = "simulator"))]
        if is_accepted {
            let bytes = bytes.into();
            self.record_accepted(AcceptedMessage { from: sender, number, before, bytes });
        }
        is_accepted
    }

    /// Applies a control message that concerns this shard, and puts any reply into the outbox.
    fn answer_control(
        &mut self,
        sender: GroupId,
        message: Control<'_>,
        context: &mut ApplyContext<'_>,
    ) {
        let buffer = &mut Vec::new();
        let reply = self.queues.on_control(&mut self.registry, message, buffer, context);
        let Some(reply) = reply else { return };

        // `sender` may be a shard that merely forwarded the message. So address the reply by its
        // receiver's name, if the number of shards at bootstrap is known.
        let to = match self.bootstrap_shards() {
            Some(shards) => GroupId::of_shard(reply.shard(shards)),
            None => sender,
        };

        // If the outbox is full, the reply is lost. That is safe, because the requester asks again:
        // a topic change times out and is retried, and a partition repeats its periodic inquiry
        // about its topic.
        self.outbox.write(to, &reply.encode()).ok();
    }

    /// Sends the control messages that are due between the partitions of topics, as long as at
    /// least half of the outbox is free. The other half is reserved for replies to other shards'
    /// control messages.
    pub(in crate::machine) fn send_topic_messages(
        &mut self,
        payload: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        let Some(shards) = self.shard_count_for_addressing(payload) else { return };
        let own_range = self.registry.range();

        for _ in 0..TOPICS_PER_ENTRY_MAX {
            if !self.outbox.is_half_free() {
                return;
            }

            let was_due = self.drive_next_topic(shards, own_range, context);
            if !was_due {
                return;
            }
        }
    }

    /// Returns the cluster's shard count at bootstrap, by which messages are addressed. The
    /// `payload` of a `TOPICS` entry contains that count, and is used until this shard has recorded
    /// the count itself. Returns `None` if the payload is malformed.
    fn shard_count_for_addressing(&self, payload: &[u8]) -> Option<u32> {
        let shards_in_entry = Reader::new(payload).u32().ok().filter(|count| *count > 0)?;
        Some(self.bootstrap_shards().unwrap_or(shards_in_entry))
    }

    /// Does one piece of due work for one topic, which sends at most one message to each of the
    /// topic's partitions. Half of the outbox must be free. Returns false if no work was due.
    fn drive_next_topic(
        &mut self,
        shards: u32,
        own_range: Option<Range>,
        context: &mut ApplyContext<'_>,
    ) -> bool {
        let send = &mut |message: Control<'_>| {
            // Send nothing for a partition that a split has moved to another shard.
            if own_range.is_some_and(|range| !range.contains(&message.sender())) {
                return;
            }
            let to = GroupId::of_shard(message.shard(shards));
            self.outbox.write(to, &message.encode()).expect("half an outbox fits any topic");
        };
        self.queues.drive_next(&mut self.registry, send, context)
    }

    /// The time at which the leader should propose a [`TOPICS`](crate::entry::kind::TOPICS) entry.
    /// It may be in the past.
    #[inline]
    pub fn topics_due(&self) -> Option<Elapsed> {
        let due = self.queues.topics_due();
        let can_send = || self.registry.rules().topic_incarnations && self.outbox.is_half_free();
        (due != Elapsed::MAX && can_send() && !self.is_paused()).then_some(due)
    }

    /// Removes the outbox messages that their receiver has acknowledged.
    pub(in crate::machine) fn remove_acknowledged(&mut self, payload: &[u8]) {
        let mut from = Reader::new(payload);
        let Ok(to) = from.u32() else { return };
        let Ok(upto) = from.u64() else { return };
        self.outbox.remove_acknowledged(GroupId(to), upto);
    }

    /// True if the outbox has unacknowledged messages.
    pub fn has_outbox_messages(&self) -> bool {
        self.outbox.is_waiting()
    }

    /// Each destination shard that has unacknowledged messages in the outbox, with the sequence
    /// number of its first such message.
    pub fn outbox_receivers(&self) -> impl Iterator<Item = (GroupId, u64)> {
        self.outbox.waiting()
    }

    /// The unacknowledged messages for shard `to`, in order.
    pub fn outbox_messages(&self, to: GroupId) -> impl Iterator<Item = &[u8]> {
        self.outbox.messages_for(to)
    }

    /// The sequence number of the last message accepted from shard `from`.
    pub fn last_accepted(&self, from: GroupId) -> u64 {
        self.outbox.accepted(from)
    }
}

#[cfg(any(test, feature = "simulator"))]
impl Machine {
    /// Applies the test-only entry that puts an arbitrary message into the outbox.
    pub(in crate::machine) fn write_outbox(&mut self, payload: &[u8]) -> crate::machine::Outcome {
        let mut from = Reader::new(payload);
        let Ok(to) = from.u32() else {
            return crate::machine::Outcome::refused(wire::Code::BadMessage);
        };
        match self.outbox.write(GroupId(to), from.rest()) {
            Ok(()) => crate::machine::Outcome::Done { token: 0 },
            Err(crate::machine::outbox::OutboxFull) => {
                crate::machine::Outcome::refused(wire::Code::Busy)
            }
        }
    }

    /// True if a queue refuses new messages until a change of its topic has finished.
    pub fn is_queue_held(&self, name: &[u8]) -> bool {
        self.queues.awaits_topic_change(name)
    }

    /// Records an accepted cross-shard message, for the simulator to inspect. The list is bounded
    /// because Cargo also enables the `simulator` feature in a real node that is built together
    /// with the simulator, and that node never drains the list.
    fn record_accepted(&mut self, accepted: AcceptedMessage) {
        if self.accepted.len() >= 4 * OUTBOX_BATCH_MAX {
            self.accepted.drain(..OUTBOX_BATCH_MAX);
        }
        self.accepted.push(accepted);
    }

    /// Takes the records of the messages accepted since the last call.
    pub fn drain_accepted(&mut self) -> impl Iterator<Item = AcceptedMessage> {
        self.accepted.drain(..)
    }
}
