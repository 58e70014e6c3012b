//! Tests with hosts that stop responding without warning, and leave their connections half open.

use super::{links, network, rows, three_in, wait_linked};
use crate::common::written::WrittenKeys;
use harness::chaos::namespaces::{Cut, Link};
use harness::cluster::ask::Ask;
use std::time::{Duration, Instant};
use wait::TIMEOUT;

#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_client_whose_machine_vanished_is_let_go_after_a_minute_and_an_idle_one_is_not() {
    let mut network = network(3);
    let cluster = three_in(&network).start();
    let visit =
        || Ask::connect(cluster.addresses()[0], 0, [0; 16], TIMEOUT).expect("it is welcome").0;
    let connections = || rows(&cluster, 1, "journals")[0]["connections"].as_u64();
    let machine = network.machine().expect("a client's machine is made");
    let (mut idle, _vanishing) = (visit(), machine.within(visit).expect("it connects from there"));
    wait::until("both are counted", || connections() == Some(2));
    drop(machine);
    // Allow 70 s for the 60 s TCP timeout, because a kernel timer may fire late by an eighth of its
    // duration.
    let gone_at = Instant::now();
    wait::until_eq("one is let go", connections, Some(1));
    let took = gone_at.elapsed();
    println!("a vanished client was let go after {took:.1?}");
    assert!((45..70).contains(&took.as_secs()), "{took:?}");
    idle.topology().expect("the idle one is served");
}

#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_leader_whose_machine_vanished_is_given_up_by_peers_and_clients_within_seconds() {
    let network = network(3);
    let mut cluster = three_in(&network).start();
    let client = cluster.client();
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
        wait::until("both peers give it up", || (1..=3).all(has_given_up));
        let took = gone_at.elapsed();
        println!("a vanished peer was given up after {took:.1?}");
        assert!(took < Duration::from_secs(4), "{took:?}");
        writer.join().expect("the client goes on")
    });
    println!("a client of a vanished leader wrote after {written:.1?}");
    assert!(written < Duration::from_secs(6), "{written:?}");
    network.link(leader, Link::Up).expect("its link is back");
    wait_linked(&cluster);
    written_keys.assert_present(&client);
}

/// The test cuts off node 2, because it opens one of its peer connections and accepts the other.
/// That covers reconnecting in both directions.
#[test]
#[ignore = "make networks runs it: it needs root"]
fn a_node_whose_packets_were_dropped_for_90_seconds_catches_up_within_two() {
    let mut network = network(3);
    let cluster = three_in(&network).start();
    let applied = |node| rows(&cluster, node, "groups")[1]["applied"].as_u64().expect("a number");
    wait_linked(&cluster);
    let cuts = [1, 3].into_iter().flat_map(|it| [Cut { from: 2, to: it }, Cut { from: it, to: 2 }]);
    network.cut(cuts.collect()).expect("packets are dropped");
    let cut_at = Instant::now();
    let (client, mut written_keys) = (cluster.client(), WrittenKeys::default());
    for key in (0..).take_while(|_| cut_at.elapsed() < Duration::from_secs(90)) {
        written_keys.put(&client, key, vec![7; 100]);
        std::thread::sleep(Duration::from_millis(100));
    }
    let (had, goal) = (applied(2), applied(1).max(applied(3)));
    assert!(had + 100 < goal, "it missed something: {had} of {goal}");
    network.cut([].into()).expect("the network heals");
    let healed_at = Instant::now();
    wait::until_seen("it catches up", || applied(2), |&it| it >= goal);
    let took = healed_at.elapsed();
    println!("a node that was cut off for 90 s had its {} entries after {took:.2?}", goal - had);
    assert!(took < Duration::from_secs(2), "{took:?}");
    written_keys.assert_present(&client);
}
