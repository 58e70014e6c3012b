//! The cluster map: the nodes and the placement of shards, as reported by a node.

use alloc::collections::BTreeMap;
use wire::WireError;
use wire::layout::Layout;
use wire::message::TopologyReply;
use wire::topology::{Node, Placement, read_nodes, read_placement};

/// The cluster's nodes and the placement of its shards, as reported by one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClusterMap {
    /// A counter that increases whenever the cluster's nodes change.
    pub epoch: u64,
    /// The cluster's id.
    pub cluster: [u8; 16],
    /// The number of shards. While splits are doubling that number, this is the count before the
    /// doubling. See [`ClusterMap::layout`].
    pub shards: u32,
    /// The nodes, by id.
    pub nodes: BTreeMap<u32, Node>,
    /// The leader and the replicas of each shard.
    pub placement: BTreeMap<u32, Placement>,
}

impl ClusterMap {
    /// Returns the shard layout. While splits are doubling the shard count,
    /// `placement.len() - shards` is the number of shards that have already split.
    pub fn layout(&self) -> Layout {
        let count = u32::try_from(self.placement.len()).unwrap_or(0);
        let even = Layout::even(self.shards.max(1));
        Layout::new(self.shards, count.saturating_sub(self.shards)).unwrap_or(even)
    }

    /// Decodes a topology reply.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the rows cannot be decoded, or a node has no engine.
    pub fn read(reply: &TopologyReply<'_>) -> Result<ClusterMap, WireError> {
        let nodes = read_nodes(reply.nodes)?;
        if nodes.iter().any(|n| n.engines == 0) {
            return Err(WireError::Malformed);
        }

        let placement = read_placement(reply.placement)?;
        Ok(ClusterMap {
            epoch: reply.epoch,
            cluster: reply.cluster,
            shards: reply.shards,
            nodes: nodes.into_iter().map(|n| (n.id, n)).collect(),
            placement: placement.into_iter().map(|p| (p.shard, p)).collect(),
        })
    }
}
