//! The groups that an engine knows of. Their number grows with each split.
//!
//! The meta shard's state lists every group that may exist, but this node's copy of that state can
//! be out of date. So the engine also adds a group when it finds the group's replica in the WAL, or
//! when a replica applies a layout that includes it.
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
    /// The term of `leader`, from the local replica or from the leader's announcement.
    pub term: Term,
    /// The group's members, as reported by one of its leaders. Empty until a leader reports them.
    pub members: Vec<NodeId>,
    /// A leader whose announced members omit this node's replica, and its term. A removed replica
    /// knows no leader for the seconds until it is deleted.
    pub removed_by: Option<(NodeId, Term)>,
}

impl KnownGroup {
    const NOTHING: KnownGroup =
        KnownGroup { leader: None, term: Term::ZERO, members: Vec::new(), removed_by: None };

    /// The node to which messages for the group's leader are sent.
    pub fn route(&self) -> Option<NodeId> {
        let remover = self.removed_by.filter(|(_, term)| *term >= self.term);
        self.leader.or(remover.map(|(node, _)| node))
    }
}

impl Engine {
    /// The cluster's shard layout, as far as this engine knows it. Its shard count never decreases.
    pub fn layout(&self) -> Layout {
        self.shared.layout
    }

    /// The ids of all known groups. The highest ones may belong to shards that a split has yet to
    /// create.
    pub(super) fn groups(&self) -> impl Iterator<Item = GroupId> + use<> {
        (0..).map(GroupId).take(self.known_groups.len())
    }

    /// True if the group is known and maps to this engine, whether or not this node has a replica
    /// of it.
    pub(super) fn belongs_to_this_engine(&self, group: GroupId) -> bool {
        let engine = engine_of_group(group.0, self.config.engines);
        (group.0 as usize) < self.known_groups.len() && engine == self.config.engine
    }

    /// Updates the shard layout and the list of known groups from the meta shard's state in
    /// `self.meta`. `self.placement` must already match that state.
    pub(super) fn learn_groups(&mut self, effects: &mut Effects) {
        self.shared.raise_layout(self.meta.layout(), effects);

        let replicas = self.shards.iter().map(|shard| shard.group().0);
        let replicas = replicas.chain(self.damaged.iter().map(|replica| replica.group.0));
        let last = replicas.fold(self.meta.groups() - 1, u32::max);
        self.add_groups_up_to(GroupId(last.max(self.shared.layout.count())));
    }

    /// Extends the table of known groups to include all groups up to `last`.
    pub(super) fn add_groups_up_to(&mut self, last: GroupId) {
        let count = self.known_groups.len().max(last.0 as usize + 1);
        self.known_groups.resize(count, KnownGroup::NOTHING);
        while self.placement.len() < count {
            let wanted = wanted_for(&self.placement, self.config.shards, self.placement.len());
            self.placement.push(wanted.clone());
        }
    }
}

/// Returns the nodes on which `group` should have replicas. A shard that a split has created may
/// not be in `placement` yet. It is then placed like the initial shard that it descends from.
pub(super) fn wanted_for(placement: &[Replicas], bootstrap_shards: u32, group: usize) -> &Replicas {
    placement.get(group).unwrap_or_else(|| &placement[(group - 1) % bootstrap_shards as usize + 1])
}
