//! The backup file format: the snapshots of all of a cluster's Raft groups, in sequence.
//!
//! ```text
//!  at  size  field of the header
//!   0     8  magic            "TCTBACK1"
//!   8     4  checksum         CRC-32C of the header from byte 12 to its end
//!  12     4  version          1 or 2
//!  16    16  cluster          the id of the cluster that was backed up
//!  32     4  shards           the number of shards; the file has 1 more section, for the meta shard
//!  36     4  zero
//!  40     8  cache_bytes_max  the cache budget per shard, in bytes
//!  48     8  taken_us         the start time: Unix time in microseconds, by the writer's clock
//!  56     8  zero
//!  64        sections, one per Raft group, starting with group 0
//!
//!  at  size  field of a section
//!   0     4  checksum         CRC-32C of the next 28 bytes
//!   4     4  group
//!   8     8  index            the last log index that the snapshot includes
//!  16     8  term             the term of the log entry at that index
//!  24     8  length           the snapshot's size, in bytes
//!  32        the snapshot: the group's members, then its state
//!         4  CRC-32C of the snapshot
//!
//!  at  size  field of the trailer
//!   0     8  magic            "TCTBEND1"
//!   8     8  length           the size of the whole file, in bytes
//!  16     4  CRC-32C of all preceding bytes of the file
//! ```
//!
//! Both versions have this layout. They differ in what a snapshot may contain: version 1 is limited
//! to the formats of feature levels up to 13.
//!
//! # How it works
//!
//! [`Writer`] produces the file's bytes as the snapshots arrive. A copy of the writer, taken before
//! a section, can restart that section. [`Parser`] accepts the file in chunks of any size and emits
//! its parts. Trust them only after [`Parser::finish`] succeeds, because a checksum follows the
//! data that it covers.
//!
//! # Invariants
//!
//! - Any input is parsed as a backup or rejected with an error. The parser never panics, and
//!   buffers at most one header.
//! - A file without its trailer is rejected, even if it ends at a section boundary.

use crate::bytes::{
    Put, Reader, array_at, put_u32_at, put_u64_at, u32_at, u32_bytes, u64_at, u64_bytes,
};
use alloc::vec::Vec;

/// The newest format version that this release supports.
pub const VERSION: u32 = 2;
/// The format version of backups of clusters at feature level 13 or lower.
pub const VERSION_OLDEST: u32 = 1;
/// The highest feature level at which backups use format version [`VERSION_OLDEST`].
const LEVEL_OF_OLDEST_MAX: u32 = 13;
/// The size of the file header, in bytes.
pub const HEAD_BYTES: usize = 64;
/// The size of the section header that precedes each snapshot, in bytes.
pub const SECTION_BYTES: usize = 32;
/// The size of a checksum, in bytes.
pub const SUM_BYTES: usize = 4;
/// The size of the trailer, in bytes.
pub const END_BYTES: usize = 20;

const MAGIC: &[u8; 8] = b"TCTBACK1";
const MAGIC_END: &[u8; 8] = b"TCTBEND1";
const HEAD_CHECKED_FROM: usize = 12;
const SECTION_CHECKED_FROM: usize = 4;

const _: () = assert!(8 + 4 + 4 + 16 + 4 + 4 + 8 + 8 + 8 == HEAD_BYTES);
const _: () = assert!(4 + 4 + 8 + 8 + 8 == SECTION_BYTES);
const _: () = assert!(8 + 8 + SUM_BYTES == END_BYTES);

/// The file header, which describes the cluster that was backed up.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Head {
    /// The cluster's id.
    pub cluster: [u8; 16],
    /// The cluster's number of shards.
    pub shards: u32,
    /// The cache budget per shard, in bytes.
    pub cache_bytes_max: u64,
    /// The backup's start time, in microseconds since the Unix epoch.
    pub taken_us: u64,
}

/// The header of one Raft group's snapshot in a backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Section {
    /// The Raft group: 0 is the meta shard, and shard `s` is group `s + 1`.
    pub group: u32,
    /// The last log index that the snapshot includes.
    pub index: u64,
    /// The term of the last log entry that the snapshot includes.
    pub term: u64,
    /// The snapshot's size, in bytes.
    pub length: u64,
}

/// The reason why a file is not a valid backup.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BackupError {
    /// The file does not start with the backup magic number.
    #[error("not a Tercet backup: the file does not begin with \"TCTBACK1\"")]
    NoBackup,
    /// The file was written by a newer release.
    #[error("it has format version {got}; this version reads up to {VERSION}")]
    NewerFormat {
        /// The file's format version.
        got: u32,
    },
    /// The file is corrupt.
    #[error("it is damaged before byte {at}: {what}")]
    Damaged {
        /// The offset at which the damage was detected, in bytes.
        at: u64,
        /// A description of the damage.
        what: &'static str,
    },
    /// The end of the file is missing.
    #[error("it ends at byte {at}, and is not whole")]
    Truncated {
        /// The offset at which the file ends, in bytes.
        at: u64,
    },
}

/// Returns the format version for a backup of a cluster at this feature level.
pub fn version_of_level(level: u32) -> u32 {
    if level <= LEVEL_OF_OLDEST_MAX { VERSION_OLDEST } else { VERSION }
}

/// Returns the format version for a backup, from the feature level recorded in the meta shard's
/// snapshot. `front` is the start of that snapshot.
///
/// Only feature levels up to 13 use the older backup version, so only their snapshot formats are
/// parsed. For any other snapshot, this returns the newest version.
pub fn version_of_snapshot(front: &[u8]) -> u32 {
    level_of_old_snapshot(front).map_or(VERSION, version_of_level)
}

/// Reads the feature level from the start of the meta shard's snapshot. Returns `None` unless the
/// snapshot has one of the two oldest formats.
fn level_of_old_snapshot(front: &[u8]) -> Option<u32> {
    const MEMBER_BYTES: u64 = 24;
    const HAS_EXTRA: u32 = 1 << 31;

    // Skip the member list: a count, the members, and 8 more bytes if the count has the flag.
    let mut from = Reader::new(front);
    let count = from.u32().ok()?;
    let members = u64::from(count & !HAS_EXTRA);
    let extra_bytes = if count & HAS_EXTRA != 0 { 8 } else { 0 };
    let list_bytes = usize::try_from(members * MEMBER_BYTES + extra_bytes).ok()?;
    from.take(list_bytes).ok()?;

    let magic = from.array().ok()?;
    let format = from.u32().ok()?;
    match (&magic, format) {
        // Snapshot format 2 predates feature levels, so treat it as level 1.
        (b"TCMM", 2) => Some(1),
        (b"TCMM", 3) => from.u32().ok(),
        _ => None,
    }
}

impl Head {
    fn encode(&self, version: u32) -> [u8; HEAD_BYTES] {
        let mut head = [0; HEAD_BYTES];
        head[..8].copy_from_slice(MAGIC);
        put_u32_at(&mut head, 12, version);
        head[16..32].copy_from_slice(&self.cluster);
        put_u32_at(&mut head, 32, self.shards);
        put_u64_at(&mut head, 40, self.cache_bytes_max);
        put_u64_at(&mut head, 48, self.taken_us);

        let sum = crate::crc::sum(&head[HEAD_CHECKED_FROM..]);
        put_u32_at(&mut head, 8, sum);
        head
    }

    /// Validates and decodes a file header. The module's documentation has the offsets.
    fn decode(head: &[u8]) -> Result<Head, BackupError> {
        if head[..8] != *MAGIC {
            return Err(BackupError::NoBackup);
        }
        if u32_at(head, 8) != crate::crc::sum(&head[HEAD_CHECKED_FROM..]) {
            return Err(damaged(HEAD_BYTES as u64, "the head's checksum does not match"));
        }
        match u32_at(head, 12) {
            VERSION_OLDEST..=VERSION => {}
            got => return Err(BackupError::NewerFormat { got }),
        }

        // The number of groups is 1 more than this, and must fit a `u32` too.
        let shards = u32_at(head, 32);
        if shards == 0 || shards == u32::MAX {
            return Err(damaged(HEAD_BYTES as u64, "it names no shards"));
        }

        let cache_bytes_max = u64_at(head, 40);
        let taken_us = u64_at(head, 48);
        let cluster = array_at(head, 16);
        Ok(Head { cluster, shards, cache_bytes_max, taken_us })
    }
}

impl Section {
    fn encode(&self) -> [u8; SECTION_BYTES] {
        let mut section = [0; SECTION_BYTES];
        put_u32_at(&mut section, 4, self.group);
        put_u64_at(&mut section, 8, self.index);
        put_u64_at(&mut section, 16, self.term);
        put_u64_at(&mut section, 24, self.length);
        let sum = crate::crc::sum(&section[SECTION_CHECKED_FROM..]);
        put_u32_at(&mut section, 0, sum);
        section
    }

    fn decode(section: &[u8], group: u32, at: u64) -> Result<Section, BackupError> {
        if u32_at(section, 0) != crate::crc::sum(&section[SECTION_CHECKED_FROM..]) {
            return Err(damaged(at, "the checksum of a group's head does not match"));
        }
        if u32_at(section, 4) != group {
            return Err(damaged(at, "the groups are not in their order"));
        }

        let index = u64_at(section, 8);
        let term = u64_at(section, 16);
        let length = u64_at(section, 24);
        Ok(Section { group, index, term, length })
    }
}

// ---- Writing ----

/// A streaming encoder of a backup file. To resume encoding from an earlier position, keep a copy
/// of the encoder made at that position.
#[derive(Clone, Copy, Debug)]
pub struct Writer {
    /// The number of bytes written so far. `sum` is their checksum.
    at: u64,
    sum: u32,
    /// The checksum of the current snapshot so far.
    section: u32,
}

impl Writer {
    /// Starts a backup of format version 1 by appending its header.
    pub fn begin(head: &Head, out: &mut Vec<u8>) -> Writer {
        Writer::begin_version(head, VERSION_OLDEST, out)
    }

    /// Starts a backup of the given format version: see [`version_of_level`] and
    /// [`version_of_snapshot`].
    pub fn begin_version(head: &Head, version: u32, out: &mut Vec<u8>) -> Writer {
        let mut writer = Writer { at: 0, sum: 0, section: 0 };
        writer.put(&head.encode(version), out);
        writer
    }

    /// Starts a Raft group's section. Groups must be written in order, starting with 0.
    pub fn section(&mut self, section: &Section, out: &mut Vec<u8>) {
        self.section = 0;
        self.put(&section.encode(), out);
    }

    /// Appends the next chunk of the current section's snapshot.
    pub fn bytes(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        self.section = crate::crc::append(self.section, bytes);
        self.put(bytes, out);
    }

    /// Ends the section. Call it after writing as many bytes as the section's header declares.
    pub fn end_section(&mut self, out: &mut Vec<u8>) {
        self.put(&u32_bytes(self.section), out);
    }

    /// Ends the backup by appending its trailer.
    pub fn finish(mut self, out: &mut Vec<u8>) {
        let length = self.at + END_BYTES as u64;
        self.put(MAGIC_END, out);
        self.put(&u64_bytes(length), out);
        out.put_u32(self.sum);
    }

    /// Returns the number of bytes written so far.
    pub fn at(&self) -> u64 {
        self.at
    }

    fn put(&mut self, bytes: &[u8], out: &mut Vec<u8>) {
        self.sum = crate::crc::append(self.sum, bytes);
        self.at += bytes.len() as u64;
        out.extend_from_slice(bytes);
    }
}

// ---- Reading ----

/// A part of a backup, as emitted by the parser.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Part<'a> {
    /// The file header.
    Head(Head),
    /// The start of a Raft group's snapshot.
    Section(Section),
    /// The next chunk of the current snapshot.
    Bytes(&'a [u8]),
    /// The end of the current snapshot, whose checksum matched.
    SectionEnd,
}

/// The element that the parser expects next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Next {
    Head,
    SectionHeader,
    Bytes { left: u64 },
    Checksum,
    Trailer,
    Nothing,
}

/// A streaming decoder of a backup file.
#[derive(Debug)]
pub struct Parser {
    next: Next,
    /// The buffer for a header, checksum or trailer that is still incomplete.
    kept: [u8; HEAD_BYTES],
    kept_bytes: usize,
    /// The number of bytes received, including buffered bytes.
    at: u64,
    /// The checksum of the bytes already parsed.
    file_checksum: u32,
    /// The checksum of the current snapshot's bytes so far.
    snapshot_checksum: u32,
    /// The Raft group whose section comes next.
    next_group: u32,
    /// The total number of groups.
    group_count: u32,
}

impl Default for Parser {
    fn default() -> Parser {
        Parser {
            next: Next::Head,
            kept: [0; HEAD_BYTES],
            kept_bytes: 0,
            at: 0,
            file_checksum: 0,
            snapshot_checksum: 0,
            next_group: 0,
            group_count: 0,
        }
    }
}

impl Parser {
    /// Consumes the next bytes of the file, and calls `each` for every part that they complete.
    ///
    /// # Errors
    /// [`BackupError`] if the file is invalid. Discard all parts emitted so far.
    pub fn feed(
        &mut self,
        mut bytes: &[u8],
        each: &mut dyn FnMut(Part<'_>),
    ) -> Result<(), BackupError> {
        while !bytes.is_empty() {
            bytes = match self.next {
                Next::Head => self.feed_fixed(HEAD_BYTES, bytes, each)?,
                Next::SectionHeader => self.feed_fixed(SECTION_BYTES, bytes, each)?,
                Next::Bytes { left } => self.feed_snapshot(left, bytes, each),
                Next::Checksum => self.feed_fixed(SUM_BYTES, bytes, each)?,
                Next::Trailer => self.feed_fixed(END_BYTES, bytes, each)?,
                Next::Nothing => {
                    return Err(damaged(self.at, "there is data after the end marker"));
                }
            };
        }
        Ok(())
    }

    /// Checks that the file was complete and valid.
    ///
    /// # Errors
    /// [`BackupError::Truncated`] if the trailer has not been read.
    pub fn finish(self) -> Result<(), BackupError> {
        if self.next == Next::Nothing {
            Ok(())
        } else {
            Err(BackupError::Truncated { at: self.at })
        }
    }

    /// Passes on up to `left` bytes of a snapshot without buffering them. Returns the rest of
    /// `bytes`.
    fn feed_snapshot<'b>(
        &mut self,
        left: u64,
        bytes: &'b [u8],
        each: &mut dyn FnMut(Part<'_>),
    ) -> &'b [u8] {
        let count = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
        let (chunk, rest) = bytes.split_at(count);

        self.at += chunk.len() as u64;
        self.file_checksum = crate::crc::append(self.file_checksum, chunk);
        self.snapshot_checksum = crate::crc::append(self.snapshot_checksum, chunk);
        each(Part::Bytes(chunk));

        self.next = Parser::next_in_section(left - chunk.len() as u64);
        rest
    }

    /// Buffers a header, checksum or trailer of `size` bytes, and parses it once it is complete.
    /// Returns the rest of `bytes`.
    fn feed_fixed<'b>(
        &mut self,
        size: usize,
        bytes: &'b [u8],
        each: &mut dyn FnMut(Part<'_>),
    ) -> Result<&'b [u8], BackupError> {
        let count = (size - self.kept_bytes).min(bytes.len());
        let (chunk, rest) = bytes.split_at(count);

        self.kept[self.kept_bytes..self.kept_bytes + count].copy_from_slice(chunk);
        self.kept_bytes += count;
        self.at += count as u64;

        if self.kept_bytes == size {
            self.kept_bytes = 0;
            // Copy the buffer, because `parse_fixed` borrows the whole parser.
            let element = self.kept;
            self.parse_fixed(&element[..size], each)?;
        }
        Ok(rest)
    }

    /// The element to expect when `left` bytes of a snapshot remain: those bytes, or else the
    /// snapshot's checksum.
    fn next_in_section(left: u64) -> Next {
        if left == 0 { Next::Checksum } else { Next::Bytes { left } }
    }

    /// Parses the complete header, checksum or trailer that `self.next` expects, and moves on to
    /// the element that follows it.
    fn parse_fixed(
        &mut self,
        element: &[u8],
        each: &mut dyn FnMut(Part<'_>),
    ) -> Result<(), BackupError> {
        // The file's checksum covers everything but itself, which is the end of the trailer.
        let covered =
            if self.next == Next::Trailer { END_BYTES - SUM_BYTES } else { element.len() };
        self.file_checksum = crate::crc::append(self.file_checksum, &element[..covered]);

        match self.next {
            Next::Head => {
                let head = Head::decode(element)?;
                // The meta shard has a group too.
                self.group_count = head.shards + 1;
                self.next = Next::SectionHeader;
                each(Part::Head(head));
            }
            Next::SectionHeader => {
                let section = Section::decode(element, self.next_group, self.at)?;
                self.next_group += 1;
                self.snapshot_checksum = 0;
                self.next = Parser::next_in_section(section.length);
                each(Part::Section(section));
            }
            Next::Checksum => {
                self.verify_snapshot_checksum(element)?;
                let was_last_section = self.next_group == self.group_count;
                self.next = if was_last_section { Next::Trailer } else { Next::SectionHeader };
                each(Part::SectionEnd);
            }
            Next::Trailer => {
                self.check_trailer(element)?;
                self.next = Next::Nothing;
            }
            Next::Bytes { .. } | Next::Nothing => unreachable!("no fixed-size element is expected"),
        }
        Ok(())
    }

    /// Compares the checksum that follows a snapshot with that of the bytes received.
    fn verify_snapshot_checksum(&self, stored: &[u8]) -> Result<(), BackupError> {
        if u32_at(stored, 0) != self.snapshot_checksum {
            return Err(damaged(self.at, "the checksum of a group's snapshot does not match"));
        }
        Ok(())
    }

    /// Checks the trailer's magic, and compares its length and checksum with the bytes received.
    fn check_trailer(&self, trailer: &[u8]) -> Result<(), BackupError> {
        let magic = &trailer[..8];
        let length = u64_at(trailer, 8);
        let sum = u32_at(trailer, 16);
        if *magic != *MAGIC_END || length != self.at || sum != self.file_checksum {
            return Err(damaged(self.at, "its end does not match what stands before it"));
        }
        Ok(())
    }
}

fn damaged(at: u64, what: &'static str) -> BackupError {
    BackupError::Damaged { at, what }
}
