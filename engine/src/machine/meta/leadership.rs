//! An operator's choices of leaders: the nodes that are cordoned, and the groups that are pinned.
//!
//! ```text
//! in a snapshot  cordoned u32 | cordoned x node u32 | pins u32 | pins x (group u32 | node u32)
//! ```

use super::{Meta, Refusal};
use crate::ids::{GroupId, NodeId};
use crate::level::Level;
use crate::machine::codec::Corrupt;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use wire::Code;
use wire::bytes::{Put, Reader};
use wire::cluster::Change;

/// The choices that override the placement's preferred leaders.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Leadership {
    /// The nodes that lead only if no other voter can.
    pub cordoned: BTreeSet<NodeId>,
    /// The node that leads each of these groups, while it is healthy and has a voting replica.
    pub pins: BTreeMap<GroupId, NodeId>,
}

impl Leadership {
    /// Drops the choices about a node that has left the cluster.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.cordoned.remove(&node);
        self.pins.retain(|_, pinned| *pinned != node);
    }

    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let count = |length: usize| u32::try_from(length).expect("nodes and shards are limited");

        out.put_u32(count(self.cordoned.len()));
        for node in &self.cordoned {
            out.put_u32(node.0);
        }

        out.put_u32(count(self.pins.len()));
        for (group, node) in &self.pins {
            out.put_u32(group.0);
            out.put_u32(node.0);
        }
    }

    pub(super) fn read(from: &mut Reader<'_>) -> Result<Leadership, Corrupt> {
        let mut leadership = Leadership::default();
        for _ in 0..from.u32()? {
            leadership.cordoned.insert(NodeId(from.u32()?));
        }
        for _ in 0..from.u32()? {
            let group = GroupId(from.u32()?);
            leadership.pins.insert(group, NodeId(from.u32()?));
        }
        Ok(leadership)
    }
}

impl Meta {
    /// The operator's choices of leaders.
    pub fn leadership(&self) -> &Leadership {
        &self.leadership
    }

    /// Applies a change to `state`. Returns false if the change is of another setting.
    pub(super) fn change_leadership(
        &self,
        state: &mut Leadership,
        change: &Change,
    ) -> Result<bool, Refusal> {
        match *change {
            Change::Cordon(node) => {
                self.check_leadership_level()?;
                state.cordoned.insert(self.known_node(node)?);
            }
            Change::Uncordon(node) => {
                self.check_leadership_level()?;
                state.cordoned.remove(&self.known_node(node)?);
            }
            Change::PinLeader { group, node } => {
                self.check_leadership_level()?;
                self.pin(state, GroupId(group), NodeId(node))?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Pins a group to `node`, or ends its pin if that is 0.
    fn pin(&self, state: &mut Leadership, group: GroupId, node: NodeId) -> Result<(), Refusal> {
        let shards = self.layout().count();
        let placed = self.placement().and_then(|all| all.get(group.0 as usize));
        let Some(replicas) = placed.filter(|_| group.0 <= shards) else {
            let text = format!("there is no group {group}: the groups are 0 to {shards}");
            return Err(Refusal::new(Code::SettingInvalid, text));
        };

        if node.0 == 0 {
            state.pins.remove(&group);
        } else if !replicas.nodes.contains(&node) {
            let text = format!("node {node} is not placed as a voter of group {group}");
            return Err(Refusal::new(Code::NodeUnknown, text));
        } else if state.cordoned.contains(&node) {
            let text = format!("node {node} is cordoned. Run tercet cluster uncordon {node} first");
            return Err(Refusal::new(Code::SettingInvalid, text));
        } else {
            state.pins.insert(group, node);
        }
        Ok(())
    }

    fn known_node(&self, node: u32) -> Result<NodeId, Refusal> {
        let known = self.node(NodeId(node)).map(|it| it.node);
        known.ok_or_else(|| Refusal::new(Code::NodeUnknown, format!("there is no node {node}")))
    }

    fn check_leadership_level(&self) -> Result<(), Refusal> {
        if self.level.rules().chosen_leaders {
            return Ok(());
        }

        let text = format!(
            "cordons and lasting transfers need feature level {}. Upgrade all nodes, and start them without --level-max",
            Level::CHOSEN_LEADERS
        );
        Err(Refusal::new(Code::LevelTooLow, text))
    }
}
