//! Reads that miss the near cache. Concurrent misses of a key share one request to the cluster,
//! called a fetch.
//!
//! A read may use a fetch's result directly only if the fetch began after the read did
//! ([`Miss::may_use`]), because an earlier fetch may return a stale value. A read that joined an
//! earlier fetch checks the near cache when that fetch ends, and fetches again if the key is still
//! not cached. A read therefore waits for at most 2 fetches.
//!
//! A fetch completes even if the future that began it is dropped or never polled again.

use super::stats::Counter;
use super::{Caller, Near, NearCache};
use crate::cache::{Cache, Entry, found};
use crate::core::{FillId, Miss};
use crate::runtime::background::{Promise, spawn};
use crate::runtime::call::{Op, Outcome, OwnedReply};
use crate::runtime::clock::Moment;
use crate::runtime::error::Error;
use crate::runtime::io::timer::{race_timer, sleep};
use crate::runtime::pending::Pending;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use wire::Code;
use wire::message::{CacheFill, CacheLookup};
use wire::text::Readable;

/// The period for which fetches fall back to [`CacheFill`] after a node rejected [`CacheLookup`] as
/// unknown.
const FALLBACK_FOR: Duration = Duration::from_secs(10);
/// The time by which a read may exceed its deadline, to save setting a timer. A read waits for a
/// fetch (a request to the cluster), which has a deadline of its own. If the fetch begins within
/// this time of the read's start, the read relies on the fetch's deadline.
const DEADLINE_SLACK: Duration = Duration::from_millis(20);

/// The result of a fetch, or `None` if it has to be repeated.
type Fetched = Option<Result<Option<Entry>, Error>>;

/// The fetches in flight, which concurrent misses of the same key share.
#[derive(Default)]
pub(super) struct Fetches {
    /// The pending result of each fetch. Lock order: the entry table's mutex first, then this one.
    promises: Mutex<BTreeMap<FillId, Arc<Promise<Fetched>>>>,
    /// The [`Moment`] until which fetches avoid [`CacheLookup`], because a node did not support it.
    fallback_until: AtomicU64,
}

/// The ways to serve a read that missed the near cache.
enum Plan {
    /// The key has been cached since the miss, with this entry.
    Cached(Option<Entry>),
    /// Send an ordinary read, because caching currently costs more than it saves.
    Uncached,
    /// Wait for a fetch.
    Fetch {
        id: FillId,
        promise: Arc<Promise<Fetched>>,
        /// The request to send, or `None` if the fetch is already in flight.
        request: Option<FetchRequest>,
        /// False if the fetch began before the read did, so that its result may be stale.
        may_use_result: bool,
    },
}

/// The request that starts a fetch.
struct FetchRequest {
    op: Op,
    shard: u32,
}

/// A guard for one fetch in flight, which the core calls a fill. Dropping it ends the fill, and
/// passes `result` to the reads that wait for it.
struct Fill {
    near: Arc<Near>,
    id: FillId,
    result: Fetched,
}

impl NearCache {
    /// Reads a key from the cluster, and caches it if the cluster permits that. Unlike
    /// [`NearCache::get_async`], it always sends a request, and does not cache a missing key.
    pub fn fetch(&self, key: impl AsRef<[u8]>) -> Pending<Option<Entry>> {
        let near = &self.near;
        let key = key.as_ref();
        near.table.counters.count(Counter::Miss);

        let (shard, (id, request)) = near.with_entries(|entries, layout| {
            let shard = layout.shard(key);
            (shard, entries.begin_fill(Moment::now(), shard, key))
        });
        near.poll_for_invalidations(shard);

        let fill = Fill { near: Arc::clone(near), id, result: None };
        self.handle.call(Op::new(request), Duration::ZERO, None, move |_, it| fill.store(it))
    }

    /// Reads a key that was not found among the cached read-only entries. It first
    /// checks whether this near cache owns the key for writing, and otherwise asks the cluster.
    pub(super) async fn read(&self, key: &[u8], caller: Caller) -> Result<Option<Entry>, Error> {
        let near = &self.near;
        if let Some(entry) = near.read_owned(key).await? {
            return Ok(Some(entry));
        }

        let begun = Moment::now();
        let mut first_miss = None;
        loop {
            let now = Moment::now();
            let plan = near.plan(now, key, &mut first_miss);

            // A request that starts soon after the read has almost the same deadline. A later one
            // could outlast the read's deadline, so it needs a timer.
            let fetched = if now <= begun + DEADLINE_SLACK {
                self.execute_plan(plan, key, caller).await
            } else {
                self.execute_plan_with_timer(plan, key, begun).await
            };

            // Without a usable result, for example after joining an earlier fetch, plan again.
            if let Some(result) = fetched {
                return result;
            }
        }
    }

    /// Like `execute_plan`, but fails at the deadline of a read that started at `begun`.
    async fn execute_plan_with_timer(&self, plan: Plan, key: &[u8], begun: Moment) -> Fetched {
        let near = &self.near;
        // The attempt must not block the thread, or the timer could not end it.
        let attempt = self.execute_plan(plan, key, Caller::Async);
        let timer = sleep(&near.shared, begun + near.shared.config.deadline);
        match race_timer(timer, attempt).await {
            Some(fetched) => fetched,
            None => Some(Err(timed_out(near, key, begun))),
        }
    }

    /// Carries out `plan`. Returns `None` if the read must be planned again: either the fetch ended
    /// without a result, or it began before the read and may have returned a stale value.
    async fn execute_plan(&self, plan: Plan, key: &[u8], caller: Caller) -> Fetched {
        let near = &self.near;
        match plan {
            Plan::Cached(entry) => Some(Ok(entry)),
            Plan::Uncached => {
                let read = self.read_uncached(key, caller).await;
                if let Ok(entry) = &read {
                    let version = entry.as_ref().map_or(0, |entry| entry.version);
                    near.table.with(|entries| entries.on_uncached_read(key, version));
                }
                Some(read)
            }
            Plan::Fetch { id, promise, request, may_use_result } => {
                // Start the fetch, unless this read has joined one.
                if let Some(request) = request {
                    near.start_fetch(id, request, caller);
                }

                // Even a fetch with an unusable result is awaited, because it may cache the key.
                let fetched = promise.get().await;
                if may_use_result { fetched } else { None }
            }
        }
    }

    /// Reads a key from the cluster without caching it.
    pub(super) async fn read_uncached(
        &self,
        key: &[u8],
        caller: Caller,
    ) -> Result<Option<Entry>, Error> {
        self.near.table.counters.count(Counter::Miss);
        caller.finish(Cache::new(Arc::clone(&self.handle)).get(key)).await
    }
}

impl Near {
    /// Sends the request of the fetch `id`, whose result goes to the fetch's promise. A blocking
    /// caller waits for the reply here.
    fn start_fetch(self: &Arc<Near>, id: FillId, request: FetchRequest, caller: Caller) {
        let FetchRequest { op, shard } = request;
        self.table.counters.count(Counter::Miss);
        let is_lookup = op.facts().kind() == CacheLookup::KIND;
        let fill = Fill { near: Arc::clone(self), id, result: None };

        // The shard's entries are valid only under the lease that these polls obtain.
        self.poll_for_invalidations(shard);

        // `finish` needs `is_lookup` to detect a node that is too old for `CacheLookup`.
        let sent = self.shared.call_for_buffer(op, Duration::ZERO, |outcome| outcome);
        match caller {
            Caller::Blocking => fill.finish(sent.wait(), is_lookup),
            Caller::Async => spawn(async move { fill.finish(sent.await, is_lookup) }),
        }
    }

    /// Decides how to serve a read that missed. The read's first attempt sets `first_miss`. The
    /// read may use only the result of a fetch that began after that, because an earlier fetch
    /// could return a value that was overwritten before the read began.
    fn plan(self: &Arc<Near>, now: Moment, key: &[u8], first_miss: &mut Option<Miss>) -> Plan {
        self.with_entries(|entries, layout| {
            let miss = *first_miss.get_or_insert_with(|| entries.begin_miss());
            if let Some(entry) = self.table.lookup(key) {
                return Plan::Cached(entry);
            }

            // Join a fetch of the key that is in flight.
            let mut promises = self.fetches.promises();
            let joined = entries.fill_in_flight(key).and_then(|id| promises.get_key_value(&id));
            if let Some((&id, promise)) = joined {
                let promise = Arc::clone(promise);
                let may_use_result = miss.may_use(id);
                return Plan::Fetch { id, promise, request: None, may_use_result };
            }

            // Bypass the near cache if it is closed, or if caching costs more than its hits save.
            let count_hits = || self.table.counters.sum(Counter::SharedHit);
            let should_cache = entries.admits_key(key, count_hits);
            if !should_cache {
                return Plan::Uncached;
            }

            // Begin a new fetch. Use the older `CacheFill` if a node has recently rejected
            // `CacheLookup`.
            let shard = layout.shard(key);
            let (id, fill_request) = entries.begin_fill(now, shard, key);
            let falls_back = now.0 < self.fetches.fallback_until.load(Ordering::Relaxed);
            let op = if falls_back {
                Op::new(fill_request)
            } else {
                let CacheFill { agent, epoch, key } = fill_request;
                Op::new(CacheLookup { agent, epoch, key })
            };

            let promise = Promise::new();
            promises.insert(id, Arc::clone(&promise));
            let request = Some(FetchRequest { op, shard });
            Plan::Fetch { id, promise, request, may_use_result: miss.may_use(id) }
        })
    }
}

impl Fetches {
    fn promises(&self) -> MutexGuard<'_, BTreeMap<FillId, Arc<Promise<Fetched>>>> {
        self.promises.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Fill {
    /// Returns the entry in the shard's reply, and stores it in the near cache if caching is
    /// allowed.
    fn store(&self, outcome: Outcome) -> Result<Option<Entry>, Error> {
        let Some(answer) = found(outcome)? else { return Ok(None) };
        let OwnedReply::Cacheable { version, keep_ms, value } = answer.reply else {
            unreachable!("a fill is answered with an entry")
        };
        self.near.with_entries(|it, _| it.on_filled(self.id, version, keep_ms, value.clone()));
        Ok((version > 0).then_some(Entry { version, value }))
    }

    /// Ends the fill, and passes its result to the reads that wait for it.
    fn finish(mut self, outcome: Outcome, is_lookup: bool) {
        if is_lookup && matches!(outcome, Err(Error::Refused { code: Code::UnknownKind, .. })) {
            let until = Moment::now() + FALLBACK_FOR;
            self.near.fetches.fallback_until.store(until.0, Ordering::Relaxed);
            return;
        }
        self.result = Some(self.store(outcome));
    }
}

impl Drop for Fill {
    fn drop(&mut self) {
        let promise = self.near.table.with(|entries| {
            entries.end_fill(self.id);
            self.near.fetches.promises().remove(&self.id)
        });
        if let Some(promise) = promise {
            promise.set(self.result.take());
        }
    }
}

/// Returns the error for a read whose deadline timer has fired. The timer fires early if the client
/// stops.
fn timed_out(near: &Near, key: &[u8], begun: Moment) -> Error {
    let subject = format!("get \"{}\"", key.readable());
    let waited = Moment::now().since(begun);
    if waited < near.shared.config.deadline {
        return Error::Closed { subject };
    }
    Error::Deadline { subject, waited, last: "the key's fetch is not answered".into() }
}
