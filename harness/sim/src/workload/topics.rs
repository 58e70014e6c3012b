//! The topic workload's names and constants, shared by the topic clients and the topic model.

use crate::{Options, Shape};
use wire::Request;
use wire::message::QueueSendKeyed;
use wire::queues::{Envelope, Receipt, Row, partition};
use wire::request::Facts;

/// One seed in this many runs the topic workload.
const TOPICS_ONE_IN: u64 = 5;
/// The topics' names. The first topic's partitions may be in any shard. The second name has a hash tag, so all its
/// partitions are in one shard.
pub(crate) const TOPICS: [&[u8]; 2] = [b"topic/a", b"topic/{b}"];
/// The feature level that introduced topics.
const LEVEL: u32 = 12;
/// The name of the reader that replays retained messages.
pub(crate) const READER: &[u8] = b"audit";

/// The schedules: expression, time zone, and the period and offset of the expected ticks in Unix milliseconds.
pub(crate) const TICKS: [(&str, &str, (u64, u64)); 4] = [
    ("@every 100", "", (100, 0)),
    ("@every 350", "", (350, 0)),
    ("* * * * *", "", (60_000, 0)),
    ("30 13 * * *", "IST-5:30", (86_400_000, 8 * 3_600_000)),
];

/// True if requests of this kind address a topic and not a plain queue.
pub(crate) fn is_topic_request(facts: &Facts) -> bool {
    facts.level == LEVEL || facts.kind() == QueueSendKeyed::KIND
}

/// True if a run has the topic workload: one of every five consecutive seeds does, or two in runs with splits. The
/// position within the five varies, so that topics also combine with the features that are selected by `seed % 5`.
pub fn are_used(&Options { seed, shape, splits, .. }: &Options) -> bool {
    let is_at = |place| seed % TOPICS_ONE_IN == (seed / TOPICS_ONE_IN * 2 + place) % TOPICS_ONE_IN;
    shape == Shape::Drawn && (is_at(3) || (splits && is_at(1)))
}

/// True if a request belongs to the topic workload.
pub(crate) fn is_topic_workload(request: &Request<'_>) -> bool {
    request.name().is_some_and(|name| name.starts_with(b"topic/"))
}

/// Identifies a partition by its topic's index in `TOPICS` and its partition number.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(pub usize, pub u32);

impl Place {
    pub fn of(name: &[u8]) -> Place {
        let topic = TOPICS.iter().position(|topic| name.starts_with(topic));
        let number = name.last().and_then(|last| char::from(*last).to_digit(10));
        Place(topic.expect("the name is a topic of the workload"), number.unwrap_or(0))
    }

    pub fn name(self) -> Vec<u8> {
        partition::name(TOPICS[self.0], self.1)
    }
}

/// Encodes a sequence of rows.
pub(crate) fn rows<'a, R: Row<'a>>(all: impl IntoIterator<Item = R>) -> Vec<u8> {
    all.into_iter().flat_map(|row| row.to_bytes()).collect()
}

/// The receipt with which a delivery is acked or nacked.
pub(crate) fn receipt(of: Envelope<'_>) -> Receipt {
    Receipt { id: of.label.id, number: of.label.delivery }
}
