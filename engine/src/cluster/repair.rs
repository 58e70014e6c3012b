//! Repair of a damaged engine: it restarts empty, and its shards are copied from the other nodes.
//!
//! An engine's WAL is trusted as a whole or not at all, because the damage may have destroyed a
//! vote or an acknowledged entry of any group. A damaged snapshot needs no such repair
//! (`engine/damaged.rs`). The engine restarts with an empty directory and **does not create its
//! initial Raft groups again**, so it has no replicas. The groups' leaders remove the lost replicas
//! and add new ones ([`crate::shard::moves`]). A group with a damaged majority has no leader, so
//! none of its replicas is removed.
//!
//! [`plan`] gives the steps, and a crash may follow any of them:
//!
//! 1. [`RepairStep::SaveRecord`]. This saves a `NodeRecord` that forbids the engine to create its
//!    initial groups. After a crash, the next start finds the damage again and repeats the repair.
//!    If the damage was transient, the engine continues with all its data.
//! 2. [`RepairStep::RemoveHighWaterMark`]. The high-water mark, a WAL position that recovery must
//!    reach, is stored both inside and outside the engine's directory. This removes the outside
//!    copy. After a crash, the inside copy still shows that the directory was written to, so it is
//!    not mistaken for a new one.
//! 3. [`RepairStep::MoveAside`]. This renames the damaged directory. After a crash, the engine
//!    opens an empty one.

use super::NodeRecord;
use crate::ids::NodeId;
use alloc::vec::Vec;

/// The maximum number of damaged directories kept for one engine. Further damage suggests a
/// persistent fault, and is not repaired.
pub const DAMAGED_MAX: u32 = 3;

/// The other nodes that a node can turn to when it has lost data. They determine the remedy.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Peers {
    /// The node is the cluster's only member.
    None,
    /// The cluster has other nodes, but keeps only one replica of each shard.
    Unreplicated,
    /// Other nodes have copies, but no shard has a majority without this node.
    Minority,
    /// The other nodes can form a majority, and rebuild this node's replicas.
    Majority,
}

impl Peers {
    /// Counts the other members that `record` lists. A member that was just added may have no
    /// replicas yet. A repair then leaves the shards without a leader, and the damaged directory
    /// for `tercetd recover`.
    pub fn of(record: &NodeRecord) -> Peers {
        let nodes = record.members();
        let others = Vec::from_iter(nodes.members().filter(|node| *node != record.node));
        let votes = |node: &&NodeId| nodes.profile(**node).is_none_or(|it| it.is_voting);
        match others.iter().filter(votes).count() {
            _ if others.is_empty() => Peers::None,
            _ if nodes.has_settings() && nodes.settings().replicas == 1 => Peers::Unreplicated,
            2.. => Peers::Majority,
            _ => Peers::Minority,
        }
    }
}

/// One step of a repair. Each must be durable before the next starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RepairStep {
    /// Save this `NodeRecord`, which lists the engine in `renewed`. That forbids the engine to
    /// create its initial Raft groups again.
    SaveRecord(NodeRecord),
    /// Remove the copy of the WAL's high-water mark that lies beside the engine's directory.
    RemoveHighWaterMark,
    /// Rename the engine's directory to `engine-KK.damaged-N`, where N is the given number.
    MoveAside(u32),
}

/// The reason why a damaged engine is not repaired.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairRefusal {
    /// Too few other nodes are known to hold replicas, so they might not form a majority without
    /// this node.
    TooFewPeers,
    /// [`DAMAGED_MAX`] damaged directories exist already.
    TooOften,
}

/// Plans the repair of `engine`. `set_aside` lists the numbers of the damaged directories that
/// remain from its earlier repairs.
///
/// # Errors
/// [`RepairRefusal`] if there are too few other nodes to recover from, or too many damaged
/// directories. The caller must then change nothing.
pub fn plan(
    record: &NodeRecord,
    engine: u32,
    set_aside: &[u32],
) -> Result<Vec<RepairStep>, RepairRefusal> {
    if Peers::of(record) != Peers::Majority {
        return Err(RepairRefusal::TooFewPeers);
    }

    let number = (1..=DAMAGED_MAX).find(|number| !set_aside.contains(number));
    let number = number.ok_or(RepairRefusal::TooOften)?;

    let mut steps = Vec::new();
    if let Err(at) = record.renewed.binary_search(&engine) {
        let mut record = record.clone();
        record.renewed.insert(at, engine);
        steps.push(RepairStep::SaveRecord(record));
    }
    steps.extend([RepairStep::RemoveHighWaterMark, RepairStep::MoveAside(number)]);
    Ok(steps)
}

/// True if the engine may create its initial Raft groups. An engine that a repair has emptied may
/// not: it has lost its votes, and could vote twice in one term.
pub fn may_found_groups(record: &NodeRecord, engine: u32) -> bool {
    !record.renewed.contains(&engine)
}

/// True if the engine may start without a WAL. One of these must hold:
///
/// - The engine was rebuilt after damage.
/// - The node has not saved a member list, so it has not served yet.
/// - The node is not an initial member.
///
/// Any other engine has lost its WAL, and would found its Raft groups a second time.
pub fn may_start_empty(record: &NodeRecord, engine: u32) -> bool {
    record.renewed.contains(&engine) || record.nodes.is_empty() || !record.is_initial_member()
}
