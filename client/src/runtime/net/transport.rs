//! The choice of plain text or TLS, and the credential that each hello carries.
//!
//! # Invariants
//! - A credential is only ever handed out together with a TLS session.
//! - A transport for TLS never falls back to plain text.

use super::files::{read_text, unwrapped};
use super::secure::{Dialer, Files, Session};
use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

/// The maximum size of a token or a JWT, in bytes. A node limits the whole hello to 8 KiB.
const TOKEN_BYTES_MAX: usize = 8_000;

/// The means to reach any node of a cluster: plain text, or TLS and a credential. It has no
/// addresses, so it also serves for nodes that are discovered later.
///
/// Get one from [`ConnectionString::transport`](crate::ConnectionString::transport) or
/// [`Client::transport`](crate::Client::transport). Its methods are the functions of
/// [`admin`](crate::admin), which themselves use plain text.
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
pub struct Transport(Option<Arc<Secure>>);

struct Secure {
    dialer: Dialer,
    token: Token,
}

/// The credential in a hello. It is empty for a client certificate or an anonymous client.
pub(crate) struct Token {
    file: Option<PathBuf>,
    last: Mutex<Vec<u8>>,
}

/// The TLS state of a new connection, and the credential that may be sent through it.
pub(crate) struct Secured {
    pub session: Session,
    pub credentials: Vec<u8>,
}

impl Transport {
    /// Returns the transport for plain text without a credential.
    pub fn plain() -> Transport {
        Transport(None)
    }

    /// Returns a transport for TLS that presents `credentials`, such as a token, in each hello.
    #[cfg(feature = "tls")]
    pub fn tls(connector: tls::Connector, credentials: impl Into<Vec<u8>>) -> Transport {
        Transport::secure(Dialer::fixed(connector), Token::fixed(credentials.into()))
    }

    /// Returns whether connections use TLS.
    pub fn is_tls(&self) -> bool {
        self.0.is_some()
    }

    /// Returns the connector and the current credentials, for a program that opens connections
    /// itself. Returns `None` for plain text.
    #[cfg(feature = "tls")]
    pub fn tls_parts(&self) -> Option<(tls::Connector, Vec<u8>)> {
        self.0.as_ref().map(|secure| (secure.dialer.current(), secure.token.current()))
    }

    /// Returns a transport for TLS that trusts the CAs in `files`, or else those with `fingerprints`.
    pub(crate) fn load(
        fingerprints: &[[u8; 32]],
        files: Files,
        token: Token,
    ) -> Result<Transport, String> {
        check_size(&token.current())?;
        Dialer::load(fingerprints, files).map(|dialer| Transport::secure(dialer, token))
    }

    fn secure(dialer: Dialer, token: Token) -> Transport {
        Transport(Some(Arc::new(Secure { dialer, token })))
    }

    /// Begins a TLS session with "host:port". Returns `None` for plain text.
    pub(crate) fn begin(&self, address: &str) -> Result<Option<Secured>, String> {
        let Some(secure) = &self.0 else { return Ok(None) };
        let session = secure.dialer.connect(address)?;
        Ok(Some(Secured { session, credentials: secure.token.current() }))
    }
}

impl fmt::Debug for Transport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.is_tls() { "Transport(TLS)" } else { "Transport(plain text)" })
    }
}

impl Token {
    pub fn fixed(token: Vec<u8>) -> Token {
        Token { file: None, last: Mutex::new(token) }
    }

    pub fn from_file(path: &Path) -> Result<Token, String> {
        let last = Mutex::new(read_token(path)?);
        Ok(Token { file: std::path::absolute(path).ok(), last })
    }

    /// Returns the token in the file, or the last good one while the file is missing or empty.
    fn current(&self) -> Vec<u8> {
        // A pipe can be read only once, and opening it again would block.
        let read = self.file.as_deref().filter(|path| path.is_file()).map(read_token);
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(Ok(token)) = read {
            *last = token;
        }
        last.clone()
    }
}

fn read_token(path: &Path) -> Result<Vec<u8>, String> {
    let text = read_text(path)?;
    let token = unwrapped(&text);
    if token.is_empty() || token.contains(char::is_whitespace) || token.contains("://") {
        return Err(format!("{} must contain one token and nothing else", path.display()));
    }
    check_size(token.as_bytes()).map(|()| token.into())
}

fn check_size(token: &[u8]) -> Result<(), String> {
    if token.len() > TOKEN_BYTES_MAX {
        return Err(format!("a token has at most {TOKEN_BYTES_MAX} bytes; got {}", token.len()));
    }
    Ok(())
}
