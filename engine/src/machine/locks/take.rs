//! Revocation: an operator takes a lock away from its holder by force.
//!
//! - A call revokes one grant: the oldest, or another of the `LOCK_PARTIES_SHOWN_MAX` oldest, which
//!   `LockShow` lists. So an entry's work is bounded, however many owners share the lock.
//! - The grant ends as if its lease had expired, and waiters are served. Its session learns of the
//!   revocation when it next uses the fence (`sessions/revoked.rs`).
//! - From [`Level::MINIMUM_HOLDS`](crate::level::Level::MINIMUM_HOLDS) on, revocation also ends the
//!   minimum hold time, and reopens a lock that is *closed*: it has no holder, but its last grant's
//!   minimum hold time is still running. Below that level, the lock stays closed until that time
//!   ends.

use super::Locks;
use super::expiry::LockLookup;
use crate::limits::LOCK_PARTIES_SHOWN_MAX;
use crate::machine::context::{SessionCall, Verdict};
use crate::machine::sessions::SessionRegistry;
use crate::machine::{ApplyContext, Outcome};
use wire::Code;
use wire::locks::history::EndReason;
use wire::message::LockTake;

impl Locks {
    /// Revokes a grant, or reopens a closed lock. Returns the fence of the grant concerned.
    pub(super) fn take(
        &mut self,
        registry: &mut SessionRegistry,
        call: SessionCall,
        take: &LockTake<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        let &LockTake { fence: requested_fence, name, reason, .. } = take;
        let probe = self.locks.probe(name);
        let lock = match self.find_and_expire(registry, &probe, name, context) {
            LockLookup::Unfinished(_) => return Verdict::NotYet,
            LockLookup::Held(lock) => lock,
            LockLookup::Free => return Verdict::Now(Outcome::refused(Code::NotHolder)),
        };

        // If no grant matches, the request may still reopen a closed lock.
        let Some(slot) = self.grant_to_revoke(registry, lock, requested_fence) else {
            return Verdict::Now(self.reopen(registry, lock, call.session, take, context));
        };

        // Record the revocation under the grant's fence, because the requested one may be 0, which
        // selects the oldest grant.
        let fence = self.grants[slot].fence();
        let session = self.grants[slot].session();
        registry.note_revoked(session, fence, reason);
        registry.record_revocation_history(name, fence, Some(session), call.session, reason);

        // The revocation counts towards the entry's work budget.
        context.step();

        // Dropping a grant within its minimum hold time closes the lock to new grants for the rest
        // of that time, so forget the time first. At older feature levels, the lock does close.
        if level_allows_ending_hold(registry) {
            self.save_lock_for_snapshot(registry, lock);
            self.grants[slot].forget_hold();
        }
        self.drop_grant(registry, slot, EndReason::Taken);
        self.serve_waiters(registry, lock, context);
        Verdict::Now(Outcome::Done { token: fence })
    }

    /// Reopens a lock that is closed because its last grant's minimum hold time has not ended. `by`
    /// is the caller's session.
    fn reopen(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        by: u32,
        take: &LockTake<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Outcome {
        let closed = self.closed_by(lock).filter(|fence| take.fence == 0 || take.fence == *fence);
        let Some(fence) = closed.filter(|_| level_allows_ending_hold(registry)) else {
            return Outcome::refused(Code::NotHolder);
        };
        assert!(self.locks[lock].grants.is_empty(), "a closed lock is not held");

        registry.record_revocation_history(take.name, fence, None, by, take.reason);
        context.step();
        self.force_open(registry, lock);
        self.serve_waiters(registry, lock, context);
        Outcome::Done { token: fence }
    }

    /// Finds the live grant with this fencing token, among the grants that `LockShow` lists. Token
    /// 0 selects the oldest grant.
    fn grant_to_revoke(&self, registry: &SessionRegistry, lock: u32, fence: u64) -> Option<u32> {
        let shown = self.locks[lock].grants.iter(&self.grants).take(LOCK_PARTIES_SHOWN_MAX);
        let mut shown = shown.filter(|grant| !self.is_grant_expired(registry, *grant));
        shown.find(|grant| fence == 0 || self.grants[*grant].fence() == fence)
    }
}

/// True if, at the shard's feature level, revoking a grant also ends its minimum hold time.
fn level_allows_ending_hold(registry: &SessionRegistry) -> bool {
    registry.rules().minimum_holds
}
