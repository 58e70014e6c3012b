//! The trace hash, which covers every step of a run in order. Two runs with the same hash behaved identically.

use super::events::Event;
use crate::layout::EngineId;
use engine::time::Time;

/// What is written into the trace for an engine's turn, and for a client's look: no event's number and kind.
pub(super) const TURN: u64 = 0xfe;
pub(super) const LOOK: u64 = 0xff;

/// The hash of all that happened, in order.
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
    /// What it is, whom it concerns, and something of what it carries.
    pub(super) fn kind(&self) -> (u8, u32, u64) {
        let size = |bytes: usize| bytes as u64;
        match self {
            Event::Peer { from, to, frame, .. } => {
                (0, from << 8 | number_of(*to), size(frame.len()))
            }
            Event::Request { to, frame, .. } => (1, number_of(*to), size(frame.len())),
            Event::Reply { client, bytes, .. } => (2, *client, size(bytes.len())),
            Event::Written { seat, position, .. } => (3, number_of(*seat), position.0),
            Event::Segment { seat, slot, .. } => (4, number_of(*seat), u64::from(*slot)),
            Event::Saved { seat, index, .. } => (5, number_of(*seat), index.0),
            Event::News { to, .. } => (21, number_of(*to), 0),
            Event::Across { to, frame, .. } => (25, number_of(*to), size(frame.len())),
            Event::Stall { seat, .. } => (22, number_of(*seat), 0),
            Event::Relink { engine, .. } => (23, *engine, 0),
            Event::Crash { node } => (6, *node, 0),
            Event::Start { node } => (7, *node, 0),
            Event::Cut { blocked, .. } => (8, 0, size(blocked.len())),
            Event::Pause { node, .. } => (9, *node, 0),
            Event::Move => (10, 0, 0),
            Event::Lose { node } => (11, *node, 0),
            Event::Resign { node } => (11, *node, 1),
            Event::SyncFails { node } => (12, *node, 0),
            Event::Full { node, .. } => (13, *node, 0),
            Event::BackUp => (14, 0, 0),
            Event::BackedUp { bytes, .. } => (15, 0, size(bytes.len())),
            Event::Misdirect => (24, 0, 0),
            Event::Subscribe => (17, 0, 0),
            Event::Pushed { bytes, .. } => (18, 0, size(bytes.len())),
            Event::Stray => (19, 0, 0),
            Event::Letters => (20, 0, 0),
            Event::TopicClient { id } => (26, *id, 0),
            Event::Tenants => (29, 0, 0),
            Event::Grow => (30, 0, 0),
            Event::PageWritten { seat, .. } => (27, number_of(*seat), 0),
            Event::PageRead { seat, page, .. } => (28, number_of(*seat), *page),
            Event::Flood { shard } => (16, shard.unwrap_or(u32::MAX), 0),
        }
    }
}

/// An engine, as the trace names it.
pub(super) fn number_of(seat: EngineId) -> u32 {
    seat.engine << 4 | seat.node
}
