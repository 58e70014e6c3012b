//! Limits on the shape of a cluster. The configuration checks them, and so does a node that learns the shape from a peer.

/// The smallest cache budget of one shard, in bytes.
pub const CACHE_BYTES_MIN: u64 = 1 << 20;
/// The largest cache budget of one shard, in bytes.
pub const CACHE_BYTES_MAX: u64 = 1 << 40;
/// The most shards of a cluster.
pub const SHARDS_MAX: u32 = 4096;
/// The most engines of a node.
pub const ENGINES_MAX: u32 = 256;
/// The most initial members of a cluster.
pub const FOUNDERS_MAX: usize = 9;
