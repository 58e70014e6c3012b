//! TLS on a thread's connections.
//!
//! A connection uses TLS if its first byte starts a TLS handshake. Its ciphertext is decrypted into
//! a buffer that the thread's connections share, and the frames are split there. Its output is
//! encrypted when it is queued, so the limits on queued bytes count ciphertext.
//!
//! **Handshakes** are expensive, so the thread limits its time for them in each loop iteration.
//! Until an accepted connection has delivered its first frame, its ciphertext is buffered on
//! arrival, and the connection waits in a queue. Its socket is not read meanwhile, so at most one
//! receive buffer of ciphertext waits per connection. The thread alternates between two queues:
//! `urgent` for peers and handshakes in progress, and `fresh` for new clients.

use super::conn::Conn;
use super::splitter::CompleteFrame;
use super::{IoOutcome, Net, Overdue, Role};
use engine::ids::ConnId;
use engine::time::Time;
use std::collections::VecDeque;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use tls::{Anchor, Remote, Security, Session};

/// A connection that is being handed over to another thread.
pub struct Socket {
    /// The descriptor.
    pub fd: OwnedFd,
    /// The TLS session, or `None` for a plain-text connection.
    pub tls: Option<Box<Session>>,
    /// The client's own address, if another node relays the connection.
    pub relayed_for: Option<SocketAddr>,
}

/// The TLS state of a connection.
pub(super) struct Secured {
    pub session: Session,
    /// Ciphertext that has not been processed yet. The connection is in a handshake queue if and
    /// only if this buffer is not empty.
    waiting: Vec<u8>,
    /// True once the thread has answered the connection's ClientHello.
    is_answered: bool,
    /// True once the connection has been skipped for eviction; see `spare`.
    was_spared: bool,
}

impl Secured {
    pub fn new(session: Session) -> Box<Secured> {
        Box::new(Secured { session, waiting: Vec::new(), is_answered: false, was_spared: false })
    }

    pub fn has_queued_ciphertext(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns true if `Net::newcomer_to_evict` should skip this connection, so that its handshake
    /// can finish. A connection is skipped at most once, and only after its ClientHello has been
    /// answered.
    pub fn spare(&mut self) -> bool {
        if !self.is_answered || self.was_spared {
            return false;
        }
        self.was_spared = true;
        true
    }

    /// Encrypts `bytes` in place. Any pending output of the TLS session is placed before their
    /// ciphertext.
    pub fn seal(&mut self, bytes: &mut Vec<u8>) {
        self.session.send(bytes);
        bytes.clear();
        self.session.take_output(bytes);
    }
}

/// The state of a TLS session after it has processed input.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum SessionState {
    Open,
    /// The other side has closed the session.
    Closed,
}

/// The TLS state of a thread.
#[derive(Default)]
pub(super) struct Tls {
    security: Option<Arc<Security>>,
    /// The buffer for the decrypted bytes of the socket read that is being processed.
    pub plaintext: Vec<u8>,
    /// The handshake queue for peers, and for handshakes that are already in progress.
    urgent: VecDeque<ConnId>,
    /// The handshake queue for new clients.
    fresh: VecDeque<ConnId>,
    /// True if `urgent` had the last turn, and false if `fresh` had it.
    served_urgent: bool,
    completed: u64,
}

impl Tls {
    /// Starts a TLS session for a connection whose first bytes begin a handshake, and queues those
    /// bytes.
    pub fn accept(&mut self, conn: &mut Conn, index: u32, bytes: &[u8]) -> IoOutcome {
        let Some(security) = &self.security else { return IoOutcome::UnwantedTls };
        conn.tls = Some(Secured::new(security.accept()));
        self.queue_for_handshake(conn, index, bytes)
    }

    fn queue_for_handshake(&mut self, conn: &mut Conn, index: u32, bytes: &[u8]) -> IoOutcome {
        let id = conn.id(index);
        let secured = conn.tls.as_mut().expect("the connection is secured");
        let is_urgent = secured.is_answered || tls::claims_peer(bytes);
        secured.waiting.extend_from_slice(bytes);

        let queue = if is_urgent { &mut self.urgent } else { &mut self.fresh };
        queue.push_back(id);
        IoOutcome::Nothing
    }

    /// Takes the next connection from the handshake queues. The two queues alternate while both
    /// have entries.
    fn dequeue(&mut self) -> Option<ConnId> {
        let is_urgent_turn = match (self.urgent.is_empty(), self.fresh.is_empty()) {
            (false, false) => !self.served_urgent,
            (true, false) => false,
            (_, true) => true,
        };
        self.served_urgent = is_urgent_turn;

        let queue = if is_urgent_turn { &mut self.urgent } else { &mut self.fresh };
        queue.pop_front()
    }

    /// Handles ciphertext received on a TLS connection. Complete frames from a client or a
    /// validated peer go to `each`.
    pub fn receive(
        &mut self,
        now: Time,
        conn: &mut Conn,
        index: u32,
        bytes: &[u8],
        each: impl FnMut(CompleteFrame<'_>),
    ) -> IoOutcome {
        match conn.role {
            // Incoming handshakes are expensive, so they wait for the thread's time slice for them.
            Role::Greeting => self.queue_for_handshake(conn, index, bytes),
            Role::Dialed { .. } => self.decrypt_hello_bytes(conn, bytes),
            Role::Client { .. } | Role::Peer { .. } => {
                let Ok(state) = self.decrypt(conn, bytes) else { return IoOutcome::TlsFailed };
                // Frames that arrived together with the end of the session are still delivered.
                match conn.split(now, &self.plaintext, each) {
                    IoOutcome::Bytes if state == SessionState::Closed => IoOutcome::Disconnected,
                    received => received,
                }
            }
            // Any other input, such as that of a closing connection, is discarded.
            _ => IoOutcome::Nothing,
        }
    }

    /// Decrypts input from a connection whose hello has not been accepted yet, and buffers the
    /// plaintext for `Net::greeting`.
    fn decrypt_hello_bytes(&mut self, conn: &mut Conn, bytes: &[u8]) -> IoOutcome {
        match self.decrypt(conn, bytes) {
            Err(_) => IoOutcome::TlsFailed,
            Ok(SessionState::Closed) if self.plaintext.is_empty() => IoOutcome::Disconnected,
            Ok(_) => {
                conn.splitter.hold(&self.plaintext);
                IoOutcome::HelloBytes
            }
        }
    }

    /// Decrypts `bytes` into `self.plaintext`. Returns the session's state after them.
    pub fn decrypt(&mut self, conn: &mut Conn, bytes: &[u8]) -> Result<SessionState, tls::Error> {
        let session = &mut conn.tls.as_mut().expect("the connection is secured").session;
        let was_handshaking = session.is_handshaking();
        self.plaintext.clear();
        session.receive(bytes, &mut self.plaintext)?;
        self.completed += u64::from(was_handshaking && !session.is_handshaking());
        Ok(if session.is_closed() { SessionState::Closed } else { SessionState::Open })
    }

    /// Checks a connection's credential and certificate against the node's current security files.
    /// If either is no longer trusted, returns the reason for closing the connection.
    pub fn lost_trust(&self, conn: &Conn) -> Option<Overdue> {
        let security = self.security.as_ref()?;
        if conn.anchor.as_ref().is_some_and(|anchor| !security.trusts(anchor)) {
            return Some(Overdue::TrustWithdrawn);
        }
        security.is_retired(&conn.tls.as_ref()?.session).then_some(Overdue::CaRetired)
    }
}

impl Net {
    /// Lets clients and peers use TLS from now on.
    pub fn set_security(&mut self, security: Option<Arc<Security>>) {
        self.tls.security = security;
    }

    /// Attaches a TLS session to a connection that was just dialled, or moved from another thread.
    pub fn secure(&mut self, index: u32, session: Session) {
        self.conns[index as usize].tls = Some(Secured::new(session));
    }

    /// Returns a connection's TLS session, or `None` for a plaintext connection.
    pub fn session(&self, index: u32) -> Option<&Session> {
        self.conns[index as usize].tls.as_ref().map(|secured| &secured.session)
    }

    /// The identity that a connection's certificate proves; `None` without TLS.
    pub fn remote(&self, index: u32) -> Option<&Remote> {
        self.session(index).map(Session::remote)
    }

    /// The other side's address. For a relayed connection, that is the client's and not the
    /// relay's.
    pub fn address(&self, index: u32) -> Option<SocketAddr> {
        let conn = &self.conns[index as usize];
        if let Some(caller) = &conn.relayed_for {
            return Some(**caller);
        }

        let address = rustix::net::getpeername(conn.fd.as_ref()?).ok()??;
        address.try_into().ok()
    }

    /// True if another node relays the connection.
    pub fn is_relayed(&self, index: u32) -> bool {
        self.conns[index as usize].relayed_for.is_some()
    }

    /// Records that another node relays the connection for the client at `caller`.
    pub fn set_relayed_for(&mut self, index: u32, caller: Option<SocketAddr>) {
        self.conns[index as usize].relayed_for = caller.map(Box::new);
    }

    /// Records `anchor`, the admin token, JWT key or CA that validated a client's credential. The
    /// client is disconnected if that anchor is later removed from the node's security files.
    pub fn set_anchor(&mut self, index: u32, anchor: Option<Anchor>) {
        self.conns[index as usize].anchor = anchor.map(Box::new);
    }

    /// The number of handshakes that have completed.
    pub fn handshakes_completed(&self) -> u64 {
        self.tls.completed
    }

    /// Returns the number of entries in the handshake queues. Some entries may belong to closed
    /// connections.
    pub fn handshakes_waiting(&self) -> usize {
        self.tls.urgent.len() + self.tls.fresh.len()
    }

    /// The number of peer links without TLS.
    pub fn plain_peers(&self) -> usize {
        self.plain_peers
    }

    /// Processes the buffered ciphertext of the next connection queued for TLS handshake work.
    /// Returns `None` if none is queued.
    pub fn advance_handshake(&mut self, now: Time) -> Option<(u32, IoOutcome)> {
        let id = self.tls.dequeue()?;
        let index = id.index;

        // The connection may have been closed while it was queued.
        let is_still_greeting = self.is_open(id) && self.role(index) == Role::Greeting;
        if !is_still_greeting {
            return Some((index, IoOutcome::Nothing));
        }

        // Postpone a connection that is still sending. Its buffered ciphertext may contain the
        // client's `Hello`, which may ask for an engine on another thread. The connection must then
        // move to that thread, and cannot do so with a send in flight.
        let is_sending = self.conns[index as usize].unsent_bytes() > 0;
        if is_sending {
            // Its handshake is already in progress, so it belongs in the urgent queue.
            self.tls.urgent.push_back(id);
            return Some((index, IoOutcome::Nothing));
        }

        let received = self.process_ciphertext(now, index);

        // The socket was not read while its ciphertext waited, so schedule the next receive.
        self.receives_to_submit.push(index);
        self.recount_incomplete_frame_bytes(index);
        Some((index, received))
    }

    /// Passes a connection's buffered ciphertext to its TLS session, and queues the session's
    /// answer if the handshake is still unfinished.
    fn process_ciphertext(&mut self, now: Time, index: u32) -> IoOutcome {
        let conn = &mut self.conns[index as usize];
        let secured = conn.tls.as_mut().expect("only a secured connection waits");
        let ciphertext = std::mem::take(&mut secured.waiting);
        let received = self.tls.decrypt_hello_bytes(conn, &ciphertext);

        let secured = conn.tls.as_mut().expect("the connection is still secured");
        match received {
            // The handshake goes on, so there is no `Hello` frame for the caller yet. The first
            // output of the session is its answer to the ClientHello.
            IoOutcome::HelloBytes if secured.session.is_handshaking() => {
                secured.is_answered |= secured.session.wants_write();
                self.queue_tls_output(now, index);
                IoOutcome::Nothing
            }
            // The handshake has finished, or the connection has failed or closed. After a finished
            // handshake, output stays in the session until the `Hello` frame is handled, because a
            // send in flight would prevent moving the connection to another thread.
            _ => received,
        }
    }

    /// Queues the output that the TLS session itself has generated: handshake messages and alerts.
    pub(super) fn queue_tls_output(&mut self, now: Time, index: u32) {
        let conn = &mut self.conns[index as usize];
        let Some(secured) = conn.tls.as_mut().filter(|it| it.session.wants_write()) else { return };
        let mut output = Vec::new();
        secured.session.take_output(&mut output);
        if conn.is_open() && !conn.is_shut_down {
            self.enqueue(now, index, &mut output);
        }
    }
}
