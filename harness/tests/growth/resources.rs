//! Tests of lent budgets, and of the checks that precede a change of the cluster.

use super::{await_healthy, await_status, connect, fail, run, succeed};
use crate::common::three_nodes;
use client::namespaces::{OnFull, Policy};
use client::{Client, Code};
use harness::cluster::{Cluster, ClusterConfig};

const VALUE_BYTES: usize = 64_000;

fn start(test: &str, nodes: u32, shards: u32, flags: &str) -> (Cluster, Client) {
    let timeouts = "--election-timeout-min-ms 600 --election-timeout-max-ms 1200".split(' ');
    let flags = timeouts.chain(flags.split(' ')).map(String::from).collect();
    let cluster =
        Cluster::start(ClusterConfig { nodes, shards: Some(shards), flags, ..three_nodes(test) })
            .expect("the nodes start");
    cluster.wait_level(engine::level::Level::LENDING.0).expect("the feature level rises");
    await_healthy(&cluster);
    let client = connect(&cluster);
    client
        .cache()
        .namespaces()
        .set_with("kept", Policy::DEFAULT, OnFull::Refuse)
        .wait()
        .expect("it needs no budget");
    (cluster, client)
}

/// Writes until two refusals in a row, and returns the size of what was written, in MiB. A single refusal may only mean
/// that a loan was slow on this busy host.
fn fill(refusal: Code, write: impl Fn(usize, Vec<u8>) -> Result<u64, client::Error>) -> usize {
    let fits = |number: &usize| {
        (0..2).any(|_| {
            let refused = write(*number, vec![1; VALUE_BYTES]).inspect_err(|error| {
                assert_eq!(error.code(), Some(refusal));
                std::thread::sleep(std::time::Duration::from_secs(2));
            });
            refused.is_ok()
        })
    };
    ((0..).take_while(fits).count() * VALUE_BYTES) >> 20
}

#[test]
fn one_name_takes_most_of_the_budget_and_keeps_it_through_a_paused_split() {
    let (cluster, client) = start("resources-lend", 1, 4, "--cache-size 4MiB --queue-disk 32MiB");
    let put = |number, value| client.cache().put(format!("kept/{{one}}{number}"), value).wait();
    (0..150).for_each(|number| _ = put(number, vec![1; 8]).unwrap());
    let queued = fill(Code::QueueDisk, |_, value| client.queue("jobs").push(value).wait());
    assert!((25..32).contains(&queued), "{queued} MiB");
    let before = fill(Code::StateFull, put);
    assert!((10..16).contains(&before), "{before} MiB");

    let cost = succeed(&cluster, "split --dry-run");
    assert!(cost["nodes"][0]["memory_bytes"].as_u64() > Some(10 << 20), "{cost}");
    let smaller = succeed(&cluster, "config set cache-total 8MiB --dry-run");
    assert!(
        smaller["warnings"][0].as_str().unwrap().starts_with("namespace \"kept\" would be full")
    );
    assert_eq!(succeed(&cluster, "config get")["cache-size"], 4 << 20, "nothing has changed");

    fail(&cluster, "split --pause", 1, "no split is in progress");
    let (transport, addresses) = cluster.servers().admin().unwrap();
    transport.cluster_split(&addresses, 16).unwrap();
    transport.cluster_pause_split(&addresses, true).unwrap();
    assert!(succeed(&cluster, "split --pause")["shards"].as_u64() < Some(16));
    await_status(&cluster, |status| status["split"]["paused"] == true);
    assert!(run(&cluster, "split").2.contains("split --resume"));
    assert_eq!(succeed(&cluster, "split --resume")["shards"], 16);
    (0..20).for_each(|number| {
        _ = client.cache().delete(format!("kept/{{one}}{number}")).wait().unwrap()
    });
    (0..10).for_each(|number| _ = put(number, vec![2; VALUE_BYTES]).unwrap());
}

#[test]
fn a_node_that_would_fill_a_queue_gets_no_replicas_until_it_has_room() {
    let (mut cluster, client) = start("resources-join", 1, 1, "--cache-size 4MiB");
    (0..300).for_each(|_| _ = client.queue("jobs").push(vec![1; VALUE_BYTES]).wait().unwrap());
    let node = cluster.spawn_another_with(&["--queue-disk", "16MiB"]).unwrap();
    let add = format!("add-node {}", cluster.addresses()[1]);
    fail(&cluster, &add, 1, "gets no replicas: queue \"jobs\" would be full");
    client.queue("jobs").push("more").wait().unwrap();
    cluster.stop_node(node).unwrap();
    cluster.restart(node, &["--queue-disk", "64MiB"]).unwrap();
    assert_eq!(succeed(&cluster, &add)["settled"], true);
}

#[test]
fn a_removal_is_refused_if_the_other_node_lacks_the_memory() {
    let (cluster, client) = start("resources-remove", 2, 2, "--cache-size 90MiB --memory 160MiB");
    succeed(&cluster, "config set replicas 1");
    await_status(&cluster, |it| it["settled"] == true && it["groups"][1]["voters"][1].is_null());
    (0..2_100).for_each(|it| {
        _ = client.cache().put(it.to_string(), vec![1; VALUE_BYTES]).wait().unwrap()
    });
    fail(&cluster, "remove-node 2 --dry-run", 1, "the change would be refused: node 1 needs");
    fail(&cluster, "remove-node 2", 1, "MiB of memory for its new replicas");
    assert_eq!(succeed(&cluster, "plan")["moves"], serde_json::json!([]));
}
