//! Looking at queues, and steering them: policies, dead letters, schedules.

use super::{Message, MessageId, Messages, Stage};
use crate::api::route::{Ask, Document, Json, Route};
use crate::api::values::{
    Bytes, Count, Decimal, Encoding, Label, Name, Prefix, Priority, Span, Within, choice, millis,
};
use crate::api::{PAGE_ROWS, Problem};
use client::topic::{self, Halt, Selection, Side, Standing};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::time::{Duration, UNIX_EPOCH};
use wire::Code;
use wire::limits::{LABEL_BYTES_MAX, PARTITIONS_MAX, RECEIVE_MESSAGES_MAX, VALUE_BYTES_MAX};

pub fn routes() -> impl Iterator<Item = Route> {
    of_topics().into_iter().chain(of_messages())
}

fn of_topics() -> [Route; 6] {
    [
        Route::new(
            "GET /v1/queues",
            "list_queues",
            "Lists queues and topics, by name. After 1,000 it ends: narrow it by a prefix.",
            list,
        ),
        Route::new(
            "GET /v1/queues/{topic}",
            "stats",
            "Says how things stand with a queue or a topic. A plain queue is there while it has \
             messages or consumers.",
            stats,
        ),
        Route::new(
            "PUT /v1/queues/{topic}",
            "configure",
            "Makes a topic, or changes its policy. What is left out stays as it is, or is the \
             default.",
            configure,
        ),
        Route::new(
            "DELETE /v1/queues/{topic}",
            "delete_topic",
            "Deletes a topic with all its messages and schedules.",
            delete,
        ),
        Route::new(
            "POST /v1/queues/{topic}/pause",
            "pause",
            "Stops deliveries. Messages are still taken.",
            async |ask, it, ()| pause(ask, it, true).await,
        ),
        Route::new(
            "POST /v1/queues/{topic}/resume",
            "resume",
            "Ends a pause.",
            async |ask, it, ()| pause(ask, it, false).await,
        ),
    ]
}

fn of_messages() -> [Route; 7] {
    [
        Route::new(
            "GET /v1/queues/{topic}/messages",
            "peek",
            "Reads messages, and leaves them.",
            async |ask, it, ()| peek(ask, it, Side::Live).await,
        ),
        Route::new(
            "GET /v1/queues/{topic}/dead-letters",
            "dead_letters",
            "Reads dead letters, and leaves them.",
            async |ask, it, ()| peek(ask, it, Side::Dead).await,
        ),
        Route::new(
            "POST /v1/queues/{topic}/redrive",
            "redrive",
            "Puts dead letters at the end of their queue.",
            redrive,
        ),
        Route::new(
            "POST /v1/queues/{topic}/purge",
            "purge",
            "Removes messages, also those in flight.",
            purge,
        ),
        Route::new(
            "GET /v1/queues/{topic}/schedules",
            "list_schedules",
            "Lists a queue's schedules.",
            schedules,
        ),
        Route::new(
            "PUT /v1/queues/{topic}/schedules/{label}",
            "set_schedule",
            "Pushes a message by the clock. It replaces the schedule of the same label.",
            schedule,
        ),
        Route::new(
            "DELETE /v1/queues/{topic}/schedules/{label}",
            "delete_schedule",
            "Ends a schedule.",
            unschedule,
        ),
    ]
}

choice!(OnFailure = topic::OnFailure { Block, Skip, Bury });
choice!(WhenFull = topic::WhenFull { Reject, Wait });
choice!(Missed = topic::Missed { Skip, Once, All });

/// Declares the policy as JSON has it: each member, the wire's field, and the ways there and back.
macro_rules! policy {
    ($($(#[$doc:meta])* $member:ident: $type:ty = $field:ident by $read:expr, $write:expr;)*) => {
        /// What holds for a topic. Its limits are those of each partition.
        #[derive(Serialize, Deserialize, JsonSchema, Clone, Copy)]
        #[serde(deny_unknown_fields)]
        #[schemars(example = json!({ "partitions": 4, "deliveries_max": 5 }))]
        struct Policy { $($(#[$doc])* $member: Option<$type>,)* }

        impl Policy {
            fn of(policy: &topic::Policy) -> Policy {
                Policy { $($member: Some($write(policy.$field)),)* }
            }

            fn apply(self, policy: &mut topic::Policy) {
                $(if let Some(given) = self.$member { policy.$field = $read(given); })*
            }
        }
    };
}

policy! {
    /// How many there are. It only rises.
    partitions: Within<1, PARTITIONS_MAX> = partitions by number, Within;
    /// Whether nothing is delivered.
    paused: bool = paused by bool::from, bool::from;
    /// After so many failures a message is a dead letter; 0: never.
    deliveries_max: Count = deliveries_max by number, Within;
    /// The backoff after the first failure. It doubles with each.
    backoff: Span = backoff_ms by to_ms, of_ms;
    /// The longest backoff.
    backoff_max: Span = backoff_ms_max by to_ms, of_ms;
    /// A message gains one priority each time that it waited so long; 0: never.
    ageing: Span = ageing_ms by to_ms, of_ms;
    /// How long a deduplication id is remembered.
    dedup: Span = dedup_ms by to_ms, of_ms;
    /// The time to live of a message that names none; 0: for ever.
    ttl: Span = ttl_ms by to_ms, of_ms;
    /// How long an acknowledged message is kept for a replay.
    retain: Span = retain_ms by to_ms, of_ms;
    /// How many messages of a group may be in flight.
    group_flights: Count = group_flights by number, Within;
    /// The least time between two deliveries of a group.
    group_gap: Span = group_gap_us by to_us, of_us;
    /// What a message that failed does to its group.
    on_failure: OnFailure = on_failure by Into::into, OnFailure::from;
    /// Whether a producer at a limit is refused, or waits.
    when_full: WhenFull = when_full by Into::into, WhenFull::from;
    /// The most messages.
    messages_max: Decimal = messages_max by whole, Decimal;
    /// The most bytes.
    bytes_max: Decimal = bytes_max by whole, Decimal;
    /// With so many dead letters nothing is delivered.
    dead_max: Decimal = dead_max by whole, Decimal;
    /// The breaker opens when more than so many in 100 fail; 0: never.
    breaker_percent: Within<0, 100> = breaker_percent by |it| number(it) as u8, |it| Within(u32::from(it));
    /// It needs so many deliveries.
    breaker_min: Count = breaker_min by number, Within;
    /// It counts for so long.
    breaker_window: Span = breaker_window_ms by to_ms, of_ms;
    /// It stays open for so long.
    breaker_pause: Span = breaker_pause_ms by to_ms, of_ms;
}

impl Document for Policy {}

fn number<const MIN: u32, const MAX: u32>(it: Within<MIN, MAX>) -> u32 {
    it.0
}

fn whole(it: Decimal) -> u64 {
    it.0
}

/// What does not fit is out of the policy's range, or as good as for ever.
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

/// How things stand with a queue or a topic, over all partitions.
#[derive(Serialize, JsonSchema)]
struct Queue {
    name: Name,
    /// Null: it is a plain queue.
    policy: Option<Policy>,
    /// Why it delivers nothing: paused, breaker or dead-full.
    halt: Option<String>,
    ready: u64,
    in_flight: u64,
    delayed: u64,
    dead: u64,
    bytes: u64,
    groups: u64,
    /// Consumers that wait.
    waiters: u64,
    /// The age of the oldest message.
    oldest_ms: u64,
    /// Since its leaders' start, as are the next two.
    pushed: u64,
    acked: u64,
    redelivered: u64,
}

impl Document for Queue {}

impl From<&topic::Stats> for Queue {
    fn from(stats: &topic::Stats) -> Queue {
        let Standing {
            ready,
            in_flight,
            delayed,
            dead,
            bytes,
            groups,
            waiters,
            oldest_ms,
            halt,
            ..
        } = stats.total;
        let topic::Totals { pushed, acked, redelivered, .. } = stats.total.totals;
        let policy = (stats.total.version > 0).then(|| Policy::of(&stats.total.policy));
        let (name, halt) =
            (Name::of(&stats.name), (halt != Halt::No).then(|| client::words::word(halt)));
        Queue {
            name,
            policy,
            halt,
            ready,
            in_flight,
            delayed,
            dead,
            bytes,
            groups,
            waiters,
            oldest_ms,
            pushed,
            acked,
            redelivered,
        }
    }
}

#[derive(Deserialize, JsonSchema)]
struct List {
    /// Only those whose names begin so.
    prefix: Option<Prefix>,
}

/// Some queues.
#[derive(Serialize, JsonSchema)]
struct Queues {
    queues: Vec<Queue>,
    /// Whether there are more than these.
    is_cut: bool,
}

impl Document for Queues {}

async fn list(ask: Ask, list: List, (): ()) -> Result<Queues, Problem> {
    let all = ask.gateway.client().await?.topics().list(list.prefix.unwrap_or_default().0).await?;
    Ok(Queues {
        queues: all.iter().take(PAGE_ROWS).map(Queue::from).collect(),
        is_cut: all.len() > PAGE_ROWS,
    })
}

#[derive(Deserialize, JsonSchema)]
struct Which {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
}

async fn stats(ask: Ask, it: Which, (): ()) -> Result<Queue, Problem> {
    find(&ask, &it.topic).await
}

/// A name that has nothing is more likely a mistake than an empty queue.
async fn find(ask: &Ask, name: &Name) -> Result<Queue, Problem> {
    let it = Queue::from(&ask.gateway.topic(&name.0).await?.stats().await?);
    if it.policy.is_none() && it.ready + it.in_flight + it.delayed + it.waiters == 0 {
        let why = format!("\"{name}\" is no topic, and has neither a message nor a consumer");
        return Err(Problem::of(Code::TopicUnknown, why));
    }
    Ok(it)
}

async fn configure(ask: Ask, it: Which, Json(change): Json<Policy>) -> Result<Policy, Problem> {
    let topic = ask.gateway.client().await?.topic(&it.topic.0);
    if topic.policy().await?.is_none() {
        // A topic that its first use makes may have more partitions than are asked for.
        let mut policy = topic::Policy::DEFAULT;
        change.apply(&mut policy);
        match topic.create(policy).await {
            Err(error) if error.code() == Some(Code::TopicChanged) => {}
            made => made?,
        }
    }
    let policy = topic.configure(move |policy| change.apply(policy)).await?;
    ask.gateway.forget_topic(&it.topic.0);
    Ok(Policy::of(&policy))
}

async fn delete(ask: Ask, it: Which, (): ()) -> Result<(), Problem> {
    Ok(ask.gateway.topic(&it.topic.0).await?.delete().await?)
}

async fn pause(ask: Ask, it: Which, paused: bool) -> Result<Policy, Problem> {
    let topic = ask.gateway.topic(&it.topic.0).await?;
    Ok(Policy::of(&topic.configure(move |policy| policy.paused = paused).await?))
}

#[derive(Deserialize, JsonSchema)]
struct Peek {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// How many at most: 20 by default. Past 1 MiB of payloads no more are read.
    max: Option<Within<1, RECEIVE_MESSAGES_MAX>>,
    /// Only this one.
    id: Option<MessageId>,
    /// Only those of a group.
    group: Option<Label>,
    /// Only those with a tag.
    tag: Option<Label>,
    /// Only those in this state.
    state: Option<Stage>,
}

fn selection(
    side: Side,
    id: Option<MessageId>,
    group: Option<Label>,
    tag: Option<Label>,
) -> Selection {
    let all = id.into_iter().fold(Selection::of(side), |all, id| all.id(id.0));
    let all = group.into_iter().fold(all, |all, group| all.group(group.0));
    tag.into_iter().fold(all, |all, tag| all.tag(tag.0))
}

async fn peek(ask: Ask, it: Peek, side: Side) -> Result<Messages, Problem> {
    let which = selection(side, it.id, it.group, it.tag);
    let which = it.state.into_iter().fold(which, |all, state| all.stage(state.into()));
    let mut reader = ask.gateway.topic(&it.topic.0).await?.peek(which);
    let (mut left, mut bytes, mut messages) = (it.max.map_or(20, number), 0, Vec::new());
    while left > 0 && bytes < VALUE_BYTES_MAX {
        let letters = reader.next(left).await?;
        left = if letters.is_empty() { 0 } else { left.saturating_sub(letters.len() as u32) };
        bytes += letters.iter().map(|letter| letter.payload.len()).sum::<usize>();
        messages.extend(letters.iter().map(|letter| Message::of(letter, None)));
    }
    if messages.is_empty() {
        find(&ask, &it.topic).await?;
    }
    Ok(Messages { messages })
}

#[derive(Deserialize, JsonSchema)]
struct Redrive {
    /// The name of a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// Only this one.
    id: Option<MessageId>,
    /// Only those of a group.
    group: Option<Label>,
    /// Only those with a tag.
    tag: Option<Label>,
}

#[derive(Deserialize, JsonSchema)]
struct Purge {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// Dead letters, in place of live messages.
    dead: Option<bool>,
    /// Only this one.
    id: Option<MessageId>,
    /// Only those of a group.
    group: Option<Label>,
    /// Only those with a tag.
    tag: Option<Label>,
}

/// What a change of messages came to.
#[derive(Serialize, JsonSchema)]
struct Changed {
    /// How many were changed.
    count: u64,
}

impl Document for Changed {}

async fn redrive(ask: Ask, it: Redrive, (): ()) -> Result<Changed, Problem> {
    let which = selection(Side::Dead, it.id, it.group, it.tag);
    Ok(Changed { count: ask.gateway.topic(&it.topic.0).await?.redrive(which, None).await? })
}

async fn purge(ask: Ask, it: Purge, (): ()) -> Result<Changed, Problem> {
    let side = if it.dead == Some(true) { Side::Dead } else { Side::Live };
    let which = selection(side, it.id, it.group, it.tag);
    Ok(Changed { count: ask.gateway.topic(&it.topic.0).await?.purge(which).await? })
}

#[derive(Deserialize, JsonSchema)]
struct WhichSchedule {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// What the schedule is called.
    #[schemars(example = &"digest")]
    label: Bytes<1, LABEL_BYTES_MAX>,
}

/// When a message is pushed, and which.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(example = json!({ "when": "30 6 * * mon-fri", "payload": "digest" }))]
struct NewSchedule {
    /// Five fields of cron, a nickname such as `@daily`, or `@every` and an interval such as `5m`. A number alone is milliseconds.
    when: String,
    /// Such as Europe/Berlin. UTC by default.
    zone: Option<String>,
    /// Up to 4 KiB.
    payload: String,
    /// How the payload is written.
    encoding: Option<Encoding>,
    priority: Option<Priority>,
    /// What missed ticks push: nothing, one message, or one each.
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
    /// Its next tick, in milliseconds since 1970.
    next_ms: Option<u64>,
    pushed: u64,
    skipped: u64,
}

/// A queue's schedules.
#[derive(Serialize, JsonSchema)]
struct Schedules {
    schedules: Vec<Schedule>,
}

impl Document for Schedules {}

async fn schedules(ask: Ask, it: Which, (): ()) -> Result<Schedules, Problem> {
    let shown = |topic::Scheduled { label, schedule, next, pushed, skipped }| {
        let topic::Schedule { when, zone, missed, priority, payload } = schedule;
        let (label, (payload, encoding)) = (Bytes(label), Encoding::write(&payload));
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
    let all = ask.gateway.topic(&it.topic.0).await?.schedules().await?;
    if all.is_empty() {
        find(&ask, &it.topic).await?;
    }
    Ok(Schedules { schedules: all.into_iter().map(shown).collect() })
}

async fn schedule(
    ask: Ask,
    it: WhichSchedule,
    Json(new): Json<NewSchedule>,
) -> Result<super::schedule::ScheduleSet, Problem> {
    let mut schedule = topic::Schedule::cron(new.when, Encoding::read(new.encoding, new.payload)?);
    schedule.zone = new.zone.unwrap_or_default();
    schedule.missed = new.missed.map_or(schedule.missed, Into::into);
    schedule.priority = new.priority.map_or(schedule.priority, |it| it.0 as u8);
    let topic = ask.gateway.topic(&it.topic.0).await?;
    // A zone's name is looked up in a file.
    Ok(ask.gateway.blocking(move || super::schedule::set(&topic, &it.label.0, schedule)).await??)
}

async fn unschedule(ask: Ask, it: WhichSchedule, (): ()) -> Result<(), Problem> {
    Ok(ask.gateway.topic(&it.topic.0).await?.unschedule(&it.label.0).await?)
}
