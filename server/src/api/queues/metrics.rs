//! Metrics per queue and topic. A node reports the shards that it leads, so scraping all nodes
//! covers each partition once.

use crate::api::route::{Reply, RequestContext, Route};
use crate::api::values::{Name, Prefix};
use crate::gateway::Problem;
use crate::http::{Answer, respond};
use crate::security::Access;
use crate::telemetry::metrics::Exposition;
use crate::telemetry::metrics::topics::{ScrapedSubscription, ScrapedTopic, TopicScrape};
use client::topic::{Stats, Topics};
use engine::status::GroupStatus;
use hyper::StatusCode;
use schemars::{JsonSchema, SchemaGenerator};
use serde::Deserialize;
use serde_json::{Value, json};

/// The maximum number of partitions that one metrics scrape reports.
const SCRAPED_PARTITIONS_MAX: usize = 2_000;
/// The same for the partitions of subscriptions. A topic with 1,000 subscriptions and 16 partitions
/// fits.
const SCRAPED_SUBSCRIPTION_PARTITIONS_MAX: usize = 20_000;

pub fn route() -> Route {
    Route::new(
        "GET /v1/metrics/queues",
        "queue_metrics",
        Access::Engine,
        "Returns Prometheus metrics for each queue, topic and subscription in the shards that this node leads. \
         The output stops after 2,000 partitions of topics and 20,000 of subscriptions; use a prefix to narrow it.",
        scrape,
    )
}

#[derive(Deserialize, JsonSchema)]
struct Scraped {
    /// Selects queues and topics whose names have this prefix.
    prefix: Option<Prefix>,
}

impl Reply for TopicScrape {
    fn describe(_: &mut SchemaGenerator) -> Value {
        let content = json!({ "text/plain": { "schema": { "type": "string" } } });
        json!({ "200": { "description": "The metrics.", "content": content } })
    }

    fn answer(self) -> Answer {
        respond(StatusCode::OK, Exposition::Text.media_type(), Exposition::Text.of(self.text()))
    }
}

/// Collects the statistics of the topics and subscriptions in the shards that this node leads.
async fn scrape(ctx: RequestContext, it: Scraped, (): ()) -> Result<TopicScrape, Problem> {
    // Fail with `Busy` if the caller already has too many response bytes waiting to be written.
    ctx.gateway.check_room_for_answers()?;
    let topics_api = ctx.gateway.client().await?.topics();
    let prefix = it.prefix.unwrap_or_default().0;

    let node_status = (ctx.gateway.serving()?.gather)().await;
    let replicas = node_status.engines.iter().flat_map(|engine| &engine.groups);
    let confirmed_leaders = replicas.filter(|replica| replica.serves());

    let mut scraper = Scraper {
        topics_api,
        prefix,
        topic_partitions_left: SCRAPED_PARTITIONS_MAX,
        subscription_partitions_left: SCRAPED_SUBSCRIPTION_PARTITIONS_MAX,
    };
    let mut scrape = TopicScrape::default();
    for leader in confirmed_leaders {
        // Skip the meta shard's Raft group, which has no queues.
        let Some(shard) = leader.group.shard() else { continue };
        scrape.found.extend(scraper.topics(shard, leader).await?);
        scrape.subscriptions.extend(scraper.subscriptions(shard, leader).await?);
    }

    scrape.is_cut = scraper.has_reached_limit();
    Ok(scrape)
}

/// Lists the topics and subscriptions of one shard after another. The two kinds have separate
/// limits on their partitions, and each limit applies to all shards together.
struct Scraper {
    topics_api: Topics,
    prefix: Vec<u8>,
    topic_partitions_left: usize,
    subscription_partitions_left: usize,
}

impl Scraper {
    /// Lists the topics of `shard`, and counts their partitions against the limit.
    async fn topics(
        &mut self,
        shard: u32,
        leader: &GroupStatus,
    ) -> Result<impl Iterator<Item = ScrapedTopic>, client::Error> {
        let left = self.topic_partitions_left;
        let topics = self.topics_api.list_some(self.prefix.clone(), vec![shard], left).await?;

        let partitions = topics.iter().map(|it| it.partitions.len()).sum();
        self.topic_partitions_left = left.saturating_sub(partitions);

        Ok(topics.into_iter().map(|stats| scraped_topic(leader, stats)))
    }

    /// Lists the subscriptions of `shard`, and counts their partitions against the limit.
    async fn subscriptions(
        &mut self,
        shard: u32,
        leader: &GroupStatus,
    ) -> Result<impl Iterator<Item = ScrapedSubscription>, client::Error> {
        let left = self.subscription_partitions_left;
        let listing = self.topics_api.subscriptions_in(self.prefix.clone(), shard, left);
        let subscriptions = match listing.await {
            Ok(subscriptions) => subscriptions,
            // A cluster whose feature level is too low for subscriptions has none.
            Err(error) if error.code() == Some(wire::Code::LevelTooLow) => Vec::new(),
            Err(error) => return Err(error),
        };

        let partitions = subscriptions.iter().map(|it| it.stats.partitions.len()).sum();
        self.subscription_partitions_left = left.saturating_sub(partitions);

        Ok(subscriptions.into_iter().map(|subscription| ScrapedSubscription {
            name: Name::of(&subscription.name).to_string(),
            of: scraped_topic(leader, subscription.stats),
            dropped: subscription.dropped,
            refused: subscription.refused,
        }))
    }

    fn has_reached_limit(&self) -> bool {
        self.topic_partitions_left == 0 || self.subscription_partitions_left == 0
    }
}

/// Labels a topic's statistics with the Raft group and the term of the `leader` that reported them.
fn scraped_topic(leader: &GroupStatus, stats: Stats) -> ScrapedTopic {
    ScrapedTopic {
        name: Name::of(&stats.name).to_string(),
        group: leader.group,
        term: leader.term,
        total: stats.total,
    }
}
