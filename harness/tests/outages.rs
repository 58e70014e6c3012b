//! TTLs and delays count the time for which all nodes were down; sessions and locks do not.

use crate::common::{servers, three_nodes};
use client::Client;
use harness::cluster::{Cluster, ClusterConfig};
use std::time::{Duration, Instant};

const TTL: Duration = Duration::from_secs(4);

/// Waits until the cluster is at the level that counts outages, and every node has saved a stamp.
fn wait_for_stamps(cluster: &Cluster) {
    let until = Instant::now() + Duration::from_secs(60);
    while !cluster.nodes().iter().all(|node| node.data_dir.join("engine-00/stamp").exists()) {
        assert!(Instant::now() < until, "a node writes no stamp");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn a_key_whose_ttl_ended_during_an_outage_is_not_served_after_it() {
    for nodes in [3, 1] {
        let config = ClusterConfig { nodes, ..three_nodes(&format!("outage-{nodes}")) };
        let mut cluster = Cluster::start(config).expect("the nodes start");
        let client = Client::connect(servers(&cluster)).expect("it connects");
        wait_for_stamps(&cluster);
        client.cache().put("short", "v").ttl(TTL).wait().expect("it is put");
        client.cache().put("long", "v").ttl(1_000 * TTL).wait().expect("it is put");
        client.close();
        (1..=nodes).for_each(|node| cluster.kill(node).expect("it is killed"));
        std::thread::sleep(TTL + Duration::from_secs(2));
        (1..=nodes).for_each(|node| cluster.spawn(node, &[]).expect("it starts again"));
        cluster.wait_leaders().expect("every shard has a leader");

        let client = Client::connect(servers(&cluster)).expect("it connects");
        let has = |key| client.cache().get(key).wait().expect("it is read").is_some();
        assert_eq!((has("short"), has("long")), (false, true), "with {nodes} node(s)");
    }
}
