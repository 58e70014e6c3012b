//! Runs Redis reads and blind writes (those that need no prior read) for one thread and principal.
//!
//! A command arrives split into `Part`s, its atomic pieces. Parts that must take effect together
//! form a group, which is sent to its shard in one request.

use super::batch::{Batches, Encoded, Size, Ticket};
use super::layout::View;
use super::scripts::Scripts;
use super::transactions::Queues;
use super::{failure, large};
use crate::gateway::Gateway;
use crate::http::sleep;
use crate::pool::{Pool, Share, Use};
use bytes::Bytes;
use client::Error;
use client::gateway::{Delegate, Fetched, Results, Snapshot};
use resp::{Class, Part, Reply, Stored, errors};
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use wire::Code;
use wire::cache::ops::{Keyed, OP_BYTES};
use wire::cache::redis::KeyLayout;
use wire::limits::APPLY_OPS_MAX;

/// The maximum number of shard requests that one connection has in flight.
const CHUNKS_AT_ONCE: usize = 32;
/// The maximum number of times that keys are rerouted after a shard split has moved some of them.
pub const REROUTES_MAX: u32 = 50;
/// The pause before keys are rerouted, in which the client learns the new shard layout.
pub const REROUTE_PAUSE: Duration = Duration::from_millis(20);

/// The index of a command part, and whether the part is in the same atomic group as the previous
/// one.
pub type Member = (usize, bool);

/// A principal's store for the latest state of the databases.
pub struct Stores(RefCell<Rc<Store>>);

/// One thread's access to the cluster, with one principal's rights, for the keys of one layout.
pub struct Store {
    pub view: View,
    pub gateway: Rc<Gateway>,
    pub scripts: Arc<Scripts>,
    pub queues: Queues,
    pub pool: Arc<Pool>,
    writes: Batches<Results>,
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
    /// The atomic groups that exceed one request, and are still to be run.
    large: Vec<Vec<Member>>,
    reroutes: u32,
    read_bytes: usize,
}

impl Stores {
    pub fn new(gateway: Rc<Gateway>, scripts: Arc<Scripts>, pool: Arc<Pool>) -> Stores {
        Stores(RefCell::new(Store::new(View::default(), gateway, scripts, pool)))
    }

    /// Returns the store for commands that were parsed for `view`.
    pub fn at(&self, view: View) -> Rc<Store> {
        let mut store = self.0.borrow_mut();
        if store.view != view {
            *store = Store::new(
                view,
                Rc::clone(&store.gateway),
                Arc::clone(&store.scripts),
                Arc::clone(&store.pool),
            );
        }
        Rc::clone(&store)
    }
}

impl Store {
    fn new(view: View, gateway: Rc<Gateway>, scripts: Arc<Scripts>, pool: Arc<Pool>) -> Rc<Store> {
        let (queues, writes, reads) = Default::default();
        Rc::new(Store { view, gateway, scripts, queues, pool, writes, reads })
    }

    /// The layout of the keys.
    pub fn layout(&self) -> KeyLayout {
        self.view.epoch.layout()
    }

    /// Returns the gateway's client, connecting it on first use.
    pub async fn delegate(&self) -> Result<&Delegate, Reply> {
        self.gateway.delegate().await.map_err(failure::of)
    }

    /// Runs command parts that are all reads or all blind writes, as `class` says. `members` has
    /// the indexes into `parts`, and marks each part that must be atomic with the previous one.
    /// Parts for one shard keep their order if they fit into one request.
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
        let mut run =
            Run { parts, replies, due: members, large: Vec::new(), reroutes: 0, read_bytes: 0 };
        let mut is_first = false;
        let mut share = Share::new(&*self.pool, Use::Redis, self.gateway.principal());
        while !run.due.is_empty() {
            let (reroutes, chunks) = (run.reroutes, run.take_chunks(delegate));
            // Refuse the whole command before any of it is sent.
            if !run
                .large
                .iter()
                .all(|it| large::accepts(self, it.iter().map(|(at, _)| &parts[*at])))
            {
                return fail(errors::GROUP_TOO_LARGE);
            }
            if class == Class::Read {
                let fetch = |chunk: &Chunk| {
                    let keys = chunk.members.iter().map(|(at, _)| parts[*at].keys()[0].name());
                    self.fetch(delegate, keys, is_first)
                };
                for (chunk, ticket) in
                    chunks.iter().zip(chunks.iter().map(fetch).collect::<Vec<_>>())
                {
                    run.on_fetched(chunk, ticket.offset, ticket.result().await);
                    let fits = share.resize(run.read_bytes);
                    if !fits {
                        return fail(failure::short_of_memory(&share));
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
            if !run.large.is_empty() {
                Box::pin(run.run_large(self, read_bytes_max)).await;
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

    /// Sends cache operations whose keys are all in one shard. The operations must fit in one
    /// request.
    pub fn apply<'a>(
        &self,
        delegate: &Delegate,
        ops: impl Iterator<Item = Keyed<'a>> + Clone,
    ) -> Ticket<Results> {
        let name = ops.clone().next().expect("there is an operation").key;
        self.apply_encoded(delegate, name, size_of_ops(ops.clone()), |out, _| {
            ops.for_each(|op| op.write(&mut out.items))
        })
    }

    /// Like [`Store::apply`]. `encode` appends the operations to a list, given the number of
    /// earlier ones. They may have conditions if the view is current.
    pub fn apply_encoded(
        &self,
        delegate: &Delegate,
        name: &[u8],
        size: Size,
        encode: impl FnOnce(&mut Encoded, usize),
    ) -> Ticket<Results> {
        let sender = || {
            let delegate = delegate.clone();
            let name = name.to_vec();
            let epoch = self.view.is_current.then_some(self.view.epoch);
            async move |list: Encoded| {
                delegate.apply_explained(epoch, &name, &list.items, &list.conditions).await
            }
        };
        self.writes.add(delegate.layout().shard(name), size, false, encode, sender)
    }

    /// Adds keys to their shard's next batch of reads. The keys must belong to one shard, and fit
    /// into one request.
    ///
    /// The shard's reply has a size limit, so it may omit the batch's last keys. `is_first` starts
    /// a new batch, so that other callers' values cannot use up that limit first.
    pub fn fetch<'a>(
        &self,
        delegate: &Delegate,
        keys: impl Iterator<Item = &'a Bytes> + Clone,
        is_first: bool,
    ) -> Ticket<Snapshot> {
        let name = keys.clone().next().expect("there is a key");
        let size = Size { items: keys.clone().count(), bytes: 0 };
        let sender = || {
            let (delegate, length, view) = (delegate.clone(), name.len(), self.view);
            async move |list: Encoded| {
                let (key, more) = list.items[size_of::<u16>()..].split_at(length);
                if view.is_current {
                    delegate.fetch_in(view.epoch, key, more).await
                } else {
                    delegate.fetch(key, more).await
                }
            }
        };
        let encode =
            |out: &mut Encoded, _| keys.for_each(|key| wire::cache::put_key(&mut out.items, key));
        self.reads.add(delegate.layout().shard(name), size, is_first, encode, sender)
    }
}

impl Run<'_> {
    /// Divides the unsent atomic groups into requests by shard, and sets those aside that exceed
    /// one.
    fn take_chunks(&mut self, delegate: &Delegate) -> Vec<Chunk> {
        let (layout, mut chunks) = (delegate.layout(), Vec::<Chunk>::new());
        let due = std::mem::take(&mut self.due);
        for group in due.chunk_by(|_, next| next.1) {
            let size = size_of_parts(group.iter().map(|(at, _)| &self.parts[*at]));
            if !size.fits() {
                self.large.push(group.to_vec());
                continue;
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
        chunks
    }

    async fn run_large(&mut self, store: &Store, read_bytes_max: usize) {
        while self.read_bytes <= read_bytes_max
            && let Some(group) = self.large.pop()
        {
            let parts = Vec::from_iter(group.iter().map(|(at, _)| &self.parts[*at]));
            let accepted = large::accepts(store, parts.iter().copied());
            match if accepted {
                large::run_parts(store, &parts).await
            } else {
                Err(errors::GROUP_TOO_LARGE)
            } {
                Ok(replies) => {
                    self.read_bytes += replies
                        .iter()
                        .map(|it| if let Reply::Bulk(it) = it { it.len() } else { 0 })
                        .sum::<usize>();
                    group
                        .iter()
                        .zip(replies)
                        .for_each(|((at, _), reply)| self.replies[*at] = reply);
                }
                Err(error) => {
                    self.fail(&group, &error);
                    if failure::is_unavailable(&error) {
                        self.skip_rest();
                    }
                }
            }
        }
    }

    /// Fails the parts that are not sent yet, after a timeout.
    fn skip_rest(&mut self) {
        let unsent =
            [std::mem::take(&mut self.due), std::mem::take(&mut self.large).concat()].concat();
        self.fail(&unsent, &errors::SKIPPED);
    }

    fn on_applied(&mut self, chunk: &Chunk, offset: usize, result: &Result<Results, Error>) {
        match result {
            Ok(results) => {
                for (place, (at, _)) in (offset..).zip(&chunk.members) {
                    let reply = self.parts[*at].reply(results.outcomes[place]);
                    self.replies[*at] = errors::explained(reply, results.explanation.as_bytes());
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
                None if start == 0 => self.large.push(group.to_vec()),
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
                self.skip_rest();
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

/// The item count and the bytes that `parts` take in a request. A read is sized like a write with
/// an empty value.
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
