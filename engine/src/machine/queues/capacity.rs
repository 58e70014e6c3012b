//! Capacity limits: a queue's policy, a namespace's quota, and the shard's share of the nodes' memory and disks.
//!
//! A queue grows only while it uses less than [`QUEUE_SHARE_OF_FREE`] times the free space. So a small queue finds room however many
//! others are full. Deliveries need memory too, and may use somewhat more of it.

use super::{Queue, Queues};
use crate::limits::{
    DELIVERY_SHARE_OF_FREE, NAMESPACES_MAX, PAGE_BYTES_MAX, QUEUE_FLIGHTS_MIN, QUEUE_SHARE_OF_FREE,
};
use crate::machine::sessions::Ledger;
use crate::machine::tenancy::Setter;
use crate::mutant::{self, Mutant};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader};
use wire::message::QueueQuota;
use wire::queues::{Draft, Policy, Quota, Row, Side, WhenFull};
use wire::{Code, name};

/// What rows are counted as, in bytes, with their places in tables, orders and timers.
pub(super) const HANDLE_BYTES: i64 = 48;
pub(super) const DOSSIER_BYTES: i64 = 384;
pub(super) const GROUP_BYTES: i64 = 384;
pub(super) const MEMO_BYTES: i64 = 256;
pub(super) const SCHEDULE_BYTES: i64 = 5 << 10;

/// A shard's share of the memory and the disk for queues, as its leader said: the payload of a
/// [`QUEUE_ROOM`](crate::entry::kind::QUEUE_ROOM) entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct QueueRoom {
    /// What the rows of all queues may take, in bytes.
    pub rows_bytes: u64,
    /// The size of a page of bodies.
    pub page_bytes: u32,
    /// What the bodies of all queues may take, in bytes. Level 12 knows no such limit, and none is not written.
    pub bodies_bytes: u64,
}

impl QueueRoom {
    /// Before a leader said anything.
    pub const UNSAID: QueueRoom =
        QueueRoom { rows_bytes: u64::MAX, page_bytes: PAGE_BYTES_MAX, bodies_bytes: u64::MAX };

    /// Its bytes.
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

/// A namespace that has a quota, and what its queues have.
pub(super) struct QuotaRow {
    pub(super) name: Box<[u8]>,
    pub(super) quota: Quota,
    pub(super) setter: Setter,
    pub(super) messages: u64,
    pub(super) bytes: u64,
}

/// What those pushes bring that are done together.
#[derive(Clone, Copy, Default, Debug)]
pub(in crate::machine) struct Pushed {
    pub(in crate::machine) count: usize,
    pub(super) bytes: u64,
}

impl Pushed {
    #[inline]
    pub(super) fn add(&mut self, draft: &Draft<'_>) {
        self.count += 1;
        self.bytes += draft.body(0).bytes() as u64;
    }
}

impl Queues {
    /// What the rows of all queues take, and what they may.
    #[inline]
    pub(in crate::machine) fn room(&self) -> (u64, QueueRoom) {
        (self.memory, self.room)
    }

    /// What the bodies of all queues take, in bytes.
    #[inline]
    pub(in crate::machine) fn bodies_bytes(&self) -> u64 {
        self.counts.iter().map(|side| side.bytes).sum()
    }

    /// What all sides of a queue have of something.
    #[inline]
    pub(super) fn of_sides(&self, queue: Option<u32>, has: impl Fn(&Queue) -> u64) -> u64 {
        queue.map_or(0, |queue| match self.queues[queue].sides {
            Some(sides) => sides.iter().map(|side| has(&self.queues[*side])).sum(),
            None => has(&self.queues[queue]),
        })
    }

    pub(in crate::machine) fn set_room(&mut self, payload: &[u8]) {
        self.room = QueueRoom::decode(payload).unwrap_or(self.room);
    }

    /// Whether a queue takes so much more.
    #[inline(always)]
    pub(super) fn vet_room(
        &self,
        name: &[u8],
        queue: Option<u32>,
        pushed: &Pushed,
    ) -> Result<(), Code> {
        if self.is_batch {
            return Ok(());
        }
        let (row, count) = (queue.map(|queue| &self.queues[queue]), pushed.count as u64);
        let policy = row.map_or(&Policy::PLAIN, |row| row.policy());
        if row.is_some_and(|row| row.is_held) {
            return Err(Code::Busy);
        }
        let full = |code| Err(if policy.when_full == WhenFull::Wait { Code::Busy } else { code });
        if let Some(at) = row.map_or_else(|| self.quota_of(name), |row| row.quota) {
            let QuotaRow { quota, messages, bytes, .. } = &self.quotas[at];
            if !quota.creates && self.version(queue) == 0 {
                return Err(Code::TopicUnknown);
            }
            if messages + for_quota(count) > quota.messages_max
                || bytes + pushed.bytes > quota.bytes_max
            {
                return full(Code::NamespaceFull);
            }
        }
        // Dead letters and kept messages take their room on the disk, too.
        let bytes = self.of_sides(queue, |side| side.counts.bytes);
        match row {
            None => self.vet_queues(1)?,
            Some(row)
                if row.counts.messages() + count > policy.messages_max
                    || bytes + pushed.bytes > policy.bytes_max =>
            {
                return full(Code::QueueFull);
            }
            Some(_) => {}
        }
        let free = self.room.bodies_bytes.saturating_sub(self.bodies_bytes() + pushed.bytes);
        if for_disk(bytes) / QUEUE_SHARE_OF_FREE >= free {
            return full(Code::QueueDisk);
        }
        self.vet_memory(queue).or_else(full)
    }

    /// Whether a queue may have more rows. One call may take it past its share.
    #[inline]
    pub(super) fn vet_memory(&self, queue: Option<u32>) -> Result<(), Code> {
        let has = self.of_sides(queue, |side| side.memory);
        assert!(has <= self.memory, "a queue's rows are among those of all");
        let free = self.room.rows_bytes.saturating_sub(for_memory(self.memory, has));
        if has / QUEUE_SHARE_OF_FREE < free { Ok(()) } else { Err(Code::QueueMemory) }
    }

    /// Whether a queue may deliver messages that have no row yet. It may always have a few: else a full one would stay full.
    /// Only those count that come back by themselves: so no refusal lasts.
    #[inline]
    pub(super) fn affords_delivery(&self, queue: u32) -> bool {
        let free = self.room.rows_bytes.saturating_sub(self.memory);

        let row = &self.queues[queue];
        row.counts.in_flight + row.retries < QUEUE_FLIGHTS_MIN
            || self.of_sides(Some(queue), |side| side.memory) / DELIVERY_SHARE_OF_FREE < free
    }

    /// The place of the quota that holds for a name.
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

    /// The setter of the quota that a request would raise or remove.
    pub(in crate::machine) fn setter_of_raised(&self, it: &QueueQuota<'_>) -> Option<Setter> {
        let QuotaRow { quota: old, setter, .. } =
            &self.quotas[self.find_quota(it.namespace).ok()?];
        let new = Quota::only(it.quota).unwrap_or(Quota::NONE);
        let is_higher = new.messages_max > old.messages_max || new.bytes_max > old.bytes_max;
        (is_higher || (new.creates && !old.creates)).then_some(*setter)
    }

    pub(super) fn set_quota(&mut self, ledger: &Ledger, it: &QueueQuota<'_>) -> Result<(), Code> {
        let after = |before: Setter| before.followed_by(ledger.setter(it.call), ledger.level());
        let said = (!it.quota.is_empty())
            .then(|| Quota::only(it.quota).ok().filter(|it| it.policy.is_fit()));
        match (self.find_quota(it.namespace), said) {
            _ if it.namespace.contains(&b'/') => return Err(Code::BadMessage),
            (_, Some(None)) => return Err(Code::PolicyUnfit),
            (Err(_), None) => {}
            (Ok(at), Some(Some(quota))) => {
                let row = &mut self.quotas[at];
                (row.quota, row.setter) = (quota, after(row.setter));
            }
            (Err(_), _) if self.quotas.len() >= NAMESPACES_MAX => return Err(Code::StateFull),
            (Err(at), Some(Some(quota))) => {
                let (name, setter) = (it.namespace.into(), after(Setter::NOBODY));
                self.quotas.insert(at, QuotaRow { name, quota, setter, messages: 0, bytes: 0 });
                self.recount_quotas();
            }
            (Ok(at), None) => {
                self.quotas.remove(at);
                self.recount_quotas();
            }
        }
        Ok(())
    }

    /// A quota came or went: looks at each queue once.
    fn recount_quotas(&mut self) {
        assert!(self.quotas.len() <= NAMESPACES_MAX, "quotas are few");
        self.quotas.iter_mut().for_each(|row| (row.messages, row.bytes) = (0, 0));
        for slot in 0..self.queues.slots() {
            let Some(row) = self.queues.get(slot) else { continue };
            let quota = self.quota_of(&row.name);
            if let Some(at) = quota.filter(|_| is_in_quota(row.side)) {
                self.quotas[at].messages += row.counts.messages();
                self.quotas[at].bytes += row.counts.bytes;
            }
            self.queues.rows_mut()[slot].quota = quota;
        }
    }
}

/// All messages of a send must fit a quota.
fn for_quota(count: u64) -> u64 {
    if mutant::on(Mutant::QuotaPassed) { 1 } else { count }
}

/// A queue leaves some of the disk to its neighbours.
fn for_disk(has: u64) -> u64 {
    if mutant::on(Mutant::DiskShareIgnored) { 0 } else { has }
}

/// Memory is free that no queue takes.
fn for_memory(all: u64, own: u64) -> u64 {
    if mutant::on(Mutant::MemoryOfOthersIgnored) { own } else { all }
}

/// All sides count for a quota.
fn is_in_quota(side: Side) -> bool {
    side == Side::Live || !mutant::on(Mutant::QuotaForgetsDead)
}
