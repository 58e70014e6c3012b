//! Leader state that all services use.

pub mod calls;
pub(in crate::shard) mod clock;
pub(in crate::shard) mod deferred;
pub(in crate::shard) mod levels;
pub(in crate::shard) mod outage;
pub(in crate::shard) mod reads;
pub(in crate::shard) mod renewals;
pub mod stage;
