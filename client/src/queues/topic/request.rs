//! The request-reply pattern on top of topics.
//!
//! A request is a message whose headers give its reply queue, correlation id and timeout. Each
//! request has its own plain queue for the reply. Requests and replies both have a TTL, so unread
//! ones expire.

use super::{ConsumerOptions, NewMessage, Outgoing, Received, Topic, partial_failure};
use crate::runtime::background::Promise;
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::grants::{Grants, RESERVED};
use crate::runtime::operation::Operation;
use crate::runtime::trace;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;
use wire::auth::Verb;

/// The header that names a request's reply queue.
pub const REPLY_TO: &str = "reply-to";
/// The name of the message header that links a reply to its request.
pub const CORRELATION: &str = "correlation-id";
/// The name of the message header that carries a request's timeout, in milliseconds from the time
/// the request was sent.
pub const DEADLINE: &str = "deadline-ms";

/// The namespace of reply queues.
const REPLIES: &str = "replies/";

impl Topic {
    /// Sends a request and returns its first reply, or `None` if none arrives within the timeout. A
    /// request without a reply may still have been processed, but it is not delivered after the
    /// timeout.
    pub fn request(
        &self,
        request: impl Into<Outgoing>,
        within: Duration,
    ) -> Operation<Option<NewMessage>> {
        let correlation = format!("{:016x}{:016x}", self.handle.random(), self.handle.random());
        let request: Outgoing = request.into();
        let topic = self.clone();
        let trace_id = trace::current();

        // Choosing the reply queue may have to wait for the client's permissions. Do that in the
        // background, so that the request is sent even if the caller is not polling.
        start_in_background(async move {
            let reply_queue = topic.reply_queue(&correlation).await?;
            let send = || topic.send_request(request, &reply_queue, correlation, within);
            let awaiting_reply = trace::traced(trace_id, send);
            Ok(awaiting_reply)
        })
    }

    /// Chooses the name of a reply queue from which this client may pop. It uses the first
    /// namespace that the client's permissions allow:
    ///
    /// - The shared `replies/`.
    /// - `TOPIC/.tercet/replies/`, which every responder's permissions cover.
    /// - `PREFIX.tercet/replies/`, under this client's own prefix.
    async fn reply_queue(&self, correlation: &str) -> Result<Vec<u8>, Error> {
        let shared = format!("{REPLIES}{correlation}").into_bytes();
        let grants = Grants::of(&self.handle, &shared).await?;
        if grants.allow(&[Verb::QueuePop], &shared) {
            return Ok(shared);
        }

        let of_topic = [self.name(), b"/".as_slice(), RESERVED, shared.as_slice()].concat();
        if wire::name::is_valid(&of_topic) && grants.allow(&[Verb::QueuePop], &of_topic) {
            return Ok(of_topic);
        }

        let remedy = "Grant it queue:pop on the topic's name followed by /.tercet/replies/";
        grants.private_name(&[Verb::QueuePop], &shared, remedy)
    }

    /// Starts to send a request at once. The returned operation waits for the reply in the queue
    /// `name`.
    fn send_request(
        &self,
        request: Outgoing,
        name: &[u8],
        correlation: String,
        within: Duration,
    ) -> Operation<Option<NewMessage>> {
        // The request expires with its timeout. Use at least 1 ms, because a TTL of 0 means none.
        let within = within.max(Duration::from_millis(1));
        let request = request.ttl(within).header(DEADLINE, within.as_millis().to_string());
        let sent = self.send(request.header(REPLY_TO, name).header(CORRELATION, correlation));

        let subject = self.subject("request of queue");
        let replies = self.plain(name);
        let until = Moment::now() + within;
        Operation::new(async move {
            sent.await?;
            let reply = replies.pop(ConsumerOptions::DEFAULT, until.since(Moment::now())).await;
            let reply =
                reply.map_err(|error| partial_failure(subject, "the request was sent", &error))?;

            // Do not wait for the acknowledgement. If it fails, the reply is removed when its TTL
            // expires.
            if let Some(reply) = &reply {
                drop(reply.ack());
            }
            Ok(reply.map(|reply| reply.message))
        })
    }

    fn plain(&self, name: &[u8]) -> Topic {
        let queue = Topic::new(Arc::clone(&self.handle), name).without_creating();
        queue.cache().known = Some(super::policy::KnownPolicy::PLAIN);
        queue
    }
}

impl NewMessage {
    /// Returns how much of a request's timeout remained when it was delivered, or `None` if the
    /// message is not a request.
    pub fn time_left(&self) -> Option<Duration> {
        let deadline_ms = std::str::from_utf8(self.header(DEADLINE)?).ok()?.parse().ok()?;
        Some(Duration::from_millis(deadline_ms).saturating_sub(self.age))
    }
}

impl Received {
    /// Sends a reply to a request, then acknowledges the request. An unread reply expires. If the
    /// acknowledgement fails, the reply has still been sent.
    pub fn reply(&self, reply: impl Into<Outgoing>) -> Operation<()> {
        let request = self.clone();
        let reply: Outgoing = reply.into();

        Operation::new(async move {
            let not_a_request = || {
                let what = "the message is not a request, or its reply-to queue is under neither replies/ nor PREFIX.tercet/replies/. Acknowledge it without a reply";
                request.topic.invalid("reply in queue", what)
            };
            let to = request.header(REPLY_TO).filter(|to| is_reply_queue(to));
            let to = to.ok_or_else(not_a_request)?;
            let correlation = request.header(CORRELATION).ok_or_else(not_a_request)?;
            let left = request.time_left().ok_or_else(not_a_request)?;

            // Send no reply once the requester has stopped waiting.
            if !left.is_zero() {
                let reply = reply.header(CORRELATION, correlation).ttl(left);
                request.topic.plain(to).send(reply).await?;
            }
            request.ack().await
        })
    }
}

/// Runs `start` in the background, whether or not the caller polls. The returned operation waits
/// for `start`, and then for the operation that `start` has produced.
fn start_in_background<T: Send + 'static>(
    start: impl Future<Output = Result<Operation<T>, Error>> + Send + 'static,
) -> Operation<T> {
    // A promise clones its result, but an operation cannot be cloned. Hand it over in a slot.
    let promised_slot = Promise::of(async move {
        let operation = start.await?;
        Ok::<_, Error>(Arc::new(Mutex::new(Some(operation))))
    });

    Operation::new(async move {
        let slot = promised_slot.get().await?;
        let operation = slot.lock().unwrap_or_else(PoisonError::into_inner).take();
        operation.expect("only this operation takes it").await
    })
}

/// Returns whether a name is reserved for replies. A request must not make its consumer push to any
/// other queue.
fn is_reply_queue(name: &[u8]) -> bool {
    let private = [RESERVED, REPLIES.as_bytes()].concat();
    name.starts_with(REPLIES.as_bytes()) || name.windows(private.len()).any(|it| it == private)
}

#[cfg(test)]
mod tests {
    use super::is_reply_queue;

    #[test]
    fn only_reserved_names_are_reply_queues() {
        for name in ["replies/1", "shop/.tercet/replies/1", "shop-.tercet/replies/1"] {
            assert!(is_reply_queue(name.as_bytes()), "{name}");
        }
        for name in ["", "payments", "shop/replies/1", "shop/.tercet/fill/1"] {
            assert!(!is_reply_queue(name.as_bytes()), "{name}");
        }
    }
}
