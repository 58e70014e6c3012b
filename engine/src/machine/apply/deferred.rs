//! Deferred work: jobs that are spread over several log entries, so that each entry does bounded
//! work.
//!
//! Some events cause a lot of work. An ending session releases all its locks and messages, a freed
//! lock may be granted to thousands of waiters, and many timers may be due at once. An entry spends
//! at most [`STEPS_PER_ENTRY_MAX`](crate::limits::STEPS_PER_ENTRY_MAX) steps on such work, or
//! `STEPS_PER_TICK_MAX` if it is a `TICK` entry. Unfinished jobs are recorded in the registry
//! (`sessions/unfinished.rs`) for later entries. While a job is unfinished,
//! [`Machine::next_deadline`] makes the leader propose a tick.
//!
//! Clients never observe a half-done job:
//!
//! - As clients see it, a session ends in one entry: its calls are refused and its waits are over.
//!   An operation on a lock first releases the overdue grants of ended sessions
//!   (`locks/expiry.rs`).
//! - Waiters are served in order, and new requests queue behind them.
//!
//! # Invariants
//!
//! - A timer takes at most `STEPS_PER_TIMER_MAX` steps and defers its remaining work, so it does
//!   not delay later timers.
//! - An entry continues the `UNFINISHED_AT_ONCE` jobs that come first in the registry's list, and
//!   divides its steps equally among them. The list has the same order on every replica.

use crate::limits::{STEPS_PER_TIMER_MAX, UNFINISHED_AT_ONCE};
use crate::machine::sessions::{DeferredJob, Timer};
use crate::machine::{ApplyContext, Machine};

impl Machine {
    /// Fires due timers and continues deferred work. Each of the two activities gets half of the
    /// `steps` budget, plus any steps that the other leaves unused.
    #[inline]
    pub(in crate::machine) fn run_due_work(&mut self, steps: u32, context: &mut ApplyContext<'_>) {
        if self.registry.has_overdue_timer(context.now) || self.registry.has_unfinished() {
            self.fire_and_continue(steps, context);
        }
    }

    fn fire_and_continue(&mut self, steps: u32, context: &mut ApplyContext<'_>) {
        context.steps = steps / 2;
        self.fire_due(context);

        context.steps += steps - steps / 2;
        self.continue_deferred(context);
        self.fire_due(context);
    }

    /// Fires the earliest due timer. Returns false if none is due.
    pub(in crate::machine) fn fire_next(&mut self, context: &mut ApplyContext<'_>) -> bool {
        let Some((number, timer)) = self.registry.take_due(context.now) else { return false };
        context.step();

        match timer {
            Timer::SessionEnd(session) => self.expire_session(session, context),
            Timer::SessionForget(session) => self.registry.forget_session(session),
            Timer::Records(batch) => self.registry.drop_records(batch, context),
            Timer::Wait(waiter) => self.wait_ended(waiter, context),
            Timer::LockLease(grant) => self.locks.lease_ended(&mut self.registry, grant, context),
            Timer::LockOpens(lock) => self.locks.on_hold_expired(&mut self.registry, lock, context),
            Timer::Message | Timer::MessageExpiry => {
                self.queues.on_message_due(&mut self.registry, number, context);
            }
            Timer::Queue(timer, slot) => {
                self.queues.on_due(&mut self.registry, timer, slot, context)
            }
            Timer::EntryExpiry(entry) => self.cache.expire_entry(&mut self.registry, entry),
            Timer::OwnerLapse(owner) => self.cache.expire_owner(&mut self.registry, owner),
        }
        true
    }

    fn fire_due(&mut self, context: &mut ApplyContext<'_>) {
        let mut may_be_due = true;
        while context.steps > 0 && may_be_due {
            self.with_step_limit(STEPS_PER_TIMER_MAX, context, |machine, context| {
                may_be_due = machine.fire_next(context)
            });
        }
    }

    /// Runs `work` with a budget of at most `share` steps. Then subtracts the steps that `work`
    /// took from the log entry's budget, even if they exceeded `share`.
    fn with_step_limit(
        &mut self,
        share: u32,
        context: &mut ApplyContext<'_>,
        work: impl FnOnce(&mut Machine, &mut ApplyContext<'_>),
    ) {
        let had = context.steps;
        let taken_before = context.steps_taken;

        context.steps = had.min(share);
        work(self, context);
        context.steps = had.saturating_sub(context.steps_taken - taken_before);
    }

    /// Continues deferred jobs until the current entry's step budget is used up.
    pub(in crate::machine) fn continue_deferred(&mut self, context: &mut ApplyContext<'_>) {
        while context.steps > 0 && self.registry.has_unfinished() {
            let first = self.registry.first_unfinished(UNFINISHED_AT_ONCE);
            let share = context.steps.div_ceil(first.len() as u32);

            for (number, job) in first {
                // An earlier job in this round may have finished this one.
                if !self.registry.is_unfinished(number, job) {
                    continue;
                }
                self.with_step_limit(share, context, |machine, context| match job {
                    DeferredJob::Session(session) => machine.release_owned(session, context),
                    DeferredJob::Next(resource) => machine.serve_waiters_of(resource, context),
                });
            }
        }
    }
}
