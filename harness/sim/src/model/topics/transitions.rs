//! Checks how a log entry changes the states of a topic's messages, for example by a delivery or an
//! ack. `TopicModel::shadow`, a production state machine, reports these *transitions*. Each must be
//! legal, and every transition that is due must be reported.

use super::partition::{Breaker, Partition, Receive, State, millis};
use crate::model::Id;
use std::collections::BTreeMap;
use wire::queues::{Event, OnFailure, Receipt, SubQueue, Transition};

/// The tolerance, in milliseconds, for a retained message expiring later than its deadline.
const KEPT_LATE_MS: u32 = 100;

/// The message state transitions that one log entry caused in one partition.
#[derive(Clone, Copy)]
pub(crate) struct Claims<'a> {
    /// The reported message transitions that the model has not checked yet.
    pub rest: &'a [Transition],
    /// The receive requests that the log entry answered, each with the deliveries that it got.
    pub served: &'a [(Receive, Vec<Receipt>)],
    /// Maps each session that expired or closed in this log entry to its deadline.
    pub ended: &'a BTreeMap<Id, u64>,
}

impl Claims<'_> {
    /// Finds the receive request that got a delivery. Also returns all of that request's
    /// deliveries, and this delivery's position among them.
    pub fn receiver(&self, id: u64, number: u32) -> Option<(Receive, &[Receipt], usize)> {
        self.served.iter().find_map(|(by, rows)| {
            Some((*by, &rows[..], rows.iter().position(|it| *it == Receipt { id, number })?))
        })
    }

    /// Takes the next transition, which must have this event and, if given, this message id.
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
    /// Checks and applies the reported transitions, stopping before the first one that only a
    /// request can cause.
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
        let must_follow = self.groups.get(&it.group).is_some_and(|group| it.id <= group.dead_up_to);
        let is_buried =
            claims.rest.first().is_some_and(|next| (next.event, next.id) == (Event::Buried, it.id));
        match (claim.event, it.state) {
            (Event::Delivered, _) => self.deliver(at, claim, claims)?,
            (Event::Due, State::Delayed { until, .. }) if until <= now => self.requeue(at, 0),
            (Event::TimedOut, State::InFlight { until, .. }) if until <= now => {
                self.close_breaker(until);
                self.fail(at, claim.event, 0, claims)?;
            }
            (Event::Orphaned, State::InFlight { session, .. }) => {
                self.close_breaker(
                    now.min(*claims.ended.get(&session).ok_or("its session lives")?),
                );
                self.fail(at, claim.event, 0, claims)?;
            }
            (Event::Expired, _)
                if it.sub_queue == SubQueue::Kept
                    && it.entered_at + millis(self.policy.retain_ms) <= now =>
            {
                self.close_breaker(now);
                self.messages.remove(at);
            }
            (Event::Expired, _) if self.may_drop(at) && !is_buried => {
                drop(self.messages.remove(at))
            }
            (Event::Expired, _) if it.expires <= now && !it.is_in_flight() => {
                if self.is_dead_full(true) || self.expires_unfiltered(claim.id) {
                    self.messages.remove(at);
                } else {
                    self.messages[at].has_expired = true;
                    self.dead_letter(at, claims)?;
                }
            }
            (Event::Followed, _) if must_follow && it.blocks_group() => {
                self.dead_letter(at, claims)?
            }
            _ => return Err("that is not due".into()),
        }
        Ok(())
    }

    /// Checks that nothing is overdue after the timers have fired.
    pub fn end_timers(&mut self) -> Result<(), String> {
        let now = self.now;
        self.close_breaker(now);
        self.seen.retain(|_, (.., until)| now < *until);
        for name in self.groups.keys().cloned().collect::<Vec<_>>() {
            self.wake_group(&name)?;
            if self.groups[&name].paused_until.is_none() && self.of_group(&name).next().is_none() {
                self.groups.remove(&name);
            }
        }
        for it in &self.messages {
            let due = match it.state {
                _ if it.sub_queue == SubQueue::Kept => {
                    it.entered_at + millis(self.policy.retain_ms + KEPT_LATE_MS)
                }
                State::Ready => it.expires,
                State::InFlight { until, .. } => until,
                State::Delayed { until, .. } => until.min(it.expires),
            };
            hold!(
                now < due,
                "message {} is overdue: {:?}, {:?}",
                it.id,
                it.sub_queue,
                it.stage().0
            );
        }
        Ok(())
    }

    /// Checks, after a log entry is applied, that the model explains every reported message
    /// transition and expects no others.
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
            hold!(
                !self.serves(ask) || self.fan.has_made_room,
                "a consumer waits beside a message that can be delivered"
            );
        }
        let is_orphan = |state| matches!(state, State::InFlight { session, .. } if claims.ended.contains_key(&session));
        hold!(
            !self.messages.iter().any(|it| is_orphan(it.state)),
            "a session that ended has a message"
        );
        Ok(())
    }

    /// Closes the circuit breaker if its pause has ended by `at`.
    pub fn close_breaker(&mut self, at: u64) {
        if self.breaker.is_open && self.breaker.until <= at {
            self.breaker = Breaker::default();
        }
    }

    /// Counts a finished delivery towards the circuit breaker's failure rate. Returns true if the
    /// breaker is open.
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

    /// Ends a delivery without an ack. The message is requeued or dead-lettered.
    pub fn fail(
        &mut self,
        at: usize,
        event: Event,
        delay_ms: u32,
        claims: &mut Claims<'_>,
    ) -> Result<(), String> {
        let was_single = matches!(self.messages[at].state, State::InFlight { is_single: true, .. });
        let is_rejected = event == Event::Rejected;
        if event == Event::GivenBack
            || self.messages[at].sub_queue == SubQueue::Dead
            || !is_rejected && self.count_for_breaker(true)
        {
            self.requeue(at, delay_ms);
            return Ok(());
        }
        let (it, is_lost) =
            (&mut self.messages[at], matches!(event, Event::TimedOut | Event::Orphaned));
        it.failures += 1;
        it.is_suspect |= is_lost;
        let is_spent = self.policy.deliveries_max > 0 && it.failures >= self.policy.deliveries_max;
        if is_rejected || is_spent && (was_single || !is_lost) {
            if let Some(group) = self.groups.get_mut(&it.group)
                && self.policy.on_failure == OnFailure::Bury
            {
                (group.dead_up_to, group.paused_until) = (self.last_id, Some(self.now));
            }
            return self.dead_letter(at, claims);
        }
        self.requeue(at, delay_ms);
        Ok(())
    }

    fn dead_letter(&mut self, at: usize, claims: &mut Claims<'_>) -> Result<(), String> {
        let dead_lettered = claims.take(Event::Buried, Some(self.messages[at].id))?;
        self.move_to(at, SubQueue::Dead, dead_lettered.other)
    }
}

/// Returns true if the event can only result from a client request or a scheduled send.
pub(crate) fn is_asked_for(event: Event) -> bool {
    use Event::{Buried, Delivered, Due, Expired, Followed, Orphaned, TimedOut};
    !matches!(event, Buried | Delivered | Due | Expired | Followed | Orphaned | TimedOut)
}
