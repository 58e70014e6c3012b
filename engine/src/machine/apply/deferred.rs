//! Deferred work: jobs that are spread over several entries, so that each entry does bounded work.
//!
//! An ending session gives back all that it owns, a freed lock may admit thousands, and many timers may be due at once. An entry
//! spends at most [`STEPS_PER_ENTRY_MAX`](crate::limits::STEPS_PER_ENTRY_MAX) steps on that, and a tick more. The remainder is
//! recorded in the ledger (`sessions/unfinished.rs`) for later entries. While any is left, [`Machine::next_deadline`] asks for a tick.
//!
//! Clients never observe a half-done job:
//!
//! - A session ends, for everyone, with one entry: its calls are refused and its waits are over. A lock that it still holds goes to
//!   the next client that asks (`locks/expiry.rs`).
//! - Waiters are served in order, and newcomers queue behind them.
//!
//! # Invariants
//!
//! - A timer takes a few steps and defers the rest, so it does not delay the timers behind it.
//! - Each entry continues the few jobs with the lowest numbers, and gives them equal shares.

use crate::limits::{STEPS_PER_TIMER_MAX, UNFINISHED_AT_ONCE};
use crate::machine::sessions::{Timer, Unfinished};
use crate::machine::{Machine, Turn};

impl Machine {
    /// Fires what is due and goes on with what is unfinished, each with half of so many steps, or all that the other
    /// leaves.
    #[inline]
    pub(in crate::machine) fn go_on(&mut self, steps: u32, turn: &mut Turn<'_>) {
        if self.ledger.is_overdue(turn.now) || self.ledger.has_unfinished() {
            self.fire_and_finish(steps, turn);
        }
    }

    fn fire_and_finish(&mut self, steps: u32, turn: &mut Turn<'_>) {
        turn.steps = steps / 2;
        self.fire_due(turn);
        turn.steps += steps - steps / 2;
        self.go_on_unfinished(turn);
        self.fire_due(turn);
    }

    /// Fires the first timer that is due. False: none is.
    pub(in crate::machine) fn fire_next(&mut self, turn: &mut Turn<'_>) -> bool {
        let Some((number, timer)) = self.ledger.take_due(turn.now) else { return false };
        turn.step();
        match timer {
            Timer::SessionEnd(session) => self.expire_session(session, turn),
            Timer::SessionForget(session) => self.ledger.forget_session(session),
            Timer::Records(batch) => self.ledger.drop_records(batch, turn),
            Timer::Wait(waiter) => self.wait_ended(waiter, turn),
            Timer::LockLease(grant) => self.locks.lease_ended(&mut self.ledger, grant, turn),
            Timer::LockOpens(lock) => self.locks.opens(&mut self.ledger, lock, turn),
            Timer::Message | Timer::MessageExpiry => {
                self.queues.on_message_due(&mut self.ledger, number, turn);
            }
            Timer::Queue(timer, slot) => self.queues.on_due(&mut self.ledger, timer, slot, turn),
            Timer::LineExpiry(line) => self.cache.line_due(&mut self.ledger, line),
            Timer::OwnerLapse(owner) => self.cache.owner_due(&mut self.ledger, owner),
        }
        true
    }

    fn fire_due(&mut self, turn: &mut Turn<'_>) {
        let mut fires = true;
        while turn.steps > 0 && fires {
            self.within(STEPS_PER_TIMER_MAX, turn, |machine, turn| fires = machine.fire_next(turn));
        }
    }

    /// Does something with so many steps at most, of those that are left. What it takes beyond them counts too.
    fn within(
        &mut self,
        share: u32,
        turn: &mut Turn<'_>,
        what: impl FnOnce(&mut Machine, &mut Turn<'_>),
    ) {
        let (had, taken) = (turn.steps, turn.taken);
        turn.steps = had.min(share);
        what(self, turn);
        turn.steps = had.saturating_sub(turn.taken - taken);
    }

    /// Goes on with what is unfinished, as far as the steps go.
    pub(in crate::machine) fn go_on_unfinished(&mut self, turn: &mut Turn<'_>) {
        while turn.steps > 0 && self.ledger.has_unfinished() {
            let first = self.ledger.first_unfinished(UNFINISHED_AT_ONCE);
            let share = turn.steps.div_ceil(first.len() as u32);
            for (number, thing) in first {
                // Another one may have finished it.
                if !self.ledger.is_unfinished(number, thing) {
                    continue;
                }
                self.within(share, turn, |machine, turn| match thing {
                    Unfinished::Session(session) => machine.give_back(session, turn),
                    Unfinished::Next(resource) => machine.advance_one(resource, turn),
                });
            }
        }
    }
}
