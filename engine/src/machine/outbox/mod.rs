//! The outbox: messages from one shard to another, each applied exactly once and in order.
//!
//! An entry that concerns another shard puts a message into the outbox. The message stays in the
//! replicated state until a later entry records its acknowledgement. The transport may repeat,
//! delay or reorder messages. Sequence numbers make delivery exactly-once:
//!
//! 1. The sender numbers its messages to each receiver consecutively from 1.
//! 2. The receiver remembers the highest number that it has accepted from each sender, and accepts
//!    only the next one.
//! 3. The receiver acknowledges only after its entry is committed. An entry in the sender then
//!    removes the acknowledged messages.
//!
//! # Invariants
//!
//! - The messages waiting for a receiver have consecutive numbers, ending at the last one assigned.
//! - No message is accepted twice, or before its predecessor.
//! - At most [`OUTBOX_MESSAGES_MAX`] messages wait, with [`OUTBOX_BYTES_MAX`] bytes in total. An
//!   entry that would exceed that is refused as `Busy`. Up to [`OUTBOX_BATCH_MAX`] further messages
//!   may wait to be forwarded to each shard that was split off from this one.
//! - Below [`Level::OUTBOX`](crate::level::Level::OUTBOX) the outbox is empty.
//!
//! Each service defines its own messages. Those of topics are in `queues/topics/control.rs`.

mod codec;
#[cfg(any(test, feature = "simulator"))]
mod inspect;

use self::codec::Rows;
use crate::ids::GroupId;
use crate::limits::{
    OUTBOX_BATCH_MAX, OUTBOX_BYTES_MAX, OUTBOX_MESSAGE_BYTES_MAX, OUTBOX_MESSAGES_MAX,
};
use alloc::collections::BTreeMap;
use alloc::sync::Arc;

/// One shard's unacknowledged messages, and the sequence numbers that it has accepted from other
/// shards.
#[derive(Default)]
pub(super) struct Outbox {
    /// The outgoing messages, by receiver.
    sent: BTreeMap<GroupId, Sent>,
    /// The last sequence number accepted, by sender.
    accepted: BTreeMap<GroupId, u64>,
    /// The number of unacknowledged messages.
    count: usize,
    /// The total size of the unacknowledged messages.
    bytes: usize,
    /// The rows that the running snapshot has yet to write.
    walk: Option<Rows>,
}

/// The messages to one receiver.
#[derive(Clone, Default)]
struct Sent {
    /// The last sequence number assigned.
    last: u64,
    /// The unacknowledged messages, by sequence number.
    waiting: BTreeMap<u64, Arc<[u8]>>,
}

/// The outbox has no room for the message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct OutboxFull;

impl Outbox {
    /// Queues a message for shard `to`.
    pub(super) fn write(&mut self, to: GroupId, message: &[u8]) -> Result<(), OutboxFull> {
        let fits = self.bytes + message.len() <= OUTBOX_BYTES_MAX
            && message.len() <= OUTBOX_MESSAGE_BYTES_MAX;
        if self.count >= OUTBOX_MESSAGES_MAX || !fits {
            return Err(OutboxFull);
        }
        self.append(to, message);
        Ok(())
    }

    /// True if there is room to forward a message to a child shard, one that was split off from
    /// this shard.
    ///
    /// Each child has its own allowance, separate from the outbox's limits. Without that allowance,
    /// shards A and B could deadlock. Suppose that each outbox is full of messages that the other
    /// shard must forward to a child. Neither shard has room to forward a message, so neither
    /// accepts one, and neither outbox drains. Forwarding itself cannot deadlock, because it goes
    /// only to higher-numbered shards.
    pub(super) fn can_forward(&self, to: GroupId) -> bool {
        self.sent.get(&to).is_none_or(|sent| sent.waiting.len() < OUTBOX_BATCH_MAX)
    }

    /// Queues a message for which [`Outbox::can_forward`] has found room.
    pub(super) fn forward(&mut self, to: GroupId, message: &[u8]) {
        assert!(self.can_forward(to), "forwarded messages are bounded");
        self.append(to, message);
    }

    fn append(&mut self, to: GroupId, message: &[u8]) {
        let sent = self.sent.entry(to).or_default();
        sent.last += 1;
        let before = sent.waiting.insert(sent.last, message.into());
        assert!(before.is_none(), "each number is given once");
        self.count += 1;
        self.bytes += message.len();
    }

    /// True if at least half of the outbox is free.
    pub(super) fn is_half_free(&self) -> bool {
        self.count <= OUTBOX_MESSAGES_MAX / 2 && self.bytes <= OUTBOX_BYTES_MAX / 2
    }

    /// Removes the messages up to number `upto`, which their receiver has acknowledged.
    pub(super) fn remove_acknowledged(&mut self, to: GroupId, upto: u64) {
        let Some(sent) = self.sent.get_mut(&to) else { return };
        while let Some(first) = sent.waiting.first_entry().filter(|first| *first.key() <= upto) {
            let message = first.remove();
            assert!(self.bytes >= message.len(), "waiting messages are counted");
            self.count -= 1;
            self.bytes -= message.len();
        }
    }

    /// Records `number` as accepted and returns true, if it is the next sequence number expected
    /// from shard `from`.
    pub(super) fn accept(&mut self, from: GroupId, number: u64) -> bool {
        let next = number == self.accepted(from) + 1;
        if next {
            self.accepted.insert(from, number);
        }
        next
    }

    /// The sequence number of the last message accepted from shard `from`.
    pub(super) fn accepted(&self, from: GroupId) -> u64 {
        self.accepted.get(&from).copied().unwrap_or(0)
    }

    /// True if any message is unacknowledged.
    pub(super) fn is_waiting(&self) -> bool {
        self.count > 0
    }

    /// Each destination shard that has unacknowledged messages, with the sequence number of its
    /// first such message.
    pub(super) fn waiting(&self) -> impl Iterator<Item = (GroupId, u64)> {
        self.sent.iter().filter_map(|(to, sent)| {
            let (first, _) = sent.waiting.first_key_value()?;
            Some((*to, *first))
        })
    }

    /// The unacknowledged messages for shard `to`, in order.
    pub(super) fn messages_for(&self, to: GroupId) -> impl Iterator<Item = &[u8]> {
        let waiting = self.sent.get(&to).map(|sent| sent.waiting.values());
        waiting.into_iter().flatten().map(|message| &message[..])
    }

    /// Discards all messages and sequence numbers. Called when a copy of this state is used to
    /// start a new shard. A snapshot in progress is unaffected, because it has its own copy of the
    /// rows in `walk`.
    pub(super) fn clear(&mut self) {
        *self = Outbox { walk: self.walk.take(), ..Outbox::default() };
    }
}
