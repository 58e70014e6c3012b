//! Cluster identity: how a node comes to belong to a cluster, and how it avoids serving a second
//! one.
//!
//! | module | decides |
//! |---|---|
//! | [`bootstrap`] | whether a starting node founds a cluster, joins one, waits or stops |
//! | [`admission`] | which nodes a running member accepts as peers |
//! | [`restoring`] | what initial members that start from a backup agree on |
//! | [`roll_call`] | whom a running member calls, and what a called node does |
//! | [`repair`] | whether a damaged engine is rebuilt from its peers, and in which steps |
//! | [`regroup`] | how many engines a starting member has, and what their WALs contain after a change |
//!
//! None of them does I/O or reads a clock. The server drives them with sockets and files, and the
//! simulator in `tests` drives the same code with crashes, lost disks and partitions.

pub mod admission;
pub mod bootstrap;
pub mod limits;
pub mod regroup;
pub mod repair;
pub mod restoring;
pub mod roll_call;
#[cfg(test)]
mod tests;

use crate::engine::InitialMember;
use crate::ids::{ClusterId, Incarnation, NodeId};
use crate::machine::meta::{Meta, Node, Standing};
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use wire::header::VERSION;
use wire::peer::PeerHello;

/// The address of each node, as given in `--peers`.
pub type PeerAddresses = BTreeMap<NodeId, String>;

/// The part of a node's manifest that says who the node is and which cluster it belongs to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeRecord {
    /// The cluster, or [`ClusterId::NONE`] while the node belongs to none.
    pub cluster: ClusterId,
    /// The node's id.
    pub node: NodeId,
    /// The random id of the data directory. A wiped node has a new one.
    pub incarnation: Incarnation,
    /// The number of engines.
    pub engines: u32,
    /// The number of shards.
    pub shards: u32,
    /// The cache budget of one shard, in bytes.
    pub cache_bytes_max: u64,
    /// The cluster's initial members.
    pub initial_members: Vec<InitialMember>,
    /// The newest known snapshot of the meta shard, which lists the members. If empty,
    /// `initial_members` applies.
    pub nodes: Vec<u8>,
    /// The engines that were rebuilt after damage, in ascending order.
    pub renewed: Vec<u32>,
}

impl NodeRecord {
    /// Whether the node belongs to a cluster.
    pub fn has_cluster(&self) -> bool {
        self.cluster != ClusterId::NONE
    }

    /// Whether this data directory is one of the cluster's initial members.
    pub fn is_initial_member(&self) -> bool {
        self.initial_members
            .iter()
            .any(|it| (it.node, it.incarnation) == (self.node, self.incarnation))
    }

    /// The cluster's members, as far as the node knows them.
    pub fn members(&self) -> Meta {
        if let Ok(members) = Meta::restore(&self.nodes) {
            return members;
        }

        let nodes = self.initial_members.iter().map(|member| Node {
            node: member.node,
            incarnation: member.incarnation,
            engines: self.engines,
            standing: Standing::In,
            address: member.address.clone(),
        });
        Meta::with_initial_members(self.cluster, self.shards, nodes)
    }

    /// Builds the hello message that this node sends to a peer.
    pub fn hello(&self) -> PeerHello {
        PeerHello {
            cluster: self.cluster.0,
            incarnation: self.incarnation.0,
            node: self.node.0,
            engine: 0,
            engines: self.engines,
            version: VERSION,
        }
    }
}

/// The way in which a data directory came to belong to its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Origin {
    /// The cluster was configured with `--peers`. This is also the value for a directory that does
    /// not record its origin.
    #[default]
    Explicit,
    /// The node founded a one-member cluster because it had no `--peers`.
    Implicit,
    /// The directory was restored from a backup.
    Restored {
        /// The cluster from which the backup was taken.
        from: ClusterId,
    },
}

/// The reason why a node must not serve. It is stored on disk, and applies until an operator
/// intervenes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Halt {
    /// A member of another cluster has the same node id and address as this node.
    IdTaken {
        /// The id of the other cluster.
        cluster: ClusterId,
        /// The member of the other cluster that sent the roll call.
        caller: NodeId,
    },
    /// A member's address now belongs to another cluster, which was restored from a backup of this
    /// node's cluster.
    Superseded {
        /// The restored cluster.
        cluster: ClusterId,
        /// The member at whose address the restored cluster answers.
        member: NodeId,
    },
    /// The data directory is a copy: the original was found running at the node's stored address.
    Copied,
}

/// The durable state that [`bootstrap`] starts from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeDisk {
    /// The node's identity.
    pub record: NodeRecord,
    /// The way in which the node came to belong to its cluster.
    pub origin: Origin,
    /// The reason why the node must stay stopped, if any.
    pub halt: Option<Halt>,
}
