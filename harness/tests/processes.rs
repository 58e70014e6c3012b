//! Kills and restarts real nodes, and checks that they keep their data and guarantees.

use crate::common::written::WrittenKeys;
use crate::common::{program, servers, three_nodes};
use client::Client;
use client::admin::{Change, Watch};
use harness::chaos::fenced::Holders;
use harness::cluster::{Cluster, ClusterConfig};
use harness::load::{self, Go, LoadConfig, LoadReport, Owners};
use harness::scenario::{Scenario, Span};
use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

/// The time limit for leadership to return to the preferred nodes. A leader hands over only after five stable seconds.
/// The limit is far longer, because other tests on the same CPUs can interrupt that period.
const BALANCED_WITHIN: Duration = Duration::from_secs(120);
/// The time limit for a watch to report a leader's failure, on a busy host.
const WATCHED_WITHIN: Duration = Duration::from_secs(30);
/// The maximum number of times that a lock scenario is run to accumulate the required number of operations and
/// deadlocks.
const LOADS_MAX: u32 = 20;
/// The time limit for observing a write with a stale fencing token. The limit is long, because a lock holder is paused
/// only every few seconds, and only some pauses cause such a write.
const LATE_WITHIN: Duration = Duration::from_secs(120);

fn start(test: &str, cores: u32) -> Cluster {
    let config = ClusterConfig { cores, shards: Some(4), ..three_nodes(test) };
    Cluster::start(config).expect("three nodes start")
}

fn load_config(seconds: u64) -> LoadConfig {
    LoadConfig {
        scenario: Scenario::Mixed,
        connections: 9,
        depth: 2,
        measure: Duration::from_secs(seconds),
        warmup: Duration::ZERO,
        payload_bytes: 128,
        keys: 200,
        names: 16,
        owners: Owners::Sessions,
        rate: None,
        cpus: Vec::new(),
        seed: 7,
        timeouts: Default::default(),
    }
}

#[test]
fn killing_the_leader_five_times_under_load_breaks_no_promise() {
    let mut cluster = start("kills", 1);
    let nodes = cluster.addresses();
    let load = std::thread::spawn(move || -> LoadReport {
        load::run(&load_config(16), &nodes, &mut |_| Go::On).expect("the load runs to its end")
    });
    for shard in [0, 1, 2, 3, 0] {
        std::thread::sleep(Duration::from_millis(1_500));
        let topology = cluster.wait_leaders().expect("every shard has a leader");
        let leader = topology.leader_of(shard).expect("the topology is complete");
        cluster.kill(leader).expect("a leader dies");
        let killed = Instant::now();
        cluster.wait_leaders().expect("the others go on");
        println!("leader {leader} killed, all shards led again after {:?}", killed.elapsed());
        cluster.restart(leader, &[]).expect("a killed node comes back");
    }
    let report = load.join().expect("the load does not panic");
    println!("{} operations, {} reconnects", report.record.all().len(), report.reconnects);
    assert_eq!(report.violations.total, 0, "{:?}", report.violations.first);
    assert!(report.record.all().len() > 1_000, "the cluster served while leaders died");
    assert!(report.reconnects >= 5, "the load noticed that nodes died");
    cluster.stop().expect("the nodes stop");
}

#[test]
fn locks_keep_their_promises_when_everybody_wants_them() {
    let mut cluster = start("lock-loads", 1);
    for scenario in Scenario::ALL.into_iter().filter(|it| it.waits()) {
        let config = LoadConfig {
            scenario,
            connections: 8,
            names: 4,
            warmup: Duration::from_secs(1),
            ..load_config(1)
        };
        let cycles_wanted = if scenario == Scenario::Deadlock { 10 } else { 0 };
        let (mut operations, mut cycles) = (0, 0);
        // Repeat the load until it has produced enough operations and deadlocks. One run may not suffice on a busy
        // host.
        for _ in 0..LOADS_MAX {
            let report = load::run(&config, &cluster.addresses(), &mut |_| Go::On);
            let report = report.expect("the load runs to its end");
            assert_eq!(report.violations.total, 0, "{scenario}: {:?}", report.violations.first);
            assert_eq!(report.record.errors_total(), 0, "{scenario}: {:?}", report.record.errors);
            assert_eq!(report.cycles, report.victims, "{scenario}: one victim per cycle");
            let told = Span::ALL.iter().any(|span| !report.record.of_span(*span).is_empty());
            let shares = matches!(scenario, Scenario::LocksShared | Scenario::Semaphore);
            assert!(told || shares, "{scenario}");
            operations += report.record.all().len();
            cycles += report.cycles;
            if operations > 100 && cycles >= cycles_wanted {
                break;
            }
        }
        assert!(operations > 100 && cycles >= cycles_wanted, "{scenario}: {operations}, {cycles}");
        assert!(cycles == 0 || scenario == Scenario::Deadlock, "{scenario}");
    }
    cluster.stop().expect("the nodes stop");
}

#[test]
fn a_holder_whose_session_expired_is_fenced_and_then_knows_it() {
    let mut cluster = start("fenced", 1);
    let holders = Holders::start(&cluster.servers(), cluster.data_dir()).expect("they start");
    let begun = Instant::now();
    while holders.seen().late == 0 || !holders.seen().missing().is_empty() {
        assert!(begun.elapsed() < LATE_WITHIN, "{:?}", holders.seen());
        std::thread::sleep(Duration::from_millis(50));
    }
    let seen = holders.seen();
    println!("{}", seen.lines());
    assert_eq!(seen.violations_total, 0, "{:?}", seen.violations);
    drop(holders);
    cluster.stop().expect("the nodes stop");
}

#[test]
fn a_node_that_came_back_leads_again_what_the_placement_prefers_it_for() {
    let mut cluster = start("balance", 1);
    wait_balanced(&cluster);
    cluster.kill(2).expect("a node dies");
    let others = cluster.wait_leaders().expect("the others go on");
    assert!((0..4).all(|shard| others.leader_of(shard) != Some(2)), "{others:?}");
    cluster.restart(2, &[]).expect("it comes back");
    let took = wait_balanced(&cluster);
    println!("balanced again after {took:?}");
    let leaders = cluster.wait_leaders().expect("every shard is led");
    assert!((0..4).any(|shard| leaders.leader_of(shard) == Some(2)), "{leaders:?}");
    cluster.stop().expect("the nodes stop");
}

/// Waits until every node reports that each Raft group has its preferred leader.
fn wait_balanced(cluster: &Cluster) -> Duration {
    let since = Instant::now();
    loop {
        let statuses: Vec<_> = (1..=3).filter_map(|node| cluster.status(node)).collect();
        let groups = statuses.iter().filter_map(|status| status["groups"].as_array()).flatten();
        let at_home: Vec<bool> =
            groups.map(|group| group["leader"] == group["preferred"]).collect();
        if at_home.len() == 3 * 5 && at_home.iter().all(|home| *home) {
            return since.elapsed();
        }
        assert!(since.elapsed() < BALANCED_WITHIN, "{at_home:?} {statuses:#?}");
        std::thread::sleep(Duration::from_millis(50));
    }
}

#[test]
fn all_nodes_killed_at_once_remember_every_acknowledged_write() {
    let mut cluster = start("blackout", 1);
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    let written_keys = WrittenKeys::put_many(&client, 200);
    let guard = client.lock("held").exclusive().acquire().wait().expect("the lock is free");
    let fence = guard.fence();
    (1..=3).for_each(|node| cluster.kill(node).expect("a node dies"));
    (1..=3).for_each(|node| cluster.spawn(node, &[]).expect("a node starts"));
    cluster.wait_leaders().expect("the cluster comes back");
    written_keys.assert_present(&client);
    let other = Client::connect(servers(&cluster)).expect("the cluster answers");
    let taken = other.lock("held").exclusive().try_once().acquire().wait();
    assert!(taken.is_err(), "the lock is still held after the blackout");
    guard.release().wait().expect("its holder can release it");
    let next = other.lock("held").exclusive().acquire().wait().expect("now it is free");
    assert!(next.fence() > fence, "fences rise over a blackout");
    cluster.stop().expect("the nodes stop");
}

#[test]
fn a_node_restarted_with_fewer_cores_than_engines_serves_everything() {
    let mut cluster = start("fewer-cores", 2);
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    for key in 0..64 {
        client.cache().put(format!("{key}"), "before").wait().expect("a put is acknowledged");
    }
    for node in 1..=3 {
        cluster.stop_node(node).expect("a node stops");
        cluster.restart(node, &["--cores", "1"]).expect("a node starts with one core");
        cluster.wait_leaders().expect("every shard is led");
    }
    for key in 0..64 {
        let line = client.cache().get(format!("{key}")).wait().expect("a get is answered");
        assert_eq!(line.expect("the line is there").value, "before");
        client.cache().put(format!("{key}"), "after").wait().expect("a put is acknowledged");
    }
    cluster.stop().expect("the nodes stop");
}

#[test]
fn a_node_whose_data_directory_is_a_relative_path_makes_snapshots() {
    let mut config = three_nodes("relative");
    config.flags = ["--segment-size", "20MiB", "--segments-max", "4"].map(String::from).into();
    let here = std::env::current_dir().expect("a process is somewhere");
    let up: PathBuf = here.components().skip(1).map(|_| "..").collect();
    config.data_dir = up.join(config.data_dir.strip_prefix("/").expect("an absolute path"));
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let client = Client::connect(servers(&cluster)).expect("the cluster answers");
    // Write more than the WAL's 80 MiB, to force a snapshot.
    for key in 0..600 {
        let put = client.cache().put(format!("key/{}", key % 100), vec![key as u8; 200_000]);
        put.wait().expect("a put is acknowledged");
    }
    for node in 1..=3 {
        cluster.check(node).expect("it still runs");
        let log = cluster.log_tail(node);
        assert!(log.contains("created a snapshot shard=0"), "{log}");
        let status = cluster.status(node).expect("the node answers");
        assert!(status["notes"]["segments_made"].as_u64() > Some(0), "{}", status["notes"]);
    }
    cluster.stop().expect("the nodes stop");
}

#[test]
fn lock_run_in_two_shells_runs_one_after_the_other() {
    let mut cluster = start("lock-run", 1);
    let servers = servers(&cluster).join(",");
    let began = Instant::now();
    let run = || {
        Command::new(program("tercet"))
            .args(["--servers", &servers, "lock", "run", "demo", "--", "sleep", "1"])
            .stdout(Stdio::null())
            .spawn()
            .expect("the tool starts")
    };
    let (mut first, mut second) = (run(), run());
    assert!(first.wait().expect("the first ends").success());
    assert!(second.wait().expect("the second ends").success());
    assert!(began.elapsed() >= Duration::from_secs(2), "they did not overlap");
    cluster.stop().expect("the nodes stop");
}

#[test]
fn a_cluster_watch_reports_a_failed_leader_and_survives_the_loss_of_its_node() {
    let mut cluster = start("watch", 1);
    let addresses = servers(&cluster);
    let mut watch = Watch::new(addresses.clone());
    let leaders = |watch: &Watch| watch.placement().map(|p| p.leader).collect::<Vec<_>>();
    let until = |watch: &mut Watch, what: &str, is: &dyn Fn(&Watch) -> bool| {
        let begun = Instant::now();
        let mut changes = Vec::new();
        while !is(watch) {
            assert!(begun.elapsed() < WATCHED_WITHIN, "{what}: {changes:?}");
            changes.extend(watch.next(Duration::from_millis(100)).unwrap_or_default());
        }
        changes
    };
    let is_led = |watch: &Watch| {
        watch.nodes().count() == 3 && !leaders(watch).is_empty() && !leaders(watch).contains(&0)
    };
    let first = until(&mut watch, "all is told", &is_led);
    let told_by = |changes: &[Change]| {
        let mut told = changes.iter().filter_map(|change| match change {
            Change::Told { node, .. } => Some(*node),
            _ => None,
        });
        told.next_back()
    };
    let teller = told_by(&first).expect("somebody tells");
    let other = (1..=3).find(|node| *node != teller && leaders(&watch).contains(node));
    let other = other.expect("leaders are spread over the nodes");
    cluster.kill(other).expect("a node dies");
    let is_elsewhere = |watch: &Watch| is_led(watch) && !leaders(watch).contains(&other);
    let then = until(&mut watch, "a leader fell", &is_elsewhere);
    assert_eq!(told_by(&then), None, "who told goes on to tell");
    cluster.spawn(other, &[]).expect("it starts again");
    cluster.wait_ready(other).expect("it is ready");
    cluster.kill(teller).expect("a node dies");
    let is_elsewhere = |watch: &Watch| is_led(watch) && !leaders(watch).contains(&teller);
    let (mut last, begun) = (until(&mut watch, "who told fell", &is_elsewhere), Instant::now());
    // The watch got its updates from the killed node `teller`. Wait until it reports a new source node. If `teller` led
    // no shard, the wait above may have ended before the watch noticed the kill.
    while told_by(&last).is_none() && begun.elapsed() < WATCHED_WITHIN {
        last.extend(watch.next(Duration::from_millis(100)).unwrap_or_default());
    }
    assert!(told_by(&last).is_some_and(|node| node != teller), "another one tells: {last:?}");
    cluster.stop().expect("the nodes stop");
}
