//! Placement: the nodes that should have each group's replicas, and the one that should lead it.
//!
//! A new cluster is placed on a hash [`ring`](place), which every node computes from the node list.
//! From [`Level::SCALING`](crate::level::Level::SCALING) on, the meta shard stores the placement,
//! and [`rebalance`] derives the next one from it whenever nodes, shards or settings change. That
//! moves far fewer replicas than computing it from scratch. If the target of a move is down,
//! [`redirect()`] chooses another.
//!
//! # Invariants
//!
//! - The result depends only on the arguments, because every replica of the meta shard computes it.
//!   A change of the algorithm needs a feature level.
//! - A group has a voter, its voters and observers are distinct nodes, and its preferred leader is
//!   a voter.

mod leaders;
mod loads;
mod redirect;
mod ring;
mod spread;
#[cfg(test)]
mod tests;

pub use redirect::{Blocked, redirect};
pub use ring::{meta_voters, place};

use crate::ids::NodeId;
use crate::level::Level;
use crate::limits::OBSERVERS_MAX;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use spread::Rules;
use wire::cluster::{Profile, Settings};

/// The placement of one group.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Replicas {
    /// The nodes with a voting replica.
    pub nodes: Vec<NodeId>,
    /// The nodes with a non-voting replica.
    pub observers: Vec<NodeId>,
    /// The preferred leader: the voter that should lead the group whenever it is available.
    pub preferred: NodeId,
}

/// A node that may get replicas.
pub type Candidate<'a> = (NodeId, &'a Profile);

/// The minimum number of voters for the meta shard. It applies even when data shards are configured
/// with fewer.
const META_VOTERS_MIN: usize = 3;

/// Derives the placement for these nodes and settings from the previous one, with few moves.
/// `nodes` is sorted by id.
///
/// Each zone with non-voting nodes gets one observer of each data shard. If no node is voting, all
/// count as voting.
pub fn rebalance(
    before: &[Replicas],
    nodes: &[Candidate<'_>],
    settings: &Settings,
) -> Vec<Replicas> {
    assert!(nodes.is_sorted_by_key(|(id, _)| *id), "nodes are looked up by id");
    let has_voting_node = nodes.iter().any(|(_, profile)| profile.is_voting);
    let (voting_nodes, observing_nodes): (Vec<Candidate<'_>>, Vec<_>) =
        nodes.iter().partition(|(_, profile)| profile.is_voting || !has_voting_node);
    let replicas = settings.replicas as usize;
    let leader_zone = settings.leader_zone.as_str();

    // Choose each group's voters, as indexes into `voting_nodes`, starting from its previous ones.
    // The first group is the meta group, which has rules of its own.
    let mut voter_indexes: Vec<_> =
        before.iter().map(|group| voter_indexes_leader_first(&voting_nodes, group)).collect();
    let (meta_group, data_groups) = voter_indexes.split_at_mut(1);
    meta_rules(&voting_nodes, replicas, leader_zone).spread(meta_group);
    Rules::new(&voting_nodes, replicas, leader_zone).spread(data_groups);

    // Choose each group's preferred leader among those voters.
    let old_leader_ids: Vec<_> = before.iter().map(|group| group.preferred).collect();
    let leader_indexes =
        leaders::choose(&voting_nodes, &voter_indexes, &old_leader_ids, leader_zone);

    // Turn the indexes back into node ids.
    let groups = voter_indexes.iter().zip(leader_indexes);
    let mut after: Vec<_> =
        groups.map(|(voters, leader)| replicas_at(&voting_nodes, voters, leader)).collect();

    // Only the data groups get observers.
    place_observers(&before[1..], &observing_nodes, &mut after[1..]);
    after
}

/// Extends `placement` to `shards` shards, with the groups that splits create. Each new group
/// starts on the nodes of the shard that it was split from.
pub fn inherit(placement: &mut Vec<Replicas>, shards: u32) {
    while placement.len() <= shards as usize {
        placement.extend_from_within(1..);
    }
    assert_eq!(placement.len(), shards as usize + 1, "the number of shards doubles");
}

/// The number of failure domains among the voting nodes. A node without a zone is a domain of its
/// own.
pub fn zone_count(nodes: &[Candidate<'_>]) -> usize {
    let voting = nodes.iter().filter(|(_, profile)| profile.is_voting);
    let domains =
        voting.map(|(id, profile)| (&profile.zone, profile.zone.is_empty().then_some(*id)));
    domains.collect::<BTreeSet<_>>().len()
}

/// True if a shard with `replicas` voters, placed on `nodes`, keeps its majority after the loss of
/// any one zone.
pub fn survives_a_zone(nodes: &[Candidate<'_>], replicas: usize) -> bool {
    let voting: Vec<_> = nodes.iter().copied().filter(|(_, profile)| profile.is_voting).collect();
    !voting.is_empty() && Rules::new(&voting, replicas, "").survives_a_zone()
}

/// Returns the placement rules of the meta group. A larger cluster gives the group more voters.
/// Fewer voters are used if that lets a majority survive the loss of any one zone.
fn meta_rules<'a>(voting: &'a [Candidate<'a>], replicas: usize, home: &str) -> Rules<'a> {
    let most = meta_voters(Level::SCALING, voting.len(), replicas.max(META_VOTERS_MIN));
    let mut counts = (META_VOTERS_MIN..=most).rev().step_by(2);
    let safe = counts.find(|count| Rules::new(voting, *count, home).survives_a_zone());
    Rules::new(voting, safe.unwrap_or(most), home)
}

fn place_observers(before: &[Replicas], observing: &[Candidate<'_>], after: &mut [Replicas]) {
    let zones: BTreeSet<_> = observing.iter().map(|(_, profile)| &profile.zone).collect();
    for zone in zones.into_iter().take(OBSERVERS_MAX) {
        let in_zone = observing.iter().filter(|(_, profile)| profile.zone == *zone);
        let nodes: Vec<_> = in_zone.copied().collect();
        let mut shards: Vec<_> = before.iter().map(|it| indexes(&nodes, &it.observers)).collect();
        Rules::new(&nodes, 1, "").spread(&mut shards);

        for (shard, chosen) in after.iter_mut().zip(shards) {
            shard.observers.extend(chosen.into_iter().map(|at| id_of(&nodes[at])));
        }
    }
}

/// The indexes in `nodes` of a group's voters. The preferred leader comes first, because
/// [`Rules::spread`] prefers to keep the first replica of a list.
fn voter_indexes_leader_first(nodes: &[Candidate<'_>], group: &Replicas) -> Vec<usize> {
    let others = group.nodes.iter().filter(|id| **id != group.preferred);
    indexes(nodes, core::iter::once(&group.preferred).chain(others))
}

/// The placement, without observers, whose voters and preferred leader are at these indexes in
/// `nodes`.
fn replicas_at(nodes: &[Candidate<'_>], voter_indexes: &[usize], leader_index: usize) -> Replicas {
    let mut voter_ids: Vec<_> = voter_indexes.iter().map(|at| id_of(&nodes[*at])).collect();
    voter_ids.sort_unstable();
    Replicas { nodes: voter_ids, observers: Vec::new(), preferred: id_of(&nodes[leader_index]) }
}

/// The index in `nodes` of each of `ids`. Ids that are not in `nodes` are skipped.
fn indexes<'a>(nodes: &[Candidate<'_>], ids: impl IntoIterator<Item = &'a NodeId>) -> Vec<usize> {
    ids.into_iter().filter_map(|id| nodes.binary_search_by_key(id, id_of).ok()).collect()
}

fn id_of((id, _): &Candidate<'_>) -> NodeId {
    *id
}
