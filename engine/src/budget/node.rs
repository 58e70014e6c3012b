//! A node's free memory and disk space, and the kinds of state that must stop growing.
//!
//! **Memory.** Replicated state may take half of the budget, or more if the cache and queue
//! settings ask for it. The rest is for logs, buffers, scripts and copies of a shard. The limit
//! applies to the computed size of the state, which falls as soon as data is deleted. The cache
//! evicts to stay within it. Resident memory falls later, so it is only the last resort: near the
//! budget, writes of values get `Busy`, and large tables stop growing.
//!
//! **Disk.** The node reserves space for the WALs at their current size, for a snapshot of every
//! shard, and for one more snapshot in each engine. With that it can start, vote and apply
//! deletions indefinitely. A write to an allocated WAL segment changes no free space, but can raise
//! the reserve. So the node is also assessed between measurements, as its WALs are written.

use super::log::SplitLog;
use alloc::format;
use alloc::string::String;
use core::ops::{Add, BitOr};

/// The memory that requests in flight may still take after writes have been stopped, in bytes.
const BURST_BYTES: u64 = 48 << 20;
/// The size from which a shard's state counts as large on any node.
const LARGE_BYTES: u64 = 16 << 20;
/// The largest allowance of a table while the disk is short, in bytes.
const DISK_ALLOWANCE_BYTES: u64 = 4 << 20;
/// The largest margin of disk space for the writes that are under way when a shortage begins, in
/// bytes.
const DISK_MARGIN_BYTES_MAX: u64 = 256 << 20;
/// A generous estimate of how much one byte of log can raise the disk's reserve.
const RESERVE_PER_LOG_BYTE: u64 = 64;

/// A set of the kinds of state that must not grow, with the cause. The numbers are stored in logs
/// and snapshots.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Shortage(pub u8);

impl Shortage {
    /// Everything may grow.
    pub const NONE: Shortage = Shortage(0);
    /// Keys, messages and the partitions of topics.
    pub const DATA: Shortage = Shortage(1);
    /// Lock grants and waiters.
    pub const LOCKS: Shortage = Shortage(2);
    /// Sessions. The leader still opens a few, so that clients can connect and delete data.
    pub const SESSIONS: Shortage = Shortage(4);
    /// Idempotency records.
    pub const RECORDS: Shortage = Shortage(8);
    /// The cause is disk space, and not memory.
    pub const DISK: Shortage = Shortage(16);
    /// Reservations, and keys that cannot be evicted, for one write of a tenant that has used its
    /// share. No node reports it.
    pub const SHARE: Shortage = Shortage(32);

    /// True if the set has any member of `kinds`.
    #[inline]
    pub fn has(self, kinds: Shortage) -> bool {
        self.0 & kinds.0 != 0
    }

    /// The set without the members of `kinds`.
    #[must_use]
    pub fn without(self, kinds: Shortage) -> Shortage {
        Shortage(self.0 & !kinds.0)
    }

    fn when(self, holds: bool) -> Shortage {
        if holds { self } else { Shortage::NONE }
    }

    /// Describes the shortage and its remedy. `node` names the node that has it.
    pub fn explain(self, node: &str) -> String {
        let kinds = [
            (Shortage::DATA, "keys, messages"),
            (Shortage::LOCKS, "locks"),
            (Shortage::SESSIONS, "sessions"),
            (Shortage::RECORDS, "idempotency keys"),
        ];
        let kinds = kinds.iter().filter(|it| self.has(it.0)).map(|it| it.1);
        let kinds = alloc::vec::Vec::from_iter(kinds).join(", ");
        let (cause, remedy) = match self.has(Shortage::DISK) {
            true => ("has only its reserve of disk space left", "free space on its volume"),
            false => (
                "has used its memory budget",
                "raise --memory, or cache-total if the keys exceed it",
            ),
        };
        format!("{node} {cause}, and accepts no more of these: {kinds}. Delete data, or {remedy}")
    }
}

impl BitOr for Shortage {
    type Output = Shortage;

    fn bitor(self, other: Shortage) -> Shortage {
        Shortage(self.0 | other.0)
    }
}

/// The computed memory and disk use of a replica, an engine or a node, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Footprint {
    /// Cache entries.
    pub cache: u64,
    /// The rows of queues.
    pub queues: u64,
    /// Locks, grants, waiters and leases.
    pub locks: u64,
    /// Sessions and their stored replies.
    pub sessions: u64,
    /// Idempotency records.
    pub records: u64,
    /// Message bodies in memory.
    pub bodies: u64,
    /// Log entries in memory, and the recent messages of channels.
    pub logs: u64,
    /// Snapshots in transit, and the copy of a shard that splits.
    pub snapshots: u64,
    /// The disk space to reserve for WALs, snapshots and unwritten message bodies, including the
    /// files that exist.
    pub disk: u64,
    /// The cache entries that are being compacted, or will be when their split ends. They may be in
    /// memory twice for a while.
    pub compacting: u64,
    /// The free memory that a split lacks for its copy.
    pub awaited: u64,
}

impl Footprint {
    /// The memory of the replicated state.
    pub fn state(&self) -> u64 {
        self.cache + self.queues + self.locks + self.sessions + self.records
    }

    /// Each use of memory, with its name in status reports and metrics.
    pub fn memory_uses(&self) -> [(&'static str, u64); 8] {
        [
            ("cache", self.cache),
            ("queues", self.queues),
            ("message_bodies", self.bodies),
            ("locks", self.locks),
            ("sessions", self.sessions),
            ("idempotency_keys", self.records),
            ("logs", self.logs),
            ("snapshots", self.snapshots),
        ]
    }
}

impl Add for Footprint {
    type Output = Footprint;

    fn add(self, other: Footprint) -> Footprint {
        Footprint {
            cache: self.cache + other.cache,
            queues: self.queues + other.queues,
            locks: self.locks + other.locks,
            sessions: self.sessions + other.sessions,
            records: self.records + other.records,
            bodies: self.bodies + other.bodies,
            logs: self.logs + other.logs,
            snapshots: self.snapshots + other.snapshots,
            disk: self.disk + other.disk,
            compacting: self.compacting + other.compacting,
            awaited: self.awaited + other.awaited,
        }
    }
}

/// The host's measurement of a node, in bytes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Measurement {
    /// The node's memory budget.
    pub memory: u64,
    /// The process's resident memory, without mapped files.
    pub resident: u64,
    /// The memory that the process could still allocate.
    pub memory_free: u64,
    /// The size of the data directory's file system.
    pub disk: u64,
    /// Its free space.
    pub disk_free: u64,
    /// The space that the node's WALs and snapshots take there.
    pub disk_own: u64,
}

impl Measurement {
    /// The measurement of a host without limits.
    pub const UNLIMITED: Measurement = {
        let all = 1 << 60;
        Measurement {
            memory: all,
            resident: 0,
            memory_free: all,
            disk: all,
            disk_free: all,
            disk_own: 0,
        }
    };
}

/// A node's use of its memory and disk, and what follows from it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Room {
    /// The last measurement.
    pub host: Measurement,
    /// The footprint of all engines.
    pub used: Footprint,
    /// The limit on [`Footprint::state`].
    pub state_max: u64,
    /// The kinds of state that must not grow.
    pub shortage: Shortage,
}

impl Default for Room {
    fn default() -> Room {
        Room::assess(Measurement::UNLIMITED, Footprint::default(), 0, Shortage::NONE)
    }
}

impl Room {
    /// Assesses a node whose settings give its cache and queues `configured` bytes of memory. A
    /// shortage that it had `before` ends a little later than it began, so that it does not flap.
    pub fn assess(host: Measurement, used: Footprint, configured: u64, before: Shortage) -> Room {
        let state_max = state_max(host.memory, configured);
        let mut room = Room { host, used, state_max, shortage: before };
        // A table may always grow to its allowance, so that it is not stopped for the growth of
        // another.
        let tables_above = |allowance: u64| {
            Shortage::LOCKS.when(used.locks > allowance)
                | Shortage::SESSIONS.when(used.sessions > allowance)
                | Shortage::RECORDS.when(used.records > allowance)
        };
        let state = used.state() + if before == Shortage::NONE { 0 } else { state_max / 64 };
        let of_memory = Shortage::DATA.when(state > state_max)
            | tables_above(state_max / 16)
                .when(state > room.tables_stop_at() || room.is_critical());
        let allowance = DISK_ALLOWANCE_BYTES.min(room.disk_margin() / 4);
        let of_disk = Shortage::DISK | Shortage::DATA | tables_above(allowance);
        room.shortage = of_memory | of_disk.when(room.disk_lacking() > 0);
        room
    }

    /// True if the node is short of memory or disk space, or would be after a little more growth.
    /// Nodes of one size reach their limits at nearly the same time, and none of them is sick for
    /// being the first.
    pub fn has_little_room(&self) -> bool {
        let Room { host, used, state_max, .. } = *self;
        let state = used.state() + state_max / 32;
        let largest_table = used.locks.max(used.sessions).max(used.records);
        let stops_a_table = state > self.tables_stop_at() && largest_table > state_max / 32;

        let resident = host.resident.saturating_add(host.memory / 8);
        let swollen = Room { host: Measurement { resident, ..host }, ..*self };

        self.shortage != Shortage::NONE
            || state > state_max
            || stops_a_table
            || swollen.is_critical()
            || self.disk_spare() < self.disk_margin() / 2
    }

    /// True if the node is short of memory, and its state would outgrow the rest by `growth` bytes
    /// of snapshot. A decoded state is up to twice as large as its snapshot.
    pub fn is_overwhelmed_by(&self, growth: u64) -> bool {
        let state = self.used.state();
        state > self.state_max - self.state_max / 64
            && growth > self.host.memory.saturating_sub(state) / 2
    }

    /// The size of the state at which locks, sessions and idempotency records stop growing. They
    /// stop before keys and messages do, because they have no budget of their own.
    fn tables_stop_at(&self) -> u64 {
        self.state_max - self.state_max / 8
    }

    /// The memory that a table of locks, sessions or idempotency records may still take, if it has
    /// `used` bytes.
    pub fn table_room(&self, used: u64) -> u64 {
        let allowance = (self.state_max / 16).saturating_sub(used);
        self.tables_stop_at().saturating_sub(self.used.state()).max(allowance)
    }

    /// True if resident memory is so close to the budget that writes of values must be refused as
    /// `Busy`.
    pub fn is_critical(&self) -> bool {
        let Measurement { memory, resident, .. } = self.host;
        resident > memory - BURST_BYTES.clamp(memory / 8, memory / 16 * 3)
    }

    /// True if resident memory has grown well past the critical level.
    pub fn is_exhausted(&self) -> bool {
        self.host.resident > self.exhausted_at()
    }

    fn exhausted_at(&self) -> u64 {
        self.host.memory - self.host.memory / 16
    }

    /// The memory that the node lacks to copy a shard with `bytes` of state and keep the log that
    /// is written meanwhile, while other work may take `growth` more.
    pub fn lacking_for_copy(&self, bytes: u64, growth: u64) -> u64 {
        let needed = bytes + self.split_log().bytes + growth;
        // A copy that exhausts the memory would be given up.
        let excess = (self.host.resident + needed + bytes / 8).saturating_sub(self.exhausted_at());
        excess.max((needed + bytes / 4).saturating_sub(self.host.memory_free))
    }

    /// The node's memory for the logs of a split.
    pub(crate) fn split_log(&self) -> SplitLog {
        SplitLog::of(self.host.memory)
    }

    /// True if a shard with `bytes` of state should not be in memory twice while a follower catches
    /// up.
    pub fn is_large(&self, bytes: u64) -> bool {
        bytes > LARGE_BYTES.min(self.host.memory / 32)
    }

    /// The free disk space that the node must keep.
    pub fn disk_reserve(&self) -> u64 {
        let margin = self.disk_margin();
        let to_resume = if self.shortage.has(Shortage::DISK) { margin / 8 } else { 0 };
        self.used.disk.saturating_sub(self.host.disk_own) + margin + to_resume
    }

    /// The free disk space beyond the reserve.
    pub fn disk_spare(&self) -> u64 {
        self.host.disk_free.saturating_sub(self.disk_reserve())
    }

    /// The disk space that must be freed before the node accepts more data.
    pub fn disk_lacking(&self) -> u64 {
        self.disk_reserve().saturating_sub(self.host.disk_free)
    }

    /// True if `bytes` can be written, even from the reserve, without filling the disk.
    pub fn fits_on_disk(&self, bytes: u64) -> bool {
        bytes <= self.host.disk_free.saturating_sub(self.disk_margin() / 2)
    }

    /// The bytes that the node's WALs may write before the node must be assessed again.
    pub fn log_allowance(&self) -> u64 {
        (self.disk_spare() + self.disk_margin()) / RESERVE_PER_LOG_BYTE
    }

    fn disk_margin(&self) -> u64 {
        (self.host.disk / 16).min(DISK_MARGIN_BYTES_MAX)
    }
}

/// The memory for replicated state on a node with `memory` bytes, whose settings give the cache and
/// queues `configured` bytes.
pub fn state_max(memory: u64, configured: u64) -> u64 {
    configured.saturating_add(memory / 8).clamp(memory / 2, memory - memory / 16 * 3)
}

/// The state at which the cache evicts, a little before keys and messages would be refused.
pub fn evicts_at(state_max: u64) -> u64 {
    state_max - state_max / 16
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOST: Measurement = Measurement {
        memory: 12_800,
        disk: 16_000,
        disk_free: 4_000,
        disk_own: 2_000,
        ..Measurement::UNLIMITED
    };

    #[test]
    fn the_table_that_fills_memory_stops_before_keys_and_messages_do() {
        let shortage = |cache, locks, configured, before| {
            let used = Footprint { cache, locks, sessions: 100, ..Footprint::default() };
            Room::assess(HOST, used, configured, before).shortage
        };
        assert_eq!(shortage(500, 5_000, 0, Shortage::NONE), Shortage::NONE);
        assert_eq!(shortage(500, 5_000, 0, Shortage::LOCKS), Shortage::LOCKS);
        assert_eq!(shortage(501, 5_000, 0, Shortage::NONE), Shortage::LOCKS);
        assert_eq!(shortage(1_301, 5_000, 0, Shortage::NONE), Shortage::LOCKS | Shortage::DATA);
        assert_eq!(shortage(7_000, 100, 0, Shortage::NONE), Shortage::DATA);
        assert_eq!(shortage(7_000, 100, 7_000, Shortage::NONE), Shortage::NONE);
    }

    #[test]
    fn a_copy_needs_slack_and_room_for_its_log_and_must_not_exhaust_the_memory() {
        let lacking = |resident, bytes, growth| {
            let host = Measurement { resident, memory_free: HOST.memory - resident, ..HOST };
            Room::assess(host, Footprint::default(), 0, Shortage::NONE)
                .lacking_for_copy(bytes, growth)
        };
        assert_eq!([2_000, 2_001].map(|it| lacking(it, 8_000, 0)), [0, 1]);
        assert_eq!([10_300, 10_301].map(|it| lacking(it, 800, 0)), [0, 1]);
        assert_eq!(lacking(10_300, 800, 300), 300);
    }

    #[test]
    fn freeing_the_reported_space_ends_a_shortage_of_disk() {
        let used = Footprint { disk: 5_500, ..Footprint::default() };
        let short = Room::assess(HOST, used, 0, Shortage::NONE);
        assert_eq!((short.shortage, short.disk_lacking()), (Shortage::DISK | Shortage::DATA, 625));
        let after = |freed: u64| {
            let host = Measurement { disk_free: HOST.disk_free + freed, ..HOST };
            Room::assess(host, used, 0, short.shortage).shortage
        };
        assert_eq!([624, 625].map(after), [short.shortage, Shortage::NONE]);
    }
}
