//! Queues with at-least-once delivery, ordered by priority, then round-robin among message groups,
//! then first in, first out. `docs/guide/queues.md` has the rules.
//!
//! # How it works
//!
//! - A message is a handle in its queue's backlog, ordered by id (`messages.rs`). Its body is in a
//!   page (`bodies.rs`). It also has a `MessageRow` only if it needs more state, for example
//!   because it was delivered or is delayed.
//! - A message is pushed (`produce.rs`), delivered, and then acknowledged or failed (`delivery/`).
//!   (id, delivery) identifies a delivery for as long as it is in flight.
//! - A queue with a policy is a partition of a topic (`topics/`). Its dead letters and its retained
//!   messages are two more queues of the same name. [`SubQueue`] selects one of these three
//!   *sub-queues*.
//! - A partition of a subscription is a partition too. It gets a copy of each message of its
//!   topic's partition, and the copies share one body (`topics/subscriptions/`).
//!
//! # Invariants
//!
//! - A message is in one queue, and is exactly one of ready, in flight and delayed.
//! - No queue has both a deliverable message and a waiter for it, unless serving it was deferred
//!   (`apply/deferred.rs`).
//! - An empty queue without a policy has no row in the queue table. Only
//!   [`Queues::serve_and_prune`] and an acknowledgement remove a queue's row, and they remove only
//!   the queue that they act on.
//! - A message in flight is owned by the session that received it.
//!
//! # Late timers
//!
//! When more timers are due than one entry fires, a hidden or delayed message may become ready a
//! few entries late. Visibility timeouts and delays promise only a minimum. Acknowledgements,
//! waiters and message TTLs are checked against the clock, and are never late.
//!
//! # Sources
//!
//! Shreedhar and Varghese, Efficient Fair Queuing using Deficit Round Robin, 1995. Shares of
//! memory: Choudhury and Hahne, Dynamic Queue Length Thresholds, 1998.

mod by_id;
mod messages;
mod allowances;
pub(super) mod bodies;
mod produce;
pub(super) mod delivery;
mod foreign;
mod groups;
pub(super) mod topics;
pub(super) mod capacity;
mod labels;
pub(super) mod schedules;
mod change;
mod shares;
pub(super) mod show;
mod trace;
mod usage;
mod prefetch;
mod codec;
mod compat;
#[cfg(any(test, feature = "simulator"))]
mod inspect;

pub(super) use self::capacity::Pushed;
pub(super) use self::codec::QueueTable;
pub(super) use self::codec::normal::QueueRows;

use self::bodies::{Bodies, PageEvent};
use self::by_id::QueuesById;
use self::capacity::{QueueRoom, QuotaRow};
use self::codec::QueuesWalk;
use self::delivery::DeliveryId;
use self::groups::MessageGroup;
use self::labels::Memo;
use self::messages::{MessageHandle, MessageRow};
use self::schedules::Schedules;
use self::topics::Partition;
use self::topics::coordinator::Change;
use self::topics::subscriptions::Subscribers;
use self::trace::Transitions;
use super::collections::small_bytes::SmallBytes;
use super::collections::sorted::Sorted;
use super::collections::table::{Probe, Row, Table};
use super::context::{SessionCall, Verdict};
use super::sessions::{
    QueueId, QueueTimer, ReceiveOptions, SessionRegistry, WaitRequest, Waitlist,
};
use crate::budget::node::Shortage;
use crate::limits::{QUEUES_MAX, QUEUES_SPARE_MAX, SHARD_PARTITIONS_MAX, WAITERS_MAX};
use crate::machine::{ApplyContext, Outcome};
use crate::secret::Secret;
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Code;
use wire::command::QueueOp;
use wire::limits::LABEL_BYTES_MAX;
use wire::queues::{Policy, Receipt, SubQueue, Totals};

/// The policy version of a queue that is plain or missing. Every policy has a higher version.
const NO_POLICY: u64 = 0;

/// One shard's queues and their messages.
pub(super) struct Queues {
    queues: QueuesById,
    /// Rows of removed queues, kept to reuse their allocations. Many queues become empty after
    /// every message.
    #[allow(clippy::vec_box, reason = "they go back into the table as they are")]
    spare: Vec<Box<Queue>>,
    message_rows: Table<MessageRow>,
    groups: Table<MessageGroup>,
    memos: Table<Memo>,
    schedules: Schedules,
    bodies: Bodies,
    /// Namespace quotas, sorted by name.
    quotas: Vec<QuotaRow>,
    room: QueueRoom,
    /// A copy of the registry's shortage.
    pub(super) shortage: Shortage,
    /// The memory that the rows of all queues use, in bytes. `room` limits it.
    memory: u64,
    /// The maximum number of plain queues, and of waiters per queue. Both come from the cluster's
    /// settings.
    queues_max: usize,
    waiters_max: usize,
    /// Message counts over all queues, indexed by [`SubQueue`].
    counts: [Counts; 3],
    /// The number of topic partitions.
    partitions: usize,
    /// The number of partitions that their circuit breaker or dead-letter limit has stopped.
    halted_partitions: u64,
    /// The number of partitions that a topic coordinator manages ([`Partition::is_managed`]).
    managed_partitions: usize,
    /// Maps a topic's name to its pending creation, growth or deletion, for the topics that this
    /// shard coordinates.
    changes: BTreeMap<Box<[u8]>, Change>,
    /// Maps ([`Partition::control_due`], partition number) to the slot of each partition that has
    /// control messages to send.
    due_partitions: BTreeMap<(Elapsed, u64), QueueId>,
    /// Maps (session id, partition number) to partition 0 of each subscription that ends with a
    /// session.
    temporary_subscriptions: BTreeMap<([u8; 16], u64), QueueId>,
    /// Maps (slot of the topic's partition, partition number) to each subscription that is loading
    /// retained messages.
    backfills: BTreeMap<(QueueId, u64), QueueId>,
    /// The subscriptions' partitions that give way at their namespace's limits, by namespace and
    /// partition number. Derived state.
    droppers: BTreeMap<(Box<[u8]>, u64), QueueId>,
    /// The number of times that a quota or `droppers` has changed. Not replicated state.
    quota_changes: u64,
    /// The number of `GIVE_WAY` entries that have dropped a message. Not replicated state.
    pub(super) drops_on_request: u64,
    /// The copies that backfills have made, once the simulator has asked for them.
    #[cfg(any(test, feature = "simulator"))]
    pub(super) recorded_copies: Option<Vec<topics::BackfillCopy>>,
    /// Metrics over all queues, including removed ones. Not replicated state.
    totals: Totals,
    transitions: Transitions,
    /// True while a batch of writes is being applied. The batch has already been validated as a
    /// whole.
    is_in_write_batch: bool,
    /// The shard's range, while a split has yet to drop the queues outside it.
    pub(super) splits_to: Option<wire::layout::Range>,
    /// The slot of the queue that the last call used. Only a lookup cache: the next call often uses
    /// the same queue.
    last_used: QueueId,
    /// A scratch buffer for a call's receipts.
    gathered: Vec<Receipt>,
    walk: QueuesWalk,
}

/// The number of messages in each state, and the total size of their bodies.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
struct Counts {
    ready: u64,
    in_flight: u64,
    delayed: u64,
    bytes: u64,
}

impl Counts {
    fn messages(&self) -> u64 {
        self.ready + self.in_flight + self.delayed
    }
}

/// The number of a queue's ready messages at one priority.
#[derive(Clone, Copy)]
struct Depth {
    priority: u8,
    ready: u64,
}

/// The row of a plain queue that is in use, or of one sub-queue of a partition.
struct Queue {
    name: SmallBytes,
    side: SubQueue,
    /// The cached hash of `name` and `side`.
    probe: Probe,
    /// All messages, by id.
    backlog: Sorted<MessageHandle>,
    /// The ready messages that have no group, by priority and id.
    ungrouped: Sorted<u64>,
    /// Maps (priority, round-robin turn) to the slot of each message group that can deliver.
    turns: BTreeMap<(u8, u64), u32>,
    /// For each priority, the round-robin position of the messages that have no group. They compete
    /// with the groups in `turns`, and the lowest number is served first. A missing priority counts
    /// as 0, ahead of every group.
    ungrouped_turns: BTreeMap<u8, u64>,
    /// The number of ready messages at each priority.
    depths: Vec<Depth>,
    counts: Counts,
    /// The number of messages that are delayed after a failed delivery.
    retries: u64,
    groups: u64,
    /// The memory charged for the queue's messages, groups, memos and schedules, in bytes; 0 if it
    /// has none.
    memory: u64,
    waitlist: Waitlist,
    /// Waiting overflow consumers, which are served only while `waitlist` is empty.
    overflow: Waitlist,
    /// The topic partition's policy and state. Set only in the partition's live sub-queue.
    partition: Option<Box<Partition>>,
    /// The subscriptions of a topic's partition, once the topic has had one besides the default.
    subscribers: Option<Box<Subscribers>>,
    /// The slots of the partition's three sub-queues, indexed by [`SubQueue`]. Each of the three
    /// stores the same array.
    sub_queues: Option<[QueueId; 3]>,
    /// The index of the namespace's quota in [`Queues::quotas`].
    quota: Option<usize>,
    /// True while the queue accepts no message or schedule, because a change of its topic is in
    /// progress.
    awaits_topic_change: bool,
    /// The highest `Memo` number that is void. Memos up to this number belong to a deleted topic,
    /// and are ignored.
    memos_void_through: u64,
    /// The number of the queue's memos (records that map a label to a message id), excluding those
    /// of a deleted topic.
    memos: u64,
    /// Metrics. Not replicated state.
    totals: Totals,
}

impl Row for Box<Queue> {
    type Key = [u8];
    fn key(&self) -> &[u8] {
        &self.name
    }
}

impl Queue {
    #[cold]
    fn empty(probe: Probe) -> Box<Queue> {
        Box::new(Queue {
            name: SmallBytes::EMPTY,
            side: SubQueue::Live,
            probe,
            backlog: Sorted::default(),
            ungrouped: Sorted::default(),
            turns: BTreeMap::new(),
            ungrouped_turns: BTreeMap::new(),
            depths: Vec::new(),
            counts: Counts::default(),
            retries: 0,
            groups: 0,
            memory: 0,
            waitlist: Waitlist::EMPTY,
            overflow: Waitlist::EMPTY,
            partition: None,
            subscribers: None,
            sub_queues: None,
            quota: None,
            awaits_topic_change: false,
            memos_void_through: 0,
            memos: 0,
            totals: Totals::NONE,
        })
    }

    #[inline]
    fn policy(&self) -> &Policy {
        self.partition.as_ref().map_or(&Policy::PLAIN, |it| &it.policy)
    }

    /// The slot of one of the partition's sub-queues; `None` for a plain queue.
    #[inline]
    fn sub_queue(&self, side: SubQueue) -> Option<QueueId> {
        self.sub_queues.map(|sub_queues| sub_queues[side as usize])
    }

    #[inline]
    fn has_waiters(&self) -> bool {
        !(self.waitlist.is_empty() && self.overflow.is_empty())
    }
}

/// One of a queue's two waitlists.
#[derive(Clone, Copy)]
enum WaitlistKind {
    Ordinary,
    /// The waitlist of *overflow consumers*. They are served only while no ordinary consumer waits,
    /// and at least the policy's `overflow_min` messages are ready.
    Overflow,
}

impl WaitlistKind {
    #[inline]
    fn of(request: WaitRequest) -> WaitlistKind {
        if request.options().is_overflow { WaitlistKind::Overflow } else { WaitlistKind::Ordinary }
    }
}

/// The table key of a group, memo or schedule: its queue's slot, a kind byte, and its label.
struct LabelKey {
    bytes: [u8; LabelKey::LABEL_AT + LABEL_BYTES_MAX],
    length: usize,
}

impl LabelKey {
    const LABEL_AT: usize = 4 + 1;
    /// The kind byte of groups and schedules. Only memos have several kinds in one table.
    const NO_KIND: u8 = 0;

    fn new(queue: QueueId, kind: u8, label: &[u8]) -> LabelKey {
        assert!(label.len() <= LABEL_BYTES_MAX, "the label was validated");

        let length = LabelKey::LABEL_AT + label.len();
        let mut bytes = [kind; LabelKey::LABEL_AT + LABEL_BYTES_MAX];
        wire::bytes::put_u32_at(&mut bytes, 0, queue.0);
        bytes[LabelKey::LABEL_AT..length].copy_from_slice(label);
        LabelKey { bytes, length }
    }

    fn get(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Queues {
    pub(super) fn new(secret: Secret) -> Queues {
        Queues {
            queues: QueuesById::new(secret),
            spare: Vec::new(),
            message_rows: Table::new(secret),
            groups: Table::new(secret),
            memos: Table::new(secret),
            schedules: Schedules::new(secret),
            bodies: Bodies::default(),
            quotas: Vec::new(),
            room: QueueRoom::UNLIMITED,
            shortage: Shortage::NONE,
            memory: 0,
            queues_max: QUEUES_MAX,
            waiters_max: WAITERS_MAX,
            counts: Default::default(),
            partitions: 0,
            halted_partitions: 0,
            managed_partitions: 0,
            changes: BTreeMap::new(),
            due_partitions: BTreeMap::new(),
            temporary_subscriptions: BTreeMap::new(),
            backfills: BTreeMap::new(),
            droppers: BTreeMap::new(),
            quota_changes: 0,
            drops_on_request: 0,
            #[cfg(any(test, feature = "simulator"))]
            recorded_copies: None,
            totals: Totals::NONE,
            transitions: Transitions::default(),
            is_in_write_batch: false,
            splits_to: None,
            last_used: QueueId::NIL,
            gathered: Vec::new(),
            walk: QueuesWalk::default(),
        }
    }

    /// Sets the maximum number of plain queues, and of waiters per queue.
    pub(super) fn set_limits(&mut self, queues_max: usize, waiters_max: usize) {
        self.queues_max = queues_max;
        self.waiters_max = waiters_max;
    }

    pub(super) fn bodies(&self) -> &Bodies {
        &self.bodies
    }

    /// Returns the page events that the shard has not collected yet. Pages store message bodies.
    #[inline]
    pub(super) fn page_events(&mut self) -> &mut Vec<PageEvent> {
        &mut self.bodies.events
    }

    /// The waitlist, ordinary or overflow, in which this request waits.
    pub(super) fn waitlist(&mut self, queue: QueueId, request: WaitRequest) -> &mut Waitlist {
        self.waitlist_of_kind(queue, WaitlistKind::of(request))
    }

    #[inline]
    fn waitlist_of_kind(&mut self, queue: QueueId, kind: WaitlistKind) -> &mut Waitlist {
        let row = &mut self.queues.rows_mut()[queue];
        match kind {
            WaitlistKind::Ordinary => &mut row.waitlist,
            WaitlistKind::Overflow => &mut row.overflow,
        }
    }

    /// Applies a queue operation.
    pub(super) fn request(
        &mut self,
        registry: &mut SessionRegistry,
        call: SessionCall,
        op: &QueueOp<'_>,
        context: &mut ApplyContext<'_>,
    ) -> Verdict {
        // The token is the new message's id or the new version, or 0 if the operation has neither.
        let done = |token| Outcome::Done { token };
        let outcome = match op {
            // A pop, like a receive below, may wait, so it returns its own verdict.
            QueueOp::Pop(pop) => {
                let request = WaitRequest::Pop { visibility_ms: pop.visibility_ms };
                return self.receive(registry, call, pop.name, pop.wait_ms, request, context);
            }
            QueueOp::Push(push) => {
                let pushed = self.push(registry, push, context);
                pushed.map(done).or_else(|refusal| self.refuse(registry, refusal))
            }
            QueueOp::Ack(it) => self.ack(registry, call.session, it, context).map(|()| done(0)),
            QueueOp::Nack(it) => self.nack(registry, call.session, it, context).map(|()| done(0)),

            // The remaining operations need at least `Level::TOPICS`.
            _ if !registry.rules().topics => Err(Code::UnknownKind),
            QueueOp::Receive(receive) => {
                // A receive's stored result is needed only while its messages are in flight.
                if registry.rules().receives_free_results {
                    registry.forget_ended_deliveries(call.session, |it| self.is_in_flight(it));
                }

                // The leader has checked only that the first message needs no more memory.
                let mut options = ReceiveOptions::of(receive);
                if self.shortage.has(Shortage::SHARE) && registry.rules().single_redeliveries {
                    options.most = options.most.min(1);
                }

                let request = WaitRequest::Receive(options);
                let wait_ms = receive.wait_ms;
                return self.receive(registry, call, receive.name, wait_ms, request, context);
            }
            QueueOp::Send(send, None) => {
                let sent = self.send(registry, send, None, context);
                sent.or_else(|refusal| self.refuse(registry, refusal))
            }
            QueueOp::Send(send, Some(key)) => {
                let sent = self.send_keyed(registry, send, *key, context);
                sent.or_else(|refusal| self.refuse(registry, refusal))
            }
            QueueOp::Settle(it) => self.ack_or_nack(registry, call.session, it, context),
            QueueOp::Change(it) => self.change(registry, it, context),
            QueueOp::Configure(it) => self.configure(registry, it, context).map(done),
            QueueOp::Subscribe(it) => self.subscribe(registry, call.session, it, context).map(done),
            // A queue accepts no schedule while a change of its topic is in progress.
            QueueOp::Schedule(it) if self.awaits_topic_change(it.name) => Err(Code::Busy),
            QueueOp::Schedule(it) => self.schedule(registry, it).map(|()| done(0)),
            QueueOp::Mark(it) => self.store_offset(registry, it).map(|()| done(0)),
            QueueOp::Quota(it) => self.set_quota(registry, it).map(|()| done(0)),
        };

        // `Busy` is no final outcome, because the client retries the same call.
        match outcome {
            Ok(outcome) => Verdict::Now(outcome),
            Err(Code::Busy) => Verdict::NotYet,
            Err(code) => Verdict::Now(Outcome::refused(code)),
        }
    }

    /// Checks that one write of a batch would succeed, given the batch's earlier pushes in
    /// `pushed`.
    ///
    /// A refusal can change the state: a full subscription counts it or drops its oldest messages,
    /// and an overdue delivery is failed.
    ///
    /// # Errors
    /// The code with which the write would be refused.
    pub(super) fn validate(
        &mut self,
        registry: &mut SessionRegistry,
        session: u32,
        write: &QueueOp<'_>,
        pushed: &mut Pushed,
        context: &mut ApplyContext<'_>,
    ) -> Result<(), Code> {
        match write {
            QueueOp::Push(push) => self
                .validate_push(registry, push, self.queues.find(push.name), pushed)
                .map_err(|refusal| self.note_refusal(registry, refusal)),
            QueueOp::Send(send, None) => self
                .validate_send_in_batch(registry, send, pushed)
                .map_err(|refusal| self.note_refusal(registry, refusal)),
            QueueOp::Ack(ack) => {
                let delivery = DeliveryId::of_ack(ack);
                self.find_delivery_or_fail_overdue(registry, Some(session), delivery, context)?;
                Ok(())
            }
            QueueOp::Nack(nack) => {
                let delivery = DeliveryId::of_nack(nack);
                self.find_delivery_or_fail_overdue(registry, Some(session), delivery, context)?;
                Ok(())
            }
            _ => Err(Code::UnknownKind),
        }
    }

    /// Starts a batch of writes that were validated together. No write of the batch is then refused
    /// because of the effects of an earlier write.
    pub(super) fn begin_batch(&mut self) {
        assert!(!self.is_in_write_batch, "batches do not nest");
        self.is_in_write_batch = true;
    }

    pub(super) fn end_batch(&mut self) {
        assert!(self.is_in_write_batch, "it was begun");
        self.is_in_write_batch = false;
    }

    /// Handles a message's timer.
    pub(super) fn on_message_due(
        &mut self,
        registry: &mut SessionRegistry,
        id: u64,
        context: &mut ApplyContext<'_>,
    ) {
        let queue = self.message_due(registry, id);
        self.serve_and_prune(registry, queue, context);
    }

    /// Handles the timer of a message group, a partition, or a memo (an expiring record that maps a
    /// label to a message id).
    pub(super) fn on_due(
        &mut self,
        registry: &mut SessionRegistry,
        timer: QueueTimer,
        slot: u32,
        context: &mut ApplyContext<'_>,
    ) {
        let queue = match timer {
            QueueTimer::Group => self.group_due(registry, slot),
            QueueTimer::Partition => self.partition_due(registry, QueueId(slot)),
            QueueTimer::Memo => self.forget(registry, slot),
        };

        if timer == QueueTimer::Partition && self.is_drained(queue) {
            self.delete_partition(registry, queue, context).expect("it is empty");
            return;
        }

        self.serve_and_prune(registry, queue, context);
    }

    #[inline]
    fn probe(&self, name: &[u8], side: SubQueue) -> Probe {
        self.queues.probe(name).beside(side.number())
    }

    #[inline]
    fn find(&self, name: &[u8], side: SubQueue) -> Option<QueueId> {
        self.queues.find_at(&self.probe(name, side), name)
    }

    /// Like [`Queues::find`], but first tries the queue that the previous call used.
    ///
    /// # Errors
    /// If the queue does not exist, returns the hash (`Probe`) under which to insert it.
    #[inline]
    fn find_cached(&mut self, name: &[u8], side: SubQueue) -> Result<QueueId, Probe> {
        let cached = self.queues.get(self.last_used);
        let is_hit = cached.is_some_and(|row| row.side == side && *row.name == *name);
        if !is_hit {
            let probe = self.probe(name, side);
            self.last_used = self.queues.find_at(&probe, name).ok_or(probe)?;
        }
        Ok(self.last_used)
    }

    /// Checks that the queue limit allows `more` additional queues. Partitions that a topic
    /// coordinator manages have their own limit.
    #[inline]
    fn validate_room_for_queues(&self, more: usize) -> Result<(), Code> {
        if self.plain_queues() + more <= self.queues_max { Ok(()) } else { Err(Code::StateFull) }
    }

    #[inline]
    fn plain_queues(&self) -> usize {
        self.queues.len() - SubQueue::ALL.len() * self.managed_partitions
    }

    /// Checks that the shard has fewer than `SHARD_PARTITIONS_MAX` partitions. Partitions that a
    /// pending topic change has only reserved are not counted, so creating them later may take the
    /// shard past the limit.
    fn validate_room_for_partition(&self) -> Result<(), Code> {
        if self.partitions < SHARD_PARTITIONS_MAX && !self.shortage.has(Shortage::DATA) {
            Ok(())
        } else {
            Err(Code::StateFull)
        }
    }

    /// Finds or creates a queue. The caller must not leave a new queue unused.
    fn find_or_create_queue(&mut self, name: &[u8], side: SubQueue) -> QueueId {
        self.find_cached(name, side).unwrap_or_else(|probe| self.make_queue(probe, name, side))
    }

    #[inline]
    fn make_queue(&mut self, probe: Probe, name: &[u8], side: SubQueue) -> QueueId {
        let mut row = self.spare.pop().unwrap_or_else(|| Queue::empty(probe));
        row.name = name.into();
        row.side = side;
        row.probe = probe;
        row.quota = self.quota_of(name);
        self.queues.insert_at(probe, row)
    }

    /// Removes the row of a plain queue if it is unused.
    #[inline]
    fn prune_queue(&mut self, queue: QueueId) {
        let row = &self.queues[queue];
        if row.memory == 0
            && row.sub_queues.is_none()
            && !row.has_waiters()
            && !row.awaits_topic_change
        {
            assert!(row.backlog.is_empty(), "a message takes memory");

            let probe = row.probe;
            self.save_queue(queue);
            let mut row = self.queues.remove_at(probe, queue);

            row.totals = Totals::NONE;
            row.memos_void_through = 0;
            if self.spare.len() < QUEUES_SPARE_MAX {
                self.spare.push(row);
            }
        }
    }

    /// Updates the metrics of a queue and of the whole shard.
    #[inline]
    fn update_totals(&mut self, queue: QueueId, count: impl Fn(&mut Totals)) {
        count(&mut self.queues.rows_mut()[queue].totals);
        count(&mut self.totals);
    }
}
