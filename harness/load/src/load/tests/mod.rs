//! Tests of the generator against a mock node that can inject faults.

mod mock_node;
mod speed;

use super::*;
use crate::scenario::{Span, Step};
use mock_node::{Fault, Node};
use wire::message::{LockAcquireFor, LockRelease};

/// The number of calls after which a load ends. Every fault occurs several times within it.
const CALLS: u64 = 2_000;

fn config(scenario: Scenario) -> LoadConfig {
    LoadConfig {
        measure: wait::TIMEOUT,
        warmup: Duration::from_millis(30),
        payload_bytes: 32,
        keys: 40,
        seed: 7,
        ..LoadConfig::new(scenario, (4, 4))
    }
}

fn load(config: &LoadConfig, fault: Fault) -> (LoadReport, Node) {
    load_via(Via::Wire, config, fault)
}

/// Runs a load until the node has received [`CALLS`] calls during the measurement.
fn load_via(via: Via, config: &LoadConfig, fault: Fault) -> (LoadReport, Node) {
    let node = Node::start(fault);
    let mut goal = None;
    let mut on_progress = |progress: Progress| {
        let is_done = progress.phase == "measuring"
            && node.calls() >= *goal.get_or_insert(node.calls() + CALLS);
        if is_done { Go::Finish } else { Go::On }
    };

    let addresses = [node.address];
    let report =
        run_with(config, &Access { via, ..Access::new(&addresses) }, &mut on_progress).unwrap();
    assert!(Some(node.calls()) >= goal, "the load stopped after {} calls", node.calls());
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
        // Skip scenarios that the mock node cannot serve. It has no lock wait queues, and scenarios
        // that use the client library need a real cluster.
        if scenario == Scenario::Floor || scenario.waits() || scenario.is_by_clients() {
            continue;
        }
        // The mock node does not support batches.
        if scenario == Scenario::QueuePush || scenario.uses_topics() {
            continue;
        }
        let (report, node) = load(&config(scenario), Fault::None);
        assert_eq!(rules(&report), Vec::<&str>::new(), "{scenario}");
        assert_eq!(report.record.errors_total(), 0, "{scenario}: {:?}", report.record.errors);
        assert!(report.record.all().len() > CALLS / 2, "{scenario}");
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
fn a_read_modify_write_writes_the_key_that_it_read() {
    let config = LoadConfig { read_ratio: Some(0.0), keys: 3_000, ..one_slot(Scenario::YcsbF) };
    let mut core = core::Core::new(&config, &Access::new(&[]), 1, 7);
    let mut key_of = |step| {
        core.slots[0].state = slot::State::Idle;
        core.slots[0].step = step;
        core.begin(0, 1);
        core.slots[0].key
    };

    let reads_and_writes = [(); 5].map(|()| [Step::Get, Step::Put].map(&mut key_of));

    assert!(reads_and_writes.iter().all(|[read, written]| read == written));
    assert!(reads_and_writes.iter().any(|keys| *keys != reads_and_writes[0]));
}

#[test]
fn a_load_sends_nothing_before_its_start_time() {
    for via in [Via::Wire, Via::Library] {
        let node = Node::start(Fault::None);
        let start_at = SystemTime::now() + Duration::from_secs(3_600);
        let config = LoadConfig { start_at: Some(start_at), ..config(Scenario::Locks) };
        let mut phases = Vec::new();
        let mut on_progress = |progress: Progress| {
            phases.push(progress.phase);
            if phases.len() < 2 { Go::On } else { Go::Stop }
        };

        let addresses = [node.address];
        let stopped =
            run_with(&config, &Access { via, ..Access::new(&addresses) }, &mut on_progress);

        assert!(matches!(stopped, Err(LoadError::Interrupted)), "{via}");
        assert_eq!(phases, ["waiting for the start"; 2], "{via}");
        assert_eq!(node.calls(), 0, "{via}");
    }
}

#[test]
fn a_late_start_shortens_the_warm_up_and_fails_once_that_is_over() {
    let late_by = |seconds| LoadConfig {
        start_at: Some(SystemTime::now() - Duration::from_secs(seconds)),
        warmup: Duration::from_secs(3_600),
        ..config(Scenario::Locks)
    };

    assert!(late_by(600).start_delay().unwrap().is_zero());
    assert!(late_by(600).warmup_left() <= Duration::from_secs(3_000));
    assert!(matches!(late_by(3_601).start_delay(), Err(LoadError::Late(_))));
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
    assert!(report.record.all().len() > CALLS / 2, "the load goes on");
}

#[test]
fn locks_granted_to_two_are_caught() {
    for scenario in Scenario::ALL.into_iter().filter(|it| it.waits()) {
        let (report, _) = load(&LoadConfig { names: 1, ..config(scenario) }, Fault::None);
        let broken = rules(&report);
        assert!(broken.contains(&"lock-overlap"), "{scenario}: the mock node grants everything");
        // Also allow `fence-not-rising`, because the replies to overlapping grants can arrive out
        // of order.
        let others: Vec<_> = broken.iter().filter(|rule| **rule != "lock-overlap").collect();
        assert!(others.iter().all(|rule| **rule == "fence-not-rising"), "{scenario}: {others:?}");
    }
}

/// Returns a configuration with one request in flight at a time, so that there is no contention.
fn one_slot(scenario: Scenario) -> LoadConfig {
    LoadConfig { connections: 1, depth: 1, ..config(scenario) }
}

#[test]
fn the_generator_sends_the_lock_requests_that_the_library_sends() {
    let [generator, library] = [Via::Wire, Via::Library].map(|via| {
        let mut calls = load_via(via, &one_slot(Scenario::Locks), Fault::None).1.first_calls();
        for (kind, body) in &mut calls {
            // Overwrite the random session and transaction ids, so that the requests can be
            // compared byte for byte.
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
fn an_open_loop_keeps_up_with_its_schedule_and_never_gets_ahead() {
    const RATE: f64 = 2_000.0;
    let config =
        LoadConfig { rate: Some(RATE), warmup: Duration::ZERO, ..config(Scenario::CachePut) };
    let mut has_kept_up = false;
    let mut on_progress = |progress: Progress| {
        let due = RATE * progress.done * config.measure.as_secs_f64();
        has_kept_up |=
            progress.phase == "measuring" && due > 1_000.0 && progress.ops as f64 > 0.9 * due;
        if has_kept_up { Go::Finish } else { Go::On }
    };

    let node = Node::start(Fault::None);
    let rate = run(&config, &[node.address], &mut on_progress).unwrap().record.ops_per_s();
    assert!(has_kept_up && rate < 1.01 * RATE, "{rate}");
}

/// The node stalls for 60 ms at intervals. Latency must count from each request's scheduled time,
/// so the stalls show in the p90 even though few requests were in flight during them.
#[test]
fn an_open_loop_counts_a_stall_for_every_request_that_was_due() {
    let config = LoadConfig { rate: Some(2_000.0), ..config(Scenario::CachePut) };
    let (report, _) = load(&config, Fault::StallEvery(400));
    let late = report.record.all().value_at_quantile(0.9);
    assert!(late > 20_000_000, "{late} ns");
}

/// Giving a step up closes its connection. If every overdue step were given up when its connection
/// comes back, the load would never catch up.
#[test]
fn an_open_loop_that_is_far_behind_gives_up_only_steps_that_have_waited_themselves() {
    const MINUTE_NS: u64 = 60_000_000_000;
    let config = LoadConfig { rate: Some(100.0), ..one_slot(Scenario::Locks) };
    let mut core = core::Core::new(&config, &Access::new(&[]), 1, 7);
    core.phase = core::Phase::Measure;
    core.now_ns = MINUTE_NS;
    core.begin(0, 1);

    core.on_up(0);
    assert_eq!(core.record.errors_total(), 0, "{:?}", core.record.errors);

    core.now_ns = 2 * MINUTE_NS;
    core.on_up(0);
    assert_eq!(core.record.errors["given-up"], 1);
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
