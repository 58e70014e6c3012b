//! Listing subscriptions, with their settings and statistics.

use super::Condition;
use crate::queues::topic::inspect::without_name;
use crate::queues::topic::{Page, QueueState, Stats, Topic, Topics, all};
use crate::runtime::call::Op;
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use crate::runtime::paging::Pages;
use crate::runtime::pending::Pending;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use wire::Code;
use wire::message::{SubscriptionList, SubscriptionShow};
use wire::queues::subscription::{Address, DEFAULT};
use wire::queues::{Row, SubscriptionState, partition};

/// The settings and statistics of a subscription.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct SubscriptionStats {
    /// The subscription's name.
    pub name: Vec<u8>,
    /// The filter, which is empty if the subscription gets all messages.
    pub filter: Vec<Condition>,
    /// True if the subscription drops its oldest messages when it is full.
    pub drops_oldest: bool,
    /// True if the subscription ends with a session.
    pub is_temporary: bool,
    /// True while a partition copies the retained messages.
    pub is_loading: bool,
    /// The number of messages dropped because the subscription was full, as counted by the current
    /// leaders.
    pub dropped: u64,
    /// The number of sends refused because the subscription was full, as counted by the current
    /// leaders.
    pub refused: u64,
    /// The message counts and the policy, under the topic's name.
    pub stats: Stats,
}

/// Adds up the partitions of subscriptions. A partition that a listing repeats counts once.
#[derive(Default)]
struct Sums(BTreeMap<Key, Sum>);

/// The identity of a subscription. The order of the fields is the order of a listing.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Key {
    topic: Vec<u8>,
    name: Vec<u8>,
}

/// A subscription, with those of its partitions that were found so far.
struct Sum {
    subscription: SubscriptionStats,
    partitions: BTreeMap<u32, QueueState<'static>>,
}

impl Sum {
    /// Creates a sum with the settings in `row`, and without partitions.
    fn new(key: &Key, row: &SubscriptionState<'_>) -> Sum {
        let condition = |wire::queues::Condition { is_prefix, header, value }| Condition {
            is_prefix,
            ..Condition::equals(header, value)
        };
        let conditions = wire::queues::Condition::each(row.subscription.filter).flatten();

        let subscription = SubscriptionStats {
            name: key.name.clone(),
            filter: conditions.map(condition).collect(),
            drops_oldest: row.subscription.drops_oldest,
            is_temporary: row.subscription.is_temporary,
            is_loading: false,
            dropped: 0,
            refused: 0,
            stats: Stats::of(key.topic.clone(), vec![without_name(row.state)]),
        };
        Sum { subscription, partitions: BTreeMap::new() }
    }
}

impl Sums {
    fn add(&mut self, row: SubscriptionState<'_>, address: Address<'_>) {
        let key = Key { topic: address.topic.to_vec(), name: address.subscription.to_vec() };
        let sum = self.0.entry(key).or_insert_with_key(|key| Sum::new(key, &row));

        let state = without_name(row.state);
        let is_new = sum.partitions.insert(state.partition, state).is_none();
        if is_new {
            sum.subscription.is_loading |= row.is_loading;
            sum.subscription.dropped += row.dropped;
            sum.subscription.refused += row.refused;
        }
    }

    fn finish(self) -> Vec<SubscriptionStats> {
        let finish = |(key, sum): (Key, Sum)| {
            let stats = Stats::of(key.topic, sum.partitions.into_values().collect());
            SubscriptionStats { stats, ..sum.subscription }
        };
        self.0.into_iter().map(finish).collect()
    }
}

impl Topics {
    /// Lists the subscriptions of the topics whose names start with `prefix`, sorted by topic and
    /// name. A default subscription is listed only if its topic has had another.
    pub fn subscriptions(&self, prefix: impl Into<Vec<u8>>) -> Operation<Vec<SubscriptionStats>> {
        let mut pages = Pages::new(Arc::clone(&self.handle));
        pages.prefix = prefix.into();
        Operation::new(list(pages, usize::MAX))
    }

    /// Like `subscriptions`, but reads only one shard, and requests no further page once it has
    /// found `partitions_max` partitions. The totals cover only the partitions that were found.
    pub fn subscriptions_in(
        &self,
        prefix: impl Into<Vec<u8>>,
        shard: u32,
        partitions_max: usize,
    ) -> Operation<Vec<SubscriptionStats>> {
        let mut pages = Pages::new(Arc::clone(&self.handle));
        pages.prefix = prefix.into();
        pages.shard = Some(shard);
        Operation::new(list(pages, partitions_max))
    }
}

/// Reads a listing of subscriptions until it ends or `partitions_max` is reached, and sums the
/// partitions of each subscription.
async fn list(mut pages: Pages, partitions_max: usize) -> Result<Vec<SubscriptionStats>, Error> {
    let mut sums = Sums::default();
    let mut partitions = 0;
    let mut continues = true;
    while continues && partitions < partitions_max {
        let (shard, cursor) = pages.next();
        let op =
            Op::new(SubscriptionList { cursor, prefix: &pages.prefix }).without_level_retries();
        let page = pages.handle.call_shard(op, shard, Duration::ZERO, |_, it| it.map(Page::of));
        let page = page.await?;

        for row in page.rows::<SubscriptionState<'_>>()? {
            let QueueState { name, partition, .. } = row.state;
            let address = Address::parse(name).unwrap_or_else(|| {
                // The row of a default subscription has just the name of its topic's partition.
                let topic = partition::topic(name, partition);
                Address { topic, subscription: DEFAULT, partition }
            });
            sums.add(row, address);
            partitions += 1;
        }
        continues = pages.advance(shard, page.cursor);
    }
    Ok(sums.finish())
}

impl Topic {
    /// Lists the topic's subscriptions, including the default one, sorted by name.
    pub fn subscriptions(&self) -> Operation<Vec<SubscriptionStats>> {
        let listed = Topics::new(Arc::clone(&self.handle)).subscriptions(self.name());
        let default = self.subscription(DEFAULT);

        Operation::new(async move {
            let mut all = listed.await?;
            all.retain(|it| it.stats.name == default.name());

            // The listing omits a default subscription if its topic has never had another.
            if all.is_empty() && wire::name::is_valid(&default.address(255).name()) {
                let found = default.subscription_stats().await;
                let code = found.as_ref().err().and_then(Error::code);
                if !matches!(code, Some(Code::SubscriptionUnknown | Code::NotAllowed)) {
                    all.push(found?);
                }
            }
            Ok(all)
        })
    }

    /// Reads the settings and statistics of this handle's subscription, or of a topic's default
    /// subscription.
    pub fn subscription_stats(&self) -> Operation<SubscriptionStats> {
        self.operation(|topic| async move {
            let partitions = topic.read_policy().await?.policy.partitions;
            let pages = all((0..partitions).map(|at| topic.show_subscription(at))).await?;

            let mut sums = Sums::default();
            for page in pages {
                for row in page.rows()? {
                    sums.add(row, topic.address(0));
                }
            }

            let unknown =
                || topic.refused("show subscription of topic", 0, Code::SubscriptionUnknown);
            sums.finish().pop().ok_or_else(unknown)
        })
    }

    pub(super) fn show_subscription(&self, partition: u32) -> Pending<Page> {
        self.call_for_page(SubscriptionShow { name: &self.address(partition).name() })
    }
}
