//! The host and the operating system.

pub mod allocator;
pub mod clock;
pub mod environment;
pub mod interfaces;
pub mod process;
