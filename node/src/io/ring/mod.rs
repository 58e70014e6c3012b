//! A thread's asynchronous I/O. The thread submits operations to a [`Ring`], and later collects
//! (drains) their completions.
//!
//! A `Ring` has one of two backends, io_uring and epoll, which yield the same completions. A
//! process chooses its [`backend`] once.
//!
//! # How it works
//!
//! An operation starts at the latest with the next [`Ring::wait`]. Completions are drained into a
//! reused vector.
//!
//! **Parking** ([`Park`]). A thread may poll for up to [`WATCH_MAX`] before it blocks, and yields
//! the CPU between polls. Not having to be woken saves a third of a loopback round trip.
//! [`polling`](super::polling) decides when a data thread does so.
//!
//! **Inline completions.** A send to a socket with free buffer space completes as soon as it is
//! submitted. That completion would end the wait although no new input has arrived. The caller
//! therefore tells `wait` how many such completions to expect, and `wait` waits for one more than
//! that.
//!
//! # Invariants
//!
//! - The descriptor and the memory that an operation refers to stay valid and unchanged until its
//!   last completion is drained.
//! - A descriptor has at most one input operation (accept, receive, eventfd read) and one output
//!   operation (send, connect) at a time.
//! - A ring is used only by the thread that created it.
//! - A failed operation reports its error in its completion. A method returns an error only if the
//!   ring itself is broken.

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
/// The longest wait for sends that were expected to complete during submission, but did not.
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

/// The queue sizes of a data thread's ring.
pub const CORE_SIZES: Sizes = Sizes { submissions: 2048, completions: 16_384 };
/// The queue sizes of a ring with few operations in flight, as in startup checks, benchmarks and
/// tests.
pub const SMALL_SIZES: Sizes = Sizes { submissions: 64, completions: 256 };

/// The result of a submitted operation.
#[derive(Clone, Copy, Debug)]
pub struct Completion {
    /// The token that the caller passed when it submitted the operation.
    pub token: u64,
    /// The operation's result: non-negative on success, or a negated errno.
    pub result: i32,
    flags: u32,
}

impl Completion {
    /// Creates the final completion of an operation.
    fn last(token: u64, result: i32) -> Completion {
        Completion { token, result, flags: 0 }
    }

    /// Creates a completion. `buffer` is the id of the receive buffer that was filled, if any.
    /// `more` is true if the operation continues, and will post further completions.
    fn new(token: u64, result: i32, buffer: Option<u16>, more: bool) -> Completion {
        let buffer = buffer.map_or(0, |buffer| u32::from(buffer) << BUFFER_SHIFT | FLAG_BUFFER);
        let more = if more { FLAG_MORE } else { 0 };
        Completion { token, result, flags: buffer | more }
    }

    /// True if the operation stays armed, so that more completions follow.
    pub fn more(&self) -> bool {
        cqueue::more(self.flags)
    }

    /// Returns the id of the receive buffer that the operation filled, if any.
    pub(crate) fn buffer(&self) -> Option<u16> {
        cqueue::buffer_select(self.flags)
    }
}

/// The strategy with which a thread waits for completions.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Park {
    /// Block at once. Used when the last loop iteration had no work, or when the thread waits only
    /// for the disk.
    Block,
    /// Poll the ring for at most [`WATCH_MAX`], then block.
    Watch,
}

/// The counters of a ring.
#[derive(Clone, Copy, Default, Debug)]
pub struct RingStats {
    /// The number of system calls.
    pub enters: u64,
    /// The number of system calls that were allowed to block.
    pub sleeps: u64,
}

/// One thread's queue of I/O submissions and completions.
pub struct Ring(Driver);

#[allow(clippy::large_enum_variant, reason = "a thread has one, and it never moves while in use")]
enum Driver {
    Uring(Uring),
    Epoll(Epoll),
}

/// Evaluates an expression on the ring's backend, whether that is io_uring or epoll.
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

    /// Accepts connections on a listening socket repeatedly. The operation ends with the first
    /// completion for which [`Completion::more`] is false.
    pub fn accept_multi(&mut self, listener: RawFd, token: u64) -> io::Result<()> {
        dispatch!(self, it => it.accept_multi(listener, token))
    }

    /// Receives repeatedly into `buffers`. The operation ends with the first completion for which
    /// [`Completion::more`] is false.
    pub fn recv_multi(&mut self, fd: RawFd, buffers: &BufferRing, token: u64) -> io::Result<()> {
        dispatch!(self, it => it.recv_multi(fd, buffers, token))
    }

    /// Receives once, into one of `buffers`.
    pub fn recv_once(&mut self, fd: RawFd, buffers: &BufferRing, token: u64) -> io::Result<()> {
        dispatch!(self, it => it.recv_once(fd, buffers, token))
    }

    /// Sends `bytes`. The operation completes when all bytes are sent, or on an error.
    ///
    /// # Safety
    /// `bytes` must stay in place and unchanged until the completion is drained.
    #[inline]
    pub unsafe fn send(&mut self, fd: RawFd, bytes: &[u8], token: u64) -> io::Result<()> {
        // SAFETY: the backend has the same safety contract as this function, and the caller upholds
        // it.
        unsafe { dispatch!(self, it => it.send(fd, bytes, token)) }
    }

    /// Connects a socket.
    ///
    /// # Safety
    /// `address` must be a socket address of `length` bytes that stays in place until the
    /// completion is drained.
    pub unsafe fn connect(
        &mut self,
        fd: RawFd,
        address: *const libc::sockaddr,
        length: libc::socklen_t,
        token: u64,
    ) -> io::Result<()> {
        // SAFETY: the backend has the same safety contract as this function, and the caller upholds
        // it.
        unsafe { dispatch!(self, it => it.connect(fd, address, length, token)) }
    }

    /// Waits until an eventfd is signalled, then resets it. The eventfd must have no other reader.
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
        // SAFETY: the backend has the same safety contract as this function, and the caller upholds
        // it.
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

    /// Cancels only the receive on a socket, which was submitted with the token `receive`. It
    /// completes with `ECANCELED`.
    pub fn cancel_receive(&mut self, fd: RawFd, receive: u64, token: u64) -> io::Result<()> {
        match &mut self.0 {
            Driver::Uring(it) => it.cancel_one(receive, token),
            Driver::Epoll(it) => it.cancel_input(fd, token),
        }
    }

    /// Cancels all operations and waits for them, so that their memory may be freed.
    ///
    /// With io_uring, the wait ends after `wait_max`. That is safe even if a direct write is
    /// unfinished, because the kernel has pinned the write's memory. With epoll, the wait lasts
    /// until all file operations have finished.
    pub fn cancel_all(&mut self, wait_max: Duration) {
        match &mut self.0 {
            Driver::Uring(it) => it.cancel_all(wait_max),
            Driver::Epoll(it) => it.cancel_all(),
        }
    }

    /// Pins the worker threads that run blocking operations, such as a sync, to `cpu`. The calling
    /// thread must already be pinned to that CPU.
    pub fn pin_workers_to(&self, cpu: usize) -> io::Result<()> {
        match &self.0 {
            Driver::Uring(it) => it.pin_workers_to(cpu),
            // The epoll backend's workers inherit this thread's affinity.
            Driver::Epoll(_) => Ok(()),
        }
    }

    /// Starts the submitted operations, and waits until one completes or `timeout` has passed.
    ///
    /// `inline_sends` is the number of sends that are expected to complete during submission. Their
    /// completions alone do not end the wait. If `inline_sends` is not zero, the call blocks for at
    /// most `INLINE_MAX`.
    pub fn wait(&mut self, park: Park, inline_sends: u32, timeout: Duration) -> io::Result<()> {
        dispatch!(self, it => it.wait(park, inline_sends, timeout))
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

/// Returns how long a wait may block. `inline_sends` is the number of sends that are expected to
/// complete during submission. Their completions do not end the wait, so it is limited to
/// `INLINE_MAX` if there are any. Otherwise they could stay unhandled for the whole `timeout`.
fn block_max(inline_sends: u32, timeout: Duration) -> Duration {
    if inline_sends > 0 { timeout.min(INLINE_MAX) } else { timeout }
}
