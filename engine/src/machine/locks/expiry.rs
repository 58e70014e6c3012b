//! Lazy expiry: an operation on a lock first ends its overdue grants and waits, so it sees the true state even when timers are late.

use super::Locks;
use super::rules::lapsed;
use crate::level::Level;
use crate::machine::Turn;
use crate::machine::collections::table::Probe;
use crate::machine::sessions::{Ledger, Owner};
use wire::message::LockMode;
use wire::past::Ended;

/// At how many grants of a semaphore it is looked whether they are over.
const LOOKS_MAX: usize = 64;

impl Locks {
    /// Finds a lock. If something of it is due or unfinished, it happens here, as far as the steps go.
    pub(super) fn settled_lock(
        &mut self,
        ledger: &mut Ledger,
        probe: &Probe,
        name: &[u8],
        turn: &mut Turn<'_>,
    ) -> Settled {
        let Some(lock) = self.locks.find_at(probe, name) else { return Settled::Free };
        let nothing = !ledger.is_overdue(turn.now) && !ledger.has_unfinished();
        // Below that level all that was due of it happened already.
        if nothing || ledger.level() < Level::BOUNDED {
            return Settled::Held(lock);
        }
        self.settle(ledger, lock, name, turn)
    }

    /// Takes from the lock the grants that are over, first to last up to one that is not: with that one it is held,
    /// whatever comes behind, unless it is a semaphore. Who is next is served.
    fn settle(
        &mut self,
        ledger: &mut Ledger,
        lock: u32,
        name: &[u8],
        turn: &mut Turn<'_>,
    ) -> Settled {
        loop {
            let row = &self.locks[lock];
            let first = self.first_over(ledger, lock);
            let gone = ledger.first_is_over(&row.waitlist, turn.now);
            let opens = self.opens_at(lock).is_some_and(|until| until <= turn.now);
            if first.is_none() && !gone && row.waitlist.unserved() == 0 && !opens {
                return Settled::Held(lock);
            }
            if turn.steps == 0 {
                return Settled::Unfinished(lock);
            }
            if opens {
                turn.step();
                self.open(ledger, lock);
            }
            if let Some(grant) = first {
                turn.step();
                let lapses = self.grants[grant].deadline <= turn.now;
                let end = if lapses { lapsed() } else { Ended::Orphaned };
                self.drop_grant(ledger, grant, end);
            }
            self.advance(ledger, lock, turn);
            if self.locks.find(name) != Some(lock) {
                return Settled::Free;
            }
        }
    }

    /// The first grant of a lock, if it is over; of a semaphore one of the first few.
    fn first_over(&self, ledger: &Ledger, lock: u32) -> Option<u32> {
        let row = &self.locks[lock];
        let few = row.mode == LockMode::Counted && ledger.level() >= Level::MENDED;
        let looks = if few { LOOKS_MAX } else { 1 };
        let mut first = row.grants.iter(&self.grants).take(looks);
        first.find(|grant| self.is_grant_over(ledger, *grant))
    }

    pub(super) fn is_grant_over(&self, ledger: &Ledger, grant: u32) -> bool {
        let now = ledger.clock();
        let grant = &self.grants[grant];
        grant.deadline <= now || ledger.is_session_over(grant.session(), now)
    }

    /// Ends the owner's own grant of a lock if its lease is due.
    pub(super) fn end_own_lease(
        &mut self,
        ledger: &mut Ledger,
        name: &[u8],
        owner: Owner,
        turn: &mut Turn<'_>,
    ) {
        if ledger.level() < Level::BOUNDED || !ledger.is_overdue(turn.now) {
            return;
        }
        let grant = self.locks.find(name).and_then(|lock| self.grant_of(lock, owner));
        if let Some(grant) = grant.filter(|grant| self.grants[*grant].deadline <= turn.now) {
            turn.step();
            self.lease_ended(ledger, grant, turn);
        }
    }
}

/// A lock as an acquire finds it.
#[derive(Clone, Copy)]
pub(super) enum Settled {
    /// Nobody holds it: it has no record.
    Free,
    /// It has one, and nothing of it is due.
    Held(u32),
    /// There is more to settle than one entry does.
    Unfinished(u32),
}

impl Settled {
    pub(super) fn lock(self) -> Option<u32> {
        match self {
            Settled::Free => None,
            Settled::Held(lock) | Settled::Unfinished(lock) => Some(lock),
        }
    }
}
