//! TLS 1.3 for clients, peers and HTTP, and the certificates and credentials around it. This is the
//! only crate that names rustls, rcgen or a JWT library.
//!
//! | feature | adds |
//! |---|---|
//! | none | [`Connector`], [`Session`] and [`Stream`]: what a client needs |
//! | `issue` | `NodeSecret`: the cluster's CAs, which `tercet init` creates |
//! | `node` | `Security`: a node's certificates, their reloading, and the credentials of its clients |
//! | `testing` | certificates and JWTs for tests |
//!
//! # Invariants
//!
//! - A node CA identifies nodes only, and a client CA identifies clients only.
//! - Sessions are never resumed, so each connection is checked against the CAs that are trusted
//!   when it starts.
//! - No error and no `Debug` output contains a key or a token.

mod connector;
mod digest;
mod error;
mod exit;
#[cfg(feature = "issue")]
mod issue;
#[cfg(feature = "node")]
mod node;
mod pem;
mod session;
mod stream;
#[cfg(any(feature = "testing", all(test, feature = "node")))]
pub mod testing;
#[cfg(all(test, feature = "node"))]
mod tests;
mod verifier;

pub use connector::{Connector, Trust};
pub use digest::{Fingerprint, TOKEN_PREFIX, new_token, sha256};
pub use error::{Error, ErrorKind};
#[cfg(feature = "issue")]
pub use issue::NodeSecret;
#[cfg(feature = "node")]
pub use node::{Anchor, Expiry, Handshake, JwtSettings, Login, Security, Settings, Verified};
pub use session::{HANDSHAKE_BYTES_MAX, HANDSHAKE_RECORD, Remote, Session, claims_peer};
pub use stream::Stream;
