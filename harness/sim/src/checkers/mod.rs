//! The checkers. Each is simpler than the code that it checks.
//!
//! [`invariants`] runs after each loop iteration of an engine, and feeds the reference model and the [`deadlocks`], [`heartbeats`]
//! and [`outbox`] checkers. [`splits`], [`staging`] and [`timings`] also run during the simulation. [`history`] runs at its end, and uses
//! [`linearizability`] with [`specs`]. In a run with gateways or principals, [`gateways`] or [`auth`] replaces the reference model
//! with [`shadows`].

pub(crate) mod auth;
pub(crate) mod deadlocks;
pub(crate) mod gateways;
pub(crate) mod heartbeats;
pub(crate) mod history;
pub(crate) mod invariants;
pub(crate) mod linearizability;
pub(crate) mod outbox;
mod runs;
pub(crate) mod shadows;
pub(crate) mod specs;
pub(crate) mod splits;
pub(crate) mod staging;
pub(crate) mod timings;
