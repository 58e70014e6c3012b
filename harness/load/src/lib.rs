//! The part of the harness that runs while a measurement is taken.
//!
//! - [`load`]: the load generator, with closed and open loops, and loads through the library and
//!   HTTP.
//! - [`scenario`]: the requests that each connection sends.
//! - [`checks`]: the guarantees that the generator verifies while it measures.
//! - [`cluster`]: real `tercetd` processes on this machine, and plain connections to them.
//! - [`floor`]: the speed of the loopback network and of the disk without Tercet.
//! - [`crowds`]: latency when many clients wait for, hold or release something at once.
//! - [`scripts`]: the load of a lock library or a rate limiter on a Redis port.
//! - [`mixes`]: generated pipelines of Redis commands.
//! - [`traces`]: the cache's hit rate under a trace of keys.
//! - [`zipf`]: a skewed distribution of keys.
//!
//! # Invariants
//!
//! Release builds optimize this crate, but not `harness`, which calls it. A generic function is
//! compiled in its caller's crate, so one that `harness` calls would not be optimized. Every loop
//! over requests must therefore be entered through a non-generic function of this crate.

pub mod checks;
pub mod cluster;
pub mod crowds;
pub mod floor;
pub mod load;
pub mod mixes;
pub mod scenario;
pub mod scripts;
pub mod traces;
pub mod zipf;
