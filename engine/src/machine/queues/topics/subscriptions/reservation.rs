//! The room for [backfills](super::backfill).
//!
//! A backfill copies only while all that it has yet to copy fits, and leaves room for its topic's
//! sends. A filter's result is not known in advance, so a backfill with a filter pauses once the
//! copies that it has kept are too many.
//!
//! The client waits for a new subscription in each partition. That wait borrows the room for the
//! backfill, and fails if there is none, or if the copies have taken the namespace past a limit.
//! The leader then lends none of that room.

use crate::budget::scale;
use crate::limits::{QUEUE_SHARE_OF_FREE, SHARE_SLOTS_MAX};
use crate::machine::queues::capacity::HANDLE_BYTES;
use crate::machine::queues::{Pushed, Queues};
use crate::machine::sessions::{QueueId, SessionRegistry};
use wire::Code;
use wire::message::QueueSubscribe;
use wire::queues::subscription::Address;
use wire::queues::{Row, SubQueue, Subscription, SubscriptionAction};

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

    /// The fewest copies that a new subscription with these `settings` makes in the topic's
    /// partition 0.
    pub(in crate::machine::queues) fn first_copies(
        &self,
        topic: QueueId,
        settings: &Subscription<'_>,
    ) -> Pushed {
        let sides = [SubQueue::Live, SubQueue::Kept];
        let counts = sides.map(|it| &self.queues[self.side_of(topic, it)].counts);
        let count: usize = counts.iter().map(|it| it.messages() as usize).sum();
        let bytes = counts.iter().map(|it| it.bytes).sum();

        match (settings.from_retained, settings.filter.is_empty() && !settings.drops_oldest) {
            (false, _) => Pushed::default(),
            (true, false) => Pushed { count: count.min(1), bytes: 0, copies: 0 },
            (true, true) => Pushed { count, bytes, copies: 0 },
        }
    }

    /// The copies for which a request needs room in its namespace: those of the subscription that
    /// it creates, or those that remain of the backfill that it waits for.
    pub(in crate::machine::queues) fn copies_for(
        &self,
        request: &QueueSubscribe<'_>,
    ) -> Option<Pushed> {
        let settings = Subscription::only(request.subscription).ok();
        let settings =
            settings.filter(|it| it.from_retained && !it.is_temporary && !it.drops_oldest)?;

        let queue =
            self.queues.find(request.name).filter(|it| self.queues[*it].subscription().is_some());
        match (request.how, queue) {
            (SubscriptionAction::Await, Some(queue)) => {
                let uncopied = self.uncopied(queue);
                (uncopied.count > 0 || self.queues[queue].counts.messages() > 0).then_some(uncopied)
            }
            (SubscriptionAction::Set, None) => {
                let (topic, _) = self.coordinator(Address::parse(request.name)?.topic)?;
                Some(self.first_copies(topic, &settings)).filter(|it| it.count > 0)
            }
            _ => None,
        }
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

    /// Checks that the backfill has room which a request begins or waits for.
    pub(super) fn validate_backfill(
        &self,
        registry: &SessionRegistry,
        request: &QueueSubscribe<'_>,
    ) -> Result<(), Code> {
        if !registry.rules().backfill_windows {
            return Ok(());
        }

        if let Some(Pushed { count, bytes, .. }) = self.copies_for(request)
            && let Some(at) = self.quota_of(request.name)
            && self.quotas[at].lacks_room_for(count as u64, bytes)
        {
            return Err(Code::NamespaceFull);
        }

        let queue = self.queues.find(request.name).filter(|_| awaits_backfill(request));
        queue.map_or(Ok(()), |it| self.validate_backfill_memory(it))
    }

    /// Checks that a subscription's partition has memory for what it has yet to copy. The
    /// subscription's other partitions in the shard count too, unless there are too many backfills
    /// to visit.
    fn validate_backfill_memory(&self, queue: QueueId) -> Result<(), Code> {
        let backfill = self.queues[queue].subscription().and_then(|it| it.backfill);
        if backfill.is_none_or(|it| it.source.is_none()) {
            return Ok(());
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

/// True if a request waits for a new subscription, and asks whether its backfill has room.
pub fn awaits_backfill(request: &QueueSubscribe<'_>) -> bool {
    request.how == SubscriptionAction::Await
        && Subscription::only(request.subscription).is_ok_and(|it| it.from_retained)
}
