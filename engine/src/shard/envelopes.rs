//! Cross-shard messages that an engine's shards send in one loop iteration. The engine routes them
//! to the other shards' leaders.

use crate::ids::GroupId;
use crate::limits::ENVELOPES_TURN_BYTES_MAX;
use alloc::vec::Vec;
use wire::{Header, Kind};

/// The frames that an engine's shards send to other shards in one loop iteration. Each header names
/// the receiver.
#[derive(Default)]
pub struct Envelopes {
    frames: Vec<u8>,
    /// Frames addressed to a group's replica on this node, whatever its role. Unlike `frames`, this
    /// list has no byte limit, so senders must limit how many they queue.
    local: Vec<(GroupId, Vec<u8>)>,
}

impl Envelopes {
    /// Queues a frame for a shard's leader. Returns false if the frame would exceed this loop
    /// iteration's byte limit.
    pub fn put(&mut self, to: GroupId, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) -> bool {
        let before = self.frames.len();
        let header = Header { shard: to.0, ..Header::new(kind, 0) };
        wire::frame(&mut self.frames, &header, body);

        let fits = self.frames.len() <= ENVELOPES_TURN_BYTES_MAX;
        if !fits {
            self.frames.truncate(before);
        }
        assert!(self.frames.len() <= ENVELOPES_TURN_BYTES_MAX, "what a turn sends is bounded");
        fits
    }

    /// Queues a frame for a group's replica on this node.
    pub fn put_local(&mut self, to: GroupId, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
        let mut frame = Vec::new();
        wire::frame(&mut frame, &Header { shard: to.0, ..Header::new(kind, 0) }, body);
        self.local.push((to, frame));
    }

    /// Takes the frames for replicas on this node.
    pub fn take_local(&mut self) -> Vec<(GroupId, Vec<u8>)> {
        core::mem::take(&mut self.local)
    }

    /// Removes and returns the frames queued for shard leaders.
    pub fn take(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.frames)
    }

    /// True if no frame is queued.
    pub fn is_empty(&self) -> bool {
        self.frames.is_empty() && self.local.is_empty()
    }
}
