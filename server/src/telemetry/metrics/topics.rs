//! Metrics per queue, topic and subscription, which have user-chosen names as labels.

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
    /// The same for each subscription of the topics that have had one besides the default.
    pub subscriptions: Vec<ScrapedSubscription>,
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
    /// The leader's Raft term. It is exported as a label, so that each term starts a new time
    /// series.
    ///
    /// Only the leader reports a topic's counters, but they also advance on followers. Suppose that
    /// leadership moves from node A to B and back. Without the label, A's series would jump by the
    /// messages that B has already reported, and a sum over the nodes would count them twice.
    pub term: Term,
    /// The queue statistics, summed over the topic's partitions in this shard.
    pub total: QueueState<'static>,
}

/// The scraped metrics of a subscription's partitions in one shard.
#[derive(Debug)]
pub struct ScrapedSubscription {
    /// The subscription's name.
    pub name: String,
    /// The subscription's statistics, under its topic's name.
    pub of: ScrapedTopic,
    /// The number of messages dropped because the subscription was full.
    pub dropped: u64,
    /// The number of sends refused because the subscription was full.
    pub refused: u64,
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

type SubscriptionFamily = (&'static str, &'static str, fn(&ScrapedSubscription) -> f64);

const SUBSCRIPTION_GAUGES: [SubscriptionFamily; 3] = [
    ("subscription_oldest_message_seconds", "Age of a subscription's oldest message", |it| {
        it.of.total.oldest_ms as f64 / 1e3
    }),
    ("subscription_waiters", "Receive calls waiting for a subscription's message", |it| {
        it.of.total.waiters as f64
    }),
    (
        "subscription_halted",
        "1 if a partition of a subscription is paused, halted or loading",
        |it| f64::from(it.of.total.halt != Halt::No),
    ),
];

const SUBSCRIPTION_COUNTERS: [SubscriptionFamily; 7] = [
    ("subscription_pushed", "Messages that a subscription selected", |it| {
        it.of.total.totals.pushed as f64
    }),
    ("subscription_delivered", "A subscription's deliveries, including redeliveries", |it| {
        it.of.total.totals.delivered as f64
    }),
    ("subscription_redelivered", "A subscription's deliveries after a message's first", |it| {
        it.of.total.totals.redelivered as f64
    }),
    ("subscription_acked", "Messages that a subscription acknowledged", |it| {
        it.of.total.totals.acked as f64
    }),
    ("subscription_dead_lettered", "Messages that a subscription dead-lettered", |it| {
        it.of.total.totals.buried as f64
    }),
    ("subscription_dropped", "Messages dropped because a subscription was full", |it| {
        it.dropped as f64
    }),
    ("subscription_refused", "Sends refused because a subscription was full", |it| {
        it.refused as f64
    }),
];

/// The number of messages in each state, with the state's label.
fn states(it: &QueueState<'_>) -> [(&'static str, u64); 5] {
    let &QueueState { ready, in_flight, delayed, dead, kept, .. } = it;
    [
        ("ready", ready),
        ("in_flight", in_flight),
        ("delayed", delayed),
        ("dead", dead),
        ("kept", kept),
    ]
}

impl TopicScrape {
    /// Encodes the metrics of each subscription. Counters get a `term` label, so that each
    /// leadership starts a new time series.
    fn encode_subscriptions(&self, out: &mut Families<'_>) -> fmt::Result {
        let labels = |subscription: &ScrapedSubscription,
                      extra_label: Option<(&'static str, String)>| {
            let common = [
                ("topic", subscription.of.name.clone()),
                ("subscription", subscription.name.clone()),
                ("group", subscription.of.group.to_string()),
            ];
            common.into_iter().chain(extra_label).collect::<Vec<_>>()
        };
        let all = || self.subscriptions.iter();

        let messages = all().flat_map(|subscription| {
            states(&subscription.of.total)
                .map(|(state, n)| (labels(subscription, Some(("state", state.into()))), n as f64))
        });
        out.gauge(
            "subscription_messages",
            "A subscription's messages by state, as in tercet_topic_messages",
            messages,
        )?;

        for (name, help, read) in SUBSCRIPTION_GAUGES {
            out.gauge(name, help, all().map(|it| (labels(it, None), read(it))))?;
        }
        for (name, help, read) in SUBSCRIPTION_COUNTERS {
            let term = |it: &ScrapedSubscription| Some(("term", it.of.term.0.to_string()));
            out.counter(name, help, all().map(|it| (labels(it, term(it)), read(it))))?;
        }
        Ok(())
    }

    /// Encodes the scrape as OpenMetrics text.
    pub fn text(self) -> String {
        super::written(self)
    }
}

impl Collector for TopicScrape {
    fn encode(&self, encoder: DescriptorEncoder<'_>) -> fmt::Result {
        let mut out = Families(encoder);
        let rows = || {
            self.found.iter().map(|topic| {
                let labels = [("topic", topic.name.clone()), ("group", topic.group.to_string())];
                (labels, topic.term, &topic.total)
            })
        };

        let messages = rows().flat_map(|([topic, group], _, total)| {
            states(total).map(|(state, n)| {
                ([topic.clone(), group.clone(), ("state", state.to_owned())], n as f64)
            })
        });
        out.gauge("topic_messages", "Messages by state: ready, in_flight, delayed, dead (dead-lettered) or kept (retained after an ack)", messages)?;

        for (name, help, read) in GAUGES {
            out.gauge(name, help, rows().map(|(labels, _, total)| (labels, read(total))))?;
        }
        // Counters get a `term` label, so that each leadership starts a new time series.
        for (name, help, read) in COUNTERS {
            let counts = rows().map(|([topic, group], term, total)| {
                ([topic, group, ("term", term.0.to_string())], read(total))
            });
            out.counter(name, help, counts)?;
        }

        self.encode_subscriptions(&mut out)?;
        out.single_gauge(
            "topic_scrape_cut",
            "1 if the scrape reached its partition limit and may be incomplete",
            self.is_cut.into(),
        )
    }
}
