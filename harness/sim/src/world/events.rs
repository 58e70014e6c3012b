//! The events that the scheduler orders, and the inputs that wait in an engine's inbox.

use crate::checkers::outbox::Letter;
use crate::layout::EngineId;
use engine::effects::News;
use engine::ids::{ConnId, GroupId, Incarnation, Index, Position};
use engine::raft::MemberChange;
use engine::time::Time;
use wire::auth::Credential;

/// Something that happens at a moment.
pub(super) enum Event {
    /// A peer's frame arrives.
    Peer { from: u32, to: EngineId, life: u64, frame: Vec<u8> },
    /// A client's frame arrives on its connection.
    Request { to: EngineId, conn: ConnId, life: u64, frame: Vec<u8> },
    /// A node's answers arrive at a client.
    Reply { client: u32, generation: u32, bytes: Vec<u8> },
    /// A write is on the disk.
    Written { seat: EngineId, life: u64, position: Position },
    /// A segment is ready.
    Segment { seat: EngineId, life: u64, slot: u32 },
    /// A snapshot is on the disk.
    Saved { seat: EngineId, life: u64, group: GroupId, index: Index },
    /// What another engine of the node learned arrives.
    News { to: EngineId, life: u64, news: News },
    /// A frame of another engine of the node arrives.
    Across { to: EngineId, life: u64, frame: Vec<u8> },
    /// A node stands still, as if it were not scheduled.
    Pause { node: u32, until: Time },
    /// An engine of a node stands still, and the node's others go on.
    Stall { seat: EngineId, until: Time },
    /// The link between two nodes' engines of a number breaks, and is made anew.
    Relink { engine: u32, nodes: [u32; 2] },
    /// A node loses its power.
    Crash { node: u32 },
    /// A node starts.
    Start { node: u32 },
    /// The network is cut, or whole again. A link that stands keeps what is sent over it, one that is cut loses it.
    Cut { blocked: Vec<(u32, u32)>, stands: bool },
    /// Somebody changes who belongs to some group.
    Move,
    /// A node loses its disk for good.
    Lose { node: u32 },
    /// A node is told to stop, and hands its groups over.
    Resign { node: u32 },
    /// The next sync of a node's journal fails: the node stops, and only what was synced before is sure.
    SyncFails { node: u32 },
    /// A node's disk is full for a while: the node stops whenever it makes a file.
    Full { node: u32, until: Time },
    /// A shard is flooded, or none any more.
    Flood { shard: Option<u32> },
    /// Somebody takes a backup.
    BackUp,
    /// A node's answers arrive there.
    BackedUp { generation: u32, bytes: Vec<u8> },
    /// Somebody asks an engine for what another one keeps.
    Misdirect,
    /// Somebody watches where everything is.
    Subscribe,
    /// A node's pushes arrive there.
    Pushed { generation: u32, bytes: Vec<u8> },
    /// The fuzzer sends something.
    Stray,
    /// Somebody writes mail from group to group.
    Letters,
    /// One of those who work on topics looks what there is to do.
    TopicClient { id: u32 },
    /// The administrator and the tenants take a step.
    Tenants,
    /// The operator asks for splits and changes settings.
    Grow,
    /// A page's file is saved or removed.
    PageWritten { seat: EngineId, life: u64 },
    /// A page's file was read.
    PageRead { seat: EngineId, life: u64, group: GroupId, page: u64 },
}

/// Something in a node's inbox.
pub(super) enum Incoming {
    Opened(ConnId),
    OpenedAs { conn: ConnId, request: u64, credential: Credential },
    Closed(ConnId),
    Request(ConnId, Vec<u8>),
    Peer(u32, Vec<u8>),
    PeerUp(u32),
    PeerDown(u32),
    Synced(Position),
    Segment(u32),
    Saved(GroupId, Index),
    Report,
    News(News),
    Across(Vec<u8>),
    Change(GroupId, MemberChange),
    Make(GroupId, Incarnation),
    Letter(Letter),
    PageSaved(GroupId, u64),
    PageLoaded(GroupId, u64, Option<Vec<u8>>),
    Resign,
}
