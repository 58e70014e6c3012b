//! The groups that an engine knows of. Their number grows with each split.
//!
//! The meta shard's state names every group that may exist. This node's copy of that state can lag behind its own replicas, so a
//! replica in the WAL and a layout that a replica has applied are evidence of a group too.
//!
//! # Invariants
//!
//! - `Engine::known` and `Engine::placement` have one row for each known group, and never shrink.
//! - Every replica's group is known, and so is every shard of `Shared::layout`.

use super::Engine;
use crate::effects::Effects;
use crate::ids::{GroupId, NodeId, Term};
use crate::placement::Replicas;
use alloc::vec::Vec;
use wire::layout::Layout;
use wire::topology::engine_of_group;

/// A group's leader and members, as far as this engine knows them.
#[derive(Clone, Debug)]
pub(super) struct KnownGroup {
    pub leader: Option<NodeId>,
    /// The leader's term, if only the leader has reported it.
    pub term: Term,
    /// The members that a leader has reported. Empty if none has.
    pub members: Vec<NodeId>,
}

impl KnownGroup {
    const NOTHING: KnownGroup = KnownGroup { leader: None, term: Term::ZERO, members: Vec::new() };
}

impl Engine {
    /// The cluster's layout, as far as this engine knows it. It only grows.
    pub fn layout(&self) -> Layout {
        self.shared.layout
    }

    /// All known groups. The last ones may not have been created yet.
    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        (0..).map(GroupId).take(self.known.len())
    }

    /// Whether a group is known, and its replica on this node would be on this engine.
    pub(super) fn is_ours(&self, group: GroupId) -> bool {
        let engine = engine_of_group(group.0, self.config.engines);
        (group.0 as usize) < self.known.len() && engine == self.config.engine
    }

    /// Adopts the layout and the groups of the meta shard's state, after `placement` was computed from it.
    pub(super) fn learn_groups(&mut self, effects: &mut Effects) {
        self.shared.raise_layout(self.nodes.layout(), effects);
        let replicas = self.shards.iter().map(|shard| shard.group().0);
        let last = replicas.fold(self.nodes.groups() - 1, u32::max);
        self.add_groups_up_to(GroupId(last.max(self.shared.layout.count())));
    }

    /// Makes all groups up to `last` known.
    pub(super) fn add_groups_up_to(&mut self, last: GroupId) {
        let count = self.known.len().max(last.0 as usize + 1);
        self.known.resize(count, KnownGroup::NOTHING);
        while self.placement.len() < count {
            let wanted = wanted_for(&self.placement, self.config.shards, self.placement.len());
            self.placement.push(wanted.clone());
        }
    }
}

/// A group's placement. A group that the meta shard's state does not list yet is placed like the initial shard that it
/// descends from.
pub(super) fn wanted_for(placement: &[Replicas], bootstrap_shards: u32, group: usize) -> &Replicas {
    placement.get(group).unwrap_or_else(|| &placement[(group - 1) % bootstrap_shards as usize + 1])
}
