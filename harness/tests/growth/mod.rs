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
use fixture::{Nodes, Setup};
use load::Load;
use serde_json::{Value, json};
use wait::TIMEOUT;
use wire::layout::Layout;

const TWO_CORES: [&str; 4] = ["--cores", "2", "--engines", "2"];

#[test]
fn one_node_with_3_shards_grows_to_five_nodes_with_12_and_no_call_fails() {
    let mut cluster = start(1, 3);
    let written_keys = WrittenKeys::put_many(&cluster.client(), 100);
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
        let own = cluster.await_status(node, "it is ready", |it| it["ready"] == true);
        assert_eq!((&own["engines"], &own["shards"]), (&json!(2), &json!(12)), "node {node}");
        let groups = rows(&own, "groups");
        assert!(groups.iter().any(|it| it["shard"].is_u64()), "node {node} has no data shard");
    }
    assert_replicas_agree(&cluster);
    load.assert_no_failure();
    written_keys.assert_present(&cluster.client());
    assert_eq!(cluster.stop().unwrap(), [0_u32; 0]);
}

/// Starts nodes with one core each, and waits until the cluster is healthy.
fn start(nodes: u32, shards: u32) -> Nodes {
    start_with(Setup::failover(nodes).shards(shards).flags(&["--state-check-ms", "2000"]))
}

fn start_with(setup: Setup) -> Nodes {
    let cluster = setup.start();
    await_healthy(&cluster);
    cluster
}

fn add(cluster: &mut Nodes, flags: &[&str]) -> Value {
    let node = cluster.spawn_another_with(flags).expect("a node starts");
    succeed(cluster, &format!("add-node {}", cluster.addresses()[node as usize - 1]))
}

/// Runs `tercet cluster` with the arguments in `line`. Returns its exit status, standard output and
/// standard error.
fn run(cluster: &Nodes, line: &str) -> (i32, String, String) {
    let mut command = cluster.tool();
    command.args(["cluster"]).args(line.split(' '));
    if (line.starts_with("split") || line.starts_with("add-node")) && !line.contains("--timeout") {
        command.args(["--timeout", &TIMEOUT.as_secs().to_string()]);
    }
    let done = command.output().expect("the tool starts");
    let text = |bytes| String::from_utf8(bytes).expect("the tool prints text");
    (done.status.code().expect("no signal ends it"), text(done.stdout), text(done.stderr))
}

/// Runs `tercet cluster`, which must succeed. Returns its JSON result.
#[track_caller]
fn succeed(cluster: &Nodes, line: &str) -> Value {
    let (status, out, error) = run(cluster, &format!("{line} --json"));
    assert_eq!(status, 0, "tercet cluster {line}: {out}{error}");
    serde_json::from_str(&out).expect("the result is JSON")
}

/// Runs `tercet cluster`, and asserts that it fails with exit status `status` and a message that
/// contains `reason`.
#[track_caller]
fn fail(cluster: &Nodes, line: &str, status: i32, reason: &str) {
    let (actual, out, error) = run(cluster, line);
    assert!(actual == status && error.contains(reason), "{line}: exit {actual}: {out}{error}");
}

/// Polls `tercet cluster status` until its result satisfies `holds`, and returns that result.
#[track_caller]
fn await_status(cluster: &Nodes, what: &str, holds: impl Fn(&Value) -> bool) -> Value {
    wait::until_ok(what, || {
        let (_, out, error) = run(cluster, "status --json");
        let status = serde_json::from_str(&out).unwrap_or_default();
        if holds(&status) { Ok(status) } else { Err(out + &error) }
    })
}

#[track_caller]
fn await_healthy(cluster: &Nodes) -> Value {
    await_status(cluster, "the cluster is healthy", |status| status["settled"] == true)
}

/// Waits until the periodic comparison of replica states has covered every replica of a data shard.
/// Asserts that no replica has diverged.
fn assert_replicas_agree(cluster: &Nodes) {
    let is_checked = |group: &Value| group["group"] == 0 || group["checked_index"] != 0;
    for node in cluster.nodes() {
        cluster.await_status(node.node, "each replica is checked", |it| {
            rows(it, "groups").iter().all(is_checked)
        });
    }
    assert_eq!(cluster.diverged(), [].into());
}

fn rows<'a>(document: &'a Value, list: &str) -> &'a [Value] {
    document[list].as_array().unwrap_or_else(|| panic!("no list {list} in {document}"))
}

/// Returns a name that belongs to `shard` once the cluster has `shards` shards.
fn name_in(shard: u32, shards: u32, prefix: &str) -> String {
    let mut names = (0_u32..).map(|number| format!("{prefix}-{number}"));
    names.find(|name| Layout::even(shards).shard(name.as_bytes()) == shard).expect("one fits")
}
