//! The leader's relay of cross-shard messages, from one shard's replicated outbox into another
//! shard's log.
//!
//! # How it works
//!
//! 1. The sending shard's leader sends the oldest messages of its outbox ([`Mail`]) to the
//!    receiving shard's leader. It sends them again every [`RESEND_INTERVAL`] until they are
//!    acknowledged.
//! 2. The receiving leader proposes them as an entry of its own log. Once that entry is applied, it
//!    acknowledges the highest message sequence number that it has accepted ([`MailTaken`]).
//! 3. The sending leader proposes an entry that removes the acknowledged messages. The next batch
//!    can then be sent.
//!
//! Any of these steps may be lost, duplicated or delayed, and either leader may change between any
//! two steps. Exactly-once delivery rests on the two state machines alone (`machine/outbox`); the
//! state here lasts for one term.
//!
//! Topic control messages (create, grow, delete) are added to the outbox by a separate log entry,
//! which the leader proposes when such a message is due.
//!
//! # Invariants
//!
//! - Only applied messages are sent, and only applied messages are acknowledged.
//! - One batch per receiving shard is in flight at a time.
//! - Nothing is sent while the feature level is below
//!   [`Level::OUTBOX`](crate::level::Level::OUTBOX), so an older build never receives a cross-shard
//!   message.
//! - Topic control messages are not accepted below the level that introduced them, where they would
//!   have no effect.

use super::base::Context;
use crate::entry::kind;
use crate::ids::{GroupId, Index};
use crate::limits::{OUTBOX_BATCH_BYTES_MAX, OUTBOX_BATCH_MAX, OUTBOX_MESSAGE_BYTES_MAX};
use crate::machine::control_message_level;
use crate::shard::replica::state::State;
use crate::shard::step::Step;
use crate::time::{Duration, Elapsed, Time};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader, u32_bytes};
use wire::peer::{Mail, MailTaken};
use wire::queues::Row;

/// The interval at which unacknowledged messages are sent again.
const RESEND_INTERVAL: Duration = Duration::from_millis(100);
/// The delay before a retry, after a send or a proposal found no room in the current loop
/// iteration.
const NO_ROOM_RETRY: Duration = Duration::from_millis(5);

/// The leader's progress in sending and accepting cross-shard messages. The messages are in the
/// state machine.
#[derive(Default)]
pub struct Outbox {
    /// For each receiving shard: the last batch that was sent to it.
    sent: BTreeMap<GroupId, SentBatch>,
    /// For each sending shard: the log index of the proposed entry that accepts its messages. At
    /// most one such entry per shard is in flight.
    accepting: BTreeMap<GroupId, Index>,
    /// For each receiving shard: the log index of the last entry proposed to remove acknowledged
    /// messages. At most one such entry per shard is in flight.
    removing: BTreeMap<GroupId, Index>,
    /// The shards that resent messages which were already accepted. Each is sent another
    /// acknowledgement.
    to_acknowledge: Vec<GroupId>,
    /// The log index of the latest proposal that adds topic control messages (create, grow, delete)
    /// to the outbox. At most one such proposal is in flight.
    topics_proposed: Option<Index>,
    /// The time at which topic control messages are next due to be written to the outbox.
    topics_due_at: Option<Time>,
}

/// A batch of messages that has not been removed from the outbox yet.
struct SentBatch {
    /// The sequence number of the batch's first message.
    first: u64,
    resend_at: Time,
}

impl Outbox {
    /// The next time at which the topics' control messages must be written to the outbox, or a
    /// batch must be resent.
    #[inline]
    pub fn wake_at(&self) -> Time {
        // Skip the scan in the usual case, in which no batch is in flight.
        let again = if self.sent.is_empty() { Time::MAX } else { self.next_resend() };
        self.topics_due_at.map_or(again, |at| at.min(again))
    }

    #[cold]
    fn next_resend(&self) -> Time {
        self.sent.values().map(|batch| batch.resend_at).min().unwrap_or(Time::MAX)
    }

    /// Acknowledges the messages that this shard has accepted from other shards, and sends the
    /// messages in its own outbox. When due, also proposes the entry that adds topic control
    /// messages (create, grow, delete) to the outbox.
    #[inline]
    pub fn relay(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        let Outbox { sent, accepting, to_acknowledge, .. } = &*self;
        // Skip the relay in the usual case, in which there are no cross-shard messages.
        let idle = accepting.is_empty() && to_acknowledge.is_empty() && sent.is_empty();
        if !idle || cx.replica.state.has_outbox_messages() {
            self.relay_messages(cx, step);
        }

        self.topics_due_at = match cx.replica.state.topics_due() {
            Some(due) => self.propose_topics(cx, step, due),
            None => None,
        };
    }

    /// Once `due` has passed, proposes the entry that writes the topics' control messages to the
    /// outbox. Returns when to check again.
    #[cold]
    fn propose_topics(
        &mut self,
        cx: &mut Context<'_>,
        step: &mut Step<'_>,
        due: Elapsed,
    ) -> Option<Time> {
        if self.topics_proposed > Some(cx.replica.applied) {
            return None;
        }
        if cx.replica.raft.clock(step.now) < due {
            return Some(cx.replica.raft.clock_moment(due));
        }

        self.topics_proposed =
            cx.propose_own(step, kind::TOPICS, &u32_bytes(step.shared.bootstrap_shards));
        // After a proposal, wake at once so that the next loop iteration flushes it. If the
        // proposal failed, retry shortly.
        Some(if self.topics_proposed.is_some() { step.now } else { step.now + NO_ROOM_RETRY })
    }

    #[cold]
    fn relay_messages(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        if !self.accepting.is_empty() || !self.to_acknowledge.is_empty() {
            self.acknowledge(cx, step);
        }
        if cx.replica.state.has_outbox_messages() {
            self.send_batches(cx, step);
        } else if !self.sent.is_empty() {
            self.sent.clear();
        }
    }

    /// Acknowledges to each sending shard the highest message number that this shard has applied.
    fn acknowledge(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        // Acknowledge the shards that repeated a batch, and those whose batch has now been applied.
        let mut groups = core::mem::take(&mut self.to_acknowledge);
        let done = self.accepting.iter().filter(|(_, index)| **index <= cx.replica.applied);
        groups.extend(done.map(|(from, _)| *from));
        groups.sort_unstable();
        groups.dedup();

        for from in groups {
            // Take the acknowledged sequence number from the state machine, not from the proposed
            // batch. The state machine accepts fewer messages than were proposed if the shard is
            // paused, or if it must forward them to another shard and has no room for that.
            let upto = cx.replica.state.last_accepted_from(from);
            let taken = MailTaken { by: cx.replica.group.0, upto };
            // Ignore a failure to send: the sender then repeats its batch, which is acknowledged
            // again.
            step.shared.envelopes.put(from, MailTaken::KIND, |b| taken.encode(b));
        }

        let applied = cx.replica.applied;
        self.accepting.retain(|_, index| *index > applied);
    }

    /// Sends the oldest batch to each shard that has messages in the outbox, unless that batch was
    /// sent recently.
    fn send_batches(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>) {
        // Forget the batches that no longer start at the oldest message for their shard.
        let heads = || cx.replica.state.outbox_heads();
        self.sent.retain(|to, batch| heads().any(|head| head == (*to, batch.first)));

        let is_due =
            |to: &GroupId| self.sent.get(to).is_none_or(|batch| step.now >= batch.resend_at);
        let due: Vec<_> = heads().filter(|(to, _)| is_due(to)).collect();

        for (to, first) in due {
            let mut messages = Vec::new();
            for message in cx.replica.state.outbox_for(to).take(OUTBOX_BATCH_MAX) {
                let length = u32::try_from(message.len()).expect("a cross-shard message is short");
                messages.put_u32(length);
                messages.put(message);
                if messages.len() >= OUTBOX_BATCH_BYTES_MAX {
                    break;
                }
            }
            assert!(!messages.is_empty(), "the outbox has a message for this shard");

            // A batch that finds no room is recorded too, so that its retry has a timer.
            let batch = Mail { from: cx.replica.group.0, first, mails: &messages };
            let was_sent = step.shared.envelopes.put(to, Mail::KIND, |b| batch.encode(b));
            let resend_at = step.now + if was_sent { RESEND_INTERVAL } else { NO_ROOM_RETRY };
            self.sent.insert(to, SentBatch { first, resend_at });
        }
    }

    /// Proposes the messages that another shard sent. The sending shard resends any that cannot be
    /// accepted now.
    pub fn on_outbox_batch(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, mail: &Mail<'_>) {
        let from = GroupId(mail.from);

        if !cx.allows_cross_shard() {
            return;
        }

        // A topic control message is early if this shard lacks the feature level for it, or the
        // hash range by which to route the reply. The whole batch then waits for a resend.
        if has_early_control_message(cx, step, mail) {
            return;
        }

        // Drop a batch that is empty, malformed or over a limit.
        let Some(batch_count) = message_count(mail.mails) else { return };

        // If the whole batch was accepted before, only acknowledge it again.
        let last_accepted = cx.replica.state.last_accepted_from(from);
        let next_expected = last_accepted.saturating_add(1);
        let batch_end = mail.first.saturating_add(batch_count);
        if batch_end <= next_expected {
            return self.to_acknowledge.push(from);
        }

        // Messages are accepted in order, and with one entry per sender in flight.
        let is_gap = mail.first > next_expected;
        let proposed_index = self.accepting.get(&from);
        let is_in_flight = proposed_index.is_some_and(|index| *index > cx.replica.applied);
        if is_gap || is_in_flight {
            return;
        }

        // The entry contains the sender, the first message's sequence number, and the messages.
        let mut payload = Vec::new();
        payload.put_u32(mail.from);
        payload.put_u64(mail.first);

        // Accept only as many messages as fit, because a small WAL never has room for a large
        // batch.
        let fits = |bytes| step.has_room(payload.len() + bytes);
        let Some((count, bytes)) = fitting_prefix(mail.mails, fits) else { return };
        payload.put(&mail.mails[..bytes]);
        assert!(count > 0, "an entry takes at least one message");

        let time = cx.replica.raft.clock(step.now);
        let no_principal = 0;
        let proposed = cx.replica.raft.propose(kind::OUTBOX_DELIVER, no_principal, time, &payload);
        if let Ok(index) = proposed {
            step.take_room(payload.len());
            self.accepting.insert(from, index);
        }
    }

    /// Proposes to remove the messages that another shard has acknowledged.
    pub fn on_outbox_ack(&mut self, cx: &mut Context<'_>, step: &mut Step<'_>, taken: &MailTaken) {
        let by = GroupId(taken.by);
        let under_way = self.removing.get(&by).is_some_and(|index| *index > cx.replica.applied);
        let is_new =
            cx.replica.state.outbox_heads().any(|(to, first)| to == by && first <= taken.upto);
        if !cx.allows_cross_shard() || under_way || !is_new {
            return;
        }

        let mut payload = Vec::new();
        payload.put_u32(taken.by);
        payload.put_u64(taken.upto);
        if let Some(index) = cx.propose_own(step, kind::OUTBOX_ACK, &payload) {
            self.removing.insert(by, index);
        }
    }
}

/// True if a batch has a topic control message that this shard cannot accept yet, for one of two
/// reasons:
/// - The feature level is too low for the message.
/// - A split created the sender, and this shard does not know its own hash range yet. It needs the
///   range to route its reply through the shard that owned the name at bootstrap. Without the
///   range, the reply would go straight to the sender, and could be reordered with messages that
///   take the normal route.
fn has_early_control_message(cx: &Context<'_>, step: &Step<'_>, mail: &Mail<'_>) -> bool {
    let levels = <&[u8]>::each(mail.mails).flatten().filter_map(control_message_level);
    let Some(level) = levels.max() else { return false };

    // The shards of the bootstrap are the groups `1..=bootstrap_shards`.
    let is_from_split = mail.from > step.shared.bootstrap_shards;
    let lacks_range = matches!(&cx.replica.state, State::Data(it) if it.range().is_none());
    !cx.replica.has_level(level) || (is_from_split && lacks_range)
}

/// The number of messages in a batch. `None` if the batch is empty, malformed or over a limit.
fn message_count(messages: &[u8]) -> Option<u64> {
    let any_size = |_| true;
    fitting_prefix(messages, any_size).map(|(count, _)| count)
}

/// The count and size in bytes of the longest prefix of `messages` whose size `fits` accepts.
/// `None` if no message fits, or if the batch is malformed or over a limit.
fn fitting_prefix(messages: &[u8], fits: impl Fn(usize) -> bool) -> Option<(u64, usize)> {
    let mut rest = Reader::new(messages);
    let mut count = 0;
    let mut longest = None;

    while !rest.is_empty() {
        let length = rest.u32().ok()? as usize;
        rest.take(length).ok()?;
        count += 1;
        if length > OUTBOX_MESSAGE_BYTES_MAX || count > OUTBOX_BATCH_MAX as u64 {
            return None;
        }

        let bytes = messages.len() - rest.rest().len();
        if fits(bytes) {
            longest = Some((count, bytes));
        }
    }
    longest
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(messages: &[&[u8]]) -> Vec<u8> {
        let mut batch = Vec::new();
        for mail in messages {
            batch.put_u32(mail.len() as u32);
            batch.put(mail);
        }
        batch
    }

    #[test]
    fn the_longest_prefix_of_a_batch_that_fits_is_accepted() {
        let messages = batch(&[b"one", b"three", b"five"]);
        assert_eq!(fitting_prefix(&messages, |_| true), Some((3, messages.len())));
        assert_eq!(fitting_prefix(&messages, |bytes| bytes < messages.len()), Some((2, 16)));
        assert_eq!(fitting_prefix(&messages, |bytes| bytes < 16), Some((1, 7)));
        assert_eq!(fitting_prefix(&messages, |_| false), None);
    }

    #[test]
    fn truncated_or_oversized_batches_are_rejected() {
        let messages = batch(&[b"one", b"two"]);
        assert_eq!(fitting_prefix(&messages[..messages.len() - 1], |_| true), None);
        assert_eq!(fitting_prefix(&batch(&[&[0; OUTBOX_MESSAGE_BYTES_MAX + 1]]), |_| true), None);
        assert_eq!(fitting_prefix(&batch(&[&b"mail"[..]; OUTBOX_BATCH_MAX + 1]), |_| true), None);
        assert_eq!(fitting_prefix(&[], |_| true), None);
    }
}
