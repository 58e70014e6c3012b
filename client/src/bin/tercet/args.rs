//! What can be said on the command line.

mod cache;
mod environment;
pub mod queue;
mod top;
pub mod topic;

pub use cache::{Cache, EVICTIONS, Namespace, PolicyChange, Rounds, SHARINGS};
pub use top::Top;

use clap::{Args as Group, Parser, Subcommand, ValueEnum};
use client::words::duration;
use client::{Client, Config};
use std::ffi::OsString;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

const EXIT: &str = "\
Exit status:
  0    done
  1    refused or failed; nothing was done
  2    the command line is wrong
  3    not there, empty, held by somebody else, or of another version
  4    the cluster can't be reached or has no leader; nothing was done
  5    it is not known whether it was done: look before you do it again
  6    `cluster`: it is under way, but not finished in the time given: run it again to go on
  7    what came of it could not be printed (a closed pipe, a full disk): what was to be changed is changed; a lock
       or a message that was taken went back
  8    `status`, `cluster status`: all groups serve, but replicas are missing or are not heard
  9    `cache check`: something stale was read
  124  `lock run`: the lock was lost or about to be, and the command was stopped
  126  `lock run`: the command can't be run (127: not found)
`lock run` otherwise ends with the status of its command, 128 + N if signal N ended it.

Durations: 250ms, 1.5s, 5m, 1h30m, 7d; without a unit, seconds.
Sizes: 4096, 64KiB, 512Mi, 1.5GiB, or 1GB for 10^9 bytes.
An empty environment variable counts as unset.";

/// Locks, queues and a cache, from the shell.
#[derive(Parser, Debug)]
#[command(name = "tercet", version, after_long_help = EXIT, propagate_version = true)]
#[command(arg_required_else_help = true, max_term_width = 100)]
pub struct Args {
    #[command(flatten)]
    pub common: Common,
    #[command(subcommand)]
    pub command: Command,
    /// Notices about arguments that are not used as given.
    #[arg(skip)]
    pub warnings: Vec<String>,
}

/// What every command takes.
#[derive(Group, Debug)]
pub struct Common {
    /// Some of the cluster's nodes, separated by commas or white space; the default port is 7400
    #[arg(long, short, global = true, env = "TERCET_SERVERS", value_parser = servers)]
    #[arg(default_value = "127.0.0.1:7400", value_name = "HOST:PORT")]
    pub servers: Vec<String>,
    /// Give results and errors as JSON
    #[arg(long, global = true)]
    pub json: bool,
    /// How long a call may take, apart from the time that it is told to wait
    #[arg(long, global = true, env = "TERCET_DEADLINE", default_value = "5s", value_parser = duration)]
    pub deadline: Duration,
}

impl Common {
    /// The set-up of a client whose session lives for `ttl`.
    pub fn config(&self, ttl: Duration) -> Config {
        Config::new(self.servers.clone()).deadline(self.deadline).session_ttl(ttl).name("tercet")
    }

    /// A client with an ordinary session.
    pub fn connect(&self) -> Result<Client, client::Error> {
        self.config(Duration::from_secs(10)).connect()
    }
}

#[derive(Subcommand, Debug)]
pub enum Command {
    /// Show the nodes, which of them answer, and who leads which shards
    Status(Status),
    Top(Top),
    /// Acquire and release locks, or run a command under one
    #[command(subcommand)]
    Lock(Lock),
    /// Push, pop and work on messages; make, see and steer topics
    #[command(subcommand)]
    Queue(Box<queue::Queue>),
    /// Read and write the cache
    #[command(subcommand)]
    Cache(Cache),
    /// Add, remove and replace nodes, move leaders, take backups, and show who keeps what
    ///
    /// Replicas move by themselves, one at a time, while the cluster serves. These commands say what is
    /// wanted and watch until it is so; one that was interrupted is simply run again.
    #[command(subcommand)]
    Cluster(Cluster),
    /// Print what completes this tool's commands in a shell
    #[command(after_help = "Example:\n  source <(tercet completions bash)")]
    Completions {
        /// The shell
        shell: clap_complete::Shell,
    },
    /// Write a manual page for each command
    #[command(after_help = "Example:\n  tercet man ~/.local/share/man/man1 && man tercet-lock-run")]
    Man {
        /// Where to; made if it is not there
        dir: PathBuf,
    },
}

/// Show the nodes, which of them answer, and who leads which shards
///
/// A group counts as led only if its leader says that it serves: it has committed in its term, and a majority
/// followed it just now. The exit status is 4 if a group is not led, the cluster's own among them; 8 if all are
/// led, and some lack replicas; else 0. `between nodes` is how long a word from the other nodes takes to a node and
/// back, by the farthest of them; `from here` is the tool's own way.
#[derive(Group, Debug)]
#[command(after_help = "Examples:\n  tercet status\n  tercet status --json | jq '.nodes[].up'\n  \
    tercet status --watch\n  \
    tercet status --http http://127.0.0.1:7500")]
pub struct Status {
    /// List every shard on a line of its own
    #[arg(long)]
    pub shards: bool,
    /// Go on and tell what changes, a line for each change, until interrupted: nodes that come and go, and who leads
    /// and keeps each shard
    ///
    /// One node tells, as it knows it; if it falls silent another one is asked. With --json each line is a document.
    /// The exit status is 4 if no node answers at first; later it waits until one does.
    #[arg(long, conflicts_with_all = ["http", "shards"])]
    pub watch: bool,
    /// Show what this node says of itself at /status instead: its HTTP address
    #[arg(long, value_name = "URL")]
    pub http: Option<String>,
}

#[derive(Subcommand, Debug)]
pub enum Lock {
    /// Acquire a lock that outlives this process, for a given time
    ///
    /// The lock is held by a session of its own until it is released with `tercet lock release` or
    /// until the time to live has passed, whatever happens to this process. Prints the session and
    /// the fence that the release needs.
    #[command(after_help = "Examples:\n  tercet lock acquire deploy --ttl 5m --wait 30s\n  \
        tercet lock acquire deploy --json | jq -r .session\n\n\
        To hold a lock for as long as a command runs, use `tercet lock run`: it keeps the lock alive.")]
    Acquire {
        /// The lock's name
        name: OsString,
        /// How long to hold it, 1s to 10m
        #[arg(long, default_value = "60s", value_parser = duration)]
        ttl: Duration,
        /// How long to wait for it, at most 10m; without it, try once
        #[arg(long, default_value = "0", value_parser = duration)]
        wait: Duration,
        /// Hold it beside others that hold it shared
        #[arg(long)]
        shared: bool,
    },
    /// Release a lock that `tercet lock acquire` acquired
    #[command(after_help = "Example:\n  tercet lock release deploy \
        --session 5f0c7b6c8d9e4a1f8b2d3c4e5f607182 --fence 42")]
    Release {
        /// The lock's name
        name: OsString,
        /// The session that holds it, as `acquire` printed it
        #[arg(long, value_parser = session)]
        session: Session,
        /// The fence of the grant, as `acquire` printed it
        #[arg(long)]
        fence: u64,
    },
    /// Run a command while holding a lock
    ///
    /// The command sees TERCET_LOCK_NAME and TERCET_LOCK_FENCE; give the fence to what the lock
    /// protects. A signal that a process sends to this one is passed on: one that ends processes to the command and
    /// all that it began, any other to the command. Ctrl-C reaches it by the terminal.
    ///
    /// Nothing of the command runs when the lock can be granted to others. If no node confirms the lock, or this process
    /// is stopped or killed, the command and all that it began gets SIGTERM the grace time before the time to
    /// live is over, and SIGKILL when it is; the exit status is 124. It is ended at once, with its grace time, when somebody
    /// takes the lock away: others may have it by then. Processes that outlive the command, such as
    /// that of >(...), may finish under the lock within --linger. Then they are ended in the same way, with a warning. (What
    /// another service runs for it, such as a container or a cron job, is out of sight.)
    ///
    /// With --json a document on the standard error says how it went: lock, fence, exit, the command's status or
    /// signal, lost, why, and leftovers_ended.
    #[command(after_help = "Examples:\n  tercet lock run nightly -- ./backup.sh\n  \
        tercet lock run reports --shared --wait 1m -- sh -c 'echo fence $TERCET_LOCK_FENCE'\n  \
        tercet lock run converters --permits 4 -- ./convert.sh\n  \
        tercet lock run cleanup --at-least 1h --wait 0 -E 75 -- ./cleanup.sh   # once an hour")]
    Run {
        /// The lock's name
        name: OsString,
        /// How long to wait for the lock, at most 10m
        #[arg(long, default_value = "10m", value_parser = duration)]
        wait: Duration,
        /// Hold it beside others that hold it shared
        #[arg(long)]
        shared: bool,
        /// How long the lock outlives this process if it dies, 1s to 10m
        #[arg(long, default_value = "10s", value_parser = duration)]
        ttl: Duration,
        /// How long the command may take to end before it is killed, at most a third of the time to live
        #[arg(long, default_value = "5s", value_parser = duration)]
        grace: Duration,
        /// How long processes that outlive the command may take to finish; the lock stays held meanwhile
        #[arg(long, default_value = "10s", value_parser = duration)]
        linger: Duration,
        /// A note on this holder, which `tercet lock show` shows to everybody; by default the command's file name
        #[arg(long, value_name = "TEXT")]
        note: Option<String>,
        /// Let so many run at a time: the name is that of a semaphore with as many permits
        #[arg(long, value_name = "N", conflicts_with_all = ["shared", "at_least"])]
        #[arg(value_parser = clap::value_parser!(u32).range(1..))]
        permits: Option<u32>,
        /// Keep others out for so long at least, at most 30d, even if the command ends earlier: it runs once in a period
        #[arg(long, default_value = "0", value_parser = duration, conflicts_with = "shared")]
        at_least: Duration,
        /// What becomes of the command when the lock is lost
        #[arg(long, value_enum, default_value_t = OnLost::Term)]
        on_lost: OnLost,
        /// The exit status if others have the lock for as long as it was waited for
        #[arg(long, short = 'E', value_name = "STATUS")]
        conflict_exit_code: Option<u8>,
        /// The command and its arguments
        #[arg(last = true, required = true, value_name = "CMD")]
        command: Vec<OsString>,
    },
    /// List the locks that are held: since when, by whom, and how many wait
    ///
    /// A lock that is held as long as the list takes stands in it once. What comes or goes meanwhile may be missing. With --json
    /// each line is a document. Whoever holds a lock is shown as a number that stands for its session, and with what it said
    /// of itself.
    #[command(
        after_help = "Examples:\n  tercet lock ls --prefix jobs/\n  tercet lock ls --waiters\n  \
        tercet lock ls --json | jq -r 'select(.waiters > 10) | .lock'"
    )]
    Ls {
        /// Only locks whose names begin so
        #[arg(long)]
        prefix: Option<OsString>,
        /// Only locks of this namespace: what stands before a name's first /
        #[arg(long, conflicts_with = "prefix")]
        namespace: Option<OsString>,
        /// Only locks that somebody waits for
        #[arg(long)]
        waiters: bool,
    },
    /// Show who holds a lock and who waits for it
    ///
    /// It shows the first 64 of those who hold it and of those who wait, and says how many there are. A semaphore shows its
    /// permits. The exit status is 3 if the lock is free.
    #[command(after_help = "Examples:\n  tercet lock show jobs/nightly\n  \
        tercet lock show jobs/nightly --json | jq .held[0].fence")]
    Show {
        /// The lock's name
        name: OsString,
    },
    /// Show what happened to a lock lately: who held it or waited for it, how long, and how that ended
    ///
    /// It shows the last 32 grants and waits that are over, the last one first, or fewer: the node that leads the lock's shard
    /// keeps them in memory. It says how far back that goes. Without a name it shows what happened to all locks: those that were
    /// taken away by force, or the deadlocks.
    #[command(after_help = "Examples:\n  tercet lock journal jobs/nightly\n  \
        tercet lock journal --taken\n  tercet lock journal --deadlocks")]
    Journal {
        /// The lock's name
        #[arg(required_unless_present_any = ["taken", "deadlocks"])]
        name: Option<OsString>,
        /// The locks that were taken away by force: by whom, from whom, and why
        #[arg(long, conflicts_with = "name")]
        taken: bool,
        /// The deadlocks that were broken: who waited for whom
        #[arg(long, conflicts_with_all = ["name", "taken"])]
        deadlocks: bool,
    },
    /// Show the busiest locks: grants a second, and how long they are waited for
    ///
    /// That is counted from the last grants and waits that are over, as far as the nodes that lead remember them.
    #[command(after_help = "Example:\n  tercet lock top --count 5")]
    Top {
        /// How many locks
        #[arg(long, default_value_t = 20, value_name = "N")]
        count: usize,
    },
    /// Take a lock away from whoever holds it
    ///
    /// Who is next in line gets it. The holder goes on until it notices: its next release or write under the lock is refused with
    /// the reason. What runs under `tercet lock run` ends, as its --on-lost says. Of any other make sure that the holder is gone, or that what the lock
    /// protects refuses old fences. Of those who share a lock the first 64 lose it. A lock that --at-least keeps closed is
    /// reopened. The exit status is 3 if it was neither held nor closed.
    #[command(
        after_help = "Examples:\n  tercet lock break jobs/nightly --reason 'web-3 is gone'\n  \
        tercet lock break jobs/nightly --reason 'web-3 is gone' --fence 1042"
    )]
    Break {
        /// The lock's name
        name: OsString,
        /// Why: its holder is told so, in up to 128 bytes
        #[arg(long, value_name = "TEXT")]
        reason: String,
        /// Only if it is held under this fence, as `tercet lock show` says
        #[arg(long, value_name = "N")]
        fence: Option<u64>,
    },
    /// Explain why a lock is not free: who holds it, and what its holder waits for
    ///
    /// If a holder waits for another lock, that one is explained, too, and so on over all shards, until somebody waits for
    /// nothing or the way comes back: then they wait for each other. The exit status is 3 if the lock is free.
    #[command(after_help = "Example:\n  tercet lock why jobs/nightly")]
    Why {
        /// The lock's name
        name: OsString,
    },
    /// Show who waits for whom, over all locks
    #[command(after_help = "Examples:\n  tercet lock graph\n  \
        tercet lock graph --svg > waits.svg\n  tercet lock graph --dot | dot -Tpdf > waits.pdf")]
    Graph {
        /// As a graph for Graphviz
        #[arg(long, conflicts_with = "json")]
        dot: bool,
        /// As a picture
        #[arg(long, conflicts_with_all = ["json", "dot"])]
        svg: bool,
    },
    /// The supervisor that runs the command of `tercet lock run` and `tercet queue work`
    #[command(hide = true)]
    Keep {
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

/// What becomes of a command whose lock is lost.
#[derive(ValueEnum, Clone, Copy, PartialEq, Eq, Debug)]
pub enum OnLost {
    /// It gets SIGTERM the grace time before, and SIGKILL when the lock may be granted to others
    Term,
    /// It gets SIGKILL right before the lock may be granted to others
    Kill,
    /// It goes on, and a warning says so: for what gives its fence to all that the lock protects
    Warn,
}

#[derive(Subcommand, Debug)]
pub enum Cluster {
    /// Show the nodes with what they keep, and each group with its leader and its members
    ///
    /// A group is settled when it is led, and exactly those vote who should, and their leader hears all of them. The
    /// exit status is as that of `tercet status`: 4 if a group is not led, 8 if replicas are missing, else 0.
    #[command(after_help = "Examples:\n  tercet cluster status\n  \
        tercet cluster status --json | jq '.groups[] | select(.settled | not)'")]
    Status,
    /// Add a node, and wait until replicas have moved to it
    ///
    /// Start the node first: with an id that no node of the cluster has, an empty data directory, as many
    /// engines as the others, and --peers that name nodes of the cluster and itself, so that it founds none
    /// of its own. A node that was drained and not yet removed is taken back. Nothing is done unless each node
    /// that answers meets the new one at HOST:PORT.
    #[command(after_help = "Examples:\n  tercet cluster add-node 10.0.0.4:7400\n  \
        tercet cluster add-node 10.0.0.4:7400 --no-wait && tercet cluster status")]
    AddNode {
        /// Where the node is: the cluster's nodes and all clients must reach it there
        #[arg(value_name = "HOST:PORT", value_parser = address)]
        address: String,
        /// Return as soon as the cluster knows the node
        #[arg(long)]
        no_wait: bool,
        /// How long to wait for the replicas to move
        #[arg(long, default_value = "10m", value_parser = duration)]
        timeout: Duration,
    },
    /// Tell the cluster that a node has another address, and wait until it is heard there
    ///
    /// Start the node there first, with its data directory. Nodes and clients follow. Nothing is done unless each
    /// node that answers meets it at HOST:PORT.
    #[command(after_help = "Example:\n  tercet cluster move-node 2 10.0.1.2:7400")]
    MoveNode {
        /// The node's id
        #[arg(value_name = "ID")]
        node: u32,
        /// Where it is now
        #[arg(value_name = "HOST:PORT", value_parser = address)]
        address: String,
        /// How long to wait for its groups to hear it
        #[arg(long, default_value = "2m", value_parser = duration)]
        timeout: Duration,
    },
    /// Move all replicas off a node, then remove it
    ///
    /// The node may be running or dead. If it runs, leave it running until this has finished. If it is
    /// interrupted, run it again; to take a drained node back, use `tercet cluster add-node`.
    #[command(after_help = "Examples:\n  tercet cluster remove-node 3\n  \
        tercet cluster remove-node 3 --timeout 1h")]
    RemoveNode {
        /// The node's id
        #[arg(value_name = "ID")]
        node: u32,
        /// Only drain it; run the command again, without this, to remove it
        #[arg(long)]
        no_wait: bool,
        /// How long to wait for the replicas to move
        #[arg(long, default_value = "10m", value_parser = duration)]
        timeout: Duration,
    },
    /// Replace a node, by another one or by itself with a new data directory
    ///
    /// If the node at HOST:PORT says that it is node ID, its data directory was lost: it comes back empty, and
    /// every group gives it a new replica. If it has another id, it is added, and then node ID is removed.
    #[command(after_help = "Examples:\n  \
        tercet cluster replace-node 2 10.0.0.2:7400   # the disk of node 2 was lost\n  \
        tercet cluster replace-node 2 10.0.0.4:7400   # the machine was: node 4 comes for node 2")]
    ReplaceNode {
        /// The id of the node to replace
        #[arg(value_name = "ID")]
        node: u32,
        /// Where the node is that replaces it
        #[arg(value_name = "HOST:PORT", value_parser = address)]
        address: String,
        /// How long to wait for the replicas to move, to the new node and again off the old one
        #[arg(long, default_value = "10m", value_parser = duration)]
        timeout: Duration,
    },
    /// Back the cluster up into a file, while it serves
    ///
    /// All that was acknowledged before the backup began is in it, and each shard is as it was at one moment. A file is replaced
    /// only once the backup is whole. `tercetd restore` makes a new cluster of it.
    ///
    /// With --keep, PATH is a directory, and each backup gets a name of its own there. Older ones of the same cluster are
    /// removed once a new one is whole.
    #[command(after_help = "Examples:\n  tercet cluster backup /backups/tercet-$(date +%F)\n  \
        tercet cluster backup --verify /backups/tercet-2026-01-31\n  \
        tercet cluster backup /backups --keep 24 --every 1h")]
    Backup {
        /// The file or pipe to write, or - for the standard output; with --keep, the directory
        #[arg(value_name = "PATH")]
        path: PathBuf,
        /// Only check that PATH is a whole backup (- reads the standard input); no cluster is needed
        #[arg(long, conflicts_with = "keep")]
        verify: bool,
        /// Keep the newest N backups of this cluster in the directory PATH
        #[arg(long, value_name = "N")]
        keep: Option<NonZeroUsize>,
        /// Take one so often, until this is stopped
        #[arg(long, requires = "keep", value_parser = period)]
        every: Option<Duration>,
        /// How long one group may give nothing before the backup is given up
        #[arg(long, default_value = "2m", value_parser = duration)]
        timeout: Duration,
    },
    /// Have another of its replicas lead a group
    ///
    /// GROUP is a number as /status and `tercet cluster status` show it: group 0 is the cluster's own, shard 0
    /// is group 1, shard s is group s + 1. Leadership goes back after a while to the node where the placement
    /// prefers it, if that one is well.
    #[command(
        after_help = "Example:\n  tercet cluster transfer-leader 1 2   # node 2 is to lead shard 0"
    )]
    TransferLeader {
        /// The group: 0 is the cluster's own, shard s is group s + 1
        group: u32,
        /// The id of the node that is to lead: one of the group's voters
        node: u32,
    },
}

/// A session's id, given as 32 hexadecimal digits.
#[derive(Clone, Copy, Debug)]
pub struct Session(pub [u8; 16]);

fn session(text: &str) -> Result<Session, String> {
    let wrong = || String::from("a session is 32 hexadecimal digits, as `lock acquire` printed it");
    if text.len() != 32 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(wrong());
    }
    let id = u128::from_str_radix(text, 16).map_err(|_| wrong())?;
    Ok(Session(id.to_be_bytes()))
}

fn address(text: &str) -> Result<String, String> {
    wire::text::address(text, wire::text::PORT)
}

/// One `--servers`: a list, which [`Args::of_process`] splits at its commas.
fn servers(text: &str) -> Result<String, String> {
    let addresses = wire::text::addresses(text)?;
    match addresses.is_empty() {
        true => Err(String::from("the list is empty. Name at least one node as HOST:PORT")),
        false => Ok(addresses.join(",")),
    }
}

/// The longest grace time of a command under a lock with this time to live.
pub fn grace_max(ttl: Duration) -> Duration {
    ttl / 3
}

/// A duration after which something is done again.
fn period(text: &str) -> Result<Duration, String> {
    let allowed = Duration::from_secs(1)..=Duration::from_secs(366 * 86_400);
    let period = Some(duration(text)?).filter(|period| allowed.contains(period));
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
    fn durations_have_a_unit_or_are_seconds() {
        assert_eq!(duration("250ms"), Ok(Duration::from_millis(250)));
        assert_eq!(duration("1.5"), Ok(Duration::from_millis(1500)));
        assert_eq!(duration("2h"), Ok(Duration::from_secs(7200)));
        for wrong in ["", "s", "-1s", "1h30", "1w", "1e9d", "nan"] {
            assert!(duration(wrong).is_err(), "{wrong}");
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
