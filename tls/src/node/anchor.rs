//! Trust anchors: the entries in a node's security files on which accepted credentials depend.

use crate::digest::sha256;
use crate::session::Remote;
use wire::auth::Credential;

/// The hash of an initial admin token, a JWT key or a client CA. It is the same on every node.
///
/// An open connection keeps its anchor, so checking it after a reload needs no signature.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Anchor(pub(super) [u8; 32]);

impl Anchor {
    /// An anchor that no file contains.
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
    /// A client without a certificate.
    pub const ANONYMOUS: Handshake = Handshake { remote: Remote::Unknown, anchor: None };
}

/// A credential that the node's files accept. The policy may still refuse it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Verified {
    /// The credential.
    pub credential: Credential,
    /// The entry that it depends on. A token of the policy has none.
    pub anchor: Option<Anchor>,
}

impl From<Credential> for Verified {
    fn from(credential: Credential) -> Verified {
        Verified { credential, anchor: None }
    }
}
