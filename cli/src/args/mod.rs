//! Command-line definitions. The doc comments on commands and arguments are the `--help` text.
//!
//! Every released command, flag and value stays valid. After a rename, the old name remains as an
//! alias.

pub mod auth;
mod cache;
mod environment;
pub mod growth;
pub mod init;
pub mod profile;
pub mod queue;
mod servers;
mod top;
pub mod subscription;
pub mod topic;

pub use cache::{Cache, Namespace, PolicyChange, Rounds, SHARINGS};
pub use servers::Source;
pub use top::Top;

use clap::{Args as Group, Parser, Subcommand, ValueEnum};
use client::text::parse_duration;
use client::{Client, Config, ConnectionString, Transport};
use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

const EXIT: &str = "\
Exit status:
  0    success
  1    the request was refused or failed
  2    invalid command line
  3    not found, queue empty, lock held by another client, or version mismatch
  4    the cluster is unreachable or has no leader; the request did not take effect
  5    outcome unknown: the request may have taken effect, so check before you retry
  6    `cluster`: the operation is still in progress at the timeout; repeat the command to continue
  7    the result could not be printed (closed pipe, full disk); changes took effect, but an
       acquired lock was released and a popped message was returned to its queue
  8    `status`, `cluster status`: all shards are available, but replicas are missing, unreachable or sick
  9    `cache check`: a stale read was detected
  124  `lock run`: the lock was lost or about to expire, so the command was stopped or not started
  126  `lock run`, `queue work`: the command could not be executed (127: it was not found)
Otherwise `lock run` exits with the status of its command, or 128 + N if signal N terminated it.

Durations: 250ms, 1.5s, 5m, 1h30m, 7d. A number without a unit means seconds.
Sizes: 4096, 64KiB, 512Mi, 1.5GiB, or 1GB for 10^9 bytes.
An empty environment variable counts as unset.";

/// Command-line client for Tercet's distributed locks, durable queues and cache.
#[derive(Parser, Debug)]
#[command(name = "tercet", version, after_long_help = EXIT, propagate_version = true)]
#[command(arg_required_else_help = true, max_term_width = 100)]
pub struct Args {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
    /// Warnings about arguments that were adjusted to fit a limit.
    #[arg(skip)]
    pub warnings: Vec<String>,
}

/// Options accepted by every command.
#[derive(Group, Debug)]
#[command(next_help_heading = "Global options")]
pub struct Common {
    /// Node addresses, a connection string, or @FILE for a file that contains either
    ///
    /// Addresses are separated by commas or whitespace; the default port is 7400. A connection
    /// string is tercets://TOKEN@HOST:PORT,...?ca=FINGERPRINT. One that contains a token is
    /// accepted only from a file or the environment, because other users can read a command line.
    #[arg(id = "servers", long = "servers", short = 's', global = true, value_name = "HOST:PORT")]
    #[arg(env = "TERCET_SERVERS", hide_env_values = true, default_value = "127.0.0.1:7400")]
    given: Vec<servers::Given>,
    /// Print results and errors as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// Timeout for each lock, queue or cache request, in addition to any --wait time
    #[arg(long, global = true, env = "TERCET_DEADLINE", default_value = "5s", value_parser = parse_duration)]
    pub deadline: Duration,
    /// The source of the `--servers` value: the command line, the environment or the default.
    #[arg(skip)]
    pub source: Source,
    /// The parsed `--servers`. [`Common::resolve`] sets this field and the next two.
    #[arg(skip)]
    pub connection: Option<ConnectionString>,
    /// The nodes' addresses.
    #[arg(skip)]
    pub servers: Vec<String>,
    /// The TLS settings and credentials for any node of the cluster.
    #[arg(skip)]
    pub transport: Transport,
}

impl Common {
    /// Client configuration with the given session TTL.
    pub fn config(&self, ttl: Duration) -> Config {
        let config = Config::new(self.servers.clone()).transport(self.transport.clone());
        let io_threads = self.connection.as_ref().map_or(1, ConnectionString::io_threads);
        config.io_threads(io_threads).deadline(self.deadline).session_ttl(ttl).name("tercet")
    }

    /// Returns a handle for managing the cluster's principals and roles.
    pub fn auth(&self) -> client::auth::Auth {
        self.transport.auth(&self.servers)
    }

    /// Connects with a session TTL of 10 seconds.
    pub fn connect(&self) -> Result<Client, client::Error> {
        self.config(Duration::from_secs(10)).connect()
    }
}

#[derive(Subcommand, Debug)]
pub enum Command {
    Status(Status),
    Top(Top),
    /// Show the use and the limits of the cluster, its namespaces, and its largest and fullest
    /// topics
    ///
    /// `full` is the use in percent of that at which writes are refused. A limit is either a total
    /// over all shards, or applies in each shard or partition, where the fullest one counts.
    ///
    /// Only the names that you may see are shown. The cluster needs feature level 24.
    #[command(after_help = "Examples:\n  tercet usage\n  \
        tercet usage --json | jq '.entries[] | select(.warning)'")]
    Usage,
    Profile(profile::Profile),
    /// Acquire, release and inspect locks, or run a command under a lock
    #[command(subcommand)]
    Lock(Lock),
    /// Push and consume messages; create, inspect and manage topics
    Queue(Box<queue::QueueCommand>),
    /// Read, write and inspect the cache
    #[command(subcommand)]
    Cache(Cache),
    /// Add, remove and replace nodes, split shards, change settings, take backups, and show
    /// placement
    ///
    /// The cluster moves replicas automatically and stays available meanwhile. The membership
    /// commands request a change and wait for it to complete. If one is interrupted, run it again.
    #[command(subcommand)]
    Cluster(Cluster),
    Init(init::Init),
    /// Manage principals, roles, tokens and quotas, and explain permissions
    ///
    /// Except for `whoami` and for `can` about the caller, these commands need cluster:admin.
    #[command(subcommand)]
    Auth(auth::Auth),
    /// Set-up steps for Docker Compose
    #[command(subcommand, hide = true)]
    Provision(init::Provision),
    /// Print a shell completion script
    #[command(after_help = "Example:\n  source <(tercet completions bash)")]
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    #[command(after_help = "Example:\n  tercet man ~/.local/share/man/man1 && man tercet-lock-run")]
    Man {
        /// Output directory; created if it does not exist
        dir: PathBuf,
    },
}

impl Command {
    /// True if the command needs `--servers` resolved. Other commands work even if `--servers`
    /// names a missing file.
    pub fn uses_servers(&self) -> bool {
        !matches!(
            self,
            Command::Init(_)
                | Command::Completions { .. }
                | Command::Man { .. }
                | Command::Lock(Lock::Supervise { .. })
                | Command::Cluster(Cluster::Backup { verify: true, .. })
        )
    }
}

/// Show the nodes, their reachability, and the shards that each one leads
///
/// A shard counts as available only if its leader has committed an entry in its current term and
/// has recently heard from a majority.
///
/// `phi` is the failure detector's suspicion level. `peer rtt` is the highest round-trip time
/// from any peer to the node. `client rtt` is the round-trip time from this tool.
///
/// It warns of each limit that is used to 80 %, and of refusals for lack of room in the last
/// minute. These warnings do not change the exit status.
///
/// The exit status is 4 if any shard, including the meta shard, has no leader; 8 if all have
/// leaders but replicas are missing or unreachable; otherwise 0.
#[derive(Group, Debug)]
#[command(after_help = "Examples:\n  tercet status\n  tercet status --json | jq '.nodes[].up'\n  \
    tercet status --watch\n  \
    tercet status --http http://127.0.0.1:7500")]
pub struct Status {
    /// Also list each shard with its leader, state and replicas
    #[arg(long)]
    pub shards: bool,
    /// Print changes of membership, shard leaders and replica placement until interrupted
    ///
    /// The changes come from one node's view of the cluster. If that node stops responding, the
    /// tool switches to another. With --json, each line is a JSON object.
    ///
    /// The exit status is 4 if no node responds at startup. During later outages the tool waits.
    #[arg(long, conflicts_with_all = ["http", "shards"])]
    pub watch: bool,
    /// Print the /status document of the node at this HTTP address instead
    ///
    /// An https URL uses the CA and the credentials of --servers. If --servers uses TLS, https is
    /// the default scheme.
    #[arg(long, value_name = "URL")]
    pub http: Option<String>,
}

#[derive(Subcommand, Debug)]
pub enum Lock {
    /// Acquire a lock for a fixed time and exit without releasing it
    ///
    /// The lock stays held by a dedicated session until `tercet lock release` releases it or --ttl
    /// expires. The command prints the session ID and the fencing token, which the release
    /// requires.
    ///
    /// The exit status is 3 if the lock is not granted within --wait.
    #[command(after_help = "Examples:\n  tercet lock acquire deploy --ttl 5m --wait 30s\n  \
        tercet lock acquire deploy --json | jq -r .session\n\n\
        To hold a lock for as long as a command runs, use `tercet lock run`, which renews it.")]
    Acquire {
        /// Lock name
        name: OsString,
        /// Time until the lock expires, from 1s to 10m
        #[arg(long, default_value = "60s", value_parser = parse_duration)]
        ttl: Duration,
        /// Maximum time to wait for the lock; 0 tries once
        #[arg(long, default_value = "0", value_parser = parse_duration)]
        wait: Duration,
        /// Acquire the lock in shared mode instead of exclusive mode
        #[arg(long)]
        shared: bool,
    },
    /// Release a lock acquired with `tercet lock acquire`
    #[command(after_help = "Example:\n  tercet lock release deploy \
        --session 5f0c7b6c8d9e4a1f8b2d3c4e5f607182 --fence 42")]
    Release {
        /// Lock name
        name: OsString,
        /// Session ID printed by `acquire`
        #[arg(long, value_parser = session)]
        session: Session,
        /// Fencing token printed by `acquire`
        #[arg(long)]
        fence: u64,
    },
    /// Run a command while holding a lock
    ///
    /// The command receives the environment variables TERCET_LOCK_NAME and TERCET_LOCK_FENCE. Pass
    /// the fencing token to the resource that the lock protects.
    ///
    /// SIGHUP, SIGINT, SIGQUIT and SIGTERM are forwarded to the command and all its descendants;
    /// SIGUSR1 and SIGUSR2 to the command only. A nested `lock run` or `queue work` gets a signal
    /// in place of its own commands. Ctrl-C reaches the command directly from the terminal. If the
    /// command dies of it, so does this process, after it has released the lock.
    ///
    /// By default, the command is stopped before the lock can expire. If the lock cannot be
    /// renewed, or this process is stopped or killed, the command and its descendants receive
    /// SIGTERM, then SIGKILL after --grace, both before the TTL runs out. If the lock is revoked,
    /// they receive SIGTERM immediately and SIGKILL after --grace; another client may already hold
    /// the lock by then. The exit status after a lost lock is 124. A process of another user, as
    /// under sudo, cannot be stopped, and causes a warning.
    ///
    /// Processes that outlive the command, such as a `>(...)` process substitution, may run under
    /// the lock for --linger. They are then terminated in the same way, with a warning. Work that
    /// another service runs for the command, such as a container or a cron job, is not tracked.
    ///
    /// With --json, a report is printed to standard error with the fields lock, fence, exit,
    /// status, signal, lost, why, stopped, overran and leftovers_ended.
    #[command(after_help = "Examples:\n  tercet lock run nightly -- ./backup.sh\n  \
        tercet lock run reports --shared --wait 1m -- sh -c 'echo fence $TERCET_LOCK_FENCE'\n  \
        tercet lock run converters --permits 4 -- ./convert.sh\n  \
        tercet lock run cleanup --min-hold 1h --wait 0 -E 75 -- ./cleanup.sh   # at most once an hour")]
    Run {
        /// Lock name
        name: OsString,
        /// Maximum time to wait for the lock; 0 tries once. If given, the tool also waits for a
        /// cluster that is down at its start [default: 10m]
        #[arg(long, value_parser = parse_duration)]
        wait: Option<Duration>,
        /// Acquire the lock in shared mode instead of exclusive mode
        #[arg(long)]
        shared: bool,
        /// Session TTL: the time until the lock expires if this process dies, from 1s to 10m
        #[arg(long, default_value = "10s", value_parser = parse_duration)]
        ttl: Duration,
        /// Time between SIGTERM and SIGKILL, capped at one third of --ttl
        #[arg(long, default_value = "5s", value_parser = parse_duration)]
        grace: Duration,
        /// Time allowed for processes that outlive the command; the lock stays held meanwhile
        #[arg(long, default_value = "10s", value_parser = parse_duration)]
        linger: Duration,
        /// Note about this holder, visible to all clients in `tercet lock show`; defaults to the
        /// command's file name
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
        /// Treat the lock as a semaphore with N permits, so that up to N commands run concurrently
        #[arg(long, value_name = "N", conflicts_with_all = ["shared", "min_hold"])]
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        permits: Option<u32>,
        /// Minimum hold time, up to 30d: the lock stays unavailable for this long even if the
        /// command exits earlier
        #[arg(long, alias = "at-least", value_name = "TIME", conflicts_with = "shared")]
        #[arg(default_value = "0", value_parser = parse_duration)]
        min_hold: Duration,
        /// Action to take when the lock is lost
        #[arg(long, value_enum, default_value_t = OnLost::Term)]
        on_lost: OnLost,
        /// Processes that receive SIGHUP, SIGINT, SIGQUIT and SIGTERM from this one
        #[arg(long, value_enum, default_value_t = ForwardTo::All)]
        forward_to: ForwardTo,
        /// Exit status to use if other clients hold the lock throughout --wait
        #[arg(long, short = 'E', value_name = "STATUS")]
        conflict_exit_code: Option<u8>,
        /// Command to run, with its arguments
        #[arg(last = true, required = true, value_name = "CMD")]
        command: Vec<OsString>,
    },
    /// List held locks with their holders, hold times and waiter counts
    ///
    /// A lock that is held throughout the listing appears exactly once. Locks acquired or released
    /// meanwhile may be omitted. A holder is shown as an ID derived from its session, with its
    /// note. With --json, each line is a JSON object.
    #[command(
        after_help = "Examples:\n  tercet lock ls --prefix jobs/\n  tercet lock ls --waiters\n  \
        tercet lock ls --json | jq -r 'select(.waiters > 10) | .lock'"
    )]
    Ls {
        /// List only locks whose names start with this prefix
        #[arg(long)]
        prefix: Option<OsString>,
        /// List only locks in this namespace (the part of a name before the first /)
        #[arg(long, conflicts_with = "prefix")]
        namespace: Option<OsString>,
        /// List only locks that have waiters
        #[arg(long)]
        waiters: bool,
    },
    /// Show a lock's holders and waiters
    ///
    /// The output lists the first 64 holders and the first 64 waiters, with the total counts. For a
    /// semaphore it includes the permits. The exit status is 3 if the lock is free.
    #[command(after_help = "Examples:\n  tercet lock show jobs/nightly\n  \
        tercet lock show jobs/nightly --json | jq .held[0].fence")]
    Show {
        /// Lock name
        name: OsString,
    },
    /// Show a lock's recent history of grants and waits
    ///
    /// The output lists up to 32 completed grants and waits, newest first, with their duration and
    /// outcome. The history is kept in memory on the shard's leader, and the output states how far
    /// back it reaches. With --revoked or --deadlocks, the command shows events for all locks
    /// instead.
    #[command(after_help = "Examples:\n  tercet lock history jobs/nightly\n  \
        tercet lock history --revoked\n  tercet lock history --deadlocks")]
    History(History),
    /// Show the busiest locks, with their grant rates and wait times
    ///
    /// The figures are computed from the recent history that each shard's leader keeps in memory.
    #[command(after_help = "Example:\n  tercet lock top --count 5")]
    Top {
        /// Maximum number of locks to show
        #[arg(long, default_value_t = 20, value_name = "N")]
        count: usize,
    },
    /// Revoke a lock from its holders
    ///
    /// The lock passes to the next waiter. The former holder keeps running until it notices; its
    /// next release or write under the lock is refused with the given reason. A command under
    /// `tercet lock run` is handled according to its --on-lost. For any other holder, make sure
    /// that it has stopped or that the protected resource rejects stale fencing tokens.
    ///
    /// A shared lock is revoked from its first 64 holders. A lock that is unavailable because of
    /// --min-hold is reopened. The exit status is 3 if nothing was revoked or reopened.
    #[command(
        after_help = "Examples:\n  tercet lock revoke jobs/nightly --reason 'web-3 is gone'\n  \
        tercet lock revoke jobs/nightly --reason 'web-3 is gone' --fence 1042"
    )]
    Revoke(Revoke),
    /// Explain why a lock is unavailable by following its chain of holders
    ///
    /// If a holder is waiting for another lock, that lock is explained too, across all shards. The
    /// chain ends at a holder that is not waiting, or in a deadlock cycle. The exit status is 3 if
    /// the lock is free.
    #[command(after_help = "Example:\n  tercet lock why jobs/nightly")]
    Why {
        /// Lock name
        name: OsString,
    },
    /// Show the wait-for graph of all locks
    #[command(after_help = "Examples:\n  tercet lock graph\n  \
        tercet lock graph --svg > waits.svg\n  tercet lock graph --dot | dot -Tpdf > waits.pdf")]
    Graph {
        /// Print the graph in Graphviz DOT format
        #[arg(long, conflicts_with = "json")]
        dot: bool,
        /// Print the graph as an SVG image
        #[arg(long, conflicts_with_all = ["json", "dot"])]
        svg: bool,
    },
    // These two old names are separate commands, not clap aliases. The compatibility checks in
    // `harness/compat` find commands and their usage lines through the command list in `--help`, so
    // each name needs its own entry there.
    /// Alias of `history`
    Journal(History),
    /// Alias of `revoke`
    Break(Revoke),
    /// The supervisor that runs the command of `tercet lock run` and `tercet queue work`
    #[command(hide = true, alias = "keep")]
    Supervise {
        #[arg(long)]
        process: u32,
        #[arg(long)]
        orders: i32,
        #[arg(long)]
        report: i32,
        #[arg(long)]
        grace_ms: u64,
        #[arg(long)]
        linger_ms: Option<u64>,
        #[arg(long, value_enum)]
        on_lost: OnLost,
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
}

#[derive(Group, Debug)]
pub struct History {
    /// Lock name
    #[arg(required_unless_present_any = ["revoked", "deadlocks"])]
    pub name: Option<OsString>,
    /// List recently revoked locks, with the holder, the revoking client and the reason
    #[arg(long, alias = "taken", conflicts_with = "name")]
    pub revoked: bool,
    /// List recently resolved deadlocks, with their cycles
    #[arg(long, conflicts_with_all = ["name", "revoked"])]
    pub deadlocks: bool,
}

#[derive(Group, Debug)]
pub struct Revoke {
    /// Lock name
    pub name: OsString,
    /// Reason reported to the holder, 1 to 128 bytes
    #[arg(long, value_name = "TEXT")]
    pub reason: String,
    /// Revoke only the grant with this fencing token, as shown by `tercet lock show`
    #[arg(long, value_name = "N")]
    pub fence: Option<u64>,
}

/// Action taken on a command when its lock is lost.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnLost {
    /// Send SIGTERM, then SIGKILL after --grace, both before the lock can expire
    Term,
    /// Send SIGKILL just before the lock can expire
    Kill,
    /// Let the command continue and print a warning; safe only if every protected resource checks
    /// the fencing token
    Warn,
}

/// The processes to which `lock run` forwards a termination signal.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum ForwardTo {
    /// The command and its descendants
    All,
    /// Only the command, for a program that stops its own children
    Command,
}

#[derive(Subcommand, Debug)]
pub enum Cluster {
    /// Show each node's replicas, and each shard's leader and members
    ///
    /// A shard is healthy (`settled` in JSON) when it has a leader, its voters match the intended
    /// placement, and the leader can reach all of them. The `group` column is the shard's Raft
    /// group number, which `transfer-leader` takes.
    ///
    /// The exit status is 4 if any shard has no leader or cannot store writes; 8 if replicas are
    /// missing or unreachable, or a voter is sick; otherwise 0.
    #[command(after_help = "Examples:\n  tercet cluster status\n  \
        tercet cluster status --json | jq '.groups[] | select(.settled | not)'")]
    Status,
    /// Show the shard, the leader and the replicas of a lock, a queue or a cache key
    ///
    /// The name need not be in use. A topic's other partitions are in other shards.
    #[command(after_help = "Examples:\n  tercet cluster locate reports/latest\n  \
        tercet cluster locate 'mail/{order-7}' --json | jq -r .leader_address")]
    Locate {
        /// Name of the lock, queue or key
        name: OsString,
    },
    /// Show the replicas that are still to move, and recommend the next steps
    ///
    /// The steps are to add memory or nodes, to split shards, to restart nodes with more cores, and
    /// to use zones. The command changes nothing.
    #[command(after_help = "Examples:\n  tercet cluster plan\n  \
        tercet cluster plan --json | jq -r '.next[].step'")]
    Plan,
    Split(growth::Split),
    RespLayout(growth::RespLayout),
    /// Read and change the cluster's settings while it serves
    #[command(subcommand)]
    Config(growth::Config),
    Limit(growth::Limit),
    /// Add a node and wait until replicas have moved to it
    ///
    /// Start the node first, with an unused node ID, an empty data directory, and --peers listing
    /// itself and existing nodes, so that it does not bootstrap a new cluster. Below feature level
    /// 17 it must run as many engines as the other nodes, and adopts their count unless --engines
    /// is set. The command warns if the cluster has too few shards to give the node any.
    ///
    /// Adding a node that was drained but not yet removed returns it to service. No change is made
    /// unless every responding node can reach the new node at HOST:PORT.
    #[command(after_help = "Examples:\n  tercet cluster add-node 10.0.0.4:7400\n  \
        tercet cluster add-node 10.0.0.4:7400 --no-wait && tercet cluster status")]
    AddNode {
        /// Address of the new node, reachable by all nodes and clients
        #[arg(value_name = "HOST:PORT", value_parser = address)]
        address: String,
        /// Return once the node is registered, without waiting for replicas to move
        #[arg(long)]
        no_wait: bool,
        /// Maximum time to wait for replicas to move
        #[arg(long, default_value = "10m", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Change a node's address and wait until the cluster reaches it there
    ///
    /// First start the node at the new address with its existing data directory. Other nodes and
    /// clients learn the address automatically. No change is made unless every responding node can
    /// reach it at HOST:PORT.
    #[command(after_help = "Example:\n  tercet cluster move-node 2 10.0.1.2:7400")]
    MoveNode {
        /// Node ID
        #[arg(value_name = "ID")]
        node: u32,
        /// New address of the node
        #[arg(value_name = "HOST:PORT", value_parser = address)]
        address: String,
        /// Maximum time to wait until the leaders of the node's shards can reach the node
        #[arg(long, default_value = "2m", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Move all replicas off a node, then remove it from the cluster
    ///
    /// The node may be up or down. If it is up, leave it running until this command finishes. If
    /// the command is interrupted, run it again. To return a drained node to service, use `tercet
    /// cluster add-node`.
    #[command(after_help = "Examples:\n  tercet cluster remove-node 3\n  \
        tercet cluster remove-node 3 4 --timeout 1h")]
    RemoveNode {
        /// Node ID. Name several to remove them together, such as the nodes of a lost zone
        #[arg(value_name = "ID", required = true)]
        nodes: Vec<u32>,
        /// Show what the removal would cost the other nodes, and change nothing
        #[arg(long)]
        dry_run: bool,
        /// Remove the nodes even if the others lack memory or disk space for their replicas
        #[arg(long)]
        force: bool,
        /// Start draining the node and return; repeat the command without this flag to remove it
        #[arg(long)]
        no_wait: bool,
        /// Maximum time to wait for replicas to move
        #[arg(long, default_value = "10m", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Replace a node with a new node, or rebuild a node that lost its data directory
    ///
    /// If the node at HOST:PORT has the same ID, it rejoins with an empty data directory and its
    /// replicas are rebuilt from the other nodes. If it has a different ID, it is added and the old
    /// node is then removed.
    #[command(after_help = "Examples:\n  \
        tercet cluster replace-node 2 10.0.0.2:7400   # node 2 lost its disk\n  \
        tercet cluster replace-node 2 10.0.0.4:7400   # a new node replaces node 2")]
    ReplaceNode {
        /// ID of the node to replace
        #[arg(value_name = "ID")]
        node: u32,
        /// Address of the replacement node
        #[arg(value_name = "HOST:PORT", value_parser = address)]
        address: String,
        /// Maximum time to wait for each phase: adding the new node, and draining the old one
        #[arg(long, default_value = "10m", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Back up a running cluster to a file
    ///
    /// The backup contains every write acknowledged before it started. Each shard is captured at a
    /// single point in time, which differs between shards. An existing file is replaced only when
    /// the backup is complete. Use `tercetd restore` to create a new cluster from it.
    ///
    /// With --keep, PATH is a directory and each backup gets a timestamped name. Older backups of
    /// the same cluster are deleted once the new one is complete.
    ///
    /// With --encrypt-to, the backup is an age file, and no plain text is written to disk.
    #[command(after_help = "Examples:\n  tercet cluster backup /backups/tercet-$(date +%F)\n  \
        tercet cluster backup --verify /backups/tercet-2026-01-31\n  \
        tercet cluster backup /backups --keep 24 --every 1h")]
    Backup {
        /// Output file or pipe, or - for standard output; with --keep, a directory
        #[arg(value_name = "PATH")]
        path: PathBuf,
        /// Verify the backup at PATH (- for standard input) instead of taking one; needs no cluster
        #[arg(long, conflicts_with = "keep")]
        verify: bool,
        /// Encrypt the backup to this age public key (age1...); may be repeated
        #[arg(long, value_name = "RECIPIENT", conflicts_with = "verify")]
        encrypt_to: Vec<String>,
        /// File with the age secret key that decrypts the backup for --verify; may be repeated
        #[arg(long, value_name = "FILE", requires = "verify", conflicts_with_all = ["keep", "encrypt_to"])]
        identity: Vec<PathBuf>,
        /// Keep the newest N backups of this cluster in the directory PATH
        #[arg(long, value_name = "N")]
        keep: Option<NonZeroUsize>,
        /// Take a backup at this interval, from 1s to 366d, until interrupted
        #[arg(long, requires = "keep", value_parser = period)]
        every: Option<Duration>,
        /// Abort the backup if a shard sends no data for this long
        #[arg(long, default_value = "2m", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Transfer a shard's leadership to another replica
    ///
    /// GROUP is a Raft group number, as shown by `tercet cluster status` and /status: group 0 is
    /// the meta shard, and shard S is group S + 1. The node leads while it is healthy, until
    /// `auto` in place of NODE hands the shard back to the cluster's own choice.
    #[command(after_help = "Examples:\n  \
        tercet cluster transfer-leader 1 2      # make node 2 lead shard 0\n  \
        tercet cluster transfer-leader 1 auto   # hand shard 0 back")]
    TransferLeader {
        /// Raft group number: 0 for the meta shard, S + 1 for shard S
        group: u32,
        /// ID of the new leader, which must be a voter of the shard, or `auto`
        #[arg(value_parser = leader)]
        node: Leader,
    },
    /// Keep leadership off a node, and wait until it has moved
    ///
    /// The node keeps its replicas and its votes. It leads only a shard that no other voter can
    /// lead. The cordon lasts through restarts, until `uncordon`.
    #[command(after_help = "Example:\n  tercet cluster cordon 3")]
    Cordon {
        /// ID of the node
        node: u32,
        /// Maximum time to wait for the leaders to move
        #[arg(long, default_value = "30s", value_parser = parse_duration)]
        timeout: Duration,
    },
    /// Let a cordoned node lead again
    #[command(after_help = "Example:\n  tercet cluster uncordon 3")]
    Uncordon {
        /// ID of the node
        node: u32,
    },
    /// Tell whether every shard would keep a working majority without these nodes
    ///
    /// A voter works if it answers, is healthy, keeps up with its leader, and hears the others. The
    /// exit status is 0 if the nodes can stop, and 1 if they cannot.
    #[command(after_help = "Example:\n  until tercet cluster can-stop 3; do sleep 1; done")]
    CanStop {
        /// IDs of the nodes that would stop together
        #[arg(value_name = "NODE", required = true)]
        nodes: Vec<u32>,
    },
}

/// The leader that an operator asks for.
#[derive(Clone, Copy, Debug)]
pub enum Leader {
    /// The node with this ID.
    Node(u32),
    /// The node that the cluster chooses.
    Auto,
}

fn leader(text: &str) -> Result<Leader, String> {
    if text.eq_ignore_ascii_case("auto") {
        return Ok(Leader::Auto);
    }
    text.parse().map(Leader::Node).map_err(|_| String::from("expected a node's ID, or `auto`"))
}

/// A session's id, given as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug)]
pub struct Session(pub [u8; 16]);

fn session(text: &str) -> Result<Session, String> {
    let wrong = || String::from("expected the 32 hexadecimal digits printed by `lock acquire`");
    if text.len() != 32 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(wrong());
    }
    let id = u128::from_str_radix(text, 16).map_err(|_| wrong())?;
    Ok(Session(id.to_be_bytes()))
}

fn address(text: &str) -> Result<String, String> {
    wire::text::address(text, wire::text::PORT)
}

/// The maximum time between SIGTERM and SIGKILL for a command that runs under a lock with this TTL.
pub fn grace_max(ttl: Duration) -> Duration {
    ttl / 3
}

/// Parses a repeat interval, from 1 second to 366 days.
fn period(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(366 * 86_400);
    let period = Some(parse_duration(text)?).filter(|period| allowed.contains(period));
    period.ok_or_else(|| format!("{text:?} is not between 1s and 366d"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn the_command_line_is_well_formed() {
        Args::command().debug_assert();
    }

    #[test]
    fn an_old_name_parses_to_the_same_as_its_standard_name() {
        let parse = |line: String| {
            let args = Args::try_parse_from(format!("tercet {line}").split(' '));
            let command = args.unwrap_or_else(|error| panic!("{line}: {error}")).command;
            let command = match command {
                Command::Lock(Lock::Journal(it)) => Command::Lock(Lock::History(it)),
                Command::Lock(Lock::Break(it)) => Command::Lock(Lock::Revoke(it)),
                other => other,
            };
            format!("{command:?}")
        };
        for (line, old, standard) in [
            ("lock _ l", "journal", "history"),
            ("lock history _", "--taken", "--revoked"),
            ("lock _ l --reason r --fence 7", "break", "revoke"),
            ("lock run l _ 1h -- true", "--at-least", "--min-hold"),
            ("cache get k _ 7", "--at-least", "--min-version"),
            ("cache check _ 7", "--agents", "--near-caches"),
            ("cache namespace set n --sharing _", "uncopied", "none"),
            ("queue create q --on-failure _", "bury", "dead-letter"),
            ("queue configure q _ 7", "--group-flights", "--group-in-flight-max"),
            ("queue peek q _", "--side=kept", "--sub-queue=retained"),
            ("queue purge q _", "--side=dead", "--sub-queue=dead-letter"),
            ("queue quota n _ false", "--creates", "--auto-create"),
            ("top _ 7", "--names", "--rows"),
        ] {
            assert_eq!(parse(line.replace('_', old)), parse(line.replace('_', standard)));
        }
    }

    #[test]
    fn durations_have_a_unit_or_are_seconds() {
        assert_eq!(parse_duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(parse_duration("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(parse_duration("2h"), Ok(Duration::from_secs(7200)));
        for wrong in ["", "s", "-1s", "1h30", "1w", "1e9d", "nan"] {
            assert!(parse_duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn an_address_has_a_host_and_gets_a_port() {
        assert_eq!(address("a:1"), Ok(String::from("a:1")));
        assert_eq!(address("[::1]:7400"), Ok(String::from("[::1]:7400")));
        assert_eq!(address("a"), Ok(String::from("a:7400")));
        for wrong in ["", "http://a:1", "a:", ":1", "a:0", "a:65536"] {
            assert!(address(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_session_is_read_as_it_is_written() {
        let id = session("000102030405060708090a0b0c0d0e0f").unwrap();
        assert_eq!(id.0, [0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13, 14, 15]);
        assert!(session("+00102030405060708090a0b0c0d0e0f").is_err());
        assert!(session("00").is_err());
    }
}
