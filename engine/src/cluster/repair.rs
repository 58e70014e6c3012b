//! Repair of a damaged engine: it restarts empty, and its shards come from the other nodes.
//!
//! An engine's data is trusted as a whole or not at all, because the damage may have taken a vote or an acknowledged entry.
//! So nothing is saved from the damaged directory. The engine restarts with an empty one and **founds no Raft group**: to
//! the groups it is a node without replicas. Their leaders remove the lost replicas and add new ones
//! ([`crate::shard::moves`]). A group with a damaged majority has no leader, so nothing is removed from it.
//!
//! [`plan`] gives the steps, and a crash may follow any of them:
//!
//! 1. [`RepairStep::SaveRecord`]. After a crash the damage is found again. If it is no longer seen, the engine continues
//!    with all its data, since the record only forbids it to found groups.
//! 2. [`RepairStep::RemoveHighWaterMark`]. After a crash the copy inside the directory still shows that it was written to.
//! 3. [`RepairStep::MoveAside`]. After a crash there is no directory, and the engine opens an empty one.

use super::NodeRecord;
use crate::machine::meta::Meta;
use alloc::vec::Vec;

/// The most damaged directories that are kept of one engine. More damage than that is no longer bad luck.
pub const DAMAGED_MAX: u32 = 3;
/// The fewest other nodes with replicas from which a majority remains.
const OTHERS_MIN: usize = 2;

/// One step of a repair. Each must be durable before the next starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum RepairStep {
    /// Replace the node's record with one that lists the engine as renewed.
    SaveRecord(NodeRecord),
    /// Remove the copy of the WAL's high-water mark that lies beside the engine's directory.
    RemoveHighWaterMark,
    /// Rename the engine's directory to `engine-KK.damaged-N`, with this N.
    MoveAside(u32),
}

/// Why a damaged engine is not repaired.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RepairRefusal {
    /// The other nodes may not be a majority.
    TooFewPeers,
    /// [`DAMAGED_MAX`] damaged directories exist already.
    TooOften,
}

/// Plans the repair of `engine`. `set_aside` has the numbers of its damaged directories that still exist.
///
/// # Errors
/// [`RepairRefusal`]; nothing must be changed then.
pub fn plan(
    record: &NodeRecord,
    engine: u32,
    set_aside: &[u32],
) -> Result<Vec<RepairStep>, RepairRefusal> {
    if other_holders(record) < OTHERS_MIN {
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

/// Whether the engine may found its Raft groups. A renewed engine may not: it has forgotten its votes.
pub fn may_found_groups(record: &NodeRecord, engine: u32) -> bool {
    !record.renewed.contains(&engine)
}

/// True if the engine may start without a WAL. An initial member that has saved the member list has served, and would
/// found its groups a second time.
pub fn may_start_empty(record: &NodeRecord, engine: u32) -> bool {
    record.renewed.contains(&engine) || record.nodes.is_empty() || !record.is_initial_member()
}

/// The number of other nodes that surely hold replicas.
fn other_holders(record: &NodeRecord) -> usize {
    // In a cluster with fewer initial members, this node may still be the only voter.
    let initial_members = record.initial_members.iter().filter(|it| it.node != record.node).count();
    let holders = |members: Meta| members.members().filter(|node| *node != record.node).count();
    holders(record.members()).min(initial_members)
}
