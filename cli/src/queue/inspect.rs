//! The `tercet queue` commands that inspect queues: `ls`, `stats`, `peek`, `dlq`, `replay`, `tail` and `trace`.

use super::format::{self, HEAD};
use super::{Scope, note_if_missing, topic};
use crate::args::topic::{Inspect, SUB_QUEUES};
use crate::output::{Failure, Output, exit, name};
use client::text::{format_duration, kebab_case};
use client::topic::{
    Breakdown, Event, MessageId, Reader, Selection, Stats, SubQueue, Topic, Totals,
};
use serde_json::{Value, json};
use std::os::unix::ffi::OsStringExt;
use std::time::{Duration, Instant, SystemTime};
use wire::text::Readable;

/// The polling interval of `tail`.
const TAIL_EVERY: Duration = Duration::from_millis(100);
/// The maximum number of priorities, consumers or groups in the text output of `stats`.
const SHARES_MAX: usize = 20;

pub fn inspect(client: &Scope<'_>, command: Inspect, output: &Output) -> Result<(), Failure> {
    let peek = |topic: Topic, which, count| read(topic.peek(which), count, output, |_| Ok(()));
    if let Inspect::Stats { name, .. }
    | Inspect::Peek { name, .. }
    | Inspect::Dlq { name, .. }
    | Inspect::Replay { name, .. } = &command
    {
        note_if_missing(client, name, output)?;
    }
    match command {
        Inspect::Ls { prefix } => {
            let all = client.topics().list(prefix.unwrap_or_default().into_vec()).wait()?;
            output.note(&format!("{HEAD}QUEUE"))?;
            output.rows(all.iter().map(summed))
        }
        Inspect::Stats { name, over } => stats(&topic(client, &name), over, output),
        Inspect::Peek { name, filter, sub_queue, count } => {
            peek(topic(client, &name), filter.of(sub_queue), count)
        }
        Inspect::Dlq { name, filter, count } => {
            peek(topic(client, &name), filter.of(SubQueue::Dead), count)
        }
        Inspect::Replay { name, reader, since, from, count } => {
            let since = since.and_then(|ago| SystemTime::now().checked_sub(ago));
            let replay = topic(client, &name).replay().named(reader.clone().unwrap_or_default());
            let replay =
                from.into_iter().fold(since.into_iter().fold(replay, Reader::since), Reader::from);
            read(replay, count.unwrap_or(u32::MAX), output, |replay| {
                if reader.is_some() {
                    output.sync()?;
                    replay.commit().wait()?;
                }
                Ok(())
            })
        }
        Inspect::Tail { name, last, count } => tail(&topic(client, &name), last, count, output),
        Inspect::Trace { name, id } => trace(&topic(client, &name), id, output),
    }
}

fn read(
    mut reader: Reader,
    mut left: u32,
    output: &Output,
    printed: impl Fn(&Reader) -> Result<(), Failure>,
) -> Result<(), Failure> {
    while left > 0 {
        let messages = reader.next(left).wait()?;
        if messages.is_empty() {
            break;
        }
        output.rows(messages.iter().map(format::message))?;
        printed(&reader)?;
        left = left.saturating_sub(messages.len() as u32);
    }
    Ok(())
}

fn summed(stats: &Stats) -> (Value, String) {
    let (is_topic, partitions) = (stats.total.version > 0, stats.total.policy.partitions);
    let mut label = stats.name.readable();
    label.extend(is_topic.then(|| format!(", {partitions} partition(s)")));
    let (mut document, text) = format::standing(&stats.total, &label);
    document["queue"] = name(&stats.name);
    (document["topic"], document["partitions"]) = (json!(is_topic), json!(partitions));
    (document, text)
}

fn stats(topic: &Topic, over: Option<Duration>, output: &Output) -> Result<(), Failure> {
    let (begun, mut stats) = (Instant::now(), topic.stats().wait()?);
    let before = counts(&stats.total.totals);
    if let Some(over) = over {
        std::thread::sleep(over);
        stats = topic.stats().wait()?;
    }
    let (seconds, totals) = (begun.elapsed().as_secs_f64(), stats.total.totals);
    let (mut document, sum) = summed(&stats);
    let parts =
        stats.partitions.iter().enumerate().map(|(at, it)| format::standing(it, &format!("#{at}")));
    let (parts, lines): (Vec<_>, Vec<_>) = parts.unzip();
    (document["by_partition"], document["policy"]) =
        (json!(parts), format::policy(&stats.total.policy));
    let mut text = format!("{HEAD}PARTITION\n{}\n{sum}\n", lines.join("\n"));
    for ((what, count), (_, before)) in counts(&totals).into_iter().zip(before) {
        document["totals"][what] = json!(count);
        text += &format!("\n{:<14}{count:>10}", format::term(what));
        if over.is_some() {
            let rate = count.saturating_sub(before) as f64 / seconds;
            document["rates"][what] = json!(rate);
            text += &format!("{rate:>12.1}/s");
        }
    }
    let dwell_us = totals.dwell_us / totals.delivered.saturating_sub(totals.redelivered).max(1);
    document["dwell_us"] = json!(dwell_us);
    text += &format!("\nmean dwell    {:>10.1?}", Duration::from_micros(dwell_us));
    let priorities = topic.priorities().wait()?.into_iter().map(|(it, share)| (json!(it), share));
    document["by_priority"] = shares("priority", priorities.collect(), &mut text);
    let consumers = topic
        .consumers()
        .wait()?
        .into_iter()
        .map(|(it, share)| (json!(format!("{it:016x}")), share));
    document["by_consumer"] = shares("consumer", consumers.collect(), &mut text);
    let mut groups: Vec<_> =
        topic.groups().wait()?.iter().map(|(it, share)| (name(it), *share)).collect();
    groups.sort_by_key(|(_, share)| std::cmp::Reverse(share.oldest));
    document["by_group"] = shares("group", groups, &mut text);
    output.result(&document, &text)
}

fn counts(it: &Totals) -> [(&'static str, u64); 7] {
    [
        ("pushed", it.pushed),
        ("delivered", it.delivered),
        ("redelivered", it.redelivered),
        ("acked", it.acked),
        ("buried", it.buried),
        ("expired", it.expired),
        ("duplicates", it.duplicates),
    ]
}

/// Appends a line for each priority, consumer or group to `text`, and returns the statistics as JSON.
fn shares(of: &str, all: Vec<(Value, Breakdown)>, text: &mut String) -> Value {
    for (key, Breakdown { messages, oldest, dwell }) in all.iter().take(SHARES_MAX) {
        *text += &format!("\n{of} {key}: {messages} message(s)");
        text.extend((!oldest.is_zero()).then(|| format!(", oldest {}", format_duration(*oldest))));
        text.extend((!dwell.is_zero()).then(|| format!(", dwell {dwell:.1?}")));
    }
    text.extend((all.len() > SHARES_MAX).then(|| format!("\nand {} more", all.len() - SHARES_MAX)));
    let rows = all.into_iter().map(|(key, it)| {
        let (oldest, dwell) = (it.oldest.as_millis(), it.dwell.as_micros());
        json!({ of: key, "messages": it.messages, "oldest_ms": oldest, "dwell_us": dwell })
    });
    rows.collect()
}

fn tail(
    topic: &Topic,
    mut last: usize,
    count: Option<usize>,
    output: &Output,
) -> Result<(), Failure> {
    if topic.policy().wait()?.is_none_or(|policy| policy.trace_one_in == 0) {
        let what = "tracing is off for this queue. Enable it with `tercet queue configure NAME --trace-one-in 1`";
        return Err(Failure::Other(exit::NOT_THERE, what.into()));
    }
    let (mut tail, mut left) = (topic.tail(), count.unwrap_or(usize::MAX));
    loop {
        let mut steps = match tail.read().wait() {
            Err(error) if error.is_transient() => {
                output.note(&format!("tercet: continuing after an error: {error}"))?;
                continue;
            }
            steps => steps?,
        };
        steps.sort_by_key(|(_, step)| std::cmp::Reverse(step.ago_us));
        let steps = &steps[steps.len().saturating_sub(last)..];
        output
            .rows(steps.iter().take(left).map(|(id, it)| format::transition(id.partition, it)))?;
        (left, last) = (left.saturating_sub(steps.len()), usize::MAX);
        if left == 0 {
            return Ok(());
        }
        std::thread::sleep(TAIL_EVERY);
    }
}

fn trace(topic: &Topic, id: MessageId, output: &Output) -> Result<(), Failure> {
    let steps = topic.trace(id).wait()?;
    let mut rows: Vec<_> = steps.iter().map(|it| format::transition(id.partition, it)).collect();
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
    if rows.is_empty() {
        let what = format!("message {id} was not found and has no recorded events");
        return Err(Failure::Other(exit::NOT_THERE, what));
    }
    output.rows(rows.into_iter())
}
