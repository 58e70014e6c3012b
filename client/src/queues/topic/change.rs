//! Selecting a topic's messages, and purging, cancelling, rescheduling, reprioritizing or redriving
//! them.

use super::{MessageId, MessageState, SubQueue, Topic, partial_failure};
use crate::runtime::clock::{Moment, millis};
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::time::Duration;
use wire::Call;
use wire::limits::{DELAY_MS_MAX, RECEIVE_MESSAGES_MAX};
use wire::message::QueueChange;
use wire::queues::{Action, Receipt};

/// The number of batches per second in a rate-limited redrive.
const STEPS_A_SECOND: u32 = 10;

/// A filter that selects messages of a topic. Each condition narrows it.
#[derive(Clone, PartialEq, Eq, Debug)]
#[must_use = "it only says which messages are meant"]
pub struct Selection {
    pub(super) sub_queue: SubQueue,
    pub(super) id: Option<MessageId>,
    pub(super) states: u8,
    pub(super) group: Vec<u8>,
    pub(super) tag: Vec<u8>,
}

/// A bulk change in progress. [`Topic::change`] describes its settings.
struct BulkChange {
    which: Selection,
    action: Action,
    amount: u32,
    rate: Option<NonZeroU32>,
    /// The number of messages changed so far, in all partitions.
    count: u64,
}

impl BulkChange {
    /// Returns the maximum number of messages that one request may change.
    fn messages_per_step(&self) -> u32 {
        let at_rate = self.rate.map_or(u32::MAX, |rate| rate.get() / STEPS_A_SECOND);
        at_rate.clamp(1, RECEIVE_MESSAGES_MAX)
    }
}

impl Selection {
    /// Selects all messages of a sub-queue: live, dead-letter or retained.
    pub fn of(sub_queue: SubQueue) -> Selection {
        Selection {
            sub_queue,
            id: None,
            states: MessageState::ANY,
            group: Vec::new(),
            tag: Vec::new(),
        }
    }

    /// Selects only the message with this id.
    pub fn id(mut self, id: MessageId) -> Self {
        self.id = Some(id);
        self
    }

    /// Selects only messages in this state.
    pub fn stage(mut self, stage: MessageState) -> Self {
        self.states &= stage.bit();
        self
    }

    /// Selects only messages of this group. An empty name selects nothing.
    pub fn group(self, group: impl Into<Vec<u8>>) -> Self {
        let group = group.into();
        Selection { states: if group.is_empty() { 0 } else { self.states }, group, ..self }
    }

    /// Selects only messages with this tag. An empty tag selects nothing.
    pub fn tag(self, tag: impl Into<Vec<u8>>) -> Self {
        let tag = tag.into();
        Selection { states: if tag.is_empty() { 0 } else { self.states }, tag, ..self }
    }

    /// Returns whether a partition can contain selected messages.
    pub(super) fn may_match_in(&self, partition: u32) -> bool {
        self.states > 0 && self.id.is_none_or(|id| id.partition == partition)
    }
}

impl Topic {
    /// Removes the selected messages, including those in flight, and returns their number. Like the
    /// other bulk changes, it does not affect messages that arrive while it runs.
    pub fn purge(&self, which: Selection) -> Operation<u64> {
        self.operation(|topic| topic.change(which, Action::Remove, 0, None))
    }

    /// Removes the selected messages that are not in flight, and returns their number.
    pub fn cancel(&self, which: Selection) -> Operation<u64> {
        self.purge(Selection { states: which.states & !MessageState::InFlight.bit(), ..which })
    }

    /// Reschedules the selected messages to become ready `delay` from now, and returns their
    /// number. Messages in flight are skipped.
    pub fn reschedule(&self, which: Selection, delay: Duration) -> Operation<u64> {
        self.operation(|topic| topic.change(which, Action::Delay, millis(delay), None))
    }

    /// Sets the priority of the selected messages that are not in flight, and returns their number.
    pub fn reprioritize(&self, which: Selection, priority: u8) -> Operation<u64> {
        self.operation(|topic| topic.change(which, Action::Prioritize, priority.into(), None))
    }

    /// Moves the selected dead letters to the end of their queue, at most `rate` per second, and
    /// returns their number.
    pub fn redrive(&self, which: Selection, rate: Option<NonZeroU32>) -> Operation<u64> {
        let which = Selection { sub_queue: SubQueue::Dead, ..which };
        self.operation(|topic| topic.change(which, Action::Redrive, 0, rate))
    }

    /// Applies `action` to the selected messages, partition by partition, at most `rate` per
    /// second. `amount` is the action's delay in milliseconds or its priority. Returns the number
    /// of messages changed.
    async fn change(
        self,
        which: Selection,
        action: Action,
        amount: u32,
        rate: Option<NonZeroU32>,
    ) -> Result<u64, Error> {
        // Only a delay can be this large, because a priority is at most 255.
        if amount > DELAY_MS_MAX {
            return Err(
                self.invalid("modify messages in queue", "the delay must be at most 30 days")
            );
        }

        let mut bulk = BulkChange { which, action, amount, rate, count: 0 };
        for (partition, state) in (0..).zip(self.stats().await?.partitions) {
            // In a topic created below feature level 14, a partition's name may belong to an
            // unrelated queue, which reports a different partition number (0 for a plain queue).
            let is_unrelated = partition > 0 && state.partition != partition;
            if is_unrelated || !bulk.which.may_match_in(partition) {
                continue;
            }

            // Stop at the highest id that can exist now, so that later messages are not changed.
            let id_max = state.mark;
            let ids = match bulk.which.id {
                Some(only) => only.id..=only.id,
                None => 1..=id_max,
            };
            self.change_partition(&mut bulk, partition, ids).await?;
        }
        Ok(bulk.count)
    }

    /// Changes a partition's selected messages with an id in `ids`, in steps of one request each.
    async fn change_partition(
        &self,
        bulk: &mut BulkChange,
        partition: u32,
        ids: RangeInclusive<u64>,
    ) -> Result<(), Error> {
        let name = &self.partition(partition);
        let (mut from, to) = ids.into_inner();

        // Each reply has the id at which to continue, or 0 at the end.
        while from != 0 && from <= to {
            let begun = Moment::now();
            let step = self.call_for_page(QueueChange {
                call: Call::NONE,
                from,
                to,
                most: bulk.messages_per_step(),
                amount: bulk.amount,
                action: bulk.action,
                side: bulk.which.sub_queue,
                states: bulk.which.states,
                group: &bulk.which.group,
                tag: &bulk.which.tag,
                name,
            });
            let page = step.await.map_err(|error| self.failed_after(bulk.count, error))?;

            let Receipt { id: next, number: changed } = page.only()?;
            from = next;
            bulk.count += u64::from(changed);

            // Stretch this step to the time that its messages may take at `rate`.
            if let Some(rate) = bulk.rate {
                let step_time = Duration::from_secs(changed.into()) / rate.get();
                self.handle.sleep(begun + step_time).await?;
            }
        }
        Ok(())
    }

    /// Returns the error for a bulk change that failed after it had changed `count` messages.
    fn failed_after(&self, count: u64, error: Error) -> Error {
        if count == 0 {
            return error;
        }
        partial_failure(
            self.subject("modify messages in queue"),
            &format!("{count} changed"),
            &error,
        )
    }
}
