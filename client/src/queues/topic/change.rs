//! Selecting a topic's messages, and purging, cancelling, rescheduling, reprioritizing or redriving
//! them.

use super::{MessageId, MessageState, SubQueue, Topic, partly};
use crate::runtime::clock::{Moment, millis};
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use std::num::NonZeroU32;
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
    pub(super) fn reaches(&self, partition: u32) -> bool {
        self.states > 0 && self.id.is_none_or(|id| id.partition == partition)
    }
}

impl Topic {
    /// Removes the selected messages, including those in flight, and returns their number. Like the
    /// other bulk changes, it does not affect messages that arrive while it runs.
    pub fn purge(&self, which: Selection) -> Operation<u64> {
        self.steps(|topic| topic.change(which, Action::Remove, 0, None))
    }

    /// Removes the selected messages that are not in flight, and returns their number.
    pub fn cancel(&self, which: Selection) -> Operation<u64> {
        self.purge(Selection { states: which.states & !MessageState::InFlight.bit(), ..which })
    }

    /// Reschedules the selected messages to become ready `delay` from now, and returns their
    /// number. Messages in flight are skipped.
    pub fn reschedule(&self, which: Selection, delay: Duration) -> Operation<u64> {
        self.steps(|topic| topic.change(which, Action::Delay, millis(delay), None))
    }

    /// Sets the priority of the selected messages that are not in flight, and returns their number.
    pub fn reprioritize(&self, which: Selection, priority: u8) -> Operation<u64> {
        self.steps(|topic| topic.change(which, Action::Prioritize, priority.into(), None))
    }

    /// Moves the selected dead letters to the end of their queue, at most `rate` per second, and
    /// returns their number.
    pub fn redrive(&self, which: Selection, rate: Option<NonZeroU32>) -> Operation<u64> {
        let which = Selection { sub_queue: SubQueue::Dead, ..which };
        self.steps(|topic| topic.change(which, Action::Redrive, 0, rate))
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
        if amount > DELAY_MS_MAX {
            return Err(
                self.invalid("modify messages in queue", "the delay must be at most 30 days")
            );
        }

        let per_step = rate.map_or(u32::MAX, |rate| rate.get() / STEPS_A_SECOND);
        let most = per_step.clamp(1, RECEIVE_MESSAGES_MAX);
        let Selection { sub_queue, states, ref group, ref tag, id } = which;

        let mut count = 0_u64;
        for (partition, state) in (0..).zip(self.stats().await?.partitions) {
            // In a topic created below feature level 14, a partition's name may belong to an
            // unrelated queue. Skip that queue.
            if partition > 0 && state.partition != partition {
                continue;
            }

            if !which.reaches(partition) {
                continue;
            }
            let name = &self.partition(partition);

            // Cover the selected id, or all ids that exist now, so that later messages are spared.
            // Each reply has the id at which to continue, or 0 at the end.
            let (mut from, to) = match id {
                Some(only) => (only.id, only.id),
                None => (1, state.mark),
            };
            while from != 0 && from <= to {
                let begun = Moment::now();
                let change = QueueChange {
                    call: Call::NONE,
                    from,
                    to,
                    most,
                    amount,
                    action,
                    side: sub_queue,
                    states,
                    group,
                    tag,
                    name,
                };
                let page =
                    self.ask(change).await.map_err(|error| self.failed_after(count, error))?;

                let Receipt { id: next, number: changed } = page.only()?;
                from = next;
                count += u64::from(changed);

                // Stretch this step to the time that its messages may take at `rate`.
                if let Some(rate) = rate {
                    let step_time = Duration::from_secs(changed.into()) / rate.get();
                    self.handle.sleep(begun + step_time).await?;
                }
            }
        }
        Ok(count)
    }

    /// Returns the error for a bulk change that failed after it had changed `count` messages.
    fn failed_after(&self, count: u64, error: Error) -> Error {
        if count == 0 {
            return error;
        }
        partly(self.subject("modify messages in queue"), &format!("{count} changed"), &error)
    }
}
