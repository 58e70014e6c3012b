//! Reads of lines to which ever higher numbers are written, judged by each reader itself.
//!
//! # How it works
//!
//! All processes share two numbers for each line: the highest that is known to be written, and the highest that was asked for.
//! A read may give nothing below the first, as it was before the read began, and nothing above the second, as it is after the read.
//! So it does not matter where a reader stood still.
//!
//! A number is known once its write was acknowledged, or once anybody has read it.

use super::Violation;
use std::sync::atomic::{AtomicU64, Ordering};

/// A read that was older than what was known before it began.
pub const STALE: &str = "stale-read";
/// A read of what nobody asked for.
pub const UNASKED: &str = "read-unasked";

/// Watches lines, by their index. Each has one writer at a time.
#[derive(Clone, Copy)]
pub struct RisingCheck<'a> {
    known: &'a [AtomicU64],
    asked: &'a [AtomicU64],
}

impl<'a> RisingCheck<'a> {
    /// A check of half as many lines as there are numbers. Nothing is known of a line while its numbers are 0.
    pub fn new(numbers: &'a [AtomicU64]) -> RisingCheck<'a> {
        let (known, asked) = numbers.split_at(numbers.len() / 2);
        assert_eq!(known.len(), asked.len(), "each line has two numbers");
        RisingCheck { known, asked }
    }

    /// What is to be written next. It is asked for from here on, whatever becomes of the write.
    pub fn ask(&self, line: usize) -> u64 {
        self.asked[line].fetch_add(1, Ordering::SeqCst) + 1
    }

    /// A write of this number was acknowledged, or its writer has read it.
    pub fn know(&self, line: usize, number: u64) {
        self.known[line].fetch_max(number, Ordering::SeqCst);
    }

    /// What a read that begins now may not fall behind.
    #[inline]
    pub fn floor(&self, line: usize) -> u64 {
        self.known[line].load(Ordering::SeqCst)
    }

    /// A read that began at `floor` gave this number; 0: there was no line.
    ///
    /// # Errors
    /// [`STALE`] below the floor, [`UNASKED`] above what was asked for.
    #[inline]
    pub fn read(&self, line: usize, floor: u64, number: u64) -> Result<(), Violation> {
        if number == floor {
            return Ok(());
        }
        let asked = self.asked[line].load(Ordering::SeqCst);
        if number < floor {
            let text = format!("line {line}: {number} was read after {floor} was known");
            return Violation::new(STALE, text);
        }
        if number > asked {
            let text = format!("line {line}: {number} was read, and only {asked} was asked for");
            return Violation::new(UNASKED, text);
        }
        self.know(line, number);
        Ok(())
    }
}
