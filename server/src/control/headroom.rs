//! Measures the node's memory and disk space for its engines, which decide what the node can still take.

use super::Cores;
use crate::config::MemoryBudget;
use crate::telemetry::status::describe_shortage;
use engine::budget::node::{Measurement, Shortage};
use node::host::{allocator, environment};
use node::io::executor;
use node::mailbox::ToCore;
use node::storage::wal::segments;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The interval at which resident memory and free disk space are read.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// The longest interval between two measurements.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// A change by `1 / CHANGE_PART` of what is free causes a measurement at once.
const CHANGE_PART: u64 = 32;

/// Sends measurements to all data threads. Returns once the data plane has been dropped.
pub(super) async fn measure(cores: Cores, data_dir: PathBuf, memory: MemoryBudget) {
    let (memory, unknown) = (environment::memory_max().min(memory.0), Measurement::UNLIMITED);
    let disk_free = || environment::disk_free_bytes(&data_dir).unwrap_or(unknown.disk_free);
    let (mut last, mut due) = (unknown, Instant::now());
    while let Some(threads) = cores.0.upgrade().map(|plane| plane.threads() as u32) {
        let resident = environment::resident_bytes();
        let has_moved = resident.abs_diff(last.resident) > last.memory_free / CHANGE_PART
            || disk_free().abs_diff(last.disk_free) > last.disk_free / CHANGE_PART;
        if has_moved || Instant::now() >= due {
            allocator::conserve(resident, memory);
            last = Measurement {
                memory,
                resident,
                memory_free: environment::memory_free_bytes(memory),
                disk: environment::disk_bytes(&data_dir).min(unknown.disk),
                disk_own: segments::allocated_bytes(&data_dir, &["wal", "snapshots"]),
                disk_free: disk_free(),
            };
            due = Instant::now() + MEASURE_EVERY;
            // If a mailbox is full, drop this measurement: another follows soon.
            (0..threads).for_each(|engine| _ = cores.try_send(engine, ToCore::Measured(last)));
        }
        executor::sleep(POLL_EVERY).await;
    }
}

pub(super) fn log_shortage(shortage: Shortage, disk_lacking: u64) {
    match describe_shortage(shortage, disk_lacking) {
        Some(text) => tracing::warn!("{text}"),
        None => tracing::info!("the node has enough memory and disk space again"),
    }
}

pub(super) fn log_split_waits(group: engine::ids::GroupId, lacking: u64) {
    let mib = lacking.div_ceil(1 << 20);
    tracing::warn!(%group, shard = %group.label(), "the split waits for {mib} MiB more of free memory. If this persists, delete data or raise --memory");
}
