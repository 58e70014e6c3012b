//! Tercet's benchmarks and chaos runs.
//!
//! - [`cli`]: the commands of `tercet-bench`.
//! - [`report`]: results beside their targets and floors, as a table, JSON and a web page.
//! - [`chaos`]: real nodes under load that are killed, stopped, partitioned or out of disk space.
//! - [`soak`]: real nodes under overload, with little memory and small volumes.
//!
//! The other modules come from the crate `load`. Code that runs for each measured request belongs
//! there, because release builds do not optimize this crate.
//!
//! # Invariants
//!
//! - The harness has checkers, but no second implementation of the product.
//! - A run with a failed check is a failure, whatever its speed.

/// Replaces the standard macro, which panics if standard error is closed. A run must still clean up
/// after its terminal or its pipe has gone.
macro_rules! eprint {
    ($($argument:tt)*) => {{
        let _ = std::io::Write::write_fmt(&mut std::io::stderr(), format_args!($($argument)*));
    }};
}

/// Like `eprint`, with a line break.
macro_rules! eprintln {
    () => { eprint!("\n") };
    ($($argument:tt)*) => { eprint!("{}\n", format_args!($($argument)*)) };
}

pub mod chaos;
pub mod cli;
pub mod report;
pub mod soak;

pub use ::load::{checks, cluster, crowds, floor, load, mixes, scenario, scripts, traces, zipf};
