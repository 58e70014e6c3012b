//! Watches: the changes to all keys with a prefix, from one long poll per shard.

use super::list::VALIDATED;
use super::{ChangeKind, Position};
use crate::runtime::call::{Op, OwnedReply};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::io::park::{block_on, block_until, wait_timeout};
use crate::runtime::operation::Operation;
use crate::runtime::paging::hash_of_prefix;
use crate::runtime::pending::Pending;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use std::future::{Future, poll_fn};
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use wire::Code;
use wire::cache::read_changes;
use wire::layout::{Layout, Range};
use wire::message::CacheWatch;
use wire::text::Readable;

/// The duration of one long poll. It is short because an idle watch's cursor advances only when a
/// poll is answered. If the cursor fell far behind, a new leader might not have the change history
/// back to it.
const WATCH_WAIT: Duration = Duration::from_secs(2);

const OTHER_SHARDS: &str =
    "the position covers different shards. Use the prefix of the original watch";

/// A change to a cache entry.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Change {
    /// The key.
    pub key: Vec<u8>,
    /// The kind of change.
    pub became: ChangeKind,
    /// The change's number, which increases within a shard. For a write, it is the new version.
    pub number: u64,
    /// The written value. It is empty if the key has changed again since, in which case a later
    /// `Change` reports the newer change.
    pub value: Bytes,
}

/// A stream of changes to the keys with a prefix. Created by [`Cache::watch`](crate::Cache::watch)
/// or [`Cache::watch_from`](crate::Cache::watch_from).
///
/// - Changes to one key, and to all keys with the same `{tag}`, arrive in order. None is skipped,
///   even across leader changes and splits. Shards are served in turn, one change each.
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
    /// The index of the shard to poll next.
    next_index: usize,
    /// True after an error from which the watch cannot continue.
    has_ended: bool,
}

/// A poll's result.
struct Changes {
    /// The cursor for the next poll.
    cursor: u64,
    changes: Vec<Change>,
}

struct Watched {
    /// The range of names that `cursor` covers. The shard may have split since the cursor was
    /// obtained.
    range: Range,
    /// Changes that were received but not yet returned.
    buffered: VecDeque<Change>,
    /// The position in the shard's change stream just after the last buffered change.
    cursor: u64,
    /// The poll in flight.
    in_flight: Option<Pending<Changes>>,
}

impl Watch {
    pub(super) fn begin(handle: &Arc<Handle>, prefix: &[u8]) -> Operation<Watch> {
        let shards = ranges(handle.layout(), prefix).map(|range| Watched::new(range, 0)).collect();
        Watch::of(handle, prefix, shards).start()
    }

    /// Starts a watch at the saved position `from`, which must belong to this cluster and prefix.
    pub(super) fn resume(handle: &Arc<Handle>, prefix: &[u8], from: &Position) -> Operation<Watch> {
        let subject = format!("resume the watch of \"{}\"", prefix.readable());
        let initial_shards = handle.shared().with(|inner, _| inner.core.birth_shards());
        if from.cluster != cluster_of(handle) {
            let text = "the position belongs to another cluster. Start a new watch, then read the keys again";
            let refused = Error::Refused {
                code: Code::ChangesForgotten,
                subject,
                node: String::from("this client"),
                text: String::from(text),
                detail: None,
            };
            return Operation::new(Pending::failed(refused));
        }

        let Some(ranges) = from.ranges(initial_shards, hash_of_prefix(prefix)) else {
            let invalid = Error::Invalid { subject, what: String::from(OTHER_SHARDS) };
            return Operation::new(Pending::failed(invalid));
        };

        let cursors = ranges.into_iter().zip(&from.cursors);
        let shards = cursors.map(|(range, cursor)| Watched::new(range, *cursor));
        Watch::of(handle, prefix, shards.collect()).start_resumed(subject)
    }

    fn of(handle: &Arc<Handle>, prefix: &[u8], shards: Vec<Watched>) -> Watch {
        Watch {
            handle: Arc::clone(handle),
            prefix: prefix.to_vec(),
            cluster: cluster_of(handle),
            shards,
            next_index: 0,
            has_ended: false,
        }
    }

    /// Like [`Watch::start`], but for a saved position. The position may name shards that this
    /// client does not know yet, because the client that saved it had seen more splits.
    ///
    /// To learn of those shards, this polls the shard that is next to split in the known layout. If
    /// that shard has split, it sends the new layout before its reply. This repeats until the
    /// layout includes all of the position's shards, and fails with `Error::Invalid` if the layout
    /// stops growing first.
    fn start_resumed(self, subject: String) -> Operation<Watch> {
        let last = self.shards.iter().map(|it| it.range.shard).max().unwrap_or(0);
        if last < self.handle.shards() {
            return self.start();
        }

        Operation::new(async move {
            while last >= self.handle.shards() {
                let layout = self.handle.layout();
                request_changes(&self.handle, layout.split(), 0, &self.prefix, Duration::ZERO)
                    .await?;
                if self.handle.layout() == layout {
                    return Err(Error::Invalid { subject, what: String::from(OTHER_SHARDS) });
                }
            }
            self.start().await
        })
    }

    /// Polls each shard once from its cursor, so that the watch is established or refused before it
    /// is returned.
    fn start(mut self) -> Operation<Watch> {
        // Send all requests before awaiting any, so that the shards answer in parallel.
        for watched in &mut self.shards {
            let shard = watched.range.shard;
            let poll =
                request_changes(&self.handle, shard, watched.cursor, &self.prefix, Duration::ZERO);
            watched.in_flight = Some(poll);
        }

        Operation::new(async move {
            let mut at = 0;
            while at < self.shards.len() {
                let reply = poll_fn(|context| self.poll_reply(at, Duration::ZERO, context)).await;
                match reply? {
                    Polled::Buffered => at += 1,
                    // One of the shard's halves now has this index, and must be polled in its turn.
                    Polled::Split => {}
                }
            }
            Ok(self)
        })
    }

    /// Returns the position after the last change that the watch returned. The position can advance
    /// even while no watched key changes.
    pub fn position(&self) -> Position {
        // If this watch has not processed a split yet, both resulting shards continue from the
        // parent's cursor.
        let layout = self.handle.layout();
        let by_shard: BTreeMap<u32, &Watched> =
            self.shards.iter().map(|it| (it.range.shard, it)).collect();
        let next = |range: Range| {
            let mut moduli =
                std::iter::successors(Some(range.modulus), |modulus| Some(modulus / 2));
            let watched = moduli.find_map(|modulus| by_shard.get(&(range.shard % modulus)));
            let watched = watched.expect("the watched ranges cover the prefix");
            watched.buffered.front().map_or(watched.cursor, |change| change.number)
        };

        let first = ranges(layout, &self.prefix).next().map_or(0, |range| range.shard);
        let cursors = ranges(layout, &self.prefix).map(next).collect();
        Position { cluster: self.cluster, first, cursors }
    }

    /// Returns a future for the next change. The future keeps waiting during an outage, and
    /// dropping it loses no change.
    ///
    /// # Errors
    /// The code `ChangesForgotten` if changes were missed. Any other error comes from a request to
    /// a shard, and the call can be retried.
    pub fn changed(&mut self) -> impl Future<Output = Result<Change, Error>> {
        poll_fn(|context| {
            loop {
                match self.poll(context) {
                    Poll::Ready(Err(Error::Deadline { .. })) => {}
                    polled => return polled,
                }
            }
        })
    }

    /// Like [`Watch::changed`], but it reports outages.
    ///
    /// # Errors
    /// Also [`Error::Deadline`] whenever a shard has not answered within the client's deadline.
    pub fn changed_or_error(&mut self) -> impl Future<Output = Result<Change, Error>> {
        poll_fn(|context| self.poll(context))
    }

    /// Blocks until the next change, or returns `None` if none arrives within `timeout`.
    ///
    /// Before it returns `None`, it calls [`Watch::confirm`]. During an outage it therefore returns
    /// an error instead, up to one call deadline after `timeout`.
    ///
    /// # Errors
    /// See [`Watch::changed_or_error`].
    pub fn next_within(&mut self, timeout: Duration) -> Result<Option<Change>, Error> {
        if let Some(next) = block_until(Moment::now() + timeout, |context| self.poll(context)) {
            return next.map(Some);
        }
        let mut confirmed = self.confirm();
        block_on(|context| match self.poll(context) {
            Poll::Ready(next) => Poll::Ready(next.map(Some)),
            Poll::Pending => Pin::new(&mut confirmed).poll(context).map_ok(|()| None),
        })
    }

    /// Distinguishes a quiet watch from an outage, after a wait for a change has timed out. It asks
    /// each shard whose long poll was interrupted, and fails with [`Error::Deadline`] if one does
    /// not answer. It sends nothing while all long polls are open.
    pub fn confirm(&self) -> Operation<()> {
        let mut probes = Vec::new();
        for watched in &self.shards {
            let is_open = watched.in_flight.as_ref().is_some_and(Pending::is_in_first_attempt);
            if !is_open {
                let shard = watched.range.shard;
                probes.push(request_changes(&self.handle, shard, 0, &self.prefix, Duration::ZERO));
            }
        }

        Operation::new(async move {
            for probe in probes {
                // Ignore a refusal, such as one after a split, because it shows that the shard is
                // reachable. The long poll handles the refusal's cause.
                if let Some(outage) = probe.await.err().filter(Error::is_transient) {
                    return Err(outage);
                }
            }
            Ok(())
        })
    }

    /// Polls the shards in round-robin order, and returns the first change or error.
    fn poll(&mut self, context: &mut Context<'_>) -> Poll<Result<Change, Error>> {
        let mut polled = 0;
        while polled < self.shards.len() {
            let at = self.next_index;
            let shards_before = self.shards.len();
            let next = self.poll_shard(at, context);
            self.next_index = (at + 1) % self.shards.len();

            // A split adds a shard, which must be polled too. That shifts the indexes, so the round
            // restarts.
            let has_added_shard = self.shards.len() != shards_before;
            polled = if has_added_shard { 0 } else { polled + 1 };

            if let Poll::Ready(next) = next {
                self.has_ended |= next.as_ref().is_err_and(|error| {
                    error.code() == Some(Code::ChangesForgotten)
                        || matches!(error, Error::Closed { .. })
                });
                return Poll::Ready(next);
            }
        }
        Poll::Pending
    }

    /// Polls for the next change from the shard at index `at`.
    fn poll_shard(&mut self, at: usize, context: &mut Context<'_>) -> Poll<Result<Change, Error>> {
        loop {
            if let Some(change) = self.shards[at].buffered.pop_front() {
                return Poll::Ready(Ok(change));
            }
            std::task::ready!(self.poll_reply(at, WATCH_WAIT, context))?;
        }
    }

    /// Polls for the next reply from `self.shards[index]`, and buffers its changes unless the
    /// shard has split. If no request is in flight, sends one that waits for at most `wait`.
    fn poll_reply(
        &mut self,
        index: usize,
        wait: Duration,
        context: &mut Context<'_>,
    ) -> Poll<Result<Polled, Error>> {
        let watched = &mut self.shards[index];
        let Watched { range, cursor, .. } = *watched;
        let request = || request_changes(&self.handle, range.shard, cursor, &self.prefix, wait);
        let in_flight = watched.in_flight.get_or_insert_with(request);
        let reply = std::task::ready!(Pin::new(in_flight).poll(context));
        watched.in_flight = None;

        // A split raises the modulus of the shard's range. The reply may then lack the changes to
        // keys that moved, so discard it.
        let has_split = self.handle.layout().range(range.shard).modulus > range.modulus;
        if has_split {
            self.replace_with_halves(index);
            return Poll::Ready(Ok(Polled::Split));
        }

        let Changes { cursor, changes } = reply?;
        watched.cursor = cursor;
        watched.buffered = changes.into();
        Poll::Ready(Ok(Polled::Buffered))
    }

    /// Replaces the shard at index `at`, which has split, with those of its halves that can contain
    /// the prefix. Each is watched from the shard's cursor.
    fn replace_with_halves(&mut self, at: usize) {
        let Watched { range, cursor, .. } = self.shards[at];

        // A prefix with a complete `{tag}` lies in one half. Any other prefix spans both.
        let hash = hash_of_prefix(&self.prefix);
        let has_prefix = |half: &Range| hash.is_none_or(|hash| half.contains_hash(hash));
        let halves = range.halves().into_iter().filter(has_prefix);
        self.shards.splice(at..=at, halves.map(|half| Watched::new(half, cursor)));
    }
}

/// The effect of a shard's reply on the watch.
enum Polled {
    /// The reply's changes were buffered.
    Buffered,
    /// The shard has split, and was replaced with its halves. The reply was discarded.
    Split,
}

impl Watched {
    fn new(range: Range, cursor: u64) -> Watched {
        Watched { range, buffered: VecDeque::new(), cursor, in_flight: None }
    }
}

impl Iterator for Watch {
    type Item = Result<Change, Error>;

    /// Blocks until the next change, even during an outage. Returns `None` after an error that
    /// ended the watch.
    fn next(&mut self) -> Option<Result<Change, Error>> {
        if self.has_ended { None } else { wait_timeout(&mut self.changed(), Duration::MAX) }
    }
}

/// Returns the ranges of a layout that can contain keys with this prefix.
fn ranges(layout: Layout, prefix: &[u8]) -> impl Iterator<Item = Range> + use<> {
    let only = hash_of_prefix(prefix).map(|hash| layout.shard_of_hash(hash));
    only.map_or(0..layout.count(), |shard| shard..shard + 1).map(move |shard| layout.range(shard))
}

/// Returns the first 64 bits of the cluster's id.
fn cluster_of(handle: &Handle) -> u64 {
    let id = handle.shared().with(|inner, _| inner.core.map().map(|map| map.cluster));
    (u128::from_be_bytes(id.expect("a client is handed out with a topology")) >> 64) as u64
}

/// Asks `shard` for the changes from `cursor` on to keys with `prefix`, waiting up to `wait` for
/// one.
fn request_changes(
    handle: &Arc<Handle>,
    shard: u32,
    cursor: u64,
    prefix: &[u8],
    wait: Duration,
) -> Pending<Changes> {
    let wait_ms = crate::runtime::clock::millis(wait);
    let op = Op::new(CacheWatch { cursor, wait_ms, prefix });

    // A retried poll waits for the full time again, so allow for two waits.
    handle.call_shard(op, shard, 2 * wait, |_, outcome| {
        let OwnedReply::Rows { cursor, rows } = outcome?.reply else {
            unreachable!("a watch is answered with rows")
        };
        let changes = read_changes(&rows).expect(VALIDATED).into_iter().map(|change| Change {
            key: change.key.to_vec(),
            became: change.became,
            number: change.number,
            value: rows.slice_ref(change.value),
        });
        Ok(Changes { cursor, changes: changes.collect() })
    })
}
