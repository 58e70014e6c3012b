//! A TLS session split into halves, so that one thread can read a socket while another writes it.
//!
//! # Invariants
//! - The session's mutex is not held during a system call.
//! - Only the [`Encryptor`] takes output from a healthy session, so records are sent in order.

use super::handshake::CLOSED;
use super::secure::Session;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// The maximum number of bytes that one read takes from the socket.
const READ_BYTES: usize = 64 << 10;
const NO_TLS: &str = "the node did not answer the TLS handshake, so it probably runs without TLS. Start it with --node-secret, or connect to HOST:PORT without tercets://";

/// The sending half of a TLS session.
pub(crate) struct Encryptor(Arc<Mutex<Session>>);

/// The receiving half of a TLS session.
pub(crate) struct Decryptor {
    session: Arc<Mutex<Session>>,
    ciphertext: Box<[u8]>,
    /// Decrypted bytes that the caller has yet to take. Even a read that fails may add bytes here.
    pub plaintext: Vec<u8>,
    /// True if the last read left the TLS session with output to send, such as the final handshake
    /// message.
    pub wants_write: bool,
}

pub(crate) fn split(session: Session) -> (Encryptor, Box<Decryptor>) {
    let session = Arc::new(Mutex::new(session));
    let decryptor = Decryptor {
        session: Arc::clone(&session),
        ciphertext: vec![0; READ_BYTES].into(),
        plaintext: Vec::new(),
        wants_write: false,
    };
    (Encryptor(session), Box::new(decryptor))
}

fn lock(session: &Mutex<Session>) -> MutexGuard<'_, Session> {
    session.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Encryptor {
    /// Encrypts `bytes` in place, into as few TLS records as possible.
    pub fn seal(&self, bytes: &mut Vec<u8>) {
        lock(&self.0).seal(bytes);
    }
}

impl Decryptor {
    /// Reads from the socket once. Returns true if more data may be available.
    pub fn read(&mut self, socket: &TcpStream) -> io::Result<bool> {
        self.wants_write = false;
        let count = self.read_ciphertext(socket)?;

        let mut session = lock(&self.session);
        let decrypted = session.open(&self.ciphertext[..count], &mut self.plaintext);
        if let Err(why) = decrypted {
            send_alert(session, socket);
            return Err(self.lost(io::Error::other(why)));
        }

        self.wants_write = session.wants_write();
        let is_buffer_full = count == self.ciphertext.len();
        Ok(is_buffer_full)
    }

    /// Reads from the socket into `ciphertext`, and returns the number of bytes. The end of the
    /// stream is an error.
    #[inline]
    fn read_ciphertext(&mut self, mut socket: &TcpStream) -> io::Result<usize> {
        loop {
            match socket.read(&mut self.ciphertext) {
                Ok(0) => return Err(self.lost(io::Error::other(CLOSED))),
                Ok(count) => return Ok(count),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::ConnectionReset => {
                    return Err(self.lost(error));
                }
                Err(error) => return Err(error),
            }
        }
    }

    /// Returns the error to report for a lost connection. If the node never answered the handshake,
    /// `error` is replaced by a hint that the node runs without TLS.
    fn lost(&self, error: io::Error) -> io::Error {
        if lock(&self.session).has_answered { error } else { io::Error::other(NO_TLS) }
    }
}

/// Unlocks a session that has failed, and sends its TLS alert, so that the node can log the cause.
fn send_alert(mut session: MutexGuard<'_, Session>, mut socket: &TcpStream) {
    // Sealing no data returns the session's pending alert.
    let mut alert = Vec::new();
    session.seal(&mut alert);
    drop(session);

    // Ignore a write error, because the connection fails anyway.
    let _sent = socket.write(&alert);
}
