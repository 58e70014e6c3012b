//! The host and the operating system: requirements, limits, clocks, network interfaces and memory.

pub mod allocator;
mod cgroup;
pub mod clock;
pub mod collation;
pub mod environment;
pub mod interfaces;
pub mod process;
