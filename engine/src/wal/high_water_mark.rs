//! The format of the WAL's high-water mark.
//!
//! ```text
//!  at  size  field
//!   0     4  checksum  CRC-32C of all that follows this field
//!   4     4  magic     "TCWT"
//!   8     4  version   2 if the WAL uses a journal, otherwise 1
//!  12     4  state     version 1: 1 after an orderly stop, otherwise 0; older builds write 0
//!                      version 2: the journal's id
//!  16     8  wal       the WAL's id, as in every batch
//!  24     8  position  every batch up to this one was synced
//! ```
//!
//! The caller keeps two copies, in files beside the segments. See [`super`] for the protocol.

use super::WalError;
use super::journal::JournalId;
use crate::ids::Position;
use core::num::NonZeroU32;
use wire::bytes::{put_u32_at, put_u64_at, u32_at, u64_at};

/// Size of a high-water mark, in bytes.
pub const HIGH_WATER_MARK_BYTES: usize = 32;
/// The number of copies of the high-water mark.
pub const HIGH_WATER_MARK_COPIES: usize = 2;
/// The format version of a mark that names no journal.
const VERSION_PLAIN: u32 = 1;
/// The format version of a mark that names a journal. A build that cannot replay one refuses it.
const VERSION_JOURNAL: u32 = 2;
const MAGIC: u32 = u32::from_le_bytes(*b"TCWT");

const AT_CHECKSUM: usize = 0;
const AT_MAGIC: usize = AT_CHECKSUM + 4;
const AT_VERSION: usize = AT_MAGIC + 4;
const AT_STATE: usize = AT_VERSION + 4;
const AT_WAL: usize = AT_STATE + 4;
const AT_POSITION: usize = AT_WAL + 8;
const _: () = assert!(AT_POSITION + 8 == HIGH_WATER_MARK_BYTES);

/// The high-water mark: a WAL position that recovery must reach.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct HighWaterMark {
    /// The WAL's id.
    pub wal: u64,
    /// The number of a batch that is known to be synced, or [`Position::ZERO`] if there is none
    /// yet.
    pub position: Position,
    /// True if the node stopped in order, and no batch after `position` has a record of any group.
    pub is_closed: bool,
    /// The journal that may have batches which the segments lack.
    pub journal: Option<JournalId>,
}

/// The contents of the high-water mark's files, with `None` for a missing file.
pub type Copies<'a> = [Option<&'a [u8]>; HIGH_WATER_MARK_COPIES];

impl HighWaterMark {
    /// Encodes the high-water mark as it is stored in each of its files.
    pub fn to_bytes(self) -> [u8; HIGH_WATER_MARK_BYTES] {
        let (version, state) = match self.journal {
            Some(JournalId(id)) => (VERSION_JOURNAL, id.get()),
            None => (VERSION_PLAIN, self.is_closed.into()),
        };

        let mut bytes = [0; HIGH_WATER_MARK_BYTES];
        put_u32_at(&mut bytes, AT_MAGIC, MAGIC);
        put_u32_at(&mut bytes, AT_VERSION, version);
        put_u32_at(&mut bytes, AT_STATE, state);
        put_u64_at(&mut bytes, AT_WAL, self.wal);
        put_u64_at(&mut bytes, AT_POSITION, self.position.0);

        let sum = wire::crc::sum(&bytes[AT_MAGIC..]);
        put_u32_at(&mut bytes, AT_CHECKSUM, sum);
        bytes
    }

    /// Decodes one copy. Returns `None` if it is damaged.
    fn from_bytes(bytes: &[u8]) -> Result<Option<HighWaterMark>, WalError> {
        let whole = bytes.len() == HIGH_WATER_MARK_BYTES
            && u32_at(bytes, AT_MAGIC) == MAGIC
            && wire::crc::sum(&bytes[AT_MAGIC..]) == u32_at(bytes, AT_CHECKSUM);
        if !whole {
            return Ok(None);
        }

        let state = u32_at(bytes, AT_STATE);
        let journal = match u32_at(bytes, AT_VERSION) {
            VERSION_PLAIN => None,
            VERSION_JOURNAL => NonZeroU32::new(state).map(JournalId),
            got => return Err(WalError::NewerFormat { got, known: VERSION_JOURNAL }),
        };

        Ok(Some(HighWaterMark {
            wal: u64_at(bytes, AT_WAL),
            position: Position(u64_at(bytes, AT_POSITION)),
            is_closed: journal.is_none() && state == 1,
            journal,
        }))
    }
}

/// Returns the newest intact copy of the high-water mark. The copies are written one after the
/// other, so one may be torn or stale. Returns `None` if neither file exists, as in a directory
/// from a build without a high-water mark.
///
/// # Errors
/// [`WalError::HighWaterMarkDamaged`] if every existing copy is damaged. [`WalError::NewerFormat`]
/// if a copy has an unknown format version.
pub fn read(copies: Copies<'_>) -> Result<Option<HighWaterMark>, WalError> {
    // At the same position, a copy that says "closed" may be left over from before the last start,
    // and one that names a journal is from before its replay or an orderly stop.
    let rank = |mark: HighWaterMark| (mark.position, mark.journal.is_none(), !mark.is_closed);

    let mut newest: Option<HighWaterMark> = None;
    for bytes in copies.iter().flatten() {
        if let Some(high_water_mark) = HighWaterMark::from_bytes(bytes)?
            && newest.is_none_or(|newest| rank(newest) <= rank(high_water_mark))
        {
            newest = Some(high_water_mark);
        }
    }

    match newest {
        None if copies.iter().any(Option::is_some) => Err(WalError::HighWaterMarkDamaged),
        newest => Ok(newest),
    }
}
