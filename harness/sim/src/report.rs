//! The result of a run: its statistics, or its failure.

use crate::workload::coverage::Coverage;
use engine::time::Duration;

/// The statistics of a run that passed.
#[derive(Clone, Debug)]
pub struct Report {
    /// The hash of every event in order.
    pub trace: u64,
    /// The number of events, loop iterations and client steps.
    pub events: u64,
    /// Operations that clients finished.
    pub operations: u64,
    /// Crashes of nodes.
    pub crashes: u64,
    /// The number of times that a node stopped because a sync failed or its disk was full.
    pub stopped: u64,
    /// Snapshots made or installed.
    pub snapshots: u64,
    /// The number of times that a node's WAL became full.
    pub wal_full: u64,
    /// Membership changes that a leader accepted.
    pub changes: u64,
    /// Replicas that were removed.
    pub removed: u64,
    /// Disks that were lost permanently.
    pub lost: u64,
    /// Disks that were found damaged and reinitialized.
    pub damaged: u64,
    /// Calls that were refused because a node's build or a shard's feature level was too old.
    pub too_new: u64,
    /// The meta shard's voters at the end of the run.
    pub meta_voters: u64,
    /// Shards that were backed up and restored into a new cluster.
    pub backups: u64,
    /// Notifications sent to the topology subscriber.
    pub notifications: u64,
    /// Subscriptions that were ended because the subscriber stopped reading.
    pub cut_off: u64,
    /// Requests that waited for the end of a leadership transfer.
    pub staged: u64,
    /// Cross-shard messages.
    pub shard_messages: u64,
    /// Probes delivered from one shard's leader to another's.
    pub probes: u64,
    /// Cross-shard deadlocks that were broken.
    pub deadlocks: u64,
    /// The requests, options and outcomes that occurred.
    pub cells: Coverage,
    /// Virtual time that passed.
    pub elapsed: Duration,
}

/// The reason why a run failed.
#[derive(Clone, Debug, thiserror::Error)]
pub enum Failure {
    /// An invariant was violated.
    #[error("safety: {0}")]
    Safety(String),
    /// Required progress did not happen.
    #[error("liveness: {0}")]
    Liveness(String),
}
