//! The coordinator of a topic, partition 0. It creates, grows and deletes the topic atomically, and
//! distributes its policy.
//!
//! # How it works
//!
//! Creation, growth and deletion are two-phase commits over control messages (`control.rs`):
//!
//! 1. The call starts a [`Change`] and is answered `busy`. Its client retries.
//! 2. Each affected partition votes. If it agrees, it is *held*: the queue with its name accepts no
//!    new messages until step 4 (`participant.rs`).
//! 3. Once all partitions have agreed, the retried call commits the change. If a partition has
//!    refused, the retried call gets that error. If the client does not retry, the change times
//!    out.
//! 4. However the change ended, the coordinator *announces* the result: each partition adopts the
//!    policy, or is told that it is not part of the topic.
//!
//! Any other policy change needs only step 4. Applying a client's call sends no control messages
//! itself. It marks them as due, and a [`TOPICS`](crate::entry::kind::TOPICS) log entry sends them
//! when the outbox has room.
//!
//! # Invariants
//!
//! - A policy includes a new partition only after that partition has agreed in step 2. So no client
//!   sends a topic's messages to an unrelated queue that happens to have the partition's name.
//! - A topic is deleted only while all its partitions are empty and held.
//! - A topic has one change at a time, and the next starts after the result was announced. The
//!   outbox preserves that order.
//! - A partition that is held for a change stays held until the result of that same change is
//!   announced.

use super::control::{Control, Verb, partitions_max_for_name};
use super::{NO_POLICY, Partition, PolicyId};
use crate::limits::{TOPIC_CHANGE_MS_MAX, TOPIC_CHANGES_MAX};
use crate::machine::ApplyContext;
use crate::machine::queues::Queues;
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::time::{Elapsed, millis};
use core::ops::Range;
use wire::Code;
use wire::message::QueueConfigure;
use wire::queues::{Policy, SubQueue};

/// A topic's creation, growth or deletion that is in progress.
pub(in crate::machine::queues) struct Change {
    /// Distinguishes this change's votes from those of an earlier change.
    pub(in crate::machine::queues) attempt: u64,
    pub(in crate::machine::queues) kind: ChangeKind,
    /// The indices of the partitions that vote on the change.
    pub(in crate::machine::queues) voters: Range<u32>,
    pub(in crate::machine::queues) phase: Phase,
    /// The time of the coordinator's next step: sending the vote requests or, if they were sent,
    /// announcing the result.
    pub(in crate::machine::queues) due: Elapsed,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(in crate::machine::queues) enum ChangeKind {
    /// Creates a topic with several partitions, or grows one.
    AddPartitions,
    Delete,
}

/// A partition that is not empty, and asks whether it still belongs to its topic.
#[derive(Clone, Copy)]
pub(in crate::machine::queues) struct Orphan {
    pub(super) incarnation: u64,
    pub(super) policy: Policy,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::machine::queues) enum Phase {
    Unsent,
    Voting {
        missing: u32,
    },
    /// A partition has refused the topic change. The client's next retry gets this error code.
    Refused(Code),
    /// The topic change was committed or aborted, but the result has not been announced yet.
    Ended,
}

impl Queues {
    /// Returns the slot and state of a topic's coordinator, which is partition 0.
    pub(in crate::machine::queues) fn coordinator(
        &self,
        topic: &[u8],
    ) -> Option<(QueueId, &Partition)> {
        let queue =
            self.queues.find(topic).filter(|it| self.queues[*it].subscription().is_none())?;
        Some((queue, self.queues[queue].partition.as_deref().filter(|it| it.index == 0)?))
    }

    /// Creates a topic, or changes its policy. Returns the new version.
    ///
    /// An *incarnation* distinguishes a topic from earlier, deleted topics of the same name. Only
    /// `on_inquiry` passes an `orphan_incarnation`, to recreate a missing topic for a partition
    /// that is still in use.
    ///
    /// # Errors
    /// [`Code::Busy`] while the new partitions vote on the change. If one of them refuses, its
    /// error code is returned.
    pub(in crate::machine::queues) fn configure_topic(
        &mut self,
        registry: &mut SessionRegistry,
        topic: &[u8],
        policy: Policy,
        orphan_incarnation: Option<u64>,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, Code> {
        let existing = self.coordinator(topic).map(|(_, partition)| partition);
        let existing_incarnation = existing.map(|it| it.incarnation);
        let existing_partitions = existing.map(|it| it.policy.partitions);

        if policy.partitions > partitions_max_for_name(topic) {
            return Err(Code::PolicyUnfit);
        }
        if self.awaits_topic_change(topic) {
            return Err(Code::Busy);
        }
        if existing.is_none() {
            self.validate_room_for_partition()?;
        }

        // New partitions must vote before the policy includes them. Partition 0 is this one, and
        // does not vote.
        let added = existing_partitions.unwrap_or(1)..policy.partitions;
        if !added.is_empty() {
            let subscriptions =
                self.queues.find(topic).map_or(0, |it| self.queues[it].subscriptions().len());
            self.validate_subscription_partitions(subscriptions * added.len())?;

            // This fails with `Busy` until the vote is decided, and the caller retries.
            self.start_or_check_vote(registry, topic, ChangeKind::AddPartitions, added)?;
        }

        // Any new partitions have agreed, so commit the policy.
        let queue = self.find_or_create_queue(topic, SubQueue::Live);
        let version = registry.issue_number();

        // A topic keeps its incarnation. That of a new topic is the version of its first policy.
        let incarnation = existing_incarnation.or(orphan_incarnation).unwrap_or(version);
        let id = PolicyId { incarnation, version, partition_index: 0 };
        self.set_policy(registry, queue, id, policy);

        self.schedule_announcement(registry, queue);
        self.serve_and_prune(registry, queue, context);
        Ok(version)
    }

    /// Makes the coordinator in `queue` announce its policy and the version of its subscriptions
    /// soon.
    pub(in crate::machine::queues) fn schedule_announcement(
        &mut self,
        registry: &SessionRegistry,
        queue: QueueId,
    ) {
        let topic = &self.queues[queue].name;
        let policy = self.queues[queue].policy();
        let announces = policy.partitions > 1 && !self.will_announce(topic);
        self.set_control_due(queue, if announces { registry.clock() } else { Elapsed::MAX });
    }

    /// Deletes a topic whose partitions are all empty. Returns [`NO_POLICY`], the version of a
    /// queue without a policy.
    ///
    /// # Errors
    /// [`Code::Busy`] while the other partitions are voting on the deletion, and
    /// [`Code::TopicInUse`] if a partition still has a message or a schedule.
    pub(in crate::machine::queues) fn delete_topic(
        &mut self,
        registry: &mut SessionRegistry,
        request: &QueueConfigure<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, Code> {
        // The topic may be gone already, or have been deleted and then created again.
        let Some((queue, topic)) = self.coordinator(request.name) else { return Ok(NO_POLICY) };
        if topic.is_newer_than(request.version) {
            return Ok(NO_POLICY);
        }

        // Partition 0 is this one, so it is checked without a vote.
        if self.is_in_use(queue) {
            // Abort a pending deletion, so that the partitions that agreed accept messages again.
            if self.changes.get(request.name).is_some_and(|it| it.kind == ChangeKind::Delete) {
                self.end_change(registry, request.name);
            }
            return Err(Code::TopicInUse);
        }

        // The other partitions vote. Below feature level 14, a policy could include partitions
        // whose names would be too long. Those cannot exist, and so do not vote.
        let voters = 1..topic.policy.partitions.min(partitions_max_for_name(request.name));
        if !voters.is_empty() {
            self.start_or_check_vote(registry, request.name, ChangeKind::Delete, voters)?;
        }
        self.delete_partition(registry, queue, context)
    }

    /// Asks the partitions in `voters` to vote on a topic change, or checks the vote in progress.
    /// Returns `Ok` once all have agreed; the caller must then commit the change in the same log
    /// entry. If a partition has refused, returns its error code. Until the vote is decided,
    /// returns `Busy`.
    fn start_or_check_vote(
        &mut self,
        registry: &mut SessionRegistry,
        topic: &[u8],
        kind: ChangeKind,
        voters: Range<u32>,
    ) -> Result<(), Code> {
        assert!(voters.start > 0 && !voters.is_empty(), "other partitions vote");

        // The first call only registers the change, and `drive_change` sends the vote requests. If
        // the table of changes is full, a retry registers it.
        let Some(change) = self.changes.get(topic) else {
            if self.changes.len() < TOPIC_CHANGES_MAX {
                let change = Change {
                    attempt: registry.issue_number(),
                    kind,
                    voters,
                    phase: Phase::Unsent,
                    due: registry.clock(),
                };
                self.changes.insert(topic.into(), change);
            }
            return Err(Code::Busy);
        };

        // A different change of this topic must end first.
        if change.kind != kind || change.voters != voters {
            return Err(Code::Busy);
        }

        // The vote is decided once all partitions have agreed, or one has refused.
        let result = match change.phase {
            Phase::Voting { missing: 0 } => Ok(()),
            Phase::Refused(code) => Err(code),
            Phase::Unsent | Phase::Voting { .. } | Phase::Ended => return Err(Code::Busy),
        };
        self.end_change(registry, topic);
        result
    }

    fn end_change(&mut self, registry: &SessionRegistry, topic: &[u8]) {
        let change = self.changes.get_mut(topic).expect("the caller found it");
        change.phase = Phase::Ended;
        change.due = change.due.min(registry.clock());
    }

    /// True if a pending `Change` will announce the topic's policy to the partitions, in which case
    /// the caller must not announce it too. This is the case for a change in `Phase::Ended`, and
    /// for any deletion. Partitions that have agreed to a deletion refuse new messages so that they
    /// stay empty, and an extra announcement would make them accept messages again.
    fn will_announce(&self, topic: &[u8]) -> bool {
        let change = self.changes.get(topic);
        change.is_some_and(|it| it.kind == ChangeKind::Delete || it.phase == Phase::Ended)
    }

    pub(in crate::machine::queues) fn on_vote(
        &mut self,
        now: Elapsed,
        topic: &[u8],
        attempt: u64,
        refusal: Option<Code>,
    ) {
        if let Some(change) = self.changes.get_mut(topic).filter(|it| it.attempt == attempt)
            && let Phase::Voting { missing: missing @ 1.. } = change.phase
        {
            change.phase = refusal.map_or(Phase::Voting { missing: missing - 1 }, Phase::Refused);
            assert!(missing as usize <= change.voters.len(), "each partition votes once");

            // Each vote extends the timeout, so that a change on a slow cluster is not aborted
            // while it makes progress.
            change.due = now + millis(TOPIC_CHANGE_MS_MAX);
        }
    }

    /// Handles a partition's question whether it still belongs to `topic`. If the partition is not
    /// empty, `orphan` describes it, in case the topic has lost it.
    ///
    /// If the partition is outside the topic and is not empty, the topic is recreated or grown to
    /// include it. The added partitions must first vote on that change. So one inquiry starts the
    /// vote, and a later one commits the change.
    ///
    /// Returns `Release` if the partition stays outside the topic and no change is pending.
    /// Otherwise there is no reply.
    pub(in crate::machine::queues) fn on_inquiry(
        &mut self,
        registry: &mut SessionRegistry,
        topic: &[u8],
        partition_index: u32,
        orphan: Option<Orphan>,
        context: &mut ApplyContext<'_>,
    ) -> Option<Verb<'static>> {
        let topic_policy = self.coordinator(topic).map(|(_, it)| it.policy);
        if topic_policy.is_some_and(|policy| partition_index < policy.partitions) {
            // The partition still belongs to the topic. It needs no reply, because whatever made it
            // ask (a restore, or reaching feature level 14) also makes the coordinator announce its
            // policy.
            return None;
        }

        if let Some(orphan) = orphan {
            let included = self.include_orphan(registry, topic, topic_policy, orphan, context);
            match included {
                // The change was committed, and its announcement will answer the partition.
                Ok(()) => return None,
                // The change is not decided yet. The next inquiry continues it.
                Err(Code::Busy) => return None,
                // The change was refused, so the partition stays outside the topic.
                Err(_) => {}
            }
        }

        // A pending change may have reserved this partition, and `Release` would undo that.
        if self.changes.contains_key(topic) { None } else { Some(Verb::Release) }
    }

    /// Starts or continues the change that grows or recreates `topic`, so that it includes an
    /// orphaned partition. `topic_policy` is `None` if the topic is missing.
    ///
    /// # Errors
    /// [`Code::PolicyUnfit`] if the topic is missing and another queue uses its name. Otherwise,
    /// the errors of [`Self::configure_topic`].
    fn include_orphan(
        &mut self,
        registry: &mut SessionRegistry,
        topic: &[u8],
        topic_policy: Option<Policy>,
        orphan: Orphan,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        let is_name_taken = self.queues.find(topic).is_some_and(|queue| self.is_taken(queue));
        if topic_policy.is_none() && is_name_taken {
            return Err(Code::PolicyUnfit);
        }

        // Take the orphan's number of partitions, and its other settings only if the topic is
        // missing.
        let mut policy = topic_policy.unwrap_or(orphan.policy);
        policy.partitions = orphan.policy.partitions.min(partitions_max_for_name(topic));
        policy.settled = policy.settled.min(policy.partitions);

        self.configure_topic(registry, topic, policy, Some(orphan.incarnation), context)?;
        Ok(())
    }

    /// Returns the time at which the next [`TOPICS`](crate::entry::kind::TOPICS) log entry is
    /// needed, or [`Elapsed::MAX`] if no topic work is pending.
    #[inline]
    pub(in crate::machine) fn topics_due(&self) -> Elapsed {
        if self.due_partitions.is_empty() && self.changes.is_empty() {
            return Elapsed::MAX;
        }
        let first = self.due_partitions.keys().next().map_or(Elapsed::MAX, |(due, _)| *due);
        self.changes.values().map(|it| it.due).fold(first, Elapsed::min)
    }

    /// Does one piece of due topic work, which sends at most one control message to each partition
    /// of a topic. Returns false if no work is due. Pending topic changes go first, because clients
    /// wait for them.
    pub(in crate::machine) fn drive_next(
        &mut self,
        registry: &mut SessionRegistry,
        send: &mut impl FnMut(Control<'_>),
        context: &mut ApplyContext<'_>,
    ) -> bool {
        let now = registry.clock();
        let due = self.changes.iter().filter(|(_, it)| it.due <= now);
        if let Some(topic) = due.min_by_key(|(_, it)| it.attempt).map(|(topic, _)| topic.clone()) {
            self.drive_change(now, &topic, send);
            return true;
        }

        let first = self.due_partitions.first_key_value();
        let Some((_, &queue)) = first.filter(|((due, _), _)| *due <= now) else { return false };
        match self.partition(queue).index {
            0 => self.drive_coordinator(registry, queue, send, context),
            _ => self.inquire(now, queue, send),
        }
        true
    }

    /// Takes the next step of a topic change that is due: sends the vote requests or, if they were
    /// sent, removes the change and announces its result.
    fn drive_change(&mut self, now: Elapsed, topic: &[u8], send: &mut impl FnMut(Control<'_>)) {
        let change = self.changes.get_mut(topic).expect("the caller found it");
        assert!(change.due <= now, "no change is aborted early");
        let attempt = change.attempt;
        let voters = change.voters.clone();

        if change.phase == Phase::Unsent {
            change.phase = Phase::Voting { missing: voters.end - voters.start };
            change.due = now + millis(TOPIC_CHANGE_MS_MAX);

            let verb = match change.kind {
                ChangeKind::AddPartitions => Verb::Reserve { attempt },
                ChangeKind::Delete => Verb::Seal { attempt },
            };
            for partition_index in voters {
                send(Control { topic, partition_index, verb });
            }
            return;
        }

        // The change has ended or timed out. Announce the result in either case, so that the
        // partitions that voted accept messages again.
        self.changes.remove(topic);
        self.announce(topic, voters.end, send);
    }

    /// Announces the policy of the coordinator in `queue`, which is due, to the topic's other
    /// partitions.
    fn drive_coordinator(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        send: &mut impl FnMut(Control<'_>),
        context: &mut ApplyContext<'_>,
    ) {
        let topic = self.queues[queue].name.clone();
        let partition = self.partition(queue);
        assert!(partition.index == 0, "only partition 0 announces");

        // Below feature level 14, a client sets the policy, and the coordinator does not manage it.
        if !partition.is_managed {
            self.take_over_policy(registry, queue, &topic, context);
        }

        // The coordinator is no longer due.
        self.set_control_due(queue, Elapsed::MAX);

        self.announce_unless_change_will(&topic, send);
    }

    /// Sends the policy to the topic's other partitions, and releases none. Sends nothing if a
    /// pending change will announce the policy when it ends.
    fn announce_unless_change_will(&self, topic: &[u8], send: &mut impl FnMut(Control<'_>)) {
        if !self.will_announce(topic) {
            let release_below = 0;
            self.announce(topic, release_below, send);
        }
    }

    /// Makes the coordinator in `queue` manage a policy that a client set. Clients copied the
    /// policy to the partitions, and may have stopped halfway. So it is reissued under a new
    /// version, which replaces whichever copy each partition has.
    fn take_over_policy(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        topic: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        let &Partition { incarnation, mut policy, .. } = self.partition(queue);

        // Leave out the partitions whose names would be too long. That also limits `settled`, the
        // number of partitions at the last completed repartitioning.
        policy.partitions = policy.partitions.min(partitions_max_for_name(topic));
        policy.settled = policy.settled.min(policy.partitions);

        let id = PolicyId { incarnation, version: registry.issue_number(), partition_index: 0 };
        self.set_policy(registry, queue, id, policy);
        self.serve_and_prune(registry, queue, context);
    }

    /// Sends the policy to each of the topic's other partitions. A partition index below
    /// `release_below` that is not part of the topic gets `Release` instead.
    fn announce(&self, topic: &[u8], release_below: u32, send: &mut impl FnMut(Control<'_>)) {
        let (queue, current) = self.coordinator(topic).unzip();
        let subscriptions = queue.map_or(0, |queue| self.queues[queue].subscriptions_version());
        let partitions =
            current.map_or(1, |it| it.policy.partitions.min(partitions_max_for_name(topic)));

        for partition_index in 1..release_below.max(partitions) {
            let verb = match current.filter(|_| partition_index < partitions) {
                Some(&Partition { incarnation, version, policy, .. }) => {
                    Verb::Adopt { incarnation, version, policy, subscriptions }
                }
                None => Verb::Release,
            };
            send(Control { topic, partition_index, verb });
        }
    }

    /// Reconciles topics after a restore from a backup. A topic's partitions may disagree, because
    /// the shards were backed up at different times and their cross-shard messages are dropped.
    ///
    /// Pending topic changes are aborted. Every coordinator will announce its policy under a new
    /// version, and every other partition will ask whether it still belongs to its topic.
    pub(in crate::machine) fn reconcile_topics(&mut self, registry: &mut SessionRegistry) {
        self.changes.clear();

        for queue in self.queues.ids() {
            let Some(row) = self.queues.get(queue).filter(|it| it.subscription().is_none()) else {
                continue;
            };

            if let Some(partition_index) = row.partition.as_ref().map(|it| it.index) {
                if partition_index == 0 {
                    self.partition_mut(queue).version = registry.issue_number();
                }
                self.reconcile_subscriptions(registry, queue);
                self.set_control_due(queue, Elapsed::ZERO);
            }

            self.set_held(queue, false);
            self.prune_queue(queue);
        }
    }
}
