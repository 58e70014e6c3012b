//! The rows of a [`LockState`](crate::message::LockState) and of
//! [`LockRows`](crate::message::LockRows).
//!
//! ```text
//! party:  owner u64 | transaction u64 | number u64 | since_ms u64 | left_ms u64 | acquires u32 | weight u32 | mode u8 |
//!         length u8 | note
//! row:    holders u32 | waiters u32 | length u16 | name | party
//! ```
//!
//! A *party* is a holder or a waiter. `owner` is a hash of its session's id. Rows never contain the
//! id itself, because anyone who knows it can act as that session. An `owner` of 0 means that the
//! lock has no holder, but cannot be granted until the last grant's minimum hold time ends.
//! `number` is then that grant's fencing token, and `left_ms` is the remaining time. [`history`]
//! has the rows of the lock history.

pub mod history;

use crate::bytes::{Put, Reader};
use crate::choices::LockMode;
use crate::error::WireError;
use alloc::vec::Vec;

/// A holder of a lock, or a waiter for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Party<'a> {
    /// The owner number of the party's session: see [`owner`](crate::detail::owner).
    pub owner: u64,
    /// The transaction's number within the session; 0 = the session itself.
    pub transaction: u64,
    /// The fencing token of a grant, or the ticket number of a wait. Later waiters have higher
    /// numbers.
    pub number: u64,
    /// The time for which the party has held the lock or waited for it, in milliseconds; 0 =
    /// unknown.
    pub since_ms: u64,
    /// The remaining lease or wait, in milliseconds; 0 = the grant lasts as long as the session.
    pub left_ms: u64,
    /// The number of reentrant acquires that share the grant; 0 = the party is waiting.
    pub acquires: u32,
    /// The number of semaphore permits held or requested; 0 = this is a lock.
    pub weight: u32,
    /// The mode held or requested.
    pub mode: LockMode,
    /// The client's descriptive note, of at most [`NOTE_BYTES_MAX`](crate::limits::NOTE_BYTES_MAX)
    /// bytes.
    pub note: &'a [u8],
}

/// A lock in a listing, with one of its holders or waiters.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row<'a> {
    /// The lock's name.
    pub name: &'a [u8],
    /// The number of holders.
    pub holders: u32,
    /// The number of waiters.
    pub waiters: u32,
    /// The holder or waiter that this row describes.
    pub party: Party<'a>,
}

impl<'a> Party<'a> {
    /// Appends the encoded row to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let length = u8::try_from(self.note.len()).expect("a note is short");
        out.put_u64(self.owner);
        out.put_u64(self.transaction);
        out.put_u64(self.number);
        out.put_u64(self.since_ms);
        out.put_u64(self.left_ms);
        out.put_u32(self.acquires);
        out.put_u32(self.weight);
        out.put_u8(self.mode.number());
        out.put_u8(length);
        out.put(self.note);
    }

    fn read(from: &mut Reader<'a>) -> Result<Party<'a>, WireError> {
        let owner = from.u64()?;
        let transaction = from.u64()?;
        let number = from.u64()?;
        let since_ms = from.u64()?;
        let left_ms = from.u64()?;
        let acquires = from.u32()?;
        let weight = from.u32()?;
        let mode = LockMode::from_number(from.u8()?).ok_or(WireError::Malformed)?;
        let length = from.u8()?;
        let note = from.take(length.into())?;

        #[rustfmt::skip]
        let party = Party { owner, transaction, number, since_ms, left_ms, acquires, weight, mode, note };
        Ok(party)
    }
}

impl Row<'_> {
    /// Appends the encoded row to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        let length = u16::try_from(self.name.len()).expect("a name has its limit");
        out.put_u32(self.holders);
        out.put_u32(self.waiters);
        out.put_u16(length);
        out.put(self.name);
        self.party.write(out);
    }
}

/// Decodes a sequence of holders or waiters.
///
/// # Errors
/// [`WireError::Malformed`] if the bytes are not valid rows.
pub fn read_parties(rows: &[u8]) -> Result<Vec<Party<'_>>, WireError> {
    let mut rows = Reader::new(rows);
    let mut parties = Vec::new();
    while !rows.is_empty() {
        parties.push(Party::read(&mut rows)?);
    }
    Ok(parties)
}

/// Decodes the rows of a lock listing.
///
/// # Errors
/// [`WireError::Malformed`] if the bytes are not valid rows.
pub fn read_rows(rows: &[u8]) -> Result<Vec<Row<'_>>, WireError> {
    let mut from = Reader::new(rows);
    let mut rows = Vec::new();
    while !from.is_empty() {
        let holders = from.u32()?;
        let waiters = from.u32()?;
        let length = from.u16()?;
        let name = from.take(length.into())?;
        rows.push(Row { name, holders, waiters, party: Party::read(&mut from)? });
    }
    Ok(rows)
}

/// Returns an example `Party`: a waiter if `acquires` is 0, and otherwise a holder.
fn example(acquires: u32) -> Party<'static> {
    Party {
        owner: 0x0123_4567_89ab_cdef,
        transaction: 12,
        number: 77,
        since_ms: 1_500,
        left_ms: 28_500,
        acquires,
        weight: 0,
        mode: LockMode::Exclusive,
        note: b"web-3 4711 nightly",
    }
}

/// The encoded row of an example holder or waiter.
pub(crate) fn example_party(acquires: u32) -> Vec<u8> {
    let mut out = Vec::new();
    example(acquires).write(&mut out);
    out
}

/// The encoded row of an example lock.
pub(crate) fn example_row() -> Vec<u8> {
    let mut out = Vec::new();
    Row { name: b"jobs/{nightly}", holders: 1, waiters: 2, party: example(1) }.write(&mut out);
    out
}
