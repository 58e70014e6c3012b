//! Metrics of the cluster's usage. They cost a request to every shard, so only the node that leads
//! shard 0 reports them.

use super::route::{Plain, Reply, RequestContext, Route};
use super::values::Name;
use crate::gateway::Problem;
use crate::http::{Answer, respond};
use crate::security::Access;
use crate::telemetry::metrics::Exposition;
use crate::telemetry::metrics::topics::TopicScrape;
use crate::telemetry::metrics::usage::UsageScrape;
use hyper::StatusCode;
use schemars::SchemaGenerator;
use serde_json::Value;
use wire::Code;

pub fn routes() -> Vec<Route> {
    vec![Route::new(
        "GET /v1/metrics/usage",
        "usage_metrics",
        Access::Engine,
        "Returns Prometheus metrics of the use and the limits of the cluster, its namespaces, and its largest and fullest topics. \
         Only the node that leads shard 0 returns any samples.",
        scrape,
    )]
}

impl Reply for UsageScrape {
    fn describe(generator: &mut SchemaGenerator) -> Value {
        TopicScrape::describe(generator)
    }

    fn answer(self) -> Answer {
        respond(StatusCode::OK, Exposition::Text.media_type(), Exposition::Text.of(self.text()))
    }
}

async fn scrape(ctx: RequestContext, _: Plain, (): ()) -> Result<UsageScrape, Problem> {
    ctx.gateway.check_room_for_answers()?;
    let client = ctx.gateway.client().await?;

    let node_status = (ctx.gateway.serving()?.gather)().await;
    let mut replicas = node_status.engines.iter().flat_map(|engine| &engine.groups);
    let leads_first_shard = replicas.any(|it| it.group.shard() == Some(0) && it.serves());
    if !leads_first_shard {
        return Ok(UsageScrape::default());
    }

    let entries = match client.usage().await {
        Ok(usage) => usage.entries,
        // A cluster whose feature level is too low has nothing to report.
        Err(error) if matches!(error.code(), Some(Code::LevelTooLow | Code::UnknownKind)) => {
            Vec::new()
        }
        Err(error) => return Err(error.into()),
    };

    let named = entries.into_iter().map(|entry| (Name::of(&entry.name).to_string(), entry));
    Ok(UsageScrape { entries: named.collect() })
}
