//! Tests, on real processes, of adding shards, nodes and engines with `tercet cluster`.

mod addresses;
mod crash;
mod dead_nodes;
mod input;
mod load;
mod readers;
mod resources;
mod survivors;
mod wal;

use crate::common::written::WrittenKeys;
use crate::common::{program, servers, three_nodes};
use client::{Client, Config};
use harness::cluster::{Cluster, ClusterConfig};
use load::Load;
use serde_json::{Value, json};
use std::process::Command;
use std::time::{Duration, Instant};
use wire::layout::Layout;

/// The time limit for one step of a test, on a busy host.
const TIMEOUT: Duration = Duration::from_secs(60);
const TWO_CORES: [&str; 4] = ["--cores", "2", "--engines", "2"];

#[test]
fn one_node_with_3_shards_grows_to_five_nodes_with_12_and_no_call_fails() {
    let mut cluster = start("growth", 1, 3);
    let written_keys = WrittenKeys::put_many(&connect(&cluster), 100);
    let mut load = Load::begin(&cluster);

    assert_eq!(succeed(&cluster, "split")["shards"], 6);
    load.await_progress();
    add(&mut cluster, &[]);
    add(&mut cluster, &TWO_CORES);
    load.add_partitions();
    for node in [1, 2] {
        let stopped = cluster.stop_node(node).unwrap();
        assert!(stopped.is_some_and(|status| status.success()), "{}", cluster.log_tail(node));
        cluster.restart(node, &["--cores", "2"]).unwrap();
        await_healthy(&cluster);
    }
    load.await_progress();
    assert_eq!(succeed(&cluster, "split --shards 12")["shards"], 12);
    add(&mut cluster, &TWO_CORES);
    add(&mut cluster, &TWO_CORES);
    load.await_progress();

    let status = await_healthy(&cluster);
    assert_eq!((&status["shards"], &status["split"]), (&json!(12), &Value::Null));
    assert_eq!(rows(&status, "groups").len(), 13);
    assert_eq!(rows(&status, "nodes").len(), 5);
    for node in 1..=5 {
        let own = await_node(&cluster, node, |it| it["ready"] == true);
        assert_eq!((&own["engines"], &own["shards"]), (&json!(2), &json!(12)), "node {node}");
        let groups = rows(&own, "groups");
        assert!(groups.iter().any(|it| it["shard"].is_u64()), "node {node} has no data shard");
    }
    assert_replicas_agree(&cluster);
    load.assert_no_failure();
    written_keys.assert_present(&connect(&cluster));
    assert_eq!(cluster.stop().unwrap(), [0_u32; 0]);
}

/// Starts nodes with one core each, and waits until the cluster reaches the feature level that allows it to grow.
fn start(test: &str, nodes: u32, shards: u32) -> Cluster {
    // Use long election timeouts, because up to ten unoptimised engines share the host with other tests.
    let flags =
        "--election-timeout-min-ms 600 --election-timeout-max-ms 1200 --state-check-ms 2000";
    let flags = flags.split(' ').chain(["--segment-size", "20MiB"]).map(String::from).collect();
    let config = ClusterConfig { nodes, shards: Some(shards), flags, ..three_nodes(test) };
    let cluster = Cluster::start(config).expect("the nodes start");
    cluster.wait_level(engine::level::Level::SCALING.0).expect("the feature level rises");
    await_healthy(&cluster);
    cluster
}

fn connect(cluster: &Cluster) -> Client {
    let config = Config::new(servers(cluster)).deadline(TIMEOUT / 2).session_ttl(TIMEOUT / 2);
    config.connect().expect("the cluster answers")
}

fn add(cluster: &mut Cluster, flags: &[&str]) -> Value {
    let node = cluster.spawn_another_with(flags).expect("a node starts");
    succeed(cluster, &format!("add-node {}", cluster.addresses()[node as usize - 1]))
}

/// Runs `tercet cluster` with the arguments in `line`. Returns its exit status, standard output and standard error.
fn run(cluster: &Cluster, line: &str) -> (i32, String, String) {
    let mut command = Command::new(program("tercet"));
    command.args(["--servers", &servers(cluster).join(","), "cluster"]).args(line.split(' '));
    if (line.starts_with("split") || line.starts_with("add-node")) && !line.contains("--timeout") {
        command.args(["--timeout", &TIMEOUT.as_secs().to_string()]);
    }
    let done = command.output().expect("the tool starts");
    let text = |bytes| String::from_utf8(bytes).expect("the tool prints text");
    (done.status.code().expect("no signal ends it"), text(done.stdout), text(done.stderr))
}

/// Runs `tercet cluster`, which must succeed. Returns its JSON result.
#[track_caller]
fn succeed(cluster: &Cluster, line: &str) -> Value {
    let (status, out, error) = run(cluster, &format!("{line} --json"));
    assert_eq!(status, 0, "tercet cluster {line}: {out}{error}");
    serde_json::from_str(&out).expect("the result is JSON")
}

/// Runs `tercet cluster`, and asserts that it fails with exit status `status` and a message that contains `reason`.
#[track_caller]
fn fail(cluster: &Cluster, line: &str, status: i32, reason: &str) {
    let (actual, out, error) = run(cluster, line);
    assert!(actual == status && error.contains(reason), "{line}: exit {actual}: {out}{error}");
}

/// Polls `tercet cluster status` until its result satisfies `holds`, and returns that result.
#[track_caller]
fn await_status(cluster: &Cluster, holds: impl Fn(&Value) -> bool) -> Value {
    let since = Instant::now();
    loop {
        let (_, out, error) = run(cluster, "status --json");
        let status = serde_json::from_str(&out).unwrap_or_default();
        if holds(&status) {
            return status;
        }
        assert!(since.elapsed() < TIMEOUT, "{out}{error}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[track_caller]
fn await_healthy(cluster: &Cluster) -> Value {
    await_status(cluster, |status| status["settled"] == true)
}

/// Waits until the periodic comparison of replica states has covered every replica of a data shard. Asserts that no
/// replica has diverged.
fn assert_replicas_agree(cluster: &Cluster) {
    let is_checked = |group: &Value| group["group"] == 0 || group["checked_index"] != 0;
    for node in cluster.nodes() {
        let own = await_node(cluster, node.node, |it| rows(it, "groups").iter().all(is_checked));
        for group in rows(&own, "groups") {
            assert_eq!(group["diverged"], json!([]), "group {}", group["group"]);
        }
    }
}

/// Polls a node's `/status` until it satisfies `holds`, and returns that status document.
#[track_caller]
fn await_node(cluster: &Cluster, node: u32, holds: impl Fn(&Value) -> bool) -> Value {
    let since = Instant::now();
    loop {
        match cluster.status(node) {
            Some(status) if holds(&status) => return status,
            status => assert!(since.elapsed() < TIMEOUT, "node {node}: {}", json!(status)),
        }
        std::thread::sleep(Duration::from_millis(100));
    }
}

fn rows<'a>(document: &'a Value, list: &str) -> &'a [Value] {
    document[list].as_array().unwrap_or_else(|| panic!("no list {list} in {document}"))
}

/// Returns a name that belongs to `shard` once the cluster has `shards` shards.
fn name_in(shard: u32, shards: u32, prefix: &str) -> String {
    let mut names = (0_u32..).map(|number| format!("{prefix}-{number}"));
    names.find(|name| Layout::even(shards).shard(name.as_bytes()) == shard).expect("one fits")
}
