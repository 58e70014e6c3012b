//! The log entries that redirect a replica move away from a node that is down, and that rebalance
//! the placement afterwards.
//!
//! ```text
//! META_REDIRECT   group u32 | voters u32 | voters x node u32 | to the end: node u32 of each node that is down
//! META_REBALANCE  no payload
//! ```
//!
//! Both exist from [`Level::ZONE_SHARING`](crate::level::Level::ZONE_SHARING) on, and change only
//! the placement. The state does not record which nodes are down.

use super::{Meta, MetaChange};
use crate::ids::{GroupId, NodeId};
use crate::placement::{self, Blocked, Replicas};
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};

impl Meta {
    /// Returns the replicas that a `META_REDIRECT` entry would assign to the blocked group, or
    /// `None` if nothing would change.
    pub fn redirected(&self, blocked: &Blocked) -> Option<Replicas> {
        let before = self.placement().filter(|_| self.level.rules().zone_sharing)?;
        placement::redirect(before, &self.candidates(), &self.settings, blocked)
    }

    /// Returns the placement that `META_REBALANCE` would store, or `None` if nothing would change.
    /// That entry exists to repair the imbalance left by redirected replica moves. So the result is
    /// also `None` while the placement is still the initial one from consistent hashing, which no
    /// redirect has changed.
    pub fn rebalanced(&self) -> Option<Vec<Replicas>> {
        let is_allowed = self.level.rules().zone_sharing && self.splitting().is_none();
        if !is_allowed {
            return None;
        }

        let before = self.placement()?;
        let nodes = self.candidates();
        let after = placement::rebalance(before, &nodes, &self.settings);

        let ring = || {
            let ids: Vec<NodeId> = nodes.iter().map(|(id, _)| *id).collect();
            placement::place(self.groups(), &ids, self.settings.replicas as usize, self.level)
        };
        (after != before && ring() != before).then_some(after)
    }

    /// Applies a `META_REDIRECT` entry, which changes the placement of a group whose replica move
    /// is blocked.
    pub(super) fn record_redirect(&mut self, payload: &[u8]) -> Option<MetaChange> {
        let mut from = Reader::new(payload);
        let group = GroupId(from.u32().ok()?);
        let count = from.u32().ok()?;
        let ids = read_node_ids(from.rest())?;
        let (voters, down) = ids.split_at_checked(count as usize)?;
        let blocked = Blocked { group, voters: voters.to_vec(), down: down.to_vec() };

        let replicas = self.redirected(&blocked)?;
        let growth = self.growth.as_mut()?;
        let mut after = growth.placement.to_vec();
        after[group.0 as usize] = replicas;
        growth.placement = after.into();
        Some(MetaChange::Made)
    }

    /// Applies a `META_REBALANCE` entry, which stores the rebalanced placement of replicas.
    pub(super) fn record_rebalance(&mut self, payload: &[u8]) -> Option<MetaChange> {
        let after = self.rebalanced().filter(|_| payload.is_empty())?;
        self.growth.as_mut()?.placement = after.into();
        Some(MetaChange::Made)
    }
}

/// Appends the payload of a [`META_REDIRECT`](crate::entry::kind::META_REDIRECT) entry.
pub fn write_redirect(blocked: &Blocked, out: &mut Vec<u8>) {
    out.put_u32(blocked.group.0);
    out.put_u32(u32::try_from(blocked.voters.len()).expect("a group has few voters"));
    for node in blocked.voters.iter().chain(&blocked.down) {
        out.put_u32(node.0);
    }
}

/// Decodes a sequence of u32 node ids.
pub fn read_node_ids(bytes: &[u8]) -> Option<Vec<NodeId>> {
    let mut from = Reader::new(bytes);
    let mut ids = Vec::new();
    while !from.is_empty() {
        ids.push(NodeId(from.u32().ok()?));
    }
    Some(ids)
}
