//! Reading messages without consuming them: peeks, and replays of retained messages.

use super::{MessageId, NewMessage, Page, Selection, SubQueue, Topic, all};
use crate::runtime::clock::millis;
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::SystemTime;
use wire::Call;
use wire::limits::RECEIVE_MESSAGES_MAX;
use wire::message::{QueueMark, QueuePeek};

/// The cursor of a partition's last page. Any other cursor is the id at which to continue.
const END_CURSOR: u64 = 0;

/// A reader that returns messages without consuming them, in id order within each partition.
/// Created by [`Topic::peek`] and [`Topic::replay`].
#[must_use = "it reads when it is asked for the next ones"]
pub struct Reader {
    source: Source,
}

#[derive(Clone)]
struct Source {
    topic: Topic,
    which: Selection,
    name: Vec<u8>,
    since: Option<SystemTime>,
    place: Arc<Mutex<Place>>,
}

#[derive(Default)]
struct Place {
    /// Maps each partition to the message id after which reading continues.
    passed: BTreeMap<u32, u64>,
    /// The partition that is read next.
    rotation: u32,
}

impl Topic {
    /// Creates a reader of the selected messages.
    pub fn peek(&self, which: Selection) -> Reader {
        let topic = self.clone().without_creating();
        Reader {
            source: Source { topic, which, name: Vec::new(), since: None, place: Arc::default() },
        }
    }

    /// Creates a reader of the acknowledged messages that are retained for the policy's
    /// `retain_ms`.
    pub fn replay(&self) -> Reader {
        self.peek(Selection::of(SubQueue::Kept))
    }
}

impl Reader {
    /// Sets the reader's name. The replay then starts after the position last committed under that
    /// name.
    pub fn named(mut self, name: impl Into<Vec<u8>>) -> Self {
        self.source.name = name.into();
        self
    }

    /// Reads only messages that entered their sub-queue since `time`, by this host's wall clock.
    pub fn since(mut self, time: SystemTime) -> Self {
        self.source.since = Some(time);
        self
    }

    /// Makes reading start at the message `first` in that message's partition. Other partitions are
    /// not affected.
    pub fn from(self, first: MessageId) -> Self {
        self.source.place().passed.insert(first.partition, first.id.saturating_sub(1));
        self
    }

    /// Reads up to `most` further messages from one partition. An empty result means that the
    /// reader has caught up.
    pub fn next(&mut self, most: u32) -> Operation<Vec<NewMessage>> {
        let source = self.source.clone();
        let most = most.clamp(1, RECEIVE_MESSAGES_MAX);

        Operation::new(async move {
            let count = source.topic.read_policy().await?.policy.partitions;
            let first = source.place().rotation;
            for partition in (first..first + count).map(|it| it % count) {
                let messages = source.read(partition, most).await?;
                if !messages.is_empty() {
                    source.place().rotation = partition + 1;
                    return Ok(messages);
                }
            }
            Ok(Vec::new())
        })
    }

    /// Durably stores a named replay's position, so that a later replay with this name starts after
    /// the messages returned so far.
    pub fn commit(&self) -> Operation<()> {
        let Source { topic, name: reader, which, .. } = self.source.clone();
        let passed = self.source.place().passed.clone();
        Operation::new(async move {
            if reader.is_empty() || which.sub_queue != SubQueue::Kept {
                let what = "only a named replay can commit a position";
                return Err(topic.invalid("commit offset in queue", what));
            }

            let mark = |(partition, id)| {
                let name = &topic.partition(partition);
                topic.execute(QueueMark { call: Call::NONE, id, name, reader: &reader })
            };
            all(passed.into_iter().map(mark)).await.map(drop)
        })
    }
}

impl Source {
    fn place(&self) -> MutexGuard<'_, Place> {
        self.place.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Reads a partition's next non-empty page, if there is one, and moves the reader past it.
    async fn read(&self, partition: u32, most: u32) -> Result<Vec<NewMessage>, Error> {
        if !self.which.may_match_in(partition) {
            return Ok(Vec::new());
        }

        let selects_one_message = self.which.id.is_some();
        let most = if selects_one_message { 1 } else { most };
        let messages = self.first_page_within(partition, self.unread_ids(partition), most).await?;

        if let Some(last) = messages.last() {
            self.place().passed.insert(partition, last.id.id);
        }
        Ok(messages)
    }

    /// The selected ids that come after the last message that this reader has returned from the
    /// partition. The range is empty if the reader has passed the only selected message.
    fn unread_ids(&self, partition: u32) -> RangeInclusive<u64> {
        let first_unread = self.place().passed.get(&partition).map_or(1, |passed| passed + 1);
        match self.which.id {
            Some(only) => first_unread.max(only.id)..=only.id,
            None => first_unread.max(1)..=u64::MAX,
        }
    }

    /// Returns the partition's first page that has messages and lies within `ids`. The result is
    /// empty if there is no such page.
    async fn first_page_within(
        &self,
        partition: u32,
        ids: RangeInclusive<u64>,
        most: u32,
    ) -> Result<Vec<NewMessage>, Error> {
        let name = &self.topic.partition(partition);

        // A page can be empty before the partition's end, so follow the pages' cursors.
        let mut from = *ids.start();
        while from != END_CURSOR && from <= *ids.end() {
            let page = self.peek_page(name, from, most).await?;
            let messages = NewMessage::all_of(&page, partition)?;

            // The request has no upper bound, so the page can lie beyond `ids`.
            if messages.last().is_some_and(|last| last.id.id <= *ids.end()) {
                return Ok(messages);
            }
            from = page.cursor;
        }
        Ok(Vec::new())
    }

    /// Requests up to `most` messages of the partition `name` that pass the selection's filters,
    /// starting at the id `from`.
    fn peek_page(&self, name: &[u8], from: u64, most: u32) -> Pending<Page> {
        let Selection { sub_queue: side, states, ref group, ref tag, .. } = self.which;
        let reader = &self.name;

        // `within_ms` limits the messages' age, and 0 means no limit.
        let within_ms = self.since.map_or(0, |it| millis(it.elapsed().unwrap_or_default()).max(1));
        self.topic.call_for_page(QueuePeek {
            from,
            within_ms,
            most,
            side,
            states,
            group,
            tag,
            reader,
            name,
        })
    }
}
