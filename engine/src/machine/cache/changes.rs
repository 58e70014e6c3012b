//! The log of recent changes to cache entries, from which watches are served.
//!
//! # How it works
//!
//! - Each replica records changes as it applies log entries. The changes are not replicated state,
//!   and never affect the result of a log entry. A snapshot includes them only if it initializes a
//!   new shard or is sent to a follower.
//! - Each change has a number from the shard's counter, which is the same on every replica. So a
//!   watch can continue under a new leader.
//! - Recent changes are appended to fixed-size buffers, called pieces. When all are full, the
//!   oldest is reused, so a change costs a copy of its key and no allocation.
//! - The changes in a reused piece move to the [`archive`], which discards the changes of
//!   frequently changed keys first. So the watcher of a rarely changed prefix can fall far behind
//!   without losing changes.
//!
//! # Invariants
//!
//! - [`Changes::since`] returns either all changes of a prefix from a number on, in order, or
//!   `None`.

mod archive;

use self::archive::Archive;
use crate::limits::CACHE_CHANGES_BYTES_MAX;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::bytes::{Reader, Short, put_u16_at, put_u64_at};
use wire::cache::ChangeKind;

/// The capacity of one change buffer (`Piece`), in bytes.
const PIECE_BYTES: usize = 64 << 10;
/// The maximum number of full change buffers. These buffers, the one being filled and the archive
/// together fit in [`CACHE_CHANGES_BYTES_MAX`].
const PIECES_MAX: usize = (CACHE_CHANGES_BYTES_MAX - archive::BYTES_MAX) / PIECE_BYTES - 1;
/// The encoded size of a change without its key.
const HEAD_BYTES: usize = 11;
/// The number of bytes of changes between two entries of a piece's sparse index.
const MARK_EVERY: usize = 4 << 10;

/// One shard's log of recent changes.
#[derive(Default)]
pub(super) struct Changes {
    archive: Archive,
    /// The full change buffers, oldest first.
    older: VecDeque<Piece>,
    newer: Piece,
    /// The first change number that the log covers. Earlier changes are unknown.
    from: u64,
    /// The number of the last archived change, or 0 if none was archived.
    archived: u64,
    /// The last change's number; 0 = there was none.
    last: u64,
    /// True if the log was initialized from the changes in a snapshot.
    is_inherited: bool,
}

/// A buffer of changes, each encoded as `number u64 | kind u8 | length u16 | key`.
#[derive(Default)]
struct Piece {
    bytes: Vec<u8>,
    /// A sparse index of the changes. It always includes the first change.
    marks: Vec<Mark>,
}

/// A change's number, and its byte offset in a [`Piece`].
struct Mark {
    number: u64,
    offset: usize,
}

/// A decoded change.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct LoggedChange<'a> {
    pub(super) number: u64,
    pub(super) became: ChangeKind,
    pub(super) key: &'a [u8],
}

impl Changes {
    /// Starts the log at number `from`. Earlier changes are unknown, unless they were inherited
    /// from a snapshot.
    pub(super) fn begin(&mut self, from: u64) {
        assert!(self.last < from, "the log starts after its last change");
        if !self.is_inherited {
            self.from = from;
        }
    }

    /// Encodes the changes that are not archived yet. The output starts with the first change
    /// number that it covers, as a `u64`.
    pub(super) fn encode_recent(&self) -> Vec<u8> {
        let first = self.from.max(self.archived + 1);
        let mut out = wire::bytes::u64_bytes(first).to_vec();
        for piece in self.older.iter().chain([&self.newer]) {
            out.extend_from_slice(&piece.bytes);
        }
        out
    }

    /// Initializes the log from the output of [`Changes::encode_recent`]. Returns `None` if the
    /// bytes are malformed.
    pub(super) fn inherit(&mut self, bytes: &[u8]) -> Option<()> {
        let mut from = Reader::new(bytes);
        self.from = from.u64().ok()?;
        self.is_inherited = true;

        while !from.is_empty() {
            let change = read(&mut from).ok().filter(|it| it.number > self.last)?;
            self.note(change.number, change.became, change.key);
        }
        Some(())
    }

    /// The number of the last recorded change, or 0 if there is none.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// Records a change to an entry.
    #[inline]
    pub(super) fn note(&mut self, number: u64, became: ChangeKind, key: &[u8]) {
        assert!(number > self.last, "later changes have higher numbers");
        self.last = number;
        if self.newer.bytes.len() + HEAD_BYTES + key.len() > PIECE_BYTES {
            self.begin_piece();
        }
        self.newer.note(number, became, key);
    }

    #[cold]
    fn begin_piece(&mut self) {
        let oldest = if self.older.len() == PIECES_MAX { self.older.pop_front() } else { None };
        let mut piece = oldest.unwrap_or_default();
        for (change, bytes) in each(&piece.bytes) {
            self.archive.add(change.key, bytes);
            self.archived = change.number;
        }

        piece.bytes.clear();
        piece.bytes.reserve_exact(PIECE_BYTES);
        piece.marks.clear();

        assert!(!self.newer.marks.is_empty(), "a full piece begins with a mark");
        self.older.push_back(core::mem::replace(&mut self.newer, piece));
        assert!(self.older.len() <= PIECES_MAX, "memory is bounded");
    }

    /// Returns the changes to keys with a prefix, starting at change `number`. Changes to other
    /// keys may be included. Returns `None` if some of the requested changes may have been
    /// discarded.
    pub(super) fn since(
        &self,
        number: u64,
        prefix: &[u8],
    ) -> Option<impl Iterator<Item = LoggedChange<'_>>> {
        let archived = match number > self.archived {
            true => Some(Vec::new()),
            false => self.archive.since(number, prefix),
        };
        let archived = archived.filter(|_| number >= self.from)?;

        // Check the newest piece before searching the older ones, because a watcher's cursor is
        // usually there.
        let begun = match self.newer.begins_by(number) {
            true => self.older.len(),
            false => self.older.partition_point(|it| it.begins_by(number)).saturating_sub(1),
        };

        let pieces = self.older.range(begun..).chain([&self.newer]);
        Some(archived.into_iter().chain(pieces.flat_map(move |piece| piece.since(number))))
    }
}

impl Piece {
    #[inline]
    fn note(&mut self, number: u64, became: ChangeKind, key: &[u8]) {
        if self.bytes.len() >= self.marks.len() * MARK_EVERY {
            self.marks.push(Mark { number, offset: self.bytes.len() });
        }

        let length = u16::try_from(key.len()).expect("a name has its limit");
        let mut head = [0; HEAD_BYTES];
        put_u64_at(&mut head, 0, number);
        head[8] = became.number();
        put_u16_at(&mut head, 9, length);

        self.bytes.reserve(HEAD_BYTES + key.len());
        self.bytes.extend_from_slice(&head);
        self.bytes.extend_from_slice(key);
    }

    fn since(&self, number: u64) -> impl Iterator<Item = LoggedChange<'_>> {
        let before = self.marks.partition_point(|mark| mark.number <= number);
        let from = before.checked_sub(1).map_or(0, |at| self.marks[at].offset);
        let all = each(&self.bytes[from..]).map(|(change, _)| change);
        all.skip_while(move |change| change.number < number)
    }

    /// True if the number of the piece's first change is at most `number`.
    fn begins_by(&self, number: u64) -> bool {
        self.marks.first().is_some_and(|first| first.number <= number)
    }
}

/// Decodes a sequence of changes, and yields each with its encoded bytes.
fn each(mut rest: &[u8]) -> impl Iterator<Item = (LoggedChange<'_>, &[u8])> {
    core::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let change = read(&mut Reader::new(rest)).expect("a change was noted whole");
        let (bytes, behind) = rest.split_at(HEAD_BYTES + change.key.len());
        rest = behind;
        Some((change, bytes))
    })
}

#[inline(always)]
fn read<'a>(from: &mut Reader<'a>) -> Result<LoggedChange<'a>, Short> {
    let number = from.u64()?;
    let became = ChangeKind::from_number(from.u8()?);
    let length = from.u16()?;
    Ok(LoggedChange { number, became, key: from.take(length.into())? })
}

#[cfg(test)]
mod tests;
