//! A thread's connections: receiving bytes, splitting them into frames, and sending. This module knows no engine.
//!
//! # How it works
//!
//! A thread's connections are in one slab, and a connection's index is also the index of its outbox. A multishot receive
//! fills provided buffers, where [`splitter`] splits the frames in place. Output is queued by swapping buffers, and is sent
//! once per loop iteration. Until its first frame has arrived a connection uses one-shot receives, so that it can move to
//! another thread with no submission left in this ring.
//!
//! [`Net::close`] closes at once. [`Net::close_gracefully`] sends what is queued, shuts down writing, and gives the
//! other side a moment to read. Closing a socket with unread input would reset it, and the error frame would be lost.
//!
//! **Connection limits.** A connection that has not sent its hello, or was refused, is a *newcomer*. Newcomers have a
//! separate limit, at which the oldest is closed. A peer can therefore identify itself however many clients are connected.
//!
//! **TLS.** `secure` decrypts before the splitter and encrypts before the queue. [`gate`] has the rules of the security modes.
//!
//! **Sweeps.** [`Net::sweep`] periodically finds connections that are silent, have an unfinished frame, or do not read.
//!
//! # Invariants
//!
//! - A reference to a connection that outlives a call consists of its index and its generation.
//! - A slot is reused only after all submissions on its descriptor have completed, and never in the iteration that freed it.
//!   An engine's last replies to the old connection therefore cannot reach a new one.
//! - A buffer is not touched while it is being sent.
//! - Named limits bound the number of connections, the bytes queued for each, and the bytes queued in total.

mod conn;
pub mod gate;
pub mod links;
mod sweep;
mod output;
mod secure;
mod sockets;
pub mod splitter;
#[cfg(test)]
mod tests;
mod throttle;

pub use conn::Role;
pub use output::{Overflow, code_of, write_error};
pub use secure::Socket;
pub use sweep::{Backpressure, Overdue};

use crate::io::ring::{BufferRing, Completion, Ring};
use crate::io::token::{Op, token};
use conn::Conn;
use engine::ids::ConnId;
use engine::time::{Duration, Time};
use splitter::CompleteFrame;
use std::collections::VecDeque;
use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};
use wire::WireError;
use wire::frames::Frame;
use wire::limits::WAIT_MS_MAX;

/// The maximum number of clients per thread, if the descriptor limit allows it.
pub const CLIENTS_MAX: usize = 10_000;
/// Further connections of a thread, for operators' tools. Their descriptors come from the thread's reserve.
const OPERATOR_SLOTS: usize = 4;
/// The maximum number of newcomers per thread: connections that have not sent a hello, or are closing gracefully.
pub const NEWCOMERS_MAX: usize = 1024;
/// How long a connection has for its hello.
pub const HELLO_MAX: Duration = Duration::from_secs(5);
/// How long an attempt to connect to a peer may take. The kernel's own pauses between attempts grow to a minute.
pub const DIAL_MAX: Duration = Duration::from_secs(1);
/// How long a peer that we connected to has for its hello.
pub const PEER_HELLO_MAX: Duration = Duration::from_secs(2);
/// The longest first frame, header included, in bytes.
pub const HELLO_BYTES_MAX: usize = 8 << 10;
/// The idle timeout of a client. It exceeds the longest blocking request, so a waiting client is never idle.
pub const CLIENT_IDLE_MAX: Duration = Duration::from_secs(15 * 60);
/// The timeout of a peer that has sent a heartbeat before. Peers send ten per second.
pub const PEER_SILENT_MAX: Duration = Duration::from_secs(2);
/// How long a client's frame may take to arrive, from its first byte to its last.
pub const FRAME_MAX: Duration = Duration::from_secs(20);
/// The memory limit for all incomplete frames of one thread. Above it, the connections with the oldest frames are
/// closed.
pub const UNFINISHED_BYTES_MAX: usize = 128 << 20;
/// The limit on the output queued for all clients of one thread. Above it, large replies are deferred. Above half of
/// it, each client's own limit is reduced.
pub const OUTBOXES_BYTES_MAX: usize = 256 << 20;
/// The time that a client may go without reading while its thread is above [`OUTBOXES_BYTES_MAX`].
pub const STUCK_MAX: Duration = Duration::from_secs(5);
/// How long the other side has to read the last frame of a connection.
const LINGER_MAX: Duration = Duration::from_millis(500);
/// The interval between checks of the connections that have a deadline.
const SWEEP: Duration = Duration::from_millis(100);
/// How long to wait after an accept failed: out of descriptors, most likely.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

const _: () = assert!(CLIENT_IDLE_MAX.as_millis() > WAIT_MS_MAX as u128);

/// The number and size of the receive buffers for clients.
const CLIENT_BUFFERS: (u16, usize) = (1024, 4 << 10);
/// The number and size of the receive buffers for peers.
const PEER_BUFFERS: (u16, usize) = (64, 64 << 10);

/// The outcome of a receive.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Received {
    /// Frames, or parts of one.
    Bytes,
    /// The first bytes of a connection: see [`Net::greeting`].
    Greeting,
    /// Nothing for the caller to do.
    Nothing,
    /// No buffer was free: the receive is armed again.
    Exhausted,
    /// The other side is gone.
    Gone,
    /// An invalid frame.
    Bad(WireError),
    /// The connection's TLS has failed; its session has the error.
    TlsFailed,
    /// A TLS handshake, on a node that has no TLS.
    UnwantedTls,
}

/// The buffer pool that a receive fills.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Group {
    /// The small buffers.
    Clients,
    /// The large buffers.
    Peers,
}

/// The connection limits of one thread. Peer links are not limited.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConnectionLimits {
    /// The maximum number of clients.
    pub clients: usize,
    /// The maximum number of connections that have not sent a hello, or are closing gracefully.
    pub newcomers: usize,
}

impl ConnectionLimits {
    /// The highest limits.
    pub const MOST: ConnectionLimits =
        ConnectionLimits { clients: CLIENTS_MAX, newcomers: NEWCOMERS_MAX };
}

/// The connections of one thread.
pub struct Net {
    client_buffers: BufferRing,
    peer_buffers: BufferRing,
    listener: RawFd,
    accept_at: Time,
    limits: ConnectionLimits,
    clients: usize,
    newcomers: usize,
    /// The newcomers, oldest first. Entries that are no longer newcomers are removed lazily.
    arrivals: VecDeque<ConnId>,
    conns: Vec<Conn>,
    free: Vec<u32>,
    /// Slots freed in this iteration. They become reusable in the next.
    released: Vec<u32>,
    to_send: Vec<u32>,
    to_arm: Vec<u32>,
    sends_under_way: u32,
    with_deadline: usize,
    sweep_at: Time,
    check_at: Time,
    checked_at: Time,
    bytes_out: u64,
    /// The memory used by the incomplete frames of all clients.
    carry_bytes: usize,
    /// The output queued for all clients.
    queued_bytes: usize,
    /// True while the engines have been told that the queued output exceeds [`OUTBOXES_BYTES_MAX`].
    is_backpressured: bool,
    tls: secure::Tls,
    plain_peers: usize,
}

impl Net {
    /// Makes the buffers and arms the accept. `listener` must stay open.
    ///
    /// # Errors
    /// When there is no memory for the buffers, or the ring is broken.
    pub fn new(ring: &mut Ring, listener: RawFd, limits: ConnectionLimits) -> io::Result<Net> {
        let (count, size) = CLIENT_BUFFERS;
        let client_buffers = BufferRing::new(ring, 0, count, size)?;
        let (count, size) = PEER_BUFFERS;
        let peer_buffers = BufferRing::new(ring, 1, count, size)?;
        ring.accept_multi(listener, token(Op::Accept, 0))?;
        Ok(Net {
            client_buffers,
            peer_buffers,
            listener,
            accept_at: Time::MAX,
            limits,
            clients: 0,
            newcomers: 0,
            arrivals: VecDeque::new(),
            conns: Vec::new(),
            free: Vec::new(),
            released: Vec::new(),
            to_send: Vec::new(),
            to_arm: Vec::new(),
            sends_under_way: 0,
            with_deadline: 0,
            sweep_at: Time::MAX,
            check_at: Time::MAX,
            checked_at: Time::ZERO,
            bytes_out: 0,
            carry_bytes: 0,
            queued_bytes: 0,
            is_backpressured: false,
            tls: secure::Tls::default(),
            plain_peers: 0,
        })
    }

    /// The connection at an index.
    pub fn id(&self, index: u32) -> ConnId {
        ConnId { index, generation: self.conns[index as usize].generation }
    }

    /// The role of the connection at an index; [`Role::Free`] if there is none.
    pub fn role(&self, index: u32) -> Role {
        self.conns.get(index as usize).map_or(Role::Free, |conn| conn.role)
    }

    /// The IP address of a connection's other end; empty if it is unknown.
    pub fn host(&self, index: u32) -> String {
        let address = self.conns[index as usize].fd.as_ref().and_then(sockets::peer_address);
        address.map(|address| address.ip().to_canonical().to_string()).unwrap_or_default()
    }

    /// True if `conn` is still open, and its slot has not been reused.
    pub fn is(&self, conn: ConnId) -> bool {
        let there = self.conns.get(conn.index as usize);
        there.is_some_and(|there| there.generation == conn.generation && there.is_open())
    }

    /// How many connections there are.
    pub fn count(&self) -> usize {
        self.conns.len() - self.free.len() - self.released.len()
    }

    /// The use of the slots for clients.
    pub fn client_slots(&self) -> engine::share::Fill {
        engine::share::Fill::of(self.clients, self.limits.clients)
    }

    /// True if the limit on clients is reached.
    pub fn is_full(&self) -> bool {
        self.clients >= self.limits.clients
    }

    /// Whether the few slots beyond the clients' are taken too, which are kept for `tercet status` and `tercet cluster`.
    pub fn is_full_for_operators(&self) -> bool {
        self.clients >= self.limits.clients + OPERATOR_SLOTS
    }

    /// Whether at most a sixteenth of the slots for clients is free.
    pub fn is_nearly_full(&self) -> bool {
        self.clients + self.limits.clients / 16 >= self.limits.clients
    }

    /// Bytes that went out so far.
    pub fn bytes_out(&self) -> u64 {
        self.bytes_out
    }

    /// Handles the completion of an accept. Returns the new socket, unless the accept failed.
    ///
    /// # Errors
    /// When the ring is broken.
    pub fn on_accept(
        &mut self,
        now: Time,
        ring: &mut Ring,
        completion: &Completion,
    ) -> io::Result<Option<OwnedFd>> {
        if !completion.more() {
            if completion.result >= 0 {
                ring.accept_multi(self.listener, token(Op::Accept, 0))?;
            } else {
                self.accept_at = now + ACCEPT_RETRY;
            }
        }
        // SAFETY: the kernel just made this descriptor for us.
        Ok((completion.result >= 0).then(|| unsafe { OwnedFd::from_raw_fd(completion.result) }))
    }

    /// The newcomer to close if their limit is reached. That is the oldest, which spares peers because they send their
    /// hello at once. A connection whose TLS handshake has been answered is skipped once, or a flood would let no
    /// handshake finish.
    pub fn newcomer_to_evict(&mut self) -> Option<u32> {
        if self.newcomers < self.limits.newcomers {
            return None;
        }
        loop {
            self.prune_arrivals();
            let oldest = self.arrivals.pop_front()?;
            let conn = &mut self.conns[oldest.index as usize];
            if conn.role != Role::Greeting || !conn.tls.as_mut().is_some_and(|it| it.spare()) {
                return Some(oldest.index);
            }
            self.arrivals.push_back(oldest);
        }
    }

    /// Drops entries from the front of `arrivals` that are no longer newcomers.
    fn prune_arrivals(&mut self) {
        while let Some(first) = self.arrivals.front() {
            let conn = &self.conns[first.index as usize];
            if conn.generation == first.generation && conn.is_newcomer() {
                return;
            }
            self.arrivals.pop_front();
        }
    }

    /// Adds a socket, and returns its index. Before adding a newcomer, make room with [`Net::newcomer_to_evict`].
    pub fn insert(&mut self, now: Time, fd: OwnedFd, role: Role) -> u32 {
        let index = self.free.pop().unwrap_or_else(|| {
            self.conns.push(Conn::free());
            u32::try_from(self.conns.len() - 1).expect("descriptors are 31 bits")
        });
        sockets::tune(&fd, sockets::Timeouts::CLIENT);
        let conn = &mut self.conns[index as usize];
        assert_eq!(conn.role, Role::Free, "only a free slot is given away");
        conn.fd = Some(fd);
        (conn.received_at, conn.progressed_at) = (now, now);
        self.set_role(now, index, role);
        if role == Role::Greeting {
            self.to_arm.push(index);
        }
        if self.check_at == Time::MAX {
            (self.check_at, self.checked_at) = (now + sweep::CHECK_EVERY, now);
        }
        index
    }

    /// Changes a connection's role, and updates its deadline and the counts.
    pub fn set_role(&mut self, now: Time, index: u32, role: Role) {
        let conn = &mut self.conns[index as usize];
        self.with_deadline -= usize::from(conn.has_deadline());
        self.newcomers -= usize::from(conn.is_newcomer());
        self.clients -= usize::from(conn.is_client());
        self.plain_peers -= usize::from(conn.is_plain_peer());
        conn.role = role;
        self.plain_peers += usize::from(conn.is_plain_peer());
        self.with_deadline += usize::from(conn.has_deadline());
        self.newcomers += usize::from(conn.is_newcomer());
        self.clients += usize::from(conn.is_client());
        conn.deadline = match role {
            Role::Greeting => now + HELLO_MAX,
            Role::Dialing { .. } => now + DIAL_MAX,
            Role::Dialed { .. } => now + PEER_HELLO_MAX,
            Role::Lingering => now + LINGER_MAX,
            _ => Time::MAX,
        };
        if conn.has_deadline() {
            self.sweep_at = self.sweep_at.min(now + SWEEP);
        }
        if let (Role::Peer { .. }, Some(fd)) = (role, &conn.fd) {
            sockets::tune(fd, sockets::Timeouts::PEER);
        }
        if !matches!(role, Role::Greeting | Role::Dialing { .. } | Role::Closing) && !conn.receiving
        {
            self.to_arm.push(index);
        }
        if conn.is_newcomer() {
            let arrived = ConnId { index, generation: conn.generation };
            self.prune_arrivals();
            self.arrivals.push_back(arrived);
        }
    }

    /// Handles the completion of a receive. Complete frames from a client or a validated peer go to `each`.
    pub fn on_receive(
        &mut self,
        now: Time,
        completion: &Completion,
        index: u32,
        group: Group,
        each: impl FnMut(CompleteFrame<'_>),
    ) -> Received {
        let conn = &mut self.conns[index as usize];
        conn.received_at = now;
        if !completion.more() {
            conn.ops -= 1;
            conn.receiving = false;
            if conn.role != Role::Closing {
                self.to_arm.push(index);
            }
        }
        let buffers = match group {
            Group::Clients => &mut self.client_buffers,
            Group::Peers => &mut self.peer_buffers,
        };
        let received = match buffers.filled(completion) {
            None if completion.result == -libc::ENOBUFS => Received::Exhausted,
            None | Some([]) => Received::Gone,
            Some(bytes) if conn.tls.is_some() => self.tls.receive(now, conn, index, bytes, each),
            Some(bytes) => match conn.role {
                Role::Client { .. } | Role::Peer { .. } => conn.split(now, bytes, each),
                Role::Greeting
                    if bytes[0] == tls::HANDSHAKE_RECORD && conn.splitter.held().is_empty() =>
                {
                    self.tls.accept(conn, index, bytes)
                }
                Role::Greeting | Role::Dialed { .. } => {
                    conn.splitter.hold(bytes);
                    Received::Greeting
                }
                _ => Received::Nothing,
            },
        };
        buffers.give_back(completion);
        if matches!(conn.role, Role::Dialed { .. }) {
            self.flush_session(now, index);
        }
        self.count_carry_bytes(index);
        received
    }

    /// The frame at `offset` in a connection's first bytes, once it is complete.
    ///
    /// # Errors
    /// [`WireError`] if the frame is invalid, or longer than [`HELLO_BYTES_MAX`].
    pub fn greeting(&self, index: u32, offset: usize) -> Result<Option<Frame<'_>>, WireError> {
        wire::split(&self.conns[index as usize].splitter.held()[offset..], HELLO_BYTES_MAX)
    }

    /// Splits the bytes that follow a hello of `used` bytes. The connection must have its role by now.
    pub fn resume(
        &mut self,
        now: Time,
        index: u32,
        used: usize,
        each: impl FnMut(CompleteFrame<'_>),
    ) -> Received {
        let conn = &mut self.conns[index as usize];
        let held = conn.splitter.take();
        let received = conn.split(now, &held[used..], each);
        self.count_carry_bytes(index);
        received
    }

    /// Removes a greeting connection so that it can move to another thread, and returns it with the bytes read so far.
    /// Its one-shot receive has completed, so this ring has no operation on it.
    pub fn detach(&mut self, now: Time, index: u32) -> (Socket, Vec<u8>) {
        let conn = &mut self.conns[index as usize];
        assert_eq!(conn.role, Role::Greeting, "only a greeting connection is handed over");
        assert_eq!(conn.ops, 0, "nothing is armed on it");
        let fd = conn.fd.take().expect("a connection in use has a descriptor");
        let tls = conn.tls.take().map(|secured| Box::new(secured.session));
        let read = conn.splitter.take();
        self.set_role(now, index, Role::Closing);
        self.release(index);
        (Socket { fd, tls }, read)
    }

    /// Stores the bytes that another thread had already read from a connection.
    pub fn hold(&mut self, index: u32, read: &[u8]) {
        self.conns[index as usize].splitter.hold(read);
    }

    /// A connect completed.
    pub fn on_connect(&mut self, index: u32) {
        self.conns[index as usize].ops -= 1;
    }

    /// Connects; the completion carries `Op::Connect` and the index.
    ///
    /// # Errors
    /// When the ring is broken.
    ///
    /// # Safety
    /// `address` must be a socket address of `length` bytes that stays in place until the completion.
    pub unsafe fn connect(
        &mut self,
        ring: &mut Ring,
        index: u32,
        address: *const libc::sockaddr,
        length: libc::socklen_t,
    ) -> io::Result<()> {
        let conn = &mut self.conns[index as usize];
        // SAFETY: the caller keeps the address valid; the descriptor is open until `ops` is zero.
        unsafe { ring.connect(conn.raw(), address, length, token(Op::Connect, u64::from(index)))? };
        conn.ops += 1;
        Ok(())
    }

    /// True if no send is queued or in flight.
    pub fn is_quiet(&self) -> bool {
        self.sends_under_way == 0 && self.to_send.is_empty()
    }

    fn arm(&mut self, ring: &mut Ring, index: u32) -> io::Result<()> {
        let conn = &mut self.conns[index as usize];
        if conn.receiving {
            return Ok(());
        }
        let low = u64::from(index);
        match conn.role {
            Role::Free | Role::Closing | Role::Dialing { .. } => return Ok(()),
            Role::Greeting if conn.tls.as_ref().is_some_and(|it| it.is_waiting()) => return Ok(()),
            Role::Greeting => {
                ring.recv_once(conn.raw(), &self.client_buffers, token(Op::Receive, low))?;
            }
            Role::Client { .. } | Role::Lingering => {
                ring.recv_multi(conn.raw(), &self.client_buffers, token(Op::Receive, low))?;
            }
            Role::Dialed { .. } | Role::Peer { .. } => {
                ring.recv_multi(conn.raw(), &self.peer_buffers, token(Op::ReceivePeer, low))?;
            }
        }
        conn.receiving = true;
        conn.ops += 1;
        Ok(())
    }

    /// Frees a closing connection once its last operation has completed.
    pub fn release_if_done(&mut self, index: u32) {
        let conn = &self.conns[index as usize];
        if conn.role == Role::Closing && conn.ops == 0 {
            self.release(index);
        }
    }

    fn release(&mut self, index: u32) {
        let conn = &mut self.conns[index as usize];
        self.queued_bytes -= conn.queued_bytes;
        self.carry_bytes -= conn.carry_bytes;
        conn.release();
        self.released.push(index);
    }
}
