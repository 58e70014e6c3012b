//! A blocking connection to a node, with or without TLS.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// A connection to any port of a node. [`Credentials::connect`](super::Credentials::connect) opens
/// one.
pub enum Socket {
    /// Plain TCP.
    Plain(TcpStream),
    /// TLS. The handshake happens during the first read or write.
    Tls(Box<tls::Stream<TcpStream>>),
}

impl Socket {
    /// Sets `wait_max` as the timeout for subsequent reads and writes.
    ///
    /// # Errors
    /// If `wait_max` is zero.
    pub fn wait_at_most(&self, wait_max: Duration) -> io::Result<()> {
        let tcp = match self {
            Socket::Plain(tcp) => tcp,
            Socket::Tls(stream) => stream.get_ref(),
        };
        tcp.set_read_timeout(Some(wait_max))?;
        tcp.set_write_timeout(Some(wait_max))
    }

    /// Returns the TCP stream and its TLS state, for a caller that does its own I/O.
    pub fn into_parts(self) -> (TcpStream, Option<tls::Session>) {
        match self {
            Socket::Plain(tcp) => (tcp, None),
            Socket::Tls(stream) => {
                let (session, tcp) = stream.into_parts();
                (tcp, Some(session))
            }
        }
    }
}

impl Read for Socket {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(tcp) => tcp.read(buffer),
            Socket::Tls(stream) => stream.read(buffer),
        }
    }
}

impl Write for Socket {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Socket::Plain(tcp) => tcp.write(bytes),
            Socket::Tls(stream) => stream.write(bytes),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match self {
            Socket::Plain(tcp) => tcp.flush(),
            Socket::Tls(stream) => stream.flush(),
        }
    }
}
