//! The errors that prevent a data plane from starting.

use crate::io::ring::RingError;
use engine::cluster::repair::{DAMAGED_MAX, Peers};
use engine::engine::{DamagedReplica, OpenError};
use engine::wal::WalError;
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
        "E107 engine {engine} has no WAL in {dir:?}, although this node has served before, so its votes and acknowledged writes are missing. Put the directory back if you can. {}",
        remedy(*.peers)
    )]
    Missing {
        /// The engine's number.
        engine: u32,
        /// The engine's directory.
        dir: PathBuf,
        /// The other nodes that have the data.
        peers: Peers,
    },
    /// An engine's data is damaged, and there are too few peers to rebuild it from.
    #[error("engine {engine}: {error}. {}", remedy(*.peers))]
    Damaged {
        /// The engine's number.
        engine: u32,
        /// The error that revealed the damage.
        error: Damage,
        /// The other nodes that have the data.
        peers: Peers,
    },
    /// An engine's data is damaged, and the engine has been rebuilt too often already.
    #[error(
        "engine {engine}: {error}. The engine was already rebuilt {DAMAGED_MAX} times (see its *.damaged-N directories). Check the disk. If it is healthy, remove those directories and restart the node; if not, move this node's data directory away and replace the node"
    )]
    DamagedAgain {
        /// The engine's number.
        engine: u32,
        /// The error that revealed the damage.
        error: Damage,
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

/// Damage to an engine's files.
#[derive(Debug, thiserror::Error)]
pub enum Damage {
    /// The WAL is damaged, which affects all of the engine's replicas.
    #[error(transparent)]
    Wal(#[from] WalError),
    /// One replica's snapshot is damaged.
    #[error(transparent)]
    Replica(#[from] DamagedReplica),
}

/// The advice for a node that cannot start from its data.
fn remedy(peers: Peers) -> &'static str {
    match peers {
        Peers::None => {
            "No other node has the data, so keep this data directory. Run `tercetd recover FILE` to save what is readable, then `tercetd restore` that file or a backup into a new directory"
        }
        Peers::Unreplicated => {
            "With `replicas` 1, no other node has the data, so keep this data directory. Stop all nodes, run `tercetd recover FILE --others-are-gone` on each, merge the files with --with, then `tercetd restore` the result into a new directory"
        }
        Peers::Minority => {
            "The other nodes form no majority without this one, so keep this data directory. Stop them, run `tercetd recover FILE` on one of them, then `tercetd restore` that file into a new directory"
        }
        Peers::Majority => "Move this node's data directory away and replace the node",
    }
}
