//! The last hour of the cluster's counters and of its deepest queues, with which charts start when
//! a page opens.

use super::limits::{
    DEPTHS_RECORDED_MAX, HISTORY_MAX, LISTING_INTERVAL_FACTOR, NAMES_LISTED_MAX, RECORD_EVERY,
    TOPICS_RECORDED_MAX,
};
use super::overview::{Overview, Poller, Sample};
use crate::gateway::Gateway;
use crate::http::{sleep, spawn};
use client::Client;
use client::topic::Summary;
use std::cell::RefCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

/// The numbers of ready and in-flight messages.
pub type Depth = [u64; 2];

#[derive(Default)]
pub struct History {
    samples: RefCell<VecDeque<Rc<Sample>>>,
    depths: RefCell<VecDeque<Depths>>,
    hash: RandomState,
}

/// The depths of the deepest queues and subscriptions at one time.
struct Depths {
    at: Instant,
    /// The keys come from [`History::key`].
    by_key: BTreeMap<u64, Depth>,
    /// True if every queue that has no entry in `by_key` was empty.
    has_all_non_empty_queues: bool,
}

/// The queues and subscriptions that the cluster reported, each list with the deepest first.
#[derive(Default)]
struct Listed {
    queues: Vec<Summary>,
    subscriptions: Vec<(u64, Depth)>,
}

impl History {
    /// Starts to record with the rights of `gateway`, which must include all names.
    pub fn record(gateway: Rc<Gateway>) -> Rc<History> {
        let history = Rc::<History>::default();
        spawn(Rc::clone(&history).record_forever(gateway));
        history
    }

    /// Samples the counters and the queues' depths, with a pause of [`RECORD_EVERY`] in between.
    async fn record_forever(self: Rc<History>, gateway: Rc<Gateway>) {
        // Wait until the node has started.
        let facts = loop {
            sleep(RECORD_EVERY).await;
            if let Ok(serving) = gateway.serving() {
                break Arc::clone(&serving.facts);
            }
        };

        let mut poller = Poller::new(Rc::clone(&gateway), facts, VecDeque::new());
        let mut depths_due = Instant::now();
        loop {
            let overview = poller.poll().await;
            self.samples.replace(overview.history.clone());

            // Recording the depths lists all queues. To bound that load, the next listing is due
            // after a multiple of the time that this one took.
            let began = Instant::now();
            if began >= depths_due {
                let is_recorded = self.record_depths(&gateway, &overview).await.is_some();
                if is_recorded {
                    depths_due = began + began.elapsed() * LISTING_INTERVAL_FACTOR;
                }
            }
            sleep(RECORD_EVERY).await;
        }
    }

    /// The recorded counters, oldest first.
    pub fn samples(&self) -> VecDeque<Rc<Sample>> {
        self.samples.borrow().clone()
    }

    /// The recorded depths of a queue or of a topic's subscription, oldest first.
    pub fn depths_of(
        &self,
        name: &[u8],
        subscription: Option<&[u8]>,
    ) -> VecDeque<(Instant, Depth)> {
        let key = self.key(name, subscription);
        let queue_key = self.key(name, None);
        let depth = |record: &Depths| {
            let was_empty =
                record.has_all_non_empty_queues && !record.by_key.contains_key(&queue_key);
            let depth = record.by_key.get(&key).copied().or(was_empty.then_some([0; 2]))?;
            Some((record.at, depth))
        };
        self.depths.borrow().iter().filter_map(depth).collect()
    }

    fn key(&self, name: &[u8], subscription: Option<&[u8]>) -> u64 {
        self.hash.hash_one((name, subscription))
    }

    /// Returns the depths of the deepest subscriptions of the first topics, by their keys.
    async fn of_subscriptions(&self, client: &Client, topics: &[Summary]) -> Vec<(u64, Depth)> {
        let mut all = Vec::new();
        for topic in topics.iter().filter(|it| it.subscriptions > 0).take(TOPICS_RECORDED_MAX) {
            let handle = client.topic(&topic.name[..]).without_creating();
            for subscription in handle.subscriptions().await.unwrap_or_default() {
                let key = self.key(&topic.name, Some(&subscription.name));
                let total = &subscription.stats.total;
                all.push((key, [total.ready, total.in_flight]));
            }
        }

        all.sort_by_key(|(_, [ready, in_flight])| Reverse(ready + in_flight));
        all.truncate(DEPTHS_RECORDED_MAX);
        all
    }

    /// Adds the current depths of the deepest queues and subscriptions to the history. Returns
    /// `None` if the queues cannot be listed.
    async fn record_depths(&self, gateway: &Gateway, overview: &Overview) -> Option<()> {
        // A shard without a leader cannot list its queues.
        let shards = overview.shards_with_leader();
        if shards.len() < overview.layout.count() as usize {
            return None;
        }

        // If the counters show that all queues are empty, there is nothing to list.
        let ready = overview.sum_over_leaders("messages_ready");
        let in_flight = overview.sum_over_leaders("messages_in_flight");
        let has_messages = ready + in_flight > 0;
        let listed =
            if has_messages { self.list(gateway, shards).await? } else { Listed::default() };
        let record = self.to_record(listed);

        let mut records = self.depths.borrow_mut();
        records.retain(|it| it.at.elapsed() <= HISTORY_MAX);
        records.push_back(record);
        Some(())
    }

    /// Lists up to [`NAMES_LISTED_MAX`] queues of `shards`, and the subscriptions of the deepest
    /// topics among them. Returns `None` if the queues cannot be listed.
    async fn list(&self, gateway: &Gateway, shards: Vec<u32>) -> Option<Listed> {
        let client = gateway.client().await.ok()?;
        let any_prefix = "";
        let mut queues =
            client.topics().summaries_in(any_prefix, shards, NAMES_LISTED_MAX).await.ok()?;
        queues.sort_by_key(|it| Reverse(it.total.ready + it.total.in_flight));

        let subscriptions = self.of_subscriptions(&client, &queues).await;
        Some(Listed { queues, subscriptions })
    }

    /// Builds a record of the listed subscriptions, and of the deepest queues that are not empty.
    fn to_record(&self, listed: Listed) -> Depths {
        let Listed { queues, subscriptions } = listed;
        let depth = |queue: &Summary| [queue.total.ready, queue.total.in_flight];
        let non_empty = || queues.iter().filter(|it| depth(it) != [0, 0]);

        let mut by_key = BTreeMap::new();
        by_key.extend(subscriptions);
        for queue in non_empty().take(DEPTHS_RECORDED_MAX) {
            by_key.insert(self.key(&queue.name, None), depth(queue));
        }

        // Either limit can leave out a queue that is not empty.
        let are_all_listed = queues.len() < NAMES_LISTED_MAX;
        let are_all_recorded = non_empty().count() <= DEPTHS_RECORDED_MAX;
        let has_all_non_empty_queues = are_all_listed && are_all_recorded;
        Depths { at: Instant::now(), by_key, has_all_non_empty_queues }
    }
}
