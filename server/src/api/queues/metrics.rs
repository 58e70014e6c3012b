//! Metrics per queue and topic. A node reports the shards that it leads, so scraping all nodes
//! covers each partition once.

use crate::api::route::{Reply, RequestContext, Route};
use crate::api::values::{Name, Prefix};
use crate::gateway::Problem;
use crate::http::{Answer, respond};
use crate::security::Access;
use crate::telemetry::metrics::Exposition;
use crate::telemetry::metrics::topics::{ScrapedSubscription, ScrapedTopic, TopicScrape};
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

async fn scrape(ctx: RequestContext, it: Scraped, (): ()) -> Result<TopicScrape, Problem> {
    ctx.gateway.has_room_for_answers()?;
    let topics = ctx.gateway.client().await?.topics();
    let prefix = it.prefix.unwrap_or_default().0;

    let gathered = (ctx.gateway.serving()?.gather)().await;
    let groups = gathered.engines.iter().flat_map(|engine| &engine.groups);
    let led = groups.filter(|it| it.serves());
    let led_shards = led.filter_map(|led| Some((led.group, led.term, led.group.shard()?)));

    // Each room is the number of partitions that the scrape may still report.
    let mut found = Vec::new();
    let mut subscriptions = Vec::new();
    let mut topic_room = SCRAPED_PARTITIONS_MAX;
    let mut subscription_room = SCRAPED_SUBSCRIPTION_PARTITIONS_MAX;
    for (group, term, shard) in led_shards {
        for stats in topics.list_some(prefix.clone(), vec![shard], topic_room).await? {
            topic_room = topic_room.saturating_sub(stats.partitions.len());
            let name = Name::of(&stats.name).to_string();
            found.push(ScrapedTopic { name, group, term, total: stats.total });
        }

        let listed = match topics.subscriptions_in(prefix.clone(), shard, subscription_room).await {
            // A cluster whose feature level is too low for subscriptions has none.
            Err(error) if error.code() == Some(wire::Code::LevelTooLow) => Vec::new(),
            listed => listed?,
        };
        for subscription in listed {
            let stats = subscription.stats;
            subscription_room = subscription_room.saturating_sub(stats.partitions.len());
            let topic = Name::of(&stats.name).to_string();
            subscriptions.push(ScrapedSubscription {
                name: Name::of(&subscription.name).to_string(),
                of: ScrapedTopic { name: topic, group, term, total: stats.total },
                dropped: subscription.dropped,
                refused: subscription.refused,
            });
        }
    }

    Ok(TopicScrape { found, subscriptions, is_cut: topic_room == 0 || subscription_room == 0 })
}
