//! I/O for the harness's benchmarks and chaos runs. The server uses none of it.
//!
//! It is in this crate because it needs `unsafe`, and because it measures the server's own ring and
//! WAL writers.

pub mod appends;
pub mod prefetch;
pub mod shared_memory;
pub mod streams;
