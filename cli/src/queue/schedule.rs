//! `tercet queue schedule set`.

use crate::output::{Failure, Output, name};
use client::topic::{Schedule, Topic};
use jiff::Timestamp;
use serde_json::json;

/// Sets a schedule, and prints the time at which it next fires. Warnings go to standard error, or
/// into the JSON output.
pub fn set(
    topic: &Topic,
    label: &str,
    schedule: Schedule,
    is_interval: bool,
    output: &Output,
) -> Result<(), Failure> {
    // The warnings are about mistakes in an expression that the user wrote: a missing time unit, or
    // a wrong time zone. An interval (`--every`) has a generated expression, and uses no time zone.
    let warnings = if is_interval { Vec::new() } else { schedule.warnings() };
    topic.schedule(label, schedule).wait()?;

    // Ignore a failure to read the next firing time, because the schedule is already set.
    let next_tick = topic.wait_for_next_tick(label).ok().flatten();
    let since_epoch = next_tick.and_then(|it| it.duration_since(std::time::UNIX_EPOCH).ok());
    let next = since_epoch.and_then(|it| Timestamp::UNIX_EPOCH.checked_add(it).ok());

    for warning in &warnings {
        output.note(&format!("warning: {warning}"))?;
    }

    let document = json!({
        "queue": name(topic.name()),
        "label": label,
        "set": true,
        "next_ms": next.map(Timestamp::as_millisecond),
        "warnings": warnings,
    });
    let next = next.map_or(String::new(), |next| format!("; its next tick is at {next}"));
    output.result(&document, &format!("{label} is set{next}"))
}
