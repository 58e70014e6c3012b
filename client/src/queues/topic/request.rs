//! Request and reply, built from three headers, a plain queue per reply, and a TTL in both
//! directions.

use super::{ConsumerOptions, NewMessage, Outgoing, Received, Topic, partly};
use crate::runtime::clock::Moment;
use crate::runtime::operation::Operation;
use std::sync::Arc;
use std::time::Duration;

/// The header that names a request's reply queue.
pub const REPLY_TO: &str = "reply-to";
/// The header whose value matches a reply to its request.
pub const CORRELATION: &str = "correlation-id";
/// The header with a request's timeout, in milliseconds from when it was sent.
pub const DEADLINE: &str = "deadline-ms";

/// Where replies go, and nowhere else: a request does not make its consumer push to any queue.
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
        let correlation = format!("{:016x}{:016x}", self.handle.draw(), self.handle.draw());
        let (name, within) =
            (format!("{REPLIES}{correlation}"), within.max(Duration::from_millis(1)));
        let request = request.into().ttl(within).header(DEADLINE, within.as_millis().to_string());
        let sent = self.send(request.header(REPLY_TO, &name).header(CORRELATION, correlation));
        let subject = self.subject("request of queue");
        let (replies, until) = (self.plain(name.as_bytes()), Moment::now() + within);
        Operation::new(async move {
            sent.await?;
            let reply = replies.pop(ConsumerOptions::DEFAULT, until.since(Moment::now())).await;
            let reply = reply.map_err(|error| partly(subject, "the request was sent", &error))?;
            // Should the acknowledgement fail, the reply's time to live removes it.
            Ok(reply.inspect(|reply| drop(reply.ack())).map(|reply| reply.letter))
        })
    }

    fn plain(&self, name: &[u8]) -> Topic {
        let queue = Topic::new(Arc::clone(&self.handle), name).without_creating();
        queue.memory().known = Some(super::policy::Known::PLAIN);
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
        let (request, reply) = (self.clone(), reply.into());
        Operation::new(async move {
            let to = request.header(REPLY_TO).filter(|to| to.starts_with(REPLIES.as_bytes()));
            let said = (to, request.header(CORRELATION), request.time_left());
            let (Some(to), Some(correlation), Some(left)) = said else {
                return Err(request.topic.invalid(
                    "reply in queue",
                    "the message is not a request, or its reply-to queue is outside replies/. Acknowledge it without a reply",
                ));
            };
            if !left.is_zero() {
                request
                    .topic
                    .plain(to)
                    .send(reply.header(CORRELATION, correlation).ttl(left))
                    .await?;
            }
            request.ack().await
        })
    }
}
