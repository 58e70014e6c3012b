//! Dropping the queues that a split has given to another shard.

use super::{LabelKey, Queues};
use crate::machine::context::{Found, Turn};
use crate::machine::sessions::Ledger;
use crate::time::Elapsed;
use wire::limits::LABEL_BYTES_MAX;
use wire::queues::Side;

impl Queues {
    /// The number of slots: that of each queue is below it.
    pub(in crate::machine) fn slots(&self) -> u32 {
        self.queues.slots()
    }

    /// The same of message groups.
    pub(in crate::machine) fn group_slots(&self) -> u32 {
        self.groups.slots()
    }

    /// The same of memos.
    pub(in crate::machine) fn memo_slots(&self) -> u32 {
        self.memos.slots()
    }

    /// The queue in a slot.
    pub(in crate::machine) fn queue_at(&self, slot: u32) -> Option<Found<'_>> {
        let name = &self.queues.get(slot)?.name;
        Some(Found {
            parts: self.of_sides(Some(slot), |it| it.counts.messages()),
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
    pub(in crate::machine) fn sides_of(&self, name: &[u8]) -> [Option<u32>; 3] {
        [Side::Live, Side::Dead, Side::Kept].map(|side| self.find(name, side))
    }

    /// The slot of a call that waits for a queue: the same on every replica.
    pub(in crate::machine) fn first_waiter(&self, ledger: &Ledger, queue: u32) -> Option<u32> {
        let row = &self.queues[queue];
        ledger.line(&row.waitlist).chain(ledger.line(&row.overflow)).next()
    }

    /// Forgets the creations, growths and deletions of foreign topics. The other half goes on with them.
    pub(in crate::machine) fn drop_foreign_changes(&mut self, ledger: &Ledger) {
        self.changes.retain(|topic, _| ledger.owns(topic));
    }

    /// Drops a queue's schedules and messages as far as the steps go, and then its policy. Its row goes with its last memo or group.
    pub(in crate::machine) fn drop_queue(
        &mut self,
        ledger: &mut Ledger,
        name: &[u8],
        turn: &mut Turn<'_>,
    ) {
        let Some(live) = self.find(name, Side::Live) else { return };
        self.drop_schedules(live, turn);
        for side in self.sides_of(name).into_iter().flatten() {
            while let Some(handle) = self.queues[side].backlog.first().filter(|_| turn.steps > 0) {
                turn.step();
                let message = self.message_of(side, handle);
                self.unlink(ledger, &message);
                self.discard(&message);
            }
        }
        self.set_held(live, false);
        let turn = &mut turn.without_steps();
        if self.queues[live].sides.is_none() || self.delete(ledger, live, turn).is_err() {
            self.advance(ledger, live, turn);
        }
    }

    /// Ends a group's rest, so that it goes with its last message.
    pub(in crate::machine) fn drop_group(
        &mut self,
        ledger: &mut Ledger,
        name: &[u8],
        label: &[u8],
    ) {
        let queue = self.find(name, Side::Live).filter(|_| label.len() <= LABEL_BYTES_MAX);
        let Some(queue) = queue else { return };
        if let Some(group) = self.find_group(queue, label) {
            self.rest(ledger, group, Elapsed::MAX);
            self.review_group(group);
            self.prune_queue(queue);
        }
    }

    /// Drops a memo, whose label is that of [`Queues::memo_at`].
    pub(in crate::machine) fn drop_memo(&mut self, ledger: &mut Ledger, name: &[u8], label: &[u8]) {
        let label = label.split_first().filter(|(_, label)| label.len() <= LABEL_BYTES_MAX);
        let (Some(queue), Some((kind, label))) = (self.find(name, Side::Live), label) else {
            return;
        };
        if let Some(memo) = self.memos.find(LabelKey::new(queue, *kind, label).get()) {
            self.forget(ledger, memo);
            self.prune_queue(queue);
        }
    }
}
