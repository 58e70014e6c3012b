//! A consumer: it receives from all partitions of a topic.

use super::lanes::{Lanes, Wish};
use super::{Fill, Received, Side, Topic};
use crate::clock::Moment;
use crate::error::Error;
use crate::several::Several;
use std::future::poll_fn;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How a consumer receives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Consume {
    /// How long a message stays hidden from when it reaches the client, 1 ms to 12 hours.
    pub visibility: Duration,
    /// So many messages are pushed to the client ahead of its work, in equal shares of the partitions, 256 at most of each.
    /// With less than one for each, a message is taken only when it is asked for. That costs a round trip.
    ///
    /// One that waited in the client for half of its visibility is given back, not handed out.
    pub prefetch: u32,
    /// With `Group` a batch is of one group, in its order. If one of it fails, give the later ones back. Nothing is prefetched.
    pub fill: Fill,
    /// It gets only what other consumers leave. Nothing is prefetched.
    pub overflow: bool,
    /// `Live`, or `Dead` for the dead letters.
    pub side: Side,
}

impl Consume {
    /// Live messages, each hidden for 30 seconds, none ahead.
    pub const DEFAULT: Consume = Consume {
        visibility: Duration::from_secs(30),
        prefetch: 0,
        fill: Fill::Spread,
        overflow: false,
        side: Side::Live,
    };
}

/// Receives from all partitions of a topic in turn, also from new ones. Made by [`Topic::consumer`].
///
/// It serves one receive at a time. It outlasts elections and the end of the client's session. When it is dropped, what it has
/// not handed out goes back. Before the client is closed, [`Consumer::drain`] waits for that.
pub struct Consumer {
    lanes: Arc<Mutex<Lanes>>,
}

impl Topic {
    /// A consumer. It begins with its first receive.
    pub fn consumer(&self, how: Consume) -> Consumer {
        Consumer { lanes: Arc::new(Mutex::new(Lanes::new(self.clone(), how))) }
    }

    /// Takes one message of any partition, waiting up to `wait`; none if all are empty. For many a [`Consumer`] is much cheaper.
    pub fn pop(&self, how: Consume, wait: Duration) -> Several<Option<Received>> {
        let batch = self.pop_batch(how, 1, wait);
        Several::new(async move { Ok(batch.await?.pop()) })
    }

    /// The same for up to `most` messages. It waits for the first one only.
    pub fn pop_batch(&self, how: Consume, most: usize, wait: Duration) -> Several<Vec<Received>> {
        let mut consumer = self.consumer(Consume { prefetch: 0, ..how });
        Several::new(async move {
            let batch = consumer.next_batch(most, wait).await?;
            consumer.take_trouble().filter(|_| batch.is_empty()).map_or(Ok(batch), Err)
        })
    }
}

impl Consumer {
    /// The next message; none if none came within `wait`. Answers that are due are waited for beyond that.
    pub fn next(&mut self, wait: Duration) -> Several<Option<Received>> {
        let batch = self.next_batch(1, wait);
        Several::new(async move { Ok(batch.await?.pop()) })
    }

    /// The same for up to `most` messages. It waits for the first one only.
    pub fn next_batch(&mut self, most: usize, wait: Duration) -> Several<Vec<Received>> {
        let (lanes, wish) = (Arc::clone(&self.lanes), Wish { most, until: Moment::now() + wait });
        Several::new(poll_fn(move |context| lock(&lanes).poll(context, wish)))
    }

    /// The last failure that it went on from, if there was one since this was asked: a partition without a leader, a session's end,
    /// a queue without memory for more deliveries.
    pub fn take_trouble(&mut self) -> Option<Error> {
        lock(&self.lanes).trouble.take()
    }

    /// Stops receiving, and gives back what was not handed out. That counts as no failure.
    pub fn drain(self) -> Several<()> {
        lock(&self.lanes).drain()
    }
}

fn lock(lanes: &Mutex<Lanes>) -> MutexGuard<'_, Lanes> {
    lanes.lock().unwrap_or_else(PoisonError::into_inner)
}
