//! The layout of the simulated cluster: its nodes, their engines, and the engine that hosts each shard.
//!
//! In some seeds a node has several engines, and the cluster has more shards than a node has engines.

use crate::Shape;
use engine::ids::{ClusterId, GroupId};
use wire::random::Random;
use wire::topology::engine_of_group;

/// The cluster.
pub(crate) const CLUSTER: ClusterId = ClusterId([7; 16]);
/// Founders of the simulated cluster.
pub const FOUNDERS: u32 = 3;
/// Nodes of the simulated cluster, where members change.
pub const NODES_MAX: u32 = 5;
/// Engines of a node, at most.
const ENGINES_MAX: u32 = 3;
/// Shards of the simulated cluster, at most.
pub(crate) const SHARDS_MAX: u32 = 5;
/// Shards where a node has one engine.
const SHARDS_MIN: u32 = 2;
/// A node has several engines in two seeds of so many.
const SEVERAL_TWO_IN: u64 = 5;

/// An engine of a node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct EngineId {
    pub(crate) node: u32,
    pub(crate) engine: u32,
}

/// The engine of the node at an address.
pub(crate) fn seat_at(address: &str, engine: u32) -> EngineId {
    let node = address.strip_prefix("node").and_then(|rest| rest.strip_suffix(":7400"));
    let node: u32 = node.and_then(|id| id.parse().ok()).expect("a node's address");
    EngineId { node: node - 1, engine }
}

/// How many engines each node has, and how many shards the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Layout {
    pub(crate) engines: u32,
    pub(crate) shards: u32,
}

impl Layout {
    /// The seed's.
    pub(crate) fn of(seed: u64, shape: Shape) -> Layout {
        let mut chance = Random::new(seed ^ 0x6c61_796f_7574_0000);
        let engines = match (shape, seed % SEVERAL_TWO_IN) {
            (Shape::Drawn | Shape::Auth, 2) => 2,
            // Such a seed is slow, and differs little for a gateway.
            (Shape::Gateways, 2) if seed % 3 == 2 => 2,
            (Shape::Drawn, 4) => chance.u32(2..=ENGINES_MAX),
            _ => return Layout { engines: 1, shards: SHARDS_MIN },
        };
        Layout { engines, shards: chance.u32(engines + 1..=SHARDS_MAX) }
    }

    /// Every group.
    pub(crate) fn groups(self) -> impl Iterator<Item = GroupId> {
        (0..=self.shards).map(GroupId)
    }

    /// The engine of a node that keeps a group, if the node does.
    pub(crate) fn seat(self, node: u32, group: GroupId) -> EngineId {
        EngineId { node, engine: engine_of_group(group.0, self.engines) }
    }

    /// The engines of a node.
    pub(crate) fn seats_of(self, node: u32) -> impl Iterator<Item = EngineId> {
        (0..self.engines).map(move |engine| EngineId { node, engine })
    }

    /// Some engine of a node. Nothing is drawn where there is one.
    pub(crate) fn draw_engine(self, chance: &mut Random) -> u32 {
        if self.engines == 1 { 0 } else { chance.u32(..self.engines) }
    }

    /// The groups that an engine keeps, where they are kept.
    pub(crate) fn groups_of(self, seat: EngineId) -> impl Iterator<Item = GroupId> {
        self.groups().filter(move |group| self.seat(seat.node, *group) == seat)
    }
}
