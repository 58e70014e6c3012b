//! Chooses another target for a replica move whose target node is down.
//!
//! Only replicas that the down node has not received yet are redirected. It keeps the voting
//! replicas that it already has, so an outage alone moves nothing.

use super::{Candidate, META_VOTERS_MIN, Replicas};
use crate::ids::{GroupId, NodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::cluster::Settings;

/// A Raft group whose replica move is blocked by a node that is down.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocked {
    /// The id of the blocked Raft group.
    pub group: GroupId,
    /// The nodes that currently have a voting replica of the group.
    pub voters: Vec<NodeId>,
    /// The nodes of the cluster that are down.
    pub down: Vec<NodeId>,
}

impl Blocked {
    /// True if `node` is running.
    fn is_up(&self, node: NodeId) -> bool {
        !self.down.contains(&node)
    }
}

/// Redirects the group's pending replica moves whose target node is down, each to a running node.
/// Returns the group's new placement, or `None` if nothing can change.
///
/// A down target with no substitute stays in the placement, so its move keeps waiting. The
/// exception is the meta group, which drops the target if enough running voters remain: at least
/// `META_VOTERS_MIN`, and at least `settings.replicas`.
pub fn redirect(
    placement: &[Replicas],
    nodes: &[Candidate<'_>],
    settings: &Settings,
    blocked: &Blocked,
) -> Option<Replicas> {
    let before = placement.get(blocked.group.0 as usize)?;
    let mut chosen = replace_down_targets(placement, nodes, settings, blocked);
    let is_unchanged = before.nodes.iter().all(|node| chosen.contains(node));
    if is_unchanged {
        return None;
    }

    // Choose the preferred leader. Keep the old one if it is still in `chosen`. Otherwise prefer a
    // running node, and then one in the leader zone. On a tie, `max_by_key` picks the last node,
    // which favours the substitutes at the end of `chosen`.
    let home = Some(settings.leader_zone.as_str());
    let rank = |node: &NodeId| {
        (*node == before.preferred, blocked.is_up(*node), zone_of(nodes, *node) == home)
    };
    let preferred = chosen.iter().copied().max_by_key(rank)?;

    chosen.sort_unstable();
    Some(Replicas { nodes: chosen, observers: before.observers.clone(), preferred })
}

/// Returns the blocked group's voters in `placement`, after replacing each *down target*: a node
/// that is down and has no voting replica yet. The other voters come first in the result.
fn replace_down_targets(
    placement: &[Replicas],
    nodes: &[Candidate<'_>],
    settings: &Settings,
    blocked: &Blocked,
) -> Vec<NodeId> {
    let planned = &placement[blocked.group.0 as usize].nodes;
    let is_down_target = |node: &NodeId| !blocked.is_up(*node) && !blocked.voters.contains(node);
    let (down_targets, mut chosen): (Vec<NodeId>, Vec<NodeId>) =
        planned.iter().copied().partition(is_down_target);

    for target in down_targets {
        if let Some(node) = substitute(placement, nodes, &chosen, blocked) {
            chosen.push(node);
        } else if !may_drop_target(&chosen, settings, blocked) {
            // The target stays, so its move waits for the node to return.
            chosen.push(target);
        }
    }
    chosen
}

/// True if the blocked group can do without a down target. Only the meta group can, and only if
/// enough of its `chosen` voters are running.
fn may_drop_target(chosen: &[NodeId], settings: &Settings, blocked: &Blocked) -> bool {
    let running_voters = chosen.iter().filter(|node| blocked.is_up(**node)).count();
    let voters_min = META_VOTERS_MIN.max(settings.replicas as usize);
    blocked.group == GroupId::META && running_voters >= voters_min
}

/// Returns the best running node to add to `chosen`, the voters picked so far for a group whose
/// replica move is `blocked` by a node that is down. Prefers the zone with the fewest replicas,
/// then a node that already has the data, then the lowest load.
fn substitute(
    placement: &[Replicas],
    nodes: &[Candidate<'_>],
    chosen: &[NodeId],
    blocked: &Blocked,
) -> Option<NodeId> {
    let Blocked { group, voters: current_voters, .. } = blocked;

    // A node's load is its number of voters in data shards. Group 0 is the meta group.
    let mut loads = BTreeMap::<NodeId, u32>::new();
    for node in placement.iter().skip(1).flat_map(|replicas| &replicas.nodes) {
        *loads.entry(*node).or_default() += 1;
    }

    let free = nodes
        .iter()
        .filter(|(id, profile)| profile.is_voting && !chosen.contains(id) && blocked.is_up(*id));

    // Exclude the group's observers, so that no node is both voter and observer. The `is_voting`
    // filter above is not enough: the placement is not recomputed during a shard split, so a node
    // that became voting meanwhile is still listed as an observer.
    let observers = &placement[group.0 as usize].observers;
    let free = free.filter(|(id, _)| !observers.contains(id));

    let zones: Vec<&str> = chosen.iter().filter_map(|node| zone_of(nodes, *node)).collect();
    let best = free.min_by_key(|(id, profile)| {
        let replicas_in_zone = zones.iter().filter(|zone| **zone == profile.zone.as_str()).count();
        let load_per_engine = loads.get(id).copied().unwrap_or(0) / profile.engines.max(1);
        let lacks_data = !current_voters.contains(id);
        (replicas_in_zone, lacks_data, load_per_engine)
    });
    best.map(|(id, _)| *id)
}

/// A node's zone, if it has one.
fn zone_of<'a>(nodes: &[Candidate<'a>], node: NodeId) -> Option<&'a str> {
    let (_, profile) = nodes.iter().copied().find(|(id, _)| *id == node)?;
    Some(profile.zone.as_str()).filter(|zone| !zone.is_empty())
}
