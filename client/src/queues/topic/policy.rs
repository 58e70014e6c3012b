//! Reading, caching and changing a topic's policy, and propagating it to the partitions.
//!
//! Partition 0 has the authoritative policy. After changing or deleting it, the client sends a
//! `QueueConfigure` request to each other partition. Below feature level 14, that request copies or
//! deletes the partition's policy. From level 14 on the servers do that themselves, and the same
//! request only waits until they have finished.

use super::{Page, Policy, QueueState, Quota, Selection, SubQueue, Topic, all, partial_failure};
use crate::limits::{BACKOFF_MAX, BACKOFF_MIN, POLICY_CHANGES_MAX, POLICY_READ_EVERY};
use crate::runtime::call::Op;
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::joint::Joint;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::future::poll_fn;
use std::ops::Range;
use std::pin::Pin;
use std::sync::{Arc, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use wire::message::{QueueConfigure, QueueShow};
use wire::queues::{PolicyAction, QueueReport, Row, partition};
use wire::text::Readable;
use wire::{Call, Code};

/// A topic's policy and its version, as read from partition 0.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct KnownPolicy {
    /// The policy's version; 0 = the name is not a topic.
    pub version: u64,
    pub policy: Policy,
}

/// The cached policy and the round-robin counters that the clones of a `Topic` share.
pub(super) struct TopicCache {
    pub known: Option<KnownPolicy>,
    read_at: Moment,
    /// The policy refresh in flight, which reads partition 0. No call waits for the refresh, so the
    /// other partitions stay usable while partition 0 has no leader.
    reading: Option<Pending<Page>>,
    /// The policy lookups in flight, which concurrent calls share. The lookup at index 1 may create
    /// the topic, and the one at index 0 may not.
    lookups: [Weak<Joint<KnownPolicy>>; 2],
    /// The number of sends so far. It is used to spread keyless messages over the partitions
    /// round-robin.
    pub rotation: u64,
    /// The number of pops so far. It selects the partition that a pop serves first. It is separate
    /// from `rotation`, because with one shared counter, a caller that alternates sends and pops
    /// would skip every other partition.
    pub pops: u64,
}

impl KnownPolicy {
    pub const PLAIN: KnownPolicy = KnownPolicy { version: 0, policy: Policy::PLAIN };

    /// Returns false if the name is a plain queue, or is unused.
    fn is_topic(self) -> bool {
        self.version > 0
    }

    fn of(page: &Page) -> Result<KnownPolicy, Error> {
        let QueueState { version, partition, policy, .. } = page.only()?;
        // If a partition other than 0 is addressed by its own name, it acts as a plain queue.
        Ok(if partition == 0 { KnownPolicy { version, policy } } else { KnownPolicy::PLAIN })
    }

    /// Returns the policy to cache in place of `self`, or `None` to clear the cache. `refreshed` is
    /// the policy that a background refresh has read, or `None` if the refresh failed.
    fn after_refresh(self, refreshed: Option<KnownPolicy>) -> Option<KnownPolicy> {
        match refreshed {
            // Accept an equal version too: a subscription's version stays the same when its topic
            // grows.
            Some(read) if read.version >= self.version => Some(read),
            // Either the topic was deleted or this reply is stale. Clear the cache, so that a new
            // lookup finds out which.
            Some(read) if read.version == 0 => None,
            // The refresh has returned an older version, or has failed.
            Some(_) | None => Some(self),
        }
    }
}

impl TopicCache {
    pub fn new(rotation: u64) -> TopicCache {
        let lookups = Default::default();
        TopicCache {
            known: None,
            read_at: Moment(0),
            reading: None,
            lookups,
            rotation,
            pops: rotation,
        }
    }
}

impl Topic {
    /// Reads the topic's policy. Returns `None` if the name is not a topic, which is always the
    /// case below feature level 12.
    pub fn policy(&self) -> Pending<Option<Policy>> {
        let name = &self.partition(0);
        let op = Op::new(QueueShow { cursor: 0, shown: QueueReport::Standing, name });
        let topic = self.clone();

        self.handle.call(op.without_level_retries(), Duration::ZERO, None, move |_, outcome| {
            if let Err(Error::Refused { code: Code::LevelTooLow | Code::UnknownKind, .. }) = outcome
            {
                return Ok(None);
            }
            let known = topic.remember(&Page::of(outcome?))?;
            Ok(known.is_topic().then_some(known.policy))
        })
    }

    /// Returns whether the name is that of a topic, or of a plain queue with messages, schedules or
    /// waiting consumers.
    pub fn exists(&self) -> Operation<bool> {
        self.operation(|topic| async move {
            if topic.named_subscription().is_some() {
                return Ok(topic.policy().await?.is_some());
            }
            Ok(topic.read_policy().await?.is_topic()
                || !topic.is_unused().await?
                || !topic.schedules().await?.is_empty())
        })
    }

    /// Creates the topic. A plain queue with the same name becomes its partition 0.
    ///
    /// The code is `TopicChanged` if the topic exists with a different policy, and `PolicyUnfit` if
    /// another queue has the name of a partition, such as `NAME#3`.
    pub fn create(&self, policy: Policy) -> Operation<()> {
        let policy = Policy { settled: policy.partitions, ..policy };
        self.operation(|topic| async move {
            topic.check_not_subscription("configure topic")?;
            if !topic.read_policy().await?.is_topic() {
                topic.validate_names(1..policy.partitions).await?;
            }

            let set = topic.write_policy(KnownPolicy { version: 0, policy }).await;
            if !is_version_conflict(&set) {
                set.clone()?;
            }

            // If the topic exists already, the call succeeds only if it has the requested policy.
            let found = topic.propagate_written_policy().await?;
            let is_requested = policy == Policy { settled: policy.settled, ..found };
            if is_requested { Ok(()) } else { set }
        })
    }

    /// Creates the topic with `change` applied to its namespace's default policy, or applies
    /// `change` to the existing topic. Returns the policy. A service can call this at every start:
    /// settings that `change` leaves alone keep their values, and a topic that already has more
    /// partitions keeps them.
    pub fn declare(&self, change: impl Fn(&mut Policy) + Send + 'static) -> Operation<Policy> {
        self.operation(|topic| async move {
            topic.check_not_subscription("configure topic")?;

            // Create the topic if it is missing. It is no error if another client does so first.
            let exists = topic.read_policy().await?.is_topic();
            if !exists {
                let mut policy = topic.read_quota().await?.policy;
                change(&mut policy);
                let created = topic.create(policy).await;
                if !is_version_conflict(&created) {
                    created?;
                }
            }

            // Apply `change` to the topic that now exists, but never reduce its partitions.
            let declared = topic.configure(move |policy| {
                let partitions = policy.partitions;
                change(policy);
                policy.partitions = policy.partitions.max(partitions);
            });
            declared.await
        })
    }

    /// Applies `change` to the policy in all partitions, and returns the new policy. If another
    /// client updates the policy concurrently, `change` is called again on the updated policy.
    /// Changes to the field `settled` are ignored.
    ///
    /// On a handle from [`Topic::without_creating`], this still turns an existing plain queue into
    /// a topic. It fails with the code `TopicUnknown` if the name is not a topic and has no
    /// messages or consumers.
    pub fn configure(&self, change: impl Fn(&mut Policy) + Send + 'static) -> Operation<Policy> {
        if self.named_subscription().is_some() {
            return self.configure_subscription(change);
        }

        self.operation(|topic| async move {
            // Read, change and write the policy, and start over if another client has written
            // first.
            for _ in 0..POLICY_CHANGES_MAX {
                let before = topic.read_or_create_policy().await?;

                // A handle from `without_creating` has not created the topic above. It may only
                // convert a plain queue that is in use.
                if !before.is_topic() && topic.is_unused().await? {
                    return Err(topic.refused("configure topic", 0, Code::TopicUnknown));
                }

                let mut after = before;
                change(&mut after.policy);
                // `settled`, the partition count at the last completed growth, is not the caller's
                // to change.
                after.policy.settled = before.policy.settled;

                let added_partitions = before.policy.partitions..after.policy.partitions;
                topic.validate_names(added_partitions).await?;

                let written =
                    if after == before { Ok(()) } else { topic.write_policy(after).await };
                if is_version_conflict(&written) {
                    continue;
                }
                written?;

                // Only partition 0 was written, so copy its policy to the other partitions.
                return topic.propagate_written_policy().await;
            }
            Err(topic.refused("configure topic", 0, Code::TopicChanged))
        })
    }

    /// Increases the number of partitions to `partitions`. Fails with the code `PolicyUnfit` if the
    /// topic already has more partitions, or if another queue has the name of a new partition.
    pub fn grow(&self, partitions: u32) -> Operation<Policy> {
        self.configure(move |policy| policy.partitions = partitions)
    }

    /// Pauses delivery. Sends are still accepted.
    pub fn pause(&self) -> Operation<Policy> {
        self.configure(|policy| policy.paused = true)
    }

    /// Resumes delivery after a pause.
    pub fn resume(&self) -> Operation<Policy> {
        self.configure(|policy| policy.paused = false)
    }

    /// Deletes the topic, with its subscriptions, its schedules and its live, dead-letter and
    /// retained messages. With an active producer it can fail with the code `TopicInUse`. After any
    /// failure, some of those may already be gone.
    ///
    /// On a handle from [`Topic::subscription`], it deletes only that subscription and its
    /// messages.
    pub fn delete(&self) -> Operation<()> {
        if self.subscription.is_some() {
            return self.operation(Topic::unsubscribe);
        }

        self.operation(|topic| async move {
            topic.check_not_partition().await?;

            topic.delete_subscriptions().await?;
            for schedule in topic.schedules().await? {
                topic.unschedule(schedule.label).await?;
            }
            for side in SubQueue::ALL {
                topic.purge(Selection::of(*side)).await?;
            }

            topic.delete_partitions().await
        })
    }

    /// Deletes the policy from each of the topic's partitions, which must have been emptied.
    async fn delete_partitions(&self) -> Result<(), Error> {
        let known = self.read_policy().await?;
        let others = self.partitions_after_first(known.policy.partitions).await?;
        let delete = |partition| self.send_policy_action(partition, PolicyAction::Delete, known);

        // Delete partition 0, which has the authoritative policy, after the others.
        all(others.iter().copied().map(delete)).await?;
        delete(0).await?;
        self.cache().known = None;

        // Below feature level 14, a producer may have recreated one of the others meanwhile, so
        // delete them a second time.
        let deleted_again = all(others.iter().copied().map(delete)).await;
        if let Err(error) = deleted_again {
            // Restore the topic, so that consumers can reach the messages in the partitions that
            // remain.
            self.recreate(known.policy).await?;
            return Err(error);
        }
        Ok(())
    }

    /// Returns the partition numbers in `1..partitions`, except those whose name belongs to another
    /// topic.
    async fn partitions_after_first(&self, partitions: u32) -> Result<Vec<u32>, Error> {
        let states = self.partition_states(partitions).await?;

        let mut numbers = Vec::new();
        for (number, state) in (0..).zip(&states).skip(1) {
            let is_of_another_topic = state.version > 0 && state.partition != number;
            if !is_of_another_topic {
                numbers.push(number);
            }
        }
        Ok(numbers)
    }

    /// Fails if a partition in `added` would have a name that is too long or belongs to another
    /// queue. From feature level 14 on the servers also check this, atomically, but their error
    /// does not identify the name.
    async fn validate_names(&self, added: Range<u32>) -> Result<(), Error> {
        // An excessive partition count is left for the server to refuse.
        if added.is_empty() || added.end > wire::limits::PARTITIONS_MAX {
            return Ok(());
        }
        if !wire::name::is_valid(&self.partition(added.end - 1)) {
            let what = "its name leaves no room for a partition's number. Use a shorter name, or fewer partitions";
            return Err(self.invalid("configure topic", what));
        }

        let pages = all(added.clone().map(|partition| self.show_state(partition))).await?;
        for (partition, page) in added.zip(&pages) {
            let state: QueueState<'_> = page.only()?;
            if is_another_queue(&state, partition) {
                let subject = self.subject("configure topic");
                let node = format!("partition {partition}");
                let text = format!(
                    "the queue \"{}\" has the name of this partition. Empty or delete that queue, or choose another name for the topic",
                    state.name.readable()
                );
                return Err(Error::Refused {
                    code: Code::PolicyUnfit,
                    subject,
                    node,
                    text,
                    detail: None,
                });
            }
        }
        Ok(())
    }

    /// Fails if this name is a partition of another topic, because a partition must not be deleted
    /// on its own.
    async fn check_not_partition(&self) -> Result<(), Error> {
        let at = self.show_state(0).await?.only::<QueueState<'_>>()?.partition;
        let owner = Topic::new(self.handle.clone(), partition::topic(&self.name, at));
        if at > 0 && at < owner.read_policy().await?.policy.partitions {
            let owner = owner.name.readable();
            let what = format!(
                "it is partition {at} of the topic \"{owner}\". Delete that topic, or purge this partition"
            );
            return Err(self.invalid("delete topic", what));
        }
        Ok(())
    }

    /// Returns true if a plain queue has no messages and no waiting consumers.
    async fn is_unused(&self) -> Result<bool, Error> {
        let page = self.show_state(0).await?;
        let QueueState { bytes, waiters, .. } = page.only()?;
        Ok(bytes == 0 && waiters == 0)
    }

    /// Recreates a topic that was just deleted, unless another client has already recreated it.
    async fn recreate(&self, policy: Policy) -> Result<(), Error> {
        let set = self.write_policy(KnownPolicy { version: 0, policy }).await;
        if !is_version_conflict(&set) {
            set?;
        }
        self.propagate().await.map(drop)
    }

    pub(super) fn cache(&self) -> MutexGuard<'_, TopicCache> {
        self.cache.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the cached policy, or looks it up. A stale policy is harmless, because partitions
    /// redirect misrouted messages.
    pub(super) async fn look_up_policy(&self) -> Result<KnownPolicy, Error> {
        match self.cached().filter(|known| known.is_topic() || !self.creates) {
            Some(known) => Ok(known),
            None => {
                let lookup = self.lookup();
                poll_fn(|context| lookup.poll(context)).await
            }
        }
    }

    /// Returns the policy lookup that is in progress, or starts one.
    fn lookup(&self) -> Arc<Joint<KnownPolicy>> {
        let mut cache = self.cache();
        let current = &mut cache.lookups[usize::from(self.creates)];
        if let Some(lookup) = current.upgrade().filter(|it| !it.is_done()) {
            return lookup;
        }

        let new = Arc::new(Joint::new(
            self.operation(|topic| async move { topic.read_or_create_policy().await }),
        ));
        *current = Arc::downgrade(&new);
        new
    }

    /// Returns the cached policy without waiting. Also starts a background refresh when one is due,
    /// and applies the result of a finished one.
    fn cached(&self) -> Option<KnownPolicy> {
        let now = Moment::now();
        let mut cache = self.cache();
        let known = cache.known?;

        if let Some(reading) = &mut cache.reading {
            // No call waits for the refresh, so it needs no waker.
            let polled = Pin::new(reading).poll(&mut Context::from_waker(Waker::noop()));
            if let Poll::Ready(page) = polled {
                let refreshed = page.and_then(|page| KnownPolicy::of(&page)).ok();
                cache.known = known.after_refresh(refreshed);
                cache.reading = None;
            }
        } else if now.since(cache.read_at) >= POLICY_READ_EVERY {
            cache.reading = Some(self.show_state(0));
            cache.read_at = now;
        }
        cache.known
    }

    /// Caches the policy. A missing subscription is not cached, because it would then act as an
    /// empty plain queue.
    fn remember(&self, page: &Page) -> Result<KnownPolicy, Error> {
        let known = KnownPolicy::of(page)?;
        let mut cache = self.cache();
        cache.known = (!self.is_missing_subscription(known)).then_some(known);
        cache.read_at = Moment::now();
        Ok(known)
    }

    fn is_missing_subscription(&self, known: KnownPolicy) -> bool {
        !known.is_topic() && self.named_subscription().is_some()
    }

    /// Reads the current policy from partition 0.
    pub(super) async fn read_policy(&self) -> Result<KnownPolicy, Error> {
        self.validate_subscription()?;
        let known = self.remember(&self.show_state(0).await?)?;
        if self.is_missing_subscription(known) {
            return Err(self.refused("use topic", 0, Code::SubscriptionUnknown));
        }
        Ok(known)
    }

    /// Reads the quota of the topic's namespace, which includes the default policy for new topics.
    async fn read_quota(&self) -> Result<Quota, Error> {
        self.show(0, QueueReport::Quota, 0).await?.only()
    }

    /// Like `read_policy`, but first creates the topic if it is missing and this handle may create
    /// it.
    pub(super) async fn read_or_create_policy(&self) -> Result<KnownPolicy, Error> {
        let known = self.read_policy().await?;
        if known.is_topic() || !self.creates {
            return Ok(known);
        }

        let quota = self.read_quota().await?;
        if quota.creates {
            self.validate_names(1..quota.policy.partitions).await?;
        }

        self.send_policy_action(0, PolicyAction::Open, known).await?;
        self.propagate().await
    }

    /// Refreshes the policy, and copies it to `partitions`, which have reported an outdated policy
    /// version.
    pub(super) async fn repair_partitions(&self, partitions: &[u32]) -> Result<KnownPolicy, Error> {
        let known = self.read_or_create_policy().await?;
        let later = partitions.iter().filter(|it| (1..known.policy.partitions).contains(it));
        all(later.map(|partition| self.adopt(*partition, known))).await?;

        // The topic may have been deleted between the read above and the copies. The partitions
        // would then accept messages that no consumer reads. The second read recreates the
        // topic in that case.
        self.read_or_create_policy().await
    }

    /// Copies the policy that was just set in partition 0 to the topic's other partitions.
    async fn propagate_written_policy(&self) -> Result<Policy, Error> {
        let half = |error: Error| {
            partial_failure(self.subject("configure topic"), "partition 0 has its policy", &error)
        };
        Ok(self.propagate().await.map_err(half)?.policy)
    }

    async fn propagate(&self) -> Result<KnownPolicy, Error> {
        let known = self.read_policy().await?;
        let adopt = |partition| self.adopt(partition, known);
        all((1..known.policy.partitions).map(adopt)).await?;
        Ok(known)
    }

    /// Reads the policy, and finishes any work that a policy change has left:
    ///
    /// - If a partition has a different policy version, copies the policy to all partitions again.
    /// - If partitions were added, and no partition still holds a key that belongs in a new one,
    ///   marks the growth as complete by setting `settled`.
    ///
    /// Returns the latest policy version that is known to need no such work. Pass it as
    /// `reconciled` to the next call, which skips the checks if the version is unchanged.
    pub(super) async fn reconcile(&self, reconciled: u64) -> Result<u64, Error> {
        if self.named_subscription().is_none() {
            return self.reconcile_topic(reconciled).await;
        }

        let policy = self.read_policy().await?.policy;
        if policy.settled == policy.partitions {
            return Ok(reconciled);
        }

        // The topic may have no other consumer to complete its growth. This one may lack the
        // permission to do so.
        Ok(self.whole_topic().reconcile_topic(reconciled).await.unwrap_or(reconciled))
    }

    /// Implements [`Topic::reconcile`] for the topic itself. `reconciled` is the last policy
    /// version that needed no work. Returns the current version if it leaves this client no work,
    /// and otherwise `reconciled`, so that the next call checks again.
    async fn reconcile_topic(&self, reconciled: u64) -> Result<u64, Error> {
        let known = self.read_policy().await?;
        if known.version == reconciled || !known.is_topic() {
            return Ok(known.version);
        }

        match self.continue_policy_change(known).await? {
            PolicyWork::Done => Ok(known.version),
            PolicyWork::CheckAgain => Ok(reconciled),
        }
    }

    /// Takes the next step that a policy change needs. First all partitions must have the policy,
    /// and then a growth in their number must be completed.
    async fn continue_policy_change(&self, known: KnownPolicy) -> Result<PolicyWork, Error> {
        let KnownPolicy { version, policy } = known;
        let partition_states = self.partition_states(policy.partitions).await?;

        // `settled` is the partition count at the last completed growth.
        let is_growing = policy.settled != policy.partitions;

        if partition_states.iter().any(|it| it.version != version) {
            self.propagate().await?;
            Ok(PolicyWork::CheckAgain)
        } else if !is_growing {
            Ok(PolicyWork::Done)
        } else if partition_states.iter().any(|it| it.has_strays) {
            // The growth cannot be completed while a partition has keys that belong in another.
            Ok(PolicyWork::CheckAgain)
        } else {
            self.mark_growth_complete(known).await
        }
    }

    /// Sets `settled` to the current partition count. That creates a new policy version, which
    /// needs a check of its own.
    async fn mark_growth_complete(&self, known: KnownPolicy) -> Result<PolicyWork, Error> {
        let policy = Policy { settled: known.policy.partitions, ..known.policy };
        match self.write_policy(KnownPolicy { policy, ..known }).await {
            Ok(()) => {
                self.propagate().await?;
                Ok(PolicyWork::CheckAgain)
            }
            // This client may not change the policy, so leave `settled` to a consumer that may. The
            // topic works correctly in the meantime.
            Err(Error::Refused { code: Code::NotAllowed, .. }) => Ok(PolicyWork::Done),
            // Another client has changed the policy first.
            Err(Error::Refused { code: Code::TopicChanged, .. }) => Ok(PolicyWork::CheckAgain),
            Err(error) => Err(error),
        }
    }

    /// Copies the policy `known` to a partition. If the client lacks the permission for that, this
    /// waits briefly for the servers to copy it instead. After that wait it returns `Ok` even if
    /// the partition's policy is still outdated. The caller finds that out from its next request to
    /// the partition, and retries.
    fn adopt(&self, partition: u32, known: KnownPolicy) -> Operation<()> {
        let adopted = self.send_policy_action(partition, PolicyAction::Adopt, known);
        self.operation(move |topic| async move {
            let adopted = adopted.await;
            if !is_denied(&adopted) {
                return adopted;
            }

            let mut pause = BACKOFF_MIN;
            while pause < BACKOFF_MAX {
                topic.handle.sleep(Moment::now() + pause).await?;
                let page = topic.show_state(partition).await?;
                if page.only::<QueueState<'_>>()?.version >= known.version {
                    break;
                }
                pause *= 2;
            }
            Ok(())
        })
    }

    async fn write_policy(&self, known: KnownPolicy) -> Result<(), Error> {
        self.send_policy_action(0, PolicyAction::Set, known).await
    }

    fn send_policy_action(
        &self,
        partition: u32,
        how: PolicyAction,
        known: KnownPolicy,
    ) -> Pending<()> {
        let name = &self.partition(partition);
        let policy = &known.policy.to_bytes();
        self.execute(QueueConfigure {
            call: Call::NONE,
            version: known.version,
            partition,
            how,
            name,
            policy,
        })
    }
}

/// Returns whether `state`, which was read under the name of the partition `at`, is that of another
/// queue: a plain queue with messages, or a partition with another number.
pub(super) fn is_another_queue(state: &QueueState<'_>, at: u32) -> bool {
    if state.version == 0 { state.bytes > 0 } else { state.partition != at }
}

/// Returns whether another client changed the policy first.
pub(super) fn is_version_conflict<T>(set: &Result<T, Error>) -> bool {
    matches!(set, Err(Error::Refused { code: Code::TopicChanged, .. }))
}

fn is_denied(outcome: &Result<(), Error>) -> bool {
    matches!(outcome, Err(Error::Refused { code: Code::NotAllowed, .. }))
}

/// The state of the work that a policy change has left for this client.
enum PolicyWork {
    /// This client has nothing more to do for the policy version that it read.
    Done,
    /// Work may remain, so the next reconciliation must check the topic again.
    CheckAgain,
}
