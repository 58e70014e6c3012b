//! Peer messages, such as votes, that may be sent only after a WAL sync. They are added to the
//! engine's output only once the sync has completed, so the node cannot send them early.

use crate::effects::PeerOutbox;
use crate::ids::{NodeId, Position};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// Outgoing peer frames that wait for a WAL sync, ordered by WAL position.
#[derive(Default)]
pub struct Held {
    frames: VecDeque<(Position, NodeId, Vec<u8>)>,
}

impl Held {
    /// Holds back a frame for node `to` until the WAL is synced up to position `after`.
    pub fn hold(&mut self, after: Position, to: NodeId, frame: Vec<u8>) {
        if let Some((last, _, _)) = self.frames.back() {
            assert!(*last <= after, "WAL positions only grow");
        }
        self.frames.push_back((after, to, frame));
    }

    /// Sends the frames that were held back until a WAL sync, now that the WAL is durable up to
    /// `synced`.
    pub fn release(&mut self, synced: Position, peers: &mut PeerOutbox) {
        while let Some((after, to, frame)) = self.frames.pop_front() {
            if after > synced {
                self.frames.push_front((after, to, frame));
                return;
            }
            assert!(!frame.is_empty(), "a frame has a header");
            peers.to(to.0).extend_from_slice(&frame);
        }
    }
}
