//! The leader's part of the cache service: near-cache coherence and eviction. Both can make a write
//! wait.

pub mod evictions;
pub mod near;
