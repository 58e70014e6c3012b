//! Regrouping: a member changes its number of engines while it starts, before any engine runs.
//!
//! The engine that hosts a Raft group is computed from the engine count, so most replicas move to
//! another engine. Each replica keeps its incarnation, term, vote, snapshot and log. The group's
//! other replicas see only a restart, so no peer is needed and a single node can regroup too.
//!
//! [`decide`] chooses the count, and [`rewrite_wals`] turns the old engines' WALs into new ones.
//! The caller prepares the new engines' files beside the old ones: WALs, snapshots, queue page
//! files and saved clock readings. Saving the `NodeRecord` that [`decide`] returned is the commit
//! point.
//!
//! # Invariants
//!
//! - The old engines' files are not modified before the commit point, and are never opened after
//!   it.
//! - No new WAL is empty. An initial member would take an empty WAL for its first start, and create
//!   its Raft groups again with no record of its earlier votes.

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
    /// `--engines` is set to this number.
    Exactly(u32),
    /// `--engines` is not set, and the node has this many cores. If the node has fewer engines than
    /// cores, the engine count grows to match. If it has more, the count stays, because several
    /// engines can share a thread.
    Cores(u32),
}

impl Wanted {
    /// The number of engines that this asks of a node that has `current` engines.
    fn engines(self, current: u32) -> u32 {
        match self {
            Wanted::Exactly(engines) => engines,
            Wanted::Cores(cores) => cores.max(current),
        }
    }
}

/// The reason why a node cannot run its configured number of engines.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Limit {
    /// The node has not learned its cluster's feature level yet.
    #[error(
        "the initial members start with the same number of engines. Restart this node once the cluster serves"
    )]
    Bootstrap,
    /// The cluster's feature level still allows older builds, which link only to nodes with the
    /// same engine count.
    #[error(
        "the cluster is at feature level {0}, and all nodes have the same number of engines below level {growth}. Upgrade every node, then restart this one",
        growth = Level::SCALING
    )]
    Level(Level),
    /// The cluster has only this many shards, and an engine without a shard would be idle.
    #[error(
        "the cluster has {0} shards, and each engine needs at least one. Run `tercet cluster split`, then restart this node"
    )]
    Shards(u32),
}

/// The engine count decision that [`decide`] makes when a node starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Decision {
    /// The node's record after regrouping, or `None` if the engine count does not change.
    pub record: Option<NodeRecord>,
    /// The reason why the chosen engine count differs from the requested one, if it does.
    pub limit: Option<Limit>,
}

/// Chooses the number of engines that a member runs, at startup. The result has the node's new
/// record if that number changes, and the limit, if any, that keeps it from the wanted number.
pub fn decide(record: &NodeRecord, wanted: Wanted) -> Decision {
    let engines_wanted = wanted.engines(record.engines);
    assert!(engines_wanted > 0, "a node has at least one engine");

    // Each engine needs a shard, but a node may keep the engines that it already has.
    let members = record.members();
    let shards = members.layout().count();
    let engines_max = shards.max(record.engines);
    let engines = engines_wanted.min(engines_max);
    let shard_limit = (engines < engines_wanted).then_some(Limit::Shards(shards));
    if engines == record.engines {
        return Decision { record: None, limit: shard_limit };
    }

    // Below `Level::SCALING`, all nodes need the same count. The level comes from the saved member
    // list, which an initial member lacks until it has served.
    let level = members.level();
    if !level.rules().scaling {
        let has_member_list = !record.nodes.is_empty();
        let level_limit = if has_member_list { Limit::Level(level) } else { Limit::Bootstrap };
        return Decision { record: None, limit: Some(level_limit) };
    }

    // Clear `renewed`, the list of repaired engines. Its only purpose is to keep an engine with an
    // empty WAL from creating its Raft groups a second time, and regrouping leaves no WAL empty.
    let regrouped = NodeRecord { engines, renewed: Vec::new(), ..record.clone() };
    Decision { record: Some(regrouped), limit: shard_limit }
}
