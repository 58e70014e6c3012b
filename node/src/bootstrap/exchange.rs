//! A request-response exchange between nodes that have no link: whole frames over a blocking socket, with a timeout on every
//! operation.

use super::Driver;
use engine::cluster::bootstrap::{PeerAnswer, PeerQuestion};
use engine::ids::ClusterId;
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::sync::Arc;
use std::time::{Duration, Instant};
use wire::header::VERSION;
use wire::limits::ERROR_TEXT_BYTES_MAX;
use wire::message::{Error, Hello, Welcome};
use wire::peer::{Birth, Nodes, PeerHello, RollCall, RollCallReply};
use wire::{Code, Header, Kind, WireError};

/// How long a founder may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// How long a restarting member waits for each answer of a peer.
const RESTART_ANSWER_WITHIN: Duration = Duration::from_millis(250);
/// How long whoever connects may take to say what it wants.
const SPEAK_WITHIN: Duration = Duration::from_secs(2);
/// The longest frame before the birth, in bytes: the nodes of a large cluster.
const FRAME_BYTES_MAX: usize = 1 << 20;
/// Frames in one conversation, at most.
const FRAMES_MAX: usize = 8;

/// Why a node did not say who it is.
#[derive(Debug, thiserror::Error)]
pub enum Silence {
    /// It is not there, or does not speak.
    #[error("{0}")]
    Gone(io::Error),
    /// It wants nothing to do with this node.
    #[error("{text}")]
    Refused {
        /// A [`Code`]'s number.
        code: u16,
        /// What it says.
        text: String,
    },
}

impl From<io::Error> for Silence {
    fn from(e: io::Error) -> Silence {
        Silence::Gone(e)
    }
}

/// Puts a question to a peer. An announcement that follows the answer goes to the driver directly.
pub fn ask(driver: &Arc<Driver>, question: &PeerQuestion) -> (PeerAnswer, Option<RollCallReply>) {
    let PeerQuestion { address, hello, .. } = question;
    let has_cluster = hello.cluster != ClusterId::NONE.0;
    let time = if has_cluster { RESTART_ANSWER_WITHIN } else { ANSWER_WITHIN };
    let greet = || {
        let mut talk = Exchange::open(address, time)?;
        let answer = talk.hello(hello)?;
        if !has_cluster && answer.cluster != ClusterId::NONE.0 {
            talk.engines = answer.engines;
            // An announcement that is missing or cut off comes again in the next round.
            let _ = talk.hear_news(driver);
        }
        Ok(answer)
    };
    let answer = match greet() {
        Ok(hello) => PeerAnswer::Hello(hello),
        Err(Silence::Gone(_)) => return (PeerAnswer::Silent, None),
        Err(Silence::Refused { code, text }) => {
            let welcome = (!has_cluster).then(|| ask_as_client(address, time).ok()).flatten();
            PeerAnswer::Refused { code, text, engines: welcome.map(|it| it.engines) }
        }
    };
    (answer, question.call.and_then(|it| call(address, &it, time).ok()))
}

/// Sends a roll call.
pub fn call(
    address: impl ToSocketAddrs,
    call: &RollCall,
    time: Duration,
) -> Result<RollCallReply, Silence> {
    let mut talk = Exchange::open(address, time)?;
    talk.say(RollCall::KIND, |b| call.encode(b))?;
    RollCallReply::view(talk.hear_answer(RollCallReply::KIND)?).map_err(malformed)
}

/// Asks the node at `address` who it is, and waits for at most `time`.
pub fn ask_within(address: &str, hello: &PeerHello, time: Duration) -> Result<PeerHello, Silence> {
    Exchange::open(address, time)?.hello(hello)
}

/// Asks the node at `address` who it is, and does not say who asks.
pub fn who_is_at(address: &str, time: Duration) -> Result<PeerHello, Silence> {
    let (zero, version) = ([0; 16], VERSION);
    let nobody =
        PeerHello { cluster: zero, incarnation: zero, node: 0, engine: 0, engines: 0, version };
    match ask_within(address, &nobody, time) {
        // A node of a cluster speaks with that cluster's nodes alone; to a client it says who it is.
        Err(Silence::Refused { .. }) => {}
        answer => return answer,
    }
    let Welcome { cluster, node, engines, .. } = ask_as_client(address, time)?;
    Ok(PeerHello { cluster, node, engines, ..nobody })
}

fn ask_as_client(address: &str, time: Duration) -> Result<Welcome, Silence> {
    let hello = Hello {
        cluster: [0; 16],
        client: [0; 16],
        engine: 0,
        version_min: VERSION,
        version_max: VERSION,
        name: b"scout",
        credentials: b"",
    };
    let mut talk = Exchange::open(address, time)?;
    talk.say(Hello::KIND, |b| hello.encode(b))?;
    Welcome::view(talk.hear_answer(Welcome::KIND)?).map_err(malformed)
}

/// Sends an announcement, and returns once the node at `address` says that it belongs to the sender's cluster.
pub fn announce(address: &str, hello: &PeerHello, frames: &[u8]) -> Result<(), Silence> {
    let mut talk = Exchange::open(address, ANSWER_WITHIN)?;
    talk.hello(hello)?;
    talk.stream.write_all(frames)?;
    match talk.hear_hello()?.cluster == hello.cluster {
        true => Ok(()),
        false => Err(malformed("the node did not join the cluster")),
    }
}

/// Answers a connection that somebody opened.
pub fn answer(driver: &Arc<Driver>, stream: TcpStream) {
    let Ok(mut talk) = Exchange::over(stream, SPEAK_WITHIN) else { return };
    for _ in 0..FRAMES_MAX {
        // Whatever goes wrong with a connection ends that connection, and no more.
        if !talk.answer_one(driver).unwrap_or(false) {
            return;
        }
    }
}

fn malformed(why: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Silence {
    Silence::Gone(io::Error::new(ErrorKind::InvalidData, why))
}

/// A conversation.
pub struct Exchange {
    stream: TcpStream,
    /// Bytes read; the first `used` belong to the frame that was heard last.
    bytes: Vec<u8>,
    used: usize,
    until: Instant,
    /// The cluster's nodes, if they were heard: the last [`Nodes`].
    nodes: Vec<u8>,
    /// The engine count in the other side's greeting, or zero.
    engines: u32,
}

impl Exchange {
    fn open(address: impl ToSocketAddrs, time: Duration) -> io::Result<Exchange> {
        let until = Instant::now() + time;
        let mut last = io::Error::new(ErrorKind::NotFound, "the host name resolves to no address");
        let addresses = Vec::from_iter(address.to_socket_addrs()?);
        for (untried, address) in (1..=addresses.len() as u32).rev().zip(addresses) {
            // Each gets its share: one that swallows the attempt leaves time for the next.
            let left = until.saturating_duration_since(Instant::now()) / untried;
            if left.is_zero() {
                break;
            }
            match TcpStream::connect_timeout(&address, left) {
                Ok(stream) => return Exchange::over(stream, time),
                Err(e) => last = e,
            }
        }
        Err(last)
    }

    /// Over a connection that stands; all that is heard comes within `time`.
    pub fn over(stream: TcpStream, time: Duration) -> io::Result<Exchange> {
        stream.set_nodelay(true)?;
        stream.set_nonblocking(false)?;
        stream.set_write_timeout(Some(time))?;
        let until = Instant::now() + time;
        Ok(Exchange { stream, bytes: Vec::new(), used: 0, until, nodes: Vec::new(), engines: 0 })
    }

    fn hello(&mut self, hello: &PeerHello) -> Result<PeerHello, Silence> {
        self.say(PeerHello::KIND, |b| hello.encode(b))?;
        self.hear_hello()
    }

    fn hear_hello(&mut self) -> Result<PeerHello, Silence> {
        PeerHello::view(self.hear_answer(PeerHello::KIND)?).map_err(malformed)
    }

    /// Waits for an answer of this kind, and gives its body.
    fn hear_answer(&mut self, kind: Kind) -> Result<&[u8], Silence> {
        let (header, body) = self.hear()?.map_err(malformed)?;
        if header.kind == Error::KIND {
            let error = Error::view(body).map_err(malformed)?;
            let text = String::from_utf8_lossy(error.text).into_owned();
            return Err(Silence::Refused { code: error.code, text });
        }
        if header.kind != kind {
            return Err(malformed("the reply has an unexpected message type"));
        }
        Ok(body)
    }

    /// Hears what a node of the cluster says after its hello: who the nodes are, and the birth.
    fn hear_news(&mut self, driver: &Arc<Driver>) -> io::Result<()> {
        for _ in 0..FRAMES_MAX {
            let Ok((header, body)) = self.hear()? else { return Ok(()) };
            let kind = header.kind;
            let body = body.to_vec();
            self.take_news(driver, kind, &body);
            if kind == Birth::KIND {
                return Ok(());
            }
        }
        Ok(())
    }

    /// Takes a frame that brings news; a malformed one brings none. Returns this node's greeting, if that answers the frame.
    fn take_news(&mut self, driver: &Arc<Driver>, kind: Kind, body: &[u8]) -> Option<PeerHello> {
        match kind {
            PeerHello::KIND => {
                self.engines = PeerHello::view(body).map_or(0, |it| it.engines);
                driver.feed(|it, _| it.hello())
            }
            Nodes::KIND => {
                self.nodes = Nodes::view(body).map_or(vec![], |m| m.nodes.to_vec());
                None
            }
            // In one step: once the node has joined, the driver may be gone before a second.
            Birth::KIND => driver.feed(|it, _| {
                if let Ok(birth) = Birth::view(body) {
                    it.on_announcement(&birth, &self.nodes, self.engines);
                }
                it.hello()
            }),
            _ => None,
        }
    }

    /// Hears a frame and answers it, unless an answer comes with the next. Says whether to go on.
    fn answer_one(&mut self, driver: &Arc<Driver>) -> io::Result<bool> {
        let (Header { kind, request, .. }, body) = match self.hear()? {
            Err(e) => {
                let code = match e {
                    WireError::Version { .. } => Code::WrongVersion,
                    WireError::TooLarge { .. } => Code::TooLarge,
                    WireError::Malformed => Code::BadMessage,
                    _ => Code::BadFrame,
                };
                self.refuse(0, code)?;
                return Ok(false);
            }
            Ok((header, body)) => (header, body.to_vec()),
        };
        let hello = self.take_news(driver, kind, &body);
        match kind {
            Nodes::KIND => return Ok(true),
            PeerHello::KIND | Birth::KIND => {
                let Some(hello) = hello else { return Ok(false) };
                self.say(PeerHello::KIND, |b| hello.encode(b))?;
                return Ok(true);
            }
            RollCall::KIND => {
                let call = RollCall::view(&body).ok();
                if let Some(reply) =
                    call.and_then(|call| driver.feed(|it, now| it.on_call(now, &call)))
                {
                    self.say(RollCallReply::KIND, |b| reply.encode(b))?;
                }
            }
            _ => {
                let mut text = Code::NotReady.advice().to_owned();
                let peers = driver.feed(|it, _| it.waiting_for().to_owned());
                if let Some(peers) = peers.filter(|peers| !peers.is_empty()) {
                    text = format!("{text}. It waits for {peers}");
                }
                self.refuse_with(request, Code::NotReady, &text)?;
            }
        }
        Ok(false)
    }

    /// Answers a request with somebody's hello.
    pub fn answer_hello(&mut self, request: u64, hello: &PeerHello) -> io::Result<()> {
        let mut out = Vec::new();
        wire::frame(&mut out, &Header::new(PeerHello::KIND, request), |b| hello.encode(b));
        self.stream.write_all(&out)
    }

    /// Refuses a request, with the code's own advice.
    pub fn refuse(&mut self, request: u64, code: Code) -> io::Result<()> {
        self.refuse_with(request, code, code.advice())
    }

    /// Refuses a request.
    pub fn refuse_with(&mut self, request: u64, code: Code, text: &str) -> io::Result<()> {
        let text = &text.as_bytes()[..text.len().min(ERROR_TEXT_BYTES_MAX)];
        let error = Error { code: code.number(), retry_ms: 100, node: 0, engine: 0, text };
        let mut out = Vec::new();
        wire::frame(&mut out, &Header::new(Error::KIND, request), |b| error.encode(b));
        self.stream.write_all(&out)
    }

    /// Sends a frame.
    pub fn say(&mut self, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        let mut out = Vec::new();
        wire::frame(&mut out, &Header::new(kind, 0), body);
        self.stream.write_all(&out)
    }

    /// Waits for the next frame.
    fn hear(&mut self) -> io::Result<Result<(Header, &[u8]), WireError>> {
        self.bytes.drain(..self.used);
        self.used = 0;
        let (header, used) = loop {
            match wire::split(&self.bytes, FRAME_BYTES_MAX) {
                Ok(Some(frame)) => break (frame.header, frame.used),
                Ok(None) => self.read_more()?,
                Err(e) => return Ok(Err(e)),
            }
        };
        self.used = used;
        Ok(Ok((header, &self.bytes[wire::HEADER_BYTES..used])))
    }

    fn read_more(&mut self) -> io::Result<()> {
        let left = self.until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        self.stream.set_read_timeout(Some(left))?;
        let mut piece = [0; 4096];
        let count = self.stream.read(&mut piece)?;
        if count == 0 {
            return Err(ErrorKind::UnexpectedEof.into());
        }
        self.bytes.extend_from_slice(&piece[..count]);
        Ok(())
    }
}
