//! Tests of network faults between real nodes, each in its own network namespace.
//!
//! `make networks` runs these tests concurrently, as root: each has its own network, and most of
//! their time is spent waiting. The tests that need no namespace run with `make test-system`.

mod addresses;
mod distance;
mod regions;
mod relays;
mod restarts;
mod connection_limit;
mod silence;

use fixture::{Elections, Nodes, Setup};
use harness::chaos::namespaces::Network;
use harness::cluster::ask::http_get;
use serde_json::Value;
use wait::TIMEOUT;

/// Creates a network for `nodes` nodes, and moves this thread into it.
fn network(nodes: u32) -> Network {
    Network::make_isolated(nodes).expect("namespaces are made: it takes root, ip and nft")
}

/// Describes three nodes in the network's first namespaces.
///
/// These tests measure how the default timeouts behave on a faulty network, so they run apart from
/// all others.
fn three_in(network: &Network) -> Setup {
    let mut setup = Setup::new(3, Elections::Default);
    setup.config.homes = network.homes()[..3].into();
    setup
}

/// Waits until a node answers `GET path` with this status and a body that contains `says`.
#[track_caller]
fn wait_answer(cluster: &Nodes, node: u32, path: &str, status: u16, says: &str) {
    let http = cluster.nodes()[node as usize - 1].http;
    wait::until_ok(&format!("node {node} answers {path} with {status} {says}"), || {
        let (seen, body) = http_get(http, path, TIMEOUT).map_err(|why| why.to_string())?;
        let body = String::from_utf8_lossy(&body);
        if seen == status && body.contains(says) { Ok(()) } else { Err(format!("{seen} {body}")) }
    });
}

/// Waits until a node reports its status, and returns the JSON array named `table` from it.
fn rows(cluster: &Nodes, node: u32, table: &str) -> Vec<Value> {
    let status =
        cluster.await_status(node, &format!("there are {table}"), |it| !it[table][0].is_null());
    status[table].as_array().expect("it has a row").clone()
}

/// Returns the nodes to which `node` has a link.
fn links(cluster: &Nodes, node: u32) -> Vec<u64> {
    let peers = rows(cluster, node, "twins").into_iter().filter(|peer| peer["linked"] == true);
    peers.filter_map(|peer| peer["node"].as_u64()).collect()
}

/// Waits until each of three nodes has a link to both others.
#[track_caller]
fn wait_linked(cluster: &Nodes) {
    wait::until_eq("all are linked", || [1, 2, 3].map(|node| links(cluster, node).len()), [2; 3]);
}

/// Kills all nodes and empties their disks, so that they bootstrap a new cluster.
fn wipe(cluster: &mut Nodes) {
    for node in 1..=3 {
        cluster.kill(node).expect("a node dies");
        cluster.lose_disk(node).expect("its disk is emptied");
    }
}

/// Runs `tercet cluster`. Returns its exit status and all its output.
fn tercet(cluster: &Nodes, arguments: &[&str]) -> (i32, String) {
    let mut command = cluster.tool();
    command.args(["cluster"]).args(arguments);
    let done = command.output().expect("the tool starts");
    let printed = String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into_owned();
    (done.status.code().expect("it ends by itself"), printed)
}

/// Runs `tercet cluster`, which must succeed.
#[track_caller]
fn done(cluster: &Nodes, arguments: &[&str]) {
    let (status, printed) = tercet(cluster, arguments);
    assert_eq!(status, 0, "tercet cluster {arguments:?}: {printed}");
}
