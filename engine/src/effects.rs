//! The I/O that the engine requests from its caller, as data.
//!
//! The engine fills an [`Effects`]. Once per event loop iteration, the caller carries it out in
//! field order and passes the emptied value back. The engine itself holds back anything that must
//! wait for a sync, so everything here may be sent immediately.

use crate::audit;
use crate::ids::{ConnId, GroupId, Index, NodeId, Term};
use crate::level::Level;
use crate::raft::{self, ChangeError, MemberChange};
use crate::time::Duration;
use crate::timing::Timing;
use crate::wal::{SyncedSegment, Write};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;
use keyspace::job::{self, Job};

/// The actions for the engine's caller to carry out.
///
/// Start `write` first, so that the disk works while the other actions are carried out. Then handle
/// `peers`, `clients` and `closes`, in that order. The remaining fields may follow in any order.
#[derive(Default)]
pub struct Effects {
    /// A WAL write. Write and sync [`Engine::in_flight`](crate::engine::Engine::in_flight), store
    /// the high-water mark if the write has one, then report `Input::Synced`. The engine requests
    /// no other write until then.
    pub write: Option<Write>,
    /// The bytes to send to each peer, by node id.
    pub peers: PeerOutbox,
    /// The bytes to send to each client, by connection index.
    pub clients: Outbox,
    /// Client connections to close. For each, send its queued output, close it gracefully, then
    /// report `Input::Closed`. The engine ignores further frames from these connections.
    pub closes: Vec<ConnId>,
    /// Events for the audit log.
    pub audit: Vec<audit::Event>,
    /// The slots of free WAL segments whose files are to be removed, before any of `segments` is
    /// created.
    pub surplus_segments: Vec<u32>,
    /// The slots of WAL segments to create or recreate. Zero-fill and sync each file, then report
    /// `Input::SegmentReady`.
    pub segments: Vec<u32>,
    /// Snapshot parts to write to disk, in order. Report `Input::SnapshotSaved` once a whole
    /// snapshot is written and synced.
    pub saves: Vec<SnapshotPart>,
    /// Obsolete snapshots to delete. One that was abandoned lacks its last part.
    pub drops: Vec<(GroupId, Index)>,
    /// The reads of snapshot files. They must be performed in order with `saves` and `drops`.
    pub reads: Vec<SnapshotRead>,
    /// The rare operations on other files.
    pub files: Vec<FileJob>,
    /// Operations on the page files that store message bodies. Writes and removals must be done in
    /// order.
    pub pages: Vec<PageJob>,
    /// The cluster's new node list. Pass it to this node's other engines ([`EngineUpdate::Nodes`]),
    /// store it in the manifest, and use those nodes as peers from now on.
    pub nodes: Option<Vec<u8>>,
    /// The engine's latest clock readings, from which it measures its downtime after a restart.
    /// Save them in place of the previous ones, and pass them to the restarted engine in
    /// `Input::Started`. The engine can also restart without them.
    pub stamp: Option<Vec<u8>>,
    /// Set if the cluster is at a feature level that this node does not support. The node must then
    /// stop.
    pub outdated: Option<Outdated>,
    /// Frames for this node's other engines, by engine number. Deliver each as `Input::Across`.
    /// Losing one is tolerated.
    pub across: Vec<(u32, Vec<u8>)>,
    /// Events to report to operators. Some also go to this node's other engines
    /// ([`EngineUpdate::of`]).
    pub notes: Vec<Note>,
    /// The latency breakdowns of answered requests that were traced or slow.
    pub timings: Vec<Timing>,
    /// Clients have requested the node's status. Collect it, then pass it in `Input::Report`. At
    /// most one request is outstanding.
    pub report: Option<ReportWanted>,
    /// The state may have grown much since the last measurement. Clear this, and pass the node's
    /// footprint in `Input::Footprint`.
    pub wants_footprint: bool,
    /// Orders for the threads that run scripts. Report their messages in `Input::Script`.
    pub scripts: Vec<ScriptOrder>,
}

/// The identity of a round of scripts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RoundId {
    /// The group whose leader has begun the round.
    pub group: GroupId,
    /// The round's number in that group.
    pub number: u64,
}

/// An order for the thread that runs a round of scripts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ScriptOrder {
    /// Run the round.
    Run(RoundId, Box<Job>),
    /// Continue it with the key that it has asked for.
    Supply(RoundId, job::Copy),
    /// Its result is no longer wanted, and it gets no further key.
    Cancel(RoundId),
}

/// A message from the thread that runs a round of scripts.
#[derive(Clone, Copy, Debug)]
pub enum ScriptEvent<'a> {
    /// The round waits for this key.
    Asks(&'a [u8]),
    /// The round has ended, with effects for each of its requests.
    Ended(&'a [job::Effects]),
}

/// The error for a cluster feature level that this node does not support.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("E206 the cluster's feature level is {}, but this node supports only levels up to {known}. Start the newer version, without --level-max", LevelDisplay(*.level))]
pub struct Outdated {
    /// The cluster's feature level, or `None` if it cannot be decoded.
    pub level: Option<Level>,
    /// The highest feature level that the node supports.
    pub known: Level,
}

struct LevelDisplay(Option<Level>);

impl fmt::Display for LevelDisplay {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(level) => level.fmt(f),
            None => f.write_str("of a newer version"),
        }
    }
}

/// A request for the node's status, as returned by `GET /status`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ReportWanted;

/// A read of a snapshot file.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SnapshotRead {
    /// Verify the snapshot, and then pass it to `Input::SnapshotRead`. If it is unreadable, the
    /// node must stop.
    Whole(GroupId, Index),
    /// Pass one piece to `Input::PieceRead`.
    Piece(PieceRead),
}

/// A piece of a snapshot file that is read for a follower or a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct PieceRead {
    /// The snapshot's group.
    pub group: GroupId,
    /// The follower, or `None` for a backup.
    pub to: Option<NodeId>,
    /// The snapshot's index, and the range to read.
    pub piece: crate::raft::SnapshotPiece,
}

/// A part of a snapshot to write to disk. A group's parts arrive in order, and a part with offset 0
/// begins a new snapshot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SnapshotPart {
    /// The Raft group whose snapshot this part belongs to.
    pub group: GroupId,
    /// The last index included in the snapshot.
    pub index: Index,
    /// The term of the last entry included in the snapshot.
    pub term: Term,
    /// The part's offset in the serialized state, in bytes.
    pub offset: u64,
    /// This part's bytes of the serialized state.
    pub bytes: Vec<u8>,
    /// True for the snapshot's last part.
    pub last: bool,
    /// True if clients' writes are slowed until snapshots have freed the WAL.
    pub is_urgent: bool,
}

/// An operation that concerns damage.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileJob {
    /// Verify what the disk has of a file, slowly. Then report `Input::Checked`.
    Check(FileCheck),
    /// Keep the snapshot of a removed replica under another name, for an operator.
    SetAside {
        /// The snapshot's group.
        group: GroupId,
        /// The last index included in the snapshot.
        index: Index,
    },
    /// Store which leader lacks committed entries of a replica. Pass it in `Input::Conflict` after
    /// each start.
    SaveConflict {
        /// The replica's group.
        group: GroupId,
        /// The leader, or `None` to remove the record.
        leader: Option<NodeId>,
    },
}

/// A file to verify.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FileCheck {
    /// Both copies of the WAL's high-water mark. A missing copy is no damage.
    HighWaterMark,
    /// A segment of the WAL.
    Segment(SyncedSegment),
    /// A snapshot.
    Snapshot {
        /// The snapshot's group.
        group: GroupId,
        /// The last index included in the snapshot.
        index: Index,
    },
}

/// An operation on a page file, which stores message bodies.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum PageJob {
    /// Create or replace the file atomically. Report `Input::PageSaved` once it is durable.
    Save {
        /// The Raft group that owns the page.
        group: GroupId,
        /// The page's number.
        page: u64,
        /// The file's contents.
        file: Vec<u8>,
    },
    /// Read a page's file, then report `Input::PageLoaded`.
    Load {
        /// The Raft group that owns the page.
        group: GroupId,
        /// The page's number.
        page: u64,
    },
    /// Rename a page file that is damaged, or whose replica has diverged, so that an operator can
    /// inspect it.
    SetAside {
        /// The Raft group that owns the page.
        group: GroupId,
        /// The page.
        page: u64,
    },
    /// Delete a page's file.
    Remove {
        /// The Raft group that owns the page.
        group: GroupId,
        /// The page.
        page: u64,
    },
}

/// An event to report to operators.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Note {
    /// The node's shortage of memory or disk space has changed.
    Shortage {
        /// The kinds of state that must not grow now.
        shortage: crate::budget::node::Shortage,
        /// The disk space to free, in bytes.
        disk_lacking: u64,
    },
    /// The copy of a shard that splits waits for free memory.
    SplitWaits {
        /// The shard's group.
        group: GroupId,
        /// The missing memory, in bytes.
        lacking: u64,
    },
    /// This node's view of a group's leader changed.
    Leader {
        /// The Raft group whose leader changed.
        group: GroupId,
        /// The term to which `leader` applies.
        term: Term,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// This node starts an election to become the group's leader.
    Campaign {
        /// The Raft group in which the election is held.
        group: GroupId,
        /// The term for which this node campaigns.
        term: Term,
    },
    /// A peer's clock rate differs too much from this node's, so lease reads are disabled for a
    /// while.
    ClockDrift {
        /// The peer whose clock rate differs.
        node: NodeId,
        /// The rate by which the peer's clock is faster, in parts per million.
        ppm: i64,
    },
    /// The engine has become sick, has another ailment, or has recovered.
    Health {
        /// The reason why it is sick, if it is.
        ailment: Option<crate::health::Ailment>,
    },
    /// The node's wall clock differs from the majority's.
    ClockSkew {
        /// The milliseconds by which it is ahead.
        ahead_ms: i64,
    },
    /// The round-trip time to a peer is so long that followers' election timeouts may expire.
    SlowLink {
        /// The peer at the other end of the slow link.
        node: NodeId,
        /// The round-trip time.
        round_trip: Duration,
        /// The minimum election timeout.
        timeout_min: Duration,
    },
    /// A local snapshot was completed.
    SnapshotMade {
        /// The group.
        group: GroupId,
        /// The last index included in the snapshot.
        index: Index,
        /// The snapshot's size, in bytes.
        bytes: u64,
    },
    /// A snapshot from the leader replaced this group's state.
    SnapshotInstalled {
        /// The group.
        group: GroupId,
        /// The last index included in the snapshot.
        index: Index,
        /// The snapshot's size, in bytes.
        bytes: u64,
    },
    /// A state check found that a replica's state hash differs from the majority's, or that no hash
    /// has a majority.
    StateDiffers {
        /// The Raft group whose replicas differ.
        group: GroupId,
        /// The node that hosts the differing replica.
        node: NodeId,
        /// The log index at which the state hashes were compared.
        index: Index,
    },
    /// A follower lacks entries that it acknowledged.
    FollowerReverted {
        /// The Raft group.
        group: GroupId,
        /// The follower.
        node: NodeId,
        /// The last index that it acknowledged.
        acknowledged: Index,
        /// The last index at which its log can match.
        kept: Index,
        /// True if its replica is replaced, and false if it only gets the entries again.
        is_replaced: bool,
    },
    /// A replica has committed entries that a leader lacks, or that conflict has ended.
    Conflict {
        /// The Raft group.
        group: GroupId,
        /// The leader, or `None` once the conflict has ended.
        leader: Option<NodeId>,
    },
    /// A node claims to lead a group that has another leader.
    SecondLeader {
        /// The Raft group.
        group: GroupId,
        /// The node, which is ignored.
        node: NodeId,
        /// The local replica's term.
        term: Term,
    },
    /// Scrubbing has found a damaged file, which is now replaced from memory.
    FileDamaged {
        /// The file.
        file: FileCheck,
    },
    /// A follower is so far behind that the leader sends it a snapshot.
    SnapshotSent {
        /// The Raft group whose snapshot is sent.
        group: GroupId,
        /// The follower.
        to: NodeId,
    },
    /// A snapshot was made for a backup, and can be read.
    BackupMade {
        /// The group.
        group: GroupId,
        /// The last index included in the snapshot.
        index: Index,
        /// The snapshot's size, in bytes.
        bytes: u64,
    },
    /// The group was down, and its leader counts the downtime towards TTLs and delays.
    Outage {
        /// The Raft group that was down.
        group: GroupId,
        /// The downtime that is counted.
        lasted: Duration,
    },
    /// Sessions expired in this loop iteration.
    SessionsExpired {
        /// The Raft group in which the sessions expired.
        group: GroupId,
        /// The number of sessions that expired.
        sessions: u64,
    },
    /// The leader has broken at least one deadlock in this loop iteration.
    Deadlocks {
        /// The Raft group in which a wait was refused.
        group: GroupId,
    },
    /// The result of a requested membership change.
    ChangeAnswered {
        /// The Raft group for which the change was requested.
        group: GroupId,
        /// The requested change.
        change: MemberChange,
        /// The change's log index, or why it was refused. [`Note::Members`] follows once the change
        /// is committed.
        answer: Result<Index, ChangeError>,
    },
    /// This replica has applied a change of its group's members, or has installed a snapshot that
    /// contains one.
    Members {
        /// The Raft group whose members changed.
        group: GroupId,
        /// The membership change is at or before this log index.
        index: Index,
    },
    /// A leader asked this node to create a replica of the group. The replica was created, or
    /// already existed.
    ReplicaMade {
        /// The Raft group of the replica.
        group: GroupId,
    },
    /// The group's local replica and all its data were removed.
    ReplicaRemoved {
        /// The Raft group whose replica was removed.
        group: GroupId,
    },
    /// A page file is missing or damaged, and is being requested from other replicas.
    PageDamaged {
        /// The Raft group that owns the page.
        group: GroupId,
        /// The number of the missing or damaged page.
        page: u64,
    },
    /// No replica can read a page, so the leader has proposed to remove the messages whose bodies
    /// it stored.
    MessagesLost {
        /// The group.
        group: GroupId,
        /// The page.
        page: u64,
        /// A summary of the lost messages.
        messages: alloc::boxed::Box<crate::machine::LostMessages>,
    },
    /// A group's queues have nearly used up their memory budget, so the largest queues refuse new
    /// messages.
    QueuesFull {
        /// The Raft group that stores the queues.
        group: GroupId,
        /// The memory used by the queues' rows, in bytes.
        bytes: u64,
    },
    /// A group's queues have nearly used up their disk budget.
    QueuesFillDisk {
        /// The Raft group that stores the queues.
        group: GroupId,
        /// The size of the message bodies, in bytes.
        bytes: u64,
    },
    /// Queue partitions have stopped delivering, because their circuit breaker tripped or their
    /// dead-letter queue is full.
    QueuesHalted {
        /// The Raft group that stores the partitions.
        group: GroupId,
        /// The number of partitions that have stopped delivering.
        partitions: u64,
    },
    /// The WAL has no free segment: nothing more is acknowledged until one is freed.
    WalFull {
        /// The number of segments in use.
        segments: u32,
    },
}

impl Note {
    /// Converts a Raft event of `group` into a note.
    pub fn of_raft(group: GroupId, event: raft::Event) -> Note {
        match event {
            raft::Event::Leader { term, leader } => Note::Leader { group, term, leader },
            raft::Event::Campaign { term } => Note::Campaign { group, term },
            raft::Event::SnapshotSent { to } => Note::SnapshotSent { group, to },
            raft::Event::Reverted { node, acknowledged, kept, is_replaced } => {
                Note::FollowerReverted { group, node, acknowledged, kept, is_replaced }
            }
            raft::Event::Conflict { leader } => Note::Conflict { group, leader },
            raft::Event::SecondLeader { node, term } => Note::SecondLeader { group, node, term },
        }
    }
}

/// An update from one engine for the other engines of its node. Each of those engines receives
/// every update, in order, through `Input::of`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum EngineUpdate {
    /// A group's leader changed.
    Leader {
        /// The Raft group whose leader changed.
        group: GroupId,
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The cluster's node list, as a snapshot of the meta group's state.
    Nodes(Arc<[u8]>),
}

impl EngineUpdate {
    /// Returns the update to send to this node's other engines because of `note`, if one is needed.
    pub fn of(note: &Note) -> Option<EngineUpdate> {
        match *note {
            Note::Leader { group, leader, .. } => Some(EngineUpdate::Leader { group, leader }),
            _ => None,
        }
    }
}

/// Output buffers for peers. Node ids can be arbitrarily large, so they are mapped to dense buffer
/// indexes.
#[derive(Default)]
pub struct PeerOutbox {
    /// The sorted ids of all peers that have a buffer.
    peers: Vec<u32>,
    outbox: Outbox,
    /// The buffer index in `outbox` for each element of `peers`.
    places: Vec<u32>,
    /// The node id for each buffer index.
    node_ids: Vec<u32>,
}

impl PeerOutbox {
    /// Returns the output buffer for `node`, so that the caller can append frames.
    pub fn to(&mut self, node: u32) -> &mut Vec<u8> {
        let at = match self.peers.binary_search(&node) {
            Ok(at) => at,
            Err(at) => {
                let place = u32::try_from(self.node_ids.len()).expect("nodes are few");
                self.node_ids.push(node);
                self.peers.insert(at, node);
                self.places.insert(at, place);
                at
            }
        };

        self.outbox.to(self.places[at])
    }

    /// Copies the last `bytes` bytes of node `from`'s buffer to the end of node `to`'s buffer.
    pub fn repeat(&mut self, from: u32, to: u32, bytes: usize) {
        assert!(from != to, "a frame is copied to another peer");

        // The target may have no buffer yet, and must be listed as having output.
        self.to(to);

        let places = [from, to].map(|node| {
            self.places[self.peers.binary_search(&node).expect("it has a buffer")] as usize
        });
        let [source, target] = self.outbox.buffers.get_disjoint_mut(places).expect("they differ");
        target.extend_from_slice(&source[source.len() - bytes..]);
    }

    /// Passes each non-empty buffer to `each` with its node id, like [`Outbox::drain`].
    pub fn drain(&mut self, mut each: impl FnMut(u32, &mut Vec<u8>)) {
        let node_ids = &self.node_ids;
        self.outbox.drain(|place, bytes| each(node_ids[place as usize], bytes));
    }
}

/// Output buffers by destination. Each buffer is drained as a whole and reused, so the steady state
/// allocates nothing.
#[derive(Default)]
pub struct Outbox {
    buffers: Vec<Vec<u8>>,
    /// The destinations with pending bytes, without duplicates.
    dirty: Vec<u32>,
}

impl Outbox {
    /// Returns the output buffer for destination `to`, so that the caller can append frames.
    #[inline]
    pub fn to(&mut self, to: u32) -> &mut Vec<u8> {
        let at = to as usize;
        if at >= self.buffers.len() {
            self.buffers.resize_with(at + 1, Vec::new);
        }

        let buffer = &mut self.buffers[at];
        // Add `to` to `dirty` if its buffer is still empty. Every caller appends at least one byte
        // to the returned buffer, so a later call finds it non-empty and does not add `to` again.
        if buffer.is_empty() {
            self.dirty.push(to);
        }
        buffer
    }

    /// The number of bytes pending for `to`.
    pub fn waiting(&self, to: u32) -> usize {
        self.buffers.get(to as usize).map_or(0, Vec::len)
    }

    /// Whether all buffers are empty.
    pub fn is_empty(&self) -> bool {
        self.dirty.is_empty()
    }

    /// Passes each non-empty buffer to `each`, which may drain it or swap it for an empty one. Any
    /// remaining bytes are discarded.
    pub fn drain(&mut self, mut each: impl FnMut(u32, &mut Vec<u8>)) {
        for to in self.dirty.drain(..) {
            let buffer = &mut self.buffers[to as usize];
            if !buffer.is_empty() {
                each(to, buffer);
                buffer.clear();
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buffer_count_does_not_depend_on_node_ids() {
        let mut outbox = PeerOutbox::default();
        for node in [3, u32::MAX, 1, 100_000_000] {
            outbox.to(node).push(1);
            outbox.to(node).push(2);
        }
        outbox.to(1).push(3);
        let mut seen = Vec::new();
        outbox.drain(|node, bytes| seen.push((node, bytes.len())));
        assert_eq!(seen, [(3, 2), (u32::MAX, 2), (1, 3), (100_000_000, 2)]);
        assert!(outbox.outbox.is_empty());
        assert_eq!(outbox.outbox.buffers.len(), 4, "there are as many buffers as peers");
    }

    #[test]
    fn a_repeated_frame_follows_what_waited_for_its_peer() {
        let mut outbox = PeerOutbox::default();
        outbox.to(7).extend([1, 2, 3]);
        outbox.to(9).push(4);
        outbox.repeat(7, 9, 2);
        outbox.repeat(9, 2, 2);
        let mut seen = Vec::new();
        outbox.drain(|node, bytes| seen.push((node, bytes.clone())));
        assert_eq!(seen, [(7, [1, 2, 3].to_vec()), (9, [4, 2, 3].to_vec()), (2, [2, 3].to_vec())]);
    }

    #[test]
    fn an_outbox_hands_each_destination_over_once() {
        let mut outbox = Outbox::default();
        outbox.to(3).push(1);
        outbox.to(3).push(2);
        outbox.to(1).push(9);
        let mut seen = Vec::new();
        outbox.drain(|to, bytes| seen.push((to, core::mem::take(bytes))));
        assert_eq!(seen, [(3, [1, 2].to_vec()), (1, [9].to_vec())]);
        assert!(outbox.is_empty());
        outbox.drain(|_, _| panic!("nothing is left"));
    }
}
