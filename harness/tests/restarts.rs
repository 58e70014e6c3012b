//! Tests that a rolling restart causes no outage. Also tests that the chaos fault `TakeFiles`,
//! which lowers a node's open-file limit, does not prevent a node from starting.

use fixture::Setup;
use harness::chaos::faults::Injector;
use harness::chaos::schedule::{Event, Fault};
use harness::chaos::splits::Splits;
use harness::crowds::Figure;
use harness::crowds::restarts::{RestartLimits, restarts};
use std::thread::sleep;
use std::time::Duration;
use wait::{STALL_MAX, TIMEOUT};

/// The test detects an election by the pause that it causes in writes, which is longer than any
/// stall of the host. `make measure WHAT=restarts` measures how long a restart really pauses
/// writes.
#[test]
fn a_rolling_restart_waits_for_no_election_fails_no_write_and_loses_no_lock() {
    let mut cluster = Setup::replicated(3).shards(3).start();
    let figures = restarts(
        &mut cluster,
        RestartLimits { deadline: TIMEOUT, gap_ms: 0.9 * STALL_MAX.as_millis() as f64 },
    )
    .expect("they are restarted");
    assert!(figures.iter().all(Figure::holds), "{figures:#?}");
}

#[test]
fn the_take_files_fault_spares_a_starting_node_and_hits_a_serving_one() {
    let mut cluster = Setup::one_node().start();
    let splits = Splits::start(&cluster.servers()).unwrap();
    let mut hands = Injector::new(&mut cluster, None, splits);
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
    // The injector skips `TakeFiles` while a node is starting, so the loop above would also pass if
    // it never injected that fault. Check that it does now that the node serves. Retry, because the
    // injector also skips a node that is slow to report its status.
    wait::until("the fault is injected", || hands.begin(1, &take_files).unwrap().is_some());
}
