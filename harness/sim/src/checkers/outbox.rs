//! Checks that cross-shard messages are delivered exactly once and in order. Also checks that every
//! probe that arrives was sent. A *probe* is a message between shard leaders that is neither logged
//! nor retransmitted.
//!
//! The checker learns the sent messages from the shards' outboxes. The committed logs show which
//! messages were delivered, and which their senders discarded. Each replica reports the messages
//! that its state machine accepted. The rules are:
//!
//! - Replicas agree on what was sent. Each message is a topic's control message, or comes from an
//!   `OUTBOX_SEND` entry.
//! - A state machine accepts messages in the order of their numbers, each with the contents that
//!   were sent under that number.
//! - No message is discarded before it is received.
//! - At the end of the run, every message has been received and discarded.

use engine::entry::{Entry, kind};
use engine::ids::GroupId;
use engine::machine::{AcceptedMessage, control_message_level};
use engine::shard::Shard;
use std::collections::{BTreeMap, BTreeSet};
use wire::bytes::Reader;

/// A cross-shard message or a probe for a shard's leader to send.
pub(crate) struct Outgoing {
    pub(crate) route: (GroupId, GroupId),
    pub(crate) bytes: Vec<u8>,
    pub(crate) is_probe: bool,
}

/// The messages from one shard to another.
#[derive(Default)]
struct Channel {
    /// The messages of committed `OUTBOX_SEND` entries, until the checker sees each message in the
    /// sender's outbox. A message that a full outbox refused stays in this set.
    asked: BTreeSet<Vec<u8>>,
    written: Vec<Vec<u8>>,
    taken: u64,
    forgotten: u64,
}

/// The record of all cross-shard messages and probes.
#[derive(Default)]
pub(crate) struct OutboxChecker {
    channels: BTreeMap<(GroupId, GroupId), Channel>,
    probes: BTreeSet<(GroupId, GroupId, Vec<u8>)>,
    /// The number of cross-shard probes that reached their destination shard.
    pub(crate) probed: u64,
}

impl OutboxChecker {
    /// Records a probe before it is sent.
    pub(crate) fn on_probe_sent(&mut self, (from, to): (GroupId, GroupId), bytes: &[u8]) {
        self.probes.insert((from, to, bytes.to_vec()));
    }

    /// Checks a committed entry that sends, receives or discards cross-shard messages.
    pub(crate) fn on_entry(&mut self, group: GroupId, entry: &Entry<'_>) -> Result<(), String> {
        let mut rest = Reader::new(entry.payload);
        let wrong = |_| format!("an entry of {:?} is malformed", entry.header.kind);
        match entry.header.kind {
            kind::OUTBOX_SEND => {
                let to = GroupId(rest.u32().map_err(wrong)?);
                self.channels.entry((group, to)).or_default().asked.insert(rest.rest().to_vec());
                Ok(())
            }
            kind::OUTBOX_DELIVER => {
                let from = GroupId(rest.u32().map_err(wrong)?);
                let first = rest.u64().map_err(wrong)?;
                let channel = self.channels.entry((from, group)).or_default();
                let mut number = first;
                while !rest.is_empty() {
                    let length = rest.u32().map_err(wrong)? as usize;
                    let message = rest.take(length).map_err(wrong)?;
                    if channel.written.get(number as usize - 1).map(Vec::as_slice) != Some(message)
                    {
                        return Err(format!("{number} of group {from} says what nobody wrote"));
                    }
                    number += 1;
                }
                Ok(())
            }
            kind::OUTBOX_ACK => {
                let to = GroupId(rest.u32().map_err(wrong)?);
                let upto = rest.u64().map_err(wrong)?;
                let channel = self.channels.entry((group, to)).or_default();
                if upto > channel.taken {
                    let taken = channel.taken;
                    return Err(format!("{upto} for group {to} is forgotten, which took {taken}"));
                }
                channel.forgotten = channel.forgotten.max(upto);
                Ok(())
            }
            _ => Ok(()),
        }
    }

    /// Records the new messages in a replica's outbox, and checks that those recorded earlier are
    /// unchanged. Every message is recorded before another shard can receive it, because it stays
    /// in the outbox for at least one loop iteration.
    pub(crate) fn on_outbox(&mut self, shard: &Shard) -> Result<(), String> {
        let (from, state) = (shard.group(), shard.state());
        for (to, first) in state.outbox_heads() {
            let channel = self.channels.entry((from, to)).or_default();
            for (number, message) in (first as usize..).zip(state.outbox_for(to)) {
                if number == channel.written.len() + 1
                    && (control_message_level(message).is_some() || channel.asked.remove(message))
                {
                    channel.written.push(message.to_vec());
                }
                // Compare only the length and the first 256 bytes. That is enough, because distinct
                // messages of equal length differ in their first bytes.
                let brief = |message: &[u8]| message.len().min(256);
                let known = channel.written.get(number - 1);
                if known.is_none_or(|it| {
                    it.len() != message.len() || it[..brief(it)] != message[..brief(message)]
                }) {
                    return Err(format!(
                        "group {from} keeps as {number} for group {to} what nobody wrote"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Checks the order and the contents of a message that a replica's state machine received.
    pub(crate) fn on_received(
        &mut self,
        group: GroupId,
        node: u32,
        took: &AcceptedMessage,
    ) -> Result<(), String> {
        let (from, number, node) = (took.from, took.number, node + 1);
        if number != took.before + 1 {
            let before = took.before;
            return Err(format!(
                "group {group}: node {node} takes {number} of group {from} after {before}"
            ));
        }
        let channel = self.channels.entry((from, group)).or_default();
        channel.taken = channel.taken.max(number);
        let written = channel.written.get(number as usize - 1);
        if written.map(Vec::as_slice) != Some(&took.bytes[..]) {
            return Err(format!(
                "group {group}: node {node} takes {number} of group {from}, which wrote another"
            ));
        }
        Ok(())
    }

    /// Checks that a received probe matches one that was sent.
    pub(crate) fn on_probe(
        &mut self,
        to: GroupId,
        from: GroupId,
        bytes: &[u8],
    ) -> Result<(), String> {
        self.probed += 1;
        match self.probes.contains(&(from, to, bytes.to_vec())) {
            true => Ok(()),
            false => Err(format!("group {to} got a probe of group {from} that was not sent")),
        }
    }

    /// True if every cross-shard message was received by its destination and then discarded by its
    /// sender.
    pub(crate) fn is_delivered(&self) -> bool {
        let all = |channel: &Channel| channel.written.len() as u64;
        self.channels
            .values()
            .all(|channel| channel.taken == all(channel) && channel.forgotten == all(channel))
    }

    /// Describes the progress between each pair of shards, for a failure report.
    pub(crate) fn undelivered(&self) -> String {
        let channels = self.channels.iter().map(|((from, to), channel)| {
            let Channel { written, taken, forgotten, .. } = channel;
            let written = written.len();
            format!("\n  messages of {from} for {to}: {written} written, {taken} taken, {forgotten} forgotten")
        });
        channels.collect()
    }

    /// The number of messages that were sent.
    pub(crate) fn written(&self) -> u64 {
        self.channels.values().map(|channel| channel.written.len() as u64).sum()
    }
}
