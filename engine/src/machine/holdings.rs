//! Says which locks a session holds, and which queues it consumes.

use super::Machine;
use super::sessions::{Owned, Resource};
use crate::ids::SessionId;
use alloc::vec::Vec;
use wire::queues::Holding;

impl Machine {
    /// Lists a session's locks, its temporary subscriptions, and the queues in which it waits or has a message. It examines
    /// at most `most` things of each kind.
    pub fn holdings_of(&self, session: SessionId, most: usize) -> Vec<Holding<'_>> {
        let Some(slot) = self.registry.find_session(session) else { return Vec::new() };
        let owned = self.registry.owned_after(slot, 0, most).into_iter();
        let waits =
            self.registry.waits_of(slot).into_iter().take(most).map(|it| (0, Owned::Waiter(it)));

        let queue = |name| Holding { is_lock: false, name };
        let held = owned.chain(waits).filter_map(|(number, thing)| match thing {
            Owned::Grant(grant) => {
                Some(Holding { is_lock: true, name: self.locks.name_of_grant(grant) })
            }
            Owned::Message => Some(queue(self.queues.name_of_message(number))),
            Owned::Waiter(waiter) => match self.registry.waiter(waiter).resource {
                Resource::Queue(slot) => Some(queue(self.queues.name_of(slot))),
                Resource::Lock(_) => None,
            },
        });

        let mut all: Vec<_> =
            held.chain(self.queues.temporary_of(session).take(most).map(queue)).collect();
        all.retain(|it| !self.registry.is_foreign_row(it.name));
        all.sort_unstable_by_key(|it| (it.is_lock, it.name));
        all.dedup();
        all
    }
}
