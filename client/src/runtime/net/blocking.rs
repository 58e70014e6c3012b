//! The blocking connections that administrative calls use, and the request for a relay.

use super::handshake::{
    CLOSED, NO_ADDRESS, WRONG_PORT, failed, frame_of, look_up, refusal, welcome,
};
use super::transport::Transport;
use super::tunnel::{self, Decryptor, Encryptor};
use crate::core::{ConnectionError, hello};
use crate::limits::{CONNECT_MAX, RELAY_MAX, SILENCE_MAX, TLS_HANDSHAKE_MAX};
use std::io::{self, ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;
use wire::limits::FRAME_BYTES_MAX;
use wire::message::{Error as Refusal, Hello, Welcome};
use wire::peer::{Relay, RelayReady};
use wire::{Header, Kind};

/// A reserved client name, which `Channel::ask_as_peer` puts in its `Hello`. It tells the node that
/// this `Hello` only supplies credentials for the peer-protocol frame that follows. The node then
/// sends no `Welcome`.
const PEER_QUESTION: &str = "reach";

/// A blocking connection to a node.
pub(crate) struct Channel {
    socket: TcpStream,
    tls: Option<(Encryptor, Box<Decryptor>)>,
    /// Bytes that have been received but not consumed yet.
    input: Vec<u8>,
    /// The id of the last request.
    request: u64,
}

type Frame = (Header, Vec<u8>);

impl Channel {
    /// Connects to an engine without opening a session, through a relay if the direct way fails.
    /// `name` is the client's display name.
    pub fn visit(
        transport: &Transport,
        address: &str,
        engine: u32,
        name: &str,
    ) -> Result<(Channel, Welcome), ConnectionError> {
        let first = |credentials: Option<&[u8]>| {
            frame_of(&Hello { credentials: credentials.unwrap_or_default(), ..hello(engine, name) })
        };
        let welcomed = |opened: Result<(Channel, Frame), ConnectionError>| {
            let (channel, (header, body)) = opened?;
            Ok((channel, welcome(&header, &body)?))
        };
        let through_relay = || {
            let relays = transport.relays().towards(address);
            relays.iter().find_map(|relay| {
                let socket = Channel::relayed(transport, relay, address).ok()?;
                Channel::greet(transport, address, socket, CONNECT_MAX, first).ok().map(Ok)
            })
        };

        let prefers_relay = transport.relays().is_needed_for(address);
        if prefers_relay && let Some(relayed) = through_relay() {
            return welcomed(relayed).map_err(|error| transport.explain(error));
        }

        // Another cluster may use the same address on this side of a port forward.
        let direct = welcomed(Channel::open(transport, address, CONNECT_MAX, first));
        let has_missed = match &direct {
            Ok((_, welcome)) => transport.relays().is_foreign(welcome.cluster),
            Err(error) => !matches!(error, ConnectionError::Said(_)),
        };
        if has_missed
            && !prefers_relay
            && let Some(relayed) = through_relay()
        {
            transport.relays().on_detour(address);
            return welcomed(relayed).map_err(|error| transport.explain(error));
        }

        // If no relay helps either, the error of the direct way is the one to report.
        let (channel, welcome) = direct.map_err(|error| transport.explain(error))?;
        transport.relays().on_direct(address, welcome.cluster);
        Ok((channel, welcome))
    }

    /// Returns a socket that the node at `relay` has connected to the member at `address`.
    pub fn relayed(
        transport: &Transport,
        relay: &str,
        address: &str,
    ) -> Result<TcpStream, ConnectionError> {
        let first = |credentials: Option<&[u8]>| {
            let credentials = credentials.unwrap_or_default();
            let request = Relay { address: address.as_bytes(), credentials };
            let mut bytes = Vec::new();
            wire::frame(&mut bytes, &Header::new(Relay::KIND, 0), |out| request.encode(out));
            bytes
        };

        let (channel, (header, body)) = Channel::open(transport, relay, RELAY_MAX, first)?;
        if header.kind == RelayReady::KIND { Ok(channel.socket) } else { Err(refusal(&body)) }
    }

    /// Opens a new connection, sends one peer protocol frame, and returns the answer. The answer
    /// may be an error frame.
    pub fn ask_as_peer(
        transport: &Transport,
        address: &str,
        header: Header,
        within: Duration,
        body: impl Fn(&mut Vec<u8>),
    ) -> Result<(Kind, Vec<u8>), ConnectionError> {
        let first = |credentials: Option<&[u8]>| {
            let hello = |credentials| frame_of(&Hello { credentials, ..hello(0, PEER_QUESTION) });
            let mut bytes = credentials.map(hello).unwrap_or_default();
            wire::frame(&mut bytes, &header, &body);
            bytes
        };
        let (_, (header, body)) = Channel::open(transport, address, within, first)?;
        Ok((header.kind, body))
    }

    /// Sends a request and waits for its answer, which may be an error frame.
    pub fn ask(
        &mut self,
        kind: Kind,
        within: Duration,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(Kind, Vec<u8>), ConnectionError> {
        self.ask_shard(0, kind, within, body)
    }

    /// Like [`Channel::ask`], for a request whose header selects a shard.
    pub fn ask_shard(
        &mut self,
        shard: u32,
        kind: Kind,
        within: Duration,
        body: impl FnOnce(&mut Vec<u8>),
    ) -> Result<(Kind, Vec<u8>), ConnectionError> {
        self.request += 1;
        let mut bytes = Vec::new();
        wire::frame(&mut bytes, &Header { shard, ..Header::new(kind, self.request) }, body);

        // Skip the frames that answer other requests. An error with request id 0 concerns the
        // connection itself.
        let (mut header, mut body) = self.exchange(bytes, within)?;
        while header.request != self.request {
            if header.request == 0 && header.kind == Refusal::KIND {
                return Err(refusal(&body));
            }
            (header, body) = self.read_frame(within)?;
        }
        Ok((header.kind, body))
    }

    /// Connects, sends the bytes that `greeting` returns, and reads one frame. `greeting` receives
    /// the credentials if the connection uses TLS.
    ///
    /// It tries the host's addresses until one answers with something other than an error frame.
    fn open(
        transport: &Transport,
        address: &str,
        within: Duration,
        greeting: impl Fn(Option<&[u8]>) -> Vec<u8>,
    ) -> Result<(Channel, Frame), ConnectionError> {
        let attempt = |target: SocketAddr| {
            let socket = TcpStream::connect_timeout(&target, CONNECT_MAX).map_err(failed)?;
            Channel::greet(transport, address, socket, within, &greeting)
        };

        let is_refusal = |(header, _): &Frame| header.kind == Refusal::KIND;
        let mut refused = None;
        let mut errors = Vec::new();
        for target in look_up(address).map_err(failed)? {
            match attempt(target) {
                Ok((channel, frame)) if is_refusal(&frame) => refused = Some((channel, frame)),
                Ok(accepted) => return Ok(accepted),
                Err(error) => errors.push(error.to_string()),
            }
        }

        // If any node has answered with an error frame, return that frame to the caller.
        if let Some(refusal) = refused {
            return Ok(refusal);
        }

        errors.dedup();
        Err(if errors.is_empty() { failed(NO_ADDRESS) } else { failed(errors.join("; ")) })
    }

    /// Sends the greeting on a new socket to the node at `address`, and reads one frame.
    fn greet(
        transport: &Transport,
        address: &str,
        socket: TcpStream,
        within: Duration,
        greeting: impl Fn(Option<&[u8]>) -> Vec<u8>,
    ) -> Result<(Channel, Frame), ConnectionError> {
        socket.set_nodelay(true).map_err(failed)?;
        socket.set_write_timeout(Some(SILENCE_MAX)).map_err(failed)?;

        let secured = transport.begin(address).map_err(failed)?;
        let (session, credentials) = secured.map(|it| (it.session, it.credentials)).unzip();

        // With TLS, the first exchange includes the handshake.
        let timeout = if session.is_some() { within.max(TLS_HANDSHAKE_MAX) } else { within };
        let tls = session.map(tunnel::split);
        let mut channel = Channel { socket, tls, input: Vec::new(), request: 0 };
        let frame = channel.exchange(greeting(credentials.as_deref()), timeout)?;
        Ok((channel, frame))
    }

    fn exchange(&mut self, mut bytes: Vec<u8>, within: Duration) -> Result<Frame, ConnectionError> {
        self.socket.set_read_timeout(Some(within)).map_err(failed)?;
        if let Some((encryptor, _)) = &self.tls {
            encryptor.seal(&mut bytes);
        }
        self.socket.write_all(&bytes).map_err(failed)?;
        self.read_frame(within)
    }

    /// Reads until a frame is complete. The socket's read timeout is already set, and `within` only
    /// reports it in the error.
    fn read_frame(&mut self, within: Duration) -> Result<Frame, ConnectionError> {
        // An earlier read may already have delivered the frame.
        if let Some(frame) = self.take_frame()? {
            return Ok(frame);
        }

        loop {
            // Even a read that fails may complete the frame, so look for the frame first.
            let read = self.read();
            if let Some(frame) = self.take_frame()? {
                return Ok(frame);
            }

            let Err(error) = read else { continue };
            match error.kind() {
                ErrorKind::Interrupted => {}
                // The socket's read timeout has expired.
                ErrorKind::WouldBlock => return Err(ConnectionError::NoAnswer(within)),
                _ => return Err(failed(error)),
            }
        }
    }

    /// Removes the first frame from the received bytes. Returns `None` if it is not complete yet.
    fn take_frame(&mut self) -> Result<Option<Frame>, ConnectionError> {
        // If a connection's first frame is malformed, the port probably serves another protocol.
        let is_first = self.request == 0;
        let malformed = |error| if is_first { failed(WRONG_PORT) } else { failed(error) };
        let Some(frame) = wire::split(&self.input, FRAME_BYTES_MAX).map_err(malformed)? else {
            return Ok(None);
        };

        let header = frame.header;
        let body = frame.body.to_vec();
        let used = frame.used;
        self.input.drain(..used);
        Ok(Some((header, body)))
    }

    fn read(&mut self) -> io::Result<()> {
        let Some((encryptor, decryptor)) = &mut self.tls else {
            let mut piece = [0u8; 4096];
            let count = self.socket.read(&mut piece)?;
            self.input.extend_from_slice(&piece[..count]);
            return if count == 0 { Err(io::Error::other(CLOSED)) } else { Ok(()) };
        };

        let read = decryptor.read(&self.socket);
        self.input.append(&mut decryptor.plaintext);
        if decryptor.wants_write {
            let mut bytes = Vec::new();
            encryptor.seal(&mut bytes);
            self.socket.write_all(&bytes)?;
        }
        read.map(drop)
    }
}
