//! Routing: fetching the topology, tracking each shard's leader and choosing its connection.

use super::calls::{Call, Stage};
use super::links::{Backoff, Link, LinkKey};
use super::splits;
use crate::core::base::time::Moment;
use crate::core::types::map::ClusterMap;
use crate::core::types::outcome::{ConnectionError, Event, Obstacle};
use crate::core::types::request::ShardRequest;
use crate::core::{Core, LinkId, Tried};
use crate::limits::{FETCH_PAUSE_MAX, FETCH_PAUSE_MIN, TOPOLOGY_MAX};
use alloc::format;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wire::layout::Layout;
use wire::message::{TopologyReply, Welcome};
use wire::topology::{Node, engine_of_group};

/// The state of fetching the topology.
#[derive(Default)]
pub(in crate::core) struct Fetch {
    wanted: bool,
    /// The connection and the start time of the topology fetch in progress.
    in_flight: Option<FetchInFlight>,
    not_before: Option<Moment>,
    /// The number of consecutive fetches that returned nothing new.
    unchanged: u32,
    cursor: usize,
}

/// A request for the topology that has not been answered.
#[derive(Clone, Copy)]
struct FetchInFlight {
    link: LinkId,
    begun: Moment,
}

/// The wait for the first cluster map.
#[derive(Clone, Copy)]
pub(in crate::core) struct Startup {
    pub begun: Moment,
    pub deadline: Moment,
}

/// The number of engines that a node reported in its welcome.
pub(in crate::core) struct EngineCount {
    node: u32,
    engines: u32,
}

/// The only node of a cluster, and the address at which it answered.
pub(in crate::core) struct LoneNode {
    id: u32,
    address: Arc<str>,
}

/// The result of fetching the topology: either it has changed, or it has not.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum FetchResult {
    Changed,
    Unchanged,
}

impl Fetch {
    /// Returns whether the topology fetch in progress uses `link`.
    pub fn is_from(&self, link: LinkId) -> bool {
        self.in_flight.is_some_and(|in_flight| in_flight.link == link)
    }
}

/// The reason why there is no connection to a shard's leader.
pub(in crate::core) struct NoRoute {
    pub why: Obstacle,
    /// The end of the backoff of the leader's address, or `None` if no leader is known.
    pub backoff_until: Option<Moment>,
}

impl<A: ShardRequest> Core<A> {
    /// Returns the connection to a shard's leader, and opens one if necessary.
    #[inline]
    pub(in crate::core) fn leader_link(
        &mut self,
        now: Moment,
        shard: u32,
    ) -> Result<LinkId, NoRoute> {
        match self.routes.get(shard as usize) {
            Some(Some(link)) => Ok(*link),
            _ => self.find_leader_link(now, shard),
        }
    }

    fn find_leader_link(&mut self, now: Moment, shard: u32) -> Result<LinkId, NoRoute> {
        let key = self.route(shard).map_err(|why| NoRoute { why, backoff_until: None })?;
        let link = self.link_to_member(now, &key);
        let link = link.map_err(|until| NoRoute {
            why: self.unreachable(key.address),
            backoff_until: Some(until),
        })?;
        self.routes[shard as usize] = Some(link);
        Ok(link)
    }

    /// Returns an `Obstacle` that describes the last failure to connect to `address`.
    ///
    /// If `address` is not in the client's configuration, a node advertised it. An I/O error or an
    /// answer from another cluster then suggests that the node advertises the wrong address, so the
    /// message points to `tercetd --advertise`.
    pub(in crate::core) fn unreachable(&self, address: Arc<str>) -> Obstacle {
        let Some(Backoff { why, detour, .. }) = self.backoffs.get(&address) else {
            return Obstacle::Resting(address);
        };

        let why = match (why, &detour.refusal) {
            (ConnectionError::World(_), Some(refusal)) => {
                ConnectionError::io(&format!("{why}, and a relay answered: {refusal}"))
            }
            (ConnectionError::World(_) | ConnectionError::OtherCluster, _)
                if !self.settings.addresses.contains(&address) =>
            {
                ConnectionError::io(&format!(
                    "{why} (a node advertises this address; see tercetd --advertise)"
                ))
            }
            _ => why.clone(),
        };
        Obstacle::Lost(Arc::new((address, why)))
    }

    /// Returns the key of the connection to a shard's leader, or the reason why the leader is
    /// unknown.
    pub(in crate::core) fn route(&self, shard: u32) -> Result<LinkKey, Obstacle> {
        let map = self.map.as_ref().ok_or(Obstacle::NoMap)?;
        let leader = map.placement.get(&shard).map_or(0, |p| p.leader);
        self.route_at(leader, shard).ok_or(Obstacle::NoLeader { shard })
    }

    /// Returns the key of the connection to a shard's replica on `node`: the address, the engine,
    /// and the lane (one of the parallel connections to that engine).
    pub(in crate::core) fn route_at(&self, node: u32, shard: u32) -> Option<LinkKey> {
        let node = self.map.as_ref()?.nodes.get(&node)?;
        let engine = engine_of_group(shard + 1, node.engines);
        let lane = shard / node.engines % self.settings.lanes;
        Some(LinkKey::new(self.address_of(node), engine, lane))
    }

    fn address_of(&self, node: &Node) -> Arc<str> {
        match &self.lone_node {
            Some(lone) => Arc::clone(&lone.address),
            None => Arc::from(node.address.as_str()),
        }
    }

    /// If `map`, which arrived on connection `from`, has exactly one node, returns that node's id
    /// and an address at which the client is connected to it.
    fn find_lone_node(&self, map: &ClusterMap, from: LinkId) -> Option<LoneNode> {
        let id = *map.nodes.keys().next().filter(|_| map.nodes.len() == 1)?;

        // Prefer the address that is already in use to that of `from`.
        let is_in_use = |link: &&Link| {
            self.lone_node.as_ref().is_some_and(|lone| lone.address == link.key.address)
        };
        let in_use = self.links.iter().map(|(_, link)| link).filter(is_in_use);
        let link =
            in_use.chain(self.links.get(from.0)).find(|link| link.is_up && link.node == id)?;
        Some(LoneNode { id, address: Arc::clone(&link.key.address) })
    }

    /// Clears `lone_node`, the address used instead of a one-node cluster's advertised address, if
    /// a different node has answered there. Routing then uses the advertised addresses again.
    pub(in crate::core) fn check_lone_node(&mut self, address: &str, node: u32) {
        let is_replaced = |lone: &LoneNode| *lone.address == *address && lone.id != node;
        if self.lone_node.as_ref().is_some_and(is_replaced) {
            self.lone_node = None;
            self.routes.fill(None);
        }
    }

    /// Routes a shard's calls to `node` from now on. A `node` of 0 means that the leader is
    /// unknown.
    pub fn set_leader(&mut self, now: Moment, shard: u32, node: u32) {
        let Some(map) = &mut self.map else { return };
        let known = map.nodes.contains_key(&node);
        if let Some(placement) = map.placement.get_mut(&shard) {
            placement.leader = if known { node } else { 0 };
        }
        if let Some(route) = self.routes.get_mut(shard as usize) {
            *route = None;
        }

        if !known {
            self.request_topology(now);
        }
    }

    /// Records a node's engine count from its welcome. The node may have restarted with a different
    /// count, which the topology shows only later.
    pub(in crate::core) fn on_engine_count(&mut self, address: Arc<str>, welcome: &Welcome) {
        let Welcome { node, engines, .. } = *welcome;
        self.engine_counts.insert(address, EngineCount { node, engines });

        let Some(map) = &mut self.map else { return };
        let has_changed = set_engines(map, node, engines);
        if has_changed {
            self.routes.fill(None);
        }
    }

    /// Schedules a topology fetch, unless one is in progress.
    pub(in crate::core) fn request_topology(&mut self, now: Moment) {
        self.fetch.wanted = true;
        self.tick_fetch(now);
    }

    /// Fetches the topology if a fetch has been requested and its scheduled time has come.
    pub(in crate::core) fn tick_fetch(&mut self, now: Moment) {
        // No topology is fetched before the seed check has passed.
        if self.seeds.is_some() {
            return self.tick_seeds(now);
        }

        // Wait for the fetch in progress, unless it has timed out or its connection is closed.
        if let Some(FetchInFlight { link, begun }) = self.fetch.in_flight {
            if now < begun + TOPOLOGY_MAX && self.links.contains(link.0) {
                return self.schedule_tick(begun + TOPOLOGY_MAX);
            }
            self.fetch.in_flight = None;
        }

        if !self.fetch.wanted {
            return;
        }
        match self.fetch.not_before {
            Some(at) if at > now => self.schedule_tick(at),
            _ => self.begin_fetch(now),
        }
    }

    /// Fetches the topology from the next node, alternating between open connections and all known
    /// addresses.
    fn begin_fetch(&mut self, now: Moment) {
        let open_links =
            self.links_that(|link| link.is_up && self.is_responsive(&link.key.address));
        let rotation = self.fetch.cursor;
        self.fetch.cursor += 1;

        // Even fetches use an open connection, and odd ones any address. Both are round-robin.
        let prefers_open = rotation.is_multiple_of(2);
        let position = rotation / 2;
        let engine = 0;
        let chosen = if prefers_open && !open_links.is_empty() {
            Some(open_links[position % open_links.len()])
        } else {
            self.any_link(now, engine, position)
        };

        match chosen {
            Some(link) => {
                self.fetch.in_flight = Some(FetchInFlight { link, begun: now });
                self.schedule_tick(now + TOPOLOGY_MAX);
                // On a new connection, `on_connected` sends the request.
                if self.links[link.0].is_up {
                    self.send_fetch(now, link);
                }
            }
            // Every address is in backoff.
            None => self.delay_fetch(now, FetchResult::Unchanged),
        }
    }

    /// Returns a connection to `engine` on any node, and opens one if necessary. Addresses are
    /// tried round-robin from index `rotation`, skipping those in backoff. Those that do not
    /// respond come last.
    pub(in crate::core) fn any_link(
        &mut self,
        now: Moment,
        engine: u32,
        rotation: usize,
    ) -> Option<LinkId> {
        let mut addresses = self.addresses();
        let from = rotation % addresses.len();
        addresses.rotate_left(from);
        addresses.sort_by_key(|address| !self.is_responsive(address));

        for address in addresses {
            if let Ok(link) = self.link_to(now, &LinkKey::new(address, engine, 0)) {
                return Some(link);
            }
        }
        None
    }

    /// False if a connection to `address` is suspect, or the address is reached through a relay.
    fn is_responsive(&self, address: &Arc<str>) -> bool {
        let mut links = self.links.iter().filter(|(_, link)| link.key.address == *address);
        links.all(|(_, link)| !link.is_suspect() && !link.key.is_relayed)
    }

    /// Returns the addresses in the cluster map, followed by the remaining seed addresses.
    pub(in crate::core) fn addresses(&self) -> Vec<Arc<str>> {
        let known = self.map.iter().flat_map(|m| m.nodes.values());
        let mut addresses: Vec<Arc<str>> =
            known.map(|node| Arc::from(node.address.as_str())).collect();
        for address in &self.settings.addresses {
            if !addresses.contains(address) {
                addresses.push(Arc::clone(address));
            }
        }
        addresses
    }

    /// Delays the next topology fetch. The delay grows with each consecutive fetch that returns
    /// nothing new.
    fn delay_fetch(&mut self, now: Moment, result: FetchResult) {
        // Restart the backoff if the previous delay ended more than `FETCH_PAUSE_MAX` ago.
        let calm = self.fetch.not_before.is_none_or(|at| now > at + FETCH_PAUSE_MAX);
        let is_urgent =
            |call: &Call<A>| matches!(call.stage, Stage::Backoff(_)) && call.is_urgent(now);
        self.fetch.unchanged = match result {
            FetchResult::Changed => 0,
            FetchResult::Unchanged if self.calls.iter().any(|(_, call)| is_urgent(call)) => 0,
            FetchResult::Unchanged if calm => 1,
            FetchResult::Unchanged => self.fetch.unchanged + 1,
        };

        let full = (FETCH_PAUSE_MIN * (1 << self.fetch.unchanged.min(8))).min(FETCH_PAUSE_MAX);
        let at = now + self.rng.jitter(full);
        self.fetch.not_before = Some(at);
        self.schedule_tick(at);
    }

    /// Restarts the topology fetch in progress if it was using the lost connection.
    pub(in crate::core) fn on_fetch_lost(&mut self, now: Moment, link: LinkId) {
        if self.fetch.is_from(link) {
            self.fetch.in_flight = None;
            self.tick_fetch(now);
        }
    }

    /// Handles a node's failure to supply the topology. The next node is tried after a backoff.
    pub(in crate::core) fn on_fetch_refused(
        &mut self,
        now: Moment,
        link: LinkId,
        why: ConnectionError,
    ) {
        if let Some(link) = self.links.get_mut(link.0) {
            link.last_error = Some(why);
        }
        if self.fetch.is_from(link) {
            self.fetch.in_flight = None;
            self.delay_fetch(now, FetchResult::Unchanged);
        }
    }

    /// Handles a topology reply.
    pub(in crate::core) fn on_map(&mut self, now: Moment, link: LinkId, reply: &TopologyReply<'_>) {
        let mut map = match ClusterMap::read(reply) {
            Ok(map) if map.shards > 0 && !map.nodes.is_empty() => map,
            Ok(_) => return self.on_fetch_refused(now, link, ConnectionError::NoCluster),
            Err(error) => {
                return self.on_fetch_refused(now, link, ConnectionError::Malformed(error));
            }
        };

        let layout = map.layout();
        let is_other_cluster = self
            .map
            .as_ref()
            .is_some_and(|old| old.cluster != map.cluster || !self.could_be_own_layout(layout));
        if is_other_cluster {
            return self.disconnect(now, link, ConnectionError::OtherCluster);
        }
        self.adopt_layout(now, layout);

        // The core also learns of splits and engine counts from other messages, so add any that
        // the reply lacks.
        splits::extend(&mut map, self.layout);
        for &EngineCount { node, engines } in self.engine_counts.values() {
            set_engines(&mut map, node, engines);
        }

        // End this fetch, and set the pause before the next one.
        self.fetch.in_flight = None;
        self.fetch.wanted = false;
        let is_same = self.map.as_ref().is_some_and(|old| *old == map);
        self.delay_fetch(now, if is_same { FetchResult::Unchanged } else { FetchResult::Changed });

        // Keep the current map if the reply is from an earlier epoch.
        let is_outdated = self.map.as_ref().is_some_and(|old| map.epoch < old.epoch);
        if !is_outdated {
            self.install_map(now, link, map);
            self.leave_suspect_links(now);
        }

        // The first topology completes the startup.
        if self.startup.is_some() {
            self.startup = None;
            self.event(Event::Ready);
        }
        self.unpark(now);
    }

    /// Updates the core's layout from the one in a topology reply.
    fn adopt_layout(&mut self, now: Moment, layout: Layout) {
        if self.map.is_some() {
            // Apply any splits that the core has not seen yet.
            self.grow(now, layout);
        } else if self.could_be_own_layout(layout) {
            // This is the first topology, and a node may already have announced a later layout.
            self.layout = self.layout.max(layout);
        } else {
            // No series of splits connects the two layouts, so the first topology's prevails.
            self.layout = layout;
        }
    }

    /// Makes `map`, which arrived on `link`, the current topology.
    fn install_map(&mut self, now: Moment, link: LinkId, map: ClusterMap) {
        // Leaders may have moved, so forget the cached routes.
        self.routes.clear();
        self.routes.resize(self.layout.count() as usize, None);

        self.lone_node = self.find_lone_node(&map, link);
        self.map = Some(map);
        self.fetch_zone(now, link);
    }

    /// Emits `Event::Unreached` if no topology has arrived by the startup deadline.
    pub(in crate::core) fn tick_ready(&mut self, now: Moment) {
        let Some(Startup { begun, deadline }) = self.startup else { return };
        if now < deadline {
            return self.schedule_tick(deadline);
        }

        self.startup = None;
        let tried = self.tried(now, begun);
        self.event(Event::Unreached { tried });
    }

    /// Returns the latest error of each seed address.
    pub(in crate::core) fn tried(&self, now: Moment, since: Moment) -> Tried {
        let tried = self.settings.addresses.iter().map(|address| {
            let last_error = |(_, link): (_, &Link)| {
                link.last_error.clone().filter(|_| link.key.address == *address)
            };
            let backoff = self.backoffs.get(address).map(|backoff| backoff.why.clone());
            let why = backoff.or_else(|| self.links.iter().find_map(last_error));
            (Arc::clone(address), why.unwrap_or(ConnectionError::NoAnswer(now.since(since))))
        });
        tried.collect()
    }
}

/// Sets a node's engine count in the cluster map. Returns whether the count changed.
fn set_engines(map: &mut ClusterMap, node: u32, engines: u32) -> bool {
    let Some(row) = map.nodes.get_mut(&node).filter(|_| engines > 0) else { return false };
    let has_changed = row.engines != engines;
    row.engines = engines;
    has_changed
}
