//! Clients' requests to create, change and delete subscriptions. Partition 0 of the topic decides
//! them.

use super::Definition;
use crate::budget::node::Shortage;
use crate::ids::SessionId;
use crate::limits::{SESSION_SUBSCRIPTIONS_MAX, SHARD_PARTITIONS_MAX};
use crate::machine::ApplyContext;
use crate::machine::queues::NO_POLICY;
use crate::machine::queues::Queues;
use crate::machine::sessions::{QueueId, SessionRegistry};
use wire::Code;
use wire::limits::SUBSCRIPTIONS_MAX;
use wire::message::QueueSubscribe;
use wire::queues::subscription::{self, Address};
use wire::queues::{Row, Subscription, SubscriptionAction, partition};

/// A client's request to create, update or delete a subscription other than the default one.
struct Change<'a> {
    /// The slot of the topic's partition 0.
    topic: QueueId,
    /// The subscription's name within its topic.
    name: &'a [u8],
    settings: Subscription<'a>,
    /// The id of the requesting session, if the request is for a temporary subscription.
    owner: Option<[u8; 16]>,
    /// The version that the request replaces, or [`NO_POLICY`] to create the subscription.
    replaced_version: u64,
}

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
            let version = self.await_change(address, request.version)?;
            self.validate_backfill(registry, request)?;
            return Ok(version);
        }

        // Every other action must go to the coordinator, which is partition 0.
        if address.partition != 0 {
            return Err(Code::SubscriptionUnfit);
        }
        let settings = Subscription::only(request.subscription).ok().filter(|it| it.is_valid());
        let settings = settings.ok_or(Code::SubscriptionUnfit)?;

        // The action must wait until the coordinator manages the topic's policy.
        let (topic, coordinator) = self.coordinator(address.topic).ok_or(Code::TopicUnknown)?;
        if !coordinator.is_managed {
            return Err(Code::Busy);
        }

        let deletes = request.how == SubscriptionAction::Delete;
        if address.subscription == subscription::DEFAULT {
            let exists = !deletes;
            return self.set_default(registry, topic, exists, &settings);
        }

        // A plain queue or an ended subscription may have this name too, but is not in the topic.
        let existing = self.queues.find(request.name).filter(|it| self.topic_of(*it) == topic);
        let change = Change {
            topic,
            name: address.subscription,
            owner: settings.is_temporary.then(|| registry.session_id(session).0),
            settings,
            replaced_version: request.version,
        };
        match existing {
            Some(queue) if deletes => self.apply_deletion(registry, queue, change),
            None if deletes => Err(Code::SubscriptionUnknown),
            Some(queue) => self.apply_update(registry, queue, change, context),
            None => {
                self.validate_backfill(registry, request)?;
                self.apply_creation(registry, request.name, change, context)
            }
        }
    }

    /// Deletes the subscription whose partition 0 is `queue`. Returns the version of the change.
    fn apply_deletion(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        change: Change<'_>,
    ) -> Result<u64, Code> {
        // A request for a temporary subscription may delete only one of its own session. Any other
        // request needed the permission to manage, so it may delete any subscription.
        if change.owner.is_some() && self.subscriber(queue).owner != change.owner {
            return Err(Code::SubscriptionOwned);
        }

        self.end_subscription(registry, queue);
        Ok(self.publish_change(registry, change.topic))
    }

    /// Updates the subscription whose partition 0 is `queue`. Returns its new version.
    fn apply_update(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        change: Change<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, Code> {
        let Change { topic, name, settings, owner, replaced_version } = change;

        // The owner is the session of a temporary subscription, and `None` for a durable one. So
        // this refuses both an update by another session and one that switches between the two
        // kinds.
        if self.subscriber(queue).owner != owner {
            return Err(Code::SubscriptionOwned);
        }
        if replaced_version != self.policy_version(Some(queue)) {
            return Err(Code::TopicChanged);
        }

        let position = self.subscriber(queue).position;
        let version = self.publish_change(registry, topic);
        let incarnation = self.partition(queue).incarnation;
        let definition = Definition { position, incarnation, version, name, settings };
        self.update_subscription(registry, queue, &definition, context);
        Ok(version)
    }

    /// Creates a subscription whose partition 0 is named `queue_name`. Returns its version.
    fn apply_creation(
        &mut self,
        registry: &mut SessionRegistry,
        queue_name: &[u8],
        change: Change<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Result<u64, Code> {
        let Change { topic, name, settings, owner, replaced_version } = change;

        // A request with a version expects a subscription, which does not exist.
        if replaced_version != NO_POLICY {
            return Err(Code::TopicChanged);
        }
        let position = self.validate_creation(topic, queue_name, owner)?;

        // A subscription's incarnation is the version at which it was created.
        let version = self.publish_change(registry, topic);
        let definition = Definition { position, incarnation: version, version, name, settings };
        self.create_subscription(registry, topic, &definition, owner, context);
        Ok(version)
    }

    /// Checks that a topic can have one more subscription, whose partition 0 is `name`. Returns a
    /// free position, which is the subscription's number in its topic. `owner` is the session that
    /// a temporary subscription ends with.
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

        let in_topic = self.queues[topic].subscriptions().len();
        let in_session = owner.map_or(0, |id| self.temporary_of(SessionId(id)).count());
        if in_topic >= SUBSCRIPTIONS_MAX || in_session >= SESSION_SUBSCRIPTIONS_MAX {
            return Err(Code::SubscriptionsFull);
        }

        // The subscription gets one partition for each of the topic's.
        self.validate_subscription_partitions(self.partition(topic).policy.partitions as usize)?;
        Ok(self.lowest_free_position(topic))
    }

    /// The lowest position that none of a topic's subscriptions has.
    fn lowest_free_position(&self, topic: QueueId) -> u32 {
        // The list is ordered by position, so the first gap is the lowest free position.
        let listed = (0..).zip(self.queues[topic].subscriptions());
        let before_gap =
            listed.take_while(|(nth, queue)| self.subscriber(**queue).position == *nth);
        before_gap.count() as u32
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
        Ok(self.publish_change(registry, topic))
    }

    /// Gives a change of the coordinator's subscriptions a version, and announces it to the other
    /// partitions.
    fn publish_change(&mut self, registry: &mut SessionRegistry, topic: QueueId) -> u64 {
        let version = registry.issue_number();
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
            None => row.awaits_topic_change,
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
        while let Some((_, &queue)) =
            self.temporary_subscriptions.range((id, 0)..=(id, u64::MAX)).next()
        {
            let topic = self.subscriber(queue).topic;
            self.end_subscription(registry, queue);
            self.publish_change(registry, topic);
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

        if self.partition(topic).index > 0 {
            let subscribers = self.subscribers_mut(topic);
            subscribers.announced = subscribers.version;
            return;
        }

        for queue in self.queues[topic].subscriptions().to_vec() {
            self.partition_mut(queue).version = registry.issue_number();
        }
        self.publish_change(registry, topic);
    }
}
