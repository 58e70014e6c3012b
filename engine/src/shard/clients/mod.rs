//! An engine's client connections: their credit, the replies sent to them, and the timing of their requests.

pub mod caller;
pub mod connections;
pub(super) mod latencies;
pub mod responder;
pub mod timings;
