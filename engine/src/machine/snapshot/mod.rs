//! Snapshots: the whole state as bytes. This file writes them, `restore.rs` loads them, and `backup.rs` loads one into a new cluster.
//!
//! ```text
//! head:     magic "TCSM" | version u32
//! then rows, each: length u32 | content
//! first:    level u32, from version 3 on | cluster u64 | cache budget u64 | clock u64 | last number u64
//!             | copies until u64, from version 8 on | the ids of agents, from version 9 on
//!             | the sum of outages, in ns, u64, from version 12 on
//!             | the split (`split/codec.rs`) | the recent changes of keys, only for a child or a follower, from version 15 on
//!             | the versions of removed cache entries (`cache/removals.rs`), from version 16 on
//!             | the number of rows, u32, for each of `SECTIONS` that the version has
//!             | ended session ids, 16 each, up to version 3
//! tail:     CRC-32C u32 of all before it
//! ```
//!
//! The `codec` module of each service, of `sessions` and of `outbox` describes its rows. Integers are little-endian. Names and
//! payloads follow their length, a u32. Timers, counts and what each session owns are derived, and not stored.
//!
//! A table's rows may come in any order. Slices emit them in the order of a [`Walk`](super::collections::walk::Walk), which differs
//! between replicas. [`Machine::snapshot`] sorts them for comparisons, so that equal states give equal bytes.
//!
//! # How it works
//!
//! [`Machine::snapshot_begin`] fixes the moment: it writes the head and starts a walk on every table. [`Machine::snapshot_slice`]
//! writes some rows between any two entries, until none is owed. Code that changes an owed row saves it first (`keep_*`): a session
//! before its call, a lock before a grant, a message before it moves. Anything that a row refers to, such as a session's id or a lock's
//! name, is removed only after that row has changed. So the bytes represent that one moment, however long they take to write.
//!
//! # Cost
//!
//! - A write checks once whether a walk is running, and if so copies at most its own row. A read pays nothing.
//! - Beginning writes the ended ids. A running snapshot needs a bit per slot and the saved rows, which are at most its own size.
//! - A slice ends with the first row that exceeds its budget, however the keys were chosen. A lock may have as many grants as there are
//!   sessions, so they are written one by one.
//! - Only one snapshot is written at a time.

pub(super) mod backup;
pub(super) mod digest;
pub(super) mod restore;

use super::Machine;
use super::codec::{
    Corrupt, Part, RowReader, VERSION_CLAIMS, VERSION_COPIES, VERSION_ENDED, VERSION_GATEWAYS,
    VERSION_LOCKS, VERSION_MAIL, VERSION_OLDEST, VERSION_OUTAGES, VERSION_OWNED,
    VERSION_PRINCIPALS, VERSION_REMOVALS, VERSION_RUNS, VERSION_SAID, VERSION_SPLITS,
    VERSION_TOPICS, VERSION_TRANSACTIONS, begin_row, end_row, put_bytes, put_count,
};
use super::collections::slice::{Slice, SliceProgress};
use super::queues::QueueTable;
use crate::level::Level;
use alloc::vec::Vec;
use wire::bytes::Put;

pub(super) const MAGIC: u32 = u32::from_le_bytes(*b"TCSM");
/// Size of the checksum at the end.
pub const TAIL_BYTES: usize = 4;

/// Puts one row in its order; says whether there are more.
type Order = fn(&mut Machine) -> Result<SliceProgress, Corrupt>;

/// What a table has to do with snapshots.
pub(super) struct Section {
    /// The first version that has it.
    pub(super) since: u32,
    /// The queues' table that it is, if any.
    queues: Option<QueueTable>,
    /// How many rows there are.
    rows: fn(&Machine) -> usize,
    /// Begins a walk over the rows as they are now.
    begin: fn(&mut Machine),
    /// Goes on with the walk.
    walk: fn(&mut Machine, &mut Slice, &mut Vec<u8>) -> SliceProgress,
    /// Reads a row, or a part of one.
    pub(super) read: fn(&mut Machine, &mut RowReader<'_>) -> Result<Part, Corrupt>,
    /// Puts a row that was read in its order, once all rows of all tables were read.
    pub(super) order: Option<Order>,
    /// Frees some of the table. True: nothing is left.
    pub(super) shed: fn(&mut Machine, &mut Slice) -> bool,
}

/// One of the queues' tables.
macro_rules! of_queues {
    ($table:ident, $since:ident) => {
        Section {
            since: $since,
            queues: Some(QueueTable::$table),
            rows: |m| m.queues.rows(QueueTable::$table),
            begin: |m| m.queues.begin_walk(&m.ledger, QueueTable::$table),
            walk: |m, slice, out| m.queues.walk(&m.ledger, QueueTable::$table, slice, out),
            read: |m, from| m.queues.read(&mut m.ledger, QueueTable::$table, from),
            order: None,
            shed: |m, slice| m.queues.shed(QueueTable::$table, slice),
        }
    };
}

/// The tables, in the order of the bytes.
pub(super) const SECTIONS: [Section; 13] = [
    Section {
        since: VERSION_OLDEST,
        queues: None,
        rows: |m| m.ledger.session_rows(),
        begin: |m| m.ledger.begin_walk(),
        walk: |m, slice, out| m.ledger.walk(slice, out),
        read: |m, from| m.ledger.read_session(from),
        order: Some(Machine::order_wait),
        shed: |m, slice| m.ledger.shed(slice),
    },
    Section {
        since: VERSION_OLDEST,
        queues: None,
        rows: |m| m.locks.len(),
        begin: |m| m.locks.begin_walk(&m.ledger),
        walk: |m, slice, out| m.locks.walk(&m.ledger, slice, out),
        read: |m, from| m.locks.read(&mut m.ledger, from),
        order: None,
        shed: |m, slice| m.locks.shed(slice),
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
        order: Some(|m| Ok(m.cache.order(&mut m.ledger))),
        shed: |m, slice| m.cache.shed(slice),
    },
    Section {
        since: VERSION_MAIL,
        queues: None,
        rows: |m| m.mails.rows(),
        begin: |m| m.mails.begin_walk(),
        walk: |m, slice, out| m.mails.walk(slice, out),
        read: |m, from| m.mails.read(from),
        order: Some(|m| m.mails.check_read()),
        shed: |m, slice| m.mails.shed(slice),
    },
    Section {
        since: VERSION_OWNED,
        queues: None,
        rows: |m| m.cache.namespace_rows(),
        begin: |m| m.cache.begin_walk_namespaces(),
        walk: |m, slice, out| m.cache.walk_namespaces(slice, out),
        read: |m, from| m.cache.read_namespace(from),
        order: None,
        // They are few.
        shed: |_, _| true,
    },
    Section {
        since: VERSION_OWNED,
        queues: None,
        rows: |m| m.cache.owned(),
        begin: |m| m.cache.begin_walk_owners(),
        walk: |m, slice, out| m.cache.walk_owners(slice, out),
        read: |m, from| m.cache.read_owner(&mut m.ledger, from),
        order: None,
        shed: |m, slice| m.cache.shed_owners(slice),
    },
    Section {
        since: VERSION_GATEWAYS,
        queues: None,
        rows: |m| m.ledger.record_batches(),
        begin: |m| m.ledger.begin_walk_records(),
        walk: |m, slice, out| m.ledger.walk_records(slice, out),
        read: |m, from| m.ledger.read_records(from),
        order: None,
        shed: |m, slice| m.ledger.shed_records(slice),
    },
];

/// How far a snapshot that is being made has come.
pub(super) struct SnapshotCursor {
    /// Which of [`SECTIONS`] is being written.
    section: usize,
    /// The checksum of what was given out.
    sum: u32,
}

impl Machine {
    /// Appends the whole state to `out`, in one go, as slices would give it.
    pub fn snapshot_whole(&mut self, out: &mut Vec<u8>) {
        self.snapshot_begin(out);
        while self.snapshot_slice(Slice::WHOLE, out) == SliceProgress::More {}
    }

    // ---- In slices ----

    /// Begins a snapshot of the state as it is now, and appends its first bytes.
    pub fn snapshot_begin(&mut self, out: &mut Vec<u8>) {
        self.begin_with(&[], out);
    }

    /// The same for a snapshot that seeds a child or a follower. It also has the recent changes of keys, so that watches go on there.
    pub fn seed_begin(&mut self, out: &mut Vec<u8>) {
        self.begin_with(&self.cache.recent_changes(), out);
    }

    fn begin_with(&mut self, changes: &[u8], out: &mut Vec<u8>) {
        assert!(self.making.is_none(), "one snapshot at a time");
        let start = out.len();
        self.put_head(changes, out);
        SECTIONS.iter().for_each(|section| (section.begin)(self));
        self.making = Some(SnapshotCursor { section: 0, sum: crc32c::crc32c(&out[start..]) });
    }

    /// Appends the snapshot's next bytes: with the rows that [`Machine::snapshot`] would have given when it began.
    pub fn snapshot_slice(&mut self, mut slice: Slice, out: &mut Vec<u8>) -> SliceProgress {
        let SnapshotCursor { mut section, mut sum } =
            self.making.take().expect("a snapshot was begun");
        let start = out.len();
        while let Some(table) = SECTIONS.get(section) {
            if (table.walk)(self, &mut slice, out) == SliceProgress::More {
                break;
            }
            section += 1;
        }
        sum = crc32c::crc32c_append(sum, &out[start..]);
        if section == SECTIONS.len() {
            out.put_u32(sum);
            return SliceProgress::Done;
        }
        self.making = Some(SnapshotCursor { section, sum });
        SliceProgress::More
    }

    pub(super) fn put_head(&self, changes: &[u8], out: &mut Vec<u8>) {
        out.put_u32(MAGIC);
        let version = version(self.ledger.level());
        out.put_u32(version);
        let at = begin_row(out);
        self.ledger.put_level(out);
        out.put_u64(self.config.cluster);
        out.put_u64(self.config.cache_bytes_max);
        self.ledger.put_head(out);
        if version >= VERSION_SPLITS {
            self.put_split(out);
            put_bytes(out, changes);
        }
        if version >= VERSION_REMOVALS {
            self.cache.put_removals(out);
        }
        let sections = SECTIONS.iter().filter(|section| section.since <= version);
        sections.for_each(|section| put_count(out, (section.rows)(self)));
        self.ledger.put_ended(out);
        end_row(out, at);
    }
}

/// The version of a snapshot at a level.
fn version(level: Level) -> u32 {
    match level {
        level if level >= Level::CLAIMS => VERSION_CLAIMS,
        level if level >= Level::REDIS => VERSION_REMOVALS,
        level if level >= Level::GROWTH => VERSION_SPLITS,
        level if level >= Level::PRINCIPALS => VERSION_PRINCIPALS,
        level if level >= Level::GATEWAYS => VERSION_GATEWAYS,
        level if level >= Level::OUTAGES => VERSION_OUTAGES,
        level if level >= Level::BACKLOGS => VERSION_RUNS,
        level if level >= Level::TOPICS => VERSION_TOPICS,
        level if level >= Level::OWNED => VERSION_OWNED,
        level if level >= Level::COPIES => VERSION_COPIES,
        level if level >= Level::LOCKS => VERSION_LOCKS,
        level if level >= Level::TRANSACTIONS => VERSION_TRANSACTIONS,
        level if level >= Level::OUTBOX => VERSION_MAIL,
        level if level >= Level::BOUNDED => VERSION_ENDED,
        level if level >= Level::SAID => VERSION_SAID,
        _ => VERSION_OLDEST,
    }
}
