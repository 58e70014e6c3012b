//! Schedules, which make the cluster send a recurring message to a topic. They are stored in the
//! topic's partition 0.

use super::{Missed, Topic};
use crate::queues::PRIORITY;
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::path::PathBuf;
use std::time::{Duration, Instant, SystemTime};
use wire::message::QueueSchedule;
use wire::queues::{self, QueueReport};
use wire::{Call, Code};

/// The directory of the system's time zones, unless `TZDIR` overrides it.
const ZONES: &str = "/usr/share/zoneinfo";
/// The timeout of [`Topic::wait_for_next_tick`].
const NEXT_TICK_WITHIN: Duration = Duration::from_secs(2);
/// The interval at which [`Topic::wait_for_next_tick`] polls.
const NEXT_TICK_PAUSE: Duration = Duration::from_millis(10);

/// A schedule on which the cluster sends a recurring message. Each scheduled time is called a tick.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Schedule {
    /// The times at which the schedule sends a message: five cron fields, a nickname such as
    /// `@daily`, or `@every` with an interval such as `5m`. An interval without a unit is in
    /// milliseconds.
    pub when: String,
    /// A time zone name such as `Europe/Berlin`, a POSIX `TZ` rule, or empty for UTC. The nodes
    /// know every offset change of a named zone. If the cluster's feature level is below 14, the
    /// client replaces a name with the zone's latest rule from this host's time zone database.
    pub zone: String,
    /// The policy for scheduled sends whose time was missed.
    pub missed: Missed,
    /// The priority of the messages.
    pub priority: u8,
    /// The payload of the messages, at most 4 KiB.
    pub payload: Vec<u8>,
}

/// A topic's stored schedule, with its status.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Scheduled {
    /// The schedule's name.
    pub label: Vec<u8>,
    /// The schedule's definition.
    pub schedule: Schedule,
    /// The time of the next tick, once the leader has computed it.
    pub next: Option<SystemTime>,
    /// The number of messages that this schedule has sent.
    pub pushed: u64,
    /// The number of times that the schedule was due but sent no message.
    pub skipped: u64,
}

impl Schedule {
    /// Creates a schedule from five cron fields, in UTC. If ticks are missed, the schedule sends a
    /// single message in place of all of them.
    pub fn cron(expression: impl Into<String>, payload: impl Into<Vec<u8>>) -> Schedule {
        let when = expression.into();
        let payload = payload.into();
        Schedule { when, zone: String::new(), missed: Missed::Once, priority: PRIORITY, payload }
    }

    /// Like `cron`, but ticks at each multiple of `interval`.
    pub fn every(interval: Duration, payload: impl Into<Vec<u8>>) -> Schedule {
        Schedule::cron(format!("@every {}", interval.as_millis()), payload)
    }

    /// Returns warnings about syntax that is valid but often unintended, for programs that accept
    /// schedules from users.
    pub fn warnings(&self) -> Vec<String> {
        [bare_interval(&self.when), inverted_offset(&self.zone)].into_iter().flatten().collect()
    }
}

/// Returns a warning for an interval without a unit, such as `@every 60`, which means milliseconds.
fn bare_interval(when: &str) -> Option<String> {
    let ms: u64 = when.trim().strip_prefix("@every")?.trim().parse().ok()?;
    Some(format!(
        "@every {ms} means every {ms} milliseconds. Write a unit: @every {ms}ms or @every {ms}s"
    ))
}

/// Returns a warning for zones such as `UTC+2`, `GMT-5` and `Etc/GMT+2`. POSIX inverts the usual
/// sign, so `UTC+2` means two hours behind UTC.
fn inverted_offset(zone: &str) -> Option<String> {
    let upper = zone.to_ascii_uppercase();
    let offset = ["UTC", "GMT", "ETC/GMT"].iter().find_map(|name| upper.strip_prefix(name))?;
    let is_offset = offset.chars().all(|c| c.is_ascii_digit() || "+-:".contains(c));
    if !is_offset || !offset.contains(|c| ('1'..='9').contains(&c)) {
        return None;
    }

    let (side, sign) = if offset.starts_with('-') { ("east", '+') } else { ("west", '-') };
    let hours = offset.trim_start_matches(['+', '-']);
    let name = &zone[..zone.len() - offset.len()];
    Some(format!(
        "the zone {zone} is {hours} h {side} of Greenwich, since POSIX inverts the sign. For the other side write {name}{sign}{hours}, or a name such as Europe/Berlin"
    ))
}

impl Topic {
    /// Stores a schedule, replacing any with the same label. Fails with `BadSchedule` if the
    /// schedule cannot be parsed.
    pub fn schedule(&self, label: impl Into<Vec<u8>>, schedule: Schedule) -> Operation<()> {
        let label = label.into();

        // A stored schedule has an empty zone for UTC.
        let zone = if schedule.zone == "UTC" { String::new() } else { schedule.zone };
        let posix_rule = rule_of(&zone);
        let schedule = Schedule { zone, ..schedule };

        self.operation(|topic| async move {
            topic.check_not_subscription("change schedule of queue")?;
            if schedule.when.is_empty() {
                return Err(topic.invalid(
                    "change schedule of queue",
                    "the schedule is empty. Give a cron expression or an interval",
                ));
            }

            // Looking up the policy creates the topic, if it is missing and may be created.
            topic.look_up_policy().await?;
            match (topic.set_schedule(&label, &schedule).await, posix_rule) {
                // Retry with this host's POSIX rule in place of the zone's name. The cluster's
                // feature level may be too low for zone names, or the nodes may not know this name.
                (Err(Error::Refused { code: Code::BadSchedule, .. }), Some(posix_rule)) => {
                    topic.set_schedule(&label, &Schedule { zone: posix_rule, ..schedule }).await
                }
                (outcome, _) => outcome,
            }
        })
    }

    /// Blocks until the leader has computed a schedule's next tick, which it does right after the
    /// schedule is stored, and returns that time. Returns `None` if there is no such schedule, or
    /// after 2 s.
    ///
    /// # Errors
    /// See [`Topic::schedules`].
    pub fn wait_for_next_tick(&self, label: impl AsRef<[u8]>) -> Result<Option<SystemTime>, Error> {
        let begun = Instant::now();
        loop {
            match self.schedules().wait()?.into_iter().find(|it| it.label == label.as_ref()) {
                Some(Scheduled { next: None, .. }) if begun.elapsed() < NEXT_TICK_WITHIN => {
                    std::thread::sleep(NEXT_TICK_PAUSE);
                }
                found => return Ok(found.and_then(|it| it.next)),
            }
        }
    }

    /// Removes a schedule. Fails with `ScheduleUnknown` if the schedule does not exist.
    pub fn unschedule(&self, label: impl AsRef<[u8]>) -> Pending<()> {
        self.set_schedule(label.as_ref(), &Schedule::cron("", ""))
    }

    /// Lists the topic's schedules.
    pub fn schedules(&self) -> Operation<Vec<Scheduled>> {
        self.operation(|topic| async move {
            let mut all = Vec::new();
            let mut cursor = 0;
            loop {
                let page = topic.show(0, QueueReport::Schedules, cursor).await?;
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
        self.execute(QueueSchedule {
            call: Call::NONE,
            priority,
            missed,
            name: self.name(),
            label,
            when: when.as_bytes(),
            zone: zone.as_bytes(),
            payload,
        })
    }
}

fn scheduled(row: queues::Schedule<'_>) -> Scheduled {
    let queues::Schedule { next_ms, pushed, skipped, priority, missed, .. } = row;
    let when = String::from_utf8_lossy(row.when).into_owned();
    let zone = String::from_utf8_lossy(row.zone).into_owned();
    let schedule = Schedule { when, zone, missed, priority, payload: row.payload.to_vec() };
    let next = (next_ms > 0).then(|| SystemTime::UNIX_EPOCH + Duration::from_millis(next_ms));
    Scheduled { label: row.label.to_vec(), schedule, next, pushed, skipped }
}

/// Returns the POSIX `TZ` rule of a named time zone, from the last line of this host's zone file
/// (RFC 8536, section 3.3).
fn rule_of(zone: &str) -> Option<String> {
    if zone.is_empty() || zone.starts_with('/') || zone.contains('.') {
        return None;
    }

    let zones = std::env::var_os("TZDIR").map_or(PathBuf::from(ZONES), PathBuf::from);
    let file = std::fs::read(zones.join(zone)).ok()?;
    let lines = file.strip_circumfix(b"TZif", b"\n")?;
    let rule = lines.rsplit(|byte| *byte == b'\n').next()?;
    String::from_utf8(rule.to_vec()).ok().filter(|rule| !rule.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn warnings(when: &str, zone: &str) -> String {
        Schedule { zone: zone.into(), ..Schedule::cron(when, "") }.warnings().join("\n")
    }

    #[test]
    fn a_bare_interval_and_an_offset_from_utc_are_warned_of_and_nothing_else() {
        assert!(warnings("@every 60", "").contains("60 milliseconds"));
        for (zone, side, other) in [
            ("UTC+2", "2 h west", "UTC-2"),
            ("gmt-5:30", "5:30 h east", "gmt+5:30"),
            ("Etc/GMT+2", "west", "Etc/GMT-2"),
        ] {
            let warning = warnings("@daily", zone);
            assert!(warning.contains(side) && warning.contains(other), "{warning}");
        }
        for zone in ["", "UTC", "GMT+0", "Europe/Berlin", "JST-9", "GMT0BST,M3.5.0/1,M10.5.0"] {
            assert_eq!(warnings("@every 60s", zone), "", "{zone}");
        }
    }
}
