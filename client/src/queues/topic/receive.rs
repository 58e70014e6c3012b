//! A single receive request to one partition. Consumers and pops are both built on it.

use super::{AckKind, ConsumerOptions, NewMessage, Page, Received, SubQueue, Topic};
use crate::limits::TAKE_TIMEOUT;
use crate::runtime::call::Op;
use crate::runtime::clock::{Moment, millis};
use crate::runtime::error::Error;
use crate::runtime::pending::Pending;
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;
use wire::limits::{LEASE_MS_MAX, RECEIVE_MESSAGES_MAX};
use wire::message::QueueReceive;
use wire::{Call, Code};

/// The application's request for messages: how many it wants at most, and until when it waits.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    pub most: usize,
    pub until: Moment,
}

/// The messages of one receive reply. When it is dropped, the messages not yet handed to the
/// application are given back to the queue.
pub(super) struct Deliveries {
    pub messages: VecDeque<Received>,
    /// The time at which half of the messages' visibility timeout has passed.
    pub fresh_until: Moment,
}

impl Topic {
    pub(super) fn validate_receive(
        &self,
        options: &ConsumerOptions,
        most: usize,
    ) -> Result<(), Error> {
        let what = match millis(options.visibility) {
            _ if most == 0 => "request at least 1 message",
            _ if options.side == SubQueue::Kept => {
                "retained messages cannot be consumed. Read them with a replay"
            }
            1..=LEASE_MS_MAX => return Ok(()),
            _ => "the visibility timeout must be 1 ms to 12 hours",
        };
        Err(self.invalid("receive from queue", what))
    }

    /// Whether a later receive may succeed after this error.
    pub(super) fn is_transient(&self, error: &Error) -> bool {
        match error {
            Error::SessionLost { .. } => !self.handle.is_proxied(),
            Error::Refused { code: Code::QueueMemory, .. } => true,
            _ => error.is_transient(),
        }
    }

    /// Receives up to `most` messages from a partition.
    ///
    /// A prefetch never returns a *suspect*: a message that may have
    /// crashed an earlier consumer, and so must be delivered alone.
    ///
    /// An empty partition gives the error `QueueEmpty`. A successful reply without messages means
    /// that a message is ready but was withheld, because it is a suspect or `most` is 0. To get it,
    /// call this again without `is_prefetch`, and with `most` above 0.
    pub(super) fn receive(
        &self,
        partition: u32,
        options: &ConsumerOptions,
        most: usize,
        is_prefetch: bool,
        wait: Duration,
    ) -> Pending<Deliveries> {
        let ConsumerOptions { visibility, fill, overflow, side, .. } = *options;
        let topic = self.clone();
        let op = Op::new(QueueReceive {
            call: Call::NONE,
            wait_ms: millis(wait),
            visibility_ms: millis(visibility),
            most: most.min(RECEIVE_MESSAGES_MAX as usize) as u32,
            side,
            fill,
            ahead: is_prefetch.into(),
            overflow: overflow.into(),
            name: &topic.partition(partition),
        });

        self.handle.call(op, wait, None, move |_, outcome| {
            let answer = outcome?;
            // Like a lock, the messages are granted to the session, which holds them under its
            // lease.
            let grant = answer.grant.as_ref().expect("a grant has a session lease");
            let received_at = grant.received_at;
            let session_lease = Arc::clone(&grant.session_lease);
            let decoded = NewMessage::all_of(&Page::of(answer), partition)?;

            // Messages that the application has not taken by this time are given back, because too
            // little of their visibility timeout is left.
            let fresh_until = received_at + fresh_for(&decoded, visibility, is_prefetch);

            let messages = decoded.into_iter().map(|message| Received {
                topic: topic.clone(),
                message,
                session_lease: Arc::clone(&session_lease),
            });
            Ok(Deliveries { messages: messages.collect(), fresh_until })
        })
    }
}

/// Returns how long after their arrival `messages` may be handed to the application, before they
/// are given back. That is normally half of their remaining visibility timeout. `visibility` is the
/// timeout that was requested.
fn fresh_for(messages: &[NewMessage], visibility: Duration, is_prefetch: bool) -> Duration {
    // With a very short visibility timeout, the application would never get a message.
    if !is_prefetch && visibility < TAKE_TIMEOUT {
        return TAKE_TIMEOUT / 2;
    }

    // Use the remaining timeout that the reply reports, not the requested one. If the call was
    // retried, the timeout may have been running since an earlier attempt.
    let remaining = messages.iter().map(|message| message.due).min().unwrap_or(visibility);
    remaining / 2
}

impl Deliveries {
    pub fn is_fresh(&self, now: Moment) -> bool {
        now < self.fresh_until
            && self.messages.front().is_none_or(|it| it.session_lease.lost(now).is_none())
    }
}

impl Drop for Deliveries {
    fn drop(&mut self) {
        if !self.messages.is_empty() {
            drop(Received::ack_all_with(self.messages.make_contiguous(), AckKind::GiveBack));
        }
    }
}
