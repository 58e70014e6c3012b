//! The CPU profiler's access to the process: a [`Sampler`] interrupts the threads and records their
//! call stacks, and [`Symbols`] names the addresses in them. The server aggregates and renders the
//! result.
//!
//! It needs only `/proc/self` and POSIX timers, so it works in a default container.
//!
//! # Why not the `pprof` crate
//! Version 0.15 needs a writable temporary directory, and keeps about 18 MB after its first
//! profile. Its signal handler calls libgcc's unwinder, even with frame pointers, and that can
//! deadlock the interrupted thread.

mod handler;
mod sampler;
mod symbols;

pub use handler::Sample;
pub use sampler::{DRAIN_EVERY, PERIOD, Sampler};
pub use symbols::{Function, Symbols};
