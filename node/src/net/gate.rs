//! The rules of the security modes for a new connection. The data plane and the bootstrap driver both apply them.

use super::throttle::Throttle;
use std::net::SocketAddr;
use tls::{Remote, Security};
use wire::Code;

/// The client name of a hello whose only purpose is to authenticate the next frame, a probe that has no credential
/// field.
pub const QUESTION_NAME: &[u8] = b"reach";

/// The reason for which a connection is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Refusal {
    /// The code of the error frame. It is never [`Code::WrongCluster`], which would make a starting node give up.
    pub code: Code,
    /// The text of the error frame.
    pub text: String,
}

impl Refusal {
    fn new(code: Code, text: impl Into<String>) -> Refusal {
        Refusal { code, text: text.into() }
    }

    /// For a TLS handshake on an open node. It is sent in plain text, which tells a peer in optional mode to fall back.
    pub fn unwanted_tls() -> Refusal {
        let text = "a TLS handshake arrived, but this node runs without TLS. Start it with --node-secret, or connect without TLS";
        Refusal::new(Code::BadFrame, text)
    }

    /// For plain text on a node that requires security.
    pub fn plain_text() -> Refusal {
        let text = "this node requires TLS. Connect with a tercets:// connection string; a node needs --node-secret";
        Refusal::new(Code::CredentialMissing, text)
    }
}

/// Decides whether a connection's peer frames may be parsed. `remote` is `None` without TLS. Returns the node id that its
/// certificate proves, if it has one.
///
/// # Errors
/// For TLS without a node certificate, and for plain text if security is required.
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

/// Compares the node id in a frame with the one that [`admit_peer`] returned.
///
/// # Errors
/// When they differ.
pub fn check_node(proved: Option<u32>, claimed: u32) -> Result<(), Refusal> {
    match proved {
        Some(proved) if proved != claimed => Err(Refusal::new(
            Code::NotAllowed,
            format!("the certificate of node {proved} was used for node {claimed}"),
        )),
        _ => Ok(()),
    }
}

/// As [`check_node`], for the hello of a caller. A probe names node 0, which is no member.
///
/// # Errors
/// When the ids differ.
pub fn check_caller(proved: Option<u32>, claimed: u32) -> Result<(), Refusal> {
    if claimed == 0 { Ok(()) } else { check_node(proved, claimed) }
}

/// The cause of a refusal. Each has its own limit in the log, so that a flood of one hides no other.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Cause {
    /// TLS on an open node, or plain text on one that requires TLS.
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
