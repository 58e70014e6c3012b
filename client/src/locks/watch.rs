//! Notifications for guards: that other requests are waiting for the lock, or that it is lost.
//!
//! For each of these two events, a guard has at most one long poll open at its shard's leader. All
//! callers that wait for the event share that poll, so dropping a wait and starting another sends
//! no new request. The polls run as a background [`Task`].
//!
//! The expiry of the session or the lease is detected by the client's clock, even if no node
//! answers.

use crate::core::{Failure, Outcome as CoreOutcome, Reply};
use crate::limits::{NOTICE_REST, NOTICE_WAIT, NOTICES_MAX};
use crate::runtime::call::session::SharedLease;
use crate::runtime::call::{Answer, Op, Outcome, OwnedReply, SlotId};
use crate::runtime::clock::{Moment, millis};
use crate::runtime::error::{Error, LEASE_ENDED};
use crate::runtime::handle::Handle;
use crate::runtime::io::task::{Context, Task};
use crate::runtime::pending::Pending;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use wire::Code;
use wire::message::{LockMode, LockNotice, LockWatch};
use wire::text::Readable;

/// A notification that other requests are waiting for a guard's lock.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Contention {
    /// The number of waiters.
    pub waiters: u32,
    /// The time that the first waiter has waited, or `None` if the cluster does not know it.
    pub since: Option<Duration>,
    /// The mode that the first waiter requests.
    pub mode: LockMode,
}

impl Contention {
    pub(super) fn of(notice: &LockNotice) -> Contention {
        let &LockNotice { waiters, since_ms, mode } = notice;
        let since = (since_ms > 0).then(|| Duration::from_millis(since_ms));
        Contention { waiters, since, mode }
    }
}

/// A grant's state, shared by its guard and the background tasks that watch it.
#[derive(Debug)]
pub(super) struct Held {
    pub name: Vec<u8>,
    pub fence: u64,
    pub session_lease: Arc<SharedLease>,
    /// The expiry time of the lease.
    until: AtomicU64,
    /// The error by which a node reported the loss of the grant.
    loss: OnceLock<Error>,
    /// True while the guard exists.
    guarded: AtomicBool,
    /// The number that identifies this grant in a `WatchKey`. It is assigned when the grant is
    /// first watched.
    number: OnceLock<u64>,
}

impl Held {
    pub fn new(
        name: Vec<u8>,
        fence: u64,
        session_lease: Arc<SharedLease>,
        until: Moment,
    ) -> Arc<Held> {
        Arc::new(Held {
            name,
            fence,
            session_lease,
            until: AtomicU64::new(until.0),
            loss: OnceLock::new(),
            guarded: AtomicBool::new(true),
            number: OnceLock::new(),
        })
    }

    /// Returns the expiry time of the lease.
    pub fn until(&self) -> Moment {
        Moment(self.until.load(Ordering::Acquire))
    }

    /// Extends the lease to at least `until`.
    pub fn extend(&self, until: Moment) {
        self.until.fetch_max(until.0, Ordering::AcqRel);
    }

    /// Returns the reason why the grant is lost, or `None` while it is held.
    pub fn lost(&self, now: Moment) -> Option<Error> {
        if let Some(error) = self.loss.get() {
            return Some(error.clone());
        }

        let run_out = (now >= self.until()).then(|| String::from(LEASE_ENDED));
        let why = self.session_lease.lost(now).or(run_out)?;
        let subject = format!("lock \"{}\"", self.name.readable());
        Some(Error::SessionLost { subject, why })
    }

    /// If a node's error means that the grant is lost, records the error and returns true.
    pub fn note_loss(&self, error: &Error) -> bool {
        let is_loss =
            matches!(error.code(), Some(Code::Taken | Code::NotHolder | Code::SessionUnknown));
        if is_loss {
            self.loss.get_or_init(|| error.clone());
        }
        is_loss
    }

    /// Builds the long poll for `event`. The shard refuses the poll if the grant is lost.
    pub fn request(&self, event: LockEvent, wait: Duration) -> Op {
        Op::new(LockWatch {
            session: self.session_lease.session_state.id,
            fence: self.fence,
            waiters_min: event.waiters_min(),
            wait_ms: millis(wait),
            name: &self.name,
        })
    }

    /// Waits for an event of this grant. The wait does not keep the client alive.
    pub fn watch<T>(
        self: &Arc<Held>,
        handle: &Handle,
        event: LockEvent,
        finish: impl FnOnce(Outcome) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let slot = handle.shared().slots.open();
        handle.shared().with(|inner, now| {
            inner.with_task(now, |notices: &mut Notices, cx| {
                notices.begin(self, event, slot, cx);
            });
        });
        Pending::detached(Arc::clone(handle.shared()), slot, finish)
    }

    /// Records that the lock guard was dropped. From then on, a poll is repeated only if a caller
    /// waits for its result.
    pub fn on_guard_dropped(&self) {
        self.guarded.store(false, Ordering::Relaxed);
    }
}

/// The event that a watch waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum LockEvent {
    /// The lock is lost.
    Loss,
    /// Other requests are waiting for the lock.
    Waiters,
}

impl LockEvent {
    /// Returns the number of waiters that a lock must have for the shard to answer a poll for this
    /// event.
    fn waiters_min(self) -> u32 {
        match self {
            LockEvent::Loss => u32::MAX,
            LockEvent::Waiters => 1,
        }
    }
}

/// Identifies a watch by the number of its lock guard and the event that it waits for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct WatchKey {
    guard: u64,
    event: LockEvent,
}

/// Encodes a `WatchKey` as the token that identifies the watch's call.
fn token_of(WatchKey { guard, event }: WatchKey) -> u64 {
    match event {
        LockEvent::Loss => guard * 2,
        LockEvent::Waiters => guard * 2 + 1,
    }
}

fn key_of(token: u64) -> WatchKey {
    let event = if token % 2 == 1 { LockEvent::Waiters } else { LockEvent::Loss };
    WatchKey { guard: token / 2, event }
}

struct Watch {
    held: Arc<Held>,
    /// The callers that wait for the event.
    slots: Vec<SlotId>,
}

impl Watch {
    /// Returns true if a poll that ended without an event should be repeated. That is the case
    /// while a caller still waits. A watch for the loss of a lock also continues while the lock's
    /// guard exists.
    fn is_wanted(&mut self, event: LockEvent, cx: &Context<'_>) -> bool {
        self.slots.retain(|slot| cx.is_awaited(*slot));
        let guarded = event == LockEvent::Loss && self.held.guarded.load(Ordering::Relaxed);
        guarded || !self.slots.is_empty()
    }
}

/// The background task that runs all lock watches of a client.
#[derive(Default)]
struct Notices {
    watches: BTreeMap<WatchKey, Watch>,
    /// The watches that are backing off after a refusal, by retry time.
    retries: BTreeSet<(Moment, WatchKey)>,
    /// The last number assigned to a guard.
    last_guard_number: u64,
}

impl Notices {
    /// Adds a caller to a grant's watch, and starts the watch if necessary.
    fn begin(&mut self, held: &Arc<Held>, event: LockEvent, slot: SlotId, cx: &mut Context<'_>) {
        // A guard gets its number, which is part of the key, when it is first watched.
        let guard_number = held.number.get_or_init(|| {
            self.last_guard_number += 1;
            self.last_guard_number
        });
        let key = WatchKey { guard: *guard_number, event };

        // Join the running watch, and forget the callers that no longer wait for it.
        if let Some(watch) = self.watches.get_mut(&key) {
            watch.slots.retain(|slot| cx.is_awaited(*slot));
            watch.slots.push(slot);
            return;
        }

        if self.watches.len() >= NOTICES_MAX {
            let subject = format!("watch lock \"{}\"", held.name.readable());
            let what = format!("{NOTICES_MAX} lock watches");
            cx.complete(slot, Err(Error::TooManyCalls { subject, what }));
            return;
        }

        self.watches.insert(key, Watch { held: Arc::clone(held), slots: vec![slot] });
        self.poll(key, cx);
    }

    /// Polls the shard's leader, unless the grant is already lost. The poll has a timeout, because
    /// the connection may be dead.
    fn poll(&mut self, key: WatchKey, cx: &mut Context<'_>) {
        let Some(Watch { held, .. }) = self.watches.get(&key) else { return };
        if let Some(error) = held.lost(cx.now) {
            self.end(key, &Err(error), cx);
            return;
        }

        let limit = held.until().since(cx.now).min(2 * NOTICE_WAIT);
        cx.submit(token_of(key), held.request(key.event, NOTICE_WAIT), limit);
    }

    /// Delays a watch's next poll, at most until the lease ends.
    fn delay(&mut self, now: Moment, key: WatchKey, delay: Duration) {
        let Some(Watch { held, .. }) = self.watches.get(&key) else { return };
        self.retries.insert(((now + delay).min(held.until()), key));
    }

    /// Ends a watch, and passes the outcome to all of its callers.
    fn end(&mut self, key: WatchKey, outcome: &Outcome, cx: &mut Context<'_>) {
        let watch = self.watches.remove(&key);
        for slot in watch.into_iter().flat_map(|watch| watch.slots) {
            cx.complete(slot, outcome.clone());
        }
    }
}

impl Task for Notices {
    fn on_outcome(&mut self, token: u64, op: &Op, outcome: CoreOutcome<'_>, cx: &mut Context<'_>) {
        let key = key_of(token);
        // Ignore the outcome if the watch has already ended, because the grant expired by the
        // client's clock.
        let Some(watch) = self.watches.get_mut(&key) else { return };

        match outcome {
            // The notice reports waiters, which is the event `Waiters`. Pass it to the callers.
            CoreOutcome::Done { reply: Reply::Notice(notice), .. } if notice.waiters > 0 => {
                let answer = Answer::without_grant(OwnedReply::Notice(notice));
                self.end(key, &Ok(answer), cx);
            }
            // The poll ended without an event, or timed out. If the lease has expired, `poll`
            // reports the loss instead of polling again.
            CoreOutcome::Done { .. } | CoreOutcome::Failed(Failure::Deadline { .. }) => {
                let is_wanted = watch.is_wanted(key.event, cx);
                if is_wanted {
                    self.poll(key, cx);
                } else {
                    self.watches.remove(&key);
                }
            }
            // Any refusal ends a `Waiters` watch. A `Loss` watch ends only if the lock is lost,
            // because its callers take the error as the report of that loss.
            CoreOutcome::Refused { code, by, said } => {
                let error = Error::refused(op, code, &by, &said);
                let is_lost = watch.held.note_loss(&error);
                if !is_lost && key.event == LockEvent::Loss {
                    // This refusal does not mean that the lock is lost, so poll again later. Use a
                    // long delay if the cluster is too old to support watches. Even then the watch
                    // is useful, because it detects the expiry of the session or the lease by the
                    // client's clock.
                    let is_cluster_too_old = matches!(code, Code::LevelTooLow | Code::UnknownKind);
                    let delay = if is_cluster_too_old { NOTICE_WAIT } else { NOTICE_REST };
                    self.delay(cx.now, key, delay);
                    return;
                }
                self.end(key, &Err(error), cx);
            }
            // The client is at its limit of open calls. That is no loss either, so poll later.
            CoreOutcome::Failed(Failure::TooManyCalls { .. }) if key.event == LockEvent::Loss => {
                self.delay(cx.now, key, NOTICE_REST);
            }
            CoreOutcome::Failed(failure) => self.end(key, &Err(Error::failed(op, failure)), cx),
        }
    }

    fn on_session_ended(&mut self, cx: &mut Context<'_>) {
        let lost = |watch: &Watch| watch.held.lost(cx.now);
        let lost = self.watches.iter().filter_map(|(key, watch)| Some((*key, lost(watch)?)));
        for (key, error) in lost.collect::<Vec<_>>() {
            self.end(key, &Err(error), cx);
        }
    }

    fn on_shutdown(&mut self, cx: &mut Context<'_>) {
        for (_, key) in std::mem::take(&mut self.retries) {
            let subject = String::from("watch a lock");
            self.end(key, &Err(Error::Closed { subject }), cx);
        }
    }

    fn tick(&mut self, cx: &mut Context<'_>) {
        while self.wake_at() <= cx.now
            && let Some((_, key)) = self.retries.pop_first()
        {
            let Some(watch) = self.watches.get_mut(&key) else { continue };
            let is_wanted = watch.is_wanted(key.event, cx);
            if is_wanted {
                self.poll(key, cx);
            } else {
                self.watches.remove(&key);
            }
        }
    }

    fn wake_at(&self) -> Moment {
        self.retries.first().map_or(Moment::MAX, |(at, _)| *at)
    }
}
