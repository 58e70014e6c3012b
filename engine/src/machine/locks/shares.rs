//! The usage of the lock tables, in total and per tenant.

use super::Locks;
use crate::machine::sessions::SessionRegistry;
use crate::machine::tenancy::{Holder, SharedTable, Tally};
use crate::share::Fill;
use wire::auth::Verb;

impl Locks {
    pub(in crate::machine) fn fill(&self) -> Fill {
        Fill::of(self.locks.len(), self.locks_max)
    }

    pub(in crate::machine) fn grants_fill(&self, registry: &SessionRegistry) -> Fill {
        Fill::of(self.grants.len() + registry.lock_waiters() as usize, self.claims_max)
    }

    /// The estimated memory of the locks and their grants, in bytes.
    pub(in crate::machine) fn footprint(&self) -> u64 {
        let texts = self.locks.estimate(|lock| {
            let extras = lock.extras.as_deref().map_or(0, |it| size_of_val(it) + it.value.len());
            lock.name.len() + lock.note_bytes as usize + extras
        });

        texts
            + self.locks.len() as u64 * SharedTable::Locks.row_bytes()
            + self.grants.len() as u64 * SharedTable::Grants.row_bytes()
    }

    /// True if the lock has no row, so that acquiring it would add one.
    pub(in crate::machine) fn lacks(&self, name: &[u8]) -> bool {
        self.locks.find(name).is_none()
    }

    /// Continues an incremental count of a tenant's locks. A held lock counts for the principal of
    /// its oldest grant. A lock without holders counts for every tenant that has the right to use
    /// it.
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
