//! What the holder of a lock is told without doing anything: that others wait for it, or that it holds it no more.
//!
//! It follows from the state as the last entry left it, and from no clock: so it changes only with an entry. What ends by
//! itself (a lease, a session) its holder knows by a clock of its own.

use super::show::{count, since_ms};
use super::{Locks, owner_of};
use crate::ids::SessionId;
use crate::machine::sessions::{Ask, Ledger, Waiter};
use crate::machine::{Outcome, ReadAsk, ReadAt, View};
use crate::mutant::{self, Mutant};
use alloc::vec::Vec;
use wire::Code;
use wire::message::{LockMode, LockNotice, LockWatch};

impl Locks {
    /// What a holder is to be told now, if there is something.
    pub(in crate::machine) fn watch(
        &self,
        ledger: &Ledger,
        ask: ReadAsk<'_>,
        at: ReadAt,
    ) -> View<'static> {
        let Ok(LockWatch { session, fence, waiters_min, name, .. }) = LockWatch::decode(ask.body)
        else {
            return View::Refused(Code::BadMessage);
        };
        let Some(session) = ledger.find_session(SessionId(session)) else {
            return View::Refused(Code::SessionUnknown);
        };
        let lock = self.locks.find(name);
        let held = lock.and_then(|lock| {
            let any = || self.locks[lock].grants.first().filter(|_| takes_any_holder());
            self.numbered_grant(ledger, name, session, fence).or_else(any)
        });
        let (Some(lock), Some(grant)) = (lock, held) else {
            return match ledger.refused_under(session, fence, Code::NotHolder) {
                Outcome::Refused { code, detail: Some(detail) } => View::RefusedFor(code, detail),
                _ => View::Refused(Code::NotHolder),
            };
        };
        assert!(self.grants[grant].lock == lock, "it is a grant of this lock");
        // Who waits to have alone what it shares stands first, and is not told of itself.
        let upgrades = self.upgrades(ledger, lock, self.grants[grant].owner());
        let own = usize::from(upgrades && leaves_itself_out());
        let waitlist = &self.locks[lock].waitlist;
        assert!(waitlist.len() >= own, "who waits stands in the line");
        let waiters = count(waitlist.len() - own);
        match ledger.line(waitlist).nth(own) {
            Some(next) if waiters >= waiters_min => {
                let next = ledger.waiter(next);
                let notice = LockNotice {
                    waiters,
                    since_ms: since_ms(next.wait.since, at.clock),
                    mode: wanted_by(next),
                };
                let mut body = Vec::new();
                notice.encode(&mut body);
                View::Answer { kind: LockNotice::KIND, body }
            }
            _ => View::Quiet,
        }
    }

    /// The fence of the shared grant that waits to hold a lock exclusively, if there is one.
    pub(in crate::machine) fn upgrading_fence(&self, ledger: &Ledger, name: &[u8]) -> Option<u64> {
        let lock = self.locks.find(name)?;
        let owner = owner_of(ledger.first_in(&self.locks[lock].waitlist)?);
        let grant = self.grant_of(lock, owner).filter(|_| self.upgrades(ledger, lock, owner))?;
        Some(self.grants[grant].fence())
    }
}

/// How somebody who waits wants to hold the lock.
fn wanted_by(waiter: &Waiter) -> LockMode {
    match waiter.wait.ask {
        Ask::Lock { claim, .. } => claim.mode,
        Ask::Upgrade { .. } | Ask::Pop { .. } | Ask::Receive(_) => LockMode::Exclusive,
    }
}

// ---- The rules, each of which a bug may be planted in ----

/// Only who has the fence holds the lock so.
fn takes_any_holder() -> bool {
    mutant::on(Mutant::LossUntold)
}

/// Nobody is told that it waits itself.
fn leaves_itself_out() -> bool {
    !mutant::on(Mutant::OwnWaitTold)
}
