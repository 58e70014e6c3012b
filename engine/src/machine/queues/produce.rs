//! Pushing messages, singly or in batches, with the checks for duplicates, uniqueness and keys that
//! have moved to another partition.

use super::NO_POLICY;
use super::bodies::BodyAt;
use super::capacity::Refusal;
use super::labels::MemoKind;
use super::messages::{MessageExtras, MessageHandle};
use super::prefetch::prefetch_rows;
use super::{Pushed, Queues};
use crate::machine::collections::slab::NIL;
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::machine::{ApplyContext, Outcome};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use wire::Code;
use wire::command::SendKey;
use wire::limits::SEND_MESSAGES_MAX;
use wire::message::{QueuePush, QueueSend};
use wire::queues::{Draft, Event, Receipt, Row, SendStatus, SubQueue, Unique};

/// The message id in a send's receipt that refers to no message.
const NO_MESSAGE: u64 = 0;

/// The routing key that the messages of a `QueueSendKeyed` batch share. That batch is a single
/// send, and is unrelated to the batch of writes that `Queues::is_in_write_batch` refers to.
pub(super) struct BatchKey<'a> {
    prefix: &'a [u8],
    key: &'a [u8],
    /// True if this request is a retry: the partition had already accepted the batch's first
    /// message.
    ///
    /// A retry may include a message that this partition has not seen. That happens if the earlier
    /// attempt was made below feature level 15, where each message was routed by its own
    /// deduplication id. The unseen message may then be in another partition, so it is reported as
    /// `Moved` and not queued here.
    is_retry: bool,
}

/// A send, and the existing queue that it is addressed to.
#[derive(Clone, Copy)]
struct SendToQueue<'a> {
    send: &'a QueueSend<'a>,
    batch_key: Option<&'a BatchKey<'a>>,
    queue: QueueId,
}

/// The resources that a send needs, apart from those of its messages that would not be queued.
enum Need {
    /// Some messages would be queued. `total` sums them and those of a batch's earlier writes.
    Room {
        total: Pushed,
    },
    /// No message would be queued, but the deduplication id of a coalesced one would be recorded.
    MemoryForDedupId,
    Nothing,
}

impl Queues {
    /// Appends a message with the given priority and default options. Returns its id.
    pub(super) fn push(
        &mut self,
        registry: &mut SessionRegistry,
        push: &QueuePush<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, Refusal> {
        if !registry.rules().topics {
            return self.push_inline(registry, push, context);
        }

        let found = self.find_cached(push.name, SubQueue::Live);
        self.validate_push(registry, push, found.ok(), &mut Pushed::default())?;

        let queue = found.unwrap_or_else(|probe| self.make_queue(probe, push.name, SubQueue::Live));
        let draft = Draft { priority: push.priority, ..Draft::of(push.payload) };
        let id = self.enqueue(registry, queue, &draft);
        self.advance_after_send(registry, queue, 1, context);
        Ok(id)
    }

    #[inline]
    pub(super) fn validate_push(
        &self,
        registry: &SessionRegistry,
        push: &QueuePush<'_>,
        queue: Option<QueueId>,
        pushed: &mut Pushed,
    ) -> Result<(), Refusal> {
        let draft = Draft::of(push.payload);
        let before = *pushed;
        pushed.add(&draft);

        if !registry.rules().topics {
            return Ok(self.validate_room_inline(queue, pushed)?);
        }
        self.validate_capacity(push.name, queue, before, pushed, || [draft].into_iter())
    }

    /// Checks that `drafts` fit in a queue, or in all subscriptions of a topic. `before` totals the
    /// messages of a batch's earlier writes, and `pushed` includes `drafts` too. For a topic with
    /// subscriptions, this updates `pushed.copies`.
    #[inline(always)]
    pub(super) fn validate_capacity<'a, I: Iterator<Item = Draft<'a>>>(
        &self,
        name: &[u8],
        queue: Option<QueueId>,
        before: Pushed,
        pushed: &mut Pushed,
        drafts: impl FnOnce() -> I,
    ) -> Result<(), Refusal> {
        match queue.filter(|queue| self.queues[*queue].subscribers.is_some()) {
            Some(topic) => self.validate_fan_out(topic, before, pushed, &mut drafts()),
            None => Ok(self.validate_room(name, queue, pushed)?),
        }
    }

    /// Appends several messages, of which some share a routing key.
    pub(super) fn send_keyed(
        &mut self,
        registry: &mut SessionRegistry,
        send: &QueueSend<'_>,
        SendKey { prefix, key }: SendKey<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Outcome, Refusal> {
        if key.is_empty() {
            return Err(Code::BadMessage.into());
        }

        let recall = |queue| self.find_memo(registry.clock(), queue, MemoKind::Dedup, key);
        // `key` is the deduplication id of the batch's first message. If this partition remembers
        // it, the request is a retry. The earlier attempt may have put some of the messages in
        // other partitions (see `BatchKey::is_retry`), and those must not be queued here again.
        let is_retry = self.queues.find(send.name).and_then(recall).is_some();

        let batch_key = Some(&BatchKey { prefix, key, is_retry });
        self.send(registry, send, batch_key, context)
    }

    /// Appends several messages, and returns a receipt with each one's id and status. `batch_key`
    /// is the routing key that the messages of a keyed send share.
    pub(super) fn send(
        &mut self,
        registry: &mut SessionRegistry,
        send: &QueueSend<'_>,
        batch_key: Option<&BatchKey<'_>>,
        context: &mut ApplyContext<'_>,
    ) -> Result<Outcome, Refusal> {
        prefetch_rows(send.drafts);
        let found = self.find_cached(send.name, SubQueue::Live).ok();
        let count = self.validate_send(registry, send, batch_key, found, &mut Pushed::default())?;

        let queue = found.unwrap_or_else(|| self.find_or_create_queue(send.name, SubQueue::Live));
        let receipts = self.collect_receipts(|queues, receipts| {
            // Validation has decoded every draft, so `flatten` drops no error.
            for draft in Draft::each(send.drafts).flatten() {
                let (send_status, id) = queues.send_one(registry, queue, &draft, batch_key);
                receipts.push(Receipt { id, number: send_status.number().into() });
            }
        });
        assert_eq!(receipts.iter().len(), count, "each has a receipt");

        self.advance_after_send(registry, queue, count, context);
        Ok(Outcome::Receipts(receipts))
    }

    /// Checks that a send is well-formed, correctly routed and within capacity. Returns the number
    /// of its messages.
    ///
    /// `pushed` is the running total of a batch of writes. Every message of the send is added to
    /// it, even one that will not be queued.
    fn validate_send(
        &self,
        registry: &SessionRegistry,
        send: &QueueSend<'_>,
        batch_key: Option<&BatchKey<'_>>,
        queue: Option<QueueId>,
        pushed: &mut Pushed,
    ) -> Result<usize, Refusal> {
        let earlier_writes = *pushed;
        let count = validate_and_add_drafts(send, pushed)?;

        self.validate_policy_version(queue, send.version)?;

        // First check the capacity as if every message were queued.
        let drafts = || Draft::each(send.drafts).flatten();
        let capacity = self.validate_capacity(send.name, queue, earlier_writes, pushed, drafts);
        match (capacity, queue) {
            (Ok(()), _) => Ok(count),
            // The queue does not exist yet, so no message can be a duplicate.
            (Err(refusal), None) => Err(refusal),
            // This limit is on the size of the request (its messages times the subscriptions), so
            // duplicates count too.
            (Err(refusal), Some(_)) if refusal.code == Code::SendTooWide => Err(refusal),
            // Check again without the messages that would not be queued, such as duplicates. A
            // producer that retries then learns that its messages were accepted, even if the queue
            // is full.
            (Err(_), Some(queue)) => {
                let to_queue = SendToQueue { send, batch_key, queue };
                self.validate_capacity_for_new(registry, to_queue, earlier_writes)?;
                Ok(count)
            }
        }
    }

    /// Checks the `version` of the policy by which a producer routed a send. This partition must
    /// have that policy or a later one, and the policy must not belong to a deleted topic.
    #[inline(always)]
    fn validate_policy_version(&self, queue: Option<QueueId>, version: u64) -> Result<(), Refusal> {
        let partition = queue.and_then(|queue| self.queues[queue].partition.as_ref());
        let lacks_policy = version > partition.map_or(NO_POLICY, |it| it.version);
        let is_for_deleted_topic = || partition.is_some_and(|it| it.is_newer_than(version));
        if lacks_policy || is_for_deleted_topic() {
            return Err(Code::TopicBehind.into());
        }
        Ok(())
    }

    /// Checks the capacity for only those messages of a send that would be queued. In a batch of
    /// writes, `earlier_writes` totals the messages of the writes before this send.
    fn validate_capacity_for_new(
        &self,
        registry: &SessionRegistry,
        to_queue: SendToQueue<'_>,
        earlier_writes: Pushed,
    ) -> Result<(), Refusal> {
        let SendToQueue { send, queue, .. } = to_queue;
        match self.resources_needed(registry, to_queue, earlier_writes) {
            Need::Room { mut total } => {
                // The total is not enough for a topic, whose subscriptions filter each message.
                let drafts = || self.drafts_to_be_queued(registry, to_queue);
                self.validate_capacity(send.name, Some(queue), earlier_writes, &mut total, drafts)
            }
            // A batch of writes was validated as a whole before its first write.
            Need::MemoryForDedupId if self.is_in_write_batch => Ok(()),
            Need::MemoryForDedupId => Ok(self.validate_memory(Some(queue))?),
            Need::Nothing => Ok(()),
        }
    }

    /// Returns what a send needs, given the status that each of its messages would get.
    fn resources_needed(
        &self,
        registry: &SessionRegistry,
        SendToQueue { send, batch_key, queue }: SendToQueue<'_>,
        earlier_writes: Pushed,
    ) -> Need {
        let mut total = earlier_writes;
        let mut records_dedup_id = false;
        for draft in Draft::each(send.drafts).flatten() {
            let (status, _) = self.send_status(registry, queue, &draft, batch_key);
            match status {
                SendStatus::Queued => total.add(&draft),
                SendStatus::Coalesced => records_dedup_id |= remembers_coalesced(registry, &draft),
                SendStatus::Duplicate | SendStatus::Moved | SendStatus::Refused => {}
            }
        }

        let queues_any = total.count > earlier_writes.count;
        if queues_any {
            Need::Room { total }
        } else if records_dedup_id {
            Need::MemoryForDedupId
        } else {
            Need::Nothing
        }
    }

    /// Returns the messages of a send that would get the status `Queued`.
    fn drafts_to_be_queued<'a>(
        &self,
        registry: &SessionRegistry,
        SendToQueue { send, batch_key, queue }: SendToQueue<'a>,
    ) -> impl Iterator<Item = Draft<'a>> {
        Draft::each(send.drafts).flatten().filter(move |draft| {
            let (status, _) = self.send_status(registry, queue, draft, batch_key);
            status == SendStatus::Queued
        })
    }

    /// Validates a send within a batch of writes. A batch has no per-message receipts, so the whole
    /// send fails if any message would get the status `Moved` or `Refused`.
    pub(super) fn validate_send_in_batch(
        &self,
        registry: &SessionRegistry,
        send: &QueueSend<'_>,
        pushed: &mut Pushed,
    ) -> Result<(), Refusal> {
        let queue = self.queues.find(send.name);
        self.validate_send(registry, send, None, queue, pushed)?;

        let Some(queue) = queue else { return Ok(()) };
        for draft in Draft::each(send.drafts).flatten() {
            let (status, _) = self.send_status(registry, queue, &draft, None);
            match status {
                SendStatus::Moved => return Err(Code::TopicChanged.into()),
                SendStatus::Refused => return Err(Code::NotUnique.into()),
                SendStatus::Queued | SendStatus::Duplicate | SendStatus::Coalesced => {}
            }
        }
        Ok(())
    }

    /// Returns the status that sending `draft` would have, without queuing it. Also returns the id
    /// of the existing message that `draft` duplicates, conflicts with or replaces, or
    /// [`NO_MESSAGE`].
    #[inline]
    fn send_status(
        &self,
        registry: &SessionRegistry,
        queue: QueueId,
        draft: &Draft<'_>,
        batch_key: Option<&BatchKey<'_>>,
    ) -> (SendStatus, u64) {
        // Each of the checks below is about the message's group or its deduplication id.
        if !has_group_or_dedup_id(draft) {
            return (SendStatus::Queued, NO_MESSAGE);
        }

        if let Some(id) = self.find_memo(registry.clock(), queue, MemoKind::Dedup, draft.dedup) {
            return (SendStatus::Duplicate, id);
        }

        if self.belongs_to_other_partition(queue, draft, batch_key) {
            return (SendStatus::Moved, NO_MESSAGE);
        }

        // Last, a unique message may conflict with an undelivered one of its group. In a topic with
        // subscriptions, that counts only if every subscription that selects the message has such a
        // conflict.
        let is_unique_in_subscriptions =
            draft.unique != Unique::No && self.queues[queue].subscribers.is_some();
        let conflict = match is_unique_in_subscriptions {
            true => self.conflict_in_all_subscriptions(queue, draft),
            false => self.conflicting_message(queue, draft),
        };
        match (draft.unique, conflict) {
            (Unique::Refuse, Some(id)) => (SendStatus::Refused, id),
            (Unique::Coalesce, Some(id)) => (SendStatus::Coalesced, id),
            // The message is queued, and replaces the conflicting one if there is any.
            (_, replaced_id) => (SendStatus::Queued, replaced_id.unwrap_or(NO_MESSAGE)),
        }
    }

    /// True if `draft`, which is not a duplicate, must be sent to another partition.
    #[inline(always)]
    fn belongs_to_other_partition(
        &self,
        queue: QueueId,
        draft: &Draft<'_>,
        batch_key: Option<&BatchKey<'_>>,
    ) -> bool {
        // If a keyed send is retried, the earlier attempt may have put this message in another
        // partition (see `BatchKey::is_retry`).
        if batch_key.is_some_and(|it| it.is_retry && draft.follows_batch_key(it.prefix)) {
            return true;
        }

        // A key that the policy assigns to another partition goes there, unless its message group
        // must stay here. A batch of writes has already passed this check, in
        // `validate_send_in_batch`.
        let key = routing_key(draft, batch_key);
        !self.is_in_write_batch
            && self.is_assigned_elsewhere(queue, key)
            && !self.must_keep_group(queue, draft.group)
    }

    /// True if a message group must stay in this partition, because a subscription still has
    /// messages or dead letters of it.
    pub(super) fn must_keep_group(&self, queue: QueueId, group: &[u8]) -> bool {
        self.with_subscriptions(queue).any(|queue| self.has_group(queue, group))
    }

    fn has_group(&self, queue: QueueId, group: &[u8]) -> bool {
        let row = self.find_group(queue, group).map(|slot| &self.groups[slot]);
        let partition = self.queues[queue].partition.as_ref();
        row.is_some_and(|it| it.messages > 0 && !it.group_state.is_detached)
            || partition.is_some_and(|it| it.dead.groups.contains_key(group))
    }

    /// If `draft` asks to be unique in its group, returns the id of the message that it conflicts
    /// with. That is the group's last message, provided that it has never been delivered.
    pub(super) fn conflicting_message(&self, queue: QueueId, draft: &Draft<'_>) -> Option<u64> {
        if draft.unique == Unique::No {
            return None;
        }

        let group_state = &self.groups[self.find_group(queue, draft.group)?].group_state;
        let last = Some(group_state.last_pushed_id)
            .filter(|last| *last > group_state.dead_letter_through)?;
        self.queues[queue].backlog.get(last)?;

        let message_row = self.message_rows.find(&last);
        let is_undelivered = message_row.is_none_or(|slot| self.message_rows[slot].delivery == 0);
        is_undelivered.then_some(last)
    }

    /// Queues one message of a send, unless `send_status` says otherwise. Returns the status and
    /// the id for the message's receipt: that of the new message, that of the existing one that it
    /// duplicates or conflicts with, or [`NO_MESSAGE`].
    fn send_one(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        draft: &Draft<'_>,
        batch_key: Option<&BatchKey<'_>>,
    ) -> (SendStatus, u64) {
        let (status, existing_id) = self.send_status(registry, queue, draft, batch_key);
        let receipt_id = match status {
            SendStatus::Queued => {
                let new_id = self.enqueue(registry, queue, draft);

                // A message that is queued despite a conflict replaces the existing one.
                if existing_id != NO_MESSAGE {
                    self.remove(registry, &self.message(queue, existing_id));
                }

                if has_group_or_dedup_id(draft) {
                    self.remember_dedup_id(registry, queue, draft.dedup, new_id);

                    // If the policy now assigns the routing key to another partition, this one
                    // must report that it still has such keys.
                    self.note_key_if_unmigrated(registry, queue, routing_key(draft, batch_key));
                }
                new_id
            }
            // A retry of a coalesced message must be recognized as a duplicate.
            SendStatus::Coalesced if remembers_coalesced(registry, draft) => {
                self.remember_dedup_id(registry, queue, draft.dedup, existing_id);
                // A coalesced message has a group. Its routing key is therefore that group, which
                // `draft.key()` returns, and never `batch_key`.
                self.note_key_if_unmigrated(registry, queue, draft.key());
                existing_id
            }
            SendStatus::Duplicate => {
                self.update_totals(queue, |it| it.duplicates += 1);
                existing_id
            }
            SendStatus::Coalesced | SendStatus::Moved | SendStatus::Refused => existing_id,
        };
        (status, receipt_id)
    }

    /// Appends a message to a queue or to a topic's subscriptions, after the caller has checked
    /// capacity. Returns its id.
    #[inline(always)]
    pub(super) fn enqueue(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        draft: &Draft<'_>,
    ) -> u64 {
        let id = registry.issue_number();
        if self.queues[queue].subscribers.is_some() {
            self.fan_out(registry, queue, id, draft);
        } else {
            let body = self.bodies.put(&draft.body(id), self.room.page_bytes);
            self.enqueue_stored(registry, queue, id, body, draft);
        }
        id
    }

    /// Appends a message whose body is stored at `body`.
    #[inline(always)]
    pub(super) fn enqueue_stored(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        id: u64,
        body: BodyAt,
        draft: &Draft<'_>,
    ) {
        let pushed_at = registry.clock();
        let mut group = NIL;
        if !draft.group.is_empty() {
            group = self.find_or_create_group(registry, queue, draft.group);
            self.join_group(group, id, draft);
        }

        let packed = MessageHandle::pack(draft.body(id).bytes(), draft.priority);
        let handle = MessageHandle { id, body, pushed: pushed_at, group, packed };
        let mut message = self.insert(queue, handle);

        if draft.delay_ms > 0 {
            self.message_row(&mut message).state =
                self.delayed(queue, registry.expiry_clock() + millis(draft.delay_ms));
        }

        // A `ttl_ms` of 0 selects the policy's default, in which 0 means no expiry.
        let ttl_ms =
            if draft.ttl_ms > 0 { draft.ttl_ms } else { self.queues[queue].policy().ttl_ms };
        if ttl_ms > 0 || !draft.tag.is_empty() {
            // The time to live starts when the delay ends.
            let expires = expires(registry.expiry_clock() + millis(draft.delay_ms), ttl_ms);
            self.message_row(&mut message).extras = Some(Box::new(MessageExtras {
                expires,
                tag: draft.tag.into(),
                ..MessageExtras::default()
            }));
        }

        self.link(registry, &message);
        self.record_event(registry, &message, Event::Pushed);
    }
}

impl MessageExtras {
    /// Creates extras that have only an inline payload.
    pub(super) fn of_inline(inline: Box<[u8]>) -> Box<MessageExtras> {
        Box::new(MessageExtras { inline, ..MessageExtras::default() })
    }
}

/// Checks that a send has at least one message, and that each is well-formed. Adds them to
/// `pushed`, whose total may not exceed [`SEND_MESSAGES_MAX`], and returns their number.
#[inline(always)]
fn validate_and_add_drafts(send: &QueueSend<'_>, pushed: &mut Pushed) -> Result<usize, Refusal> {
    let mut count = 0;
    for draft in Draft::each(send.drafts) {
        let draft = draft.map_err(|_| Code::BadMessage)?;
        draft.validate()?;
        pushed.add(&draft);
        count += 1;
        if pushed.count > SEND_MESSAGES_MAX {
            return Err(Code::TooLarge.into());
        }
    }

    if count == 0 {
        return Err(Code::BadMessage.into());
    }
    Ok(count)
}

/// True if a message has a group or a deduplication id. Only such a message has a routing key.
#[inline(always)]
fn has_group_or_dedup_id(draft: &Draft<'_>) -> bool {
    !draft.key().is_empty()
}

/// Returns the routing key, which determines a message's partition.
#[inline]
fn routing_key<'a>(draft: &Draft<'a>, batch_key: Option<&BatchKey<'a>>) -> &'a [u8] {
    let batch_key = batch_key.filter(|it| draft.follows_batch_key(it.prefix));
    batch_key.map_or(draft.key(), |it| it.key)
}

/// True if `draft`'s deduplication id must be recorded when the draft is coalesced into an existing
/// message. The id then maps to that existing message, so a retry queues nothing even after the
/// message is gone.
fn remembers_coalesced(registry: &SessionRegistry, draft: &Draft<'_>) -> bool {
    registry.rules().gateways && !draft.dedup.is_empty()
}

/// The end of a time to live that starts at `from`; `None` if `ttl_ms` is 0.
pub(super) fn expires(from: Elapsed, ttl_ms: u32) -> Option<Elapsed> {
    (ttl_ms > 0).then(|| from + millis(ttl_ms))
}
