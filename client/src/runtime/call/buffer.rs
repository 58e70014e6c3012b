//! Byte buffers for requests. Each thread reuses those that it has dropped, so a small request
//! allocates nothing.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};

/// The capacity of a new buffer, in bytes. Most requests fit.
const INITIAL_BYTES: usize = 256;
/// The largest capacity of a buffer that is reused, in bytes.
const REUSED_BYTES_MAX: usize = 2 * INITIAL_BYTES;
/// The maximum number of unused buffers that a thread keeps.
const SPARE_MAX: usize = 1_024;

thread_local! {
    static SPARE: RefCell<Vec<Vec<u8>>> = const { RefCell::new(Vec::new()) };
}

/// A byte vector whose memory is reused by the thread that drops it.
#[derive(Clone)]
pub(crate) struct Buffer(Vec<u8>);

impl Buffer {
    /// Returns an empty buffer.
    #[inline]
    pub fn new() -> Buffer {
        let spare = SPARE.try_with(|spare| spare.borrow_mut().pop()).ok().flatten();
        Buffer(spare.unwrap_or_else(|| Vec::with_capacity(INITIAL_BYTES)))
    }

    /// Returns a buffer with a copy of `bytes`.
    pub fn copy_of(bytes: &[u8]) -> Buffer {
        let mut buffer = Buffer::new();
        buffer.extend_from_slice(bytes);
        buffer
    }
}

impl Drop for Buffer {
    #[inline]
    fn drop(&mut self) {
        if (INITIAL_BYTES..=REUSED_BYTES_MAX).contains(&self.0.capacity()) {
            let _exiting = SPARE.try_with(|spare| {
                let mut spare = spare.borrow_mut();
                if spare.len() < SPARE_MAX {
                    self.0.clear();
                    spare.push(std::mem::take(&mut self.0));
                }
            });
        }
    }
}

impl Deref for Buffer {
    type Target = Vec<u8>;

    #[inline]
    fn deref(&self) -> &Vec<u8> {
        &self.0
    }
}

impl DerefMut for Buffer {
    #[inline]
    fn deref_mut(&mut self) -> &mut Vec<u8> {
        &mut self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_thread_keeps_a_bounded_number_of_small_buffers() {
        drop(Buffer::copy_of(&[1; REUSED_BYTES_MAX + 1]));
        assert_eq!(SPARE.with_borrow(Vec::len), 0);
        drop(Vec::from_iter((0..2 * SPARE_MAX).map(|_| Buffer::copy_of(b"used"))));
        assert_eq!(SPARE.with_borrow(Vec::len), SPARE_MAX);
        assert!(Buffer::new().is_empty());
    }
}
