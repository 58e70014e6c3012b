//! Nodes with high latency and 1 % packet loss between them.

use super::{network, rows, three_in, wait_linked};
use crate::common::written::WrittenKeys;
use fixture::Nodes;
use harness::chaos::namespaces::Impairment;
use std::time::{Duration, Instant};

/// The text in a node's log that comes just before its recommended flags.
const ADVICE: &str = "Start every node with ";
/// The period during which no leader may change.
const STABLE_FOR: Duration = Duration::from_secs(60);

#[test]
#[ignore = "make networks runs it: it needs root"]
fn at_40_ms_the_log_names_the_flags_with_which_leaders_stay() {
    assert_advice_holds(Impairment { delay_ms: 40.0, jitter_ms: 20.0, loss_percent: 1.0 });
}

#[test]
#[ignore = "make networks runs it: it needs root"]
fn at_100_ms_the_log_names_the_flags_with_which_leaders_stay() {
    assert_advice_holds(Impairment { delay_ms: 100.0, jitter_ms: 40.0, loss_percent: 1.0 });
}

fn assert_advice_holds(way: Impairment) {
    let mut network = network(3);
    let mut cluster = three_in(&network).start();
    let advised = |cluster: &Nodes| {
        let log_text = cluster.log(1);
        Vec::from_iter(
            log_text.lines().filter_map(|line| Some(line.split_once(ADVICE)?.1.to_owned())),
        )
    };
    network.impair(way).expect("the way is long");
    wait::until("node 1 advises flags", || !advised(&cluster).is_empty());
    cluster.stop().expect("the nodes stop");
    let advice = advised(&cluster);
    let flags = Vec::from_iter(advice[0].split_whitespace());
    (1..=3).for_each(|node| cluster.spawn(node, &flags).expect("it starts"));
    wait_linked(&cluster);

    // Wait until each Raft group has its preferred leader. Until then, a voluntary leadership
    // transfer could change the terms that are compared below.
    let is_placed =
        |node| rows(&cluster, node, "groups").iter().all(|it| it["leader"] == it["preferred"]);
    wait::until("the preferred nodes lead", || (1..=3).all(is_placed));
    let terms = || {
        Vec::from_iter(
            (1..=3).flat_map(|node| rows(&cluster, node, "groups")).map(|it| it["term"].as_u64()),
        )
    };
    let (before, begun) = (terms(), Instant::now());
    let (client, mut written_keys) = (cluster.client(), WrittenKeys::default());
    let keys = (0..).take_while(|_| begun.elapsed() < STABLE_FOR);
    let writes =
        keys.map(|key| written_keys.put(&client, key % 10, format!("{key}").into())).count();
    let each = begun.elapsed().div_f64(writes as f64);
    println!("at {} ms with {}: {writes} writes of {each:.0?} each", way.delay_ms, advice[0]);
    assert!(each.as_secs_f64() * 1e3 > 2.0 * way.delay_ms, "the way was long: {each:?}");
    assert_eq!(terms(), before, "no leader changed");
    assert_eq!(advised(&cluster), advice, "nothing more is advised");
    written_keys.assert_present(&client);
}
