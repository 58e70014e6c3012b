//! A [`Session`] over a blocking socket.

use crate::session::Session;
use std::io::{self, Read, Write};

/// The most that is read from the socket at a time: one full TLS record.
const READ_BYTES: usize = 17 << 10;

/// A TLS connection that reads and writes like its socket, whose timeouts apply. The first read or write runs the handshake.
///
/// A TLS failure is an I/O error from which [`Error::of`](crate::Error::of) recovers it. A socket that ends without TLS's
/// closing message reads as the end of the stream: frames and HTTP bodies carry their own lengths.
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
    /// Runs `session` over `socket`.
    pub fn new(session: Session, socket: S) -> Stream<S> {
        Stream { session, socket, plaintext: Vec::new(), consumed: 0, unwritten: Vec::new() }
    }

    /// The socket.
    pub fn get_ref(&self) -> &S {
        &self.socket
    }

    /// The session.
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// The session and the socket. Call it after a complete reply: plaintext that was decrypted but not read is lost.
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
            if !self.read_input()? {
                let text = "the other side closed the connection during the TLS handshake";
                return Err(io::Error::new(io::ErrorKind::UnexpectedEof, text));
            }
            self.write_output()?;
        }
        Ok(())
    }

    /// Tells the other side that nothing more is sent.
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

    /// Reads from the socket once. Returns false at its end.
    fn read_input(&mut self) -> io::Result<bool> {
        // A session that has failed repeats its error.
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
            // The alert is a courtesy; the TLS error is the one to report.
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
            if !self.read_input()? {
                return Ok(0);
            }
        }
        let count = (&self.plaintext[self.consumed..]).read(buffer)?;
        self.consumed += count;
        Ok(count)
    }
}

impl<S: Read + Write> Write for Stream<S> {
    /// Encrypts and writes all of `bytes`. After an error an unknown part of them has been sent, so do not retry.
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
