//! Identities and permissions.
//!
//! A [`Policy`] lists the cluster's principals and roles. It is one versioned document in the meta shard. A node turns what a
//! client presents into a [`Credential`], and [`Policy::authenticate`] finds its principal. [`Policy::rights`] flattens that
//! principal's roles into [`Rights`], against which [`Rights::check`] tests each request by the [`rules`].
//!
//! Nothing here does cryptography or reads a clock.

mod codec;
mod permission;
mod policy;
mod rights;
pub mod rules;
#[cfg(test)]
mod tests;

pub use crate::limits::POLICY_BYTES_MAX;
pub use permission::{Permission, Verb, Verbs};
pub use policy::{
    ADMIN, ANONYMOUS, Credential, NAME_BYTES_MAX, PERMISSIONS_MAX, Policy, Principal, PrincipalId,
    Quota, Role, Token, TokenHash,
};
pub use rights::{Denial, Need, Rights, Scope};
