//! The layout of a message body. It is rkyv's layout, encoded and decoded here without rkyv.
//!
//! The contents of the byte strings come first, in field order, without padding. The body ends with
//! the *fixed part*, which has every field in order:
//!
//! - An integer is little-endian.
//! - An id is its 16 bytes.
//! - A byte string is an `i32` offset from this field to the string's content, followed by a `u32`
//!   length.

use super::description::Value;
use crate::error::WireError;
use alloc::vec::Vec;

/// A message field that can be encoded and decoded without rkyv.
pub(crate) trait Field<'a>: Sized {
    /// The field's size in the message's fixed-size part, in bytes.
    const FIXED: usize;
    /// Writes the field's variable-length data, which lies outside the message's fixed part.
    /// Returns the data's offset in the body.
    fn write_out(&self, body_start: usize, out: &mut Vec<u8>) -> usize;
    /// Writes the field's fixed part into `place`, which is at offset `pos` of the body. `at` is
    /// the result of [`Field::write_out`].
    fn write_fixed(&self, at: usize, pos: usize, place: &mut [u8]);
    /// Reads the field whose fixed part begins at `pos` of `body`.
    fn read(body: &'a [u8], pos: usize) -> Result<Self, WireError>;
    /// Passes the field's name and value to `each`.
    fn show(&self, name: &'static str, each: &mut dyn FnMut(&'static str, Value<'_>));
}

macro_rules! integer {
    ($($ty:ty, $value:ident;)*) => {$(
        impl<'a> Field<'a> for $ty {
            const FIXED: usize = size_of::<$ty>();
            fn write_out(&self, _: usize, _: &mut Vec<u8>) -> usize {
                0
            }
            #[inline]
            fn write_fixed(&self, _: usize, _: usize, place: &mut [u8]) {
                place.copy_from_slice(&self.to_le_bytes());
            }
            #[inline]
            fn read(body: &'a [u8], pos: usize) -> Result<Self, WireError> {
                let bytes = body.get(pos..pos + Self::FIXED).ok_or(WireError::Malformed)?;
                Ok(<$ty>::from_le_bytes(bytes.try_into().expect("the slice has the field's size")))
            }
            fn show(&self, name: &'static str, each: &mut dyn FnMut(&'static str, Value<'_>)) {
                each(name, Value::$value(*self));
            }
        }
    )*};
}
integer!(u8, U8; u16, U16; u32, U32; u64, U64;);

impl<'a> Field<'a> for [u8; 16] {
    const FIXED: usize = 16;
    fn write_out(&self, _: usize, _: &mut Vec<u8>) -> usize {
        0
    }
    #[inline]
    fn write_fixed(&self, _: usize, _: usize, place: &mut [u8]) {
        place.copy_from_slice(self);
    }
    #[inline]
    fn read(body: &'a [u8], pos: usize) -> Result<Self, WireError> {
        let bytes = body.get(pos..pos + 16).ok_or(WireError::Malformed)?;
        Ok(bytes.try_into().expect("the slice has 16 bytes"))
    }
    fn show(&self, name: &'static str, each: &mut dyn FnMut(&'static str, Value<'_>)) {
        each(name, Value::Id(*self));
    }
}

impl<'a> Field<'a> for &'a [u8] {
    const FIXED: usize = 8;
    #[inline]
    fn write_out(&self, body_start: usize, out: &mut Vec<u8>) -> usize {
        let at = out.len() - body_start;
        out.extend_from_slice(self);
        at
    }
    #[inline]
    fn write_fixed(&self, at: usize, pos: usize, place: &mut [u8]) {
        let offset = i32::try_from(at as i64 - pos as i64).expect("limits keep a body small");
        let length = u32::try_from(self.len()).expect("limits keep a body small");
        place[..4].copy_from_slice(&offset.to_le_bytes());
        place[4..].copy_from_slice(&length.to_le_bytes());
    }
    #[inline]
    fn read(body: &'a [u8], pos: usize) -> Result<Self, WireError> {
        let offset = u32::read(body, pos)?.cast_signed();
        let length = u32::read(body, pos + 4)?;
        let start = usize::try_from(pos as i64 + i64::from(offset));
        let start = start.map_err(|_| WireError::Malformed)?;
        let end = start.checked_add(length as usize).ok_or(WireError::Malformed)?;
        body.get(start..end).ok_or(WireError::Malformed)
    }
    fn show(&self, name: &'static str, each: &mut dyn FnMut(&'static str, Value<'_>)) {
        each(name, Value::Bytes(self));
    }
}

/// Conversions between plain fields and their rkyv archived forms.
#[cfg(feature = "archive")]
pub(crate) mod archive {
    use crate::request::Call;
    use alloc::vec::Vec;
    use rkyv::rend::unaligned::{u16_ule, u32_ule, u64_ule};
    use rkyv::vec::ArchivedVec;

    /// The type that rkyv serializes for a field.
    pub trait Own {
        type Owned;
        fn own(&self) -> Self::Owned;
    }
    /// Converts an rkyv archived field to a plain one. `get` returns `None` for an unknown enum
    /// value.
    pub trait Get<'a, T> {
        fn get(&'a self) -> Option<T>;
    }
    macro_rules! plain {
        ($($ty:ty, $archived:ty, $it:ident => $get:expr;)*) => {$(
            impl Own for $ty {
                type Owned = $ty;
                fn own(&self) -> $ty {
                    *self
                }
            }
            impl Get<'_, $ty> for $archived {
                #[inline]
                fn get(&self) -> Option<$ty> {
                    let $it = self;
                    Some($get)
                }
            }
        )*};
    }
    plain! {
        u8, u8, it => *it;
        u16, u16_ule, it => it.to_native();
        u32, u32_ule, it => it.to_native();
        u64, u64_ule, it => it.to_native();
        [u8; 16], [u8; 16], it => *it;
    }
    impl Own for &[u8] {
        type Owned = Vec<u8>;
        fn own(&self) -> Vec<u8> {
            self.to_vec()
        }
    }
    impl<'a> Get<'a, &'a [u8]> for ArchivedVec<u8> {
        #[inline]
        fn get(&'a self) -> Option<&'a [u8]> {
            Some(self.as_slice())
        }
    }

    /// The type that rkyv serializes for a [`Call`].
    #[derive(rkyv::Archive, rkyv::Serialize)]
    pub struct OwnedCall {
        session: [u8; 16],
        sequence: u64,
        answered_below: u64,
    }
    impl Own for Call {
        type Owned = OwnedCall;
        fn own(&self) -> OwnedCall {
            let Call { session, sequence, answered_below } = *self;
            OwnedCall { session, sequence, answered_below }
        }
    }
    impl Get<'_, Call> for ArchivedOwnedCall {
        #[inline]
        fn get(&self) -> Option<Call> {
            Some(Call {
                session: self.session,
                sequence: self.sequence.to_native(),
                answered_below: self.answered_below.to_native(),
            })
        }
    }
}
