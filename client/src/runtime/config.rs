//! The client's settings and their validation.

use super::error::Error;
use crate::limits::CONNECTIONS_MAX;
use std::time::Duration;
use wire::limits::{SESSION_TTL_MS_MAX, SESSION_TTL_MS_MIN};
use wire::text::{PORT, address, items};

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
    pub(crate) connections: u32,
    pub(crate) resume: Option<[u8; 16]>,
}

impl Config {
    /// Returns the default settings for a cluster. `addresses` lists some of its nodes.
    ///
    /// Each item is `host:port`, a bare host for port 7400, or a list of these separated by commas
    /// or white space.
    pub fn new<A: Into<String>>(addresses: impl IntoIterator<Item = A>) -> Config {
        let list = addresses.into_iter().map(Into::into).collect::<Vec<String>>().join(",");
        // A malformed address is kept as written, and `check` reports it.
        let complete = |item: &str| address(item, PORT).unwrap_or_else(|_| String::from(item));
        Config {
            addresses: items(&list).map(complete).collect(),
            session_ttl: Duration::from_secs(10),
            deadline: Duration::from_secs(5),
            name: String::from("rust"),
            connections: 1,
            resume: None,
        }
    }

    /// Sets the session's time to live (TTL) after the client's last heartbeat: 1 s to 10 min, 10 s
    /// by default. If the client crashes, its locks are released after this time.
    #[must_use]
    pub fn session_ttl(mut self, ttl: Duration) -> Config {
        self.session_ttl = ttl;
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

    /// Sets the number of connections to each engine in use. The default of 1 is pipelined and
    /// carries thousands of concurrent calls.
    #[must_use]
    pub fn connections_per_engine(mut self, connections: u32) -> Config {
        self.connections = connections;
        self
    }

    /// Continues a session that another process left open with
    /// [`Client::detach`](crate::Client::detach), instead of opening a new one.
    ///
    /// The session is never reopened: if it has ended, calls fail with [`Error::SessionLost`]. Only
    /// one process at a time may use a session.
    #[must_use]
    pub fn resume(mut self, session: [u8; 16]) -> Config {
        self.resume = Some(session);
        self
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        let wrong = |what: String| Err(Error::Invalid { subject: String::from("connect"), what });
        let ttl = self.session_ttl.as_millis();
        if self.addresses.is_empty() {
            return wrong(String::from("no address given. Name at least one node as host:port"));
        }
        if let Some(why) = self.addresses.iter().find_map(|it| address(it, PORT).err()) {
            return wrong(why);
        }
        if ttl < u128::from(SESSION_TTL_MS_MIN) || ttl > u128::from(SESSION_TTL_MS_MAX) {
            return wrong(format!("the session TTL must be 1 s to 10 min; got {ttl} ms"));
        }
        if self.deadline.is_zero() {
            return wrong(String::from("the deadline must be greater than 0"));
        }
        if self.name.len() > 64 {
            return wrong(String::from("the client's name must have at most 64 bytes"));
        }
        if self.connections == 0 || self.connections > CONNECTIONS_MAX {
            return wrong(format!("connections per engine must be 1 to {CONNECTIONS_MAX}"));
        }
        Ok(())
    }
}
