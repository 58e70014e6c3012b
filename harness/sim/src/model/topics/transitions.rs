//! Checks the message transitions that the shadow reports for an entry. Each must be legal, and none that is due may be missing.

use super::partition::{Breaker, Partition, Receive, State, millis};
use crate::model::Id;
use std::collections::BTreeMap;
use wire::queues::{Event, OnFailure, Receipt, SubQueue, Transition};

/// A kept message ends at most so late, in milliseconds.
const KEPT_LATE_MS: u32 = 100;

/// The transitions of one partition by one entry.
#[derive(Clone, Copy)]
pub(crate) struct Claims<'a> {
    /// Those that were not looked at yet.
    pub rest: &'a [Transition],
    /// The receives that the entry answered, and with what.
    pub served: &'a [(Receive, Vec<Receipt>)],
    /// The sessions that it ended, and when each would have run out.
    pub ended: &'a BTreeMap<Id, u64>,
}

impl Claims<'_> {
    /// Who is told of a delivery, with which others, and as the how manieth.
    pub fn receiver(&self, id: u64, number: u32) -> Option<(Receive, &[Receipt], usize)> {
        self.served.iter().find_map(|(by, rows)| {
            Some((*by, &rows[..], rows.iter().position(|it| *it == Receipt { id, number })?))
        })
    }

    /// The next one, which must be this. Any id will do for none.
    pub fn take(&mut self, event: Event, id: Option<u64>) -> Result<Transition, String> {
        match self.rest.split_off_first() {
            Some(next) if next.event == event && id.is_none_or(|id| id == next.id) => Ok(*next),
            other => Err(format!(
                "message {id:?} is to be {event:?}, and what happens is {:?}",
                other.map(|it| (it.id, it.event))
            )),
        }
    }
}

impl Partition {
    /// Takes claims of what no request asks for, as long as those are next.
    pub fn follow(&mut self, claims: &mut Claims<'_>) -> Result<(), String> {
        while let Some(&claim) = claims.rest.first().filter(|it| !is_asked_for(it.event)) {
            claims.rest = &claims.rest[1..];
            self.follow_one(claim, claims)
                .map_err(|why| format!("message {} is {:?}, but {why}", claim.id, claim.event))?;
        }
        Ok(())
    }

    fn follow_one(&mut self, claim: Transition, claims: &mut Claims<'_>) -> Result<(), String> {
        let at = self.find(claim.id).ok_or("it is not there")?;
        let (it, now) = (&self.messages[at], self.now);
        let is_doomed = self.groups.get(&it.group).is_some_and(|group| it.id <= group.doomed);
        match (claim.event, it.state) {
            (Event::Delivered, _) => self.deliver(at, claim, claims)?,
            (Event::Due, State::Delayed { until, .. }) if until <= now => self.come_back(at, 0),
            (Event::TimedOut, State::InFlight { until, .. }) if until <= now => {
                self.shut_breaker(until);
                self.fail(at, claim.event, 0, claims)?;
            }
            (Event::Orphaned, State::InFlight { session, .. }) => {
                self.shut_breaker(now.min(*claims.ended.get(&session).ok_or("its session lives")?));
                self.fail(at, claim.event, 0, claims)?;
            }
            (Event::Expired, _)
                if it.side == SubQueue::Kept && it.came + millis(self.policy.retain_ms) <= now =>
            {
                self.shut_breaker(now);
                self.messages.remove(at);
            }
            (Event::Expired, _) if it.expires <= now && !it.is_in_flight() => {
                if self.is_dead_full(true) {
                    self.messages.remove(at);
                } else {
                    self.messages[at].has_expired = true;
                    self.bury(at, claims)?;
                }
            }
            (Event::Followed, _) if is_doomed && it.is_in_line() => self.bury(at, claims)?,
            _ => return Err("that is not due".into()),
        }
        Ok(())
    }

    /// Timers have fired: nothing is overdue.
    pub fn end_timers(&mut self) -> Result<(), String> {
        let now = self.now;
        self.shut_breaker(now);
        self.seen.retain(|_, (.., until)| now < *until);
        for name in self.groups.keys().cloned().collect::<Vec<_>>() {
            self.wake_group(&name)?;
            if self.groups[&name].rests_until.is_none() && self.of_group(&name).next().is_none() {
                self.groups.remove(&name);
            }
        }
        for it in &self.messages {
            let due = match it.state {
                _ if it.side == SubQueue::Kept => {
                    it.came + millis(self.policy.retain_ms + KEPT_LATE_MS)
                }
                State::Ready => it.expires,
                State::InFlight { until, .. } => until,
                State::Delayed { until, .. } => until.min(it.expires),
            };
            hold!(now < due, "message {} is overdue: {:?}, {:?}", it.id, it.side, it.stage().0);
        }
        Ok(())
    }

    /// The entry is done: it owes nothing.
    pub fn end_entry(&mut self, claims: &mut Claims<'_>) -> Result<(), String> {
        self.follow(claims)?;
        hold!(
            claims.rest.is_empty(),
            "message {} is {:?}, which nobody asked for",
            claims.rest[0].id,
            claims.rest[0].event
        );
        for ((_, ask), until) in &self.waiters {
            hold!(self.now < *until, "a wait is overdue");
            hold!(!self.serves(ask), "a consumer waits beside a message that can be delivered");
        }
        let is_orphan = |state| matches!(state, State::InFlight { session, .. } if claims.ended.contains_key(&session));
        hold!(
            !self.messages.iter().any(|it| is_orphan(it.state)),
            "a session that ended has a message"
        );
        Ok(())
    }

    /// Timers have fired up to a moment.
    pub fn shut_breaker(&mut self, at: u64) {
        if self.breaker.is_open && self.breaker.until <= at {
            self.breaker = Breaker::default();
        }
    }

    /// Counts the end of a delivery. Says whether the breaker is open.
    pub fn count_for_breaker(&mut self, has_failed: bool) -> bool {
        let (it, policy) = (&mut self.breaker, &self.policy);
        if policy.breaker_percent > 0 && !it.is_open {
            if it.until <= self.now {
                *it = Breaker {
                    until: self.now + millis(policy.breaker_window_ms),
                    ..Breaker::default()
                };
            }
            (it.ended, it.failed) = (it.ended + 1, it.failed + u32::from(has_failed));
            if has_failed
                && it.ended >= policy.breaker_min
                && it.failed * 100 > it.ended * u32::from(policy.breaker_percent)
            {
                (it.is_open, it.until) = (true, self.now + millis(policy.breaker_pause_ms));
            }
        }
        it.is_open
    }

    /// A delivery ends, and its message was not handled.
    pub fn fail(
        &mut self,
        at: usize,
        event: Event,
        delay_ms: u32,
        claims: &mut Claims<'_>,
    ) -> Result<(), String> {
        let was_alone = matches!(self.messages[at].state, State::InFlight { is_alone: true, .. });
        let is_rejected = event == Event::Rejected;
        if event == Event::GivenBack
            || self.messages[at].side == SubQueue::Dead
            || !is_rejected && self.count_for_breaker(true)
        {
            self.come_back(at, delay_ms);
            return Ok(());
        }
        let (it, is_lost) =
            (&mut self.messages[at], matches!(event, Event::TimedOut | Event::Orphaned));
        it.failures += 1;
        it.is_suspect |= is_lost;
        let is_spent = self.policy.deliveries_max > 0 && it.failures >= self.policy.deliveries_max;
        if is_rejected || is_spent && (was_alone || !is_lost) {
            if let Some(group) = self.groups.get_mut(&it.group)
                && self.policy.on_failure == OnFailure::Bury
            {
                (group.doomed, group.rests_until) = (self.last_id, Some(self.now));
            }
            return self.bury(at, claims);
        }
        self.come_back(at, delay_ms);
        Ok(())
    }

    fn bury(&mut self, at: usize, claims: &mut Claims<'_>) -> Result<(), String> {
        let buried = claims.take(Event::Buried, Some(self.messages[at].id))?;
        self.shift(at, SubQueue::Dead, buried.other)
    }
}

/// Whether only a request, or a schedule's tick, brings this about.
pub(crate) fn is_asked_for(event: Event) -> bool {
    use Event::{Buried, Delivered, Due, Expired, Followed, Orphaned, TimedOut};
    !matches!(event, Buried | Delivered | Due | Expired | Followed | Orphaned | TimedOut)
}
