//! A producer of numbered jobs, and consumers that wait for them in a list or a sorted set.
//!
//! They check that:
//!
//! - A job is delivered at most once, and only if its push may have been applied.
//! - An acknowledged job is delivered, unless a connection ends while a pop can have taken it.
//! - A pop answers nil only at its timeout, and only if it can have found no job.
//! - A pop never has an unknown outcome.

use super::Shared;
use super::users::{Answer, User, Way};
use engine::time::{Duration, Time};
use std::collections::BTreeMap;
use wire::cache::redis::Epoch;

const KEY: &str = "{jobs}waiting";
/// The number of acknowledged jobs at which the producer pauses.
const WAITING_MAX: usize = 10;

/// The record of all jobs.
#[derive(Default)]
pub(super) struct Jobs {
    /// True if they wait in a sorted set.
    is_sorted: bool,
    /// The jobs that may be in the collection, each with the time of its acknowledgement.
    open: BTreeMap<u64, Option<Time>>,
    sent: u64,
    /// The number of pops whose connection has ended, and that can have taken a job.
    may_be_lost: usize,
    /// The times at which each pop that answered nil was sent and answered.
    misses: Vec<(Time, Time)>,
}

#[derive(Default)]
pub(super) struct Producer {
    pending: Option<u64>,
    next_at: Time,
}

#[derive(Default)]
pub(super) struct Consumer {
    pending: Option<Pop>,
    next_at: Time,
    answered_at: Time,
}

struct Pop {
    sent_at: Time,
    timeout: Duration,
    /// The number of jobs that had been sent before it, if none of them was open.
    sent_before: Option<u64>,
    has_waited: bool,
}

impl Jobs {
    pub fn new(is_sorted: bool) -> Jobs {
        Jobs { is_sorted, ..Jobs::default() }
    }

    /// The number of acknowledged jobs that must still be delivered.
    pub fn count_due(&self) -> usize {
        self.open.values().flatten().count().saturating_sub(self.may_be_lost)
    }

    fn on_delivered(&mut self, job: u64, pop: &Pop) -> Result<(), String> {
        let acknowledged_at = self.open.remove(&job);
        hold!(acknowledged_at.is_some(), "job {job} was delivered twice, or after a refusal");

        let waited_since = acknowledged_at.flatten().unwrap_or(Time::MAX);
        let was_missed = |&(from, to): &(Time, Time)| waited_since < from && to < pop.sent_at;
        hold!(!self.misses.iter().any(was_missed), "a pop answered nil while job {job} waited");
        Ok(())
    }
}

impl User for Producer {
    fn send(&mut self, now: Time, shared: &mut Shared) -> Vec<u8> {
        let is_due = self.pending.is_none() && self.next_at <= now && !shared.rests;
        if !is_due || shared.jobs.count_due() >= WAITING_MAX {
            return Vec::new();
        }

        // Long pauses let the consumers wait.
        let pause_ms_max = if shared.rng.u32(..3) == 0 { 900 } else { 30 };
        self.next_at = now + Duration::from_millis(shared.rng.u64(..pause_ms_max));

        let way = Way::draw(shared);
        let jobs = &mut shared.jobs;
        jobs.sent += 1;
        let job = *self.pending.insert(jobs.sent);
        jobs.open.insert(job, None);
        way.encode(&match jobs.is_sorted {
            true => format!("ZADD {KEY} {job} {job}"),
            false => format!("RPUSH {KEY} {job}"),
        })
    }

    fn on_answer(
        &mut self,
        now: Time,
        _: Epoch,
        answer: Answer,
        shared: &mut Shared,
    ) -> Result<(), String> {
        let job = self.pending.take().ok_or("a reply has no command")?;
        let open = &mut shared.jobs.open;
        match answer {
            Answer::Done(_) => drop(open.entry(job).and_modify(|it| *it = Some(now))),
            Answer::NotApplied => {
                hold!(open.remove(&job).is_some(), "job {job} was delivered, and then refused");
            }
            Answer::Unknown => {}
        }
        Ok(())
    }

    /// Its consumers show whether it is served.
    fn is_served(&self, _: Time) -> bool {
        true
    }
}

impl User for Consumer {
    fn send(&mut self, now: Time, shared: &mut Shared) -> Vec<u8> {
        let has_work = !shared.rests || shared.jobs.count_due() > 0;
        if self.pending.is_some() || now < self.next_at || !has_work {
            return Vec::new();
        }

        let timeout = Duration::from_millis(shared.rng.u64(1..1_200));
        let Jobs { is_sorted, ref open, sent, .. } = shared.jobs;
        let sent_before = open.is_empty().then_some(sent);
        self.pending = Some(Pop { sent_at: now, timeout, sent_before, has_waited: false });

        let name = if is_sorted { "BZPOPMIN" } else { "BLPOP" };
        Way::Plain.encode(&format!("{name} {{jobs}}none {KEY} {}", timeout.as_secs_f64()))
    }

    fn on_answer(
        &mut self,
        now: Time,
        _: Epoch,
        answer: Answer,
        shared: &mut Shared,
    ) -> Result<(), String> {
        let pop = self.pending.take().ok_or("a reply has no command")?;
        self.next_at = now + Duration::from_millis(shared.rng.u64(..30));
        hold!(answer != Answer::Unknown, "a blocked pop was answered with an unknown outcome");
        let Answer::Done(text) = answer else { return Ok(()) };

        self.answered_at = now;
        shared.operations += 1;
        let Some(job) = text.split(' ').nth(1).and_then(|it| it.parse().ok()) else {
            // The timeout is rounded to a millisecond.
            let is_over = now + Duration::from_millis(1) >= pop.sent_at + pop.timeout;
            hold!(text == "nil" && is_over, "a blocked pop was answered with {text} too early");
            shared.cells.add("blocked pop", "timed out");
            shared.jobs.misses.push((pop.sent_at, now));
            return Ok(());
        };

        shared.cells.add("blocked pop", if pop.has_waited { "woken" } else { "served at once" });
        shared.jobs.on_delivered(job, &pop)
    }

    fn is_served(&self, since: Time) -> bool {
        self.answered_at > since
    }

    fn hangs_up(&mut self, shared: &mut Shared) -> bool {
        let pop = self.pending.as_mut().expect("its command is blocked");
        pop.has_waited = true;

        // No job has existed since the pop was sent, so it cannot have taken one.
        let is_harmless = pop.sent_before == Some(shared.jobs.sent);
        let hangs_up = is_harmless && !shared.rests && shared.rng.u32(..100) == 0;
        if hangs_up {
            shared.cells.add("blocked pop", "abandoned");
            self.pending = None;
        }
        hangs_up
    }

    fn on_closed(&mut self, shared: &mut Shared) -> Result<(), String> {
        self.pending.take().ok_or("the front has closed an idle consumer's connection")?;
        shared.jobs.may_be_lost += 1;
        Ok(())
    }
}
