//! Tests a rolling upgrade of a running cluster.

use crate::common::background::BackgroundLoad;
use crate::common::written::WrittenKeys;
use engine::level::Level;
use fixture::{Nodes, Setup, program};
use harness::chaos::redis::RedisClients;
use harness::cluster::Servers;
use harness::cluster::resp::{Reply, Resp};
use std::path::PathBuf;
use wait::TIMEOUT;

const SHARDS: u32 = 4;
/// The environment variable that names the older server binary for the ignored upgrade tests.
const OLDER: &str = "TERCET_OLDER";

#[test]
fn the_level_rises_once_no_node_caps_it_and_a_capped_node_is_then_refused() {
    let mut cluster = Setup::failover(3).shards(SHARDS).level_max(1).start();
    let client = cluster.client();
    let written_keys = WrittenKeys::put_many(&client, 100);
    let load = BackgroundLoad::begin(&cluster);
    for node in 1..=3 {
        assert_eq!(levels(&cluster), [Some(1); 3], "node {node} still holds it");
        cluster.stop_node(node).expect("a node stops");
        cluster.restart(node, &["--level-max", "2"]).expect("it starts and goes further");
        cluster.wait_leaders().expect("every shard is led");
    }
    cluster.await_level(2);
    load.assert_no_violation();
    written_keys.assert_present(&client);

    cluster.stop_node(2).expect("a node stops");
    let refused = cluster.restart(2, &[]).expect_err("there is no way back").to_string();
    assert!(refused.contains("E108"), "{refused}");
    cluster.restart(2, &["--level-max", "2"]).expect("it starts");
    written_keys.assert_present(&client);
}

#[test]
#[ignore = "make upgrade builds the older version that it needs"]
fn an_older_version_is_rolled_to_this_one_under_load() {
    let older = older_server();
    let mut cluster = Setup::failover(3).shards(SHARDS).version(&older).start();
    let client = cluster.client();
    let written_keys = WrittenKeys::put_many(&client, 200);
    let load = BackgroundLoad::begin(&cluster);
    let mut older_level = None;
    for node in 1..=3 {
        // Record the feature level that the older version reports. Ask node 3, because it is
        // upgraded last.
        older_level = levels(&cluster)[2];
        cluster.serve_with(program("tercetd"));
        cluster.stop_node(node).expect("a node stops");
        cluster.restart(node, &[]).expect("it starts with this version");
        cluster.wait_leaders().expect("every shard is led");
        if node == 2 {
            // Roll node 2 back, and upgrade it again. A rollback must work until all nodes are
            // upgraded.
            cluster.serve_with(older.clone());
            cluster.stop_node(node).expect("a node stops");
            cluster.restart(node, &[]).expect("it starts with the older version again");
            cluster.wait_leaders().expect("every shard is led");
            cluster.serve_with(program("tercetd"));
            cluster.stop_node(node).expect("a node stops");
            cluster.restart(node, &[]).expect("it starts with this version");
        }
        // Kill node 1, so that nodes 2 and 3 must lead. Over the three rounds, that tests leaders
        // of both versions.
        cluster.kill(1).expect("a node dies");
        cluster.wait_leaders().expect("the others go on");
        written_keys.assert_present(&client);
        cluster.restart(1, &[]).expect("it comes back");
    }
    cluster.await_level(Level::NEWEST.0);
    load.assert_no_violation();
    written_keys.assert_present(&client);

    // Try to roll node 3 back. If the upgrade raised the feature level, the older version must
    // refuse to start, and must leave the node's data intact.
    cluster.serve_with(older);
    cluster.stop_node(3).expect("a node stops");
    if older_level == Some(Level::NEWEST.0.into()) {
        cluster.restart(3, &[]).expect("it has the cluster's level");
        cluster.stop_node(3).expect("a node stops");
    } else {
        let refused = cluster.restart(3, &[]).expect_err("there is no way back").to_string();
        // The older version rejects either the new feature level (E108), or a file format that the
        // level introduced (E113).
        assert!(refused.contains("E108") || refused.contains("E113"), "{refused}");
    }
    cluster.serve_with(program("tercetd"));
    cluster.restart(3, &[]).expect("it starts with this version");
    cluster.kill(1).expect("a node dies");
    cluster.wait_leaders().expect("the others go on");
    written_keys.assert_present(&client);
}

#[test]
#[ignore = "make upgrade builds the older version that it needs"]
fn the_redis_port_serves_throughout_an_upgrade_in_the_spread_layout() {
    upgrade_under_redis_load(&[]);
}

#[test]
#[ignore = "make upgrade builds the older version that it needs"]
fn the_redis_port_serves_throughout_an_upgrade_in_the_single_layout() {
    upgrade_under_redis_load(&["--resp-layout", "single"]);
}

fn upgrade_under_redis_load(flags: &[&str]) {
    let setup = Setup::failover(3).shards(SHARDS).redis().flags(flags);
    let mut cluster = setup.version(&older_server()).start();
    let addresses = cluster.nodes().iter().filter_map(|node| node.resp).collect();
    let clients = RedisClients::start(&Servers { addresses, ..cluster.servers() }, 1);
    assert_every_port_serves(&cluster);

    cluster.serve_with(program("tercetd"));
    for node in 1..=3 {
        cluster.stop_node(node).expect("a node stops");
        cluster.restart(node, &[]).expect("it starts with this version");

        // The ports of both versions must work with leaders of both versions.
        for leader in 1..=3 {
            give_all_shards_to(&cluster, leader);
            assert_every_port_serves(&cluster);
        }
    }
    cluster.await_level(Level::NEWEST.0);
    assert_every_port_serves(&cluster);

    let report = clients.end();
    println!("{}", report.lines());
    assert!(report.violations_total == 0 && report.failures.is_empty(), "{report:?}");
}

fn give_all_shards_to(cluster: &Nodes, leader: u32) {
    for shard in 0..SHARDS {
        let line = format!("cluster transfer-leader {shard} {leader}");
        let run = || cluster.tool().args(line.split(' ')).output().expect("it starts");
        wait::until_seen(&line, run, |done| done.status.success());
    }
}

/// Asserts that scripts and transactions succeed on each node, and take effect once.
fn assert_every_port_serves(cluster: &Nodes) {
    const SCRIPT: &str = "return redis.call('INCR', KEYS[1]) + 1";
    for node in cluster.nodes() {
        let address = node.resp.expect("it has a Redis port");
        let mut redis = Resp::connect(address, cluster.credentials(), TIMEOUT).expect("it listens");
        let mut call = |command: &[&str]| redis.call(command).expect("it answers");
        let ok = Reply::Text("OK".into());
        wait::until_seen("the port serves", || call(&["SET", "count", "0"]), |it| *it == ok);

        for round in 1..=20 {
            assert_eq!(call(&["EVAL", SCRIPT, "1", "count"]), Reply::Integer(2 * round));
            call(&["WATCH", "count"]);
            call(&["MULTI"]);
            call(&["INCR", "count"]);
            assert_eq!(call(&["EXEC"]), Reply::Array(vec![Reply::Integer(2 * round)]));
        }
    }
}

fn older_server() -> PathBuf {
    let path = std::env::var_os(OLDER).unwrap_or_else(|| panic!("{OLDER} names the older tercetd"));
    PathBuf::from(path)
}

/// The cluster's feature level as each node knows it.
fn levels(cluster: &Nodes) -> Vec<Option<u64>> {
    let status = |node| cluster.status_of(node)["level"].as_u64();
    (1..=3).map(status).collect()
}
