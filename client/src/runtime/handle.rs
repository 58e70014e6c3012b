//! The handle through which services make calls, and the client's startup and shutdown.
//!
//! A `Handle` adds a session to the client's shared state. Only values that the application holds
//! reference it, and dropping the last one stops the client.

use super::call::{Answer, Errand, Op, To};
use super::clock::Moment;
use super::config::Config;
use super::error::Error;
use super::net::poller::Poller;
use super::pending::{Next, Outcome, Pending, Slot};
use super::shared::{Shared, does_io};
use super::state::{Inner, SESSION, SESSIONS, Target};
use crate::core::gateway::Behalf;
use crate::core::{CallId, Resume, SessionId, SessionKey, Settings, Watermarks};
use crate::limits::DROP_LINGER;
use std::any::Any;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use wire::layout::Layout;
use wire::limits::{APPLY_BYTES_MAX, NAME_BYTES_MAX, VALUE_BYTES_MAX};
use wire::message::{CacheApply, QueueSend, QueueSendKeyed};

/// What users hold, in one way or another. The last one to go ends the client.
pub(crate) struct Handle {
    shared: Arc<Shared>,
    /// The session that its calls are made in.
    session: SessionKey,
    /// Of a guest: the client's own handle.
    host: Option<Arc<Handle>>,
    /// For a gateway: the party that its calls are for.
    behalf: Option<Behalf>,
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
    fn begin_close(self: Arc<Self>);
    /// Returns whether the flush is complete.
    fn is_flushed(&self) -> bool;
    /// Blocks until the flush is complete, for at most `limit`.
    fn await_flush(&self, limit: Duration);
}

impl Drop for Handle {
    fn drop(&mut self) {
        match self.host {
            None if super::background::may_block() => self.close_within(DROP_LINGER),
            None => drop(super::closing::close(&self.shared, self.buffers(), DROP_LINGER)),
            Some(_) if self.behalf.is_some() => {}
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
        self.with(|inner, now| {
            inner.submit(now, (SESSION, errand), Target::Shard(shard), limit, None)
        });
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
    fn new(
        shared: Arc<Shared>,
        session: SessionKey,
        host: Option<Arc<Handle>>,
        behalf: Option<Behalf>,
    ) -> Arc<Handle> {
        let (marks, buffers, extensions, has_fallen_back) = Default::default();
        Arc::new(Handle {
            shared,
            session,
            host,
            behalf,
            marks,
            buffers,
            extensions,
            has_fallen_back,
        })
    }

    /// One whose calls are made in a session that the core hosts.
    pub fn for_guest(self: &Arc<Handle>, session: SessionKey) -> Arc<Handle> {
        Handle::new(Arc::clone(&self.shared), session, Some(Arc::clone(self)), None)
    }

    /// One whose queue and cache calls are a gateway's.
    pub fn on_behalf(self: &Arc<Handle>, behalf: Behalf) -> Arc<Handle> {
        Handle::new(Arc::clone(&self.shared), self.session, Some(Arc::clone(self)), Some(behalf))
    }

    /// The session or lease that owns its deliveries, if it is a gateway's.
    pub fn owner(&self) -> Option<SessionId> {
        let (Behalf::Owner(owner) | Behalf::Lease(owner)) = self.behalf? else { return None };
        Some(owner)
    }

    /// Whether its session is somebody else's: no other one takes its place when it ends.
    pub fn is_guest(&self) -> bool {
        self.host.is_some() && self.behalf.is_none()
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
        self.submit(op, Target::Named, wait, bound, |handle, came| {
            finish(handle, came).map(Next::Done)
        })
    }

    /// As [`Handle::call`], but further calls may follow from the outcome.
    pub fn call_then<T>(
        self: &Arc<Handle>,
        op: Op,
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Outcome) -> Result<Next<T>, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, Target::Named, wait, None, finish)
    }

    /// Asks something of a shard that no name leads to. `wait` as in [`Handle::call`].
    pub fn call_shard<T>(
        self: &Arc<Handle>,
        op: Op,
        shard: u32,
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        self.submit(op, Target::Shard(shard), wait, None, |it, came| {
            finish(it, came).map(Next::Done)
        })
    }

    /// As [`Handle::call_shard`], in the shard of `name`, which the request need not contain.
    pub fn call_for<T>(
        self: &Arc<Handle>,
        op: Op,
        name: &[u8],
        wait: Duration,
        finish: impl FnOnce(Arc<Handle>, Result<Answer, Error>) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let target = Target::Hash(wire::name::hash(name));
        self.submit(op, target, wait, None, |it, came| finish(it, came).map(Next::Done))
    }

    fn submit<T>(
        self: &Arc<Handle>,
        op: Op,
        target: Target,
        wait: Duration,
        bound: Option<SessionId>,
        finish: impl FnOnce(Arc<Handle>, Outcome) -> Result<Next<T>, Error> + Send + 'static,
    ) -> Pending<T> {
        if let Err(error) = check(&op) {
            return Pending::failed(error);
        }
        let slot = Arc::<Slot>::default();
        let op = match self.behalf {
            Some(behalf) => op.on_behalf(behalf),
            None => op,
        };
        let errand = Errand::new(op, To::Caller(Arc::clone(&slot)));
        let limit = self.shared.config.deadline + wait;
        let errand = (self.session, errand);
        let call = self.shared.with(|inner, now| inner.submit(now, errand, target, limit, bound));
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

    /// Returns the registered buffers that still exist.
    pub fn buffers(&self) -> Vec<Arc<dyn WriteBuffer>> {
        let buffers = self.buffers.lock().unwrap_or_else(PoisonError::into_inner);
        buffers.iter().filter_map(Weak::upgrade).collect()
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

    /// The cluster's present number of shards.
    pub fn shards(&self) -> u32 {
        self.layout().count()
    }

    /// The cluster's present layout.
    pub fn layout(&self) -> Layout {
        self.shared.layout()
    }

    /// Gives something back, and goes on trying until that is done or the session has ended.
    pub fn send_off(&self, op: Op, bound: SessionId) {
        self.shared.with(|inner, now| {
            let errand = (self.session, Errand::new(op, To::Nobody));
            inner.submit(now, errand, Target::Named, Duration::MAX, Some(bound));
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
        let all = self.buffers();
        all.iter().for_each(|buffer| Arc::clone(buffer).begin_close());
        if !does_io() {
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
    if !op.has_valid_name() {
        let length = op.name().len();
        return invalid(format!("a name has 1 to {NAME_BYTES_MAX} bytes, not {length}"));
    }
    // The cheap bound comes first: nearly every request is far smaller.
    let payload = if op.bytes() > VALUE_BYTES_MAX { op.value_bytes() } else { 0 };
    match op.facts().kind() {
        // Drafts are measured where they are made: the largest payload fits with all that is said of it.
        QueueSend::KIND | QueueSendKeyed::KIND => Ok(()),
        CacheApply::KIND if payload <= APPLY_BYTES_MAX => Ok(()),
        CacheApply::KIND => invalid(format!(
            "a list of operations must have at most {APPLY_BYTES_MAX} bytes; got {payload}"
        )),
        _ if payload > VALUE_BYTES_MAX => invalid(format!(
            "the value must have at most {VALUE_BYTES_MAX} bytes; got {payload}. Store it elsewhere and keep a reference"
        )),
        _ => Ok(()),
    }
}

/// Starts a client. The slot is completed once the topology is known.
pub(crate) fn launch(config: Config) -> Result<(Arc<Handle>, Arc<Slot>), Error> {
    let (poller, sleeper, registry) = Poller::new().map_err(no_poller)?;
    let (handle, slot) = assemble(config, poller, registry)?;
    handle.shared.start(sleeper).map_err(|what| Error::Machine { what })?;
    Ok((handle, slot))
}

pub(super) fn no_poller(error: std::io::Error) -> Error {
    Error::Machine { what: format!("could not create a poller: {error}") }
}

/// Like [`launch`], but nothing does the client's I/O yet.
pub(super) fn assemble(
    config: Config,
    poller: Poller,
    registry: mio::Registry,
) -> Result<(Arc<Handle>, Arc<Slot>), Error> {
    let mut seed = [0u8; 16];
    if let Err(error) = getrandom::fill(&mut seed) {
        let what = format!("no randomness for a session's id: {error}");
        return Err(Error::Machine { what });
    }
    let slot = Arc::<Slot>::default();
    let inner = Inner::new(Moment::now(), settings(&config, seed), &config, registry, &slot);
    let handle = Handle::new(Shared::new(config, whoami(), poller, inner), SESSION, None, None);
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
