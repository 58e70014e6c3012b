//! Regrouping: a member changes its number of engines while it starts, before any engine runs.
//!
//! A group's engine follows from the engine count, so most replicas change their engine. Each keeps its incarnation, term, vote,
//! snapshot and log. To its group the node has only restarted, so no peer is needed and a single node can regroup too.
//!
//! [`decide`] chooses the count, and [`rewrite_wals`] turns the old engines' WALs into new ones. The driver stages them beside the
//! old ones, with the snapshots, pages and stamps. Saving the record that [`decide`] returned is the commit point.
//!
//! # Invariants
//!
//! - The old engines' files are only read until the commit point, and are never opened after it.
//! - No new WAL is empty. An initial member with an empty WAL would found its groups again, without their votes.

#[cfg(test)]
mod tests;
mod wals;

pub use wals::{NewWal, OldWal, RegroupError, WalShape, rewrite_wals};

use super::NodeRecord;
use crate::level::Level;
use alloc::vec::Vec;

/// The engine count that a node's configuration asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Wanted {
    /// `--engines` is set.
    Exactly(u32),
    /// The node has this many cores. Fewer cores than engines change nothing, because engines can share a thread.
    Cores(u32),
}

/// The reason why a node does not get the engine count that it asks for.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Limit {
    /// The node has not learned its cluster's feature level yet.
    #[error(
        "the initial members start with the same number of engines. Restart this node once the cluster serves"
    )]
    Bootstrap,
    /// Older builds link only to nodes with their own count.
    #[error(
        "the cluster is at feature level {0}, and all nodes have the same number of engines below level {growth}. Upgrade every node, then restart this one",
        growth = Level::SCALING
    )]
    Level(Level),
    /// An engine without a shard would be idle.
    #[error(
        "the cluster has {0} shards, and each engine needs at least one. Run `tercet cluster split`, then restart this node"
    )]
    Shards(u32),
}

/// The result of [`decide`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision {
    /// The record after regrouping, or `None` if the count stays.
    pub record: Option<NodeRecord>,
    /// The reason why the count is not the wanted one.
    pub limit: Option<Limit>,
}

/// Chooses the engine count of a member that starts.
pub fn decide(record: &NodeRecord, wanted: Wanted) -> Decision {
    let wanted = match wanted {
        Wanted::Exactly(engines) => engines,
        Wanted::Cores(cores) => cores.max(record.engines),
    };
    assert!(wanted > 0, "a node has at least one engine");
    let members = record.members();
    let (level, shards) = (members.level(), members.layout().count());
    let possible = wanted.min(shards.max(record.engines));
    let limit = (possible != wanted).then_some(Limit::Shards(shards));
    if possible == record.engines {
        return Decision { record: None, limit };
    }
    if level < Level::SCALING {
        let limit = if record.nodes.is_empty() { Limit::Bootstrap } else { Limit::Level(level) };
        return Decision { record: None, limit: Some(limit) };
    }
    // No new WAL is empty, so none needs the protection of a rebuilt engine.
    let record = NodeRecord { engines: possible, renewed: Vec::new(), ..record.clone() };
    Decision { record: Some(record), limit }
}
