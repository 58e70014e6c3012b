//! Checks linearizability of a register that has a single client. A write may have an unknown
//! outcome.

use super::Violation;
use std::collections::BTreeSet;

/// Checks the reads of a register (one stored number). No two writes have the same value, so a
/// value identifies its write. The value 0 means that the register does not exist.
///
/// A write with an unknown outcome may be applied once, at any later time, even after newer writes.
#[derive(Default)]
pub struct RegisterCheck {
    /// The value that was last acknowledged or read.
    value: u64,
    /// The values of writes whose outcome is unknown, and that no read has returned yet.
    unknown: BTreeSet<u64>,
    refused: BTreeSet<u64>,
}

impl RegisterCheck {
    /// Records an acknowledged write.
    pub fn written(&mut self, value: u64) {
        self.value = value;
    }

    /// Records a write with an unknown outcome.
    pub fn gave_up(&mut self, value: u64) {
        self.unknown.insert(value);
    }

    /// Records a write whose error said that it was not applied.
    pub fn refused(&mut self, value: u64) {
        self.refused.insert(value);
    }

    /// Checks a read.
    ///
    /// # Errors
    /// `refused-write-applied` for the value of a refused write, and `write-lost` for any other
    /// impossible value.
    pub fn read(&mut self, value: u64) -> Result<(), Violation> {
        let expected = std::mem::replace(&mut self.value, value);
        if value == expected || self.unknown.remove(&value) {
            return Ok(());
        }
        let rule =
            if self.refused.contains(&value) { "refused-write-applied" } else { "write-lost" };
        Violation::new(rule, format!("a register has the value {value} instead of {expected}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(check: &mut RegisterCheck, value: u64) -> Result<(), &'static str> {
        check.read(value).map_err(|it| it.rule)
    }

    #[test]
    fn an_older_value_or_a_missing_key_is_a_lost_write() {
        for stale in [0, 1] {
            let mut check = RegisterCheck::default();
            check.written(1);
            assert_eq!(read(&mut check, 1), Ok(()));
            check.written(2);
            assert_eq!(read(&mut check, stale), Err("write-lost"));
        }
    }

    #[test]
    fn a_write_with_an_unknown_outcome_is_applied_at_most_once_however_late() {
        let mut check = RegisterCheck::default();
        check.gave_up(1);
        assert_eq!(read(&mut check, 0), Ok(()));
        check.written(2);
        assert_eq!(read(&mut check, 1), Ok(()));
        check.written(3);
        assert_eq!(read(&mut check, 1), Err("write-lost"));
    }

    #[test]
    fn a_refused_write_that_is_applied_is_caught() {
        let mut check = RegisterCheck::default();
        check.refused(1);
        assert_eq!(read(&mut check, 1), Err("refused-write-applied"));
    }
}
