//! The state of one connection: its descriptor, its role and its pending output.

use super::secure::Secured;
use super::splitter::{CompleteFrame, FrameLimits, Splitter};
use super::{IoOutcome, STUCK_MAX};
use engine::ids::{ConnId, NodeId};
use engine::time::Time;
use std::net::{Shutdown, SocketAddr};
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use tls::Anchor;

/// A client's send buffer that has grown beyond this size is freed after the send.
const CLIENT_KEPT_BYTES_MAX: usize = 256 << 10;
/// A peer's send buffer that has grown beyond this size is freed after the send. The limit is
/// larger than a client's because peer traffic is heavy and steady.
const PEER_KEPT_BYTES_MAX: usize = 8 << 20;

/// The maximum size of one send to a client.
const CLIENT_SEND_BYTES_MAX: usize = 256 << 10;

/// The purpose and stage of a connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Role {
    /// The slot is free.
    Free,
    /// The connection was just accepted, or moved from another thread. Its first frame decides its
    /// role.
    Greeting,
    /// A client of one of this thread's engines.
    Client {
        /// The engine's index among the engines on its thread.
        engine_index: usize,
    },
    /// A socket of the thread's [`Front`](crate::data_plane::Front). Its bytes are not split into
    /// frames.
    Stream,
    /// A connection without a socket, from the thread's front to one of its engines.
    Local {
        /// The engine's index among the engines on its thread.
        engine_index: usize,
    },
    /// We are connecting to a peer.
    Dialing {
        /// The link's index in `Links`.
        link: usize,
    },
    /// Connected to a peer, whose hello has not arrived yet.
    Dialed {
        /// The link's index in `Links`.
        link: usize,
    },
    /// A peer whose hello has been validated.
    Peer {
        /// The link's index in `Links`.
        link: usize,
        /// The engine's index among the engines on its thread.
        engine_index: usize,
        /// The peer's node id.
        peer: NodeId,
    },
    /// Closing gracefully: the queued output is sent, and the other side has a short time to read
    /// it.
    Lingering,
    /// Shut down, and waiting for the completions of its outstanding operations.
    Closing,
}

/// A connection.
pub(super) struct Conn {
    pub generation: u32,
    pub role: Role,
    pub fd: Option<OwnedFd>,
    /// The TLS state, or `None` for a plain-text connection.
    pub tls: Option<Box<Secured>>,
    /// The admin token, JWT key or CA that validated the client's credential. If that token, key or
    /// CA is removed from the node's security files, the client is disconnected.
    pub anchor: Option<Box<Anchor>>,
    /// The client's own address, if another node relays the connection.
    pub relayed_for: Option<Box<SocketAddr>>,
    pub splitter: Splitter,
    /// The buffer that is being sent. It must not be touched while `sending`.
    in_flight: Vec<u8>,
    /// The number of bytes of `in_flight` that have been sent.
    sent: usize,
    /// Output queued behind `in_flight`.
    pending: Vec<u8>,
    pub sending: bool,
    /// True while the connection is in `Net::sends_to_submit`.
    pub is_send_scheduled: bool,
    /// True while a receive is pending in the ring.
    pub receiving: bool,
    /// True while a stream's input is not wanted.
    pub is_paused: bool,
    /// True once the socket has been shut down for writing.
    pub is_shut_down: bool,
    /// The number of submitted operations whose last completion has not arrived.
    pub pending_ops: u32,
    /// The time at which the connection is closed if it is still connecting, in its handshake, or
    /// closing gracefully.
    pub deadline: Time,
    /// The time of the last receive.
    pub received_at: Time,
    /// True once the peer has sent a heartbeat. Only then does silence count as a failure.
    pub sends_heartbeats: bool,
    /// The last time at which a send completed, or at which output was added to an empty queue. It
    /// is used to detect a client that has stopped reading (see `STUCK_MAX`).
    pub progressed_at: Time,
    /// The bytes of queued output that this connection contributes to `Net::queued_bytes`.
    pub queued_bytes: usize,
    /// The bytes of memory that this connection's incomplete frame contributes to
    /// `Net::incomplete_frame_bytes`.
    pub incomplete_frame_bytes: usize,
    /// True from when the engine is told that the output buffer is full until it is told that the
    /// buffer has drained.
    pub is_output_full: bool,
}

impl Conn {
    /// Returns the state of a slot that has no connection.
    pub fn free() -> Conn {
        Conn {
            generation: 0,
            role: Role::Free,
            fd: None,
            tls: None,
            anchor: None,
            relayed_for: None,
            splitter: Splitter::default(),
            in_flight: Vec::new(),
            sent: 0,
            pending: Vec::new(),
            sending: false,
            is_send_scheduled: false,
            receiving: false,
            is_paused: false,
            is_shut_down: false,
            pending_ops: 0,
            deadline: Time::MAX,
            received_at: Time::ZERO,
            sends_heartbeats: false,
            progressed_at: Time::ZERO,
            queued_bytes: 0,
            incomplete_frame_bytes: 0,
            is_output_full: false,
        }
    }

    /// The id of this connection, given its index in the slab.
    pub fn id(&self, index: u32) -> ConnId {
        ConnId { index, generation: self.generation }
    }

    pub fn raw(&self) -> RawFd {
        self.fd.as_ref().expect("a connection in use has a descriptor").as_raw_fd()
    }

    /// True if output may still be queued on the connection.
    pub fn is_open(&self) -> bool {
        !matches!(self.role, Role::Free | Role::Closing)
    }

    /// True in the temporary roles, in which the connection is closed at `deadline`.
    pub fn has_deadline(&self) -> bool {
        matches!(
            self.role,
            Role::Greeting | Role::Dialing { .. } | Role::Dialed { .. } | Role::Lingering
        )
    }

    /// True if the connection counts against the limit on newcomers: it has not sent its hello yet,
    /// or is closing gracefully.
    pub fn is_newcomer(&self) -> bool {
        matches!(self.role, Role::Greeting | Role::Lingering)
    }

    /// True if the connection counts against the limit on clients.
    pub fn is_client(&self) -> bool {
        matches!(self.role, Role::Client { .. })
    }

    /// True for a peer link without TLS.
    pub fn is_plain_peer(&self) -> bool {
        matches!(self.role, Role::Peer { .. }) && self.tls.is_none()
    }

    /// True while the outgoing TCP connection is being established.
    pub fn is_unconnected(&self) -> bool {
        matches!(self.role, Role::Dialing { .. })
    }

    /// True if the received `bytes` are the connection's very first, and start a TLS handshake.
    pub fn opens_with_tls(&self, bytes: &[u8]) -> bool {
        bytes[0] == tls::HANDSHAKE_RECORD && self.splitter.held().is_empty()
    }

    /// True if output is queued, and none of it has been sent for `STUCK_MAX`.
    pub fn has_stopped_reading(&self, now: Time) -> bool {
        self.unsent_bytes() > 0 && now.since(self.progressed_at) > STUCK_MAX
    }

    /// Shuts down writing, or both directions.
    pub fn shut(&mut self, how: Shutdown) {
        let how = match how {
            Shutdown::Write => libc::SHUT_WR,
            _ => libc::SHUT_RDWR,
        };

        self.is_shut_down = true;
        if let Some(fd) = &self.fd {
            // SAFETY: takes no pointers. The failure on an unconnected socket is harmless.
            unsafe { libc::shutdown(fd.as_raw_fd(), how) };
        }
    }

    /// Splits received bytes into frames, and passes each to `each`.
    pub fn split(
        &mut self,
        now: Time,
        bytes: &[u8],
        each: impl FnMut(CompleteFrame<'_>),
    ) -> IoOutcome {
        let peer = matches!(self.role, Role::Peer { .. });
        let limits = if peer { FrameLimits::PEER } else { FrameLimits::CLIENT };
        match self.splitter.feed(now, bytes, limits, each) {
            Ok(()) => IoOutcome::Bytes,
            Err(error) => IoOutcome::InvalidFrame(error),
        }
    }

    /// The number of queued bytes that have not been sent.
    pub fn unsent_bytes(&self) -> usize {
        self.in_flight.len() - self.sent + self.pending.len()
    }

    /// Moves the contents of `bytes` to the end of the output queue, and leaves `bytes` empty. If
    /// one of the two send buffers is empty, that buffer is swapped with `bytes` to avoid a copy.
    pub fn queue(&mut self, bytes: &mut Vec<u8>) {
        if self.in_flight.is_empty() {
            debug_assert!(!self.sending && self.pending.is_empty());
            std::mem::swap(&mut self.in_flight, bytes);
        } else if self.pending.is_empty() {
            std::mem::swap(&mut self.pending, bytes);
        } else {
            self.pending.extend_from_slice(bytes);
            bytes.clear();
        }
    }

    /// Returns the bytes for the next send. A send to a client is limited to
    /// `CLIENT_SEND_BYTES_MAX`, because `progressed_at` advances only when a send completes. With
    /// one huge send, a client that reads slowly would seem to have stopped reading.
    pub fn outgoing(&self) -> &[u8] {
        let rest = &self.in_flight[self.sent..];
        let peer = matches!(self.role, Role::Peer { .. });
        if peer { rest } else { &rest[..rest.len().min(CLIENT_SEND_BYTES_MAX)] }
    }

    /// Records that `bytes` more were sent. Returns true if output remains. `output_max` is the
    /// thread's limit on output.
    pub fn on_sent(&mut self, bytes: usize, output_max: usize) -> bool {
        assert!(!self.sending, "the send has completed");
        self.sent += bytes;
        assert!(self.sent <= self.in_flight.len(), "no more is sent than there was");
        if self.sent < self.in_flight.len() {
            return true;
        }

        self.in_flight.clear();
        self.sent = 0;

        // Keep the buffer for reuse, unless it has grown too large. A peer's buffer may also be no
        // larger than 1/16 of the thread's limit.
        let kept_max = match self.role {
            Role::Peer { .. } => PEER_KEPT_BYTES_MAX.min(output_max / 16),
            _ => CLIENT_KEPT_BYTES_MAX,
        };
        if self.in_flight.capacity() > kept_max {
            self.in_flight = Vec::new();
        }

        // The output that was queued meanwhile is sent next.
        std::mem::swap(&mut self.in_flight, &mut self.pending);
        !self.in_flight.is_empty()
    }

    /// Frees the connection's slot for reuse, and increments the slot's generation.
    pub fn release(&mut self) {
        assert!(self.role == Role::Closing, "only a closing connection is released");
        assert_eq!(self.pending_ops, 0, "no operation is outstanding");
        let generation = self.generation.wrapping_add(1);
        *self = Conn { generation, ..Conn::free() };
    }
}
