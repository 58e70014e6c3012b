//! The contents of each page, and the queries to the cluster that they need.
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
use super::routes::Page;
use super::settings::Configured;
use super::sheet::Sheet;
use super::show;
use crate::gateway::Gateway;
use crate::http::sleep;
use client::{Client, Error, Pending};
use futures_lite::future;
use std::rc::Rc;

/// Paints one page again and again.
pub struct Painter {
    gateway: Rc<Gateway>,
    settings: Rc<Configured>,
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

impl Painter {
    pub fn new(gateway: Rc<Gateway>, settings: Rc<Configured>, page: Page) -> Painter {
        let (rates, depths, value) = Default::default();
        Painter { gateway, settings, page, rates, depths, value }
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
            Page::Node => node::sheet(pulse, &self.settings),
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
