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
        let locks = owned.filter_map(|(_, thing)| match thing {
            Owned::Grant(grant) => Some(self.locks.name_of_grant(grant)),
            Owned::Waiter(_) | Owned::Message => None,
        });

        let waiters = self.registry.waits_of(slot).into_iter().take(most);
        let awaited = waiters.filter_map(|waiter| match self.registry.waiter(waiter).resource {
            Resource::Queue(queue) => Some(self.queues.name_of(queue)),
            Resource::Lock(_) => None,
        });
        let messages = self.registry.messages_of(slot).take(most);
        let delivering = messages.map(|id| self.queues.name_of_message(id));
        let queues = awaited.chain(delivering).chain(self.queues.temporary_of(session).take(most));

        let mut all: Vec<_> = locks.map(|name| Holding { is_lock: true, name }).collect();
        all.extend(queues.map(|name| Holding { is_lock: false, name }));
        all.retain(|it| !self.registry.is_foreign_row(it.name));
        all.sort_unstable_by_key(|it| (it.is_lock, it.name));
        all.dedup();
        all
    }
}
