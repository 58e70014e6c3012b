//! A [`Session`] over a blocking socket.

use crate::session::Session;
use std::io::{self, Read, Write};

/// The size of one socket read, in bytes. A full TLS record fits.
const READ_BYTES: usize = 17 << 10;

/// A blocking TLS stream over a socket. The socket's timeouts apply. The first read or write runs
/// the handshake.
///
/// A TLS failure is wrapped in an I/O error, and [`Error::of`](crate::Error::of) extracts it.
///
/// If the socket closes without a TLS `close_notify`, a read reports a normal end of stream.
/// Truncation is still detected, because frames and HTTP bodies carry their own lengths.
pub struct Stream<S> {
    session: Session,
    socket: S,
    /// Decrypted bytes, of which the first `consumed` have been read.
    plaintext: Vec<u8>,
    consumed: usize,
    /// Encrypted bytes that the socket has not taken yet.
    unwritten: Vec<u8>,
}

impl<S: Read + Write> Stream<S> {
    /// Creates a stream that uses `session` to encrypt and decrypt the traffic on `socket`.
    pub fn new(session: Session, socket: S) -> Stream<S> {
        Stream { session, socket, plaintext: Vec::new(), consumed: 0, unwritten: Vec::new() }
    }

    /// The socket.
    pub fn get_ref(&self) -> &S {
        &self.socket
    }

    /// Returns the TLS session.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Returns the TLS session and the socket. Call this only after reading a complete reply,
    /// because decrypted but unread bytes are lost.
    pub fn into_parts(self) -> (Session, S) {
        (self.session, self.socket)
    }

    /// Completes the handshake.
    ///
    /// # Errors
    /// When TLS or the socket fails.
    pub fn handshake(&mut self) -> io::Result<()> {
        self.write_output()?;
        while self.session.is_handshaking() {
            let is_open = self.read_input()?;
            if !is_open {
                let text = "the other side closed the connection during the TLS handshake";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
            self.write_output()?;
        }
        Ok(())
    }

    /// Notifies the other side that no more data will be sent.
    ///
    /// # Errors
    /// When the socket fails.
    pub fn close(&mut self) -> io::Result<()> {
        self.session.close();
        self.flush()
    }

    fn write_output(&mut self) -> io::Result<()> {
        self.session.take_output(&mut self.unwritten);

        let mut written = 0;
        let result = loop {
            if written == self.unwritten.len() {
                break Ok(());
            }
            match self.socket.write(&self.unwritten[written..]) {
                Ok(0) => break Err(io::ErrorKind::WriteZero.into()),
                Ok(count) => written += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => break Err(error),
            }
        };

        self.unwritten.drain(..written);
        result
    }

    /// Reads from the socket once, and decrypts the bytes. Returns false if the other side has
    /// closed the session or the socket.
    fn read_input(&mut self) -> io::Result<bool> {
        // Pass empty input first, so that a session that has already failed returns its error here.
        self.session.receive(&[], &mut self.plaintext)?;
        if self.session.is_closed() {
            return Ok(false);
        }

        let mut ciphertext = [0; READ_BYTES];
        let count = match self.socket.read(&mut ciphertext) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(true),
            count => count?,
        };

        if let Err(error) = self.session.receive(&ciphertext[..count], &mut self.plaintext) {
            // Try to send the alert, but report the TLS error even if that write fails.
            let _ = self.write_output();
            return Err(error.into());
        }
        Ok(count > 0)
    }
}

impl<S: Read + Write> Read for Stream<S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.session.is_handshaking() {
            self.handshake()?;
        }

        while self.consumed == self.plaintext.len() && !buffer.is_empty() {
            self.plaintext.clear();
            self.consumed = 0;
            let is_open = self.read_input()?;
            if !is_open {
                return Ok(0);
            }
        }

        let count = (&self.plaintext[self.consumed..]).read(buffer)?;
        self.consumed += count;
        Ok(count)
    }
}

impl<S: Read + Write> Write for Stream<S> {
    /// Encrypts and writes all of `bytes`. After an error an unknown part of them has been sent, so
    /// do not retry.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.handshake()?;
        self.session.send(bytes);
        self.write_output()?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        self.write_output()?;
        self.socket.flush()
    }
}
