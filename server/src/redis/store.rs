//! Runs Redis reads and blind writes (those that need no prior read) for one thread and principal.
//!
//! A command arrives split into `Part`s, its atomic pieces. Parts that must take effect together form a group, which is
//! sent to its shard in one request.

use super::batch::{Batches, Size, Ticket};
use super::failure;
use super::scripts::Scripts;
use super::transactions::Queues;
use crate::budget::{Budget, Share};
use crate::gateway::Gateway;
use crate::http::sleep;
use bytes::Bytes;
use client::Error;
use client::gateway::{Delegate, Fetched, Snapshot};
use resp::{Class, Part, Reply, Stored, errors};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use wire::Code;
use wire::cache::ops::{Keyed, OP_BYTES, Outcome};
use wire::limits::APPLY_OPS_MAX;

/// The maximum number of shard requests that one connection has in flight.
const CHUNKS_AT_ONCE: usize = 32;
/// The maximum number of times that keys are rerouted after a shard split has moved some of them.
pub const REROUTES_MAX: u32 = 50;
/// The pause before keys are rerouted, in which the client learns the new shard layout.
pub const REROUTE_PAUSE: Duration = Duration::from_millis(20);
const SHORT_OF_MEMORY: &str =
    "TRYAGAIN the Redis clients of this principal or node have used up their buffers";

/// The index of a command part, and whether the part is in the same atomic group as the previous one.
pub type Member = (usize, bool);

/// One thread's access to the cluster, with one principal's rights.
pub struct Store {
    pub gateway: Rc<Gateway>,
    pub scripts: Arc<Scripts>,
    pub queues: Queues,
    budget: Arc<Budget>,
    writes: Batches<Vec<Outcome>>,
    reads: Batches<Snapshot>,
}

/// The command parts that are sent to one shard in one request, in their atomic groups.
struct Chunk {
    shard: u32,
    size: Size,
    members: Vec<Member>,
}

/// The progress of [`Store::run`].
struct Run<'a> {
    parts: &'a [Part],
    replies: Vec<Reply>,
    /// The parts that are still to be sent.
    due: Vec<Member>,
    reroutes: u32,
    read_bytes: usize,
}

impl Store {
    pub fn new(gateway: Rc<Gateway>, scripts: Arc<Scripts>, budget: Arc<Budget>) -> Store {
        let (queues, writes, reads) = Default::default();
        Store { gateway, scripts, queues, budget, writes, reads }
    }

    /// Returns the gateway's client, connecting it on first use.
    pub async fn delegate(&self) -> Result<&Delegate, Reply> {
        self.gateway.delegate().await.map_err(failure::of)
    }

    /// Runs command parts that are all reads or all blind writes, as `class` says. `members` has the indexes into
    /// `parts`, and marks each part that must be atomic with the previous one. Parts for one shard keep their order if
    /// they fit into one request.
    ///
    /// Returns one reply per part, or `None` if the values read exceed `read_bytes_max` bytes.
    pub async fn run(
        &self,
        class: Class,
        parts: &[Part],
        members: Vec<Member>,
        read_bytes_max: usize,
    ) -> Option<Vec<Reply>> {
        let fail = |error: Reply| Some(vec![error; parts.len()]);
        let delegate = match self.delegate().await {
            Ok(delegate) => delegate,
            Err(error) => return fail(error),
        };
        let replies = vec![Reply::Null; parts.len()];
        let mut run = Run { parts, replies, due: members, reroutes: 0, read_bytes: 0 };
        let (mut is_first, mut share) =
            (false, Share::new(&*self.budget, self.gateway.principal()));
        while !run.due.is_empty() {
            let (reroutes, Some(chunks)) = (run.reroutes, run.take_chunks(delegate)) else {
                return fail(errors::GROUP_TOO_LARGE);
            };
            if class == Class::Read {
                let fetch = |chunk: &Chunk| {
                    let keys = chunk.members.iter().map(|(at, _)| parts[*at].keys()[0].name());
                    self.fetch(delegate, keys, is_first)
                };
                for (chunk, ticket) in
                    chunks.iter().zip(chunks.iter().map(fetch).collect::<Vec<_>>())
                {
                    run.on_fetched(chunk, ticket.offset, ticket.result().await);
                    if !share.resize(run.read_bytes) {
                        return fail(Reply::error(SHORT_OF_MEMORY));
                    }
                }
            } else {
                let apply = |chunk: &Chunk| {
                    self.apply(delegate, chunk.members.iter().map(|it| keyed(parts, *it)))
                };
                for (chunk, ticket) in
                    chunks.iter().zip(chunks.iter().map(apply).collect::<Vec<_>>())
                {
                    run.on_applied(chunk, ticket.offset, ticket.result().await);
                }
            }
            if run.read_bytes > read_bytes_max {
                return None;
            }
            if run.reroutes > reroutes {
                sleep(REROUTE_PAUSE).await;
            }
            is_first = true;
        }
        Some(run.replies)
    }

    /// Runs a single read or blind write, and returns its reply.
    pub async fn run_one(&self, part: Part) -> Reply {
        self.run_each(&[part]).await.remove(0)
    }

    /// Runs reads, or blind writes, that need not be atomic together. Returns one reply per part.
    pub async fn run_each(&self, parts: &[Part]) -> Vec<Reply> {
        let members = (0..parts.len()).map(|at| (at, false)).collect();
        self.run(Class::of(parts), parts, members, usize::MAX).await.expect("there is no limit")
    }

    /// Sends cache operations whose keys are all in one shard. The operations must fit in one request.
    pub fn apply<'a>(
        &self,
        delegate: &Delegate,
        ops: impl Iterator<Item = Keyed<'a>> + Clone,
    ) -> Ticket<Vec<Outcome>> {
        let name = ops.clone().next().expect("there is an operation").key;
        let (shard, size) = (delegate.layout().shard(name), size_of_ops(ops.clone()));
        let sender = || {
            let (delegate, name) = (delegate.clone(), name.to_vec());
            async move |encoded: Vec<u8>| delegate.apply(&name, &encoded).await
        };
        self.writes.add(shard, size, false, |out| ops.for_each(|op| op.write(out)), sender)
    }

    /// Adds keys to their shard's next batch of reads. The keys must belong to one shard, and fit into one request.
    ///
    /// The shard's reply has a size limit, so it may omit the batch's last keys. `is_first` starts a new batch, so that
    /// other callers' values cannot use up that limit first.
    pub fn fetch<'a>(
        &self,
        delegate: &Delegate,
        keys: impl Iterator<Item = &'a Bytes> + Clone,
        is_first: bool,
    ) -> Ticket<Snapshot> {
        let name = keys.clone().next().expect("there is a key");
        let size = Size { items: keys.clone().count(), bytes: 0 };
        let sender = || {
            let (delegate, end) = (delegate.clone(), size_of::<u16>() + name.len());
            async move |encoded: Vec<u8>| {
                delegate.fetch(&encoded[size_of::<u16>()..end], &encoded[end..]).await
            }
        };
        let encode = |out: &mut Vec<u8>| keys.for_each(|key| wire::cache::put_key(out, key));
        self.reads.add(delegate.layout().shard(name), size, is_first, encode, sender)
    }
}

impl Run<'_> {
    /// Divides the unsent atomic groups into requests by shard. Returns `None` if a group is too large for one request.
    fn take_chunks(&mut self, delegate: &Delegate) -> Option<Vec<Chunk>> {
        let (layout, mut chunks) = (delegate.layout(), Vec::<Chunk>::new());
        let due = std::mem::take(&mut self.due);
        for group in due.chunk_by(|_, next| next.1) {
            let size = size_of_parts(group.iter().map(|(at, _)| &self.parts[*at]));
            if !size.fits() {
                return None;
            }
            let shard = layout.shard(&self.parts[group[0].0].keys()[0]);
            let is_full = chunks.len() == CHUNKS_AT_ONCE;
            match chunks.iter_mut().rfind(|chunk| chunk.shard == shard) {
                Some(chunk) if (chunk.size + size).fits() => {
                    chunk.size = chunk.size + size;
                    chunk.members.extend(group);
                }
                _ if is_full => self.due.extend(group),
                _ => {
                    let mut members = Vec::with_capacity(due.len().min(APPLY_OPS_MAX));
                    members.extend(group);
                    chunks.push(Chunk { shard, size, members });
                }
            }
        }
        Some(chunks)
    }

    fn on_applied(&mut self, chunk: &Chunk, offset: usize, result: &Result<Vec<Outcome>, Error>) {
        match result {
            Ok(outcomes) => {
                for (place, (at, _)) in (offset..).zip(&chunk.members) {
                    self.replies[*at] = self.parts[*at].reply(outcomes[place]);
                }
            }
            Err(error) => self.on_error(chunk, error),
        }
    }

    fn on_fetched(&mut self, chunk: &Chunk, offset: usize, result: &Result<Snapshot, Error>) {
        let entries = match result {
            Ok(snapshot) => &snapshot.entries,
            Err(error) => return self.on_error(chunk, error),
        };
        let mut start = offset;
        for group in chunk.members.chunk_by(|_, next| next.1) {
            match entries.get(start..start + group.len()) {
                Some(entries) => {
                    for ((at, _), entry) in group.iter().zip(entries) {
                        self.read_bytes += entry.value.len();
                        self.replies[*at] = self.parts[*at].read(stored(entry));
                    }
                }
                None if start == 0 => self.fail(group, &errors::GROUP_TOO_LARGE),
                None => self.due.extend(group),
            }
            start += group.len();
        }
    }

    fn on_error(&mut self, chunk: &Chunk, error: &Error) {
        if is_moved(error) && self.reroutes < REROUTES_MAX {
            self.reroutes += 1;
            self.due.extend(&chunk.members);
        } else {
            self.fail(&chunk.members, &failure::of(error.clone()));
            if matches!(error, Error::Deadline { .. } | Error::OutcomeUnknown { .. }) {
                let unsent = std::mem::take(&mut self.due);
                self.fail(&unsent, &errors::SKIPPED);
            }
        }
    }

    fn fail(&mut self, members: &[Member], error: &Reply) {
        members.iter().for_each(|(at, _)| self.replies[*at] = error.clone());
    }
}

/// True if a request had no effect because a shard split has put its keys in different shards.
pub fn is_moved(error: &Error) -> bool {
    error.code() == Some(Code::BatchApart)
}

pub fn stored(entry: &Fetched) -> Stored {
    Stored { version: entry.version, left_ms: entry.left_ms, value: entry.value.clone() }
}

/// The item count and the bytes that `parts` take in a request. A read is sized like a write with an empty value.
pub fn size_of_parts<'a>(parts: impl IntoIterator<Item = &'a Part>) -> Size {
    parts.into_iter().fold(Size::default(), |sum, part| {
        let value_bytes = part.op().map_or(0, |(_, op)| op.value().len());
        sum + Size { items: 1, bytes: OP_BYTES + part.keys()[0].len() + value_bytes }
    })
}

pub fn size_of_ops<'a>(ops: impl Iterator<Item = Keyed<'a>>) -> Size {
    let size =
        |it: Keyed<'_>| Size { items: 1, bytes: OP_BYTES + it.key.len() + it.op.value().len() };
    ops.map(size).fold(Size::default(), |sum, size| sum + size)
}

fn keyed(parts: &[Part], (at, joins): Member) -> Keyed<'_> {
    let (key, op) = parts[at].op().expect("the parts are operations");
    Keyed { joins, key, op }
}
