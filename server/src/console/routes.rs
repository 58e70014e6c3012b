//! The identity of each console page, and its mapping to and from a URL.

use super::show;
use wire::limits::NAME_BYTES_MAX;

/// The navigation bar: each section's title and its first page.
pub const SECTIONS: [(&str, &str); 6] = [
    ("Cluster", "cluster"),
    ("Locks", "locks"),
    ("Queues", "queues"),
    ("Cache", "cache"),
    ("Performance", "performance"),
    ("Node", "node"),
];

/// A page, with the name or prefix that it shows.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Page {
    Cluster,
    Locks(Vec<u8>),
    Lock(Vec<u8>),
    Graph,
    Queues(Vec<u8>),
    Queue(Vec<u8>),
    /// A topic's name, and the name of one of its subscriptions.
    Subscription(Vec<u8>, Vec<u8>),
    Cache(Vec<u8>),
    Key(Vec<u8>),
    Performance,
    Node,
}

impl Page {
    /// Parses a page's URL. Lock, queue and key names are passed in the query string, because a browser would resolve a
    /// name such as `..` in a path.
    pub fn read(path: &str, query: &str) -> Option<Page> {
        let given = |key: &str| {
            let value = query.split('&').find_map(|it| it.strip_prefix(key)?.strip_prefix('='));
            let value = value.unwrap_or_default().replace('+', " ");
            let value: Vec<u8> = percent_encoding::percent_decode_str(&value).collect();
            (value.len() <= NAME_BYTES_MAX).then_some(value)
        };
        let name = || given("name").filter(|name| !name.is_empty());
        Some(match path {
            "cluster" => Page::Cluster,
            "locks" => Page::Locks(given("prefix")?),
            "lock" => Page::Lock(name()?),
            "graph" => Page::Graph,
            "queues" => Page::Queues(given("prefix")?),
            "queue" => Page::Queue(name()?),
            "subscription" => {
                Page::Subscription(given("topic").filter(|it| !it.is_empty())?, name()?)
            }
            "cache" => Page::Cache(given("prefix")?),
            "line" => Page::Key(name()?),
            "performance" => Page::Performance,
            "node" => Page::Node,
            _ => return None,
        })
    }

    /// The page's URL, relative to any other console page.
    pub fn href(&self) -> String {
        let (path, key, value): (_, _, &[u8]) = match self {
            Page::Cluster => ("cluster", "", &[]),
            Page::Locks(prefix) => ("locks", "prefix", prefix),
            Page::Lock(name) => ("lock", "name", name),
            Page::Graph => ("graph", "", &[]),
            Page::Queues(prefix) => ("queues", "prefix", prefix),
            Page::Queue(name) => ("queue", "name", name),
            Page::Subscription(topic, name) => {
                return format!(
                    "subscription?topic={}&name={}",
                    show::encoded(topic),
                    show::encoded(name)
                );
            }
            Page::Cache(prefix) => ("cache", "prefix", prefix),
            Page::Key(name) => ("line", "name", name),
            Page::Performance => ("performance", "", &[]),
            Page::Node => ("node", "", &[]),
        };
        match value {
            [] => String::from(path),
            _ => format!("{path}?{key}={}", show::encoded(value)),
        }
    }

    /// The title of the navigation section that contains this page.
    pub fn section(&self) -> &'static str {
        match self {
            Page::Cluster => "Cluster",
            Page::Locks(_) | Page::Lock(_) | Page::Graph => "Locks",
            Page::Queues(_) | Page::Queue(_) | Page::Subscription(..) => "Queues",
            Page::Cache(_) | Page::Key(_) => "Cache",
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
            Page::Graph => String::from("Wait-for graph"),
            _ => String::from(self.section()),
        }
    }

    /// True if the page queries the shards, in addition to using the cluster overview.
    pub fn asks_shards(&self) -> bool {
        !matches!(self, Page::Cluster | Page::Performance | Page::Node)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_page_is_found_again_by_its_address_whatever_the_name() {
        let name: Vec<u8> = (0..=255).step_by(2).chain(*b"+%&=#?").collect();
        for page in [Page::Lock(name.clone()), Page::Cache(name), Page::Queue(b"..".into())] {
            let href = page.href();
            let (path, query) = href.split_once('?').unwrap();
            assert_eq!(Page::read(path, query), Some(page));
        }
        assert_eq!(Page::read("locks", "prefix=a+b"), Some(Page::Locks(b"a b".into())));
        assert_eq!(Page::read("lock", ""), None);
    }
}
