//! A byte string that is stored inline while it is short.
//!
//! Most names and notes are short, so they need no allocation, and comparing a key reads only its row. `smallvec` holds 16 bytes in
//! the same size, and most names are a little longer.

use alloc::boxed::Box;
use core::ops::Deref;

/// How many bytes lie in the row itself: with them it is as large as with an address, a length and eight bytes more.
const IN_ROW_MAX: usize = 22;

/// Some bytes, which never change.
#[derive(Clone)]
pub(in crate::machine) enum SmallBytes {
    InRow { length: u8, bytes: [u8; IN_ROW_MAX] },
    Apart(Box<[u8]>),
}

impl SmallBytes {
    /// None.
    pub(in crate::machine) const EMPTY: SmallBytes =
        SmallBytes::InRow { length: 0, bytes: [0; IN_ROW_MAX] };
}

impl From<&[u8]> for SmallBytes {
    fn from(from: &[u8]) -> SmallBytes {
        match u8::try_from(from.len()) {
            Ok(length) if from.len() <= IN_ROW_MAX => {
                let mut bytes = [0; IN_ROW_MAX];
                bytes[..from.len()].copy_from_slice(from);
                SmallBytes::InRow { length, bytes }
            }
            _ => SmallBytes::Apart(from.into()),
        }
    }
}

impl Deref for SmallBytes {
    type Target = [u8];
    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            SmallBytes::InRow { length, bytes } => &bytes[..usize::from(*length)],
            SmallBytes::Apart(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn bytes_are_the_same_in_their_row_and_apart() {
        for length in 0..64 {
            let bytes = vec![length as u8; length];
            let small = SmallBytes::from(&bytes[..]);
            assert_eq!(*small, bytes[..]);
            assert_eq!(matches!(small, SmallBytes::InRow { .. }), length <= IN_ROW_MAX);
        }
        assert_eq!(size_of::<SmallBytes>(), 24);
    }
}
