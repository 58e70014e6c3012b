//! Applies log entries, and runs the operations that involve more than one service.

mod batch;
mod compat;
pub(super) mod cross_shard;
pub(super) mod deadlocks;
mod deferred;
mod guarded;
mod request;
mod sessions;
