//! A byte string that is stored inline while it is short.
//!
//! Most names and notes are short, so they need no allocation, and comparing a key follows no
//! pointer. This type stores 22 bytes inline. A `smallvec` of the same size stores only 16, which
//! is too few for most names.

use alloc::boxed::Box;
use core::ops::Deref;

/// The maximum number of bytes stored inline. With this capacity the type takes 24 bytes, no more
/// than a tag and a boxed slice need anyway.
const INLINE_MAX: usize = 22;

/// An immutable byte string.
#[derive(Clone)]
pub(in crate::machine) enum SmallBytes {
    Inline { length: u8, bytes: [u8; INLINE_MAX] },
    Heap(Box<[u8]>),
}

impl SmallBytes {
    pub(in crate::machine) const EMPTY: SmallBytes =
        SmallBytes::Inline { length: 0, bytes: [0; INLINE_MAX] };
}

impl From<&[u8]> for SmallBytes {
    fn from(from: &[u8]) -> SmallBytes {
        match u8::try_from(from.len()) {
            Ok(length) if from.len() <= INLINE_MAX => {
                let mut bytes = [0; INLINE_MAX];
                bytes[..from.len()].copy_from_slice(from);
                SmallBytes::Inline { length, bytes }
            }
            _ => SmallBytes::Heap(from.into()),
        }
    }
}

impl Deref for SmallBytes {
    type Target = [u8];
    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            SmallBytes::Inline { length, bytes } => &bytes[..usize::from(*length)],
            SmallBytes::Heap(bytes) => bytes,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec;

    #[test]
    fn inline_and_heap_bytes_round_trip() {
        for length in 0..64 {
            let bytes = vec![length as u8; length];
            let small = SmallBytes::from(&bytes[..]);
            assert_eq!(*small, bytes[..]);
            assert_eq!(matches!(small, SmallBytes::Inline { .. }), length <= INLINE_MAX);
        }
        assert_eq!(size_of::<SmallBytes>(), 24);
    }
}
