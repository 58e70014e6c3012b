//! A compact encoding of consecutive requests, which nodes use in their logs. Clients never see it.
//!
//! A request is its kind, and then its fields in order:
//!
//! - A kind or an integer is an unsigned LEB128 number, and an enumeration is one byte.
//! - An id is its 16 bytes.
//! - A byte string is its length and its content.
//! - A [`Call`] is relative to the previous one, or at first to [`Call::NONE`]. It starts with a
//!   byte of flags. With bit 0, the session follows. With bit 1, `sequence` and
//!   `sequence - answered_below` follow. Otherwise `sequence` is one more than before, and
//!   `answered_below` is unchanged.

use super::request::Call;
use crate::bytes::Reader;
use alloc::vec::Vec;

const HAS_SESSION: u8 = 1;
const HAS_NUMBERS: u8 = 2;

/// A field of a packed request. `previous` is the call of the preceding request.
pub(crate) trait Packed<'a>: Sized {
    fn pack(&self, previous: &mut Call, out: &mut Vec<u8>);
    fn unpack(previous: &mut Call, from: &mut Reader<'a>) -> Option<Self>;
}

#[inline(always)]
fn put_number(mut number: u64, out: &mut Vec<u8>) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

#[inline(always)]
fn take_number(from: &mut Reader<'_>) -> Option<u64> {
    let mut byte = from.u8().ok()?;
    if byte < 0x80 {
        return Some(byte.into());
    }

    let mut number = u64::from(byte & 0x7f);
    let mut shift = 0;
    while byte >= 0x80 {
        byte = from.u8().ok()?;
        shift += 7;
        number |= u64::from(byte & 0x7f).checked_shl(shift)?;
    }
    Some(number)
}

macro_rules! integer {
    ($($ty:ty),*) => {$(
        impl Packed<'_> for $ty {
            #[inline(always)]
            fn pack(&self, _: &mut Call, out: &mut Vec<u8>) {
                put_number((*self).into(), out);
            }
            #[inline(always)]
            fn unpack(_: &mut Call, from: &mut Reader<'_>) -> Option<Self> {
                take_number(from)?.try_into().ok()
            }
        }
    )*};
}
integer!(u8, u16, u32, u64);

impl Packed<'_> for [u8; 16] {
    fn pack(&self, _: &mut Call, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }
    fn unpack(_: &mut Call, from: &mut Reader<'_>) -> Option<Self> {
        from.array().ok()
    }
}

impl<'a> Packed<'a> for &'a [u8] {
    #[inline(always)]
    fn pack(&self, _: &mut Call, out: &mut Vec<u8>) {
        put_number(self.len() as u64, out);
        out.extend_from_slice(self);
    }
    #[inline(always)]
    fn unpack(_: &mut Call, from: &mut Reader<'a>) -> Option<Self> {
        let length = take_number(from)?.try_into().ok()?;
        from.take(length).ok()
    }
}

impl Packed<'_> for Call {
    #[inline(always)]
    fn pack(&self, previous: &mut Call, out: &mut Vec<u8>) {
        let has_session = self.session != previous.session;
        let has_numbers = self.sequence != previous.sequence.wrapping_add(1)
            || self.answered_below != previous.answered_below;
        out.push(u8::from(has_session) * HAS_SESSION + u8::from(has_numbers) * HAS_NUMBERS);

        if has_session {
            out.extend_from_slice(&self.session);
        }
        if has_numbers {
            put_number(self.sequence, out);
            put_number(self.sequence.wrapping_sub(self.answered_below), out);
        }

        *previous = *self;
    }

    #[inline(always)]
    fn unpack(previous: &mut Call, from: &mut Reader<'_>) -> Option<Self> {
        let flags = from.u8().ok().filter(|flags| *flags <= HAS_SESSION | HAS_NUMBERS)?;

        if flags & HAS_SESSION != 0 {
            previous.session = from.array().ok()?;
        }
        if flags & HAS_NUMBERS != 0 {
            previous.sequence = take_number(from)?;
            previous.answered_below = previous.sequence.wrapping_sub(take_number(from)?);
        } else {
            previous.sequence = previous.sequence.wrapping_add(1);
        }
        Some(*previous)
    }
}
