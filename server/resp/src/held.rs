//! Atomic groups that are too large for one request. They run under a *hold*, which keeps all other
//! clients away from the keys of one database that share a hash tag. In the single layout, that is
//! the whole database.
//!
//! A group takes the hold, reads its keys, stages its writes, and commits. Only a failure of the
//! commit leaves the outcome unknown: a hold that is not committed ends without effect.

use crate::shards::{apply_each, fetch_each, outcomes};
use crate::{Fault, GROUP_BYTES_MAX, Overlay, Part, Reply, Shards, Stored, errors};
use bytes::Bytes;
use futures_lite::future::or;
use std::collections::{BTreeMap, HashSet};
use std::time::Duration;
use wire::cache::ops::{Op, Ttl};
use wire::cache::redis::Epoch;
use wire::limits::{HOLD_IDLE_MS, VALUE_BYTES_MAX};
use wire::message::{CacheHold, CacheRequest, HoldStep};
use wire::{Call, Code, name};

const RENEW_EVERY: Duration = Duration::from_millis(HOLD_IDLE_MS as u64 / 4);

/// True if one hold covers both keys.
pub fn are_together(a: &[u8], b: &[u8]) -> bool {
    name::namespace(a) == name::namespace(b) && name::tag(a) == name::tag(b)
}

/// The keys that one hold can cover, and the means to reach them.
pub struct Group<'a, S> {
    /// The cluster.
    pub shards: &'a S,
    /// The epoch for which the keys were named.
    pub epoch: Epoch,
    /// One of the keys.
    pub name: &'a [u8],
    /// Called with the size of all values that were read so far. It fails if there is no memory for
    /// them.
    pub reserve: &'a dyn Fn(usize) -> Result<(), Reply>,
}

impl<S: Shards> Group<'_, S> {
    /// Runs reads. It takes the hold only if the shard has changed during a first attempt without
    /// it.
    pub async fn read(&self, parts: &[&Part]) -> Result<Vec<Reply>, Reply> {
        let keys = Vec::from_iter(parts.iter().map(|it| it.keys()[0].name()));
        let entries = match self.fetch(0, &keys, &mut 0).await? {
            (true, entries) => entries,
            changed => {
                drop(changed);
                self.hold(async |hold| Ok((self.fetch(hold, &keys, &mut 0).await?.1, false)))
                    .await?
            }
        };
        Ok(parts.iter().zip(entries).map(|(part, entry)| part.read(entry)).collect())
    }

    /// Runs parts that all [overwrite](Part::overwrites) their keys. It reads no value.
    pub async fn overwrite(&self, parts: &[&Part]) -> Result<Vec<Reply>, Reply> {
        let ops = || {
            parts.iter().map(|it| it.op().expect("it overwrites")).map(|(key, op)| (&key[..], op))
        };
        let last = BTreeMap::from_iter(ops());
        let stage = async |hold| {
            Ok((self.stage(hold, last.iter().map(|(key, op)| (*key, *op))).await?, true))
        };
        let mut exists = BTreeMap::from_iter(last.keys().copied().zip(self.hold(stage).await?));
        let reply = |(part, (key, op)): (&&Part, _)| {
            let existed = exists.insert(key, !matches!(op, Op::Delete | Op::Put(_, Ttl::Ms(0), _)));
            part.reply(Ok((op != Op::Delete || existed == Some(true)).into()))
        };
        Ok(parts.iter().zip(ops()).map(reply).collect())
    }

    /// Runs a transaction. `run` gets the entries of `keys` and the shard's mark, and returns the
    /// changed overlay with its result. It runs again if it has assumed that another key is absent,
    /// and that key exists.
    pub async fn transact<'k, T>(
        &self,
        keys: impl Iterator<Item = &'k Bytes>,
        mut run: impl AsyncFnMut(Overlay, u64) -> Result<(Overlay, T), Reply>,
    ) -> Result<T, Reply> {
        let (mut seen, mut bytes) = (HashSet::new(), 0);
        let keys = Vec::from_iter(keys.filter(|key| seen.insert(*key)));
        self.hold(async |hold| {
            let ((_, entries), mut fetched) =
                (self.fetch(hold, &keys, &mut bytes).await?, Overlay::held());
            fetched.extend(keys.iter().copied().cloned().zip(entries));
            let (overlay, result) = loop {
                // A hold's id is the shard's mark at its beginning.
                let (overlay, result) = run(fetched.clone(), hold).await?;
                let assumed = Vec::from_iter(overlay.assumed_keys());
                let (_, entries) = self.fetch(hold, &assumed, &mut bytes).await?;
                if !entries.iter().any(Stored::exists) {
                    break (overlay, result);
                }
                fetched.extend(assumed.into_iter().cloned().zip(entries));
            };
            overlay.check_size()?;
            let writes = self.stage(hold, overlay.overwrites()).await?.len();
            Ok((result, writes > 0))
        })
        .await
    }

    /// Runs `work` with the id of a hold, and commits if it returns true.
    async fn hold<T>(
        &self,
        work: impl AsyncFnOnce(u64) -> Result<(T, bool), Reply>,
    ) -> Result<T, Reply> {
        let begun = self.step(0, HoldStep::Begin, &[]).await.and_then(|(_, rows)| outcomes(&rows));
        let [Ok(hold)] = begun.map_err(unapplied)?[..] else {
            return Err(unapplied(Fault::unreadable()));
        };
        let renew = async {
            loop {
                self.shards.pause(RENEW_EVERY).await;
                // After a failure, the next step of `work` fails too.
                let _ = self.step(hold, HoldStep::Stage, &[]).await;
            }
        };
        match or(work(hold), renew).await {
            Ok((result, true)) => {
                Ok(self.step(hold, HoldStep::Commit, &[]).await.map(|_| result)?)
            }
            other => {
                // Wait only briefly, because the hold also ends by itself.
                let abort = self.step(hold, HoldStep::Abort, &[]);
                or(async { _ = abort.await }, self.shards.pause(RENEW_EVERY / 4)).await;
                other.map(|(result, _)| result)
            }
        }
    }

    fn step(
        &self,
        hold: u64,
        step: HoldStep,
        ops: &[u8],
    ) -> impl Future<Output = Result<(u64, Bytes), Fault>> + use<S> {
        let request =
            CacheHold { call: Call::NONE, epoch: self.epoch.0, hold, step, name: self.name, ops };
        self.shards.request(None, CacheRequest::CacheHold(request))
    }

    /// Reads entries, and adds their size to `bytes`. Also returns whether the shard did not change
    /// meanwhile.
    async fn fetch(
        &self,
        hold: u64,
        keys: &[&Bytes],
        bytes: &mut usize,
    ) -> Result<(bool, Vec<Stored>), Reply> {
        let (mut entries, mut marks) = (vec![Stored::default(); keys.len()], (u64::MAX, 0));
        fetch_each(self.shards, (self.epoch, hold), keys, |at, mark, entry| {
            *bytes += entry.value.len();
            (entries[at], marks) = (entry, (marks.0.min(mark), marks.1.max(mark)));
            if *bytes > GROUP_BYTES_MAX {
                Err(errors::REPLY_TOO_LARGE)
            } else {
                (self.reserve)(*bytes)
            }
        })
        .await?;
        Ok((marks.0 == marks.1, entries))
    }

    /// Stages writes of distinct keys. Returns whether each key exists.
    async fn stage<'o>(
        &self,
        hold: u64,
        ops: impl Iterator<Item = (&'o [u8], Op<&'o [u8]>)>,
    ) -> Result<Vec<bool>, Reply> {
        let ops = Vec::from_iter(ops);
        if ops.iter().any(|(_, op)| op.value().len() > VALUE_BYTES_MAX) {
            return Err(errors::ENTRY_TOO_LARGE);
        }
        let staged = apply_each(ops.into_iter(), |_, list| self.step(hold, HoldStep::Stage, list));
        Ok(staged.await.map_err(unapplied)?.into_iter().map(|it| it == Ok(1)).collect())
    }
}

/// The reply for a failure before the commit.
fn unapplied(fault: Fault) -> Reply {
    match fault.code {
        Code::TooLarge => errors::STAGED_TOO_LARGE,
        Code::StateFull => errors::explained(errors::OOM, fault.text.as_bytes()),
        Code::OutcomeUnknown | Code::SessionUnknown => errors::OVERDUE,
        _ => fault.into(),
    }
}
