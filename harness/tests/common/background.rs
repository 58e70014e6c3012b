//! A background load that checks its results for violations. It is light enough to leave most of
//! the CPU time to the test.

use fixture::Nodes;
use harness::load::{self, Go, LoadConfig, LoadReport, Owners};
use harness::scenario::Scenario;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;
use wait::TIMEOUT;

/// The number of answered requests that counts as progress.
const PROGRESS_REQUESTS: u64 = 200;

/// A thread that runs the load generator until it is told to finish.
pub struct BackgroundLoad {
    shared: Arc<Shared>,
    thread: JoinHandle<LoadReport>,
}

#[derive(Default)]
struct Shared {
    is_over: AtomicBool,
    answered: AtomicU64,
}

impl BackgroundLoad {
    /// Starts a light load on all services.
    pub fn begin(cluster: &Nodes) -> BackgroundLoad {
        let config =
            LoadConfig { rate: Some(200.0), ..BackgroundLoad::config(Scenario::Mixed, 4, 1) };
        BackgroundLoad::begin_with(cluster, config)
    }

    /// Returns the configuration of a load with `depth` requests in flight on each connection.
    pub fn config(scenario: Scenario, connections: usize, depth: usize) -> LoadConfig {
        LoadConfig {
            measure: 10 * TIMEOUT,
            warmup: Duration::ZERO,
            payload_bytes: 128,
            keys: 200,
            names: 16,
            owners: Owners::Sessions,
            seed: 7,
            ..LoadConfig::new(scenario, (connections, depth))
        }
    }

    /// Starts a load, and waits until it makes progress.
    pub fn begin_with(cluster: &Nodes, config: LoadConfig) -> BackgroundLoad {
        let nodes = cluster.addresses();
        let shared = Arc::<Shared>::default();
        let own = Arc::clone(&shared);
        let mut on_progress = move |progress: load::Progress| {
            if progress.phase == "measuring" {
                own.answered.store(progress.ops, Ordering::Relaxed);
            }
            if own.is_over.load(Ordering::Relaxed) { Go::Finish } else { Go::On }
        };
        let thread = std::thread::spawn(move || {
            load::run(&config, &nodes, &mut on_progress).expect("the load runs to its end")
        });

        let load = BackgroundLoad { shared, thread };
        load.await_progress();
        load
    }

    /// Waits until the cluster has answered further requests.
    #[track_caller]
    pub fn await_progress(&self) {
        let answered = || {
            assert!(!self.thread.is_finished(), "the load has ended early");
            self.shared.answered.load(Ordering::Relaxed)
        };
        let goal = answered() + PROGRESS_REQUESTS;
        wait::until_seen(&format!("{goal} requests are answered"), answered, |&it| it >= goal);
    }

    /// Waits for further progress, ends the load, and asserts that it saw no violation. Returns its
    /// report.
    #[track_caller]
    pub fn assert_no_violation(self) -> LoadReport {
        self.await_progress();
        self.shared.is_over.store(true, Ordering::Relaxed);

        let report = self.thread.join().expect("the load does not panic");
        assert_eq!(report.violations.total, 0, "{:?}", report.violations.first);
        report
    }
}
