//! The client itself: what users hold, and hand out locks, queues and the cache with.

use crate::batch::Batch;
use crate::cache::Cache;
use crate::call::Op;
use crate::config::Config;
use crate::error::Error;
use crate::handle::Handle;
use crate::lock::{Lock, LockGuard};
use crate::locks::Locks;
use crate::near::NearCache;
use crate::pending::Pending;
use crate::queue::Queue;
use crate::semaphore::Semaphore;
use crate::several::{self, Several};
use crate::topic::{Topic, Topics};
use crate::transaction::Transaction;
use std::sync::Arc;
use std::time::Duration;
use wire::Call;
use wire::message::LockRelease;
use wire::topology::{Node, Placement};

/// A client of a cluster. Its clones are the same client, with the same session.
///
/// It ends when it is closed, or when its last clone and all that came of it (guards, messages, pending
/// calls) are dropped; the session is closed then, and what it held is free.
#[derive(Clone)]
pub struct Client {
    pub(crate) handle: Arc<Handle>,
}

impl Client {
    /// Connects to a cluster, some of whose nodes are at `addresses` ("host:port"), with the
    /// settings of [`Config::new`].
    ///
    /// # Errors
    /// [`Error::Connect`] when no node answers within the deadline, and [`Error::Refused`] when the addresses answer for
    /// different clusters.
    pub fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Client, Error> {
        Config::new(addresses).connect()
    }

    /// The lock of this name.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock::new(Arc::clone(&self.handle), name.as_ref().to_vec(), None)
    }

    /// The semaphore of this name, with so many permits.
    pub fn semaphore(&self, name: impl AsRef<[u8]>, permits: u32) -> Semaphore {
        Semaphore::new(Arc::clone(&self.handle), name.as_ref().to_vec(), permits)
    }

    /// A transaction that begins now: its locks belong together.
    pub fn transaction(&self) -> Transaction {
        Transaction::new(Arc::clone(&self.handle))
    }

    /// Acquires all of some locks, each in its own mode, or none: within `wait`, in an order in which nobody who does the same
    /// waits for this one in a circle. The guards come in the order of the locks.
    ///
    /// A lock of a [`Transaction`], or one that is held for a time at least, is refused as [`Error::Invalid`].
    ///
    /// ```no_run
    /// # use std::time::Duration;
    /// # fn main() -> Result<(), client::Error> {
    /// # let client = client::Client::connect(["127.0.0.1:7400"])?;
    /// let (from, to) = (client.lock("account/1"), client.lock("account/2"));
    /// let guards = client.acquire_all([from, to], Duration::from_secs(5)).wait()?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn acquire_all(
        &self,
        locks: impl IntoIterator<Item = Lock>,
        wait: Duration,
    ) -> Several<Vec<LockGuard>> {
        several::all(self.transaction(), locks.into_iter().collect(), wait)
    }

    /// Acquires one of some locks: one that is free, or else the first that becomes so within `wait`.
    pub fn acquire_any(
        &self,
        locks: impl IntoIterator<Item = Lock>,
        wait: Duration,
    ) -> Several<LockGuard> {
        let first = self.handle.draw();
        several::any(locks.into_iter().collect(), wait, first)
    }

    /// Releases a lock that this client's session holds, without a guard. See [`Config::resume`].
    pub fn release_lock(&self, name: impl AsRef<[u8]>, fence: u64) -> Pending<()> {
        let op = Op::new(LockRelease { call: Call::NONE, fence, name: name.as_ref() });
        let bound = Some(self.session());
        self.handle.call(op, Duration::ZERO, bound, |_, outcome| outcome.map(|_| ()))
    }

    /// Looks at locks, whoever holds them.
    pub fn locks(&self) -> Locks {
        Locks::new(Arc::clone(&self.handle))
    }

    /// The queue of this name.
    pub fn queue(&self, name: impl AsRef<[u8]>) -> Queue {
        Queue::new(Arc::clone(&self.handle), name.as_ref().to_vec())
    }

    /// The topic of this name. Its first send or receive makes it. Needs feature level 12.
    pub fn topic(&self, name: impl AsRef<[u8]>) -> Topic {
        Topic::new(Arc::clone(&self.handle), name.as_ref())
    }

    /// Lists queues and topics, and sets the quotas of their namespaces. Needs feature level 12.
    pub fn topics(&self) -> Topics {
        Topics::new(Arc::clone(&self.handle))
    }

    /// The cache.
    pub fn cache(&self) -> Cache {
        Cache::new(Arc::clone(&self.handle))
    }

    /// Writes that are done together, or not at all. Needs feature level 10.
    pub fn batch(&self) -> Batch {
        Batch::new(Arc::clone(&self.handle))
    }

    /// A cache in this process, in front of the cluster's: copies of lines that are as fresh as the cluster, and may take so many
    /// bytes. All threads share it best. Needs feature level 8.
    ///
    /// # Errors
    /// [`Error::Machine`] when the machine gives no thread or no randomness.
    pub fn near_cache(&self, bytes_max: usize) -> Result<NearCache, Error> {
        NearCache::new(Arc::clone(&self.handle), bytes_max)
    }

    /// The session's id. It changes when the session ends.
    pub fn session(&self) -> [u8; 16] {
        self.handle.shared().with(|inner, _| inner.session())
    }

    /// The nodes of the cluster and the placement of its shards, as last heard.
    pub fn topology(&self) -> (Vec<Node>, Vec<Placement>) {
        self.handle.shared().with(|inner, _| {
            let map = inner.core.map().expect("a client is handed out with a topology");
            (map.nodes.values().cloned().collect(), map.placement.values().cloned().collect())
        })
    }

    /// Writes back what near caches own, closes the session, which frees all that it holds, then all connections. Waits for at most the
    /// deadline. Calls that are still open fail; so do calls on other clones from now on.
    pub fn close(self) {
        self.handle.close();
    }

    /// As [`Client::close`], but waits for at most `limit`. What the session holds is free after its time to live,
    /// if it could not be closed within that.
    pub fn close_within(self, limit: Duration) {
        self.handle.close_within(limit);
    }

    /// Ends the client but not its session, after a last sign of life: what the session holds stays
    /// held for its time to live. For processes that end between acquire and release; see
    /// [`Config::resume`].
    pub fn detach(self) {
        self.handle.detach();
    }
}
