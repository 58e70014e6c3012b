//! The encoding of queue rows. Fields are concatenated in order, integers are little-endian, and a
//! byte string is preceded by its length as a u32.

use super::{Event, Halt, MessageState, Missed, OnFailure, Unique, WhenFull};
use crate::bytes::{Put, Reader};
use crate::error::WireError;
use alloc::vec::Vec;

/// A row, or a field of a row, that can be encoded and decoded.
pub trait Row<'a>: Sized {
    /// Appends the encoding to `out`.
    fn write(&self, out: &mut Vec<u8>);

    /// Decodes one row from the front of `from`.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are not a valid row.
    fn read(from: &mut Reader<'a>) -> Result<Self, WireError>;

    /// Returns the encoding.
    fn to_bytes(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.write(&mut out);
        out
    }

    /// Decodes bytes that contain exactly one row.
    ///
    /// # Errors
    /// [`WireError::Malformed`] if the bytes are not a valid row, or continue after it.
    fn only(bytes: &'a [u8]) -> Result<Self, WireError> {
        let mut from = Reader::new(bytes);
        let row = Self::read(&mut from).ok();
        row.filter(|_| from.is_empty()).ok_or(WireError::Malformed)
    }

    /// Iterates over the rows in `bytes`. Iteration ends after the first error.
    fn each(bytes: &'a [u8]) -> impl Iterator<Item = Result<Self, WireError>> {
        let mut from = Reader::new(bytes);
        core::iter::from_fn(move || {
            if from.is_empty() {
                return None;
            }

            let row = Self::read(&mut from);
            if row.is_err() {
                from = Reader::new(&[]);
            }
            Some(row)
        })
    }
}

macro_rules! fields {
    ($($($ty:ty),*: |$it:ident, $out:ident| $write:expr, |$from:ident| $read:expr;)*) => {$($(
        impl<'a> Row<'a> for $ty {
            #[inline]
            fn write(&self, $out: &mut Vec<u8>) {
                let $it = *self;
                $write;
            }

            #[inline]
            fn read($from: &mut Reader<'a>) -> Result<Self, WireError> {
                Ok($read)
            }
        }
    )*)*};
}

fields! {
    u8: |it, out| out.put_u8(it), |from| from.u8()?;
    u32: |it, out| out.put_u32(it), |from| from.u32()?;
    u64: |it, out| out.put_u64(it), |from| from.u64()?;
    bool: |it, out| out.put_u8(it.into()), |from| from.u8()? > 0;
    Event, Halt, Missed, OnFailure, MessageState, Unique, WhenFull:
        |it, out| out.put_u8(it.number()),
        |from| Self::from_number(from.u8()?).ok_or(WireError::Malformed)?;
}

impl<'a> Row<'a> for &'a [u8] {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        out.put_u32(u32::try_from(self.len()).unwrap_or(u32::MAX));
        if !self.is_empty() {
            out.put(self);
        }
    }

    #[inline]
    fn read(from: &mut Reader<'a>) -> Result<Self, WireError> {
        let length = from.u32()?;
        Ok(from.take(length as usize)?)
    }
}

/// The description of a row, from which the protocol reference is generated.
pub struct Layout {
    /// The row's name.
    pub name: &'static str,
    /// The name, type and documentation of each field.
    pub fields: &'static [[&'static str; 3]],
}

/// Declares row structs, with their encoding and decoding.
macro_rules! rows {
    ($($(#[doc = $doc:literal])* $name:ident $(<$lt:lifetime>)? {
        $($(#[doc = $fdoc:literal])* $field:ident: $ty:ty,)*
    })*) => {
        $(
            $(#[doc = $doc])*
            #[derive(Clone, Copy, PartialEq, Eq, Debug)]
            pub struct $name $(<$lt>)? { $($(#[doc = $fdoc])* pub $field: $ty,)* }

            impl<'a> Row<'a> for $name $(<$lt>)? {
                #[inline]
                fn write(&self, out: &mut Vec<u8>) {
                    $(self.$field.write(out);)*
                }

                #[inline]
                fn read(from: &mut Reader<'a>) -> Result<Self, WireError> {
                    Ok($name { $($field: Row::read(from)?,)* })
                }
            }
        )*

        /// The descriptions of all rows.
        pub static LAYOUTS: &[Layout] = &[$(Layout {
            name: stringify!($name),
            fields: &[$([stringify!($field), stringify!($ty), concat!($($fdoc),*)],)*],
        },)*];
    };
}
pub(super) use rows;
