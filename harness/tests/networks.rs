//! Tests of network faults between real nodes, each in its own network namespace.
//!
//! `make networks` runs these tests concurrently, as root: each has its own network, and most of their time is spent
//! waiting. The tests that need no namespace run with `make test`.

mod addresses;
mod distance;
mod regions;
mod restarts;
mod connection_limit;
mod silence;

use crate::common::{program, servers, three_nodes};
use client::Client;
use harness::chaos::namespaces::Network;
use harness::cluster::ask::http_get;
use harness::cluster::{Cluster, ClusterConfig};
use serde_json::Value;
use std::process::Command;
use std::time::{Duration, Instant};

/// The time limit for steps that have no guaranteed duration. It is long enough for a busy host.
const TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Creates a network for `nodes` nodes, and moves this thread into it.
fn network(nodes: u32) -> Network {
    Network::make_isolated(nodes).expect("namespaces are made: it takes root, ip and nft")
}

/// Configures three nodes in the network's first namespaces. Their WALs are small, because many clusters start at once.
fn three_in(network: &Network, test: &str) -> ClusterConfig {
    let flags = ["--segment-size", "20MiB", "--wal", "mapped"].map(String::from).into();
    ClusterConfig { homes: network.homes()[..3].into(), flags, ..three_nodes(test) }
}

fn connect(cluster: &Cluster) -> Client {
    Client::connect(servers(cluster)).expect("the cluster answers")
}

/// Waits until a condition holds, and returns the elapsed time.
#[track_caller]
fn wait(what: &str, within: Duration, mut holds: impl FnMut() -> bool) -> Duration {
    let begun = Instant::now();
    while !holds() {
        assert!(begun.elapsed() < within, "not within {within:?}: {what}");
        std::thread::sleep(POLL_INTERVAL);
    }
    begun.elapsed()
}

/// Waits until a node answers `GET path` with this status and a body that contains `says`.
#[track_caller]
fn wait_answer(cluster: &Cluster, node: u32, path: &str, status: u16, says: &str) {
    let http = cluster.nodes()[node as usize - 1].http;
    wait(&format!("node {node} answers {path} with {status} {says}"), TIMEOUT, || {
        let answer = http_get(http, path, TIMEOUT);
        answer.is_ok_and(|it| it.0 == status && String::from_utf8_lossy(&it.1).contains(says))
    });
}

/// Waits until a node reports its status, and returns the JSON array named `table` from it.
fn rows(cluster: &Cluster, node: u32, table: &str) -> Vec<Value> {
    let mut rows = None;
    wait(&format!("node {node} tells its {table}"), TIMEOUT, || {
        rows = cluster.status(node).and_then(|status| status[table].as_array().cloned());
        rows.as_ref().is_some_and(|rows| !rows.is_empty())
    });
    rows.expect("it was waited for")
}

/// Returns the nodes to which `node` has a link.
fn links(cluster: &Cluster, node: u32) -> Vec<u64> {
    let peers = rows(cluster, node, "twins").into_iter().filter(|peer| peer["linked"] == true);
    peers.filter_map(|peer| peer["node"].as_u64()).collect()
}

/// Waits until each of three nodes has a link to both others.
#[track_caller]
fn wait_linked(cluster: &Cluster) {
    wait("all are linked", TIMEOUT, || (1..=3).all(|node| links(cluster, node).len() == 2));
}

fn log(cluster: &Cluster, node: u32) -> String {
    std::fs::read_to_string(&cluster.nodes()[node as usize - 1].log).expect("a node has a log")
}

/// Kills all nodes and empties their disks, so that they bootstrap a new cluster.
fn wipe(cluster: &mut Cluster) {
    for node in 1..=3 {
        cluster.kill(node).expect("a node dies");
        cluster.lose_disk(node).expect("its disk is emptied");
    }
}

/// Runs `tercet cluster`. Returns its exit status and all its output.
fn tercet(cluster: &Cluster, arguments: &[&str]) -> (i32, String) {
    let mut command = Command::new(program("tercet"));
    command.args(["--servers", &servers(cluster).join(","), "cluster"]).args(arguments);
    let done = command.output().expect("the tool starts");
    let printed = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    (done.status.code().expect("it ends by itself"), printed)
}

/// Runs `tercet cluster`, which must succeed.
#[track_caller]
fn done(cluster: &Cluster, arguments: &[&str]) {
    let (status, printed) = tercet(cluster, arguments);
    assert_eq!(status, 0, "tercet cluster {arguments:?}: {printed}");
}
