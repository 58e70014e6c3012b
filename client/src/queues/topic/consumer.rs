//! Consumers, which receive from all partitions of a topic.

use super::lanes::Lanes;
use super::receive::Demand;
use super::{Fill, Received, SubQueue, Topic, pop};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::operation::Operation;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// The options of a consumer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ConsumerOptions {
    /// The visibility timeout, 1 ms to 12 hours, counted from when the message reaches the client.
    pub visibility: Duration,
    /// The number of messages fetched ahead of the application, divided equally among the
    /// partitions, with at most 256 per partition. If the number is lower than the partition count,
    /// each message is fetched on demand, which costs a round trip.
    ///
    /// A prefetched message is given back instead of delivered once half of its visibility timeout
    /// has passed.
    pub prefetch: u32,
    /// The way in which messages are chosen for a batch. With `Group`, a batch has messages of one
    /// group in order, and nothing is prefetched. If processing one of those messages fails, give
    /// the later ones back to keep the order.
    pub fill: Fill,
    /// True for an overflow consumer, which receives only messages that other consumers leave.
    /// Nothing is prefetched.
    pub overflow: bool,
    /// The sub-queue to consume: `Live`, or `Dead` for dead letters.
    pub side: SubQueue,
}

impl ConsumerOptions {
    /// The default options: live messages, a visibility timeout of 30 s, and no prefetch.
    pub const DEFAULT: ConsumerOptions = ConsumerOptions {
        visibility: Duration::from_secs(30),
        prefetch: 0,
        fill: Fill::Spread,
        overflow: false,
        side: SubQueue::Live,
    };
}

/// A consumer that receives from all partitions of a topic in turn, including partitions added
/// later. Created by [`Topic::consumer`].
///
/// It serves one receive at a time, and survives elections, outages and session loss. Dropping it
/// gives back its prefetched messages. Call [`Consumer::drain`] to wait for that before you close
/// the client.
pub struct Consumer {
    lanes: Arc<Mutex<Lanes>>,
}

impl Topic {
    /// Creates a consumer. It sends no request until its first receive.
    pub fn consumer(&self, how: ConsumerOptions) -> Consumer {
        Consumer { lanes: Arc::new(Mutex::new(Lanes::new(self.clone(), how))) }
    }

    /// Receives one message from any partition, waiting up to `wait`. Returns `None` if all
    /// partitions are empty. For many messages, a [`Consumer`] is much cheaper.
    pub fn pop(&self, how: ConsumerOptions, wait: Duration) -> Operation<Option<Received>> {
        let batch = self.pop_batch(how, 1, wait);
        Operation::new(async move { Ok(batch.await?.pop()) })
    }

    /// Like `pop`, but receives a batch of up to `most` messages or 1 MiB. It waits only for the
    /// first message.
    ///
    /// If `how` has the default `side`, `fill` and `overflow`, the batch has the most urgent
    /// messages of all partitions. Otherwise the batch comes from one partition.
    pub fn pop_batch(
        &self,
        how: ConsumerOptions,
        most: usize,
        wait: Duration,
    ) -> Operation<Vec<Received>> {
        let demand = Demand { most, until: Moment::now() + wait };
        let can_merge_partitions =
            how.side == SubQueue::Live && how.fill == Fill::Spread && !how.overflow;
        if can_merge_partitions {
            return self.operation(|topic| async move {
                topic.validate_receive(&how, most)?;
                pop::run(topic, how, demand).await
            });
        }

        // Any other options need a temporary consumer.
        let mut lanes = Lanes::new(self.clone(), ConsumerOptions { prefetch: 0, ..how });
        self.operation(|topic| async move {
            loop {
                match poll_fn(|context| lanes.poll_or_error(context, demand)).await {
                    // Retry a transient error while the wait lasts.
                    Err(error) if topic.is_transient(&error) && Moment::now() < demand.until => {}
                    // An empty batch can hide a partition's error, which `poll_or_error` returns
                    // only in place of waiting. That partition may have messages, so report it.
                    Ok(batch) if batch.is_empty() => {
                        return lanes.last_error.take().map_or(Ok(batch), Err);
                    }
                    result => return result,
                }
            }
        })
    }
}

impl Consumer {
    /// Receives the next message, or returns `None` if none arrives within `wait`.
    ///
    /// `None` means that every partition is empty. So while a partition does not answer, the call
    /// keeps waiting, even beyond `wait`. Use [`Consumer::next_or_error`] to get an error during an
    /// outage instead.
    pub fn next(&mut self, wait: Duration) -> Operation<Option<Received>> {
        let batch = self.next_batch(1, wait);
        Operation::new(async move { Ok(batch.await?.pop()) })
    }

    /// Like `next`, but returns [transient](Error::is_transient) errors instead of retrying until
    /// the outage ends. It returns within about `wait` plus the client's deadline. The consumer
    /// remains usable after such an error.
    pub fn next_or_error(&mut self, wait: Duration) -> Operation<Option<Received>> {
        let lanes = Arc::clone(&self.lanes);
        let demand = Demand { most: 1, until: Moment::now() + wait };
        let batch = poll_fn(move |context| lock(&lanes).poll_or_error(context, demand));
        Operation::new(async move { Ok(batch.await?.pop()) })
    }

    /// Like `next`, but receives up to `most` messages. It returns as soon as at least one is
    /// available.
    pub fn next_batch(&mut self, most: usize, wait: Duration) -> Operation<Vec<Received>> {
        let lanes = Arc::clone(&self.lanes);
        let demand = Demand { most, until: Moment::now() + wait };
        Operation::new(poll_fn(move |context| lock(&lanes).poll(context, demand)))
    }

    /// Returns and clears the last transient error. The consumer keeps running after such errors,
    /// which include a leaderless partition, a lost session, and a queue without memory for more
    /// deliveries.
    pub fn take_error(&mut self) -> Option<Error> {
        lock(&self.lanes).last_error.take()
    }

    /// Stops receiving and gives back the prefetched messages, without counting a failure against
    /// them.
    pub fn drain(self) -> Operation<()> {
        lock(&self.lanes).drain()
    }
}

fn lock(lanes: &Mutex<Lanes>) -> MutexGuard<'_, Lanes> {
    lanes.lock().unwrap_or_else(PoisonError::into_inner)
}
