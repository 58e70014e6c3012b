//! The placement of a new cluster: consistent hashing with bounded load.
//!
//! Each node has [`VIRTUAL_NODES`] points on a hash ring. A shard's replicas are the first distinct
//! nodes that follow the shard's point on the ring and are not full. A node is full at 1.1 times
//! the mean load, rounded up (Mirrokni, Thorup and Zadimoghaddam, Consistent Hashing with Bounded
//! Loads, 2016). The same members give the same placement, in whatever order they are listed.
//!
//! From [`Level::META_VOTERS`] on, the meta group has more voters in a larger cluster, because no
//! node can join or leave while a majority of the meta group is unavailable. The additional voters
//! are the next nodes on the ring, full or not, since the group has almost no load. They do not
//! affect the placement of the shards.

use super::Replicas;
use crate::ids::{GroupId, NodeId};
use crate::level::Level;
use crate::limits::VOTERS_MAX;
use alloc::vec::Vec;
use wire::bytes::put_u32_at;

/// The number of points that each node has on the hash ring.
const VIRTUAL_NODES: u32 = 150;

/// The meta group's number of voters in a cluster of at least `nodes_min` nodes.
struct MetaVoters {
    nodes_min: usize,
    voters: usize,
}

const META_VOTERS: [MetaVoters; 2] =
    [MetaVoters { nodes_min: 9, voters: 7 }, MetaVoters { nodes_min: 5, voters: 5 }];
const _: () = assert!(
    META_VOTERS[0].voters <= VOTERS_MAX && META_VOTERS[1].voters <= META_VOTERS[1].nodes_min
);

/// A point on the hash ring.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Point {
    hash: u64,
    /// The position of the point's node among the sorted nodes.
    node: usize,
}

/// The number of voters of the meta group in a cluster of `nodes` nodes whose data shards have
/// `replication` voters.
pub fn meta_voters(level: Level, nodes: usize, replication: usize) -> usize {
    let applies = |step: &&MetaVoters| level.rules().meta_voters && nodes >= step.nodes_min;
    META_VOTERS.iter().find(applies).map_or(replication, |step| replication.max(step.voters))
}

/// Assigns `groups` Raft groups to `nodes`, starting with the meta group. Each group gets
/// `replication` nodes from a consistent-hash ring, or all nodes if there are fewer. `level` is the
/// cluster's feature level.
pub fn place(groups: u32, nodes: &[NodeId], replication: usize, level: Level) -> Vec<Replicas> {
    assert!(!nodes.is_empty(), "a cluster has at least one node");
    assert!(replication > 0, "a group has at least one replica");

    let mut nodes = nodes.to_vec();
    nodes.sort_unstable();
    let ring = ring(&nodes);
    let replication = replication.min(nodes.len());
    let load_max = replicas_per_node_max(groups as usize * replication, nodes.len());

    // The numbers of replicas and of leaderships of each node, by its position in `nodes`.
    let mut load = alloc::vec![0usize; nodes.len()];
    let mut leaderships = alloc::vec![0usize; nodes.len()];
    let mut placed = Vec::with_capacity(groups as usize);
    for group in 0..groups {
        let chosen = choose_nodes(&ring, group, replication, &load, load_max);
        for node in &chosen {
            load[*node] += 1;
        }

        // The preferred leader is the chosen node that leads the fewest groups so far.
        let preferred = chosen.iter().copied().min_by_key(|node| leaderships[*node]);
        let preferred = preferred.expect("a group has at least one replica");
        assert!(chosen.contains(&preferred), "the preferred leader has a replica");

        // The meta group has almost no load, so it does not count when leaders are balanced across
        // nodes.
        if group != GroupId::META.0 {
            leaderships[preferred] += 1;
        }

        let replicas = chosen.iter().map(|node| nodes[*node]).collect();
        placed.push(Replicas {
            nodes: replicas,
            observers: Vec::new(),
            preferred: nodes[preferred],
        });
    }

    // The meta group's additional voters come last, so that they affect no shard's placement.
    let voters = meta_voters(level, nodes.len(), replication).min(nodes.len());
    add_meta_voters(&mut placed[GroupId::META.0 as usize], voters, &ring, &nodes);
    assert_eq!(placed[GroupId::META.0 as usize].nodes.len(), voters, "the ring has all nodes");
    assert_eq!(placed.len(), groups as usize, "each group has its place");
    placed
}

/// Chooses `replication` distinct nodes, by walking the hash ring from the point of `group`.
/// Nodes are given by their positions, and `load` has each node's number of replicas so far.
fn choose_nodes(
    ring: &[Point],
    group: u32,
    replication: usize,
    load: &[usize],
    load_max: usize,
) -> Vec<usize> {
    let mut chosen = Vec::with_capacity(replication);

    // First take only nodes below the load limit. If there are too few of those, ignore the limit.
    for limit in [load_max, usize::MAX] {
        for node in walk(ring, group) {
            if chosen.len() == replication {
                return chosen;
            }
            if !chosen.contains(&node) && load[node] < limit {
                chosen.push(node);
            }
        }
    }

    assert_eq!(chosen.len(), replication, "enough distinct nodes stand on the ring");
    chosen
}

/// Goes once around the ring from the point of `group`, and yields the node of each point.
fn walk(ring: &[Point], group: u32) -> impl Iterator<Item = usize> {
    let start = hash(b"group", group, 0);
    let (before, after) = ring.split_at(ring.partition_point(|point| point.hash < start));
    after.iter().chain(before).map(|point| point.node)
}

/// Adds successive nodes of the hash ring to the meta group until the group has `voters` members.
fn add_meta_voters(meta: &mut Replicas, voters: usize, ring: &[Point], nodes: &[NodeId]) {
    for at in walk(ring, GroupId::META.0) {
        if meta.nodes.len() >= voters {
            return;
        }
        let node = nodes[at];
        if !meta.nodes.contains(&node) {
            meta.nodes.push(node);
        }
    }
}

/// The ring's points in order.
fn ring(nodes: &[NodeId]) -> Vec<Point> {
    let mut ring = Vec::with_capacity(nodes.len() * VIRTUAL_NODES as usize);
    for (at, node) in nodes.iter().enumerate() {
        ring.extend(
            (0..VIRTUAL_NODES).map(|v| Point { hash: hash(b"node.", node.0, v), node: at }),
        );
    }
    ring.sort_unstable();
    assert_eq!(ring.len(), nodes.len() * VIRTUAL_NODES as usize, "each node has its points");
    ring
}

/// The maximum number of replicas per node: 1.1 times the mean, rounded up.
fn replicas_per_node_max(replicas: usize, nodes: usize) -> usize {
    assert!(nodes > 0, "there is at least one node");
    (replicas * 11).div_ceil(nodes * 10)
}

fn hash(what: &[u8; 5], id: u32, replica: u32) -> u64 {
    let mut bytes = [0u8; 13];
    bytes[..5].copy_from_slice(what);
    put_u32_at(&mut bytes, 5, id);
    put_u32_at(&mut bytes, 9, replica);
    xxhash_rust::xxh64::xxh64(&bytes, 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn nodes(count: u32) -> Vec<NodeId> {
        (1..=count).map(NodeId).collect()
    }

    #[test]
    fn three_nodes_keep_every_group_and_lead_evenly_beside_the_meta_group() {
        for shards in [3, 12, 48] {
            let placed = place(1 + shards, &nodes(3), 3, Level::NEWEST);
            assert!(placed.iter().all(|r| r.nodes.len() == 3));
            for node in nodes(3) {
                let leaderships = placed.iter().skip(1).filter(|r| r.preferred == node).count();
                assert_eq!(leaderships, shards as usize / 3, "of {shards}");
            }
        }
    }

    #[test]
    fn no_node_passes_the_bound_and_replicas_are_distinct() {
        let placed = place(48, &nodes(7), 3, Level::NEWEST);
        for node in nodes(7) {
            let load = placed.iter().skip(1).filter(|r| r.nodes.contains(&node)).count();
            assert!(load <= replicas_per_node_max(48 * 3, 7), "node {node} keeps {load}");
        }
        for replicas in &placed[1..] {
            let mut distinct = replicas.nodes.clone();
            distinct.sort_unstable();
            distinct.dedup();
            assert_eq!(distinct.len(), 3);
        }
    }

    #[test]
    fn the_meta_group_has_five_voters_from_five_nodes_on_and_seven_from_nine_on() {
        for (count, voters) in [(1, 1), (2, 2), (3, 3), (4, 3), (5, 5), (8, 5), (9, 7), (40, 7)] {
            let mut kept = place(13, &nodes(count), 3, Level::NEWEST)[0].nodes.clone();
            kept.sort_unstable();
            kept.dedup();
            assert_eq!(kept.len(), voters, "of {count} nodes");
        }
    }

    #[test]
    fn an_older_cluster_has_three_voters_everywhere_and_shards_stand_where_they_stood() {
        for count in [3, 5, 9, 12] {
            let before = place(25, &nodes(count), 3, Level(2));
            assert!(before.iter().all(|r| r.nodes.len() == 3), "of {count} nodes");
            let after = place(25, &nodes(count), 3, Level(3));
            assert_eq!(after[1..], before[1..], "of {count} nodes");
            assert_eq!(after[0].preferred, before[0].preferred);
            assert!(before[0].nodes.iter().all(|node| after[0].nodes.contains(node)));
        }
    }

    #[test]
    fn the_order_of_the_members_does_not_matter() {
        let mut reversed = nodes(5);
        reversed.reverse();
        assert_eq!(place(24, &nodes(5), 3, Level::NEWEST), place(24, &reversed, 3, Level::NEWEST));
    }

    #[test]
    fn a_new_node_moves_few_replicas() {
        let before = place(96, &nodes(5), 3, Level::NEWEST);
        let after = place(96, &nodes(6), 3, Level::NEWEST);
        let moved: usize = before
            .iter()
            .zip(&after)
            .map(|(b, a)| b.nodes.iter().filter(|n| !a.nodes.contains(n)).count())
            .sum();
        // Require that fewer than two fifths of the replicas move. The ideal is a sixth, the new
        // node's share, but the limit on each node's load moves some more.
        assert!(moved * 5 < 96 * 3 * 2, "{moved} of {} moved", 96 * 3);
    }
}
