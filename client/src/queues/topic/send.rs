//! Sending: each message is routed by its key, and rerouted until a partition accepts it.

use super::policy::KnownPolicy;
use super::{MessageId, Outgoing, Page, SendStatus, Topic, unreadable};
use crate::limits::{BACKOFF_MAX, POLICY_CHANGES_MAX};
use crate::runtime::call::Op;
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::collections::BTreeMap;
use std::time::Duration;
use wire::limits::{SEND_MESSAGES_MAX, VALUE_BYTES_MAX};
use wire::message::{QueueSend, QueueSendKeyed};
use wire::queues::{Draft, Receipt, Row, partition};
use wire::{Call, Code};

pub(super) const SEND: &str = "send to queue";

/// The result of a successful send. The message is on disk at a majority of replicas.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Sent {
    /// The message's id or, for a duplicate or coalesced message, the existing message's id.
    pub id: MessageId,
    /// The send status: `Queued`, `Duplicate` or `Coalesced`.
    pub fate: SendStatus,
}

/// A send in progress.
struct Sending {
    topic: Topic,
    messages: Vec<Outgoing>,
    /// The result of each message, or `None` while no partition has accepted or refused it.
    results: Vec<Option<Result<Sent, Error>>>,
    /// The shared routing key, or `None` if each message is routed by its own key.
    batch: Option<BatchKey>,
    /// The maximum number of messages in one request. It shrinks if the topic has too many
    /// subscriptions for that many.
    request_messages_max: usize,
}

/// The routing key that the ungrouped messages of [`Topic::send_all_once`] share.
struct BatchKey {
    /// The common prefix of the messages' deduplication ids.
    prefix: Vec<u8>,
    /// The routing key, which is the first message's deduplication id. That message therefore goes
    /// to the same partition as if it were sent alone.
    key: Vec<u8>,
}

impl BatchKey {
    /// Returns the key for the messages that have no group, and a deduplication id that starts with
    /// `prefix`. Returns `None` if there are fewer than two, because one needs no shared key.
    fn of(messages: &[Outgoing], prefix: Vec<u8>) -> Option<BatchKey> {
        let drafts = messages.iter().map(Outgoing::draft);
        let mut sharing = drafts.filter(|draft| draft.follows_batch_key(&prefix));
        let first = sharing.next()?;
        let has_second = sharing.next().is_some();
        has_second.then(|| BatchKey { prefix, key: first.dedup.to_vec() })
    }

    /// Returns whether this key, instead of the message's own, selects the message's partition.
    fn routes(&self, message: &Outgoing) -> bool {
        message.draft().follows_batch_key(&self.prefix)
    }
}

/// The indexes of the messages to send to each partition.
type Round = BTreeMap<u32, Vec<usize>>;

/// A topic message in a [`Batch`](crate::Batch), with the partition to which the next attempt sends
/// it.
pub(crate) struct Routed {
    topic: Topic,
    message: Outgoing,
    known: KnownPolicy,
    partition: u32,
}

impl Topic {
    /// Sends a message. Fails with the code `NotUnique` if the message violates its uniqueness
    /// option.
    ///
    /// Concurrent sends may be reordered. To preserve order, wait for each send or use
    /// [`Topic::send_all`].
    pub fn send(&self, message: impl Into<Outgoing>) -> Operation<Sent> {
        let sent = self.send_all([message]);
        Operation::new(async move { sent.await?.pop().expect("each message has a result") })
    }

    /// Sends up to 1,000 messages or 1 MiB. It returns one result per message, because one
    /// partition may accept its messages while another fails. If the call as a whole returns an
    /// error, nothing was sent.
    ///
    /// Messages of the same group keep their order. Messages without a key all go to the same
    /// partition. If the topic has more than 32 subscriptions, a partition may get its messages in
    /// several requests.
    pub fn send_all<M: Into<Outgoing>>(
        &self,
        messages: impl IntoIterator<Item = M>,
    ) -> Operation<Vec<Result<Sent, Error>>> {
        self.send_batch(messages.into_iter().map(Into::into).collect(), None)
    }

    /// Like `send_all`, but idempotent: repeating the call with the same `key` and messages within
    /// the policy's `dedup_ms` queues nothing, and returns the same ids. The key has at most 124
    /// bytes.
    ///
    /// Each message without a deduplication id gets one derived from `key` and the message's
    /// position. From feature level 15 on, messages that have neither a group nor a deduplication
    /// id of their own all go to one partition, and keep their order.
    pub fn send_all_once<M: Into<Outgoing>>(
        &self,
        key: impl Into<Vec<u8>>,
        messages: impl IntoIterator<Item = M>,
    ) -> Operation<Vec<Result<Sent, Error>>> {
        let dedup_prefix = key.into();
        let with_dedup_id = |(position, message): (u32, M)| {
            let message: Outgoing = message.into();
            if message.draft().dedup.is_empty() {
                message.dedup([&dedup_prefix[..], &position.to_be_bytes()].concat())
            } else {
                message
            }
        };
        let messages: Vec<_> = (0..).zip(messages).map(with_dedup_id).collect();

        let batch_key = BatchKey::of(&messages, dedup_prefix);
        self.send_batch(messages, batch_key)
    }

    fn send_batch(
        &self,
        messages: Vec<Outgoing>,
        batch: Option<BatchKey>,
    ) -> Operation<Vec<Result<Sent, Error>>> {
        let operation = self.operation(|topic| async move {
            topic.validate(&messages)?;
            let known = topic.look_up_policy().await?;

            let results = vec![None; messages.len()];
            let request_messages_max = messages.len();
            let mut sending = Sending { topic, messages, results, batch, request_messages_max };
            let stopped = sending.run(known).await.err();

            let results =
                sending.results.into_iter().map(|it| it.or_else(|| stopped.clone().map(Err)));
            Ok(results.map(|it| it.expect("only an error leaves one unsent")).collect())
        });
        operation.start_now()
    }

    fn validate(&self, messages: &[Outgoing]) -> Result<(), Error> {
        self.check_not_subscription(SEND)?;
        if let Some(validation_error) = messages.iter().find_map(Outgoing::validation_error) {
            return Err(self.invalid(SEND, validation_error));
        }

        let count = messages.len();
        if count > SEND_MESSAGES_MAX || (count > 1 && exceeds_bytes_max(messages)) {
            let what = format!(
                "a send has at most {SEND_MESSAGES_MAX} messages and {VALUE_BYTES_MAX} bytes. Split it into several"
            );
            return Err(self.invalid(SEND, what));
        }
        Ok(())
    }

    fn next_rotation(&self) -> u64 {
        let mut cache = self.cache();
        cache.rotation = cache.rotation.wrapping_add(1);
        cache.rotation
    }
}

/// Returns true if the encoded messages are together too large for one request.
fn exceeds_bytes_max(messages: &[Outgoing]) -> bool {
    let mut drafts = Vec::new();
    for message in messages {
        message.draft().write(&mut drafts);
        if drafts.len() > VALUE_BYTES_MAX {
            return true;
        }
    }
    false
}

impl Sending {
    /// Sends the messages until each has a result. If some cannot be placed under the policy
    /// `known`, it refreshes the policy and sends those again.
    async fn run(&mut self, mut known: KnownPolicy) -> Result<(), Error> {
        let rotation = self.topic.next_rotation();
        for attempt in 0..POLICY_CHANGES_MAX {
            // Route each message without a result to its first partition.
            let mut round = Round::new();
            for index in (0..self.messages.len()).filter(|index| self.results[*index].is_none()) {
                round.entry(self.first_partition(index, &known, rotation)).or_default().push(index);
            }

            // Follow the redirects, and collect the partitions whose policy is outdated.
            let mut outdated_partitions = Vec::new();
            while !round.is_empty() {
                round = self.send_round(round, &known, &mut outdated_partitions).await;
            }
            if self.results.iter().all(Option::is_some) {
                return Ok(());
            }

            // Retry at once twice. Then back off, because after a restore the servers may still be
            // creating a partition.
            if attempt > 1 {
                self.topic.handle.sleep(Moment::now() + BACKOFF_MAX).await?;
            }
            known = self.topic.repair_partitions(&outdated_partitions).await?;
        }
        Err(self.topic.refused(SEND, 0, Code::TopicChanged))
    }

    /// Returns the batch's shared routing key, or `None` if the message at index `at` is routed by
    /// its own key.
    fn batch_key_of(&self, at: usize) -> Option<&BatchKey> {
        self.batch.as_ref().filter(|it| it.routes(&self.messages[at]))
    }

    /// The partition that a message is sent to first.
    fn first_partition(&self, at: usize, known: &KnownPolicy, rotation: u64) -> u32 {
        match self.batch_key_of(at) {
            Some(batch) => partition::first(&batch.key, &known.policy),
            None => self.messages[at].first(&known.policy, rotation),
        }
    }

    /// True if the request for the messages at `indexes` had a batch key, and `error` says that the
    /// shard does not support one. That is so below feature level 15.
    fn is_batch_key_refused(&self, indexes: &[usize], error: &Error) -> bool {
        indexes.iter().any(|at| self.batch_key_of(*at).is_some())
            && matches!(error.code(), Some(Code::LevelTooLow | Code::UnknownKind))
    }

    /// True if the `receipts` for the messages at `indexes` report the keyed batch's first message
    /// as a duplicate.
    fn was_batch_sent_before(&self, indexes: &[usize], receipts: &[Receipt]) -> bool {
        let Some(row) = indexes.iter().position(|at| self.batch_key_of(*at).is_some()) else {
            return false;
        };

        let is_first = |draft: Draft<'_>| self.batch.iter().any(|it| it.key == draft.dedup);
        receipts[row].send_status() == Some(SendStatus::Duplicate)
            && is_first(self.messages[indexes[row]].draft())
    }

    /// Sends one request to each partition of `round`, all at once. Returns the next round: the
    /// messages that were redirected or are still unsent.
    ///
    /// A partition with an outdated policy is added to `outdated_partitions` instead. `run` repairs
    /// its policy after the last round, and then sends its messages again.
    async fn send_round(
        &mut self,
        round: Round,
        known: &KnownPolicy,
        outdated_partitions: &mut Vec<u32>,
    ) -> Round {
        // A partition's request has as many of its messages as the limit allows. Copy the limit,
        // because a reply below may lower it.
        let limit_at_send = self.request_messages_max;
        let send = |(partition, indexes): (&u32, &Vec<_>)| {
            self.call(*partition, &indexes[..indexes.len().min(limit_at_send)], known)
        };
        let calls: Vec<_> = round.iter().map(send).collect();

        let mut next_round = Round::new();
        for ((partition, mut indexes), call) in round.into_iter().zip(calls) {
            let count = indexes.len().min(limit_at_send);
            let receipts = call.await.and_then(|page| page.exactly::<Receipt>(count));
            match receipts {
                Err(error) if error.code() == Some(Code::TopicBehind) => {
                    outdated_partitions.push(partition);
                }
                Err(error) if self.can_retry_with_fewer(count, &error) => {
                    self.request_messages_max = self.request_messages_max.min(count / 2);
                    next_round.entry(partition).or_default().extend(indexes);
                }
                Err(error) if self.is_batch_key_refused(&indexes, &error) => {
                    self.reroute_without_batch_key(partition, &indexes, known, &mut next_round);
                }
                // Any other error also applies to the messages that did not fit in the request.
                Err(error) => {
                    for index in indexes {
                        self.results[index] = Some(Err(error.clone()));
                    }
                }
                Ok(receipts) => {
                    // The messages that did not fit in the request go in the next round.
                    if count < indexes.len() {
                        next_round.entry(partition).or_default().extend(indexes.drain(count..));
                    }
                    self.record_receipts(partition, &indexes, &receipts, known, &mut next_round);
                }
            }
        }

        // Restore the caller's order among messages that come from different partitions.
        for indexes in next_round.values_mut() {
            indexes.sort_unstable();
        }
        next_round
    }

    /// True if `error` says that a request of `count` messages was too wide, and the request can be
    /// split. A keyed batch cannot, because its messages must stay in one request.
    fn can_retry_with_fewer(&self, count: usize, error: &Error) -> bool {
        error.code() == Some(Code::SendTooWide) && self.batch.is_none() && count > 1
    }

    /// Gives up the batch key, which the partition `refused_by` does not support, and routes the
    /// messages at `indexes` into `next_round`.
    fn reroute_without_batch_key(
        &mut self,
        refused_by: u32,
        indexes: &[usize],
        known: &KnownPolicy,
        next_round: &mut Round,
    ) {
        for &at in indexes {
            let next = match self.batch_key_of(at) {
                // The message was routed by the batch key, and now starts over with its own key.
                Some(_) => partition::first(self.messages[at].draft().key(), &known.policy),
                // The message was already routed by its own key.
                None => refused_by,
            };
            next_round.entry(next).or_default().push(at);
        }
        self.batch = None;
    }

    /// Records a partition's `receipts` for the messages at `indexes`. A redirected message is
    /// routed into `next_round`, and any other message gets its result.
    ///
    /// The messages of `send_all_once` are routed together, by a shared *batch key*. If the
    /// receipts show that the batch was sent before, this abandons that key.
    fn record_receipts(
        &mut self,
        partition: u32,
        indexes: &[usize],
        receipts: &[Receipt],
        known: &KnownPolicy,
        next_round: &mut Round,
    ) {
        // Only the partition that has a message can detect its duplicate, so a repeat must follow
        // the earlier send. Below feature level 15, that send routed each message by its own key.
        let is_repeat = self.was_batch_sent_before(indexes, receipts);
        let abandoned_key = if is_repeat { self.batch.take() } else { None };

        for (&index, receipt) in indexes.iter().zip(receipts) {
            if receipt.send_status() != Some(SendStatus::Moved) {
                self.results[index] = Some(self.result_of(partition, receipt));
                continue;
            }

            let message = &self.messages[index];
            let used_abandoned_key = abandoned_key.as_ref().is_some_and(|key| key.routes(message));
            let next = if used_abandoned_key {
                // The message starts over with its own key.
                Some(partition::first(message.draft().key(), &known.policy))
            } else {
                partition::next(self.routing_key_of(index), &known.policy, partition)
            };

            // If the known policy has no next partition, `run` refreshes it and starts over.
            if let Some(next) = next {
                next_round.entry(next).or_default().push(index);
            }
        }
    }

    /// Returns the key that selects the partition of the message at index `at`.
    fn routing_key_of(&self, at: usize) -> &[u8] {
        match self.batch_key_of(at) {
            Some(batch) => &batch.key,
            None => self.messages[at].draft().key(),
        }
    }

    /// Returns the result of a message that `partition` has not redirected.
    fn result_of(&self, partition: u32, receipt: &Receipt) -> Result<Sent, Error> {
        match receipt.send_status() {
            Some(SendStatus::Refused) => Err(self.topic.refused(SEND, partition, Code::NotUnique)),
            Some(fate) => Ok(Sent { id: MessageId { partition, id: receipt.id }, fate }),
            None => Err(unreadable()),
        }
    }

    fn call(&self, partition: u32, indexes: &[usize], known: &KnownPolicy) -> Pending<Page> {
        let name = &self.topic.partition(partition);
        let mut drafts = Vec::new();
        for at in indexes {
            self.messages[*at].draft().write(&mut drafts);
        }

        let call = Call::NONE;
        let version = known.version;
        let drafts = &drafts;
        let Some(BatchKey { prefix, key }) = indexes.iter().find_map(|at| self.batch_key_of(*at))
        else {
            return self.topic.call_for_page(QueueSend { call, version, name, drafts });
        };
        let op = Op::new(QueueSendKeyed { call, version, name, prefix, key, drafts });
        self.topic
            .handle
            .call(op.without_level_retries(), Duration::ZERO, None, |_, it| it.map(Page::of))
    }
}

impl Routed {
    pub fn new(topic: &Topic, message: Outgoing) -> Routed {
        Routed { topic: topic.clone(), message, known: KnownPolicy::PLAIN, partition: 0 }
    }

    /// Validates the message and chooses the first partition to try.
    pub async fn begin(&mut self) -> Result<(), Error> {
        self.topic.validate(std::slice::from_ref(&self.message))?;
        self.known = self.topic.look_up_policy().await?;
        self.partition = self.message.first(&self.known.policy, self.topic.next_rotation());
        Ok(())
    }

    /// Chooses the next partition after a reply that the message's key has moved.
    pub async fn follow(&mut self) -> Result<(), Error> {
        match partition::next(self.message.draft().key(), &self.known.policy, self.partition) {
            Some(next) => self.partition = next,
            None => self.repair().await?,
        }
        Ok(())
    }

    /// Reconciles the topic's policy after the partition has reported a different policy version.
    /// Routes the message again if the policy has changed.
    pub async fn repair(&mut self) -> Result<(), Error> {
        let current = self.topic.repair_partitions(&[self.partition]).await?;
        if current != self.known {
            self.begin().await?;
        }
        Ok(())
    }

    /// Encodes the request.
    pub fn op(&self) -> Op {
        let name = &self.topic.partition(self.partition);
        let drafts = &self.message.draft().to_bytes();
        Op::new(QueueSend { call: Call::NONE, version: self.known.version, name, drafts })
    }
}
