//! Tests of the generator against a mock node that can inject faults.

mod mock_node;
mod speed;

use super::*;
use crate::scenario::{Span, Step};
use mock_node::{Fault, Node};
use wire::message::{LockAcquireFor, LockRelease};

fn config(scenario: Scenario) -> LoadConfig {
    LoadConfig {
        measure: Duration::from_millis(150),
        warmup: Duration::from_millis(30),
        payload_bytes: 32,
        keys: 40,
        seed: 7,
        ..LoadConfig::new(scenario, (4, 4))
    }
}

fn load(config: &LoadConfig, fault: Fault) -> (LoadReport, Node) {
    let node = Node::start(fault);
    let report = run(config, &[node.address], &mut |_| Go::On).unwrap();
    (report, node)
}

fn rules(report: &LoadReport) -> Vec<&'static str> {
    let mut rules: Vec<_> = report.violations.first.iter().map(|it| it.rule).collect();
    rules.sort_unstable();
    rules.dedup();
    rules
}

#[test]
fn every_scenario_runs_and_ends_with_nothing_held() {
    for scenario in Scenario::ALL {
        // Skip scenarios that the mock node cannot serve. It has no lock wait queues, and scenarios that use the client
        // library need a real cluster.
        if scenario == Scenario::Floor || scenario.waits() || scenario.is_by_clients() {
            continue;
        }
        // The mock node does not support batches.
        if scenario == Scenario::QueuePush || scenario.sends().is_some() {
            continue;
        }
        let (report, node) = load(&config(scenario), Fault::None);
        assert_eq!(rules(&report), Vec::<&str>::new(), "{scenario}");
        assert_eq!(report.record.errors_total(), 0, "{scenario}: {:?}", report.record.errors);
        assert!(report.record.ops_per_s() > 100.0, "{scenario}");
        let left = node.left();
        assert_eq!((left.sessions, left.held, left.messages), (0, 0, 0), "{scenario}");
    }
}

#[test]
fn steps_of_a_cycle_are_counted_alike() {
    let (report, _) = load(&config(Scenario::Queue), Fault::None);
    let count = |step| report.record.step(step).len() as f64;
    let (pushed, acked) = (count(Step::Push), count(Step::Ack));
    assert!((pushed - acked).abs() <= 32.0, "{pushed} pushes, {acked} acks");
}

#[test]
fn a_broken_connection_loses_nothing_and_repeats_nothing() {
    for scenario in [Scenario::Queue, Scenario::CacheMixed, Scenario::Mixed] {
        let (report, node) = load(&config(scenario), Fault::CloseEvery(97));
        assert_eq!(rules(&report), Vec::<&str>::new(), "{scenario}");
        assert_eq!(report.record.errors_total(), 0, "{scenario}: {:?}", report.record.errors);
        assert!(report.reconnects > 0, "{scenario}");
        assert!(node.left().replayed > 0, "{scenario}: something was sent again");
    }
}

#[test]
fn a_busy_node_is_asked_again_and_counts_no_error() {
    let (report, _) = load(&config(Scenario::Locks), Fault::BusyEvery(10));
    assert_eq!(report.record.errors_total(), 0, "{:?}", report.record.errors);
    assert!(report.record.retries > 0);
    assert_eq!(report.reconnects, 0);
}

#[test]
fn a_node_that_leads_no_more_is_left() {
    let (report, _) = load(&config(Scenario::Locks), Fault::NotLeaderEvery(500));
    assert_eq!(report.record.errors_total(), 0, "{:?}", report.record.errors);
    assert!(report.reconnects > 0);
}

#[test]
fn a_session_that_ends_fails_what_it_held_and_begins_again() {
    let (report, _) = load(&config(Scenario::Locks), Fault::EndSessionEvery(500));
    assert_eq!(rules(&report), Vec::<&str>::new());
    assert!(report.record.errors["session-unknown"] > 0);
    assert!(report.record.ops_per_s() > 100.0, "the load goes on");
}

#[test]
fn locks_granted_to_two_are_caught() {
    for scenario in Scenario::ALL.into_iter().filter(|it| it.waits()) {
        let (report, _) = load(&LoadConfig { names: 1, ..config(scenario) }, Fault::None);
        let broken = rules(&report);
        assert!(broken.contains(&"lock-overlap"), "{scenario}: the mock node grants everything");
        // Also allow `fence-not-rising`, because the replies to overlapping grants can arrive out of order.
        let others: Vec<_> = broken.iter().filter(|rule| **rule != "lock-overlap").collect();
        assert!(others.iter().all(|rule| **rule == "fence-not-rising"), "{scenario}: {others:?}");
    }
}

/// Returns a configuration with one request in flight at a time, so that there is no contention.
fn one_slot(scenario: Scenario) -> LoadConfig {
    LoadConfig { connections: 1, depth: 1, ..config(scenario) }
}

fn load_via(via: Via, config: &LoadConfig, fault: Fault) -> (LoadReport, Node) {
    let node = Node::start(fault);
    let addresses = [node.address];
    let report = run_with(config, &Access { via, ..Access::new(&addresses) }, &mut |_| Go::On);
    (report.unwrap(), node)
}

#[test]
fn the_generator_sends_the_lock_requests_that_the_library_sends() {
    let [generator, library] = [Via::Wire, Via::Library].map(|via| {
        let mut calls = load_via(via, &one_slot(Scenario::Locks), Fault::None).1.first_calls();
        for (kind, body) in &mut calls {
            // Overwrite the random session and transaction ids, so that the requests can be compared byte for byte.
            let mut same = Vec::new();
            if *kind == LockRelease::KIND {
                let release = LockRelease::decode(body).unwrap();
                let call = wire::Call { session: [0; 16], ..release.call };
                LockRelease { call, ..release }.encode(&mut same);
            } else {
                assert_eq!(*kind, LockAcquireFor::KIND, "{via}");
                let acquire = LockAcquireFor::decode(body).unwrap();
                assert_ne!(acquire.transaction, 0, "{via}");
                let call = wire::Call { session: [0; 16], ..acquire.call };
                LockAcquireFor { call, transaction: 1, ..acquire }.encode(&mut same);
            }
            *body = same;
        }
        calls
    });
    assert_eq!(generator.len(), 2, "an acquire and a release");
    assert_eq!(generator, library);
}

#[test]
fn library_workers_catch_stale_reads() {
    let (report, _) = load_via(Via::Library, &config(Scenario::CacheMixed), Fault::StaleEvery(5));
    assert_eq!(rules(&report), ["stale-read"]);
}

#[test]
fn locks_that_are_taken_together_are_all_given_back() {
    let (report, node) = load(&one_slot(Scenario::Multilock), Fault::None);
    assert_eq!(rules(&report), Vec::<&str>::new());
    assert_eq!(report.record.errors_total(), 0, "{:?}", report.record.errors);
    assert_eq!(node.left().held, 0);
    let [acquired, released] =
        [Step::Acquire, Step::Release].map(|it| report.record.step(it).len());
    let taken = report.record.of_span(Span::AllHeld).len();
    assert!(taken > 0 && acquired.abs_diff(released) <= 3, "{acquired} {released}");
    assert!(acquired.abs_diff(3 * taken) <= 3, "{acquired} acquires for {taken} times three");
}

#[test]
fn a_victim_that_waits_in_no_cycle_is_caught_and_gives_back_what_it_holds() {
    let (report, node) = load(&one_slot(Scenario::Multilock), Fault::DeadlockEvery(50));
    assert_eq!(rules(&report), ["deadlock-without-circle"]);
    assert_eq!(node.left().held, 0);
}

#[test]
fn a_scenario_of_pairs_takes_pairs() {
    let odd = LoadConfig { connections: 3, ..config(Scenario::Deadlock) };
    assert!(odd.check().unwrap_err().to_string().contains("--connections"));
}

#[test]
fn lost_messages_are_caught() {
    let (report, _) = load(&config(Scenario::Queue), Fault::LoseEvery(50));
    assert_eq!(rules(&report), ["message-lost"]);
}

#[test]
fn stale_reads_are_caught() {
    let (report, _) = load(&config(Scenario::CacheMixed), Fault::StaleEvery(20));
    assert!(rules(&report).contains(&"stale-read"), "{:?}", rules(&report));
}

#[test]
fn an_open_loop_keeps_its_rate_and_counts_a_stall() {
    let mut config = config(Scenario::CachePut);
    config.rate = Some(2_000.0);
    config.measure = Duration::from_millis(500);
    let (report, _) = load(&config, Fault::None);
    let rate = report.record.ops_per_s();
    assert!((1_700.0..2_300.0).contains(&rate), "{rate}");
    // Now stall the node for 60 ms at intervals. Latency must count from each request's scheduled time, so the stalls
    // show in the p90 even though few requests were in flight during them.
    let (report, _) = load(&config, Fault::StallEvery(400));
    let late = report.record.all().value_at_quantile(0.9);
    assert!(late > 20_000_000, "{late} ns");
}

#[test]
fn a_load_that_is_stopped_says_so_and_closes_its_sessions() {
    let node = Node::start(Fault::None);
    let stopped = run(&config(Scenario::Locks), &[node.address], &mut |_| Go::Stop);
    assert!(matches!(stopped, Err(LoadError::Interrupted)));
    assert_eq!(node.left().sessions, 0);
}

#[test]
fn what_is_out_of_range_is_refused_by_its_flag() {
    let mut config = config(Scenario::Locks);
    config.depth = DEPTH_MAX + 1;
    assert!(config.check().unwrap_err().to_string().contains("--depth"));
    config.depth = 1;
    config.payload_bytes = 15;
    assert!(config.check().unwrap_err().to_string().contains("--payload"));
}
