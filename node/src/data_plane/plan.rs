//! The parameters with which a data plane starts.

use super::repair::Repair;
use crate::io::polling::CpuLimit;
use crate::mailbox::{Post, ToControl};
use crate::net::ConnectionLimits;
use crate::storage::snapshots::LoadError;
use crate::storage::wal::Writer;
use crate::storage::wal::journal::Journal;
use engine::engine::EngineConfig;
use engine::ids::{GroupId, Index, NodeId};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

/// Makes an engine's configuration.
pub type MakeConfig = dyn Fn(u32) -> EngineConfig + Send + Sync;

/// Reads the snapshot identified by (engine, Raft group, log index), and passes its bytes to the
/// callback in pieces. Returns false if that snapshot does not exist. It is called only while an
/// engine opens.
pub type LoadSnapshot =
    dyn Fn(u32, GroupId, Index, &mut dyn FnMut(&[u8])) -> Result<bool, LoadError> + Send + Sync;

/// The configuration and resources of a data plane.
pub struct Plan {
    /// The listening socket for clients and peers. Every thread accepts from it.
    pub listener: TcpListener,
    /// The node's data directory, locked by the caller.
    pub data_dir: PathBuf,
    /// The number of engines in the data directory.
    pub engines: u32,
    /// The number of data threads.
    pub threads: u32,
    /// The CPU to pin each data thread to, or `None` to leave the threads unpinned.
    pub cpus: Option<Vec<usize>>,
    /// The limit on the process's CPU time.
    pub cpu_limit: CpuLimit,
    /// The node's memory budget at its start, in bytes.
    pub memory: u64,
    /// The method of writing the WAL.
    pub writer: Writer,
    /// The journal through which the engines commit in groups, if any.
    pub journal: Option<Journal>,
    /// The size of a WAL segment.
    pub segment_bytes: u64,
    /// Makes the configuration of each engine.
    pub make_config: Box<MakeConfig>,
    /// The configured "host:port" of each peer. It is tried before the address that the cluster has
    /// stored.
    pub peers: Vec<(NodeId, String)>,
    /// The control plane's mailbox.
    pub to_control: Post<ToControl>,
    /// The connection limits of each thread.
    pub connection_limits: ConnectionLimits,
    /// Reads a snapshot file.
    pub load_snapshot: Box<LoadSnapshot>,
    /// The hook that resets a damaged engine so that its peers can rebuild it. If `None`, a damaged
    /// engine prevents startup.
    pub repair: Option<Arc<Repair>>,
    /// The node's certificates, or `None` if it runs without security.
    pub security: Option<Arc<tls::Security>>,
}
