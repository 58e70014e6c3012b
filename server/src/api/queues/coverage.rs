//! Lets a request cover one subscription of a topic or all, and says in the response's headers
//! which it covered.

use super::subscriptions::{SubscriptionName, handle};
use crate::api::route::{self, Reply, RequestContext};
use crate::api::values::Name;
use crate::gateway::Problem;
use crate::http::Answer;
use client::topic::Coverage;
use schemars::SchemaGenerator;
use serde_json::{Value, json};

const COVERED: &str = "Tercet-Subscriptions";
const LEFT_OUT: &str = "Tercet-Subscriptions-Left-Out";
/// The most names in one header, so that it stays below the limits of proxies.
const NAMES_MAX: usize = 20;

/// A reply, with the subscriptions that its request covered.
pub(super) struct Covering<T>(pub T, pub Coverage);

pub(super) async fn coverage(
    ctx: &RequestContext,
    topic: &Name,
    subscription: &Option<SubscriptionName>,
    all_subscriptions: Option<bool>,
) -> Result<Coverage, Problem> {
    // A named subscription is the narrower choice, so it wins.
    let covers_all = all_subscriptions == Some(true) && subscription.is_none();
    let topic = handle(ctx, topic, subscription).await?;
    Ok(topic.coverage(covers_all).await?)
}

impl<T: Reply> Reply for Covering<T> {
    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let mut replies = T::describe(schemas);
        for (name, which) in [(COVERED, "that the request covered"), (LEFT_OUT, "that it left out")]
        {
            let description = format!(
                "The first {NAMES_MAX} of the topic's subscriptions {which}, if there are any."
            );
            replies["200"]["headers"][name] =
                json!({ "description": description, "schema": { "type": "string" } });
        }
        replies
    }

    fn answer(self) -> Answer {
        let Covering(reply, coverage) = self;
        let mut answer = reply.answer();

        for (header, names) in [(COVERED, coverage.covered), (LEFT_OUT, coverage.left_out)] {
            let names: Vec<_> =
                names.iter().take(NAMES_MAX).map(|it| it.escape_ascii().to_string()).collect();
            if !names.is_empty() {
                route::set(&mut answer, header, names.join(", "));
            }
        }
        answer
    }
}
