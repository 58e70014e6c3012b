//! Writes that are done together, or not at all.

use crate::cache::{Delete, Put, invalid, lives};
use crate::call::{Expect, Guard, Op};
use crate::error::Error;
use crate::handle::Handle;
use crate::limits::POLICY_CHANGES_MAX;
use crate::lock::LockGuard;
use crate::pending::Pending;
use crate::queue::{Message, Queue};
use crate::several::Several;
use crate::topic::{Outgoing, Received, Routed, Topic};
use std::future::{Future, IntoFuture};
use std::sync::Arc;
use std::time::Duration;
use wire::message::{
    CacheBatch, CacheCheck, CacheDelete, CacheIncrement, CachePut, CacheTouch, QueueAck, QueuePush,
    QueueSend,
};
use wire::{Call, Code, Detail, Kind};

/// The writes that can be done under a lock.
const GUARDABLE: [Kind; 5] =
    [CachePut::KIND, CacheDelete::KIND, QueuePush::KIND, QueueAck::KIND, QueueSend::KIND];

/// Up to 64 writes that are done together, or not at all. Made by [`Client::batch`](crate::Client::batch).
///
/// All names have one `{tag}`: they live in one shard. All values together may take a megabyte. No two writes are of one line or of one message. If one is refused, nothing is
/// done, and the error's detail says which it was ([`Detail::InBatch`]).
///
/// ```no_run
/// # use std::time::Duration;
/// # fn main() -> Result<(), client::Error> {
/// # let client = client::Client::connect(["127.0.0.1:7400"])?;
/// let (cache, paid) = (client.cache(), client.queue("paid/{7}"));
/// let orders = client.queue("orders/{7}");
/// if let Some(order) = orders.pop(Duration::from_secs(30), Duration::ZERO).wait()? {
///     // The order is gone, the total is counted and the next step is under way: all of it, or nothing.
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
    /// Its partition is still to be found.
    ToTopic(Box<Routed>),
}

impl Batch {
    pub(crate) fn new(handle: Arc<Handle>) -> Batch {
        Batch { handle, guard: None, writes: Vec::new(), invalid: None }
    }

    /// Writes a line, as its own conditions say.
    pub fn put(self, put: Put) -> Batch {
        self.and(put.op())
    }

    /// Deletes a line. One that is not there refuses the batch.
    pub fn delete(self, delete: Delete) -> Batch {
        self.and(Ok(delete.op()))
    }

    /// Refuses the batch unless a line has this version; none: unless there is no such line. Near caches drop their copies of it, as if it
    /// were written.
    pub fn check(self, key: impl AsRef<[u8]>, version: impl Into<Option<u64>>) -> Batch {
        let expect = version.into().map_or(Expect::Absent, Expect::Version);
        let ((expect, version), call, key) = (expect.wire(), Call::NONE, key.as_ref());
        self.and(Ok(Op::new(CacheCheck { call, version, expect, key })))
    }

    /// Gives a line another time to live. One that is not there refuses the batch.
    pub fn touch(self, key: impl AsRef<[u8]>, ttl: impl Into<Option<Duration>>) -> Batch {
        let (call, key) = (Call::NONE, key.as_ref());
        let ttl_ms = lives(ttl.into()).map_err(|what| invalid("touch", key, what));
        self.and(ttl_ms.map(|ttl_ms| Op::new(CacheTouch { call, ttl_ms, key })))
    }

    /// Adds to a number, as [`Cache::increment`](crate::Cache::increment) does.
    pub fn increment(
        self,
        key: impl AsRef<[u8]>,
        by: i64,
        ttl: impl Into<Option<Duration>>,
    ) -> Batch {
        let (call, by, key) = (Call::NONE, by.cast_unsigned(), key.as_ref());
        let ttl_ms = lives(ttl.into()).map_err(|what| invalid("increment", key, what));
        self.and(ttl_ms.map(|ttl_ms| Op::new(CacheIncrement { call, by, ttl_ms, key })))
    }

    /// Appends a message to a queue.
    pub fn push(self, queue: &Queue, payload: impl AsRef<[u8]>) -> Batch {
        self.and(Ok(queue.push_op(payload.as_ref())))
    }

    /// Acknowledges a message. One that is not this delivery's any more refuses the batch.
    pub fn ack(self, message: &Message) -> Batch {
        self.and(Ok(message.ack_op()))
    }

    /// Sends a message to a topic. One that is not unique refuses the batch. Needs feature level 12.
    pub fn publish(mut self, topic: &Topic, message: impl Into<Outgoing>) -> Batch {
        self.writes.push(Write::ToTopic(Box::new(Routed::new(topic, message.into()))));
        self
    }

    /// Acknowledges a message of a topic. One that is not this delivery's any more refuses the batch.
    pub fn ack_received(self, message: &Received) -> Batch {
        self.and(Ok(message.ack_op()))
    }

    /// All of it is done only while a lock is held exclusively by this guard. Otherwise the code is `GuardStale`. The batch needs a
    /// put, a delete or a write to a queue that is under no lock yet.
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

    /// Sends it. One that sends to a topic may need other calls first: those are made while it is waited for or awaited.
    pub fn send(self) -> Pending<()> {
        match self.invalid {
            Some(invalid) => Pending::failed(invalid),
            None if self.writes.iter().all(|write| matches!(write, Write::Ready(_))) => self.call(),
            None => Pending::of_steps(Several::new(self.route()).begun()),
        }
    }

    /// Tries it until each message is at its partition. A try that is refused does nothing.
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

    fn call(&self) -> Pending<()> {
        let (mut name, mut writes, mut guard) = (None, Vec::new(), self.guard.as_ref());
        for write in &self.writes {
            let op = match write {
                Write::Ready(op) => op,
                Write::ToTopic(routed) => &routed.op(),
            };
            // The first write's name has the tag of all.
            name.get_or_insert_with(|| op.name().to_vec());
            // All is done or nothing, so one write under the lock guards all.
            match guard.take_if(|_| GUARDABLE.contains(&op.facts().kind())) {
                None => op.put_into(&mut writes),
                guard => op.clone().guarded(guard).put_into(&mut writes),
            }
        }
        let what = match (name, guard) {
            (None, _) => "there is nothing to write: add something, or leave it",
            (_, Some(_)) => "none of its writes can be done under the lock: add a put",
            (Some(name), None) => {
                let op = Op::new(CacheBatch { call: Call::NONE, name: &name, writes: &writes });
                return self.handle.call(op, Duration::ZERO, None, |_, outcome| outcome.map(drop));
            }
        };
        Pending::failed(Error::Invalid { subject: "write together".into(), what: what.into() })
    }

    /// Sends it and waits until all is done.
    ///
    /// # Errors
    /// Why nothing was done.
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
