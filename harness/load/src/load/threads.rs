//! Divides a load among several generator threads.
//!
//! Each thread takes every n-th lane, with the connections that one thread alone would give to
//! those lanes. Lanes share no lock, queue or key, so each thread checks the guarantees by itself.
//! A scenario whose connections contend for names stays on one thread.

use super::record::Record;
use super::{Access, Go, Listener, LoadConfig, LoadError, LoadReport, drive};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread::{Builder, sleep};
use std::time::Duration;

/// The interval at which a connected thread checks whether the others have connected.
const POLL_INTERVAL: Duration = Duration::from_micros(200);

/// One generator thread's part of a load: the lanes whose number is `index` modulo `count`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Part {
    index: u32,
    count: u32,
}

/// A barrier at which the threads wait once they are connected, so that they measure together.
pub(super) struct StartLine {
    threads: usize,
    arrived: AtomicUsize,
}

impl Part {
    /// The whole load.
    pub const WHOLE: Part = Part { index: 0, count: 1 };

    /// Returns the lane of this part's connection `number`, if the load has `lanes` lanes.
    pub(super) fn lane(self, number: u32, lanes: u32) -> u32 {
        let own_lanes = (lanes - self.index).div_ceil(self.count);
        self.index + self.count * (number % own_lanes)
    }

    /// Returns this part's share of the connections, the rate and the CPUs.
    fn of(self, config: &LoadConfig, lanes: u32) -> LoadConfig {
        if self == Part::WHOLE {
            return config.clone();
        }

        let is_own = |number: &u32| number % lanes % self.count == self.index;
        let connections = (0..config.connections as u32).filter(is_own).count();
        let share = connections as f64 / config.connections as f64;
        let cpu = config.cpus.iter().cycle().nth(self.index as usize);
        LoadConfig {
            connections,
            rate: config.rate.map(|rate| rate * share),
            cpus: Vec::from_iter(cpu.copied()),
            ..config.clone()
        }
    }
}

impl StartLine {
    pub fn wait(&self) {
        self.arrived.fetch_add(1, Ordering::Relaxed);
        while self.arrived.load(Ordering::Relaxed) < self.threads {
            sleep(POLL_INTERVAL);
        }
    }

    /// Lets all threads pass, so that none waits for a thread that has ended.
    fn open(&self) {
        self.arrived.fetch_add(self.threads, Ordering::Relaxed);
    }
}

/// Runs a load on new threads, so that pinning them does not pin the caller. Only the first thread
/// reports its progress.
pub(super) fn run(
    config: &LoadConfig,
    access: &Access<'_>,
    progress: Listener<'_>,
) -> Result<LoadReport, LoadError> {
    let lanes = drive::shards(&access.servers())?.max(access.shards_planned);
    let count = thread_count(config, access.generator_threads, lanes);
    let start_line = StartLine { threads: count as usize, arrived: AtomicUsize::new(0) };

    // The listener, and its latest decision, which the other threads follow.
    let listener = Mutex::new(progress);
    let decision = Mutex::new(Go::On);
    let run_part = |part: Part| {
        let mut listen = |progress| {
            let decided =
                (part.index == 0).then(|| listener.lock().expect("one thread uses it")(progress));
            let mut decision = decision.lock().expect("no thread panics with this lock");
            *decision = decided.unwrap_or(*decision);
            *decision
        };
        let access = Access { part, ..*access };
        let report = drive::run(&part.of(config, lanes), &access, lanes, &start_line, &mut listen);
        start_line.open();
        report
    };

    let reports: Result<Vec<_>, _> = std::thread::scope(|scope| {
        let run_part = &run_part;
        let spawn = |index| {
            let thread = Builder::new().name("generator".into());
            let thread = thread.spawn_scoped(scope, move || run_part(Part { index, count }));
            thread.expect("a process may have a few more threads")
        };
        let threads: Vec<_> = (0..count).map(spawn).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    });
    Ok(merge(reports?))
}

/// Returns the number of threads for a load: `wanted`, or fewer so that each has a connection.
fn thread_count(config: &LoadConfig, wanted: u32, lanes: u32) -> u32 {
    if config.scenario.waits() || config.scenario.is_paced() {
        return 1;
    }
    wanted.clamp(1, lanes.min(config.connections as u32))
}

fn merge(reports: Vec<LoadReport>) -> LoadReport {
    let mut all = LoadReport::default();
    let mut records = Vec::new();
    for report in reports {
        records.push(report.record);
        all.violations.add(report.violations);
        all.reconnects += report.reconnects;
        all.redelivered += report.redelivered;
        all.drained += report.drained;
        all.cycles += report.cycles;
        all.victims += report.victims;
        all.enters += report.enters;
    }
    LoadReport { record: Record::merge(records), ..all }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::Scenario;

    /// Returns the lanes of one part's connections.
    fn lanes_of(part: Part, config: &LoadConfig, lanes: u32) -> Vec<u32> {
        let connections = part.of(config, lanes).connections as u32;
        (0..connections).map(|number| part.lane(number, lanes)).collect()
    }

    #[test]
    fn the_parts_share_no_lane_and_together_load_each_lane_like_one_thread() {
        for (connections, lanes, wanted) in [(64, 24, 8), (64, 9, 4), (3, 24, 8), (64, 3, 8)] {
            let config = LoadConfig::new(Scenario::CachePut, (connections, 1));
            let count = thread_count(&config, wanted, lanes);

            let mut together = Vec::new();
            for index in 0..count {
                let own = lanes_of(Part { index, count }, &config, lanes);
                assert!(!own.is_empty());
                assert!(own.iter().all(|lane| !together.contains(lane)));
                together.extend(own);
            }

            let mut alone = lanes_of(Part::WHOLE, &config, lanes);
            alone.sort_unstable();
            together.sort_unstable();
            assert_eq!(together, alone);
        }
    }

    #[test]
    fn a_part_has_the_rate_of_its_connections_and_one_cpu() {
        let whole = LoadConfig::new(Scenario::Locks, (4, 1));
        let whole = LoadConfig { rate: Some(1_000.0), cpus: vec![6, 7], ..whole };

        let part = Part { index: 1, count: 2 }.of(&whole, 3);
        assert_eq!((part.connections, part.rate, part.cpus), (1, Some(250.0), vec![7]));
    }

    #[test]
    fn connections_that_contend_stay_on_one_thread() {
        let threads = |scenario| thread_count(&LoadConfig::new(scenario, (64, 1)), 4, 24);
        assert_eq!([Scenario::Locks, Scenario::LocksContended].map(threads), [4, 1]);
    }
}
