//! Checks reads of keys whose values are increasing numbers. Each reader checks its own reads.
//!
//! # How it works
//!
//! All processes share two bounds for each key:
//!
//! - The lower bound is the highest number that is known to be written, because its write was
//!   acknowledged or some process has read it.
//! - The upper bound is the highest number whose write was attempted.
//!
//! A read must return a number within the bounds. The reader loads the lower bound before the read
//! and the upper bound after it, so pausing a reader can only widen the range and never causes a
//! false alarm.

use super::Violation;
use std::sync::atomic::{AtomicU64, Ordering};

/// The name of the violation in which a read returns an older value than was already known when the
/// read began.
pub const STALE: &str = "stale-read";
/// The name of the violation in which a read returns a value that no client attempted to write.
pub const UNASKED: &str = "read-unasked";

/// Checks reads of keys whose values only increase. Keys are identified by index, and each has one
/// writer at a time.
#[derive(Clone, Copy)]
pub struct RisingCheck<'a> {
    known: &'a [AtomicU64],
    attempted: &'a [AtomicU64],
}

impl<'a> RisingCheck<'a> {
    /// Creates a checker that stores its state in `numbers`. The first half has each key's highest
    /// number known to be written, and the second half its highest attempted number. Both are 0 for
    /// a key that was never written.
    pub fn new(numbers: &'a [AtomicU64]) -> RisingCheck<'a> {
        let (known, attempted) = numbers.split_at(numbers.len() / 2);
        assert_eq!(known.len(), attempted.len(), "each key has two numbers");
        RisingCheck { known, attempted }
    }

    /// Returns the next number to write, and records its write as attempted.
    pub fn begin_write(&self, key: usize) -> u64 {
        self.attempted[key].fetch_add(1, Ordering::SeqCst) + 1
    }

    /// Records that `number` is known to be written: its write was acknowledged, or its writer has
    /// read it back.
    pub fn confirm(&self, key: usize, number: u64) {
        self.known[key].fetch_max(number, Ordering::SeqCst);
    }

    /// Returns the lowest number that a read which begins now may return.
    #[inline]
    pub fn floor(&self, key: usize) -> u64 {
        self.known[key].load(Ordering::SeqCst)
    }

    /// Checks the result of a read. `floor` is the key's highest known number when the read began.
    /// The number 0 means that the key was absent.
    ///
    /// # Errors
    /// [`STALE`] if `number` is below `floor`. [`UNASKED`] if it exceeds the highest number that
    /// any write attempted.
    #[inline]
    pub fn read(&self, key: usize, floor: u64, number: u64) -> Result<(), Violation> {
        if number == floor {
            return Ok(());
        }
        let attempted = self.attempted[key].load(Ordering::SeqCst);
        if number < floor {
            let text = format!("key {key}: {number} was read after {floor} was known");
            return Violation::new(STALE, text);
        }
        if number > attempted {
            let text = format!("key {key}: {number} was read, and only {attempted} was asked for");
            return Violation::new(UNASKED, text);
        }
        self.confirm(key, number);
        Ok(())
    }
}
