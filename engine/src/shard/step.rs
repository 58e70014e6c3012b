//! One step of a shard: when it is, what of the engine it may touch, and what the world is to do.

use super::clients::caller::Caller;
use super::clients::connections::Conns;
use super::clients::responder::Responder;
use super::held::Held;
use super::parcels::Parcels;
use crate::effects::Effects;
use crate::level::Kinds;
use crate::limits::ENTRY_PAYLOAD_BYTES_MAX;
use crate::machine::{Receipts, Wake};
use crate::outage::Readings;
use crate::peers::Peers;
use crate::raft::{Output, ReadMode};
use crate::time::Time;
use crate::wal::Journal;
use alloc::vec::Vec;
use wire::layout::Layout;
use wire::message::{QueueRows, ShardLayout};
use wire::queues::Row;

/// The WAL space of an entry besides its payload, including its share of a record header, in bytes.
pub(super) const ENTRY_ROOM_BYTES: usize = 2 * crate::entry::ENTRY_HEADER_BYTES;

/// What a step may touch besides its shard.
pub struct Step<'a> {
    /// When the input was seen.
    pub now: Time,
    /// What it shares with all shards of its engine.
    pub shared: &'a mut Shared,
    /// What the world is to do.
    pub effects: &'a mut Effects,
}

/// What all shards of an engine share: its one journal, its clients, its twins, and scratch space that is used again.
pub struct Shared {
    /// The engine of every node that keeps these groups.
    pub engine: u32,
    /// The number of shards at the cluster's bootstrap or restore.
    pub birth_shards: u32,
    /// The latest layout that the meta shard or a replica here has applied. Only [`Shared::raise_layout`] changes it.
    pub layout: Layout,
    /// What the build knows.
    pub kinds: Kinds,
    /// How reads are to be made linearizable.
    pub reads: ReadMode,
    /// The engine's journal.
    pub journal: Journal,
    /// The clients' connections.
    pub conns: Conns,
    /// The engine's twins on the other nodes.
    pub(crate) peers: Peers,
    /// Its groups' expiry clocks, as their leaders last reported them.
    pub(crate) readings: Readings,
    /// Messages that wait for a sync.
    pub held: Held,
    /// What goes to the leaders of other groups.
    pub parcels: Parcels,
    /// What consensus says; empty between steps.
    pub out: Output,
    /// Space for whom an entry wakes; empty between steps.
    pub wakes: Vec<Wake>,
    /// Space for payloads and keys.
    pub scratch: Vec<u8>,
    /// Bytes of entries that were proposed in this turn and will go to the journal at its end.
    pub proposed: usize,
    /// Whether a learner may be added in this turn: one at a time catches up.
    pub may_add: bool,
    /// What the queues of each shard may take of memory.
    pub queue_share: QueueBudget,
    /// The time between two state checks of a shard.
    pub check_every: crate::time::Duration,
    /// What the calendar showed at some moment, in milliseconds since 1970.
    pub calendar: Option<(Time, u64)>,
}

/// What queues may take of memory and of the disk, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueBudget {
    /// For handles of messages and other rows. Past it pushes are refused.
    pub rows_bytes: u64,
    /// For pages of bodies. Past it they lie in files.
    pub pages_bytes: u64,
    /// For bodies on the disk. Past it pushes are refused.
    pub disk_bytes: u64,
}

impl QueueBudget {
    /// More than any test needs.
    pub const AMPLE: QueueBudget = QueueBudget::of(1 << 40, 1 << 50);

    /// So much memory in all, and so much of the disk.
    pub const fn of(bytes: u64, disk_bytes: u64) -> QueueBudget {
        QueueBudget { rows_bytes: bytes - bytes / 4, pages_bytes: bytes / 4, disk_bytes }
    }

    /// The share of one among so many.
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
    /// What nothing has happened to yet, around a journal, in a cluster of one shard.
    pub fn new(engine: u32, kinds: Kinds, reads: ReadMode, journal: Journal) -> Shared {
        Shared {
            engine,
            birth_shards: 1,
            layout: Layout::even(1),
            kinds,
            reads,
            journal,
            conns: Conns::default(),
            peers: Peers::default(),
            readings: Readings::default(),
            held: Held::default(),
            parcels: Parcels::default(),
            out: Output::default(),
            wakes: Vec::new(),
            scratch: Vec::new(),
            proposed: 0,
            may_add: false,
            queue_share: QueueBudget::AMPLE,
            check_every: crate::limits::CHECK_EVERY,
            calendar: None,
        }
    }

    /// Adopts a layout if it is later than the known one. Call it before any reply that depends on that layout.
    pub fn raise_layout(&mut self, layout: Layout, effects: &mut Effects) {
        if layout > self.layout {
            self.layout = layout;
            let announcement = ShardLayout::of(self.birth_shards, layout);
            self.responder(effects).announce(announcement);
        }
    }

    /// What the calendar shows, in milliseconds since 1970, if anybody told it.
    pub(crate) fn unix_ms(&self, now: Time) -> Option<u64> {
        self.calendar.map(|(at, unix_ms)| unix_ms + now.0.saturating_sub(at.0) / 1_000_000)
    }

    /// The responder, to answer clients.
    pub fn responder<'a>(&'a mut self, effects: &'a mut Effects) -> Responder<'a> {
        Responder::new(&mut self.conns, &mut effects.clients)
    }

    /// How reads are made linearizable just now.
    pub fn reads(&self, now: Time) -> ReadMode {
        self.peers.reads(now, self.reads)
    }
}

impl Step<'_> {
    /// Whether the journal has room for one more entry, beside what this turn proposed already.
    pub(super) fn has_room(&self, payload_bytes: usize) -> bool {
        self.shared.journal.has_room(self.shared.proposed + payload_bytes + ENTRY_ROOM_BYTES)
    }

    /// Takes that room.
    pub(super) fn take_room(&mut self, payload_bytes: usize) {
        assert!(payload_bytes <= ENTRY_PAYLOAD_BYTES_MAX, "a request is vetted");
        self.shared.proposed += payload_bytes + ENTRY_ROOM_BYTES;
    }

    /// How reads are made linearizable just now.
    pub(super) fn reads(&self) -> ReadMode {
        self.shared.reads(self.now)
    }

    /// Answers with what was done for each of several messages.
    pub(super) fn receipts(&mut self, to: Caller, receipts: &Receipts) {
        assert!(receipts.iter().len() > 0, "something was asked for");
        let Shared { conns, scratch: rows, .. } = &mut *self.shared;
        rows.clear();
        receipts.iter().for_each(|receipt| receipt.write(rows));
        Responder::new(conns, &mut self.effects.clients)
            .reply(to, QueueRows::KIND, |b| QueueRows { cursor: 0, rows }.encode(b));
    }

    /// The responder, to answer clients.
    pub(super) fn responder(&mut self) -> Responder<'_> {
        self.shared.responder(self.effects)
    }
}
