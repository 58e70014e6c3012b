//! A large standing state: keys, queued messages and held locks.

use super::{CrowdError, PIPELINE_DEPTH};
use crate::scenario::PAYLOAD_BYTES;
use client::{Client, LockGuard, Pending};
use std::collections::VecDeque;
use std::time::Duration;

/// The namespace of all names.
pub const NAMESPACE: &str = "stock";
const QUEUE: &str = "stock/queue";

/// The size of a standing state.
#[derive(Clone, Copy, Debug)]
pub struct Stock {
    /// The number of keys.
    pub keys: u64,
    /// The number of messages, which are all in one queue.
    pub messages: u64,
    /// The number of locks.
    pub locks: u64,
}

/// The name of a key or lock.
pub fn name(number: u64) -> String {
    format!("{NAMESPACE}/{number}")
}

/// The value of a key or message.
pub fn value(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(PAYLOAD_BYTES / size_of::<u64>())
}

/// Makes the calls with several in flight, and returns their results in order.
pub fn pipelined<T>(
    mut calls: impl Iterator<Item = Pending<T>>,
) -> impl Iterator<Item = Result<T, client::Error>> {
    let mut sent = VecDeque::new();
    std::iter::from_fn(move || {
        if sent.len() < PIPELINE_DEPTH as usize {
            sent.extend(calls.by_ref().take(PIPELINE_DEPTH as usize));
        }
        sent.pop_front().map(Pending::wait)
    })
}

impl Stock {
    /// The state at which speed and memory are measured.
    pub const LARGE: Stock = Stock { keys: 3_000_000, messages: 1_000_000, locks: 100_000 };

    /// Stores the state, and returns the guards of its locks.
    ///
    /// # Errors
    /// The first call that fails.
    pub fn store(self, client: &Client) -> Result<Vec<LockGuard>, client::Error> {
        let (cache, queue) = (client.cache(), client.queue(QUEUE));
        pipelined((0..self.keys).map(|it| cache.put(name(it), value(it)).send()))
            .try_for_each(|it| it.map(drop))?;
        pipelined((0..self.messages).map(|it| queue.push(value(it))))
            .try_for_each(|it| it.map(drop))?;
        pipelined((0..self.locks).map(|it| client.lock(name(it)).acquire())).collect()
    }

    /// Reads the keys, consumes the messages, and lists the locks. Returns how many of each are
    /// missing or wrong.
    ///
    /// # Errors
    /// [`CrowdError`].
    pub fn count_lost(self, client: &Client) -> Result<Stock, CrowdError> {
        let (cache, queue, mut lost) = (client.cache(), client.queue(QUEUE), self);
        for (number, entry) in (0..).zip(pipelined((0..self.keys).map(|it| cache.get(name(it))))) {
            lost.keys -= u64::from(entry?.is_some_and(|it| it.value == value(number)));
        }
        let mut is_seen = vec![false; self.messages as usize];
        let pops =
            (0..self.messages).map(|_| queue.pop(Duration::from_secs(600), Duration::from_secs(1)));
        let acks = pipelined(pops).map_while(|it| it.ok().flatten()).map(|message| {
            let number =
                message.payload.first_chunk().map_or(u64::MAX, |it| u64::from_le_bytes(*it));
            if let Some(is_seen) = is_seen.get_mut(number as usize) {
                *is_seen = message.payload == value(number);
            }
            message.ack()
        });
        pipelined(acks).collect::<Result<(), _>>()?;
        lost.messages = is_seen.iter().filter(|it| !**it).count() as u64;
        let held = client.locks().list().prefix(NAMESPACE).each().map(|row| row.map(|_| 1));
        lost.locks = self.locks.saturating_sub(held.sum::<Result<u64, _>>()?);
        Ok(lost)
    }
}
