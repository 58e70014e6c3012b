//! The io_uring backend of a [`Ring`](super::Ring).
//!
//! Operations are queued, and the next wait submits them in one `io_uring_enter` call. With the
//! flags `SINGLE_ISSUER` and `DEFER_TASKRUN`, the kernel processes completions only on this thread,
//! and only inside that call. It sets the `TASKRUN` flag in shared memory when it has some to
//! process, so polling needs no system call. `ETIME`, `EINTR` and `EBUSY` are normal results of a
//! wait.
//!
//! Not used: submission polling (it occupies a core), registered files (no measured gain), and
//! receive bundles (they need Linux 6.10).
//!
//! Sources: io_uring_enter(2), io_uring_setup(2); Axboe, Efficient IO with io_uring, 2019.

use super::{BufferRing, Completion, Park, RingError, RingStats, Sizes, WATCH_MAX, block_max};
use io_uring::types::{CancelBuilder, Fd, Timespec};
use io_uring::{IoUring, opcode, squeue};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::atomic::AtomicU64;
use std::time::{Duration, Instant};

const ENTER_GETEVENTS: u32 = 1;
const ENTER_EXT_ARG: u32 = 1 << 3;
const ENTER_REGISTERED_RING: u32 = 1 << 4;
/// The flag that keeps an idle thread from being accounted as iowait. It needs Linux 6.15.
const ENTER_NO_IOWAIT: u32 = io_uring::EnterFlags::NO_IOWAIT.bits();
const REGISTER_RING_FDS: u32 = 20;

/// The buffer for every read from an eventfd. Its value is never used.
static EVENT_COUNT: AtomicU64 = AtomicU64::new(0);

/// An io_uring that belongs to one thread.
pub(super) struct Uring {
    pub(super) ring: IoUring,
    /// The ring's descriptor for `io_uring_enter`, or its registered index, which the kernel looks
    /// up faster.
    enter_fd: RawFd,
    enter_flags: u32,
    stats: RingStats,
}

/// The size of the kernel's `sigset_t`.
const KERNEL_SIGSET_BYTES: u32 = 8;

/// The kernel's `struct io_uring_getevents_arg`.
#[repr(C)]
struct EventsArg {
    sigmask: u64,
    sigmask_bytes: u32,
    min_wait_us: u32,
    timespec: u64,
}

/// The kernel's `struct io_uring_rsrc_update`.
#[repr(C)]
struct ResourceUpdate {
    offset: u32,
    reserved: u32,
    data: u64,
}

impl Uring {
    /// Makes a ring for the calling thread.
    ///
    /// # Errors
    /// [`RingError`], which says what the host lacks.
    pub fn new(sizes: Sizes) -> Result<Uring, RingError> {
        let ring = IoUring::builder()
            .setup_single_issuer()
            .setup_defer_taskrun()
            .setup_taskrun_flag()
            .setup_cqsize(sizes.completions)
            .build(sizes.submissions)
            .map_err(RingError::of)?;

        // Register the ring's descriptor. The offset `u32::MAX` asks the kernel to choose a free
        // slot, which it stores in `update.offset`. The call returns the number of descriptors that
        // it registered.
        let raw = ring.as_raw_fd();
        let mut update =
            ResourceUpdate { offset: u32::MAX, reserved: 0, data: u64::from(raw.cast_unsigned()) };
        // SAFETY: `update` is a valid io_uring_rsrc_update during the call, and the count passed
        // is 1.
        let registered = unsafe {
            let update: *mut ResourceUpdate = &raw mut update;
            libc::syscall(libc::SYS_io_uring_register, raw, REGISTER_RING_FDS, update, 1u32)
        };

        // If registration fails, the plain descriptor works too, and is a few nanoseconds slower
        // per call.
        let (enter_fd, mut enter_flags) = if registered == 1 {
            (update.offset.cast_signed(), ENTER_REGISTERED_RING)
        } else {
            (raw, 0)
        };

        // Keep the kernel from accounting an idle thread's wait on the ring as iowait.
        if ring.params().is_feature_no_iowait() {
            enter_flags |= ENTER_NO_IOWAIT;
        }

        Ok(Uring { ring, enter_fd, enter_flags, stats: RingStats::default() })
    }

    /// Queues a submission for the next [`Uring::wait`].
    ///
    /// # Errors
    /// When the queue is full and the kernel accepts nothing.
    ///
    /// # Safety
    /// Until the last completion of `entry` is drained, its memory and descriptors must stay valid,
    /// and memory that the kernel writes must not be read.
    unsafe fn push(&mut self, entry: &squeue::Entry) -> io::Result<()> {
        // SAFETY: the caller keeps the entry's memory and descriptors valid.
        let pushed = unsafe { self.ring.submission().push(entry) };
        if pushed.is_ok() {
            return Ok(());
        }

        // The queue is full. Submit its entries to make room.
        self.enter(0, None)?;
        // SAFETY: the caller keeps the entry's memory and descriptors valid.
        unsafe { self.ring.submission().push(entry) }
            .map_err(|_| io::Error::other("the submission queue stays full"))
    }

    pub fn accept_multi(&mut self, listener: RawFd, token: u64) -> io::Result<()> {
        let entry = opcode::AcceptMulti::new(Fd(listener)).flags(libc::SOCK_CLOEXEC).build();
        // SAFETY: the entry refers to no memory, and a stale descriptor only causes an error
        // completion.
        unsafe { self.push(&entry.user_data(token)) }
    }

    pub fn recv_multi(&mut self, fd: RawFd, buffers: &BufferRing, token: u64) -> io::Result<()> {
        let entry = opcode::RecvMulti::new(Fd(fd), buffers.group()).build();
        // SAFETY: the kernel writes only to a buffer from `buffers`, and those live as long as the
        // ring.
        unsafe { self.push(&entry.user_data(token)) }
    }

    pub fn recv_once(&mut self, fd: RawFd, buffers: &BufferRing, token: u64) -> io::Result<()> {
        let entry = opcode::Recv::new(Fd(fd), std::ptr::null_mut(), 0)
            .buf_group(buffers.group())
            .build()
            .flags(squeue::Flags::BUFFER_SELECT);
        // SAFETY: the kernel writes only to a buffer from `buffers`, and those live as long as the
        // ring.
        unsafe { self.push(&entry.user_data(token)) }
    }

    pub unsafe fn send(&mut self, fd: RawFd, bytes: &[u8], token: u64) -> io::Result<()> {
        let entry = opcode::Send::new(Fd(fd), bytes.as_ptr(), length(bytes));
        let entry = entry.flags(libc::MSG_NOSIGNAL | libc::MSG_WAITALL).build();
        // SAFETY: the caller keeps the bytes valid and unmoved until the operation completes.
        unsafe { self.push(&entry.user_data(token)) }
    }

    pub unsafe fn connect(
        &mut self,
        fd: RawFd,
        address: *const libc::sockaddr,
        length: libc::socklen_t,
        token: u64,
    ) -> io::Result<()> {
        // SAFETY: the caller keeps the socket address valid and unmoved until the connect
        // completes.
        unsafe {
            self.push(&opcode::Connect::new(Fd(fd), address, length).build().user_data(token))
        }
    }

    pub fn read_event(&mut self, fd: RawFd, token: u64) -> io::Result<()> {
        let entry = opcode::Read::new(Fd(fd), EVENT_COUNT.as_ptr().cast(), 8).build();
        // SAFETY: the read's buffer, `EVENT_COUNT`, is static, and only the kernel ever accesses
        // it.
        unsafe { self.push(&entry.user_data(token)) }
    }

    pub unsafe fn write_durably(
        &mut self,
        fd: RawFd,
        bytes: &[u8],
        offset: u64,
        token: u64,
    ) -> io::Result<()> {
        let entry = opcode::Write::new(Fd(fd), bytes.as_ptr(), length(bytes)).offset(offset);
        // SAFETY: the caller keeps the bytes valid and at the same address until the write
        // completes.
        unsafe { self.push(&entry.rw_flags(libc::RWF_DSYNC).build().user_data(token)) }
    }

    pub fn fdatasync(&mut self, fd: RawFd, token: u64) -> io::Result<()> {
        let flags = io_uring::types::FsyncFlags::DATASYNC;
        let entry = opcode::Fsync::new(Fd(fd)).flags(flags).build();
        // SAFETY: the entry refers to no memory, and a stale descriptor only causes an error
        // completion.
        unsafe { self.push(&entry.user_data(token)) }
    }

    pub fn cancel(&mut self, fd: RawFd, token: u64) -> io::Result<()> {
        let entry = opcode::AsyncCancel2::new(CancelBuilder::fd(Fd(fd)).all()).build();
        // SAFETY: the entry refers to no memory.
        unsafe { self.push(&entry.user_data(token)) }
    }

    pub fn cancel_one(&mut self, target: u64, token: u64) -> io::Result<()> {
        // SAFETY: the entry refers to no memory.
        unsafe { self.push(&opcode::AsyncCancel::new(target).build().user_data(token)) }
    }

    pub fn cancel_all(&mut self, wait_max: Duration) {
        // Errors are ignored. They mean that there was nothing to cancel, or that the disk took
        // longer than `wait_max`.
        let _ = self.enter(0, None);
        let wait_max = Timespec::from(wait_max);
        let _ = self.ring.submitter().register_sync_cancel(Some(wait_max), CancelBuilder::any());
        let _ = self.enter(0, None);
    }

    pub fn pin_workers_to(&self, cpu: usize) -> io::Result<()> {
        // SAFETY: an all-zero cpu_set_t is a valid, empty set.
        let mut set: libc::cpu_set_t = unsafe { std::mem::zeroed() };
        assert!(cpu < 8 * size_of::<libc::cpu_set_t>(), "CPU numbers are small");
        // SAFETY: `cpu` is inside the set, as just asserted.
        unsafe { libc::CPU_SET(cpu, &mut set) };
        self.ring.submitter().register_iowq_aff(&set)
    }

    /// Implements `Ring::wait`. With `Park::Watch`, it polls for a short time before it blocks.
    pub fn wait(&mut self, park: Park, inline_sends: u32, timeout: Duration) -> io::Result<()> {
        if timeout.is_zero() {
            return self.enter_without_waiting();
        }

        if park == Park::Watch {
            let has_completed = self.watch(inline_sends, timeout)?;
            if has_completed {
                return Ok(());
            }
        }

        // Sleep until there is one completion besides those of the inline sends.
        self.stats.sleeps += 1;
        self.enter(inline_sends + 1, Some(block_max(inline_sends, timeout)))
    }

    pub fn drain(&mut self, into: &mut Vec<Completion>) {
        into.extend(self.ring.completion().map(|entry| Completion {
            token: entry.user_data(),
            result: entry.result(),
            flags: entry.flags(),
        }));
    }

    pub fn stats(&self) -> RingStats {
        self.stats
    }

    /// Submits the queued entries, and polls without sleeping for at most `WATCH_MAX` or `timeout`.
    /// Returns true as soon as there is a completion besides those of the `inline_sends`, and false
    /// if the time runs out.
    #[inline]
    fn watch(&mut self, inline_sends: u32, timeout: Duration) -> io::Result<bool> {
        self.enter_without_waiting()?;
        if self.ready() > inline_sends {
            return Ok(true);
        }

        let since = Instant::now();
        loop {
            // The kernel sets `TASKRUN` when it has completions to process. It posts them only when
            // this thread enters the ring.
            if self.ring.submission().taskrun() {
                self.enter_without_waiting()?;
                if self.ready() > inline_sends {
                    return Ok(true);
                }
            }

            if since.elapsed() > WATCH_MAX.min(timeout) {
                return Ok(false);
            }
            // SAFETY: the call has no arguments and accesses no memory.
            unsafe { libc::sched_yield() };
        }
    }

    /// Submits the queued entries, and lets the kernel post the completions that it already has.
    #[inline]
    fn enter_without_waiting(&mut self) -> io::Result<()> {
        self.enter(0, None)
    }

    /// The number of completions that are ready to be drained.
    fn ready(&mut self) -> u32 {
        u32::try_from(self.ring.completion().len()).expect("the queue's size is a u32")
    }

    /// Submits the queued entries, and waits until `completions_min` completions are ready or
    /// `timeout` has passed.
    fn enter(&mut self, completions_min: u32, timeout: Option<Duration>) -> io::Result<()> {
        let queued_entries = self.ring.submission().len();

        // `arg` passes only the timeout. The null `sigmask` leaves the signal mask unchanged, and a
        // null `timespec` means no timeout.
        let timespec = timeout.map(|timeout| libc::timespec {
            tv_sec: i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: i64::from(timeout.subsec_nanos()),
        });
        let arg = EventsArg {
            sigmask: 0,
            sigmask_bytes: KERNEL_SIGSET_BYTES,
            min_wait_us: 0,
            timespec: timespec.as_ref().map_or(0, |t| std::ptr::from_ref(t) as u64),
        };

        self.stats.enters += 1;
        // SAFETY: `arg` and its timespec live until the call returns. The callers of `push` keep
        // the memory of the queued entries valid.
        let rc = unsafe {
            libc::syscall(
                libc::SYS_io_uring_enter,
                self.enter_fd,
                queued_entries,
                completions_min,
                self.enter_flags | ENTER_GETEVENTS | ENTER_EXT_ARG,
                &raw const arg,
                size_of::<EventsArg>(),
            )
        };
        if rc >= 0 {
            return Ok(());
        }

        // A timeout, a signal or a temporary lack of resources only ends the wait early.
        let error = io::Error::last_os_error();
        match error.raw_os_error() {
            Some(libc::ETIME | libc::EINTR | libc::EBUSY | libc::EAGAIN) => Ok(()),
            _ => Err(error),
        }
    }
}

fn length(bytes: &[u8]) -> u32 {
    u32::try_from(bytes.len()).expect("sends and WAL writes are bounded far below 4 GiB")
}
