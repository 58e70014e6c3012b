//! Decides whether a new connection is acceptable under the node's security mode (open, optional
//! TLS or required TLS). The data plane and the bootstrap driver both apply these rules.

use super::throttle::Throttle;
use std::net::SocketAddr;
use tls::{Remote, Security};
use wire::Code;

/// The value of `Hello::name` which announces that a `Reach` request follows. `Reach` asks which
/// node listens at an address. It has no credential field, so its sender first authenticates with
/// such a hello.
pub const QUESTION_NAME: &[u8] = b"reach";

/// The reason for which a connection is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// The code of the error frame. It is never [`Code::WrongCluster`], which would make a starting
    /// node give up.
    pub code: Code,
    /// The text of the error frame.
    pub text: String,
}

impl Refusal {
    fn new(code: Code, text: impl Into<String>) -> Refusal {
        Refusal { code, text: text.into() }
    }

    /// The refusal with which a node without security answers a TLS handshake. It is sent in plain
    /// text. A peer for which TLS is optional then reconnects without TLS.
    pub fn unwanted_tls() -> Refusal {
        let text = "a TLS handshake arrived, but this node runs without TLS. Start it with --node-secret, or connect without TLS";
        Refusal::new(Code::BadFrame, text)
    }

    /// The refusal of a relayed connection that is not a client's.
    pub fn relayed_peer_frame() -> Refusal {
        Refusal::new(Code::NotAllowed, "a relayed connection must begin with a client's hello")
    }

    /// Returns the refusal that a node sends to a plain-text connection if TLS is required.
    pub fn plain_text() -> Refusal {
        let text = "this node requires TLS. Connect with a tercets:// connection string; a node needs --node-secret";
        Refusal::new(Code::CredentialMissing, text)
    }
}

/// Decides whether a connection may send peer frames. `remote` is `None` without TLS. Returns the
/// node id in the remote end's certificate, or `None` without TLS.
///
/// # Errors
/// If the connection uses TLS without a node certificate, or uses plain text while security is
/// required.
pub fn admit_peer(
    security: Option<&Security>,
    remote: Option<&Remote>,
) -> Result<Option<u32>, Refusal> {
    match remote {
        Some(Remote::Node(node)) => Ok(Some(*node)),
        Some(_) => Err(Refusal::new(Code::NotAllowed, "a peer frame needs a node certificate")),
        None if security.is_some_and(Security::is_required) => Err(Refusal::plain_text()),
        None => Ok(None),
    }
}

/// Checks `claimed`, the sender's node id in a frame, against `proved`, the id in the sender's
/// certificate as returned by [`admit_peer`].
///
/// # Errors
/// If `proved` is `Some` and differs from `claimed`.
pub fn check_node(proved: Option<u32>, claimed: u32) -> Result<(), Refusal> {
    match proved {
        Some(proved) if proved != claimed => Err(Refusal::new(
            Code::NotAllowed,
            format!("the certificate of node {proved} was used for node {claimed}"),
        )),
        _ => Ok(()),
    }
}

/// Like [`check_node`], for the hello of an incoming connection. It also accepts node id 0, which
/// no member has. A node sends that id when it only wants to learn who listens at this address.
///
/// # Errors
/// When the ids differ.
pub fn check_caller(proved: Option<u32>, claimed: u32) -> Result<(), Refusal> {
    if claimed == 0 { Ok(()) } else { check_node(proved, claimed) }
}

/// The cause of a refusal. Each cause has its own rate limit in the log, so that a flood of one
/// cause does not hide the others.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// The connection uses TLS on a node without TLS, or plain text on a node that requires TLS.
    Mode,
    /// A handshake failed or timed out.
    Handshake,
    /// A credential or a peer's identity was refused.
    Identity,
}

/// Logs a refused connection, unless too many have been logged lately.
pub fn log(cause: Cause, from: impl FnOnce() -> Option<SocketAddr>, text: &str) {
    static THROTTLES: [Throttle; 3] = [const { Throttle::new() }; 3];
    if let Some(suppressed) = THROTTLES[cause as usize].admit() {
        let from = from().map(tracing::field::display);
        let suppressed = (suppressed > 0).then_some(suppressed);
        tracing::warn!(from, suppressed, "refused a connection: {text}");
    }
}
