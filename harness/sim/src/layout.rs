//! The layout of the simulated cluster: its nodes, their engines, and the engine that hosts each
//! shard.
//!
//! In some seeds a node has several engines, and the cluster has more shards than a node has
//! engines.

use crate::{Feature, Options, Shape};
use engine::Pairing;
use engine::ids::{ClusterId, GroupId};
use std::sync::Arc;
use wire::random::Random;
use wire::topology::engine_of_group;

/// The id of the simulated cluster.
pub(crate) const CLUSTER: ClusterId = ClusterId([7; 16]);
/// The number of nodes that bootstrap the cluster.
pub const INITIAL_MEMBERS: u32 = 3;
/// The number of nodes in a run with membership changes.
pub const NODES_MAX: u32 = 5;
/// In a run with splits, the id of the client that keeps a fixed shard count, as older releases do.
pub(crate) const FIXED_CLIENT: u32 = 4;
/// The maximum number of engines of a node that has changed its engine count.
pub(crate) const ENGINES_MAX_REGROUPED: u32 = 4;
/// The maximum number of shards after all splits.
pub(crate) const SHARDS_MAX: u32 = 96;
/// The maximum number of engines of a node.
const ENGINES_MAX: u32 = 16;
/// The maximum number of shards of a small cluster, after all splits.
const SMALL_SHARDS_MAX: u32 = 8;
/// One seed in this many has the largest cluster. Such a seed takes as long as dozens of others.
const LARGEST_ONE_IN: u32 = 300;
/// One seed in this many has a cluster between the small ones and the largest.
const MEDIUM_ONE_IN: u32 = 40;

/// An engine of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct EngineId {
    pub(crate) node: u32,
    pub(crate) engine: u32,
}

/// Returns the id of engine number `engine` on the node with this address.
pub(crate) fn engine_at(address: &str, engine: u32) -> EngineId {
    let node = address.strip_circumfix("node", ":7400");
    let node: u32 = node.and_then(|id| id.parse().ok()).expect("a node's address");
    EngineId { node: node - 1, engine }
}

/// Returns the addresses of the initial members, with which every client starts.
pub(crate) fn initial_addresses() -> Vec<Arc<str>> {
    (1..=INITIAL_MEMBERS).map(|node| format!("node{node}:7400").into()).collect()
}

/// The number of engines of each node, and the number of shards.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Layout {
    /// The number of engines of each node at bootstrap.
    pub(crate) engines: u32,
    /// For each node, its new engine count if the count has changed since bootstrap.
    regrouped: [Option<u32>; NODES_MAX as usize],
    /// The number of shards at bootstrap.
    pub(crate) shards: u32,
    /// The number of shards at the end of the run, after all splits.
    pub(crate) target: u32,
}

impl Layout {
    /// Draws a run's layout. In a run with splits, the shard count doubles once or twice.
    pub(crate) fn of(options: &Options) -> Layout {
        let mut rng = Random::new(options.seed ^ 0x6c61_796f_7574_0000);
        let (engines, target) = match options.shape {
            Shape::Steady => (1, 2),
            Shape::Largest => (ENGINES_MAX, SHARDS_MAX),
            Shape::Drawn if rng.u32(..LARGEST_ONE_IN) == 0 => (ENGINES_MAX, SHARDS_MAX),
            Shape::Drawn if rng.u32(..MEDIUM_ONE_IN) == 0 => {
                let engines = rng.u32(4..=8);
                (engines, engines * [2, 4][rng.usize(..2)])
            }
            Shape::Drawn => return Layout::small(options, &mut rng),
        };

        let shards = if options.has(Feature::Splits) { target / 2 } else { target };
        Layout { engines, regrouped: Default::default(), shards, target }
    }

    /// Draws the layout of a cluster with at most 3 engines on each node.
    fn small(options: &Options, rng: &mut Random) -> Layout {
        let engines = [1, 1, 1, 1, 1, 1, 2, 2, 2, 3][rng.usize(..10)];
        let regrouped = Default::default();
        if options.has(Feature::Splits) {
            let all = [(1, 2), (1, 4), (1, 4), (2, 4), (2, 4), (2, 4), (2, 8), (3, 6), (3, 6)];
            let fitting = Vec::from_iter(all.into_iter().filter(|(shards, _)| *shards >= engines));
            let (shards, target) = rng.choice(fitting).expect("a node has at most 3 engines");
            return Layout { engines, regrouped, shards, target };
        }

        let shards = match engines {
            // A loan is more interesting with several lenders.
            1 if options.has(Feature::Tight) => rng.u32(3..=4),
            1 => 2,
            _ => rng.u32(engines + 1..=5),
        };
        Layout { engines, regrouped, shards, target: shards }
    }

    /// True for the usual clusters, which have at most 3 engines on each node and 8 shards.
    pub(crate) fn is_small(self) -> bool {
        self.engines < ENGINES_MAX_REGROUPED && self.target <= SMALL_SHARDS_MAX
    }

    /// Every group, including those that splits have yet to create.
    pub(crate) fn groups(self) -> impl Iterator<Item = GroupId> {
        (0..=self.target).map(GroupId)
    }

    /// A node's number of engines.
    pub(crate) fn engines_of(self, node: u32) -> u32 {
        self.regrouped[node as usize].unwrap_or(self.engines)
    }

    /// True if any node has changed its number of engines.
    pub(crate) fn has_regrouped(self) -> bool {
        self.regrouped.iter().any(Option::is_some)
    }

    /// Changes a node's engine count.
    pub(crate) fn set_engines(&mut self, node: u32, engines: u32) {
        self.regrouped[node as usize] = Some(engines);
    }

    /// Returns the `Pairing` that determines which engines of node `peer` the engine `at` is linked
    /// to.
    pub(crate) fn pairing(self, at: EngineId, peer: u32) -> Pairing {
        Pairing::new(at.engine, self.engines_of(at.node), self.engines_of(peer))
    }

    /// The engines on node `peer` that have a link to engine `at`.
    pub(crate) fn linked(self, at: EngineId, peer: u32) -> impl Iterator<Item = EngineId> {
        self.pairing(at, peer).linked().map(move |engine| EngineId { node: peer, engine })
    }

    /// The engine that hosts a group's replica on a node, if the node has such a replica.
    pub(crate) fn engine_for(self, node: u32, group: GroupId) -> EngineId {
        EngineId { node, engine: engine_of_group(group.0, self.engines_of(node)) }
    }

    /// The engines of a node.
    pub(crate) fn engine_ids(self, node: u32) -> impl Iterator<Item = EngineId> {
        (0..self.engines_of(node)).map(move |engine| EngineId { node, engine })
    }

    /// Picks a random engine of a node. With a single engine, no random number is drawn.
    pub(crate) fn draw_engine(self, node: u32, rng: &mut Random) -> u32 {
        let engines = self.engines_of(node);
        if engines == 1 { 0 } else { rng.u32(..engines) }
    }

    /// The groups that are assigned to an engine, whether or not its node has replicas of them.
    pub(crate) fn groups_of(self, engine_id: EngineId) -> impl Iterator<Item = GroupId> {
        self.groups().filter(move |group| self.engine_for(engine_id.node, *group) == engine_id)
    }
}
