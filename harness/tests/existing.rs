//! Tests `tercet-bench run --servers` against real nodes that already store unrelated data.

use client::Client;
use fixture::{Nodes, Setup, program, servers};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;
use wait::TIMEOUT;

/// The names of the keys, queues and locks that the benchmark must leave alone. Two resemble the
/// benchmark's own names.
const OTHER_NAMES: [&str; 3] = ["bench/line-0000001", "bench-00000000/line-0000001", "orders"];

/// Everything in the cluster: keys with their versions, and the names of queues and of held locks.
#[derive(PartialEq, Debug)]
struct Contents {
    keys: Vec<(Vec<u8>, u64)>,
    queues: Vec<Vec<u8>>,
    locks: Vec<Vec<u8>>,
}

fn contents(client: &Client) -> Contents {
    let entries = client.cache().list().each().map(|it| it.expect("keys are listed"));
    let mut keys: Vec<_> = entries.map(|it| (it.key, it.version)).collect();
    keys.sort();
    let queues = client.topics().list("").wait().expect("queues are listed");
    let locks = client.locks().list().each().map(|it| it.expect("locks are listed").name);
    let mut locks: Vec<_> = locks.collect();
    locks.sort();
    Contents { keys, queues: queues.into_iter().map(|it| it.name).collect(), locks }
}

fn bench(cluster: &Nodes, flags: &str) -> Command {
    let mut command = Command::new(program("tercet-bench"));
    command.args(["run", "--servers", &servers(cluster).join(",")]);
    command.args("--connections 4 --keys 200 --warmup 0".split(' ')).args(flags.split(' '));
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Stores a key, a message and a lock under each of [`OTHER_NAMES`], calls `run`, and checks that
/// they are intact.
fn beside_other_data(setup: Setup, run: impl FnOnce(&Nodes, &Client, &Contents)) {
    let cluster = setup.shards(3).start();
    let client = cluster.client();
    let guards = OTHER_NAMES.map(|name| {
        client.cache().put(name, "mine").wait().expect("a key is written");
        client.queue(name).push("mine").wait().expect("a message is pushed");
        client.lock(name).acquire().wait().expect("a lock is acquired")
    });
    let before = contents(&client);
    assert_eq!((before.keys.len(), before.queues.len(), before.locks.len()), (3, 3, 3));

    run(&cluster, &client, &before);

    for (name, guard) in OTHER_NAMES.into_iter().zip(guards) {
        let popped = client.queue(name).pop(TIMEOUT, Duration::ZERO).wait();
        let message = popped.expect("a pop is answered").expect("the message is still there");
        assert_eq!((&message.payload[..], message.delivery), (&b"mine"[..], 1));
        guard.release().wait().expect("the lock was held throughout");
    }
}

#[test]
fn a_run_on_an_existing_cluster_leaves_it_as_it_was() {
    beside_other_data(Setup::replicated(3), |cluster, client, before| {
        for flags in [
            "--scenario locks,multilock,queue,queue-push,topic,queue-groups,ycsb-f",
            "--scenario mixed,topic,ycsb-f --via library --depth 2",
            "--scenario mixed,topic,ycsb-f --via http",
        ] {
            let ran = bench(cluster, &format!("{flags} --seconds 0.2")).output().expect("it runs");
            let printed = String::from_utf8_lossy(&ran.stderr);
            assert!(
                ran.status.success() && printed.contains("deleted 200 keys"),
                "{flags}: {printed}"
            );
            assert!(!printed.contains("errors"), "{flags}: {printed}");
            assert_eq!(&contents(client), before, "{flags}");
        }
    });
}

#[test]
fn an_evicted_key_is_a_miss_and_no_violation() {
    let cluster = Setup::one_node().flags(&["--cache-size", "1MiB"]).start();
    for via in ["wire", "library", "http"] {
        // Up to 8 MiB of writes may exceed the budget before a key must be evicted.
        let flags = format!("--scenario cache-get --payload 100kB --seconds 300ms --via {via}");

        let ran = bench(&cluster, &flags).output().expect("it runs");

        let printed = String::from_utf8_lossy(&ran.stderr);
        assert!(ran.status.success(), "{via}: {printed}");
        assert!(printed.contains("the cache has evicted keys"), "{via}: {printed}");
    }
}

#[test]
fn an_interrupted_run_leaves_the_cluster_as_it_was() {
    beside_other_data(Setup::one_node(), |cluster, client, before| {
        for scenario in
            ["mixed", "locks", "queue-push", "queue-groups", "mixed --via library", "http"]
        {
            let flags = format!("--seconds 600 --scenario {scenario}");
            let running = bench(cluster, &flags).spawn().expect("it starts");
            wait::until(&format!("{scenario} has written something"), || {
                contents(client) != *before
            });
            kill_process(Pid::from_child(&running), Signal::INT).expect("it is running");
            let ran = running.wait_with_output().expect("it ends");
            assert_eq!(ran.status.code(), Some(130), "{}", String::from_utf8_lossy(&ran.stderr));
            assert_eq!(&contents(client), before, "{scenario}, interrupted");
        }
    });
}

fn report(file: &Path) -> serde_json::Value {
    let text = std::fs::read(file).expect("the report was written");
    serde_json::from_slice(&text).expect("it is JSON")
}

#[test]
fn a_run_whose_terminal_closes_cleans_up_and_saves_its_finished_loads() {
    beside_other_data(Setup::one_node(), |cluster, client, before| {
        let file = cluster.data_dir().join("run.json");
        let loads = ["cache-put"; 100].join(",");
        let flags = format!("--scenario {loads} --seconds 200ms --json {}", file.display());
        let mut running = bench(cluster, &flags).spawn().expect("it starts");

        let lines = BufReader::new(running.stderr.take().expect("it is piped")).lines();
        assert!(lines.map_while(Result::ok).any(|line| line.starts_with("cache-put")));
        drop(running.stdout.take());
        kill_process(Pid::from_child(&running), Signal::TERM).expect("it is running");

        assert_eq!(running.wait().expect("it ends").code(), Some(130));
        assert_eq!(&contents(client), before);
        assert_eq!(report(&file)["scenarios"][0]["name"], "cache-put");
    });
}

#[test]
fn a_stall_at_the_end_of_a_measurement_is_its_highest_latency() {
    let cluster = Setup::one_node().start();
    let client = cluster.client();
    let node = cluster.pid(1).and_then(|pid| Pid::from_raw(pid.cast_signed()));
    let node = node.expect("the node runs");
    let file = cluster.data_dir().join("run.json");

    for via in ["wire", "library"] {
        let flags = format!("--scenario mixed --via {via} --seconds 3 --json {}", file.display());
        let running = bench(&cluster, &flags).spawn().expect("it starts");
        wait::until("the load has begun", || !contents(&client).keys.is_empty());

        kill_process(node, Signal::STOP).expect("the node runs");
        std::thread::sleep(Duration::from_secs(4));
        kill_process(node, Signal::CONT).expect("the node runs");

        let ran = running.wait_with_output().expect("it ends");
        assert!(ran.status.success(), "{via}: {}", String::from_utf8_lossy(&ran.stderr));
        let max_us = report(&file)["scenarios"][0]["latency_us"]["max"].as_f64();
        assert!(max_us > Some(1e6), "{via}: {max_us:?}");
    }
}

#[test]
fn a_file_that_cannot_be_written_is_refused_before_the_run() {
    let cluster = Setup::one_node().start();

    let flags = "--scenario locks --seconds 600 --json /dev/null/run.json";
    let refused = bench(&cluster, flags).output().expect("it runs");

    assert!(String::from_utf8_lossy(&refused.stderr).contains("not a directory"));
    assert_eq!(refused.status.code(), Some(1));
}

#[test]
fn a_scenario_that_cannot_clean_up_is_refused_before_any_other_runs() {
    beside_other_data(Setup::one_node(), |cluster, client, before| {
        let refused = bench(cluster, "--scenario locks,near-cache").output().expect("it runs");
        assert!(String::from_utf8_lossy(&refused.stderr).contains("without --servers"));
        assert_eq!((refused.status.code(), &contents(client)), (Some(1), before));
    });
}
