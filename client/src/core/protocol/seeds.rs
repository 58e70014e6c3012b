//! Checks the seeds, which are the client's configured addresses. Before the client uses any of
//! them, all seeds that answer must belong to one cluster.
//!
//! Two clusters behind one address list would each grant the same lock. So the client connects to
//! all seeds at once, and fetches the topology only when each has answered, failed or timed out. A
//! seed that has not answered by then is not compared, but is refused later if its cluster differs
//! from the topology's.

use super::links::LinkKey;
use crate::core::base::time::Moment;
use crate::core::types::outcome::{ConnectionError, Event, NodeError};
use crate::core::types::request::ShardRequest;
use crate::core::{Core, LinkId};
use alloc::borrow::Cow;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wire::Code;

/// The maximum time to wait for the remaining seeds after the first seed has answered.
pub(in crate::core) const WAIT: Duration = Duration::from_secs(1);
/// The limit that replaces `WAIT` once a majority of the seeds (the configured addresses) has
/// answered. It is shorter, so that one dead host does not slow every start of a client.
pub(in crate::core) const WAIT_AFTER_MAJORITY: Duration = Duration::from_millis(100);

/// The state of the startup check that all seed addresses belong to one cluster.
pub(in crate::core) struct SeedCheck {
    /// Maps each seed address to the cluster id that it reported, or to `None` until it answers.
    seeds: BTreeMap<Arc<str>, Option<[u8; 16]>>,
    first_answer_at: Option<Moment>,
    /// True once the seeds' answers have been compared. If they named different clusters, this
    /// `SeedCheck` stays in `Core::seeds` forever, which prevents any topology fetch.
    is_over: bool,
}

impl SeedCheck {
    /// Creates a check of these addresses, or returns `None` if there is only one distinct address.
    pub fn of(addresses: &[Arc<str>]) -> Option<SeedCheck> {
        let seeds: BTreeMap<_, _> = addresses.iter().map(|it| (Arc::clone(it), None)).collect();
        (seeds.len() > 1).then_some(SeedCheck { seeds, first_answer_at: None, is_over: false })
    }

    /// Records the cluster id reported by the node at a seed address.
    pub fn on_welcome(&mut self, now: Moment, address: &str, cluster: [u8; 16]) {
        if let Some(seed) = self.seeds.get_mut(address) {
            *seed = Some(cluster);
            self.first_answer_at.get_or_insert(now);
        }
    }

    fn answers(&self) -> impl Iterator<Item = (&Arc<str>, [u8; 16])> {
        self.seeds.iter().filter_map(|(address, cluster)| Some((address, (*cluster)?)))
    }
}

/// Returns an error for each address if the addresses report more than one cluster id, and
/// otherwise `None`.
pub(crate) fn conflict<'a>(
    answers: impl Iterator<Item = (&'a str, [u8; 16])> + Clone,
) -> Option<Vec<(Arc<str>, ConnectionError)>> {
    let clusters: BTreeSet<[u8; 16]> = answers.clone().map(|(_, cluster)| cluster).collect();
    let report = |(address, cluster): (&str, [u8; 16])| {
        let text = format!("cluster {:032x}", u128::from_be_bytes(cluster));
        let code = Code::WrongCluster.number();
        let text = Cow::Owned(text.into_bytes());
        (Arc::from(address), ConnectionError::Said(NodeError { code, text, detail: None }))
    };
    (clusters.len() > 1).then(|| answers.map(report).collect())
}

impl<A: ShardRequest> Core<A> {
    /// Advances the seed check, if it is in progress.
    pub(in crate::core) fn tick_seeds(&mut self, now: Moment) {
        let Some(check) = self.seeds.as_ref().filter(|check| !check.is_over) else { return };

        // Until a seed answers, keep connecting to all of them.
        let Some(first_answer_at) = check.first_answer_at else {
            for key in self.seed_keys() {
                if let Err(backoff_until) = self.link_to(now, &key) {
                    self.schedule_tick(backoff_until);
                }
            }
            return;
        };

        // Wait briefly for the seeds that are still connecting. The wait takes at most a quarter of
        // the startup timeout, which must also cover the topology fetch.
        let has_majority = check.answers().count() > check.seeds.len() / 2;
        let wait = if has_majority { WAIT_AFTER_MAJORITY } else { WAIT };
        let until = first_answer_at + wait.min(self.settings.ready_within / 4);
        if now < until && self.seed_links().iter().any(|link| !self.links[link.0].is_up) {
            return self.schedule_tick(until);
        }
        self.end_seed_check(now);
    }

    /// Compares the seeds' answers. If they name one cluster, starts the topology fetch. Otherwise
    /// the startup fails with `Event::Unreached`.
    fn end_seed_check(&mut self, now: Moment) {
        // Set `is_over` first, because closing a connection below calls `tick_seeds` again.
        let check = self.seeds.as_mut().expect("the check is under way");
        check.is_over = true;
        let answers: Vec<_> =
            check.answers().map(|(address, cluster)| (&**address, cluster)).collect();

        if let Some(tried) = conflict(answers.into_iter()) {
            self.close_seed_links(now, None);

            // Cancel the startup deadline, so that the failure is not reported a second time.
            // `self.seeds` stays set, which prevents any topology fetch.
            self.startup = None;
            return self.event(Event::Unreached { tried: tried.into() });
        }

        // Keep one seed connection to fetch the topology, and close the rest. If left open, they
        // would count towards the connection limits of nodes that the client may never use.
        let kept = self.seed_links().into_iter().find(|link| self.links[link.0].is_up);
        self.close_seed_links(now, kept);
        self.seeds = None;

        // Send the layout requests, which `on_connected` omits while the check is in progress.
        for link in self.links_that(|link| link.is_up) {
            self.request_layout_updates(now, link);
        }
        self.request_topology(now);
    }

    /// Closes all connections to the seed addresses, except `kept`.
    fn close_seed_links(&mut self, now: Moment, kept: Option<LinkId>) {
        for link in self.seed_links() {
            if Some(link) != kept {
                self.close_unwanted(now, link);
            }
        }
    }

    fn seed_keys(&self) -> Vec<LinkKey> {
        let key = |address: &Arc<str>| LinkKey::new(Arc::clone(address), 0, 0);
        self.settings.addresses.iter().map(key).collect()
    }

    /// Returns the connections to the seed addresses in the configured order, without duplicates.
    fn seed_links(&self) -> Vec<LinkId> {
        let mut links = Vec::new();
        for key in self.seed_keys() {
            if let Some(link) = self.link_by_key.get(&key)
                && !links.contains(link)
            {
                links.push(*link);
            }
        }
        links
    }
}
