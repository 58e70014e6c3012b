//! Waiting for the client's sockets, either on the I/O thread or on a blocked caller's thread.
//!
//! The sockets are in an inner epoll instance, and the thread that holds the [`Reader`] reads them.
//! The I/O thread sleeps on an outer epoll instance, in which the inner one is registered. This
//! registration is called the *watch*. A blocked caller that takes over the reading turns the watch
//! off, so that replies do not wake the I/O thread, and turns it on again afterwards. Each change
//! is one system call, and wakes no thread.
//!
//! Each further I/O thread has a `Reader` of its own with a share of the sockets, which no caller
//! takes over.
//!
//! A client with a [`Driver`](crate::Driver) has no I/O thread and no outer instance. The
//! application's event loop polls the inner one, and no caller takes over.
//!
//! # Invariants
//! - A caller releases the `Reader` before it turns the watch on, and turning it on reports sockets
//!   that are already ready. So if the I/O thread wakes and finds the `Reader` taken, it is woken
//!   again for any socket left unread.

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use std::io;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::{Mutex, MutexGuard, PoisonError, TryLockError};
use std::task;
use std::time::Duration;

/// The mio token for events that come from no socket: those of the two wakers and of the nested
/// epoll instance. A socket's token is its connection's index.
const NO_SOCKET: Token = Token(usize::MAX);
/// The maximum number of events from one system call.
const EVENTS_MAX: usize = 128;

/// The part of the poller that all threads share.
pub(crate) struct Poller {
    reader: Mutex<Reader>,
    sockets: RawFd,
    runner: Runner,
}

/// The component that runs the client's I/O (the I/O thread or a `Driver`), with its wakers.
enum Runner {
    Thread { interrupt: Waker, watch: Registry, alarm: Waker },
    Driver(Mutex<task::Waker>),
}

/// An epoll instance that contains sockets. Only the thread that has it may wait for those sockets
/// and read them.
pub(crate) struct Reader {
    poll: Poll,
    events: Events,
}

/// The I/O thread's own epoll instance.
pub(crate) struct Sleeper {
    poll: Poll,
    events: Events,
}

/// A guard that gives a blocked caller the [`Reader`]. The I/O thread ignores the sockets until the
/// guard is dropped.
pub(crate) struct Takeover<'a> {
    pub reader: MutexGuard<'a, Reader>,
    // Fields are dropped in order, so the I/O thread resumes watching the sockets only after
    // `reader` is released.
    _watch: WatchOff<'a>,
}

struct WatchOff<'a> {
    watch: &'a Registry,
    sockets: RawFd,
}

impl WatchOff<'_> {
    fn watch_for(&self, interest: Interest) {
        let changed = self.watch.reregister(&mut SourceFd(&self.sockets), NO_SOCKET, interest);
        changed.expect("the sockets stay registered, and a change allocates nothing");
    }
}

impl Drop for WatchOff<'_> {
    fn drop(&mut self) {
        self.watch_for(Interest::READABLE);
    }
}

impl Poller {
    /// Returns the poller, the I/O thread's part of it, and the registry for sockets.
    pub fn new() -> io::Result<(Poller, Sleeper, Registry)> {
        let (poller, registry) = Poller::for_driver()?;
        let outer = Poll::new()?;
        outer.registry().register(&mut SourceFd(&poller.sockets), NO_SOCKET, Interest::READABLE)?;

        let runner = Runner::Thread {
            interrupt: Waker::new(&registry, NO_SOCKET)?,
            watch: outer.registry().try_clone()?,
            alarm: Waker::new(outer.registry(), NO_SOCKET)?,
        };
        let sleeper = Sleeper { poll: outer, events: Events::with_capacity(2) };
        Ok((Poller { runner, ..poller }, sleeper, registry))
    }

    /// Returns a poller for a client without an I/O thread, and the registry for sockets.
    pub fn for_driver() -> io::Result<(Poller, Registry)> {
        let (reader, registry) = Reader::new()?;
        let sockets = reader.poll.as_raw_fd();
        let reader = Mutex::new(reader);
        let runner = Runner::Driver(Mutex::new(task::Waker::noop().clone()));
        Ok((Poller { reader, sockets, runner }, registry))
    }

    /// Returns the descriptor that becomes readable when a socket has an event.
    pub fn descriptor(&self) -> RawFd {
        self.sockets
    }

    /// Sets the waker that [`Poller::wake_sleeper`] wakes in place of an I/O thread.
    pub fn set_waker(&self, new: &task::Waker) {
        if let Runner::Driver(waker) = &self.runner {
            waker.lock().unwrap_or_else(PoisonError::into_inner).clone_from(new);
        }
    }

    /// Locks the socket reader for the I/O thread. Returns `None` if a caller has taken over
    /// reading.
    pub fn reader(&self) -> Option<MutexGuard<'_, Reader>> {
        match self.reader.try_lock() {
            Ok(reader) => Some(reader),
            Err(TryLockError::Poisoned(reader)) => Some(reader.into_inner()),
            Err(TryLockError::WouldBlock) => None,
        }
    }

    /// Lets a blocked caller take over reading the sockets. Returns `None` if another thread is
    /// reading them, or if the client has a driver.
    pub fn take_over(&self) -> Option<Takeover<'_>> {
        let Runner::Thread { watch, .. } = &self.runner else { return None };
        let reader = self.reader()?;

        let watch = WatchOff { watch, sockets: self.sockets };
        // Stop the I/O thread from watching the sockets. mio has no empty interest, so use
        // `WRITABLE`, which never fires for an epoll instance.
        watch.watch_for(Interest::WRITABLE);
        Some(Takeover { reader, _watch: watch })
    }

    /// Ends a wait in [`Reader::wait`].
    pub fn interrupt_reader(&self) {
        if let Runner::Thread { interrupt, .. } = &self.runner {
            interrupt.wake().expect("an eventfd can be written");
        }
    }

    /// Ends a wait in [`Sleeper::sleep`], or wakes the driver's task.
    pub fn wake_sleeper(&self) {
        match &self.runner {
            Runner::Thread { alarm, .. } => alarm.wake().expect("an eventfd can be written"),
            Runner::Driver(waker) => {
                // Clone the waker and release its mutex before waking, because a waker may run its
                // task at once.
                let waker = waker.lock().unwrap_or_else(PoisonError::into_inner).clone();
                waker.wake();
            }
        }
    }
}

impl Reader {
    /// Returns a new epoll instance, and the registry for its sockets.
    pub fn new() -> io::Result<(Reader, Registry)> {
        let poll = Poll::new()?;
        let registry = poll.registry().try_clone()?;
        Ok((Reader { poll, events: Events::with_capacity(EVENTS_MAX) }, registry))
    }

    /// Creates the waker that ends a wait in [`Reader::wait`]. A reader can have only one.
    pub fn interrupter(&self) -> io::Result<Waker> {
        Waker::new(self.poll.registry(), NO_SOCKET)
    }

    /// Waits for events, for at most `timeout`. Returns whether there are any.
    pub fn wait(&mut self, timeout: Option<Duration>) -> bool {
        wait(&mut self.poll, &mut self.events, timeout);
        !self.events.is_empty()
    }

    /// Returns the events of the last wait.
    pub fn events(&self) -> &Events {
        &self.events
    }

    /// Returns true if the last wait filled the event buffer, so more events may be ready.
    pub fn has_more(&self) -> bool {
        self.events.iter().count() == EVENTS_MAX
    }
}

impl Sleeper {
    /// Waits for a socket or for [`Poller::wake_sleeper`], for at most `timeout`.
    pub fn sleep(&mut self, timeout: Duration) {
        wait(&mut self.poll, &mut self.events, Some(timeout));
    }
}

fn wait(poll: &mut Poll, events: &mut Events, timeout: Option<Duration>) {
    if let Err(error) = poll.poll(events, timeout) {
        assert!(error.kind() == io::ErrorKind::Interrupted, "epoll_wait failed: {error}");
    }
}
