//! Measures the node's memory and disk space for its engines, which decide what the node can still
//! take.

use super::WeakDataPlane;
use crate::config::MemoryBudget;
use crate::telemetry::status::describe_shortage;
use engine::budget::node::{Measurement, Shortage};
use node::host::{allocator, environment};
use node::io::executor;
use node::mailbox::ToCore;
use node::storage::wal::segments;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

/// The interval at which resident memory and free disk space are read.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// The longest interval between two measurements.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// A change by `1 / CHANGE_PART` of what is free causes a measurement at once.
const CHANGE_PART: u64 = 32;
/// The maximum number of attempts to measure the disk while none of the node's files changes.
const DISK_ATTEMPTS_MAX: usize = 3;

/// Sends measurements to all data threads. Returns once the data plane has been dropped.
pub(super) async fn measure(data_plane: WeakDataPlane, data_dir: PathBuf, budget: MemoryBudget) {
    let mut memory_limit = read_memory_limit(&data_dir, budget);
    let mut limit_due = Instant::now() + MEASURE_EVERY;

    // The first measurement is due at once, and replaces this placeholder.
    let mut last = Measurement::UNLIMITED;
    let mut due = Instant::now();
    while let Some(threads) = data_thread_count(&data_plane) {
        // A container can be resized while it runs.
        if Instant::now() >= limit_due {
            let before = std::mem::replace(&mut memory_limit, read_memory_limit(&data_dir, budget));
            log_memory_limit(before, memory_limit);
            limit_due = Instant::now() + MEASURE_EVERY;
        }

        let resident = environment::resident_bytes();
        if has_changed_much(&last, resident, &data_dir) || Instant::now() >= due {
            // Above half of the limit, this makes the allocator trade speed for memory.
            allocator::conserve(resident, memory_limit);

            last = take_measurement(&data_dir, memory_limit, resident);
            due = Instant::now() + MEASURE_EVERY;

            // The first `threads` engines run on different threads, so this reaches each thread
            // once. If a mailbox is full, drop this measurement: another follows soon.
            for engine in 0..threads {
                let _ = data_plane.try_send(engine, ToCore::Measured(last));
            }
        }

        executor::sleep(POLL_EVERY).await;
    }
}

/// Returns the memory that the node may use now: its budget, or less if the kernel allows less.
fn read_memory_limit(data_dir: &Path, budget: MemoryBudget) -> u64 {
    let allowed = environment::memory_max().saturating_sub(environment::memory_for_files(data_dir));
    allowed.min(budget.0)
}

fn log_memory_limit(before: u64, limit: u64) {
    let (before_mib, mib) = (before >> 20, limit >> 20);
    if mib < before_mib {
        tracing::warn!(
            "the memory limit has fallen from {before_mib} to {mib} MiB, and the node's data now stays within that. Restart the node, so that its buffers shrink too"
        );
    } else if mib > before_mib {
        tracing::info!("the memory limit has risen from {before_mib} to {mib} MiB");
    }
}

/// Returns the number of data threads, or `None` once the data plane has been dropped.
fn data_thread_count(data_plane: &WeakDataPlane) -> Option<u32> {
    data_plane.upgrade().map(|plane| plane.threads() as u32)
}

/// Returns true if the resident memory or the free disk space has changed since `last` by more than
/// `1 / CHANGE_PART` of what was free then.
fn has_changed_much(last: &Measurement, resident: u64, data_dir: &Path) -> bool {
    resident.abs_diff(last.resident) > last.memory_free / CHANGE_PART
        || read_disk_free(data_dir).abs_diff(last.disk_free) > last.disk_free / CHANGE_PART
}

/// Measures the disk and the free memory of a node that uses `resident` of its `memory` bytes.
fn take_measurement(data_dir: &Path, memory: u64, resident: u64) -> Measurement {
    let scan_files = || segments::allocated_bytes(data_dir, &["wal", "snapshots"]);
    let (disk_own, disk_free) = measure_disk(scan_files, || read_disk_free(data_dir));
    let memory_free = environment::memory_free_bytes(memory);

    // A file system that reports no size yields `u64::MAX`, and counts as unlimited.
    let disk = environment::disk_bytes(data_dir).min(Measurement::UNLIMITED.disk);
    Measurement { memory, resident, memory_free, disk, disk_own, disk_free }
}

/// Returns the free bytes of the file system. One that does not report them counts as unlimited.
fn read_disk_free(data_dir: &Path) -> u64 {
    environment::disk_free_bytes(data_dir).unwrap_or(Measurement::UNLIMITED.disk_free)
}

/// Returns the space that the node's files take, and the free space at the same moment.
///
/// A scan of the files misses one that is renamed during the scan, or written after it. That space
/// would count as another program's, and could cause a false shortage. So the free space is read
/// between two scans, which must agree. If the files keep changing, the larger scan counts.
fn measure_disk(mut own: impl FnMut() -> u64, mut free: impl FnMut() -> u64) -> (u64, u64) {
    let mut before = own();
    let mut attempts = 1;
    loop {
        let free = free();
        let after = own();
        if before == after || attempts == DISK_ATTEMPTS_MAX {
            return (before.max(after), free);
        }

        before = after;
        attempts += 1;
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

#[test]
fn a_file_that_changes_during_a_measurement_is_counted_once() {
    for (case, own, free, expected) in [
        ("written", [30, 47, 47, 47], [53, 53, 53], (47, 53)),
        ("renamed in the second scan", [47, 30, 47, 47], [53, 53, 53], (47, 53)),
        ("removed", [47, 30, 30, 30], [70, 70, 70], (30, 70)),
        ("growing", [30, 31, 32, 33], [69, 68, 67], (33, 67)),
    ] {
        let (mut own, mut free) = (own.into_iter(), free.into_iter());
        let measured = measure_disk(|| own.next().unwrap(), || free.next().unwrap());
        assert_eq!(measured, expected, "{case}");
    }
}
