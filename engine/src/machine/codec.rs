//! Building blocks of the snapshot format: its versions, and how rows are written and read.
//!
//! Integers are little-endian, and byte strings follow their length. `snapshot/` describes the
//! layout as a whole.

use super::collections::slab::Slots;
use super::collections::slice::{Slice, SliceProgress};
use super::collections::table::{Row, Table};
use super::collections::walk::{Owed, WalkStep};
use crate::ids::SessionId;
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader, Short, put_u32_at};
use wire::cache::namespaces::Policy;

/// The snapshot format version at feature level 1.
pub(super) const VERSION_OLDEST: u32 = 2;
/// The format version that adds the feature level.
pub(super) const VERSION_LEVELS: u32 = 3;
/// The format version that stores ended sessions as rows.
pub(super) const VERSION_ENDED: u32 = 4;
/// The format version that adds cross-shard messages.
pub(super) const VERSION_OUTBOX: u32 = 5;
/// The format version that adds each grant's transaction.
pub(super) const VERSION_TRANSACTIONS: u32 = 6;
/// The format version that adds the notes, permits, values and minimum hold times of locks.
pub(super) const VERSION_LOCKS: u32 = 7;
/// The format version that adds the time until which near caches may hold entries.
pub(super) const VERSION_COPIES: u32 = 8;
/// The format version that adds namespace policies and owned cache entries.
pub(super) const VERSION_OWNED: u32 = 9;
/// The format version that adds topics and references to body pages.
pub(super) const VERSION_TOPICS: u32 = 10;
/// The format version that stores waiting messages in runs of several per row.
pub(super) const VERSION_RUNS: u32 = 11;
/// The format version that adds the total outage time, topic incarnations and the no-eviction
/// policy.
pub(super) const VERSION_OUTAGES: u32 = 12;
/// The format version that adds leases, waits on behalf of an owner, and idempotency records.
pub(super) const VERSION_GATEWAYS: u32 = 13;
/// The format version that adds the principal of each session, lease and batch of idempotency
/// records.
pub(super) const VERSION_PRINCIPALS: u32 = 14;
/// The format version that adds the shard's range, its settings and the phase of its split.
pub(super) const VERSION_SPLITS: u32 = 15;
/// The format version that adds the versions of removed cache entries.
pub(super) const VERSION_REMOVALS: u32 = 16;
/// The format version that adds provisional grants, and the principals that set quotas and budgets.
pub(super) const VERSION_CLAIMS: u32 = 17;
/// The format version that adds lent budgets and shortages.
pub(super) const VERSION_LENDING: u32 = 18;
/// The format version that adds holds, and the epoch of the Redis databases.
pub(super) const VERSION_HOLDS: u32 = 19;
/// Adds subscriptions.
pub(super) const VERSION_SUBSCRIPTIONS: u32 = 20;
/// The version that adds the allowances of namespaces, and collections.
pub(super) const VERSION_TOTALS: u32 = 21;
/// The snapshot format version at the newest feature level.
pub(super) const VERSION: u32 = VERSION_TOTALS;

/// The number of skipped slots that count as one row against a slice's work budget.
const SLOTS_PER_ROW: usize = 16;
/// The size of a row's length prefix.
pub(super) const LENGTH_BYTES: usize = 4;

/// The reason why a snapshot cannot be loaded.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Corrupt {
    /// The input is truncated, or does not start with a snapshot header.
    #[error("the bytes are no snapshot of a shard")]
    NoSnapshot,
    /// The checksum does not match.
    #[error("the snapshot's checksum does not match its bytes")]
    Checksum,
    /// The format version is unknown to this build.
    #[error("the snapshot has format version {got}, which is not known here")]
    Version {
        /// The snapshot's format version.
        got: u32,
    },
    /// The snapshot was written in another cluster, or with a different cache budget. Loading it
    /// would make the replicas diverge.
    #[error(
        "the snapshot is of another cluster, or made with another cache budget than is configured here"
    )]
    Config,
    /// The shard was split before it was backed up, and the backup lacks the new shard that took
    /// over some of its names.
    #[error("the shard was split while the backup was taken, and half of its names are missing")]
    Split,
    /// The checksum matches, but the snapshot's content is malformed.
    #[error("the snapshot's content is malformed")]
    Malformed,
}

/// Indicates whether a snapshot row has been read completely.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part {
    /// The row is complete.
    Last,
    /// The row is complete, and packed several queue messages. The value is the number of messages
    /// after the first. The snapshot's header counts each message as a row, so the reader must
    /// expect that many fewer rows.
    LastWith(u32),
    /// The row is complete, and another follows it that the snapshot's header does not count.
    Continued,
    /// The row is incomplete. Its remaining content may be read in a later slice of work.
    More,
}

/// Reserves a row's length prefix, and returns the offset of its content.
pub(super) fn begin_row(out: &mut Vec<u8>) -> usize {
    out.put_u32(0);
    out.len()
}

/// Fills in the length of the row whose content begins at `at`.
pub(super) fn end_row(out: &mut [u8], at: usize) {
    end_row_after(out, at, 0);
}

/// Like [`end_row`], but the length also counts `more` bytes of the row that have not been written
/// yet.
pub(super) fn end_row_after(out: &mut [u8], at: usize, more: usize) {
    let length = u32::try_from(out.len() + more - at).expect("a row is far below 4 GiB");
    put_u32_at(out, at - LENGTH_BYTES, length);
}

/// Encodes a copy of a row that is about to change, so that the snapshot in progress can use the
/// old content.
#[cold]
pub(super) fn saved_row(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes);
    bytes
}

/// Writes a row to the snapshot in progress. If the row has changed since the snapshot began, its
/// saved bytes are used; otherwise `write` encodes it.
pub(super) fn put_owed(out: &mut Vec<u8>, owed: &Owed, write: impl FnOnce(&mut Vec<u8>)) {
    let at = begin_row(out);
    match &owed.saved {
        Some(bytes) => out.put(bytes),
        None => write(out),
    }
    end_row(out, at);
}

pub(super) fn put_count(out: &mut Vec<u8>, count: usize) {
    out.put_u32(u32::try_from(count).expect("limits keep rows under 2^32"));
}

pub(super) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_count(out, bytes.len());
    out.put(bytes);
}

/// Appends `number` as LEB128: seven bits in each byte, the lowest first.
pub(super) fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

/// A reader over the unread part of a row.
pub(super) struct RowReader<'a> {
    from: Reader<'a>,
    /// The snapshot's format version.
    pub(super) version: u32,
}

impl From<Short> for Corrupt {
    fn from(_: Short) -> Corrupt {
        Corrupt::Malformed
    }
}

impl<'a> RowReader<'a> {
    pub(super) fn new(row: &'a [u8], version: u32) -> RowReader<'a> {
        RowReader { from: Reader::new(row), version }
    }

    /// The number of unread bytes.
    pub(super) fn left(&self) -> usize {
        self.from.rest().len()
    }

    /// Reads all that is left.
    pub(super) fn take_rest(&mut self) -> &'a [u8] {
        core::mem::replace(&mut self.from, Reader::new(&[])).rest()
    }

    pub(super) fn u8(&mut self) -> Result<u8, Corrupt> {
        Ok(self.from.u8()?)
    }

    pub(super) fn u16(&mut self) -> Result<u16, Corrupt> {
        Ok(self.from.u16()?)
    }

    pub(super) fn u32(&mut self) -> Result<u32, Corrupt> {
        Ok(self.from.u32()?)
    }

    pub(super) fn u64(&mut self) -> Result<u64, Corrupt> {
        Ok(self.from.u64()?)
    }

    pub(super) fn varint(&mut self) -> Result<u64, Corrupt> {
        let mut number = 0;
        for shift in (0..u64::BITS).step_by(7) {
            let byte = self.u8()?;
            number |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Ok(number);
            }
        }
        Err(Corrupt::Malformed)
    }

    pub(super) fn time(&mut self) -> Result<Elapsed, Corrupt> {
        self.u64().map(Elapsed)
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Corrupt> {
        Ok(wire::bytes::array_at(self.from.take(N)?, 0))
    }

    pub(super) fn session(&mut self) -> Result<SessionId, Corrupt> {
        Ok(SessionId(self.from.array()?))
    }

    pub(super) fn row<R: wire::queues::Row<'a>>(&mut self) -> Result<R, Corrupt> {
        R::read(&mut self.from).map_err(|_| Corrupt::Malformed)
    }

    pub(super) fn policy(&mut self) -> Result<Policy, Corrupt> {
        Policy::read(&mut self.from).map_err(|_| Corrupt::Malformed)
    }

    pub(super) fn bytes(&mut self) -> Result<&'a [u8], Corrupt> {
        let length = self.u32()? as usize;
        Ok(self.from.take(length)?)
    }
}

/// Writes the next slice of a table's rows to the snapshot in progress. `put` appends each row.
pub(super) fn walk<R: Row + ?Sized, S: Slots<Output = R>>(
    table: &mut Table<R, S>,
    slice: &mut Slice,
    out: &mut Vec<u8>,
    mut put: impl FnMut(&Table<R, S>, &Owed, &mut Vec<u8>),
) -> SliceProgress {
    loop {
        let before = out.len();
        let rows = match table.advance_walk() {
            WalkStep::End => return SliceProgress::Done,
            WalkStep::Skipped(slots) => skipped(slots),
            WalkStep::Row(owed) => {
                put(table, &owed, out);
                1
            }
        };

        let may_continue = slice.spend(rows, out.len() - before);
        if !may_continue {
            return SliceProgress::More;
        }
    }
}

/// Returns the work of skipping `slots` table slots, as an equivalent number of rows.
pub(super) fn skipped(slots: usize) -> usize {
    slots.div_ceil(SLOTS_PER_ROW)
}

/// Encodes a whole row, including its length prefix.
#[cfg(any(test, feature = "simulator"))]
pub(super) fn row(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut row = Vec::new();
    let at = begin_row(&mut row);
    write(&mut row);
    end_row(&mut row, at);
    row
}

/// Appends rows, sorted by their bytes.
#[cfg(any(test, feature = "simulator"))]
pub(super) fn put_sorted(out: &mut Vec<u8>, rows: impl Iterator<Item = Vec<u8>>) {
    let mut rows: Vec<Vec<u8>> = rows.collect();
    rows.sort_unstable();
    for row in &rows {
        out.put(row);
    }
}
