//! The scenarios that `suite --full` measures once each, on the suite's own cluster.

use super::pace::{Length, PIPELINED, Pace, Shape};
use crate::cli::Failure;
use crate::cli::bench::Bench;
use crate::load::LoadConfig;
use crate::scenario::{CONTENDED_NAMES, PAYLOAD_BYTES, Scenario};
use std::time::Duration;

/// The loads that `--full` runs with the load generator. Each entry has the connections and depth,
/// the scenarios to run with them, and the number of contended locks.
const SHAPES: [(Shape, &[Scenario], usize); 4] = [
    ((64, 1), &FURTHER, CONTENDED_NAMES),
    ((64, 1), &[Scenario::LocksContended], 1),
    (PIPELINED, &FURTHER, CONTENDED_NAMES),
    (PIPELINED, &[Scenario::LocksContended], 1),
];

/// A load for the client library: the scenario, the numbers of clients and of threads per client,
/// and the write rate if the load is open-loop.
type ByClients = (Scenario, (usize, usize), Option<f64>);

const BY_CLIENTS: [ByClients; 8] = [
    (Scenario::Http, (64, 1), None),
    (Scenario::NearCache, (16, 1), None),
    (Scenario::NearCache, (1, 16), None),
    (Scenario::Invalidation, (1, 1), None),
    (Scenario::Invalidation, (64, 1), None),
    (Scenario::Invalidation, (1_000, 1), None),
    (Scenario::Watch, (16, 1), None),
    (Scenario::Watch, (16, 1), Some(2_000.0)),
];

/// One benchmark case: a scenario, its connection count and pipeline depth, and the payload size in
/// bytes.
pub(in crate::cli) type Cell = (Scenario, (usize, usize), usize);

/// The queue loads, in the order in which they run. The first two also appear in the main
/// table. The last one leaves the largest backlog, whose deletion would disturb any load after it.
pub(in crate::cli) const QUEUES: [Cell; 10] = [
    (Scenario::Topic, (64, 16), PAYLOAD_BYTES),
    (Scenario::Queue, (64, 16), PAYLOAD_BYTES),
    (Scenario::Topic, (64, 16), 1_024),
    (Scenario::QueuePushDelivery, (2, 1), PAYLOAD_BYTES),
    (Scenario::QueueFair, (16, 1), PAYLOAD_BYTES),
    (Scenario::Queue, (64, 16), 1_024),
    (Scenario::QueuePriority, (64, 16), PAYLOAD_BYTES),
    (Scenario::QueueGroups, (64, 16), PAYLOAD_BYTES),
    (Scenario::QueueBatch, (64, 16), PAYLOAD_BYTES),
    (Scenario::QueuePush, (64, 16), PAYLOAD_BYTES),
];

/// The scenarios that `--full` adds. They run with 64 connections, at pipeline depths 1 and 16.
const FURTHER: [Scenario; 7] = [
    Scenario::LocksContended,
    Scenario::LocksShared,
    Scenario::Semaphore,
    Scenario::Multilock,
    Scenario::Deadlock,
    Scenario::CacheMixed,
    Scenario::Mixed,
];

/// The durations of the loads, and of their floors.
const LENGTH: Length = Length { warmup_ms: 1_500, measure_ms: 5_500 };
const BY_CLIENTS_LENGTH: Length = Length { warmup_ms: 500, measure_ms: 2_000 };
const FLOOR_LENGTH: Duration = Duration::from_millis(700);

/// Measures the scenarios that are not in the report's main table.
pub(super) fn measure(bench: &mut Bench, pace: &Pace) -> Result<(), Failure> {
    bench.reset_floors(FLOOR_LENGTH);
    for (shape, scenarios, names) in SHAPES {
        for scenario in scenarios.iter().copied() {
            bench.load(LoadConfig { names, ..pace.load(scenario, shape, LENGTH) })?;
        }
    }
    // Record the nodes' resource usage now, so that it covers only the generator's loads with
    // 128-byte payloads.
    bench.record_usage();
    for (scenario, shape, rate) in BY_CLIENTS {
        bench.load(LoadConfig { rate, ..pace.load(scenario, shape, BY_CLIENTS_LENGTH) })?;
    }
    for (scenario, shape, payload_bytes) in QUEUES[2..].iter().copied() {
        let config = pace.load(scenario, shape, LENGTH);
        bench.load(LoadConfig { payload_bytes, ..config })?;
    }
    Ok(())
}
