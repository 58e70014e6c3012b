//! Lists of cache operations, for a front end that combines the commands of many callers. Needs
//! feature level 18.

use super::gateway::Delegate;
use crate::runtime::call::{Op, Outcome, OwnedReply};
use crate::runtime::error::Error;
use crate::runtime::pending::Pending;
use bytes::Bytes;
use std::time::Duration;
use wire::bytes::Reader;
use wire::cache::redis::Epoch;
use wire::cache::{self, ops};
use wire::layout::Layout;
use wire::message::{
    CacheApply, CacheChanges, CacheExecute, CacheFetch, CacheFetchIn, CacheLines, CacheRequest,
    CacheRows, CacheWatch, QueueRows, Value,
};
use wire::queues::{Receipt, Row};
use wire::{Call, Request};

/// Cache entries that were read from one shard at the same moment. Returned by [`Delegate::fetch`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Snapshot {
    /// The shard's watermark when the entries were read. Every later change has a higher number.
    pub mark: u64,
    /// The entries of the requested keys, in order. Trailing keys that did not fit into the reply
    /// are omitted.
    pub entries: Vec<Fetched>,
}

/// One entry of a [`Snapshot`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Fetched {
    /// The version; 0 = there is no entry.
    pub version: u64,
    /// The remaining TTL in milliseconds: 0 if there is no entry, [`ops::NO_EXPIRY`] if it has no
    /// TTL.
    pub left_ms: u64,
    /// The value.
    pub value: Bytes,
}

/// The results of a list of operations. Returned by [`Delegate::apply_explained`].
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Results {
    /// The result of each operation, in order.
    pub outcomes: Vec<ops::Outcome>,
    /// The limit that caused an [`ops::Failure::Full`], and the remedy. It is empty if the node has
    /// named none.
    pub explanation: String,
}

impl Delegate {
    /// Returns the present mapping of names to shards.
    pub fn layout(&self) -> Layout {
        self.handle.layout()
    }

    /// Sends a cache request whose reply has rows or a value. Returns the reply's cursor or
    /// version, and those bytes. `shard` is the target of a request that has no name.
    pub fn request(&self, shard: Option<u32>, request: CacheRequest<'_>) -> Pending<(u64, Bytes)> {
        let op = Op::new(Request::Cache(request));
        let subject = Request::Cache(request);
        let invalid = |what: &str| {
            Pending::failed(Error::Invalid { subject: subject.to_string(), what: what.into() })
        };

        let replies =
            [QueueRows::KIND, CacheLines::KIND, CacheRows::KIND, CacheChanges::KIND, Value::KIND];
        match shard {
            _ if !replies.contains(&op.facts().answer) => invalid("its reply has no rows or value"),
            None => self.handle.call(op, Duration::ZERO, None, |_, it| rows(it)),
            Some(shard) if shard >= self.handle.shards() => invalid("there is no such shard"),
            Some(shard) => self.handle.call_shard(op, shard, Duration::ZERO, |_, it| rows(it)),
        }
    }

    /// Applies encoded [operations](ops) in the shard of `name`, and returns the result of each.
    pub fn apply(&self, name: &[u8], ops: &[u8]) -> Pending<Vec<ops::Outcome>> {
        self.outcomes(list(None, name, ops, &[]))
    }

    /// Like [`Delegate::apply`], in an epoch of the Redis databases, and with encoded
    /// [conditions](ops::IfValue). Needs feature level 22.
    pub fn apply_in(
        &self,
        epoch: Epoch,
        name: &[u8],
        ops: &[u8],
        conditions: &[u8],
    ) -> Pending<Vec<ops::Outcome>> {
        self.outcomes(list(Some(epoch), name, ops, conditions))
    }

    /// Like [`Delegate::apply`], in an epoch of the Redis databases if one is given, and also
    /// returns the reason for a lack of room.
    pub fn apply_explained(
        &self,
        epoch: Option<Epoch>,
        name: &[u8],
        ops: &[u8],
    ) -> Pending<Results> {
        let op = list(epoch, name, ops, &[]);
        self.handle.call(op, Duration::ZERO, None, |_, outcome| results(outcome))
    }

    /// Reads several keys of one shard at the same moment. `key` is the first key. `more` contains
    /// the others, each encoded by [`cache::put_key`].
    pub fn fetch(&self, key: &[u8], more: &[u8]) -> Pending<Snapshot> {
        self.snapshot(Op::new(CacheFetch { key, more }))
    }

    /// Like [`Delegate::fetch`], in an epoch of the Redis databases. Needs feature level 22.
    pub fn fetch_in(&self, epoch: Epoch, key: &[u8], more: &[u8]) -> Pending<Snapshot> {
        self.snapshot(Op::new(CacheFetchIn { epoch: epoch.0, hold: 0, key, more }))
    }

    fn outcomes(&self, op: Op) -> Pending<Vec<ops::Outcome>> {
        self.handle.call(op, Duration::ZERO, None, |_, outcome| Ok(results(outcome)?.outcomes))
    }

    fn snapshot(&self, op: Op) -> Pending<Snapshot> {
        self.handle.call(op, Duration::ZERO, None, |_, outcome| {
            let (mark, rows) = rows(outcome)?;

            let mut from = Reader::new(&rows);
            let mut entries = Vec::new();
            while !from.is_empty() {
                let cache::Fetched { version, left_ms, value } =
                    cache::Fetched::read(&mut from).map_err(|_| unreadable("read"))?;
                entries.push(Fetched { version, left_ms, value: rows.slice_ref(value) });
            }
            Ok(Snapshot { mark, entries })
        })
    }

    /// Returns whether a key may have changed between `from` and `to`, two positions in its shard's
    /// change history ([`Snapshot::mark`]). Returns true if the retained history does not reach
    /// back to `from`.
    ///
    /// # Errors
    /// The error of a read.
    pub async fn may_have_changed(&self, key: &[u8], from: u64, to: u64) -> Result<bool, Error> {
        let mut cursor = from + 1;
        while cursor <= to {
            let op = Op::new(CacheWatch { cursor, wait_ms: 0, prefix: key });
            let read = self.handle.call_for(op, key, Duration::ZERO, |_, it| rows(it)).await;
            let (next_cursor, changes) = match read {
                Err(error) if error.code() == Some(wire::Code::ChangesForgotten) => {
                    return Ok(true);
                }
                read => read?,
            };
            let found = cache::read_changes(&changes).map_err(|_| unreadable("watch keys"))?;

            // The read matches by prefix, so it can also return changes of longer keys.
            if found.iter().any(|change| change.key == key) {
                return Ok(true);
            }

            // If the cursor did not advance, this shard's history ends before `to`. So `to` must be
            // a position in another shard, and a change cannot be ruled out.
            if next_cursor <= cursor {
                return Ok(true);
            }
            cursor = next_cursor;
        }
        Ok(false)
    }
}

/// The request for a list of operations.
fn list(epoch: Option<Epoch>, name: &[u8], ops: &[u8], conditions: &[u8]) -> Op {
    let call = Call::NONE;
    match epoch {
        None => Op::new(CacheApply { call, name, ops }),
        Some(Epoch(epoch)) => {
            Op::new(CacheExecute { call, epoch, after: 0, name, ops, conditions })
        }
    }
}

fn results(outcome: Outcome) -> Result<Results, Error> {
    let (rows, explanation) = match outcome?.reply {
        OwnedReply::Rows { rows, .. } => (rows, String::new()),
        OwnedReply::Explained { rows, explanation } => (rows, explanation.into()),
        _ => unreachable!("the core has checked the reply's kind"),
    };

    let outcomes = Receipt::each(&rows).map(|receipt| ops::from_receipt(receipt.ok()?));
    let outcomes = outcomes.collect::<Option<_>>().ok_or_else(|| unreadable("write"))?;
    Ok(Results { outcomes, explanation })
}

fn rows(outcome: Outcome) -> Result<(u64, Bytes), Error> {
    match outcome?.reply {
        OwnedReply::Rows { cursor, rows } => Ok((cursor, rows)),
        OwnedReply::Explained { rows, .. } => Ok((0, rows)),
        OwnedReply::Value { version, value } => Ok((version, value)),
        _ => unreachable!("the core has checked the reply's kind"),
    }
}

fn unreadable(subject: &str) -> Error {
    Error::OutcomeUnknown { subject: subject.into(), why: "the reply cannot be decoded".into() }
}
