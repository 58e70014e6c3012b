//! Identities and permissions.
//!
//! A [`Policy`] lists the cluster's principals and roles. It is one versioned document in the meta
//! shard. A request is authorized in these steps:
//!
//! 1. The node turns the client's token or certificate into a [`Credential`].
//! 2. [`Policy::authenticate`] finds the credential's principal.
//! 3. [`Policy::rights`] flattens that principal's roles into [`Rights`].
//! 4. [`Rights::check`] tests that they include the permissions that the request needs, as listed
//!    in [`rules`].
//!
//! Nothing here does cryptography or reads a clock.

mod codec;
mod permission;
mod policy;
mod rights;
pub mod rules;
mod steps;
#[cfg(test)]
mod tests;

pub use crate::limits::POLICY_BYTES_MAX;
pub use permission::{Permission, Verb, Verbs};
pub use policy::{
    ADMIN, ANONYMOUS, Credential, NAME_BYTES_MAX, PERMISSIONS_MAX, Policy, Principal, PrincipalId,
    Quota, Role, Token, TokenHash,
};
pub use rights::{Denial, Need, Rights, Scope};

/// The text of the `busy` error for a principal that has its [`Quota`] of locks.
pub const AT_LOCK_QUOTA: &str = "at the quota of locks in this shard";
/// The text of the `busy` error for a principal that has its [`Quota`] of waiters.
pub const AT_WAITER_QUOTA: &str = "at the quota of waiters in this shard";
