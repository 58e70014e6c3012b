//! The hello and the welcome, and the blocking connections that administrative calls use.

use crate::core::{NodeError, hello};
use crate::limits::{CONNECT_MAX, SILENCE_MAX};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use wire::Header;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{Error as Refusal, Hello, Welcome};

pub(super) const NO_ADDRESS: &str = "the host name resolves to no address";
pub(super) const NO_WELCOME: &str = "the connection was accepted, but the handshake timed out";

/// Returns the socket addresses of "host:port". It may block for seconds.
pub(crate) fn look_up(address: &str) -> Result<Vec<SocketAddr>, String> {
    address.to_socket_addrs().map(Iterator::collect).map_err(|e| e.to_string())
}

/// Returns the frame of a hello.
pub(crate) fn frame_of(hello: &Hello<'_>) -> Vec<u8> {
    let mut bytes = Vec::new();
    wire::frame(&mut bytes, &Header::new(Hello::KIND, 0), |out| hello.encode(out));
    bytes
}

/// Decodes the answer to a hello.
pub(super) fn welcome(header: &Header, body: &[u8]) -> Result<Welcome, String> {
    if header.kind == Refusal::KIND {
        let refusal = Refusal::decode(body).map_err(|e| e.to_string())?;
        return Err(NodeError::of(&refusal.into()).to_string());
    }
    if header.kind != Welcome::KIND {
        return Err(format!("expected a welcome, got message kind {:#x}", header.kind.0));
    }
    let welcome = Welcome::decode(body).map_err(|e| e.to_string())?;
    if !(wire::header::VERSION..=wire::header::PROTOCOL_MAX).contains(&welcome.version) {
        return Err(format!("the node chose unsupported protocol version {}", welcome.version));
    }
    Ok(welcome)
}

/// Connects to "host:port".
pub(crate) fn dial(address: &str) -> Result<TcpStream, String> {
    let mut last = String::from(NO_ADDRESS);
    for target in look_up(address)? {
        match TcpStream::connect_timeout(&target, CONNECT_MAX) {
            Ok(stream) => {
                stream.set_nodelay(true).map_err(|e| e.to_string())?;
                stream.set_write_timeout(Some(SILENCE_MAX)).map_err(|e| e.to_string())?;
                return Ok(stream);
            }
            Err(error) => last = error.to_string(),
        }
    }
    Err(last)
}

/// Connects to an engine without a session, under a display name. Returns the connection, the
/// welcome, and the bytes that came after it.
pub(crate) fn visit(
    address: &str,
    engine: u32,
    name: &str,
) -> Result<(TcpStream, Welcome, Vec<u8>), String> {
    let mut stream = dial(address)?;
    stream.write_all(&frame_of(&hello(engine, name))).map_err(|e| e.to_string())?;
    stream.set_read_timeout(Some(CONNECT_MAX)).map_err(|e| e.to_string())?;
    let mut bytes = Vec::new();
    let (header, body, used) = read_frame(&stream, &mut bytes)?;
    stream.set_read_timeout(None).map_err(|e| e.to_string())?;
    bytes.drain(..used);
    Ok((stream, welcome(&header, &body)?, bytes))
}

/// Reads until a whole frame is at the front of `bytes`: its header, its body, and its length.
pub(crate) fn read_frame(
    mut stream: &TcpStream,
    bytes: &mut Vec<u8>,
) -> Result<(Header, Vec<u8>, usize), String> {
    let mut piece = [0u8; 4096];
    loop {
        if let Some(frame) = wire::split(bytes, FRAME_BYTES_MAX).map_err(|e| e.to_string())? {
            return Ok((frame.header, frame.body.to_vec(), frame.used));
        }
        match stream.read(&mut piece).map_err(|e| e.to_string())? {
            0 => return Err(String::from("the node closed the connection")),
            n => bytes.extend_from_slice(&piece[..n]),
        }
    }
}
