//! Redirects a replica move whose target node is down, so that the move does not wait for that
//! node.
//!
//! 1. A group's leader that cannot reach the target of a move sends [`MoveBlocked`] to the meta
//!    leader, about once a second.
//! 2. If the meta leader has also been unable to reach that node for twice `balance_after`, it
//!    proposes `META_REDIRECT`, which selects another target.
//! 3. Once the meta leader reaches all voting nodes again, it proposes `META_REBALANCE`, which
//!    spreads the replicas evenly over zones and nodes again.
//!
//! This works whatever started the move, and also if the target fails during the move. A new meta
//! leader measures each node's downtime from zero.

use crate::effects::Effects;
use crate::engine::Engine;
use crate::entry::kind;
use crate::ids::{GroupId, NodeId};
use crate::limits::VOTERS_MAX;
use crate::machine::meta::{read_node_ids, write_redirect};
use crate::placement::Blocked;
use crate::time::Time;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::bytes::Put;
use wire::peer::MoveBlocked;

/// The meta leader's knowledge of the nodes that are down.
#[derive(Default)]
pub struct Liveness {
    /// The unreachable voting nodes, each with the time at which it was first found unreachable.
    down_since: BTreeMap<NodeId, Time>,
    /// Whether the current placement is known to need no rebalancing. The check is too expensive to
    /// repeat every second.
    pub is_balanced: bool,
}

impl Engine {
    /// Reports blocked moves to the meta leader. On the meta leader, proposes a rebalancing if one
    /// is due.
    pub(super) fn check_liveness(&mut self, now: Time, effects: &mut Effects) {
        if !self.meta.level().rules().zone_sharing {
            return;
        }

        if self.leads_group(GroupId::META) {
            let votes = |node: &NodeId| self.meta.profile(*node).is_some_and(|it| it.is_voting);
            let since = |node: NodeId| self.liveness.down_since.get(&node).copied().unwrap_or(now);
            let down = self.meta.members().filter(|node| votes(node) && !self.is_up(*node));
            let down_since = down.map(|node| (node, since(node))).collect();
            self.liveness.down_since = down_since;
            self.restore_balance(now, effects);
        } else {
            self.liveness.down_since.clear();
        }

        self.report_blocked_moves(now, effects);
    }

    /// Handles a leader's report that the target node of its replica move is unreachable. If this
    /// engine leads the meta shard and that node has been down for twice `balance_after`, it
    /// proposes another target.
    pub(super) fn on_move_blocked(
        &mut self,
        now: Time,
        report: &MoveBlocked<'_>,
        effects: &mut Effects,
    ) {
        let Some(voters) = read_node_ids(report.voters) else { return };
        if voters.len() > VOTERS_MAX {
            return;
        }

        let timeout = self.config.balance_after * 2;
        let mut down = Vec::new();
        for (&node, &down_since) in &self.liveness.down_since {
            if now.since(down_since) >= timeout && !self.is_up(node) {
                down.push(node);
            }
        }
        let blocked = Blocked { group: GroupId(report.group), voters, down };

        // `redirected` finds another target only if the present one is among the `down` nodes.
        let has_other_target =
            self.led_meta().is_some_and(|meta| meta.redirected(&blocked).is_some());
        if has_other_target {
            let mut payload = Vec::new();
            write_redirect(&blocked, &mut payload);
            self.with_shard(now, GroupId::META, effects, |shard, step| {
                shard.propose_report(step, kind::META_REDIRECT, &payload);
            });
        }
    }

    /// True if `node` is the local node, or a connected peer that is not suspected of having
    /// failed.
    pub(in crate::engine) fn is_up(&self, node: NodeId) -> bool {
        let peers = &self.shared.peers;
        node == self.config.node
            || (peers.linked.contains(&node) && !peers.suspected.contains(&node))
    }

    /// Sends the meta leader a [`MoveBlocked`] for each led group whose move waits for a node.
    fn report_blocked_moves(&mut self, now: Time, effects: &mut Effects) {
        for shard in self.shards.iter().filter(|shard| shard.raft().is_leader()) {
            let group = shard.group().0;
            let members = shard.raft().configuration();

            // A move is blocked by a node that should become a voter, and is down.
            let blocks =
                |node: &NodeId| members.voters().all(|it| it.node != *node) && !self.is_up(*node);
            let wanted = self.placement.get(group as usize);
            let is_blocked = wanted.is_some_and(|it| it.nodes.iter().any(blocks));
            if !is_blocked {
                continue;
            }

            let mut voters: Vec<u8> = Vec::new();
            for voter in members.voters() {
                voters.put_u32(voter.node.0);
            }
            let report = MoveBlocked { group, voters: &voters };
            self.shared.envelopes.put(GroupId::META, MoveBlocked::KIND, |b| report.encode(b));
        }

        self.send_envelopes(now, effects);
    }

    fn restore_balance(&mut self, now: Time, effects: &mut Effects) {
        let waits = !self.liveness.down_since.is_empty() || self.meta.splitting().is_some();
        if waits || self.liveness.is_balanced {
            return;
        }

        if self.meta.rebalanced().is_none() {
            self.liveness.is_balanced = true;
        } else {
            self.with_shard(now, GroupId::META, effects, |shard, step| {
                shard.propose_setting(step, kind::META_REBALANCE, &[]);
            });
        }
    }
}
