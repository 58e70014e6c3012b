//! The server's configuration. A flag overrides the environment, which overrides files, which
//! override the defaults.
//!
//! Each setting is declared once, in [`Settings`], which defines its flag, its `TERCET_*` variable
//! and its TOML key. [`Config`] is the complete and validated result, which the rest of the server
//! reads.
//!
//! # Invariants
//!
//! - An unknown key is an error that names it.
//! - An empty environment variable counts as unset.
//! - After [`Config::load`], every value that the server needs is present.

mod addresses;
mod check;
mod collector;
mod disk;
mod error;
mod filter;
mod host;
mod memory;
mod misspelt;
mod security;
mod sources;
mod values;

pub use collector::Collector;
pub use disk::WalSpace;
pub use error::ConfigError;
pub use host::Host;
pub use memory::MemoryBudget;
pub use security::SecurityConfig;
pub use values::{Bytes, GroupCommit, Io, LogFormat, Peers, Pin, ReadMode, SecurityMode, Wal};

use crate::descriptors;
use addresses::Addresses;
use clap::{Parser, Subcommand};
use engine::ids::NodeId;
use engine::level::Level;
use engine::limits::{CHECK_EVERY, WAL_BATCH_BYTES_MAX};
use engine::raft;
use engine::timing::{Observed, Traced};
use serde::Serialize;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use wire::cache::redis::KeyLayout;
use wire::text::{HTTP_PORT, PORT};

/// The default port for `--resp`.
const RESP_PORT: u16 = 6379;
const DATA_DIR_DEFAULT: &str = "tercet-data";

pub use engine::cluster::limits::*;

/// The default size of a WAL segment on a large disk, in bytes. Twelve segments stay under 1 GiB.
pub const SEGMENT_BYTES_DEFAULT: u64 = 64 << 20;
/// The default limit on the segments of a WAL on a large disk.
pub const SEGMENTS_MAX_DEFAULT: u32 = 12;
/// The minimum memory budget for queues, in bytes.
pub const QUEUE_MEMORY_MIN: u64 = 64 << 10;
/// The maximum memory budget for queues, in bytes. It keeps a shard far below 2^32 messages.
pub const QUEUE_MEMORY_MAX: u64 = 128 << 30;
/// The minimum disk budget for queues, in bytes.
pub const QUEUE_DISK_MIN: u64 = 1 << 20;
/// The default number of shards per engine in a new cluster with up to three initial members. With
/// three members, each engine on each node then leads one shard. The default is no higher because
/// more shards cost more CPU time per operation.
pub const SHARDS_PER_ENGINE: u32 = 3;
/// The number of replicas of each shard in a new cluster, capped by the number of nodes.
/// `tercet cluster config` changes it later.
pub const REPLICATION: usize = 3;
/// The minimum segment size. It fits the segment's opening checkpoint and the largest WAL batch.
pub const SEGMENT_BYTES_MIN: u64 = (WAL_BATCH_BYTES_MAX + (1 << 20)) as u64;
/// The maximum size of a WAL segment, in bytes.
pub const SEGMENT_BYTES_MAX: u64 = 4 << 30;
/// The minimum number of WAL segments: enough that one can always be freed while another is
/// written.
pub const SEGMENTS_MIN: u32 = engine::wal::SEGMENTS_MIN;
/// The default threshold for logging a request as slow.
pub const SLOW_AFTER_DEFAULT: Duration = Duration::from_millis(500);
/// By default, one in this many requests without a trace ID is traced.
pub const TRACE_ONE_IN_DEFAULT: u32 = 1000;

const HELP_AFTER: &str = "\
CONFIGURATION:
  Each setting can be a flag, an environment variable or a key in a TOML file. A flag overrides the
  environment, the environment overrides --config, and --config overrides --defaults. The key in a
  file is the flag's name without the leading dashes:

      node     = 1
      peers    = \"1=a.example:7400,2=b.example:7400,3=c.example:7400\"
      data-dir = \"/var/lib/tercet\"

  An empty variable counts as unset. Commas separate the items of a list. An address may omit its
  port. Sizes are written as 4096, 512Mi, 1.5GiB or 1GB (10^9 bytes).

EXAMPLES:
  Run a single node for development:
      tercetd --data-dir ./data

  Run the first of three nodes on one host:
      tercetd --node 1 --data-dir ./data1 --listen 127.0.0.1:7401 --http 127.0.0.1:7481 \\
              --peers 1=127.0.0.1:7401,2=127.0.0.1:7402,3=127.0.0.1:7403 --pin none

  Run a node that requires TLS and tokens, with the secret that `tercet init` wrote:
      tercetd --data-dir ./data --node-secret node-secret.pem

  Print the effective settings without starting the node:
      tercetd --config /etc/tercet.toml --check-config

  Restore a backup from `tercet cluster backup` as a new single-node cluster, and start it:
      tercetd restore tercet.backup --data-dir ./data --advertise a.example:7400
      tercetd --data-dir ./data --advertise a.example:7400

  Show what a surviving node can recover after the majority is lost (docs/operate/backup.md):
      tercetd recover tercet.backup --data-dir ./data

SIGNALS:
  SIGTERM and SIGINT start a graceful shutdown; a second signal exits at once. SIGHUP is ignored.

EXIT CODES:
   0  success, or graceful shutdown
   1  --check-ready: the node is not ready; --check-config, man, completions: writing failed
   2  a flag is unknown, or the value of a flag or environment variable is malformed
  28  the disk is full (E157, E202; also E127, E153 and E306 when a full disk causes them)
  65  restore, recover: a backup is damaged or from another version or cluster (E125, E126, E154)
  66  restore, recover: a backup cannot be read or decrypted (E124, E129)
  69  the node cannot listen on an address (E130, E131)
  71  the host lacks a requirement: kernel version, io_uring, locked memory, threads or open files
      (E132, E30x except E306)
      restore: the backup does not fit in memory (E156)
  73  the data directory cannot be used (E10x, E11x, E12x, E133, E134, E136-E139, E158, E306)
      recover: no data was found, a majority is reachable, or --accept-loss is missing (E150-E152)
  74  a running node had an I/O error or met an unsupported feature level (E20x except E202)
      restore, recover: an I/O error (E127, E153)
  75  graceful shutdown timed out
  78  the configuration is invalid (E14x)
 130  a second signal interrupted the shutdown

  docs/reference/errors.md explains each error number.";

/// The Tercet server: distributed locks, durable queues and a coherent cache on one Raft engine.
///
/// Run one process per host. To bootstrap a cluster, start all its initial members with empty data
/// directories and the same --peers. From then on the data directories store the cluster's
/// identity.
#[derive(Parser, Debug)]
#[command(name = "tercetd", version, after_long_help = HELP_AFTER, max_term_width = 100)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Arguments {
    /// The subcommand to run instead of a node.
    #[command(subcommand)]
    pub command: Option<Command>,
    /// Read settings from this TOML file.
    #[arg(long, env = "TERCET_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Read fallback settings from this TOML file; flags, the environment and --config override
    /// them. The container image uses this for its settings.
    #[arg(long, env = "TERCET_DEFAULTS", value_name = "FILE")]
    pub defaults: Option<PathBuf>,
    /// Validate the configuration and the keys and certificates that it names, print the effective
    /// settings as TOML, and exit. No secret is printed.
    #[arg(long)]
    pub check_config: bool,
    /// Ask the running node at the --http address whether it is ready, and exit with 0 if it is.
    /// For health checks.
    #[arg(long, conflicts_with = "check_config")]
    pub check_ready: bool,
    /// The settings.
    #[command(flatten)]
    pub settings: Settings,
    #[arg(skip)]
    sources: sources::Sources,
}

/// The subcommands of tercetd. None of them runs a node.
#[derive(Subcommand, Debug)]
pub enum Command {
    /// Create the data directory of a new single-node cluster from a backup
    ///
    /// The whole backup is validated before anything is written. The new cluster has the same
    /// messages and cache entries as the old one. --shards may be any multiple of the backup's
    /// count, and --cache-size may differ. Sessions, held locks and in-flight deliveries are not
    /// restored. New fencing tokens, versions and message ids are higher than any that the old
    /// cluster issued. Add nodes with `tercet cluster add-node`.
    ///
    /// Pass the same settings as for running the node: --node, --engines, --segment-size, --wal and
    /// the advertised address (from --advertise or --listen) are stored in the data directory.
    Restore(RestoreArguments),
    /// Write a backup from this node's data after the cluster has permanently lost its majority
    ///
    /// This is a last resort that can lose acknowledged writes: see docs/operate/backup.md. If the
    /// other nodes can still be started, start them instead. The command reads the data directory
    /// of a stopped node without changing it, and reports what it finds for each shard. It writes
    /// FILE only with --accept-loss; `tercetd restore FILE` then creates a new cluster from it. It
    /// refuses to run while enough other nodes answer to form a majority with this one.
    Recover(RecoverArguments),
    /// Print a shell completion script
    Completions {
        /// The shell to print the script for.
        shell: clap_complete::Shell,
    },
    /// Write the man pages to a directory
    Man {
        /// The output directory; created if missing.
        dir: PathBuf,
    },
}

/// The arguments of `tercetd recover`.
#[derive(clap::Args, Debug)]
pub struct RecoverArguments {
    /// The backup file to write.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Write the backup, accepting the loss of any writes that this node does not have.
    #[arg(long)]
    pub accept_loss: bool,
    /// Skip the check for reachable nodes, because the other nodes are permanently lost.
    #[arg(long)]
    pub others_are_gone: bool,
    /// Merge a file recovered from another survivor, taking the more recent copy of each shard. May
    /// be repeated.
    #[arg(long, value_name = "FILE")]
    pub with: Vec<PathBuf>,
    /// Where two sources have conflicting histories, keep this one: the data directory, one of its
    /// directories, or a --with file.
    #[arg(long, value_name = "PATH")]
    pub prefer: Option<PathBuf>,
    /// Read settings from this TOML file.
    #[arg(long, env = "TERCET_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Read fallback settings from this TOML file; flags, the environment and --config override
    /// them. The container image uses this for its settings.
    #[arg(long, env = "TERCET_DEFAULTS", value_name = "FILE")]
    pub defaults: Option<PathBuf>,
    /// The settings.
    #[command(flatten)]
    pub settings: Settings,
}

/// The arguments of `tercetd restore`.
#[derive(clap::Args, Debug)]
pub struct RestoreArguments {
    /// A backup file written by `tercet cluster backup` or `tercetd recover`.
    #[arg(value_name = "FILE")]
    pub file: PathBuf,
    /// Decrypt the backup with a private key from this age identity file. May be repeated.
    #[arg(long, value_name = "FILE")]
    pub identity: Vec<PathBuf>,
    /// Read settings from this TOML file.
    #[arg(long, env = "TERCET_CONFIG", value_name = "FILE")]
    pub config: Option<PathBuf>,
    /// Read fallback settings from this TOML file; flags, the environment and --config override
    /// them. The container image uses this for its settings.
    #[arg(long, env = "TERCET_DEFAULTS", value_name = "FILE")]
    pub defaults: Option<PathBuf>,
    /// The settings.
    #[command(flatten)]
    pub settings: Settings,
}

fn from_str<T: std::str::FromStr<Err: ToString>>(text: &str) -> Result<T, String> {
    text.parse::<T>().map_err(|why| why.to_string())
}

/// Parses a setting as clap does: with the setting's custom parser if it has one, and otherwise
/// with `FromStr`.
macro_rules! parse {
    ($text:expr, $ty:ty) => {
        from_str::<$ty>($text)
    };
    ($text:expr, $ty:ty, $parser:expr) => {
        $parser($text)
    };
}

macro_rules! settings {
    ($($(#[$meta:meta])* $field:ident: $ty:ty $(= $parser:path)?,)*) => {
        /// The settings as the user gave them, in flags, environment variables or a configuration
        /// file.
        #[derive(clap::Args, Serialize, Clone, Default, PartialEq, Debug)]
        #[serde(rename_all = "kebab-case")]
        pub struct Settings {
            $($(#[$meta])* $(#[arg(value_parser = $parser)])? pub $field: Option<$ty>,)*
        }

        impl Settings {
            /// Returns these settings, with the unset ones taken from `below`.
            pub fn over(self, below: Settings) -> Settings {
                Settings { $($field: self.$field.or(below.$field),)* }
            }

            /// Sets one key from a configuration file.
            fn set(&mut self, key: &str, value: &toml::Value) -> Result<(), String> {
                $(if key == stringify!($field).replace('_', "-") {
                    let text = sources::as_flag(key, value);
                    let parsed = text.and_then(|text| parse!(&text, $ty $(, $parser)?));
                    self.$field = Some(parsed.map_err(|why| format!("{key}: {why}"))?);
                    return Ok(());
                })*
                let keys = [$(stringify!($field)),*].join(", ").replace('_', "-");
                Err(format!("unknown key `{}`; the keys are {keys}", key.escape_debug()))
            }
        }
    };
}

settings! {
    /// This node's id, 1 or higher. It cannot change once the data directory exists [default: 1]
    #[arg(long, env = "TERCET_NODE", value_name = "ID", help_heading = "Identity")]
    node: u32 = values::number,
    /// The cluster's initial members, including this node (at most 9). Leave it empty for a single
    /// node. A node that joins an existing cluster lists itself and some of that cluster's nodes.
    ///
    /// Give each node's advertised address. After bootstrap this setting does not change the
    /// membership, but its addresses are tried before those that the cluster has stored.
    #[arg(long, env = "TERCET_PEERS", value_name = "ID=HOST:PORT,...", help_heading = "Identity")]
    peers: Peers,
    /// The directory for all of this node's data; created if missing [default: ./tercet-data]
    #[arg(long, env = "TERCET_DATA_DIR", value_name = "DIR", help_heading = "Identity")]
    data_dir: PathBuf,
    /// This node's number of engines. An engine is one write-ahead log (WAL) with its shards, run
    /// by one thread. From feature level 17 on, nodes may differ, and a restart changes the number
    /// [default: --cores, up to the number of shards, and never fewer than before; at bootstrap and
    /// below level 17, the number that the other nodes have]
    #[arg(long, env = "TERCET_ENGINES", value_name = "N", help_heading = "Identity")]
    engines: u32 = values::number,
    /// The number of shards of a new cluster. `tercet cluster split` doubles it later [default:
    /// --engines times 3, or times the number of initial members if there are more than 3]
    #[arg(long, env = "TERCET_SHARDS", value_name = "N", help_heading = "Identity")]
    shards: u32 = values::number,
    /// The node's failure domain, such as an availability zone or a rack. The replicas of a shard
    /// go to different zones, and a node without a zone is a zone of its own
    #[arg(long, env = "TERCET_ZONE", value_name = "NAME", help_heading = "Identity")]
    zone: String = values::zone,
    /// Keep only replicas that never vote or lead, for bounded-staleness reads in a distant region.
    /// It needs --zone. The non-voting nodes of a zone share one replica of each shard [default:
    /// false]
    #[arg(long, env = "TERCET_NON_VOTING", value_name = "true|false", help_heading = "Identity")]
    #[arg(num_args = 0..=1, default_missing_value = "true")]
    non_voting: bool,
    /// The address to listen on for clients and other nodes. With 0.0.0.0, also set --advertise or
    /// --peers; otherwise the node detects an address to advertise [default: 0.0.0.0:7400 if
    /// --advertise or --peers is set, on all IPv6 addresses too if that names the node by one;
    /// otherwise 127.0.0.1:7400]
    #[arg(long, env = "TERCET_LISTEN", value_name = "ADDR:PORT", help_heading = "Network")]
    listen: SocketAddr = values::listen::<PORT>,
    /// The address at which clients and other nodes reach this node [default: this node's entry in
    /// --peers, otherwise the listen address]
    #[arg(long, env = "TERCET_ADVERTISE", value_name = "HOST:PORT", help_heading = "Network")]
    advertise: String,
    /// The address to listen on for HTTP: the API, the console, metrics and health probes. Unless
    /// --security is required, anyone who can connect has access to all data [default:
    /// 127.0.0.1:7480]
    #[arg(long, env = "TERCET_HTTP", value_name = "ADDR:PORT", help_heading = "Network")]
    http: SocketAddr = values::listen::<HTTP_PORT>,
    /// The maximum number of HTTP connections, of which 16 are reserved for health probes and
    /// metrics [default: 10016, or 1/8 of the open-file limit if that is smaller]
    #[arg(long, env = "TERCET_HTTP_CONNECTIONS", value_name = "N", help_heading = "Network")]
    http_connections: u32 = values::number,
    /// The address to listen on for Redis clients (RESP2 and RESP3). Unless --security is required,
    /// anyone who can connect has access to all Redis databases [default: off]
    #[arg(long, env = "TERCET_RESP", value_name = "ADDR:PORT", help_heading = "Network")]
    resp: SocketAddr = values::listen::<RESP_PORT>,
    /// The maximum number of Redis connections [default: 10016, or 1/8 of the open-file limit if
    /// that is smaller]
    #[arg(long, env = "TERCET_RESP_CONNECTIONS", value_name = "N", help_heading = "Network")]
    resp_connections: u32 = values::number,
    /// The layout of the Redis databases in a new cluster: single keeps each database in one shard,
    /// so that commands on any keys are atomic, and spread divides its keys among all shards. Once
    /// the databases were used, only `tercet cluster resp-layout` changes it [default: spread]
    #[arg(long, env = "TERCET_RESP_LAYOUT", value_name = "single|spread", help_heading = "Network")]
    resp_layout: String = values::resp_layout,
    /// The origins whose web pages may call the HTTP API (CORS), such as `https://app.example`
    #[arg(long, env = "TERCET_CORS_ORIGINS", value_name = "ORIGIN,...", help_heading = "Network")]
    cors_origins: String,
    /// The security mode of both ports: open (no TLS and no credentials), optional (TLS and
    /// credentials are accepted, and callers without one have access to all data) or required. To
    /// switch a serving cluster, restart each node as optional, and then each as required [default:
    /// required if --node-secret is set, otherwise open]
    #[arg(long, env = "TERCET_SECURITY", value_name = "open|optional|required", help_heading = "Security")]
    security: SecurityMode,
    /// The file that `tercet init` wrote, the same on all nodes. The node issues its own
    /// certificate from it, and reloads it when it changes. It must be outside the data directory
    #[arg(long, env = "TERCET_NODE_SECRET", value_name = "FILE", help_heading = "Security")]
    node_secret: PathBuf,
    /// Further host names and IP addresses for the node's own certificate, such as a load
    /// balancer's. The advertised host and localhost are always included
    #[arg(long, env = "TERCET_TLS_NAMES", value_name = "NAME,...", help_heading = "Security")]
    tls_names: String,
    /// A PEM certificate chain to present to clients and HTTP callers instead of the node's own
    /// certificate. It is reloaded when it changes
    #[arg(long, env = "TERCET_TLS_CERT", value_name = "FILE", help_heading = "Security")]
    tls_cert: PathBuf,
    /// The PEM private key of --tls-cert. It must be outside the data directory
    #[arg(long, env = "TERCET_TLS_KEY", value_name = "FILE", help_heading = "Security")]
    tls_key: PathBuf,
    /// The PEM certificates of the CAs whose client certificates are accepted as credentials
    #[arg(long, env = "TERCET_CLIENT_CA", value_name = "FILE", help_heading = "Security")]
    client_ca: PathBuf,
    /// A JWKS file with the public keys whose JWTs are accepted as credentials. It is reloaded when
    /// it changes
    #[arg(long, env = "TERCET_JWT_KEYS", value_name = "FILE", help_heading = "Security")]
    jwt_keys: PathBuf,
    /// The issuer (iss) that a JWT must name
    #[arg(long, env = "TERCET_JWT_ISSUER", value_name = "ISSUER", help_heading = "Security")]
    jwt_issuer: String,
    /// The audience (aud) that a JWT must name
    #[arg(long, env = "TERCET_JWT_AUDIENCE", value_name = "AUDIENCE", help_heading = "Security")]
    jwt_audience: String,
    /// The file to append the audit log to, as JSON lines. It is reopened after a rotation
    /// [default: the node's log, under the target audit; in open mode, no audit log]
    #[arg(long, env = "TERCET_AUDIT_LOG", value_name = "FILE", help_heading = "Security")]
    audit_log: PathBuf,
    /// The number of data-plane threads. The node uses at most one per engine [default: the number
    /// of available CPUs; a new cluster uses at most 32, and one per 512MiB of memory, 204MiB of
    /// free disk space and 512 open files]
    #[arg(long, env = "TERCET_CORES", value_name = "N", help_heading = "Machine")]
    cores: u32 = values::number,
    /// The node's memory budget, from which the defaults for the cache and queues, and the limits
    /// on logs, buffers and scripts follow [default: the memory of the host, or the limit of its
    /// container or systemd unit]
    #[arg(long, env = "TERCET_MEMORY", value_name = "BYTES", help_heading = "Machine")]
    memory: Bytes,
    /// CPU pinning of the data-plane threads: auto, none, or a list of CPUs such as 0,2,4-7. With
    /// auto, threads are pinned only if there are as many threads as available CPUs and no CPU
    /// quota applies [default: auto]
    #[arg(long, env = "TERCET_PIN", value_name = "auto|none|CPUS", help_heading = "Machine")]
    pin: Pin,
    /// The I/O backend: uring (io_uring, the fastest), epoll, or auto, which uses io_uring unless
    /// the host refuses it [default: auto]
    #[arg(long, env = "TERCET_IO", value_name = "auto|uring|epoll", help_heading = "Machine")]
    io: Io,
    /// The WAL write method: mapped (memory map and fdatasync), direct (direct I/O), or auto, which
    /// picks one with a short benchmark. It is fixed when the data directory is created [default:
    /// auto]
    #[arg(long, env = "TERCET_WAL", value_name = "auto|mapped|direct", help_heading = "Machine")]
    wal: Wal,
    /// Whether one disk write commits the batches of all engines: on, off, or auto, which measures
    /// the disk at each start, and chooses on if it limits the writes per second [default: auto]
    #[arg(long, env = "TERCET_GROUP_COMMIT", value_name = "auto|on|off", help_heading = "Machine")]
    group_commit: GroupCommit,
    /// The size of a WAL segment, from 17MiB to 4GiB. It is fixed once the node belongs to a
    /// cluster [default: 64MiB, or less on a small disk]
    #[arg(long, env = "TERCET_SEGMENT_SIZE", value_name = "BYTES", help_heading = "Machine")]
    segment_size: Bytes,
    /// The maximum number of segments in each engine's WAL, from 4 to 4096 [default: follows the
    /// size of the state, within a third of the available disk space]
    #[arg(long, env = "TERCET_SEGMENTS_MAX", value_name = "N", help_heading = "Machine")]
    segments_max: u32 = values::number,
    /// The memory budget for cache entries, per shard, of a new cluster.
    /// `tercet cluster config set` changes it later [default: automatic, up to half of the
    /// nodes' --memory]
    #[arg(long, env = "TERCET_CACHE_SIZE", value_name = "BYTES", help_heading = "Machine")]
    cache_size: Bytes,
    /// A backup from which a new cluster starts. Every initial member needs the same file, and
    /// restores its own shards. It is ignored once the node has data [default: none]
    #[arg(long, env = "TERCET_RESTORE_FROM", value_name = "FILE", help_heading = "Machine")]
    restore_from: PathBuf,
    /// The age identity file whose key decrypts the backup in --restore-from [default: none]
    #[arg(long, env = "TERCET_RESTORE_IDENTITY", value_name = "FILE", help_heading = "Machine")]
    restore_identity: PathBuf,

    /// The node's memory budget for queues. 75% holds message metadata, at least 48 bytes per
    /// message; when that is full, pushes are refused. The other 25% holds message bodies; bodies
    /// that do not fit are kept on disk [default: 1/4 of --memory]
    #[arg(long, env = "TERCET_QUEUE_MEMORY", value_name = "BYTES", help_heading = "Machine")]
    queue_memory: Bytes,
    /// The node's disk budget for message bodies; when it is full, pushes are refused. The files
    /// can occupy up to twice this size [default: 1/3 of the file system's size after subtracting
    /// the WALs, and at least 1/12 of its size]
    #[arg(long, env = "TERCET_QUEUE_DISK", value_name = "BYTES", help_heading = "Machine")]
    queue_disk: Bytes,
    /// The lower bound of the random election timeout: how long a follower waits without hearing
    /// from the leader before it starts an election. It must be at least twice --heartbeat-ms
    /// [default: 150]
    #[arg(long, env = "TERCET_ELECTION_TIMEOUT_MIN_MS", value_name = "MS", help_heading = "Consensus")]
    election_timeout_min_ms: u32 = values::millis,
    /// The upper bound of the random election timeout. It must be greater than the lower bound
    /// [default: 300]
    #[arg(long, env = "TERCET_ELECTION_TIMEOUT_MAX_MS", value_name = "MS", help_heading = "Consensus")]
    election_timeout_max_ms: u32 = values::millis,
    /// The interval between an idle leader's heartbeats [default: 50]
    #[arg(long, env = "TERCET_HEARTBEAT_MS", value_name = "MS", help_heading = "Consensus")]
    heartbeat_ms: u32 = values::millis,
    /// The interval at which the replicas of each shard that this node leads compare a hash of
    /// their state, and the pause between two checks of this node's files [default: 600000]
    #[arg(long, env = "TERCET_STATE_CHECK_MS", value_name = "MS", help_heading = "Consensus")]
    state_check_ms: u32 = values::millis,
    /// The highest feature level that the cluster may reach while this node is a member. Set it to
    /// the current level during an upgrade to keep a rollback possible [default: the highest level
    /// that this version supports]
    #[arg(long, env = "TERCET_LEVEL_MAX", value_name = "N", help_heading = "Consensus")]
    level_max: u32 = values::number,
    /// The method that makes reads linearizable: lease (the leader answers locally while its lease
    /// is valid) or read-index (the leader first confirms its leadership with a majority) [default:
    /// lease]
    #[arg(long, env = "TERCET_READS", value_name = "lease|read-index", help_heading = "Consensus")]
    reads: ReadMode,
    /// The log level (off, error, warn, info, debug or trace), or a filter such as
    /// info,engine=debug [default: info]
    #[arg(long, env = "TERCET_LOG", value_name = "LEVEL", help_heading = "Logs")]
    log: String,
    /// The format of the log on standard error: human or json [default: human]
    #[arg(long, env = "TERCET_LOG_FORMAT", value_name = "human|json", help_heading = "Logs")]
    log_format: LogFormat,
    /// The threshold for logging a slow request with a breakdown of its time, at most once per
    /// second. Time that the request asked to wait is not counted. 0 disables this log [default:
    /// 500]
    #[arg(long, env = "TERCET_SLOW_MS", value_name = "MS", help_heading = "Logs")]
    slow_ms: u32 = values::millis,
    /// The OpenTelemetry collector to export spans to, using OTLP over HTTP. Tracing is off without
    /// it
    #[arg(long, env = "TERCET_OTLP", value_name = "http://HOST:4318", help_heading = "Tracing")]
    otlp: Collector,
    /// Trace a random 1 in N of the requests that have no trace id; 0 traces none of them. Requests
    /// with a trace id are always traced [default: 1000]
    #[arg(long, env = "TERCET_TRACE_ONE_IN", value_name = "N", help_heading = "Tracing")]
    trace_one_in: u32 = values::number,
}

/// A node's complete, validated configuration.
#[derive(Clone, PartialEq, Debug)]
pub struct Config {
    /// This node's ID.
    pub node: NodeId,
    /// The addresses of the initial members, by node ID; empty for a single node.
    pub peers: Peers,
    /// The data directory.
    pub data_dir: PathBuf,
    /// The number of engines with which a new data directory is created.
    pub engines: u32,
    /// The value of `--engines`. With `None`, the count is derived from the cores or adopted from
    /// the cluster.
    pub engines_asked: Option<u32>,
    /// The number of shards at bootstrap.
    pub shards: u32,
    /// The value of `--shards`; `None` if `shards` is the default.
    pub shards_asked: Option<u32>,
    /// The node's failure domain.
    pub zone: Option<String>,
    /// False if the node's replicas never vote.
    pub is_voting: bool,
    /// The node's memory budget.
    pub memory: MemoryBudget,
    /// True if `--memory` is set. Otherwise the budget follows a container's limit that is raised.
    pub has_memory: bool,
    /// The listen address for clients and peers.
    pub listen: SocketAddr,
    /// The advertised address, if one was configured.
    pub advertise: Option<String>,
    /// The auto-detected IP address to advertise, if the node listens on all interfaces and has
    /// none configured.
    pub detected: Option<IpAddr>,
    /// The listen address for HTTP.
    pub http: SocketAddr,
    /// The limit on HTTP connections; `None` derives it from the open-file limit.
    pub http_connections: Option<u32>,
    /// The address of the Redis port, or `None` if that port is disabled.
    pub resp: Option<SocketAddr>,
    /// The limit on Redis connections; `None` derives it from the open-file limit.
    pub resp_connections: Option<u32>,
    /// The layout that the Redis databases of a new cluster should have, if one is set.
    pub resp_layout: Option<KeyLayout>,
    /// A comma-separated list of the origins whose web pages may call the HTTP API (CORS).
    pub cors_origins: Option<String>,
    /// The security mode and its files.
    pub security: SecurityConfig,
    /// The number of data-plane threads in a new cluster.
    pub cores: u32,
    /// The maximum number of data-plane threads. It equals `--cores` if that is set. Otherwise it
    /// can exceed `cores` on a large host, so that a node with more engines than a new cluster
    /// would get still has one thread per engine.
    pub threads_max: u32,
    /// The CPU pinning of the data-plane threads.
    pub pin: Pin,
    /// The WAL write method.
    pub wal: Wal,
    /// The choice of group commit that was asked for.
    pub group_commit: GroupCommit,
    /// The I/O backend that was asked for.
    pub io: Io,
    /// The WAL segment size of a new data directory, in bytes.
    pub segment_bytes: u64,
    /// True if the segment size was set explicitly.
    pub has_segment_size: bool,
    /// The maximum number of segments in each WAL.
    pub segments_max: u32,
    /// True if the number of segments was set explicitly.
    pub has_segments_max: bool,
    /// The cache budget of one shard of a new cluster, in bytes; `None` derives it from `memory`.
    pub cache_bytes_max: Option<u64>,
    /// True once this process has bootstrapped a cluster, and has chosen its default cache size.
    pub has_default_cache: bool,
    /// The backup from which a new cluster starts.
    pub restore_from: Option<PathBuf>,
    /// The age identity file that decrypts it.
    pub restore_identity: Option<PathBuf>,
    /// The memory budget for queues, in bytes; `None` derives it from `memory`.
    pub queue_memory: Option<u64>,
    /// The disk budget for queues, in bytes; `None` derives it from the size of the file system.
    pub queue_disk: Option<u64>,
    /// Shortest election timeout.
    pub election_timeout_min: Duration,
    /// Longest election timeout.
    pub election_timeout_max: Duration,
    /// The interval between an idle leader's heartbeats.
    pub heartbeat: Duration,
    /// The interval at which a shard's replicas compare hashes of their state.
    pub check_every: Duration,
    /// The highest feature level that the cluster may reach while this node is a member.
    pub level_max: Level,
    /// The method that makes reads linearizable.
    pub reads: raft::ReadMode,
    /// The log filter.
    pub log: String,
    /// The log format.
    pub log_format: LogFormat,
    /// The threshold for logging a request as slow; zero disables that log.
    pub slow_after: Duration,
    /// The collector to export spans to.
    pub otlp: Option<Collector>,
    /// One in this many requests without a trace ID is traced; 0 traces none.
    pub trace_one_in: u32,
    /// Notices for the operator about settings that were guessed, ignored or limited.
    pub warnings: Vec<String>,
}

impl Config {
    /// Applies the defaults to the settings, and validates the result.
    ///
    /// # Errors
    /// [`ConfigError::Setting`] if a setting is invalid.
    pub fn resolve(s: Settings) -> Result<Config, ConfigError> {
        let data_dir = s.data_dir.as_deref().unwrap_or(DATA_DIR_DEFAULT.as_ref());
        Config::resolve_on(&Host::of_process().with_disk_of(data_dir), s)
    }

    /// Fills in the defaults, some of which depend on `host`, and validates the result.
    fn resolve_on(host: &Host, settings: Settings) -> Result<Config, ConfigError> {
        let security = SecurityConfig::resolve(&settings)?;
        let mut warnings = early_warnings(host, &settings, &security);

        // The defaults below are sized for the node's memory budget, not for the host's memory.
        let memory = MemoryBudget::resolve(settings.memory, host.memory_bytes, &mut warnings)?;
        let budgeted_host = host.with_memory(memory.0);

        let node = NodeId(settings.node.unwrap_or(1));
        let peers = settings.peers.clone().unwrap_or_default();
        let Counts { cores, threads_max, engines, shards } =
            Counts::resolve(&settings, &budgeted_host, peers.len());
        let (log, Addresses { listen, advertise, detected }) =
            resolve_log_and_addresses(&settings, node, &peers, &mut warnings)?;

        // These defaults assume an empty WAL. `segments_in` later allows for existing segments.
        let wal_space = WalSpace::of(budgeted_host.disk_bytes, engines);
        let segment_bytes = settings.segment_size.map_or(wal_space.segment_bytes(), |b| b.0);
        let default_segments_max = wal_space.segments(segment_bytes, 0);

        let millis_or =
            |set: Option<u32>, default: u32| engine::time::millis(set.unwrap_or(default));
        let config = Config {
            node,
            peers,
            data_dir: settings.data_dir.unwrap_or_else(|| DATA_DIR_DEFAULT.into()),
            engines,
            engines_asked: settings.engines,
            shards,
            shards_asked: settings.shards,
            zone: settings.zone,
            is_voting: settings.non_voting != Some(true),
            memory,
            listen,
            advertise,
            detected,
            http: settings.http.unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], HTTP_PORT))),
            http_connections: settings.http_connections,
            resp: settings.resp,
            resp_connections: settings.resp_connections,
            resp_layout: settings.resp_layout.and_then(|it| it.parse().ok()),
            cors_origins: settings.cors_origins,
            security,
            cores,
            threads_max,
            pin: settings.pin.unwrap_or_default(),
            io: settings.io.unwrap_or_default(),
            wal: settings.wal.unwrap_or_default(),
            group_commit: settings.group_commit.unwrap_or_default(),
            segment_bytes,
            has_memory: settings.memory.is_some(),
            has_segment_size: settings.segment_size.is_some(),
            segments_max: settings.segments_max.unwrap_or(default_segments_max),
            has_segments_max: settings.segments_max.is_some(),
            cache_bytes_max: settings.cache_size.map(|b| b.0),
            has_default_cache: false,
            restore_from: settings.restore_from,
            restore_identity: settings.restore_identity,
            queue_memory: settings.queue_memory.map(|b| b.0),
            queue_disk: settings.queue_disk.map(|b| b.0),
            election_timeout_min: millis_or(settings.election_timeout_min_ms, 150),
            election_timeout_max: millis_or(settings.election_timeout_max_ms, 300),
            heartbeat: millis_or(settings.heartbeat_ms, 50),
            check_every: settings.state_check_ms.map_or(CHECK_EVERY, engine::time::millis),
            level_max: settings.level_max.map_or(Level::NEWEST, Level),
            reads: settings.reads.unwrap_or_default().into(),
            log,
            log_format: settings.log_format.unwrap_or_default(),
            slow_after: settings.slow_ms.map_or(SLOW_AFTER_DEFAULT, engine::time::millis),
            otlp: settings.otlp,
            trace_one_in: settings.trace_one_in.unwrap_or(TRACE_ONE_IN_DEFAULT),
            warnings,
        };

        config.check()?;
        Ok(config)
    }

    /// The number of data-plane threads for a data directory with `engines` engines.
    pub fn threads(&self, engines: u32) -> u32 {
        let listed = match &self.pin {
            Pin::Cpus(cpus) => u32::try_from(cpus.len()).unwrap_or(u32::MAX),
            Pin::Auto | Pin::None => u32::MAX,
        };
        self.threads_max.min(engines).min(listed)
    }

    /// Returns the criteria by which the engines select requests for timing reports: slow requests
    /// and traced ones.
    pub fn observed(&self) -> Observed {
        let traced = match (&self.otlp, self.trace_one_in) {
            (None, _) => Traced::None,
            (Some(_), 0) => Traced::Carriers,
            (Some(_), one_in) => Traced::CarriersAndOneIn(one_in),
        };
        Observed { slow_after: Some(self.slow_after).filter(|it| !it.is_zero()), traced }
    }

    /// The limit on HTTP connections. The default is derived from the open-file limit.
    pub fn http_connections_max(&self) -> u32 {
        let default = || descriptors::http_connections(descriptors::files_max());
        self.http_connections.unwrap_or_else(default)
    }

    /// The limit on Redis connections; 0 if that port is off.
    pub fn resp_connections_max(&self) -> u32 {
        let default = || descriptors::http_connections(descriptors::files_max());
        self.resp.map_or(0, |_| self.resp_connections.unwrap_or_else(default))
    }

    /// The address to advertise, given the address that the listener is bound to.
    pub fn advertised(&self, bound: SocketAddr) -> String {
        if let Some(configured) = &self.advertise {
            return configured.clone();
        }
        if let Some(listed) = self.peers.address(self.node) {
            return listed.to_owned();
        }
        self.detected.map_or(bound, |ip| SocketAddr::new(ip, bound.port())).to_string()
    }

    /// Converts the configuration back to settings, for printing or comparison.
    pub fn settings(&self) -> Settings {
        let ms = |d: Duration| u32::try_from(d.as_millis()).ok();
        Settings {
            node: Some(self.node.0),
            peers: Some(self.peers.clone()),
            data_dir: Some(self.data_dir.clone()),
            engines: self.engines_asked,
            shards: Some(self.shards),
            zone: self.zone.clone(),
            non_voting: Some(!self.is_voting),
            listen: Some(self.listen),
            advertise: self.advertise.clone(),
            http: Some(self.http),
            http_connections: self.http_connections,
            resp: self.resp,
            resp_connections: self.resp_connections,
            resp_layout: self.resp_layout.map(|it| it.to_string()),
            cors_origins: self.cors_origins.clone(),
            cores: Some(self.cores),
            memory: Some(Bytes(self.memory.0)),
            pin: Some(self.pin.clone()),
            io: Some(self.io),
            wal: Some(self.wal),
            group_commit: Some(self.group_commit),
            segment_size: Some(Bytes(self.segment_bytes)),
            segments_max: Some(self.segments_max),
            cache_size: self.cache_bytes_max.map(Bytes),
            restore_from: self.restore_from.clone(),
            restore_identity: self.restore_identity.clone(),
            queue_memory: self.queue_memory.map(Bytes),
            queue_disk: self.queue_disk.map(Bytes),
            level_max: Some(self.level_max.0),
            election_timeout_min_ms: ms(self.election_timeout_min),
            election_timeout_max_ms: ms(self.election_timeout_max),
            heartbeat_ms: ms(self.heartbeat),
            state_check_ms: ms(self.check_every),
            reads: Some(self.reads.into()),
            log: Some(self.log.clone()),
            log_format: Some(self.log_format),
            slow_ms: ms(self.slow_after),
            otlp: self.otlp.clone(),
            trace_one_in: Some(self.trace_one_in),
            ..self.security.settings()
        }
    }
}

/// The warnings that depend on no default: settings without an effect, and files in memory.
fn early_warnings(host: &Host, settings: &Settings, security: &SecurityConfig) -> Vec<String> {
    let mut warnings = Vec::from_iter(security.ignored());
    if settings.restore_identity.is_some() && settings.restore_from.is_none() {
        warnings.push("--restore-identity has no effect without --restore-from".into());
    }
    warnings.extend(host.files_in_memory());
    warnings
}

/// The numbers of threads, engines and shards, as they are set or by default.
struct Counts {
    /// The number of threads for the engines that `--engines` asks for, or else that fit the host.
    cores: u32,
    /// The number of threads for the most engines that a node can have.
    threads_max: u32,
    engines: u32,
    shards: u32,
}

impl Counts {
    /// Resolves the counts for a node on `host`, in a cluster of `members` nodes. A default depends
    /// only on the settings, the host and the counts that are resolved before it.
    fn resolve(settings: &Settings, host: &Host, members: usize) -> Counts {
        let engines_asked = settings.engines;
        let cores = settings.cores.unwrap_or_else(|| host.cores(engines_asked));
        let threads_max = settings.cores.unwrap_or_else(|| host.cores(Some(ENGINES_MAX)));
        let engines = engines_asked.unwrap_or(Counts::default_engines(cores, settings.shards));
        let shards = settings.shards.unwrap_or(Counts::default_shards(engines, members));
        Counts { cores, threads_max, engines, shards }
    }

    /// The default number of engines is one per core, but each engine needs at least one shard.
    fn default_engines(cores: u32, shards_asked: Option<u32>) -> u32 {
        shards_asked.map_or(cores, |shards| cores.min(shards))
    }

    /// The default number of shards. An engine gets at least one per member, so that it can lead
    /// one on every member.
    fn default_shards(engines: u32, members: usize) -> u32 {
        let members = u32::try_from(members).unwrap_or(u32::MAX);
        let shards_per_engine = SHARDS_PER_ENGINE.max(members);
        engines.saturating_mul(shards_per_engine).min(SHARDS_MAX)
    }
}

/// Resolves the log filter and the addresses. The filter's warnings come first, but if both are
/// invalid, the error is about the addresses.
fn resolve_log_and_addresses(
    settings: &Settings,
    node: NodeId,
    peers: &Peers,
    warnings: &mut Vec<String>,
) -> Result<(String, Addresses), ConfigError> {
    let parsed_log = filter::parse(settings.log.as_deref().unwrap_or("info"), warnings);
    let addresses = Addresses::resolve(settings, node, peers, warnings)?;
    let log = parsed_log.map_err(|why| invalid("log", why))?;
    Ok((log, addresses))
}

fn invalid(key: &'static str, why: String) -> ConfigError {
    ConfigError::Setting { key, why }
}

#[cfg(test)]
mod tests;
