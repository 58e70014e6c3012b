//! Briefly runs, on real nodes, each benchmark scenario that uses the client library.

use crate::common::three_nodes;
use harness::cluster::{Cluster, ClusterConfig};
use harness::load::{self, Go, LoadConfig, LoadReport, Owners};
use harness::scenario::{Scenario, Span, Step};
use std::time::Duration;

const WATCHERS: usize = 4;

fn measure(cluster: &Cluster, scenario: Scenario, connections: usize) -> LoadReport {
    let config = LoadConfig {
        scenario,
        connections,
        depth: 1,
        // Run the HTTP scenario longer, so that each client uses locks, queues and the cache even on a busy host.
        measure: Duration::from_millis(if scenario == Scenario::Http { 3_000 } else { 500 }),
        warmup: Duration::from_millis(100),
        payload_bytes: 128,
        keys: 500,
        names: 16,
        owners: Owners::Sessions,
        rate: (scenario == Scenario::Watch).then_some(200.0),
        cpus: Vec::new(),
        seed: 7,
        timeouts: Default::default(),
    };
    let report = load::run(&config, &cluster.addresses(), &mut |_| Go::On);
    let report = report.expect("the load runs to its end");
    assert_eq!(report.violations.total, 0, "{scenario}: {:?}", report.violations.first);
    assert_eq!(report.record.errors_total(), 0, "{scenario}: {:?}", report.record.errors);
    assert!(!report.record.step(Step::Put).is_empty(), "{scenario}");
    report
}

#[test]
fn near_caches_and_watchers_are_measured_on_real_nodes() {
    let config = ClusterConfig { shards: Some(3), ..three_nodes("clients") };
    let mut cluster = Cluster::start(config).expect("three nodes start");
    let near = measure(&cluster, Scenario::NearCache, 4).hits.expect("there are near caches");
    assert!(0 < near.hits && near.hits < near.reads, "{near:?}");
    assert_eq!(measure(&cluster, Scenario::NearCacheOff, 4).hits, None);
    let shared = measure(&cluster, Scenario::Invalidation, 20).record;
    assert_eq!(shared.of_span(Span::AllRead).len(), shared.step(Step::Put).len());
    let watched = measure(&cluster, Scenario::Watch, WATCHERS).record;
    let told = watched.of_span(Span::Notified).len();
    assert_eq!(told, WATCHERS as u64 * watched.step(Step::Put).len());
    assert!(!measure(&cluster, Scenario::Http, 4).record.step(Step::Ack).is_empty());
    cluster.stop().expect("the nodes stop");
}
