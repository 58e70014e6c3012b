//! The periodic check of long-held locks, by which a guard learns of a revocation without a watch.
//!
//! A heartbeat confirms that a session is alive, but not that it still holds its locks. So a
//! background [`Task`] asks each guard's shard whether the grant still exists. It does so in
//! rounds, [`ROUNDS_PER_TTL`] times per session TTL. A new guard is left out of the first round
//! after its creation, so a lock that is held briefly costs no request.

use super::watch::{Held, LockEvent};
use crate::core::Outcome;
use crate::runtime::call::Op;
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::io::task::{Context, Task};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

const ROUNDS_PER_TTL: u32 = 3;
/// The maximum number of lock revocation checks in flight.
const CHECKS_MAX: usize = 64;

/// The guards created since the last round of revocation checks. Adding a guard does not take the
/// client's mutex.
#[derive(Clone, Default)]
struct NewGuards(Arc<Mutex<Vec<Weak<Held>>>>);

#[derive(Default)]
struct Checks {
    new: NewGuards,
    /// The guards to check in the next round.
    waiting: Vec<Weak<Held>>,
    /// The lock guards that still need a revocation check in the current round.
    due: VecDeque<Weak<Held>>,
    /// The lock guards whose revocation check is in flight, keyed by the token of the checking
    /// call.
    in_flight: BTreeMap<u64, Weak<Held>>,
    last_token: u64,
    interval: Duration,
    round_at: Option<Moment>,
}

/// Registers a new guard for the periodic revocation checks. The client's first guard starts the
/// background task.
pub(super) fn register(handle: &Handle, held: &Arc<Held>) {
    // A gateway does not check the locks that it acquires for its callers.
    if handle.is_proxied() {
        return;
    }

    // Add the guard to the list of new guards. The first guard creates that list, and must pass it
    // to the task.
    let created_list = handle.with_extension(|extension: &mut Option<NewGuards>| {
        let is_first = extension.is_none();
        let new_guards = extension.get_or_insert_default();
        new_guards.push(held);
        is_first.then(|| new_guards.clone())
    });
    let Some(new_guards) = created_list else { return };

    let interval = handle.shared().config.session_ttl / ROUNDS_PER_TTL;
    handle.shared().with(|inner, now| {
        inner.with_task(now, |checks: &mut Checks, _| {
            checks.new = new_guards;
            checks.interval = interval;
            checks.round_at = Some(now + interval);
        });
    });
}

impl NewGuards {
    fn lock(&self) -> MutexGuard<'_, Vec<Weak<Held>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn push(&self, held: &Arc<Held>) {
        let mut all = self.lock();
        if all.len() == all.capacity() {
            all.retain(|it| it.strong_count() > 0);
            let live = all.len();
            all.reserve(live);
        }
        all.push(Arc::downgrade(held));
    }
}

impl Checks {
    fn ask(&mut self, cx: &mut Context<'_>) {
        while self.in_flight.len() < CHECKS_MAX
            && let Some(next) = self.due.pop_front()
        {
            if let Some(held) = next.upgrade().filter(|it| it.lost(cx.now).is_none()) {
                self.last_token += 1;
                let op = held.request(LockEvent::Loss, Duration::ZERO).without_level_retries();
                cx.submit(self.last_token, op, self.interval);
                self.in_flight.insert(self.last_token, next);
            }
        }
    }
}

impl Task for Checks {
    fn on_outcome(&mut self, token: u64, op: &Op, outcome: Outcome<'_>, cx: &mut Context<'_>) {
        let asked = self.in_flight.remove(&token).expect("each call has one outcome");
        if let Some(held) = asked.upgrade()
            && let Outcome::Refused { code, by, said } = outcome
        {
            held.note_loss(&Error::refused(op, code, &by, &said));
        }

        self.waiting.push(asked);
        self.ask(cx);
    }

    /// Does nothing: the session's locks are lost, and the next round of checks drops their guards.
    fn on_session_ended(&mut self, _: &mut Context<'_>) {}

    fn on_shutdown(&mut self, _: &mut Context<'_>) {
        self.round_at = None;
        self.due.clear();
    }

    fn tick(&mut self, cx: &mut Context<'_>) {
        if self.wake_at() <= cx.now {
            self.round_at = Some(cx.now + self.interval);
            self.due.extend(self.waiting.drain(..));
            self.waiting.append(&mut self.new.lock());
            self.ask(cx);
        }
    }

    fn wake_at(&self) -> Moment {
        self.round_at.unwrap_or(Moment::MAX)
    }
}
