//! Metrics per queue and topic. They are the only metrics with a user-chosen name as a label.

use super::Families;
use engine::ids::{GroupId, Term};
use prometheus_client::collector::Collector;
use prometheus_client::encoding::DescriptorEncoder;
use std::fmt;
use wire::queues::{Halt, QueueState};

/// The topic statistics that one metrics scrape collected.
#[derive(Default, Debug)]
pub struct TopicScrape {
    /// The statistics of each topic, with one element per shard that has a part of it.
    pub found: Vec<ScrapedTopic>,
    /// True if the scrape was truncated at its limit.
    pub is_cut: bool,
}

/// The scraped metrics of a topic's partitions in one shard.
#[derive(Debug)]
pub struct ScrapedTopic {
    /// The topic's name.
    pub name: String,
    /// The shard's Raft group.
    pub group: GroupId,
    /// The leader's Raft term. It is exported as a label, so that each term starts a new time series.
    ///
    /// Only the leader reports a topic's counters, but they also advance on followers. Suppose that leadership moves
    /// from node A to B and back. Without the label, A's series would jump by the messages that B has already reported,
    /// and a sum over the nodes would count them twice.
    pub term: Term,
    /// The queue statistics, summed over the topic's partitions in this shard.
    pub total: QueueState<'static>,
}

/// A metric's name, its help text, and the function that reads its value.
type TopicFamily = (&'static str, &'static str, fn(&QueueState<'_>) -> f64);

const GAUGES: [TopicFamily; 5] = [
    (
        "topic_oldest_message_seconds",
        "Age of the oldest ready, in-flight or delayed message",
        |it| it.oldest_ms as f64 / 1e3,
    ),
    (
        "topic_message_bytes",
        "Size of the bodies of ready, in-flight and delayed messages, in bytes",
        |it| it.bytes as f64,
    ),
    ("topic_message_groups", "Message groups", |it| it.groups as f64),
    ("topic_waiters", "Receive calls waiting for a message", |it| it.waiters as f64),
    (
        "topic_halted",
        "1 if a partition is paused, or halted by an open circuit breaker or a full dead-letter queue",
        |it| f64::from(it.halt != Halt::No),
    ),
];

const COUNTERS: [TopicFamily; 8] = [
    ("topic_pushed", "Messages pushed", |it| it.totals.pushed as f64),
    ("topic_delivered", "Deliveries, including redeliveries", |it| it.totals.delivered as f64),
    ("topic_redelivered", "Deliveries after a message's first", |it| it.totals.redelivered as f64),
    ("topic_acked", "Messages acknowledged", |it| it.totals.acked as f64),
    ("topic_buried", "Messages dead-lettered", |it| it.totals.buried as f64),
    ("topic_expired", "Messages whose TTL expired", |it| it.totals.expired as f64),
    ("topic_duplicates", "Messages dropped as duplicates", |it| it.totals.duplicates as f64),
    ("topic_dwell_seconds", "Total time from push to first delivery", |it| {
        it.totals.dwell_us as f64 / 1e6
    }),
];

impl TopicScrape {
    /// Encodes the scrape as OpenMetrics text.
    pub fn text(self) -> String {
        super::written(self)
    }
}

impl Collector for TopicScrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = Families(encoder);
        let rows = || {
            self.found.iter().map(|it| {
                ([("topic", it.name.clone()), ("group", it.group.to_string())], it.term, &it.total)
            })
        };
        let messages = rows().flat_map(|([topic, group], _, it)| {
            let states = [
                ("ready", it.ready),
                ("in_flight", it.in_flight),
                ("delayed", it.delayed),
                ("dead", it.dead),
                ("kept", it.kept),
            ];
            states.map(|(state, n)| {
                ([topic.clone(), group.clone(), ("state", state.to_owned())], n as f64)
            })
        });
        out.gauge("topic_messages", "Messages by state: ready, in_flight, delayed, dead (dead-lettered) or kept (retained after an ack)", messages)?;
        for (name, help, read) in GAUGES {
            out.gauge(name, help, rows().map(|(labels, _, it)| (labels, read(it))))?;
        }
        for (name, help, read) in COUNTERS {
            let counts = rows().map(|([topic, group], term, it)| {
                ([topic, group, ("term", term.0.to_string())], read(it))
            });
            out.counter(name, help, counts)?;
        }
        out.number(
            "topic_scrape_cut",
            "1 if the scrape reached its partition limit and may be incomplete",
            self.is_cut.into(),
        )
    }
}
