//! The console page for one queue, topic or subscription: its depth, messages, consumers,
//! subscriptions, schedules, partitions and policy.

use super::Sources;
use super::queues::{Rates, action, for_all, redrive, state};
use crate::console::draw::Chart;
use crate::console::history::Depth;
use crate::console::limits::{MESSAGE_ROWS, MESSAGES_BYTES_MAX};
use crate::console::routes::{MessageAt, Page};
use crate::console::sheet::{Action, Card, Care, Cell, Content, Sheet, Tile, Tone};
use crate::console::show;
use crate::console::thinning::thin;
use client::topic::{
    Breakdown, Halt, NewMessage, QueueState, Scheduled, Selection, Stats, SubQueue,
    SubscriptionStats, Summary, Topic,
};
use futures_lite::future::zip;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::time::{Instant, SystemTime};

/// The samples of a queue's depth, oldest first. Each rendering of the page adds one.
#[derive(Default)]
pub struct Depths(pub VecDeque<(Instant, Depth)>);

impl Depths {
    fn record_and_chart(&mut self, total: &QueueState<'_>) -> Card {
        thin(&mut self.0, Instant::now(), |(at, _)| *at);
        self.0.push_back((Instant::now(), [total.ready, total.in_flight]));

        let series = |nth: usize| self.0.iter().map(|(at, it)| (*at, it[nth] as f64)).collect();
        let [ready, in_flight]: [Vec<_>; 2] = [0, 1].map(series);
        let chart = Chart::new(&[("Ready", &ready), ("In flight", &in_flight)], show::number);
        Card::new("Depth", Content::Chart(chart)).half_width()
    }
}

/// The queue or topic that a page shows, or one of the topic's subscriptions.
#[derive(Clone, Copy)]
pub struct Shown<'a> {
    pub name: &'a [u8],
    pub subscription: Option<&'a [u8]>,
}

impl Shown<'_> {
    pub fn handle(self, client: &client::Client) -> Topic {
        let topic = client.topic(self.name).without_creating();
        match self.subscription {
            Some(subscription) => topic.subscription(subscription),
            None => topic,
        }
    }

    /// The arguments that name it in a `tercet queue` command.
    pub fn arguments(self) -> String {
        // Only `show::argument`'s quoting is needed: after `=`, a leading dash is no option.
        let value = |it| show::argument(it).trim_start_matches("-- ").to_owned();
        let flag = self.subscription.map(|it| format!("--subscription={} ", value(it)));
        flag.unwrap_or_default() + &show::argument(self.name)
    }

    /// The command line, without `tercet`, that applies `verb` to this queue or subscription.
    fn command(self, verb: &str) -> String {
        format!("queue {verb} {}", self.arguments())
    }

    /// Makes an action on the topic apply to the subscription instead.
    fn narrow(self, action: Action) -> Action {
        let Some(name) = self.subscription else { return action };
        let title = format!(
            "{} subscription {} of {}",
            action.verb,
            show::name(name),
            show::name(self.name)
        );
        let url = format!("{}?subscription={}", action.url, show::encoded(name));
        Action { title, url, last_words: self.arguments(), ..action }
    }
}

/// Builds the page of a queue, a topic or a subscription. `rates` and `depths` keep samples from
/// one rendering to the next.
pub async fn sheet(
    cx: &Sources<'_>,
    shown: Shown<'_>,
    rates: &mut Rates,
    depths: &mut Depths,
) -> Sheet {
    let kind = if shown.subscription.is_some() { "Subscription" } else { "Queue" };
    let mut sheet = Sheet { kind: Some(kind), ..Sheet::default() };

    let stats = match cx.query(async |client| shown.handle(&client).stats().await).await {
        Ok(stats) => stats,
        Err(why) => return Sheet { cards: without_stats(cx, shown, why).await, ..sheet },
    };

    // Only the page of a whole topic lists subscriptions and schedules.
    let is_topic_page = !is_plain_queue(&stats.total) && shown.subscription.is_none();
    let subscriptions_or_error = if is_topic_page {
        cx.query(async |client| shown.handle(&client).subscriptions().await).await
    } else {
        Ok(Vec::new())
    };

    // The numbers and the actions of a topic cover its subscriptions, if those could be read.
    let known_subscriptions = subscriptions_or_error.as_deref().unwrap_or_default();
    let summary = Summary::of(&stats, known_subscriptions);
    sheet.lead = lead(shown, &summary);
    sheet.tiles = tiles(&summary.total, rates.of_one(cx, &summary));
    sheet.actions = scoped_actions(shown, &summary, known_subscriptions);

    sheet.cards = common_cards(cx, shown, &stats, &summary, depths).await;
    if is_topic_page {
        // The list of subscriptions comes first, unless the topic has only the default one.
        let has_named_subscriptions = summary.subscriptions > 0;
        let position = if has_named_subscriptions { 0 } else { sheet.cards.len() };
        let card = subscriptions(shown, subscriptions_or_error);
        sheet.cards.insert(position, card.cli_command(shown.command("subscriptions")));

        let card = schedules(cx, shown.name).await;
        sheet.cards.push(card.cli_command(shown.command("schedule ls")));
    }
    sheet
}

/// Builds the cards that the pages of queues, topics and subscriptions all have.
async fn common_cards(
    cx: &Sources<'_>,
    shown: Shown<'_>,
    stats: &Stats,
    summary: &Summary,
    depths: &mut Depths,
) -> Vec<Card> {
    // The queries for these three cards run concurrently.
    let read_dead = messages(cx, shown, stats, SubQueue::Dead);
    let read_live = messages(cx, shown, stats, SubQueue::Live);
    let read_consumers = consumers(cx, shown, stats);
    let ((dead_card, live_card), consumers_card) =
        zip(zip(read_dead, read_live), read_consumers).await;

    // The totals include named subscriptions, but the message cards do not list their messages.
    // Each card notes how many messages it omits.
    let dead_card = dead_card.warn_of_missing(named_subscriptions_note(summary, |it| it.dead));
    let live_card = live_card.warn_of_missing(named_subscriptions_note(summary, live_count));

    vec![
        depths.record_and_chart(&summary.total),
        consumers_card.cli_command(shown.command("stats")).half_width(),
        dead_card.cli_command(shown.command("dlq")),
        live_card.cli_command(shown.command("peek")),
        partitions(stats).cli_command(shown.command("stats")),
        policy(&summary.total),
    ]
}

/// A viewer who may not read the topic may still have rights on some of its subscriptions.
async fn without_stats(cx: &Sources<'_>, shown: Shown<'_>, why: String) -> Vec<Card> {
    let mut cards = vec![Card::failed("Partitions", why)];
    if shown.subscription.is_none()
        && let Ok(visible) =
            cx.query(async |client| shown.handle(&client).subscriptions().await).await
        && !visible.is_empty()
    {
        cards.insert(0, subscriptions(shown, Ok(visible)));
    }
    cards
}

/// Says how many of the counted messages a list leaves out, because it has those of the default
/// subscription.
fn named_subscriptions_note(
    summary: &Summary,
    count: fn(&QueueState<'_>) -> u64,
) -> Option<String> {
    let others = count(&summary.total) - count(&summary.own);
    let text =
        || format!("Named subscriptions have {}. Their pages show them.", show::count(others));
    (others > 0).then(text)
}

/// True for a queue that is not a topic. It has no policy, and therefore the policy version 0.
fn is_plain_queue(state: &QueueState<'_>) -> bool {
    state.version == 0
}

fn live_count(state: &QueueState<'_>) -> u64 {
    state.ready + state.in_flight + state.delayed
}

/// Returns the page's introduction, which says what is shown and whether it delivers messages.
fn lead(shown: Shown<'_>, summary: &Summary) -> String {
    let halt = summary.total.halt;
    let has_named_subscriptions = summary.subscriptions > 0;

    let lead = if shown.subscription.is_some() {
        match halt {
            Halt::No => "A subscription that is delivering messages.",
            _ => "A subscription that is paused, halted or loading: it delivers nothing.",
        }
    } else if has_named_subscriptions {
        return lead_with_subscriptions(summary);
    } else if is_plain_queue(&summary.own) {
        "A plain queue: it has one partition, no policy and no dead letters."
    } else {
        match halt {
            Halt::No => "A topic that is delivering messages.",
            Halt::Paused => "A paused topic: it accepts messages and delivers none.",
            Halt::Breaker => "A topic halted by its circuit breaker: too many deliveries failed.",
            Halt::DeadFull => "A halted topic: its dead letters are at their limit.",
        }
    };
    String::from(lead)
}

/// Returns the introduction for a topic that has named subscriptions.
fn lead_with_subscriptions(summary: &Summary) -> String {
    let mut lead = String::from(
        "A topic with subscriptions. The numbers, the chart and the actions cover all of them. \
         The consumers, messages and partitions are those of the default one.",
    );
    if summary.is_default_unread() {
        lead += " Nobody reads that one. Delete it, or it will fill up and stop the producers.";
    }
    lead
}

fn tiles(total: &QueueState<'_>, [pushed, acked]: [String; 2]) -> Vec<Tile> {
    vec![
        Tile::count("Ready", total.ready).note(format!("oldest {}", show::millis(total.oldest_ms))),
        Tile::count("In flight", total.in_flight)
            .note(format!("{} delayed", show::count(total.delayed))),
        Tile::alarm("Dead letters", total.dead, Tone::Bad),
        Tile::new("Pushed", pushed).note(format!("{} in total", show::count(total.totals.pushed))),
        Tile::new("Acked", acked).note(format!("{} in total", show::count(total.totals.acked))),
    ]
}

/// Returns the page's buttons. They apply to the subscription that the page shows, or else to the
/// queue or topic with all its `subscriptions`.
fn scoped_actions(
    shown: Shown<'_>,
    summary: &Summary,
    subscriptions: &[SubscriptionStats],
) -> Vec<Action> {
    let paused: Vec<bool> = match subscriptions {
        [] => vec![summary.total.policy.paused],
        _ => subscriptions.iter().map(|it| it.stats.total.policy.paused).collect(),
    };

    let unscoped = actions(shown.name, &summary.total, &paused);
    let mut scoped: Vec<_> =
        unscoped.into_iter().map(|action| for_all(shown.narrow(action), summary)).collect();

    // Messages are pushed to a topic, not to one of its subscriptions.
    if shown.subscription.is_none() {
        scoped.extend(push(shown.name));
    }
    scoped
}

/// `paused` says for each subscription whether it is paused.
fn actions(name: &[u8], total: &QueueState<'_>, paused: &[bool]) -> Vec<Action> {
    let is_topic = !is_plain_queue(total);
    let pause = "Nothing is delivered until it is resumed. New messages are still accepted.";
    let pause = action(name, "Pause", pause).filter(|_| is_topic && paused.contains(&false));
    let resume =
        action(name, "Resume", "Delivery resumes.").filter(|_| is_topic && paused.contains(&true));

    let purge =
        "All messages are permanently removed, including those in flight. Dead letters are kept.";
    let purge = action(name, "Purge", purge).map(|it| Action { care: Care::Destroys, ..it });
    let has_messages = live_count(total) > 0;

    let all = [redrive(name, total), pause, resume, purge.filter(|_| has_messages)];
    all.into_iter().flatten().collect()
}

fn push(name: &[u8]) -> Option<Action> {
    let consequence = "Consumers get this test message like any other. It has no headers.";
    action(name, "Push", consequence).map(|it| Action { care: Care::NeedsPayload, ..it })
}

/// Renders the table of a topic's subscriptions, or the error of the query for them.
fn subscriptions(topic: Shown<'_>, subscribed: Result<Vec<SubscriptionStats>, String>) -> Card {
    let row = |subscription: &SubscriptionStats| {
        let total = &subscription.stats.total;
        let page = Page::Subscription(topic.name.into(), subscription.name.clone());
        let filter: Vec<_> = subscription.filter.iter().map(ToString::to_string).collect();
        let lifetime = if subscription.is_temporary { "ends with its session" } else { "" };
        vec![
            Cell::with_class("name", show::name(&subscription.name))
                .href(page.href())
                .note(lifetime),
            state(total),
            Cell::code(filter.join(" ")),
            Cell::count(total.ready),
            Cell::count(total.in_flight),
            Cell::alarm(total.dead, Tone::Bad),
            Cell::alarm(subscription.dropped, Tone::Warn),
            Cell::alarm(subscription.refused, Tone::Bad),
        ]
    };

    let columns = ["Name", "State", "Filter", "Ready", "In flight", "Dead", "Dropped", "Refused"];
    match subscribed {
        Ok(mut all) => {
            all.sort_by_key(|subscription| {
                let total = &subscription.stats.total;
                let is_halted = total.halt != Halt::No;
                let backlog = total.ready + total.in_flight;
                Reverse((is_halted, total.dead, backlog))
            });
            Card::table("Subscriptions", &columns, all.iter().map(row))
                .or_empty("The topic has no subscription, so nobody gets its messages.")
                .note("Sorted by state, dead letters and backlog.")
        }
        Err(why) => Card::failed("Subscriptions", why),
    }
}

/// Renders the first messages of a sub-queue from every non-empty partition, without consuming
/// them.
async fn messages(cx: &Sources<'_>, shown: Shown<'_>, stats: &Stats, sub_queue: SubQueue) -> Card {
    let is_dead = sub_queue == SubQueue::Dead;
    let title = if is_dead { "Dead letters" } else { "Messages" };
    let if_empty = if is_dead {
        "There are none. A message is dead-lettered when it is rejected, expires or fails too often."
    } else {
        "There are none."
    };

    let plan = PeekPlan::new(stats, sub_queue);

    // If the query fails, the rows so far are kept.
    let mut rows = Vec::new();
    let query = cx.query(async |client| peek_rows(&client, shown, &plan, &mut rows).await);
    let missing = match query.await {
        Ok(PeekEnd::Finished) => None,
        Ok(PeekEnd::AtSizeLimit) => {
            Some(String::from("The messages are large, so some are omitted."))
        }
        Err(why) => Some(why),
    };

    let rows_each = plan.rows_per_partition;
    Card::whole_table(title, &["Payload", "State", "Id", "Failures", "Age"], rows)
        .warn_of_missing(missing)
        .or_empty(if_empty)
        .note(format!("Up to {rows_each} from each partition. An id opens the whole message."))
}

/// The number of messages to show from a sub-queue, and of requests to spend on them.
struct PeekPlan {
    sub_queue: SubQueue,
    rows_per_partition: usize,
    /// The number of rows that all partitions together can fill, according to their statistics.
    rows_expected: usize,
    reads_max: usize,
}

impl PeekPlan {
    /// Divides [`MESSAGE_ROWS`] evenly among the non-empty partitions, with at least one for each.
    fn new(stats: &Stats, sub_queue: SubQueue) -> PeekPlan {
        let message_count = |partition: &QueueState<'_>| {
            if sub_queue == SubQueue::Dead { partition.dead } else { live_count(partition) }
        };
        let non_empty = stats.partitions.iter().filter(|it| message_count(it) > 0).count();
        let rows_per_partition = (MESSAGE_ROWS / non_empty.max(1)).max(1);
        let rows_expected = stats
            .partitions
            .iter()
            .map(|it| rows_per_partition.min(message_count(it) as usize))
            .sum();

        // Each read returns messages of one partition. A reply with large messages has fewer than
        // were asked for, so allow an extra read for each row.
        let reads_max = non_empty + MESSAGE_ROWS;
        PeekPlan { sub_queue, rows_per_partition, rows_expected, reads_max }
    }
}

/// The reason why [`peek_rows`] stopped.
enum PeekEnd {
    /// It has the expected rows, or has run out of messages or of reads.
    Finished,
    /// The payloads that it read reached [`MESSAGES_BYTES_MAX`].
    AtSizeLimit,
}

/// Reads messages according to `plan`, and appends a row to `rows` for each one that is shown.
async fn peek_rows(
    client: &client::Client,
    shown: Shown<'_>,
    plan: &PeekPlan,
    rows: &mut Vec<Vec<Cell>>,
) -> Result<PeekEnd, client::Error> {
    let mut reader = shown.handle(client).peek(Selection::of(plan.sub_queue));
    let mut rows_by_partition = BTreeMap::<u32, usize>::new();
    let mut payload_bytes = 0;
    for _ in 0..plan.reads_max {
        if rows.len() >= plan.rows_expected {
            break;
        }
        if payload_bytes >= MESSAGES_BYTES_MAX {
            return Ok(PeekEnd::AtSizeLimit);
        }

        let batch = reader.next(plan.rows_per_partition as u32).await?;
        let Some(first) = batch.first() else { break };
        payload_bytes += batch.iter().map(|it| it.payload.len()).sum::<usize>();

        // A batch comes from one partition. Show only as many of its messages as that partition has
        // rows left.
        let rows_used = rows_by_partition.entry(first.id.partition).or_default();
        let rows_left = plan.rows_per_partition - *rows_used;
        let added = batch.len().min(rows_left);
        *rows_used += added;
        rows.extend(
            batch[..added].iter().map(|message| message_row(shown, plan.sub_queue, message)),
        );
    }
    Ok(PeekEnd::Finished)
}

fn message_row(shown: Shown<'_>, sub_queue: SubQueue, message: &NewMessage) -> Vec<Cell> {
    // The last failure of a dead letter is the reason that it was dead-lettered.
    let state = match message.history.last().filter(|_| sub_queue == SubQueue::Dead) {
        Some(last) => Cell::badge(show::term(last.event), Tone::Bad),
        None => Cell::badge(show::term(message.stage), Tone::Plain),
    };
    let at = MessageAt {
        queue: shown.name.into(),
        subscription: shown.subscription.map(Vec::from),
        id: message.id,
    };

    vec![
        Cell::with_class("name", show::value(&message.payload)).note(show::name(&message.group)),
        state,
        Cell::number(message.id).href(Page::Message(at).href()),
        Cell::count(message.failures),
        Cell::number(show::span(Some(message.age))),
    ]
}

async fn consumers(cx: &Sources<'_>, shown: Shown<'_>, stats: &Stats) -> Card {
    let all = cx.query(async |client| shown.handle(&client).consumers().await).await;
    let mut all: Vec<(u64, Breakdown)> = match all {
        Ok(all) => all.into_iter().collect(),
        Err(why) => return Card::failed("Consumers", why),
    };
    all.sort_by_key(|(_, share)| Reverse(share.messages));

    let row = |(owner, share): &(u64, Breakdown)| {
        let oldest = Cell::number(show::span(Some(share.oldest)));
        vec![super::clients::link(*owner), Cell::count(share.messages), oldest]
    };
    Card::table("Consumers", &["Client", "In flight", "Oldest message"], all.iter().map(row))
        .or_empty("No consumer has a message in flight.")
        .note(format!("Receives waiting for a message: {}", show::count(stats.total.waiters)))
}

async fn schedules(cx: &Sources<'_>, name: &[u8]) -> Card {
    let row = |Scheduled { label, schedule, next, pushed, skipped }: &Scheduled| {
        let next = next.map(|at| at.duration_since(SystemTime::now()).unwrap_or_default());
        vec![
            Cell::with_class("name", show::name(label)),
            Cell::code(show::name(schedule.when.as_bytes()))
                .note(show::name(schedule.zone.as_bytes())),
            Cell::number(show::span(next)),
            Cell::count(*pushed),
            Cell::alarm(*skipped, Tone::Warn),
        ]
    };

    let columns = ["Name", "When", "Next tick in", "Sent", "Skipped"];
    match cx.query(async |client| client.topic(name).without_creating().schedules().await).await {
        Ok(all) => Card::table("Schedules", &columns, all.iter().map(row))
            .or_empty("The topic has no schedule."),
        Err(why) => Card::failed("Schedules", why),
    }
}

fn partitions(stats: &Stats) -> Card {
    let row = |(number, part): (u32, &QueueState<'_>)| {
        vec![
            Cell::text(format!("#{number}")),
            state(part),
            Cell::count(part.ready),
            Cell::count(part.in_flight),
            Cell::alarm(part.dead, Tone::Bad),
            Cell::number(show::millis(part.oldest_ms)),
        ]
    };

    let columns = ["Partition", "State", "Ready", "In flight", "Dead", "Oldest"];
    Card::whole_table("Partitions", &columns, (0..).zip(&stats.partitions).map(row).collect())
        .half_width()
}

fn policy(total: &QueueState<'_>) -> Card {
    let policy = &total.policy;
    let time = |ms: u32| show::millis(ms.into());
    let limit = |limit: u64| show::or_nothing((limit > 0).then(|| show::count(limit)));

    let facts = [
        ("Failures before dead-lettering", limit(policy.deliveries_max.into())),
        ("First backoff", time(policy.backoff_ms)),
        ("Longest backoff", time(policy.backoff_ms_max)),
        ("Time to live", time(policy.ttl_ms)),
        ("Deduplication window", time(policy.dedup_ms)),
        ("Retention of acked messages", time(policy.retain_ms)),
        ("Maximum messages per partition", limit(policy.messages_max)),
    ];
    Card::new("Policy", Content::Facts(facts.map(|(name, it)| (name, Cell::text(it))).into()))
        .half_width()
}
