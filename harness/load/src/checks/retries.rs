//! Checkers for callers that retry with an idempotency key, or that may never learn an outcome.

use super::{QueueCheck, Violation};
use std::collections::{BTreeMap, BTreeSet};

/// A counter with one writer, which adds 1 at a time. An increment with an unknown outcome may be
/// applied once, at any later time.
#[derive(Default)]
pub struct CounterCheck {
    /// The last value that the writer saw.
    value: u64,
    /// The number of increments whose outcome is unknown and that are not yet reflected in `value`.
    unknown: u64,
}

impl CounterCheck {
    /// Records an increment that the writer gave up on.
    pub fn gave_up(&mut self) {
        self.unknown += 1;
    }

    /// Checks the value that an acknowledged increment returned.
    ///
    /// # Errors
    /// As [`CounterCheck::read`].
    pub fn added(&mut self, value: u64) -> Result<(), Violation> {
        self.value += 1;
        self.read(value)
    }

    /// Checks the reply to a retry of the last acknowledged increment.
    ///
    /// # Errors
    /// `retry-differs` if `value` differs from the value that the increment first returned.
    pub fn repeated(&self, value: u64) -> Result<(), Violation> {
        if value == self.value {
            return Ok(());
        }
        let what = format!("an increment returned {}, and its retry {value}", self.value);
        Violation::new("retry-differs", what)
    }

    /// Checks the counter's current value.
    ///
    /// # Errors
    /// `increment-lost` if it is too low, and `increment-twice` if it is too high.
    pub fn read(&mut self, value: u64) -> Result<(), Violation> {
        let (least, most) = (self.value, self.value + self.unknown);
        (self.value, self.unknown) = (value, most - value.clamp(least, most));
        if (least..=most).contains(&value) {
            return Ok(());
        }
        let rule = if value < least { "increment-lost" } else { "increment-twice" };
        Violation::new(rule, format!("a counter is {value}, and must be {least} to {most}"))
    }
}

/// Extends [`QueueCheck`] for a queue with one consumer, whose pushes are retried with idempotency
/// keys. It also checks that a message always has the same id despite the retries, and is
/// redelivered until the consumer acks it.
pub struct PushCheck {
    queue: QueueCheck,
    ids: BTreeMap<u64, String>,
    /// Messages that are known to exist, and for which no ack was sent.
    outstanding: BTreeSet<u64>,
}

impl Default for PushCheck {
    fn default() -> PushCheck {
        PushCheck { queue: QueueCheck::new(0), ids: BTreeMap::new(), outstanding: BTreeSet::new() }
    }
}

impl PushCheck {
    /// Returns the number of a message that is about to be pushed.
    pub fn new_message(&mut self) -> u64 {
        self.queue.new_message()
    }

    /// Checks the id that a push or its retry returned.
    ///
    /// # Errors
    /// `push-twice` if the message was seen with another id.
    pub fn pushed(&mut self, number: u64, id: &str) -> Result<(), Violation> {
        let first = self.ids.entry(number).or_insert_with(|| {
            self.outstanding.insert(number);
            id.into()
        });
        if first == id {
            return Ok(());
        }
        Violation::new("push-twice", format!("message {number} was queued as {first} and as {id}"))
    }

    /// Checks a delivery.
    ///
    /// # Errors
    /// As [`PushCheck::pushed`] and [`QueueCheck::delivered`].
    pub fn delivered(&mut self, number: u64, id: &str, delivery: u32) -> Result<(), Violation> {
        self.pushed(number, id)?;
        self.queue.delivered(number, delivery)
    }

    /// Records that an ack was sent for a delivered message. If the server confirmed the ack, a
    /// later delivery is a violation. Otherwise a redelivery is allowed but not required.
    pub fn acked(&mut self, number: u64, is_confirmed: bool) {
        self.outstanding.remove(&number);
        if is_confirmed && number < self.queue.messages() {
            self.queue.acked(number);
        }
    }

    /// Checks, once the queue is empty, that an ack was sent for every known message.
    ///
    /// # Errors
    /// `message-lost` if a message vanished without an ack.
    pub fn drained(&self) -> Result<(), Violation> {
        let Some(first) = self.outstanding.first() else { return Ok(()) };
        let count = self.outstanding.len();
        let what = format!("{count} messages vanished without an ack; the first is {first}");
        Violation::new("message-lost", what)
    }
}

/// Checks that a session's list of grants includes a lock that the session holds. A client that
/// missed the reply to its acquire needs this list to get the token that releases the lock.
///
/// `listed` has the fencing tokens in the list. `before` and `after` are the fencing token of the
/// session's grant, read before and after the list was fetched. If they are equal, the lock was
/// held throughout.
///
/// # Errors
/// `lock-without-token` if the listing omits a grant that was held throughout.
pub fn lists_its_grant(
    before: Option<u64>,
    listed: &[u64],
    after: Option<u64>,
) -> Result<(), Violation> {
    match before.filter(|fence| after == Some(*fence) && !listed.contains(fence)) {
        None => Ok(()),
        Some(fence) => {
            let what = format!("a session holds fence {fence}, and lists only {listed:?}");
            Violation::new("lock-without-token", what)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rule(verdict: Result<(), Violation>) -> &'static str {
        verdict.err().map_or("fine", |it| it.rule)
    }

    #[test]
    fn an_increment_that_is_applied_twice_or_lost_is_caught() {
        let mut check = CounterCheck::default();
        assert_eq!(rule(check.added(1)), "fine");
        assert_eq!(rule(check.repeated(1)), "fine");
        assert_eq!(rule(check.repeated(2)), "retry-differs");
        assert_eq!(rule(check.added(3)), "increment-twice");
        assert_eq!(rule(check.added(3)), "increment-lost");
        assert_eq!(rule(check.read(2)), "increment-lost");
    }

    #[test]
    fn an_increment_with_an_unknown_outcome_counts_at_most_once_however_late() {
        let mut check = CounterCheck::default();
        check.gave_up();
        assert_eq!(rule(check.added(1)), "fine");
        assert_eq!(rule(check.added(3)), "fine");
        assert_eq!(rule(check.read(4)), "increment-twice");
    }

    #[test]
    fn a_retry_that_queues_a_second_message_is_caught() {
        let mut check = PushCheck::default();
        let number = check.new_message();
        assert_eq!(rule(check.pushed(number, "7")), "fine");
        assert_eq!(rule(check.pushed(number, "8")), "push-twice");
        assert_eq!(rule(check.delivered(number, "8", 1)), "push-twice");
    }

    #[test]
    fn a_message_that_vanishes_without_an_ack_is_lost_even_after_a_delivery() {
        let mut check = PushCheck::default();
        let [_unanswered, number] = [check.new_message(), check.new_message()];
        assert_eq!(rule(check.pushed(number, "7")), "fine");
        assert_eq!(rule(check.drained()), "message-lost");
        assert_eq!(rule(check.delivered(number, "7", 1)), "fine");
        assert_eq!(rule(check.drained()), "message-lost");
        check.acked(number, false);
        assert_eq!(rule(check.pushed(number, "7")), "fine", "the push's answer may come last");
        assert_eq!(rule(check.drained()), "fine");
    }

    #[test]
    fn only_a_confirmed_ack_forbids_a_redelivery() {
        let mut check = PushCheck::default();
        let number = check.new_message();
        assert_eq!(rule(check.delivered(number, "7", 1)), "fine");
        check.acked(number, false);
        assert_eq!(rule(check.delivered(number, "7", 2)), "fine");
        check.acked(number, true);
        assert_eq!(rule(check.delivered(number, "7", 3)), "message-after-ack");
    }

    #[test]
    fn a_grant_that_its_session_does_not_list_is_caught_unless_it_changed_meanwhile() {
        assert_eq!(rule(lists_its_grant(Some(5), &[4], Some(5))), "lock-without-token");
        assert_eq!(rule(lists_its_grant(Some(5), &[5], Some(5))), "fine");
        assert_eq!(rule(lists_its_grant(Some(5), &[], None)), "fine");
        assert_eq!(rule(lists_its_grant(None, &[], Some(5))), "fine");
    }
}
