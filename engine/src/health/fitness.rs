//! The fitness of each node to lead, and to count towards a healthy majority.

use super::Ailment;
use crate::ids::{GroupId, NodeId};
use alloc::collections::BTreeMap;

/// The reasons against a node as a leader.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Handicaps {
    /// The node is not linked, or is suspected of having failed.
    pub is_down: bool,
    /// The reason why it is sick. [`Ailment::NoLeader`] is left out, because it may be the fault of
    /// other nodes.
    pub ailment: Option<Ailment>,
    /// An operator keeps leadership off it.
    pub is_cordoned: bool,
    /// It hears fewer voting nodes than another node does.
    pub has_broken_link: bool,
    /// It is outside the zone that the operator prefers for leaders.
    pub is_outside_zone: bool,
    /// It is much further from a majority than the others.
    pub is_far: bool,
}

/// The reason why a shard is not led by the node that the placement prefers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Reason {
    /// An operator has transferred the leadership.
    Pinned,
    /// That node is down.
    Down,
    /// That node is sick.
    Sick,
    /// That node is cordoned.
    Cordoned,
    /// That node has a broken link.
    BrokenLink,
    /// That node is far from a majority.
    Far,
    /// That node has nothing against it, and will lead once it has kept up for a while.
    Returning,
}

impl Reason {
    /// The name in status reports.
    pub fn name(self) -> &'static str {
        match self {
            Reason::Pinned => "pinned",
            Reason::Down => "down",
            Reason::Sick => "sick",
            Reason::Cordoned => "cordoned",
            Reason::BrokenLink => "broken-link",
            Reason::Far => "far",
            Reason::Returning => "returning",
        }
    }
}

impl Handicaps {
    /// True if the node runs, and is not sick.
    pub fn is_healthy(self) -> bool {
        !self.is_down && self.ailment.is_none()
    }

    /// True if the node should lead only when no other can.
    pub fn is_last_resort(self) -> bool {
        self.ailment.is_some() || self.is_cordoned
    }

    /// The gravest reason why the node does not lead.
    pub fn reason(self) -> Reason {
        let reasons = [
            (self.is_down, Reason::Down),
            (self.ailment.is_some(), Reason::Sick),
            (self.is_cordoned, Reason::Cordoned),
            (self.has_broken_link, Reason::BrokenLink),
            (self.is_far, Reason::Far),
        ];
        reasons.into_iter().find(|(applies, _)| *applies).map_or(Reason::Returning, |(_, it)| it)
    }
}

/// An engine's view of all nodes as leaders and followers.
#[derive(Default)]
pub struct Fitness {
    /// The nodes that have any handicap.
    handicaps: BTreeMap<NodeId, Handicaps>,
    /// The leaders that an operator has chosen.
    pins: BTreeMap<GroupId, NodeId>,
    version: u64,
}

impl Fitness {
    /// The handicaps of a node.
    pub fn of(&self, node: NodeId) -> Handicaps {
        self.handicaps.get(&node).copied().unwrap_or_default()
    }

    /// The leader that an operator has chosen for a group.
    pub fn pin(&self, group: GroupId) -> Option<NodeId> {
        self.pins.get(&group).copied()
    }

    /// A number that rises with each change.
    #[inline]
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Replaces the view. Returns true if it has changed.
    pub fn update(
        &mut self,
        nodes: impl Iterator<Item = (NodeId, Handicaps)>,
        pins: &BTreeMap<GroupId, NodeId>,
    ) -> bool {
        let handicaps = nodes.filter(|(_, it)| *it != Handicaps::default()).collect();
        let has_changed = handicaps != self.handicaps || *pins != self.pins;
        if has_changed {
            self.handicaps = handicaps;
            self.pins.clone_from(pins);
            self.version += 1;
        }
        has_changed
    }
}
