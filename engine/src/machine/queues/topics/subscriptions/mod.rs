//! Subscriptions: queues that each get a copy of a topic's messages.
//!
//! # How it works
//!
//! - A subscription has one partition for each partition of its topic, in the same shard
//!   ([`wire::queues::subscription`]). It is an ordinary [`Partition`] with a [`Subscriber`], so
//!   deliveries, groups, retries and dead letters need no code of their own. The topic's own
//!   partition is its *default* subscription.
//! - A send appends a message to each subscription that selects it (`fan_out.rs`).
//! - A full subscription refuses the send, or drops its oldest messages (`dropping.rs`).
//! - Clients change subscriptions in partition 0 (`manage.rs`). The other partitions fetch the
//!   changes (`sync.rs`).
//! - A subscription that starts from the retained messages copies them in the background
//!   (`backfill.rs`), if they fit (`reservation.rs`).
//! - A deleted subscription *ends* at once: it gets and delivers nothing more. Its timer then
//!   removes its messages, and finally the partition.
//!
//! # Invariants
//!
//! - A topic's partition lists exactly the subscriptions that refer to it, ordered by position.
//! - A partition that has learned of subscriptions accepts no message until it has fetched all of
//!   them once.
//! - Ending a subscription removes no queue, so slots that a caller holds stay valid.

mod backfill;
pub(in crate::machine::queues) mod codec;
mod dropping;
mod fan_out;
mod manage;
mod reservation;
mod show;
mod sync;

use self::backfill::Backfill;
#[cfg(any(test, feature = "simulator"))]
pub use self::backfill::BackfillCopy;
pub use self::backfill::BackfillTurn;
pub use self::dropping::{Droppable, Unit};
pub use self::reservation::{BackfillDemand, awaits_backfill};
use super::{Partition, PolicyId};
use crate::machine::ApplyContext;
use crate::machine::queues::{Queue, Queues};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::queues::subscription::Address;
use wire::queues::{SubQueue, Subscription, partition};

/// The number of messages that one firing of a subscription's timer copies or removes.
const MESSAGES_PER_STEP: usize = 8;

/// The subscriptions of one partition of a topic.
pub(in crate::machine::queues) struct Subscribers {
    /// False if the default subscription was deleted.
    has_default: bool,
    /// The version up to which all changes are applied; 0 until the first fetch is complete.
    version: u64,
    /// The version after which the next fetch continues.
    cursor: u64,
    /// The newest version that the coordinator has announced.
    announced: u64,
    /// The slots of the named subscriptions' partitions, ordered by position. Derived state.
    queues: Vec<QueueId>,
    /// The number of sends for which the default subscription had no room. Not replicated state.
    refused: u64,
}

impl Subscribers {
    const NONE: Subscribers = Subscribers {
        has_default: true,
        version: 0,
        cursor: 0,
        announced: 0,
        queues: Vec::new(),
        refused: 0,
    };
}

/// The additional state of a partition that belongs to a subscription.
pub(in crate::machine::queues) struct Subscriber {
    /// The slot of the topic's partition, or [`QueueId::NIL`] once the subscription has ended.
    topic: QueueId,
    /// The subscription's number in its topic, below [`wire::limits::SUBSCRIPTIONS_MAX`]. It is
    /// reused after a deletion.
    position: u32,
    from_retained: bool,
    drops_oldest: bool,
    is_temporary: bool,
    /// The session that the subscription ends with. Only partition 0 knows it.
    owner: Option<[u8; 16]>,
    filter: Box<[u8]>,
    backfill: Option<Backfill>,
    /// The time at which the partition next copies or removes messages; [`Elapsed::MAX`] = never.
    pub(in crate::machine::queues) work_due: Elapsed,
    /// Metrics. Not replicated state.
    dropped: u64,
    refused: u64,
}

/// A subscription as the coordinator defines it.
#[derive(Clone, Copy)]
struct Definition<'a> {
    position: u32,
    /// The version at which the subscription was created, which distinguishes it from others of the
    /// same name or position.
    incarnation: u64,
    version: u64,
    name: &'a [u8],
    settings: Subscription<'a>,
}

impl Subscriber {
    fn new(position: u32) -> Subscriber {
        Subscriber {
            topic: QueueId::NIL,
            position,
            from_retained: false,
            drops_oldest: false,
            is_temporary: false,
            owner: None,
            filter: Box::default(),
            backfill: None,
            work_due: Elapsed::MAX,
            dropped: 0,
            refused: 0,
        }
    }

    pub(in crate::machine::queues) fn has_ended(&self) -> bool {
        self.topic == QueueId::NIL
    }

    fn gives_way_in_namespace(&self) -> bool {
        self.drops_oldest && !self.is_temporary && !self.has_ended()
    }

    #[inline]
    pub(in crate::machine::queues) fn delivers(&self) -> bool {
        !self.has_ended() && self.backfill.is_none()
    }
}

impl Queue {
    /// The subscription that this partition belongs to.
    #[inline]
    pub(in crate::machine::queues) fn subscription(&self) -> Option<&Subscriber> {
        self.partition.as_ref()?.subscription.as_deref()
    }

    /// The slots of a topic partition's named subscriptions.
    #[inline]
    pub(in crate::machine::queues) fn subscriptions(&self) -> &[QueueId] {
        self.subscribers.as_ref().map_or(&[], |it| &it.queues)
    }

    /// The version up to which a topic's partition has applied all changes of subscriptions.
    pub(in crate::machine::queues) fn subscriptions_version(&self) -> u64 {
        self.subscribers.as_ref().map_or(0, |it| it.version)
    }

    fn has_default(&self) -> bool {
        self.subscribers.as_ref().is_none_or(|it| it.has_default)
    }

    fn address(&self) -> Address<'_> {
        Address::parse(&self.name).expect("it is a subscription's partition")
    }
}

impl Queues {
    /// Iterates over the slots of a queue and of its named subscriptions.
    pub(in crate::machine::queues) fn with_subscriptions(
        &self,
        queue: QueueId,
    ) -> impl Iterator<Item = QueueId> {
        [queue].into_iter().chain(self.queues[queue].subscriptions().iter().copied())
    }

    /// The slot of the topic's partition that a subscription's partition belongs to. For any other
    /// queue, its own slot.
    pub(in crate::machine::queues) fn topic_of(&self, queue: QueueId) -> QueueId {
        self.queues[queue].subscription().filter(|it| !it.has_ended()).map_or(queue, |it| it.topic)
    }

    /// True for each sub-queue of a subscription that ends with a session.
    #[inline(never)]
    pub(in crate::machine::queues) fn is_temporary(&self, queue: QueueId) -> bool {
        let live = self.queues[queue].sub_queue(SubQueue::Live);
        live.and_then(|it| self.queues[it].subscription()).is_some_and(|it| it.is_temporary)
    }

    #[inline]
    fn subscriber(&self, queue: QueueId) -> &Subscriber {
        self.queues[queue].subscription().expect("it is a subscription's partition")
    }

    fn subscriber_mut(&mut self, queue: QueueId) -> &mut Subscriber {
        let it = self.partition_mut(queue).subscription.as_mut();
        it.expect("it is a subscription's partition")
    }

    fn subscribers_mut(&mut self, topic: QueueId) -> &mut Subscribers {
        self.save_queue(topic);
        self.queues.row_mut(topic).subscribers.get_or_insert_with(|| Box::new(Subscribers::NONE))
    }

    /// The index of the subscription with this position in a topic's list, or the index at which it
    /// would be inserted.
    fn find_position(&self, topic: QueueId, position: u32) -> Result<usize, usize> {
        let all = self.queues[topic].subscriptions();
        all.binary_search_by_key(&position, |queue| self.subscriber(*queue).position)
    }

    fn definition(&self, queue: QueueId) -> Definition<'_> {
        let subscriber = self.subscriber(queue);
        let &Subscriber { position, from_retained, drops_oldest, is_temporary, .. } = subscriber;
        let &Partition { incarnation, version, policy, .. } = self.partition(queue);

        let filter = &subscriber.filter;
        let settings = Subscription { policy, from_retained, drops_oldest, is_temporary, filter };
        let name = self.queues[queue].address().subscription;
        Definition { position, incarnation, version, name, settings }
    }

    /// The name that a subscription's partition has beside the topic's partition in slot `topic`.
    fn subscription_partition_name(&self, topic: QueueId, subscription: &[u8]) -> Vec<u8> {
        let partition = self.partition(topic).index;
        let topic = partition::topic(&self.queues[topic].name, partition);
        Address { topic, subscription, partition }.name()
    }

    /// Creates a subscription's partition beside the topic's. Its name and its position must be
    /// free.
    fn create_subscription(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
        definition: &Definition<'_>,
        owner: Option<[u8; 16]>,
        context: &mut ApplyContext<'_>,
    ) {
        // Find or create the plain queue that becomes the partition.
        let name = self.subscription_partition_name(topic, definition.name);
        let queue = self.find_or_create_queue(&name, SubQueue::Live);

        let policy_id = PolicyId {
            incarnation: definition.incarnation,
            version: definition.version,
            partition_index: self.partition(topic).index,
        };

        let Subscription { policy, from_retained, is_temporary, .. } = definition.settings;
        let subscriber = Subscriber {
            from_retained,
            is_temporary,
            owner,
            ..Subscriber::new(definition.position)
        };

        // Only the topic's partition sends control messages, so none is ever due here.
        let partition = Partition {
            is_managed: true,
            control_due: Elapsed::MAX,
            subscription: Some(Box::new(subscriber)),
            ..Partition::new(registry.issue_number(), policy_id, policy)
        };
        self.make_partition(queue, partition);

        // A backfill copies the messages that the topic already has. Set it before `attach`, which
        // adds the subscription to `self.backfills` only if it has one.
        if from_retained {
            self.subscriber_mut(queue).backfill = self.reserve_backfill(registry, topic);
        }
        self.attach(topic, queue);
        self.update_subscription(registry, queue, definition, context);
    }

    /// Gives a subscription's partition the settings that can change.
    fn update_subscription(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        definition: &Definition<'_>,
        context: &mut ApplyContext<'_>,
    ) {
        let partition_index = self.partition(queue).index;
        let id = PolicyId {
            incarnation: definition.incarnation,
            version: definition.version,
            partition_index,
        };
        self.set_policy(registry, queue, id, definition.settings.policy);

        let subscriber = self.subscriber_mut(queue);
        subscriber.drops_oldest = definition.settings.drops_oldest;
        subscriber.filter = definition.settings.filter.into();
        self.update_droppers(queue);

        self.plan_work(registry, queue);
        self.serve_and_prune(registry, queue, context);
    }

    /// Enters a subscription's partition in the derived indexes.
    fn attach(&mut self, topic: QueueId, queue: QueueId) {
        let at = self.find_position(topic, self.subscriber(queue).position);
        self.subscribers_mut(topic).queues.insert(at.expect_err("the position is free"), queue);

        let number = self.partition(queue).number;
        let subscriber = self.subscriber_mut(queue);
        subscriber.topic = topic;
        let owner = subscriber.owner;
        let is_loading = subscriber.backfill.is_some();

        if let Some(owner) = owner {
            self.temporary_subscriptions.insert((owner, number), queue);
        }
        if is_loading {
            self.backfills.insert((topic, number), queue);
        }
        self.update_droppers(queue);
    }

    /// Detaches a subscription's partition from its topic, and starts to remove its messages.
    pub(in crate::machine::queues) fn end_subscription(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
    ) {
        let &Subscriber { topic, position, owner, .. } = self.subscriber(queue);

        // Remove the partition from its topic's list, and from the shard's indexes.
        let listed_at = self.find_position(topic, position).expect("its topic lists it");
        self.subscribers_mut(topic).queues.remove(listed_at);
        let number = self.partition(queue).number;
        if let Some(owner) = owner {
            self.temporary_subscriptions.remove(&(owner, number));
        }
        self.backfills.remove(&(topic, number));

        // A subscription without a topic has ended. Make its timer due, to remove its messages.
        let subscriber = self.subscriber_mut(queue);
        subscriber.topic = QueueId::NIL;
        subscriber.owner = None;
        subscriber.backfill = None;
        subscriber.work_due = registry.clock();
        self.update_droppers(queue);

        // The partition delivers nothing more, so cancel the job that would serve its waiters.
        self.update_serving_job(registry, queue);
        self.refresh_partition(registry, queue);
    }

    /// Ends all named subscriptions of a topic's partition, which then has only its default
    /// subscription.
    pub(in crate::machine::queues) fn end_subscribers(
        &mut self,
        registry: &mut SessionRegistry,
        topic: QueueId,
    ) {
        while let Some(&queue) = self.queues[topic].subscriptions().last() {
            self.end_subscription(registry, queue);
        }

        if self.queues[topic].subscribers.is_some() {
            self.save_queue(topic);
            self.queues.row_mut(topic).subscribers = None;
        }
    }

    /// Makes the partition's timer due if it has messages to copy or to remove. The caller must
    /// then refresh the partition.
    fn plan_work(&mut self, registry: &SessionRegistry, queue: QueueId) {
        self.plan_work_with(registry, queue, self.has_excess(registry, queue));
    }

    fn plan_work_with(&mut self, registry: &SessionRegistry, queue: QueueId, must_drop: bool) {
        let subscriber = self.subscriber(queue);
        let has_work = subscriber.has_ended()
            || subscriber.backfill.is_some_and(|it| it.is_copying())
            || must_drop;
        if has_work && subscriber.work_due == Elapsed::MAX {
            self.subscriber_mut(queue).work_due = registry.clock();
        }
    }

    /// Does one step of a subscription's background work.
    pub(in crate::machine::queues) fn subscription_due(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
    ) {
        self.subscriber_mut(queue).work_due = Elapsed::MAX;

        if self.subscriber(queue).has_ended() {
            for side in self.queues[queue].sub_queues.expect("it is a partition") {
                for _ in 0..MESSAGES_PER_STEP {
                    let Some(first) = self.queues[side].backlog.first() else { break };
                    self.remove(registry, &self.message_of(side, first));
                }
            }
            return self.plan_work(registry, queue);
        }

        let had_excess = self.has_excess(registry, queue);
        let has_dropped = self.drop_excess(registry, queue, MESSAGES_PER_STEP);
        self.continue_copying(registry, queue);

        // An excess of which nothing can be dropped waits for the next send.
        let is_stuck = had_excess && !has_dropped;
        self.plan_work_with(registry, queue, !is_stuck && self.has_excess(registry, queue));
    }

    /// True for the partition of an ended subscription that has no messages left.
    pub(in crate::machine::queues) fn is_drained(&self, queue: QueueId) -> bool {
        self.queues[queue].subscription().is_some_and(Subscriber::has_ended)
            && !self.is_in_use(queue)
    }

    /// Checks the derived indexes of subscriptions.
    #[cfg(any(test, feature = "simulator"))]
    pub(in crate::machine::queues) fn verify_subscriptions(&self, registry: &SessionRegistry) {
        use alloc::collections::BTreeMap;

        let mut listed = BTreeMap::new();
        let mut temporary = BTreeMap::new();
        let mut backfills = BTreeMap::new();
        let mut droppers = BTreeMap::new();
        for (queue, row) in self.queues.iter() {
            assert!(row.subscribers.is_none() || row.partition.is_some(), "only a topic has them");
            let Some(subscriber) = row.subscription() else { continue };
            let number = self.partition(queue).number;

            if subscriber.has_ended() {
                assert!(
                    subscriber.work_due < Elapsed::MAX,
                    "an ended subscription is being removed"
                );
                continue;
            }

            assert_eq!(
                *row.name,
                *self.subscription_partition_name(subscriber.topic, row.address().subscription)
            );
            let is_live = |id| registry.find_session(crate::ids::SessionId(id)).is_some();
            assert!(subscriber.owner.is_none_or(is_live), "a subscription ends with its session");

            listed.insert((subscriber.topic, subscriber.position), queue);
            if let Some(owner) = subscriber.owner {
                temporary.insert((owner, number), queue);
            }
            if subscriber.backfill.is_some() {
                backfills.insert((subscriber.topic, number), queue);
            }
            if subscriber.gives_way_in_namespace() {
                droppers.insert((wire::name::namespace(&row.name).into(), number), queue);
            }
        }

        let lists = self.queues.iter().flat_map(|(_, row)| row.subscriptions());
        assert!(lists.eq(listed.values()), "a topic lists its subscriptions by position");
        assert_eq!((&temporary, &backfills), (&self.temporary_subscriptions, &self.backfills));
        assert_eq!(droppers, self.droppers);
    }
}
