//! Checks reads of keys whose values are increasing numbers. Each reader checks its own reads.
//!
//! # How it works
//!
//! All processes share two numbers for each key: the highest that is known to be written, and the highest whose write
//! was attempted. A read must return at least the first, sampled before the read, and at most the second, sampled after
//! it. So the check holds wherever a reader is paused.
//!
//! A number is known to be written once its write is acknowledged, or once any process has read it.

use super::Violation;
use std::sync::atomic::{AtomicU64, Ordering};

/// The rule against reading a value older than one that was known before the read began.
pub const STALE: &str = "stale-read";
/// The rule against reading a value whose write was never attempted.
pub const UNASKED: &str = "read-unasked";

/// Checks keys by index. Each key has one writer at a time.
#[derive(Clone, Copy)]
pub struct RisingCheck<'a> {
    known: &'a [AtomicU64],
    attempted: &'a [AtomicU64],
}

impl<'a> RisingCheck<'a> {
    /// Creates a checker that uses two of `numbers` for each key. Both are 0 for a key that was never written.
    pub fn new(numbers: &'a [AtomicU64]) -> RisingCheck<'a> {
        let (known, attempted) = numbers.split_at(numbers.len() / 2);
        assert_eq!(known.len(), attempted.len(), "each key has two numbers");
        RisingCheck { known, attempted }
    }

    /// Returns the next number to write, and records its write as attempted.
    pub fn begin_write(&self, key: usize) -> u64 {
        self.attempted[key].fetch_add(1, Ordering::SeqCst) + 1
    }

    /// A write of this number was acknowledged, or its writer has read it.
    pub fn confirm(&self, key: usize, number: u64) {
        self.known[key].fetch_max(number, Ordering::SeqCst);
    }

    /// Returns the lowest number that a read which begins now may return.
    #[inline]
    pub fn floor(&self, key: usize) -> u64 {
        self.known[key].load(Ordering::SeqCst)
    }

    /// Checks the result of a read that began at `floor`. The number 0 means that the key was absent.
    ///
    /// # Errors
    /// [`STALE`] below the floor, and [`UNASKED`] above the highest attempted write.
    #[inline]
    pub fn read(&self, key: usize, floor: u64, number: u64) -> Result<(), Violation> {
        if number == floor {
            return Ok(());
        }
        let attempted = self.attempted[key].load(Ordering::SeqCst);
        if number < floor {
            let text = format!("line {key}: {number} was read after {floor} was known");
            return Violation::new(STALE, text);
        }
        if number > attempted {
            let text = format!("line {key}: {number} was read, and only {attempted} was asked for");
            return Violation::new(UNASKED, text);
        }
        self.confirm(key, number);
        Ok(())
    }
}
