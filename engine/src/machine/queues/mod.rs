//! Queues with at-least-once delivery, ordered by priority, then by each group's turn, then first in, first out.
//! `docs/guide/queues.md` has the rules.
//!
//! # How it works
//!
//! - A message is a handle in its queue's backlog, ordered by id (`messages.rs`). Its body is in a page (`bodies.rs`). It has a row of
//!   its own only when it does more than wait for its first delivery.
//! - A message is pushed (`produce.rs`), delivered, and then acknowledged or failed (`delivery/`). (id, delivery) identifies a
//!   delivery for as long as it is in flight.
//! - A queue with a policy is a partition of a topic (`topics/`). Its dead letters and its retained messages are two more queues of the
//!   same name. The three sub-queues are its *sides*.
//!
//! # Invariants
//!
//! - A message is in one queue, and is exactly one of ready, in flight and delayed.
//! - No queue has both a deliverable message and a waiter for it, unless serving it was deferred (`apply/deferred.rs`).
//! - An empty plain queue has no row. Only [`Queues::advance`] and an acknowledgement remove a row, and only their own queue's.
//! - A message in flight is owned by the session that received it.
//!
//! # Late timers
//!
//! When more timers are due than one entry fires, a hidden or delayed message may become ready a few entries late. Visibility timeouts
//! and delays promise only a minimum. Acknowledgements, waiters and message TTLs are checked against the clock, and are never late.
//!
//! # Sources
//!
//! Shreedhar and Varghese, Efficient Fair Queuing using Deficit Round Robin, 1995. Shares of memory: Choudhury and Hahne, Dynamic
//! Queue Length Thresholds, 1998.

mod messages;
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
mod prefetch;
mod codec;
mod compat;
#[cfg(any(test, feature = "simulator"))]
mod inspect;

pub(super) use self::capacity::Pushed;
pub(super) use self::codec::QueueTable;
pub(super) use self::codec::normal::QueueRows;

use self::bodies::{Bodies, PageNews};
use self::capacity::{QueueRoom, QuotaRow};
use self::codec::QueuesWalk;
use self::groups::MessageGroup;
use self::labels::Memo;
use self::messages::{Dossier, MessageHandle};
use self::schedules::Schedules;
use self::topics::Partition;
use self::topics::coordinator::Change;
use self::trace::Transitions;
use super::collections::slab::NIL;
use super::collections::small_bytes::SmallBytes;
use super::collections::sorted::Sorted;
use super::collections::table::{Probe, Row, Table};
use super::context::{SessionCall, Verdict};
use super::sessions::{Ask, Ledger, QueueTimer, Waitlist, Want};
use crate::level::Level;
use crate::limits::{QUEUES_MAX, QUEUES_SPARE_MAX, SHARD_PARTITIONS_MAX, WAITERS_MAX};
use crate::machine::{Outcome, Turn};
use crate::secret::Secret;
use crate::time::Elapsed;
use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use wire::Code;
use wire::limits::LABEL_BYTES_MAX;
use wire::message::QueueRequest;
use wire::queues::{Policy, Receipt, Side, Totals};

/// One shard's queues and their messages.
pub(super) struct Queues {
    queues: Table<Box<Queue>>,
    /// Rows of queues that are gone, with their memory: many a queue is empty after each message.
    #[allow(clippy::vec_box, reason = "they go back into the table as they are")]
    spare: Vec<Box<Queue>>,
    dossiers: Table<Dossier>,
    groups: Table<MessageGroup>,
    memos: Table<Memo>,
    schedules: Schedules,
    bodies: Bodies,
    /// By name.
    quotas: Vec<QuotaRow>,
    room: QueueRoom,
    /// What all queues take of that.
    memory: u64,
    /// The limits of the cluster's settings: plain queues, and the waiters of one queue.
    queues_max: usize,
    waiters_max: usize,
    /// By side.
    counts: [Counts; 3],
    /// How many queues are partitions, and how many of them deliver nothing for their breaker or their dead letters.
    partitions: usize,
    halted: u64,
    /// How many partitions are managed ([`Partition::is_managed`]).
    managed: usize,
    /// The creations, growths and deletions that this shard coordinates, by topic.
    changes: BTreeMap<Box<[u8]>, Change>,
    /// The slots of partitions that have mail to send, by [`Partition::due`] and number.
    agenda: BTreeMap<(Elapsed, u64), u32>,
    /// Of all queues that there were: no state.
    totals: Totals,
    transitions: Transitions,
    /// Writes are being done together, and were looked at before.
    is_batch: bool,
    /// The queue of the last call: often the next one is of the same. A slot, which decides nothing.
    last: u32,
    /// Where a call's receipts are gathered: no state.
    gathered: Vec<Receipt>,
    walk: QueuesWalk,
}

/// How many messages there are, by where they are, and what their bodies take.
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

/// A plain queue that has something, or a side of a partition.
struct Queue {
    name: SmallBytes,
    side: Side,
    /// Of its name and its side.
    probe: Probe,
    /// All its messages.
    backlog: Sorted<MessageHandle>,
    /// Those that are ready and in no group, by priority and id.
    loose: Sorted<u64>,
    /// The groups that can deliver, by priority and turn.
    turns: BTreeMap<(u8, u64), u32>,
    /// The turn of the loose ones among groups, by priority; none = at once.
    loose_turns: BTreeMap<u8, u64>,
    /// How many are ready, by priority.
    depths: Vec<(u8, u64)>,
    counts: Counts,
    /// How many are delayed after a delivery.
    retries: u64,
    groups: u64,
    /// What all its rows take, in bytes: 0 = it has none.
    memory: u64,
    waitlist: Waitlist,
    /// Who gets only what those leave.
    overflow: Waitlist,
    /// Of a partition's live side.
    partition: Option<Box<Partition>>,
    /// Of each side of a partition: the slots of all three.
    sides: Option<[u32; 3]>,
    /// Its place among the quotas.
    quota: Option<usize>,
    /// It takes no message and no schedule until a change of its topic has ended.
    is_held: bool,
    /// Its memos up to this number belong to a topic that was deleted.
    voided: u64,
    /// How many of its memos are not void.
    memos: u64,
    /// No state.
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
            side: Side::Live,
            probe,
            backlog: Sorted::default(),
            loose: Sorted::default(),
            turns: BTreeMap::new(),
            loose_turns: BTreeMap::new(),
            depths: Vec::new(),
            counts: Counts::default(),
            retries: 0,
            groups: 0,
            memory: 0,
            waitlist: Waitlist::EMPTY,
            overflow: Waitlist::EMPTY,
            partition: None,
            sides: None,
            quota: None,
            is_held: false,
            voided: 0,
            memos: 0,
            totals: Totals::NONE,
        })
    }

    #[inline]
    fn policy(&self) -> &Policy {
        self.partition.as_ref().map_or(&Policy::PLAIN, |it| &it.policy)
    }

    /// The slot of one of its partition's sides.
    #[inline]
    fn side(&self, side: Side) -> Option<u32> {
        self.sides.map(|sides| sides[side as usize])
    }

    #[inline]
    fn is_awaited(&self) -> bool {
        !(self.waitlist.is_empty() && self.overflow.is_empty())
    }
}

/// What a row is found by that has a label in a queue: the queue's slot, a kind, the label.
struct LabelKey {
    bytes: [u8; LabelKey::LABEL_AT + LABEL_BYTES_MAX],
    length: usize,
}

impl LabelKey {
    const LABEL_AT: usize = 4 + 1;

    fn new(queue: u32, kind: u8, label: &[u8]) -> LabelKey {
        assert!(label.len() <= LABEL_BYTES_MAX, "a label is vetted");
        let (mut bytes, length) =
            ([kind; LabelKey::LABEL_AT + LABEL_BYTES_MAX], LabelKey::LABEL_AT + label.len());
        wire::bytes::put_u32_at(&mut bytes, 0, queue);
        bytes[LabelKey::LABEL_AT..length].copy_from_slice(label);
        LabelKey { bytes, length }
    }

    fn get(&self) -> &[u8] {
        &self.bytes[..self.length]
    }
}

impl Queues {
    /// No queues.
    pub(super) fn new(secret: Secret) -> Queues {
        Queues {
            queues: Table::new(secret),
            spare: Vec::new(),
            dossiers: Table::new(secret),
            groups: Table::new(secret),
            memos: Table::new(secret),
            schedules: Schedules::new(secret),
            bodies: Bodies::default(),
            quotas: Vec::new(),
            room: QueueRoom::UNSAID,
            memory: 0,
            queues_max: QUEUES_MAX,
            waiters_max: WAITERS_MAX,
            counts: Default::default(),
            partitions: 0,
            halted: 0,
            managed: 0,
            changes: BTreeMap::new(),
            agenda: BTreeMap::new(),
            totals: Totals::NONE,
            transitions: Transitions::default(),
            is_batch: false,
            last: NIL,
            gathered: Vec::new(),
            walk: QueuesWalk::default(),
        }
    }

    /// Sets the most plain queues, and the most waiters of each queue.
    pub(super) fn set_limits(&mut self, queues_max: usize, waiters_max: usize) {
        (self.queues_max, self.waiters_max) = (queues_max, waiters_max);
    }

    pub(super) fn bodies(&self) -> &Bodies {
        &self.bodies
    }

    /// What became of pages, until somebody takes it.
    #[inline]
    pub(super) fn page_news(&mut self) -> &mut Vec<PageNews> {
        &mut self.bodies.news
    }

    /// Where a call waits that asks this of a queue.
    pub(super) fn waitlist(&mut self, queue: u32, ask: Ask) -> &mut Waitlist {
        let row = &mut self.queues.rows_mut()[queue];
        if ask.want().is_overflow { &mut row.overflow } else { &mut row.waitlist }
    }

    /// Does what a call asks for.
    pub(super) fn request(
        &mut self,
        ledger: &mut Ledger,
        asked: SessionCall,
        request: &QueueRequest<'_>,
        turn: &mut Turn<'_>,
    ) -> Verdict {
        let done = |token| Outcome::Done { token };
        let outcome = match request {
            QueueRequest::QueuePop(it) => {
                let ask = Ask::Pop { visibility_ms: it.visibility_ms };
                return self.receive(ledger, asked, (it.name, it.wait_ms), ask, turn);
            }
            QueueRequest::QueuePush(it) => self.push(ledger, it, turn).map(done),
            QueueRequest::QueueAck(it) => {
                self.ack(ledger, asked.session, it, turn).map(|()| done(0))
            }
            QueueRequest::QueueNack(it) => {
                self.nack(ledger, asked.session, it, turn).map(|()| done(0))
            }
            _ if ledger.level() < Level::TOPICS => Err(Code::UnknownKind),
            QueueRequest::QueueReceive(it) => {
                if ledger.level() >= Level::INCARNATIONS {
                    ledger.forget_ended_deliveries(asked.session, |it| self.is_in_flight(it));
                }
                return self.receive(
                    ledger,
                    asked,
                    (it.name, it.wait_ms),
                    Ask::Receive(Want::of(it)),
                    turn,
                );
            }
            QueueRequest::QueueSend(it) => self.send(ledger, it, None, turn),
            QueueRequest::QueueSendKeyed(it) => self.send_keyed(ledger, it, turn),
            QueueRequest::QueueSettle(it) => self.settle(ledger, asked.session, it, turn),
            QueueRequest::QueueChange(it) => self.change(ledger, it, turn),
            QueueRequest::QueueConfigure(it) => self.configure(ledger, it, turn).map(done),
            QueueRequest::QueueSchedule(it) if self.is_held(it.name) => Err(Code::Busy),
            QueueRequest::QueueSchedule(it) => self.schedule(ledger, it).map(|()| done(0)),
            QueueRequest::QueueMark(it) => self.mark(ledger, it).map(|()| done(0)),
            QueueRequest::QueueQuota(it) => self.set_quota(ledger, it).map(|()| done(0)),
            // `apply/proxied.rs` unwraps these two.
            QueueRequest::QueueReceiveAs(_)
            | QueueRequest::QueueSettleAs(_)
            | QueueRequest::QueueShow(_)
            | QueueRequest::QueuePeek(_)
            | QueueRequest::QueueList(_) => Err(Code::UnknownKind),
        };
        match outcome {
            Ok(outcome) => Verdict::Now(outcome),
            Err(Code::Busy) => Verdict::NotYet,
            Err(code) => Verdict::Now(Outcome::refused(code)),
        }
    }

    /// Whether a write would be done now, beside pushes before it.
    ///
    /// # Errors
    /// What it would be refused with.
    pub(super) fn vet(
        &mut self,
        ledger: &mut Ledger,
        by: u32,
        write: &QueueRequest<'_>,
        pushed: &mut Pushed,
        turn: &mut Turn<'_>,
    ) -> Result<(), Code> {
        match write {
            QueueRequest::QueuePush(it) => {
                self.vet_push(ledger, it, self.queues.find(it.name), pushed)
            }
            QueueRequest::QueueSend(it) => self.vet_send_in_batch(ledger, it, pushed),
            QueueRequest::QueueAck(it) => {
                self.delivered(ledger, Some(by), it.name, it.id, it.delivery, turn).map(drop)
            }
            QueueRequest::QueueNack(it) => {
                self.delivered(ledger, Some(by), it.name, it.id, it.delivery, turn).map(drop)
            }
            _ => Err(Code::UnknownKind),
        }
    }

    /// The writes that follow were looked at together: none is refused for what those before it did.
    pub(super) fn begin_batch(&mut self) {
        assert!(!self.is_batch, "no batch has a batch");
        self.is_batch = true;
    }

    pub(super) fn end_batch(&mut self) {
        assert!(self.is_batch, "it was begun");
        self.is_batch = false;
    }

    /// A message's timer fired.
    pub(super) fn on_message_due(&mut self, ledger: &mut Ledger, id: u64, turn: &mut Turn<'_>) {
        let queue = self.message_due(ledger, id);
        self.advance(ledger, queue, turn);
    }

    /// Another timer fired.
    pub(super) fn on_due(
        &mut self,
        ledger: &mut Ledger,
        timer: QueueTimer,
        slot: u32,
        turn: &mut Turn<'_>,
    ) {
        let queue = match timer {
            QueueTimer::Group => self.group_due(ledger, slot),
            QueueTimer::Partition => self.partition_due(ledger, slot),
            QueueTimer::Memo => self.forget(ledger, slot),
        };
        self.advance(ledger, queue, turn);
    }

    #[inline]
    fn probe(&self, name: &[u8], side: Side) -> Probe {
        self.queues.probe(name).beside(side.number())
    }

    #[inline]
    fn find(&self, name: &[u8], side: Side) -> Option<u32> {
        self.queues.find_at(&self.probe(name, side), name)
    }

    /// The same, of the queue that a call names.
    ///
    /// # Errors
    /// Where it would be.
    #[inline]
    fn find_called(&mut self, name: &[u8], side: Side) -> Result<u32, Probe> {
        if !self.queues.get(self.last).is_some_and(|row| row.side == side && *row.name == *name) {
            let probe = self.probe(name, side);
            self.last = self.queues.find_at(&probe, name).ok_or(probe)?;
        }
        Ok(self.last)
    }

    /// Whether there is room for so many more queues. Managed partitions have a limit of their own.
    #[inline]
    fn vet_queues(&self, more: usize) -> Result<(), Code> {
        if self.plain_queues() + more <= self.queues_max { Ok(()) } else { Err(Code::StateFull) }
    }

    #[inline]
    fn plain_queues(&self) -> usize {
        self.queues.len() - Side::ALL.len() * self.managed
    }

    /// Whether there is room for another partition. Changes in progress may pass the limit by what they reserved.
    fn vet_partition(&self) -> Result<(), Code> {
        if self.partitions < SHARD_PARTITIONS_MAX { Ok(()) } else { Err(Code::StateFull) }
    }

    /// The queue of a name, made if need be. Whoever makes one puts something in.
    fn queue(&mut self, name: &[u8], side: Side) -> u32 {
        self.find_called(name, side).unwrap_or_else(|probe| self.make_queue(probe, name, side))
    }

    #[inline]
    fn make_queue(&mut self, probe: Probe, name: &[u8], side: Side) -> u32 {
        let mut row = self.spare.pop().unwrap_or_else(|| Queue::empty(probe));
        (row.name, row.side, row.probe, row.quota) =
            (name.into(), side, probe, self.quota_of(name));
        self.queues.insert_at(probe, row)
    }

    /// Forgets a plain queue with nothing left in it.
    #[inline]
    fn prune_queue(&mut self, queue: u32) {
        let row = &self.queues[queue];
        if row.memory == 0 && row.sides.is_none() && !row.is_awaited() && !row.is_held {
            assert!(row.backlog.is_empty(), "a message takes memory");
            let probe = row.probe;
            self.keep_queue(queue);
            let mut row = self.queues.remove_at(probe, queue);
            (row.totals, row.voided) = (Totals::NONE, 0);
            if self.spare.len() < QUEUES_SPARE_MAX {
                self.spare.push(row);
            }
        }
    }

    /// Counts something for people.
    #[inline]
    fn total(&mut self, queue: u32, count: impl Fn(&mut Totals)) {
        count(&mut self.queues.rows_mut()[queue].totals);
        count(&mut self.totals);
    }
}
