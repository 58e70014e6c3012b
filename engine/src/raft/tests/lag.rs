//! The long log that a large shard keeps for its followers.

use super::cluster::{Cluster, World};
use crate::ids::NodeId;
use crate::limits::LOG_PINNED_BYTES_MAX;

const LEADER: NodeId = NodeId(1);
const SLOW: NodeId = NodeId(3);
const USUAL: u64 = LOG_PINNED_BYTES_MAX as u64;

/// Commits 20 MB under a log limit of `limit` bytes, after `fault` has hit a follower.
fn write_past(limit: u64, fault: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = Cluster::new(3, 7, World { preferred: Some(LEADER.0), ..World::calm() });
    (1..=3).for_each(|id| cluster.start(NodeId(id)));
    cluster.run(1_000);
    cluster.raft(LEADER).set_log_limit(limit);
    fault(&mut cluster);
    for _ in 0..40 {
        cluster.propose(LEADER, &vec![7; 500_000]).unwrap();
        cluster.turn(LEADER, |_, _, _| {});
        cluster.run(20);
    }
    cluster
}

#[test]
fn only_a_long_log_spares_a_silent_follower_the_snapshot() {
    let snapshots = [USUAL, USUAL + 1].map(|limit| {
        let mut cluster = write_past(limit, |it| it.crash(SLOW));
        cluster.run(1_000);
        assert_eq!(cluster.raft(LEADER).catch_up_rate(|_| true), None, "it slows no write");
        cluster.start(SLOW);
        cluster.run(2_000);
        cluster.checker.snapshots_installed
    });
    assert_eq!(snapshots, [1, 0]);
}

#[test]
fn writes_are_slowed_until_a_running_follower_has_caught_up() {
    let mut cluster = write_past(USUAL + 1, |it| it.node(SLOW).stalled = true);
    assert!(cluster.raft(LEADER).catch_up_rate(|_| true).is_some());
    assert_eq!(cluster.raft(LEADER).catch_up_rate(|node| node != SLOW), None);
    cluster.node(SLOW).stalled = false;
    cluster.begin_sync(SLOW);
    cluster.run(2_000);
    assert_eq!(cluster.raft(LEADER).catch_up_rate(|_| true), None);
}
