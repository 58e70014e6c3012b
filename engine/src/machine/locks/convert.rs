//! Conversion: upgrading a shared grant to exclusive, or downgrading an exclusive grant to shared.
//!
//! - An upgrade waits at the front of the waitlist until the other holders have released the lock,
//!   because no other waiter could be served first. Two upgrades would each wait for the other's
//!   shared grant, so the second is refused at once.
//! - An upgraded grant gets a new fence (fencing token), because others have held the lock since
//!   the old fence was issued.
//! - A downgraded grant keeps its fence. The same entry serves the waiters that can now share the
//!   lock.
//! - A grant that was acquired re-entrantly several times is not converted, because the callers of
//!   the other acquires rely on its mode and fence. For the same reason, an owner cannot acquire
//!   the lock again while its upgrade waits.

use super::deadlocks::member_of;
use super::{Grant, Locks, owner_of};
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::{Owner, SessionRegistry, WaitRequest};
use crate::machine::{ApplyContext, Outcome};
use crate::time::millis;
use wire::locks::history::EndReason;
use wire::message::{LockConvert, LockMode};
use wire::{Code, Detail};

impl Locks {
    /// Converts the caller's grant to the requested mode. Only an upgrade may have to wait.
    pub(super) fn convert(
        &mut self,
        registry: &mut SessionRegistry,
        call: SessionCall,
        convert: &LockConvert<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        let &LockConvert { fence, mode, name, .. } = convert;
        let slot = match self.grant_with_fence(registry, call.session, name, fence, context) {
            Ok(slot) => slot,
            Err(code) => {
                return Verdict::Now(registry.refuse_missing_grant(call.session, fence, code));
            }
        };
        let owner = self.grants[slot].owner();
        let Grant { lock, count, .. } = self.grants[slot];

        // A semaphore's permits cannot be converted.
        if self.locks[lock].mode == LockMode::Counted {
            return Verdict::Now(Outcome::refused(Code::HeldCounted));
        }
        if self.locks[lock].mode == mode {
            return Verdict::Now(Outcome::Done { token: fence });
        }

        // The owner's other acquires of a re-entered grant rely on its present mode.
        let is_reentered = count > 1;
        if is_reentered {
            return Verdict::Now(Outcome::refused(Code::HeldAgain));
        }

        if mode == LockMode::Shared {
            self.downgrade(registry, lock, slot, context);
            return Verdict::Now(Outcome::Done { token: fence });
        }

        // The request is an upgrade. The only holder gets it at once.
        if self.has_single_grant(lock) {
            let outcome = self.upgrade(registry, lock, owner);
            if registry.rules().lock_fixes {
                // The lock is now exclusive, so cancel any deferred job that was going to admit a
                // shared waiter.
                self.update_unserved(registry, lock);
            }
            return Verdict::Now(outcome);
        }

        self.wait_to_upgrade(registry, call, slot, convert, context)
    }

    /// Makes an upgrade of the grant in `slot` wait until the lock's other holders have released
    /// it. Refuses the upgrade if the wait would be a deadlock, or if the caller allows no wait.
    fn wait_to_upgrade(
        &mut self,
        registry: &mut SessionRegistry,
        call: SessionCall,
        slot: u32,
        convert: &LockConvert<'_>,
        context: &ApplyContext<'_>,
    ) -> Verdict {
        let &LockConvert { wait_ms, name, .. } = convert;
        let grant = &self.grants[slot];
        let lock = grant.lock;
        let owner = grant.owner();

        // Refuse if another holder is already waiting to upgrade, because each would wait for the
        // other to release. Such a wait is first in the waitlist.
        let first = registry.first_in(&self.locks[lock].waitlist);
        let upgrader =
            first.filter(|first| matches!(first.wait.request, WaitRequest::Upgrade { .. }));
        if let Some(other) = upgrader.map(owner_of) {
            let members = [owner, other].map(|it| member_of(registry, it, name));
            registry.note_deadlock(&Detail::cycle(members.into()));
            self.deadlocks += 1;
            return Verdict::Now(self.refusal_with_holder(registry, lock, Code::Deadlock));
        }
        if wait_ms == 0 {
            return Verdict::Now(self.refusal_with_holder(registry, lock, Code::LockHeld));
        }

        let request = WaitRequest::Upgrade { transaction: owner.transaction };
        let note = self.grants[slot].note().to_vec();
        let deadline = context.now + millis(wait_ms);
        let waiter = self.start_wait(registry, lock, call, request, deadline, &note);
        if registry.rules().extended_locks {
            // The upgrade has gone ahead of all other waiters and cannot be served yet, so cancel
            // any deferred job that was going to serve the previous first waiter.
            self.update_unserved(registry, lock);
        }
        Verdict::Later(waiter)
    }

    /// Makes the exclusive grant in `slot` shared, and serves the waiters that can now share the
    /// lock.
    fn downgrade(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        slot: u32,
        context: &mut ApplyContext<'_>,
    ) {
        self.save_lock_for_snapshot(registry, lock);
        self.locks.row_mut(lock).mode = LockMode::Shared;
        if registry.rules().lock_fixes {
            // A downgrade cancels the minimum hold time. At feature levels below `LOCK_FIXES`
            // the hold time is kept, and applies again if the grant is later upgraded.
            self.grants[slot].forget_hold();
        }

        self.serve_waiters(registry, lock, context);
    }

    /// True if a lock has exactly one grant.
    fn has_single_grant(&self, lock: u32) -> bool {
        self.locks[lock].grants.len() == 1
    }

    /// True if an owner's upgrade can stop waiting: the owner is the only holder, or no longer
    /// holds the lock.
    pub(super) fn ends_upgrade(&self, lock: u32, owner: Owner) -> bool {
        self.has_single_grant(lock) || self.grant_of(lock, owner).is_none()
    }

    /// True if an owner is waiting to upgrade its grant of a lock.
    pub(super) fn waits_to_upgrade(
        &self,
        registry: &SessionRegistry,
        lock: u32,
        owner: Owner,
    ) -> bool {
        let first = registry.first_in(&self.locks[lock].waitlist);
        let first = first.filter(|first| matches!(first.wait.request, WaitRequest::Upgrade { .. }));
        first.is_some_and(|first| owner_of(first).is(owner))
    }

    /// Upgrades a lock's only grant to exclusive, with a new fencing token. Refuses if `owner` no
    /// longer holds the lock.
    pub(super) fn upgrade(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        owner: Owner,
    ) -> Outcome {
        let Some(slot) = self.grant_of(lock, owner) else {
            return Outcome::refused(Code::NotHolder);
        };
        assert!(self.has_single_grant(lock), "an exclusive grant is the only grant");

        // The grant's timer and its session's index are keyed by the fence, so the grant is linked
        // anew.
        let mut grant = self.remove_grant(registry, slot, EndReason::Upgraded);
        self.locks.row_mut(lock).mode = LockMode::Exclusive;
        grant.set_fence(registry.issue_number());

        let fence = grant.fence();
        let slot = self.grants.insert(grant);
        self.link_grant(registry, slot);
        Outcome::Done { token: fence }
    }
}
