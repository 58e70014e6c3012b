//! One TLS connection without I/O. It decrypts the bytes that the caller has received, and encrypts
//! the bytes that the caller will send.

use crate::error::{Error, ErrorKind};
use rustls::pki_types::CertificateDer;
use rustls::server::{Acceptor, ClientHello};
use rustls::{ClientConnection, Connection, ServerConfig};
use std::fmt;
use std::io::{BufRead, Write};
use std::sync::Arc;

/// The first byte of every TLS connection. No Tercet frame and no HTTP request starts with it.
pub const HANDSHAKE_RECORD: u8 = 0x16;
/// The first byte of a TLS alert record. A server may answer a ClientHello with an alert.
const ALERT_RECORD: u8 = 0x15;
/// The maximum number of bytes that the other side may send during a handshake.
pub const HANDSHAKE_BYTES_MAX: usize = 32 << 10;
/// The ALPN protocol name for connections between nodes.
pub(crate) const PEER_PROTOCOL: &[u8] = b"tercet-peer";

/// True if a connection's first bytes contain the ALPN name that nodes use with each other. This
/// proves nothing, because anybody can send that name. Use the result only to prioritize
/// handshakes.
pub fn claims_peer(hello: &[u8]) -> bool {
    hello.windows(PEER_PROTOCOL.len()).any(|window| window == PEER_PROTOCOL)
}

/// The identity that the other side's certificate proves.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Remote {
    /// No identity: the other side sent no certificate, or the handshake is not complete. To a
    /// client, every server is `Unknown`.
    Unknown,
    /// The node with this id, certified by a node CA.
    Node(u32),
    /// A client, certified by a client CA.
    Client {
        /// The certificate's common name.
        name: String,
        /// The end of the certificate's validity.
        expires_unix_ms: u64,
    },
}

/// A function that reads a verified certificate chain. It returns the other side's identity and,
/// for a node, the name of the CA that signed the certificate. For a client, that name is empty.
pub(crate) type Identify = fn(&[CertificateDer<'_>]) -> Result<(Remote, Vec<u8>), Error>;

/// Selects a server's TLS configuration from the ClientHello.
pub(crate) trait Choose: Send + Sync {
    fn choose(&self, hello: &ClientHello<'_>) -> (Arc<ServerConfig>, Identify);
}

enum State {
    /// A server that waits for the ClientHello. `unsent` buffers the plaintext that is passed to
    /// `send` meanwhile.
    #[cfg_attr(not(feature = "node"), expect(dead_code, reason = "only a node accepts"))]
    Accepting {
        acceptor: Box<Acceptor>,
        chooser: Arc<dyn Choose>,
        unsent: Vec<u8>,
    },
    Running(Box<Connection>),
    /// The session has failed with `error`. `alert` is the TLS alert that reports the failure to
    /// the other side.
    Failed {
        error: Error,
        alert: Vec<u8>,
    },
}

/// One side of a TLS connection. Its output buffer has no limit, so the caller must limit how much
/// it sends.
///
/// [`Session::receive`], [`Session::send`] and [`Session::close`] can each produce bytes for the
/// socket, so call `take_output` after them. Do so after an error too, to send the TLS alert.
pub struct Session {
    state: State,
    identify: Option<Identify>,
    remote: Remote,
    /// The name of the CA that signed the other side's certificate, in DER. It is empty unless the
    /// other side is a node.
    #[cfg_attr(not(feature = "node"), allow(dead_code, reason = "only a node asks"))]
    issuer: Vec<u8>,
    handshake_bytes: usize,
    is_established: bool,
    received_close: bool,
    sent_close: bool,
}

impl Session {
    pub(crate) fn client(connection: ClientConnection, identify: Option<Identify>) -> Session {
        Session::new(running(connection.into()), identify)
    }

    #[cfg(feature = "node")]
    pub(crate) fn server(chooser: Arc<dyn Choose>) -> Session {
        let acceptor = Box::default();
        Session::new(State::Accepting { acceptor, chooser, unsent: Vec::new() }, None)
    }

    fn new(state: State, identify: Option<Identify>) -> Session {
        Session {
            state,
            identify,
            remote: Remote::Unknown,
            issuer: Vec::new(),
            handshake_bytes: 0,
            is_established: false,
            received_close: false,
            sent_close: false,
        }
    }

    /// Consumes all of `ciphertext`, and appends what it decrypts to `plaintext`.
    ///
    /// # Errors
    /// When the handshake or a record fails. The session is then over, and returns the same error
    /// again.
    pub fn receive(&mut self, mut ciphertext: &[u8], plaintext: &mut Vec<u8>) -> Result<(), Error> {
        if let State::Failed { error, .. } = &self.state {
            return Err(error.clone());
        }

        let mut alert = Vec::new();
        while !ciphertext.is_empty() && !self.received_close {
            if let Err(error) = self.advance(&mut ciphertext, plaintext, &mut alert) {
                self.take_output(&mut alert);
                self.state = State::Failed { error: error.clone(), alert };
                return Err(error);
            }
        }
        Ok(())
    }

    /// Processes a prefix of `ciphertext`, as much as rustls accepts in one call, and advances the
    /// slice past it.
    fn advance(
        &mut self,
        ciphertext: &mut &[u8],
        plaintext: &mut Vec<u8>,
        alert: &mut Vec<u8>,
    ) -> Result<(), Error> {
        // The very first byte shows whether the other side uses TLS at all.
        let is_first_input = self.handshake_bytes == 0;
        if is_first_input && !matches!(ciphertext[0], HANDSHAKE_RECORD | ALERT_RECORD) {
            return Err(self.not_tls_error());
        }

        let bytes_read = self.buffer_ciphertext(ciphertext)?;
        self.accept_client_hello(alert)?;

        let was_handshaking = self.is_handshaking();
        self.process_records(plaintext)?;

        // Limit the input of the handshake. The bytes that finish it are counted but never refused.
        if was_handshaking {
            self.handshake_bytes += bytes_read;
            if self.is_handshaking() && self.handshake_bytes > HANDSHAKE_BYTES_MAX {
                return Err(oversized());
            }
        }
        Ok(())
    }

    /// Moves a prefix of `ciphertext` into the input buffer of rustls, and returns its length.
    #[inline]
    fn buffer_ciphertext(&mut self, ciphertext: &mut &[u8]) -> Result<usize, Error> {
        let bytes_read = match &mut self.state {
            State::Accepting { acceptor, .. } => acceptor.read_tls(ciphertext),
            State::Running(connection) => connection.read_tls(ciphertext),
            State::Failed { error, .. } => return Err(error.clone()),
        };
        bytes_read.map_err(|_| oversized())
    }

    /// Processes the buffered TLS records, which may finish the handshake, and appends their data
    /// to `plaintext`. Does nothing on a server that still waits for the ClientHello.
    #[inline]
    fn process_records(&mut self, plaintext: &mut Vec<u8>) -> Result<(), Error> {
        let State::Running(connection) = &mut self.state else { return Ok(()) };
        if !self.is_established {
            crate::exit::prepare_thread()?;
        }

        let state = connection.process_new_packets().map_err(Error::from_rustls)?;
        self.received_close = state.peer_has_closed();

        // Identify the other side once, when the handshake has just finished.
        if !self.is_established && !connection.is_handshaking() {
            if let Some((identify, chain)) = self.identify.zip(connection.peer_certificates()) {
                (self.remote, self.issuer) = identify(chain)?;
            }
            self.is_established = true;
        }

        // Collect all the plain text that is available.
        let mut reader = connection.reader();
        while let Ok(chunk @ [_, ..]) = reader.fill_buf() {
            let length = chunk.len();
            plaintext.extend_from_slice(chunk);
            reader.consume(length);
        }
        Ok(())
    }

    /// Chooses the server's configuration, once the ClientHello is complete.
    fn accept_client_hello(&mut self, alert: &mut Vec<u8>) -> Result<(), Error> {
        let State::Accepting { acceptor, chooser, unsent } = &mut self.state else { return Ok(()) };
        let mut refuse = |(error, mut refusal): (_, rustls::server::AcceptedAlert)| {
            refusal.write_all(alert).expect("a Vec takes every byte");
            Error::from_rustls(error)
        };

        let Some(accepted) = acceptor.accept().map_err(&mut refuse)? else { return Ok(()) };
        let (config, identify) = chooser.choose(&accepted.client_hello());
        crate::exit::prepare_thread()?;
        let connection = accepted.into_connection(config).map_err(&mut refuse)?;

        let unsent = std::mem::take(unsent);
        self.state = running(connection.into());
        self.identify = Some(identify);
        self.send(&unsent);
        Ok(())
    }

    fn not_tls_error(&self) -> Error {
        let text = match self.state {
            State::Accepting { .. } => {
                "the client sent plain text to a TLS port. Connect with tercets:// or https://"
            }
            _ => {
                "the server answered in plain text, so it does not use TLS. Start it with --node-secret, or connect without TLS"
            }
        };
        Error::new(ErrorKind::PlainText, text)
    }

    /// Encrypts `plaintext`. During the handshake it is buffered, and is output only after the
    /// other side is verified.
    pub fn send(&mut self, plaintext: &[u8]) {
        match &mut self.state {
            _ if self.sent_close || plaintext.is_empty() => {}
            State::Accepting { unsent, .. } => unsent.extend_from_slice(plaintext),
            State::Running(connection) => {
                // Ignore the error. The buffer has no limit, so a write fails only on a connection
                // that has already ended.
                let _ = connection.writer().write_all(plaintext);
            }
            State::Failed { .. } => {}
        }
    }

    /// Appends the bytes that are to be written to the socket.
    pub fn take_output(&mut self, out: &mut Vec<u8>) {
        match &mut self.state {
            State::Accepting { .. } => {}
            State::Running(connection) => {
                while connection.wants_write() {
                    connection.write_tls(out).expect("a Vec takes every byte");
                }
            }
            State::Failed { alert, .. } => out.append(alert),
        }
    }

    /// True if [`Session::take_output`] has bytes to return.
    pub fn wants_write(&self) -> bool {
        match &self.state {
            State::Accepting { .. } => false,
            State::Running(connection) => connection.wants_write(),
            State::Failed { alert, .. } => !alert.is_empty(),
        }
    }

    /// True until the handshake succeeds. It stays true after a failed handshake.
    pub fn is_handshaking(&self) -> bool {
        !self.is_established
    }

    /// True if no more plaintext can arrive, because the other side has closed the session or the
    /// session has failed.
    pub fn is_closed(&self) -> bool {
        self.received_close || matches!(self.state, State::Failed { .. })
    }

    /// The error that ended the session, if one did.
    pub fn error(&self) -> Option<&Error> {
        match &self.state {
            State::Failed { error, .. } => Some(error),
            _ => None,
        }
    }

    /// Tells the other side that no more data will be sent. Plaintext written after this call is
    /// discarded.
    pub fn close(&mut self) {
        if let State::Running(connection) = &mut self.state
            && !self.sent_close
        {
            self.sent_close = true;
            connection.send_close_notify();
        }
    }

    /// The other side's identity, once the handshake is complete.
    pub fn remote(&self) -> &Remote {
        &self.remote
    }

    /// The other side's certificate chain.
    #[cfg(feature = "node")]
    pub(crate) fn chain(&self) -> &[CertificateDer<'static>] {
        match &self.state {
            State::Running(connection) => connection.peer_certificates().unwrap_or_default(),
            _ => &[],
        }
    }

    #[cfg(feature = "node")]
    pub(crate) fn issuer(&self) -> &[u8] {
        &self.issuer
    }
}

impl fmt::Debug for Session {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Session").field("remote", &self.remote).finish_non_exhaustive()
    }
}

fn running(mut connection: Connection) -> State {
    connection.set_buffer_limit(None);
    State::Running(Box::new(connection))
}

fn oversized() -> Error {
    let text = format!(
        "the other side's TLS handshake is larger than {} KiB. Shorten its certificate chain",
        HANDSHAKE_BYTES_MAX >> 10
    );
    Error::new(ErrorKind::Protocol, text)
}
