//! A shard's leader.

pub mod base;
pub(super) mod cache;
pub mod locks;
pub mod outbox;
pub(super) mod queues;
pub(super) mod watches;
