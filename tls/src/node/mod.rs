//! A node's side of security: its files, its certificates, and the credentials that its clients
//! present.
//!
//! [`Security`] keeps the last good content of each security file, and builds an immutable
//! [`State`] from them. A reload replaces that state for new connections. An open connection keeps
//! the TLS configuration that it started with.
//!
//! A connection also stores its [`Anchor`]: the initial admin token, JWT key or client CA that
//! validated its credential. The connection must be closed if a reload removes that anchor.

mod anchor;
mod credential;
mod files;
mod identity;
mod jwks;
mod jwt;
mod login;
mod state;

pub use anchor::{Anchor, Handshake, Verified};
pub use login::Login;

use crate::connector::Connector;
use crate::digest::Fingerprint;
use crate::error::Error;
use crate::issue::authority::unix_ms;
use crate::session::{Remote, Session};
use arc_swap::ArcSwap;
use files::Files;
use state::{Http, State};
use std::fmt;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, PoisonError};
use wire::Code;
use wire::auth::Credential;

#[cfg(any(test, feature = "testing"))]
pub(crate) use state::CERTIFICATE_LIFETIME_MS;

/// The settings of a node that runs with security enabled.
#[derive(Clone, Debug)]
pub struct Settings {
    /// True if plain-text connections and anonymous clients are refused.
    pub required: bool,
    /// The file that `tercet init` wrote.
    pub node_secret: PathBuf,
    /// Additional DNS names and IP addresses for the node's certificate. The certificate always
    /// includes `localhost`, `127.0.0.1` and `::1`.
    pub names: Vec<String>,
    /// The paths of the operator's certificate chain and its key. Clients are shown this chain
    /// instead of the node's certificate.
    pub certificate: Option<(PathBuf, PathBuf)>,
    /// The file with the CA certificates that verify client certificates.
    pub client_ca: Option<PathBuf>,
    /// The settings for verifying JWTs, or `None` to accept no JWT.
    pub jwt: Option<JwtSettings>,
}

/// The settings that determine which JWTs a node accepts.
#[derive(Clone, Debug)]
pub struct JwtSettings {
    /// A JWKS file with the issuer's public keys.
    pub keys: PathBuf,
    /// The value that a JWT's `iss` (issuer) claim must have.
    pub issuer: String,
    /// The value that a JWT's `aud` (audience) claim must have.
    pub audience: String,
}

/// The expiry time of one of a node's certificates.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Expiry {
    /// The certificate's role: `node`, `node-ca`, `server` (the operator's chain) or `client-ca`.
    pub kind: &'static str,
    /// A name that is unique among certificates of the same kind: the node's DNS name, or the
    /// certificate's fingerprint.
    pub name: String,
    /// The expiry time, in milliseconds since the Unix epoch.
    pub unix_ms: u64,
}

/// The certificates and keys of a node, shared by all its threads. Only `reload` and `warnings`
/// take a lock.
pub struct Security {
    settings: Settings,
    node: u32,
    files: Mutex<Files>,
    state: Arc<ArcSwap<State>>,
}

impl Security {
    /// Reads the files, and issues a certificate for the node with the id `node`.
    ///
    /// # Errors
    /// When a file is unreadable or unusable, or a name is invalid.
    pub fn load(settings: Settings, node: u32) -> Result<Security, Error> {
        Security::load_at(settings, node, unix_ms())
    }

    pub(crate) fn load_at(settings: Settings, node: u32, unix_ms: u64) -> Result<Security, Error> {
        let files = Files::load(&settings, unix_ms)?;
        let state = Arc::new(ArcSwap::from_pointee(State::new(&settings, node, &files, unix_ms)?));
        Ok(Security { settings, node, files: Mutex::new(files), state })
    }

    /// Reads the security files again, and renews the node's certificate once half of its lifetime
    /// has passed. Returns true if anything changed.
    ///
    /// # Errors
    /// The error of the first unusable file. Every call fails until that file is repaired, and its
    /// last good content stays in use. The other files are still reloaded, and the certificate is
    /// still renewed.
    pub fn reload(&self) -> Result<bool, Error> {
        self.reload_at(unix_ms())
    }

    pub(crate) fn reload_at(&self, unix_ms: u64) -> Result<bool, Error> {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        let refreshed = files.refresh(&self.settings, unix_ms);
        let is_due = self.state.load().is_outdated(&files, unix_ms);
        if is_due {
            self.state.store(Arc::new(State::new(&self.settings, self.node, &files, unix_ms)?));
        }
        refreshed.map(|()| is_due)
    }

    /// True if plain-text connections and anonymous clients are refused.
    pub fn is_required(&self) -> bool {
        self.settings.required
    }

    /// Starts the server side of a connection to the wire port, from a client or a node.
    pub fn accept(&self) -> Session {
        Session::server(self.state.load_full())
    }

    /// Starts the server side of a connection to the HTTP port. On this port, the remote side is
    /// never authenticated as a node.
    pub fn accept_http(&self) -> Session {
        Session::server(Arc::new(Http(self.state.load_full())))
    }

    /// Returns a connector for dialing other nodes. It presents this node's certificate, and picks
    /// up the new one after a reload. It accepts any node of the cluster, so the caller must check
    /// that [`Session::remote`] is the node that it expects.
    pub fn peer_connector(&self) -> Connector {
        let state = Arc::clone(&self.state);
        let config = Arc::new(move || Arc::clone(&state.load().dialing));
        Connector { config, checks_host: false, identify: Some(identity::node) }
    }

    /// Returns the remote identity from a completed handshake and, for a client certificate, the CA
    /// that it chains to.
    pub fn handshake(&self, session: &Session) -> Handshake {
        let is_client = matches!(session.remote(), Remote::Client { .. });
        let anchor = is_client.then(|| self.state.load().anchor_of(session.chain()));
        Handshake { remote: session.remote().clone(), anchor }
    }

    /// Verifies a client's credential.
    ///
    /// `presented` comes from the client's `Hello` or its HTTP bearer header. It is a token, a JWT,
    /// or `principal:NUMBER` from a node that acts for that principal. The client's certificate is
    /// used only if `presented` is empty.
    ///
    /// # Errors
    /// The code and the text with which to refuse the client. The text never quotes `presented`.
    pub fn verify(
        &self,
        handshake: &Handshake,
        presented: &[u8],
        unix_ms: u64,
    ) -> Result<Verified, (Code, String)> {
        credential::identify(&self.state.load(), self.is_required(), handshake, presented, unix_ms)
    }

    /// Like [`Security::verify`], but does not check whether the client's CA has been removed since
    /// the handshake. Use it for a connection that makes one request right after its handshake.
    ///
    /// # Errors
    /// As [`Security::verify`].
    pub fn credential(
        &self,
        remote: &Remote,
        presented: &[u8],
        unix_ms: u64,
    ) -> Result<Credential, (Code, String)> {
        let handshake = Handshake { remote: remote.clone(), anchor: None };
        self.verify(&handshake, presented, unix_ms).map(|it| it.credential)
    }

    /// Encodes and signs a console login. Returns `None` for an anonymous or delegated credential.
    pub fn sign_login(&self, login: &Login) -> Option<String> {
        login::sign(&self.state.load().login_keys[0], login)
    }

    /// Checks a console login that any node of the cluster has signed.
    ///
    /// # Errors
    /// The code and the text with which to refuse the request.
    pub fn verify_login(&self, text: &[u8], unix_ms: u64) -> Result<Login, (Code, String)> {
        match login::open(&self.state.load().login_keys, text) {
            Some(login) if login.expires_unix_ms <= unix_ms => {
                Err((Code::CredentialExpired, "the login has expired. Log in again".into()))
            }
            Some(login) if login.verified.anchor.is_none_or(|it| self.trusts(&it)) => Ok(login),
            _ => {
                Err((Code::CredentialRevoked, "the login is no longer valid. Log in again".into()))
            }
        }
    }

    /// True if the session's other side is a node whose CA has been retired since the handshake.
    /// The session must then be closed.
    pub fn is_retired(&self, session: &Session) -> bool {
        matches!(session.remote(), Remote::Node(_))
            && !self.state.load().ca_names.iter().any(|name| name == session.issuer())
    }

    /// True if the node's security files still contain this initial admin token, JWT key or client
    /// CA.
    pub fn trusts(&self, anchor: &Anchor) -> bool {
        self.state.load().anchors.contains(anchor)
    }

    /// Notices for the operator about an expired certificate or unusable JWT keys.
    pub fn warnings(&self) -> Vec<String> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner).warnings(unix_ms())
    }

    /// The expiry of every certificate in use.
    pub fn expiries(&self) -> Vec<Expiry> {
        self.state.load().expiries.clone()
    }

    /// The fingerprints of the node CAs, starting with the CA that issues new certificates.
    pub fn fingerprints(&self) -> Vec<Fingerprint> {
        self.state.load().fingerprints.clone()
    }
}

impl fmt::Debug for Security {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Security").field("settings", &self.settings).finish_non_exhaustive()
    }
}
