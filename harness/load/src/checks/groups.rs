//! Checks that the messages of a queue's message group are delivered in order, and to one consumer
//! at a time. A message may be redelivered only after its previous delivery could have ended, for
//! example by a nack or a timeout.
//!
//! A consumer may report a delivery to this checker long after it ended. So the deliveries of a
//! message are ordered by the server's delivery number, not by the time of the report.

use super::Violation;

/// A delivery, as its consumer sees it.
#[derive(Clone, Copy, Debug)]
pub struct Handed {
    /// The message's zero-based position in its group.
    pub place: usize,
    /// The message's partition, and its id within that partition.
    pub id: (u32, u64),
    /// The number of times that the message has been delivered, including this delivery.
    pub delivery: u32,
    /// The earliest time at which the delivery can end, in milliseconds. [`GroupCheck::may_end`]
    /// lowers it.
    pub safe_until_ms: u64,
}

/// The known outcome of an ack.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The ack succeeded and removed the message.
    Done,
    /// The ack was refused because its delivery had already ended.
    Stale,
    /// The ack found no such message.
    Unknown,
}

/// Checks one message group, which has at most one message in flight.
#[derive(Clone, Default)]
pub struct GroupCheck {
    messages: Vec<Message>,
    /// The number of acknowledged sends.
    sent: usize,
}

#[derive(Clone, Default)]
struct Message {
    /// The observed delivery of this message that has the highest delivery number.
    last: Option<Handed>,
    /// The number of acks that were applied, or may have been.
    acks: u32,
    is_gone: bool,
}

impl GroupCheck {
    /// Returns the next message's position in the group. Calls return the same position until that
    /// send is acknowledged.
    pub fn sending(&mut self) -> usize {
        self.messages.resize(self.sent + 1, Message::default());
        self.sent
    }

    /// Records that the current send was acknowledged.
    pub fn sent(&mut self) {
        self.sent = self.messages.len();
    }

    /// Returns true if a send of the message at `place` was attempted.
    pub fn knows(&self, place: usize) -> bool {
        place < self.messages.len()
    }

    /// Checks the delivery of a known message.
    ///
    /// # Errors
    /// `group-out-of-order` or `group-in-two-hands` if the group's previous message has not been
    /// acked. `message-doubled` if the message was queued twice. `message-twice`,
    /// `message-after-ack` or `message-again-early` for a redelivery that repeats a delivery
    /// number, follows a successful ack, or comes before the previous delivery could have ended.
    pub fn delivered(&mut self, now_ms: u64, it: Handed) -> Result<(), Violation> {
        let Message { last, is_gone, .. } = self.messages[it.place];
        if last.is_none_or(|last| last.delivery < it.delivery) {
            self.messages[it.place].last = Some(it);
        }
        let rule = match (self.messages[..it.place].last(), last) {
            (Some(Message { last: None, .. }), _) => "group-out-of-order",
            (Some(Message { acks: 0, .. }), _) => "group-in-two-hands",
            (_, Some(last)) if last.id != it.id => "message-doubled",
            (_, Some(last)) if last.delivery == it.delivery => "message-twice",
            (_, Some(last)) if last.delivery > it.delivery => return Ok(()),
            (_, Some(_)) if is_gone => "message-after-ack",
            (_, Some(last)) if now_ms < last.safe_until_ms => "message-again-early",
            _ => return Ok(()),
        };
        Violation::new(rule, format!("{it:?} at {now_ms} ms, after {last:?}"))
    }

    /// Records that the delivery `it` may end as early as `at_ms`, so a redelivery from then on is
    /// legitimate. Called before a nack is sent, or when the consumer's session may expire.
    pub fn may_end(&mut self, it: Handed, at_ms: u64) {
        let last = self.messages[it.place].last.as_mut();
        if let Some(last) = last.filter(|last| last.delivery == it.delivery) {
            last.safe_until_ms = last.safe_until_ms.min(at_ms);
        }
    }

    /// Records that an ack is about to be sent.
    pub fn acking(&mut self, it: Handed) {
        self.messages[it.place].acks += 1;
    }

    /// Checks the reply to an ack.
    ///
    /// # Errors
    /// `message-after-ack` if the ack succeeded despite a later delivery. `group-in-two-hands` if
    /// the next message was delivered although no ack succeeded. `message-lost` if the message is
    /// gone without any ack.
    pub fn acked(&mut self, it: Handed, outcome: Outcome) -> Result<(), Violation> {
        let went_on = self.messages.get(it.place + 1).is_some_and(|next| next.last.is_some());
        let message = &mut self.messages[it.place];
        message.is_gone |= outcome == Outcome::Done;
        message.acks -= u32::from(outcome != Outcome::Done);
        let came_again = message.last.is_some_and(|last| last.delivery > it.delivery);
        let rule = match outcome {
            Outcome::Done if came_again => "message-after-ack",
            Outcome::Unknown if message.acks == 0 => "message-lost",
            Outcome::Stale if went_on && message.acks == 0 => "group-in-two-hands",
            _ => return Ok(()),
        };
        Violation::new(rule, format!("{it:?}, whose acknowledgement was {outcome:?}"))
    }

    /// Returns the number of messages that were sent successfully but not acked. If the topic is
    /// empty, they are lost.
    pub fn outstanding(&self) -> usize {
        self.messages[..self.sent].iter().filter(|message| message.acks == 0).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: Handed = Handed { place: 0, id: (0, 7), delivery: 1, safe_until_ms: 100 };
    const AGAIN: Handed = Handed { delivery: 2, ..FIRST };
    const NEXT: Handed = Handed { place: 1, id: (0, 8), ..FIRST };

    /// Sends three messages, delivers the first, and then applies the space-separated steps in
    /// `story`. Returns the name of the violated rule, or else the number of messages that have not
    /// been acked.
    fn judge(story: &str) -> Result<usize, &'static str> {
        let mut check = GroupCheck::default();
        for _ in 0..3 {
            check.sending();
            check.sent();
        }
        check.delivered(0, FIRST).unwrap();
        for word in story.split(' ') {
            let verdict = match word {
                "nack" => {
                    check.may_end(FIRST, 0);
                    continue;
                }
                "ack" => {
                    check.acking(FIRST);
                    continue;
                }
                "done" => check.acked(FIRST, Outcome::Done),
                "stale" => check.acked(FIRST, Outcome::Stale),
                "unknown" => check.acked(FIRST, Outcome::Unknown),
                "first" => check.delivered(100, FIRST),
                "early" => check.delivered(99, AGAIN),
                "again" => check.delivered(100, AGAIN),
                "duplicate" => check.delivered(100, Handed { id: (1, 7), ..AGAIN }),
                "next" => check.delivered(1, NEXT),
                "third" => check.delivered(1, Handed { place: 2, ..NEXT }),
                _ => unreachable!("{word}"),
            };
            verdict.map_err(|it| it.rule)?;
        }
        Ok(check.outstanding())
    }

    #[test]
    fn planted_faults_are_caught_and_what_a_timeout_or_a_nack_allows_is_not() {
        for (story, verdict) in [
            ("ack next done", Ok(2)),
            ("nack early", Ok(3)),
            ("again ack stale", Ok(3)),
            ("again ack ack unknown", Ok(2)),
            ("ack unknown", Err("message-lost")),
            ("early", Err("message-again-early")),
            ("first", Err("message-twice")),
            ("duplicate", Err("message-doubled")),
            ("ack done again", Err("message-after-ack")),
            ("ack again done", Err("message-after-ack")),
            ("next", Err("group-in-two-hands")),
            ("ack next stale", Err("group-in-two-hands")),
            ("ack done third", Err("group-out-of-order")),
        ] {
            assert_eq!(judge(story), verdict, "{story}");
        }
    }
}
