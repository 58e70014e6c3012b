//! Checks that a watcher receives every change once, in order.

use super::Violation;

/// Compares the changes that one watcher receives with the writes.
pub struct ChangeCheck<'a> {
    /// The version of every acknowledged write, in ascending order.
    written: &'a [u64],
    /// The index of the first write that the watcher has not received.
    next: usize,
    /// The number of writes with an unknown outcome.
    unsure: usize,
    last: u64,
}

impl<'a> ChangeCheck<'a> {
    /// Creates a checker from the versions of the acknowledged writes and the number of writes with
    /// an unknown outcome.
    pub fn new(written: &'a [u64], unsure: usize) -> ChangeCheck<'a> {
        assert!(written.is_sorted(), "later writes have higher versions");
        ChangeCheck { written, next: 0, unsure, last: 0 }
    }

    /// Checks a change that the watcher received, whose version is `number`. Returns the index in
    /// `written` of the write that caused it, or `None` if the change is attributed to a write with
    /// an unknown outcome.
    ///
    /// # Errors
    /// `change-twice` if this or a later change was already received, `change-missed` if an earlier
    /// one was skipped, and `change-invented` if no write caused it.
    pub fn received(&mut self, number: u64) -> Result<Option<usize>, Violation> {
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

    /// Checks, once the watch has ended, that it received every change.
    ///
    /// # Errors
    /// `change-missed` if a change was never received.
    pub fn ended(&self) -> Result<(), Violation> {
        let Some(first) = self.written.get(self.next) else { return Ok(()) };
        let missed = self.written.len() - self.next;
        Violation::new("change-missed", format!("the last {missed}, from {first} on"))
    }
}
