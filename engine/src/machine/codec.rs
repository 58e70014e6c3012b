//! Building blocks of the snapshot format: its versions, and how rows are written and read.
//!
//! Integers are little-endian, and byte strings follow their length. `snapshot/` describes the layout as a whole.

use super::collections::slab::Slots;
use super::collections::slice::{Slice, SliceProgress};
use super::collections::table::{Row, Table};
use super::collections::walk::{Owed, WalkStep};
use crate::ids::SessionId;
use crate::time::Elapsed;
use alloc::vec::Vec;
use wire::bytes::{Put, Reader, Short, put_u32_at};
use wire::namespaces::Policy;

/// The format at feature level 1.
pub(super) const VERSION_OLDEST: u32 = 2;
/// Adds the feature level.
pub(super) const VERSION_SAID: u32 = 3;
/// Stores ended sessions as rows.
pub(super) const VERSION_ENDED: u32 = 4;
/// Adds cross-shard messages.
pub(super) const VERSION_MAIL: u32 = 5;
/// Adds each grant's transaction.
pub(super) const VERSION_TRANSACTIONS: u32 = 6;
/// Adds the notes, permits, values and minimum hold times of locks.
pub(super) const VERSION_LOCKS: u32 = 7;
/// Adds the time until which near caches may hold entries.
pub(super) const VERSION_COPIES: u32 = 8;
/// Adds namespace policies and owned cache entries.
pub(super) const VERSION_OWNED: u32 = 9;
/// Adds topics and references to body pages.
pub(super) const VERSION_TOPICS: u32 = 10;
/// Stores waiting messages in runs.
pub(super) const VERSION_RUNS: u32 = 11;
/// Adds the sum of outages, topic incarnations and the no-eviction policy.
pub(super) const VERSION_OUTAGES: u32 = 12;
/// Adds leases, waits on behalf of an owner, and idempotency records.
pub(super) const VERSION_GATEWAYS: u32 = 13;
/// Adds the principal of each session, lease and batch of idempotency records.
pub(super) const VERSION_PRINCIPALS: u32 = 14;
/// Adds the shard's range, its settings and the phase of its split.
pub(super) const VERSION_SPLITS: u32 = 15;
/// Adds the versions of removed cache entries.
pub(super) const VERSION_REMOVALS: u32 = 16;
/// Adds provisional grants, and the setters of quotas and budgets.
pub(super) const VERSION_CLAIMS: u32 = 17;
/// The format at the newest feature level.
pub(super) const VERSION: u32 = VERSION_CLAIMS;

/// Slots that are passed over at the cost of one row.
const SLOTS_A_ROW: usize = 16;
/// Size of what says how long a row is.
pub(super) const LENGTH_BYTES: usize = 4;

/// Why some bytes are no snapshot that this machine can start from.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Corrupt {
    /// The bytes end too early, or do not begin as a snapshot does.
    #[error("the bytes are no snapshot of a shard")]
    NoSnapshot,
    /// The checksum does not match.
    #[error("the snapshot's checksum does not match its bytes")]
    Checksum,
    /// Written by a version that is not known here.
    #[error("the snapshot has format version {got}, which is not known here")]
    Version {
        /// The version that it names.
        got: u32,
    },
    /// Written in another cluster, or under another cache budget. Replicas that differ in that would diverge.
    #[error(
        "the snapshot is of another cluster, or made with another cache budget than is configured here"
    )]
    Config,
    /// The shard had given names away when it was backed up, and the backup lacks the shard that took them.
    #[error("the shard was split while the backup was taken, and half of its names are missing")]
    Split,
    /// The checksum matches, but the content makes no sense.
    #[error("the snapshot's content is malformed")]
    Malformed,
}

/// What was read of a row.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Part {
    /// All of it.
    Last,
    /// All of it, and it counts as so many more rows.
    LastWith(u32),
    /// A part, and the rest may be read later.
    More,
}

/// Leaves room for a row's length, and says where its content begins.
pub(super) fn begin_row(out: &mut Vec<u8>) -> usize {
    out.put_u32(0);
    out.len()
}

/// Says how long the row is that begins at `at`.
pub(super) fn end_row(out: &mut [u8], at: usize) {
    end_row_after(out, at, 0);
}

/// Says how long the row is that begins at `at` and ends so many bytes after what is there.
pub(super) fn end_row_after(out: &mut [u8], at: usize, more: usize) {
    let length = u32::try_from(out.len() + more - at).expect("a row is far below 4 GiB");
    put_u32_at(out, at - LENGTH_BYTES, length);
}

/// The content of a row that is kept before it changes.
#[cold]
pub(super) fn kept(write: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut bytes = Vec::new();
    write(&mut bytes);
    bytes
}

/// Writes a row that is owed: as it was kept, or as it still is.
pub(super) fn put_owed(out: &mut Vec<u8>, owed: &Owed, write: impl FnOnce(&mut Vec<u8>)) {
    let at = begin_row(out);
    match &owed.kept {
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

/// LEB128: seven bits in each byte, the lowest first.
pub(super) fn put_varint(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.put_u8(number as u8 | 0x80);
        number >>= 7;
    }
    out.put_u8(number as u8);
}

/// Reads a row: what of it is left.
pub(super) struct RowReader<'a> {
    from: Reader<'a>,
    /// The snapshot's version.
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

    /// How many bytes are left.
    pub(super) fn left(&self) -> usize {
        self.from.rest().len()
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

/// Goes on with the walk over a table; `put` appends a row that is owed.
pub(super) fn walk<R: Row + ?Sized, S: Slots<Output = R>>(
    table: &mut Table<R, S>,
    slice: &mut Slice,
    out: &mut Vec<u8>,
    mut put: impl FnMut(&Table<R, S>, &Owed, &mut Vec<u8>),
) -> SliceProgress {
    loop {
        let before = out.len();
        let rows = match table.walk_on() {
            WalkStep::End => return SliceProgress::Done,
            WalkStep::Skipped(slots) => skipped(slots),
            WalkStep::Row(owed) => {
                put(table, &owed, out);
                1
            }
        };
        if !slice.spend(rows, out.len() - before) {
            return SliceProgress::More;
        }
    }
}

/// At the cost of how many rows so many slots are passed over.
pub(super) fn skipped(slots: usize) -> usize {
    slots.div_ceil(SLOTS_A_ROW)
}

/// A whole row, with its length.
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
    rows.iter().for_each(|row| out.put(row));
}
