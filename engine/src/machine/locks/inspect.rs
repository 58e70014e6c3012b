//! Helpers for tests and the simulator: they check the locks' invariants, and list the locks' rows
//! in sorted order.

use super::codec::put_lock_with_grants;
use super::permits::Permits;
use super::{FEW_GRANTS, Lock, Locks, owner_of};
use crate::machine::codec::{put_sorted, row};
use crate::machine::sessions::{Census, Owned, Resource, SessionRegistry, WaitRequest};
use crate::status::MachineStatus;
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::message::LockMode;

impl Locks {
    /// Checks the invariants of every lock and grant.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub(in crate::machine) fn verify(&self, registry: &SessionRegistry, census: &mut Census) {
        let mut grants = 0;
        for (slot, lock) in self.locks.iter() {
            self.verify_lock(registry, slot, lock, census);
            grants += self.verify_grants(registry, slot, lock, census);
            self.verify_waiters(registry, slot, lock);
        }

        assert_eq!(grants, self.grants.len(), "every grant is in its lock's list");
        census.grants += grants;
        assert!(self.suspects.is_empty(), "an entry checks all its suspects");

        let grant_counts = self.locks.iter().map(|(_, lock)| lock.grants.len());
        let indexed: usize = grant_counts.filter(|count| *count > FEW_GRANTS).sum();
        assert_eq!(self.grant_index.len(), indexed, "only locks with many grants are indexed");
    }

    /// Checks the waitlist of the lock in `slot`, and that the lock's row agrees with its grants.
    fn verify_lock(&self, registry: &SessionRegistry, slot: u32, lock: &Lock, census: &mut Census) {
        // The ticket of the first waiter if it can be served now, and otherwise 0.
        let servable_ticket = self.admitted(registry, slot);
        registry.verify_waitlist(&lock.waitlist, Resource::Lock(slot), servable_ticket, census);

        // A lock without a holder or a servable waiter keeps its row only for a stored value or a
        // minimum hold time.
        let is_free = servable_ticket == 0 && lock.grants.is_empty();
        assert!(!is_free || lock.has_retained_state(), "a free lock has no record");
        let is_exclusive = lock.mode == LockMode::Exclusive;
        assert!(!is_exclusive || lock.grants.len() < 2, "an exclusive grant is the only grant");

        if let Some(extras) = &lock.extras {
            let is_closed = extras.closed.is_some();
            census.timers += usize::from(is_closed);
            let has_permits = lock.permits() != Permits::default();
            assert!(lock.has_retained_state() || has_permits, "empty extras are freed");
            assert!(!is_closed || lock.grants.is_empty(), "a closed lock is not held");
        }
    }

    /// Checks what each waiter of the lock in `slot` asks for.
    fn verify_waiters(&self, registry: &SessionRegistry, slot: u32, lock: &Lock) {
        for waiter in registry.waiters_in(&lock.waitlist) {
            assert_eq!(*waiter.wait.name, *lock.name, "a waiter stores its lock's name");
            let is_holder = self.grant_of(slot, owner_of(waiter)).is_some();
            let is_upgrade = matches!(waiter.wait.request, WaitRequest::Upgrade { .. });
            assert_eq!(is_holder, is_upgrade, "a holder waits only to upgrade");
        }
    }

    /// Checks the grants of the lock in `slot`, and returns their number.
    fn verify_grants(
        &self,
        registry: &SessionRegistry,
        slot: u32,
        lock: &Lock,
        census: &mut Census,
    ) -> usize {
        let mut grants = 0;
        let mut last_fence = 0;
        let mut taken = 0;
        let mut note_bytes = 0;
        for grant_slot in lock.grants.iter(&self.grants) {
            let grant = &self.grants[grant_slot];
            census.timers += usize::from(grant.deadline != Elapsed::MAX);
            census.tracked += usize::from(grant.owner().transaction.is_tracked());

            assert!(grant.fence() > last_fence, "grants are in the order of their fences");
            assert!(grant.lock == slot);
            assert!(
                grant.is_claimed() || grant.deadline != Elapsed::MAX,
                "a provisional grant has a deadline"
            );

            let owned = registry.owned(grant.session(), grant.fence());
            assert_eq!(owned, Some(Owned::Grant(grant_slot)), "a session knows its grants");
            assert_eq!(self.grant_of(slot, grant.owner()), Some(grant_slot));
            let counted = lock.mode == LockMode::Counted;
            assert_eq!(counted, grant.weight > 0, "only counted grants have permits");

            grants += 1;
            last_fence = grant.fence();
            taken += grant.weight;
            note_bytes += grant.note().len();
        }

        assert_eq!(lock.permits().taken, taken, "taken permits match the grants");
        assert_eq!(lock.note_bytes as usize, note_bytes, "the notes are counted");
        grants
    }

    /// See [`Machine::holdings`](crate::machine::Machine::holdings).
    pub(in crate::machine) fn count_holdings(
        &self,
        registry: &SessionRegistry,
        is_counted: fn(&[u8]) -> bool,
        holdings: &mut MachineStatus,
    ) {
        for (_, lock) in self.locks.iter().filter(|(_, lock)| is_counted(&lock.name)) {
            holdings.locks += 1;
            holdings.lock_waiters += registry.waiters_in(&lock.waitlist).count() as u64;
        }
    }

    /// Appends the snapshot rows of all locks, in bytewise order.
    pub(in crate::machine) fn put_sorted(&self, registry: &SessionRegistry, out: &mut Vec<u8>) {
        let write = |(_, lock)| {
            row(|out| put_lock_with_grants(out, lock, &self.grants, registry, registry.level()))
        };
        put_sorted(out, self.locks.iter().map(write));
    }
}
