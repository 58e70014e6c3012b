//! Durable queues with at-least-once delivery.
//!
//! A plain [`Queue`] lives in one shard. A [`Topic`](topic::Topic) has partitions, and a policy for
//! retries, dead letters and retention.

mod plain;
pub mod topic;

pub use plain::{Message, PRIORITY, Queue};
