//! The rows of [`CacheRows`](crate::message::CacheRows), [`CacheLines`](crate::message::CacheLines) and
//! [`CacheChanges`](crate::message::CacheChanges).
//!
//! ```text
//! row:     version u64 | left_ms u64 | value_bytes u32 | length u16 | key
//! change:  number u64 | what u8 | length u16 | key | value_bytes u32 | value
//! line:    version u64 | value_bytes u32 | value
//! key:     length u16 | key
//! ```
//!
//! `what` is a number of [`Became`]. A change has a value only if the line still has it.

use crate::Kind;
use crate::bytes::{Put, Reader};
use crate::layout::WireError;
use crate::message::{CacheFollow, CacheWriteBack};
use alloc::vec::Vec;

/// What became of a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum Became {
    /// It was written, and is still so.
    Written = 1,
    /// It was written, and changed again since: that change follows.
    Passed = 2,
    /// A client deleted it.
    Deleted = 3,
    /// Its time to live was over.
    Expired = 4,
    /// It made room for others.
    Evicted = 5,
    /// Its owner did not give it up in time, and may have had a newer value.
    Lost = 6,
    /// Something that a later version knows.
    Other = 255,
}

impl Became {
    /// Every one that is known, in the order of their numbers, which begin with 1.
    pub const ALL: [Became; 6] = [
        Became::Written,
        Became::Passed,
        Became::Deleted,
        Became::Expired,
        Became::Evicted,
        Became::Lost,
    ];

    /// The one of a number.
    pub fn from_number(number: u8) -> Became {
        Became::ALL.into_iter().find(|became| became.number() == number).unwrap_or(Became::Other)
    }

    /// Its number on the wire.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// Whether there was a line after it.
    pub fn is_there(self) -> bool {
        matches!(self, Became::Written | Became::Passed)
    }
}

/// A line in a list.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row<'a> {
    /// The line's key.
    pub key: &'a [u8],
    /// Its version.
    pub version: u64,
    /// When its time to live is over, in milliseconds from now; 0 = it has none.
    pub left_ms: u64,
    /// How long its value is, in bytes.
    pub value_bytes: u32,
}

/// A change of a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Change<'a> {
    /// Numbers the shard's changes: of a write it is the line's version.
    pub number: u64,
    /// What became of the line.
    pub became: Became,
    /// The line's key.
    pub key: &'a [u8],
    /// What was written, if the line still has it.
    pub value: &'a [u8],
}

impl Row<'_> {
    /// Appends its row.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.version);
        out.put_u64(self.left_ms);
        out.put_u32(self.value_bytes);
        put_key(out, self.key);
    }
}

impl Change<'_> {
    /// Appends its row.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.number);
        out.put_u8(self.became.number());
        put_key(out, self.key);
        out.put_u32(u32::try_from(self.value.len()).expect("a value has its limit"));
        out.put(self.value);
    }
}

/// Appends a key to a row of keys.
pub fn put_key(out: &mut Vec<u8>, key: &[u8]) {
    out.put_u16(u16::try_from(key.len()).expect("a name has its limit"));
    out.put(key);
}

/// Reads a row of keys.
///
/// # Errors
/// [`WireError::Malformed`] when the bytes are no such row.
pub fn read_keys(row: &[u8]) -> Result<Vec<&[u8]>, WireError> {
    let (mut from, mut keys) = (Reader::new(row), Vec::new());
    while !from.is_empty() {
        let length = from.u16()?;
        keys.push(from.take(length.into())?);
    }
    Ok(keys)
}

/// Appends a line that was read; version 0 = there is none.
pub fn put_value(out: &mut Vec<u8>, version: u64, value: &[u8]) {
    out.put_u64(version);
    out.put_u32(u32::try_from(value.len()).expect("a value has its limit"));
    out.put(value);
}

/// Reads the version and the value of each line that was read.
///
/// # Errors
/// [`WireError::Malformed`] when the bytes are no such rows.
pub fn read_values(rows: &[u8]) -> Result<Vec<(u64, &[u8])>, WireError> {
    let (mut from, mut values) = (Reader::new(rows), Vec::new());
    while !from.is_empty() {
        let (version, length) = (from.u64()?, from.u32()?);
        values.push((version, from.take(length as usize)?));
    }
    Ok(values)
}

/// The number that stands for an agent where people see it. Who knew its id could speak for it.
pub fn agent_number(agent: [u8; 16]) -> u64 {
    xxhash_rust::xxh64::xxh64(&agent, 0).max(1)
}

/// Reads the rows of lines.
///
/// # Errors
/// [`WireError::Malformed`] when the bytes are no such rows.
pub fn read_rows(rows: &[u8]) -> Result<Vec<Row<'_>>, WireError> {
    let (mut from, mut rows) = (Reader::new(rows), Vec::new());
    while !from.is_empty() {
        let (version, left_ms, value_bytes, length) =
            (from.u64()?, from.u64()?, from.u32()?, from.u16()?);
        rows.push(Row { key: from.take(length.into())?, version, left_ms, value_bytes });
    }
    Ok(rows)
}

/// Reads the rows of changes.
///
/// # Errors
/// [`WireError::Malformed`] when the bytes are no such rows.
pub fn read_changes(rows: &[u8]) -> Result<Vec<Change<'_>>, WireError> {
    let (mut from, mut changes) = (Reader::new(rows), Vec::new());
    while !from.is_empty() {
        let (number, became, length) = (from.u64()?, Became::from_number(from.u8()?), from.u16()?);
        let key = from.take(length.into())?;
        let length = from.u32()?;
        changes.push(Change { number, became, key, value: from.take(length as usize)? });
    }
    Ok(changes)
}

/// The row of a line in an example.
pub(crate) fn example_row() -> Vec<u8> {
    let mut out = Vec::new();
    Row { key: b"user/1", version: 79, left_ms: 58_500, value_bytes: 3 }.write(&mut out);
    out
}

/// The row of a change in an example.
pub(crate) fn example_change() -> Vec<u8> {
    let mut out = Vec::new();
    Change { number: 81, became: Became::Written, key: b"user/1", value: b"Ada" }.write(&mut out);
    out
}

/// Whether a request keeps a near cache's leases, and so has [credit of its own](crate::limits::CREDIT_NEAR_FRAMES).
pub fn renews_lease(kind: Kind) -> bool {
    matches!(kind, CacheWriteBack::KIND | CacheFollow::KIND)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_are_read_as_they_were_written_and_none_that_is_cut() {
        let rows = example_row().repeat(2);
        assert_eq!(read_rows(&rows).map(|rows| rows.len()), Ok(2));
        assert_eq!(read_rows(&rows[..rows.len() - 1]), Err(WireError::Malformed));
        let changes = example_change().repeat(2);
        let read = read_changes(&changes).expect("they are whole");
        assert_eq!((read.len(), read[1].number, read[1].value), (2, 81, &b"Ada"[..]));
        assert_eq!(read_changes(&changes[..changes.len() - 1]), Err(WireError::Malformed));
    }

    #[test]
    fn what_a_later_version_knows_can_be_read() {
        assert!(Became::ALL.iter().all(|it| Became::from_number(it.number()) == *it));
        assert_eq!(Became::from_number(77), Became::Other);
    }
}
