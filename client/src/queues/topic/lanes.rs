//! A consumer's receive state, with one *lane* per partition.
//!
//! # How it works
//! Each lane keeps one receive request open in its partition. The request asks for the lane's share
//! of `ConsumerOptions::prefetch`. The lane sends the next request once it has handed all of its
//! messages to the application.
//!
//! A successful reply without messages *signals* that a message is ready but was not prefetched.
//! Either the lane's share is 0, or the first message is a *suspect*. A suspect may have crashed an
//! earlier consumer, and so must be delivered alone. A signalled lane fetches its messages with a
//! separate request, a *take*. Lanes do this in round-robin order.
//!
//! Lanes advance only while the application waits for a message.
//!
//! # Invariants
//! - The messages of a take are never mixed with others. They form their own batch or are given
//!   back, so a suspect never shares a batch.
//! - A lane pauses after a failure. No lane waits for another for longer than [`TAKE_TIMEOUT`].
//! - The application gets an empty result only after each partition has replied that it is empty.
//!   That reply must still be current: either it arrived after the application's wait ended, or the
//!   lane has had an uninterrupted long poll open since.

use super::receive::{Deliveries, Demand};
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
    options: ConsumerOptions,
    /// One lane per partition. Empty until the policy is known.
    lanes: Vec<Lane>,
    /// The round-robin position, modulo the number of lanes.
    rotation: usize,
    /// The refresh of the topic's policy that is in progress; see `new_refresh`. The next one is
    /// due at `refresh_at`.
    policy_refresh: Option<Operation<u64>>,
    refresh_at: Moment,
    /// The last policy version that needed no reconciliation.
    reconciled_version: u64,
    /// The deadline of the application's most recent receive. If `poll` is given a different
    /// deadline, a new receive has started. Lanes are not polled between receives, so a reply found
    /// then may have arrived long ago, and does not prove that its partition is still empty.
    polled_until: Moment,
    alarm: Option<(Moment, Sleep)>,
    pub last_error: Option<Error>,
}

enum Lane {
    /// Backing off until this time, after which the lane probes its partition.
    Backoff(Moment),
    /// Like `Backoff`, but entered because the partition did not answer.
    Unreachable(Moment),
    /// A receive request is in flight.
    Receiving(ReceiveKind, Pending<Deliveries>),
    /// The lane is signalled: a message is ready in the partition, but must still be fetched.
    MustFetch,
    /// The lane has messages that the application has not received yet.
    Holding(ReceiveKind, Deliveries),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReceiveKind {
    /// A receive request that returns at once, with up to the lane's share of the prefetch limit.
    /// The application is not told that the topic is empty while a probe is unanswered.
    Probe,
    /// A receive request that waits for messages, and takes at most this partition's share of the
    /// prefetch limit. `empty_at` is the time at which the lane's previous reply reported the
    /// partition empty. It is `None` if that reply did not report this, or if it arrived at an
    /// unknown time between two receives of the application.
    LongPoll { empty_at: Option<Moment> },
    /// A `LongPoll` that was cancelled at the given time. It may still return messages.
    Cancelled(Moment),
    /// A receive request for up to `most` messages, which go straight to the waiting application.
    /// No other lane delivers or takes messages until the reply arrives or the time `until` passes.
    Take { most: usize, until: Moment },
}

impl Lanes {
    pub fn new(topic: Topic, options: ConsumerOptions) -> Lanes {
        let rotation = usize::from(topic.handle.random() as u16);
        Lanes {
            topic,
            options,
            lanes: Vec::new(),
            rotation,
            policy_refresh: None,
            refresh_at: Moment(0),
            reconciled_version: 0,
            polled_until: Moment(0),
            alarm: None,
            last_error: None,
        }
    }

    /// Advances each partition's lane, and returns the next batch for the application. The batch is
    /// empty once the wait is over and all partitions are known to be empty.
    pub fn poll(
        &mut self,
        context: &mut Context<'_>,
        demand: Demand,
    ) -> Poll<Result<Vec<Received>, Error>> {
        self.topic.validate_receive(&self.options, demand.most)?;

        loop {
            let now = Moment::now();
            self.refresh_policy(now, context)?;
            self.advance_all(now, demand.until, context)?;

            match self.next_lane(now) {
                // A message is ready in this partition, but was not prefetched.
                Some(partition) if matches!(self.lanes[partition], Lane::MustFetch) => {
                    let until = now + TAKE_TIMEOUT;
                    self.send_receive(partition, ReceiveKind::Take { most: demand.most, until });
                }
                Some(partition) => {
                    return Poll::Ready(Ok(self.collect_batch(partition, demand.most)));
                }
                None => {
                    if now >= demand.until {
                        let is_empty = self.confirm_empty(now, demand.until);
                        if is_empty {
                            return Poll::Ready(Ok(Vec::new()));
                        }
                    }

                    // Wait for a reply or the next timer. If that timer is already due, loop again.
                    std::task::ready!(self.poll_timer(now, demand, context));
                }
            }
        }
    }

    /// Like [`Lanes::poll`], but returns a transient error instead of continuing to wait.
    pub fn poll_or_error(
        &mut self,
        context: &mut Context<'_>,
        demand: Demand,
    ) -> Poll<Result<Vec<Received>, Error>> {
        let batch = self.poll(context, demand);
        if batch.is_ready() {
            return batch;
        }

        let transient = self.last_error.take_if(|it| it.is_transient());
        match transient.or_else(|| self.overdue(demand.until)) {
            Some(error) => Poll::Ready(Err(error)),
            None => Poll::Pending,
        }
    }

    /// Returns `Error::Deadline` if a cancelled long poll has gone unanswered for the client's call
    /// timeout. This applies only after `until`, the end of the application's wait.
    ///
    /// An outage is thus reported without waiting for the long poll's own timeout, which is longer
    /// by [`RECEIVE_WAIT`].
    fn overdue(&self, until: Moment) -> Option<Error> {
        self.lanes.iter().enumerate().find_map(|(partition, lane)| {
            let Lane::Receiving(ReceiveKind::Cancelled(cancelled_at), _) = lane else {
                return None;
            };
            let now = Moment::now();
            let deadline = self.topic.handle.shared().config.deadline;
            let waited = now.since(*cancelled_at);
            (now >= until && waited >= deadline).then(|| Error::Deadline {
                subject: self.topic.subject("receive from queue"),
                waited,
                last: format!("partition {partition} does not answer"),
            })
        })
    }

    /// Cancels the open receive requests, and gives back all messages that the application has not
    /// received.
    pub fn drain(&mut self) -> Operation<()> {
        let lanes = std::mem::take(&mut self.lanes);
        for lane in &lanes {
            if let Lane::Receiving(_, call) = lane {
                call.cancel_wait();
            }
        }

        Operation::new(async move {
            // A cancelled request may still return messages, so await each reply.
            let mut undelivered = Vec::new();
            for lane in lanes {
                let deliveries = match lane {
                    Lane::Receiving(_, call) => call.await,
                    Lane::Holding(_, deliveries) => Ok(deliveries),
                    Lane::Backoff(_) | Lane::Unreachable(_) | Lane::MustFetch => continue,
                };
                // Ignore errors, because a cancelled wait normally ends with one.
                if let Ok(mut deliveries) = deliveries {
                    undelivered.extend(deliveries.messages.drain(..));
                }
            }

            let results = Received::ack_all_with(&undelivered, AckKind::GiveBack).await?;
            // Report only unknown outcomes. Any other error means that this consumer no longer
            // holds the message.
            let mut errors = results.into_iter().filter_map(Result::err);
            errors.find(Error::is_outcome_unknown).map_or(Ok(()), Err)
        })
    }

    /// Periodically reads the topic's policy into the topic's cache, and resizes the lanes to match
    /// the cached policy.
    fn refresh_policy(&mut self, now: Moment, context: &mut Context<'_>) -> Result<(), Error> {
        self.begin_refresh_if_due(now);

        let Some(refresh) = &mut self.policy_refresh else { return Ok(()) };
        match Pin::new(refresh).poll(context) {
            Poll::Pending => {
                self.on_refresh_pending();
                Ok(())
            }
            Poll::Ready(result) => self.on_refresh_ended(result),
        }
    }

    /// Begins a refresh of the policy, if one is due and none is in progress.
    fn begin_refresh_if_due(&mut self, now: Moment) {
        if self.policy_refresh.is_none() && now >= self.refresh_at {
            self.refresh_at = now + POLICY_READ_EVERY;
            self.policy_refresh = Some(self.new_refresh());
        }
    }

    /// Resizes existing lanes without waiting for the refresh to end. The refresh may have cached a
    /// new policy already, and still be bringing the partitions up to date with it.
    fn on_refresh_pending(&mut self) {
        let is_partition_count_known = !self.lanes.is_empty();
        if is_partition_count_known {
            self.resize_lanes();
        }
    }

    /// Creates or resizes the lanes after a successful refresh. A failed refresh leaves them as
    /// they are, and its error is returned unless it is transient.
    fn on_refresh_ended(&mut self, result: Result<u64, Error>) -> Result<(), Error> {
        self.policy_refresh = None;
        match result {
            Ok(reconciled_version) => {
                self.reconciled_version = reconciled_version;
                self.resize_lanes();
                Ok(())
            }
            Err(error) => self.save_if_transient(error),
        }
    }

    /// Makes the number of lanes equal to the cached policy's partition count.
    fn resize_lanes(&mut self) {
        let partitions = self.topic.cache().known.map_or(1, |known| known.policy.partitions);
        // A new lane's backoff is already over, so it probes its partition at once.
        self.lanes.resize_with(partitions as usize, || Lane::Backoff(Moment(0)));
    }

    /// Returns an operation that refreshes the cached policy. Its result is the next value of
    /// `self.reconciled_version`.
    fn new_refresh(&self) -> Operation<u64> {
        let is_first = self.lanes.is_empty();
        let reconciled_version = self.reconciled_version;
        self.topic.operation(|topic| async move {
            if is_first {
                // Creating the lanes needs only the partition count, so a cached policy is enough.
                topic.look_up_policy().await?;
                Ok(reconciled_version)
            } else {
                topic.reconcile(reconciled_version).await
            }
        })
    }

    /// Saves a transient error in `last_error` and returns `Ok`. Any other error is returned.
    fn save_if_transient(&mut self, error: Error) -> Result<(), Error> {
        if !self.topic.is_transient(&error) {
            return Err(error);
        }
        self.last_error = Some(error);
        Ok(())
    }

    /// Handles the replies and timers of all lanes. `until` is the deadline of the application's
    /// receive.
    fn advance_all(
        &mut self,
        now: Moment,
        until: Moment,
        context: &mut Context<'_>,
    ) -> Result<(), Error> {
        // An unchanged deadline means that the application is still in the same receive as in the
        // previous poll.
        let is_same_receive = self.polled_until == until;
        self.polled_until = until;

        for partition in 0..self.lanes.len() {
            let mut has_changed = true;
            while has_changed {
                has_changed = self.advance(now, partition, is_same_receive, context)?;
            }
        }
        Ok(())
    }

    /// Advances a lane by one state if a reply or a timer allows it. Returns whether the state
    /// changed. `is_same_receive` is false if the application has begun a new receive since the
    /// lane was last polled.
    fn advance(
        &mut self,
        now: Moment,
        partition: usize,
        is_same_receive: bool,
        context: &mut Context<'_>,
    ) -> Result<bool, Error> {
        // A probe in flight keeps a receive from returning empty, so failing lanes that kept
        // probing past its deadline could block it forever.
        if self.must_postpone_probe(partition) {
            return Ok(false);
        }

        match &mut self.lanes[partition] {
            Lane::Backoff(until) | Lane::Unreachable(until) if *until <= now => {
                self.send_receive(partition, ReceiveKind::Probe)
            }
            // The messages are too old to hand out. Dropping them gives them back to the queue.
            Lane::Holding(_, deliveries) if !deliveries.is_fresh(now) => {
                self.lanes[partition] = Lane::MustFetch
            }
            Lane::Receiving(kind, call) => {
                let kind = *kind;
                let Poll::Ready(reply) = Pin::new(call).poll(context) else { return Ok(false) };
                self.on_reply(now, partition, kind, reply, is_same_receive)?;
            }
            _ => return Ok(false),
        }
        Ok(true)
    }

    /// Returns whether a lane's next probe must wait for the application's next receive, because
    /// its backoff ends after the deadline of the current one.
    ///
    /// A receive can return empty only while no probe is in flight, so failing lanes that probe in
    /// turn could block it forever.
    fn must_postpone_probe(&self, partition: usize) -> bool {
        let Lane::Backoff(until) = self.lanes[partition] else { return false };

        // While a partition is unreachable, the receive cannot return empty anyway, so probing
        // continues.
        let is_unreachable = |lane: &Lane| matches!(lane, Lane::Unreachable(_));
        until > self.polled_until && !self.lanes.iter().any(is_unreachable)
    }

    /// Moves a lane to its next state after the reply to its receive request. A *probe* checks for
    /// messages without waiting, a *long poll* waits for one, and a *take* fetches messages that
    /// are known to be ready.
    ///
    /// An empty partition replies with `QueueEmpty`. So if a probe or a long poll succeeds without
    /// messages, a message is ready but was withheld, and a take must fetch it.
    ///
    /// `is_same_receive` is false if the application has begun a new receive since the lane was
    /// last polled.
    fn on_reply(
        &mut self,
        now: Moment,
        partition: usize,
        kind: ReceiveKind,
        reply: Result<Deliveries, Error>,
        is_same_receive: bool,
    ) -> Result<(), Error> {
        match (kind, reply) {
            (_, Ok(deliveries)) if !deliveries.messages.is_empty() => {
                self.lanes[partition] = Lane::Holding(kind, deliveries);
            }
            // `confirm_empty` cancelled this long poll to get a current answer from a probe.
            (ReceiveKind::Cancelled(_), _) => self.send_receive(partition, ReceiveKind::Probe),
            // A message is ready, but was withheld.
            (ReceiveKind::Probe, Ok(_)) => self.lanes[partition] = Lane::MustFetch,
            (ReceiveKind::LongPoll { .. }, Ok(_)) => self.on_long_poll_signalled(now, partition),
            // A take found nothing, or the partition is empty.
            (ReceiveKind::Take { .. }, Ok(_))
            | (_, Err(Error::Refused { code: Code::QueueEmpty, .. })) => {
                // Lanes are not polled between receives. A reply that is found at the start of one
                // may thus be old, and does not prove that the partition is empty now.
                let empty_at = is_same_receive.then_some(now);
                self.send_receive(partition, ReceiveKind::LongPoll { empty_at });
            }
            (_, Err(error)) => self.pause_after_failure(now, partition, error)?,
        }
        Ok(())
    }

    /// Marks a lane as signalled. An overflow consumer pauses the lane instead, so that other
    /// consumers can take the message first.
    fn on_long_poll_signalled(&mut self, now: Moment, partition: usize) {
        self.lanes[partition] = if self.options.overflow {
            Lane::Backoff(now + OVERFLOW_GRACE)
        } else {
            Lane::MustFetch
        };
    }

    /// Pauses a lane whose request has failed. Returns the error unless the topic tolerates it.
    fn pause_after_failure(
        &mut self,
        now: Moment,
        partition: usize,
        error: Error,
    ) -> Result<(), Error> {
        let until = now + BACKOFF_MAX;
        self.lanes[partition] =
            if error.is_transient() { Lane::Unreachable(until) } else { Lane::Backoff(until) };
        self.save_if_transient(error)
    }

    /// Returns the number of messages that each lane may prefetch.
    fn prefetch_share(&self) -> usize {
        if self.options.fill == Fill::Group || self.options.overflow {
            0
        } else {
            self.options.prefetch as usize / self.lanes.len()
        }
    }

    fn send_receive(&mut self, partition: usize, kind: ReceiveKind) {
        // Dropping the lane's old state returns its messages to the queue before the new request is
        // sent.
        self.lanes[partition] = Lane::MustFetch;

        let (most, is_prefetch) = match kind {
            ReceiveKind::Take { most, .. } => (most, false),
            _ => (self.prefetch_share(), self.prefetch_share() > 0),
        };
        let wait = if matches!(kind, ReceiveKind::LongPoll { .. }) {
            RECEIVE_WAIT
        } else {
            Duration::ZERO
        };
        let call = self.topic.receive(partition as u32, &self.options, most, is_prefetch, wait);
        self.lanes[partition] = Lane::Receiving(kind, call);
    }

    /// Returns the index of the lane that should next deliver its messages to the application, or
    /// fetch messages from its partition.
    fn next_lane(&self, now: Moment) -> Option<usize> {
        let has_taken = |lane: &Lane| matches!(lane, Lane::Holding(ReceiveKind::Take { .. }, _));
        let takes = |lane: &Lane| matches!(lane, Lane::Receiving(ReceiveKind::Take { until, .. }, _) if now < *until);
        let taken = self.lanes.iter().position(has_taken);
        if taken.is_some() || self.lanes.iter().any(takes) {
            return taken;
        }

        let mut in_turn =
            (0..self.lanes.len()).map(|step| (self.rotation + step) % self.lanes.len());
        in_turn
            .find(|partition| matches!(self.lanes[*partition], Lane::MustFetch | Lane::Holding(..)))
    }

    /// Builds a batch of up to `most` messages, starting with lane `first`, which `next_lane` has
    /// chosen.
    fn collect_batch(&mut self, first: usize, most: usize) -> Vec<Received> {
        let batch = match &mut self.lanes[first] {
            // A take may have fetched a message that crashed an earlier consumer, so its messages
            // form a batch of their own. Restarting the lane gives back those that do not fit.
            Lane::Holding(ReceiveKind::Take { .. }, deliveries) => {
                let count = deliveries.messages.len().min(most);
                let batch = deliveries.messages.drain(..count).collect();
                self.rotation = first + 1;
                self.restart(first);
                batch
            }
            // `next_lane` prefers a lane with the messages of a take, so no other lane has any.
            _ => self.collect_prefetched(first, most),
        };

        // The application has its batch, so it no longer waits for a take in another lane.
        self.end_takes();
        batch
    }

    /// Removes up to `most` prefetched messages from the lanes, in round-robin order from lane
    /// `first`.
    fn collect_prefetched(&mut self, first: usize, most: usize) -> Vec<Received> {
        let count = self.lanes.len();
        let mut batch = Vec::new();
        for partition in (first..first + count).map(|position| position % count) {
            let messages = match &mut self.lanes[partition] {
                Lane::Holding(_, deliveries) => &mut deliveries.messages,
                // This lane is next in round-robin order but has not fetched its messages yet, so
                // end the batch here.
                Lane::MustFetch => break,
                Lane::Backoff(_) | Lane::Unreachable(_) | Lane::Receiving(..) => continue,
            };
            let fitting = messages.len().min(most - batch.len());
            batch.extend(messages.drain(..fitting));
            self.rotation = partition + 1;

            if messages.is_empty() {
                self.restart(partition);
            }
            if batch.len() == most {
                break;
            }
        }
        batch
    }

    /// Makes a lane that has handed out messages look for more. Any messages that remain in the
    /// lane are given back.
    fn restart(&mut self, partition: usize) {
        let may_prefetch = self.prefetch_share() > 0;
        if may_prefetch {
            self.send_receive(partition, ReceiveKind::LongPoll { empty_at: None });
        } else {
            // Assume that more messages are ready. The lane fetches them in its next turn.
            self.lanes[partition] = Lane::MustFetch;
        }
    }

    /// Abandons the remaining `Take` requests once the application has its batch. Their messages
    /// are given back, and their lanes return to long polling.
    fn end_takes(&mut self) {
        for partition in 0..self.lanes.len() {
            if let Lane::Receiving(ReceiveKind::Take { .. }, _)
            | Lane::Holding(ReceiveKind::Take { .. }, _) = self.lanes[partition]
            {
                self.send_receive(partition, ReceiveKind::LongPoll { empty_at: None });
            }
        }
    }

    /// Returns whether all partitions are known to be empty after a wait that ended at `until`.
    /// Cancels each long poll that does not prove its partition empty, so that its lane probes
    /// again.
    fn confirm_empty(&mut self, now: Moment, until: Moment) -> bool {
        let mut is_empty = !self.lanes.is_empty();
        for lane in &mut self.lanes {
            match lane {
                Lane::Backoff(_) => {}
                Lane::Receiving(ReceiveKind::LongPoll { empty_at: Some(empty_at) }, call)
                    if *empty_at >= until || call.is_in_first_attempt() => {}
                Lane::Receiving(kind @ ReceiveKind::LongPoll { .. }, call) => {
                    call.cancel_wait();
                    *kind = ReceiveKind::Cancelled(now);
                    is_empty = false;
                }
                _ => is_empty = false,
            }
        }
        is_empty
    }

    /// Sleeps until the earliest of: the end of a lane's backoff, the timeout of a `Take`, the end
    /// of the application's wait, and the next policy refresh. One timer is reused across receives.
    fn poll_timer(&mut self, now: Moment, demand: Demand, context: &mut Context<'_>) -> Poll<()> {
        let lanes = self.lanes.iter().filter_map(|lane| match lane {
            Lane::Backoff(until)
            | Lane::Unreachable(until)
            | Lane::Receiving(ReceiveKind::Take { until, .. }, _) => Some(*until),
            _ => None,
        });
        let future_times = lanes.chain([demand.until, self.refresh_at]).filter(|time| *time > now);
        let due = future_times.fold(now + POLICY_READ_EVERY, Moment::min);

        if self.alarm.as_ref().is_some_and(|(time, _)| *time > due) {
            self.alarm = None;
        }
        let (_, alarm) = self.alarm.get_or_insert_with(|| (due, self.topic.handle.sleep(due)));
        let _rang_or_stopped = std::task::ready!(Pin::new(alarm).poll(context));
        self.alarm = None;
        Poll::Ready(())
    }
}
