//! Tests that add, remove and replace real nodes with `tercet cluster`, while a workload runs and
//! checks its results.

use crate::common::background::BackgroundLoad;
use crate::common::written::WrittenKeys;
use fixture::{Nodes, Setup};
use serde_json::Value;

const SHARDS: u32 = 4;

#[test]
fn a_cluster_grows_replaces_a_dead_node_and_a_lost_disk_and_forgets_no_write() {
    let mut cluster = Setup::failover(3).shards(SHARDS).start();
    let client = cluster.client();
    let written_keys = WrittenKeys::put_many(&client, 100);
    let load = BackgroundLoad::begin(&cluster);

    let fourth = cluster.spawn_another().expect("a node starts");
    tercet(&cluster, &["add-node", &address(&cluster, fourth)]);
    let groups =
        cluster.await_groups("each group has 3 voters", SHARDS + 1, |it| voters(it).len() == 3);
    assert!(groups.iter().any(|it| voters(it).contains(&fourth)), "the new node keeps something");

    cluster.kill(2).expect("a node dies");
    tercet(&cluster, &["remove-node", "2"]);
    await_voters(&cluster, SHARDS, &[1, 3, 4]);

    cluster.kill(3).expect("a node dies");
    cluster.lose_disk(3).expect("its disk is lost");
    cluster.spawn(3, &[]).expect("it starts with another one");
    tercet(&cluster, &["replace-node", "3", &address(&cluster, 3)]);
    await_voters(&cluster, SHARDS, &[1, 3, 4]);

    // Kill node 1, the only node that still has its original disk. All data must then come from the
    // added node and the replaced one.
    cluster.kill(1).expect("a node dies");
    cluster.wait_leaders().expect("those that joined go on");
    load.assert_no_violation();
    written_keys.assert_present(&client);
}

/// Runs `tercet cluster`, which must succeed.
fn tercet(cluster: &Nodes, arguments: &[&str]) {
    let mut command = cluster.tool();
    command.arg("cluster").args(arguments);
    command.args(["--timeout", "2m"]);
    let done = command.output().expect("the tool starts");
    let (out, err) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    assert!(done.status.success(), "tercet cluster {arguments:?}: {out}{err}");
}

fn address(cluster: &Nodes, node: u32) -> String {
    cluster.nodes()[node as usize - 1].address.to_string()
}

/// Waits until the meta shard and all data shards have exactly these voters, which are given in
/// ascending order.
#[track_caller]
pub fn await_voters(cluster: &Nodes, shards: u32, expected: &[u32]) {
    let what = format!("each group has the voters {expected:?}");
    cluster.await_groups(&what, shards + 1, |group| voters(group) == expected);
}

/// Returns the members of a group from [`Nodes::await_groups`], in ascending order.
pub fn voters(group: &Value) -> Vec<u32> {
    let members = group["members"].as_array().into_iter().flatten();
    let mut ids: Vec<_> = members.filter_map(|it| Some(it["node"].as_u64()? as u32)).collect();
    ids.sort_unstable();
    ids
}
