//! What changed of lines lately, for whoever watches them.
//!
//! # How it works
//!
//! - Each replica notes it while it applies entries. It is no state, and nothing follows from it. Only a snapshot for a
//!   new shard or a follower has it.
//! - Each change has a number of the shard's counter, which is the same on every replica. So whoever leads next goes on where
//!   the one before stopped.
//! - Recent changes lie one behind the other in pieces of memory. When all are full the oldest one is used again: a change
//!   costs the bytes of its key, and no allocation.
//! - The changes of that piece go to the [`archive`], which forgets those of busy keys first. So a watcher of a quiet prefix
//!   can be far behind.
//!
//! # Invariants
//!
//! - [`Changes::since`] gives all changes of a prefix from a number on, in order, or refuses.

mod archive;

use self::archive::Archive;
use crate::limits::LINE_CHANGES_BYTES_MAX;
use crate::mutant::{self, Mutant};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wire::bytes::{Reader, Short, put_u16_at, put_u64_at};
use wire::lines::Became;

/// When a piece is full, in bytes.
const PIECE_BYTES: usize = 64 << 10;
/// Full pieces. With the newest one and the archive they take [`LINE_CHANGES_BYTES_MAX`].
const PIECES_MAX: usize = (LINE_CHANGES_BYTES_MAX - archive::BYTES_MAX) / PIECE_BYTES - 1;
/// Of a change, beside its key.
const HEAD_BYTES: usize = 11;
/// How far it is from one change whose place is known to the next, in bytes.
const MARK_EVERY: usize = 4 << 10;

/// What changed lately.
#[derive(Default)]
pub(super) struct Changes {
    archive: Archive,
    /// The full pieces, the oldest first.
    older: VecDeque<Piece>,
    newer: Piece,
    /// Nothing is known of changes before this number.
    from: u64,
    /// The number of the last change that went to the archive; 0 = none did.
    archived: u64,
    /// The last change's number; 0 = there was none.
    last: u64,
    /// It began with the changes in a snapshot.
    is_inherited: bool,
}

/// Changes, each: `number u64 | became u8 | length u16 | key`.
#[derive(Default)]
struct Piece {
    bytes: Vec<u8>,
    /// Some of the changes, the first among them, each with its place.
    marks: Vec<(u64, usize)>,
}

/// A change as it is remembered.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Noted<'a> {
    pub(super) number: u64,
    pub(super) became: Became,
    pub(super) key: &'a [u8],
}

impl Changes {
    /// Nothing is known of what was before this number.
    pub(super) fn begin(&mut self, from: u64) {
        assert!(self.last < from, "it begins before anything is noted");
        if !knows_all() && !self.is_inherited {
            self.from = from;
        }
    }

    /// The changes that are not archived yet: `the number from which all follow u64 | changes`.
    pub(super) fn encode_recent(&self) -> Vec<u8> {
        let mut out = wire::bytes::u64_bytes(self.from.max(self.archived + 1)).to_vec();
        self.older.iter().chain([&self.newer]).for_each(|it| out.extend_from_slice(&it.bytes));
        out
    }

    /// Begins with the changes that [`Changes::encode_recent`] wrote. `None`: the bytes are malformed.
    pub(super) fn inherit(&mut self, bytes: &[u8]) -> Option<()> {
        let mut from = Reader::new(bytes);
        (self.from, self.is_inherited) = (from.u64().ok()?, true);
        while !from.is_empty() {
            let noted = read(&mut from).ok().filter(|it| it.number > self.last)?;
            self.note(noted.number, noted.became, noted.key);
        }
        Some(())
    }

    /// The last change's number; 0 = none was noted.
    pub(super) fn last(&self) -> u64 {
        self.last
    }

    /// A line changed.
    #[inline]
    pub(super) fn note(&mut self, number: u64, became: Became, key: &[u8]) {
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
        for (noted, bytes) in each(&piece.bytes) {
            self.archive.add(noted.key, bytes);
            self.archived = noted.number;
        }
        piece.bytes.clear();
        piece.bytes.reserve_exact(PIECE_BYTES);
        piece.marks.clear();
        assert!(!self.newer.marks.is_empty(), "a full piece begins with a mark");
        self.older.push_back(core::mem::replace(&mut self.newer, piece));
        assert!(self.older.len() <= PIECES_MAX, "memory is bounded");
    }

    /// The changes of a prefix from a number on, and perhaps others between them. None: some may not be known any more.
    pub(super) fn since(
        &self,
        number: u64,
        prefix: &[u8],
    ) -> Option<impl Iterator<Item = Noted<'_>>> {
        let archived = match number > self.archived {
            true => Some(Vec::new()),
            false => self.archive.since(number, prefix),
        };
        let known = archived.filter(|_| number >= self.from);
        let archived = known.or_else(|| skips_forgotten().then(Vec::new))?;
        // Mostly the watcher is in the newest piece.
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
    fn note(&mut self, number: u64, became: Became, key: &[u8]) {
        if self.bytes.len() >= self.marks.len() * MARK_EVERY {
            self.marks.push((number, self.bytes.len()));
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

    fn since(&self, number: u64) -> impl Iterator<Item = Noted<'_>> {
        let before = self.marks.partition_point(|(first, _)| *first <= number);
        let from = before.checked_sub(1).map_or(0, |mark| self.marks[mark].1);
        let all = each(&self.bytes[from..]).map(|(noted, _)| noted);
        all.skip_while(move |noted| noted.number < number)
    }

    /// Whether its first change has this number or a lower one.
    fn begins_by(&self, number: u64) -> bool {
        self.marks.first().is_some_and(|(first, _)| *first <= number)
    }
}

/// The changes that lie in some bytes, each with its own.
fn each(mut rest: &[u8]) -> impl Iterator<Item = (Noted<'_>, &[u8])> {
    core::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let noted = read(&mut Reader::new(rest)).expect("a change was noted whole");
        let (bytes, behind) = rest.split_at(HEAD_BYTES + noted.key.len());
        rest = behind;
        Some((noted, bytes))
    })
}

fn read<'a>(from: &mut Reader<'a>) -> Result<Noted<'a>, Short> {
    let (number, became, length) = (from.u64()?, Became::from_number(from.u8()?), from.u16()?);
    Ok(Noted { number, became, key: from.take(length.into())? })
}

// ---- The rules, each of which a bug may be planted in ----

/// A replica that was restored knows nothing of what was before.
fn knows_all() -> bool {
    mutant::on(Mutant::RestoredAsKnown)
}

/// What is forgotten is never left out.
fn skips_forgotten() -> bool {
    mutant::on(Mutant::ForgottenSkipped)
}

#[cfg(test)]
mod tests;
