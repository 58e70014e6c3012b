//! A data thread's connections: receiving bytes, splitting them into frames, and sending. This
//! module never calls an engine.
//!
//! # How it works
//!
//! A thread keeps its connections in one table. A connection's index (its slot) also selects the
//! buffer in which an engine writes the replies to it. Queued output is sent once per loop
//! iteration.
//!
//! A connection normally has a multishot receive, which keeps filling buffers from a shared pool.
//! [`splitter`] finds the frames in those buffers without copying. Until its first frame (the
//! hello) has arrived, a connection uses one-shot receives instead. The hello may ask for an engine
//! on another thread, and the connection can move there only if this thread's ring has no operation
//! pending on it.
//!
//! [`Net::close`] closes at once. [`Net::close_gracefully`] sends what is queued, shuts down
//! writing, and gives the other side a moment to read. That lets a final error frame arrive:
//! closing a socket with unread input would reset the connection, and discard the frame.
//!
//! **Connection limits.** A connection that has not sent its hello, or is closing gracefully, is a
//! *newcomer*. Newcomers do not count as clients. They have their own limit, at which the oldest is
//! closed. A peer can therefore connect and send its hello even when the client limit is reached.
//!
//! **TLS.** `secure` decrypts input before it is split, and encrypts output before it is queued.
//! [`gate`] has the rules of the security modes.
//!
//! **Streams.** `streams` has the connections of a front, whose bytes are passed on as they arrive.
//!
//! **Sweeps.** [`Net::sweep`] periodically finds connections that are silent, have an unfinished
//! frame, or do not read.
//!
//! # Invariants
//!
//! - Slots are reused, so a stored reference to a connection (`ConnId`) has a generation as well as
//!   the index.
//! - A slot is reused only after all operations on its descriptor have completed, and never in the
//!   iteration that freed it. An engine's last replies to the old connection therefore cannot reach
//!   a new one.
//! - A buffer is not touched while it is being sent.
//! - The number of connections, the bytes queued for each, and the bytes queued in total are all
//!   limited.

mod conn;
pub mod gate;
pub mod links;
mod sweep;
mod output;
mod secure;
pub mod sockets;
pub mod splitter;
mod streams;
#[cfg(test)]
mod tests;
mod throttle;

pub use throttle::Throttle;

pub use conn::Role;
pub use output::{Overflow, code_of, write_error};
pub use secure::Socket;
pub use sweep::{Backpressure, BufferLimits, Overdue};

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
/// The number of extra connections that each thread accepts beyond its client limit, for
/// `tercet status` and `tercet cluster`. They use file descriptors that the client limit leaves in
/// reserve.
const OPERATOR_SLOTS: usize = 4;
/// The maximum number of newcomers per thread: connections that have not sent a hello, or are
/// closing gracefully.
pub const NEWCOMERS_MAX: usize = 1024;
/// The time within which a new connection must send its hello.
pub const HELLO_MAX: Duration = Duration::from_secs(5);
/// The timeout for connecting to a peer. Without it, the kernel's pauses between SYN retries would
/// grow to a minute.
pub const DIAL_MAX: Duration = Duration::from_secs(1);
/// The time within which a dialled peer must send its hello.
pub const PEER_HELLO_MAX: Duration = Duration::from_secs(2);
/// The maximum size of a connection's first frame, including its header, in bytes.
pub const HELLO_BYTES_MAX: usize = 8 << 10;
/// The idle timeout of a client. It exceeds the longest blocking request, so a waiting client is
/// never idle.
pub const CLIENT_IDLE_MAX: Duration = Duration::from_secs(15 * 60);
/// The time without input after which a peer's link is closed. It applies only once the peer has
/// sent a heartbeat. Peers send ten heartbeats per second.
pub const PEER_SILENT_MAX: Duration = Duration::from_secs(2);
/// The time limit for receiving a client's frame, from its first byte to its last.
pub const FRAME_MAX: Duration = Duration::from_secs(20);
/// The bytes of a frame whose arrival adds a second to [`FRAME_MAX`], so a slow upload can end.
const FRAME_BYTES_PER_SECOND: usize = 4 << 10;
/// The highest value of [`BufferLimits::input`].
pub const UNFINISHED_BYTES_MAX: usize = 128 << 20;
/// The highest value of [`BufferLimits::output`].
pub const OUTBOXES_BYTES_MAX: usize = 256 << 20;
/// The time after which a client that does not read its queued output is disconnected. It applies
/// only under backpressure, which begins when the thread's total queued output exceeds
/// [`BufferLimits::output`].
pub const STUCK_MAX: Duration = Duration::from_secs(5);
/// The time that the other side gets to read the last frame during a graceful close.
const LINGER_MAX: Duration = Duration::from_millis(500);
/// The interval between checks of the connections that have a deadline.
const DEADLINE_CHECK_EVERY: Duration = Duration::from_millis(100);
/// The delay before retrying a failed accept. The usual cause is a lack of file descriptors.
const ACCEPT_RETRY: Duration = Duration::from_millis(100);

const _: () = assert!(CLIENT_IDLE_MAX.as_millis() > WAIT_MS_MAX as u128);

/// The size of a receive buffer for clients.
const CLIENT_BUFFER_BYTES: usize = 4 << 10;
/// The size of a receive buffer for peers.
const PEER_BUFFER_BYTES: usize = 64 << 10;
/// Each of a thread's two pools of receive buffers gets this fraction of the thread's memory.
/// io_uring uses all buffers in turn, so a pool becomes resident as a whole.
const BUFFER_POOL_DIVISOR: u64 = 32;
/// The bounds on the size of such a pool.
const BUFFER_POOL_BYTES_MIN: u64 = 1 << 20;
const BUFFER_POOL_BYTES_MAX: u64 = 4 << 20;
/// The id under which the ring knows the clients' receive buffers.
const CLIENT_BUFFER_GROUP: u16 = 0;
/// The id under which the ring knows the peers' receive buffers.
const PEER_BUFFER_GROUP: u16 = 1;

/// The outcome of a receive or a send.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum IoOutcome {
    /// Bytes arrived. They may contain whole or partial frames.
    Bytes,
    /// The first bytes of a connection: see [`Net::greeting`].
    HelloBytes,
    /// Nothing for the caller to do.
    Nothing,
    /// No receive buffer was free, so the receive operation is submitted again.
    OutOfBuffers,
    /// The remote end has disconnected.
    Disconnected,
    /// An invalid frame.
    InvalidFrame(WireError),
    /// TLS failed on the connection. The error is stored in the TLS session.
    TlsFailed,
    /// The other end began a TLS handshake, but this node has no TLS configured.
    UnwantedTls,
}

/// The buffer pool that a receive fills.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BufferPool {
    /// The small receive buffers, for client connections.
    Clients,
    /// The large receive buffers, for peer links.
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
    /// The highest connection limits that a thread can have.
    pub const MOST: ConnectionLimits =
        ConnectionLimits { clients: CLIENTS_MAX, newcomers: NEWCOMERS_MAX };
}

/// The connections of one thread.
pub struct Net {
    client_buffers: BufferRing,
    peer_buffers: BufferRing,
    listener: RawFd,
    /// The time at which to submit the accept again; `Time::MAX` if none is scheduled.
    accept_retry_at: Time,
    limits: ConnectionLimits,
    buffer_limits: BufferLimits,
    clients: usize,
    newcomers: usize,
    /// The newcomers (connections that have not sent a hello, or are closing), oldest first.
    /// Entries that are no longer newcomers are removed lazily.
    newcomer_queue: VecDeque<ConnId>,
    conns: Vec<Conn>,
    free_slots: Vec<u32>,
    /// Connection slots freed in this event loop iteration. They become reusable in the next
    /// iteration.
    released_slots: Vec<u32>,
    sends_to_submit: Vec<u32>,
    receives_to_submit: Vec<u32>,
    sends_in_flight: u32,
    conns_with_deadline: usize,
    /// The time of the next search for missed deadlines; `Time::MAX` if none is scheduled.
    deadline_check_at: Time,
    /// The time of the next `check_timeouts`; `Time::MAX` if none is scheduled.
    timeout_check_at: Time,
    timeouts_checked_at: Time,
    bytes_out: u64,
    /// The memory used by the incomplete frames of all clients.
    incomplete_frame_bytes: usize,
    /// The total size of the output queued for all clients, in bytes.
    queued_bytes: usize,
    /// True from when the clients' total queued output exceeds [`BufferLimits::output`] until it
    /// falls to half of that.
    is_backpressured: bool,
    tls: secure::Tls,
    plain_peers: usize,
}

impl Net {
    /// Allocates the receive buffers and starts accepting connections. `listener` must stay open.
    /// `memory` is the thread's part of the node's memory, in bytes.
    ///
    /// # Errors
    /// When there is no memory for the buffers, or the ring is broken.
    pub fn new(
        ring: &mut Ring,
        listener: RawFd,
        limits: ConnectionLimits,
        memory: u64,
    ) -> io::Result<Net> {
        let pool_bytes =
            (memory / BUFFER_POOL_DIVISOR).clamp(BUFFER_POOL_BYTES_MIN, BUFFER_POOL_BYTES_MAX);
        let pool = |group, size| {
            // A ring needs a power of two.
            let count = 1 << (pool_bytes / size as u64).ilog2();
            BufferRing::new(ring, group, count, size)
        };
        let client_buffers = pool(CLIENT_BUFFER_GROUP, CLIENT_BUFFER_BYTES)?;
        let peer_buffers = pool(PEER_BUFFER_GROUP, PEER_BUFFER_BYTES)?;

        // An accept belongs to no connection, so the index in its token is unused.
        ring.accept_multi(listener, token(Op::Accept, 0))?;
        Ok(Net {
            client_buffers,
            peer_buffers,
            listener,
            accept_retry_at: Time::MAX,
            limits,
            buffer_limits: BufferLimits::MOST,
            clients: 0,
            newcomers: 0,
            newcomer_queue: VecDeque::new(),
            conns: Vec::new(),
            free_slots: Vec::new(),
            released_slots: Vec::new(),
            sends_to_submit: Vec::new(),
            receives_to_submit: Vec::new(),
            sends_in_flight: 0,
            conns_with_deadline: 0,
            deadline_check_at: Time::MAX,
            timeout_check_at: Time::MAX,
            timeouts_checked_at: Time::ZERO,
            bytes_out: 0,
            incomplete_frame_bytes: 0,
            queued_bytes: 0,
            is_backpressured: false,
            tls: secure::Tls::default(),
            plain_peers: 0,
        })
    }

    /// The id of the connection at an index.
    pub fn id(&self, index: u32) -> ConnId {
        ConnId { index, generation: self.conns[index as usize].generation }
    }

    /// The role of the connection at an index; [`Role::Free`] if there is none.
    pub fn role(&self, index: u32) -> Role {
        self.conns.get(index as usize).map_or(Role::Free, |conn| conn.role)
    }

    /// The IP address of a connection's other end; empty if it is unknown.
    pub fn host(&self, index: u32) -> String {
        self.address(index)
            .map(|address| address.ip().to_canonical().to_string())
            .unwrap_or_default()
    }

    /// True if `conn` is still open, and its slot has not been reused.
    pub fn is_open(&self, conn: ConnId) -> bool {
        let there = self.conns.get(conn.index as usize);
        there.is_some_and(|there| there.generation == conn.generation && there.is_open())
    }

    /// The number of connections.
    pub fn count(&self) -> usize {
        self.conns.len() - self.free_slots.len() - self.released_slots.len()
    }

    /// Returns the number of connected clients together with the client limit.
    pub fn client_slots(&self) -> engine::share::Fill {
        engine::share::Fill::of(self.clients, self.limits.clients)
    }

    /// True if the limit on clients is reached.
    pub fn is_full(&self) -> bool {
        self.clients >= self.limits.clients
    }

    /// True if all client slots are taken, including the extra slots reserved for `tercet status`
    /// and `tercet cluster`.
    pub fn is_full_for_operators(&self) -> bool {
        self.clients >= self.limits.clients + OPERATOR_SLOTS
    }

    /// True if at most a sixteenth of the client slots is free.
    pub fn is_nearly_full(&self) -> bool {
        self.clients + self.limits.clients / 16 >= self.limits.clients
    }

    /// The total number of bytes sent.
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
                self.accept_retry_at = now + ACCEPT_RETRY;
            }
        }
        if completion.result < 0 {
            return Ok(None);
        }

        // SAFETY: the kernel just made this descriptor for us.
        Ok(Some(unsafe { OwnedFd::from_raw_fd(completion.result) }))
    }

    /// Selects a newcomer (a connection that has not sent a hello, or is closing) to close, to make
    /// room for another. Returns `None` while the number of newcomers is below its limit.
    ///
    /// The oldest newcomer is selected. That is unlikely to be a peer, because a peer sends its
    /// hello at once and so stops being a newcomer. A connection in the middle of a TLS handshake
    /// is skipped once. Otherwise a flood of new connections would evict every handshake before it
    /// finishes.
    pub fn newcomer_to_evict(&mut self) -> Option<u32> {
        if self.newcomers < self.limits.newcomers {
            return None;
        }

        loop {
            self.prune_newcomer_queue();
            let oldest = self.newcomer_queue.pop_front()?;
            let conn = &mut self.conns[oldest.index as usize];
            let is_spared =
                conn.role == Role::Greeting && conn.tls.as_mut().is_some_and(|it| it.spare());
            if !is_spared {
                return Some(oldest.index);
            }
            self.newcomer_queue.push_back(oldest);
        }
    }

    /// Removes connections from the front of `newcomer_queue` until the first one is still a
    /// newcomer.
    fn prune_newcomer_queue(&mut self) {
        while let Some(first) = self.newcomer_queue.front() {
            let conn = &self.conns[first.index as usize];
            if conn.generation == first.generation && conn.is_newcomer() {
                return;
            }
            self.newcomer_queue.pop_front();
        }
    }

    /// Adds a socket, and returns its index. Before adding a newcomer, make room with
    /// [`Net::newcomer_to_evict`].
    pub fn insert(&mut self, now: Time, fd: OwnedFd, role: Role) -> u32 {
        sockets::tune(&fd, sockets::Options::CLIENT);
        self.occupy(now, Some(fd), role)
    }

    /// Puts a new connection into a free slot, and returns the index of that slot.
    fn occupy(&mut self, now: Time, fd: Option<OwnedFd>, role: Role) -> u32 {
        let index = self.free_slots.pop().unwrap_or_else(|| {
            self.conns.push(Conn::free());
            u32::try_from(self.conns.len() - 1).expect("descriptors are 31 bits")
        });

        let conn = &mut self.conns[index as usize];
        assert_eq!(conn.role, Role::Free, "only a free slot is given away");
        conn.fd = fd;
        conn.received_at = now;
        conn.progressed_at = now;
        self.set_role(now, index, role);

        // The periodic checks pause while there are no connections.
        let are_checks_paused = self.timeout_check_at == Time::MAX;
        if are_checks_paused {
            self.timeout_check_at = now + sweep::CHECK_EVERY;
            self.timeouts_checked_at = now;
        }
        index
    }

    /// Changes a connection's role, and updates its deadline and the per-role connection counts.
    pub fn set_role(&mut self, now: Time, index: u32, role: Role) {
        let conn = &mut self.conns[index as usize];

        // Take the connection out of the counts of its old role, and add it to those of the new
        // one.
        self.conns_with_deadline -= usize::from(conn.has_deadline());
        self.newcomers -= usize::from(conn.is_newcomer());
        self.clients -= usize::from(conn.is_client());
        self.plain_peers -= usize::from(conn.is_plain_peer());
        conn.role = role;
        self.conns_with_deadline += usize::from(conn.has_deadline());
        self.newcomers += usize::from(conn.is_newcomer());
        self.clients += usize::from(conn.is_client());
        self.plain_peers += usize::from(conn.is_plain_peer());

        // A temporary role ends at a deadline, which only a sweep enforces, so schedule one.
        conn.deadline = match role {
            Role::Greeting => now + HELLO_MAX,
            Role::Dialing { .. } => now + DIAL_MAX,
            Role::Dialed { .. } => now + PEER_HELLO_MAX,
            Role::Lingering => now + LINGER_MAX,
            _ => Time::MAX,
        };
        if conn.has_deadline() {
            self.deadline_check_at = self.deadline_check_at.min(now + DEADLINE_CHECK_EVERY);
        }

        // A socket starts with the TCP options of a client. A peer's link has its own.
        if matches!(role, Role::Peer { .. })
            && let Some(fd) = &conn.fd
        {
            sockets::tune(fd, sockets::Options::PEER);
        }

        // Schedule a receive, unless the socket is not connected yet or is no longer read.
        let wants_input = !matches!(role, Role::Dialing { .. } | Role::Closing);
        if wants_input && !conn.receiving {
            self.receives_to_submit.push(index);
        }

        // A newcomer is a connection that is greeting or lingering. When their number reaches its
        // limit, the oldest is closed, so record the order of arrival.
        if conn.is_newcomer() {
            let arrived = ConnId { index, generation: conn.generation };
            self.prune_newcomer_queue();
            self.newcomer_queue.push_back(arrived);
        }
    }

    /// Handles the completion of a receive. Complete frames from a client or a validated peer go to
    /// `each`.
    pub fn on_receive(
        &mut self,
        now: Time,
        completion: &Completion,
        index: u32,
        pool: BufferPool,
        each: impl FnMut(CompleteFrame<'_>),
    ) -> IoOutcome {
        self.record_receive_completion(now, completion, index);

        let conn = &mut self.conns[index as usize];
        let buffers = match pool {
            BufferPool::Clients => &mut self.client_buffers,
            BufferPool::Peers => &mut self.peer_buffers,
        };

        let received = match buffers.filled(completion) {
            None if completion.result == -libc::ENOBUFS => IoOutcome::OutOfBuffers,
            // The receive has failed, or the stream has ended.
            None | Some([]) => IoOutcome::Disconnected,
            Some(bytes) if conn.tls.is_some() => self.tls.receive(now, conn, index, bytes, each),
            Some(bytes) => match conn.role {
                Role::Client { .. } | Role::Peer { .. } => conn.split(now, bytes, each),
                Role::Greeting if conn.opens_with_tls(bytes) => self.tls.accept(conn, index, bytes),
                // The hello is not accepted yet. Buffer the bytes for `Net::greeting`.
                Role::Greeting | Role::Dialed { .. } => {
                    conn.splitter.hold(bytes);
                    IoOutcome::HelloBytes
                }
                // Any other input, such as that of a closing connection, is discarded.
                _ => IoOutcome::Nothing,
            },
        };
        buffers.give_back(completion);

        // On a dialled connection, the bytes may have advanced the TLS handshake. Send its output.
        if matches!(conn.role, Role::Dialed { .. }) {
            self.queue_tls_output(now, index);
        }

        // The splitter's buffer may have changed, so update the total that the input limit bounds.
        self.recount_incomplete_frame_bytes(index);
        received
    }

    /// Records a receive's completion, and plans the next receive if this one has ended.
    #[inline(always)]
    fn record_receive_completion(&mut self, now: Time, completion: &Completion, index: u32) {
        let conn = &mut self.conns[index as usize];
        conn.received_at = now;
        if !completion.more() {
            conn.pending_ops -= 1;
            conn.receiving = false;
            if conn.role != Role::Closing {
                self.receives_to_submit.push(index);
            }
        }
    }

    /// Returns the frame at `offset` in the input that a connection has buffered while its hello is
    /// not yet accepted. Returns `None` if the frame is incomplete.
    ///
    /// # Errors
    /// [`WireError`] if the frame is invalid, or longer than [`HELLO_BYTES_MAX`].
    pub fn greeting(&self, index: u32, offset: usize) -> Result<Option<Frame<'_>>, WireError> {
        wire::split(&self.conns[index as usize].splitter.held()[offset..], HELLO_BYTES_MAX)
    }

    /// Splits the buffered bytes that follow the hello into frames, and passes each frame to
    /// `each`. `used` is the length of the hello. Set the connection's role first, because it
    /// determines the frame size limit.
    pub fn process_input_after_hello(
        &mut self,
        now: Time,
        index: u32,
        used: usize,
        each: impl FnMut(CompleteFrame<'_>),
    ) -> IoOutcome {
        let conn = &mut self.conns[index as usize];
        let held = conn.splitter.take();
        let received = conn.split(now, &held[used..], each);
        self.recount_incomplete_frame_bytes(index);
        received
    }

    /// Removes a connection whose hello has not been accepted yet, so that it can move to another
    /// thread. Returns the socket and the bytes read so far. Such a connection uses one-shot
    /// receives, and its last one has completed, so this thread's ring has no operation pending on
    /// the socket.
    pub fn detach(&mut self, now: Time, index: u32) -> (Socket, Vec<u8>) {
        let conn = &mut self.conns[index as usize];
        assert_eq!(conn.role, Role::Greeting, "only a greeting connection is handed over");
        let read = conn.splitter.take();
        (self.take_socket(now, index), read)
    }

    /// Frees a connection's slot without closing its socket.
    fn take_socket(&mut self, now: Time, index: u32) -> Socket {
        let conn = &mut self.conns[index as usize];
        assert_eq!(conn.pending_ops, 0, "nothing is armed on it");
        let fd = conn.fd.take().expect("a connection in use has a descriptor");
        let tls = conn.tls.take().map(|secured| Box::new(secured.session));
        let relayed_for = conn.relayed_for.take().map(|caller| *caller);
        self.set_role(now, index, Role::Closing);
        self.release(index);
        Socket { fd, tls, relayed_for }
    }

    /// Stores the bytes that another thread had already read from a connection.
    pub fn hold(&mut self, index: u32, read: &[u8]) {
        self.conns[index as usize].splitter.hold(read);
    }

    /// Records the completion of a connect.
    pub fn on_connect(&mut self, index: u32) {
        self.conns[index as usize].pending_ops -= 1;
    }

    /// Starts connecting to `address`. The completion carries `Op::Connect` and the connection's
    /// index.
    ///
    /// # Errors
    /// When the ring is broken.
    ///
    /// # Safety
    /// `address` must be a socket address of `length` bytes that stays in place until the
    /// completion.
    pub unsafe fn connect(
        &mut self,
        ring: &mut Ring,
        index: u32,
        address: *const libc::sockaddr,
        length: libc::socklen_t,
    ) -> io::Result<()> {
        let conn = &mut self.conns[index as usize];
        // SAFETY: the caller keeps the address valid; the descriptor is open until `pending_ops` is
        // zero.
        unsafe { ring.connect(conn.raw(), address, length, token(Op::Connect, u64::from(index)))? };
        conn.pending_ops += 1;
        Ok(())
    }

    /// True if no send is queued or in flight.
    pub fn is_quiet(&self) -> bool {
        self.sends_in_flight == 0 && self.sends_to_submit.is_empty()
    }

    /// Submits the receive that suits a connection's role, unless one is pending or none is wanted.
    fn submit_receive(&mut self, ring: &mut Ring, index: u32) -> io::Result<()> {
        let conn = &mut self.conns[index as usize];
        if conn.receiving {
            return Ok(());
        }

        let slot = u64::from(index);
        match conn.role {
            Role::Free | Role::Closing | Role::Dialing { .. } | Role::Local { .. } => return Ok(()),
            Role::Stream if conn.is_paused => return Ok(()),
            // Its ciphertext waits in a TLS handshake queue. `advance_handshake` schedules the next
            // receive once it has processed that input.
            Role::Greeting if conn.tls.as_ref().is_some_and(|it| it.has_queued_ciphertext()) => {
                return Ok(());
            }
            // Receive only once, because the hello may move the connection to another thread.
            Role::Greeting => {
                ring.recv_once(conn.raw(), &self.client_buffers, token(Op::Receive, slot))?;
            }
            Role::Client { .. } | Role::Stream | Role::Lingering => {
                ring.recv_multi(conn.raw(), &self.client_buffers, token(Op::Receive, slot))?;
            }
            Role::Dialed { .. } | Role::Peer { .. } => {
                ring.recv_multi(conn.raw(), &self.peer_buffers, token(Op::ReceivePeer, slot))?;
            }
        }

        conn.receiving = true;
        conn.pending_ops += 1;
        Ok(())
    }

    /// Frees a closing connection once its last operation has completed.
    pub fn release_if_done(&mut self, index: u32) {
        let conn = &self.conns[index as usize];
        if conn.role == Role::Closing && conn.pending_ops == 0 {
            self.release(index);
        }
    }

    fn release(&mut self, index: u32) {
        let conn = &mut self.conns[index as usize];
        self.queued_bytes -= conn.queued_bytes;
        self.incomplete_frame_bytes -= conn.incomplete_frame_bytes;
        conn.release();
        self.released_slots.push(index);
    }
}
