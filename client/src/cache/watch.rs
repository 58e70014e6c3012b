//! Watches: the changes to all keys with a prefix, from one long poll per shard.

use super::list::LOOKED_AT;
use super::{ChangeKind, Position};
use crate::runtime::call::{Given, Op};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::Operation;
use crate::runtime::paging::shards_of;
use crate::runtime::park::block_until;
use crate::runtime::pending::Pending;
use bytes::Bytes;
use std::collections::VecDeque;
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use wire::Code;
use wire::lines::read_changes;
use wire::message::CacheWatch;
use wire::text::Readable;

/// How long a question for changes waits at a time. Only its answer says how far a quiet watch has come, and a new leader may have
/// forgotten what is much older.
const WATCH_WAIT: Duration = Duration::from_secs(2);

/// A change to a cache entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The key.
    pub key: Vec<u8>,
    /// The kind of change.
    pub became: ChangeKind,
    /// The change's number, which increases within a shard. For a write, it is the new version.
    pub number: u64,
    /// The written value. It is empty if the key has changed again since; that change follows.
    pub value: Bytes,
}

/// A stream of changes to the keys with a prefix. Created by [`Cache::watch`](crate::Cache::watch)
/// or [`Cache::watch_from`](crate::Cache::watch_from).
///
/// - Changes to one key, and to all keys with the same `{tag}`, arrive in order. None is skipped,
///   even across leader changes. Shards are served in turn, one change each.
/// - Use it as a blocking iterator, or await [`Watch::changed`].
/// - A node retains a shard's recent changes: at least 1 MiB of keys, plus older changes of quiet
///   prefixes. A watch that falls further behind ends with the code `ChangesForgotten`. Start a new
///   watch, then read the keys again.
///
/// Needs feature level 9.
pub struct Watch {
    handle: Arc<Handle>,
    prefix: Vec<u8>,
    cluster: u64,
    shards: Vec<Watched>,
    /// The place of the shard whose turn is next.
    turn: usize,
    /// Nothing more can be told.
    has_ended: bool,
}

/// Changes that came, and where the next ones begin.
type Changes = (u64, Vec<Change>);

struct Watched {
    shard: u32,
    /// Changes that came and were not handed out yet.
    told: VecDeque<Change>,
    /// Where the changes behind those begin.
    cursor: u64,
    /// The question that is under way.
    asked: Option<Pending<Changes>>,
}

impl Watch {
    pub(super) fn begin(handle: &Arc<Handle>, prefix: &[u8]) -> Operation<Watch> {
        let (first, last) = shards_of(handle, prefix);
        Watch::at(handle, prefix, (first..=last).map(|shard| (shard, 0)))
    }

    pub(super) fn resume(handle: &Arc<Handle>, prefix: &[u8], from: &Position) -> Operation<Watch> {
        let (first, last) = shards_of(handle, prefix);
        let subject = format!("resume the watch of \"{}\"", prefix.readable());
        let error = if from.cluster != cluster_of(handle) {
            let text = "the position belongs to another cluster. Start a new watch, then read the keys again";
            let (text, node) = (String::from(text), String::from("this client"));
            Error::Refused { code: Code::ChangesForgotten, subject, node, text, detail: None }
        } else if (from.first, from.cursors.len()) != (first, (first..=last).count()) {
            let what = "the position covers different shards. Use the prefix of the original watch";
            Error::Invalid { subject, what: String::from(what) }
        } else {
            return Watch::at(handle, prefix, (first..=last).zip(from.cursors.iter().copied()));
        };
        Operation::new(Pending::failed(error))
    }

    /// Asks each shard once, from its cursor on: so the watch has begun, or is refused, before it is handed out.
    fn at(
        handle: &Arc<Handle>,
        prefix: &[u8],
        cursors: impl Iterator<Item = (u32, u64)>,
    ) -> Operation<Watch> {
        let (handle, prefix, cluster) = (Arc::clone(handle), prefix.to_vec(), cluster_of(handle));
        let asked = cursors.map(|at| (at.0, ask(&handle, at, &prefix, Duration::ZERO)));
        let asked: Vec<_> = asked.collect();
        Operation::new(async move {
            let mut shards = Vec::new();
            for (shard, asked) in asked {
                let (cursor, told) = asked.await?;
                shards.push(Watched { shard, told: told.into(), cursor, asked: None });
            }
            Ok(Watch { handle, prefix, cluster, shards, turn: 0, has_ended: false })
        })
    }

    /// Returns the position after the last change returned. It also advances while there are no
    /// changes.
    pub fn position(&self) -> Position {
        let next = |it: &Watched| it.told.front().map_or(it.cursor, |change| change.number);
        let cursors = self.shards.iter().map(next).collect();
        Position { cluster: self.cluster, first: self.shards[0].shard, cursors }
    }

    /// Returns a future for the next change. Dropping the future loses no change.
    ///
    /// # Errors
    /// The code `ChangesForgotten` if changes were missed. Any other error comes from a request to
    /// a shard, and the call can be retried.
    pub fn changed(&mut self) -> impl Future<Output = Result<Change, Error>> {
        poll_fn(|context| self.poll(context))
    }

    /// Blocks until the next change, or returns `None` if there is none within `timeout`.
    ///
    /// # Errors
    /// See [`Watch::changed`].
    pub fn next_within(&mut self, timeout: Duration) -> Result<Option<Change>, Error> {
        block_until(Moment::now() + timeout, |context| self.poll(context)).transpose()
    }

    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Change, Error>> {
        for _ in 0..self.shards.len() {
            let at = self.turn;
            self.turn = (at + 1) % self.shards.len();
            if let Poll::Ready(next) = self.shards[at].poll(&self.handle, &self.prefix, context) {
                self.has_ended |= next.as_ref().is_err_and(|error| {
                    error.code() == Some(Code::ChangesForgotten)
                        || matches!(error, Error::Closed { .. })
                });
                return Poll::Ready(next);
            }
        }
        Poll::Pending
    }
}

impl Watched {
    /// This shard's next change.
    fn poll(
        &mut self,
        handle: &Arc<Handle>,
        prefix: &[u8],
        context: &mut Context<'_>,
    ) -> Poll<Result<Change, Error>> {
        loop {
            if let Some(change) = self.told.pop_front() {
                return Poll::Ready(Ok(change));
            }
            let at = (self.shard, self.cursor);
            let asked = self.asked.get_or_insert_with(|| ask(handle, at, prefix, WATCH_WAIT));
            let changes = std::task::ready!(Pin::new(asked).poll(context));
            self.asked = None;
            let (cursor, told) = changes?;
            (self.cursor, self.told) = (cursor, told.into());
        }
    }
}

impl Iterator for Watch {
    type Item = Result<Change, Error>;

    /// Blocks until the next change. Returns `None` after an error that ended the watch.
    fn next(&mut self) -> Option<Result<Change, Error>> {
        if self.has_ended { None } else { self.next_within(Duration::MAX).transpose() }
    }
}

/// The start of the cluster's id.
fn cluster_of(handle: &Handle) -> u64 {
    let id = handle.shared().with(|inner, _| inner.core.map().map(|map| map.cluster));
    (u128::from_be_bytes(id.expect("a client is handed out with a topology")) >> 64) as u64
}

fn ask(
    handle: &Arc<Handle>,
    (shard, cursor): (u32, u64),
    prefix: &[u8],
    wait: Duration,
) -> Pending<Changes> {
    let wait_ms = crate::runtime::clock::millis(wait);
    let op = Op::new(CacheWatch { cursor, wait_ms, prefix });
    // It may have to be asked again, and waits as long again then.
    handle.call_shard(op, shard, 2 * wait, |_, outcome| {
        let Given::Rows { cursor, rows } = outcome?.given else {
            unreachable!("who watches lines is answered with rows")
        };
        let changes = read_changes(&rows).expect(LOOKED_AT).into_iter().map(|change| Change {
            key: change.key.to_vec(),
            became: change.became,
            number: change.number,
            value: rows.slice_ref(change.value),
        });
        Ok((cursor, changes.collect()))
    })
}
