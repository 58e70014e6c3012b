//! The cluster's CAs: creating them, storing them in the node secret, and issuing certificates with
//! them.

pub(crate) mod authority;
mod secret;

pub use secret::NodeSecret;
