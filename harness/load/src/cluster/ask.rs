//! A minimal blocking client for the binary protocol. Every wait has a timeout.

use super::{Credentials, Socket};
use std::io::{self, Read, Write};
use std::net::SocketAddr;
use std::time::Duration;
use wire::layout::Layout;
use wire::message::{self, Hello, LayoutFollow, ShardLayout, Welcome};
use wire::topology::{Node, Placement};
use wire::{Code, Header, Kind, Request};

/// The reason that a request failed.
#[derive(Debug, thiserror::Error)]
pub enum AskError {
    /// The node can't be reached, or is silent.
    #[error("{address}: {why}")]
    Unreachable {
        /// The node's address.
        address: SocketAddr,
        /// The I/O error.
        why: io::Error,
    },
    /// The node answered with an error frame.
    #[error("{address} answered {code:?}: {text}")]
    Refused {
        /// The node's address.
        address: SocketAddr,
        /// The error code, or `None` if this build does not know it.
        code: Option<Code>,
        /// The node's error message.
        text: String,
    },
    /// The reply is malformed, or does not match the request.
    #[error("{address} answered with bytes that don't belong there: {what}")]
    Unexpected {
        /// The node's address.
        address: SocketAddr,
        /// A description of the problem.
        what: String,
    },
}

/// The cluster's nodes and the placement of its shards.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct Topology {
    /// The placement epoch.
    pub epoch: u64,
    /// The base number of shards. While the shard count is being doubled, this is still the old
    /// count. [`Topology::layout`] also includes the shards that have been split off so far.
    pub shards: u32,
    /// The nodes.
    pub nodes: Vec<Node>,
    /// The shards' leaders and replicas.
    pub placement: Vec<Placement>,
}

impl Topology {
    /// The layout of the shards.
    pub fn layout(&self) -> Layout {
        let split = (self.placement.len() as u32).saturating_sub(self.shards);
        Layout::new(self.shards, split).unwrap_or(Layout::even(self.shards.max(1)))
    }

    /// Returns the node id of a shard's leader, or `None` if it is unknown.
    pub fn leader_of(&self, shard: u32) -> Option<u32> {
        let row = self.placement.iter().find(|row| row.shard == shard)?;
        (row.leader != 0).then_some(row.leader)
    }

    /// Returns true if every shard has a leader.
    pub fn complete(&self) -> bool {
        self.shards > 0 && (0..self.layout().count()).all(|shard| self.leader_of(shard).is_some())
    }

    /// Returns the node with this id, if the topology lists it.
    pub fn node(&self, id: u32) -> Option<&Node> {
        self.nodes.iter().find(|node| node.id == id)
    }
}

/// A blocking connection to one node.
pub struct Ask {
    address: SocketAddr,
    stream: Socket,
    buffer: Vec<u8>,
    request: u64,
    /// The latest shard layout that the node has sent. It is `None` until `follow` subscribes to
    /// layout changes.
    layout: Option<Layout>,
}

impl Ask {
    /// Connects to a node and sends `Hello` to its engine with index `engine`. `wait_max` is the
    /// timeout of each socket operation.
    ///
    /// # Errors
    /// [`AskError`] if the node is unreachable, refuses the request or sends an unexpected reply.
    pub fn connect(
        address: SocketAddr,
        engine: u32,
        client: [u8; 16],
        wait_max: Duration,
    ) -> Result<(Ask, Welcome), AskError> {
        Ask::connect_as(address, Credentials::none(), engine, client, wait_max)
    }

    /// Like [`Ask::connect`], with credentials.
    ///
    /// # Errors
    /// [`AskError`] if the node is unreachable, refuses the request or sends an unexpected reply.
    pub fn connect_as(
        address: SocketAddr,
        credentials: &Credentials,
        engine: u32,
        client: [u8; 16],
        wait_max: Duration,
    ) -> Result<(Ask, Welcome), AskError> {
        let mut ask = Ask::without_hello(address, credentials, wait_max)?;
        let welcome = ask.greet(credentials, engine, client, wire::header::VERSION)?;
        Ok((ask, welcome))
    }

    /// Sends `Hello`, offering at most the given protocol version. With version 1 the node sends
    /// only the error codes of that version.
    ///
    /// # Errors
    /// [`AskError`] if the node is unreachable, refuses the request or sends an unexpected reply.
    pub fn greet(
        &mut self,
        credentials: &Credentials,
        engine: u32,
        client: [u8; 16],
        version_max: u8,
    ) -> Result<Welcome, AskError> {
        let hello = Hello {
            cluster: [0; 16],
            client,
            engine,
            version_min: wire::header::VERSION,
            version_max,
            name: b"tercet-bench",
            credentials: credentials.token().as_bytes(),
        };
        let welcome = self.call(Hello::KIND, 0, |out| hello.encode(out))?;
        self.decoded(Welcome::KIND, &welcome, Welcome::decode)
    }

    /// Connects without sending a hello. Uses TLS if `credentials` include TLS settings.
    ///
    /// # Errors
    /// [`AskError::Unreachable`] if an operation on the socket fails.
    pub fn without_hello(
        address: SocketAddr,
        credentials: &Credentials,
        wait_max: Duration,
    ) -> Result<Ask, AskError> {
        let stream = credentials.connect(address, wait_max);
        let stream = stream.map_err(|why| AskError::Unreachable { address, why })?;
        Ok(Ask { address, stream, buffer: Vec::new(), request: 0, layout: None })
    }

    /// Sends one frame, and returns the kind and body of its reply.
    ///
    /// # Errors
    /// [`AskError::Refused`] if the node sends an error frame, and another [`AskError`] if no valid
    /// frame arrives.
    pub fn call(
        &mut self,
        kind: Kind,
        shard: u32,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(Kind, Vec<u8>), AskError> {
        self.send(kind, shard, body)?;
        self.receive()
    }

    /// Sends one frame and does not wait.
    ///
    /// # Errors
    /// [`AskError::Unreachable`] if an operation on the socket fails.
    pub fn send(
        &mut self,
        kind: Kind,
        shard: u32,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), AskError> {
        self.send_with(Header { shard, ..Header::new(kind, 0) }, body)
    }

    /// Like [`Ask::send`], with this header and the next request id.
    ///
    /// # Errors
    /// [`AskError::Unreachable`] if an operation on the socket fails.
    pub fn send_with(
        &mut self,
        header: Header,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(), AskError> {
        self.request += 1;
        let mut frame = Vec::new();
        wire::frame(&mut frame, &Header { request: self.request, ..header }, body);
        self.stream.write_all(&frame).map_err(|why| self.unreachable(why))
    }

    /// Sends requests in one write, without waiting for replies. Returns the number of requests
    /// sent.
    ///
    /// # Errors
    /// [`AskError::Unreachable`] if an operation on the socket fails.
    pub fn send_all<'a>(
        &mut self,
        shard: u32,
        requests: impl Iterator<Item = Request<'a>>,
    ) -> Result<usize, AskError> {
        let (mut frames, before) = (Vec::new(), self.request);
        for request in requests {
            self.request += 1;
            let header = Header { shard, ..Header::new(request.facts().kind(), self.request) };
            wire::frame(&mut frames, &header, |out| request.encode(out));
        }
        self.stream.write_all(&frames).map_err(|why| self.unreachable(why))?;
        Ok((self.request - before) as usize)
    }

    /// Waits for the next frame.
    ///
    /// # Errors
    /// [`AskError::Refused`] if the node sends an error frame, and another [`AskError`] if no valid
    /// frame arrives.
    pub fn receive(&mut self) -> Result<(Kind, Vec<u8>), AskError> {
        self.receive_with_header().map(|(header, body)| (header.kind, body))
    }

    /// Sets the timeout of all later reads and writes to `wait_max`.
    ///
    /// # Errors
    /// [`AskError::Unreachable`] if an operation on the socket fails.
    pub fn wait_at_most(&self, wait_max: Duration) -> Result<(), AskError> {
        self.stream.wait_at_most(wait_max).map_err(|why| self.unreachable(why))
    }

    /// Returns the id of the last request. Ids are consecutive.
    pub fn last_request(&self) -> u64 {
        self.request
    }

    /// Returns true if a complete frame is already buffered.
    pub fn has_frame(&self) -> bool {
        matches!(wire::split(&self.buffer, wire::limits::FRAME_BYTES_MAX), Ok(Some(_)))
    }

    /// Waits for the next frame, and returns its header and body.
    ///
    /// # Errors
    /// As for [`Ask::receive`].
    pub fn receive_with_header(&mut self) -> Result<(Header, Vec<u8>), AskError> {
        loop {
            let split = wire::split(&self.buffer, wire::limits::FRAME_BYTES_MAX);
            let split = split.map_err(|e| self.unexpected(e.to_string()))?;
            if let Some(frame) = split {
                let (header, body, used) = (frame.header, frame.body.to_vec(), frame.used);
                self.buffer.drain(..used);
                let error = match header.kind {
                    message::Error::KIND => message::Error::decode(&body).map(Into::into),
                    message::DetailedError::KIND => message::DetailedError::decode(&body),
                    ShardLayout::KIND if self.layout.is_some() => {
                        self.layout = Some(self.layout_in(&(header.kind, body))?);
                        continue;
                    }
                    _ => return Ok((header, body)),
                };
                let error = error.map_err(|e| self.unexpected(e.to_string()))?;
                let text = String::from_utf8_lossy(error.text).into_owned();
                let code = Code::from_number(error.code);
                return Err(AskError::Refused { address: self.address, code, text });
            }
            let mut some = [0; 4096];
            let got = self.stream.read(&mut some).map_err(|why| self.unreachable(why))?;
            if got == 0 {
                return Err(self.unreachable(io::ErrorKind::UnexpectedEof.into()));
            }
            self.buffer.extend_from_slice(&some[..got]);
        }
    }

    /// Requests the topology.
    ///
    /// # Errors
    /// [`AskError`] if the node is unreachable, refuses the request or sends an unexpected reply.
    pub fn topology(&mut self) -> Result<Topology, AskError> {
        let reply = self
            .call(message::Topology::KIND, 0, |out| message::Topology { known: 0 }.encode(out))?;
        self.decoded(message::TopologyReply::KIND, &reply, |body| {
            let reply = message::TopologyReply::decode(body)?;
            Ok(Topology {
                epoch: reply.epoch,
                shards: reply.shards,
                nodes: wire::topology::read_nodes(reply.nodes)?,
                placement: wire::topology::read_placement(reply.placement)?,
            })
        })
    }

    /// Subscribes to changes of the shard layout, and returns the current layout. Returns `None` if
    /// the node's version does not support splits.
    ///
    /// # Errors
    /// [`AskError`] if the node is unreachable, refuses the request or sends an unexpected reply.
    pub fn follow(&mut self) -> Result<Option<Layout>, AskError> {
        self.layout = None;
        match self.call(LayoutFollow::KIND, 0, |out| LayoutFollow { reserved: 0 }.encode(out)) {
            Err(AskError::Refused { code: Some(Code::UnknownKind), .. }) => {}
            reply => self.layout = Some(self.layout_in(&reply?)?),
        }
        Ok(self.layout)
    }

    /// Returns the shard layout as of the last received frame, or `None` before `follow` has
    /// succeeded.
    pub fn layout(&self) -> Option<Layout> {
        self.layout
    }

    fn layout_in(&self, frame: &(Kind, Vec<u8>)) -> Result<Layout, AskError> {
        self.decoded(ShardLayout::KIND, frame, |body| {
            ShardLayout::decode(body)?.layout().ok_or(wire::WireError::Malformed)
        })
    }

    /// Returns the socket, which must have no unread bytes.
    ///
    /// # Errors
    /// [`AskError::Unexpected`] if the node sent unsolicited bytes.
    pub fn into_socket(self) -> Result<Socket, AskError> {
        if self.buffer.is_empty() {
            return Ok(self.stream);
        }
        Err(self.unexpected(format!("{} bytes that nobody asked for", self.buffer.len())))
    }

    fn decoded<T>(
        &self,
        wanted: Kind,
        reply: &(Kind, Vec<u8>),
        decode: impl FnOnce(&[u8]) -> Result<T, wire::WireError>,
    ) -> Result<T, AskError> {
        if reply.0 != wanted {
            return Err(self.unexpected(format!("kind {:#x} for {:#x}", reply.0.0, wanted.0)));
        }
        decode(&reply.1).map_err(|e| self.unexpected(e.to_string()))
    }

    fn unreachable(&self, why: io::Error) -> AskError {
        AskError::Unreachable { address: self.address, why }
    }

    fn unexpected(&self, what: String) -> AskError {
        AskError::Unexpected { address: self.address, what }
    }
}

/// Returns the status code of `GET path`. `wait_max` is the timeout of each socket operation.
///
/// # Errors
/// If the connection fails or times out, or the response is not HTTP.
pub fn http_status(address: SocketAddr, path: &str, wait_max: Duration) -> io::Result<u16> {
    http_get(address, path, wait_max).map(|(status, _)| status)
}

/// Returns the status and the body of `GET path`.
///
/// # Errors
/// If the connection fails or times out, or the response is not HTTP.
pub fn http_get(address: SocketAddr, path: &str, wait_max: Duration) -> io::Result<(u16, Vec<u8>)> {
    let answer = super::http::Http::connect(address, wait_max)?.ask(&format!("GET {path}"), b"")?;
    Ok((answer.status, answer.body))
}
