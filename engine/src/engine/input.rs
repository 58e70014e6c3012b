//! The inputs of an engine: events of clients, peers, the disk and the clock.

use crate::effects::EngineUpdate;
use crate::ids::{ConnId, GroupId, Index, NodeId, Position, SessionId};
use crate::outage::BootId;
use crate::time::Time;
use wire::Header;
use wire::auth::Credential;

/// An event for [`Engine::on`](super::Engine::on).
#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    /// A client without a credential said hello and wants this engine.
    Opened {
        /// Its connection.
        conn: ConnId,
        /// The request id of its hello, for the welcome.
        request: u64,
        /// The version of the protocol that both speak.
        version: u8,
    },
    /// A client with a credential said hello. If the credential is invalid, the hello is answered with an error, and
    /// the connection is listed in `Effects::closes`.
    OpenedAs {
        /// Its connection.
        conn: ConnId,
        /// The request id of its hello.
        request: u64,
        /// The version of the protocol that both speak.
        version: u8,
        /// The client's credential, which the node has verified.
        credential: &'a Credential,
        /// The session that its hello names; all zero = none.
        session: SessionId,
    },
    /// The identity of an open connection's client, for the lists of clients in the status.
    Named {
        /// Its connection.
        conn: ConnId,
        /// The name in its hello.
        name: &'a str,
        /// Its IP address; empty = unknown.
        host: &'a str,
    },
    /// A client's connection is gone. Nothing more may be sent to it.
    Closed {
        /// The connection.
        conn: ConnId,
    },
    /// A client's output buffer is full, so large replies to it are deferred until [`Input::Drained`].
    Filled {
        /// Its connection.
        conn: ConnId,
    },
    /// The client has read half of its output buffer.
    Drained {
        /// Its connection.
        conn: ConnId,
    },
    /// The clients' output buffers together are full, so all large replies are deferred until [`Input::Eased`].
    Crowded,
    /// Those buffers have room again.
    Eased,
    /// A client's frame, checked by [`wire::split`].
    Frame {
        /// The connection.
        conn: ConnId,
        /// The frame's header.
        header: Header,
        /// The frame's body.
        body: &'a [u8],
    },
    /// A client's frame that took more than one loop iteration to arrive.
    SlowFrame {
        /// The connection.
        conn: ConnId,
        /// When its first byte was seen: its deadline counts from then.
        since: Time,
        /// The frame's header.
        header: Header,
        /// The frame's body.
        body: &'a [u8],
    },
    /// The node's status, which `Effects::report` asked for.
    Report {
        /// The document of `GET /status`.
        json: &'a [u8],
    },
    /// The link to a peer is established.
    PeerUp {
        /// The node.
        peer: NodeId,
    },
    /// The link is gone. What was sent may or may not have arrived.
    PeerDown {
        /// The node.
        peer: NodeId,
    },
    /// A peer's frame, checked by [`wire::split`].
    Peer {
        /// The node.
        peer: NodeId,
        /// The frame's header.
        header: Header,
        /// The frame's body.
        body: &'a [u8],
    },
    /// The write that was asked for is on the disk.
    Synced {
        /// Its position.
        position: Position,
    },
    /// A segment is on the disk, all zeros, and may be written.
    SegmentReady {
        /// Its slot.
        slot: u32,
    },
    /// A snapshot is on the disk.
    SnapshotSaved {
        /// The group.
        group: GroupId,
        /// The last log index that it includes.
        index: Index,
    },
    /// A page's file is on the disk.
    PageSaved {
        /// The group.
        group: GroupId,
        /// The page.
        page: u64,
    },
    /// A page's file was read.
    PageLoaded {
        /// The group.
        group: GroupId,
        /// The page.
        page: u64,
        /// Its bytes; none: it could not be read.
        file: Option<&'a [u8]>,
    },
    /// The engine has just been opened. It follows the first [`Input::Calendar`], and precedes all else.
    Started {
        /// This boot of the host, if that is known.
        boot: Option<BootId>,
        /// The last `Effects::stamp` that was saved; empty if there is none.
        stamp: &'a [u8],
    },
    /// A wall clock reading. It is used for schedules, for the expiry of credentials, and to measure an outage across a
    /// reboot.
    Calendar {
        /// Milliseconds since 1970.
        unix_ms: u64,
    },
    /// Another engine of this node learned who leads a group.
    LeaderHint {
        /// The group.
        group: GroupId,
        /// Its leader, if known.
        leader: Option<NodeId>,
    },
    /// The member list from another engine of this node (its `Effects::nodes`).
    Nodes {
        /// A snapshot of the meta group's state.
        nodes: &'a [u8],
    },
    /// A cross-shard frame from another engine of this node (its `Effects::across`), for a group of this engine.
    Across {
        /// The frame's header.
        header: Header,
        /// The frame's body.
        body: &'a [u8],
    },
    /// The node is about to stop. The engine transfers each of its leaderships that another node can take.
    Resign,
    /// Time has passed. Send this no later than [`Engine::wake_at`](super::Engine::wake_at).
    Tick,
}

impl<'a> Input<'a> {
    /// The input for an update from another engine of this node.
    pub fn of(update: &'a EngineUpdate) -> Input<'a> {
        match update {
            EngineUpdate::Leader { group, leader } => {
                Input::LeaderHint { group: *group, leader: *leader }
            }
            EngineUpdate::Nodes(nodes) => Input::Nodes { nodes },
        }
    }
}
