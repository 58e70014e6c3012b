//! Whoever watches lines is told every change once, in order.

use super::Violation;

/// Compares what one watcher is told with what was written.
pub struct ChangeCheck<'a> {
    /// The version of every write, rising.
    written: &'a [u64],
    /// The first write that was not told.
    next: usize,
    /// Writes of which nobody knows whether they were done.
    unsure: usize,
    last: u64,
}

impl<'a> ChangeCheck<'a> {
    /// All writes by their versions, and how many others may have been done.
    pub fn new(written: &'a [u64], unsure: usize) -> ChangeCheck<'a> {
        assert!(written.is_sorted(), "later writes have higher versions");
        ChangeCheck { written, next: 0, unsure, last: 0 }
    }

    /// A change was told. Gives which write it is; none: it is one of which nobody knew.
    ///
    /// # Errors
    /// `change-twice` when it was told before, or one after it; `change-missed` when one before it was not; `change-invented`
    /// when nobody wrote it.
    pub fn told(&mut self, number: u64) -> Result<Option<usize>, Violation> {
        let wrong = |rule, what| Violation::new(rule, what).map(|()| None);
        if number <= self.last {
            return wrong("change-twice", format!("{number} was told after {}", self.last));
        }
        self.last = number;
        let missed = self.written[self.next..].partition_point(|version| *version < number);
        let first = self.next;
        self.next += missed;
        let is_known = self.written.get(self.next) == Some(&number);
        self.next += usize::from(is_known);
        if missed > 0 {
            let text = format!("{missed} from {} on, before {number}", self.written[first]);
            return wrong("change-missed", text);
        }
        if is_known {
            return Ok(Some(self.next - 1));
        }
        let Some(unsure) = self.unsure.checked_sub(1) else {
            return wrong("change-invented", format!("{number} was never written"));
        };
        self.unsure = unsure;
        Ok(None)
    }

    /// Nothing more is told.
    ///
    /// # Errors
    /// `change-missed` when something was not told.
    pub fn ended(&self) -> Result<(), Violation> {
        let Some(first) = self.written.get(self.next) else { return Ok(()) };
        let missed = self.written.len() - self.next;
        Violation::new("change-missed", format!("the last {missed}, from {first} on"))
    }
}
