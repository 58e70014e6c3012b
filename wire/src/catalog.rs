//! The catalog of all messages, from which the protocol reference, the golden vectors and tables
//! for other languages are generated.

pub use crate::schema::description::{FieldRow, Message, Reader, Row, Value};

use crate::message::{NOTIFICATIONS, REPLIES, REQUESTS};
use crate::peer::PEERS;

/// Iterates over all requests, replies, notifications and peer messages, each in declaration order.
pub fn all() -> impl Iterator<Item = &'static Message> {
    [REQUESTS, REPLIES, NOTIFICATIONS, PEERS].into_iter().flatten().copied()
}

/// Iterates over the notifications: all messages from a node to a client that are not replies.
pub fn notifications() -> impl Iterator<Item = &'static Message> {
    NOTIFICATIONS.iter().copied()
}
