//! The usage of the queue tables, in total and per tenant, and the growth that a request would
//! cause.

use super::NO_POLICY;
use super::capacity::{HANDLE_BYTES, MEMO_BYTES, SCHEDULE_BYTES};
use super::topics::{Droppable, Unit};
use super::{Queue, Queues};
use crate::budget::{QUEUE_DISK, QUEUE_MEMORY};
use crate::limits::{
    NAMESPACES_MAX, SCHEDULES_MAX, SHARD_PARTITIONS_MAX, SHARE_SLOTS_MAX, TOPIC_CHANGES_MAX,
};
use crate::machine::sessions::QueueId;
use crate::machine::tenancy::{QueueCount, SharedTable, Tally};
use crate::share::Fill;
use wire::auth::{Need, Rights, Scope, Verb, Verbs};
use wire::command::QueueOp;
use wire::message::{
    QueueConfigure, QueuePop, QueuePush, QueueReceive, QueueSchedule, QueueSend, QueueSubscribe,
};
use wire::queues::subscription::Address;
use wire::queues::{PolicyAction, Row, SubQueue, Subscription, SubscriptionAction};

/// The permissions with which a tenant can increase a queue's usage.
pub(super) const VERBS_THAT_ADD_USAGE: Verbs =
    Verbs::of(&[Verb::QueuePush, Verb::QueuePop, Verb::QueueManage]);

/// True if a queue counts for the tenant with `rights`. Without a tenant, every queue counts.
fn is_counted(rights: Option<&Rights>, name: &[u8]) -> bool {
    rights.is_none_or(|it| it.allows(VERBS_THAT_ADD_USAGE, name))
}

impl Queue {
    /// False for each of a partition's three sub-queues.
    fn is_plain(&self) -> bool {
        self.sub_queues.is_none()
    }

    /// True for the sub-queue that has a partition's live messages, and its policy.
    fn is_live_sub_queue(&self) -> bool {
        self.partition.is_some()
    }
}

impl Queues {
    pub(in crate::machine) fn fill_of(&self, table: SharedTable) -> Fill {
        match table {
            SharedTable::Queues => Fill::of(self.plain_queues(), self.queues_max),
            SharedTable::Partitions => Fill::of(self.partitions, SHARD_PARTITIONS_MAX),
            SharedTable::TopicChanges => Fill::of(self.changes.len(), TOPIC_CHANGES_MAX),
            SharedTable::Schedules => Fill::of(self.schedules.table.len(), SCHEDULES_MAX),
            SharedTable::QueueMemory => Fill { used: self.memory, capacity: self.room.rows_bytes },
            SharedTable::QueueDisk => {
                Fill { used: self.bodies_bytes(), capacity: self.room.bodies_bytes }
            }
            SharedTable::QueueNamespaces => Fill::of(self.quotas.len(), NAMESPACES_MAX),
            _ => unreachable!("{table:?} is not about queues"),
        }
    }

    /// Continues an incremental count of a tenant's usage of a table. A row counts as the tenant's
    /// if `rights` permits access to the row's name.
    pub(in crate::machine) fn count_of(
        &self,
        table: SharedTable,
        rights: &Rights,
        tally: Tally,
    ) -> Tally {
        let is_own = |name: &[u8]| rights.allows(VERBS_THAT_ADD_USAGE, name);
        let sum_own_queues = |usage: fn(&Queue) -> u64| {
            tally.step(self.queues.slots(), |slot| {
                let row = self.queues.get(QueueId(slot))?;
                is_own(&row.name).then(|| usage(row))
            })
        };

        match table {
            SharedTable::Queues => sum_own_queues(|it| u64::from(it.is_plain())),
            // A partition has three rows, its sub-queues. Count it once, at the live one.
            SharedTable::Partitions => sum_own_queues(|it| u64::from(it.is_live_sub_queue())),
            SharedTable::TopicChanges => {
                Tally::complete(self.changes.keys().filter(|it| is_own(it)).count() as u64)
            }
            SharedTable::Schedules => tally.step(self.schedules.table.slots(), |slot| {
                let queue = self.schedules.table.get(slot)?.queue;
                Some(u64::from(is_own(&self.queues[queue].name)))
            }),
            SharedTable::QueueNamespaces => {
                let verbs = Verb::QueueManage.into();
                let needs =
                    self.quotas.iter().map(|it| Need { verbs, scope: Scope::Namespace(&it.name) });
                Tally::complete(needs.filter(|need| rights.meets(*need)).count() as u64)
            }
            _ => unreachable!("{table:?} is no table of the queues' rows"),
        }
    }

    /// See [`Machine::count_queues`](crate::machine::Machine::count_queues).
    pub(in crate::machine) fn count_bytes(
        &self,
        mut count: QueueCount,
        rights: Option<&Rights>,
    ) -> QueueCount {
        let end = self.queues.slots().min(count.slots + SHARE_SLOTS_MAX);
        for slot in count.slots..end {
            let row = self.queues.get(QueueId(slot));
            let Some(row) = row.filter(|it| is_counted(rights, &it.name)) else { continue };

            for (resource, size) in [(QUEUE_MEMORY, row.memory), (QUEUE_DISK, row.counts.bytes)] {
                let droppable = self.droppable_size(row, size);
                count.used[resource] += size;
                count.droppable[resource] += droppable;
                count.most_droppable[resource] =
                    count.most_droppable[resource].max((droppable, slot));
            }
        }
        QueueCount { is_complete: end == self.queues.slots(), slots: end, ..count }
    }

    /// See [`Machine::droppable`](crate::machine::Machine::droppable).
    pub(in crate::machine) fn droppable(
        &self,
        count: &QueueCount,
        resource: usize,
        rights: Option<&Rights>,
    ) -> Option<Droppable<'_>> {
        let unit = if resource == QUEUE_DISK { Unit::Bodies } else { Unit::Memory };
        let amount = count.droppable[resource];

        // The slot may have been reused since the count.
        let (_, slot) = count.most_droppable[resource];
        let live = &self.queues[self.queues.get(QueueId(slot))?.sub_queue(SubQueue::Live)?];
        let is_valid = amount > 0 && is_counted(rights, &live.name) && live.drops_oldest();
        is_valid.then_some(Droppable { unit, amount, largest: &live.name })
    }

    /// Calls `add` with the amount by which a request would grow each shared table. The amount of
    /// memory is a lower bound, because messages are not decoded here.
    pub(in crate::machine) fn growth(
        &self,
        op: &QueueOp<'_>,
        add: &mut dyn FnMut(SharedTable, u64),
    ) {
        use QueueOp as Q;
        let new_queues = |name| u64::from(self.queues.find(name).is_none());

        match *op {
            Q::Push(QueuePush { name, payload: bytes, .. })
            | Q::Send(QueueSend { name, drafts: bytes, .. }, _) => {
                add(SharedTable::Queues, new_queues(name));
                add(SharedTable::QueueMemory, HANDLE_BYTES as u64);
                add(SharedTable::QueueDisk, bytes.len() as u64);
            }
            // A consumer creates a queue only to wait in it.
            Q::Pop(QueuePop { name, wait_ms: 1.., .. }) => {
                add(SharedTable::Queues, new_queues(name))
            }
            Q::Receive(QueueReceive { name, wait_ms: 1.., side, .. }) => {
                add(SharedTable::Queues, self.find(name, side).is_none().into());
            }
            // An empty `when` removes a schedule.
            Q::Schedule(QueueSchedule { name, label, when, .. }) if !when.is_empty() => {
                let queue = self.find(name, SubQueue::Live);
                let existing = queue.and_then(|queue| self.schedules.find(queue, label));
                if existing.is_none() {
                    add(SharedTable::Schedules, 1);
                    add(SharedTable::Queues, new_queues(name));
                    add(SharedTable::QueueMemory, SCHEDULE_BYTES as u64);
                }
            }
            Q::Mark(it) if !self.has_offset(it.name, it.reader) => {
                add(SharedTable::QueueMemory, MEMO_BYTES as u64);
            }
            Q::Configure(it) => self.topic_growth(&it, add),
            // A `Set` that replaces no version creates a subscription, with a partition for each of
            // the topic's.
            Q::Subscribe(QueueSubscribe {
                how: SubscriptionAction::Set,
                version: NO_POLICY,
                name,
                subscription,
                ..
            }) => {
                let topic = Address::parse(name).and_then(|it| self.coordinator(it.topic));
                let Some((topic, coordinator)) = topic else { return };
                add(SharedTable::Partitions, coordinator.policy.partitions.into());

                let settings = Subscription::only(subscription);
                let copies = settings.map_or(0, |it| self.first_copies(topic, &it).count);
                add(SharedTable::QueueMemory, HANDLE_BYTES as u64 * copies as u64);
            }
            // An empty quota removes the current one.
            Q::Quota(it) if !it.quota.is_empty() => {
                add(SharedTable::QueueNamespaces, self.find_quota(it.namespace).is_err().into());
            }
            Q::Pop(_)
            | Q::Receive(_)
            | Q::Ack(_)
            | Q::Nack(_)
            | Q::Settle(_)
            | Q::Change(_)
            | Q::Subscribe(_)
            | Q::Schedule(_)
            | Q::Mark(_)
            | Q::Quota(_) => {}
        }
    }

    /// Calls `add` with the table growth that a topic change would cause. All new partitions are
    /// charged in the shard of partition 0 (the coordinator), because the other shards do not know
    /// which principal made the request.
    fn topic_growth(&self, request: &QueueConfigure<'_>, add: &mut dyn FnMut(SharedTable, u64)) {
        // While a change is pending, a request for the topic cannot start another.
        if self.changes.contains_key(request.name) {
            return;
        }

        let found = self.queues.find(request.name);
        let topic = found.and_then(|queue| self.queues[queue].partition.as_ref());
        let partitions_before = topic.map_or(0, |it| it.policy.partitions);
        let topic_exists = partitions_before > 0;

        // A row in `TopicChanges` tracks a vote. The partitions that a change adds or deletes must
        // agree to it, except partition 0, which conducts the vote. Other changes need no vote.
        match request.how {
            // `Adopt` only waits for the coordinator's policy to reach another partition.
            PolicyAction::Adopt => {}
            PolicyAction::Open if topic_exists => {}
            PolicyAction::Delete => {
                let needs_vote = partitions_before > 1;
                add(SharedTable::TopicChanges, needs_vote.into());
            }
            PolicyAction::Open | PolicyAction::Set => {
                let policy = self.requested_policy(request, found);
                let partitions_after = policy.map_or(0, |it| it.partitions);

                // Each new partition of the topic brings one for each named subscription.
                let added = u64::from(partitions_after.saturating_sub(partitions_before));
                let subscriptions = found.map_or(0, |it| self.queues[it].subscriptions().len());
                add(SharedTable::Partitions, added * (1 + subscriptions as u64));

                // A new topic with one partition adds only partition 0, which does not vote.
                let needs_vote = added > 0 && partitions_after > 1;
                add(SharedTable::TopicChanges, needs_vote.into());
            }
        }
    }
}
