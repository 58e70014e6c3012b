//! Setting a schedule. The response has no body; headers carry the next firing time and any
//! warnings.

use crate::api::route::{self, Reply};
use crate::http::Answer;
use client::topic::{Schedule, Topic};
use schemars::SchemaGenerator;
use serde_json::{Value, json};
use std::time::{Duration, UNIX_EPOCH};

const NEXT_TICK: &str = "Tercet-Next-Ms";
const WARNING: &str = "Tercet-Warning";

/// The response to a request that set a schedule.
pub struct ScheduleSet {
    /// The time at which the schedule next fires, since the Unix epoch.
    next: Option<Duration>,
    /// Warnings about the schedule. They quote only numbers and UTC offsets, so they are ASCII and
    /// valid in a header.
    warnings: Vec<String>,
}

/// Sets a schedule, blocking the calling thread.
pub fn set(topic: &Topic, label: &[u8], schedule: Schedule) -> Result<ScheduleSet, client::Error> {
    let warnings = schedule.warnings();
    topic.schedule(label, schedule).wait()?;

    // Ignore a failure to read the next firing time, because the schedule is already set.
    let next = topic.wait_for_next_tick(label).ok().flatten();
    Ok(ScheduleSet { next: next.and_then(|it| it.duration_since(UNIX_EPOCH).ok()), warnings })
}

impl Reply for ScheduleSet {
    fn describe(schemas: &mut SchemaGenerator) -> Value {
        let header = |what: &str| json!({ "description": what, "schema": { "type": "string" } });
        let mut replies = <()>::describe(schemas);
        replies["204"]["headers"] = json!({
            NEXT_TICK: header("The time of the next run, in Unix milliseconds."),
            WARNING: header("A warning of a likely mistake in the interval or the time zone."),
        });
        replies
    }

    fn answer(self) -> Answer {
        let mut answer = ().answer();
        if let Some(next) = self.next {
            route::set(&mut answer, NEXT_TICK, next.as_millis().to_string());
        }
        if !self.warnings.is_empty() {
            route::set(&mut answer, WARNING, self.warnings.join("; "));
        }
        answer
    }
}
