//! The machinery behind message declarations. It names no particular message.
//!
//! - [`declare`] has the macros that turn a declaration into a struct, its codec and its
//!   validation.
//! - [`layout`] encodes and decodes fields, and `packed` does so compactly for the log.
//! - [`description`] and [`request`] have the types of the metadata that the macros generate.

pub(crate) mod declare;
pub(crate) mod description;
pub(crate) mod layout;
#[cfg(feature = "archive")]
pub(crate) mod packed;
pub mod request;
