//! The leader's part of the cache service.

pub(in crate::shard) mod evictions;
pub(in crate::shard) mod near;
