//! The rows of a [`crate::message::TopologyReply`].
//!
//! ```text
//! node:   id u32 | engines u32 | address length u16 | address, UTF-8 "host:port"
//! shard:  shard u32 | leader u32 (0 = unknown) | replicas u8 | replicas x node id u32
//! ```

use crate::bytes::{Put, Reader};
use crate::error::WireError;
use alloc::string::String;
use alloc::vec::Vec;

/// A node of the cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Node {
    /// The node's id.
    pub id: u32,
    /// The node's number of engines.
    pub engines: u32,
    /// The address at which clients reach the node, as "host:port".
    pub address: String,
}

/// The leader and replicas of a shard.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Placement {
    /// The shard's number.
    pub shard: u32,
    /// The leader's node id; 0 = unknown.
    pub leader: u32,
    /// The ids of the nodes that have a replica.
    pub replicas: Vec<u32>,
}

/// The number of node ids that a call's sequence number can distinguish. HTTP gateways on several
/// nodes can make calls in the same session. To avoid using the same sequence number, each gateway
/// embeds `node id % NODE_ID_SPAN` in its numbers.
pub const NODE_ID_SPAN: u32 = 128;

/// True if two different node ids are equal modulo [`NODE_ID_SPAN`]. Such nodes must not be in the
/// same cluster, because their gateways could use the same sequence numbers.
pub fn ids_collide(one: u32, other: u32) -> bool {
    one != other && one % NODE_ID_SPAN == other % NODE_ID_SPAN
}

/// Returns the engine that hosts Raft group `group` on a node with `engines` engines. Group 0 is
/// the meta shard, and shard `s` is group `s + 1`.
pub fn engine_of_group(group: u32, engines: u32) -> u32 {
    assert!(engines > 0, "a node has at least one engine");
    match group.checked_sub(1) {
        Some(shard) => shard % engines,
        None => 0,
    }
}

/// Appends a node's row.
pub fn write_node(node: &Node, out: &mut Vec<u8>) {
    let length = u16::try_from(node.address.len()).expect("an address is short");
    out.put_u32(node.id);
    out.put_u32(node.engines);
    out.put_u16(length);
    out.put(node.address.as_bytes());
}

/// Appends a shard's row.
pub fn write_placement(placement: &Placement, out: &mut Vec<u8>) {
    let count = u8::try_from(placement.replicas.len()).expect("a shard has few replicas");
    out.put_u32(placement.shard);
    out.put_u32(placement.leader);
    out.put_u8(count);
    for replica in &placement.replicas {
        out.put_u32(*replica);
    }
}

/// Decodes a sequence of node rows.
///
/// # Errors
/// [`WireError::Malformed`] if the bytes are not valid rows.
pub fn read_nodes(rows: &[u8]) -> Result<Vec<Node>, WireError> {
    let mut rows = Reader::new(rows);
    let mut nodes = Vec::new();
    while !rows.is_empty() {
        let id = rows.u32()?;
        let engines = rows.u32()?;
        let length = rows.u16()?;
        let address = rows.take(usize::from(length))?;
        let address = core::str::from_utf8(address).map_err(|_| WireError::Malformed)?;
        nodes.push(Node { id, engines, address: String::from(address) });
    }
    Ok(nodes)
}

/// Decodes a sequence of shard rows.
///
/// # Errors
/// [`WireError::Malformed`] if the bytes are not valid rows.
pub fn read_placement(rows: &[u8]) -> Result<Vec<Placement>, WireError> {
    let mut rows = Reader::new(rows);
    let mut placement = Vec::new();
    while !rows.is_empty() {
        let shard = rows.u32()?;
        let leader = rows.u32()?;
        let count = rows.u8()?;
        let mut replicas = Vec::with_capacity(usize::from(count));
        for _ in 0..count {
            replicas.push(rows.u32()?);
        }
        placement.push(Placement { shard, leader, replicas });
    }
    Ok(placement)
}
