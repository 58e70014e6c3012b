//! The state that all threads of a client share, and the steps of its I/O.
//!
//! The I/O threads (`threads`), a blocked caller (`park`) or a `driver` run these steps. A further
//! thread exists only while a host name is being looked up.
//!
//! # Invariants
//! - Outcomes are passed to callers, threads are started and sockets are read or written only after
//!   the mutex is released.
//! - The I/O thread is awake while a connection waits for a flush.
//! - A thread that does the client's I/O never waits for the client's shutdown.

use super::state::{Inner, Todo};
use super::submissions::{NewCall, Submissions};
use crate::core::Phase;
use crate::limits::{DIALS_END_MAX, THREADS_END_MAX};
use crate::runtime::call::{Completion, Outcome, SlotId, Slots};
use crate::runtime::clock::Moment;
use crate::runtime::config::Config;
use crate::runtime::net::connections::{Read, RelayRequest};
use crate::runtime::net::handshake::look_up;
use crate::runtime::net::poller::{Poller, Reader};
use std::cell::Cell;
use std::net::SocketAddr;
use std::ops::Deref;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::task::Waker;
use std::time::Duration;
use wire::layout::Layout;

/// The maximum duration of one sleep of the I/O thread. The poll timeout does not advance while the
/// host is suspended, so this cap limits how late a timer can fire after a suspend.
const SLEEP_MAX: Duration = Duration::from_secs(60);

thread_local! {
    /// Whether this thread is currently running I/O for any client.
    static DOES_IO: Cell<bool> = const { Cell::new(false) };
    /// Empty lists that `Shared::read` reuses, so that it does not allocate them for each read.
    static SPARE: Cell<(Vec<Read>, Vec<Completion>)> = const { Cell::new((Vec::new(), Vec::new())) };
    /// An empty list that `Shared::complete` reuses.
    static WAKERS: Cell<Vec<Waker>> = const { Cell::new(Vec::new()) };
}

/// Returns whether this thread is doing I/O for any client. Such a thread must not block on a
/// client.
pub(crate) fn does_io() -> bool {
    DOES_IO.get()
}

/// A guard that marks this thread as doing I/O, until the guard is dropped.
pub(in crate::runtime) struct DoingIo(bool);

impl DoingIo {
    pub fn begin() -> DoingIo {
        DoingIo(DOES_IO.replace(true))
    }
}

impl Drop for DoingIo {
    fn drop(&mut self) {
        DOES_IO.set(self.0);
    }
}

/// The state that all threads of a client share.
pub(crate) struct Shared {
    pub config: Config,
    /// The host name and process id. They start the free-text note of each lock request, to
    /// identify the holder.
    pub whoami: String,
    pub slots: Arc<Slots>,
    submissions: Arc<Submissions>,
    pub(in crate::runtime) poller: Poller,
    /// The number of threads that are blocked on a call.
    pub(super) blocked: AtomicUsize,
    /// A copy of the core's shard layout that can be read without the mutex: `Layout::base` in the
    /// upper 32 bits, and `Layout::split` in the lower.
    layout: AtomicU64,
    inner: Mutex<Inner>,
    progress: Mutex<Progress>,
    progressed: Condvar,
}

/// The conditions that a shutdown waits for.
#[derive(Default)]
struct Progress {
    is_session_closed: bool,
    io_threads: usize,
    lookup_threads: usize,
}

/// The next step of the I/O loop.
pub(in crate::runtime) enum Step {
    /// More work is waiting.
    Continue,
    /// No work is due for this duration, so the I/O thread may sleep. It is woken if work arrives
    /// earlier.
    Sleep(Duration),
    /// The client has stopped.
    Exit,
}

type Counter = fn(&mut Progress) -> &mut usize;

/// A guard that decrements a thread count in `Progress` when its thread ends.
struct Counted {
    shared: Arc<Shared>,
    counter: Counter,
}

impl Drop for Counted {
    fn drop(&mut self) {
        self.shared.advance(|progress| *(self.counter)(progress) -= 1);
    }
}

impl Shared {
    pub(in crate::runtime) fn new(
        config: Config,
        whoami: String,
        poller: Poller,
        inner: Inner,
    ) -> Arc<Shared> {
        Arc::new(Shared {
            config,
            whoami,
            slots: Arc::clone(&inner.slots),
            submissions: Arc::clone(&inner.submissions),
            poller,
            blocked: AtomicUsize::new(0),
            layout: AtomicU64::new(1 << 32),
            inner: Mutex::new(inner),
            progress: Mutex::default(),
            progressed: Condvar::new(),
        })
    }

    /// Returns the shard layout. The result reflects every reply that a caller has already
    /// received.
    pub fn layout(&self) -> Layout {
        let packed = self.layout.load(Ordering::Acquire);
        let base = (packed >> 32) as u32;
        let split = packed as u32;
        Layout::new(base, split).unwrap_or(Layout::even(base))
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Runs `f` on the client's state under the mutex, then releases the mutex and performs the
    /// deferred work in `Todo`.
    pub fn with<R>(self: &Arc<Shared>, f: impl FnOnce(&mut Inner, Moment) -> R) -> R {
        let (result, mut todo) = self.run_locked(f);
        if !todo.is_empty() {
            self.perform(&mut todo);
        }
        result
    }

    /// Submits a call, or queues it for the next batch.
    #[inline]
    pub fn submit(self: &Arc<Shared>, call: NewCall) {
        self.submissions.push_or(call, |call| self.with(|inner, now| inner.submit(now, call)));
    }

    /// Runs `f` under the mutex, after submitting the queued calls. Also returns the work that the
    /// caller must then `perform` without the mutex.
    fn run_locked<R>(&self, f: impl FnOnce(&mut Inner, Moment) -> R) -> (R, Todo) {
        let mut inner = self.lock();
        let now = inner.submit_queued();
        let result = f(&mut inner, now);
        (result, inner.take_todo(now))
    }

    /// Does the work that was deferred until the mutex was released.
    fn perform(self: &Arc<Shared>, todo: &mut Todo) {
        if todo.wakes_io_thread {
            self.poller.wake_sleeper();
        }

        if let Some(mut write) = todo.write.take() {
            write.run();
            self.with(|inner, _| inner.connections.on_written(write, &mut inner.core));
        }

        if todo.is_session_closed {
            self.advance(|progress| progress.is_session_closed = true);
        }
        if !todo.completions.is_empty() {
            self.complete(&mut todo.completions);
        }

        if todo.starts_resolver {
            self.start_resolver();
        }
        if todo.asks_relays {
            self.ask_relays();
        }
    }

    /// Passes outcomes to their callers. All are stored before any caller is woken, so a caller
    /// with many calls wakes once.
    fn complete(self: &Arc<Shared>, done: &mut Vec<Completion>) {
        let mut wakers = WAKERS.try_with(Cell::take).unwrap_or_default();
        for completion in done.drain(..) {
            let waker = self.slots.complete(completion, |outcome| self.undo(outcome));
            if let Some(waker) = waker
                && !wakers.last().is_some_and(|last| last.will_wake(&waker))
            {
                wakers.push(waker);
            }
        }

        for waker in wakers.drain(..) {
            waker.wake();
        }
        let _exiting = WAKERS.try_with(|spare| spare.set(wakers));
    }

    /// Frees the slot of a caller that no longer waits.
    pub fn abandon(self: &Arc<Shared>, slot: SlotId) {
        if let Some(outcome) = self.slots.abandon(slot) {
            self.undo(outcome);
        }
    }

    /// Releases any lock or message that an outcome grants, because no caller has taken the
    /// outcome.
    fn undo(self: &Arc<Shared>, outcome: Outcome) {
        if let Some(undo) = outcome.ok().and_then(|answer| answer.grant?.undo) {
            self.with(|inner, now| inner.undo(now, undo));
        }
    }

    /// Submits the queued calls, and writes once to each connection that has bytes waiting.
    pub(super) fn flush(self: &Arc<Shared>) {
        let mut inner = self.lock();
        if inner.is_batching {
            // The submission queue is open and may contain calls. `with` submits them before it
            // runs its closure, so an empty closure is enough. It takes the mutex itself.
            drop(inner);
            self.with(|_, _| ());
            inner = self.lock();
        }
        let connections_with_output = inner.connections.unsent();
        drop(inner);

        // Bound the number of writes, because other threads can keep adding output. Each write runs
        // without the mutex.
        for _ in 0..connections_with_output {
            let next = {
                let inner = &mut *self.lock();
                inner.connections.next_write(&mut inner.core)
            };
            let Some(mut write) = next else { return };
            write.run();
            self.with(|inner, _| inner.connections.on_written(write, &mut inner.core));
        }
    }

    /// Reads the ready sockets on the thread of a caller that is blocked on a call.
    pub(super) fn read_for_caller(self: &Arc<Shared>, reader: &Reader) {
        let _io = DoingIo::begin();
        self.read(reader);
    }

    /// Reads the sockets that `reader` found ready, and completes the calls whose replies have
    /// arrived.
    ///
    /// `reader` is released before the callers are woken, because a woken caller may preempt this
    /// thread and want to read the sockets itself.
    pub(super) fn read(self: &Arc<Shared>, reader: impl Deref<Target = Reader>) {
        let (mut reads, spare_completions) = SPARE.try_with(Cell::take).unwrap_or_default();
        self.read_ready_sockets(&reader, &mut reads);

        // Handle the frames. Publish the layout before any caller sees a reply that depends on it.
        let ((), mut todo) = self.run_locked(|inner, now| {
            inner.reuse_for_completions(spare_completions);
            inner.on_reads(now, &mut reads);
            self.publish_layout(inner.core.layout());
        });
        drop(reader);

        // Wake the callers of the completed calls.
        self.perform(&mut todo);

        // Both lists are empty again, so keep their memory for this thread's next read.
        let _exiting = SPARE.try_with(|spare| spare.set((reads, todo.completions)));
    }

    /// Reads each socket that `reader` found ready, and adds the results to the empty list `reads`.
    #[inline]
    fn read_ready_sockets(&self, reader: &Reader, reads: &mut Vec<Read>) {
        // Take the ready connections' buffers under the mutex, and read the sockets without it.
        let mut inner = self.lock();
        let now = Moment::now();
        for event in reader.events() {
            if let Some(read) = inner.connections.on_event(now, event) {
                reads.push(read);
            }
        }
        drop(inner);

        for read in reads {
            read.run();
        }
    }

    /// Copies the core's shard layout to `self.layout`. It is called after each read, because only
    /// received frames change the layout. An unchanged layout is not stored, because the store
    /// would cause CPU cache misses in other threads.
    fn publish_layout(&self, layout: Layout) {
        let packed = u64::from(layout.base()) << 32 | u64::from(layout.split());
        if self.layout.load(Ordering::Relaxed) != packed {
            self.layout.store(packed, Ordering::Release);
        }
    }

    /// Starts an I/O thread.
    pub(super) fn spawn_io(
        self: &Arc<Shared>,
        run: impl FnOnce(&Arc<Shared>) + Send + 'static,
    ) -> Result<(), String> {
        self.spawn("tercet-io", |it| &mut it.io_threads, run)
    }

    /// Writes the waiting requests and runs the timers that are due.
    pub(in crate::runtime) fn step(self: &Arc<Shared>) -> Step {
        self.flush();
        let mut inner = self.lock();
        if inner.core.phase() == Phase::Gone {
            return Step::Exit;
        }

        // While batching, callers queue their calls for this thread. Once all output is written,
        // they may submit them directly again.
        if inner.connections.unsent() == 0 {
            inner.stop_batching();
        }
        let now = Moment::now();
        if inner.wake_at() <= now {
            inner.tick(now);
        }

        // Sleep only if no work is left, and batching has stopped. Test both, because `tick` may
        // have just closed the connection whose unsent bytes kept batching on.
        let mut todo = inner.take_todo(now);
        let is_idle = todo.is_empty() && inner.connections.unsent() == 0 && !inner.is_batching;
        if is_idle {
            let sleep = inner.wake_at().since(now).min(SLEEP_MAX);
            inner.io_sleeps_until = Some(now + sleep);
            return Step::Sleep(sleep);
        }

        drop(inner);
        self.perform(&mut todo);
        Step::Continue
    }

    /// Records that the I/O thread has woken from [`Step::Sleep`], so new work does not need to
    /// wake it.
    pub(in crate::runtime) fn on_awake(&self) {
        self.lock().io_sleeps_until = None;
    }

    /// Reads the sockets that are ready, unless a blocked caller is reading them. Returns whether
    /// more may be ready.
    pub(in crate::runtime) fn read_ready(self: &Arc<Shared>) -> bool {
        let Some(mut reader) = self.poller.reader() else { return false };
        let has_events = reader.wait(Some(Duration::ZERO));
        if !has_events {
            return false;
        }

        let has_more = reader.has_more();
        self.read(reader);
        has_more
    }

    fn start_resolver(self: &Arc<Shared>) {
        let started =
            self.spawn("tercet-lookup", |it| &mut it.lookup_threads, |it| it.resolve(look_up));
        if let Err(why) = started {
            self.resolve(|_| Err(why.clone()));
        }
    }

    /// Starts a thread for each connection that waits for a relay.
    #[cold]
    fn ask_relays(self: &Arc<Shared>) {
        let requests = self.lock().connections.take_relay_requests();
        for request in requests {
            self.ask_relay(request);
        }
    }

    fn ask_relay(self: &Arc<Shared>, request: RelayRequest) {
        let link = request.link;
        let finish = move |shared: &Arc<Shared>, relayed| {
            shared.with(|inner, now| inner.connections.on_relayed(now, link, relayed));
        };

        let ask = move |shared: &Arc<Shared>| finish(shared, request.run());
        if let Err(why) = self.spawn("tercet-relay", |it| &mut it.lookup_threads, ask) {
            finish(self, Err(crate::core::ConnectionError::io(&why)));
        }
    }

    /// Resolves host names until no connection is waiting for a DNS lookup.
    fn resolve(self: &Arc<Shared>, look_up: impl Fn(&str) -> Result<Vec<SocketAddr>, String>) {
        while let Some(address) = self.with(|inner, _| inner.connections.next_lookup()) {
            let found = look_up(&address);
            self.with(|inner, now| inner.connections.on_lookup(now, &address, found));
        }
    }

    /// Starts a thread that [`Shared::abort`] waits for.
    fn spawn(
        self: &Arc<Shared>,
        name: &str,
        counter: Counter,
        run: impl FnOnce(&Arc<Shared>) + Send + 'static,
    ) -> Result<(), String> {
        self.advance(|progress| *counter(progress) += 1);

        // If the thread cannot be started, this guard is dropped with the closure, which undoes the
        // increment.
        let counted = Counted { shared: Arc::clone(self), counter };
        let thread = std::thread::Builder::new().name(String::from(name)).spawn(move || {
            // The thread owns the guard, and drops it when it ends.
            let counted = counted;
            let _io = DoingIo::begin();
            run(&counted.shared);
        });
        thread.map(drop).map_err(|e| format!("could not start a thread: {e}"))
    }

    fn advance(&self, change: impl FnOnce(&mut Progress)) {
        change(&mut self.progress.lock().unwrap_or_else(PoisonError::into_inner));
        self.progressed.notify_all();
    }

    /// Waits until `holds` returns true, for at most `limit`. Does not wait if the calling thread
    /// is running a client's I/O, because blocking would stall that I/O.
    fn wait_for(&self, limit: Duration, holds: impl Fn(&Progress) -> bool) {
        let limit = if does_io() { Duration::ZERO } else { limit };
        let progress = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.progressed.wait_timeout_while(progress, limit, |it| !holds(it));
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }

    /// Waits up to `limit` for the session to close, then ends every call, connection and thread.
    pub(super) fn end(self: &Arc<Shared>, limit: Duration) {
        self.with(|inner, now| inner.core.begin_shutdown(now, limit));
        self.flush();
        self.wait_for(limit, |it| it.is_session_closed);
        self.abort();
    }

    /// Ends every call, connection and thread.
    pub(in crate::runtime) fn abort(self: &Arc<Shared>) {
        self.with(|inner, now| inner.abort(now));
        self.wait_for(THREADS_END_MAX, |it| it.io_threads == 0);
        // A DNS lookup cannot be interrupted. If it outlasts this wait, its thread exits when the
        // lookup returns.
        self.wait_for(DIALS_END_MAX, |it| it.lookup_threads == 0);
    }
}
