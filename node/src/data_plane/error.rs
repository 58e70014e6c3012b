//! The errors that prevent a data plane from starting.

use crate::io::ring::RingError;
use engine::cluster::repair::DAMAGED_MAX;
use engine::engine::OpenError;
use engine::ids::{GroupId, Index};
use std::io;
use std::path::PathBuf;

/// An error that prevented the data plane from starting.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// An I/O ring could not be created.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// An engine's data is intact, but the engine cannot use it.
    #[error("engine {engine}: {error}")]
    Open {
        /// The engine's number.
        engine: u32,
        /// The cause.
        error: OpenError,
    },
    /// An engine's data is gone.
    #[error(
        "E107 engine {engine} has no WAL in {dir:?}, although this node has served before, so its votes and acknowledged writes are missing. Put the directory back, or move this node's data directory away and replace the node"
    )]
    Missing {
        /// The engine's number.
        engine: u32,
        /// The engine's directory.
        dir: PathBuf,
    },
    /// An engine's data is damaged, and there are too few peers to rebuild it from.
    #[error("engine {engine}: {error}. Move this node's data directory away and replace the node")]
    Damaged {
        /// The engine's number.
        engine: u32,
        /// The error that revealed the damage.
        error: OpenError,
    },
    /// An engine's data is damaged, and the engine has been rebuilt too often already.
    #[error(
        "engine {engine}: {error}. The engine was already rebuilt {DAMAGED_MAX} times (see its *.damaged-N directories). Check the disk. If it is healthy, remove those directories and restart the node; if not, move this node's data directory away and replace the node"
    )]
    DamagedAgain {
        /// The engine's number.
        engine: u32,
        /// The error that revealed the damage.
        error: OpenError,
    },
    /// A snapshot that the WAL refers to is intact, but this version cannot read it.
    #[error(
        "E106 engine {engine}: the snapshot of {} at index {index} is intact, but this version cannot read it. Start the version that wrote it",
        .group.shard_name()
    )]
    UnsupportedSnapshot {
        /// The engine's number.
        engine: u32,
        /// The snapshot's Raft group.
        group: GroupId,
        /// The last log index that the snapshot covers.
        index: Index,
    },
    /// An operation on a file or a socket failed.
    #[error("E306 {what}: {error}")]
    Io {
        /// The operation that failed, and the file or socket involved.
        what: String,
        /// The cause.
        error: io::Error,
    },
    /// A thread or its executor could not be started.
    #[error("E307 cannot start a data thread: {0}. Raise the limits on processes and open files")]
    Executor(String),
}
