//! An engine's client connections: their principals and flow-control credit, the replies sent to
//! them, and the timing of their requests.

pub mod access;
pub mod caller;
pub mod connections;
pub(super) mod filter;
pub mod followers;
pub(super) mod latencies;
pub mod rates;
pub(super) mod refusals;
pub mod responder;
pub mod timings;
pub(crate) mod trail;
