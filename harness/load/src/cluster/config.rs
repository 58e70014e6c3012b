//! The configuration and the errors of a local cluster.

use super::Secret;
use std::io;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;
use volumes::Limits;

/// The configuration of a local cluster.
#[derive(Clone, Debug)]
pub struct ClusterConfig {
    /// The number of nodes, at least 1.
    pub nodes: u32,
    /// The number of data-plane threads per node.
    pub cores: u32,
    /// The number of shards. `None` uses the server's default.
    pub shards: Option<u32>,
    /// The server binary. The default is the `tercetd` next to this program.
    pub tercetd: Option<PathBuf>,
    /// Node 1's client port. Further nodes use consecutive ports. A node's HTTP port is its client
    /// port plus 80, and its Redis port is its client port minus 21. `None` chooses free ports.
    pub first_port: Option<u16>,
    /// True if the nodes are started with `--resp`, to serve the Redis protocol. Server versions
    /// older than feature level 18 reject `--resp`.
    pub resp: bool,
    /// The parent directory of all nodes' data directories and logs. It is created if necessary.
    pub data_dir: PathBuf,
    /// The choice between keeping and removing the data when the cluster is dropped.
    pub keep: Keep,
    /// Further flags for every node, such as `--wal direct`.
    pub flags: Vec<String>,
    /// The CPUs to which each node is pinned, in node order. A node with a missing or empty entry
    /// is not pinned.
    pub cpus: Vec<Vec<usize>>,
    /// The network location of each node, in order. If empty, all nodes use the loopback interface.
    pub homes: Vec<Home>,
    /// Each node's limit on open files. `None` inherits this process's limit.
    pub files_max: Option<u64>,
    /// Each node's volume and memory limit.
    pub limits: Limits,
    /// The node secret, which makes the nodes require TLS and credentials. `None` starts a cluster
    /// without security.
    pub secret: Option<Secret>,
}

impl ClusterConfig {
    /// Describes unpinned nodes with one data thread each, on free loopback ports, without security
    /// or limits. Their data is removed at the end.
    pub fn new(nodes: u32, data_dir: PathBuf) -> ClusterConfig {
        ClusterConfig {
            nodes,
            cores: 1,
            shards: None,
            tercetd: None,
            first_port: None,
            resp: false,
            data_dir,
            keep: Keep::Nothing,
            flags: Vec::new(),
            cpus: Vec::new(),
            homes: Vec::new(),
            files_max: None,
            limits: Limits::default(),
            secret: None,
        }
    }

    /// Adds flags with their values, except those that `self.flags` has already.
    pub fn add_default_flags(&mut self, defaults: &[(&str, &str)]) {
        for (name, value) in defaults {
            if !self.flags.iter().any(|flag| super::name_of(flag) == *name) {
                self.flags.extend([name.to_string(), value.to_string()]);
            }
        }
    }

    /// Makes the election timeouts range from `lowest` to twice that, unless `self.flags` set them.
    pub fn set_election_timeout(&mut self, lowest: Duration) {
        let lowest_ms = lowest.as_millis();
        self.add_default_flags(&[
            ("--election-timeout-min-ms", &lowest_ms.to_string()),
            ("--election-timeout-max-ms", &(2 * lowest_ms).to_string()),
        ]);
    }

    /// Generates a node secret, writes it into the data directory, and returns a configuration that
    /// uses the secret.
    ///
    /// # Errors
    /// [`ClusterError::Io`] if the secret cannot be written.
    pub fn secured(self) -> Result<ClusterConfig, ClusterError> {
        let io = |why| ClusterError::Io { what: "writing the node secret".into(), why };
        Ok(ClusterConfig { secret: Some(Secret::create(&self.data_dir).map_err(io)?), ..self })
    }
}

/// A node's own IP address, and the command prefix that runs a program in the node's network.
#[derive(Clone, Debug)]
pub struct Home {
    /// The node's IP address.
    pub ip: IpAddr,
    /// The command prefix, such as `ip netns exec NAME`.
    pub enter: Vec<String>,
}

/// Selects what happens to a cluster's data when the cluster is dropped.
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
    /// No `tercetd` binary was found.
    #[error("no tercetd beside this program. Build it (make release), or name it with --tercetd")]
    NoServer,
    /// An operation on a file, a port or a process failed.
    #[error("{what}: {why}")]
    Io {
        /// A description of the operation that failed.
        what: String,
        /// The I/O error.
        why: io::Error,
    },
    /// A node exited unexpectedly.
    #[error("node {node} ended with {status}. The end of its log:\n{tail}")]
    Ended {
        /// The id of the node that exited.
        node: u32,
        /// The node's exit status.
        status: ExitStatus,
        /// The last lines of the node's log.
        tail: String,
    },
    /// A wait for a node or a leader timed out.
    #[error("{what} within {} s. The end of node {node}'s log:\n{tail}", super::START_MAX.as_secs())]
    Late {
        /// A description of the awaited event that did not happen in time.
        what: String,
        /// The node whose log is shown.
        node: u32,
        /// The last lines of the node's log.
        tail: String,
    },
}
