//! Creating, listing and deleting a topic's subscriptions. The other queue routes take a
//! subscription as a parameter.

use super::manage::{Policy, Queue, check_exists};
use crate::api::route::{Document, Json, RequestContext, Route};
use crate::api::values::{Name, textual};
use crate::gateway::Problem;
use crate::security::Access;
use client::topic::{Condition, SubscriptionOptions, SubscriptionStats, Summary, Topic};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::fmt;
use std::str::FromStr;
use wire::limits::FILTER_CONDITIONS_MAX;
use wire::queues::subscription::Address;

pub fn routes() -> [Route; 4] {
    [
        Route::new(
            "GET /v1/queues/{topic}/subscriptions",
            "list_subscriptions",
            Access::Engine,
            "Lists a topic's subscriptions by name, including the default one.",
            list,
        ),
        Route::new(
            "PUT /v1/queues/{topic}/subscriptions/{subscription}",
            "subscribe",
            Access::Engine,
            "Creates a subscription, which gets its own copy of every later message, or changes \
             its settings. Omitted fields keep their current values.",
            subscribe,
        ),
        Route::new(
            "GET /v1/queues/{topic}/subscriptions/{subscription}",
            "show_subscription",
            Access::Engine,
            "Returns a subscription's settings and statistics.",
            show,
        ),
        Route::new(
            "DELETE /v1/queues/{topic}/subscriptions/{subscription}",
            "unsubscribe",
            Access::Engine,
            "Deletes a subscription with its messages. A topic can do without the one named default.",
            unsubscribe,
        ),
    ]
}

/// The name of a subscription.
#[derive(Clone)]
pub(super) struct SubscriptionName(pub(super) String);
textual!(SubscriptionName, { "pattern": "^[A-Za-z0-9._:-]{1,64}$" });

impl FromStr for SubscriptionName {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<SubscriptionName, &'static str> {
        Address { topic: b"any", subscription: text.as_bytes(), partition: 0 }.validate()?;
        Ok(SubscriptionName(text.into()))
    }
}

impl fmt::Display for SubscriptionName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A test of one header: `NAME=VALUE`, or `NAME^=PREFIX`.
struct Test(Condition);
textual!(Test, { "pattern": "^[^=]*[^=!<>~ ^]\\^?=", "examples": ["type^=order."] });

impl FromStr for Test {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Test, &'static str> {
        text.parse().map(Test)
    }
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// Returns the gateway's handle to a topic, or to the subscription that a request names.
pub(super) async fn handle(
    ctx: &RequestContext,
    topic: &Name,
    subscription: &Option<SubscriptionName>,
) -> Result<Topic, Problem> {
    ctx.gateway.subscription(&topic.0, subscription.as_ref().map(|it| &it.0[..])).await
}

#[derive(Deserialize, JsonSchema)]
struct OfTopic {
    /// The name of a topic.
    #[schemars(example = &"mail")]
    topic: Name,
}

#[derive(Deserialize, JsonSchema)]
struct WhichSubscription {
    /// The name of a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// The subscription's name.
    #[schemars(example = &"audit")]
    subscription: SubscriptionName,
}

/// The settings of a subscription.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = json!({ "filter": ["type^=order."], "policy": { "deliveries_max": 5 } }))]
struct SubscriptionSettings {
    /// Selects messages by their headers. Conditions on one header are alternatives, and every
    /// header must match.
    #[schemars(length(max = FILTER_CONDITIONS_MAX))]
    filter: Option<Vec<Test>>,
    /// Changes to the subscription's policy. `partitions` and `dedup` belong to the topic.
    policy: Option<Policy>,
    /// If true, a new subscription starts with the messages that the topic retains or has yet to
    /// deliver.
    from_retained: Option<bool>,
    /// If true, the subscription takes over the topic's policy before `policy` changes it.
    /// Otherwise a new one starts from the defaults.
    inherit: Option<bool>,
    /// If true, a full subscription drops its oldest messages instead of refusing pushes to the
    /// topic.
    drop_oldest: Option<bool>,
}

/// A subscription.
#[derive(Serialize, JsonSchema)]
struct Subscription {
    name: String,
    filter: Vec<Test>,
    drop_oldest: bool,
    /// True if the subscription ends with a client's session.
    temporary: bool,
    /// True while the subscription copies the retained messages, and delivers nothing.
    loading: bool,
    /// The number of messages dropped because the subscription was full.
    dropped: u64,
    /// The number of pushes refused because the subscription was full.
    refused: u64,
    /// The subscription's policy and message counts, under its topic's name.
    queue: Queue,
    /// In the response to a `PUT`: the fields that the topic's policy has changed from their
    /// defaults, and the subscription's does not share.
    not_inherited: Option<Vec<String>>,
}

impl Document for Subscription {}

impl From<SubscriptionStats> for Subscription {
    fn from(it: SubscriptionStats) -> Subscription {
        Subscription {
            name: String::from_utf8_lossy(&it.name).into(),
            filter: it.filter.into_iter().map(Test).collect(),
            drop_oldest: it.drops_oldest,
            temporary: it.is_temporary,
            loading: it.is_loading,
            dropped: it.dropped,
            refused: it.refused,
            queue: Queue::from(&Summary::of(&it.stats, &[])),
            not_inherited: None,
        }
    }
}

/// A topic's subscriptions.
#[derive(Serialize, JsonSchema)]
struct Subscriptions {
    subscriptions: Vec<Subscription>,
}

impl Document for Subscriptions {}

async fn list(ctx: RequestContext, it: OfTopic, (): ()) -> Result<Subscriptions, Problem> {
    let all = ctx.gateway.topic(&it.topic.0).await?.subscriptions().await?;
    if all.is_empty() {
        check_exists(&ctx, &it.topic).await?;
    }
    Ok(Subscriptions { subscriptions: all.into_iter().map(Subscription::from).collect() })
}

async fn subscribe(
    ctx: RequestContext,
    it: WhichSubscription,
    Json(settings): Json<SubscriptionSettings>,
) -> Result<Subscription, Problem> {
    let mut options = SubscriptionOptions::new();
    if let Some(drop_oldest) = settings.drop_oldest {
        options = options.drop_oldest(drop_oldest);
    }
    if let Some(filter) = settings.filter {
        options = options.filter(filter.into_iter().map(|it| it.0));
    }
    if let Some(change) = settings.policy {
        change.validate()?;
        options = options.policy(move |policy| change.apply(policy));
    }
    if settings.from_retained == Some(true) {
        options = options.from_retained();
    }
    if settings.inherit == Some(true) {
        options = options.inherit();
    }

    let topic = ctx.gateway.client().await?.topic(&it.topic.0).without_creating();
    let stats = topic.subscribe(&it.subscription.0, options).await?.subscription_stats().await?;

    // Ignore a failure to read the topic's policy, because the caller may have rights only on the
    // subscription.
    let topic_policy = topic.policy().await.ok().flatten();
    let not_inherited = topic_policy.map(|it| differences(&it, &stats.stats.total.policy));
    Ok(Subscription { not_inherited, ..stats.into() })
}

/// The fields that the topic's policy has changed from their defaults, and the subscription's does
/// not share.
fn differences(topic: &client::topic::Policy, subscription: &client::topic::Policy) -> Vec<String> {
    let policies = [&client::topic::Policy::DEFAULT, topic, subscription];
    let [defaults, topic, own] = policies.map(|it| json!(Policy::of(it)));
    let fields = topic.as_object().into_iter().flatten().filter(|(key, _)| *key != "paused");
    fields
        .filter(|(key, value)| defaults[key] != **value && own[key] != **value)
        .map(|(key, _)| key.clone())
        .collect()
}

async fn show(ctx: RequestContext, it: WhichSubscription, (): ()) -> Result<Subscription, Problem> {
    Ok(handle(&ctx, &it.topic, &Some(it.subscription)).await?.subscription_stats().await?.into())
}

async fn unsubscribe(ctx: RequestContext, it: WhichSubscription, (): ()) -> Result<(), Problem> {
    let client = ctx.gateway.client().await?;
    client.topic(&it.topic.0).subscription(&it.subscription.0).delete().await?;
    ctx.gateway.forget_topic(&it.topic.0);
    Ok(())
}
