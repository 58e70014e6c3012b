//! Capacity limits: a queue's policy, a namespace's quota, and the shard's share of the nodes'
//! memory and disks.
//!
//! A queue accepts messages only while it uses less than [`QUEUE_SHARE_OF_FREE`] times the shard's
//! remaining free space. Large queues therefore stop growing first, and leave room for small ones.
//! Delivering a message also takes memory. Deliveries are checked in the same way, but with the
//! larger factor `DELIVERY_SHARE_OF_FREE`.

use super::{Queue, Queues};
use crate::budget::node::Shortage;
use crate::limits::{
    DELIVERED_PART, DELIVERY_SHARE_OF_FREE, NAMESPACE_ROWS_MAX, NAMESPACES_MAX, PAGE_BYTES_MAX,
    QUEUE_IN_FLIGHT_MIN, QUEUE_SHARE_OF_FREE,
};
use crate::machine::sessions::{QueueId, SessionRegistry};
use crate::machine::tenancy::Setter;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::command::QueueOp;
use wire::message::QueueQuota;
use wire::queues::{Draft, Policy, Quota, Row, SubQueue, WhenFull};
use wire::{Code, name};

/// The memory that is charged for each kind of row, including its entries in tables, indexes and
/// timers.
pub(super) const HANDLE_BYTES: i64 = 48;
/// The memory of a message that has been delivered, or has a delay, a TTL or a tag.
pub const MESSAGE_ROW_BYTES: i64 = 384;
pub(super) const GROUP_BYTES: i64 = 384;
pub(super) const MEMO_BYTES: i64 = 256;
pub(super) const SCHEDULE_BYTES: i64 = 5 << 10;

/// The memory of an empty queue or sub-queue, which is not charged to the budget.
const QUEUE_BYTES: u64 = 700;

/// A shard's limits on the memory and disk for queues, and the payload of a
/// [`QUEUE_ROOM`](crate::entry::kind::QUEUE_ROOM) log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueRoom {
    /// The memory limit for the rows of all queues, in bytes.
    pub rows_bytes: u64,
    /// The size of a page of message bodies, in bytes.
    pub page_bytes: u32,
    /// The limit for the bodies of all queues, in bytes. `u64::MAX` means no limit, and is omitted
    /// from the encoding. It is always `u64::MAX` below `Level::BACKLOG_BUDGETS`.
    pub bodies_bytes: u64,
}

impl QueueRoom {
    /// The limits that apply until a leader sets the shard's share.
    pub const UNLIMITED: QueueRoom =
        QueueRoom { rows_bytes: u64::MAX, page_bytes: PAGE_BYTES_MAX, bodies_bytes: u64::MAX };

    /// Encodes these limits as the payload of a log entry.
    pub fn encode(self) -> Vec<u8> {
        let mut out = Vec::new();
        out.put_u64(self.rows_bytes);
        out.put_u32(self.page_bytes);
        if self.bodies_bytes < u64::MAX {
            out.put_u64(self.bodies_bytes);
        }
        out
    }

    pub(super) fn decode(bytes: &[u8]) -> Option<QueueRoom> {
        let mut from = Reader::new(bytes);
        Some(QueueRoom {
            rows_bytes: from.u64().ok()?,
            page_bytes: from.u32().ok()?.min(PAGE_BYTES_MAX),
            bodies_bytes: from.u64().unwrap_or(u64::MAX),
        })
    }
}

/// A namespace's quota, and the current usage of its queues.
pub(super) struct QuotaRow {
    pub(super) name: Box<[u8]>,
    pub(super) quota: Quota,
    pub(super) setter: Setter,
    pub(super) messages: u64,
    pub(super) bytes: u64,
    /// The shard's parts of the namespace's totals.
    pub(super) messages_allowed: Option<u64>,
    pub(super) bytes_allowed: Option<u64>,
}

/// The number and total size of the messages that one send or batch of writes pushes.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::machine) struct Pushed {
    pub(in crate::machine) count: usize,
    pub(super) bytes: u64,
    /// `count` multiplied by the number of the topic's named subscriptions.
    pub(in crate::machine) copies: usize,
}

/// The memory that one request of a consumer may take.
#[derive(Clone, Copy, Debug)]
pub struct DeliveryGrowth {
    /// An upper bound on the new rows, in bytes.
    pub bytes: u64,
    /// True if even the first message needs a new row.
    pub needs_row: bool,
}

/// The reason why messages are refused.
#[derive(Clone, Copy)]
pub(super) struct Refusal {
    pub(super) code: Code,
    /// The slot of the subscription that has no room, if the topic has subscriptions.
    pub(super) full: Option<QueueId>,
}

impl From<Code> for Refusal {
    fn from(code: Code) -> Refusal {
        Refusal { code, full: None }
    }
}

impl Pushed {
    #[inline]
    pub(super) fn add(&mut self, draft: &Draft<'_>) {
        self.count += 1;
        self.bytes += draft.body(0).bytes() as u64;
    }
}

impl Queues {
    /// Returns the bytes of memory that all queue rows use, together with the shard's queue limits.
    #[inline]
    pub(in crate::machine) fn room(&self) -> (u64, QueueRoom) {
        (self.memory, self.room)
    }

    /// The total size of the message bodies in all queues. A body that subscriptions share counts
    /// once.
    #[inline]
    pub(in crate::machine) fn bodies_bytes(&self) -> u64 {
        self.counts.iter().map(|side| side.bytes).sum::<u64>() - self.bodies.shared_bytes
    }

    /// Sums a quantity over a queue's sub-queues: live, dead-letter and retained.
    #[inline]
    pub(super) fn sum_sub_queues(
        &self,
        queue: Option<QueueId>,
        has: impl Fn(&Queue) -> u64,
    ) -> u64 {
        queue.map_or(0, |queue| match self.queues[queue].sub_queues {
            Some(sub_queues) => sub_queues.iter().map(|side| has(&self.queues[*side])).sum(),
            None => has(&self.queues[queue]),
        })
    }

    pub(in crate::machine) fn set_room(&mut self, payload: &[u8]) {
        self.room = QueueRoom::decode(payload).unwrap_or(self.room);
    }

    pub(in crate::machine) fn set_budgets(&mut self, rows_bytes: u64, bodies_bytes: u64) {
        self.room = QueueRoom { rows_bytes, bodies_bytes, ..self.room };
    }

    /// The estimated memory of all rows, in bytes.
    pub(in crate::machine) fn footprint(&self) -> u64 {
        self.memory + self.queues.len() as u64 * QUEUE_BYTES
    }

    /// The queues with the most memory and with the most disk space, each with the limit below
    /// which it would be full.
    pub(in crate::machine) fn largest(&self) -> [Option<(u64, &[u8])>; 2] {
        let largest = |all: u64, size: fn(&Queue) -> u64| {
            let (_, queue) = self.queues.iter().max_by_key(|(_, it)| size(it))?;
            Some((all + size(queue) / QUEUE_SHARE_OF_FREE, &*queue.name))
        };
        [largest(self.memory, |it| it.memory), largest(self.bodies_bytes(), |it| it.counts.bytes)]
    }

    /// Checks that the `pushed` messages fit within all capacity limits of a queue. `queue` is
    /// `None` if the queue called `name` does not exist yet.
    #[inline(always)]
    pub(super) fn validate_room(
        &self,
        name: &[u8],
        queue: Option<QueueId>,
        pushed: &Pushed,
    ) -> Result<(), Code> {
        // A batch of writes was validated as a whole before its first write.
        if self.is_in_write_batch {
            return Ok(());
        }

        let row = queue.map(|queue| &self.queues[queue]);
        let policy = row.map_or(&Policy::PLAIN, |row| row.policy());
        let target = PushTarget { name, queue, row, policy };

        // A queue accepts no message while a change of its topic is in progress.
        if row.is_some_and(|row| row.awaits_topic_change) {
            return Err(Code::Busy);
        }

        // A subscription gets its messages only through its topic.
        if row.is_some_and(|row| row.subscription().is_some()) {
            return Err(Code::SubscriptionUnfit);
        }

        self.validate_namespace_room(target, pushed)?;

        // The size includes dead letters and retained messages, because they use disk space too.
        let queue_bytes = self.sum_sub_queues(queue, |it| it.counts.bytes);
        self.validate_queue_room(target, queue_bytes, pushed)?;
        self.validate_shard_room(queue, queue_bytes, pushed).map_err(|code| target.when_full(code))
    }

    /// Checks the quota of the target's namespace, if it has one.
    #[inline(always)]
    fn validate_namespace_room(&self, target: PushTarget<'_>, pushed: &Pushed) -> Result<(), Code> {
        let quota_slot = target.row.map_or_else(|| self.quota_of(target.name), |row| row.quota);
        let Some(quota_slot) = quota_slot else { return Ok(()) };
        let namespace = &self.quotas[quota_slot];
        let quota = &namespace.quota;

        // If the quota forbids creating queues on first use, only a configured topic accepts
        // messages.
        if !quota.creates && !self.is_partition(target.queue) {
            return Err(Code::TopicUnknown);
        }

        if namespace.lacks_room_for(pushed.count as u64, pushed.bytes) {
            return Err(target.when_full(Code::NamespaceFull));
        }
        Ok(())
    }

    /// Checks the limits in the queue's own policy, or for a new queue the limit on the number of
    /// queues.
    #[inline(always)]
    fn validate_queue_room(
        &self,
        target: PushTarget<'_>,
        queue_bytes: u64,
        pushed: &Pushed,
    ) -> Result<(), Code> {
        let Some(row) = target.row else { return self.validate_room_for_queues(1) };

        let has_too_many = row.counts.messages() + pushed.count as u64 > target.policy.messages_max;
        if has_too_many || queue_bytes + pushed.bytes > target.policy.bytes_max {
            return Err(target.when_full(Code::QueueFull));
        }
        Ok(())
    }

    /// Checks that the shard has disk space and memory for a queue of `queue_bytes` to grow.
    #[inline(always)]
    fn validate_shard_room(
        &self,
        queue: Option<QueueId>,
        queue_bytes: u64,
        pushed: &Pushed,
    ) -> Result<(), Code> {
        // The queue's share of the shard's disk: it must use less than `QUEUE_SHARE_OF_FREE` times
        // the space that would remain free.
        let free = self.room.bodies_bytes.saturating_sub(self.bodies_bytes() + pushed.bytes);
        if queue_bytes / QUEUE_SHARE_OF_FREE >= free {
            return Err(Code::QueueDisk);
        }

        // A logged shortage of disk or memory stops all queues.
        if self.shortage.has(Shortage::DATA) {
            let is_disk = self.shortage.has(Shortage::DISK);
            return Err(if is_disk { Code::QueueDisk } else { Code::QueueMemory });
        }

        // The queue's share of the shard's memory.
        self.validate_memory(queue)
    }

    /// Checks that a queue is within its share of the shard's memory. Only current usage is
    /// checked, so the call that passes may take the queue past its share.
    #[inline]
    pub(super) fn validate_memory(&self, queue: Option<QueueId>) -> Result<(), Code> {
        let has = self.sum_sub_queues(queue, |side| side.memory);
        assert!(has <= self.memory, "a queue's rows are among those of all");
        let free = self.room.rows_bytes.saturating_sub(self.memory);
        if has / QUEUE_SHARE_OF_FREE < free { Ok(()) } else { Err(Code::QueueMemory) }
    }

    /// True if a queue may allocate the `MessageRow` that another delivery needs.
    ///
    /// A queue that exceeds its share of memory may still have `QUEUE_IN_FLIGHT_MIN` messages in
    /// flight or awaiting a retry, so that a full queue can drain. That ends once it has many
    /// failed dead letters, because those keep their rows.
    ///
    /// Only they can block the queue permanently, until they are removed. Each message in flight or
    /// awaiting a retry is either removed, or becomes ready again when its timer fires. It can then
    /// be redelivered, because it already has a `MessageRow`.
    #[inline]
    pub(super) fn affords_delivery(&self, registry: &SessionRegistry, queue: QueueId) -> bool {
        let free = self.room.rows_bytes.saturating_sub(self.memory);

        // If the whole shard is within the share, so is each queue.
        self.memory / DELIVERY_SHARE_OF_FREE < free || self.affords_last_rows(registry, queue, free)
    }

    #[cold]
    fn affords_last_rows(&self, registry: &SessionRegistry, queue: QueueId, free: u64) -> bool {
        let row = &self.queues[queue];
        let has_few_unsettled = row.counts.in_flight + row.retries < QUEUE_IN_FLIGHT_MIN;
        let has_many_dead = registry.rules().bounded_dead_letters
            && self.is_large_part(queue, self.failed_dead_letters(row));

        (has_few_unsettled && !has_many_dead)
            || self.sum_sub_queues(Some(queue), |side| side.memory) / DELIVERY_SHARE_OF_FREE < free
    }

    /// The rows that a consumer's request may add, or `None` if it adds none. Dead letters have
    /// theirs already.
    pub(in crate::machine) fn delivery_growth(&self, op: &QueueOp<'_>) -> Option<DeliveryGrowth> {
        let (name, most) = match op {
            QueueOp::Pop(pop) => (pop.name, 1),
            QueueOp::Receive(it) if it.side == SubQueue::Live => (it.name, u64::from(it.most)),
            _ => return None,
        };
        let queue = self.queues.find(name)?;

        let needs_row = self.next(queue)?.message_row.is_none();
        let messages = most.min(self.queues[queue].counts.ready);
        let rows = messages.saturating_sub((!needs_row).into());
        (rows > 0).then_some(DeliveryGrowth { bytes: rows * MESSAGE_ROW_BYTES as u64, needs_row })
    }

    /// True if the rows of this many delivered messages are a large part of a queue's memory.
    fn is_large_part(&self, queue: QueueId, delivered: u64) -> bool {
        let has = || self.sum_sub_queues(Some(queue), |side| side.memory);
        delivered >= QUEUE_IN_FLIGHT_MIN
            && delivered * MESSAGE_ROW_BYTES as u64 > has() / DELIVERED_PART
    }

    /// The number of a partition's dead letters that have failed. The expired ones have had their
    /// rows since they were pushed.
    fn failed_dead_letters(&self, live: &Queue) -> u64 {
        let Some(partition) = &live.partition else { return 0 };
        let dead = live.sub_queue(SubQueue::Dead).expect("a partition has dead letters");
        self.queues[dead].counts.messages() - partition.dead.expired
    }

    /// The index in `quotas` of the quota that applies to a name.
    #[inline]
    pub(super) fn quota_of(&self, name: &[u8]) -> Option<usize> {
        if self.quotas.is_empty() { None } else { self.find_quota(name::namespace(name)).ok() }
    }

    pub(super) fn find_quota(&self, namespace: &[u8]) -> Result<usize, usize> {
        self.quotas.binary_search_by_key(&namespace, |row| &row.name)
    }

    pub(super) fn quota(&self, name: &[u8]) -> &Quota {
        self.quota_of(name).map_or(&Quota::NONE, |at| &self.quotas[at].quota)
    }

    /// The principal that set the namespace's current quota, if the request would raise or remove
    /// that quota.
    pub(in crate::machine) fn setter_of_raised(&self, request: &QueueQuota<'_>) -> Option<Setter> {
        let QuotaRow { quota: old, setter, .. } =
            &self.quotas[self.find_quota(request.namespace).ok()?];
        let new = Quota::only(request.quota).unwrap_or(Quota::NONE);
        let is_higher = new.messages_max > old.messages_max || new.bytes_max > old.bytes_max;
        (is_higher || (new.creates && !old.creates)).then_some(*setter)
    }

    /// Creates, replaces or removes a namespace's quota.
    pub(super) fn set_quota(
        &mut self,
        registry: &SessionRegistry,
        request: &QueueQuota<'_>,
    ) -> Result<(), Code> {
        if request.namespace.contains(&b'/') {
            return Err(Code::BadMessage);
        }

        self.quota_changes += 1;

        // An empty quota asks to remove the current one.
        let requested = if request.quota.is_empty() {
            None
        } else {
            let quota = Quota::only(request.quota).ok().filter(|it| it.policy.is_valid());
            Some(quota.ok_or(Code::PolicyUnfit)?)
        };

        // A quota records the principal that set it, who may then raise it without being an
        // administrator. Nobody has that right once a second principal has changed the quota, or
        // if it is set at a feature level that records no setters.
        let next_setter = |before: Setter| {
            before.after_change_by(registry.setter(request.call), registry.level())
        };
        match (self.find_quota(request.namespace), requested) {
            // The namespace has a quota, at index `at`.
            (Ok(at), Some(quota)) => {
                let row = &mut self.quotas[at];
                row.quota = quota;
                row.setter = next_setter(row.setter);
            }
            (Ok(at), None) if self.quotas[at].has_allowance() => {
                let row = &mut self.quotas[at];
                row.quota = Quota::NONE;
                row.setter = Setter::NOBODY;
            }
            (Ok(at), None) => {
                self.quotas.remove(at);
                self.recount_quotas();
            }

            // The namespace has none, and a new one belongs at index `at`.
            (Err(at), Some(quota)) => {
                if self.quotas.len() >= NAMESPACES_MAX {
                    return Err(Code::StateFull);
                }

                let setter = next_setter(Setter::NOBODY);
                self.quotas
                    .insert(at, QuotaRow { quota, setter, ..QuotaRow::new(request.namespace) });
                self.recount_quotas();
            }
            (Err(_), None) => {}
        }
        Ok(())
    }

    /// Recomputes each queue's quota index and each quota's usage, after a quota was added or
    /// removed.
    pub(super) fn recount_quotas(&mut self) {
        assert!(self.quotas.len() <= NAMESPACE_ROWS_MAX, "quotas are few");

        for row in &mut self.quotas {
            row.messages = 0;
            row.bytes = 0;
        }

        for queue in self.queues.ids() {
            let Some(row) = self.queues.get(queue) else { continue };
            let quota = self.quota_of(&row.name);

            // Dead letters and retained messages count towards the quota too.
            if let Some(at) = quota.filter(|_| !self.is_temporary(queue)) {
                self.quotas[at].messages += row.counts.messages();
                self.quotas[at].bytes += row.counts.bytes;
            }
            self.queues.rows_mut()[queue].quota = quota;
        }
    }
}

/// The queue to which messages are pushed. `queue` and `row` are `None` if it does not exist yet.
#[derive(Clone, Copy)]
struct PushTarget<'a> {
    name: &'a [u8],
    queue: Option<QueueId>,
    row: Option<&'a Queue>,
    policy: &'a Policy,
}

impl PushTarget<'_> {
    /// The error for a push that finds no room: `refusal`, or `Busy` if the policy asks producers
    /// to wait for room.
    #[inline(always)]
    fn when_full(self, refusal: Code) -> Code {
        if self.policy.when_full == WhenFull::Wait { Code::Busy } else { refusal }
    }
}
