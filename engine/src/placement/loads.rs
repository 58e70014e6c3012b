//! The load of each engine and node, counted in replicas or in leaders.
//!
//! Within a node, a shard's number determines which engine hosts it, so load is balanced between
//! engines first. Moving a shard to another node is an improvement if it lowers the sum of the
//! engines' squared loads. If that sum stays equal, the move must lower the sum of the nodes'
//! squared loads, each divided by the node's number of engines. Both sums are bounded, so every
//! sequence of improvements ends.

use super::Candidate;
use alloc::vec::Vec;
use core::ops::Range;

/// The fixed-point multiplier that keeps precision when a node's load is divided by its number of
/// engines.
const SCALE: u64 = 1 << 32;

/// The cost of one shard on an engine. The first number ranks the shard's effect on the sum of
/// squared engine loads. The second ranks its effect on the sum of squared node loads, and breaks
/// ties. Moving a shard from a higher cost to a lower one improves the balance.
pub(super) type Cost = (u64, u64);

/// The number of shards on each engine and node. Nodes are identified by their index in the list of
/// candidates, and the engines of all nodes are numbered consecutively.
pub(super) struct Loads {
    engines_of: Vec<Range<usize>>,
    node_of: Vec<usize>,
    of_engine: Vec<u64>,
    of_node: Vec<u64>,
}

impl Loads {
    /// Starts with a load of zero on every engine of `nodes`.
    pub fn new(nodes: &[Candidate<'_>]) -> Loads {
        let mut engines_of = Vec::new();
        let mut node_of = Vec::new();
        for (node, (_, profile)) in nodes.iter().enumerate() {
            let first = node_of.len();
            node_of.resize(first + profile.engines.max(1) as usize, node);
            engines_of.push(first..node_of.len());
        }

        let of_engine = alloc::vec![0; node_of.len()];
        let of_node = alloc::vec![0; nodes.len()];
        Loads { engines_of, node_of, of_engine, of_node }
    }

    /// Returns the total number of engines across all nodes.
    pub fn engines(&self) -> usize {
        self.node_of.len()
    }

    /// The engine that hosts a shard on a node.
    pub fn engine(&self, node: usize, shard: usize) -> usize {
        let engines = &self.engines_of[node];
        engines.start + shard % engines.len()
    }

    /// The index of the node that an engine belongs to.
    pub fn node(&self, engine: usize) -> usize {
        self.node_of[engine]
    }

    /// Increments an engine's shard count.
    pub fn add(&mut self, engine: usize) {
        self.of_engine[engine] += 1;
        self.of_node[self.node_of[engine]] += 1;
    }

    /// Decrements an engine's shard count.
    pub fn remove(&mut self, engine: usize) {
        self.of_engine[engine] -= 1;
        self.of_node[self.node_of[engine]] -= 1;
    }

    /// Returns the cost of placing one more shard on an engine.
    pub fn addition_cost(&self, engine: usize) -> Cost {
        self.cost(engine, 1)
    }

    /// The cost that is saved by removing one shard from an engine.
    pub fn removal_saving(&self, engine: usize) -> Cost {
        self.cost(engine, 0)
    }

    fn cost(&self, engine: usize, more: u64) -> Cost {
        let node = self.node_of[engine];
        let growth = (2 * (self.of_node[node] + more)).saturating_sub(1);
        (self.of_engine[engine] + more, growth * SCALE / self.engines_of[node].len() as u64)
    }

    /// Calls `relieve` for the most loaded engines first, until it returns false for all of them.
    /// `relieve` must move one shard off the given engine if that improves the balance, and return
    /// whether it did.
    pub fn balance(&mut self, mut relieve: impl FnMut(&mut Loads, usize) -> bool) {
        // A move may make room for an engine that could not be relieved earlier in the same round.
        // So repeat the rounds until one moves nothing.
        loop {
            let mut has_moved = false;
            let loaded = (0..self.engines()).filter(|engine| self.of_engine[*engine] > 0);
            let mut donors: alloc::collections::BinaryHeap<_> =
                loaded.map(|engine| (self.removal_saving(engine), engine)).collect();

            while let Some((cost, engine)) = donors.pop() {
                // A move on another engine of the same node may have changed this engine's cost. If
                // so, only requeue the engine with its current cost.
                let is_stale = cost != self.removal_saving(engine);
                if is_stale {
                    donors.push((self.removal_saving(engine), engine));
                    continue;
                }

                let is_relieved = relieve(self, engine);
                if is_relieved {
                    has_moved = true;
                    donors.push((self.removal_saving(engine), engine));
                }
            }

            if !has_moved {
                return;
            }
        }
    }
}
