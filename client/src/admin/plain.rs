//! The administrative calls as free functions. They connect without TLS.

use super::{JoinMode, NewNode, NodeIdentity, Reachability, Topology};
use crate::runtime::error::Error;
use crate::runtime::net::transport::Transport;
#[cfg(doc)]
use wire::Code;
use wire::cluster::{Change, State};
use wire::topology::Node;

/// Reads the identity of the node at `address`, whether or not it belongs to a cluster.
///
/// # Errors
/// [`Error::Connect`] if the node does not answer.
pub fn identify(address: &str) -> Result<NodeIdentity, Error> {
    Transport::plain().identify(address)
}

/// Asks all `nodes` concurrently to contact `address`, and to report which node answers there. The
/// results are in the order of `nodes`, with [`Error::Connect`] for a node that does not answer or
/// whose release does not support the request.
pub fn reach(nodes: &[Node], address: &str) -> Vec<Result<Reachability, Error>> {
    Transport::plain().reach(nodes, address)
}

/// Requests the topology from all `addresses` concurrently, and returns the newest.
///
/// # Errors
/// [`Error::Connect`] if no node answers, and [`Error::Refused`] with [`Code::WrongCluster`] if the
/// addresses belong to different clusters.
pub fn topology(addresses: &[String]) -> Result<Topology, Error> {
    Transport::plain().topology(addresses)
}

/// Like [`topology`], for a cluster whose id is known. Addresses that answer for another cluster
/// are removed from `addresses`, because a member's address may have been reassigned.
///
/// # Errors
/// [`Error::Connect`] if no node of the cluster answers.
pub fn topology_of(cluster: [u8; 16], addresses: &mut Vec<String>) -> Result<Topology, Error> {
    Transport::plain().topology_of(cluster, addresses)
}

/// Adds a node to the cluster. `addresses` lists some of the existing nodes. Replicas move to the
/// new node afterwards. If the cluster already knows the node with this incarnation, only its
/// address is updated.
///
/// # Errors
/// [`Error::Refused`], or [`Error::Deadline`] or [`Error::OutcomeUnknown`] after 20 s.
pub fn node_add(addresses: &[String], joiner: &NewNode<'_>, joins: JoinMode) -> Result<(), Error> {
    Transport::plain().node_add(addresses, joiner, joins)
}

/// Marks a node as drained. Its replicas move to other nodes afterwards.
///
/// # Errors
/// See [`node_add`].
pub fn node_drain(addresses: &[String], node: u32) -> Result<(), Error> {
    Transport::plain().node_drain(addresses, node)
}

/// Removes a drained node from the cluster. The node must have no replicas left. The cluster does
/// not check this, so first verify each shard's members in the nodes' status.
///
/// # Errors
/// See [`node_add`].
pub fn node_forget(addresses: &[String], node: u32) -> Result<(), Error> {
    Transport::plain().node_forget(addresses, node)
}

/// Reads the settings, the progress of a split, the nodes' profiles and the intended placement. It
/// asks all `addresses` concurrently, and returns the newest answer.
///
/// # Errors
/// [`Error::Refused`] from a release without cluster settings, or [`Error::Deadline`] after 20 s.
pub fn cluster_state(addresses: &[String]) -> Result<State, Error> {
    Transport::plain().cluster_state(addresses)
}

/// Changes cluster settings atomically. Requires feature level 17. The shards apply the new
/// settings asynchronously.
///
/// # Errors
/// See [`node_add`]. A refusal has the reason, and changes nothing.
pub fn cluster_configure(addresses: &[String], changes: &[Change]) -> Result<(), Error> {
    Transport::plain().cluster_configure(addresses, changes)
}

/// Begins to split the cluster into `shards` shards. `shards` must be the current count times a
/// power of two. Needs feature level 17. Follow the progress with [`cluster_state`].
///
/// The cluster begins the split even if clients of a release that does not support splits are
/// connected. Check for such clients in the nodes' status first.
///
/// # Errors
/// See [`node_add`]. A refusal has the reason, and changes nothing.
pub fn cluster_split(addresses: &[String], shards: u32) -> Result<(), Error> {
    Transport::plain().cluster_split(addresses, shards)
}

/// Transfers a shard's leadership to `node`, and returns once the transfer has started. `group` is
/// 0 for the meta shard, and `s + 1` for shard `s`.
///
/// # Errors
/// See [`node_add`].
pub fn leader_move(addresses: &[String], group: u32, node: u32) -> Result<(), Error> {
    Transport::plain().leader_move(addresses, group, node)
}
