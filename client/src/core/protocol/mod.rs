//! The behaviour of [`Core`](super::Core), one file per concern.
//!
//! A call (`calls`) takes a slot in its session's window (`session`, `window`), is routed to its
//! shard's leader (`routes`) or another replica (`replicas`) and is sent on a connection (`links`). `replies` finishes or retries
//! it. `lifecycle` opens, renews and ends sessions, and `proxied` shares them among gateways.
//! `seeds` checks the configured addresses at startup, `subscriptions` receives notifications,
//! `splits` follows a growing shard count, `denials` handles refused credentials, and `shutdown` closes the client.

pub(super) mod calls;
pub(super) mod denials;
mod lifecycle;
pub(super) mod links;
pub(super) mod proxied;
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
