//! The choice of each shard's nodes, by zone first and by load second.
//!
//! 1. Replicas that break a placement rule (`Rules`), such as the limit per zone, are dropped.
//! 2. Missing replicas go to the least loaded nodes that the rules allow.
//! 3. Replicas move from the most loaded engines while that improves the [balance](super::loads).

use super::Candidate;
use super::loads::Loads;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

/// The constraints on the replicas of one shard. A node is identified by its index in `nodes`.
pub(super) struct Rules<'a> {
    nodes: &'a [Candidate<'a>],
    /// The number of replicas.
    count: usize,
    /// The zone of each node, identified by the index of the zone's first node. A node without a
    /// zone is a zone of its own.
    zones: Vec<usize>,
    /// The maximum number of replicas in one zone. It is the lowest limit with which all replicas
    /// can be placed.
    per_zone: usize,
    /// The configured leader zone, which must have a replica.
    home: Option<usize>,
}

impl<'a> Rules<'a> {
    /// Creates the placement rules for `count` replicas, or for one replica per node if there are
    /// fewer nodes.
    pub fn new(nodes: &'a [Candidate<'a>], count: usize, home: &str) -> Rules<'a> {
        assert!(!nodes.is_empty() && count > 0, "a group has a replica");

        let mut named = BTreeMap::new();
        let mut sizes = alloc::vec![0; nodes.len()];
        let mut zones = Vec::new();
        for (node, (_, profile)) in nodes.iter().enumerate() {
            let name = profile.zone.as_str();
            let zone = if name.is_empty() { node } else { *named.entry(name).or_insert(node) };
            sizes[zone] += 1;
            zones.push(zone);
        }

        let count = count.min(nodes.len());
        let fits = |most: &usize| sizes.iter().map(|size| most.min(size)).sum::<usize>() >= count;
        let per_zone = (1..count).find(fits).unwrap_or(count);
        Rules { nodes, count, zones, per_zone, home: named.get(home).copied() }
    }

    /// Returns whether a majority of the replicas survives the loss of any single zone.
    pub fn survives_a_zone(&self) -> bool {
        2 * self.per_zone < self.count
    }

    /// Reassigns each shard's replicas so that they obey the placement rules and the nodes' loads
    /// are balanced. When replicas are dropped for breaking a rule, the first node in a shard's
    /// list has priority to keep its replica.
    pub fn spread(&self, shards: &mut [Vec<usize>]) {
        let mut loads = Loads::new(self.nodes);
        for (shard, nodes) in shards.iter().enumerate() {
            for node in nodes {
                loads.add(loads.engine(*node, shard));
            }
        }

        for (shard, nodes) in shards.iter_mut().enumerate() {
            self.trim(shard, nodes, &mut loads);
        }

        // Place the missing replicas, and list each engine's shards for the balancing.
        let mut hosted = alloc::vec![VecDeque::new(); loads.engines()];
        for (shard, nodes) in shards.iter_mut().enumerate() {
            while nodes.len() < self.count {
                let node = self.cheapest(shard, nodes, &loads, |_| true);
                let node = node.expect("the limit per zone leaves enough nodes");
                loads.add(loads.engine(node, shard));
                nodes.push(node);
            }
            for node in nodes.iter() {
                hosted[loads.engine(*node, shard)].push_back(shard);
            }
        }

        loads.balance(|loads, engine| self.relieve(engine, shards, &mut hosted, loads));
    }

    /// Removes from `nodes` the replicas of a shard that exceed the replica count or break a zone
    /// rule. It prefers to keep the first node, and then the least loaded ones.
    fn trim(&self, shard: usize, nodes: &mut Vec<usize>, loads: &mut Loads) {
        let mut before = core::mem::take(nodes);
        if let Some(others) = before.get_mut(1..) {
            others.sort_by_key(|node| loads.removal_saving(loads.engine(*node, shard)));
        }

        for node in before {
            if nodes.len() < self.count && self.admits(nodes, node) {
                nodes.push(node);
            } else {
                loads.remove(loads.engine(node, shard));
            }
        }
    }

    /// True if the rules allow a replica on `node` in addition to those on `others`.
    fn admits(&self, others: &[usize], node: usize) -> bool {
        let in_zone = |zone| others.iter().filter(|other| self.zones[**other] == zone).count();
        let is_last = others.len() + 1 == self.count;
        let lacks_home = |home| is_last && self.zones[node] != home && in_zone(home) == 0;
        !others.contains(&node)
            && in_zone(self.zones[node]) < self.per_zone
            && !self.home.is_some_and(lacks_home)
    }

    /// The least loaded node on which the rules allow a replica of `shard` in addition to those on
    /// `others`. A node is considered only if `wanted` accepts the engine that would host the
    /// shard.
    ///
    /// Ties are broken by a hash, so that the shards of one node have their other replicas on many
    /// different nodes.
    fn cheapest(
        &self,
        shard: usize,
        others: &[usize],
        loads: &Loads,
        wanted: impl Fn(usize) -> bool,
    ) -> Option<usize> {
        let lot = |node: usize| {
            let (id, _) = self.nodes[node];
            xxhash_rust::xxh64::xxh64(&wire::bytes::u32_bytes(id.0), shard as u64)
        };

        (0..self.nodes.len())
            .filter(|node| wanted(loads.engine(*node, shard)) && self.admits(others, *node))
            .min_by_key(|node| (loads.addition_cost(loads.engine(*node, shard)), lot(*node)))
    }

    /// Moves one replica away from `from_engine`, if the move improves the load balance. Returns
    /// true if it has moved one. `shards` lists the nodes of each shard, and `hosted` the shards of
    /// each engine.
    fn relieve(
        &self,
        from_engine: usize,
        shards: &mut [Vec<usize>],
        hosted: &mut [VecDeque<usize>],
        loads: &mut Loads,
    ) -> bool {
        let from_node = loads.node(from_engine);

        // A move must cost less than the engine saves by having one replica fewer.
        let saved_cost = loads.removal_saving(from_engine);

        // Try each of the engine's shards at most once.
        for _ in 0..hosted[from_engine].len() {
            let Some(shard) = hosted[from_engine].pop_front() else { break };

            // Take the replica off its node, and look for a node on whose engine it costs less.
            shards[shard].retain(|node| *node != from_node);
            let is_cheaper = |engine| loads.addition_cost(engine) < saved_cost;
            let Some(to_node) = self.cheapest(shard, &shards[shard], loads, is_cheaper) else {
                // There is none, so put the replica back. Its shard goes to the back of the queue,
                // so that the next call tries the untried shards first.
                shards[shard].push(from_node);
                hosted[from_engine].push_back(shard);
                continue;
            };

            let to_engine = loads.engine(to_node, shard);
            shards[shard].push(to_node);
            hosted[to_engine].push_back(shard);
            loads.remove(from_engine);
            loads.add(to_engine);
            return true;
        }
        false
    }
}
