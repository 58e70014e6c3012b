//! Standard error, written by a dedicated thread.
//!
//! Other threads log by putting a line into a bounded queue. A slow or closed reader of standard
//! error, or a full disk, therefore neither stalls nor stops the node. Lines that do not fit the
//! queue or cannot be written are dropped and counted.

use crossbeam::channel::{Receiver, Sender, bounded};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use std::io;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The maximum number of lines that wait to be written.
const QUEUE_LINES_MAX: usize = 4096;
/// The time that an exiting process waits for queued lines to be written.
const FLUSH_WITHIN: Duration = Duration::from_secs(2);
/// The time limit for reporting a panic. A backtrace needs seconds on a busy host.
const PANIC_REPORT_WITHIN: Duration = Duration::from_secs(5);

static DROPPED: AtomicU64 = AtomicU64::new(0);

/// The queue to the writer thread. `None` if that thread could not be started; lines are then
/// written directly.
static QUEUE: LazyLock<Option<Sender<Job>>> = LazyLock::new(|| {
    let (sender, jobs) = bounded(QUEUE_LINES_MAX);
    std::thread::Builder::new().name("tercet-log".into()).spawn(move || drain(&jobs)).ok()?;
    // SAFETY: `flush` takes no arguments, does not unwind, and does not call `exit`.
    unsafe { libc::atexit(flush) };
    Some(sender)
});

enum Job {
    Write(Vec<u8>),
    /// A flush request. The sender is notified once all earlier lines are written.
    Flush(Sender<()>),
}

/// A writer to standard error that never blocks or fails. Each write must be one whole line.
pub struct Queued;

impl io::Write for Queued {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        enqueue(line.to_vec(), Duration::ZERO);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// The number of lines that were dropped since the start.
pub fn dropped() -> u64 {
    DROPPED.load(Ordering::Relaxed)
}

/// Writes a final message before the process exits, bypassing the log's filter and format.
pub fn last_line(line: &str) {
    enqueue(format!("{line}\n").into_bytes(), FLUSH_WITHIN);
}

/// Reports a panic and aborts the process, even if the report blocks on a stalled standard error.
pub fn abort_after(report: impl FnOnce()) -> ! {
    // If this watchdog thread cannot start, report anyway, at the risk of blocking.
    let _ = std::thread::Builder::new().name("tercet-abort".into()).spawn(|| {
        std::thread::sleep(PANIC_REPORT_WITHIN);
        std::process::abort()
    });
    flush();
    report();
    std::process::abort()
}

fn enqueue(line: Vec<u8>, timeout: Duration) {
    let is_taken = match &*QUEUE {
        Some(queue) => queue.send_timeout(Job::Write(line), timeout).is_ok(),
        None => write(&line).is_ok(),
    };
    DROPPED.fetch_add(u64::from(!is_taken), Ordering::Relaxed);
}

extern "C" fn flush() {
    let until = Instant::now() + FLUSH_WITHIN;
    let (done, answer) = bounded(1);
    let Some(queue) = QUEUE.as_ref() else { return };

    let is_queued = queue.send_deadline(Job::Flush(done), until).is_ok();
    if is_queued {
        // Ignore a timeout, because the process exits whether or not the lines were written.
        let _ = answer.recv_deadline(until);
    }
}

/// Writes the queued lines to standard error, and logs how many had to be dropped.
fn drain(jobs: &Receiver<Job>) {
    let mut reported = 0;
    for job in jobs {
        match job {
            Job::Flush(done) => _ = done.send(()),
            Job::Write(line) => {
                let is_written = write(&line).is_ok();
                if !is_written {
                    DROPPED.fetch_add(1, Ordering::Relaxed);
                } else if jobs.is_empty() && dropped() > reported {
                    // Writing works again and the queue has room, so the warning can get through.
                    let lines = dropped() - reported;
                    reported += lines;
                    tracing::warn!(
                        lines,
                        "log lines were dropped: writing to standard error blocked or failed"
                    );
                }
            }
        }
    }
}

/// Writes all of `bytes` to standard error. It bypasses the lock of [`io::Stderr`], so that a
/// blocked write stalls no other thread.
fn write(mut bytes: &[u8]) -> Result<(), Errno> {
    let stderr = io::stderr();
    while !bytes.is_empty() {
        match rustix::io::write(&stderr, bytes) {
            Ok(0) => return Err(Errno::IO),
            Ok(written) => bytes = &bytes[written..],
            Err(Errno::INTR) => {}
            // The parent process may have made the descriptor non-blocking, so wait until it is
            // writable. The result of `poll` is ignored, because the next write reports any error.
            Err(Errno::AGAIN) => _ = poll(&mut [PollFd::new(&stderr, PollFlags::OUT)], None),
            Err(other) => return Err(other),
        }
    }
    Ok(())
}
