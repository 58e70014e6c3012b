//! Threads that write and sync files for the epoll backend, because epoll cannot wait for a disk.
//!
//! There is one thread for each operation in flight, so that one engine's sync does not delay
//! another's. Each engine has at most one operation in flight, so there are never more threads than
//! engines. The threads inherit the CPU affinity of the ring's thread.

use super::Completion;
use super::epoll::retrying;
use crossbeam::channel::{Receiver, Sender, unbounded};
use rustix::event::{EventfdFlags, eventfd};
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::sync::Arc;

/// An operation on a file.
pub(super) enum FileOp {
    /// A write with `RWF_DSYNC`.
    Write { bytes: *const [u8], offset: u64 },
    /// `fdatasync`.
    Sync,
}

// SAFETY: the submitter keeps the bytes in place and unchanged until the completion, and a worker
// only reads them.
unsafe impl Send for FileOp {}

pub(super) struct FileWorkers {
    job_sender: Sender<Job>,
    job_receiver: Receiver<Job>,
    result_sender: Sender<Completion>,
    result_receiver: Receiver<Completion>,
    /// An eventfd that a worker signals after each result.
    event: Arc<OwnedFd>,
    threads: usize,
    in_flight: usize,
}

struct Job {
    fd: RawFd,
    op: FileOp,
    token: u64,
}

impl FileWorkers {
    pub fn new() -> io::Result<FileWorkers> {
        let event = Arc::new(eventfd(0, EventfdFlags::CLOEXEC | EventfdFlags::NONBLOCK)?);
        let (job_sender, job_receiver) = unbounded();
        let (result_sender, result_receiver) = unbounded();

        let mut workers = FileWorkers {
            job_sender,
            job_receiver,
            result_sender,
            result_receiver,
            event,
            threads: 0,
            in_flight: 0,
        };
        workers.add_thread()?;
        Ok(workers)
    }

    /// Returns the eventfd that becomes readable when file operations have completed.
    pub fn event(&self) -> RawFd {
        self.event.as_raw_fd()
    }

    /// # Safety
    /// `fd`, and the bytes of a write, must stay valid until the completion is collected.
    pub unsafe fn submit(&mut self, fd: RawFd, op: FileOp, token: u64) {
        self.in_flight += 1;
        if self.in_flight > self.threads {
            // If no thread can be started, the operation waits until an existing thread is free.
            let _ = self.add_thread();
        }
        self.job_sender.send(Job { fd, op, token }).expect("this value has a receiver too");
    }

    /// Moves the results that are ready to `into`.
    pub fn collect(&mut self, into: &mut Vec<Completion>) {
        // Reset the eventfd before draining, so that a result that arrives afterwards signals it
        // again.
        let _ = rustix::io::read(&self.event, &mut [0; 8]);
        for completion in self.result_receiver.try_iter() {
            self.in_flight -= 1;
            into.push(completion);
        }
    }

    /// Waits for all operations in flight, and moves their results to `into`.
    pub fn finish(&mut self, into: &mut Vec<Completion>) {
        let in_flight = std::mem::take(&mut self.in_flight);
        into.extend(self.result_receiver.iter().take(in_flight));
    }

    fn add_thread(&mut self) -> io::Result<()> {
        let jobs = self.job_receiver.clone();
        let results = self.result_sender.clone();
        let event = Arc::clone(&self.event);

        // The thread ends when the sender of jobs is dropped.
        std::thread::Builder::new().name("tercet-wal".into()).spawn(move || {
            for Job { fd, op, token } in jobs {
                let _ = results.send(Completion::last(token, run(fd, &op)));
                let _ = rustix::io::write(&event, &1u64.to_ne_bytes());
            }
        })?;
        self.threads += 1;
        Ok(())
    }
}

impl Drop for FileWorkers {
    fn drop(&mut self) {
        // Wait for the operations in flight, so that no worker writes to a descriptor that has
        // since been closed and reused.
        self.finish(&mut Vec::new());
    }
}

/// Runs an operation, and returns its result as io_uring would.
fn run(fd: RawFd, op: &FileOp) -> i32 {
    retrying(|| match *op {
        FileOp::Write { bytes, offset } => {
            let bytes = libc::iovec { iov_base: bytes.cast_mut().cast(), iov_len: bytes.len() };
            // SAFETY: the submitter keeps the bytes valid, and the call only reads them.
            unsafe {
                libc::pwritev2(fd, &raw const bytes, 1, offset.cast_signed(), libc::RWF_DSYNC)
            }
        }
        // SAFETY: the call takes no pointer, so it accesses none of this process's memory.
        FileOp::Sync => (unsafe { libc::fdatasync(fd) }) as isize,
    })
}
