//! A follower that restarts from an older copy of its disk.

use super::cluster::{Cluster, World};
use crate::ids::NodeId;
use crate::raft::Progress;

const LEADER: NodeId = NodeId(1);
const OTHER: NodeId = NodeId(2);
const REVERTED: NodeId = NodeId(3);

/// Returns a cluster whose node 3 is down, and has lost entries that it acknowledged.
fn reverted() -> Cluster {
    let mut cluster = Cluster::new(3, 7, World { preferred: Some(LEADER.0), ..World::calm() });
    (1..=3).for_each(|id| cluster.start(NodeId(id)));
    cluster.run(1_000);
    let image = cluster.node(REVERTED).disk.clone();

    cluster.propose(LEADER, b"acknowledged").unwrap();
    cluster.turn(LEADER, |_, _, _| {});
    cluster.run(100);
    cluster.crash(REVERTED);
    cluster.node(REVERTED).disk = image;
    cluster
}

fn progress(cluster: &mut Cluster) -> Progress {
    *cluster.raft(LEADER).progress().iter().find(|it| it.node == REVERTED).unwrap()
}

#[test]
fn a_reverted_follower_counts_as_lost() {
    let mut cluster = reverted();
    assert!(!progress(&mut cluster).is_absent());

    cluster.start(REVERTED);
    cluster.run(200);

    assert!(progress(&mut cluster).is_absent());
}

#[test]
fn a_reverted_follower_that_the_majority_needs_gets_its_entries_again() {
    let mut cluster = reverted();

    cluster.start(REVERTED);
    cluster.crash(OTHER);
    cluster.run(1_000);

    assert!(!progress(&mut cluster).is_absent());
    let index = cluster.propose(LEADER, b"later").unwrap();
    cluster.turn(LEADER, |_, _, _| {});
    cluster.run(100);
    assert_eq!(cluster.raft(LEADER).commit(), index);
}
