//! Client connections and replies.

pub mod connections;
pub(super) mod latencies;
pub mod responder;
pub mod timings;
