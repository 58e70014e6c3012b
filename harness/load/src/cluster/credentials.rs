//! The credentials that the harness uses to connect to a cluster, whether through the client
//! library, raw frames or HTTP.

use super::Socket;
use client::{Config, ConnectionString};
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr, TcpStream, ToSocketAddrs};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use std::{fmt, io};
use tls::Connector;

/// The security settings of a connection string: the trusted CAs, and a token or a certificate. The
/// default has none, and selects plain TCP.
#[derive(Clone, Default)]
pub struct Credentials(Option<Arc<Secure>>);

struct Secure {
    string: ConnectionString,
    connector: Connector,
    token: String,
    /// Maps each IP address to the host name from which it was resolved. If the connection string
    /// has `ca-file`, the TLS handshake checks the node's certificate against this name.
    hosts: Mutex<BTreeMap<IpAddr, String>>,
}

/// The addresses of some nodes, and the credentials for them.
#[derive(Clone, Default, Debug)]
pub struct Servers {
    /// The nodes' socket addresses.
    pub addresses: Vec<SocketAddr>,
    /// The credentials for connecting to the nodes.
    pub credentials: Credentials,
}

impl Credentials {
    /// Returns empty credentials, which select plain TCP.
    pub fn none() -> &'static Credentials {
        static NONE: Credentials = Credentials(None);
        &NONE
    }

    /// Reads the files that a connection string names, and ignores its addresses.
    ///
    /// # Errors
    /// When a file cannot be read or is malformed.
    pub fn of(string: &ConnectionString) -> Result<Credentials, client::Error> {
        let Some((connector, token)) = string.transport()?.tls_parts() else {
            return Ok(Credentials(None));
        };
        let token = String::from_utf8_lossy(&token).into_owned();
        let (string, hosts) = (string.clone(), Mutex::default());
        Ok(Credentials(Some(Arc::new(Secure { string, connector, token, hosts }))))
    }

    /// Returns credentials that trust the same CAs but present `token`. With an empty token, the
    /// client does not authenticate.
    ///
    /// # Panics
    /// If these are the credentials of plain TCP.
    #[must_use]
    pub fn with_token(&self, token: &str) -> Credentials {
        let secure = self.0.as_ref().expect("a token is sent only over TLS");
        let string = secure.string.clone().without_credentials();
        let string = if token.is_empty() { string } else { string.with_token(token) };
        Credentials::of(&string).expect("the CAs were read before")
    }

    /// Returns the token, or an empty string.
    pub fn token(&self) -> &str {
        self.0.as_ref().map_or("", |secure| &secure.token)
    }

    /// Resolves `host:port`, and remembers the host name for later handshakes.
    ///
    /// # Errors
    /// When the name cannot be resolved.
    pub fn resolve(&self, server: &str) -> io::Result<Vec<SocketAddr>> {
        let addresses: Vec<_> = server.to_socket_addrs()?.collect();
        if let (Some(secure), Some((host, _))) = (&self.0, server.rsplit_once(':')) {
            let host = host.trim_matches(['[', ']']);
            secure.hosts().extend(addresses.iter().map(|address| (address.ip(), host.to_owned())));
        }
        Ok(addresses)
    }

    /// Opens a connection, with `wait_max` as the timeout of every blocking operation.
    ///
    /// # Errors
    /// When nobody listens.
    pub fn connect(&self, address: SocketAddr, wait_max: Duration) -> io::Result<Socket> {
        let tcp = TcpStream::connect_timeout(&address, wait_max)?;
        tcp.set_nodelay(true)?;
        let socket = match &self.0 {
            None => Socket::Plain(tcp),
            Some(secure) => {
                let session = secure.connector.connect(&secure.host(address));
                Socket::Tls(Box::new(tls::Stream::new(session.map_err(io::Error::other)?, tcp)))
            }
        };
        socket.wait_at_most(wait_max).map(|()| socket)
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Credentials").field(&self.0.as_ref().map(|secure| &secure.string)).finish()
    }
}

impl Secure {
    fn hosts(&self) -> MutexGuard<'_, BTreeMap<IpAddr, String>> {
        self.hosts.lock().expect("no thread panics while it updates the host names")
    }

    fn host(&self, address: SocketAddr) -> String {
        self.hosts().get(&address.ip()).cloned().unwrap_or_else(|| address.ip().to_string())
    }
}

impl Servers {
    /// The environment variable in which a child process gets the connection string. An argument
    /// would show the token in the process list.
    pub const VARIABLE: &str = "TERCET_SERVERS";

    /// Returns the connection string that the parent process has put into [`Servers::VARIABLE`].
    ///
    /// # Errors
    /// When the variable is not set.
    pub fn inherited() -> io::Result<String> {
        let unset = |why| io::Error::other(format!("{}: {why}", Servers::VARIABLE));
        std::env::var(Servers::VARIABLE).map_err(unset)
    }

    /// Returns the connection string, including the token.
    pub fn connection_string(&self) -> String {
        let Some(secure) = &self.credentials.0 else {
            return self.addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(",");
        };
        let named = |address: &SocketAddr| match secure.host(*address) {
            host if host.contains(':') => address.to_string(),
            host => format!("{host}:{}", address.port()),
        };
        secure.string.clone().with_addresses(self.addresses.iter().map(named)).reveal()
    }

    /// Returns the transport and the addresses for administrative calls.
    ///
    /// # Errors
    /// When the connection string is invalid.
    pub fn admin(&self) -> Result<(client::Transport, Vec<String>), client::Error> {
        let string = ConnectionString::parse(&self.connection_string())?;
        Ok((string.transport()?, string.addresses().to_vec()))
    }

    /// Returns the library's default configuration for these nodes.
    pub fn config(&self) -> Config {
        Config::new([self.connection_string()])
    }
}
