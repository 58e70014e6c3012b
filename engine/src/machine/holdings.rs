//! Says which locks a session holds, and which queues it consumes.

use super::Machine;
use super::sessions::{Owned, Resource};
use crate::ids::SessionId;
use alloc::vec::Vec;
use wire::queues::Holding;

impl Machine {
    /// Lists a session's locks, its temporary subscriptions, and the queues in which it waits or
    /// has a message. It examines at most `most` things of each kind.
    pub fn holdings_of(&self, session: SessionId, most: usize) -> Vec<Holding<'_>> {
        let Some(slot) = self.registry.find_session(session) else { return Vec::new() };

        // Ordinary waiting calls are in the session's window. Other waits are among the things that
        // it owns, like its grants.
        let mut locks = Vec::new();
        let mut waiters = self.registry.waits_of(slot);
        waiters.truncate(most);
        for (_, thing) in self.registry.owned_after(slot, 0, most) {
            match thing {
                Owned::Grant(grant) => locks.push(self.locks.name_of_grant(grant)),
                Owned::Waiter(waiter) => waiters.push(waiter),
                Owned::Message => {}
            }
        }

        // A wait for a lock is no holding.
        let awaited =
            waiters.into_iter().filter_map(|waiter| match self.registry.waiter(waiter).resource {
                Resource::Queue(queue) => Some(self.queues.name_of(queue)),
                Resource::Lock(_) => None,
            });
        let messages = self.registry.messages_of(slot).take(most);
        let delivering = messages.map(|id| self.queues.name_of_message(id));
        let queues = awaited.chain(delivering).chain(self.queues.temporary_of(session).take(most));

        let mut all: Vec<_> =
            locks.into_iter().map(|name| Holding { is_lock: true, name }).collect();
        all.extend(queues.map(|name| Holding { is_lock: false, name }));

        // Omit the names that a split has moved to another shard, and list each other name once.
        all.retain(|it| !self.registry.is_foreign_row(it.name));
        all.sort_unstable_by_key(|it| (it.is_lock, it.name));
        all.dedup();
        all
    }
}
