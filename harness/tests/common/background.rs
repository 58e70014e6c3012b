//! A background load that checks its results for violations. It is light enough to leave most of the CPU time to the
//! test.

use harness::cluster::Cluster;
use harness::load::{self, Go, LoadConfig, LoadReport, Owners};
use harness::scenario::Scenario;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

/// A background thread that runs the load generator repeatedly, a few seconds at a time.
pub struct BackgroundLoad {
    over: Arc<AtomicBool>,
    loads: JoinHandle<Vec<LoadReport>>,
}

impl BackgroundLoad {
    /// Starts the load.
    pub fn begin(cluster: &Cluster) -> BackgroundLoad {
        let (nodes, over) = (cluster.addresses(), Arc::new(AtomicBool::new(false)));
        let config = LoadConfig {
            scenario: Scenario::Mixed,
            connections: 4,
            depth: 1,
            measure: Duration::from_secs(3),
            warmup: Duration::ZERO,
            payload_bytes: 128,
            keys: 200,
            names: 16,
            owners: Owners::Sessions,
            rate: Some(500.0),
            cpus: Vec::new(),
            seed: 7,
            timeouts: Default::default(),
        };
        let ends = Arc::clone(&over);
        let loads = std::thread::spawn(move || {
            let mut reports = Vec::new();
            while !ends.load(Ordering::Acquire) {
                let report = load::run(&config, &nodes, &mut |_| Go::On);
                reports.push(report.expect("the load runs to its end"));
            }
            reports
        });
        BackgroundLoad { over, loads }
    }

    /// Stops the load, and asserts that it made progress and saw no violation.
    pub fn assert_no_violation(self) {
        self.over.store(true, Ordering::Release);
        let reports = self.loads.join().expect("the load does not panic");
        for report in &reports {
            assert_eq!(report.violations.total, 0, "{:?}", report.violations.first);
        }
        let operations: u64 = reports.iter().map(|report| report.record.all().len()).sum();
        // The threshold is low, because a busy host serves only a few hundred operations.
        assert!(operations > 100, "the cluster served meanwhile: {operations}");
    }
}
