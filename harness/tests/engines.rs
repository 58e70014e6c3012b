//! Tests of nodes that change their engine count, and of clusters whose nodes have different engine
//! counts.

use crate::common::background::BackgroundLoad;
use crate::common::written::WrittenKeys;
use client::{Client, Code};
use engine::level::Level;
use fixture::{Nodes, Setup};
use wait::TIMEOUT;

const SHARDS: u32 = 6;
/// The number of queued messages, which is enough to spill pages to disk.
const MESSAGES: u32 = 150;

fn start(setup: Setup) -> (Nodes, Client) {
    let flags = ["--queue-memory", "4MiB", "--segment-size", "17MiB", "--segments-max", "4"];
    let cluster = setup.shards(SHARDS).flags(&flags).start();
    let client = cluster.client();
    (cluster, client)
}

/// Waits until every node has saved the feature level that allows changing the engine count.
fn wait_level(cluster: &Nodes) {
    for node in cluster.nodes() {
        wait::until("the manifest has the feature level", || {
            let text = std::fs::read_to_string(node.data_dir.join("MANIFEST")).expect("it exists");
            let table = text.lines().find_map(|line| line.strip_prefix("nodes = "));
            let bytes =
                table.and_then(|it| node::storage::data_dir::unhex_all(it.trim_matches('"')));
            let members = engine::machine::meta::Meta::restore(&bytes.unwrap_or_default());
            members.is_ok_and(|members| members.level() >= Level::SCALING)
        });
    }
}

/// Restarts a node with `flags`, and returns the number of engines that it then runs.
fn restart(cluster: &mut Nodes, node: u32, flags: &[&str]) -> u64 {
    cluster.stop_node(node).expect("the node stops");
    cluster.restart(node, flags).expect("the node starts");
    cluster.wait_leaders().expect("every shard has a leader");
    engines(cluster, node)
}

fn engines(cluster: &Nodes, node: u32) -> u64 {
    cluster.status_of(node)["engines"].as_u64().expect("it is a number")
}

fn payload(number: u32) -> Vec<u8> {
    format!("{number:07};").repeat(2_000).into_bytes()
}

#[test]
fn one_node_uses_a_second_core_and_keeps_its_keys_locks_and_messages() {
    let (mut cluster, client) = start(Setup::one_node());
    wait_level(&cluster);
    let queues = ["a", "b", "c", "d"];
    for (queue, number) in queues.iter().flat_map(|it| (0..MESSAGES).map(move |n| (*it, n))) {
        client.queue(queue).push(payload(number)).wait().expect("a push is acknowledged");
    }
    // Fill the WAL, so that the shards take snapshots that refer to the queue's page files.
    for key in 0..40 {
        let put = || client.cache().put(format!("filler-{}", key % 8), vec![0; 1_000_000]).wait();
        wait::until_ok("the WAL has room", put);
    }
    let written_keys = WrittenKeys::put_many(&client, 100);
    let names = Vec::from_iter((0..8).map(|lock| format!("lock-{lock}")));
    let lock = |name: &String| client.lock(name.clone()).acquire().wait().expect("it is free");
    let guards = Vec::from_iter(names.iter().map(lock));

    cluster.kill(1).expect("the node dies");
    assert_eq!(restart(&mut cluster, 1, &["--cores", "2"]), 2);
    assert_eq!(cluster.status_of(1)["threads"], 2);
    let second = cluster.nodes()[0].data_dir.join("engine-01");
    for moved in ["snapshots", "pages"] {
        assert!(second.join(moved).read_dir().expect("it exists").next().is_some(), "{moved}");
    }
    written_keys.assert_present(&client);
    let other = cluster.client();
    for (name, guard) in names.iter().zip(guards) {
        let take = || other.lock(name.clone()).try_once().acquire().wait();
        assert_eq!(take().err().and_then(|it| it.code()), Some(Code::LockHeld), "{name}");
        let fence = guard.fence();
        guard.release().wait().expect("its holder releases it");
        assert!(take().expect("it is free").fence() > fence);
    }

    assert_eq!(restart(&mut cluster, 1, &["--cores", "1"]), 2, "fewer cores keep the engines");
    assert_eq!(restart(&mut cluster, 1, &["--cores", "2", "--engines", "1"]), 1);
    written_keys.assert_present(&client);
    for (queue, number) in queues.iter().flat_map(|it| (0..MESSAGES).map(move |n| (*it, n))) {
        let message = other.queue(queue).pop(TIMEOUT, TIMEOUT).wait().expect("it is answered");
        assert!(message.expect("no message is lost").payload == payload(number));
    }
}

#[test]
fn a_rolling_restart_under_load_leads_to_unequal_nodes_that_another_can_join() {
    let (mut cluster, client) = start(Setup::failover(3));
    wait_level(&cluster);
    let mut written_keys = WrittenKeys::put_many(&client, 100);
    let load = BackgroundLoad::begin(&cluster);
    // Give the nodes unequal engine counts, one engine per core. Node 3 gets 4 engines, and opens
    // the peer connections to both other nodes. That tests links to a peer whose count is coprime
    // with 4 (node 1 has 3), and to one whose count divides 4 (node 2 has 2).
    for (node, cores) in [(1, 3), (3, 4), (2, 2)] {
        assert_eq!(restart(&mut cluster, node, &["--cores", &cores.to_string()]), cores);
        (0..30).for_each(|key| written_keys.put(&client, key, vec![node as u8]));
    }
    // Kill each node in turn, to check that every pair of nodes can form a majority.
    for node in 1..=3 {
        cluster.kill(node).expect("a node dies");
        (0..30).for_each(|key| written_keys.put(&client, key, vec![node as u8; 2]));
        cluster.restart(node, &[]).expect("it starts");
    }
    load.assert_no_violation();

    let joiner = cluster.spawn_another().expect("a node starts");
    let address = cluster.nodes()[joiner as usize - 1].address.to_string();
    let mut add = cluster.tool();
    add.args(["cluster", "add-node", &address]);
    let added = add.args(["--timeout", "2m"]).output().expect("the tool starts");
    assert!(added.status.success(), "{added:?}");
    assert_eq!(engines(&cluster, joiner), 1);
    assert!(!cluster.log(joiner).contains("this node gets"), "it adopts no other count");
    let counts = || {
        cluster
            .topology_of(joiner)
            .map(|it| Vec::from_iter(it.nodes.iter().map(|node| node.engines)))
    };
    wait::until_eq("clients learn every count", || counts().unwrap_or_default(), [3, 2, 4, 1]);
    written_keys.assert_present(&client);
}

#[test]
fn a_node_that_is_killed_while_it_regroups_loses_nothing() {
    let (mut cluster, client) = start(Setup::one_node());
    wait_level(&cluster);
    let mut written_keys = WrittenKeys::put_many(&client, 100);
    (100..200).for_each(|key| written_keys.put(&client, key, vec![key as u8; 100_000]));
    let dir = cluster.nodes()[0].data_dir.clone();
    let mut interrupted = 0;
    // Each path marks a stage of changing the engine count, and is relative to the staging
    // directory. Each round kills the node as soon as its path exists:
    // 1. Staging has started.
    // 2. The staged WALs are complete.
    // 3. The last staged file is written.
    // 4. The first engine directory has been replaced.
    let steps = ["", "engine-00.witness", "engine-02/stamp", "../engine-03"];
    for (count, step) in [2, 2, 3, 5].into_iter().zip(steps) {
        cluster.kill(1).expect("the node dies");
        let (before, staging) = (cluster.log(1).len(), dir.join(format!("regroup-{count}")));
        cluster.spawn(1, &["--engines", &count.to_string()]).expect("the node starts");
        // Spin within each observation, because a stage may last less than the pause between two.
        wait::until("the stage is reached", || {
            (0..10_000).any(|_| staging.join(step).exists())
                || cluster.log(1)[before..].contains("regrouped")
        });
        cluster.kill(1).expect("the node dies");
        interrupted += u32::from(staging.exists());
        let kept = restart(&mut cluster, 1, &[]);
        assert!(!staging.exists());
        written_keys.assert_present(&client);
        written_keys.put(&client, 0, vec![count as u8]);
        if kept == count {
            assert_eq!(restart(&mut cluster, 1, &["--engines", "1"]), 1);
        }
    }
    assert!(interrupted > 0, "no kill came in time");
}

#[test]
fn a_node_says_why_it_keeps_its_engines() {
    let (mut cluster, client) = start(Setup::one_node().level_max(16));
    let written_keys = WrittenKeys::put_many(&client, 20);
    let assert_no_violation = |cluster: &mut Nodes, level: &str, why: &str| {
        assert_eq!(restart(cluster, 1, &["--cores", "2", "--level-max", level]), 1);
        let log = cluster.log(1);
        let warning = log.lines().rfind(|line| line.contains("keeping 1 engines instead of 2"));
        assert!(warning.is_some_and(|it| it.contains("WARN") && it.contains(why)), "{log}");
    };
    assert_no_violation(&mut cluster, "16", "Upgrade every node");
    restart(&mut cluster, 1, &["--level-max", "17"]);
    wait_level(&cluster);
    let wal = cluster.nodes()[0].data_dir.join("engine-00/wal");
    cluster.stop_node(1).expect("the node stops");
    std::fs::rename(&wal, wal.with_extension("moved")).expect("the WAL moves");
    std::os::unix::fs::symlink("wal.moved", &wal).expect("a link leads there");
    assert_no_violation(&mut cluster, "17", "is a symbolic link");
    written_keys.assert_present(&client);
}
