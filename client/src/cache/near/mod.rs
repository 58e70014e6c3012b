//! The near cache: cached entries in this process, read without contacting the cluster.
//!
//! The coherence protocol is in `core::cache`, and this module does its I/O. The submodule `table`
//! serves hits, and `reads` serves misses. `leases` polls the shards for invalidations. `writes`
//! sends a write to the cluster or buffers it in memory, and `ownership` later sends the buffered
//! writes to the cluster. All work that no caller waits for runs in [background
//! futures](crate::runtime::background).

mod leases;
mod ownership;
mod reads;
mod stats;
mod table;
mod writes;

pub use stats::NearStats;
pub use table::EntryTable;

use self::ownership::Ownership;
use self::reads::Fetches;
use super::{Entry, MesiState};
use crate::core::SessionId;
use crate::runtime::call::{Outcome, OwnedReply};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::io::closing::WriteBuffer;
use crate::runtime::io::park;
use crate::runtime::io::shared::{Shared, does_io};
use crate::runtime::pending::Pending;
use std::future::Future;
use std::pin::pin;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use wire::limits::OWNED_LEASE_MS;

/// The time added to the deadline of a near cache's write requests. It equals the lease under which
/// a near cache owns a key and buffers writes to it. The cluster deletes the key if that lease
/// expires, so a request that claims the key or writes it back is retried for at least as long as
/// the lease lasts.
const WRITE_GRACE: Duration = Duration::from_millis(OWNED_LEASE_MS as u64);

/// An in-process cache in front of the cluster's cache. Created by
/// [`Client::near_cache`](crate::Client::near_cache). Clones share the same entries, so threads can
/// share one near cache.
///
/// A local read is as fresh as a read from the cluster: no client can have seen a newer version
/// before it. A write waits until all near caches have invalidated the key. A crashed or
/// disconnected near cache delays writes once, by about 0.5 s, and serves nothing from memory after
/// that. One that is dropped, or whose client is closed, delays no write.
///
/// Each blocking method has an async counterpart, such as [`NearCache::get_async`]. A near cache
/// has no thread of its own.
///
/// Reading a cached entry takes no lock, and threads do not contend. A child process created by
/// `fork` has no cached entries and needs its own client, because this client's threads stay in the
/// parent.
///
/// ```no_run
/// # fn main() -> Result<(), client::Error> {
/// # let client = client::Client::connect(["127.0.0.1:7400"])?;
/// let near = client.near_cache(64 << 20)?;
/// let colour = near.get("config/colour")?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct NearCache {
    _last: Arc<LastUser>,
    handle: Arc<Handle>,
    near: Arc<Near>,
    /// The TTL of entries written through this handle.
    ttl: Option<Duration>,
}

/// Closes the near cache when its last clone is dropped.
struct LastUser {
    near: Arc<Near>,
    /// Keeps the client running until the owned keys are written back.
    _handle: Arc<Handle>,
}

/// The state that a near cache's clones share with its background futures. It does not keep the
/// client alive.
struct Near {
    shared: Arc<Shared>,
    id: SessionId,
    table: EntryTable,
    fetches: Fetches,
    ownership: Mutex<Ownership>,
    /// One flag per possible shard, set while a background future is polling that shard.
    polled: Box<[AtomicBool]>,
    /// True if the cluster refused the last `CacheUpdate` because it is below feature level 14.
    /// `update` then falls back to an ordinary write, which does not preserve the key's TTL. While
    /// this is set, `update` falls back at the first refusal, instead of retrying for a while in
    /// case the level rises.
    is_cluster_older: AtomicBool,
}

/// The style of the method that the application called: blocking or async.
#[derive(Clone, Copy)]
enum Caller {
    Blocking,
    Async,
}

impl NearCache {
    pub(crate) fn new(handle: Arc<Handle>, bytes_max: usize) -> Result<NearCache, Error> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(|error| Error::Machine { what: error.to_string() })?;

        let shards = handle.shards().max(wire::layout::SHARDS_MAX);
        let near = Arc::new(Near {
            shared: Arc::clone(handle.shared()),
            id,
            table: EntryTable::new(id, bytes_max),
            fetches: Fetches::default(),
            ownership: Mutex::new(Ownership::new(bytes_max)),
            polled: (0..shards).map(|_| AtomicBool::new(false)).collect(),
            is_cluster_older: AtomicBool::new(false),
        });
        handle.flush_on_close(Arc::<Near>::downgrade(&near));

        let _last = Arc::new(LastUser { near: Arc::clone(&near), _handle: Arc::clone(&handle) });
        Ok(NearCache { _last, handle, near, ttl: None })
    }

    /// Returns the number that identifies this near cache in `tercet cache why`.
    pub fn id(&self) -> u64 {
        wire::cache::near_cache_number(self.near.id)
    }

    /// Returns this near cache's counts of hits (by entry state), misses and writes.
    /// `tercet cache stats` shows the cluster's counts.
    pub fn stats(&self) -> NearStats {
        self.near.table.counters.stats()
    }

    /// Reads a key from memory if it is cached or owned here, and otherwise from the cluster.
    /// Returns `None` if the key does not exist, which is cached too. Concurrent misses of a key
    /// share a request. Needs feature level 8.
    ///
    /// # Errors
    /// Those of [`Cache::get`](crate::Cache::get), the code `NotOwner` as described for
    /// [`NearCache::put`], and [`Error::Machine`] in a child process created by `fork`.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        match self.near.table.lookup(key.as_ref()) {
            Some(entry) => Ok(entry),
            None => self.read_blocking(key.as_ref()),
        }
    }

    /// Like [`NearCache::get`], but does not block. A hit allocates nothing.
    ///
    /// # Errors
    /// Those of [`NearCache::get`].
    pub async fn get_async(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        match self.near.table.lookup(key.as_ref()) {
            Some(entry) => Ok(entry),
            // Boxing keeps this future small, which makes hits cheaper.
            None => Box::pin(self.read(key.as_ref(), Caller::Async)).await,
        }
    }

    /// Returns a key's read-only cached entry, if there is a valid one. It never blocks or contacts
    /// the cluster.
    #[inline]
    pub fn get_cached(&self, key: impl AsRef<[u8]>) -> Option<Entry> {
        self.near.table.get(key.as_ref())
    }

    /// Returns the key's state in this near cache. It sends no request, and does not count as a
    /// read.
    pub fn state(&self, key: impl AsRef<[u8]>) -> MesiState {
        let key = key.as_ref();
        if self.near.table.is_forked() {
            return MesiState::Invalid;
        }

        let is_cached = self.near.table.with(|entries| entries.has(Moment::now(), key));
        let unowned = if is_cached { MesiState::Shared } else { MesiState::Invalid };
        self.near.owned_state(key).unwrap_or(unowned)
    }

    #[inline(never)]
    fn read_blocking(&self, key: &[u8]) -> Result<Option<Entry>, Error> {
        block_on(self.read(key, Caller::Blocking))
    }
}

impl Drop for LastUser {
    fn drop(&mut self) {
        Arc::clone(&self.near).begin_close();
        // Wait until all owned keys are written back, because they would be lost if the process
        // exited now. The result is ignored: a caller that needs to know about lost writes calls
        // `flush` first.
        if !does_io() {
            let _lost = block_on(self.near.flush());
        }
    }
}

impl Caller {
    /// Waits for a call's result. A blocking caller uses `Pending::wait`, which is cheaper than
    /// polling the call as a future.
    async fn finish<T>(self, call: Pending<T>) -> Result<T, Error> {
        match self {
            Caller::Blocking => call.wait(),
            Caller::Async => call.await,
        }
    }
}

/// Blocks this thread until `future` completes, and returns its output.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    // Poll once with a no-op waker, because most of these futures finish immediately.
    if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
        return output;
    }
    park::block_on(|context| future.as_mut().poll(context))
}

/// Extracts the number from the `Token` reply to a write.
fn token_of(outcome: Outcome) -> Result<u64, Error> {
    match outcome?.reply {
        OwnedReply::Token(token) => Ok(token),
        _ => unreachable!("a write is answered with a token"),
    }
}
