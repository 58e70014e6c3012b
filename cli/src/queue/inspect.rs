//! The `tercet queue` commands that inspect queues: `ls`, `stats`, `peek`, `dlq`, `replay`, `tail`
//! and `trace`.

use super::coverage::{Covered, note_other_dead_letters};
use super::format::{self, HEAD};
use super::{Scope, note_if_missing, topic_handle};
use crate::args::topic::{Inspect, SUB_QUEUES};
use crate::output::{Failure, Output, exit, name};
use client::text::{format_duration, kebab_case};
use client::topic::{
    Breakdown, Event, MessageId, Reader, Selection, Stats, SubQueue, SubscriptionStats, Summary,
    Topic, Totals,
};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStringExt;
use std::time::{Duration, Instant, SystemTime};
use wire::queues::subscription::DEFAULT;
use wire::text::Readable;

/// The polling interval of `tail`.
const TAIL_EVERY: Duration = Duration::from_millis(100);
/// The maximum number of priorities, consumers or groups in the text output of `stats`.
const SHARES_MAX: usize = 20;

/// A counter's JSON key, and the function that reads the counter.
type Counter = (&'static str, fn(&Totals) -> u64);

/// The counters that `stats` prints.
const COUNTERS: [Counter; 7] = [
    ("pushed", |it| it.pushed),
    ("delivered", |it| it.delivered),
    ("redelivered", |it| it.redelivered),
    ("acked", |it| it.acked),
    ("buried", |it| it.buried),
    ("expired", |it| it.expired),
    ("duplicates", |it| it.duplicates),
];

pub fn inspect(scope: &Scope<'_>, command: Inspect, output: &Output) -> Result<(), Failure> {
    // For a mistyped name, these commands would otherwise only show an empty queue.
    if let Inspect::Stats { name, .. }
    | Inspect::Peek { name, .. }
    | Inspect::Dlq { name, .. }
    | Inspect::Replay { name, .. } = &command
    {
        note_if_missing(scope, name, output)?;
    }

    match command {
        Inspect::Ls { prefix } => {
            let all = scope.topics().summaries(prefix.unwrap_or_default().into_vec()).wait()?;
            output.note(&format!("{HEAD}QUEUE"))?;
            output.rows(all.iter().map(summary_row))
        }
        Inspect::Stats { name, over } => stats(&topic_handle(scope, &name), over, output),
        Inspect::Peek { name, filter, sub_queue, count } => {
            peek(topic_handle(scope, &name), filter.selection_in(sub_queue), count, output)
        }
        Inspect::Dlq { name, filter, count } => {
            note_other_dead_letters(&topic_handle(scope, &name), output)?;
            peek(topic_handle(scope, &name), filter.selection_in(SubQueue::Dead), count, output)
        }
        Inspect::Replay { name, reader: reader_name, since, from: first_ids, count } => {
            let reader =
                replay_reader(topic_handle(scope, &name), reader_name.as_deref(), since, first_ids);

            // A named reader's position is committed only once the messages are durably printed.
            print_messages(reader, count.unwrap_or(u32::MAX), output, |reader| {
                if reader_name.is_some() {
                    output.sync()?;
                    reader.commit().wait()?;
                }
                Ok(())
            })
        }
        Inspect::Tail { name, last, count } => {
            tail(&topic_handle(scope, &name), last, count, output)
        }
        Inspect::Trace { name, id } => trace(scope, &name, id, output),
    }
}

fn peek(topic: Topic, which: Selection, count: u32, output: &Output) -> Result<(), Failure> {
    print_messages(topic.peek(which), count, output, |_| Ok(()))
}

/// Returns a reader of the topic's retained messages. Each of `first_ids` sets the start in its own
/// partition.
fn replay_reader(
    topic: Topic,
    reader_name: Option<&str>,
    age_max: Option<Duration>,
    first_ids: Vec<MessageId>,
) -> Reader {
    let mut reader = topic.replay().named(reader_name.unwrap_or_default());
    if let Some(since) = age_max.and_then(|age| SystemTime::now().checked_sub(age)) {
        reader = reader.since(since);
    }
    for first_id in first_ids {
        reader = reader.from(first_id);
    }
    reader
}

/// Prints up to `left` messages, and calls `on_printed` after each batch.
fn print_messages(
    mut reader: Reader,
    mut left: u32,
    output: &Output,
    on_printed: impl Fn(&Reader) -> Result<(), Failure>,
) -> Result<(), Failure> {
    while left > 0 {
        let messages = reader.next(left).wait()?;
        if messages.is_empty() {
            break;
        }

        output.rows(messages.iter().map(format::message))?;
        on_printed(&reader)?;
        left = left.saturating_sub(messages.len() as u32);
    }
    Ok(())
}

/// Formats a queue or a topic. The text covers all subscriptions together, as do the document's
/// fields that end with `_total`. Its other counts are those of the default subscription alone.
/// With `--subscription`, both are those of that subscription.
fn summary_row(summary: &Summary) -> (Value, String) {
    let Summary { own: default, total, subscriptions, .. } = summary;
    let label = label_of(summary);

    let (mut document, _default_text) = format::depth_row(default, &label);
    let (total_document, text) = format::depth_row(total, &label);
    for (key, value) in total_document.as_object().into_iter().flatten() {
        document[format!("{key}_total")] = value.clone();
    }

    document["queue"] = name(&summary.name);
    document["topic"] = json!(is_topic(summary));
    document["partitions"] = json!(default.policy.partitions);
    document["subscriptions"] = json!(subscriptions);
    document["default_unread"] = json!(summary.is_default_unread());
    (document, text)
}

/// False for a plain queue, which has no policy and so reports policy version 0.
fn is_topic(summary: &Summary) -> bool {
    summary.own.version > 0
}

/// Returns the last column of a queue's row: its name, and a topic's partitions and subscriptions.
fn label_of(summary: &Summary) -> String {
    let mut label = summary.name.readable();
    if is_topic(summary) {
        label += &format!(", {} partition(s)", summary.own.policy.partitions);
    }
    if summary.subscriptions > 0 {
        label += &format!(", {} named subscription(s)", summary.subscriptions);
    }
    if summary.is_default_unread() {
        label += " (nobody reads the subscription default)";
    }
    label
}

/// Reads the statistics of a topic with those of its named subscriptions, or of one subscription.
fn read_stats(topic: &Topic) -> Result<(Stats, Vec<SubscriptionStats>), Failure> {
    let stats = topic.stats().wait()?;
    let is_whole = stats.total.version > 0 && topic.subscription_name().is_none();
    if !is_whole {
        return Ok((stats, Vec::new()));
    }

    let has_named = topic.subscription_names().wait()?.iter().any(|it| it != DEFAULT);
    let subscriptions = if has_named { topic.subscriptions().wait()? } else { Vec::new() };
    Ok((stats, subscriptions))
}

/// An earlier reading of a topic's counters, from which rates are computed.
struct Baseline {
    summary: Summary,
    seconds_ago: f64,
}

/// Prints a topic's statistics. With `over`, it reads them twice, that far apart, and adds rates.
fn stats(topic: &Topic, over: Option<Duration>, output: &Output) -> Result<(), Failure> {
    let begun = Instant::now();
    let (stats, subscriptions) = read_stats(topic)?;
    let Some(over) = over else { return print_stats(topic, &stats, &subscriptions, None, output) };

    let summary = Summary::of(&stats, &subscriptions);
    std::thread::sleep(over);
    let (later_stats, later_subscriptions) = read_stats(topic)?;
    let baseline = Baseline { summary, seconds_ago: begun.elapsed().as_secs_f64() };
    print_stats(topic, &later_stats, &later_subscriptions, Some(&baseline), output)
}

/// Prints one reading of a topic's statistics, with the rates since `baseline` if there is one.
fn print_stats(
    topic: &Topic,
    stats: &Stats,
    subscriptions: &[SubscriptionStats],
    baseline: Option<&Baseline>,
    output: &Output,
) -> Result<(), Failure> {
    let summary = Summary::of(stats, subscriptions);

    // Each section is added to both the JSON document and the text.
    let (mut document, total_row) = summary_row(&summary);
    document["policy"] = format::policy(&stats.total.policy);
    let mut text = add_depth_tables(&mut document, stats, subscriptions);
    text += &format!("{total_row}\n");

    // The default subscription's own counters are only in the document, so their text is dropped.
    add_counters(&mut document, CounterSet::DefaultSubscription, &summary, baseline);
    text += &add_counters(&mut document, CounterSet::AllSubscriptions, &summary, baseline);

    // Unlike the counters, the breakdowns that follow cover only the default subscription.
    if summary.subscriptions > 0 {
        text += "\n\nThe partitions above and the lines below are of the subscription default. See --subscription.";
    }

    add_breakdowns(topic, &mut document, &mut text)?;
    output.result(&document, &text)
}

/// Adds the depth of each partition and of each subscription to `document`. Returns them as text.
fn add_depth_tables(
    document: &mut Value,
    stats: &Stats,
    subscriptions: &[SubscriptionStats],
) -> String {
    let partitions = stats.partitions.iter().enumerate();
    let (rows, lines): (Vec<_>, Vec<_>) =
        partitions.map(|(at, partition)| format::depth_row(partition, &format!("#{at}"))).unzip();
    document["by_partition"] = json!(rows);
    let mut text = format!("{HEAD}PARTITION\n{}\n", lines.join("\n"));

    let (rows, lines): (Vec<_>, Vec<_>) =
        subscriptions.iter().map(super::subscription::row).unzip();
    document["by_subscription"] = json!(rows);
    if !rows.is_empty() {
        text += &format!("{HEAD}SUBSCRIPTION\n{}\n", lines.join("\n"));
    }
    text
}

/// Reads the statistics by priority, by consumer and by group, and adds them to both outputs.
fn add_breakdowns(topic: &Topic, document: &mut Value, text: &mut String) -> Result<(), Failure> {
    let priorities = topic.priorities().wait()?.into_iter();
    let priorities = priorities.map(|(priority, share)| (json!(priority), share));
    document["by_priority"] = shares("priority", priorities.collect(), text);

    let consumers = topic.consumers().wait()?.into_iter();
    let consumers = consumers.map(|(id, share)| (json!(format!("{id:016x}")), share));
    document["by_consumer"] = shares("consumer", consumers.collect(), text);

    let mut groups: Vec<_> =
        topic.groups().wait()?.iter().map(|(group, share)| (name(group), *share)).collect();
    groups.sort_by_key(|(_, share)| std::cmp::Reverse(share.oldest));
    document["by_group"] = shares("group", groups, text);
    Ok(())
}

/// One of the two sets of counters in a [`Summary`]. With `--subscription`, both sets are those of
/// that subscription.
#[derive(Clone, Copy)]
enum CounterSet {
    DefaultSubscription,
    AllSubscriptions,
}

impl CounterSet {
    fn in_summary(self, summary: &Summary) -> &Totals {
        match self {
            CounterSet::DefaultSubscription => &summary.own.totals,
            CounterSet::AllSubscriptions => &summary.total.totals,
        }
    }

    fn json_key_suffix(self) -> &'static str {
        match self {
            CounterSet::DefaultSubscription => "",
            CounterSet::AllSubscriptions => "_total",
        }
    }
}

/// Adds a set of counters to `document`, with their rates since `baseline` if there is one. Returns
/// them as text.
fn add_counters(
    document: &mut Value,
    set: CounterSet,
    summary: &Summary,
    baseline: Option<&Baseline>,
) -> String {
    let totals = set.in_summary(summary);
    let suffix = set.json_key_suffix();

    let mut text = String::new();
    for (counter, read) in COUNTERS {
        let count = read(totals);
        document["totals"][format!("{counter}{suffix}")] = json!(count);
        text += &format!("\n{:<14}{count:>10}", format::term(counter));

        if let Some(baseline) = baseline {
            let earlier_count = read(set.in_summary(&baseline.summary));
            let rate = count.saturating_sub(earlier_count) as f64 / baseline.seconds_ago;
            document["rates"][format!("{counter}{suffix}")] = json!(rate);
            text += &format!("{rate:>12.1}/s");
        }
    }

    // `totals` has the sum of all dwell times, each from a message's push to its first delivery.
    let first_deliveries = totals.delivered.saturating_sub(totals.redelivered);
    let dwell_us = totals.dwell_us / first_deliveries.max(1);
    document[format!("dwell_us{suffix}")] = json!(dwell_us);
    text + &format!("\nmean dwell    {:>10.1?}", Duration::from_micros(dwell_us))
}

/// Appends a line for each priority, consumer or group to `text`, and returns the statistics as
/// JSON.
fn shares(dimension: &str, all: Vec<(Value, Breakdown)>, text: &mut String) -> Value {
    for (key, Breakdown { messages, oldest, dwell }) in all.iter().take(SHARES_MAX) {
        *text += &format!("\n{dimension} {key}: {messages} message(s)");
        if !oldest.is_zero() {
            *text += &format!(", oldest {}", format_duration(*oldest));
        }
        if !dwell.is_zero() {
            *text += &format!(", dwell {dwell:.1?}");
        }
    }
    if all.len() > SHARES_MAX {
        *text += &format!("\nand {} more", all.len() - SHARES_MAX);
    }

    let rows = all.into_iter().map(|(key, share)| {
        let oldest = share.oldest.as_millis();
        let dwell = share.dwell.as_micros();
        json!({ dimension: key, "messages": share.messages, "oldest_ms": oldest, "dwell_us": dwell })
    });
    rows.collect()
}

/// Prints the `last` most recent events and then new ones, until `count` events are printed.
fn tail(topic: &Topic, last: usize, count: Option<usize>, output: &Output) -> Result<(), Failure> {
    let policy = topic.policy().wait()?;
    let is_tracing = policy.is_some_and(|policy| policy.trace_one_in > 0);
    if !is_tracing {
        let what = "tracing is off for this queue. Enable it with `tercet queue configure NAME --trace-one-in 1`";
        return Err(Failure::Other(exit::NOT_THERE, what.into()));
    }

    let mut tail = topic.tail();
    let mut left = count.unwrap_or(usize::MAX);
    let mut is_first_read = true;
    loop {
        let mut events = match tail.read().wait() {
            Ok(events) => events,
            Err(error) if error.is_transient() => {
                output.note(&format!("tercet: continuing after an error: {error}"))?;
                continue;
            }
            Err(error) => return Err(error.into()),
        };

        // Print the oldest event first. Only the first read has past events, which `last` limits.
        events.sort_by_key(|(_, event)| std::cmp::Reverse(event.ago_us));
        let skipped = if is_first_read { events.len().saturating_sub(last) } else { 0 };
        let events = &events[skipped..];
        is_first_read = false;

        let shown = events.iter().take(left);
        output.rows(shown.map(|(id, event)| format::transition(id.partition, event)))?;

        left = left.saturating_sub(events.len());
        if left == 0 {
            return Ok(());
        }
        std::thread::sleep(TAIL_EVERY);
    }
}

/// Prints a message's events and its present state, in each subscription that the command covers.
/// A named subscription has its own copy of the message, with a different id.
fn trace(scope: &Scope<'_>, queue: &OsStr, id: MessageId, output: &Output) -> Result<(), Failure> {
    let covered = Covered::of(scope, queue)?;
    covered.note(output)?;
    let copy_ids = copy_ids_by_subscription(&topic_handle(scope, queue), &covered, id);

    let mut rows = Vec::new();
    for topic in covered.handles() {
        let subscription = topic.subscription_name().unwrap_or(DEFAULT);
        let found = trace_message_or_copy(topic, id, copy_ids.get(subscription))?;
        for (mut document, mut text) in found {
            document["subscription"] = name(subscription);
            if scope.covers_all {
                text = format!("{}: {text}", subscription.readable());
            }
            rows.push((document, text));
        }
    }

    if rows.is_empty() {
        let what = format!("message {id} was not found and has no recorded events");
        return Err(Failure::Other(exit::NOT_THERE, what));
    }
    output.rows(rows.into_iter())
}

/// Returns the known ids of a message's copies. Each named subscription has a copy with its own id.
fn copy_ids_by_subscription(
    topic: &Topic,
    covered: &Covered,
    id: MessageId,
) -> BTreeMap<Vec<u8>, MessageId> {
    let covers_named = covered.handles().iter().any(|it| it.subscription_name().is_some());
    if !covers_named {
        return BTreeMap::new();
    }

    // Ignore a failure: a caller with rights on only one subscription passes its own copy's id.
    topic.copies(id).wait().unwrap_or_default()
}

/// Traces a message in one subscription. If nothing is found under `id`, traces the subscription's
/// copy of that message instead. `known_copy_id` saves the search for the copy.
fn trace_message_or_copy(
    topic: &Topic,
    id: MessageId,
    known_copy_id: Option<&MessageId>,
) -> Result<Vec<(Value, String)>, Failure> {
    let rows = trace_in(topic, id)?;
    if !rows.is_empty() {
        return Ok(rows);
    }

    match copy_in(topic, id, known_copy_id)? {
        Some(copy_id) => trace_in(topic, copy_id),
        None => Ok(Vec::new()),
    }
}

/// Returns the id of a named subscription's copy of the message that was pushed with `id`.
fn copy_in(
    topic: &Topic,
    id: MessageId,
    traced: Option<&MessageId>,
) -> Result<Option<MessageId>, Failure> {
    if traced.is_some() || topic.subscription_name().is_none() {
        return Ok(traced.copied());
    }
    match topic.find(id, SubQueue::Live).wait()? {
        None => Ok(topic.find(id, SubQueue::Dead).wait()?),
        live => Ok(live),
    }
}

/// Formats a message's transitions and its present state in one subscription.
fn trace_in(topic: &Topic, id: MessageId) -> Result<Vec<(Value, String)>, Failure> {
    let steps = topic.trace(id).wait()?;
    let mut rows: Vec<_> = steps.iter().map(|it| format::transition(id.partition, it)).collect();

    // A message can get a new ID. Look for it under the last one that the trace records.
    let moved = steps.iter().rfind(|it| it.event != Event::Delivered && it.other > 0);
    let id = MessageId { id: moved.map_or(id.id, |it| it.other), ..id };
    for sub_queue in SubQueue::ALL {
        for message in topic.peek(Selection::of(*sub_queue).id(id)).next(1).wait()? {
            let (mut document, text) = format::message(&message);
            document["side"] = json!(kebab_case(sub_queue));
            let sub_queue = SUB_QUEUES[usize::from(sub_queue.number())];
            rows.push((document, format!("in the {sub_queue} sub-queue: {text}")));
        }
    }
    Ok(rows)
}
