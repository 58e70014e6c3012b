//! Messages as they are read or received, and the acks and nacks that end a delivery.

use super::{Failure, MessageState, Page, Topic};
use crate::runtime::call::Op;
use crate::runtime::call::session::SharedLease;
use crate::runtime::clock::{Moment, millis};
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;
use wire::limits::{LEASE_MS_MAX, RECEIVE_MESSAGES_MAX};
use wire::message::{QueueAck, QueueSettle};
use wire::queues::{Envelope, Header, Receipt, Row, Settlement};
use wire::{Call, Code};

const ACK_OR_NACK: &str = "ack or nack in queue";

/// The id of a message in a topic. Its text form is `PARTITION:ID`, or just `ID` in partition 0.
///
/// ```
/// use client::topic::MessageId;
/// assert_eq!("3:78".parse(), Ok(MessageId { partition: 3, id: 78 }));
/// assert_eq!(MessageId { partition: 0, id: 78 }.to_string(), "78");
/// ```
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct MessageId {
    /// The number of the partition that stores the message.
    pub partition: u32,
    /// The id within the partition.
    pub id: u64,
}

/// A message of a topic, with its state at the time when it was read.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NewMessage {
    /// The message's id in its current sub-queue: live, dead-letter or retained.
    pub id: MessageId,
    /// The id that the message was assigned when it was sent.
    pub first: MessageId,
    /// The number of times that the message was delivered from its current sub-queue.
    pub delivery: u32,
    /// The number of failed deliveries.
    pub failures: u32,
    /// The priority; 0 is delivered first.
    pub priority: u8,
    /// The delivery state.
    pub stage: MessageState,
    /// The time that the message has spent in its current sub-queue, or zero if that is unknown.
    pub age: Duration,
    /// The remaining delay or visibility timeout.
    pub due: Duration,
    /// The message group, which is empty if there is none.
    pub group: Bytes,
    /// The tag, which is empty if there is none.
    pub tag: Bytes,
    /// The headers, as names and values.
    pub headers: Vec<(Bytes, Bytes)>,
    /// The last 8 failures. For a dead letter, the last one is the reason why it was dead-lettered.
    pub history: Vec<Failure>,
    /// The payload.
    pub payload: Bytes,
}

/// A delivered message, which dereferences to a [`NewMessage`]. It is hidden from other consumers
/// until the consumer ends the delivery, its visibility timeout expires, or the client's session
/// ends.
///
/// Dropping it has no effect. An ack, nack or other verdict is still sent if its pending call is
/// dropped.
#[derive(Clone)]
pub struct Received {
    pub(super) topic: Topic,
    pub(super) message: NewMessage,
    pub(super) session_lease: Arc<SharedLease>,
}

/// A consumer's response to a delivery, such as an ack or a nack. Each duration is at most 12
/// hours.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum AckKind {
    /// Acknowledges the message as processed.
    Ack,
    /// Records a failure, and makes the message ready again after the delay.
    Nack(Duration),
    /// Records a failure, and makes the message ready again after the policy's backoff.
    Backoff,
    /// Makes an unprocessed message ready again, without recording a failure.
    GiveBack,
    /// Restarts the visibility timeout with this duration.
    Extend(Duration),
    /// Moves the message to the dead-letter queue immediately. Only topics have a dead-letter
    /// queue; plain queues do not.
    Reject,
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.partition {
            0 => self.id.fmt(f),
            partition => f.pad(&format!("{partition}:{}", self.id)),
        }
    }
}

impl std::str::FromStr for MessageId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<MessageId, Self::Err> {
        let (partition, id) = text.split_once(':').unwrap_or(("0", text));
        Ok(MessageId { partition: partition.parse()?, id: id.parse()? })
    }
}

impl NewMessage {
    /// Returns the value of the first header with this name.
    pub fn header(&self, name: impl AsRef<[u8]>) -> Option<&[u8]> {
        self.headers.iter().find(|(it, _)| it == name.as_ref()).map(|(_, value)| &value[..])
    }

    /// Decodes the messages in a reply from `partition`. They share the reply's bytes.
    pub(super) fn all_of(page: &Page, partition: u32) -> Result<Vec<NewMessage>, Error> {
        let keep = |part: &[u8]| page.bytes.slice_ref(part);
        let header = |Header { name, value }| (keep(name), keep(value));

        let messages = page.rows()?.into_iter().map(|Envelope { label, body }| NewMessage {
            id: MessageId { partition, id: label.id },
            first: MessageId { partition, id: body.first },
            delivery: label.delivery,
            failures: label.failures,
            priority: label.priority,
            stage: label.stage,
            age: Duration::from_micros(label.age_us),
            due: Duration::from_millis(label.due_ms.into()),
            group: keep(body.group),
            tag: keep(label.tag),
            headers: Header::each(body.headers).flatten().map(header).collect(),
            history: Failure::each(label.history).flatten().collect(),
            payload: keep(body.payload),
        });
        Ok(messages.collect())
    }
}

impl std::ops::Deref for Received {
    type Target = NewMessage;

    fn deref(&self) -> &NewMessage {
        &self.message
    }
}

impl fmt::Debug for Received {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message.fmt(f)
    }
}

impl Received {
    /// Returns the id of the session that received the message.
    pub fn session(&self) -> [u8; 16] {
        self.topic.handle.owner().unwrap_or(self.session_lease.session_state.id)
    }

    /// Returns how much longer the session that received this message is certain to last if no
    /// further heartbeat is confirmed. At zero the session may have ended, which returns its
    /// messages to their queues in all shards. Another consumer may then have this message, even if
    /// its visibility timeout has not expired.
    pub fn session_remaining(&self) -> Duration {
        let now = Moment::now();
        if self.session_lease.lost(now).is_some() {
            Duration::ZERO
        } else {
            self.session_lease.until().since(now)
        }
    }

    /// Acknowledges the message as processed.
    pub fn ack(&self) -> Pending<()> {
        self.ack_with(AckKind::Ack)
    }

    /// Records a failure, and makes the message ready again after `delay`.
    pub fn nack(&self, delay: Duration) -> Pending<()> {
        self.ack_with(AckKind::Nack(delay))
    }

    /// Records a failure, and makes the message ready again after the policy's backoff.
    pub fn backoff(&self) -> Pending<()> {
        self.ack_with(AckKind::Backoff)
    }

    /// Makes an unprocessed message ready again, without recording a failure.
    pub fn give_back(&self) -> Pending<()> {
        self.ack_with(AckKind::GiveBack)
    }

    /// Restarts the visibility timeout: the message stays hidden for `visibility` from now.
    pub fn extend(&self, visibility: Duration) -> Pending<()> {
        self.ack_with(AckKind::Extend(visibility))
    }

    /// Moves the message to the dead-letter queue immediately. Only topics have a dead-letter
    /// queue; plain queues do not.
    pub fn reject(&self) -> Pending<()> {
        self.ack_with(AckKind::Reject)
    }

    /// Acks, nacks or otherwise ends or extends the delivery. After the visibility timeout, the
    /// call fails with `StaleDelivery`, or with `MessageUnknown` if the message has been removed or
    /// dead-lettered.
    pub fn ack_with(&self, verdict: AckKind) -> Pending<()> {
        self.topic.ack_with(self.id, self.delivery, verdict)
    }

    /// Like `ack_with` for many messages, batched by partition. Returns one result per message.
    pub fn ack_all_with(
        messages: &[Received],
        verdict: AckKind,
    ) -> Operation<Vec<Result<(), Error>>> {
        // Group the messages' indexes by client handle and partition.
        let mut groups = BTreeMap::<_, Vec<usize>>::new();
        for (index, Received { topic, message, .. }) in messages.iter().enumerate() {
            let queue = (topic.name(), topic.named_subscription(), message.id.partition);
            groups.entry((Arc::as_ptr(&topic.handle), queue)).or_default().push(index);
        }

        // Send all requests now, so that they are sent even if the operation is dropped.
        let chunks = groups.values().flat_map(|it| it.chunks(RECEIVE_MESSAGES_MAX as usize));
        let calls = chunks.map(|indexes| {
            let topic = &messages[indexes[0]].topic;
            let delivery = |index: &usize| (messages[*index].id, messages[*index].delivery);
            let deliveries: Vec<_> = indexes.iter().map(delivery).collect();
            let keep_all_results = Ok;
            (indexes.to_vec(), topic.ack_in_partition(&deliveries, verdict, keep_all_results))
        });
        let calls: Vec<_> = calls.collect();

        // Return the results in the order of `messages`. A failed request fails all of its
        // messages.
        let mut results = vec![Ok(()); messages.len()];
        Operation::new(async move {
            for (indexes, call) in calls {
                let replies = call.await.unwrap_or_else(|error| vec![Err(error); indexes.len()]);
                for (index, result) in indexes.into_iter().zip(replies) {
                    results[index] = result;
                }
            }
            Ok(results)
        })
    }

    /// Encodes the message's ack, for a batch.
    pub(crate) fn ack_op(&self) -> Op {
        let name = &self.topic.partition(self.id.partition);
        Op::new(QueueAck { call: Call::NONE, id: self.id.id, delivery: self.delivery, name })
    }
}

impl Topic {
    /// Like [`Received::ack_with`], but takes the message id and delivery number. The message must
    /// have been delivered to this session.
    pub fn ack_with(&self, id: MessageId, delivery: u32, verdict: AckKind) -> Pending<()> {
        self.ack_in_partition(&[(id, delivery)], verdict, |mut results| results.remove(0))
    }

    /// Acks or nacks deliveries of one partition in one request. Each is a message's id and its
    /// delivery count. `finish` converts their results into the result of the call.
    fn ack_in_partition<T>(
        &self,
        deliveries: &[(MessageId, u32)],
        verdict: AckKind,
        finish: impl FnOnce(Vec<Result<(), Error>>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let topic = self.clone();
        let (MessageId { partition, .. }, _) = deliveries[0];
        let count = deliveries.len();

        let (how, time_ms) = match verdict {
            AckKind::Ack => (Settlement::Ack, 0),
            AckKind::Nack(delay) => (Settlement::Nack, millis(delay)),
            AckKind::Backoff => (Settlement::Backoff, 0),
            AckKind::GiveBack => (Settlement::GiveBack, 0),
            AckKind::Extend(visibility) => (Settlement::Extend, millis(visibility)),
            AckKind::Reject => (Settlement::Reject, 0),
        };
        if time_ms > LEASE_MS_MAX {
            let what = "the delay or visibility timeout must be at most 12 hours";
            return Pending::failed(topic.invalid(ACK_OR_NACK, what));
        }

        let name = &topic.partition(partition);
        let mut receipts = Vec::new();
        for (message, delivery) in deliveries {
            Receipt { id: message.id, number: *delivery }.write(&mut receipts);
        }
        let op = Op::new(QueueSettle { call: Call::NONE, time_ms, how, name, receipts: &receipts });

        self.handle.call(op, Duration::ZERO, None, move |_, outcome| {
            // The reply has a receipt for each delivery. Its number is 0, or the code of a refusal.
            let result_of = |Receipt { number: error_code, .. }| {
                if error_code == 0 {
                    return Ok(());
                }
                let code = error_code.try_into().ok().and_then(Code::from_number);
                Err(topic.refused(ACK_OR_NACK, partition, code.unwrap_or(Code::UnknownKind)))
            };
            let receipts = Page::of(outcome?).exactly::<Receipt>(count)?;
            finish(receipts.into_iter().map(result_of).collect())
        })
    }
}
