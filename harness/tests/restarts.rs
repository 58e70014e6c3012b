//! Tests that a rolling restart causes no outage. Also tests that the chaos fault `TakeFiles`, which lowers a node's
//! open-file limit, does not prevent a node from starting.

use crate::common::three_nodes;
use harness::chaos::faults::Injector;
use harness::chaos::schedule::{Event, Fault};
use harness::chaos::splits::Splits;
use harness::cluster::{Cluster, ClusterConfig};
use harness::crowds::Figure;
use harness::crowds::restarts::{RestartLimits, restarts};
use std::thread::sleep;
use std::time::Duration;

/// The test detects an election by the pause that it causes in writes. It uses election timeouts of 3 to 4 s, so that a
/// delay on a busy host cannot be mistaken for such a pause. `make measure WHAT=restarts` measures how long a restart
/// really pauses writes.
#[test]
fn a_rolling_restart_waits_for_no_election_fails_no_write_and_loses_no_lock() {
    let flags = ["--election-timeout-min-ms", "3000", "--election-timeout-max-ms", "4000"]
        .map(String::from)
        .into();
    let mut cluster =
        Cluster::start(ClusterConfig { shards: Some(3), flags, ..three_nodes("restarts") })
            .expect("three nodes start");
    let figures = restarts(
        &mut cluster,
        RestartLimits { deadline: Duration::from_secs(10), gap_ms: 2_500.0 },
    )
    .expect("they are restarted");
    assert!(figures.iter().all(Figure::holds), "{figures:#?}");
    cluster.stop().expect("the nodes stop");
}

#[test]
fn the_take_files_fault_spares_a_starting_node_and_hits_a_serving_one() {
    let config = ClusterConfig { nodes: 1, ..three_nodes("restarts-files") };
    let mut cluster = Cluster::start(config).expect("the node starts");
    let splits = Splits::start(&cluster.servers()).unwrap();
    let mut hands = Injector::new(&mut cluster, None, None, splits);
    let event =
        |fault| Event { fault, begins: Duration::ZERO, ends: Duration::ZERO, shard: 0, random: 0 };
    let (kill, take_files) = (event(Fault::KillAll), event(Fault::TakeFiles));
    for delay_ms in [2, 5, 10, 20, 40, 80] {
        hands.begin(0, &kill).unwrap();
        hands.end(0).unwrap();
        sleep(Duration::from_millis(delay_ms));
        hands.begin(1, &take_files).unwrap();
        sleep(Duration::from_millis(200));
        hands.heal().expect("the node has started");
    }
    // The injector skips `TakeFiles` while a node is starting, so the loop above would also pass if it never injected
    // that fault. Check that it does now that the node serves. Retry, because the injector also skips a node that is
    // slow to report its status.
    assert!((0..20).any(|index| hands.begin(index, &take_files).unwrap().is_some()));
}
