//! Reading and changing the stored messages of a queue without consuming them.

use super::coverage::{Covering, coverage};
use super::manage::check_exists;
use super::subscriptions::{SubscriptionName, handle};
use super::{Message, MessageId, Stage};
use crate::api::route::{Document, RequestContext, Route};
use crate::api::values::{Label, Name, Priority, Span, Within, textual};
use crate::gateway::Problem;
use crate::security::Access;
use client::topic::{self, Coverage, Reader, Selection, SubQueue, Topic};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;
use std::time::{Duration, SystemTime};
use wire::limits::{DELAY_MS_MAX, RECEIVE_MESSAGES_MAX, VALUE_BYTES_MAX};

/// The default number of messages in a page.
const PAGE_MESSAGES: u32 = 20;

pub fn routes() -> [Route; 7] {
    [
        Route::new(
            "GET /v1/queues/{topic}/messages",
            "peek",
            Access::Engine,
            "Reads messages without consuming them, one page at a time.",
            async |ctx, it, ()| peek(ctx, it, SubQueue::Live).await,
        ),
        Route::new(
            "GET /v1/queues/{topic}/dead-letters",
            "dead_letters",
            Access::Engine,
            "Reads dead letters without removing them, one page at a time.",
            async |ctx, it, ()| peek(ctx, it, SubQueue::Dead).await,
        ),
        Route::new(
            "GET /v1/queues/{topic}/replay",
            "replay",
            Access::Engine,
            "Reads acknowledged messages, one page at a time. A topic keeps them for the retain \
             time of its policy. Each partition is read in the order of acknowledgement.",
            replay,
        ),
        Route::new(
            "POST /v1/queues/{topic}/redrive",
            "redrive",
            Access::Engine,
            "Moves dead letters back to the end of their queue.",
            redrive,
        ),
        Route::new(
            "POST /v1/queues/{topic}/purge",
            "purge",
            Access::Engine,
            "Deletes messages, including those in flight.",
            purge,
        ),
        Route::new(
            "POST /v1/queues/{topic}/cancel",
            "cancel",
            Access::Engine,
            "Deletes ready or delayed messages, but none in flight. At least one of id, group, \
             tag and state is required.",
            cancel,
        ),
        Route::new(
            "POST /v1/queues/{topic}/reschedule",
            "reschedule",
            Access::Engine,
            "Changes the delay or the priority of ready or delayed messages. At least one of id, \
             group, tag and state is required.",
            reschedule,
        ),
    ]
}

/// A pagination cursor for listing messages. It has the next message id of each partition read so
/// far. Its text form joins these ids with `_`.
#[derive(Default)]
struct Cursor(BTreeMap<u32, u64>);
textual!(Cursor, { "pattern": "^([0-9]{1,9}:)?[0-9]{1,20}(_([0-9]{1,9}:)?[0-9]{1,20})*$" });

impl Cursor {
    fn ids(&self) -> impl Iterator<Item = topic::MessageId> {
        self.0.iter().map(|(&partition, &id)| topic::MessageId { partition, id })
    }
}

impl FromStr for Cursor {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Cursor, &'static str> {
        let ids = text.split('_').map(|id| id.parse().map(|MessageId(it)| (it.partition, it.id)));
        let ids = ids.collect::<Result<_, String>>();
        ids.map(Cursor).map_err(|_| "invalid cursor. Pass the previous page's next value")
    }
}

impl fmt::Display for Cursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.ids().map(|id| id.to_string()).collect::<Vec<_>>().join("_"))
    }
}

/// The query parameters that select messages.
#[derive(Clone)]
struct Filter {
    id: Option<MessageId>,
    group: Option<Label>,
    tag: Option<Label>,
    state: Option<Stage>,
}

impl Filter {
    /// Converts the filter to a selection of messages in `sub_queue`.
    async fn select(self, topic: &Topic, sub_queue: SubQueue) -> Result<Selection, Problem> {
        let mut selection = Selection::of(sub_queue);
        if let Some(group) = self.group {
            selection = selection.group(group.0);
        }
        if let Some(tag) = self.tag {
            selection = selection.tag(tag.0);
        }
        if let Some(state) = self.state {
            selection = selection.stage(state.into());
        }
        let Some(MessageId(given_id)) = self.id else { return Ok(selection) };

        // The caller may give the id that the push returned. A dead letter has a new id, and so has
        // a subscription's copy.
        let may_have_new_id = sub_queue == SubQueue::Dead || topic.subscription_name().is_some();
        let found_id = if may_have_new_id { topic.find(given_id, sub_queue).await? } else { None };
        Ok(selection.id(found_id.unwrap_or(given_id)))
    }

    /// Selects live messages. An empty filter is refused, so that a forgotten parameter does not
    /// select every message.
    async fn select_some(self, topic: &Topic) -> Result<Selection, Problem> {
        let which = self.select(topic, SubQueue::Live).await?;
        match which == Selection::of(SubQueue::Live) {
            true => Err(Problem::invalid("select messages with id, group, tag or state")),
            false => Ok(which),
        }
    }
}

/// A page of messages.
#[derive(Serialize, JsonSchema)]
struct MessagePage {
    messages: Vec<Message>,
    /// The cursor of the next page, or null if no messages follow. The next page may be empty.
    next: Option<Cursor>,
}

impl Document for MessagePage {}

async fn page(
    reader: Reader,
    cursor: Option<Cursor>,
    max: Option<Within<1, RECEIVE_MESSAGES_MAX>>,
) -> Result<MessagePage, Problem> {
    let mut cursor = cursor.unwrap_or_default();
    let mut reader = cursor.ids().fold(reader, Reader::from);

    let mut left = max.map_or(PAGE_MESSAGES, |it| it.0);
    let mut bytes = 0;
    let mut messages = Vec::new();
    while left > 0 && bytes < VALUE_BYTES_MAX {
        let batch = reader.next(left).await?;
        let Some(last) = batch.last() else { return Ok(MessagePage { messages, next: None }) };

        cursor.0.insert(last.id.partition, last.id.id + 1);
        left = left.saturating_sub(batch.len() as u32);
        bytes += batch.iter().map(|message| message.payload.len()).sum::<usize>();
        messages.extend(batch.iter().map(|message| Message::of(message, None)));
    }

    Ok(MessagePage { messages, next: Some(cursor) })
}

#[derive(Deserialize, JsonSchema)]
struct Peek {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// One of the topic's subscriptions. Without it, the request is about the default subscription.
    subscription: Option<SubscriptionName>,
    /// The maximum number of messages, 20 by default. Reading also stops after 1 MiB of payloads.
    max: Option<Within<1, RECEIVE_MESSAGES_MAX>>,
    /// The `next` value of the previous page.
    cursor: Option<Cursor>,
    /// Selects the message with this id. A dead letter is also found by its `first_id`, which takes
    /// a scan of its partition's dead letters.
    id: Option<MessageId>,
    /// Selects the messages of this group.
    group: Option<Label>,
    /// Selects the messages with this tag.
    tag: Option<Label>,
    /// Selects the messages in this state.
    state: Option<Stage>,
}

async fn peek(ctx: RequestContext, it: Peek, sub_queue: SubQueue) -> Result<MessagePage, Problem> {
    let Peek { topic: name, subscription, max, cursor, id, group, tag, state } = it;
    let topic = handle(&ctx, &name, &subscription).await?;
    let which = Filter { id, group, tag, state }.select(&topic, sub_queue).await?;

    let page = page(topic.peek(which), cursor, max).await?;
    if page.messages.is_empty() && subscription.is_none() {
        check_exists(&ctx, &name).await?;
    }
    Ok(page)
}

#[derive(Deserialize, JsonSchema)]
struct Replay {
    /// The name of a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// One of the topic's subscriptions. Without it, the request is about the default subscription.
    subscription: Option<SubscriptionName>,
    /// The maximum number of messages, 20 by default. Reading also stops after 1 MiB of payloads.
    max: Option<Within<1, RECEIVE_MESSAGES_MAX>>,
    /// The `next` value of the previous page.
    cursor: Option<Cursor>,
    /// Selects the messages that were acknowledged at most this long ago.
    since: Option<Span>,
}

async fn replay(ctx: RequestContext, it: Replay, (): ()) -> Result<MessagePage, Problem> {
    let since = it.since.and_then(|ago| SystemTime::now().checked_sub(ago.0));
    let mut reader = handle(&ctx, &it.topic, &it.subscription).await?.replay();
    if let Some(since) = since {
        reader = reader.since(since);
    }

    let page = page(reader, it.cursor, it.max).await?;
    if page.messages.is_empty() && it.subscription.is_none() {
        check_exists(&ctx, &it.topic).await?;
    }
    Ok(page)
}

/// The result of a change to stored messages.
#[derive(Serialize, JsonSchema)]
struct Changed {
    /// The number of messages affected.
    count: u64,
}

impl Document for Changed {}

/// Applies `change` to each subscription that a request covers, and adds up the counts.
async fn change_each(
    coverage: Coverage,
    change: impl AsyncFn(&Topic) -> Result<u64, Problem>,
) -> Result<Covering<Changed>, Problem> {
    let mut count = 0;
    for topic in &coverage.handles {
        count += change(topic)
            .await
            .map_err(|why| if count > 0 { why.partly_applied() } else { why })?;
    }
    Ok(Covering(Changed { count }, coverage))
}

#[derive(Deserialize, JsonSchema)]
struct Redrive {
    /// The name of a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// One of the topic's subscriptions. Without it, the request is about the default subscription.
    subscription: Option<SubscriptionName>,
    /// If true, a request without `subscription` covers all subscriptions of the topic.
    all_subscriptions: Option<bool>,
    /// Selects the dead letter with this `id` or `first_id`.
    id: Option<MessageId>,
    /// Selects the messages of this group.
    group: Option<Label>,
    /// Selects the messages with this tag.
    tag: Option<Label>,
}

async fn redrive(ctx: RequestContext, it: Redrive, (): ()) -> Result<Covering<Changed>, Problem> {
    let coverage = coverage(&ctx, &it.topic, &it.subscription, it.all_subscriptions).await?;
    let filter = Filter { id: it.id, group: it.group, tag: it.tag, state: None };
    let redrive = async |topic: &Topic| {
        let which = filter.clone().select(topic, SubQueue::Dead).await?;
        Ok(topic.redrive(which, None).await?)
    };
    change_each(coverage, redrive).await
}

#[derive(Deserialize, JsonSchema)]
struct Purge {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// One of the topic's subscriptions. Without it, the request is about the default subscription.
    subscription: Option<SubscriptionName>,
    /// If true, a request without `subscription` covers all subscriptions of the topic.
    all_subscriptions: Option<bool>,
    /// If true, purges dead letters instead of live messages.
    dead: Option<bool>,
    /// Selects the message with this id. A dead letter also matches the id that its push returned
    /// (`first_id`).
    id: Option<MessageId>,
    /// Selects the messages of this group.
    group: Option<Label>,
    /// Selects the messages with this tag.
    tag: Option<Label>,
}

async fn purge(ctx: RequestContext, it: Purge, (): ()) -> Result<Covering<Changed>, Problem> {
    let coverage = coverage(&ctx, &it.topic, &it.subscription, it.all_subscriptions).await?;
    let filter = Filter { id: it.id, group: it.group, tag: it.tag, state: None };
    let sub_queue = if it.dead == Some(true) { SubQueue::Dead } else { SubQueue::Live };
    let purge = async |topic: &Topic| {
        let which = filter.clone().select(topic, sub_queue).await?;
        Ok(topic.purge(which).await?)
    };
    change_each(coverage, purge).await
}

#[derive(Deserialize, JsonSchema)]
struct Cancel {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// One of the topic's subscriptions. Without it, the request is about the default subscription.
    subscription: Option<SubscriptionName>,
    /// If true, a request without `subscription` covers all subscriptions of the topic.
    all_subscriptions: Option<bool>,
    /// Selects the message with this id.
    id: Option<MessageId>,
    /// Selects the messages of this group.
    group: Option<Label>,
    /// Selects the messages with this tag.
    #[schemars(example = &"reminder-7", extend("x-in-example" = true))]
    tag: Option<Label>,
    /// Selects the messages in this state.
    state: Option<Stage>,
}

async fn cancel(ctx: RequestContext, it: Cancel, (): ()) -> Result<Covering<Changed>, Problem> {
    let coverage = coverage(&ctx, &it.topic, &it.subscription, it.all_subscriptions).await?;
    let filter = Filter { id: it.id, group: it.group, tag: it.tag, state: it.state };
    let cancel = async |topic: &Topic| {
        let which = filter.clone().select_some(topic).await?;
        Ok(topic.cancel(which).await?)
    };
    change_each(coverage, cancel).await
}

#[derive(Deserialize, JsonSchema)]
struct Reschedule {
    /// The name of a queue or a topic.
    #[schemars(example = &"mail")]
    topic: Name,
    /// One of the topic's subscriptions. Without it, the request is about the default subscription.
    subscription: Option<SubscriptionName>,
    /// The new delay, counted from now: 0 to 30d. Either this or `priority` is required.
    #[schemars(extend("x-in-example" = true))]
    delay: Option<Span>,
    /// The new priority: 0 is delivered first and 255 last.
    priority: Option<Priority>,
    /// Selects the message with this id.
    id: Option<MessageId>,
    /// Selects the messages of this group.
    group: Option<Label>,
    /// Selects the messages with this tag.
    #[schemars(example = &"reminder-7", extend("x-in-example" = true))]
    tag: Option<Label>,
    /// Selects the messages in this state.
    state: Option<Stage>,
}

/// Changes the priority and then the delay of the selected messages. The two steps are not atomic.
async fn reschedule(ctx: RequestContext, it: Reschedule, (): ()) -> Result<Changed, Problem> {
    let Reschedule { topic, subscription, delay, priority, id, group, tag, state } = it;
    if delay.is_none() && priority.is_none() {
        return Err(Problem::invalid("there is nothing to change. Add delay or priority"));
    }

    // Validate the delay now, so that an invalid one cannot fail the request after the priority has
    // changed.
    if let Some(delay) = delay.filter(|it| it.0 > Duration::from_millis(DELAY_MS_MAX.into())) {
        return Err(Problem::invalid(format!("delay must be at most 30d; got {delay}")));
    }

    let topic = handle(&ctx, &topic, &subscription).await?;
    let selection = Filter { id, group, tag, state }.select_some(&topic).await?;

    let mut count = 0;
    if let Some(priority) = priority {
        count = topic.reprioritize(selection.clone(), priority.0 as u8).await?;
    }
    if let Some(delay) = delay {
        let delayed = topic.reschedule(selection, delay.0).await.map_err(Problem::from);
        let is_partly_applied = count > 0;
        let delayed =
            delayed.map_err(|why| if is_partly_applied { why.partly_applied() } else { why })?;

        // Both steps use the same selection, so their sum would count messages twice.
        count = count.max(delayed);
    }
    Ok(Changed { count })
}
