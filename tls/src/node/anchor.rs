//! Trust anchors, which identify the admin token, JWT key or client CA that validated a credential.

use crate::digest::sha256;
use crate::session::Remote;
use wire::auth::Credential;

/// A trust anchor: the initial admin token, JWT key or client CA that validated a credential. It is
/// identified by a hash, which is the same on every node.
///
/// Each connection stores the anchor of its credential. After reloading its security files, the
/// node only has to check that they still contain that anchor. It need not verify any signature
/// again.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Anchor(pub(super) [u8; 32]);

impl Anchor {
    /// A placeholder that is never trusted. It is used for a client certificate that no current
    /// client CA verifies.
    pub(super) const WITHDRAWN: Anchor = Anchor([0; 32]);

    pub(super) fn of(parts: &[&[u8]]) -> Anchor {
        Anchor(sha256(&parts.concat()))
    }
}

/// The outcome of a client's TLS handshake.
#[derive(Clone, Debug)]
pub struct Handshake {
    /// The identity in the client's certificate.
    pub remote: Remote,
    /// The client CA that signed the certificate.
    pub(super) anchor: Option<Anchor>,
}

impl Handshake {
    /// The handshake result for a client that presented no certificate.
    pub const ANONYMOUS: Handshake = Handshake { remote: Remote::Unknown, anchor: None };
}

/// A credential that has passed the checks against the node's security files. The cluster's access
/// policy may still refuse it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verified {
    /// The credential.
    pub credential: Credential,
    /// The trust anchor that validated the credential. A token that is listed in the access policy
    /// has none.
    pub anchor: Option<Anchor>,
}

impl From<Credential> for Verified {
    fn from(credential: Credential) -> Verified {
        Verified { credential, anchor: None }
    }
}
