//! One replica of a shard.

pub(super) mod backup;
pub mod balance;
pub(crate) mod codec;
pub(super) mod members;
pub mod moves;
pub(super) mod pages;
pub mod salvage;
pub(crate) mod snapshots;
pub mod state;
