//! The near cache: cached entries in this process, read without contacting the cluster.
//!
//! The coherence protocol is in the core. This module drives it from one thread per near cache,
//! which renews leases, applies invalidations and writes back owned entries.

mod stats;
mod table;
mod writes;

pub use stats::NearStats;
pub use table::EntryTable;

use self::writes::{Backing, Writes};
use super::{Entry, found};
use crate::core::FillId;
use crate::runtime::call::{Answer, Given, Op};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::handle::Handle;
use crate::runtime::operation::waker_of_this_thread;
use crate::runtime::pending::Pending;
use crate::runtime::shared::Shared;
use bytes::Bytes;
use stats::Counted;
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::thread::Thread;
use std::time::Duration;
use wire::message::CacheNews;

/// How long a shard is left alone that gave no lease, or did not answer: twice as long each time, up to a second.
const PAUSE: Duration = Duration::from_millis(5);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// How often it is looked whether there is still somebody who uses the copies.
const LOOK: Duration = Duration::from_millis(100);

/// An in-process cache in front of the cluster's cache. Created by
/// [`Client::near_cache`](crate::Client::near_cache). Clones share the same entries, so threads can
/// share one near cache.
///
/// A local read is as fresh as a read from the cluster: no client can have seen a newer version
/// before it. A write waits until all near caches have invalidated the key. A crashed or
/// disconnected near cache delays writes once, by about 0.5 s, and serves nothing from memory after
/// that.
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
}

/// Writes all back when the last clone is dropped.
struct LastUser {
    near: Arc<Near>,
    /// The client lives that long.
    _handle: Arc<Handle>,
}

impl Drop for LastUser {
    fn drop(&mut self) {
        // Who wants to know what was lost has flushed. The cluster tells whoever watches.
        let _lost = self.near.flush();
    }
}

/// What the clones of a near cache share with its thread.
struct Near {
    /// It keeps no client alive.
    shared: Arc<Shared>,
    shelf: EntryTable,
    writes: Writes,
    /// How many the cluster has.
    shards: u32,
    /// Follows the copies, and writes back.
    keeper: Thread,
}

impl NearCache {
    pub(crate) fn new(handle: Arc<Handle>, bytes_max: usize) -> Result<NearCache, Error> {
        let mut agent = [0; 16];
        getrandom::fill(&mut agent).map_err(|error| Error::Machine { what: error.to_string() })?;
        let shelf = EntryTable::new(agent, bytes_max);
        let (tell, told) = std::sync::mpsc::sync_channel::<Weak<Near>>(1);
        let keeper = std::thread::Builder::new().name(String::from("tercet-near"));
        let keeper = keeper.spawn(move || {
            if let Ok(near) = told.recv() {
                keep(&near);
            }
        });
        let keeper = keeper.map_err(|error| Error::Machine { what: error.to_string() })?;
        let (shared, keeper) = (Arc::clone(handle.shared()), keeper.thread().clone());
        let (writes, shards) = (Writes::new(bytes_max), handle.shards());
        let near = Arc::new(Near { shared, shelf, writes, shards, keeper });
        tell.send(Arc::downgrade(&near)).expect("the thread waits for that");
        handle.flush_on_close(Arc::<Near>::downgrade(&near));
        let _last = Arc::new(LastUser { near: Arc::clone(&near), _handle: Arc::clone(&handle) });
        Ok(NearCache { _last, handle, near })
    }

    /// Returns the number that identifies this near cache in `tercet cache why`.
    pub fn id(&self) -> u64 {
        wire::lines::agent_number(self.near.shelf.with(|copies| copies.id()))
    }

    /// Returns the local counts of hits by entry state, misses and writes. `tercet cache stats`
    /// shows the cluster's counts.
    pub fn stats(&self) -> NearStats {
        self.near.shelf.tally.stats()
    }

    /// Reads a key from memory if it is cached or owned here, and otherwise from the cluster.
    /// Returns `None` if the key does not exist. Needs feature level 8.
    ///
    /// # Errors
    /// Those of [`Cache::get`](crate::Cache::get), the code `NotOwner` as described for
    /// [`NearCache::put`], and [`Error::Machine`] in a child process created by `fork`.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Entry>, Error> {
        match self.get_cached(&key) {
            Some(line) => Ok(Some(line)),
            None => self.get_uncopied(key.as_ref()),
        }
    }

    /// Returns a key's read-only cached entry, if there is a valid one. It never blocks or contacts
    /// the cluster.
    #[inline]
    pub fn get_cached(&self, key: impl AsRef<[u8]>) -> Option<Entry> {
        self.near.shelf.get(key.as_ref())
    }

    /// Reads a key from the cluster, and caches it if the cluster permits that.
    pub fn fetch(&self, key: impl AsRef<[u8]>) -> Pending<Option<Entry>> {
        let (near, key) = (&self.near, key.as_ref());
        near.shelf.tally.count(Counted::Miss);
        let shard = wire::name::shard(key, near.shards);
        let (fill, op, has_lease) = near.shelf.with(|copies| {
            let now = Moment::now();
            let (fill, ask) = copies.begin_fill(now, shard, key);
            (fill, Op::new(ask), copies.has_lease(now, shard))
        });
        if !has_lease {
            near.keeper.unpark();
        }
        let filling = Filling { near: Arc::downgrade(near), fill };
        self.handle.call(op, Duration::ZERO, None, move |_, outcome| match found(outcome)? {
            Some(Answer { given: Given::Copy { version, keep_ms, value }, .. }) => {
                filling.keep(version, keep_ms, value.clone());
                Ok(Some(Entry { version, value }))
            }
            Some(_) => unreachable!("a fill is answered with a line"),
            None => Ok(None),
        })
    }
}

impl Drop for Near {
    fn drop(&mut self) {
        self.keeper.unpark();
    }
}

/// A line that is on its way.
struct Filling {
    near: Weak<Near>,
    fill: FillId,
}

impl Filling {
    fn keep(&self, version: u64, keep_ms: u64, value: Bytes) {
        if let Some(near) = self.near.upgrade() {
            near.shelf.with(|copies| copies.on_filled(self.fill, version, keep_ms, value));
        }
    }
}

impl Drop for Filling {
    fn drop(&mut self) {
        if let Some(near) = self.near.upgrade() {
            near.shelf.with(|copies| copies.end_fill(self.fill));
        }
    }
}

// ---- The thread that follows the copies ----

/// Follows each shard of which there are copies, as long as somebody uses them.
fn keep(near: &Weak<Near>) {
    let mut asked: BTreeMap<u32, Pending<Told>> = BTreeMap::new();
    // Until when, and how long that was.
    let mut rests: BTreeMap<u32, (Moment, Duration)> = BTreeMap::new();
    // Nothing follows from their answers. To drop one is to give it up.
    let mut announced: BTreeMap<u32, Pending<()>> = BTreeMap::new();
    let mut backing = Backing::default();
    let waker = waker_of_this_thread();
    let mut context = Context::from_waker(&waker);
    while let Some(near) = near.upgrade() {
        let (due, now) = (backing.go_on(&near, &mut context), Moment::now());
        let mut pause = LOOK.min(due.since(now));
        let followed: Vec<u32> = near.shelf.with(|copies| copies.followed(now).collect());
        for shard in followed {
            if let Some((until, _)) = rests.get(&shard).filter(|(until, _)| now < *until) {
                pause = pause.min(until.since(now));
                continue;
            }
            let pending = asked.entry(shard).or_insert_with(|| near.follow(shard));
            let Poll::Ready(told) = Pin::new(pending).poll(&mut context) else { continue };
            asked.remove(&shard);
            pause = Duration::ZERO;
            match told {
                Ok(Told::Lease) => {
                    rests.remove(&shard);
                    announced.extend(near.announce(shard).map(|pending| (shard, pending)));
                }
                // Also when the client is closed: whoever flushes then is still to be told what is lost.
                Ok(Told::Nothing) | Err(_) => {
                    let rest =
                        rests.get(&shard).map_or(PAUSE, |(_, rest)| PAUSE_MAX.min(*rest * 2));
                    rests.insert(shard, (now + rest, rest));
                }
            }
        }
        drop(near);
        if !pause.is_zero() {
            std::thread::park_timeout(pause);
        }
    }
}

/// What came of a request to follow copies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Told {
    Lease,
    Nothing,
}

impl Near {
    /// Tells a shard's leader that the copies of those before it are dropped, if it is a new one.
    fn announce(&self, shard: u32) -> Option<Pending<()>> {
        let op = Op::new(self.shelf.with(|copies| copies.take_announcement(shard))?);
        Some(self.shared.ask_shard(op, shard, Duration::ZERO, |_| Ok(())))
    }

    fn follow(self: &Arc<Near>, shard: u32) -> Pending<Told> {
        let sent = Moment::now();
        let ask = self.shelf.with(|copies| copies.follow(sent, shard));
        let (near, epoch) = (Arc::downgrade(self), ask.epoch);
        let wait = Duration::from_millis(u64::from(ask.wait_ms));
        self.shared.ask_shard(Op::new(ask), shard, wait, move |outcome| {
            let Given::News { tenure, lease_ms, last, keys } = outcome?.given else {
                unreachable!("who follows copies is answered with news")
            };
            let news = CacheNews { tenure, lease_ms, last, keys: &keys };
            let said = near.upgrade().map(|near| {
                near.writes.on_news(&news);
                near.shelf.with(|copies| {
                    copies.on_invalidations(Moment::now(), (shard, epoch, sent), &news)
                })
            });
            // News that can't be read drop nothing: no lease follows from them either.
            let is_told = lease_ms > 0 && said.is_some_and(|said| said.is_ok());
            Ok(if is_told { Told::Lease } else { Told::Nothing })
        })
    }
}
