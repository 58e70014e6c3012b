//! The handle through which services make calls, and the client's startup and shutdown.
//!
//! `Shared` has the mutex around the client's state, and the driver thread that runs its timers.
//! Every thread of the client references it. A `Handle` adds a session, and is referenced only by
//! values that the application holds. Dropping the last one stops the client.
//!
//! # Invariants
//! - Slots are completed and threads are started only after the mutex is released.
//! - A thread of the client never waits for the client's shutdown.

use super::call::{Answer, Errand, Op, To};
use super::clock::Moment;
use super::config::Config;
use super::connection;
use super::error::Error;
use super::pending::{Next, Outcome, Pending, Slot};
use super::state::{Inner, Left, SESSION, SESSIONS, Todo};
use crate::core::{
    CallId, ConnectionError, Phase, Resume, SessionId, SessionKey, Settings, Watermarks,
};
use crate::limits::{DIALS_END_MAX, DROP_LINGER, THREADS_END_MAX};
use std::any::Any;
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use wire::limits::{NAME_BYTES_MAX, VALUE_BYTES_MAX};
use wire::message::QueueSend;

thread_local! {
    /// Whether this is a thread of some client: it can't wait for its own end.
    static OURS: Cell<Ours> = const { Cell::new(Ours::No) };
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ours {
    No,
    Yes,
}

/// What all threads of a client share.
pub(crate) struct Shared {
    pub config: Config,
    /// The machine and the process, as the notes of acquires begin.
    pub whoami: String,
    inner: Mutex<Inner>,
    /// Wakes the driver.
    alarm: Condvar,
    /// Done once the session is closed, or the client is gone.
    left: Slot,
    threads: Mutex<usize>,
    /// The threads that are making a connection, which cannot be interrupted.
    pub dialing: AtomicUsize,
    ended: Condvar,
}

impl Shared {
    /// Lets `f` act on the core, then does what it left to be done.
    pub fn with<R>(self: &Arc<Shared>, f: impl FnOnce(&mut Inner, Moment) -> R) -> R {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let now = Moment::now();
        let result = f(&mut inner, now);
        let todo = inner.take_todo(now);
        let gone = inner.core.phase() == Phase::Gone;
        let early = inner.wake_at() < inner.driver_sleeps_until || gone;
        drop(inner);
        if early {
            self.alarm.notify_one();
        }
        self.perform(todo);
        result
    }

    fn perform(self: &Arc<Shared>, todo: Todo) {
        if todo.left == Left::Yes {
            self.left.leave();
        }
        for (slot, outcome) in todo.done {
            if let Some(Ok(answer)) = slot.complete(outcome) {
                self.with(|inner, now| inner.undo(now, answer));
            }
        }
        for (id, to, outbox) in todo.connect {
            let shared = Arc::clone(self);
            let spawned = Shared::spawn(self, "tercet-write", move || {
                connection::run(&shared, id, &to, &outbox);
            });
            if let Err(why) = spawned {
                self.with(|inner, now| inner.on_closed(now, id, ConnectionError::io(&why)));
            }
        }
    }

    /// The caller of a call has given it up. `unseen`: its outcome, if it was there already.
    pub fn abandon(self: &Arc<Shared>, call: Option<CallId>, unseen: Option<Outcome>) {
        self.with(|inner, now| {
            if let Some(Ok(answer)) = unseen {
                inner.undo(now, answer);
            }
            if let Some(call) = call {
                inner.core.abandon(now, call);
            }
        });
    }

    /// Starts a thread that [`Shared::end`] waits for.
    pub fn spawn(
        shared: &Arc<Shared>,
        name: &str,
        run: impl FnOnce() + Send + 'static,
    ) -> Result<(), String> {
        let counted = Counted(Arc::clone(shared));
        *shared.threads.lock().unwrap_or_else(PoisonError::into_inner) += 1;
        // If the thread can't be made, the closure is dropped, and with it what was counted.
        let thread = std::thread::Builder::new().name(String::from(name)).spawn(move || {
            let _counted = counted;
            OURS.set(Ours::Yes);
            run();
        });
        thread.map(drop).map_err(|e| format!("could not start a thread: {e}"))
    }

    /// The driver: everything that happens because time passes.
    fn drive(self: &Arc<Shared>) {
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        while inner.core.phase() != Phase::Gone {
            let now = Moment::now();
            inner.tick(now);
            let todo = inner.take_todo(now);
            let sleep = inner.wake_at().since(now).min(Duration::from_secs(60));
            if todo.is_empty() {
                inner.driver_sleeps_until = now + sleep;
                let woken = self.alarm.wait_timeout(inner, sleep);
                inner = woken.unwrap_or_else(PoisonError::into_inner).0;
                inner.driver_sleeps_until = Moment(0);
            } else {
                drop(inner);
                self.perform(todo);
                inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
            }
        }
    }

    /// Closes the session within `limit`, then ends every call, connection and thread.
    fn end(self: &Arc<Shared>, limit: Duration) {
        let limit = if OURS.get() == Ours::Yes { Duration::ZERO } else { limit };
        self.with(|inner, now| inner.core.begin_shutdown(now, limit));
        self.left.wait_until_done(limit);
        self.vanish();
    }

    /// Ends every call, connection and thread.
    fn vanish(self: &Arc<Shared>) {
        self.with(|inner, now| inner.vanish(now));
        if OURS.get() == Ours::Yes {
            return;
        }
        let threads = self.threads.lock().unwrap_or_else(PoisonError::into_inner);
        // A thread that looks up a name, or connects to a dead host, can take longer: it ends by itself.
        let waited = self.ended.wait_timeout_while(threads, DIALS_END_MAX, |threads| *threads > 0);
        let (threads, _) = waited.unwrap_or_else(PoisonError::into_inner);
        let running = |threads: &mut usize| *threads > self.dialing.load(Ordering::Acquire);
        let waited = self.ended.wait_timeout_while(threads, THREADS_END_MAX, running);
        drop(waited.unwrap_or_else(PoisonError::into_inner));
    }
}

/// Counts a thread for as long as it lives.
struct Counted(Arc<Shared>);

impl Drop for Counted {
    fn drop(&mut self) {
        *self.0.threads.lock().unwrap_or_else(PoisonError::into_inner) -= 1;
        self.0.ended.notify_all();
    }
}

/// What users hold, in one way or another. The last one to go ends the client.
pub(crate) struct Handle {
    shared: Arc<Shared>,
    /// The session that its calls are made in.
    session: SessionKey,
    /// Of a guest: the client's own handle.
    host: Option<Arc<Handle>>,
    marks: Mutex<Watermarks>,
    buffers: Mutex<Vec<Weak<dyn WriteBuffer>>>,
    /// State that services keep per handle, one value per type.
    extensions: Mutex<Vec<Box<dyn Any + Send>>>,
    /// Whether a call has had to fall back to a request of an older feature level.
    pub has_fallen_back: AtomicBool,
}

/// A holder of writes that have not reached the cluster yet.
pub(crate) trait WriteBuffer: Send + Sync {
    /// Starts flushing all writes, and buffers no new ones.
    fn begin_close(&self);
    /// Blocks until the flush is complete, for at most `limit`.
    fn await_flush(&self, limit: Duration);
}

impl Drop for Handle {
    fn drop(&mut self) {
        match self.host {
            None => self.shared.end(DROP_LINGER),
            Some(_) => self.shared.with(|inner, now| inner.core.detach_session(now, self.session)),
        }
    }
}

impl Shared {
    /// Asks something of a shard for the client itself: that keeps no client alive. `wait` is the time that it asks to wait, on
    /// top of the deadline.
    pub fn ask_shard<T>(
        self: &Arc<Shared>,
        op: Op,
        shard: u32,
        wait: Duration,
        finish: impl FnOnce(Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let slot = Arc::<Slot>::default();
        let errand = Errand::own(op, To::Caller(Arc::clone(&slot)));
        let limit = self.config.deadline + wait;
        self.with(|inner, now| inner.submit(now, (SESSION, errand), Some(shard), limit, None));
        Pending::of_news(Arc::clone(self), slot, finish)
    }

    /// Makes a call in the session reserved for write buffers. Otherwise like
    /// [`Shared::ask_shard`].
    pub fn call_for_buffer<T>(
        self: &Arc<Shared>,
        op: Op,
        wait: Duration,
        finish: impl FnOnce(Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        if let Err(error) = check(&op) {
            return Pending::failed(error);
        }
        let slot = Arc::<Slot>::default();
        let errand = Errand::new(op, To::Caller(Arc::clone(&slot)));
        self.with(|inner, now| inner.submit_for_buffer(now, errand, self.config.deadline + wait));
        Pending::of_news(Arc::clone(self), slot, finish)
    }
}

impl Handle {
    fn new(shared: Arc<Shared>, session: SessionKey, host: Option<Arc<Handle>>) -> Arc<Handle> {
        let (marks, buffers, extensions, has_fallen_back) = Default::default();
        Arc::new(Handle { shared, session, host, marks, buffers, extensions, has_fallen_back })
    }

    /// One whose calls are made in a session that the core hosts.
    pub fn for_guest(self: &Arc<Handle>, session: SessionKey) -> Arc<Handle> {
        Handle::new(Arc::clone(&self.shared), session, Some(Arc::clone(self)))
    }

    /// Whether its session is somebody else's: no other one takes its place when it ends.
    pub fn is_guest(&self) -> bool {
        self.host.is_some()
    }

    pub fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    /// Makes a call. `wait` is the time that it asks to wait, on top of the deadline.
    pub fn call<T>(
        self: &Arc<Handle>,
        op: Op,
        wait: Duration,
        bound: Option<SessionId>,
        finish: impl FnOnce(Arc<Handle>, Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, None, wait, bound, |handle, came| finish(handle, came).map(Next::Done))
    }

    /// As [`Handle::call`], but further calls may follow from the outcome.
    pub fn call_then<T>(
        self: &Arc<Handle>,
        op: Op,
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Outcome) -> Result<Next<T>, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, None, wait, None, finish)
    }

    /// Asks something of a shard that no name leads to. `wait` as in [`Handle::call`].
    pub fn call_shard<T>(
        self: &Arc<Handle>,
        op: Op,
        shard: u32,
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, Some(shard), wait, None, |it, came| finish(it, came).map(Next::Done))
    }

    fn submit<T>(
        self: &Arc<Handle>,
        op: Op,
        shard: Option<u32>,
        wait: Duration,
        bound: Option<SessionId>,
        finish: impl FnOnce(Arc<Handle>, Outcome) -> Result<Next<T>, Error> + Send + 'static,
    ) -> Pending<T> {
        if let Err(error) = check(&op) {
            return Pending::failed(error);
        }
        let slot = Arc::<Slot>::default();
        let errand = Errand::new(op, To::Caller(Arc::clone(&slot)));
        let limit = self.shared.config.deadline + wait;
        let errand = (self.session, errand);
        let call = self.shared.with(|inner, now| inner.submit(now, errand, shard, limit, bound));
        Pending::new(Arc::clone(self), slot, Some(call), finish)
    }

    /// Is done at a moment, or when the client is gone.
    pub fn sleep(&self, until: Moment) -> Pending<()> {
        let slot = Arc::<Slot>::default();
        self.shared.with(|inner, _| inner.sleep(until, Arc::clone(&slot)));
        Pending::of_news(Arc::clone(&self.shared), slot, |outcome| outcome.map(drop))
    }

    /// A number by chance.
    pub fn draw(&self) -> u64 {
        self.shared.with(|inner, _| inner.core.new_transaction())
    }

    /// What reads go by that may be a little old.
    pub fn marks(&self) -> MutexGuard<'_, Watermarks> {
        self.marks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Registers a buffer to be flushed before the client closes.
    pub fn flush_on_close(&self, buffer: Weak<dyn WriteBuffer>) {
        let mut buffers = self.buffers.lock().unwrap_or_else(PoisonError::into_inner);
        buffers.retain(|it| it.strong_count() > 0);
        buffers.push(buffer);
    }

    /// Runs `f` on this handle's value of type `S` under a mutex. The first use creates the value.
    pub fn with_extension<S: Any + Send + Default, R>(&self, f: impl FnOnce(&mut S) -> R) -> R {
        let mut all = self.extensions.lock().unwrap_or_else(PoisonError::into_inner);
        let at = all.iter().position(|it| it.is::<S>()).unwrap_or_else(|| {
            all.push(Box::new(S::default()));
            all.len() - 1
        });
        f(all[at].downcast_mut().expect("it was found by its type"))
    }

    /// How many shards the cluster has.
    pub fn shards(&self) -> u32 {
        self.shared.with(|inner, _| {
            let map = inner.core.map().expect("a client is handed out with a topology");
            map.shards
        })
    }

    /// Gives something back, and goes on trying until that is done or the session has ended.
    pub fn send_off(&self, op: Op, bound: SessionId) {
        self.shared.with(|inner, now| {
            let errand = (self.session, Errand::new(op, To::Nobody));
            inner.submit(now, errand, None, Duration::MAX, Some(bound));
        });
    }

    /// As [`Handle::send_off`], once another call is over. That one waits no longer.
    pub fn send_off_after(&self, call: CallId, op: Op, bound: SessionId) {
        self.shared.with(|inner, now| inner.give_back_after(now, call, (self.session, op, bound)));
    }

    /// Closes the session, then ends everything.
    pub fn close(&self) {
        self.close_within(self.shared.config.deadline);
    }

    /// As [`Handle::close`], within `limit`.
    pub fn close_within(&self, limit: Duration) {
        // Half of the time is kept for the session: one shard that does not answer is to keep no lock of another one held.
        let (flushed_by, until) = (Moment::now() + limit / 2, Moment::now() + limit);
        let buffers = self.buffers.lock().unwrap_or_else(PoisonError::into_inner);
        let all: Vec<_> = buffers.iter().filter_map(Weak::upgrade).collect();
        drop(buffers);
        all.iter().for_each(|buffer| buffer.begin_close());
        // A thread of the client's own would wait for itself.
        if OURS.get() == Ours::No {
            all.iter().for_each(|buffer| buffer.await_flush(flushed_by.since(Moment::now())));
        }
        self.shared.end(until.since(Moment::now()));
    }

    /// Ends everything but the session, after a last sign of life.
    pub fn detach(&self) {
        let begun = Moment::now();
        self.shared.with(|inner, now| {
            inner.core.schedule_heartbeats(now);
            inner.core.send_heartbeats(now);
        });
        let limit = self.shared.config.deadline.min(Duration::from_secs(1));
        let confirmed = |inner: &mut Inner, _| inner.core.is_confirmed_since(begun);
        while Moment::now().since(begun) < limit && !self.shared.with(confirmed) {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.shared.vanish();
    }
}

/// Whether its name and its value are within their limits.
fn check(op: &Op) -> Result<(), Error> {
    let invalid = |what: String| Err(Error::Invalid { subject: op.to_string(), what });
    let named = op.request().name();
    if named.is_some_and(|name| !wire::name::is_valid(name)) {
        let length = op.name().len();
        return invalid(format!("a name has 1 to {NAME_BYTES_MAX} bytes, not {length}"));
    }
    let payload = op.value_bytes();
    // Drafts are measured where they are made: the largest payload fits with all that is said of it.
    if payload > VALUE_BYTES_MAX && op.facts().kind() != QueueSend::KIND {
        return invalid(format!(
            "the value must have at most {VALUE_BYTES_MAX} bytes; got {payload}. Store it elsewhere and keep a reference"
        ));
    }
    Ok(())
}

/// Starts a client's threads. The slot is told when it knows where everything is.
pub(crate) fn launch(config: Config) -> Result<(Arc<Handle>, Arc<Slot>), Error> {
    let mut seed = [0u8; 16];
    if let Err(error) = getrandom::fill(&mut seed) {
        let what = format!("no randomness for a session's id: {error}");
        return Err(Error::Machine { what });
    }
    let slot = Arc::<Slot>::default();
    let inner = Inner::new(Moment::now(), settings(&config, seed), Arc::clone(&slot));
    let shared = Arc::new(Shared {
        config,
        whoami: whoami(),
        inner: Mutex::new(inner),
        alarm: Condvar::new(),
        left: Slot::default(),
        threads: Mutex::new(0),
        dialing: AtomicUsize::new(0),
        ended: Condvar::new(),
    });
    let driver = Arc::clone(&shared);
    let handle = Handle::new(shared, SESSION, None);
    Shared::spawn(&handle.shared, "tercet-drive", move || driver.drive())
        .map_err(|what| Error::Machine { what })?;
    Ok((handle, slot))
}

/// The machine's name and this process' number.
fn whoami() -> String {
    let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let host = host.trim();
    format!("{} {}", if host.is_empty() { "?" } else { host }, std::process::id())
}

fn settings(config: &Config, seed: [u8; 16]) -> Settings {
    // Microseconds since 1970 are above all that the session's last user reached.
    let resume = config.resume.map(|session| {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let sequence = u64::try_from(now.as_micros()).unwrap_or(u64::MAX / 2);
        Resume { session, sequence }
    });
    Settings {
        addresses: config.addresses.iter().map(|address| Arc::from(address.as_str())).collect(),
        map: None,
        session_ttl: config.session_ttl,
        ready_within: config.deadline,
        lanes: config.connections,
        sessions: SESSIONS,
        resume,
        seed,
    }
}
