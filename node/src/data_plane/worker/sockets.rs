//! A thread's socket events: accepting, the handshake, moving a connection to another thread,
//! receiving and closing.

use super::hosted::Hosted;
use super::{EngineFailure, Worker};
use crate::data_plane::common::thread_of;
use crate::data_plane::counters::family;
use crate::io::ring::Completion;
use crate::mailbox::{Question, RelayRequest, ToControl, ToCore};
use crate::net::gate::{self, Cause, Refusal};
use crate::net::splitter::CompleteFrame;
use crate::net::{self, BufferPool, IoOutcome, Overdue, Role, Socket};
use engine::engine::Input;
use engine::ids::{ClusterId, ConnId, SessionId};
use engine::time::{Duration, Time};
use std::io;
use std::os::fd::OwnedFd;
use tls::Verified;
use wire::frames::Frame;
use wire::header::{PROTOCOL_MAX, VERSION};
use wire::message::Hello;
use wire::peer::{PeerHello, Pulse, Reach, Relay, Relayed, RollCall};
use wire::text::Readable;
use wire::{Code, Header, WireError};

/// The maximum number of accepted sockets that one iteration registers. The work needs a bound,
/// because each socket may evict another connection and a whole listen backlog can arrive at once.
const TAKEN_IN_MAX: usize = 32;
/// The maximum number of accepted sockets that wait to be registered in a later iteration.
const ACCEPTED_MAX: usize = 4096;
/// A shortage of file descriptors or client connections is logged only when it begins. It counts as
/// over once it has not recurred for this long, and the next shortage is then logged again.
const SHORTAGE_OVER_AFTER: Duration = Duration::from_secs(60);
/// The error text for a client that is refused at the connection limit.
const FULL: &str =
    "this node has reached its limit of client connections. Try another node, or retry in 1 s";
/// The log message when the connection limit is reached.
const CLIENT_LIMIT_REACHED: &str = "the client connection limit is reached. New clients are refused with `busy`, and peers can still connect. The limit is logged at startup";
/// The error text for a client that does not complete a frame in time.
const FRAME_TIMED_OUT: &str = "the frame was not complete within 20 s of its first byte, plus 1 s for each 4 KiB; the request was not executed";
/// The error text for a client that is disconnected because incomplete frames use too much memory.
const FRAME_MEMORY_EXHAUSTED: &str =
    "incomplete frames from this node's clients use too much memory; the request was not executed";
/// The error text for a client that is disconnected because the reloaded security files no longer
/// trust its credential.
const TRUST_WITHDRAWN: &str = "the node no longer trusts this connection's initial admin token, JWT key or client CA. Get a new credential";

/// Tracks a resource shortage, so that one continuous shortage is logged only once.
#[derive(Default)]
pub(super) struct Shortage {
    last_seen_at: Option<Time>,
}

impl Shortage {
    /// Records that the resource ran out. Returns true if this starts a new shortage rather than
    /// continuing one.
    fn begins(&mut self, now: Time) -> bool {
        let previous = self.last_seen_at.replace(now);
        previous.is_none_or(|at| now.since(at) > SHORTAGE_OVER_AFTER)
    }
}

/// The credential of a `Reach` request that no `Hello` precedes.
const NO_CREDENTIAL: &[u8] = b"";
/// The maximum length of a client's name in the status, in bytes.
const NAME_SHOWN_MAX: usize = 64;

/// The hello of a client whose credential the node has verified.
pub(super) struct ClientHello {
    pub engine: u32,
    pub request: u64,
    /// The negotiated protocol version.
    pub version: u8,
    pub kind: ClientKind,
    pub credential: Verified,
    pub session: SessionId,
}

/// The kind of program that a client is.
pub(super) enum ClientKind {
    /// An application, with the name under which the status lists it.
    Application { name: String },
    /// A tool that asks for the node's status or administers the cluster. It may use the connection
    /// slots that are reserved for operators.
    OperatorTool,
}

impl ClientKind {
    fn of(hello: &Hello<'_>) -> ClientKind {
        if matches!(hello.name, b"probe" | b"admin") {
            return ClientKind::OperatorTool;
        }
        let shown = &hello.name[..hello.name.len().min(NAME_SHOWN_MAX)];
        ClientKind::Application { name: shown.readable() }
    }
}

/// The classification of a connection's first frame.
pub(super) enum Greeting {
    Client(ClientHello),
    /// A client whose engine runs on another thread, with that thread's index.
    OnOtherThread(usize),
    /// The first half of a [`Reach`] request to a node with security: the `Hello` with the caller's
    /// credential has arrived, but the `Reach` frame itself has not.
    AwaitsReachFrame,
    Peer(Header, PeerHello),
    /// A request to find out which node listens at an address.
    Reach(Question),
    RollCall(RollCall),
    Relay(RelayRequest),
    /// A valid request for a relay that cannot be served, with the error code and text.
    NotRelayed(Code, &'static str),
    /// A peer that this node dialled has refused the connection, with this error text.
    RefusedByPeer(String),
    /// This node refuses the frame, with this error code and text.
    Refused(Code, String),
    /// The connection failed a security check.
    Denied(Refusal),
}

/// The reason why a connection's first frame could not be classified.
pub(super) enum GreetingError {
    /// The connection failed a security check.
    Denied(Refusal),
    /// A frame cannot be parsed.
    Malformed(WireError),
}

impl From<Refusal> for GreetingError {
    fn from(refusal: Refusal) -> GreetingError {
        GreetingError::Denied(refusal)
    }
}

impl From<WireError> for GreetingError {
    fn from(error: WireError) -> GreetingError {
        GreetingError::Malformed(error)
    }
}

impl Worker {
    pub(super) fn on_accept(&mut self, now: Time, completion: &Completion) -> io::Result<()> {
        let Some(fd) = self.net.on_accept(now, &mut self.ring, completion)? else {
            self.counters.accepts_failed.add(1);
            let is_new_shortage = self.descriptor_shortage.begins(now);
            if is_new_shortage {
                let error = io::Error::from_raw_os_error(-completion.result);
                tracing::warn!(%error, "connections are not accepted and wait in the listen backlog. Raise the open-file limit with ulimit -n, or LimitNOFILE= in a systemd unit");
            }
            return Ok(());
        };

        self.accepted.push_back(fd);
        Ok(())
    }

    /// Registers up to `TAKEN_IN_MAX` accepted sockets. If any remain, the next iteration starts at
    /// once.
    pub(super) fn register_accepted(&mut self, now: Time) -> io::Result<()> {
        if self.stop_deadline.is_some() {
            self.accepted.clear();
        }

        let excess = self.accepted.len().saturating_sub(ACCEPTED_MAX);
        for _ in 0..TAKEN_IN_MAX.max(excess) {
            let Some(fd) = self.accepted.pop_front() else { return Ok(()) };
            self.add_newcomer(now, fd)?;
        }
        self.skip_next_sleep = true;
        Ok(())
    }

    /// Adopts a socket from another thread, with the bytes already read from it.
    pub(super) fn adopt_moved_socket(
        &mut self,
        now: Time,
        socket: Socket,
        read: &[u8],
    ) -> io::Result<()> {
        if self.stop_deadline.is_some() {
            return Ok(());
        }

        let index = self.add_newcomer(now, socket.fd)?;
        if let Some(session) = socket.tls {
            self.net.secure(index, *session);
        }
        self.net.set_relayed_for(index, socket.relayed_for);

        // A relayed connection starts anew, so nothing has been read from it.
        if read.is_empty() {
            return Ok(());
        }
        self.net.hold(index, read);
        self.on_greeting(now, index)
    }

    /// Registers a new connection. A single limit applies to the connections that have not sent a
    /// hello plus those that are closing. If that limit is reached, the oldest such connection is
    /// closed to make room.
    fn add_newcomer(&mut self, now: Time, fd: OwnedFd) -> io::Result<u32> {
        while let Some(oldest) = self.net.newcomer_to_evict() {
            self.counters.connections_refused.add(1);
            self.close_now(now, oldest)?;
        }
        self.counters.connections_opened.add(1);
        Ok(self.net.insert(now, fd, Role::Greeting))
    }

    /// Handles the completion of a receive, and feeds its complete frames to the connection's
    /// engine.
    pub(super) fn on_receive(
        &mut self,
        now: Time,
        completion: &Completion,
        index: u32,
        pool: BufferPool,
    ) -> io::Result<()> {
        let role = self.net.role(index);
        let conn = self.net.id(index);
        let mut frames = 0;
        let mut has_heartbeat = false;
        let engines = &mut self.engines;
        let counters = &self.counters;
        let is_stopping = self.stop_deadline.is_some();

        let received = self.net.on_receive(now, completion, index, pool, |frame| {
            frames += 1;
            has_heartbeat |= frame.header.kind == Pulse::KIND;
            counters.frames_in[family(frame.header.kind)].add(1);

            // A stopping node takes no more requests from clients, but still serves its peers.
            let is_ignored = is_stopping && matches!(role, Role::Client { .. });
            if !is_ignored {
                feed_engine(engines, now, role, conn, frame);
            }
        });

        self.frames_received += frames;
        // Once a peer has sent a heartbeat, its link times out if it falls silent.
        if has_heartbeat {
            self.net.on_heartbeat(index);
        }
        // A positive result is the number of bytes received.
        if completion.result > 0 {
            self.counters.bytes_in.add(u64::from(completion.result.unsigned_abs()));
        }

        self.net.release_if_done(index);
        self.on_io_outcome(now, index, received)
    }

    /// Handles the outcome of a receive or a send. Any received frames have already been delivered.
    pub(super) fn on_io_outcome(
        &mut self,
        now: Time,
        index: u32,
        received: IoOutcome,
    ) -> io::Result<()> {
        match received {
            IoOutcome::Bytes | IoOutcome::Nothing => Ok(()),
            IoOutcome::OutOfBuffers => {
                self.counters.buffers_exhausted.add(1);
                Ok(())
            }
            IoOutcome::HelloBytes => self.on_greeting(now, index),
            IoOutcome::Disconnected => self.close_now(now, index),
            IoOutcome::InvalidFrame(error) => {
                self.on_invalid_frame(now, index, error);
                Ok(())
            }
            IoOutcome::TlsFailed => self.on_tls_failed(now, index),
            IoOutcome::UnwantedTls => {
                self.deny(now, index, Cause::Mode, &Refusal::unwanted_tls());
                Ok(())
            }
        }
    }

    /// Sends an error reply to a connection that sent an invalid frame, and closes the connection.
    fn on_invalid_frame(&mut self, now: Time, index: u32, error: WireError) {
        self.counters.connections_bad.add(1);
        tracing::info!(%error, "closing a connection that sent an invalid frame");
        self.notify_closed(now, index);
        self.net.refuse(now, index, net::code_of(error), &error.to_string());
    }

    /// Acts on a connection's first frame, or does nothing if that frame is still incomplete.
    fn on_greeting(&mut self, now: Time, index: u32) -> io::Result<()> {
        let is_plain_text = self.net.session(index).is_none();
        if is_plain_text && self.requires_tls() {
            self.deny(now, index, Cause::Mode, &Refusal::plain_text());
            return Ok(());
        }

        let first_frame_offset = 0;
        let (greeting, frame_bytes) = match self.net.greeting(index, first_frame_offset) {
            Ok(None) => return Ok(()),
            Ok(Some(frame)) => (self.read_greeting(index, &frame), frame.used),
            Err(error) => {
                self.on_invalid_frame(now, index, error);
                return Ok(());
            }
        };

        self.act_on_greeting(now, index, greeting, frame_bytes)
    }

    /// Acts on a classified first frame, whose length is `frame_bytes`.
    fn act_on_greeting(
        &mut self,
        now: Time,
        index: u32,
        greeting: Greeting,
        frame_bytes: usize,
    ) -> io::Result<()> {
        match greeting {
            Greeting::Client(hello) => self.on_client_hello(now, index, &hello, frame_bytes),
            Greeting::OnOtherThread(thread) => {
                self.move_to_thread(now, index, thread);
                Ok(())
            }
            Greeting::AwaitsReachFrame => Ok(()),
            Greeting::Denied(refusal) => {
                self.deny(now, index, Cause::Identity, &refusal);
                Ok(())
            }
            Greeting::Peer(header, hello) => {
                self.on_peer_hello(now, index, &header, &hello, frame_bytes)
            }
            Greeting::Reach(question) => {
                self.start_probe(now, index, question);
                Ok(())
            }
            Greeting::RollCall(call) => self.on_roll_call(now, index, call),
            Greeting::Relay(request) => {
                self.start_relay(now, index, request);
                Ok(())
            }
            Greeting::NotRelayed(code, text) => {
                self.close_with_error(now, index, code, text);
                Ok(())
            }
            Greeting::RefusedByPeer(text) => {
                if let Role::Dialed { link } = self.net.role(index) {
                    self.log_link_refusal(link, &text);
                }
                self.close_now(now, index)
            }
            Greeting::Refused(code, text) => {
                self.counters.connections_bad.add(1);
                if let Role::Dialed { link } = self.net.role(index) {
                    self.log_link_refusal(
                        link,
                        "the process at the peer's address is not a Tercet node",
                    );
                }
                self.close_with_error(now, index, code, &text);
                Ok(())
            }
        }
    }

    /// Opens a client's connection, or refuses it at the connection limit. `hello_bytes` is the
    /// length of the hello's frame.
    fn on_client_hello(
        &mut self,
        now: Time,
        index: u32,
        hello: &ClientHello,
        hello_bytes: usize,
    ) -> io::Result<()> {
        let is_at_limit = match hello.kind {
            ClientKind::Application { .. } => self.net.is_full(),
            ClientKind::OperatorTool => self.net.is_full_for_operators(),
        };
        if is_at_limit {
            self.refuse_at_client_limit(now, index);
            return Ok(());
        }

        self.open_client(now, index, hello);
        self.process_input_after_hello(now, index, hello_bytes)
    }

    fn refuse_at_client_limit(&mut self, now: Time, index: u32) {
        self.counters.connections_refused.add(1);
        let is_new_shortage = self.slot_shortage.begins(now);
        if is_new_shortage {
            tracing::warn!(thread = self.thread, "{CLIENT_LIMIT_REACHED}");
        }
        self.net.refuse(now, index, Code::Busy, FULL);
    }

    /// Passes a `Reach` request and its socket to the control plane, which probes the address and
    /// replies. Refuses the request if the control plane already has too many queued.
    fn start_probe(&mut self, now: Time, index: u32, question: Question) {
        let Some(permit) = self.control.probe_permit() else {
            self.net.refuse(now, index, Code::Busy, Code::Busy.advice());
            return;
        };
        let (asker, _) = self.net.detach(now, index);
        self.control.send(ToControl::Reach { asker, question, permit });
    }

    /// Classifies a connection's first frame. A peer that this node has dialled answers with its
    /// hello or an error. The other kinds of frame are accepted only on an incoming connection.
    fn read_greeting(&self, index: u32, frame: &Frame<'_>) -> Greeting {
        let is_incoming = !matches!(self.net.role(index), Role::Dialed { .. });
        let greeting = match frame.header.kind {
            Hello::KIND if is_incoming => self.read_client_hello(index, frame),
            _ if self.net.is_relayed(index) => Err(Refusal::relayed_peer_frame().into()),
            PeerHello::KIND => self.read_peer_hello(index, frame),
            Relay::KIND if is_incoming => self.read_relay(index, frame),
            Relayed::KIND if is_incoming => self.read_relayed(index, frame),
            RollCall::KIND if is_incoming => self.read_roll_call(index, frame),
            Reach::KIND if is_incoming => self.read_reach(index, frame, NO_CREDENTIAL),
            wire::message::Error::KIND if !is_incoming => read_peer_error(frame),
            _ => {
                let text = "the first frame of a connection must be a Hello";
                Ok(Greeting::Refused(Code::BadMessage, text.to_owned()))
            }
        };

        greeting.unwrap_or_else(|error| match error {
            GreetingError::Denied(refusal) => Greeting::Denied(refusal),
            GreetingError::Malformed(why) => Greeting::Refused(Code::BadMessage, why.to_string()),
        })
    }

    /// Reads a `Hello`. It either opens a client's connection, or only carries the credential for a
    /// `Reach` request in the next frame.
    fn read_client_hello(&self, index: u32, frame: &Frame<'_>) -> Result<Greeting, GreetingError> {
        let hello = Hello::view(frame.body)?;
        let precedes_reach = hello.name == gate::QUESTION_NAME && self.security().is_some();
        if !precedes_reach {
            return Ok(self.validate_hello(index, &hello, frame.header.request));
        }

        if self.net.is_relayed(index) {
            return Err(Refusal::relayed_peer_frame().into());
        }

        let next_frame = self.net.greeting(index, frame.used)?;
        match next_frame {
            Some(reach) => self.read_reach(index, &reach, hello.credentials),
            None => Ok(Greeting::AwaitsReachFrame),
        }
    }

    /// Reads a `PeerHello`, and checks its node id against the connection's certificate. The body
    /// is parsed only after the connection is accepted as a peer's.
    fn read_peer_hello(&self, index: u32, frame: &Frame<'_>) -> Result<Greeting, GreetingError> {
        let certified_node = gate::admit_peer(self.security(), self.net.remote(index))?;
        let hello = PeerHello::view(frame.body)?;
        match self.net.role(index) {
            // A peer that this node has dialled must give the id in its certificate.
            Role::Dialed { .. } => gate::check_node(certified_node, hello.node)?,
            // A caller may also omit its id, when it only wants to learn who listens here.
            _ => gate::check_caller(certified_node, hello.node)?,
        }
        Ok(Greeting::Peer(frame.header, hello))
    }

    /// Reads a `RollCall`, and checks its sender against the connection's certificate. The body is
    /// parsed only after the connection is accepted as a peer's.
    fn read_roll_call(&self, index: u32, frame: &Frame<'_>) -> Result<Greeting, GreetingError> {
        let certified_node = gate::admit_peer(self.security(), self.net.remote(index))?;
        let call = RollCall::view(frame.body)?;
        gate::check_node(certified_node, call.from)?;
        Ok(Greeting::RollCall(call))
    }

    /// Reads a `Reach` request, if the caller may ask for a probe. `credential` comes from the
    /// `Hello` before the request, and is empty if there was none.
    fn read_reach(
        &self,
        index: u32,
        frame: &Frame<'_>,
        credential: &[u8],
    ) -> Result<Greeting, GreetingError> {
        self.admit_reach(index, credential)?;
        if frame.header.kind != Reach::KIND {
            let text = "a hello with the name `reach` must be followed by a Reach";
            return Ok(Greeting::Refused(Code::BadMessage, text.to_owned()));
        }

        let reach = Reach::view(frame.body)?;
        let address = String::from_utf8_lossy(reach.address).into_owned();
        Ok(Greeting::Reach(Question { request: frame.header.request, address }))
    }

    /// Checks the protocol version, cluster id, engine number and credential in a client's hello.
    /// If the engine runs on another thread, returns `Greeting::OnOtherThread` and leaves the
    /// credential to that thread, so that it is verified only once.
    ///
    /// A bad credential gives `Greeting::Denied`, which is counted and logged as a security
    /// failure. The other checks give `Greeting::Refused`.
    fn validate_hello(&self, index: u32, hello: &Hello<'_>, request: u64) -> Greeting {
        // Use the highest protocol version that both sides support.
        let version = hello.version_max.min(PROTOCOL_MAX);
        let version_min = hello.version_min.max(VERSION);
        if version < version_min {
            let text = format!(
                "the client supports protocol versions {} to {}, but this node supports {VERSION} to {PROTOCOL_MAX}",
                hello.version_min, hello.version_max
            );
            return Greeting::Refused(Code::WrongVersion, text);
        }

        // A client that names no cluster accepts any.
        let cluster = ClusterId(hello.cluster);
        if cluster != ClusterId::NONE && cluster != self.identity.cluster {
            let text = format!("this is cluster {}, not {cluster}", self.identity.cluster);
            return Greeting::Refused(Code::WrongCluster, text);
        }

        let engines = self.common.plan.engines;
        if hello.engine >= engines {
            let text = format!(
                "this node has {engines} engines, so engine {} does not exist",
                hello.engine
            );
            return Greeting::Refused(Code::BadMessage, text);
        }

        let thread = thread_of(hello.engine, self.common.plan.threads);
        if thread != self.thread {
            return Greeting::OnOtherThread(thread);
        }

        let credential = match self.credential(index, hello.credentials) {
            Ok(credential) => credential,
            Err(refusal) => {
                // Use an error code that the client's protocol version knows.
                let code = refusal.code.for_client(version, Hello::KIND);
                return Greeting::Denied(Refusal { code, ..refusal });
            }
        };

        let kind = ClientKind::of(hello);
        let engine = hello.engine;
        let session = SessionId(hello.client);
        Greeting::Client(ClientHello { engine, request, version, kind, credential, session })
    }

    /// Hands a socket over to the thread that runs the engine requested in the connection's hello.
    pub(super) fn move_to_thread(&mut self, now: Time, index: u32, thread: usize) {
        let (socket, read) = self.net.detach(now, index);
        let is_sent = self.common.mailboxes[thread].send(ToCore::Socket { socket, read }).is_ok();
        if !is_sent {
            // The mailbox is full: the socket is closed, and the client tries again.
            self.counters.connections_refused.add(1);
        }
    }

    /// Processes the input that arrived after the connection's hello frame. `used` is the hello's
    /// length in bytes.
    pub(super) fn process_input_after_hello(
        &mut self,
        now: Time,
        index: u32,
        used: usize,
    ) -> io::Result<()> {
        let role = self.net.role(index);
        let conn = self.net.id(index);
        let engines = &mut self.engines;
        let each = |frame: CompleteFrame<'_>| feed_engine(engines, now, role, conn, frame);
        let received = self.net.process_input_after_hello(now, index, used, each);
        self.on_io_outcome(now, index, received)
    }

    /// Closes a connection at once, and notifies its engine or link.
    pub(super) fn close_now(&mut self, now: Time, index: u32) -> io::Result<()> {
        self.notify_closed(now, index);
        self.net.close(now, &mut self.ring, index)
    }

    /// Notifies a connection's engine or link that the connection is ending.
    pub(super) fn notify_closed(&mut self, now: Time, index: u32) {
        let conn = self.net.id(index);
        match self.net.role(index) {
            Role::Client { engine_index } => {
                self.engines[engine_index].on(now, Input::Closed { conn })
            }
            // The front (the server of another protocol) owns these two kinds of connection.
            Role::Local { engine_index } => {
                self.engines[engine_index].on(now, Input::Closed { conn });
                self.notify_front_of_end(now, conn);
            }
            Role::Stream => self.notify_front_of_end(now, conn),
            Role::Dialing { link } | Role::Dialed { link } => {
                // The connection ended before the link was established, so try the peer's next
                // address.
                self.mark_address_stale(link);
                self.links.on_down(now, link, conn);
            }
            Role::Peer { link, engine_index, peer } => {
                let was_peer_up = self.links.on_down(now, link, conn);
                if was_peer_up {
                    tracing::info!(node = %peer, "link down");
                    self.engines[engine_index].on(now, Input::PeerDown { peer });
                }
            }
            Role::Free | Role::Greeting | Role::Lingering | Role::Closing => {}
        }
    }

    fn notify_front_of_end(&mut self, now: Time, conn: ConnId) {
        if let Some(front) = &mut self.front {
            front.on_ended(now, conn);
        }
    }

    /// Closes the connections that `Net::sweep` reports as overdue.
    pub(super) fn close_overdue_connections(&mut self, now: Time) -> Result<(), EngineFailure> {
        let mut overdue = std::mem::take(&mut self.overdue);
        self.net.sweep(now, &mut overdue);
        for (conn, why) in overdue.drain(..) {
            if self.net.is_open(conn) {
                let ended = self.close_overdue(now, conn.index, why);
                ended.map_err(|error| self.ring_failed(error))?;
            }
        }
        self.overdue = overdue;
        Ok(())
    }

    /// Counts or logs the reason why a sweep has reported a connection, and closes the connection.
    fn close_overdue(&mut self, now: Time, index: u32, why: Overdue) -> io::Result<()> {
        match (why, self.net.role(index)) {
            (Overdue::Idle, _) => {
                self.counters.connections_idle.add(1);
                self.notify_closed(now, index);
                self.net.close_gracefully(now, index);
            }
            (Overdue::Unfinished, _) => {
                self.counters.connections_bad.add(1);
                self.close_with_error(now, index, Code::DeadlineExceeded, FRAME_TIMED_OUT);
            }
            (Overdue::FrameMemory, _) => {
                self.counters.connections_bad.add(1);
                self.close_with_error(now, index, Code::Busy, FRAME_MEMORY_EXHAUSTED);
            }
            (Overdue::TrustWithdrawn, _) => {
                self.close_with_error(now, index, Code::CredentialRevoked, TRUST_WITHDRAWN);
            }
            (Overdue::Deadline, _) => {
                self.note_slow_handshake(index);
                self.close_now(now, index)?;
            }
            (Overdue::Stuck, _) => {
                self.counters.connections_slow.add(1);
                self.close_now(now, index)?;
            }
            (Overdue::Silent, Role::Peer { peer, .. }) => {
                self.counters.links_silent.add(1);
                tracing::info!(node = %peer, "the peer link timed out; reconnecting");
                self.close_now(now, index)?;
            }
            (Overdue::CaRetired, Role::Peer { peer, .. }) => {
                tracing::info!(node = %peer, "the peer link was authenticated by a retired CA; reconnecting");
                self.close_now(now, index)?;
            }
            (Overdue::Silent | Overdue::CaRetired, _) => self.close_now(now, index)?,
        }
        Ok(())
    }

    /// Notifies a connection's engine or link, sends an error reply, and closes the connection
    /// gracefully.
    fn close_with_error(&mut self, now: Time, index: u32, code: Code, text: &str) {
        self.notify_closed(now, index);
        self.net.refuse(now, index, code, text);
    }

    /// Notifies the engine when a client's output buffer, which was full, has room again after a
    /// send.
    pub(super) fn report_drained(&mut self, now: Time, index: u32) {
        let conn = self.net.id(index);
        match (self.net.role(index), &mut self.front) {
            (Role::Client { engine_index }, _) => {
                let has_drained = self.net.has_room(index);
                if has_drained {
                    self.engines[engine_index].on(now, Input::Drained { conn });
                }
            }
            (Role::Stream, Some(front)) => front.on_sent(now, conn),
            _ => {}
        }
    }
}

/// Reads the error with which a peer that this node dialled has refused the connection.
fn read_peer_error(frame: &Frame<'_>) -> Result<Greeting, GreetingError> {
    let error = wire::message::Error::view(frame.body)?;
    Ok(Greeting::RefusedByPeer(String::from_utf8_lossy(error.text).into_owned()))
}

/// Passes a received frame to the engine that serves the frame's connection.
fn feed_engine(
    engines: &mut [Hosted],
    now: Time,
    role: Role,
    conn: ConnId,
    frame: CompleteFrame<'_>,
) {
    // `since` is the arrival time of the frame's first byte. If that was in an earlier iteration,
    // the engine needs it, because a request's deadline counts from then.
    let CompleteFrame { since, header, body } = frame;
    match role {
        Role::Client { engine_index } if since == now => {
            engines[engine_index].on(now, Input::Frame { conn, header, body });
        }
        Role::Client { engine_index } => {
            engines[engine_index].on(now, Input::SlowFrame { conn, since, header, body });
        }
        Role::Peer { engine_index, peer, .. } => {
            engines[engine_index].on(now, Input::Peer { peer, header, body });
        }
        // The connection is closing, so the frame is dropped.
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_is_logged_once_however_long_it_lasts_and_again_when_it_returns() {
        let (mut shortage, at) = (Shortage::default(), |s| Time::ZERO + Duration::from_secs(s));
        assert_eq!((0..600).filter(|second| shortage.begins(at(*second))).count(), 1);
        assert!(shortage.begins(at(700)));
    }
}
