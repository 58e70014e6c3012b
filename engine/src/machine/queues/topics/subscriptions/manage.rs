//! Clients' requests to create, change and delete subscriptions. Partition 0 of the topic decides
//! them.

use super::Definition;
use crate::budget::node::Shortage;
use crate::limits::{SESSION_SUBSCRIPTIONS_MAX, SHARD_PARTITIONS_MAX};
use crate::machine::ApplyContext;
use crate::machine::queues::Queues;
use crate::machine::sessions::{QueueId, SessionRegistry};
use wire::Code;
use wire::limits::SUBSCRIPTIONS_MAX;
use wire::message::QueueSubscribe;
use wire::queues::subscription::{self, Address};
use wire::queues::{Row, Subscription, SubscriptionAction, partition};

impl Queues {
    /// Applies a `QueueSubscribe`. Returns the version of the change.
    #[cold]
    pub(in crate::machine::queues) fn subscribe(
        &mut self,
        registry: &mut SessionRegistry,
        session: u32,
        request: &QueueSubscribe<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, Code> {
        let address = Address::parse(request.name).filter(|it| it.validate().is_ok());
        let address = address.ok_or(Code::SubscriptionUnfit)?;
        if request.how == SubscriptionAction::Await {
            return self.await_change(address, request.version);
        }

        // Every other action goes to partition 0, and must wait until the coordinator manages the
        // topic's policy.
        let settings = Subscription::only(request.subscription).ok();
        let settings = settings.filter(|it| it.is_valid() && address.partition == 0);
        let settings = settings.ok_or(Code::SubscriptionUnfit)?;

        let (topic, coordinator) = self.coordinator(address.topic).ok_or(Code::TopicUnknown)?;
        if !coordinator.is_managed {
            return Err(Code::Busy);
        }

        let deletes = request.how == SubscriptionAction::Delete;
        if address.subscription == subscription::DEFAULT {
            let exists = !deletes;
            return self.set_default(registry, topic, exists, &settings);
        }

        // A queue with this name may also be a plain queue, or a subscription that has ended.
        let found = self.queues.find(request.name).filter(|it| self.topic_of(*it) == topic);

        // A temporary subscription belongs to its session, and only that session may change it. But
        // a deletion without `is_temporary` needed the permission to manage, so it may end any.
        let owner = settings.is_temporary.then(|| registry.session_id(session).0);
        let has_other_owner = found.is_some_and(|queue| self.subscriber(queue).owner != owner);
        let is_managers_deletion = deletes && owner.is_none();
        if has_other_owner && !is_managers_deletion {
            return Err(Code::SubscriptionOwned);
        }

        if deletes {
            self.end_subscription(registry, found.ok_or(Code::SubscriptionUnknown)?);
            return Ok(self.note_change(registry, topic));
        }

        // The request must name the version that it replaces, or 0 to create the subscription.
        if request.version != self.version(found) {
            return Err(Code::TopicChanged);
        }
        let position = match found {
            Some(queue) => self.subscriber(queue).position,
            None => self.validate_creation(topic, request.name, owner)?,
        };

        // A subscription's incarnation is the version at which it was created.
        let version = self.note_change(registry, topic);
        let incarnation = found.map_or(version, |queue| self.partition(queue).incarnation);
        let name = address.subscription;
        let definition = &Definition { position, incarnation, version, name, settings };
        match found {
            Some(queue) => self.update_subscription(registry, queue, definition, context),
            None => self.create_subscription(registry, topic, definition, owner, context),
        }
        Ok(version)
    }

    /// Checks that a topic can have one more subscription, whose partition 0 is `name`. Returns a
    /// free position.
    fn validate_creation(
        &self,
        topic: QueueId,
        name: &[u8],
        owner: Option<[u8; 16]>,
    ) -> Result<u32, Code> {
        match self.queues.find(name) {
            // The messages of a deleted subscription with this name are still being removed.
            Some(queue) if self.queues[queue].subscription().is_some() => return Err(Code::Busy),
            Some(queue) if self.is_taken(queue) => return Err(Code::SubscriptionUnfit),
            _ => {}
        }

        let all = self.queues[topic].subscriptions();
        let owned = owner.map_or(0, |it| self.temporary.range((it, 0)..=(it, u64::MAX)).count());
        if all.len() >= SUBSCRIPTIONS_MAX || owned >= SESSION_SUBSCRIPTIONS_MAX {
            return Err(Code::SubscriptionsFull);
        }
        self.validate_subscription_partitions(self.partition(topic).policy.partitions as usize)?;

        // The list is ordered by position, so the first gap is the lowest free position.
        let taken =
            (0..).zip(all).take_while(|(at, queue)| self.subscriber(**queue).position == *at);
        Ok(taken.count() as u32)
    }

    /// Checks that the shard has room for `count` more partitions of subscriptions. The other
    /// shards cannot refuse theirs, so the coordinator counts them all.
    pub(in crate::machine::queues) fn validate_subscription_partitions(
        &self,
        count: usize,
    ) -> Result<(), Code> {
        let fits =
            self.partitions + count <= SHARD_PARTITIONS_MAX && !self.shortage.has(Shortage::DATA);
        if count == 0 || fits { Ok(()) } else { Err(Code::StateFull) }
    }

    /// Creates or deletes the default subscription. It has the topic's policy, and no other
    /// settings. The messages that it already has stay.
    fn set_default(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
        exists: bool,
        settings: &Subscription<'_>,
    ) -> Result<u64, Code> {
        if *settings != (Subscription { policy: settings.policy, ..Subscription::DEFAULT }) {
            return Err(Code::SubscriptionUnfit);
        }
        if self.queues[topic].has_default() == exists {
            return Ok(self.queues[topic].subscriptions_version());
        }

        self.subscribers_mut(topic).has_default = exists;
        Ok(self.note_change(registry, topic))
    }

    /// Gives a change of the coordinator's subscriptions a version, and announces it to the other
    /// partitions.
    fn note_change(&mut self, registry: &mut SessionRegistry, topic: QueueId) -> u64 {
        let version = registry.issue();
        let subscribers = self.subscribers_mut(topic);
        subscribers.version = version;
        subscribers.cursor = version;
        subscribers.announced = version;

        self.schedule_announcement(registry, topic);
        version
    }

    /// Fails with `Busy` until the topic's partition has applied the change with this version. A
    /// partition that does not exist needs no wait, because it will fetch the subscriptions before
    /// it accepts a message.
    fn await_change(&self, address: Address<'_>, version: u64) -> Result<u64, Code> {
        let topic = self.queues.find(&partition::name(address.topic, address.partition));
        let is_behind = topic.map(|it| &self.queues[it]).is_some_and(|row| match &row.partition {
            Some(partition) => {
                !partition.is_newer_than(version) && row.subscriptions_version() < version
            }
            None => row.is_held,
        });
        if is_behind { Err(Code::Busy) } else { Ok(version) }
    }

    /// Deletes the subscriptions that belong to a session, which is ending.
    pub(in crate::machine) fn end_subscriptions_of(
        &mut self,
        registry: &mut SessionRegistry,
        session: u32,
    ) {
        let id = registry.session_id(session).0;
        while let Some((_, &queue)) = self.temporary.range((id, 0)..=(id, u64::MAX)).next() {
            let topic = self.subscriber(queue).topic;
            self.end_subscription(registry, queue);
            self.note_change(registry, topic);
        }
    }

    /// Prepares a topic's partition after a restore. The coordinator gives every subscription a new
    /// version, so that the other partitions fetch all of them, whenever their backups were taken.
    /// Those partitions first wait for its announcement.
    pub(in crate::machine::queues) fn reconcile_subscriptions(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
    ) {
        if self.queues[topic].subscribers.is_none() {
            return;
        }

        if self.partition(topic).place > 0 {
            let subscribers = self.subscribers_mut(topic);
            subscribers.announced = subscribers.version;
            return;
        }

        for queue in self.queues[topic].subscriptions().to_vec() {
            self.partition_mut(queue).version = registry.issue();
        }
        self.note_change(registry, topic);
    }
}
