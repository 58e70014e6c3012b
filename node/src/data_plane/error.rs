//! The errors that prevent a data plane from starting.

use crate::io::ring::RingError;
use engine::cluster::repair::DAMAGED_MAX;
use engine::engine::OpenError;
use engine::ids::{GroupId, Index};
use std::io;
use std::path::PathBuf;

/// Why the data plane did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// No ring.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// An engine refused what is on its disk, though it is not damaged.
    #[error("engine {engine}: {error}")]
    Open {
        /// The engine.
        engine: u32,
        /// Why.
        error: OpenError,
    },
    /// An engine's data is gone.
    #[error(
        "E107 engine {engine} has no WAL in {dir:?}, although this node has served before, so its votes and acknowledged writes are missing. Put the directory back, or move this node's data directory away and replace the node"
    )]
    Missing {
        /// The engine.
        engine: u32,
        /// Where it should be.
        dir: PathBuf,
    },
    /// What is on an engine's disk is damaged, and no peers are there to fetch it from.
    #[error("engine {engine}: {error}. Move this node's data directory away and replace the node")]
    Damaged {
        /// The engine.
        engine: u32,
        /// What is damaged.
        error: OpenError,
    },
    /// What is on an engine's disk is damaged once more.
    #[error(
        "engine {engine}: {error}. The engine was already rebuilt {DAMAGED_MAX} times (see its *.damaged-N directories). Check the disk. If it is healthy, remove those directories and restart the node; if not, move this node's data directory away and replace the node"
    )]
    DamagedAgain {
        /// The engine.
        engine: u32,
        /// What is damaged.
        error: OpenError,
    },
    /// A snapshot that the journal names is whole, but not understood.
    #[error(
        "E106 engine {engine}: the snapshot of group {group} at index {index} is intact, but this version cannot read it. Start the version that wrote it"
    )]
    Unread {
        /// The engine.
        engine: u32,
        /// The group.
        group: GroupId,
        /// The index that it stands for.
        index: Index,
    },
    /// A file or a socket.
    #[error("E306 {what}: {error}")]
    Io {
        /// What was being done, and to what.
        what: String,
        /// Why it failed.
        error: io::Error,
    },
    /// No thread, or no executor on it.
    #[error("E307 cannot start a data thread: {0}. Raise the limits on processes and open files")]
    Executor(String),
}
