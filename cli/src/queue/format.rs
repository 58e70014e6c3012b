//! Formats policies, queue depths, messages, events and schedules, each as a JSON document and as
//! text.

use crate::output::{add_bytes, name};
use client::text::{format_duration, kebab_case};
use client::topic::{
    Event, Halt, MessageId, NewMessage, Policy, QueueState, Scheduled, Transition,
};
use serde_json::{Value, json};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use wire::text::Readable;

/// The column headings for the rows that [`depth_row`] formats.
pub const HEAD: &str = "    READY IN FLIGHT   DELAYED      DEAD  RETAINED       BYTES   OLDEST  ";
/// The maximum number of payload bytes in a line of text output.
const PAYLOAD_BYTES_MAX: usize = 200;

/// Adds the queue's name to a JSON document.
pub fn with_queue_name(queue: &OsStr, mut document: Value) -> Value {
    document["queue"] = name(queue.as_bytes());
    document
}

pub fn with_payload(mut document: Value, payload: &[u8]) -> Value {
    add_bytes(document.as_object_mut().expect("a document has fields"), "payload", payload);
    document
}

/// Converts a message ID to the form that commands accept: a JSON number for a message in partition
/// 0, and otherwise a string.
pub fn id_of(id: MessageId) -> Value {
    if id.partition == 0 { json!(id.id) } else { json!(id.to_string()) }
}

/// Translates a JSON key or value to the term used in text output. JSON keeps its older names for
/// compatibility.
pub fn term(word: &str) -> &str {
    match word {
        "buried" => "dead-lettered",
        "bury" => "dead-letter",
        "creates" => "auto_create",
        "dead-full" => "dead-letter limit",
        "followed" => "dead-lettered-with-group",
        "group_flights" => "group_in_flight_max",
        "orphaned" => "session-ended",
        "settled" => "repartitioned_to",
        "unsettled" => "unconfirmed",
        other => other,
    }
}

/// Formats a flat document with one field per line.
pub fn fields(document: &Value) -> String {
    let line = |(key, value): (&String, &Value)| {
        format!("{:<19} {}", term(key), term(value.to_string().trim_matches('"')))
    };
    document.as_object().into_iter().flatten().map(line).collect::<Vec<_>>().join("\n")
}

pub fn policy(policy: &Policy) -> Value {
    json!({
        "partitions": policy.partitions,
        "deliveries_max": policy.deliveries_max,
        "backoff_ms": policy.backoff_ms,
        "backoff_ms_max": policy.backoff_ms_max,
        "ageing_ms": policy.ageing_ms,
        "dedup_ms": policy.dedup_ms,
        "ttl_ms": policy.ttl_ms,
        "retain_ms": policy.retain_ms,
        "group_flights": policy.group_flights,
        "group_gap_us": policy.group_gap_us,
        "on_failure": kebab_case(policy.on_failure),
        "when_full": kebab_case(policy.when_full),
        "messages_max": policy.messages_max,
        "bytes_max": policy.bytes_max,
        "dead_max": policy.dead_max,
        "breaker_percent": policy.breaker_percent,
        "breaker_min": policy.breaker_min,
        "breaker_window_ms": policy.breaker_window_ms,
        "breaker_pause_ms": policy.breaker_pause_ms,
        "overflow_min": policy.overflow_min,
        "trace_one_in": policy.trace_one_in,
        "settled": policy.settled,
        "paused": policy.paused,
    })
}

/// Formats the depth of a queue, partition or subscription. The text is a row under [`HEAD`] that
/// ends with `label`.
pub fn depth_row(it: &QueueState<'_>, label: &str) -> (Value, String) {
    let document = json!({
        "ready": it.ready,
        "in_flight": it.in_flight,
        "delayed": it.delayed,
        "dead": it.dead,
        "kept": it.kept,
        "bytes": it.bytes,
        "oldest_ms": it.oldest_ms,
        "waiters": it.waiters,
        "halt": (it.halt != Halt::No).then(|| kebab_case(it.halt)),
    });

    let QueueState { ready, in_flight, delayed, dead, kept, bytes, .. } = it;
    let oldest = format_duration(Duration::from_millis(it.oldest_ms));
    let mut text = format!(
        "{ready:>9} {in_flight:>9} {delayed:>9} {dead:>9} {kept:>9} {bytes:>11} {oldest:>8}  {label}"
    );
    if let Some(halt) = document["halt"].as_str() {
        text += &format!(" (halted: {})", term(halt));
    }
    (document, text)
}

pub fn message(it: &NewMessage) -> (Value, String) {
    let headers = it.headers.iter().map(|(key, value)| (String::from_utf8_lossy(key), name(value)));
    let history = it.history.iter().map(|step| {
        let consumer = format!("{:016x}", step.consumer);
        json!({ "event": kebab_case(step.event), "after_ms": step.after_ms, "consumer": consumer })
    });
    let document = json!({
        "id": id_of(it.id),
        "first_id": id_of(it.first),
        "delivery": it.delivery,
        "failures": it.failures,
        "priority": it.priority,
        "state": kebab_case(it.stage),
        "age_ms": it.age.as_millis(),
        "due_ms": it.due.as_millis(),
        "group": name(&it.group),
        "tag": name(&it.tag),
        "headers": headers.collect::<Value>(),
        "history": history.collect::<Value>(),
    });

    (with_payload(document, &it.payload), message_text(it))
}

/// Formats a message as one line, with a long payload truncated.
fn message_text(it: &NewMessage) -> String {
    let mut text = format!("{} {}", it.id, kebab_case(it.stage));
    if !it.due.is_zero() {
        text += &format!(" for {}", format_duration(it.due));
    }
    text += &format!(", priority {}, {} old", it.priority, format_duration(it.age));

    for (what, label) in [("group", &it.group), ("tag", &it.tag)] {
        if !label.is_empty() {
            text += &format!(", {what} {}", label.readable());
        }
    }
    if let Some(last) = it.history.last() {
        text += &format!(", {} failure(s), last {}", it.failures, term(&kebab_case(last.event)));
    }

    let (head, rest) = it.payload.split_at(it.payload.len().min(PAYLOAD_BYTES_MAX));
    text += &format!(": {}", head.readable());
    if !rest.is_empty() {
        text += &format!("... ({} bytes)", it.payload.len());
    }
    text
}

/// Formats one recorded event of a message in `partition`.
pub fn transition(partition: u32, it: &Transition) -> (Value, String) {
    let id = MessageId { partition, id: it.id };
    let event = kebab_case(it.event);
    let index = it.index;
    let ago = format_duration(Duration::from_micros(it.ago_us));

    let mut document =
        json!({ "id": id_of(id), "event": event, "index": index, "ago_us": it.ago_us });
    let mut text = format!("{ago:>7} ago  index {index}  {id} {}", term(&event));

    // `other` is the consumer of a delivery. For other events it is the message's new ID, or 0.
    if it.event == Event::Delivered {
        document["consumer"] = json!(format!("{:016x}", it.other));
        text += &format!(" to {:016x}", it.other);
    } else if it.other > 0 {
        let next = MessageId { partition, id: it.other };
        document["next_id"] = id_of(next);
        text += &format!(", now {next}");
    }
    (document, text)
}

pub fn scheduled(it: &Scheduled) -> (Value, String) {
    let Scheduled { label, schedule, next, pushed, skipped } = it;
    let zone = if schedule.zone.is_empty() { "UTC" } else { &schedule.zone };
    let next_tick_since = |time| next.map(|next| next.duration_since(time).unwrap_or_default());

    let document = json!({
        "label": name(label),
        "when": schedule.when,
        "zone": zone,
        "missed": kebab_case(schedule.missed),
        "priority": schedule.priority,
        "next_ms": next_tick_since(UNIX_EPOCH).map(|it| it.as_millis()),
        "pushed": pushed,
        "skipped": skipped,
    });

    let label = label.readable();
    let when = schedule.when.readable();
    let mut text = format!("{label}: {when} ({zone}), {pushed} pushed, {skipped} skipped");
    if let Some(left) = next_tick_since(SystemTime::now()) {
        text += &format!(", next in {}", format_duration(left));
    }
    (with_payload(document, &schedule.payload), text)
}
