//! Batches of cache and queue writes that are applied atomically.

use crate::cache::{Delete, Put, checked_ttl_ms, invalid};
use crate::limits::POLICY_CHANGES_MAX;
use crate::locks::LockGuard;
use crate::queues::topic::{Outgoing, Received, Routed, Topic};
use crate::queues::{Message, Queue};
use crate::runtime::call::{Expect, Guard, Op};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use std::future::{Future, IntoFuture};
use std::sync::Arc;
use std::time::Duration;
use wire::message::{
    CacheBatch, CacheCheck, CacheDelete, CacheIncrement, CachePut, CacheTouch, QueueAck, QueuePush,
    QueueSend,
};
use wire::{Call, Code, Detail, Kind};

/// The kinds of write that a lock can guard.
const GUARDABLE: [Kind; 5] =
    [CachePut::KIND, CacheDelete::KIND, QueuePush::KIND, QueueAck::KIND, QueueSend::KIND];

/// A set of up to 64 writes that are applied atomically. Created by
/// [`Client::batch`](crate::Client::batch).
///
/// All names must have the same `{tag}`, which puts them in one shard. The values may total 1 MiB,
/// and each key or message may appear once. If one write is refused, none is applied, and the
/// error's detail identifies it ([`Detail::InBatch`]).
///
/// ```no_run
/// # use std::time::Duration;
/// # fn main() -> Result<(), client::Error> {
/// # let client = client::Client::connect(["127.0.0.1:7400"])?;
/// let (cache, paid) = (client.cache(), client.queue("paid/{7}"));
/// let orders = client.queue("orders/{7}");
/// if let Some(order) = orders.pop(Duration::from_secs(30), Duration::ZERO).wait()? {
///     // Acknowledge the order, update the keys and queue the next step atomically.
///     client
///         .batch()
///         .ack(&order)
///         .increment("total/{7}", 25, None)
///         .put(cache.put("state/{7}", "paid").if_absent())
///         .push(&paid, order.payload)
///         .wait()?;
/// }
/// # Ok(())
/// # }
/// ```
#[must_use = "it is sent when it is waited for, awaited or sent"]
pub struct Batch {
    handle: Arc<Handle>,
    writes: Vec<Write>,
    guard: Option<Guard>,
    invalid: Option<Error>,
}

enum Write {
    Ready(Op),
    /// A message for a topic. The message's partition has not been chosen yet.
    ToTopic(Box<Routed>),
}

impl Batch {
    pub(crate) fn new(handle: Arc<Handle>) -> Batch {
        Batch { handle, guard: None, writes: Vec::new(), invalid: None }
    }

    /// Adds a put, including its conditions.
    pub fn put(self, put: Put) -> Batch {
        self.and(put.op())
    }

    /// Adds a deletion. The batch fails if the key is missing.
    pub fn delete(self, delete: Delete) -> Batch {
        self.and(Ok(delete.op()))
    }

    /// Makes the batch conditional on a key having this version or, with `None`, being absent. The
    /// key is invalidated in near caches as if it were written.
    pub fn check(self, key: impl AsRef<[u8]>, version: impl Into<Option<u64>>) -> Batch {
        let expect = version.into().map_or(Expect::Absent, Expect::Version);
        let (expect, version) = expect.wire();
        let key = key.as_ref();
        self.and(Ok(Op::new(CacheCheck { call: Call::NONE, version, expect, key })))
    }

    /// Adds a write that replaces a key's TTL. The batch fails if the key is missing.
    pub fn touch(self, key: impl AsRef<[u8]>, ttl: impl Into<Option<Duration>>) -> Batch {
        let key = key.as_ref();
        let ttl_ms = checked_ttl_ms(ttl.into()).map_err(|what| invalid("touch", key, what));
        self.and(ttl_ms.map(|ttl_ms| Op::new(CacheTouch { call: Call::NONE, ttl_ms, key })))
    }

    /// Adds an increment of a counter. See [`Cache::increment`](crate::Cache::increment).
    pub fn increment(
        self,
        key: impl AsRef<[u8]>,
        by: i64,
        ttl: impl Into<Option<Duration>>,
    ) -> Batch {
        let by = by.cast_unsigned();
        let key = key.as_ref();
        let ttl_ms = checked_ttl_ms(ttl.into()).map_err(|what| invalid("increment", key, what));
        self.and(ttl_ms.map(|ttl_ms| Op::new(CacheIncrement { call: Call::NONE, by, ttl_ms, key })))
    }

    /// Adds a push to a plain queue.
    pub fn push(self, queue: &Queue, payload: impl AsRef<[u8]>) -> Batch {
        self.and(Ok(queue.push_op(payload.as_ref())))
    }

    /// Adds an acknowledgement of a plain queue's message. The batch fails if the delivery is
    /// stale.
    pub fn ack(self, message: &Message) -> Batch {
        self.and(Ok(message.ack_op()))
    }

    /// Adds a send to a topic. The batch fails if the message violates its uniqueness option. Needs
    /// feature level 12.
    pub fn publish(mut self, topic: &Topic, message: impl Into<Outgoing>) -> Batch {
        self.writes.push(Write::ToTopic(Box::new(Routed::new(topic, message.into()))));
        self
    }

    /// Adds an acknowledgement of a topic's message. The batch fails if the delivery is stale.
    pub fn ack_received(self, message: &Received) -> Batch {
        self.and(Ok(message.ack_op()))
    }

    /// Applies the batch only if `guard` still holds its lock exclusively. Otherwise the batch
    /// fails with the code `GuardStale`.
    ///
    /// The condition is attached to one of the batch's writes. So the batch must contain at least
    /// one put, deletion or queue write that has no `under` condition of its own.
    pub fn under(mut self, guard: &LockGuard) -> Batch {
        self.guard = Some(guard.guard());
        self
    }

    fn and(mut self, write: Result<Op, Error>) -> Batch {
        match write {
            Ok(op) => self.writes.push(Write::Ready(op)),
            Err(error) => self.invalid = self.invalid.or(Some(error)),
        }
        self
    }

    /// Sends the batch without waiting for the result. A batch with a message for a topic may first
    /// need other calls to route that message. Such a batch makes progress only while you wait for
    /// the result or await it.
    pub fn send(self) -> Pending<()> {
        match self.invalid {
            Some(invalid) => Pending::failed(invalid),
            None if self.writes.iter().all(|write| matches!(write, Write::Ready(_))) => self.call(),
            None => Pending::of_steps(Operation::new(self.route()).start_now()),
        }
    }

    /// Sends a batch that includes messages for topics. If a message is refused with `TopicChanged`
    /// or `TopicBehind`, updates its routing or repairs the topic, and sends the batch again. That
    /// is safe because a refused batch applies nothing.
    async fn route(mut self) -> Result<(), Error> {
        for write in &mut self.writes {
            if let Write::ToTopic(routed) = write {
                routed.begin().await?;
            }
        }

        for _ in 0..POLICY_CHANGES_MAX as usize * self.writes.len() {
            let Err(error) = self.call().await else { return Ok(()) };
            let Some(Detail::InBatch { place, .. }) = error.detail() else { return Err(error) };
            match (self.writes.get_mut(usize::from(*place)), error.code()) {
                (Some(Write::ToTopic(routed)), Some(Code::TopicChanged)) => routed.follow().await?,
                (Some(Write::ToTopic(routed)), Some(Code::TopicBehind)) => routed.repair().await?,
                _ => return Err(error),
            }
        }

        self.call().await
    }

    /// Encodes the writes, with the guard attached to the first that can carry it, and sends them
    /// as one request.
    fn call(&self) -> Pending<()> {
        let mut name = None;
        let mut writes = Vec::new();
        let mut unattached_guard = self.guard.as_ref();
        for write in &self.writes {
            let op = match write {
                Write::Ready(op) => op,
                Write::ToTopic(routed) => &routed.op(),
            };

            // All writes have the same hash tag, so the first write's name determines the batch's
            // shard.
            name.get_or_insert_with(|| op.name().to_vec());

            // The batch is atomic, so guarding one write guards them all.
            if unattached_guard.is_some() && GUARDABLE.contains(&op.facts().kind()) {
                op.clone().guarded(unattached_guard.take()).put_into(&mut writes);
            } else {
                op.put_into(&mut writes);
            }
        }

        let refuse = |what: &str| {
            Pending::failed(Error::Invalid { subject: "write batch".into(), what: what.into() })
        };
        let Some(name) = name else { return refuse("the batch is empty. Add at least one write") };
        if unattached_guard.is_some() {
            return refuse("the batch has no write that a lock can guard. Add a put or a delete");
        }

        let op = Op::new(CacheBatch { call: Call::NONE, name: &name, writes: &writes });
        self.handle.call(op, Duration::ZERO, None, |_, outcome| outcome.map(drop))
    }

    /// Sends the batch and blocks until it is applied.
    ///
    /// # Errors
    /// The batch's error. A refused batch applies none of its writes.
    pub fn wait(self) -> Result<(), Error> {
        self.send().wait()
    }
}

impl IntoFuture for Batch {
    type Output = <Pending<()> as Future>::Output;
    type IntoFuture = Pending<()>;

    fn into_future(self) -> Pending<()> {
        self.send()
    }
}
