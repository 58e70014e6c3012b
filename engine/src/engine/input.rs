//! The inputs of an engine: events of clients, peers, the disk and the clock.

use crate::budget::node::{Footprint, Measurement};
use crate::effects::EngineUpdate;
use crate::effects::{RoundId, ScriptEvent};
use crate::ids::{ConnId, GroupId, Index, NodeId, Position, SessionId};
use crate::outage::BootId;
use crate::shard::step::QueueBudget;
use crate::time::Time;
use wire::Header;
use wire::auth::Credential;

/// The parts of an [`EngineConfig`](super::EngineConfig) that follow the node's memory and volume
/// while it runs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Budgets {
    /// The memory in the node's profile, in bytes.
    pub memory_bytes: u64,
    /// The volume's size in the node's profile, in bytes; 0 = unknown.
    pub disk_bytes: u64,
    /// The budget for the queues of the whole node.
    pub queues: QueueBudget,
    /// The memory for the logs of one engine, in bytes.
    pub log_bytes: u64,
    /// The usual limit on a WAL's segments. A WAL that has a higher one keeps it.
    pub segments_max: u32,
    /// The number to which a large state may raise that limit.
    pub segments_ceiling: Option<u32>,
}

/// An event for [`Engine::on`](super::Engine::on).
#[derive(Clone, Copy, Debug)]
pub enum Input<'a> {
    /// A client without a credential has connected to this engine and sent its hello.
    Opened {
        /// The client's connection.
        conn: ConnId,
        /// The request id of the client's hello, which the welcome echoes.
        request: u64,
        /// The negotiated protocol version.
        version: u8,
    },
    /// A client with a credential said hello. If the credential is invalid, the hello is answered
    /// with an error, and the connection is listed in `Effects::closes`.
    OpenedAs {
        /// The client's connection.
        conn: ConnId,
        /// The request id of the client's hello.
        request: u64,
        /// The negotiated protocol version.
        version: u8,
        /// The client's credential, which the node has verified.
        credential: &'a Credential,
        /// The session named in the client's hello, or all zeros if there is none.
        session: SessionId,
    },
    /// Reports the identity of a connection's client, so that the node's status can list that
    /// client.
    Named {
        /// The client's connection.
        conn: ConnId,
        /// The name in the client's hello.
        name: &'a str,
        /// The client's IP address, or empty if it is unknown.
        host: &'a str,
    },
    /// A client's connection is gone. Nothing more may be sent to it.
    Closed {
        /// The connection.
        conn: ConnId,
    },
    /// A client's output buffer is full, so large replies to it are deferred until
    /// [`Input::Drained`].
    Filled {
        /// The client's connection.
        conn: ConnId,
    },
    /// The client has read half of its output buffer.
    Drained {
        /// The client's connection.
        conn: ConnId,
    },
    /// The total size of all clients' output buffers has reached its limit, so all large replies
    /// are deferred until [`Input::Eased`].
    Crowded,
    /// The total size of the clients' output buffers is below its limit again.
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
        /// The time at which the frame's first byte arrived. The request's deadline counts from
        /// then.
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
    /// The link to a peer is lost. Frames sent on it may or may not have arrived.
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
    /// The WAL write that `Effects::write` requested is durable.
    Synced {
        /// The WAL position of the write.
        position: Position,
    },
    /// A zero-filled WAL segment is on disk, and is ready for writes.
    SegmentReady {
        /// The segment's slot.
        slot: u32,
    },
    /// A snapshot is on the disk.
    SnapshotSaved {
        /// The group.
        group: GroupId,
        /// The last log index that the snapshot includes.
        index: Index,
    },
    /// The next piece of a snapshot that `Effects::reads` asked for.
    SnapshotRead {
        /// The group.
        group: GroupId,
        /// The bytes. An empty piece follows the last.
        piece: &'a [u8],
    },
    /// A piece of a snapshot file has been read for a follower.
    PieceRead {
        /// The request.
        read: &'a crate::effects::PieceRead,
        /// The bytes, or `None` if the file is gone or unreadable.
        bytes: Option<&'a [u8]>,
    },
    /// A page of message bodies has been saved to its file.
    PageSaved {
        /// The group.
        group: GroupId,
        /// The page's number.
        page: u64,
    },
    /// A page of message bodies was read from its file.
    PageLoaded {
        /// The group.
        group: GroupId,
        /// The page's number.
        page: u64,
        /// The file's contents, or `None` if it could not be read.
        file: Option<&'a [u8]>,
    },
    /// The result of a `FileJob::Check`.
    Checked {
        /// The file.
        file: &'a crate::effects::FileCheck,
        /// False if the file is missing, unreadable or corrupt.
        is_intact: bool,
    },
    /// A conflict that `FileJob::SaveConflict` stored in an earlier run. It precedes all input from
    /// peers.
    Conflict {
        /// The replica's group.
        group: GroupId,
        /// The leader that lacks committed entries of the replica.
        leader: NodeId,
    },
    /// The engine has just been opened. This input follows the first [`Input::Calendar`], and
    /// precedes all other inputs.
    Started {
        /// The id of the host's current boot, if it is known.
        boot: Option<BootId>,
        /// The clock readings last saved from `Effects::stamp`, from which the engine measures its
        /// downtime. Empty if none were saved.
        stamp: &'a [u8],
    },
    /// The node's memory and disk were measured.
    Measured {
        /// The host's measurement.
        host: &'a Measurement,
        /// The sum of [`Engine::footprint`](super::Engine::footprint) over the node's engines.
        used: &'a Footprint,
    },
    /// The node's memory limit or its volume has changed, and with it the budgets that follow.
    Resized(&'a Budgets),
    /// The answer to `Effects::wants_footprint`.
    Footprint {
        /// The sum of [`Engine::footprint`](super::Engine::footprint) over the node's engines.
        used: &'a Footprint,
    },
    /// A wall clock reading, about once a second. It is used for schedules, for the expiry of
    /// credentials, and to measure an outage across a reboot. It also paces scrubbing.
    Calendar {
        /// Milliseconds since 1970.
        unix_ms: u64,
    },
    /// Another engine of this node learned who leads a group.
    LeaderHint {
        /// The group.
        group: GroupId,
        /// The group's leader, if known.
        leader: Option<NodeId>,
    },
    /// The cluster's member list, which another engine of this node emitted in `Effects::nodes`.
    Nodes {
        /// A snapshot of the meta group's state.
        nodes: &'a [u8],
    },
    /// A cross-shard frame for one of this engine's groups. Another engine of this node emitted it
    /// in `Effects::across`.
    Across {
        /// The frame's header.
        header: Header,
        /// The frame's body.
        body: &'a [u8],
    },
    /// The node is about to stop. For each group that the engine leads, it transfers leadership if
    /// another node can take over.
    Resign,
    /// The engine's files were deleted, so nothing that it writes is durable. It stops accepting
    /// clients' entries, and hands over its leaderships. It still votes, which is safe because this
    /// replica never starts again.
    FilesLost,
    /// Time has passed. Send this no later than [`Engine::wake_at`](super::Engine::wake_at).
    Tick,
    /// A message from the thread that runs a round of scripts.
    Script(RoundId, ScriptEvent<'a>),
}

impl<'a> Input<'a> {
    /// Converts an update from another engine of this node into an input.
    pub fn of(update: &'a EngineUpdate) -> Input<'a> {
        match update {
            EngineUpdate::Leader { group, leader } => {
                Input::LeaderHint { group: *group, leader: *leader }
            }
            EngineUpdate::Nodes(nodes) => Input::Nodes { nodes },
        }
    }
}
