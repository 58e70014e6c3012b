//! Tests a rolling upgrade of a running cluster.

use crate::common::background::BackgroundLoad;
use crate::common::written::WrittenKeys;
use crate::common::{program, servers, three_nodes};
use client::Client;
use engine::level::Level;
use harness::cluster::{Cluster, ClusterConfig};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const SHARDS: u32 = 4;
/// The time limit for the cluster to raise its feature level, on a busy host.
const RAISED_WITHIN: Duration = Duration::from_secs(60);
/// The environment variable that names the older server binary for the ignored upgrade test.
const OLDER: &str = "TERCET_OLDER";

#[test]
fn the_level_rises_once_no_node_caps_it_and_a_capped_node_is_then_refused() {
    let mut config = ClusterConfig { shards: Some(SHARDS), ..three_nodes("held-level") };
    config.flags = ["--level-max", "1"].map(String::from).into();
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    let written_keys = WrittenKeys::put_many(&client, 100);
    let load = BackgroundLoad::begin(&cluster);
    for node in 1..=3 {
        assert_eq!(levels(&cluster), [Some(1); 3], "node {node} still holds it");
        cluster.stop_node(node).expect("a node stops");
        cluster.restart(node, &["--level-max", "2"]).expect("it starts and goes further");
        cluster.wait_leaders().expect("every shard is led");
    }
    wait_level(&cluster, 2);
    load.assert_no_violation();
    written_keys.assert_present(&client);

    cluster.stop_node(2).expect("a node stops");
    let refused = cluster.restart(2, &[]).expect_err("there is no way back").to_string();
    assert!(refused.contains("E108"), "{refused}");
    cluster.restart(2, &["--level-max", "2"]).expect("it starts");
    written_keys.assert_present(&client);
    cluster.stop().expect("the nodes stop");
}

#[test]
#[ignore = "make upgrade builds the older version that it needs"]
fn an_older_version_is_rolled_to_this_one_under_load() {
    let older = std::env::var_os(OLDER).map(PathBuf::from);
    let older = older.unwrap_or_else(|| panic!("{OLDER} names the older tercetd"));
    let config = ClusterConfig { shards: Some(SHARDS), ..three_nodes("upgrade") };
    let mut cluster = Cluster::start(ClusterConfig { tercetd: Some(older.clone()), ..config })
        .expect("three older nodes start");
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    let written_keys = WrittenKeys::put_many(&client, 200);
    let load = BackgroundLoad::begin(&cluster);
    let mut older_level = None;
    for node in 1..=3 {
        // Record the feature level that the older version reports. Ask node 3, because it is upgraded last.
        older_level = levels(&cluster)[2];
        cluster.serve_with(program("tercetd"));
        cluster.stop_node(node).expect("a node stops");
        cluster.restart(node, &[]).expect("it starts with this version");
        cluster.wait_leaders().expect("every shard is led");
        if node == 2 {
            // Roll node 2 back, and upgrade it again. A rollback must work until all nodes are upgraded.
            cluster.serve_with(older.clone());
            cluster.stop_node(node).expect("a node stops");
            cluster.restart(node, &[]).expect("it starts with the older version again");
            cluster.wait_leaders().expect("every shard is led");
            cluster.serve_with(program("tercetd"));
            cluster.stop_node(node).expect("a node stops");
            cluster.restart(node, &[]).expect("it starts with this version");
        }
        // Kill node 1, so that nodes 2 and 3 must lead. Over the three rounds, that tests leaders of both versions.
        cluster.kill(1).expect("a node dies");
        cluster.wait_leaders().expect("the others go on");
        written_keys.assert_present(&client);
        cluster.restart(1, &[]).expect("it comes back");
    }
    wait_level(&cluster, Level::NEWEST.0.into());
    load.assert_no_violation();
    written_keys.assert_present(&client);

    // Try to roll node 3 back. If the upgrade raised the feature level, the older version must refuse to start, and
    // must leave the node's data intact.
    cluster.serve_with(older);
    cluster.stop_node(3).expect("a node stops");
    if older_level == Some(Level::NEWEST.0.into()) {
        cluster.restart(3, &[]).expect("it has the cluster's level");
        cluster.stop_node(3).expect("a node stops");
    } else {
        let refused = cluster.restart(3, &[]).expect_err("there is no way back").to_string();
        // The older version rejects either the new feature level (E108), or a file format that the level introduced
        // (E113).
        assert!(refused.contains("E108") || refused.contains("E113"), "{refused}");
    }
    cluster.serve_with(program("tercetd"));
    cluster.restart(3, &[]).expect("it starts with this version");
    cluster.kill(1).expect("a node dies");
    cluster.wait_leaders().expect("the others go on");
    written_keys.assert_present(&client);
    cluster.stop().expect("the nodes stop");
}

/// The cluster's feature level as each node knows it.
fn levels(cluster: &Cluster) -> Vec<Option<u64>> {
    let status = |node| cluster.status(node).and_then(|status| status["level"].as_u64());
    (1..=3).map(status).collect()
}

fn wait_level(cluster: &Cluster, level: u64) {
    let since = Instant::now();
    while levels(cluster) != [Some(level); 3] {
        assert!(since.elapsed() < RAISED_WITHIN, "{:?}", levels(cluster));
        std::thread::sleep(Duration::from_millis(50));
    }
}
