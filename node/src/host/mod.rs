//! The host and the operating system.

pub mod allocator;
pub mod clock;
pub mod environment;
pub(crate) mod interfaces;
pub(crate) mod process;
