//! Lazy expiry: each operation on a lock first ends the lock's overdue grants and waits. The
//! operation therefore sees the true state even when timers are late.

use super::Locks;
use crate::machine::ApplyContext;
use crate::machine::collections::table::Probe;
use crate::machine::sessions::{Owner, SessionRegistry};
use crate::time::Elapsed;
use wire::locks::history::EndReason;
use wire::message::LockMode;

/// The maximum number of a semaphore's grants that lazy expiry checks, starting with the oldest.
const CHECKED_GRANTS_MAX: usize = 64;

impl Locks {
    /// Finds a lock, ends its overdue grants and waits, and runs its deferred work. Stops when the
    /// current log entry's step budget runs out.
    pub(super) fn find_and_expire(
        &mut self,
        registry: &mut SessionRegistry,
        probe: &Probe,
        name: &[u8],
        context: &mut ApplyContext<'_>,
    ) -> LockLookup {
        let Some(lock) = self.locks.find_at(probe, name) else { return LockLookup::Free };

        let is_nothing_due = !registry.has_overdue_timer(context.now) && !registry.has_unfinished();
        // Below feature level `BOUNDED_WORK`, `apply/compat.rs` has already expired everything that
        // was due.
        if is_nothing_due || !registry.rules().bounded_work {
            return LockLookup::Held(lock);
        }
        self.expire_due(registry, lock, name, context)
    }

    /// Does a lock's overdue work, until none is left or the step budget runs out. Each round
    /// reopens the lock if its minimum hold time is over, ends one expired grant, and advances the
    /// waitlist.
    fn expire_due(
        &mut self,
        registry: &mut SessionRegistry,
        lock: u32,
        name: &[u8],
        context: &mut ApplyContext<'_>,
    ) -> LockLookup {
        loop {
            let is_hold_over = self.opens_at(lock).is_some_and(|until| until <= context.now);
            let expired = self.first_expired_grant(registry, lock);
            let is_waitlist_due = self.is_waitlist_due(registry, lock, context.now);
            let has_overdue_work = is_hold_over || expired.is_some() || is_waitlist_due;
            if !has_overdue_work {
                return LockLookup::Held(lock);
            }
            if context.steps == 0 {
                return LockLookup::Unfinished(lock);
            }

            if is_hold_over {
                context.step();
                self.open(registry, lock);
            }
            if let Some(grant) = expired {
                context.step();
                // A grant expires with its lease or with its session.
                let is_lease_over = self.grants[grant].deadline <= context.now;
                let end = if is_lease_over { EndReason::Lapsed } else { EndReason::Orphaned };
                self.drop_grant(registry, grant, end);
            }

            // `serve_waiters` ends or serves the first waits, and removes the lock's row if it is
            // no longer used.
            self.serve_waiters(registry, lock, context);
            let is_row_removed = self.locks.find(name) != Some(lock);
            if is_row_removed {
                return LockLookup::Free;
            }
        }
    }

    /// True if a lock's first wait is over, or an earlier entry has deferred serving a waiter.
    #[inline]
    fn is_waitlist_due(&self, registry: &SessionRegistry, lock: u32, now: Elapsed) -> bool {
        let waitlist = &self.locks[lock].waitlist;
        registry.first_is_over(waitlist, now) || waitlist.has_unserved_waiter()
    }

    /// Returns a lock's oldest grant, if it has expired. Later grants do not matter while that one
    /// is live, because it alone keeps the lock held. For a semaphore, returns the first expired
    /// grant among the oldest `CHECKED_GRANTS_MAX`.
    fn first_expired_grant(&self, registry: &SessionRegistry, lock: u32) -> Option<u32> {
        let row = &self.locks[lock];
        let is_semaphore = row.mode == LockMode::Counted && registry.rules().lock_fixes;
        let checked = if is_semaphore { CHECKED_GRANTS_MAX } else { 1 };
        let mut first = row.grants.iter(&self.grants).take(checked);
        first.find(|grant| self.is_grant_expired(registry, *grant))
    }

    pub(super) fn is_grant_expired(&self, registry: &SessionRegistry, grant: u32) -> bool {
        let now = registry.clock();
        let grant = &self.grants[grant];
        grant.deadline <= now || registry.is_session_over(grant.session(), now)
    }

    /// Ends the owner's own grant of a lock if the grant's lease has expired.
    pub(super) fn end_owner_lease_if_expired(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        owner: Owner,
        context: &mut ApplyContext<'_>,
    ) {
        if !registry.rules().bounded_work || !registry.has_overdue_timer(context.now) {
            return;
        }

        let grant = self.locks.find(name).and_then(|lock| self.grant_of(lock, owner));
        if let Some(grant) = grant.filter(|grant| self.grants[*grant].deadline <= context.now) {
            context.step();
            self.lease_ended(registry, grant, context);
        }
    }
}

/// The result of looking up a lock and ending its overdue grants and waits.
#[derive(Clone, Copy)]
pub(super) enum LockLookup {
    /// The lock has no row, and so no holder.
    Free,
    /// The lock is stored in this slot, and no overdue grant or wait has to end before the
    /// operation proceeds.
    Held(u32),
    /// The step budget ran out before all of the lock's overdue grants and waits were ended.
    Unfinished(u32),
}

impl LockLookup {
    pub(super) fn lock(self) -> Option<u32> {
        match self {
            LockLookup::Free => None,
            LockLookup::Held(lock) | LockLookup::Unfinished(lock) => Some(lock),
        }
    }
}
