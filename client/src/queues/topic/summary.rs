//! A topic as a whole: its counts together with those of all its subscriptions.

use super::inspect::{add, per_shard, without_name};
use super::subscription::{ask, lacks_subscriptions};
use super::{Page, QueueState, Stats, SubscriptionStats, Topic, Topics, Totals};
use crate::runtime::call::Op;
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use crate::runtime::paging::Pages;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use wire::message::{QueueList, SubscriptionList};
use wire::queues::subscription::{Address, DEFAULT};
use wire::queues::{Halt, SubscriptionState, partition};

/// The backlog, or the age of its oldest message, from which a default subscription without a
/// consumer counts as unread.
const UNREAD_MESSAGES: u64 = 1_000;
const UNREAD_MS: u64 = 5 * 60 * 1_000;

/// The counts of a plain queue, or of a topic with all its subscriptions.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Summary {
    /// The name of the topic or queue.
    pub name: Vec<u8>,
    /// The counts of the topic's own partitions, as in [`Stats::total`]. They are those of its
    /// default subscription.
    pub own: QueueState<'static>,
    /// The same, together with the other subscriptions. A message counts once in each, except that
    /// `totals.pushed` counts each push once.
    pub total: QueueState<'static>,
    /// The number of subscriptions besides the default one.
    pub subscriptions: u32,
}

impl Summary {
    /// Sums a topic's statistics and those of its subscriptions.
    pub fn of(stats: &Stats, subscriptions: &[SubscriptionStats]) -> Summary {
        let mut summary = Summary::new(stats.name.clone(), stats.total);
        for subscription in subscriptions.iter().filter(|it| it.name != DEFAULT) {
            summary.add_subscription(&subscription.stats.total);
            summary.subscriptions += 1;
        }
        summary.add_own_halt(subscriptions.iter().any(|it| it.name == DEFAULT));
        summary
    }

    /// True if the topic has other subscriptions, and messages pile up in the default one without a
    /// consumer. Once it is full, it stops the producers.
    pub fn is_default_unread(&self) -> bool {
        let QueueState { ready, in_flight, waiters, oldest_ms, .. } = self.own;
        let piles_up = ready >= UNREAD_MESSAGES || (ready > 0 && oldest_ms >= UNREAD_MS);
        self.subscriptions > 0 && piles_up && in_flight + waiters == 0
    }

    fn new(name: Vec<u8>, own: QueueState<'static>) -> Summary {
        Summary { name, own, total: QueueState { halt: Halt::No, ..own }, subscriptions: 0 }
    }

    /// Call it last. The pause of a default subscription that was deleted stops no delivery.
    fn add_own_halt(&mut self, has_default: bool) {
        if self.own.halt != Halt::No && (has_default || self.subscriptions == 0) {
            self.total.halt = self.own.halt;
        }
    }

    fn add_subscription(&mut self, state: &QueueState<'static>) {
        let pushed = self.total.totals.pushed;
        add(&mut self.total, state);
        self.total.totals.pushed = pushed;
    }
}

/// Summaries by name, while a listing is read.
struct Summaries {
    by_name: BTreeMap<Vec<u8>, Summary>,
    /// The topics that have a default subscription.
    with_default: BTreeSet<Vec<u8>>,
    names_max: usize,
}

impl Summaries {
    /// Returns a topic's summary, which starts without counts. Returns `None` if there is no room
    /// for another.
    fn of(&mut self, topic: &[u8], like: &QueueState<'static>) -> Option<&mut Summary> {
        if !self.by_name.contains_key(topic) && self.by_name.len() < self.names_max {
            self.by_name.insert(topic.to_vec(), Summary::new(topic.to_vec(), without_counts(like)));
        }
        self.by_name.get_mut(topic)
    }

    fn add_own(&mut self, page: &Page, pages: &mut Pages) -> Result<(), Error> {
        for row in page.rows::<QueueState<'_>>()? {
            let is_new = pages.is_new(row.name);
            if !is_new {
                continue;
            }

            let state = without_name(row);
            let Some(summary) = self.of(partition::topic(row.name, row.partition), &state) else {
                continue;
            };
            add(&mut summary.own, &state);
            add(&mut summary.total, &QueueState { halt: Halt::No, ..state });
        }
        Ok(())
    }

    /// Adds a page of subscription partitions to their topics' summaries, and notes which topics
    /// have a default subscription.
    fn add_subscriptions(&mut self, page: &Page, pages: &mut Pages) -> Result<(), Error> {
        for row in page.rows::<SubscriptionState<'_>>()? {
            let QueueState { name, partition, .. } = row.state;
            match Address::parse(name) {
                Some(address) => {
                    // A listing can return a row twice, but the row must count once.
                    let is_new = pages.is_new(name);
                    if is_new {
                        self.add_named_subscription(address, &without_name(row.state));
                    }
                }
                // The row of a default subscription has the name of its topic's partition, which is
                // not a subscription's address. Its messages were counted with the topic.
                None => {
                    let topic = partition::topic(name, partition);
                    if self.by_name.contains_key(topic) {
                        self.with_default.insert(topic.to_vec());
                    }
                }
            }
        }
        Ok(())
    }

    /// Adds one partition of a named subscription to its topic's summary. Does nothing if the topic
    /// has no summary, and `names_max` leaves no room for one.
    fn add_named_subscription(&mut self, address: Address<'_>, state: &QueueState<'static>) {
        let Some(summary) = self.of(address.topic, state) else { return };
        summary.add_subscription(state);

        // Count each subscription once, at its first partition.
        if address.partition == 0 {
            summary.subscriptions += 1;
        }
    }

    async fn read(&mut self, listing: &Pages) -> Result<(), Error> {
        let mut pages = listing.clone();
        let mut continues = true;
        while continues {
            let (shard, cursor) = pages.next();
            let op = Op::new(QueueList { cursor, prefix: &pages.prefix });
            let page = ask(&pages, shard, op).await?;
            self.add_own(&page, &mut pages)?;
            continues = pages.advance(shard, page.cursor);
        }
        Ok(())
    }

    async fn read_subscriptions(&mut self, listing: &Pages) -> Result<(), Error> {
        let mut pages = listing.clone();
        let mut continues = true;
        while continues {
            let (shard, cursor) = pages.next();
            let op =
                Op::new(SubscriptionList { cursor, prefix: &pages.prefix }).without_level_retries();
            let page = match ask(&pages, shard, op).await {
                Err(error) if lacks_subscriptions(&error) => return Ok(()),
                page => page?,
            };

            self.add_subscriptions(&page, &mut pages)?;
            continues = pages.advance(shard, page.cursor);
        }
        Ok(())
    }
}

impl Topics {
    /// Lists the queues and topics whose names start with `prefix`, sorted by name, each with all
    /// its subscriptions.
    pub fn summaries(&self, prefix: impl Into<Vec<u8>>) -> Operation<Vec<Summary>> {
        let mut pages = Pages::new(Arc::clone(&self.handle));
        pages.prefix = prefix.into();
        Operation::new(summaries(vec![pages], usize::MAX))
    }

    /// Like `summaries`, but reads only `shards`, and leaves out the names that it finds after the
    /// first `names_max`.
    pub fn summaries_in(
        &self,
        prefix: impl Into<Vec<u8>>,
        shards: Vec<u32>,
        names_max: usize,
    ) -> Operation<Vec<Summary>> {
        let mut pages = Pages::new(Arc::clone(&self.handle));
        pages.prefix = prefix.into();
        Operation::new(summaries(per_shard(pages, shards), names_max))
    }
}

impl Topic {
    /// Reads the counts of the topic together with those of all its subscriptions that the caller
    /// may see.
    pub fn summary(&self) -> Operation<Summary> {
        let topic = self.whole_topic();
        Operation::new(async move {
            let stats = topic.stats().await?;

            let mut subscriptions = Vec::new();
            let is_topic = stats.total.version > 0;
            if is_topic {
                let names = topic.subscription_names().await?;
                if names.iter().any(|it| it != DEFAULT) {
                    subscriptions = topic.subscriptions().await?;
                }
            }
            Ok(Summary::of(&stats, &subscriptions))
        })
    }
}

async fn summaries(listings: Vec<Pages>, names_max: usize) -> Result<Vec<Summary>, Error> {
    let mut summaries =
        Summaries { by_name: BTreeMap::new(), with_default: BTreeSet::new(), names_max };
    for listing in &listings {
        summaries.read(listing).await?;
    }
    for listing in &listings {
        summaries.read_subscriptions(listing).await?;
    }

    for (name, summary) in &mut summaries.by_name {
        summary.add_own_halt(summaries.with_default.contains(name));
    }
    Ok(summaries.by_name.into_values().collect())
}

fn without_counts(state: &QueueState<'static>) -> QueueState<'static> {
    QueueState {
        halt: Halt::No,
        has_strays: false,
        ready: 0,
        in_flight: 0,
        delayed: 0,
        dead: 0,
        kept: 0,
        bytes: 0,
        groups: 0,
        waiters: 0,
        oldest_ms: 0,
        totals: Totals::NONE,
        ..*state
    }
}
