//! Plain queues: durable, in one shard, with at-least-once delivery.

use crate::locks::LockGuard;
use crate::runtime::call::{Guard, Op, OwnedReply};
use crate::runtime::clock::millis;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::pending::Pending;
use crate::runtime::text::out_of_range;
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;
use wire::limits::{LEASE_MS_MAX, WAIT_MS_MAX};
use wire::message::{QueueAck, QueueNack, QueuePop, QueuePush};
use wire::text::Readable;
use wire::{Call, Code};

/// The default priority of a message. Priority 0 is delivered first and 255 last.
pub const PRIORITY: u8 = 128;

/// A handle to a plain queue, which is durable and delivers each message at least once. Created by
/// [`Client::queue`](crate::Client::queue).
#[derive(Clone)]
pub struct Queue {
    handle: Arc<Handle>,
    name: Vec<u8>,
    priority: u8,
    guard: Option<Guard>,
}

impl Queue {
    pub(crate) fn new(handle: Arc<Handle>, name: Vec<u8>) -> Queue {
        Queue { handle, name, priority: PRIORITY, guard: None }
    }

    /// Sets the priority of this handle's pushes: 0 is delivered first and 255 last. The default
    /// is 128.
    #[must_use]
    pub fn priority(mut self, priority: u8) -> Queue {
        self.priority = priority;
        self
    }

    /// Makes this handle's pushes, acks and nacks conditional on `guard` still holding its lock
    /// exclusively. The cluster checks this when it applies them, and refuses them with the code
    /// `GuardStale` otherwise. The lock and the queue must have the same `{tag}`.
    #[must_use]
    pub fn under(mut self, guard: &LockGuard) -> Queue {
        self.guard = Some(guard.guard());
        self
    }

    /// Appends a message, and returns its id. On success the message is on disk at a majority of
    /// replicas, and is stored once however often the client retried.
    ///
    /// Messages of equal priority are delivered in push order if each push completes before the
    /// next starts. Concurrent pushes may be reordered by a retry.
    pub fn push(&self, payload: impl Into<Vec<u8>>) -> Pending<u64> {
        let op = self.push_op(&payload.into());
        self.handle.call(op, Duration::ZERO, None, |_, outcome| match outcome?.reply {
            OwnedReply::Token(id) => Ok(id),
            _ => unreachable!("a push is answered with a token"),
        })
    }

    /// Encodes a push.
    pub(crate) fn push_op(&self, payload: &[u8]) -> Op {
        let push =
            QueuePush { call: Call::NONE, priority: self.priority, name: &self.name, payload };
        Op::new(push).guarded(self.guard.as_ref())
    }

    /// Encodes an ack.
    fn ack_op(&self, id: u64, delivery: u32) -> Op {
        let op = Op::new(QueueAck { call: Call::NONE, id, delivery, name: &self.name });
        op.guarded(self.guard.as_ref())
    }

    /// Receives the first ready message, waiting up to `wait` for one. Returns `None` if there is
    /// none.
    ///
    /// The message is hidden from other consumers for the visibility timeout `visibility`, at most
    /// 12 hours. It is delivered again if it is not acknowledged in that time, or if the client's
    /// session ends. If the pending call is dropped, the message is returned to the queue as soon
    /// as it arrives.
    pub fn pop(&self, visibility: Duration, wait: Duration) -> Pending<Option<Message>> {
        let wait_ms = millis(wait);
        let visibility_ms = millis(visibility);
        let subject = || format!("pop from queue \"{}\"", self.name.readable());
        if wait_ms > WAIT_MS_MAX {
            let what = out_of_range("the wait", 0, WAIT_MS_MAX, wait);
            return Pending::failed(Error::Invalid { subject: subject(), what });
        }
        if visibility_ms == 0 || visibility_ms > LEASE_MS_MAX {
            let what = out_of_range("the visibility timeout", 1, LEASE_MS_MAX, visibility);
            return Pending::failed(Error::Invalid { subject: subject(), what });
        }

        let name = self.name.clone();
        let guard = self.guard.clone();
        let op = Op::new(QueuePop { call: Call::NONE, wait_ms, visibility_ms, name: &name });
        self.handle.call(op, wait, None, move |handle, outcome| {
            let answer = match outcome {
                Ok(answer) => answer,
                Err(Error::Refused { code: Code::QueueEmpty, .. }) => return Ok(None),
                Err(error) => return Err(error),
            };
            let OwnedReply::Delivery { id, delivery, priority, payload } = answer.reply else {
                unreachable!("a pop is answered with a delivery")
            };

            let queue = Queue { handle, name, priority, guard };
            Ok(Some(Message { queue, id, delivery, priority, payload }))
        })
    }

    /// Acknowledges a delivery by its message id and delivery number, which removes the message
    /// permanently.
    ///
    /// After [`Error::OutcomeUnknown`], or if the pending call is dropped, the client keeps
    /// retrying for as long as its session lasts. The same applies to [`Queue::nack`].
    pub fn ack(&self, id: u64, delivery: u32) -> Pending<()> {
        let op = self.ack_op(id, delivery);
        self.handle.call(op, Duration::ZERO, None, |_, outcome| outcome.map(|_| ()))
    }

    /// Negatively acknowledges a delivery by its message id and delivery number. The message is
    /// ready again after `delay`.
    pub fn nack(&self, id: u64, delivery: u32, delay: Duration) -> Pending<()> {
        let delay_ms = millis(delay);
        if delay_ms > LEASE_MS_MAX {
            let subject = format!("nack in queue \"{}\"", self.name.readable());
            let what = out_of_range("the delay", 0, LEASE_MS_MAX, delay);
            return Pending::failed(Error::Invalid { subject, what });
        }

        let call = Call::NONE;
        let op = Op::new(QueueNack { call, id, delivery, delay_ms, name: &self.name });
        let op = op.guarded(self.guard.as_ref());
        self.handle.call(op, Duration::ZERO, None, |_, outcome| outcome.map(|_| ()))
    }
}

/// A message received from a plain queue. It is hidden from other consumers until its visibility
/// timeout expires.
///
/// Dropping it has no effect: the message is delivered again after the timeout.
#[derive(Clone)]
pub struct Message {
    queue: Queue,
    /// The message's id, which is the same in every delivery.
    pub id: u64,
    /// The delivery number: the count of deliveries, including this one.
    pub delivery: u32,
    /// The priority; 0 is delivered first.
    pub priority: u8,
    /// The payload.
    pub payload: Bytes,
}

impl Message {
    /// Encodes the message's ack.
    pub(crate) fn ack_op(&self) -> Op {
        self.queue.ack_op(self.id, self.delivery)
    }

    /// Acknowledges the message, which removes it permanently.
    pub fn ack(self) -> Pending<()> {
        self.queue.ack(self.id, self.delivery)
    }

    /// Negatively acknowledges the message. It is ready again after `delay`.
    pub fn nack(self, delay: Duration) -> Pending<()> {
        self.queue.nack(self.id, self.delivery, delay)
    }
}

impl std::fmt::Debug for Message {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Message")
            .field("id", &self.id)
            .field("delivery", &self.delivery)
            .field("priority", &self.priority)
            .field("payload", &self.payload.escape_ascii().to_string())
            .finish()
    }
}
