//! The interface to a *front*: code that serves another protocol on a data thread, and is a client
//! of the engines.
//!
//! A front adopts sockets that another thread has opened. It reaches its own thread's engines
//! through local connections, which pass the same frames as a socket would, so the engines apply
//! their usual checks. It also passes the engines' scripts to the threads that run Lua.

use super::hosted::Hosted;
use super::{EngineFailure, Worker};
use crate::io::ring::{Completion, Ring};
use crate::net::{Net, Role, Socket};
use engine::effects::{RoundId, ScriptEvent, ScriptOrder};
use engine::engine::Input;
use engine::ids::{ConnId, SessionId};
use engine::time::Time;
use std::io;
use wire::auth::Credential;
use wire::header::PROTOCOL_MAX;
use wire::limits::FRAME_BYTES_MAX;

/// A protocol that runs on a data thread. Its methods must not block, and must do bounded work.
pub trait Front {
    /// Handles bytes from a stream, or whole frames from a local connection.
    fn on_input(&mut self, now: Time, conn: ConnId, bytes: &[u8]);
    /// Handles the end of a connection's input. The front must close the connection, unless it is
    /// closed.
    fn on_ended(&mut self, now: Time, conn: ConnId);
    /// Handles the progress of a stream's output.
    fn on_sent(&mut self, now: Time, conn: ConnId);
    /// Runs before the engines end their turn. Requests that it sends now are part of that turn.
    fn before_engines(&mut self, io: &mut FrontIo<'_>);
    /// Runs after the engines' replies have arrived, and before the thread sends.
    fn after_engines(&mut self, io: &mut FrontIo<'_>);
    /// The time at which the front needs another iteration.
    fn wake_at(&self) -> Time;
}

/// Makes the front of the data thread with this index.
pub type MakeFront = dyn Fn(usize) -> Box<dyn Front> + Send + Sync;

/// A front's access to its thread. Calls for a closed connection have no effect.
pub struct FrontIo<'a> {
    /// The time of this iteration.
    pub now: Time,
    /// True if the thread was woken through its mailbox, as
    /// [`DataPlane::ring`](crate::data_plane::DataPlane::ring) does.
    pub was_rung: bool,
    net: &'a mut Net,
    ring: &'a mut Ring,
    engines: &'a mut [Hosted],
    broken: io::Result<()>,
}

impl FrontIo<'_> {
    /// Starts to receive from a socket.
    pub fn adopt(&mut self, socket: Socket) -> ConnId {
        let index = self.net.adopt(self.now, socket);
        self.net.id(index)
    }

    /// Opens a connection without a socket to `engine`, or returns `None` if that engine runs on
    /// another thread. The engine treats this as a client's hello, and sends the reply to the hello
    /// as the connection's first frame.
    pub fn connect(
        &mut self,
        engine: u32,
        credential: &Credential,
        session: SessionId,
        name: &str,
    ) -> Option<ConnId> {
        let engine_index = self.engines.iter().position(|it| it.number == engine)?;
        let index = self.net.insert_local(self.now, engine_index);
        let conn = self.net.id(index);
        let hosted = &mut self.engines[engine_index];
        // The engine checks the principal's share of the client connections against these counts.
        hosted.engine.set_client_slots(self.net.client_slots());

        // These stand in for the request id and the protocol version of a hello frame.
        let request = 1;
        let version = PROTOCOL_MAX;
        let opened = match credential {
            Credential::Anonymous => Input::Opened { conn, request, version },
            credential => Input::OpenedAs { conn, request, version, credential, session },
        };
        hosted.on(self.now, opened);
        hosted.on(self.now, Input::Named { conn, name, host: "" });
        Some(conn)
    }

    /// Sends `bytes`, and leaves the buffer empty. For a local connection, they must be whole
    /// frames.
    #[inline]
    pub fn send(&mut self, conn: ConnId, bytes: &mut Vec<u8>) {
        match self.net.role(conn.index) {
            _ if !self.net.is_open(conn) => {}
            Role::Local { engine_index } => {
                let mut rest = &bytes[..];
                while let Some(frame) =
                    wire::split(rest, FRAME_BYTES_MAX).expect("a front sends valid frames")
                {
                    let input = Input::Frame { conn, header: frame.header, body: frame.body };
                    self.engines[engine_index].on(self.now, input);
                    rest = &rest[frame.used..];
                }
            }
            _ => {
                self.net.queue(self.now, conn.index, bytes, usize::MAX).expect("there is no limit")
            }
        }
        bytes.clear();
    }

    /// The number of bytes that wait to be sent on a stream.
    #[inline]
    pub fn unsent(&self, conn: ConnId) -> usize {
        if self.net.is_open(conn) { self.net.unsent(conn.index) } else { 0 }
    }

    /// Stops or resumes the receiving on a stream. Bytes that are on their way still arrive.
    #[inline]
    pub fn set_paused(&mut self, conn: ConnId, is_paused: bool) {
        if !self.net.is_open(conn) {
            return;
        }
        if let Err(error) = self.net.set_paused(self.ring, conn.index, is_paused) {
            self.broken = Err(error);
        }
    }

    /// True unless the connection has been closed.
    #[inline]
    pub fn is_open(&self, conn: ConnId) -> bool {
        self.net.is_open(conn)
    }

    /// Returns the next orders of an engine that has some, with that engine's position on the
    /// thread.
    #[inline]
    pub fn next_script_orders(&mut self) -> Option<(usize, Vec<ScriptOrder>)> {
        let at = self.engines.iter().position(|it| !it.effects.scripts.is_empty())?;
        Some((at, std::mem::take(&mut self.engines[at].effects.scripts)))
    }

    /// Passes a message from a round of scripts to the engine at this position.
    pub fn on_script_event(&mut self, engine_index: usize, round: RoundId, event: ScriptEvent<'_>) {
        self.engines[engine_index].on(self.now, Input::Script(round, event));
    }

    /// Closes a stream, and discards its input for a short time. Closing a socket with unread bytes
    /// sends a TCP reset, which could make the client lose the last reply.
    pub fn close_gracefully(&mut self, conn: ConnId) {
        if self.net.is_open(conn) {
            self.set_paused(conn, false);
            self.net.close_gracefully(self.now, conn.index);
        }
    }

    /// Closes a connection at once.
    pub fn close(&mut self, conn: ConnId) {
        if !self.net.is_open(conn) {
            return;
        }

        if let Role::Local { engine_index } = self.net.role(conn.index) {
            self.engines[engine_index].on(self.now, Input::Closed { conn });
        }
        if let Err(error) = self.net.close(self.now, self.ring, conn.index) {
            self.broken = Err(error);
        }
    }
}

impl Worker {
    /// Calls one of the front's methods, if the thread has a front.
    #[inline]
    pub(super) fn run_front(
        &mut self,
        now: Time,
        run: impl FnOnce(&mut dyn Front, &mut FrontIo<'_>),
    ) -> Result<(), EngineFailure> {
        let Worker { front: Some(front), net, ring, engines, is_doorbell_rung, .. } = self else {
            return Ok(());
        };
        let mut io =
            FrontIo { now, was_rung: *is_doorbell_rung, net, ring, engines, broken: Ok(()) };
        run(&mut **front, &mut io);
        io.broken.map_err(|error| self.ring_failed(error))
    }

    pub(super) fn on_stream_receive(
        &mut self,
        now: Time,
        completion: &Completion,
        index: u32,
    ) -> io::Result<()> {
        let conn = self.net.id(index);
        let front = self.front.as_mut().expect("only a front has streams");
        let deliver = |bytes: &[u8]| front.on_input(now, conn, bytes);
        let continues = self.net.on_stream_receive(now, completion, index, deliver);
        if continues {
            return Ok(());
        }

        front.on_ended(now, conn);
        self.net.set_paused(&mut self.ring, index, true)
    }
}
