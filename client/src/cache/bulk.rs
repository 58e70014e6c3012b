//! Reads and writes of many keys, in any shards, with one result for each key.

use super::{Cache, Entry, checked_ttl_ms, entry_of, invalid, version_of};
use crate::runtime::call::{Expect, Op, Outcome, OwnedReply};
use crate::runtime::error::Error;
use crate::runtime::net::values::Values;
use crate::runtime::operation::Operation;
use crate::runtime::pipeline::Pipeline;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;
use wire::bytes::Reader;
use wire::cache::{Fetched, put_key};
use wire::layout::Layout;
use wire::limits::APPLY_OPS_MAX;
use wire::message::{CacheFetch, CacheGet, CachePut};
use wire::{Call, name};

/// The maximum number of single-key calls that one operation has in flight.
const CALLS_IN_FLIGHT: usize = 1_024;
/// The maximum number of multi-key reads that one operation has in flight. Each reply may have
/// 1 MiB.
const FETCHES_IN_FLIGHT: usize = 32;

impl Cache {
    /// Reads any number of keys, in any shards. Returns what [`Cache::get`] would return for each
    /// key, in order.
    ///
    /// Each read is linearizable, but together they are no snapshot: for that, use [`Cache::read`].
    /// From feature level 18 on, up to 256 keys of a shard share a request.
    ///
    /// ```no_run
    /// # let cache = client::Client::connect(["127.0.0.1:7400"])?.cache();
    /// for entry in cache.get_many(["user/1", "user/2"]).wait()? {
    ///     println!("{:?}", entry?);
    /// }
    /// # Ok::<(), client::Error>(())
    /// ```
    ///
    /// The client's deadline applies to each request. Once a request has timed out, the remaining
    /// keys of its shard fail with [`Error::Deadline`].
    pub fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Operation<Vec<Result<Option<Entry>, Error>>> {
        let keys = Keys::new(keys);
        let pipeline = Pipeline::new(Arc::clone(&self.handle));
        let layout = self.handle.layout();
        Operation::new(async move { Ok(keys.read(pipeline, layout).await) }).start_now()
    }

    /// Writes any number of keys, in any shards, each as by [`Cache::put`] with this
    /// [TTL](super::Put::ttl). Returns each write's new version or error, in order. If the
    /// operation as a whole fails, nothing was sent.
    ///
    /// The writes are independent, so check every result. For atomic writes, use
    /// [`Batch`](crate::Batch). Each write is applied at most once, and a repeated key is written
    /// only when its earlier write has ended.
    ///
    /// ```no_run
    /// # let cache = client::Client::connect(["127.0.0.1:7400"])?.cache();
    /// let results = cache.put_many([("user/1", "Ada"), ("user/2", "Alan")], None).wait()?;
    /// let versions = results.into_iter().collect::<Result<Vec<u64>, _>>()?;
    /// # Ok::<(), client::Error>(())
    /// ```
    ///
    /// Timeouts are handled as in [`Cache::get_many`]. If the operation is dropped, some writes may
    /// still be applied.
    pub fn put_many(
        &self,
        entries: impl IntoIterator<Item = (impl AsRef<[u8]>, impl AsRef<[u8]>)>,
        ttl: impl Into<Option<Duration>>,
    ) -> Operation<Vec<Result<u64, Error>>> {
        let (expect, version) = Expect::Anything.wire();
        let ttl_ms = checked_ttl_ms(ttl.into());
        let puts = entries.into_iter().map(|(key, value)| {
            let key = key.as_ref();
            let value = value.as_ref();
            let ttl_ms = ttl_ms.clone().map_err(|what| invalid("put", key, what))?;
            Ok(Op::new(CachePut { call: Call::NONE, version, ttl_ms, expect, key, value }))
        });
        let puts: Result<Vec<Op>, Error> = puts.collect();

        let mut pipeline = Pipeline::new(Arc::clone(&self.handle));
        Operation::new(async move { Ok(pipeline.run(puts?, CALLS_IN_FLIGHT, version_of).await) })
            .start_now()
    }
}

/// The keys of a `get_many`, concatenated. A key is identified by its position in the caller's
/// list.
struct Keys {
    bytes: Vec<u8>,
    ranges: Vec<Range<usize>>,
}

/// The state of a `get_many` while it reads its keys in groups.
struct ReadProgress {
    /// The result for each key, by position. A key that is not read yet has `Ok(None)`.
    results: Vec<Result<Option<Entry>, Error>>,
    /// The positions of the keys that must be read one by one.
    to_read_singly: Vec<usize>,
}

impl Keys {
    fn new(keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Keys {
        let mut bytes = Vec::new();
        let keys = keys.into_iter();
        let (keys_min, _) = keys.size_hint();
        let mut ranges = Vec::with_capacity(keys_min);
        for key in keys {
            let start = bytes.len();
            bytes.extend_from_slice(key.as_ref());
            ranges.push(start..bytes.len());
        }
        Keys { bytes, ranges }
    }

    fn key_at(&self, at: usize) -> &[u8] {
        &self.bytes[self.ranges[at].clone()]
    }

    /// Reads the keys in groups that share a shard.
    ///
    /// The keys of a group that fails are read one by one, so that each gets its own result. That
    /// covers a key that the caller may not read, a shard that has split, and a cluster that is too
    /// old for multi-key reads.
    async fn read(
        &self,
        mut pipeline: Pipeline,
        layout: Layout,
    ) -> Vec<Result<Option<Entry>, Error>> {
        let (by_shard, invalid_keys) = self.partition(layout);

        // A group lists the positions of the keys for one request. Sort the groups by their first
        // position, which spreads the requests in flight over the shards.
        let mut groups = Vec::from_iter(by_shard.iter().flat_map(|it| it.chunks(APPLY_OPS_MAX)));
        groups.sort_unstable_by_key(|group| group[0]);

        let results = Vec::from_iter(self.ranges.iter().map(|_| Ok(None)));
        // An invalid key is read on its own, so that it fails alone.
        let mut progress = ReadProgress { results, to_read_singly: invalid_keys };

        // A reply has a size limit, so each round returns the keys that did not fit, as new groups.
        let mut unread_groups = groups;
        while !unread_groups.is_empty() {
            unread_groups = self.read_groups(&mut pipeline, unread_groups, &mut progress).await;
        }

        // Read the invalid keys and those of failed groups one by one.
        let ReadProgress { mut results, to_read_singly } = progress;
        let gets = to_read_singly
            .iter()
            .map(|position| Op::new(CacheGet { key: self.key_at(*position) }))
            .collect();
        let replies = pipeline.run(gets, CALLS_IN_FLIGHT, entry_of).await;
        for (position, reply) in to_read_singly.into_iter().zip(replies) {
            results[position] = reply;
        }
        results
    }

    /// Returns the positions of the valid keys, indexed by shard, and those of the invalid keys.
    fn partition(&self, layout: Layout) -> (Vec<Vec<usize>>, Vec<usize>) {
        let mut by_shard = vec![Vec::new(); layout.count() as usize];
        let mut invalid_keys = Vec::new();
        for at in 0..self.ranges.len() {
            let key = self.key_at(at);
            if name::is_valid(key) {
                by_shard[layout.shard(key) as usize].push(at);
            } else {
                invalid_keys.push(at);
            }
        }
        (by_shard, invalid_keys)
    }

    /// Sends one request for each group, and records the outcomes in `progress`. A reply ends at
    /// 1 MiB, so it may lack its group's last keys. Returns those keys as new groups.
    async fn read_groups<'a>(
        &self,
        pipeline: &mut Pipeline,
        groups: Vec<&'a [usize]>,
        progress: &mut ReadProgress,
    ) -> Vec<&'a [usize]> {
        let fetches = groups.iter().map(|group| self.fetch(group)).collect();
        let replies = pipeline.run(fetches, FETCHES_IN_FLIGHT, entries_of).await;

        let mut unread_groups = Vec::new();
        for (group, reply) in groups.into_iter().zip(replies) {
            match reply {
                Ok(entries) if !entries.is_empty() && entries.len() <= group.len() => {
                    // Ask for the remaining keys in groups of the size that did fit.
                    let (answered, unread) = group.split_at(entries.len());
                    unread_groups.extend(unread.chunks(answered.len()));
                    for (position, entry) in answered.iter().zip(entries) {
                        progress.results[*position] = Ok(entry);
                    }
                }
                // The request failed, or its reply has an impossible number of entries.
                _ => progress.to_read_singly.extend(group),
            }
        }
        unread_groups
    }

    fn fetch(&self, group: &[usize]) -> Op {
        let mut more = Vec::with_capacity(group.iter().map(|at| 2 + self.key_at(*at).len()).sum());
        for at in &group[1..] {
            put_key(&mut more, self.key_at(*at));
        }
        Op::new(CacheFetch { key: self.key_at(group[0]), more: &more }).without_level_retries()
    }
}

/// Decodes the reply to a `CacheFetch`, which has the entries of the request's first keys.
fn entries_of(outcome: Outcome) -> Result<Vec<Option<Entry>>, Error> {
    let OwnedReply::Rows { rows, .. } = outcome?.reply else {
        unreachable!("a read is answered with rows")
    };

    let mut from = Reader::new(&rows);
    let mut values = Values::new(&rows);
    let fetched = std::iter::from_fn(|| Fetched::read(&mut from).ok());
    let entries = fetched.map(|Fetched { version, value, .. }| {
        (version > 0).then(|| Entry { version, value: values.keep(value) })
    });
    Ok(entries.collect())
}
