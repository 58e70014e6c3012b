//! Raises the feature level of the cluster and of each group: see [`level`](crate::level).

use super::Engine;
use crate::effects::Effects;
use crate::ids::{GroupId, NodeId};
use crate::level::Level;
use crate::shard::Step;
use crate::time::{Duration, Time};
use wire::Header;
use wire::peer::FeatureLevel;

/// The delay before a leader checks again whether its group has reached the target feature level.
const RAISE_RETRY: Duration = Duration::from_millis(20);

impl Engine {
    /// Records the highest feature level that a peer supports. If that level rose, schedules
    /// `do_periodic_work` at once, because all nodes may now support a higher level than the
    /// cluster uses.
    pub(super) fn on_peer_level(&mut self, now: Time, peer: NodeId, level: Level) {
        let before = self.shared.peers.level(peer);
        self.shared.peers.on_level(peer, level);
        if self.shared.peers.level(peer) > before {
            self.broadcast_at = now;
        }
    }

    /// Sends the peers the highest feature level that this node supports.
    pub(super) fn broadcast_level(&self, effects: &mut Effects) {
        let level = FeatureLevel { newest: self.config.level_max.0 };
        let header = Header::new(FeatureLevel::KIND, 0);
        for peer in &self.shared.peers.linked {
            wire::frame(effects.peers.to(peer.0), &header, |b| level.encode(b));
        }
    }

    /// Proposes a higher feature level in the groups that this engine leads. The meta group rises
    /// to the level that all nodes support, and each shard rises to the meta group's level.
    pub(super) fn raise_levels(&mut self, now: Time, effects: &mut Effects) {
        for at in 0..self.shards.len() {
            let group = self.shards[at].group();
            let current = self.shards[at].state().level();
            let target = match group {
                GroupId::META => self.common_level(),
                _ => self.meta.level(),
            };
            let raft = self.shards[at].raft();
            if target <= current || !raft.is_leader() {
                continue;
            }

            // This function is part of the periodic work, whose timer is `broadcast_at`. Run it
            // again soon, until the group has reached the target.
            self.broadcast_at = self.broadcast_at.min(now + RAISE_RETRY);

            // Raise the meta group's level only once its whole log is applied, because an unapplied
            // entry may add a node that does not support the new level.
            let may_raise =
                group != GroupId::META || raft.last_index() == self.shards[at].applied();
            if may_raise {
                let step = &mut Step { now, shared: &mut self.shared, effects };
                self.shards.touch(at).raise_level(step, target);
            }
        }
    }

    /// Returns the highest feature level that all nodes support, as each peer has reported over its
    /// current link.
    fn common_level(&self) -> Level {
        let own = self.config.level_max;
        let others = self.meta.nodes().filter(|node| node.node != self.config.node);
        others.map(|node| self.shared.peers.level(node.node)).min().unwrap_or(own).min(own)
    }
}
