//! Request-response exchanges between nodes that have no established peer link, as during
//! bootstrap. An exchange sends whole frames over its own blocking socket, with a timeout on every
//! operation.

use super::Driver;
use super::channel::Channel;
use crate::host::clock;
use crate::net::Socket;
use crate::net::gate::{self, Cause, Refusal};
use engine::cluster::bootstrap::{PeerAnswer, PeerQuestion};
use engine::ids::ClusterId;
use engine::level::Level;
use std::io::{self, ErrorKind};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::Duration;
use tls::{Remote, Security};
use wire::auth::{Credential, PrincipalId};
use wire::cluster::State;
use wire::header::VERSION;
use wire::limits::ERROR_TEXT_BYTES_MAX;
use wire::message::{ClusterRead, ClusterState, Error, Hello, Welcome};
use wire::peer::{Birth, Nodes, PeerHello, RollCall, RollCallReply};
use wire::{Code, Header, Kind, WireError};

/// The time limit for an initial member's reply during bootstrap.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// The time that a restarting member waits for each reply from a peer.
const RESTART_ANSWER_WITHIN: Duration = Duration::from_millis(250);
/// The time limit for an incoming connection to send its request.
const REQUEST_WITHIN: Duration = Duration::from_secs(2);
/// The largest frame accepted during bootstrap. The member list of a large cluster must fit.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// The maximum number of frames in one exchange.
const FRAMES_MAX: usize = 8;
/// The request id of an error that concerns the whole connection.
const NO_REQUEST: u64 = 0;

/// A hello without a node id or a cluster id.
pub const ANONYMOUS_HELLO: PeerHello = PeerHello {
    cluster: [0; 16],
    incarnation: [0; 16],
    node: 0,
    engine: 0,
    engines: 0,
    version: VERSION,
};

/// The reason why an exchange with a node failed.
#[derive(Debug, thiserror::Error)]
pub enum ExchangeError {
    /// The node is unreachable, or sent no valid reply.
    #[error("{0}")]
    Unreachable(io::Error),
    /// The node refused the request.
    #[error("{text}")]
    Refused {
        /// The numeric value of the error's [`Code`].
        code: u16,
        /// The error's text.
        text: String,
    },
}

impl From<io::Error> for ExchangeError {
    /// Converts a TLS failure to `Refused`, and any other I/O error to `Unreachable`. `Refused` has
    /// a text, which a bootstrapping node reports while it waits for that peer. The operator thus
    /// sees why TLS failed.
    fn from(error: io::Error) -> ExchangeError {
        match tls::Error::of(&error) {
            Some(tls) => {
                ExchangeError::Refused { code: Code::NotAllowed.number(), text: tls.to_string() }
            }
            None => ExchangeError::Unreachable(error),
        }
    }
}

impl From<Refusal> for ExchangeError {
    fn from(Refusal { code, text }: Refusal) -> ExchangeError {
        ExchangeError::Refused { code: code.number(), text }
    }
}

/// Sends `question.hello` to a peer, and then the roll call in `question.call`, if any (see
/// `call`). Returns the answer to the hello, and the reply to the roll call if one arrived.
///
/// If the peer belongs to a cluster and this node does not, the peer may also send an announcement:
/// the member list and bootstrap record that this node needs in order to join. The announcement is
/// passed directly to `driver`.
pub fn ask(driver: &Arc<Driver>, question: &PeerQuestion) -> (PeerAnswer, Option<RollCallReply>) {
    let PeerQuestion { address, hello, .. } = question;
    let has_cluster = hello.cluster != ClusterId::NONE.0;
    let timeout = if has_cluster { RESTART_ANSWER_WITHIN } else { ANSWER_WITHIN };
    let security = driver.security.as_deref();

    let answer = match greet(driver, address, hello, timeout) {
        Ok(peer_hello) => PeerAnswer::Hello(peer_hello),
        Err(ExchangeError::Unreachable(_)) => return (PeerAnswer::Silent, None),
        Err(ExchangeError::Refused { code, text }) => {
            // A new node may have been refused for its engine count, so find out which count the
            // cluster requires.
            let engines =
                if has_cluster { None } else { required_engines(security, address, timeout) };
            PeerAnswer::Refused { code, text, engines }
        }
    };

    let reply = match &question.call {
        Some(roll_call) => call(security, address, roll_call, timeout).ok(),
        None => None,
    };
    (answer, reply)
}

/// Sends `own_hello` to the peer at `address`, and returns the peer's hello. If only the peer
/// belongs to a cluster, also waits for its announcement, and passes that to `driver`.
fn greet(
    driver: &Arc<Driver>,
    address: &str,
    own_hello: &PeerHello,
    timeout: Duration,
) -> Result<PeerHello, ExchangeError> {
    let mut exchange = Exchange::open(driver.security.as_deref(), address, timeout)?;
    let peer_hello = exchange.hello(own_hello)?;

    // A member follows its hello with the announcement, if this node is to join it.
    let has_cluster = own_hello.cluster != ClusterId::NONE.0;
    let peer_has_cluster = peer_hello.cluster != ClusterId::NONE.0;
    if peer_has_cluster && !has_cluster {
        // The driver gets the peer's engine count together with the announcement.
        exchange.peer_engines = peer_hello.engines;
        // Ignore a missing or truncated announcement, because the peer sends it again when this
        // node next asks.
        let _ = exchange.receive_announcement(driver);
    }
    Ok(peer_hello)
}

/// Returns the engine count that this node needs in order to join the cluster of the member at
/// `address`. Below feature level `SCALING`, all nodes need the same count, so this is the member's
/// count.
///
/// Returns `None` if the member cannot be queried, or if the cluster's feature level allows any
/// count.
fn required_engines(security: Option<&Security>, address: &str, timeout: Duration) -> Option<u32> {
    let (mut exchange, welcome) = ask_as_client(security, address, timeout).ok()?;
    let mut read_level = || {
        exchange.send(ClusterRead::KIND, |b| ClusterRead { reserved: 0 }.encode(b)).ok()?;
        // An older build answers `ClusterRead` with an error. The level is then `None`, which
        // counts as below `SCALING`.
        let reply = ClusterState::view(exchange.receive_reply(ClusterState::KIND).ok()?).ok()?;
        Some(Level(State::decode(reply.state).ok()?.level))
    };

    let level = read_level();
    level.is_none_or(|level| !level.rules().scaling).then_some(welcome.engines)
}

/// Sends a roll call to the node at `address`, and returns its reply. A roll call says that the
/// sender's cluster expects member `call.to` at that address. If that member has lost its disk,
/// this stops it from founding a second cluster.
pub fn call(
    security: Option<&Security>,
    address: impl ToSocketAddrs,
    call: &RollCall,
    timeout: Duration,
) -> Result<RollCallReply, ExchangeError> {
    let mut exchange = Exchange::open(security, address, timeout)?;
    exchange.send(RollCall::KIND, |b| call.encode(b))?;
    RollCallReply::view(exchange.receive_reply(RollCallReply::KIND)?).map_err(malformed)
}

/// Exchanges hellos with the node at `address`, and returns that node's hello.
pub fn ask_within(
    security: Option<&Security>,
    address: &str,
    hello: &PeerHello,
    timeout: Duration,
) -> Result<PeerHello, ExchangeError> {
    Exchange::open(security, address, timeout)?.hello(hello)
}

/// Greets the node at `address` with `hello`, and returns its identity. The incarnation is zero if
/// it refuses the greeting.
pub fn identify(
    security: Option<&Security>,
    address: &str,
    hello: &PeerHello,
    timeout: Duration,
) -> Result<PeerHello, ExchangeError> {
    match ask_within(security, address, hello, timeout) {
        // A member refuses a stranger. Connect as a client instead, because the `Welcome` reply
        // also identifies the node.
        Err(ExchangeError::Refused { .. }) => {}
        answer => return answer,
    }

    let (exchange, welcome) = ask_as_client(security, address, timeout)?;
    let Welcome { cluster, node, engines, .. } = welcome;
    gate::check_node(gate::admit_peer(None, exchange.channel.remote())?, node)?;
    Ok(PeerHello { cluster, node, engines, ..ANONYMOUS_HELLO })
}

/// Connects to `address` as a client, and returns the connection and its `Welcome`.
///
/// Over TLS, a caller with a node certificate may name a principal whose rights it uses. This
/// function names the built-in administrator, because that principal exists in every access policy.
fn ask_as_client(
    security: Option<&Security>,
    address: &str,
    timeout: Duration,
) -> Result<(Exchange, Welcome), ExchangeError> {
    let mut exchange = Exchange::open(security, address, timeout)?;
    let is_tls = exchange.channel.remote().is_some();
    let credentials =
        if is_tls { format!("principal:{}", PrincipalId::ADMIN.0) } else { String::new() };

    // The hello accepts any cluster, has no session, and asks for engine 0, which every node has.
    let hello = Hello {
        cluster: ClusterId::NONE.0,
        client: [0; 16],
        engine: 0,
        version_min: VERSION,
        version_max: VERSION,
        name: b"scout",
        credentials: credentials.as_bytes(),
    };

    exchange.send(Hello::KIND, |b| hello.encode(b))?;
    let welcome = Welcome::view(exchange.receive_reply(Welcome::KIND)?).map_err(malformed)?;
    Ok((exchange, welcome))
}

/// Tells the node at `address` to join this node's cluster. Sends `hello`, and then `frames`, the
/// encoded announcement of the cluster. Succeeds only if the other node replies that it now belongs
/// to the cluster.
pub fn announce(
    security: Option<&Security>,
    address: &str,
    hello: &PeerHello,
    frames: &[u8],
) -> Result<(), ExchangeError> {
    let mut exchange = Exchange::open(security, address, ANSWER_WITHIN)?;
    exchange.hello(hello)?;
    exchange.channel.write(frames)?;

    let reply = exchange.receive_hello()?;
    match reply.cluster == hello.cluster {
        true => Ok(()),
        false => Err(malformed("the node did not join the cluster")),
    }
}

/// Serves an accepted connection.
pub fn answer(driver: &Arc<Driver>, stream: TcpStream) {
    let Ok(channel) = Channel::new(stream, None, REQUEST_WITHIN) else { return };
    let mut exchange = Exchange::new(channel);
    // Log TLS errors, and ignore other errors, because they end only this connection.
    let answered = exchange.answer_all(driver);
    if let Err(error) = answered
        && let Some(error) = tls::Error::of(&error)
    {
        gate::log(Cause::Handshake, || exchange.channel.address(), &error.to_string());
    }
}

fn malformed(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> ExchangeError {
    ExchangeError::Unreachable(io::Error::new(ErrorKind::InvalidData, why))
}

/// The error code with which to refuse an invalid frame.
fn code_of_invalid_frame(error: &WireError) -> Code {
    match error {
        WireError::Version { .. } => Code::WrongVersion,
        WireError::TooLarge { .. } => Code::TooLarge,
        WireError::Malformed => Code::BadMessage,
        _ => Code::BadFrame,
    }
}

/// Whether a `NotReady` reply lists the peers that this node is waiting for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PeerList {
    Shown,
    Hidden,
}

impl PeerList {
    /// If security is required, only the built-in administrator may see the list. No other
    /// principal can be recognised, because no access policy is loaded yet.
    fn for_client(security: &Security, credential: &Credential) -> PeerList {
        let is_admin = matches!(
            credential,
            Credential::Initial(_) | Credential::Delegated(PrincipalId::ADMIN)
        );
        if is_admin || !security.is_required() { PeerList::Shown } else { PeerList::Hidden }
    }
}

/// A blocking connection that sends and receives whole frames.
pub struct Exchange {
    channel: Channel,
    /// The bytes read so far. The first `used` bytes belong to the most recently returned frame.
    bytes: Vec<u8>,
    used: usize,
    /// The member list from the last [`Nodes`] frame; empty if none has arrived.
    member_list: Vec<u8>,
    /// The engine count in the other side's `PeerHello`, or zero if none was recorded.
    peer_engines: u32,
}

impl Exchange {
    fn open(
        security: Option<&Security>,
        address: impl ToSocketAddrs,
        timeout: Duration,
    ) -> io::Result<Exchange> {
        Channel::dial(security, address, timeout).map(Exchange::new)
    }

    /// Takes over a connection from a data thread. All reads must finish within `timeout`.
    pub fn over(socket: Socket, timeout: Duration) -> io::Result<Exchange> {
        Channel::adopt(socket, timeout).map(Exchange::new)
    }

    fn new(channel: Channel) -> Exchange {
        Exchange { channel, bytes: Vec::new(), used: 0, member_list: Vec::new(), peer_engines: 0 }
    }

    fn hello(&mut self, hello: &PeerHello) -> Result<PeerHello, ExchangeError> {
        self.send(PeerHello::KIND, |b| hello.encode(b))?;
        self.receive_hello()
    }

    fn receive_hello(&mut self) -> Result<PeerHello, ExchangeError> {
        let hello = PeerHello::view(self.receive_reply(PeerHello::KIND)?).map_err(malformed)?;
        // Check that the node id in the hello matches the peer's certificate. Pass no `Security`,
        // because `Channel::dial` has already enforced the security mode.
        gate::check_node(gate::admit_peer(None, self.channel.remote())?, hello.node)?;
        Ok(hello)
    }

    /// Waits for a reply of the given kind, and returns its body.
    fn receive_reply(&mut self, kind: Kind) -> Result<&[u8], ExchangeError> {
        let (header, body) = self.receive()?.map_err(malformed)?;
        if header.kind == Error::KIND {
            let error = Error::view(body).map_err(malformed)?;
            let text = String::from_utf8_lossy(error.text).into_owned();
            return Err(ExchangeError::Refused { code: error.code, text });
        }
        if header.kind != kind {
            return Err(malformed("the reply has an unexpected message type"));
        }
        Ok(body)
    }

    /// Receives the announcement that a member sends after its hello: the member list, then the
    /// bootstrap record.
    fn receive_announcement(&mut self, driver: &Arc<Driver>) -> io::Result<()> {
        for _ in 0..FRAMES_MAX {
            let Ok((header, body)) = self.receive()? else { return Ok(()) };
            let kind = header.kind;
            let body = body.to_vec();
            self.on_announcement_frame(driver, kind, &body);
            if kind == Birth::KIND {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Handles one frame of an announcement, with which a member tells this node to join its
    /// cluster. The frames are `PeerHello`, `Nodes` (the member list) and `Birth` (the bootstrap
    /// record). A malformed body is ignored.
    ///
    /// Returns this node's hello as the reply to `PeerHello` and `Birth`. Returns `None` for other
    /// frames, if the reply to `PeerHello` is withheld, or if `driver` has stopped.
    fn on_announcement_frame(
        &mut self,
        driver: &Arc<Driver>,
        kind: Kind,
        body: &[u8],
    ) -> Option<PeerHello> {
        // The first two frames are stored until the bootstrap record arrives.
        match kind {
            PeerHello::KIND => {
                self.peer_engines = PeerHello::view(body).map_or(0, |it| it.engines);

                // A node that starts at a new address withholds its reply until it has checked that
                // no node with its identity still runs at the old one. The member sends `Birth`
                // only after this reply, so that arm needs no such test.
                driver
                    .feed(|bootstrap, _| bootstrap.may_answer().then(|| bootstrap.hello()))
                    .flatten()
            }
            Nodes::KIND => {
                self.member_list = Nodes::view(body).map_or(vec![], |frame| frame.nodes.to_vec());
                None
            }
            // Apply the announcement and build the reply in one `feed` call. If the announcement
            // makes this node a member, `driver` may stop at once. A second `feed` would then
            // return `None`, and the peer would get no reply.
            Birth::KIND => driver.feed(|bootstrap, _| {
                if let Ok(record) = Birth::view(body) {
                    bootstrap.on_announcement(&record, &self.member_list, self.peer_engines);
                }
                bootstrap.hello()
            }),
            _ => None,
        }
    }

    /// Applies the security mode to an accepted connection, and answers its frames.
    fn answer_all(&mut self, driver: &Arc<Driver>) -> io::Result<()> {
        let refusal = match (self.channel.starts_tls()?, &driver.security) {
            (true, Some(security)) => {
                self.channel.secure(security.accept());
                None
            }
            (true, None) => Some(Refusal::unwanted_tls()),
            (false, Some(security)) if security.is_required() => Some(Refusal::plain_text()),
            (false, _) => None,
        };
        if let Some(refusal) = refusal {
            // Read the pending input before sending the refusal. Closing a socket with unread input
            // resets the connection, and the other side would then lose the refusal.
            self.channel.read(&mut Vec::new())?;
            return self.deny(Cause::Mode, &refusal);
        }

        for _ in 0..FRAMES_MAX {
            let continues = self.answer_one(driver)?;
            if !continues {
                break;
            }
        }
        Ok(())
    }

    fn deny(&mut self, cause: Cause, refusal: &Refusal) -> io::Result<()> {
        gate::log(cause, || self.channel.address(), &refusal.text);
        self.refuse_with(NO_REQUEST, refusal.code, &refusal.text)
    }

    /// Checks that the connection may send a frame. Only a peer may send peer frames, and a node id
    /// in the frame must match its certificate.
    fn admit(&self, security: Option<&Security>, kind: Kind, body: &[u8]) -> Result<(), Refusal> {
        if !matches!(kind, PeerHello::KIND | Nodes::KIND | Birth::KIND | RollCall::KIND) {
            return Ok(());
        }

        let proved = gate::admit_peer(security, self.channel.remote())?;
        match kind {
            PeerHello::KIND => {
                PeerHello::view(body).map_or(Ok(()), |it| gate::check_caller(proved, it.node))
            }
            RollCall::KIND => {
                RollCall::view(body).map_or(Ok(()), |it| gate::check_node(proved, it.from))
            }
            _ => Ok(()),
        }
    }

    /// Answers a frame that is neither part of bootstrap nor a valid client `Hello`.
    ///
    /// A running member sends such frames right after its `PeerHello`, because it expects a peer
    /// link. Its node certificate is its credential. Any other sender is treated as a client.
    fn answer_unexpected_frame(&mut self, driver: &Arc<Driver>, request: u64) -> io::Result<()> {
        let is_from_member = matches!(self.channel.remote(), Some(Remote::Node(_)));
        if is_from_member {
            self.refuse_as_not_ready(driver, request, PeerList::Shown)
        } else {
            self.answer_client(driver, request, None)
        }
    }

    /// Answers a client's first frame, normally with `NotReady`. `hello` is that frame, or `None`
    /// if it is not a valid `Hello`.
    fn answer_client(
        &mut self,
        driver: &Arc<Driver>,
        request: u64,
        hello: Option<Hello<'_>>,
    ) -> io::Result<()> {
        // Without security, there is no credential to check.
        let Some(security) = &driver.security else {
            return self.refuse_as_not_ready(driver, request, PeerList::Shown);
        };

        // The client's credential decides whether the answer may name this node's peers.
        let remote = self.channel.remote().unwrap_or(&Remote::Unknown);
        let presented = hello.as_ref().map_or(&[][..], |hello| hello.credentials);
        let peer_list = match security.credential(remote, presented, clock::unix_ms()) {
            Ok(credential) => PeerList::for_client(security, &credential),
            Err((code, text)) => return self.deny(Cause::Identity, &Refusal { code, text }),
        };

        // `tercet cluster add-node` asks which node listens at an address. Its hello only
        // authenticates it, and the question is in the next frame.
        let question_follows = hello.is_some_and(|hello| hello.name == gate::QUESTION_NAME);
        if question_follows {
            self.answer_question(driver, peer_list)
        } else {
            self.refuse_as_not_ready(driver, request, peer_list)
        }
    }

    /// Receives and answers the request that follows a hello named [`gate::QUESTION_NAME`].
    fn answer_question(&mut self, driver: &Arc<Driver>, peer_list: PeerList) -> io::Result<()> {
        let Ok((question, _)) = self.receive()? else {
            return self.refuse(NO_REQUEST, Code::BadFrame);
        };

        // `tercet cluster add-node` sends a `PeerHello` to learn a new node's id and incarnation,
        // so answer with this node's hello. A node without a cluster cannot verify the client's
        // token. Answering anyway is safe: neither value is a secret, and the request's body is not
        // parsed.
        if question.kind == PeerHello::KIND {
            let own_hello = driver.feed(|bootstrap, _| bootstrap.hello());
            if let Some(own_hello) = own_hello.filter(|it| it.cluster == ClusterId::NONE.0) {
                return self.answer_hello(question.request, &own_hello);
            }
        }
        self.refuse_as_not_ready(driver, question.request, peer_list)
    }

    /// Refuses `request` with `NotReady`. The text names the peers that this node is waiting for,
    /// unless `peer_list` hides them.
    fn refuse_as_not_ready(
        &mut self,
        driver: &Arc<Driver>,
        request: u64,
        peer_list: PeerList,
    ) -> io::Result<()> {
        let mut text = Code::NotReady.advice().to_owned();
        let peers = driver.feed(|bootstrap, _| bootstrap.waiting_for().to_owned());
        if let Some(peers) = peers
            && peer_list == PeerList::Shown
            && !peers.is_empty()
        {
            text = format!("{text}. It waits for {peers}");
        }
        self.refuse_with(request, Code::NotReady, &text)
    }

    /// Receives a frame, and sends its reply if it needs one. Returns true if the exchange
    /// continues.
    fn answer_one(&mut self, driver: &Arc<Driver>) -> io::Result<bool> {
        let (Header { kind, request, .. }, body) = match self.receive()? {
            Ok((header, body)) => (header, body.to_vec()),
            Err(error) => {
                self.refuse(NO_REQUEST, code_of_invalid_frame(&error))?;
                return Ok(false);
            }
        };

        let security = driver.security.as_deref();
        if let Err(refusal) = self.admit(security, kind, &body) {
            self.deny(Cause::Identity, &refusal)?;
            return Ok(false);
        }

        // Only an announcement has several frames.
        if matches!(kind, PeerHello::KIND | Nodes::KIND | Birth::KIND) {
            return self.answer_announcement_frame(driver, kind, &body);
        }

        // A roll call or a client gets one reply, which ends the exchange.
        match kind {
            RollCall::KIND => self.answer_roll_call(driver, &body)?,
            Hello::KIND => match Hello::view(&body) {
                Ok(hello) => self.answer_client(driver, request, Some(hello))?,
                Err(_) => self.answer_unexpected_frame(driver, request)?,
            },
            _ => self.answer_unexpected_frame(driver, request)?,
        }
        Ok(false)
    }

    /// Handles one frame of an announcement, and replies with this node's hello if the frame needs
    /// a reply. Returns true if the exchange continues.
    fn answer_announcement_frame(
        &mut self,
        driver: &Arc<Driver>,
        kind: Kind,
        body: &[u8],
    ) -> io::Result<bool> {
        let reply = self.on_announcement_frame(driver, kind, body);
        match reply {
            Some(own_hello) => {
                self.send(PeerHello::KIND, |b| own_hello.encode(b))?;
                Ok(true)
            }
            // The member list needs no reply.
            None if kind == Nodes::KIND => Ok(true),
            // This node may not answer, or `driver` has stopped.
            None => Ok(false),
        }
    }

    /// Passes a roll call to `driver`, and sends its reply. Sends nothing if the call is malformed,
    /// or `driver` has stopped.
    fn answer_roll_call(&mut self, driver: &Arc<Driver>, body: &[u8]) -> io::Result<()> {
        let Ok(call) = RollCall::view(body) else { return Ok(()) };
        let reply = driver.feed(|bootstrap, now| bootstrap.on_call(now, &call));
        let Some(reply) = reply else { return Ok(()) };
        self.send(RollCallReply::KIND, |b| reply.encode(b))
    }

    /// Sends `hello` as the reply to `request`. It is normally this node's own hello. If the
    /// request asked which node listens at some address (a probe), it is the hello of the node
    /// found there.
    pub fn answer_hello(&mut self, request: u64, hello: &PeerHello) -> io::Result<()> {
        let mut out = Vec::new();
        wire::frame(&mut out, &Header::new(PeerHello::KIND, request), |b| hello.encode(b));
        self.channel.write(&out)
    }

    /// Refuses a request, using the code's standard advice as the error text.
    pub fn refuse(&mut self, request: u64, code: Code) -> io::Result<()> {
        self.refuse_with(request, code, code.advice())
    }

    /// Refuses a request.
    pub fn refuse_with(&mut self, request: u64, code: Code, text: &str) -> io::Result<()> {
        let text = &text.as_bytes()[..text.len().min(ERROR_TEXT_BYTES_MAX)];
        let error = Error { code: code.number(), retry_ms: 100, node: 0, engine: 0, text };
        let mut out = Vec::new();
        wire::frame(&mut out, &Header::new(Error::KIND, request), |b| error.encode(b));
        self.channel.write(&out)
    }

    /// Sends a frame.
    pub fn send(&mut self, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut out = Vec::new();
        wire::frame(&mut out, &Header::new(kind, 0), body);
        self.channel.write(&out)
    }

    /// Waits for the next frame, and returns its header and body. The outer error is an I/O
    /// failure, and the inner error is an invalid frame.
    fn receive(&mut self) -> io::Result<Result<(Header, &[u8]), WireError>> {
        self.bytes.drain(..self.used);
        self.used = 0;

        let (header, used) = loop {
            match wire::split(&self.bytes, FRAME_BYTES_MAX) {
                Ok(Some(frame)) => break (frame.header, frame.used),
                Ok(None) => self.channel.read(&mut self.bytes)?,
                Err(e) => return Ok(Err(e)),
            }
        };
        self.used = used;
        Ok(Ok((header, &self.bytes[wire::HEADER_BYTES..used])))
    }
}
