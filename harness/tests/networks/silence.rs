//! Tests with hosts that stop responding without warning, and leave their connections half open.

use super::{TIMEOUT, connect, links, network, rows, three_in, wait, wait_linked};
use crate::common::written::WrittenKeys;
use harness::chaos::namespaces::{Cut, Link};
use harness::cluster::Cluster;
use harness::cluster::ask::Ask;
use std::time::{Duration, Instant};

#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_client_whose_machine_vanished_is_let_go_after_a_minute_and_an_idle_one_is_not() {
    let mut network = network(3);
    let cluster = Cluster::start(three_in(&network, "vanished")).expect("three nodes start");
    let visit =
        || Ask::connect(cluster.addresses()[0], 0, [0; 16], TIMEOUT).expect("it is welcome").0;
    let connections = || rows(&cluster, 1, "journals")[0]["connections"].as_u64();
    let machine = network.machine().expect("a client's machine is made");
    let (mut idle, _vanishing) = (visit(), machine.within(visit).expect("it connects from there"));
    wait("both are counted", TIMEOUT, || connections() == Some(2));
    drop(machine);
    // Allow 70 s for the 60 s TCP timeout, because a kernel timer may fire late by an eighth of its duration.
    let took = wait("one is let go", Duration::from_secs(70), || connections() == Some(1));
    println!("a vanished client was let go after {took:.1?}");
    assert!(took > Duration::from_secs(45), "it did not say that it ends: {took:?}");
    idle.topology().expect("the idle one is served");
}

#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_leader_whose_machine_vanished_is_given_up_by_peers_and_clients_within_seconds() {
    let network = network(3);
    let mut cluster = Cluster::start(three_in(&network, "half-open")).expect("three nodes start");
    let client = connect(&cluster);
    let mut written_keys = WrittenKeys::put_many(&client, 20);
    wait_linked(&cluster);
    let leader = cluster.wait_leaders().expect("it is led").leader_of(0).expect("it is led");
    network.link(leader, Link::Down).expect("its link is gone");
    let gone_at = Instant::now();
    let written = std::thread::scope(|scope| {
        let writer = scope.spawn(|| {
            written_keys.put(&client, 20, b"afterwards".into());
            gone_at.elapsed()
        });
        let has_given_up = |node| node == leader || !links(&cluster, node).contains(&leader.into());
        let took =
            wait("both peers give it up", Duration::from_secs(4), || (1..=3).all(has_given_up));
        println!("a vanished peer was given up after {took:.1?}");
        writer.join().expect("the client goes on")
    });
    println!("a client of a vanished leader wrote after {written:.1?}");
    assert!(written < Duration::from_secs(6), "{written:?}");
    network.link(leader, Link::Up).expect("its link is back");
    wait_linked(&cluster);
    written_keys.assert_present(&client);
}

/// The test cuts off node 2, because it opens one of its peer connections and accepts the other. That covers
/// reconnecting in both directions.
#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_node_whose_packets_were_dropped_for_90_seconds_catches_up_within_two() {
    let mut network = network(3);
    let cluster = Cluster::start(three_in(&network, "dropped")).expect("three nodes start");
    let applied = |node| rows(&cluster, node, "groups")[1]["applied"].as_u64().expect("a number");
    wait_linked(&cluster);
    let cuts = [1, 3].into_iter().flat_map(|it| [Cut { from: 2, to: it }, Cut { from: it, to: 2 }]);
    network.cut(cuts.collect()).expect("packets are dropped");
    let cut_at = Instant::now();
    let (client, mut written_keys) = (connect(&cluster), WrittenKeys::default());
    for key in (0..).take_while(|_| cut_at.elapsed() < Duration::from_secs(90)) {
        written_keys.put(&client, key, vec![7; 100]);
        std::thread::sleep(Duration::from_millis(100));
    }
    let (had, goal) = (applied(2), applied(1).max(applied(3)));
    assert!(had + 100 < goal, "it missed something: {had} of {goal}");
    network.cut([].into()).expect("the network heals");
    let took = wait("it catches up", TIMEOUT, || applied(2) >= goal);
    println!("a node that was cut off for 90 s had its {} entries after {took:.2?}", goal - had);
    assert!(took < Duration::from_secs(2), "{took:?}");
    written_keys.assert_present(&client);
}
