//! The cost of a change to the cluster, and its encoding.
//!
//! ```text
//! cost  refusal text, empty = none | warnings u32 | warnings x text | nodes u32 | nodes x node
//! node  id u32 | memory u64 | free memory u64 | disk u64 | free disk u64
//! ```

use super::{put_text, take_text};
use crate::bytes::{Put, Reader};
use crate::error::WireError;
use alloc::string::String;
use alloc::vec::Vec;

/// What a change would take from the nodes, and what it would make full.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Cost {
    /// The reason why a node cannot afford the change.
    pub refusal: Option<String>,
    /// The queues and namespaces that would be full, and other risks, as sentences.
    pub warnings: Vec<String>,
    /// The nodes that need more memory or disk space.
    pub nodes: Vec<NodeCost>,
}

/// The additional memory and disk space that a node needs at the peak of a change, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct NodeCost {
    /// The node's id.
    pub id: u32,
    /// The additional memory.
    pub memory_bytes: u64,
    /// The memory that is free for it.
    pub memory_free_bytes: u64,
    /// The additional disk space.
    pub disk_bytes: u64,
    /// The disk space that is free for it.
    pub disk_free_bytes: u64,
}

impl Cost {
    /// Appends the encoded cost to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        put_text(self.refusal.as_deref().unwrap_or(""), out);
        out.put_u32(self.warnings.len() as u32);
        for text in &self.warnings {
            put_text(text, out);
        }

        out.put_u32(self.nodes.len() as u32);
        for node in &self.nodes {
            out.put_u32(node.id);
            out.put_u64(node.memory_bytes);
            out.put_u64(node.memory_free_bytes);
            out.put_u64(node.disk_bytes);
            out.put_u64(node.disk_free_bytes);
        }
    }

    /// Decodes the `cost` field of a [`ClusterCost`](crate::message::ClusterCost).
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are truncated or invalid.
    pub fn decode(bytes: &[u8]) -> Result<Cost, WireError> {
        let from = &mut Reader::new(bytes);
        Ok(Cost {
            refusal: Some(take_text(from)?).filter(|text| !text.is_empty()),
            warnings: (0..from.u32()?).map(|_| take_text(from)).collect::<Result<_, _>>()?,
            nodes: (0..from.u32()?).map(|_| take_node(from)).collect::<Result<_, _>>()?,
        })
    }
}

fn take_node(from: &mut Reader<'_>) -> Result<NodeCost, WireError> {
    Ok(NodeCost {
        id: from.u32()?,
        memory_bytes: from.u64()?,
        memory_free_bytes: from.u64()?,
        disk_bytes: from.u64()?,
        disk_free_bytes: from.u64()?,
    })
}
