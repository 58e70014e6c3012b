//! The encoding of the cache entries and changes that replies carry as rows in a byte string: see
//! [`CacheRows`](crate::message::CacheRows), [`CacheLines`](crate::message::CacheLines) and
//! [`CacheChanges`](crate::message::CacheChanges).
//!
//! ```text
//! row:     version u64 | left_ms u64 | value_bytes u32 | length u16 | key
//! change:  number u64 | what u8 | length u16 | key | value_bytes u32 | value
//! entry:   version u64 | value_bytes u32 | value
//! fetched: version u64 | value_bytes + 8 u32 | left_ms u64 | value
//! key:     length u16 | key
//! ```
//!
//! `what` is the number of a [`ChangeKind`] value. A change includes the written value only if that
//! is still the entry's value. [`namespaces`] has the policies of cache namespaces.

pub mod fill;
pub mod namespaces;
pub mod ops;
pub mod redis;
pub mod steps;

use crate::bytes::{Put, Reader};
use crate::error::WireError;
use alloc::vec::Vec;

/// The sentinel that a near cache sends in the `epoch` field of a
/// [`CacheFollow`](crate::message::CacheFollow) to announce that it is closing: it has dropped its
/// entries, and will cache no more.
pub const EPOCH_CLOSED: u64 = u64::MAX;

/// The kind of a change to a cache entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[repr(u8)]
pub enum ChangeKind {
    /// The entry was written, and the written value is still its current value.
    Written = 1,
    /// The entry was written, and has changed again since. That later change is reported after this
    /// one.
    Passed = 2,
    /// A client deleted the entry.
    Deleted = 3,
    /// The entry's TTL expired.
    Expired = 4,
    /// The entry was evicted.
    Evicted = 5,
    /// The entry was removed because a near cache owned it for write-back, and did not give up
    /// ownership in time. That near cache may have had a newer value that it never wrote to the
    /// shard.
    Lost = 6,
    /// A write of a Redis collection, or a kind of change that only a later release knows.
    Other = 255,
}

impl ChangeKind {
    /// All known kinds, ordered by their numbers, which start at 1.
    pub const ALL: [ChangeKind; 6] = [
        ChangeKind::Written,
        ChangeKind::Passed,
        ChangeKind::Deleted,
        ChangeKind::Expired,
        ChangeKind::Evicted,
        ChangeKind::Lost,
    ];

    /// Returns the kind with this wire number, or `Other` if it is unknown.
    #[inline]
    pub fn from_number(number: u8) -> ChangeKind {
        ChangeKind::ALL
            .into_iter()
            .find(|became| became.number() == number)
            .unwrap_or(ChangeKind::Other)
    }

    /// Returns the wire number.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// Returns whether the entry existed after the change, and had a plain value.
    pub fn exists(self) -> bool {
        matches!(self, ChangeKind::Written | ChangeKind::Passed)
    }
}

/// A cache entry in a listing.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Row<'a> {
    /// The entry's key.
    pub key: &'a [u8],
    /// The entry's version.
    pub version: u64,
    /// The remaining TTL, in milliseconds; 0 = no expiry.
    pub left_ms: u64,
    /// The length of the value, or the memory of a Redis collection, in bytes.
    pub value_bytes: u32,
}

/// A change to a cache entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Change<'a> {
    /// The change's position in the shard's sequence of changes. For a write, it is the entry's
    /// version.
    pub number: u64,
    /// The kind of change.
    pub became: ChangeKind,
    /// The entry's key.
    pub key: &'a [u8],
    /// The written value, if it is still the entry's value.
    pub value: &'a [u8],
}

impl Row<'_> {
    /// Appends the encoded row to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.version);
        out.put_u64(self.left_ms);
        out.put_u32(self.value_bytes);
        put_key(out, self.key);
    }
}

impl Change<'_> {
    /// Appends the encoded row to `out`.
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.number);
        out.put_u8(self.became.number());
        put_key(out, self.key);
        out.put_u32(u32::try_from(self.value.len()).expect("a value has its limit"));
        out.put(self.value);
    }
}

/// Appends a key, preceded by its length, to a list of keys.
pub fn put_key(out: &mut Vec<u8>, key: &[u8]) {
    out.put_u16(u16::try_from(key.len()).expect("a name has its limit"));
    out.put(key);
}

/// Decodes a list of keys.
///
/// # Errors
/// [`WireError::Malformed`] if the bytes are not a valid list.
pub fn read_keys(row: &[u8]) -> Result<Vec<&[u8]>, WireError> {
    let mut from = Reader::new(row);
    let mut keys = Vec::new();
    while !from.is_empty() {
        let length = from.u16()?;
        keys.push(from.take(length.into())?);
    }
    Ok(keys)
}

/// Appends one result of a multi-key read. Version 0 means that there is no entry.
pub fn put_value(out: &mut Vec<u8>, version: u64, value: &[u8]) {
    out.put_u64(version);
    out.put_u32(u32::try_from(value.len()).expect("a value has its limit"));
    out.put(value);
}

/// Decodes the version and value of each result of a multi-key read.
///
/// # Errors
/// [`WireError::Malformed`] if the bytes are not valid rows.
pub fn read_values(rows: &[u8]) -> Result<Vec<(u64, &[u8])>, WireError> {
    let mut from = Reader::new(rows);
    let mut values = Vec::new();
    while !from.is_empty() {
        let version = from.u64()?;
        let length = from.u32()?;
        values.push((version, from.take(length as usize)?));
    }
    Ok(values)
}

/// One result of a [`CacheFetch`](crate::message::CacheFetch).
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Fetched<'a> {
    /// The entry's version; 0 = there is no entry.
    pub version: u64,
    /// The remaining TTL, as [`ops::Op::Ttl`] returns it.
    pub left_ms: u64,
    /// The value.
    pub value: &'a [u8],
}

impl<'a> Fetched<'a> {
    /// The size of the encoded row, in bytes.
    #[inline]
    pub fn encoded_bytes(&self) -> usize {
        8 + 4 + 8 + self.value.len()
    }

    /// Appends the encoded row to `out`.
    #[inline]
    pub fn write(&self, out: &mut Vec<u8>) {
        out.put_u64(self.version);
        out.put_u32(u32::try_from(self.value.len() + 8).expect("a value has its limit"));
        out.put_u64(self.left_ms);
        out.put(self.value);
    }

    /// Decodes a row from the front of `from`.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are not a valid row.
    #[inline]
    pub fn read(from: &mut Reader<'a>) -> Result<Fetched<'a>, WireError> {
        let version = from.u64()?;
        let length = from.u32()?;
        let mut rest = Reader::new(from.take(length as usize)?);
        Ok(Fetched { version, left_ms: rest.u64()?, value: rest.rest() })
    }
}

/// Returns the public number of a near cache, which is a hash of its id. Replies show this number
/// in place of the id, because anyone who knows the id can act as that near cache.
pub fn near_cache_number(id: [u8; 16]) -> u64 {
    xxhash_rust::xxh64::xxh64(&id, 0).max(1)
}

/// Returns the digest by which a [`CacheReport`](crate::message::CacheReport) names a key.
pub fn key_digest(key: &[u8]) -> [u8; 8] {
    crate::bytes::u64_bytes(xxhash_rust::xxh64::xxh64(key, 0))
}

/// The answer to a [`CacheAskOwner`](crate::message::CacheAskOwner). Its number is the reply's
/// token.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OwnerAnswer {
    /// The entry has no owner, or its owner did not answer.
    None = 0,
    /// The shard has the owner's value.
    Exclusive = 1,
    /// The owner has a newer value.
    Modified = 2,
}

/// Decodes the rows of a cache listing.
///
/// # Errors
/// [`WireError::Malformed`] if the bytes are not valid rows.
pub fn read_rows(rows: &[u8]) -> Result<Vec<Row<'_>>, WireError> {
    let mut from = Reader::new(rows);
    let mut rows = Vec::new();
    while !from.is_empty() {
        let version = from.u64()?;
        let left_ms = from.u64()?;
        let value_bytes = from.u32()?;
        let length = from.u16()?;
        rows.push(Row { key: from.take(length.into())?, version, left_ms, value_bytes });
    }
    Ok(rows)
}

/// Decodes a sequence of changes.
///
/// # Errors
/// [`WireError::Malformed`] if the bytes are not valid rows.
pub fn read_changes(rows: &[u8]) -> Result<Vec<Change<'_>>, WireError> {
    let mut from = Reader::new(rows);
    let mut changes = Vec::new();
    while !from.is_empty() {
        let number = from.u64()?;
        let became = ChangeKind::from_number(from.u8()?);
        let length = from.u16()?;
        let key = from.take(length.into())?;
        let length = from.u32()?;
        changes.push(Change { number, became, key, value: from.take(length as usize)? });
    }
    Ok(changes)
}

/// The encoded row of an example entry.
pub(crate) fn example_row() -> Vec<u8> {
    let mut out = Vec::new();
    Row { key: b"user/1", version: 79, left_ms: 58_500, value_bytes: 3 }.write(&mut out);
    out
}

/// The encoded row of an example change.
pub(crate) fn example_change() -> Vec<u8> {
    let mut out = Vec::new();
    Change { number: 81, became: ChangeKind::Written, key: b"user/1", value: b"Ada" }
        .write(&mut out);
    out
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
        assert!(ChangeKind::ALL.iter().all(|it| ChangeKind::from_number(it.number()) == *it));
        assert_eq!(ChangeKind::from_number(77), ChangeKind::Other);
    }
}
