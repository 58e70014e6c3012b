//! Little-endian encoding and decoding of integers, shared by all formats that do not use rkyv.
//!
//! Fixed layouts are accessed at constant offsets ([`u32_at`], [`put_u32_at`], ...), and the caller
//! must supply the complete structure. Variable-length or untrusted data is decoded with a
//! [`Reader`], which never reads past the end, and encoded with [`Put`].

use alloc::vec::Vec;

/// The error for input that ends before the requested data.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the bytes end too early")]
pub struct Short;

/// A cursor that consumes integers and byte strings from the front of a slice.
///
/// ```
/// use wire::bytes::{Put, Reader, Short};
///
/// let mut row = Vec::new();
/// row.put_u32(7);
/// row.put(b"name");
/// let mut row = Reader::new(&row);
/// assert_eq!((row.u32(), row.take(4)), (Ok(7), Ok(&b"name"[..])));
/// assert_eq!((row.is_empty(), row.u8()), (true, Err(Short)));
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    rest: &'a [u8],
}

impl<'a> Reader<'a> {
    /// Creates a reader at the start of `bytes`.
    pub const fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { rest: bytes }
    }

    /// Returns the bytes that have not been consumed.
    pub const fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// Returns whether all bytes have been consumed.
    pub const fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Consumes `length` bytes.
    ///
    /// # Errors
    /// [`Short`] if too few bytes remain. As with every other method, nothing is consumed then.
    #[inline]
    pub fn take(&mut self, length: usize) -> Result<&'a [u8], Short> {
        let (first, rest) = self.rest.split_at_checked(length).ok_or(Short)?;
        self.rest = rest;
        Ok(first)
    }

    /// Consumes `N` bytes as an array.
    ///
    /// # Errors
    /// [`Short`] if too few bytes remain.
    #[inline]
    pub fn array<const N: usize>(&mut self) -> Result<[u8; N], Short> {
        let (first, rest) = self.rest.split_first_chunk::<N>().ok_or(Short)?;
        self.rest = rest;
        Ok(*first)
    }

    /// Consumes a `u8`.
    ///
    /// # Errors
    /// [`Short`] if too few bytes remain.
    #[inline]
    pub fn u8(&mut self) -> Result<u8, Short> {
        self.array().map(u8::from_le_bytes)
    }

    /// Consumes a little-endian `u16`.
    ///
    /// # Errors
    /// [`Short`] if too few bytes remain.
    #[inline]
    pub fn u16(&mut self) -> Result<u16, Short> {
        self.array().map(u16::from_le_bytes)
    }

    /// Consumes a little-endian `u32`.
    ///
    /// # Errors
    /// [`Short`] if too few bytes remain.
    #[inline]
    pub fn u32(&mut self) -> Result<u32, Short> {
        self.array().map(u32::from_le_bytes)
    }

    /// Consumes a little-endian `u64`.
    ///
    /// # Errors
    /// [`Short`] if too few bytes remain.
    #[inline]
    pub fn u64(&mut self) -> Result<u64, Short> {
        self.array().map(u64::from_le_bytes)
    }
}

/// A buffer to which bytes and little-endian integers can be appended.
pub trait Put {
    /// Appends these bytes.
    fn put(&mut self, bytes: &[u8]);

    /// Appends a `u8`.
    #[inline]
    fn put_u8(&mut self, number: u8) {
        self.put(&number.to_le_bytes());
    }

    /// Appends a little-endian `u16`.
    #[inline]
    fn put_u16(&mut self, number: u16) {
        self.put(&number.to_le_bytes());
    }

    /// Appends a little-endian `u32`.
    #[inline]
    fn put_u32(&mut self, number: u32) {
        self.put(&number.to_le_bytes());
    }

    /// Appends a little-endian `u64`.
    #[inline]
    fn put_u64(&mut self, number: u64) {
        self.put(&number.to_le_bytes());
    }
}

impl Put for Vec<u8> {
    #[inline]
    fn put(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// Reads the little-endian `u16` at offset `at`.
///
/// # Panics
/// If the value extends past the end of `bytes`.
#[inline]
pub fn u16_at(bytes: &[u8], at: usize) -> u16 {
    let mut number = [0; 2];
    number.copy_from_slice(&bytes[at..at + 2]);
    u16::from_le_bytes(number)
}

/// Reads the little-endian `u32` at offset `at`.
///
/// # Panics
/// If the value extends past the end of `bytes`.
#[inline]
pub fn u32_at(bytes: &[u8], at: usize) -> u32 {
    let mut number = [0; 4];
    number.copy_from_slice(&bytes[at..at + 4]);
    u32::from_le_bytes(number)
}

/// Reads the little-endian `u64` at offset `at`.
///
/// # Panics
/// If the value extends past the end of `bytes`.
#[inline]
pub fn u64_at(bytes: &[u8], at: usize) -> u64 {
    let mut number = [0; 8];
    number.copy_from_slice(&bytes[at..at + 8]);
    u64::from_le_bytes(number)
}

/// Returns the 8 little-endian bytes of a `u64`.
#[inline]
pub const fn u64_bytes(number: u64) -> [u8; 8] {
    number.to_le_bytes()
}

/// Returns the 4 little-endian bytes of a `u32`.
#[inline]
pub const fn u32_bytes(number: u32) -> [u8; 4] {
    number.to_le_bytes()
}

/// Reads `N` bytes at offset `at`, for example an id.
///
/// # Panics
/// If the value extends past the end of `bytes`.
#[inline]
pub fn array_at<const N: usize>(bytes: &[u8], at: usize) -> [u8; N] {
    let mut array = [0; N];
    array.copy_from_slice(&bytes[at..at + N]);
    array
}

/// Writes a little-endian `u16` at offset `at`.
///
/// # Panics
/// If the value would extend past the end of `bytes`.
#[inline]
pub fn put_u16_at(bytes: &mut [u8], at: usize, number: u16) {
    bytes[at..at + 2].copy_from_slice(&number.to_le_bytes());
}

/// Writes a little-endian `u32` at offset `at`.
///
/// # Panics
/// If the value would extend past the end of `bytes`.
#[inline]
pub fn put_u32_at(bytes: &mut [u8], at: usize, number: u32) {
    bytes[at..at + 4].copy_from_slice(&number.to_le_bytes());
}

/// Writes a little-endian `u64` at offset `at`.
///
/// # Panics
/// If the value would extend past the end of `bytes`.
#[inline]
pub fn put_u64_at(bytes: &mut [u8], at: usize, number: u64) {
    bytes[at..at + 8].copy_from_slice(&number.to_le_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reader_returns_exactly_what_was_appended() {
        let mut bytes = Vec::new();
        bytes.put_u8(1);
        bytes.put_u16(2);
        bytes.put_u32(3);
        bytes.put_u64(4);
        bytes.put(b"five");
        let mut reader = Reader::new(&bytes);
        assert_eq!((reader.u8(), reader.u16()), (Ok(1), Ok(2)));
        assert_eq!((reader.u32(), reader.u64()), (Ok(3), Ok(4)));
        assert_eq!((reader.u64(), reader.take(5)), (Err(Short), Err(Short)), "nothing is taken");
        assert_eq!(reader.array(), Ok(*b"five"));
        assert!(reader.is_empty());
        for cut in 0..bytes.len() {
            let mut reader = Reader::new(&bytes[..cut]);
            let mut read = || Ok((reader.u8()?, reader.u16()?, reader.u32()?, reader.u64()?));
            assert_eq!(read().and_then(|_| reader.take(4)), Err(Short), "{cut}");
        }
    }

    #[test]
    fn integers_round_trip_at_fixed_offsets() {
        let mut bytes = [0; 16];
        put_u16_at(&mut bytes, 1, 0x0201);
        put_u32_at(&mut bytes, 3, 0x0605_0403);
        put_u64_at(&mut bytes, 7, 0x0e0d_0c0b_0a09_0807);
        assert_eq!(bytes, core::array::from_fn(|at| if at < 15 { at as u8 } else { 0 }));
        let read = (u16_at(&bytes, 1), u32_at(&bytes, 3), u64_at(&bytes, 7));
        assert_eq!(read, (0x0201, 0x0605_0403, 0x0e0d_0c0b_0a09_0807));
        assert_eq!(array_at(&bytes, 12), [12, 13, 14]);
    }
}
