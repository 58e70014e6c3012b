//! The pages: which there are, and how they ask the cluster.
//!
//! A page is never refused because a shard is silent. It asks the shards that the pulse knows to be led, waits a short time,
//! shows what came, and says what is missing.

mod cluster;
mod locks;
mod lock;
mod queues;
mod queue;
mod cache;
mod performance;
mod node;

use super::limits::{ASK_WITHIN, LIST_PAGES_MAX, LIST_ROWS_MAX};
use super::pulse::{self, Pulse};
use super::sheet::Sheet;
use super::show;
use crate::gateway::Gateway;
use crate::http::sleep;
use client::{Client, Error, Pending};
use futures_lite::future;
use std::rc::Rc;
use wire::limits::NAME_BYTES_MAX;

/// What the navigation has: each section's title and its first page.
pub const SECTIONS: [(&str, &str); 6] = [
    ("Cluster", "cluster"),
    ("Locks", "locks"),
    ("Queues", "queues"),
    ("Cache", "cache"),
    ("Performance", "performance"),
    ("Node", "node"),
];

/// A page, with the name or the beginning of names that it is about.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Page {
    Cluster,
    Locks(Vec<u8>),
    Lock(Vec<u8>),
    Graph,
    Queues(Vec<u8>),
    Queue(Vec<u8>),
    Cache(Vec<u8>),
    Line(Vec<u8>),
    Performance,
    Node,
}

/// Paints one page again and again.
pub struct Painter {
    gateway: Rc<Gateway>,
    page: Page,
    rates: queues::Rates,
    depths: queue::Depths,
    value: cache::Value,
}

/// What a page is painted from.
struct Look<'a> {
    gateway: &'a Gateway,
    pulse: &'a Pulse,
}

/// What some shards said, and what is missing.
struct Found<T> {
    rows: Vec<T>,
    missing: Vec<String>,
}

impl Page {
    /// Names stand in the query: in a path a browser would take `..` for a step.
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
            "cache" => Page::Cache(given("prefix")?),
            "line" => Page::Line(name()?),
            "performance" => Page::Performance,
            "node" => Page::Node,
            _ => return None,
        })
    }

    /// Its address, relative to any other page.
    pub fn href(&self) -> String {
        let (path, key, value): (_, _, &[u8]) = match self {
            Page::Cluster => ("cluster", "", &[]),
            Page::Locks(prefix) => ("locks", "prefix", prefix),
            Page::Lock(name) => ("lock", "name", name),
            Page::Graph => ("graph", "", &[]),
            Page::Queues(prefix) => ("queues", "prefix", prefix),
            Page::Queue(name) => ("queue", "name", name),
            Page::Cache(prefix) => ("cache", "prefix", prefix),
            Page::Line(name) => ("line", "name", name),
            Page::Performance => ("performance", "", &[]),
            Page::Node => ("node", "", &[]),
        };
        match value {
            [] => String::from(path),
            _ => format!("{path}?{key}={}", show::encoded(value)),
        }
    }

    /// The title of its section.
    pub fn section(&self) -> &'static str {
        match self {
            Page::Cluster => "Cluster",
            Page::Locks(_) | Page::Lock(_) | Page::Graph => "Locks",
            Page::Queues(_) | Page::Queue(_) => "Queues",
            Page::Cache(_) | Page::Line(_) => "Cache",
            Page::Performance => "Performance",
            Page::Node => "Node",
        }
    }

    /// For the browser's tab.
    pub fn title(&self) -> String {
        match self {
            Page::Lock(name) | Page::Queue(name) | Page::Line(name) => show::name(name),
            Page::Graph => String::from("Wait-for graph"),
            _ => String::from(self.section()),
        }
    }

    /// Whether it needs more than the pulse.
    pub fn asks_shards(&self) -> bool {
        !matches!(self, Page::Cluster | Page::Performance | Page::Node)
    }
}

impl Painter {
    pub fn new(gateway: Rc<Gateway>, page: Page) -> Painter {
        let (rates, depths, value) = Default::default();
        Painter { gateway, page, rates, depths, value }
    }

    pub async fn paint(&mut self, pulse: &Pulse) -> Sheet {
        let look = Look { gateway: &self.gateway, pulse };
        let sheet = match &self.page {
            Page::Cluster => cluster::sheet(pulse),
            Page::Locks(prefix) => locks::list(&look, prefix).await,
            Page::Lock(name) => lock::sheet(&look, name).await,
            Page::Graph => locks::graph(&look).await,
            Page::Queues(prefix) => queues::list(&look, prefix, &mut self.rates).await,
            Page::Queue(name) => queue::sheet(&look, name, &mut self.rates, &mut self.depths).await,
            Page::Cache(prefix) => cache::list(&look, prefix).await,
            Page::Line(key) => cache::one(&look, key, &mut self.value).await,
            Page::Performance => performance::sheet(pulse),
            Page::Node => node::sheet(pulse, &self.gateway.console.settings),
        };
        Sheet { title: self.page.title(), ..sheet }
    }
}

impl Look<'_> {
    /// Asks the cluster, and waits a short time. What is asked is given up after that.
    async fn ask<T>(&self, ask: impl AsyncFnOnce(Client) -> Result<T, Error>) -> Result<T, String> {
        let asked = async {
            let client = self.gateway.client().await.map_err(|why| why.to_string())?;
            ask(client).await.map_err(|why| why.to_string())
        };
        let too_late = async {
            sleep(ASK_WITHIN).await;
            let unled = self.unled().map(|it| format!(" {it}")).unwrap_or_default();
            Err(format!(
                "The cluster did not respond within {}.{unled}",
                client::words::span(ASK_WITHIN)
            ))
        };
        future::or(asked, too_late).await
    }

    /// The first rows of a list, from each shard that is led. `page` asks for some rows, and gives the rest of the list.
    async fn list<L, T>(
        &self,
        of_shard: impl Fn(&Client, u32) -> L,
        page: impl AsyncFn(L) -> Result<(Vec<T>, Option<L>), Error>,
    ) -> Found<T> {
        let mut rows = Vec::new();
        let is_whole = self.ask(async |client| {
            let mut pages = 0;
            for shard in self.pulse.led_shards() {
                let mut rest = Some(of_shard(&client, shard));
                while let Some(list) = rest {
                    if pages == LIST_PAGES_MAX || rows.len() >= LIST_ROWS_MAX {
                        return Ok(false);
                    }
                    let (some, more) = page(list).await?;
                    rows.extend(some);
                    (rest, pages) = (more, pages + 1);
                }
            }
            Ok(true)
        });
        let cut = "The list is incomplete. Search for a longer prefix, or use the command.";
        let missing = match is_whole.await {
            Ok(is_whole) => {
                self.unled().into_iter().chain((!is_whole).then(|| cut.into())).collect()
            }
            Err(why) => vec![why],
        };
        Found { rows, missing }
    }

    /// What each shard says that is led. `ask` asks all of them, in their order.
    async fn each_shard<T>(&self, ask: impl FnOnce(Client) -> Vec<Pending<Vec<T>>>) -> Found<T> {
        let (mut rows, led) = (Vec::new(), self.pulse.led_shards());
        let asked = self.ask(async |client| {
            let asked = (0..).zip(ask(client));
            for (_, said) in asked.filter(|(shard, _)| led.binary_search(shard).is_ok()) {
                rows.extend(said.await?);
            }
            Ok(())
        });
        let missing = asked.await.err().or_else(|| self.unled()).into_iter().collect();
        Found { rows, missing }
    }

    /// Says which shards can't be asked, if there are any.
    fn unled(&self) -> Option<String> {
        let unled = self.pulse.view.groups(|group| group.group > 0 && group.leader.is_none());
        let those = (!unled.is_empty()).then(|| pulse::groups(&unled))?;
        Some(format!("No leader for {those}: that data is missing."))
    }
}

/// Where the HTTP API has a name. None: a browser would take the name for a step in the path, and ask for something else.
fn in_api(service: &str, name: &[u8]) -> Option<String> {
    (!matches!(name, b"." | b"..")).then(|| format!("../v1/{service}/{}", show::encoded(name)))
}

/// A command that lists what begins so.
fn with_prefix(command: &str, prefix: &[u8]) -> String {
    match prefix {
        [] => String::from(command),
        _ => format!("{command} {}", show::argument(prefix)),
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
