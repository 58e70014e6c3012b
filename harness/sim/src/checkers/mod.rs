//! HEADER

pub(crate) mod deadlocks;
pub(crate) mod heartbeats;
pub(crate) mod history;
pub(crate) mod invariants;
pub(crate) mod linearizability;
pub(crate) mod outbox;
pub(crate) mod specs;
pub(crate) mod staging;
pub(crate) mod timings;
