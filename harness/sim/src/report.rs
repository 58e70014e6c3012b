//! HEADER

use crate::workload::coverage::Cells;
use engine::time::Duration;

/// What a run came to.
#[derive(Clone, Debug)]
pub struct Report {
    /// The hash of every event in order.
    pub trace: u64,
    /// Events.
    pub events: u64,
    /// Operations that clients finished.
    pub operations: u64,
    /// Crashes of nodes.
    pub crashes: u64,
    /// How often a node stopped because a sync failed or its disk was full.
    pub stopped: u64,
    /// Snapshots made or installed.
    pub snapshots: u64,
    /// How often a node's journal became full.
    pub journals_full: u64,
    /// Changes of a group's members that a leader took.
    pub changes: u64,
    /// Replicas that were taken away.
    pub removed: u64,
    /// Disks that were lost for good.
    pub lost: u64,
    /// Disks that were found damaged, and begun anew.
    pub damaged: u64,
    /// Calls that were refused since a build, or a group's level, was too old for them.
    pub too_new: u64,
    /// Voters of the cluster's own group in the end.
    pub meta_voters: u64,
    /// Groups that were backed up, and made another cluster's.
    pub backups: u64,
    /// Pushes to whoever watched where everything is.
    pub pushes: u64,
    /// How often one was cut off who read nothing.
    pub cut_off: u64,
    /// Requests that waited for the end of a hand-over.
    pub staged: u64,
    /// Mail that groups wrote to each other.
    pub mail: u64,
    /// Probes that came from one group's leader to another's.
    pub probes: u64,
    /// Circles over several shards that were broken.
    pub deadlocks: u64,
    /// What clients asked for and were answered.
    pub cells: Cells,
    /// Virtual time that passed.
    pub elapsed: Duration,
}

/// How a run failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    /// Something happened that must never happen.
    #[error("safety: {0}")]
    Safety(String),
    /// Something that must happen did not.
    #[error("liveness: {0}")]
    Liveness(String),
}
