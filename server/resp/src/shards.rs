//! The interface through which procedures of several steps reach the cluster, and their reads and
//! writes of many keys.

use crate::{Reply, errors};
use bytes::Bytes;
use std::collections::VecDeque;
use std::time::Duration;
use wire::Code;
use wire::bytes::Reader;
use wire::cache::ops::{self, Keyed, NO_EXPIRY, OP_BYTES, Op, Outcome, Ttl};
use wire::cache::redis::{DATABASES, Epoch, Usage};
use wire::cache::{Fetched, put_key};
use wire::limits::{APPLY_BYTES_MAX, APPLY_OPS_MAX, APPLY_TTL_MS_MAX};
use wire::message::{CacheFetch, CacheFetchIn, CacheRequest, CacheUsage};
use wire::queues::{Receipt, Row};

/// The maximum number of requests that one procedure has in flight.
const REQUESTS_AT_ONCE: usize = 16;
/// The size of the writes in flight after which a procedure sends no further one, in bytes. Each
/// has its own deadline, and on a slow disk or link it must not spend that behind the others.
const WRITTEN_BYTES_AT_ONCE: usize = 2 << 20;

/// A client of the cluster, with one session.
pub trait Shards {
    /// Sends a request at once, and retries it until a deadline. Resolves to the reply's cursor or
    /// version, and its rows. `shard` is the target of a request that has no name.
    fn request(
        &self,
        shard: Option<u32>,
        request: CacheRequest<'_>,
    ) -> impl Future<Output = Result<(u64, Bytes), Fault>> + use<Self>;

    /// Waits for a while.
    fn pause(&self, duration: Duration) -> impl Future<Output = ()>;

    /// Reads the usage of a bit set of databases in each of `shards` shards. Returns each shard's
    /// epoch, and its usage by database.
    fn usage(
        &self,
        shards: u32,
        databases: u16,
    ) -> impl Future<Output = Result<Vec<(Epoch, Vec<Usage>)>, Fault>> {
        let request = CacheRequest::CacheUsage(CacheUsage { databases: databases.into() });
        let calls = Vec::from_iter((0..shards).map(|shard| self.request(Some(shard), request)));
        async move {
            let mut all = Vec::new();
            for call in calls {
                let (epoch, rows) = call.await?;
                let mut rows = Usage::read_all(&rows).into_iter();
                let of = |it: u8| {
                    (databases >> it & 1 == 1).then(|| rows.next()).flatten().unwrap_or_default()
                };
                all.push((Epoch(epoch), (0..DATABASES).map(of).collect()));
            }
            Ok(all)
        }
    }
}

/// The failure of a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fault {
    /// The cause. With [`Code::OutcomeUnknown`] or [`Code::SessionUnknown`], a write may have been
    /// applied.
    pub code: Code,
    /// A message for the user.
    pub text: String,
}

impl Fault {
    pub(crate) fn unreadable() -> Fault {
        Fault { code: Code::OutcomeUnknown, text: "a reply cannot be decoded".into() }
    }
}

impl From<Fault> for Reply {
    fn from(fault: Fault) -> Reply {
        errors::of_code(fault.code, &fault.text)
    }
}

/// A key's cache entry, as fetched from its shard.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Stored {
    /// The version that was fetched; 0 = there was no entry.
    pub version: u64,
    /// The remaining TTL in milliseconds: 0 if there is no entry, [`NO_EXPIRY`] if it has no TTL.
    pub left_ms: u64,
    /// The value.
    pub value: Bytes,
}

impl Stored {
    /// The remaining TTL, in the form that a put takes.
    pub(crate) fn ttl(&self) -> Ttl {
        match self.left_ms {
            NO_EXPIRY => Ttl::None,
            left_ms => Ttl::Ms(left_ms.min(APPLY_TTL_MS_MAX)),
        }
    }

    pub(crate) fn exists(&self) -> bool {
        self.left_ms > 0
    }
}

/// Reads keys of one shard in as many requests as it takes, and passes each entry with its key's
/// index and the shard's mark to `each`. `epoch` is `None` below feature level 22.
pub(crate) async fn fetch_each<E: From<Fault>>(
    shards: &impl Shards,
    epoch: Option<Epoch>,
    hold: u64,
    keys: &[impl AsRef<[u8]>],
    mut each: impl FnMut(usize, u64, Stored) -> Result<(), E>,
) -> Result<(), E> {
    let chunks =
        (0..keys.len()).step_by(APPLY_OPS_MAX).map(|at| at..keys.len().min(at + APPLY_OPS_MAX));
    let (mut due, mut sent) = (VecDeque::from_iter(chunks), VecDeque::new());
    loop {
        while sent.len() < REQUESTS_AT_ONCE
            && let Some(range) = due.pop_front()
        {
            let (key, mut more) = (keys[range.start].as_ref(), Vec::new());
            keys[range.start + 1..range.end]
                .iter()
                .for_each(|key| put_key(&mut more, key.as_ref()));
            let more = &more[..];
            let fetch = match epoch {
                Some(Epoch(epoch)) => {
                    CacheRequest::CacheFetchIn(CacheFetchIn { epoch, hold, key, more })
                }
                None => CacheRequest::CacheFetch(CacheFetch { key, more }),
            };
            sent.push_back((range, shards.request(None, fetch)));
        }
        let Some((mut range, call)) = sent.pop_front() else { return Ok(()) };
        let (mark, rows) = call.await?;
        let mut from = Reader::new(&rows);
        while !from.is_empty()
            && let Some(at) = range.next()
        {
            let Fetched { version, left_ms, value } =
                Fetched::read(&mut from).map_err(|_| Fault::unreadable())?;
            each(at, mark, Stored { version, left_ms, value: rows.slice_ref(value) })?;
        }
        // A reply ends at 1 MiB.
        due.extend((!range.is_empty()).then_some(range));
    }
}

/// Divides independent operations of one shard into lists, and returns their results. `send` sends
/// a list, given its first key.
pub(crate) async fn apply_each<'a, Call: Future<Output = Result<(u64, Bytes), Fault>>>(
    ops: impl Iterator<Item = (&'a [u8], Op<&'a [u8]>)>,
    send: impl Fn(&[u8], &[u8]) -> Call,
) -> Result<Vec<Outcome>, Fault> {
    let (mut ops, mut sent, mut results) = (ops.peekable(), VecDeque::new(), Vec::new());
    let mut sent_bytes = 0;
    loop {
        while sent.len() < REQUESTS_AT_ONCE
            && sent_bytes < WRITTEN_BYTES_AT_ONCE
            && let Some(&(name, _)) = ops.peek()
        {
            let (mut list, mut count) = (Vec::new(), 0);
            while let Some((key, op)) = ops.next_if(|(key, op)| {
                count == 0
                    || (count < APPLY_OPS_MAX
                        && list.len() + OP_BYTES + key.len() + op.value().len() <= APPLY_BYTES_MAX)
            }) {
                Keyed { joins: false, key, op }.write(&mut list);
                count += 1;
            }
            sent_bytes += list.len();
            sent.push_back((send(name, &list), list.len()));
        }

        let Some((call, bytes)) = sent.pop_front() else { return Ok(results) };
        results.extend(outcomes(&call.await?.1)?);
        sent_bytes -= bytes;
    }
}

pub(crate) fn outcomes(rows: &[u8]) -> Result<Vec<Outcome>, Fault> {
    let all: Option<_> = Receipt::each(rows).map(|it| ops::from_receipt(it.ok()?)).collect();
    all.ok_or_else(Fault::unreadable)
}
