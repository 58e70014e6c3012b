//! The client's settings and their validation.

use super::connection_string::{ConnectionString, invalid, joined};
use super::error::Error;
use super::net::transport::Transport;
use crate::limits::{CONNECTIONS_MAX, IO_THREADS_MAX};
use std::time::Duration;
use wire::limits::{SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN};
use wire::text::{PORT, address};

/// The environment variable with the connection string.
const SERVERS_VARIABLE: &str = "TERCET_SERVERS";

/// The settings of a client. Start with [`Config::new`], adjust them with the builder methods, and
/// finish with [`Config::connect`].
///
/// ```no_run
/// use std::time::Duration;
/// let client = client::Config::new(["10.0.0.1:7400", "10.0.0.2:7400"])
///     .name("billing")
///     .session_ttl(Duration::from_secs(15))
///     .deadline(Duration::from_secs(2))
///     .connect()?;
/// # Ok::<(), client::Error>(())
/// ```
#[derive(Clone, Debug)]
pub struct Config {
    pub(crate) addresses: Vec<String>,
    pub(crate) session_ttl: Duration,
    pub(crate) deadline: Duration,
    pub(crate) name: String,
    pub(crate) zone: Option<String>,
    pub(crate) connections: u32,
    pub(crate) io_threads: u32,
    pub(crate) outlasts_outages: bool,
    pub(crate) resume: Option<[u8; 16]>,
    pub(crate) transport: Transport,
    /// The error from parsing the connection string or reading its files. It is reported when the
    /// client connects.
    problem: Option<Error>,
}

impl Config {
    /// Returns the default settings for a cluster. `addresses` lists some of its nodes.
    ///
    /// Each item is `host:port`, a bare host for port 7400, or a list of these separated by commas
    /// or white space. A single item may also be a [`ConnectionString`]: `tercets://...` or
    /// `@FILE`. Its files are read now, and an error in it is reported on connecting.
    pub fn new<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Config {
        match ConnectionString::parse(&joined(addresses)) {
            Ok(servers) => Config::from(&servers),
            Err(error) => Config::of(Vec::new(), Err(error)),
        }
    }

    /// Returns the default settings for the [`ConnectionString`] in the environment variable
    /// `TERCET_SERVERS`.
    ///
    /// # Errors
    /// [`Error::Invalid`] if the variable is unset or malformed, or names a file that is unusable.
    pub fn from_env() -> Result<Config, Error> {
        let text = std::env::var(SERVERS_VARIABLE).ok().filter(|text| !text.trim().is_empty());
        let unset = || {
            invalid(format!(
                "{SERVERS_VARIABLE} is not set. Set it to a connection string, @FILE or a list of addresses"
            ))
        };
        let config = Config::new([text.ok_or_else(unset)?]);
        config.check().map(|()| config)
    }

    fn of(addresses: Vec<String>, transport: Result<Transport, Error>) -> Config {
        Config {
            addresses,
            session_ttl: Duration::from_secs(10),
            deadline: Duration::from_secs(5),
            name: String::from("rust"),
            zone: None,
            connections: 1,
            io_threads: 1,
            outlasts_outages: false,
            resume: None,
            problem: transport.as_ref().err().cloned(),
            transport: transport.unwrap_or_default(),
        }
    }

    /// Overrides the TLS settings and the credential that came from the connection string.
    #[must_use]
    pub fn transport(mut self, transport: Transport) -> Config {
        self.transport = transport;
        self
    }

    /// Connects with TLS, and presents `credentials` in each hello. See [`Transport::tls`].
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(self, connector: tls::Connector, credentials: impl Into<Vec<u8>>) -> Config {
        self.transport(Transport::tls(connector, credentials))
    }

    /// Sets the session's time to live (TTL) after the client's last heartbeat: 1 s to 10 min, 10 s
    /// by default. If the client crashes, its locks are released after this time.
    #[must_use]
    pub fn session_ttl(mut self, ttl: Duration) -> Config {
        self.session_ttl = ttl;
        self
    }

    /// Keeps the session, with its messages and temporary subscriptions, through a pause or an
    /// outage of the cluster that is longer than the TTL, for up to 10 minutes. By default the
    /// client gives a session up once no heartbeat was confirmed for a TTL.
    ///
    /// This ends with the client's first request for a lock, so take locks through another client.
    #[must_use]
    pub fn outlast_outages(mut self) -> Config {
        self.outlasts_outages = true;
        self
    }

    /// Sets how long a call may take, 5 s by default. Time spent waiting for a lock or a message is
    /// added to it.
    #[must_use]
    pub fn deadline(mut self, deadline: Duration) -> Config {
        self.deadline = deadline;
        self
    }

    /// Sets the name shown in the nodes' lists of connections, at most 64 bytes.
    #[must_use]
    pub fn name(mut self, name: impl Into<String>) -> Config {
        self.name = name.into();
        self
    }

    /// Sets the zone in which this client runs, as given to its nodes by `--zone`. Reads that any
    /// replica may serve then go to a replica in that zone, if there is one.
    #[must_use]
    pub fn zone(mut self, zone: impl Into<String>) -> Config {
        self.zone = Some(zone.into());
        self
    }

    /// Sets the number of connections that the client opens to each engine that it uses. The
    /// default is 1. Calls are pipelined, so one connection carries thousands of concurrent calls.
    #[must_use]
    pub fn connections_per_engine(mut self, connections: u32) -> Config {
        self.connections = connections;
        self
    }

    /// Sets the number of I/O threads, from 1 (the default) to 16. It overrides `io-threads` in the
    /// connection string.
    ///
    /// The client's connections are divided among the threads. More threads help only if one is
    /// saturated and the host has idle CPUs. [`Config::start_driven`] refuses more than 1.
    #[must_use]
    pub fn io_threads(mut self, threads: u32) -> Config {
        self.io_threads = threads;
        self
    }

    /// Continues a session that another process left open with
    /// [`Client::detach`](crate::Client::detach), instead of opening a new one.
    ///
    /// The session is never reopened: if it has ended, calls fail with [`Error::SessionLost`]. Only
    /// one process at a time may use a session.
    ///
    /// The new client renews the session in a shard only after it has written to that shard, so
    /// locks that the earlier process acquired can still expire. To keep a lock across a restart,
    /// use [`Lock::resume`](crate::Lock::resume).
    #[must_use]
    pub fn resume(mut self, session: [u8; 16]) -> Config {
        self.resume = Some(session);
        self
    }

    /// Returns the first invalid setting as an error, starting with any from the connection string.
    pub(crate) fn check(&self) -> Result<(), Error> {
        if let Some(problem) = &self.problem {
            return Err(problem.clone());
        }

        let wrong = |what: String| Err(invalid(what));
        if self.addresses.is_empty() {
            return wrong(String::from("no address given. Name at least one node as host:port"));
        }
        if let Some(why) = self.addresses.iter().find_map(|it| address(it, PORT).err()) {
            return wrong(why);
        }

        let ttl = self.session_ttl.as_millis();
        if ttl < u128::from(SESSION_TTL_MS_MIN) || ttl > u128::from(SESSION_TTL_MS_MAX) {
            let min = SESSION_TTL_MS_MIN;
            let max = SESSION_TTL_MS_MAX;
            return wrong(super::text::out_of_range("the session TTL", min, max, self.session_ttl));
        }
        if self.deadline.is_zero() {
            return wrong(String::from("the deadline must be greater than 0"));
        }

        if self.name.len() > 64 {
            return wrong(String::from("the client's name must have at most 64 bytes"));
        }
        if let Some(why) = self.zone.as_deref().and_then(|it| wire::cluster::check_zone(it).err()) {
            return wrong(why);
        }

        if self.connections == 0 || self.connections > CONNECTIONS_MAX {
            return wrong(format!("connections per engine must be 1 to {CONNECTIONS_MAX}"));
        }
        if !(1..=IO_THREADS_MAX).contains(&self.io_threads) {
            let got = self.io_threads;
            return wrong(format!("I/O threads must be 1 to {IO_THREADS_MAX}; got {got}"));
        }
        Ok(())
    }
}

impl From<&ConnectionString> for Config {
    /// Creates a configuration with default settings. If `servers` names an unusable file, the
    /// error is reported when the client connects.
    fn from(servers: &ConnectionString) -> Config {
        Config::of(servers.addresses().to_vec(), servers.transport())
            .io_threads(servers.io_threads())
    }
}
