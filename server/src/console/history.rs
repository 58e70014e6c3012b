//! The last hour of the cluster's counters and of its deepest queues, with which charts start when a page opens.

use super::limits::{
    DEPTHS_RECORDED_MAX, HISTORY_MAX, NAMES_LISTED_MAX, RECORD_EVERY, WORK_ONE_IN,
};
use super::overview::{Overview, Poller, Sample};
use crate::gateway::Gateway;
use crate::http::{sleep, spawn};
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

/// The depths of the deepest queues at one time, by the hashes of their names.
struct Depths {
    at: Instant,
    by_name: BTreeMap<u64, Depth>,
    /// True if every other queue was empty.
    is_whole: bool,
}

impl History {
    /// Starts to record with the rights of `gateway`, which must include all names.
    pub fn record(gateway: Rc<Gateway>) -> Rc<History> {
        let history = Rc::<History>::default();
        let own = Rc::clone(&history);
        spawn(async move {
            let facts = loop {
                sleep(RECORD_EVERY).await;
                if let Ok(serving) = gateway.serving() {
                    break Arc::clone(&serving.facts);
                }
            };
            let mut poller = Poller::new(Rc::clone(&gateway), facts, VecDeque::new());
            let mut depths_due = Instant::now();
            loop {
                let overview = poller.take().await;
                own.samples.replace(overview.history.clone());

                let began = Instant::now();
                if began >= depths_due && own.record_depths(&gateway, &overview).await.is_some() {
                    depths_due = began + began.elapsed() * WORK_ONE_IN;
                }
                sleep(RECORD_EVERY).await;
            }
        });
        history
    }

    /// The recorded counters, oldest first.
    pub fn samples(&self) -> VecDeque<Rc<Sample>> {
        self.samples.borrow().clone()
    }

    /// A queue's recorded depths, oldest first.
    pub fn depths_of(&self, name: &[u8]) -> VecDeque<(Instant, Depth)> {
        let key = self.hash.hash_one(name);
        let depth = |it: &Depths| {
            Some((it.at, it.by_name.get(&key).copied().or(it.is_whole.then_some([0; 2]))?))
        };
        self.depths.borrow().iter().filter_map(depth).collect()
    }

    /// Returns `None` if the queues cannot be listed.
    async fn record_depths(&self, gateway: &Gateway, overview: &Overview) -> Option<()> {
        let shards = overview.led_shards();
        if shards.len() < overview.layout.count() as usize {
            return None;
        }
        let mut all = Vec::new();
        if overview.led("messages_ready") + overview.led("messages_in_flight") > 0 {
            all = gateway
                .client()
                .await
                .ok()?
                .topics()
                .summaries_in("", shards, NAMES_LISTED_MAX)
                .await
                .ok()?;
        }

        let is_cut = all.len() >= NAMES_LISTED_MAX;
        let depth = |it: &Summary| [it.total.ready, it.total.in_flight];
        all.retain(|it| depth(it) != [0; 2]);
        all.sort_by_key(|it| Reverse(it.total.ready + it.total.in_flight));
        let deepest = all.iter().take(DEPTHS_RECORDED_MAX);
        let by_name = deepest.map(|it| (self.hash.hash_one(&it.name[..]), depth(it))).collect();

        let mut depths = self.depths.borrow_mut();
        depths.retain(|it| it.at.elapsed() <= HISTORY_MAX);
        depths.push_back(Depths {
            at: Instant::now(),
            by_name,
            is_whole: !is_cut && all.len() <= DEPTHS_RECORDED_MAX,
        });
        Some(())
    }
}
