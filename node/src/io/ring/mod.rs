//! A thread's I/O: operations are submitted, and their completions are drained later.
//!
//! A [`Ring`] has one of two backends, io_uring and epoll, which yield the same completions. A process chooses its
//! [`backend`] once.
//!
//! # How it works
//!
//! An operation starts at the latest with the next [`Ring::wait`]. Completions are drained into a reused vector.
//!
//! **Parking** ([`Park`]). After a busy iteration the thread polls for at most [`WATCH_MAX`], yielding the CPU, before it
//! blocks. That saves a third of a loopback round trip. It costs an idle thread nothing, because an iteration without work
//! blocks at once.
//!
//! **Inline completions.** A send to a socket with free buffer space completes during submission, which would end a wait for
//! one completion immediately. The caller therefore tells `wait` how many inline completions to expect, and it waits for one
//! more.
//!
//! # Invariants
//!
//! - The descriptor and the memory that an operation refers to stay valid and unchanged until its last completion is drained.
//! - A descriptor has at most one input operation (accept, receive, event) and one output operation (send, connect) at a time.
//! - A ring is used only by the thread that created it.
//! - The failure of an operation is its completion. A method returns an error only if the ring itself is broken.

pub mod backend;
mod buffers;
mod epoll;
mod error;
mod file_workers;
#[cfg(test)]
mod tests;
mod uring;

pub use buffers::BufferRing;
pub use error::RingError;

use backend::Backend;
use epoll::Epoll;
use io_uring::cqueue;
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;
use uring::Uring;

/// The time that a busy thread polls for work before it blocks.
pub const WATCH_MAX: Duration = Duration::from_micros(30);
/// How long to wait for the completions of sends that did not complete inline after all.
const INLINE_MAX: Duration = Duration::from_micros(500);

// The flags of a completion, in io_uring's layout.
const FLAG_BUFFER: u32 = 1;
const FLAG_MORE: u32 = 2;
const BUFFER_SHIFT: u32 = 16;

/// Sizes of a ring, in entries.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// The capacity of the submission queue.
    pub submissions: u32,
    /// The capacity of the completion queue. The kernel buffers any overflow.
    pub completions: u32,
}

/// The sizes for a data thread.
pub const CORE_SIZES: Sizes = Sizes { submissions: 2048, completions: 16_384 };
/// The sizes for probes and benchmarks.
pub const SMALL_SIZES: Sizes = Sizes { submissions: 64, completions: 256 };

/// The result of a submitted operation.
#[derive(Clone, Copy, Debug)]
pub struct Completion {
    /// The token of the submission.
    pub token: u64,
    /// Its result: at least zero, or a negated errno.
    pub result: i32,
    flags: u32,
}

impl Completion {
    /// The last completion of an operation.
    fn last(token: u64, result: i32) -> Completion {
        Completion { token, result, flags: 0 }
    }

    /// A completion that may name a provided buffer, and that others may follow.
    fn new(token: u64, result: i32, buffer: Option<u16>, more: bool) -> Completion {
        let buffer = buffer.map_or(0, |buffer| u32::from(buffer) << BUFFER_SHIFT | FLAG_BUFFER);
        Completion { token, result, flags: buffer | if more { FLAG_MORE } else { 0 } }
    }

    /// Whether the submission stays armed and more completions follow.
    pub fn more(&self) -> bool {
        cqueue::more(self.flags)
    }

    /// The provided buffer that was filled, if any.
    pub(crate) fn buffer(&self) -> Option<u16> {
        cqueue::buffer_select(self.flags)
    }
}

/// How to wait.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Park {
    /// Block at once: the iteration had no work, or only the disk is awaited.
    Block,
    /// Poll the ring for at most [`WATCH_MAX`], then block.
    Watch,
}

/// The counters of a ring.
#[derive(Clone, Copy, Default, Debug)]
pub struct RingStats {
    /// System calls.
    pub enters: u64,
    /// System calls that were allowed to block.
    pub sleeps: u64,
}

/// The I/O of one thread.
pub struct Ring(Driver);

#[allow(clippy::large_enum_variant, reason = "a thread has one, and it never moves while in use")]
enum Driver {
    Uring(Uring),
    Epoll(Epoll),
}

/// Evaluates the same expression for either backend.
macro_rules! dispatch {
    ($ring:expr, $it:ident => $call:expr) => {
        match &mut $ring.0 {
            Driver::Uring($it) => $call,
            Driver::Epoll($it) => $call,
        }
    };
}

impl Ring {
    /// Creates a ring for the calling thread, with the backend of this process.
    ///
    /// # Errors
    /// [`RingError`], which says what the host lacks.
    pub fn new(sizes: Sizes) -> Result<Ring, RingError> {
        Ring::with(backend::current()?.backend, sizes)
    }

    fn with(backend: Backend, sizes: Sizes) -> Result<Ring, RingError> {
        Ok(Ring(match backend {
            Backend::Uring => Driver::Uring(Uring::new(sizes)?),
            Backend::Epoll => Driver::Epoll(Epoll::new().map_err(RingError::Epoll)?),
        }))
    }

    /// Accepts every connection of a listening socket, until a completion without [`Completion::more`].
    pub fn accept_multi(&mut self, listener: RawFd, token: u64) -> io::Result<()> {
        dispatch!(self, it => it.accept_multi(listener, token))
    }

    /// Receives into `buffers`, until a completion without [`Completion::more`].
    pub fn recv_multi(&mut self, fd: RawFd, buffers: &BufferRing, token: u64) -> io::Result<()> {
        dispatch!(self, it => it.recv_multi(fd, buffers, token))
    }

    /// Receives once, into one of `buffers`.
    pub fn recv_once(&mut self, fd: RawFd, buffers: &BufferRing, token: u64) -> io::Result<()> {
        dispatch!(self, it => it.recv_once(fd, buffers, token))
    }

    /// Sends `bytes`. It completes when all are sent, or on an error.
    ///
    /// # Safety
    /// `bytes` must stay in place and unchanged until the completion is drained.
    #[inline]
    pub unsafe fn send(&mut self, fd: RawFd, bytes: &[u8], token: u64) -> io::Result<()> {
        // SAFETY: the caller's promise is the backend's requirement.
        unsafe { dispatch!(self, it => it.send(fd, bytes, token)) }
    }

    /// Connects a socket.
    ///
    /// # Safety
    /// `address` must be a socket address of `length` bytes that stays in place until the completion is drained.
    pub unsafe fn connect(
        &mut self,
        fd: RawFd,
        address: *const libc::sockaddr,
        length: libc::socklen_t,
        token: u64,
    ) -> io::Result<()> {
        // SAFETY: the caller's promise is the backend's requirement.
        unsafe { dispatch!(self, it => it.connect(fd, address, length, token)) }
    }

    /// Waits for an eventfd that nobody else reads to be signalled, and resets it.
    pub fn read_event(&mut self, fd: RawFd, token: u64) -> io::Result<()> {
        dispatch!(self, it => it.read_event(fd, token))
    }

    /// Writes to a file with `RWF_DSYNC`. The result is the number of bytes that are durable.
    ///
    /// # Safety
    /// `bytes` must stay in place and unchanged until the completion is drained.
    pub unsafe fn write_durably(
        &mut self,
        fd: RawFd,
        bytes: &[u8],
        offset: u64,
        token: u64,
    ) -> io::Result<()> {
        // SAFETY: the caller's promise is the backend's requirement.
        unsafe { dispatch!(self, it => it.write_durably(fd, bytes, offset, token)) }
    }

    /// Syncs a file's data.
    pub fn fdatasync(&mut self, fd: RawFd, token: u64) -> io::Result<()> {
        dispatch!(self, it => it.fdatasync(fd, token))
    }

    /// Cancels the operations on a socket. Each completes with an error.
    pub fn cancel(&mut self, fd: RawFd, token: u64) -> io::Result<()> {
        dispatch!(self, it => it.cancel(fd, token))
    }

    /// Cancels all operations and waits for them, so that their memory may be freed. io_uring waits for at most
    /// `wait_max`, since it has pinned the memory of a direct write. epoll waits as long as the disk takes.
    pub fn cancel_all(&mut self, wait_max: Duration) {
        match &mut self.0 {
            Driver::Uring(it) => it.cancel_all(wait_max),
            Driver::Epoll(it) => it.cancel_all(),
        }
    }

    /// Keeps the threads that run blocking operations, such as a sync, on `cpu`, to which this thread is pinned.
    pub fn pin_workers_to(&self, cpu: usize) -> io::Result<()> {
        match &self.0 {
            Driver::Uring(it) => it.pin_workers_to(cpu),
            // Its workers inherit this thread's affinity.
            Driver::Epoll(_) => Ok(()),
        }
    }

    /// Starts the submitted operations, and waits until one completes or `timeout` has passed. `inline` is the number of
    /// completions that the submission itself is expected to post.
    pub fn wait(&mut self, park: Park, inline: u32, timeout: Duration) -> io::Result<()> {
        dispatch!(self, it => it.wait(park, inline, timeout))
    }

    /// Moves the completions to the end of `into`.
    pub fn drain(&mut self, into: &mut Vec<Completion>) {
        dispatch!(self, it => it.drain(into));
    }

    /// The ring's counters.
    pub fn stats(&self) -> RingStats {
        match &self.0 {
            Driver::Uring(it) => it.stats(),
            Driver::Epoll(it) => it.stats(),
        }
    }
}

/// How long a wait may block. Inline completions may be all that comes, and must not wait for long.
fn block_max(inline: u32, timeout: Duration) -> Duration {
    if inline > 0 { timeout.min(INLINE_MAX) } else { timeout }
}
