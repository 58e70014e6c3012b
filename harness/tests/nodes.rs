//! Tests that add, remove and replace real nodes with `tercet cluster`, while a workload runs and checks its results.

use crate::common::background::BackgroundLoad;
use crate::common::written::WrittenKeys;
use crate::common::{program, servers, three_nodes};
use client::Client;
use harness::cluster::{Cluster, ClusterConfig};
use std::collections::BTreeSet;
use std::process::Command;
use std::time::{Duration, Instant};

const SHARDS: u32 = 4;
/// The time limit for a membership change, on a busy host.
const CHANGED_WITHIN: Duration = Duration::from_secs(120);

#[test]
fn a_cluster_grows_replaces_a_dead_node_and_a_lost_disk_and_forgets_no_write() {
    let config = ClusterConfig { shards: Some(SHARDS), ..three_nodes("nodes") };
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    let written_keys = WrittenKeys::put_many(&client, 100);
    let load = BackgroundLoad::begin(&cluster);

    let fourth = cluster.spawn_another().expect("a node starts");
    tercet(&cluster, &["add-node", &address(&cluster, fourth)]);
    wait_members(&cluster, |members| members.len() == 3);
    assert!(all_voters(&cluster).contains(&fourth), "the new node keeps something");

    cluster.kill(2).expect("a node dies");
    tercet(&cluster, &["remove-node", "2"]);
    wait_members(&cluster, |members| *members == BTreeSet::from([1, 3, 4]));

    cluster.kill(3).expect("a node dies");
    cluster.lose_disk(3).expect("its disk is lost");
    cluster.spawn(3, &[]).expect("it starts with another one");
    tercet(&cluster, &["replace-node", "3", &address(&cluster, 3)]);
    wait_members(&cluster, |members| *members == BTreeSet::from([1, 3, 4]));

    // Kill node 1, the only node that still has its original disk. All data must then come from the added node and the
    // replaced one.
    cluster.kill(1).expect("a node dies");
    cluster.wait_leaders().expect("those that joined go on");
    load.assert_no_violation();
    written_keys.assert_present(&client);
    cluster.stop().expect("the nodes stop");
}

/// Runs `tercet cluster`, which must succeed.
fn tercet(cluster: &Cluster, arguments: &[&str]) {
    let living = cluster.nodes().iter().filter(|node| cluster.pid(node.node).is_some());
    let servers: Vec<String> = living.map(|node| node.address.to_string()).collect();
    let mut command = Command::new(program("tercet"));
    command.args(["--servers", &servers.join(","), "cluster"]).args(arguments);
    command.args(["--timeout", "2m"]);
    let done = command.output().expect("the tool starts");
    let (out, err) = (String::from_utf8_lossy(&done.stdout), String::from_utf8_lossy(&done.stderr));
    assert!(done.status.success(), "tercet cluster {arguments:?}: {out}{err}");
}

fn address(cluster: &Cluster, node: u32) -> String {
    cluster.nodes()[node as usize - 1].address.to_string()
}

/// Returns the nodes that vote in any Raft group, as reported by the leaders.
fn all_voters(cluster: &Cluster) -> BTreeSet<u32> {
    members(cluster).into_iter().flatten().collect()
}

/// Returns the voters of each Raft group, as reported by its leader. Omits a group that still has a learner.
fn members(cluster: &Cluster) -> Vec<BTreeSet<u32>> {
    let mut all = Vec::new();
    for node in cluster.nodes().iter().filter(|node| cluster.pid(node.node).is_some()) {
        let Some(status) = cluster.status(node.node) else { continue };
        let groups = status["groups"].as_array().into_iter().flatten();
        for group in groups.filter(|group| group["role"] == "leader") {
            let members: Vec<_> = group["members"].as_array().into_iter().flatten().collect();
            if members.iter().all(|member| member["standing"] == "voter") {
                let ids = members.iter().filter_map(|member| member["node"].as_u64());
                all.push(ids.map(|id| id as u32).collect());
            }
        }
    }
    all
}

/// Waits until every Raft group has a leader, and the predicate `right` accepts each group's set of voters.
fn wait_members(cluster: &Cluster, right: impl Fn(&BTreeSet<u32>) -> bool) {
    let since = Instant::now();
    loop {
        let members = members(cluster);
        if members.len() == SHARDS as usize + 1 && members.iter().all(&right) {
            return;
        }
        assert!(since.elapsed() < CHANGED_WITHIN, "{members:?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}
