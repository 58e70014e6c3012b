//! The behaviour of [`Core`](super::Core), one file per concern.
//!
//! A call passes through these files in order:
//!
//! - `calls` accepts it and tracks its state.
//! - `session` and `window` assign its sequence number.
//! - `routes` finds its shard's leader, or `replicas` chooses another replica.
//! - `links` sends it on a connection.
//! - `replies` finishes or retries it.
//!
//! The other files:
//!
//! - `lifecycle` opens, renews and ends sessions.
//! - `liveness` finds silent connections, and `relays` reaches a node through another.
//! - `proxied` shares sessions among gateways, and `waits` has the sessions in which a gateway's
//!   calls wait.
//! - `seeds` checks the configured addresses at startup.
//! - `subscriptions` receives notifications.
//! - `splits` follows shard splits.
//! - `denials` handles refused credentials.
//! - `shutdown` closes the client.

pub(super) mod calls;
pub(super) mod denials;
mod lifecycle;
pub(super) mod links;
pub(super) mod liveness;
pub(super) mod proxied;
mod relays;
pub(super) mod replicas;
mod replies;
pub(super) mod routes;
pub(super) mod seeds;
pub(super) mod session;
mod shutdown;
mod splits;
pub(super) mod subscriptions;
pub(super) mod waits;
pub(super) mod window;
