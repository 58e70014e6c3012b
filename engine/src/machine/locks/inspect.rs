//! What only the simulator and the tests look at: the locks' invariants, and their rows in one order.

use super::codec::put_whole;
use super::permits::Permits;
use super::{FEW_GRANTS, Locks, owner_of};
use crate::machine::codec::{put_sorted, row};
use crate::machine::sessions::{Ask, Census, Ledger, Owned, Resource};
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::message::LockMode;

impl Locks {
    /// Looks at every lock and every grant.
    ///
    /// # Panics
    /// When an invariant does not hold.
    pub(in crate::machine) fn verify(&self, ledger: &Ledger, census: &mut Census) {
        let mut grants = 0;
        for (slot, lock) in self.locks.iter() {
            let next = self.admitted(ledger, slot);
            ledger.verify_waitlist(&lock.waitlist, Resource::Lock(slot), next, census);
            let remains = lock.remains.as_deref();
            let free = next == 0 && lock.grants.is_empty();
            assert!(!free || lock.remains(), "a free lock has no record");
            let alone = lock.mode == LockMode::Exclusive;
            assert!(!alone || lock.grants.len() < 2, "exclusive stands alone");
            if let Some(remains) = remains {
                let closed = remains.closed.is_some();
                census.timers += usize::from(closed);
                let permits = lock.permits() != Permits::default();
                assert!(lock.remains() || permits, "few locks have this");
                assert!(!closed || lock.grants.is_empty(), "a closed lock is not held");
            }
            let (mut last, mut taken, mut note_bytes) = (0, 0, 0);
            for grant_slot in lock.grants.iter(&self.grants) {
                let grant = &self.grants[grant_slot];
                grants += 1;
                census.timers += usize::from(grant.deadline != Elapsed::MAX);
                census.tracked += usize::from(grant.owner().transaction.is_tracked());
                assert!(grant.fence() > last, "grants are in the order of their fences");
                assert!(grant.lock == slot);
                assert!(grant.is_claimed() || grant.deadline != Elapsed::MAX, "it can lapse");
                let owned = ledger.owned(grant.session(), grant.fence());
                assert_eq!(owned, Some(Owned::Grant(grant_slot)), "a session knows its grants");
                assert_eq!(self.grant_of(slot, grant.owner()), Some(grant_slot));
                last = grant.fence();
                taken += grant.weight;
                note_bytes += grant.note().len();
                let counted = lock.mode == LockMode::Counted;
                assert_eq!(counted, grant.weight > 0, "permits are of a semaphore");
            }
            assert_eq!(lock.permits().taken, taken, "what its grants have is taken");
            assert_eq!(lock.note_bytes as usize, note_bytes, "the notes are counted");
            for waiter in ledger.waiters_in(&lock.waitlist) {
                assert_eq!(*waiter.wait.name, *lock.name, "it says the lock's name");
                let holds = self.grant_of(slot, owner_of(waiter)).is_some();
                let upgrades = matches!(waiter.wait.ask, Ask::Upgrade { .. });
                assert_eq!(holds, upgrades, "a holder waits only to be alone");
            }
        }
        assert_eq!(grants, self.grants.len(), "every grant is in its lock's list");
        census.grants += grants;
        assert!(self.suspects.is_empty(), "an entry looks at all its suspects");
        let crowds = self.locks.iter().map(|(_, lock)| lock.grants.len());
        let crowded: usize = crowds.filter(|grants| *grants > FEW_GRANTS).sum();
        assert_eq!(self.crowded.len(), crowded, "a crowded lock's grants, and no others");
    }

    /// Appends every lock, sorted by its bytes.
    pub(in crate::machine) fn put_sorted(&self, ledger: &Ledger, out: &mut Vec<u8>) {
        let write =
            |(_, lock)| row(|out| put_whole(out, lock, &self.grants, (ledger, ledger.level())));
        put_sorted(out, self.locks.iter().map(write));
    }
}
