//! The parameters with which a data plane starts.

use super::repair::Repair;
use crate::mailbox::{Post, ToControl};
use crate::net::ConnectionLimits;
use crate::storage::snapshots::LoadError;
use crate::storage::wal::Writer;
use engine::engine::EngineConfig;
use engine::ids::{GroupId, Index, NodeId};
use std::net::TcpListener;
use std::path::PathBuf;
use std::sync::Arc;

/// Makes an engine's configuration.
pub type MakeConfig = dyn Fn(u32) -> EngineConfig + Send + Sync;

/// Hands out the pieces of a snapshot that was saved for an engine's group at an index; false if there is none. Called
/// only while opening.
pub type LoadSnapshot =
    dyn Fn(u32, GroupId, Index, &mut dyn FnMut(&[u8])) -> Result<bool, LoadError> + Send + Sync;

/// What a data plane is made of.
pub struct Plan {
    /// Where clients and peers connect. Every thread accepts from it.
    pub listener: TcpListener,
    /// The node's data directory, locked by the caller.
    pub data_dir: PathBuf,
    /// How many engines the data directory has.
    pub engines: u32,
    /// How many threads serve them.
    pub threads: u32,
    /// The CPU of each thread, or `None` to leave that to the kernel.
    pub cpus: Option<Vec<usize>>,
    /// How the journal is written.
    pub writer: Writer,
    /// The journal's segment, in bytes.
    pub segment_bytes: u64,
    /// Makes the configuration of each engine.
    pub make_config: Box<MakeConfig>,
    /// Where other nodes are by this node's configuration, "host:port" each: tried before the addresses that
    /// the cluster knows.
    pub peers: Vec<(NodeId, String)>,
    /// Where the engines' messages for the control plane go.
    pub to_control: Post<ToControl>,
    /// How many connections each thread has seats for.
    pub seats: ConnectionLimits,
    /// Reads a snapshot file.
    pub load_snapshot: Box<LoadSnapshot>,
    /// What begins a damaged engine anew; without it damage is refused.
    pub repair: Option<Arc<Repair>>,
    /// The node's certificates; `None` for an open node.
    pub security: Option<Arc<tls::Security>>,
}
