//! Writes through a near cache: either to the cluster, or to an entry that this near cache owns.
//!
//! A blocking method and its async counterpart run the same future. Writes to one key run one at a
//! time, in order of arrival. Once a write has been sent, the next write to its key waits for the
//! reply, even if the first write's future is dropped.

use super::ownership::{Intent, WritePermit};
use super::stats::Counter;
use super::{Caller, Near, NearCache, WRITE_GRACE, block_on, token_of};
use crate::cache::{checked_ttl_ms, invalid};
use crate::core::{Access, LostWrites, WriteBackOutcome, WriteOutcome};
use crate::runtime::background::Promise;
use crate::runtime::call::{Expect, Op};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use wire::message::{CacheDelete, CacheOwn, CachePut, CacheUpdate};
use wire::{Call, Code};

/// A write to be sent to the cluster.
struct Write {
    permit: Arc<WritePermit>,
    /// The value to write, or `None` to delete the key.
    value: Option<Bytes>,
    expect: Expect,
    access: Access,
    /// The TTL in milliseconds; 0 = none is given.
    ttl_ms: u32,
    /// True if the write requests ownership of the key.
    claims_ownership: bool,
}

impl NearCache {
    /// Writes a key. The next read from any thread or client sees the value. Needs feature
    /// level 11.
    ///
    /// The write is durable on return, unless the namespace is
    /// [write-back](crate::namespaces::NearCacheMode::WriteBack). In that case the first write
    /// makes this near cache the key's owner, and later writes stay in memory for up to 0.4 s. If
    /// this process crashes, pauses or is disconnected for 2 s, the cluster removes the keys that
    /// it owns, so that no client reads a stale value. This near cache's next call for such a key
    /// fails with the code `NotOwner` and does nothing.
    ///
    /// # Errors
    /// The code `NotOwner`, those of [`Cache::put`](crate::Cache::put), and [`Error::Machine`] in a
    /// child process created by `fork`.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl Into<Vec<u8>>) -> Result<(), Error> {
        block_on(self.put_as(key.as_ref(), value.into(), Caller::Blocking))
    }

    /// Like [`NearCache::put`], but does not block. If the future is dropped, the write may still
    /// be applied.
    ///
    /// # Errors
    /// Those of [`NearCache::put`].
    pub async fn put_async(
        &self,
        key: impl AsRef<[u8]>,
        value: impl Into<Vec<u8>>,
    ) -> Result<(), Error> {
        self.put_as(key.as_ref(), value.into(), Caller::Async).await
    }

    /// Atomically replaces a key's value with the result of `next`, and returns the new value.
    /// `next` may be called more than once, and must not use this near cache. From feature level 14
    /// on, an existing key keeps its TTL. Otherwise it behaves like [`NearCache::put`].
    ///
    /// ```no_run
    /// # fn main() -> Result<(), client::Error> {
    /// # let near = client::Client::connect(["127.0.0.1:7400"])?.near_cache(1 << 20)?;
    /// near.update("visits/home", |before| {
    ///     let visits = before.and_then(|bytes| bytes.try_into().ok()).map_or(0, u64::from_le_bytes);
    ///     (visits + 1).to_le_bytes().to_vec()
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// Those of [`NearCache::put`], and the code `VersionMismatch` if concurrent writes won every
    /// attempt until the deadline.
    pub fn update(
        &self,
        key: impl AsRef<[u8]>,
        next: impl FnMut(Option<&[u8]>) -> Vec<u8>,
    ) -> Result<Bytes, Error> {
        block_on(self.update_as(key.as_ref(), next, Caller::Blocking))
    }

    /// Like [`NearCache::update`], but does not block. If the future is dropped, the write may
    /// still be applied.
    ///
    /// # Errors
    /// Those of [`NearCache::update`].
    pub async fn update_async(
        &self,
        key: impl AsRef<[u8]>,
        next: impl FnMut(Option<&[u8]>) -> Vec<u8>,
    ) -> Result<Bytes, Error> {
        self.update_as(key.as_ref(), next, Caller::Async).await
    }

    /// Deletes a key, and returns whether it existed. The deletion is durable on return, also in a
    /// write-back namespace.
    ///
    /// # Errors
    /// Those of [`NearCache::put`].
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        block_on(self.delete_as(key.as_ref(), Caller::Blocking))
    }

    /// Like [`NearCache::delete`], but does not block. If the future is dropped, the key may still
    /// be deleted.
    ///
    /// # Errors
    /// Those of [`NearCache::put`].
    pub async fn delete_async(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        self.delete_as(key.as_ref(), Caller::Async).await
    }

    /// Returns a clone whose puts and updates give the key this TTL, at most 30 days. Those writes
    /// are durable on return, also in a write-back namespace. They fail with [`Error::Invalid`] if
    /// the TTL is out of range.
    ///
    /// ```no_run
    /// # async fn run(near: client::NearCache) -> Result<(), client::Error> {
    /// let minute = std::time::Duration::from_secs(60);
    /// near.with_ttl(minute).put_async("token/ada", "7f3a").await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn with_ttl(&self, ttl: Duration) -> NearCache {
        NearCache { ttl: Some(ttl), ..self.clone() }
    }

    /// Writes back and releases all keys that this near cache owns, and blocks until that is done.
    /// Dropping the last clone and [`Client::close`](crate::Client::close) also do this, but report
    /// no losses.
    ///
    /// # Errors
    /// The keys that may have been lost since the last flush.
    pub fn flush(&self) -> Result<(), LostWrites> {
        block_on(self.near.flush())
    }

    /// Like [`NearCache::flush`], but does not block. Dropping the last clone of a near cache
    /// blocks while it owns keys, so async code should await this first.
    ///
    /// # Errors
    /// `LostWrites` if writes may have been lost since the last flush. It lists their keys.
    pub async fn flush_async(&self) -> Result<(), LostWrites> {
        self.near.flush().await
    }

    async fn put_as(&self, key: &[u8], value: Vec<u8>, caller: Caller) -> Result<(), Error> {
        let ttl_ms = checked_ttl_ms(self.ttl).map_err(|what| invalid("put", key, what))?;
        let permit = Arc::new(self.near.acquire_permit(key).await?);
        let write = Write { ttl_ms, ..Write::new(permit, Some(value.into()), Access::Put) };
        self.near.await_access(key, write.intent()).await?;
        self.write(write, caller).await
    }

    /// Implements [`NearCache::update`]: reads the value, applies `next`, and writes the result if
    /// the version is unchanged. It starts over after a conflict, until the deadline.
    async fn update_as(
        &self,
        key: &[u8],
        mut next: impl FnMut(Option<&[u8]>) -> Vec<u8>,
        caller: Caller,
    ) -> Result<Bytes, Error> {
        let ttl_ms = checked_ttl_ms(self.ttl).map_err(|what| invalid("update", key, what))?;
        let permit = Arc::new(self.near.acquire_permit(key).await?);
        let deadline = Moment::now() + self.near.shared.config.deadline;
        // A write with a TTL cannot be buffered, so an owned key must be released first.
        let intent = Intent { access: Access::Update, is_unbufferable: ttl_ms > 0 };

        loop {
            // Read the current entry, which is `None` if the key is missing. Prefer a local copy.
            let owned_entry = self.near.await_access(key, intent).await?;
            let before = if owned_entry.is_some() {
                owned_entry
            } else if let Some(cached_entry_or_absence) = self.near.table.lookup(key) {
                cached_entry_or_absence
            } else {
                // Do not cache this read: the write that follows would invalidate the entry at
                // once.
                self.read_uncached(key, caller).await?
            };

            let value = Bytes::from(next(before.as_ref().map(|entry| &entry.value[..])));
            let expect = before.map_or(Expect::Absent, |entry| Expect::Version(entry.version));
            let write = Write::new(Arc::clone(&permit), Some(value.clone()), Access::Update);
            match self.write(Write { expect, ttl_ms, ..write }, caller).await {
                // Another client has written or deleted the key since the read.
                Err(Error::Refused { code: Code::VersionMismatch | Code::KeyUnknown, .. })
                    if Moment::now() < deadline => {}
                done => return done.map(|()| value),
            }
        }
    }

    async fn delete_as(&self, key: &[u8], caller: Caller) -> Result<bool, Error> {
        let write = Write::new(Arc::new(self.near.acquire_permit(key).await?), None, Access::Put);
        self.near.await_access(key, write.intent()).await?;
        self.near.table.counters.count(Counter::Through);
        match self.send(write, caller).await {
            Err(Error::Refused { code: Code::KeyUnknown, .. }) => Ok(false),
            done => done.map(|()| true),
        }
    }

    /// Buffers a write in memory if this near cache owns the key and has room. Otherwise sends it
    /// to the cluster.
    ///
    /// A buffered write need not check the expected version (`write.expect`), because the key
    /// cannot have changed since this writer read it. This writer has had the key's `WritePermit`
    /// throughout, and no other local call can write the key or claim its ownership without the
    /// permit. So if the key is owned now, it was owned all that time, which also excludes writes
    /// by other clients.
    async fn write(&self, write: Write, caller: Caller) -> Result<(), Error> {
        let value = write.value.as_ref().expect("a deletion is never buffered");
        let outcome = self.near.buffer(&write.permit.key, value, write.intent());
        self.near.table.counters.count(match outcome {
            WriteOutcome::Here => Counter::InMemory,
            WriteOutcome::Through => Counter::Through,
            WriteOutcome::Claims => Counter::Claim,
        });

        if outcome == WriteOutcome::Here {
            return Ok(());
        }
        self.send(Write { claims_ownership: outcome == WriteOutcome::Claims, ..write }, caller)
            .await
    }

    async fn send(&self, write: Write, caller: Caller) -> Result<(), Error> {
        let sent = write.send(Arc::clone(&self.near), caller);
        match caller {
            Caller::Blocking => sent.await,
            Caller::Async => Promise::of(sent).get().await,
        }
    }
}

impl Write {
    fn new(permit: Arc<WritePermit>, value: Option<Bytes>, access: Access) -> Write {
        Write {
            permit,
            value,
            expect: Expect::Anything,
            access,
            ttl_ms: 0,
            claims_ownership: false,
        }
    }

    fn intent(&self) -> Intent {
        Intent { access: self.access, is_unbufferable: self.ttl_ms > 0 || self.value.is_none() }
    }

    /// Sends the write to the cluster. If it requests ownership of the key, also passes the outcome
    /// to `OwnedEntries`.
    async fn send(self, near: Arc<Near>, caller: Caller) -> Result<(), Error> {
        let answer = self.request(&near, caller).await;
        if self.claims_ownership {
            let outcome = match answer {
                Ok(token) => WriteBackOutcome::Done(token),
                Err(Error::OutcomeUnknown { .. }) => WriteBackOutcome::Unanswered,
                Err(_) => WriteBackOutcome::Refused,
            };
            near.on_answer(&self.permit.key, outcome);
        }
        answer.map(drop)
    }

    /// Sends the write's request, and returns the reply's token. If the write claims ownership of
    /// the key, the token is the version at which this near cache owns it, or 0 if it does not.
    async fn request(&self, near: &Near, caller: Caller) -> Result<u64, Error> {
        // A placeholder: the call gets its identity when it is sent.
        let call = Call::NONE;
        let (expect, version) = self.expect.wire();
        let agent = near.id;
        let key = &self.permit.key[..];
        let ttl_ms = self.ttl_ms;

        let send = |op| caller.finish(near.shared.call_for_buffer(op, WRITE_GRACE, token_of));

        let Some(value) = self.value.as_deref() else {
            return send(Op::new(CacheDelete { call, version, expect, key })).await;
        };

        // An update without a TTL of its own keeps the key's TTL, which only `CacheUpdate` can do.
        // If the cluster is too old for that, go on with an ordinary write.
        if self.access == Access::Update && ttl_ms == 0 {
            let claims = self.claims_ownership.into();
            let update = CacheUpdate { call, agent, version, expect, claims, key, value };
            let answer = try_update(near, update, caller).await;
            if let Some(answer) = answer {
                return answer;
            }
        }

        // A write with a TTL never claims ownership, so `CacheOwn` needs no TTL.
        let op = match self.claims_ownership {
            true => Op::new(CacheOwn { call, agent, version, expect, key, value }),
            false => Op::new(CachePut { call, version, ttl_ms, expect, key, value }),
        };
        send(op).await
    }
}

/// Sends `update` and returns its result, or `None` if the cluster is too old to support it.
async fn try_update(
    near: &Near,
    update: CacheUpdate<'_>,
    caller: Caller,
) -> Option<Result<u64, Error>> {
    // A request is normally retried for a while, in case the cluster's feature level rises. Skip
    // those retries if the cluster was too old last time.
    let was_unsupported = near.is_cluster_older.load(Ordering::Relaxed);
    let op = Op::new(update);
    let op = if was_unsupported { op.without_level_retries() } else { op };
    let answer = caller.finish(near.shared.call_for_buffer(op, WRITE_GRACE, token_of)).await;

    let code = answer.as_ref().err().and_then(Error::code);
    let is_unsupported = matches!(code, Some(Code::LevelTooLow | Code::UnknownKind));
    near.is_cluster_older.store(is_unsupported, Ordering::Relaxed);
    if is_unsupported { None } else { Some(answer) }
}
