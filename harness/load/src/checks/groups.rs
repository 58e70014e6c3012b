//! Messages of a group come out in their order, to one consumer at a time, and again only for a reason.
//!
//! A consumer may tell of a delivery long after it ended. So deliveries are ordered by their numbers, not by when they are told.

use super::Violation;

/// A delivery, as its consumer sees it.
#[derive(Clone, Copy, Debug)]
pub struct Handed {
    /// The message's place in its group, from 0.
    pub place: usize,
    /// Its partition, and its id there.
    pub id: (u32, u64),
    /// Which delivery of it this is.
    pub delivery: u32,
    /// It does not end before this, unless [`GroupCheck::may_end`] says so, in milliseconds.
    pub safe_until_ms: u64,
}

/// What became of an acknowledgement, where that is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Outcome {
    /// The message is gone.
    Done,
    /// The delivery had ended.
    Stale,
    /// The message was not there.
    Unknown,
}

/// Watches one group, which has one message in flight at most.
#[derive(Clone, Default)]
pub struct GroupCheck {
    messages: Vec<Message>,
    /// So many sends were acknowledged.
    sent: usize,
}

#[derive(Clone, Default)]
struct Message {
    /// Its delivery with the highest number.
    last: Option<Handed>,
    /// Acknowledgements that were done, or may have been.
    acks: u32,
    is_gone: bool,
}

impl GroupCheck {
    /// The place of the message to send now. It is the same until its send was acknowledged.
    pub fn sending(&mut self) -> usize {
        self.messages.resize(self.sent + 1, Message::default());
        self.sent
    }

    /// Its send was acknowledged.
    pub fn sent(&mut self) {
        self.sent = self.messages.len();
    }

    /// Whether somebody has tried to send a message.
    pub fn knows(&self, place: usize) -> bool {
        place < self.messages.len()
    }

    /// A message that it knows was delivered.
    ///
    /// # Errors
    /// `group-out-of-order` and `group-in-two-hands` when the one before it is not done. `message-doubled` when it was queued twice.
    /// `message-twice`, `message-after-ack` and `message-again-early` when nothing allows this delivery.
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

    /// A delivery may end from some moment on: a nack is about to leave, or its session is not sure to last longer.
    pub fn may_end(&mut self, it: Handed, at_ms: u64) {
        let last = self.messages[it.place].last.as_mut();
        if let Some(last) = last.filter(|last| last.delivery == it.delivery) {
            last.safe_until_ms = last.safe_until_ms.min(at_ms);
        }
    }

    /// An acknowledgement is about to leave.
    pub fn acking(&mut self, it: Handed) {
        self.messages[it.place].acks += 1;
    }

    /// It was answered.
    ///
    /// # Errors
    /// `message-after-ack` when it was done, and there is a later delivery. `group-in-two-hands` when none was, and the group went on.
    /// `message-lost` when it is not there, and nobody else acknowledged it.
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

    /// Messages whose send was acknowledged, and that nobody has acknowledged. If the topic is empty, they are lost.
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

    /// Three messages are sent, and the first is delivered. Gives the rule that a story then breaks, or what is outstanding.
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
                "twin" => check.delivered(100, Handed { id: (1, 7), ..AGAIN }),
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
            ("twin", Err("message-doubled")),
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
