//! Cluster identity: how a node comes to belong to a cluster, and how it avoids serving a second one.
//!
//! | module | decides |
//! |---|---|
//! | [`bootstrap`] | whether a starting node founds a cluster, joins one, waits or stops |
//! | [`admission`] | which nodes a running member accepts as peers |
//! | [`roll_call`] | whom a running member calls, and what a called node does |
//! | [`repair`] | whether a damaged engine is rebuilt from its peers, and in which steps |
//! | [`regroup`] | how many engines a starting member has, and what their WALs contain after a change |
//!
//! None of them does I/O or reads a clock. The server drives them with sockets and files, and the simulator in `tests`
//! drives the same code with crashes, lost disks and partitions.

pub mod admission;
pub mod bootstrap;
pub mod limits;
pub mod regroup;
pub mod repair;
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

/// The addresses that `--peers` gives, by node.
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
    /// The newest known snapshot of the meta shard. If it is empty, the members are the initial ones.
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
        Meta::restore(&self.nodes).unwrap_or_else(|_| {
            let member = |initial_member: &InitialMember| Node {
                node: initial_member.node,
                incarnation: initial_member.incarnation,
                engines: self.engines,
                standing: Standing::In,
                address: initial_member.address.clone(),
            };
            Meta::with_initial_members(
                self.cluster,
                self.shards,
                self.initial_members.iter().map(member),
            )
        })
    }

    /// The node's greeting to a peer.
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

/// How a data directory came to belong to its cluster.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Origin {
    /// Through `--peers`. Also the value for a directory that does not record its origin.
    #[default]
    Explicit,
    /// The node founded a one-member cluster because it had no `--peers`.
    Implicit,
    /// The directory was restored from a backup.
    Restored {
        /// The cluster that the backup was taken of.
        from: ClusterId,
    },
}

/// The durable reason why a node must not serve. It holds until the operator acts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Halt {
    /// Another cluster has a member with this node's id at this node's address.
    IdTaken {
        /// That cluster.
        cluster: ClusterId,
        /// The member that called.
        caller: NodeId,
    },
    /// A cluster that was restored from this node's cluster answers at a member's address.
    Superseded {
        /// The restored cluster.
        cluster: ClusterId,
        /// The member at whose address it answers.
        member: NodeId,
    },
}

/// The durable state that [`bootstrap`] starts from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct NodeDisk {
    /// The node's identity.
    pub record: NodeRecord,
    /// How it came to belong to its cluster.
    pub origin: Origin,
    /// Why it stopped, if it must stay stopped.
    pub halt: Option<Halt>,
}
