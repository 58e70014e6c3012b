//! Connection setup: host name lookup, the client's `Hello` and the node's `Welcome`.

use crate::core::{ConnectionError, NodeError};
use std::fmt::Display;
use std::net::{SocketAddr, ToSocketAddrs};
use wire::Header;
use wire::message::{Error as Refusal, Hello, Welcome};

pub(super) const NO_ADDRESS: &str = "the host name resolves to no address";
pub(super) const NO_WELCOME: &str = "the connection was accepted, but the handshake timed out";
pub(super) const CLOSED: &str = "the node closed the connection";
pub(crate) const WRONG_PORT: &str = "the reply is not in Tercet's native protocol. Use the node's --listen port (7400 by default), not its HTTP or Redis port";

/// Returns the socket addresses of "host:port". It may block for seconds.
pub(crate) fn look_up(address: &str) -> Result<Vec<SocketAddr>, String> {
    address.to_socket_addrs().map(Iterator::collect).map_err(|e| e.to_string())
}

/// Encodes a `Hello` as a frame.
pub(crate) fn frame_of(hello: &Hello<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    wire::frame(&mut bytes, &Header::new(Hello::KIND, 0), |out| hello.encode(out));
    bytes
}

/// Returns a connection error with this text.
pub(crate) fn failed(why: impl Display) -> ConnectionError {
    ConnectionError::io(&wire::text::without_errno(&why.to_string()))
}

/// Decodes an error frame. An access denial keeps its error code for the caller, and any other
/// error becomes plain text.
pub(crate) fn refusal(body: &[u8]) -> ConnectionError {
    match Refusal::decode(body).map(|refusal| NodeError::of(&refusal.into())) {
        Ok(said) if said.denial().is_some() => ConnectionError::Said(said.into_owned()),
        Ok(said) => failed(said),
        Err(error) => failed(error),
    }
}

/// Decodes the answer to a hello.
pub(super) fn welcome(header: &Header, body: &[u8]) -> Result<Welcome, ConnectionError> {
    if header.kind == Refusal::KIND {
        return Err(refusal(body));
    }
    if header.kind != Welcome::KIND {
        return Err(failed(format!("expected a welcome, got message kind {:#x}", header.kind.0)));
    }

    let welcome = Welcome::decode(body).map_err(failed)?;
    let version = welcome.version;
    if !(wire::header::VERSION..=wire::header::PROTOCOL_MAX).contains(&version) {
        return Err(failed(format!("the node chose unsupported protocol version {version}")));
    }
    Ok(welcome)
}
