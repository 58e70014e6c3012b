//! The HTTP request that delivers a batch of spans to the collector. It blocks, with a timeout on
//! each socket operation.

use crate::config::Collector;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

/// The timeout for connecting, for each write, and for the response.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// The maximum number of bytes read from the response's status line.
const STATUS_LINE_BYTES_MAX: u64 = 200;

/// Posts a JSON document to the collector over a new connection.
pub(super) fn post(collector: &Collector, json: &[u8]) -> io::Result<()> {
    let Collector { address, path } = collector;
    let mut stream = connect(address)?;
    stream.set_write_timeout(Some(SILENCE_MAX))?;
    stream.set_read_timeout(Some(SILENCE_MAX))?;

    let head = format!(
        "POST {path} HTTP/1.1\r\nHost: {address}\r\nContent-Type: application/json\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        json.len()
    );
    stream.write_all(&[head.as_bytes(), json].concat()).map_err(as_silence)?;

    let mut answer = BufReader::new(stream).take(STATUS_LINE_BYTES_MAX);
    let mut line = vec![];
    answer.read_until(b'\n', &mut line).map_err(as_silence)?;

    // A successful status line is `HTTP/1.1 2xx ...`.
    let status_code = line.split(|byte| *byte == b' ').nth(1);
    match status_code {
        Some([b'2', _, _]) if line.starts_with(b"HTTP/") => Ok(()),
        _ => {
            let said = line.trim_ascii().escape_ascii();
            Err(io::Error::other(format!("it responded with \"{said}\"")))
        }
    }
}

/// Resolves `address`, and tries each result in order until a connection succeeds.
fn connect(address: &str) -> io::Result<TcpStream> {
    let mut connected = Err(io::Error::other("its host name resolves to no address"));
    for address in address.to_socket_addrs()? {
        connected = connected.or_else(|_| TcpStream::connect_timeout(&address, SILENCE_MAX));
    }
    connected
}

/// Replaces the operating system's obscure message for a socket timeout.
fn as_silence(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::WouldBlock => {
            io::Error::other(format!("it did not respond within {SILENCE_MAX:?}"))
        }
        _ => error,
    }
}
