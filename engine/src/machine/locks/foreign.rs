//! Dropping the locks that a split has given to another shard.

use super::Locks;
use crate::machine::context::{ApplyContext, Found};
use crate::machine::sessions::SessionRegistry;
use wire::locks::history::EndReason;

impl Locks {
    /// Returns a number that is greater than every slot index in the lock table.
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

    /// Returns the slot of the first waiter in the wait queue of `lock`.
    pub(in crate::machine) fn first_waiter(
        &self,
        registry: &SessionRegistry,
        lock: u32,
    ) -> Option<u32> {
        registry.waitlist_slots(&self.locks[lock].waitlist).next()
    }

    /// Drops as many of a lock's grants as the step budget allows. Once none are left, drops its
    /// value, its minimum hold time and its row.
    pub(in crate::machine) fn drop_lock(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        let Some(lock) = self.locks.find(name) else { return };

        while let Some(grant) = self.locks[lock].grants.first() {
            if context.steps == 0 {
                return;
            }
            context.step();
            self.remove_grant(registry, grant, EndReason::Released);
        }

        // A lock is closed while the minimum hold time of an ended grant is still running. Opening
        // it disarms that time's timer, which must not outlive the row.
        if self.is_closed(lock) {
            self.force_open(registry, lock);
        }
        self.save_lock_for_snapshot(registry, lock);
        self.locks.row_mut(lock).extras = None;

        // Without grants and retained state, `serve_waiters` removes the row.
        self.serve_waiters(registry, lock, &mut context.without_steps());
    }
}
