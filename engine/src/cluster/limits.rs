//! Limits on the shape of a cluster. The configuration checks them, and so does a node that learns the shape from a peer.

pub use crate::limits::{CACHE_BYTES_MAX, CACHE_BYTES_MIN, ENGINES_MAX};

/// The most shards of a cluster.
pub const SHARDS_MAX: u32 = 4096;
/// The most initial members of a cluster.
pub const INITIAL_MEMBERS_MAX: usize = 9;
