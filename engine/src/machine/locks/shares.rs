//! The usage of the lock tables, in total and per tenant.

use super::Locks;
use crate::machine::sessions::SessionRegistry;
use crate::machine::tenancy::{Holder, Tally};
use crate::share::Fill;
use wire::auth::Verb;

impl Locks {
    pub(in crate::machine) fn fill(&self) -> Fill {
        Fill::of(self.locks.len(), self.locks_max)
    }

    pub(in crate::machine) fn grants_fill(&self, registry: &SessionRegistry) -> Fill {
        Fill::of(self.grants.len() + registry.lock_waiters() as usize, self.claims_max)
    }

    /// Whether an acquire of this name would add a row.
    pub(in crate::machine) fn lacks(&self, name: &[u8]) -> bool {
        self.locks.find(name).is_none()
    }

    /// Continues to count a tenant's locks. A held lock belongs to its oldest holder.
    pub(in crate::machine) fn count_of(
        &self,
        registry: &SessionRegistry,
        holder: Holder<'_>,
        tally: Tally,
    ) -> Tally {
        tally.step(self.locks.slots(), |slot| {
            let lock = self.locks.get(slot)?;
            let is_own = match lock.grants.first() {
                Some(grant) => registry.principal(self.grants[grant].session()) == holder.principal,
                None => holder.rights.allows(Verb::LockUse, &lock.name),
            };
            Some(is_own.into())
        })
    }
}
