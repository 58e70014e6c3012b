//! Drops the queues that a split has moved to another shard.

use super::{LabelKey, Queues};
use crate::machine::context::{ApplyContext, Found};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::time::Elapsed;
use wire::limits::LABEL_BYTES_MAX;
use wire::queues::SubQueue;

impl Queues {
    /// Returns the number of slots in the queue table. Every slot index is below it.
    pub(in crate::machine) fn slots(&self) -> u32 {
        self.queues.slots()
    }

    /// Returns the number of slots in the message group table. Every slot index is below it.
    pub(in crate::machine) fn group_slots(&self) -> u32 {
        self.groups.slots()
    }

    /// Returns the number of slots in the memo table (deduplication ids and reader offsets). Every
    /// slot index is below it.
    pub(in crate::machine) fn memo_slots(&self) -> u32 {
        self.memos.slots()
    }

    /// The name and total message count of the queue in a slot; `None` if the slot is empty.
    pub(in crate::machine) fn queue_at(&self, slot: u32) -> Option<Found<'_>> {
        let queue = QueueId(slot);
        let name = &self.queues.get(queue)?.name;
        Some(Found {
            parts: self.sum_sub_queues(Some(queue), |it| it.counts.messages()),
            ..Found::named(name)
        })
    }

    /// Returns the identity of the message group in a slot: `name` is the queue's name, and `label`
    /// is the group's.
    pub(in crate::machine) fn group_at(&self, slot: u32) -> Option<Found<'_>> {
        let group = self.groups.get(slot)?;
        Some(Found { label: group.name(), ..Found::named(&self.queues[group.queue].name) })
    }

    /// Returns the identity of the `Memo` in a slot: `name` is the queue's name, and `label` is the
    /// memo's kind byte followed by the memo's own label.
    pub(in crate::machine) fn memo_at(&self, slot: u32) -> Option<Found<'_>> {
        let memo = self.memos.get(slot)?;
        let label = &memo.key[LabelKey::LABEL_AT - 1..];
        Some(Found { label, ..Found::named(&self.queues[memo.queue].name) })
    }

    /// The slots of the live, dead-letter and retained sub-queues with this name.
    pub(in crate::machine) fn sub_queues_of(&self, name: &[u8]) -> [Option<QueueId>; 3] {
        [SubQueue::Live, SubQueue::Dead, SubQueue::Kept].map(|side| self.find(name, side))
    }

    /// The slot of a queue's first waiter. The consumers in `waitlist` come before those in
    /// `overflow`, which are served only when no other consumer waits. This order is the same on
    /// every replica.
    pub(in crate::machine) fn first_waiter(
        &self,
        registry: &SessionRegistry,
        queue: QueueId,
    ) -> Option<u32> {
        let row = &self.queues[queue];
        registry.waitlist_slots(&row.waitlist).chain(registry.waitlist_slots(&row.overflow)).next()
    }

    /// Drops the pending creations, growths and deletions of topics that a split has moved to
    /// another shard. That shard continues them.
    pub(in crate::machine) fn drop_foreign_changes(&mut self, registry: &SessionRegistry) {
        self.changes.retain(|topic, _| registry.owns(topic));
    }

    /// Drops as many of a queue's schedules and messages as the step budget allows, and then the
    /// queue's policy. The queue's row remains until all of its `Memo`s and message groups have
    /// been removed.
    pub(in crate::machine) fn drop_queue(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        context: &mut ApplyContext<'_>,
    ) {
        let Some(live) = self.find(name, SubQueue::Live) else { return };

        // End the subscriptions of a topic's partition, or the subscription that this queue is.
        self.end_subscribers(registry, live);
        if self.queues[live].subscription().is_some_and(|it| !it.has_ended()) {
            self.end_subscription(registry, live);
        }

        self.drop_schedules(live, context);
        for side in self.sub_queues_of(name).into_iter().flatten() {
            self.drop_messages(registry, side, context);
        }

        // With a budget of zero steps, no waiter is served.
        self.drop_policy_and_rows(registry, live, &mut context.without_steps());
    }

    /// Drops as many messages of one sub-queue as the step budget allows.
    fn drop_messages(
        &mut self,
        registry: &mut SessionRegistry,
        queue: QueueId,
        context: &mut ApplyContext<'_>,
    ) {
        while context.steps > 0
            && let Some(handle) = self.queues[queue].backlog.first()
        {
            context.step();
            let message = self.message_of(queue, handle);
            self.unlink(registry, &message);
            self.discard(&message);
        }
    }

    /// Removes a queue's policy, and those of its rows that are unused. If the queue still has
    /// messages or schedules, a later entry continues the work.
    fn drop_policy_and_rows(
        &mut self,
        registry: &mut SessionRegistry,
        live: QueueId,
        context: &mut ApplyContext<'_>,
    ) {
        // A queue that is held for a change of its topic would keep its row, so release it.
        self.set_held(live, false);

        let is_partition = self.queues[live].sub_queues.is_some();
        if !is_partition {
            // A plain queue has no policy, and its row is pruned if it is unused.
            return self.serve_and_prune(registry, live, context);
        }

        // `delete_partition` removes the policy and the unused rows, but refuses a partition that
        // is still in use. That partition may have lost messages, so `serve_and_prune` brings its
        // state up to date.
        let deleted = self.delete_partition(registry, live, context);
        if deleted.is_err() {
            self.serve_and_prune(registry, live, context);
        }
    }

    /// Ends any pause of a message group, so that the group is removed as soon as it has no
    /// messages.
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

    /// Drops a `Memo`. The label must be in the form that [`Queues::memo_at`] returns.
    pub(in crate::machine) fn drop_memo(
        &mut self,
        registry: &mut SessionRegistry,
        name: &[u8],
        label: &[u8],
    ) {
        let label = label.split_first().filter(|(_, label)| label.len() <= LABEL_BYTES_MAX);
        let Some((kind, label)) = label else { return };
        let Some(queue) = self.find(name, SubQueue::Live) else { return };

        if let Some(memo) = self.memos.find(LabelKey::new(queue, *kind, label).get()) {
            self.forget(registry, memo);
            self.prune_queue(queue);
        }
    }
}
