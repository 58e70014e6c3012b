//! The queue routes: push, pop, ack and nack. The name in a request refers to a plain queue or an
//! existing topic. These routes never create a topic.
//!
//! A popped message is owned by the caller's session, or by a lease if the request names no
//! session. The receipt that the pop returns names the owner, so the caller can ack or nack the
//! message at any node.

mod batch_ack;
mod coverage;
mod messages;
mod metrics;
mod schedule;
mod manage;
mod subscriptions;

use super::route::{self, Document, RAW, RawOr, Reply, RequestContext, Route};
use super::sessions::{Key, SessionId};
use super::values::{
    self, Decimal, Encoding, Label, Name, Prefer, Priority, Span, Within, choice, millis, small,
    textual,
};
use crate::gateway::Problem;
use crate::http::{Answer, respond};
use crate::security::Access;
use client::topic::{self, AckKind, ConsumerOptions, NewMessage, Outgoing, SendStatus};
use hyper::StatusCode;
use schemars::{JsonSchema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use subscriptions::{SubscriptionName, handle};
use wire::limits::{RECEIVE_MESSAGES_MAX, SEND_MESSAGES_MAX, VALUE_BYTES_MAX};
use wire::queues::subscription::{Address, DEFAULT};

const WARNING: &str = "Tercet-Warning";

pub fn routes() -> Vec<Route> {
    let mut routes = delivery_routes();
    routes.push(batch_ack::route());
    routes.extend(manage::routes());
    routes.extend(subscriptions::routes());
    routes.extend(messages::routes());
    routes.push(metrics::route());
    routes
}

fn delivery_routes() -> Vec<Route> {
    vec![
        Route::new(
            "POST /v1/queues/{topic}/push",
            "push",
            Access::Engine,
            "Pushes one raw message, or up to 1,000 messages in JSON. The response is sent once \
             they are durable on a majority of replicas. Query parameters supply defaults for \
             the fields that a JSON message omits.",
            push,
        )
        .leads_to(&["pop", "peek", "stats", "pause", "purge"], None),
        Route::new(
            "POST /v1/queues/{topic}/pop",
            "pop",
            Access::Engine,
            "Receives the most urgent messages of all partitions, up to 1 MiB. They are hidden \
             from other consumers until an ack, a nack, a reject or their visibility timeout. \
             With Accept: application/octet-stream, the response is one raw payload.",
            pop,
        )
        .leads_to(
            &["ack", "nack", "give_back", "extend", "reject"],
            Some(("receipt", "/messages/0/receipt")),
        ),
        Route::new(
            "POST /v1/queues/{topic}/ack",
            "ack",
            Access::Engine,
            "Acknowledges a delivery. The message is removed from the queue.",
            ack,
        ),
        Route::new(
            "POST /v1/queues/{topic}/nack",
            "nack",
            Access::Engine,
            "Reports a failed delivery. The message is redelivered after the given delay, or \
             after the topic's backoff.",
            nack,
        ),
        Route::new(
            "POST /v1/queues/{topic}/give-back",
            "give_back",
            Access::Engine,
            "Returns an unprocessed message to its queue. The message is ready at once, and no \
             failure is counted.",
            give_back,
        ),
        Route::new(
            "POST /v1/queues/{topic}/extend",
            "extend",
            Access::Engine,
            "Extends a message's visibility timeout. This also renews the session that received \
             the message.",
            extend,
        ),
        Route::new(
            "POST /v1/queues/{topic}/reject",
            "reject",
            Access::Engine,
            "Dead-letters a message immediately. Only topics have dead letters; plain queues do \
             not.",
            reject,
        ),
    ]
}

choice!(Stage = topic::Stage { Ready, InFlight, Delayed });
choice!(Unique = topic::Unique { No, Refuse, Replace, Coalesce });

/// The ID of a message in a topic: `PARTITION:ID`, or the bare ID in partition 0.
#[derive(Clone, Copy)]
struct MessageId(topic::MessageId);
textual!(MessageId, { "pattern": "^([0-9]{1,9}:)?[0-9]{1,20}$", "examples": ["3:78"] });

impl FromStr for MessageId {
    type Err = String;

    fn from_str(text: &str) -> Result<MessageId, String> {
        let (partition, id) = text.split_once(':').unwrap_or(("0", text));
        Ok(MessageId(topic::MessageId {
            partition: small(partition)?,
            id: id.parse::<Decimal>()?.0,
        }))
    }
}

impl fmt::Display for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The receipt that acks or nacks a delivery at any node: `session.message.delivery`.
#[derive(Clone)]
struct Receipt {
    session: SessionId,
    id: MessageId,
    delivery: u32,
    subscription: Option<SubscriptionName>,
}
textual!(Receipt, {
    "pattern": "^[0-9a-f]{32}\\.([0-9]{1,9}:)?[0-9]{1,20}\\.[0-9]{1,9}(\\.[A-Za-z0-9._:-]{1,64})?$",
    "examples": ["5f0c1e7a9b3d4c2e8a6f7b1d0e9c3a45.3:78.1"],
});

impl FromStr for Receipt {
    type Err = String;

    fn from_str(text: &str) -> Result<Receipt, String> {
        let parts: Vec<_> = text.splitn(4, '.').collect();
        let [session, id, delivery, ..] = parts[..] else {
            return Err("invalid receipt. Pass the one that the pop returned".into());
        };
        let subscription = parts.get(3).map(|it| it.parse()).transpose()?;

        Ok(Receipt {
            session: session.parse()?,
            id: id.parse()?,
            delivery: small(delivery)?,
            subscription,
        })
    }
}

impl fmt::Display for Receipt {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{}.{}", self.session, self.id, self.delivery)?;
        if let Some(subscription) = &self.subscription {
            write!(f, ".{subscription}")?;
        }
        Ok(())
    }
}

#[derive(Deserialize, JsonSchema)]
struct Push {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// The priority: 0 is delivered first and 255 last. The default is 128.
    priority: Option<Priority>,
    /// The delay before the message becomes deliverable, at most 30d.
    delay: Option<Span>,
    /// The message's TTL, counted from the end of its delay.
    ttl: Option<Span>,
    /// The message group. Messages of one group are delivered in order, and groups are served in
    /// turn.
    group: Option<Label>,
    /// A tag by which the message can be selected for a peek, a purge or a redrive.
    tag: Option<Label>,
    /// The action if the group already has an undelivered message: `no` queues both, `refuse`
    /// refuses the new one, `replace` removes the old one, and `coalesce` keeps only the old one.
    unique: Option<Unique>,
    /// Within the topic's `dedup` window, 5m by default, a retry with the same idempotency key
    /// queues nothing.
    #[serde(rename = "Idempotency-Key")]
    _key: Key,
}

/// A batch of messages to push.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = json!({ "messages": [{ "payload": "welcome", "group": "tenant-7" }] }))]
struct Drafts {
    #[schemars(length(min = 1, max = SEND_MESSAGES_MAX))]
    messages: Vec<Draft>,
}

#[derive(Deserialize, JsonSchema, Default)]
#[serde(deny_unknown_fields)]
struct Draft {
    /// The payload. All payloads of a push may total at most 1 MiB.
    payload: String,
    /// The encoding of the payload.
    encoding: Option<Encoding>,
    headers: Option<BTreeMap<String, String>>,
    /// The deduplication id. Another message with this id is not queued within the topic's `dedup`
    /// window.
    dedup: Option<Label>,
    priority: Option<Priority>,
    delay: Option<Span>,
    ttl: Option<Span>,
    group: Option<Label>,
    tag: Option<Label>,
}

/// A durably stored message.
#[derive(Serialize, JsonSchema)]
struct Queued {
    /// The message's id. For a duplicate, this is the id of the existing message.
    id: MessageId,
    /// True if the message was not queued, because of its deduplication id or the `unique`
    /// parameter.
    duplicate: bool,
}

/// The result of a push.
#[derive(Serialize, JsonSchema)]
struct Pushed {
    messages: Vec<Queued>,
}

impl Document for Pushed {}

impl Push {
    fn outgoing(&self, payload: Vec<u8>, draft: Draft) -> Outgoing {
        // A message's own fields override the query parameters.
        let label =
            |own: Option<Label>, all: &Option<Label>| own.or(all.clone()).unwrap_or_default().0;
        let span = |own: Option<Span>, all| own.or(all).map(|it| it.0).unwrap_or_default();
        let priority = draft.priority.or(self.priority).map_or(client::PRIORITY, |it| it.0 as u8);

        let message = Outgoing::new(payload)
            .priority(priority)
            .delay(span(draft.delay, self.delay))
            .ttl(span(draft.ttl, self.ttl))
            .group(label(draft.group, &self.group))
            .tag(label(draft.tag, &self.tag))
            .dedup(draft.dedup.unwrap_or_default().0)
            .unique(self.unique.unwrap_or(Unique::No).into());

        let headers = draft.headers.into_iter().flatten();
        headers.fold(message, |message, (name, value)| message.header(name, value))
    }
}

async fn push(ctx: RequestContext, push: Push, body: RawOr<Drafts>) -> Result<Pushed, Problem> {
    let drafts = decode_drafts(body)?;
    check_push_limits(&drafts)?;

    let messages = drafts.into_iter().map(|(payload, draft)| push.outgoing(payload, draft));
    let topic = ctx.gateway.topic(&push.topic.0).await?;
    let results = match ctx.fingerprint {
        Some(key) => topic.send_all_once(key, messages).await?,
        None => topic.send_all(messages).await?,
    };
    push_response(results)
}

/// Returns the messages in the body of a push, each as its decoded payload and its other fields. A
/// raw body is the payload of a single message.
fn decode_drafts(body: RawOr<Drafts>) -> Result<Vec<(Vec<u8>, Draft)>, Problem> {
    let decode = |mut draft: Draft| {
        let payload = Encoding::read(draft.encoding, std::mem::take(&mut draft.payload))?;
        Ok((payload, draft))
    };
    match body {
        RawOr::Raw(payload) => Ok(vec![(payload, Draft::default())]),
        RawOr::Json(all) => all.messages.into_iter().map(decode).collect(),
    }
}

/// Fails if a push has no messages, too many messages, or too many bytes of payload.
fn check_push_limits(drafts: &[(Vec<u8>, Draft)]) -> Result<(), Problem> {
    if !(1..=SEND_MESSAGES_MAX).contains(&drafts.len()) {
        return Err(Problem::malformed(format!("a push needs 1 to {SEND_MESSAGES_MAX} messages")));
    }
    if drafts.iter().map(|(payload, _)| payload.len()).sum::<usize>() > VALUE_BYTES_MAX {
        let why = format!(
            "the payloads exceed {VALUE_BYTES_MAX} bytes in total. Push fewer or \
            smaller messages"
        );
        return Err(Problem::of(wire::Code::TooLarge, why));
    }
    Ok(())
}

/// Combines the results of a push's messages. The push fails if any message failed. If others
/// succeeded, the error lists all messages in `messages`, with `null` for each that failed.
fn push_response(results: Vec<Result<topic::Sent, client::Error>>) -> Result<Pushed, Problem> {
    let to_queued = |sent: &topic::Sent| Queued {
        id: MessageId(sent.id),
        duplicate: sent.fate != SendStatus::Queued,
    };
    let queued: Vec<Option<Queued>> =
        results.iter().map(|result| result.as_ref().ok().map(to_queued)).collect();
    let is_any_queued = queued.iter().any(Option::is_some);

    // Prefer an error with an unknown outcome, because that message may have been queued.
    let failures = results.into_iter().filter_map(Result::err);
    let worst = failures.max_by_key(client::Error::is_outcome_unknown);

    match worst.map(Problem::from) {
        None => Ok(Pushed { messages: queued.into_iter().flatten().collect() }),
        Some(problem) if is_any_queued => {
            Err(problem.partly_applied().and("messages", json!(queued)))
        }
        Some(problem) => Err(problem),
    }
}

#[derive(Deserialize, JsonSchema)]
struct Pop {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// One of the topic's subscriptions. Without it, the request is about the default subscription.
    subscription: Option<SubscriptionName>,
    /// The maximum time to wait for a message. A wait above 55s is reduced to 55s, and the
    /// `Preference-Applied` response header reports this. By default the request does not wait.
    wait: Option<Span>,
    /// The visibility timeout: 1ms to 12h, 30s by default.
    visibility: Option<Span>,
    /// The maximum number of messages to receive, 1 by default.
    max: Option<Within<1, RECEIVE_MESSAGES_MAX>>,
    /// The receiving session. If it ends, its unacknowledged messages return to the queue.
    session: Option<SessionId>,
    /// An alternative to the `wait` parameter, in seconds: `wait=30`.
    #[serde(rename = "Prefer")]
    prefer: Option<Prefer>,
}

/// A message.
#[derive(Serialize, JsonSchema)]
struct Message {
    /// The message's current id. It changes when the message is dead-lettered, redriven or
    /// retained.
    id: MessageId,
    /// The id that the push returned.
    first_id: MessageId,
    /// The receipt for an ack, nack, give-back, extend or reject request. Only a pop returns one.
    receipt: Option<Receipt>,
    payload: String,
    /// The encoding of the payload.
    encoding: Encoding,
    /// The headers as they were sent. A name or value that is not UTF-8 is percent-encoded.
    headers: BTreeMap<String, String>,
    group: Label,
    tag: Label,
    priority: u8,
    state: Stage,
    /// The number of deliveries so far.
    delivery: u32,
    /// The number of failed deliveries.
    failures: u32,
    /// The causes of the last 8 failures. For a dead letter, the last one is the reason that it was
    /// dead-lettered.
    history: Vec<String>,
    age_ms: u64,
    /// The remaining delay or visibility timeout, in milliseconds.
    due_ms: u64,
}

impl Message {
    fn of(message: &NewMessage, receipt: Option<Receipt>) -> Message {
        let (payload, encoding) = Encoding::write(&message.payload);
        let text = |bytes: &[u8]| {
            str::from_utf8(bytes).map_or_else(|_| Label::of(bytes).to_string(), String::from)
        };
        let headers = message.headers.iter().map(|(name, value)| (text(name), text(value)));
        let history = message.history.iter().map(|failure| client::text::kebab_case(failure.event));

        Message {
            id: MessageId(message.id),
            first_id: MessageId(message.first),
            receipt,
            payload,
            encoding,
            headers: headers.collect(),
            group: Label::of(&message.group),
            tag: Label::of(&message.tag),
            priority: message.priority,
            state: message.stage.into(),
            delivery: message.delivery,
            failures: message.failures,
            history: history.collect(),
            age_ms: millis(message.age),
            due_ms: millis(message.due),
        }
    }
}

/// A list of messages.
#[derive(Serialize, JsonSchema)]
struct Messages {
    messages: Vec<Message>,
}

impl Document for Messages {}

enum Popped {
    Nothing,
    /// The request was for the default subscription, which was deleted.
    NoDefault,
    Raw(hyper::body::Bytes, Receipt),
    Json(Messages),
}

impl Reply for Popped {
    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let mut replies = Messages::describe(schemas);
        replies["200"]["content"][RAW] =
            json!({ "schema": { "type": "string", "format": "binary" } });
        replies["200"]["headers"]["Tercet-Receipt"] = json!({ "description": "The receipt, if the response is a raw payload.", "schema": { "type": "string" } });

        replies["204"] =
            json!({ "description": "No message became available within the wait time." });
        replies["204"]["headers"][WARNING] = json!({ "description": "Says that the topic's default subscription was deleted.", "schema": { "type": "string" } });
        replies
    }

    fn answer(self) -> Answer {
        match self {
            Popped::Nothing => ().answer(),
            Popped::NoDefault => {
                let mut answer = ().answer();
                let text = "the topic's default subscription was deleted. Name another with the parameter subscription";
                route::set(&mut answer, WARNING, text.into());
                answer
            }
            Popped::Json(messages) => messages.answer(),
            Popped::Raw(payload, receipt) => {
                let mut answer = respond(StatusCode::OK, RAW, payload);
                route::set(&mut answer, "Tercet-Receipt", receipt.to_string());
                answer
            }
        }
    }
}

impl Pop {
    /// Returns a handle to the topic or subscription to pop from. If the request names a session,
    /// the messages received through the handle belong to that session.
    async fn source(&self, ctx: &RequestContext) -> Result<topic::Topic, Problem> {
        let Some(session) = self.session else {
            return handle(ctx, &self.topic, &self.subscription).await;
        };

        // Call `owner` only for its check: it refuses a session that was not opened over HTTP.
        session.owner()?;

        let topic = session.topic(ctx, &self.topic.0).await?;
        Ok(match &self.subscription {
            Some(subscription) => topic.subscription(&subscription.0),
            None => topic,
        })
    }
}

async fn pop(ctx: RequestContext, pop: Pop, (): ()) -> Result<Popped, Problem> {
    let is_raw = ctx.accepts(RAW);
    let messages_max = pop.max.map_or(1, |it| it.0 as usize);
    if ctx.has_idempotency_key() {
        return Err(Problem::invalid(
            "a pop does not support Idempotency-Key. Remove it: if a response is lost, its \
             messages are redelivered after their visibility timeout",
        ));
    }
    if is_raw && messages_max > 1 {
        return Err(Problem::invalid("max above 1 requires Accept: application/json"));
    }

    // Fail with `Busy` if the caller already has too many response bytes waiting to be written.
    // Check this before the pop, because `Busy` means that the request had no effect.
    ctx.gateway.check_room_for_answers()?;

    let topic = pop.source(&ctx).await?;
    let visibility = pop.visibility.map_or(ConsumerOptions::DEFAULT.visibility, |it| it.0);
    let options = ConsumerOptions { visibility, ..ConsumerOptions::DEFAULT };
    let popping = topic.pop_batch(options, messages_max, values::wait(pop.wait, pop.prefer));
    let received = ctx.gateway.unless_stopping(async { Ok(popping.await?) }).await?;

    // If no message arrived, renew the caller's session, which fails if the session has ended. A
    // shard checks the session only when it delivers a message, so an idle worker would otherwise
    // not find out.
    if received.is_empty()
        && let Some(session) = pop.session
    {
        session.renew(&ctx).await?;
    }

    let receipt = |message: &topic::Received| Receipt {
        session: SessionId(message.session()),
        id: MessageId(message.id),
        delivery: message.delivery,
        subscription: pop.subscription.clone(),
    };
    Ok(match received.first() {
        None => {
            // Warn the caller if the topic's default subscription was deleted. This check only adds
            // a warning, so its failure does not fail the pop.
            let lacks_default = topic.lacks_default().await.unwrap_or(false);
            if lacks_default { Popped::NoDefault } else { Popped::Nothing }
        }
        Some(only) if is_raw => Popped::Raw(only.payload.clone(), receipt(only)),
        Some(_) => Popped::Json(Messages {
            messages: received.iter().map(|it| Message::of(it, Some(receipt(it)))).collect(),
        }),
    })
}

#[derive(Deserialize, JsonSchema)]
struct ByReceipt {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// The receipt that the pop request returned.
    receipt: Receipt,
}

#[derive(Deserialize, JsonSchema)]
struct Nack {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// The receipt that the pop request returned.
    receipt: Receipt,
    /// The delay before redelivery, at most 12h. By default the topic's backoff applies.
    delay: Option<Span>,
}

#[derive(Deserialize, JsonSchema)]
struct Extend {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// The receipt that the pop request returned.
    receipt: Receipt,
    /// The new visibility timeout, counted from now. At most 12h.
    visibility: Span,
}

impl Receipt {
    /// Sends `verdict`, such as an ack or a nack, for the delivery that this receipt names. A shard
    /// accepts `AckKind::Ack` and `AckKind::Nack` from any session, so the gateway sends those two
    /// in its own session. It sends every other kind on behalf of the session or lease that
    /// received the message.
    async fn complete(
        self,
        ctx: &RequestContext,
        topic: &Name,
        verdict: AckKind,
    ) -> Result<(), Problem> {
        let MessageId(message_id) = self.id;
        let id_in_partition = message_id.id;
        let delivery = self.delivery;
        let partition = ctx.gateway.client().await?.queue(self.partition_name(topic));

        match verdict {
            AckKind::Ack => partition.ack(id_in_partition, delivery).await?,
            AckKind::Nack(delay) => partition.nack(id_in_partition, delivery, delay).await?,
            _ => {
                let mut topic = self.session.topic(ctx, &topic.0).await?;
                if let Some(subscription) = &self.subscription {
                    topic = topic.subscription(&subscription.0);
                }
                topic.ack_with(message_id, delivery, verdict).await?;
            }
        }
        Ok(())
    }

    /// The name of the queue, a partition of `topic`, that has the message.
    fn partition_name(&self, topic: &Name) -> Vec<u8> {
        let topic = &topic.0[..];
        let partition = self.id.0.partition;
        let subscription = self.subscription.as_ref().map(|it| it.0.as_bytes());
        match subscription.filter(|it| *it != DEFAULT) {
            Some(subscription) => Address { topic, subscription, partition }.name(),
            None => wire::queues::partition::name(topic, partition),
        }
    }
}

async fn ack(ctx: RequestContext, it: ByReceipt, (): ()) -> Result<(), Problem> {
    it.receipt.complete(&ctx, &it.topic, AckKind::Ack).await
}

async fn nack(ctx: RequestContext, it: Nack, (): ()) -> Result<(), Problem> {
    let verdict = it.delay.map_or(AckKind::Backoff, |delay| AckKind::Nack(delay.0));
    it.receipt.complete(&ctx, &it.topic, verdict).await
}

async fn give_back(ctx: RequestContext, it: ByReceipt, (): ()) -> Result<(), Problem> {
    it.receipt.complete(&ctx, &it.topic, AckKind::GiveBack).await
}

async fn extend(ctx: RequestContext, it: Extend, (): ()) -> Result<(), Problem> {
    it.receipt.complete(&ctx, &it.topic, AckKind::Extend(it.visibility.0)).await
}

async fn reject(ctx: RequestContext, it: ByReceipt, (): ()) -> Result<(), Problem> {
    it.receipt.complete(&ctx, &it.topic, AckKind::Reject).await
}
