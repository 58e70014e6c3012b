//! The participants of a topic: the partitions other than 0, which follow their coordinator
//! (`coordinator.rs`).
//!
//! From level 14 on, only control messages create such a partition, change its policy or remove it.
//! A client's request to adopt a policy or to delete the partition changes nothing, and waits for
//! the coordinator.
//!
//! A partition that was restored, or that a client created below level 14, may be an *orphan*: its
//! topic is gone, or has too few partitions to include it. So such a partition keeps asking the
//! coordinator whether it belongs to the topic, until it receives a policy or is removed.

use super::control::{Control, Verb};
use super::coordinator::Orphan;
use super::{NO_POLICY, Partition, PolicyId};
use crate::limits::{ORPHAN_INQUIRY_MS, TOPIC_INQUIRY_MS};
use crate::machine::ApplyContext;
use crate::machine::queues::Queues;
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::time::{Elapsed, millis};
use alloc::vec::Vec;
use wire::Code;
use wire::message::QueueConfigure;
use wire::queues::{Policy, SubQueue, partition};

impl Queues {
    /// Handles a control message. Returns the reply to its sender, which may refer to `buffer`, or
    /// `None` if there is no reply.
    pub(in crate::machine) fn on_control<'a>(
        &mut self,
        registry: &mut SessionRegistry,
        message: Control<'a>,
        buffer: &'a mut Vec<u8>,
        context: &mut ApplyContext<'_>,
    ) -> Option<Control<'a>> {
        let Control { topic, partition_index, verb } = message;
        let partition_name = &message.partition();

        let reply = match verb {
            Verb::Reserve { attempt } => {
                let refusal = self.reserve(partition_name, partition_index).err();
                Some(Verb::Vote { attempt, refusal })
            }
            Verb::Seal { attempt } => {
                let refusal = self.seal(partition_name, partition_index).err();
                Some(Verb::Vote { attempt, refusal })
            }
            Verb::Adopt { incarnation, version, policy, subscriptions } => {
                let id = PolicyId { incarnation, version, partition_index };
                self.adopt(registry, partition_name, id, policy, subscriptions, context);
                None
            }
            // `Fetch` and `Changes` are ignored if they are about another topic of the same name.
            Verb::Fetch { incarnation, after } => {
                let (queue, _) =
                    self.coordinator(topic).filter(|(_, it)| it.incarnation == incarnation)?;
                // A topic that never had subscriptions sends no page.
                self.write_changes(queue, after, buffer)?;
                Some(Verb::Changes { incarnation, page: buffer })
            }
            Verb::Changes { incarnation, page } => {
                let is_current =
                    |queue: &QueueId| self.partition(*queue).incarnation == incarnation;
                let queue = self.participant(partition_name, partition_index).filter(is_current)?;
                // There is a reply only if the next page must be fetched now.
                let after = self.apply_changes(registry, queue, page, context)?;
                Some(Verb::Fetch { incarnation, after })
            }
            Verb::Release => {
                self.release(registry, partition_name, partition_index, context);
                None
            }
            Verb::Vote { attempt, refusal } => {
                self.on_vote(registry.clock(), topic, attempt, refusal);
                None
            }
            Verb::Inquire { incarnation, is_empty, policy } => {
                // The partition asks whether it still belongs to the topic. If it does not, and it
                // is not empty, it is an orphan: the coordinator recreates or grows the topic to
                // include it. An empty partition is just released.
                let orphan = (!is_empty).then_some(Orphan { incarnation, policy });
                self.on_inquiry(registry, topic, partition_index, orphan, context)
            }
        };

        reply.map(|verb| Control { topic, partition_index, verb })
    }

    /// Returns the slot of the queue `name` if that queue is a topic partition with this index.
    /// Returns `None` for any other queue.
    fn participant(&self, name: &[u8], partition_index: u32) -> Option<QueueId> {
        assert!(partition_index > 0, "partition 0 is the coordinator");

        let queue = self.queues.find(name)?;
        let partition = self.queues[queue].partition.as_ref()?;
        (partition.index == partition_index && partition.subscription.is_none()).then_some(queue)
    }

    /// True if this queue's name is unavailable for a new partition: the queue is already a
    /// partition, or has messages or schedules. Waiting consumers do not count. They keep waiting
    /// after their topic is deleted, and must not prevent its recreation.
    pub(in crate::machine::queues) fn is_taken(&self, queue: QueueId) -> bool {
        self.queues[queue].partition.is_some() || self.is_in_use(queue)
    }

    fn reserve(&mut self, name: &[u8], partition_index: u32) -> Result<(), Code> {
        if self.participant(name, partition_index).is_none() {
            if self.queues.find(name).is_some_and(|queue| self.is_taken(queue)) {
                return Err(Code::PolicyUnfit);
            }
            self.validate_room_for_partition()?;
        }

        let queue = self.find_or_create_queue(name, SubQueue::Live);
        self.set_held(queue, true);
        Ok(())
    }

    fn seal(&mut self, name: &[u8], partition_index: u32) -> Result<(), Code> {
        let Some(queue) = self.participant(name, partition_index) else { return Ok(()) };
        if self.is_in_use(queue) {
            return Err(Code::TopicInUse);
        }

        // Block new messages, because a partition that has agreed to its deletion must stay empty.
        self.set_held(queue, true);
        Ok(())
    }

    /// Applies the coordinator's policy to a partition, and creates the partition if necessary. No
    /// earlier `Reserve` is required: after a restore, a partition may be missing although clients
    /// already use its name.
    fn adopt(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        id: PolicyId,
        policy: Policy,
        subscriptions_version: u64,
        context: &mut ApplyContext<'_>,
    ) {
        assert!(
            (1..policy.partitions).contains(&id.partition_index),
            "the policy has this partition"
        );

        let queue = self.find_or_create_queue(name, SubQueue::Live);
        let before = self.queues[queue].partition.as_ref();

        // A partition with this name but another index belongs to a different topic.
        let is_in_other_topic = before.is_some_and(|it| it.index != id.partition_index);
        if is_in_other_topic {
            return;
        }

        // A client may have set a newer policy while this shard was below feature level 14. That
        // policy stays, and the coordinator will send it too.
        let has_newer_policy = before.is_some_and(|it| it.version > id.version);
        if !has_newer_policy {
            let starts_new_topic = before.is_none_or(|it| it.is_replaced_by(id));
            if starts_new_topic {
                self.drop_predecessor_state(registry, queue);
            }
            self.join_topic(registry, queue, id, policy, subscriptions_version);
        }

        self.resume_after_change(registry, queue, context);
    }

    /// Drops the deduplication ids and subscriptions of the plain queue or deleted topic that had
    /// this partition's name. A new topic inherits neither.
    fn drop_predecessor_state(&mut self, registry: &mut SessionRegistry, queue: QueueId) {
        self.void_memos(registry, queue);
        self.end_subscribers(registry, queue);
    }

    /// Gives a partition its topic's policy, so that it stops asking whether it belongs to the
    /// topic. If it lacks changes of subscriptions, their fetch is scheduled.
    fn join_topic(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        id: PolicyId,
        policy: Policy,
        subscriptions_version: u64,
    ) {
        self.set_policy(registry, queue, id, policy);
        self.stop_inquiring(queue);
        self.expect_subscriptions(registry, queue, subscriptions_version);
    }

    /// Lets a partition accept messages again once its topic's change is decided. A `Reserve` or
    /// `Seal` may have held it until then.
    fn resume_after_change(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        context: &mut ApplyContext<'_>,
    ) {
        self.set_held(queue, false);
        self.serve_and_prune(registry, queue, context);
    }

    fn release(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        partition_index: u32,
        context: &mut ApplyContext<'_>,
    ) {
        let Some(queue) = self.queues.find(name) else { return };
        self.set_held(queue, false);

        if self.participant(name, partition_index).is_none() {
            self.prune_queue(queue);
            return;
        }

        // An orphaned partition that still has messages keeps them, and asks the coordinator again
        // later.
        let deleted = self.delete_partition(registry, queue, context);
        if deleted.is_err() {
            self.set_control_due(queue, registry.clock() + millis(ORPHAN_INQUIRY_MS));
        }
    }

    /// Asks the coordinator for the changes of subscriptions that the partition lacks, or else
    /// whether it belongs to the topic.
    pub(in crate::machine::queues) fn inquire(
        &mut self,
        now: Elapsed,
        queue: QueueId,
        send: &mut impl FnMut(Control<'_>),
    ) {
        let &Partition { index: partition_index, control_due, .. } = self.partition(queue);
        assert!(
            partition_index > 0 && control_due <= now,
            "another partition than the first is due"
        );

        // The topic's name is derived from the partition's name. That can fail, because below
        // feature level 14 a client could turn a queue of any name into a partition. There is then
        // no coordinator to ask, so stop inquiring.
        let name = &self.queues[queue].name;
        let topic = partition::topic(name, partition_index);
        let has_topic = !topic.is_empty() && topic.len() < name.len();
        if !has_topic {
            return self.stop_inquiring(queue);
        }

        // The question is repeated until an answer sets another due time.
        send(Control { topic, partition_index, verb: self.question_for_coordinator(queue) });
        self.set_control_due(queue, now + millis(TOPIC_INQUIRY_MS));
    }

    /// Cancels the partition's next question to the coordinator.
    fn stop_inquiring(&mut self, queue: QueueId) {
        self.set_control_due(queue, Elapsed::MAX);
    }

    /// Returns `Fetch` if the partition lacks changes of subscriptions, and otherwise `Inquire`.
    fn question_for_coordinator(&self, queue: QueueId) -> Verb<'static> {
        let &Partition { incarnation, policy, .. } = self.partition(queue);
        match self.queues[queue].changes_missing_after() {
            Some(after) => Verb::Fetch { incarnation, after },
            None => Verb::Inquire { incarnation, is_empty: !self.is_in_use(queue), policy },
        }
    }

    /// Answers a client's request to adopt a policy, without changing anything: only the
    /// coordinator sets policies. Returns the partition's policy version if it is at least the
    /// requested one, or 0 if the queue is neither a partition nor reserved as one.
    ///
    /// Fails with `Busy` while the policy has yet to arrive from the coordinator (partition 0), and
    /// with `PolicyUnfit` if the queue is partition 0 or has a different index.
    pub(in crate::machine::queues) fn await_policy(
        &self,
        request: &QueueConfigure<'_>,
    ) -> Result<u64, Code> {
        let Some(row) = self.queues.find(request.name).map(|queue| &self.queues[queue]) else {
            return Ok(NO_POLICY);
        };

        match &row.partition {
            Some(found) if found.index != request.partition || found.index == 0 => {
                Err(Code::PolicyUnfit)
            }
            Some(found) if found.version >= request.version => Ok(found.version),
            None if !row.awaits_topic_change => Ok(NO_POLICY),
            _ => Err(Code::Busy),
        }
    }

    /// Answers a client's request to delete a partition, without changing anything: only the
    /// coordinator deletes partitions. Succeeds if the partition is empty, is gone, or belongs to a
    /// newer topic of the same name. A client sends this request twice: before and after it deletes
    /// partition 0.
    pub(in crate::machine::queues) fn await_deletion(
        &self,
        request: &QueueConfigure<'_>,
    ) -> Result<u64, Code> {
        match self.participant(request.name, request.partition) {
            Some(queue) if self.partition(queue).is_newer_than(request.version) => Ok(NO_POLICY),
            Some(queue) if self.queues[queue].awaits_topic_change => Err(Code::Busy),
            Some(queue) if self.is_in_use(queue) => Err(Code::TopicInUse),
            _ => Ok(NO_POLICY),
        }
    }

    /// True while a queue accepts no message or schedule, because a change of its topic is in
    /// progress.
    pub(in crate::machine) fn awaits_topic_change(&self, name: &[u8]) -> bool {
        self.queues.find(name).is_some_and(|queue| self.queues[queue].awaits_topic_change)
    }

    pub(in crate::machine::queues) fn set_held(
        &mut self,
        queue: QueueId,
        awaits_topic_change: bool,
    ) {
        if self.queues[queue].awaits_topic_change != awaits_topic_change {
            self.save_queue(queue);
            self.queues.row_mut(queue).awaits_topic_change = awaits_topic_change;
        }
    }
}
