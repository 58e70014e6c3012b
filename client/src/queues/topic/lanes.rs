//! A consumer's receive state, with one *lane* per partition.
//!
//! # How it works
//! Each lane keeps one receive open in its shard, with its share of the prefetch as credit. It
//! sends the next one once all its messages are handed out. A reply without messages is a *ring*,
//! which signals that a message is ready: either the credit was 0, or the first message is a
//! *suspect*, which must be delivered alone. A lane that rang *takes* a message when it has its
//! turn and the application is waiting. Nothing advances while the application is not waiting.
//!
//! # Invariants
//! - A taken message is handed out alone or given back, so a suspect never shares a batch.
//! - A lane pauses after a failure. No lane waits for another for longer than [`TAKE_TIMEOUT`].
//! - An empty result needs each partition's reply that it is empty. That reply either came after
//!   the end of the wait, or was followed by a long poll that has not been interrupted.

use super::receive::{Stock, Wish};
use super::{AckKind, ConsumerOptions, Fill, Received, Topic};
use crate::limits::{BACKOFF_MAX, OVERFLOW_GRACE, POLICY_READ_EVERY, RECEIVE_WAIT, TAKE_TIMEOUT};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::io::timer::Sleep;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;
use wire::Code;

pub(super) struct Lanes {
    topic: Topic,
    how: ConsumerOptions,
    /// None until the policy is known.
    lanes: Vec<Lane>,
    /// Whose turn it is, modulo their count.
    turn: usize,
    /// The look at the policy that is under way, and when the next one is due.
    tending: Option<Operation<u64>>,
    tend_at: Moment,
    /// The version of the policy for which nothing is left to do.
    tended: u64,
    /// The end of the wait that polled last. A reply that the next wait finds may be old.
    polled_until: Moment,
    alarm: Option<(Moment, Sleep)>,
    pub trouble: Option<Error>,
}

enum Lane {
    /// Until then; after that it looks.
    Resting(Moment),
    /// The same, after the partition did not answer.
    Unreachable(Moment),
    Asking(Asked, Pending<Stock>),
    Rung,
    Holding(Asked, Stock),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Asked {
    /// For its share, without a wait: nobody is told "nothing" before the answer.
    Look,
    /// For its share, with a wait. `empty_at` is the time of the preceding reply, if that was "empty" and its time is known.
    Stand { empty_at: Option<Moment> },
    /// A `Stand` whose wait was cancelled at that time. It may still bring messages.
    Cancelled(Moment),
    /// For what the application waits for. Other lanes wait until then.
    Take { most: usize, until: Moment },
}

impl Lanes {
    pub fn new(topic: Topic, how: ConsumerOptions) -> Lanes {
        let turn = usize::from(topic.handle.draw() as u16);
        Lanes {
            topic,
            how,
            lanes: Vec::new(),
            turn,
            tending: None,
            tend_at: Moment(0),
            tended: 0,
            polled_until: Moment(0),
            alarm: None,
            trouble: None,
        }
    }

    pub fn poll(
        &mut self,
        context: &mut Context<'_>,
        wish: Wish,
    ) -> Poll<Result<Vec<Received>, Error>> {
        self.topic.vet_receive(&self.how, wish.most)?;
        loop {
            let now = Moment::now();
            self.tend(now, context)?;
            let was_waiting = std::mem::replace(&mut self.polled_until, wish.until) == wish.until;
            for at in 0..self.lanes.len() {
                while self.advance(now, at, was_waiting, context)? {}
            }
            match self.next_lane(now) {
                Some(at) if matches!(self.lanes[at], Lane::Rung) => {
                    self.ask(at, Asked::Take { most: wish.most, until: now + TAKE_TIMEOUT });
                    continue;
                }
                Some(at) => return Poll::Ready(Ok(self.hand_out(at, wish.most))),
                None if now >= wish.until && self.confirm_empty(now, wish.until) => {
                    return Poll::Ready(Ok(Vec::new()));
                }
                None => std::task::ready!(self.sleep(now, wish, context)),
            }
        }
    }

    /// Like [`Lanes::poll`], but returns a transient error instead of waiting on.
    pub fn poll_or_error(
        &mut self,
        context: &mut Context<'_>,
        wish: Wish,
    ) -> Poll<Result<Vec<Received>, Error>> {
        let batch = self.poll(context, wish);
        match self.trouble.take_if(|it| batch.is_pending() && it.is_transient()) {
            Some(error) => Poll::Ready(Err(error)),
            None if batch.is_pending() => {
                self.overdue(wish.until).map_or(Poll::Pending, |error| Poll::Ready(Err(error)))
            }
            None => batch,
        }
    }

    /// Returns an error if the wait is over and a cancelled long poll has had no reply for the
    /// client's deadline. That call's own limit is longer by [`RECEIVE_WAIT`].
    fn overdue(&self, until: Moment) -> Option<Error> {
        self.lanes.iter().enumerate().find_map(|(partition, lane)| {
            let Lane::Asking(Asked::Cancelled(at), _) = lane else { return None };
            let (now, deadline) = (Moment::now(), self.topic.handle.shared().config.deadline);
            let waited = now.since(*at);
            (now >= until && waited >= deadline).then(|| Error::Deadline {
                subject: self.topic.subject("receive from queue"),
                waited,
                last: format!("partition {partition} does not answer"),
            })
        })
    }

    pub fn drain(&mut self) -> Operation<()> {
        let lanes = std::mem::take(&mut self.lanes);
        for lane in &lanes {
            if let Lane::Asking(_, call) = lane {
                call.cut_short();
            }
        }
        Operation::new(async move {
            let mut left = Vec::new();
            for lane in lanes {
                let stock = match lane {
                    Lane::Asking(_, call) => call.await,
                    Lane::Holding(_, stock) => Ok(stock),
                    Lane::Resting(_) | Lane::Unreachable(_) | Lane::Rung => continue,
                };
                // A wait that was cut short ends with an error.
                if let Ok(mut stock) = stock {
                    left.extend(stock.messages.drain(..));
                }
            }
            let results = Received::ack_all_with(&left, AckKind::GiveBack).await?;
            // After any other error the message is not this consumer's.
            results
                .into_iter()
                .filter_map(Result::err)
                .find(Error::is_outcome_unknown)
                .map_or(Ok(()), Err)
        })
    }

    /// Looks after the policy, and has a lane for each partition.
    fn tend(&mut self, now: Moment, context: &mut Context<'_>) -> Result<(), Error> {
        let (is_first, done) = (self.lanes.is_empty(), self.tended);
        if self.tending.is_none() && now >= self.tend_at {
            self.tend_at = now + POLICY_READ_EVERY;
            self.tending = Some(self.topic.steps(|topic| async move {
                if is_first { topic.known().await.map(|_| done) } else { topic.tend(done).await }
            }));
        }
        let Some(tending) = &mut self.tending else { return Ok(()) };
        match Pin::new(tending).poll(context) {
            Poll::Pending if is_first => return Ok(()),
            Poll::Pending => {}
            Poll::Ready(Ok(done)) => (self.tending, self.tended) = (None, done),
            Poll::Ready(Err(error)) => {
                self.tending = None;
                return self.bear(error);
            }
        }
        let partitions = self.topic.memory().known.map_or(1, |known| known.policy.partitions);
        self.lanes.resize_with(partitions as usize, || Lane::Resting(Moment(0)));
        Ok(())
    }

    /// Goes on from a failure that passes.
    fn bear(&mut self, error: Error) -> Result<(), Error> {
        if !self.topic.is_transient(&error) {
            return Err(error);
        }
        self.trouble = Some(error);
        Ok(())
    }

    /// Whether a lane made a step by itself.
    fn advance(
        &mut self,
        now: Moment,
        at: usize,
        was_waiting: bool,
        context: &mut Context<'_>,
    ) -> Result<bool, Error> {
        // After the wait, only an outage lets a pause end. Refused lanes could otherwise take turns for ever.
        if matches!(self.lanes[at], Lane::Resting(until) if until > self.polled_until)
            && !self.lanes.iter().any(|it| matches!(it, Lane::Unreachable(_)))
        {
            return Ok(false);
        }
        match &mut self.lanes[at] {
            Lane::Resting(until) | Lane::Unreachable(until) if *until <= now => {
                self.ask(at, Asked::Look)
            }
            Lane::Holding(_, stock) if !stock.is_fresh(now) => self.lanes[at] = Lane::Rung,
            Lane::Asking(asked, call) => match (*asked, Pin::new(call).poll(context)) {
                (_, Poll::Pending) => return Ok(false),
                (asked, Poll::Ready(Ok(stock))) if !stock.messages.is_empty() => {
                    self.lanes[at] = Lane::Holding(asked, stock)
                }
                // Others rang too, and are about to take.
                (Asked::Stand { .. }, Poll::Ready(Ok(_))) if self.how.overflow => {
                    self.lanes[at] = Lane::Resting(now + OVERFLOW_GRACE)
                }
                (Asked::Cancelled(_), Poll::Ready(_)) => self.ask(at, Asked::Look),
                (Asked::Look | Asked::Stand { .. }, Poll::Ready(Ok(_))) => {
                    self.lanes[at] = Lane::Rung
                }
                (_, Poll::Ready(Ok(_) | Err(Error::Refused { code: Code::QueueEmpty, .. }))) => {
                    self.ask(at, Asked::Stand { empty_at: was_waiting.then_some(now) })
                }
                (_, Poll::Ready(Err(error))) => {
                    let paused =
                        if error.is_transient() { Lane::Unreachable } else { Lane::Resting };
                    self.lanes[at] = paused(now + BACKOFF_MAX);
                    self.bear(error)?;
                }
            },
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Each lane's share of the prefetch.
    fn share(&self) -> usize {
        if self.how.fill == Fill::Group || self.how.overflow {
            0
        } else {
            self.how.prefetch as usize / self.lanes.len()
        }
    }

    fn ask(&mut self, at: usize, asked: Asked) {
        // What the lane has goes back first.
        self.lanes[at] = Lane::Rung;
        let (most, ahead) = match asked {
            Asked::Take { most, .. } => (most, false),
            _ => (self.share(), self.share() > 0),
        };
        let wait = if matches!(asked, Asked::Stand { .. }) { RECEIVE_WAIT } else { Duration::ZERO };
        let call = self.topic.receive(at as u32, &self.how, most, ahead, wait);
        self.lanes[at] = Lane::Asking(asked, call);
    }

    /// The lane that is to hand out or to take now.
    fn next_lane(&self, now: Moment) -> Option<usize> {
        let has_taken = |lane: &Lane| matches!(lane, Lane::Holding(Asked::Take { .. }, _));
        let takes = |lane: &Lane| matches!(lane, Lane::Asking(Asked::Take { until, .. }, _) if now < *until);
        let taken = self.lanes.iter().position(has_taken);
        if taken.is_some() || self.lanes.iter().any(takes) {
            return taken;
        }
        let mut in_turn = (0..self.lanes.len()).map(|step| (self.turn + step) % self.lanes.len());
        in_turn.find(|at| matches!(self.lanes[*at], Lane::Rung | Lane::Holding(..)))
    }

    fn hand_out(&mut self, first: usize, most: usize) -> Vec<Received> {
        let (count, mut batch) = (self.lanes.len(), Vec::new());
        for at in (first..first + count).map(|at| at % count) {
            let (asked, stock) = match &mut self.lanes[at] {
                Lane::Holding(asked, stock) => (*asked, &mut stock.messages),
                // It is next.
                Lane::Rung => break,
                Lane::Resting(_) | Lane::Unreachable(_) | Lane::Asking(..) => continue,
            };
            batch.extend(stock.drain(..stock.len().min(most - batch.len())));
            let is_taken = matches!(asked, Asked::Take { .. });
            if is_taken || stock.is_empty() {
                match self.share() {
                    0 => self.lanes[at] = Lane::Rung,
                    _ => self.ask(at, Asked::Stand { empty_at: None }),
                }
            }
            self.turn = at + 1;
            if is_taken || batch.len() == most {
                break;
            }
        }
        self.end_takes();
        batch
    }

    /// The application waits no more: what was taken for it goes back.
    fn end_takes(&mut self) {
        for at in 0..self.lanes.len() {
            if let Lane::Asking(Asked::Take { .. }, _) | Lane::Holding(Asked::Take { .. }, _) =
                self.lanes[at]
            {
                self.ask(at, Asked::Stand { empty_at: None });
            }
        }
    }

    /// Returns whether no partition has a message for this consumer after a wait that ended at
    /// `until`. It cancels the long polls that leave this in doubt, so that their lanes ask again.
    fn confirm_empty(&mut self, now: Moment, until: Moment) -> bool {
        let mut is_empty = !self.lanes.is_empty();
        for lane in &mut self.lanes {
            match lane {
                Lane::Resting(_) => {}
                Lane::Asking(Asked::Stand { empty_at: Some(at) }, call)
                    if *at >= until || call.is_in_first_attempt() => {}
                Lane::Asking(asked @ Asked::Stand { .. }, call) => {
                    call.cut_short();
                    (*asked, is_empty) = (Asked::Cancelled(now), false);
                }
                _ => is_empty = false,
            }
        }
        is_empty
    }

    /// Is ready when something may be due. One alarm serves many wishes.
    fn sleep(&mut self, now: Moment, wish: Wish, context: &mut Context<'_>) -> Poll<()> {
        let lanes = self.lanes.iter().filter_map(|lane| match lane {
            Lane::Resting(until)
            | Lane::Unreachable(until)
            | Lane::Asking(Asked::Take { until, .. }, _) => Some(*until),
            _ => None,
        });
        let ahead = lanes.chain([wish.until, self.tend_at]).filter(|at| *at > now);
        let due = ahead.fold(now + POLICY_READ_EVERY, Moment::min);
        self.alarm.take_if(|(at, _)| *at > due);
        let (_, alarm) = self.alarm.get_or_insert_with(|| (due, self.topic.handle.sleep(due)));
        Pin::new(alarm).poll(context).map(|_| self.alarm = None)
    }
}
