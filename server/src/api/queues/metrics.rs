//! Metrics per queue and topic. A node reports the shards that it leads, so scraping all nodes
//! covers each partition once.

use crate::api::route::{Reply, RequestContext, Route};
use crate::api::values::{Name, Prefix};
use crate::gateway::Problem;
use crate::http::{Answer, respond};
use crate::security::Access;
use crate::telemetry::metrics::Exposition;
use crate::telemetry::metrics::topics::{ScrapedSubscription, ScrapedTopic, TopicScrape};
use client::topic::Stats;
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

    // List each shard's topics, and then its subscriptions. The two kinds have separate limits on
    // their partitions, and each limit applies to all shards together.
    let mut scraped_topics = Vec::new();
    let mut scraped_subscriptions = Vec::new();
    let mut topic_partitions_left = SCRAPED_PARTITIONS_MAX;
    let mut subscription_partitions_left = SCRAPED_SUBSCRIPTION_PARTITIONS_MAX;
    for leader in confirmed_leaders {
        // Skip the meta shard's Raft group, which has no queues.
        let Some(shard) = leader.group.shard() else { continue };
        let scraped_topic = |stats: Stats| ScrapedTopic {
            name: Name::of(&stats.name).to_string(),
            group: leader.group,
            term: leader.term,
            total: stats.total,
        };

        let shard_topics = topics_api.list_some(prefix.clone(), vec![shard], topic_partitions_left);
        for stats in shard_topics.await? {
            topic_partitions_left = topic_partitions_left.saturating_sub(stats.partitions.len());
            scraped_topics.push(scraped_topic(stats));
        }

        let listing =
            topics_api.subscriptions_in(prefix.clone(), shard, subscription_partitions_left);
        let shard_subscriptions = match listing.await {
            Ok(subscriptions) => subscriptions,
            // A cluster whose feature level is too low for subscriptions has none.
            Err(error) if error.code() == Some(wire::Code::LevelTooLow) => Vec::new(),
            Err(error) => return Err(error.into()),
        };
        for subscription in shard_subscriptions {
            let stats = subscription.stats;
            subscription_partitions_left =
                subscription_partitions_left.saturating_sub(stats.partitions.len());
            scraped_subscriptions.push(ScrapedSubscription {
                name: Name::of(&subscription.name).to_string(),
                of: scraped_topic(stats),
                dropped: subscription.dropped,
                refused: subscription.refused,
            });
        }
    }

    let is_cut = topic_partitions_left == 0 || subscription_partitions_left == 0;
    Ok(TopicScrape { found: scraped_topics, subscriptions: scraped_subscriptions, is_cut })
}
