//! Notifications for guards: that other requests are waiting for the lock, or that it is lost.
//!
//! A guard has at most one long poll of each kind at its shard's leader. All local waiters share
//! that poll, however often they restart. The polls run as a background [`Task`]. The expiry of the
//! session or the lease is detected by the client's clock, even if no node answers.

use crate::core::{Failure, Outcome as Came, Reply};
use crate::limits::{NOTICE_REST, NOTICE_WAIT, NOTICES_MAX};
use crate::runtime::call::session::Tenure;
use crate::runtime::call::{Answer, Given, Op, Outcome, Slot};
use crate::runtime::clock::{Moment, millis};
use crate::runtime::error::Error;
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

/// What a guard holds, and what is known of that.
#[derive(Debug)]
pub(super) struct Held {
    pub name: Vec<u8>,
    pub fence: u64,
    pub tenure: Arc<Tenure>,
    /// When the lease runs out.
    until: AtomicU64,
    /// What a node said when it was lost.
    told: OnceLock<Error>,
    /// Whether the guard is there.
    guarded: AtomicBool,
    /// What it is known by once somebody waits for news of it.
    number: OnceLock<u64>,
}

impl Held {
    pub fn new(name: Vec<u8>, fence: u64, tenure: Arc<Tenure>, until: Moment) -> Arc<Held> {
        let (told, guarded, number) = (OnceLock::new(), AtomicBool::new(true), OnceLock::new());
        let until = AtomicU64::new(until.0);
        Arc::new(Held { name, fence, tenure, until, told, guarded, number })
    }

    /// When the lease runs out.
    pub fn until(&self) -> Moment {
        Moment(self.until.load(Ordering::Acquire))
    }

    /// The lease is known to last until then at least.
    pub fn extend(&self, until: Moment) {
        self.until.fetch_max(until.0, Ordering::AcqRel);
    }

    /// Why it is lost, if it is.
    pub fn lost(&self, now: Moment) -> Option<Error> {
        if let Some(error) = self.told.get() {
            return Some(error.clone());
        }
        let run_out = (now >= self.until()).then(|| String::from("the lease ran out"));
        let why = self.tenure.lost(now).or(run_out)?;
        let subject = format!("lock \"{}\"", self.name.readable());
        Some(Error::SessionLost { subject, why })
    }

    /// Records a node's refusal if it means that the grant is lost, and returns whether it does.
    pub fn note_loss(&self, error: &Error) -> bool {
        let is_loss =
            matches!(error.code(), Some(Code::Taken | Code::NotHolder | Code::SessionUnknown));
        if is_loss {
            self.told.get_or_init(|| error.clone());
        }
        is_loss
    }

    /// Returns the request that waits for `news` of this grant, and is refused if the grant is lost.
    pub fn request(&self, news: News, wait: Duration) -> Op {
        Op::new(LockWatch {
            session: self.tenure.life.id,
            fence: self.fence,
            waiters_min: news.waiters_min(),
            wait_ms: millis(wait),
            name: &self.name,
        })
    }

    /// Waits for `news` of this grant. The wait does not keep the client alive.
    pub fn watch<T>(
        self: &Arc<Held>,
        handle: &Handle,
        news: News,
        finish: impl FnOnce(Outcome) -> Result<T, Error> + Send + 'static,
    ) -> Pending<T> {
        let slot = Arc::<Slot>::default();
        handle.shared().with(|inner, now| {
            inner.with_task(now, |it: &mut Notices, cx| {
                it.begin((self, news), Arc::clone(&slot), cx);
            });
        });
        Pending::of_news(Arc::clone(handle.shared()), slot, finish)
    }

    /// The guard is gone: what nobody waits for is not asked again.
    pub fn leave(&self) {
        self.guarded.store(false, Ordering::Relaxed);
    }
}

/// What is to be told.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum News {
    /// That the lock is lost.
    Loss,
    /// That others wait for it.
    Waiters,
}

impl News {
    /// How many have to wait for that to be told.
    fn waiters_min(self) -> u32 {
        match self {
            News::Loss => u32::MAX,
            News::Waiters => 1,
        }
    }
}

/// A guard's number, and the event that it watches for.
type WatchKey = (u64, News);

/// Packs a key into the token of a call.
fn token_of((guard, news): WatchKey) -> u64 {
    guard * 2 + u64::from(news == News::Waiters)
}

fn key_of(token: u64) -> WatchKey {
    (token / 2, if token % 2 == 1 { News::Waiters } else { News::Loss })
}

struct Watch {
    held: Arc<Held>,
    /// Who waits for it.
    slots: Vec<Arc<Slot>>,
}

impl Watch {
    /// Whether it is to go on when there was nothing to tell.
    fn is_wanted(&mut self, news: News) -> bool {
        self.slots.retain(|slot| slot.is_awaited());
        let guarded = news == News::Loss && self.held.guarded.load(Ordering::Relaxed);
        guarded || !self.slots.is_empty()
    }
}

/// All that guards of a client are to be told.
#[derive(Default)]
struct Notices {
    watches: BTreeMap<WatchKey, Watch>,
    /// Those that no node takes for now, and when they are asked again.
    rests: BTreeSet<(Moment, WatchKey)>,
    /// How many guards have a number.
    guards: u64,
}

impl Notices {
    /// Somebody waits for news of what a guard holds.
    fn begin(&mut self, (held, news): (&Arc<Held>, News), slot: Arc<Slot>, cx: &mut Context<'_>) {
        let number = held.number.get_or_init(|| {
            self.guards += 1;
            self.guards
        });
        let key = (*number, news);
        if let Some(watch) = self.watches.get_mut(&key) {
            watch.slots.retain(|slot| slot.is_awaited());
            return watch.slots.push(slot);
        }
        if self.watches.len() >= NOTICES_MAX {
            let subject = format!("watch lock \"{}\"", held.name.readable());
            let what = format!("{NOTICES_MAX} lock watches");
            return cx.complete(slot, Err(Error::TooManyCalls { subject, what }));
        }
        self.watches.insert(key, Watch { held: Arc::clone(held), slots: vec![slot] });
        self.ask(key, cx);
    }

    /// Asks the shard's leader, unless it is lost already. One from which nothing comes for long is not waited for: the
    /// connection to it may be dead.
    fn ask(&mut self, key: WatchKey, cx: &mut Context<'_>) {
        let Some(Watch { held, .. }) = self.watches.get(&key) else { return };
        if let Some(error) = held.lost(cx.now) {
            return self.end(key, &Err(error), cx);
        }
        let limit = held.until().since(cx.now).min(2 * NOTICE_WAIT);
        cx.submit(token_of(key), held.request(key.1, NOTICE_WAIT), limit);
    }

    /// No node is asked for a while, at most until the lease ends.
    fn rest(&mut self, now: Moment, key: WatchKey, rest: Duration) {
        let Some(Watch { held, .. }) = self.watches.get(&key) else { return };
        self.rests.insert(((now + rest).min(held.until()), key));
    }

    /// Tells all who wait for it.
    fn end(&mut self, key: WatchKey, outcome: &Outcome, cx: &mut Context<'_>) {
        let watch = self.watches.remove(&key);
        for slot in watch.into_iter().flat_map(|watch| watch.slots) {
            cx.complete(slot, outcome.clone());
        }
    }
}

impl Task for Notices {
    fn on_outcome(&mut self, token: u64, op: &Op, came: Came<'_>, cx: &mut Context<'_>) {
        let key = key_of(token);
        // None: it was lost meanwhile, by the client's own clock.
        let Some(watch) = self.watches.get_mut(&key) else { return };
        match came {
            Came::Done { reply: Reply::Notice(notice), .. } if notice.waiters > 0 => {
                let given = Given::Notice(notice);
                let answer = Answer::of_news(cx.now, given);
                self.end(key, &Ok(answer), cx);
            }
            // Nothing came up, or the lease ran out.
            Came::Done { .. } | Came::Failed(Failure::Deadline { .. }) => {
                if watch.is_wanted(key.1) {
                    self.ask(key, cx);
                } else {
                    self.watches.remove(&key);
                }
            }
            Came::Refused { code, by, said } => {
                let error = Error::refused(op, code, &by, &said);
                if !watch.held.note_loss(&error) && key.1 == News::Loss {
                    // An older cluster can't tell. What the client's clock says holds all the same.
                    let older = matches!(code, Code::LevelTooLow | Code::UnknownKind);
                    let rest = if older { NOTICE_WAIT } else { NOTICE_REST };
                    return self.rest(cx.now, key, rest);
                }
                self.end(key, &Err(error), cx);
            }
            // Too many calls are under way just now.
            Came::Failed(Failure::TooManyCalls { .. }) if key.1 == News::Loss => {
                self.rest(cx.now, key, NOTICE_REST);
            }
            Came::Failed(failure) => self.end(key, &Err(Error::failed(op, failure)), cx),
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
        for (_, key) in std::mem::take(&mut self.rests) {
            let subject = String::from("watch a lock");
            self.end(key, &Err(Error::Closed { subject }), cx);
        }
    }

    fn tick(&mut self, cx: &mut Context<'_>) {
        while self.wake_at() <= cx.now
            && let Some((_, key)) = self.rests.pop_first()
        {
            if self.watches.get_mut(&key).is_some_and(|watch| watch.is_wanted(key.1)) {
                self.ask(key, cx);
            } else {
                self.watches.remove(&key);
            }
        }
    }

    fn wake_at(&self) -> Moment {
        self.rests.first().map_or(Moment::MAX, |(at, _)| *at)
    }
}
