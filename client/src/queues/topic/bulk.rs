//! Sends of any size, as a series of sends that are each within the protocol's limits.

use super::send::SEND;
use super::{Outgoing, Sent, Topic};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use crate::runtime::pipeline::{is_timeout, not_sent};
use wire::limits::{SEND_MESSAGES_MAX, VALUE_BYTES_MAX};
use wire::queues::Row;
use wire::text::Readable;

impl Topic {
    /// Like [`Topic::send_all`], but for any number of messages. Returns one result per message, in
    /// order. If the operation as a whole fails, for example because a message is invalid, nothing
    /// was sent.
    ///
    /// The messages go out in batches of up to 1,000 or 1 MiB, each to all of its partitions at
    /// once. A batch starts when the previous one has ended, so messages of the same group keep
    /// their order. Messages without a key go to another partition with each batch.
    ///
    /// The client's deadline applies to each request. Once a request has timed out, later batches
    /// are not sent, and their messages fail with [`Error::Deadline`].
    pub fn send_many<M: Into<Outgoing>>(
        &self,
        messages: impl IntoIterator<Item = M>,
    ) -> Operation<Vec<Result<Sent, Error>>> {
        let messages: Vec<Outgoing> = messages.into_iter().map(Into::into).collect();
        let operation = self.operation(|topic| async move {
            let begun = Moment::now();
            let total = messages.len();
            let mut results = Vec::new();
            for batch in topic.batches(messages)? {
                let first = results.len();
                let count = batch.len();
                let sent = topic.send_all(batch).await;
                results.extend(sent.unwrap_or_else(|error| vec![Err(error); count]));

                // After a timeout, fail the messages of all later batches without sending them.
                let mut errors = results[first..].iter().filter_map(|it| it.as_ref().err());
                if let Some(cause) = errors.find(|error| is_timeout(error)) {
                    let subject = format!("{SEND} \"{}\"", topic.name().readable());
                    results.resize(total, Err(not_sent(subject, begun, cause)));
                    break;
                }
            }
            Ok(results)
        });
        operation.start_now()
    }

    /// Validates the messages, and divides them into the largest batches that `send_all` accepts.
    fn batches(&self, messages: Vec<Outgoing>) -> Result<Vec<Vec<Outgoing>>, Error> {
        let mut batches = Vec::<Vec<_>>::new();
        let mut last_batch_bytes = 0;
        let mut encoded = Vec::new();
        for (index, message) in messages.into_iter().enumerate() {
            if let Some(why) = message.validation_error() {
                return Err(self.invalid(SEND, format!("at index {index}, {why}")));
            }

            encoded.clear();
            message.draft().write(&mut encoded);

            // Add the message to the last batch if it fits, and start a new batch otherwise.
            let fits = last_batch_bytes + encoded.len() <= VALUE_BYTES_MAX;
            match batches.last_mut() {
                Some(batch) if fits && batch.len() < SEND_MESSAGES_MAX => {
                    last_batch_bytes += encoded.len();
                    batch.push(message);
                }
                _ => {
                    last_batch_bytes = encoded.len();
                    batches.push(vec![message]);
                }
            }
        }
        Ok(batches)
    }
}
