//! The simulated producer's keyed batches. A *keyed batch* (`QueueSendKeyed`) is a set of messages
//! whose deduplication ids have a common prefix, and which all go to the partition of one key.
//!
//! The producer sends and retries such batches. If the topic gains partitions and the key moves, it
//! resends the batch to the key's new partition.

use super::driver::TopicClient;
use crate::workload::topics::{Place, rows};
use wire::Call;
use wire::message::{QueueSend, QueueSendKeyed};
use wire::queues::{Draft, Policy, Receipt, Row, SendStatus, partition};

/// A batch of messages that belong to no message group, and whose deduplication ids have a common
/// prefix.
#[derive(Clone)]
pub(crate) struct KeyedBatch {
    prefix: Vec<u8>,
    drafts: Vec<u8>,
}

impl TopicClient {
    /// Sends a new batch or repeats the last one. Some new batches are sent message by message to
    /// separate partitions, as clients do below feature level 15.
    pub fn produce_keyed(&mut self, topic: usize, version: u64, policy: Policy) {
        let last = self.state.batches[topic].clone().filter(|_| self.rng.bool());
        let spreads = last.is_none() && self.rng.u32(..3) == 0;
        let batch = last.unwrap_or_else(|| self.keyed_batch());
        let KeyedBatch { prefix, drafts } = &batch;
        let all: Vec<_> = Draft::each(drafts).flatten().collect();
        if spreads {
            self.spread(topic, version, policy, &all);
        } else {
            let key = all[0].dedup;
            let name = &Place(topic, partition::first(key, &policy)).name();
            self.ask(QueueSendKeyed { call: Call::NONE, version, name, prefix, key, drafts });
        }
        self.state.batches[topic] = Some(batch);
    }

    fn keyed_batch(&mut self) -> KeyedBatch {
        let (prefix, mut drafts) = (format!("{}.{}/", self.id, self.state.made), Vec::new());
        for position in 0..self.one_of(&[2, 3, 5]) {
            let (payload, dedup) = (&self.payload(), format!("{prefix}{position}"));
            Draft { priority: 0, dedup: dedup.as_bytes(), ..Draft::of(payload) }.write(&mut drafts);
        }
        KeyedBatch { prefix: prefix.into(), drafts }
    }

    /// Sends each message to the partition that the message's deduplication id maps to.
    fn spread(&mut self, topic: usize, version: u64, policy: Policy, all: &[Draft<'_>]) {
        for draft in all {
            let name = &Place(topic, partition::first(draft.key(), &policy)).name();
            self.ask(QueueSend { call: Call::NONE, version, name, drafts: &draft.to_bytes() });
        }
    }

    /// Resends the messages that a partition reported as moved.
    pub fn follow_moved_batch(
        &mut self,
        Place(topic, from): Place,
        send: &QueueSendKeyed<'_>,
        receipts: &[u8],
    ) {
        let known = self.state.known[topic].filter(|(version, _)| *version == send.version);
        let with = |status| {
            let all = Draft::each(send.drafts).flatten().zip(Receipt::each(receipts).flatten());
            all.filter(move |(_, it)| it.send_status() == Some(status)).map(|(draft, _)| draft)
        };
        let moved: Vec<_> = with(SendStatus::Moved).collect();
        let Some((version, policy)) = known.filter(|_| !moved.is_empty()) else { return };
        if with(SendStatus::Duplicate).any(|it| it.dedup == send.key) {
            self.spread(topic, version, policy, &moved);
        } else if let Some(to) = partition::next(send.key, &policy, from) {
            let (name, drafts) = (&Place(topic, to).name(), &rows(moved));
            self.ask(QueueSendKeyed { name, drafts, ..*send });
        } else {
            self.show(Place(topic, 0));
        }
    }
}
