//! The trace hash, which covers every step of a run in order. Two runs with the same hash behaved
//! identically.

use super::events::Event;
use crate::layout::EngineId;
use engine::time::Time;

/// The codes that represent an engine's loop iteration and a client's step in the trace hash. They
/// differ from the codes of all `Event` variants.
pub(super) const TURN: u64 = 0xfe;
pub(super) const CLIENT_STEP: u64 = 0xff;

/// A running hash of every step of a run, in order.
pub(super) struct Trace(pub(super) u64);

impl Trace {
    pub(super) fn add(&mut self, at: Time, what: u64, of: u64) {
        for word in [at.0, what, of] {
            self.0 = (self.0 ^ word).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            self.0 ^= self.0 >> 32;
        }
    }
}

impl Event {
    /// The event's input to the trace hash: its kind, its target, and a summary of its payload.
    pub(super) fn kind(&self) -> (u8, u32, u64) {
        let size = |bytes: usize| bytes as u64;
        match self {
            Event::Peer { from, to, frame, .. } => {
                (0, from << 8 | number_of(*to), size(frame.len()))
            }
            Event::Request { to, frame, .. } => (1, number_of(*to), size(frame.len())),
            Event::Reply { conn, bytes, .. } => (2, conn.index, size(bytes.len())),
            Event::Written { engine_id, position, .. } => (3, number_of(*engine_id), position.0),
            Event::JournalWritten { node, .. } => (34, *node, 0),
            Event::Segment { engine_id, slot, .. } => (4, number_of(*engine_id), u64::from(*slot)),
            Event::Saved { engine_id, index, .. } => (5, number_of(*engine_id), index.0),
            Event::Update { to, .. } => (21, number_of(*to), 0),
            Event::Across { to, frame, .. } => (25, number_of(*to), size(frame.len())),
            Event::Stall { engine_id, .. } => (22, number_of(*engine_id), 0),
            Event::Relink { engine, .. } => (23, *engine, 0),
            Event::SlowReaders { kind, .. } => (31, *kind as u32, 0),
            Event::ReadersResume { to, .. } => (32, number_of(*to), 0),
            Event::Script { to, .. } => (37, number_of(*to), 0),
            Event::Crash { node } => (6, *node, 0),
            Event::Start { node } => (7, *node, 0),
            Event::Cut { blocked, .. } => (8, 0, size(blocked.len())),
            Event::Pause { node, .. } => (9, *node, 0),
            Event::ChangeMembers => (10, 0, 0),
            Event::LoseDisk { node } => (11, *node, 0),
            Event::Resign { node } => (11, *node, 1),
            Event::SyncFails { node } => (12, *node, 0),
            Event::Full { node, .. } => (13, *node, 0),
            Event::Sicken { node, .. } => (35, *node, 0),
            Event::Steer => (36, 0, 0),
            Event::BackUp => (14, 0, 0),
            Event::BackedUp { bytes, .. } => (15, 0, size(bytes.len())),
            Event::Misdirect => (24, 0, 0),
            Event::Subscribe => (17, 0, 0),
            Event::Pushed { bytes, .. } => (18, 0, size(bytes.len())),
            Event::Fuzz => (19, 0, 0),
            Event::ShardMessages => (20, 0, 0),
            Event::PollHosts => (26, 0, 0),
            Event::SnapshotRead { engine_id, .. } => (29, number_of(*engine_id), 0),
            Event::Checked { engine_id, .. } => (33, number_of(*engine_id), 0),
            Event::Grow => (30, 0, 0),
            Event::PageWritten { engine_id, .. } => (27, number_of(*engine_id), 0),
            Event::PageRead { engine_id, page, .. } => (28, number_of(*engine_id), *page),
            Event::Flood { shard } => (16, shard.unwrap_or(u32::MAX), 0),
        }
    }
}

/// The number that identifies an engine in the trace.
pub(super) fn number_of(engine_id: EngineId) -> u32 {
    engine_id.engine << 4 | engine_id.node
}
