//! Topics. A queue with a policy is a partition of a topic: it has dead letters and a circuit
//! breaker, and may retain acknowledged messages.
//!
//! From level 14 on, partition 0 coordinates the others (`coordinator.rs`, `participant.rs`) with
//! control messages (`control.rs`).
//!
//! A message's routing key selects its partition. When a topic grows, the policy assigns some keys
//! to the new partitions. Such a key is *unmigrated* while its old partition still has messages or
//! deduplication ids for it ([`wire::queues::partition`]).

pub(in crate::machine) mod control;
pub(super) mod coordinator;
pub(super) mod dead_letters;
mod participant;
pub(super) mod subscriptions;

use self::dead_letters::DeadLetters;
#[cfg(any(test, feature = "simulator"))]
pub use self::subscriptions::BackfillCopy;
use self::subscriptions::Subscriber;
pub use self::subscriptions::{BackfillDemand, BackfillTurn, Droppable, Unit, awaits_backfill};
use super::NO_POLICY;
use super::delivery::DeliveryResult;
use super::{Queue, Queues};
use crate::limits::{RETAINED_EXPIRED_STEP_MAX, RETENTION_LATE_MS_MAX};
use crate::machine::ApplyContext;
use crate::machine::sessions::{QueueId, QueueTimer, SessionRegistry, Timer};
use crate::time::{Elapsed, millis};
use alloc::boxed::Box;
use wire::Code;
use wire::message::QueueConfigure;
use wire::queues::{Event, Halt, Policy, PolicyAction, Row, SubQueue, partition};

/// The version of the subscriptions of a topic that never had any besides the default.
const NEVER_SUBSCRIBED: u64 = 0;

/// The additional state of a queue that is a partition of a topic.
pub(super) struct Partition {
    pub(super) number: u64,
    /// The version of the topic's first policy. It distinguishes the topic from earlier, deleted
    /// topics of the same name, which had lower values. It is 0 if the topic was created below
    /// feature level 14.
    pub(super) incarnation: u64,
    pub(super) version: u64,
    /// True if the topic's coordinator (partition 0) set the policy, as it does from feature level
    /// 14 on. In a managed partition, expired dead letters do not count towards halting delivery.
    /// Also, a message group cannot move to another partition while it has dead letters in this
    /// one.
    pub(super) is_managed: bool,
    /// The time of the next control message: partition 0 announces its policy, and any other
    /// partition asks whether it still belongs to the topic. [`Elapsed::MAX`] = never.
    pub(super) control_due: Elapsed,
    /// The partition's index in its topic.
    pub(super) index: u32,
    pub(super) policy: Policy,
    pub(super) breaker: Breaker,
    pub(super) unmigrated_keys: UnmigratedKeys,
    /// The longest deduplication window that the partition has ever had, in milliseconds.
    pub(super) dedup_ms_max: u32,
    /// The deadline of the partition's armed timer. This and `is_halted` are derived state.
    pub(super) timer_deadline: Elapsed,
    pub(super) is_halted: bool,
    pub(super) dead: DeadLetters,
    /// Set if the partition belongs to a subscription. `incarnation`, `version` and `policy` are
    /// then the subscription's.
    pub(super) subscription: Option<Box<Subscriber>>,
}

/// Tracks the routing keys that are still in a partition although the topic has grown and the
/// policy assigns them to another.
#[derive(Clone, Copy)]
pub(super) struct UnmigratedKeys {
    /// The highest message id that may have one of these keys.
    pub(super) id_max: u64,
    /// The time by which all their deduplication ids have expired.
    pub(super) dedup_ids_expire: Elapsed,
}

/// Identifies a policy, and the partition that gets it.
#[derive(Clone, Copy)]
pub(super) struct PolicyId {
    pub(super) incarnation: u64,
    pub(super) version: u64,
    pub(super) partition_index: u32,
}

impl Partition {
    /// Creates a partition whose policy is not yet managed by a coordinator (the topic's partition
    /// 0). `control_due` is zero, so the partition starts to exchange control messages as soon as
    /// the shard is at feature level 14.
    pub(super) fn new(number: u64, id: PolicyId, policy: Policy) -> Partition {
        Partition {
            number,
            incarnation: id.incarnation,
            version: id.version,
            is_managed: false,
            control_due: Elapsed::ZERO,
            index: id.partition_index,
            policy,
            breaker: Breaker::CLOSED,
            unmigrated_keys: UnmigratedKeys { id_max: 0, dedup_ids_expire: Elapsed::ZERO },
            dedup_ms_max: 0,
            timer_deadline: Elapsed::MAX,
            is_halted: false,
            dead: DeadLetters::default(),
            subscription: None,
        }
    }

    /// True if this partition's topic was created after policy `version` was issued. That version
    /// then belongs to an earlier, deleted topic with the same name.
    pub(super) fn is_newer_than(&self, version: u64) -> bool {
        (1..self.incarnation).contains(&version)
    }

    /// True if the policy `id` belongs to another topic of the same name, because this partition's
    /// topic was deleted and created again. Normally the `incarnation` fields show that. A
    /// partition that a client created below feature level 14 has none, and counts as replaced if
    /// its policy predates the creation of `id`'s topic.
    pub(super) fn is_replaced_by(&self, id: PolicyId) -> bool {
        match self.is_managed {
            true => self.incarnation != id.incarnation,
            false => self.version < id.incarnation,
        }
    }
}

/// A partition's circuit breaker, with the counts of recent deliveries.
#[derive(Clone, Copy)]
pub(super) struct Breaker {
    /// The end of the counting window or, while the breaker is open, of the pause.
    pub(super) period_end: Elapsed,
    pub(super) is_open: bool,
    /// The number of deliveries that have ended in the counting window, and of failures among them.
    pub(super) deliveries: u64,
    pub(super) failures: u64,
}

impl Breaker {
    const CLOSED: Breaker =
        Breaker { period_end: Elapsed::ZERO, is_open: false, deliveries: 0, failures: 0 };

    /// True if the window has enough deliveries, and their failure rate exceeds the policy's
    /// threshold.
    fn trips(&self, policy: &Policy) -> bool {
        let too_many = self.failures * 100 > self.deliveries * u64::from(policy.breaker_percent);
        self.deliveries >= policy.breaker_min.into() && too_many
    }
}

impl Queues {
    /// Returns the version of a queue's policy, or [`NO_POLICY`].
    pub(super) fn policy_version(&self, queue: Option<QueueId>) -> u64 {
        let partition = queue.and_then(|queue| self.queues[queue].partition.as_ref());
        partition.map_or(NO_POLICY, |it| it.version)
    }

    /// True if the queue exists and has a policy, which makes it a partition of a topic or of one
    /// of the topic's subscriptions.
    #[inline]
    pub(super) fn is_partition(&self, queue: Option<QueueId>) -> bool {
        self.policy_version(queue) != NO_POLICY
    }

    /// Sets or removes a queue's policy. Returns the policy's version.
    pub(super) fn configure(
        &mut self,
        registry: &mut SessionRegistry,
        request: &QueueConfigure<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, Code> {
        if !registry.rules().topic_incarnations {
            return self.configure_uncoordinated(registry, request, context);
        }

        let found = self.queues.find(request.name);
        if found.is_some_and(|queue| self.queues[queue].subscription().is_some()) {
            return Err(Code::SubscriptionUnfit);
        }

        // Only the coordinator (partition 0) changes a topic. The other partitions receive `Adopt`
        // or `Delete`, which just wait for the effect of that change.
        match request.how {
            PolicyAction::Adopt => self.await_policy(request),
            PolicyAction::Delete if request.partition > 0 => self.await_deletion(request),
            PolicyAction::Delete => self.delete_topic(registry, request, context),
            PolicyAction::Open if self.is_partition(found) => Ok(self.policy_version(found)),
            PolicyAction::Open | PolicyAction::Set => {
                let policy = self.requested_policy(request, found)?;
                self.configure_topic(registry, request.name, policy, None, context)
            }
        }
    }

    /// Returns the policy that an `Open` or `Set` request would give to a topic's partition 0.
    /// `found` is that partition's slot, if it exists.
    pub(super) fn requested_policy(
        &self,
        request: &QueueConfigure<'_>,
        found: Option<QueueId>,
    ) -> Result<Policy, Code> {
        let mut policy = if request.how == PolicyAction::Open {
            self.default_policy(request.name)?
        } else {
            // `Set` brings its own policy, and must name the version that it replaces.
            if request.version != self.policy_version(found) {
                return Err(Code::TopicChanged);
            }
            decode_policy(request.policy)?
        };

        if let Some(queue) = found {
            self.validate_policy_fits(queue, &policy)?;
        }
        policy.settled = policy.settled.min(self.settled_max(found, &policy));
        Ok(policy)
    }

    /// Checks that a request may give `policy` to an existing queue. Of a topic's partitions, only
    /// partition 0 takes a policy from a request, and a topic never loses partitions.
    fn validate_policy_fits(&self, queue: QueueId, policy: &Policy) -> Result<(), Code> {
        let Some(partition) = &self.queues[queue].partition else { return Ok(()) };

        let is_partition_0 = partition.index == 0;
        let removes_partitions = policy.partitions < partition.policy.partitions;
        if !is_partition_0 || removes_partitions {
            return Err(Code::PolicyUnfit);
        }
        Ok(())
    }

    /// Returns the upper bound for the `settled` field of `new_policy`, which is the number of
    /// partitions over which all keys have already been spread.
    fn settled_max(&self, found: Option<QueueId>, new_policy: &Policy) -> u32 {
        match found {
            // Keys may exist, and none has moved yet to the partitions that the new policy adds. A
            // plain queue counts as 1 partition.
            Some(queue) if self.is_partition(found) || self.has_rows(queue) => {
                self.queues[queue].policy().partitions.min(new_policy.partitions)
            }
            // There are no keys to spread.
            _ => new_policy.partitions,
        }
    }

    /// Returns the policy that the namespace of `name` gives to a topic that `Open` creates.
    ///
    /// # Errors
    /// [`Code::TopicUnknown`] if the namespace's quota forbids such a creation.
    fn default_policy(&self, name: &[u8]) -> Result<Policy, Code> {
        let quota = self.quota(name);
        if quota.creates { Ok(quota.policy) } else { Err(Code::TopicUnknown) }
    }

    /// True if a queue has messages, groups, schedules or `Memo` records. Records left by a deleted
    /// topic do not count.
    pub(super) fn has_rows(&self, queue: QueueId) -> bool {
        let row = &self.queues[queue];
        !row.backlog.is_empty() || row.groups > 0 || row.memos > 0 || self.has_schedules(queue)
    }

    fn has_schedules(&self, queue: QueueId) -> bool {
        self.schedules.of(queue, 0).next().is_some()
    }

    /// True if a queue has a schedule, or a message in any of its sub-queues or subscriptions.
    pub(super) fn is_in_use(&self, queue: QueueId) -> bool {
        let has_messages = |queue| {
            self.sum_sub_queues(Some(queue), |side| u64::from(!side.backlog.is_empty())) > 0
        };
        self.with_subscriptions(queue).any(has_messages) || self.has_schedules(queue)
    }

    /// Gives a queue the policy `id`. A plain queue becomes a partition, and keeps its messages.
    pub(super) fn set_policy(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        id: PolicyId,
        policy: Policy,
    ) {
        let old_policy = *self.queues[queue].policy();
        let has_rows = self.with_subscriptions(queue).any(|queue| self.has_rows(queue));

        if self.queues[queue].partition.is_none() {
            // The plain queue may have deduplication ids, which last for its old window.
            let dedup_ms_max = if has_rows { old_policy.dedup_ms } else { 0 };
            let new = Partition::new(registry.issue_number(), id, policy);
            self.make_partition(queue, Partition { dedup_ms_max, ..new });
        }
        self.store_policy(registry, queue, id, policy);

        // With more partitions, some of the keys that are here now belong to another one.
        if has_rows && policy.partitions != old_policy.partitions {
            self.note_unmigrated_key(registry, queue);
        }
    }

    /// Writes the policy `id` into the state of an existing partition.
    fn store_policy(
        &mut self,
        registry: &SessionRegistry,
        queue: QueueId,
        id: PolicyId,
        policy: Policy,
    ) {
        // From feature level 14 on, every policy comes from the topic's coordinator.
        let is_managed = registry.rules().topic_incarnations;
        if is_managed && !self.partition(queue).is_managed {
            self.managed_partitions += 1;
        }

        let partition = self.partition_mut(queue);
        assert!(partition.version <= id.version, "versions rise");
        assert!(partition.index == id.partition_index, "a partition keeps its place");
        partition.incarnation = id.incarnation;
        partition.version = id.version;
        partition.is_managed = is_managed;
        partition.policy = policy;
        partition.dedup_ms_max = partition.dedup_ms_max.max(policy.dedup_ms);

        // A policy without a circuit breaker also ends the pause of an open one.
        if policy.breaker_percent == 0 {
            partition.breaker = Breaker::CLOSED;
        }
    }

    pub(super) fn make_partition(&mut self, queue: QueueId, partition: Partition) {
        let name = self.queues[queue].name.clone();
        let sub_queues = [
            queue,
            self.find_or_create_queue(&name, SubQueue::Dead),
            self.find_or_create_queue(&name, SubQueue::Kept),
        ];
        for side in sub_queues {
            self.queues.rows_mut()[side].sub_queues = Some(sub_queues);
        }

        self.managed_partitions += usize::from(partition.is_managed);
        if partition.control_due != Elapsed::MAX {
            self.due_partitions.insert((partition.control_due, partition.number), queue);
        }

        self.save_queue(queue);
        let before = self.queues.row_mut(queue).partition.replace(Box::new(partition));
        assert!(before.is_none(), "it was a plain queue");
        self.partitions += 1;
    }

    /// Sets the time at which a partition next sends control messages.
    pub(super) fn set_control_due(&mut self, queue: QueueId, due: Elapsed) {
        let partition = self.partition_mut(queue);
        let before = core::mem::replace(&mut partition.control_due, due);
        let number = partition.number;

        let listed = self.due_partitions.remove(&(before, number));
        assert!(listed == (before != Elapsed::MAX).then_some(queue), "what is due is listed");
        if due != Elapsed::MAX {
            self.due_partitions.insert((due, number), queue);
        }
    }

    /// Turns an empty partition back into a plain queue. Returns its new policy version, which is
    /// [`NO_POLICY`].
    pub(super) fn delete_partition(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, Code> {
        let Some(sub_queues) = self.queues[queue].sub_queues else { return Ok(NO_POLICY) };
        if self.is_in_use(queue) {
            return Err(Code::TopicInUse);
        }

        // A later queue of this name must not inherit the deduplication ids and reader offsets.
        if registry.rules().topic_incarnations {
            self.void_memos(registry, queue);
        }

        // End the partition's named subscriptions, and cancel its next control message.
        self.end_subscribers(registry, queue);
        self.set_control_due(queue, Elapsed::MAX);

        // Remove the partition's state and its timer, and subtract it from the shard's counts.
        let partition =
            self.queues.row_mut(queue).partition.take().expect("the queue is a partition");
        registry.disarm(partition.timer_deadline, partition.number);
        self.halted_partitions -= u64::from(partition.is_halted);
        self.managed_partitions -= usize::from(partition.is_managed);
        self.partitions -= 1;

        // Each sub-queue is now a plain queue, whose row is pruned if it is unused.
        for side in sub_queues {
            self.queues.rows_mut()[side].sub_queues = None;
            self.serve_and_prune(registry, side, context);
        }
        Ok(NO_POLICY)
    }

    pub(super) fn partition(&self, queue: QueueId) -> &Partition {
        self.queues[queue].partition.as_ref().expect("it is a partition")
    }

    pub(super) fn partition_mut(&mut self, queue: QueueId) -> &mut Partition {
        self.save_queue(queue);
        self.queues.row_mut(queue).partition.as_mut().expect("it is a partition")
    }

    /// The reason, if any, for which a queue has stopped delivering.
    #[inline]
    pub(super) fn halt_reason(&self, row: &Queue) -> Halt {
        let Some(partition) = &row.partition else { return Halt::No };
        let subscription = partition.subscription.as_ref();
        let is_dead_full = |dead: QueueId| is_full(&self.queues[dead], partition);

        if partition.policy.paused || subscription.is_some_and(|it| !it.delivers()) {
            Halt::Paused
        } else if partition.breaker.is_open {
            Halt::Breaker
        } else if row.sub_queue(SubQueue::Dead).is_some_and(is_dead_full) {
            Halt::DeadFull
        } else {
            Halt::No
        }
    }

    /// Counts a finished delivery, and opens the circuit breaker if too many have failed. Returns
    /// true if the breaker is open afterwards.
    pub(super) fn count_for_breaker(
        &mut self,
        registry: &SessionRegistry,
        queue: QueueId,
        result: DeliveryResult,
    ) -> bool {
        let has_breaker = self.queues[queue].policy().breaker_percent > 0;
        if !has_breaker {
            return false;
        }

        let now = registry.clock();
        let Partition { breaker, policy, .. } = self.partition_mut(queue);
        if breaker.is_open {
            return true;
        }

        // The previous counting window has ended, so start a new one.
        if breaker.period_end <= now {
            *breaker =
                Breaker { period_end: now + millis(policy.breaker_window_ms), ..Breaker::CLOSED };
        }

        let has_failed = result == DeliveryResult::Failed;
        breaker.deliveries += 1;
        breaker.failures += u64::from(has_failed);
        assert!(breaker.failures <= breaker.deliveries, "a delivery fails once");

        if has_failed && breaker.trips(policy) {
            breaker.is_open = true;
            breaker.period_end = now + millis(policy.breaker_pause_ms);
        }
        breaker.is_open
    }

    /// Returns the sub-queue slot, the id and the retention deadline of a partition's oldest
    /// retained message.
    fn oldest_retained(&self, row: &Queue) -> Option<(QueueId, u64, Elapsed)> {
        let retained = row.sub_queue(SubQueue::Kept)?;
        let first = self.queues[retained].backlog.first()?;
        Some((retained, first.id, first.pushed + millis(row.policy().retain_ms)))
    }

    /// The deadline for a partition's timer: when its open circuit breaker closes, its oldest
    /// retained message expires, or it has work as a subscription, whichever is first. The expiry
    /// time is rounded up, so that one firing drops many messages.
    pub(super) fn partition_deadline(&self, row: &Queue) -> Elapsed {
        let round = |at: Elapsed| Elapsed(at.0.next_multiple_of(RETENTION_LATE_MS_MAX * 1_000_000));
        let retained = self.oldest_retained(row).map_or(Elapsed::MAX, |(.., until)| round(until));
        let due = row.subscription().map_or(retained, |it| retained.min(it.work_due));
        let open = row.partition.as_ref().filter(|it| it.breaker.is_open);
        open.map_or(due, |it| due.min(it.breaker.period_end))
    }

    /// Updates a partition's timer and halted flag after a change.
    pub(super) fn refresh_partition(&mut self, registry: &mut SessionRegistry, queue: QueueId) {
        let row = &self.queues[queue];
        let due = self.partition_deadline(row);
        let is_halted = matches!(self.halt_reason(row), Halt::Breaker | Halt::DeadFull);

        let partition =
            self.queues.rows_mut()[queue].partition.as_mut().expect("it is a partition");
        self.halted_partitions += u64::from(is_halted);
        self.halted_partitions -= u64::from(partition.is_halted);
        partition.is_halted = is_halted;

        if partition.timer_deadline != due {
            registry.disarm(partition.timer_deadline, partition.number);
            partition.timer_deadline = due;
            registry.arm(due, partition.number, Timer::Queue(QueueTimer::Partition, queue.0));
        }
    }

    /// Handles a partition's timer: closes its circuit breaker if due, drops some expired retained
    /// messages, and continues a subscription's background work. Returns `queue`, which the caller
    /// must advance to arm the timer again.
    pub(super) fn partition_due(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
    ) -> QueueId {
        let now = registry.clock();
        let partition = self.partition_mut(queue);
        assert!(partition.timer_deadline <= now, "it is due");
        partition.timer_deadline = Elapsed::MAX;

        if partition.breaker.is_open && partition.breaker.period_end <= now {
            partition.breaker = Breaker::CLOSED;
        }

        self.drop_expired_retained(registry, queue, now);

        if self.queues[queue].subscription().is_some_and(|it| it.work_due <= now) {
            self.subscription_due(registry, queue);
        }
        queue
    }

    /// Drops up to `RETAINED_EXPIRED_STEP_MAX` of a partition's messages whose retention has ended.
    fn drop_expired_retained(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        now: Elapsed,
    ) {
        for _ in 0..RETAINED_EXPIRED_STEP_MAX {
            let oldest = self.oldest_retained(&self.queues[queue]);
            let Some((retained, id, retained_until)) = oldest else { break };
            if retained_until > now {
                break;
            }

            let message = self.message(retained, id);
            self.unlink(registry, &message);
            self.discard(&message);
            self.record_event(registry, &message, Event::Expired);
        }
    }

    /// True if the topic's policy assigns `key` to a partition other than `queue`.
    pub(super) fn is_assigned_elsewhere(&self, queue: QueueId, key: &[u8]) -> bool {
        let it = self.queues[queue].partition.as_ref();
        it.is_some_and(|it| partition::of(key, it.policy.partitions) != it.index)
    }

    /// Called when a message with `key` is accepted. If the policy assigns the key to another
    /// partition, extends `Partition::unmigrated_keys` to cover the message.
    pub(super) fn note_key_if_unmigrated(
        &mut self,
        registry: &SessionRegistry,
        queue: QueueId,
        key: &[u8],
    ) {
        if self.is_assigned_elsewhere(queue, key) {
            self.note_unmigrated_key(registry, queue);
        }
    }

    /// Records that the partition's current messages and deduplication ids may have keys that the
    /// policy assigns to another partition.
    fn note_unmigrated_key(&mut self, registry: &SessionRegistry, queue: QueueId) {
        let partition = self.partition_mut(queue);
        let dedup_ids_expire = registry.clock() + millis(partition.dedup_ms_max);
        partition.unmigrated_keys = UnmigratedKeys { id_max: registry.issued(), dedup_ids_expire };
    }
}

/// Decodes and validates the policy in a request.
pub(super) fn decode_policy(bytes: &[u8]) -> Result<Policy, Code> {
    Policy::only(bytes).ok().filter(Policy::is_fit).ok_or(Code::PolicyUnfit)
}

impl Queues {
    /// True if the partition or one of its subscriptions may still have a key that the policy
    /// assigns to another partition.
    pub(super) fn has_unmigrated_keys(&self, row: &Queue, now: Elapsed) -> bool {
        let Some(partition) = &row.partition else { return false };
        let UnmigratedKeys { id_max, dedup_ids_expire } = partition.unmigrated_keys;
        let Policy { partitions, settled, .. } = partition.policy;

        let has_messages = |row: &Queue| {
            let has_dead =
                |own: &Partition| own.dead.has_unmigrated_keys(partition.index, partitions);
            row.backlog.first().is_some_and(|first| first.id <= id_max)
                || (settled < partitions && row.partition.as_deref().is_some_and(has_dead))
        };

        (now < dedup_ids_expire && row.memory > 0)
            || has_messages(row)
            || row.subscriptions().iter().any(|queue| has_messages(&self.queues[*queue]))
    }
}

/// True if the dead letters have reached `dead_max`, the limit that halts delivery. If the
/// partition `is_managed`, messages that were dead-lettered because their TTL expired do not count,
/// as they do not indicate failing consumers.
fn is_full(dead: &Queue, partition: &Partition) -> bool {
    let expired = if partition.is_managed { partition.dead.expired } else { 0 };
    let failed = dead.counts.messages() - expired;
    failed >= partition.policy.dead_max
}
