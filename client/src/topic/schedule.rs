//! Schedules: the cluster sends a message at each tick. They live in partition 0.

use super::{Missed, Topic};
use crate::pending::Pending;
use crate::queue::PRIORITY;
use crate::several::Several;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};
use wire::Call;
use wire::message::QueueSchedule;
use wire::queues::{self, Shown};

/// Where the system keeps its time zones, unless `TZDIR` says otherwise.
const ZONES: &str = "/usr/share/zoneinfo";

/// When a message is sent, and which.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Schedule {
    /// Five fields of cron, or `@every` and milliseconds.
    pub when: String,
    /// A name such as `Europe/Berlin`, or the rule of a POSIX `TZ`; nothing = UTC. A name becomes the rule that this machine has for it:
    /// when the law changes, set the schedule again.
    pub zone: String,
    /// What is sent for ticks that were missed.
    pub missed: Missed,
    /// That of the messages.
    pub priority: u8,
    /// That of the messages, 4 KiB at most.
    pub payload: Vec<u8>,
}

/// A schedule that a topic has.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scheduled {
    /// What it is called.
    pub label: Vec<u8>,
    /// What it does.
    pub schedule: Schedule,
    /// Its next tick, once that is worked out.
    pub next: Option<SystemTime>,
    /// Messages that it sent.
    pub pushed: u64,
    /// Times that it sent nothing.
    pub skipped: u64,
}

impl Schedule {
    /// By five fields of cron, in UTC, with one message for all missed ticks.
    pub fn cron(line: impl Into<String>, payload: impl Into<Vec<u8>>) -> Schedule {
        let (when, payload) = (line.into(), payload.into());
        Schedule { when, zone: String::new(), missed: Missed::Once, priority: PRIORITY, payload }
    }

    /// The same at each multiple of an interval.
    pub fn every(interval: Duration, payload: impl Into<Vec<u8>>) -> Schedule {
        Schedule::cron(format!("@every {}", interval.as_millis()), payload)
    }
}

impl Topic {
    /// Sets a schedule, in place of one of the same label. If it can't be read the code is `BadSchedule`.
    pub fn schedule(&self, label: impl Into<Vec<u8>>, schedule: Schedule) -> Several<()> {
        let label = label.into();
        let schedule =
            Schedule { zone: rule_of(&schedule.zone).unwrap_or(schedule.zone), ..schedule };
        self.steps(|topic| async move {
            if schedule.when.is_empty() {
                return Err(topic.invalid("schedule in queue", "say when it ticks"));
            }
            topic.known().await?;
            topic.set_schedule(&label, &schedule).await
        })
    }

    /// Ends a schedule. If there is none the code is `ScheduleUnknown`.
    pub fn unschedule(&self, label: impl AsRef<[u8]>) -> Pending<()> {
        self.set_schedule(label.as_ref(), &Schedule::cron("", ""))
    }

    /// Its schedules.
    pub fn schedules(&self) -> Several<Vec<Scheduled>> {
        self.steps(|topic| async move {
            let (mut all, mut cursor) = (Vec::new(), 0);
            loop {
                let page = topic.show(0, Shown::Schedules, cursor).await?;
                all.extend(page.rows()?.into_iter().map(scheduled));
                cursor = page.cursor;
                if cursor == 0 {
                    return Ok(all);
                }
            }
        })
    }

    fn set_schedule(&self, label: &[u8], schedule: &Schedule) -> Pending<()> {
        let Schedule { missed, priority, ref payload, ref when, ref zone } = *schedule;
        let (call, name, when, zone) = (Call::NONE, self.name(), when.as_bytes(), zone.as_bytes());
        self.tell(QueueSchedule { call, priority, missed, name, label, when, zone, payload })
    }
}

fn scheduled(row: queues::Schedule<'_>) -> Scheduled {
    let queues::Schedule { next_ms, pushed, skipped, priority, missed, .. } = row;
    let [when, zone] = [row.when, row.zone].map(|it| String::from_utf8_lossy(it).into_owned());
    let schedule = Schedule { when, zone, missed, priority, payload: row.payload.to_vec() };
    let next = (next_ms > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_millis(next_ms));
    Scheduled { label: row.label.to_vec(), schedule, next, pushed, skipped }
}

/// The rule of a zone that the system knows by this name: the last line of its file (RFC 8536, section 3.3).
fn rule_of(zone: &str) -> Option<String> {
    if zone == "UTC" {
        return Some(String::new());
    }
    if zone.starts_with('/') || zone.contains('.') {
        return None;
    }
    let zones = std::env::var_os("TZDIR").map_or(PathBuf::from(ZONES), PathBuf::from);
    let file = std::fs::read(zones.join(zone)).ok()?;
    let rule =
        file.strip_prefix(b"TZif")?.strip_suffix(b"\n")?.rsplit(|byte| *byte == b'\n').next()?;
    String::from_utf8(rule.to_vec()).ok().filter(|rule| !rule.is_empty())
}
