//! Measures durable appends by several concurrent writers on one disk.

use node::bench::appends;
use node::storage::wal::Writer;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

/// The measured rate and latency of concurrent appends to disk.
#[derive(Clone, Copy, PartialEq, Debug)]
pub struct Appends {
    /// The mean number of appends per second for one appender.
    pub per_s: f64,
    /// The median latency of an append, in microseconds.
    pub p50_us: f64,
    /// The p99 latency of an append, in microseconds.
    pub p99_us: f64,
}

/// Measures durable appends for the duration `length`, with a thread for each of `dirs` that writes
/// a WAL there. Each append writes `bytes` bytes after a `pause`.
///
/// # Errors
/// When an I/O ring or the disk fails.
pub fn measure(
    dirs: &[PathBuf],
    writer: Writer,
    bytes: usize,
    pause: Duration,
    length: Duration,
) -> io::Result<Appends> {
    let mut taken = measure_each(dirs, writer, bytes, pause, length)?.concat();
    taken.sort_unstable();
    let at = |part: f64| match taken.len() {
        0 => 0.0,
        len => taken[(len as f64 * part) as usize].as_secs_f64() * 1e6,
    };
    let total: f64 = taken.iter().map(Duration::as_secs_f64).sum();
    let per_s = if total > 0.0 { taken.len() as f64 / total } else { 0.0 };
    Ok(Appends { per_s, p50_us: at(0.5), p99_us: at(0.99) })
}

/// Like [`measure`], but returns the duration of each append of each thread, in order.
pub(super) fn measure_each(
    dirs: &[PathBuf],
    writer: Writer,
    bytes: usize,
    pause: Duration,
    length: Duration,
) -> io::Result<Vec<Vec<Duration>>> {
    std::thread::scope(|scope| {
        let append = |dir| move || appends::measure(dir, writer, bytes, pause, length);
        let threads: Vec<_> = dirs.iter().map(|dir| scope.spawn(append(dir.as_path()))).collect();
        let joined = threads.into_iter().map(|thread| thread.join());
        joined.map(|it| it.unwrap_or_else(|panic| std::panic::resume_unwind(panic))).collect()
    })
}
