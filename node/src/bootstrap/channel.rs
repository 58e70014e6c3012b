//! A blocking connection with a deadline, in plain text or over TLS as the security mode demands.

use crate::net::Socket;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};
use tls::{Remote, Security, Session};

/// A blocking connection whose reads all share one deadline, so that a slow sender cannot prolong
/// the exchange.
pub struct Channel {
    stream: TcpStream,
    tls: Option<Session>,
    until: Instant,
}

impl Channel {
    /// Connects to a node. The connect, the TLS handshake and the subsequent exchange each time out
    /// after `time`. If TLS is optional, a node that answers the handshake in plain text is dialled
    /// again without TLS.
    pub fn dial(
        security: Option<&Security>,
        address: impl ToSocketAddrs,
        time: Duration,
    ) -> io::Result<Channel> {
        let (stream, address) = connect(address, time)?;
        let Some(security) = security else { return Channel::new(stream, None, time) };

        let session = security.peer_connector().connect(&address.ip().to_string())?;
        let mut channel = Channel::new(stream, Some(session), time)?;
        match channel.handshake() {
            Ok(()) => Ok(Channel { until: Instant::now() + time, ..channel }),
            Err(error) if is_plain_text(&error) && !security.is_required() => {
                Channel::dial(None, address, time)
            }
            Err(error) => Err(error),
        }
    }

    /// Takes over a connection from a data thread.
    pub fn adopt(Socket { fd, tls, .. }: Socket, time: Duration) -> io::Result<Channel> {
        Channel::new(fd.into(), tls.map(|session| *session), time)
    }

    pub fn new(stream: TcpStream, tls: Option<Session>, time: Duration) -> io::Result<Channel> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(false)?;
        stream.set_write_timeout(Some(time))?;
        Ok(Channel { stream, tls, until: Instant::now() + time })
    }

    /// Waits for the first byte of an accepted connection, and leaves it unread. Returns true if
    /// that byte starts a TLS handshake.
    pub fn starts_tls(&mut self) -> io::Result<bool> {
        let mut first = [0];
        match self.receive(|stream| stream.peek(&mut first))? {
            0 => Err(ErrorKind::UnexpectedEof.into()),
            _ => Ok(first == [tls::HANDSHAKE_RECORD]),
        }
    }

    /// Encrypts all further traffic on the connection with the TLS `session`.
    pub fn secure(&mut self, session: Session) {
        self.tls = Some(session);
    }

    /// The identity that the other side's certificate proves; `None` without TLS.
    pub fn remote(&self) -> Option<&Remote> {
        self.tls.as_ref().map(Session::remote)
    }

    pub fn address(&self) -> Option<SocketAddr> {
        self.stream.peer_addr().ok()
    }

    pub fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        let Some(session) = &mut self.tls else { return self.stream.write_all(bytes) };
        let mut ciphertext = Vec::new();
        session.send(bytes);
        session.take_output(&mut ciphertext);
        self.stream.write_all(&ciphertext)
    }

    /// Reads from the socket once, and appends any resulting plaintext.
    pub fn read(&mut self, plaintext: &mut Vec<u8>) -> io::Result<()> {
        let mut piece = [0; 4096];
        let piece = match self.receive(|mut stream| stream.read(&mut piece))? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            count => &piece[..count],
        };

        let Some(session) = &mut self.tls else {
            plaintext.extend_from_slice(piece);
            return Ok(());
        };
        let received = session.receive(piece, plaintext);
        // Flush the TLS session's output before returning any error. The output may be handshake
        // messages, or the alert that reports the error to the other side.
        let written = self.write(&[]);
        received?;
        written
    }

    /// Completes the TLS handshake. No plaintext can arrive during it, because a node sends data
    /// only in reply to a request.
    fn handshake(&mut self) -> io::Result<()> {
        self.write(&[])?;
        while self.tls.as_ref().is_some_and(Session::is_handshaking) {
            self.read(&mut Vec::new())?;
        }
        Ok(())
    }

    /// Runs a blocking read within the remaining time. The kernel does not restart a read with a
    /// timeout after a signal, so this function does.
    fn receive(&self, mut read: impl FnMut(&TcpStream) -> io::Result<usize>) -> io::Result<usize> {
        loop {
            let left = self.until.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Err(ErrorKind::TimedOut.into());
            }
            self.stream.set_read_timeout(Some(left))?;

            match read(&self.stream) {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                result => return result,
            }
        }
    }
}

fn is_plain_text(error: &io::Error) -> bool {
    tls::Error::of(error).is_some_and(|error| error.kind() == tls::ErrorKind::PlainText)
}

fn connect(address: impl ToSocketAddrs, time: Duration) -> io::Result<(TcpStream, SocketAddr)> {
    let until = Instant::now() + time;
    let mut last = io::Error::new(ErrorKind::NotFound, "the host name resolves to no address");

    let addresses = Vec::from_iter(address.to_socket_addrs()?);
    for (untried, address) in (1..=addresses.len() as u32).rev().zip(addresses) {
        // Split the remaining time among the addresses, so that an unresponsive address cannot use
        // all of it.
        let left = until.saturating_duration_since(Instant::now()) / untried;
        if left.is_zero() {
            break;
        }
        match TcpStream::connect_timeout(&address, left) {
            Ok(stream) => return Ok((stream, address)),
            Err(error) => last = error,
        }
    }
    Err(last)
}
