//! Kills and restarts real nodes, and checks that they keep their data and guarantees.

use crate::common::background::BackgroundLoad;
use crate::common::written::WrittenKeys;
use client::admin::{Change, Watch};
use fixture::{Nodes, Setup, servers};
use harness::chaos::fenced::Holders;
use harness::load::LoadConfig;
use harness::scenario::{Scenario, Span};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

fn start() -> Nodes {
    Setup::failover(3).shards(4).start()
}

#[test]
fn killing_the_leader_five_times_under_load_breaks_no_promise() {
    let mut cluster = start();
    let config =
        LoadConfig { rate: Some(1_000.0), ..BackgroundLoad::config(Scenario::Mixed, 9, 2) };
    let load = BackgroundLoad::begin_with(&cluster, config);
    for shard in [0, 1, 2, 3, 0] {
        let leader = cluster.leader(shard);
        cluster.kill(leader).expect("a leader dies");
        cluster.wait_leaders().expect("the others go on");
        cluster.restart(leader, &[]).expect("a killed node comes back");
        load.await_progress();
    }

    let report = load.assert_no_violation();
    assert!(report.reconnects >= 5, "the load noticed that nodes died");
}

#[test]
fn locks_keep_their_promises_when_everybody_wants_them() {
    let cluster = Setup::replicated(3).shards(4).start();
    for scenario in Scenario::ALL.into_iter().filter(|it| it.waits()) {
        let config = LoadConfig { names: 4, ..BackgroundLoad::config(scenario, 8, 2) };
        let report = BackgroundLoad::begin_with(&cluster, config).assert_no_violation();
        assert_eq!(report.record.errors_total(), 0, "{scenario}: {:?}", report.record.errors);
        assert_eq!(report.cycles, report.victims, "{scenario}: one victim per cycle");

        let has_spans = Span::ALL.iter().any(|span| !report.record.of_span(*span).is_empty());
        let shares = matches!(scenario, Scenario::LocksShared | Scenario::Semaphore);
        assert!(has_spans || shares, "{scenario}");
        match scenario {
            Scenario::Deadlock => assert!(report.cycles >= 10, "{} cycles", report.cycles),
            _ => assert_eq!(report.cycles, 0, "{scenario}"),
        }
    }
}

#[test]
fn a_holder_whose_session_expired_is_fenced_and_then_knows_it() {
    let cluster = Setup::one_node().shards(4).start();
    let holders = Holders::start(&cluster.servers(), cluster.data_dir()).expect("they start");
    wait::until_seen(
        "a late write and every other case have occurred",
        || holders.seen(),
        |seen| seen.late > 0 && seen.missing().is_empty(),
    );
    let seen = holders.finish();
    println!("{}", seen.lines());
    assert_eq!(seen.violations_total, 0, "{:?}", seen.violations);
}

#[test]
fn a_node_that_came_back_leads_again_what_the_placement_prefers_it_for() {
    let mut cluster = start();
    wait_balanced(&cluster);
    cluster.kill(2).expect("a node dies");
    let others = cluster.wait_leaders().expect("the others go on");
    assert!((0..4).all(|shard| others.leader_of(shard) != Some(2)), "{others:?}");
    cluster.restart(2, &[]).expect("it comes back");
    wait_balanced(&cluster);
    let leaders = cluster.wait_leaders().expect("every shard is led");
    assert!((0..4).any(|shard| leaders.leader_of(shard) == Some(2)), "{leaders:?}");
}

/// Waits until every node reports that each Raft group has its preferred leader.
fn wait_balanced(cluster: &Nodes) {
    let is_balanced = |status: &Value| {
        let groups = status["groups"].as_array().expect("a status has groups");
        groups.len() == 5 && groups.iter().all(|group| group["leader"] == group["preferred"])
    };
    for node in cluster.running() {
        cluster.await_status(node, "the preferred nodes lead", is_balanced);
    }
}

#[test]
fn all_nodes_killed_at_once_remember_every_acknowledged_write() {
    let mut cluster = start();
    let client = cluster.client();
    let written_keys = WrittenKeys::put_many(&client, 200);
    let guard = client.lock("held").exclusive().acquire().wait().expect("the lock is free");
    let fence = guard.fence();
    cluster.kill_all();
    cluster.restart_all();
    written_keys.assert_present(&client);
    let other = cluster.client();
    let taken = other.lock("held").exclusive().try_once().acquire().wait();
    assert!(taken.is_err(), "the lock is still held after the blackout");
    guard.release().wait().expect("its holder can release it");
    let next = other.lock("held").exclusive().acquire().wait().expect("now it is free");
    assert!(next.fence() > fence, "fences rise over a blackout");
}

#[test]
fn a_node_restarted_with_fewer_cores_than_engines_serves_everything() {
    let mut cluster = Setup::failover(3).shards(4).cores(2).start();
    let client = cluster.client();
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
}

#[test]
fn a_node_whose_data_directory_is_a_relative_path_makes_snapshots() {
    let mut setup = Setup::one_node().flags(&["--segment-size", "20MiB", "--segments-max", "4"]);
    let here = std::env::current_dir().expect("a process is somewhere");
    let up: PathBuf = here.components().skip(1).map(|_| "..").collect();
    setup.config.data_dir = up.join(setup.dir().strip_prefix("/").expect("an absolute path"));
    let cluster = setup.start();
    let client = cluster.client();
    // Write more than the WAL's 80 MiB, to force a snapshot.
    for key in 0..600 {
        let put = client.cache().put(format!("key/{}", key % 100), vec![key as u8; 200_000]);
        put.wait().expect("a put is acknowledged");
    }
    cluster.await_log(1, "created a snapshot shard=0");
    cluster.await_status(1, "a segment was made", |it| {
        it["notes"]["segments_made"].as_u64() > Some(0)
    });
}

#[test]
fn a_cluster_watch_accepts_the_longest_timeout() {
    let cluster = start();
    let changes = Watch::new(servers(&cluster)).next(Duration::MAX).unwrap();
    assert!(matches!(changes[..], [Change::Told { .. }]), "{changes:?}");
}

#[test]
fn a_cluster_watch_reports_a_failed_leader_and_survives_the_loss_of_its_node() {
    let mut cluster = start();
    let addresses = servers(&cluster);
    let mut watch = Watch::new(addresses.clone());
    let leaders = |watch: &Watch| watch.placement().map(|p| p.leader).collect::<Vec<_>>();
    // Returns the changes that the watch reports until `holds` is true.
    let follow = |watch: &mut Watch, what: &str, holds: &dyn Fn(&Watch, &[Change]) -> bool| {
        let mut changes = Vec::new();
        wait::until_ok(what, || {
            changes.extend(watch.next(Duration::from_millis(100)).unwrap_or_default());
            if holds(watch, &changes) { Ok(()) } else { Err(format!("{changes:?}")) }
        });
        changes
    };
    let is_led = |watch: &Watch| {
        watch.nodes().count() == 3 && !leaders(watch).is_empty() && !leaders(watch).contains(&0)
    };
    let first = follow(&mut watch, "every shard has a leader", &|watch, _| is_led(watch));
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
    let then = follow(&mut watch, "the leader is replaced", &|watch, _| {
        is_led(watch) && !leaders(watch).contains(&other)
    });
    assert_eq!(told_by(&then), None, "who told goes on to tell");
    cluster.spawn(other, &[]).expect("it starts again");
    cluster.wait_ready(other).expect("it is ready");
    cluster.kill(teller).expect("a node dies");
    follow(&mut watch, "another node reports new leaders", &|watch, changes| {
        let has_moved = told_by(changes).is_some_and(|node| node != teller);
        has_moved && is_led(watch) && !leaders(watch).contains(&teller)
    });
}
