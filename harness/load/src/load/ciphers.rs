//! The TLS state of the generator's connections.

use node::bench::streams::Streams;
use std::io;
use tls::Session;

/// A TLS session for each connection, and the buffers that they share.
pub(super) struct Ciphers {
    sessions: Vec<Option<Session>>,
    ciphertext: Vec<u8>,
    plaintext: Vec<u8>,
}

impl Ciphers {
    pub fn new(connections: usize) -> Ciphers {
        let sessions = (0..connections).map(|_| None).collect();
        Ciphers { sessions, ciphertext: Vec::new(), plaintext: Vec::new() }
    }

    /// Replaces the TLS session of a connection. `None` means plain TCP.
    pub fn attach(&mut self, conn: usize, session: Option<Session>) {
        self.sessions[conn] = session;
    }

    /// Like [`Streams::send`], but encrypts `bytes` if the connection uses TLS.
    #[inline]
    pub fn send(
        &mut self,
        streams: &mut Streams,
        conn: usize,
        bytes: &mut Vec<u8>,
    ) -> io::Result<()> {
        let Some(session) = &mut self.sessions[conn] else { return streams.send(conn, bytes) };
        // Encrypt only when `streams` can take the ciphertext at once. All connections share
        // `self.ciphertext`, so it must be left empty. Letting the plaintext accumulate meanwhile
        // also makes TLS records as large as possible.
        if bytes.is_empty() || !streams.can_send(conn) {
            return Ok(());
        }
        session.send(bytes);
        bytes.clear();
        session.take_output(&mut self.ciphertext);
        streams.send(conn, &mut self.ciphertext)
    }

    /// Returns the plain text of bytes that a connection has received, or `None` if they are not
    /// valid TLS records.
    #[inline]
    pub fn receive<'a>(&'a mut self, conn: usize, bytes: &'a [u8]) -> Option<&'a [u8]> {
        let Some(session) = &mut self.sessions[conn] else { return Some(bytes) };
        self.plaintext.clear();
        session.receive(bytes, &mut self.plaintext).ok()?;
        Some(&self.plaintext)
    }
}
