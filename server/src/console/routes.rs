//! The identity of each console page, and its mapping to and from a URL.

use super::listing::Listing;
use super::show;
use client::topic::MessageId;
use wire::limits::NAME_BYTES_MAX;

/// The navigation bar: each section's title and its first page.
pub const SECTIONS: [(&str, &str); 8] = [
    ("Cluster", "cluster"),
    ("Locks", "locks"),
    ("Queues", "queues"),
    ("Cache", "cache"),
    ("Clients", "clients"),
    ("Usage", "usage"),
    ("Performance", "performance"),
    ("Node", "node"),
];

/// A page, with the name or prefix that it shows.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Page {
    Cluster,
    Locks(Listing),
    Lock(Vec<u8>),
    Graph,
    Queues(Listing),
    Queue(Vec<u8>),
    /// A topic's name, and the name of one of its subscriptions.
    Subscription(Vec<u8>, Vec<u8>),
    Message(MessageAt),
    Cache(Vec<u8>),
    Key(Vec<u8>),
    Clients(Listing),
    Usage,
    Performance,
    Node,
}

/// A message of a queue, a topic or a subscription.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct MessageAt {
    pub queue: Vec<u8>,
    pub subscription: Option<Vec<u8>>,
    pub id: MessageId,
}

impl Page {
    /// The page of a queue or a topic, or of one of its subscriptions.
    pub fn of_queue(name: &[u8], subscription: Option<&[u8]>) -> Page {
        match subscription {
            Some(subscription) => Page::Subscription(name.into(), subscription.into()),
            None => Page::Queue(name.into()),
        }
    }

    /// Parses a page's URL. Lock, queue and key names are passed in the query string, because a
    /// browser would resolve a name such as `..` in a path.
    pub fn read(path: &str, query: &str) -> Option<Page> {
        // A missing parameter is empty. One that is too long is `None`, and makes the URL invalid.
        let parameter = |key: &str| {
            let value = query.split('&').find_map(|it| it.strip_prefix(key)?.strip_prefix('='));
            let value = value.unwrap_or_default().replace('+', " ");
            let value: Vec<u8> = percent_encoding::percent_decode_str(&value).collect();
            (value.len() <= NAME_BYTES_MAX).then_some(value)
        };
        let required = |key: &str| parameter(key).filter(|value| !value.is_empty());

        Some(match path {
            "cluster" => Page::Cluster,
            "locks" => Page::Locks(Listing::read(parameter)?),
            "lock" => Page::Lock(required("name")?),
            "graph" => Page::Graph,
            "queues" => Page::Queues(Listing::read(parameter)?),
            "queue" => Page::Queue(required("name")?),
            "subscription" => Page::Subscription(required("topic")?, required("name")?),
            "message" => {
                let queue = required("queue")?;
                let subscription = parameter("subscription")?;
                let subscription = (!subscription.is_empty()).then_some(subscription);
                let id = str::from_utf8(&parameter("id")?).ok()?.parse().ok()?;
                Page::Message(MessageAt { queue, subscription, id })
            }
            "clients" => Page::Clients(Listing::read(parameter)?),
            "cache" => Page::Cache(parameter("prefix")?),
            // `line` is the released name of a cache key's page.
            "line" => Page::Key(required("name")?),
            "usage" => Page::Usage,
            "performance" => Page::Performance,
            "node" => Page::Node,
            _ => return None,
        })
    }

    /// The page's URL, relative to any other console page.
    pub fn href(&self) -> String {
        let parameter = |key, value: &Vec<u8>| vec![(key, value.clone())];
        let (path, mut parameters) = match self {
            Page::Cluster => ("cluster", Vec::new()),
            Page::Locks(listing) => ("locks", listing.parameters()),
            Page::Lock(name) => ("lock", parameter("name", name)),
            Page::Graph => ("graph", Vec::new()),
            Page::Queues(listing) => ("queues", listing.parameters()),
            Page::Queue(name) => ("queue", parameter("name", name)),
            Page::Subscription(topic, name) => {
                ("subscription", [parameter("topic", topic), parameter("name", name)].concat())
            }
            Page::Message(MessageAt { queue, subscription, id }) => {
                let subscription = subscription.clone().unwrap_or_default();
                (
                    "message",
                    vec![
                        ("queue", queue.clone()),
                        ("subscription", subscription),
                        ("id", id.to_string().into()),
                    ],
                )
            }
            Page::Cache(prefix) => ("cache", parameter("prefix", prefix)),
            Page::Key(name) => ("line", parameter("name", name)),
            Page::Clients(listing) => ("clients", listing.parameters()),
            Page::Usage => ("usage", Vec::new()),
            Page::Performance => ("performance", Vec::new()),
            Page::Node => ("node", Vec::new()),
        };

        parameters.retain(|(_, value)| !value.is_empty());
        let query: Vec<_> = parameters
            .iter()
            .map(|(key, value)| format!("{key}={}", show::encoded(value)))
            .collect();
        if query.is_empty() { String::from(path) } else { format!("{path}?{}", query.join("&")) }
    }

    /// The title of the navigation section that contains this page.
    pub fn section(&self) -> &'static str {
        match self {
            Page::Cluster => "Cluster",
            Page::Locks(_) | Page::Lock(_) | Page::Graph => "Locks",
            Page::Queues(_) | Page::Queue(_) | Page::Subscription(..) | Page::Message(_) => {
                "Queues"
            }
            Page::Clients(_) => "Clients",
            Page::Cache(_) | Page::Key(_) => "Cache",
            Page::Usage => "Usage",
            Page::Performance => "Performance",
            Page::Node => "Node",
        }
    }

    /// The title for the browser tab.
    pub fn title(&self) -> String {
        match self {
            Page::Lock(name) | Page::Queue(name) | Page::Key(name) => show::name(name),
            Page::Subscription(topic, name) => {
                format!("{} of {}", show::name(name), show::name(topic))
            }
            Page::Message(message) => {
                let queue = Page::of_queue(&message.queue, message.subscription.as_deref());
                format!("{} in {}", message.id, queue.title())
            }
            Page::Graph => String::from("Wait-for graph"),
            _ => String::from(self.section()),
        }
    }

    /// True if the page queries the shards, in addition to using the cluster overview.
    pub fn queries_shards(&self) -> bool {
        !matches!(self, Page::Cluster | Page::Performance | Page::Node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_found_again_by_its_address_whatever_the_name() {
        let name: Vec<u8> = (0..=255).step_by(2).chain(*b"+%&=#?").collect();
        let listing = Listing { search: name.clone(), sort: "In flight".into(), page_index: 2 };
        let id = MessageId { partition: 3, id: 78 };
        let message = MessageAt { queue: name.clone(), subscription: Some(b"audit".into()), id };
        let others = [Page::Queues(listing), Page::Message(message), Page::Queue(b"..".into())];
        for page in [Page::Lock(name.clone()), Page::Cache(name)].into_iter().chain(others) {
            let href = page.href();
            let (path, query) = href.split_once('?').unwrap();
            assert_eq!(Page::read(path, query), Some(page));
        }
        assert_eq!(
            Page::read("locks", "prefix=a+b"),
            Some(Page::Locks(Listing::of_prefix(b"a b")))
        );
        assert_eq!(Page::read("lock", ""), None);
    }
}
