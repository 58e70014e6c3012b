//! I/O helpers for the benchmark and the chaos runs.

pub mod appends;
pub mod prefetch;
pub mod shared_memory;
pub mod streams;
