//! Topics: partitioned work queues with a policy for retries, dead letters and retention. Each
//! message goes to one consumer of each subscription. `docs/guide/queues.md` describes their use
//! and guarantees.
//!
//! # How it works
//! The client chooses each message's partition, and a consumer receives from all partitions. Below
//! feature level 14, the client also copies the policy from partition 0 to the others. No
//! background thread does this work: an [`Operation`] advances only while it is waited for or
//! awaited.
//!
//! # Invariants
//! - A partition adopts only a policy that was just read from partition 0, never a cached one.
//! - A message is sent to another partition only after the previous one has reported that it did
//!   not accept it.
//!
//! # Limitations
//! - Purging or changing messages is not atomic across partitions. A failed operation may be partly
//!   applied, so repeat it.

mod policy;
mod outgoing;
mod send;
mod message;
mod consumer;
mod receive;
mod lanes;
mod pop;
mod pop_plan;
mod bulk;
mod change;
mod reader;
mod schedule;
mod request;
mod inspect;
mod summary;
mod subscription;
mod worker;

pub use change::Selection;
pub use consumer::{Consumer, ConsumerOptions};
pub use inspect::{Breakdown, Stats, Tail, Topics};
pub use message::{AckKind, MessageId, NewMessage, Received};
pub use outgoing::Outgoing;
pub use reader::Reader;
pub use request::{CORRELATION, DEADLINE, REPLY_TO};
pub use schedule::{Schedule, Scheduled};
pub(crate) use send::Routed;
pub use send::Sent;
pub use subscription::{Condition, Coverage, SubscriptionOptions, SubscriptionStats};
pub use summary::Summary;
pub use wire::queues::{
    Event, Failure, Fill, Halt, MessageState, Missed, OnFailure, Policy, QueueState, Quota,
    SendStatus, SubQueue, Totals, Transition, Unique, WhenFull,
};
pub use worker::{Extender, Extension, Job, Worker};

// Aliases for the names that earlier releases exported.
#[doc(hidden)]
pub use self::{
    AckKind as Verdict, Breakdown as Share, ConsumerOptions as Consume, MessageState as Stage,
    NewMessage as Letter, QueueState as Standing, SendStatus as Fate, SubQueue as Side,
};

use crate::runtime::call::{Answer, Op, OwnedReply};
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::pending::Pending;
use bytes::Bytes;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use wire::message::QueueShow;
use wire::queues::subscription::{Address, DEFAULT};
use wire::queues::{QueueReport, Row, partition};
use wire::text::Readable;
use wire::{Code, Request};

/// A handle to a topic, or to one of its subscriptions. Created by
/// [`Client::topic`](crate::Client::topic) and [`Topic::subscription`]. Reuse it, because the
/// handle and its clones cache the policy.
#[derive(Clone)]
pub struct Topic {
    handle: Arc<Handle>,
    name: Arc<[u8]>,
    /// The subscription that this handle refers to, if it was made for one.
    subscription: Option<Arc<[u8]>>,
    /// True if this handle creates a missing topic on first use.
    creates: bool,
    /// The time by which this handle's deadline is longer than the client's.
    extra_time: Duration,
    cache: Arc<Mutex<policy::TopicCache>>,
}

/// One page of encoded rows from a queue reply, with the reply's cursor.
struct Page {
    cursor: u64,
    bytes: Bytes,
}

impl Topic {
    pub(crate) fn new(handle: Arc<Handle>, name: &[u8]) -> Topic {
        let cache = Arc::new(Mutex::new(policy::TopicCache::new(handle.random())));
        let extra_time = Duration::ZERO;
        Topic { handle, name: name.into(), subscription: None, creates: true, extra_time, cache }
    }

    /// Returns a handle that never creates the topic. It treats a plain queue as a topic with one
    /// partition.
    #[must_use]
    pub fn without_creating(self) -> Topic {
        Topic { creates: false, ..self }
    }

    /// Returns a handle whose sends are retried for `deadline`, if that is longer than the
    /// client's. However often one send is retried, its messages are queued once.
    #[must_use]
    pub fn with_deadline(self, deadline: Duration) -> Topic {
        let extra_time = deadline.saturating_sub(self.handle.shared().config.deadline);
        Topic { extra_time, ..self }
    }

    /// Returns the topic's name.
    pub fn name(&self) -> &[u8] {
        &self.name
    }

    /// Returns the name of the queue that stores one partition of the topic or subscription.
    pub fn partition_name(&self, number: u32) -> Vec<u8> {
        self.partition(number)
    }

    fn partition(&self, partition: u32) -> Vec<u8> {
        match self.named_subscription() {
            Some(subscription) => Address { topic: &self.name, subscription, partition }.name(),
            None => partition::name(&self.name, partition),
        }
    }

    /// The handle's subscription, unless that is the default, whose partitions are the topic's own.
    fn named_subscription(&self) -> Option<&[u8]> {
        self.subscription.as_deref().filter(|it| *it != DEFAULT)
    }

    /// Makes an operation from `steps`, which get their own clone of this handle.
    fn operation<T, F>(&self, steps: impl FnOnce(Topic) -> F) -> Operation<T>
    where
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        Operation::new(steps(self.clone()))
    }

    /// Makes a call whose reply contains rows.
    fn call_for_page<'a>(&self, request: impl Into<Request<'a>>) -> Pending<Page> {
        self.handle.call(Op::new(request), self.extra_time, None, |_, it| it.map(Page::of))
    }

    /// Makes a call whose reply only reports success.
    fn execute<'a>(&self, request: impl Into<Request<'a>>) -> Pending<()> {
        self.handle.call(Op::new(request), Duration::ZERO, None, |_, it| it.map(drop))
    }

    fn show(&self, partition: u32, shown: QueueReport, cursor: u64) -> Pending<Page> {
        self.call_for_page(QueueShow { cursor, shown, name: &self.partition(partition) })
    }

    /// Reads a partition's `QueueState`.
    fn show_state(&self, partition: u32) -> Pending<Page> {
        self.show(partition, QueueReport::Standing, 0)
    }

    fn subject(&self, verb: &str) -> String {
        let subject = format!("{verb} \"{}\"", self.name.readable());
        match &self.subscription {
            Some(name) => format!("{subject}, subscription \"{}\"", name.readable()),
            None => subject,
        }
    }

    fn invalid(&self, verb: &str, what: impl Into<String>) -> Error {
        Error::Invalid { subject: self.subject(verb), what: what.into() }
    }

    /// Returns the error for a refusal that was reported in a reply's row.
    fn refused(&self, verb: &str, partition: u32, code: Code) -> Error {
        let node = format!("partition {partition}");
        let text = code.advice().into();
        Error::Refused { code, subject: self.subject(verb), node, text, detail: None }
    }
}

impl Page {
    fn of(answer: Answer) -> Page {
        let OwnedReply::Rows { cursor, rows } = answer.reply else {
            unreachable!("the core has checked the answer's kind")
        };
        Page { cursor, bytes: rows }
    }

    fn rows<'a, R: Row<'a>>(&'a self) -> Result<Vec<R>, Error> {
        R::each(&self.bytes).collect::<Result<_, _>>().map_err(|_| unreadable())
    }

    fn exactly<'a, R: Row<'a>>(&'a self, count: usize) -> Result<Vec<R>, Error> {
        Some(self.rows()?).filter(|rows| rows.len() == count).ok_or_else(unreadable)
    }

    fn only<'a, R: Row<'a>>(&'a self) -> Result<R, Error> {
        R::only(&self.bytes).map_err(|_| unreadable())
    }
}

fn unreadable() -> Error {
    let why = "the node's reply is malformed".into();
    Error::OutcomeUnknown { subject: "a call to a queue".into(), why }
}

/// Wraps `error` in `Error::OutcomeUnknown`, for an operation that failed after the steps described
/// by `done` had succeeded. Any other kind of error would tell the caller that nothing was applied.
fn partial_failure(subject: String, done: &str, error: &Error) -> Error {
    Error::OutcomeUnknown { subject, why: format!("{done}; then {error}") }
}

/// Starts all calls at once, and collects their results in order.
fn all<T, F>(calls: impl IntoIterator<Item = F>) -> Operation<Vec<T>>
where
    F: Future<Output = Result<T, Error>> + Send + 'static,
    T: Send + 'static,
{
    let calls: Vec<_> = calls.into_iter().collect();
    Operation::new(async move {
        let mut given = Vec::with_capacity(calls.len());
        for call in calls {
            given.push(call.await?);
        }
        Ok(given)
    })
}
