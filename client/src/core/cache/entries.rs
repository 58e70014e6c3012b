//! The entries that a near cache reads locally, and the leases that keep them coherent. Each
//! shard's leader keeps a matching directory of the near caches that have a lease.
//!
//! # How it works
//! An entry arrives through a *fill*, a read from the shard whose result may be cached
//! ([`CachedEntries::begin_fill`]). It stays valid while the client *follows* its shard
//! ([`CachedEntries::follow`]): a long poll that the leader answers promptly with any
//! invalidations. Each answer is a lease on all entries of that shard, counted from when the
//! request was sent. The next request acknowledges the invalidations that were applied.
//!
//! An entry with version 0 records that its key is missing. It follows the same rules as any other.
//!
//! Concurrent misses of a key share a fill ([`CachedEntries::fill_in_flight`]). A read that joins a
//! fill must not use the fill's reply directly, because the reply may predate the read and be
//! stale. It uses the result only once that is cached, and so protected by the lease
//! ([`Miss::may_use`]).
//!
//! There is one writer at a time. Any number of threads read concurrently without a lock, because
//! each entry records its own validity ([`CachedEntry::read`]). The driver maintains the index in
//! which readers find entries, from [`CachedEntries::drain_changes`].
//!
//! Eviction uses SIEVE (Zhang, Yang, Yue, Vigfusson, Rashmi, 2024): a hand moves from the oldest
//! entry to the newest, and evicts the first one that was not read since its last pass.
//!
//! # Invariants
//! - No entry is used after its lease has expired by the client's clock.
//! - Once an invalidation is acknowledged to the shard, no read that begins later uses the entry,
//!   on any thread.
//! - All entries of a shard are dropped when its lease lapses or its leader changes. Each such drop
//!   increments the shard's *epoch*, a counter that is sent with every fill and poll.
//! - The same happens when the shard splits, before anything is sent to its child.
//! - An entry that is invalidated during its fill is not cached.
//! - After [`CachedEntries::close`], no entry is used and no lease is accepted.

use super::admission::Admission;
use crate::core::SessionId;
use crate::core::base::time::{Moment, minus_drift};
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;
use alloc::vec::{Drain, Vec};
use core::sync::atomic::{AtomicBool, AtomicU64, Ordering, fence};
use core::time::Duration;
use wire::WireError;
use wire::cache::EPOCH_CLOSED;
use wire::cache::read_keys;
use wire::layout::Layout;
use wire::limits::INVALIDATION_WAIT_MS_MAX;
use wire::message::{CacheAnnounce, CacheFill, CacheFollow, CacheNews};

/// The maximum duration of a long poll for invalidations. The duration is also capped at
/// `1 / FOLLOW_PART` of the remaining lease, because the lease must last until the next poll is
/// answered.
const FOLLOW_MS: u32 = 150;
const FOLLOW_PART: u32 = 3;
/// The approximate memory use of an entry beyond its key and value, including the readers' index.
const ENTRY_OVERHEAD_BYTES: usize = 416;
/// A shard with no cached entries is still polled for this long after its last use.
const FOLLOWED_IDLE: Duration = Duration::from_secs(60);
/// Bounds the number of entries that a shard still tracks although the near cache has evicted or
/// discarded them. They accumulate because the near cache does not report evictions.
///
/// The limit is this constant plus `DISCARDED_PER_ENTRY` per cached entry. Above it, the near cache
/// drops all of the shard's entries and increments the `epoch` in its requests. The higher epoch
/// makes the shard forget all entries of this near cache.
const DISCARDED_MAX: usize = 1024;
const DISCARDED_PER_ENTRY: usize = 4;
/// The maximum number of entries that one eviction scans. The scan must be short, because no lease
/// can be renewed while it runs.
const EVICTION_SCAN_MAX: usize = 1024;

/// The entries of one near cache. `V` is the type of a value.
pub struct CachedEntries<V> {
    near_cache_id: SessionId,
    /// The mapping from keys to shards. `None` until the code that drives this near cache supplies
    /// it.
    layout: Option<Layout>,
    shards: BTreeMap<u32, ShardState>,
    by_key: BTreeMap<Arc<[u8]>, Arc<CachedEntry<V>>>,
    /// Maps each entry's number to its key. Numbers are assigned in insertion order.
    order: BTreeMap<u64, Arc<[u8]>>,
    /// The SIEVE hand: the entry number at which the next eviction scan starts.
    hand: u64,
    fills: BTreeMap<FillId, Fill>,
    /// The keys that have fills in flight.
    key_fills: BTreeMap<Arc<[u8]>, KeyFills>,
    /// The entries added or dropped since the last `drain_changes`.
    changes: Vec<Arc<CachedEntry<V>>>,
    /// The counter from which fill ids and entry numbers are assigned. Its value is the last number
    /// used.
    last_number: u64,
    bytes: usize,
    bytes_max: usize,
    admission: Admission,
    is_closed: bool,
}

/// The id of a fill, which is a read whose result may be cached.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct FillId(u64);

/// A cache miss. It records which fills (reads from the shard) had begun before the miss.
#[derive(Clone, Copy, Debug)]
pub struct Miss(u64);

/// The near cache's state for one shard.
struct ShardState {
    epoch: u64,
    /// Identifies the shard leader's current period of leadership. It comes from the last poll
    /// reply, and is 0 before the first reply.
    tenure: u64,
    /// The `tenure` for which `take_announcement` last returned a `CacheAnnounce`. It limits
    /// announcements to one per leader.
    announced: u64,
    /// The lease of the current epoch.
    lease: Arc<Lease>,
    /// The sequence number of the last invalidation applied in this epoch. The next poll
    /// acknowledges it.
    last_invalidation: u64,
    /// The entries cached from this shard, identified by their insertion numbers.
    entries: BTreeSet<u64>,
    /// The number of entries that were evicted or discarded in this epoch. The shard still believes
    /// that they are cached.
    discarded: usize,
    /// The time of the last `begin_fill` or `listen` for this shard.
    used_at: Moment,
}

/// The expiry time of the lease that covers all entries cached from one shard. It is 0 until the
/// shard first grants it. `drop_all` sets it to 0 for good, and creates a new `Lease` for later
/// entries.
#[derive(Default)]
struct Lease(AtomicU64);

/// A cached entry, which any thread may read at any time. Once the near cache drops the entry,
/// reads miss even through references that still exist.
pub struct CachedEntry<V> {
    key: Arc<[u8]>,
    shard: u32,
    number: u64,
    version: u64,
    value: V,
    lease: Arc<Lease>,
    /// The entry's own expiry time, independent of the lease, or 0 once the entry is dropped.
    expires_at: AtomicU64,
    /// The visited bit of the SIEVE eviction algorithm: true if the entry was read since the last
    /// eviction scan passed it.
    is_read: AtomicBool,
}

#[derive(Clone)]
struct Fill {
    shard: u32,
    epoch: u64,
    key: Arc<[u8]>,
    sent_at: Moment,
    /// True if the result must not be cached, for example because the fill began without a lease.
    is_uncacheable: bool,
}

/// The fills (reads from the shard after a cache miss) that are in flight for one key.
#[derive(Clone, Default)]
struct KeyFills {
    fills: usize,
    /// The id of the most recently started fill.
    newest: u64,
    /// Fills (reads from the shard) numbered up to this value began before the key's last
    /// invalidation, so their results are not cached.
    invalidated_through: u64,
}

impl Miss {
    /// Returns true if the read that missed may use this fill's result even when the result is not
    /// cached. The fill must have begun after the read, because an earlier fill can return a stale
    /// value:
    ///
    /// 1. The shard answers thread A's fill with version 1, and does not allow caching it.
    /// 2. Version 2 is written and acknowledged.
    /// 3. Thread B begins a read and joins the fill, whose answer is still in transit.
    pub fn may_use(self, fill: FillId) -> bool {
        fill.0 > self.0
    }
}

impl Lease {
    fn until(&self) -> Option<Moment> {
        let until = self.0.load(Ordering::Acquire);
        (until > 0).then_some(Moment(until))
    }

    fn is_over(&self, now: Moment) -> bool {
        self.until().is_some_and(|until| until <= now)
    }

    /// Extends the lease. With release ordering, a thread that sees the extension also sees every
    /// earlier drop of an entry.
    fn extend(&self, until: Moment) {
        self.0.fetch_max(until.0, Ordering::Release);
    }

    fn end(&self) {
        self.0.store(0, Ordering::Release);
    }
}

impl<V> CachedEntry<V> {
    /// Returns the entry's key.
    pub fn key(&self) -> &Arc<[u8]> {
        &self.key
    }

    /// Returns whether the near cache has dropped the entry, which makes it unusable.
    pub fn is_dropped(&self) -> bool {
        self.expires_at.load(Ordering::Acquire) == 0
    }

    /// Returns the version and the value if the entry is valid now. It takes no lock, and writes to
    /// memory only to set the visited bit when that is clear.
    ///
    /// This is safe while another thread drops entries. A read is linearizable if the key had the
    /// returned value at some instant during the read. That instant is step 2:
    ///
    /// 1. Load the lease. Until it expires, the shard does not write a cached key before this near
    ///    cache has acknowledged the invalidation.
    /// 2. Load `expires_at`. The entry is not dropped, so no invalidation of it was acknowledged.
    /// 3. Read the clock last. The lease has not expired, so it was also valid at step 2, and the
    ///    cached value was current then.
    ///
    /// A thread that stalls after step 2 may return a value that has since been overwritten. That
    /// is allowed, because the read began before the write. A read that begins after the
    /// acknowledgement sees the drop at step 2. A thread that stalls past the lease before step 3
    /// detects the expiry there.
    #[inline]
    pub fn read(&self, clock: impl FnOnce() -> Moment) -> Option<(u64, &V)> {
        if !self.is_read.load(Ordering::Relaxed) {
            self.is_read.store(true, Ordering::Relaxed);
        }

        let lease = self.lease.0.load(Ordering::Acquire);
        let until = self.expires_at.load(Ordering::Acquire);
        (clock().0 < lease.min(until)).then_some((self.version, &self.value))
    }
}

impl<V: Clone> Clone for CachedEntries<V> {
    /// Makes an independent deep copy, for model checks that explore every next step. Undrained
    /// changes are not copied.
    fn clone(&self) -> CachedEntries<V> {
        let clone_shard = |(shard, shard_state): (&u32, &ShardState)| {
            let until = shard_state.lease.0.load(Ordering::Acquire);
            let lease = Arc::new(Lease(AtomicU64::new(until)));
            (*shard, ShardState { lease, entries: shard_state.entries.clone(), ..*shard_state })
        };
        let shards: BTreeMap<u32, ShardState> = self.shards.iter().map(clone_shard).collect();

        // Each copied entry refers to the copy of its shard's lease.
        let clone_entry = |(key, entry): (&Arc<[u8]>, &Arc<CachedEntry<V>>)| {
            let copy = CachedEntry {
                key: Arc::clone(key),
                shard: entry.shard,
                number: entry.number,
                version: entry.version,
                value: entry.value.clone(),
                lease: Arc::clone(&shards[&entry.shard].lease),
                expires_at: AtomicU64::new(entry.expires_at.load(Ordering::Acquire)),
                is_read: AtomicBool::new(entry.is_read.load(Ordering::Relaxed)),
            };
            (Arc::clone(key), Arc::new(copy))
        };
        let by_key = self.by_key.iter().map(clone_entry).collect();

        CachedEntries {
            shards,
            by_key,
            order: self.order.clone(),
            fills: self.fills.clone(),
            key_fills: self.key_fills.clone(),
            changes: Vec::new(),
            admission: self.admission.clone(),
            ..*self
        }
    }
}

impl<V: AsRef<[u8]>> CachedEntries<V> {
    /// Creates an empty near cache of at most `bytes_max` bytes. `near_cache_id` is its id, which
    /// must be random and unique.
    pub fn new(near_cache_id: SessionId, bytes_max: usize) -> CachedEntries<V> {
        CachedEntries {
            near_cache_id,
            layout: None,
            shards: BTreeMap::new(),
            by_key: BTreeMap::new(),
            order: BTreeMap::new(),
            hand: 0,
            fills: BTreeMap::new(),
            key_fills: BTreeMap::new(),
            changes: Vec::new(),
            last_number: 0,
            bytes: 0,
            bytes_max,
            admission: Admission::NEW,
            is_closed: false,
        }
    }

    /// Applies all shard splits up to `layout`, and returns the child shards that must now be
    /// polled. Call it with the core's current layout before any other method that changes the
    /// entries.
    ///
    /// When a shard splits, all its cached entries are dropped, and the results of its in-flight
    /// reads are not cached. Otherwise a stale entry could be read: once this near cache has sent
    /// the child a `CacheAnnounce`, the child overwrites keys without invalidating the entries that
    /// were cached from the parent.
    pub fn on_layout(&mut self, layout: Layout) -> Vec<u32> {
        // Replay the splits one at a time. The first call only records the layout.
        let mut known = self.layout.unwrap_or(layout);
        let mut children = Vec::new();
        while known < layout {
            // `split()` is the index of the next shard to split. Its child gets the first unused
            // index.
            let parent = known.split();
            let child = known.count();
            known = known.next();

            // A shard that this near cache does not follow has no entries to drop.
            if self.shards.contains_key(&parent) {
                self.drop_all(parent);
                self.follow_child(parent, child);
                children.push(child);
            }
        }

        self.layout = Some(known);
        children
    }

    /// Starts following the `child` of a split, once the entries of its `parent` are dropped.
    ///
    /// The child starts at the parent's `epoch`, which that drop has raised, and not at 1. A read
    /// that was begun for the parent carries one of the parent's earlier epochs, and may be
    /// redirected to the child. If the child's numbering reused that epoch, the child could take
    /// the old read for a current one.
    fn follow_child(&mut self, parent: u32, child: u32) {
        let ShardState { epoch, used_at, .. } = *self.shard(parent);
        let child_state = self.shard(child);
        child_state.epoch = epoch;
        child_state.used_at = used_at;
    }

    /// Returns a key's version and value if a valid entry is cached. Other threads do not call
    /// this: they use the index that the driver builds from `drain_changes`.
    pub fn get(&self, now: Moment, key: &[u8]) -> Option<(u64, &V)> {
        self.by_key.get(key)?.read(|| now)
    }

    /// Returns whether a valid entry is cached. Unlike a read, this does not protect the entry from
    /// eviction.
    pub fn has(&self, now: Moment, key: &[u8]) -> bool {
        self.by_key.get(key).is_some_and(|entry| {
            now.0 < entry.expires_at.load(Ordering::Acquire) && self.has_lease(now, entry.shard)
        })
    }

    /// Returns the part of the capacity that no entry uses, in bytes.
    pub fn bytes_free(&self) -> usize {
        self.bytes_max - self.bytes
    }

    /// Returns the entries added or dropped since the last call. Call it after every change,
    /// because dropped entries occupy memory until then.
    pub fn drain_changes(&mut self) -> Drain<'_, Arc<CachedEntry<V>>> {
        self.changes.drain(..)
    }

    /// Returns the shards to poll: those that have cached entries or were used recently.
    pub fn followed(&self, now: Moment) -> impl Iterator<Item = u32> {
        self.shards.keys().copied().filter(move |shard| self.is_followed(now, *shard))
    }

    /// Returns whether a shard is among [`CachedEntries::followed`].
    pub fn is_followed(&self, now: Moment, shard: u32) -> bool {
        let is_used = |shard_state: &ShardState| {
            !shard_state.entries.is_empty() || now.since(shard_state.used_at) < FOLLOWED_IDLE
        };
        !self.is_closed && self.shards.get(&shard).is_some_and(is_used)
    }

    /// Drops all entries permanently. Returns a final request for each shard that may have granted
    /// a lease. Once a shard receives that request, its writes no longer wait for this near cache.
    pub fn close(&mut self, now: Moment) -> Vec<(u32, CacheFollow)> {
        let followed: Vec<u32> = self.followed(now).collect();

        self.is_closed = true;
        let all: Vec<u32> = self.shards.keys().copied().collect();
        for shard in all {
            self.drop_all(shard);
        }

        // The requests below let each shard write without waiting for this near cache. The fence
        // makes the drops visible to all reader threads first, so that no thread reads an entry
        // whose key has been overwritten.
        fence(Ordering::SeqCst);

        let last =
            CacheFollow { agent: self.near_cache_id, epoch: EPOCH_CLOSED, dropped: 0, wait_ms: 0 };
        followed.into_iter().map(|shard| (shard, last)).collect()
    }

    /// Marks the start of a cache miss. Call this before the read starts a fill (a fetch from the
    /// shard) or joins one.
    pub fn begin_miss(&self) -> Miss {
        Miss(self.last_number)
    }

    /// Returns the in-flight fill (read from the shard) of `key`, if a cache miss should wait for
    /// it instead of sending its own.
    pub fn fill_in_flight(&self, key: &[u8]) -> Option<FillId> {
        let KeyFills { newest, invalidated_through, .. } = self.key_fills.get(key)?;
        Some(FillId(*newest))
            .filter(|id| newest > invalidated_through && self.fills.contains_key(id))
    }

    /// Decides whether the result of a cache miss should be cached. Returns false while caching
    /// costs more than it saves, and the caller then sends an ordinary read. `hits` returns the
    /// total number of hits so far.
    pub fn admits(&mut self, hits: impl FnOnce() -> u64) -> bool {
        !self.is_closed && self.admission.is_in_credit(hits)
    }

    /// Like [`CachedEntries::admits`], but also considers the history of `key`. If it returns
    /// false, pass the result of the ordinary read to [`CachedEntries::on_uncached_read`].
    pub fn admits_key(&mut self, key: &[u8], hits: impl FnOnce() -> u64) -> bool {
        !self.is_closed && self.admission.admits(key, hits)
    }

    /// Records the version of a key that was read without being cached; 0 = the key is missing.
    pub fn on_uncached_read(&mut self, key: &[u8], version: u64) {
        self.admission.on_uncached_read(key, version);
    }

    /// Returns the near cache's id.
    pub fn id(&self) -> SessionId {
        self.near_cache_id
    }

    /// Keeps polling a shard for `FOLLOWED_IDLE`, even if none of its entries are cached. The shard
    /// uses poll replies to ask this near cache to give up a key that it owns.
    pub fn listen(&mut self, now: Moment, shard: u32) {
        self.shard(shard).used_at = now;
    }

    /// Returns the request that tells a shard's new leader that this near cache has no entries from
    /// earlier leaders. Returns `None` if it was already returned for this leader.
    ///
    /// The new leader may be delaying writes until the request arrives. If the request is lost, the
    /// leader waits for the old lease to expire instead.
    pub fn take_announcement(&mut self, shard: u32) -> Option<CacheAnnounce> {
        let ShardState { tenure, announced, .. } = self.shards.get_mut(&shard)?;

        // The announcement lets the new leader overwrite keys that were cached under earlier
        // leaders. Those entries are already dropped, and the fence makes that visible to all
        // reader threads first.
        fence(Ordering::SeqCst);

        let is_new = *announced != *tenure;
        *announced = *tenure;
        is_new.then_some(CacheAnnounce { agent: self.near_cache_id, tenure: *tenure })
    }

    /// Returns whether a shard's lease is valid, so that a fill that begins now may be cached.
    pub fn has_lease(&self, now: Moment, shard: u32) -> bool {
        let until = self.shards.get(&shard).and_then(|shard_state| shard_state.lease.until());
        until.is_some_and(|until| now < until)
    }

    /// Begins a fill of `key`: a read from the shard whose result may be cached. Returns the fill's
    /// id and the request to send.
    pub fn begin_fill<'k>(
        &mut self,
        now: Moment,
        shard: u32,
        key: &'k [u8],
    ) -> (FillId, CacheFill<'k>) {
        self.last_number += 1;
        let id = FillId(self.last_number);

        let shard_state = self.shard(shard);
        shard_state.used_at = now;

        // Do not cache the result if there is no valid lease now. One leader could answer this read
        // and another grant the next lease. The second leader would not know of the entry, and
        // would never invalidate it.
        let is_uncacheable = shard_state.lease.until().is_none_or(|until| until <= now);
        let epoch = shard_state.epoch;

        let shared_key = Arc::<[u8]>::from(key);
        let key_fills = self.key_fills.entry(Arc::clone(&shared_key)).or_default();
        key_fills.fills += 1;
        key_fills.newest = id.0;

        self.fills.insert(id, Fill { shard, epoch, key: shared_key, sent_at: now, is_uncacheable });
        (id, CacheFill { agent: self.near_cache_id, epoch, key })
    }

    /// Completes a fill, and caches its result if that is allowed. `keep_ms` is the reply's limit
    /// on the entry's lifetime: 0 forbids caching, and `u64::MAX` means no limit.
    pub fn on_filled(&mut self, id: FillId, version: u64, keep_ms: u64, value: V) {
        let Some(Fill { shard, key, sent_at, is_uncacheable, .. }) = self.take_fill(id) else {
            return;
        };
        let expires_at = match keep_ms {
            u64::MAX => Moment::MAX,
            keep_ms => sent_at + safe_duration(keep_ms),
        };

        let cost = cost_of(&key, &value);
        let shard_allows_caching = keep_ms > 0;
        if is_uncacheable || !shard_allows_caching || cost > self.bytes_max {
            // A shard that allowed caching now tracks the key needlessly. Count such keys, because
            // too many of them make this near cache start a new epoch, which clears them.
            self.shard(shard).discarded += usize::from(shard_allows_caching);
            return;
        }

        // Replace any older entry of the key, and make room for the new one.
        self.drop_entry(&key);
        while self.bytes + cost > self.bytes_max {
            self.evict_one();
        }

        // Insert the entry as the newest in the eviction order.
        self.last_number += 1;
        let number = self.last_number;
        self.order.insert(number, Arc::clone(&key));
        self.bytes += cost;
        let shard_state = self.shard(shard);
        shard_state.entries.insert(number);

        let map_key = Arc::clone(&key);
        let entry = Arc::new(CachedEntry {
            key,
            shard,
            number,
            version,
            value,
            lease: Arc::clone(&shard_state.lease),
            expires_at: AtomicU64::new(expires_at.0),
            is_read: AtomicBool::new(false),
        });
        self.changes.push(Arc::clone(&entry));
        self.by_key.insert(map_key, entry);
    }

    /// Ends a fill that returned no result.
    pub fn end_fill(&mut self, id: FillId) {
        self.take_fill(id);
    }

    /// Removes and returns a fill. Sets `is_uncacheable` if the key was invalidated, or the epoch
    /// changed, after the fill began.
    fn take_fill(&mut self, id: FillId) -> Option<Fill> {
        let mut fill = self.fills.remove(&id)?;

        let in_flight = self.key_fills.get_mut(&fill.key).expect("it has a fill");
        in_flight.fills -= 1;
        fill.is_uncacheable |= id.0 <= in_flight.invalidated_through;
        if in_flight.fills == 0 {
            self.key_fills.remove(&fill.key);
        }

        fill.is_uncacheable |= fill.epoch != self.shard(fill.shard).epoch;
        Some(fill)
    }

    /// Builds the next poll request for a shard. The poll acknowledges invalidations and renews the
    /// lease.
    pub fn follow(&mut self, now: Moment, shard: u32) -> CacheFollow {
        let near_cache_id = self.near_cache_id;
        if self.shard(shard).lease.is_over(now) {
            self.drop_all(shard);
        }

        let shard_state = self.shard(shard);
        if shard_state.discarded > DISCARDED_PER_ENTRY * shard_state.entries.len() + DISCARDED_MAX {
            // Start a new epoch, so that the shard stops tracking the entries that this near cache
            // has discarded.
            self.drop_all(shard);
        }

        // This poll acknowledges invalidations, which lets the shard overwrite those keys. Their
        // entries are already dropped, and the fence makes that visible to all reader threads
        // first.
        fence(Ordering::SeqCst);

        // The shard may delay its reply for only a part of the remaining lease, which must last
        // until the next poll is answered. Without a lease, the poll does not wait.
        let ShardState { epoch, last_invalidation, lease, .. } = self.shard(shard);
        let left = lease.until().map_or(Duration::ZERO, |until| until.since(now) / FOLLOW_PART);
        let wait_ms = u32::try_from(left.as_millis()).map_or(FOLLOW_MS, |left| left.min(FOLLOW_MS));
        CacheFollow { agent: near_cache_id, epoch: *epoch, dropped: *last_invalidation, wait_ms }
    }

    /// Handles the reply to a poll that was sent to `shard` at time `sent` in `epoch`: drops the
    /// invalidated entries and extends the lease.
    ///
    /// # Errors
    /// Fails without changing anything if the list of keys is malformed.
    pub fn on_invalidations(
        &mut self,
        now: Moment,
        (shard, epoch, sent): (u32, u64, Moment),
        invalidations: &CacheNews<'_>,
    ) -> Result<(), WireError> {
        let keys = read_keys(invalidations.keys)?;
        let is_closed = self.is_closed;
        let shard_state = self.shard(shard);

        // Ignore a reply that grants no lease, or that concerns entries that were all dropped after
        // the poll was sent.
        if is_closed || shard_state.epoch != epoch || invalidations.lease_ms == 0 {
            return Ok(());
        }

        // After a lapsed lease, invalidations may have been missed, and a new leader does not know
        // which entries are cached. Both cases need a new epoch, which this reply's lease does not
        // cover.
        let has_known_leader = shard_state.tenure > 0;
        let is_new_leader = has_known_leader && shard_state.tenure != invalidations.tenure;
        if shard_state.lease.is_over(now) || is_new_leader {
            self.drop_all(shard);
            self.shard(shard).tenure = invalidations.tenure;
            return Ok(());
        }

        for key in keys {
            let had_hit = self.by_key.get(key).is_some_and(|it| it.is_read.load(Ordering::Relaxed));
            self.admission.on_invalidated(key, had_hit);
            self.drop_entry(key);
            if let Some(in_flight) = self.key_fills.get_mut(key) {
                // Every fill of the key that has begun so far may return the old value.
                in_flight.invalidated_through = self.last_number;
            }
        }

        // Record the last invalidation, for the next poll to acknowledge, and extend the lease.
        let shard_state = self.shard(shard);
        shard_state.tenure = invalidations.tenure;
        shard_state.last_invalidation = invalidations.last;
        shard_state.lease.extend(sent + safe_duration(u64::from(invalidations.lease_ms)));
        Ok(())
    }

    /// Drops a shard's cached entries, and prevents its in-flight reads from being cached. It also
    /// increments `epoch`, from which the shard learns of the drop with the next request.
    fn drop_all(&mut self, shard: u32) {
        let shard_state = self.shard(shard);

        // Ending the shared lease makes all of the entries unreadable at once.
        shard_state.lease.end();
        shard_state.lease = Arc::default();
        shard_state.epoch += 1;
        shard_state.last_invalidation = 0;
        shard_state.discarded = 0;

        for number in core::mem::take(&mut shard_state.entries) {
            let key = Arc::clone(self.order.get(&number).expect("each entry is in `order`"));
            self.drop_entry(&key);
        }
    }

    fn shard(&mut self, shard: u32) -> &mut ShardState {
        self.shards.entry(shard).or_insert_with(|| ShardState {
            epoch: 1,
            tenure: 0,
            announced: 0,
            lease: Arc::default(),
            last_invalidation: 0,
            entries: BTreeSet::new(),
            discarded: 0,
            used_at: Moment(0),
        })
    }

    fn drop_entry(&mut self, key: &[u8]) {
        let Some(entry) = self.by_key.remove(key) else { return };
        entry.expires_at.store(0, Ordering::Release);
        self.bytes -= cost_of(key, &entry.value);
        self.order.remove(&entry.number);
        self.shard(entry.shard).entries.remove(&entry.number);
        self.changes.push(entry);
    }

    /// Evicts one entry by the SIEVE algorithm.
    fn evict_one(&mut self) {
        let victim = self.scan_for_victim();

        // Wrap `hand` to the oldest entry once it has passed the newest. Otherwise the next scan
        // would start at the entry about to be inserted, and could evict it before its first read.
        if self.order.range(self.hand..).next().is_none() {
            self.hand = 0;
        }

        self.shard(victim.shard).discarded += 1;
        self.drop_entry(&victim.key);
    }

    /// Moves `hand` over the entries in insertion order, and clears their `is_read` flags. Returns
    /// the first entry whose flag was already clear, or else the entry at which the scan began.
    fn scan_for_victim(&mut self) -> Arc<CachedEntry<V>> {
        // One lap runs from `hand` to the newest entry, and then on from the oldest.
        let lap = self.order.range(self.hand..).chain(self.order.range(..self.hand));
        let mut lap = lap.map(|(_, key)| &self.by_key[key]).peekable();
        let first = *lap.peek().expect("a full cache has an entry");

        for entry in lap.take(EVICTION_SCAN_MAX) {
            self.hand = entry.number + 1;
            let was_read = entry.is_read.swap(false, Ordering::Relaxed);
            if !was_read {
                return Arc::clone(entry);
            }
        }
        Arc::clone(first)
    }
}

impl<V: AsRef<[u8]>> CachedEntry<V> {
    /// The bytes that this entry counts towards its near cache's capacity.
    pub fn cost(&self) -> usize {
        cost_of(&self.key, &self.value)
    }
}

/// Returns the approximate memory use of an entry, in bytes.
fn cost_of(key: &[u8], value: &impl AsRef<[u8]>) -> usize {
    key.len() + value.as_ref().len() + ENTRY_OVERHEAD_BYTES
}

/// Subtracts the clock drift margin from a duration that a shard has granted.
fn safe_duration(ms: u64) -> Duration {
    minus_drift(Duration::from_millis(ms))
}

const _: () = assert!(FOLLOW_MS <= INVALIDATION_WAIT_MS_MAX);

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment(ms * 1_000_000)
    }

    fn invalidations(tenure: u64, last: u64, keys: &[u8]) -> CacheNews<'_> {
        CacheNews { tenure, lease_ms: 500, last, keys }
    }

    /// Returns a near cache that contains "a" and "b", under a lease requested at 0 ms.
    fn two() -> CachedEntries<&'static [u8]> {
        let mut entries = CachedEntries::new([1; 16], 4 * ENTRY_OVERHEAD_BYTES);
        let asked = entries.follow(at(0), 0);
        assert_eq!((asked.epoch, asked.dropped, asked.wait_ms), (1, 0, 0));
        let (early, _) = entries.begin_fill(at(0), 0, b"a");
        entries.on_invalidations(at(1), (0, 1, at(0)), &invalidations(7, 0, b"")).unwrap();
        entries.on_filled(early, 9, u64::MAX, &b"1"[..]);
        assert_eq!(entries.get(at(1), b"a"), None, "it was asked for before there was a lease");
        for (key, value) in [(b"a", &b"1"[..]), (b"b", &b"2"[..])] {
            let (id, _) = entries.begin_fill(at(1), 0, key);
            entries.on_filled(id, 9, u64::MAX, value);
        }
        entries
    }

    #[test]
    fn an_entry_is_used_until_its_lease_expires_by_the_clients_clock() {
        let mut entries = two();
        assert_eq!(entries.get(at(474), b"a"), Some((9, &&b"1"[..])));
        assert_eq!(entries.get(at(475), b"a"), None);
        // Entries that were cached under an expired lease stay invalid when a new lease is granted.
        assert_eq!(entries.follow(at(475), 0).epoch, 2);
        entries.on_invalidations(at(480), (0, 2, at(475)), &invalidations(7, 0, b"")).unwrap();
        assert_eq!(entries.get(at(481), b"a"), None);
    }

    #[test]
    fn an_invalidation_voids_a_fill_in_flight_and_is_acknowledged() {
        let mut entries = two();
        let (late, _) = entries.begin_fill(at(2), 0, b"b");
        entries.on_invalidations(at(3), (0, 1, at(2)), &invalidations(7, 4, b"\x01\0b")).unwrap();
        entries.on_filled(late, 9, u64::MAX, &b"2"[..]);
        assert_eq!(entries.get(at(4), b"b"), None);
        assert_eq!(entries.follow(at(4), 0).dropped, 4);
        assert!(entries.get(at(4), b"a").is_some());
    }

    #[test]
    fn a_miss_may_use_only_the_result_of_a_fill_that_began_after_it() {
        let mut entries = two();
        let (early, _) = entries.begin_fill(at(2), 0, b"c");
        let miss = entries.begin_miss();
        assert_eq!(entries.fill_in_flight(b"c"), Some(early));
        entries.on_invalidations(at(3), (0, 1, at(2)), &invalidations(7, 1, b"\x01\0c")).unwrap();
        assert_eq!(entries.fill_in_flight(b"c"), None, "its result will not be cached");
        let (late, _) = entries.begin_fill(at(3), 0, b"c");
        assert!(!miss.may_use(early) && miss.may_use(late));
    }

    #[test]
    fn a_closed_near_cache_serves_nothing_and_accepts_no_lease() {
        let mut entries = two();
        let (late, _) = entries.begin_fill(at(2), 0, b"c");
        let last = entries.close(at(2));
        assert!(matches!(last[..], [(0, CacheFollow { epoch: EPOCH_CLOSED, .. })]));
        entries.on_filled(late, 9, u64::MAX, b"3");
        entries.on_invalidations(at(3), (0, 2, at(2)), &invalidations(7, 0, b"")).unwrap();
        assert!(entries.by_key.is_empty() && !entries.has_lease(at(3), 0));
        assert!(entries.close(at(3)).is_empty() && entries.followed(at(3)).next().is_none());
    }

    #[test]
    fn a_leader_change_drops_all_entries() {
        let mut entries = two();
        entries.on_invalidations(at(3), (0, 1, at(2)), &invalidations(8, 0, b"")).unwrap();
        assert_eq!(entries.get(at(4), b"a"), None);
        assert_eq!(entries.follow(at(4), 0).epoch, 2);
    }

    #[test]
    fn an_entry_expires_with_its_ttl_and_the_oldest_is_evicted() {
        let mut entries = two();
        let (id, _) = entries.begin_fill(at(10), 0, b"c");
        entries.on_filled(id, 9, 100, &b"3"[..]);
        assert!(entries.get(at(104), b"c").is_some() && entries.get(at(105), b"c").is_none());
        let (id, _) = entries.begin_fill(at(10), 0, b"d");
        entries.on_filled(id, 9, u64::MAX, &[0; 2 * ENTRY_OVERHEAD_BYTES][..]);
        assert!(entries.get(at(11), b"a").is_none() && entries.get(at(11), b"d").is_some());
    }

    #[test]
    fn an_entry_that_is_read_survives_a_scan() {
        let mut entries = two();
        for key in 0..90_u8 {
            assert!(entries.get(at(2), b"a").is_some(), "after {key} others");
            let (id, _) = entries.begin_fill(at(2), 0, &[key]);
            entries.on_filled(id, 9, u64::MAX, b"once");
        }
        assert_eq!(entries.get(at(2), b"b"), None);
    }

    #[test]
    fn a_dropped_entry_is_unreadable_through_existing_references() {
        let mut entries = two();
        let seen: Vec<_> = entries.drain_changes().collect();
        let reads = |now| seen.iter().filter(|entry| entry.read(|| now).is_some()).count();
        assert_eq!((seen.len(), reads(at(2))), (2, 2));
        entries.on_invalidations(at(3), (0, 1, at(2)), &invalidations(7, 4, b"\x01\0b")).unwrap();
        assert_eq!(reads(at(3)), 1, "one entry was invalidated");
        assert!(entries.drain_changes().all(|entry| entry.is_dropped() && **entry.key() == *b"b"));
        entries.on_invalidations(at(4), (0, 1, at(3)), &invalidations(8, 0, b"")).unwrap();
        assert_eq!(reads(at(4)), 0, "another node leads");
        assert!(entries.drain_changes().all(|entry| entry.is_dropped() && **entry.key() == *b"a"));
        assert!(entries.by_key.is_empty() && entries.order.is_empty() && entries.bytes == 0);
    }

    #[test]
    fn a_large_invalidation_voids_only_the_fills_of_its_keys() {
        let mut entries = CachedEntries::new([1; 16], 1 << 30);
        entries.on_invalidations(at(0), (0, 1, at(0)), &invalidations(7, 0, b"")).unwrap();
        let keys: Vec<[u8; 4]> = (0..20_000_u32).map(u32::to_be_bytes).collect();
        let ask = |entries: &mut CachedEntries<&'static [u8]>| -> Vec<FillId> {
            keys.iter().map(|key| entries.begin_fill(at(1), 0, key).0).collect()
        };
        let early = ask(&mut entries);
        let rows: Vec<u8> = keys[1..].iter().flat_map(|key| [&[4, 0], &key[..]].concat()).collect();
        entries.on_invalidations(at(2), (0, 1, at(1)), &invalidations(7, 1, &rows)).unwrap();
        early.into_iter().for_each(|id| entries.on_filled(id, 9, u64::MAX, b"old"));
        assert_eq!(entries.by_key.len(), 1, "all but one were to be dropped");
        let late = ask(&mut entries);
        late.into_iter().for_each(|id| entries.on_filled(id, 10, u64::MAX, b"new"));
        assert_eq!((entries.by_key.len(), entries.key_fills.len()), (keys.len(), 0));
    }
}
