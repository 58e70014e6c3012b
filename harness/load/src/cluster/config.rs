//! The configuration and the errors of a local cluster.

use super::Secret;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitStatus;

/// The configuration of a local cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The number of nodes, at least 1.
    pub nodes: u32,
    /// The number of data-plane threads per node.
    pub cores: u32,
    /// Shards of the cluster; none = the server's default.
    pub shards: Option<u32>,
    /// The server binary. The default is the `tercetd` next to this program.
    pub tercetd: Option<PathBuf>,
    /// The first client port. HTTP ports start 80 above it, and Redis ports 21 below. `None` chooses free ports.
    pub first_port: Option<u16>,
    /// True if the nodes serve the Redis protocol. Servers before feature level 18 reject that flag.
    pub resp: bool,
    /// The directory of all nodes' directories and logs; made if it is not there.
    pub data_dir: PathBuf,
    /// Whether the data stays when the cluster is dropped.
    pub keep: Keep,
    /// Further flags for every node, such as `--wal direct`.
    pub flags: Vec<String>,
    /// The CPUs of each node, in order; shorter or empty = not pinned.
    pub cpus: Vec<Vec<usize>>,
    /// The network location of each node, in order. If empty, all nodes use the loopback interface.
    pub homes: Vec<Home>,
    /// How many files each node may open; none = as many as this process.
    pub files_max: Option<u64>,
    /// The node secret, with which the nodes require TLS and credentials; none = an open cluster.
    pub secret: Option<Secret>,
}

impl ClusterConfig {
    /// Returns the configuration with a new node secret, which it writes into the data directory.
    ///
    /// # Errors
    /// [`ClusterError::Io`].
    pub fn secured(self) -> Result<ClusterConfig, ClusterError> {
        let io = |why| ClusterError::Io { what: "writing the node secret".into(), why };
        Ok(ClusterConfig { secret: Some(Secret::create(&self.data_dir).map_err(io)?), ..self })
    }
}

/// A node's own IP address, and the command that runs a program in its network.
#[derive(Clone, Debug)]
pub struct Home {
    /// The address.
    pub ip: IpAddr,
    /// The command prefix, such as `ip netns exec NAME`.
    pub enter: Vec<String>,
}

/// The treatment of the data when a cluster is dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    /// Keep the data.
    Data,
    /// Remove the data.
    Nothing,
}

/// The reason that a cluster failed to start or run.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// There is no server to start.
    #[error("no tercetd beside this program. Build it (make release), or name it with --tercetd")]
    NoServer,
    /// An operation on a file, a port or a process failed.
    #[error("{what}: {why}")]
    Io {
        /// The operation.
        what: String,
        /// The I/O error.
        why: io::Error,
    },
    /// A node exited unexpectedly.
    #[error("node {node} ended with {status}. The end of its log:\n{tail}")]
    Ended {
        /// The node.
        node: u32,
        /// Its exit status.
        status: ExitStatus,
        /// The last lines of its log.
        tail: String,
    },
    /// A wait for a node or a leader timed out.
    #[error("{what} within {} s. The end of node {node}'s log:\n{tail}", super::START_MAX.as_secs())]
    Late {
        /// The event that did not happen.
        what: String,
        /// The node whose log is shown.
        node: u32,
        /// The last lines of its log.
        tail: String,
    },
}
