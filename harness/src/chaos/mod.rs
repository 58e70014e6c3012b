//! Chaos runs: real nodes under faults and load, verified by the benchmark's checkers.
//!
//! # How it works
//!
//! - [`schedule`]: the kind, target, start and length of each fault, derived from the seed.
//! - [`namespaces`]: a network namespace for each node. Partitions drop incoming packets,
//!   separately for each direction.
//! - [`disks`]: a small volume for each node, which a ballast file can fill, or which is frozen.
//! - [`throttle`]: a node that gets little CPU time.
//! - [`fill`]: idle clients that use up a node's connection limit.
//! - [`vanish`]: clients whose host disappears, and the cleanup of their locks and connections.
//! - [`faults`]: injects the faults into processes, links and disks, and undoes them.
//! - [`fenced`]: a fenced file, and lock holders that are paused periodically ([`holder`]).
//! - [`near`]: near caches in processes that are paused or killed periodically ([`near::reader`]).
//!   They also own write-back keys ([`near::owner`]).
//! - [`topic`]: producers and consumers of a growing topic, with a backlog larger than memory, and
//!   consumers that die.
//! - [`http`]: HTTP workers behind a round robin: locks, keyed increments and a queue.
//! - [`redis`]: Redis clients: locks with a TTL, registers and counters.
//! - [`profiles`]: CPU profiles of all nodes, one after the other.
//! - [`splits`]: doubles the shards, and follows the progress while other faults go on.
//! - [`healing`]: the time from the end of the faults to the first write in each shard.
//! - [`stalls`]: the longest time without a write during each fault.
//! - [`run`]: starts the nodes and the loads `mixed`, `locks-contended` and `deadlock`, and
//!   collects the results.
//! - [`play`]: executes the schedule and monitors the cluster.
//! - [`kills`]: the write pause when the leader is killed, over several trials.
//! - [`sick`]: the rate of writes beside a sick node, against that beside a dead one.
//! - [`report`]: the results.
//!
//! At the end of a run, every fault is undone and every node is ready. Only then do the loads stop,
//! release their locks, and drain the queues.
//!
//! Faults overlap: a node may be killed while another is partitioned. The recovery time is checked
//! only while no fault is active. A partition of all nodes overlaps no other fault, so its recovery
//! is always checked. The same applies to the first fault of each kind that affects only clients.
//!
//! # Invariants
//!
//! - A seed determines the schedule, but not the leaders or the kernel's scheduling. So a run
//!   cannot be replayed as in the simulator.
//! - A fault that this host cannot inject is reported as not run, with the reason.
//! - A run removes its namespaces, mounts and processes, even after Ctrl-C. It also removes the
//!   namespaces that a killed run left behind.
//!
//! # Left out
//!
//! Packet loss, delay and reordering, which the simulator and `make networks` cover. Clock skew.
//! Power loss: the page cache survives a killed process.

pub mod disks;
pub mod faults;
pub mod fenced;
pub mod fill;
pub mod healing;
pub mod holder;
pub mod http;
pub mod kills;
pub mod namespaces;
pub mod near;
pub mod play;
pub mod profiles;
pub mod redis;
pub mod report;
pub mod run;
pub mod schedule;
pub mod sick;
pub mod splits;
pub mod stalls;
pub mod throttle;
mod tool;
pub mod topic;
pub mod vanish;

use crate::cluster::ClusterError;
use crate::load::LoadError;
use std::io;

/// The reason that a run did not finish.
#[derive(Debug, thiserror::Error)]
pub enum ChaosError {
    /// An operation on the local test cluster failed.
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    /// A load generator failed.
    #[error("the load: {0}")]
    Load(#[from] LoadError),
    /// A system program or a file operation failed.
    #[error("{what}: {why}")]
    Tool {
        /// The operation that failed.
        what: String,
        /// The I/O error.
        why: io::Error,
    },
    /// The run was interrupted by Ctrl-C or SIGTERM.
    #[error("interrupted; everything is undone")]
    Interrupted,
}
