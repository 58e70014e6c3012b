//! The entry point: [`Client`] connects to a cluster and creates the handles of all services.
//!
//! The submodules contain the features that span services: atomic batches, calls on behalf of
//! others, and the report of usage.

mod batch;
mod connected;
pub mod gateway;
mod ops;
pub mod proxy;
pub mod usage;

pub use batch::Batch;
pub use connected::Connected;

use crate::admin::auth::Auth;
use crate::cache::Cache;
use crate::cache::NearCache;
use crate::locks::Locks;
use crate::locks::Semaphore;
use crate::locks::Transaction;
use crate::locks::multi;
use crate::locks::{Lock, LockGuard};
use crate::queues::Queue;
use crate::queues::topic::{Topic, Topics};
use crate::runtime::background::Promise;
use crate::runtime::call::{Op, SlotId};
use crate::runtime::config::Config;
use crate::runtime::driver::Driver;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::io::closing;
use crate::runtime::net::transport::Transport;
use crate::runtime::operation::Operation;
use crate::runtime::pending::{Next, Pending};
use crate::runtime::startup::launch;
use std::sync::Arc;
use std::time::Duration;
use wire::Call;
use wire::message::LockRelease;
use wire::topology::{Node, Placement};

/// A client of a cluster. Clones share its session and connections.
///
/// The client stops when it is closed, or when its last clone and everything obtained from it
/// (guards, messages, pending calls) have been dropped. Its session is then closed, which releases
/// everything that the session holds. That last drop blocks for about 200 ms if the cluster does
/// not answer, unless it happens in one of the library's futures. Async code can await
/// [`Client::close_async`] first.
#[derive(Clone)]
pub struct Client {
    pub(crate) handle: Arc<Handle>,
}

impl Config {
    /// Creates a client and blocks until it has received the cluster's topology.
    ///
    /// # Errors
    /// [`Error::Connect`] if no node answers within the deadline, and [`Error::Invalid`] if an
    /// address is malformed or a setting is out of range.
    pub fn connect(self) -> Result<Client, Error> {
        self.start().wait()
    }

    /// Like [`Config::connect`], but returns a future instead of blocking.
    pub fn start(self) -> Pending<Client> {
        match self.check().and_then(|()| launch(self)) {
            Ok((handle, ready)) => connecting(handle, ready),
            Err(error) => Pending::failed(error),
        }
    }

    /// Like [`Config::start`], but the client has no I/O thread. It makes progress only while the
    /// application's event loop runs the [`Driver`].
    ///
    /// # Errors
    /// [`Error::Invalid`] if a setting is out of range, and [`Error::Machine`] if the operating
    /// system cannot provide a poller.
    pub fn start_driven(self) -> Result<(Pending<Client>, Driver), Error> {
        self.check()?;
        let (driver, handle, ready) = Driver::launch(self)?;
        Ok((connecting(handle, ready), driver))
    }
}

fn connecting(handle: Arc<Handle>, ready: SlotId) -> Pending<Client> {
    Pending::new(handle, ready, |handle, outcome| outcome.map(|_| Next::Done(Client { handle })))
}

impl Client {
    /// Connects to a cluster with the default settings of [`Config::new`]. `addresses` lists some
    /// of its nodes as `host:port`, or is one [`ConnectionString`](crate::ConnectionString).
    ///
    /// # Errors
    /// [`Error::Connect`] if no node answers within the deadline, and [`Error::Refused`] if the
    /// addresses belong to different clusters or the credential is not valid.
    pub fn connect<A: Into<String>>(
        addresses: impl IntoIterator<Item = A>,
    ) -> Result<Client, Error> {
        Config::new(addresses).connect()
    }

    /// Returns a builder for acquiring the named lock.
    pub fn lock(&self, name: impl AsRef<[u8]>) -> Lock {
        Lock::new(Arc::clone(&self.handle), name.as_ref().to_vec(), None)
    }

    /// Returns a builder for acquiring the named semaphore, which has `permits` permits in total.
    pub fn semaphore(&self, name: impl AsRef<[u8]>, permits: u32) -> Semaphore {
        Semaphore::new(Arc::clone(&self.handle), name.as_ref().to_vec(), permits)
    }

    /// Begins a transaction, which owns several locks and is the unit of deadlock detection.
    pub fn transaction(&self) -> Transaction {
        Transaction::new(Arc::clone(&self.handle))
    }

    /// Acquires all of `locks` within `wait`, each in its own mode, or none of them. They are taken
    /// in name order, so two such calls cannot deadlock. The guards are returned in the order of
    /// `locks`.
    ///
    /// A lock that belongs to a [`Transaction`] or has a minimum hold time is rejected with
    /// [`Error::Invalid`].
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
    ) -> Operation<Vec<LockGuard>> {
        multi::all(self.transaction(), locks.into_iter().collect(), wait)
    }

    /// Acquires any one of `locks`. If none is free, waits up to `wait` for the first that becomes
    /// free.
    pub fn acquire_any(
        &self,
        locks: impl IntoIterator<Item = Lock>,
        wait: Duration,
    ) -> Operation<LockGuard> {
        let first = self.handle.random();
        multi::any(locks.into_iter().collect(), wait, first)
    }

    /// Releases a lock that this client's session holds, by its fencing token instead of a guard.
    /// See [`Config::resume`].
    pub fn release_lock(&self, name: impl AsRef<[u8]>, fence: u64) -> Pending<()> {
        let op = Op::new(LockRelease { call: Call::NONE, fence, name: name.as_ref() });
        let bound = Some(self.session());
        self.handle.call(op, Duration::ZERO, bound, |_, outcome| outcome.map(|_| ()))
    }

    /// Returns a handle for inspecting and revoking the locks of any client.
    pub fn locks(&self) -> Locks {
        Locks::new(Arc::clone(&self.handle))
    }

    /// Returns a handle to the named plain queue.
    pub fn queue(&self, name: impl AsRef<[u8]>) -> Queue {
        Queue::new(Arc::clone(&self.handle), name.as_ref().to_vec())
    }

    /// Returns a handle to the named topic. The first send or receive creates the topic. Needs
    /// feature level 12.
    pub fn topic(&self, name: impl AsRef<[u8]>) -> Topic {
        Topic::new(Arc::clone(&self.handle), name.as_ref())
    }

    /// Returns a handle for listing queues and topics and for setting namespace quotas. Needs
    /// feature level 12.
    pub fn topics(&self) -> Topics {
        Topics::new(Arc::clone(&self.handle))
    }

    /// Returns a handle to the cache.
    pub fn cache(&self) -> Cache {
        Cache::new(Arc::clone(&self.handle))
    }

    /// Begins a batch of writes that are applied atomically. Needs feature level 10.
    pub fn batch(&self) -> Batch {
        Batch::new(Arc::clone(&self.handle))
    }

    /// Creates a near cache, which keeps up to `bytes_max` bytes of entries in this process and is
    /// as fresh as the cluster. Share one among all threads. Needs feature level 8.
    ///
    /// Entries that were invalidated or evicted can take another 1/32 of `bytes_max`.
    ///
    /// # Errors
    /// [`Error::Machine`] if the operating system cannot provide randomness.
    pub fn near_cache(&self, bytes_max: usize) -> Result<NearCache, Error> {
        NearCache::new(Arc::clone(&self.handle), bytes_max)
    }

    /// Returns a handle to the cluster's principals and roles. Its methods block.
    pub fn auth(&self) -> Auth {
        let (nodes, _) = self.topology();
        let known = nodes.into_iter().map(|node| node.address);
        let seeds = &self.handle.shared().config.addresses;
        let others = known.filter(|address| !seeds.contains(address));
        self.transport().auth(&seeds.iter().cloned().chain(others).collect::<Vec<_>>())
    }

    /// Returns the client's TLS settings and credential, for administrative calls.
    pub fn transport(&self) -> Transport {
        self.handle.shared().config.transport.clone()
    }

    /// Returns the id of the current session. When a session ends, the next one has a new id.
    pub fn session(&self) -> [u8; 16] {
        self.handle.shared().with(|inner, _| inner.session())
    }

    /// Returns the cluster's nodes and the placement of its shards, as last received.
    pub fn topology(&self) -> (Vec<Node>, Vec<Placement>) {
        self.handle.shared().with(|inner, _| {
            let map = inner.core.map().expect("a client is handed out with a topology");
            (map.nodes.values().cloned().collect(), map.placement.values().cloned().collect())
        })
    }

    /// Returns the layout of the cluster's shards, as last received. It grows when shards split.
    pub fn layout(&self) -> wire::layout::Layout {
        self.handle.layout()
    }

    /// Writes back the keys that near caches own, closes the session and then closes all
    /// connections. Closing the session releases everything that it holds.
    ///
    /// Blocks for at most the deadline. Open calls fail, as do later calls on other clones.
    pub fn close(self) {
        self.handle.close();
    }

    /// Like [`Client::close`], but returns a future instead of blocking. The client closes even if
    /// the future is dropped.
    pub fn close_async(self) -> impl Future<Output = ()> + Send + 'static {
        let shared = self.handle.shared();
        let closed = closing::close(shared, self.handle.buffers(), shared.config.deadline);

        // Keep the handle until the shutdown completes, because dropping the last handle would cut
        // it short.
        let handle = self.handle;
        let closed = Promise::of(async move {
            closed.get().await;
            drop(handle);
        });
        async move { closed.get().await }
    }

    /// Like [`Client::close`], but blocks for at most `limit`. If the session cannot be closed in
    /// that time, what it holds is released when its TTL expires.
    pub fn close_within(self, limit: Duration) {
        self.handle.close_within(limit);
    }

    /// Sends a final heartbeat and stops the client without closing its session. The session keeps
    /// everything that it holds until its TTL expires. Use this in a process that exits between
    /// acquire and release; see [`Config::resume`].
    pub fn detach(self) {
        self.handle.detach();
    }
}
