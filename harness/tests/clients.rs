//! Briefly runs, on real nodes, each benchmark scenario that uses the client library.

use crate::common::background::BackgroundLoad;
use fixture::Setup;
use harness::load::{self, Go, LoadConfig, LoadReport};
use harness::scenario::{Scenario, Span, Step};
use std::time::Duration;

const WATCHERS: usize = 4;

/// Runs a scenario on a new node, and returns the first report that has a write and satisfies
/// `has_enough`. A run lasts a fixed time, so on a busy host it may be too short. No run may have
/// an error or a violation.
fn measure(
    scenario: Scenario,
    connections: usize,
    has_enough: impl Fn(&LoadReport) -> bool,
) -> LoadReport {
    let cluster = Setup::one_node().shards(3).start();
    let config = LoadConfig {
        measure: Duration::from_millis(500),
        warmup: Duration::from_millis(100),
        keys: 500,
        rate: (scenario == Scenario::Watch).then_some(200.0),
        ..BackgroundLoad::config(scenario, connections, 1)
    };

    wait::until_ok("a run has enough operations", || {
        let report = load::run(&config, &cluster.addresses(), &mut |_| Go::On);
        let report = report.expect("the load runs to its end");
        assert_eq!(report.violations.total, 0, "{:?}", report.violations.first);
        assert_eq!(report.record.errors_total(), 0, "{:?}", report.record.errors);
        match !report.record.step(Step::Put).is_empty() && has_enough(&report) {
            true => Ok(report),
            false => Err(format!("{} operations, {:?}", report.record.all().len(), report.hits)),
        }
    })
}

#[test]
fn the_near_cache_scenario_counts_hits_and_misses() {
    let has_hits = |report: &LoadReport| report.hits.is_some_and(|it| it.hits > 0);
    let near = measure(Scenario::NearCache, 4, has_hits).hits.expect("there are near caches");
    assert!(near.hits < near.reads, "{near:?}");
}

#[test]
fn the_scenario_without_near_caches_counts_no_hits() {
    assert_eq!(measure(Scenario::NearCacheOff, 4, |_| true).hits, None);
}

#[test]
fn the_invalidation_scenario_times_each_write_until_all_have_read_it() {
    let record = measure(Scenario::Invalidation, 20, |_| true).record;
    assert_eq!(record.of_span(Span::AllRead).len(), record.step(Step::Put).len());
}

#[test]
fn the_watch_scenario_times_each_write_for_each_watcher() {
    let record = measure(Scenario::Watch, WATCHERS, |_| true).record;
    assert_eq!(
        record.of_span(Span::Notified).len(),
        WATCHERS as u64 * record.step(Step::Put).len()
    );
}

#[test]
fn the_http_scenario_takes_messages_from_push_to_ack() {
    measure(Scenario::Http, 4, |report| !report.record.step(Step::Ack).is_empty());
}
