//! Tests of the stored placement: its rules, its balance and the number of moves.

use super::*;
use alloc::collections::BTreeMap;
use wire::random::Random;

/// A test cluster: its nodes' profiles, and the placement of replicas on those nodes.
struct Fleet {
    nodes: BTreeMap<NodeId, Profile>,
    settings: Settings,
    placement: Vec<Replicas>,
}

impl Fleet {
    /// Creates a balanced cluster by growing it from one node. `nodes` gives each node's engine
    /// count and zone.
    fn new(shards: u32, nodes: &[(u32, &str)]) -> Fleet {
        let placement = place(1 + shards, &[NodeId(1)], 3, Level::NEWEST);
        let settings = Settings { replicas: 3, ..Settings::default() };
        let mut fleet = Fleet { nodes: BTreeMap::new(), settings, placement };
        nodes.iter().for_each(|(engines, zone)| _ = fleet.add(*engines, zone));
        fleet.rebalance();
        fleet
    }

    fn add(&mut self, engines: u32, zone: &str) -> &mut Profile {
        let id = NodeId(self.nodes.last_key_value().map_or(1, |(id, _)| id.0 + 1));
        self.nodes.entry(id).or_insert(Profile { zone: zone.into(), ..Profile::plain(engines) })
    }

    /// Rebalances the placement. Returns the number of data shard replicas that have to be copied
    /// to a new node.
    fn rebalance(&mut self) -> usize {
        let nodes: Vec<_> = self.nodes.iter().map(|(id, profile)| (*id, profile)).collect();
        let after = rebalance(&self.placement, &nodes, &self.settings);
        assert_eq!(rebalance(&after, &nodes, &self.settings), after, "a second pass moves nothing");
        let copies = self.placement.iter().zip(&after).skip(1).map(|(before, after)| {
            after.nodes.iter().filter(|node| !before.nodes.contains(node)).count()
        });
        let copies = copies.sum();
        self.placement = after;
        copies
    }

    fn count(&self, has: impl Fn(&Replicas, &NodeId) -> bool) -> Vec<usize> {
        let of = |node| self.placement[1..].iter().filter(|it| has(it, node)).count();
        self.nodes.keys().map(of).collect()
    }

    fn replicas(&self) -> Vec<usize> {
        self.count(|it, node| it.nodes.contains(node))
    }

    fn leaders(&self) -> Vec<usize> {
        self.count(|it, node| it.preferred == *node)
    }

    /// Returns the largest number of the group's voters that share one zone.
    fn crowding(&self, group: &Replicas) -> usize {
        let zones: Vec<_> = group.nodes.iter().map(|node| &self.nodes[node].zone).collect();
        zones.iter().map(|zone| zones.iter().filter(|it| *it == zone).count()).max().unwrap()
    }
}

fn spread_of(counts: &[usize]) -> usize {
    counts.iter().max().unwrap() - counts.iter().min().unwrap()
}

#[test]
fn a_new_node_gets_its_share_and_no_other_replica_moves() {
    let mut fleet = Fleet::new(96, &[(2, ""); 3]);
    for _ in 4..=12 {
        fleet.add(2, "");
        let copies = fleet.rebalance();
        let (replicas, leaders) = (fleet.replicas(), fleet.leaders());
        assert!(spread_of(&replicas) <= 1 && spread_of(&leaders) <= 1, "{replicas:?} {leaders:?}");
        assert!(copies <= replicas.last().unwrap() + 1, "{copies} copies for {replicas:?}");
    }
}

#[test]
fn a_removed_node_costs_little_more_than_its_own_replicas() {
    let mut fleet = Fleet::new(60, &[(1, ""); 10]);
    fleet.nodes.remove(&NodeId(4));
    assert!((18..=20).contains(&fleet.rebalance()));
    assert_eq!(fleet.replicas(), [20; 9]);
}

#[test]
fn doubling_the_shards_moves_only_what_the_balance_needs() {
    let mut fleet = Fleet::new(6, &[(2, ""); 5]);
    inherit(&mut fleet.placement, 12);
    assert_eq!(fleet.placement[1..7], fleet.placement[7..]);
    assert!(fleet.rebalance() <= 4);
    assert!(spread_of(&fleet.replicas()) <= 1 && spread_of(&fleet.leaders()) <= 1);
}

#[test]
fn every_engine_leads_once_there_are_as_many_shards_as_engines() {
    let fleet = Fleet::new(36, &[(4, ""); 9]);
    let engine = |(shard, it): (u32, &Replicas)| (it.preferred, shard % 4);
    assert_eq!((0..).zip(&fleet.placement[1..]).map(engine).collect::<BTreeSet<_>>().len(), 36);
}

#[test]
fn few_shards_still_reach_every_large_node() {
    assert_eq!(Fleet::new(3, &[(8, ""); 9]).replicas(), [1; 9]);
}

#[test]
fn replicas_and_leaders_follow_the_number_of_engines() {
    let fleet = Fleet::new(120, &[(1, ""), (1, ""), (2, ""), (2, ""), (2, ""), (4, "")]);
    for (counts, per_engine) in [(fleet.replicas(), 30), (fleet.leaders(), 10)] {
        let mut nodes = counts.iter().zip([1, 1, 2, 2, 2, 4]);
        assert!(
            nodes.all(|(count, engines)| count.abs_diff(engines * per_engine) <= 1),
            "{counts:?}"
        );
    }
}

#[test]
fn no_group_has_two_voters_in_a_zone_even_if_that_zone_has_most_nodes() {
    let fleet = Fleet::new(30, &[(1, "a"), (1, "a"), (1, "a"), (1, "b"), (1, "c")]);
    assert!(fleet.placement.iter().all(|group| fleet.crowding(group) == 1));
    assert_eq!(fleet.replicas(), [10, 10, 10, 30, 30]);
    assert_eq!(fleet.placement[0].nodes.len(), 3, "five meta voters would put three into zone a");
}

#[test]
fn with_too_few_zones_each_has_as_few_replicas_as_possible() {
    let mut fleet = Fleet::new(12, &["a", "a", "a", "b", "b", "b"].map(|zone| (1, zone)));
    assert!(fleet.placement[1..].iter().all(|group| fleet.crowding(group) == 2));
    fleet.add(1, "c");
    fleet.settings.replicas = 5;
    fleet.rebalance();
    assert!(fleet.placement.iter().all(|it| (it.nodes.len(), fleet.crowding(it)) == (5, 2)));
}

#[test]
fn the_leader_zone_has_a_replica_of_every_group_and_leads_it() {
    let mut fleet = Fleet::new(20, &["a", "b", "c", "d", "e", "e"].map(|zone| (1, zone)));
    fleet.settings.leader_zone = "e".into();
    fleet.rebalance();
    assert_eq!(fleet.leaders(), [0, 0, 0, 0, 10, 10]);
    assert!(fleet.placement[0].preferred >= NodeId(5));
}

#[test]
fn fewer_replicas_need_no_copy_and_leave_the_meta_group_its_voters() {
    let mut fleet = Fleet::new(15, &[(1, ""); 5]);
    for (replicas, copies) in [(5, 30), (3, 0), (1, 0)] {
        fleet.settings.replicas = replicas;
        assert_eq!(fleet.rebalance(), copies, "to {replicas}");
        assert_eq!(fleet.replicas(), [3 * replicas as usize; 5]);
        assert_eq!(fleet.placement[0].nodes.len(), 5);
    }
}

#[test]
fn the_non_voting_nodes_of_each_zone_share_one_observer_of_every_shard() {
    let mut fleet = Fleet::new(8, &[(1, "a"), (1, "b"), (1, "c")]);
    let meta = fleet.placement[0].clone();
    ["far", "far", "farther"].into_iter().for_each(|zone| fleet.add(1, zone).is_voting = false);
    assert_eq!(fleet.rebalance(), 0);
    assert_eq!(fleet.count(|it, node| it.observers.contains(node)), [0, 0, 0, 4, 4, 8]);
    assert_eq!(fleet.placement[0], meta);
}

#[test]
fn a_hundred_nodes_with_a_thousand_shards_stay_balanced_with_few_moves() {
    let nodes: Vec<_> = ["a", "b", "c"].into_iter().cycle().take(99).map(|it| (2, it)).collect();
    let mut fleet = Fleet::new(1_000, &nodes);
    assert!(spread_of(&fleet.replicas()) <= 1 && spread_of(&fleet.leaders()) <= 2);
    fleet.add(2, "a");
    assert!((29..=32).contains(&fleet.rebalance()));
    assert!(fleet.placement[1..].iter().all(|group| fleet.crowding(group) == 1));
}

#[test]
fn random_changes_keep_every_rule() {
    let mut rng = Random::new(1);
    let mut below = |most: u32| rng.u32(..most);
    let zones = ["a", "b", "c", "d"];
    let mut fleet = Fleet::new(7, &[(1, "a")]);
    for _ in 0..400 {
        let (zone, some) = (zones[below(4) as usize], below(fleet.nodes.len() as u32) as usize);
        let node = *fleet.nodes.keys().nth(some).unwrap();
        match below(7) {
            0 | 1 if fleet.nodes.len() < 10 => {
                fleet.add(1 + below(4), zone).is_voting = below(4) > 0
            }
            0..=2 if node != NodeId(1) => _ = fleet.nodes.remove(&node),
            3 => fleet.settings.replicas = 1 + 2 * below(3),
            4 => fleet.settings.leader_zone = zone.into(),
            _ => fleet.nodes.get_mut(&node).unwrap().zone = zone.into(),
        }
        fleet.rebalance();
        let voting: Vec<_> = fleet.nodes.values().filter(|it| it.is_voting).collect();
        let zones: BTreeSet<_> = voting.iter().map(|it| &it.zone).collect();
        let (count, home) =
            (voting.len().min(fleet.settings.replicas as usize), &fleet.settings.leader_zone);
        for group in &fleet.placement[1..] {
            assert!(group.nodes.len() == count && group.nodes.is_sorted_by(|a, b| a < b));
            assert!(group.nodes.contains(&group.preferred));
            assert!(group.nodes.iter().all(|node| fleet.nodes[node].is_voting));
            assert!(group.observers.iter().all(|node| !fleet.nodes[node].is_voting));
            assert!(zones.len() < count || fleet.crowding(group) == 1);
            assert!(!zones.contains(home) || fleet.nodes[&group.preferred].zone == *home);
        }
    }
}
