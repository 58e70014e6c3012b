//! Compatibility with feature levels below `Level::BOUNDED_WORK`. At those levels, an operation on
//! a lock first ends all of the lock's overdue grants, however many there are. The loop that does
//! so is in `apply/compat.rs`, because a grant's session may have to be ended too, which involves
//! the other services.

use super::Locks;
use crate::machine::ApplyContext;
use crate::machine::sessions::SessionRegistry;
use alloc::vec::Vec;

impl Locks {
    /// Returns the fencing tokens of the named lock's expired grants. A grant expires with its
    /// lease or its session.
    #[cold]
    pub(in crate::machine) fn due(&self, registry: &SessionRegistry, name: &[u8]) -> Vec<u64> {
        let Some(lock) = self.locks.find(name) else { return Vec::new() };
        let due = self.locks[lock].grants.iter(&self.grants);
        let due = due.filter(|grant| self.is_grant_expired(registry, *grant));
        due.map(|grant| self.grants[grant].fence()).collect()
    }

    /// Ends a grant whose lease has expired. If its session has expired instead, returns that
    /// session for the caller to end.
    #[cold]
    pub(in crate::machine) fn end_due(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        fence: u64,
        context: &mut ApplyContext<'_>,
    ) -> Option<u32> {
        let grants = self.locks[self.locks.find(name)?].grants;
        let grant = grants.iter(&self.grants).find(|grant| self.grants[*grant].fence() == fence)?;
        if self.grants[grant].deadline > context.now {
            return Some(self.grants[grant].session());
        }
        self.lease_ended(registry, grant, context);
        None
    }

    /// Grants the named lock to its next eligible waiters. Does nothing if the lock does not exist.
    #[cold]
    pub(in crate::machine) fn advance_named(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        if let Some(lock) = self.locks.find(name) {
            self.serve_waiters(registry, lock, context);
        }
    }
}
