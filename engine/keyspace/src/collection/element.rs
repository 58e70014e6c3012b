//! An element of a collection, and its packed form, which leaves and snapshots share.
//!
//! ```text
//! element:  2 * name's length + 1 if ordered | value's length | order u64, unless 0 | name | value
//! ```
//!
//! The lengths are LEB128: seven bits in each byte, the lowest first.

use alloc::vec::Vec;
use wire::bytes::{Put, Reader, Short};

/// An element. A tree that is sorted compares orders first, and then names.
///
/// | collection | order | name | value |
/// |---|---|---|---|
/// | list | 0 | the element | |
/// | hash, set | 0 while it is small, and then the name's hash | the field or member | a field's value |
/// | sorted set | the score | the member | |
/// | its index | the member's hash | the member | the score |
/// | stream | the id's time | its sequence number | the fields and values |
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Element<'a> {
    /// The first part of its position.
    pub order: u64,
    /// The second part of its position.
    pub name: &'a [u8],
    /// The rest of its content.
    pub value: &'a [u8],
}

impl<'a> Element<'a> {
    /// An element that has only a name.
    pub fn named(name: &'a [u8]) -> Element<'a> {
        Element { order: 0, name, value: &[] }
    }

    /// The size of the name and the value, in bytes.
    #[inline]
    pub fn content_bytes(&self) -> usize {
        self.name.len() + self.value.len()
    }

    /// The size of the packed form, in bytes.
    #[inline]
    pub(crate) fn packed_bytes(&self) -> usize {
        let lengths = length_bytes(2 * self.name.len() + 1) + length_bytes(self.value.len());
        lengths + usize::from(self.order != 0) * size_of::<u64>() + self.content_bytes()
    }

    /// Appends the packed form to `out`.
    #[inline]
    pub(crate) fn write(&self, out: &mut Vec<u8>) {
        put_length(out, 2 * self.name.len() + usize::from(self.order != 0));
        put_length(out, self.value.len());
        if self.order != 0 {
            out.put_u64(self.order);
        }
        out.put(self.name);
        out.put(self.value);
    }

    #[inline(always)]
    pub(crate) fn read(from: &mut Reader<'a>) -> Result<Element<'a>, Short> {
        let first = read_length(from)?;
        let value_bytes = read_length(from)?;
        let order = if first % 2 == 1 { from.u64()? } else { 0 };
        Ok(Element { order, name: from.take(first / 2)?, value: from.take(value_bytes)? })
    }
}

/// Appends a length.
#[inline]
pub(crate) fn put_length(out: &mut Vec<u8>, mut length: usize) {
    while length >= 0x80 {
        out.push(length as u8 | 0x80);
        length >>= 7;
    }
    out.push(length as u8);
}

/// Decodes a length.
#[inline(always)]
pub(crate) fn read_length(from: &mut Reader<'_>) -> Result<usize, Short> {
    let mut length = 0;
    for shift in (0..u32::BITS).step_by(7) {
        let byte = from.u8()?;
        length |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Ok(length);
        }
    }
    Err(Short)
}

#[inline]
fn length_bytes(length: usize) -> usize {
    (length | 1).ilog2() as usize / 7 + 1
}
