//! Tests of lent budgets, and of the checks that precede a change of the cluster.

use super::{await_status, fail, run, start_with, succeed};
use client::namespaces::{OnFull, Policy};
use client::{Client, Code};
use fixture::{Nodes, Setup};

const VALUE_BYTES: usize = 64_000;

fn start(nodes: u32, shards: u32, flags: &str) -> (Nodes, Client) {
    let flags: Vec<_> = flags.split(' ').collect();
    let cluster = start_with(Setup::failover(nodes).shards(shards).flags(&flags));
    let client = cluster.client();
    client
        .cache()
        .namespaces()
        .set_with("kept", Policy::DEFAULT, OnFull::Refuse)
        .wait()
        .expect("it needs no budget");
    (cluster, client)
}

/// Writes until the budget is used up, and returns the size of what was written, in MiB. Below
/// `mib_min`, a refusal only means that a loan has not arrived yet.
fn fill(
    refusal: Code,
    mib_min: usize,
    write: impl Fn(usize, Vec<u8>) -> Result<u64, client::Error>,
) -> usize {
    let mut written = 0;
    let write_until_refused = || loop {
        match write(written, vec![1; VALUE_BYTES]) {
            Ok(_) => written += 1,
            Err(error) => {
                assert_eq!(error.code(), Some(refusal));
                break (written * VALUE_BYTES) >> 20;
            }
        }
    };
    wait::until_seen(&format!("{mib_min} MiB are written"), write_until_refused, |&mib| {
        mib >= mib_min
    })
}

#[test]
fn one_name_takes_most_of_the_budget_and_keeps_it_through_a_paused_split() {
    let (cluster, client) = start(1, 4, "--cache-size 4MiB --queue-disk 32MiB");
    let put = |number, value| client.cache().put(format!("kept/{{one}}{number}"), value).wait();
    (0..150).for_each(|number| _ = put(number, vec![1; 8]).unwrap());
    let queued = fill(Code::QueueDisk, 25, |_, value| client.queue("jobs").push(value).wait());
    assert!(queued < 32, "{queued} MiB");
    let before = fill(Code::StateFull, 10, put);
    assert!(before < 16, "{before} MiB");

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
    await_status(&cluster, "the split is paused", |status| status["split"]["paused"] == true);
    assert!(run(&cluster, "split").2.contains("split --resume"));
    assert_eq!(succeed(&cluster, "split --resume")["shards"], 16);
    (0..20).for_each(|number| {
        _ = client.cache().delete(format!("kept/{{one}}{number}")).wait().unwrap()
    });
    (0..10).for_each(|number| _ = put(number, vec![2; VALUE_BYTES]).unwrap());
}

#[test]
fn a_budget_that_a_later_shard_refuses_is_undone_in_the_earlier_ones() {
    let (_cluster, client) = start(1, 4, "--cache-size 4MiB");
    let namespaces = client.cache().namespaces();
    let small = Policy { bytes_max: 64 << 10, ttl_ms: 60_000, ..Policy::DEFAULT };
    namespaces.set_with("old", small, OnFull::Refuse).wait().unwrap();

    // These keys leave room for the budget in one or two of the four shards.
    for number in 0..120 {
        client.cache().put(format!("kept/{{one}}{number}"), vec![1; VALUE_BYTES]).wait().unwrap();
    }

    let large = Policy { bytes_max: 3 << 20, ttl_ms: 5_000, ..Policy::DEFAULT };
    for name in ["new", "old"] {
        let before = namespaces.get(name).wait().unwrap();
        let error = namespaces.set_with(name, large, OnFull::Evict).wait().unwrap_err();

        assert_eq!(error.code(), Some(Code::BudgetUnfit));
        assert_eq!(namespaces.get(name).wait().unwrap(), before, "{name}");
    }
    let listed = namespaces.list_with_eviction().wait().unwrap();
    assert!(listed.iter().all(|(it, _)| it.shards_apart == 0), "{listed:?}");

    let beyond_share = Policy { bytes_max: 4 << 20, ..Policy::DEFAULT };
    let error = namespaces.set("new", beyond_share).wait().unwrap_err();
    assert!(error.to_string().contains("tercet cluster limit"), "{error}");
}

#[test]
fn a_node_that_would_fill_a_queue_gets_no_replicas_until_it_has_room() {
    let (mut cluster, client) = start(1, 1, "--cache-size 4MiB");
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
    let (cluster, client) = start(2, 2, "--cache-size 90MiB --memory 160MiB");
    succeed(&cluster, "config set replicas 1");
    await_status(&cluster, "shard 0 has one voter", |it| {
        it["settled"] == true && it["groups"][1]["voters"][1].is_null()
    });
    (0..2_100).for_each(|it| {
        _ = client.cache().put(it.to_string(), vec![1; VALUE_BYTES]).wait().unwrap()
    });
    fail(&cluster, "remove-node 2 --dry-run", 1, "the change would be refused: node 1 needs");
    fail(&cluster, "remove-node 2", 1, "MiB of memory for its new replicas");
    assert_eq!(succeed(&cluster, "plan")["moves"], serde_json::json!([]));
}
