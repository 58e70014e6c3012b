//! Listing queues, and managing their policies and schedules.

use super::coverage::{Covering, coverage};
use super::subscriptions::SubscriptionName;
use crate::api::PAGE_ROWS;
use crate::api::route::{Document, Json, RequestContext, Route};
use crate::api::values::{
    Bytes, Count, Decimal, Encoding, Label, Name, Prefix, Priority, Span, Within, choice, millis,
    textual,
};
use crate::gateway::Problem;
use crate::security::Access;
use client::topic::{self, Halt, QueueState};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, UNIX_EPOCH};
use wire::Code;
use wire::limits::{DELAY_MS_MAX, LABEL_BYTES_MAX, NAME_BYTES_MAX, PARTITIONS_MAX};

pub fn routes() -> impl Iterator<Item = Route> {
    of_topics().into_iter().chain(of_schedules())
}

fn of_topics() -> [Route; 6] {
    [
        Route::new(
            "GET /v1/queues",
            "list_queues",
            Access::Engine,
            "Lists queues and topics by name, in pages of 1,000.",
            list,
        ),
        Route::new(
            "GET /v1/queues/{topic}",
            "stats",
            Access::Engine,
            "Returns the statistics of a queue or a topic. A plain queue exists only while it \
             has messages or consumers.",
            stats,
        ),
        Route::new(
            "PUT /v1/queues/{topic}",
            "configure",
            Access::Engine,
            "Creates a topic or changes its policy. Omitted fields keep their current values. A \
             new topic starts from the default policy of its namespace. A plain queue that has \
             messages or consumers starts from its own behavior: one partition, so that it stays \
             in order, and no delivery limit.",
            configure,
        ),
        Route::new(
            "DELETE /v1/queues/{topic}",
            "delete_topic",
            Access::Engine,
            "Deletes a topic with all its messages, subscriptions and schedules.",
            delete,
        ),
        Route::new(
            "POST /v1/queues/{topic}/pause",
            "pause",
            Access::Engine,
            "Pauses delivery. Pushes are still accepted.",
            pause,
        ),
        Route::new(
            "POST /v1/queues/{topic}/resume",
            "resume",
            Access::Engine,
            "Resumes delivery.",
            resume,
        ),
    ]
}

fn of_schedules() -> [Route; 3] {
    [
        Route::new(
            "GET /v1/queues/{topic}/schedules",
            "list_schedules",
            Access::Engine,
            "Lists a queue's schedules by label.",
            schedules,
        ),
        Route::new(
            "PUT /v1/queues/{topic}/schedules/{label}",
            "set_schedule",
            Access::Engine,
            "Sets a schedule that pushes a recurring message. It replaces any schedule with the \
             same label.",
            schedule,
        ),
        Route::new(
            "DELETE /v1/queues/{topic}/schedules/{label}",
            "delete_schedule",
            Access::Engine,
            "Deletes a schedule.",
            unschedule,
        ),
    ]
}

choice!(OnFailure = topic::OnFailure { Block, Skip, Bury });
choice!(WhenFull = topic::WhenFull { Reject, Wait });
choice!(Missed = topic::Missed { Skip, Once, All });

/// Declares the JSON form of a policy: each member, its field in the wire protocol, and the
/// conversions in both directions.
macro_rules! policy {
    ($($(#[$doc:meta])* $member:ident: $type:ty = $field:ident by $read:expr, $write:expr;)*) => {
        /// The policy of a topic. Its limits apply to each partition.
        #[derive(Serialize, Deserialize, JsonSchema, Clone, Copy)]
        #[serde(deny_unknown_fields)]
        #[schemars(example = json!({ "partitions": 4, "deliveries_max": 5 }))]
        pub(super) struct Policy { $($(#[$doc])* $member: Option<$type>,)* }

        impl Policy {
            pub(super) fn of(policy: &topic::Policy) -> Policy {
                Policy { $($member: Some($write(policy.$field)),)* }
            }

            pub(super) fn apply(self, policy: &mut topic::Policy) {
                $(if let Some(given) = self.$member { policy.$field = $read(given); })*
            }
        }
    };
}

policy! {
    /// The number of partitions. It can only increase.
    partitions: Within<1, PARTITIONS_MAX> = partitions by number, Within;
    /// True if delivery is paused.
    paused: bool = paused by bool::from, bool::from;
    /// The number of failed deliveries after which a message is dead-lettered. 0 means never.
    deliveries_max: Count = deliveries_max by number, Within;
    /// The backoff after the first failure. It doubles with each further failure.
    backoff: Span = backoff_ms by to_ms, of_ms;
    /// The maximum backoff before a failed delivery is retried.
    backoff_max: Span = backoff_ms_max by to_ms, of_ms;
    /// A message gains one priority level each time it has waited this long. 0 disables priority
    /// ageing.
    ageing: Span = ageing_ms by to_ms, of_ms;
    /// The deduplication window: the time for which a deduplication id is remembered.
    dedup: Span = dedup_ms by to_ms, of_ms;
    /// The TTL of a message that is pushed without one. 0 means no expiry.
    ttl: Span = ttl_ms by to_ms, of_ms;
    /// The time for which an acknowledged message is retained for replay.
    retain: Span = retain_ms by to_ms, of_ms;
    /// The maximum number of messages in flight per group.
    group_flights: Count = group_flights by number, Within;
    /// The minimum interval between two deliveries from the same message group.
    group_gap: Span = group_gap_us by to_us, of_us;
    /// The effect of a failed message on the rest of its group. With `block`, the other messages
    /// wait for it. With `skip`, they overtake it. With `bury`, they wait, and are dead-lettered
    /// together with it.
    on_failure: OnFailure = on_failure by Into::into, OnFailure::from;
    /// The behavior of a push to a full partition: it is refused (`reject`), or it waits (`wait`).
    when_full: WhenFull = when_full by Into::into, WhenFull::from;
    /// The maximum number of messages.
    messages_max: Decimal = messages_max by whole, Decimal;
    /// The maximum total size in bytes.
    bytes_max: Decimal = bytes_max by whole, Decimal;
    /// The limit on dead letters. Delivery halts once this many failed messages are dead-lettered.
    /// Expired messages are counted separately, and at most this many of them are kept as dead
    /// letters.
    dead_max: Decimal = dead_max by whole, Decimal;
    /// The percentage of failed deliveries above which the circuit breaker opens. 0 disables the
    /// breaker.
    breaker_percent: Within<0, 100> = breaker_percent by |it| number(it) as u8, |it| Within(u32::from(it));
    /// The minimum number of finished deliveries before the circuit breaker can open.
    breaker_min: Count = breaker_min by number, Within;
    /// The window in which the circuit breaker counts deliveries.
    breaker_window: Span = breaker_window_ms by to_ms, of_ms;
    /// The time for which the circuit breaker stays open.
    breaker_pause: Span = breaker_pause_ms by to_ms, of_ms;
}

impl Document for Policy {}

impl Policy {
    /// Fails if a field is out of range. The shard would also refuse the policy, but its error
    /// would not name the field.
    pub(super) fn validate(self) -> Result<(), Problem> {
        // Convert the given fields to their wire form. The omitted ones get valid defaults.
        let mut policy = topic::Policy::DEFAULT;
        self.apply(&mut policy);

        let ms_max = u64::from(DELAY_MS_MAX);

        // `apply` saturates an overlong gap to a valid value, so check the gap as it was given.
        let gap_us =
            self.group_gap.map_or(0, |gap| gap.0.as_micros().try_into().unwrap_or(u64::MAX));

        // Each field: its name, its value, its valid range, and that range in words.
        let ranges: [(&str, u64, _, &str); 12] = [
            ("group_gap", gap_us, 0..=u64::from(u32::MAX), "0 to about 71m"),
            ("backoff", policy.backoff_ms.into(), 0..=ms_max, "0 to 30d"),
            ("backoff_max", policy.backoff_ms_max.into(), 0..=ms_max, "0 to 30d"),
            ("ageing", policy.ageing_ms.into(), 0..=ms_max, "0 to 30d"),
            ("dedup", policy.dedup_ms.into(), 0..=ms_max, "0 to 30d"),
            ("ttl", policy.ttl_ms.into(), 0..=ms_max, "0 to 30d"),
            ("retain", policy.retain_ms.into(), 0..=ms_max, "0 to 30d"),
            ("breaker_window", policy.breaker_window_ms.into(), 1..=ms_max, "1ms to 30d"),
            ("breaker_pause", policy.breaker_pause_ms.into(), 1..=ms_max, "1ms to 30d"),
            ("breaker_percent", policy.breaker_percent.into(), 0..=99, "0 to 99"),
            ("group_flights", policy.group_flights.into(), 1..=u64::MAX, "at least 1"),
            ("dead_max", policy.dead_max, 1..=u64::MAX, "at least 1"),
        ];

        match ranges.iter().find(|(_, value, range, _)| !range.contains(value)) {
            Some((member, .., expected)) => {
                Err(Problem::of(Code::PolicyUnfit, format!("{member} must be {expected}")))
            }
            None => Ok(()),
        }
    }
}

fn number<const MIN: u32, const MAX: u32>(it: Within<MIN, MAX>) -> u32 {
    it.0
}

fn whole(it: Decimal) -> u64 {
    it.0
}

/// Converts a duration to milliseconds, rounding up. An overlong duration becomes `u32::MAX`, which
/// `Policy::validate` refuses as out of range.
fn to_ms(it: Span) -> u32 {
    u32::try_from(it.0.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX)
}

fn to_us(it: Span) -> u32 {
    u32::try_from(it.0.as_micros()).unwrap_or(u32::MAX)
}

fn of_ms(ms: u32) -> Span {
    Span(Duration::from_millis(ms.into()))
}

fn of_us(us: u32) -> Span {
    Span(Duration::from_micros(us.into()))
}

/// The statistics of a queue or a topic, over all partitions.
#[derive(Serialize, JsonSchema)]
pub(super) struct Queue {
    name: Name,
    /// The topic's policy; null for a plain queue.
    policy: Option<Policy>,
    /// The reason that delivery is halted: `paused`, `breaker` or `dead-full`. Null if it is not
    /// halted.
    halt: Option<String>,
    ready: u64,
    in_flight: u64,
    delayed: u64,
    dead: u64,
    bytes: u64,
    groups: u64,
    /// The number of waiting consumers.
    waiters: u64,
    /// The age of the oldest message, in milliseconds.
    oldest_ms: u64,
    /// The number of messages pushed. Like `acked` and `redelivered`, it is counted by the current
    /// leaders and resets when they restart.
    pushed: u64,
    acked: u64,
    redelivered: u64,
    /// Like `ready`, together with all subscriptions of the topic. The fields without `_total`
    /// cover only one subscription, for a topic its default one.
    ready_total: u64,
    in_flight_total: u64,
    delayed_total: u64,
    dead_total: u64,
    bytes_total: u64,
    oldest_ms_total: u64,
    acked_total: u64,
    redelivered_total: u64,
    /// The reason that any subscription is halted, as in `halt`.
    halt_total: Option<String>,
    /// The number of subscriptions besides the default one.
    subscriptions: u32,
    /// True if messages pile up in the default subscription without a consumer, although the topic
    /// has other subscriptions.
    default_unread: bool,
}

impl Document for Queue {}

impl From<&topic::Summary> for Queue {
    fn from(summary: &topic::Summary) -> Queue {
        // `own` covers only the default subscription, and `total` all subscriptions.
        let topic::Summary { own, total, .. } = summary;

        // Only a topic has a policy. A plain queue reports the policy version 0.
        let is_topic = own.version > 0;
        let halt_reason =
            |it: &QueueState<'_>| (it.halt != Halt::No).then(|| client::text::kebab_case(it.halt));

        Queue {
            name: Name::of(&summary.name),
            policy: is_topic.then(|| Policy::of(&own.policy)),
            halt: halt_reason(own),
            ready: own.ready,
            in_flight: own.in_flight,
            delayed: own.delayed,
            dead: own.dead,
            bytes: own.bytes,
            groups: own.groups,
            waiters: own.waiters,
            oldest_ms: own.oldest_ms,
            pushed: own.totals.pushed,
            acked: own.totals.acked,
            redelivered: own.totals.redelivered,
            ready_total: total.ready,
            in_flight_total: total.in_flight,
            delayed_total: total.delayed,
            dead_total: total.dead,
            bytes_total: total.bytes,
            oldest_ms_total: total.oldest_ms,
            acked_total: total.totals.acked,
            redelivered_total: total.totals.redelivered,
            halt_total: halt_reason(total),
            subscriptions: summary.subscriptions,
            default_unread: summary.is_default_unread(),
        }
    }
}

/// The cursor of a list of queues or schedules: the last name of the previous page, in hexadecimal.
struct After(Vec<u8>);
textual!(After, { "pattern": format!("^([0-9a-f]{{2}}){{1,{NAME_BYTES_MAX}}}$") });

impl FromStr for After {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<After, &'static str> {
        let is_plain = text.bytes().all(|it| matches!(it, b'0'..=b'9' | b'a'..=b'f'));
        let byte = |at: usize| u8::from_str_radix(text.get(at..at + 2)?, 16).ok();
        let name: Option<Vec<u8>> = (0..text.len()).step_by(2).map(byte).collect();
        let name = name.filter(|name| is_plain && wire::name::is_valid(name));
        name.map(After).ok_or("invalid cursor. Pass the previous page's next value")
    }
}

impl fmt::Display for After {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for byte in &self.0 {
            write!(f, "{byte:02x}")?;
        }
        Ok(())
    }
}

#[derive(Deserialize, JsonSchema)]
struct List {
    /// Selects queues and topics whose names have this prefix.
    prefix: Option<Prefix>,
    /// The `next` value of the previous page.
    cursor: Option<After>,
}

/// A list of queues and topics.
#[derive(Serialize, JsonSchema)]
struct Queues {
    queues: Vec<Queue>,
    /// True if another page follows.
    is_cut: bool,
    /// The cursor of the next page; null on the last page.
    next: Option<After>,
}

impl Document for Queues {}

async fn list(ctx: RequestContext, list: List, (): ()) -> Result<Queues, Problem> {
    let all =
        ctx.gateway.client().await?.topics().summaries(list.prefix.unwrap_or_default().0).await?;

    let after = list.cursor.map(|cursor| cursor.0).unwrap_or_default();
    let rest = &all[all.partition_point(|it| it.name <= after)..];
    let next = (rest.len() > PAGE_ROWS).then(|| After(rest[PAGE_ROWS - 1].name.clone()));
    let queues = rest.iter().take(PAGE_ROWS).map(Queue::from).collect();
    Ok(Queues { queues, is_cut: next.is_some(), next })
}

#[derive(Deserialize, JsonSchema)]
struct Which {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
}

async fn stats(ctx: RequestContext, it: Which, (): ()) -> Result<Queue, Problem> {
    let summary = ctx.gateway.topic(&it.topic.0).await?.summary().await?;
    check_used(&it.topic, &summary.own)?;
    Ok(Queue::from(&summary))
}

/// Fails with 404 unless the name is a topic, or a plain queue that is in use.
pub(super) async fn check_exists(ctx: &RequestContext, name: &Name) -> Result<(), Problem> {
    check_used(name, &ctx.gateway.topic(&name.0).await?.stats().await?.total)
}

/// An unused name fails with 404, because it is more likely a mistake than an empty queue.
fn check_used(name: &Name, it: &QueueState<'_>) -> Result<(), Problem> {
    if it.version == 0 && it.ready + it.in_flight + it.delayed + it.waiters == 0 {
        let why = format!(
            "\"{name}\" is neither a topic nor a queue with messages or consumers. \
            Check the name, or create the topic"
        );
        return Err(Problem::of(Code::TopicUnknown, why));
    }
    Ok(())
}

/// Applies `change` to the policy of a topic, and creates the topic if there is none. If another
/// caller creates the topic first, `change` is applied to that caller's policy.
async fn configure(
    ctx: RequestContext,
    it: Which,
    Json(change): Json<Policy>,
) -> Result<Policy, Problem> {
    change.validate()?;

    let client = ctx.gateway.client().await?;
    let topic = client.topic(&it.topic.0).without_creating();
    if let Some(Within(partitions)) = change.partitions {
        check_not_shrinking(&topic, partitions).await?;
    }

    let policy = match topic.configure(move |policy| change.apply(policy)).await {
        // The name may still be a plain queue, because the client writes nothing if `change` leaves
        // the policy as it was. Create the topic explicitly. `change` is applied again only if
        // another caller has created the topic meanwhile.
        Ok(policy) if policy == topic::Policy::PLAIN => {
            create_or_change_existing(&topic, policy, change).await?
        }
        Ok(policy) => policy,
        // The name is unused. A new topic starts from the default policy of its namespace.
        Err(error) if error.code() == Some(Code::TopicUnknown) => {
            let namespace = wire::name::namespace(&it.topic.0);
            let mut initial = client.topics().quota(namespace).await?.policy;
            change.apply(&mut initial);
            create_or_change_existing(&topic, initial, change).await?
        }
        Err(error) => return Err(error.into()),
    };

    // The gateway's handles of the topic have cached the old policy.
    ctx.gateway.forget_topic(&it.topic.0);
    Ok(Policy::of(&policy))
}

/// Fails if the topic exists and has more than `asked` partitions.
async fn check_not_shrinking(topic: &topic::Topic, asked: u32) -> Result<(), Problem> {
    let Some(topic::Policy { partitions, .. }) = topic.policy().await? else { return Ok(()) };
    if asked < partitions {
        let why = format!(
            "partitions must be {partitions} to {PARTITIONS_MAX}, because a topic cannot shrink; got {asked}"
        );
        return Err(Problem::of(Code::PolicyUnfit, why));
    }
    Ok(())
}

/// Creates the topic with the policy `initial`. If another caller has just created it with a
/// different policy, this applies `change` to that policy instead. Returns the resulting policy.
async fn create_or_change_existing(
    topic: &topic::Topic,
    initial: topic::Policy,
    change: Policy,
) -> Result<topic::Policy, client::Error> {
    match topic.create(initial).await {
        Ok(()) => Ok(initial),
        Err(error) if error.code() == Some(Code::TopicChanged) => {
            topic.configure(move |policy| change.apply(policy)).await
        }
        Err(error) => Err(error),
    }
}

async fn delete(ctx: RequestContext, it: Which, (): ()) -> Result<(), Problem> {
    Ok(ctx.gateway.topic(&it.topic.0).await?.delete().await?)
}

#[derive(Deserialize, JsonSchema)]
struct Paused {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// One of the topic's subscriptions. Without it, the request is about the default subscription.
    subscription: Option<SubscriptionName>,
    /// If true, a request without `subscription` covers all subscriptions of the topic.
    all_subscriptions: Option<bool>,
}

async fn pause(ctx: RequestContext, it: Paused, (): ()) -> Result<Covering<Policy>, Problem> {
    set_paused(ctx, it, true).await
}

async fn resume(ctx: RequestContext, it: Paused, (): ()) -> Result<Covering<Policy>, Problem> {
    set_paused(ctx, it, false).await
}

async fn set_paused(
    ctx: RequestContext,
    it: Paused,
    paused: bool,
) -> Result<Covering<Policy>, Problem> {
    let coverage = coverage(&ctx, &it.topic, &it.subscription, it.all_subscriptions).await?;

    let mut policies = Vec::new();
    for topic in &coverage.handles {
        let policy =
            topic.configure(move |policy| policy.paused = paused).await.map_err(Problem::from);
        policies.push(
            policy.map_err(|why| if policies.is_empty() { why } else { why.partly_applied() })?,
        );
    }

    Ok(Covering(Policy::of(&policies[0]), coverage))
}

#[derive(Deserialize, JsonSchema)]
struct WhichSchedule {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// The schedule's name.
    #[schemars(example = &"digest")]
    label: Bytes<1, LABEL_BYTES_MAX>,
}

/// The timing and the message of a schedule.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = json!({ "when": "30 6 * * mon-fri", "payload": "digest" }))]
struct NewSchedule {
    /// A 5-field cron expression, a nickname such as `@daily`, or `@every` with an interval such as
    /// `5m`. An interval without a unit is in milliseconds.
    when: String,
    /// The time zone, such as Europe/Berlin. The default is UTC.
    zone: Option<String>,
    /// The payload, at most 4 KiB.
    payload: String,
    /// The encoding of the payload.
    encoding: Option<Encoding>,
    priority: Option<Priority>,
    /// The handling of missed runs: `skip` pushes nothing, `once` pushes one message, and `all`
    /// pushes one for each.
    missed: Option<Missed>,
}

/// A schedule.
#[derive(Serialize, JsonSchema)]
struct Schedule {
    label: Label,
    when: String,
    zone: String,
    payload: String,
    encoding: Encoding,
    priority: u8,
    missed: Missed,
    /// The time of the next run, in Unix milliseconds.
    next_ms: Option<u64>,
    pushed: u64,
    skipped: u64,
}

/// A queue's schedules.
#[derive(Serialize, JsonSchema)]
struct Schedules {
    schedules: Vec<Schedule>,
    /// The cursor of the next page; null on the last page.
    next: Option<After>,
}

impl Document for Schedules {}

#[derive(Deserialize, JsonSchema)]
struct ListSchedules {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// The maximum number of schedules. By default all are listed.
    max: Option<Within<1, { PAGE_ROWS as u32 }>>,
    /// The `next` value of the previous page.
    cursor: Option<After>,
}

/// Lists one page of a queue's schedules, in the order of their labels. The cursor is the last
/// label of the previous page.
async fn schedules(ctx: RequestContext, it: ListSchedules, (): ()) -> Result<Schedules, Problem> {
    let to_json = |topic::Scheduled { label, schedule, next, pushed, skipped }| {
        let topic::Schedule { when, zone, missed, priority, payload } = schedule;
        let label = Bytes(label);
        let (payload, encoding) = Encoding::write(&payload);
        let next_ms = next.and_then(|next| next.duration_since(UNIX_EPOCH).ok()).map(millis);
        Schedule {
            label,
            when,
            zone,
            payload,
            encoding,
            priority,
            missed: missed.into(),
            next_ms,
            pushed,
            skipped,
        }
    };

    let mut all = ctx.gateway.topic(&it.topic.0).await?.schedules().await?;
    if all.is_empty() {
        // An unknown name gets 404 instead of an empty list.
        check_exists(&ctx, &it.topic).await?;
    }

    all.retain(|one| it.cursor.as_ref().is_none_or(|after| one.label > after.0));
    all.sort_by(|a, b| a.label.cmp(&b.label));

    let page_rows = it.max.map_or(usize::MAX, |max| max.0 as usize);
    let next = (all.len() > page_rows).then(|| After(all[page_rows - 1].label.clone()));
    Ok(Schedules { schedules: all.into_iter().take(page_rows).map(to_json).collect(), next })
}

async fn schedule(
    ctx: RequestContext,
    it: WhichSchedule,
    Json(new): Json<NewSchedule>,
) -> Result<super::schedule::ScheduleSet, Problem> {
    let mut schedule = topic::Schedule::cron(new.when, Encoding::read(new.encoding, new.payload)?);
    schedule.zone = new.zone.unwrap_or_default();
    schedule.missed = new.missed.map_or(schedule.missed, Into::into);
    schedule.priority = new.priority.map_or(schedule.priority, |it| it.0 as u8);

    let topic = ctx.gateway.topic(&it.topic.0).await?;
    // Run on a blocking thread, because resolving the time zone reads a file.
    Ok(ctx.gateway.blocking(move || super::schedule::set(&topic, &it.label.0, schedule)).await??)
}

async fn unschedule(ctx: RequestContext, it: WhichSchedule, (): ()) -> Result<(), Problem> {
    Ok(ctx.gateway.topic(&it.topic.0).await?.unschedule(&it.label.0).await?)
}
