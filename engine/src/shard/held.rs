//! Peer messages, such as votes, that may be sent only after a WAL sync. They are added to the
//! engine's output only once the sync has completed, so the node cannot send them early.

use crate::effects::PeerOutbox;
use crate::ids::{NodeId, Position};
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// Outgoing peer frames that wait for a WAL sync, ordered by WAL position.
#[derive(Default)]
pub struct Held {
    frames: VecDeque<HeldFrame>,
}

struct HeldFrame {
    /// The position up to which the WAL must be synced.
    after: Position,
    to: NodeId,
    frame: Vec<u8>,
}

impl Held {
    /// Holds back a frame for node `to` until the WAL is synced up to position `after`.
    pub fn hold(&mut self, after: Position, to: NodeId, frame: Vec<u8>) {
        if let Some(last) = self.frames.back() {
            assert!(last.after <= after, "WAL positions only grow");
        }
        self.frames.push_back(HeldFrame { after, to, frame });
    }

    /// Sends the frames that were held back until a WAL sync, now that the WAL is durable up to
    /// `synced`.
    pub fn release(&mut self, synced: Position, peers: &mut PeerOutbox) {
        while let Some(held) = self.frames.pop_front() {
            if held.after > synced {
                self.frames.push_front(held);
                return;
            }
            assert!(!held.frame.is_empty(), "a frame has a header");
            peers.to(held.to.0).extend_from_slice(&held.frame);
        }
    }
}
