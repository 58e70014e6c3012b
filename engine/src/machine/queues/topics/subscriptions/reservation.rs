//! The room for [backfills](super::backfill).
//!
//! A backfill copies only while all that it has yet to copy fits, and leaves room for its topic's
//! sends. A filter's result is not known in advance, so a backfill with a filter pauses once the
//! copies that it has kept are too many.
//!
//! The client waits for a new subscription in each partition. That wait borrows the room for the
//! backfill, and fails if there is none. The leader then lends none of that room.

use crate::budget::scale;
use crate::limits::{QUEUE_SHARE_OF_FREE, SHARE_SLOTS_MAX};
use crate::machine::queues::capacity::HANDLE_BYTES;
use crate::machine::queues::{Pushed, Queues};
use crate::machine::sessions::{QueueId, SessionRegistry};
use wire::Code;
use wire::queues::{Row, SubQueue, Subscription};

/// The memory that a shard's backfills need.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct BackfillDemand {
    /// The bytes that they are known to add.
    pub bytes: u64,
    /// The shard's lowest limit at which they can go on, or 0 if there is no backfill.
    pub limit: u64,
}

impl Queues {
    /// An estimate of the messages that a loading subscription has yet to copy. It is 0 for any
    /// other queue, if a filter may reject them, and if the subscription drops messages.
    pub(in crate::machine::queues) fn uncopied(&self, queue: QueueId) -> Pushed {
        let subscriber = self.queues[queue].subscription();
        let subscriber = subscriber.filter(|it| it.filter.is_empty() && !it.drops_oldest);
        let Some((topic, backfill)) = subscriber.and_then(|it| Some((it.topic, it.backfill?)))
        else {
            return Pushed::default();
        };

        let [live, retained] =
            [SubQueue::Live, SubQueue::Kept].map(|it| &self.queues[self.side_of(topic, it)].counts);
        let lower_ids = backfill.next_copy_id - backfill.original_id_max - 1;
        let upper_ids = backfill.copy_id_max + 1 - backfill.next_copy_id;
        let (of_live, of_retained) = match backfill.source {
            Some(SubQueue::Live) => (live.messages().min(upper_ids), lower_ids),
            Some(_) => (0, retained.messages().saturating_sub(lower_ids).min(upper_ids)),
            None => (0, 0),
        };

        let of_retained = of_retained.min(retained.messages());
        let bytes = scale(live.bytes, of_live, live.messages())
            + scale(retained.bytes, of_retained, retained.messages());
        Pushed { count: (of_live + of_retained) as usize, bytes, copies: 0 }
    }

    /// The least memory for the backfill of a new subscription with the encoded `settings`, in the
    /// topic's partition 0.
    pub(in crate::machine::queues) fn backfill_bytes_of_new(
        &self,
        topic: QueueId,
        settings: &[u8],
    ) -> u64 {
        let Some(settings) = Subscription::only(settings).ok().filter(|it| it.from_retained) else {
            return 0;
        };

        let sides = [SubQueue::Live, SubQueue::Kept];
        let messages = sides.map(|it| self.queues[self.side_of(topic, it)].counts.messages());
        let messages: u64 = messages.iter().sum();
        let keeps_all = settings.filter.is_empty() && !settings.drops_oldest;
        HANDLE_BYTES as u64 * if keeps_all { messages } else { messages.min(1) }
    }

    /// The demand of the loading subscriptions in `queues` together.
    fn demand_of(&self, queues: impl Iterator<Item = QueueId>) -> BackfillDemand {
        let memory = |queue| self.sum_sub_queues(Some(queue), |it| it.memory);
        let mut bytes = 0;
        let mut largest = None;
        for queue in queues.filter(|it| !self.subscriber(*it).drops_oldest) {
            let more = HANDLE_BYTES as u64 * self.uncopied(queue).count as u64;
            bytes += more;
            largest =
                largest.max(Some((memory(queue) + more, self.partition(queue).number, queue)));
        }
        let Some((own, _, queue)) = largest else { return BackfillDemand::default() };

        // A topic must leave a part of its size free. The subscription counts twice, so that sends
        // still have room when it pauses.
        let topic = self.with_subscriptions(self.subscriber(queue).topic).map(memory).sum::<u64>();
        let free = (topic + bytes + own) / QUEUE_SHARE_OF_FREE + 1;
        BackfillDemand { bytes, limit: self.memory + bytes + free }
    }

    /// See [`Machine::backfill_demand`](crate::machine::Machine::backfill_demand).
    pub(in crate::machine) fn backfill_demand(&self) -> BackfillDemand {
        self.demand_of(self.backfills.values().copied().take(SHARE_SLOTS_MAX as usize))
    }

    /// True if a subscription that is loading must wait for memory.
    pub(super) fn must_pause_backfill(&self, registry: &SessionRegistry, queue: QueueId) -> bool {
        registry.rules().backfill_windows
            && self.subscriber(queue).backfill.is_some_and(|it| it.is_copying())
            && self.demand_of([queue].into_iter()).limit > self.room.rows_bytes
    }

    /// Checks that the subscription's partition `name` has room for its backfill, if it has one.
    /// The subscription's other partitions in the shard count too, unless there are too many
    /// backfills to visit.
    pub(super) fn validate_backfill(
        &self,
        registry: &SessionRegistry,
        name: &[u8],
    ) -> Result<(), Code> {
        let is_copying = |queue: &QueueId| {
            let backfill = self.queues[*queue].subscription().and_then(|it| it.backfill);
            backfill.is_some_and(|it| it.source.is_some())
        };
        let queue = self.queues.find(name).filter(|_| registry.rules().backfill_windows);
        let Some(queue) = queue.filter(is_copying) else { return Ok(()) };

        let Pushed { count, bytes, .. } = self.uncopied(queue);
        let quota = self.queues[queue].quota.filter(|_| count > 0 && !self.is_temporary(queue));
        if quota.is_some_and(|at| self.quotas[at].lacks_room_for(count as u64, bytes)) {
            return Err(Code::NamespaceFull);
        }

        let incarnation = self.partition(queue).incarnation;
        let is_sibling = |it: &QueueId| self.partition(*it).incarnation == incarnation;
        let demand = match self.backfills.len() <= SHARE_SLOTS_MAX as usize {
            true => self.demand_of(self.backfills.values().copied().filter(is_sibling)),
            false => self.demand_of([queue].into_iter()),
        };
        if demand.limit > self.room.rows_bytes { Err(Code::QueueMemory) } else { Ok(()) }
    }
}
