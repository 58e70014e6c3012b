//! Calls through the public API of the Rust library, written as an application would write them.

use super::super::keys::Keys;
use super::super::names::SUBSCRIPTION;
use super::super::slot::{ACQUIRE_WAIT_MS, POP_WAIT_MS, VISIBILITY_MS};
use super::super::{Access, Dataset};
use super::callers::Caller;
use super::{DEADLINE, LoadError, name_of};
use crate::cluster::Servers;
use client::topic::{self, ConsumerOptions, Topic};
use client::{Cache, Client, Config, Error, LockGuard, Message, Operation, Pending, Queue};
use serde_json::Value;
use std::collections::{BTreeSet, VecDeque};
use std::ffi::OsString;
use std::io;
use std::time::Duration;

/// The number of calls in flight while keys are written or deleted in bulk.
const BULK_CALLS: usize = 512;

/// The way in which a caller waits for a reply.
#[derive(Clone, Copy)]
pub(super) enum Style {
    /// Each call blocks in `.wait()`.
    Blocking,
    /// Each call is awaited with `.await`.
    Async,
}

/// One worker's handles on the shared client.
pub(super) struct LibraryCaller {
    client: Client,
    cache: Cache,
    style: Style,
    /// The handle of the worker's only queue, created at its first use.
    queue: Option<Queue>,
    /// Like `queue`, for a worker that uses a topic.
    topic: Option<TopicHandles>,
    guard: Option<LockGuard>,
    message: Option<Received>,
}

struct TopicHandles {
    topic: Topic,
    subscription: Topic,
}

/// A received message or cache entry, kept whole so that its bytes can be checked without a copy.
pub(super) enum Received {
    Message(Message),
    FromTopic(Box<topic::Received>),
    Entry(client::Entry),
}

/// Writes the keys that the cache scenarios use; `keys` is their number. Later loads can then set
/// [`Access::has_keys`] to skip writing them.
///
/// # Errors
/// The error of the first write that failed.
pub fn write_keys(access: &Access<'_>, keys: usize, value_bytes: usize) -> Result<(), LoadError> {
    let client = connect(&access.servers())?;
    let keys = Keys::numbered(access.prefix, keys, shards(&client));
    write_all(&client, &Dataset::new(keys, 0, value_bytes))?;
    client.close();
    Ok(())
}

/// Deletes all keys whose names begin with the prefix of `access`, and returns their number.
///
/// # Errors
/// The error of the first call that failed.
pub fn delete_keys(access: &Access<'_>) -> Result<usize, Error> {
    let client = connect_to_delete(access)?;
    let cache = client.cache();
    let entries: Vec<_> = cache.list().prefix(access.prefix).each().collect::<Result<_, _>>()?;
    pipeline(entries.iter().map(|entry| cache.delete(&entry.key).send()))?;
    client.close();
    Ok(entries.len())
}

/// Like [`delete_keys`], for queues and topics.
///
/// # Errors
/// The error of the first call that failed.
pub fn delete_queues(access: &Access<'_>) -> Result<usize, Error> {
    let client = connect_to_delete(access)?;
    let queues = client.topics().list(access.prefix).wait()?;
    for queue in &queues {
        client.topic(&queue.name).delete().wait()?;
    }
    client.close();
    Ok(queues.len())
}

fn connect_to_delete(access: &Access<'_>) -> Result<Client, Error> {
    assert!(access.prefix.ends_with('/'), "only a namespace of the benchmark is emptied");
    connect(&access.servers())
}

/// Returns the status document of each node that answers.
pub fn statuses(servers: &Servers) -> Vec<Value> {
    if servers.addresses.is_empty() {
        return Vec::new();
    }

    let Ok(client) = connect(servers) else { return Vec::new() };
    let status = |address: &str| {
        let text = client.transport().probe(address).ok()?.status?;
        serde_json::from_str(&text).ok()
    };

    let (nodes, _) = client.topology();
    let statuses = nodes.iter().filter_map(|node| status(&node.address)).collect();
    client.close();
    statuses
}

/// Returns the number of threads that a client adds to this process, counted after it has sent a
/// request to every shard. The caller must not start other threads meanwhile, because they would be
/// counted too.
///
/// # Errors
/// When the cluster does not answer, or `/proc` cannot be read.
pub fn threads_added(access: &Access<'_>) -> Result<usize, LoadError> {
    let threads = || -> io::Result<BTreeSet<OsString>> {
        std::fs::read_dir("/proc/self/task")?.map(|task| Ok(task?.file_name())).collect()
    };
    let before = threads()?;
    let client = connect(&access.servers())?;
    let keys = Keys::numbered(access.prefix, 0, shards(&client));
    for key in 0..keys.len() as u32 {
        client.cache().get(keys.name(key)).wait()?;
    }
    let added = threads()?.difference(&before).count();
    client.close();
    Ok(added)
}

/// Connects a client that has the default settings, except for a longer deadline.
///
/// # Errors
/// When no node answers.
pub fn connect(servers: &Servers) -> Result<Client, Error> {
    config(servers).connect()
}

pub(super) fn config(servers: &Servers) -> Config {
    servers.config().name("bench").deadline(DEADLINE)
}

pub(super) fn shards(client: &Client) -> u32 {
    u32::try_from(client.topology().1.len()).expect("shards are counted in a u32")
}

/// Writes every key once.
pub(super) fn write_all(client: &Client, dataset: &Dataset) -> Result<(), Error> {
    let cache = client.cache();
    let put =
        |key: u32| cache.put(dataset.keys.name(key), dataset.value(key.into(), dataset.run)).send();
    pipeline((0..dataset.keys.len() as u32).map(put))
}

/// Waits for all `calls`, with at most [`BULK_CALLS`] of them in flight.
fn pipeline<T>(calls: impl Iterator<Item = Pending<T>>) -> Result<(), Error> {
    let mut open: VecDeque<Pending<T>> = VecDeque::new();
    for call in calls {
        open.push_back(call);
        if open.len() == BULK_CALLS {
            open.pop_front().expect("a call was just added").wait()?;
        }
    }
    open.into_iter().try_for_each(|call| call.wait().map(drop))
}

impl Style {
    async fn finish<T>(self, call: Pending<T>) -> Result<T, String> {
        let outcome = match self {
            Style::Blocking => call.wait(),
            Style::Async => call.await,
        };
        outcome.map_err(|error| name_of(&error))
    }

    async fn complete<T>(self, operation: Operation<T>) -> Result<T, String> {
        let outcome = match self {
            Style::Blocking => operation.wait(),
            Style::Async => operation.await,
        };
        outcome.map_err(|error| name_of(&error))
    }
}

impl LibraryCaller {
    pub fn new(client: &Client, style: Style) -> LibraryCaller {
        let (client, cache) = (client.clone(), client.cache());
        LibraryCaller { client, cache, style, queue: None, topic: None, guard: None, message: None }
    }

    fn queue(&mut self, name: &[u8]) -> &Queue {
        self.queue.get_or_insert_with(|| self.client.queue(name))
    }

    fn topic(&mut self, name: &[u8]) -> &TopicHandles {
        self.topic.get_or_insert_with(|| {
            let topic = self.client.topic(name);
            TopicHandles { subscription: topic.subscription(SUBSCRIPTION), topic }
        })
    }
}

impl Caller for LibraryCaller {
    type Bytes = Received;

    async fn acquire(&mut self, lock: &[u8]) -> Result<u64, String> {
        let call = self.client.lock(lock).wait(millis(ACQUIRE_WAIT_MS)).acquire();
        Ok(self.guard.insert(self.style.finish(call).await?).fence())
    }

    async fn release(&mut self, _: &[u8]) -> Result<(), String> {
        let guard = self.guard.take().expect("a release follows an acquire");
        self.style.finish(guard.release()).await
    }

    async fn push(&mut self, queue: &[u8], payload: Vec<u8>) -> Result<(), String> {
        let call = self.queue(queue).push(payload);
        self.style.finish(call).await.map(drop)
    }

    async fn pop(&mut self, queue: &[u8]) -> Result<(u32, Received), String> {
        let call = self.queue(queue).pop(millis(VISIBILITY_MS), millis(POP_WAIT_MS));
        let message = self.style.finish(call).await?.ok_or("queue-empty")?;
        self.message = Some(Received::Message(message.clone()));
        Ok((message.delivery, Received::Message(message)))
    }

    async fn ack(&mut self, _: &[u8]) -> Result<(), String> {
        let call = match self.message.take() {
            Some(Received::Message(message)) => message.ack(),
            Some(Received::FromTopic(message)) => message.ack(),
            _ => unreachable!("an ack follows a pop or a receive"),
        };
        self.style.finish(call).await
    }

    async fn send(&mut self, topic: &[u8], payload: Vec<u8>) -> Result<(), String> {
        let operation = self.topic(topic).topic.send(payload);
        self.style.complete(operation).await.map(drop)
    }

    async fn receive(&mut self, topic: &[u8]) -> Result<(u32, Received), String> {
        let visibility = millis(VISIBILITY_MS);
        let options = ConsumerOptions { visibility, ..ConsumerOptions::DEFAULT };
        let operation = self.topic(topic).subscription.pop(options, millis(POP_WAIT_MS));
        let message = Box::new(self.style.complete(operation).await?.ok_or("queue-empty")?);

        self.message = Some(Received::FromTopic(message.clone()));
        Ok((message.delivery, Received::FromTopic(message)))
    }

    async fn put(&mut self, key: &[u8], value: Vec<u8>) -> Result<u64, String> {
        self.style.finish(self.cache.put(key, value).send()).await
    }

    async fn get(&mut self, key: &[u8]) -> Result<Option<(u64, Received)>, String> {
        let entry = self.style.finish(self.cache.get(key)).await?;
        Ok(entry.map(|entry| (entry.version, Received::Entry(entry))))
    }

    async fn get_many(&mut self, keys: &[&[u8]]) -> Result<Vec<(u64, Received)>, String> {
        let results = self.cache.get_many(keys).await.map_err(|error| name_of(&error))?;
        let entries = results.into_iter().map(|result| {
            let entry = result.map_err(|error| name_of(&error))?.ok_or("key-unknown")?;
            Ok((entry.version, Received::Entry(entry)))
        });
        entries.collect()
    }
}

impl AsRef<[u8]> for Received {
    fn as_ref(&self) -> &[u8] {
        match self {
            Received::Message(message) => &message.payload,
            Received::FromTopic(message) => &message.payload,
            Received::Entry(entry) => &entry.value,
        }
    }
}

fn millis(ms: u32) -> Duration {
    Duration::from_millis(ms.into())
}
