//! Notices to a holder that watches its lock: that others are waiting, or that it has lost the
//! lock.
//!
//! A notice depends on the applied state and not on a clock, so only an entry can change it. The
//! holder tracks the expiry of its lease and session with its own clock.

use super::show::{count, since_ms};
use super::{Locks, owner_of};
use crate::ids::SessionId;
use crate::machine::sessions::{SessionRegistry, WaitRequest, Waiter};
use crate::machine::{Outcome, ReadAt, View};
use alloc::vec::Vec;
use wire::Code;
use wire::message::{LockMode, LockNotice, LockWatch};

impl Locks {
    /// Answers a lock holder's `LockWatch` request. Returns a notice, or [`View::Quiet`] if there
    /// is nothing to report.
    pub(in crate::machine) fn watch(
        &self,
        registry: &SessionRegistry,
        watch: &LockWatch<'_>,
        at: ReadAt,
    ) -> View<'static> {
        let &LockWatch { session, fence, waiters_min, name, .. } = watch;
        let Some(session) = registry.find_session(SessionId(session)) else {
            return View::Refused(Code::SessionUnknown);
        };

        // The watcher has lost the lock if its session has no grant with this fence. The read is
        // then refused, with the reason if the grant was revoked.
        let lock = self.locks.find(name);
        let grant = self.claimed_grant_by_fence(registry, name, session, fence);
        let Some((lock, grant)) = lock.zip(grant) else {
            return match registry.refuse_missing_grant(session, fence, Code::NotHolder) {
                Outcome::Refused { code, detail: Some(detail) } => View::RefusedFor(code, detail),
                _ => View::Refused(Code::NotHolder),
            };
        };
        assert!(self.grants[grant].lock == lock, "it is a grant of this lock");

        let Some((next, waiters)) = self.other_waiters(registry, grant) else { return View::Quiet };
        if waiters < waiters_min {
            return View::Quiet;
        }

        let since_ms = since_ms(next.wait.since, at.clock);
        let mut body = Vec::new();
        LockNotice { waiters, since_ms, mode: wanted_by(next) }.encode(&mut body);
        View::Answer { kind: LockNotice::KIND, body }
    }

    /// Returns the first waiter for the lock of `grant`, and the number of waiters. The holder's
    /// own pending upgrade does not count. Returns `None` if nobody else waits.
    fn other_waiters<'a>(
        &self,
        registry: &'a SessionRegistry,
        grant: u32,
    ) -> Option<(&'a Waiter, u32)> {
        let grant = &self.grants[grant];
        let waitlist = &self.locks[grant.lock].waitlist;

        // An upgrade is always first in the waitlist.
        let holder_waits_to_upgrade = self.waits_to_upgrade(registry, grant.lock, grant.owner());
        let skipped = usize::from(holder_waits_to_upgrade);
        assert!(waitlist.len() >= skipped, "the upgrade is in the waitlist");

        let first = registry.waitlist_slots(waitlist).nth(skipped)?;
        Some((registry.waiter(first), count(waitlist.len() - skipped)))
    }

    /// Returns the fencing token of the shared grant that is waiting to upgrade to exclusive mode,
    /// if there is one.
    pub(in crate::machine) fn upgrading_fence(
        &self,
        registry: &SessionRegistry,
        name: &[u8],
    ) -> Option<u64> {
        let lock = self.locks.find(name)?;
        let owner = owner_of(registry.first_in(&self.locks[lock].waitlist)?);
        let grant =
            self.grant_of(lock, owner).filter(|_| self.waits_to_upgrade(registry, lock, owner))?;
        Some(self.grants[grant].fence())
    }
}

/// The mode that a waiter has requested.
fn wanted_by(waiter: &Waiter) -> LockMode {
    match waiter.wait.request {
        WaitRequest::Lock { claim, .. } => claim.mode,
        WaitRequest::Upgrade { .. } | WaitRequest::Pop { .. } | WaitRequest::Receive(_) => {
            LockMode::Exclusive
        }
    }
}
