//! The contents of each page, and the queries to the cluster that they need.
//!
//! An unresponsive shard never makes a page fail. The page queries the shards that have a leader,
//! waits briefly, shows the data that arrived, and names what is missing.

mod cluster;
mod locks;
mod lock;
mod queues;
mod queue;
mod message;
mod cache;
mod clients;
mod usage;
mod performance;
mod node;

use super::history::History;
use super::limits::{ASK_WITHIN, LIST_PAGES_MAX, LIST_WITHIN};
use super::overview::{self, Overview};
use super::routes::Page;
use super::settings::Configured;
use super::sheet::Sheet;
use super::show;
use crate::gateway::Gateway;
use crate::http::sleep;
use client::{Client, Error, Pending};
use futures_lite::future;
use std::rc::Rc;
use std::time::Duration;

/// Renders one page repeatedly, and keeps its state between renderings.
pub struct Renderer {
    gateway: Rc<Gateway>,
    settings: Rc<Configured>,
    page: Page,
    rates: queues::Rates,
    depths: queue::Depths,
    value: cache::Value,
}

/// The data sources of a page.
struct Sources<'a> {
    gateway: &'a Gateway,
    overview: &'a Overview,
}

/// The rows that shards returned, and notes about missing data.
struct Found<T> {
    rows: Vec<T>,
    missing: Vec<String>,
}

/// The reason why a listing of the shards ended without an error.
enum ListEnd {
    /// Every shard that has a leader was read to its end.
    Finished,
    /// The limit on rows or on requests was reached first.
    AtLimit,
}

impl Renderer {
    pub fn new(
        gateway: Rc<Gateway>,
        settings: Rc<Configured>,
        history: &History,
        page: Page,
    ) -> Renderer {
        let depths = match &page {
            Page::Queue(name) => queue::Depths(history.depths_of(name, None)),
            Page::Subscription(name, subscription) => {
                queue::Depths(history.depths_of(name, Some(subscription)))
            }
            _ => queue::Depths::default(),
        };

        let rates = queues::Rates::default();
        Renderer { gateway, settings, page, rates, depths, value: cache::Value::default() }
    }

    pub async fn render(&mut self, overview: &Overview) -> Sheet {
        let cx = Sources { gateway: &self.gateway, overview };
        let sheet = match &self.page {
            Page::Cluster => cluster::sheet(overview),
            Page::Locks(listing) => locks::list(&cx, listing).await,
            Page::Lock(name) => lock::sheet(&cx, name).await,
            Page::Graph => locks::graph(&cx).await,
            Page::Queues(listing) => queues::list(&cx, listing, &mut self.rates).await,
            Page::Queue(name) => {
                let shown = queue::Shown { name, subscription: None };
                queue::sheet(&cx, shown, &mut self.rates, &mut self.depths).await
            }
            Page::Subscription(name, subscription) => {
                let shown = queue::Shown { name, subscription: Some(subscription) };
                queue::sheet(&cx, shown, &mut self.rates, &mut self.depths).await
            }
            Page::Message(at) => message::sheet(&cx, at).await,
            Page::Clients(listing) => clients::sheet(&cx, listing).await,
            Page::Cache(prefix) => cache::list(&cx, prefix).await,
            Page::Key(key) => cache::one(&cx, key, &mut self.value).await,
            Page::Usage => usage::sheet(&cx).await,
            Page::Performance => performance::sheet(overview),
            Page::Node => node::sheet(overview, &self.settings),
        };
        Sheet { title: self.page.title(), ..sheet }
    }
}

impl Sources<'_> {
    /// Runs a query on the cluster. The query is cancelled if it exceeds a short timeout.
    async fn query<T>(
        &self,
        ask: impl AsyncFnOnce(Client) -> Result<T, Error>,
    ) -> Result<T, String> {
        self.query_within(ASK_WITHIN, ask).await
    }

    /// Like `query`, for a query that reads every shard.
    async fn query_all_shards<T>(
        &self,
        ask: impl AsyncFnOnce(Client) -> Result<T, Error>,
    ) -> Result<T, String> {
        self.query_within(LIST_WITHIN, ask).await
    }

    async fn query_within<T>(
        &self,
        limit: Duration,
        ask: impl AsyncFnOnce(Client) -> Result<T, Error>,
    ) -> Result<T, String> {
        let asked = async {
            let client = self.gateway.client().await.map_err(|why| why.to_string())?;
            ask(client).await.map_err(|why| why.to_string())
        };

        let too_late = async {
            sleep(limit).await;
            let leaderless = self.leaderless_note().map(|it| format!(" {it}")).unwrap_or_default();
            Err(format!(
                "The cluster did not respond within {}.{leaderless}",
                client::text::format_duration(limit)
            ))
        };
        future::or(asked, too_late).await
    }

    /// Collects rows from each shard that has a leader, until it reaches `rows_max` rows or
    /// `LIST_PAGES_MAX` requests. `first_request` builds a shard's first list request. `fetch_page`
    /// sends a request, and returns its rows and the request for the next page, if any. The result
    /// also has a note for each reason why rows may be missing.
    async fn list_all_shards<Request, Row>(
        &self,
        rows_max: usize,
        first_request: impl Fn(&Client, u32) -> Request,
        fetch_page: impl AsyncFn(Request) -> Result<(Vec<Row>, Option<Request>), Error>,
    ) -> Found<Row> {
        let mut rows = Vec::new();

        // The query appends to `rows`, so the rows so far are kept if it fails.
        let query = self.query_all_shards(async |client| {
            let mut requests_sent = 0;
            for shard in self.overview.shards_with_leader() {
                let mut next_request = Some(first_request(&client, shard));
                while let Some(request) = next_request {
                    if requests_sent == LIST_PAGES_MAX || rows.len() >= rows_max {
                        return Ok(ListEnd::AtLimit);
                    }

                    let (page_rows, next) = fetch_page(request).await?;
                    rows.extend(page_rows);
                    next_request = next;
                    requests_sent += 1;
                }
            }
            Ok(ListEnd::Finished)
        });

        let cut = "The list is incomplete. Search by a longer prefix, or use the command.";
        let mut missing = Vec::new();
        match query.await {
            Ok(ListEnd::Finished) => missing.extend(self.leaderless_note()),
            Ok(ListEnd::AtLimit) => {
                missing.extend(self.leaderless_note());
                missing.push(cut.into());
            }
            Err(why) => missing.push(why),
        }
        Found { rows, missing }
    }

    /// Collects the rows of each shard that has a leader. `ask` returns one pending query per
    /// shard, in shard order.
    async fn each_shard<T>(&self, ask: impl FnOnce(Client) -> Vec<Pending<Vec<T>>>) -> Found<T> {
        let mut rows = Vec::new();
        let led = self.overview.shards_with_leader();
        let asked = self.query(async |client| {
            let asked = (0..).zip(ask(client));
            for (_, details) in asked.filter(|(shard, _)| led.binary_search(shard).is_ok()) {
                rows.extend(details.await?);
            }
            Ok(())
        });

        let missing = asked.await.err().or_else(|| self.leaderless_note()).into_iter().collect();
        Found { rows, missing }
    }

    /// Returns a note that names the shards without a leader, if there are any.
    fn leaderless_note(&self) -> Option<String> {
        let leaderless =
            self.overview.view.groups(|group| group.group > 0 && group.leader.is_none());
        let those = (!leaderless.is_empty()).then(|| overview::name_groups(&leaderless))?;
        Some(format!("No leader for {those}: that data is missing."))
    }
}

/// Returns the HTTP API URL of the named object. Returns `None` for the names `.` and `..`, which a
/// browser would resolve to another path.
fn in_api(service: &str, name: &[u8]) -> Option<String> {
    (!matches!(name, b"." | b"..")).then(|| format!("../v1/{service}/{}", show::encoded(name)))
}

/// Appends a prefix argument to a list command, unless the prefix is empty.
fn with_prefix(command: &str, prefix: &[u8]) -> String {
    match prefix {
        [] => String::from(command),
        _ => format!("{command} {}", show::argument(prefix)),
    }
}
