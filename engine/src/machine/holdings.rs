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

        let (locks, waiters) = self.locks_and_waiters_of(slot, most);

        // Collect the queues in which the session waits, has a message, or has a subscription.
        let awaited = waiters.into_iter().filter_map(|waiter| self.awaited_queue(waiter));
        let messages = self.registry.messages_of(slot).take(most);
        let delivering = messages.map(|id| self.queues.name_of_message(id));
        let subscribed = self.queues.temporary_of(session).take(most);
        let queues = awaited.chain(delivering).chain(subscribed);

        let mut all: Vec<_> =
            locks.into_iter().map(|name| Holding { is_lock: true, name }).collect();
        all.extend(queues.map(|name| Holding { is_lock: false, name }));

        // Omit the names that a split has moved to another shard, and list each other name once.
        all.retain(|it| !self.registry.is_foreign_row(it.name));
        all.sort_unstable_by_key(|it| (it.is_lock, it.name));
        all.dedup();
        all
    }

    /// Returns the names of the locks that the session at `slot` holds, and the slots of its
    /// waiters. It examines at most `most` rows of each of the registry's two lists.
    fn locks_and_waiters_of(&self, slot: u32, most: usize) -> (Vec<&[u8]>, Vec<u32>) {
        // One list has the session's ordinary waiting calls.
        let mut waiters = self.registry.waits_of(slot);
        waiters.truncate(most);

        // The other has its grants and remaining waiters, by fence or ticket. Reading after number
        // 0 starts at the first.
        let mut locks = Vec::new();
        for (_, owned) in self.registry.owned_after(slot, 0, most) {
            match owned {
                Owned::Grant(grant) => locks.push(self.locks.name_of_grant(grant)),
                Owned::Waiter(waiter) => waiters.push(waiter),
                Owned::Message => {}
            }
        }
        (locks, waiters)
    }

    /// The name of the queue in which a waiter waits, or `None` if it waits for a lock.
    fn awaited_queue(&self, waiter: u32) -> Option<&[u8]> {
        match self.registry.waiter(waiter).resource {
            Resource::Queue(queue) => Some(self.queues.name_of(queue)),
            Resource::Lock(_) => None,
        }
    }
}
