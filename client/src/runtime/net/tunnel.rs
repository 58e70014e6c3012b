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

/// The number of bytes that one read takes from the socket.
const READ_BYTES: usize = 64 << 10;
const NO_TLS: &str = "the node did not answer the TLS handshake, so it probably runs without TLS. Start it with --node-secret, or connect to HOST:PORT without tercets://";

/// The sending half.
pub(crate) struct Encryptor(Arc<Mutex<Session>>);

/// The receiving half.
pub(crate) struct Decryptor {
    session: Arc<Mutex<Session>>,
    ciphertext: Box<[u8]>,
    /// Decrypted bytes, for the owner to take. A failed read may also leave some.
    pub plaintext: Vec<u8>,
    /// Whether the last read gave the session something to send, such as the end of the handshake.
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
    /// Replaces plain text with the bytes to send. All of it goes into as few records as possible.
    pub fn seal(&self, bytes: &mut Vec<u8>) {
        lock(&self.0).seal(bytes);
    }
}

impl Decryptor {
    /// Reads once, and returns whether the socket may hold more.
    pub fn read(&mut self, mut socket: &TcpStream) -> io::Result<bool> {
        self.wants_write = false;
        let count = loop {
            match socket.read(&mut self.ciphertext) {
                Ok(0) => return Err(self.lost(io::Error::other(CLOSED))),
                Ok(count) => break count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::ConnectionReset => {
                    return Err(self.lost(error));
                }
                Err(error) => return Err(error),
            }
        };
        let mut session = lock(&self.session);
        let Err(why) = session.open(&self.ciphertext[..count], &mut self.plaintext) else {
            self.wants_write = session.wants_write();
            return Ok(count == self.ciphertext.len());
        };
        let mut alert = Vec::new();
        session.seal(&mut alert);
        drop(session);
        // The alert lets the node log the cause. The connection fails whether or not it arrives.
        let _sent = socket.write(&alert);
        Err(self.lost(io::Error::other(why)))
    }

    /// Explains the end of the connection.
    fn lost(&self, error: io::Error) -> io::Error {
        if lock(&self.session).has_answered { error } else { io::Error::other(NO_TLS) }
    }
}
