//! Tests of cluster changes that are blocked by permanently lost nodes.

use super::{await_healthy, await_status, fail, rows, start, succeed};
use crate::common::written::WrittenKeys;
use serde_json::json;

#[test]
fn a_removal_names_the_other_dead_node_and_both_are_removed_together() {
    let mut cluster = start(5, 1);
    let written_keys = WrittenKeys::put_many(&cluster.client(), 20);
    let voters = await_healthy(&cluster)["groups"][1]["voters"].clone();
    let voters: Vec<u32> = serde_json::from_value(voters).unwrap();
    let spares = Vec::from_iter((1..=5).filter(|it| !voters.contains(it)));
    let (first, second) = (voters[0], spares[0]);
    fail(&cluster, "remove-node 1 2 3 4 5", 1, "nothing was done");
    succeed(&cluster, &format!("remove-node {}", spares[1]));
    cluster.kill(spares[1]).unwrap();
    await_healthy(&cluster);
    cluster.kill(second).unwrap();
    // Removing `first` moves its replica to a node that has none. The only such node is `second`,
    // which is dead. The command must therefore time out, and suggest removing `second` too.
    fail(
        &cluster,
        &format!("remove-node {first} --timeout 5s"),
        6,
        &format!("remove-node {second}`"),
    );
    // Also name `spares[1]`, which was removed above. That must not prevent the removal of `first`
    // and `second`.
    succeed(&cluster, &format!("remove-node {first} {second} {} --timeout 2m", spares[1]));
    cluster.kill(first).unwrap();
    assert_eq!(rows(&await_healthy(&cluster), "nodes").len(), 2);
    written_keys.assert_present(&cluster.client());
}

#[test]
fn a_replacement_during_a_split_names_the_way_out() {
    let mut cluster = start(3, 1);
    succeed(&cluster, "split --shards 16 --no-wait");
    cluster.kill(3).unwrap();
    await_status(&cluster, "the split waits for node 3", |it| {
        it["split"]["waits_for"] == json!([3])
    });
    cluster.spawn_another().unwrap();
    let replace = format!("replace-node 3 {}", cluster.addresses()[3]);
    fail(&cluster, &replace, 1, "`tercet cluster remove-node 3`");
    succeed(&cluster, "remove-node 3 --timeout 2m");
    assert_eq!(succeed(&cluster, "split --shards 16")["shards"], 16);
}
