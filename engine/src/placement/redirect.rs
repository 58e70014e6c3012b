//! The choice of another target for a move whose node is down.
//!
//! Only replicas that the node does not have yet are redirected. Its voters stay, so an outage alone moves nothing.

use super::{Candidate, META_VOTERS_MIN, Replicas};
use crate::ids::{GroupId, NodeId};
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::cluster::Settings;

/// A group whose move waits for a node that is down.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Blocked {
    /// The group.
    pub group: GroupId,
    /// The nodes that have a voter of the group now.
    pub voters: Vec<NodeId>,
    /// The nodes of the cluster that are down.
    pub down: Vec<NodeId>,
}

/// Returns the group's placement with running nodes in place of the targets that are down, or `None` if nothing can change.
///
/// If no node is left to take over, the move keeps waiting. Only the meta group gives such a target up, and only if it keeps at least
/// as many running voters as a small cluster would give it.
pub fn redirect(
    placement: &[Replicas],
    nodes: &[Candidate<'_>],
    settings: &Settings,
    blocked: &Blocked,
) -> Option<Replicas> {
    let before = placement.get(blocked.group.0 as usize)?;
    let is_up = |node: &NodeId| !blocked.down.contains(node);
    let (mut chosen, targets): (Vec<NodeId>, Vec<NodeId>) =
        before.nodes.iter().copied().partition(|it| is_up(it) || blocked.voters.contains(it));
    for target in targets {
        let has_enough = blocked.group == GroupId::META
            && chosen.iter().copied().filter(is_up).count()
                >= META_VOTERS_MIN.max(settings.replicas as usize);
        match substitute(placement, nodes, &chosen, blocked) {
            Some(node) => chosen.push(node),
            None if has_enough => {}
            None => chosen.push(target),
        }
    }
    if before.nodes.iter().all(|node| chosen.contains(node)) {
        return None;
    }
    // A tie goes to the last node, which is a substitute.
    let home = Some(settings.leader_zone.as_str());
    let rank = |it: &NodeId| (*it == before.preferred, is_up(it), zone_of(nodes, *it) == home);
    let preferred = chosen.iter().copied().max_by_key(rank)?;
    chosen.sort_unstable();
    Some(Replicas { nodes: chosen, observers: before.observers.clone(), preferred })
}

/// The best running node to join `chosen`: by the replicas in its zone, then by whether it needs a copy, and then by its load.
fn substitute(
    placement: &[Replicas],
    nodes: &[Candidate<'_>],
    chosen: &[NodeId],
    blocked: &Blocked,
) -> Option<NodeId> {
    let mut loads = BTreeMap::<NodeId, u32>::new();
    for node in placement.iter().skip(1).flat_map(|group| &group.nodes) {
        *loads.entry(*node).or_default() += 1;
    }
    let zones: Vec<&str> = chosen.iter().filter_map(|node| zone_of(nodes, *node)).collect();
    let free = nodes.iter().filter(|(id, profile)| {
        profile.is_voting && !chosen.contains(id) && !blocked.down.contains(id)
    });
    // During a split, a node that has become voting is still placed as an observer.
    let observers = &placement[blocked.group.0 as usize].observers;
    let best = free.filter(|(id, _)| !observers.contains(id)).min_by_key(|(id, profile)| {
        let in_zone = zones.iter().filter(|zone| **zone == profile.zone.as_str()).count();
        let load = loads.get(id).copied().unwrap_or(0) / profile.engines.max(1);
        (in_zone, !blocked.voters.contains(id), load)
    });
    best.map(|(id, _)| *id)
}

/// A node's zone, if it has one.
fn zone_of<'a>(nodes: &[Candidate<'a>], node: NodeId) -> Option<&'a str> {
    let (_, profile) = nodes.iter().copied().find(|(id, _)| *id == node)?;
    Some(profile.zone.as_str()).filter(|zone| !zone.is_empty())
}
