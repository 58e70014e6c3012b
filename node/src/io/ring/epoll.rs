//! The epoll backend of a [`Ring`](super::Ring), for hosts that refuse io_uring. It needs nothing
//! newer than Linux 5.10.
//!
//! # How it works
//!
//! A send or a connect is tried when it is submitted. Any operation that cannot complete at once is
//! recorded under its descriptor. When epoll reports that descriptor as ready, the operation runs
//! as a non-blocking system call, and its result becomes the completion that io_uring would have
//! posted. File writes and syncs run on the threads of [`FileWorkers`].
//!
//! Each ready socket gets one bounded read per wait, so that no socket can starve the others. epoll
//! is level-triggered, so it reports a socket again if input is left.
//!
//! # Invariants
//!
//! - A descriptor is registered with epoll exactly while it has a pending operation. After its last
//!   completion the caller may therefore close it, or pass it to another thread, without telling
//!   the ring.

use super::buffers::Pool;
use super::file_workers::{FileOp, FileWorkers};
use super::{BufferRing, Completion, Park, RingStats, WATCH_MAX, block_max};
use libc::{EAGAIN, EPOLLERR, EPOLLHUP, EPOLLIN, EPOLLOUT, MSG_DONTWAIT, MSG_NOSIGNAL};
use rustix::event::{PollFd, PollFlags, Timespec, epoll, poll};
use std::collections::HashMap;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::ptr::null_mut;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// The maximum number of ready descriptors that one wait serves.
const EVENTS_MAX: usize = 1024;
/// The maximum number of buffers that one read fills. A longer `iovec` list would make the kernel
/// allocate.
const READ_BUFFERS_MAX: usize = 8;
/// The maximum number of connections that one wait accepts.
const ACCEPTS_MAX: usize = 64;

pub(super) struct Epoll {
    epoll: OwnedFd,
    pending: HashMap<RawFd, Pending, foldhash::fast::FixedState>,
    files: FileWorkers,
    events: Vec<libc::epoll_event>,
    completions: Vec<Completion>,
    stats: RingStats,
}

/// The operations that wait for one descriptor, with their tokens.
#[derive(Default)]
struct Pending {
    input: Option<(Input, u64)>,
    output: Option<(Output, u64)>,
    /// The events that the descriptor is registered for.
    registered_events: i32,
}

enum Input {
    Accept,
    Receive { pool: Rc<Pool>, is_multishot: bool },
    Event,
}

enum Output {
    Send { bytes: *const [u8], sent: usize },
    Connect,
}

impl Epoll {
    pub fn new() -> io::Result<Epoll> {
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
        let files = FileWorkers::new()?;
        check(control(&epoll, libc::EPOLL_CTL_ADD, files.event(), EPOLLIN))?;

        Ok(Epoll {
            epoll,
            pending: HashMap::default(),
            files,
            events: vec![libc::epoll_event { events: 0, u64: 0 }; EVENTS_MAX],
            completions: Vec::new(),
            stats: RingStats::default(),
        })
    }

    pub fn accept_multi(&mut self, listener: RawFd, token: u64) -> io::Result<()> {
        // The accept must not block, because another thread may take the connection after epoll has
        // reported it.
        check(set_nonblocking(listener))?;
        self.add_input(listener, Input::Accept, token)
    }

    pub fn recv_multi(&mut self, fd: RawFd, buffers: &BufferRing, token: u64) -> io::Result<()> {
        let pool = Rc::clone(&buffers.pool);
        self.add_input(fd, Input::Receive { pool, is_multishot: true }, token)
    }

    pub fn recv_once(&mut self, fd: RawFd, buffers: &BufferRing, token: u64) -> io::Result<()> {
        let pool = Rc::clone(&buffers.pool);
        self.add_input(fd, Input::Receive { pool, is_multishot: false }, token)
    }

    pub fn read_event(&mut self, fd: RawFd, token: u64) -> io::Result<()> {
        self.add_input(fd, Input::Event, token)
    }

    pub unsafe fn send(&mut self, fd: RawFd, bytes: &[u8], token: u64) -> io::Result<()> {
        let mut send = Output::Send { bytes, sent: 0 };
        self.stats.enters += 1;
        match send.run(fd) {
            Some(result) => self.completions.push(Completion::last(token, result)),
            None => self.add_output(fd, send, token),
        }
        Ok(())
    }

    pub unsafe fn connect(
        &mut self,
        fd: RawFd,
        address: *const libc::sockaddr,
        length: libc::socklen_t,
        token: u64,
    ) -> io::Result<()> {
        check(set_nonblocking(fd))?;

        // SAFETY: the caller passes an address of that length.
        let result = retrying(|| (unsafe { libc::connect(fd, address, length) }) as isize);
        match -result {
            libc::EINPROGRESS => self.add_output(fd, Output::Connect, token),
            _ => self.completions.push(Completion::last(token, result)),
        }
        Ok(())
    }

    pub unsafe fn write_durably(
        &mut self,
        fd: RawFd,
        bytes: &[u8],
        offset: u64,
        token: u64,
    ) -> io::Result<()> {
        // SAFETY: the caller keeps the file open and the bytes in place.
        unsafe { self.files.submit(fd, FileOp::Write { bytes, offset }, token) };
        Ok(())
    }

    pub fn fdatasync(&mut self, fd: RawFd, token: u64) -> io::Result<()> {
        // SAFETY: a sync refers to no memory, and is harmless even if the descriptor now refers to
        // another file.
        unsafe { self.files.submit(fd, FileOp::Sync, token) };
        Ok(())
    }

    pub fn cancel(&mut self, fd: RawFd, token: u64) -> io::Result<()> {
        let cancelled = self.fail(fd, -libc::ECANCELED);
        self.completions.push(Completion::last(token, cancelled));
        Ok(())
    }

    pub fn cancel_input(&mut self, fd: RawFd, token: u64) -> io::Result<()> {
        if let Some((_, input)) = self.pending.get_mut(&fd).and_then(|it| it.input.take()) {
            self.completions.push(Completion::last(input, -libc::ECANCELED));
            self.update_registration(fd);
        }
        self.completions.push(Completion::last(token, 0));
        Ok(())
    }

    pub fn cancel_all(&mut self) {
        for fd in self.pending.keys().copied().collect::<Vec<_>>() {
            self.fail(fd, -libc::ECANCELED);
        }
        self.files.finish(&mut self.completions);
    }

    /// Implements `Ring::wait`. With `Park::Watch`, it polls for a short time before it blocks.
    ///
    /// `inline_sends` is the number of sends that are expected to complete during submission. Their
    /// completions alone do not end the wait.
    pub fn wait(&mut self, park: Park, inline_sends: u32, timeout: Duration) -> io::Result<()> {
        // Serve the ready descriptors at least once, and repeat that for up to `watch_for`.
        let since = Instant::now();
        let watch_for = if park == Park::Watch { WATCH_MAX.min(timeout) } else { Duration::ZERO };
        loop {
            self.serve_ready()?;
            let has_other_completion = self.completions.len() > inline_sends as usize;
            if has_other_completion || timeout.is_zero() {
                return Ok(());
            }
            if since.elapsed() >= watch_for {
                break;
            }
            std::thread::yield_now();
        }

        // If there are `inline_sends`, sleep only briefly. The caller can handle their completions
        // only after this wait, and should not be kept from them for the whole `timeout`.
        let sleep_max = Timespec::try_from(block_max(inline_sends, timeout)).ok();

        // Block with `poll` on the epoll descriptor, because that allows a timeout below a
        // millisecond. `epoll_wait` takes only whole milliseconds, and `epoll_pwait2` needs Linux
        // 5.11.
        self.stats.enters += 1;
        self.stats.sleeps += 1;
        match poll(&mut [PollFd::new(&self.epoll, PollFlags::IN)], sleep_max.as_ref()) {
            Ok(0) | Err(rustix::io::Errno::INTR) => Ok(()),
            Ok(_) => self.serve_ready(),
            Err(error) => Err(error.into()),
        }
    }

    pub fn drain(&mut self, into: &mut Vec<Completion>) {
        into.append(&mut self.completions);
    }

    pub fn stats(&self) -> RingStats {
        self.stats
    }

    /// Runs the operations of all descriptors that are ready now.
    fn serve_ready(&mut self) -> io::Result<()> {
        let epoll = self.epoll.as_raw_fd();
        let events = self.events.as_mut_ptr();
        // SAFETY: `events` has room for EVENTS_MAX events.
        let wait = || (unsafe { libc::epoll_wait(epoll, events, EVENTS_MAX as i32, 0) }) as isize;
        let count = check(retrying(wait))?;
        // Count one system call for the wait, and one for each ready descriptor.
        self.stats.enters += 1 + count as u64;

        for position in 0..count {
            let event = self.events[position];
            let fd = event.u64 as RawFd;
            let ready = event.events.cast_signed();
            // The only descriptor without pending operations is the one that signals finished file
            // operations.
            let Some(pending) = self.pending.get_mut(&fd) else {
                assert_eq!(
                    fd,
                    self.files.event(),
                    "only descriptors with operations are registered"
                );
                self.files.collect(&mut self.completions);
                continue;
            };

            // An error or a hang-up is passed on by running the pending operations, whose system
            // calls then report it.
            if ready & (EPOLLOUT | EPOLLERR | EPOLLHUP) != 0 {
                pending.run_output(fd, &mut self.completions);
            }
            if ready & (EPOLLIN | EPOLLERR | EPOLLHUP) != 0 {
                // The descriptors that are still to be served share the free receive buffers.
                let unserved = count - position;
                pending.run_input(fd, unserved, &mut self.completions);
            }

            // Stop watching for the events of operations that have just ended.
            if pending.wanted_events() != pending.registered_events {
                self.update_registration(fd);
            }
        }
        Ok(())
    }

    fn add_input(&mut self, fd: RawFd, input: Input, token: u64) -> io::Result<()> {
        let before = self.pending.entry(fd).or_default().input.replace((input, token));
        assert!(before.is_none(), "a descriptor has one input operation at a time");
        self.update_registration(fd);
        Ok(())
    }

    fn add_output(&mut self, fd: RawFd, output: Output, token: u64) {
        let before = self.pending.entry(fd).or_default().output.replace((output, token));
        assert!(before.is_none(), "a descriptor has one output operation at a time");
        self.update_registration(fd);
    }

    /// Updates a descriptor's epoll registration to match its pending operations. If the update
    /// fails, those operations complete with the error.
    fn update_registration(&mut self, fd: RawFd) {
        let pending = self.pending.get_mut(&fd).expect("its operations have just changed");
        let wanted_events = pending.wanted_events();
        let op = match (pending.registered_events, wanted_events) {
            (_, 0) => return self.forget(fd),
            (0, _) => libc::EPOLL_CTL_ADD,
            _ => libc::EPOLL_CTL_MOD,
        };

        self.stats.enters += 1;
        match control(&self.epoll, op, fd, wanted_events) {
            0 => pending.registered_events = wanted_events,
            error => _ = self.fail(fd, error),
        }
    }

    /// Completes all pending operations of `fd` with `result`, and unregisters `fd`. Returns the
    /// number of operations completed.
    fn fail(&mut self, fd: RawFd, result: i32) -> i32 {
        let Some(Pending { input, output, .. }) = self.pending.get(&fd) else { return 0 };
        let input_token = input.as_ref().map(|(_, token)| *token);
        let output_token = output.as_ref().map(|(_, token)| *token);
        let tokens = [input_token, output_token].into_iter().flatten();

        self.completions.extend(tokens.clone().map(|token| Completion::last(token, result)));
        self.forget(fd);
        tokens.count() as i32
    }

    fn forget(&mut self, fd: RawFd) {
        self.pending.remove(&fd);
        // Ignore the result, because removal fails only if the descriptor was never added.
        control(&self.epoll, libc::EPOLL_CTL_DEL, fd, 0);
    }
}

impl Pending {
    fn wanted_events(&self) -> i32 {
        let input = if self.input.is_some() { EPOLLIN } else { 0 };
        let output = if self.output.is_some() { EPOLLOUT } else { 0 };
        input | output
    }

    /// Continues the pending send or connect, if there is one. If the operation ends, it is removed
    /// and its completion is added to `completions`.
    #[inline]
    fn run_output(&mut self, fd: RawFd, completions: &mut Vec<Completion>) {
        let Some((output, token)) = &mut self.output else { return };
        let Some(result) = output.run(fd) else { return };
        completions.push(Completion::last(*token, result));
        self.output = None;
    }

    /// Runs the pending accept or read, if there is one, and adds its completions to `completions`.
    /// If the operation ends, it is removed. `unserved` is the number of ready descriptors that are
    /// still to be served, including `fd`.
    #[inline]
    fn run_input(&mut self, fd: RawFd, unserved: usize, completions: &mut Vec<Completion>) {
        let Some((input, token)) = &self.input else { return };
        let stays_armed = input.run(fd, *token, unserved, completions);
        if !stays_armed {
            self.input = None;
        }
    }
}

impl Input {
    /// Runs the operation on a ready descriptor. `ready` is the number of ready descriptors still
    /// to be served, including this one. Returns true if the operation stays armed.
    fn run(&self, fd: RawFd, token: u64, ready: usize, completions: &mut Vec<Completion>) -> bool {
        let last = match self {
            Input::Accept => accept(fd, token, completions),
            Input::Receive { pool, is_multishot } => {
                let mode = match is_multishot {
                    true => ReceiveMode::Multishot { ready_sockets: ready },
                    false => ReceiveMode::SingleShot,
                };
                return receive(fd, token, pool, mode, completions);
            }
            // SAFETY: the call writes at most 8 bytes, into a temporary `u64` that outlives it.
            Input::Event => retrying(|| unsafe { libc::read(fd, [0u64].as_mut_ptr().cast(), 8) }),
        };

        let stays_armed = last == -EAGAIN;
        if !stays_armed {
            completions.push(Completion::last(token, last));
        }
        stays_armed
    }
}

/// Accepts up to `ACCEPTS_MAX` connections, and posts a completion for each. Returns `-EAGAIN` if
/// the backlog is empty or that limit is reached, and otherwise the negated errno of the failed
/// accept.
fn accept(listener: RawFd, token: u64, completions: &mut Vec<Completion>) -> i32 {
    for _ in 0..ACCEPTS_MAX {
        // SAFETY: both pointers are null, so the call accesses no memory.
        let accept =
            || unsafe { libc::accept4(listener, null_mut(), null_mut(), libc::SOCK_CLOEXEC) };
        match retrying(|| accept() as isize) {
            fd @ 0.. => completions.push(Completion::new(token, fd, None, true)),
            error if error == -libc::ECONNABORTED => {}
            error => return error,
        }
    }
    -EAGAIN
}

/// The kind of a receive, which determines how many buffers one read may fill.
#[derive(Clone, Copy)]
enum ReceiveMode {
    /// The receive ends with its first completion.
    SingleShot,
    /// The receive stays pending after it has read data. `ready_sockets` is the number of ready
    /// descriptors that are still to be served, including this one.
    Multishot { ready_sockets: usize },
}

/// Reads once from a socket, and posts a completion for each filled buffer. Returns true if the
/// receive stays pending for more data, which a multishot receive does after it has read data.
fn receive(
    fd: RawFd,
    token: u64,
    pool: &Pool,
    mode: ReceiveMode,
    completions: &mut Vec<Completion>,
) -> bool {
    let is_multishot = matches!(mode, ReceiveMode::Multishot { .. });
    let mut free = pool.free.borrow_mut();
    let buffers_max = match mode {
        // Take only an equal share of the free buffers, to leave some for the other ready sockets.
        ReceiveMode::Multishot { ready_sockets } => {
            (free.len() / ready_sockets).clamp(1, READ_BUFFERS_MAX)
        }
        // A single-shot receive has one completion, which names one buffer.
        ReceiveMode::SingleShot => 1,
    };
    let result = read_into_buffers(fd, pool, &free, buffers_max);

    // The socket has no data after all.
    if result == -EAGAIN {
        return true;
    }

    // The stream has ended, or the read has failed.
    if result <= 0 {
        completions.push(Completion::last(token, result));
        return false;
    }

    // `result` bytes have arrived. `pop` returns the buffers in the order in which they were
    // filled, and all but the final one are full.
    let size = i32::try_from(pool.size).expect("buffers are small");
    for start in (0..result).step_by(pool.size) {
        let buffer = free.pop();
        let filled_bytes = size.min(result - start);
        completions.push(Completion::new(token, filled_bytes, buffer, is_multishot));
    }
    is_multishot
}

/// Reads once from a socket into the last `count` buffers of `free`, the pool's free list, starting
/// with the very last. Returns the number of bytes read or the negated error number, which is
/// `ENOBUFS` if `free` is empty. Otherwise `count` may not exceed the length of `free`, nor
/// `READ_BUFFERS_MAX`.
#[inline]
fn read_into_buffers(fd: RawFd, pool: &Pool, free: &[u16], count: usize) -> i32 {
    if free.is_empty() {
        return -libc::ENOBUFS;
    }

    let mut parts = [libc::iovec { iov_base: null_mut(), iov_len: pool.size }; READ_BUFFERS_MAX];
    for (part, buffer) in parts.iter_mut().zip(free.iter().rev().take(count)) {
        part.iov_base = pool.address(*buffer).cast();
    }

    // SAFETY: all zeros are a valid message header.
    let mut header: libc::msghdr = unsafe { std::mem::zeroed() };
    header.msg_iov = parts[..count].as_mut_ptr();
    header.msg_iovlen = count as _;
    // SAFETY: the first `count` parts are free buffers of the pool, to which nothing else refers.
    retrying(|| unsafe { libc::recvmsg(fd, &raw mut header, MSG_DONTWAIT) })
}

impl Output {
    /// Continues the operation. Returns its result as io_uring would, with a negated error number
    /// for a failure. Returns `None` if it has to wait for the socket.
    fn run(&mut self, fd: RawFd) -> Option<i32> {
        match self {
            Output::Send { bytes, sent } => {
                let rest = bytes.cast::<u8>().wrapping_add(*sent);
                let left = bytes.len() - *sent;
                // SAFETY: the submitter keeps the bytes in place until the completion, and `sent`
                // is within them.
                let send =
                    || unsafe { libc::send(fd, rest.cast(), left, MSG_DONTWAIT | MSG_NOSIGNAL) };
                let result = retrying(send);

                if result == -EAGAIN {
                    return None;
                }
                // A negative result is an error, which ends the send.
                let Ok(sent_now) = usize::try_from(result) else { return Some(result) };

                // After a short send, wait for room in the socket.
                *sent += sent_now;
                if sent_now != left {
                    return None;
                }
                Some(i32::try_from(*sent).expect("a send is far below 2 GiB"))
            }
            Output::Connect => {
                // SAFETY: the descriptor stays open until the completion.
                let socket = unsafe { std::os::fd::BorrowedFd::borrow_raw(fd) };
                // The outer result is that of `getsockopt`, and the inner one that of the connect.
                match rustix::net::sockopt::socket_error(socket) {
                    Ok(Ok(())) => Some(0),
                    Ok(Err(error)) | Err(error) => Some(-error.raw_os_error()),
                }
            }
        }
    }
}

/// Makes a system call, and retries if a signal interrupts it. Returns the call's result, or the
/// negated error number.
pub(super) fn retrying(mut call: impl FnMut() -> isize) -> i32 {
    loop {
        let result = call();
        if result >= 0 {
            return i32::try_from(result).expect("Linux transfers less than 2 GiB in one call");
        }
        let error = io::Error::last_os_error().raw_os_error().expect("it is the OS's error");
        if error != libc::EINTR {
            return -error;
        }
    }
}

fn check(result: i32) -> io::Result<usize> {
    usize::try_from(result).map_err(|_| io::Error::from_raw_os_error(-result))
}

fn control(epoll: &OwnedFd, op: i32, fd: RawFd, events: i32) -> i32 {
    let mut event = libc::epoll_event { events: events.cast_unsigned(), u64: fd as u64 };
    // SAFETY: `event` lives until the call returns.
    retrying(|| (unsafe { libc::epoll_ctl(epoll.as_raw_fd(), op, fd, &raw mut event) }) as isize)
}

fn set_nonblocking(fd: RawFd) -> i32 {
    let on: libc::c_int = 1;
    // SAFETY: FIONBIO reads one int, which lives until the call returns.
    retrying(|| (unsafe { libc::ioctl(fd, libc::FIONBIO, &raw const on) }) as isize)
}
