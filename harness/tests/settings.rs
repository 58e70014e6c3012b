//! Cluster settings and zones on real processes, changed by `tercet cluster` while clients are
//! connected.

use crate::common::background::BackgroundLoad;
use crate::common::written::WrittenKeys;
use crate::nodes::voters;
use client::admin;
use fixture::{Nodes, Setup, servers};
use serde_json::Value;
use wire::Code;
use wire::cluster::State;

#[test]
fn the_cache_and_the_limits_change_live_and_outlast_a_restart_with_the_old_flags() {
    let mut cluster = start(1, &["--cache-size", "1MiB"]);
    let client = cluster.client();
    let fill = || {
        let value = vec![7; 16 << 10];
        (0..400).for_each(|key| {
            _ = client.cache().put(format!("k{key}"), value.clone()).wait().unwrap()
        });
        (0..400)
            .filter(|key| client.cache().get(format!("k{key}")).wait().unwrap().is_some())
            .count()
    };
    assert!(fill() < 200, "3 MiB hold fewer than half of the entries");
    succeed(&cluster, "config set cache-size 8MiB");
    wait::until_eq("all entries fit", fill, 400);

    succeed(&cluster, "config set queues-max 1");
    let mut names = 0..;
    wait::until("a second queue is refused", || {
        let pushed = client.queue(format!("{{q}}{}", names.next().unwrap())).push("m").wait();
        pushed.is_err_and(|error| error.code() == Some(Code::StateFull))
    });

    let before = state(&cluster);
    refuse(&cluster, "config set cache-size 1TiB", "node 1 would need");
    refuse(&cluster, "config set cache-size 1KiB", "from 1MiB");
    refuse(&cluster, "config set replicas 5", "5 voting nodes");
    refuse(&cluster, "config set leader-zone nowhere", "no voting node is in zone nowhere");
    assert_eq!(state(&cluster), before);

    cluster.stop_node(1).unwrap();
    cluster.restart(1, &["--shards", "18", "--segment-size", "64MiB"]).unwrap();
    let log = cluster.log(1);
    for (flag, command) in [
        ("--cache-size 1MiB", "tercet cluster config set cache-size 1MiB"),
        ("--shards 18", "tercet cluster split"),
        ("--segment-size 64MiB", "tercet cluster replace-node"),
    ] {
        let ignores = format!("ignoring {flag}");
        let warns = |line: &str| ["WARN", &ignores, command].iter().all(|it| line.contains(it));
        assert!(log.lines().any(warns), "{flag}: {log}");
    }
    assert_eq!((fill(), state(&cluster).settings), (400, before.settings));
    succeed(&cluster, "config set cache-total 3MiB");
    wait::until_seen("a smaller cache evicts", fill, |&kept| kept < 200);
}

#[test]
fn five_replicas_survive_two_dead_nodes_and_shrink_to_one_under_load() {
    let mut cluster = start(5, &[]);
    let client = cluster.client();
    let (written_keys, load) =
        (WrittenKeys::put_many(&client, 50), BackgroundLoad::begin(&cluster));
    for replicas in [1, 5] {
        succeed(&cluster, &format!("config set replicas {replicas}"));
        let state = await_placed(&cluster);
        assert!(state.groups[1..].iter().all(|group| group.voters.len() == replicas));
    }
    load.assert_no_violation();
    [1, 2].into_iter().for_each(|node| cluster.kill(node).unwrap());
    written_keys.assert_present(&client);
    WrittenKeys::put_many(&client, 10).assert_present(&client);
}

#[test]
fn the_log_names_a_new_leader_and_a_lost_majority() {
    let mut cluster = start(3, &[]);
    let leader = cluster.leader(0);
    cluster.await_log(leader, "this node became the leader of ");

    (1..=3).filter(|node| *node != leader).for_each(|node| cluster.kill(node).unwrap());

    cluster.await_log(leader, "lost the majority of ");
}

#[test]
fn the_loss_of_the_largest_zone_loses_no_majority_and_leaders_keep_to_their_zone() {
    let mut cluster = start(3, &["--zone", "a"]);
    let written_keys = WrittenKeys::put_many(&cluster.client(), 50);
    for zone in ["b", "c"] {
        let node = cluster.spawn_another_with(&["--zone", zone]).unwrap();
        succeed(&cluster, &format!("add-node {}", cluster.addresses()[node as usize - 1]));
    }
    refuse(&cluster, "config set replicas 5", "at most 2 in each zone");
    succeed(&cluster, "config set leader-zone b");
    let state = await_placed(&cluster);
    assert!(state.groups.iter().all(|it| it.voters[1..] == [4, 5] && it.leader == 4), "{state:?}");
    wait::until_eq("zone b leads", || [0, 1, 2].map(|shard| cluster.leader(shard)), [4; 3]);

    let client = cluster.client();
    (1..=3).for_each(|node| cluster.kill(node).unwrap());
    written_keys.assert_present(&client);
    WrittenKeys::put_many(&client, 10).assert_present(&client);
    succeed(&cluster, "config set leader-zone c");
}

#[test]
fn initial_members_with_different_cache_sizes_agree_on_that_of_the_lowest_id() {
    let mut cluster = start(3, &[]);
    for node in 1..=3 {
        cluster.kill(node).unwrap();
        cluster.lose_disk(node).unwrap();
    }
    for (node, size) in [(1, "7MiB"), (2, "9MiB"), (3, "11MiB")] {
        cluster.spawn(node, &["--cache-size", size]).unwrap();
    }
    (1..=3).for_each(|node| _ = cluster.wait_ready(node).unwrap());
    for address in servers(&cluster) {
        assert_eq!(admin::cluster_state(&[address]).unwrap().settings.cache_total_bytes, 21 << 20);
    }
    let log = cluster.log(2);
    assert!(log.contains("ignoring --cache-size 9MiB: the cluster has 7MiB"), "{log}");
}

/// Starts nodes with 3 shards, and waits until the cluster has recorded each node's profile, which
/// includes its memory size and zone.
fn start(nodes: u32, flags: &[&str]) -> Nodes {
    let cluster = Setup::failover(nodes).shards(3).flags(flags).start();
    let is_known = || state(&cluster).nodes.iter().all(|node| node.profile.memory_bytes > 0);
    wait::until("the profiles are recorded", is_known);
    cluster
}

fn state(cluster: &Nodes) -> State {
    wait::until_ok("a node answers", || admin::cluster_state(&servers(cluster)))
}

/// Reads the cluster state, which lists the target voters of each Raft group. Waits until each
/// group's leader reports exactly those voters, and returns the state.
fn await_placed(cluster: &Nodes) -> State {
    let state = state(cluster);
    let is_placed = |group: &Value| {
        let id = group["group"].as_u64().expect("a group has an id");
        let mut wanted = state.groups[id as usize].voters.clone();
        wanted.sort_unstable();
        voters(group) == wanted
    };
    cluster.await_groups("the replicas have moved", state.groups.len() as u32, is_placed);
    state
}

/// Runs `tercet cluster`. Returns whether it succeeded, and its output.
fn run(cluster: &Nodes, line: &str) -> (bool, String) {
    let mut command = cluster.tool();
    command.args(["cluster"]).args(line.split(' '));
    let done = command.output().expect("the tool starts");
    (done.status.success(), String::from_utf8_lossy(&[done.stdout, done.stderr].concat()).into())
}

#[track_caller]
fn succeed(cluster: &Nodes, line: &str) {
    let (has_succeeded, output) = run(cluster, line);
    assert!(has_succeeded, "{line}: {output}");
}

#[track_caller]
fn refuse(cluster: &Nodes, line: &str, reason: &str) {
    let (has_succeeded, output) = run(cluster, line);
    assert!(!has_succeeded && output.contains(reason), "{line}: {output}");
}
