//! Limits on a cluster's shape. They are checked when the configuration is read, and when a node
//! learns the shape from a peer.

pub use crate::limits::{CACHE_BYTES_MAX, CACHE_BYTES_MIN, ENGINES_MAX};

/// The maximum number of shards in a cluster.
pub const SHARDS_MAX: u32 = 4096;
/// The maximum number of initial members of a cluster.
pub const INITIAL_MEMBERS_MAX: usize = 9;
