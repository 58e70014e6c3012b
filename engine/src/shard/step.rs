//! The context of one step of a shard: the time, the engine's shared state, and the effects to
//! produce.

use super::clients::caller::{Caller, CallerFlags};
use super::clients::connections::Conns;
use super::clients::refusals::Reason;
use super::clients::responder::Responder;
use super::envelopes::Envelopes;
use super::held::Held;
use super::rooms::Rooms;
use crate::controller::Controller;
use crate::effects::Effects;
use crate::health::{Fitness, WallClock};
use crate::level::Kinds;
use crate::limits::ENTRY_PAYLOAD_BYTES_MAX;
use crate::machine::meta::Capacity;
use crate::machine::{Receipts, Wake};
use crate::outage::Readings;
use crate::peers::Peers;
use crate::peers::links::Links;
use crate::raft::{Output, ReadMode};
use crate::share::Roster;
use crate::time::Time;
use crate::wal::Wal;
use alloc::string::String;
use alloc::vec::Vec;
use wire::cache::ops::{self, Failure};
use wire::cache::steps::results;
use wire::layout::Layout;
use wire::message::{QueueRows, ShardLayout};
use wire::queues::Row;
use wire::request::Family;
use wire::{Code, Request};

/// The WAL space of an entry besides its payload, including its share of a record header, in bytes.
pub(super) const ENTRY_ROOM_BYTES: usize = 2 * crate::entry::ENTRY_HEADER_BYTES;

/// Everything that a step may use besides its shard.
pub struct Step<'a> {
    /// The time at which the input arrived.
    pub now: Time,
    /// The state that all shards of the engine share.
    pub shared: &'a mut Shared,
    /// The outputs for the engine's driver to carry out.
    pub effects: &'a mut Effects,
}

/// State shared by all shards of an engine: the WAL, the client connections, the peers, and
/// reusable scratch space.
pub struct Shared {
    /// The engine's index, which is the same on every node that has these shards.
    pub engine: u32,
    /// The number of shards at the cluster's bootstrap or restore.
    pub bootstrap_shards: u32,
    /// The latest shard layout that the meta shard or a local replica has applied. Only
    /// [`Shared::raise_layout`] changes it.
    pub layout: Layout,
    /// The entry kinds that this build supports.
    pub kinds: Kinds,
    /// The configured way of making reads linearizable.
    pub reads: ReadMode,
    /// The engine's WAL.
    pub wal: Wal,
    /// The clients' connections.
    pub conns: Conns,
    /// The state of this engine's peers: the engines with the same index on the other nodes.
    pub(crate) peers: Peers,
    /// The windows and queues of the links to those peers.
    pub(crate) links: Links,
    /// The fitness of each node to lead and to count towards a healthy majority.
    pub(crate) fitness: Fitness,
    /// The memory and disk of this node and its peers.
    pub(crate) rooms: Rooms,
    /// The rates to which writes are slowed.
    pub(crate) controller: Controller,
    /// True if a follower may be waiting for a snapshot file that has not been started.
    pub(crate) is_snapshot_awaited: bool,
    /// The expiry clock of each of this engine's shards, as its leader last reported it.
    pub(crate) readings: Readings,
    /// Peer messages that may be sent only after a WAL sync.
    pub held: Held,
    /// The messages to other shards that were produced in this event loop iteration.
    pub envelopes: Envelopes,
    /// Raft's output; empty between steps.
    pub out: Output,
    /// Scratch space for the waiting calls that an entry completes; empty between steps.
    pub wakes: Vec<Wake>,
    /// A reusable buffer for payloads and keys.
    pub scratch: Vec<u8>,
    /// The total size of the log entries proposed in this event loop iteration, in bytes. They are
    /// appended to the WAL when the iteration ends.
    pub proposed_bytes: usize,
    /// True if a shard may add a learner in this loop iteration. Only one learner catches up at a
    /// time.
    pub may_add_learner: bool,
    /// The memory and disk space for each shard's queues, in an even division.
    pub queue_share: QueueBudget,
    /// The operator's choices on room, from this engine's copy of the meta shard's state.
    pub capacity: Capacity,
    /// The tenants, from the same copy.
    pub roster: Roster,
    /// The interval at which a shard's replicas compare hashes of their state.
    pub check_every: crate::time::Duration,
    /// The last reading of this node's wall clock.
    pub wall_clock: Option<WallClock>,
    /// The wall clock of the majority of the voting nodes, which schedules follow.
    pub(crate) majority_clock: Option<WallClock>,
}

/// The memory and disk budget of queues, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueBudget {
    /// The memory limit for message handles and other rows. Above this limit, pushes are refused.
    pub rows_bytes: u64,
    /// The memory limit for pages of message bodies. Above this limit, pages are evicted to files.
    pub pages_bytes: u64,
    /// The disk space limit for message bodies. Above this limit, pushes are refused.
    pub disk_bytes: u64,
}

impl QueueBudget {
    /// A budget that is larger than any test needs.
    pub const AMPLE: QueueBudget = QueueBudget::of(1 << 40, 1 << 50);

    /// Creates a budget with `bytes` of memory in total, of which a quarter is for pages of message
    /// bodies.
    pub const fn of(bytes: u64, disk_bytes: u64) -> QueueBudget {
        QueueBudget { rows_bytes: bytes - bytes / 4, pages_bytes: bytes / 4, disk_bytes }
    }

    /// Divides this budget into `count` equal shares, and returns one share.
    #[must_use]
    pub fn among(self, count: usize) -> QueueBudget {
        let count = count.max(1) as u64;
        QueueBudget {
            rows_bytes: self.rows_bytes / count,
            pages_bytes: self.pages_bytes / count,
            disk_bytes: self.disk_bytes / count,
        }
    }
}

impl Shared {
    /// Creates the initial state, for a cluster of one shard.
    pub fn new(engine: u32, kinds: Kinds, reads: ReadMode, wal: Wal) -> Shared {
        Shared {
            engine,
            bootstrap_shards: 1,
            layout: Layout::even(1),
            kinds,
            reads,
            wal,
            conns: Conns::default(),
            peers: Peers::default(),
            links: Links::default(),
            fitness: Fitness::default(),
            rooms: Rooms::default(),
            controller: Controller::default(),
            is_snapshot_awaited: false,
            readings: Readings::default(),
            held: Held::default(),
            envelopes: Envelopes::default(),
            out: Output::default(),
            wakes: Vec::new(),
            scratch: Vec::new(),
            proposed_bytes: 0,
            may_add_learner: false,
            queue_share: QueueBudget::AMPLE,
            capacity: Capacity::default(),
            roster: Roster::default(),
            check_every: crate::limits::CHECK_EVERY,
            wall_clock: None,
            majority_clock: None,
        }
    }

    /// Adopts a shard layout and announces it to clients, if it is newer than the known one. Call
    /// it before any reply that depends on that layout.
    pub fn raise_layout(&mut self, layout: Layout, effects: &mut Effects) {
        if layout > self.layout {
            self.layout = layout;
            let announcement = ShardLayout::of(self.bootstrap_shards, layout);
            self.responder(effects).announce(announcement);
        }
    }

    /// Returns the wall clock time in milliseconds since the Unix epoch, or `None` before the
    /// engine's first wall clock reading.
    pub(crate) fn unix_ms(&self, now: Time) -> Option<u64> {
        self.wall_clock.map(|clock| clock.read(now))
    }

    /// Returns a `Responder` that writes replies to clients.
    pub fn responder<'a>(&'a mut self, effects: &'a mut Effects) -> Responder<'a> {
        Responder::new(&mut self.conns, &mut effects.clients)
    }

    /// The read mode that is in effect now: the configured one, or `ReadIndex` while clock drift is
    /// detected.
    pub fn reads(&self, now: Time) -> ReadMode {
        self.peers.reads(now, self.reads)
    }
}

impl Step<'_> {
    /// True if the WAL has room for one more entry, besides those already proposed in this loop
    /// iteration.
    pub(super) fn has_room(&self, payload_bytes: usize) -> bool {
        self.shared.wal.has_room(self.shared.proposed_bytes + payload_bytes + ENTRY_ROOM_BYTES)
    }

    /// Reserves WAL space for a proposed entry.
    pub(super) fn take_room(&mut self, payload_bytes: usize) {
        assert!(payload_bytes <= ENTRY_PAYLOAD_BYTES_MAX, "a request's size is validated");
        self.shared.proposed_bytes += payload_bytes + ENTRY_ROOM_BYTES;
    }

    /// The read mode that is in effect now.
    pub(super) fn reads(&self) -> ReadMode {
        self.shared.reads(self.now)
    }

    /// Replies with a receipt for each message or cache operation of a request. If an operation
    /// lacked room, `explain` may name the limit.
    pub(super) fn reply_with_receipts(
        &mut self,
        to: Caller,
        receipts: &Receipts,
        explain: impl FnOnce(&Step<'_>) -> Option<String>,
    ) {
        assert!(receipts.iter().len() > 0, "something was asked for");
        let rows = &mut self.shared.scratch;
        rows.clear();

        // An operation in a list of cache operations is refused by its receipt, not by an error.
        let full = ops::to_receipt(Err(Failure::Full));
        let mut refused = 0;
        for receipt in receipts.iter() {
            receipt.write(rows);
            refused += u64::from(receipt == full);
        }

        let mut explanation = String::new();
        if refused > 0 && Request::facts_of(to.kind).is_some_and(|it| it.family == Family::Cache) {
            self.shared.conns.count_refusals(Reason::Code(Code::StateFull), refused);
            explanation = explain(self).unwrap_or_default();
        }

        let Shared { conns, scratch: rows, .. } = &mut *self.shared;
        Responder::new(conns, &mut self.effects.clients)
            .reply(to, QueueRows::KIND, |b| QueueRows::encode_explained(rows, &explanation, b));
    }

    /// Replies with the rows of groups of steps. `explain` words the reason if one lacked room.
    pub(super) fn reply_with_results(
        &mut self,
        to: Caller,
        rows: &[u8],
        explain: impl FnOnce(&Step<'_>) -> Option<String>,
    ) {
        if to.has(CallerFlags::REFUNDABLE) {
            self.shared.conns.refund_unanswered(to, rows);
        }

        let statuses = results::Row::each(rows).map_while(Result::ok).map(|it| it.status);
        let refused = statuses.filter(|it| *it == results::Status::Full).count();

        let mut explanation = String::new();
        if refused > 0 {
            self.shared.conns.count_refusals(Reason::Code(Code::StateFull), refused as u64);
            explanation = explain(self).unwrap_or_default();
        }
        self.responder()
            .reply(to, QueueRows::KIND, |b| QueueRows::encode_explained(rows, &explanation, b));
    }

    /// Returns a `Responder` that writes replies to clients.
    pub(super) fn responder(&mut self) -> Responder<'_> {
        self.shared.responder(self.effects)
    }
}
