//! Checks that every acknowledged push is delivered, and that no message is delivered after its
//! ack.

use super::Violation;

/// The bit of a message's state byte that is set once its push is acknowledged.
const PUSHED: u8 = 0x80;
/// The bit of a message's state byte that is set once its ack is confirmed, which means that the
/// message is gone.
const GONE: u8 = 0x40;
/// The mask for the last observed delivery number in a message's state byte. The number saturates.
const DELIVERY: u8 = 0x3f;

/// Tracks each message's state in one byte. The checker numbers the messages, and each payload
/// carries its message's number.
pub struct QueueCheck {
    messages: Vec<u8>,
    redelivered: u64,
}

impl QueueCheck {
    /// Creates a checker with memory preallocated for `expected` messages.
    pub fn new(expected: usize) -> QueueCheck {
        QueueCheck { messages: Vec::with_capacity(expected), redelivered: 0 }
    }

    /// Registers a message that is about to be pushed, and returns its number.
    pub fn new_message(&mut self) -> u64 {
        self.messages.push(0);
        self.messages.len() as u64 - 1
    }

    /// Records that the push of a message was acknowledged.
    pub fn pushed(&mut self, number: u64) {
        self.messages[number as usize] |= PUSHED;
    }

    /// Checks the delivery of a message.
    ///
    /// # Errors
    /// `message-invented` if the message was never pushed, `message-after-ack` if its ack was
    /// already confirmed, and `message-twice` if this or a later delivery of the message was seen
    /// before.
    pub fn delivered(&mut self, number: u64, delivery: u32) -> Result<(), Violation> {
        let known = usize::try_from(number).ok().and_then(|n| self.messages.get_mut(n));
        let Some(message) = known else {
            return Violation::new("message-invented", format!("message {number} never was"));
        };
        let before = *message;
        let capped = u8::try_from(delivery).unwrap_or(u8::MAX).min(DELIVERY);
        *message = before & !DELIVERY | capped.max(before & DELIVERY);
        if before & GONE != 0 {
            let text = format!("message {number} came again (delivery {delivery}) after its ack");
            return Violation::new("message-after-ack", text);
        }
        if capped < DELIVERY && capped <= before & DELIVERY {
            let text = format!("message {number} came twice as delivery {delivery}");
            return Violation::new("message-twice", text);
        }
        self.redelivered += u64::from(delivery > 1);
        Ok(())
    }

    /// Records that the server confirmed the ack of a message.
    pub fn acked(&mut self, number: u64) {
        self.messages[number as usize] |= GONE;
    }

    /// Checks for lost messages, once the queues have been drained.
    ///
    /// # Errors
    /// `message-lost` if an acknowledged push was never delivered.
    pub fn drained(&self) -> Result<(), Violation> {
        let lost = |m: &&u8| **m & PUSHED != 0 && **m & DELIVERY == 0;
        let count = self.messages.iter().filter(lost).count();
        if count == 0 {
            return Ok(());
        }
        let first = self.messages.iter().position(|m| lost(&m)).expect("one was counted");
        let text = format!("{count} acknowledged messages never came out; the first is {first}");
        Violation::new("message-lost", text)
    }

    /// Returns the number of messages that were created.
    pub fn messages(&self) -> u64 {
        self.messages.len() as u64
    }

    /// Returns the number of redeliveries, which follow a visibility timeout or the end of a
    /// session.
    pub fn redelivered(&self) -> u64 {
        self.redelivered
    }
}
