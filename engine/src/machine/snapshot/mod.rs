//! Snapshots: the whole state as bytes. This file writes them, `restore.rs` loads them, and
//! `backup.rs` loads one into a new cluster.
//!
//! ```text
//! head:     magic "TCSM" | version u32
//! then rows, each: length u32 | content
//! first:    level u32, from version 3 on | cluster u64 | cache budget u64 | clock u64 | last number u64
//!             | copies until u64, from version 8 on | the ids of near caches, from version 9 on
//!             | the sum of outages, in ns, u64, from version 12 on
//!             | the split (`split/codec.rs`) | the recent changes of keys, only for a child or a follower, from version 15 on
//!             | the versions of removed cache entries (`cache/removals.rs`), from version 16 on
//!             | the shard's allotment of the budgets, from version 18 on
//!             | the last message's number u64 | busy until u64 | the overdrafts (`cache/typed/`), from version 21 on
//!             | the number of rows, u32, for each of `SECTIONS` that the version has
//!             | ended session ids, 16 each, up to version 3
//! tail:     CRC-32C u32 of all before it
//! ```
//!
//! The `codec` module of each service, of `sessions` and of `outbox` describes its rows. Integers
//! are little-endian. Names and payloads follow their length, a u32. Timers, counts and what each
//! session owns are derived, and not stored.
//!
//! A table's rows may come in any order. `snapshot_slice` emits them in the order of a
//! [`Walk`](super::collections::walk::Walk), which differs between replicas. [`Machine::snapshot`]
//! sorts them for comparisons, so that equal states give equal bytes.
//!
//! # How it works
//!
//! A snapshot shows the state at the moment of [`Machine::snapshot_begin`], however long it takes
//! to write. That call writes the head and starts a *walk*, a copy-on-write iteration, on every
//! table. [`Machine::snapshot_slice`] then writes a few rows at a time, while log entries continue
//! to be applied.
//!
//! Code that is about to change a row that is not written yet first saves a copy for the snapshot.
//! For example, a session is saved before one of its calls is applied, and a lock before it is
//! granted.
//!
//! Encoding a row may read other rows: a lock's row includes the session ids of its holders. That
//! is safe, because a row is removed only after the rows that refer to it have changed, and so have
//! been saved. For example, a session is removed only after its grants have ended, and ending a
//! grant first saves the lock.
//!
//! # Cost
//!
//! - A write checks once whether a walk is running, and if so copies at most its own row. A read
//!   pays nothing.
//! - Up to version 3, `snapshot_begin` writes the ids of all ended sessions at once.
//! - A running snapshot needs memory for a bit per slot, and for the saved rows. Those take at most
//!   the snapshot's size.
//! - A call of `snapshot_slice` exceeds its work budget by at most one row, whichever keys clients
//!   have chosen. A lock may have as many grants as there are sessions, so its grants are written
//!   one by one.
//! - Only one snapshot is written at a time.

pub(super) mod backup;
pub(super) mod digest;
pub(super) mod restore;

use super::Machine;
use super::codec::{
    Corrupt, Part, RowReader, VERSION_CLAIMS, VERSION_COPIES, VERSION_ENDED, VERSION_GATEWAYS,
    VERSION_HOLDS, VERSION_LENDING, VERSION_LEVELS, VERSION_LOCKS, VERSION_OLDEST, VERSION_OUTAGES,
    VERSION_OUTBOX, VERSION_OWNED, VERSION_PRINCIPALS, VERSION_REMOVALS, VERSION_RUNS,
    VERSION_SPLITS, VERSION_SUBSCRIPTIONS, VERSION_TOPICS, VERSION_TOTALS, VERSION_TRANSACTIONS,
    begin_row, end_row, put_bytes, put_count,
};
use super::collections::slice::{Slice, SliceProgress};
use super::queues::QueueTable;
use crate::level::Level;
use alloc::vec::Vec;
use wire::bytes::Put;

pub(super) const MAGIC: u32 = u32::from_le_bytes(*b"TCSM");
/// The size of the checksum at the end of a snapshot, in bytes.
pub const TAIL_BYTES: usize = 4;

/// A function that links one loaded row into its ordered structure, such as a wait queue or the
/// eviction order, and reports whether more rows remain.
type Order = fn(&mut Machine) -> Result<SliceProgress, Corrupt>;

/// The snapshot operations of one table.
pub(super) struct Section {
    /// The first format version that has this table.
    pub(super) since: u32,
    /// The queue table that this section stores, if any.
    queues: Option<QueueTable>,
    /// Counts the rows.
    rows: fn(&Machine) -> usize,
    /// Begins an incremental scan that yields the rows as they are at this moment.
    begin: fn(&mut Machine),
    /// Continues the scan of the rows until the work budget is used up.
    walk: fn(&mut Machine, &mut Slice, &mut Vec<u8>) -> SliceProgress,
    /// Reads a row, or a part of one.
    pub(super) read: fn(&mut Machine, &mut RowReader<'_>) -> Result<Part, Corrupt>,
    /// Rebuilds ordered structures, such as wait queues, from the loaded rows after all tables have
    /// been read.
    pub(super) order: Option<Order>,
    /// Frees as much of the table as the work budget allows. Returns true once nothing is left.
    pub(super) free_slice: fn(&mut Machine, &mut Slice) -> bool,
}

/// Builds the `Section` for one of the queue service's tables.
macro_rules! of_queues {
    ($table:ident, $since:ident) => {
        Section {
            since: $since,
            queues: Some(QueueTable::$table),
            rows: |m| m.queues.rows(QueueTable::$table),
            begin: |m| m.queues.begin_walk(&m.registry, QueueTable::$table),
            walk: |m, slice, out| m.queues.walk(&m.registry, QueueTable::$table, slice, out),
            read: |m, from| m.queues.read(&mut m.registry, QueueTable::$table, from),
            order: None,
            free_slice: |m, slice| m.queues.free_slice(QueueTable::$table, slice),
        }
    };
}

/// The tables, in the order in which a snapshot stores them.
pub(super) const SECTIONS: [Section; 14] = [
    Section {
        since: VERSION_OLDEST,
        queues: None,
        rows: |m| m.registry.session_rows(),
        begin: |m| m.registry.begin_walk(),
        walk: |m, slice, out| m.registry.walk(slice, out),
        read: |m, from| m.registry.read_session(from),
        order: Some(Machine::order_wait),
        free_slice: |m, slice| m.registry.free_slice(slice),
    },
    Section {
        since: VERSION_OLDEST,
        queues: None,
        rows: |m| m.locks.len(),
        begin: |m| m.locks.begin_walk(&m.registry),
        walk: |m, slice, out| m.locks.walk(&m.registry, slice, out),
        read: |m, from| m.locks.read(&mut m.registry, from),
        order: None,
        free_slice: |m, slice| m.locks.free_slice(slice),
    },
    of_queues!(Common, VERSION_TOPICS),
    of_queues!(Queues, VERSION_OLDEST),
    of_queues!(Groups, VERSION_TOPICS),
    of_queues!(Messages, VERSION_OLDEST),
    of_queues!(Memos, VERSION_TOPICS),
    of_queues!(Schedules, VERSION_TOPICS),
    Section {
        since: VERSION_OLDEST,
        queues: None,
        rows: |m| m.cache.len(),
        begin: |m| m.cache.begin_walk(),
        walk: |m, slice, out| m.cache.walk(slice, out),
        read: |m, from| m.cache.read(from),
        order: Some(|m| Ok(m.cache.order(&mut m.registry))),
        free_slice: |m, slice| m.cache.free_slice(slice),
    },
    Section {
        since: VERSION_OUTBOX,
        queues: None,
        rows: |m| m.outbox.rows(),
        begin: |m| m.outbox.begin_walk(),
        walk: |m, slice, out| m.outbox.walk(slice, out),
        read: |m, from| m.outbox.read(from),
        order: Some(|m| m.outbox.check_read()),
        free_slice: |m, slice| m.outbox.free_slice(slice),
    },
    Section {
        since: VERSION_OWNED,
        queues: None,
        rows: |m| m.cache.namespace_rows(),
        begin: |m| m.cache.begin_walk_namespaces(),
        walk: |m, slice, out| m.cache.walk_namespaces(slice, out),
        read: |m, from| m.cache.read_namespace(from),
        order: None,
        // Namespaces are few, so they are dropped at once with the state machine.
        free_slice: |_, _| true,
    },
    Section {
        since: VERSION_OWNED,
        queues: None,
        rows: |m| m.cache.owned(),
        begin: |m| m.cache.begin_walk_owners(),
        walk: |m, slice, out| m.cache.walk_owners(slice, out),
        read: |m, from| m.cache.read_owner(&mut m.registry, from),
        order: None,
        free_slice: |m, slice| m.cache.free_owners_slice(slice),
    },
    Section {
        since: VERSION_GATEWAYS,
        queues: None,
        rows: |m| m.registry.record_batches(),
        begin: |m| m.registry.begin_walk_records(),
        walk: |m, slice, out| m.registry.walk_records(slice, out),
        read: |m, from| m.registry.read_records(from),
        order: None,
        free_slice: |m, slice| m.registry.free_records_slice(slice),
    },
    Section {
        since: VERSION_HOLDS,
        queues: None,
        rows: |m| m.cache.holds.rows(),
        begin: |m| m.cache.holds.begin_walk(),
        walk: |m, slice, out| m.cache.holds.walk(slice, out),
        read: |m, from| m.cache.holds.read(from),
        order: None,
        free_slice: |m, slice| m.cache.holds.free_slice(slice),
    },
];

/// The progress of a running snapshot.
pub(super) struct SnapshotCursor {
    /// The index in [`SECTIONS`] of the table being written.
    section: usize,
    /// The checksum of the bytes written so far.
    sum: u32,
}

impl Machine {
    /// Appends a complete snapshot to `out`, with the same bytes as if it were written in slices.
    pub fn snapshot_whole(&mut self, out: &mut Vec<u8>) {
        self.snapshot_begin(out);
        loop {
            let progress = self.snapshot_slice(Slice::WHOLE, out);
            if progress == SliceProgress::Done {
                return;
            }
        }
    }

    // ---- Writing a snapshot in slices ----

    /// Begins a snapshot of the state as it is now, and appends its first bytes.
    pub fn snapshot_begin(&mut self, out: &mut Vec<u8>) {
        self.begin_with(&[], out);
    }

    /// Begins a snapshot that initializes a follower or the new shard of a split. It includes the
    /// recent cache changes, so that watches can continue on that replica.
    pub fn seed_begin(&mut self, out: &mut Vec<u8>) {
        self.begin_with(&self.cache.recent_changes(), out);
    }

    fn begin_with(&mut self, changes: &[u8], out: &mut Vec<u8>) {
        assert!(self.snapshot_cursor.is_none(), "one snapshot at a time");

        let start = out.len();
        self.put_head(changes, out);
        for section in &SECTIONS {
            (section.begin)(self);
        }

        self.snapshot_cursor =
            Some(SnapshotCursor { section: 0, sum: wire::crc::sum(&out[start..]) });
    }

    /// Appends the snapshot's next slice. Rows are written as they were when the snapshot began.
    pub fn snapshot_slice(&mut self, mut slice: Slice, out: &mut Vec<u8>) -> SliceProgress {
        let SnapshotCursor { mut section, mut sum } =
            self.snapshot_cursor.take().expect("a snapshot was begun");

        // Write one table after another, until the work budget runs out or all are done.
        let start = out.len();
        while let Some(table) = SECTIONS.get(section) {
            let progress = (table.walk)(self, &mut slice, out);
            if progress == SliceProgress::More {
                break;
            }
            section += 1;
        }
        sum = wire::crc::append(sum, &out[start..]);

        // A complete snapshot ends with the checksum of all its bytes.
        if section == SECTIONS.len() {
            out.put_u32(sum);
            return SliceProgress::Done;
        }

        self.snapshot_cursor = Some(SnapshotCursor { section, sum });
        SliceProgress::More
    }

    /// Writes the snapshot's magic, version and first row. `changes` has the encoded recent changes
    /// of cache keys, or is empty if the snapshot's reader does not need them.
    pub(super) fn put_head(&self, changes: &[u8], out: &mut Vec<u8>) {
        out.put_u32(MAGIC);
        let version = version(self.registry.level());
        out.put_u32(version);

        let at = begin_row(out);
        self.registry.put_level(out);
        out.put_u64(self.config.cluster);
        out.put_u64(self.config.cache_bytes_max);
        self.registry.put_head(out);

        if version >= VERSION_SPLITS {
            self.put_split(out);
            put_bytes(out, changes);
        }
        if version >= VERSION_REMOVALS {
            self.cache.put_removals(out);
        }
        if version >= VERSION_LENDING {
            self.put_allotment(out);
        }
        if version >= VERSION_TOTALS {
            self.cache.put_typed_state(out);
        }

        for section in SECTIONS.iter().filter(|section| section.since <= version) {
            put_count(out, (section.rows)(self));
        }
        self.registry.put_ended(out);
        end_row(out, at);
    }
}

/// The snapshot format version that is written at a feature level.
fn version(level: Level) -> u32 {
    level.newest_of(&[
        (Level::OLDEST, VERSION_OLDEST),
        (Level::STORED_LEVEL, VERSION_LEVELS),
        (Level::BOUNDED_WORK, VERSION_ENDED),
        (Level::OUTBOX, VERSION_OUTBOX),
        (Level::TRANSACTIONS, VERSION_TRANSACTIONS),
        (Level::EXTENDED_LOCKS, VERSION_LOCKS),
        (Level::NEAR_CACHES, VERSION_COPIES),
        (Level::CACHE_OWNERSHIP, VERSION_OWNED),
        (Level::TOPICS, VERSION_TOPICS),
        (Level::BACKLOG_BUDGETS, VERSION_RUNS),
        (Level::OUTAGES, VERSION_OUTAGES),
        (Level::GATEWAYS, VERSION_GATEWAYS),
        (Level::PRINCIPALS, VERSION_PRINCIPALS),
        (Level::SCALING, VERSION_SPLITS),
        (Level::REDIS, VERSION_REMOVALS),
        (Level::PROVISIONAL_GRANTS, VERSION_CLAIMS),
        (Level::LENDING, VERSION_LENDING),
        (Level::LAYOUTS, VERSION_HOLDS),
        (Level::SUBSCRIPTIONS, VERSION_SUBSCRIPTIONS),
        (Level::TOTALS, VERSION_TOTALS),
    ])
}
