//! Administrative changes to messages: remove, redrive, delay and reprioritize. Each call handles
//! one page of messages, and returns a cursor for the next.

use super::Queues;
use super::bodies::BodyAt;
use super::messages::{MessageExtras, MessageHandle, MessageState, QueueMessage};
use super::produce::expires;
use crate::limits::MESSAGES_SCANNED_MAX;
use crate::machine::collections::slab::NIL;
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::machine::{ApplyContext, Outcome};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::Code;
use wire::message::QueueChange;
use wire::queues::{Action, Event, Receipt, Stage, SubQueue};

/// The cursor that the last page of a change, a peek or a report returns.
pub(super) const NO_NEXT_PAGE: u64 = 0;

/// The criteria that select messages for a change or a peek.
pub(super) struct MessageFilter<'a> {
    pub(super) first_id: u64,
    pub(super) last_id: u64,
    /// The maximum number of messages in a page.
    pub(super) most: u32,
    /// A bit for each wanted [`Stage`].
    pub(super) states: u8,
    /// An empty group or tag matches any message.
    pub(super) group: &'a [u8],
    pub(super) tag: &'a [u8],
}

/// The message group that a redriven dead letter joins.
#[derive(Clone, Copy, PartialEq, Eq)]
enum RedriveGroup {
    /// The message's former group, which is still in this partition.
    Former,
    /// A detached group, which keeps the redriven messages of a group in order after that group has
    /// moved to another partition.
    Detached,
    Ungrouped,
}

impl Queues {
    /// Returns a page of matching messages, and the message id at which the next page starts, or
    /// [`NO_NEXT_PAGE`].
    pub(super) fn select_page(
        &self,
        queue: QueueId,
        filter: &MessageFilter<'_>,
    ) -> (Vec<QueueMessage>, u64) {
        assert!(filter.most > 0, "the request was validated");

        let backlog = &self.queues[queue].backlog;
        let in_range = backlog.from(filter.first_id).take_while(|it| it.id <= filter.last_id);
        let mut chosen = Vec::new();
        for (scanned, handle) in in_range.enumerate() {
            if scanned == MESSAGES_SCANNED_MAX || chosen.len() == filter.most as usize {
                return (chosen, handle.id);
            }

            let message = self.message_of(queue, handle);
            if self.matches_filter(&message, filter) {
                chosen.push(message);
            }
        }

        (chosen, NO_NEXT_PAGE)
    }

    /// True if a message has a stage, a group and a tag that the filter selects.
    fn matches_filter(&self, message: &QueueMessage, filter: &MessageFilter<'_>) -> bool {
        let has_stage = self.state(message).stage().bit() & filter.states != 0;
        let has_group = || filter.group.is_empty() || self.group_name(message) == filter.group;
        let has_tag = || {
            filter.tag.is_empty() || self.extras(message).is_some_and(|it| *it.tag == *filter.tag)
        };
        has_stage && has_group() && has_tag()
    }

    /// Returns the name of a message's group. For a dead letter, returns the name of its former
    /// group.
    pub(super) fn group_name(&self, message: &QueueMessage) -> &[u8] {
        match message.handle.group {
            NIL => self.extras(message).map_or(&[], |extras| &extras.group),
            group => self.groups[group].name(),
        }
    }

    /// Applies the request's action to one page of the messages that it selects. `amount` is the
    /// new delay in milliseconds, or the new priority.
    pub(super) fn change(
        &mut self,
        registry: &mut SessionRegistry,
        request: &QueueChange<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Outcome, Code> {
        let &QueueChange { from, to, most, amount, action, side, group, tag, name, .. } = request;
        validate_action(request)?;

        // Only a removal may change a message that is in flight, so the other actions do not select
        // those.
        let states = match action {
            Action::Remove => request.states,
            _ => request.states & !Stage::InFlight.bit(),
        };

        let Some(queue) = self.find(name, side) else {
            let nothing_changed = Receipt { id: NO_NEXT_PAGE, number: 0 };
            return Ok(Outcome::Receipts([nothing_changed][..].into()));
        };

        // Rescheduling gives a message a `MessageRow`, which takes memory. A request that only ends
        // delays needs none, because delayed messages already have their rows.
        let selects_ready = states & Stage::Ready.bit() != 0;
        let only_ends_delays = amount == 0 && !selects_ready;
        if action == Action::Delay && !only_ends_delays {
            self.validate_memory(Some(queue))?;
        }

        let filter = MessageFilter { first_id: from, last_id: to, most, states, group, tag };
        let (chosen, next_page) = self.select_page(queue, &filter);

        // In the reply, `id` is the cursor for the next page, and `number` counts the changed
        // messages.
        let receipt = Receipt { id: next_page, number: chosen.len() as u32 };
        for message in chosen {
            self.change_one(registry, message, action, amount);
        }
        self.serve_and_prune(registry, queue, context);

        Ok(Outcome::Receipts([receipt][..].into()))
    }

    fn change_one(
        &mut self,
        registry: &mut SessionRegistry,
        mut message: QueueMessage,
        action: Action,
        amount: u32,
    ) {
        match action {
            Action::Remove => return self.remove(registry, &message),
            Action::Redrive => return self.redrive(registry, &message),
            Action::Delay => self.reschedule(registry, &mut message, amount),
            Action::Prioritize => {
                self.unlink(registry, &message);
                self.prioritize(&mut message, amount as u8);
                self.link(registry, &message);
            }
        }

        self.record_event(registry, &message, Event::Changed);
    }

    /// Gives a message a new delay. Its remaining time to live starts when that delay ends.
    fn reschedule(
        &mut self,
        registry: &mut SessionRegistry,
        message: &mut QueueMessage,
        delay_ms: u32,
    ) {
        let now = registry.expiry_clock();
        let state = self.state(message);
        assert!(!matches!(state, MessageState::InFlight { .. }), "a delivery is not rescheduled");

        // A time to live runs only once the message's delay has ended.
        let ttl_runs_from = match state {
            MessageState::Delayed { deadline, .. } => deadline.max(now),
            _ => now,
        };

        self.unlink(registry, message);
        let extras = self.message_row(message).extras.as_mut();
        if let Some(expires) = extras.and_then(|it| it.expires.as_mut()) {
            let ttl_left_ns = expires.0.saturating_sub(ttl_runs_from.0);
            *expires = Elapsed(now.0 + ttl_left_ns) + millis(delay_ms);
        }
        self.requeue(registry, message, delay_ms);
    }

    /// Iterates over all messages in all queues.
    pub(super) fn all_messages(&self) -> impl Iterator<Item = QueueMessage> {
        self.queues.iter().flat_map(move |(queue, row)| {
            row.backlog.from(0).map(move |it| self.message_of(queue, it))
        })
    }

    /// Removes the messages whose bodies are missing from sealed pages, and returns their count.
    /// `has` reports whether a body is available.
    pub(in crate::machine) fn remove_bodiless(
        &mut self,
        registry: &mut SessionRegistry,
        has: impl Fn(BodyAt) -> bool,
        context: &mut ApplyContext<'_>,
    ) -> u64 {
        let lacks = |at: BodyAt| self.bodies.usage(at.page()).is_some() && !has(at);
        let messages_without_body: Vec<_> =
            self.all_messages().filter(|it| lacks(it.handle.body)).collect();

        for message in &messages_without_body {
            self.remove(registry, message);
            self.serve_and_prune(registry, message.queue, context);
        }
        messages_without_body.len() as u64
    }

    /// Deletes a message without an acknowledgement.
    pub(super) fn remove(&mut self, registry: &mut SessionRegistry, message: &QueueMessage) {
        self.unlink(registry, message);
        self.discard(message);
        self.record_event(registry, message, Event::Removed);
    }

    /// Moves a dead letter back to the live queue as a new message. Capacity is not checked,
    /// because dead letters already count towards the queue's size and its namespace's quota.
    fn redrive(&mut self, registry: &mut SessionRegistry, message: &QueueMessage) {
        let live =
            self.queues[message.queue].sub_queue(SubQueue::Live).expect("the queue is a partition");
        assert!(live != message.queue, "it is a dead letter");

        // Remove the dead letter. `take` does not release its body, which the new message reuses.
        self.unlink(registry, message);
        let mut old_extras = *self.take(message).unwrap_or_default();

        let group_choice = self.choose_redrive_group(live, &old_extras);
        let group_name = core::mem::take(&mut old_extras.group);
        let group = self.find_or_create_redrive_group(registry, live, &group_name, group_choice);

        let extras = self.extras_after_redrive(registry, live, message, old_extras);
        let id = self.append(registry, live, MessageHandle { group, ..message.handle }, extras);

        match group_choice {
            // This partition has accepted another message with the group's name as its routing
            // key, and that key may still have to migrate.
            RedriveGroup::Former => {
                self.note_key_if_unmigrated(registry, self.topic_of(live), &group_name);
            }
            // The key has already migrated, or the message has none.
            RedriveGroup::Detached | RedriveGroup::Ungrouped => {}
        }
        self.record_move(registry, message, Event::Redriven, id);
    }

    /// Returns the extras that a dead letter gets in the queue `live`, if it needs any. It starts
    /// afresh, with no failures and the policy's time to live, but keeps its tag and any inline
    /// payload.
    fn extras_after_redrive(
        &self,
        registry: &SessionRegistry,
        live: QueueId,
        dead_letter: &QueueMessage,
        old_extras: MessageExtras,
    ) -> Option<Box<MessageExtras>> {
        let MessageExtras { tag, inline, .. } = old_extras;
        let expires = expires(registry.expiry_clock(), self.queues[live].policy().ttl_ms);
        let is_inline = dead_letter.handle.body == BodyAt::INLINE;

        let has_extras = expires.is_some() || !tag.is_empty() || is_inline;
        has_extras
            .then(|| Box::new(MessageExtras { expires, tag, inline, ..MessageExtras::default() }))
    }

    /// Returns the slot of the group `name` in the queue `live`, and marks the group as detached or
    /// not, according to `choice`. Returns [`NIL`] if the choice is to join no group.
    fn find_or_create_redrive_group(
        &mut self,
        registry: &mut SessionRegistry,
        live: QueueId,
        name: &[u8],
        choice: RedriveGroup,
    ) -> u32 {
        if choice == RedriveGroup::Ungrouped {
            return NIL;
        }

        let group = self.find_or_create_group(registry, live, name);
        self.group_state(group).is_detached = choice == RedriveGroup::Detached;
        group
    }

    /// Chooses the group that a dead letter with these `extras` joins in the queue `live`. Its
    /// former group may have moved to another partition, if the topic has grown.
    fn choose_redrive_group(&self, live: QueueId, extras: &MessageExtras) -> RedriveGroup {
        if extras.group.is_empty() {
            return RedriveGroup::Ungrouped;
        }

        // A dead letter with `keeps_group` has prevented the move, but one from below feature level
        // 14 lacks the flag. The group has not moved either if the policy still assigns it to this
        // partition, or if other messages or dead letters keep it here.
        let topic = self.topic_of(live);
        let has_moved = !extras.keeps_group
            && self.is_assigned_elsewhere(topic, &extras.group)
            && !self.must_keep_group(topic, &extras.group);

        if !has_moved {
            RedriveGroup::Former
        } else if self.partition(live).is_managed {
            RedriveGroup::Detached
        } else {
            RedriveGroup::Ungrouped
        }
    }
}

/// Checks that a request's action suits its sub-queue, and that a new priority fits in a byte.
fn validate_action(request: &QueueChange<'_>) -> Result<(), Code> {
    match (request.action, request.side) {
        (Action::Prioritize, _) if request.amount > u8::MAX.into() => Err(Code::BadMessage),
        (Action::Remove, _)
        | (Action::Redrive, SubQueue::Dead)
        | (Action::Delay | Action::Prioritize, SubQueue::Live) => Ok(()),
        _ => Err(Code::BadMessage),
    }
}
