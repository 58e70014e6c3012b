//! The events that the scheduler orders, and the inputs that wait in an engine's inbox.

use super::slow_readers::Backpressure;
use crate::checkers::outbox::Outgoing;
use crate::layout::EngineId;
use engine::budget::node::{Footprint, Measurement};
use engine::effects::{EngineUpdate, FileCheck, PieceRead, RoundId, SnapshotRead};
use engine::ids::{ConnId, GroupId, Incarnation, Index, Position};
use engine::raft::MemberChange;
use engine::time::{Duration, Time};
use keyspace::job::Effects;
use wire::auth::Credential;

/// A scheduled event.
pub(super) enum Event {
    /// A peer's frame arrives.
    Peer { from: u32, to: EngineId, incarnation: u64, frame: Vec<u8> },
    /// A client's frame arrives on its connection.
    Request { to: EngineId, conn: ConnId, incarnation: u64, frame: Vec<u8> },
    /// A node's answers arrive at a client.
    Reply { from: EngineId, conn: ConnId, bytes: Vec<u8> },
    /// An engine's WAL write has reached the disk.
    Written { engine_id: EngineId, incarnation: u64, position: Position },
    /// A block of a node's journal is synced.
    JournalWritten { node: u32, incarnation: u64 },
    /// A WAL segment is ready for writing.
    Segment { engine_id: EngineId, incarnation: u64, slot: u32 },
    /// A snapshot is on the disk.
    Saved { engine_id: EngineId, incarnation: u64, group: GroupId, index: Index },
    /// An update from another engine of the node arrives.
    Update { to: EngineId, incarnation: u64, update: EngineUpdate },
    /// A frame arrives from another engine of the same node.
    Across { to: EngineId, incarnation: u64, frame: Vec<u8> },
    /// A node is paused, as if it were not scheduled.
    Pause { node: u32, until: Time },
    /// One engine is paused, while the node's other engines keep running.
    Stall { engine_id: EngineId, until: Time },
    /// An engine's link to a peer breaks and reconnects.
    Relink { engine: u32, nodes: [u32; 2] },
    /// The clients stop reading their replies.
    SlowReaders { kind: Backpressure, lasts: Duration },
    /// An engine learns that its output has room again.
    ReadersResume { to: EngineId, incarnation: u64, input: Box<Incoming> },
    /// A message from a Lua thread arrives.
    Script { to: EngineId, incarnation: u64, input: Box<Incoming> },
    /// A node loses its power.
    Crash { node: u32 },
    /// A node starts.
    Start { node: u32 },
    /// The set of blocked links changes. Frames on a blocked link are buffered if `buffers` is set,
    /// and are otherwise lost.
    Cut { blocked: Vec<(u32, u32)>, buffers: bool },
    /// The operator or the adversary changes the membership.
    ChangeMembers,
    /// A node permanently loses its disk.
    LoseDisk { node: u32 },
    /// A node is told to stop, and transfers its leaderships.
    Resign { node: u32 },
    /// The next sync of a node's WAL fails. The node stops, and only earlier writes are certainly
    /// durable.
    SyncFails { node: u32 },
    /// A node's disk is full for a while: the node stops whenever it tries to create a file.
    Full { node: u32, until: Time },
    /// A node is half broken for a while.
    Sicken { node: u32, symptom: super::sickness::Symptom, until: Time },
    /// The operator cordons nodes and pins leaders.
    Steer,
    /// The simulator starts to overload `shard` with writes. If `shard` is `None`, it stops doing
    /// so.
    Flood { shard: Option<u32> },
    /// The backup actor takes a step.
    BackUp,
    /// A node's replies arrive at the backup actor.
    BackedUp { generation: u32, bytes: Vec<u8> },
    /// A request is sent to the wrong engine of a node.
    Misdirect,
    /// The topology subscriber takes a step.
    Subscribe,
    /// A node's notifications arrive at the topology subscriber.
    Pushed { generation: u32, bytes: Vec<u8> },
    /// The fuzzer sends something.
    Fuzz,
    /// The simulator makes a leader send cross-shard messages.
    ShardMessages,
    /// The nodes measure their memory and disks.
    PollHosts,
    /// A snapshot's file was read.
    SnapshotRead { engine_id: EngineId, incarnation: u64, read: SnapshotRead },
    /// A file was verified.
    Checked { engine_id: EngineId, incarnation: u64, file: Box<FileCheck> },
    /// The operator asks for splits and changes settings.
    Grow,
    /// A page's file is saved or removed.
    PageWritten { engine_id: EngineId, incarnation: u64 },
    /// A page's file was read.
    PageRead { engine_id: EngineId, incarnation: u64, group: GroupId, page: u64 },
}

/// An input in an engine's inbox.
pub(super) enum Incoming {
    Opened(ConnId),
    OpenedAs { conn: ConnId, request: u64, credential: Credential },
    Closed(ConnId),
    Filled(ConnId),
    Drained(ConnId),
    Crowded,
    Eased,
    Request(ConnId, Vec<u8>),
    Peer(u32, Vec<u8>),
    PeerUp(u32),
    PeerDown(u32),
    Synced(Position),
    Segment(u32),
    Saved(GroupId, Index),
    Report,
    Update(EngineUpdate),
    Across(Vec<u8>),
    Change(GroupId, MemberChange),
    CreateReplica(GroupId, Incarnation),
    ShardMessage(Outgoing),
    PageSaved(GroupId, u64),
    PageLoaded(GroupId, u64, Option<Vec<u8>>),
    Resign,
    Measured(Box<(Measurement, Footprint)>),
    Footprint(Box<Footprint>),
    SnapshotRead(GroupId, Vec<u8>),
    Checked(Box<FileCheck>, bool),
    PieceRead(Box<PieceRead>, Option<Vec<u8>>),
    ScriptAsks(RoundId, Box<[u8]>),
    ScriptsEnded(RoundId, Vec<Effects>),
}
