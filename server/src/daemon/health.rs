//! `tercetd --check-ready`: a health check for a container image that has no shell and no curl.
//!
//! The check loads the same configuration as the node, so it finds the HTTP address regardless of
//! where that is set.

use std::io::{self, Read, Write};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpStream};
use std::time::Duration;

/// The timeout for connecting to the node, and for its response.
const WAIT_MAX: Duration = Duration::from_secs(2);
/// The maximum number of response bytes that are read.
const ANSWER_BYTES_MAX: u64 = 16 << 10;

/// The node is not ready, or does not respond.
#[derive(Debug, thiserror::Error)]
#[error("the node at {address} is not ready: {why}")]
pub struct Unready {
    address: SocketAddr,
    why: String,
}

/// Requests `/readyz` from the node that listens on the address `http`.
pub fn check(http: SocketAddr) -> Result<(), Unready> {
    let address = match http.ip() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => (Ipv4Addr::LOCALHOST, http.port()).into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => (Ipv6Addr::LOCALHOST, http.port()).into(),
        _ => http,
    };

    let answer = ask(address).map_err(|e| Unready { address, why: e.to_string() })?;
    if answer.starts_with("HTTP/1.1 200 ") {
        return Ok(());
    }
    let why = detail(&answer).unwrap_or_else(|| "the response is not from a Tercet node".into());
    Err(Unready { address, why })
}

fn ask(address: SocketAddr) -> io::Result<String> {
    let mut stream = TcpStream::connect_timeout(&address, WAIT_MAX)?;
    stream.set_read_timeout(Some(WAIT_MAX))?;
    let request = format!("GET /readyz HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes())?;
    io::read_to_string(stream.take(ANSWER_BYTES_MAX))
}

/// Extracts the `detail` of the problem document in a response.
fn detail(answer: &str) -> Option<String> {
    let (_, body) = answer.split_once("\r\n\r\n")?;
    let problem: serde_json::Value = serde_json::from_str(body).ok()?;
    problem["detail"].as_str().map(String::from)
}
