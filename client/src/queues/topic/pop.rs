//! A pop: a one-off receive of the most urgent messages across a topic's partitions, without a
//! `Consumer`.
//!
//! # How it works
//! A pop first reads the topic's policy, and each partition's number of deliverable messages per
//! priority. [`plan`] then decides how many messages to take from each partition. A queue with one
//! partition needs no such reads. If no message is ready, the pop waits in every partition, and
//! takes from the first one that reports a message.
//!
//! # Invariants
//! - A receive request that waits takes no message. It only reports that one is ready.
//! - A pop returns an empty batch only after it has read the current policy and each partition has
//!   replied. A cached policy could omit partitions that were added since.
//! - A *suspect*, a message that may have crashed an earlier consumer, is delivered alone. So if a
//!   receive request is allowed to return a suspect, its messages are never combined with those of
//!   another request.
//! - Messages that are taken but not returned to the caller are given back, also if the pop is
//!   dropped.

use super::pop_plan::{Backlog, Take, plan};
use super::receive::{Deliveries, Demand};
use super::{ConsumerOptions, Policy, Received, Topic};
use crate::limits::{BACKOFF_MAX, POLICY_READ_EVERY, RECEIVE_WAIT, TAKE_TIMEOUT};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::io::timer::Sleep;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;
use wire::Code;
use wire::limits::VALUE_BYTES_MAX;
use wire::queues::QueueReport;

/// The number of partitions whose receives may time out before a pop gives up. Each takes a whole
/// deadline, and all time out for a tenant beyond its share.
const TIMEOUTS_MAX: u32 = 2;

struct Pop {
    topic: Topic,
    options: ConsumerOptions,
    demand: Demand,
    batch: Deliveries,
    /// The size of the batch's payloads and headers, in bytes. If a reply overflows the batch, its
    /// first message that did not fit is counted too.
    batch_bytes: usize,
    /// The last transient error.
    last_error: Option<Error>,
    /// The number of calls that have timed out.
    timeouts: u32,
}

/// The concurrent calls of a waiting pop: a long poll in each partition, and one call that rereads
/// the policy.
#[derive(Default)]
struct OpenCalls {
    calls: Vec<Operation<Wake>>,
    /// The number of partitions that have a long poll.
    partitions: u32,
    /// The last policy version that left no work to reconcile, and so is not checked again.
    reconciled: u64,
}

/// The result of one of the concurrent calls that a waiting pop has open.
enum Wake {
    /// A partition's long poll has ended, either because a message is ready or with an error.
    Partition(u32, Result<(), Error>),
    /// The result of [`Topic::reconcile`].
    Policy(Result<u64, Error>),
}

/// A time limit that several calls share.
enum Timeout {
    Never,
    At(Sleep),
    Passed,
}

/// How an attempt to take the ready messages has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Attempt {
    /// The backlogs were read in time. The attempt may still have met a transient error, which is
    /// saved in `Pop::last_error`.
    Finished,
    /// The time limit passed while the backlogs were read, so a partition may have been skipped.
    TimedOut,
}

pub(super) async fn run(
    topic: Topic,
    options: ConsumerOptions,
    demand: Demand,
) -> Result<Vec<Received>, Error> {
    let batch = Deliveries { messages: VecDeque::new(), fresh_until: Moment::MAX };
    let mut pop =
        Pop { topic, options, demand, batch, batch_bytes: 0, last_error: None, timeouts: 0 };
    let result = pop.receive().await;

    if pop.is_empty() {
        result?;
        return pop.last_error.map_or(Ok(Vec::new()), Err);
    }
    Ok(by_priority(std::mem::take(&mut pop.batch.messages)))
}

impl Pop {
    async fn receive(&mut self) -> Result<(), Error> {
        if Moment::now() < self.demand.until {
            self.take_ready(Some(TAKE_TIMEOUT)).await?;
            self.wait().await?;
            self.last_error = None;
        }
        // Check all partitions before returning an empty batch. The first attempt skips partitions
        // that do not reply within `TAKE_TIMEOUT`. If it timed out and found no message, try again
        // without a time limit.
        if self.is_empty() {
            let attempt = self.take_ready(Some(TAKE_TIMEOUT)).await?;
            if attempt == Attempt::TimedOut && self.is_empty() {
                self.take_ready(None).await?;
            }
        }
        Ok(())
    }

    fn is_empty(&self) -> bool {
        self.batch.messages.is_empty()
    }

    fn cached_policy(&self) -> Policy {
        self.topic.cache().known.map_or(Policy::PLAIN, |known| known.policy)
    }

    fn timeout(&self, at: Moment) -> Timeout {
        Timeout::At(self.topic.handle.sleep(at))
    }

    /// Returns `Some` on success, and `None` if the partition is empty or the error is transient. A
    /// transient error is saved in `last_error`. Any other error is returned.
    fn ok_or_save_transient<T>(&mut self, result: Result<T, Error>) -> Result<Option<T>, Error> {
        match result {
            Ok(it) => return Ok(Some(it)),
            Err(Error::Refused { code: Code::QueueEmpty, .. }) => {}
            Err(error) if self.topic.is_transient(&error) => {
                self.timeouts += u32::from(matches!(error, Error::Deadline { .. }));
                self.last_error = Some(error);
            }
            Err(error) => return Err(error),
        }
        Ok(None)
    }

    /// Adds the messages that are ready to the batch. `limit` is the time allowed for reading the
    /// partitions' backlogs, which is needed only if the topic has several partitions.
    async fn take_ready(&mut self, limit: Option<Duration>) -> Result<Attempt, Error> {
        let known = self.topic.look_up_policy().await;
        let Some(known) = self.ok_or_save_transient(known)? else { return Ok(Attempt::Finished) };
        if known.policy.partitions != 1 {
            return self.take_by_backlogs(limit).await;
        }

        // With one partition there is nothing to choose, so take from it directly.
        self.take_from_partition(0, self.demand.most).await?;

        // The cached policy may omit partitions that were added since, and those may have messages.
        let is_partition_empty = self.is_empty() && self.last_error.is_none();
        if is_partition_empty {
            let has_grown = self.has_several_partitions().await?;
            if has_grown {
                return self.take_by_backlogs(limit).await;
            }
        }
        Ok(Attempt::Finished)
    }

    /// Reads the partitions' backlogs for at most `limit`, and takes the most urgent messages.
    async fn take_by_backlogs(&mut self, limit: Option<Duration>) -> Result<Attempt, Error> {
        let mut timeout = limit.map_or(Timeout::Never, |it| self.timeout(Moment::now() + it));
        let backlogs = self.read_backlogs(&mut timeout).await?;
        self.take_most_urgent(backlogs).await?;
        match timeout {
            Timeout::Passed => Ok(Attempt::TimedOut),
            Timeout::Never | Timeout::At(_) => Ok(Attempt::Finished),
        }
    }

    /// Reads the current policy, and returns whether it has several partitions. Returns false after
    /// a transient error.
    async fn has_several_partitions(&mut self) -> Result<bool, Error> {
        let read = self.topic.read_policy().await;
        let current = self.ok_or_save_transient(read)?;
        Ok(current.is_some_and(|it| it.policy.partitions != 1))
    }

    /// Reads the current policy, and the backlog of each of its partitions. A partition that does
    /// not reply counts as empty.
    async fn read_backlogs(&mut self, timeout: &mut Timeout) -> Result<Vec<Backlog>, Error> {
        let topic = self.topic.clone();
        let most = self.demand.most as u64;
        let read_backlog = |partition| topic.show(partition, QueueReport::Priorities, most);

        // Read the cached policy's partitions together with the policy, to save a round trip.
        let mut reads: Vec<_> = (0..self.cached_policy().partitions).map(read_backlog).collect();
        let policy_reply = timeout.race(pin!(topic.read_policy())).await;
        if let Some(reply) = policy_reply {
            self.ok_or_save_transient(reply)?;
        }

        // A successful read has updated the cached policy, so adjust the reads to its partitions.
        let Policy { partitions, ageing_ms, .. } = self.cached_policy();
        reads.truncate(partitions as usize);
        reads.extend((reads.len() as u32..partitions).map(read_backlog));

        let mut backlogs = vec![Backlog::default(); reads.len()];
        for (backlog, read) in backlogs.iter_mut().zip(reads) {
            let Some(reply) = timeout.race(read).await else { continue };
            let Some(page) = self.ok_or_save_transient(reply)? else { continue };
            *backlog = Backlog::of(&page.rows()?, ageing_ms);
        }
        Ok(backlogs)
    }

    /// Fills the batch with the most urgent messages. The loop terminates, because each iteration
    /// receives a message or rules out a partition.
    async fn take_most_urgent(&mut self, mut backlogs: Vec<Backlog>) -> Result<(), Error> {
        let rotation = self.next_rotation();
        let timeouts_max = self.timeouts + TIMEOUTS_MAX;

        // Send the first receive on its own. It may return a message that must be delivered alone,
        // and it gives an estimate of the message size.
        while self.is_empty() {
            let Some(&most_urgent) = plan(&backlogs, self.demand.most, rotation).first() else {
                return Ok(());
            };
            let is_complete = self.start_batch(most_urgent, &mut backlogs).await?;
            if is_complete || self.timeouts >= timeouts_max {
                return Ok(());
            }
        }

        self.take_more(backlogs, rotation).await
    }

    /// Counts this pop, and returns the number with which [`plan`] chooses among partitions that
    /// are equally urgent.
    fn next_rotation(&self) -> u64 {
        let mut cache = self.topic.cache();
        cache.pops = cache.pops.wrapping_add(1);
        cache.pops
    }

    /// Takes the batch's first messages from the partition of `take`, and updates its backlog.
    /// Returns true if the batch is complete, and false if it is still empty or may be extended.
    async fn start_batch(&mut self, take: Take, backlogs: &mut [Backlog]) -> Result<bool, Error> {
        let Take { partition, most } = take;
        let may_combine_partitions =
            self.demand.most > 1 && backlogs.iter().filter(|it| !it.is_empty()).count() > 1;
        let backlog = &mut backlogs[partition as usize];
        if !may_combine_partitions {
            return self.take_complete_batch(partition, self.demand.most, backlog).await;
        }

        // Receive as a prefetch, which never returns a suspect. A reply without messages means that
        // a suspect is next, and it is then taken alone.
        let is_prefetch = true;
        let reply = self.take(partition, most, is_prefetch).await;
        let is_suspect_next = reply.as_ref().is_ok_and(|it| it.messages.is_empty());
        self.add_to_batch(reply, backlog)?;
        if is_suspect_next {
            return self.take_complete_batch(partition, 1, backlog).await;
        }
        Ok(false)
    }

    /// Takes up to `most` messages with a receive that may return a suspect, so nothing may be
    /// added to them. Returns whether it got any. If not, it rules the partition out by clearing
    /// `backlog`.
    async fn take_complete_batch(
        &mut self,
        partition: u32,
        most: usize,
        backlog: &mut Backlog,
    ) -> Result<bool, Error> {
        self.take_from_partition(partition, most).await?;
        if self.is_empty() {
            *backlog = Backlog::default();
            return Ok(false);
        }
        Ok(true)
    }

    /// Adds more messages to a non-empty batch. The visibility timeout of the batch's messages is
    /// already running, so this function stops after a quarter of that timeout or after
    /// `TAKE_TIMEOUT`, whichever is longer.
    async fn take_more(&mut self, mut backlogs: Vec<Backlog>, rotation: u64) -> Result<(), Error> {
        let until = Moment::now() + TAKE_TIMEOUT.max(self.options.visibility / 4);
        loop {
            let takes = plan(&backlogs, self.room(), rotation);
            let send = |take: Take| (take, self.take(take.partition, take.most, true));
            let calls: Vec<_> = takes.into_iter().map(send).collect();
            if calls.is_empty() {
                return Ok(());
            }

            // A call that misses the time limit is dropped, which gives its messages back.
            let mut timeout = self.timeout(until);
            for (take, call) in calls {
                if let Some(reply) = timeout.race(call).await {
                    self.add_to_batch(reply, &mut backlogs[take.partition as usize])?;
                }
            }
            if Moment::now() >= until {
                return Ok(());
            }
        }
    }

    /// Estimates how many more messages fit in the batch, from the average size of the messages
    /// already in it.
    fn room(&self) -> usize {
        let count = self.batch.messages.len();
        let fitting =
            VALUE_BYTES_MAX.saturating_sub(self.batch_bytes) * count / self.batch_bytes.max(1);
        fitting.min(self.demand.most - count)
    }

    fn take(&self, partition: u32, most: usize, is_prefetch: bool) -> Pending<Deliveries> {
        self.topic.receive(partition, &self.options, most, is_prefetch, Duration::ZERO)
    }

    /// Takes the whole batch from one partition.
    async fn take_from_partition(&mut self, partition: u32, most: usize) -> Result<(), Error> {
        let reply = self.take(partition, most, false).await;
        self.add_to_batch(reply, &mut Backlog::default())
    }

    /// Adds a reply's messages to the batch, and gives back those that exceed the batch's size
    /// limit.
    fn add_to_batch(
        &mut self,
        reply: Result<Deliveries, Error>,
        backlog: &mut Backlog,
    ) -> Result<(), Error> {
        let deliveries = self.ok_or_save_transient(reply)?;
        let Some(mut deliveries) = deliveries.filter(|it| !it.messages.is_empty()) else {
            // The partition is empty or unavailable, so plan no further receive from it.
            *backlog = Backlog::default();
            return Ok(());
        };
        backlog.remove(deliveries.messages.len());

        // The first message of a batch is accepted whatever its size. Dropping `deliveries` gives
        // back the messages that remain in it.
        while let Some(message) = deliveries.messages.front() {
            let headers = message.headers.iter().map(|(name, value)| name.len() + value.len());

            // A message that does not fit stays counted, which marks the batch as full.
            self.batch_bytes += message.payload.len() + headers.sum::<usize>();
            if self.batch_bytes > VALUE_BYTES_MAX && !self.is_empty() {
                break;
            }
            self.batch.messages.extend(deliveries.messages.pop_front());
        }
        Ok(())
    }

    /// Waits until the batch has a message or the wait is over.
    async fn wait(&mut self) -> Result<(), Error> {
        if !self.is_empty() {
            return Ok(());
        }

        let mut timeout = self.timeout(self.demand.until);
        let mut open = OpenCalls::default();
        while self.is_empty() && Moment::now() < self.demand.until {
            self.cover_all_partitions(&mut open);

            let first_to_end = poll_fn(|context| poll_any(&mut open.calls, context));
            let Some(wake) = timeout.race(first_to_end).await else { break };
            self.take_if_ready_and_renew(wake, &mut open).await?;
        }
        Ok(())
    }

    /// Starts all calls afresh, unless they already match the cached policy's partition count.
    fn cover_all_partitions(&self, open: &mut OpenCalls) {
        let partitions = self.cached_policy().partitions;
        if open.partitions != partitions {
            open.partitions = partitions;
            open.calls = self.watch_all(partitions);
            open.calls.push(self.reconcile_later(open.reconciled));
        }
    }

    /// Handles a call that has ended, and starts another in its place. Fills the batch if the call
    /// has reported a ready message.
    async fn take_if_ready_and_renew(
        &mut self,
        wake: Result<Wake, Error>,
        open: &mut OpenCalls,
    ) -> Result<(), Error> {
        // An error of an earlier call must not make the next long poll back off.
        self.last_error = None;

        let next_call = match wake? {
            Wake::Partition(partition, ready) => self.take_and_poll_again(partition, ready).await?,
            Wake::Policy(result) => {
                if let Some(version) = self.ok_or_save_transient(result)? {
                    open.reconciled = version;
                }
                self.reconcile_later(open.reconciled)
            }
        };
        open.calls.push(next_call);
        Ok(())
    }

    /// Takes the batch from `partition` if its long poll has reported a ready message. Returns the
    /// partition's next long poll, which backs off first if there was a transient error.
    async fn take_and_poll_again(
        &mut self,
        partition: u32,
        ready: Result<(), Error>,
    ) -> Result<Operation<Wake>, Error> {
        let is_ready = self.ok_or_save_transient(ready)?.is_some();
        if is_ready {
            self.take_from_partition(partition, self.demand.most).await?;
        }

        let backs_off = self.last_error.is_some();
        Ok(self.watch(partition, backs_off))
    }

    /// Returns one long poll for each partition.
    fn watch_all(&self, partitions: u32) -> Vec<Operation<Wake>> {
        let backs_off = false;
        (0..partitions).map(|it| self.watch(it, backs_off)).collect()
    }

    /// Waits for a partition to have a message. No request is sent until the returned operation is
    /// polled.
    fn watch(&self, partition: u32, backs_off: bool) -> Operation<Wake> {
        let options = self.options;
        self.topic.operation(|topic| async move {
            if backs_off {
                topic.handle.sleep(Moment::now() + BACKOFF_MAX).await?;
            }
            let ready = topic.receive(partition, &options, 0, false, RECEIVE_WAIT).await;
            Ok(Wake::Partition(partition, ready.map(drop)))
        })
    }

    /// Sleeps for `POLICY_READ_EVERY`, then reads the topic's policy again, and finishes any work
    /// that a policy change has left. See [`Topic::reconcile`] for `reconciled`.
    fn reconcile_later(&self, reconciled: u64) -> Operation<Wake> {
        self.topic.operation(|topic| async move {
            topic.handle.sleep(Moment::now() + POLICY_READ_EVERY).await?;
            Ok(Wake::Policy(topic.reconcile(reconciled).await))
        })
    }
}

impl Timeout {
    /// Returns the call's result, or `None` if the limit passes first.
    async fn race<F: Future + Unpin>(&mut self, mut call: F) -> Option<F::Output> {
        poll_fn(|context| {
            if let Poll::Ready(result) = Pin::new(&mut call).poll(context) {
                return Poll::Ready(Some(result));
            }

            if let Timeout::At(alarm) = self
                && Pin::new(alarm).poll(context).is_ready()
            {
                *self = Timeout::Passed;
            }
            if matches!(self, Timeout::Passed) { Poll::Ready(None) } else { Poll::Pending }
        })
        .await
    }
}

/// Removes the first call that is ready, and returns its result.
fn poll_any<F: Future + Unpin>(calls: &mut Vec<F>, context: &mut Context<'_>) -> Poll<F::Output> {
    for at in 0..calls.len() {
        if let Poll::Ready(result) = Pin::new(&mut calls[at]).poll(context) {
            calls.remove(at);
            return Poll::Ready(result);
        }
    }
    Poll::Pending
}

/// Sorts a batch by priority, but keeps the order within each partition, so that message groups
/// stay in order.
fn by_priority(batch: VecDeque<Received>) -> Vec<Received> {
    let mut least_urgent = BTreeMap::<u32, u8>::new();
    let mut ranked = Vec::with_capacity(batch.len());
    for message in batch {
        // A message ranks no earlier than those before it in its partition, and the sort is stable.
        let rank = least_urgent.entry(message.id.partition).or_default();
        *rank = message.priority.max(*rank);
        ranked.push((*rank, message));
    }

    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, message)| message).collect()
}
