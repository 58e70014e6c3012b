//! Hand-over: an exclusive holder releases a lock to a chosen waiter, ahead of the other waiters.
//!
//! - The recipient is named by its session's public owner number, as `LockShow` reports it. It must
//!   be among the waiters that `LockShow` lists, which are the first `LOCK_PARTIES_SHOWN_MAX`. So a
//!   long waitlist is never searched.
//! - If the recipient no longer waits, the request is refused and the holder keeps the lock.
//! - A hand-over cancels the grant's minimum hold time, as a downgrade does.

use super::rules::refusal_unless_exclusive;
use super::{Grant, Locks, owner_of};
use crate::limits::LOCK_PARTIES_SHOWN_MAX;
use crate::machine::context::SessionCall;
use crate::machine::sessions::{Claim, Owner, SessionRegistry, WaitRequest};
use crate::machine::{ApplyContext, Outcome};
use wire::locks::history::EndReason;
use wire::message::LockHandOver;
use wire::{Code, detail};

/// The wait to which a lock is handed over.
struct Recipient {
    waiter: u32,
    owner: Owner,
    claim: Claim,
}

impl Locks {
    /// Ends the caller's exclusive grant, and grants the lock to the waiter that the caller names.
    pub(super) fn hand_over(
        &mut self,
        registry: &mut SessionRegistry,
        call: SessionCall,
        hand_over: &LockHandOver<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        let &LockHandOver { fence, to, name, .. } = hand_over;
        let slot = match self.grant_with_fence(registry, call.session, name, fence, context) {
            Ok(slot) => slot,
            Err(code) => return registry.refuse_missing_grant(call.session, fence, code),
        };

        // Make every check before the grant ends, so that a refused caller keeps the lock.
        let Grant { lock, count, .. } = self.grants[slot];
        if let Some(code) = refusal_unless_exclusive(self.locks[lock].mode) {
            return Outcome::refused(code);
        }
        let is_reentered = count > 1;
        if is_reentered {
            return Outcome::refused(Code::HeldAgain);
        }
        let recipient = self.find_recipient(registry, lock, to, context);
        let Some(Recipient { waiter, owner, claim }) = recipient else {
            return Outcome::refused(Code::NotWaiting);
        };

        // Ending the grant counts towards the log entry's work budget.
        context.step();

        // Unlike `drop_grant`, `remove_grant` does not close the lock for a minimum hold time.
        self.remove_grant(registry, slot, EndReason::HandedOver);
        assert!(self.locks[lock].grants.is_empty(), "it was held by nobody else");
        self.serve(registry, lock, waiter, owner, claim, context);

        // The other waiters may be able to share the lock with the recipient.
        self.serve_waiters(registry, lock, context);
        Outcome::Done { token: 0 }
    }

    /// Finds the first wait that belongs to the session with owner number `to` and can be granted
    /// once the lock is free.
    fn find_recipient(
        &self,
        registry: &SessionRegistry,
        lock: u32,
        to: u64,
        context: &ApplyContext<'_>,
    ) -> Option<Recipient> {
        let row = &self.locks[lock];
        for slot in registry.waitlist_slots(&row.waitlist).take(LOCK_PARTIES_SHOWN_MAX) {
            let waiter = registry.waiter(slot);
            let WaitRequest::Lock { claim, .. } = waiter.wait.request else { continue };

            let can_be_served = registry.expired_wait_error(slot, context.now).is_none()
                && row.could_ever_grant(&claim);
            let is_named = detail::owner(registry.session_id(waiter.wait.session).0) == to;
            if can_be_served && is_named {
                return Some(Recipient { waiter: slot, owner: owner_of(waiter), claim });
            }
        }
        None
    }
}
