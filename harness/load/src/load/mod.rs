//! The load generator: each of its threads drives many connections on one I/O ring.
//!
//! # How it works
//!
//! Connection i goes to the leader of shard i modulo the shard count, and uses only names in that
//! shard. The connection has one session and `depth` *slots* ([`slot`]). A slot repeats the
//! scenario's *steps*, such as acquire and release, with one request in flight. If slots contend
//! for locks, each slot has its own session, because locks are reentrant within a session.
//! `locks.rs` chooses the locks, and `batches.rs` the messages.
//!
//! Shards may split during a load. So names are grouped into *lanes*, one for each shard that will
//! exist after the splits ([`Access::shards_planned`]). A connection uses one lane, so a split
//! moves all of its names or none, and its sessions and sequence numbers move with them.
//!
//! - **Closed loop**: a reply starts the slot's next step. Latency counts from the send.
//! - **Open loop**: steps start at a fixed rate in the next free slot, or late if none is free.
//!   Latency counts from the scheduled time, which avoids coordinated omission.
//!
//! The phases are: preloading the keys, waiting for the start time, warm-up, measurement, and
//! winding down until no slot holds anything. Then sessions are closed and queues drained
//! ([`finish`]). The checkers run in every phase.
//!
//! With TLS, the router (a helper thread that makes connections) does the handshake, and the
//! generator encrypts and decrypts the records (`ciphers.rs`).
//!
//! The [`router`] reconnects a connection that breaks or whose node stops leading. All requests in
//! flight are then resent with the same sequence numbers. Only a failure that no retry fixes counts
//! as an error. A session whose TTL may have expired meanwhile is replaced by a new one, because
//! the shard may have forgotten the stored replies that make resending safe ([`Timeouts`]).
//!
//! A slot draws its next key one operation ahead, and prefetches that key's state. All data for a
//! step is in dense tables: [`keys`], the slots, and the checkers' rows.
//!
//! Near caches and watches are part of the client library, so their scenarios have no slots.
//! [`clients`] runs them on separate threads. It also runs the basic scenarios through the library
//! and over HTTP ([`Via`]).
//!
//! # Invariants
//!
//! - The steady state allocates nothing per request.
//! - A step has one sequence number, however often it is sent.
//! - A checker learns of a request before it is sent, and of a reply after it has arrived.

pub mod bulk;
mod ciphers;
pub mod clients;
mod core;
mod drive;
mod finish;
pub mod flood;
pub mod keys;
pub mod dataset;
mod locks;
pub mod names;
mod batches;
pub mod record;
mod replies;
pub mod router;
pub mod slot;
mod threads;
pub mod wrk;
#[cfg(test)]
mod tests;

pub use dataset::Dataset;
pub use threads::Part;

use crate::checks::Violations;
use crate::cluster::ask::AskError;
use crate::cluster::{Credentials, Servers};
use crate::scenario::{CONTENDED_NAMES, Cycle, Distribution, Interfaces, PAYLOAD_BYTES, Scenario};
use clients::near::Hits;
use node::io::ring::RingError;
use record::Record;
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime};

/// A session's id.
pub type SessionId = [u8; 16];

/// The maximum total number of requests in flight: connections times depth.
pub const SLOTS_MAX: usize = 65_536;
/// The maximum number of contended locks.
pub const NAMES_MAX: usize = 1_024;
/// The maximum number of requests in flight per connection. It equals the number of replies that a
/// session retains.
pub const DEPTH_MAX: usize = wire::limits::WINDOW_REPLIES_MAX as usize;

/// The parameters of a load generator run.
#[derive(Clone, Debug)]
pub struct LoadConfig {
    /// The scenario to run.
    pub scenario: Scenario,
    /// The number of connections.
    pub connections: usize,
    /// The number of requests in flight per connection.
    pub depth: usize,
    /// The duration of the measurement.
    pub measure: Duration,
    /// The duration of the warm-up.
    pub warmup: Duration,
    /// The time at which the warm-up begins. `None` begins it as soon as the load is prepared.
    pub start_at: Option<SystemTime>,
    /// The number of equal parts of the measurement that are also recorded separately.
    pub intervals: usize,
    /// The size of a message payload or cache value, in bytes. It is at least
    /// [`slot::MARKS_BYTES`].
    pub payload_bytes: usize,
    /// The number of keys in the cache scenarios.
    pub keys: usize,
    /// The fraction of operations that only read, in place of the scenario's default.
    pub read_ratio: Option<f64>,
    /// The distribution of keys, in place of the scenario's default.
    pub distribution: Option<Distribution>,
    /// The number of contended locks, in the scenarios that have any.
    pub names: usize,
    /// The kind of owner (session or transaction) for locks that are acquired one at a time.
    pub owners: Owners,
    /// The request rate of an open loop, per second. `None` selects a closed loop.
    pub rate: Option<f64>,
    /// The CPUs to which the generator is pinned. If empty, it is not pinned.
    pub cpus: Vec<usize>,
    /// The RNG seed.
    pub seed: u64,
    /// The session and connection timeouts.
    pub timeouts: Timeouts,
}

/// The target cluster of a load, and the interface through which the load reaches it.
#[derive(Clone, Copy, Debug)]
pub struct Access<'a> {
    /// The client ports of some nodes.
    pub addresses: &'a [SocketAddr],
    /// The credentials that the cluster requires.
    pub credentials: &'a Credentials,
    /// The interface through which requests are sent.
    pub via: Via,
    /// The prefix of all names that the load uses. The near-cache and watch scenarios ignore the
    /// prefix.
    pub prefix: &'a str,
    /// True if [`clients::library::write_keys`] has written the keys, so that the load need not
    /// write them first.
    pub has_keys: bool,
    /// The highest shard count that splits may reach during the load, or 0 if no split is planned.
    /// [`Via::Wire`] needs this count in advance, to give each connection names that no split will
    /// separate.
    pub shards_planned: u32,
    /// The number of I/O threads of the client that [`Via::Library`] uses.
    pub io_threads: u32,
    /// The highest number of threads among which [`Via::Wire`] divides the load.
    pub generator_threads: u32,
    /// The part of the load that one of those threads runs.
    pub part: Part,
    /// The number of keys in each read of [`Via::Library`]. More than 1 are read with `get_many`,
    /// and must exist.
    pub keys_per_get: usize,
}

/// The interface through which the load is sent to the cluster.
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
    /// The Rust library. Each configured connection is a thread that runs `depth` futures. All
    /// threads share one client.
    Library,
    /// HTTP, with a thread and a session for each connection.
    Http,
}

/// The kind of owner on whose behalf the load acquires individual locks. It does not apply to lock
/// sets.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub enum Owners {
    /// The lock is owned by the request slot's session. The client library does this only on a
    /// cluster below feature level 6.
    Sessions,
    /// A transaction that declares that it takes no other lock. It cannot deadlock, so deadlock
    /// detection ignores it. `Client::lock` sends such requests.
    #[default]
    SingleLock,
    /// A transaction that may take other locks, so deadlock detection tracks it.
    /// `Transaction::lock` sends such requests.
    Watched,
}

/// A client's session and connection timeouts.
#[derive(Clone, Copy, Debug)]
pub struct Timeouts {
    /// The session TTL, in milliseconds.
    pub session_ttl_ms: u32,
    /// The interval between a session's heartbeats.
    pub heartbeat_every: Duration,
    /// A connection that is silent for this long is reopened. Must exceed the heartbeat interval.
    pub silence_max: Duration,
}

impl Default for Timeouts {
    /// Returns timeouts so long that sessions outlive any election, and only a socket error causes
    /// a reconnect.
    fn default() -> Timeouts {
        Timeouts {
            session_ttl_ms: 30_000,
            heartbeat_every: Duration::from_secs(5),
            silence_max: Duration::MAX,
        }
    }
}

/// The results of a load generator run.
#[derive(Clone, Default, Debug)]
pub struct LoadReport {
    /// The interface through which the load was sent.
    pub via: Via,
    /// The measured latencies and error counts.
    pub record: Record,
    /// The violated guarantees.
    pub violations: Violations,
    /// The number of reads that missed because their key was evicted.
    pub misses: u64,
    /// The number of reconnects.
    pub reconnects: u64,
    /// The number of message redeliveries.
    pub redelivered: u64,
    /// The number of messages that were left in the queues and drained at the end.
    pub drained: u64,
    /// The number of deadlock cycles that were created on purpose.
    pub cycles: u64,
    /// The number of transactions that were refused as deadlock victims.
    pub victims: u64,
    /// The hit counts, if the load used near caches.
    pub hits: Option<Hits>,
    /// The number of system calls that the generator made to submit or await I/O on its ring.
    pub enters: u64,
}

/// The progress of a load generator run.
#[derive(Clone, Copy, Debug)]
pub struct Progress {
    /// The display name of the phase.
    pub phase: &'static str,
    /// The completed fraction of the measurement, from 0 to 1.
    pub done: f64,
    /// The number of requests that the generator's first thread had answered in this phase. Always
    /// 0 for loads through the library or HTTP.
    pub ops: u64,
}

/// A progress listener's decision to continue or stop.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Go {
    /// Continue the load.
    On,
    /// End the measurement now, wind down, and report the results. It has no effect in other
    /// phases.
    Finish,
    /// Stop at once.
    Stop,
}

/// A callback that receives the progress ten times a second.
pub type Listener<'a> = &'a mut (dyn FnMut(Progress) -> Go + Send);

/// The reason that a load could not run.
#[derive(Debug, thiserror::Error)]
pub enum LoadError {
    /// A setting is out of range.
    #[error("{0}")]
    Config(String),
    /// The I/O ring could not be created.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// An I/O operation on the generator's ring failed.
    #[error("the generator's ring failed: {0}")]
    Io(#[from] io::Error),
    /// No node answers.
    #[error("no node of the cluster answers within {} s", CONNECT_MAX.as_secs())]
    NoCluster,
    /// The cluster refused the load's connections or requests. The field is its reason.
    #[error("the cluster refused the load: {0}")]
    Refused(String),
    /// The load was not prepared in time for [`LoadConfig::start_at`].
    #[error(
        "the load was ready {:.1} s after its measurement should have begun. Choose a later --start-at",
        .0.as_secs_f64()
    )]
    Late(Duration),
    /// The progress callback stopped the run.
    #[error("interrupted")]
    Interrupted,
    /// Closing the sessions or draining the queues failed.
    #[error("closing the sessions and draining the queues failed: {0}")]
    Finish(AskError),
    /// A library call failed during setup or cleanup.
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
    /// Some near caches did not cache the key in time.
    #[error("{without} of {near_caches} near caches were given no copy of the key in time")]
    NoCopies {
        /// The number of near caches without the key.
        without: usize,
        /// The total number of near caches.
        near_caches: usize,
    },
}

/// The time limit for establishing the initial connections.
const CONNECT_MAX: Duration = Duration::from_secs(20);

impl<'a> Access<'a> {
    /// Returns the defaults for a dedicated benchmark cluster: the binary protocol, no credentials,
    /// and the prefix `bench/`.
    pub fn new(addresses: &'a [SocketAddr]) -> Access<'a> {
        let credentials = Credentials::none();
        let (via, prefix) = (Via::Wire, "bench/");
        Access {
            addresses,
            credentials,
            via,
            prefix,
            has_keys: false,
            shards_planned: 0,
            io_threads: 1,
            generator_threads: 1,
            part: Part::WHOLE,
            keys_per_get: 1,
        }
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
    /// Returns the interface that `scenario` actually uses. A scenario that needs the library or
    /// HTTP uses it without being asked.
    pub fn of(self, scenario: Scenario) -> Via {
        match (scenario.facts().interfaces, self) {
            (Interfaces::Http, _) => Via::Http,
            (Interfaces::Library, Via::Wire) => Via::Library,
            _ => self,
        }
    }

    /// Returns true if `scenario` can run through this interface.
    pub fn runs(self, scenario: Scenario) -> bool {
        match scenario.facts().interfaces {
            Interfaces::All => true,
            Interfaces::Wire => self == Via::Wire,
            Interfaces::Library => self == Via::Library,
            Interfaces::Http => self == Via::Http,
            Interfaces::None => false,
        }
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
    /// Returns a configuration for a closed loop of 1 s without warm-up. It has 100,000 keys, and
    /// the default payload size and number of contended locks.
    pub fn new(scenario: Scenario, (connections, depth): (usize, usize)) -> LoadConfig {
        LoadConfig {
            scenario,
            connections,
            depth,
            measure: Duration::from_secs(1),
            warmup: Duration::ZERO,
            start_at: None,
            intervals: 0,
            payload_bytes: PAYLOAD_BYTES,
            keys: 100_000,
            read_ratio: None,
            distribution: None,
            names: CONTENDED_NAMES,
            owners: Owners::default(),
            rate: None,
            cpus: Vec::new(),
            seed: 0,
            timeouts: Timeouts::default(),
        }
    }

    /// Returns the fraction of operations that only read, if the scenario mixes reads and writes.
    pub fn read_ratio(&self) -> Option<f64> {
        self.scenario.facts().read_ratio.map(|default| self.read_ratio.unwrap_or(default))
    }

    /// Returns the distribution of keys, if the scenario draws keys.
    pub fn distribution(&self) -> Option<Distribution> {
        self.scenario.facts().distribution.map(|default| self.distribution.unwrap_or(default))
    }

    fn cycle(&self) -> Cycle {
        Cycle::new(self.scenario, self.read_ratio())
    }

    /// Returns the time that a prepared load must wait before its warm-up.
    fn start_delay(&self) -> Result<Duration, LoadError> {
        let Some(start_at) = self.start_at else { return Ok(Duration::ZERO) };

        match start_at.duration_since(SystemTime::now()) {
            Ok(delay) => Ok(delay),
            Err(late) if late.duration() <= self.warmup => Ok(Duration::ZERO),
            Err(late) => Err(LoadError::Late(late.duration() - self.warmup)),
        }
    }

    /// Returns the duration of a warm-up that begins now. A late start shortens it, so that the
    /// measurement still begins on time.
    fn warmup_left(&self) -> Duration {
        let late = self.start_at.and_then(|start_at| start_at.elapsed().ok());
        self.warmup.saturating_sub(late.unwrap_or_default())
    }

    /// Validates the settings for a load over the binary protocol.
    ///
    /// # Errors
    /// [`LoadError::Config`], naming what is out of range.
    pub fn check(&self) -> Result<(), LoadError> {
        self.check_via(Via::Wire)
    }

    /// Validates the settings for a load through `via`.
    ///
    /// # Errors
    /// [`LoadError::Config`], naming what is out of range.
    pub fn check_via(&self, via: Via) -> Result<(), LoadError> {
        let via = via.of(self.scenario);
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
        if batches::has_batches(self.scenario) && self.payload_bytes > batches::PAYLOAD_BYTES_MAX {
            return refuse(format!("--payload is at most {} here", batches::PAYLOAD_BYTES_MAX));
        }
        if self.rate.is_some_and(|rate| !(1.0..=1e9).contains(&rate)) {
            return refuse("--rate is 1 to 1,000,000,000 a second".into());
        }
        if via != Via::Wire && !via.runs(self.scenario) {
            let all = Scenario::ALL.into_iter().filter(|it| via.runs(*it));
            let all = all.map(Scenario::label).collect::<Vec<_>>().join(", ");
            return refuse(format!("--via {via} cannot run this scenario; it runs {all}"));
        }
        if self.scenario.facts().interfaces == Interfaces::Library {
            return clients::check(self).map_err(LoadError::Config);
        }
        if via != Via::Wire {
            return clients::callers::check(self, via).map_err(LoadError::Config);
        }
        Ok(())
    }
}

/// Runs the load generator against the cluster at `addresses`, with the defaults of
/// [`Access::new`].
///
/// # Errors
/// [`LoadError`] if the load cannot start or finish. Violated guarantees are not errors; the report
/// lists them.
pub fn run(
    config: &LoadConfig,
    addresses: &[SocketAddr],
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    run_with(config, &Access::new(addresses), progress)
}

/// Runs the load generator against a cluster.
///
/// # Errors
/// [`LoadError`] if the load cannot start or finish. Violated guarantees are not errors; the report
/// lists them.
pub fn run_with(
    config: &LoadConfig,
    access: &Access<'_>,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let via = access.via.of(config.scenario);
    config.check_via(via)?;
    if config.scenario.facts().interfaces == Interfaces::Library {
        let report = clients::run(config, &access.servers(), progress)?;
        return Ok(LoadReport { via, ..report });
    }
    if via != Via::Wire {
        let report = clients::callers::run(config, &Access { via, ..*access }, progress)?;
        return Ok(LoadReport { via, ..report });
    }
    threads::run(config, access, progress)
}
