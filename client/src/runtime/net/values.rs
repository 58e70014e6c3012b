//! Turns parts of received bytes into values that callers own.
//!
//! A value that pointed into the receive buffer would keep the whole buffer alive, and a copy of
//! each value would cost an allocation. So neighbouring small values are slices of one copied block
//! of at most [`BLOCK_BYTES`].

use bytes::Bytes;

/// The maximum memory that a smaller value keeps alive, in bytes.
const BLOCK_BYTES: usize = 4 << 10;
/// A value is copied alone if no more than this many bytes follow it, because they contain few
/// other values, if any.
const TRAILER_BYTES_MAX: usize = wire::HEADER_BYTES;

/// A source of owned values, for parts of one byte slice.
pub(crate) struct Values<'a> {
    source: &'a [u8],
    /// The latest copy of a part of `source`, which begins at offset `block_start`.
    block: Bytes,
    block_start: usize,
}

impl<'a> Values<'a> {
    pub fn new(source: &'a [u8]) -> Values<'a> {
        Values { source, block: Bytes::new(), block_start: 0 }
    }

    /// Returns `part`, which must lie in the source, as owned bytes.
    #[inline]
    pub fn keep(&mut self, part: &[u8]) -> Bytes {
        if part.is_empty() {
            return Bytes::new();
        }

        let start = part.as_ptr().addr() - self.source.as_ptr().addr();
        let block_end = self.block_start + self.block.len();
        if start < self.block_start || start + part.len() > block_end {
            let rest = &self.source[start..];
            if part.len() > BLOCK_BYTES / 4 || rest.len() - part.len() <= TRAILER_BYTES_MAX {
                return Bytes::copy_from_slice(part);
            }
            self.block = Bytes::copy_from_slice(&rest[..rest.len().min(BLOCK_BYTES)]);
            self.block_start = start;
        }

        let at = start - self.block_start;
        self.block.slice(at..at + part.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neighbours_share_a_block_and_none_keeps_more_than_a_block_alive() {
        let source: Vec<u8> = (0..=250).cycle().take(64 << 10).collect();
        let mut values = Values::new(&source);
        let mut kept: Vec<_> = source.chunks(100).map(|part| values.keep(part)).collect();
        assert_eq!(kept.concat(), source);
        assert_eq!(kept[0].as_ptr_range().end, kept[1].as_ptr());
        assert_eq!(values.keep(&source[7..9]), source[7..9], "parts may come in any order");
        kept.truncate(1);
        assert_eq!(kept.remove(0).try_into_mut().unwrap().capacity(), BLOCK_BYTES);
    }
}
