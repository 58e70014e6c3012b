//! Dropping the queues that a split has given to another shard.

use super::{LabelKey, Queues};
use crate::machine::context::{ApplyContext, Found};
use crate::machine::sessions::SessionRegistry;
use crate::time::Elapsed;
use wire::limits::LABEL_BYTES_MAX;
use wire::queues::SubQueue;

impl Queues {
    /// The exclusive upper bound of the queue table's slots.
    pub(in crate::machine) fn slots(&self) -> u32 {
        self.queues.slots()
    }

    /// The exclusive upper bound of the message group table's slots.
    pub(in crate::machine) fn group_slots(&self) -> u32 {
        self.groups.slots()
    }

    /// The exclusive upper bound of the memo table's slots.
    pub(in crate::machine) fn memo_slots(&self) -> u32 {
        self.memos.slots()
    }

    /// The queue in a slot.
    pub(in crate::machine) fn queue_at(&self, slot: u32) -> Option<Found<'_>> {
        let name = &self.queues.get(slot)?.name;
        Some(Found {
            parts: self.sum_sub_queues(Some(slot), |it| it.counts.messages()),
            ..Found::named(name)
        })
    }

    /// The message group in a slot, under the name of its queue.
    pub(in crate::machine) fn group_at(&self, slot: u32) -> Option<Found<'_>> {
        let group = self.groups.get(slot)?;
        Some(Found { label: group.name(), ..Found::named(&self.queues[group.queue].name) })
    }

    /// The memo in a slot, under the name of its queue. Its label begins with its kind.
    pub(in crate::machine) fn memo_at(&self, slot: u32) -> Option<Found<'_>> {
        let memo = self.memos.get(slot)?;
        let label = &memo.key[LabelKey::LABEL_AT - 1..];
        Some(Found { label, ..Found::named(&self.queues[memo.queue].name) })
    }

    /// The slots of the queues with this name.
    pub(in crate::machine) fn sub_queues_of(&self, name: &[u8]) -> [Option<u32>; 3] {
        [SubQueue::Live, SubQueue::Dead, SubQueue::Kept].map(|side| self.find(name, side))
    }

    /// The slot of a queue's first waiter. Every replica picks the same call.
    pub(in crate::machine) fn first_waiter(
        &self,
        registry: &SessionRegistry,
        queue: u32,
    ) -> Option<u32> {
        let row = &self.queues[queue];
        registry.waitlist_slots(&row.waitlist).chain(registry.waitlist_slots(&row.overflow)).next()
    }

    /// Drops the creations, growths and deletions of topics that now belong to the other shard, which continues them.
    pub(in crate::machine) fn drop_foreign_changes(&mut self, registry: &SessionRegistry) {
        self.changes.retain(|topic, _| registry.owns(topic));
    }

    /// Drops a queue's schedules and messages within the step budget, and then its policy. The queue's row is removed
    /// with its last memo or group.
    pub(in crate::machine) fn drop_queue(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        let Some(live) = self.find(name, SubQueue::Live) else { return };
        self.drop_schedules(live, context);
        for side in self.sub_queues_of(name).into_iter().flatten() {
            while let Some(handle) = self.queues[side].backlog.first().filter(|_| context.steps > 0)
            {
                context.step();
                let message = self.message_of(side, handle);
                self.unlink(registry, &message);
                self.discard(&message);
            }
        }
        self.set_held(live, false);
        let context = &mut context.without_steps();
        if self.queues[live].sub_queues.is_none() || self.delete(registry, live, context).is_err() {
            self.advance(registry, live, context);
        }
    }

    /// Ends a message group's pause, so that the group is removed with its last message.
    pub(in crate::machine) fn drop_group(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        label: &[u8],
    ) {
        let queue = self.find(name, SubQueue::Live).filter(|_| label.len() <= LABEL_BYTES_MAX);
        let Some(queue) = queue else { return };
        if let Some(group) = self.find_group(queue, label) {
            self.pause_group(registry, group, Elapsed::MAX);
            self.refresh_group(group);
            self.prune_queue(queue);
        }
    }

    /// Drops a memo, whose label is that of [`Queues::memo_at`].
    pub(in crate::machine) fn drop_memo(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        label: &[u8],
    ) {
        let label = label.split_first().filter(|(_, label)| label.len() <= LABEL_BYTES_MAX);
        let (Some(queue), Some((kind, label))) = (self.find(name, SubQueue::Live), label) else {
            return;
        };
        if let Some(memo) = self.memos.find(LabelKey::new(queue, *kind, label).get()) {
            self.forget(registry, memo);
            self.prune_queue(queue);
        }
    }
}
