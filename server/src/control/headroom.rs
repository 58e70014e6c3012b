//! Measures the node's memory and disk space for its engines, which decide what the node can still
//! take, and resizes its pool and their budgets.

use super::{Division, WeakDataPlane};
use crate::config::MemoryBudget;
use crate::pool::{Occupied, Pool};
use crate::telemetry::status::describe_shortage;
use engine::budget::node::{Measurement, Shortage};
use engine::engine::Budgets;
use node::data_plane::DataPlane;
use node::host::{allocator, environment};
use node::io::executor;
use node::mailbox::ToCore;
use node::storage::wal::segments;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The interval at which resident memory and free disk space are read.
const POLL_EVERY: Duration = Duration::from_millis(50);
/// The longest interval between two measurements.
const MEASURE_EVERY: Duration = Duration::from_secs(1);
/// A change by `1 / CHANGE_PART` of what is free causes a measurement at once.
const CHANGE_PART: u64 = 32;
/// The maximum number of attempts to measure the disk while none of the node's files changes.
const DISK_ATTEMPTS_MAX: usize = 3;

/// The memory that the node may use, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct MemoryLimit {
    /// The node's budget, or less if the kernel allows less.
    bytes: u64,
    /// The part of it that the kernel's socket buffers take.
    socket_bytes: u64,
}

/// Sends measurements to all data threads. Returns once the data plane has been dropped.
pub(super) async fn measure(
    data_plane: WeakDataPlane,
    data_dir: PathBuf,
    mut division: Division,
    pool: Arc<Pool>,
) {
    let mut limit = MemoryLimit::read(&data_dir, division.memory());
    let mut limit_due = Instant::now() + MEASURE_EVERY;
    let mut sent_budgets = None;

    // The first measurement is due at once, and replaces this placeholder.
    let mut last = Measurement::UNLIMITED;
    let mut due = Instant::now();
    while let Some(plane) = data_plane.upgrade() {
        // A container and a volume can be resized while the node runs.
        if Instant::now() >= limit_due {
            division.follow_host();
            let before = limit;
            limit = MemoryLimit::read(&data_dir, division.memory());
            log_memory_limit(before.bytes, limit.bytes);
            limit_due = Instant::now() + MEASURE_EVERY;
        }

        let budgets = division.budgets(limit.bytes);
        if sent_budgets != Some(budgets) {
            let has_reached_all = send_budgets(&data_plane, plane.threads() as u32, budgets);
            sent_budgets = has_reached_all.then_some(budgets);
        }

        resize_pool(&pool, &plane, limit);

        let resident = environment::resident_bytes() + limit.socket_bytes;
        if has_changed_much(&last, resident, &data_dir) || Instant::now() >= due {
            // Above half of the limit, this makes the allocator trade speed for memory.
            allocator::conserve(resident, limit.bytes);

            last = take_measurement(&data_dir, limit.bytes, resident);
            due = Instant::now() + MEASURE_EVERY;

            // The first engines run on different threads, so this reaches each thread once. If a
            // mailbox is full, drop this measurement: another follows soon.
            for engine in 0..plane.threads() as u32 {
                let _ = data_plane.try_send(engine, ToCore::Measured(last));
            }
        }

        // A stopping node needs the only reference to its data plane.
        drop(plane);
        executor::sleep(POLL_EVERY).await;
    }
}

/// Sends the budgets to each data thread. Returns false if a mailbox was full.
fn send_budgets(data_plane: &WeakDataPlane, threads: u32, budgets: Budgets) -> bool {
    let mut has_reached_all = true;
    for engine in 0..threads {
        has_reached_all &= data_plane.try_send(engine, ToCore::Resized(Box::new(budgets))).is_ok();
    }
    has_reached_all
}

impl MemoryLimit {
    fn read(data_dir: &Path, budget: MemoryBudget) -> MemoryLimit {
        let files = environment::memory_for_files(data_dir);
        let allowed = environment::memory_max().saturating_sub(files);
        MemoryLimit::of(budget, allowed, environment::memory_for_sockets())
    }

    /// Computes the limit in a container that is `allowed` some memory, of which `sockets` take a
    /// part. They may belong to other programs, so they count only beyond the container's room that
    /// is not in the node's budget.
    fn of(budget: MemoryBudget, allowed: u64, sockets: u64) -> MemoryLimit {
        let bytes = allowed.min(budget.0);
        MemoryLimit { bytes, socket_bytes: sockets.saturating_sub(allowed - bytes) }
    }
}

/// Gives the pool the memory that the data leaves, and the data threads their slice of it.
fn resize_pool(pool: &Pool, plane: &DataPlane, limit: MemoryLimit) {
    let data: u64 = plane.footprint().memory_uses().iter().map(|(_, bytes)| bytes).sum();
    let occupied = Occupied {
        data: data as usize,
        sockets: limit.socket_bytes as usize,
        wire: plane.buffer_bytes() as usize,
    };
    pool.resize(limit.bytes, occupied);
    plane.set_buffer_bytes_max(pool.size().wire);
}

fn log_memory_limit(before: u64, limit: u64) {
    let (before_mib, mib) = (before >> 20, limit >> 20);
    if mib < before_mib {
        tracing::warn!(
            "the memory limit has fallen from {before_mib} to {mib} MiB, and the node's data and buffers now stay within that"
        );
    } else if mib > before_mib {
        tracing::info!("the memory limit has risen from {before_mib} to {mib} MiB");
    }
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
    let memory_free = environment::memory_free_bytes(memory).min(memory.saturating_sub(resident));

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
fn sockets_count_once_they_exceed_the_room_beside_the_budget() {
    for (budget, bytes, socket_bytes) in [(2_000, 1_000, 300), (900, 900, 200), (500, 500, 0)] {
        let limit = MemoryLimit::of(MemoryBudget(budget), 1_000, 300);
        assert_eq!(limit, MemoryLimit { bytes, socket_bytes });
    }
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
