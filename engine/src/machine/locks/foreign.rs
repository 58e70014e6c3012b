//! Dropping the locks that a split has given to another shard.

use super::Locks;
use crate::machine::context::{Found, Turn};
use crate::machine::sessions::Ledger;
use wire::past::Ended;

impl Locks {
    /// The number of slots: each lock's is below it.
    pub(in crate::machine) fn slots(&self) -> u32 {
        self.locks.slots()
    }

    /// The lock in a slot.
    pub(in crate::machine) fn lock_at(&self, slot: u32) -> Option<Found<'_>> {
        let lock = self.locks.get(slot)?;
        Some(Found { parts: lock.grants.len() as u64, ..Found::named(&lock.name) })
    }

    /// The slot of a lock.
    pub(in crate::machine) fn find(&self, name: &[u8]) -> Option<u32> {
        self.locks.find(name)
    }

    /// The slot of the first call that waits for a lock.
    pub(in crate::machine) fn first_waiter(&self, ledger: &Ledger, lock: u32) -> Option<u32> {
        ledger.line(&self.locks[lock].waitlist).next()
    }

    /// Drops a lock's grants as far as the steps go, and then its value, its minimum hold and its row.
    pub(in crate::machine) fn drop_lock(
        &mut self,
        ledger: &mut Ledger,
        name: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let Some(lock) = self.locks.find(name) else { return };
        while let Some(grant) = self.locks[lock].grants.first() {
            if turn.steps == 0 {
                return;
            }
            turn.step();
            self.take_grant(ledger, grant, Ended::Released);
        }
        if self.is_closed(lock) {
            self.unclose(ledger, lock);
        }
        self.keep_lock(ledger, lock);
        self.locks.row_mut(lock).remains = None;
        self.advance(ledger, lock, &mut turn.without_steps());
    }
}
