//! The topic workload's names and constants, shared by the topic clients and the topic model.

use wire::Request;
use wire::message::QueueSendKeyed;
use wire::queues::subscription::Address;
use wire::queues::{Envelope, Receipt, Row, partition};
use wire::request::Facts;

/// The topics' names. The first topic's partitions may be in any shard. The second name has a hash
/// tag, so all its partitions are in one shard.
pub(crate) const TOPICS: [&[u8]; 2] = [b"topic/a", b"topic/{b}"];
/// The subscriptions, each with its topic's index. The one named `own` belongs to a consumer's
/// session.
pub(crate) const SUBSCRIPTIONS: [(usize, &[u8]); 5] =
    [(0, b"audit"), (0, b"billing"), (0, b"own"), (1, b"audit"), (1, b"own")];
/// The feature levels that introduced topics and subscriptions.
const LEVELS: [u32; 2] = [12, 23];
/// The name of the reader that replays retained messages.
pub(crate) const READER: &[u8] = b"audit";

/// The schedules: expression, time zone, and the period and offset of the expected ticks in Unix
/// milliseconds.
pub(crate) const TICKS: [(&str, &str, (u64, u64)); 4] = [
    ("@every 100", "", (100, 0)),
    ("@every 350", "", (350, 0)),
    ("* * * * *", "", (60_000, 0)),
    ("30 13 * * *", "IST-5:30", (86_400_000, 8 * 3_600_000)),
];

/// True if requests of this kind address a topic and not a plain queue.
pub(crate) fn is_topic_request(facts: &Facts) -> bool {
    LEVELS.contains(&facts.level) || facts.kind() == QueueSendKeyed::KIND
}

/// True if a request belongs to the topic workload.
pub(crate) fn is_topic_workload(request: &Request<'_>) -> bool {
    request.name().is_some_and(|name| name.starts_with(b"topic/"))
}

/// Identifies a partition by an index and its partition number. The index counts through `TOPICS`
/// and then `SUBSCRIPTIONS`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place(pub usize, pub u32);

impl Place {
    /// Parses a partition's name. A name that addresses a default subscription gives the topic's
    /// own partition.
    pub fn of(name: &[u8]) -> Place {
        let topic = TOPICS.iter().position(|topic| name.starts_with(topic));
        let topic = topic.expect("the name is a topic of the workload");
        if let Some(Address { subscription, partition, .. }) = Address::parse(name) {
            let nth = SUBSCRIPTIONS.iter().position(|it| *it == (topic, subscription));
            return Place(nth.map_or(topic, |nth| TOPICS.len() + nth), partition);
        }
        Place(topic, name.last().and_then(|last| char::from(*last).to_digit(10)).unwrap_or(0))
    }

    pub fn name(self) -> Vec<u8> {
        match self.subscription() {
            Some(_) => self.address(),
            None => partition::name(TOPICS[self.0], self.1),
        }
    }

    /// The name by which requests about subscriptions address the partition. A topic's own has the
    /// default subscription.
    pub fn address(self) -> Vec<u8> {
        let subscription = self.subscription().unwrap_or(b"default");
        Address { topic: TOPICS[self.topic().0], subscription, partition: self.1 }.name()
    }

    pub fn subscription(self) -> Option<&'static [u8]> {
        Some(SUBSCRIPTIONS[self.0.checked_sub(TOPICS.len())?].1)
    }

    /// The topic's partition that this one belongs to, or itself.
    pub fn topic(self) -> Place {
        Place(self.0.checked_sub(TOPICS.len()).map_or(self.0, |nth| SUBSCRIPTIONS[nth].0), self.1)
    }

    /// The partitions of a topic's possible subscriptions, beside this partition of the topic.
    pub fn subscriptions(self) -> impl Iterator<Item = Place> {
        let all = (0..SUBSCRIPTIONS.len()).map(move |nth| Place(TOPICS.len() + nth, self.1));
        all.filter(move |it| it.topic() == self)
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
