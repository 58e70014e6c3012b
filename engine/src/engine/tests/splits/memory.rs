//! A split that waits for memory gets it, if the node can free enough.

use super::*;
use crate::budget::node::{Footprint, Measurement};

const MIB: u64 = 1 << 20;

/// A node with 11 MiB. That is enough for the 4 MB of [`filled`] and one copy of them with its log,
/// but not for two.
fn host(used: &Footprint, gaps: u64) -> Measurement {
    let (memory, resident) = (11 * MIB, used.state() + used.snapshots + gaps);
    let memory_free = memory.saturating_sub(resident);
    Measurement { memory, resident, memory_free, ..Measurement::UNLIMITED }
}

fn filled(cluster: Cluster) -> Load {
    let mut load = Load::new(cluster);
    let shards = load.cluster.layout().count();
    parents_keys(shards).take(200).for_each(|key| load.put(&key, 20_000));
    load
}

/// Runs until `is_done`, which is called after each step and measures the nodes.
fn measuring(load: &mut Load, what: &str, mut is_done: impl FnMut(&mut Cluster) -> bool) {
    let began = load.now();
    while !is_done(&mut load.cluster) {
        load.step();
        assert!(load.now().since(began).as_secs() < 30, "not within 30 s: {what}");
    }
}

fn child(cluster: &Cluster, node: usize) -> Option<&Shard> {
    cluster.replicas(CHILD).find(|it| it.0 == node).map(|it| it.1)
}

/// Starts a split on three nodes, whose cut waits because the leader's node has no memory. Returns
/// that node, and a follower whose child has a copy.
fn copied_on_followers(load: &mut Load) -> (usize, usize) {
    let leader = load.cluster.leading_node(PARENT).unwrap();
    let follower = (leader + 1) % 3;
    load.split(2);
    load.cluster.measure(leader, |_| Measurement { memory_free: 0, ..Measurement::UNLIMITED });
    load.until("the child follows", |it| {
        child(it, follower).is_some_and(|it| it.applied() > Index::ZERO)
    });
    load.pass(100);
    assert!(load.cluster.footprint(leader).awaited > 0);
    (leader, follower)
}

#[test]
fn the_gaps_that_an_abandoned_copy_leaves_are_compacted() {
    let mut load = filled(Cluster::new(1, 2, 3));
    let child = GroupId::of_shard(3);
    load.split(6);
    load.until("the child installs its seed", |it| {
        it.replicas(child).any(|it| it.1.raft().is_installing())
    });
    let mut uncompacted = vec![GroupId(1), GroupId(2), GroupId(3)];
    measuring(&mut load, "every cache is compacted", |cluster| {
        cluster.measure(0, |used| host(used, 7 * MIB));
        let compacts = |group| cluster.replicas(group).any(|it| it.1.replica.is_compacting);
        uncompacted.retain(|group| !compacts(*group));
        uncompacted.is_empty()
    });
    assert!(load.cluster.replicas(child).all(|it| it.1.applied() == Index::ZERO));
    measuring(&mut load, "the splits end", |cluster| {
        cluster.measure(0, |used| host(used, 0));
        cluster.layout().count() == 6
    });
    load.finish(6);
}

#[test]
fn a_copy_waits_for_the_compaction_after_the_previous_split() {
    let mut load = filled(Cluster::new(1, 1, 1));
    load.split(4);
    let mut compacting_waits = 0;
    measuring(&mut load, "the splits end", |cluster| {
        cluster.measure(0, |used| {
            compacting_waits += u32::from(used.compacting > 0 && used.awaited > 0);
            // Leave out the other reason to wait.
            used.snapshots = 0;
            // There is room for a copy of the shard, but not for its compaction too.
            Measurement { memory: 32 * MIB, memory_free: 8 * MIB, ..Measurement::UNLIMITED }
        });
        cluster.layout().count() == 4
    });
    assert!(compacting_waits > 0);
    load.finish(4);
}

#[test]
fn a_copy_that_its_parent_cannot_continue_makes_room_for_the_next() {
    let mut load = filled(Cluster::new(3, 1, 1));
    let (leader, away) = copied_on_followers(&mut load);
    load.cluster.isolated.insert(away);
    load.pass(400);
    // The leader's own child has no copy, so nothing keeps these entries in its log.
    (0..60).for_each(|_| load.put("large", 100_000));
    load.cluster.measure(away, |used| host(used, 0));
    load.cluster.isolated.clear();
    load.until("the parent skips entries, and waits", |it| it.footprint(away).awaited > 0);
    load.cluster.measure(leader, |_| Measurement::UNLIMITED);
    measuring(&mut load, "the shard is cut", |cluster| {
        cluster.measure(away, |used| host(used, 0));
        cluster.layout().count() == 2
    });
    load.cluster.measure(away, |_| Measurement::UNLIMITED);
    load.finish(2);
}

#[test]
fn a_child_reloads_its_copy_if_the_parent_continues_it_after_all() {
    let mut load = filled(Cluster::new(3, 1, 1));
    let (leader, away) = copied_on_followers(&mut load);
    load.cluster.isolated.insert(away);
    measuring(&mut load, "the child is unloaded", |cluster| {
        // The wait is that of another shard's split.
        cluster.measure(away, |used| {
            used.awaited = 1;
            Measurement::UNLIMITED
        });
        child(cluster, away).unwrap().is_unloaded()
    });
    load.cluster.measure(away, |_| Measurement::UNLIMITED);
    load.cluster.notes.clear();
    load.cluster.isolated.clear();
    load.until("the child is reloaded", |it| !child(it, away).unwrap().is_unloaded());
    let is_seeded = |(node, note): &(usize, Note)| {
        *node == away && matches!(note, Note::SnapshotInstalled { .. })
    };
    assert!(!load.cluster.notes.iter().any(is_seeded));
    load.cluster.measure(leader, |_| Measurement::UNLIMITED);
    load.finish(2);
}

#[test]
fn writes_slow_down_as_the_log_for_a_child_grows_and_one_beyond_its_memory_is_dropped() {
    let with_memory = |load: &mut Load, memory| {
        load.cluster.measure(0, |_| Measurement { memory, ..Measurement::UNLIMITED });
    };
    let held =
        |load: &Load| load.cluster.leader(PARENT).unwrap().raft().log().bytes_after(Index::ZERO);

    let mut load = filled(Cluster::new(1, 2, 3));
    with_memory(&mut load, 64 * MIB);
    load.split(6);
    load.until("the child receives its seed", |it| {
        it.replicas(GroupId::of_shard(3)).any(|it| it.1.raft().received() > 0)
    });

    load.cluster.across_delay = Duration::from_millis(500);
    let key = parents_keys(3).next().unwrap();
    let began = load.now();
    (0..22).for_each(|_| load.put(&key, 100_000));
    assert!(load.now().since(began) > Duration::from_millis(500));
    assert!(held(&load) > 2 * MIB, "{}", held(&load));

    with_memory(&mut load, 16 * MIB);
    load.put(&key, 100_000);
    assert!(held(&load) < 3 * MIB / 2, "{}", held(&load));

    load.cluster.across_delay = Duration::ZERO;
    load.finish(6);
}
