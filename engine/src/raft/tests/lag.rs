//! The long log that a large shard keeps for its followers.

use super::cluster::{Cluster, World};
use crate::ids::NodeId;
use crate::limits::LOG_PINNED_BYTES_MAX;

const LEADER: NodeId = NodeId(1);
const SLOW: NodeId = NodeId(3);

/// Commits 20 MB after `fault` has hit a follower.
fn write_past(is_long: bool, fault: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::new(3, 7, World { preferred: Some(LEADER.0), ..World::calm() });
    (1..=3).for_each(|id| cluster.start(NodeId(id)));
    cluster.run(1_000);
    for id in 1..=3 {
        cluster
            .raft(NodeId(id))
            .set_log_limit(LOG_PINNED_BYTES_MAX as u64, is_long.then_some(8 << 20));
    }
    fault(&mut cluster);
    write(&mut cluster, 40);
    cluster
}

fn write(cluster: &mut Cluster, entries: u32) {
    for _ in 0..entries {
        cluster.propose(LEADER, &vec![7; 500_000]).unwrap();
        cluster.turn(LEADER, |_, _, _| {});
        cluster.run(20);
    }
}

#[test]
fn only_a_long_log_spares_a_silent_follower_the_snapshot() {
    let snapshots = [false, true].map(|is_long| {
        let mut cluster = write_past(is_long, |it| it.crash(SLOW));
        cluster.run(1_000);
        assert_eq!(cluster.raft(LEADER).lag_bytes(|_| true), 0, "it slows no write");
        cluster.start(SLOW);
        cluster.run(2_000);
        cluster.checker.snapshots_installed
    });
    assert_eq!(snapshots, [1, 0]);
}

#[test]
fn writes_are_slowed_until_a_running_follower_has_caught_up() {
    let mut cluster = write_past(true, |it| it.node(SLOW).stalled = true);
    assert!(cluster.raft(LEADER).lag_bytes(|_| true) > 19_000_000);
    assert_eq!(cluster.raft(LEADER).lag_bytes(|node| node != SLOW), 0);
    cluster.node(SLOW).stalled = false;
    cluster.begin_sync(SLOW);
    cluster.run(2_000);
    assert_eq!(cluster.raft(LEADER).lag_bytes(|_| true), 0);
}

#[test]
fn a_follower_whose_disk_hangs_stops_slowing_writes() {
    let mut cluster = write_past(true, |it| it.node(SLOW).stalled = true);
    let is_slowed = [170_000, 20_000].map(|ms| {
        cluster.run(ms);
        cluster.raft(LEADER).lag_bytes(|_| true) > 0
    });
    assert_eq!(is_slowed, [true, false]);
}

#[test]
fn a_new_leader_with_a_long_log_has_the_large_entries_that_a_follower_missed() {
    let snapshots = [false, true].map(|is_long| {
        let mut cluster = write_past(is_long, |_| {});
        cluster.crash(SLOW);
        write(&mut cluster, 10);
        cluster.crash(LEADER);
        cluster.start(SLOW);
        cluster.run(3_000);
        assert!(cluster.raft(NodeId(2)).is_leader());
        cluster.checker.snapshots_installed
    });
    assert_eq!(snapshots, [1, 0]);
}
