//! The choice of plain text or TLS, and the credential that the client sends in each connection's
//! `Hello`.
//!
//! # Invariants
//! - A credential is returned only together with a TLS session, so it is never sent in plain text.
//! - A transport for TLS never falls back to plain text.
//! - Certificate and credential files are read again for each connection. While a file is unusable,
//!   its last good content stays in use.

use super::files::{check_no_pipe, is_pipe};
use super::relays::Relays;
use super::secure::{Dialer, Files, Session};
use crate::core::ConnectionError;
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The maximum size of a token or a JWT, in bytes. A node limits the whole hello to 8 KiB.
const TOKEN_BYTES_MAX: usize = 8_000;

/// The security settings for connecting to any node of a cluster: plain text, or TLS and a
/// credential. It has no addresses, so it also serves for nodes that are discovered later.
///
/// Get one from [`ConnectionString::transport`](crate::ConnectionString::transport) or
/// [`Client::transport`](crate::Client::transport). Its methods mirror the functions of
/// [`admin`](crate::admin). Those functions always connect in plain text, whereas the methods use
/// this transport.
///
/// ```no_run
/// let servers = client::ConnectionString::parse("@admin.tercet")?;
/// let transport = servers.transport()?;
/// for node in transport.topology(servers.addresses())?.nodes {
///     println!("{:?}", transport.probe(&node.address)?.round_trip);
/// }
/// # Ok::<(), client::Error>(())
/// ```
#[derive(Clone, Default)]
pub struct Transport {
    secure: Option<Arc<Mutex<Secure>>>,
    relays: Arc<Mutex<Relays>>,
}

struct Secure {
    access: Access,
    reload: Option<Reload>,
    /// The reason why a file was unusable when it was last read.
    file_error: Option<String>,
}

/// The trusted CAs and the credentials of one connection string.
pub(crate) struct Access {
    dialer: Dialer,
    token: Token,
}

/// A function that rereads the file named by `@FILE`, and returns its content if the content has
/// changed.
pub(crate) type Reload = Box<dyn FnMut() -> Result<Option<Access>, String> + Send>;

/// A function that reads a token from a file.
type ReadToken = fn(&Path) -> Result<String, String>;

/// The credential sent in a `Hello`. It is empty if the client uses a certificate or is anonymous.
pub(crate) struct Token {
    file: Option<(PathBuf, ReadToken)>,
    last: Vec<u8>,
}

/// The TLS state of a new connection, and the credential that may be sent through it.
pub(crate) struct Secured {
    pub session: Session,
    pub credentials: Vec<u8>,
}

impl Transport {
    /// Returns the transport for plain text without a credential.
    pub fn plain() -> Transport {
        Transport::default()
    }

    /// Returns a transport for TLS that presents `credentials`, such as a token, in each hello.
    #[cfg(feature = "tls")]
    pub fn tls(connector: tls::Connector, credentials: impl Into<Vec<u8>>) -> Transport {
        let dialer = Dialer::fixed(connector);
        let token = Token::fixed(credentials.into());
        Transport::secure(Access { dialer, token }, None)
    }

    /// Returns whether connections use TLS.
    pub fn is_tls(&self) -> bool {
        self.secure.is_some()
    }

    /// Returns the connector and the current credentials, for a program that opens connections
    /// itself. Returns `None` for plain text.
    #[cfg(feature = "tls")]
    pub fn tls_parts(&self) -> Option<(tls::Connector, Vec<u8>)> {
        let secure = self.refreshed()?;
        Some((secure.access.dialer.connector(), secure.access.token.last.clone()))
    }

    /// Reads the connection string's files now. Returns the reason why one is unusable, or `None`
    /// if all are usable.
    ///
    /// The client keeps using the last good content of an unusable file, so a failed rotation is
    /// easy to miss. Call this after rotating a credential, while the old one is still valid.
    pub fn file_error(&self) -> Option<String> {
        self.refreshed()?.file_error.clone()
    }

    pub(crate) fn secure(access: Access, reload: Option<Reload>) -> Transport {
        let secure = Secure { access, reload, file_error: None };
        Transport { secure: Some(Arc::new(Mutex::new(secure))), ..Transport::default() }
    }

    /// Returns a transport with the same settings that knows no relay yet.
    pub(crate) fn without_relays(&self) -> Transport {
        Transport { secure: self.secure.clone(), relays: Arc::default() }
    }

    /// Makes administrative calls to `address` try a relay first. Returns false if none is known.
    pub(crate) fn prefer_relay(&self, address: &str) -> bool {
        let mut relays = self.relays();
        let has_relay = !relays.towards(address).is_empty();
        if has_relay {
            relays.on_detour(address);
        }
        has_relay
    }

    /// The relays of this transport's administrative calls.
    pub(super) fn relays(&self) -> MutexGuard<'_, Relays> {
        self.relays.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Begins a TLS session with "host:port". Returns `None` for plain text.
    pub(crate) fn begin(&self, address: &str) -> Result<Option<Secured>, String> {
        let Some(secure) = self.refreshed() else { return Ok(None) };
        let Access { dialer, token } = &secure.access;
        Ok(Some(Secured { session: dialer.connect(address)?, credentials: token.last.clone() }))
    }

    /// If a certificate or credential file could not be reloaded, appends the reason to `error`.
    /// The client still uses the file's old content, which may be why the connection failed.
    pub(crate) fn explain(&self, error: ConnectionError) -> ConnectionError {
        let Some(why) = self.lock().and_then(|it| it.file_error.clone()) else { return error };

        let note = format!("(the client still uses a file's earlier content: {why})");
        match error {
            ConnectionError::World(text) => ConnectionError::io(&format!("{text} {note}")),
            ConnectionError::Said(mut said) => {
                said.text = format!("{said} {note}").into_bytes().into();
                ConnectionError::Said(said)
            }
            other => other,
        }
    }

    fn lock(&self) -> Option<MutexGuard<'_, Secure>> {
        Some(self.secure.as_ref()?.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn refreshed(&self) -> Option<MutexGuard<'_, Secure>> {
        let mut secure = self.lock()?;
        secure.file_error = secure.refresh().err();
        Some(secure)
    }
}

impl Secure {
    /// Reloads each usable file, and returns the error of the first unusable one.
    fn refresh(&mut self) -> Result<(), String> {
        let reloaded = match &mut self.reload {
            Some(reload) => reload(),
            None => Ok(None),
        };
        if let Ok(Some(access)) = reloaded {
            self.access = access;
            return Ok(());
        }

        let token = self.access.token.refresh();
        let dialer = self.access.dialer.refresh();
        reloaded.and(token).and(dialer)
    }
}

impl Access {
    /// Loads the TLS settings and the token. It trusts the CAs in `files` if there are any, and
    /// otherwise the CAs with `fingerprints`.
    pub fn load(fingerprints: &[[u8; 32]], files: Files, token: Token) -> Result<Access, String> {
        check_size(&token.last)?;
        Dialer::load(fingerprints, files).map(|dialer| Access { dialer, token })
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_tls() { "Transport(TLS)" } else { "Transport(plain text)" })
    }
}

impl Token {
    pub fn fixed(token: Vec<u8>) -> Token {
        Token { file: None, last: token }
    }

    pub fn from_file(path: &Path, read: ReadToken) -> Result<Token, String> {
        let file = std::path::absolute(path).ok().filter(|path| !is_pipe(path));
        Ok(Token { file: file.map(|path| (path, read)), last: read(path)?.into() })
    }

    fn refresh(&mut self) -> Result<(), String> {
        if let Some((path, read)) = &self.file {
            check_no_pipe(path)?;
            let token = read(path)?.into_bytes();
            check_size(&token)?;
            self.last = token;
        }
        Ok(())
    }
}

fn check_size(token: &[u8]) -> Result<(), String> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(format!("a token has at most {TOKEN_BYTES_MAX} bytes; got {}", token.len()));
    }
    Ok(())
}
