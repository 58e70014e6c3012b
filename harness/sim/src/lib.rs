//! HEADER

/// Fails with some words unless something is so.
macro_rules! hold {
    ($is:expr, $($words:tt)+) => {
        if !$is {
            return Err(format!($($words)+));
        }
    };
}

mod checkers;
mod clients;
mod clock;
mod layout;
mod model;
mod options;
mod report;
mod scenarios;
mod workload;
mod world;

pub use options::{Options, Shape};
pub use report::{Failure, Report};
pub use workload::coverage::Cells;
pub use workload::topics::are_used as has_topics;
pub use world::run;
