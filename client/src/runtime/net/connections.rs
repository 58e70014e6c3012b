//! The client's connections: name lookup, connecting, the handshake, and buffered output.
//!
//! The table of connections is protected by the client's mutex, but socket reads and writes happen
//! outside it. A thread takes a [`Read`] or a [`Write`] out of the table, makes the system call,
//! and then returns it.
//!
//! # Invariants
//! - A connection has at most one `Read` and one `Write` at a time, so its bytes stay in order.
//! - A connection with bytes to send is in `unsent`, is being written, or waits for its socket to
//!   become writable.
//! - Sockets are edge-triggered. A socket that may still be ready after a read or write is
//!   registered again, which repeats its event.
//! - A spurious event is harmless. One can come from an earlier socket with the same index.
//! - With TLS, bytes are encrypted and decrypted as part of the `Write` or `Read`, so also outside
//!   the mutex. If a read makes TLS produce a response, the next write sends that response.

use super::blocking::Channel;
use super::handshake;
use super::inbox::Inbox;
use super::transport::Transport;
use super::tunnel::{self, Decryptor, Encryptor};
use crate::core::{ConnectionError, Core, LinkId, Moment, ShardRequest};
use crate::limits::{
    CONNECT_MAX, DIRECT_WRITES_MAX, LOOKUP_QUEUE_MAX, TLS_HANDSHAKE_MAX, UPLOAD_BYTES_MIN,
};
use mio::event::Event;
use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::net::sockopt;
use std::collections::VecDeque;
use std::io::{self, ErrorKind, Write as _};
use std::net::{Shutdown, SocketAddr, TcpStream};
use std::os::fd::AsRawFd;
use std::sync::Arc;
use std::time::Duration;
use wire::Header;
use wire::message::Hello;

/// A larger send buffer is freed after a write that used less than `1 / OUTBOX_SLACK_FACTOR` of it.
const OUTBOX_KEPT_BYTES: usize = 256 << 10;
const OUTBOX_SLACK_FACTOR: usize = 16;

const BOTH: Interest = Interest::READABLE.add(Interest::WRITABLE);
/// The maximum length of `Connections::failed_targets`, the list of socket addresses that recently
/// failed.
const FAILED_TARGETS_MAX: usize = 64;

/// The connections of one client, by the index of their link.
pub(crate) struct Connections {
    /// The epoll instance of each I/O thread.
    registries: Vec<Registry>,
    transport: Transport,
    table: Vec<Option<Connection>>,
    /// The connections with output to send, queued for [`Connections::next_write`].
    unsent: VecDeque<LinkId>,
    /// The failed connections that have not been reported to the core yet, each with its error.
    failed: Vec<(LinkId, ConnectionError)>,
    /// The socket addresses whose last connection attempt got no `Welcome`, oldest first. When a
    /// host name resolves to several addresses, those in this list are tried last, so that one hung
    /// node does not hide the healthy ones.
    failed_targets: VecDeque<SocketAddr>,
    /// The addresses whose DNS lookups are in progress.
    running_lookups: Vec<Arc<str>>,
    /// The number of DNS lookup threads, including one that has been requested but not started yet.
    resolvers: usize,
    wants_resolver: bool,
    /// The requests to relays that need a thread.
    relay_requests: Vec<RelayRequest>,
    /// A lower bound on the deadlines of all connections.
    wake_at: Moment,
    /// True if a calling thread may write its request to the socket itself. See
    /// [`Connections::collect`].
    pub allows_direct_writes: bool,
}

struct Connection {
    link: LinkId,
    address: Arc<str>,
    stage: Stage,
    /// The deadline of the current stage.
    deadline: Moment,
    socket: Option<Arc<TcpStream>>,
    /// The socket's remote address. It is set only while the connection attempt is in progress.
    target: Option<SocketAddr>,
    /// The receive buffer, or `None` while a thread has taken it for a `Read`.
    inbox: Option<Box<Inbox>>,
    /// The receiving half of the TLS session. `None` without TLS, and while a thread has taken it
    /// for a `Read`.
    decryptor: Option<Box<Decryptor>>,
    /// True if the TLS session has protocol messages to send, as opposed to application data.
    has_tls_output: bool,
    /// The send buffer, or `None` while a thread has taken it for a `Write`.
    outbox: Option<Box<Outbox>>,
    /// Whether the socket's send buffer is full.
    is_blocked: bool,
    /// True while the connection is listed in `Connections::unsent`.
    is_listed: bool,
    /// True if one write was large enough to be a slow upload.
    has_written_much: bool,
}

enum Stage {
    LookingUp,
    /// Waiting for the result of a [`RelayRequest`].
    AskingRelay,
    /// Connecting. The list has the socket addresses to try next, in reverse order.
    Connecting(Vec<SocketAddr>),
    Greeting,
    Open,
}

/// A request to a relay, to run on a thread of its own. Afterwards, pass its result to
/// [`Connections::on_relayed`].
pub(crate) struct RelayRequest {
    pub link: LinkId,
    transport: Transport,
    relay: Arc<str>,
    address: Arc<str>,
}

impl RelayRequest {
    /// Returns a socket that leads to the connection's node. It may block for seconds.
    pub fn run(&self) -> Result<TcpStream, ConnectionError> {
        Channel::relayed(&self.transport, &self.relay, &self.address)
    }
}

/// A buffer of outgoing bytes, and the number already sent.
struct Outbox {
    bytes: Vec<u8>,
    sent: usize,
    encryptor: Option<Encryptor>,
    /// True if `bytes` is left over from an unfinished write. With TLS, those bytes are already
    /// encrypted.
    is_unfinished: bool,
}

/// A socket write to run without holding the client's mutex. Afterwards, pass it to
/// [`Connections::on_written`].
pub(crate) struct Write {
    link: LinkId,
    socket: Arc<TcpStream>,
    outbox: Box<Outbox>,
    error: Option<io::Error>,
}

impl Write {
    /// Writes as many bytes as the socket accepts.
    pub fn run(&mut self) {
        let Outbox { bytes, sent, encryptor, is_unfinished } = &mut *self.outbox;
        // The rest of an unfinished write is already encrypted.
        if let Some(encryptor) = encryptor
            && !*is_unfinished
        {
            encryptor.seal(bytes);
        }
        *is_unfinished = true;

        while *sent < bytes.len() {
            match (&*self.socket).write(&bytes[*sent..]) {
                Ok(written) => *sent += written,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => {
                    self.error = Some(error);
                    return;
                }
            }
        }

        // Everything is sent. Keep the buffer for the next write, unless it is large and this write
        // used little of it.
        let capacity_max = OUTBOX_KEPT_BYTES.max(OUTBOX_SLACK_FACTOR * bytes.len());
        if bytes.capacity() > capacity_max {
            *bytes = Vec::new();
        }
        bytes.clear();
        *sent = 0;
        *is_unfinished = false;
    }
}

/// A socket read to run without holding the client's mutex. Afterwards, pass it to
/// [`Connections::on_read`].
pub(crate) struct Read {
    pub link: LinkId,
    pub inbox: Box<Inbox>,
    /// True if the first frame to be read is the server's handshake reply.
    pub is_greeting: bool,
    decryptor: Option<Box<Decryptor>>,
    socket: Arc<TcpStream>,
    /// True if the socket's event reported a close or an error. A successful read must then be
    /// followed by another: the first may return only buffered data, and the edge-triggered socket
    /// does not report the close again.
    is_closing: bool,
    /// The result of the read: `Ok(true)` if the socket may have more data, or an error that says
    /// why the connection has ended.
    result: Result<bool, String>,
}

impl Read {
    /// Reads from the socket once, decrypts the bytes if the connection uses TLS, and verifies the
    /// complete frames.
    pub fn run(&mut self) {
        let read = match &mut self.decryptor {
            None => self.inbox.read(&*self.socket),
            Some(decryptor) => decrypt_into(&mut self.inbox, decryptor, &self.socket),
        };
        self.inbox.split();
        self.result = read.map(|is_full| is_full || self.is_closing);
    }
}

/// Like [`Inbox::read`], for a connection with TLS.
fn decrypt_into(
    inbox: &mut Inbox,
    decryptor: &mut Decryptor,
    socket: &TcpStream,
) -> Result<bool, String> {
    let read = decryptor.read(socket);
    inbox.append(&decryptor.plaintext);
    decryptor.plaintext.clear();
    match read {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(false),
        read => read.map_err(|error| error.to_string()),
    }
}

impl Connections {
    pub fn new(registries: Vec<Registry>, transport: Transport) -> Connections {
        Connections {
            registries,
            transport,
            table: Vec::new(),
            unsent: VecDeque::new(),
            failed: Vec::new(),
            failed_targets: VecDeque::new(),
            running_lookups: Vec::new(),
            resolvers: 0,
            wants_resolver: false,
            relay_requests: Vec::new(),
            wake_at: Moment::MAX,
            allows_direct_writes: true,
        }
    }

    fn get(&mut self, link: LinkId) -> Option<&mut Connection> {
        self.table.get_mut(link.0.index())?.as_mut().filter(|it| it.link == link)
    }

    fn registry(&self, link: LinkId) -> &Registry {
        &self.registries[link.0.index() % self.registries.len()]
    }

    fn links_that(&self, holds: impl Fn(&Connection) -> bool) -> Vec<LinkId> {
        self.table.iter().flatten().filter(|it| holds(it)).map(|it| it.link).collect()
    }

    fn set_stage(&mut self, link: LinkId, stage: Stage, deadline: Moment) {
        self.wake_at = self.wake_at.min(deadline);
        let connection = self.get(link).expect("the caller found it");
        connection.stage = stage;
        connection.deadline = deadline;
    }

    /// Starts a connection to "host:port", on which `hello` is sent first. With TLS, the hello
    /// carries the transport's credential. `relay` is the address of a node to go through.
    pub fn open(
        &mut self,
        now: Moment,
        link: LinkId,
        address: Arc<str>,
        relay: Option<Arc<str>>,
        hello: &Hello<'_>,
    ) {
        // Without TLS, the session, the credentials, the encryptor and the decryptor are `None`.
        let (session, credentials) = match self.transport.begin(&address) {
            Ok(secured) => secured.map(|it| (it.session, it.credentials)).unzip(),
            Err(why) => return self.fail(link, why),
        };
        let credentials = credentials.as_deref().unwrap_or_default();
        let hello = handshake::frame_of(&Hello { credentials, ..*hello });
        let (encryptor, decryptor) = session.map(tunnel::split).unzip();

        let index = link.0.index();
        if self.table.len() <= index {
            self.table.resize_with(index + 1, || None);
        }
        self.table[index] = Some(Connection {
            link,
            address: Arc::clone(&address),
            stage: Stage::LookingUp,
            deadline: Moment::MAX,
            socket: None,
            target: None,
            inbox: Some(Box::new(Inbox::new())),
            decryptor,
            has_tls_output: false,
            outbox: Some(Box::new(Outbox {
                bytes: hello,
                sent: 0,
                encryptor,
                is_unfinished: false,
            })),
            is_blocked: false,
            is_listed: false,
            has_written_much: false,
        });

        if let Some(relay) = relay {
            let transport = self.transport.clone();
            self.relay_requests.push(RelayRequest { link, transport, relay, address });
            return self.set_stage(link, Stage::AskingRelay, Moment::MAX);
        }

        // An IP address needs no lookup.
        if let Ok(target) = address.parse::<SocketAddr>() {
            let error_if_no_targets = handshake::NO_ADDRESS.into();
            return self.connect(now, link, vec![target], error_if_no_targets);
        }

        // Queue the host name for a lookup thread. `tick` adds a thread if it waits too long.
        self.set_stage(link, Stage::LookingUp, now + LOOKUP_QUEUE_MAX);
        if self.resolvers == 0 {
            self.add_resolver();
        }
    }

    /// Closes a connection if it is still open.
    pub fn close(&mut self, link: LinkId) {
        self.end_attempt(link, false);

        let Some(place) = self.table.get_mut(link.0.index()) else { return };
        let closed = place.take_if(|it| it.link == link);
        if let Some(socket) = closed.and_then(|it| it.socket) {
            // Shut the socket down explicitly, because another thread or a forked child may keep it
            // open. Ignore the error if it is already shut down.
            let _shut = socket.shutdown(Shutdown::Both);
        }
    }

    /// Closes a connection that the core has given up. After a large write, the kernel discards
    /// what it has not sent, which would compete with the next attempt.
    pub fn abandon(&mut self, link: LinkId) {
        let connection = self.get(link).filter(|it| it.has_written_much);
        if let Some(socket) = connection.and_then(|it| it.socket.as_ref()) {
            let _best_effort = sockopt::set_socket_linger(socket, Some(Duration::ZERO));
        }
        self.close(link);
    }

    /// Closes a connection, and reports it through [`Connections::next_failed`].
    pub fn fail(&mut self, link: LinkId, why: String) {
        self.fail_with(link, handshake::failed(why));
    }

    fn fail_with(&mut self, link: LinkId, why: ConnectionError) {
        self.close(link);
        self.failed.push((link, self.transport.explain(why)));
    }

    /// Returns whether [`Connections::next_failed`] would return a connection.
    pub fn has_failed(&self) -> bool {
        !self.failed.is_empty()
    }

    /// Removes and returns the next failed connection's link id and error.
    pub fn next_failed(&mut self) -> Option<(LinkId, ConnectionError)> {
        self.failed.pop()
    }

    /// Returns the time at which [`Connections::tick`] is due.
    pub fn wake_at(&self) -> Moment {
        self.wake_at
    }

    /// Handles connections that have passed the deadline of their current setup stage.
    pub fn tick(&mut self, now: Moment) {
        if now < self.wake_at {
            return;
        }

        let mut is_lookup_stuck = false;
        for link in self.links_that(|it| it.deadline <= now) {
            match self.get(link).expect("it was just found").stage {
                // A lookup never times out. Its deadline only triggers the check below.
                Stage::LookingUp => {
                    self.set_stage(link, Stage::LookingUp, now + LOOKUP_QUEUE_MAX);
                    is_lookup_stuck = true;
                }
                Stage::Connecting(_) => {
                    self.try_next_target(now, link, "connection timed out".into())
                }
                Stage::Greeting => self.fail(link, handshake::NO_WELCOME.into()),
                Stage::AskingRelay | Stage::Open => unreachable!("these stages have no deadline"),
            }
        }

        // Start another lookup thread if all are busy and a host name is still queued. A DNS lookup
        // cannot be interrupted, so one slow name would otherwise delay all queued names.
        let are_all_resolvers_busy = self.resolvers == self.running_lookups.len();
        if is_lookup_stuck && are_all_resolvers_busy && self.queued_name().is_some() {
            self.add_resolver();
        }

        let deadlines = self.table.iter().flatten().map(|it| it.deadline);
        self.wake_at = deadlines.fold(Moment::MAX, Moment::min);
    }

    // Name lookup

    fn add_resolver(&mut self) {
        self.resolvers += 1;
        self.wants_resolver = true;
    }

    fn queued_name(&self) -> Option<&Arc<str>> {
        let waiting = self.table.iter().flatten().filter(|it| matches!(it.stage, Stage::LookingUp));
        waiting.map(|it| &it.address).find(|address| !self.running_lookups.contains(address))
    }

    /// Returns whether a DNS lookup thread must be started, and clears that request. The new thread
    /// must call [`Connections::next_lookup`].
    pub fn take_wants_resolver(&mut self) -> bool {
        std::mem::take(&mut self.wants_resolver)
    }

    /// Returns the next address to resolve. If it returns `None`, the calling lookup thread must
    /// exit.
    pub fn next_lookup(&mut self) -> Option<Arc<str>> {
        let address = self.queued_name().cloned();
        match &address {
            Some(address) => self.running_lookups.push(Arc::clone(address)),
            None => self.resolvers -= 1,
        }
        address
    }

    /// Passes the result of a host name lookup to all connections that wait for it.
    pub fn on_lookup(
        &mut self,
        now: Moment,
        address: &str,
        found: Result<Vec<SocketAddr>, String>,
    ) {
        self.running_lookups.retain(|it| **it != *address);

        let waits = |connection: &Connection| {
            matches!(connection.stage, Stage::LookingUp) && *connection.address == *address
        };
        for link in self.links_that(waits) {
            match &found {
                Ok(targets) => {
                    // `connect` pops its next target from the end of the list.
                    let targets = self.in_reverse_connect_order(targets);
                    let error_if_no_targets = handshake::NO_ADDRESS.into();
                    self.connect(now, link, targets, error_if_no_targets);
                }
                Err(why) => self.fail(link, why.clone()),
            }
        }
    }

    /// Orders `targets` for `connect`, which starts at the end of the list. The addresses that
    /// failed recently are tried after the others, and the most recent failure last.
    fn in_reverse_connect_order(&self, targets: &[SocketAddr]) -> Vec<SocketAddr> {
        let mut targets = targets.to_vec();
        targets.sort_by_key(|target| self.failed_targets.iter().position(|it| it == target));
        targets.reverse();
        targets
    }

    // Connecting

    /// Starts connecting to the last address in `targets`. If `targets` is empty, the connection
    /// fails with the error text `why`.
    fn connect(
        &mut self,
        now: Moment,
        link: LinkId,
        mut targets: Vec<SocketAddr>,
        mut why: String,
    ) {
        while let Some(target) = targets.pop() {
            match self.start_socket(link, target) {
                Ok(socket) => {
                    let connection = self.get(link).expect("the caller found it");
                    connection.socket = Some(Arc::new(socket));
                    connection.target = Some(target);
                    return self.set_stage(link, Stage::Connecting(targets), now + CONNECT_MAX);
                }
                Err(error) => why = error.to_string(),
            }
        }

        self.fail(link, why);
    }

    fn start_socket(&self, link: LinkId, target: SocketAddr) -> io::Result<TcpStream> {
        let mut socket = mio::net::TcpStream::connect(target)?;
        socket.set_nodelay(true)?;
        self.registry(link).register(&mut socket, Token(link.0.index()), BOTH)?;
        Ok(socket.into())
    }

    /// True if [`Connections::take_relay_requests`] would return any.
    pub fn has_relay_requests(&self) -> bool {
        !self.relay_requests.is_empty()
    }

    /// Returns the requests to relays that need a thread.
    pub fn take_relay_requests(&mut self) -> Vec<RelayRequest> {
        std::mem::take(&mut self.relay_requests)
    }

    /// Goes on with the socket from a [`RelayRequest`], as if it had just connected.
    pub fn on_relayed(
        &mut self,
        now: Moment,
        link: LinkId,
        relayed: Result<TcpStream, ConnectionError>,
    ) {
        if self.get(link).is_none() {
            return;
        }

        let register = |socket: TcpStream| {
            socket.set_nonblocking(true)?;
            let token = Token(link.0.index());
            self.registry(link).register(&mut SourceFd(&socket.as_raw_fd()), token, BOTH)?;
            io::Result::Ok(socket)
        };
        match relayed.and_then(|socket| register(socket).map_err(handshake::failed)) {
            Ok(socket) => {
                self.get(link).expect("it was just found").socket = Some(Arc::new(socket));
                self.set_stage(link, Stage::Connecting(Vec::new()), now + CONNECT_MAX);
            }
            Err(why) => self.fail_with(link, why),
        }
    }

    fn try_next_target(&mut self, now: Moment, link: LinkId, why: String) {
        let stage = &mut self.get(link).expect("the caller found it").stage;
        let Stage::Connecting(others) = stage else { unreachable!("it is connecting") };
        let others = std::mem::take(others);
        self.end_attempt(link, false);
        self.connect(now, link, others, why);
    }

    fn end_attempt(&mut self, link: LinkId, is_welcomed: bool) {
        let Some(connection) = self.get(link) else { return };
        let Some(target) = connection.target.take() else { return };

        self.failed_targets.retain(|it| *it != target);
        if !is_welcomed {
            self.failed_targets.push_back(target);
        }
        if self.failed_targets.len() > FAILED_TARGETS_MAX {
            self.failed_targets.pop_front();
        }
    }

    /// Handles the server's reply to the handshake's hello message.
    pub fn on_greeted<A: ShardRequest>(
        &mut self,
        now: Moment,
        link: LinkId,
        header: &Header,
        body: &[u8],
        core: &mut Core<A>,
    ) {
        if self.get(link).is_none() {
            return;
        }

        match handshake::welcome(header, body) {
            Ok(welcome) => {
                // An address that answers for another cluster counts as failed.
                let is_our_cluster = core.map().is_none_or(|map| map.cluster == welcome.cluster);
                self.end_attempt(link, is_our_cluster);
                self.set_stage(link, Stage::Open, Moment::MAX);
                core.on_connected(now, link, &welcome);
            }
            Err(why) => self.fail_with(link, why),
        }
    }

    // Reading

    /// Handles a socket's readiness event. Returns a `Read` if the socket is readable or closed,
    /// and no other thread is reading it.
    pub fn on_event(&mut self, now: Moment, event: &Event) -> Option<Read> {
        let connection = self.table.get_mut(event.token().0)?.as_mut()?;
        let link = connection.link;
        let socket = Arc::clone(connection.socket.as_ref()?);

        if let Stage::Connecting(_) = connection.stage {
            // The event may report that the connection attempt has failed or succeeded.
            if let Ok(Some(error)) | Err(error) = socket.take_error() {
                self.try_next_target(now, link, error.to_string());
                return None;
            }
            let is_still_connecting = socket.peer_addr().is_err();
            if is_still_connecting {
                return None;
            }
            let has_tls = connection.decryptor.is_some();
            let greeting_max = if has_tls { TLS_HANDSHAKE_MAX } else { CONNECT_MAX };
            self.start_greeting(link, now + greeting_max);
        } else if event.is_writable() && connection.is_blocked {
            // The socket's full send buffer has room again.
            connection.is_blocked = false;
            self.queue_write(link);
        }

        self.take_read(link, socket, event)
    }

    /// Queues the write of the hello on a socket that has just connected. The node must reply by
    /// `deadline`.
    fn start_greeting(&mut self, link: LinkId, deadline: Moment) {
        self.set_stage(link, Stage::Greeting, deadline);
        self.queue_write(link);
    }

    /// Moves the connection's receiving state into a `Read`, if `event` reports data, a close or an
    /// error, and no other thread is reading the socket.
    #[inline]
    fn take_read(&mut self, link: LinkId, socket: Arc<TcpStream>, event: &Event) -> Option<Read> {
        let is_closing = event.is_read_closed() || event.is_error();
        let needs_read = event.is_readable() || is_closing;
        if !needs_read {
            return None;
        }

        // The inbox is missing while another thread reads this socket.
        let connection = self.get(link)?;
        let is_greeting = matches!(connection.stage, Stage::Greeting);
        let inbox = connection.inbox.take()?;
        let decryptor = connection.decryptor.take();

        // `Read::run` overwrites `result`.
        Some(Read { link, inbox, is_greeting, decryptor, socket, is_closing, result: Ok(false) })
    }

    /// Gives the buffers of a finished read back to the connection, after the received frames were
    /// handled.
    pub fn on_read(&mut self, read: Read) {
        let Some(connection) = self.get(read.link) else { return };
        connection.inbox = Some(read.inbox);
        if let Some(decryptor) = read.decryptor {
            let wants_write = decryptor.wants_write;
            connection.has_tls_output |= wants_write;
            connection.decryptor = Some(decryptor);
            if wants_write {
                self.queue_write(read.link);
            }
        }

        match read.result {
            Ok(false) => {}
            Ok(true) => self.repeat_event(read.link, &read.socket),
            Err(why) => self.fail(read.link, why),
        }
    }

    fn repeat_event(&mut self, link: LinkId, socket: &TcpStream) {
        let fd = socket.as_raw_fd();
        let token = Token(link.0.index());
        let registered = self.registry(link).reregister(&mut SourceFd(&fd), token, BOTH);
        if let Err(error) = registered {
            self.fail(link, error.to_string());
        }
    }

    // Writing

    /// Schedules a write for each connection on which the core has new output.
    ///
    /// Connections are normally queued for [`Connections::next_write`], so that many requests share
    /// a system call. If `allows_direct_writes` is set, one connection with at most
    /// `DIRECT_WRITES_MAX` replies due skips that queue. Its `Write` is returned for the calling
    /// thread to run.
    pub fn collect<A: ShardRequest>(&mut self, core: &mut Core<A>) -> Option<Write> {
        let mut direct = None;
        while let Some(link) = core.next_to_send() {
            let is_direct = self.allows_direct_writes
                && direct.is_none()
                && core.replies_due(link) <= DIRECT_WRITES_MAX;
            if is_direct {
                direct = self.take_write(link, core);
            } else {
                self.queue_write(link);
            }
        }
        direct
    }

    /// Queues the connection for [`Connections::next_write`], unless it is queued already.
    fn queue_write(&mut self, link: LinkId) {
        let Some(connection) = self.get(link) else { return };
        if !connection.is_listed {
            connection.is_listed = true;
            self.unsent.push_back(link);
        }
    }

    /// Returns the number of connections with output that [`Connections::next_write`] has not
    /// collected yet.
    pub fn unsent(&self) -> usize {
        self.unsent.len()
    }

    /// Returns a `Write` for the connection that has waited longest to send its output.
    pub fn next_write<A: ShardRequest>(&mut self, core: &mut Core<A>) -> Option<Write> {
        while let Some(link) = self.unsent.pop_front() {
            let Some(connection) = self.get(link) else { continue };
            connection.is_listed = false;
            if let Some(write) = self.take_write(link, core) {
                return Some(write);
            }
        }
        None
    }

    /// Takes a connection's pending output as a `Write`. Returns `None` if there is no output,
    /// another thread is writing, or the socket is not writable yet.
    fn take_write<A: ShardRequest>(&mut self, link: LinkId, core: &mut Core<A>) -> Option<Write> {
        let connection = self.get(link).filter(|it| !it.is_blocked)?;
        let outbox = connection.outbox.as_mut()?;
        if outbox.bytes.is_empty() {
            std::mem::swap(&mut outbox.bytes, core.bytes_of(link)?);
        }

        // The rest of an unfinished write is already encrypted, so it cannot carry new TLS output.
        let has_tls_output = !outbox.is_unfinished && connection.has_tls_output;
        if has_tls_output {
            connection.has_tls_output = false;
        } else if outbox.bytes.is_empty() {
            return None;
        }

        let outbox = connection.outbox.take()?;
        connection.has_written_much |= outbox.bytes.len() >= UPLOAD_BYTES_MIN;
        let socket = connection.socket.clone().expect("only a connected socket has output");
        Some(Write { link, socket, outbox, error: None })
    }

    /// Gives the buffer of a finished write back to the connection, and handles the write's result.
    pub fn on_written<A: ShardRequest>(&mut self, write: Write, core: &mut Core<A>) {
        let Write { link, socket, outbox, error } = write;
        let Some(connection) = self.get(link) else { return };
        connection.outbox = Some(outbox);

        match error {
            None if connection.has_tls_output => self.queue_write(link),
            None if core.bytes_of(link).is_some_and(|more| !more.is_empty()) => {
                self.queue_write(link)
            }
            None => {}
            Some(error) if error.kind() == ErrorKind::WouldBlock => {
                connection.is_blocked = true;
                self.repeat_event(link, &socket);
            }
            Some(error) => self.fail(link, error.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::{Key, hello};

    /// Returns a `Connections` that has started connecting to each address.
    fn opening(addresses: &[&str]) -> Connections {
        let registry = mio::Poll::new().unwrap().registry().try_clone().unwrap();
        let mut connections = Connections::new(vec![registry], Transport::plain());
        for (index, address) in (0..).zip(addresses) {
            connections.open(
                Moment(0),
                LinkId(Key::first(index)),
                Arc::from(*address),
                None,
                &hello(0, ""),
            );
        }
        connections
    }

    #[test]
    fn one_thread_looks_up_each_name_once() {
        let mut connections = opening(&["a:1", "b:1", "a:1"]);
        assert!(connections.take_wants_resolver());
        for name in ["a:1", "b:1"] {
            assert_eq!(connections.next_lookup().as_deref(), Some(name));
            connections.on_lookup(Moment(0), name, Err(String::from("unknown")));
        }
        assert!(connections.next_lookup().is_none() && !connections.take_wants_resolver());
        assert_eq!(std::iter::from_fn(|| connections.next_failed()).count(), 3);
    }

    #[test]
    fn the_addresses_of_a_name_take_turns_until_one_sends_a_welcome() {
        let listeners = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").unwrap());
        let targets = listeners.each_ref().map(|it| it.local_addr().unwrap());
        let (mut connections, link) = (opening(&[]), LinkId(Key::first(0)));
        let tried = [false, false, false, false, true, true].map(|is_welcomed| {
            connections.open(Moment(0), link, Arc::from("all:1"), None, &hello(0, ""));
            connections.on_lookup(Moment(0), "all:1", Ok(targets.to_vec()));
            let target = connections.get(link).unwrap().target.unwrap();
            if is_welcomed {
                connections.end_attempt(link, true);
            }
            connections.fail(link, handshake::CLOSED.into());
            target
        });
        assert_eq!(tried, [0, 1, 2, 0, 1, 1].map(|at| targets[at]));
    }

    #[test]
    fn a_slow_lookup_does_not_hold_up_other_names() {
        let mut connections = opening(&["slow:1", "fast:1"]);
        assert!(connections.take_wants_resolver());
        assert_eq!(connections.next_lookup().as_deref(), Some("slow:1"));
        connections.tick(connections.wake_at());
        assert!(connections.take_wants_resolver());
        assert_eq!(connections.next_lookup().as_deref(), Some("fast:1"));
        connections.tick(connections.wake_at());
        assert!(!connections.take_wants_resolver(), "no name waits for a thread");
    }
}
