//! Conversion: a shared grant becomes exclusive, or an exclusive one shared.
//!
//! - Who shares a lock and wants it alone waits ahead of the line, until all others gave it back: whoever stands behind
//!   could not be served before. Two that wait so would wait for each other, so the second one is refused at once.
//! - The grant has another fence then: others held the lock since the first one was issued.
//! - Who is alone and lets others in keeps the fence. Those next in line are served with the same entry.
//! - A grant that stands for several acquires is not converted: whoever made the others counts on its mode, and on its
//!   fence. For the same reason nothing is granted again to whoever waits to have it alone.

use super::deadlocks::member_of;
use super::{Grant, Locks, owner_of};
use crate::level::Level;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::{Ask, Ledger, Owner};
use crate::machine::{Outcome, Turn};
use crate::mutant::{self, Mutant};
use wire::message::{LockConvert, LockMode};
use wire::past::Ended;
use wire::{Code, Detail};

impl Locks {
    pub(super) fn convert(
        &mut self,
        ledger: &mut Ledger,
        asked: SessionCall,
        convert: &LockConvert<'_>,
        turn: &mut Turn<'_>,
    ) -> Verdict {
        let &LockConvert { fence, wait_ms, mode, name, .. } = convert;
        let slot = match self.grant_under(ledger, asked.session, (name, fence), turn) {
            Ok(slot) => slot,
            Err(code) => {
                return Verdict::Now(ledger.refused_under(asked.session, fence, code));
            }
        };
        let (owner, &Grant { lock, count, .. }) = (self.grants[slot].owner(), &self.grants[slot]);
        if self.locks[lock].mode == LockMode::Counted {
            return Verdict::Now(Outcome::refused(Code::HeldCounted));
        }
        if self.locks[lock].mode == mode {
            return Verdict::Now(Outcome::Done { token: fence });
        }
        if count > 1 {
            return Verdict::Now(Outcome::refused(Code::HeldAgain));
        }
        if mode == LockMode::Shared {
            self.keep_lock(ledger, lock);
            self.locks.row_mut(lock).mode = LockMode::Shared;
            if ledger.level() >= Level::MENDED {
                // Below it came back with an upgrade.
                self.grants[slot].forget_hold();
            }
            if lets_others_in() {
                self.advance(ledger, lock, turn);
            }
            return Verdict::Now(Outcome::Done { token: fence });
        }
        if self.is_alone(lock) {
            let outcome = self.upgrade(ledger, lock, owner);
            if ledger.level() >= Level::MENDED {
                // Whoever was being let in waits now.
                self.note_next(ledger, lock);
            }
            return Verdict::Now(outcome);
        }
        let first = ledger.first_in(&self.locks[lock].waitlist);
        let upgrader = first.filter(|first| matches!(first.wait.ask, Ask::Upgrade { .. }));
        if let Some(other) = upgrader.filter(|_| refuses_second()).map(owner_of) {
            let members = [owner, other].map(|it| member_of(ledger, it, name));
            ledger.note_deadlock(&Detail::circle(members.into()));
            self.deadlocks += 1;
            return Verdict::Now(self.refusal(ledger, lock, Code::Deadlock));
        }
        if wait_ms == 0 {
            return Verdict::Now(self.refusal(ledger, lock, Code::LockHeld));
        }
        let ask = Ask::Upgrade { transaction: owner.transaction };
        let note = self.grants[slot].note().to_vec();
        let waiter = self.start_wait(ledger, lock, (asked, ask, wait_ms), &note, turn);
        if ledger.level() >= Level::LOCKS {
            // It stands ahead of who was next.
            self.note_next(ledger, lock);
        }
        Verdict::Later(waiter)
    }

    /// Whether a lock has one grant, and no other.
    fn is_alone(&self, lock: u32) -> bool {
        self.locks[lock].grants.len() == 1 || mutant::on(Mutant::UpgradeBesideOthers)
    }

    /// Whether the wait of an owner that wants a lock alone is over: it is alone, or it holds the lock no more.
    pub(super) fn ends_upgrade(&self, lock: u32, owner: Owner) -> bool {
        self.is_alone(lock) || self.grant_of(lock, owner).is_none()
    }

    /// Whether an owner waits to have a lock alone.
    pub(super) fn upgrades(&self, ledger: &Ledger, lock: u32, owner: Owner) -> bool {
        let first = ledger.first_in(&self.locks[lock].waitlist);
        let first = first.filter(|first| matches!(first.wait.ask, Ask::Upgrade { .. }));
        first.is_some_and(|first| owner_of(first).is(owner))
    }

    /// Has an owner hold alone what only it shares, under another fence. It may hold the lock no more.
    pub(super) fn upgrade(&mut self, ledger: &mut Ledger, lock: u32, owner: Owner) -> Outcome {
        let Some(slot) = self.grant_of(lock, owner) else {
            return Outcome::refused(Code::NotHolder);
        };
        assert!(self.is_alone(lock), "an exclusive grant stands alone");
        let mut grant = self.take_grant(ledger, slot, Ended::Upgraded);
        self.locks.row_mut(lock).mode = LockMode::Exclusive;
        if !keeps_fence() {
            grant.set_fence(ledger.issue());
        }
        let (fence, slot) = (grant.fence(), self.grants.insert(grant));
        self.link_grant(ledger, slot);
        Outcome::Done { token: fence }
    }
}

/// Others held the lock since the grant's fence was issued, so it gets another one.
fn keeps_fence() -> bool {
    mutant::on(Mutant::UpgradeKeepsFence)
}

/// Whoever may share a lock that was exclusive is served at once.
fn lets_others_in() -> bool {
    !mutant::on(Mutant::SharingWakesNobody)
}

/// Of two who share a lock only one waits to have it alone.
fn refuses_second() -> bool {
    !mutant::on(Mutant::UpgradesWait)
}
