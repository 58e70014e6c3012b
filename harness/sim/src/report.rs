//! The result of a run: its statistics, or its failure.

use crate::KnownFault;
use crate::workload::coverage::Coverage;
use engine::time::Duration;
use std::collections::BTreeSet;

/// The statistics of a run that passed.
#[derive(Clone, Default, Debug)]
pub struct Report {
    /// A single hash over all events of the run, in order.
    pub trace: u64,
    /// The number of engines of each node at bootstrap.
    pub engines: u32,
    /// The number of shards at the end of the run.
    pub shards: u32,
    /// The number of events, loop iterations and client steps.
    pub events: u64,
    /// The number of operations that clients finished.
    pub operations: u64,
    /// The number of node crashes.
    pub crashes: u64,
    /// The number of times that a node stopped because a sync failed or its disk was full.
    pub stopped: u64,
    /// The number of snapshots made or installed.
    pub snapshots: u64,
    /// The number of times that a node's WAL became full.
    pub wal_full: u64,
    /// The number of membership changes that a leader accepted.
    pub changes: u64,
    /// The number of replicas that were removed.
    pub removed: u64,
    /// The number of disks that were lost permanently.
    pub lost: u64,
    /// The number of disks that were found damaged and reinitialized.
    pub damaged: u64,
    /// The number of calls that were refused because a node's build or a shard's feature level was
    /// too old.
    pub too_new: u64,
    /// The number of voters in the meta shard at the end of the run.
    pub meta_voters: u64,
    /// The number of shard backups that were taken and restored into a new cluster.
    pub backups: u64,
    /// The number of notifications sent to the topology subscriber.
    pub notifications: u64,
    /// The number of subscriptions that were ended because the subscriber stopped reading.
    pub cut_off: u64,
    /// The number of requests that waited in a leader before being proposed, for example during a
    /// leadership transfer.
    pub staged: u64,
    /// The number of committed calls that joined another call's log entry.
    pub calls_joined: u64,
    /// The number of cross-shard messages sent.
    pub shard_messages: u64,
    /// The number of deadlock detection probes delivered between shard leaders.
    pub probes: u64,
    /// The number of cross-shard deadlocks that were broken.
    pub deadlocks: u64,
    /// The requests, options and outcomes that occurred.
    pub cells: Coverage,
    /// The known faults that occurred.
    pub known_faults: BTreeSet<KnownFault>,
    /// The duration of the run, in virtual time.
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
