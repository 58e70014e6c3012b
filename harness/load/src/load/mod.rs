//! The load: one thread, one ring, all connections.
//!
//! # How it works
//!
//! Connection i speaks to the leader of shard i modulo the shards, and all its names live in that
//! shard. It is a client with a session of its own (where slots wait for each other's locks each slot is one, because a
//! session that asks for what it holds is granted it again). Each connection has `depth` slots
//! ([`slot`]), each with one request under way. `locks.rs` says which locks they take, `parcels.rs` which messages they send.
//!
//! To follow splits, names are divided by the number of shards that is planned ([`Access::shards_planned`]), into *lanes*. A connection has
//! one lane, so a split moves all of its names or none, and it takes its sessions and sequences along.
//!
//! - **Closed loop**: an answer begins the slot's next step. Latency counts from the send.
//! - **Open loop**: steps begin at a fixed rate, in the next free slot; when there is none, later.
//!   Latency counts from the intended time, so a stall is not hidden by what it kept from being sent.
//!
//! A load goes through phases: lines are written if it reads them, warm-up, measuring, winding down
//! until every slot holds nothing; then sessions are closed and queues drained ([`finish`]).
//! The checks run in all of them.
//!
//! With TLS, the router does the handshake, and the generator encrypts and decrypts the records (`ciphers.rs`).
//!
//! A connection that breaks, or whose node does not lead any more, is given to the [`router`]; when it
//! comes back all that was under way is sent again under the same sequences. Only what no retry
//! makes good is an error. A session whose guard ran out meanwhile is never opened again: a shard may
//! have ended it and forgotten what it answered, so another takes its place ([`Patience`]).
//!
//! A slot draws its next line one operation ahead, and has memory fetch meanwhile what is known of that line. What a
//! step needs lies in dense tables ([`keys`], the slots, the checks' rows).
//!
//! Near caches and watches live in the client library. Their scenarios have no slots: [`clients`] runs them, with threads of their own.
//! It also runs the basic scenarios through the library and over HTTP ([`Via`]).
//!
//! # Invariants
//!
//! - No allocation per request in the steady state; every buffer is used again.
//! - A sequence is taken once per step, however often the step is sent.
//! - An oracle hears of a request before it leaves and of an answer after it came.
//!
//! # Left out
//!
//! A second generator thread: one drives millions of requests a second, and the nodes need the CPUs.

pub mod bulk;
mod ciphers;
pub mod clients;
mod core;
mod drive;
mod finish;
pub mod flood;
pub mod keys;
pub mod lines;
mod locks;
pub mod names;
mod parcels;
pub mod record;
mod replies;
pub mod router;
pub mod slot;
pub mod wrk;
#[cfg(test)]
mod tests;

pub use lines::Lines;

use crate::checks::Violations;
use crate::cluster::ask::AskError;
use crate::cluster::{Credentials, Servers};
use crate::scenario::{CONTENDED_NAMES, PAYLOAD_BYTES, Scenario};
use clients::near::Hits;
use node::io::ring::RingError;
use record::Record;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// A session's id.
pub type SessionId = [u8; 16];

/// Connections times depth, at most.
pub const SLOTS_MAX: usize = 65_536;
/// Locks that everybody wants, at most.
pub const NAMES_MAX: usize = 1_024;
/// Requests under way on one connection, at most: a session's window.
pub const DEPTH_MAX: usize = wire::limits::WINDOW_REPLIES_MAX as usize;

/// What to load with.
#[derive(Clone, Debug)]
pub struct LoadConfig {
    /// What the slots do.
    pub scenario: Scenario,
    /// Connections.
    pub connections: usize,
    /// Requests under way on each.
    pub depth: usize,
    /// How long is measured.
    pub measure: Duration,
    /// How long before that the load runs unmeasured.
    pub warmup: Duration,
    /// Bytes of a payload or value, at least [`slot::MARKS_BYTES`].
    pub payload_bytes: usize,
    /// Keys of the cache scenarios.
    pub keys: usize,
    /// Locks that everybody wants, in the scenarios that have such.
    pub names: usize,
    /// Who owns a lock that a slot takes by itself.
    pub owners: Owners,
    /// Open loop at this many requests a second; none = closed loop.
    pub rate: Option<f64>,
    /// CPUs of the generator; empty = any.
    pub cpus: Vec<usize>,
    /// Where chance begins.
    pub seed: u64,
    /// How the clients bear what goes wrong.
    pub patience: Patience,
}

/// The cluster that a load runs on, and the interface that it uses.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    /// The client ports of some nodes.
    pub addresses: &'a [SocketAddr],
    /// The credentials that the cluster requires.
    pub credentials: &'a Credentials,
    /// The interface.
    pub via: Via,
    /// The prefix of all names. The scenarios of near caches and watches ignore it.
    pub prefix: &'a str,
    /// True if [`clients::library::write_keys`] has written the keys, so that the load need not write them first.
    pub has_keys: bool,
    /// The number of shards that splits may lead to during the load; 0 = there will be none. [`Via::Wire`] needs it in advance.
    pub shards_planned: u32,
}

/// An interface of the cluster.
#[derive(
    Clone,
    Copy,
    PartialEq,
    Eq,
    Default,
    Debug,
    clap::ValueEnum,
    serde::Deserialize,
    serde::Serialize,
)]
#[serde(rename_all = "lowercase")]
pub enum Via {
    /// The binary protocol, from the load generator.
    #[default]
    Wire,
    /// The Rust library. A connection is a thread, the depth is its number of futures, and all share one client.
    Library,
    /// HTTP, with a thread and a session for each connection.
    Http,
}

/// The owner of a lock that a slot takes by itself.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Owners {
    /// The slot's session. The library sends such requests only to a cluster below feature level 6.
    Sessions,
    /// A transaction that takes no other lock, so that deadlock detection ignores it. `Client::lock` sends such requests.
    #[default]
    Alone,
    /// A transaction that may take other locks, so that deadlock detection follows it. `Transaction::lock` sends such requests.
    Watched,
}

/// How a client bears silence.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// How long a session outlives its last sign of life, in milliseconds.
    pub session_ttl_ms: u32,
    /// Between two heartbeats of each session.
    pub heartbeat_every: Duration,
    /// A connection that was silent for so long is made again; longer than between two heartbeats.
    pub silence_max: Duration,
}

impl Default for Patience {
    /// Sessions outlive any election, and only the kernel says that a node is gone.
    fn default() -> Patience {
        Patience {
            session_ttl_ms: 30_000,
            heartbeat_every: Duration::from_secs(5),
            silence_max: Duration::MAX,
        }
    }
}

/// What a load came to.
#[derive(Clone, Default, Debug)]
pub struct LoadReport {
    /// The interface that was loaded.
    pub via: Via,
    /// The figures.
    pub record: Record,
    /// The broken promises.
    pub violations: Violations,
    /// Connections that had to be made again.
    pub reconnects: u64,
    /// Messages that were delivered more than once.
    pub redelivered: u64,
    /// Messages that were left in the queues and drained at the end.
    pub drained: u64,
    /// Circles of transactions that were closed on purpose.
    pub circles: u64,
    /// Transactions that were refused as victims of circles.
    pub victims: u64,
    /// Reads that near caches answered, where there were such.
    pub hits: Option<Hits>,
    /// System calls of the generator.
    pub enters: u64,
}

/// Where a load is.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The phase, for people.
    pub phase: &'static str,
    /// How much of the measuring is done, 0 to 1.
    pub done: f64,
    /// Requests answered so far in the phase; 0 where clients load.
    pub ops: u64,
}

/// What whoever hears of progress wants.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Go {
    /// Go on.
    On,
    /// Stop at once.
    Stop,
}

/// Hears of progress ten times a second.
pub type Listener<'a> = &'a mut (dyn FnMut(Progress) -> Go + Send);

/// Why a load could not run.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// Something in its configuration is out of range.
    #[error("{0}")]
    Config(String),
    /// No ring.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// The ring broke.
    #[error("the generator's ring failed: {0}")]
    Io(#[from] io::Error),
    /// No node answers.
    #[error("no node of the cluster answers within {} s", CONNECT_MAX.as_secs())]
    NoCluster,
    /// Somebody stopped it.
    #[error("interrupted")]
    Interrupted,
    /// The end of the load could not be carried out.
    #[error("closing the sessions and draining the queues failed: {0}")]
    Finish(AskError),
    /// A client could not do what the load begins or ends with.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// No session could be opened over HTTP.
    #[error("opening a session over HTTP at {address} failed: {why}")]
    Http {
        /// The node's HTTP port.
        address: SocketAddr,
        /// The cause.
        why: io::Error,
    },
    /// Near caches are given no copy.
    #[error("{without} of {agents} near caches were given no copy of the line in time")]
    NoCopies {
        /// So many.
        without: usize,
        /// Of so many.
        agents: usize,
    },
}

/// How long the first connections may take.
const CONNECT_MAX: Duration = Duration::from_secs(20);

impl<'a> Access<'a> {
    /// Returns the generator's access to a cluster that exists only for the benchmark.
    pub fn new(addresses: &'a [SocketAddr]) -> Access<'a> {
        let credentials = Credentials::none();
        let (via, prefix) = (Via::Wire, "bench/");
        Access { addresses, credentials, via, prefix, has_keys: false, shards_planned: 0 }
    }

    /// Like [`Access::new`], for a cluster that may require credentials.
    pub fn of(servers: &'a Servers) -> Access<'a> {
        Access { credentials: &servers.credentials, ..Access::new(&servers.addresses) }
    }

    fn servers(&self) -> Servers {
        Servers { addresses: self.addresses.to_vec(), credentials: self.credentials.clone() }
    }
}

impl Via {
    /// Returns the interface that `scenario` uses when this one is asked for: `http` is `mixed` over HTTP.
    pub fn of(self, scenario: Scenario) -> Via {
        if scenario == Scenario::Http { Via::Http } else { self }
    }
}

impl fmt::Display for Via {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Via::Wire => "wire",
            Via::Library => "library",
            Via::Http => "http",
        })
    }
}

impl LoadConfig {
    /// Returns a closed loop of 1 s without warm-up, with the usual payload, keys and names.
    pub fn new(scenario: Scenario, (connections, depth): (usize, usize)) -> LoadConfig {
        LoadConfig {
            scenario,
            connections,
            depth,
            measure: Duration::from_secs(1),
            warmup: Duration::ZERO,
            payload_bytes: PAYLOAD_BYTES,
            keys: 100_000,
            names: CONTENDED_NAMES,
            owners: Owners::default(),
            rate: None,
            cpus: Vec::new(),
            seed: 0,
            patience: Patience::default(),
        }
    }

    /// Checks the ranges for a load by the generator.
    ///
    /// # Errors
    /// [`LoadError::Config`], naming what is out of range.
    pub fn check(&self) -> Result<(), LoadError> {
        self.check_via(Via::Wire)
    }

    /// Checks the ranges for a load through `via`.
    ///
    /// # Errors
    /// [`LoadError::Config`], naming what is out of range.
    pub fn check_via(&self, via: Via) -> Result<(), LoadError> {
        let refuse = |what: String| Err(LoadError::Config(what));
        if self.connections == 0 || self.depth == 0 {
            return refuse("--connections and --depth are at least 1".into());
        }
        if self.depth > DEPTH_MAX && via == Via::Wire {
            return refuse(format!("--depth is at most {DEPTH_MAX}: a session's window"));
        }
        if self.connections.saturating_mul(self.depth) > SLOTS_MAX {
            return refuse(format!("--connections times --depth is at most {SLOTS_MAX}"));
        }
        let bytes_max = wire::limits::VALUE_BYTES_MAX;
        if !(slot::MARKS_BYTES..=bytes_max).contains(&self.payload_bytes) {
            return refuse(format!("--payload is {} to {bytes_max} bytes", slot::MARKS_BYTES));
        }
        if self.keys == 0 || u32::try_from(self.keys).is_err() {
            return refuse("--keys is at least 1 and fits 32 bits".into());
        }
        if !(1..=NAMES_MAX).contains(&self.names) {
            return refuse(format!("--names is 1 to {NAMES_MAX}"));
        }
        if self.scenario == Scenario::Deadlock
            && (!self.connections.is_multiple_of(2) || self.rate.is_some())
        {
            return refuse("deadlock takes an even number of --connections, and no --rate".into());
        }
        if self.scenario.is_paced() && (self.connections < 2 || self.rate.is_some()) {
            return refuse(format!(
                "{} takes two --connections or more, and no --rate",
                self.scenario
            ));
        }
        if self.scenario.sends().is_some() && self.payload_bytes > parcels::PAYLOAD_BYTES_MAX {
            return refuse(format!("--payload is at most {} here", parcels::PAYLOAD_BYTES_MAX));
        }
        if self.rate.is_some_and(|rate| !(1.0..=1e9).contains(&rate)) {
            return refuse("--rate is 1 to 1,000,000,000 a second".into());
        }
        if via != Via::Wire {
            return clients::callers::check(self, via).map_err(LoadError::Config);
        }
        if self.scenario.is_by_clients() {
            return clients::check(self).map_err(LoadError::Config);
        }
        Ok(())
    }
}

/// Loads the cluster at `addresses` with [`Access::new`].
///
/// # Errors
/// [`LoadError`]. Broken promises are in the report, not here.
pub fn run(
    config: &LoadConfig,
    addresses: &[SocketAddr],
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    run_with(config, &Access::new(addresses), progress)
}

/// Loads a cluster.
///
/// # Errors
/// [`LoadError`]. Violated guarantees are in the report, not here.
pub fn run_with(
    config: &LoadConfig,
    access: &Access<'_>,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let via = access.via.of(config.scenario);
    config.check_via(via)?;
    if via != Via::Wire {
        let report = clients::callers::run(config, &Access { via, ..*access }, progress)?;
        return Ok(LoadReport { via, ..report });
    }
    if config.scenario.is_by_clients() {
        let report = clients::run(config, &access.servers(), progress)?;
        return Ok(LoadReport { via: Via::Library, ..report });
    }
    // A thread of its own, so that the CPUs it takes stay its own.
    std::thread::scope(|scope| {
        let generator = std::thread::Builder::new().name("generator".into());
        let generator = generator.spawn_scoped(scope, || drive::run(config, access, progress));
        let generator = generator.expect("a process may have one more thread");
        generator.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}
