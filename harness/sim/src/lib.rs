//! The deterministic simulator: a whole cluster in one thread. It runs the real
//! [`Engine`](engine::engine::Engine) and the real client core on virtual time, a lossy network and
//! disks that lose unsynced writes.
//!
//! The seed determines the whole run, including the [`Features`] whose clients share the cluster.
//! Each run reports a hash of all its events in order, so two runs can be compared.
//!
//! # How it works
//!
//! A run has two phases. In the fault phase, nodes crash and restart, links are cut, and messages
//! are lost, duplicated and reordered, while clients work and record what they observe. Then the
//! faults stop, the cluster must converge, and the recorded history is checked. Each node has its
//! own drifting clock. Clients and checkers use the simulation's true time.
//!
//! Each folder imports only those below it:
//!
//! | folder | contents |
//! |---|---|
//! | `world` | the event loop, nodes, disks, the network and faults, and the workloads that plug clients into them |
//! | `fleet` | a large cluster without random faults, for counting messages and moves |
//! | `scenarios` | topic scenarios that run on state machines without consensus |
//! | `clients` | the simulated clients |
//! | `checkers` | invariants that are checked during a run, and checks of the final history |
//! | `model` | the reference model of a shard |
//! | `workload` | the calls that clients make, and their coverage |

/// Returns an error with the formatted message unless the condition is true.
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
mod event_log;
mod features;
mod fleet;
mod known;
mod layout;
mod model;
mod options;
mod report;
mod scenarios;
#[cfg(test)]
mod tests;
mod workload;
mod world;

pub use event_log::print_events;
pub use features::{Feature, Features};
pub use fleet::{FleetReport, run_fleet};
pub use known::KnownFault;
pub use options::{Options, Shape};
pub use report::{Failure, Report};
pub use workload::coverage::Coverage;

pub use world::{run, run_sick_node};
